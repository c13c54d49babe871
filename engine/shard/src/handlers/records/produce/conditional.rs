//! Conditional produce (KAFKA-2260): a record with `corelog-expected-offset` is appended only at that offset.
//!
//! Invariants:
//! - The condition is checked in the same event as the append, against the log end offset. That includes markers,
//!   aborted records and batches that are not committed yet.
//! - Only a batch that would be appended is checked, so an idempotent producer's retry gets the original result.
//! - A refusal waits for the log end offset like an append. If it were sent earlier, a fail-over could free the offset
//!   again, and a delayed copy of the refused batch could take it.

use alloc::format;
use alloc::string::ToString;

use corelog_base::limits;
use corelog_base::types::Offset;
use corelog_partition::{RefusedTopic, SequenceCheck};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
use corelog_wire::record_batch::conditional::{EXPECTED_OFFSET_HEADER, parse_expected_offset};
use corelog_wire::record_batch::{RecordBatch, Validated};

use super::PartitionResult;
use super::admission::Target;
use crate::context::Context;
use crate::epoch_bumps::RefusedProducer;

/// The result of comparing the headers of a batch with the offsets that its records would get.
#[derive(Clone, Copy, Debug)]
enum Condition {
    /// No record has the header.
    Absent,
    Met,
    /// The first record that would get another offset.
    Unmet {
        index: i64,
        expected: i64,
    },
    /// The first record whose header is not an offset.
    Malformed {
        index: i64,
    },
}

/// Checks a batch for a topic with `corelog.conditional.produce`. Returns the result of partition `index` if the batch
/// must not be appended.
#[cold]
pub(super) fn check(
    cx: &mut Context<'_>,
    target: Target,
    index: i32,
    batch: &RecordBatch<'_>,
    validated: &Validated,
) -> Option<PartitionResult> {
    let now = cx.now;
    let result = PartitionResult { is_local: true, ..PartitionResult::new(index) }.with_log_start(cx, target.id);

    let is_unknown_producer = match cx.partitions.replica(target.id).check_sequence(batch) {
        Ok(SequenceCheck::New) => false,
        Ok(SequenceCheck::UnknownProducer) => true,
        // The append stores nothing, and reports the original offset or the error.
        Ok(SequenceCheck::Duplicate(_)) | Err(_) => return None,
    };
    // The log end offset may be short only because the producer must send an earlier batch again.
    if is_unknown_producer && let Err(error) = target.leader(cx).check_refusals(now, batch) {
        return Some(result.with_append_error(error));
    }

    if validated.compression != Compression::None {
        cx.partitions.charge_recompression(validated.uncompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED);
    }
    let replica = cx.partitions.replica(target.id);
    let topic_id = replica.topic_id();
    let log_end = replica.offsets().log_end;
    let bytes_max = replica.config().reencoded_bytes_max().min(DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT);
    let payload = match batch.decompressed_payload(bytes_max) {
        Ok(payload) => payload,
        Err(error) => return Some(result.with_error_message(ErrorCode::MESSAGE_TOO_LARGE, error.to_string())),
    };

    // Without per-record errors, Java reports the same exception and message for every record of the batch.
    let refused = match evaluate(batch, &payload, log_end) {
        Condition::Absent => return None,
        Condition::Met => {
            cx.partitions.conditional_counts().met += 1;
            return None;
        }
        Condition::Unmet { index, expected } => {
            cx.partitions.conditional_counts().unmet += 1;
            let message = format!(
                "Record {index} of the batch expects offset {expected}, but the log end offset is {}",
                log_end.0
            );
            let leader = target.leader(cx);
            let waiting =
                PartitionResult { ack: leader.replica().durable_at(), commit: leader.replication_point(), ..result };
            waiting.with_error_message(ErrorCode::INVALID_RECORD, message)
        }
        Condition::Malformed { index } => {
            cx.partitions.conditional_counts().malformed += 1;
            let message =
                format!("Record {index} of the batch has a {EXPECTED_OFFSET_HEADER} that is not a decimal offset");
            result.with_error_message(ErrorCode::INVALID_RECORD, message)
        }
    };

    // An unknown producer may start at any sequence. If its next batch were stored and this response lost, the producer
    // would conclude that this batch was stored too.
    if is_unknown_producer {
        cx.partitions.record_refusal(now, RefusedTopic::Id(topic_id), index, batch, refused.error);
    }

    // A transaction is aborted as a whole, so it leaves no duplicates.
    if batch.producer_id() >= 0 && !validated.is_transactional {
        cx.refused_producers
            .handle_refusal(now.monotonic, RefusedProducer { id: batch.producer_id(), topic_id, index });
    }
    Some(refused)
}

/// Evaluates every occurrence of the header in a validated batch. A malformed one takes precedence, because the batch can
/// never succeed.
fn evaluate(batch: &RecordBatch<'_>, payload: &[u8], log_end: Offset) -> Condition {
    let mut condition = Condition::Absent;
    for (index, record) in (0..).zip(batch.records(payload)) {
        let headers = record.expect("the batch was validated").headers;
        for (_, value) in headers.filter(|(name, _)| *name == EXPECTED_OFFSET_HEADER.as_bytes()) {
            let Some(expected) = value.and_then(parse_expected_offset) else { return Condition::Malformed { index } };
            if matches!(condition, Condition::Absent | Condition::Met) {
                let is_met = Offset(expected) == log_end + index;
                condition = if is_met { Condition::Met } else { Condition::Unmet { index, expected } };
            }
        }
    }
    condition
}
