//! Checker for scheduled delivery. It follows the logs of a schedule and of its target on every replica.
//!
//! - Only committed records are delivered, unchanged, and to the partition of their key.
//! - No record is delivered before the clock of some leader of its partition has reached its due time.
//! - A record is never delivered twice, and is delivered in the end unless a later one replaces it.
//! - A record that is replaced or cancelled before it is due is never delivered.
//! - All records with the same key and id are in one partition, since otherwise the later ones would have no effect.
//! - No record overtakes one with an earlier due time that was committed before it became due.
//! - No replica deletes a pending record, and finished ones are deleted in the end.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use corelog_base::config::KeyPartitioning;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_shard::shard::Shard;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_wire::partitioner::{Partitioner, partition_of};
use corelog_wire::record_batch::{Record, RecordBatch};
use corelog_wire::schedule::{DELIVER_AT_HEADER, ID_HEADER};

use super::super::snapshots::marker_of;

/// The schedule, which starts with two partitions.
pub const SCHEDULE_TOPIC: &str = "timers";
/// Its target.
pub const TARGET_TOPIC: &str = "fired";
/// The partition count of the target.
pub const TARGET_PARTITIONS: i32 = 3;
/// The values between which `corelog.schedule.delay.ms` changes.
pub const DELAYS_MS: [i64; 2] = [300, 700];
/// The header with a record's unique number.
pub const NUMBER_HEADER: &str = "number";
/// The due time of the records that stay pending. Only partition 1 has such records.
pub const DISTANT_MS: i64 = 1_800_000_000_000;

/// The key, value and headers of a record.
#[derive(Debug, PartialEq, Eq)]
struct Contents {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Contents {
    fn of(record: &Record<'_>) -> Self {
        let headers = record.headers.map(|(name, value)| (name.to_vec(), value.unwrap_or_default().to_vec()));
        Self { key: record.key.map(Vec::from), value: record.value.map(Vec::from), headers: headers.collect() }
    }

    fn number(&self, header: &str) -> Option<i64> {
        str::from_utf8(self.headers.get(header.as_bytes())?).ok()?.parse().ok()
    }

    fn identity(&self) -> Option<(&Option<Vec<u8>>, &Vec<u8>)> {
        Some((&self.key, self.headers.get(ID_HEADER.as_bytes())?))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// In the open transaction of this producer.
    Open(i64),
    Aborted,
    /// With the partition's clock at that time.
    Committed(i64),
}

/// A record below the high watermark of the schedule.
#[derive(Debug)]
struct Scheduled {
    partition: i32,
    offset: i64,
    contents: Contents,
    /// A range, because the topic's delay may change while the record is pending.
    due_ms: RangeInclusive<i64>,
    outcome: Outcome,
    /// The partition's clock when the first successor was committed.
    replaced_at_ms: Option<i64>,
    is_delivered: bool,
}

impl Scheduled {
    fn is_cancellation(&self) -> bool {
        self.contents.identity().is_some() && self.contents.value.is_none()
    }

    fn is_pending(&self) -> bool {
        let is_dropped = self.outcome == Outcome::Aborted || self.replaced_at_ms.is_some() || self.is_cancellation();
        !is_dropped && !self.is_delivered
    }
}

/// A partition of either topic.
#[derive(Debug, Default)]
struct Log {
    /// The highest high watermark of any replica.
    committed: Offset,
    /// The batches above it that any replica has had, with their CRCs.
    uncommitted: BTreeMap<(Offset, LeaderEpoch), (u32, Vec<u8>)>,
    /// The highest log start offset of any replica.
    start: Offset,
    /// The latest time that the clock of a leader has shown.
    clock_ms: i64,
}

/// The state of the checker.
#[derive(Debug, Default)]
pub struct Schedules {
    /// By whether they belong to the target, and index.
    logs: BTreeMap<(bool, i32), Log>,
    records: BTreeMap<i64, Scheduled>,
    /// The number of records that producers have built.
    pub built: i64,
    /// The partition count of the schedule, or 0 until it exists.
    pub partitions: usize,
    /// A partitioner that the schedule's config names. Only the producers use this.
    pub partitioner: Option<Partitioner>,
    /// The numbers of deliveries and other events, by report label.
    pub counters: BTreeMap<&'static str, u64>,
}

impl Schedules {
    /// Checks a replica after an iteration of its shard. `leader_clock_ms` is its wall clock, if it leads.
    pub fn inspect(&mut self, log: &PartitionLog, leader_clock_ms: Option<i64>) -> Result<(), String> {
        let is_target = log.topic() == TARGET_TOPIC;
        if !is_target && log.topic() != SCHEDULE_TOPIC {
            return Ok(());
        }
        if let KeyPartitioning::OneOf(allowed) = log.config().key_partitioning {
            self.partitioner = allowed.iter().next();
        }

        let key = (is_target, log.index());
        let state = self.logs.entry(key).or_default();
        state.clock_ms = state.clock_ms.max(leader_clock_ms.unwrap_or(0));

        let mut appended = Vec::new();
        for batch in log.tail().batches().iter().rev().take_while(|batch| batch.base_offset >= state.committed) {
            let at = (batch.base_offset, batch.leader_epoch);
            if state.uncommitted.get(&at).is_none_or(|(crc, _)| *crc != batch.crc) {
                let bytes = log.tail().copy(batch);
                appended.extend(is_target.then(|| bytes.clone()));
                state.uncommitted.insert(at, (batch.crc, bytes));
            }
        }
        for bytes in appended {
            for_each_record(&bytes, |record| self.check_appended(log.index(), record))?;
        }

        while let Some(bytes) = self.take_committed(key, log)? {
            match is_target {
                true => for_each_record(&bytes, |record| self.handle_delivered(record))?,
                false => self.handle_scheduled(log.index(), &bytes)?,
            }
        }
        if is_target { Ok(()) } else { self.check_log_start(log.index(), log.log_start()) }
    }

    /// Returns the next batch that `log` is the first to have below its high watermark.
    fn take_committed(&mut self, key: (bool, i32), log: &PartitionLog) -> Result<Option<Vec<u8>>, String> {
        let state = self.logs.get_mut(&key).expect("inserted by the caller");
        let offset = state.committed;
        if offset >= Shard::high_watermark(log) {
            return Ok(None);
        }
        let known = log.epochs().epoch_at(offset).and_then(|epoch| state.uncommitted.remove(&(offset, epoch)));
        let (_, bytes) = known.ok_or_else(|| format!("offset {offset} is committed, but was never appended"))?;
        state.committed = Offset(parse(&bytes).next_offset());
        Ok(Some(bytes))
    }

    /// Handles a batch of the schedule that has fallen below the high watermark.
    fn handle_scheduled(&mut self, partition: i32, bytes: &[u8]) -> Result<(), String> {
        let batch = parse(bytes);
        let producer_id = batch.producer_id();
        if batch.attributes().is_control() {
            let Some((is_commit, _)) = marker_of(&batch) else {
                self.count("schedule: checkpoint");
                return Ok(());
            };
            let is_ended = |it: &Scheduled| it.partition == partition && it.outcome == Outcome::Open(producer_id);
            let ended: Vec<_> = self.records.iter().filter(|(_, it)| is_ended(it)).map(|(number, _)| *number).collect();
            for number in ended {
                self.end(number, is_commit);
            }
            return Ok(());
        }

        for_each_record(bytes, |record| {
            let contents = Contents::of(record);
            let number = contents.number(NUMBER_HEADER).ok_or("a record has no number")?;
            let due_ms = match contents.number(DELIVER_AT_HEADER) {
                Some(due_ms) => due_ms..=due_ms,
                None => batch.max_timestamp() + DELAYS_MS[0]..=batch.max_timestamp() + DELAYS_MS[1],
            };
            let scheduled = Scheduled {
                partition,
                offset: record.offset,
                contents,
                due_ms,
                outcome: Outcome::Open(producer_id),
                replaced_at_ms: None,
                is_delivered: false,
            };
            self.check_partition(&scheduled)?;
            assert!(self.records.insert(number, scheduled).is_none(), "producers do not repeat a batch");
            if !batch.attributes().is_transactional() {
                self.end(number, true);
            }
            Ok(())
        })
    }

    /// Checks that a new record can reach the pending ones that it replaces or cancels.
    fn check_partition(&mut self, new: &Scheduled) -> Result<(), String> {
        let Some(identity) = new.contents.identity() else { return Ok(()) };
        self.count("schedule: record with an id");

        let mut replaced =
            self.records.values().filter(|it| it.contents.identity() == Some(identity) && it.is_pending());
        match replaced.find(|it| it.partition != new.partition) {
            Some(missed) => Err(format!("{} stays pending although {} replaces it", describe(missed), describe(new))),
            None => Ok(()),
        }
    }

    /// Commits or aborts a record.
    fn end(&mut self, number: i64, is_commit: bool) {
        let mut ended = self.records.remove(&number).expect("the record is known");
        let clock_ms = self.logs[&(false, ended.partition)].clock_ms;
        ended.outcome = if is_commit { Outcome::Committed(clock_ms) } else { Outcome::Aborted };
        self.count(if is_commit { "schedule: record committed" } else { "schedule: record aborted" });

        // The offsets decide which record replaces which, and not the order of the commits.
        for other in self.records.values_mut() {
            let is_same = other.partition == ended.partition
                && ended.contents.identity().is_some_and(|identity| other.contents.identity() == Some(identity));
            if is_commit && is_same && other.offset < ended.offset {
                other.replaced_at_ms.get_or_insert(clock_ms);
            }
        }
        self.records.insert(number, ended);
    }

    /// Checks a record that a leader of the target has appended, whether or not that commits it.
    fn check_appended(&self, partition: i32, record: &Record<'_>) -> Result<(), String> {
        let contents = Contents::of(record);
        let scheduled = contents.number(NUMBER_HEADER).and_then(|number| self.records.get(&number));
        let scheduled = scheduled.ok_or("a record was delivered that the schedule has not committed")?;
        let clock_ms = self.logs[&(false, scheduled.partition)].clock_ms;
        let due_ms = *scheduled.due_ms.start();

        let violation = if !matches!(scheduled.outcome, Outcome::Committed(_)) {
            "although its transaction has not committed"
        } else if contents != scheduled.contents {
            "with other contents"
        } else if record.key.is_some_and(|key| partition_of(key, TARGET_PARTITIONS as usize) != partition) {
            "to the wrong partition"
        } else if clock_ms < due_ms {
            "early"
        } else if scheduled.is_cancellation() {
            "although it is a cancellation"
        } else if scheduled.replaced_at_ms.is_some_and(|at_ms| at_ms < due_ms) {
            "although it was replaced in time"
        } else {
            return Ok(());
        };
        Err(format!("{} was delivered {violation}, at {clock_ms}", describe(scheduled)))
    }

    /// Handles a record of the target that has fallen below the high watermark.
    fn handle_delivered(&mut self, record: &Record<'_>) -> Result<(), String> {
        let number = Contents::of(record).number(NUMBER_HEADER).expect("checked when it was appended");
        let delivered = &self.records[&number];
        if delivered.is_delivered {
            return Err(format!("{} was delivered twice", describe(delivered)));
        }

        let target_of = |it: &Scheduled| Some(partition_of(it.contents.key.as_ref()?, TARGET_PARTITIONS as usize));
        let due_ms = *delivered.due_ms.start();
        let is_overtaken = |other: &&Scheduled| {
            other.partition == delivered.partition
                && (*other.due_ms.end(), other.offset) < (due_ms, delivered.offset)
                && matches!(other.outcome, Outcome::Committed(at_ms) if at_ms < due_ms)
                && other.is_pending()
                && target_of(other).is_some_and(|partition| Some(partition) == target_of(delivered))
        };
        if let Some(other) = self.records.values().find(is_overtaken) {
            return Err(format!("{} was delivered before {}", describe(delivered), describe(other)));
        }

        self.records.get_mut(&number).expect("found above").is_delivered = true;
        self.count("schedule: record delivered");
        Ok(())
    }

    fn check_log_start(&mut self, partition: i32, start: Offset) -> Result<(), String> {
        let state = self.logs.get_mut(&(false, partition)).expect("inserted by the caller");
        if start <= state.start {
            return Ok(());
        }
        state.start = start;
        self.count("schedule: log start advanced");

        match self.records.values().find(|it| it.partition == partition && it.offset < start.0 && it.is_pending()) {
            Some(pending) => Err(format!("{} was deleted while it was pending", describe(pending))),
            None => Ok(()),
        }
    }

    /// Returns the high watermark of a partition of the schedule.
    pub fn committed(&self, partition: i32) -> Offset {
        self.logs.get(&(false, partition)).map_or(Offset(0), |log| log.committed)
    }

    /// Describes a record that has yet to be delivered or deleted.
    pub fn pending_work(&self) -> Option<String> {
        let start = self.logs.get(&(false, 0)).map_or(0, |log| log.start.0);
        self.records.values().find_map(|it| {
            let is_open = matches!(it.outcome, Outcome::Open(_));
            if is_open || it.is_pending() && *it.due_ms.start() < DISTANT_MS {
                return Some(format!("{} is not delivered", describe(it)));
            }
            (it.partition == 0 && it.offset >= start).then(|| format!("{} is not deleted", describe(it)))
        })
    }

    fn count(&mut self, label: &'static str) {
        *self.counters.entry(label).or_default() += 1;
    }
}

fn describe(record: &Scheduled) -> String {
    format!("offset {} of {SCHEDULE_TOPIC}-{}, due at {:?},", record.offset, record.partition, record.due_ms)
}

fn parse(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::split_from(bytes).expect("a log has whole batches").0
}

fn for_each_record(bytes: &[u8], mut visit: impl FnMut(&Record<'_>) -> Result<(), String>) -> Result<(), String> {
    let batch = parse(bytes);
    let payload = batch.decompressed_payload(usize::MAX).map_err(|error| error.to_string())?;
    batch.records(&payload).try_for_each(|record| visit(&record.map_err(|error| error.to_string())?))
}
