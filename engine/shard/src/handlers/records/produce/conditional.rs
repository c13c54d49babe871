//! Conditional produce (KAFKA-2260): a record with `corelog-expected-offset` is appended only at that offset.
//!
//! Invariants:
//! - The condition is checked in the same event as the append, against the log end offset. That includes markers,
//!   aborted records and batches that are not committed yet.
//! - Only a batch that would be appended is checked, so an idempotent producer's retry gets the original result.
//! - A refusal waits for the log end offset like an append. If it were sent earlier, a fail-over could free the offset
//!   again, and a delayed copy of the refused batch could take it.

use alloc::format;

use corelog_base::types::Offset;
use corelog_partition::{RefusedTopic, SequenceCheck};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::conditional::{EXPECTED_OFFSET_HEADER, parse_expected_offset};
use corelog_wire::record_batch::{RecordBatch, Records, RecordsError, Validated};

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
    expectation: &Expectation,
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

    let replica = cx.partitions.replica(target.id);
    let topic_id = replica.topic_id();
    let log_end = replica.offsets().log_end;

    // Without per-record errors, Java reports the same exception and message for every record of the batch.
    let refused = match expectation.evaluate(log_end) {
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

/// The occurrences of the header in a batch that decide its [`Condition`] for any log end offset.
#[derive(Debug, Default)]
pub(super) struct Expectation {
    /// The record index and expected offset of the first one.
    first: Option<(i64, i64)>,
    /// The same for the first one that cannot be met together with that.
    conflicting: Option<(i64, i64)>,
    /// The record index of the first one that is not an offset.
    malformed: Option<i64>,
}

impl Expectation {
    pub(super) fn of(records: Records<'_>) -> Result<Self, RecordsError> {
        let mut this = Self::default();
        for (index, record) in (0..).zip(records) {
            for (_, value) in record?.headers.filter(|(name, _)| *name == EXPECTED_OFFSET_HEADER.as_bytes()) {
                let Some(expected) = value.and_then(parse_expected_offset) else {
                    return Ok(Self { malformed: Some(index), ..this });
                };
                let (first_index, first_expected) = *this.first.get_or_insert((index, expected));
                if expected - index != first_expected - first_index {
                    this.conflicting.get_or_insert((index, expected));
                }
            }
        }
        Ok(this)
    }

    /// A malformed header takes precedence, because the batch can never succeed.
    fn evaluate(&self, log_end: Offset) -> Condition {
        if let Some(index) = self.malformed {
            return Condition::Malformed { index };
        }
        for (index, expected) in self.first.into_iter().chain(self.conflicting) {
            if Offset(expected) != log_end + index {
                return Condition::Unmet { index, expected };
            }
        }
        if self.first.is_some() { Condition::Met } else { Condition::Absent }
    }
}
