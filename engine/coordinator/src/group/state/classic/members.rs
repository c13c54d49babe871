//! Member table of a classic group, with waiting requests and session timers.
//!
//! Invariants:
//! - The cached counts (joining members, protocol support, memory) always match the members.
//! - Each member has at most one timer, no later than its session deadline. A heartbeat only moves the deadline; the
//!   timer is rescheduled when it fires.
//! - At least one protocol is supported by all members. Callers reject joins that would violate this.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros};
use corelog_wire::error_code::ErrorCode;

use super::{MemberId, subscription};

/// Estimated fixed memory per member.
pub(super) const MEMBER_BYTES: usize = 512;
/// Estimated fixed memory per protocol of a member.
pub(super) const PROTOCOL_BYTES: usize = 192;
/// Estimated fixed memory per pending member.
const PENDING_BYTES: usize = 192;

/// A member of a group.
#[derive(Debug)]
pub(super) struct Member<T> {
    /// `group.instance.id` of a static member. Immutable.
    pub(super) instance_id: Option<Arc<str>>,
    /// Change only through [`Members::update`].
    pub profile: Profile,
    pub(super) assignment: Bytes,
    /// The new assignment while it is being persisted.
    pub(super) next_assignment: Option<Bytes>,
    /// Whether the member awaits its first generation, and so cannot heartbeat.
    pub(super) is_new: bool,
    /// Whether the member was loaded from the log and has sent no request since.
    pub(super) is_unconfirmed: bool,
    /// The waiting JoinGroup request.
    joining: Option<T>,
    /// The waiting SyncGroup request.
    syncing: Option<T>,
    /// Whether the member has yet to send SyncGroup in this generation.
    sync_pending: bool,
    /// `None` if the session lapsed while a request was waiting. The response restarts it.
    session_deadline: Option<Instant>,
    timer: Option<Instant>,
}

/// A former member, with the requests that were waiting and now need a response.
pub(super) struct RemovedMember<T> {
    pub(super) member: Member<T>,
    pub(super) joining: Option<T>,
    pub(super) syncing: Option<T>,
}

/// Member attributes from its latest JoinGroup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Profile {
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub(super) session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// In order of preference. Non-empty and without duplicates.
    pub(super) protocols: Vec<Protocol>,
}

/// An assignor that a member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Protocol {
    pub(super) name: Arc<str>,
    /// Opaque data for the leader, such as a subscription.
    pub(super) metadata: Bytes,
}

/// An expired timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expired {
    /// A pending member did not join with its assigned id.
    Pending(MemberId),
    /// A member's session timed out.
    Member(MemberId),
}

/// A group's members, and its pending members: clients that were assigned an id but have not joined (KIP-394).
#[derive(Debug)]
pub(super) struct Members<T> {
    by_id: BTreeMap<MemberId, Member<T>>,
    /// The member id of each instance id.
    static_ids: BTreeMap<Arc<str>, MemberId>,
    /// Deadline of each pending member.
    pending: BTreeMap<MemberId, Instant>,
    pending_timers: BTreeSet<(Instant, MemberId)>,
    /// The number of members that support each protocol.
    protocol_counts: BTreeMap<Arc<str>, usize>,
    /// The number of members with a waiting JoinGroup request.
    joining: usize,
    /// The number of members that have yet to send SyncGroup.
    pending_syncs: usize,
    timers: BTreeSet<(Instant, MemberId)>,
    memory: usize,
    /// Number of members iterated over, for complexity tests.
    #[cfg(test)]
    pub(super) visits: core::cell::Cell<usize>,
}

impl<T> Member<T> {
    pub(super) fn new(instance_id: Option<Arc<str>>, profile: Profile, assignment: Bytes) -> Self {
        Self {
            instance_id,
            profile,
            assignment,
            next_assignment: None,
            is_new: false,
            is_unconfirmed: false,
            joining: None,
            syncing: None,
            sync_pending: false,
            session_deadline: None,
            timer: None,
        }
    }

    /// Returns the estimated size in bytes, without the member id and the assignment.
    fn memory(&self) -> usize {
        MEMBER_BYTES + self.instance_id.as_deref().map_or(0, str::len) + self.profile.memory()
    }

    /// Returns whether a JoinGroup request is waiting.
    pub(super) fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Returns whether a SyncGroup request is waiting.
    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Returns the metadata for `protocol`; empty if it is unsupported.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.profile.protocols.iter().find(|supported| *supported.name == *protocol);
        found.map(|supported| supported.metadata.clone()).unwrap_or_default()
    }
}

impl Profile {
    /// Returns the estimated size in bytes.
    pub(super) fn memory(&self) -> usize {
        let protocols = self.protocols.iter().map(|it| PROTOCOL_BYTES + it.name.len() + it.metadata.len());
        self.client_id.len() + self.client_host.len() + protocols.sum::<usize>()
    }

    /// Compares protocol names and metadata with those of a JoinGroup request.
    pub(super) fn matches(&self, protocols: &[(&str, &[u8])]) -> bool {
        let mut pairs = self.protocols.iter().zip(protocols);
        self.protocols.len() == protocols.len()
            && pairs.all(|(known, (name, metadata))| *known.name == **name && known.metadata == *metadata)
    }

    /// Compares protocol names and their order.
    pub(super) fn has_same_preferences(&self, other: &Self) -> bool {
        self.protocols.len() == other.protocols.len()
            && self.protocols.iter().zip(&other.protocols).all(|(own, other)| own.name == other.name)
    }
}

impl<T> Members<T> {
    pub(super) fn new() -> Self {
        Self {
            by_id: BTreeMap::new(),
            static_ids: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_timers: BTreeSet::new(),
            protocol_counts: BTreeMap::new(),
            joining: 0,
            pending_syncs: 0,
            timers: BTreeSet::new(),
            memory: 0,
            #[cfg(test)]
            visits: core::cell::Cell::new(0),
        }
    }

    /// Excludes pending members.
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the estimated bytes used, including pending members but not assignments.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member<T>> {
        self.by_id.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Member<T>> {
        self.by_id.get_mut(id)
    }

    /// Returns a member's interned id.
    pub(super) fn id(&self, id: &str) -> Option<MemberId> {
        self.by_id.get_key_value(id).map(|(id, _)| MemberId::clone(id))
    }

    pub(super) fn first_id(&self) -> Option<MemberId> {
        self.by_id.keys().next().cloned()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&MemberId, &Member<T>)> {
        #[cfg(test)]
        self.count_visits();
        self.by_id.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&MemberId, &mut Member<T>)> {
        #[cfg(test)]
        self.count_visits();
        self.by_id.iter_mut()
    }

    /// Returns the current member id of a static instance.
    pub(super) fn static_id(&self, instance_id: &str) -> Option<&MemberId> {
        self.static_ids.get(instance_id)
    }

    pub(super) fn static_len(&self) -> usize {
        self.static_ids.len()
    }

    /// Checks that `id` is a member and matches `instance_id`, if given.
    ///
    /// A static member learns its new id before the generation is persisted, so after a coordinator failure the log may
    /// hold the old id. While that id is unconfirmed, a mismatch from a later generation gets `UNKNOWN_MEMBER_ID`,
    /// which makes the client rejoin, instead of the fatal `FENCED_INSTANCE_ID`.
    ///
    /// An empty `id` is never fenced, unlike in Kafka: librdkafka sends one between its session timeout and its rejoin.
    pub(super) fn validate(
        &self,
        id: &str,
        instance_id: Option<&str>,
        is_later_generation: bool,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            let current = self.static_ids.get(instance_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if **current != *id && !id.is_empty() {
                let is_unconfirmed =
                    is_later_generation && self.by_id.get(current).is_some_and(|member| member.is_unconfirmed);
                return Err(if is_unconfirmed { ErrorCode::UNKNOWN_MEMBER_ID } else { ErrorCode::FENCED_INSTANCE_ID });
            }
        }
        if self.by_id.contains_key(id) { Ok(()) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }

    /// Adds a member, replacing any pending member with that id.
    pub(super) fn insert(&mut self, id: &MemberId, member: Member<T>) {
        assert!(member.joining.is_none() && member.syncing.is_none() && member.timer.is_none());
        self.remove_pending(id);

        if let Some(instance_id) = &member.instance_id {
            let before = self.static_ids.insert(Arc::clone(instance_id), MemberId::clone(id));
            assert!(before.is_none(), "duplicate instance id");
        }
        Self::count_protocols(&mut self.protocol_counts, &member.profile);
        self.memory += id.len() + member.memory();
        let before = self.by_id.insert(MemberId::clone(id), member);
        assert!(before.is_none(), "duplicate member id");
    }

    /// Removes a member and its timer.
    pub(super) fn remove(&mut self, id: &str) -> Option<RemovedMember<T>> {
        let joining = self.take_joining(id);
        let syncing = self.take_syncing(id);
        self.set_sync_pending(id, false);

        let (id, member) = self.by_id.remove_entry(id)?;
        if let Some(instance_id) = &member.instance_id {
            self.static_ids.remove(instance_id);
        }
        self.memory -= id.len() + member.memory();
        if let Some(timer) = member.timer {
            self.timers.remove(&(timer, id));
        }
        Self::uncount_protocols(&mut self.protocol_counts, &member.profile);

        let member = Member { timer: None, session_deadline: None, ..member };
        Some(RemovedMember { member, joining, syncing })
    }

    /// Replaces a member's profile.
    pub(super) fn update(&mut self, id: &str, profile: Profile) {
        let member = self.by_id.get_mut(id).expect("only members are updated");
        Self::uncount_protocols(&mut self.protocol_counts, &member.profile);
        Self::count_protocols(&mut self.protocol_counts, &profile);
        self.memory = self.memory + profile.memory() - member.profile.memory();
        member.profile = profile;
    }

    /// Returns whether one of `names` is supported by all members.
    pub(super) fn all_support_one_of<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> bool {
        names.any(|name| self.protocol_counts.get(name).copied().unwrap_or(0) == self.by_id.len())
    }

    /// Selects the common protocol that most members prefer. Ties are broken by name.
    pub(super) fn select_protocol(&self) -> Option<Arc<str>> {
        let candidate = |name: &Arc<str>| self.protocol_counts.get(name) == Some(&self.by_id.len());
        let mut votes: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
        for (_, member) in self.iter() {
            let vote = member.profile.protocols.iter().map(|protocol| &protocol.name).find(|name| candidate(name));
            *votes.entry(vote.expect("some protocol is supported by every member")).or_default() += 1;
        }

        let best = votes.into_iter().min_by_key(|(_, count)| core::cmp::Reverse(*count));
        best.map(|(name, _)| Arc::clone(name))
    }

    /// Returns the members' largest rebalance timeout, at least 1 ms.
    pub(super) fn rebalance_timeout(&self) -> Micros {
        let longest_ms = self.iter().map(|(_, member)| member.profile.rebalance_timeout_ms).max();
        timeout_from_millis(longest_ms.unwrap_or(0)).max(Micros::from_millis(1))
    }

    /// Returns the union of all subscriptions, or `None` if one is malformed or there are too many topics.
    pub(super) fn subscribed_topics(&self, protocol: &str) -> Option<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        let mut budget = limits::GROUP_TOPICS_READ_MAX;
        for (_, member) in self.iter() {
            subscription::add_topics(&member.metadata(protocol), &mut topics, &mut budget)?;
        }
        Some(topics)
    }

    /// Returns whether all members have joined and none is pending.
    pub(super) fn have_all_joined(&self) -> bool {
        self.joining == self.by_id.len() && self.pending.is_empty()
    }

    /// Returns the matching members that have not joined.
    pub(super) fn not_joining(&self, filter: impl Fn(&Member<T>) -> bool) -> Vec<MemberId> {
        if self.joining == self.by_id.len() {
            return Vec::new();
        }
        let found = self.iter().filter(|(_, member)| !member.is_joining() && filter(member));
        found.map(|(id, _)| MemberId::clone(id)).collect()
    }

    pub(super) fn joining_len(&self) -> usize {
        self.joining
    }

    /// Stores a waiting JoinGroup request and returns the one it replaces.
    pub(super) fn wait_to_join(&mut self, id: &str, waiter: T) -> Option<T> {
        let member = self.by_id.get_mut(id).expect("only members wait");
        member.is_unconfirmed = false;
        let before = member.joining.replace(waiter);
        self.joining += usize::from(before.is_none());
        before
    }

    pub(super) fn take_joining(&mut self, id: &str) -> Option<T> {
        let waiter = self.by_id.get_mut(id)?.joining.take();
        self.joining -= usize::from(waiter.is_some());
        waiter
    }

    pub(super) fn take_all_joining(&mut self) -> Vec<(MemberId, T)> {
        self.joining = 0;
        let mut waiting = Vec::new();
        for (id, member) in &mut self.by_id {
            if let Some(waiter) = member.joining.take() {
                waiting.push((MemberId::clone(id), waiter));
            }
        }
        waiting
    }

    /// Stores a waiting SyncGroup request and returns the one it replaces.
    pub(super) fn wait_to_sync(&mut self, id: &str, waiter: T) -> Option<T> {
        self.by_id.get_mut(id).expect("only members wait").syncing.replace(waiter)
    }

    pub(super) fn take_syncing(&mut self, id: &str) -> Option<T> {
        self.by_id.get_mut(id)?.syncing.take()
    }

    pub(super) fn take_all_syncing(&mut self) -> Vec<(MemberId, T)> {
        let mut waiting = Vec::new();
        for (id, member) in &mut self.by_id {
            if let Some(waiter) = member.syncing.take() {
                waiting.push((MemberId::clone(id), waiter));
            }
        }
        waiting
    }

    /// Sets whether a member still has to send SyncGroup in this generation.
    pub(super) fn set_sync_pending(&mut self, id: &str, is_pending: bool) {
        if let Some(member) = self.by_id.get_mut(id) {
            self.pending_syncs -= usize::from(member.sync_pending);
            self.pending_syncs += usize::from(is_pending);
            member.sync_pending = is_pending;
        }
    }

    pub(super) fn have_all_synced(&self) -> bool {
        self.pending_syncs == 0
    }

    /// Returns the members that have not sent SyncGroup and clears their flags.
    pub(super) fn take_pending_syncs(&mut self) -> Vec<MemberId> {
        if self.pending_syncs == 0 {
            return Vec::new();
        }

        self.pending_syncs = 0;
        let mut pending = Vec::new();
        for (id, member) in self.iter_mut() {
            if core::mem::take(&mut member.sync_pending) {
                pending.push(MemberId::clone(id));
            }
        }
        pending
    }

    /// Adds a pending member. At `len_max`, evicts the one with the earliest deadline.
    pub(super) fn add_pending(&mut self, id: &MemberId, until: Instant, len_max: usize) {
        while self.pending.len() >= len_max {
            let (_, id) = self.pending_timers.first().cloned().expect("every pending member has a timer");
            self.remove_pending(&id);
        }

        assert!(!self.by_id.contains_key(id), "already a member");
        self.memory += PENDING_BYTES + id.len();
        self.pending.insert(MemberId::clone(id), until);
        self.pending_timers.insert((until, MemberId::clone(id)));
    }

    /// Returns a pending member's interned id.
    pub(super) fn pending_id(&self, id: &str) -> Option<MemberId> {
        self.pending.get_key_value(id).map(|(id, _)| MemberId::clone(id))
    }

    pub(super) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn remove_pending(&mut self, id: &str) -> bool {
        let Some((id, until)) = self.pending.remove_entry(id) else {
            return false;
        };
        self.memory -= PENDING_BYTES + id.len();
        self.pending_timers.remove(&(until, id));
        true
    }

    /// Restarts the session timeout and confirms that the member is alive.
    pub(super) fn renew_session(&mut self, now: Instant, id: &str) {
        self.begin_session(now, id);
        self.by_id.get_mut(id).expect("just found").is_unconfirmed = false;
    }

    /// Restarts the session timeout without confirming the member.
    pub(super) fn begin_session(&mut self, now: Instant, id: &str) {
        let member = self.by_id.get(id).expect("only members have sessions");
        let deadline = now.saturating_add(timeout_from_millis(member.profile.session_timeout_ms));
        self.set_session_deadline(deadline, id);
    }

    pub(super) fn set_session_deadline(&mut self, deadline: Instant, id: &str) {
        let (id, _) = self.by_id.get_key_value(id).expect("only members have sessions");
        let id = MemberId::clone(id);
        let member = self.by_id.get_mut(&id).expect("just found");
        member.session_deadline = Some(deadline);

        if member.timer.is_none_or(|timer| timer > deadline) {
            if let Some(timer) = member.timer.replace(deadline) {
                self.timers.remove(&(timer, MemberId::clone(&id)));
            }
            self.timers.insert((deadline, id));
        }
    }

    /// Returns the earliest time at which [`Self::next_expired`] can yield.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        let firsts = [self.timers.first(), self.pending_timers.first()];
        firsts.into_iter().flatten().map(|(at, _)| *at).min()
    }

    /// Returns the next expiration. A pending member is removed here; the caller removes a full member.
    pub(super) fn next_expired(&mut self, now: Instant) -> Option<Expired> {
        if let Some((_, id)) = self.pending_timers.first().filter(|(at, _)| *at <= now).cloned() {
            self.remove_pending(&id);
            return Some(Expired::Pending(id));
        }

        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let (_, id) = self.timers.pop_first().expect("just seen");
            let member = self.by_id.get_mut(&id).expect("timers belong to members");
            member.timer = None;
            match member.session_deadline {
                Some(deadline) if deadline > now => {
                    member.timer = Some(deadline);
                    self.timers.insert((deadline, id));
                }
                Some(_) => {
                    member.session_deadline = None;
                    // A member awaiting a response cannot heartbeat. The response restarts its session.
                    if member.is_new || !(member.is_joining() || member.is_syncing()) {
                        return Some(Expired::Member(id));
                    }
                }
                None => {}
            }
        }
        None
    }

    #[cfg(test)]
    fn count_visits(&self) {
        self.visits.set(self.visits.get() + self.by_id.len());
    }

    fn count_protocols(protocol_counts: &mut BTreeMap<Arc<str>, usize>, profile: &Profile) {
        for protocol in &profile.protocols {
            *protocol_counts.entry(Arc::clone(&protocol.name)).or_default() += 1;
        }
    }

    fn uncount_protocols(protocol_counts: &mut BTreeMap<Arc<str>, usize>, profile: &Profile) {
        for protocol in &profile.protocols {
            let count = protocol_counts.get_mut(&protocol.name).expect("each member's protocols are counted");
            *count -= 1;
            if *count == 0 {
                protocol_counts.remove(&protocol.name);
            }
        }
    }
}

/// Converts a timeout to microseconds, treating negative values as zero.
pub(super) fn timeout_from_millis(millis: i32) -> Micros {
    Micros::from_millis(u64::try_from(millis).unwrap_or(0))
}

#[cfg(test)]
impl<T> Members<T> {
    /// Iterates without counting visits.
    pub(super) fn by_id_for_tests(&self) -> impl Iterator<Item = (&MemberId, &Member<T>)> {
        self.by_id.iter()
    }

    /// Asserts the invariants and returns the number of waiting requests.
    pub(super) fn check(&self) -> usize {
        let mut protocol_counts: BTreeMap<Arc<str>, usize> = BTreeMap::new();
        let mut joining = 0;
        let mut syncing = 0;
        let mut pending_syncs = 0;
        let mut timers = 0;
        let mut memory = self.pending.keys().map(|id| PENDING_BYTES + id.len()).sum::<usize>();
        for (id, member) in &self.by_id {
            memory += id.len() + member.memory();
            Self::count_protocols(&mut protocol_counts, &member.profile);
            joining += usize::from(member.joining.is_some());
            syncing += usize::from(member.syncing.is_some());
            pending_syncs += usize::from(member.sync_pending);
            assert!(member.session_deadline.is_some() || member.joining.is_some() || member.syncing.is_some());
            assert!(
                member.session_deadline.is_none() || member.timer.is_some_and(|at| Some(at) <= member.session_deadline)
            );
            if let Some(timer) = member.timer {
                timers += 1;
                assert!(self.timers.contains(&(timer, MemberId::clone(id))));
            }
            if let Some(instance_id) = &member.instance_id {
                assert_eq!(self.static_ids.get(instance_id), Some(id));
            }
        }
        assert_eq!((self.joining, self.pending_syncs, self.timers.len()), (joining, pending_syncs, timers));
        assert_eq!((&self.protocol_counts, self.memory), (&protocol_counts, memory));
        assert_eq!(self.static_ids.len(), self.by_id.values().filter(|member| member.instance_id.is_some()).count());
        assert_eq!(self.pending.len(), self.pending_timers.len());
        assert!(self.pending.keys().all(|id| !self.by_id.contains_key(id)));
        assert!(self.by_id.is_empty() || self.protocol_counts.values().any(|count| *count == self.by_id.len()));
        joining + syncing
    }
}
