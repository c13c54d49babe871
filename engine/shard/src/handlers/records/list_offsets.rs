//! ListOffsets handler: earliest, latest and timestamp-based offset lookups.
//!
//! With `read_committed`, the latest offset is the last stable offset, and records at or above it are not found.
//! As Corelog's extension, the leader returns a [time lag](corelog_partition::time_lag) with the latest offset.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::rpc::{Call, CallOutput, CallOwner};
use corelog_partition::{FoundOffset, Lookup, PartitionId, ReadId, ReadOwner, TimestampTarget};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP, EARLIEST_TIMESTAMP, LATEST_TIERED_TIMESTAMP,
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, MAX_TIMESTAMP,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::EARLIEST_UNCOMPACTED_TIMESTAMP;

use crate::context::Context;
use crate::handlers::delayed::{
    CallReturned, DelayedOperation, Expired, Gathered, LookupDone, Status, TryComplete, Wait,
};
use crate::handlers::gather::Collector;
use crate::handlers::records::fetch::READ_COMMITTED;
use crate::handlers::subrequest::{Location, PerPartition, locate_partition, locate_replica, not_leader_error};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse, deadline};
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
    /// The number of time lags that are being measured.
    pending_lags: usize,
}

/// A timestamp lookup that waits for the disk.
struct PendingLookup {
    read: ReadId,
    /// A record at or above this offset is not visible to the client.
    visible_end: Offset,
    /// Whether it may also wait for the object store.
    is_tiered: bool,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ListOffsetsRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;

    let partitions = PerPartition::new(request_cx.is_subrequest, request.topics.len(), count, mark_missing);
    let mut pending =
        DelayedListOffsets { to: request_cx.to, partitions, pending_lookups: BTreeMap::new(), pending_lags: 0 };
    let version = request_cx.to.version;
    let is_read_committed = request.isolation_level == READ_COMMITTED;
    let occurrences = occurrences(&request);
    let mut lookups = Vec::new();
    let mut may_wait_for_store = false;
    for topic in request.topics {
        let of_topic = &occurrences[topic.name];
        let access = request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(topic.name));
        for partition in topic.partitions {
            let mut response = ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: ErrorCode::NONE,
                timestamp: UNKNOWN,
                offset: UNKNOWN,
                leader_epoch: UNKNOWN_EPOCH,
                lag_ms: UNKNOWN,
            };
            let found = if let Err(error) = access {
                Err(error)
            } else if of_topic[&partition.partition_index] > 1 {
                Err(ErrorCode::INVALID_REQUEST)
            } else if !is_supported(partition.timestamp, version) {
                Err(ErrorCode::UNSUPPORTED_VERSION)
            } else {
                locate(cx, topic.name, &partition, request.replica_id)
            };

            let outcome = match found {
                Ok(Location::Local(id)) => look_up(cx, id, version, is_read_committed, &partition, &mut response),
                Ok(Location::Remote(_) | Location::NotLeader) => Ok(None),
                Err(error) => Err(error),
            };
            match outcome {
                Ok(None) => {}
                Ok(Some(PendingLookup { read, visible_end, is_tiered })) => {
                    may_wait_for_store |= is_tiered;
                    let entry = pending.partitions.len();
                    lookups.push((read, entry));
                    pending.pending_lookups.insert(entry, visible_end);
                }
                Err(error) => response.error_code = error,
            }

            let wants_lag = partition.timestamp == LATEST_TIMESTAMP && partition.lag_from >= 0;
            if let Ok(Location::Local(id)) = found
                && wants_lag
                && cx.partitions.is_leader(id)
            {
                let owner = CallOwner::RequestOutput(request_cx.request.id, pending.partitions.len());
                let topic_id = cx.partitions.replica(id).topic_id();
                cx.calls.send(owner, topic_id, partition.partition_index, Call::TimeLag(Offset(partition.lag_from)));
                pending.pending_lags += 1;
            }
            pending.partitions.push(found.ok(), response);
        }
        pending.partitions.end_topic(topic.name);
    }

    if pending.is_complete() {
        return Ok(pending.on_complete(services, cx));
    }
    let shards = pending.partitions.pending_shards().to_vec();
    let weight =
        core::mem::size_of::<ListOffsetsPartitionResponse>() * pending.partitions.len() + request_cx.body.remaining();

    // Without a timeout in the request (KIP-1075), each lookup ends after `remote.list.offsets.request.timeout.ms`.
    let has_timeout = may_wait_for_store && request.timeout_ms > 0;
    let deadline = has_timeout.then(|| deadline(cx.now.monotonic, request.timeout_ms.into()));
    Ok(Wait::new(weight).lookups(lookups).shards(shards).deadline(deadline).delay(pending))
}

/// Counts how often the request names each partition of each topic.
fn occurrences<'a>(request: &ListOffsetsRequest<'a>) -> BTreeMap<&'a str, BTreeMap<i32, usize>> {
    let mut occurrences: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for topic in request.topics {
        let of_topic = occurrences.entry(topic.name).or_default();
        for partition in topic.partitions {
            *of_topic.entry(partition.partition_index).or_default() += 1;
        }
    }
    occurrences
}

/// Whether `version` supports `timestamp`. Negative timestamps are sentinels.
fn is_supported(timestamp: i64, version: i16) -> bool {
    let since = match timestamp {
        0.. | LATEST_TIMESTAMP | EARLIEST_TIMESTAMP | EARLIEST_UNCOMPACTED_TIMESTAMP => 1,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL_TIMESTAMP => 8,
        LATEST_TIERED_TIMESTAMP => 9,
        EARLIEST_PENDING_UPLOAD_TIMESTAMP => 11,
        _ => i16::MAX,
    };
    version >= since
}

/// The replica id with which a tool asks a follower for its own offsets.
const DEBUGGING_REPLICA_ID: i32 = -2;

fn locate(
    cx: &Context<'_>,
    topic: &str,
    requested: &ListOffsetsPartition,
    replica_id: i32,
) -> Result<Location, ErrorCode> {
    let image = cx.metadata.image();
    let topic = image.topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let index = PartitionIndex(requested.partition_index);
    let assignment = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let location = match replica_id {
        DEBUGGING_REPLICA_ID => locate_replica(cx, topic, assignment),
        _ => locate_partition(cx, topic, assignment),
    };
    match location {
        Location::NotLeader => Err(not_leader_error(cx, topic, assignment, requested.current_leader_epoch)),
        found => Ok(found),
    }
}

/// Fills in the response, or returns the lookup to wait for.
fn look_up(
    cx: &mut Context<'_>,
    id: PartitionId,
    version: i16,
    is_read_committed: bool,
    requested: &ListOffsetsPartition,
    response: &mut ListOffsetsPartitionResponse,
) -> Result<Option<PendingLookup>, ErrorCode> {
    let replica = cx.partitions.replica(id);
    replica.check_leader_epoch(LeaderEpoch(requested.current_leader_epoch))?;

    let target = match requested.timestamp {
        // A new leader must not return a lower offset than its predecessor did (KIP-207).
        LATEST_TIMESTAMP | MAX_TIMESTAMP | 0.. if cx.partitions.is_leader(id) && replica.is_high_watermark_stale() => {
            let is_known = version >= FIRST_WITH_OFFSET_NOT_AVAILABLE;
            return Err(if is_known { ErrorCode::OFFSET_NOT_AVAILABLE } else { ErrorCode::LEADER_NOT_AVAILABLE });
        }
        LATEST_TIMESTAMP => {
            response.offset = replica.readable_end(is_read_committed).0;
            response.leader_epoch = replica.leader_epoch().0;
            return Ok(None);
        }
        EARLIEST_TIMESTAMP | EARLIEST_LOCAL_TIMESTAMP => {
            let is_local = requested.timestamp == EARLIEST_LOCAL_TIMESTAMP;
            let start = if is_local { replica.local_log_start() } else { replica.offsets().log_start };
            response.offset = start.0;
            response.leader_epoch = replica.epoch_at(start).map_or(UNKNOWN_EPOCH, |epoch| epoch.0);
            return Ok(None);
        }
        LATEST_TIERED_TIMESTAMP => {
            if let Some((offset, epoch)) = replica.last_tiered() {
                response.offset = offset.0;
                response.leader_epoch = epoch.map_or(UNKNOWN_EPOCH, |epoch| epoch.0);
            }
            return Ok(None);
        }
        EARLIEST_PENDING_UPLOAD_TIMESTAMP => {
            // As in Kafka, there is none unless a record is local (KIP-1023).
            let offsets = replica.offsets();
            if let Some((last, _)) = replica.last_tiered()
                && replica.local_log_start() < offsets.log_end
            {
                let next = offsets.log_start.max(last + 1);
                response.offset = next.0;
                response.leader_epoch = replica.epoch_at(next).map_or(UNKNOWN_EPOCH, |epoch| epoch.0);
            }
            return Ok(None);
        }
        EARLIEST_UNCOMPACTED_TIMESTAMP => {
            if !replica.config().is_failing_back() {
                return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
            }
            response.offset = replica.first_uncompacted_offset().0;
            return Ok(None);
        }
        MAX_TIMESTAMP => TimestampTarget::Max,
        timestamp => TimestampTarget::At(timestamp),
    };

    // The lookup itself stops at the high watermark.
    let visible_end = if is_read_committed { replica.last_stable_offset() } else { Offset::MAX };
    let is_tiered = replica.last_tiered().is_some();
    match cx.partitions.lookup_timestamp(id, ReadOwner::Request, target, cx.actions) {
        Lookup::Done(found) => {
            fill_in(response, found, visible_end);
            Ok(None)
        }
        Lookup::Pending(read) => Ok(Some(PendingLookup { read, visible_end, is_tiered })),
        Lookup::Failed(error) => Err(error),
    }
}

/// Reports the record that a lookup found, if it is below `end`.
fn fill_in(response: &mut ListOffsetsPartitionResponse, found: Option<FoundOffset>, end: Offset) {
    if let Some(found) = found
        && found.offset < end
    {
        response.offset = found.offset.0;
        response.timestamp = found.timestamp_ms;
        response.leader_epoch = found.leader_epoch.0;
    }
}

impl DelayedListOffsets {
    fn is_complete(&self) -> bool {
        self.pending_lookups.is_empty() && self.pending_lags == 0 && self.partitions.pending_shards().is_empty()
    }
}

impl DelayedOperation for DelayedListOffsets {
    fn on_complete(mut self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        if self.to.version < FIRST_WITH_EPOCHS {
            for result in self.partitions.results_mut() {
                result.leader_epoch = UNKNOWN_EPOCH;
            }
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
        // The lookup may have timed out while another shard has yet to respond.
        let Some(end) = self.pending_lookups.remove(&index) else { return Status::Pending };
        match result {
            Ok(found) => fill_in(self.partitions.result_mut(index), found, end),
            Err(error) => self.partitions.result_mut(index).error_code = error,
        }
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<CallReturned> for DelayedListOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, CallReturned(index, _, output): CallReturned) -> Status {
        if let Some(CallOutput::TimeLag(lag_ms)) = output {
            self.partitions.result_mut(index).lag_ms = lag_ms;
        }
        self.pending_lags -= 1;
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<Expired> for DelayedListOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for index in core::mem::take(&mut self.pending_lookups).into_keys() {
            self.partitions.result_mut(index).error_code = ErrorCode::REQUEST_TIMED_OUT;
        }
        Status::complete_if(self.is_complete())
    }
}

fn mark_missing(result: &mut ListOffsetsPartitionResponse) {
    result.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
}

impl TryComplete<Gathered<Self>> for DelayedListOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        self.partitions.merge(from, results);
        Status::complete_if(self.is_complete())
    }
}

#[cfg(test)]
mod tests;
