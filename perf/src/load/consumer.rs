//! A consuming application, which decodes every record.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use corelog_client::client::Client;
use corelog_client::consumer::{Fetched, Position, ReadError, ReadEvent};
use corelog_client::group_member::GroupEvent;

use super::context::{Context, END_TO_END};
use super::producer::Producer;
use super::records;
use super::spec::{ConsumerSpec, LoadSpec, Reading, TopicSpec};
use super::verify::Verifier;
use crate::outcome::Traffic;
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) spec: ConsumerSpec,
    topic: TopicSpec,
    /// The partitions whose range has records left in this pass.
    unfinished: BTreeSet<i32>,
    /// By partition. Empty unless it verifies.
    verifiers: BTreeMap<i32, Verifier>,
    /// The number of records received.
    pub(super) served: u64,
    /// The last known result of [`Self::backlog`].
    backlog: u64,
    stalled_since: Option<Duration>,
    stall_timeout: Duration,
}

impl Consumer {
    pub(super) fn new(load: &LoadSpec, spec: ConsumerSpec, client: &mut Client) -> Self {
        let mut consumer = Self {
            topic: load.topics[spec.topic].clone(),
            spec,
            unfinished: BTreeSet::new(),
            verifiers: BTreeMap::new(),
            served: 0,
            backlog: 0,
            stalled_since: None,
            stall_timeout: load.client.producer.delivery_timeout,
        };

        // Ranges are assigned when the measurement starts, so that their first fetch is a part of it.
        if consumer.follows_log() {
            consumer.subscribe(client);
        }
        consumer
    }

    /// Starts a measurement.
    pub(super) fn start(&mut self, client: &mut Client) {
        if !self.follows_log() {
            self.subscribe(client);
        }
    }

    /// Whether it reads new records, and not fixed ranges.
    pub(super) fn follows_log(&self) -> bool {
        self.spec.reading.follows_log()
    }

    fn subscribe(&mut self, client: &mut Client) {
        let mut assign = |partition: i32, offset: i64, verifier: Verifier| {
            client.assign(&self.topic.name, partition, Position::Offset(offset));
            if self.spec.is_verifying {
                self.verifiers.insert(partition, verifier);
            }
        };

        match &self.spec.reading {
            Reading::Group { config, .. } => {
                assert!(!self.spec.is_verifying, "a member may receive records twice");
                client.join_group((**config).clone());
            }
            Reading::Tail(offsets) => {
                for (partition, offset) in offsets {
                    assign(*partition, *offset, Verifier::default());
                }
            }
            Reading::Repeat(ranges) => {
                for (partition, range) in ranges.iter().filter(|(_, range)| !range.is_empty()) {
                    assign(*partition, range.start, Verifier::from_anywhere());
                    self.unfinished.insert(*partition);
                }
            }
        }
    }

    /// Whether it would receive new records at once. A member must have the share of a complete group.
    pub(super) fn is_ready(&self, client: &Client) -> bool {
        let Reading::Group { members, .. } = self.spec.reading else { return true };
        let even_share = self.topic.partitions / members..=self.topic.partitions.div_ceil(members);
        client.is_group_stable()
            && even_share.contains(&client.group_partitions().count())
            && client.group_partitions().all(|(topic, partition)| client.position(topic, *partition).is_some())
    }

    /// Whether it will receive no more records.
    pub(super) fn is_done(&self) -> bool {
        !self.follows_log() && self.unfinished.is_empty()
    }

    /// Returns the number of records that it has yet to receive, up to the last that this process had acknowledged. During a
    /// rebalance, this is the last known number.
    pub(super) fn backlog(&mut self, client: &Client, context: &Context) -> u64 {
        let behind = |partition: i32| {
            let end = context.control.acknowledged_end(self.spec.topic, partition);
            Some((end - client.position(&self.topic.name, partition)?).max(0) as u64)
        };
        let backlog = match &self.spec.reading {
            Reading::Group { .. } if !client.is_group_stable() => None,
            Reading::Group { .. } => client.group_partitions().map(|(_, partition)| behind(*partition)).sum(),
            Reading::Tail(offsets) => offsets.keys().map(|partition| behind(*partition)).sum(),
            Reading::Repeat(_) => Some(0),
        };

        self.backlog = backlog.unwrap_or(self.backlog);
        self.backlog
    }

    /// Fails once it has been unable to read for as long as a producer would try to write.
    pub(super) fn check_stall(&mut self, client: &Client, now: Duration) -> Result<()> {
        let Some(reason) = client.read_stall_reason() else {
            self.stalled_since = None;
            return Ok(());
        };
        let since = *self.stalled_since.get_or_insert(now);
        if now - since >= self.stall_timeout { Err(Error::Timeout(reason)) } else { Ok(()) }
    }

    /// Takes the client's records and group events.
    pub(super) fn poll(&mut self, client: &mut Client, context: &mut Context) -> Result<()> {
        // A paused consumer stays in its group. Its client stops fetching once it has buffered a result for each partition.
        let is_paused = context.is_paused && self.spec.is_measured;
        let now = context.clock.now();
        while !is_paused && let Some(event) = client.take_read() {
            match event {
                ReadEvent::Fetched(fetched) if fetched.next == fetched.from => {}
                ReadEvent::Fetched(fetched) => {
                    self.handle_records(&fetched, context, now)?;
                    self.advance(client, &fetched);
                }
                ReadEvent::Failed { partition, error, .. } => return Err(self.read_error(partition, &error)),
            }
        }

        while let Some(event) = client.take_group_event() {
            match event {
                GroupEvent::Assigned(_) | GroupEvent::Left => {}
                GroupEvent::Revoked(_) | GroupEvent::Lost(_) => context.stats.mark("group rebalance"),
                GroupEvent::CommitFailed(_) => context.stats.mark("offset commit failed"),
                GroupEvent::OutOfRange(_, partition, offset) => {
                    return Err(self.read_error(partition, &ReadError::OutOfRange(offset)));
                }
                GroupEvent::Failed(error) => return Err(Error::context("a group member failed", error)),
            }
        }
        Ok(())
    }

    fn read_error(&self, partition: i32, error: &ReadError) -> Error {
        let hint = match error {
            ReadError::OutOfRange(_) => ": retention deleted unread records, or the broker lost records",
            ReadError::Rejected(_) | ReadError::Unsendable(_) => "",
        };
        Error::Broker(format!("cannot read partition {partition} of topic {}: {error}{hint}", self.topic.name))
    }

    /// Returns the offset at which it stops reading a partition.
    fn end_offset(&self, partition: i32) -> i64 {
        match &self.spec.reading {
            Reading::Group { .. } | Reading::Tail(_) => i64::MAX,
            Reading::Repeat(ranges) => ranges[&partition].end,
        }
    }

    fn handle_records(&mut self, fetched: &Fetched, context: &mut Context, now: u64) -> Result<()> {
        let end_offset = self.end_offset(fetched.partition);
        let is_timed = self.follows_log() && self.spec.is_measured;
        let mut verifier = self.verifiers.get_mut(&fetched.partition);
        let mut traffic = Traffic::default();
        let mut due_times = Vec::new();

        let result = fetched.records(|record| {
            let value = record.value.unwrap_or_default();
            traffic.records += 1;
            traffic.bytes += (record.key.map_or(0, <[u8]>::len) + value.len()) as u64;
            if is_timed && let Some(stamp) = records::stamp(record) {
                due_times.extend(context.due_time(stamp, now));
            }

            if let Some(verifier) = &mut verifier
                && record.offset < end_offset
                && let Err(error) = verifier.verify(records::body(value))
            {
                return ControlFlow::Break(format!("offset {}: {error}", record.offset));
            }
            ControlFlow::Continue(())
        });
        if let ControlFlow::Break(reason) = result.unwrap_or_else(|error| ControlFlow::Break(error.to_string())) {
            return Err(Error::Verification(format!(
                "topic {}, partition {}, {reason}",
                fetched.topic, fetched.partition
            )));
        }

        self.served += traffic.records;
        context.last_arrival_at = now;
        if self.spec.is_measured {
            context.stats.output += traffic;
            context.stats.time_each(&context.window, END_TO_END, &due_times, now);
        }
        Ok(())
    }

    fn advance(&mut self, client: &mut Client, fetched: &Fetched) {
        if matches!(self.spec.reading, Reading::Group { .. }) {
            client.mark_consumed(&fetched.topic, fetched.partition, fetched.next, fetched.leader_epoch);
        }
        if fetched.next < self.end_offset(fetched.partition) {
            return;
        }

        client.unassign(&fetched.topic, fetched.partition);
        self.unfinished.remove(&fetched.partition);
        if self.unfinished.is_empty() {
            self.subscribe(client);
        }
    }

    /// Returns the number of acknowledged records of `producer` that it has verified. Fails if one has not arrived.
    pub(super) fn check_complete(&self, producer: &Producer) -> Result<u64> {
        let mut verified = 0;
        for (partition, verifier) in &self.verifiers {
            let Some((tag, count)) = producer.acknowledged(*partition) else { continue };
            if let Err(error) = verifier.check_complete(tag, count) {
                return Err(Error::Verification(format!(
                    "acknowledged records did not arrive from partition {partition} of topic {}: {error}",
                    self.topic.name
                )));
            }
            verified += count;
        }
        Ok(verified)
    }
}
