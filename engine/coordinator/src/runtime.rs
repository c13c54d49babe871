//! Coordinator runtime: keeps a replicated state machine in step with the partitions of an internal topic.
//!
//! The runtime knows neither the record format nor the state. Its owner queues [`ChangeSet`]s and implements
//! `StateMachine`, through which it gets the resulting events in order. [`routing`] maps a key to its partition.
//!
//! Invariants:
//! - A partition is assigned for one leader epoch, and its state is discarded before its log is truncated.
//! - Only committed records are replayed, and loading ends only when the whole log is committed. A new leader therefore
//!   has every change that its predecessor acknowledged.
//! - Each queued change is reported exactly once as committed or failed. A partition's changes commit in order.
//! - Partitions are independent: a lagging follower delays only the writes to its own partition.

mod event_loop;
mod loading;
pub mod routing;
mod writes;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_base::limits::CHANGE_SET_BYTES_MAX;
use corelog_base::types::{Instant, LeaderEpoch};
use corelog_partition::{Fetched, PartitionId, ReadId, ReadOwner};
use corelog_wire::error_code::ErrorCode;

pub(crate) use self::event_loop::StateMachine;
use self::loading::Loader;
pub(crate) use self::loading::{Records, Replayed};
pub use self::writes::{BatchKind, ChangeSet, NewRecord, Waiter, Write, validated};
use self::writes::{SizeLimits, WriteQueue};
use crate::context::Context;

/// An input for the owner's state machine. The integers are partition indexes.
#[derive(Debug)]
enum Event<C> {
    /// This shard became the leader. The partition's state is empty.
    Assigned(i32),
    /// The next records of a loading partition.
    Replay(i32, Records),
    /// The whole log has been replayed, so the partition accepts writes.
    Replayed(i32),
    /// A write is committed and its changes must be applied.
    Committed(Write<C>),
    /// A write was not appended.
    Failed(Write<C>, ErrorCode),
    /// Leadership was lost and the state must be discarded. The next leader may still commit the waiters' writes.
    Unassigned(i32, Vec<Waiter>),
}

/// A partition that this shard leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    log: PartitionId,
    epoch: LeaderEpoch,
}

/// Loads and writes the locally led partitions of one internal topic. `C` is the change that a record represents.
#[derive(Debug)]
pub(crate) struct Runtime<C> {
    topic: &'static str,
    /// The metadata offset at the last refresh, or `None` if a role has changed since.
    metadata_offset: Option<u64>,
    partitions: BTreeMap<i32, Leadership>,
    loader: Loader,
    writes: WriteQueue<C>,
    events: VecDeque<Event<C>>,
}

impl<C> Runtime<C> {
    /// Creates the runtime for `topic`. The shard routes the results of its reads by `owner`. `read_bytes` returns the
    /// configured size of a read during loading.
    pub(crate) fn new(topic: &'static str, owner: ReadOwner, read_bytes: fn(&BrokerConfig) -> usize) -> Self {
        Self {
            topic,
            metadata_offset: None,
            partitions: BTreeMap::new(),
            loader: Loader::new(topic, owner, read_bytes),
            writes: WriteQueue::default(),
            events: VecDeque::new(),
        }
    }

    /// Returns the deadline for [`Self::load`] and [`Self::poll_overdue`].
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest([self.loader.next_deadline(), self.writes.next_deadline()])
    }

    /// Handles the gain or loss of leadership of a log of any topic. Returns whether it may concern this runtime.
    fn handle_leadership_change(&mut self, cx: &Context<'_>, id: PartitionId) -> bool {
        let is_relevant = if cx.partitions.exists(id) {
            cx.partitions.replica(id).topic() == self.topic
        } else {
            self.partitions.values().any(|partition| partition.log == id)
        };
        if is_relevant {
            self.metadata_offset = None;
        }
        is_relevant
    }

    /// Assigns and unassigns partitions to match the replicas' roles. Returns false if nothing can have changed.
    fn refresh(&mut self, cx: &Context<'_>) -> bool {
        let offset = cx.metadata.image().offset().0;
        if self.metadata_offset == Some(offset) {
            return false;
        }
        self.metadata_offset = Some(offset);

        // A partition whose leader epoch changed is both unassigned and assigned, and so is loaded again.
        let led = self.led_partitions(cx);
        for (&index, old) in &self.partitions {
            if led.get(&index) != Some(old) {
                self.loader.cancel(index);
                self.events.push_back(Event::Unassigned(index, self.writes.cancel(index)));
            }
        }
        for (&index, new) in &led {
            if self.partitions.get(&index) != Some(new) {
                self.loader.begin(index, new.log);
                self.events.push_back(Event::Assigned(index));
            }
        }
        self.partitions = led;
        true
    }

    /// Returns the partitions of the topic that this shard leads now, by index.
    fn led_partitions(&self, cx: &Context<'_>) -> BTreeMap<i32, Leadership> {
        let mut led = BTreeMap::new();
        let Some(topic) = cx.metadata.image().topic_by_name(self.topic) else { return led };
        for partition in topic.partitions() {
            if let Some(log) = cx.partitions.find_leader(topic.id(), partition.index.0) {
                led.insert(partition.index.0, Leadership { log, epoch: cx.partitions.replica(log).leader_epoch() });
            }
        }
        led
    }

    /// Performs a bounded amount of loading.
    pub(crate) fn load(&mut self, cx: &mut Context<'_>) {
        self.loader.poll(cx, &mut self.events);
    }

    /// Handles a completed read. Ignores it if its partition was unassigned meanwhile.
    fn handle_read(&mut self, cx: &mut Context<'_>, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        self.loader.handle_read(cx, read, result, &mut self.events);
    }

    /// Queues a change set for the next [`Self::flush`].
    ///
    /// # Errors
    /// The code for the client, if the set is too large or the partition cannot take writes now.
    pub(crate) fn write(
        &mut self,
        cx: &Context<'_>,
        index: i32,
        set: ChangeSet<C>,
        waiter: Option<Waiter>,
    ) -> Result<(), ErrorCode> {
        let log = self.log(cx, index).ok_or(ErrorCode::NOT_COORDINATOR)?;

        // Unlike in Kafka, `max.message.bytes` does not limit the number of offsets in a commit.
        let config = cx.partitions.replica(log).config();
        let batch_bytes = self.batch_bytes_max(cx, index);
        let storable_bytes = config.bounds.message_bytes_max.min(config.segment_bytes) as usize;
        let set_bytes = storable_bytes.min(CHANGE_SET_BYTES_MAX).max(batch_bytes);

        // A share partition would stop for as long as its snapshot does not fit, and no client can make that smaller.
        let batch_bytes = if self.topic == SHARE_STATE_TOPIC { set_bytes } else { batch_bytes };
        self.writes.add(index, log, set, waiter, cx.now.wall_ms, SizeLimits { batch_bytes, set_bytes })
    }

    /// Appends queued batches while there is log capacity. They become overdue at `deadline`.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>, deadline: Instant) {
        self.writes.flush(cx, deadline, &mut self.events);
    }

    /// Completes the writes that the high watermarks have passed.
    fn poll_committed(&mut self, cx: &Context<'_>) {
        self.writes.poll_committed(cx, &mut self.events);
    }

    /// Returns each write once if it is uncommitted at its deadline. It stays pending and may still be committed.
    pub(crate) fn poll_overdue(&mut self, now: Instant) -> Option<&Write<C>> {
        self.writes.poll_overdue(now)
    }

    /// Returns the uncommitted changes of a partition, oldest first.
    pub(crate) fn pending(&self, index: i32) -> impl Iterator<Item = &C> {
        self.writes.pending(index)
    }

    /// Attaches `waiter` to the partition's last pending write. Returns false if there is none.
    pub(crate) fn wait_for_all(&mut self, index: i32, waiter: Waiter) -> bool {
        self.writes.wait_for_all(index, waiter)
    }

    /// Returns whether enough writes are queued for background work to pause.
    pub(crate) fn is_busy(&self) -> bool {
        self.writes.is_busy()
    }

    /// Returns the partition's maximum batch size in bytes.
    pub(crate) fn batch_bytes_max(&self, cx: &Context<'_>, index: i32) -> usize {
        let Some(log) = self.log(cx, index) else { return usize::MAX };
        let config = cx.partitions.replica(log).config();
        config.message_bytes_max().min(usize::try_from(config.segment_bytes).unwrap_or(usize::MAX))
    }

    /// Returns the leader epoch of an assigned partition.
    pub(crate) fn leader_epoch(&self, index: i32) -> LeaderEpoch {
        self.partitions.get(&index).map_or(LeaderEpoch(-1), |partition| partition.epoch)
    }

    /// Returns the log of an assigned partition.
    pub(crate) fn log(&self, cx: &Context<'_>, index: i32) -> Option<PartitionId> {
        self.partitions.get(&index).map(|partition| partition.log).filter(|log| cx.partitions.exists(*log))
    }
}
