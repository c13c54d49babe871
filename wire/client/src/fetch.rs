//! A single Fetch of one partition, for callers that keep no consumer.

use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::call::Call;
use crate::connection::Response;
use crate::consumer::Fetched;

/// The last Fetch version that identifies topics by name.
const VERSION_MAX: i16 = 12;

/// The parameters of a fetch.
#[derive(Clone, Debug)]
pub struct PartitionFetch {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The first offset to read.
    pub offset: i64,
    /// Limit on the size of the batches. The first may exceed it (KIP-74).
    pub bytes_max: i32,
    /// Time for which the broker waits if it has no records.
    pub wait: Duration,
    /// Whether open and aborted transactions are left out.
    pub is_read_committed: bool,
}

impl PartitionFetch {
    /// Builds the request. The caller must direct it to the partition's leader.
    pub fn call(&self) -> Call {
        let Self { topic, partition, offset, bytes_max, wait, is_read_committed } = self.clone();
        let call = Call::new(ApiKey::Fetch, move |header| {
            let partitions = [FetchPartition {
                partition,
                fetch_offset: offset,
                partition_max_bytes: bytes_max,
                ..Default::default()
            }];
            let topics = [FetchTopic { topic: &topic, partitions: (&partitions).into(), ..Default::default() }];
            let request = FetchRequest {
                max_wait_ms: wait.as_millis().try_into().unwrap_or(i32::MAX),
                min_bytes: 1,
                max_bytes: bytes_max,
                isolation_level: is_read_committed.into(),
                topics: (&topics).into(),
                ..Default::default()
            };
            encode_request(header, &request)
        });
        Call { version_max: VERSION_MAX, ..call }
    }

    /// Decodes the response to [`Self::call`].
    pub fn decode(&self, raw: &Response) -> Result<Result<Fetched, ErrorCode>, DecodeError> {
        let response: FetchResponse<'_> = raw.decode()?;
        Ok(match response.responses.iter().flat_map(|topic| topic.partitions).next() {
            Some(data) if data.error_code.is_none() => {
                Ok(Fetched::new(self.topic.clone(), self.offset, &raw.frame, &data, self.is_read_committed))
            }
            Some(data) => Err(data.error_code),
            // A throttled fetch has no partitions.
            None if response.error_code.is_none() => Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED),
            None => Err(response.error_code),
        })
    }
}
