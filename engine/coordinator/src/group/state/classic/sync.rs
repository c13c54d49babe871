//! SyncGroup handling: receives the leader's assignment and distributes it.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::LogLevel;
use corelog_base::types::Now;
use corelog_wire::error_code::ErrorCode;

use super::requests::SyncParams;
use super::{ClassicGroup, Effect, GroupState, SyncResponse};

impl<T> ClassicGroup<T> {
    /// Handles a SyncGroup request and renews the session. The response is an [`Effect::Sync`], now or later.
    pub(crate) fn sync(&mut self, now: Now, params: SyncParams<'_>, waiter: T, out: &mut Vec<Effect<T>>) {
        if let Err(error) = self.check_sync(&params) {
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(error) });
            return;
        }

        let id = params.member_id;
        self.members.set_sync_pending(id, false);
        if self.members.have_all_synced() {
            self.sync_deadline = None;
        }
        self.members.renew_session(now.monotonic, id);

        if self.state == GroupState::Stable {
            out.push(Effect::Sync { waiter, response: self.sync_result(id) });
            return;
        }

        assert_eq!(self.state, GroupState::CompletingRebalance);
        if let Some(waiter) = self.members.wait_to_sync(id, waiter) {
            // A retry, probably on a new connection.
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(ErrorCode::REBALANCE_IN_PROGRESS) });
        }
        // If the leader retries, its first assignment stands.
        if self.is_leader(id) && self.assignment_ticket.is_none() {
            self.assign(&params.assignments, out);
        }
    }

    fn check_sync(&self, params: &SyncParams<'_>) -> Result<(), ErrorCode> {
        match self.state {
            GroupState::Dead => return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            GroupState::Empty => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
            _ => {
                let is_later = params.generation > self.generation;
                self.members.validate(params.member_id, params.instance_id, is_later)?;
            }
        }

        if params.generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }

        let differs = |requested: Option<&str>, current: Option<&str>| {
            requested.is_some() && current.is_some() && requested != current
        };
        if differs(params.protocol_type, self.protocol_type()) || differs(params.protocol_name, self.protocol_name()) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        match self.state {
            GroupState::PreparingRebalance => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Persists the leader's assignment. Omitted members get an empty one.
    fn assign(&mut self, assignments: &[(&str, &[u8])], out: &mut Vec<Effect<T>>) {
        for (_, member) in self.members.iter_mut() {
            member.next_assignment = Some(Bytes::new());
        }

        self.assigned_bytes = 0;
        for (id, assignment) in assignments {
            if let Some(member) = self.members.get_mut(id) {
                let before = member.next_assignment.replace(Bytes::copy_from_slice(assignment));
                self.assigned_bytes += assignment.len();
                self.assigned_bytes -= before.map_or(0, |it| it.len());
            }
        }

        let size = self.members.len();
        let static_size = self.members.static_len();
        let message = format_args!("received an assignment for {size} members ({static_size} static)");
        self.log(LogLevel::Info, message, out);
        self.assignment_ticket = Some(self.persist(out));
    }

    /// Builds a successful SyncGroup response.
    pub(super) fn sync_result(&self, id: &str) -> SyncResponse {
        SyncResponse {
            error: ErrorCode::NONE,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment: self.members.get(id).expect("only members have assignments").assignment.clone(),
        }
    }
}
