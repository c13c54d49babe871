//! Coordinator operations on [heartbeat protocol](super::state::heartbeat_protocol) groups: creation, conversion,
//! heartbeats and description.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::LogLevel;
use corelog_base::types::RequestId;
use corelog_wire::api::consumer_group_heartbeat::JOIN_EPOCH;
use corelog_wire::error_code::ErrorCode;

use super::requests::WriteStatus;
use super::state::classic::{ClassicGroup, Sanitized, StoredGroup, StoredMember};
use super::state::consumer::{Consumer, ConsumerGroup};
use super::state::heartbeat_protocol::{AnyHeartbeatGroup, GroupContext, Heartbeat, HeartbeatGroup, Rejection};
use super::state::share::Share;
use super::state::streams::Streams;
use super::state::{AnyGroup, GroupType};
use super::writer::Held;
use super::{GroupCoordinator, records, settings};
use crate::context::{Context, TopicAuthorizer};
use crate::runtime::Waiter;

/// Decides whether a group of another type may be replaced, and builds its replacement.
pub type Convert<P> =
    fn(&GroupContext<'_>, &Arc<str>, &ClassicGroup<RequestId>) -> Option<Result<HeartbeatGroup<P>, Rejection>>;

/// The [`Convert`] of consumer groups: an empty classic group is replaced, and one with members is upgraded.
pub const UPGRADE: Convert<Consumer> = |gx, id, classic| match classic.size() {
    0 => Some(Ok(ConsumerGroup::new(Arc::clone(id)))),
    _ => Some(ConsumerGroup::from_classic(gx, id, classic)),
};

fn not_found(group: &str) -> Rejection {
    Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} not found."))
}

fn wrong_type<P: GroupType>(group: &str) -> Rejection {
    Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} is not a {} group.", P::NAME))
}

impl GroupCoordinator {
    /// Returns a group of type `P` that durably exists. It may include changes that are not committed yet.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`.
    pub fn heartbeat_group<P: GroupType>(&self, index: i32, group: &str) -> Result<&HeartbeatGroup<P>, Rejection> {
        let entry = self.table.entry(index, group).filter(|entry| entry.is_stored).ok_or_else(|| not_found(group))?;
        P::of(&entry.group).ok_or_else(|| wrong_type::<P>(group))
    }

    /// Checks that the coordinator can take a heartbeat with `bytes` of fields. If not, a member's session is renewed,
    /// since it is not at fault.
    ///
    /// # Errors
    /// `UNKNOWN_SERVER_ERROR` if the fields or the group are too large to be stored, `COORDINATOR_NOT_AVAILABLE` if the
    /// memory is full, or the error of the group's last write.
    pub fn check_heartbeat<P: GroupType>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        request: &Heartbeat<'_, P::Unit>,
        bytes: usize,
    ) -> Result<(), Rejection> {
        // Leaving only frees state.
        if request.epoch < JOIN_EPOCH {
            return Ok(());
        }
        if bytes > self.record_bytes_max(cx, index) {
            return Err(Rejection::new(ErrorCode::UNKNOWN_SERVER_ERROR, "The subscription is too large to be stored."));
        }

        let entry = self.table.entry(index, group);
        let is_member = entry.and_then(|entry| P::of(&entry.group)).is_some_and(|group| {
            let is_successor = request.instance_id.is_some_and(|it| group.static_id(it).is_some());
            is_successor || group.members().contains_key(request.member_id)
        });
        // An unknown member that is not joining adds nothing either: its heartbeat is going to be rejected.
        let adds_no_state = if is_member { bytes == 0 } else { request.epoch > JOIN_EPOCH };
        let error = match entry.and_then(|entry| entry.writer.failure()) {
            // Members must expire for an oversized group to recover.
            Some(ErrorCode::UNKNOWN_SERVER_ERROR) => return Err(ErrorCode::UNKNOWN_SERVER_ERROR.into()),
            Some(error) => error,
            None if adds_no_state || self.table.usage.has_memory_for_member(cx, usize::from(is_member), bytes) => {
                return Ok(());
            }
            None => {
                self.table.usage.warn_memory_full(cx);
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            }
        };

        self.with_group(cx, index, group, |group, gx| {
            if let Some(group) = P::of_mut(group) {
                group.renew_session(gx, request.member_id);
            }
        });
        Err(error.into())
    }

    /// Applies `change` to a group of type `P`. If `create` is given, a missing group is created, and a classic one is
    /// converted if `create` allows it; neither happens if `change` fails. Follow with [`Self::wait_for_group`].
    ///
    /// # Errors
    /// Those of `change`, `GROUP_ID_NOT_FOUND`, or `COORDINATOR_NOT_AVAILABLE` during a deletion or at a limit.
    pub fn update_group<P: GroupType, R>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        create: Option<Convert<P>>,
        change: impl FnOnce(&mut HeartbeatGroup<P>, &mut GroupContext<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let is_new = self.table.entry(index, group).is_none();
        if is_new && create.is_none() {
            return Err(not_found(group));
        }
        if is_new && self.table.usage.is_offset_memory_full(cx) {
            self.table.usage.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE.into());
        }

        let name = self.table.get_or_create_group(cx, index, group)?;
        let outcome = self.with_group(cx, index, &name, |existing, gx| {
            if existing.is_deleted() {
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE.into());
            }
            if let Some(existing) = P::of_mut(existing) {
                return Ok((change(existing, gx)?, None));
            }

            // The replacement is built separately, so that a failed change leaves the existing group as it is.
            let mut replacement = if is_new {
                HeartbeatGroup::new(Arc::clone(&name))
            } else {
                let converted = match (create, existing.classic()) {
                    (Some(convert), Some(classic)) => convert(gx, &name, classic),
                    _ => None,
                };
                converted.unwrap_or_else(|| Err(wrong_type::<P>(group)))?
            };
            let result = change(&mut replacement, gx)?;
            Ok::<_, Rejection>((result, Some(P::wrap(replacement))))
        });

        let result = match outcome.expect("created above") {
            Ok((result, Some(replacement))) => {
                self.replace_classic(cx, index, &name, replacement, is_new);
                Ok(result)
            }
            Ok((result, None)) => Ok(result),
            Err(rejection) => Err(rejection),
        };

        self.handle_group_change(cx, index, &name);
        self.remove_if_unused(index, &name);
        result
    }

    /// Notes why the internal topics of a streams group cannot be created. This is not stored in the log.
    pub fn set_topic_creation_error(&mut self, index: i32, group: &str, error: Option<String>) {
        if let Some(entry) = self.table.entry_mut(index, group)
            && let Some(group) = Streams::of_mut(&mut entry.group)
        {
            group.protocol.creation_error = error;
        }
    }

    /// Registers `waiter` for the group's uncommitted changes.
    pub fn wait_for_group(&mut self, cx: &mut Context<'_>, index: i32, group: &str, waiter: Waiter) -> WriteStatus {
        match self.table.named_entry(index, group) {
            Some((name, entry)) if entry.is_writing() => {
                self.hold(cx, index, &name, Held::Written(waiter));
                WriteStatus::Pending
            }
            _ => WriteStatus::NotNeeded,
        }
    }

    /// Calls `operation` with a group, if it exists. Follow with [`Self::handle_group_change`] if it may change.
    pub(super) fn with_group<R>(
        &mut self,
        cx: &Context<'_>,
        index: i32,
        group: &str,
        operation: impl FnOnce(&mut AnyGroup, &mut GroupContext<'_>) -> R,
    ) -> Option<R> {
        // Larger assignments are allowed as long as an existing member could grow by any amount.
        let may_grow = self.table.usage.has_memory_for_member(cx, 1, usize::MAX);
        let entry = self.table.entry_mut(index, group)?;
        let config = cx.group_config(group);
        let topics_version = self.topic_changes + cx.authorizer.map_or(0, TopicAuthorizer::version);
        let mut gx = GroupContext { cx, config: &config, budget: &mut self.budget, may_grow, topics_version };
        Some(operation(&mut entry.group, &mut gx))
    }

    /// Logs, converts, accounts for and schedules a group after it may have changed.
    pub(super) fn handle_group_change(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>) {
        let Some(entry) = self.table.entry_mut(index, name) else { return };
        let needs_state = match Share::of_mut(&mut entry.group) {
            Some(group) => core::mem::take(&mut group.protocol.needs_initialization),
            None => false,
        };
        if let Some(group) = entry.group.heartbeat_group_mut() {
            for message in group.take_log() {
                cx.log(LogLevel::Info, message);
            }
        }

        // The change may have removed the last member that uses the consumer protocol.
        if let Some(group) = Consumer::of(&entry.group)
            && group.is_dirty()
            && let Some(stored) = group.to_classic(cx)
        {
            self.downgrade(cx, index, name, Some(stored));
        }

        if needs_state {
            self.share_tasks.request_initialization(index, name);
        }
        if self.table.entry(index, name).is_some_and(|entry| entry.is_writing()) {
            self.changed.insert((index, Arc::clone(name)));
        }

        self.table.update_memory_usage(index, name);
        self.set_timer(index, name);
    }

    /// Replaces a classic group. Its waiting members are told to rejoin.
    fn replace_classic(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        mut group: AnyGroup,
        is_new: bool,
    ) {
        let bytes_max = self.record_bytes_max(cx, index);
        let entry = self.table.entry_mut(index, name).expect("group exists");
        if !is_new {
            // Encode the new group now, so that it is in the same batch as the tombstone if it fits.
            let tombstone = records::group(name, None).expect("a group id fits in a key");
            let records = group.heartbeat_group_mut().and_then(|group| group.take_records(bytes_max));
            entry.writer.push(core::iter::once(tombstone).chain(records.into_iter().flatten()));
        }

        entry.stored = None;
        let mut old = core::mem::replace(&mut entry.group, group);

        let mut effects = Vec::new();
        old.classic_mut().expect("group was classic").shut_down(ErrorCode::REBALANCE_IN_PROGRESS, &mut effects);
        self.replies.emit_all(cx, effects);
    }

    /// Replaces a heartbeat protocol group with the classic group `stored`, which rebalances, or with an empty one.
    pub(super) fn downgrade(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, stored: Option<StoredGroup>) {
        let bytes_max = self.record_bytes_max(cx, index);
        let entry = self.table.entry_mut(index, name).expect("group exists");
        let mut group = match stored {
            Some(stored) => ClassicGroup::restore(cx.now, &settings(cx.config), (**name).into(), stored),
            None => ClassicGroup::new(cx.now, (**name).into()),
        };

        let mut stored = group.stored();
        if let Some(member) = stored.members.first() {
            // A classic record describes a stable group. This member expires on loading, which restarts the rebalance.
            stored.members.push(StoredMember {
                member_id: "departed".into(),
                instance_id: None,
                session_timeout_ms: 1,
                assignment: Bytes::new(),
                ..member.clone()
            });
        }

        let record = records::group(name, Some(&stored)).ok().filter(|record| record.size_max() <= bytes_max);
        let tombstones = entry.group.heartbeat_group().and_then(|group| group.tombstones().ok());
        // A group that is too large for one record stays as it is.
        let Some((tombstones, record)) = tombstones.zip(record) else { return };

        entry.writer.push(tombstones.into_iter().chain([record]));
        entry.stored = if stored.members.is_empty() { Some(stored) } else { None };

        let mut effects = Vec::new();
        group.rebalance_or_complete(cx.now, format_args!("converted from a consumer group"), &mut effects);
        entry.group = AnyGroup::Classic(group);
        cx.log(LogLevel::Info, format!("group {} was converted to a classic group", Sanitized(name)));
        self.changed.insert((index, Arc::clone(name)));
        self.apply_effects(cx, index, name, effects);
    }
}
