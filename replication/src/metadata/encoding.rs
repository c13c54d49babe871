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
//! kind 7, version 1, raise leader epochs  i32 broker
//! kind 8, version 1, feature level      string name, i16 level
//! kind 9, version 1, more partitions    16 bytes id, u32 count, partitions as in kind 1
//! kind 10, version 1, resource config   u8 kind of resource (1 group, 2 client metrics), string name, string key,
//!                                       optional string value
//! kind 11, version 1, client quota      parts of the entity: user, client id, address; string key, optional u64 bits
//!                                       of the limit (IEEE 754, 64 bits)
//!   part                                u8 0: not there, 1: the default, 2: string name
//! ```
//!
//! An unknown format, kind or version is an error, because skipping a record would produce a different image. Trailing
//! bytes are an error too. Counts are checked against the remaining input before allocating. Adding a field requires a
//! new version.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::record::{BrokerEndpoint, MetadataRecord, PartitionAssignment};
use super::resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
use crate::ids::{
    BrokerId, DirectoryId, Incarnation, LeaderEpoch, PartitionEpoch, PartitionIndex, ProducerId, TopicId,
};
use crate::limits;

const FORMAT: u8 = 1;
const VERSION: u8 = 1;
/// The [`BROKER_CONFIG`] version that includes a broker id.
const PER_BROKER_VERSION: u8 = 2;
/// The [`REGISTER_BROKER`] version with named endpoints. Used unless the only listener is `PLAINTEXT`.
const ENDPOINTS_VERSION: u8 = 2;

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

const GROUP: u8 = 1;
const CLIENT_METRICS: u8 = 2;

/// Minimum encoded record size: length, kind and version.
const RECORD_BYTES_MIN: usize = 6;
/// Minimum encoded endpoint size: two empty strings and a port.
const ENDPOINT_BYTES_MIN: usize = 6;
/// Minimum encoded partition size: five integers and no replicas.
const PARTITION_BYTES_MIN: usize = 20;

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
        MetadataRecord::BrokerConfig { key, value } => {
            out.extend_from_slice(&[BROKER_CONFIG, VERSION]);
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
            out.extend_from_slice(&[BROKER_CONFIG, PER_BROKER_VERSION]);
            out.extend_from_slice(&broker_id.0.to_le_bytes());
            put_string(out, key)?;
            put_optional(out, value.as_deref())?;
        }
        MetadataRecord::ProducerIdBlock { broker_id, first_producer_id, next_producer_id } => {
            out.extend_from_slice(&[PRODUCER_ID_BLOCK, VERSION]);
            out.extend_from_slice(&broker_id.0.to_le_bytes());
            out.extend_from_slice(&first_producer_id.0.to_le_bytes());
            out.extend_from_slice(&next_producer_id.0.to_le_bytes());
        }
        MetadataRecord::RegisterBroker { broker_id, incarnation, endpoints, directory_id } => {
            let has_names = BrokerEndpoint::only_default(endpoints).is_none();
            out.extend_from_slice(&[REGISTER_BROKER, if has_names { ENDPOINTS_VERSION } else { VERSION }]);
            out.extend_from_slice(&broker_id.0.to_le_bytes());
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
        }
        MetadataRecord::RaiseLeaderEpochs { broker_id } => {
            out.extend_from_slice(&[RAISE_LEADER_EPOCHS, VERSION]);
            out.extend_from_slice(&broker_id.0.to_le_bytes());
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

fn put_partitions(out: &mut Vec<u8>, partitions: &[PartitionAssignment]) -> Result<(), EncodeError> {
    put_count(out, partitions.len());
    partitions.iter().try_for_each(|partition| put_partition(out, partition))
}

fn put_partition(out: &mut Vec<u8>, partition: &PartitionAssignment) -> Result<(), EncodeError> {
    if out.len() > limits::ENTRY_BYTES_MAX {
        return Err(EncodeError::TooLarge);
    }
    let PartitionAssignment { index, replicas, leader, leader_epoch, partition_epoch } = partition;
    for number in [index.0, leader.0, leader_epoch.0, partition_epoch.0] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    put_count(out, replicas.len());
    for replica in replicas {
        out.extend_from_slice(&replica.0.to_le_bytes());
    }
    Ok(())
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
    if !(TOPIC..=CLIENT_QUOTA).contains(&kind) {
        return Err(DecodeError::UnknownKind(kind));
    }
    if !matches!(
        (kind, version),
        (_, VERSION) | (BROKER_CONFIG, PER_BROKER_VERSION) | (REGISTER_BROKER, ENDPOINTS_VERSION)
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
        REGISTER_BROKER => MetadataRecord::RegisterBroker {
            broker_id: fields.broker_id()?,
            incarnation: Incarnation(u64::from_le_bytes(fields.array()?)),
            endpoints: fields.endpoints(version)?,
            directory_id: DirectoryId(fields.array()?),
        },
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
        match self.u8()? {
            0 => Ok(None),
            1 => self.string().map(Some),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }

    fn quota_name(&mut self) -> Result<Option<QuotaName>, DecodeError> {
        match self.u8()? {
            0 => Ok(None),
            1 => Ok(Some(QuotaName::Default)),
            2 => Ok(Some(QuotaName::Named(self.string()?))),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }

    fn endpoints(&mut self, version: u8) -> Result<Vec<BrokerEndpoint>, DecodeError> {
        if version == VERSION {
            return Ok([BrokerEndpoint::plaintext(self.string()?, u16::from_le_bytes(self.array()?))].into());
        }
        let mut endpoints = Vec::new();
        for _ in 0..self.count(ENDPOINT_BYTES_MIN)? {
            let (listener, host) = (self.string()?, self.string()?);
            endpoints.push(BrokerEndpoint { listener, host, port: u16::from_le_bytes(self.array()?) });
        }
        // Every record has exactly one encoding.
        match BrokerEndpoint::only_default(&endpoints) {
            Some(_) => Err(DecodeError::UnknownVersion { kind: REGISTER_BROKER, version }),
            None => Ok(endpoints),
        }
    }

    fn partitions(&mut self) -> Result<Vec<PartitionAssignment>, DecodeError> {
        let count = self.count(PARTITION_BYTES_MIN)?;
        (0..count).map(|_| self.partition()).collect()
    }

    fn partition(&mut self) -> Result<PartitionAssignment, DecodeError> {
        let index = PartitionIndex(self.i32()?);
        let leader = self.broker_id()?;
        let leader_epoch = LeaderEpoch(self.i32()?);
        let partition_epoch = PartitionEpoch(self.i32()?);
        let count = self.count(size_of::<i32>())?;
        let replicas = (0..count).map(|_| self.broker_id()).collect::<Result<_, _>>()?;
        Ok(PartitionAssignment { index, replicas, leader, leader_epoch, partition_epoch })
    }

    fn finish(&self) -> Result<(), DecodeError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
    }
}
