//! The state that the clients of a measurement have in common.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use super::interval_stats::{IntervalStats, Window};
use super::schedule::Due;
use super::spec::{LoadSpec, Reading};
use crate::machine::unix_time;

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

/// The latest acknowledgement of a partition.
#[derive(Debug, Default)]
struct Acknowledged {
    end_offset: AtomicI64,
    /// The scheduled time of its last record.
    due: AtomicU64,
}

/// The state that all workers share, through which a workload steers a running measurement. Times count from the start of the warm-up.
#[derive(Debug)]
pub struct Control {
    /// By topic and partition.
    acknowledged: Vec<Vec<Acknowledged>>,
    /// An earlier end of the measurement, in nanoseconds.
    pub(super) ends: AtomicU64,
    pub(super) is_paused: AtomicBool,
    /// The number of workers whose producers are not done.
    pub(super) producing: AtomicUsize,
    /// The number of workers that have not reached the requested record count.
    pub(super) counting: AtomicUsize,
    /// The mean number of measured consumers that receive each new record.
    deliveries: f64,
}

impl Control {
    pub(super) fn new(load: &LoadSpec) -> Self {
        let mut acknowledged = Vec::new();
        for topic in &load.topics {
            acknowledged.push((0..topic.partitions).map(|_| Acknowledged::default()).collect());
        }

        let mut deliveries = 0.0;
        for consumer in load.consumers.iter().filter(|consumer| consumer.is_measured) {
            deliveries += match &consumer.reading {
                Reading::Group { members, .. } => 1.0 / *members as f64,
                Reading::Tail(offsets) => offsets.len() as f64 / load.topics[consumer.topic].partitions as f64,
                Reading::Repeat(_) => 0.0,
            };
        }

        Self {
            acknowledged,
            ends: AtomicU64::new(u64::MAX),
            is_paused: AtomicBool::new(false),
            producing: AtomicUsize::new(0),
            counting: AtomicUsize::new(0),
            deliveries: deliveries / load.topics.len() as f64,
        }
    }

    /// Prepares a measurement by `workers` threads.
    pub(super) fn start(&self, workers: usize) {
        self.ends.store(u64::MAX, SeqCst);
        self.producing.store(workers, SeqCst);
        self.counting.store(workers, SeqCst);
        for partition in self.acknowledged.iter().flatten() {
            partition.due.store(0, Relaxed);
        }
    }

    /// Ends the measurement at `time`, unless it ends earlier. The time must not precede the current interval.
    pub fn end_at(&self, time: Duration) {
        self.ends.fetch_min(time.as_nanos() as u64, SeqCst);
    }

    /// Pauses or resumes the measured consumers. They never pause during the warm-up.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, SeqCst);
    }

    /// Whether every partition has acknowledged a record that was scheduled at or after `time`.
    pub fn have_all_acknowledged_since(&self, time: Duration) -> bool {
        self.acknowledged.iter().flatten().all(|partition| u128::from(partition.due.load(Relaxed)) >= time.as_nanos())
    }

    /// Ignores a partition that was added during the run.
    pub(super) fn record_acknowledgement(&self, topic: usize, partition: i32, end_offset: i64, due: u64) {
        if let Some(partition) = self.acknowledged[topic].get(partition as usize) {
            partition.end_offset.fetch_max(end_offset, Relaxed);
            partition.due.store(due, Relaxed);
        }
    }

    pub(super) fn acknowledged_end(&self, topic: usize, partition: i32) -> i64 {
        self.acknowledged[topic].get(partition as usize).map_or(0, |partition| partition.end_offset.load(Relaxed))
    }
}

/// The state of one worker during one measurement.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) clock: Clock,
    pub(super) window: Window,
    pub(super) control: Arc<Control>,
    /// Statistics of the current interval.
    pub(super) stats: IntervalStats,
    pub(super) is_paused: bool,
    /// The time at which a consumer last received records.
    pub(super) last_arrival_at: u64,
    stamp_key: u64,
}

impl Context {
    /// `stamp_key` is a random number that only the workers of this measurement have.
    pub(super) fn new(clock: Clock, window: Window, control: Arc<Control>, stamp_key: u64) -> Self {
        Self {
            clock,
            window,
            control,
            stats: IntervalStats::default(),
            is_paused: false,
            last_arrival_at: 0,
            stamp_key,
        }
    }

    /// Returns the stamp of a record that is scheduled at `due`.
    pub(super) fn stamp(&self, due: u64) -> u64 {
        due ^ self.stamp_key
    }

    /// Returns the scheduled time of a record of this measurement.
    ///
    /// A stamp from another measurement or process was made with another key, and decodes to a time centuries ahead. No latency
    /// therefore compares two clocks.
    pub(super) fn due_time(&self, stamp: u64, now: u64) -> Option<u64> {
        Some(stamp ^ self.stamp_key).filter(|due| *due <= now)
    }

    /// Records the time waited so far as the latency of unacknowledged records, both under `name` and end to end.
    pub(super) fn record_abandoned(&mut self, name: &'static str, due: Due, now: u64) {
        self.stats.time(&self.window, name, due, now);
        let count = (due.count as f64 * self.control.deliveries).round() as u64;
        if count > 0 {
            self.stats.time(&self.window, END_TO_END, Due { count, ..due }, now);
        }
    }
}
