//! Cluster admin workload: reassignments, throttles, elections, membership changes, topic churn and DeleteRecords.
//!
//! Requests are chosen from the newest metadata and go to any broker. Most may fail, so only their effects are checked.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, CallId, Target};
use corelog_metadata::ids::BrokerId;
use corelog_wire::api::add_raft_voter::{AddRaftVoterRequest, Listener};
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::elect_leaders::{ElectLeadersRequest, PREFERRED_ELECTION, TopicPartitions, UNCLEAN_ELECTION};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use corelog_wire::api::unregister_broker::UnregisterBrokerRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::frame::encode_request;
use corelog_wire::record_batch::NewRecord;

use super::super::trace;
use super::{TOMBSTONE_TOPIC, WorkloadContext};

/// The `timeout_ms` of requests.
const TIMEOUT_MS: i32 = 2_000;

/// Throttle rates in bytes per second. Producers may outpace the low ones.
const LOWEST_RATE: &str = "1500";
const LOW_RATE: &str = "20000";
const HIGH_RATE: &str = "100000000";

/// How long a compacted partition is not moved after a replica has left its ISR. The leader compacts meanwhile.
const MOVE_DELAY: Duration = Duration::from_millis(2_500);

/// Maximum number of requests in flight.
const CALLS_MAX: usize = 4;

/// The topic that is repeatedly created and deleted. Only the replica checker covers its records.
const CHURN_TOPIC: &str = "churn";

/// The topic that DeleteRecords trims.
const TRIMMED_TOPIC: &str = "trimmed";

/// The kinds of requests that an [`Operator`] sends at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reassigns a partition, or cancels its reassignment.
    Reassign,
    /// Throttles the replication of a topic.
    Throttle,
    /// Elects the preferred leader of a partition.
    ElectPreferred,
    /// Changes `min.insync.replicas` of a topic.
    SetMinIsr,
    /// Creates, writes to or deletes a topic.
    Churn,
    /// Advances a log start offset.
    DeleteRecords,
    /// Removes a voter, or adds it back.
    ChangeVoters,
    /// Takes the next step in moving a partition with a short `delete.retention.ms` to a new, often throttled leader.
    MoveCompacted,
}

/// Sends random admin requests, drains a retiring broker, and elects leaders for partitions that have lost data.
pub struct Operator {
    operations: Vec<Operation>,
    /// A topic that is never reassigned.
    pinned: Option<String>,
    interval: Duration,
    next_at: Option<Duration>,
    /// Requests in flight, with the partition and offset of a DeleteRecords.
    calls: BTreeMap<CallId, Option<(i32, i64)>>,
    /// When each topic of [`Operation::MoveCompacted`] was last seen with all its replicas in sync.
    in_sync_at: BTreeMap<String, Duration>,
}

impl Operator {
    /// Creates a workload with a mean `interval` between requests.
    pub fn new(operations: Vec<Operation>, pinned: Option<String>, interval: Duration) -> Self {
        Self {
            operations,
            pinned,
            interval,
            next_at: Some(interval),
            calls: BTreeMap::new(),
            in_sync_at: BTreeMap::new(),
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        (!self.calls.is_empty()).then(|| "an admin request has no response".to_owned())
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        while cx.client.take_delivery().is_some() {}
        self.calls.retain(|id, deletion| {
            let Some(result) = cx.client.take_response(*id) else { return true };
            if let (Some((partition, offset)), Ok(response)) = (*deletion, result)
                && let Ok(Ok(low)) = admin::decode_delete_records(&response)
            {
                trace::record(cx.now.as_micros() as u64, || {
                    format!("operator: {TRIMMED_TOPIC}-{partition} starts at {low}")
                });
                cx.history.records_deleted(TRIMMED_TOPIC, partition, offset, low);
            }
            false
        });
        if self.next_at.is_none_or(|at| cx.now < at) {
            return;
        }
        let delay_max_us = 2 * self.interval.as_micros() as usize;
        self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(delay_max_us) as u64));
        if self.calls.len() < CALLS_MAX {
            self.elect_after_loss(cx);
            self.retire(cx);
            if cx.history.is_healed {
                return self.lift_throttles(cx);
            }
            if !self.operations.is_empty() {
                self.send_random_request(cx);
            }
        }
    }

    fn send(&mut self, description: String, call: Call, cx: &mut WorkloadContext<'_>) -> CallId {
        trace::record(cx.now.as_micros() as u64, || format!("operator: {description}"));
        let brokers: Vec<i32> = cx.client.metadata().brokers().map(|(id, _)| id).collect();
        let call = match call.target {
            Target::Leader(..) | Target::Broker(_) => call,
            _ if brokers.is_empty() => call.to(Target::Any),
            _ => call.to(Target::Broker(*cx.random.one_of(&brokers))),
        };
        let id = cx.client.call(cx.now, call.mutating());
        self.calls.insert(id, None);
        id
    }

    fn send_random_request(&mut self, cx: &mut WorkloadContext<'_>) {
        let image = cx.history.metadata.clone();
        let topics: Vec<_> = image.topics().collect();
        let topic = *cx.random.one_of(&topics);
        let name = topic.name();
        let assignment = cx.random.one_of(topic.partitions());
        let index = assignment.index.0;
        match *cx.random.one_of(&self.operations) {
            Operation::Reassign if self.pinned.as_deref() == Some(name) || name == TOMBSTONE_TOPIC => {}
            Operation::Reassign if !assignment.adding.is_empty() && cx.random.chance(60) => {
                self.reassign(name, index, None, cx)
            }
            Operation::Reassign => {
                let count = *cx.random.one_of(&[1, 2, 2, 3, 3, 3, 3, 4]);
                let target = choose_brokers(Vec::new(), count, cx);
                self.reassign(name, index, Some(target), cx);
            }
            Operation::Throttle => {
                let side = *cx.random.one_of(&["leader", "follower"]);
                let rate = *cx.random.one_of(&[LOW_RATE, HIGH_RATE]);
                self.configure(TOPIC_RESOURCE, name, &format!("{side}.replication.throttled.replicas"), "*", cx);
                let brokers: Vec<_> = image.brokers().keys().collect();
                let broker = cx.random.one_of(&brokers).to_string();
                self.configure(BROKER_RESOURCE, &broker, &format!("{side}.replication.throttled.rate"), rate, cx);
            }
            Operation::ElectPreferred => self.elect(PREFERRED_ELECTION, name, index, cx),
            Operation::SetMinIsr => {
                let value = *cx.random.one_of(&["1", "2"]);
                self.configure(TOPIC_RESOURCE, name, "min.insync.replicas", value, cx)
            }
            Operation::Churn => self.churn(image.topic_by_name(CHURN_TOPIC).is_some(), cx),
            Operation::DeleteRecords => self.delete_records(cx),
            Operation::ChangeVoters => self.change_voters(cx),
            Operation::MoveCompacted => self.move_compacted(cx),
        }
    }

    /// Adds a replica as the preferred leader, elects it, and removes another one once no broker is left to add. Replicas
    /// that are out of sync stay, so that they return to a leader that has copied a compacted log.
    fn move_compacted(&mut self, cx: &mut WorkloadContext<'_>) {
        let image = cx.history.metadata.clone();
        for topic in image.topics() {
            let retention_ms = topic.configs().get("delete.retention.ms").and_then(|it| it.parse::<i64>().ok());
            let name = topic.name();
            let assignment = &topic.partitions()[0];
            let Some(leader) = assignment.leader else { continue };
            if retention_ms.is_none_or(|ms| ms > 1_000) || !assignment.adding.is_empty() {
                continue;
            }

            let is_complete = assignment.isr.len() == assignment.replicas.len();
            if is_complete {
                self.in_sync_at.insert(name.to_owned(), cx.now);
            } else if self.in_sync_at.get(name).is_some_and(|at| cx.now < *at + MOVE_DELAY) {
                continue;
            }

            let preferred = assignment.replicas[0];
            if preferred != leader && assignment.isr.contains(&preferred) {
                self.elect(PREFERRED_ELECTION, name, 0, cx);
                continue;
            }

            let mut target: Vec<i32> = assignment.replicas.iter().map(|id| id.0).collect();
            let count = target.len();
            if count < 3 {
                target = choose_brokers(target, count + 1, cx);
            }
            if target.len() > count {
                target.rotate_right(1);
                // A slow copy would not lead by the time that an absent replica returns.
                let rate = if is_complete { *cx.random.one_of(&[LOWEST_RATE, LOW_RATE, HIGH_RATE]) } else { HIGH_RATE };
                self.configure(TOPIC_RESOURCE, name, "leader.replication.throttled.replicas", "*", cx);
                self.configure(BROKER_RESOURCE, &leader.to_string(), "leader.replication.throttled.rate", rate, cx);
            } else if let Some(removed) = assignment.isr.iter().rfind(|id| **id != leader) {
                target.retain(|id| *id != removed.0);
            }
            self.reassign(name, 0, Some(target), cx);
        }
    }

    fn reassign(&mut self, topic: &str, partition_index: i32, target: Option<Vec<i32>>, cx: &mut WorkloadContext<'_>) {
        let name = topic.to_owned();
        let description = format!("reassign {topic}-{partition_index} to {target:?}");
        let call = Call::new(ApiKey::AlterPartitionReassignments, move |header| {
            let partitions = [ReassignablePartition { partition_index, replicas: target.as_ref().map(Into::into) }];
            let topics = [ReassignableTopic { name: &name, partitions: (&partitions).into() }];
            let topics = (&topics).into();
            encode_request(
                header,
                &AlterPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics, ..Default::default() },
            )
        });
        self.send(description, call, cx);
    }

    fn elect(&mut self, election_type: i8, topic: &str, partition: i32, cx: &mut WorkloadContext<'_>) {
        let name = topic.to_owned();
        let call = Call::new(ApiKey::ElectLeaders, move |header| {
            let partitions = [partition];
            let topics = [TopicPartitions { topic: &name, partitions: (&partitions).into() }];
            let topic_partitions = Some((&topics).into());
            encode_request(header, &ElectLeadersRequest { election_type, topic_partitions, timeout_ms: TIMEOUT_MS })
        });
        let kind = if election_type == UNCLEAN_ELECTION { "unclean" } else { "preferred" };
        self.send(format!("{kind} election for {topic}-{partition}"), call, cx);
    }

    fn configure(&mut self, kind: i8, resource: &str, key: &str, value: &str, cx: &mut WorkloadContext<'_>) {
        let change = ConfigChange { name: key.to_owned(), operation: SET_OPERATION, value: Some(value.to_owned()) };
        let call = admin::alter_configs(vec![(Resource { kind, name: resource.to_owned() }, vec![change])], false);
        let call = call.to(resource.parse().map_or(Target::Any, Target::Broker));
        self.send(format!("set {key}={value} for {resource}"), call, cx);
    }

    fn lift_throttles(&mut self, cx: &mut WorkloadContext<'_>) {
        for ((broker, key), value) in cx.history.metadata.per_broker_configs().clone() {
            // Only the broker itself accepts changes of its configuration.
            if [LOWEST_RATE, LOW_RATE].contains(&value.as_str())
                && cx.history.metadata.brokers().get(&broker).is_some_and(|it| !it.is_fenced)
            {
                self.configure(BROKER_RESOURCE, &broker.to_string(), &key, HIGH_RATE, cx);
            }
        }
    }

    /// Requests an unclean election for a leaderless partition that is allowed to lose records, and lets replicas discard the
    /// committed records that an incomplete leader lacks.
    fn elect_after_loss(&mut self, cx: &mut WorkloadContext<'_>) {
        let image = cx.history.metadata.clone();
        for topic in image.topics() {
            let key = "unclean.leader.election.enable";
            let is_enabled = topic.configs().get(key).is_some_and(|value| value == "true");
            if cx.history.is_healed && cx.history.forked.contains(topic.name()) && !is_enabled {
                self.configure(TOPIC_RESOURCE, topic.name(), key, "true", cx);
            }
            for assignment in topic.partitions().iter().filter(|assignment| assignment.leader.is_none()) {
                if cx.history.is_lossy(topic.name(), assignment.index.0) {
                    self.elect(UNCLEAN_ELECTION, topic.name(), assignment.index.0, cx);
                }
            }
        }
    }

    /// Moves the replicas of a retiring broker away, and unregisters it once it has stopped.
    fn retire(&mut self, cx: &mut WorkloadContext<'_>) {
        let Some(id) = cx.history.retiring else { return };
        let image = cx.history.metadata.clone();
        let mut is_drained = true;
        for topic in image.topics() {
            for assignment in topic.partitions().iter().filter(|it| it.replicas.contains(&id)) {
                is_drained = false;
                if !assignment.removing.contains(&id) {
                    let kept = assignment.replicas.iter().filter(|other| **other != id).map(|id| id.0).collect();
                    let target = choose_brokers(kept, assignment.replicas.len(), cx);
                    self.reassign(topic.name(), assignment.index.0, Some(target), cx);
                }
            }
        }
        if is_drained && cx.history.has_retired && image.brokers().get(&id).is_some_and(|broker| broker.is_fenced) {
            let request = UnregisterBrokerRequest { broker_id: id.0 };
            let call = Call::new(ApiKey::UnregisterBroker, move |header| encode_request(header, &request));
            self.send(format!("unregister broker {id}"), call, cx);
        }
    }

    fn change_voters(&mut self, cx: &mut WorkloadContext<'_>) {
        let nodes: Vec<_> = cx.history.metadata.nodes().values().filter(|node| node.is_controller).cloned().collect();
        let node = cx.random.one_of(&nodes).clone();
        let voter_id = node.id.0;
        let voter_directory_id = node.directory_id;
        if !node.is_voter_excluded && cx.random.chance(50) {
            let request = RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id };
            let call = Call::new(ApiKey::RemoveRaftVoter, move |header| encode_request(header, &request));
            self.send(format!("remove voter {voter_id}"), call, cx);
            return;
        }
        let call = Call::new(ApiKey::AddRaftVoter, move |header| {
            let listeners = [Listener { name: "CONTROLLER", host: &node.peer_host, port: node.peer_port }];
            let request = AddRaftVoterRequest {
                cluster_id: None,
                timeout_ms: TIMEOUT_MS,
                voter_id,
                voter_directory_id,
                listeners: (&listeners).into(),
                ack_when_committed: true,
            };
            encode_request(header, &request)
        });
        self.send(format!("add voter {voter_id}"), call, cx);
    }

    fn churn(&mut self, exists: bool, cx: &mut WorkloadContext<'_>) {
        let name = CHURN_TOPIC.to_owned();
        if !exists {
            let topic = NewTopic { name, partitions: Some(2), replication_factor: Some(2), configs: Vec::new() };
            self.send(format!("create {CHURN_TOPIC}"), admin::create_topics(vec![topic], false), cx);
        } else if cx.random.chance(50) {
            self.send(format!("delete {CHURN_TOPIC}"), admin::delete_topics(vec![name]), cx);
        }
        let value = cx.random.next_u64().to_be_bytes();
        let record = NewRecord { timestamp: cx.wall_ms, value: Some(&value), ..NewRecord::default() };
        let _ = cx.client.produce(cx.now, CHURN_TOPIC, None, &record, 0);
    }

    fn delete_records(&mut self, cx: &mut WorkloadContext<'_>) {
        let Some(topic) = cx.history.metadata.topic_by_name(TRIMMED_TOPIC) else { return };
        let partition = cx.random.below(topic.partitions().len()) as i32;
        let offset = cx.random.below(cx.history.visible(TRIMMED_TOPIC, partition) as usize + 1) as i64;
        cx.history.begin_delete_records(TRIMMED_TOPIC, partition, offset);
        let call = admin::delete_records(TRIMMED_TOPIC, partition, offset);
        let id = self.send(format!("delete {TRIMMED_TOPIC}-{partition} below {offset}"), call, cx);
        self.calls.insert(id, Some((partition, offset)));
    }
}

/// Extends `chosen` with random brokers that are not retiring, up to `count` if there are enough.
fn choose_brokers(mut chosen: Vec<i32>, count: usize, cx: &mut WorkloadContext<'_>) -> Vec<i32> {
    let is_available = |id: &&BrokerId| Some(**id) != cx.history.retiring && !chosen.contains(&id.0);
    let mut others: Vec<i32> = cx.history.metadata.brokers().keys().filter(is_available).map(|id| id.0).collect();
    while chosen.len() < count && !others.is_empty() {
        chosen.push(others.swap_remove(cx.random.below(others.len())));
    }
    chosen
}
