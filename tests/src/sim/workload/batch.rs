//! Raw record batches and Produce requests, for workloads that bypass the client's producer.

use std::sync::Arc;

use bytes::Bytes;
use corelog_client::call::{Call, Target};
use corelog_client::connection::Response;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::Segments;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::record_batch::conditional::EXPECTED_OFFSET_HEADER;
use corelog_wire::record_batch::{
    BatchBuilder, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NewRecord, Record, RecordBatch,
};

use super::super::history::History;
use super::super::values;
use super::WorkloadContext;

/// The last version of Produce and Fetch that names topics; later ones have their ids instead.
pub(super) const BY_NAME_MAX: i16 = 12;

/// The Produce request's `timeout_ms`.
const TIMEOUT_MS: i32 = 30_000;

/// Producer id, producer epoch and base sequence.
pub(super) type ProducerSequence = (i64, i16, i32);

/// An encoded record batch.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) bytes: Bytes,
    /// Record numbers.
    pub(super) records: Vec<u64>,
}

impl Batch {
    /// Builds a batch of `count` new records and registers them in the history.
    pub(super) fn new(
        cx: &mut WorkloadContext<'_>,
        sender: u32,
        count: usize,
        producer: Option<ProducerSequence>,
    ) -> Self {
        let (id, epoch, sequence) = producer.unwrap_or((NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE));
        let builder = BatchBuilder::new().producer(id, epoch, sequence);
        Self::build(cx, builder, count, 0, |history, now_ms| history.sent(sender, 0, true, now_ms))
    }

    /// Builds a batch of a transaction. `key` is 0 for none. Unless `is_unique`, the log may hold the batch twice.
    pub(super) fn transactional(
        cx: &mut WorkloadContext<'_>,
        transaction: u32,
        count: usize,
        (id, epoch, sequence): ProducerSequence,
        key: u32,
        is_unique: bool,
    ) -> Self {
        let builder = BatchBuilder::new().producer(id, epoch, sequence).transactional(true);
        Self::build(cx, builder, count, key, |history, now_ms| {
            // Records are ordered only within their transaction, so it is their sender.
            history.sent(u32::MAX - transaction, key, is_unique, now_ms);
            history.sent_in(transaction);
        })
    }

    fn build(
        cx: &mut WorkloadContext<'_>,
        mut builder: BatchBuilder,
        count: usize,
        key: u32,
        register: impl Fn(&mut History, i64),
    ) -> Self {
        let mut records = Vec::new();
        let mut value = Vec::new();
        let key_bytes = values::key(key);
        for _ in 0..count {
            let number = cx.history.next_record();
            values::write_value(number, &mut value);
            let key = (key > 0).then_some(&key_bytes[..]);
            builder.append(&NewRecord { timestamp: cx.wall_ms, key, value: Some(&value), headers: &[] });
            register(cx.history, cx.wall_ms);
            records.push(number.into());
        }
        Self { bytes: builder.build().into(), records }
    }

    /// Returns the same records with other producer fields.
    pub(super) fn with_producer(&self, producer: ProducerSequence) -> Self {
        self.rebuild(producer, None)
    }

    /// Returns the same batch for conditional produce at base offset `offset`.
    pub(super) fn expecting(&self, offset: i64) -> Self {
        let (batch, _) = RecordBatch::split_from(&self.bytes).expect("the batch is complete");
        self.rebuild((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), Some(offset))
    }

    fn rebuild(&self, (id, epoch, sequence): ProducerSequence, expected_offset: Option<i64>) -> Self {
        let (batch, _) = RecordBatch::split_from(&self.bytes).expect("the batch is complete");
        let mut builder = BatchBuilder::new().producer(id, epoch, sequence);
        for record in batch.records(batch.payload()) {
            let Record { timestamp, key, value, offset, .. } = record.expect("the batch is valid");
            let expected = expected_offset.map(|base| (base + offset).to_string());
            let header = expected.as_ref().map(|text| (EXPECTED_OFFSET_HEADER.as_bytes(), Some(text.as_bytes())));
            builder.append(&NewRecord { timestamp, key, value, headers: header.as_slice() });
        }
        Self { bytes: builder.build().into(), records: self.records.clone() }
    }

    /// Builds an `acks=all` request. With `twice`, an `acks=0` copy immediately precedes it.
    pub(super) fn produce(&self, topic: &Arc<str>, partition: i32, twice: bool) -> Call {
        self.produce_with_acks(topic, partition, -1, twice)
    }

    /// Like [`Self::produce`], with any `acks` that has a response.
    pub(super) fn produce_with_acks(&self, topic: &Arc<str>, partition: i32, acks: i16, twice: bool) -> Call {
        let name = topic.clone();
        let bytes = self.bytes.clone();
        let call = Call::new(ApiKey::Produce, move |header| {
            let data = [PartitionProduceData { index: partition, records: Some(&bytes) }];
            let topics = [TopicProduceData { name: &name, partition_data: (&data).into(), ..Default::default() }];
            let with = |acks| {
                let topic_data = (&topics).into();
                encode_request(
                    header,
                    &ProduceRequest { acks, timeout_ms: TIMEOUT_MS, topic_data, ..Default::default() },
                )
            };
            let mut frames = if twice { with(0)? } else { Segments::new() };
            frames.extend(with(acks)?);
            Ok(frames)
        });
        let mut call = call.to(Target::Leader(topic.clone(), partition)).mutating();
        call.version_max = BY_NAME_MAX;
        call
    }
}

/// Returns the error code and base offset of a single-partition Produce response.
pub(super) fn parse_produce_response(response: &Response) -> Result<(ErrorCode, i64), DecodeError> {
    let response: ProduceResponse<'_> = response.decode()?;
    let first = response.responses.iter().flat_map(|topic| topic.partition_responses).next();
    Ok(first.map_or((ErrorCode::UNKNOWN_SERVER_ERROR, -1), |one| (one.error_code, one.base_offset)))
}
