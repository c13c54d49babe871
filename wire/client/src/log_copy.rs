//! Requests that copy logs between clusters: Fetch without decoding, ListOffsets, and Corelog's
//! [import](corelog_wire::record_batch::import).
//!
//! Each builder takes the partitions of one leader, and the caller routes the call. Each decoder takes the same partitions
//! and returns their results in that order.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use corelog_wire::api::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, ProducerState, TopicRequest,
};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::TopicId;
use corelog_wire::mirror::EARLIEST_UNCOMPACTED_TIMESTAMP;
use corelog_wire::record_batch::import::{ACKS_IMPORT, ImportHeader, prepare};
use corelog_wire::record_batch::{ControlRecord, ControlType, MalformedBatch, RecordBatch, batches};

use crate::admin::ApiError;
use crate::call::Call;
use crate::connection::Response;

/// The time that a broker waits for an import to be replicated.
const IMPORT_TIMEOUT_MS: i32 = 20_000;
/// The replica ids with which ListOffsets asks the leader, or any in-sync replica.
const CONSUMER_REPLICA_ID: i32 = -1;
const DEBUGGING_REPLICA_ID: i32 = -2;

/// A partition of one incarnation of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The topic name.
    pub topic: Arc<str>,
    /// The topic id, which is used instead of the name where the API version allows it.
    pub topic_id: TopicId,
    /// The partition index.
    pub index: i32,
}

impl std::fmt::Display for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

/// The result for each requested partition. One that the response omits has `REQUEST_TIMED_OUT`.
pub type Results<T> = Result<Vec<Result<T, ApiError>>, DecodeError>;

/// Groups consecutive entries of the same topic.
fn by_topic<'a, T, E>(entries: &'a [(Partition, T)], encode: impl Fn(i32, &'a T) -> E) -> Vec<(&'a Partition, Vec<E>)> {
    let topics = entries.chunk_by(|(a, _), (b, _)| a.topic == b.topic);
    topics.map(|topic| (&topic[0].0, topic.iter().map(|(it, value)| encode(it.index, value)).collect())).collect()
}

/// Orders results like `requested`. A result has either its topic's name or its id.
fn in_order<'a, T>(
    requested: &[Partition],
    results: impl Iterator<Item = ((&'a str, TopicId, i32), Result<T, ApiError>)>,
) -> Vec<Result<T, ApiError>> {
    let mut by_name: BTreeMap<(&str, i32), _> = BTreeMap::new();
    let mut by_id = BTreeMap::new();
    for ((name, id, index), result) in results {
        if name.is_empty() {
            by_id.insert((id, index), result);
        } else {
            by_name.insert((name, index), result);
        }
    }

    let mut ordered = Vec::with_capacity(requested.len());
    for it in requested {
        let result = by_name.remove(&(&*it.topic, it.index)).or_else(|| by_id.remove(&(it.topic_id, it.index)));
        ordered.push(result.unwrap_or(Err(ApiError { error: ErrorCode::REQUEST_TIMED_OUT, message: None })));
    }
    ordered
}

/// Builds a ListOffsets request for a sentinel from [`corelog_wire::api::list_offsets`].
pub fn list_offsets(partitions: Vec<(Partition, i64)>, read_committed: bool) -> Call {
    list_offsets_as(CONSUMER_REPLICA_ID, partitions, read_committed)
}

/// Builds a ListOffsets request for the [`EARLIEST_UNCOMPACTED_TIMESTAMP`] of a broker's own replicas.
pub fn list_uncompacted_offsets(partitions: &[Partition]) -> Call {
    let partitions = partitions.iter().map(|it| (it.clone(), EARLIEST_UNCOMPACTED_TIMESTAMP)).collect();
    list_offsets_as(DEBUGGING_REPLICA_ID, partitions, false)
}

fn list_offsets_as(replica_id: i32, partitions: Vec<(Partition, i64)>, read_committed: bool) -> Call {
    Call::new(ApiKey::ListOffsets, move |header| {
        let entry =
            |partition_index, &timestamp| ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
        let topics = by_topic(&partitions, entry);
        let topics: Vec<_> = topics
            .iter()
            .map(|(it, entries)| ListOffsetsTopic { name: &it.topic, partitions: entries.into() })
            .collect();
        let isolation_level = read_committed.into();
        let topics = (&topics).into();
        encode_request(header, &ListOffsetsRequest { replica_id, isolation_level, topics, timeout_ms: 20_000 })
    })
}

/// Decodes the response to [`list_offsets`].
pub fn decode_list_offsets(response: &Response, requested: &[Partition]) -> Results<i64> {
    let topics = response.decode::<ListOffsetsResponse<'_>>()?.topics;
    let results = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |it| {
            ((topic.name, TopicId::ZERO, it.partition_index), ApiError::read(it.error_code, None).map(|()| it.offset))
        })
    });
    Ok(in_order(requested, results))
}

/// Builds a DescribeProducers request.
pub fn describe_producers(partitions: Vec<(Partition, ())>) -> Call {
    Call::new(ApiKey::DescribeProducers, move |header| {
        let topics = by_topic(&partitions, |index, ()| index);
        let topics: Vec<_> = topics
            .iter()
            .map(|(it, indexes)| TopicRequest { name: &it.topic, partition_indexes: indexes.into() })
            .collect();
        encode_request(header, &DescribeProducersRequest { topics: (&topics).into() })
    })
}

/// Decodes the response to [`describe_producers`] into the open transactions, oldest first.
pub fn decode_open_transactions(response: &Response, requested: &[Partition]) -> Results<Vec<ProducerState>> {
    let topics = response.decode::<DescribeProducersResponse<'_>>()?.topics;
    let results = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |it| {
            let mut open: Vec<_> = it.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0).collect();
            open.sort_by_key(|it| it.current_txn_start_offset);
            ((topic.name, TopicId::ZERO, it.partition_index), ApiError::read(it.error_code, None).map(|()| open))
        })
    });
    Ok(in_order(requested, results))
}

/// The limits of a [`fetch`].
#[derive(Clone, Copy, Debug)]
pub struct FetchOptions {
    /// The size of the response. A single batch may exceed it.
    pub max_bytes: i32,
    /// The time to wait for records.
    pub max_wait_ms: i32,
    /// Whether to stop at the last stable offset and list aborted transactions.
    pub read_committed: bool,
}

/// A range of one partition's log.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// The log start offset.
    pub log_start: i64,
    /// The last stable offset.
    pub last_stable: i64,
    /// The high watermark.
    pub high_watermark: i64,
    /// The batches. The last may be incomplete.
    pub records: Bytes,
    /// The first offset and producer id of each aborted transaction whose marker was not taken yet.
    aborted: Vec<(i64, i64)>,
}

impl Chunk {
    /// Removes the first complete batch, and returns it with whether it has aborted records.
    ///
    /// # Errors
    /// The batch is malformed or has an older format.
    pub fn take_batch(&mut self) -> Result<Option<(Bytes, bool)>, MalformedBatch> {
        let Some(batch) = batches(&self.records).next().transpose()? else { return Ok(None) };
        let is_current = |(first, id): &(i64, i64)| *id == batch.producer_id() && *first <= batch.last_offset();
        let mut is_aborted = batch.attributes().is_transactional() && self.aborted.iter().any(is_current);

        // A marker has no aborted records. An abort marker ends its transaction.
        if batch.attributes().is_control() {
            let record = batch.records(batch.payload()).flatten().next();
            let control = record.as_ref().and_then(ControlRecord::parse);
            if control.is_some_and(|control| control.control_type == ControlType::Abort) {
                self.aborted.retain(|aborted| !is_current(aborted));
            }
            is_aborted = false;
        }

        let size = batch.size();
        Ok(Some((self.records.split_to(size), is_aborted)))
    }
}

/// Builds a Fetch request from partitions and their offsets. The first partitions are served first.
pub fn fetch(partitions: Vec<(Partition, i64)>, options: FetchOptions) -> Call {
    let FetchOptions { max_bytes, max_wait_ms, read_committed } = options;
    Call::new(ApiKey::Fetch, move |header| {
        let topics = by_topic(&partitions, |partition, &fetch_offset| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        });
        let topics: Vec<_> = (topics.iter())
            .map(|(it, entries)| FetchTopic { topic: &it.topic, topic_id: it.topic_id, partitions: entries.into() })
            .collect();
        let isolation_level = read_committed.into();
        let topics = (&topics).into();
        let request =
            FetchRequest { max_wait_ms, min_bytes: 1, max_bytes, isolation_level, topics, ..Default::default() };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`fetch`], without copying the records.
pub fn decode_fetch(response: &Response, requested: &[Partition]) -> Results<Chunk> {
    let decoded: FetchResponse<'_> = response.decode()?;
    if let Err(error) = ApiError::read(decoded.error_code, None) {
        return Ok(vec![Err(error); requested.len()]);
    }
    let results = decoded.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |it| {
            let records = it.records.and_then(|records| records.as_slice()).unwrap_or_default();
            let aborted = it.aborted_transactions.unwrap_or_default();
            let chunk = Chunk {
                log_start: it.log_start_offset,
                last_stable: it.last_stable_offset,
                high_watermark: it.high_watermark,
                records: response.frame.slice_ref(records),
                aborted: aborted.iter().map(|it| (it.first_offset, it.producer_id)).collect(),
            };
            ((topic.topic, topic.topic_id, it.partition_index), ApiError::read(it.error_code, None).map(|()| chunk))
        })
    });
    Ok(in_order(requested, results))
}

/// Encodes one partition's part of an [`import`], for a target partition that has `leader_epoch`.
pub fn encode_import(header: ImportHeader, source: &[RecordBatch<'_>], leader_epoch: i32) -> Vec<u8> {
    let mut records =
        Vec::with_capacity(size_of::<ImportHeader>() + source.iter().map(RecordBatch::size).sum::<usize>());
    records.extend_from_slice(&header.to_bytes());
    for batch in source {
        records.extend_from_slice(&prepare(batch, leader_epoch, header.epoch));
        records.extend_from_slice(batch.payload());
    }
    records
}

/// Builds an import from the results of [`encode_import`]. It is idempotent, and so is retried after a disconnect.
pub fn import(partitions: Vec<(Partition, Vec<u8>)>) -> Call {
    Call::new(ApiKey::Produce, move |header| {
        let topics = by_topic(&partitions, |index, records| PartitionProduceData { index, records: Some(records) });
        let topics: Vec<_> = (topics.iter())
            .map(|(it, data)| TopicProduceData { name: &it.topic, topic_id: it.topic_id, partition_data: data.into() })
            .collect();
        let request = ProduceRequest {
            transactional_id: None,
            acks: ACKS_IMPORT,
            timeout_ms: IMPORT_TIMEOUT_MS,
            topic_data: (&topics).into(),
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`import`] into the offsets from the log start to the committed log end.
pub fn decode_import(response: &Response, requested: &[Partition]) -> Results<std::ops::Range<i64>> {
    let topics = response.decode::<ProduceResponse<'_>>()?.responses;
    let results = topics.iter().flat_map(|topic| {
        topic.partition_responses.iter().map(move |it| {
            let result = ApiError::read(it.error_code, it.error_message);
            ((topic.name, topic.topic_id, it.index), result.map(|()| it.log_start_offset..it.base_offset))
        })
    });
    Ok(in_order(requested, results))
}
