//! Saves the records that a fail-back removes from a former primary, in a read-only topic of that cluster.
//!
//! They keep their partitions, offsets and the outcomes of their transactions. Besides the batches from the fork on, those
//! of the transactions that were open at the fork are saved, because the fail-over has aborted them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, NewTopic};
use corelog_client::call::Target;
use corelog_client::log_copy::{self, Partition, encode_import};
use corelog_metadata::limits::{PARTITIONS_PER_REQUEST_MAX, TOPIC_NAME_BYTES_MAX};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{Fork, MirrorState, Phase, STATE_CONFIG};
use corelog_wire::record_batch::import::{ACTIVE_CONFIG, ImportHeader, SOURCE_CONFIG};
use corelog_wire::record_batch::{RecordBatch, batches};

use super::logs::{self, LogEnd, now_ms};
use super::remote::{RETRY_AFTER, Remote, Result, print};
use super::topics::{Described, add_partitions, partitions_of, value_of};
use super::transition::{FormerLog, successor, truncation_point};
use crate::output::count;

const FETCH_BYTES: i32 = 1 << 20;
/// The batches that are fetched from the source in one round trip.
const COMPARED_AT_ONCE: usize = 32;
/// The time for which an in-sync replica may fail to report the extent of its compaction.
const REPLICA_WAIT: Duration = Duration::from_secs(10);

/// Saves and reports the records of `former` that `primary` lacks. Returns the state that truncates them.
pub(super) fn save(
    source: &mut Remote,
    primary: &Described,
    target: &mut Remote,
    former: &Described,
    logs: &[LogEnd],
) -> Result<MirrorState> {
    let retention_ms = primary.tombstone_retention_ms;
    let may_miss_tombstones = retention_ms.is_some_and(|ms| now_ms().saturating_sub(former.state.forked_ms) >= ms);
    let rewritten = find_rewritten(source, primary, target, &former.state.forks, logs)?;

    let mut saved_partitions = Vec::new();
    let mut points = Vec::new();
    let mut lines = Vec::new();
    for (index, log) in logs.iter().enumerate() {
        let partition = &log.partition;
        let fork = former.state.forks.get(index).copied().unwrap_or_default();
        let is_rewritten = rewritten.contains(&partition.index);

        // It is not known where a rewritten log begins to differ.
        let common = if is_rewritten { Fork::at(0) } else { fork };
        if log.end > common.end.max(log.start) {
            if saved_partitions.is_empty() {
                saved_partitions = create_topic(target, former)?;
            }
            let copy = &saved_partitions[index];
            let records = count(save_partition(target, log, common, copy)?, "record");
            lines.push(format!(
                "{partition}: diverged at offset {}; saved {records} in topic {}",
                common.end, copy.topic
            ));
        }

        let is_compacted = former.tombstone_retention_ms.is_some();
        let uncompacted_from = if is_compacted { uncompacted_from(target, former, partition) } else { Some(0) };
        let log = FormerLog { start: log.start, log: log.fork(), is_rewritten, uncompacted_from, may_miss_tombstones };
        let point = truncation_point(fork, log);
        if let Err(reason) = point {
            lines.push(format!("{partition}: will be copied from its start, because {reason}"));
        }
        points.push(point.unwrap_or_default());
    }

    print(lines)?;
    Ok(successor(&former.state, Phase::Truncating, points))
}

/// Returns the indexes of the logs whose last batch before the fork differs from that of `primary`.
fn find_rewritten(
    source: &mut Remote,
    primary: &Described,
    target: &mut Remote,
    forks: &[Fork],
    logs: &[LogEnd],
) -> Result<BTreeSet<i32>> {
    let mut compared = Vec::new();
    for ((original, fork), log) in partitions_of(&primary.description).into_iter().zip(forks).zip(logs) {
        let last_common = fork.end.min(log.end) - 1;
        if last_common >= log.start {
            compared.push((original, last_common));
        }
    }

    let mut rewritten = BTreeSet::new();
    for compared in compared.chunks(COMPARED_AT_ONCE) {
        for ((original, offset), chunk) in compared.iter().zip(logs::fetch_each(source, compared, 1)?) {
            if let Some(chunk) = chunk
                && logs::contradicts(target, &logs[original.index as usize].partition, *offset, &chunk)?
            {
                rewritten.insert(original.index);
            }
        }
    }
    Ok(rewritten)
}

/// Returns the offset from which no replica has compacted, if all of them tell.
fn uncompacted_from(target: &mut Remote, topic: &Described, partition: &Partition) -> Option<i64> {
    let state = topic.description.partitions.iter().find(|it| it.index == partition.index)?;
    if state.isr.len() < state.replicas.len() {
        return None;
    }

    let started = Instant::now();
    let requested = std::slice::from_ref(partition);
    let mut offsets = Vec::new();
    while let Some(broker) = state.replicas.get(offsets.len()) {
        let call = log_copy::list_uncompacted_offsets(requested).to(Target::Broker(*broker));
        match target.call_checked(call, |response| Ok(log_copy::decode_list_offsets(response, requested)?.remove(0))) {
            Ok(offset) => offsets.push(offset),
            Err(_) if started.elapsed() < REPLICA_WAIT => target.pause(RETRY_AFTER),
            Err(_) => return None,
        }
    }
    offsets.into_iter().max()
}

/// Creates the topic for the saved records, unless an interrupted run has. Returns its partitions.
fn create_topic(target: &mut Remote, former: &Described) -> Result<Vec<Partition>> {
    let original = &former.description;
    let mut name = format!("{}.diverged.{}", original.name, former.state.epoch);
    if name.len() > TOPIC_NAME_BYTES_MAX {
        name = format!("{}.diverged.{}", original.id, former.state.epoch);
    }

    let state =
        MirrorState { phase: Phase::Saved, forked_ms: former.state.forked_ms, ..MirrorState::default() }.to_string();
    let configs = [(ACTIVE_CONFIG, "true"), (SOURCE_CONFIG, &former.identity), (STATE_CONFIG, &state)];
    let topic = NewTopic {
        name: name.clone(),
        partitions: Some(original.partitions.len().min(PARTITIONS_PER_REQUEST_MAX) as i32),
        // A broker may not have survived the outage.
        replication_factor: original.partitions.iter().map(|it| it.isr.len().max(1) as i16).max(),
        configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    };
    for created in target.call(admin::create_topics(vec![topic], false), admin::decode_create_topics)? {
        if let Err(rejection) = created.result
            && rejection.error != ErrorCode::TOPIC_ALREADY_EXISTS
        {
            return Err(target.rejected(format_args!("cannot create topic {name}"), &rejection));
        }
    }

    let stored = &target.configs(TOPIC_RESOURCE, &[&name])?[&name];
    if configs.iter().any(|(key, value)| value_of(stored, key) != *value) {
        return Err(target.fatal(format_args!("topic {name} has other records; delete it")));
    }
    let described = target.call(admin::describe_topics(Some(vec![name.clone()])), admin::decode_describe_topics)?;
    if let Some(found) = described.iter().find(|topic| topic.error.is_none()) {
        if found.partitions.len() >= original.partitions.len() {
            return Ok(partitions_of(found));
        }
        add_partitions(target, found, original.partitions.len())?;
    }
    Err(target.transient(format_args!("topic {name} is being created")))
}

/// Passes the batches that start below the end of `offsets` to `visit`, one response at a time.
fn scan(
    target: &mut Remote,
    partition: &Partition,
    mut offsets: Range<i64>,
    mut visit: impl FnMut(&mut Remote, Vec<RecordBatch<'_>>) -> Result<()>,
) -> Result<()> {
    while !offsets.is_empty() {
        let chunk = logs::fetch(target, partition, offsets.start, FETCH_BYTES)?.unwrap_or_default();
        let read: std::result::Result<Vec<_>, _> = batches(&chunk.records).collect();
        let mut read = read.map_err(|error| target.fatal(format_args!("{partition}: {error}")))?;
        let Some(last) = read.last() else {
            return Err(target.transient(format_args!("{partition} is not readable at {}", offsets.start)));
        };

        offsets.start = last.next_offset();
        read.retain(|batch| batch.base_offset() < offsets.end);
        visit(target, read)?;
    }
    Ok(())
}

/// Imports the diverged batches of a log into `copy`. Returns the number of their records, including aborted ones.
fn save_partition(target: &mut Remote, log: &LogEnd, fork: Fork, copy: &Partition) -> Result<u64> {
    let start = fork.stable.max(log.start);
    let mut open_since = BTreeMap::new();
    scan(target, &log.partition, start..fork.end, |_, batches| {
        for batch in batches {
            if batch.attributes().is_control() {
                open_since.remove(&batch.producer_id());
            } else if batch.attributes().is_transactional() {
                open_since.entry(batch.producer_id()).or_insert(batch.base_offset());
            }
        }
        Ok(())
    })?;

    let mut records = 0;
    let mut saved_end = 0;
    target.track([copy].into_iter());
    scan(target, &log.partition, start..log.end, |target, mut batches| {
        batches.retain(|batch| batch.last_offset() >= *open_since.get(&batch.producer_id()).unwrap_or(&fork.end));
        let Some(end) = batches.last().map(RecordBatch::next_offset) else { return Ok(()) };
        for batch in batches.iter().filter(|batch| !batch.attributes().is_control()) {
            records += u64::from(batch.record_count().unsigned_abs());
        }

        let header = ImportHeader { epoch: 0, from: saved_end, log_start: 0 };
        let import = encode_import(header, &batches, target.leader_epoch(copy));
        if logs::import(target, vec![(copy.clone(), import)]).remove(0)?.end < end {
            return Err(target.transient(format_args!("{copy} has lost saved records")));
        }
        saved_end = end;
        Ok(())
    })?;

    // An open transaction would hide the records behind it.
    let saved = logs::read_ends(target, &[(copy.clone(), 0)]).remove(0)?;
    logs::abort_transactions(target, &[saved])?;
    Ok(records)
}
