//! Builds a shard's metrics snapshot.
//!
//! Partitions are collected in chunks to keep event loop iterations short. They may be created or deleted between chunks.

use alloc::string::String;
use alloc::vec::Vec;

use super::Shard;
use crate::metrics::{
    Figures, FrontFigures, GroupFigures, NodeFigures, PartitionCounts, PartitionFigures, TopicFigures,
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
    pub fn figures(&self) -> Figures {
        let mut figures = Figures {
            requests: self.server.requests().clone(),
            front: self.front_figures(),
            logs: self.logs().figures(),
            commits: self.logs().commits().clone(),
            total: self.logs().counts().removed,
            cleaner: self.logs().cleaner_stats(),
            ..Figures::default()
        };
        self.collect_group_stats(&mut figures);
        if self.seat().is_first() {
            let image = self.metadata().image();
            figures.node = Some(NodeFigures {
                topics: image.topics().count() as u64,
                partitions: image.topics().map(|topic| topic.partitions().len() as u64).sum(),
                brokers: image.brokers().len() as u64,
                metadata_offset: image.offset().0,
            });
        }
        figures
    }

    /// Returns the connection and request gauges.
    pub fn front_figures(&self) -> FrontFigures {
        self.server.figures()
    }

    fn collect_group_stats(&self, figures: &mut Figures) {
        let mut remaining = COMMITTED_MAX;
        for stats in self.groups() {
            figures.group_count += 1;
            let is_long = stats.group().len() > GROUP_NAME_BYTES_MAX;
            if remaining == 0 || is_long || figures.groups.len() == GROUPS_MAX {
                continue;
            }
            let committed = stats.offsets().take(remaining);
            let committed: Vec<_> = committed.map(|it| (String::from(it.topic), it.partition, it.offset)).collect();
            remaining -= committed.len();
            let (group, members) = (String::from(stats.group()), stats.members() as u64);
            figures.groups.push(GroupFigures { group, state: stats.state(), members, committed });
        }
    }

    /// Adds one chunk of partitions, starting at cursor `from`. Returns the next cursor, or `None` when done.
    ///
    /// Partitions beyond `partitions_max` only contribute to the totals.
    pub fn figures_of_partitions(&self, from: usize, partitions_max: usize, figures: &mut Figures) -> Option<usize> {
        let (partitions, next) = self.logs().some(from, PARTITIONS_PER_CALL);
        for partition in partitions {
            let is_new = figures.topics.last().is_none_or(|topic| topic.id != partition.topic_id);
            if is_new {
                let (id, name) = (partition.topic_id, partition.topic.clone());
                figures.topics.push(TopicFigures { id, name, partitions: 0, counts: PartitionCounts::default() });
            }
            let topic = figures.topics.last_mut().expect("topic was pushed above");
            topic.partitions += 1;
            topic.counts.add(&partition.counts);
            figures.total.add(&partition.counts);
            figures.partition_count += 1;
            if figures.partitions.len() < partitions_max {
                figures.partitions.push(PartitionFigures {
                    topic: figures.topics.len() - 1,
                    index: partition.index,
                    bytes: partition.size_bytes(),
                    segments: partition.segments.len() as u64,
                    log_start_offset: partition.log_start,
                    log_end_offset: partition.log_end,
                    high_watermark: replica::high_watermark(partition),
                });
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::testing::Host;

    /// Returns a complete snapshot and the number of chunks it took.
    fn all(host: &Host, partitions_max: usize) -> (Figures, usize) {
        let mut figures = host.shard().figures();
        let (mut from, mut calls) = (Some(0), 0);
        while let Some(cursor) = from {
            from = host.shard().figures_of_partitions(cursor, partitions_max, &mut figures);
            calls += 1;
        }
        (figures, calls)
    }

    #[test]
    fn partitions_are_chunked_and_totals_survive_deletion() {
        let mut host = Host::new();
        let partitions = PARTITIONS_PER_CALL as i32 + 100;
        let gone = host.create_topic("gone", 2, &[]);
        let stays = host.create_topic("stays", partitions, &[]);
        host.logs().note_refused(gone, 1);
        host.logs().note_refused(stays, 0);
        host.logs().note_refused(stays, partitions - 1);
        let (figures, calls) = all(&host, 10);
        assert_eq!((calls, figures.partition_count, figures.partitions.len()), (2, partitions as u64 + 2, 10));
        let topic = |name| figures.topics.iter().find(|topic| topic.name == name).unwrap();
        assert_eq!(
            (figures.topics.len(), topic("stays").partitions, topic("gone").partitions),
            (2, partitions as u64, 2)
        );
        assert_eq!((topic("stays").counts.failed_produce_requests, figures.total.failed_produce_requests), (2, 3));
        assert_eq!(figures.node.map(|node| (node.topics, node.partitions)), Some((2, partitions as u64 + 2)));
        host.delete_topic("gone");
        let (figures, _) = all(&host, usize::MAX);
        assert_eq!((figures.topics.len(), figures.partitions.len()), (1, partitions as usize));
        assert_eq!(figures.total.failed_produce_requests, 3, "totals are monotonic");
        let last = figures.partitions.last().unwrap();
        assert_eq!((last.topic, last.index, last.segments, last.bytes), (0, partitions - 1, 1, 0));
    }
}
