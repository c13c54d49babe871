//! Admin requests for topics, configs and the cluster.
//!
//! Each operation is a pair of pure functions: one builds a [`Call`], the other decodes the [`Response`] into owned
//! values or returns a [`DecodeError`] if it is malformed.

use std::sync::Arc;

use corelog_wire::api::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic};
use corelog_wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use corelog_wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};
use corelog_wire::api::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api::describe_configs::{
    self, DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
};
use corelog_wire::api::describe_log_dirs::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult, VOLUME_BYTES_UNKNOWN,
};
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::ids::TopicId;

use crate::address::Address;
use crate::call::{Call, Target};
use crate::connection::Response;

/// First DeleteTopics version that uses `topics` instead of `topic_names`.
const DELETE_TOPIC_STATES_VERSION: i16 = 6;

/// Broker-side timeout of mutating requests.
pub(crate) const OPERATION_TIMEOUT_MS: i32 = 30_000;

/// An error code and message returned by the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    /// The error code.
    pub error: ErrorCode,
    /// The broker's error message.
    pub message: Option<String>,
}

impl ApiError {
    pub(crate) fn read(error: ErrorCode, message: Option<&str>) -> Result<(), Self> {
        if error.is_none() { Ok(()) } else { Err(Self { error, message: message.map(str::to_owned) }) }
    }
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.message.as_deref().map(|message| message.trim().trim_end_matches('.')) {
            Some(message) if !message.is_empty() => write!(f, "{message} ({})", self.error),
            _ => self.error.fmt(f),
        }
    }
}

impl std::error::Error for ApiError {}

/// The result for one topic or group of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Topic name or group id.
    pub name: String,
    /// Success, or the broker's error.
    pub result: Result<(), ApiError>,
}

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic {
    /// Topic name.
    pub name: String,
    /// Partition count, or `None` for the broker default.
    pub partitions: Option<i32>,
    /// Replication factor, or `None` for the broker default.
    pub replication_factor: Option<i16>,
    /// Topic config overrides.
    pub configs: Vec<(String, String)>,
}

/// Builds a CreateTopics request.
pub fn create_topics(topics: Vec<NewTopic>, validate_only: bool) -> Call {
    let call = Call::new(ApiKey::CreateTopics, move |header| {
        let mut configs: Vec<Vec<_>> = Vec::new();
        for topic in &topics {
            let entries = topic.configs.iter().map(|(name, value)| CreatableTopicConfig { name, value: Some(value) });
            configs.push(entries.collect());
        }

        let topics: Vec<_> = topics
            .iter()
            .zip(&configs)
            .map(|(topic, configs)| CreatableTopic {
                name: &topic.name,
                num_partitions: topic.partitions.unwrap_or(-1),
                replication_factor: topic.replication_factor.unwrap_or(-1),
                assignments: Array::EMPTY,
                configs: configs.into(),
            })
            .collect();
        encode_request(
            header,
            &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: OPERATION_TIMEOUT_MS, validate_only },
        )
    });
    call.to(Target::Controller).mutating()
}

/// The CreateTopics result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    /// Topic name.
    pub name: String,
    /// Success, or the broker's error.
    pub result: Result<(), ApiError>,
    /// Topic id, or zero if not reported.
    pub id: TopicId,
    /// Partition count, if reported.
    pub partitions: Option<i32>,
    /// Replication factor, if reported.
    pub replication_factor: Option<i16>,
}

/// Decodes the response to [`create_topics`].
pub fn decode_create_topics(response: &Response) -> Result<Vec<CreatedTopic>, DecodeError> {
    let response: CreateTopicsResponse<'_> = response.decode()?;
    let created = |topic: corelog_wire::api::create_topics::CreatableTopicResult<'_>| CreatedTopic {
        name: topic.name.to_owned(),
        result: ApiError::read(topic.error_code, topic.error_message),
        id: topic.topic_id,
        partitions: (topic.num_partitions > 0).then_some(topic.num_partitions),
        replication_factor: (topic.replication_factor > 0).then_some(topic.replication_factor),
    };
    Ok(response.topics.iter().map(created).collect())
}

/// Builds a DeleteTopics request.
pub fn delete_topics(names: Vec<String>) -> Call {
    let call = Call::new(ApiKey::DeleteTopics, move |header| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let states: Vec<_> =
            names.iter().map(|name| DeleteTopicState { name: Some(name), ..Default::default() }).collect();
        let uses_topic_states = header.request_api_version >= DELETE_TOPIC_STATES_VERSION;
        let request = DeleteTopicsRequest {
            topics: if uses_topic_states { (&states).into() } else { Array::EMPTY },
            topic_names: if uses_topic_states { Array::EMPTY } else { (&names).into() },
            timeout_ms: OPERATION_TIMEOUT_MS,
        };
        encode_request(header, &request)
    });
    call.to(Target::Controller).mutating()
}

/// Decodes the response to [`delete_topics`].
pub fn decode_delete_topics(response: &Response) -> Result<Vec<Outcome>, DecodeError> {
    let response: DeleteTopicsResponse<'_> = response.decode()?;
    let outcome = |topic: corelog_wire::api::delete_topics::DeletableTopicResult<'_>| Outcome {
        name: topic.name.unwrap_or_default().to_owned(),
        result: ApiError::read(topic.error_code, topic.error_message),
    };
    Ok(response.responses.iter().map(outcome).collect())
}

/// Builds a DeleteRecords request for the records below `offset`. An offset of -1 means the high watermark.
pub fn delete_records(topic: &str, partition: i32, offset: i64) -> Call {
    let topic: Arc<str> = topic.into();
    let target = Target::Leader(topic.clone(), partition);
    let call = Call::new(ApiKey::DeleteRecords, move |header| {
        let partitions = [DeleteRecordsPartition { partition_index: partition, offset }];
        let topics = [DeleteRecordsTopic { name: &topic, partitions: (&partitions).into() }];
        encode_request(header, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: OPERATION_TIMEOUT_MS })
    });
    call.to(target).mutating()
}

/// Decodes the response to [`delete_records`] into the new log start offset.
pub fn decode_delete_records(response: &Response) -> Result<Result<i64, ErrorCode>, DecodeError> {
    let response: DeleteRecordsResponse<'_> = response.decode()?;
    let Some(partition) = response.topics.iter().flat_map(|topic| topic.partitions).next() else {
        return Ok(Err(ErrorCode::UNKNOWN_SERVER_ERROR));
    };
    match partition.error_code {
        ErrorCode::NONE => Ok(Ok(partition.low_watermark)),
        error => Ok(Err(error)),
    }
}

/// Builds a CreatePartitions request from topic names and their new total partition counts.
pub fn create_partitions(topics: Vec<(String, i32)>, validate_only: bool) -> Call {
    let call = Call::new(ApiKey::CreatePartitions, move |header| {
        let topics: Vec<_> = topics
            .iter()
            .map(|(name, count)| CreatePartitionsTopic { name, count: *count, assignments: None })
            .collect();
        let request =
            CreatePartitionsRequest { topics: (&topics).into(), timeout_ms: OPERATION_TIMEOUT_MS, validate_only };
        encode_request(header, &request)
    });
    call.to(Target::Controller).mutating()
}

/// Decodes the response to [`create_partitions`].
pub fn decode_create_partitions(response: &Response) -> Result<Vec<Outcome>, DecodeError> {
    let response: CreatePartitionsResponse<'_> = response.decode()?;
    let outcome = |topic: corelog_wire::api::create_partitions::CreatePartitionsTopicResult<'_>| Outcome {
        name: topic.name.to_owned(),
        result: ApiError::read(topic.error_code, topic.error_message),
    };
    Ok(response.results.iter().map(outcome).collect())
}

/// Partition metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDescription {
    /// Partition index.
    pub index: i32,
    /// Partition-level error code.
    pub error: ErrorCode,
    /// The leader's broker id, if it has one.
    pub leader: Option<i32>,
    /// The leader's epoch, or -1.
    pub leader_epoch: i32,
    /// Replica broker ids, the preferred leader first.
    pub replicas: Vec<i32>,
    /// In-sync replica broker ids.
    pub isr: Vec<i32>,
    /// The number of replicas that a reassignment is adding. Metadata does not tell, so it is 0 unless the caller sets it.
    pub adding: usize,
    /// The topic's `min.insync.replicas`, likewise; see [`crate::health`].
    pub min_isr: Option<usize>,
}

/// Topic metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicDescription {
    /// Topic name.
    pub name: String,
    /// Topic-level error code.
    pub error: ErrorCode,
    /// Topic id, or zero if the broker does not support ids.
    pub id: TopicId,
    /// Whether this is an internal topic, such as `__consumer_offsets`.
    pub is_internal: bool,
    /// Partitions, sorted by index.
    pub partitions: Vec<PartitionDescription>,
}

/// Builds a Metadata request for the given topics, or for all topics.
pub fn describe_topics(names: Option<Vec<String>>) -> Call {
    describe_or_create_topics(names, false)
}

/// Like [`describe_topics`]. With `may_create`, the broker creates missing topics if `auto.create.topics.enable` is set.
pub fn describe_or_create_topics(names: Option<Vec<String>>, may_create: bool) -> Call {
    Call::new(ApiKey::Metadata, move |header| {
        let topics: Option<Vec<_>> = names.as_ref().map(|names| {
            names.iter().map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() }).collect()
        });
        let request = MetadataRequest {
            topics: topics.as_ref().map(Array::from),
            allow_auto_topic_creation: may_create,
            ..Default::default()
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`describe_topics`], sorted by name.
pub fn decode_describe_topics(response: &Response) -> Result<Vec<TopicDescription>, DecodeError> {
    let response: MetadataResponse<'_> = response.decode()?;
    let partition = |partition: corelog_wire::api::metadata::MetadataResponsePartition<'_>| PartitionDescription {
        index: partition.partition_index,
        error: partition.error_code,
        leader: (partition.leader_id >= 0).then_some(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: partition.replica_nodes.iter().collect(),
        isr: partition.isr_nodes.iter().collect(),
        adding: 0,
        min_isr: None,
    };
    let topic = |topic: corelog_wire::api::metadata::MetadataResponseTopic<'_>| {
        let mut partitions: Vec<_> = topic.partitions.iter().map(partition).collect();
        partitions.sort_by_key(|partition| partition.index);
        TopicDescription {
            name: topic.name.unwrap_or_default().to_owned(),
            error: topic.error_code,
            id: topic.topic_id,
            is_internal: topic.is_internal,
            partitions,
        }
    };
    let mut topics: Vec<_> = response.topics.iter().map(topic).collect();
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// Broker metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerDescription {
    /// Broker id.
    pub id: i32,
    /// Advertised address.
    pub address: Address,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
    /// Whether the broker is fenced. Fenced brokers are listed only by [`describe_cluster_with_fenced`].
    pub is_fenced: bool,
}

/// Cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDescription {
    /// Cluster id.
    pub id: String,
    /// The controller's broker id, if known.
    pub controller: Option<i32>,
    /// Brokers, sorted by id.
    pub brokers: Vec<BrokerDescription>,
}

/// Builds a DescribeCluster request.
pub fn describe_cluster() -> Call {
    Call::new(ApiKey::DescribeCluster, |header| encode_request(header, &DescribeClusterRequest::default()))
}

/// Builds a DescribeCluster request that also lists fenced brokers, if the broker supports it (KIP-1073).
pub fn describe_cluster_with_fenced() -> Call {
    Call::new(ApiKey::DescribeCluster, |header| {
        let include_fenced_brokers = header.request_api_version >= 2;
        encode_request(header, &DescribeClusterRequest { include_fenced_brokers, ..Default::default() })
    })
}

/// Decodes the response to [`describe_cluster`].
pub fn decode_describe_cluster(response: &Response) -> Result<Result<ClusterDescription, ApiError>, DecodeError> {
    let response: DescribeClusterResponse<'_> = response.decode()?;
    if let Err(rejected) = ApiError::read(response.error_code, response.error_message) {
        return Ok(Err(rejected));
    }
    let broker = |broker: corelog_wire::api::describe_cluster::DescribeClusterBroker<'_>| BrokerDescription {
        id: broker.broker_id,
        address: Address::new(broker.host, u16::try_from(broker.port).unwrap_or(0)),
        rack: broker.rack.map(str::to_owned),
        is_fenced: broker.is_fenced,
    };
    let mut brokers: Vec<_> = response.brokers.iter().map(broker).collect();
    brokers.sort_by_key(|broker| broker.id);
    Ok(Ok(ClusterDescription {
        id: response.cluster_id.to_owned(),
        controller: (response.controller_id >= 0).then_some(response.controller_id),
        brokers,
    }))
}

/// A replica in a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDirReplica {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Log size in bytes.
    pub bytes: i64,
    /// Lag in offsets, or -1 if unknown.
    pub offset_lag: i64,
    /// Whether this is a future replica, being moved from another log directory (KIP-113).
    pub is_future: bool,
}

/// A broker's log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDir {
    /// Path on the broker.
    pub path: String,
    /// Directory-level error code.
    pub error: ErrorCode,
    /// Size of the volume, if reported.
    pub total_bytes: Option<i64>,
    /// Free space on the volume, if reported.
    pub usable_bytes: Option<i64>,
    /// Replicas, sorted by topic and partition.
    pub replicas: Vec<LogDirReplica>,
}

/// Builds a DescribeLogDirs request for all replicas of a broker.
pub fn describe_log_dirs(broker: i32) -> Call {
    let call =
        Call::new(ApiKey::DescribeLogDirs, |header| encode_request(header, &DescribeLogDirsRequest { topics: None }));
    call.to(Target::Broker(broker))
}

/// Like [`describe_log_dirs`], without the replicas.
pub fn describe_volumes(broker: i32) -> Call {
    let encode =
        |header: &RequestHeader<'_>| encode_request(header, &DescribeLogDirsRequest { topics: Some(Array::EMPTY) });
    Call::new(ApiKey::DescribeLogDirs, encode).to(Target::Broker(broker))
}

/// Decodes the response to [`describe_log_dirs`] or [`describe_volumes`].
pub fn decode_describe_log_dirs(response: &Response) -> Result<Result<Vec<LogDir>, ApiError>, DecodeError> {
    let response: DescribeLogDirsResponse<'_> = response.decode()?;
    if let Err(rejected) = ApiError::read(response.error_code, None) {
        return Ok(Err(rejected));
    }
    let known = |bytes: i64| (bytes != VOLUME_BYTES_UNKNOWN).then_some(bytes);
    let directory = |entry: DescribeLogDirsResult<'_>| {
        let replicas = entry.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |replica| LogDirReplica {
                topic: topic.name.to_owned(),
                partition: replica.partition_index,
                bytes: replica.partition_size,
                offset_lag: replica.offset_lag,
                is_future: replica.is_future_key,
            })
        });
        let mut replicas: Vec<_> = replicas.collect();
        replicas.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        LogDir {
            path: entry.log_dir.to_owned(),
            error: entry.error_code,
            total_bytes: known(entry.total_bytes),
            usable_bytes: known(entry.usable_bytes),
            replicas,
        }
    };
    Ok(Ok(response.results.iter().map(directory).collect()))
}

/// A config resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource {
    /// A resource type from [`corelog_wire::api::describe_configs`].
    pub kind: i8,
    /// Topic name or broker id; empty for the cluster-wide defaults.
    pub name: String,
}

/// The result for one resource of a request.
pub type ResourceResult<T> = (Resource, Result<T, ApiError>);

/// One entry of a DescribeConfigs response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// Config key.
    pub name: String,
    /// The value, or `None` if unset or sensitive.
    pub value: Option<String>,
    /// Config source code.
    pub source: i8,
    /// Config type code.
    pub kind: i8,
    /// Whether the value cannot be altered dynamically.
    pub is_read_only: bool,
    /// Whether the value is a secret.
    pub is_sensitive: bool,
    /// Synonyms as `(key, value, source)`, highest precedence first.
    pub synonyms: Vec<(String, Option<String>, i8)>,
    /// Description of the key.
    pub documentation: Option<String>,
}

impl ConfigEntry {
    fn read(setting: DescribeConfigsResourceResult<'_>) -> Self {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let synonyms = setting.synonyms.iter();
        Self {
            name: setting.name.to_owned(),
            value: owned(setting.value),
            source: setting.config_source,
            kind: setting.config_type,
            is_read_only: setting.read_only,
            is_sensitive: setting.is_sensitive,
            synonyms: synonyms.map(|other| (other.name.to_owned(), owned(other.value), other.source)).collect(),
            documentation: owned(setting.documentation).filter(|text| !text.is_empty()),
        }
    }
}

/// Returns the name of a config source code, such as `topic` or `default`.
pub fn source_name(source: i8) -> &'static str {
    match source {
        describe_configs::TOPIC_SOURCE => "topic",
        describe_configs::DYNAMIC_BROKER_SOURCE => "broker",
        describe_configs::DYNAMIC_DEFAULT_BROKER_SOURCE => "all brokers",
        describe_configs::STATIC_BROKER_SOURCE => "static",
        describe_configs::GROUP_SOURCE => "group",
        describe_configs::DYNAMIC_BROKER_LOGGER_SOURCE => "logger",
        describe_configs::CLIENT_METRICS_SOURCE => "subscription",
        describe_configs::DEFAULT_SOURCE => "default",
        _ => "unknown",
    }
}

/// Builds a DescribeConfigs request for the given keys, or for all keys.
pub fn describe_configs(resources: Vec<Resource>, keys: Option<Vec<String>>, documentation: bool) -> Call {
    Call::new(ApiKey::DescribeConfigs, move |header| {
        let keys: Option<Vec<&str>> = keys.as_ref().map(|keys| keys.iter().map(String::as_str).collect());
        let resources: Vec<_> = resources
            .iter()
            .map(|resource| DescribeConfigsResource {
                resource_type: resource.kind,
                resource_name: &resource.name,
                configuration_keys: keys.as_ref().map(Array::from),
            })
            .collect();
        let request = DescribeConfigsRequest {
            resources: (&resources).into(),
            include_synonyms: true,
            include_documentation: documentation && header.request_api_version >= 3,
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`describe_configs()`].
pub fn decode_describe_configs(response: &Response) -> Result<Vec<ResourceResult<Vec<ConfigEntry>>>, DecodeError> {
    let response: DescribeConfigsResponse<'_> = response.decode()?;
    let described = |entry: corelog_wire::api::describe_configs::DescribeConfigsResult<'_>| {
        let resource = Resource { kind: entry.resource_type, name: entry.resource_name.to_owned() };
        let mut settings: Vec<_> = entry.configs.iter().map(ConfigEntry::read).collect();
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        (resource, ApiError::read(entry.error_code, entry.error_message).map(|()| settings))
    };
    Ok(response.results.iter().map(described).collect())
}

/// One operation of an IncrementalAlterConfigs request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    /// Config key.
    pub name: String,
    /// An operation code from [`corelog_wire::api::incremental_alter_configs`].
    pub operation: i8,
    /// The operand, or `None` for a deletion.
    pub value: Option<String>,
}

/// Builds an IncrementalAlterConfigs request. The changes to each resource are atomic.
pub fn alter_configs(changes: Vec<(Resource, Vec<ConfigChange>)>, validate_only: bool) -> Call {
    let call = Call::new(ApiKey::IncrementalAlterConfigs, move |header| {
        let mut entries: Vec<Vec<_>> = Vec::new();
        for (_, of_resource) in &changes {
            let configs = of_resource.iter().map(|change| AlterableConfig {
                name: &change.name,
                config_operation: change.operation,
                value: change.value.as_deref(),
            });
            entries.push(configs.collect());
        }

        let resources: Vec<_> = changes
            .iter()
            .zip(&entries)
            .map(|((resource, _), entries)| AlterConfigsResource {
                resource_type: resource.kind,
                resource_name: &resource.name,
                configs: entries.into(),
            })
            .collect();
        encode_request(header, &IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only })
    });
    call.mutating()
}

/// Decodes the response to [`alter_configs`].
pub fn decode_alter_configs(response: &Response) -> Result<Vec<ResourceResult<()>>, DecodeError> {
    let response: IncrementalAlterConfigsResponse<'_> = response.decode()?;
    let altered = |entry: corelog_wire::api::incremental_alter_configs::AlterConfigsResourceResponse<'_>| {
        let resource = Resource { kind: entry.resource_type, name: entry.resource_name.to_owned() };
        (resource, ApiError::read(entry.error_code, entry.error_message))
    };
    Ok(response.responses.iter().map(altered).collect())
}
