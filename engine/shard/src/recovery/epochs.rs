//! Repairs leader epochs after metadata loss.
//!
//! A partition's leader epoch must be at least that of its last record: epochs in a log never decrease, and consumers
//! that have seen a newer epoch would be rejected.

use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::types::ShardTopology;
use corelog_control::metadata::MetadataLog;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataImage, MetadataRecord};
use corelog_storage::LogStore;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::recovery::{StartError, start_error};

use super::metadata_log::MetadataRecovery;

/// Maximum number of epochs to catch up. Each unclean start adds one.
const LOST_EPOCHS_MAX: i64 = 10_000;

/// Bumps all leader epochs until no partition has records of a later one. Needed only after metadata loss.
pub(super) fn raise_epochs(
    recovery: &mut MetadataRecovery<'_>,
    metadata: &mut MetadataLog,
    logs: &mut [(ShardTopology, LogStore)],
    node: BrokerId,
) -> Result<(), StartError> {
    // After an unclean start the epoch must also be unused, because lost offsets may be assigned again.
    let margin = i64::from(!recovery.storage.report.was_clean);
    let lost = lost_epochs(metadata.image(), node, logs, margin);
    if lost == 0 {
        return Ok(());
    }

    if lost <= LOST_EPOCHS_MAX {
        recovery.storage.report.warn(format!("bumping leader epochs lost from the metadata log: {lost}"));
        let records = vec![MetadataRecord::RaiseLeaderEpochs { broker_id: node }; lost as usize];
        metadata.propose(&records).map_err(|e| start_error(format!("cannot bump leader epochs: {e}")))?;
        recovery.drive_metadata(metadata)?;
        apply_leader_epochs(metadata.image(), logs);
    }

    match lost_epochs(metadata.image(), node, logs, 0) {
        0 => Ok(()),
        lost => Err(start_error(format!(
            "records are {lost} leader epochs ahead of the metadata log; restore the data directory \
                 from a backup"
        ))),
    }
}

/// Copies leader epochs from `image`, which must have the topics that the logs were created from.
pub(super) fn apply_leader_epochs(image: &MetadataImage, logs: &mut [(ShardTopology, LogStore)]) {
    for (_, logs) in logs {
        let all: Vec<_> = logs.iter().map(|p| (p.id(), p.topic_id(), PartitionIndex(p.index()))).collect();
        for (id, topic, index) in all {
            let topic = image.topic_by_id(topic).expect("logs were created from the image");
            let partition = topic.partition(index).expect("logs were created from the image");
            logs.set_leader_epoch(id, partition.leader_epoch);
        }
        logs.set_metadata_offset(image.offset().0);
    }
}

/// Returns the number of bumps that puts the epoch of every partition that `node` leads at least `margin` above that of
/// its last record.
fn lost_epochs(image: &MetadataImage, node: BrokerId, logs: &[(ShardTopology, LogStore)], margin: i64) -> i64 {
    let lost = |p: &PartitionLog| {
        p.epochs().latest().map_or(0, |latest| i64::from(latest.0) + margin - i64::from(p.leader_epoch().0))
    };
    let is_led = |p: &&PartitionLog| {
        image.partition(p.topic_id(), PartitionIndex(p.index())).is_some_and(|it| it.leader == Some(node))
    };
    logs.iter().flat_map(|(_, logs)| logs.iter()).filter(is_led).map(lost).max().unwrap_or(0).max(0)
}
