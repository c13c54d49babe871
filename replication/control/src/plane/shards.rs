//! The control plane's view of the local shards: their applied metadata offsets and their progress.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::io::{Action, Outbox};
use corelog_base::types::{Instant, Micros, ShardId};
use corelog_metadata::BrokerList;

use crate::message::{ControlMessage, ShardProgress};

const PROBE_INTERVAL: Micros = Micros::from_millis(250);
/// Time without progress after which the node reports itself as unhealthy, so that it is fenced.
const STALL_TIMEOUT: Micros = Micros::from_secs(10);

/// Detects a journal whose writes do not complete.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    sequence: Option<u64>,
    /// The last time at which the journal was idle or had advanced.
    at: Instant,
}

impl Progress {
    /// Records the last completed sequence of a busy journal, or `None` for an idle one.
    pub(super) fn record(&mut self, now: Instant, sequence: Option<u64>) {
        if sequence.is_none() || sequence != self.sequence {
            *self = Self { sequence, at: now };
        }
    }

    pub(super) fn is_stalled(self, now: Instant) -> bool {
        self.stalled_for(now) >= STALL_TIMEOUT
    }

    pub(super) fn stalled_for(self, now: Instant) -> Micros {
        now.saturating_duration_since(self.at)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ShardState {
    applied: u64,
    progress: Progress,
    /// The time of the probe that is waiting for its response.
    pub(super) probed_at: Option<Instant>,
    pub(super) has_responded: bool,
    /// From the last response.
    pub(super) latency: Micros,
    pub(super) unreachable: BrokerList,
}

pub(super) struct Shards {
    shards: Vec<ShardState>,
    next_probe: Instant,
    pub(super) outbox: Outbox<ControlMessage>,
}

impl Shards {
    pub(super) fn new(count: u32, applied: u64) -> Self {
        let shards = vec![ShardState { applied, ..ShardState::default() }; count as usize];
        Self { shards, next_probe: Instant::ZERO, outbox: Outbox::default() }
    }

    /// Returns the metadata offset that all shards have applied.
    pub(super) fn applied(&self) -> u64 {
        self.shards.iter().map(|shard| shard.applied).min().expect("a node has at least one shard")
    }

    pub(super) fn handle_applied(&mut self, shard: ShardId, offset: u64) {
        self.shards[usize::from(shard.0)].applied = offset;
    }

    pub(super) fn handle_progress(&mut self, now: Instant, shard: ShardId, progress: ShardProgress) {
        let shard = &mut self.shards[usize::from(shard.0)];
        shard.probed_at = None;
        shard.has_responded = true;
        shard.progress.record(now, progress.sequence);
        shard.latency = progress.latency;
        shard.unreachable = progress.unreachable;
    }

    /// Returns the state of each shard, in shard order.
    pub(super) fn states(&self) -> &[ShardState] {
        &self.shards
    }

    /// Returns whether every shard has responded to a probe. One that has not may count as stalled while it starts.
    pub(super) fn have_all_responded(&self) -> bool {
        self.shards.iter().all(|shard| shard.has_responded)
    }

    /// Returns whether a shard or its journal has stopped making progress.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.shards.iter().any(|shard| shard.progress.is_stalled(now))
    }

    pub(super) fn broadcast(&mut self, body: impl Fn() -> ControlMessage, actions: &mut Vec<Action>) {
        for shard in 0..self.shards.len() as u16 {
            self.outbox.send(ShardId(shard), body(), actions);
        }
    }

    /// Counts every shard as healthy without waking it.
    pub(super) fn assume_progress(&mut self, now: Instant) {
        for shard in &mut self.shards {
            shard.progress.record(now, None);
        }
    }

    /// Asks the shards for their progress, with at most one probe in flight for each.
    pub(super) fn probe(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if now < self.next_probe {
            return;
        }
        self.next_probe = now + PROBE_INTERVAL;

        for (id, shard) in (0..).zip(&mut self.shards) {
            if shard.probed_at.is_none() {
                shard.probed_at = Some(now);
                self.outbox.send(ShardId(id), ControlMessage::Probe, actions);
            }
        }
    }
}
