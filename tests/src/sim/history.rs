//! What clients were promised and what they saw, held against each other as it comes in.
//!
//! Every record has a number, from which its value follows, so that whoever reads one knows who sent it and whether it is
//! whole. What is acknowledged or read once is promised; the rules for it are:
//!
//! - An offset has one record for ever, in every answer and after every end of a process that the topic's durability
//!   level survives. So nothing is ever shown that a power cut at that instant could take back.
//! - What is lost where that may happen is not mistaken for what takes its place: that has a higher leader epoch.
//! - A log has no gap between its start and its end, unless it is compacted; then the newest record of each key is there.
//! - What an idempotent producer sent is there once at the most, and in its order.
//! - A log begins where it was told to, and nowhere above; a start that was told never goes back.
//! - A group reads on from where it was or before, never behind it; what it has committed never goes back.
//!
//! The first violation stays; the simulation ends with it.

mod known_batches;

use std::collections::{BTreeMap, BTreeSet};

use corelog_client::consumer::Fetched;
use corelog_shard::types::Durability;
use corelog_wire::record_batch::{Record, batches};

use super::values;
use known_batches::KnownBatches;

/// No record is known at an offset.
const UNKNOWN: u32 = u32::MAX;

/// How a process ended; what comes later loses more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// It was asked to stop, and did.
    Stopped,
    /// It was killed: what the kernel had stays.
    Killed,
    /// The power went.
    PowerCut,
}

impl End {
    fn keeps(self, level: Durability) -> bool {
        match self {
            Self::Stopped => true,
            Self::Killed => level != Durability::Memory,
            Self::PowerCut => level == Durability::Fsync,
        }
    }
}

/// What a topic promises.
#[derive(Clone, Debug)]
pub struct TopicRules {
    /// Its name.
    pub name: String,
    /// When a record counts as written.
    pub level: Durability,
    /// Whether only the newest record of each key has to stay.
    pub is_compacted: bool,
    /// Whether old records go by themselves.
    pub is_limited: bool,
}

/// Who sent a record.
#[derive(Clone, Copy, Debug)]
struct Sent {
    sender: u32,
    key: u32,
    is_idempotent: bool,
    timestamp_ms: i64,
    /// Where it was first seen.
    offset: i64,
}

/// What is known of a partition.
#[derive(Clone, Debug, Default)]
struct Partition {
    /// The records by offset, as far as they are known.
    records: Vec<u32>,
    batches: KnownBatches,
    /// What is below may be gone, since somebody asked for it.
    may_begin_at: i64,
    /// The highest log start that a client was told.
    begins_at: i64,
    /// The highest high watermark that a client was told.
    visible: i64,
    /// The epoch in which the broker leads it.
    leader_epoch: i32,
    /// How far groups are.
    groups: BTreeMap<String, Progress>,
}

impl Partition {
    fn progress(&mut self, group: &str) -> &mut Progress {
        if !self.groups.contains_key(group) {
            self.groups.insert(group.to_owned(), Progress::default());
        }
        self.groups.get_mut(group).expect("it was just looked for")
    }
}

/// A topic and what is known of it.
#[derive(Clone, Debug)]
struct Topic {
    rules: TopicRules,
    partitions: Vec<Partition>,
    /// Deletion was asked for: it may be gone.
    is_doomed: bool,
}

/// How far a group is in a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The next offset behind what some member has dealt with.
    reached: i64,
    committed: i64,
}

/// See the module's description.
#[derive(Debug, Default)]
pub struct History {
    topics: BTreeMap<String, Topic>,
    sent: Vec<Sent>,
    /// Changes of topics that were answered and not looked at yet, with the partitions that each has; none if it is gone.
    answered: Vec<(String, usize)>,
    /// Topics whose creation was asked for and is not answered.
    creating: BTreeSet<String>,
    /// There is another one among them since somebody looked.
    has_announced: bool,
    /// Where acknowledged records end, by topic and partition; not looked at yet.
    acknowledged_to: Vec<(String, i32, i64)>,
    violation: Option<String>,
    /// The disk lies: what it held may be lost, and what follows from that is nobody's fault. Nothing that is read may be
    /// anything else than what was sent.
    pub may_lose: bool,
    /// The broker sends segments without a look at them: what is damaged there is its clients' to see.
    pub sends_unseen: bool,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records that were read, as often as they were.
    pub read: u64,
}

impl History {
    /// What went wrong first.
    pub fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Notes a violation, if it is the first, and no consequence of a disk that lies.
    pub fn fail(&mut self, what: String) {
        if !self.may_lose {
            self.violation.get_or_insert(what);
        }
    }

    /// Notes that something was served that nobody has sent.
    fn fail_wrong(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    fn check(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.fail(what());
        }
    }

    /// Somebody asks for a topic that nobody has asked for before.
    pub fn announce(&mut self, topic: &str) {
        self.creating.insert(topic.to_owned());
        self.has_announced = true;
    }

    /// Whether somebody has asked for a topic since the last call.
    pub fn take_announced(&mut self) -> bool {
        std::mem::take(&mut self.has_announced)
    }

    /// Nobody will ever know whether a topic was created.
    pub fn abandon(&mut self, topic: &str) {
        self.creating.remove(topic);
    }

    /// The topics that are being created.
    pub fn creating(&self) -> impl Iterator<Item = &String> {
        self.creating.iter()
    }

    /// Whether somebody may have deleted a topic that was there.
    pub fn may_be_gone(&self, topic: &str) -> bool {
        self.is_doomed(topic) && !self.creating.contains(topic)
    }

    /// A topic was created.
    pub fn create(&mut self, rules: TopicRules, partitions: i32) {
        self.creating.remove(&rules.name);
        self.answered.push((rules.name.clone(), partitions as usize));
        let partitions = vec![Partition::default(); partitions as usize];
        self.topics.insert(rules.name.clone(), Topic { rules, partitions, is_doomed: false });
    }

    /// A topic has so many partitions now.
    pub fn extend(&mut self, topic: &str, partitions: i32) {
        self.answered.push((topic.to_owned(), partitions as usize));
        let partitions = partitions as usize;
        if let Some(topic) = self.topics.get_mut(topic).filter(|topic| topic.partitions.len() < partitions) {
            topic.partitions.resize(partitions, Partition::default());
        }
    }

    /// A topic is to be deleted.
    pub fn doom(&mut self, topic: &str) {
        if let Some(topic) = self.topics.get_mut(topic) {
            topic.is_doomed = true;
        }
    }

    /// A topic was deleted.
    pub fn deleted(&mut self, topic: &str) {
        self.answered.push((topic.to_owned(), 0));
    }

    /// Takes what clients have been told of topics since the last call: each, and how many partitions it has.
    pub fn take_answered(&mut self) -> Vec<(String, usize)> {
        std::mem::take(&mut self.answered)
    }

    /// Whether a topic may be gone.
    pub fn is_doomed(&self, topic: &str) -> bool {
        self.topics.get(topic).is_none_or(|topic| topic.is_doomed)
    }

    /// The topics that must be there, and how many partitions each has.
    pub fn topics(&self) -> impl Iterator<Item = (&TopicRules, i32)> {
        let there = self.topics.values().filter(|topic| !topic.is_doomed);
        there.map(|topic| (&topic.rules, topic.partitions.len() as i32))
    }

    /// The number of the next record.
    pub fn next_record(&self) -> u32 {
        self.sent.len() as u32
    }

    /// The record with that number was sent.
    pub fn sent(&mut self, sender: u32, key: u32, is_idempotent: bool, timestamp_ms: i64) {
        self.sent.push(Sent { sender, key, is_idempotent, timestamp_ms, offset: -1 });
    }

    /// Records were acknowledged: they are at `first` and behind it.
    pub fn acknowledged(&mut self, topic: &str, partition: i32, first: i64, records: &[u64]) {
        self.acknowledged += records.len() as u64;
        let seen = (first..).zip(records.iter().map(|record| *record as u32));
        self.place(topic, partition, seen, "acknowledged");
        let end = first + records.len() as i64;
        self.acknowledged_to.push((topic.to_owned(), partition, end));
        if let Some(partition) = self.partition(topic, partition) {
            partition.visible = partition.visible.max(end);
        }
    }

    /// Takes where records end that were acknowledged since the last call.
    pub fn take_acknowledged(&mut self) -> Vec<(String, i32, i64)> {
        std::mem::take(&mut self.acknowledged_to)
    }

    fn partition(&mut self, topic: &str, partition: i32) -> Option<&mut Partition> {
        self.topics.get_mut(topic)?.partitions.get_mut(partition as usize)
    }

    /// Records were seen, each at its offset.
    fn place(&mut self, topic: &str, partition: i32, mut seen: impl Iterator<Item = (i64, u32)>, how: &str) {
        let known = self.topics.get_mut(topic).and_then(|topic| topic.partitions.get_mut(partition as usize));
        let Some(known) = known else {
            let is_any = seen.next().is_some();
            return self
                .check(!is_any, || format!("{topic}-{partition}: records were {how}, and there is no such partition"));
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
                    format!("record {record} was {how} at offset {offset}, where record {before} was before")
                });
            } else if sent.is_idempotent && sent.offset >= 0 && sent.offset != offset {
                let first = sent.offset;
                fault.get_or_insert_with(|| {
                    format!(
                        "record {record} of an idempotent producer was {how} at offset {offset}, and was at {first}"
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

    /// Records of a partition were read. Returns the keys and offsets, where keys matter.
    pub fn fetched(&mut self, fetched: &Fetched) -> Vec<(u32, i64)> {
        let (topic, partition) = (&*fetched.topic, fetched.partition);
        let Some(Topic { rules, partitions, .. }) = self.topics.get(topic) else {
            self.fail(format!("{topic}-{partition} was read, and there is no such topic"));
            return Vec::new();
        };
        let is_compacted = rules.is_compacted;
        let (expected, keyed) =
            match partitions.get(partition as usize).and_then(|known| self.read_again(known, fetched)) {
                Some(next) => {
                    self.read += (next - fetched.from) as u64;
                    (next, Vec::new())
                }
                None => self.read_records(fetched, is_compacted),
            };
        self.check(expected <= fetched.high_watermark.max(fetched.from), || {
            let high_watermark = fetched.high_watermark;
            format!("{topic}-{partition}: read up to {expected}, and the high watermark is {high_watermark}")
        });
        let ends = expected <= fetched.next && (is_compacted || expected == fetched.next);
        self.check(ends, || format!("{topic}-{partition}: read up to {expected}, told to go on at {}", fetched.next));
        self.told(topic, partition, fetched.log_start, fetched.high_watermark);
        keyed
    }

    /// The offset behind what was read, if it is nothing but whole batches whose records were looked at before.
    fn read_again(&self, known: &Partition, fetched: &Fetched) -> Option<i64> {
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
            let (first, sender) = (number(batch.base_offset()), self.sent[number(batch.base_offset()) as usize]);
            let before = sender.is_idempotent.then(|| last.insert(sender.sender, number(batch.last_offset())));
            if before.flatten().is_some_and(|before| before >= first) {
                return None;
            }
        }
        Some(next)
    }

    /// Looks at every record that was read. Returns the offset behind them, and the keys and offsets, where keys matter.
    fn read_records(&mut self, fetched: &Fetched, is_compacted: bool) -> (i64, Vec<(u32, i64)>) {
        let (topic, partition) = (&*fetched.topic, fetched.partition);
        let mut expected = fetched.from;
        let (mut keyed, mut placed) = (Vec::new(), Vec::new());
        // The last record of each idempotent producer.
        let mut last = BTreeMap::new();
        let seen = fetched.records::<()>(|record| {
            self.read += 1;
            let (offset, what) = (record.offset, || format!("{topic}-{partition} at offset {}", record.offset));
            self.check(offset == expected || is_compacted && offset > expected, || {
                format!("{}: read where {expected} should follow", what())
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
                            format!("{}: record {number} stands behind {before:?} of the same producer", what())
                        });
                    }
                }
                Err(why) => self.fail_wrong(format!("{}: {why}", what())),
            }
            std::ops::ControlFlow::Continue(())
        });
        self.place(topic, partition, placed.into_iter(), "read");
        if let Err(fault) = seen {
            let what = format!("{topic}-{partition}: {fault}");
            if self.sends_unseen { self.fail(what) } else { self.fail_wrong(what) }
        }
        // The records of a compacted topic may go one by one, and so the same batch be another.
        if !is_compacted
            && self.violation.is_none()
            && !self.may_lose
            && let Some(known) = self.partition(topic, partition)
        {
            let whole = batches(&fetched.records).flatten().filter(|batch| batch.base_offset() >= fetched.from);
            whole.for_each(|batch| known.batches.insert(&batch));
        }
        (expected, keyed)
    }

    /// The number of a record, if it is as it was sent.
    fn identify(&self, record: &Record<'_>) -> Result<u32, String> {
        let value = record.value.ok_or("it has no value, and nobody sent such a record")?;
        let number = values::number(value).ok_or("nobody sent this")?;
        let sent = self.sent.get(number as usize).ok_or("nobody has sent this yet")?;
        if !values::is_value(number, value) {
            return Err(format!("record {number} is not as it was sent"));
        }
        if values::key_number(record.key) != Some(sent.key) {
            return Err(format!("record {number} has another key than it was sent with"));
        }
        Ok(number)
    }

    /// A client was told where a log begins and up to where it can be read.
    pub fn told(&mut self, topic: &str, partition: i32, log_start: i64, high_watermark: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let (is_limited, Some(known)) = (rules.is_limited, partitions.get_mut(partition as usize)) else { return };
        let (begins_at, may_begin_at) = (known.begins_at, known.may_begin_at);
        known.visible = known.visible.max(high_watermark);
        if log_start >= 0 {
            known.begins_at = begins_at.max(log_start);
            self.check(is_limited || log_start <= may_begin_at, || {
                format!("{topic}-{partition}: it begins at {log_start}; nobody removed more than what is below {may_begin_at}")
            });
        }
    }

    /// Somebody asks for the removal of what is below an offset.
    pub fn remove_below(&mut self, topic: &str, partition: i32, offset: i64) {
        if let Some(partition) = self.partition(topic, partition) {
            partition.may_begin_at = partition.may_begin_at.max(offset);
        }
    }

    /// Where a partition begins, as far as a client was told.
    pub fn begins_at(&self, topic: &str, partition: i32) -> i64 {
        self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize)).map_or(0, |it| it.begins_at)
    }

    /// Up to where a partition is known to be visible.
    pub fn visible(&self, topic: &str, partition: i32) -> i64 {
        self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize)).map_or(0, |it| it.visible)
    }

    /// The timestamp of the record at an offset, if that is known.
    pub fn timestamp_ms(&self, topic: &str, partition: i32, offset: i64) -> Option<i64> {
        let known = self.topics.get(topic)?.partitions.get(partition as usize)?;
        let record = *known.records.get(usize::try_from(offset).ok()?)?;
        (record != UNKNOWN).then(|| self.sent[record as usize].timestamp_ms)
    }

    /// The broker has named the first record of a time or later, with its offset and timestamp, or, without a time, the first of
    /// the latest ones. Those below `visible` were there when it was asked. For topics of which nothing goes.
    pub fn found_by_time(
        &mut self,
        topic: &str,
        partition: i32,
        at_ms: Option<i64>,
        visible: i64,
        found: Option<(i64, i64)>,
    ) {
        let name = || at_ms.map_or("the latest record".to_owned(), |at_ms| format!("the first record from {at_ms} on"));
        if let Some((offset, timestamp_ms)) = found {
            let known = self.timestamp_ms(topic, partition, offset);
            let fits = known.is_none_or(|known| known == timestamp_ms && at_ms.is_none_or(|at_ms| at_ms <= known));
            self.check(fits, || {
                let name = name();
                format!("{topic}-{partition}: {name} is said to be at {offset}, with {timestamp_ms}; it has {known:?}")
            });
        }
        let is_missed = |offset: i64, timestamp_ms: i64| match (at_ms, found) {
            (Some(at_ms), Some((at, _))) => offset < at && timestamp_ms >= at_ms,
            (Some(at_ms), None) => timestamp_ms >= at_ms,
            (None, Some((at, latest_ms))) => timestamp_ms > latest_ms || timestamp_ms == latest_ms && offset < at,
            (None, None) => true,
        };
        let known = self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize));
        let there = known.into_iter().flat_map(|known| (0..visible).zip(&known.records));
        let mut sent = there.filter(|(_, record)| **record != UNKNOWN);
        let missed = sent.find(|(offset, record)| is_missed(*offset, self.sent[**record as usize].timestamp_ms));
        let missed = missed.map(|(offset, _)| offset);
        self.check(missed.is_none(), || {
            format!("{topic}-{partition}: {} is said to be at {found:?}; there is {missed:?}", name())
        });
    }

    /// A reader was refused an offset. It must have been removed, or lost where that may happen.
    pub fn out_of_range(&mut self, topic: &str, partition: i32, offset: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get(topic) else { return };
        let may_begin_at = partitions.get(partition as usize).map_or(0, |partition| partition.may_begin_at);
        let may_be = rules.is_limited || rules.level != Durability::Fsync || offset < may_begin_at;
        self.check(may_be, || format!("{topic}-{partition}: offset {offset} is said not to be there"));
    }

    /// Records were refused. None of those that are sent here are wrong, so their topic must be gone; or what an idempotent
    /// producer sent before them is, where that may happen.
    pub fn refused(&mut self, topic: &str, partition: i32, why: &str) {
        let may_lose =
            self.topics.get(topic).is_none_or(|topic| topic.is_doomed || topic.rules.level != Durability::Fsync);
        self.check(may_lose, || format!("{topic}-{partition}: records were refused: {why}"));
    }

    /// A partition cannot be read. It must be gone.
    pub fn unreadable(&mut self, topic: &str, partition: i32, why: &str) {
        self.check(self.is_doomed(topic), || format!("{topic}-{partition} cannot be read: {why}"));
    }

    /// A member of a group begins to read a partition at an offset, or has dealt with what is below `next`.
    pub fn group_read(&mut self, group: &str, topic: &str, partition: i32, from: i64, next: i64) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let (may_skip, Some(known)) =
            (rules.is_limited || rules.level != Durability::Fsync, partitions.get_mut(partition as usize))
        else {
            return;
        };
        let begins_at = known.begins_at;
        let progress = known.progress(group);
        let reached = progress.reached.max(begins_at);
        progress.reached = progress.reached.max(next);
        self.check(may_skip || from <= reached, || {
            format!("group {group} reads {topic}-{partition} at {from}, and nobody has read it from {reached} on")
        });
    }

    /// How far the members of a group have read a partition.
    pub fn group_reached(&self, group: &str, topic: &str, partition: i32) -> i64 {
        let known = self.topics.get(topic).and_then(|topic| topic.partitions.get(partition as usize));
        known.and_then(|known| known.groups.get(group)).map_or(0, |progress| progress.reached)
    }

    /// The broker shows what a group has committed.
    pub fn committed(&mut self, group: &str, topic: &str, partition: i32, offset: i64) {
        // Where the end of a log can be lost, a group may have to begin again.
        if self.topics.get(topic).is_none_or(|topic| topic.is_doomed || topic.rules.level != Durability::Fsync) {
            return;
        }
        let Some(known) = self.partition(topic, partition) else { return };
        let progress = known.progress(group);
        let Progress { reached, committed } = *progress;
        progress.committed = offset;
        self.check(offset >= committed, || {
            format!("group {group} had committed {committed} of {topic}-{partition}, and now {offset}")
        });
        self.check(offset <= reached, || {
            format!("group {group} has committed {offset} of {topic}-{partition} and dealt with {reached} only")
        });
    }

    /// A process that had ended in this way is there again. It has a partition from `log_start` to `high_watermark`, and leads
    /// it in `leader_epoch`.
    pub fn recovered(
        &mut self,
        topic: &str,
        partition: i32,
        end: End,
        log_start: i64,
        high_watermark: i64,
        leader_epoch: i32,
    ) {
        let Some(Topic { rules, partitions, .. }) = self.topics.get_mut(topic) else { return };
        let Some(known) = partitions.get_mut(partition as usize) else { return };
        let Partition { begins_at, visible, .. } = *known;
        let epoch_before = std::mem::replace(&mut known.leader_epoch, leader_epoch);
        let level = rules.level;
        if end.keeps(level) {
            self.check(high_watermark >= visible, || {
                format!("{topic}-{partition} ends at {high_watermark} after {end:?}; clients know it up to {visible}")
            });
            self.check(log_start >= begins_at, || {
                format!("{topic}-{partition} begins at {log_start} after {end:?}; clients were told {begins_at}")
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
        (known.visible, known.begins_at) = (high_watermark, log_start.min(begins_at));
        for progress in known.groups.values_mut() {
            progress.reached = progress.reached.min(high_watermark);
        }
        self.check(!is_lost || leader_epoch > epoch_before, || {
            format!("{topic}-{partition} has lost what is behind {high_watermark} and goes on in leader epoch {leader_epoch}")
        });
    }

    /// The newest record that is known of each key in a partition, by key, if the topic is compacted.
    pub fn newest_by_key(&self, topic: &str, partition: i32) -> BTreeMap<u32, i64> {
        let compacted = self.topics.get(topic).filter(|topic| topic.rules.is_compacted);
        let known = compacted.and_then(|topic| topic.partitions.get(partition as usize));
        let records = known.map_or(&[][..], |partition| &partition.records);
        let keyed = records.iter().zip(0..).filter(|(record, _)| **record != UNKNOWN);
        keyed.map(|(record, offset)| (self.sent[*record as usize].key, offset)).collect()
    }
}
