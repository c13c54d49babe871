//! Disk latency model, in virtual microseconds.
//!
//! Models an SSD: tens of microseconds per step, more for syncs, and rare outliers of milliseconds. Its random stream
//! is independent of the faults.

use bytes::Bytes;
use corelog_base::io::Step;

use super::FaultDisk;
use crate::namespace::log_dir_of;
use crate::random::Random;
use crate::rate_limit::{RateLimit, RateLimiter};

/// Device throughput: 2 GB/s.
const BYTES_PER_US: u64 = 2_000;

#[derive(Clone, Debug)]
struct Stall {
    path: String,
    until_us: u64,
}

#[derive(Clone, Debug)]
pub(super) struct LatencyModel {
    random: Random,
    stalls: Vec<Stall>,
    /// Path fragment and latency multiplier.
    slowdown: (&'static str, u64),
    /// One per device. The last one serves all further log directories.
    limiters: Vec<RateLimiter>,
    /// The extra latency of a flush, and the time at which it ends.
    flush_delay: (u64, u64),
}

impl LatencyModel {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(!seed),
            stalls: Vec::new(),
            slowdown: ("", 1),
            limiters: Vec::new(),
            flush_delay: (0, 0),
        }
    }

    fn duration_us(&mut self, step: &Step, slowdown: u64) -> u64 {
        let usual_us = match step {
            Step::Close { .. } | Step::Share { .. } => 1,
            Step::Open { .. } | Step::SetLen { .. } | Step::Rename { .. } | Step::CreateDir { .. } => 10,
            Step::Allocate { .. } | Step::RemoveFile { .. } | Step::RemoveDir { .. } => 30,
            Step::Read { len, .. } => 60 + *len as u64 / BYTES_PER_US,
            Step::Write { data, durable, .. } => {
                let bytes: usize = data.iter().map(Bytes::len).sum();
                (if *durable { 40 } else { 15 }) + bytes as u64 / BYTES_PER_US
            }
            Step::Sync { .. } => 120,
            Step::SyncDir { .. } => 200,
            Step::SyncAll { .. } => 500,
        };
        let drawn = self.random.next_u64();
        let spread = usual_us / 2 + (drawn >> 32) % (usual_us + 1);
        match drawn % 1_000 {
            0 => 1_000 + (drawn >> 16) % 20_000,
            1..20 => spread * 8,
            _ => spread * slowdown,
        }
    }
}

impl FaultDisk {
    /// Multiplies the typical latency of paths that contain `path`. An empty string matches all.
    pub fn set_slowdown(&mut self, path: &'static str, slowdown: u64) {
        self.latency.slowdown = (path, slowdown);
    }

    /// Puts each log directory on a device with these limits, and further ones on the last. An empty list removes all limits.
    pub fn set_rate_limits(&mut self, limits: &[RateLimit]) {
        self.latency.limiters = limits.iter().copied().map(RateLimiter::new).collect();
    }

    /// Returns the index of a log directory's device.
    pub(super) fn device_of(&self, log_dir: u8) -> usize {
        usize::from(log_dir).min(self.latency.limiters.len().saturating_sub(1))
    }

    /// Adds `delay_us` to every sync and durable write that starts before `until_us`.
    pub fn delay_flushes(&mut self, delay_us: u64, until_us: u64) {
        self.latency.flush_delay = (delay_us, until_us);
    }

    /// Stalls I/O on paths that contain `path`. An empty string matches all.
    pub fn stall(&mut self, path: &str, until_us: u64) {
        for chain in &mut self.chains {
            // A chain that is between steps has no current one.
            let current = chain.steps.as_slice().first();
            if current.is_some_and(|step| super::path(step, &self.open).contains(path)) {
                chain.due_us = chain.due_us.max(until_us);
            }
        }
        self.latency.stalls.push(Stall { path: path.to_owned(), until_us });
    }

    /// Returns the completion time of a step that starts now.
    pub(super) fn end_us(&mut self, step: &Step) -> u64 {
        if let Some((path, us)) = self.faults.stalls(step, &self.open) {
            self.stall(&path, self.now_us + us);
        }
        let (slow_path, slowdown) = self.latency.slowdown;
        let is_slow = slow_path.is_empty() || super::path(step, &self.open).contains(slow_path);
        let device = match step {
            _ if self.latency.limiters.len() < 2 => 0,
            Step::SyncAll { log_dir } => self.device_of(*log_dir),
            _ => self.device_of(log_dir_of(&super::path(step, &self.open))),
        };
        let queued_us = self.latency.limiters.get_mut(device).map_or(0, |limiter| limiter.delay_us(self.now_us, step));
        let is_flush = matches!(
            step,
            Step::Write { durable: true, .. } | Step::Sync { .. } | Step::SyncDir { .. } | Step::SyncAll { .. }
        );
        let (delay_us, until_us) = self.latency.flush_delay;
        let delay_us = if is_flush && self.now_us < until_us { delay_us } else { 0 };
        let latency_us = queued_us + delay_us + self.latency.duration_us(step, if is_slow { slowdown } else { 1 });
        let stalls = &mut self.latency.stalls;
        if stalls.is_empty() {
            return self.now_us + latency_us;
        }
        stalls.retain(|stall| stall.until_us > self.now_us);
        let path = super::path(step, &self.open);
        let ends = stalls.iter().filter(|stall| path.contains(&stall.path)).map(|stall| stall.until_us);
        ends.max().unwrap_or(self.now_us) + latency_us
    }
}
