//! Raft ticks and election timeouts, derived from the caller's clock and seed.

use core::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

pub(super) const TICK: Duration = Duration::from_millis(20);
/// Ticks between a leader's heartbeats.
pub(super) const HEARTBEAT_TICKS: usize = 5;
/// Lower bound of [`Timer::base_ticks`].
pub(super) const ELECTION_TICKS_MIN: usize = 15;
/// Ticks by which a new leader may postpone its first quorum check: 3 s, as long as Kafka's leader waits by default.
pub(super) const FIRST_RESPONSE_TICKS: usize = 150;

pub(super) struct Timer {
    random: SplitMix64,
    pub(super) next_tick: Duration,
    /// The election timeout and check-quorum interval. Each election adds jitter of up to the same amount.
    pub(super) base_ticks: usize,
    /// `base_ticks` with the current jitter.
    election_ticks: usize,
    /// Ticks since this node became the leader.
    pub(super) leader_ticks: usize,
    /// Term changes since a leader was last known.
    pub(super) leaderless_terms: usize,
}

impl Timer {
    pub(super) fn new(seed: u64, election_timeout: Duration) -> Self {
        let mut timer = Self {
            random: SplitMix64::seed_from_u64(seed),
            next_tick: Duration::ZERO,
            base_ticks: (election_timeout.as_millis().div_ceil(TICK.as_millis()) as usize).max(ELECTION_TICKS_MIN),
            election_ticks: 0,
            leader_ticks: 0,
            leaderless_terms: 0,
        };
        timer.redraw();
        timer
    }

    /// Draws new jitter for the election timeout.
    pub(super) fn redraw(&mut self) {
        self.election_ticks = self.base_ticks + self.random.next_u32() as usize % self.base_ticks;
    }

    /// Returns the election timeout in ticks. It grows after failed elections, because votes wait for disk writes.
    pub(super) fn election_timeout(&self) -> usize {
        self.election_ticks << self.leaderless_terms.saturating_sub(1).min(3)
    }

    /// Returns the number of ticks that are due. A pause counts as one heartbeat interval at most, so that a node reads
    /// its queued messages before it suspects its peers.
    pub(super) fn advance(&mut self, now: Duration) -> usize {
        for ticks in 0..HEARTBEAT_TICKS {
            if now < self.next_tick {
                return ticks;
            }
            self.next_tick += TICK;
        }
        self.next_tick = now + TICK;
        HEARTBEAT_TICKS
    }
}
