//! Leader epochs that the metadata log has lost, while there are records of them.
//!
//! Invariant: no partition has records of a leader epoch above the one in which it is led from now on: a log never goes back
//! to an older one, and consumers that know the newer one would be refused.

use super::{Run, StartError, refuse};
use crate::metadata::Metadata;
use crate::storage::Logs;
use crate::storage::partition::Partition;
use crate::types::ShardTopology;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use corelog_replication::ids::{BrokerId, PartitionIndex};
use corelog_replication::metadata::{MetadataImage, MetadataRecord};

/// So many leader epochs are made up for at most: one comes with each start that was not clean.
const LOST_EPOCHS_MAX: i64 = 10_000;

impl Run<'_> {
    /// Raises the leader epochs of all partitions until none has records of a later one. Only a start that accepted the loss
    /// of metadata finds something to do here.
    pub(super) fn raise_epochs(
        &mut self,
        metadata: &mut Metadata,
        logs: &mut [(ShardTopology, Logs)],
        node: BrokerId,
    ) -> Result<(), StartError> {
        let lost = lost_epochs(logs);
        if lost == 0 {
            return Ok(());
        }
        if lost <= LOST_EPOCHS_MAX {
            self.report.warn(format!("there are records of leader epochs that the metadata log has lost: {lost}"));
            let records = vec![MetadataRecord::RaiseLeaderEpochs { broker_id: node }; lost as usize];
            metadata.propose(&records).map_err(|e| refuse(format!("the leader epochs cannot be raised: {e}")))?;
            self.drive_metadata(metadata, logs[0].1.ids_mut())?;
            adopt(metadata.image(), logs);
        }
        match lost_epochs(logs) {
            0 => Ok(()),
            lost => Err(refuse(format!(
                "there are records of a leader epoch {lost} above the one that the metadata log knows: restore the data \
                 directory from a copy"
            ))),
        }
    }
}

/// The logs are led as the metadata says by now. It has the same topics as when they were made.
pub(super) fn adopt(image: &MetadataImage, logs: &mut [(ShardTopology, Logs)]) {
    for (_, logs) in logs {
        let all: Vec<_> = logs.iter().map(|p| (p.id, p.topic_id, PartitionIndex(p.index))).collect();
        for (id, topic, index) in all {
            let topic = image.topic_by_id(topic).expect("the logs are made of the image");
            let partition = topic.partition(index).expect("the logs are made of the image");
            logs.set_leader_epoch(id, partition.leader_epoch.0);
        }
        logs.set_metadata_offset(image.offset().0);
    }
}

/// How far the leader epoch of a partition is behind that of its last records, at most.
fn lost_epochs(logs: &[(ShardTopology, Logs)]) -> i64 {
    let lost = |p: &Partition| p.epochs.latest().map_or(0, |latest| i64::from(latest) - i64::from(p.leader_epoch));
    logs.iter().flat_map(|(_, logs)| logs.iter()).map(lost).max().unwrap_or(0).max(0)
}
