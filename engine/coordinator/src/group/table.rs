//! The groups of a shard, by partition of `__consumer_offsets`.
//!
//! Groups are added and removed, and their offsets are changed, only through the table, which keeps the memory usage in
//! step.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{Now, Principal};
use corelog_wire::error_code::ErrorCode;

use super::changes::{Change, ChangeSet};
use super::memory::MemoryUsage;
use super::offsets::{OffsetAndMetadata, Offsets};
use super::partition::{GroupEntry, Partition};
use crate::context::Context;
use crate::runtime::{Runtime, Waiter};

/// The assigned partitions with their groups, and the memory that those use.
#[derive(Debug, Default)]
pub(super) struct GroupTable {
    /// By index.
    pub(super) partitions: BTreeMap<i32, Partition>,
    pub(super) usage: MemoryUsage,
}

impl GroupTable {
    /// Adds an empty partition that is about to be loaded.
    pub(super) fn assign(&mut self, index: i32) {
        self.partitions.insert(index, Partition::default());
    }

    /// Removes a partition. Its groups stay accounted for until [`Self::discard`].
    pub(super) fn take_partition(&mut self, index: i32) -> Option<Partition> {
        self.partitions.remove(&index)
    }

    /// Frees the result of [`Self::take_partition`].
    pub(super) fn discard(&mut self, partition: Partition) {
        for (_, entry) in partition.groups() {
            self.usage.remove_group(entry);
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.partitions.values().any(|partition| !partition.is_loaded)
    }

    pub(super) fn entry(&self, index: i32, group: &str) -> Option<&GroupEntry> {
        self.partitions.get(&index)?.entry(group)
    }

    pub(super) fn entry_mut(&mut self, index: i32, group: &str) -> Option<&mut GroupEntry> {
        self.partitions.get_mut(&index)?.entry_mut(group)
    }

    /// Returns a group with its interned id.
    pub(super) fn named_entry(&mut self, index: i32, group: &str) -> Option<(Arc<str>, &mut GroupEntry)> {
        let partition = self.partitions.get_mut(&index)?;
        let name = partition.name_of(group)?;
        let entry = partition.entry_mut(group)?;
        Some((name, entry))
    }

    /// Creates an empty classic group if needed, and returns the interned id.
    pub(super) fn get_or_create_group(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        sender: &Principal,
    ) -> Result<Arc<str>, ErrorCode> {
        let partition = self.partitions.get_mut(&index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        if let Some(name) = partition.name_of(group) {
            self.usage.claim(partition.entry_mut(group).expect("found above"), sender);
            return Ok(name);
        }

        let entry = GroupEntry { owner: sender.clone(), ..GroupEntry::new(cx.now, group) };
        let (bytes, _) = entry.group.memory(group);
        if !self.usage.admits_group(cx, sender, bytes) {
            self.usage.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let name: Arc<str> = group.into();
        self.usage.add_group(&entry);
        partition.insert(Arc::clone(&name), entry);
        self.update_memory_usage(index, &name);
        Ok(name)
    }

    /// Returns a group of a loading partition. Creates it regardless of limits, since it is already in the log.
    pub(super) fn get_or_create_for_replay(&mut self, now: Now, index: i32, group: &str) -> &mut GroupEntry {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        if partition.entry(group).is_none() {
            let entry = GroupEntry { is_stored: true, ..GroupEntry::new(now, group) };
            self.usage.add_group(&entry);
            partition.insert(group.into(), entry);
        }
        partition.entry_mut(group).expect("inserted above")
    }

    /// Removes a group. The caller cancels its timer.
    pub(super) fn remove(&mut self, index: i32, group: &str) -> Option<GroupEntry> {
        let entry = self.partitions.get_mut(&index)?.remove(group)?;
        self.usage.remove_group(&entry);
        Some(entry)
    }

    /// Updates the memory accounted to a group and its members.
    pub(super) fn update_memory_usage(&mut self, index: i32, name: &str) {
        let Some(partition) = self.partitions.get_mut(&index) else { return };
        if let Some(entry) = partition.entry_mut(name) {
            self.usage.update_group(name, entry);
        }
    }

    /// Changes the offsets of a group, if it exists, and accounts for their memory.
    pub(super) fn update_offsets(&mut self, index: i32, group: &str, change: impl FnOnce(&mut Offsets)) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|it| it.entry_mut(group)) else { return };
        let before = entry.memory();
        change(&mut entry.offsets);

        // The growth was reserved when its write was queued.
        let growth = entry.memory().saturating_sub(before);
        entry.reserved_memory = entry.reserved_memory.saturating_sub(growth);
        self.usage.resize_offsets(entry, before);
    }

    /// Charges a group for queued offsets, so that pipelined commits cannot exceed its limit.
    pub(super) fn reserve_offsets(&mut self, index: i32, group: &str, bytes: usize) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|it| it.entry_mut(group)) else { return };
        let before = entry.memory();
        entry.reserved_memory += bytes;
        self.usage.resize_offsets(entry, before);
    }

    /// Counts one of a group's changes as committed or failed, and returns the group.
    pub(super) fn finish_change(&mut self, index: i32, group: &str) -> Option<&mut GroupEntry> {
        let entry = self.partitions.get_mut(&index)?.entry_mut(group)?;
        entry.pending -= 1;
        if entry.pending == 0 {
            let before = entry.memory();
            entry.reserved_memory = 0;
            self.usage.resize_offsets(entry, before);
        }
        Some(entry)
    }

    /// Makes an offset pending until the producer's next marker.
    pub(super) fn apply_pending_offset(
        &mut self,
        index: i32,
        producer_id: i64,
        group: &str,
        topic: &Arc<str>,
        partition: i32,
        offset: OffsetAndMetadata,
    ) {
        let Some(state) = self.partitions.get_mut(&index) else { return };
        let name = state.name_of(group).expect("created by the caller");
        state.open_transactions.entry(producer_id).or_default().insert(name);
        self.update_offsets(index, group, |offsets| offsets.set_pending(producer_id, topic, partition, offset));
    }

    /// Commits or discards a producer's pending offsets.
    pub(super) fn apply_marker(&mut self, index: i32, producer_id: i64, is_commit: bool) {
        let Some(partition) = self.partitions.get_mut(&index) else { return };
        let Some(groups) = partition.open_transactions.remove(&producer_id) else { return };
        for group in groups {
            self.update_offsets(index, &group, |offsets| offsets.end_transaction(producer_id, is_commit));
        }
    }

    /// Queues a change set for the runtime's next flush, and counts its changes as pending in their groups.
    pub(super) fn write(
        &mut self,
        runtime: &mut Runtime<Change>,
        cx: &Context<'_>,
        index: i32,
        set: ChangeSet,
        waiter: Option<Waiter>,
    ) -> Result<(), ErrorCode> {
        let partition = self.partitions.get_mut(&index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let groups: Vec<Arc<str>> = set.changes().iter().filter_map(|change| change.group().cloned()).collect();
        runtime.write(cx, index, set, waiter)?;

        for group in groups {
            partition.entry_mut(&group).expect("changed group exists").pending += 1;
        }
        Ok(())
    }
}
