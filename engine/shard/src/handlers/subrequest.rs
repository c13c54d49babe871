//! Scatter-gather in handlers whose requests name partitions, groups or transactional ids on several shards.
//!
//! The same handler runs on every shard involved and processes the local entries. On the origin shard it then waits
//! for the owners of the others. In a sub-request it returns its results with their indices in the request.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::ShardId;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{PartitionAssignment, TopicImage};
use corelog_partition::PartitionId;
use corelog_wire::error_code::ErrorCode;

use super::gather::Collector;
use crate::context::Context;

/// The location of a partition relative to this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// On this shard.
    Local(PartitionId),
    /// On another shard of this node.
    Remote(ShardId),
    /// Not served by this broker.
    NotLeader,
}

/// Locates a partition's leader.
#[inline]
pub(crate) fn locate_partition(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> Location {
    let is_leader = assignment.leader == Some(BrokerId(cx.config.node_id));
    locate(cx, topic, assignment, is_leader, |id| cx.partitions.is_leader(id))
}

/// Locates a replica that has every committed record: the leader, or a member of the ISR or ELR (KIP-392).
#[inline]
pub(crate) fn locate_replica(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> Location {
    let node = BrokerId(cx.config.node_id);
    let is_complete = assignment.isr.contains(&node) || assignment.elr.contains(&node);
    locate(cx, topic, assignment, is_complete, |id| cx.partitions.is_online(id))
}

/// Locates this node's replica, whatever its role and progress, unless it needs an offline log directory.
pub(crate) fn locate_any_replica(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> Location {
    let is_assigned = assignment.replicas.contains(&BrokerId(cx.config.node_id));
    let is_usable = |id| cx.owns(topic, assignment.index.0) && !cx.partitions.replica(id).is_in_offline_dir();
    locate(cx, topic, assignment, is_assigned, is_usable)
}

#[inline]
fn locate(
    cx: &Context<'_>,
    topic: &TopicImage,
    assignment: &PartitionAssignment,
    is_on_this_node: bool,
    is_usable: impl Fn(PartitionId) -> bool,
) -> Location {
    let index = assignment.index.0;
    match cx.partitions.find(topic.id(), index) {
        _ if !is_on_this_node => Location::NotLeader,
        Some(id) if is_usable(id) => Location::Local(id),
        _ => match cx.owner(topic, assignment) {
            owner if owner == cx.topology.shard_id => Location::NotLeader,
            owner => Location::Remote(owner),
        },
    }
}

/// Returns the error for a request that only the leader serves. As in Kafka, a replica in an offline log directory gives
/// `KAFKA_STORAGE_ERROR`, and a follower first checks the client's leader epoch, unless that is -1.
#[cold]
pub(crate) fn not_leader_error(
    cx: &Context<'_>,
    topic: &TopicImage,
    assignment: &PartitionAssignment,
    client_epoch: i32,
) -> ErrorCode {
    let node = BrokerId(cx.config.node_id);
    let offline = cx.config.log_dirs.offline_replicas.get(&(topic.id(), assignment.index.0));
    let is_follower = assignment.replicas.contains(&node);
    if offline.is_some_and(|identity| assignment.has_replica(node, *identity)) {
        ErrorCode::KAFKA_STORAGE_ERROR
    } else if !is_follower || client_epoch == -1 || client_epoch == assignment.leader_epoch.0 {
        ErrorCode::NOT_LEADER_OR_FOLLOWER
    } else if client_epoch < assignment.leader_epoch.0 {
        ErrorCode::FENCED_LEADER_EPOCH
    } else {
        ErrorCode::UNKNOWN_LEADER_EPOCH
    }
}

/// Returns the leader's id, or -1, and its epoch, for a client that asked the wrong broker (KIP-951).
pub(crate) fn leader_hint(assignment: &PartitionAssignment) -> (i32, i32) {
    (assignment.leader.map_or(-1, |leader| leader.0), assignment.leader_epoch.0)
}

/// The results of a request's entries in request order, gathered from several shards.
#[derive(Debug)]
pub(crate) struct ShardResults<R> {
    is_subrequest: bool,
    results: Vec<R>,
    /// Parallel to `results`: the other shard that supplies the result, or `None` if this shard does.
    owners: Vec<Option<ShardId>>,
    pending_shards: Vec<ShardId>,
}

impl<R> ShardResults<R> {
    /// Creates an empty collection with capacity for `entries`.
    pub(crate) fn new(is_subrequest: bool, entries: usize) -> Self {
        Self {
            is_subrequest,
            results: Vec::with_capacity(entries),
            owners: Vec::with_capacity(entries),
            pending_shards: Vec::new(),
        }
    }

    /// Appends a group or transactional id. `result` receives its partition of the internal topic, or the error to
    /// report unless another shard supplies a result.
    pub(crate) fn push(&mut self, found: Result<i32, LocateError>, result: impl FnOnce(Result<i32, ErrorCode>) -> R) {
        match found {
            Ok(index) => self.push_entry(None, result(Ok(index))),
            Err(LocateError::OtherShard(shard)) => {
                self.push_entry(Some(shard), result(Err(ErrorCode::NOT_COORDINATOR)))
            }
            // A sub-request also returns these errors to the origin.
            Err(LocateError::Rejected(error)) => self.push_entry(None, result(Err(error))),
        }
    }

    /// Appends an entry. If it has a `remote_owner`, `result` is a placeholder.
    fn push_entry(&mut self, remote_owner: Option<ShardId>, result: R) {
        // Only the origin sends sub-requests.
        if let Some(shard) = remote_owner
            && !self.is_subrequest
            && !self.pending_shards.contains(&shard)
        {
            self.pending_shards.push(shard);
        }
        self.owners.push(remote_owner);
        self.results.push(result);
    }

    pub(crate) fn len(&self) -> usize {
        self.results.len()
    }

    pub(crate) fn result_mut(&mut self, entry: usize) -> &mut R {
        &mut self.results[entry]
    }
}

impl<R> Collector for ShardResults<R> {
    /// Each result with the index of its entry.
    type Part = Vec<(usize, R)>;
    type Whole = Vec<R>;

    fn pending_shards(&self) -> &[ShardId] {
        &self.pending_shards
    }

    fn merge(&mut self, from: ShardId, results: Vec<(usize, R)>) {
        self.pending_shards.retain(|shard| *shard != from);
        for (entry, result) in results {
            // After a metadata change, a shard may report on an entry that was not routed to it.
            if self.owners.get(entry) == Some(&Some(from)) {
                self.results[entry] = result;
            }
        }
    }

    fn finish(self) -> Result<Vec<R>, Vec<(usize, R)>> {
        if !self.is_subrequest {
            return Ok(self.results);
        }

        let mut local = Vec::new();
        for (entry, result) in self.results.into_iter().enumerate() {
            if self.owners[entry].is_none() {
                local.push((entry, result));
            }
        }
        Err(local)
    }
}

/// [`ShardResults`] whose entries are partitions, grouped by topic.
#[derive(Debug)]
pub(crate) struct PerPartition<R> {
    /// The name and the entries of each topic.
    topics: Vec<(String, Range<usize>)>,
    partitions: ShardResults<R>,
    mark_missing: fn(&mut R),
}

impl<R> PerPartition<R> {
    /// Creates an empty collection with the given capacities. `mark_missing` sets the result of a partition that its
    /// shard omitted because another shard now owns it.
    pub(crate) fn new(is_subrequest: bool, topics: usize, partitions: usize, mark_missing: fn(&mut R)) -> Self {
        let partitions = ShardResults::new(is_subrequest, partitions);
        Self { topics: Vec::with_capacity(topics), partitions, mark_missing }
    }

    /// Appends a partition. `location` is `None` if it does not exist. For a remote one, `result` is a placeholder.
    pub(crate) fn push(&mut self, location: Option<Location>, result: R) {
        let remote_owner = match location {
            Some(Location::Remote(shard)) => Some(shard),
            Some(Location::Local(_) | Location::NotLeader) | None => None,
        };
        self.partitions.push_entry(remote_owner, result);
    }

    pub(crate) fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Assigns the partitions pushed since the previous call to the topic `name`.
    pub(crate) fn end_topic(&mut self, name: &str) {
        let first = self.topics.last().map_or(0, |(_, range)| range.end);
        self.topics.push((name.to_string(), first..self.len()));
    }

    pub(crate) fn result_mut(&mut self, entry: usize) -> &mut R {
        self.partitions.result_mut(entry)
    }

    pub(crate) fn results_mut(&mut self) -> &mut [R] {
        &mut self.partitions.results
    }
}

impl<R> Collector for PerPartition<R> {
    /// Each result with the index of its entry.
    type Part = Vec<(usize, R)>;
    type Whole = ByTopic<R>;

    fn pending_shards(&self) -> &[ShardId] {
        self.partitions.pending_shards()
    }

    fn merge(&mut self, from: ShardId, results: Vec<(usize, R)>) {
        for (owner, result) in self.partitions.owners.iter().zip(&mut self.partitions.results) {
            if *owner == Some(from) {
                (self.mark_missing)(result);
            }
        }
        self.partitions.merge(from, results);
    }

    fn finish(self) -> Result<ByTopic<R>, Vec<(usize, R)>> {
        Ok(ByTopic { topics: self.topics, results: self.partitions.finish()? })
    }
}

/// Complete results, grouped by topic.
#[derive(Debug)]
pub(crate) struct ByTopic<R> {
    topics: Vec<(String, Range<usize>)>,
    results: Vec<R>,
}

impl<R> ByTopic<R> {
    /// Iterates over the topics in request order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &[R])> {
        self.topics.iter().map(|(name, range)| (name.as_str(), &self.results[range.clone()]))
    }
}

/// One result of every shard, for a request that names no owners.
#[derive(Debug)]
pub(crate) struct PerShard<R> {
    is_subrequest: bool,
    /// The local result, and then the others in their order of arrival.
    results: Vec<R>,
    pending_shards: Vec<ShardId>,
}

impl<R> PerShard<R> {
    /// Starts with the result of this shard.
    pub(crate) fn new(cx: &Context<'_>, is_subrequest: bool, local: R) -> Self {
        // Only the origin sends sub-requests.
        let pending_shards = if is_subrequest { Vec::new() } else { cx.topology.others().collect() };
        Self { is_subrequest, results: vec![local], pending_shards }
    }
}

impl<R> Collector for PerShard<R> {
    type Part = R;
    type Whole = Vec<R>;

    fn pending_shards(&self) -> &[ShardId] {
        &self.pending_shards
    }

    fn merge(&mut self, from: ShardId, result: R) {
        self.pending_shards.retain(|shard| *shard != from);
        self.results.push(result);
    }

    fn finish(mut self) -> Result<Vec<R>, R> {
        if self.is_subrequest { Err(self.results.swap_remove(0)) } else { Ok(self.results) }
    }
}

/// Joins the lists of all shards, or returns the first error among them.
pub(crate) fn join_lists<T>(lists: Vec<Result<Vec<T>, ErrorCode>>) -> Result<Vec<T>, ErrorCode> {
    let mut joined = Vec::new();
    for list in lists {
        joined.extend(list?);
    }
    Ok(joined)
}
