//! Group coordinator for the `__consumer_offsets` partitions that this shard leads.
//!
//! [`crate::runtime`] loads the partitions and appends changes to them as Kafka-format records. [`state`] implements
//! membership, and [`offsets`] holds committed offsets. [`requests`] and [`membership`] are the interface for the API
//! handlers. The module `store` owns the groups. This file drives it, and the background work that changes it.
//!
//! A group is addressed by its id and `index`, the partition of `__consumer_offsets` that the id hashes to.
//!
//! Invariants:
//! - Offset commits and group creations and deletions become visible only once the high watermark has passed them.
//! - Every delayed request gets exactly one response, even if its partition is unloaded or the broker shuts down.
//! - State and the work per call are bounded by [`corelog_base::limits`]. Leftover work sets an immediate deadline.

mod changes;
pub mod membership;
mod memory;
pub mod offsets;
mod partition;
mod records;
mod replay;
mod replies;
pub mod requests;
mod share_tasks;
pub mod state;
pub mod stats;
mod store;
mod table;
mod timers;
mod writer;

use alloc::sync::Arc;

use corelog_base::config::BrokerConfig;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Now};
use corelog_metadata::TopicImage;
use corelog_partition::rpc::CallId;
use corelog_partition::{LogEvents, PartitionId, ReadOwner};
use corelog_wire::error_code::ErrorCode;

use self::changes::Change;
use self::offsets::expiration::Expiration;
use self::offsets::transactional::Verifications;
use self::replay::Restorations;
pub use self::replies::Reply;
use self::share_tasks::ShareTasks;
use self::state::classic::GroupSettings;
use self::stats::GroupStats;
use self::store::GroupStore;
use crate::context::Context;
use crate::interface::{Coordinator, Stage};
use crate::runtime::{Records, Runtime, StateMachine, Waiter, Write};

/// The group coordinator of one shard.
#[derive(Debug)]
pub struct GroupCoordinator {
    store: GroupStore,
    restorations: Restorations,
    expiration: Expiration,
    verifications: Verifications,
    share_tasks: ShareTasks,
    /// The state of the generator of member ids.
    rng_state: u64,
}

impl GroupCoordinator {
    /// Creates an empty coordinator. `seed` is used to generate member ids.
    pub fn new(seed: u64) -> Self {
        Self {
            store: GroupStore::new(),
            restorations: Restorations::default(),
            expiration: Expiration::default(),
            verifications: Verifications::default(),
            share_tasks: ShareTasks::default(),
            rng_state: seed ^ 0x6772_6f75_7073,
        }
    }

    /// Lets groups match their regular expressions again.
    pub fn topic_created(&mut self) {
        self.store.topic_changes += 1;
    }

    /// Schedules removal of a deleted topic's offsets.
    pub fn topic_deleted(&mut self, topic: &Arc<TopicImage>) {
        self.store.topic_changes += 1;
        self.expiration.topic_deleted(topic.name().into(), topic.id());
    }

    /// Begins shutdown: fails waiting members and rejects new requests. Queued writes still complete.
    pub fn stop(&mut self, cx: &mut Context<'_>) {
        self.store.stop(cx);
    }

    /// Runs loading, timers and expiration, then appends queued writes. Call at the end of each iteration.
    fn run(&mut self, cx: &mut Context<'_>) {
        self.refresh(cx);
        self.load(cx);

        self.store.fire_timers(cx);
        self.store.expire_writes(cx);
        if self.store.is_stopping {
            self.expiration = Expiration::default();
        } else {
            self.expiration.poll(cx, &mut self.store.table, &mut self.store.runtime);
        }
        self.share_tasks.poll(cx, &mut self.store);

        self.flush(cx);
        self.apply_committed(cx);
        self.store.budget = limits::GROUP_WORK_PER_ITERATION;
    }

    /// Returns true if `__share_group_state` must be created, unless it exists.
    #[inline]
    pub fn poll_state_topic_request(&mut self) -> bool {
        self.share_tasks.poll_state_topic_request()
    }

    /// Handles the result of a call to the share coordinator or to the leader of a share partition.
    pub fn handle_share_state_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        self.share_tasks.handle_call_result(cx, &mut self.store, call, code);
    }

    /// Returns the groups of all loaded partitions.
    pub fn stats(&self) -> impl Iterator<Item = GroupStats<'_>> {
        GroupStats::all(&self.store.table)
    }

    /// Returns the next completion of a delayed request.
    #[inline]
    pub fn poll_reply(&mut self) -> Option<Reply> {
        self.store.replies.pop()
    }

    /// Appends queued batches while the log has capacity.
    fn flush(&mut self, cx: &mut Context<'_>) {
        let timeout = Micros::from_millis(cx.config.groups.commit_timeout_ms.unsigned_abs());
        self.store.write_groups(cx);
        self.store.runtime.flush(cx, cx.now.monotonic.saturating_add(timeout));
        self.handle_events(cx);
    }
}

impl Coordinator for GroupCoordinator {
    fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.refresh_partition(cx, id);
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        if events.acks {
            self.apply_committed(cx);
        }
        self.handle_reads(cx, events, ReadOwner::GroupCoordinator);
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage) {
        match stage {
            Stage::BeforeCalls => {}
            Stage::BeforeRequests => self.flush(cx),
            Stage::AfterRequests => self.run(cx),
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        let has_work = self.store.can_write_groups() || !self.restorations.is_empty();
        let deadlines = [
            self.store.runtime.next_deadline(),
            has_work.then_some(Instant::ZERO),
            self.expiration.next_deadline(),
            self.share_tasks.next_deadline(&self.store.share_events),
            self.store.timers.next_deadline(),
        ];
        Instant::earliest(deadlines)
    }
}

impl StateMachine for GroupCoordinator {
    type Change = Change;

    #[inline]
    fn runtime(&mut self) -> &mut Runtime<Change> {
        &mut self.store.runtime
    }

    fn assign(&mut self, index: i32) {
        self.store.table.assign(index);
    }

    fn replay(&mut self, now: Now, index: i32, records: &Records) -> usize {
        replay::replay(&mut self.store.table, now, index, records)
    }

    fn handle_replayed(&mut self, index: i32) {
        self.restorations.push(index);
    }

    fn restore(&mut self, cx: &mut Context<'_>) {
        self.restorations.poll(cx, &mut self.store);
    }

    fn handle_written(&mut self, cx: &mut Context<'_>, write: Write<Change>, result: Result<(), ErrorCode>) {
        match result {
            Ok(()) => self.store.handle_committed(cx, write),
            Err(error) => self.store.handle_write_error(cx, write, error),
        }
    }

    /// Fails the partition's delayed requests with `NOT_COORDINATOR`.
    fn unload(&mut self, cx: &mut Context<'_>, index: i32, waiters: &[Waiter]) {
        self.store.replies.push_written(waiters, Err(ErrorCode::NOT_COORDINATOR));
        self.restorations.cancel(index);
        self.verifications.handle_unload(index);
        self.store.unload(cx, index);
        self.share_tasks.cancel_partition(&mut self.store, index);
    }
}

/// Returns the broker's settings for classic groups.
fn settings(config: &BrokerConfig) -> GroupSettings {
    GroupSettings {
        min_session_timeout_ms: config.groups.session_timeout_ms_min,
        max_session_timeout_ms: config.groups.session_timeout_ms_max,
        initial_rebalance_delay_ms: config.groups.initial_rebalance_delay_ms,
        max_size: config.groups.members_max,
    }
}
