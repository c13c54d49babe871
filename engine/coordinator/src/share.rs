//! Share partitions: the delivery state of each share group on the partitions that this shard leads (KIP-932).
//!
//! The shard of a member's connection holds its [session](sessions) and sends [`Request`]s to the owners of its
//! partitions, itself included. Each share partition keeps a window of in-flight records and stores its changes through
//! the share [`coordinator`].
//!
//! Invariants:
//! - A share partition exists only within one leader epoch.
//! - [`Request::Acquire`] is answered at once, and every acknowledgement gets exactly one [`Reply::Confirmed`].
//! - While records can be acquired and sessions wait for them, one of those has been woken.

pub(crate) mod chunk;
pub mod coordinator;
mod dead_letters;
mod keys;
mod partition;
pub(crate) mod reader;
pub mod sessions;
mod window;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::{ShareOffsetReset, ShareOrder};
use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::limits;
use corelog_base::metrics::{ShareCounts, SharePartitionStats};
use corelog_base::types::{ConnectionId, Instant, Micros, Offset, Principal, RequestId};
use corelog_partition::rpc::{CallId, CallOutput};
use corelog_partition::{LogEvents, PartitionId, ReadId, ReadOwner, ReplicaHandle, Slices};
use corelog_wire::api::share_fetch::AcquiredRecords;
use corelog_wire::error_code::ErrorCode;

use self::keys::KeyIndex;
use self::partition::SharePartition;
use self::sessions::TopicPartition;
use crate::context::Context;
use crate::interface::{Coordinator, Stage};

/// Bounds on the size of a disk read.
const READ_AHEAD_BYTES_MIN: usize = 64 << 10;
const READ_AHEAD_BYTES_MAX: usize = 1 << 20;

/// A member of a share group, in one session.
#[derive(Debug, PartialEq, Eq)]
pub struct ShareMember {
    /// The group id.
    pub group: Arc<str>,
    pub(crate) member: Arc<str>,
    pub(crate) principal: Principal,
    /// The connection that opened the session.
    pub connection: ConnectionId,
}

impl ShareMember {
    /// Returns the id under which messages that belong to no request travel to and from the session's shard.
    pub fn address(&self) -> RequestId {
        RequestId { connection: self.connection, number: 0 }
    }

    /// Whether both are sessions of one member. Another principal can use the same member id through another shard.
    fn is_same_member(&self, other: &Self) -> bool {
        self.member == other.member && self.principal == other.principal
    }
}

/// The type of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The offset has no record.
    Gap,
    /// The record was processed.
    Accept,
    /// The record may be delivered again, up to the delivery limit.
    Release,
    /// The record cannot be processed and is not delivered again.
    Reject,
    /// The member keeps the record, and its lock starts again (KIP-1222).
    Renew,
}

/// The outcome of the offsets `first..end`.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// Applies to every offset of the range.
    pub outcome: AcknowledgeType,
}

/// The remaining limits of a ShareFetch request.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The number of records that may still be acquired. Negative once a batch has exceeded it.
    pub records: i64,
    /// The bytes of batches that may still be returned.
    pub bytes: usize,
    /// A partition with fewer available bytes is left alone.
    pub min_bytes: u64,
    /// New records are reported in ranges of at least this many, rounded up to the end of a batch.
    pub range_records: i64,
    /// Whether `records` applies exactly, rather than rounded up to the end of a batch (KIP-1206).
    pub is_strict: bool,
    /// Nothing was acquired yet, so the next batch may exceed `bytes`.
    pub is_untouched: bool,
}

/// The records acquired from one partition.
#[derive(Debug, Default)]
pub struct Acquisition {
    /// Whole batches, which may include records that were not acquired.
    pub records: Slices,
    /// The acquired offsets, with their delivery counts.
    pub ranges: Vec<AcquiredRecords>,
    /// The records may be delivered only after a successful [`Reply::Confirmed`].
    pub needs_confirmation: bool,
}

/// A request to the owner of partitions. The integers are entry indexes of the client's request.
#[derive(Debug)]
pub enum Request {
    /// Acquires from the partitions in order. For each that has no records, the session waits for a [`Reply::Wake`].
    Acquire(Arc<ShareMember>, Vec<(usize, TopicPartition)>, Budget),
    /// Answers a [`Reply::Wake`] if the member is not fetching, so that another one is woken.
    Decline(Arc<ShareMember>, TopicPartition),
    /// Ends all waits of a session.
    Unwatch(Arc<ShareMember>),
    /// Applies ascending, disjoint acknowledgements.
    Acknowledge(Arc<ShareMember>, usize, TopicPartition, Vec<Acknowledgement>),
    /// Releases all records of a member that closed its session.
    Close(Arc<ShareMember>),
    /// Releases the records of a session whose connection was closed. The member may already have a new one.
    Disconnect(Arc<ShareMember>),
}

/// The subject of a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// The member's acknowledgements are stored.
    Acknowledgement,
    /// This broker was still the leader after the records were acquired.
    Acquisition,
}

/// A message to the shard of the client's request.
#[derive(Debug)]
pub enum Reply {
    /// The result of each partition that the budget reached, and the rest of it. An empty acquisition starts a wait.
    Acquired(Vec<(usize, Result<Acquisition, ErrorCode>)>, Budget),
    /// Records may be available, which ends the session's wait for the partition. This belongs to no request.
    Wake(Arc<ShareMember>, TopicPartition),
    /// The write for an entry is committed, or failed.
    Confirmed(usize, Write, ErrorCode),
}

/// The group configs that a share partition uses. See [`corelog_base::config::GroupConfig`].
#[derive(Debug)]
struct Settings {
    lock_duration: Micros,
    retry_backoff: Micros,
    delivery_limit: i16,
    locks_max: i64,
    offset_reset: ShareOffsetReset,
    is_read_committed: bool,
    order: ShareOrder,
    may_renew: bool,
    dead_letter_topic: Option<String>,
    copies_dead_letters: bool,
}

impl Settings {
    fn of(cx: &Context<'_>, group: &str) -> Self {
        let config = cx.group_config(group);
        Self {
            lock_duration: Micros::from_millis(config.share_lock_duration_ms.unsigned_abs().into()),
            retry_backoff: Micros::from_millis(config.share_retry_backoff_ms),
            delivery_limit: i16::try_from(config.share_delivery_count_limit).unwrap_or(i16::MAX),
            locks_max: config.share_record_locks_max as i64,
            offset_reset: config.share_offset_reset,
            is_read_committed: config.share_reads_committed,
            order: config.share_order,
            may_renew: config.share_allows_renew,
            dead_letter_topic: config.dead_letter_topic.clone(),
            copies_dead_letters: config.dead_letter_copies_record,
        }
    }
}

/// Returns a group's acquisition lock duration in milliseconds.
pub fn lock_duration_ms(cx: &Context<'_>, group: &str) -> i32 {
    i32::try_from(Settings::of(cx, group).lock_duration.as_millis()).unwrap_or(i32::MAX)
}

/// Returns the bytes that a shard's key indexes may use.
fn key_memory_limit(cx: &Context<'_>) -> u64 {
    cx.config.memory.total / limits::SHARE_MEMORY_DIVISOR / u64::from(cx.topology.shard_count)
}

/// A log and a group id.
type Key = (PartitionId, Arc<str>);

/// The state that all share partitions of a shard use.
#[derive(Debug, Default)]
struct Shared {
    /// The share partition of each call in flight.
    calls: BTreeMap<CallId, Key>,
    /// Disk reads and timestamp lookups.
    reads: BTreeMap<ReadId, Key>,
    replies: VecDeque<(RequestId, Reply)>,
    /// The share partitions that hold a read-ahead chunk, and the memory of those.
    read_ahead: BTreeSet<Key>,
    read_ahead_memory: usize,
    /// The runs of all key indexes.
    key_runs: usize,
    /// The dead-letter topics that should be created.
    missing_topics: Vec<Arc<str>>,
    counts: ShareCounts,
    next_warning: Instant,
}

impl Shared {
    /// Ends a session's wait for a partition.
    fn wake(&mut self, holder: Arc<ShareMember>, partition: TopicPartition) {
        self.replies.push_back((holder.address(), Reply::Wake(holder, partition)));
    }

    /// Returns the bytes that all read-ahead chunks may use.
    fn read_ahead_limit(cx: &Context<'_>) -> usize {
        usize::try_from(cx.config.memory.reads / 2).unwrap_or(usize::MAX)
    }

    /// Divides the read-ahead memory among the share partitions that read from disk.
    fn read_ahead_bytes(&self, cx: &Context<'_>) -> usize {
        let readers = self.read_ahead.len() + self.reads.len() + 1;
        (Self::read_ahead_limit(cx) / (2 * readers)).clamp(READ_AHEAD_BYTES_MIN, READ_AHEAD_BYTES_MAX)
    }

    /// Returns the number of runs that the key indexes may still add.
    fn free_key_runs(&self, cx: &Context<'_>) -> usize {
        ((key_memory_limit(cx) / limits::SHARE_KEY_RUN_BYTES) as usize).saturating_sub(self.key_runs)
    }

    /// Updates the read-ahead memory and the key runs that are accounted to a share partition.
    fn account(&mut self, partition: &mut SharePartition) {
        let key_runs = partition.keys.run_count();
        self.key_runs = self.key_runs + key_runs - partition.key_runs;
        partition.key_runs = key_runs;

        let before = partition.memory;
        let after = partition.reader.memory() + partition.key_reader.memory();
        partition.memory = after;
        self.read_ahead_memory = self.read_ahead_memory + after - before;

        if before == 0 && after > 0 {
            self.read_ahead.insert(partition.key().clone());
        } else if before > 0 && after == 0 {
            self.read_ahead.remove(partition.key());
        }
    }

    /// Rate limit for warnings.
    fn may_warn(&mut self, cx: &Context<'_>) -> bool {
        let is_due = cx.now.monotonic >= self.next_warning;
        if is_due {
            self.next_warning = cx.now.monotonic + limits::GROUPS_FULL_WARNING_INTERVAL;
        }
        is_due
    }
}

/// The bytes of the loaded share partitions.
#[derive(Debug, Default)]
struct Usage {
    by_principal: Ledger<Principal>,
    by_group: Ledger<Arc<str>>,
}

impl Usage {
    /// Charges the current size of a share partition. Returns false, and changes nothing, if there is no room for it.
    fn try_charge(&mut self, cx: &Context<'_>, partition: &mut SharePartition, demand: Demand) -> bool {
        let bytes = partition.measure();
        if bytes > partition.charged_bytes {
            let limit = cx.memory_part(limits::SHARE_MEMORY_DIVISOR);
            let held = self.by_group.held(&partition.key().1);
            if bytes - partition.charged_bytes > self.by_principal.room(limit, &partition.owner, held, demand) {
                return false;
            }
        }
        self.charge(partition, bytes);
        true
    }

    fn charge(&mut self, partition: &mut SharePartition, bytes: usize) {
        self.by_principal.resize(&partition.owner, partition.charged_bytes, bytes);
        self.by_group.resize(&partition.key().1, partition.charged_bytes, bytes);
        partition.charged_bytes = bytes;
    }
}

/// The loaded share partitions, and the queue of those that must be advanced.
#[derive(Debug, Default)]
struct Table {
    partitions: BTreeMap<Key, SharePartition>,
    queue: Vec<Key>,
    usage: Usage,
}

impl Table {
    /// Returns a share partition and queues it.
    fn touch(&mut self, key: &Key) -> Option<&mut SharePartition> {
        let partition = self.partitions.get_mut(key)?;
        if !partition.is_queued {
            partition.is_queued = true;
            self.queue.push(key.clone());
        }
        Some(partition)
    }

    /// Loads a share partition unless it is loaded.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER`, which clients retry, if there is no memory for it.
    fn load(&mut self, cx: &Context<'_>, key: &Key, sender: &Principal) -> Result<(), ErrorCode> {
        if self.partitions.contains_key(key) {
            return Ok(());
        }

        let mut partition = SharePartition::new(cx, key.clone(), sender.clone());
        if !self.usage.try_charge(cx, &mut partition, Demand::New) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.partitions.insert(key.clone(), partition);
        Ok(())
    }

    /// Returns the share partitions of all groups on a log.
    fn keys_of(&self, log: PartitionId) -> Vec<Key> {
        let keys = self.partitions.range((log, Arc::<str>::default())..).map(|(key, _)| key);
        keys.take_while(|key| key.0 == log).cloned().collect()
    }
}

/// The share partitions of one shard.
#[derive(Debug, Default)]
pub struct SharePartitions {
    table: Table,
    shared: Shared,
    /// At most one per share partition. It may fire early.
    timers: BTreeSet<(Instant, Key)>,
}

impl SharePartitions {
    /// Handles a part of client request `id`. The results follow through [`Self::poll_reply`].
    pub fn handle_request(&mut self, cx: &mut Context<'_>, id: RequestId, request: Request) {
        match request {
            Request::Acquire(holder, partitions, budget) => self.acquire(cx, id, &holder, &partitions, budget),
            Request::Decline(holder, partition) => {
                if let Ok(key) = key_of(cx, partition, &holder) {
                    self.table.touch(&key);
                }
            }
            Request::Unwatch(holder) => {
                for (_, partition) in self.table.partitions.iter_mut().filter(|(key, _)| key.1 == holder.group) {
                    partition.unwatch(&holder);
                }
            }
            Request::Acknowledge(holder, entry, partition, acknowledgements) => {
                let result = key_of(cx, partition, &holder).and_then(|key| {
                    let partition = self.table.touch(&key).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                    partition.acknowledge(cx, &mut self.shared, (id, entry), &holder, &acknowledgements)
                });
                if let Err(error) = result {
                    self.shared.replies.push_back((id, Reply::Confirmed(entry, Write::Acknowledgement, error)));
                }
            }
            Request::Close(left) => self.release(cx, &left.group, |holder| holder.is_same_member(&left)),
            Request::Disconnect(left) => self.release(cx, &left.group, |holder| *holder == *left),
        }
    }

    fn acquire(
        &mut self,
        cx: &mut Context<'_>,
        id: RequestId,
        holder: &Arc<ShareMember>,
        partitions: &[(usize, TopicPartition)],
        mut budget: Budget,
    ) {
        let mut results = Vec::new();
        for &(entry, partition) in partitions {
            if budget.records <= 0 {
                break;
            }
            let result = key_of(cx, partition, holder).and_then(|key| {
                self.table.load(cx, &key, &holder.principal)?;
                let partition = self.table.touch(&key).expect("loaded above");
                partition.unwatch(holder);
                let acquisition = partition.acquire(cx, &mut self.shared, (id, entry), holder, &mut budget)?;
                if acquisition.ranges.is_empty() {
                    partition.watch(holder, budget.min_bytes);
                }
                Ok(acquisition)
            });
            results.push((entry, result));
        }
        self.shared.replies.push_back((id, Reply::Acquired(results, budget)));
    }

    /// Releases the locks of the members of `group` for which `has_left` holds.
    fn release(&mut self, cx: &Context<'_>, group: &str, has_left: impl Fn(&ShareMember) -> bool) {
        let keys: Vec<_> = self.table.partitions.keys().filter(|key| *key.1 == *group).cloned().collect();
        for key in keys {
            self.table.touch(&key).expect("listed above").release(cx, &has_left);
        }
    }

    /// Handles the result of a call to the share coordinator or to a dead-letter topic.
    pub fn handle_call_result(&mut self, cx: &Context<'_>, call: CallId, code: ErrorCode, output: Option<CallOutput>) {
        if let Some(partition) = self.shared.calls.remove(&call).and_then(|key| self.table.touch(&key)) {
            partition.handle_call_result(cx, &mut self.shared, call, code, output);
        }
    }

    /// Unloads the share partitions of a log that was removed or whose leadership changed.
    pub fn unload_log(&mut self, log: PartitionId) {
        for key in self.table.keys_of(log) {
            self.unload(&key);
        }
    }

    /// Unloads a share partition, so that the next request loads its state again.
    pub fn unload(&mut self, key: &Key) {
        let Some(mut partition) = self.table.partitions.remove(key) else { return };
        if let Some(timer) = partition.timer {
            self.timers.remove(&(timer, key.clone()));
        }

        partition.release_chunks();
        partition.keys = KeyIndex::default();
        self.shared.account(&mut partition);
        self.table.usage.charge(&mut partition, 0);
        partition.unload(&mut self.shared);
    }

    /// Fires the due timers, and advances the share partitions that changed.
    #[inline]
    fn run(&mut self, cx: &mut Context<'_>) {
        if !self.timers.is_empty() || !self.table.queue.is_empty() {
            self.poll_partitions(cx);
        }
    }

    fn poll_partitions(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.monotonic;
        for _ in 0..limits::GROUP_TIMERS_PER_ITERATION {
            if self.timers.first().is_none_or(|(at, _)| *at > now) {
                break;
            }
            let (_, key) = self.timers.pop_first().expect("checked above");
            let partition = self.table.touch(&key).expect("a timer is removed with its partition");
            partition.timer = None;
            // Only the expired locks.
            partition.release(cx, |_| false);
        }

        while let Some(key) = self.table.queue.pop() {
            let Some(partition) = self.table.partitions.get_mut(&key) else { continue };
            partition.is_queued = false;

            // Unloading a window that has outgrown its room loses nothing that was confirmed, as in a leader change.
            let fits = self.table.usage.try_charge(cx, partition, Demand::Ongoing);
            if cx.partitions.is_stopping() || !fits || !partition.advance(cx, &mut self.shared) {
                self.unload(&key);
                continue;
            }

            self.shared.account(partition);
            let at = partition.next_deadline(now);
            if partition.timer.is_none_or(|timer| at < timer) {
                if let Some(previous) = partition.timer.replace(at) {
                    self.timers.remove(&(previous, key.clone()));
                }
                self.timers.insert((at, key.clone()));
            }
            self.evict_read_ahead(cx, &key);
        }
    }

    /// Frees the chunks of other share partitions until the memory is within its limit.
    fn evict_read_ahead(&mut self, cx: &Context<'_>, newest: &Key) {
        while self.shared.read_ahead_memory > Shared::read_ahead_limit(cx) {
            // Start after `newest` and wrap around, so that it is not always the lowest key that loses its chunk.
            let mut others = self.shared.read_ahead.range(newest..).chain(&self.shared.read_ahead);
            let Some(key) = others.find(|key| *key != newest) else { break };

            let partition = self.table.partitions.get_mut(key).expect("unloading frees the chunk");
            partition.release_chunks();
            self.shared.account(partition);
        }
    }

    /// Returns the next message for the shard of a request.
    #[inline]
    pub fn poll_reply(&mut self) -> Option<(RequestId, Reply)> {
        self.shared.replies.pop_front()
    }

    /// Returns the next dead-letter topic to create. It is requested again for as long as it is missing.
    #[inline]
    pub fn poll_missing_topic(&mut self) -> Option<Arc<str>> {
        self.shared.missing_topics.pop()
    }

    /// Returns the numbers of records acquired and acknowledged so far.
    pub fn counts(&self) -> ShareCounts {
        self.shared.counts
    }

    /// Iterates over the statistics of the loaded share partitions.
    pub fn stats<'a>(
        &self,
        replica: impl Fn(PartitionId) -> ReplicaHandle<'a>,
    ) -> impl Iterator<Item = SharePartitionStats> {
        self.table.partitions.iter().filter_map(move |((log, group), partition)| {
            let log = replica(*log);
            let (start_offset, (acquired, lag)) = partition.progress(log.offsets().high_watermark)?;
            let group = String::from(&**group);
            let topic = String::from(log.topic());
            let blocked = partition.keys.blocked_records();
            let deferred_keys = partition.deferred_keys() as i64;
            Some(SharePartitionStats {
                group,
                topic,
                partition: log.index(),
                start_offset,
                acquired,
                blocked,
                deferred_keys,
                lag,
            })
        })
    }
}

impl Coordinator for SharePartitions {
    fn handle_leadership_change(&mut self, _: &mut Context<'_>, id: PartitionId) {
        self.unload_log(id);
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        for id in &events.removed {
            self.unload_log(*id);
        }
        if self.table.partitions.is_empty() && self.shared.reads.is_empty() {
            return;
        }

        for log in &events.advanced {
            for key in self.table.keys_of(*log) {
                self.table.touch(&key);
            }
        }

        for (read, result) in events.reads_of(ReadOwner::SharePartition) {
            if let Some(partition) = self.shared.reads.remove(read).and_then(|key| self.table.touch(&key)) {
                partition.reader.handle_read(*read, result);
                partition.key_reader.handle_read(*read, result);
            }
        }

        for (read, result) in events.lookups_of(ReadOwner::SharePartition) {
            if let Some(partition) = self.shared.reads.remove(read).and_then(|key| self.table.touch(&key)) {
                partition.handle_lookup(cx, *read, *result);
            }
        }
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage) {
        match stage {
            Stage::BeforeCalls | Stage::AfterRequests => self.run(cx),
            Stage::BeforeRequests => {}
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        if !self.table.queue.is_empty() || !self.shared.replies.is_empty() {
            return Some(Instant::ZERO);
        }
        self.timers.first().map(|(at, _)| *at)
    }
}

/// Returns the key of the member's share partition, if this shard leads the partition.
fn key_of(cx: &Context<'_>, (topic_id, index): TopicPartition, holder: &ShareMember) -> Result<Key, ErrorCode> {
    let log =
        cx.partitions.find(topic_id, index).filter(|log| cx.partitions.is_leader(*log) && !cx.partitions.is_stopping());
    Ok((log.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?, Arc::clone(&holder.group)))
}
