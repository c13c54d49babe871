//! OffsetFetch requests and responses of all versions, for group members and admin calls.

use std::sync::Arc;

use corelog_wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::ids::TopicId;

use crate::connection::Response;

/// Last OffsetCommit and OffsetFetch version that identifies topics by name.
pub(crate) const TOPIC_NAME_VERSION_MAX: i16 = 9;

/// First OffsetFetch version with batched groups (KIP-709).
const BATCHED_VERSION: i16 = 8;

/// First OffsetFetch version with `require_stable` (KIP-447).
const REQUIRE_STABLE_VERSION: i16 = 7;

/// A topic reference, whose form depends on the API version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicRef {
    /// A topic name.
    Name(String),
    /// A topic id.
    Id(TopicId),
}

/// The committed offset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The topic.
    pub topic: TopicRef,
    /// The partition.
    pub partition: i32,
    /// The next offset to read; -1 if nothing was committed.
    pub offset: i64,
    /// Leader epoch of the last consumed record, or -1.
    pub leader_epoch: i32,
    /// Application-defined commit metadata.
    pub metadata: String,
    /// Partition-level error code.
    pub error: ErrorCode,
}

/// The OffsetFetch result for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommittedOffsets {
    /// Group-level error code.
    pub error: ErrorCode,
    /// Per-partition results.
    pub partitions: Vec<CommittedOffset>,
}

/// Some partitions of a topic.
#[derive(Clone, Debug)]
pub(crate) struct TopicPartitions {
    pub(crate) name: Arc<str>,
    /// Zero if unknown.
    pub(crate) id: TopicId,
    pub(crate) partitions: Vec<i32>,
}

/// Encodes an OffsetFetch request for the given partitions, or for all committed offsets.
pub(crate) fn encode_offset_fetch(
    header: &RequestHeader<'_>,
    group_id: &str,
    topics: Option<&[TopicPartitions]>,
    waits_for_transactions: bool,
) -> Result<Segments, EncodeError> {
    let require_stable = waits_for_transactions && header.request_api_version >= REQUIRE_STABLE_VERSION;
    if header.request_api_version < BATCHED_VERSION {
        let topics: Option<Vec<_>> = topics.map(|topics| topics.iter().map(TopicPartitions::to_legacy_topic).collect());
        let topics = topics.as_ref().map(Array::from);
        return encode_request(header, &OffsetFetchRequest { group_id, topics, require_stable, ..Default::default() });
    }
    let topics: Option<Vec<_>> = topics.map(|topics| topics.iter().map(TopicPartitions::to_batched_topic).collect());
    let topics = topics.as_ref().map(Array::from);
    let groups = [OffsetFetchRequestGroup { group_id, topics, ..Default::default() }];
    let request = OffsetFetchRequest { groups: (&groups).into(), require_stable, ..Default::default() };
    encode_request(header, &OffsetFetchRequest { topics: Some(Array::EMPTY), ..request })
}

impl TopicPartitions {
    fn to_legacy_topic(&self) -> OffsetFetchRequestTopic<'_> {
        OffsetFetchRequestTopic { name: &self.name, partition_indexes: (&self.partitions).into() }
    }

    fn to_batched_topic(&self) -> OffsetFetchRequestTopics<'_> {
        let partition_indexes = (&self.partitions).into();
        OffsetFetchRequestTopics { name: &self.name, topic_id: self.id, partition_indexes }
    }
}

/// Decodes an OffsetFetch response for a single group.
pub(crate) fn read_offset_fetch(raw_response: &Response) -> Result<CommittedOffsets, DecodeError> {
    let response: OffsetFetchResponse<'_> = raw_response.decode()?;
    if raw_response.version < BATCHED_VERSION {
        let entries = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |entry| CommittedOffset {
                topic: TopicRef::Name(topic.name.to_owned()),
                partition: entry.partition_index,
                offset: entry.committed_offset,
                leader_epoch: entry.committed_leader_epoch,
                metadata: entry.metadata.unwrap_or_default().to_owned(),
                error: entry.error_code,
            })
        });
        return Ok(CommittedOffsets { error: response.error_code, partitions: entries.collect() });
    }

    let Some(group) = response.groups.first() else { return Ok(CommittedOffsets::default()) };
    let entries = group.topics.iter().flat_map(|topic| {
        let name = if raw_response.version > TOPIC_NAME_VERSION_MAX {
            TopicRef::Id(topic.topic_id)
        } else {
            TopicRef::Name(topic.name.to_owned())
        };
        topic.partitions.iter().map(move |entry| CommittedOffset {
            topic: name.clone(),
            partition: entry.partition_index,
            offset: entry.committed_offset,
            leader_epoch: entry.committed_leader_epoch,
            metadata: entry.metadata.unwrap_or_default().to_owned(),
            error: entry.error_code,
        })
    });
    Ok(CommittedOffsets { error: group.error_code, partitions: entries.collect() })
}
