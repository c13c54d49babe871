//! Membership of the groups whose assignment the coordinator computes: consumer, share and streams groups.
//!
//! A change of members, subscriptions or topics raises the *group epoch*. An assignor then computes the *target
//! assignment* for that epoch, and each member converges to its target in its own heartbeats (module `reconcile`). A
//! [`Protocol`] supplies the unit of assignment, the assignor and the record formats.
//!
//! A group changes in memory and notes the [`records`] that are out of date. The coordinator writes them and holds
//! responses until they are committed.
//!
//! Invariants:
//! - A unit is added to a member's assignment only if [`Protocol::is_available`] allows it. It stays claimed until the
//!   member has confirmed its revocation or has been removed. A replica also ends when it is promoted.
//! - Member epoch <= assignment epoch <= group epoch.
//! - A rejected request changes nothing.
//! - A heartbeat of a reconciled member costs O(log n) in the number of members, unless it computes an assignment.

pub(crate) mod assignor;
mod commits;
mod heartbeat;
pub mod partitions;
mod reconcile;
pub mod records;
pub mod subscriptions;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::{self, Debug};

use corelog_base::config::{BrokerConfig, GroupConfig, MembershipConfig};
use corelog_base::io::Action;
use corelog_base::types::{Instant, Micros};
use corelog_wire::consumer_offsets::heartbeat_protocol::{HeartbeatGroupKey, RecordTypes};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;

pub use self::heartbeat::{Heartbeat, HeartbeatResult};
use self::records::RecordKey;
use super::classic::{MemberId, Sanitized};
use crate::context::Context;
use crate::runtime::NewRecord;

/// The epoch of a new group, which has an empty target assignment. The first assignment therefore has epoch 2.
const INITIAL_EPOCH: i32 = 1;
/// Estimated fixed memory per member.
const MEMBER_BYTES: usize = 512;
/// Estimated memory of a partition or task, in the target and the current assignment.
const UNIT_BYTES: usize = 64;

/// The part of a group that depends on its type. The value holds the indexes over all members.
pub trait Protocol: Debug + Default + Sized {
    /// The thing that is assigned, such as a partition.
    type Unit: Clone + Debug + Ord;
    /// A member's attributes beyond those of [`Profile`].
    type Details: Clone + Debug + Default + PartialEq;
    /// Identifies a record beyond those of [`Self::RECORD_TYPES`].
    type Key: Clone + Debug + Ord;

    /// The group type and protocol type in ListGroups.
    const NAME: &'static str;
    /// The numbers of the protocol's record types in `__consumer_offsets`.
    const RECORD_TYPES: RecordTypes;
    /// Whether a member must confirm that it has given up a unit.
    const REVOKES: bool;

    /// Returns the session timeout, heartbeat interval and assignment interval.
    fn timing(config: &GroupConfig) -> MembershipConfig;

    /// Returns the maximum size of a group.
    fn members_max(config: &BrokerConfig) -> usize;

    /// Returns the session timeout in milliseconds of a member that does not use the group's.
    fn session_timeout_ms(_: &Self::Details) -> Option<i32> {
        None
    }

    /// Returns whether a member uses the classic protocol. A static one then does not announce that it leaves.
    fn is_classic(_: &Self::Details) -> bool {
        false
    }

    /// Returns false while the group cannot have an assignment.
    fn is_ready(&self) -> bool {
        true
    }

    /// Returns the estimated bytes of the indexes.
    fn memory(&self) -> usize;

    /// Returns the estimated bytes that a member's details own.
    fn details_memory(_: &Self::Details) -> usize {
        0
    }

    /// Adds a member to the indexes. May replace parts of `details` with equal, shared values.
    fn add_member(&mut self, details: &mut Self::Details);

    /// Removes a member from the indexes. Returns the record that this makes obsolete.
    fn remove_member(&mut self, details: &Self::Details) -> Option<Self::Key>;

    /// Returns whether a member may be given `unit`. Its own claims are released during the call.
    fn is_available(&self, _: &Self::Unit, _: &Self::Details) -> bool {
        true
    }

    /// Returns the entry of the sorted `units` that is the same work as `unit` in another role.
    fn in_other_role<'a>(_unit: &Self::Unit, _units: &'a [Self::Unit]) -> Option<&'a Self::Unit> {
        None
    }

    /// Returns whether a unit only replicates the state of another, as a standby task does.
    fn is_replica(_: &Self::Unit) -> bool {
        false
    }

    /// Notes that a member may be using a unit.
    fn claim(&mut self, _: &Self::Unit, _: &Self::Details) {}

    /// Undoes one [`Self::claim`].
    fn release(&mut self, _: &Self::Unit, _: &Self::Details) {}

    /// Returns whether a member reads the topic, so that its offsets must be kept.
    fn is_subscribed_to(&self, topic: &str) -> bool;

    /// Called in each heartbeat of member `id`, with its former details if they changed. Returns whether the group
    /// epoch must be raised.
    fn refresh(
        group: &mut HeartbeatGroup<Self>,
        gx: &GroupContext<'_>,
        id: &MemberId,
        previous: Option<&Self::Details>,
    ) -> bool;

    /// Computes the sorted target of each member, in member id order, and charges the work to `gx`. `None` postpones
    /// the assignment.
    fn assign(group: &HeartbeatGroup<Self>, gx: &mut GroupContext<'_>) -> Option<Vec<Vec<Self::Unit>>>;

    /// Does background work, at the time that the protocol has set in the group's `poll_at`.
    fn poll(_: &mut HeartbeatGroup<Self>, _: &mut GroupContext<'_>) {}

    /// Returns the protocol's own records that exist.
    fn keys(&self) -> Vec<Self::Key>;

    /// Returns the record type and the second key field of one of the protocol's own records.
    fn key_fields(key: &Self::Key) -> (i16, Option<&str>);

    /// Encodes the current value of a record, or returns `None` for a tombstone. Not called for records of removed
    /// members or for [`RecordKey::TargetEpoch`].
    fn encode(group: &HeartbeatGroup<Self>, key: &RecordKey<Self::Key>) -> Result<Option<Vec<u8>>, EncodeError>;

    /// Applies the last value of a record while loading. Member records come before all others.
    fn restore(group: &mut HeartbeatGroup<Self>, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError>;
}

/// The inputs of one operation on a group.
pub struct GroupContext<'a> {
    /// The shard's state.
    pub cx: &'a Context<'a>,
    pub(crate) config: &'a GroupConfig,
    /// Members, partitions and topics that may still be processed in this event loop iteration.
    pub(crate) budget: &'a mut usize,
    /// The bytes by which the group may grow.
    pub(crate) room: usize,
    /// Changes whenever a topic is created or deleted, or the ACLs change.
    pub(crate) topics_version: u64,
    /// Jobs for the worker thread, which the shard emits after the operation.
    pub(crate) actions: &'a mut Vec<Action>,
}

impl GroupContext<'_> {
    /// Returns the number of partitions or tasks that the group has memory to add.
    pub(crate) fn room_in_units(&self) -> usize {
        self.room / UNIT_BYTES
    }
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The code in the response.
    pub code: ErrorCode,
    /// The message in the response, if it has that field.
    pub message: Option<String>,
}

impl Rejection {
    /// Creates a rejection with a message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

impl From<Rejection> for ErrorCode {
    fn from(rejection: Rejection) -> Self {
        rejection.code
    }
}

/// The attributes that a member reports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Profile<D> {
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The client's rack, if it has reported one.
    pub rack_id: Option<Arc<str>>,
    /// The client id in the member's last request.
    pub client_id: Arc<str>,
    /// The address from which that request came.
    pub client_host: Arc<str>,
    /// The time that the member may take to revoke units.
    pub rebalance_timeout_ms: i32,
    /// The attributes that depend on the protocol.
    pub details: D,
}

/// Progress of a member towards its target. The values are those of Kafka's consumer group records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberState {
    #[default]
    Stable = 0,
    /// The member must confirm a revocation before it gets the next epoch.
    Unrevoked = 1,
    /// Other members still hold units of the member's target.
    Unreleased = 2,
}

/// A member's epoch and units. Each unit is paired with the member epoch in which it was assigned; both lists are
/// sorted.
#[derive(Clone, Debug, PartialEq)]
pub struct Current<U> {
    /// The member epoch, or -2 while a static member has left.
    pub epoch: i32,
    /// The epoch that the member still has if it missed the last response.
    pub(crate) previous_epoch: i32,
    pub(crate) state: MemberState,
    pub(crate) assigned: Vec<(U, i32)>,
    /// The units that the member must give up, until it confirms that it has.
    pub(crate) revoking: Vec<(U, i32)>,
}

impl<U> Default for Current<U> {
    fn default() -> Self {
        Self { epoch: 0, previous_epoch: 0, state: MemberState::Stable, assigned: Vec::new(), revoking: Vec::new() }
    }
}

impl<U: Ord> Current<U> {
    /// Iterates over the units that the member may be using.
    pub fn claimed(&self) -> impl Iterator<Item = &U> {
        self.assigned.iter().chain(&self.revoking).map(|(unit, _)| unit)
    }

    /// Returns the epoch since which the member has held `unit`.
    pub(crate) fn held_since(&self, unit: &U) -> Option<i32> {
        epoch_of(&self.assigned, unit).or_else(|| epoch_of(&self.revoking, unit))
    }
}

/// Returns the epoch that a sorted list has for `unit`.
fn epoch_of<U: Ord>(units: &[(U, i32)], unit: &U) -> Option<i32> {
    units.binary_search_by(|(it, _)| it.cmp(unit)).ok().map(|position| units[position].1)
}

/// A member. Change it through the group's methods, which keep the indexes and records in step.
#[derive(Debug)]
pub struct Member<P: Protocol> {
    /// The attributes in the member's heartbeats.
    pub profile: Profile<P::Details>,
    /// The member's epoch and the units that it has now.
    pub current: Current<P::Unit>,
    /// The member's part of the target assignment, sorted.
    pub target: Vec<P::Unit>,
    /// Whether the target changed without a new assignment epoch.
    is_target_trimmed: bool,
    session_deadline: Instant,
    /// The time by which the member must finish its step of a rebalance.
    rebalance_deadline: Option<Instant>,
}

impl<P: Protocol> Member<P> {
    pub(crate) fn new(profile: Profile<P::Details>) -> Self {
        Self {
            profile,
            current: Current::default(),
            target: Vec::new(),
            is_target_trimmed: false,
            session_deadline: Instant::MAX,
            rebalance_deadline: None,
        }
    }

    fn memory(&self) -> usize {
        let Profile { instance_id, rack_id, client_id, details, .. } = &self.profile;
        let strings: usize = instance_id.iter().chain(rack_id).chain([client_id]).map(|it| it.len()).sum();
        let claimed = self.current.assigned.len() + self.current.revoking.len();
        MEMBER_BYTES + strings + P::details_memory(details) + claimed * size_of::<(P::Unit, i64)>()
    }

    /// Returns the time at which the member is removed.
    fn deadline(&self) -> Instant {
        self.session_deadline.min(self.rebalance_deadline.unwrap_or(Instant::MAX))
    }

    fn is_reconciled(&self, assignment_epoch: i32) -> bool {
        self.current.state == MemberState::Stable && self.current.epoch == assignment_epoch && !self.is_target_trimmed
    }
}

/// A group of the protocol `P`.
#[derive(Debug)]
pub struct HeartbeatGroup<P: Protocol> {
    pub(crate) id: Arc<str>,
    /// The group epoch.
    pub epoch: i32,
    /// The group epoch of the target assignment.
    pub assignment_epoch: i32,
    /// The state that depends on the protocol.
    pub protocol: P,
    /// The deadline for [`Protocol::poll`].
    pub(crate) poll_at: Option<Instant>,
    members: BTreeMap<MemberId, Member<P>>,
    /// The member id of each instance id.
    instances: BTreeMap<Arc<str>, MemberId>,
    /// The time of the last target assignment in Unix milliseconds, or 0.
    assigned_at_ms: i64,
    /// The monotonic time and the cost of the last target assignment.
    last_assignment: Option<(Instant, usize)>,
    /// Total size of the members' targets.
    target_units: usize,
    members_memory: usize,
    /// A lower bound of the members' deadlines.
    next_expiry: Option<Instant>,
    /// The records that are out of date.
    dirty: BTreeSet<RecordKey<P::Key>>,
    /// Whether the group's tombstones are being written.
    is_deleted: bool,
    /// Lines for the broker's log, until the coordinator takes them.
    log: Vec<String>,
}

impl<P: Protocol> HeartbeatGroup<P> {
    /// Creates an empty group that is not in the log yet.
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: INITIAL_EPOCH,
            assignment_epoch: INITIAL_EPOCH,
            protocol: P::default(),
            poll_at: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            assigned_at_ms: 0,
            last_assignment: None,
            target_units: 0,
            members_memory: 0,
            next_expiry: None,
            dirty: [RecordKey::Group, RecordKey::TargetEpoch].into(),
            is_deleted: false,
            log: Vec::new(),
        }
    }

    /// Returns the members by id.
    pub fn members(&self) -> &BTreeMap<MemberId, Member<P>> {
        &self.members
    }

    /// Returns the total size of the members' targets.
    pub(crate) fn target_units(&self) -> usize {
        self.target_units
    }

    /// Looks up a member, which must own `instance_id` if that is given.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` or `FENCED_INSTANCE_ID`. As in a classic group, an empty `id` is unknown, not fenced.
    pub(crate) fn find(&self, id: &str, instance_id: Option<&str>) -> Result<(&MemberId, &Member<P>), Rejection> {
        let unknown = |message| Rejection::new(ErrorCode::UNKNOWN_MEMBER_ID, message);
        if let Some(instance_id) = instance_id {
            let owner =
                self.static_id(instance_id).ok_or_else(|| unknown(format!("Instance id {instance_id} is unknown.")))?;
            if **owner != *id && !id.is_empty() {
                let message =
                    format!("Static member {id} with instance id {instance_id} was fenced by member {owner}.");
                return Err(Rejection::new(ErrorCode::FENCED_INSTANCE_ID, message));
            }
        }

        let found = self.members.get_key_value(id);
        found.ok_or_else(|| unknown(format!("Member {id} is not a member of group {}.", self.id)))
    }

    pub(crate) fn static_id(&self, instance_id: &str) -> Option<&MemberId> {
        self.instances.get(instance_id)
    }

    /// Notes that a record is out of date.
    pub(crate) fn mark_dirty(&mut self, key: RecordKey<P::Key>) {
        self.dirty.insert(key);
    }

    /// Raises the group epoch, so that a new target assignment is computed.
    pub(crate) fn bump_epoch(&mut self) {
        self.epoch = self.epoch.saturating_add(1);
        self.dirty.insert(RecordKey::Group);
        if self.members.is_empty() {
            // The empty target needs no assignor, and does not delay the next one.
            self.assignment_epoch = self.epoch;
            self.assigned_at_ms = 0;
            self.last_assignment = None;
            self.dirty.insert(RecordKey::TargetEpoch);
        }
    }

    /// Handles a change of the subscribed topics' metadata. Returns whether it needs a new group epoch, which it does
    /// not if an assignment is already due.
    pub(crate) fn handle_metadata_change(&mut self) -> bool {
        self.dirty.insert(RecordKey::Group);
        self.epoch <= self.assignment_epoch
    }

    /// Adds a member, replacing any that has its id or instance id. Does not raise the group epoch.
    pub(crate) fn insert(&mut self, id: &MemberId, mut member: Member<P>) {
        // Index it first, so that the state that it has in common with a replaced member is kept.
        self.protocol.add_member(&mut member.profile.details);

        let instance_id = member.profile.instance_id.as_ref();
        if let Some(predecessor) = instance_id.and_then(|it| self.instances.get(it)).cloned() {
            self.remove(&predecessor);
        }
        self.remove(id);

        if let Some(instance_id) = instance_id {
            self.instances.insert(Arc::clone(instance_id), Arc::clone(id));
        }
        for unit in member.current.claimed() {
            self.protocol.claim(unit, &member.profile.details);
        }
        self.members_memory += 2 * id.len() + member.memory();
        self.target_units += member.target.len();
        self.dirty.extend(RecordKey::of_member(id));
        self.members.insert(Arc::clone(id), member);
    }

    /// Removes a member and releases its units. Does not raise the group epoch.
    pub(crate) fn remove(&mut self, id: &str) -> Option<Member<P>> {
        let (id, member) = self.members.remove_entry(id)?;
        if let Some(instance_id) = &member.profile.instance_id {
            self.instances.remove(instance_id);
        }
        for unit in member.current.claimed() {
            self.protocol.release(unit, &member.profile.details);
        }
        if let Some(obsolete) = self.protocol.remove_member(&member.profile.details) {
            self.dirty.insert(RecordKey::Other(obsolete));
        }

        self.members_memory -= 2 * id.len() + member.memory();
        self.target_units -= member.target.len();
        self.dirty.extend(RecordKey::of_member(&id));
        Some(member)
    }

    /// Changes a member's profile or current assignment, while its claims are released.
    pub(crate) fn update<R>(&mut self, id: &str, change: impl FnOnce(&mut P, &mut Member<P>) -> R) -> R {
        let member = self.members.get_mut(id).expect("member exists");
        for unit in member.current.claimed() {
            self.protocol.release(unit, &member.profile.details);
        }
        self.members_memory -= member.memory();

        let result = change(&mut self.protocol, member);

        self.members_memory += member.memory();
        for unit in member.current.claimed() {
            self.protocol.claim(unit, &member.profile.details);
        }
        result
    }

    /// Replaces a member's target.
    pub(crate) fn set_target(&mut self, id: &MemberId, target: Vec<P::Unit>) {
        let member = self.members.get_mut(id).expect("member exists");
        if member.target != target {
            self.target_units = self.target_units + target.len() - member.target.len();
            member.target = target;
            member.is_target_trimmed = true;
            self.dirty.insert(RecordKey::Target(Arc::clone(id)));
        }
    }

    /// Restarts a member's session, if it exists.
    pub(crate) fn renew_session(&mut self, gx: &GroupContext<'_>, id: &str) {
        let Some(member) = self.members.get_mut(id) else { return };
        let own = P::session_timeout_ms(&member.profile.details);
        member.session_deadline = after(gx, own.unwrap_or(P::timing(gx.config).session_timeout_ms));
        self.next_expiry = earliest(self.next_expiry, Some(member.session_deadline));
    }

    /// Starts a member's rebalance timeout unless it is running, or cancels it.
    pub(crate) fn set_rebalancing(&mut self, gx: &GroupContext<'_>, id: &str, is_rebalancing: bool) {
        let member = self.members.get_mut(id).expect("member exists");
        if !is_rebalancing {
            member.rebalance_deadline = None;
        } else if member.rebalance_deadline.is_none() {
            member.rebalance_deadline = Some(after(gx, member.profile.rebalance_timeout_ms));
        }
        self.next_expiry = earliest(self.next_expiry, member.rebalance_deadline);
    }

    /// Removes the members whose deadline has passed.
    fn expire(&mut self, now: Instant) {
        let expired = self.members.iter().filter(|(_, member)| member.deadline() <= now);
        let expired: Vec<_> = expired.map(|(id, member)| (Arc::clone(id), member.session_deadline <= now)).collect();
        for (id, is_session) in &expired {
            let timeout = if *is_session { "session" } else { "rebalance" };
            self.log(format_args!("is removing member {}: {timeout} timed out", Sanitized(id)));
            self.remove(id);
        }
        if !expired.is_empty() {
            self.bump_epoch();
        }

        // The scan is linear, so a large group repeats it less often.
        let not_before = now.saturating_add(Micros(10 * self.members.len() as u64));
        self.next_expiry = self.members.values().map(Member::deadline).min().map(|at| at.max(not_before));
    }

    pub(crate) fn log(&mut self, message: fmt::Arguments<'_>) {
        self.log.push(format!("{} group {} {message}", P::NAME, Sanitized(&self.id)));
    }
}

/// Returns the time `millis` from now. A negative timeout counts as zero.
fn after(gx: &GroupContext<'_>, millis: i32) -> Instant {
    gx.cx.now.monotonic.saturating_add(Micros::from_millis(u64::try_from(millis).unwrap_or(0)))
}

fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}

/// The operations of a [`HeartbeatGroup`] that do not depend on its protocol.
pub trait AnyHeartbeatGroup {
    /// Returns [`Protocol::NAME`].
    fn type_name(&self) -> &'static str;
    /// Returns the state as named by Kafka. Linear in the number of members.
    fn state(&self) -> &'static str;
    /// Returns the group epoch.
    fn epoch(&self) -> i32;
    /// Returns the number of members.
    fn size(&self) -> usize;
    /// Returns the estimated bytes used by members and assignments.
    fn members_memory(&self) -> usize;
    /// See [`Protocol::is_subscribed_to`].
    fn is_subscribed_to(&self, topic: &str) -> bool;
    /// Returns whether the group's tombstones are being written.
    fn is_deleted(&self) -> bool;
    /// Starts the deletion of an empty group, or undoes it after a failed write.
    fn set_deleted(&mut self, is_deleted: bool);
    /// Returns the deadline for [`Self::poll`]. It may be early.
    fn next_deadline(&self) -> Option<Instant>;
    /// Expires members and does background work.
    fn poll(&mut self, gx: &mut GroupContext<'_>);
    /// Returns the lines for the broker's log since the last call.
    fn take_log(&mut self) -> Vec<String>;
    /// Returns whether any record is out of date.
    fn is_dirty(&self) -> bool;
    /// Encodes the records that are out of date. Returns `None` and keeps them if one exceeds `bytes_max`.
    fn take_records(&mut self, bytes_max: usize) -> Option<Vec<NewRecord>>;
    /// Returns the tombstones of all the group's records.
    fn tombstones(&self) -> Result<Vec<NewRecord>, EncodeError>;
}

impl<P: Protocol> AnyHeartbeatGroup for HeartbeatGroup<P> {
    fn type_name(&self) -> &'static str {
        P::NAME
    }

    fn state(&self) -> &'static str {
        match self.members.len() {
            0 => "Empty",
            _ if !self.protocol.is_ready() => "NotReady",
            _ if !P::REVOKES => "Stable",
            _ if self.epoch > self.assignment_epoch => "Assigning",
            _ if self.members.values().all(|member| member.is_reconciled(self.assignment_epoch)) => "Stable",
            _ => "Reconciling",
        }
    }

    fn epoch(&self) -> i32 {
        self.epoch
    }

    fn size(&self) -> usize {
        self.members.len()
    }

    fn members_memory(&self) -> usize {
        self.members_memory + self.target_units * size_of::<P::Unit>() + self.protocol.memory()
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.protocol.is_subscribed_to(topic)
    }

    fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    fn set_deleted(&mut self, is_deleted: bool) {
        assert!(self.members.is_empty(), "only an empty group is deleted");
        self.is_deleted = is_deleted;
    }

    fn next_deadline(&self) -> Option<Instant> {
        earliest(self.next_expiry, self.poll_at)
    }

    fn poll(&mut self, gx: &mut GroupContext<'_>) {
        let now = gx.cx.now.monotonic;
        if self.next_expiry.is_some_and(|at| at <= now) {
            self.expire(now);
        }
        if self.poll_at.take_if(|at| *at <= now).is_some() {
            P::poll(self, gx);
        }
    }

    fn take_log(&mut self) -> Vec<String> {
        core::mem::take(&mut self.log)
    }

    fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    fn take_records(&mut self, bytes_max: usize) -> Option<Vec<NewRecord>> {
        let records = self.encode_dirty().ok()?;
        if records.iter().any(|record| record.size_max() > bytes_max) {
            return None;
        }
        self.dirty.clear();
        Some(records)
    }

    fn tombstones(&self) -> Result<Vec<NewRecord>, EncodeError> {
        self.encode_tombstones()
    }
}
