//! OffsetForLeaderEpoch handler (KIP-101, KIP-320).
//!
//! Consumers use it to detect log truncation. A new leader's high watermark may trail the records that they have read, so
//! the end offset is that of the log, as in Kafka.

use alloc::vec::Vec;

use corelog_base::types::LeaderEpoch;
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::offset_for_leader_epoch::{
    END_OFFSET_UNDEFINED, EpochEndOffset, LEADER_EPOCH_UNDEFINED, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::{ByTopic, Location, PerPartition, locate_partition, not_leader_error};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: OffsetForLeaderEpochRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;

    let mut partitions = PerPartition::new(request_cx.is_subrequest, request.topics.len(), count, mark_missing);
    let is_broker = request_cx.is_allowed(cx, AclOperation::ClusterAction, Resource::Cluster);
    for topic in request.topics {
        let access = if is_broker {
            Ok(())
        } else {
            request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(topic.topic))
        };
        for requested in topic.partitions {
            let found = access.and_then(|()| locate(cx, topic.topic, &requested));
            partitions.push(found.ok(), look_up(cx, found, &requested));
        }
        partitions.end_topic(topic.topic);
    }

    let to = request_cx.to;
    let weight = size_of::<EpochEndOffset>() * count;
    Ok(partitions.respond_when_done(cx, weight, move |_, results| respond(to, &results)))
}

fn mark_missing(result: &mut EpochEndOffset) {
    result.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
}

fn respond(to: ReplyTo, results: &ByTopic<EpochEndOffset>) -> HandlerResult {
    let topics: Vec<_> = results
        .iter()
        .map(|(topic, partitions)| OffsetForLeaderTopicResult { topic, partitions: partitions.into() })
        .collect();
    to.respond(&OffsetForLeaderEpochResponse { topics: (&topics).into(), ..Default::default() })
}

/// Returns the result for one partition, or a placeholder if another shard owns it.
fn look_up(
    cx: &Context<'_>,
    found: Result<Location, ErrorCode>,
    requested: &OffsetForLeaderPartition,
) -> EpochEndOffset {
    let undefined = EpochEndOffset {
        error_code: ErrorCode::NONE,
        partition: requested.partition,
        leader_epoch: LEADER_EPOCH_UNDEFINED,
        end_offset: END_OFFSET_UNDEFINED,
    };
    let id = match found {
        Ok(Location::Local(id)) => id,
        Ok(Location::Remote(_) | Location::NotLeader) => return undefined,
        Err(error_code) => return EpochEndOffset { error_code, ..undefined },
    };

    let replica = cx.partitions.replica(id);
    if let Err(error_code) = replica.check_leader_epoch(LeaderEpoch(requested.current_leader_epoch)) {
        return EpochEndOffset { error_code, ..undefined };
    }
    match replica.end_of_epoch(LeaderEpoch(requested.leader_epoch)) {
        Some(found) => EpochEndOffset { leader_epoch: found.epoch.0, end_offset: found.end.0, ..undefined },
        None => undefined,
    }
}

fn locate(cx: &Context<'_>, topic: &str, requested: &OffsetForLeaderPartition) -> Result<Location, ErrorCode> {
    let topic = cx.metadata.image().topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let index = PartitionIndex(requested.partition);
    let assignment = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    match locate_partition(cx, topic, assignment) {
        Location::NotLeader => Err(not_leader_error(cx, topic, assignment, requested.current_leader_epoch)),
        found => Ok(found),
    }
}

#[cfg(test)]
mod tests;
