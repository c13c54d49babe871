//! Writes a metadata snapshot. Kafka 3.9.1 to 4.4.0 start from one alone, without a log or any registration.

use std::collections::BTreeMap;

use bytes::BufMut;
use corelog_metadata::credentials::CredentialRecord;
use corelog_metadata::{ConfigResource, MetadataRecord, QuotaEntity};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::records::{
    ACL, BROKER_RESOURCE, CLIENT_METRICS_RESOURCE, CLIENT_QUOTA, CONFIG, CONTROL_KRAFT_VERSION,
    CONTROL_SNAPSHOT_FOOTER, CONTROL_SNAPSHOT_HEADER, CONTROL_VOTERS, DELEGATION_TOKEN, FEATURE_LEVEL, FRAME_VERSION,
    GROUP_RESOURCE, PARTITION, PRODUCER_IDS, SCRAM_CREDENTIAL, TOPIC, TOPIC_RESOURCE, USER_PREFIX,
};
use crate::cluster::{ELR_VERSION, METADATA_VERSION, Position, Topic};

/// A batch ends above this size.
const BATCH_BYTES: usize = 256 << 10;

/// A voter of a dynamic quorum.
#[derive(Debug)]
pub(crate) struct DynamicVoter {
    pub(crate) id: i32,
    pub(crate) directory_id: [u8; 16],
    pub(crate) listener: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The content of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) position: Position,
    pub(crate) timestamp_ms: i64,
    /// Empty for a static quorum.
    pub(crate) voters: Vec<DynamicVoter>,
    pub(crate) features: BTreeMap<String, i16>,
    pub(crate) topics: Vec<Topic>,
    pub(crate) next_producer_id: i64,
    pub(crate) settings: Vec<MetadataRecord>,
}

/// The encoded fields of a record.
#[derive(Default)]
struct Value(Vec<u8>);

impl Value {
    /// Starts a data record of version 0.
    fn of(kind: u32) -> Self {
        Self::default().uvarint(FRAME_VERSION as usize).uvarint(kind as usize).uvarint(0)
    }

    fn uvarint(mut self, mut value: usize) -> Self {
        while value >= 0x80 {
            self.0.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.put_u8(value as u8);
        self
    }

    fn fixed<const N: usize>(mut self, bytes: [u8; N]) -> Self {
        self.0.put_slice(&bytes);
        self
    }

    fn bytes(self, bytes: impl AsRef<[u8]>) -> Self {
        let mut value = self.uvarint(bytes.as_ref().len() + 1);
        value.0.put_slice(bytes.as_ref());
        value
    }

    fn list<T>(self, items: &[T], item: impl Fn(Self, &T) -> Self) -> Self {
        items.iter().fold(self.uvarint(items.len() + 1), item)
    }

    fn ids(self, ids: &[i32]) -> Self {
        self.list(ids, |value, id| value.fixed(id.to_be_bytes()))
    }

    /// Ends a structure, which has no tagged fields.
    fn end(self) -> Self {
        self.uvarint(0)
    }
}

impl Snapshot {
    pub(crate) fn file_name(&self) -> String {
        format!("{:020}-{:010}.checkpoint", self.position.end_offset, self.position.epoch)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let version = || Value::default().fixed(0_i16.to_be_bytes());
        let mut header = vec![(Some(CONTROL_SNAPSHOT_HEADER), version().fixed(self.timestamp_ms.to_be_bytes()).end())];
        if !self.voters.is_empty() {
            header.push((Some(CONTROL_KRAFT_VERSION), version().fixed(1_i16.to_be_bytes()).end()));
            header.push((Some(CONTROL_VOTERS), version().list(&self.voters, voter).end()));
        }

        let mut batches = vec![header, Vec::new()];
        let mut bytes = 0;
        for value in self.data_records() {
            if bytes > BATCH_BYTES {
                batches.push(Vec::new());
                bytes = 0;
            }
            bytes += value.0.len();
            batches.last_mut().expect("there are two or more").push((None, value.end()));
        }
        batches.push(vec![(Some(CONTROL_SNAPSHOT_FOOTER), version().end())]);

        let mut file = Vec::new();
        let mut offset = 0;
        for records in batches {
            file.extend(self.batch(offset, &records));
            offset += records.len() as i64;
        }
        file
    }

    /// Encodes values, each with its control type if it has one.
    fn batch(&self, base_offset: i64, records: &[(Option<i16>, Value)]) -> Vec<u8> {
        let mut batch = BatchBuilder::new()
            .base_offset(base_offset)
            .leader_epoch(self.position.epoch as i32)
            .control(records[0].0.is_some());
        for (control_type, value) in records {
            let key = control_type.map(|kind| i32::from(kind).to_be_bytes());
            let key = key.as_ref().map(|key| &key[..]);
            batch.append(&NewRecord { timestamp: self.timestamp_ms, key, value: Some(&value.0), headers: &[] });
        }
        batch.build()
    }

    fn data_records(&self) -> Vec<Value> {
        // Kafka needs `metadata.version` before anything else.
        let mut features: Vec<_> = self.features.iter().collect();
        features.sort_by_key(|(name, _)| *name != METADATA_VERSION);
        let level = |(name, level): (&String, &i16)| Value::of(FEATURE_LEVEL).bytes(name).fixed(level.to_be_bytes());
        let mut records: Vec<Value> = features.into_iter().map(level).collect();

        // With ELR, Kafka 4.4.0 elects no leader from an ISR that it finds in a snapshot. Without, the followers of 3.9.1 never fetch
        // from a leader that was named before it had registered.
        let has_leaders = self.features.contains_key(ELR_VERSION);
        for topic in &self.topics {
            records.push(Value::of(TOPIC).bytes(&topic.name).fixed(topic.id));
            for (index, it) in (0_i32..).zip(&topic.partitions) {
                let lists =
                    Value::of(PARTITION).fixed(index.to_be_bytes()).fixed(topic.id).ids(&it.replicas).ids(&it.isr);
                let leader = if has_leaders { it.isr.first().copied().unwrap_or(-1) } else { -1 };
                let value = lists.ids(&it.removing).ids(&it.adding).fixed(leader.to_be_bytes());
                records.push(value.fixed(it.leader_epoch.to_be_bytes()).fixed(it.partition_epoch.to_be_bytes()));
            }
            records.extend(topic.configs.iter().map(|(key, value)| config(TOPIC_RESOURCE, &topic.name, key, value)));
        }

        if self.next_producer_id > 0 {
            let no_broker = Value::of(PRODUCER_IDS).fixed((-1_i32).to_be_bytes()).fixed((-1_i64).to_be_bytes());
            records.push(no_broker.fixed(self.next_producer_id.to_be_bytes()));
        }
        records.extend((0..).zip(&self.settings).filter_map(|(number, record)| setting(number, record)));
        records
    }
}

fn voter(value: Value, voter: &DynamicVoter) -> Value {
    let endpoint =
        |value: Value, it: &&DynamicVoter| value.bytes(&it.listener).bytes(&it.host).fixed(it.port.to_be_bytes()).end();
    let value = value.fixed(voter.id.to_be_bytes()).fixed(voter.directory_id).list(&[voter], endpoint);

    // It supports `kraft.version` 0 to 1.
    value.fixed([0, 0, 0, 1]).end().end()
}

fn config(kind: i8, name: &str, key: &str, value: &str) -> Value {
    Value::of(CONFIG).fixed(kind.to_be_bytes()).bytes(name).bytes(key).bytes(value)
}

/// Returns `None` for the kinds of record that [`crate::Cluster`] does not have. `number` is unique.
fn setting(number: u64, record: &MetadataRecord) -> Option<Value> {
    let user = |value: Value, name: &String| value.bytes(format!("{USER_PREFIX}{name}"));
    Some(match record {
        MetadataRecord::BrokerConfig { key, value } => config(BROKER_RESOURCE, "", key, value.as_ref()?),
        MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
            config(BROKER_RESOURCE, &broker_id.to_string(), key, value.as_ref()?)
        }
        MetadataRecord::ResourceConfig { resource, key, value } => {
            let kind =
                if matches!(resource, ConfigResource::Group(_)) { GROUP_RESOURCE } else { CLIENT_METRICS_RESOURCE };
            config(kind, resource.name(), key, value.as_ref()?)
        }
        MetadataRecord::ClientQuota { entity, key, value } => {
            quota_entity(entity).bytes(key).fixed(value.as_ref()?.value().to_be_bytes()).fixed([0])
        }
        MetadataRecord::Credential(CredentialRecord::SetScram(name, it)) => {
            let value = Value::of(SCRAM_CREDENTIAL).bytes(name).fixed([it.hash as u8]).bytes(it.salt.expose());
            value.bytes(it.stored_key.expose()).bytes(it.server_key.expose()).fixed(it.iterations.to_be_bytes())
        }
        MetadataRecord::Credential(CredentialRecord::CreateToken(it)) => {
            let value = user(user(Value::of(DELEGATION_TOKEN), &it.owner), &it.requester).list(&it.renewers, user);
            let value = value.fixed(it.issued_ms.to_be_bytes()).fixed(it.max_ms.to_be_bytes());
            value.fixed(it.expiry_ms.to_be_bytes()).bytes(&it.id)
        }
        MetadataRecord::Acl(acl) => {
            // All voters must write the same ids. Kafka reserves those whose first half is zero.
            let id = (1 << 64 | u128::from(number)).to_be_bytes();
            let [resource_type, pattern_type, operation, permission] = acl.codes().map(i8::cast_unsigned);
            let value = Value::of(ACL).fixed(id).fixed([resource_type]).bytes(&acl.name).fixed([pattern_type]);
            value.bytes(&acl.principal).bytes(&acl.host).fixed([operation, permission])
        }
        _ => return None,
    })
}

fn quota_entity(entity: &QuotaEntity) -> Value {
    let parts = [("user", &entity.user), ("client-id", &entity.client_id), ("ip", &entity.ip)];
    let parts: Vec<_> = parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?.as_option()))).collect();
    Value::of(CLIENT_QUOTA).list(&parts, |value, (kind, name)| match name {
        Some(name) => value.bytes(kind).bytes(name).end(),
        None => value.bytes(kind).uvarint(0).end(),
    })
}
