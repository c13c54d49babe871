//! Workload that imports a generated log, as `corelog migrate` does, and checks the copy against it.
//!
//! The source has gaps, empty batches and interleaved transactions, and its log start offset sometimes overtakes the copy.
//!
//! - An acknowledged end offset never decreases, and only imports advance it.
//! - A `read_committed` fetch returns the source's batches in order and without omissions, aborted as in the source.
//! - Once faults stop, the copy has the source's log start and end offsets and no open transaction.
//!
//! In a fail-back, another source takes over, which has the same batches up to a random fork, and then aborts the open transactions.
//!
//! - After the truncation, every leader's log ends at the fork, and the checks above hold for the new source.
//! - No replica is listed as ahead of its leader, unless committed records may be lost.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_client::log_copy::{self, Chunk, FetchOptions, Partition};
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::{Fork, MirrorState, Phase, STATE_CONFIG};
use corelog_wire::record_batch::import::{ACTIVE_CONFIG, ImportHeader, empty_batch, prepare};
use corelog_wire::record_batch::{
    BatchBuilder, ControlType, NewRecord, RecordBatch, end_transaction_marker, set_base_offset,
};

use super::super::random::Random;
use super::super::trace::{self, Level};
use super::WorkloadContext;
use super::batch::{Batch, parse_produce_response};

const TOPIC: &str = "imported";
const PARTITIONS: i32 = 3;
const SOURCE_BATCHES: usize = 400;
/// The producers that are active together, and the batches after which they are replaced.
const PRODUCERS: usize = 3;
const BATCHES_PER_GENERATION: usize = 30;
const BATCHES_PER_IMPORT_MAX: usize = 8;
const INTERVAL_US_MAX: usize = 60_000;
/// The percentage of steps that begin a fail-back.
const FAIL_BACK_PERCENT: u32 = 5;

/// Returns the batches of a source log from `offset` on, each with whether it is aborted. Each mirror epoch has its own producers.
fn generate(random: &mut Random, timestamp: i64, mut offset: i64, mirror_epoch: u32) -> Vec<(Vec<u8>, bool)> {
    let mut log = Vec::<(Vec<u8>, bool)>::new();
    let mut open: [Vec<usize>; PRODUCERS] = Default::default();
    let mut sequences = [0; PRODUCERS];
    for step in 0..SOURCE_BATCHES {
        // Each generation ends with a marker of every producer.
        let last = (step % BATCHES_PER_GENERATION + PRODUCERS).checked_sub(BATCHES_PER_GENERATION);
        let last = last.or((step + PRODUCERS).checked_sub(SOURCE_BATCHES));
        let producer = last.unwrap_or_else(|| random.below(PRODUCERS));
        let kind = random.below(10);
        let producer_id =
            (mirror_epoch as usize * SOURCE_BATCHES + step / BATCHES_PER_GENERATION * PRODUCERS + producer) as i64;
        let mut bytes = if last.is_some() || kind < 2 {
            let is_abort = random.chance(40);
            open[producer].drain(..).for_each(|at| log[at].1 = is_abort);
            let outcome = if is_abort { ControlType::Abort } else { ControlType::Commit };
            end_transaction_marker(outcome, producer_id, 0, 9, timestamp)
        } else if kind == 2 {
            empty_batch(0, 9).to_vec()
        } else {
            let mut builder = BatchBuilder::new().leader_epoch(9);
            let records = 1 + random.below(4) as i32;
            if kind < 7 {
                builder = builder.producer(producer_id, 0, sequences[producer]).transactional(true);
                sequences[producer] += records;
                open[producer].push(log.len());
            }
            let value = vec![step as u8; random.below(300)];
            (0..records)
                .for_each(|_| builder.append(&NewRecord { timestamp, key: None, value: Some(&value), headers: &[] }));
            builder.build()
        };
        set_base_offset(&mut bytes, offset + if random.chance(20) { random.below(20) as i64 } else { 0 });
        offset = view(&bytes).next_offset();
        log.push((bytes, false));
    }
    log
}

fn view(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::split_from(bytes).expect("the batch is complete").0
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Import,
    /// A fetch at this offset.
    Read(i64),
    /// Must be rejected.
    Produce,
    /// Any operation of an earlier mirror epoch.
    Outdated,
}

/// The source and the progress of one partition.
#[derive(Default)]
struct Log {
    source: Vec<(Vec<u8>, bool)>,
    source_start: i64,
    /// The end of the offsets that the source has deleted before they were copied.
    skipped_end: i64,
    mirror_epoch: u32,
    /// The leaders of earlier epochs may not know of the last fail-back.
    first_leader_epoch: i32,
    /// The offsets in the last response to an import. `None` after a simulated restart of the tool.
    copied: Option<std::ops::Range<i64>>,
    acknowledged_end: i64,
    /// The highest offset that any import may have reached.
    sent_end: i64,
    /// The progress of the final read.
    audited_end: i64,
    call: Option<(CallId, Partition, Operation)>,
}

/// Imports a topic and checks it. It must not be restarted, since it holds the source.
pub struct Importer {
    sender: u32,
    /// The request that creates the topic, or stores `state`.
    change: Option<CallId>,
    fails_back: bool,
    state: MirrorState,
    is_stored: bool,
    /// Empty until the topic exists.
    logs: Vec<Log>,
    next_at: Option<Duration>,
    is_finishing: bool,
}

impl Importer {
    /// Creates the workload.
    pub fn new(sender: u32, fails_back: bool) -> Self {
        Self {
            sender,
            change: None,
            fails_back,
            state: MirrorState::default(),
            is_stored: true,
            logs: Vec::new(),
            next_at: Some(Duration::ZERO),
            is_finishing: false,
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        if !self.is_stored || self.state.phase != Phase::Following {
            return Some(format!("{TOPIC} is failing back: {}", self.state));
        }
        let unfinished = self.logs.iter().enumerate().find(|(_, log)| log.audited_end < log.source_end());
        let unfinished = unfinished
            .map(|(index, it)| format!("{TOPIC}-{index} is copied as {:?}, read to {}", it.copied, it.audited_end));
        if self.logs.is_empty() { Some(format!("{TOPIC} is not created")) } else { unfinished }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        let is_due = self.next_at.is_some_and(|at| at <= cx.now);
        if is_due {
            let next_at = cx.now + Duration::from_micros(1 + cx.random.below(INTERVAL_US_MAX) as u64);
            self.next_at = self.pending_work().map(|_| next_at);
        }
        if self.logs.is_empty() {
            return self.create_topic(cx, is_due);
        }
        if self.fails_back {
            self.advance_fail_back(cx, is_due);
        }

        // A fail-back only probes the logs.
        let is_following = self.state.phase == Phase::Following;
        for (index, log) in (0..).zip(&mut self.logs) {
            if let Some(result) = log.call.as_ref().and_then(|(id, ..)| cx.client.take_response(*id)) {
                let (_, partition, operation) = log.call.take().expect("checked above");
                let is_lossy = cx.history.is_lossy(TOPIC, index);
                if let Ok(Err(message)) =
                    result.map(|response| log.handle_response(&partition, operation, &response, cx))
                    && !is_lossy
                {
                    cx.history.fail(format!("{partition}: {operation:?}: {message}"));
                }
                if is_lossy && self.is_finishing && is_following {
                    log.audited_end = log.source_end();
                }
            }
            let metadata = cx.client.metadata();
            if is_due
                && log.call.is_none()
                && self.is_stored
                && (log.copied.is_none() || (is_following && log.audited_end < log.source_end()))
                && let Some((topic_id, (_, epoch))) = metadata.topic_id(TOPIC).zip(metadata.leader(TOPIC, index))
            {
                if epoch < log.first_leader_epoch {
                    cx.client.refresh_metadata();
                    continue;
                }

                let partition = Partition { topic: TOPIC.into(), topic_id, index };
                let only_copies = self.is_finishing || !is_following;
                let (call, operation) = log.next_request(&partition, epoch, only_copies, self.sender, cx);
                let call = call.to(Target::Leader(TOPIC.into(), index));
                log.call = Some((cx.client.call(cx.now, call), partition, operation));
            }
        }
    }

    /// Enters the next phase once all leaders have responded in the current one.
    fn advance_fail_back(&mut self, cx: &mut WorkloadContext<'_>, is_due: bool) {
        for (index, log) in (0..).zip(&mut self.logs) {
            let topic = cx.history.metadata.topic_by_name(TOPIC);
            let Some(assignment) = topic.and_then(|it| it.partition(PartitionIndex(index))) else { continue };
            if self.state.phase == Phase::Truncating {
                log.first_leader_epoch = assignment.leader_epoch.0;
            }
            if let Some(&id) = assignment.recovery.ahead.first()
                && !cx.history.is_lossy(TOPIC, index)
            {
                cx.history.fail(format!("{TOPIC}-{index}: node {id} waits for the operator, although nothing is lost"));
            }
        }

        if !self.is_stored {
            return self.store_state(cx, is_due);
        }
        if !is_due || self.logs.iter().any(|log| log.copied.is_none()) {
            return;
        }

        let (phase, forks) = match self.state.phase {
            Phase::Saving => (Phase::Truncating, self.logs.iter_mut().map(|log| log.replace_source(cx)).collect()),
            Phase::Truncating => (Phase::Following, Vec::new()),
            _ if !self.is_finishing && cx.random.chance(FAIL_BACK_PERCENT) => (Phase::Saving, Vec::new()),
            _ => return,
        };
        self.state = MirrorState { epoch: self.state.epoch + 1, phase, forked_ms: 0, forks };
        self.is_stored = false;
        trace::record(cx.now.as_micros() as u64, || format!("{TOPIC} enters the state {}", self.state));

        for log in &mut self.logs {
            log.mirror_epoch = self.state.epoch;
            log.copied = None;
            if let Some((.., operation)) = &mut log.call {
                *operation = Operation::Outdated;
            }
        }
    }

    /// Repeats the change until it succeeds. An attempt that has timed out may still arrive at any time.
    fn store_state(&mut self, cx: &mut WorkloadContext<'_>, is_due: bool) {
        if let Some(result) = self.change.and_then(|id| cx.client.take_response(id)) {
            self.change = None;
            let results = result.ok().and_then(|response| admin::decode_alter_configs(&response).ok());
            self.is_stored = results.is_some_and(|results| results[0].1.is_ok());
        } else if is_due && self.change.is_none() {
            let resource = Resource { kind: TOPIC_RESOURCE, name: TOPIC.to_owned() };
            let value = Some(self.state.to_string());
            let change = ConfigChange { name: STATE_CONFIG.to_owned(), operation: SET_OPERATION, value };
            self.change = Some(cx.client.call(cx.now, admin::alter_configs(vec![(resource, vec![change])], false)));
        }
    }

    fn create_topic(&mut self, cx: &mut WorkloadContext<'_>, is_due: bool) {
        cx.client.track_topic(TOPIC);
        self.change.take_if(|id| cx.client.take_response(*id).is_some());
        if cx.client.metadata().topic_id(TOPIC).is_some() && self.change.is_none() {
            let log = |_| {
                let offset = cx.random.below(2) as i64 * 500;
                let source = generate(cx.random, cx.wall_ms, offset, 0);
                let source_start = view(&source[0].0).base_offset();
                Log { source, source_start, ..Log::default() }
            };
            self.logs = (0..PARTITIONS).map(log).collect();
        } else if is_due && self.change.is_none() {
            // Retention would delete everything if it were not suspended.
            let configs = [(ACTIVE_CONFIG, "true"), ("segment.bytes", "8192"), ("retention.ms", "1")];
            let topic = NewTopic {
                name: TOPIC.to_owned(),
                partitions: Some(PARTITIONS),
                replication_factor: cx.history.is_cluster.then_some(3),
                configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            };
            self.change = Some(cx.client.call(cx.now, admin::create_topics(vec![topic], false)));
        }
    }
}

impl Log {
    /// Continues the source differently from a random fork on, and returns the fork.
    fn replace_source(&mut self, cx: &mut WorkloadContext<'_>) -> Fork {
        let copied = self.copied.clone().expect("the log was probed");
        let ends = self.source.iter().map(|(batch, _)| view(batch).next_offset());
        let common = copied.start.max(self.skipped_end + 1)..=copied.end;
        let ends: Vec<_> = ends.filter(|end| common.contains(end)).collect();
        let fork = if ends.is_empty() || cx.random.chance(15) { 0 } else { *cx.random.one_of(&ends) };
        self.source.truncate(self.source.len() - self.from(fork).len());

        let mut open = BTreeMap::<_, Vec<_>>::new();
        for (at, batch) in self.source.iter().map(|(bytes, _)| view(bytes)).enumerate() {
            if batch.attributes().is_control() {
                open.remove(&batch.producer_id());
            } else if batch.attributes().is_transactional() {
                open.entry(batch.producer_id()).or_default().push(at);
            }
        }

        let markers_end = fork + open.len() as i64;
        for (offset, (producer_id, batches)) in (fork..).zip(open) {
            batches.into_iter().for_each(|at| self.source[at].1 = true);
            let mut marker = end_transaction_marker(ControlType::Abort, producer_id, 0, 9, cx.wall_ms);
            set_base_offset(&mut marker, offset);
            self.source.push((marker, false));
        }
        self.source.extend(generate(cx.random, cx.wall_ms, markers_end, self.mirror_epoch));

        self.source_start = self.source_start.min(fork);
        self.skipped_end = self.skipped_end.min(fork);
        self.acknowledged_end = fork;
        self.sent_end = fork;
        self.audited_end = 0;
        Fork::at(fork)
    }

    fn source_end(&self) -> i64 {
        view(&self.source[self.source.len() - 1].0).next_offset()
    }

    /// Returns the batches from the one that a fetch at `offset` starts with.
    fn from(&self, offset: i64) -> &[(Vec<u8>, bool)] {
        &self.source[self.source.partition_point(|(batch, _)| view(batch).next_offset() <= offset)..]
    }

    fn is_complete(&self) -> bool {
        self.copied == Some(self.source_start..self.source_end())
    }

    fn next_request(
        &mut self,
        partition: &Partition,
        leader_epoch: i32,
        only_copies: bool,
        sender: u32,
        cx: &mut WorkloadContext<'_>,
    ) -> (Call, Operation) {
        let read = |offset| {
            let options = FetchOptions { max_bytes: 4_000, max_wait_ms: 0, read_committed: true };
            (log_copy::fetch(vec![(partition.clone(), offset)], options), Operation::Read(offset))
        };
        let readable = self.acknowledged_end - self.source_start;
        let mut is_empty = false;
        match cx.random.below(100) {
            _ if only_copies && self.is_complete() => return read(self.audited_end.max(self.source_start)),
            _ if only_copies => {}
            0..40 if readable > 0 => return read(self.source_start + cx.random.below(readable as usize) as i64),
            40..45 => {
                return (
                    Batch::new(cx, sender, 1, None).produce(&partition.topic, partition.index, false),
                    Operation::Produce,
                );
            }
            45..50 => self.copied = None,
            50..53 if readable > 0 => self.source_start += cx.random.below(readable as usize) as i64,
            // Retention overtakes the copy, by enough offsets to abort the open transactions.
            53..55 if self.copied.is_some() => {
                if let Some((batch, _)) =
                    self.from(self.sent_end.max(self.source_start)).get(PRODUCERS + cx.random.below(20))
                {
                    is_empty = cx.random.chance(50);
                    self.source_start = if is_empty { view(batch).base_offset() } else { view(batch).last_offset() };
                    self.skipped_end = self.source_start;
                }
            }
            _ => {}
        }
        let records = match &self.copied {
            None => ImportHeader::probe(self.mirror_epoch).to_bytes(),
            Some(copied) => {
                let count = if is_empty { 0 } else { 1 + cx.random.below(BATCHES_PER_IMPORT_MAX) };
                let remaining = self.from(copied.end.max(self.source_start));
                let batches: Vec<_> = remaining.iter().take(count).map(|(batch, _)| view(batch)).collect();
                let header = ImportHeader { epoch: self.mirror_epoch, from: copied.end, log_start: self.source_start };
                let mut records = header.to_bytes();
                for batch in &batches {
                    // The markers after a fork need the producer ids of the batches before it.
                    records.extend(prepare(batch, leader_epoch, 0));
                    records.extend(batch.payload());
                }
                self.sent_end = self.sent_end.max(batches.last().map_or(self.source_start, RecordBatch::next_offset));
                records
            }
        };
        (log_copy::import(vec![(partition.clone(), records)]), Operation::Import)
    }

    fn handle_response(
        &mut self,
        partition: &Partition,
        operation: Operation,
        response: &Response,
        cx: &mut WorkloadContext<'_>,
    ) -> Result<(), String> {
        let requested = std::slice::from_ref(partition);
        let now_us = cx.now.as_micros() as u64;
        let error = match operation {
            Operation::Outdated => return Ok(()),
            Operation::Produce => match parse_produce_response(response).map_err(|error| error.to_string())?.0 {
                ErrorCode::POLICY_VIOLATION => return Ok(()),
                error => error,
            },
            Operation::Import => {
                match log_copy::decode_import(response, requested).map_err(|error| error.to_string())?.remove(0) {
                    Ok(copied) => {
                        trace::record_at(Level::Replicas, now_us, || format!("{partition}: copied {copied:?}"));
                        let allowed = self.acknowledged_end..=self.sent_end;
                        self.acknowledged_end = copied.end;
                        self.copied = Some(copied.clone());
                        let is_valid = allowed.contains(&copied.end) && copied.start <= self.source_start;
                        return if is_valid {
                            Ok(())
                        } else {
                            Err(format!("the copy is {copied:?}, but must end in {allowed:?}"))
                        };
                    }
                    // The leader has yet to learn of the mirror epoch.
                    Err(rejection) if rejection.error == ErrorCode::POLICY_VIOLATION && self.mirror_epoch > 0 => {
                        ErrorCode::NOT_LEADER_OR_FOLLOWER
                    }
                    Err(rejection) => rejection.error,
                }
            }
            Operation::Read(offset) => {
                match log_copy::decode_fetch(response, requested).map_err(|error| error.to_string())?.remove(0) {
                    Ok(chunk) => {
                        trace::record_at(Level::Replicas, now_us, || {
                            let bytes = chunk.records.len();
                            let stable = chunk.last_stable;
                            format!("{partition}: read {bytes} bytes at {offset}, stable up to {stable}")
                        });
                        return self.check_read(offset, chunk);
                    }
                    // A deposed leader may lack acknowledged records.
                    Err(rejection) if rejection.error == ErrorCode::OFFSET_OUT_OF_RANGE => {
                        ErrorCode::NOT_LEADER_OR_FOLLOWER
                    }
                    Err(rejection) => rejection.error,
                }
            }
        };
        cx.client.refresh_metadata();
        if error.is_retriable() { Ok(()) } else { Err(format!("the result is {error}")) }
    }

    fn check_read(&mut self, offset: i64, mut chunk: Chunk) -> Result<(), String> {
        let mut expected = self.from(offset).iter();
        let mut end = offset;
        while let Some((bytes, is_aborted)) = chunk.take_batch().map_err(|error| error.to_string())? {
            let found = view(&bytes);
            end = found.next_offset();
            // A new leader starts its epoch with an empty batch if a gap follows.
            let is_in_gap =
                expected.as_slice().first().is_some_and(|(next, _)| found.next_offset() <= view(next).base_offset());
            if is_in_gap && *bytes == empty_batch(found.base_offset(), found.partition_leader_epoch()) {
                continue;
            }
            let source = expected.next().map(|(batch, is_aborted)| (view(batch), *is_aborted));
            let is_same = |batch: &RecordBatch<'_>| {
                prepare(batch, found.partition_leader_epoch(), 0) == *found.header()
                    && batch.payload() == found.payload()
            };
            if !source.is_some_and(|source| is_same(&source.0) && source.1 == is_aborted) {
                return Err(format!("read {:?} instead of {source:?}", (found, is_aborted)));
            }
        }
        if self.is_complete() && offset == self.audited_end.max(self.source_start) {
            self.audited_end = end;
        }
        Ok(())
    }
}
