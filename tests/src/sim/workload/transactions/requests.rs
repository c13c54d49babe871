//! The requests of a transactional producer, and the lookup of coordinators.

use std::sync::Arc;

use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_wire::api::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use corelog_wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use corelog_wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::super::super::history::ProducerIdentity;
use super::super::batch::Batch;
use super::PLAIN_TOPIC;

/// The identity in the first InitProducerId of a producer.
pub(in super::super) const NO_IDENTITY: ProducerIdentity = (-1, -1);

/// The Produce request's `timeout_ms`.
const PRODUCE_TIMEOUT_MS: i32 = 1_500;

/// A topic and partition.
pub(in super::super) type Partition = (Arc<str>, i32);

/// A request of a transactional producer.
#[derive(Clone, Debug)]
pub(in super::super) enum Request {
    /// InitProducerId with this transaction timeout in milliseconds.
    Init(i32),
    AddPartitions(Vec<Partition>),
    AddOffsets,
    Produce(Vec<(Partition, Batch)>),
    CommitOffset(i64),
    /// EndTxn, true for a commit.
    End(bool),
}

/// The decoded response to a [`Request`].
#[derive(Debug, Default)]
pub(in super::super) struct Reply {
    /// The first error, preferring one that is not retriable.
    pub(in super::super) error: Option<ErrorCode>,
    pub(in super::super) identity: Option<ProducerIdentity>,
    /// The base offset of each appended batch, or -1 if it is unknown.
    pub(super) appended: Vec<(Partition, i64)>,
}

impl Request {
    pub(super) fn api(&self) -> ApiKey {
        match self {
            Self::Init(_) => ApiKey::InitProducerId,
            Self::AddPartitions(_) => ApiKey::AddPartitionsToTxn,
            Self::AddOffsets => ApiKey::AddOffsetsToTxn,
            Self::Produce(_) => ApiKey::Produce,
            Self::CommitOffset(_) => ApiKey::TxnOffsetCommit,
            Self::End(_) => ApiKey::EndTxn,
        }
    }

    /// Builds the call in the highest version of transaction version 1 or 2 that names topics.
    pub(in super::super) fn call(
        &self,
        id: &Arc<str>,
        (producer_id, producer_epoch): ProducerIdentity,
        is_v2: bool,
    ) -> Call {
        let request = self.clone();
        let id = id.clone();
        let mut call = Call::new(self.api(), move |header| {
            let transactional_id = &*id;
            match request {
                Self::Init(transaction_timeout_ms) => {
                    let transactional_id = Some(transactional_id);
                    encode_request(
                        header,
                        &InitProducerIdRequest {
                            transactional_id,
                            transaction_timeout_ms,
                            producer_id,
                            producer_epoch,
                        },
                    )
                }
                Self::AddPartitions(ref partitions) => {
                    let topics = partitions.iter().map(|(name, index)| AddPartitionsToTxnTopic {
                        name,
                        partitions: std::slice::from_ref(index).into(),
                    });
                    let topics: Vec<_> = topics.collect();
                    let request = AddPartitionsToTxnRequest {
                        v3_and_below_transactional_id: transactional_id,
                        v3_and_below_producer_id: producer_id,
                        v3_and_below_producer_epoch: producer_epoch,
                        v3_and_below_topics: (&topics).into(),
                        ..Default::default()
                    };
                    encode_request(header, &request)
                }
                Self::AddOffsets => encode_request(
                    header,
                    &AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id: &id },
                ),
                Self::Produce(ref batches) => {
                    let data = batches
                        .iter()
                        .map(|(to, batch)| [PartitionProduceData { index: to.1, records: Some(&batch.bytes) }]);
                    let data: Vec<_> = data.collect();
                    let topics = batches.iter().zip(&data).map(|(((name, _), _), data)| TopicProduceData {
                        name,
                        partition_data: data.into(),
                        ..Default::default()
                    });
                    let topics: Vec<_> = topics.collect();
                    let transactional_id = Some(transactional_id);
                    let topic_data = (&topics).into();
                    encode_request(
                        header,
                        &ProduceRequest { transactional_id, acks: -1, timeout_ms: PRODUCE_TIMEOUT_MS, topic_data },
                    )
                }
                Self::CommitOffset(committed_offset) => {
                    let partitions = [TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
                    let partitions = (&partitions).into();
                    let topics = [TxnOffsetCommitRequestTopic { name: PLAIN_TOPIC, partitions, ..Default::default() }];
                    let request = TxnOffsetCommitRequest {
                        transactional_id,
                        group_id: &id,
                        producer_id,
                        producer_epoch,
                        topics: (&topics).into(),
                        ..Default::default()
                    };
                    encode_request(header, &request)
                }
                Self::End(committed) => {
                    encode_request(header, &EndTxnRequest { transactional_id, producer_id, producer_epoch, committed })
                }
            }
        });
        call.version_max = match self {
            Self::Init(_) => 5,
            Self::AddPartitions(_) | Self::AddOffsets => 3,
            Self::Produce(_) => 11 + i16::from(is_v2),
            Self::CommitOffset(_) | Self::End(_) => 4 + i16::from(is_v2),
        };
        call.mutating()
    }

    pub(in super::super) fn decode(&self, raw: &Response) -> Result<Reply, DecodeError> {
        let mut reply = Reply::default();
        let codes: Vec<ErrorCode> = match self {
            Self::Init(_) => {
                let response: InitProducerIdResponse = raw.decode()?;
                reply.identity = Some((response.producer_id, response.producer_epoch));
                vec![response.error_code]
            }
            Self::AddPartitions(_) => {
                let topics = raw.decode::<AddPartitionsToTxnResponse<'_>>()?.results_by_topic_v3_and_below;
                let codes = topics.iter().flat_map(|it| it.results_by_partition).map(|it| it.partition_error_code);
                codes.filter(|code| *code != ErrorCode::OPERATION_NOT_ATTEMPTED).collect()
            }
            Self::AddOffsets => vec![raw.decode::<AddOffsetsToTxnResponse>()?.error_code],
            Self::Produce(_) => {
                let mut codes = Vec::new();
                for topic in raw.decode::<ProduceResponse<'_>>()?.responses {
                    for it in topic.partition_responses {
                        match it.error_code {
                            ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER => {
                                reply.appended.push(((topic.name.into(), it.index), it.base_offset))
                            }
                            code => codes.push(code),
                        }
                    }
                }
                codes
            }
            Self::CommitOffset(_) => {
                let topics = raw.decode::<TxnOffsetCommitResponse<'_>>()?.topics;
                topics.iter().flat_map(|it| it.partitions).map(|it| it.error_code).collect()
            }
            Self::End(_) => {
                let response: EndTxnResponse = raw.decode()?;
                reply.identity = Some((response.producer_id, response.producer_epoch)).filter(|it| *it != NO_IDENTITY);
                vec![response.error_code]
            }
        };
        reply.error = codes.into_iter().filter(|code| !code.is_none()).min_by_key(|code| code.is_retriable());
        Ok(reply)
    }
}

/// Builds a FindCoordinator request, which also creates the coordinator's topic.
pub(in super::super) fn find_coordinator(key_type: i8, key: &Arc<str>) -> Call {
    let key = key.clone();
    let mut call = Call::new(ApiKey::FindCoordinator, move |header| {
        encode_request(header, &FindCoordinatorRequest { key: &key, key_type, ..Default::default() })
    });
    call.version_max = 3;
    call
}

/// Returns the broker in the response to [`find_coordinator`].
pub(in super::super) fn decode_coordinator(raw: &Response) -> Result<Option<i32>, DecodeError> {
    let response: FindCoordinatorResponse<'_> = raw.decode()?;
    Ok(response.error_code.is_none().then_some(response.node_id))
}
