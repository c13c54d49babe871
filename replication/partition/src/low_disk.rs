//! Moves partitions away from brokers whose disk is nearly full.
//!
//! A leader whose own disk is nearly full hands the partition over to an in-sync follower that has space. A leader
//! removes the followers that report such a disk from its ISR. They join again once they have space.
//!
//! Invariant: neither step takes an ISR below `min.insync.replicas`. So if all disks fill up, the partition stays online:
//! consumers read, open transactions end, and retention frees space.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{LeaderTransfer, MetadataRecord};
use corelog_storage::PartitionId;

use crate::context::ReplicaContext;
use crate::leader::Follower;
use crate::replica::ReplicaTable;

/// Interval between two checks of all partitions while any disk is nearly full.
const CHECK_INTERVAL: Micros = Micros::from_millis(100);
/// Time after which a leadership transfer is requested again.
const TRANSFER_RETRY: Micros = Micros::from_secs(1);
const TRANSFERS_PER_RECORD_MAX: usize = 2_048;

/// Schedules the checks of a shard's partitions.
#[derive(Debug, Default)]
pub(crate) struct LowDiskMonitor {
    /// Set from the time that a disk is nearly full until the first check after all have space again.
    check_at: Option<Instant>,
}

impl LowDiskMonitor {
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// Proposes ISR changes through `table`, and returns the leadership transfers to submit, if any.
    pub(crate) fn poll(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable) -> Option<MetadataRecord> {
        let now = cx.now.monotonic;
        let is_any_low = cx.logs.is_disk_low() || !table.avoided.low_disk.is_empty();
        let is_due = match self.check_at {
            Some(at) => at <= now,
            None => is_any_low,
        };
        if !is_due {
            return None;
        }
        self.check_at = is_any_low.then_some(now + CHECK_INTERVAL);

        let must_transfer = cx.logs.is_disk_low();
        let mut transfers = Vec::new();
        for id in table.ids() {
            if !cx.logs.exists(id) {
                continue;
            }
            remove_followers(cx, table, id);

            // A follower that has space again may join.
            table.advance(cx, id);

            if must_transfer && transfers.len() < TRANSFERS_PER_RECORD_MAX {
                transfers.extend(request_transfer(cx, table, id));
            }
        }

        if transfers.is_empty() {
            return None;
        }
        let count = transfers.len();
        cx.log(LogLevel::Warn, format!("the disk is nearly full: moving the leadership of {count} partitions"));
        Some(MetadataRecord::TransferLeaders { leader: BrokerId(cx.config.node_id), transfers })
    }
}

/// Proposes to remove the followers without disk space from the ISR of a partition, if this replica leads it.
fn remove_followers(cx: &ReplicaContext<'_>, table: &mut ReplicaTable, id: PartitionId) {
    let low_disk_brokers = table.avoided.low_disk.clone();
    let Some(leader) = table.leader_mut(id) else { return };
    if leader.propose_removal(cx.logs.partition(id), &low_disk_brokers) {
        table.unsent_proposals.insert(id);
    }
}

/// Returns a transfer to the most up-to-date in-sync follower with disk space, unless one was requested recently.
fn request_transfer(cx: &ReplicaContext<'_>, table: &mut ReplicaTable, id: PartitionId) -> Option<LeaderTransfer> {
    let leader = table.leader(id)?;
    if cx.now.monotonic < leader.next_transfer_at {
        return None;
    }

    // The state of a follower's disk is known only while it is subscribed.
    let subscribed = leader.in_sync().filter(|follower| follower.stream.is_some());
    let mut candidates: Vec<_> =
        subscribed.filter(|follower| !table.avoided.low_disk.contains(&follower.broker)).collect();

    // A demoted broker leads only if no other can, and if the partition then accepts writes.
    let is_healthy = |follower: &&Follower| !table.avoided.demoted.contains(&follower.broker);
    if candidates.iter().any(is_healthy) || candidates.len() < leader.min_isr {
        candidates.retain(is_healthy);
    }

    // The partition index breaks ties, which spreads the partitions over the followers.
    let log = cx.logs.partition(id);
    let most_recent = candidates.iter().map(|follower| follower.durable_end).max()?;
    candidates.retain(|follower| follower.durable_end == most_recent);
    let successor = candidates[log.index() as usize % candidates.len()].broker;

    table.leader_mut(id)?.next_transfer_at = cx.now.monotonic + TRANSFER_RETRY;
    Some(LeaderTransfer {
        topic_id: log.topic_id(),
        partition: PartitionIndex(log.index()),
        leader_epoch: log.leader_epoch(),
        successor,
    })
}
