//! Rebuilds groups and offsets from a partition's records.
//!
//! Clients get `COORDINATOR_LOAD_IN_PROGRESS` meanwhile. Malformed records are logged and skipped.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::Now;

use super::records::{self, CoordinatorRecord};
use super::settings;
use super::state::AnyGroup;
use super::store::GroupStore;
use super::table::GroupTable;
use crate::context::Context;
use crate::runtime::{Records, Replayed};

/// Applies records to a loading partition. Offsets take effect at once; of a group's other records, only the last
/// values are kept for [`Restorations::poll`]. Returns the number of malformed records and batches.
pub(super) fn replay(table: &mut GroupTable, now: Now, index: i32, records: &Records) -> usize {
    records.replay(|replayed| match replayed {
        Replayed::Record { key, value, producer_id } => {
            let Ok(record) = records::decode(key, value) else { return false };
            replay_record(table, now, index, record, producer_id);
            true
        }
        Replayed::Marker { producer_id, is_commit } => {
            table.apply_marker(index, producer_id, is_commit);
            true
        }
    })
}

/// `producer_id` is set for a record in a transaction.
fn replay_record(
    table: &mut GroupTable,
    now: Now,
    index: i32,
    record: CoordinatorRecord<'_>,
    producer_id: Option<i64>,
) {
    match record {
        CoordinatorRecord::Offset { group, topic, partition, committed: Some(committed) } => {
            let entry = table.get_or_create_for_replay(now, index, group);
            let topic = entry.offsets.topic_name(topic).cloned().unwrap_or_else(|| topic.into());
            match producer_id {
                Some(id) => table.apply_pending_offset(index, id, group, &topic, partition, committed),
                None => table.update_offsets(index, group, |offsets| drop(offsets.set(&topic, partition, committed))),
            }
        }
        CoordinatorRecord::Offset { group, topic, partition, committed: None } => {
            table.update_offsets(index, group, |offsets| drop(offsets.remove(topic, partition)));
            remove_if_deleted(table, index, group);
        }
        CoordinatorRecord::Group { group, stored: Some(stored) } => {
            table.get_or_create_for_replay(now, index, group).stored = Some(stored);
        }
        CoordinatorRecord::Group { group, stored: None } => {
            table.get_or_create_for_replay(now, index, group).stored = None;
            remove_if_deleted(table, index, group);
        }
        CoordinatorRecord::Heartbeat { group, key, value: Some(value) } => {
            table.get_or_create_for_replay(now, index, group).loaded.insert(key.into(), value.into());
        }
        CoordinatorRecord::Heartbeat { group, key, value: None } => {
            table.get_or_create_for_replay(now, index, group).loaded.remove(key);
            remove_if_deleted(table, index, group);
        }
        CoordinatorRecord::Other => {}
    }
}

/// Removes a loading group if tombstones have erased all its records. Such a group has no timer yet.
fn remove_if_deleted(table: &mut GroupTable, index: i32, group: &str) {
    let Some(entry) = table.entry(index, group) else { return };
    let has_metadata = entry.stored.is_some() || !entry.loaded.is_empty() || entry.group.heartbeat_group().is_some();
    if !has_metadata && entry.offsets.is_empty() {
        table.remove(index, group);
    }
}

/// A replayed partition whose groups are being rebuilt, in the order of their ids.
#[derive(Debug)]
struct Restoration {
    index: i32,
    /// The last group that was rebuilt.
    after: Option<Arc<str>>,
}

/// The replayed partitions that are not loaded yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Restorations(VecDeque<Restoration>);

impl Restorations {
    pub(super) fn push(&mut self, index: i32) {
        self.0.push_back(Restoration { index, after: None });
    }

    pub(super) fn cancel(&mut self, index: i32) {
        self.0.retain(|restoration| restoration.index != index);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Rebuilds a bounded number of replayed groups. A partition is loaded once all of its groups are rebuilt.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, store: &mut GroupStore) {
        let mut budget = limits::GROUPS_SCANNED_PER_ITERATION;
        while budget > 0 {
            let Some(restoration) = self.0.front_mut() else { return };
            let index = restoration.index;
            let partition = store.table.partitions.get_mut(&index).expect("partition is loading");

            restoration.after = partition.next_after(restoration.after.as_deref());
            if let Some(name) = restoration.after.clone() {
                let cost = restore_group(cx, store, index, &name);
                budget = budget.saturating_sub(cost);
            } else {
                partition.is_loaded = true;
                self.0.pop_front();
            }
        }
    }
}

/// Rebuilds a group from its last metadata records and starts its members' sessions. Returns the cost in units of
/// the budget.
fn restore_group(cx: &mut Context<'_>, store: &mut GroupStore, index: i32, name: &Arc<str>) -> usize {
    let entry = store.table.entry_mut(index, name).expect("found by the caller");
    let records = core::mem::take(&mut entry.loaded);

    let mut malformed = 0;
    if entry.stored.is_some() {
        entry.group = entry.restore_group(cx.now, &settings(cx.config), name);
        // Only an empty group can be deleted, so only its record is needed to undo a deletion.
        entry.stored.take_if(|stored| !stored.members.is_empty());
    } else if !records.is_empty() {
        store.with_group(cx, index, name, |group, gx| {
            if let Some(restored) = AnyGroup::restore(gx, name, &records, &mut malformed) {
                *group = restored;
            }
        });
        remove_if_deleted(&mut store.table, index, name);
    }
    if malformed > 0 {
        cx.log(LogLevel::Error, format!("skipped {malformed} malformed records in {OFFSETS_TOPIC}-{index}"));
    }

    store.handle_group_change(cx, index, name);
    1 + records.len() / 4
}
