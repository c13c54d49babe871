//! Imports: appends another cluster's batches at their original offsets, through the follower's append path.
//!
//! Invariants:
//! - A topic with `corelog.migration.active` changes only through imports, and no other topic accepts them.
//! - An import has the topic's mirror epoch.
//! - An import is idempotent: batches below the log end are skipped, also when a suspended request resumes.
//! - Imported batches have the leader's current epoch, so they replicate like any others, and producer ids that no broker
//!   allocates.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::types::{Now, Offset};
use corelog_partition::{Admitted, FollowerAppendError, LeaderHandle, MARKER_BYTES, Marker, OFFSET_MAX, Offsets};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::{IMPORTED_PRODUCER_BIT, ImportHeader, empty_batch};
use corelog_wire::record_batch::{RecordBatch, batches};

use super::admission::Target;
use super::{AppendStep, PartitionResult};
use crate::context::Context;

/// The highest imported offset. It leaves room for the records that are produced later.
const IMPORTED_OFFSET_MAX: i64 = OFFSET_MAX.0 / 2;

/// The reason that an import stopped early. The batches before it stay in the log.
enum Interruption {
    /// It needs log capacity for this many bytes.
    Blocked(usize),
    Rejected(ErrorCode, String),
}

/// Imports one partition's records. The result completes when the whole log is committed.
#[inline(never)]
pub(super) fn append(cx: &mut Context<'_>, target: Target, result: PartitionResult, records: &[u8]) -> AppendStep {
    let mut import = Import { now: cx.now, admitted: target.admitted, leader: target.leader(cx) };
    match import.append_batches(records) {
        Err(Interruption::Blocked(bytes)) => AppendStep::Blocked(bytes),
        Err(Interruption::Rejected(code, message)) => AppendStep::Done(result.with_error_message(code, message)),
        Ok(()) => AppendStep::Done(PartitionResult {
            base_offset: import.offsets().log_end,
            log_start_offset: import.offsets().log_start,
            ack: import.leader.replica().durable_at(),
            commit: import.leader.replication_point(),
            sole_commit: import.leader.sole_commit_point(),
            ..result
        }),
    }
}

fn invalid(message: impl ToString) -> Interruption {
    Interruption::Rejected(ErrorCode::INVALID_RECORD, message.to_string())
}

fn error_code(error: &FollowerAppendError) -> ErrorCode {
    match error {
        FollowerAppendError::Checksum => ErrorCode::CORRUPT_MESSAGE,
        FollowerAppendError::Offset | FollowerAppendError::LeaderEpoch => ErrorCode::INVALID_RECORD,
        FollowerAppendError::TooLarge => ErrorCode::MESSAGE_TOO_LARGE,
        FollowerAppendError::DiskFull => ErrorCode::KAFKA_STORAGE_ERROR,
        FollowerAppendError::TooManyProducers => ErrorCode::NOT_ENOUGH_REPLICAS,
    }
}

/// One attempt to import a request's batches into a partition.
struct Import<'a> {
    now: Now,
    admitted: Admitted,
    leader: LeaderHandle<'a>,
}

impl Import<'_> {
    fn offsets(&self) -> Offsets {
        self.leader.replica().offsets()
    }

    /// Appends the batches that follow the import header in `records`, and adopts the source's log start offset.
    fn append_batches(&mut self, records: &[u8]) -> Result<(), Interruption> {
        let (header, mut records) = ImportHeader::split_from(records).ok_or_else(|| invalid("No import header"))?;
        let epoch = self.leader.replica().config().mirror_epoch;
        if header.epoch != epoch {
            let message = format!("The import has mirror epoch {}, but the topic has {epoch}", header.epoch);
            return Err(Interruption::Rejected(ErrorCode::POLICY_VIOLATION, message));
        }
        if header.log_start > IMPORTED_OFFSET_MAX {
            return Err(invalid("The log start offset is out of range"));
        }

        // These batches would leave a gap. The response tells the client where the log ends.
        let log_end = self.offsets().log_end;
        if Offset(header.from) > log_end {
            return Ok(());
        }

        let source_start = Offset(header.log_start);
        if source_start > log_end {
            self.abort_deleted_transactions(source_start, records)?;
            if records.is_empty() {
                // The log start offset cannot pass the log end.
                self.append_empty(source_start - 1)?;
            }
        }
        while !records.is_empty() {
            let (batch, rest) = RecordBatch::split_from(records).map_err(invalid)?;
            self.append_batch(&batch)?;
            records = rest;
        }

        // The client repeats the log start offset until a response confirms it.
        let Offsets { log_start, high_watermark, .. } = self.offsets();
        let committed_start = source_start.min(high_watermark);
        if committed_start > log_start {
            self.leader.delete_before(committed_start);
        }
        Ok(())
    }

    /// Ends the open transactions with markers in the offsets that the source deleted before they were copied.
    ///
    /// Their own markers may be among those offsets, which would block the last stable offset forever. The outcome does
    /// not matter, because their records are about to be deleted too.
    ///
    /// Each marker needs an offset. A producer with a batch in `records` can do without, because its marker is still to
    /// come. If the offsets do not suffice for the others, the import is rejected.
    fn abort_deleted_transactions(&mut self, source_start: Offset, records: &[u8]) -> Result<(), Interruption> {
        // The offsets in `log_end..limit` are free for markers.
        let batches = || batches(records).map_while(Result::ok);
        let limit = batches().next().map_or(source_start, |first| Offset(first.base_offset()).min(source_start));
        let log_end = self.offsets().log_end;
        if limit <= log_end {
            return Ok(());
        }

        let continued: BTreeSet<_> =
            batches().filter(|batch| batch.attributes().is_transactional()).map(|batch| batch.producer_id()).collect();
        let open = self.leader.replica().producers().filter(|(_, it)| it.transaction_first_offset.is_some());
        let markers = open.map(|(producer_id, producer)| Marker {
            producer_id,
            producer_epoch: producer.epoch,
            coordinator_epoch: producer.coordinator_epoch.max(0),
            is_commit: false,
            transaction_version: 0,
        });
        let (optional, required): (Vec<_>, Vec<_>) =
            markers.partition(|marker| continued.contains(&marker.producer_id));
        if required.len() as i64 > limit.0 - log_end.0 {
            return Err(invalid(format!(
                "The source deleted the offsets from {} to {} before they were copied, and any of {} open transactions \
                 may have ended there; delete the topic from the target and start again",
                log_end.0,
                limit.0 - 1,
                required.len()
            )));
        }

        for marker in required.into_iter().chain(optional) {
            if self.offsets().log_end >= limit {
                break;
            }
            if !self.leader.has_capacity(MARKER_BYTES) {
                return Err(Interruption::Blocked(MARKER_BYTES));
            }
            let appended = self.leader.append_marker(self.now, self.admitted, marker);
            appended.map_err(|error| Interruption::Rejected(error.code(), error.to_string()))?;
        }
        Ok(())
    }

    /// Appends a batch without records that takes `offset`.
    fn append_empty(&mut self, offset: Offset) -> Result<(), Interruption> {
        let bytes = empty_batch(offset.0, self.leader.replica().leader_epoch().0);
        let (batch, _) = RecordBatch::split_from(&bytes).expect("an empty batch is valid");
        self.append_batch(&batch)
    }

    /// Checks and appends a batch, unless the log already has it.
    fn append_batch(&mut self, batch: &RecordBatch<'_>) -> Result<(), Interruption> {
        let size = batch.size();
        let offset = batch.base_offset();
        let rejected = |code, reason: &str| {
            Interruption::Rejected(code, format!("Cannot import the batch at offset {offset} ({size} bytes): {reason}"))
        };
        if !(0..=IMPORTED_OFFSET_MAX).contains(&offset) || batch.last_offset_delta() < 0 {
            return Err(rejected(ErrorCode::INVALID_RECORD, "its offsets are out of range"));
        }

        let replica = self.leader.replica();
        let log_end = replica.offsets().log_end;
        if Offset(batch.next_offset()) <= log_end {
            return Ok(());
        }
        if batch.partition_leader_epoch() != replica.leader_epoch().0 {
            return Err(rejected(ErrorCode::FENCED_LEADER_EPOCH, "it does not have the current leader epoch"));
        }

        // A fail-back ends the transactions that this cluster's own producers have left open.
        let is_allowed = batch.producer_id() >= IMPORTED_PRODUCER_BIT
            || (batch.attributes().is_control() && replica.open_transaction(batch.producer_id()).is_some());
        if batch.producer_id() >= 0 && (!is_allowed || batch.producer_epoch() < 0) {
            return Err(rejected(ErrorCode::INVALID_RECORD, "its producer id or epoch is out of range"));
        }

        // `max.message.bytes` does not apply: it may have been higher when the source accepted the batch.
        let bounds = &replica.config().bounds;
        if size as u64 > bounds.message_bytes_max {
            return Err(rejected(ErrorCode::MESSAGE_TOO_LARGE, &bounds.requirement(size as u64)));
        }

        // A leader epoch must start at the log end. Otherwise a follower with uncommitted records in the gap would keep them.
        let starts_epoch = replica.last_batch_epoch().is_some_and(|last| last != replica.leader_epoch());
        if starts_epoch && Offset(offset) > log_end {
            self.append_empty(log_end)?;
        }

        if !self.leader.has_capacity(size) {
            return Err(Interruption::Blocked(size));
        }
        let imported = self.leader.import(self.now, self.admitted, batch);
        imported.map_err(|error| rejected(error_code(&error), &error.to_string()))
    }
}

#[cfg(test)]
mod tests;
