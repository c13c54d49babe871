//! The entry point: routes events to the reads, the leaders and the sweeps of a shard.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::metrics::TieringStats;
use corelog_base::store::{StoreRequestId, StoreResult};
use corelog_base::types::{Instant, Offset};
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::remote::RemoteState;
use corelog_metadata::{MetadataImage, MetadataRecord};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_state::ProducerState;
use corelog_storage::{
    AbortedTransaction, LogEvents, LogStore, Lookup, PartitionId, Read, ReadOwner, ReadRequest, TimestampTarget,
};
use corelog_wire::ids::TopicId;

use crate::cache::Cache;
use crate::context::{Context, Key};
use crate::group_offsets::OffsetSaver;
use crate::identity::IdentitySetup;
use crate::leader::{Leader, Shared};
use crate::lookup::Lookups;
use crate::policy;
use crate::quota::RemoteUsage;
use crate::reads::Reads;
use crate::requests::Owner;
use crate::restore::{self, ReplicaStart};
use crate::sweep::{self, Access, Sweeper, UncheckedPartitions};

/// Uploads of a shard at once.
const UPLOADS_MAX: usize = 4;
/// Sweeps of a shard at once.
const SWEEPS_MAX: usize = 16;
/// Partitions that one poll examines, which bounds its duration.
const PARTITIONS_PER_POLL: usize = 64;

/// The tiered storage of one shard.
///
/// It sleeps, and costs one comparison per iteration, until it is told of a tiered partition.
#[derive(Debug, Default)]
pub struct Tiering {
    /// `None` while there is nothing to do, now or later.
    poll_at: Option<Instant>,
    scan_at: Instant,
    results: Vec<(StoreRequestId, StoreResult)>,
    cache: Cache,
    reads: Reads,
    lookups: Lookups,
    leaders: Leaders,
    identity: IdentitySetup,
    sweeps: Sweeps,
    offsets: OffsetSaver,
    are_offsets_due: bool,
}

/// The tiered replicas, and the schedule of those that lead.
#[derive(Debug, Default)]
struct Leaders {
    tiered: BTreeSet<PartitionId>,
    leading: BTreeMap<PartitionId, Leader>,
    due: BTreeSet<(Instant, PartitionId)>,
    uploading: BTreeSet<PartitionId>,
    /// The leaders whose log ends before the newer history in the store does.
    outdated: BTreeSet<PartitionId>,
    awaiting_download: BTreeSet<PartitionId>,
    /// In the order of arrival, so that a partition with a long backlog does not starve the others.
    awaiting_slot: VecDeque<PartitionId>,
}

/// The partitions whose directories this shard maintains.
#[derive(Debug, Default)]
struct Sweeps {
    sweepers: BTreeMap<Key, Sweeper>,
    unchecked: UncheckedPartitions,
    due: BTreeSet<Key>,
    running: BTreeSet<Key>,
    /// The partition that was examined last. The next ones go first, so that none starves.
    last: Option<Key>,
}

/// Inputs.
impl Tiering {
    /// Starts with a secret `seed`, and with the work that `image` has left from an earlier process.
    pub fn start(&mut self, seed: u64, image: &MetadataImage) {
        self.cache.requests.seed = seed;
        if !image.remote_logs().is_empty() {
            self.wake();
        }
    }

    fn wake(&mut self) {
        self.poll_at = Some(Instant::ZERO);
    }

    /// Returns the time by which [`Self::poll`] must be called. While it is `None`, log events need not be delivered.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.poll_at
    }

    /// Handles a change of a replica's role, configuration or remote log.
    pub fn handle_replica_change(&mut self, log: &PartitionLog) {
        if log.is_tiered() {
            self.leaders.tiered.insert(log.id());
            self.leaders.wake(log.id());
            self.handle_remote_change(log.topic_id(), PartitionIndex(log.index()));
        }
    }

    /// Handles a change of any partition's remote log, or the deletion of a partition that has one.
    pub fn handle_remote_change(&mut self, topic_id: TopicId, partition: PartitionIndex) {
        self.sweeps.due.insert((topic_id, partition));
        self.wake();
    }

    /// Returns whether a leader must not append, because newer history in the store has other records at its next offsets.
    #[inline]
    pub fn is_outdated(&self, id: PartitionId) -> bool {
        !self.leaders.outdated.is_empty() && self.leaders.outdated.contains(&id)
    }

    /// Queues the result of an [`Action::Store`].
    pub fn handle_stored(&mut self, id: StoreRequestId, result: StoreResult) {
        self.results.push((id, result));
        self.wake();
    }

    /// Counts the transfers of another shard against the broker's rate limits.
    pub fn handle_usage(&mut self, usage: RemoteUsage) {
        self.cache.quotas.handle_usage(usage);
        self.wake();
    }

    /// Returns the transfers to report to the other shards. Call it after [`Self::poll`].
    pub fn poll_usage(&mut self) -> Option<RemoteUsage> {
        self.cache.quotas.poll_usage()
    }

    /// Takes the results of its local reads and lookups.
    pub fn handle_log_events(&mut self, events: &LogEvents) {
        if self.lookups.handle_log_events(events) {
            self.wake();
        }
        for (read, result) in events.reads_of(ReadOwner::Tiering) {
            for id in &self.leaders.uploading {
                let upload = self.leaders.leading.get_mut(id).and_then(|leader| leader.upload.as_mut());
                if upload.is_some_and(|upload| upload.handle_read(*read, result)) {
                    self.leaders.due.insert((Instant::ZERO, *id));
                    self.poll_at = Some(Instant::ZERO);
                }
            }
        }
    }

    /// Reads batches that are only in the store, like [`LogStore::read_committed`]. A pending read's result arrives as a
    /// [`LogEvents`] entry.
    pub fn read(
        &mut self,
        logs: &mut LogStore,
        id: PartitionId,
        request: ReadRequest,
        is_read_committed: bool,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        self.wake();
        self.reads.start(logs, &mut self.cache, id, request, is_read_committed, actions)
    }

    /// Finds a record by timestamp in both tiers, like [`LogStore::lookup_timestamp`].
    pub fn lookup(
        &mut self,
        logs: &mut LogStore,
        id: PartitionId,
        owner: ReadOwner,
        target: TimestampTarget,
    ) -> Lookup {
        let read = logs.new_read_id(owner);
        self.lookups.start(read, id, target);
        self.wake();
        Lookup::Pending(read)
    }

    /// Starts advancing the log start offset of a partition that this shard leads to `offset`, which must be committed.
    pub fn delete_before(&mut self, log: &PartitionLog, offset: Offset) {
        assert!(offset <= log.log_end(), "a deletion does not cover future records");

        let leader = self.leaders.leader(log);
        leader.requested_start = leader.requested_start.max(offset);
        self.handle_replica_change(log);
    }

    /// Returns where a follower continues whose leader has only the records from `leader_start` on. Returns `None` while
    /// that depends on a download or on metadata that has yet to arrive: the caller asks again later.
    pub fn replica_start(
        &mut self,
        log: &PartitionLog,
        leader_start: Offset,
        actions: &mut Vec<Action>,
    ) -> Option<ReplicaStart> {
        let remote = log.remote().filter(|remote| remote.state == RemoteState::Open)?;
        if leader_start.0 <= remote.start && remote.segments.is_empty() {
            return Some(ReplicaStart { offset: leader_start, producers: ProducerState::default() });
        }
        if leader_start.0 > remote.end() {
            return None;
        }

        // The producer state is known only at the ends of segments.
        self.wake();
        let producers = restore::producers_at_end(log, remote, &mut self.cache, actions).ok()?;
        Some(ReplicaStart { offset: Offset(remote.end()), producers })
    }

    /// Returns whether [`Self::save_group_offsets`] is to be called now.
    pub fn poll_group_offsets(&mut self) -> bool {
        core::mem::take(&mut self.are_offsets_due) && self.offsets.is_idle() && self.cache.requests.has_identity()
    }

    /// Saves the offsets of the shard's groups. Each item has the partition of `__consumer_offsets`, the group, the topic,
    /// the partition and the committed offset.
    pub fn save_group_offsets<'a>(
        &mut self,
        image: &MetadataImage,
        offsets: impl Iterator<Item = (i32, &'a str, &'a str, i32, i64)>,
        actions: &mut Vec<Action>,
    ) {
        self.offsets.save(image, offsets, &mut self.cache.requests, actions);
    }

    /// Returns the metrics. Takes time linear in the local segments of the partitions that the shard leads.
    pub fn stats(&self, logs: &LogStore) -> TieringStats {
        let cache_bytes = (self.cache.memory() + self.reads.memory()) as u64;
        let mut stats = TieringStats { cache_bytes, ..self.cache.requests.stats };
        for log in self.leaders.leading.keys().filter(|id| logs.exists(**id)).map(|id| logs.partition(*id)) {
            let Some(remote) = log.remote() else { continue };
            stats.remote_bytes += log.remote_bytes();
            stats.lag_bytes += policy::lag_bytes(log, remote);
        }
        stats
    }
}

/// The event loop.
impl Tiering {
    /// Does the work that is due. Returns the records to propose, which may be lost.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Vec<MetadataRecord> {
        let now = cx.now.monotonic;
        self.cache.now = now;
        self.cache.quotas.refill(now, &cx.config.remote);
        self.cache.bytes_max = cx.cache_bytes();
        self.cache.requests.handle_metadata(cx.image);
        let mut proposals = Vec::new();
        if !cx.logs.is_stopping() {
            for (id, result) in core::mem::take(&mut self.results) {
                self.route(cx, id, result, &mut proposals);
            }
        }

        let read_at = self.reads.poll(cx, &mut self.cache);
        let lookup_at = self.lookups.poll(cx, &mut self.cache);
        if cx.logs.is_stopping() {
            self.poll_at = Some(Instant::MAX);
            return Vec::new();
        }

        if self.scan_at <= now {
            self.scan(cx);
        }
        let sweep_at = self.poll_sweeps(cx, &mut proposals);
        self.poll_leaders(cx, &mut proposals);
        let evict_at = self.cache.evict(self.reads.memory());

        let leader_at = self.leaders.due.first().map(|(at, _)| *at);
        self.poll_at = Instant::earliest([Some(self.scan_at), read_at, lookup_at, evict_at, leader_at, sweep_at]);
        proposals
    }

    fn route(&mut self, cx: &mut Context<'_>, id: StoreRequestId, result: StoreResult, out: &mut Vec<MetadataRecord>) {
        let requests = &mut self.cache.requests;
        let Some((owner, response)) = requests.handle_result(cx.now.monotonic, id, result, cx.actions) else { return };
        let leaders = &mut self.leaders;
        match owner {
            Owner::Cache => {
                self.cache.handle_response(id, response, cx.actions);
                for partition in core::mem::take(&mut leaders.awaiting_download) {
                    leaders.wake(partition);
                }
            }
            Owner::Upload(partition) => {
                if let Some(upload) = leaders.leading.get_mut(&partition).and_then(|it| it.upload.as_mut()) {
                    upload.handle_written(id, response.is_some());
                }
                // Any of them may have been waiting for this write to end.
                leaders.due.extend(leaders.uploading.iter().map(|partition| (Instant::ZERO, *partition)));
            }
            Owner::Restore(partition) => {
                if let Some(leader) = leaders.leading.get_mut(&partition) {
                    leader.plan.handle_response(id, response);
                    leaders.wake(partition);
                }
            }
            Owner::Sweep(key) => {
                self.run_sweeper(cx, key, out, |sweeper, cx, shared| sweeper.handle_response(cx, shared, response));
            }
            Owner::GroupOffsets => self.offsets.handle_response(cx, id, response, requests),
            Owner::Identity => out.extend(self.identity.handle_response(cx, response, requests)),
        }
    }

    /// Schedules all partitions, since rolled segments and the passing of time cause no event.
    fn scan(&mut self, cx: &mut Context<'_>) {
        self.scan_at = cx.now.monotonic + cx.config.remote.task_interval;
        self.are_offsets_due = true;
        let swept_topics: BTreeSet<_> = self.sweeps.sweepers.keys().map(|key| key.0).collect();
        self.sweeps.unchecked.retain(|topic_id, _| swept_topics.contains(topic_id));

        self.sweeps.due.extend(self.sweeps.sweepers.keys());
        self.leaders.due.extend(self.leaders.tiered.iter().map(|id| (Instant::ZERO, *id)));
        self.sweeps.due.extend(cx.image.remote_logs().keys().filter(|key| cx.owns(**key)));
    }

    /// Returns when to call this again.
    fn poll_sweeps(&mut self, cx: &mut Context<'_>, proposals: &mut Vec<MetadataRecord>) -> Option<Instant> {
        if !self.cache.requests.has_identity() {
            let is_needed = self.sweeps.due.iter().any(|key| Sweeper::new(cx, *key).is_some());
            return if is_needed { self.identity.poll(cx, &mut self.cache.requests) } else { None };
        }

        for key in self.sweeps.running.clone() {
            self.run_sweeper(cx, key, proposals, Sweeper::poll_claim);
        }
        for _ in 0..PARTITIONS_PER_POLL {
            let Some(key) = self.sweeps.take_due() else { break };
            if let Entry::Vacant(entry) = self.sweeps.sweepers.entry(key) {
                let Some(sweeper) = Sweeper::new(cx, key) else { continue };
                entry.insert(sweeper);
            }
            self.run_sweeper(cx, key, proposals, Sweeper::start);
        }

        if self.sweeps.has_work() {
            return Some(cx.now.monotonic);
        }
        self.sweeps.running.iter().filter_map(|key| self.sweeps.sweepers[key].deadline()).min()
    }

    /// Calls a sweeper, and then updates the schedule and tells the partition's leader of a change.
    fn run_sweeper(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        proposals: &mut Vec<MetadataRecord>,
        call: impl FnOnce(&mut Sweeper, &mut Context<'_>, &mut sweep::Shared<'_>),
    ) {
        let id = cx.logs.find(key.0, key.1.0);
        let is_uploading = id.and_then(|id| self.leaders.leading.get(&id)).is_some_and(Leader::is_uploading);
        let sweeper = self.sweeps.sweepers.get_mut(&key).expect("the partition has a sweeper");
        let access = sweeper.access(cx);
        let unchecked = &mut self.sweeps.unchecked;
        call(
            sweeper,
            cx,
            &mut sweep::Shared { requests: &mut self.cache.requests, proposals, unchecked, is_uploading },
        );

        if let Some(id) = id
            && sweeper.access(cx) != access
        {
            self.leaders.wake(id);
        }
        if sweeper.is_running() {
            self.sweeps.running.insert(key);
        } else if self.sweeps.running.remove(&key) {
            // The metadata may have changed meanwhile.
            self.sweeps.due.insert(key);
        } else if !sweeper.is_needed() {
            self.sweeps.sweepers.remove(&key);
        }
    }

    fn poll_leaders(&mut self, cx: &mut Context<'_>, proposals: &mut Vec<MetadataRecord>) {
        let leaders = &mut self.leaders;
        for _ in 0..PARTITIONS_PER_POLL {
            // A free slot goes to the partition that has waited longest.
            let has_slot = leaders.uploading.len() < UPLOADS_MAX;
            let id = if has_slot && let Some(id) = leaders.awaiting_slot.pop_front() {
                id
            } else if let Some(&(at, id)) = leaders.due.first().filter(|(at, _)| *at <= cx.now.monotonic) {
                leaders.due.remove(&(at, id));
                id
            } else {
                return;
            };

            leaders.outdated.remove(&id);
            let is_tiered = cx.logs.exists(id) && cx.logs.partition(id).is_tiered();
            if !is_tiered {
                leaders.tiered.remove(&id);
            }
            if !is_tiered || !cx.is_elected(cx.key(id)) {
                leaders.leading.remove(&id);
                leaders.uploading.remove(&id);
                continue;
            }

            let access = self.sweeps.sweepers.get(&cx.key(id)).map_or(Access::Unknown, |sweeper| sweeper.access(cx));
            if matches!(access, Access::Fenced { store_end } if cx.logs.log_end_offset(id) < store_end) {
                leaders.outdated.insert(id);
            }

            let leader = leaders.leader(cx.logs.partition(id));
            let wake =
                leader.poll(cx, &mut Shared { cache: &mut self.cache, proposals, access, has_upload_slot: has_slot });
            let previous_timer = core::mem::replace(&mut leader.timer, wake.at);
            if leader.upload.is_some() {
                leaders.uploading.insert(id);
            } else {
                leaders.uploading.remove(&id);
            }

            if let Some(at) = previous_timer {
                leaders.due.remove(&(at, id));
            }
            leaders.due.extend(wake.at.map(|at| (at, id)));
            if wake.on_download {
                leaders.awaiting_download.insert(id);
            }
            if wake.on_upload_slot && !leaders.awaiting_slot.contains(&id) {
                leaders.awaiting_slot.push_back(id);
            }
        }

        // Those that wait for a slot have no timer.
        if leaders.uploading.len() < UPLOADS_MAX
            && let Some(id) = leaders.awaiting_slot.front()
        {
            leaders.due.insert((Instant::ZERO, *id));
        }
    }
}

impl Leaders {
    fn wake(&mut self, id: PartitionId) {
        self.due.insert((Instant::ZERO, id));
    }

    /// Returns the state for the current leader epoch of `log`. The work of an earlier epoch is dropped.
    fn leader(&mut self, log: &PartitionLog) -> &mut Leader {
        let new = || Leader::new(log.id(), log.leader_epoch());
        let leader = self.leading.entry(log.id()).or_insert_with(new);
        if leader.epoch != log.leader_epoch() {
            *leader = new();
        }
        leader
    }
}

impl Sweeps {
    fn has_work(&self) -> bool {
        !self.due.is_empty() && self.running.len() < SWEEPS_MAX
    }

    fn take_due(&mut self) -> Option<Key> {
        if !self.has_work() {
            return None;
        }
        let later = self.last.and_then(|last| self.due.range(last..).find(|key| **key != last));
        let key = *later.or(self.due.first())?;
        self.due.remove(&key);
        self.last = Some(key);
        Some(key)
    }
}
