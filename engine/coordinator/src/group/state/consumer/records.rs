//! Encodes and decodes the records of a consumer group, in Kafka 4.4's format.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::ConsumerAssignor;
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::{
    CONSUMER_GROUP, CONSUMER_GROUP_REGULAR_EXPRESSION, ClassicMemberMetadata, ClassicProtocol,
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupRegularExpressionValue, HeartbeatGroupKey, MemberProtocol, OwnedPartitions, read_value, write_value,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;
use corelog_wire::ids::TopicId;

use super::{ClassicDetails, ConsumerDetails, ConsumerGroup};
use crate::group::state::heartbeat_protocol::partitions::{self, TopicPartition, sorted};
use crate::group::state::heartbeat_protocol::records::RecordKey;
use crate::group::state::heartbeat_protocol::subscriptions::{Resolution, Subscription};
use crate::group::state::heartbeat_protocol::{Current, Member, MemberState, Profile};

/// Implements `Protocol::encode`.
pub(super) fn encode(group: &ConsumerGroup, key: &RecordKey<Arc<str>>) -> Result<Option<Vec<u8>>, EncodeError> {
    let subscriptions = &group.protocol.subscriptions;
    let value = match key {
        RecordKey::Group => {
            write_value(&ConsumerGroupMetadataValue { epoch: group.epoch, metadata_hash: subscriptions.metadata_hash })
        }
        RecordKey::Member(id) => encode_member(&group.members()[id].profile),
        RecordKey::Target(id) => partitions::encode_target(&group.members()[id].target),
        RecordKey::Current(id) => encode_current(&group.members()[id].current),
        RecordKey::TargetEpoch => return Ok(None),
        RecordKey::Other(regex) => {
            let Some(resolution) = subscriptions.resolution(regex) else { return Ok(None) };
            let topics: Vec<&str> = resolution.topics.iter().map(|name| &**name).collect();
            write_value(&ConsumerGroupRegularExpressionValue {
                topics: (&topics).into(),
                version: resolution.version,
                timestamp: resolution.timestamp_ms,
            })
        }
    };
    value.map(Some)
}

fn encode_member(profile: &Profile<ConsumerDetails>) -> Result<Vec<u8>, EncodeError> {
    let ConsumerDetails { subscription, assignor, classic } = &profile.details;
    let protocols = classic.iter().flat_map(|classic| &classic.protocols);
    let protocols: Vec<_> = protocols.map(|(name, metadata)| ClassicProtocol { name, metadata }).collect();
    let classic_member_metadata = match classic {
        Some(classic) => MemberProtocol::Classic(ClassicMemberMetadata {
            session_timeout_ms: classic.session_timeout_ms,
            supported_protocols: (&protocols).into(),
        }),
        None => MemberProtocol::Consumer,
    };

    write_value(&ConsumerGroupMemberMetadataValue {
        instance_id: profile.instance_id.as_deref(),
        rack_id: profile.rack_id.as_deref(),
        client_id: &profile.client_id,
        client_host: &profile.client_host,
        subscribed_topic_names: (&subscription.name_refs()).into(),
        subscribed_topic_regex: Some(subscription.regex.as_deref().unwrap_or_default()),
        rebalance_timeout_ms: profile.rebalance_timeout_ms,
        server_assignor: assignor.map(ConsumerAssignor::name),
        classic_member_metadata,
    })
}

/// A member's partitions of one topic. Owns the lists that [`OwnedPartitions`] borrows.
struct TopicAssignment {
    topic_id: TopicId,
    partitions: Vec<i32>,
    /// The epoch in which each partition was assigned.
    epochs: Vec<i32>,
}

impl TopicAssignment {
    /// Groups sorted partitions by topic.
    fn group(units: &[(TopicPartition, i32)]) -> Vec<Self> {
        let mut topics = Vec::new();
        for of_topic in units.chunk_by(|(a, _), (b, _)| a.topic == b.topic) {
            let (partitions, epochs) = of_topic.iter().map(|(partition, epoch)| (partition.index, *epoch)).unzip();
            topics.push(Self { topic_id: of_topic[0].0.topic, partitions, epochs });
        }
        topics
    }

    fn to_wire(&self) -> OwnedPartitions<'_> {
        OwnedPartitions {
            topic_id: self.topic_id,
            partitions: (&self.partitions).into(),
            assignment_epochs: (&self.epochs).into(),
        }
    }
}

fn encode_current(current: &Current<TopicPartition>) -> Result<Vec<u8>, EncodeError> {
    let assigned = TopicAssignment::group(&current.assigned);
    let assigned: Vec<_> = assigned.iter().map(TopicAssignment::to_wire).collect();
    let revoking = TopicAssignment::group(&current.revoking);
    let revoking: Vec<_> = revoking.iter().map(TopicAssignment::to_wire).collect();

    write_value(&ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: (&assigned).into(),
        partitions_pending_revocation: (&revoking).into(),
    })
}

/// Implements `Protocol::restore`.
pub(super) fn restore(group: &mut ConsumerGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
    let name = key.name.unwrap_or_default();
    match key.record_type {
        it if it == CONSUMER_GROUP.group => {
            let value: ConsumerGroupMetadataValue = read_value(value)?;
            group.epoch = value.epoch;
            group.protocol.subscriptions.metadata_hash = value.metadata_hash;
        }
        it if it == CONSUMER_GROUP.member => group.insert(&name.into(), Member::new(decode_member(read_value(value)?))),
        it if it == CONSUMER_GROUP.target => group.restore_target(key.name, partitions::decode_target(value)?),
        it if it == CONSUMER_GROUP.current => group.restore_current(key.name, decode_current(read_value(value)?)),
        CONSUMER_GROUP_REGULAR_EXPRESSION => {
            let ConsumerGroupRegularExpressionValue { topics, version, timestamp } = read_value(value)?;
            let topics = sorted(topics.iter().map(Arc::from));
            if !group.protocol.subscriptions.resolve(name, Resolution { topics, version, timestamp_ms: timestamp }) {
                // No member has the expression, so its record gets a tombstone.
                group.mark_dirty(RecordKey::Other(name.into()));
            }
        }
        _ => {}
    }
    Ok(())
}

fn decode_member(value: ConsumerGroupMemberMetadataValue<'_>) -> Profile<ConsumerDetails> {
    let classic = match value.classic_member_metadata {
        MemberProtocol::Classic(it) => {
            let protocols = it.supported_protocols.iter().map(|it| (it.name, Bytes::copy_from_slice(it.metadata)));
            Some(ClassicDetails::new(it.session_timeout_ms, protocols))
        }
        MemberProtocol::Unspecified | MemberProtocol::Consumer => None,
    };

    let subscription = Subscription {
        names: sorted(value.subscribed_topic_names.iter().map(Arc::from)),
        regex: value.subscribed_topic_regex.filter(|regex| !regex.is_empty()).map(Arc::from),
    };
    let assignor = value.server_assignor.and_then(ConsumerAssignor::parse);
    Profile {
        instance_id: value.instance_id.map(Arc::from),
        rack_id: value.rack_id.map(Arc::from),
        client_id: value.client_id.into(),
        client_host: value.client_host.into(),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        details: ConsumerDetails { subscription: Arc::new(subscription), assignor, classic },
    }
}

fn decode_current<'a>(value: ConsumerGroupCurrentMemberAssignmentValue<'a>) -> Current<TopicPartition> {
    let units = |topics: Array<'a, OwnedPartitions<'a>>| {
        sorted(topics.iter().flat_map(|topic| {
            // A partition without an epoch of its own counts as assigned in the member's epoch.
            let epochs = topic.assignment_epochs.iter().chain(core::iter::repeat(value.member_epoch.max(0)));
            let units = topic.partitions.iter().zip(epochs);
            units.filter_map(move |(index, epoch)| Some((TopicPartition::new(topic.topic_id, index)?, epoch)))
        }))
    };

    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            0 => MemberState::Stable,
            1 => MemberState::Unrevoked,
            // A member in an unknown state is reconciled in its next heartbeat.
            _ => MemberState::Unreleased,
        },
        assigned: units(value.assigned_partitions),
        revoking: units(value.partitions_pending_revocation),
    }
}
