//! StreamsGroupHeartbeat: joins, stays in or leaves a streams group (KIP-1071).
//!
//! - v1: 64-bit recovery lag, topology descriptions (KIP-1331) and the status [`MISSING_CLIENT_TAGS`].

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Status: the member's topology epoch is below the group's.
pub const STALE_TOPOLOGY: i8 = 0;
/// Status: source topics do not exist.
pub const MISSING_SOURCE_TOPICS: i8 = 1;
/// Status: partition counts do not fit the topology.
pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
/// Status: changelog or repartition topics do not exist yet.
pub const MISSING_INTERNAL_TOPICS: i8 = 3;
/// Status: a member has asked all members to shut down.
pub const SHUTDOWN_APPLICATION: i8 = 4;
/// Status: the next target assignment has not been computed yet.
pub const ASSIGNMENT_DELAYED: i8 = 5;
/// Status: the member lacks tags over which standby tasks are spread. Since version 1.
pub const MISSING_CLIENT_TAGS: i8 = 6;

request!(StreamsGroupHeartbeat: StreamsGroupHeartbeatRequest<'a> => StreamsGroupHeartbeatResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The StreamsGroupHeartbeat request body. A null field is unchanged since the previous heartbeat.
    pub struct StreamsGroupHeartbeatRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member id, which the client generates.
        member_id: &'a str [0+],
        /// The member's epoch, or a special value as in [ConsumerGroupHeartbeat](super::consumer_group_heartbeat).
        member_epoch: i32 [0+],
        /// The last endpoint information epoch that the member received.
        endpoint_information_epoch: i32 [0+],
        /// The instance id of a static member.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The member's rack.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The time in milliseconds that the member may take to revoke tasks, or -1 if unchanged.
        rebalance_timeout_ms: i32 [0+, default -1],
        /// The application's topology. Set only when joining.
        topology: Option<Topology<'a>> [0+, nullable 0+],
        /// The active tasks that the member owns.
        active_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// The standby tasks that the member owns.
        standby_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// The warm-up tasks that the member owns.
        warmup_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// Identifies the process. Its members share a state directory.
        process_id: Option<&'a str> [0+, nullable 0+],
        /// The address for interactive queries.
        user_endpoint: Option<Endpoint<'a>> [0+, nullable 0+],
        /// The tags for rack-aware assignment.
        client_tags: Option<Array<'a, KeyValue<'a>>> [0+, nullable 0+],
        /// The sums of the changelog offsets that local state has reached.
        task_offsets: Option<Array<'a, TaskOffset<'a>>> [0+, nullable 0+],
        /// The sums of the changelogs' end offsets.
        task_end_offsets: Option<Array<'a, TaskOffset<'a>>> [0+, nullable 0+],
        /// Whether all members should shut down.
        shutdown_application: bool [0+],
    }

    /// The topics of an application.
    pub struct Topology<'a> {
        /// The version of the topology.
        epoch: i32 [0+],
        /// The subtopologies.
        subtopologies: Array<'a, Subtopology<'a>> [0+],
    }

    /// A part of a topology that has one task per input partition index.
    pub struct Subtopology<'a> {
        /// Unique within the topology.
        subtopology_id: &'a str [0+],
        /// The external topics that it reads.
        source_topics: Array<'a, &'a str> [0+],
        /// Regular expressions for further source topics.
        source_topic_regex: Array<'a, &'a str> [0+],
        /// The changelogs of its state stores.
        state_changelog_topics: Array<'a, TopicInfo<'a>> [0+],
        /// The repartition topics that it writes.
        repartition_sink_topics: Array<'a, &'a str> [0+],
        /// The repartition topics that it reads.
        repartition_source_topics: Array<'a, TopicInfo<'a>> [0+],
        /// The sets of inputs that need equal partition counts.
        copartition_groups: Array<'a, CopartitionGroup<'a>> [0+],
    }

    /// Inputs that need equal partition counts, as indexes into the [`Subtopology`] fields of the same names.
    pub struct CopartitionGroup<'a> {
        /// External topics.
        source_topics: Array<'a, i16> [0+],
        /// Regular expressions.
        source_topic_regex: Array<'a, i16> [0+],
        /// Repartition topics.
        repartition_source_topics: Array<'a, i16> [0+],
    }

    /// An internal topic.
    pub struct TopicInfo<'a> {
        /// The name.
        name: &'a str [0+],
        /// The partition count, or 0 to derive it from the topology.
        partitions: i32 [0+],
        /// The replication factor, or 0 for the broker's default.
        replication_factor: i16 [0+],
        /// The topic configs.
        topic_configs: Array<'a, KeyValue<'a>> [0+],
    }

    /// A config or tag.
    pub struct KeyValue<'a> {
        /// The key.
        key: &'a str [0+],
        /// The value.
        value: &'a str [0+],
    }

    /// A network address.
    pub struct Endpoint<'a> {
        /// The host.
        host: &'a str [0+],
        /// The port.
        port: u16 [0+],
    }

    /// A changelog position of a task.
    pub struct TaskOffset<'a> {
        /// The subtopology.
        subtopology_id: &'a str [0+],
        /// The partition index.
        partition: i32 [0+],
        /// The sum over the task's changelogs.
        offset: i64 [0+],
    }

    /// Tasks of a subtopology.
    pub struct TaskIds<'a> {
        /// The subtopology.
        subtopology_id: &'a str [0+],
        /// The partition indexes.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The StreamsGroupHeartbeat response body.
    pub struct StreamsGroupHeartbeatResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The member id; empty on error.
        member_id: &'a str [0+],
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The time until the next heartbeat in milliseconds.
        heartbeat_interval_ms: i32 [0+],
        /// Always 0.
        acceptable_recovery_lag_legacy: i32 [0],
        /// The interval in milliseconds at which the member reports task offsets.
        task_offset_interval_ms: i32 [0+],
        /// The lag in records up to which a task's state counts as caught up, or -1.
        acceptable_recovery_lag: i64 [1+, default -1, ignorable],
        /// The conditions that currently apply.
        status: Option<Array<'a, Status<'a>>> [0+, nullable 0+],
        /// The assigned active tasks, or null if the assignment is unchanged.
        active_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// The assigned standby tasks, or null if the assignment is unchanged.
        standby_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// The assigned warm-up tasks, or null if the assignment is unchanged.
        warmup_tasks: Option<Array<'a, TaskIds<'a>>> [0+, nullable 0+],
        /// Whether the member should send a description of its topology.
        topology_description_required: bool [1+],
        /// Identifies the current value of `partitions_by_user_endpoint`.
        endpoint_information_epoch: i32 [0+],
        /// An entry for each member that has an endpoint, or null if the member has the current ones.
        partitions_by_user_endpoint: Option<Array<'a, EndpointToPartitions<'a>>> [0+, nullable 0+],
    }

    /// A condition of the group or member.
    pub struct Status<'a> {
        /// One of this module's constants.
        status_code: i8 [0+],
        /// The explanation.
        status_detail: &'a str [0+],
    }

    /// The input partitions of a member's tasks.
    pub struct EndpointToPartitions<'a> {
        /// The member's address for interactive queries.
        user_endpoint: Endpoint<'a> [0+],
        /// Those of active tasks.
        active_partitions: Array<'a, TopicPartition<'a>> [0+],
        /// Those of standby and warm-up tasks.
        standby_partitions: Array<'a, TopicPartition<'a>> [0+],
    }

    /// Partitions of a topic.
    pub struct TopicPartition<'a> {
        /// The topic.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}
