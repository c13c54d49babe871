//! Encoding of `__consumer_offsets` records, byte-identical to Kafka 4.4 so that its tools can read them.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::consumer_offsets::heartbeat_protocol::HeartbeatGroupKey;
use corelog_wire::consumer_offsets::{
    GROUP_METADATA_VALUE_VERSION, GroupMetadataKey, GroupMetadataValue, Key, MemberMetadata,
    OFFSET_COMMIT_VALUE_VERSION, OFFSET_COMMIT_VALUE_VERSION_WITH_EXPIRY, OffsetCommitKey, OffsetCommitValue,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;

use super::offsets::OffsetAndMetadata;
use super::state::classic::{StoredGroup, StoredMember};
use crate::runtime::NewRecord;

/// Encodes an offset commit or its tombstone.
pub(super) fn offset(
    group: &str,
    topic: &str,
    partition: i32,
    committed: Option<&OffsetAndMetadata>,
) -> Result<NewRecord, EncodeError> {
    let value = |it: &OffsetAndMetadata| {
        let value = OffsetCommitValue {
            offset: it.offset.0,
            leader_epoch: it.leader_epoch.0,
            metadata: &it.metadata,
            commit_timestamp: it.commit_ms,
            expire_timestamp: it.expire_ms,
            topic_id: it.topic_id,
        };

        // Only the old version has an expiration field.
        let has_expiry = it.expire_ms >= 0;
        value.to_bytes(if has_expiry { OFFSET_COMMIT_VALUE_VERSION_WITH_EXPIRY } else { OFFSET_COMMIT_VALUE_VERSION })
    };

    let key = OffsetCommitKey { group, topic, partition }.to_bytes()?;
    Ok(NewRecord { key, value: committed.map(value).transpose()? })
}

/// Encodes group metadata or its tombstone.
pub(super) fn group(group: &str, stored: Option<&StoredGroup>) -> Result<NewRecord, EncodeError> {
    let key = GroupMetadataKey { group }.to_bytes()?;
    Ok(NewRecord { key, value: stored.map(group_value).transpose()? })
}

fn group_value(stored: &StoredGroup) -> Result<Vec<u8>, EncodeError> {
    let members: Vec<_> = stored
        .members
        .iter()
        .map(|it| MemberMetadata {
            member_id: &it.member_id,
            group_instance_id: it.instance_id.as_deref(),
            client_id: &it.client_id,
            client_host: &it.client_host,
            rebalance_timeout: it.rebalance_timeout_ms,
            session_timeout: it.session_timeout_ms,
            subscription: &it.subscription,
            assignment: &it.assignment,
        })
        .collect();

    let value = GroupMetadataValue {
        protocol_type: stored.protocol_type.as_deref().unwrap_or_default(),
        generation: stored.generation,
        protocol: stored.protocol_name.as_deref(),
        leader: stored.leader.as_deref(),
        current_state_timestamp: stored.current_state_timestamp_ms.unwrap_or(-1),
        members: (&members).into(),
    };
    value.to_bytes(GROUP_METADATA_VALUE_VERSION)
}

/// A decoded record. `None` values are tombstones.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CoordinatorRecord<'a> {
    Offset {
        group: &'a str,
        topic: &'a str,
        partition: i32,
        committed: Option<OffsetAndMetadata>,
    },
    Group {
        group: &'a str,
        stored: Option<StoredGroup>,
    },
    /// A record of another type of group, which is decoded once the partition is loaded.
    Heartbeat {
        group: &'a str,
        key: &'a [u8],
        value: Option<&'a [u8]>,
    },
    /// An unsupported record type.
    Other,
}

pub(super) fn decode<'a>(key: &'a [u8], value: Option<&'a [u8]>) -> Result<CoordinatorRecord<'a>, DecodeError> {
    match Key::from_bytes(key)? {
        Key::OffsetCommit(OffsetCommitKey { group, topic, partition }) => {
            let committed = value.map(committed).transpose()?;
            Ok(CoordinatorRecord::Offset { group, topic, partition, committed })
        }
        Key::GroupMetadata(GroupMetadataKey { group }) => {
            Ok(CoordinatorRecord::Group { group, stored: value.map(stored).transpose()? })
        }
        Key::Other(_) => match HeartbeatGroupKey::from_bytes(key) {
            Ok(decoded) => Ok(CoordinatorRecord::Heartbeat { group: decoded.group, key, value }),
            Err(_) => Ok(CoordinatorRecord::Other),
        },
    }
}

fn committed(value: &[u8]) -> Result<OffsetAndMetadata, DecodeError> {
    let value = OffsetCommitValue::from_bytes(value)?;
    Ok(OffsetAndMetadata {
        offset: Offset(value.offset),
        leader_epoch: LeaderEpoch(value.leader_epoch),
        metadata: value.metadata.into(),
        commit_ms: value.commit_timestamp,
        expire_ms: value.expire_timestamp,
        topic_id: value.topic_id,
    })
}

fn stored(value: &[u8]) -> Result<StoredGroup, DecodeError> {
    let value = GroupMetadataValue::from_bytes(value)?;
    let member = |it: MemberMetadata<'_>| StoredMember {
        member_id: it.member_id.into(),
        instance_id: it.group_instance_id.map(Arc::from),
        client_id: it.client_id.into(),
        client_host: it.client_host.into(),
        rebalance_timeout_ms: it.rebalance_timeout,
        session_timeout_ms: it.session_timeout,
        subscription: Bytes::copy_from_slice(it.subscription),
        assignment: Bytes::copy_from_slice(it.assignment),
    };
    Ok(StoredGroup {
        protocol_type: Some(value.protocol_type).filter(|it| !it.is_empty()).map(Arc::from),
        generation: value.generation,
        protocol_name: value.protocol.map(Arc::from),
        leader: value.leader.map(Arc::from),
        current_state_timestamp_ms: Some(value.current_state_timestamp).filter(|ms| *ms >= 0),
        members: value.members.iter().map(member).collect(),
    })
}

#[cfg(test)]
mod tests {
    use corelog_wire::ids::TopicId;

    use super::*;

    #[test]
    fn offset_record_round_trips() {
        let committed = OffsetAndMetadata {
            offset: Offset(7),
            leader_epoch: LeaderEpoch(3),
            metadata: "m".into(),
            commit_ms: 11,
            expire_ms: -1,
            topic_id: TopicId([4; 16]),
        };
        let record = offset("g", "t", 5, Some(&committed)).unwrap();
        assert_eq!(record.value.as_ref().unwrap()[..2], [0, 4], "the version that Kafka 4.4 writes");
        let decoded = decode(&record.key, record.value.as_deref()).unwrap();
        assert_eq!(
            decoded,
            CoordinatorRecord::Offset { group: "g", topic: "t", partition: 5, committed: Some(committed.clone()) }
        );

        let expiring = OffsetAndMetadata { expire_ms: 99, ..committed };
        let record = offset("g", "t", 5, Some(&expiring)).unwrap();
        assert_eq!(record.value.as_ref().unwrap()[..2], [0, 1], "the version that has an expiry");
        let decoded = decode(&record.key, record.value.as_deref()).unwrap();
        let kept = OffsetAndMetadata { leader_epoch: LeaderEpoch(-1), topic_id: TopicId::ZERO, ..expiring };
        assert_eq!(decoded, CoordinatorRecord::Offset { group: "g", topic: "t", partition: 5, committed: Some(kept) });

        let tombstone = offset("g", "t", 5, None).unwrap();
        assert_eq!(tombstone.key, record.key);
        let decoded = decode(&tombstone.key, tombstone.value.as_deref()).unwrap();
        assert_eq!(decoded, CoordinatorRecord::Offset { group: "g", topic: "t", partition: 5, committed: None });
    }

    #[test]
    fn group_record_round_trips() {
        let member = StoredMember {
            member_id: "m-1".into(),
            instance_id: Some("i".into()),
            client_id: "c".into(),
            client_host: "/10.0.0.1".into(),
            rebalance_timeout_ms: 3,
            session_timeout_ms: 4,
            subscription: Bytes::from_static(b"s"),
            assignment: Bytes::from_static(b"a"),
        };
        let full = StoredGroup {
            protocol_type: Some("consumer".into()),
            generation: 9,
            protocol_name: Some("range".into()),
            leader: Some("m-1".into()),
            current_state_timestamp_ms: Some(5),
            members: [member].into(),
        };
        let empty = StoredGroup {
            protocol_type: None,
            generation: 0,
            protocol_name: None,
            leader: None,
            current_state_timestamp_ms: None,
            members: Vec::new(),
        };
        for stored in [full, empty] {
            let record = group("g", Some(&stored)).unwrap();
            let decoded = decode(&record.key, record.value.as_deref()).unwrap();
            assert_eq!(decoded, CoordinatorRecord::Group { group: "g", stored: Some(stored) });
        }
        let tombstone = group("g", None).unwrap();
        assert_eq!(decode(&tombstone.key, None).unwrap(), CoordinatorRecord::Group { group: "g", stored: None });
        assert_eq!(decode(&[0, 5, 1], None).unwrap(), CoordinatorRecord::Other, "unsupported record type");
        assert!(decode(&[0], None).is_err());
        assert!(decode(&tombstone.key, Some(&[0, 3])).is_err());
    }
}
