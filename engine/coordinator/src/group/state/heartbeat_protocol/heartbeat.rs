//! Heartbeats: joining, leaving, static membership and epoch validation.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::api::consumer_group_heartbeat::{JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH};
use corelog_wire::error_code::ErrorCode;

use super::records::RecordKey;
use super::{GroupContext, HeartbeatGroup, Member, MemberId, MemberState, Profile, Protocol, Rejection};

/// Upper bound on the heartbeat interval of a member that waits for an assignment, so that it gets it sooner.
const WAITING_HEARTBEAT_INTERVAL_MS: i32 = 1_000;

/// The fields that the heartbeat requests of all protocols have in common. `None` means unchanged.
#[derive(Clone, Debug)]
pub struct Heartbeat<'a, U> {
    /// The id that the member has chosen.
    pub member_id: &'a str,
    /// The member epoch. 0 joins, -1 leaves, and -2 leaves a static member's assignment reserved.
    pub epoch: i32,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<&'a str>,
    /// The client's rack.
    pub rack_id: Option<&'a str>,
    /// The time that the member may take to revoke units.
    pub rebalance_timeout_ms: Option<i32>,
    /// The client id in the request header.
    pub client_id: &'a str,
    /// The client's address.
    pub client_host: &'a str,
    /// The units that the member is using, sorted.
    pub owned: Option<Vec<U>>,
    /// Whether the request has all optional fields, as after an error. The response then has the assignment.
    pub is_full: bool,
}

impl<U> Heartbeat<'_, U> {
    /// Checks the fields that do not depend on the group's state.
    ///
    /// # Errors
    /// `INVALID_REQUEST`.
    pub fn validate(&self, group: &str) -> Result<(), Rejection> {
        let invalid = |message| Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
        let strings = [
            ("GroupId", Some(group)),
            ("MemberId", Some(self.member_id)),
            ("InstanceId", self.instance_id),
            ("RackId", self.rack_id),
        ];
        if let Some((name, _)) = strings.iter().find(|(_, value)| value.is_some_and(|it| it.trim().is_empty())) {
            return invalid(format!("{name} can't be empty."));
        }

        match self.epoch {
            ..STATIC_LEAVE_EPOCH => invalid("MemberEpoch is invalid.".into()),
            STATIC_LEAVE_EPOCH if self.instance_id.is_none() => {
                invalid("MemberEpoch -2 requires an InstanceId.".into())
            }
            _ => Ok(()),
        }
    }
}

/// The response to a successful heartbeat.
#[derive(Clone, Debug)]
pub struct HeartbeatResult<U> {
    /// The member's id.
    pub member_id: MemberId,
    /// The member epoch for the next heartbeat.
    pub epoch: i32,
    /// The time until the next heartbeat.
    pub heartbeat_interval_ms: i32,
    /// Sorted; `None` if unchanged.
    pub assignment: Option<Vec<U>>,
}

impl<U> HeartbeatResult<U> {
    /// Asks for the next heartbeat soon, because the member's assignment is likely to change.
    pub(crate) fn expect_assignment(&mut self) {
        self.heartbeat_interval_ms = self.heartbeat_interval_ms.min(WAITING_HEARTBEAT_INTERVAL_MS);
    }
}

impl<P: Protocol> HeartbeatGroup<P> {
    /// Handles a validated heartbeat. `update` applies the protocol's own request fields.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID`, `FENCED_MEMBER_EPOCH`, `FENCED_INSTANCE_ID`, `UNRELEASED_INSTANCE_ID` or
    /// `GROUP_MAX_SIZE_REACHED`.
    pub fn heartbeat(
        &mut self,
        gx: &mut GroupContext<'_>,
        request: &Heartbeat<'_, P::Unit>,
        update: impl FnOnce(&mut P::Details),
    ) -> Result<HeartbeatResult<P::Unit>, Rejection> {
        // A member with the previous epoch has missed a response.
        let is_behind = self.members.get(request.member_id).is_none_or(|it| it.current.epoch != request.epoch);
        let id = match request.epoch {
            ..JOIN_EPOCH => return self.leave(request),
            JOIN_EPOCH => self.admit(gx, request.member_id, request.instance_id, false)?,
            _ => self.check_epoch(request)?,
        };
        let is_assignment_changed = self.advance(gx, &id, request, update);

        let current = &self.members[&id].current;
        let sends_assignment = is_assignment_changed || request.is_full || is_behind;
        let is_waiting = current.state == MemberState::Unreleased
            || self.epoch > self.assignment_epoch
            || (request.epoch == JOIN_EPOCH && current.assigned.is_empty());

        let mut result = HeartbeatResult {
            epoch: current.epoch,
            heartbeat_interval_ms: P::timing(gx.config).heartbeat_interval_ms,
            assignment: sends_assignment.then(|| current.assigned.iter().map(|(unit, _)| unit.clone()).collect()),
            member_id: id,
        };
        if is_waiting {
            result.expect_assignment();
        }
        Ok(result)
    }

    /// Updates an admitted member, the group epoch, the target assignment and the member's assignment, in that order.
    /// Returns whether the last of these changed.
    pub(crate) fn advance(
        &mut self,
        gx: &mut GroupContext<'_>,
        id: &MemberId,
        request: &Heartbeat<'_, P::Unit>,
        update: impl FnOnce(&mut P::Details),
    ) -> bool {
        let previous = self.update_profile(id, request, update);
        self.refresh(gx, id, previous.as_ref());
        self.renew_session(gx, id);
        self.reconcile(gx, id, request.owned.as_deref())
    }

    /// Raises the group epoch and computes the target assignment, if they are due.
    pub(crate) fn refresh(&mut self, gx: &mut GroupContext<'_>, id: &MemberId, previous: Option<&P::Details>) {
        if P::refresh(self, gx, id, previous) {
            self.bump_epoch();
        }
        self.assign_if_due(gx);
    }

    /// Finds or adds a joining member. A static member inherits the assignment of its predecessor, which must have
    /// left unless `may_replace` is set.
    ///
    /// Unlike in Kafka, a static member can repeat its own join, whose response may have been lost.
    pub(crate) fn admit(
        &mut self,
        gx: &GroupContext<'_>,
        id: &str,
        instance_id: Option<&str>,
        may_replace: bool,
    ) -> Result<MemberId, Rejection> {
        match instance_id.and_then(|it| self.static_id(it)) {
            Some(old_id) if **old_id != *id => self.replace_static(&Arc::clone(old_id), id, may_replace),
            _ => self.find_or_add(gx, id),
        }
    }

    fn find_or_add(&mut self, gx: &GroupContext<'_>, id: &str) -> Result<MemberId, Rejection> {
        if let Some((id, _)) = self.members.get_key_value(id) {
            return Ok(Arc::clone(id));
        }

        let members_max = P::members_max(gx.cx.config);
        if self.members.len() >= members_max {
            let message = format!("The {} group has reached its maximum capacity of {members_max} members.", P::NAME);
            return Err(Rejection::new(ErrorCode::GROUP_MAX_SIZE_REACHED, message));
        }

        let id = id.into();
        self.insert(&id, Member::new(Profile::default()));
        Ok(id)
    }

    /// Gives the instance id, target and assignment of static member `old_id` to member `id`.
    fn replace_static(&mut self, old_id: &MemberId, id: &str, may_replace: bool) -> Result<MemberId, Rejection> {
        let old = &self.members[old_id];
        if !may_replace && old.current.epoch != STATIC_LEAVE_EPOCH && !P::is_classic(&old.profile.details) {
            let message = format!("Static member {id} cannot join: its instance id is owned by member {old_id}.");
            return Err(Rejection::new(ErrorCode::UNRELEASED_INSTANCE_ID, message));
        }

        let mut member = Member { target: old.target.clone(), ..Member::new(old.profile.clone()) };
        member.current.assigned = old.current.assigned.iter().map(|(unit, _)| (unit.clone(), JOIN_EPOCH)).collect();
        let is_duplicate = self.members.contains_key(id);
        let id = id.into();
        self.insert(&id, member);
        if is_duplicate {
            // The id belonged to another member, whose target is now unassigned.
            self.bump_epoch();
        }
        Ok(id)
    }

    /// Accepts the member's epoch, or its previous one if it uses nothing beyond its current assignment.
    fn check_epoch(&self, request: &Heartbeat<'_, P::Unit>) -> Result<MemberId, Rejection> {
        let (id, Member { current, .. }) = self.find(request.member_id, request.instance_id)?;
        let is_subset = |owned: &Vec<P::Unit>| {
            let assigned: Vec<_> = current.assigned.iter().map(|(unit, _)| unit.clone()).collect();
            let was_promoted = |unit| P::is_replica(unit) && P::in_other_role(unit, &assigned).is_some();
            owned.iter().all(|unit| assigned.binary_search(unit).is_ok() || was_promoted(unit))
        };
        let is_retry = request.epoch == current.previous_epoch
            && request.epoch < current.epoch
            && (!P::REVOKES || request.owned.as_ref().is_some_and(is_subset));
        if request.epoch == current.epoch || is_retry {
            return Ok(Arc::clone(id));
        }

        let received = request.epoch;
        let known = current.epoch;
        let comparison = if received > known { "greater" } else { "smaller" };
        let message = format!(
            "The {} group member has a {comparison} member epoch ({received}) than the one known by the group \
             coordinator ({known}). The member must abandon all its partitions and rejoin.",
            P::NAME
        );
        Err(Rejection::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
    }

    /// Returns the former details if the profile changed.
    fn update_profile(
        &mut self,
        id: &MemberId,
        request: &Heartbeat<'_, P::Unit>,
        update: impl FnOnce(&mut P::Details),
    ) -> Option<P::Details> {
        let old = &self.members[id].profile;
        // Most heartbeats change nothing, so equal strings are not allocated again.
        let reuse = |old: &Arc<str>, new: &str| if **old == *new { Arc::clone(old) } else { new.into() };
        let optional = |old: &Option<Arc<str>>, new: Option<&str>| match (old, new) {
            (Some(old), Some(new)) => Some(reuse(old, new)),
            (old, new) => new.map(Arc::from).or_else(|| old.clone()),
        };

        let mut profile = Profile {
            instance_id: optional(&old.instance_id, request.instance_id),
            rack_id: optional(&old.rack_id, request.rack_id),
            client_id: reuse(&old.client_id, request.client_id),
            client_host: reuse(&old.client_host, request.client_host),
            rebalance_timeout_ms: request.rebalance_timeout_ms.unwrap_or(old.rebalance_timeout_ms),
            details: old.details.clone(),
        };
        update(&mut profile.details);
        if profile == *old {
            return None;
        }

        if let Some(instance_id) = &old.instance_id {
            self.instances.remove(instance_id);
        }
        if let Some(instance_id) = &profile.instance_id {
            self.instances.insert(Arc::clone(instance_id), Arc::clone(id));
        }

        // Index the new details first, so that the state that they have in common with the old ones is kept.
        self.protocol.add_member(&mut profile.details);
        let old = self.update(id, |_, member| core::mem::replace(&mut member.profile, profile));

        if let Some(obsolete) = self.protocol.remove_member(&old.details) {
            self.dirty.insert(RecordKey::Other(obsolete));
        }
        self.dirty.insert(RecordKey::Member(Arc::clone(id)));
        Some(old.details)
    }

    fn leave(&mut self, request: &Heartbeat<'_, P::Unit>) -> Result<HeartbeatResult<P::Unit>, Rejection> {
        let id = Arc::clone(self.find(request.member_id, request.instance_id)?.0);
        if request.epoch == LEAVE_EPOCH {
            self.remove(&id);
            self.bump_epoch();
        } else {
            // A static member keeps its assignment for its successor, but no longer uses what it had to revoke.
            self.update(&id, |_, member| {
                member.current.epoch = STATIC_LEAVE_EPOCH;
                member.current.revoking = Vec::new();
                member.rebalance_deadline = None;
            });
            self.dirty.insert(RecordKey::Current(Arc::clone(&id)));
        }
        Ok(HeartbeatResult { member_id: id, epoch: request.epoch, heartbeat_interval_ms: 0, assignment: None })
    }
}
