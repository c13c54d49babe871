//! Kafka API handlers, one file per API, and the tables that dispatch to them.
//!
//! A [`Handler`] decodes its request, does the work that needs no waiting, and returns a [`HandlerResult`]. The rest
//! continues as a [delayed operation](delayed). Connections and response order are the server's responsibility.
//! A handler that changes metadata waits through [`proposals`], and one that spans shards through [`subrequest`] and
//! [`gather`].
//!
//! # Adding an API
//!
//! 1. `wire/src/api/NAME.rs`: define the request and the response.
//! 2. `wire/src/api/mod.rs`: declare the module and add it to the API table, which the round-trip tests and the fuzzer
//!    also use.
//! 3. `handlers/GROUP/NAME.rs`: write `handle`, its tests and, if the request can wait, its delayed operation.
//! 4. This file: declare the module and add it to `handlers!`, `EXPECTED_VERSIONS` and, if needed, `delayed_operations!`.
//! 5. `tests/compat/tests/protocol_oracles/messages.rs`: list the message fields for the differential test.
//! 6. `tests/tests/broker/authorization/cases.rs`: add a request, its ACLs, and its errors without them.

pub(crate) mod access;
pub(crate) mod delayed;
mod described;
mod gather;
mod leader_endpoints;
pub(crate) mod messages;
mod offload;
mod proposals;
mod request;
mod response;
mod services;
pub(crate) mod size_limit;
mod subrequest;
pub(crate) mod write_permit;

pub(crate) mod cluster {
    pub(crate) mod alter_replica_log_dirs;
    pub(crate) mod api_versions;
    pub(crate) mod controller_listener;
    pub(crate) mod describe_cluster;
    pub(crate) mod describe_log_dirs;
    pub(crate) mod describe_quorum;
    pub(crate) mod quorum_changes;
    pub(crate) mod unregister_broker;
    pub(crate) mod update_features;
}

pub(crate) mod configs {
    pub(crate) mod alter_client_quotas;
    pub(crate) mod alter_configs;
    mod broker_loggers;
    pub(crate) mod config_changes;
    pub(crate) mod describe_client_quotas;
    pub(crate) mod describe_configs;
    pub(crate) mod incremental_alter_configs;
    pub(crate) mod list_config_resources;
    mod resources;
}

pub(crate) mod groups {
    pub(crate) mod delete_groups;
    pub(crate) mod describe_groups;
    pub(crate) mod find_coordinator;
    pub(crate) mod group_describe;
    pub(crate) mod group_heartbeat;
    pub(crate) mod heartbeat;
    pub(crate) mod join_group;
    pub(crate) mod leave_group;
    pub(crate) mod list_groups;
    pub(crate) mod offset_commit;
    pub(crate) mod offset_delete;
    pub(crate) mod offset_fetch;
    pub(super) mod routing;
    pub(crate) mod streams_group_heartbeat;
    pub(crate) mod streams_group_topology_description_update;
    pub(crate) mod sync_group;
    pub(crate) mod txn_offset_commit;
}

pub(crate) mod records {
    pub(crate) mod delete_records;
    pub(crate) mod describe_producers;
    pub(crate) mod fetch;
    pub(crate) mod init_producer_id;
    pub(crate) mod list_offsets;
    pub(crate) mod offset_for_leader_epoch;
    pub(crate) mod produce;
}

pub(crate) mod security {
    pub(crate) mod acl_changes;
    pub(crate) mod alter_user_scram_credentials;
    pub(crate) mod create_acls;
    pub(crate) mod delegation_tokens;
    pub(crate) mod delete_acls;
    pub(crate) mod describe_acls;
    pub(crate) mod describe_user_scram_credentials;
    pub(crate) mod sasl;
}

pub(crate) mod share {
    pub(crate) mod change_offsets;
    pub(crate) mod describe_offsets;
    pub(crate) mod fetch;
    pub(crate) mod state;
    #[cfg(test)]
    mod tests;
}

pub(crate) mod telemetry {
    pub(crate) mod get_telemetry_subscriptions;
    pub(crate) mod push_telemetry;
}

pub(crate) mod topics {
    pub(crate) mod alter_partition_reassignments;
    pub(crate) mod create_partitions;
    pub(crate) mod create_topics;
    pub(crate) mod creator;
    pub(crate) mod data_flows;
    pub(crate) mod delete_topics;
    pub(crate) mod describe_topic_partitions;
    pub(crate) mod elect_leaders;
    pub(crate) mod list_partition_reassignments;
    pub(crate) mod metadata;
    mod mutation_quota;
    pub(crate) mod partition_changes;
    pub(crate) mod schedule_target;
    pub(crate) mod streams_topics;
    mod topic_proposals;
}

pub(crate) mod transactions {
    pub(crate) mod add_offsets_to_txn;
    pub(crate) mod add_partitions_to_txn;
    pub(crate) mod describe_transactions;
    pub(crate) mod end_txn;
    pub(crate) mod list_transactions;
    pub(crate) mod operation;
    mod partition_results;
    pub(crate) mod write_txn_markers;
}

use alloc::string::String;
use alloc::vec::Vec;

use access::{Access, access};
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, ShardId};
use corelog_wire::acl::{AclOperation, ResourceType};
use corelog_wire::api;
use corelog_wire::api_key::ApiKey;
use corelog_wire::connections::ConnectionList;
use corelog_wire::error_code::ErrorCode;
use delayed::{
    DelayedOperation, Gather, Gathered, ReadBudget, ReadStatus, Registrations, Routed, Status, Trigger, TryComplete,
    delayed_operations,
};
use gather::DelayedGather;
pub(crate) use request::{Attempt, Request, RequestContext, RequestError};
use response::Frame;
pub(crate) use response::ReplyTo;
pub(crate) use services::{Env, Identity, Services};
use size_limit::Contents;
use subrequest::{PerPartition, PerShard, ShardResults};

use crate::context::Context;

/// The signature of every API handler. An error closes the connection.
pub(crate) type Handler =
    fn(&mut Services, &mut Context<'_>, &RequestContext<'_>) -> Result<HandlerResult, RequestError>;

/// The result of a handler or of a completed delayed operation.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "boxing would allocate for every request")]
pub(crate) enum HandlerResult {
    /// Send this response.
    Respond(Frame),
    /// Send nothing (Produce with `acks=0`).
    NoResponse,
    /// Return these results to the origin shard.
    SubResponse(SubResponse),
    /// Pass the whole request to another shard.
    Forward(ShardId),
    /// Close the connection.
    Close(RequestError),
    /// Put the operation in the purgatory. Built by [`delayed::Wait`].
    Delay(Delayed, Registrations),
    /// Wait for earlier metadata writes, at most until the monotonic deadline.
    QueuedForMetadata(write_permit::QueuedWrite, Option<Instant>),
    /// Invoke the handler again.
    Retry(Request, Attempt),
    /// Resume when the log has capacity, ahead of later Produce requests.
    Backpressured(records::produce::SuspendedProduce),
    /// Resume when the transaction coordinator has responded to the connection's verification.
    Verifying(records::produce::SuspendedProduce),
    /// Resume when a proposed change of a topic's key partitioner may have been decided.
    AwaitingPartitioner(records::produce::SuspendedProduce),
    /// Resume when the worker thread has inspected the next batch.
    AwaitingWorker(records::produce::SuspendedProduce),
}

/// The shard on which a handler is first invoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// The connection's shard. The handler may then forward or scatter the request.
    Origin,
    MetadataShard,
}

/// An entry of the handler table. All per-API policy that the server applies belongs here.
#[derive(Debug)]
pub(crate) struct ApiSpec {
    handler: Handler,
    access: Access,
    pub(crate) routing: Routing,
    /// Selects the limit on the size of a request.
    pub(crate) contents: Contents,
    /// The request waits while unsent responses exceed the hard memory limit, or the iteration has built enough
    /// such responses.
    pub(crate) has_large_response: bool,
    /// Consecutive requests on a connection may be in flight together.
    pub(crate) is_pipelined: bool,
    /// The request needs log capacity and counts towards the produce quota.
    pub(crate) appends_records: bool,
    /// The request may wait for minutes without holding its frame, so it does not count as forwarded bytes.
    pub(crate) awaits_rebalance: bool,
}

impl ApiSpec {
    const fn new(handler: Handler, access: Access) -> Self {
        Self {
            handler,
            access,
            routing: Routing::Origin,
            contents: Contents::Partitions,
            has_large_response: false,
            is_pipelined: false,
            appends_records: false,
            awaits_rebalance: false,
        }
    }

    /// Looks up the API key at the start of a request frame.
    pub(crate) fn of_frame(frame: &[u8]) -> Option<&'static Self> {
        ApiKey::from_key(i16::from_be_bytes(*frame.first_chunk()?)).map(Self::of)
    }
}

/// Generates [`ApiSpec::of`] from entries of the form `Key => module [access], non-default fields;`.
///
/// The access column is mandatory: see [`Access`]. With `cluster`, the module must also define `deny`.
macro_rules! handlers {
    ($($key:ident => $($module:ident)::+ [$($access:tt)+] $(, $field:ident: $value:expr)*;)*) => {
        impl ApiSpec {
            pub(crate) fn of(api: ApiKey) -> &'static Self {
                match api {
                    $(ApiKey::$key => const {
                        &Self { $($field: $value,)* ..Self::new($($module)::+::handle, access!($($module)::+; $($access)+)) }
                    },)*
                }
            }
        }
    };
}

handlers! {
    AddRaftVoter => cluster::quorum_changes::add_raft_voter [cluster Alter], routing: Routing::MetadataShard;
    AlterReplicaLogDirs => cluster::alter_replica_log_dirs [cluster Alter];
    ApiVersions => cluster::api_versions [public];
    DescribeCluster => cluster::describe_cluster [Alter Cluster, Describe Cluster];
    DescribeLogDirs => cluster::describe_log_dirs [cluster Describe];
    DescribeQuorum => cluster::describe_quorum [cluster Describe], routing: Routing::MetadataShard;
    RemoveRaftVoter => cluster::quorum_changes::remove_raft_voter [cluster Alter], routing: Routing::MetadataShard;
    UnregisterBroker => cluster::unregister_broker [cluster Alter], routing: Routing::MetadataShard;
    UnregisterController => cluster::quorum_changes::unregister_controller [cluster Alter],
        routing: Routing::MetadataShard;
    UpdateFeatures => cluster::update_features [cluster Alter], routing: Routing::MetadataShard;
    AlterClientQuotas => configs::alter_client_quotas [cluster AlterConfigs], routing: Routing::MetadataShard,
        contents: Contents::Bulk;
    AlterConfigs => configs::alter_configs
        [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster, Read Topic, Write Topic, Alter Cluster,
         ClusterAction Cluster],
        routing: Routing::MetadataShard, contents: Contents::Bulk;
    DescribeClientQuotas => configs::describe_client_quotas [cluster DescribeConfigs], has_large_response: true;
    DescribeConfigs => configs::describe_configs
        [DescribeConfigs Topic, DescribeConfigs Group, DescribeConfigs Cluster], has_large_response: true,
        contents: Contents::Bulk;
    IncrementalAlterConfigs => configs::incremental_alter_configs
        [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster, Read Topic, Write Topic, Alter Cluster,
         ClusterAction Cluster],
        routing: Routing::MetadataShard, contents: Contents::Bulk;
    ListConfigResources => configs::list_config_resources [cluster DescribeConfigs], has_large_response: true;
    ConsumerGroupDescribe => groups::group_describe [Describe Group, Describe Topic], has_large_response: true,
        contents: Contents::Bulk;
    ConsumerGroupHeartbeat => groups::group_heartbeat::consumer [Read Group, Describe Topic];
    DeleteGroups => groups::delete_groups [Delete Group], contents: Contents::Bulk;
    DescribeGroups => groups::describe_groups [Describe Group], has_large_response: true, contents: Contents::Bulk;
    FindCoordinator => groups::find_coordinator [Describe Group, Describe TransactionalId, ClusterAction Cluster],
        contents: Contents::Bulk;
    Heartbeat => groups::heartbeat [Read Group];
    JoinGroup => groups::join_group [Read Group], awaits_rebalance: true, contents: Contents::Payload;
    LeaveGroup => groups::leave_group [Read Group];
    ListGroups => groups::list_groups [Describe Cluster, Describe Group], has_large_response: true;
    OffsetCommit => groups::offset_commit [Read Group, Read Topic], is_pipelined: true, contents: Contents::Offsets;
    OffsetDelete => groups::offset_delete [Delete Group, Read Topic];
    OffsetFetch => groups::offset_fetch [Describe Group, Describe Topic], has_large_response: true,
        contents: Contents::Bulk;
    ShareGroupDescribe => groups::group_describe [Describe Group, Describe Topic], has_large_response: true,
        contents: Contents::Bulk;
    ShareGroupHeartbeat => groups::group_heartbeat::share [Read Group, Describe Topic];
    StreamsGroupDescribe => groups::group_describe [Describe Group, Describe Topic], has_large_response: true,
        contents: Contents::Bulk;
    StreamsGroupHeartbeat => groups::streams_group_heartbeat
        [Read Group, Describe Topic, Create Cluster, Create Topic, Read Topic, Write Topic, Alter Cluster];
    StreamsGroupTopologyDescriptionUpdate => groups::streams_group_topology_description_update [Read Group];
    SyncGroup => groups::sync_group [Read Group], awaits_rebalance: true, contents: Contents::Payload;
    TxnOffsetCommit => groups::txn_offset_commit [Write TransactionalId, Read Group, Read Topic],
        contents: Contents::Offsets;
    DeleteRecords => records::delete_records [Delete Topic];
    DescribeProducers => records::describe_producers [Read Topic], has_large_response: true;
    Fetch => records::fetch [Read Topic, ClusterAction Cluster];
    InitProducerId => records::init_producer_id [Write TransactionalId, IdempotentWrite Cluster, Write Topic];
    ListOffsets => records::list_offsets [Describe Topic];
    OffsetForLeaderEpoch => records::offset_for_leader_epoch [ClusterAction Cluster, Describe Topic];
    Produce => records::produce [Write Topic, Write TransactionalId, ClusterAction Cluster],
        is_pipelined: true, appends_records: true;
    AlterUserScramCredentials => security::alter_user_scram_credentials [cluster Alter],
        routing: Routing::MetadataShard, contents: Contents::Bulk;
    CreateAcls => security::create_acls [cluster Alter], routing: Routing::MetadataShard, contents: Contents::Bulk;
    DeleteAcls => security::delete_acls [cluster Alter], routing: Routing::MetadataShard, contents: Contents::Bulk;
    DescribeAcls => security::describe_acls [cluster Describe], has_large_response: true;
    DescribeUserScramCredentials => security::describe_user_scram_credentials [cluster Describe],
        has_large_response: true, contents: Contents::Bulk;
    CreateDelegationToken => security::delegation_tokens [CreateTokens User], routing: Routing::MetadataShard;
    DescribeDelegationToken => security::delegation_tokens::describe [Describe DelegationToken, DescribeTokens User],
        has_large_response: true;
    ExpireDelegationToken => security::delegation_tokens [public], routing: Routing::MetadataShard;
    RenewDelegationToken => security::delegation_tokens [public], routing: Routing::MetadataShard;
    SaslAuthenticate => security::sasl [public];
    SaslHandshake => security::sasl [public];
    AlterShareGroupOffsets => share::change_offsets::alter [Read Group, Read Topic];
    DeleteShareGroupOffsets => share::change_offsets::delete [Delete Group, Read Topic];
    DeleteShareGroupState => share::state::delete [ClusterAction Cluster];
    DescribeShareGroupOffsets => share::describe_offsets [Describe Group, Describe Topic], has_large_response: true,
        contents: Contents::Bulk;
    InitializeShareGroupState => share::state::initialize [ClusterAction Cluster];
    ReadShareGroupState => share::state::read [ClusterAction Cluster], has_large_response: true;
    ReadShareGroupStateSummary => share::state::summary [ClusterAction Cluster];
    ShareAcknowledge => share::fetch::acknowledge [Read Group, Read Topic], contents: Contents::Payload;
    ShareFetch => share::fetch [Read Group, Read Topic], contents: Contents::Payload;
    WriteShareGroupState => share::state::write [ClusterAction Cluster], contents: Contents::Bulk;
    GetTelemetrySubscriptions => telemetry::get_telemetry_subscriptions [public];
    PushTelemetry => telemetry::push_telemetry [public], contents: Contents::Payload;
    AlterPartitionReassignments => topics::alter_partition_reassignments [cluster Alter],
        routing: Routing::MetadataShard, contents: Contents::Bulk;
    CreatePartitions => topics::create_partitions [Alter Topic], routing: Routing::MetadataShard,
        contents: Contents::Bulk;
    CreateTopics => topics::create_topics
        [Create Cluster, Create Topic, DescribeConfigs Topic, Read Topic, Write Topic, Alter Cluster],
        routing: Routing::MetadataShard, contents: Contents::Bulk;
    DeleteTopics => topics::delete_topics [Delete Cluster, Delete Topic, Describe Topic],
        routing: Routing::MetadataShard;
    DescribeTopicPartitions => topics::describe_topic_partitions [Describe Topic];
    ElectLeaders => topics::elect_leaders [cluster Alter], routing: Routing::MetadataShard;
    ListPartitionReassignments => topics::list_partition_reassignments [cluster Describe], has_large_response: true;
    Metadata => topics::metadata [Describe Topic, Create Cluster, Create Topic], has_large_response: true;
    AddOffsetsToTxn => transactions::add_offsets_to_txn [Write TransactionalId, Read Group];
    AddPartitionsToTxn => transactions::add_partitions_to_txn
        [Write TransactionalId, Write Topic, ClusterAction Cluster];
    DescribeTransactions => transactions::describe_transactions [Describe TransactionalId, Describe Topic],
        has_large_response: true, contents: Contents::Bulk;
    EndTxn => transactions::end_txn [Write TransactionalId];
    ListTransactions => transactions::list_transactions [Describe TransactionalId], has_large_response: true;
    WriteTxnMarkers => transactions::write_txn_markers [Alter Cluster, ClusterAction Cluster],
        contents: Contents::Bulk;
}

delayed_operations! {
    Forwarded(delayed::Forwarded): [] gathers Frame;
    Offloaded(offload::Offloaded): [Expired];
    QueuedWrite(write_permit::QueuedWrite): [Expired];
    Proposals(proposals::DelayedProposals): [ProposalResult, Expired];
    StableOffsets(groups::offset_fetch::DelayedStableOffsets): [Expired, GroupWritten];
    ListConnections(DelayedGather<PerShard<ConnectionList>>): [] gathers ConnectionList;
    DescribeLogDirs(DelayedGather<PerShard<cluster::describe_log_dirs::PartitionsByTopic>>): []
        gathers cluster::describe_log_dirs::PartitionsByTopic;
    AlterReplicaLogDirs(DelayedGather<PerShard<cluster::alter_replica_log_dirs::MoveResults>>): []
        gathers cluster::alter_replica_log_dirs::MoveResults;
    TlsCheck(configs::config_changes::tls_check::DelayedTlsCheck): [TlsChecked];
    DeleteGroups(groups::delete_groups::DelayedDeleteGroups): [Expired, GroupWritten]
        gathers Vec<(usize, (String, ErrorCode))>;
    DescribeGroups(DelayedGather<ShardResults<groups::describe_groups::GroupDescription>>): []
        gathers Vec<(usize, groups::describe_groups::GroupDescription)>;
    GroupDescribe(DelayedGather<ShardResults<groups::group_describe::Described>>): []
        gathers Vec<(usize, groups::group_describe::Described)>;
    GroupHeartbeat(groups::group_heartbeat::DelayedGroupHeartbeat): [Expired, GroupWritten];
    JoinGroup(groups::join_group::DelayedJoinGroup): [GroupJoined];
    ListGroups(DelayedGather<PerShard<groups::list_groups::Listing>>): []
        gathers groups::list_groups::Listing;
    OffsetCommit(groups::offset_commit::DelayedOffsetCommit): [Expired, GroupWritten];
    OffsetDelete(groups::offset_delete::DelayedOffsetDelete): [Expired, GroupWritten];
    OffsetFetch(DelayedGather<ShardResults<groups::offset_fetch::GroupOffsets>>): []
        gathers Vec<(usize, groups::offset_fetch::GroupOffsets)>;
    StreamsHeartbeat(groups::streams_group_heartbeat::DelayedStreamsHeartbeat): [Expired, GroupWritten];
    SyncGroup(groups::sync_group::DelayedSyncGroup): [GroupSynced];
    DeleteRecords(records::delete_records::DelayedDeleteRecords): [Expired, Interrupted, NewRecords]
        gathers Vec<(usize, api::delete_records::DeleteRecordsPartitionResult)>;
    DescribeProducers(DelayedGather<PerPartition<records::describe_producers::PartitionProducers>>): []
        gathers Vec<(usize, records::describe_producers::PartitionProducers)>;
    Fetch(records::fetch::DelayedFetch):
        [Expired, Interrupted, PartitionChanged, PartitionActivated, ReadDone, RemoteReading, RemoteBlocked,
            OriginHasRecords]
        gathers Vec<records::fetch::sub_fetch::SubFetched>;
    InitProducerId(records::init_producer_id::DelayedInitProducerId): [ProposalResult];
    ListOffsets(records::list_offsets::DelayedListOffsets): [LookupDone, CallReturned, Expired]
        gathers Vec<(usize, api::list_offsets::ListOffsetsPartitionResponse)>;
    OffsetForLeaderEpoch(DelayedGather<PerPartition<api::offset_for_leader_epoch::EpochEndOffset>>): []
        gathers Vec<(usize, api::offset_for_leader_epoch::EpochEndOffset)>;
    Produce(records::produce::DelayedProduce): [Acknowledged, Expired, Interrupted, NewRecords]
        gathers Vec<(usize, records::produce::PartitionResult)>;
    DescribeShareOffsets(share::describe_offsets::DelayedDescribeShareOffsets): [CallReturned]
        gathers Vec<(usize, share::describe_offsets::GroupOffsets)>;
    ShareFetch(share::fetch::DelayedShareFetch): [Expired, Interrupted, ShareReplied];
    ShareOffsetChange(share::change_offsets::DelayedShareOffsetChange): [GroupWritten];
    ShareState(share::state::DelayedShareState): [CallReturned];
    AddPartitions(transactions::add_partitions_to_txn::DelayedAddPartitions): [CallCompleted];
    DescribeTransactions(DelayedGather<ShardResults<transactions::describe_transactions::Description>>): []
        gathers Vec<(usize, transactions::describe_transactions::Description)>;
    ListTransactions(DelayedGather<PerShard<transactions::list_transactions::Listing>>): []
        gathers transactions::list_transactions::Listing;
    TransactionOperation(transactions::operation::DelayedTransactionOperation): [Expired, TransactionChanged];
    WriteTxnMarkers(transactions::write_txn_markers::DelayedWriteTxnMarkers): [CallCompleted];
}

/// Converts a client's timeout into a monotonic deadline, clamping it to `0..=WAIT_MS_MAX`.
pub(crate) fn deadline(now: Instant, wait_ms: i64) -> Instant {
    let wait_ms = u64::try_from(wait_ms).unwrap_or(0).min(limits::WAIT_MS_MAX);
    now.saturating_add(Micros::from_millis(wait_ms))
}

/// The key, minimum version and maximum version that a broker listener of Kafka 4.4.0 advertises by default. Tests expect
/// the same of Corelog.
#[cfg(test)]
#[rustfmt::skip]
pub(crate) const EXPECTED_VERSIONS: &[(i16, i16, i16)] = &[
    (0, 0, 13), (1, 4, 18), (2, 1, 11), (3, 0, 13), (8, 2, 10), (9, 1, 10), (10, 0, 6), (11, 0, 9), (12, 0, 4),
    (13, 0, 5), (14, 0, 5), (15, 0, 6), (16, 0, 5), (17, 0, 1), (18, 0, 5), (19, 2, 7), (20, 1, 6), (21, 0, 2),
    (22, 0, 5), (23, 2, 4), (24, 0, 5), (25, 0, 4), (26, 0, 5), (27, 1, 2), (28, 0, 6), (29, 1, 3), (30, 1, 3),
    (31, 1, 3), (32, 1, 4), (33, 0, 2), (34, 1, 2), (35, 1, 5), (36, 0, 2), (37, 0, 3), (38, 1, 3), (39, 1, 2),
    (40, 1, 2), (41, 1, 3), (42, 0, 3), (43, 0, 2), (44, 0, 1), (45, 0, 1), (46, 0, 0), (47, 0, 0), (48, 0, 1),
    (49, 0, 1), (50, 0, 0), (51, 0, 0), (55, 0, 2), (57, 0, 2), (60, 0, 2), (61, 0, 0), (64, 0, 0), (65, 0, 0),
    (66, 0, 2), (68, 0, 1), (69, 0, 1), (74, 0, 1), (75, 0, 0), (76, 1, 1), (77, 1, 1), (78, 1, 2), (79, 1, 2),
    (80, 0, 1), (81, 0, 0), (83, 0, 0), (84, 0, 0), (85, 0, 1), (86, 0, 0), (87, 0, 1), (88, 0, 1), (89, 0, 1),
    (90, 0, 1), (91, 0, 0), (92, 0, 0), (93, 0, 0), (94, 0, 0),
];
