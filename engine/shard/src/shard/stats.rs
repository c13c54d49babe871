//! Builds a shard's metrics snapshot.
//!
//! Partitions are collected in chunks to keep event loop iterations short. They may be created or deleted between chunks.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;

use corelog_base::metrics::{
    CommittedStats, GROUP_LABEL_BYTES_MAX, GroupSnapshot, MetricsSnapshot, NodeStats, PartitionCounts, PartitionStats,
    ServerStats, ShareProgress, TopicStats,
};
use corelog_base::metrics::{LoadSource, ReplicationStats};
use corelog_base::types::{Now, Offset};
use corelog_metadata::ids::{PartitionIndex, TopicId};
use corelog_partition::lag_round::LagKey;
use corelog_partition::rpc::Call;
use corelog_partition::{ReplicaHandle, high_watermark, last_stable_offset};
use corelog_storage::log::partition_log::PartitionLog;

use super::{CommittedOffset, GroupStats, Shard};

const PARTITIONS_PER_CALL: usize = 1_024;
const SHARE_PARTITIONS_MAX: usize = 5_000;
/// Time beyond `transaction.max.timeout.ms` after which a transaction is late, as in KIP-664.
const LATE_TRANSACTION_MARGIN_MS: i64 = 300_000;

impl Shard {
    /// Sets the source of the load samples that DescribeCluster returns.
    pub fn set_load_source(&mut self, source: Arc<dyn LoadSource>) {
        self.services.load = Some(source);
    }

    /// Sets the time of the next snapshot. If that `includes_lag`, starts to ask the leaders of partitions for it;
    /// [`Self::poll`] does the work.
    pub fn prepare_metrics(&mut self, now: Now, includes_lag: bool) {
        self.scraped_at = now;
        if !includes_lag || self.shutdown.has_begun() || !self.services.lag_round.is_complete() {
            return;
        }

        let image = self.metadata.image();
        let mut calls = VecDeque::new();
        let mut remote = BTreeSet::new();
        let mut add = |group: &Arc<str>, topic: TopicId, partition, offset| {
            let Some(state) = image.partition(topic, PartitionIndex(partition)) else { return };

            // Only an in-sync replica knows the high watermark. These calls go first, because they need no reads.
            if !state.isr.contains(&self.node) && remote.insert((topic, partition)) {
                calls.push_front((LagKey { group: None, topic, partition }, Call::LogBounds));
            }
            calls.push_back((LagKey { group: Some(Arc::clone(group)), topic, partition }, Call::TimeLag(offset)));
        };

        for group in self.groups() {
            let id = group.group().into();
            for (committed, topic) in self.offsets_with_topic_ids(group) {
                if let Some(topic) = topic {
                    add(&id, topic, committed.partition, committed.offset);
                }
            }
        }
        for (key, progress) in self.services.share_coordinator.progress() {
            add(&key.group.as_str().into(), TopicId(key.topic_id), key.partition, progress.start);
        }
        self.services.lag_round.start(now.monotonic, calls);
    }

    /// Iterates over a group's offsets, each with the id of its topic if that exists.
    fn offsets_with_topic_ids<'a>(
        &'a self,
        group: GroupStats<'a>,
    ) -> impl Iterator<Item = (CommittedOffset<'a>, Option<TopicId>)> {
        let image = self.metadata.image();
        let mut topic = image.topics().next();
        group.offsets().map(move |committed| {
            // Consecutive offsets mostly belong to the same topic.
            topic = topic.filter(|it| it.name() == committed.topic).or_else(|| image.topic_by_name(committed.topic));
            (committed, topic.map(|it| it.id()))
        })
    }

    /// Returns whether [`Self::prepare_metrics`] is still in progress. That lasts at most 300 ms.
    pub fn is_preparing_metrics(&self) -> bool {
        self.services.lag_round.is_awaited()
    }

    /// Takes a snapshot without topic and partition metrics; [`Self::collect_partition_stats`] adds those.
    pub fn metrics(&self) -> MetricsSnapshot {
        let mut metrics = MetricsSnapshot {
            requests: self.services.requests.clone(),
            server: self.server_stats(),
            replication: ReplicationStats {
                offline_log_dirs: if self.topology.is_metadata_shard() {
                    self.config.log_dirs.offline.iter().count() as u64
                } else {
                    0
                },
                load: self.balance.load,
                ..self.replicas.stats(&self.logs)
            },
            tiering: self.replicas.tiering_stats(&self.logs),
            logs: self.logs().stats(),
            commits: self.logs().commits().clone(),
            total: self.logs().counts().removed,
            cleaner: self.logs().cleaner_stats(),
            ..MetricsSnapshot::default()
        };
        self.quotas.collect_stats(self.scraped_at.monotonic, &mut metrics);
        self.collect_group_stats(&mut metrics);
        self.collect_share_stats(&mut metrics);
        self.collect_schedule_stats(&mut metrics);
        if self.topology.is_metadata_shard() {
            self.collect_node_stats(&mut metrics);
        }
        metrics
    }

    fn collect_share_stats(&self, metrics: &mut MetricsSnapshot) {
        metrics.share = self.services.shares.counts();
        metrics.share_requests = self.services.share_requests;
        metrics.share_sessions = self.services.share_sessions.len() as u64;
        for (id, counts) in &self.services.share_topics {
            if let Some(topic) = self.metadata.image().topic_by_id(*id) {
                metrics.share_topics.push((topic.name().into(), *counts));
            }
        }

        let shares = self.services.shares.stats(|id| ReplicaHandle::new(self.logs.partition(id), &self.replicas));
        let listed = shares.filter(|share| share.group.len() <= GROUP_LABEL_BYTES_MAX);
        metrics.share_partitions = listed.take(SHARE_PARTITIONS_MAX).collect();

        for (key, progress) in self.services.share_coordinator.progress() {
            let Some(topic) = self.metadata.image().topic_by_id(TopicId(key.topic_id)) else { continue };
            let group = key.group.clone();
            metrics.share_progress.push(ShareProgress {
                group,
                topic: topic.name().into(),
                partition: key.partition,
                finished: progress.end,
                lag_ms: self.services.lag_round.time_lag_ms(&key.group.as_str().into(), topic.id(), key.partition),
            });
        }
    }

    fn collect_schedule_stats(&self, metrics: &mut MetricsSnapshot) {
        let replica = |id| self.logs.exists(id).then(|| ReplicaHandle::new(self.logs.partition(id), &self.replicas));
        metrics.schedules = self.services.schedules.stats(self.scraped_at.wall_ms, replica);
    }

    fn collect_node_stats(&self, metrics: &mut MetricsSnapshot) {
        let image = self.metadata.image();
        metrics.node = Some(NodeStats {
            node_id: self.node.0,
            topics: image.topics().count() as u64,
            partitions: image.topics().map(|topic| topic.partitions().len() as u64).sum(),
            metadata_offset: image.offset().0,
        });
    }

    /// Returns the bytes of unsent responses that count against the read memory. Each counts in full until its
    /// connection has drained, so the reactor must close stalled connections when they approach the limit.
    pub fn unsent_bytes(&self) -> usize {
        self.server.unsent_bytes()
    }

    /// Returns the number of corrupt replicas that wait for their repair.
    pub fn corrupt_replicas(&self) -> usize {
        self.replicas.corrupt_replicas()
    }

    /// Returns the connection and request gauges.
    pub fn server_stats(&self) -> ServerStats {
        self.server.stats()
    }

    /// The number of groups is not limited, since any may be the one that falls behind.
    fn collect_group_stats(&self, metrics: &mut MetricsSnapshot) {
        metrics.group_count = self.groups().count() as u64;
        let round = &self.services.lag_round;
        for stats in self.groups() {
            let id = stats.group().into();
            let committed = self.offsets_with_topic_ids(stats).map(|(it, topic)| CommittedStats {
                topic: it.topic.into(),
                partition: it.partition,
                offset: it.offset,
                lag_ms: topic.and_then(|topic| round.time_lag_ms(&id, topic, it.partition)),
            });
            metrics.groups.push(GroupSnapshot {
                group: stats.group().into(),
                group_type: stats.group_type(),
                state: stats.state(),
                epoch: stats.epoch(),
                members: stats.members() as u64,
                committed: committed.collect(),
            });
        }

        for (key, offset) in round.high_watermarks() {
            if let Some(topic) = self.metadata.image().topic_by_id(key.topic) {
                metrics.other_high_watermarks.push((topic.name().into(), key.partition, Offset(*offset)));
            }
        }
    }

    /// Adds one chunk of partitions, starting at cursor `from`. Returns the next cursor, or `None` when done.
    ///
    /// This shard lists its portion of the node-wide `partitions_max` leaders, and as many other replicas. The rest only
    /// contribute to the totals.
    pub fn collect_partition_stats(
        &self,
        from: usize,
        partitions_max: usize,
        metrics: &mut MetricsSnapshot,
    ) -> Option<usize> {
        let (partitions, next) = self.logs().page(from, PARTITIONS_PER_CALL);
        let listed_max = partitions_max.div_ceil(self.topology.shard_count as usize);
        for log in partitions {
            self.add_to_totals(log, metrics);
            self.add_replica_stats(log, listed_max, metrics);
        }
        next
    }

    /// Adds a replica to the totals of its topic and of the shard.
    fn add_to_totals(&self, log: &PartitionLog, metrics: &mut MetricsSnapshot) {
        if metrics.topics.last().is_none_or(|topic| topic.id != log.topic_id()) {
            let name = String::from(log.topic());
            metrics.topics.push(TopicStats {
                id: log.topic_id(),
                name,
                partitions: 0,
                counts: PartitionCounts::default(),
            });
        }
        let topic = metrics.topics.last_mut().expect("topic was pushed above");
        topic.partitions += u64::from(self.replicas.is_leader(log.id()));
        topic.counts.add(log.counts());

        metrics.total.add(log.counts());
        metrics.partition_count += 1;
        metrics.replication.producer_ids += log.producers().len() as u64;
    }

    /// Adds the metrics that depend on a replica's assignment, and lists it unless `listed_max` of its role are listed.
    fn add_replica_stats(&self, log: &PartitionLog, listed_max: usize, metrics: &mut MetricsSnapshot) {
        let image = self.metadata.image();
        let Some(topic) = image.topic_by_id(log.topic_id()) else { return };
        let Some(state) = topic.partition(PartitionIndex(log.index())) else { return };
        let is_leader = self.replicas.is_leader(log.id());

        let late_ms = i64::from(self.config.transactions.timeout_ms_max) + LATE_TRANSACTION_MARGIN_MS;
        let written_ms = log.producers().oldest_transaction_timestamp_ms();
        let is_late = written_ms.is_some_and(|at| at > 0 && at < self.scraped_at.wall_ms - late_ms);
        metrics.replication.late_transactions += u64::from(is_leader && is_late);
        metrics.replication.reassigning += u64::from(is_leader && state.is_reassigning());

        let listed_followers = metrics.partitions.len() - metrics.listed_leaders;
        let listed = if is_leader { metrics.listed_leaders } else { listed_followers };
        if listed >= listed_max {
            if state.isr.contains(&self.node) {
                metrics.other_high_watermarks.push((log.topic().into(), log.index(), high_watermark(log)));
            }
            return;
        }
        metrics.listed_leaders += usize::from(is_leader);
        metrics.partitions.push(PartitionStats {
            topic: metrics.topics.len() - 1,
            index: log.index(),
            bytes: log.size_bytes(),
            segments: log.segments().len() as u64,
            log_start_offset: log.first_offset(),
            log_end_offset: log.log_end(),
            high_watermark: high_watermark(log),
            last_stable_offset: last_stable_offset(log),
            open_transactions: u32::try_from(log.producers().open_transactions()).unwrap_or(u32::MAX),
            is_leader,
            is_in_sync: state.isr.contains(&self.node),
            is_preferred: state.replicas.first() == Some(&self.node),
            replicas: state.replicas.len(),
            replication_factor: state.replication_factor(),
            in_sync_replicas: state.isr.len(),
            min_isr: image.min_isr(topic, state),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::testing::TestBroker;

    /// Returns a complete snapshot and the number of chunks it took.
    fn all(host: &TestBroker, partitions_max: usize) -> (MetricsSnapshot, usize) {
        let mut metrics = host.shard().metrics();
        let mut from = Some(0);
        let mut calls = 0;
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
        host.logs().record_rejected_produce(gone, 1, 0);
        host.logs().record_rejected_produce(stays, 0, 0);
        host.logs().record_rejected_produce(stays, partitions - 1, 0);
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
