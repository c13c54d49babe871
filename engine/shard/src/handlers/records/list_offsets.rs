//! ListOffsets handler: earliest, latest and timestamp-based offset lookups.
//!
//! With `read_committed`, the latest offset is the last stable offset, and records at or above it are not found.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::replica;
use corelog_storage::{FoundOffset, Lookup, PartitionId, ReadId, TimestampTarget};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP, LATEST_TIERED_TIMESTAMP,
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, MAX_TIMESTAMP,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Gathered, LookupDone, Status, TryComplete, Wait};
use crate::handlers::records::fetch::READ_COMMITTED;
use crate::handlers::subrequest::{Location, PerPartition, locate_partition};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse};
use crate::security::Resource;

/// The first version with leader epochs (KIP-320).
const FIRST_WITH_EPOCHS: i16 = 4;
const FIRST_WITH_OFFSET_NOT_AVAILABLE: i16 = 5;
/// Unknown offset or timestamp.
const UNKNOWN: i64 = -1;
const UNKNOWN_EPOCH: i32 = -1;

/// A request waiting for disk lookups or sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedListOffsets {
    to: ReplyTo,
    partitions: PerPartition<ListOffsetsPartitionResponse>,
    /// Maps the index of each partition with a pending lookup to the offset below which a result is visible.
    pending_lookups: BTreeMap<usize, Offset>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ListOffsetsRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;
    let partitions = PerPartition::new(request_cx.is_subrequest, request.topics.len(), count);
    let mut pending = DelayedListOffsets { to: request_cx.to, partitions, pending_lookups: BTreeMap::new() };
    let duplicates = duplicates(&request);
    let mut lookups = Vec::new();
    for topic in request.topics {
        let access = request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(topic.name));
        for partition in topic.partitions {
            let mut response = ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: ErrorCode::NONE,
                timestamp: UNKNOWN,
                offset: UNKNOWN,
                leader_epoch: UNKNOWN_EPOCH,
            };
            let mut location = None;
            if let Err(error) = access {
                response.error_code = error;
            } else if duplicates.contains(&(topic.name, partition.partition_index)) {
                response.error_code = ErrorCode::INVALID_REQUEST;
            } else if !is_supported(partition.timestamp, request_cx.to.version) {
                response.error_code = ErrorCode::UNSUPPORTED_VERSION;
            } else {
                match locate(cx, topic.name, &partition) {
                    Ok(found) => {
                        location = Some(found);
                        if let Location::Local(id) = found {
                            let stable_end = (request.isolation_level == READ_COMMITTED)
                                .then(|| replica::last_stable_offset(cx.logs.partition(id)));
                            if let Some(read) =
                                look_up(cx, id, request_cx.to.version, stable_end, &partition, &mut response)
                            {
                                lookups.push((read, pending.partitions.len()));
                                pending
                                    .pending_lookups
                                    .insert(pending.partitions.len(), stable_end.unwrap_or(Offset::MAX));
                            }
                        }
                    }
                    Err(error) => response.error_code = error,
                }
            }
            pending.partitions.push(location, response);
        }
        pending.partitions.end_topic(topic.name);
    }
    if pending.is_complete() {
        return Ok(pending.on_complete(services, cx));
    }
    let shards = pending.partitions.pending_shards().to_vec();
    let weight = core::mem::size_of::<ListOffsetsPartitionResponse>() * pending.partitions.len();
    Ok(Wait::new(weight).lookups(lookups).shards(shards).delay(pending))
}

/// Partitions that the request names more than once.
fn duplicates<'a>(request: &ListOffsetsRequest<'a>) -> BTreeSet<(&'a str, i32)> {
    let (mut seen, mut duplicates) = (BTreeSet::new(), BTreeSet::new());
    for topic in request.topics {
        for partition in topic.partitions {
            let key = (topic.name, partition.partition_index);
            if !seen.insert(key) {
                duplicates.insert(key);
            }
        }
    }
    duplicates
}

/// Whether `version` supports `timestamp`. Negative timestamps are sentinels.
fn is_supported(timestamp: i64, version: i16) -> bool {
    let since = match timestamp {
        0.. | LATEST_TIMESTAMP | EARLIEST_TIMESTAMP => 1,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL_TIMESTAMP => 8,
        LATEST_TIERED_TIMESTAMP => 9,
        EARLIEST_PENDING_UPLOAD_TIMESTAMP => 11,
        _ => i16::MAX,
    };
    version >= since
}

fn locate(cx: &Context<'_>, topic: &str, requested: &ListOffsetsPartition) -> Result<Location, ErrorCode> {
    let image = cx.metadata.image();
    let topic = image.topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let index = PartitionIndex(requested.partition_index);
    let assignment = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    match locate_partition(cx, topic, assignment) {
        Location::NotLeader => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        found => Ok(found),
    }
}

/// Validates the client's leader epoch; -1 skips the check (KIP-320).
pub(super) fn check_leader_epoch(
    cx: &Context<'_>,
    id: PartitionId,
    client_epoch: LeaderEpoch,
) -> Result<(), ErrorCode> {
    let leader_epoch = cx.logs.leader_epoch(id);
    match client_epoch {
        LeaderEpoch(UNKNOWN_EPOCH) => Ok(()),
        _ if client_epoch < leader_epoch => Err(ErrorCode::FENCED_LEADER_EPOCH),
        _ if client_epoch > leader_epoch => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        _ => Ok(()),
    }
}

/// Fills in the response, or returns the disk read to wait for.
fn look_up(
    cx: &mut Context<'_>,
    id: PartitionId,
    version: i16,
    stable_end: Option<Offset>,
    requested: &ListOffsetsPartition,
    response: &mut ListOffsetsPartitionResponse,
) -> Option<ReadId> {
    if let Err(error) = check_leader_epoch(cx, id, LeaderEpoch(requested.current_leader_epoch)) {
        response.error_code = error;
        return None;
    }
    let target = match requested.timestamp {
        // A new leader must not return a lower offset than its predecessor did (KIP-207).
        LATEST_TIMESTAMP | MAX_TIMESTAMP | 0.. if cx.replicas.is_high_watermark_stale(cx.logs, id) => {
            response.error_code = match version >= FIRST_WITH_OFFSET_NOT_AVAILABLE {
                true => ErrorCode::OFFSET_NOT_AVAILABLE,
                false => ErrorCode::LEADER_NOT_AVAILABLE,
            };
            return None;
        }
        LATEST_TIMESTAMP => {
            response.offset = stable_end.unwrap_or_else(|| replica::high_watermark(cx.logs.partition(id))).0;
            response.leader_epoch = cx.logs.leader_epoch(id).0;
            return None;
        }
        // Identical without tiered storage.
        EARLIEST_TIMESTAMP | EARLIEST_LOCAL_TIMESTAMP => {
            response.offset = cx.logs.log_start_offset(id).0;
            response.leader_epoch = epoch_at(cx, id, Offset(response.offset)).0;
            return None;
        }
        LATEST_TIERED_TIMESTAMP | EARLIEST_PENDING_UPLOAD_TIMESTAMP => return None,
        MAX_TIMESTAMP => TimestampTarget::Max,
        timestamp => TimestampTarget::At(timestamp),
    };
    match replica::lookup_timestamp(cx.logs, id, target, cx.actions) {
        Lookup::Done(found) => {
            fill_in(response, found, stable_end.unwrap_or(Offset::MAX));
            None
        }
        Lookup::Pending(read) => Some(read),
        Lookup::Failed(error) => {
            response.error_code = error;
            None
        }
    }
}

/// The leader epoch of the record at `offset`, or the one that the next record gets.
fn epoch_at(cx: &Context<'_>, id: PartitionId, offset: Offset) -> LeaderEpoch {
    let partition = cx.logs.partition(id);
    match partition.epochs.epoch_at(offset) {
        Some(leader_epoch) => leader_epoch,
        None if offset == partition.log_end => partition.leader_epoch,
        None => LeaderEpoch(UNKNOWN_EPOCH),
    }
}

fn fill_in(response: &mut ListOffsetsPartitionResponse, found: Option<FoundOffset>, end: Offset) {
    if let Some(FoundOffset { offset, timestamp_ms, leader_epoch }) = found.filter(|found| found.offset < end) {
        *response = ListOffsetsPartitionResponse {
            offset: offset.0,
            timestamp: timestamp_ms,
            leader_epoch: leader_epoch.0,
            ..*response
        };
    }
}

impl DelayedListOffsets {
    fn is_complete(&self) -> bool {
        self.pending_lookups.is_empty() && self.partitions.pending_shards().is_empty()
    }
}

impl DelayedOperation for DelayedListOffsets {
    fn on_complete(mut self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        if self.to.version < FIRST_WITH_EPOCHS {
            self.partitions.results_mut().iter_mut().for_each(|result| result.leader_epoch = UNKNOWN_EPOCH);
        }
        let results = match self.partitions.finish() {
            Ok(results) => results,
            Err(local) => return HandlerResult::SubResponse(SubResponse::ListOffsets(local)),
        };
        let topics: Vec<_> = results
            .iter()
            .map(|(name, partitions)| ListOffsetsTopicResponse { name, partitions: partitions.into() })
            .collect();
        self.to.respond(&ListOffsetsResponse { topics: (&topics).into(), ..ListOffsetsResponse::default() })
    }
}

impl TryComplete<LookupDone> for DelayedListOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, LookupDone(index, result): LookupDone) -> Status {
        let end = self.pending_lookups.remove(&index).expect("the lookup is pending");
        match result {
            Ok(found) => fill_in(self.partitions.result_mut(index), found, end),
            Err(error) => self.partitions.result_mut(index).error_code = error,
        }
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<Gathered<Self>> for DelayedListOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        self.partitions.merge(from, results, |missing| missing.error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        Status::complete_if(self.is_complete())
    }
}

#[cfg(test)]
mod tests;
