//! A producing application.
//!
//! Latency starts at a record's scheduled time, which is its token in the client. It therefore includes all waiting: for room in
//! the buffer, for a leader, and for retries.

use std::time::Duration;

use corelog_client::client::Client;
use corelog_client::producer::{Acks, Delivery, EnqueueError};

use super::context::{ACK, Context, SEND};
use super::interval_stats::{BATCHES, GRACE_PERIOD, OVERDUE};
use super::records::{Draft, RecordSource};
use super::schedule::{Due, Schedule};
use super::spec::{LoadSpec, ProducerSpec, TopicSpec};
use super::verify;
use crate::{Error, Result};

/// Records queued before the other clients of the thread get their turn.
const RECORDS_PER_TURN: u64 = 4096;

/// A producer wakes up at most this often while a batch lingers, which saves a wake-up for each record.
const TICKS_PER_LINGER: u64 = 50;

/// Upper bound on the delay from that, in nanoseconds.
const TICK_MAX: u64 = 100_000;

/// The records of one producer in one partition.
#[derive(Clone, Copy, Debug, Default)]
struct PartitionState {
    sent: u64,
    acknowledged: u64,
    latest: Option<Acknowledgement>,
}

/// The acknowledgement of a batch.
#[derive(Clone, Copy, Debug)]
struct Acknowledgement {
    at: u64,
    /// Scheduled time of the last record.
    due: u64,
    next_offset: i64,
}

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) spec: ProducerSpec,
    topic: TopicSpec,
    /// Identifies the producer in verifiable values; `None` if they are not.
    tag: Option<u32>,
    latency_name: &'static str,
    tick: u64,
    /// `None` in a closed loop.
    schedule: Option<Schedule>,
    sent: u64,
    /// Acknowledged records, or written ones with `acks=0`.
    pub(super) served: u64,
    /// Bytes of the keys and values that are sent but not served.
    outstanding_bytes: u64,
    acknowledged_at: Option<u64>,
    /// Empty unless records are verifiable.
    partitions: Vec<PartitionState>,
}

impl Producer {
    pub(super) fn new(load: &LoadSpec, spec: ProducerSpec, tag: u32) -> Self {
        let is_verifiable = load.records.is_verifiable;
        assert!(is_verifiable || !spec.probes_partitions, "probing needs the state of each partition");
        let topic = load.topics[spec.topic].clone();
        let config = &load.client.producer;
        Self {
            spec,
            tag: is_verifiable.then_some(tag),
            latency_name: if config.acks == Acks::None { SEND } else { ACK },
            tick: (config.linger.as_nanos() as u64 / TICKS_PER_LINGER).clamp(1, TICK_MAX),
            schedule: None,
            sent: 0,
            served: 0,
            outstanding_bytes: 0,
            acknowledged_at: None,
            partitions: vec![PartitionState::default(); if is_verifiable { topic.partitions } else { 0 }],
            topic,
        }
    }

    /// Starts a measurement, whose clock starts at 0. `rate` is that of all producers, or `None` for a closed loop.
    pub(super) fn start(&mut self, rate: Option<u64>) {
        assert_eq!(self.outstanding(), 0, "the tokens of an earlier measurement are on another clock");
        let ProducerSpec { number, total, .. } = self.spec;
        self.schedule =
            rate.map(|rate| Schedule { rate, clients: total, client: number, begins: 0, linger: 0, taken: 0 });
        self.acknowledged_at = None;
        for partition in &mut self.partitions {
            partition.latest = None;
        }
    }

    fn outstanding(&self) -> u64 {
        self.sent - self.served
    }

    /// Returns the number of records that it would queue at `now`, given room for them.
    fn waiting(&self, context: &Context, now: u64) -> u64 {
        let ends = context.window.ends;
        let waiting = match &self.schedule {
            Some(schedule) if now < ends + GRACE_PERIOD => schedule.waiting(now.min(ends.saturating_sub(1))),
            None if now < ends => u64::MAX,
            Some(_) | None => 0,
        };
        waiting.min(self.spec.records_max - self.sent)
    }

    /// Whether it will send nothing more in this measurement, and everything is acknowledged.
    pub(super) fn is_done(&self, context: &Context, now: u64) -> bool {
        let is_over = now >= context.window.ends || self.sent == self.spec.records_max;
        is_over && self.outstanding() == 0 && self.waiting(context, now) == 0
    }

    /// Takes the client's deliveries and queues the records that are due. Returns the next wake-up time, if it needs a timer.
    pub(super) fn poll(
        &mut self,
        client: &mut Client,
        client_now: Duration,
        source: &mut RecordSource,
        context: &mut Context,
    ) -> Result<Option<u64>> {
        let now = context.clock.now();
        while let Some(delivery) = client.take_delivery() {
            self.handle_delivery(client, &delivery, context, now)?;
        }

        let room = self.spec.outstanding_max - self.outstanding();
        let count = self.waiting(context, now).min(room).min(RECORDS_PER_TURN);
        if count > 0 {
            let due = self.schedule.as_mut().map_or(Due::now(now, count), |schedule| schedule.take(count));
            let timestamp = context.clock.wall_ms(now);
            for due in due.times() {
                let mut draft = source.next(self.sent);
                let partition = self.prepare(client, &mut draft).map_err(|_| self.topic_is_gone(client))?;
                let queued = draft.stamped(context.stamp(due), timestamp, |record| {
                    self.outstanding_bytes +=
                        (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
                    client.produce(client_now, &self.topic.name, partition, record, due)
                });
                queued.map_err(|_| self.topic_is_gone(client))?;
                self.sent += 1;
            }
        }

        if count == room {
            return Ok(None);
        }
        if self.waiting(context, now) > 0 {
            return Ok(Some(now));
        }
        let next_due = self.schedule.as_ref().map(|schedule| schedule.due_at(0));
        Ok(next_due.filter(|at| (now..context.window.ends).contains(at)).map(|at| at.next_multiple_of(self.tick)))
    }

    /// Makes a record verifiable if required. That fixes its partition, which is then returned.
    fn prepare(&mut self, client: &mut Client, draft: &mut Draft<'_>) -> Result<Option<i32>, EnqueueError> {
        let Some(tag) = self.tag else { return Ok(None) };
        let chosen = if self.spec.probes_partitions {
            self.sent as usize
        } else {
            draft.stamped(0, 0, |record| client.choose_partition(&self.topic.name, record))? as usize
        };

        // Partitions that are added during the run have no verifier.
        let partition = chosen % self.partitions.len();
        verify::write(tag, self.partitions[partition].sent, draft.body_mut());
        self.partitions[partition].sent += 1;
        Ok(Some(partition as i32))
    }

    fn topic_is_gone(&self, client: &Client) -> Error {
        let code = client.metadata().topic(&self.topic.name).and_then(|topic| topic.error).unwrap_or_default();
        Error::Broker(format!("the partitions of topic {} are no longer available ({code})", self.topic.name))
    }

    fn handle_delivery(&mut self, client: &Client, delivery: &Delivery, context: &mut Context, now: u64) -> Result<()> {
        let offset = match &delivery.result {
            Ok(offset) => *offset,
            Err(error) => {
                let Delivery { topic, partition, .. } = delivery;
                let cause = client.failures().next().map(|(address, error)| format!(" ({address}: {error})"));
                let cause = cause.unwrap_or_default();
                return Err(Error::Broker(format!(
                    "cannot produce to partition {partition} of topic {topic}: {error}{cause}"
                )));
            }
        };

        // A batch counts with the mean size of the outstanding records, which is exact in the sum.
        let records = delivery.tokens.len() as u64;
        let bytes = self.outstanding_bytes * records / self.outstanding();
        self.outstanding_bytes -= bytes;
        self.served += records;
        context.stats.input.records += records;
        context.stats.input.bytes += bytes;
        context.stats.count(BATCHES, 1);
        context.stats.time_each(&context.window, self.latency_name, &delivery.tokens, now);

        let due = *delivery.tokens.last().expect("a batch is not empty");
        // The offset is unknown with acks=0, and can be for a deduplicated retry.
        let next_offset = if offset < 0 { 0 } else { offset.saturating_add_unsigned(records) };
        context.control.record_acknowledgement(self.spec.topic, delivery.partition, next_offset, due);

        let mut previous_at = self.acknowledged_at.replace(now);
        if let Some(partition) = self.partitions.get_mut(delivery.partition as usize) {
            partition.acknowledged += records;
            let previous = partition.latest.replace(Acknowledgement { at: now, due, next_offset });
            if previous.is_some_and(|previous| due > previous.due && (0..previous.next_offset).contains(&offset)) {
                return Err(Error::Verification(format!(
                    "acknowledged records are lost: offset {offset} of partition {} of topic {} was assigned twice",
                    delivery.partition, delivery.topic
                )));
            }
            if self.spec.probes_partitions {
                previous_at = previous.map(|previous| previous.at);
            }
        }

        // The part of a gap that lies in the warm-up does not count.
        if let Some(at) = previous_at {
            let gap = now.saturating_sub(at.max(context.window.begins));
            context.stats.longest_gap = context.stats.longest_gap.max(gap);
        }
        Ok(())
    }

    /// Returns its tag and the number of its acknowledged records in a partition, if records are verifiable.
    pub(super) fn acknowledged(&self, partition: i32) -> Option<(u32, u64)> {
        Some((self.tag?, self.partitions.get(partition as usize)?.acknowledged))
    }

    /// Gives up on the unacknowledged and unsent records. The time that they have waited is a lower bound of their latency.
    pub(super) fn abandon(&mut self, context: &mut Context, now: u64) {
        let outstanding = self.outstanding();
        let Some(mut schedule) = self.schedule.take() else { return context.stats.count(OVERDUE, outstanding) };

        schedule.taken -= outstanding;
        let overdue = schedule.waiting(now.min(context.window.ends.saturating_sub(1)));
        if overdue > 0 {
            context.stats.count(OVERDUE, overdue);
            context.record_abandoned(self.latency_name, schedule.take(overdue), now);
        }
    }
}
