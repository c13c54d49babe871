//! Imports: appends another cluster's batches at their original offsets, through the follower's append path.
//!
//! Invariants:
//! - A topic with `corelog.migration.active` changes only through imports, and no other topic accepts them.
//! - An import is idempotent: batches below the log end are skipped, also when a suspended request resumes.
//! - Imported batches have the leader's current epoch, so they replicate like any others, and producer ids that no broker
//!   allocates.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::types::Offset;
use corelog_partition::replica::{CommitPoint, high_watermark};
use corelog_storage::log::segment::OFFSET_MAX;
use corelog_storage::{FollowerAppendError, MARKER_BYTES, Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::{ACTIVE_CONFIG, IMPORTED_PRODUCER_BIT, ImportHeader, empty_batch};
use corelog_wire::record_batch::{RecordBatch, batches};

use super::{PartitionResult, Step};
use crate::context::Context;

/// The highest imported offset. It leaves room for the records that are produced later.
const IMPORTED_OFFSET_MAX: i64 = OFFSET_MAX.0 / 2;

/// The reason that an import stopped early. The batches before it stay in the log.
enum Interruption {
    /// It needs log capacity for this many bytes.
    Blocked(usize),
    Rejected(ErrorCode, String),
}

/// Rejects an import into an ordinary topic, or an ordinary batch for a topic that is being migrated.
#[cold]
pub(super) fn wrong_mode(result: PartitionResult, topic: &str, is_import: bool) -> PartitionResult {
    let message = match is_import {
        true => format!("Topic {topic} accepts no imports, because {ACTIVE_CONFIG} is false"),
        false => format!("Topic {topic} is read-only until its migration is cut over ({ACTIVE_CONFIG})"),
    };
    result.with_error_message(ErrorCode::POLICY_VIOLATION, message)
}

/// Imports one partition's records. The result completes when the whole log is committed.
#[inline(never)]
pub(super) fn append(cx: &mut Context<'_>, id: PartitionId, result: PartitionResult, records: &[u8]) -> Step {
    match append_batches(cx, id, records) {
        Err(Interruption::Blocked(bytes)) => Step::Blocked(bytes),
        Err(Interruption::Rejected(code, message)) => Step::Done(result.with_error_message(code, message)),
        Ok(()) => {
            let log = cx.logs.partition(id);
            Step::Done(PartitionResult {
                base_offset: log.log_end,
                log_start_offset: log.log_start,
                ack: log.durable_at,
                commit: cx.replicas.is_clustered().then(|| CommitPoint::log_end(cx.logs, id)),
                ..result
            })
        }
    }
}

fn invalid(message: impl ToString) -> Interruption {
    Interruption::Rejected(ErrorCode::INVALID_RECORD, message.to_string())
}

fn append_batches(cx: &mut Context<'_>, id: PartitionId, records: &[u8]) -> Result<(), Interruption> {
    let (header, mut records) = ImportHeader::split_from(records).ok_or_else(|| invalid("No import header"))?;
    if header.log_start > IMPORTED_OFFSET_MAX {
        return Err(invalid("The log start offset is out of range"));
    }
    let (log_start, log) = (Offset(header.log_start), cx.logs.partition(id));
    if Offset(header.from) > log.log_end {
        return Ok(());
    }
    if log_start > log.log_end {
        abort_deleted_transactions(cx, id, log_start, records)?;
        if records.is_empty() {
            // The log start offset cannot pass the log end.
            append_empty(cx, id, log_start - 1)?;
        }
    }
    while !records.is_empty() {
        let (batch, rest) = RecordBatch::split_from(records).map_err(invalid)?;
        append_batch(cx, id, &batch)?;
        records = rest;
    }
    // The client repeats the log start offset until a response confirms it.
    let log = cx.logs.partition(id);
    let committed_start = log_start.min(high_watermark(log));
    if committed_start > log.log_start {
        cx.logs.try_begin_log_start(id, committed_start);
    }
    Ok(())
}

/// Ends the open transactions with markers in the offsets that the source deleted before they were copied.
///
/// Their own markers may be among those offsets, which would block the last stable offset forever. The outcome does not
/// matter, because their records are about to be deleted too.
///
/// Each marker needs an offset. A producer with a batch in `records` can do without, because its marker is still to come.
/// If the offsets do not suffice for the others, the import is rejected.
fn abort_deleted_transactions(
    cx: &mut Context<'_>,
    id: PartitionId,
    log_start: Offset,
    records: &[u8],
) -> Result<(), Interruption> {
    let batches = || batches(records).map_while(Result::ok);
    let limit = batches().next().map_or(log_start, |first| Offset(first.base_offset()).min(log_start));
    let log_end = cx.logs.log_end_offset(id);
    if limit <= log_end {
        return Ok(());
    }
    let continued: BTreeSet<_> =
        batches().filter(|batch| batch.attributes().is_transactional()).map(|batch| batch.producer_id()).collect();
    let open = cx.logs.partition(id).producers.iter().filter(|(_, it)| it.transaction_first_offset.is_some());
    let markers = open.map(|(producer_id, producer)| Marker {
        producer_id,
        producer_epoch: producer.epoch,
        coordinator_epoch: producer.coordinator_epoch.max(0),
        is_commit: false,
        transaction_version: 0,
    });
    let (optional, required): (Vec<_>, Vec<_>) = markers.partition(|marker| continued.contains(&marker.producer_id));
    if required.len() as i64 > limit.0 - log_end.0 {
        return Err(invalid(format!(
            "The source deleted the offsets from {} to {} before they were copied, and any of {} open transactions may \
             have ended there; delete the topic from the target and start again",
            log_end.0,
            limit.0 - 1,
            required.len()
        )));
    }
    for marker in required.into_iter().chain(optional) {
        if cx.logs.log_end_offset(id) >= limit {
            break;
        }
        if !cx.logs.has_capacity(MARKER_BYTES) {
            return Err(Interruption::Blocked(MARKER_BYTES));
        }
        let appended = cx.logs.append_marker(cx.now, id, marker);
        appended.map_err(|error| Interruption::Rejected(error.code(), error.to_string()))?;
    }
    Ok(())
}

fn append_empty(cx: &mut Context<'_>, id: PartitionId, offset: Offset) -> Result<(), Interruption> {
    let bytes = empty_batch(offset.0, cx.logs.leader_epoch(id).0);
    append_batch(cx, id, &RecordBatch::split_from(&bytes).expect("it is valid").0)
}

fn append_batch(cx: &mut Context<'_>, id: PartitionId, batch: &RecordBatch<'_>) -> Result<(), Interruption> {
    let (log, size, offset) = (cx.logs.partition(id), batch.size(), batch.base_offset());
    let rejected = |code, reason: &str| {
        Interruption::Rejected(code, format!("Cannot import the batch at offset {offset} ({size} bytes): {reason}"))
    };
    if !(0..=IMPORTED_OFFSET_MAX).contains(&offset) || batch.last_offset_delta() < 0 {
        return Err(rejected(ErrorCode::INVALID_RECORD, "its offsets are out of range"));
    }
    if Offset(batch.next_offset()) <= log.log_end {
        return Ok(());
    }
    if batch.partition_leader_epoch() != log.leader_epoch.0 {
        return Err(rejected(ErrorCode::FENCED_LEADER_EPOCH, "it does not have the current leader epoch"));
    }
    if batch.producer_id() >= 0 && (batch.producer_id() < IMPORTED_PRODUCER_BIT || batch.producer_epoch() < 0) {
        return Err(rejected(ErrorCode::INVALID_RECORD, "its producer id or epoch is out of range"));
    }
    // `max.message.bytes` does not apply: it may have been higher when the source accepted the batch.
    if size as u64 > log.config.bounds.message_bytes_max {
        return Err(rejected(ErrorCode::MESSAGE_TOO_LARGE, &log.config.bounds.requirement(size as u64)));
    }
    // A leader epoch must start at the log end. Otherwise a follower with uncommitted records in the gap would keep them.
    if Offset(offset) > log.log_end && log.epochs.latest().is_some_and(|latest| latest != log.leader_epoch) {
        append_empty(cx, id, log.log_end)?;
    }
    if !cx.logs.has_capacity(size) {
        return Err(Interruption::Blocked(size));
    }
    cx.logs.import(cx.now, id, batch).map_err(|error| {
        let code = match error {
            FollowerAppendError::Checksum => ErrorCode::CORRUPT_MESSAGE,
            FollowerAppendError::Offset | FollowerAppendError::LeaderEpoch => ErrorCode::INVALID_RECORD,
            FollowerAppendError::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
            FollowerAppendError::DiskFull => ErrorCode::KAFKA_STORAGE_ERROR,
            FollowerAppendError::TooManyProducers => ErrorCode::NOT_ENOUGH_REPLICAS,
        };
        rejected(code, &error.to_string())
    })
}

#[cfg(test)]
mod tests;
