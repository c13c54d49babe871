//! DescribeProducers handler (KIP-664): returns the producers and their open transactions as of the local replica's log
//! end offset.

use alloc::vec::Vec;

use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::topic_name;
use corelog_partition::ReplicaHandle;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::described::has_duplicate_partitions;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::{ByTopic, Location, PerPartition, locate_any_replica};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// Sentinel for an absent sequence, epoch or offset.
const NONE: i32 = -1;

/// The producers of one partition.
#[derive(Debug)]
pub(crate) struct PartitionProducers {
    index: i32,
    outcome: Result<Vec<ProducerState>, ErrorCode>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeProducersRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partition_indexes.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;

    let mut partitions = PerPartition::new(request_cx.is_subrequest, request.topics.len(), count, mark_missing);
    let named = request.topics.iter().map(|topic| (topic.name, topic.partition_indexes));
    let mut room = services.described.room(cx, has_duplicate_partitions(named));
    for topic in request.topics {
        let access = match topic_name::validate(topic.name) {
            Ok(_) => request_cx.authorize(cx, AclOperation::Read, Resource::Topic(topic.name)),
            Err(_) => Err(ErrorCode::INVALID_TOPIC_EXCEPTION),
        };
        for index in topic.partition_indexes {
            let found = access.and_then(|()| locate(cx, topic.name, index));
            let outcome = match found {
                Ok(Location::Local(id)) => describe(cx.partitions.replica(id), &mut room.remaining),
                // Placeholder, replaced by the sub-response.
                Ok(Location::Remote(_) | Location::NotLeader) => Ok(Vec::new()),
                Err(error) => Err(error),
            };
            partitions.push(found.ok(), PartitionProducers { index, outcome });
        }
        partitions.end_topic(topic.name);
    }

    let to = request_cx.to;
    let weight = size_of::<PartitionProducers>() * count + services.described.charge(room);
    Ok(partitions.respond_when_done(cx, weight, move |_, results| respond(to, &results)))
}

fn locate(cx: &Context<'_>, topic: &str, index: i32) -> Result<Location, ErrorCode> {
    let topic = cx.metadata.image().topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let assignment = topic.partition(PartitionIndex(index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    match locate_any_replica(cx, topic, assignment) {
        Location::NotLeader => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        found => Ok(found),
    }
}

/// Describes the producers of a replica, unless they exceed the `remaining` bytes of the response.
fn describe(replica: ReplicaHandle<'_>, remaining: &mut usize) -> Result<Vec<ProducerState>, ErrorCode> {
    *remaining = remaining
        .checked_sub(replica.producer_count() * size_of::<ProducerState>())
        .ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;

    let states = replica.producers().map(|(producer_id, producer)| ProducerState {
        producer_id,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.batches.back().map_or(NONE, |batch| batch.last_sequence),
        last_timestamp: producer.last_timestamp_ms,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.transaction_first_offset.map_or(NONE.into(), |first| first.0),
    });
    Ok(states.collect())
}

impl PartitionProducers {
    fn response(&self) -> PartitionResponse<'_> {
        PartitionResponse {
            partition_index: self.index,
            error_code: self.outcome.as_ref().err().copied().unwrap_or(ErrorCode::NONE),
            error_message: None,
            active_producers: self.outcome.as_deref().unwrap_or_default().into(),
        }
    }
}

fn mark_missing(result: &mut PartitionProducers) {
    result.outcome = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

fn respond(to: ReplyTo, results: &ByTopic<PartitionProducers>) -> HandlerResult {
    let rows: Vec<(&str, Vec<PartitionResponse<'_>>)> = results
        .iter()
        .map(|(name, partitions)| (name, partitions.iter().map(PartitionProducers::response).collect()))
        .collect();
    let topics: Vec<_> =
        rows.iter().map(|(name, partitions)| TopicResponse { name, partitions: partitions.into() }).collect();
    to.respond(&DescribeProducersResponse { topics: (&topics).into(), ..Default::default() })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::api::describe_producers::TopicRequest;
    use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
    use corelog_wire::api_key::ApiKey;
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;
    use crate::server::testing::{TestBroker, decode, on_shard};

    const NOW_MS: i64 = 1_700_000_000_000;

    fn batch(producer_id: i64, base_sequence: i32) -> Vec<u8> {
        let mut builder = BatchBuilder::new().producer(producer_id, 3, base_sequence);
        for value in [&b"a"[..], b"b"] {
            builder.append(&NewRecord { timestamp: NOW_MS, key: None, value: Some(value), headers: &[] });
        }
        builder.build()
    }

    #[test]
    fn producers_of_every_shard_are_described() {
        for shards in [1, 3] {
            let mut host = TestBroker::with_shards(shards, |_| {});
            host.create_topic("t", 3, &[]);
            let id = host.open(on_shard(shards as u16 - 1, 1));
            for (index, producer_id, base_sequence) in [(0, 70, 0), (2, 90, 0), (2, 70, 0), (2, 90, 2)] {
                let records = batch(producer_id, base_sequence);
                let partitions = [PartitionProduceData { index, records: Some(&records) }];
                let topics =
                    [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
                let request =
                    ProduceRequest { acks: -1, timeout_ms: 9_000, topic_data: (&topics).into(), ..Default::default() };
                host.send(id, 9, &request);
                host.commit();
                host.reply(id);
            }
            let topics = [
                TopicRequest { name: "t", partition_indexes: (&[0, 1, 2, 3]).into() },
                TopicRequest { name: "x", partition_indexes: (&[0]).into() },
                TopicRequest { name: "no/name", partition_indexes: (&[0]).into() },
            ];
            let reply = host.round_trip(id, 0, &DescribeProducersRequest { topics: (&topics).into() });
            let response: DescribeProducersResponse<'_> = decode(ApiKey::DescribeProducers, 0, &reply);
            let rows: Vec<_> = response
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter())
                .map(|it| {
                    let producers = it.active_producers.iter().map(|it| (it.producer_id, it.last_sequence));
                    (it.partition_index, it.error_code, producers.collect::<Vec<_>>())
                })
                .collect();
            let unknown = |index| (index, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, vec![]);
            let expected = vec![
                (0, ErrorCode::NONE, vec![(70, 1)]),
                (1, ErrorCode::NONE, vec![]),
                (2, ErrorCode::NONE, vec![(70, 1), (90, 3)]),
                unknown(3),
                unknown(0),
                (0, ErrorCode::INVALID_TOPIC_EXCEPTION, vec![]),
            ];
            assert_eq!(rows, expected);
            let producer =
                response.topics.first().unwrap().partitions.first().unwrap().active_producers.first().unwrap();
            assert_eq!((producer.producer_epoch, producer.last_timestamp), (3, NOW_MS));
            assert_eq!((producer.coordinator_epoch, producer.current_txn_start_offset), (-1, -1));
        }
    }
}
