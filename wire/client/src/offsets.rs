//! Blocking offset lookup with ListOffsets, across partition leaders and with retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::call::{Call, CallError, Target};
use crate::client::Client;
use crate::connection::Response;
use crate::consumer::Position;
use crate::driver::Driver;
use crate::limits::RETRY_BACKOFF;

/// Offsets by partition. -1 means that no record matches the timestamp.
pub type Offsets = BTreeMap<i32, i64>;

/// The error returned by [`offsets`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetsError {
    /// The timeout expired. Includes the last retriable error, if any.
    #[error("{}", .0.as_deref().unwrap_or("a partition has no leader"))]
    TimedOut(Option<String>),
    /// A partition returned a non-retriable error.
    #[error("partition {0}: {1}")]
    Rejected(i32, ErrorCode),
    /// A request got no response.
    #[error(transparent)]
    Call(CallError),
}

/// Builds a ListOffsets request. `timestamp` is in Unix milliseconds, or a sentinel from
/// [`corelog_wire::api::list_offsets`].
pub fn list_offsets(broker: i32, topic: &Arc<str>, partitions: Vec<i32>, timestamp: i64, read_committed: bool) -> Call {
    let topic = topic.clone();
    let call = Call::new(ApiKey::ListOffsets, move |header| {
        let entries = partitions.iter().map(|partition| ListOffsetsPartition {
            partition_index: *partition,
            timestamp,
            ..Default::default()
        });
        let partitions: Vec<_> = entries.collect();
        let topics = [ListOffsetsTopic { name: &topic, partitions: (&partitions).into() }];
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(read_committed && header.request_api_version >= 2),
            topics: (&topics).into(),
            ..Default::default()
        };
        encode_request(header, &request)
    });
    call.to(Target::Broker(broker))
}

/// Resolves `position` to an offset in each partition.
///
/// # Errors
/// On a non-retriable error, or if a partition is unresolved after `timeout`.
pub fn offsets(
    driver: &mut Driver,
    topic: &str,
    partitions: &[i32],
    position: Position,
    read_committed: bool,
    timeout: Duration,
) -> Result<Offsets, OffsetsError> {
    let timestamp = position.timestamp();
    let deadline = Instant::now() + timeout;
    let name: Arc<str> = topic.into();
    let mut known = Offsets::new();
    let mut last_error = None;
    loop {
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        let (client, now) = driver.client_mut();
        client.track_topic(topic);
        for partition in partitions.iter().filter(|partition| !known.contains_key(*partition)) {
            if let Some((leader, _)) = client.metadata().leader(topic, *partition) {
                by_leader.entry(leader).or_default().push(*partition);
            }
        }

        // All calls are started before the first wait, so that the leaders work in parallel.
        let mut calls = Vec::new();
        for (leader, partitions) in by_leader {
            let mut call = list_offsets(leader, &name, partitions, timestamp, read_committed);
            call.timeout = Some(deadline.saturating_duration_since(Instant::now()));
            calls.push(client.call(now, call));
        }
        for id in calls {
            let response = driver
                .until(Duration::MAX, |client| client.take_response(id))
                .expect("every call completes by its deadline");
            match response {
                Ok(response) => merge_response(&response, &mut known, &mut last_error)?,
                Err(error @ CallError::BrokerUnavailable(_)) => last_error = Some(error.to_string()),
                Err(error) => return Err(OffsetsError::Call(error)),
            }
        }

        if partitions.iter().all(|partition| known.contains_key(partition)) {
            return Ok(known);
        }
        if Instant::now() >= deadline {
            return Err(OffsetsError::TimedOut(last_error));
        }

        // Back off, but retry as soon as missing leaders become known.
        let has_leaders =
            |client: &Client| partitions.iter().all(|one| client.metadata().leader(topic, *one).is_some());
        let had_leaders = has_leaders(driver.client());
        driver.client_mut().0.refresh_metadata();
        driver.until(RETRY_BACKOFF, |client| (!had_leaders && has_leaders(client)).then_some(()));
    }
}

/// Adds a response's offsets to `known`, skipping partitions with retriable errors.
fn merge_response(
    response: &Response,
    known: &mut Offsets,
    last_error: &mut Option<String>,
) -> Result<(), OffsetsError> {
    let response = match response.decode::<ListOffsetsResponse<'_>>() {
        Ok(response) => response,
        Err(error) => {
            *last_error = Some(error.to_string());
            return Ok(());
        }
    };
    for partition in response.topics.iter().flat_map(|topic| topic.partitions) {
        match partition.error_code {
            ErrorCode::NONE => {
                known.insert(partition.partition_index, partition.offset);
            }
            error if error.is_retriable() => *last_error = Some(error.to_string()),
            error => return Err(OffsetsError::Rejected(partition.partition_index, error)),
        }
    }
    Ok(())
}
