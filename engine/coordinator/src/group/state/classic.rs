//! Classic group protocol state machine (KIP-62, 345, 394, 559, 800, 814).
//!
//! The group performs no I/O and returns [`Effect`]s. `T` identifies a request awaiting its response.
//!
//! Invariants:
//! - Every request gets exactly one response. JoinGroup waits only in PreparingRebalance or while a static member's new
//!   id is persisted; SyncGroup waits only in CompletingRebalance. Both states time out.
//! - A generation starts by responding to all pending joins, including the leader's.
//! - An assignment is persisted before it is sent, and only to members of its generation. A rebalance discards an
//!   assignment that is not yet durable.
//! - The group has members unless it is Empty, Dead or about to become Empty.
//! - A request costs O(log n) in the number of members; completing a rebalance phase costs O(n) per protocol.

mod effects;
mod join;
mod liveness;
mod members;
mod rebalance;
mod requests;
mod stored;
mod subscription;
mod sync;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::{Instant, Now};
use corelog_wire::error_code::ErrorCode;
pub use effects::{Effect, JoinResponse, JoinedMember, PersistTicket, SyncResponse};
use join::Replacement;
use members::{Member, Members, Profile, Protocol};
use rebalance::JoinPhase;
pub use requests::{GroupSettings, JoinParams, LeavingMember, MemberSuffix, Sanitized, SyncParams};
pub(crate) use stored::{StoredGroup, StoredMember};

/// A member id, assigned by the coordinator.
pub(crate) type MemberId = Arc<str>;

/// State of a classic group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupState {
    /// No members, but possibly offsets.
    Empty,
    /// Waiting for members to join the next generation.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member can fetch its assignment.
    Stable,
    /// Deleted or unloaded.
    Dead,
}

impl GroupState {
    /// Returns the name used in DescribeGroups and ListGroups.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

/// Start of the retention period of a group's offsets (KIP-211).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetExpiry {
    /// The time at which the group became empty, in Unix milliseconds.
    SinceEmpty(i64),
    /// Each offset's commit time. Subscribed topics are exempt.
    SinceCommit,
    /// Offsets do not expire in the current state.
    Never,
}

/// A group in a DescribeGroups response.
#[derive(Clone, Debug)]
pub struct GroupSummary<'a> {
    /// The client-visible state.
    pub state: GroupState,
    /// `None` until a member has joined.
    pub protocol_type: Option<&'a str>,
    /// The selected protocol; `None` unless the group is Stable.
    pub protocol_name: Option<&'a str>,
    /// Sorted by member id.
    pub members: Vec<MemberDescription<'a>>,
}

/// A member in a DescribeGroups response.
#[derive(Clone, Debug)]
pub struct MemberDescription<'a> {
    /// The id that the coordinator assigned.
    pub member_id: &'a str,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<&'a str>,
    /// The client id in the member's JoinGroup request.
    pub client_id: &'a str,
    /// The address from which the member joined.
    pub client_host: &'a str,
    /// Metadata for the selected protocol; empty unless the group is Stable.
    pub metadata: Bytes,
    /// The leader's assignment for the member.
    pub assignment: Bytes,
}

/// The protocol type whose member metadata is a topic subscription.
const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// Estimated fixed memory per group.
const GROUP_BYTES: usize = 1_024;

/// Estimated memory of a subscribed topic, without its name.
const SUBSCRIBED_TOPIC_BYTES: usize = 56;

/// A classic group.
#[derive(Debug)]
pub struct ClassicGroup<T> {
    id: String,
    state: GroupState,
    /// `None` for records written by Kafka before 2.1.
    state_since_ms: Option<i64>,
    generation: i32,
    protocol_type: Option<Arc<str>>,
    protocol_name: Option<Arc<str>>,
    leader: Option<MemberId>,
    members: Members<T>,
    subscribed_topics: Option<BTreeSet<String>>,
    /// Estimated memory of `subscribed_topics`.
    subscribed_bytes: usize,
    /// Total size of the latest assignment.
    assigned_bytes: usize,
    /// Set in PreparingRebalance.
    join_phase: Option<JoinPhase>,
    /// Members that have not sent SyncGroup by this time are removed.
    sync_deadline: Option<Instant>,
    last_ticket: PersistTicket,
    /// In-flight write of this generation's assignment.
    assignment_ticket: Option<PersistTicket>,
    /// In-flight write of `replacements`. Later ones queue in `next_replacements`.
    replacement_ticket: Option<PersistTicket>,
    replacements: Vec<Replacement>,
    next_replacements: Vec<Replacement>,
}

impl<T> ClassicGroup<T> {
    /// An empty group of generation 0.
    pub(crate) fn new(now: Now, id: String) -> Self {
        Self {
            id,
            state: GroupState::Empty,
            state_since_ms: Some(now.wall_ms),
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: Members::new(),
            subscribed_topics: None,
            subscribed_bytes: 0,
            assigned_bytes: 0,
            join_phase: None,
            sync_deadline: None,
            last_ticket: PersistTicket(0),
            assignment_ticket: None,
            replacement_ticket: None,
            replacements: Vec::new(),
            next_replacements: Vec::new(),
        }
    }

    /// Restores a persisted group and starts new sessions for its members. An oversized group begins a rebalance, so
    /// that members can commit before being evicted. Check [`Self::next_deadline`] afterwards.
    pub(crate) fn restore(now: Now, settings: &GroupSettings, id: String, stored: StoredGroup) -> Self {
        let mut group = Self::new(now, id);
        group.state_since_ms = stored.current_state_timestamp_ms;
        group.generation = stored.generation;
        group.protocol_type = stored.protocol_type.filter(|protocol_type| !protocol_type.is_empty());
        group.protocol_name = stored.protocol_name;
        group.assigned_bytes = stored.members.iter().map(|member| member.assignment.len()).sum();

        let protocol: Arc<str> = group.protocol_name.clone().unwrap_or_default();
        for member in stored.members {
            group.restore_member(now, &protocol, member);
        }

        if !group.members.is_empty() {
            group.state = GroupState::Stable;
            group.protocol_name = Some(protocol);
            group.leader = stored.leader.filter(|id| group.members.get(id).is_some()).or(group.members.first_id());
        }
        group.set_subscribed_topics(group.read_subscriptions());
        if group.members.len() > settings.max_size {
            group.prepare_rebalance(now, format_args!("group exceeds group.max.size"), &mut Vec::new());
        }
        group
    }

    /// If member or instance ids are duplicated, the last member wins.
    fn restore_member(&mut self, now: Now, protocol: &Arc<str>, stored: StoredMember) {
        let same_instance = stored.instance_id.as_deref().and_then(|instance_id| self.members.static_id(instance_id));
        let same_instance = same_instance.cloned();
        self.members.remove(&stored.member_id);
        if let Some(id) = same_instance {
            self.members.remove(&id);
        }

        let profile = Profile {
            client_id: stored.client_id,
            client_host: stored.client_host,
            session_timeout_ms: stored.session_timeout_ms,
            rebalance_timeout_ms: match stored.rebalance_timeout_ms {
                -1 => stored.session_timeout_ms,
                rebalance_timeout_ms => rebalance_timeout_ms,
            },
            protocols: [Protocol { name: Arc::clone(protocol), metadata: stored.subscription }].into(),
        };

        self.members.insert(&stored.member_id, Member::new(stored.instance_id, profile, stored.assignment));
        self.members.begin_session(now.monotonic, &stored.member_id);
        self.members.get_mut(&stored.member_id).expect("just added").is_unconfirmed = true;
    }

    /// Marks an empty group Dead. The caller writes the tombstone and removes the group.
    pub(crate) fn delete(&mut self) -> Result<(), ErrorCode> {
        match self.state {
            GroupState::Empty => {
                self.mark_dead();
                Ok(())
            }
            GroupState::Dead => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            _ => Err(ErrorCode::NON_EMPTY_GROUP),
        }
    }

    /// Marks the group Dead and fails all waiting requests with `error`.
    pub(crate) fn shut_down(&mut self, error: ErrorCode, out: &mut Vec<Effect<T>>) {
        for (id, waiter) in self.members.take_all_joining() {
            out.push(Effect::Join { waiter, response: JoinResponse::rejected(error, &id) });
        }
        for (_, waiter) in self.members.take_all_syncing() {
            out.push(Effect::Sync { waiter, response: SyncResponse::rejected(error) });
        }
        self.mark_dead();
    }

    /// Returns the monotonic deadline for [`Self::expire`]. It may be early.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let join_deadline = self.join_phase.as_ref().map(|phase| phase.deadline);
        [join_deadline, self.sync_deadline, self.members.next_timer()].into_iter().flatten().min()
    }

    /// Returns the current state.
    pub fn state(&self) -> GroupState {
        self.state
    }

    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    /// Iterates over the name and metadata of a member's protocols, by preference.
    pub(crate) fn protocols(&self, member_id: &str) -> impl Iterator<Item = (&str, Bytes)> {
        let protocols = self.members.get(member_id).into_iter().flat_map(|member| &member.profile.protocols);
        protocols.map(|protocol| (&*protocol.name, protocol.metadata.clone()))
    }

    /// Returns `None` until a member has joined.
    pub(crate) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Returns the protocol (assignor) selected for this generation.
    pub(crate) fn protocol_name(&self) -> Option<&str> {
        self.protocol_name.as_deref()
    }

    /// Returns the number of members, excluding pending ones.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns the estimated bytes used, excluding members. The id is stored twice.
    pub(crate) fn memory(&self) -> usize {
        GROUP_BYTES + 2 * self.id.len()
    }

    /// Returns the estimated bytes used by members and assignments.
    pub(crate) fn members_memory(&self) -> usize {
        let names: usize = self.protocol_type.iter().chain(&self.protocol_name).map(|name| name.len()).sum();
        self.members.memory() + self.assigned_bytes + self.subscribed_bytes + names
    }

    /// Returns the bytes that the assignments of a SyncGroup request would add.
    pub(crate) fn assignment_growth(&self, params: &SyncParams<'_>) -> usize {
        let bytes: usize = params.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        bytes.saturating_sub(self.assigned_bytes)
    }

    /// Sets the topics that the members consume. With `None`, the group is treated as subscribed to all.
    pub(crate) fn set_subscribed_topics(&mut self, topics: Option<BTreeSet<String>>) {
        self.subscribed_bytes = topics.iter().flatten().map(|topic| SUBSCRIBED_TOPIC_BYTES + topic.len()).sum();
        self.subscribed_topics = topics;
    }

    /// Returns the estimated size of a member's profile, or 0 for an unknown member.
    pub(crate) fn member_memory(&self, member_id: &str, instance_id: Option<&str>) -> usize {
        let static_member_id = || instance_id.and_then(|instance_id| self.members.static_id(instance_id));
        let member = self.members.get(member_id).or_else(|| self.members.get(static_member_id()?));
        member.map_or(0, |member| member.profile.memory())
    }

    /// Returns whether the group is Empty and has no pending members.
    pub(crate) fn is_empty_and_idle(&self) -> bool {
        self.state == GroupState::Empty && self.members.pending_len() == 0
    }

    pub(crate) fn describe(&self) -> GroupSummary<'_> {
        let protocol_name = if self.state == GroupState::Stable { self.protocol_name() } else { None };
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            member_id: id,
            instance_id: member.instance_id.as_deref(),
            client_id: &member.profile.client_id,
            client_host: &member.profile.client_host,
            metadata: protocol_name.map(|name| member.metadata(name)).unwrap_or_default(),
            assignment: member.assignment.clone(),
        });
        GroupSummary {
            state: self.state,
            protocol_type: self.protocol_type.as_deref(),
            protocol_name,
            members: members.collect(),
        }
    }

    /// Checks that the group's state allows OffsetDelete. The caller also checks [`Self::is_subscribed_to`].
    pub(crate) fn check_offset_delete(&self) -> Result<(), ErrorCode> {
        match self.state {
            GroupState::Dead => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            GroupState::Empty => Ok(()),
            _ if self.is_consumer_group() => Ok(()),
            _ => Err(ErrorCode::NON_EMPTY_GROUP),
        }
    }

    /// A consumer group with unparsable subscriptions counts as subscribed to every topic.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.is_consumer_group(),
        }
    }

    pub(crate) fn offset_expiry(&self) -> OffsetExpiry {
        match (self.state, self.state_since_ms) {
            _ if self.protocol_type.is_none() => OffsetExpiry::SinceCommit,
            (GroupState::Empty, Some(since_ms)) => OffsetExpiry::SinceEmpty(since_ms),
            (GroupState::Empty, None) => OffsetExpiry::SinceCommit,
            (GroupState::Stable, _) if self.subscribed_topics.is_some() => OffsetExpiry::SinceCommit,
            _ => OffsetExpiry::Never,
        }
    }

    fn is_consumer_group(&self) -> bool {
        self.protocol_type() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    fn is_leader(&self, id: &str) -> bool {
        self.leader.as_deref() == Some(id)
    }

    /// Returns the union of the members' subscriptions, if known.
    fn read_subscriptions(&self) -> Option<BTreeSet<String>> {
        match self.protocol_name() {
            _ if !self.is_consumer_group() => None,
            _ if self.members.is_empty() => Some(BTreeSet::new()),
            Some(protocol) => self.members.subscribed_topics(protocol),
            None => None,
        }
    }

    fn transition_to(&mut self, now: Now, state: GroupState) {
        use GroupState::{CompletingRebalance, Dead, Empty, PreparingRebalance, Stable};
        let is_allowed = match state {
            PreparingRebalance => matches!(self.state, Empty | CompletingRebalance | Stable),
            Empty | CompletingRebalance => self.state == PreparingRebalance,
            Stable => self.state == CompletingRebalance,
            Dead => true,
        };
        assert!(is_allowed, "invalid group state transition from {:?} to {state:?}", self.state);
        self.state = state;
        self.state_since_ms = Some(now.wall_ms);
    }

    fn mark_dead(&mut self) {
        self.state = GroupState::Dead;
        self.members = Members::new();
        self.assigned_bytes = 0;
        self.leader = None;
        self.join_phase = None;
        self.sync_deadline = None;
        self.clear_pending_writes();
    }
}
