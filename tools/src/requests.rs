//! Admin requests that several commands send, with their errors as messages for the user.

use corelog_client::admin::{self, ApiError, BrokerDescription, ConfigChange, Resource, TopicDescription};
use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::driver::Driver;
use corelog_client::groups::PartitionResult;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::incremental_alter_configs::{DELETE_OPERATION, SET_OPERATION};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use crate::connect::no_such_topic;
use crate::exit::Failure;

/// Sends a request and decodes its response.
pub(crate) fn request<T>(
    driver: &mut Driver,
    call: Call,
    decode: impl FnOnce(&Response) -> Result<T, DecodeError>,
) -> Result<T, Failure> {
    let api = call.api;
    let response = driver.call(call).map_err(Failure::new)?;
    decode(&response).map_err(|error| Failure::new(format!("malformed {api} response: {error}")))
}

/// Returns the brokers that are not fenced.
pub(crate) fn describe_brokers(driver: &mut Driver) -> Result<Vec<BrokerDescription>, Failure> {
    match request(driver, admin::describe_cluster(), admin::decode_describe_cluster)? {
        Ok(cluster) => Ok(cluster.brokers),
        Err(error) => Err(Failure::new(format!("cannot describe the cluster: {error}"))),
    }
}

/// Describes topics, all of which must exist.
pub(crate) fn describe_named(driver: &mut Driver, names: &[String]) -> Result<Vec<TopicDescription>, Failure> {
    let topics = request(driver, admin::describe_topics(Some(names.to_vec())), admin::decode_describe_topics)?;
    match topics.iter().find(|topic| !topic.error.is_none()) {
        Some(topic) => Err(topic_failure(&topic.name, "described", &ApiError { error: topic.error, message: None })),
        None => Ok(topics),
    }
}

/// Converts a broker error into a user-facing failure. `action` is a past participle, such as "created".
pub(crate) fn topic_failure(topic: &str, action: &str, cause: &ApiError) -> Failure {
    Failure::new(match cause.error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => no_such_topic(topic),
        ErrorCode::TOPIC_ALREADY_EXISTS => {
            format!("topic {topic} already exists; use --if-not-exists to ignore this")
        }
        ErrorCode::TOPIC_DELETION_DISABLED => {
            format!("topic {topic} was not {action}: deletion is disabled (delete.topic.enable=false)")
        }
        _ => not_done(&format!("topic {topic}"), action, cause),
    })
}

/// Describes a failed request about `subject`. A change that has timed out can still take effect.
pub(crate) fn not_done(subject: &str, action: &str, cause: &ApiError) -> String {
    let outcome = if cause.error == ErrorCode::REQUEST_TIMED_OUT { "may not have been" } else { "was not" };
    format!("{subject} {outcome} {action}: {cause}")
}

/// Returns the error of the first partition that has failed, or `NONE`.
pub(crate) fn first_partition_error(results: &[PartitionResult]) -> ErrorCode {
    results.iter().find_map(|(.., result)| result.err()).unwrap_or(ErrorCode::NONE)
}

pub(crate) fn topic_resource(name: &str) -> Resource {
    Resource { kind: TOPIC_RESOURCE, name: name.to_owned() }
}

/// Returns the change that sets a key, or deletes it if there is no value.
pub(crate) fn config_change(key: &str, value: Option<&str>) -> ConfigChange {
    let operation = if value.is_some() { SET_OPERATION } else { DELETE_OPERATION };
    ConfigChange { name: key.to_owned(), operation, value: value.map(str::to_owned) }
}
