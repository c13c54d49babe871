//! The authorization table: at least one request of every API. [`Case::rows`] explains the notation.
//!
//! Rows run in order, so those that would be affected by an allowed request come before it.

use std::net::SocketAddr;

use corelog_client::acls;
use corelog_tests::harness::client::Client;
use corelog_wire::acl::AclFilter;
use corelog_wire::api::*;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::{Case, call, parse_acls};

/// Builds a message whose other fields have their defaults.
macro_rules! m {
    ($($type:ident)::+ { $($field:ident: $value:expr),* }) => {{
        #[allow(clippy::needless_update, reason = "some messages have no other fields")]
        $($type)::+ { $($field: $value,)* ..Default::default() }
    }};
}

/// Builds an array.
macro_rules! a {
    ($($item:expr),*) => { (&*vec![$($item),*].leak()).into() };
}

/// Builds a case from a version, a request and its rows.
macro_rules! case {
    ($version:expr, $($type:ident)::+ { $($fields:tt)* } $(, $acls:literal => $expected:literal)+) => {
        Case::new($version, &m!($($type)::+ { $($fields)* }), &[$(($acls, $expected)),+])
    };
}

/// Topic `t` with two partitions, topics `u` and `doomed`, group `g` with an offset, and an open transaction `x`.
pub(super) struct Fixture {
    t: TopicId,
    doomed: TopicId,
}

#[rustfmt::skip]
impl Fixture {
    pub(super) fn create(brokers: &[SocketAddr]) -> Self {
        let client = &mut Client::connect(brokers[0]).unwrap();
        let [t, _, doomed] = [("t", 2), ("u", 1), ("doomed", 1)].map(|(name, num_partitions)| {
            let topic = m!(create_topics::CreatableTopic { name: name, num_partitions: num_partitions, replication_factor: 1 });
            let response = call(client, 7, &m!(create_topics::CreateTopicsRequest { topics: a![topic] }));
            response.topics.first().unwrap().topic_id
        });
        for broker in brokers {
            case!(12, metadata::MetadataRequest { topics: named("doomed"), allow_auto_topic_creation: false }, "" => "").until_success(&[*broker]);
        }
        for key_type in [0, 1] {
            case!(4, find_coordinator::FindCoordinatorRequest { key_type: key_type, coordinator_keys: a!["g"] }, "" => "").until_success(brokers);
        }
        case!(9, offset_commit::OffsetCommitRequest { group_id: "g", topics: a![commit("t", TopicId::ZERO)] }, "" => "").until_success(brokers);
        let producer = case!(4, init_producer_id::InitProducerIdRequest { transactional_id: Some("x"), transaction_timeout_ms: 600_000 }, "" => "").until_success(brokers);
        let field = |name| producer.split_once(name).unwrap().1.split([',', ' ']).next().unwrap();
        case!(3, add_partitions_to_txn::AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "x", v3_and_below_producer_id: field("producer_id: ").parse().unwrap(),
            v3_and_below_producer_epoch: field("producer_epoch: ").parse().unwrap(), v3_and_below_topics: a![added("t")]
        }, "" => "").until_success(brokers);
        Self { t, doomed }
    }
}

fn named(name: &'static str) -> Option<corelog_wire::array::Array<'static, metadata::MetadataRequestTopic<'static>>> {
    Some(a![m!(metadata::MetadataRequestTopic { name: Some(name) })])
}

fn commit(name: &'static str, id: TopicId) -> offset_commit::OffsetCommitRequestTopic<'static> {
    let partitions = a![m!(offset_commit::OffsetCommitRequestPartition { committed_offset: 4711 })];
    offset_commit::OffsetCommitRequestTopic { name, topic_id: id, partitions }
}

fn added(name: &'static str) -> add_partitions_to_txn::AddPartitionsToTxnTopic<'static> {
    add_partitions_to_txn::AddPartitionsToTxnTopic { name, partitions: a![0] }
}

pub(super) fn all(fixture: &Fixture) -> Vec<Case> {
    let groups = [
        records(fixture),
        topics(fixture),
        groups(fixture),
        shares(fixture),
        transactions(),
        configs(),
        cluster(),
        security(),
    ];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn records(&Fixture { t, .. }: &Fixture) -> Vec<Case> {
    let batch = |builder: BatchBuilder| {
        let mut builder = builder;
        builder.append(&NewRecord { timestamp: 1_700_000_000_000, value: Some(b"v"), ..NewRecord::default() });
        Some(&*builder.build().leak())
    };
    let plain = batch(BatchBuilder::new());
let transactional = batch(BatchBuilder::new().producer(999, 0, 0).transactional(true));
    let produced = |name, topic_id, records| produce::TopicProduceData {
        name, topic_id, partition_data: a![produce::PartitionProduceData { index: 0, records }, produce::PartitionProduceData { index: 1, records }],
    };
    let fetched = |topic, topic_id| {
        let partition = |partition| m!(fetch::FetchPartition { partition: partition, partition_max_bytes: 1_000 });
        fetch::FetchTopic { topic, topic_id, partitions: a![partition(0), partition(1)] }
    };
    let none = TopicId::ZERO;
let unknown = TopicId([9; 16]);
    let listed = |name| list_offsets::ListOffsetsTopic { name, partitions: a![m!(list_offsets::ListOffsetsPartition { timestamp: -1 })] };
    vec![
        case!(9, produce::ProduceRequest { acks: 1, timeout_ms: 30_000, topic_data: a![produced("t", none, plain), produced("absent", none, plain)] },
            "" => "29, 29, 29, 29, -UNKNOWN, -NOT_LEADER",
            "!Write Topic" => "29, 29, +UNKNOWN_TOPIC_OR_PARTITION",
            "Write Topic" => "29, 29, +base_offset: 0"),
        case!(13, produce::ProduceRequest { acks: 1, timeout_ms: 30_000, topic_data: a![produced("", t, plain), produced("", unknown, plain)] },
            "!Write Topic" => "29, 29, +UNKNOWN_TOPIC_ID", "Write Topic" => ""),
        case!(11, produce::ProduceRequest { transactional_id: Some("y"), acks: 1, timeout_ms: 30_000, topic_data: a![produced("t", none, transactional)] },
            "!Write TransactionalId:y" => "53, 53", "!Write Topic" => "29, 29", "Write TransactionalId:y, Write Topic" => ""),
        case!(11, produce::ProduceRequest { transactional_id: Some("y"), acks: 1, timeout_ms: 30_000, topic_data: a![produced("t", none, plain)] },
            "Write Topic" => ""),
        case!(12, fetch::FetchRequest { topics: a![fetched("t", none), fetched("absent", none)] },
            "" => "29, 29, 29, 29, -UNKNOWN, -NOT_LEADER", "!Read Topic" => "29, 29", "Read Topic" => "29, 29, +log_start_offset: 0"),
        case!(12, fetch::FetchRequest { replica_id: 99, topics: a![fetched("t", none)] },
            "!ClusterAction Cluster" => "29, 29, -log_start_offset: 0", "ClusterAction Cluster" => "-log_start_offset: 0"),
        case!(17, fetch::FetchRequest { topics: a![fetched("", t), fetched("", unknown)] },
            "!Read Topic" => "29, 29, +UNKNOWN_TOPIC_ID, -log_start_offset: 0", "Read Topic" => "+log_start_offset: 0"),
        case!(9, list_offsets::ListOffsetsRequest { replica_id: -1, topics: a![listed("t"), listed("absent")] },
            "" => "29, 29", "!Describe Topic" => "29", "Describe Topic" => "29", "Read Topic^" => "29"),
        case!(4, offset_for_leader_epoch::OffsetForLeaderEpochRequest {
            topics: a![offset_for_leader_epoch::OffsetForLeaderTopic { topic: "t", partitions: a![Default::default()] }]
        }, "!Describe Topic, !ClusterAction Cluster" => "29", "Describe Topic" => "", "ClusterAction Cluster" => ""),
        case!(0, describe_producers::DescribeProducersRequest { topics: a![describe_producers::TopicRequest { name: "t", partition_indexes: a![0, 1] }] },
            "!Read Topic" => "29, 29", "Read Topic" => ""),
        case!(2, delete_records::DeleteRecordsRequest {
            topics: a![delete_records::DeleteRecordsTopic { name: "t", partitions: a![Default::default()] }], timeout_ms: 30_000
        }, "!Delete Topic" => "29", "Delete Topic" => ""),
        case!(4, init_producer_id::InitProducerIdRequest { transactional_id: None },
            "" => "31", "Read Topic:*" => "31", "IdempotentWrite Cluster" => "", "Write Topic:any" => "", "All Topic^any" => "",
            "Write Topic:any, !Write Topic^an" => "31", "Write Topic^an, !Write Topic:an" => "",
            "Write Topic:any, !Write Topic:any" => "31", "Write Topic:any, !All Topic:*" => "31", "Write Topic:*, !Write Topic^h" => ""),
    ]
}

#[rustfmt::skip]
fn topics(&Fixture { t, doomed }: &Fixture) -> Vec<Case> {
    let by_id = |topic_id| Some(a![metadata::MetadataRequestTopic { topic_id, name: None }]);
    let page = |name| describe_topic_partitions::TopicRequest { name };
    let new = |name| m!(create_topics::CreatableTopic { name: name, num_partitions: 1, replication_factor: 1 });
    let deleted = |name, topic_id| delete_topics::DeleteTopicState { name, topic_id };
    vec![
        // The rules of the authorizer, seen through the authorized operations.
        case!(12, metadata::MetadataRequest { topics: named("doomed"), include_topic_authorized_operations: true },
            "" => "29", "All Topic:doomed" => "+operations: 3576", "Describe Topic:*" => "+operations: 256", "Read Topic^doom" => "+operations: 264",
            "Write Topic^doomed, AlterConfigs Topic^d" => "+operations: 3344", "Delete Topic:doomed" => "+operations: 320",
            "Alter Topic:doomed" => "+operations: 384", "Create Topic:doomed" => "29", "Read Topic:doom" => "29", "Read Topic^doomed2" => "29",
            "Read Topic^*" => "29", "Read Group:doomed" => "29", "!Read Topic^do" => "+operations: 3568",
            "!AlterConfigs Topic:*" => "+operations: 1528", "!All Topic^d" => "29", "Read Topic:doomed, !Describe Topic:*" => "29"),
        case!(10, metadata::MetadataRequest { topics: None, include_cluster_authorized_operations: true },
            "Describe Topic" => "+Some(\"t\"), -Some(\"u\"), +cluster_authorized_operations: 0",
            "Alter Cluster" => "-Some(\"t\"), +cluster_authorized_operations: 384"),
        case!(12, metadata::MetadataRequest { topics: by_id(t) }, "!Describe Topic" => "29, +name: None", "Describe Topic" => "+Some(\"t\")"),
        case!(12, metadata::MetadataRequest { topics: named("automatic"), allow_auto_topic_creation: true },
            "!Describe Topic:automatic" => "29", "!Create Topic:automatic, !Create Cluster" => "29"),
        case!(12, metadata::MetadataRequest { topics: named("automatic"), allow_auto_topic_creation: false },
            "" => "29", "Describe Topic:automatic" => "+UNKNOWN_TOPIC_OR_PARTITION, -partition_index"),
        case!(12, metadata::MetadataRequest { topics: named("automatic"), allow_auto_topic_creation: true },
            "Describe Topic:automatic, Create Topic:automatic" => ""),
        case!(12, metadata::MetadataRequest { topics: named("automatic2"), allow_auto_topic_creation: true },
            "Describe Topic^automatic, Create Cluster" => ""),
        case!(0, describe_topic_partitions::DescribeTopicPartitionsRequest { topics: a![page("t"), page("absent")] },
            "" => "29, 29, -partition_index", "!Describe Topic" => "29", "Read Topic" => "29, +operations: 264"),
        case!(0, describe_topic_partitions::DescribeTopicPartitionsRequest {}, "Describe Topic" => "+Some(\"t\"), -Some(\"u\")"),
        case!(7, create_topics::CreateTopicsRequest { topics: a![new("t"), new("new")], validate_only: true },
            "" => "29, 29, -EXISTS", "!Create Cluster, !Create Topic:new" => "29, +TOPIC_ALREADY_EXISTS",
            "Create Cluster" => "29, +topic_config_error_code: TOPIC_AUTH, -cleanup.policy, -num_partitions: 1",
            "Create Topic:*, DescribeConfigs Topic:new" => "+cleanup.policy, +num_partitions: 1"),
        case!(3, create_partitions::CreatePartitionsRequest {
            topics: a![create_partitions::CreatePartitionsTopic { name: "t", count: 3, assignments: None }], timeout_ms: 30_000, validate_only: true
        }, "!Alter Topic" => "29", "Alter Topic" => "+error_code: NONE"),
        case!(6, delete_topics::DeleteTopicsRequest { topics: a![deleted(Some("doomed"), TopicId::ZERO), deleted(Some("absent"), TopicId::ZERO)], timeout_ms: 30_000 },
            "" => "29, 29", "!Delete Cluster, !Delete Topic:*" => "29, +UNKNOWN_TOPIC_OR_PARTITION", "Delete Topic:*, !Describe Topic:*" => "29, 29"),
        case!(6, delete_topics::DeleteTopicsRequest { topics: a![deleted(None, doomed)], timeout_ms: 30_000 },
            "" => "29, -doomed", "Describe Topic:doomed" => "29, +doomed", "Delete Topic:doomed" => "+error_code: NONE"),
        case!(5, delete_topics::DeleteTopicsRequest { topic_names: a!["absent"], timeout_ms: 30_000 }, "Delete Cluster" => "+UNKNOWN_TOPIC"),
        case!(2, elect_leaders::ElectLeadersRequest { topic_partitions: Some(a![elect_leaders::TopicPartitions { topic: "t", partitions: a![0] }]) },
            "!Alter Cluster" => "31, 31", "Alter Cluster" => ""),
        case!(0, elect_leaders::ElectLeadersRequest { topic_partitions: Some(a![elect_leaders::TopicPartitions { topic: "t", partitions: a![0] }]) },
            "" => "31"),
        case!(0, alter_partition_reassignments::AlterPartitionReassignmentsRequest {}, "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(0, list_partition_reassignments::ListPartitionReassignmentsRequest {}, "!Describe Cluster" => "31", "Describe Cluster" => ""),
    ]
}

#[rustfmt::skip]
fn groups(&Fixture { t, .. }: &Fixture) -> Vec<Case> {
    let none = TopicId::ZERO;
    let fetched = |topics| a![m!(offset_fetch::OffsetFetchRequestGroup { group_id: "g", topics: topics })];
    let topic = |name, topic_id| offset_fetch::OffsetFetchRequestTopics { name, topic_id, partition_indexes: a![0] };
    vec![
        case!(3, find_coordinator::FindCoordinatorRequest { key: "g" }, "!Describe Group" => "30, +node_id: -1", "Describe Group" => ""),
        case!(6, find_coordinator::FindCoordinatorRequest { key_type: 1, coordinator_keys: a!["x", "y"] },
            "!Describe TransactionalId" => "53", "Describe TransactionalId:*" => ""),
        case!(6, find_coordinator::FindCoordinatorRequest { key_type: 2, coordinator_keys: a!["g:AAAAAAAAAAAAAAAAAAAAAQ:0"] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(5, list_groups::ListGroupsRequest {},
            "!Describe Cluster, !Describe Group" => "-\"g\"", "Describe Cluster" => "+\"g\"", "Describe Group" => "+\"g\""),
        case!(6, describe_groups::DescribeGroupsRequest { groups: a!["g", "absent"], include_authorized_operations: true },
            "" => "30, 30", "!Describe Group" => "30", "Read Group" => "30, +operations: 264", "All Group:*" => "+operations: 3400"),
        case!(9, offset_commit::OffsetCommitRequest { group_id: "g", topics: a![commit("t", none), commit("absent", none)] },
            "!Read Group" => "30, 30", "Read Group" => "29, 29", "!Read Topic" => "29", "Read Group, Read Topic" => "29, +error_code: NONE"),
        case!(10, offset_commit::OffsetCommitRequest { group_id: "g", topics: a![commit("", t)] },
            "!Read Topic" => "29", "Read Group, Read Topic" => "+error_code: NONE"),
        case!(9, offset_fetch::OffsetFetchRequest { groups: fetched(Some(a![topic("t", none)])) },
            "!Describe Group" => "30, -offset: 4711", "Describe Group, Describe Topic" => "+offset: 4711"),
        case!(10, offset_fetch::OffsetFetchRequest { groups: fetched(Some(a![topic("", t)])) }, "!Describe Topic" => "29, coordinator, -offset: 4711"),
        case!(9, offset_fetch::OffsetFetchRequest { groups: fetched(None) }, "!Describe Topic" => "-offset: 4711", "Describe Group, Describe Topic" => "+offset: 4711"),
        case!(1, offset_fetch::OffsetFetchRequest { group_id: "g", topics: Some(a![offset_fetch::OffsetFetchRequestTopic { name: "t", partition_indexes: a![0] }]) },
            "!Describe Group" => "30, -offset: 4711"),
        case!(0, offset_delete::OffsetDeleteRequest {
            group_id: "g", topics: a![offset_delete::OffsetDeleteRequestTopic { name: "u", partitions: a![Default::default()] }]
        }, "!Delete Group" => "30", "!Read Topic:u" => "29, coordinator", "Delete Group, Read Topic:u" => ""),
        case!(9, join_group::JoinGroupRequest {
            group_id: "h", session_timeout_ms: 10_000, protocol_type: "consumer", protocols: a![m!(join_group::JoinGroupRequestProtocol { name: "range" })]
        }, "!Read Group:h" => "30", "Read Group:h" => "+MEMBER_ID_REQUIRED"),
        case!(4, sync_group::SyncGroupRequest { group_id: "g" }, "!Read Group" => "30", "Read Group" => ""),
        case!(4, heartbeat::HeartbeatRequest { group_id: "g" }, "!Read Group" => "30", "Read Group" => ""),
        case!(2, leave_group::LeaveGroupRequest { group_id: "g" }, "!Read Group" => "30", "Read Group" => ""),
        case!(1, consumer_group_heartbeat::ConsumerGroupHeartbeatRequest {
            group_id: "c", member_id: "m", rebalance_timeout_ms: 60_000, subscribed_topic_names: Some(a!["t"]), topic_partitions: Some(a![])
        }, "!Read Group:c" => "30", "!Describe Topic" => "29, coordinator", "Read Group:c, Describe Topic" => "+error_code: NONE"),
        case!(1, consumer_group_describe::ConsumerGroupDescribeRequest { group_ids: a!["c", "absent"] },
            "" => "30, 30", "!Describe Group:c" => "30", "Describe Group:c, Describe Topic" => "30, +\"m\""),
        case!(1, share_group_heartbeat::ShareGroupHeartbeatRequest { group_id: "s", member_id: "m", subscribed_topic_names: Some(a!["t"]) },
            "!Read Group:s" => "30", "!Describe Topic" => "29, coordinator", "Read Group:s, Describe Topic" => "+error_code: NONE"),
        case!(1, share_group_describe::ShareGroupDescribeRequest { group_ids: a!["s", "absent"] },
            "" => "30, 30", "!Describe Group:s" => "30", "Describe Group:s, Describe Topic" => "30, +\"m\""),
        case!(1, streams_group_heartbeat::StreamsGroupHeartbeatRequest {
            group_id: "k", member_id: "m", rebalance_timeout_ms: 60_000, process_id: Some("p"), client_tags: Some(a![]),
            active_tasks: Some(a![]), standby_tasks: Some(a![]), warmup_tasks: Some(a![]),
            topology: Some(m!(streams_group_heartbeat::Topology {
                subtopologies: a![m!(streams_group_heartbeat::Subtopology { subtopology_id: "0", source_topics: a!["t"] })]
            }))
        }, "!Read Group:k" => "30", "!Describe Topic" => "29, coordinator", "Read Group:k, Describe Topic" => "+error_code: NONE"),
        case!(1, streams_group_describe::StreamsGroupDescribeRequest { group_ids: a!["k", "absent"] },
            "" => "30, 30", "!Describe Group:k" => "30", "Describe Group:k, Describe Topic" => "30, +\"m\""),
        case!(0, streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateRequest { group_id: "k", member_id: "m" },
            "!Read Group:k" => "30", "Read Group:k" => "+UNSUPPORTED_VERSION"),
        case!(2, delete_groups::DeleteGroupsRequest { groups_names: a!["g", "absent"] },
            "" => "30, 30", "!Delete Group" => "30", "Delete Group:absent" => "30, +GROUP_ID_NOT_FOUND"),
    ]
}

#[rustfmt::skip]
fn shares(&Fixture { t, .. }: &Fixture) -> Vec<Case> {
    let fetched = share_fetch::FetchTopic { topic_id: t, partitions: a![Default::default()] };
    let described = describe_share_group_offsets::DescribeShareGroupOffsetsRequestTopic { topic_name: "t", partitions: a![0] };
    let altered = alter_share_group_offsets::AlterShareGroupOffsetsRequestTopic { topic_name: "t", partitions: a![Default::default()] };
    vec![
        case!(1, share_fetch::ShareFetchRequest { group_id: Some("q"), member_id: Some("AAAAAAAAAAAAAAAAAAAAAQ"), max_records: 1, batch_size: 1, topics: a![fetched] },
            "!Read Group:q" => "30", "!Read Topic" => "29", "Read Group:q, Read Topic" => ""),
        case!(1, share_acknowledge::ShareAcknowledgeRequest { group_id: Some("q"), member_id: Some("AAAAAAAAAAAAAAAAAAAAAQ"), share_session_epoch: -1 },
            "!Read Group:q" => "30", "Read Group:q" => ""),
        case!(0, describe_share_group_offsets::DescribeShareGroupOffsetsRequest {
            groups: a![describe_share_group_offsets::DescribeShareGroupOffsetsRequestGroup { group_id: "s", topics: Some(a![described]) }]
        }, "!Describe Group:s" => "30", "!Describe Topic" => "29, coordinator", "Describe Group:s, Describe Topic" => ""),
        case!(0, alter_share_group_offsets::AlterShareGroupOffsetsRequest { group_id: "idle", topics: a![altered] },
            "!Read Group:idle" => "30", "Read Group:idle, Read Topic" => "", "!Read Topic" => "29, coordinator"),
        case!(0, delete_share_group_offsets::DeleteShareGroupOffsetsRequest {
            group_id: "idle", topics: a![delete_share_group_offsets::DeleteShareGroupOffsetsRequestTopic { topic_name: "t" }]
        }, "!Delete Group:idle" => "30", "!Read Topic" => "29, coordinator", "Delete Group:idle, Read Topic" => ""),
        case!(0, initialize_share_group_state::InitializeShareGroupStateRequest { group_id: "state", topics: a![initialize_share_group_state::InitializeStateData { topic_id: t, partitions: a![Default::default()] }] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(0, read_share_group_state::ReadShareGroupStateRequest { group_id: "state", topics: a![read_share_group_state::ReadStateData { topic_id: t, partitions: a![Default::default()] }] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(0, read_share_group_state_summary::ReadShareGroupStateSummaryRequest { group_id: "state", topics: a![read_share_group_state_summary::ReadStateSummaryData { topic_id: t, partitions: a![Default::default()] }] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(0, write_share_group_state::WriteShareGroupStateRequest { group_id: "state", topics: a![write_share_group_state::WriteStateData { topic_id: t, partitions: a![Default::default()] }] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(0, delete_share_group_state::DeleteShareGroupStateRequest { group_id: "state", topics: a![delete_share_group_state::DeleteStateData { topic_id: t, partitions: a![Default::default()] }] },
            "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
    ]
}

#[rustfmt::skip]
fn transactions() -> Vec<Case> {
    let committed = m!(txn_offset_commit::TxnOffsetCommitRequestTopic { name: "t", partitions: a![Default::default()] });
    let marked = write_txn_markers::WritableTxnMarkerTopic { name: "u", partition_indexes: a![0] };
    vec![
        case!(0, describe_transactions::DescribeTransactionsRequest { transactional_ids: a!["x", "absent"] },
            "" => "53, 53", "!Describe TransactionalId" => "53", "!Describe Topic" => "+Ongoing, -\"t\"",
            "Describe TransactionalId, Describe Topic" => "53, +\"t\""),
        case!(2, list_transactions::ListTransactionsRequest {}, "!Describe TransactionalId" => "-\"x\"", "Write TransactionalId" => "+\"x\""),
        case!(4, init_producer_id::InitProducerIdRequest { transactional_id: Some("z"), transaction_timeout_ms: 60_000 },
            "!Write TransactionalId:z" => "53", "Write TransactionalId:z" => ""),
        case!(3, add_partitions_to_txn::AddPartitionsToTxnRequest { v3_and_below_transactional_id: "y", v3_and_below_topics: a![added("t"), added("u")] },
            "!Write TransactionalId:y" => "53, 53", "!Write Topic" => "29, +OPERATION_NOT_ATTEMPTED", "Write TransactionalId:y, Write Topic:*" => ""),
        case!(3, add_partitions_to_txn::AddPartitionsToTxnRequest { v3_and_below_transactional_id: "y", v3_and_below_topics: a![added("__consumer_offsets")] },
            "Write TransactionalId:y, Write Topic:*" => "29"),
        case!(5, add_partitions_to_txn::AddPartitionsToTxnRequest {
            transactions: a![m!(add_partitions_to_txn::AddPartitionsToTxnTransaction { transactional_id: "y", topics: a![added("t")] })]
        }, "!ClusterAction Cluster" => "31", "ClusterAction Cluster" => ""),
        case!(4, add_offsets_to_txn::AddOffsetsToTxnRequest { transactional_id: "y", group_id: "g" },
            "" => "53", "!Write TransactionalId:y" => "53", "!Read Group" => "30", "Write TransactionalId:y, Read Group" => ""),
        case!(4, txn_offset_commit::TxnOffsetCommitRequest { transactional_id: "y", group_id: "g", topics: a![committed] },
            "" => "53", "!Write TransactionalId:y" => "53", "!Read Group" => "30", "!Read Topic" => "29", "Write TransactionalId:y, Read Group, Read Topic" => ""),
        case!(4, end_txn::EndTxnRequest { transactional_id: "y" }, "!Write TransactionalId:y" => "53", "Write TransactionalId:y" => ""),
        case!(1, write_txn_markers::WriteTxnMarkersRequest { markers: a![m!(write_txn_markers::WritableTxnMarker { producer_id: 999, topics: a![marked] })] },
            "!Alter Cluster, !ClusterAction Cluster" => "31", "Alter Cluster" => "", "ClusterAction Cluster" => ""),
    ]
}

#[rustfmt::skip]
fn configs() -> Vec<Case> {
    // A topic, the brokers' defaults, a group and a client metrics subscription.
    let resources = [(2, "t"), (4, ""), (32, "g"), (16, "metrics")];
    let described = resources.map(|(kind, name)| m!(describe_configs::DescribeConfigsResource { resource_type: kind, resource_name: name }));
    let changed = resources.map(|(kind, name)| m!(incremental_alter_configs::AlterConfigsResource { resource_type: kind, resource_name: name }));
    let replaced = m!(alter_configs::AlterConfigsResource { resource_type: 2, resource_name: "t" });
    let logger = m!(incremental_alter_configs::AlterConfigsResource { resource_type: 8, resource_name: "1" });
    let entity = alter_client_quotas::EntityData { entity_type: "user", entity_name: Some("alice") };
    vec![
        case!(4, describe_configs::DescribeConfigsRequest { resources: (&*described.to_vec().leak()).into() },
            "" => "29, 30, 31, 31, -cleanup.policy", "!DescribeConfigs Topic" => "29", "!DescribeConfigs Group" => "30", "!DescribeConfigs Cluster" => "31, 31",
            "DescribeConfigs Topic, AlterConfigs Group, DescribeConfigs Cluster" => "+cleanup.policy"),
        case!(1, incremental_alter_configs::IncrementalAlterConfigsRequest { resources: (&*changed.to_vec().leak()).into(), validate_only: true },
            "!AlterConfigs Topic" => "29", "!AlterConfigs Group" => "30", "!AlterConfigs Cluster" => "31, 31",
            "AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster" => ""),
        case!(1, incremental_alter_configs::IncrementalAlterConfigsRequest { resources: a![logger], validate_only: true },
            "!AlterConfigs Cluster" => "31", "AlterConfigs Cluster" => ""),
        case!(2, alter_configs::AlterConfigsRequest { resources: a![replaced], validate_only: true }, "!AlterConfigs Topic" => "29", "AlterConfigs Topic" => ""),
        case!(1, list_config_resources::ListConfigResourcesRequest {}, "!DescribeConfigs Cluster" => "31, -\"t\"", "DescribeConfigs Cluster" => "+\"t\""),
        case!(1, describe_client_quotas::DescribeClientQuotasRequest {}, "!DescribeConfigs Cluster" => "31", "DescribeConfigs Cluster" => ""),
        case!(1, alter_client_quotas::AlterClientQuotasRequest { entries: a![m!(alter_client_quotas::EntryData { entity: a![entity] })] },
            "!AlterConfigs Cluster" => "31", "AlterConfigs Cluster" => ""),
    ]
}

#[rustfmt::skip]
fn cluster() -> Vec<Case> {
    let moved = alter_replica_log_dirs::AlterReplicaLogDirTopic { name: "t", partitions: a![0] };
    let quorum = describe_quorum::TopicData { topic_name: "__cluster_metadata", partitions: a![Default::default()] };
    vec![
        case!(2, api_versions::ApiVersionsRequest {}, "" => "+error_code: NONE"),
        case!(0, get_telemetry_subscriptions::GetTelemetrySubscriptionsRequest {}, "" => ""),
        case!(0, push_telemetry::PushTelemetryRequest {}, "" => ""),
        case!(2, describe_cluster::DescribeClusterRequest { include_cluster_authorized_operations: true },
            "!Describe Cluster" => "+operations: 0, +broker_id", "All Cluster" => "+operations: 8096"),
        case!(4, describe_log_dirs::DescribeLogDirsRequest { topics: None }, "!Describe Cluster" => "31, -\"t\"", "Describe Cluster" => "+\"t\""),
        case!(2, alter_replica_log_dirs::AlterReplicaLogDirsRequest { dirs: a![alter_replica_log_dirs::AlterReplicaLogDir { path: "/none", topics: a![moved] }] },
            "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(2, describe_quorum::DescribeQuorumRequest { topics: a![quorum] }, "!Describe Cluster" => "31", "Describe Cluster" => "+leader_id"),
        case!(2, update_features::UpdateFeaturesRequest { validate_only: true }, "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(0, unregister_broker::UnregisterBrokerRequest { broker_id: 99 }, "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(0, unregister_controller::UnregisterControllerRequest { controller_id: 99 }, "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(0, add_raft_voter::AddRaftVoterRequest { cluster_id: Some("other"), voter_id: 99 }, "!Alter Cluster" => "31", "Alter Cluster" => ""),
        case!(0, remove_raft_voter::RemoveRaftVoterRequest { cluster_id: Some("other"), voter_id: 99 }, "!Alter Cluster" => "31", "Alter Cluster" => ""),
    ]
}

#[rustfmt::skip]
fn security() -> Vec<Case> {
    let acl = &parse_acls("Read Topic:granted", "192.0.2.1").leak()[0];
    let filter = AclFilter { name: Some("granted"), ..AclFilter::default() };
    vec![
        case!(3, create_acls::CreateAclsRequest { creations: a![acls::creation(acl)] }, "!Alter Cluster" => "31", "Alter Cluster" => "+NONE"),
        Case::new(3, &acls::description(&AclFilter::default()), &[("!Describe Cluster", "31, -ANONYMOUS"), ("Describe Cluster", "+ANONYMOUS")]),
        case!(3, delete_acls::DeleteAclsRequest { filters: a![acls::deletion(&filter)] }, "!Alter Cluster" => "31, -granted", "Alter Cluster" => "+granted"),
        case!(0, alter_user_scram_credentials::AlterUserScramCredentialsRequest {
            deletions: a![alter_user_scram_credentials::ScramCredentialDeletion { name: "alice", mechanism: 1 }]
        }, "!Alter Cluster" => "31", "Alter Cluster" => "+RESOURCE_NOT_FOUND"),
        case!(1, sasl_handshake::SaslHandshakeRequest { mechanism: "PLAIN" }, "" => "+ILLEGAL_SASL_STATE"),
        case!(2, sasl_authenticate::SaslAuthenticateRequest {}, "" => "+ILLEGAL_SASL_STATE"),
        // The ACLs of tokens need authenticated clients, and are tested with the shard's SASL code.
        case!(3, create_delegation_token::CreateDelegationTokenRequest {}, "All User" => "+DELEGATION_TOKEN_REQUEST_NOT_ALLOWED"),
        case!(2, renew_delegation_token::RenewDelegationTokenRequest {}, "" => "+DELEGATION_TOKEN_REQUEST_NOT_ALLOWED"),
        case!(2, expire_delegation_token::ExpireDelegationTokenRequest {}, "" => "+DELEGATION_TOKEN_REQUEST_NOT_ALLOWED"),
        case!(3, describe_delegation_token::DescribeDelegationTokenRequest {}, "All DelegationToken" => "+DELEGATION_TOKEN_REQUEST_NOT_ALLOWED"),
        case!(0, describe_user_scram_credentials::DescribeUserScramCredentialsRequest { users: Some(a![describe_user_scram_credentials::UserName { name: "alice" }]) },
            "!Describe Cluster" => "31, 31, -alice", "Describe Cluster" => "+alice"),
    ]
}
