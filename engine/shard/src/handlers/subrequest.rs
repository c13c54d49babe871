//! Helpers for handlers whose requests name partitions on several shards.
//!
//! The same handler runs on every shard involved and processes the local partitions. On the origin shard it then waits
//! for the owners of the others. In a sub-request it returns the local results with their indices in the request; the
//! origin reports all other errors.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_replication::metadata::{PartitionAssignment, TopicImage};

use crate::context::Context;
use crate::storage::PartitionId;
use crate::types::ShardId;

/// The location of a partition relative to this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// On this shard.
    Local(PartitionId),
    /// On another shard of this node.
    Remote(ShardId),
    /// Led by another broker.
    NotLeader,
}

/// Locates a partition.
pub(crate) fn locate_partition(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> Location {
    let index = assignment.index.0;
    match cx.logs.find(topic.id(), index) {
        Some(id) => Location::Local(id),
        None if assignment.leader.is_none_or(|id| id.0 != cx.config.node_id) || cx.topology.owns(topic.id(), index) => {
            Location::NotLeader
        }
        None => Location::Remote(cx.topology.owner(topic.id(), index)),
    }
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
            self.results[entry] = result;
        }
    }

    /// Returns all results or, for a sub-request, `Err` with the local results and their indices.
    pub(crate) fn finish(self) -> Result<ByTopic<R>, Vec<(usize, R)>> {
        if !self.is_subrequest {
            return Ok(ByTopic { topics: self.topics, results: self.results });
        }
        let all = self.results.into_iter().enumerate().zip(self.locations);
        Err(all
            .filter(|(_, location)| matches!(location, Some(Location::Local(_))))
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
