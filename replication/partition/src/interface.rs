//! The interface through which request handlers and coordinators use the partitions of their shard.

pub(crate) mod leader_handle;
pub(crate) mod replica_handle;

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::BrokerConfig;
use corelog_base::io::Action;
use corelog_base::metrics::{ConditionalCounts, EpochBumpCounts};
use corelog_base::types::{Now, Offset, ShardTopology};
use corelog_control::metadata::Metadata;
use corelog_storage::{
    AbortedTransaction, AckPoint, FutureReplica, LogEvents, LogStore, Lookup, PartitionId, Read, ReadOwner, ReadPool,
    ReadRequest, RefusedTopic, TimestampTarget, Volume,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{InvalidRecords, RecordBatch};

use self::leader_handle::LeaderHandle;
use self::replica_handle::ReplicaHandle;
use crate::context::ReplicaContext;
use crate::offsets::{Commit, CommitPoint, high_watermark};
use crate::partitioner_changes::PartitionerChanges;
use crate::replica_manager::Replicas;
use crate::rpc::PartitionRpc;

/// The partitions of one shard, borrowed for the duration of an event.
///
/// [`Self::replica`] describes a local replica and [`Self::leader`] writes to one. The other methods use resources that
/// the partitions share, such as the journal and the queue of disk reads, or outlive a role.
pub struct Partitions<'a> {
    logs: &'a mut LogStore,
    replicas: &'a mut Replicas,
}

/// Finding, reading and writing partitions.
impl<'a> Partitions<'a> {
    /// Borrows a shard's logs and their roles.
    #[inline]
    pub fn new(logs: &'a mut LogStore, replicas: &'a mut Replicas) -> Self {
        Self { logs, replicas }
    }

    /// Borrows the same partitions for a shorter time.
    #[inline]
    pub fn reborrow(&mut self) -> Partitions<'_> {
        Partitions { logs: self.logs, replicas: self.replicas }
    }

    /// Looks up a partition that has a replica on this shard.
    #[inline]
    pub fn find(&self, topic: TopicId, index: i32) -> Option<PartitionId> {
        self.logs.find(topic, index)
    }

    /// Looks up a partition that this shard leads.
    #[inline]
    pub fn find_leader(&self, topic: TopicId, index: i32) -> Option<PartitionId> {
        self.find(topic, index).filter(|id| self.is_leader(*id))
    }

    /// Returns whether a replica still exists. An id that was kept from an earlier event may have been removed.
    #[inline]
    pub fn exists(&self, id: PartitionId) -> bool {
        self.logs.exists(id)
    }

    /// See [`LogStore::expiry_time_ms`].
    pub fn expiry_time_ms(&self, now: Now) -> i64 {
        self.logs.expiry_time_ms(now)
    }

    /// Returns whether a replica leads its partition.
    #[inline]
    pub fn is_leader(&self, id: PartitionId) -> bool {
        self.replicas.is_leader(id)
    }

    /// Returns whether consumers may read a replica's committed records.
    #[inline]
    pub fn is_online(&self, id: PartitionId) -> bool {
        self.replicas.is_online(id)
    }

    /// Returns whether a replica leads a partition that has no other replica, and so can have no other leader.
    #[inline]
    pub fn is_sole_replica(&self, id: PartitionId) -> bool {
        self.replicas.is_sole_replica(id)
    }

    /// Returns a replica, whatever its role.
    ///
    /// # Panics
    /// If it does not [exist](Self::exists).
    #[inline]
    pub fn replica(&self, id: PartitionId) -> ReplicaHandle<'_> {
        ReplicaHandle::new(self.logs.partition(id), self.replicas)
    }

    /// Iterates over all replicas.
    pub fn iter(&self) -> impl Iterator<Item = ReplicaHandle<'_>> {
        self.logs.iter().map(|log| ReplicaHandle::new(log, self.replicas))
    }

    /// Returns a replica for writing, or `None` unless it leads its partition.
    #[inline]
    pub fn leader(&mut self, id: PartitionId) -> Option<LeaderHandle<'_>> {
        if self.is_leader(id) { Some(LeaderHandle::new(self.logs, self.replicas, id)) } else { None }
    }

    /// Returns whether a possible successor lacks a write. Unlike a commit, this does not depend on `min.insync.replicas`.
    pub fn awaits_followers(&self, point: CommitPoint) -> bool {
        self.replicas.awaits_followers(self.logs, point)
    }

    /// Creates a pool of `bytes` for a number of `reads` of a Fetch request.
    pub fn read_pool(&mut self, bytes: usize, reads: usize) -> ReadPool {
        ReadPool::new(self.logs.new_read_id(ReadOwner::Request), bytes, reads)
    }

    /// Reads whole batches from memory, or starts a disk read whose result goes to `request.owner`.
    #[inline]
    pub fn read(&mut self, id: PartitionId, request: ReadRequest, actions: &mut Vec<Action>) -> Read {
        match self.logs.read(id, request, actions) {
            Read::OutOfRange => self.read_remote(id, request, false, actions).0,
            read => read,
        }
    }

    /// Like [`Self::read`], but also finds the aborted transactions that overlap the batches. They are returned here, or
    /// as part of a pending read's result. `request.end` must not exceed the last stable offset.
    #[inline]
    pub fn read_committed(
        &mut self,
        id: PartitionId,
        request: ReadRequest,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        match self.logs.read_committed(id, request, actions) {
            (Read::OutOfRange, _) => self.read_remote(id, request, true, actions),
            read => read,
        }
    }

    /// Serves a read that is out of the local log's range.
    #[cold]
    fn read_remote(
        &mut self,
        id: PartitionId,
        request: ReadRequest,
        is_read_committed: bool,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        let log = self.logs.partition(id);
        if !log.is_remote_only(request.from) {
            return (Read::OutOfRange, Vec::new());
        }

        // A leader knows of every upload, so it has lost the segments between the two tiers.
        if self.is_leader(id) && log.remote().is_some_and(|remote| request.from.0 >= remote.end()) {
            let request = ReadRequest { from: log.log_start(), ..request };
            return match is_read_committed {
                true => self.logs.read_committed(id, request, actions),
                false => (self.logs.read(id, request, actions), Vec::new()),
            };
        }
        self.replicas.tiering().read(self.logs, id, request, is_read_committed, actions)
    }

    /// Finds a record by timestamp below the high watermark. The result of a pending lookup goes to `owner`.
    pub fn lookup_timestamp(
        &mut self,
        id: PartitionId,
        owner: ReadOwner,
        target: TimestampTarget,
        actions: &mut Vec<Action>,
    ) -> Lookup {
        if self.logs.partition(id).is_tiered() {
            return self.replicas.tiering().lookup(self.logs, id, owner, target);
        }
        let end = high_watermark(self.logs.partition(id));
        self.logs.lookup_timestamp(id, owner, target, end, actions)
    }

    /// Sets the [retention floor](ReplicaHandle::retention_floor) of a schedule's replica.
    pub fn set_retention_floor(&mut self, id: PartitionId, offset: Offset) {
        self.logs.set_retention_floor(id, offset);
    }

    /// Starts moving a replica to the log directory with this number, and cancels any earlier move of it (KIP-113).
    pub fn move_replica(&mut self, id: PartitionId, log_dir: u8) {
        assert!(!self.replicas.is_in_offline_dir(id), "a placeholder has no files");
        self.logs.move_replica(id, log_dir);
    }

    /// Iterates over the moves in progress.
    pub fn future_replicas(&self) -> impl Iterator<Item = FutureReplica> {
        self.logs.future_replicas()
    }

    /// Returns whether the writes up to `ack` have reached their durability level on this broker.
    #[inline]
    pub fn is_durable(&self, ack: AckPoint) -> bool {
        self.logs.reached(ack)
    }

    /// Returns whether a write is committed. Its partition may since have been removed, or have lost the leadership.
    #[inline]
    pub fn commit_status(&self, point: CommitPoint) -> Commit {
        self.replicas.commit_status(self.logs, point)
    }
}

/// Back-pressure and accounting.
impl Partitions<'_> {
    /// Returns whether a batch of `bytes` can be appended now; otherwise the caller waits. A full disk does not block:
    /// the append fails instead.
    #[inline]
    pub fn has_capacity(&mut self, bytes: usize) -> bool {
        self.logs.has_capacity(bytes)
    }

    /// Like [`Self::has_capacity`], but a producer's batch also needs some [budget](Self::recompression_budget).
    #[inline]
    pub fn can_accept(&mut self, bytes: usize) -> bool {
        self.logs.can_accept(bytes)
    }

    /// Returns the bytes that may still be recompressed in this iteration of the event loop.
    #[inline]
    pub fn recompression_budget(&self) -> usize {
        self.logs.recompression.remaining()
    }

    /// Charges `bytes` to the recompression budget.
    #[inline]
    pub fn charge_recompression(&mut self, bytes: usize) {
        self.logs.recompression.charge(bytes);
    }

    /// Holds `frame`, and with it the node's frame memory, while this shard has too many unflushed bytes.
    pub fn hold_until_flushed(&mut self, frame: &Bytes) {
        self.logs.hold_until_flushed(frame);
    }

    /// Records that a produced batch was refused with the retriable error `code`, so that the batches pipelined after it
    /// are refused until it is sent again. The partition need not exist yet.
    pub fn record_refusal(
        &mut self,
        now: Now,
        topic: RefusedTopic,
        index: i32,
        batch: &RecordBatch<'_>,
        code: ErrorCode,
    ) {
        self.logs.record_refusal(now, topic, index, batch, code);
    }

    /// Counts a failed produce request, and its size if that was the reason.
    pub fn record_rejected_produce(&mut self, topic: TopicId, index: i32, oversized_bytes: usize) {
        self.logs.record_rejected_produce(topic, index, oversized_bytes);
    }

    /// Returns the counters of conditional produce.
    pub fn conditional_counts(&mut self) -> &mut ConditionalCounts {
        self.logs.conditional_counts()
    }

    /// Returns the counters of warnings about raised producer epochs.
    pub fn epoch_bump_counts(&mut self) -> &mut EpochBumpCounts {
        self.logs.epoch_bump_counts()
    }

    /// Returns the shard's proposals for `corelog.key.partitioner`.
    #[inline]
    pub fn partitioner_changes(&mut self) -> &mut PartitionerChanges {
        &mut self.replicas.partitioner_changes
    }

    /// Counts the validation failures of a produced batch.
    pub fn record_invalid(&mut self, invalid: &InvalidRecords) {
        self.logs.record_invalid(invalid);
    }

    /// Returns the last measurement of the file system that holds log directory `number` of `log_dir_count`.
    pub fn volume(&self, number: usize, log_dir_count: usize) -> Option<Volume> {
        if log_dir_count == 1 { self.logs.volume() } else { self.logs.log_dirs.volumes.get(number).copied() }
    }

    /// Returns whether `volume` has so little free space that the shard refuses records, or is about to.
    pub fn is_full(&self, volume: Volume) -> bool {
        self.logs.is_disk_low() && self.logs.log_dirs.volumes.iter().all(|other| other.free_bytes >= volume.free_bytes)
    }

    /// Returns whether the shard is shutting down. Nothing may be written any more.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.logs.is_stopping()
    }
}

/// For the shard's event loop.
impl Partitions<'_> {
    /// Borrows the replica manager together with the state that it operates on.
    #[inline]
    pub fn replication<'s>(
        &'s mut self,
        now: Now,
        topology: ShardTopology,
        metadata: &'s Metadata,
        config: &'s BrokerConfig,
        actions: &'s mut Vec<Action>,
    ) -> (&'s mut Replicas, ReplicaContext<'s>) {
        (self.replicas, ReplicaContext::new(now, topology, self.logs, metadata, config, actions))
    }

    /// Sends the calls for the repair of corrupt replicas that [`Replicas::poll`] has prepared.
    #[inline]
    pub fn send_replica_checks(&mut self, calls: &mut PartitionRpc) {
        self.replicas.send_checks(self.logs, calls);
    }

    /// See [`Replicas::is_replicating`].
    #[inline]
    pub fn is_replicating(&self) -> bool {
        self.replicas.is_replicating()
    }

    /// Returns whether the shard or its cluster uses tiered storage.
    #[inline]
    pub fn has_tiering(&self) -> bool {
        self.replicas.tiering_deadline().is_some()
    }

    /// Returns the partitions whose role changed since the last call, each with whether it gained or lost leadership.
    #[inline]
    pub fn take_role_changes(&mut self) -> Vec<(PartitionId, bool)> {
        self.replicas.take_role_changes()
    }

    /// Returns whether [`Self::take_events`] would return any event.
    #[inline]
    pub fn has_events(&self) -> bool {
        self.logs.has_events()
    }

    /// Takes the events since the last call.
    #[inline]
    pub fn take_events(&mut self) -> LogEvents {
        self.logs.take_events()
    }

    /// Recycles the allocations of the value that [`Self::take_events`] returned.
    #[inline]
    pub fn recycle_events(&mut self, events: LogEvents) {
        self.logs.recycle_events(events);
    }

    /// Starts writing back all records for a clean shutdown.
    pub fn begin_stop(&mut self, now: Now, actions: &mut Vec<Action>) {
        self.logs.begin_stop();
        self.logs.poll(now, actions);
    }

    /// Returns whether the shutdown of the logs is complete.
    pub fn is_stopped(&self) -> bool {
        self.logs.is_stopped()
    }

    /// See [`LogStore::awaits_space`].
    pub fn awaits_space(&self) -> bool {
        self.logs.awaits_space()
    }
}
