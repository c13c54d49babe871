//! Binary encoding of metadata records, the payload of a log entry.
//!
//! Integers are little-endian. Every record carries its length, its kind and the version of its fields:
//!
//! ```text
//! batch     = u8 format (1), u32 record count, records
//! record    = u32 length of what follows, u8 kind, u8 version, fields
//! string    = u16 length in bytes, UTF-8
//! optional  = u8 0, or u8 1 and the value
//!
//! kind 1, version 1, topic              string name, 16 bytes id, u32 count, partitions
//!   partition                           i32 index, i32 leader, i32 leader epoch, i32 partition epoch,
//!                                       u32 count, i32 replicas
//! kind 2, version 1, remove topic       16 bytes id
//! kind 3, version 1, topic config       16 bytes id, string key, optional string value
//! kind 4, version 1, broker config      string key, optional string value
//! kind 4, version 2, broker config      i32 broker, string key, optional string value
//! kind 5, version 1, producer id block  i32 broker, i64 first, i64 next
//! kind 6, version 1, register broker    i32 broker, u64 incarnation, string host, u16 port, 16 bytes directory id
//! kind 6, version 2, register broker    i32 broker, u64 incarnation, u32 count, endpoints, 16 bytes directory id
//!   endpoint                            string listener, string host, u16 port
//! kind 6, version 3, register broker    as version 2, then optional string rack, u32 shard count, u8 previous shutdown
//!                                       (0 clean, 1 crash, 2 crash with durable default, 3 data loss)
//! kind 7, version 1, raise leader epochs  i32 broker
//! kind 8, version 1, feature level      string name, i16 level
//! kind 9, version 1, more partitions    16 bytes id, u32 count, partitions as in kind 1
//! kind 10, version 1, resource config   u8 kind of resource (1 group, 2 client metrics), string name, string key,
//!                                       optional string value
//! kind 11, version 1, client quota      parts of the entity: user, client id, address; string key, optional u64 bits
//!                                       of the limit (IEEE 754, 64 bits)
//!   part                                u8 0: not there, 1: the default, 2: string name
//! kind 12, version 1, fence brokers     u32 count, each i32 broker, u64 broker epoch
//! kind 13, version 1, unfence broker    i32 broker, u64 broker epoch
//! kind 14, version 1, unregister broker i32 broker
//! kind 15, version 1, register node     i32 node, 16 bytes directory id, string host, u16 port, u8 is controller,
//!                                       u8 is excluded from the voters, u16 peer version
//! kind 16, version 1, unregister node   i32 node
//! kind 17, version 1, alter ISR         i32 leader, u32 count, changes
//!   change                              16 bytes id, i32 partition, i32 partition epoch, additions as in kind 12,
//!                                       u32 count, i32 removed brokers
//! kind 18, version 1, elect leaders     u8 is unclean, u32 count, each 16 bytes id, i32 partition
//! kind 19, version 1, reassign          16 bytes id, i32 partition, optional (u32 count, i32 replicas)
//! kind 20, version 1, reset replica     i32 broker, 16 bytes id, i32 partition, u64 assigned at
//! kind 21, version 1, default min ISR   u32 count
//! kind 22, version 1, replicas lost     i32 broker, u32 count, each 16 bytes id, i32 partition
//! kind 23, version 1, ACL               Kafka's i8 codes of resource type, pattern type, operation and permission;
//!                                       string name, string principal, string host
//! kind 24, version 1, remove ACL        as kind 23
//! kind 25, version 1, credential        see the `credentials` module
//! kind 26, version 1, transfer leaders  i32 leader, u32 count, each 16 bytes id, i32 partition, i32 leader epoch,
//!                                       i32 successor
//! kind 27, version 1, replace topic config  16 bytes id, string key, optional string expected value, string value
//! kind 28, version 1, move to shards    i32 broker, u32 count, each 16 bytes id, i32 partition, i32 leader epoch, u16 shard
//! kind 29, version 1, load shards       16 bytes id, i32 partition, u32 count, each i32 broker, u16 shard, u64 since
//! kind 30, version 1, report logs       see the `recovery` module
//! kind 31, version 1, load recovery     likewise
//! kind 32, version 1, remote log        see the `remote` module
//! ```
//!
//! An unknown format, kind or version is an error, because skipping a record would produce a different image. Trailing
//! bytes are an error too. Counts are checked against the remaining input before allocating. Adding a field requires a
//! new version.

mod credentials;
mod recovery;
mod remote;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::acl::AclBinding;

use crate::broker::{BrokerEndpoint, NodeImage, PreviousShutdown};
use crate::ids::{
    BrokerEpoch, BrokerId, DirectoryId, Incarnation, LeaderEpoch, PartitionEpoch, PartitionIndex, ProducerId, TopicId,
};
use crate::limits;
use crate::partition::{IsrChange, LeaderTransfer, PartitionAssignment, ShardAssignment, ShardMove};
use crate::record::MetadataRecord;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};

const FORMAT: u8 = 1;
const VERSION: u8 = 1;
/// The [`BROKER_CONFIG`] version that includes a broker id.
const PER_BROKER_VERSION: u8 = 2;
/// The [`REGISTER_BROKER`] version with named endpoints. Used unless the only listener is `PLAINTEXT`.
const ENDPOINTS_VERSION: u8 = 2;
/// The [`REGISTER_BROKER`] version with rack, shard count and previous shutdown. Used unless all have their defaults.
const CLUSTER_VERSION: u8 = 3;

const TOPIC: u8 = 1;
const REMOVE_TOPIC: u8 = 2;
const TOPIC_CONFIG: u8 = 3;
const BROKER_CONFIG: u8 = 4;
const PRODUCER_ID_BLOCK: u8 = 5;
const REGISTER_BROKER: u8 = 6;
const RAISE_LEADER_EPOCHS: u8 = 7;
const FEATURE_LEVEL: u8 = 8;
const ADD_PARTITIONS: u8 = 9;
const RESOURCE_CONFIG: u8 = 10;
const CLIENT_QUOTA: u8 = 11;
const FENCE_BROKERS: u8 = 12;
const UNFENCE_BROKER: u8 = 13;
const UNREGISTER_BROKER: u8 = 14;
const REGISTER_NODE: u8 = 15;
const UNREGISTER_NODE: u8 = 16;
const ALTER_ISR: u8 = 17;
const ELECT_LEADERS: u8 = 18;
const REASSIGN: u8 = 19;
const RESET_REPLICA: u8 = 20;
const DEFAULT_MIN_ISR: u8 = 21;
const REPLICAS_LOST: u8 = 22;
const ACL: u8 = 23;
const REMOVE_ACL: u8 = 24;
const CREDENTIAL: u8 = 25;
const TRANSFER_LEADERS: u8 = 26;
const REPLACE_TOPIC_CONFIG: u8 = 27;
const MOVE_TO_SHARDS: u8 = 28;
const LOAD_SHARDS: u8 = 29;
const REPORT_LOGS: u8 = 30;
const LOAD_RECOVERY: u8 = 31;
const REMOTE_LOG: u8 = 32;

const GROUP: u8 = 1;
const CLIENT_METRICS: u8 = 2;

/// Minimum encoded record size: length, kind and version.
const RECORD_BYTES_MIN: usize = 6;
/// Minimum encoded endpoint size: two empty strings and a port.
const ENDPOINT_BYTES_MIN: usize = 6;
/// Minimum encoded partition size: five integers and no replicas.
const PARTITION_BYTES_MIN: usize = 20;
/// Encoded size of a topic id and a partition index.
const TOPIC_PARTITION_BYTES: usize = 20;
/// Minimum encoded ISR change size: a partition, its epoch and two empty lists.
const ISR_CHANGE_BYTES_MIN: usize = TOPIC_PARTITION_BYTES + 12;
/// Encoded size of a leader transfer.
const LEADER_TRANSFER_BYTES: usize = TOPIC_PARTITION_BYTES + 8;
/// Encoded size of a move to another shard.
const SHARD_MOVE_BYTES: usize = TOPIC_PARTITION_BYTES + 6;
/// Encoded size of a shard assignment.
const SHARD_ASSIGNMENT_BYTES: usize = 14;
/// Encoded size of a broker id and a broker epoch.
const BROKER_EPOCH_BYTES: usize = 12;

/// A batch exceeds the limits for one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EncodeError {
    #[error("a string exceeds the maximum value size of {} bytes", limits::STRING_BYTES_MAX)]
    StringTooLong,
    #[error("the change exceeds {} metadata records", limits::RECORDS_PER_ENTRY_MAX)]
    TooManyRecords,
    #[error("the change exceeds {} bytes of metadata", limits::ENTRY_BYTES_MAX)]
    TooLarge,
}

/// An error decoding a batch of metadata records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeError {
    #[error("unsupported metadata record format {0} (expected {FORMAT})")]
    UnknownFormat(u8),
    #[error("unknown metadata record kind {0}")]
    UnknownKind(u8),
    #[error("unsupported version {version} of metadata record kind {kind}")]
    UnknownVersion { kind: u8, version: u8 },
    #[error("truncated metadata record")]
    Truncated,
    #[error("trailing bytes after metadata record")]
    TrailingBytes,
    #[error("invalid UTF-8 in metadata record")]
    InvalidString,
    #[error("invalid flag {0} in metadata record")]
    InvalidFlag(u8),
    #[error("invalid code in an ACL record")]
    InvalidAcl,
    #[error("invalid quorum membership")]
    InvalidMembership,
    #[error("metadata entry is too large")]
    TooLarge,
}

/// Encodes a batch, failing if it exceeds the limits for one entry.
pub fn encode(records: &[MetadataRecord]) -> Result<Vec<u8>, EncodeError> {
    if records.len() > limits::RECORDS_PER_ENTRY_MAX {
        return Err(EncodeError::TooManyRecords);
    }

    let mut out = Vec::with_capacity(64 * records.len().max(1));
    out.push(FORMAT);
    put_count(&mut out, records.len());
    for record in records {
        // The length is filled in once it is known.
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        encode_record(record, &mut out)?;
        if out.len() > limits::ENTRY_BYTES_MAX {
            return Err(EncodeError::TooLarge);
        }
        let length = u32::try_from(out.len() - start - 4).expect("an entry is far below 4 GiB");
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }
    Ok(out)
}

/// Divides records, in order, into batches that each fit into one entry. A record that does not fit is alone.
#[must_use]
pub fn split(records: &[MetadataRecord]) -> Vec<&[MetadataRecord]> {
    match records.len() {
        0 => Vec::new(),
        len if len == 1 || encode(records).is_ok() => [records].into(),
        len => [split(&records[..len / 2]), split(&records[len / 2..])].concat(),
    }
}

/// Decodes a batch. Never panics, and allocates at most a small multiple of the input size.
pub fn decode(bytes: &[u8]) -> Result<Vec<MetadataRecord>, DecodeError> {
    if bytes.len() > limits::ENTRY_BYTES_MAX {
        return Err(DecodeError::TooLarge);
    }

    let mut reader = Reader { bytes };
    let format = reader.u8()?;
    if format != FORMAT {
        return Err(DecodeError::UnknownFormat(format));
    }

    let count = reader.count(RECORD_BYTES_MIN)?;
    if count > limits::RECORDS_PER_ENTRY_MAX {
        return Err(DecodeError::TooLarge);
    }

    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        let length = reader.u32()?;
        let mut fields = Reader { bytes: reader.take(usize::try_from(length).map_err(|_| DecodeError::Truncated)?)? };
        records.push(decode_record(&mut fields)?);
        fields.finish()?;
    }
    reader.finish()?;
    Ok(records)
}

fn encode_record(record: &MetadataRecord, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    match record {
        MetadataRecord::Topic { name, topic_id, partitions } => {
            out.extend_from_slice(&[TOPIC, VERSION]);
            put_string(out, name)?;
            out.extend_from_slice(&topic_id.0);
            put_partitions(out, partitions)?;
        }
        MetadataRecord::RemoveTopic { topic_id } => {
            out.extend_from_slice(&[REMOVE_TOPIC, VERSION]);
            out.extend_from_slice(&topic_id.0);
        }
        MetadataRecord::TopicConfig { topic_id, key, value } => {
            out.extend_from_slice(&[TOPIC_CONFIG, VERSION]);
            out.extend_from_slice(&topic_id.0);
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::ReplaceTopicConfig { topic_id, key, expected, value } => {
            out.extend_from_slice(&[REPLACE_TOPIC_CONFIG, VERSION]);
            out.extend_from_slice(&topic_id.0);
            put_string(out, key)?;
            put_optional(out, expected.as_deref())?;
            put_string(out, value)?;
        }
        MetadataRecord::BrokerConfig { key, value } => {
            out.extend_from_slice(&[BROKER_CONFIG, VERSION]);
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
            out.extend_from_slice(&[BROKER_CONFIG, PER_BROKER_VERSION]);
            put_broker(out, broker_id);
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::ProducerIdBlock { broker_id, first_producer_id, next_producer_id } => {
            out.extend_from_slice(&[PRODUCER_ID_BLOCK, VERSION]);
            put_broker(out, broker_id);
            out.extend_from_slice(&first_producer_id.0.to_le_bytes());
            out.extend_from_slice(&next_producer_id.0.to_le_bytes());
        }
        MetadataRecord::RegisterBroker {
            broker_id,
            incarnation,
            endpoints,
            directory_id,
            rack,
            shard_count,
            previous,
        } => {
            let version = registration_version(endpoints, rack.as_deref(), *shard_count, *previous);
            let has_names = version >= ENDPOINTS_VERSION;
            out.extend_from_slice(&[REGISTER_BROKER, version]);
            put_broker(out, broker_id);
            out.extend_from_slice(&incarnation.0.to_le_bytes());
            if has_names {
                put_count(out, endpoints.len());
            }
            for BrokerEndpoint { listener, host, port } in endpoints {
                if has_names {
                    put_string(out, listener)?;
                }
                put_string(out, host)?;
                out.extend_from_slice(&port.to_le_bytes());
            }
            out.extend_from_slice(&directory_id.0);
            if version >= CLUSTER_VERSION {
                put_optional(out, rack.as_deref())?;
                out.extend_from_slice(&shard_count.to_le_bytes());
                out.push(match previous {
                    PreviousShutdown::Clean => 0,
                    PreviousShutdown::Crash { is_default_durable } => 1 + u8::from(*is_default_durable),
                    PreviousShutdown::DataLoss => 3,
                });
            }
        }
        MetadataRecord::FenceBrokers { brokers } => {
            out.extend_from_slice(&[FENCE_BROKERS, VERSION]);
            put_list(out, brokers, put_broker_epoch);
        }
        MetadataRecord::UnfenceBroker { broker_id, epoch } => {
            out.extend_from_slice(&[UNFENCE_BROKER, VERSION]);
            put_broker_epoch(out, &(*broker_id, *epoch));
        }
        MetadataRecord::UnregisterBroker { broker_id } => {
            out.extend_from_slice(&[UNREGISTER_BROKER, VERSION]);
            put_broker(out, broker_id);
        }
        MetadataRecord::RegisterNode(node) => {
            out.extend_from_slice(&[REGISTER_NODE, VERSION]);
            put_broker(out, &node.id);
            out.extend_from_slice(&node.directory_id.0);
            put_string(out, &node.peer_host)?;
            out.extend_from_slice(&node.peer_port.to_le_bytes());
            out.extend_from_slice(&[node.is_controller.into(), node.is_voter_excluded.into()]);
            out.extend_from_slice(&node.peer_version.to_le_bytes());
        }
        MetadataRecord::UnregisterNode { node_id } => {
            out.extend_from_slice(&[UNREGISTER_NODE, VERSION]);
            put_broker(out, node_id);
        }
        MetadataRecord::AlterIsr { leader, changes } => {
            out.extend_from_slice(&[ALTER_ISR, VERSION]);
            put_broker(out, leader);
            put_list(out, changes, |out, change| {
                put_topic_partition(out, &(change.topic_id, change.partition));
                out.extend_from_slice(&change.partition_epoch.0.to_le_bytes());
                put_list(out, &change.add, put_broker_epoch);
                put_list(out, &change.remove, put_broker);
            });
        }
        MetadataRecord::ReplicasLost { broker_id, partitions } => {
            out.extend_from_slice(&[REPLICAS_LOST, VERSION]);
            put_broker(out, broker_id);
            put_list(out, partitions, put_topic_partition);
        }
        MetadataRecord::ReportLogs { broker_id, epoch, reports } => {
            out.extend_from_slice(&[REPORT_LOGS, VERSION]);
            put_broker_epoch(out, &(*broker_id, *epoch));
            put_list(out, reports, recovery::put_report);
        }
        MetadataRecord::LoadRecovery { topic_id, partition, state } => {
            out.extend_from_slice(&[LOAD_RECOVERY, VERSION]);
            put_topic_partition(out, &(*topic_id, *partition));
            recovery::put_state(out, state);
        }
        MetadataRecord::ElectLeaders { is_unclean, partitions } => {
            out.extend_from_slice(&[ELECT_LEADERS, VERSION, u8::from(*is_unclean)]);
            put_list(out, partitions, put_topic_partition);
        }
        MetadataRecord::TransferLeaders { leader, transfers } => {
            out.extend_from_slice(&[TRANSFER_LEADERS, VERSION]);
            put_broker(out, leader);
            put_list(out, transfers, |out, transfer| {
                put_topic_partition(out, &(transfer.topic_id, transfer.partition));
                out.extend_from_slice(&transfer.leader_epoch.0.to_le_bytes());
                put_broker(out, &transfer.successor);
            });
        }
        MetadataRecord::MoveToShards { broker_id, moves } => {
            out.extend_from_slice(&[MOVE_TO_SHARDS, VERSION]);
            put_broker(out, broker_id);
            put_list(out, moves, |out, request| {
                put_topic_partition(out, &(request.topic_id, request.partition));
                out.extend_from_slice(&request.leader_epoch.0.to_le_bytes());
                out.extend_from_slice(&request.shard.to_le_bytes());
            });
        }
        MetadataRecord::LoadShards { topic_id, partition, shards } => {
            out.extend_from_slice(&[LOAD_SHARDS, VERSION]);
            put_topic_partition(out, &(*topic_id, *partition));
            put_list(out, shards, |out, assignment| {
                put_broker(out, &assignment.broker);
                out.extend_from_slice(&assignment.shard.to_le_bytes());
                out.extend_from_slice(&assignment.since.to_le_bytes());
            });
        }
        MetadataRecord::Reassign { topic_id, partition, target } => {
            out.extend_from_slice(&[REASSIGN, VERSION]);
            put_topic_partition(out, &(*topic_id, *partition));
            out.push(target.is_some().into());
            if let Some(target) = target {
                put_list(out, target, put_broker);
            }
        }
        MetadataRecord::ResetReplica { broker_id, topic_id, partition, assigned_at } => {
            out.extend_from_slice(&[RESET_REPLICA, VERSION]);
            put_broker(out, broker_id);
            put_topic_partition(out, &(*topic_id, *partition));
            out.extend_from_slice(&assigned_at.to_le_bytes());
        }
        MetadataRecord::Credential(record) => {
            out.extend_from_slice(&[CREDENTIAL, VERSION]);
            credentials::encode(record, out)?;
        }
        MetadataRecord::Remote(record) => {
            out.extend_from_slice(&[REMOTE_LOG, VERSION]);
            remote::encode(record, out);
        }
        MetadataRecord::Acl(acl) => put_acl(out, ACL, acl)?,
        MetadataRecord::RemoveAcl(acl) => put_acl(out, REMOVE_ACL, acl)?,
        MetadataRecord::DefaultMinIsr(count) => {
            out.extend_from_slice(&[DEFAULT_MIN_ISR, VERSION]);
            out.extend_from_slice(&count.to_le_bytes());
        }
        MetadataRecord::RaiseLeaderEpochs { broker_id } => {
            out.extend_from_slice(&[RAISE_LEADER_EPOCHS, VERSION]);
            put_broker(out, broker_id);
        }
        MetadataRecord::FeatureLevel { name, level } => {
            out.extend_from_slice(&[FEATURE_LEVEL, VERSION]);
            put_string(out, name)?;
            out.extend_from_slice(&level.to_le_bytes());
        }
        MetadataRecord::AddPartitions { topic_id, partitions } => {
            out.extend_from_slice(&[ADD_PARTITIONS, VERSION]);
            out.extend_from_slice(&topic_id.0);
            put_partitions(out, partitions)?;
        }
        MetadataRecord::ResourceConfig { resource, key, value } => {
            out.extend_from_slice(&[RESOURCE_CONFIG, VERSION]);
            out.push(match resource {
                ConfigResource::Group(_) => GROUP,
                ConfigResource::ClientMetrics(_) => CLIENT_METRICS,
            });
            put_string(out, resource.name())?;
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::ClientQuota { entity, key, value } => {
            out.extend_from_slice(&[CLIENT_QUOTA, VERSION]);
            for part in [&entity.user, &entity.client_id, &entity.ip] {
                match part {
                    None => out.push(0),
                    Some(QuotaName::Default) => out.push(1),
                    Some(QuotaName::Named(name)) => {
                        out.push(2);
                        put_string(out, name)?;
                    }
                }
            }
            put_string(out, key)?;
            match value {
                None => out.push(0),
                Some(limit) => {
                    out.push(1);
                    out.extend_from_slice(&limit.bits().to_le_bytes());
                }
            }
        }
    }
    Ok(())
}

fn put_acl(out: &mut Vec<u8>, kind: u8, acl: &AclBinding) -> Result<(), EncodeError> {
    out.extend_from_slice(&[kind, VERSION]);
    out.extend_from_slice(&acl.codes().map(i8::cast_unsigned));
    put_string(out, &acl.name)?;
    put_string(out, &acl.principal)?;
    put_string(out, &acl.host)
}

fn put_partitions(out: &mut Vec<u8>, partitions: &[PartitionAssignment]) -> Result<(), EncodeError> {
    put_count(out, partitions.len());
    for partition in partitions {
        put_partition(out, partition)?;
    }
    Ok(())
}

fn put_partition(out: &mut Vec<u8>, partition: &PartitionAssignment) -> Result<(), EncodeError> {
    // One record can hold many partitions, so the size is checked before it is complete.
    if out.len() > limits::ENTRY_BYTES_MAX {
        return Err(EncodeError::TooLarge);
    }

    let PartitionAssignment { index, replicas, leader, leader_epoch, partition_epoch, .. } = partition;
    for number in [index.0, leader.map_or(-1, |id| id.0), leader_epoch.0, partition_epoch.0] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    put_list(out, replicas, put_broker);
    Ok(())
}

/// Returns the lowest version that can represent a registration.
fn registration_version(
    endpoints: &[BrokerEndpoint],
    rack: Option<&str>,
    shard_count: u32,
    previous: PreviousShutdown,
) -> u8 {
    match (rack, shard_count, previous) {
        (None, 0, PreviousShutdown::Clean) if BrokerEndpoint::only_default(endpoints).is_some() => VERSION,
        (None, 0, PreviousShutdown::Clean) => ENDPOINTS_VERSION,
        _ => CLUSTER_VERSION,
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_count(out, items.len());
    for item in items {
        put(out, item);
    }
}

fn put_broker(out: &mut Vec<u8>, id: &BrokerId) {
    out.extend_from_slice(&id.0.to_le_bytes());
}

fn put_broker_epoch(out: &mut Vec<u8>, (id, epoch): &(BrokerId, BrokerEpoch)) {
    put_broker(out, id);
    out.extend_from_slice(&epoch.0.to_le_bytes());
}

fn put_topic_partition(out: &mut Vec<u8>, (id, index): &(TopicId, PartitionIndex)) {
    out.extend_from_slice(&id.0);
    out.extend_from_slice(&index.0.to_le_bytes());
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    // Saturating is safe: such an entry fails the size check.
    out.extend_from_slice(&u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
}

fn put_string(out: &mut Vec<u8>, string: &str) -> Result<(), EncodeError> {
    if string.len() > limits::STRING_BYTES_MAX {
        return Err(EncodeError::StringTooLong);
    }
    let length = u16::try_from(string.len()).expect("the bound is below 2^16");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(string.as_bytes());
    Ok(())
}

fn put_optional(out: &mut Vec<u8>, string: Option<&str>) -> Result<(), EncodeError> {
    match string {
        Some(string) => {
            out.push(1);
            put_string(out, string)
        }
        None => {
            out.push(0);
            Ok(())
        }
    }
}

fn decode_record(fields: &mut Reader<'_>) -> Result<MetadataRecord, DecodeError> {
    let kind = fields.u8()?;
    let version = fields.u8()?;
    if !(TOPIC..=REMOTE_LOG).contains(&kind) {
        return Err(DecodeError::UnknownKind(kind));
    }
    if !matches!(
        (kind, version),
        (_, VERSION) | (BROKER_CONFIG, PER_BROKER_VERSION) | (REGISTER_BROKER, ENDPOINTS_VERSION | CLUSTER_VERSION)
    ) {
        return Err(DecodeError::UnknownVersion { kind, version });
    }

    Ok(match kind {
        TOPIC => {
            let name = fields.string()?;
            let topic_id = TopicId(fields.array()?);
            MetadataRecord::Topic { name, topic_id, partitions: fields.partitions()? }
        }
        REMOVE_TOPIC => MetadataRecord::RemoveTopic { topic_id: TopicId(fields.array()?) },
        TOPIC_CONFIG => MetadataRecord::TopicConfig {
            topic_id: TopicId(fields.array()?),
            key: fields.string()?,
            value: fields.optional()?,
        },
        REPLACE_TOPIC_CONFIG => MetadataRecord::ReplaceTopicConfig {
            topic_id: TopicId(fields.array()?),
            key: fields.string()?,
            expected: fields.optional()?,
            value: fields.string()?,
        },
        BROKER_CONFIG if version == PER_BROKER_VERSION => MetadataRecord::PerBrokerConfig {
            broker_id: fields.broker_id()?,
            key: fields.string()?,
            value: fields.optional()?,
        },
        BROKER_CONFIG => MetadataRecord::BrokerConfig { key: fields.string()?, value: fields.optional()? },
        PRODUCER_ID_BLOCK => MetadataRecord::ProducerIdBlock {
            broker_id: fields.broker_id()?,
            first_producer_id: ProducerId(i64::from_le_bytes(fields.array()?)),
            next_producer_id: ProducerId(i64::from_le_bytes(fields.array()?)),
        },
        REGISTER_BROKER => fields.registration(version)?,
        FENCE_BROKERS => MetadataRecord::FenceBrokers { brokers: fields.broker_epochs()? },
        UNFENCE_BROKER => {
            MetadataRecord::UnfenceBroker { broker_id: fields.broker_id()?, epoch: BrokerEpoch(fields.u64()?) }
        }
        UNREGISTER_BROKER => MetadataRecord::UnregisterBroker { broker_id: fields.broker_id()? },
        REGISTER_NODE => MetadataRecord::RegisterNode(NodeImage {
            id: fields.broker_id()?,
            directory_id: DirectoryId(fields.array()?),
            peer_host: fields.string()?,
            peer_port: fields.u16()?,
            is_controller: fields.flag()?,
            is_voter_excluded: fields.flag()?,
            peer_version: fields.u16()?,
        }),
        UNREGISTER_NODE => MetadataRecord::UnregisterNode { node_id: fields.broker_id()? },
        ALTER_ISR => MetadataRecord::AlterIsr {
            leader: fields.broker_id()?,
            changes: fields.list(ISR_CHANGE_BYTES_MIN, Reader::isr_change)?,
        },
        REPLICAS_LOST => MetadataRecord::ReplicasLost {
            broker_id: fields.broker_id()?,
            partitions: fields.list(TOPIC_PARTITION_BYTES, Reader::topic_partition)?,
        },
        REPORT_LOGS => recovery::decode_reports(fields)?,
        LOAD_RECOVERY => recovery::decode_state(fields)?,
        ELECT_LEADERS => MetadataRecord::ElectLeaders {
            is_unclean: fields.flag()?,
            partitions: fields.list(TOPIC_PARTITION_BYTES, Reader::topic_partition)?,
        },
        TRANSFER_LEADERS => MetadataRecord::TransferLeaders {
            leader: fields.broker_id()?,
            transfers: fields.list(LEADER_TRANSFER_BYTES, Reader::leader_transfer)?,
        },
        MOVE_TO_SHARDS => MetadataRecord::MoveToShards {
            broker_id: fields.broker_id()?,
            moves: fields.list(SHARD_MOVE_BYTES, Reader::shard_move)?,
        },
        LOAD_SHARDS => {
            let (topic_id, partition) = fields.topic_partition()?;
            let shards = fields.list(SHARD_ASSIGNMENT_BYTES, Reader::shard_assignment)?;
            MetadataRecord::LoadShards { topic_id, partition, shards }
        }
        REASSIGN => {
            let (topic_id, partition) = fields.topic_partition()?;
            let target = if fields.flag()? { Some(fields.broker_ids()?) } else { None };
            MetadataRecord::Reassign { topic_id, partition, target }
        }
        RESET_REPLICA => {
            let broker_id = fields.broker_id()?;
            let (topic_id, partition) = fields.topic_partition()?;
            MetadataRecord::ResetReplica { broker_id, topic_id, partition, assigned_at: fields.u64()? }
        }
        CREDENTIAL => MetadataRecord::Credential(credentials::decode(fields)?),
        REMOTE_LOG => MetadataRecord::Remote(Arc::new(remote::decode(fields)?)),
        ACL => MetadataRecord::Acl(fields.acl()?),
        REMOVE_ACL => MetadataRecord::RemoveAcl(fields.acl()?),
        DEFAULT_MIN_ISR => MetadataRecord::DefaultMinIsr(fields.u32()?),
        RAISE_LEADER_EPOCHS => MetadataRecord::RaiseLeaderEpochs { broker_id: fields.broker_id()? },
        FEATURE_LEVEL => {
            MetadataRecord::FeatureLevel { name: fields.string()?, level: i16::from_le_bytes(fields.array()?) }
        }
        ADD_PARTITIONS => {
            MetadataRecord::AddPartitions { topic_id: TopicId(fields.array()?), partitions: fields.partitions()? }
        }
        RESOURCE_CONFIG => {
            let resource = match fields.u8()? {
                GROUP => ConfigResource::Group(fields.string()?),
                CLIENT_METRICS => ConfigResource::ClientMetrics(fields.string()?),
                flag => return Err(DecodeError::InvalidFlag(flag)),
            };
            MetadataRecord::ResourceConfig { resource, key: fields.string()?, value: fields.optional()? }
        }
        CLIENT_QUOTA => MetadataRecord::ClientQuota {
            entity: QuotaEntity {
                user: fields.quota_name()?,
                client_id: fields.quota_name()?,
                ip: fields.quota_name()?,
            },
            key: fields.string()?,
            value: match fields.u8()? {
                0 => None,
                1 => Some(QuotaLimit::from_bits(u64::from_le_bytes(fields.array()?))),
                flag => return Err(DecodeError::InvalidFlag(flag)),
            },
        },
        unknown => return Err(DecodeError::UnknownKind(unknown)),
    })
}

/// A cursor over encoded fields.
struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.bytes.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.bytes.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.bytes = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            flag @ 0..=1 => Ok(flag == 1),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }

    fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn i32(&mut self) -> Result<i32, DecodeError> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    fn broker_id(&mut self) -> Result<BrokerId, DecodeError> {
        self.i32().map(BrokerId)
    }

    /// Reads an item count and checks that `bytes_min` bytes remain for each item.
    fn count(&mut self, bytes_min: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| DecodeError::Truncated)?;
        match count.checked_mul(bytes_min) {
            Some(needed) if needed <= self.bytes.len() => Ok(count),
            _ => Err(DecodeError::Truncated),
        }
    }

    fn string(&mut self) -> Result<String, DecodeError> {
        let length = usize::from(u16::from_le_bytes(self.array()?));
        let string = core::str::from_utf8(self.take(length)?).map_err(|_| DecodeError::InvalidString)?;
        Ok(string.to_string())
    }

    fn optional(&mut self) -> Result<Option<String>, DecodeError> {
        if self.flag()? { self.string().map(Some) } else { Ok(None) }
    }

    fn quota_name(&mut self) -> Result<Option<QuotaName>, DecodeError> {
        match self.u8()? {
            0 => Ok(None),
            1 => Ok(Some(QuotaName::Default)),
            2 => Ok(Some(QuotaName::Named(self.string()?))),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }

    fn acl(&mut self) -> Result<Arc<AclBinding>, DecodeError> {
        let codes = self.array()?.map(u8::cast_signed);
        let acl = AclBinding::from_codes(codes, [&self.string()?, &self.string()?, &self.string()?]);
        acl.map(Arc::new).ok_or(DecodeError::InvalidAcl)
    }

    fn list<T>(
        &mut self,
        bytes_min: usize,
        item: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.count(bytes_min)?).map(|_| item(self)).collect()
    }

    fn broker_ids(&mut self) -> Result<Vec<BrokerId>, DecodeError> {
        self.list(size_of::<i32>(), Self::broker_id)
    }

    fn broker_epochs(&mut self) -> Result<Vec<(BrokerId, BrokerEpoch)>, DecodeError> {
        self.list(BROKER_EPOCH_BYTES, |it| Ok((it.broker_id()?, BrokerEpoch(it.u64()?))))
    }

    fn topic_partition(&mut self) -> Result<(TopicId, PartitionIndex), DecodeError> {
        Ok((TopicId(self.array()?), PartitionIndex(self.i32()?)))
    }

    fn isr_change(&mut self) -> Result<IsrChange, DecodeError> {
        let (topic_id, partition) = self.topic_partition()?;
        let partition_epoch = PartitionEpoch(self.i32()?);
        Ok(IsrChange { topic_id, partition, partition_epoch, add: self.broker_epochs()?, remove: self.broker_ids()? })
    }

    fn shard_move(&mut self) -> Result<ShardMove, DecodeError> {
        let (topic_id, partition) = self.topic_partition()?;
        Ok(ShardMove { topic_id, partition, leader_epoch: LeaderEpoch(self.i32()?), shard: self.u16()? })
    }

    fn shard_assignment(&mut self) -> Result<ShardAssignment, DecodeError> {
        Ok(ShardAssignment { broker: self.broker_id()?, shard: self.u16()?, since: self.u64()? })
    }

    fn leader_transfer(&mut self) -> Result<LeaderTransfer, DecodeError> {
        let (topic_id, partition) = self.topic_partition()?;
        let leader_epoch = LeaderEpoch(self.i32()?);
        Ok(LeaderTransfer { topic_id, partition, leader_epoch, successor: self.broker_id()? })
    }

    fn registration(&mut self, version: u8) -> Result<MetadataRecord, DecodeError> {
        let broker_id = self.broker_id()?;
        let incarnation = Incarnation(self.u64()?);
        let endpoints = match version {
            VERSION => [BrokerEndpoint::plaintext(self.string()?, self.u16()?)].into(),
            _ => self.list(ENDPOINT_BYTES_MIN, |it| {
                Ok(BrokerEndpoint { listener: it.string()?, host: it.string()?, port: it.u16()? })
            })?,
        };

        let directory_id = DirectoryId(self.array()?);
        let mut rack = None;
        let mut shard_count = 0;
        let mut previous = PreviousShutdown::Clean;
        if version == CLUSTER_VERSION {
            rack = self.optional()?;
            shard_count = self.u32()?;
            previous = self.previous_shutdown()?;
        }

        // Every record has exactly one encoding.
        if version != registration_version(&endpoints, rack.as_deref(), shard_count, previous) {
            return Err(DecodeError::UnknownVersion { kind: REGISTER_BROKER, version });
        }
        Ok(MetadataRecord::RegisterBroker {
            broker_id,
            incarnation,
            endpoints,
            directory_id,
            rack,
            shard_count,
            previous,
        })
    }

    fn previous_shutdown(&mut self) -> Result<PreviousShutdown, DecodeError> {
        match self.u8()? {
            0 => Ok(PreviousShutdown::Clean),
            1 => Ok(PreviousShutdown::Crash { is_default_durable: false }),
            2 => Ok(PreviousShutdown::Crash { is_default_durable: true }),
            3 => Ok(PreviousShutdown::DataLoss),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }

    fn partitions(&mut self) -> Result<Vec<PartitionAssignment>, DecodeError> {
        self.list(PARTITION_BYTES_MIN, Self::partition)
    }

    fn partition(&mut self) -> Result<PartitionAssignment, DecodeError> {
        let index = PartitionIndex(self.i32()?);
        let leader = Some(self.broker_id()?).filter(|id| id.0 != -1);
        let leader_epoch = LeaderEpoch(self.i32()?);
        let partition_epoch = PartitionEpoch(self.i32()?);
        let partition = PartitionAssignment::new(index, &self.broker_ids()?);
        Ok(PartitionAssignment { leader, leader_epoch, partition_epoch, ..partition })
    }

    fn finish(&self) -> Result<(), DecodeError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
    }
}
