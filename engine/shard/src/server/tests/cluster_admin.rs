//! Admin requests against the metadata of a four-broker cluster. Expected codes are those of Kafka 4.4.0.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::limits;
use corelog_base::types::ConnectionId;
use corelog_metadata::ids::{BrokerId, DirectoryId, PartitionIndex, TopicId};
use corelog_metadata::{
    BrokerEndpoint, BrokerImage, IsrChange, MetadataRecord, NodeImage, PartitionAssignment, PreviousShutdown,
};
use corelog_wire::api::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResponse, AlterableConfig,
};
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest, CreateTopicsResponse,
};
use corelog_wire::api::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api::describe_configs::BROKER_RESOURCE;
use corelog_wire::api::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use corelog_wire::api::describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
use corelog_wire::api::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse, TopicPartitions};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, ListPartitionReassignmentsTopics,
};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use corelog_wire::api::update_features::{
    FeatureUpdateKey, SAFE_DOWNGRADE, UPGRADE, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Request;

use crate::server::testing::{TestBroker, decode, on_shard};

const TOPIC: TopicId = TopicId([9; 16]);

/// Broker 1, whose metadata also has brokers 2 to 4, each in its own rack.
struct Cluster {
    host: TestBroker,
    connection: ConnectionId,
}

fn list(ids: Array<'_, i32>) -> Vec<i32> {
    ids.iter().collect()
}

impl Cluster {
    fn new() -> Self {
        let mut host = TestBroker::with_shards(2, |_| {});
        host.config().set("corelog.peer.listener", "127.0.0.1:9093").unwrap();
        host.config().derive_cluster("host1").unwrap();
        let connection = host.open(on_shard(1, 1));
        let mut cluster = Self { host, connection };
        for id in 2..=4 {
            let endpoints = vec![BrokerEndpoint::plaintext(format!("host{id}"), 9092)];
            let broker =
                BrokerImage { id: BrokerId(id), endpoints, rack: Some(format!("rack{id}")), ..Default::default() };
            cluster.apply(broker.registration(PreviousShutdown::Clean));
        }
        cluster.apply(MetadataRecord::RegisterNode(NodeImage {
            id: BrokerId(2),
            directory_id: DirectoryId([8; 16]),
            peer_host: "host2".into(),
            peer_port: 9093,
            is_controller: false,
            is_voter_excluded: false,
            peer_version: 4,
        }));
        cluster.apply(MetadataRecord::DefaultMinIsr(2));
        cluster
    }

    fn apply(&mut self, record: MetadataRecord) {
        self.host.propose(&[record]);
        self.host.commit();
    }

    /// Creates [`TOPIC`].
    fn create(&mut self, name: &str, replicas: &[[i32; 2]]) {
        let partitions =
            (0..).zip(replicas).map(|(at, ids)| PartitionAssignment::new(PartitionIndex(at), &ids.map(BrokerId)));
        self.apply(MetadataRecord::Topic { name: name.into(), topic_id: TOPIC, partitions: partitions.collect() });
    }

    fn fence(&mut self, id: i32) {
        let epoch = self.host.image().brokers()[&BrokerId(id)].epoch;
        self.apply(MetadataRecord::FenceBrokers { brokers: vec![(BrokerId(id), epoch)] });
    }

    fn unfence(&mut self, id: i32) {
        let epoch = self.host.image().brokers()[&BrokerId(id)].epoch;
        self.apply(MetadataRecord::UnfenceBroker { broker_id: BrokerId(id), epoch });
    }

    fn partition(&mut self) -> PartitionAssignment {
        self.host.image().partition(TOPIC, PartitionIndex(0)).unwrap().clone()
    }

    fn expand_isr(&mut self, add: &[i32]) {
        let PartitionAssignment { index: partition, leader, partition_epoch, .. } = self.partition();
        let add = add.iter().map(|id| (BrokerId(*id), self.host.image().brokers()[&BrokerId(*id)].epoch)).collect();
        let changes = vec![IsrChange { topic_id: TOPIC, partition, partition_epoch, add, remove: vec![] }];
        self.apply(MetadataRecord::AlterIsr { leader: leader.unwrap(), changes });
    }

    fn call<'a>(&mut self, version: i16, request: &impl Request<'a>) -> Vec<u8> {
        self.host.send(self.connection, version, request);
        self.host.commit();
        self.host.reply(self.connection)
    }

    fn elect(&mut self, election_type: i8, partitions: Option<&[i32]>) -> Vec<(i32, i16)> {
        let topics = partitions.map(|partitions| [TopicPartitions { topic: "t", partitions: partitions.into() }]);
        let request =
            ElectLeadersRequest { election_type, topic_partitions: topics.as_ref().map(Into::into), timeout_ms: 0 };
        let reply = self.call(2, &request);
        let response: ElectLeadersResponse<'_> = decode(ApiKey::ElectLeaders, 2, &reply);
        let rows = response.replica_election_results.first().unwrap().partition_result;
        rows.iter().map(|row| (row.partition_id, row.error_code.0)).collect()
    }

    fn send_reassignment(&mut self, target: Option<&[i32]>, allow_replication_factor_change: bool) {
        let partitions = [ReassignablePartition { partition_index: 0, replicas: target.map(Into::into) }];
        let topics = [ReassignableTopic { name: "t", partitions: (&partitions).into() }];
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change,
            topics: (&topics).into(),
            timeout_ms: 30_000,
        };
        self.host.send(self.connection, 1, &request);
    }

    fn reassignment_code(&mut self) -> i16 {
        let reply = self.host.reply(self.connection);
        let response: AlterPartitionReassignmentsResponse<'_> = decode(ApiKey::AlterPartitionReassignments, 1, &reply);
        response.responses.first().unwrap().partitions.first().unwrap().error_code.0
    }

    fn reassign(&mut self, target: Option<&[i32]>) -> i16 {
        self.send_reassignment(target, target.is_some_and(|target| target.len() > 1));
        self.host.commit();
        self.reassignment_code()
    }

    fn reassignments(&mut self, partitions: Option<&[i32]>) -> Vec<[Vec<i32>; 3]> {
        let topics =
            partitions.map(|it| [ListPartitionReassignmentsTopics { name: "t", partition_indexes: it.into() }]);
        let reply =
            self.call(0, &ListPartitionReassignmentsRequest { timeout_ms: 0, topics: topics.as_ref().map(Into::into) });
        let response: ListPartitionReassignmentsResponse<'_> = decode(ApiKey::ListPartitionReassignments, 0, &reply);
        let rows = response.topics.iter().flat_map(|topic| topic.partitions.iter());
        rows.map(|row| [row.replicas, row.adding_replicas, row.removing_replicas].map(list)).collect()
    }

    /// Replaces the configs of a broker, or the cluster defaults if `name` is empty.
    fn configure(&mut self, resource_name: &str, configs: &[(&str, &str)]) -> i16 {
        let resource_type = BROKER_RESOURCE;
        let configs: Vec<_> =
            configs.iter().map(|(name, value)| AlterableConfig { name, value: Some(value) }).collect();
        let resources = [AlterConfigsResource { resource_type, resource_name, configs: (&configs).into() }];
        let reply = self.call(2, &AlterConfigsRequest { resources: (&resources).into(), validate_only: false });
        decode::<AlterConfigsResponse<'_>>(ApiKey::AlterConfigs, 2, &reply).responses.first().unwrap().error_code.0
    }

    /// Validates a topic with this replication factor or, if it is -1, these replicas.
    fn validate_topic(&mut self, replication_factor: i16, replicas: &[i32]) -> i16 {
        let manual = [CreatableReplicaAssignment { partition_index: 0, broker_ids: replicas.into() }];
        let assignments = manual[..usize::from(!replicas.is_empty())].into();
        let topics =
            [CreatableTopic { name: "new", num_partitions: -1, replication_factor, assignments, ..Default::default() }];
        let reply = self.call(7, &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 0, validate_only: true });
        decode::<CreateTopicsResponse<'_>>(ApiKey::CreateTopics, 7, &reply).topics.first().unwrap().error_code.0
    }

    fn coordinators(&mut self, groups: &[&str]) -> Vec<(i16, String)> {
        let reply = self.call(6, &FindCoordinatorRequest { coordinator_keys: groups.into(), ..Default::default() });
        let response: FindCoordinatorResponse<'_> = decode(ApiKey::FindCoordinator, 6, &reply);
        response.coordinators.iter().map(|it| (it.error_code.0, it.host.to_string())).collect()
    }
}

#[test]
fn eligible_leader_replicas_can_be_turned_off() {
    fn set_level(cluster: &mut Cluster, max_version_level: i16, upgrade_type: i8) -> ErrorCode {
        let feature = "eligible.leader.replicas.version";
        let updates = [FeatureUpdateKey { feature, max_version_level, upgrade_type, ..Default::default() }];
        let reply =
            cluster.call(2, &UpdateFeaturesRequest { feature_updates: (&updates).into(), ..Default::default() });
        decode::<UpdateFeaturesResponse<'_>>(ApiKey::UpdateFeatures, 2, &reply).error_code
    }

    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 3]]);
    cluster.fence(3);
    assert_eq!(set_level(&mut cluster, 0, UPGRADE), ErrorCode::INVALID_UPDATE_VERSION);
    assert_eq!(cluster.partition().elr[..], [BrokerId(3)]);

    // Only the last member of the ISR can lead again.
    assert_eq!(set_level(&mut cluster, 0, SAFE_DOWNGRADE), ErrorCode::NONE);
    assert!(cluster.partition().elr.is_empty());
    cluster.fence(2);
    cluster.unfence(3);
    assert_eq!(cluster.partition().leader, None);
    cluster.unfence(2);
    assert_eq!(cluster.partition().leader, Some(BrokerId(2)));

    assert_eq!(set_level(&mut cluster, 1, UPGRADE), ErrorCode::NONE);
    cluster.expand_isr(&[3]);
    cluster.fence(3);
    assert_eq!(cluster.partition().elr[..], [BrokerId(3)]);
}

#[test]
fn describes_fenced_brokers_and_offline_partitions() {
    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 3], [3, 4]]);
    [1, 3, 2].into_iter().for_each(|id| cluster.fence(id));

    let reply = cluster.call(12, &MetadataRequest { topics: None, ..Default::default() });
    let response: MetadataResponse<'_> = decode(ApiKey::Metadata, 12, &reply);
    let brokers: Vec<_> = response.brokers.iter().map(|it| (it.node_id, it.rack)).collect();
    assert_eq!((brokers, response.controller_id), (vec![(4, Some("rack4"))], 4));
    let rows = response.topics.first().unwrap().partitions.iter();
    let rows: Vec<_> =
        rows.map(|it| (it.error_code.0, it.leader_id, list(it.isr_nodes), list(it.offline_replicas))).collect();
    assert_eq!(rows, [(5, -1, vec![], vec![2, 3]), (0, 4, vec![4], vec![3])]);

    let reply = cluster.call(0, &DescribeTopicPartitionsRequest { response_partition_limit: 1, ..Default::default() });
    let response: DescribeTopicPartitionsResponse<'_> = decode(ApiKey::DescribeTopicPartitions, 0, &reply);
    let row = response.topics.first().unwrap().partitions.first().unwrap();
    assert_eq!((row.error_code, row.leader_id, row.leader_epoch), (ErrorCode::NONE, -1, 1));
    assert_eq!([row.eligible_leader_replicas, row.last_known_elr].map(|it| list(it.unwrap())), [vec![3, 2], vec![2]]);

    for (include_fenced_brokers, expected) in [(false, &[false][..]), (true, &[true, true, true, false])] {
        let reply = cluster.call(2, &DescribeClusterRequest { include_fenced_brokers, ..Default::default() });
        let response: DescribeClusterResponse<'_> = decode(ApiKey::DescribeCluster, 2, &reply);
        assert_eq!(response.brokers.iter().map(|it| it.is_fenced).collect::<Vec<_>>(), expected);
        assert_eq!((response.controller_id, response.brokers.iter().last().unwrap().rack), (4, Some("rack4")));
    }
}

#[test]
fn leader_without_the_listener_is_reported() {
    let mut cluster = Cluster::new();
    let endpoints = vec![BrokerEndpoint { listener: "OTHER".into(), host: "host5".into(), port: 1 }];
    cluster
        .apply(BrokerImage { id: BrokerId(5), endpoints, ..Default::default() }.registration(PreviousShutdown::Clean));
    cluster.create(OFFSETS_TOPIC, &[[5, 2]]);
    for (version, expected) in [(5, ErrorCode::LEADER_NOT_AVAILABLE), (6, ErrorCode::LISTENER_NOT_FOUND)] {
        let reply = cluster.call(version, &MetadataRequest { topics: None, ..Default::default() });
        let response: MetadataResponse<'_> = decode(ApiKey::Metadata, version, &reply);
        let row = response.topics.first().unwrap().partitions.first().unwrap();
        assert_eq!((row.error_code, row.leader_id), (expected, -1));
    }
    assert_eq!(cluster.coordinators(&["a"]), [(15, String::new())]);
}

#[test]
fn coordinator_is_the_leader_of_the_groups_partition() {
    let mut cluster = Cluster::new();
    cluster.create(OFFSETS_TOPIC, &[[2, 3], [4, 3]]);
    assert_eq!(cluster.coordinators(&["a", "b"]), [(0, "host4".into()), (0, "host2".into())]);
    cluster.fence(2);
    assert_eq!(cluster.coordinators(&["b"]), [(0, "host3".into())]);
    cluster.fence(3);
    assert_eq!(cluster.coordinators(&["a", "b"]), [(0, "host4".into()), (15, String::new())]);
}

#[test]
fn offsets_topic_is_created_with_as_many_replicas_as_possible() {
    for (removed, factor) in [(&[][..], 3), (&[3, 4], 2)] {
        let mut cluster = Cluster::new();
        removed.iter().for_each(|id| cluster.apply(MetadataRecord::UnregisterBroker { broker_id: BrokerId(*id) }));
        assert_eq!(cluster.coordinators(&["a"])[0].0, 0);
        let topic = cluster.host.image().topic_by_name(OFFSETS_TOPIC).unwrap();
        assert!(topic.partitions().iter().all(|partition| partition.replicas.len() == factor));
    }
}

#[test]
fn elects_preferred_and_unclean_leaders() {
    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 3], [4, 3]]);
    cluster.fence(2);
    assert_eq!(cluster.elect(0, Some(&[0, 1, 2])), [(0, 80), (1, 84), (2, 3)]);
    cluster.unfence(2);
    cluster.expand_isr(&[2]);
    assert_eq!(cluster.elect(0, None), [(0, 0)]);
    assert_eq!((cluster.partition().leader, cluster.elect(0, None)), (Some(BrokerId(2)), vec![]));

    cluster.apply(MetadataRecord::BrokerConfig { key: "min.insync.replicas".into(), value: Some("1".into()) });
    cluster.fence(3);
    cluster.fence(2);
    assert_eq!(cluster.elect(1, Some(&[0, 1])), [(0, 83), (1, 84)]);
    cluster.unfence(3);
    assert_eq!(cluster.partition().leader, None);
    assert_eq!((cluster.elect(1, None), cluster.partition().leader), (vec![(0, 0)], Some(BrokerId(3))));
}

#[test]
fn starts_lists_and_cancels_reassignments() {
    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 1], [2, 3]]);
    assert_eq!([None, Some(&[3][..]), Some(&[3, 9]), Some(&[3, 4])].map(|it| cluster.reassign(it)), [85, 38, 39, 0]);
    let ongoing = [[vec![3, 4, 1, 2], vec![3, 4], vec![1, 2]]];
    assert_eq!(cluster.reassignments(None), ongoing);
    assert_eq!(cluster.reassignments(Some(&[0, 1, 7])), ongoing);
    assert!(cluster.reassignments(Some(&[1])).is_empty());
    assert_eq!(cluster.reassign(None), 0);
    assert!(cluster.reassignments(None).is_empty());
    assert_eq!(*cluster.partition().replicas, [1, 2].map(BrokerId));

    assert_eq!(cluster.reassign(Some(&[3, 4])), 0);
    cluster.expand_isr(&[3]);
    [1, 2].into_iter().for_each(|id| cluster.fence(id));
    assert_eq!(cluster.reassign(None), 39, "only an added replica is in sync");
}

#[test]
fn cordoned_and_fenced_brokers_restrict_assignments() {
    const KEY: &str = "cordoned.log.dirs";
    let mut cluster = Cluster::new();
    cluster.create("t", &[[1, 2]]);
    assert_eq!(
        [("", "*"), ("2", "*"), ("1", "/other"), ("1", "*")].map(|(id, dirs)| cluster.configure(id, &[(KEY, dirs)])),
        [42, 42, 42, 0]
    );
    let reply = cluster.call(5, &DescribeLogDirsRequest::default());
    assert!(
        decode::<DescribeLogDirsResponse<'_>>(ApiKey::DescribeLogDirs, 5, &reply).results.first().unwrap().is_cordoned
    );
    assert_eq!(
        [&[2, 1][..], &[1, 2], &[1, 2, 3], &[2, 3]].map(|target| cluster.reassign(Some(target))),
        [39, 39, 39, 0]
    );

    cluster.fence(4);
    assert_eq!([4, 3].map(|factor| cluster.validate_topic(factor, &[])), [38, 0]);
    assert_eq!([&[2, 1][..], &[4], &[4, 2]].map(|replicas| cluster.validate_topic(-1, replicas)), [39, 39, 0]);
    assert_eq!((cluster.configure("4", &[(KEY, "*")]), cluster.validate_topic(3, &[])), (0, 38));
    assert_eq!((cluster.configure("1", &[]), cluster.validate_topic(3, &[])), (0, 0));
}

#[test]
fn min_insync_replicas_stays_cluster_wide() {
    const KEY: &str = "min.insync.replicas";
    let mut cluster = Cluster::new();
    assert_eq!((cluster.configure("", &[]), cluster.configure("1", &[(KEY, "1")])), (40, 40));
    assert_eq!((cluster.configure("", &[(KEY, "3")]), cluster.host.image().default_min_isr()), (0, Some(3)));
}

#[test]
fn alters_configs_of_other_registered_brokers() {
    let mut cluster = Cluster::new();
    let rate = [("leader.replication.throttled.rate", "1000")];
    assert_eq!((cluster.configure("2", &rate), cluster.configure("9", &rate)), (0, 42));
    assert_eq!(cluster.host.image().configs_of_broker(BrokerId(2)).len(), 1);
    assert_eq!(cluster.host.config().replication.leader_throttle, None);
    assert_eq!(cluster.configure("2", &[]), 0);
    assert!(cluster.host.image().per_broker_configs().is_empty());
}

#[test]
fn unregisters_brokers() {
    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 3]]);
    for (broker_id, expected) in [(2, 0), (2, 102), (1, 0)] {
        let reply = cluster.call(0, &UnregisterBrokerRequest { broker_id });
        assert_eq!(decode::<UnregisterBrokerResponse<'_>>(ApiKey::UnregisterBroker, 0, &reply).error_code.0, expected);
    }
    let partition = cluster.partition();
    assert_eq!((partition.leader, partition.replicas.len()), (Some(BrokerId(3)), 2));
    let request =
        InitProducerIdRequest { transactional_id: None, producer_id: -1, producer_epoch: -1, ..Default::default() };
    let mut init =
        || decode::<InitProducerIdResponse>(ApiKey::InitProducerId, 5, &cluster.call(5, &request)).error_code;

    // The reserve stays valid, but an unregistered broker gets no further block.
    for _ in 0..corelog_metadata::controller::PRODUCER_ID_BLOCK_LENGTH {
        assert!(init().is_none());
    }
    assert!(init().is_retriable());
}

#[test]
fn requests_end_with_retriable_errors_while_proposals_do_not_commit() {
    let mut cluster = Cluster::new();
    cluster.create("t", &[[2, 3]]);
    let topics = ["t", "new"].map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() });
    let request =
        MetadataRequest { topics: Some((&topics).into()), allow_auto_topic_creation: true, ..Default::default() };
    // The first request waits for its proposal, the later ones for their permit.
    for _ in 0..2 {
        cluster.host.send(cluster.connection, 12, &request);
        cluster.host.advance_ms(limits::AUTO_CREATION_WAIT_MS_MAX as u64);
        let reply = cluster.host.reply(cluster.connection);
        let response: MetadataResponse<'_> = decode(ApiKey::Metadata, 12, &reply);
        assert_eq!(response.topics.iter().map(|it| it.error_code.0).collect::<Vec<_>>(), [0, 5]);
    }
    cluster.host.send(cluster.connection, 3, &FindCoordinatorRequest { key: "a", ..Default::default() });
    cluster.host.advance_ms(limits::AUTO_CREATION_WAIT_MS_MAX as u64);
    let reply = cluster.host.reply(cluster.connection);
    assert_eq!(decode::<FindCoordinatorResponse<'_>>(ApiKey::FindCoordinator, 3, &reply).error_code.0, 15);

    for is_proposed in [false, true] {
        cluster.send_reassignment(Some(&[3, 4]), false);
        cluster.host.advance_ms(30_000);
        assert_eq!(cluster.reassignment_code(), 7);
        cluster.host.commit();
        assert_eq!(cluster.partition().is_reassigning(), is_proposed);
    }
}
