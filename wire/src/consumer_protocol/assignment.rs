//! Consumer partition assignment. All versions have the same layout.

use alloc::vec::Vec;

use crate::array::Array;
use crate::decoder::DecodeError;
use crate::encoder::EncodeError;
use crate::versioned;

impl<'a> ConsumerProtocolAssignment<'a> {
    /// Decodes a SyncGroup assignment. A leader may send zero bytes for an unassigned member; the caller must handle
    /// that case.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        versioned::read_known_part(bytes)
    }

    /// Encodes the assignment with a version prefix.
    pub fn to_bytes(&self, version: i16) -> Result<Vec<u8>, EncodeError> {
        versioned::write(version, version, self)
    }
}

message! {
    versions 0-3, flexible none;

    /// The partitions that the group leader assigned to a consumer.
    pub struct ConsumerProtocolAssignment<'a> {
        /// The assigned partitions.
        assigned_partitions: Array<'a, TopicPartition<'a>> [0+],
        /// Opaque assignor data, or null.
        user_data: Option<&'a [u8]> [0+, nullable 0+],
    }

    /// Partitions of a topic.
    pub struct TopicPartition<'a> {
        /// The topic's name.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}
