//! Errors of the log store.

use corelog_base::io::IoError;
use corelog_base::types::{Offset, ProducerEpoch};
use corelog_wire::error_code::ErrorCode;

use crate::Marker;
use crate::journal::JournalError;
use crate::log::producer_state::ProducerBatch;

/// A failure that leaves the on-disk state unknown. The process must exit.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A journal operation failed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A segment or checkpoint operation failed.
    #[error("{0}; check the disk before restarting")]
    Io(IoError),
}

/// The reason a truncation, reset, assignment or drop left the log unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TruncateError {
    /// The offset precedes the current or pending log start offset. Reset the log instead.
    #[error("the offset precedes the log start offset")]
    BelowLogStart,
    /// The offset is negative or too large.
    #[error("the offset is out of range")]
    OutOfRange,
    /// The replica already has this assignment or a later one.
    #[error("the assignment is not newer than the replica's")]
    StaleAssignment,
    /// Another such operation is running on the partition.
    #[error("the log is already being truncated")]
    InProgress,
    /// The partition was removed, or shutdown has begun.
    #[error("the truncation was cancelled")]
    Cancelled,
    /// A batch cannot be read or is corrupt. Holds the segment's base offset and the byte position.
    #[error("segment {0} is unreadable at byte {1}")]
    Unreadable(Offset, u64),
    /// The segment to be cut cannot be written back. Try again later; retention and the other operations still work.
    #[error("the data directory's file system is full")]
    DiskFull,
    /// The list of retained segments and of the producers that may still retry exceeds half of a journal file.
    #[error("the log has too many segments or producers for the journal file size")]
    StateTooLarge,
}

/// The reason a replicated batch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FollowerAppendError {
    #[error("the batch has an invalid checksum")]
    Checksum,
    #[error("the batch starts below the log end offset or has an invalid offset range")]
    Offset,
    #[error("the batch's leader epoch is below that of the last batch or above the current one")]
    LeaderEpoch,
    #[error("the batch exceeds the largest size that this broker can store")]
    TooLarge,
    #[error("the data directory's file system is full")]
    DiskFull,
    #[error("too many producers have written to this broker recently")]
    TooManyProducers,
}

/// The reason a batch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The batch's producer epoch is older than the given current one.
    #[error("Epoch of producer {id} is {epoch}, which is smaller than the last seen epoch {1}", id = .0.producer_id, epoch = .0.producer_epoch)]
    StaleEpoch(ProducerBatch, ProducerEpoch),
    /// The batch does not start at the given expected sequence.
    #[error("Out of order sequence number for producer {id}: expected {1}, got {got}", id = .0.producer_id, got = .0.base_sequence)]
    OutOfOrderSequence(ProducerBatch, i32),
    /// The first batch of a new producer epoch does not start at sequence 0.
    #[error("Invalid sequence number for new epoch of producer {id}: expected 0, got {got}", id = .0.producer_id, got = .0.base_sequence)]
    NewEpochSequence(ProducerBatch),
    /// The given producer has an open transaction, but the batch is not transactional.
    #[error("Producer {0} has an open transaction, so its batches must be transactional")]
    OpenTransaction(i64),
    /// The marker's producer epoch is too old for the given current one.
    #[error("Marker of producer {id} has epoch {epoch}, but the current epoch is {1}", id = .0.producer_id, epoch = .0.producer_epoch)]
    StaleMarker(Marker, ProducerEpoch),
    /// The marker's coordinator epoch is older than the given current one.
    #[error("Marker of producer {id} has coordinator epoch {epoch}, but the current one is {1}", id = .0.producer_id, epoch = .0.coordinator_epoch)]
    CoordinatorFenced(Marker, i32),
    /// The batch would open a transaction beyond the shard's limit.
    #[error("Too many open transactions on this broker")]
    TooManyTransactions,
    /// The batch would add a producer beyond the shard's limit.
    #[error("Too many producers have written to this broker recently")]
    TooManyProducers,
    /// An earlier batch of the producer was refused with a retriable error, and has not been sent again.
    #[error("An earlier batch of this producer was refused and must be retried first")]
    FollowsRefusal {
        /// Whether the reason was a full disk.
        is_disk_full: bool,
    },
    /// There is no space for this batch.
    #[error("Disk error: the data directory's file system is full")]
    DiskFull,
}

impl AppendError {
    /// Returns the Kafka error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::StaleEpoch(..) | Self::StaleMarker(..) => ErrorCode::INVALID_PRODUCER_EPOCH,
            Self::OpenTransaction(_) => ErrorCode::INVALID_TXN_STATE,
            Self::CoordinatorFenced(..) => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
            // Unlike THROTTLING_QUOTA_EXCEEDED, every producer retries this code.
            Self::TooManyTransactions | Self::TooManyProducers | Self::FollowsRefusal { is_disk_full: false } => {
                ErrorCode::NOT_ENOUGH_REPLICAS
            }
            Self::OutOfOrderSequence(..) | Self::NewEpochSequence(_) => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            Self::DiskFull | Self::FollowsRefusal { is_disk_full: true } => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}
