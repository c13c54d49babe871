//! The state of a cluster, as `corelog cluster status` and `health` see it.
//!
//! Both commands must work during an outage, so whatever needs the controller or a particular broker is optional.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_client::admin::{self, BrokerDescription, PartitionDescription};
use corelog_client::call::{Call, CallError, Target};
use corelog_client::client::Client;
use corelog_client::cluster_admin::{self, Quorum, QuorumMember, Reassignment, TopicPartition};
use corelog_client::connection::Response;
use corelog_client::health::{self, PartitionState};
use corelog_wire::error_code::ErrorCode;

use super::admin::{Admin, ENTRIES_PER_REQUEST, OPTIONAL_TIMEOUT, Partitions, RequestError, id_list, running};
use crate::connect::Connect;
use crate::exit::Failure;
use crate::output::count;

/// Time within which a voter reports to the controller. It does so at least twice a second.
const REPORT_WAIT: Duration = Duration::from_secs(1);

/// The controller derives the time of a report from two clocks, so the same report can get slightly different times.
const JITTER_MS: i64 = 100;

/// Silence after which a node counts as out of contact with the controller.
const SILENCE_MAX_MS: i64 = 5_000;

/// Time for which a fenced broker is probed. An isolated one delays new connections by half a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A broker, a quorum member, or an unregistered node that still has replicas.
#[derive(Default)]
pub(super) struct Node {
    pub(super) broker: Option<BrokerDescription>,
    pub(super) member: Option<QuorumMember>,
    /// Not fenced, but does not respond.
    pub(super) is_unreachable: bool,
    /// Has not reported to the active controller for some seconds.
    is_silent: bool,
    /// The reason why it is demoted, if it is.
    pub(super) demotion: Option<String>,
    pub(super) leaders: usize,
    pub(super) replicas: usize,
    pub(super) out_of_sync: usize,
}

impl Node {
    /// Returns the state of a node that does not work.
    pub(super) fn fault(&self) -> Option<&'static str> {
        match &self.broker {
            Some(broker) if broker.is_fenced => Some("fenced"),
            None if self.replicas > 0 => Some("unregistered"),
            Some(_) | None => self.is_unreachable.then_some("unreachable"),
        }
    }

    /// Returns whether it is fenced for lack of contact with the controller, although it responds to this client.
    pub(super) fn is_cut_off(&self, connect: &Connect) -> bool {
        let Some(broker) = &self.broker else { return false };
        broker.is_fenced && self.is_silent && connect.connect_to(&broker.address, PROBE_TIMEOUT).is_some()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.member.is_some_and(|member| member.is_voter)
    }
}

pub(super) struct Survey {
    pub(super) cluster_id: String,
    pub(super) nodes: BTreeMap<i32, Node>,
    pub(super) quorum: Option<Quorum>,
    /// The evidence that the quorum is lost, if it is.
    pub(super) quorum_loss: Option<String>,
    pub(super) partitions: Partitions,
    pub(super) reassignments: BTreeMap<TopicPartition, Reassignment>,
    /// The failures of optional requests.
    pub(super) failures: Vec<String>,
}

impl Survey {
    /// Returns the state, and the client that has read it.
    pub(super) fn read(connect: &Connect) -> Result<(Self, Admin), Failure> {
        let mut admin = Admin::connect(connect)?;
        let mut survey = Self::read_with(&mut admin)?;

        // A broker that is cut off from the controller has stale metadata, and takes the quorum for lost.
        if survey.quorum_loss.is_some()
            && let Some(id) = broker_with_controller(&mut admin, &survey.working_brokers())
            && let Some(broker) = &survey.nodes[&id].broker
            && let Some(driver) = connect.connect_to(&broker.address, OPTIONAL_TIMEOUT)
        {
            admin.driver = driver;
            survey = Self::read_with(&mut admin)?;
        }
        Ok((survey, admin))
    }

    fn read_with(admin: &mut Admin) -> Result<Self, Failure> {
        let (cluster_id, brokers) = admin.brokers()?;
        let mut survey = Self {
            cluster_id,
            nodes: BTreeMap::new(),
            quorum: None,
            quorum_loss: None,
            partitions: admin.partitions()?,
            reassignments: BTreeMap::new(),
            failures: Vec::new(),
        };

        let unreachable = unreachable_brokers(admin, &running(&brokers));
        for broker in brokers {
            let is_unreachable = unreachable.contains(&broker.id);
            survey.nodes.insert(broker.id, Node { broker: Some(broker), is_unreachable, ..Node::default() });
        }

        survey.read_quorum(admin);
        if survey.quorum_loss.is_some() {
            // No controller has removed the failed brokers from the metadata.
            for state in survey.partitions.values_mut() {
                state.leader = state.leader.filter(|id| !unreachable.contains(id));
                state.isr.retain(|id| !unreachable.contains(id));
            }
        }
        survey.read_replication_details(admin);
        survey.read_demotions(admin);

        for state in survey.partitions.values() {
            for id in &state.replicas {
                let node = survey.nodes.entry(*id).or_default();
                node.replicas += 1;
                node.leaders += usize::from(state.leader == Some(*id));
                node.out_of_sync += usize::from(!state.isr.contains(id));
            }
        }
        Ok(survey)
    }

    /// Runs a request with a short timeout, and only records its failure.
    pub(super) fn optional<T>(
        &mut self,
        admin: &mut Admin,
        request: impl FnOnce(&mut Admin) -> Result<T, Failure>,
    ) -> Option<T> {
        match admin.within(OPTIONAL_TIMEOUT, request) {
            Ok(value) => Some(value),
            Err(failure) => {
                self.failures.push(failure.message);
                None
            }
        }
    }

    fn read_quorum(&mut self, admin: &mut Admin) {
        let Some(quorum) = self.describe_quorum(admin) else { return };
        let now_ms = quorum.members.iter().map(|member| member.last_seen_ms).max().unwrap_or(-1);
        for member in &quorum.members {
            // A replaced disk can appear as both a voter and an observer.
            let node = self.nodes.entry(member.id).or_default();
            if node.is_voter() {
                continue;
            }
            node.member = Some(*member);
            node.is_silent = now_ms.saturating_sub(member.last_seen_ms) > SILENCE_MAX_MS;
            if node.broker.is_none() && member.is_voter {
                node.is_unreachable = node.is_silent;
            }
        }

        self.quorum = Some(quorum);
        self.confirm_majority(admin);
    }

    /// Returns the quorum if it has a leader, and otherwise records the reason.
    fn describe_quorum(&mut self, admin: &mut Admin) -> Option<Quorum> {
        let request =
            |admin: &mut Admin| admin.attempt(cluster_admin::describe_quorum, cluster_admin::decode_describe_quorum);
        match admin.within(OPTIONAL_TIMEOUT, request) {
            Ok(quorum) if quorum.leader.is_some() => return Some(quorum),
            // A cluster with ZooKeeper, for example.
            Err(RequestError::Call(CallError::Unsendable(_))) => {}
            Err(RequestError::Rejected(error)) if error.error == ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                self.failures.push(format!("cannot describe the quorum: {error}"));
            }
            Ok(_) | Err(_) => self.quorum_loss = Some("no active controller responds".to_owned()),
        }
        None
    }

    /// Detects a controller that has lost its majority, but has not resigned yet.
    fn confirm_majority(&mut self, admin: &mut Admin) {
        let voters: Vec<_> = self.nodes.values().filter(|node| node.is_voter()).collect();
        // Without this many voters, the others are no majority.
        let blocking = voters.len().div_ceil(2).max(1);
        let mut missing: Vec<_> =
            voters.iter().filter(|node| node.fault().is_some()).filter_map(|it| it.member).collect();
        if missing.len() < blocking {
            return;
        }

        // Voters that only this client cannot reach, or that are fenced as brokers, still report to the controller.
        admin.sleep(REPORT_WAIT);
        let Some(later) = self.describe_quorum(admin) else { return };
        let has_reported = |voter: &QuorumMember| {
            later.members.iter().any(|it| {
                it.id == voter.id && it.is_voter && it.last_seen_ms > voter.last_seen_ms.saturating_add(JITTER_MS)
            })
        };
        missing.retain(|voter| !has_reported(voter));
        if missing.len() >= blocking {
            let ids: Vec<_> = missing.iter().map(|voter| voter.id).collect();
            self.quorum_loss = Some(format!("the controller no longer hears from voters {}", id_list(&ids)));
        }
    }

    /// A broker whose disk hangs does not know that it is demoted, so this asks the controller if that is a broker.
    fn read_demotions(&mut self, admin: &mut Admin) {
        let controller = self.controller().filter(|id| self.working_brokers().contains(id));
        let build = || match controller {
            Some(id) => Call { target: Target::Broker(id), ..health::describe_demotions() },
            None => health::describe_demotions(),
        };
        let decode = |response: &Response| health::decode_demotions(response).map(Ok);
        let found = self.optional(admin, |admin| admin.request("read the demoted brokers", build, decode));
        for (id, reason) in found.unwrap_or_default() {
            self.nodes.entry(id).or_default().demotion = Some(reason);
        }
    }

    /// Finds out which replicas outside an ISR are new, and which partitions refuse writes.
    fn read_replication_details(&mut self, admin: &mut Admin) {
        // Kafka's brokers forward this request to the controller.
        if self.quorum_loss.is_none() && self.failures.is_empty() {
            for change in self.optional(admin, Admin::reassignments).unwrap_or_default() {
                if let Some(state) = self.partitions.get_mut(&change.partition) {
                    state.adding = change.adding.len();
                }
                self.reassignments.insert(change.partition.clone(), change);
            }
        }

        let topics: BTreeSet<_> = self.under_replicated().map(|((topic, _), _)| topic.clone()).collect();
        let topics: Vec<_> = topics.into_iter().collect();
        let mut min_isrs = BTreeMap::new();
        for chunk in topics.chunks(ENTRIES_PER_REQUEST) {
            let build = || health::describe_min_isr(chunk.to_vec());
            let decode = |response: &Response| health::decode_min_isr(response).map(Ok);
            let found = self.optional(admin, |admin| admin.request("read min.insync.replicas", build, decode));
            min_isrs.extend(found.unwrap_or_default());
        }

        for ((topic, _), state) in &mut self.partitions {
            state.min_isr = min_isrs.get(topic).copied();
        }
        if min_isrs.len() < topics.len() {
            let unknown = count((topics.len() - min_isrs.len()) as u64, "under-replicated topic");
            self.failures.push(format!("cannot read min.insync.replicas of {unknown}, which needs DescribeConfigs"));
        }
    }

    pub(super) fn controller(&self) -> Option<i32> {
        if self.quorum_loss.is_some() { None } else { self.quorum.as_ref()?.leader }
    }

    /// Returns the ids of the brokers that work.
    pub(super) fn working_brokers(&self) -> Vec<i32> {
        self.nodes.iter().filter(|(_, it)| it.broker.is_some() && it.fault().is_none()).map(|(id, _)| *id).collect()
    }

    pub(super) fn in_state(
        &self,
        state: PartitionState,
    ) -> impl Iterator<Item = (&TopicPartition, &PartitionDescription)> {
        self.partitions.iter().filter(move |(_, partition)| partition.state() == state)
    }

    /// As in Kafka's metrics, this includes the partitions under min ISR.
    pub(super) fn under_replicated(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionDescription)> {
        self.in_state(PartitionState::UnderMinIsr).chain(self.in_state(PartitionState::UnderReplicated))
    }
}

/// Asks brokers concurrently, and returns the first that reaches an active controller. A sole broker was already asked.
fn broker_with_controller(admin: &mut Admin, brokers: &[i32]) -> Option<i32> {
    if brokers.len() < 2 {
        return None;
    }

    let timeout = admin.timeout.min(OPTIONAL_TIMEOUT);
    let (client, now) = admin.driver.client_mut();
    let probe = |id: &i32| Call { timeout: Some(timeout), ..cluster_admin::describe_quorum().to(Target::Broker(*id)) };
    let calls: Vec<_> = brokers.iter().map(|id| (*id, client.call(now, probe(id)))).collect();

    admin.driver.until(timeout, |client| {
        for (id, call) in &calls {
            if let Some(Ok(response)) = client.take_response(*call)
                && let Ok(Ok(quorum)) = cluster_admin::decode_describe_quorum(&response)
                && quorum.leader.is_some()
            {
                return Some(*id);
            }
        }
        None
    })
}

/// Probes brokers concurrently, with a request that needs no ACL.
fn unreachable_brokers(admin: &mut Admin, brokers: &[i32]) -> BTreeSet<i32> {
    let timeout = Some(admin.timeout.min(OPTIONAL_TIMEOUT));
    let (client, now) = admin.driver.client_mut();
    let probe = |id: &i32| Call { timeout, ..admin::describe_cluster().to(Target::Broker(*id)) };
    let calls: Vec<_> = brokers.iter().map(|id| (*id, client.call(now, probe(id)))).collect();

    let mut unreachable = BTreeSet::new();
    for (id, call) in calls {
        // The client would reconnect until the timeout.
        let has_failed =
            |client: &Client| client.failures().any(|(address, _)| Some(address) == client.metadata().broker(id));
        let has_responded = admin.driver.until(Duration::MAX, |client| match client.take_response(call) {
            Some(result) => Some(result.is_ok()),
            None => has_failed(client).then_some(false),
        });
        if has_responded != Some(true) {
            unreachable.insert(id);
        }
    }
    unreachable
}
