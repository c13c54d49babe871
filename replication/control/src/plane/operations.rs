//! The active controller's side of requests from brokers.
//!
//! A change is acknowledged once the unfenced brokers have applied it, or after a short wait for them, so that a client
//! usually finds it on any broker. Responses outlive the controller's term, because an entry may commit afterwards.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_base::config::BalancerMode;
use corelog_base::types::{Instant, Micros};
use corelog_metadata::controller::Rejection;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_metadata::planned_change::PlannedChange;
use corelog_metadata::quorum::{MembershipChange, MembershipError, ProposalId, ProposeError, Role};
use corelog_metadata::{MetadataImage, MetadataRecord, NodeImage, balancer, encoding};
use corelog_wire::error_code::ErrorCode;

use super::Context;
use super::controller::{Controller, retired};
use super::drains::Drains;
use super::links::Route;
use super::protocol::{OperationOutcome, PeerMessage};
use super::requests::NO_RESPONSE;
use super::sessions::Sessions;
use crate::metadata::{Applied, MemberStatus, Operation, QuorumStatus};

/// Maximum time for which a response waits for the other brokers.
const PROPAGATION_WAIT: Micros = Micros::from_millis(500);
/// The number of submissions that may wait for room in the metadata log. The senders of further ones try again later.
const QUEUED_SUBMISSIONS_MAX: usize = 64;

/// The origin of a request.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) route: Route,
    pub(super) id: u64,
}

impl Origin {
    pub(super) fn respond(self, cx: &mut Context<'_>, outcome: OperationOutcome) {
        if self.id != NO_RESPONSE {
            cx.send(self.route, PeerMessage::Response { id: self.id, outcome });
        }
    }
}

/// The response to an applied proposal, which waits for the other brokers.
struct Response {
    origin: Origin,
    offset: u64,
    /// The end of the [`PROPAGATION_WAIT`].
    until: Instant,
    result: Result<(), Rejection>,
}

#[derive(Default)]
pub(super) struct Operations {
    /// The requests whose entries are in the log but not yet applied.
    proposed: BTreeMap<ProposalId, Origin>,
    /// In offset order.
    applied: VecDeque<Response>,
    /// Encoded ISR changes and other submissions that the log had no room for. Their senders get no response, and would
    /// wait a second before they repeat them.
    submissions: VecDeque<Vec<u8>>,
    /// Encoded entries that wait for a drain, in order of arrival.
    planned: Vec<(Origin, Vec<u8>)>,
}

impl Operations {
    pub(super) fn handle_request(
        &mut self,
        cx: &mut Context<'_>,
        sessions: &Sessions,
        origin: Origin,
        operation: Operation,
    ) {
        assert!(cx.log.quorum.is_leader(), "only the active controller handles requests");

        // `Ok` is a proposal to wait for, and `Err` an immediate response, which need not be a failure.
        let proposed = match operation {
            Operation::Propose(batch) if planned_change(cx, &batch).is_some() => return self.defer(origin, batch),
            Operation::Propose(batch) if origin.id == NO_RESPONSE => return self.submit(cx, batch),
            Operation::Propose(batch) => propose(cx, &batch),
            Operation::Barrier => Err(OperationOutcome::decided(cx.log.image().offset().0, Ok(()))),
            Operation::DescribeQuorum => Err(OperationOutcome::Described(describe(cx, sessions))),
            // The remaining operations derive a node record from the image.
            _ if cx.log.has_unapplied_node_change() => Err(OperationOutcome::Retry),
            Operation::AddVoter { node, directory_id } => {
                add_voter(cx, sessions, BrokerId(node), DirectoryId(directory_id))
            }
            Operation::RemoveVoter { node, directory_id } => {
                remove_voter(cx, BrokerId(node), DirectoryId(directory_id))
            }
            Operation::UnregisterController { node } => unregister_controller(cx, BrokerId(node)),
        };
        self.track(cx, origin, proposed);
    }

    fn track(&mut self, cx: &mut Context<'_>, origin: Origin, proposed: Result<ProposalId, OperationOutcome>) {
        match proposed {
            Ok(proposal) => {
                self.proposed.insert(proposal, origin);
            }
            Err(outcome) => origin.respond(cx, outcome),
        }
    }

    fn defer(&mut self, origin: Origin, batch: Vec<u8>) {
        // Brokers limit their requests in flight, but repeat their submissions.
        let has_room = self.planned.len() < QUEUED_SUBMISSIONS_MAX;
        if origin.id != NO_RESPONSE || has_room && self.planned.iter().all(|(_, queued)| *queued != batch) {
            self.planned.push((origin, batch));
        }
    }

    /// Proposes the planned entries in order, as far as their partitions are drained.
    fn propose_planned(&mut self, cx: &mut Context<'_>, drains: &mut Drains) {
        if !drains.is_admitting() {
            return;
        }
        for (origin, batch) in core::mem::take(&mut self.planned) {
            let is_admitted = planned_change(cx, &batch).is_none_or(|change| drains.admit(change));
            if is_admitted && self.planned.is_empty() {
                let proposed = propose(cx, &batch);
                self.track(cx, origin, proposed);
            } else {
                self.planned.push((origin, batch));
            }
        }
    }

    fn submit(&mut self, cx: &mut Context<'_>, batch: Vec<u8>) {
        if self.submissions.len() < QUEUED_SUBMISSIONS_MAX && !self.submissions.contains(&batch) {
            self.submissions.push_back(batch);
        }
        self.propose_submissions(cx);
    }

    /// Proposes the queued submissions in order, until the log has no room. Invalid ones are dropped.
    fn propose_submissions(&mut self, cx: &mut Context<'_>) {
        while let Some(batch) = self.submissions.front() {
            if propose(cx, batch) == Err(OperationOutcome::Retry) {
                break;
            }
            self.submissions.pop_front();
        }
    }

    pub(super) fn handle_applied(&mut self, now: Instant, Applied { delta, entry, .. }: &Applied) {
        let Some(origin) = entry.proposal.and_then(|proposal| self.proposed.remove(&proposal)) else { return };
        let result = delta.as_ref().map(drop).map_err(Rejection::from);
        self.applied.push_back(Response { origin, offset: entry.offset.0, until: now + PROPAGATION_WAIT, result });
    }

    /// Sends the responses that are due. `controller` is absent unless this node is the active controller.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, mut controller: Option<&mut Controller>) {
        if let Some(controller) = &mut controller {
            self.propose_submissions(cx);
            self.propose_planned(cx, &mut controller.drains);
        } else {
            self.submissions.clear();
            for (origin, _) in self.planned.drain(..) {
                origin.respond(cx, OperationOutcome::Retry);
            }
        }

        for proposal in cx.log.quorum.take_abandoned() {
            if let Some(origin) = self.proposed.remove(&proposal) {
                origin.respond(cx, OperationOutcome::unknown());
            }
        }

        if self.applied.is_empty() {
            return;
        }

        let applied_everywhere = controller.and_then(|controller| lowest_applied_offset(cx, &controller.sessions));
        let now = cx.now;
        let is_due =
            |it: &mut Response| applied_everywhere.is_none_or(|applied| it.offset <= applied) || now >= it.until;
        while let Some(Response { origin, offset, result, .. }) = self.applied.pop_front_if(is_due) {
            origin.respond(cx, OperationOutcome::decided(offset, result));
        }
    }
}

/// Returns the offset that all running, unfenced brokers have applied, if there are any.
fn lowest_applied_offset(cx: &Context<'_>, sessions: &Sessions) -> Option<u64> {
    let unfenced = cx.log.image().brokers().values().filter(|broker| !broker.is_fenced);
    let heartbeats = unfenced.filter_map(|broker| sessions.live(cx, broker.id));
    heartbeats.map(|heartbeat| heartbeat.applied).min()
}

impl From<ProposeError> for OperationOutcome {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader | ProposeError::Overloaded => Self::Retry,
            ProposeError::Unencodable(_) => Self::decided(0, Err(error.into())),
        }
    }
}

impl From<MembershipError> for OperationOutcome {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::Propose(error) => error.into(),
            MembershipError::ChangeInProgress | MembershipError::Lagging(_) => Self::Retry,
            _ => Self::rejected(ErrorCode::INVALID_REQUEST, error.to_string()),
        }
    }
}

fn planned_change(cx: &Context<'_>, batch: &[u8]) -> Option<PlannedChange> {
    PlannedChange::of(cx.log.image(), &encoding::decode(batch).ok()?)
}

fn propose(cx: &mut Context<'_>, batch: &[u8]) -> Result<ProposalId, OperationOutcome> {
    let mut records = match encoding::decode(batch) {
        Ok(records) if !records.is_empty() => records,
        _ => return Err(OperationOutcome::rejected(ErrorCode::INVALID_REQUEST, "invalid metadata records")),
    };

    // An unregistered broker also leaves the quorum, unless it is a controller whose replicas were not moved away.
    let image = cx.log.image();
    let mut retirements = Vec::new();
    for record in &records {
        if let MetadataRecord::UnregisterBroker { broker_id } = record
            && let Some(node) = image.nodes().get(broker_id)
            && !is_last_voter(cx, node.id)
            && (!node.is_controller || !has_replicas(image, node.id))
        {
            retirements.push(MetadataRecord::RegisterNode(retired(node)));
        }
    }

    if !retirements.is_empty() && cx.log.has_unapplied_node_change() {
        return Err(OperationOutcome::Retry);
    }
    records.extend(retirements);

    // The balancer's own reassignments do not pass through here.
    if cx.balancer_mode() != BalancerMode::Off {
        let pin = |record: &MetadataRecord| match record {
            MetadataRecord::Reassign { topic_id, partition, target } => {
                Some(balancer::pin(image, (*topic_id, *partition), target.as_deref()))
            }
            _ => None,
        };
        let pins: Vec<MetadataRecord> = records.iter().filter_map(pin).collect();
        records.extend(pins);
    }
    Ok(cx.log.propose(&records)?)
}

fn has_replicas(image: &MetadataImage, broker: BrokerId) -> bool {
    image.topics().flat_map(|topic| topic.partitions()).any(|partition| partition.replicas.contains(&broker))
}

fn is_last_voter(cx: &Context<'_>, node: BrokerId) -> bool {
    cx.log.quorum.membership().with_role(Role::Voter).eq([node])
}

fn is_voter(cx: &Context<'_>, node: BrokerId) -> bool {
    cx.log.quorum.membership().role(node) == Some(Role::Voter)
}

fn find_node(cx: &Context<'_>, id: BrokerId, directory_id: DirectoryId) -> Option<NodeImage> {
    cx.log.image().nodes().get(&id).filter(|node| node.directory_id == directory_id).cloned()
}

fn add_voter(
    cx: &mut Context<'_>,
    sessions: &Sessions,
    id: BrokerId,
    directory_id: DirectoryId,
) -> Result<ProposalId, OperationOutcome> {
    if is_voter(cx, id) {
        return Err(OperationOutcome::rejected(ErrorCode::DUPLICATE_VOTER, format!("node {id} is already a voter")));
    }

    let invalid =
        |problem: &str| OperationOutcome::rejected(ErrorCode::INVALID_REQUEST, format!("node {id} {problem}"));
    let node = match find_node(cx, id, directory_id) {
        Some(node) if sessions.live(cx, id).is_some() => node,
        _ => return Err(invalid(&format!("is not running in this cluster with directory id {directory_id}"))),
    };
    if !node.is_controller {
        return Err(invalid("does not have the controller role"));
    }

    let promotion = cx.log.change_membership(MembershipChange::Promote(id))?;
    // The flag has no effect on a voter, so this entry need not succeed.
    let record = MetadataRecord::RegisterNode(NodeImage { is_voter_excluded: false, ..node });
    Ok(cx.log.propose(&[record]).unwrap_or(promotion))
}

fn remove_voter(cx: &mut Context<'_>, id: BrokerId, directory_id: DirectoryId) -> Result<ProposalId, OperationOutcome> {
    // DescribeQuorum shows a voter that has never started with a zero directory id.
    if cx.is_awaited_voter(id) && directory_id.0 == [0; 16] {
        return Ok(cx.log.change_membership(MembershipChange::Remove(id))?);
    }

    let node = match find_node(cx, id, directory_id) {
        Some(node) if is_voter(cx, id) => node,
        _ => {
            let message = format!("node {id} with directory id {directory_id} is not a voter");
            return Err(OperationOutcome::rejected(ErrorCode::VOTER_NOT_FOUND, message));
        }
    };
    if is_last_voter(cx, id) {
        return Err(MembershipError::LastVoter.into());
    }

    // This comes first, or the node would be promoted again.
    if !node.is_voter_excluded {
        cx.log.propose(&[MetadataRecord::RegisterNode(NodeImage { is_voter_excluded: true, ..node })])?;
    }
    Ok(cx.log.change_membership(MembershipChange::Demote(id))?)
}

fn unregister_controller(cx: &mut Context<'_>, id: BrokerId) -> Result<ProposalId, OperationOutcome> {
    if id == cx.log.local().id {
        let message = "Controller cannot unregister itself while it is active.";
        return Err(OperationOutcome::rejected(ErrorCode::INVALID_REQUEST, message));
    }
    let Some(node) = cx.log.image().nodes().get(&id).filter(|node| node.is_controller).map(retired) else {
        let message = format!("Controller ID {id} is not currently registered.");
        return Err(OperationOutcome::rejected(ErrorCode::CONTROLLER_ID_NOT_REGISTERED, message));
    };
    Ok(cx.log.propose(&[MetadataRecord::RegisterNode(node)])?)
}

fn describe(cx: &Context<'_>, sessions: &Sessions) -> QuorumStatus {
    let quorum = &cx.log.quorum;
    let members = quorum.membership().members().map(|id| describe_member(cx, sessions, id)).collect();
    QuorumStatus { leader: cx.log.local().id.0, term: quorum.term(), committed: quorum.applied().0, members }
}

fn describe_member(cx: &Context<'_>, sessions: &Sessions, id: BrokerId) -> MemberStatus {
    let node = cx.log.image().nodes().get(&id);
    let mut status = MemberStatus {
        node: id.0,
        directory_id: node.map(|node| node.directory_id.0).unwrap_or_default(),
        is_voter: is_voter(cx, id),
        replicated: cx.log.quorum.replicated(id).0,
        last_seen_ms: -1,
        last_caught_up_ms: -1,
        endpoint: node.map(|node| (node.peer_host.clone(), node.peer_port)),
    };

    let to_wall_ms = |at: Instant| cx.wall_ms - cx.now.saturating_duration_since(at).as_millis() as i64;
    if id == cx.log.local().id {
        status.replicated = cx.log.quorum.last().0;
        status.last_seen_ms = cx.wall_ms;
        status.last_caught_up_ms = cx.wall_ms;
    } else if let Some(session) = sessions.get(id)
        && session.heartbeat.is_some()
    {
        status.last_seen_ms = to_wall_ms(session.last_seen);
        status.last_caught_up_ms = session.last_caught_up.map_or(-1, to_wall_ms);
    }
    status
}
