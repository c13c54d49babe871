//! Record formats of the `__share_group_state` topic (KIP-932).
//!
//! Keys start with a 2-byte record type and values with a 2-byte version. A null snapshot is a tombstone.

use alloc::vec::Vec;

pub use crate::api::read_share_group_state::StateBatch;
use crate::array::Array;
use crate::decoder::{DecodeError, Decoder};
use crate::encoder::EncodeError;
use crate::ids::TopicId;
use crate::message::Message;
use crate::versioned;

/// The record type of a [`ShareSnapshotValue`].
pub const SNAPSHOT: i16 = 0;
/// The record type of a [`ShareUpdateValue`].
pub const UPDATE: i16 = 1;
/// The record type of a [`KeyedSnapshotValue`], which Kafka does not have.
pub const KEYED_SNAPSHOT: i16 = 10_000;

impl<'a> ShareStateKey<'a> {
    /// Reads a record's type and key.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<(i16, Self), DecodeError> {
        let mut decoder = Decoder::new(bytes);
        Ok((decoder.int16()?, Self::decode(&mut decoder, 0)?))
    }

    /// Writes the key of a record of type [`SNAPSHOT`], [`UPDATE`] or [`KEYED_SNAPSHOT`].
    pub fn to_bytes(&self, record_type: i16) -> Result<Vec<u8>, EncodeError> {
        versioned::write(record_type, 0, self)
    }
}

macro_rules! values {
    ($($name:ident)*) => {$(
        impl<'a> $name<'a> {
            /// Reads a record's value.
            pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
                versioned::read(bytes)
            }

            /// Writes the value in version 0.
            pub fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
                versioned::write(0, 0, self)
            }
        }
    )*};
}

values! { ShareSnapshotValue ShareUpdateValue KeyedSnapshotValue }

message! {
    versions 0-0, flexible none;

    /// The key of all record types.
    pub struct ShareStateKey<'a> {
        /// The group id.
        group_id: &'a str [0],
        /// The topic id.
        topic_id: TopicId [0],
        /// The partition.
        partition: i32 [0],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The complete state of a share partition.
    pub struct ShareSnapshotValue<'a> {
        /// The number of the snapshot.
        snapshot_epoch: i32 [0+],
        /// The epoch of the state, raised whenever it is initialized.
        state_epoch: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The number of finished records at or above the start offset, or -1.
        delivery_complete_count: i32 [0+, tag 0, default -1],
        /// The time of the last change in Unix milliseconds.
        create_timestamp: i64 [0+],
        /// The time of the write in Unix milliseconds.
        write_timestamp: i64 [0+],
        /// The states of offsets at or above the start offset.
        state_batches: Array<'a, StateBatch> [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// A change since the snapshot.
    pub struct ShareUpdateValue<'a> {
        /// The number of the snapshot.
        snapshot_epoch: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The number of finished records at or above the start offset, or -1.
        delivery_complete_count: i32 [0+, tag 0, default -1],
        /// The states of offsets at or above the start offset.
        state_batches: Array<'a, StateBatch> [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The complete state of a share partition that is ordered by key and has deferred keys.
    pub struct KeyedSnapshotValue<'a> {
        /// An encoded [`ShareSnapshotValue`].
        snapshot: &'a [u8] [0+],
        /// The exceptions to its states.
        deferred_keys: Array<'a, DeferredKey> [0+],
    }

    /// A key whose records are unfinished from an offset on.
    pub struct DeferredKey {
        /// The CRC-32C of the key.
        checksum: i32 [0+],
        /// The offset.
        from: i64 [0+],
    }
}
