//! The checks of a batch that need no parsing: leadership, `acks`, the ISR, the topic's mode and the size.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use corelog_base::config::TopicConfig;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataImage, PartitionAssignment, TopicImage};
use corelog_partition::{AdmissionError, Admitted, LeaderHandle, PartitionId, WriteKind};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::ACTIVE_CONFIG;

use super::{ACKS_ALL, PartitionResult, ProduceParams, authorization, unknown_topic};
use crate::context::Context;
use crate::handlers::subrequest::{Location, leader_hint, locate_partition, not_leader_error};
use crate::handlers::topics::metadata;

/// A local partition that has admitted a batch.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) id: PartitionId,
    pub(super) admitted: Admitted,
}

impl Target {
    #[inline]
    pub(super) fn leader<'c>(self, cx: &'c mut Context<'_>) -> LeaderHandle<'c> {
        cx.partitions.leader(self.id).expect("roles do not change while a handler runs")
    }
}

/// A batch that has passed the checks that need no parsing.
pub(super) struct AdmittedBatch<'r> {
    pub(super) target: Target,
    pub(super) result: PartitionResult,
    pub(super) records: &'r [u8],
}

/// Resolves the partition and runs the checks that need no parsing. `Err` holds a failed result, or a placeholder for a
/// remote partition.
pub(super) fn check_append<'r>(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&'r [u8]>,
) -> Result<AdmittedBatch<'r>, Box<PartitionResult>> {
    let mut result = PartitionResult::new(index);
    let Some(topic) = topic else {
        return Err(Box::new(result.with_error(unknown_topic(params.version))));
    };
    let Some(assignment) = topic.partition(PartitionIndex(index)) else {
        return Err(Box::new(result.with_error(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)));
    };
    let id = match locate_partition(cx, topic, assignment) {
        // The previous owner may have appended the batch. Otherwise the origin reports a retriable error.
        Location::Local(_) if params.request_cx.is_subrequest && has_moved_since(cx, assignment, params) => {
            return Err(Box::new(result));
        }
        Location::Local(id) => {
            result.is_local = true;
            id
        }
        Location::Remote(shard) => return Err(Box::new(PartitionResult { remote_shard: Some(shard), ..result })),
        Location::NotLeader => return Err(Box::new(not_leader(cx, topic, assignment))),
    };

    if !matches!(params.acks, -1..=1) {
        let message = format!(
            "Produce request specified an invalid value for required acks: {} (expected 0, 1 or -1)",
            params.acks
        );
        return Err(Box::new(result.with_error_message(ErrorCode::INVALID_REQUIRED_ACKS, message)));
    }
    if metadata::is_internal(topic.name()) && !authorization::admit_internal_write(cx, params.request_cx, topic) {
        let message = format!("Cannot append to internal topic {}", topic.name());
        return Err(Box::new(result.with_error_message(ErrorCode::INVALID_TOPIC_EXCEPTION, message)));
    }
    let Some(records) = records else {
        return Err(Box::new(result.with_error_message(
            ErrorCode::INVALID_RECORD,
            "Produce requests must have at least one record batch per partition",
        )));
    };

    let mut leader = cx.partitions.leader(id).expect("the partition was located as a local leader");
    let admitted = match leader.admit(cx.now.monotonic, WriteKind::Produce { acks_all: params.acks == ACKS_ALL }) {
        Ok(admitted) => admitted,
        Err(error) => {
            let message = admission_message(error, cx.metadata.image(), topic, assignment);
            return Err(Box::new(result.with_error_message(error.code(), message)));
        }
    };

    let config = leader.replica().config();
    if config.is_migrating != params.is_import {
        return Err(Box::new(wrong_mode(result, topic.name(), params.is_import)));
    }
    // An import holds several batches, and has its own limit for each.
    if !params.is_import
        && let Err((error, message)) = check_size(config, records.len())
    {
        return Err(Box::new(result.with_error_message(error, message)));
    }
    Ok(AdmittedBatch { target: Target { id, admitted }, result, records })
}

/// Returns whether a partition has moved to this shard since the request arrived.
fn has_moved_since(cx: &Context<'_>, assignment: &PartitionAssignment, params: &ProduceParams<'_>) -> bool {
    let chosen = assignment.shard_assignment(BrokerId(cx.config.node_id));
    chosen.is_some_and(|chosen| chosen.since > params.request_cx.request.metadata_offset)
}

/// Explains to the client why its batch was not admitted.
#[cold]
fn admission_message(
    error: AdmissionError,
    image: &MetadataImage,
    topic: &TopicImage,
    assignment: &PartitionAssignment,
) -> String {
    match error {
        AdmissionError::MayBeDeposed => "This broker reaches neither the controller nor all in-sync replicas".into(),
        AdmissionError::NotEnoughReplicas => {
            let isr = assignment.isr.len();
            let needed = image.min_isr(topic, assignment);
            format!(
                "There are fewer in-sync replicas than required: an ISR of {isr} is insufficient to \
                 satisfy the min.isr requirement of {needed} (min.insync.replicas)"
            )
        }
        AdmissionError::Outdated => "The object store has newer records than this cluster; run corelog restore".into(),
        AdmissionError::FollowersLackSpace => "The disks of the in-sync followers are nearly full".into(),
    }
}

/// Rejects a batch for a partition that this broker does not lead. If it may lead next, the owning shard must reject it.
#[cold]
fn not_leader(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> PartitionResult {
    let result = PartitionResult::new(assignment.index.0);
    let owner = cx.owner(topic, assignment);
    let is_local = owner == cx.topology.shard_id;
    if !is_local && assignment.replicas.contains(&BrokerId(cx.config.node_id)) {
        return PartitionResult { remote_shard: Some(owner), ..result };
    }
    let leader = Some(leader_hint(assignment));
    PartitionResult { is_local, leader, ..result.with_error(not_leader_error(cx, topic, assignment, -1)) }
}

/// Rejects an import into an ordinary topic, or an ordinary batch for a topic that is being migrated.
#[cold]
fn wrong_mode(result: PartitionResult, topic: &str, is_import: bool) -> PartitionResult {
    let message = if is_import {
        format!("Topic {topic} accepts no imports, because {ACTIVE_CONFIG} is false")
    } else {
        format!("Topic {topic} is read-only until its mirror is cut over or failed over ({ACTIVE_CONFIG})")
    };
    result.with_error_message(ErrorCode::POLICY_VIOLATION, message)
}

/// Checks a batch size against `max.message.bytes`, the broker's limit and `segment.bytes`.
pub(super) fn check_size(config: &TopicConfig, size: usize) -> Result<(), (ErrorCode, String)> {
    let max = config.message_bytes_max();
    if size > max {
        let reason = if size > config.max_message_bytes {
            format!("max.message.bytes is {}", config.max_message_bytes)
        } else {
            config.bounds.requirement(size as u64)
        };
        let message = format!("The record batch ({size} bytes) is larger than the max message size: {reason}");
        return Err((ErrorCode::MESSAGE_TOO_LARGE, message));
    }

    let max = config.segment_bytes;
    if size as u64 > max {
        let message = format!(
            "The message batch ({size} bytes) is larger than the configured segment size: segment.bytes is {max}"
        );
        return Err((ErrorCode::RECORD_LIST_TOO_LARGE, message));
    }
    Ok(())
}

/// Returns whether a batch of `len` bytes exceeds both the broker's default limit and that of its topic.
#[inline]
pub(super) fn is_oversized(cx: &Context<'_>, topic: Option<&TopicImage>, index: i32, len: usize) -> bool {
    if len <= cx.config.topic_defaults.message_bytes_max() {
        return false;
    }
    let id = topic.and_then(|topic| cx.partitions.find(topic.id(), index));
    id.is_none_or(|id| len > cx.partitions.replica(id).config().message_bytes_max())
}
