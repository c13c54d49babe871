//! Rebuilds groups and offsets from a partition's records.
//!
//! Clients get `COORDINATOR_LOAD_IN_PROGRESS` meanwhile. Malformed records are logged and skipped.

use alloc::format;

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::io::LogLevel;
use corelog_base::limits;

use super::partition::GroupEntry;
use super::records::{self, CoordinatorRecord};
use super::state::Group;
use super::{GroupCoordinator, settings};
use crate::context::Context;
use crate::runtime::{Records, Replayed};

impl GroupCoordinator {
    /// Applies records to the partition's state.
    pub(super) fn replay(&mut self, cx: &mut Context<'_>, index: i32, records: &Records) {
        let malformed = records.replay(|replayed| match replayed {
            Replayed::Record { key, value, producer_id } => {
                records::decode(key, value).map(|it| self.replay_record(cx, index, it, producer_id)).is_ok()
            }
            Replayed::Marker { producer_id, is_commit } => {
                self.apply_marker(index, producer_id, is_commit);
                true
            }
        });
        if malformed > 0 {
            let message = format!("skipped {malformed} malformed records or batches in {OFFSETS_TOPIC}-{index}");
            cx.log(LogLevel::Error, message);
        }
    }

    fn replay_record(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        decoded: CoordinatorRecord<'_>,
        producer_id: Option<i64>,
    ) {
        match decoded {
            CoordinatorRecord::Offset { group, topic, partition, committed: Some(committed) } => {
                let entry = self.loaded_entry(cx, index, group);
                let topic = entry.offsets.topic_name(topic).cloned().unwrap_or_else(|| topic.into());
                match producer_id {
                    Some(id) => self.apply_pending_offset(index, id, (group, &topic, partition), committed),
                    None => {
                        self.update_offsets(index, group, |offsets| drop(offsets.set(&topic, partition, committed)))
                    }
                }
            }
            CoordinatorRecord::Offset { group, topic, partition, committed: None } => {
                self.update_offsets(index, group, |offsets| drop(offsets.remove(topic, partition)));
                self.remove_if_deleted(index, group);
            }
            CoordinatorRecord::Group { group, stored: Some(stored) } => {
                self.loaded_entry(cx, index, group).stored = Some(stored);
            }
            CoordinatorRecord::Group { group, stored: None } => {
                self.loaded_entry(cx, index, group).stored = None;
                self.remove_if_deleted(index, group);
            }
            CoordinatorRecord::Heartbeat { group, key, value: Some(value) } => {
                self.loaded_entry(cx, index, group).loaded.insert(key.into(), value.into());
            }
            CoordinatorRecord::Heartbeat { group, key, value: None } => {
                self.loaded_entry(cx, index, group).loaded.remove(key);
                self.remove_if_deleted(index, group);
            }
            CoordinatorRecord::Other => {}
        }
    }

    /// Removes a loading group if tombstones have erased all its records.
    fn remove_if_deleted(&mut self, index: i32, group: &str) {
        let is_deleted = |entry: &GroupEntry| {
            entry.offsets.is_empty()
                && entry.stored.is_none()
                && entry.loaded.is_empty()
                && entry.group.heartbeat_group().is_none()
        };
        if self.entry(index, group).is_some_and(is_deleted) {
            self.remove_group(index, &group.into());
        }
    }

    /// Returns the group, creating it regardless of limits.
    fn loaded_entry(&mut self, cx: &Context<'_>, index: i32, group: &str) -> &mut GroupEntry {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        if partition.entry(group).is_none() {
            self.groups += 1;
            let entry = GroupEntry { is_stored: true, ..GroupEntry::new(cx.now, group) };
            partition.insert(group.into(), entry);
        }
        partition.entry_mut(group).expect("inserted above")
    }

    /// Rebuilds a bounded number of replayed groups from their last metadata records and starts their members' sessions.
    pub(super) fn restore(&mut self, cx: &mut Context<'_>) {
        let mut budget = limits::GROUPS_SCANNED_PER_ITERATION;
        while budget > 0 {
            let Some((index, after)) = self.restoring.front_mut() else { return };
            let index = *index;
            let partition = self.partitions.get_mut(&index).expect("partition is loading");
            *after = partition.next_after(after.as_deref());
            let Some(name) = after.clone() else {
                partition.is_loaded = true;
                self.restoring.pop_front();
                continue;
            };
            let entry = partition.entry_mut(&name).expect("found above");
            let (records, mut malformed) = (core::mem::take(&mut entry.loaded), 0);
            budget = budget.saturating_sub(1 + records.len() / 4);
            if entry.stored.is_some() {
                entry.group = entry.restore_group(cx.now, &settings(cx.config), &name);
                entry.stored.take_if(|stored| !stored.members.is_empty());
            } else if !records.is_empty() {
                self.with_group(cx, index, &name, |group, gx| {
                    Group::restore(gx, &name, &records, &mut malformed).into_iter().for_each(|it| *group = it);
                });
                self.remove_if_deleted(index, &name);
            }
            if malformed > 0 {
                cx.log(LogLevel::Error, format!("skipped {malformed} malformed records in {OFFSETS_TOPIC}-{index}"));
            }
            self.handle_group_change(cx, index, &name);
        }
    }
}
