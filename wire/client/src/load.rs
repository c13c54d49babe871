//! The recent load of a broker, through Corelog's extension of DescribeCluster.

use std::time::Duration;

use corelog_wire::api::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse, LoadSample, ShardLoad};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;

use crate::call::{Call, Target};
use crate::connection::Response;

/// The load of a broker. Empty if it takes no samples or lacks the extension, and without Describe on the cluster.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// Oldest first.
    pub samples: Vec<LoadSample>,
    /// Each shard in the latest sample.
    pub shards: Vec<ShardLoad>,
    /// The broker's wall clock in Unix milliseconds.
    pub clock_ms: Option<i64>,
}

/// Builds a request for the samples that `broker` has taken during the last `window`.
pub fn describe_load(broker: i32, window: Duration) -> Call {
    let load_window_ms = window.as_millis().try_into().unwrap_or(i32::MAX);
    let request = DescribeClusterRequest { load_window_ms, ..Default::default() };
    Call::new(ApiKey::DescribeCluster, move |header| encode_request(header, &request)).to(Target::Broker(broker))
}

/// Decodes the response to [`describe_load`].
pub fn decode_describe_load(response: &Response) -> Result<Load, DecodeError> {
    let response: DescribeClusterResponse<'_> = response.decode()?;
    Ok(Load {
        samples: response.load_samples.iter().collect(),
        shards: response.shard_loads.iter().collect(),
        clock_ms: (response.clock_ms != 0).then_some(response.clock_ms),
    })
}
