//! Builds the Produce response from the results of the partitions.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::config::BrokerConfig;
use corelog_metadata::{MetadataImage, TopicImage};
use corelog_wire::api::produce::{BatchIndexAndErrorMessage, ProduceResponse, TopicProduceData, TopicProduceResponse};
use corelog_wire::ids::TopicId;
use smallvec::SmallVec;

use super::{FIRST_WITH_ENDPOINTS, PartitionResult};
use crate::context::Context;
use crate::handlers::leader_endpoints::LeaderEndpoints;
use crate::handlers::{HandlerResult, ReplyTo};
use crate::quota::Kind;

/// One topic of the request.
#[derive(Debug)]
pub(super) struct TopicResult {
    pub(super) name: TopicName,
    /// Indexes into the partition results of the request.
    pub(super) partitions: Range<usize>,
}

impl TopicResult {
    /// Returns the size in bytes.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        match &self.name {
            TopicName::Known(_) => size_of::<Self>(),
            TopicName::Unknown { name, .. } => size_of::<Self>() + name.len(),
        }
    }
}

#[derive(Debug)]
pub(super) enum TopicName {
    Known(Arc<TopicImage>),
    Unknown { name: String, id: TopicId },
}

impl TopicName {
    pub(super) fn unknown(topic: &TopicProduceData<'_>) -> Self {
        Self::Unknown { name: topic.name.to_string(), id: topic.topic_id }
    }

    fn get(&self) -> (&str, TopicId) {
        match self {
            Self::Known(topic) => (topic.name(), topic.id()),
            Self::Unknown { name, id } => (name, *id),
        }
    }
}

/// Encodes the response. `results` has the partitions of all topics.
#[inline]
pub(super) fn respond(
    cx: &mut Context<'_>,
    to: &ReplyTo,
    topics: &[TopicResult],
    results: &[PartitionResult],
) -> HandlerResult {
    let client = to.client;
    let now = cx.now.monotonic;
    let throttle_ms =
        cx.quotas.throttle_ms(client, Kind::Produce, now).max(cx.quotas.throttle_ms(client, Kind::Request, now));

    // The response borrows its nested lists, so they are built from the inside out.
    let record_errors: SmallVec<Vec<BatchIndexAndErrorMessage<'_>>, 1> =
        results.iter().map(PartitionResult::record_errors).collect();
    let version = to.version;
    let rows = results.iter().zip(&record_errors);
    let partitions: SmallVec<_, 1> = rows.map(|(partition, errors)| partition.response(version, errors)).collect();
    let responses: SmallVec<_, 1> = topics
        .iter()
        .map(|topic| {
            let (name, topic_id) = topic.name.get();
            let partition_responses = partitions[topic.partitions.clone()].into();
            TopicProduceResponse { name, topic_id, partition_responses }
        })
        .collect();

    let endpoints = endpoints(to, results, cx.metadata.image(), cx.config);
    let response = ProduceResponse {
        responses: responses[..].into(),
        node_endpoints: endpoints.as_array(),
        throttle_time_ms: i32::try_from(throttle_ms).unwrap_or(i32::MAX),
    };
    to.respond_in(cx.response_memory, &response, throttle_ms)
}

/// Returns the endpoints of the leaders referenced in the response (KIP-951).
fn endpoints<'c>(
    to: &ReplyTo,
    results: &[PartitionResult],
    image: &'c MetadataImage,
    config: &'c BrokerConfig,
) -> LeaderEndpoints<'c> {
    if to.version < FIRST_WITH_ENDPOINTS || results.iter().all(|partition| partition.leader.is_none()) {
        return LeaderEndpoints::default();
    }
    let leaders = results.iter().filter_map(|partition| partition.leader).map(|(id, _)| id);
    LeaderEndpoints::of(leaders, to, image, config)
}
