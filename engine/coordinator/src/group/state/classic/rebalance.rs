//! Rebalance phases: join, leader and protocol selection, sync, and persisting the assignment.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Micros, Now};
use corelog_wire::error_code::ErrorCode;

use super::effects::PersistTicket;
use super::members::{Member, timeout_from_millis};
use super::requests::Sanitized;
use super::{ClassicGroup, Effect, GroupState, MemberId, StoredGroup, StoredMember, SyncResponse};

/// Minimum extension of a join phase that no member has joined.
const JOIN_EXTENSION_MIN: Micros = Micros::from_secs(1);

/// State of the PreparingRebalance phase.
#[derive(Debug)]
pub(super) struct JoinPhase {
    pub(super) deadline: Instant,
    /// Set if the group was Empty. The phase then continues even after all known members have joined.
    pub(super) initial: Option<InitialDelay>,
    /// Whether the phase has already timed out with no member joined.
    is_extended: bool,
}

/// Initial rebalance delay of a new group (KIP-134).
#[derive(Debug)]
pub(super) struct InitialDelay {
    /// The length of each delay.
    delay: Micros,
    /// The part of the rebalance timeout that is left for further delays.
    remaining: Micros,
    /// Whether a member joined during the current delay.
    pub(super) has_grown: bool,
}

impl<T> ClassicGroup<T> {
    /// Starts the initial rebalance delay when an Empty group gets a member.
    pub(super) fn begin_first_rebalance(&mut self, now: Now, delay_ms: i32, out: &mut Vec<Effect<T>>) {
        let delay = timeout_from_millis(delay_ms);
        self.transition_to(now, GroupState::PreparingRebalance);
        self.join_phase = Some(JoinPhase {
            deadline: now.monotonic.saturating_add(delay),
            initial: Some(InitialDelay {
                delay,
                remaining: self.members.rebalance_timeout().saturating_sub(delay),
                has_grown: false,
            }),
            is_extended: false,
        });
        self.log(LogLevel::Info, format_args!("is delaying its initial rebalance by {delay_ms} ms"), out);
    }

    /// After a membership change, starts a rebalance or tries to complete the current join phase.
    pub(crate) fn rebalance_or_complete(&mut self, now: Now, reason: fmt::Arguments<'_>, out: &mut Vec<Effect<T>>) {
        match self.state {
            GroupState::CompletingRebalance | GroupState::Stable => self.prepare_rebalance(now, reason, out),
            GroupState::PreparingRebalance => self.maybe_complete_join(now, out),
            GroupState::Empty | GroupState::Dead => {}
        }
    }

    /// Enters PreparingRebalance, requiring all members to rejoin.
    pub(super) fn prepare_rebalance(&mut self, now: Now, reason: fmt::Arguments<'_>, out: &mut Vec<Effect<T>>) {
        if self.state == GroupState::CompletingRebalance {
            self.discard_assignment(now, ErrorCode::REBALANCE_IN_PROGRESS, out);
        }
        self.members.take_pending_syncs();
        self.sync_deadline = None;
        self.clear_pending_writes();

        self.transition_to(now, GroupState::PreparingRebalance);
        self.log(LogLevel::Info, format_args!("is rebalancing after generation {}: {reason}", self.generation), out);
        let deadline = now.monotonic.saturating_add(self.members.rebalance_timeout());
        self.join_phase = Some(JoinPhase { deadline, initial: None, is_extended: false });
        self.maybe_complete_join(now, out);
    }

    /// Completes the join phase if all members have joined, except during the initial delay.
    pub(super) fn maybe_complete_join(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        if self.join_phase.as_ref().is_some_and(|phase| phase.initial.is_none()) && self.members.have_all_joined() {
            self.complete_join(now, out);
        }
    }

    /// Extends the initial delay if the group grew; otherwise completes the join phase.
    pub(super) fn join_timed_out(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        let phase = self.join_phase.as_mut().expect("group is in the join phase");
        if let Some(initial) = &mut phase.initial
            && core::mem::take(&mut initial.has_grown)
            && initial.remaining > Micros::ZERO
        {
            let delay = initial.delay.min(initial.remaining);
            initial.remaining = initial.remaining.saturating_sub(delay);
            phase.deadline = now.monotonic.saturating_add(delay);
            return;
        }
        self.complete_join(now, out);
    }

    /// Starts the next generation with the members that have joined.
    fn complete_join(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        assert_eq!(self.state, GroupState::PreparingRebalance);
        self.remove_absent(out);
        if !self.members.is_empty() && !self.elect_joined_leader() {
            // Only absent static members remain; wait for their sessions to expire. The minimum avoids spinning on a
            // zero rebalance timeout.
            let wait = self.members.rebalance_timeout().max(JOIN_EXTENSION_MIN);
            let deadline = now.monotonic.saturating_add(wait);
            let before = self.join_phase.replace(JoinPhase { deadline, initial: None, is_extended: true });
            if !before.is_some_and(|phase| phase.is_extended) {
                self.log(LogLevel::Warn, format_args!("cannot rebalance: no member has joined"), out);
            }
            return;
        }

        self.join_phase = None;
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol_name = self.members.select_protocol();
        self.set_subscribed_topics(self.read_subscriptions());

        if self.members.is_empty() {
            self.assigned_bytes = 0;
            self.transition_to(now, GroupState::Empty);
            self.log(LogLevel::Info, format_args!("is empty in generation {}", self.generation), out);
            self.persist(out);
        } else {
            self.begin_generation(now, out);
        }
    }

    /// Removes the members that have not joined, but not static ones, which may be restarting.
    fn remove_absent(&mut self, out: &mut Vec<Effect<T>>) {
        let absent = self.members.not_joining(|member| member.instance_id.is_none());
        for id in &absent {
            self.remove_member(id, out);
        }
        if let [first, rest @ ..] = &absent[..] {
            let more = rest.len();
            self.log(
                LogLevel::Info,
                format_args!("removed {} and {more} more members that did not rejoin", Sanitized(first)),
                out,
            );
        }
    }

    /// Ensures that the leader is a joined member. Returns false if there is none.
    fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |id: &MemberId| self.members.get(id).is_some_and(Member::is_joining);
        if !self.leader.as_ref().is_some_and(has_joined) {
            let Some((id, _)) = self.members.iter().find(|(_, member)| member.is_joining()) else {
                return false;
            };
            self.leader = Some(MemberId::clone(id));
        }
        true
    }

    /// Responds to all joins and enters CompletingRebalance. Absent static members stay in the generation and have the
    /// same sync deadline.
    fn begin_generation(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        self.transition_to(now, GroupState::CompletingRebalance);
        let generation = self.generation;
        let size = self.members.len();
        self.log(LogLevel::Info, format_args!("started generation {generation} with {size} members"), out);

        let absent = self.members.not_joining(|_| true);
        for (id, waiter) in self.members.take_all_joining() {
            out.push(Effect::Join { waiter, response: self.join_result(&id) });
            self.members.renew_session(now.monotonic, &id);
            self.members.set_sync_pending(&id, true);
            self.members.get_mut(&id).expect("joined member exists").is_new = false;
        }
        for id in absent {
            self.members.begin_session(now.monotonic, &id);
            self.members.set_sync_pending(&id, true);
        }

        self.sync_deadline = Some(now.monotonic.saturating_add(self.members.rebalance_timeout()));
    }

    /// Removes the members that did not send SyncGroup in time.
    pub(super) fn sync_timed_out(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        self.sync_deadline = None;
        let late = self.members.take_pending_syncs();
        for id in &late {
            self.remove_member(id, out);
        }
        if let [first, rest @ ..] = &late[..] {
            let more = rest.len();
            self.prepare_rebalance(now, format_args!("no SyncGroup from {} and {more} more", Sanitized(first)), out);
        }
    }

    /// Enters Stable and sends each waiting member its now durable assignment.
    fn assignment_stored(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        for (_, member) in self.members.iter_mut() {
            member.assignment = member.next_assignment.take().expect("every member has a pending assignment");
        }
        self.transition_to(now, GroupState::Stable);
        for (id, waiter) in self.members.take_all_syncing() {
            out.push(Effect::Sync { waiter, response: self.sync_result(&id) });
            self.members.renew_session(now.monotonic, &id);
        }
    }

    /// Clears all assignments and fails waiting SyncGroup requests.
    fn discard_assignment(&mut self, now: Now, error: ErrorCode, out: &mut Vec<Effect<T>>) {
        for (_, member) in self.members.iter_mut() {
            member.assignment = Bytes::new();
            member.next_assignment = None;
        }
        self.assigned_bytes = 0;
        for (id, waiter) in self.members.take_all_syncing() {
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(error) });
            self.members.renew_session(now.monotonic, &id);
        }
    }

    /// Handles the result of an [`Effect::Persist`].
    pub(crate) fn persisted(
        &mut self,
        now: Now,
        ticket: PersistTicket,
        result: Result<(), ErrorCode>,
        out: &mut Vec<Effect<T>>,
    ) {
        let result = result.map_err(client_error);
        if let Err(error) = result {
            self.log(LogLevel::Warn, format_args!("could not be persisted: {error}"), out);
        }

        if self.assignment_ticket == Some(ticket) {
            self.assignment_ticket = None;
            match result {
                Ok(()) => self.assignment_stored(now, out),
                Err(error) => {
                    self.discard_assignment(now, error, out);
                    self.prepare_rebalance(now, format_args!("failed to persist the assignment"), out);
                }
            }
        } else if self.replacement_ticket == Some(ticket) {
            self.replacement_ticket = None;
            match result {
                Ok(()) => self.complete_replacements(now, out),
                Err(error) => self.revert_replacements(now, error, out),
            }
            self.persist_replacements(out);
        }
        // Any other write was superseded by a rebalance, which persists its own result.
    }

    /// Ignores the results of all in-flight writes.
    pub(super) fn clear_pending_writes(&mut self) {
        self.assignment_ticket = None;
        self.replacement_ticket = None;
        self.replacements = Vec::new();
        self.next_replacements = Vec::new();
    }

    /// Requests a write of the group's metadata, including any pending assignment.
    pub(super) fn persist(&mut self, out: &mut Vec<Effect<T>>) -> PersistTicket {
        self.last_ticket.0 += 1;
        out.push(Effect::Persist { ticket: self.last_ticket, stored: self.stored() });
        self.last_ticket
    }

    /// Returns the metadata as it would be persisted now.
    pub(crate) fn stored(&self) -> StoredGroup {
        let protocol = self.protocol_name().unwrap_or_default();
        let stored = |(id, member): (&MemberId, &Member<T>)| StoredMember {
            member_id: MemberId::clone(id),
            instance_id: member.instance_id.clone(),
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            rebalance_timeout_ms: member.profile.rebalance_timeout_ms,
            session_timeout_ms: member.profile.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: member.next_assignment.as_ref().unwrap_or(&member.assignment).clone(),
        };
        StoredGroup {
            protocol_type: self.protocol_type.clone(),
            generation: self.generation,
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone(),
            current_state_timestamp_ms: self.state_since_ms,
            members: self.members.iter().map(stored).collect(),
        }
    }

    pub(super) fn log(&self, level: LogLevel, message: fmt::Arguments<'_>, out: &mut Vec<Effect<T>>) {
        out.push(Effect::Log(level, format!("group {} {message}", Sanitized(&self.id))));
    }
}

/// Maps a log append error to the error sent to members.
fn client_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::REQUEST_TIMED_OUT => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE | ErrorCode::INVALID_FETCH_SIZE => {
            ErrorCode::UNKNOWN_SERVER_ERROR
        }
        other => other,
    }
}
