//! Member liveness: Heartbeat, offset commit validation, LeaveGroup and session expiration.

use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Now};
use corelog_wire::error_code::ErrorCode;

use super::members::{Expired, RemovedMember};
use super::requests::{LeavingMember, Sanitized};
use super::{ClassicGroup, Effect, GroupState, JoinResponse, SyncResponse};

impl<T> ClassicGroup<T> {
    /// Handles a Heartbeat request.
    pub(crate) fn heartbeat(
        &mut self,
        now: Now,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> ErrorCode {
        if self.state == GroupState::Dead {
            return ErrorCode::COORDINATOR_NOT_AVAILABLE;
        }
        if let Err(error) = self.check_generation(member_id, instance_id, generation) {
            return error;
        }

        self.members.renew_session(now.monotonic, member_id);
        match self.state {
            GroupState::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
            _ => ErrorCode::NONE,
        }
    }

    /// Validates an OffsetCommit, or a TxnOffsetCommit if `is_transactional`. Only the former renews the session.
    pub(crate) fn check_commit(
        &mut self,
        now: Now,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
        is_transactional: bool,
    ) -> Result<(), ErrorCode> {
        match self.state {
            GroupState::Dead => return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            // An admin client, or a consumer with manual assignment.
            GroupState::Empty if generation < 0 => return Ok(()),
            _ => {}
        }

        let is_anonymous = generation < 0 && member_id.is_empty() && instance_id.is_none();
        if is_anonymous {
            // TxnOffsetCommit has no member fields before KIP-447.
            return if is_transactional { Ok(()) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) };
        }

        self.check_generation(member_id, instance_id, generation)?;
        match self.state {
            _ if is_transactional => {}
            GroupState::CompletingRebalance => return Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => self.members.renew_session(now.monotonic, member_id),
        }
        Ok(())
    }

    fn check_generation(&self, member_id: &str, instance_id: Option<&str>, generation: i32) -> Result<(), ErrorCode> {
        self.members.validate(member_id, instance_id, generation > self.generation)?;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::ILLEGAL_GENERATION) }
    }

    /// Handles a LeaveGroup request. Returns an error code per member, or a top-level error.
    pub(crate) fn leave(
        &mut self,
        now: Now,
        members: &[LeavingMember<'_>],
        out: &mut Vec<Effect<T>>,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        if self.state == GroupState::Dead {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let size = self.members.len();
        let codes: Vec<_> = members.iter().map(|leaving| self.leave_one(leaving, out)).collect();

        if self.members.len() == size {
            // A pending member may have left.
            self.maybe_complete_join(now, out);
        } else if let Some((first, _)) = members.iter().zip(&codes).find(|(_, code)| code.is_none()) {
            let name = first.instance_id.unwrap_or(first.member_id);
            let reason = first.reason.unwrap_or("not given");
            let message = format_args!("member {} left, reason: {}", Sanitized(name), Sanitized(reason));
            self.rebalance_or_complete(now, message, out);
        }
        Ok(codes)
    }

    fn leave_one(&mut self, leaving: &LeavingMember<'_>, out: &mut Vec<Effect<T>>) -> ErrorCode {
        if self.members.remove_pending(leaving.member_id) {
            return ErrorCode::NONE;
        }

        let id = match (leaving.member_id, leaving.instance_id) {
            ("", Some(instance_id)) => self.members.static_id(instance_id).cloned(),
            (id, instance_id) => match self.members.validate(id, instance_id, true) {
                Ok(()) => Some(id.into()),
                Err(error) => return error,
            },
        };
        match id {
            Some(id) if self.remove_member(&id, out) => ErrorCode::NONE,
            _ => ErrorCode::UNKNOWN_MEMBER_ID,
        }
    }

    /// Removes a member and fails its waiting requests with `UNKNOWN_MEMBER_ID`. Returns whether it existed.
    pub(super) fn remove_member(&mut self, id: &str, out: &mut Vec<Effect<T>>) -> bool {
        let Some(RemovedMember { joining, syncing, .. }) = self.members.remove(id) else {
            return false;
        };

        let error = ErrorCode::UNKNOWN_MEMBER_ID;
        if let Some(waiter) = joining {
            out.push(Effect::Join { waiter, response: JoinResponse::rejected(error, "") });
        }
        if let Some(waiter) = syncing {
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(error) });
        }

        if self.is_leader(id) {
            self.leader = self.members.first_id();
        }
        true
    }

    /// Fires all due timers. Call when [`Self::next_deadline`] has passed.
    pub(crate) fn expire(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        let is_due = |deadline: Option<Instant>| deadline.is_some_and(|deadline| deadline <= now.monotonic);
        loop {
            if let Some(expired) = self.members.next_expired(now.monotonic) {
                self.handle_expired(now, &expired, out);
            } else if is_due(self.join_phase.as_ref().map(|phase| phase.deadline)) {
                self.join_timed_out(now, out);
            } else if is_due(self.sync_deadline) {
                self.sync_timed_out(now, out);
            } else {
                break;
            }
        }
    }

    fn handle_expired(&mut self, now: Now, expired: &Expired, out: &mut Vec<Effect<T>>) {
        match expired {
            // A pending member can only have been delaying the join phase.
            Expired::Pending(_) => self.maybe_complete_join(now, out),
            Expired::Member(id) => {
                self.log(LogLevel::Info, format_args!("is removing member {}: session timed out", Sanitized(id)), out);
                self.remove_member(id, out);
                self.rebalance_or_complete(now, format_args!("member {} timed out", Sanitized(id)), out);
            }
        }
    }
}
