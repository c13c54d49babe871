//! Consumer group member for the classic rebalance protocol.
//!
//! ```text
//! Joining -> (leader: Assigning ->) Syncing -> Stable -> Revoking -> Joining ...
//! any phase -> Leaving -> Closed
//! ```
//!
//! Invariants:
//! - Delivery is at least once: only offsets [marked as consumed](GroupMember::mark_consumed) are committed, and an
//!   owner's commits never move backwards.
//! - A partition is read only between its assignment and its revocation. Revoking first tries to commit, within a time
//!   limit, and then discards buffered records.
//! - At most one request of each kind is in flight. Nothing is queued behind JoinGroup or SyncGroup, which may block
//!   for long.
//! - Every retry backs off. A malformed response ends the membership with an error.

pub mod assignor;
mod coordinator;
mod membership;
mod offsets;
pub mod subscription;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::address::Address;
use crate::cluster::Cluster;
use crate::connection::{Answer, ConnectionError, SendError};
use crate::consumer::{Consumer, Position};
use crate::limits::{COMMIT_BEFORE_REBALANCE_MAX, RETRY_BACKOFF, TOPIC_NAME_BYTES_MAX};
use assignor::{Assignor, Member, PartitionCounts};
pub(crate) use coordinator::{Found, find_coordinator, read_coordinator};
use coordinator::{Verdict, verdict};
use subscription::Partitions;

/// Consumer group configuration.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The `group.id`.
    pub group_id: String,
    /// The `group.instance.id` of a static member (KIP-345), which sends no LeaveGroup and keeps its partitions if it
    /// restarts within the session timeout.
    pub instance_id: Option<String>,
    /// Subscribed topics.
    pub topics: Vec<String>,
    /// Supported assignors in order of preference. Rebalancing is cooperative only if all of them are.
    pub assignors: Vec<Assignor>,
    /// Time without a heartbeat after which the coordinator evicts the member.
    pub session_timeout: Duration,
    /// Time that the coordinator waits for the member to rejoin.
    pub rebalance_timeout: Duration,
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// Auto-commit interval. Also enables commits before revoking and leaving. With `None`, commits are
    /// [explicit](crate::client::Client::commit_group).
    pub commit_interval: Option<Duration>,
    /// Start position if the committed offset is missing or out of range (`auto.offset.reset`). Must not be
    /// [`Position::Offset`].
    pub reset: Position,
}

impl GroupConfig {
    /// Uses the Java consumer's defaults, except that it resets to the beginning and offers all assignors.
    pub fn new(group_id: &str, topics: Vec<String>) -> Self {
        Self {
            group_id: group_id.to_owned(),
            instance_id: None,
            topics,
            assignors: Assignor::ALL.to_vec(),
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(300),
            heartbeat_interval: Duration::from_secs(3),
            commit_interval: Some(Duration::from_secs(5)),
            reset: Position::Beginning,
        }
    }
}

/// A membership or commit failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The coordinator returned an error.
    #[error("{0} failed with {1}")]
    Refused(ApiKey, ErrorCode),
    /// The coordinator does not support the request.
    #[error(transparent)]
    Unsendable(SendError),
    /// A response or assignment was malformed.
    #[error("{0}")]
    Nonsense(String),
    /// The coordinator did not respond in time.
    #[error("timed out waiting for the coordinator")]
    TimedOut,
}

/// A change in group membership or assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// A rebalance completed and added these partitions, possibly none.
    Assigned(Vec<(Arc<str>, i32)>),
    /// These partitions were revoked in a rebalance.
    Revoked(Vec<(Arc<str>, i32)>),
    /// The member was evicted. These partitions may already have a new owner, and uncommitted records will be consumed
    /// again.
    Lost(Vec<(Arc<str>, i32)>),
    /// The `(topic, partition, offset)` was out of range. Consumption resumes at [`GroupConfig::reset`], or at the
    /// beginning of a recreated topic.
    OutOfRange(Arc<str>, i32, i64),
    /// A commit failed. Consumption continues.
    CommitFailed(GroupError),
    /// The member left the group on request.
    Left,
    /// The membership ended with a fatal error.
    Failed(GroupError),
}

/// Offset state of an assigned partition.
#[derive(Clone, Copy, Debug, Default)]
struct Owned {
    /// Whether the committed offset has been fetched and consumption has started.
    is_placed: bool,
    /// Offset after the last processed record, and that record's leader epoch.
    consumed: Option<(i64, i32)>,
    committed: Option<i64>,
    /// The topic id that the offsets belong to, or zero if unknown.
    topic_id: TopicId,
}

impl Owned {
    /// Returns the offset and leader epoch that still need committing.
    fn uncommitted(&self) -> Option<(i64, i32)> {
        self.consumed.filter(|(offset, _)| self.committed != Some(*offset))
    }
}

/// Membership state. `until` is the deadline of a phase.
#[derive(Debug)]
enum Phase {
    /// Committing before revoking partitions and rejoining.
    GivingUp { what: Partitions, until: Duration, has_committed: bool },
    /// JoinGroup is due or in flight.
    Joining,
    /// The leader waits for the metadata of all subscribed topics.
    Assigning { members: Vec<Member>, until: Duration },
    /// SyncGroup is due or in flight. Only the leader has assignments.
    Syncing { assignments: Vec<(String, Vec<u8>)> },
    /// Consuming and heartbeating.
    Stable,
    /// Committing, then sending LeaveGroup.
    Leaving { until: Duration, has_committed: bool },
    /// The membership has ended.
    Out,
}

/// Offsets to commit, by topic and partition.
type NextOffsets = BTreeMap<(Arc<str>, i32), i64>;

#[derive(Debug)]
pub(crate) struct GroupMember {
    config: GroupConfig,
    topics: BTreeSet<Arc<str>>,
    coordinator: Option<Address>,
    /// The previous coordinator, during rediscovery.
    lost_coordinator: Option<Address>,
    /// End of the retry backoff.
    not_before: Duration,
    phase: Phase,
    member_id: String,
    /// Generation from the last JoinGroup response, or -1.
    generation: i32,
    /// The assignor of the generation.
    assignor: Assignor,
    /// The generation in which `owned` was assigned.
    assigned_by: Option<i32>,
    owned: BTreeMap<(Arc<str>, i32), Owned>,
    /// Present while this member is the group leader.
    led: Option<Led>,
    /// Serial of the in-flight FindCoordinator request.
    finding: Option<u64>,
    /// Serial of the in-flight JoinGroup, SyncGroup or LeaveGroup request.
    step: Option<u64>,
    heartbeat: Option<u64>,
    commit: Option<(u64, NextOffsets)>,
    fetch: Option<u64>,
    next_serial: u64,
    heartbeat_at: Duration,
    commit_at: Duration,
    is_commit_wanted: bool,
    /// The latest retriable error of the final commit.
    refusal: Option<ErrorCode>,
    /// Whether the application is still processing records.
    is_busy: bool,
    /// The reason sent in JoinGroup (KIP-800).
    reason: &'static str,
    events: VecDeque<GroupEvent>,
    news: u64,
}

/// The group's subscribed topics and their partition counts at the last assignment.
#[derive(Debug)]
struct Led {
    topics: BTreeSet<Arc<str>>,
    counts: PartitionCounts,
    seen_changes: u64,
}

impl GroupMember {
    /// Creates a member. Panics if there is no assignor, `reset` is an absolute offset, or a topic name is too long.
    pub(crate) fn new(config: GroupConfig, cluster: &mut Cluster) -> Self {
        assert!(!config.assignors.is_empty(), "at least one assignor is required");
        assert!(!matches!(config.reset, Position::Offset(_)), "the reset position must not be an offset");
        assert!(config.topics.iter().all(|topic| topic.len() <= TOPIC_NAME_BYTES_MAX), "topic name too long");
        let topics = config.topics.iter().map(|topic| cluster.metadata.want(topic)).collect();
        Self {
            assignor: config.assignors[0],
            config,
            topics,
            coordinator: None,
            lost_coordinator: None,
            not_before: Duration::ZERO,
            phase: Phase::Joining,
            member_id: String::new(),
            generation: -1,
            assigned_by: None,
            owned: BTreeMap::new(),
            led: None,
            finding: None,
            step: None,
            heartbeat: None,
            commit: None,
            fetch: None,
            next_serial: 0,
            heartbeat_at: Duration::ZERO,
            commit_at: Duration::ZERO,
            is_commit_wanted: false,
            refusal: None,
            is_busy: false,
            reason: "",
            events: VecDeque::new(),
            news: 0,
        }
    }

    /// Marks the records below `next` as processed and returns whether the partition is owned. Ignores offsets that
    /// would move backwards, such as late calls from an earlier assignment.
    pub(crate) fn mark_consumed(
        &mut self,
        topic: &str,
        partition: i32,
        next: i64,
        leader_epoch: i32,
        topic_id: Option<TopicId>,
    ) -> bool {
        let owned = self.owned.get_mut(&(topic.into(), partition)).filter(|owned| owned.is_placed);
        let is_its_own = owned.is_some();
        if let Some(owned) = owned
            && owned.committed.max(owned.consumed.map(|(before, _)| before)).is_none_or(|before| next >= before)
        {
            owned.consumed = Some((next, leader_epoch));
            owned.topic_id = topic_id.unwrap_or(owned.topic_id);
        }
        is_its_own
    }

    /// Discards a partition's offsets after an out-of-range reset.
    pub(crate) fn begins_anew(&mut self, cluster: &Cluster, topic: &Arc<str>, partition: i32) {
        let place = (topic.clone(), partition);
        if let Some(owned) = self.owned.get_mut(&place) {
            (owned.consumed, owned.committed) = (None, None);
            owned.topic_id = cluster.metadata.topic_id(topic).unwrap_or_default();
        }
        if let Some((_, offsets)) = &mut self.commit {
            offsets.remove(&place);
        }
    }

    pub(crate) fn commit_soon(&mut self) {
        self.is_commit_wanted = true;
    }

    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub(crate) fn is_giving_up(&self) -> bool {
        matches!(&self.phase, Phase::GivingUp { what, .. } if !what.is_empty())
    }

    /// Returns whether all processed offsets are committed.
    pub(crate) fn is_committed(&self) -> bool {
        self.commit.is_none() && self.owned.values().all(|owned| owned.uncommitted().is_none())
    }

    /// Returns whether the member is stable and has fetched all committed offsets.
    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.phase, Phase::Stable) && self.owned.values().all(|owned| owned.is_placed)
    }

    /// Returns whether JoinGroup or SyncGroup is in flight.
    pub(crate) fn is_waiting_for_members(&self) -> bool {
        matches!(self.phase, Phase::Joining | Phase::Syncing { .. }) && self.step.is_some()
    }

    /// Describes the failure of the coordinator connection, if any.
    pub(crate) fn obstacle(&self, cluster: &Cluster) -> Option<String> {
        cluster.coordinator_failure(self.coordinator.as_ref().or(self.lost_coordinator.as_ref())?)
    }

    pub(crate) fn is_out(&self) -> bool {
        matches!(self.phase, Phase::Out)
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &(Arc<str>, i32)> {
        self.owned.keys()
    }

    pub(crate) fn has(&self, topic: &Arc<str>, partition: i32) -> bool {
        self.owned.contains_key(&(topic.clone(), partition))
    }

    pub(crate) fn reset(&self) -> Position {
        self.config.reset
    }

    pub(crate) fn take_event(&mut self) -> Option<GroupEvent> {
        self.events.pop_front()
    }

    pub(crate) fn news(&self) -> u64 {
        self.news
    }

    pub(crate) fn tell(&mut self, event: GroupEvent) {
        self.news += 1;
        self.events.push_back(event);
    }

    /// Stops consuming, then commits and leaves within `timeout`.
    pub(crate) fn leave(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer, timeout: Duration) {
        if matches!(self.phase, Phase::Leaving { .. } | Phase::Out) {
            return;
        }
        self.owned.keys().for_each(|(topic, partition)| consumer.unassign(topic, *partition));
        self.phase = Phase::Leaving { until: now + timeout, has_committed: self.config.commit_interval.is_none() };
        // Reconnect, since requests would queue behind a pending JoinGroup or SyncGroup.
        if self.step.take().is_some()
            && let Some(coordinator) = &self.coordinator
        {
            cluster.hang_up(coordinator);
        }
    }

    /// Advances the state machine and sends the requests that are due.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        loop {
            let phase = std::mem::discriminant(&self.phase);
            self.act(now, cluster, consumer);
            // A new phase may have work to do immediately.
            if std::mem::discriminant(&self.phase) == phase {
                break;
            }
        }
    }

    fn act(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        match self.phase {
            Phase::Out => return,
            Phase::GivingUp { until, .. } if until <= now => return self.give_up(consumer),
            Phase::Leaving { until, has_committed } => {
                let is_static = self.config.instance_id.is_some() && (has_committed || self.is_committed());
                if until <= now || self.member_id.is_empty() || is_static {
                    return self.left(cluster, GroupError::TimedOut);
                }
            }
            _ => {}
        }
        if !self.has_coordinator(now, cluster, consumer) || self.not_before > now {
            return;
        }
        self.fetch_offsets(now, cluster);
        self.commit_offsets(now, cluster);
        match &self.phase {
            Phase::GivingUp { what, has_committed, .. } => {
                let is_committed = self.config.commit_interval.is_none() || self.is_committed_of(what);
                let is_free = what.is_empty() || !self.is_busy;
                if *has_committed || is_committed && is_free {
                    self.give_up(consumer);
                }
            }
            _ => self.advance(now, cluster, consumer),
        }
    }

    /// Returns whether the revoked partitions are committed. An empty set means all partitions.
    fn is_committed_of(&self, what: &Partitions) -> bool {
        let is_asked = |place: &(Arc<str>, i32)| what.is_empty() || what.contains(place);
        self.commit.is_none()
            && self.owned.iter().all(|(place, owned)| owned.uncommitted().is_none() || !is_asked(place))
    }

    pub(crate) fn answered(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        serial: u64,
        result: &Result<Answer, ConnectionError>,
    ) {
        let is = |slot: Option<u64>| slot == Some(serial);
        if is(self.finding) {
            self.finding = None;
            return self.found(now, cluster, consumer, result);
        }
        // Ignore responses to abandoned requests.
        let (is_step, is_heartbeat, is_fetch) = (is(self.step), is(self.heartbeat), is(self.fetch));
        let is_commit = is(self.commit.as_ref().map(|(serial, _)| *serial));
        if !(is_step || is_heartbeat || is_fetch || is_commit) {
            return;
        }
        let committing = if is_commit { self.commit.take() } else { None };
        for (is_it, slot) in
            [(is_step, &mut self.step), (is_heartbeat, &mut self.heartbeat), (is_fetch, &mut self.fetch)]
        {
            if is_it {
                *slot = None;
            }
        }
        let Ok(answer) = result else { return self.lose_coordinator(now, cluster) };
        let judged = if let Some((_, offsets)) = committing {
            self.committed(answer, &offsets)
        } else if is_heartbeat {
            Self::heartbeat_answered(answer)
        } else if is_fetch {
            self.offsets_fetched(cluster, consumer, answer)
        } else {
            match self.phase {
                Phase::Joining => self.joined(now, cluster, answer),
                Phase::Syncing { .. } => self.synced(now, answer),
                Phase::Leaving { .. } => self.farewell_answered(cluster, answer),
                _ => return,
            }
        };
        self.follow(now, cluster, consumer, answer.api, judged);
    }

    /// Reacts to the error code of a coordinator response.
    fn follow(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        api: ApiKey,
        judged: Result<ErrorCode, GroupError>,
    ) {
        let error = match judged {
            Ok(error) => error,
            Err(error) => return self.fail(cluster, consumer, error),
        };
        match verdict(error) {
            Verdict::Fine => {}
            Verdict::Again => self.pause(now),
            Verdict::Elsewhere => self.lose_coordinator(now, cluster),
            Verdict::Rejoin => {
                self.pause(now);
                self.rejoin(now, "the group is rebalancing");
            }
            Verdict::Forgotten { .. } if matches!(self.phase, Phase::Leaving { .. }) => {
                self.left(cluster, GroupError::Refused(api, error));
            }
            Verdict::Forgotten { keeps_id } => self.forgotten(now, consumer, keeps_id),
            Verdict::Fatal => self.fail(cluster, consumer, GroupError::Refused(api, error)),
        }
    }

    fn pause(&mut self, now: Duration) {
        self.not_before = now + RETRY_BACKOFF;
    }

    /// Starts rejoining, unless already doing so.
    fn rejoin(&mut self, now: Duration, reason: &'static str) {
        match self.phase {
            Phase::Stable => {
                let is_cooperative = self.config.assignors.iter().all(|assignor| assignor.is_cooperative());
                let what = if is_cooperative { Partitions::new() } else { self.owned.keys().cloned().collect() };
                self.begin_giving_up(now, what);
            }
            Phase::Assigning { .. } | Phase::Syncing { .. } => self.phase = Phase::Joining,
            Phase::GivingUp { .. } | Phase::Joining | Phase::Leaving { .. } | Phase::Out => return,
        }
        self.reason = reason;
    }

    fn begin_giving_up(&mut self, now: Duration, what: Partitions) {
        self.phase = Phase::GivingUp { what, until: now + COMMIT_BEFORE_REBALANCE_MAX, has_committed: false };
    }

    /// Unassigns the revoked partitions and moves to [`Phase::Joining`].
    fn give_up(&mut self, consumer: &mut Consumer) {
        let Phase::GivingUp { what, .. } = std::mem::replace(&mut self.phase, Phase::Joining) else {
            unreachable!("not revoking")
        };
        for (topic, partition) in &what {
            consumer.unassign(topic, *partition);
        }
        self.owned.retain(|place, _| !what.contains(place));
        if !what.is_empty() {
            self.tell(GroupEvent::Revoked(what.into_iter().collect()));
        }
    }

    /// Drops all partitions and rejoins after UNKNOWN_MEMBER_ID or ILLEGAL_GENERATION.
    fn forgotten(&mut self, now: Duration, consumer: &mut Consumer, keeps_id: bool) {
        if !keeps_id {
            self.member_id.clear();
        }
        self.generation = -1;
        self.lose_all(consumer);
        self.phase = Phase::Joining;
        self.reason = "the member was removed from the group";
        self.pause(now);
    }

    fn lose_all(&mut self, consumer: &mut Consumer) {
        let lost: Vec<_> = std::mem::take(&mut self.owned).into_keys().collect();
        lost.iter().for_each(|(topic, partition)| consumer.unassign(topic, *partition));
        (self.assigned_by, self.led) = (None, None);
        (self.step, self.heartbeat, self.commit, self.fetch) = (None, None, None, None);
        if !lost.is_empty() {
            self.tell(GroupEvent::Lost(lost));
        }
    }

    /// Ends the membership with a fatal error.
    fn fail(&mut self, cluster: &mut Cluster, consumer: &mut Consumer, error: GroupError) {
        if let Phase::Leaving { .. } = self.phase {
            return self.left(cluster, error);
        }
        self.lose_all(consumer);
        self.end(cluster);
        self.tell(GroupEvent::Failed(error));
    }

    /// Completes leaving. If offsets remain uncommitted, reports a commit failure with `reason`.
    fn left(&mut self, cluster: &mut Cluster, reason: GroupError) {
        let is_over = matches!(self.phase, Phase::Leaving { has_committed: true, .. });
        if !is_over && !self.is_committed() {
            let refused = self.refusal.map(|error| GroupError::Refused(ApiKey::OffsetCommit, error));
            let reason = refused.filter(|_| reason == GroupError::TimedOut).unwrap_or(reason);
            self.tell(GroupEvent::CommitFailed(reason));
        }
        self.owned.clear();
        self.end(cluster);
        self.tell(GroupEvent::Left);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.phase = Phase::Out;
        for coordinator in [self.coordinator.take(), self.lost_coordinator.take()].into_iter().flatten() {
            cluster.forget_coordinator(&coordinator);
        }
    }

    /// Returns the time of the next required [`Self::poll`].
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let of_phase = match &self.phase {
            Phase::Out => return None,
            Phase::GivingUp { until, .. } | Phase::Leaving { until, .. } | Phase::Assigning { until, .. } => {
                Some(*until)
            }
            Phase::Stable if self.heartbeat.is_none() => Some(self.heartbeat_at),
            Phase::Stable | Phase::Joining | Phase::Syncing { .. } => None,
        };
        let is_committing = matches!(self.phase, Phase::Stable) && self.config.commit_interval.is_some();
        let commit = (is_committing && !self.is_committed()).then_some(self.commit_at);
        let all = [Some(self.not_before), of_phase, commit];
        all.into_iter().flatten().filter(|at| *at > now).min()
    }
}
