//! Admin requests for transactions (KIP-664).
//!
//! As in [`crate::admin`], each operation is a pure request builder and response decoder.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_wire::api::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, ProducerState, TopicRequest,
};
use corelog_wire::api::describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use corelog_wire::api::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use corelog_wire::api::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::call::{Call, Target};
use crate::cluster_admin::TopicPartition;
use crate::connection::Response;

/// Transaction states as spelled in the protocol.
pub const STATES: [&str; 7] =
    ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", "PrepareEpochFence"];

/// The result of an operation whose response may carry an error code.
pub type Reply<T> = Result<T, ErrorCode>;

/// One entry of a ListTransactions response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedTransaction {
    /// Transactional id.
    pub id: String,
    /// Producer id.
    pub producer_id: i64,
    /// State, such as `Ongoing`.
    pub state: String,
}

/// A transactional id in a DescribeTransactions response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// State, such as `Ongoing`.
    pub state: String,
    /// Producer id.
    pub producer_id: i64,
    /// Producer epoch.
    pub producer_epoch: i16,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// Start of the current or last transaction in Unix milliseconds, or -1.
    pub start_time_ms: i64,
    /// The topics and partitions of the current transaction, sorted.
    pub partitions: Vec<(String, i32)>,
}

/// Builds a ListTransactions request, filtered by `states` unless that is empty.
pub fn list_transactions(broker: i32, states: Vec<String>) -> Call {
    let call = Call::new(ApiKey::ListTransactions, move |header| {
        let states: Vec<&str> = states.iter().map(String::as_str).collect();
        encode_request(header, &ListTransactionsRequest { state_filters: (&states).into(), ..Default::default() })
    });
    call.to(Target::Broker(broker))
}

/// Builds a ListTransactions request for the transactional ids of some producers.
pub fn list_transactions_of(broker: i32, producer_ids: Vec<i64>) -> Call {
    let call = Call::new(ApiKey::ListTransactions, move |header| {
        let request = ListTransactionsRequest { producer_id_filters: (&producer_ids).into(), ..Default::default() };
        encode_request(header, &request)
    });
    call.to(Target::Broker(broker))
}

/// Decodes the response to [`list_transactions`] or [`list_transactions_of`].
pub fn decode_list_transactions(response: &Response) -> Result<Reply<Vec<ListedTransaction>>, DecodeError> {
    let response: ListTransactionsResponse<'_> = response.decode()?;
    let listed = response.transaction_states.iter().map(|entry| ListedTransaction {
        id: entry.transactional_id.to_owned(),
        producer_id: entry.producer_id,
        state: entry.transaction_state.to_owned(),
    });
    Ok(reply(Some((response.error_code, listed.collect()))))
}

/// Builds a DescribeTransactions request.
pub fn describe_transaction(coordinator: i32, id: Arc<str>) -> Call {
    let call = Call::new(ApiKey::DescribeTransactions, move |header| {
        encode_request(header, &DescribeTransactionsRequest { transactional_ids: (&[&*id]).into() })
    });
    call.to(Target::Broker(coordinator))
}

/// Decodes the response to [`describe_transaction`].
pub fn decode_describe_transaction(response: &Response) -> Result<Reply<TransactionDescription>, DecodeError> {
    let response: DescribeTransactionsResponse<'_> = response.decode()?;
    Ok(reply(response.transaction_states.first().map(|entry| {
        let topics = entry.topics.iter();
        let mut partitions: Vec<_> =
            topics.flat_map(|it| it.partitions.iter().map(move |index| (it.topic.to_owned(), index))).collect();
        partitions.sort();
        let description = TransactionDescription {
            state: entry.transaction_state.to_owned(),
            producer_id: entry.producer_id,
            producer_epoch: entry.producer_epoch,
            timeout_ms: entry.transaction_timeout_ms,
            start_time_ms: entry.transaction_start_time_ms,
            partitions,
        };
        (entry.error_code, description)
    })))
}

/// Builds a DescribeProducers request to a partition's leader.
pub fn describe_producers(topic: Arc<str>, partition: i32) -> Call {
    let target = Target::Leader(topic.clone(), partition);
    let call = Call::new(ApiKey::DescribeProducers, move |header| {
        let indexes = [partition];
        let topics = [TopicRequest { name: &topic, partition_indexes: (&indexes).into() }];
        encode_request(header, &DescribeProducersRequest { topics: (&topics).into() })
    });
    call.to(target)
}

/// Decodes the response to [`describe_producers`].
pub fn decode_describe_producers(response: &Response) -> Result<Reply<Vec<ProducerState>>, DecodeError> {
    let response: DescribeProducersResponse<'_> = response.decode()?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    Ok(reply(partition.map(|it| (it.error_code, it.active_producers.iter().collect()))))
}

/// Like [`describe_producers`], for several partitions of one leader.
pub fn describe_producers_on(leader: i32, partitions: &[TopicPartition]) -> Call {
    let topics = by_topic(partitions, |index| index);
    let call = Call::new(ApiKey::DescribeProducers, move |header| {
        let topics: Vec<_> =
            topics.iter().map(|(name, indexes)| TopicRequest { name, partition_indexes: indexes.into() }).collect();
        encode_request(header, &DescribeProducersRequest { topics: (&topics).into() })
    });
    call.to(Target::Broker(leader))
}

/// Decodes the response to [`describe_producers_on`] into the open transactions. Skips partitions with a retriable error.
pub fn decode_open_transactions(
    response: &Response,
) -> Result<Reply<Vec<(TopicPartition, ProducerState)>>, DecodeError> {
    let response: DescribeProducersResponse<'_> = response.decode()?;
    let mut open = Vec::new();
    for topic in response.topics {
        for partition in topic.partitions {
            if !partition.error_code.is_none() && !partition.error_code.is_retriable() {
                return Ok(Err(partition.error_code));
            }
            for producer in partition.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0) {
                open.push(((topic.name.to_owned(), partition.partition_index), producer));
            }
        }
    }
    Ok(Ok(open))
}

/// Builds a ListOffsets request for high watermarks or, with `read_committed`, last stable offsets.
pub fn list_end_offsets(leader: i32, partitions: &[TopicPartition], read_committed: bool) -> Call {
    let latest =
        |partition_index| ListOffsetsPartition { partition_index, timestamp: LATEST_TIMESTAMP, ..Default::default() };
    let topics = by_topic(partitions, latest);
    let call = Call::new(ApiKey::ListOffsets, move |header| {
        let topics: Vec<_> =
            topics.iter().map(|(name, entries)| ListOffsetsTopic { name, partitions: entries.into() }).collect();
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(read_committed && header.request_api_version >= 2),
            topics: (&topics).into(),
            ..Default::default()
        };
        encode_request(header, &request)
    });
    call.to(Target::Broker(leader))
}

/// Decodes the response to [`list_end_offsets`]. Skips partitions with an error.
pub fn decode_end_offsets(response: &Response) -> Result<BTreeMap<TopicPartition, i64>, DecodeError> {
    let response: ListOffsetsResponse<'_> = response.decode()?;
    let mut offsets = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions.iter().filter(|it| it.error_code.is_none()) {
            offsets.insert((topic.name.to_owned(), partition.partition_index), partition.offset);
        }
    }
    Ok(offsets)
}

fn by_topic<T>(partitions: &[TopicPartition], entry: impl Fn(i32) -> T) -> BTreeMap<String, Vec<T>> {
    let mut topics: BTreeMap<String, Vec<T>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic.clone()).or_default().push(entry(*index));
    }
    topics
}

/// Builds a WriteTxnMarkers request that aborts the open transaction of `producer` in one partition, without its coordinator.
pub fn abort_transaction(topic: Arc<str>, partition: i32, producer: ProducerState) -> Call {
    let target = Target::Leader(topic.clone(), partition);
    let call = Call::new(ApiKey::WriteTxnMarkers, move |header| {
        let indexes = [partition];
        let topics = [WritableTxnMarkerTopic { name: &topic, partition_indexes: (&indexes).into() }];
        let markers = [WritableTxnMarker {
            producer_id: producer.producer_id,
            producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(-1),
            transaction_result: false,
            topics: (&topics).into(),
            // A producer without a marker has none. Epoch 0 fences no coordinator.
            coordinator_epoch: producer.coordinator_epoch.max(0),
            transaction_version: 0,
        }];
        encode_request(header, &WriteTxnMarkersRequest { markers: (&markers).into() })
    });
    call.to(target).mutating()
}

/// Decodes the response to [`abort_transaction`].
pub fn decode_abort_transaction(response: &Response) -> Result<Reply<()>, DecodeError> {
    let response: WriteTxnMarkersResponse<'_> = response.decode()?;
    let partition = response.markers.first().and_then(|marker| marker.topics.first()?.partitions.first());
    Ok(reply(partition.map(|it| (it.error_code, ()))))
}

/// Converts the requested entry of a response, which a faulty broker may omit.
fn reply<T>(entry: Option<(ErrorCode, T)>) -> Reply<T> {
    let (error, value) = entry.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    if error.is_none() { Ok(value) } else { Err(error) }
}
