//! Rebuilds groups and offsets from a partition's records.
//!
//! Clients get `COORDINATOR_LOAD_IN_PROGRESS` meanwhile. Malformed records are logged and skipped.

use alloc::format;

use super::group::classic::Group;
use super::partition::GroupEntry;
use super::records::{self, CoordinatorRecord};
use super::runtime::{Records, Replayed};
use super::{Coordinator, OFFSETS_TOPIC, settings};
use crate::context::Context;
use crate::io::LogLevel;
use crate::limits;

impl Coordinator {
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
                let entry = self.partitions.get(&index).and_then(|it| it.entry(group));
                if entry.is_some_and(|entry| entry.offsets.is_empty() && entry.stored.is_none()) {
                    self.remove_group(index, &group.into());
                }
            }
            CoordinatorRecord::Group { group, stored: Some(stored) } => {
                self.loaded_entry(cx, index, group).stored = Some(stored);
            }
            CoordinatorRecord::Group { group, stored: None } => {
                let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(group))
                else {
                    return;
                };
                entry.stored = None;
                if entry.offsets.is_empty() {
                    self.remove_group(index, &group.into());
                }
            }
            CoordinatorRecord::Other => {}
        }
    }

    /// Returns the group, creating it regardless of limits.
    fn loaded_entry(&mut self, cx: &Context<'_>, index: i32, group: &str) -> &mut GroupEntry {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        if partition.entry(group).is_none() {
            self.groups += 1;
            let entry = GroupEntry { is_stored: true, ..GroupEntry::new(Group::new(cx.now, group.into())) };
            partition.insert(group.into(), entry);
        }
        partition.entry_mut(group).expect("inserted above")
    }

    /// Rebuilds a bounded number of replayed groups from their last metadata records and starts their members' sessions.
    pub(super) fn restore(&mut self, cx: &Context<'_>) {
        for _ in 0..limits::GROUPS_SCANNED_PER_ITERATION {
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
            if entry.stored.is_some() {
                entry.group = entry.restore_group(cx.now, &settings(cx.config), &name);
                entry.stored.take_if(|stored| !stored.members.is_empty());
                self.set_timer(index, &name);
            }
            self.update_memory_usage(index, &name);
        }
    }
}
