//! Coordinator operations on [heartbeat protocol](super::state::heartbeat_protocol) groups: creation, conversion,
//! heartbeats and description.

use alloc::string::String;
use alloc::sync::Arc;

use corelog_base::fair_limit::Demand;
use corelog_base::types::Principal;
use corelog_wire::api::consumer_group_heartbeat::JOIN_EPOCH;
use corelog_wire::error_code::ErrorCode;

use super::GroupCoordinator;
use super::requests::WriteStatus;
use super::state::GroupType;
use super::state::consumer::{Consumer, ConsumerGroup};
use super::state::heartbeat_protocol::{GroupContext, Heartbeat, HeartbeatGroup, Rejection};
use super::state::streams::Streams;
pub use super::store::Convert;
use super::store::{not_found, wrong_type};
use super::writer::Held;
use crate::context::Context;
use crate::runtime::Waiter;

/// The [`Convert`] of consumer groups: an empty classic group is replaced, and one with members is upgraded.
pub const UPGRADE: Convert<Consumer> = |gx, id, classic| match classic.size() {
    0 => Some(Ok(ConsumerGroup::new(Arc::clone(id)))),
    _ => Some(ConsumerGroup::from_classic(gx, id, classic)),
};

/// Estimated memory of a subscribed topic, without its name.
const TOPIC_BYTES: usize = 96;

/// The state that a heartbeat adds to its group.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatSize {
    /// The size of its fields in a record, or 0 if it changes none.
    pub bytes: usize,
    /// The number of topics that it names.
    pub topics: usize,
}

impl GroupCoordinator {
    /// Returns a group of type `P` that durably exists. It may include changes that are not committed yet.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`.
    pub fn heartbeat_group<P: GroupType>(&self, index: i32, group: &str) -> Result<&HeartbeatGroup<P>, Rejection> {
        let entry =
            self.store.table.entry(index, group).filter(|entry| entry.is_stored).ok_or_else(|| not_found(group))?;
        P::of(&entry.group).ok_or_else(|| wrong_type::<P>(group))
    }

    /// Checks that the coordinator can take a heartbeat of this size. If not, a member's session is renewed,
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
        sender: &Principal,
        HeartbeatSize { bytes, topics }: HeartbeatSize,
    ) -> Result<(), Rejection> {
        // Leaving only frees state.
        if request.epoch < JOIN_EPOCH {
            return Ok(());
        }
        if bytes > self.store.record_bytes_max(cx, index) {
            return Err(Rejection::new(ErrorCode::UNKNOWN_SERVER_ERROR, "The subscription is too large to be stored."));
        }

        let entry = self.store.table.entry(index, group);
        let is_member = entry.and_then(|entry| P::of(&entry.group)).is_some_and(|group| {
            let is_successor = request.instance_id.is_some_and(|it| group.static_id(it).is_some());
            is_successor || group.members().contains_key(request.member_id)
        });
        // An unknown member that is not joining adds nothing either: its heartbeat is going to be rejected.
        let adds_no_state = if is_member { bytes == 0 } else { request.epoch > JOIN_EPOCH };
        let demand = if is_member { Demand::Ongoing } else { Demand::New };
        let fits = || bytes + topics * TOPIC_BYTES <= self.store.table.usage.member_room(cx, entry, sender, demand);
        let error = match entry.and_then(|entry| entry.writer.failure()) {
            // Members must expire for an oversized group to recover.
            Some(ErrorCode::UNKNOWN_SERVER_ERROR) => return Err(ErrorCode::UNKNOWN_SERVER_ERROR.into()),
            Some(error) => error,
            None if adds_no_state || fits() => return Ok(()),
            None => {
                self.store.table.usage.warn_memory_full(cx);
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            }
        };

        self.store.with_group(cx, index, group, |group, gx| {
            if let Some(group) = P::of_mut(group) {
                group.renew_session(gx, request.member_id);
            }
        });
        Err(error.into())
    }

    /// Applies `change` to a group of type `P`. If `create` is given, a missing group is created for its principal, and
    /// a classic one is converted if `create` allows it; neither happens if `change` fails. Follow with
    /// [`Self::wait_for_group`].
    ///
    /// # Errors
    /// Those of `change`, `GROUP_ID_NOT_FOUND`, or `COORDINATOR_NOT_AVAILABLE` during a deletion or at a limit.
    pub fn update_group<P: GroupType, R>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        create: Option<(Convert<P>, &Principal)>,
        change: impl FnOnce(&mut HeartbeatGroup<P>, &mut GroupContext<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        self.store.update_group(cx, index, group, create, change)
    }

    /// Notes why the internal topics of a streams group cannot be created. This is not stored in the log.
    pub fn set_topic_creation_error(&mut self, index: i32, group: &str, error: Option<String>) {
        if let Some(entry) = self.store.table.entry_mut(index, group)
            && let Some(group) = Streams::of_mut(&mut entry.group)
        {
            group.protocol.creation_error = error;
        }
    }

    /// Registers `waiter` for the group's uncommitted changes.
    pub fn wait_for_group(&mut self, cx: &mut Context<'_>, index: i32, group: &str, waiter: Waiter) -> WriteStatus {
        match self.store.table.named_entry(index, group) {
            Some((name, entry)) if entry.is_writing() => {
                self.store.hold(cx, index, &name, Held::Written(waiter));
                WriteStatus::Pending
            }
            _ => WriteStatus::NotNeeded,
        }
    }
}
