//! Reads the description of the topics from an object store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use corelog_base::store::{StoreRequest, StoreResponse};
use corelog_engine::remote::StoreClient;
use corelog_tiering::format::{GroupOffsets, Manifest, OBJECT_BYTES_MAX};
use corelog_tiering::keys::{self, Entry};
use corelog_wire::ids::TopicId;

use crate::exit::Failure;
use crate::output::notice;

/// Requests in flight at once.
const PARALLELISM: usize = 32;

/// The topics in a store.
pub(super) struct Backup {
    /// In the order of their names.
    pub(super) topics: Vec<SavedTopic>,
}

/// One topic in a store.
pub(super) struct SavedTopic {
    pub(super) id: TopicId,
    /// The newest manifest of each partition that has one. Not empty.
    pub(super) manifests: BTreeMap<i32, Manifest>,
    /// The committed offsets, by group and partition.
    pub(super) groups: BTreeMap<String, BTreeMap<i32, i64>>,
}

impl SavedTopic {
    /// Returns the manifest that has the topic's latest settings.
    pub(super) fn newest(&self) -> &Manifest {
        self.manifests.values().max_by_key(|manifest| manifest.written_ms).expect("a saved topic has a manifest")
    }

    fn is_named(&self, name_or_id: &str) -> bool {
        self.newest().topic == name_or_id || self.id.to_string() == name_or_id
    }

    /// Returns whether an interrupted restore created the topic, and its source has all that it has.
    fn is_unfinished_copy(&self) -> bool {
        let mut segments = self.manifests.values().flat_map(|manifest| &manifest.segments);
        self.newest().configs.iter().any(|(key, _)| key == super::SOURCE_KEY)
            && segments.all(|it| it.topic_id != self.id.0)
    }

    pub(super) fn partition_count(&self) -> i32 {
        let count = self.manifests.values().map(|manifest| manifest.partition_count).max().unwrap_or(0);
        i32::try_from(count).unwrap_or(i32::MAX)
    }
}

/// A store, with its URL for error messages.
struct Reader<'a> {
    url: &'a str,
    client: StoreClient,
}

impl Reader<'_> {
    fn run_all(&self, keys: &[String], request: fn(String) -> StoreRequest) -> Result<Vec<StoreResponse>, Failure> {
        let mut results = BTreeMap::new();
        self.client.run_all(keys.iter().cloned().map(request).collect(), PARALLELISM, |position, result| {
            results.insert(position, result);
        });
        let describe = |key: &String, error| Failure::new(format!("cannot read {}/{key}: {error}", self.url));
        keys.iter()
            .zip(results.into_values())
            .map(|(key, result)| result.map_err(|error| describe(key, error)))
            .collect()
    }

    fn list(&self, directories: &[String]) -> Result<Vec<Vec<String>>, Failure> {
        let names = |response| if let StoreResponse::Names(names) = response { names } else { Vec::new() };
        Ok(self.run_all(directories, StoreRequest::List)?.into_iter().map(names).collect())
    }

    fn get(&self, keys: &[String]) -> Result<Vec<Bytes>, Failure> {
        let data = |response| if let StoreResponse::Data(data) = response { data } else { Bytes::new() };
        let responses = self.run_all(keys, |key| StoreRequest::Get { key, bytes_max: OBJECT_BYTES_MAX })?;
        Ok(responses.into_iter().map(data).collect())
    }

    /// Reads the manifests of a topic. Returns `None` if it has none, as while it is being deleted, or if `only` is not
    /// empty and does not have it.
    fn topic(&self, id: TopicId, only: &[String]) -> Result<Option<SavedTopic>, Failure> {
        let names = self.list(&[keys::topic(id)])?.concat();
        let partitions: Vec<i32> = names.iter().filter_map(|name| name.strip_suffix('/')?.parse().ok()).collect();
        let directories: Vec<_> = partitions.iter().map(|partition| keys::partition(id, *partition)).collect();

        let mut found = Vec::new();
        let mut manifest_keys = Vec::new();
        for (partition, names) in partitions.iter().zip(self.list(&directories)?) {
            if let Some(offset) = keys::newest_manifest(&names) {
                found.push(*partition);
                manifest_keys.push(keys::manifest(id, *partition, offset));
            }
        }

        let mut manifests = BTreeMap::new();
        let mut corruption = None;
        for ((partition, key), data) in found.into_iter().zip(&manifest_keys).zip(self.get(&manifest_keys)?) {
            match Manifest::decode(&data) {
                Ok(manifest) => drop(manifests.insert(partition, manifest)),
                Err(error) => corruption = Some(format!("{}/{key}: {error}", self.url)),
            }
        }

        let topic = (!manifests.is_empty()).then(|| SavedTopic { id, manifests, groups: BTreeMap::new() });
        let names_it = |name: &String| *name == id.to_string() || topic.as_ref().is_some_and(|it| it.is_named(name));
        let is_selected = only.is_empty() || only.iter().any(names_it);
        match corruption {
            Some(corruption) if is_selected => Err(Failure::new(format!(
                "{corruption}; remove it to use an older manifest or restore that partition empty, or select other \
                 topics with --topic"
            ))),
            Some(corruption) => {
                notice(format_args!("skipping {corruption}"));
                Ok(None)
            }
            None => Ok(if is_selected { topic } else { None }),
        }
    }

    /// Fails unless the directory of every segment exists. It may belong to a topic that an earlier restore took over.
    ///
    /// With `accept_loss`, only the newest segment of each partition is required. Its index has the open transactions.
    fn check_segments(&self, topic: &SavedTopic, accept_loss: bool) -> Result<(), Failure> {
        let mut needed = Vec::new();
        let mut directories = BTreeSet::new();
        for (partition, manifest) in &topic.manifests {
            for segment in &manifest.segments {
                needed.push((keys::segment(segment, *partition), segment.end_offset == manifest.end()));
                directories.insert(keys::partition(TopicId(segment.topic_id), *partition));
            }
        }

        let directories: Vec<_> = directories.into_iter().collect();
        let mut present = BTreeSet::new();
        for (directory, names) in directories.iter().zip(self.list(&directories)?) {
            present.extend(names.iter().map(|name| format!("{directory}{name}")));
        }
        for (missing, is_newest) in needed.iter().filter(|(segment, _)| !present.contains(segment)) {
            let problem = format!("topic {} lacks {}/{missing}", topic.newest().topic, self.url);
            if *is_newest {
                return Err(Failure::new(format!("{problem}, its newest segment; put that back from a copy")));
            }
            if !accept_loss {
                return Err(Failure::new(format!("{problem}; --accept-loss restores the other segments")));
            }
            notice(format_args!("{problem}; consumers must skip its offsets"));
        }
        Ok(())
    }

    fn read_groups(&self, topic: &mut SavedTopic) -> Result<(), Failure> {
        let directory = keys::partition(topic.id, 0);
        let names = self.list(std::slice::from_ref(&directory))?.concat();
        let names = names.iter().filter(|name| Entry::parse(name) == Some(Entry::GroupOffsets));
        let keys: Vec<_> = names.map(|name| format!("{directory}{name}")).collect();
        for (key, data) in keys.iter().zip(self.get(&keys)?) {
            match GroupOffsets::decode(&data) {
                Ok(saved) => {
                    for (group, partition, offset) in saved.offsets {
                        topic.groups.entry(group).or_default().insert(partition, offset);
                    }
                }
                Err(error) => notice(format_args!("skipping the group offsets in {}/{key}: {error}", self.url)),
            }
        }
        Ok(())
    }
}

impl Backup {
    /// Reads the topics whose name or id is in `only`, or all if that is empty. Of several with one name, it takes the one saved last.
    pub(super) fn read(url: &str, only: &[String], accept_loss: bool) -> Result<Self, Failure> {
        let client = StoreClient::new(url, Duration::ZERO).map_err(Failure::new)?;
        let reader = Reader { url: url.trim_end_matches('/'), client };

        let mut found = Vec::new();
        for id in reader.list(&[String::new()])?.concat().iter().filter_map(|name| keys::parse_topic(name)) {
            found.extend(reader.topic(id, only)?);
        }
        found.sort_by_key(|topic| (!topic.is_unfinished_copy(), topic.newest().written_ms));

        let mut by_name = BTreeMap::new();
        for topic in found {
            if let Some(older) = by_name.insert(topic.newest().topic.clone(), topic) {
                let name = &older.newest().topic;
                notice(format_args!("ignoring an older topic {name}; --topic={} selects it", older.id));
            }
        }
        if let Some(missing) = only.iter().find(|name| !by_name.values().any(|topic| topic.is_named(name))) {
            return Err(Failure::new(format!("{url} has no topic {missing}")));
        }
        if by_name.is_empty() {
            return Err(Failure::new(format!("{url} has no topics")));
        }

        for (name, topic) in &mut by_name {
            reader.check_segments(topic, accept_loss)?;
            reader.read_groups(topic)?;
            if topic.manifests.len() < topic.partition_count() as usize {
                notice(format_args!(
                    "topic {name} was not saved completely; partitions without a manifest will be empty"
                ));
            }
        }
        Ok(Self { topics: by_name.into_values().collect() })
    }
}
