//! Checker for share groups (KIP-932). Every group has a dead-letter topic.
//!
//! - A record is never locked by two members at once. Locks end with their leader epoch, so this is checked until the
//!   partition's first election in a cluster, or its first move between shards.
//! - A request that starts after a record's acceptance or rejection was confirmed never acquires it.
//! - A record is dead-lettered only if it was rejected or reached the delivery limit.
//! - Every record ends accepted or dead-lettered.
//! - An ordered group gets one record at a time, and never goes back to an earlier one.
//! - A group that is ordered by key gets one record of a key at a time, and never goes back to an earlier one of that key.
//!   It gets a record only after the previous one with its key was accepted, or else that one is dead-lettered.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use corelog_base::config::ShareOrder;
use corelog_client::share::{Acknowledgement, Acquired};
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::api::share_fetch::{ACCEPT, REJECT, RENEW};
use corelog_wire::error_code::ErrorCode;

use super::History;

/// The dead-letter topic of all groups. It has one partition.
pub const DEAD_LETTER_TOPIC: &str = "dlq.queues";
/// The `share.delivery.count.limit` of all groups.
pub const DELIVERY_LIMIT: i16 = 4;
/// The share coordinator's topic.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// A share group, which is named after the topic that it reads.
#[derive(Clone, Debug)]
pub struct QueueRules {
    /// The group id and topic name.
    pub name: String,
    /// `corelog.share.ordered`.
    pub order: ShareOrder,
    /// `corelog.share.retry.backoff.ms`.
    pub backoff_ms: u32,
}

/// A lock that a member has received and not yet given up.
#[derive(Clone, Copy, Debug)]
struct Lock {
    member: u32,
    /// The lock cannot have expired before this time.
    until: Duration,
}

#[derive(Clone, Debug, Default)]
struct Delivery {
    lock: Option<Lock>,
    /// Members that held the record at the same time. All but one must have lost their session.
    rivals: Vec<u32>,
    /// One of the rivals has kept its session.
    has_survivor: bool,
    may_be_accepted: bool,
    may_be_rejected: bool,
    /// A later record with its key was delivered before any member accepted it.
    needs_dead_letter: bool,
    confirmed_at: Option<Duration>,
    is_dead_lettered: bool,
}

#[derive(Debug, Default)]
struct QueuePartition {
    records: BTreeMap<i64, Delivery>,
    /// The highest offset delivered, with the time of its arrival.
    highest: (i64, Duration),
    /// The same for each key.
    highest_by_key: BTreeMap<Vec<u8>, (i64, Duration)>,
    may_have_moved: bool,
}

/// The observations of all share groups.
#[derive(Debug, Default)]
pub struct Queues {
    partitions: BTreeMap<(String, i32), QueuePartition>,
    /// The numbers of deliveries, confirmations and dead letters, by report label.
    pub counters: BTreeMap<&'static str, u64>,
    /// The groups are configured, so members may start.
    pub is_ready: bool,
}

impl QueuePartition {
    /// Checks the order of the keys in `acquired`.
    fn check_key_order(&mut self, acquired: &Acquired, now: Duration) -> Option<String> {
        let mut violation = None;
        let mut keys = BTreeMap::new();
        // The member reports corrupt batches.
        let _ = acquired.records(|record| {
            let Some(key) = record.key else { return ControlFlow::<()>::Continue(()) };
            let offset = record.offset;
            if let Some(other) = keys.insert(key.to_vec(), offset) {
                violation = Some(format!("offsets {other} and {offset} have one key and were delivered together"));
            }

            let (highest, arrived_at) = self.highest_by_key.entry(key.to_vec()).or_insert((offset, now));
            if offset < *highest && *arrived_at < acquired.requested_at {
                violation = Some(format!("offset {offset} was delivered after {highest}, which has the same key"));
            }
            if offset > *highest {
                // Unless it was accepted, it must have been rejected or have reached the delivery limit.
                let previous = self.records.entry(*highest).or_default();
                previous.needs_dead_letter |= !previous.may_be_accepted;
                *highest = offset;
                *arrived_at = now;
            }
            ControlFlow::Continue(())
        });
        violation
    }
}

impl Queues {
    /// Records that a partition is asked to move to another shard.
    pub fn may_move(&mut self, topic: &str, partition: i32) {
        self.partition(topic, partition).may_have_moved = true;
    }

    fn partition(&mut self, queue: &str, partition: i32) -> &mut QueuePartition {
        self.partitions.entry((queue.to_owned(), partition)).or_default()
    }
}

impl History {
    /// Returns true if a partition on which the group depends may have lost committed records.
    pub fn is_queue_lossy(&self, queue: &str) -> bool {
        [queue, SHARE_STATE_TOPIC, DEAD_LETTER_TOPIC]
            .iter()
            .any(|topic| self.lossy.get(*topic).is_some_and(|it| !it.is_empty()))
    }

    /// Records a violation of a group's guarantees.
    pub fn fail_queue(&mut self, queue: &str, message: &str) {
        if !self.is_queue_lossy(queue) {
            self.fail(format!("share group {queue}: {message}"));
        }
    }

    /// Checks the records that `member` has received.
    pub fn acquired(&mut self, rules: &QueueRules, member: u32, acquired: &Acquired, now: Duration) {
        let source = acquired.source;
        let mut violation = None;
        let assignment = self.metadata.partition(source.topic_id, PartitionIndex(source.partition));
        let had_election = self.is_cluster && assignment.is_none_or(|it| it.leader_epoch.0 > 0);
        // The broker's clock may be fast.
        let until = acquired.requested_at + acquired.lock_duration * 9 / 10;
        let partition = self.queues.partition(&rules.name, source.partition);
        let keeps_locks = !had_election && !partition.may_have_moved;
        let offsets: Vec<_> = acquired.ranges.iter().flat_map(|range| range.first_offset..=range.last_offset).collect();
        for &offset in &offsets {
            let record = partition.records.entry(offset).or_default();
            if record.confirmed_at.is_some_and(|at| at < acquired.requested_at) {
                violation = Some(format!("offset {offset} was delivered after its acknowledgement was confirmed"));
            }
            let held =
                record.lock.replace(Lock { member, until }).filter(|held| now < held.until.min(until) && keeps_locks);
            record.rivals = held.map_or(Vec::new(), |held| vec![held.member, member]);
            record.has_survivor = false;
            let (highest, arrived_at) = partition.highest;
            if rules.order == ShareOrder::Partition
                && (offsets.len() > 1 || offset < highest && arrived_at < acquired.requested_at)
            {
                violation = Some(format!("offsets {offsets:?} were delivered after {highest}"));
            }
            partition.highest = if offset > highest { (offset, now) } else { partition.highest };
        }
        if rules.order == ShareOrder::Key {
            violation = violation.or(partition.check_key_order(acquired, now));
        }
        *self.queues.counters.entry("queue: records delivered").or_default() += offsets.len() as u64;
        if let Some(violation) = violation {
            self.fail_queue(&rules.name, &format!("partition {}: {violation}", source.partition));
        }
    }

    /// Records that `member` is about to send an acknowledgement.
    pub fn acknowledging(&mut self, queue: &str, partition: i32, member: u32, sent: Acknowledgement) {
        for (_, record) in self.queues.partition(queue, partition).records.range_mut(sent.first..=sent.last) {
            record.lock.take_if(|lock| lock.member == member && sent.kind != RENEW);
            record.may_be_accepted |= sent.kind == ACCEPT;
            record.may_be_rejected |= sent.kind == REJECT;
        }
    }

    /// Checks the result of an acknowledgement.
    pub fn acknowledgement_result(
        &mut self,
        (queue, partition): (&str, i32),
        member: u32,
        sent: Acknowledgement,
        code: ErrorCode,
        now: Duration,
    ) {
        let assignment =
            self.metadata.topic_by_name(queue).and_then(|topic| topic.partition(PartitionIndex(partition)));
        let had_election = self.is_cluster && assignment.is_none_or(|it| it.leader_epoch.0 > 0);
        let has_session = matches!(code, ErrorCode::NONE | ErrorCode::INVALID_RECORD_STATE) && !had_election;
        let mut locked_twice = None;
        for (offset, record) in self.queues.partition(queue, partition).records.range_mut(sent.first..=sent.last) {
            if code.is_none() && matches!(sent.kind, ACCEPT | REJECT) {
                record.confirmed_at.get_or_insert(now);
            }
            let is_rival = record.rivals.extract_if(.., |rival| *rival == member).count() > 0;
            if is_rival && has_session && std::mem::replace(&mut record.has_survivor, true) {
                locked_twice = Some(*offset);
            }
        }
        let label = if code.is_none() { "queue: acknowledgement confirmed" } else { "queue: acknowledgement failed" };
        *self.queues.counters.entry(label).or_default() += 1;
        if let Some(offset) = locked_twice {
            self.fail_queue(
                queue,
                &format!("partition {partition}: offset {offset} was locked by two members at once"),
            );
        }
    }

    /// Checks a record of the dead-letter topic.
    pub fn dead_lettered(&mut self, queue: &str, partition: i32, offset: i64, deliveries: i16) {
        *self.queues.counters.entry("queue: dead letter read").or_default() += 1;
        let record = self.queues.partition(queue, partition).records.entry(offset).or_default();
        record.is_dead_lettered = true;
        if !record.may_be_rejected && deliveries < DELIVERY_LIMIT {
            self.fail_queue(queue, &format!("partition {partition}: offset {offset} was dead-lettered without cause"));
        }
    }

    /// Describes the first record of a group that was neither accepted nor dead-lettered.
    pub fn unfinished_record(&self, queue: &str) -> Option<String> {
        let (_, partitions) = self.topics().find(|(rules, _)| rules.name == queue && !self.is_queue_lossy(queue))?;
        (0..partitions).find_map(|partition| {
            let records = self.queues.partitions.get(&(queue.to_owned(), partition)).map(|it| &it.records);
            let is_finished = |offset: &i64| {
                records
                    .and_then(|all| all.get(offset))
                    .is_some_and(|it| (it.may_be_accepted && !it.needs_dead_letter) || it.is_dead_lettered)
            };
            let offset = (0..self.visible(queue, partition)).find(|offset| !is_finished(offset))?;
            Some(format!("share group {queue} has not finished offset {offset} of partition {partition}"))
        })
    }
}
