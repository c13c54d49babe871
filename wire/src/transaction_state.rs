//! Record formats of the `__transaction_state` topic.
//!
//! Keys start with a 2-byte record type and values with a 2-byte version. A null value is a tombstone.

use alloc::vec::Vec;

use crate::array::Array;
use crate::decoder::DecodeError;
use crate::encoder::EncodeError;
use crate::versioned;

/// The version of [`TransactionLogValue`] that Kafka 4.4 writes.
pub const TRANSACTION_LOG_VALUE_VERSION: i16 = 1;

impl<'a> TransactionLogKey<'a> {
    /// Reads a record's key. The only record type is 0.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        versioned::read(bytes)
    }

    /// Writes the key of a record.
    pub fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
        versioned::write(0, 0, self)
    }
}

impl<'a> TransactionLogValue<'a> {
    /// Reads a record's value.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        versioned::read(bytes)
    }

    /// Writes the value in [`TRANSACTION_LOG_VALUE_VERSION`].
    pub fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
        versioned::write(TRANSACTION_LOG_VALUE_VERSION, TRANSACTION_LOG_VALUE_VERSION, self)
    }
}

message! {
    versions 0-0, flexible none;

    /// The key of a transactional id's state.
    pub struct TransactionLogKey<'a> {
        /// The transactional id.
        transactional_id: &'a str [0],
    }
}

message! {
    versions 0-1, flexible 1+;

    /// The complete state of a transactional id.
    pub struct TransactionLogValue<'a> {
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer id of the last transaction, or -1.
        previous_producer_id: i64 [1+, tag 0, default -1],
        /// The producer id that replaces an exhausted one when the transaction completes, or -1.
        next_producer_id: i64 [1+, tag 1, default -1],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// The transaction timeout in milliseconds.
        transaction_timeout_ms: i32 [0+],
        /// The state: 0 Empty, 1 Ongoing, 2 PrepareCommit, 3 PrepareAbort, 4 CompleteCommit, 5 CompleteAbort.
        transaction_status: i8 [0+],
        /// The partitions of the transaction; null in the Empty state.
        transaction_partitions: Option<Array<'a, PartitionsSchema<'a>>> [0+, nullable 0+, default Some(Array::EMPTY)],
        /// The time of the last change in Unix milliseconds.
        transaction_last_update_timestamp_ms: i64 [0+],
        /// The start time of the last transaction in Unix milliseconds, or -1.
        transaction_start_timestamp_ms: i64 [0+],
        /// The transaction protocol version that the producer uses (KIP-890).
        client_transaction_version: i16 [1+, tag 2],
        /// The epoch that belongs to `next_producer_id` in a two-phase commit (KIP-939), or -1.
        next_producer_epoch: i16 [1+, tag 3, default -1],
    }

    /// Partitions of one topic.
    pub struct PartitionsSchema<'a> {
        /// The topic name.
        topic: &'a str [0+],
        /// The partitions.
        partition_ids: Array<'a, i32> [0+],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_starts_with_the_record_type() {
        let key = TransactionLogKey { transactional_id: "t" };
        let bytes = key.to_bytes().expect("the key is valid");
        assert_eq!(bytes, [0, 0, 0, 1, b't']);
        assert_eq!(TransactionLogKey::from_bytes(&bytes), Ok(key));
        assert!(TransactionLogKey::from_bytes(&[0, 1, 0, 1, b't']).is_err());
    }
}
