//! Learns a schedule's partitioner from records that Produce has not checked.
//!
//! They may be older than the topic's configs or the check itself, or come from another schedule. Without this, the first
//! cancellation would choose the partitioner, and could miss them.

use alloc::format;
use alloc::string::ToString;

use corelog_base::io::LogLevel;
use corelog_partition::PartitionId;
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioners};
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::has_id;

use crate::context::Context;

/// The partitioners that explain why a partition has its records with an id.
#[derive(Debug)]
pub(super) struct Placement {
    log: PartitionId,
    index: i32,
    /// The topic's partition count when the first of the records was read.
    count: usize,
    matching: Partitioners,
    has_warned: bool,
}

impl Placement {
    pub(super) fn new(cx: &Context<'_>, log: PartitionId) -> Self {
        let replica = cx.partitions.replica(log);
        let count = cx.metadata.image().topic_by_id(replica.topic_id()).map_or(1, |topic| topic.partitions().len());
        Self { log, index: replica.index(), count, matching: Partitioners::ALL, has_warned: false }
    }

    pub(super) fn handle_record(&mut self, record: &Record<'_>) {
        if self.count > 1 && has_id(record) {
            self.matching = self.matching.filter(|it| it.partition_of(record.key, self.count) == self.index);
        }
    }

    /// Removes the other partitioners from the topic's config, or warns if none would be left.
    pub(super) fn publish(&mut self, cx: &mut Context<'_>) {
        let replica = cx.partitions.replica(self.log);
        let Some(allowed) = replica.config().allowed_partitioners() else { return };
        let remaining = allowed.filter(|partitioner| self.matching.contains(partitioner));
        if remaining == allowed {
            return;
        }

        if !remaining.is_empty() {
            let topic_id = replica.topic_id();
            cx.partitions.partitioner_changes().propose(cx.metadata.image(), topic_id, remaining.to_string());
        } else if !self.has_warned {
            self.has_warned = true;
            let message = format!(
                "schedule {}-{} has records that do not match {PARTITIONER_CONFIG}={allowed}; to replace or cancel them, \
                 set that config to custom and name their partition",
                replica.topic(),
                self.index,
            );
            cx.log(LogLevel::Warn, message);
        }
    }
}
