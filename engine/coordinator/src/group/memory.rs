//! Memory accounting of the group coordinator.
//!
//! Offsets and members have separate budgets. Each is a fraction of the broker's memory, divided among the shards.
//!
//! For the [fair limits](corelog_base::fair_limit), a group is charged to the first authenticated principal that joins it or
//! commits to it. That is not stored, so a group that was just loaded is charged to the anonymous principal.

use alloc::format;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{Instant, Principal};

use super::partition::GroupEntry;
use crate::context::Context;

/// The totals over all groups of a shard.
#[derive(Debug, Default)]
pub(super) struct MemoryUsage {
    groups: Ledger<Principal>,
    /// Estimated bytes used by groups and offsets, excluding members.
    group_bytes: Ledger<Principal>,
    /// Estimated bytes used by members and their assignments.
    member_bytes: Ledger<Principal>,
    /// Rate limit for the warning.
    next_warning: Instant,
}

impl MemoryUsage {
    /// Returns the number of groups.
    pub(super) fn groups(&self) -> usize {
        self.groups.total()
    }

    /// Charges a group to its owner.
    pub(super) fn add_group(&mut self, entry: &GroupEntry) {
        self.groups.resize(&entry.owner, 0, 1);
        self.group_bytes.resize(&entry.owner, 0, entry.memory());
        self.member_bytes.resize(&entry.owner, 0, entry.members_memory);
    }

    pub(super) fn remove_group(&mut self, entry: &GroupEntry) {
        self.groups.resize(&entry.owner, 1, 0);
        self.group_bytes.resize(&entry.owner, entry.memory(), 0);
        self.member_bytes.resize(&entry.owner, entry.members_memory, 0);
    }

    /// Charges a group without an authenticated owner to `sender`.
    pub(super) fn claim(&mut self, entry: &mut GroupEntry, sender: &Principal) {
        if entry.owner == Principal::Anonymous && *sender != Principal::Anonymous {
            self.remove_group(entry);
            entry.owner = sender.clone();
            self.add_group(entry);
        }
    }

    /// Measures a group and its members again.
    pub(super) fn update_group(&mut self, name: &str, entry: &mut GroupEntry) {
        let (group_bytes, member_bytes) = entry.group.memory(name);
        self.group_bytes.resize(&entry.owner, entry.group_memory, group_bytes);
        self.member_bytes.resize(&entry.owner, entry.members_memory, member_bytes);

        entry.group_memory = group_bytes;
        entry.members_memory = member_bytes;
    }

    /// Accounts for a change of a group's offsets. `before` is the earlier [`GroupEntry::memory`].
    pub(super) fn resize_offsets(&mut self, entry: &GroupEntry, before: usize) {
        self.group_bytes.resize(&entry.owner, before, entry.memory());
    }

    /// Returns whether `sender` may create a group of `bytes`.
    pub(super) fn admits_group(&self, cx: &Context<'_>, sender: &Principal, bytes: usize) -> bool {
        self.groups.room(limits::GROUPS_PER_SHARD_MAX, sender, self.groups.held(sender), Demand::New) > 0
            && bytes <= self.group_bytes.room(cx.memory_part(limits::OFFSETS_MEMORY_DIVISOR), sender, 0, Demand::New)
    }

    /// Returns the bytes by which a group's offsets may grow.
    pub(super) fn offset_room(&self, cx: &Context<'_>, entry: &GroupEntry, demand: Demand) -> usize {
        self.group_bytes.room(cx.memory_part(limits::OFFSETS_MEMORY_DIVISOR), &entry.owner, entry.memory(), demand)
    }

    /// Returns the bytes that `sender` may add to the members of a group, which need not exist yet.
    pub(super) fn member_room(
        &self,
        cx: &Context<'_>,
        entry: Option<&GroupEntry>,
        sender: &Principal,
        demand: Demand,
    ) -> usize {
        let owner = match entry {
            Some(entry) if entry.owner != Principal::Anonymous => &entry.owner,
            Some(_) | None => sender,
        };
        let held = entry.map_or(0, |entry| entry.members_memory);
        self.member_bytes.room(cx.memory_part(limits::MEMBERS_MEMORY_DIVISOR), owner, held, demand)
    }

    /// Returns the bytes by which a group's assignments and subscriptions may grow.
    pub(super) fn rebalance_room(&self, cx: &Context<'_>, entry: &GroupEntry) -> usize {
        self.member_room(cx, Some(entry), &entry.owner, Demand::Ongoing)
    }

    /// Logs a rate-limited warning, since the error that clients see does not reveal the cause.
    pub(super) fn warn_memory_full(&mut self, cx: &mut Context<'_>) {
        if cx.now.monotonic < self.next_warning {
            return;
        }
        self.next_warning = cx.now.monotonic + limits::GROUPS_FULL_WARNING_INTERVAL;

        let groups = self.groups.total();
        let offsets = self.group_bytes.total() >> 10;
        let members = self.member_bytes.total() >> 10;
        let message = format!(
            "group coordinator memory is full, rejecting the largest groups: {groups} groups use {offsets} KiB and \
             their members {members} KiB; delete unused groups, lower offsets.retention.minutes or raise \
             --memory"
        );
        cx.log(LogLevel::Warn, message);
    }
}
