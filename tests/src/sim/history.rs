//! Online checker for the history of client observations.
//!
//! Each record has a unique number that determines its value. Once a record has been acknowledged or read:
//!
//! - Its offset holds the same record in every response, and after every shutdown that the topic's durability level
//!   tolerates.
//! - If the durability level allows it to be lost, its replacement has a higher leader epoch.
//! - The log has no gaps. A compacted log keeps the latest record of each key.
//! - An idempotent producer's records appear at most once and in order.
//! - The log start offset never decreases, and advances only by DeleteRecords or retention.
//! - A group never skips records, and its committed offsets never decrease. See also `ownership`.
//!
//! The first violation ends the simulation.

mod cluster;
mod known_batches;
mod ownership;
mod queues;
pub mod schedules;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

pub use cluster::OFFSETS_TOPIC;
use corelog_base::types::Durability;
use corelog_client::consumer::Fetched;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_storage::paths::partition_dir;
use corelog_wire::record_batch::{Record, batches};
use known_batches::KnownBatches;
pub use ownership::Claim;
pub use queues::{DEAD_LETTER_TOPIC, DELIVERY_LIMIT, QueueRules, Queues, SHARE_STATE_TOPIC};
pub use transactions::{ProducerIdentity, TRANSACTION_STATE_TOPIC, Transactions};

use super::values;

/// No record is known at an offset.
const UNKNOWN: u32 = u32::MAX;

/// How a process ended, in order of increasing data loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownKind {
    /// Clean shutdown.
    Stopped,
    /// `SIGKILL`: the page cache survives.
    Killed,
    /// Power loss: only synced data is sure to survive.
    PowerCut,
}

impl ShutdownKind {
    pub(super) fn preserves(self, level: Durability) -> bool {
        match self {
            Self::Stopped => true,
            Self::Killed => level != Durability::Memory,
            Self::PowerCut => level == Durability::Fsync,
        }
    }
}

/// The topic settings that determine which invariants apply.
#[derive(Clone, Debug)]
pub struct TopicRules {
    /// Topic name.
    pub name: String,
    /// Durability level.
    pub level: Durability,
    /// Whether the topic is compacted.
    pub is_compacted: bool,
    /// Whether retention may delete records.
    pub has_retention: bool,
}

/// A produced record.
#[derive(Clone, Copy, Debug)]
struct SentRecord {
    sender: u32,
    key: u32,
    is_idempotent: bool,
    timestamp_ms: i64,
    /// The observed offset, or -1.
    offset: i64,
    transaction: Option<u32>,
}

/// The observed state of a partition.
#[derive(Clone, Debug, Default)]
struct Partition {
    /// Record numbers by offset.
    records: Vec<u32>,
    batches: KnownBatches,
    /// The highest offset requested by DeleteRecords.
    max_log_start: i64,
    /// The highest observed log start offset.
    known_log_start: i64,
    /// The highest observed high watermark.
    visible: i64,
    /// In a cluster, the highest high watermark of any replica.
    committed: i64,
    /// In a cluster, the highest offset for which DeleteRecords succeeded.
    deleted_below: i64,
    leader_epoch: i32,
    groups: BTreeMap<String, GroupProgress>,
}

impl Partition {
    fn progress(&mut self, group: &str) -> &mut GroupProgress {
        if !self.groups.contains_key(group) {
            self.groups.insert(group.to_owned(), GroupProgress::default());
        }
        self.groups.get_mut(group).expect("inserted above")
    }
}

/// The observed state of a topic.
#[derive(Clone, Debug)]
struct Topic {
    rules: TopicRules,
    partitions: Vec<Partition>,
    /// Deletion was requested.
    may_be_deleted: bool,
    /// The highest partition count that CreatePartitions has requested.
    requested_partitions: i32,
}

/// A group's position in a partition.
#[derive(Clone, Copy, Debug, Default)]
struct GroupProgress {
    /// The offset after the last record that any member consumed.
    consumed: i64,
    committed: i64,
}

/// Records client observations and checks them against each other.
#[derive(Debug, Default)]
pub struct History {
    topics: BTreeMap<String, Topic>,
    sent: Vec<SentRecord>,
    /// Acknowledged topic changes not yet checked: name and partition count, 0 if deleted.
    topic_changes: Vec<(String, usize)>,
    /// Topics with a CreateTopics request in flight.
    creating: BTreeSet<String>,
    /// `creating` has grown since it was last polled.
    has_new_creation: bool,
    /// Acknowledgements not yet checked: topic, partition and end offset.
    acknowledged_to: Vec<(String, i32, i64)>,
    claims: ownership::Claims,
    violation: Option<String>,
    /// The partitions of a cluster that may have lost committed records, by topic.
    lossy: BTreeMap<String, BTreeSet<i32>>,
    /// The deliveries of share groups.
    pub queues: Queues,
    /// The records of the schedule and their deliveries.
    pub schedules: schedules::Schedules,
    /// The transactions and their outcomes.
    pub transactions: Transactions,
    /// The run simulates a cluster.
    pub is_cluster: bool,
    /// Fault injection has stopped.
    pub is_healed: bool,
    /// The newest metadata that any shard of a cluster has applied.
    pub metadata: MetadataImage,
    /// The broker that is being removed from the cluster.
    pub retiring: Option<BrokerId>,
    /// That broker has been told to stop for good.
    pub has_retired: bool,
    /// The node and path of each injected corruption.
    pub corrupt_segments: Vec<(BrokerId, String)>,
    /// The disk corrupts data silently, so only integrity violations count.
    pub allows_data_loss: bool,
    has_been_lossy: bool,
    /// The topics with a leader that may have lost committed records unnoticed.
    pub forked: BTreeSet<String>,
    /// The broker may send a range that was corrupted after its verification, so clients may see CRC errors.
    pub is_zero_copy: bool,
    /// The time at which each node last started, by node id.
    pub started_at: BTreeMap<i32, std::time::Duration>,
    /// The numbers of the records whose Produce request failed authorization, or was refused for a taken offset.
    pub denied_records: Vec<u32>,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records read, including repeats.
    pub read: u64,
}

impl History {
    /// Returns the first violation.
    pub fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Records a violation, unless data loss is allowed.
    pub fn fail(&mut self, message: String) {
        if !self.allows_data_loss {
            self.violation.get_or_insert(message);
        }
    }

    /// Records that the broker served wrong data, which is never allowed.
    fn fail_integrity(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }

    pub(super) fn check(&mut self, holds: bool, message: impl FnOnce() -> String) {
        if !holds {
            self.fail(message());
        }
    }

    /// Records that CreateTopics was sent.
    pub fn begin_create(&mut self, topic: &str) {
        self.creating.insert(topic.to_owned());
        self.has_new_creation = true;
    }

    /// Returns true if a topic creation began since the last call.
    pub fn take_new_creation(&mut self) -> bool {
        std::mem::take(&mut self.has_new_creation)
    }

    /// Stops tracking a creation that failed or has an unknown outcome.
    pub fn abandon_create(&mut self, topic: &str) {
        self.creating.remove(topic);
    }

    /// The topics that are being created.
    pub fn creating(&self) -> impl Iterator<Item = &String> {
        self.creating.iter()
    }

    /// Returns true if the topic may have been deleted and is not being created.
    pub fn may_be_gone(&self, topic: &str) -> bool {
        self.may_be_deleted(topic) && !self.creating.contains(topic)
    }

    /// Records an acknowledged topic creation.
    pub fn create(&mut self, rules: TopicRules, partitions: i32) {
        self.creating.remove(&rules.name);
        self.topic_changes.push((rules.name.clone(), partitions as usize));
        let partitions = vec![Partition::default(); partitions as usize];
        self.topics
            .insert(rules.name.clone(), Topic { rules, partitions, may_be_deleted: false, requested_partitions: 0 });
    }

    /// Records that the topic may have this many partitions from now on.
    pub fn begin_extend(&mut self, topic: &str, partitions: i32) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.requested_partitions = topic.requested_partitions.max(partitions);
        }
    }

    /// Records an acknowledged increase of the partition count.
    pub fn extend(&mut self, topic: &str, partitions: i32) {
        self.topic_changes.push((topic.to_owned(), partitions as usize));
        let partitions = partitions as usize;
        if let Some(topic) = self.topics.get_mut(topic).filter(|topic| topic.partitions.len() < partitions) {
            topic.partitions.resize(partitions, Partition::default());
        }
    }

    /// Records that the topic may be deleted from now on.
    pub fn begin_delete(&mut self, topic: &str) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.may_be_deleted = true;
        }
    }

    /// Records an acknowledged topic deletion.
    pub fn deleted(&mut self, topic: &str) {
        self.topic_changes.push((topic.to_owned(), 0));
    }

    /// Drains the acknowledged topic changes: name and partition count.
    pub fn take_topic_changes(&mut self) -> Vec<(String, usize)> {
        std::mem::take(&mut self.topic_changes)
    }

    /// Returns true if the topic is not required to exist.
    pub fn may_be_deleted(&self, topic: &str) -> bool {
        self.topics.get(topic).is_none_or(|topic| topic.may_be_deleted)
    }

    /// Returns the topics that must exist, with their partition counts.
    pub fn topics(&self) -> impl Iterator<Item = (&TopicRules, i32)> {
        let existing = self.topics.values().filter(|topic| !topic.may_be_deleted);
        existing.map(|topic| (&topic.rules, topic.partitions.len() as i32))
    }

    /// The number of the next record.
    pub fn next_record(&self) -> u32 {
        self.sent.len() as u32
    }

    /// Registers the record numbered [`Self::next_record`].
    pub fn sent(&mut self, sender: u32, key: u32, is_idempotent: bool, timestamp_ms: i64) {
        self.sent.push(SentRecord { sender, key, is_idempotent, timestamp_ms, offset: -1, transaction: None });
    }

    /// Returns the first of these records that has a key, is idempotent and outside a transaction, and was neither acknowledged nor read.
    pub fn first_unacknowledged(&self, mut records: std::ops::Range<u32>) -> Option<u32> {
        records.find(|number| {
            let record = &self.sent[*number as usize];
            record.offset < 0 && record.transaction.is_none() && record.key > 0 && record.is_idempotent
        })
    }

    /// Checks that no denied record was read.
    pub fn check_denied_records(&mut self) {
        if let Some(record) = self.denied_records.iter().find(|record| self.sent[**record as usize].offset >= 0) {
            self.fail(format!("record {record} was stored although its request was refused"));
        }
    }

    /// Records an acknowledgement of `records` at base offset `first`.
    pub fn acknowledged(&mut self, topic: &str, partition: i32, first: i64, records: &[u64]) {
        self.acknowledged += records.len() as u64;
        if self.is_lossy(topic, partition) {
            return;
        }
        // The response to CreatePartitions may be late or lost.
        let added = |it: &Topic| it.partitions.len() as i32..it.requested_partitions;
        if self.topics.get(topic).is_some_and(|it| added(it).contains(&partition)) {
            self.extend(topic, partition + 1);
        }
        let seen = (first..).zip(records.iter().map(|record| *record as u32));
        self.record_offsets(topic, partition, seen, "acknowledged");
        let end = first + records.len() as i64;
        self.acknowledged_to.push((topic.to_owned(), partition, end));
        self.check_committed(topic, partition, end, "acknowledged");
        if let Some(partition) = self.partition(topic, partition) {
            partition.visible = partition.visible.max(end);
        }
    }

    /// Drains the acknowledged end offsets.
    pub fn take_acknowledged(&mut self) -> Vec<(String, i32, i64)> {
        std::mem::take(&mut self.acknowledged_to)
    }

    fn partition(&mut self, topic: &str, partition: i32) -> Option<&mut Partition> {
        self.topics.get_mut(topic)?.partitions.get_mut(partition as usize)
    }

    /// Checks and stores observed pairs of offset and record number.
    fn record_offsets(
        &mut self,
        topic: &str,
        partition: i32,
        mut seen: impl Iterator<Item = (i64, u32)>,
        action: &str,
    ) {
        let known = self.topics.get_mut(topic).and_then(|topic| topic.partitions.get_mut(partition as usize));
        let Some(known) = known else {
            let is_any = seen.next().is_some();
            return self.check(!is_any, || format!("{topic}-{partition}: records {action} in an unknown partition"));
        };
        let mut fault = None;
        for (offset, record) in seen {
            let at = offset as usize;
            if known.records.len() <= at {
                known.records.resize(at + 1, UNKNOWN);
            }
            let before = std::mem::replace(&mut known.records[at], record);
            let sent = &mut self.sent[record as usize];
            if before != UNKNOWN && before != record {
                fault.get_or_insert_with(|| {
                    format!("record {record} was {action} at offset {offset}, which held record {before}")
                });
            } else if sent.is_idempotent && sent.offset >= 0 && sent.offset != offset {
                let first = sent.offset;
                fault.get_or_insert_with(|| {
                    format!(
                        "duplicate: idempotent record {record} was {action} at offset {offset}, first seen \
                         at {first}"
                    )
                });
            } else {
                sent.offset = offset;
            }
        }
        if let Some(fault) = fault {
            self.fail(format!("{topic}-{partition}: {fault}"));
        }
    }

    /// Checks a fetch result. Returns its keys and offsets if the topic is compacted.
    pub fn fetched(&mut self, fetched: &Fetched) -> Vec<(u32, i64)> {
        let topic = &*fetched.topic;
        let partition = fetched.partition;
        let Some(Topic { rules, partitions, .. }) = self.topics.get(topic) else {
            self.fail(format!("{topic}-{partition}: read from an unknown topic"));
            return Vec::new();
        };
        if self.is_lossy(topic, partition) {
            self.check_integrity(fetched);
            return Vec::new();
        }
        let is_compacted = rules.is_compacted;
        let has_gaps = rules.is_compacted || rules.is_transactional();
        let (expected, keyed) =
            match partitions.get(partition as usize).and_then(|known| self.match_known_batches(known, fetched)) {
                Some(next) => {
                    self.read += (next - fetched.from) as u64;
                    (next, Vec::new())
                }
                None => self.read_records(fetched, is_compacted, has_gaps),
            };
        self.check(expected <= fetched.high_watermark.max(fetched.from), || {
            let high_watermark = fetched.high_watermark;
            format!("{topic}-{partition}: read up to {expected}, beyond high watermark {high_watermark}")
        });
        let ends = expected <= fetched.next && (has_gaps || expected == fetched.next);
        self.check(ends, || format!("{topic}-{partition}: read up to {expected}, but next offset is {}", fetched.next));
        self.check_committed(topic, partition, fetched.high_watermark, "readable");
        self.observe_offsets(topic, partition, fetched.log_start, fetched.high_watermark);
        keyed
    }

    /// Fast path: returns the next offset if the result consists only of batches that were already verified.
    fn match_known_batches(&self, known: &Partition, fetched: &Fetched) -> Option<i64> {
        let mut next = fetched.from;
        // The last record of each idempotent producer.
        let mut last = BTreeMap::new();
        for batch in batches(&fetched.records) {
            let batch = batch.ok()?;
            if batch.base_offset() != next || !known.batches.contains(&batch) {
                return None;
            }
            next = batch.next_offset();
            let number = |offset: i64| known.records[offset as usize];
            let first = number(batch.base_offset());
            let sender = self.sent[number(batch.base_offset()) as usize];
            let before = sender.is_idempotent.then(|| last.insert(sender.sender, number(batch.last_offset())));
            if before.flatten().is_some_and(|before| before >= first) {
                return None;
            }
        }
        Some(next)
    }

    /// Verifies each record. Returns the next offset and, for compacted topics, the keys and offsets.
    fn read_records(&mut self, fetched: &Fetched, is_compacted: bool, has_gaps: bool) -> (i64, Vec<(u32, i64)>) {
        let topic = &*fetched.topic;
        let partition = fetched.partition;
        let mut expected = fetched.from;
        let mut keyed = Vec::new();
        let mut placed = Vec::new();
        // The last record of each idempotent producer.
        let mut last = BTreeMap::new();
        let seen = fetched.records::<()>(|record| {
            self.read += 1;
            let offset = record.offset;
            let location = || format!("{topic}-{partition} at offset {offset}");
            self.check(offset == expected || has_gaps && offset > expected, || {
                format!("{}: expected offset {expected}", location())
            });
            expected = offset + 1;
            match self.identify(record) {
                Ok(number) => {
                    placed.push((offset, number));
                    let sent = self.sent[number as usize];
                    if is_compacted {
                        keyed.push((sent.key, offset));
                    }
                    if sent.is_idempotent {
                        let before = last.insert(sent.sender, number);
                        self.check(before.is_none_or(|before| before < number), || {
                            format!("{}: record {number} follows {before:?} of the same producer", location())
                        });
                    }
                }
                Err(reason) => self.fail_integrity(format!("{}: {reason}", location())),
            }
            std::ops::ControlFlow::Continue(())
        });
        self.record_offsets(topic, partition, placed.into_iter(), "read");
        if let Err(fault) = seen {
            let message = format!("{topic}-{partition}: {fault}");
            if self.is_zero_copy { self.fail(message) } else { self.fail_integrity(message) }
        }
        // Compaction rewrites batches and isolation hides some, so they cannot be cached.
        if !has_gaps
            && self.violation.is_none()
            && !self.allows_data_loss
            && let Some(known) = self.partition(topic, partition)
        {
            let whole = batches(&fetched.records).flatten().filter(|batch| batch.base_offset() >= fetched.from);
            whole.for_each(|batch| known.batches.insert(&batch));
        }
        (expected, keyed)
    }

    /// Verifies a record's key and value and returns its number.
    fn identify(&self, record: &Record<'_>) -> Result<u32, String> {
        let value = record.value.ok_or("unexpected null value")?;
        let number = values::number(value).ok_or("value is too short")?;
        let sent = self.sent.get(number as usize).ok_or("record was never sent")?;
        if !values::is_value(number, value) {
            return Err(format!("record {number} has the wrong value"));
        }
        if values::key_number(record.key) != Some(sent.key) {
            return Err(format!("record {number} has the wrong key"));
        }
        Ok(number)
    }

    /// Checks and stores an observed log start offset and high watermark.
    pub fn observe_offsets(&mut self, topic: &str, partition: i32, log_start: i64, high_watermark: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let (has_retention, Some(known)) = (rules.has_retention, partitions.get_mut(partition as usize)) else {
            return;
        };
        let known_log_start = known.known_log_start;
        let max_log_start = known.max_log_start;
        known.visible = known.visible.max(high_watermark);
        if log_start >= 0 {
            known.known_log_start = known_log_start.max(log_start);
            self.check(has_retention || log_start <= max_log_start, || {
                format!("{topic}-{partition}: log start offset {log_start} exceeds the requested {max_log_start}")
            });
        }
    }

    /// Records that DeleteRecords was sent for `offset`.
    pub fn begin_delete_records(&mut self, topic: &str, partition: i32, offset: i64) {
        if let Some(partition) = self.partition(topic, partition) {
            partition.max_log_start = partition.max_log_start.max(offset);
        }
    }

    /// Returns the highest observed log start offset.
    pub fn known_log_start(&self, topic: &str, partition: i32) -> i64 {
        self.topics
            .get(topic)
            .and_then(|topic| topic.partitions.get(partition as usize))
            .map_or(0, |it| it.known_log_start)
    }

    /// Returns the highest observed high watermark, or zero if the partition is lossy.
    pub fn visible(&self, topic: &str, partition: i32) -> i64 {
        if self.is_lossy(topic, partition) {
            return 0;
        }
        self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize)).map_or(0, |it| it.visible)
    }

    /// The timestamp of the record at an offset, if that is known.
    pub fn timestamp_ms(&self, topic: &str, partition: i32, offset: i64) -> Option<i64> {
        let known = self.topics.get(topic)?.partitions.get(partition as usize)?;
        let record = *known.records.get(usize::try_from(offset).ok()?)?;
        (record != UNKNOWN).then(|| self.sent[record as usize].timestamp_ms)
    }

    /// Checks a ListOffsets result for a topic that never deletes records.
    ///
    /// `at_ms` is the target, or `None` for `MAX_TIMESTAMP`. `visible` is the high watermark at request time, and
    /// `found` the returned offset and timestamp.
    pub fn check_timestamp_lookup(
        &mut self,
        topic: &str,
        partition: i32,
        at_ms: Option<i64>,
        visible: i64,
        found: Option<(i64, i64)>,
    ) {
        let name = || at_ms.map_or("max timestamp lookup".to_owned(), |at_ms| format!("lookup of timestamp {at_ms}"));
        if let Some((offset, timestamp_ms)) = found {
            let known = self.timestamp_ms(topic, partition, offset);
            let fits = known.is_none_or(|known| known == timestamp_ms && at_ms.is_none_or(|at_ms| at_ms <= known));
            self.check(fits, || {
                let name = name();
                format!("{topic}-{partition}: {name} returned offset {offset} at {timestamp_ms}; record has {known:?}")
            });
        }
        let is_missed = |offset: i64, timestamp_ms: i64| match (at_ms, found) {
            (Some(at_ms), Some((at, _))) => offset < at && timestamp_ms >= at_ms,
            (Some(at_ms), None) => timestamp_ms >= at_ms,
            (None, Some((at, latest_ms))) => timestamp_ms > latest_ms || timestamp_ms == latest_ms && offset < at,
            (None, None) => true,
        };
        let known = self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize));
        let existing = known.into_iter().flat_map(|known| (0..visible).zip(&known.records));
        let mut sent = existing.filter(|(_, record)| **record != UNKNOWN);
        let missed = sent.find(|(offset, record)| is_missed(*offset, self.sent[**record as usize].timestamp_ms));
        let missed = missed.map(|(offset, _)| offset);
        self.check(missed.is_none(), || {
            format!("{topic}-{partition}: {} returned {found:?} and missed offset {missed:?}", name())
        });
    }

    /// Checks that deletion or permitted data loss explains an `OFFSET_OUT_OF_RANGE` error.
    pub fn out_of_range(&mut self, topic: &str, partition: i32, offset: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get(topic) else { return };
        let max_log_start = partitions.get(partition as usize).map_or(0, |partition| partition.max_log_start);
        let is_allowed = rules.has_retention || rules.level != Durability::Fsync || offset < max_log_start;
        let is_allowed = is_allowed || self.is_lossy(topic, partition);
        self.check(is_allowed, || format!("{topic}-{partition}: offset {offset} is unexpectedly out of range"));
    }

    /// Checks that topic deletion or permitted loss of producer state explains a produce error.
    pub fn rejected(&mut self, topic: &str, partition: i32, reason: &str) {
        let is_allowed =
            self.topics.get(topic).is_none_or(|topic| topic.may_be_deleted || topic.rules.level != Durability::Fsync);
        let is_allowed = is_allowed || self.is_lossy(topic, partition);
        self.check(is_allowed, || format!("{topic}-{partition}: produce failed: {reason}"));
    }

    /// Checks that topic deletion or injected corruption explains a fetch error.
    pub fn unreadable(&mut self, topic: &str, partition: i32, reason: &str) {
        let is_corrupt =
            self.corrupt_segments.iter().any(|(_, path)| path.starts_with(&(partition_dir(topic, partition) + "/")));
        self.check(self.may_be_deleted(topic) || is_corrupt, || {
            format!("{topic}-{partition} cannot be read: {reason}")
        });
    }

    /// Records that a group consumed `from..next`, and checks that it skipped nothing.
    pub fn group_read(&mut self, group: &str, topic: &str, partition: i32, from: i64, next: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let (may_skip, Some(known)) =
            (rules.has_retention || rules.level != Durability::Fsync, partitions.get_mut(partition as usize))
        else {
            return;
        };
        let known_log_start = known.known_log_start;
        let progress = known.progress(group);
        let consumed = progress.consumed.max(known_log_start);
        progress.consumed = progress.consumed.max(next);
        self.check(may_skip || self.is_lossy(topic, partition) || from <= consumed, || {
            format!("group {group} skipped offsets {consumed}..{from} of {topic}-{partition}")
        });
    }

    /// Returns the offset after the last record that the group consumed.
    pub fn group_consumed(&self, group: &str, topic: &str, partition: i32) -> i64 {
        let known = self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize));
        known.and_then(|known| known.groups.get(group)).map_or(0, |progress| progress.consumed)
    }

    /// Checks a committed offset reported by the broker.
    pub fn committed(&mut self, group: &str, topic: &str, partition: i32, offset: i64) {
        if self.is_transactional(topic) {
            return self.transaction_offset(group, offset, -1);
        }
        // A group may have to rewind if the end of the log can be lost.
        if self.topics.get(topic).is_none_or(|topic| topic.may_be_deleted || topic.rules.level != Durability::Fsync) {
            return;
        }
        let is_lossy = self.is_lossy(topic, partition);
        let Some(known) = self.partition(topic, partition) else { return };
        if is_lossy {
            return;
        }
        let progress = known.progress(group);
        let GroupProgress { consumed, committed } = *progress;
        progress.committed = offset;
        self.check(offset >= committed, || {
            format!("group {group}: committed offset of {topic}-{partition} regressed from {committed} to {offset}")
        });
        self.check(offset <= consumed, || {
            format!("group {group} committed offset {offset} of {topic}-{partition} but consumed only {consumed}")
        });
    }

    /// Checks that an unclean recovery raised a partition's leader epoch. Call before [`Self::recovered`].
    pub fn check_epoch_raised(&mut self, topic: &str, partition: i32, leader_epoch: i32) {
        let known = self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize));
        self.check(known.is_none_or(|known| leader_epoch > known.leader_epoch), || {
            format!("{topic}-{partition} kept leader epoch {leader_epoch} after an unclean shutdown")
        });
    }

    /// Checks a partition recovered after a shutdown of kind `end`, and forgets records whose loss is permitted.
    pub fn recovered(
        &mut self,
        topic: &str,
        partition: i32,
        end: ShutdownKind,
        log_start: i64,
        high_watermark: i64,
        leader_epoch: i32,
    ) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let Some(known) = partitions.get_mut(partition as usize) else { return };
        let Partition { known_log_start, visible, .. } = *known;
        let epoch_before = std::mem::replace(&mut known.leader_epoch, leader_epoch);
        let level = rules.level;
        if end.preserves(level) {
            self.check(high_watermark >= visible, || {
                format!(
                    "{topic}-{partition}: high watermark regressed from {visible} to {high_watermark} after \
                 {end:?}"
                )
            });
            self.check(log_start >= known_log_start, || {
                format!(
                    "{topic}-{partition}: log start offset regressed from {known_log_start} to {log_start} after \
                 {end:?}"
                )
            });
            return;
        }
        known.batches.forget_from(high_watermark);
        let left = known.records.len().min(high_watermark as usize);
        let mut is_lost = false;
        for record in known.records.drain(left..).filter(|record| *record != UNKNOWN) {
            self.sent[record as usize].offset = -1;
            is_lost = true;
        }
        known.visible = high_watermark;
        known.known_log_start = log_start.min(known_log_start);
        for progress in known.groups.values_mut() {
            progress.consumed = progress.consumed.min(high_watermark);
        }
        self.check(!is_lost || leader_epoch > epoch_before, || {
            format!("{topic}-{partition} was truncated to {high_watermark} but kept leader epoch {leader_epoch}")
        });
    }

    /// Returns the latest known offset of each key. Empty unless the topic is compacted.
    pub fn newest_by_key(&self, topic: &str, partition: i32) -> BTreeMap<u32, i64> {
        let compacted = self.topics.get(topic).filter(|it| it.rules.is_compacted && !self.is_lossy(topic, partition));
        let known = compacted.and_then(|topic| topic.partitions.get(partition as usize));
        let records = known.map_or(&[][..], |partition| &partition.records);
        let keyed = records.iter().zip(0..).filter(|(record, _)| **record != UNKNOWN);
        let keyed = keyed.map(|(record, offset)| (self.sent[*record as usize], offset));
        let is_checked = |sent: &SentRecord| sent.transaction.is_none() || self.are_transactions_checked();
        let committed = keyed.filter(|(sent, _)| is_checked(sent) && self.transactions.is_committed(sent.transaction));
        committed.map(|(sent, offset)| (sent.key, offset)).collect()
    }
}
