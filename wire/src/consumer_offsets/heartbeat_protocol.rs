//! Records of the groups whose assignment the coordinator computes: consumer (KIP-848) and share (KIP-932) groups.
//!
//! The state of a group is spread over several keys. All values have version 0.

use alloc::vec::Vec;

pub use crate::api::consumer_group_heartbeat::TopicPartitions;
use crate::array::Array;
use crate::decoder::{DecodeError, Decoder};
use crate::encoder::{EncodeError, Encoder};
use crate::field::Field;
use crate::field::FieldType;
use crate::ids::TopicId;
use crate::message::Message;
use crate::version::MessageVersion;
use crate::versioned;

/// The types of the records that every kind of group has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordTypes {
    /// The group epoch.
    pub group: i16,
    /// A member's subscription and other attributes.
    pub member: i16,
    /// The epoch of the target assignment.
    pub target_epoch: i16,
    /// A member's target assignment.
    pub target: i16,
    /// A member's epoch and current assignment.
    pub current: i16,
}

/// The record types of consumer groups.
pub const CONSUMER_GROUP: RecordTypes = RecordTypes { group: 3, member: 5, target_epoch: 6, target: 7, current: 8 };
/// The record types of share groups.
pub const SHARE_GROUP: RecordTypes = RecordTypes { group: 11, member: 10, target_epoch: 12, target: 13, current: 14 };
/// The record type of a [`ShareGroupStatePartitionMetadataValue`].
pub const SHARE_GROUP_STATE_PARTITIONS: i16 = 15;
/// The record type of a [`ConsumerGroupRegularExpressionValue`].
pub const CONSUMER_GROUP_REGULAR_EXPRESSION: i16 = 16;

/// The key of any record of a consumer, share or streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatGroupKey<'a> {
    /// The record type, 3 or above.
    pub record_type: i16,
    /// The group.
    pub group: &'a str,
    /// The member id or regular expression, for the record types that have one.
    pub name: Option<&'a str>,
}

impl<'a> HeartbeatGroupKey<'a> {
    /// Reads a record's key.
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut decoder = Decoder::new(bytes);
        let record_type = decoder.int16()?;
        let group = decoder.string(false)?.unwrap_or_default();
        let name = if decoder.remaining() > 0 { decoder.string(false)? } else { None };
        decoder.finish()?;
        Ok(Self { record_type, group, name })
    }

    /// Writes the key of a record.
    pub fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
        let mut encoder = Encoder::new();
        encoder.put_int16(self.record_type);
        core::iter::once(self.group).chain(self.name).try_for_each(|text| encoder.put_string(Some(text), false))?;
        Ok(encoder.into_contiguous())
    }
}

/// Reads a record's value.
pub fn read_value<'a, M: Message<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    versioned::read(bytes)
}

/// Writes a record's value.
pub fn write_value<'a>(value: &impl Message<'a>) -> Result<Vec<u8>, EncodeError> {
    versioned::write(0, 0, value)
}

message! {
    versions 0, flexible 0+;

    /// A consumer group.
    pub struct ConsumerGroupMetadataValue {
        /// The group epoch.
        epoch: i32 [0+],
        /// A hash of the subscribed topics' metadata at that epoch.
        metadata_hash: i64 [0+, tag 0],
    }
}

message! {
    versions 0, flexible 0+;

    /// A share group.
    pub struct ShareGroupMetadataValue {
        /// The group epoch.
        epoch: i32 [0+],
        /// A hash of the subscribed topics' metadata at that epoch.
        metadata_hash: i64 [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The version of the target assignment of any kind of group.
    pub struct TargetAssignmentMetadataValue {
        /// The group epoch for which it was computed.
        assignment_epoch: i32 [0+],
        /// The time at which it was computed in Unix milliseconds, or 0.
        assignment_timestamp: i64 [0+, tag 0],
    }
}

message! {
    versions 0, flexible 0+;

    /// The target assignment of a member of a consumer or share group.
    pub struct TargetAssignmentMemberValue<'a> {
        /// The partitions.
        topic_partitions: Array<'a, TopicPartitions<'a>> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// A member of a consumer group.
    pub struct ConsumerGroupMemberMetadataValue<'a> {
        /// The static member's instance id, or null.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The rack, or null.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The client id.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The subscribed topics.
        subscribed_topic_names: Array<'a, &'a str> [0+],
        /// The subscribed regular expression; empty or null for none.
        subscribed_topic_regex: Option<&'a str> [0+, nullable 0+],
        /// The rebalance timeout in milliseconds.
        rebalance_timeout_ms: i32 [0+, default -1],
        /// The preferred assignor, or null.
        server_assignor: Option<&'a str> [0+, nullable 0+],
        /// The protocol that the member uses.
        classic_member_metadata: MemberProtocol<'a> [0+, tag 0],
    }

    /// The attributes of a member that uses the classic protocol.
    pub struct ClassicMemberMetadata<'a> {
        /// The session timeout in milliseconds.
        session_timeout_ms: i32 [0+],
        /// The protocols of its JoinGroup request.
        supported_protocols: Array<'a, ClassicProtocol<'a>> [0+],
    }

    /// An assignor of the classic protocol.
    pub struct ClassicProtocol<'a> {
        /// The name.
        name: &'a str [0+],
        /// The member's subscription.
        metadata: &'a [u8] [0+],
    }
}

/// A nullable [`ClassicMemberMetadata`] in a tagged field. Kafka writes the field even if it is null, and marks null
/// with 0 rather than -1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum MemberProtocol<'a> {
    /// The field is absent.
    #[default]
    Unspecified,
    /// The field is null.
    Consumer,
    /// The member uses the classic protocol.
    Classic(ClassicMemberMetadata<'a>),
}

impl<'a> Field<'a> for MemberProtocol<'a> {
    const TYPE: FieldType = ClassicMemberMetadata::TYPE;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        match decoder.uvarint()? {
            0 => Ok(Self::Consumer),
            _ => ClassicMemberMetadata::read(decoder, version).map(Self::Classic),
        }
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_uvarint(u32::from(matches!(self, Self::Classic(_))));
        match self {
            Self::Classic(metadata) => metadata.write(encoder, version),
            Self::Unspecified | Self::Consumer => Ok(()),
        }
    }
}

message! {
    versions 0, flexible 0+;

    /// A member of a share group.
    pub struct ShareGroupMemberMetadataValue<'a> {
        /// The rack, or null.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The client id.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The subscribed topics.
        subscribed_topic_names: Array<'a, &'a str> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The current assignment of a member of a consumer group.
    pub struct ConsumerGroupCurrentMemberAssignmentValue<'a> {
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The epoch that the member still has if it missed the last response.
        previous_member_epoch: i32 [0+],
        /// 0 if stable, 1 if revoking partitions, 2 if waiting for partitions of other members.
        state: i8 [0+],
        /// The partitions that the member may consume.
        assigned_partitions: Array<'a, OwnedPartitions<'a>> [0+],
        /// The partitions that the member has yet to release.
        partitions_pending_revocation: Array<'a, OwnedPartitions<'a>> [0+],
    }

    /// Partitions of a topic.
    pub struct OwnedPartitions<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
        /// The member epoch in which each was assigned (KIP-1251). Empty in older records.
        assignment_epochs: Array<'a, i32> [0+, tag 0],
    }
}

message! {
    versions 0, flexible 0+;

    /// The current assignment of a member of a share group.
    pub struct ShareGroupCurrentMemberAssignmentValue<'a> {
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The epoch that the member still has if it missed the last response.
        previous_member_epoch: i32 [0+],
        /// Always 0 (stable).
        state: i8 [0+],
        /// The partitions that the member may consume.
        assigned_partitions: Array<'a, TopicPartitions<'a>> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The topics that match a regular expression to which members of a consumer group subscribe.
    pub struct ConsumerGroupRegularExpressionValue<'a> {
        /// The topics.
        topics: Array<'a, &'a str> [0+],
        /// The metadata offset at which they were matched.
        version: i64 [0+],
        /// The time at which they were matched, in Unix milliseconds.
        timestamp: i64 [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The partitions for which a share group has state in the share coordinator.
    pub struct ShareGroupStatePartitionMetadataValue<'a> {
        /// The partitions whose state is being created.
        initializing_topics: Array<'a, TopicPartitionsInfo<'a>> [0+],
        /// The partitions that have state.
        initialized_topics: Array<'a, TopicPartitionsInfo<'a>> [0+],
        /// The topics whose state is being deleted.
        deleting_topics: Array<'a, TopicInfo<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct TopicPartitionsInfo<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }

    /// A topic.
    pub struct TopicInfo<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The topic name.
        topic_name: &'a str [0+],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a value that is given in hexadecimal, and checks that encoding reproduces it.
    macro_rules! assert_round_trip {
        ($($name:ident $hex:literal)*) => {$(
            let bytes: Vec<_> = (0..$hex.len() / 2).map(|at| u8::from_str_radix(&$hex[2 * at..][..2], 16).unwrap()).collect();
            assert_eq!(write_value(&read_value::<$name>(&bytes).unwrap()).unwrap(), bytes, stringify!($name));
        )*};
    }

    #[test]
    #[allow(elided_lifetimes_in_paths)]
    fn values_written_by_kafka_4_4_0_round_trip() {
        assert_round_trip! {
            ConsumerGroupMemberMetadataValue
                "0000000002630b2f3132372e302e302e3102086770303030307401000075300001000100"
            ConsumerGroupMemberMetadataValue
                "00000363690002630b2f3132372e302e302e310208677030303030740100007530000100260100007530020672616e67\
                 6518000100000001000767703030303074ffffffff000000000000"
            ConsumerGroupMetadataValue
                "00000000000201000862a023f8c56dc37b"
            TargetAssignmentMemberValue
                "000002eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee05000000000000000100000002000000030000"
            TargetAssignmentMetadataValue
                "000000000002010008000001a2af29d257"
            ConsumerGroupCurrentMemberAssignmentValue
                "00000000000200000002010102eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee05000000000000000100000002000000030100\
                 11050000000200000002000000020000000200"
            ConsumerGroupRegularExpressionValue
                "000002086770303030307400000000000000ad000001a2af29d0fc00"
            ShareGroupMemberMetadataValue
                "00000002630b2f3132372e302e302e3102086770303030307400"
            ShareGroupMetadataValue
                "00000000000262a023f8c56dc37b00"
            ShareGroupCurrentMemberAssignmentValue
                "000000000003000000020002eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee05000000000000000100000002000000030000"
        }
    }

    #[test]
    fn keys_round_trip() {
        for (name, bytes) in [(None, &b"\0\x05\0\x01g"[..]), (Some("m"), b"\0\x05\0\x01g\0\x01m")] {
            let key = HeartbeatGroupKey { record_type: 5, group: "g", name };
            assert_eq!((&key.to_bytes().unwrap()[..], HeartbeatGroupKey::from_bytes(bytes)), (bytes, Ok(key)));
        }
    }
}
