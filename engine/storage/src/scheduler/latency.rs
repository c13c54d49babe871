//! Measurement of a shard's commits.

use alloc::collections::VecDeque;

use corelog_base::types::{Instant, Micros};

use super::device::Usage;
use super::load::{Load, OPERATION_BYTES_MAX};
use crate::JournalWatermarks;

/// A commit is *stalled* beyond three times the usual latency plus this.
const STALL_MARGIN: Micros = Micros::from_millis(4);
/// A faster commit lowers the usual latency by itself divided by the first, and a slower one raises it by the second. It thus
/// settles at the 20th percentile. On a virtual machine, most commits take several times the minimum.
const FALL_DIVISOR: u64 = 64;
const RISE_DIVISOR: u64 = 256;
/// A commit is *queued* if all shards together, were they equally busy, would have this many bytes in flight.
const QUEUE_BYTES: u64 = 2 << 20;
/// A saturated device takes long for the bytes in flight, and is not sick unless it is slower than this, in bytes per microsecond.
const SATURATED_BYTES_PER_MICROSECOND: u64 = 16;

/// The commits that one iteration submitted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Submission {
    pub(super) at: Instant,
    last_sequence: u64,
    commits: u64,
    pub(super) bytes: u64,
    /// Includes earlier commits in flight, for which these may wait.
    in_flight_bytes: u64,
}

impl Submission {
    #[inline]
    pub(super) fn operations(&self, each: u64) -> u64 {
        self.commits * each + self.bytes / OPERATION_BYTES_MAX
    }
}

/// Times a shard's commits from their submission until they are written.
#[derive(Debug, Default)]
pub(crate) struct CommitLatency {
    pub(crate) shards: u32,
    pub(crate) submitted_sequence: u64,
    submitted_bytes: u64,
    written_bytes: u64,
    pub(super) in_flight: VecDeque<Submission>,
    /// Whether the last written commit had a sync.
    is_synced: bool,
    /// The device operations of a small commit with a sync, in the current journal file.
    pub(super) synced_operations: u64,
    /// The usual latency of commits without and with a sync.
    usual: [Micros; 2],
    /// A commit took no time. Such a clock cannot pace I/O, and in a test it may never advance.
    pub(super) is_clock_coarse: bool,
    /// The total time for which a commit was stalled, counted up to `stalled_until`.
    pub(crate) stalled: Micros,
    stalled_until: Instant,
    /// The lowest [service time](Self::service_time) since it was last taken, and the value that was taken then.
    fastest: Option<Micros>,
    last_fastest: Micros,
}

impl CommitLatency {
    pub(super) fn new(shards: u32, submitted_sequence: u64) -> Self {
        Self { shards, submitted_sequence, usual: [Micros(u64::MAX); 2], ..Self::default() }
    }

    /// Returns the device operations that a small commit takes at present.
    #[inline]
    pub(super) fn operations_each(&self) -> u64 {
        if self.is_synced { self.synced_operations } else { 1 }
    }

    /// Takes the journal's totals, and returns the commits since the last call.
    #[inline]
    pub(super) fn handle_submitted(&mut self, now: Instant, sequence: u64, bytes: u64) -> Submission {
        let submission = Submission {
            at: now,
            last_sequence: sequence,
            commits: sequence - self.submitted_sequence,
            bytes: bytes - self.submitted_bytes,
            in_flight_bytes: bytes - self.written_bytes,
        };
        self.submitted_sequence = sequence;
        self.submitted_bytes = bytes;
        self.in_flight.push_back(submission);
        submission
    }

    /// Adds the commits that are now written to `usage`.
    #[inline]
    pub(super) fn handle_progress(&mut self, now: Instant, reached: JournalWatermarks, usage: &mut Usage) {
        while let Some(commit) = self.in_flight.pop_front_if(|commit| commit.last_sequence <= reached.written) {
            self.written_bytes += commit.bytes;
            if now <= commit.at {
                self.is_clock_coarse = true;
                self.fastest = Some(Micros::ZERO);
                continue;
            }

            self.is_synced = commit.last_sequence <= reached.durable;
            usage.foreground += Load::writes(commit.bytes, commit.operations(self.operations_each()));
            usage.has_commits = true;
            if commit.in_flight_bytes * u64::from(self.shards) >= QUEUE_BYTES {
                usage.queued_bytes += commit.bytes;
            }

            let service_time = self.service_time(now, commit);
            self.fastest = Some(self.fastest.map_or(service_time, |fastest| fastest.min(service_time)));

            let latency = now.saturating_duration_since(commit.at).0;
            let usual = &mut self.usual[usize::from(self.is_synced)].0;
            if latency + STALL_MARGIN.0 < *usual {
                *usual = latency;
            } else if latency < *usual {
                *usual -= *usual / FALL_DIVISOR;
            } else if latency < *usual + STALL_MARGIN.0 && commit.in_flight_bytes == commit.bytes {
                // Longer delays, and the wait for earlier commits, come from a queue.
                *usual += *usual / RISE_DIVISOR;
            }

            let stalled_from = (commit.at + Micros(3 * *usual) + STALL_MARGIN).max(self.stalled_until);
            if now > stalled_from {
                self.stalled.0 += now.0 - stalled_from.0;
                self.stalled_until = now;
                usage.has_stalls = true;
            }
        }
    }

    /// Returns the time that a commit has taken, without the part that saturation can explain.
    fn service_time(&self, now: Instant, commit: Submission) -> Micros {
        let queued = commit.in_flight_bytes * u64::from(self.shards) / SATURATED_BYTES_PER_MICROSECOND;
        now.saturating_duration_since(commit.at + Micros(queued))
    }

    /// Returns the lowest service time of the commits since the last call. If there were none, returns the previous result, or
    /// the age of a commit in flight if that is higher.
    pub(crate) fn take_service_time(&mut self, now: Instant) -> Micros {
        if let Some(fastest) = self.fastest.take() {
            self.last_fastest = fastest;
            return fastest;
        }
        let pending = self.in_flight.front().map(|commit| self.service_time(now, *commit));
        self.last_fastest.max(pending.unwrap_or_default())
    }
}
