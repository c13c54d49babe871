//! Request and response schemas, one module per API.
//!
//! Field and struct names are Kafka's. `wire/README.md` says how to add one.

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod add_raft_voter;
pub mod alter_client_quotas;
pub mod alter_configs;
pub mod alter_partition_reassignments;
pub mod alter_replica_log_dirs;
pub mod alter_share_group_offsets;
pub mod alter_user_scram_credentials;
pub mod api_versions;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod create_acls;
pub mod create_delegation_token;
pub mod create_partitions;
pub mod create_topics;
pub mod delete_acls;
pub mod delete_groups;
pub mod delete_records;
pub mod delete_share_group_offsets;
pub mod delete_share_group_state;
pub mod delete_topics;
pub mod describe_acls;
pub mod describe_client_quotas;
pub mod describe_cluster;
pub mod describe_configs;
pub mod describe_delegation_token;
pub mod describe_groups;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod describe_quorum;
pub mod describe_share_group_offsets;
pub mod describe_topic_partitions;
pub mod describe_transactions;
pub mod describe_user_scram_credentials;
pub mod elect_leaders;
pub mod end_txn;
pub mod expire_delegation_token;
pub mod fetch;
pub mod find_coordinator;
pub mod get_telemetry_subscriptions;
pub mod heartbeat;
pub mod incremental_alter_configs;
pub mod init_producer_id;
pub mod initialize_share_group_state;
pub mod join_group;
pub mod leave_group;
pub mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
pub mod list_partition_reassignments;
pub mod list_transactions;
pub mod metadata;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod offset_for_leader_epoch;
pub mod produce;
pub mod push_telemetry;
pub mod read_share_group_state;
pub mod read_share_group_state_summary;
pub mod remove_raft_voter;
pub mod renew_delegation_token;
pub mod sasl_authenticate;
pub mod sasl_handshake;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod share_group_describe;
pub mod share_group_heartbeat;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod streams_group_topology_description_update;
pub mod sync_group;
pub mod txn_offset_commit;
pub mod unregister_broker;
pub mod unregister_controller;
pub mod update_features;
pub mod write_share_group_state;
pub mod write_txn_markers;

/// Passes the table of APIs to the macro `$callback`.
///
/// Each entry gives the key and versions, then the module and its message types. Entries are ordered by key.
#[macro_export]
macro_rules! api_table {
    ($callback:ident) => {
        $callback! {
            /// Appends record batches to partitions.
            Produce = 0, versions 3-13, advertised from 0, flexible 9+;
                produce ProduceRequest ProduceResponse;
            /// Reads record batches from partitions.
            Fetch = 1, versions 4-18, advertised from 4, flexible 12+;
                fetch FetchRequest FetchResponse;
            /// Finds offsets by timestamp.
            ListOffsets = 2, versions 1-11, advertised from 1, flexible 6+;
                list_offsets ListOffsetsRequest ListOffsetsResponse;
            /// Describes brokers, topics and partitions.
            Metadata = 3, versions 0-13, advertised from 0, flexible 9+;
                metadata MetadataRequest MetadataResponse;
            /// Commits a group's offsets.
            OffsetCommit = 8, versions 2-10, advertised from 2, flexible 8+;
                offset_commit OffsetCommitRequest OffsetCommitResponse;
            /// Fetches committed offsets.
            OffsetFetch = 9, versions 1-10, advertised from 1, flexible 6+;
                offset_fetch OffsetFetchRequest OffsetFetchResponse;
            /// Finds the brokers that coordinate groups, transactions or share partitions.
            FindCoordinator = 10, versions 0-6, advertised from 0, flexible 3+;
                find_coordinator FindCoordinatorRequest FindCoordinatorResponse;
            /// Joins a group.
            JoinGroup = 11, versions 0-9, advertised from 0, flexible 6+;
                join_group JoinGroupRequest JoinGroupResponse;
            /// Keeps a group member's session alive.
            Heartbeat = 12, versions 0-4, advertised from 0, flexible 4+;
                heartbeat HeartbeatRequest HeartbeatResponse;
            /// Removes members from a group.
            LeaveGroup = 13, versions 0-5, advertised from 0, flexible 4+;
                leave_group LeaveGroupRequest LeaveGroupResponse;
            /// Distributes the leader's assignment to group members.
            SyncGroup = 14, versions 0-5, advertised from 0, flexible 4+;
                sync_group SyncGroupRequest SyncGroupResponse;
            /// Describes groups and their members.
            DescribeGroups = 15, versions 0-6, advertised from 0, flexible 5+;
                describe_groups DescribeGroupsRequest DescribeGroupsResponse;
            /// Lists the groups that a broker coordinates.
            ListGroups = 16, versions 0-5, advertised from 0, flexible 3+;
                list_groups ListGroupsRequest ListGroupsResponse;
            /// Selects a SASL mechanism.
            SaslHandshake = 17, versions 0-1, advertised from 0, flexible none;
                sasl_handshake SaslHandshakeRequest SaslHandshakeResponse;
            /// Lists the supported APIs and versions.
            ApiVersions = 18, versions 0-5, advertised from 0, flexible 3+;
                api_versions ApiVersionsRequest ApiVersionsResponse;
            /// Creates topics.
            CreateTopics = 19, versions 2-7, advertised from 2, flexible 5+;
                create_topics CreateTopicsRequest CreateTopicsResponse;
            /// Deletes topics.
            DeleteTopics = 20, versions 1-6, advertised from 1, flexible 4+;
                delete_topics DeleteTopicsRequest DeleteTopicsResponse;
            /// Advances log start offsets.
            DeleteRecords = 21, versions 0-2, advertised from 0, flexible 2+;
                delete_records DeleteRecordsRequest DeleteRecordsResponse;
            /// Gives a producer its id and epoch. Version 6 (KIP-939) is not stable in Kafka 4.4 and not advertised there.
            InitProducerId = 22, versions 0-5, advertised from 0, flexible 2+;
                init_producer_id InitProducerIdRequest InitProducerIdResponse;
            /// Finds the end offsets of leader epochs.
            OffsetForLeaderEpoch = 23, versions 2-4, advertised from 2, flexible 4+;
                offset_for_leader_epoch OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
            /// Adds partitions to a transaction.
            AddPartitionsToTxn = 24, versions 0-5, advertised from 0, flexible 3+;
                add_partitions_to_txn AddPartitionsToTxnRequest AddPartitionsToTxnResponse;
            /// Adds a group's offsets partition to a transaction.
            AddOffsetsToTxn = 25, versions 0-4, advertised from 0, flexible 3+;
                add_offsets_to_txn AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
            /// Commits or aborts a transaction.
            EndTxn = 26, versions 0-5, advertised from 0, flexible 3+;
                end_txn EndTxnRequest EndTxnResponse;
            /// Appends transaction markers to partitions.
            WriteTxnMarkers = 27, versions 1-2, advertised from 1, flexible 1+;
                write_txn_markers WriteTxnMarkersRequest WriteTxnMarkersResponse;
            /// Commits a group's offsets in a transaction.
            TxnOffsetCommit = 28, versions 0-6, advertised from 0, flexible 3+;
                txn_offset_commit TxnOffsetCommitRequest TxnOffsetCommitResponse;
            /// Describes ACLs.
            DescribeAcls = 29, versions 1-3, advertised from 1, flexible 2+;
                describe_acls DescribeAclsRequest DescribeAclsResponse;
            /// Creates ACLs.
            CreateAcls = 30, versions 1-3, advertised from 1, flexible 2+;
                create_acls CreateAclsRequest CreateAclsResponse;
            /// Deletes ACLs.
            DeleteAcls = 31, versions 1-3, advertised from 1, flexible 2+;
                delete_acls DeleteAclsRequest DeleteAclsResponse;
            /// Describes configs and their sources.
            DescribeConfigs = 32, versions 1-4, advertised from 1, flexible 4+;
                describe_configs DescribeConfigsRequest DescribeConfigsResponse;
            /// Replaces all configs of a resource.
            AlterConfigs = 33, versions 0-2, advertised from 0, flexible 2+;
                alter_configs AlterConfigsRequest AlterConfigsResponse;
            /// Moves replicas between the log directories of a broker.
            AlterReplicaLogDirs = 34, versions 1-2, advertised from 1, flexible 2+;
                alter_replica_log_dirs AlterReplicaLogDirsRequest AlterReplicaLogDirsResponse;
            /// Describes log directories and the replicas in them.
            DescribeLogDirs = 35, versions 1-5, advertised from 1, flexible 2+;
                describe_log_dirs DescribeLogDirsRequest DescribeLogDirsResponse;
            /// Exchanges SASL messages.
            SaslAuthenticate = 36, versions 0-2, advertised from 0, flexible 2+;
                sasl_authenticate SaslAuthenticateRequest SaslAuthenticateResponse;
            /// Adds partitions to topics.
            CreatePartitions = 37, versions 0-3, advertised from 0, flexible 2+;
                create_partitions CreatePartitionsRequest CreatePartitionsResponse;
            /// Issues a delegation token.
            CreateDelegationToken = 38, versions 1-3, advertised from 1, flexible 2+;
                create_delegation_token CreateDelegationTokenRequest CreateDelegationTokenResponse;
            /// Renews a delegation token.
            RenewDelegationToken = 39, versions 1-2, advertised from 1, flexible 2+;
                renew_delegation_token RenewDelegationTokenRequest RenewDelegationTokenResponse;
            /// Changes the expiry of a delegation token.
            ExpireDelegationToken = 40, versions 1-2, advertised from 1, flexible 2+;
                expire_delegation_token ExpireDelegationTokenRequest ExpireDelegationTokenResponse;
            /// Describes delegation tokens.
            DescribeDelegationToken = 41, versions 1-3, advertised from 1, flexible 2+;
                describe_delegation_token DescribeDelegationTokenRequest DescribeDelegationTokenResponse;
            /// Deletes groups without members.
            DeleteGroups = 42, versions 0-3, advertised from 0, flexible 2+;
                delete_groups DeleteGroupsRequest DeleteGroupsResponse;
            /// Elects leaders of partitions.
            ElectLeaders = 43, versions 0-2, advertised from 0, flexible 2+;
                elect_leaders ElectLeadersRequest ElectLeadersResponse;
            /// Alters individual configs.
            IncrementalAlterConfigs = 44, versions 0-1, advertised from 0, flexible 1+;
                incremental_alter_configs IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse;
            /// Starts or cancels partition reassignments.
            AlterPartitionReassignments = 45, versions 0-1, advertised from 0, flexible 0+;
                alter_partition_reassignments AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse;
            /// Lists ongoing partition reassignments.
            ListPartitionReassignments = 46, versions 0-0, advertised from 0, flexible 0+;
                list_partition_reassignments ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse;
            /// Deletes committed offsets.
            OffsetDelete = 47, versions 0-0, advertised from 0, flexible none;
                offset_delete OffsetDeleteRequest OffsetDeleteResponse;
            /// Describes the quotas of clients.
            DescribeClientQuotas = 48, versions 0-1, advertised from 0, flexible 1+;
                describe_client_quotas DescribeClientQuotasRequest DescribeClientQuotasResponse;
            /// Changes the quotas of clients.
            AlterClientQuotas = 49, versions 0-1, advertised from 0, flexible 1+;
                alter_client_quotas AlterClientQuotasRequest AlterClientQuotasResponse;
            /// Describes SCRAM credentials.
            DescribeUserScramCredentials = 50, versions 0-0, advertised from 0, flexible 0+;
                describe_user_scram_credentials DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse;
            /// Changes SCRAM credentials.
            AlterUserScramCredentials = 51, versions 0-0, advertised from 0, flexible 0+;
                alter_user_scram_credentials AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse;
            /// Describes the metadata quorum.
            DescribeQuorum = 55, versions 0-2, advertised from 0, flexible 0+;
                describe_quorum DescribeQuorumRequest DescribeQuorumResponse;
            /// Changes the levels of features.
            UpdateFeatures = 57, versions 0-2, advertised from 0, flexible 0+;
                update_features UpdateFeaturesRequest UpdateFeaturesResponse;
            /// Describes the cluster.
            DescribeCluster = 60, versions 0-2, advertised from 0, flexible 0+;
                describe_cluster DescribeClusterRequest DescribeClusterResponse;
            /// Describes the active producers of partitions.
            DescribeProducers = 61, versions 0-0, advertised from 0, flexible 0+;
                describe_producers DescribeProducersRequest DescribeProducersResponse;
            /// Removes a broker's registration.
            UnregisterBroker = 64, versions 0-0, advertised from 0, flexible 0+;
                unregister_broker UnregisterBrokerRequest UnregisterBrokerResponse;
            /// Describes transactional producers.
            DescribeTransactions = 65, versions 0-0, advertised from 0, flexible 0+;
                describe_transactions DescribeTransactionsRequest DescribeTransactionsResponse;
            /// Lists transactional producers.
            ListTransactions = 66, versions 0-2, advertised from 0, flexible 0+;
                list_transactions ListTransactionsRequest ListTransactionsResponse;
            /// Joins, stays in or leaves a group of the consumer protocol.
            ConsumerGroupHeartbeat = 68, versions 0-1, advertised from 0, flexible 0+;
                consumer_group_heartbeat ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
            /// Describes groups of the consumer protocol.
            ConsumerGroupDescribe = 69, versions 0-1, advertised from 0, flexible 0+;
                consumer_group_describe ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
            /// Returns a client's metrics subscription.
            GetTelemetrySubscriptions = 71, versions 0-0, advertised from 0, flexible 0+;
                get_telemetry_subscriptions GetTelemetrySubscriptionsRequest GetTelemetrySubscriptionsResponse;
            /// Pushes client metrics.
            PushTelemetry = 72, versions 0-0, advertised from 0, flexible 0+;
                push_telemetry PushTelemetryRequest PushTelemetryResponse;
            /// Lists config resources.
            ListConfigResources = 74, versions 0-1, advertised from 0, flexible 0+;
                list_config_resources ListConfigResourcesRequest ListConfigResourcesResponse;
            /// Describes topics and partitions, a page at a time.
            DescribeTopicPartitions = 75, versions 0-0, advertised from 0, flexible 0+;
                describe_topic_partitions DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse;
            /// Joins, stays in or leaves a share group.
            ShareGroupHeartbeat = 76, versions 1-1, advertised from 1, flexible 0+;
                share_group_heartbeat ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse;
            /// Describes share groups.
            ShareGroupDescribe = 77, versions 1-1, advertised from 1, flexible 0+;
                share_group_describe ShareGroupDescribeRequest ShareGroupDescribeResponse;
            /// Acquires records for a member of a share group, and acknowledges earlier ones.
            ShareFetch = 78, versions 1-2, advertised from 1, flexible 0+;
                share_fetch ShareFetchRequest ShareFetchResponse;
            /// Acknowledges acquired records.
            ShareAcknowledge = 79, versions 1-2, advertised from 1, flexible 0+;
                share_acknowledge ShareAcknowledgeRequest ShareAcknowledgeResponse;
            /// Adds a voter to the metadata quorum.
            AddRaftVoter = 80, versions 0-1, advertised from 0, flexible 0+;
                add_raft_voter AddRaftVoterRequest AddRaftVoterResponse;
            /// Removes a voter from the metadata quorum.
            RemoveRaftVoter = 81, versions 0-0, advertised from 0, flexible 0+;
                remove_raft_voter RemoveRaftVoterRequest RemoveRaftVoterResponse;
            /// Creates or resets the state of share partitions.
            InitializeShareGroupState = 83, versions 0-0, advertised from 0, flexible 0+;
                initialize_share_group_state InitializeShareGroupStateRequest InitializeShareGroupStateResponse;
            /// Reads the state of share partitions and fences earlier leaders.
            ReadShareGroupState = 84, versions 0-0, advertised from 0, flexible 0+;
                read_share_group_state ReadShareGroupStateRequest ReadShareGroupStateResponse;
            /// Updates the state of share partitions.
            WriteShareGroupState = 85, versions 0-1, advertised from 0, flexible 0+;
                write_share_group_state WriteShareGroupStateRequest WriteShareGroupStateResponse;
            /// Deletes the state of share partitions.
            DeleteShareGroupState = 86, versions 0-0, advertised from 0, flexible 0+;
                delete_share_group_state DeleteShareGroupStateRequest DeleteShareGroupStateResponse;
            /// Reads the start offsets of share partitions.
            ReadShareGroupStateSummary = 87, versions 0-1, advertised from 0, flexible 0+;
                read_share_group_state_summary ReadShareGroupStateSummaryRequest ReadShareGroupStateSummaryResponse;
            /// Joins, stays in or leaves a streams group.
            StreamsGroupHeartbeat = 88, versions 0-1, advertised from 0, flexible 0+;
                streams_group_heartbeat StreamsGroupHeartbeatRequest StreamsGroupHeartbeatResponse;
            /// Describes streams groups.
            StreamsGroupDescribe = 89, versions 0-1, advertised from 0, flexible 0+;
                streams_group_describe StreamsGroupDescribeRequest StreamsGroupDescribeResponse;
            /// Describes the start offsets of share groups.
            DescribeShareGroupOffsets = 90, versions 0-1, advertised from 0, flexible 0+;
                describe_share_group_offsets DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse;
            /// Sets the start offsets of an empty share group.
            AlterShareGroupOffsets = 91, versions 0-0, advertised from 0, flexible 0+;
                alter_share_group_offsets AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse;
            /// Deletes an empty share group's state for topics.
            DeleteShareGroupOffsets = 92, versions 0-0, advertised from 0, flexible 0+;
                delete_share_group_offsets DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse;
            /// Stores the description of a streams group's topology.
            StreamsGroupTopologyDescriptionUpdate = 93, versions 0-0, advertised from 0, flexible 0+;
                streams_group_topology_description_update StreamsGroupTopologyDescriptionUpdateRequest
                StreamsGroupTopologyDescriptionUpdateResponse;
            /// Removes a controller's registration.
            UnregisterController = 94, versions 0-0, advertised from 0, flexible 0+;
                unregister_controller UnregisterControllerRequest UnregisterControllerResponse;
        }
    };
}
