//! Helpers for handlers whose requests name partitions on several shards.
//!
//! The same handler runs on every shard involved and processes the local partitions. On the origin shard it then waits
//! for the owners of the others. In a sub-request it returns its results with their indices in the request.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::ShardId;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{PartitionAssignment, TopicImage};
use corelog_partition::PartitionId;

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

/// Locates this node's replica, whatever its role and progress.
pub(crate) fn locate_any_replica(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> Location {
    locate(cx, topic, assignment, assignment.replicas.contains(&BrokerId(cx.config.node_id)), |_| true)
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
        _ if cx.topology.owns(topic.id(), index) => Location::NotLeader,
        _ => Location::Remote(cx.topology.owner(topic.id(), index)),
    }
}

/// Returns the leader's id, or -1, and its epoch, for a client that asked the wrong broker (KIP-951).
pub(crate) fn leader_hint(assignment: &PartitionAssignment) -> (i32, i32) {
    (assignment.leader.map_or(-1, |leader| leader.0), assignment.leader_epoch.0)
}

/// Per-partition results in request order, gathered from several shards.
#[derive(Debug)]
pub(crate) struct PerPartition<R> {
    is_subrequest: bool,
    topics: Vec<(String, Range<usize>)>,
    results: Vec<R>,
    /// Location of each partition; `None` if it does not exist.
    locations: Vec<Option<Location>>,
    pending_shards: Vec<ShardId>,
}

impl<R> PerPartition<R> {
    /// Creates an empty collection with the given capacities.
    pub(crate) fn new(is_subrequest: bool, topics: usize, partitions: usize) -> Self {
        Self {
            is_subrequest,
            topics: Vec::with_capacity(topics),
            results: Vec::with_capacity(partitions),
            locations: Vec::with_capacity(partitions),
            pending_shards: Vec::new(),
        }
    }

    /// Appends a partition. For a remote partition, `result` is a placeholder.
    pub(crate) fn push(&mut self, location: Option<Location>, result: R) {
        if let Some(Location::Remote(shard)) = location
            && !self.is_subrequest
            && !self.pending_shards.contains(&shard)
        {
            self.pending_shards.push(shard);
        }
        self.locations.push(location);
        self.results.push(result);
    }

    pub(crate) fn len(&self) -> usize {
        self.results.len()
    }

    /// Assigns the partitions pushed since the previous call to the topic `name`.
    pub(crate) fn end_topic(&mut self, name: &str) {
        let first = self.topics.last().map_or(0, |(_, range)| range.end);
        self.topics.push((name.to_string(), first..self.results.len()));
    }

    /// Returns the shards that have not responded.
    pub(crate) fn pending_shards(&self) -> &[ShardId] {
        &self.pending_shards
    }

    pub(crate) fn result_mut(&mut self, entry: usize) -> &mut R {
        &mut self.results[entry]
    }

    pub(crate) fn results_mut(&mut self) -> &mut [R] {
        &mut self.results
    }

    /// Merges the results of another shard. `mark_missing` sets the result of partitions that it omitted because their
    /// topic was deleted.
    pub(crate) fn merge(&mut self, from: ShardId, results: Vec<(usize, R)>, mark_missing: impl Fn(&mut R)) {
        self.pending_shards.retain(|shard| *shard != from);
        let remote = self
            .locations
            .iter()
            .zip(&mut self.results)
            .filter(|(location, _)| **location == Some(Location::Remote(from)));
        remote.for_each(|(_, result)| mark_missing(result));
        for (entry, result) in results {
            if self.locations[entry] == Some(Location::Remote(from)) {
                self.results[entry] = result;
            }
        }
    }

    /// Returns all results or, for a sub-request, `Err` with the local results and their indices.
    pub(crate) fn finish(self) -> Result<ByTopic<R>, Vec<(usize, R)>> {
        if !self.is_subrequest {
            return Ok(ByTopic { topics: self.topics, results: self.results });
        }
        let all = self.results.into_iter().enumerate().zip(self.locations);
        Err(all
            .filter(|(_, location)| !matches!(location, Some(Location::Remote(_))))
            .map(|(result, _)| result)
            .collect())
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
