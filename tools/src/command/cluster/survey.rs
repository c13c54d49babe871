//! The state of a cluster, as `corelog cluster status` and `health` see it.
//!
//! Both commands must work during an outage, so whatever needs the controller or a particular broker is optional.

use super::admin::{Admin, ENTRIES_PER_REQUEST, Partitions, RequestError, id_list, running};
use crate::exit::Failure;
use crate::output::count;
use corelog_client::admin::{self, BrokerDescription, PartitionDescription};
use corelog_client::call::{Call, CallError, Target};
use corelog_client::client::Client;
use corelog_client::cluster_admin::{self, Quorum, QuorumMember, Reassignment, TopicPartition};
use corelog_client::connection::Response;
use corelog_client::health::{self, PartitionState};
use corelog_wire::error_code::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time allowed for each optional request.
pub(super) const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Silence after which a dedicated controller counts as unreachable. It reports at least twice a second.
const SILENCE_MAX_MS: i64 = 5_000;

/// A broker, a quorum member, or an unregistered node that still has replicas.
#[derive(Default)]
pub(super) struct Node {
    pub(super) broker: Option<BrokerDescription>,
    pub(super) member: Option<QuorumMember>,
    /// Not fenced, but does not respond.
    pub(super) is_unreachable: bool,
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
    pub(super) gaps: Vec<String>,
}

impl Survey {
    pub(super) fn read(admin: &mut Admin) -> Result<Self, Failure> {
        let (cluster_id, brokers) = admin.brokers()?;
        let mut survey = Self {
            cluster_id,
            nodes: BTreeMap::new(),
            quorum: None,
            quorum_loss: None,
            partitions: admin.partitions()?,
            reassignments: BTreeMap::new(),
            gaps: Vec::new(),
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
        admin.within(OPTIONAL_TIMEOUT, request).map_err(|failure| self.gaps.push(failure.message)).ok()
    }

    fn read_quorum(&mut self, admin: &mut Admin) {
        let request =
            |admin: &mut Admin| admin.attempt(cluster_admin::describe_quorum, cluster_admin::decode_describe_quorum);
        match admin.within(OPTIONAL_TIMEOUT, request) {
            Ok(quorum) => self.add_quorum(quorum),
            // A cluster with ZooKeeper, for example.
            Err(RequestError::Call(CallError::Unsendable(_))) => {}
            Err(RequestError::Rejected(error)) if error.error == ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                self.gaps.push(format!("cannot describe the quorum: {error}"));
            }
            Err(_) => self.quorum_loss = Some("no active controller responds".to_owned()),
        }
    }

    fn add_quorum(&mut self, quorum: Quorum) {
        let now_ms = quorum.members.iter().map(|member| member.last_seen_ms).max().unwrap_or(-1);
        let is_silent = |member: &QuorumMember| now_ms.saturating_sub(member.last_seen_ms) > SILENCE_MAX_MS;
        for member in &quorum.members {
            // A replaced disk can appear as both a voter and an observer.
            let node = self.nodes.entry(member.id).or_default();
            if node.is_voter() {
                continue;
            }
            node.member = Some(*member);
            if node.broker.is_none() && member.is_voter {
                node.is_unreachable = is_silent(member);
            }
        }

        // A controller resigns only some time after it has lost its majority. A new one has not heard from anyone yet.
        let voters = quorum.members.iter().filter(|member| member.is_voter);
        let is_missing = |member: &&QuorumMember| member.last_seen_ms >= 0 && is_silent(member);
        let missing: Vec<_> = voters.clone().filter(is_missing).map(|member| member.id).collect();
        if quorum.leader.is_none() {
            self.quorum_loss = Some("there is no active controller".to_owned());
        } else if 2 * missing.len() >= voters.count() && !missing.is_empty() {
            self.quorum_loss = Some(format!("the controller does not hear from voters {}", id_list(&missing)));
        }
        self.quorum = Some(quorum);
    }

    /// Finds out which replicas outside an ISR are new, and which partitions refuse writes.
    fn read_replication_details(&mut self, admin: &mut Admin) {
        // Kafka's brokers forward this request to the controller.
        if self.quorum_loss.is_none() && self.gaps.is_empty() {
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
            self.gaps.push(format!("cannot read min.insync.replicas of {unknown}, which needs DescribeConfigs"));
        }
    }

    pub(super) fn controller(&self) -> Option<i32> {
        self.quorum.as_ref().filter(|_| self.quorum_loss.is_none())?.leader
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
