//! Scheduled delivery for the partitions of schedules that this shard leads (`docs/decisions/0007-scheduled-delivery.md`).
//!
//! A partition's log holds both its records and its progress. The leader finds the records that are due next with an
//! `index` of bounded size, and delivers them in *rounds*. A round starts with a `checkpoint` that determines its
//! records, and then sends one idempotent batch to each partition of the [`target`].
//!
//! Invariants:
//! - A round's batches are sent only after its checkpoint is committed, so every later leader builds the same ones.
//! - A round starts only after all batches of the previous one are committed.
//! - A partition's state exists only within one leader epoch.

mod checkpoint;
mod entry;
mod index;
mod loading;
mod partition;
mod placement;
mod scanner;
pub mod target;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use corelog_base::metrics::{SchedulePartitionStats, ScheduleStats};
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_partition::rpc::CallId;
use corelog_partition::{LogEvents, PartitionId, ReadId, ReadOwner, ReplicaHandle};
use corelog_wire::error_code::ErrorCode;

use self::loading::Loader;
use self::partition::SchedulePartition;
use crate::context::Context;
use crate::interface::{Coordinator, Stage};

/// How often one poll advances a partition, and the bytes of log after which it stops.
const STEPS_PER_POLL_MAX: usize = 64;
const SCANNED_BYTES_PER_POLL_MAX: u64 = 512 << 10;

/// The state that all partitions of a shard use.
#[derive(Debug, Default)]
struct Shared {
    /// The partition of each call and disk read in flight.
    calls: BTreeMap<CallId, PartitionId>,
    reads: BTreeMap<ReadId, PartitionId>,
    /// The memory that the index of one partition may use, in bytes.
    budget: usize,
    /// Cloned by the one scan that has a batch decompressed on the worker thread, which bounds the memory for results.
    worker_permit: Arc<()>,
    stats: ScheduleStats,
}

/// A partition that this shard leads.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all partitions have the large variant")]
enum State {
    Loading(Loader),
    Loaded(SchedulePartition),
}

/// The schedules of one shard.
#[derive(Debug, Default)]
pub struct Schedules {
    partitions: BTreeMap<PartitionId, (LeaderEpoch, State)>,
    /// The time at which each partition is advanced next, in both orders.
    timers: BTreeSet<(Instant, PartitionId)>,
    timer_of: BTreeMap<PartitionId, Instant>,
    shared: Shared,
}

impl Schedules {
    /// Handles a change of a replica's role or configuration. Also call this for each replica at startup.
    #[inline]
    pub fn handle_replica_change(&mut self, replica: ReplicaHandle<'_>) {
        if replica.config().is_schedule() || self.partitions.contains_key(&replica.id()) {
            self.set_timer(replica.id(), Some(Instant::ZERO));
        }
    }

    #[cold]
    fn handle_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        for log in &events.advanced {
            self.wake(cx, *log);
        }

        for (read, result) in events.reads_of(ReadOwner::Schedule) {
            let Some(log) = self.shared.reads.remove(read) else { continue };
            match self.partitions.get_mut(&log) {
                Some((_, State::Loading(loader))) => loader.handle_read(*read, result),
                Some((_, State::Loaded(partition))) => partition.handle_read(*read, result),
                None => continue,
            }
            // Storage limits the reads that finish together, but not the results that are kept.
            self.advance(cx, log);
        }
    }

    /// Handles the result of sending a batch to a target.
    pub fn handle_call_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        let Some(log) = self.shared.calls.remove(&call) else { return };
        if let Some((_, State::Loaded(partition))) = self.partitions.get_mut(&log) {
            partition.handle_call_result(cx, &mut self.shared, call, code);
            self.wake(cx, log);
        }
    }

    #[cold]
    fn poll_partitions(&mut self, cx: &mut Context<'_>) {
        let scanned_max = self.shared.stats.scanned_bytes + SCANNED_BYTES_PER_POLL_MAX;
        for _ in 0..STEPS_PER_POLL_MAX {
            let Some(&(_, log)) = self.timers.first().filter(|(at, _)| *at <= cx.now.monotonic) else { break };
            self.advance(cx, log);

            // A heavy batch counts as scanned only after its last slice.
            let is_slicing = matches!(self.partitions.get(&log), Some((_, State::Loaded(it))) if it.has_open_batch());
            if is_slicing || self.shared.stats.scanned_bytes >= scanned_max {
                break;
            }
        }
    }

    /// Loads, advances or unloads a partition, according to its role and configuration.
    fn advance(&mut self, cx: &mut Context<'_>, log: PartitionId) {
        let epoch = active_epoch(cx, log);
        if self.partitions.get(&log).is_some_and(|(loaded, _)| Some(*loaded) != epoch) {
            self.unload(cx, log);
        }
        let Some(epoch) = epoch else { return self.set_timer(log, None) };
        self.partitions.entry(log).or_insert_with(|| (epoch, State::Loading(Loader::new(cx, log))));

        let node_memory = cx.config.schedule_memory_bytes.unwrap_or(cx.config.memory.total / 8);
        let memory = node_memory / u64::from(cx.topology.shard_count) / self.partitions.len() as u64;
        self.shared.budget = usize::try_from(memory).unwrap_or(usize::MAX).max(1);

        let (_, state) = self.partitions.get_mut(&log).expect("inserted above");
        let deadline = match state {
            State::Loading(loader) => match loader.advance(cx, &mut self.shared) {
                Ok(checkpoint) => {
                    *state = State::Loaded(SchedulePartition::new(cx, log, checkpoint));
                    cx.now.monotonic
                }
                Err(retry_at) => retry_at,
            },
            State::Loaded(partition) => partition.advance(cx, &mut self.shared),
        };
        self.set_timer(log, Some(deadline));
    }

    fn unload(&mut self, cx: &mut Context<'_>, log: PartitionId) {
        self.partitions.remove(&log);
        self.shared.calls.retain(|_, caller| *caller != log);
        self.shared.reads.retain(|_, reader| *reader != log);
        if cx.partitions.exists(log) {
            cx.partitions.set_retention_floor(log, Offset(0));
        }
    }

    /// Has a partition advanced soon, but after those that have waited longer.
    fn wake(&mut self, cx: &Context<'_>, log: PartitionId) {
        if self.timer_of.get(&log).is_some_and(|at| *at > cx.now.monotonic) {
            self.set_timer(log, Some(cx.now.monotonic));
        }
    }

    fn set_timer(&mut self, log: PartitionId, at: Option<Instant>) {
        if let Some(previous) = self.timer_of.remove(&log) {
            self.timers.remove(&(previous, log));
        }
        if let Some(at) = at {
            self.timer_of.insert(log, at);
            self.timers.insert((at, log));
        }
    }

    /// Returns the shard's counters, and the gauges of its loaded partitions at Unix time `now_ms`. `replica` returns
    /// `None` for a replica that was removed.
    pub fn stats<'a>(&self, now_ms: i64, replica: impl Fn(PartitionId) -> Option<ReplicaHandle<'a>>) -> ScheduleStats {
        let mut stats = self.shared.stats.clone();
        for (log, (_, state)) in &self.partitions {
            let (State::Loaded(partition), Some(replica)) = (state, replica(*log)) else { continue };
            stats.memory_bytes += partition.memory() as u64;
            stats.partitions.push(SchedulePartitionStats {
                topic: replica.topic().into(),
                partition: replica.index(),
                pending: partition.pending(),
                overdue_ms: partition.oldest_ready_ms().map_or(0, |ready_ms| now_ms.saturating_sub(ready_ms).max(0)),
            });
        }
        stats
    }
}

impl Coordinator for Schedules {
    fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        if cx.partitions.exists(id) {
            self.handle_replica_change(cx.partitions.replica(id));
        }
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        if !self.partitions.is_empty() {
            self.handle_events(cx, events);
        }
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage) {
        if stage == Stage::BeforeCalls && !self.timers.is_empty() {
            self.poll_partitions(cx);
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }
}

/// Returns the leader epoch of `log`, if this shard must deliver its records now.
fn active_epoch(cx: &Context<'_>, log: PartitionId) -> Option<LeaderEpoch> {
    if !cx.partitions.exists(log) || !cx.partitions.is_leader(log) || cx.partitions.is_stopping() {
        return None;
    }
    let replica = cx.partitions.replica(log);
    (replica.config().is_schedule() && !replica.config().is_migrating).then(|| replica.leader_epoch())
}
