//! Decodes the records of Kafka's metadata log. All use the flexible encoding of KIP-482.
//!
//! The types and versions are those of Kafka 3.9 to 4.4. Anything else is an error, because it could carry state.

use corelog_metadata::credentials::{CredentialRecord, DelegationToken};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{ConfigResource, MetadataRecord, QuotaEntity, QuotaLimit, QuotaName};
use corelog_wire::acl::AclBinding;
use corelog_wire::decoder::{DecodeError, Decoder};
use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::{ScramCredential, ScramHash};

use crate::cluster::{Partition, Voter};

pub(super) const FRAME_VERSION: u32 = 1;

pub(super) const TOPIC: u32 = 2;
pub(super) const PARTITION: u32 = 3;
pub(super) const CONFIG: u32 = 4;
const PARTITION_CHANGE: u32 = 5;
const REMOVE_TOPIC: u32 = 9;
pub(super) const DELEGATION_TOKEN: u32 = 10;
pub(super) const SCRAM_CREDENTIAL: u32 = 11;
pub(super) const FEATURE_LEVEL: u32 = 12;
pub(super) const CLIENT_QUOTA: u32 = 14;
pub(super) const PRODUCER_IDS: u32 = 15;
pub(super) const ACL: u32 = 18;
const REMOVE_ACL: u32 = 19;
const ZK_MIGRATION_STATE: u32 = 21;
const REMOVE_SCRAM_CREDENTIAL: u32 = 22;
const BEGIN_TRANSACTION: u32 = 23;
const END_TRANSACTION: u32 = 24;
const ABORT_TRANSACTION: u32 = 25;
const REMOVE_DELEGATION_TOKEN: u32 = 26;
const CLEAR_ELR: u32 = 28;

/// The types that concern only running processes, each with its highest version: registrations, fencing and NoOp.
const IGNORED: [(u32, u32); 8] = [(0, 4), (1, 0), (7, 0), (8, 0), (17, 3), (20, 0), (27, 0), (29, 0)];

const CONTROL_LEADER_CHANGE: i16 = 2;
pub(super) const CONTROL_SNAPSHOT_HEADER: i16 = 3;
pub(super) const CONTROL_SNAPSHOT_FOOTER: i16 = 4;
pub(super) const CONTROL_KRAFT_VERSION: i16 = 5;
pub(super) const CONTROL_VOTERS: i16 = 6;

pub(super) const TOPIC_RESOURCE: i8 = 2;
pub(super) const BROKER_RESOURCE: i8 = 4;
pub(super) const CLIENT_METRICS_RESOURCE: i8 = 16;
pub(super) const GROUP_RESOURCE: i8 = 32;

/// The value of `Leader` in a PartitionChange record that keeps the leader.
const NO_LEADER_CHANGE: i32 = -2;
/// The values of `ZkMigrationState` during a migration.
const MIGRATION_STATES: [i8; 2] = [1, 2];

pub(super) const USER_PREFIX: &str = "User:";

/// A decoded record.
#[derive(Debug)]
pub(super) enum Record {
    Ignored,
    SnapshotFooter,
    Voters(Vec<Voter>),
    BeginTransaction,
    EndTransaction,
    AbortTransaction,
    Topic {
        name: String,
        id: [u8; 16],
    },
    RemoveTopic([u8; 16]),
    TopicConfig {
        topic: String,
        key: String,
        value: Option<String>,
    },
    Partition {
        topic_id: [u8; 16],
        index: i32,
        state: Partition,
    },
    PartitionChange {
        topic_id: [u8; 16],
        index: i32,
        change: PartitionChange,
    },
    /// For one topic, or for all if the name is empty.
    ClearElr(String),
    FeatureLevel(String, i16),
    NextProducerId(i64),
    Acl([u8; 16], AclBinding),
    RemoveAcl([u8; 16]),
    IsMigratingFromZooKeeper(bool),
    /// A record that Corelog has too.
    Setting(MetadataRecord),
}

/// The fields that a PartitionChange record replaces.
#[derive(Debug, Default)]
pub(super) struct PartitionChange {
    pub(super) has_leader: bool,
    pub(super) isr: Option<Vec<i32>>,
    pub(super) replicas: Option<Vec<i32>>,
    pub(super) removing: Option<Vec<i32>>,
    pub(super) adding: Option<Vec<i32>>,
    pub(super) elr: Option<Vec<i32>>,
    pub(super) last_known_elr: Option<Vec<i32>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("unknown record type {0} version {1}; Corelog adopts Kafka 3.9 to 4.4")]
    UnknownType(i64, i64),
    #[error("unsupported {0}")]
    Unsupported(&'static str),
}

/// The fields of a record.
struct Fields<'a>(Decoder<'a>);

impl Fields<'_> {
    fn string(&mut self) -> Result<String, RecordError> {
        self.optional_string()?.ok_or(RecordError::Unsupported("null string"))
    }

    fn optional_string(&mut self) -> Result<Option<String>, RecordError> {
        Ok(self.0.string(true)?.map(str::to_owned))
    }

    fn secret(&mut self) -> Result<SecretBytes, RecordError> {
        Ok(SecretBytes::new(self.0.byte_string(true)?.unwrap_or_default()))
    }

    fn uuid(&mut self) -> Result<[u8; 16], RecordError> {
        Ok(self.0.take_array()?)
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T, RecordError>) -> Result<Vec<T>, RecordError> {
        let count = self.0.array_count(true, 1)?.unwrap_or(0);
        (0..count).map(|_| item(self)).collect()
    }

    fn ids(&mut self) -> Result<Vec<i32>, RecordError> {
        Ok(optional_ids(&mut self.0)?.unwrap_or_default())
    }

    fn user(&mut self) -> Result<String, RecordError> {
        let principal = self.string()?;
        principal.strip_prefix(USER_PREFIX).map(str::to_owned).ok_or(RecordError::Unsupported("principal type"))
    }

    fn mechanism(&mut self) -> Result<ScramHash, RecordError> {
        ScramHash::from_code(self.0.int8()?).ok_or(RecordError::Unsupported("SCRAM mechanism"))
    }
}

fn optional_ids(decoder: &mut Decoder<'_>) -> Result<Option<Vec<i32>>, DecodeError> {
    let count = decoder.array_count(true, 4)?;
    count.map(|count| (0..count).map(|_| decoder.int32()).collect()).transpose()
}

/// Decodes the value of a data record.
pub(super) fn decode(value: &[u8]) -> Result<Record, RecordError> {
    let mut fields = Fields(Decoder::new(value));
    if fields.0.uvarint()? != FRAME_VERSION {
        return Err(RecordError::Unsupported("frame version"));
    }
    let kind = fields.0.uvarint()?;
    let version = fields.0.uvarint()?;
    let credential = |record| Record::Setting(MetadataRecord::Credential(record));

    Ok(match (kind, version) {
        (TOPIC, 0) => Record::Topic { name: fields.string()?, id: fields.uuid()? },
        (PARTITION, 0..=2) => partition(&mut fields, version)?,
        (CONFIG, 0) => config(&mut fields)?,
        (PARTITION_CHANGE, 0..=2) => partition_change(&mut fields)?,
        (REMOVE_TOPIC, 0) => Record::RemoveTopic(fields.uuid()?),
        (DELEGATION_TOKEN, 0) => credential(delegation_token(&mut fields)?),
        (SCRAM_CREDENTIAL, 0) => credential(scram_credential(&mut fields)?),
        (FEATURE_LEVEL, 0) => Record::FeatureLevel(fields.string()?, fields.0.int16()?),
        (CLIENT_QUOTA, 0) => Record::Setting(client_quota(&mut fields)?),
        (PRODUCER_IDS, 0) => {
            // The id and epoch of the broker come first.
            fields.0.take(12)?;
            Record::NextProducerId(fields.0.int64()?)
        }
        (ACL, 0) => acl(&mut fields)?,
        (REMOVE_ACL, 0) => Record::RemoveAcl(fields.uuid()?),
        (ZK_MIGRATION_STATE, 0) => Record::IsMigratingFromZooKeeper(MIGRATION_STATES.contains(&fields.0.int8()?)),
        (REMOVE_SCRAM_CREDENTIAL, 0) => {
            credential(CredentialRecord::RemoveScram(fields.string()?, fields.mechanism()?))
        }
        (BEGIN_TRANSACTION, 0) => Record::BeginTransaction,
        (END_TRANSACTION, 0) => Record::EndTransaction,
        (ABORT_TRANSACTION, 0) => Record::AbortTransaction,
        (REMOVE_DELEGATION_TOKEN, 0) => credential(CredentialRecord::RemoveToken(fields.string()?)),
        (CLEAR_ELR, 0) => Record::ClearElr(fields.string()?),
        _ if IGNORED.iter().any(|(known, highest)| kind == *known && version <= *highest) => Record::Ignored,
        _ => return Err(RecordError::UnknownType(kind.into(), version.into())),
    })
}

/// Decodes a control record of the quorum.
pub(super) fn decode_control(key: &[u8], value: &[u8]) -> Result<Record, RecordError> {
    let mut key = Decoder::new(key);
    key.int16()?;
    let kind = key.int16()?;
    let mut fields = Fields(Decoder::new(value));

    match (kind, fields.0.int16()?) {
        (CONTROL_LEADER_CHANGE | CONTROL_SNAPSHOT_HEADER, _) => Ok(Record::Ignored),
        (CONTROL_SNAPSHOT_FOOTER, _) => Ok(Record::SnapshotFooter),
        (CONTROL_KRAFT_VERSION, 0) if fields.0.int16()? <= 1 => Ok(Record::Ignored),
        (CONTROL_VOTERS, 0) => Ok(Record::Voters(fields.list(voter)?)),
        (_, version) => Err(RecordError::UnknownType(kind.into(), version.into())),
    }
}

fn voter(fields: &mut Fields<'_>) -> Result<Voter, RecordError> {
    let id = fields.0.int32()?;
    fields.uuid()?;
    let endpoints = fields.list(|fields| {
        fields.string()?;
        let address = (fields.string()?, fields.0.uint16()?);
        fields.0.skip_tagged_fields()?;
        Ok(address)
    })?;

    // The range of supported versions, and then the end of the voter.
    fields.0.take(4)?;
    fields.0.skip_tagged_fields()?;
    fields.0.skip_tagged_fields()?;
    Ok(Voter { id, address: endpoints.into_iter().next() })
}

fn partition(fields: &mut Fields<'_>, version: u32) -> Result<Record, RecordError> {
    let index = fields.0.int32()?;
    let topic_id = fields.uuid()?;
    let mut state = Partition {
        replicas: fields.ids()?,
        isr: fields.ids()?,
        removing: fields.ids()?,
        adding: fields.ids()?,
        ..Partition::default()
    };

    // The leader is chosen anew, and a replica's directory is the one in which it is found.
    fields.0.int32()?;
    state.leader_epoch = fields.0.int32()?;
    state.partition_epoch = fields.0.int32()?;
    if version >= 1 {
        fields.list(Fields::uuid)?;
    }

    fields.0.tagged_fields(|tag, field| {
        match tag {
            1 => state.elr = optional_ids(field)?.unwrap_or_default(),
            2 => state.last_known_elr = optional_ids(field)?.unwrap_or_default(),
            _ => {}
        }
        Ok(())
    })?;
    Ok(Record::Partition { topic_id, index, state })
}

fn partition_change(fields: &mut Fields<'_>) -> Result<Record, RecordError> {
    let index = fields.0.int32()?;
    let topic_id = fields.uuid()?;
    let mut change = PartitionChange::default();
    fields.0.tagged_fields(|tag, field| {
        match tag {
            0 => change.isr = optional_ids(field)?,
            1 => change.has_leader = field.int32()? != NO_LEADER_CHANGE,
            2 => change.replicas = optional_ids(field)?,
            3 => change.removing = optional_ids(field)?,
            4 => change.adding = optional_ids(field)?,
            6 => change.elr = optional_ids(field)?,
            7 => change.last_known_elr = optional_ids(field)?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(Record::PartitionChange { topic_id, index, change })
}

fn config(fields: &mut Fields<'_>) -> Result<Record, RecordError> {
    let kind = fields.0.int8()?;
    let name = fields.string()?;
    let key = fields.string()?;
    let value = fields.optional_string()?;

    Ok(Record::Setting(match kind {
        TOPIC_RESOURCE => return Ok(Record::TopicConfig { topic: name, key, value }),
        BROKER_RESOURCE if name.is_empty() => MetadataRecord::BrokerConfig { key, value },
        BROKER_RESOURCE => {
            let broker_id = BrokerId(name.parse().map_err(|_| RecordError::Unsupported("broker name"))?);
            MetadataRecord::PerBrokerConfig { broker_id, key, value }
        }
        CLIENT_METRICS_RESOURCE => {
            MetadataRecord::ResourceConfig { resource: ConfigResource::ClientMetrics(name), key, value }
        }
        GROUP_RESOURCE => MetadataRecord::ResourceConfig { resource: ConfigResource::Group(name), key, value },
        _ => return Err(RecordError::Unsupported("type of config resource")),
    }))
}

fn delegation_token(fields: &mut Fields<'_>) -> Result<CredentialRecord, RecordError> {
    Ok(CredentialRecord::CreateToken(DelegationToken {
        owner: fields.user()?,
        requester: fields.user()?,
        renewers: fields.list(Fields::user)?,
        issued_ms: fields.0.int64()?,
        max_ms: fields.0.int64()?,
        expiry_ms: fields.0.int64()?,
        id: fields.string()?,
    }))
}

fn scram_credential(fields: &mut Fields<'_>) -> Result<CredentialRecord, RecordError> {
    let user = fields.string()?;
    let credential = ScramCredential {
        hash: fields.mechanism()?,
        salt: fields.secret()?,
        stored_key: fields.secret()?,
        server_key: fields.secret()?,
        iterations: u32::try_from(fields.0.int32()?).map_err(|_| RecordError::Unsupported("iteration count"))?,
    };
    Ok(CredentialRecord::SetScram(user, credential))
}

fn client_quota(fields: &mut Fields<'_>) -> Result<MetadataRecord, RecordError> {
    let mut entity = QuotaEntity::default();
    fields.list(|fields| {
        let part = match fields.string()?.as_str() {
            "user" => &mut entity.user,
            "client-id" => &mut entity.client_id,
            "ip" => &mut entity.ip,
            _ => return Err(RecordError::Unsupported("type of quota entity")),
        };
        *part = Some(QuotaName::from_option(fields.0.string(true)?));
        Ok(fields.0.skip_tagged_fields()?)
    })?;

    let key = fields.string()?;
    let limit = QuotaLimit::new(fields.0.float64()?);
    let is_removed = fields.0.int8()? != 0;
    Ok(MetadataRecord::ClientQuota { entity, key, value: if is_removed { None } else { Some(limit) } })
}

fn acl(fields: &mut Fields<'_>) -> Result<Record, RecordError> {
    let id = fields.uuid()?;
    let resource_type = fields.0.int8()?;
    let name = fields.string()?;
    let pattern_type = fields.0.int8()?;
    let principal = fields.string()?;
    let host = fields.string()?;

    let codes = [resource_type, pattern_type, fields.0.int8()?, fields.0.int8()?];
    let binding = AclBinding::from_codes(codes, [&name, &principal, &host]);
    Ok(Record::Acl(id, binding.ok_or(RecordError::Unsupported("kind of ACL"))?))
}
