//! Builds a shard's metrics snapshot.
//!
//! Partitions are collected in chunks to keep event loop iterations short. They may be created or deleted between chunks.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_replication::ids::PartitionIndex;

use super::Shard;
use crate::metrics::{
    GroupSnapshot, MetricsSnapshot, NodeStats, PartitionCounts, PartitionStats, ServerStats, TopicStats,
};
use crate::partition::replica;

const PARTITIONS_PER_CALL: usize = 1_024;
const GROUPS_MAX: usize = 1_000;
/// Limit on committed offsets in a snapshot, over all groups.
const COMMITTED_MAX: usize = 5_000;
/// Groups with longer ids are omitted, because the id is repeated as a label on every offset.
const GROUP_NAME_BYTES_MAX: usize = 256;

impl Shard {
    /// Takes a snapshot without topic and partition metrics; [`Self::collect_partition_stats`] adds those.
    pub fn metrics(&self) -> MetricsSnapshot {
        let mut metrics = MetricsSnapshot {
            requests: self.server.requests().clone(),
            server: self.server_stats(),
            replication: self.replicas.stats(&self.logs),
            logs: self.logs().stats(),
            commits: self.logs().commits().clone(),
            total: self.logs().counts().removed,
            cleaner: self.logs().cleaner_stats(),
            ..MetricsSnapshot::default()
        };
        self.collect_group_stats(&mut metrics);
        metrics.share = self.services.shares.counts();
        metrics.share_sessions = self.services.share_sessions.len() as u64;
        let shares = self.services.shares.stats(&self.logs).filter(|it| it.group.len() <= GROUP_NAME_BYTES_MAX);
        metrics.share_partitions = shares.take(COMMITTED_MAX).collect();
        if self.topology().is_metadata_shard() {
            let image = self.metadata().image();
            metrics.node = Some(NodeStats {
                is_standalone: self.config.cluster.is_none(),
                topics: image.topics().count() as u64,
                partitions: image.topics().map(|topic| topic.partitions().len() as u64).sum(),
                brokers: image.brokers().len() as u64,
                metadata_offset: image.offset().0,
            });
        }
        metrics
    }

    /// Returns the connection and request gauges.
    pub fn server_stats(&self) -> ServerStats {
        self.server.stats()
    }

    fn collect_group_stats(&self, metrics: &mut MetricsSnapshot) {
        let mut remaining = COMMITTED_MAX;
        for stats in self.groups() {
            metrics.group_count += 1;
            let is_long = stats.group().len() > GROUP_NAME_BYTES_MAX;
            if remaining == 0 || is_long || metrics.groups.len() == GROUPS_MAX {
                continue;
            }
            let committed = stats.offsets().take(remaining);
            let committed: Vec<_> = committed.map(|it| (String::from(it.topic), it.partition, it.offset)).collect();
            remaining -= committed.len();
            let (group, members) = (String::from(stats.group()), stats.members() as u64);
            metrics.groups.push(GroupSnapshot {
                group,
                group_type: stats.group_type(),
                state: stats.state(),
                epoch: stats.epoch(),
                members,
                committed,
            });
        }
    }

    /// Adds one chunk of partitions, starting at cursor `from`. Returns the next cursor, or `None` when done.
    ///
    /// Partitions beyond `partitions_max` only contribute to the totals.
    pub fn collect_partition_stats(
        &self,
        from: usize,
        partitions_max: usize,
        metrics: &mut MetricsSnapshot,
    ) -> Option<usize> {
        let (partitions, next) = self.logs().page(from, PARTITIONS_PER_CALL);
        for partition in partitions {
            let is_new = metrics.topics.last().is_none_or(|topic| topic.id != partition.topic_id);
            if is_new {
                let (id, name) = (partition.topic_id, partition.topic.clone());
                metrics.topics.push(TopicStats { id, name, partitions: 0, counts: PartitionCounts::default() });
            }
            let topic = metrics.topics.last_mut().expect("topic was pushed above");
            let is_leader = self.replicas.is_leader(partition.id);
            topic.partitions += u64::from(is_leader);
            topic.counts.add(&partition.counts);
            metrics.total.add(&partition.counts);
            metrics.partition_count += 1;
            if metrics.partitions.len() < partitions_max {
                let state = self.metadata().image().partition(partition.topic_id, PartitionIndex(partition.index));
                metrics.partitions.push(PartitionStats {
                    topic: metrics.topics.len() - 1,
                    index: partition.index,
                    bytes: partition.size_bytes(),
                    segments: partition.segments.len() as u64,
                    log_start_offset: partition.log_start,
                    log_end_offset: partition.log_end,
                    high_watermark: replica::high_watermark(partition),
                    last_stable_offset: replica::last_stable_offset(partition),
                    open_transactions: u32::try_from(partition.producers.open_transactions()).unwrap_or(u32::MAX),
                    is_leader,
                    is_in_sync: state.is_some_and(|state| state.isr.contains(&self.node)),
                });
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::testing::TestBroker;

    /// Returns a complete snapshot and the number of chunks it took.
    fn all(host: &TestBroker, partitions_max: usize) -> (MetricsSnapshot, usize) {
        let mut metrics = host.shard().metrics();
        let (mut from, mut calls) = (Some(0), 0);
        while let Some(cursor) = from {
            from = host.shard().collect_partition_stats(cursor, partitions_max, &mut metrics);
            calls += 1;
        }
        (metrics, calls)
    }

    #[test]
    fn partitions_are_chunked_and_totals_survive_deletion() {
        let mut host = TestBroker::new();
        let partitions = PARTITIONS_PER_CALL as i32 + 100;
        let gone = host.create_topic("gone", 2, &[]);
        let stays = host.create_topic("stays", partitions, &[]);
        host.logs().record_rejected_produce(gone, 1);
        host.logs().record_rejected_produce(stays, 0);
        host.logs().record_rejected_produce(stays, partitions - 1);
        let (metrics, calls) = all(&host, 10);
        assert_eq!((calls, metrics.partition_count, metrics.partitions.len()), (2, partitions as u64 + 2, 10));
        let topic = |name| metrics.topics.iter().find(|topic| topic.name == name).unwrap();
        assert_eq!(
            (metrics.topics.len(), topic("stays").partitions, topic("gone").partitions),
            (2, partitions as u64, 2)
        );
        assert_eq!((topic("stays").counts.failed_produce_requests, metrics.total.failed_produce_requests), (2, 3));
        assert_eq!(metrics.node.map(|node| (node.topics, node.partitions)), Some((2, partitions as u64 + 2)));
        host.delete_topic("gone");
        let (metrics, _) = all(&host, usize::MAX);
        assert_eq!((metrics.topics.len(), metrics.partitions.len()), (1, partitions as usize));
        assert_eq!(metrics.total.failed_produce_requests, 3, "totals are monotonic");
        let last = metrics.partitions.last().unwrap();
        assert_eq!((last.topic, last.index, last.segments, last.bytes), (0, partitions - 1, 1, 0));
    }
}
