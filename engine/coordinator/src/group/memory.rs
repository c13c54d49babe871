//! Memory accounting of the group coordinator.
//!
//! Offsets and members have separate budgets. Each is a fraction of the broker's memory, divided among the shards.

use alloc::format;

use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::Instant;

use super::partition::GroupEntry;
use crate::context::Context;

/// The totals over all groups of a shard.
#[derive(Debug, Default)]
pub(super) struct MemoryUsage {
    groups: usize,
    /// Estimated bytes used by groups and offsets, excluding members.
    group_bytes: usize,
    /// Estimated bytes used by members and their assignments.
    member_bytes: usize,
    /// Rate limit for the warning.
    next_warning: Instant,
}

impl MemoryUsage {
    /// Returns the number of groups.
    pub(super) fn groups(&self) -> usize {
        self.groups
    }

    /// Counts a new group, to which no bytes are accounted yet.
    pub(super) fn add_group(&mut self) {
        self.groups += 1;
    }

    pub(super) fn remove_group(&mut self, entry: &GroupEntry) {
        self.groups -= 1;
        self.group_bytes -= entry.memory();
        self.member_bytes -= entry.members_memory;
    }

    /// Measures a group and its members again.
    pub(super) fn update_group(&mut self, name: &str, entry: &mut GroupEntry) {
        let (group_bytes, member_bytes) = entry.group.memory(name);
        self.group_bytes = self.group_bytes + group_bytes - entry.group_memory;
        self.member_bytes = self.member_bytes + member_bytes - entry.members_memory;

        entry.group_memory = group_bytes;
        entry.members_memory = member_bytes;
    }

    /// Accounts for a group's offsets changing from `before` to `after` bytes.
    pub(super) fn resize_offsets(&mut self, before: usize, after: usize) {
        self.group_bytes = self.group_bytes - before + after;
    }

    /// Returns whether groups and offsets have used up their budget.
    pub(super) fn is_offset_memory_full(&self, cx: &Context<'_>) -> bool {
        self.group_bytes as u64 >= budget(cx, limits::OFFSETS_MEMORY_DIVISOR)
    }

    /// Returns whether a member may grow from `before` bytes (0 if new) to `bytes`. Over budget, new members are
    /// rejected, but existing ones may grow until usage is twice the budget, so that their groups can still rebalance.
    pub(super) fn has_memory_for_member(&self, cx: &Context<'_>, before: usize, bytes: usize) -> bool {
        let budget = budget(cx, limits::MEMBERS_MEMORY_DIVISOR);
        let used = self.member_bytes as u64;
        let is_member = before > 0;
        if used < budget {
            true
        } else if used < 2 * budget {
            is_member
        } else {
            is_member && bytes <= before
        }
    }

    /// Logs a rate-limited warning, since the error that clients see does not reveal the cause.
    pub(super) fn warn_memory_full(&mut self, cx: &mut Context<'_>) {
        if cx.now.monotonic < self.next_warning {
            return;
        }
        self.next_warning = cx.now.monotonic + limits::GROUPS_FULL_WARNING_INTERVAL;

        let groups = self.groups;
        let offsets = self.group_bytes >> 10;
        let members = self.member_bytes >> 10;
        let message = format!(
            "group coordinator memory is full, rejecting consumers: {groups} groups use {offsets} KiB and \
             their members {members} KiB; delete unused groups, lower offsets.retention.minutes or raise \
             --memory"
        );
        cx.log(LogLevel::Warn, message);
    }
}

/// Returns this shard's part, in bytes, of the broker's memory divided by `divisor`.
fn budget(cx: &Context<'_>, divisor: u64) -> u64 {
    cx.config.memory.total / divisor / u64::from(cx.topology.shard_count)
}
