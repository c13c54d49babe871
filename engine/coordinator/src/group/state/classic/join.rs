//! JoinGroup handling: admission, member ids and static member replacement.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::limits;
use corelog_base::types::{Micros, Now};
use corelog_wire::error_code::ErrorCode;

use super::members::{MEMBER_BYTES, Member, PROTOCOL_BYTES, Profile, Protocol, RemovedMember, timeout_from_millis};
use super::requests::{GroupSettings, JoinParams, Sanitized};
use super::{ClassicGroup, Effect, GroupState, JoinResponse, JoinedMember, MemberId, SyncResponse};

/// Time a new member may wait for its first generation, as in Kafka. It cannot heartbeat yet and may have died.
const NEW_MEMBER_JOIN_TIMEOUT: Micros = Micros::from_secs(300);

/// A static member that rejoined a Stable group and got a new id.
#[derive(Debug)]
pub(super) struct Replacement {
    pub(super) old_id: MemberId,
    pub(super) new_id: MemberId,
    /// Kept for rollback.
    pub(super) old_profile: Profile,
    pub(super) supports_skip_assignment: bool,
}

/// The action to take for a JoinGroup request.
enum Admission {
    /// Respond immediately.
    Respond(JoinResponse),
    /// A new member joins with this id.
    Add(MemberId),
    /// A static member gets a new id.
    Replace { old_id: MemberId, new_id: MemberId },
    /// An existing member joins the next generation.
    Rejoin(MemberId),
}

impl JoinParams<'_> {
    /// Returns the estimated bytes that the request adds. `before` is the size of the member's profile, or 0 if it is new.
    pub(crate) fn growth(&self, before: usize) -> usize {
        let protocols = self.protocols.iter().map(|(name, metadata)| PROTOCOL_BYTES + name.len() + metadata.len());
        let profile = self.client_id.len() + self.client_host.len() + protocols.sum::<usize>();
        if before > 0 {
            return profile.saturating_sub(before);
        }

        // The member id repeats the instance id, or else the client id.
        let ids = self.instance_id.map_or(self.client_id.len(), |id| 2 * id.len());
        MEMBER_BYTES + ids + self.protocol_type.len() + profile
    }
}

impl<T> ClassicGroup<T> {
    /// Handles a JoinGroup request. The response is an [`Effect::Join`], now or later. The caller validates the group
    /// id.
    pub(crate) fn join(
        &mut self,
        now: Now,
        settings: &GroupSettings,
        mut joining: JoinParams<'_>,
        waiter: T,
        out: &mut Vec<Effect<T>>,
    ) {
        // Of several protocols with the same name, the first is kept.
        let mut names = BTreeSet::new();
        joining.protocols.retain(|(name, _)| names.insert(*name));

        match self.admit(now, settings, &joining, out) {
            Admission::Respond(response) => out.push(Effect::Join { waiter, response }),
            Admission::Add(id) => self.add(now, settings, &id, &joining, waiter, out),
            Admission::Replace { old_id, new_id } => self.replace_static(now, &old_id, &new_id, &joining, waiter, out),
            Admission::Rejoin(id) => self.rejoin(now, &id, &joining, waiter, out),
        }
    }

    fn admit(
        &mut self,
        now: Now,
        settings: &GroupSettings,
        joining: &JoinParams<'_>,
        out: &mut Vec<Effect<T>>,
    ) -> Admission {
        let rejected = |error| Admission::Respond(JoinResponse::rejected(error, joining.member_id));
        if !(settings.min_session_timeout_ms..=settings.max_session_timeout_ms).contains(&joining.session_timeout_ms) {
            return rejected(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        if self.state == GroupState::Dead {
            return rejected(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        if !self.has_capacity_for(joining, settings.max_size) {
            self.evict(now, joining.member_id, out);
            return Admission::Respond(JoinResponse::rejected(ErrorCode::GROUP_MAX_SIZE_REACHED, ""));
        }
        if !self.supports_protocols(joining) {
            return rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }

        if joining.member_id.is_empty() { self.admit_new(now, joining) } else { self.admit_known(joining) }
    }

    /// Enforces `group.max.size`. During a rebalance only joined members count, so lowering the limit evicts the last
    /// to rejoin. Unlike in Kafka, a restarted static member can rejoin a full group.
    fn has_capacity_for(&self, joining: &JoinParams<'_>, size_max: usize) -> bool {
        let member_id = match joining.instance_id.and_then(|instance_id| self.members.static_id(instance_id)) {
            Some(current) if joining.member_id.is_empty() => &**current,
            _ => joining.member_id,
        };
        match self.state {
            GroupState::Empty | GroupState::Dead => true,
            GroupState::PreparingRebalance => {
                self.members.get(member_id).is_some_and(Member::is_joining) || self.members.joining_len() < size_max
            }
            GroupState::CompletingRebalance | GroupState::Stable => {
                self.members.get(member_id).is_some() || self.members.len() < size_max
            }
        }
    }

    fn evict(&mut self, now: Now, member_id: &str, out: &mut Vec<Effect<T>>) {
        let was_pending = self.members.remove_pending(member_id);
        if self.remove_member(member_id, out) || was_pending {
            self.maybe_complete_join(now, out);
        }
    }

    fn supports_protocols(&self, joining: &JoinParams<'_>) -> bool {
        let mut names = joining.protocols.iter().map(|(name, _)| *name);
        match self.state {
            GroupState::Empty => !joining.protocol_type.is_empty() && names.next().is_some(),
            _ => self.protocol_type() == Some(joining.protocol_type) && self.members.all_support_one_of(names),
        }
    }

    /// Admits a client that has no member id.
    fn admit_new(&mut self, now: Now, joining: &JoinParams<'_>) -> Admission {
        let new_id = joining.new_member_id.with_prefix(joining.instance_id.unwrap_or(joining.client_id));
        if let Some(instance_id) = joining.instance_id {
            return match self.members.static_id(instance_id) {
                Some(old_id) => Admission::Replace { old_id: MemberId::clone(old_id), new_id },
                None => Admission::Add(new_id),
            };
        }
        if !joining.requires_known_member_id {
            return Admission::Add(new_id);
        }

        // The member is added only when it returns with this id, so that retries do not fill the group (KIP-394).
        let until = now.monotonic.saturating_add(timeout_from_millis(joining.session_timeout_ms));
        self.members.add_pending(&new_id, until, limits::GROUP_PENDING_MEMBERS_MAX);
        Admission::Respond(JoinResponse::rejected(ErrorCode::MEMBER_ID_REQUIRED, &new_id))
    }

    /// Admits a client that has a member id.
    fn admit_known(&self, joining: &JoinParams<'_>) -> Admission {
        // Only dynamic members can be pending.
        if joining.instance_id.is_none()
            && let Some(id) = self.members.pending_id(joining.member_id)
        {
            return Admission::Add(id);
        }
        if let Err(error) = self.members.validate(joining.member_id, joining.instance_id, true) {
            return Admission::Respond(JoinResponse::rejected(error, joining.member_id));
        }

        let id = self.members.id(joining.member_id).expect("just validated");
        let is_unchanged = || {
            let member = self.members.get(&id).expect("just validated");
            member.profile.matches(&joining.protocols)
        };
        match self.state {
            // The member may have missed the response; resend it.
            GroupState::CompletingRebalance if is_unchanged() => Admission::Respond(self.join_result(&id)),
            // A rejoining leader always triggers a rebalance, as topic metadata may have changed.
            GroupState::Stable if !self.is_leader(&id) && is_unchanged() => Admission::Respond(self.join_result(&id)),
            _ => Admission::Rejoin(id),
        }
    }

    fn add(
        &mut self,
        now: Now,
        settings: &GroupSettings,
        id: &MemberId,
        joining: &JoinParams<'_>,
        waiter: T,
        out: &mut Vec<Effect<T>>,
    ) {
        if self.members.is_empty() {
            self.protocol_type = Some(joining.protocol_type.into());
        }

        let mut member = Member::new(joining.instance_id.map(Into::into), member_profile(joining), Bytes::new());
        member.is_new = true;
        self.members.insert(id, member);
        self.members.wait_to_join(id, waiter);
        self.members.set_session_deadline(now.monotonic.saturating_add(NEW_MEMBER_JOIN_TIMEOUT), id);
        self.leader.get_or_insert_with(|| MemberId::clone(id));

        if self.state == GroupState::Empty {
            self.begin_first_rebalance(now, settings.initial_rebalance_delay_ms, out);
            return;
        }

        if let Some(initial) = self.join_phase.as_mut().and_then(|phase| phase.initial.as_mut()) {
            initial.has_grown = true;
        }
        let reason = joining.reason.unwrap_or("not given");
        self.rebalance_or_complete(
            now,
            format_args!("member {} joins, reason: {}", Sanitized(id), Sanitized(reason)),
            out,
        );
    }

    fn rejoin(&mut self, now: Now, id: &MemberId, joining: &JoinParams<'_>, waiter: T, out: &mut Vec<Effect<T>>) {
        // The client id and host remain those of the first join.
        let old = &self.members.get(id).expect("only members rejoin").profile;
        let profile = Profile {
            client_id: old.client_id.clone(),
            client_host: old.client_host.clone(),
            ..member_profile(joining)
        };
        self.members.update(id, profile);

        self.wait_to_join(id, waiter, out);
        let reason = joining.reason.unwrap_or("not given");
        self.rebalance_or_complete(
            now,
            format_args!("member {} rejoins, reason: {}", Sanitized(id), Sanitized(reason)),
            out,
        );
    }

    fn wait_to_join(&mut self, id: &MemberId, waiter: T, out: &mut Vec<Effect<T>>) {
        if let Some(waiter) = self.members.wait_to_join(id, waiter) {
            // A retry, probably on a new connection. Kafka never responds to the first request; we fail it with a
            // retriable error.
            out.push(Effect::Join { waiter, response: JoinResponse::rejected(ErrorCode::REBALANCE_IN_PROGRESS, id) });
        }
    }

    /// Assigns a new id to a static member that joined without one, fencing the old id.
    fn replace_static(
        &mut self,
        now: Now,
        old_id: &MemberId,
        new_id: &MemberId,
        joining: &JoinParams<'_>,
        waiter: T,
        out: &mut Vec<Effect<T>>,
    ) {
        let was_leader = self.is_leader(old_id);
        let old_profile = self.rename(old_id, new_id, out);
        self.members.update(new_id, member_profile(joining));
        self.members.wait_to_join(new_id, waiter);
        self.members.renew_session(now.monotonic, new_id);

        match self.state {
            GroupState::Stable if self.keeps_protocol(&old_profile, new_id) => {
                assert!(!was_leader || self.is_leader(new_id), "leadership follows the new id");
                self.next_replacements.push(Replacement {
                    old_id: MemberId::clone(old_id),
                    new_id: MemberId::clone(new_id),
                    old_profile,
                    supports_skip_assignment: joining.supports_skip_assignment,
                });
                self.persist_replacements(out);
            }
            // Also in CompletingRebalance: the leader may be computing an assignment for the old id.
            _ => {
                let reason = format_args!("static member {} rejoined", Sanitized(new_id));
                self.rebalance_or_complete(now, reason, out);
            }
        }
    }

    /// Changes a static member's id and fences requests waiting under the old one.
    fn rename(&mut self, old_id: &MemberId, new_id: &MemberId, out: &mut Vec<Effect<T>>) -> Profile {
        let RemovedMember { member: old, joining, syncing } =
            self.members.remove(old_id).expect("only members are renamed");
        let error = ErrorCode::FENCED_INSTANCE_ID;
        if let Some(waiter) = joining {
            out.push(Effect::Join { waiter, response: JoinResponse::rejected(error, old_id) });
        }
        if let Some(waiter) = syncing {
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(error) });
        }

        let member = Member::new(old.instance_id, old.profile.clone(), old.assignment);
        self.members.insert(new_id, member);
        if self.is_leader(old_id) {
            self.leader = Some(MemberId::clone(new_id));
        }
        old.profile
    }

    /// Returns whether the selected protocol is unaffected by a member's new profile.
    fn keeps_protocol(&self, old_profile: &Profile, id: &str) -> bool {
        let profile = &self.members.get(id).expect("just renamed").profile;
        profile.has_same_preferences(old_profile) || self.members.select_protocol() == self.protocol_name
    }

    /// Persists all queued replacements in one record, unless such a write is already in flight.
    pub(super) fn persist_replacements(&mut self, out: &mut Vec<Effect<T>>) {
        if self.replacement_ticket.is_none() && !self.next_replacements.is_empty() {
            self.replacements = core::mem::take(&mut self.next_replacements);
            self.replacement_ticket = Some(self.persist(out));
        }
    }

    /// Responds to the replaced members, which keep their assignments without a rebalance.
    pub(super) fn complete_replacements(&mut self, now: Now, out: &mut Vec<Effect<T>>) {
        for replacement in core::mem::take(&mut self.replacements) {
            let id = &replacement.new_id;
            // It may have been replaced again.
            let Some(waiter) = self.members.take_joining(id) else {
                continue;
            };
            self.members.renew_session(now.monotonic, id);

            let mut response = self.join_result(id);
            if self.is_leader(id) {
                if replacement.supports_skip_assignment {
                    response.skip_assignment = true;
                } else {
                    // Hide the leadership, or the client would compute a new assignment.
                    response.leader = replacement.old_id;
                    response.members = Vec::new();
                }
            }
            out.push(Effect::Join { waiter, response });
        }
    }

    /// Restores the old ids after a failed write.
    pub(super) fn revert_replacements(&mut self, now: Now, error: ErrorCode, out: &mut Vec<Effect<T>>) {
        for replacement in core::mem::take(&mut self.replacements) {
            let Some(waiter) = self.members.take_joining(&replacement.new_id) else {
                continue;
            };
            out.push(Effect::Join { waiter, response: JoinResponse::rejected(error, "") });
            self.rename(&replacement.new_id, &replacement.old_id, out);
            self.members.update(&replacement.old_id, replacement.old_profile);
            self.members.renew_session(now.monotonic, &replacement.old_id);
        }
    }

    /// Builds a successful JoinGroup response for the current generation.
    pub(super) fn join_result(&self, id: &MemberId) -> JoinResponse {
        JoinResponse {
            error: ErrorCode::NONE,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            skip_assignment: false,
            member_id: MemberId::clone(id),
            members: if self.is_leader(id) { self.joined_members() } else { Vec::new() },
        }
    }

    fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol_name().expect("a generation with members has an assignor");
        let joined_member = |(id, member): (&MemberId, &Member<T>)| JoinedMember {
            member_id: MemberId::clone(id),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        };
        self.members.iter().map(joined_member).collect()
    }
}

fn member_profile(joining: &JoinParams<'_>) -> Profile {
    let protocol = |(name, metadata): &(&str, &[u8])| Protocol {
        name: (*name).into(),
        metadata: Bytes::copy_from_slice(metadata),
    };
    Profile {
        client_id: joining.client_id.into(),
        client_host: joining.client_host.into(),
        session_timeout_ms: joining.session_timeout_ms,
        rebalance_timeout_ms: joining.rebalance_timeout_ms,
        protocols: joining.protocols.iter().map(protocol).collect(),
    }
}
