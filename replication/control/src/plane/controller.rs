//! The active controller: fences brokers, manages the quorum's membership and runs the periodic tasks.
//!
//! Each step derives from the image, the membership and the sessions, so a new controller continues where the last one
//! stopped. The controller plans its next step only after its earlier proposals are applied.
//!
//! A node id passes to a new data directory in three entries: the old member is removed from the quorum, the new
//! directory is registered, and it is added as a learner. No image therefore gives it the votes of the old one.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{ControllerDefaults, internal_replication_factors};
use corelog_base::io::{LogLevel, PeerIdentity};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::controller::{
    balance_leaders, default_min_isr, elect_unclean_leaders, expand_initial_users, grow_internal_topic,
};
use corelog_metadata::ids::{BrokerId, MetadataOffset};
use corelog_metadata::planned_change::PlannedChange;
use corelog_metadata::quorum::MembershipChange::{AddLearner, Demote, Promote, Remove};
use corelog_metadata::quorum::{MembershipChange, ProposalId, Role};
use corelog_metadata::{BranchPoint, MetadataImage, MetadataRecord, NodeImage};

use super::Context;
use super::balancer::Balancer;
use super::demotions::{Demotions, Step};
use super::drains::Drains;
use super::fencing::PendingFencing;
use super::links::Route;
use super::protocol::{Heartbeat, PeerMessage, Status};
use super::sessions::{Admission, Sessions, node_image};
use crate::metadata::Applied;

/// The largest number of voters that automatic promotion leads to.
const VOTERS_MAX: usize = 5;
/// Minimum time between two runs of the periodic tasks, which scan all partitions.
const TASK_INTERVAL: Micros = Micros::from_millis(200);
/// Pause of everything but fencing after a record was rejected.
const REJECTION_BACKOFF: Micros = Micros::from_secs(1);
/// Time for which a broker that has handed partitions over by itself gets no leadership. It would return them at once.
const TRANSFER_BACKOFF: Micros = Micros::from_secs(5);

/// Returns `node` without its controller role. Unless it is a registered broker, it then leaves the cluster.
pub(super) fn retired(node: &NodeImage) -> NodeImage {
    NodeImage { is_controller: false, is_voter_excluded: true, ..node.clone() }
}

/// Returns whether the node is [`retired`] and has no broker registration either.
fn is_leaving(image: &MetadataImage, node: &NodeImage) -> bool {
    !node.is_controller && node.is_voter_excluded && !image.brokers().contains_key(&node.id)
}

/// The state of the active controller. It lasts for one Raft term.
pub(super) struct Controller {
    pub(super) term: u64,
    pub(super) sessions: Sessions,
    pub(super) demotions: Demotions,
    pub(super) balancer: Balancer,
    pub(super) drains: Drains,
    /// The controller's entries that wait for a drain, each with its step if it belongs to a demotion.
    deferred: Vec<(Vec<MetadataRecord>, Option<Step>)>,
    pending_fencing: PendingFencing,
    /// Whether other nodes could have metadata which the disks of the voters lack.
    may_be_restored: bool,
    has_proposed_branch_points: bool,
    /// Whether the log may lack the initial voters of a new cluster.
    must_record_voters: bool,
    /// The offset of the controller's last proposal.
    busy_until: MetadataOffset,
    /// The controller's proposals that have not been reported as applied.
    proposals: Vec<ProposalId>,
    /// The end of the [`REJECTION_BACKOFF`].
    paused_until: Instant,
    next_tasks: Instant,
    next_balance: Instant,
    /// The brokers that have recently handed partitions over, each with the time of that.
    transferred_at: BTreeMap<BrokerId, Instant>,
    /// The offset at which the periodic tasks last ran.
    tasks_offset: MetadataOffset,
    /// The offset at which leader balancing last found nothing to do.
    balance_offset: MetadataOffset,
}

impl Controller {
    pub(super) fn new(cx: &Context<'_>, may_be_restored: bool) -> Self {
        assert!(cx.log.quorum.caught_up(), "a controller starts from an image with all committed entries");

        let mut sessions = Sessions::default();
        sessions.update(cx);
        Self {
            term: cx.log.quorum.term(),
            sessions,
            demotions: Demotions::default(),
            balancer: Balancer::default(),
            drains: Drains::default(),
            deferred: Vec::new(),
            pending_fencing: PendingFencing::default(),
            may_be_restored,
            has_proposed_branch_points: false,
            must_record_voters: cx.log.image().nodes().is_empty() && cx.log.quorum.membership().members().count() > 1,
            busy_until: MetadataOffset(0),
            proposals: Vec::new(),
            paused_until: Instant::ZERO,
            next_tasks: Instant::ZERO,
            next_balance: cx.now.saturating_add(Micros::from_millis(cx.config.replication.leader_imbalance_check_ms)),
            transferred_at: BTreeMap::new(),
            tasks_offset: MetadataOffset(0),
            balance_offset: MetadataOffset(0),
        }
    }

    /// Checks that this node still leads the quorum in the controller's term.
    pub(super) fn assert_active(&self, cx: &Context<'_>) {
        assert!(cx.log.quorum.is_leader(), "only the Raft leader is the active controller");
        assert_eq!(self.term, cx.log.quorum.term(), "a controller ends with its term");
    }

    /// Updates the sender's session. Responds once it is a member of the quorum, or to refuse it.
    pub(super) fn handle_heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        from: Route,
        peer: PeerIdentity,
        heartbeat: Heartbeat,
    ) {
        self.assert_active(cx);

        let response = match self.sessions.handle_heartbeat(cx, peer, heartbeat) {
            Admission::Registered if cx.log.quorum.membership().role(peer.node).is_some() => {
                let is_promoting = !self.promotions(cx).is_empty();
                PeerMessage::Status(Status { offset: cx.log.image().offset().0, is_promoting })
            }
            Admission::Registered | Admission::Pending => return,
            Admission::Refused(reason) => {
                cx.log(LogLevel::Warn, format!("refused a node: {reason}"));
                PeerMessage::Refusal(reason)
            }
        };
        cx.send(from, response);
    }

    /// Backs off if the controller would otherwise undo the entry, or repeat a rejected proposal at once.
    pub(super) fn handle_applied(&mut self, cx: &mut Context<'_>, applied: &Applied) {
        for record in &applied.entry.records {
            if let MetadataRecord::TransferLeaders { leader, .. } = record
                && !cx.log.image().demoted_brokers().contains(leader)
            {
                self.transferred_at.insert(*leader, cx.now);
                self.demotions.handle_transfer(*leader);
            }
        }

        let Some(index) = self.proposals.iter().position(|id| Some(*id) == applied.entry.proposal) else { return };
        self.proposals.swap_remove(index);
        if let Err(error) = &applied.delta {
            self.paused_until = cx.now + REJECTION_BACKOFF;
            cx.log(LogLevel::Warn, format!("a record of the controller was rejected: {error}"));
        }
    }

    /// Proposes the next changes.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        self.sessions.update(cx);
        if cx.log.image().offset() < self.busy_until || !cx.log.quorum.is_accepting_proposals() {
            return;
        }

        if self.must_record_voters {
            self.must_record_voters = cx.log.quorum.repeat_membership().is_err();
            self.busy_until = cx.log.quorum.last();
            return;
        }

        if !self.has_proposed_branch_points {
            let record = self.branch_record(cx);
            if !self.propose(cx, record.as_slice()) {
                return;
            }
            self.has_proposed_branch_points = true;
        }

        // No other broker could take over from a sole member.
        let fencing = if cx.log.is_sole_member() {
            Vec::new()
        } else {
            self.sessions.fencing_records(cx, &mut self.pending_fencing, &mut self.drains)
        };
        self.propose(cx, &fencing);

        let has_deferred = !self.deferred.is_empty();
        for (records, step) in core::mem::take(&mut self.deferred) {
            self.propose_step(cx, &records, step);
        }

        // Fail-over and deferred entries come first, and change the image that the other steps depend on.
        if !fencing.is_empty() || has_deferred || cx.now < self.paused_until {
            return;
        }

        if !cx.log.is_sole_member() {
            self.heal(cx);
        }

        self.run_tasks(cx);
        for records in self.sessions.registrations(cx) {
            let records = expand_initial_users(cx.log.image(), records);
            self.propose(cx, &records);
        }
        self.update_nodes(cx);
        self.update_membership(cx);
    }

    /// Advances the demotions or, if they need nothing, the balancer.
    fn heal(&mut self, cx: &mut Context<'_>) {
        let excluded = self.recent_transferors(cx.now);
        let Some((records, step)) = self.demotions.poll(cx, &excluded) else {
            let moves = self.balancer.poll(cx);
            self.propose(cx, &moves);
            return;
        };
        self.propose_step(cx, &records, Some(step));
    }

    /// Returns whether the periodic tasks have seen the current image.
    pub(super) fn has_run_tasks(&self, image: &MetadataImage) -> bool {
        self.tasks_offset == image.offset()
    }

    /// Returns the first record of this term. Even known branch points are repeated, because a node of another history may
    /// be sent no entry of an earlier term.
    fn branch_record(&self, cx: &Context<'_>) -> Option<MetadataRecord> {
        if !self.may_be_restored {
            return cx.log.image().repeated_branch_record();
        }
        let point =
            BranchPoint { offset: cx.log.quorum.last(), term: self.term, wall_ms: cx.wall_ms, is_forced: false };
        Some(cx.log.image().branch_record(point))
    }

    /// Proposes `records` as one entry, unless there are none. Returns false if the log did not accept them.
    fn propose(&mut self, cx: &mut Context<'_>, records: &[MetadataRecord]) -> bool {
        self.propose_step(cx, records, None)
    }

    /// Like [`Self::propose`], and reports `step` once the entry is in the log. An entry that moves leaders first waits for its drain.
    fn propose_step(&mut self, cx: &mut Context<'_>, records: &[MetadataRecord], step: Option<Step>) -> bool {
        if records.is_empty() {
            return true;
        }
        if PlannedChange::of(cx.log.image(), records).is_some_and(|change| !self.drains.admit(change)) {
            self.deferred.push((records.to_vec(), step));
            return true;
        }

        let Ok(id) = cx.log.propose(records) else { return false };
        if let Some(step) = step {
            self.demotions.handle_proposed(cx, step);
        }
        self.proposals.push(id);
        self.busy_until = cx.log.quorum.last();
        true
    }

    /// Registers joining nodes, follows changes of addresses and roles, and unregisters nodes that have left.
    fn update_nodes(&mut self, cx: &mut Context<'_>) {
        // An operator's change of a node may be in flight, and must not be overwritten.
        if cx.log.has_unapplied_node_change() {
            return;
        }

        let mut changes = Vec::new();
        let mut joined = Vec::new();
        for node in self.sessions.joiners() {
            if self.may_join(cx, node.id) {
                let line = format!("node {} joins from {}:{}", node.id, node.peer_host, node.peer_port);
                changes.push((MetadataRecord::RegisterNode(node.clone()), line));
                joined.push(node.id);
            }
        }
        for node in cx.log.image().nodes().values() {
            if !joined.contains(&node.id) {
                changes.extend(self.node_change(cx, node));
            }
        }

        for id in joined {
            self.sessions.forget(id);
        }
        for (record, line) in changes {
            if self.propose(cx, &[record]) {
                cx.log(LogLevel::Info, line);
            }
        }
    }

    /// Returns whether a new data directory may be registered for the node id.
    fn may_join(&self, cx: &Context<'_>, id: BrokerId) -> bool {
        let nodes = cx.log.image().nodes();
        if nodes.contains_key(&id) {
            let is_member = cx.log.quorum.membership().role(id).is_some();
            return !is_member && self.sessions.is_gone(cx, id);
        }

        // The founder registers first: other nodes exchange Raft messages only with registered directories.
        let local = cx.log.local().id;
        id == local || nodes.contains_key(&local)
    }

    /// Returns the record that brings a registered node up to date, with a line for the log.
    fn node_change(&self, cx: &Context<'_>, node: &NodeImage) -> Option<(MetadataRecord, String)> {
        if is_leaving(cx.log.image(), node) {
            // It is removed from the quorum first.
            if cx.log.quorum.membership().role(node.id).is_some() {
                return None;
            }
            let line = format!("node {} has left the cluster", node.id);
            return Some((MetadataRecord::UnregisterNode { node_id: node.id }, line));
        }

        let heartbeat = self.sessions.live(cx, node.id)?;
        // A node that drops the controller role by itself must not look retired.
        let is_voter_excluded = node.is_voter_excluded && (heartbeat.is_controller || !node.is_controller);
        let current = NodeImage { is_voter_excluded, ..node_image(node.id, node.directory_id, heartbeat) };
        if current == *node {
            return None;
        }
        let line = format!("updating the registration of node {}", node.id);
        Some((MetadataRecord::RegisterNode(current), line))
    }

    /// Starts the first membership change that is possible now.
    fn update_membership(&mut self, cx: &mut Context<'_>) {
        if cx.log.has_unapplied_node_change() {
            return;
        }

        let mut changes: Vec<_> =
            cx.log.image().nodes().values().filter_map(|node| self.membership_change(cx, node)).collect();
        for id in self.promotions(cx) {
            changes.push((Promote(id), "it has caught up"));
        }

        for (change, reason) in changes {
            if cx.log.change_membership(change).is_ok() {
                self.busy_until = cx.log.quorum.last();
                let action = match change {
                    AddLearner(id) => format!("adding node {id} to the quorum as an observer"),
                    Promote(id) => format!("making node {id} a voter"),
                    Demote(id) => format!("making node {id} an observer"),
                    Remove(id) => format!("removing node {id} from the quorum"),
                };
                cx.log(LogLevel::Info, format!("{action}: {reason}"));
                return;
            }
        }
    }

    /// Returns the change, other than a promotion, that the node's role in the quorum needs, with the reason.
    fn membership_change(&self, cx: &Context<'_>, node: &NodeImage) -> Option<(MembershipChange, &'static str)> {
        let id = node.id;
        let is_leaving = is_leaving(cx.log.image(), node);
        let Some(role) = cx.log.quorum.membership().role(id) else {
            let has_joined = !is_leaving && self.sessions.live(cx, id).is_some();
            return if has_joined { Some((AddLearner(id), "it has joined")) } else { None };
        };

        if is_leaving {
            Some((Remove(id), "it was unregistered"))
        } else if self.sessions.joiners().any(|joiner| joiner.id == id) && self.sessions.is_gone(cx, id) {
            Some((Remove(id), "it has a new data directory"))
        } else if role == Role::Voter && !node.is_controller {
            Some((Demote(id), "it has no controller role"))
        } else {
            None
        }
    }

    /// Returns the learners of which one should become a voter next: the configured voters, or otherwise any with the
    /// controller role while enough of them are running to reach a larger odd number.
    fn promotions(&self, cx: &Context<'_>) -> Vec<BrokerId> {
        let membership = cx.log.quorum.membership();
        let configured = cx.config.cluster.as_ref().map_or(&[][..], |cluster| &cluster.static_voters);
        let nodes = cx.log.image().nodes();
        let is_candidate = |node: &&NodeImage| {
            membership.role(node.id) == Some(Role::Learner)
                && node.is_controller
                && !node.is_voter_excluded
                && (configured.is_empty() || configured.contains(&node.id))
                && self.sessions.live(cx, node.id).is_some_and(|it| !it.is_stopping)
        };
        let candidates: Vec<_> = nodes.values().filter(is_candidate).map(|node| node.id).collect();

        // An initial voter counts before it has registered. A voter without the controller role is about to be demoted.
        let stays_voter = |id: &BrokerId| nodes.get(id).is_none_or(|node| node.is_controller);
        let voters = membership.with_role(Role::Voter).filter(stays_voter).count();

        // An even number of voters tolerates no more failures than the odd number below it.
        let available = (voters + candidates.len()).min(VOTERS_MAX);
        let target = if available.is_multiple_of(2) { available.saturating_sub(1) } else { available };
        if configured.is_empty() && target <= voters { Vec::new() } else { candidates }
    }

    /// Runs the periodic tasks if the image has changed since they last did.
    fn run_tasks(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.next_tasks {
            return;
        }

        let image = cx.log.image();
        let config = &cx.config.replication;
        let offset = image.offset();
        let mut batches = Vec::new();
        if offset != self.tasks_offset {
            // A broker brings its first users when it registers. Those of a dedicated controller are for a new cluster.
            if image.brokers().is_empty() && image.credentials().scram_users().len() == 0 {
                batches.push(expand_initial_users(image, cx.config.sasl.initial_user_records.clone()));
            }
            // The first value is permanent, so it waits for the configuration with which the node admits others.
            if cx.config.has_peers() {
                batches.push(default_min_isr(image, cx.config.topic_defaults.min_insync_replicas.max(1) as u32));
            }
            batches.push(elect_unclean_leaders(image, BrokerId(cx.config.node_id), config.unclean_election_default));
            batches.push(ControllerDefaults::fact_changes(cx.config, image));
            for (topic, factor) in internal_replication_factors(image) {
                batches.push(grow_internal_topic(image, topic, factor));
            }
        }
        if config.auto_leader_rebalance && cx.now >= self.next_balance {
            batches.push(self.plan_balance(cx));
        }

        if !batches.is_empty() {
            self.next_tasks = cx.now + TASK_INTERVAL;
        }
        for records in &batches {
            if !self.propose(cx, records) {
                // The tasks run again, even if the image stays the same.
                return;
            }
        }
        self.tasks_offset = offset;
    }

    /// Returns the brokers in their [`TRANSFER_BACKOFF`].
    fn recent_transferors(&mut self, now: Instant) -> Vec<BrokerId> {
        self.transferred_at.retain(|_, at| now < *at + TRANSFER_BACKOFF);
        self.transferred_at.keys().copied().collect()
    }

    /// Returns the next records that move leadership back to the preferred replicas.
    fn plan_balance(&mut self, cx: &Context<'_>) -> Vec<MetadataRecord> {
        let image = cx.log.image();
        let mut excluded = self.recent_transferors(cx.now);
        excluded.extend(image.demoted_brokers());
        let records =
            if image.offset() == self.balance_offset { Vec::new() } else { balance_leaders(image, &excluded) };

        // The output is bounded, so the task continues until nothing is left.
        if records.is_empty() {
            let interval = Micros::from_millis(cx.config.replication.leader_imbalance_check_ms);
            self.next_balance = cx.now.saturating_add(interval);
            if excluded.is_empty() {
                self.balance_offset = image.offset();
            }
        }
        records
    }

    /// Returns the running voter with the longest log, other than this node and preferably not a slow one.
    pub(super) fn successor(&self, cx: &Context<'_>) -> Option<BrokerId> {
        let is_running = |id: &BrokerId| self.sessions.live(cx, *id).is_some_and(|it| it.is_healthy && !it.is_stopping);
        let voters = cx.log.quorum.membership().with_role(Role::Voter).filter(|id| *id != cx.log.local().id);
        voters
            .filter(is_running)
            .filter(|id| cx.route(*id, true).is_some())
            .max_by_key(|id| (!self.demotions.is_slow(*id), cx.log.quorum.replicated(*id)))
    }
}
