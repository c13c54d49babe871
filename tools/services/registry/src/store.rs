//! A node's copy of the registry: the result of applying the records of `_schemas` in order.
//!
//! Invariants:
//! - The indexes hold exactly the versions in `subjects`, including the soft-deleted ones.
//! - The highest id of a context never decreases.
//! - A record that cannot be decoded is skipped, on every node alike.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use corelog_schema::framing::Guid;
use serde_json::Value;

use crate::definition::{Definition, Object};
use crate::error::Result;
use crate::footprint::structure_bytes;
use crate::record::{Key, Record, SchemaValue, decode_object};
use crate::subject::Subject;

/// The least memory that is charged for a key, besides the text of its record.
const KEY_OVERHEAD_BYTES: usize = 1024;
/// Limit on the [`structure_bytes`] of a value. No series of requests reaches it.
const STRUCTURE_BYTES_MAX: usize = 32 << 20;

/// A schema with its id.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) id: i32,
    pub(crate) guid: Guid,
    pub(crate) definition: Arc<Definition>,
    /// A cache of the Protobuf descriptor in base64.
    pub(crate) descriptor: OnceLock<Result<String>>,
    /// A cache of the hash of its identity, without and with normalization.
    pub(crate) identity_hashes: [OnceLock<u64>; 2],
}

/// A version of a subject.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) schema: Arc<Stored>,
    pub(crate) is_deleted: bool,
}

/// A subject and a version number.
pub(crate) type VersionKey = (Subject, i32);

/// A schema, and the versions that have its id.
#[derive(Debug)]
pub(crate) struct Uses {
    pub(crate) schema: Arc<Stored>,
    pub(crate) versions: BTreeSet<VersionKey>,
}

/// The ids of a context.
#[derive(Debug, Default)]
pub(crate) struct Context {
    pub(crate) by_id: HashMap<i32, Uses>,
    /// An import can give one definition several ids.
    by_definition: Index<Arc<Definition>, i32>,
    pub(crate) highest_id: i32,
}

/// A map to non-empty sets.
#[derive(Debug)]
struct Index<K, V>(HashMap<K, BTreeSet<V>>);

impl<K, V> Default for Index<K, V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Hash + Eq, V: Ord> Index<K, V> {
    fn insert(&mut self, key: K, value: V) {
        self.0.entry(key).or_default().insert(value);
    }

    fn remove(&mut self, key: &K, value: &V) {
        let Some(values) = self.0.get_mut(key) else { return };
        values.remove(value);
        if values.is_empty() {
            self.0.remove(key);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Store {
    /// No subject is empty.
    subjects: BTreeMap<Subject, BTreeMap<i32, Version>>,
    contexts: BTreeMap<Arc<str>, Context>,
    /// The contexts and ids of each GUID.
    guids: Index<Guid, (Arc<str>, i32)>,
    /// The versions that refer to each version.
    referrers: Index<VersionKey, VersionKey>,
    configs: HashMap<Subject, Object>,
    modes: HashMap<Subject, String>,
    /// The keys under which other registries wrote. Each needs a tombstone, or compaction would revive its value.
    spellings: Index<Key, Vec<u8>>,
    sizes: HashMap<Key, usize>,
    /// An estimate of the memory in use.
    bytes: usize,
}

impl Store {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the subjects, including the soft-deleted ones.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.subjects.keys()
    }

    /// Returns the versions of a subject in ascending order.
    pub(crate) fn versions<'a>(
        &'a self,
        subject: &Subject,
        with_deleted: bool,
    ) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        let versions = self.subjects.get(subject).into_iter().flat_map(BTreeMap::values);
        versions.filter(move |version| with_deleted || !version.is_deleted)
    }

    pub(crate) fn version(&self, subject: &Subject, number: i32) -> Option<&Version> {
        self.subjects.get(subject)?.get(&number)
    }

    pub(crate) fn contexts(&self) -> &BTreeMap<Arc<str>, Context> {
        &self.contexts
    }

    pub(crate) fn by_id(&self, context: &str, id: i32) -> Option<&Uses> {
        self.contexts.get(context)?.by_id.get(&id)
    }

    /// Returns the schemas with this definition, in the order of their ids.
    pub(crate) fn by_definition(&self, context: &str, definition: &Definition) -> impl Iterator<Item = &Uses> {
        let ids = self.contexts.get(context).and_then(|context| context.by_definition.0.get(definition));
        ids.into_iter().flatten().filter_map(move |id| self.by_id(context, *id))
    }

    /// Returns the schemas with this GUID, each with its context.
    pub(crate) fn by_guid(&self, guid: Guid) -> impl Iterator<Item = (&str, &Stored)> {
        let ids = self.guids.0.get(&guid).into_iter().flatten();
        ids.filter_map(|(context, id)| Some((&**context, &*self.by_id(context, *id)?.schema)))
    }

    /// Returns the versions that refer to a version.
    pub(crate) fn referrers(&self, target: &VersionKey) -> impl Iterator<Item = (&Subject, &Version)> {
        let keys = self.referrers.0.get(target).into_iter().flatten();
        keys.filter_map(|(subject, number)| Some((subject, self.version(subject, *number)?)))
    }

    /// Returns the config that was set for exactly this subject or context.
    pub(crate) fn config(&self, scope: &Subject) -> Option<&Object> {
        self.configs.get(scope)
    }

    /// Returns the mode that was set for exactly this subject or context.
    pub(crate) fn mode(&self, scope: &Subject) -> Option<&str> {
        self.modes.get(scope).map(String::as_str)
    }

    /// Returns the records that remove a key, or none if it has no value.
    pub(crate) fn tombstones(&self, key: &Key) -> Vec<Record> {
        if !self.sizes.contains_key(key) {
            return Vec::new();
        }
        let spellings = self.spellings.0.get(key).into_iter().flatten().cloned();
        spellings.chain([key.encode()]).map(|key| Record { key, value: None }).collect()
    }

    /// Applies the record at `offset`. Fails with the reason if it is malformed.
    pub(crate) fn apply(&mut self, offset: i64, record: &Record) -> std::result::Result<(), String> {
        let decoded = Key::decode(&record.key, offset).map_err(|error| error.to_string())?;
        let Some((key, counts)) = decoded else { return Ok(()) };

        let Some(value) = &record.value else {
            if self.spellings.0.get(&key).is_some_and(|spellings| spellings.contains(&record.key)) {
                self.spellings.remove(&key, &record.key);
                self.bytes -= record.key.len();
            }
            if counts {
                self.remove(&key);
            }
            return Ok(());
        };
        if !counts {
            return Ok(());
        }

        let structure_bytes = structure_bytes(value);
        if structure_bytes > STRUCTURE_BYTES_MAX {
            return Err("the value has too many objects, members and items".to_owned());
        }
        self.set(&key, value)?;
        if record.key != key.encode() && self.spellings.0.entry(key.clone()).or_default().insert(record.key.clone()) {
            self.bytes += record.key.len();
        }
        let size = structure_bytes.max(KEY_OVERHEAD_BYTES) + record.key.len() + value.len();
        self.bytes += size;
        self.bytes -= self.sizes.insert(key, size).unwrap_or(0);
        Ok(())
    }

    fn set(&mut self, key: &Key, value: &[u8]) -> std::result::Result<(), String> {
        let number = |name: &str| {
            let number = decode_object(value)?.get(name).and_then(Value::as_i64);
            number.and_then(|number| i32::try_from(number).ok()).ok_or_else(|| format!("the {name} is missing"))
        };
        match key {
            Key::Schema(subject, number) => self.insert_version(subject, *number, SchemaValue::decode(value)?),
            Key::Config(scope) => {
                self.configs.insert(scope.clone(), decode_object(value)?);
            }
            Key::Mode(scope) => {
                let object = decode_object(value)?;
                let mode = object.get("mode").and_then(Value::as_str).ok_or("the mode is missing")?;
                self.modes.insert(scope.clone(), mode.to_owned());
            }
            Key::DeleteSubject(subject) => {
                let last = number("version")?;
                for (_, version) in self.subjects.get_mut(subject).into_iter().flat_map(|all| all.range_mut(..=last)) {
                    version.is_deleted = true;
                }
            }
            Key::ClearSubject(scope) => self.clear(scope),
            Key::HighestId(scope) => {
                let context = self.contexts.entry(scope.context.clone()).or_default();
                context.highest_id = context.highest_id.max(number("id")?);
            }
        }
        Ok(())
    }

    fn remove(&mut self, key: &Key) {
        self.bytes -= self.sizes.remove(key).unwrap_or(0);
        match key {
            Key::Schema(subject, number) => self.remove_version(subject, *number),
            Key::Config(scope) => drop(self.configs.remove(scope)),
            Key::Mode(scope) => drop(self.modes.remove(scope)),
            Key::DeleteSubject(_) | Key::ClearSubject(_) | Key::HighestId(_) => {}
        }
    }

    fn clear(&mut self, scope: &Subject) {
        let mut keys = Vec::new();
        for (subject, versions) in self.subjects.range(scope..).take_while(|(subject, _)| scope.covers(subject)) {
            let deleted = versions.values().filter(|version| version.is_deleted);
            keys.extend(deleted.map(|version| Key::Schema(subject.clone(), version.number)));
        }
        for key in keys {
            self.remove(&key);
        }
    }

    fn insert_version(&mut self, subject: &Subject, number: i32, value: SchemaValue) {
        self.remove_version(subject, number);
        let SchemaValue { id, guid, definition, is_deleted } = value;
        let key = (subject.clone(), number);

        for reference in &definition.references {
            self.referrers.insert(reference.target(&subject.context), key.clone());
        }

        let context = self.contexts.entry(subject.context.clone()).or_default();
        context.highest_id = context.highest_id.max(id);
        let mut schema = Arc::new(Stored {
            id,
            guid,
            definition: Arc::new(definition),
            descriptor: OnceLock::new(),
            identity_hashes: Default::default(),
        });
        let uses = context.by_id.entry(id).or_insert_with(|| {
            context.by_definition.insert(schema.definition.clone(), id);
            self.guids.insert(guid, (subject.context.clone(), id));
            Uses { schema: schema.clone(), versions: BTreeSet::new() }
        });
        uses.versions.insert(key);

        // Another registry may have written two texts under one id. A look-up by id then returns the first.
        if uses.schema.definition == schema.definition {
            schema = uses.schema.clone();
        }
        self.subjects.entry(subject.clone()).or_default().insert(number, Version { number, schema, is_deleted });
    }

    fn remove_version(&mut self, subject: &Subject, number: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let Some(Version { schema, .. }) = versions.remove(&number) else { return };
        if versions.is_empty() {
            self.subjects.remove(subject);
        }

        let key = (subject.clone(), number);
        for reference in &schema.definition.references {
            self.referrers.remove(&reference.target(&subject.context), &key);
        }

        let context = self.contexts.get_mut(&subject.context).expect("every version is indexed");
        let uses = context.by_id.get_mut(&schema.id).expect("every version is indexed");
        uses.versions.remove(&key);
        if uses.versions.is_empty() {
            context.by_definition.remove(&uses.schema.definition, &schema.id);
            self.guids.remove(&uses.schema.guid, &(subject.context.clone(), schema.id));
            context.by_id.remove(&schema.id);
        }
    }
}

impl Uses {
    /// Returns the numbers of the versions of `subject` that have this id, in ascending order.
    pub(crate) fn numbers_in(&self, subject: &Subject) -> impl DoubleEndedIterator<Item = i32> + use<'_> {
        self.versions.range((subject.clone(), i32::MIN)..=(subject.clone(), i32::MAX)).map(|(_, number)| *number)
    }
}
