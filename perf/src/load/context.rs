//! Per-thread load generator state: clock, statistics, read buffer and per-partition tracking.

use std::collections::BTreeMap;
use std::time::Instant;

use super::e2e_latency::LatencyTracker;
use super::interval_stats::{IntervalStats, Window};
use super::schedule::Due;
use super::socket::SCRATCH_BYTES;
use super::verify::Verifier;
use crate::machine::unix_time;
use crate::{Error, Result};

/// Latency from a record's scheduled send time to its acknowledgement.
pub const ACK: &str = "ack";
/// Latency from the scheduled send time to the socket write, used with `acks=0`.
pub const SEND: &str = "send";
/// Latency from the scheduled send time to arrival at a consumer.
pub const END_TO_END: &str = "end to end";

/// Monotonic clock common to all workers.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    started_ms: i64,
}

impl Clock {
    /// Starts a clock at zero.
    pub fn start() -> Self {
        Self { started: Instant::now(), started_ms: unix_time().as_millis() as i64 }
    }

    /// Nanoseconds since the start.
    pub fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Converts a clock reading to Unix milliseconds.
    pub fn wall_ms(&self, now: u64) -> i64 {
        self.started_ms + (now / 1_000_000) as i64
    }
}

/// State used by all clients of one worker.
#[derive(Debug)]
pub struct Context {
    /// Time source.
    pub clock: Clock,
    /// Measurement window.
    pub window: Window,
    /// Statistics of the current interval.
    pub stats: IntervalStats,
    /// End-to-end latency trackers by partition.
    pub trackers: BTreeMap<i32, LatencyTracker>,
    /// Record verifiers by partition.
    pub verifiers: BTreeMap<i32, Verifier>,
    /// Time of the last acknowledgement or arrival.
    pub last_progress_at: u64,
    /// Socket read buffer.
    pub scratch: Vec<u8>,
}

/// Metadata of a produced batch.
#[derive(Clone, Copy, Debug)]
pub struct ProducedBatch {
    /// Partition index.
    pub partition: i32,
    /// Offset of the first record; -1 until acknowledged.
    pub base_offset: i64,
    /// Scheduled send times.
    pub due: Due,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Producer tag used for verification.
    pub producer: u32,
    /// Sequence number after the last record, per producer and partition.
    pub end: u64,
}

impl Context {
    /// Creates a context with empty statistics.
    pub fn new(clock: Clock, window: Window) -> Self {
        Self {
            clock,
            window,
            stats: IntervalStats::default(),
            trackers: BTreeMap::new(),
            verifiers: BTreeMap::new(),
            last_progress_at: 0,
            scratch: vec![0; SCRATCH_BYTES],
        }
    }

    /// Records the acknowledgement of a batch.
    pub fn acknowledged(&mut self, batch: ProducedBatch) {
        let now = self.clock.now();
        self.last_progress_at = now;
        self.record_input(ACK, &batch, now);

        if let Some(tracker) = self.trackers.get_mut(&batch.partition) {
            for at in tracker.acknowledged(batch.base_offset, batch.due) {
                self.stats.time(&self.window, END_TO_END, batch.due, at);
            }
        }
        if let Some(verifier) = self.verifiers.get_mut(&batch.partition) {
            verifier.acknowledged(batch.producer, batch.end);
        }
    }

    /// Records a batch sent with `acks=0`.
    pub fn sent(&mut self, batch: &ProducedBatch) {
        self.record_input(SEND, batch, self.clock.now());
    }

    fn record_input(&mut self, name: &'static str, batch: &ProducedBatch, now: u64) {
        self.stats.input.records += batch.due.count;
        self.stats.input.bytes += batch.bytes;
        self.stats.time(&self.window, name, batch.due, now);
    }

    /// Records the arrival of a batch at a consumer.
    pub fn arrived(&mut self, partition: i32, base_offset: i64) {
        let now = self.clock.now();
        self.last_progress_at = now;
        if let Some(tracker) = self.trackers.get_mut(&partition)
            && let Some(due) = tracker.arrived(base_offset, now)
        {
            self.stats.time(&self.window, END_TO_END, due, now);
        }
    }

    /// Records the time waited so far as the latency of unacknowledged records, both under `name` and end to end.
    pub fn record_abandoned(&mut self, name: &'static str, partition: i32, due: Due, now: u64) {
        self.stats.time(&self.window, name, due, now);
        for _ in 0..self.trackers.get(&partition).map_or(0, LatencyTracker::readers) {
            self.stats.time(&self.window, END_TO_END, due, now);
        }
    }

    /// Records the time waited so far as the latency of acknowledged but undelivered records.
    ///
    /// # Errors
    /// If verification finds that acknowledged records are missing.
    pub fn abandon(&mut self) -> Result<()> {
        let now = self.clock.now();
        for due in self.trackers.values_mut().flat_map(LatencyTracker::abandon) {
            self.stats.time(&self.window, END_TO_END, due, now);
        }

        for (partition, verifier) in &self.verifiers {
            if let Err(error) = verifier.finish() {
                return Err(Error::Verification(format!(
                    "acknowledged records lost in partition {partition}: {error}"
                )));
            }
        }
        Ok(())
    }

    /// Whether all acknowledged records have reached the tail consumers.
    pub fn has_arrived(&self) -> bool {
        self.trackers.values().all(LatencyTracker::have_arrived)
    }

    /// Whether all acknowledged records have been verified.
    pub fn is_verified(&self) -> bool {
        self.verifiers.values().all(|verifier| verifier.finish().is_ok())
    }
}
