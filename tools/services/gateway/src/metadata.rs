//! Brokers, topics, partitions and offsets.

use corelog_client::admin::{self, PartitionDescription, Resource, TopicDescription};
use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::consumer::Position;
use corelog_client::offsets::{self, OffsetsError};
use corelog_http::Session;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use serde_json::{Map, Value, json};

use crate::error::Error;

/// Kafka's limit.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Runs a call within the session's deadline.
pub(crate) fn call<T>(
    session: &mut Session,
    call: Call,
    decode: impl FnOnce(&Response) -> Result<T, DecodeError>,
) -> Result<T, Error> {
    let timeout = call.timeout.unwrap_or(session.time_left()).min(session.time_left());
    let response = session.driver.call(Call { timeout: Some(timeout), ..call }).map_err(Error::retriable)?;
    decode(&response).map_err(Error::permanent)
}

/// Describes a topic, without adding it to those that the client tracks. With `may_create`, the broker creates a missing
/// topic if `auto.create.topics.enable` and the ACLs allow it.
pub(crate) fn describe(session: &mut Session, name: &str, may_create: bool) -> Result<TopicDescription, Error> {
    if name.len() > TOPIC_NAME_BYTES_MAX {
        return Err(Error::of_topic(ErrorCode::INVALID_TOPIC_EXCEPTION, "with so long a name"));
    }
    let request = admin::describe_or_create_topics(Some(vec![name.to_owned()]), may_create);
    match call(session, request, admin::decode_describe_topics)?.pop() {
        Some(topic) if topic.error.is_none() => Ok(topic),
        Some(topic) => Err(Error::of_topic(topic.error, name)),
        None => Err(Error::permanent("The Metadata response has no topic.")),
    }
}

pub(crate) fn describe_partition(
    session: &mut Session,
    topic: &str,
    index: i32,
) -> Result<PartitionDescription, Error> {
    let partitions = describe(session, topic, false)?.partitions;
    partitions.into_iter().find(|it| it.index == index).ok_or_else(|| Error::unknown_partition(index))
}

pub(crate) fn brokers(session: &mut Session) -> Result<Value, Error> {
    let cluster =
        call(session, admin::describe_cluster(), admin::decode_describe_cluster)?.map_err(Error::retriable)?;
    Ok(json!({"brokers": Vec::from_iter(cluster.brokers.iter().map(|broker| broker.id))}))
}

pub(crate) fn topics(session: &mut Session) -> Result<Value, Error> {
    let topics = call(session, admin::describe_topics(None), admin::decode_describe_topics)?;
    Ok(topics.into_iter().filter(|topic| !topic.is_internal).map(|topic| topic.name).collect())
}

pub(crate) fn topic(session: &mut Session, name: &str) -> Result<Value, Error> {
    let partitions = partitions(session, name)?;

    let request = admin::describe_configs(vec![Resource { kind: TOPIC_RESOURCE, name: name.to_owned() }], None, false);
    let described = call(session, request, admin::decode_describe_configs)?;
    // A user without the DescribeConfigs permission still sees the partitions.
    let entries = described.into_iter().flat_map(|(_, entries)| entries.unwrap_or_default());
    let configs: Map<_, _> = entries.map(|entry| (entry.name, entry.value.into())).collect();

    Ok(json!({"name": name, "configs": configs, "partitions": partitions}))
}

pub(crate) fn partitions(session: &mut Session, topic: &str) -> Result<Value, Error> {
    Ok(describe(session, topic, false)?.partitions.iter().map(partition_json).collect())
}

pub(crate) fn partition(session: &mut Session, topic: &str, index: i32) -> Result<Value, Error> {
    Ok(partition_json(&describe_partition(session, topic, index)?))
}

fn partition_json(partition: &PartitionDescription) -> Value {
    let replica = |id: &i32| json!({"broker": id, "leader": partition.leader == Some(*id), "in_sync": partition.isr.contains(id)});
    let replicas: Vec<_> = partition.replicas.iter().map(replica).collect();
    json!({"partition": partition.index, "leader": partition.leader.unwrap_or(-1), "replicas": replicas})
}

pub(crate) fn offsets(session: &mut Session, topic: &str, index: i32) -> Result<Value, Error> {
    describe_partition(session, topic, index)?;
    let beginning = offset(session, topic, index, Position::Beginning)?;
    let end = offset(session, topic, index, Position::End)?;
    Ok(json!({"beginning_offset": beginning, "end_offset": end}))
}

/// Looks up a position in a partition that exists. The end is that of committed records.
pub(crate) fn offset(session: &mut Session, topic: &str, index: i32, position: Position) -> Result<i64, Error> {
    let timeout = session.time_left() / 2;
    match offsets::offsets(&mut session.driver, topic, &[index], position, true, timeout) {
        Ok(offsets) => Ok(offsets[&index]),
        Err(error) => {
            // Other calls may be pending.
            session.discard();
            Err(match error {
                OffsetsError::Rejected(_, code) => Error::of_topic(code, topic),
                OffsetsError::TimedOut(_) | OffsetsError::Call(_) => Error::retriable(error),
            })
        }
    }
}
