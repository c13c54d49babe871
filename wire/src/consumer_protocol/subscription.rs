//! Consumer subscription.
//!
//! - v1: owned partitions, for cooperative rebalancing (KIP-429).
//! - v2: generation id (KIP-792).
//! - v3: rack (KIP-881).

use alloc::vec::Vec;

use crate::array::Array;
use crate::decoder::DecodeError;
use crate::encoder::EncodeError;
use crate::versioned;

impl<'a> ConsumerProtocolSubscription<'a> {
    /// Reads the metadata of a member in JoinGroup.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        versioned::read_known_part(bytes)
    }

    /// Encodes the subscription with a version prefix.
    pub fn to_bytes(&self, version: i16) -> Result<Vec<u8>, EncodeError> {
        versioned::write(version, version, self)
    }
}

/// Returns the topics of a subscription. Like Kafka's coordinator, decodes only the version 0 fields.
pub fn subscribed_topics(subscription: &[u8]) -> Result<Array<'_, &str>, DecodeError> {
    versioned::read_first_version(subscription).map(|read: ConsumerProtocolSubscription<'_>| read.topics)
}

message! {
    versions 0-3, flexible none;

    /// A consumer's JoinGroup metadata.
    pub struct ConsumerProtocolSubscription<'a> {
        /// The subscribed topics.
        topics: Array<'a, &'a str> [0+],
        /// Opaque assignor data, or null.
        user_data: Option<&'a [u8]> [0+, nullable 0+],
        /// The currently owned partitions.
        owned_partitions: Array<'a, TopicPartition<'a>> [1+, ignorable],
        /// The generation in which they were assigned, or -1.
        generation_id: i32 [2+, default -1, ignorable],
        /// The consumer's rack, or null.
        rack_id: Option<&'a str> [3+, nullable 3+, ignorable],
    }

    /// Partitions of a topic.
    pub struct TopicPartition<'a> {
        /// The topic's name.
        topic: &'a str [1+],
        /// The partitions.
        partitions: Array<'a, i32> [1+],
    }
}
