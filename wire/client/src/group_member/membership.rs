//! The phase, identity and session of a member, which all rebalance protocols share.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::assignor::Member;
use super::subscription::Partitions;
use super::{GroupConfig, GroupEvent, GroupProtocol};
use crate::cluster::Cluster;
use crate::limits::COMMIT_BEFORE_REBALANCE_MAX;

/// The generation of a member that is not in the group.
const NO_GENERATION: i32 = -1;

/// Converts a timeout to the protocol's milliseconds, saturating.
pub(super) fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// Membership state. `until` is the deadline of a phase. `is_commit_done` is set once the phase no longer waits for a
/// commit, whether or not one succeeded.
#[derive(Debug)]
pub(super) enum Phase {
    /// JoinGroup, or the first heartbeat of the consumer protocol, is due or in flight.
    Joining,
    /// The leader waits for the metadata of all subscribed topics.
    Assigning { members: Vec<Member>, until: Duration },
    /// SyncGroup is due or in flight. Only the leader has assignments, which are encoded and listed by member id.
    Syncing { assignments: Vec<(String, Vec<u8>)> },
    /// Consuming and heartbeating.
    Stable,
    /// Committing before giving up `revoked`, which is empty if a cooperative member only rejoins.
    Revoking { revoked: Partitions, until: Duration, is_commit_done: bool },
    /// Committing, then sending LeaveGroup or the last heartbeat.
    Leaving { until: Duration, is_commit_done: bool },
    /// The membership has ended.
    Closed,
}

/// The member's standing in the group.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) config: GroupConfig,
    /// The subscribed topics.
    pub(super) topics: BTreeSet<Arc<str>>,
    pub(super) phase: Phase,
    /// In the classic protocol, empty until the coordinator has assigned one.
    pub(super) member_id: String,
    /// The generation or the member epoch, or -1.
    pub(super) generation: i32,
    /// The reason sent in JoinGroup (KIP-800). Empty for the first join.
    pub(super) join_reason: &'static str,
    /// The time at which the next heartbeat is due.
    pub(super) heartbeat_at: Duration,
    /// The time at which the latest request that renews the session was sent.
    pub(super) renewal_sent_at: Duration,
    /// The same for the latest one that succeeded. The coordinator renewed the session no earlier than this.
    pub(super) renewed_at: Option<Duration>,
    events: VecDeque<GroupEvent>,
    event_count: u64,
}

impl Membership {
    pub(super) fn new(config: GroupConfig, cluster: &mut Cluster) -> Self {
        let topics = config.topics.iter().map(|topic| cluster.metadata.track(topic)).collect();
        let member_id = match &config.protocol {
            GroupProtocol::Classic => String::new(),
            GroupProtocol::Consumer { member_id } | GroupProtocol::Streams { member_id, .. } => member_id.clone(),
        };
        Self {
            config,
            topics,
            phase: Phase::Joining,
            member_id,
            generation: NO_GENERATION,
            join_reason: "",
            heartbeat_at: Duration::ZERO,
            renewal_sent_at: Duration::ZERO,
            renewed_at: None,
            events: VecDeque::new(),
            event_count: 0,
        }
    }

    pub(super) fn is_classic(&self) -> bool {
        self.config.protocol == GroupProtocol::Classic
    }

    pub(super) fn auto_commits(&self) -> bool {
        self.config.commit_interval.is_some()
    }

    pub(super) fn is_stable(&self) -> bool {
        matches!(self.phase, Phase::Stable)
    }

    pub(super) fn is_leaving(&self) -> bool {
        matches!(self.phase, Phase::Leaving { .. })
    }

    /// Returns whether the member has a generation and is not in the middle of joining the next.
    pub(super) fn is_in_generation(&self) -> bool {
        matches!(self.phase, Phase::Stable | Phase::Revoking { .. } | Phase::Leaving { .. }) && self.generation >= 0
    }

    /// Records that the latest request that renews the session has succeeded.
    pub(super) fn confirm_renewal(&mut self) {
        self.renewed_at = Some(self.renewal_sent_at);
    }

    /// Starts rejoining, unless the member is already doing so or is leaving.
    pub(super) fn rejoin<'a>(
        &mut self,
        now: Duration,
        owned: impl Iterator<Item = &'a (Arc<str>, i32)>,
        reason: &'static str,
    ) {
        match self.phase {
            Phase::Stable => {
                // A cooperative member keeps its partitions until the new assignment takes some away (KIP-429).
                let is_cooperative = self.config.assignors.iter().all(|assignor| assignor.is_cooperative());
                let revoked = if is_cooperative { Partitions::new() } else { owned.cloned().collect() };
                self.begin_revoke(now, revoked);
            }
            Phase::Assigning { .. } | Phase::Syncing { .. } => self.phase = Phase::Joining,
            Phase::Revoking { .. } | Phase::Joining | Phase::Leaving { .. } | Phase::Closed => return,
        }
        self.join_reason = reason;
    }

    /// Starts the commit that precedes giving up `revoked`.
    pub(super) fn begin_revoke(&mut self, now: Duration, revoked: Partitions) {
        assert!(matches!(self.phase, Phase::Stable | Phase::Syncing { .. }), "only an assigned member revokes");
        self.phase = Phase::Revoking { revoked, until: now + COMMIT_BEFORE_REBALANCE_MAX, is_commit_done: false };
    }

    /// Ends [`Phase::Revoking`] and returns its partitions.
    pub(super) fn finish_revoke(&mut self) -> Partitions {
        // The other protocols report the revocation in a heartbeat and need not rejoin.
        let next = if self.is_classic() { Phase::Joining } else { Phase::Stable };
        let Phase::Revoking { revoked, .. } = std::mem::replace(&mut self.phase, next) else {
            unreachable!("not revoking")
        };
        revoked
    }

    /// Lets revoking or leaving proceed without a successful commit.
    pub(super) fn stop_waiting_for_commit(&mut self) {
        if let Phase::Revoking { is_commit_done, .. } | Phase::Leaving { is_commit_done, .. } = &mut self.phase {
            *is_commit_done = true;
        }
    }

    /// Joins anew after the coordinator has rejected the member id or the generation.
    pub(super) fn handle_eviction(&mut self, keeps_id: bool) {
        // In the other protocols, the member chooses its id and keeps it for life.
        if !keeps_id && self.is_classic() {
            self.member_id.clear();
        }
        self.generation = NO_GENERATION;
        self.phase = Phase::Joining;
        self.join_reason = "the member was removed from the group";
    }

    pub(super) fn emit(&mut self, event: GroupEvent) {
        self.event_count += 1;
        self.events.push_back(event);
    }

    pub(super) fn take_event(&mut self) -> Option<GroupEvent> {
        self.events.pop_front()
    }

    pub(super) fn event_count(&self) -> u64 {
        self.event_count
    }
}
