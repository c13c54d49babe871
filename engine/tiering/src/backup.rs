//! Finds out what a store holds, and prepares a restore from it. `corelog restore` and the simulator run the requests.
//!
//! Each restore gives a topic a new id, so a store may have several *generations* of one name. A restore takes the one that
//! continues all others. It writes a *plan* for each partition, a manifest without pages, from which the new leader starts.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use bytes::Bytes;
use corelog_base::config::TOPIC_KEYS;
use corelog_base::store::{StoreRequest, StoreResponse, StoreResult};
use corelog_metadata::remote::RemoteSegment;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{batches, crc_of};

use crate::format::{FormatError, GroupOffsets, Manifest, OBJECT_BYTES_MAX, Page, SegmentIndex, TopicSettings};
use crate::history::{Listing, has_last_segment};
use crate::keys::{self, Entry, ManifestName, Pin};

/// The topic config that names the source of an unfinished restore.
pub const SOURCE_KEY: &str = "corelog.remote.restore.from";

/// A problem with one object or directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct BackupError {
    /// The object or directory.
    pub key: String,
    /// The problem, with its fix if one is known.
    pub problem: String,
}

fn error(key: &str, problem: impl Display) -> BackupError {
    BackupError { key: key.into(), problem: problem.to_string() }
}

/// The contents of a partition's directory.
#[derive(Clone, Debug, Default)]
pub struct SavedPartition {
    /// The newest manifest without pages, extended by the complete uploads after it.
    pub manifest: Option<Manifest>,
    /// The restored topics that have taken over its records.
    pub pins: Vec<Pin>,
    /// The objects and segments in the directory.
    pub entries: BTreeSet<Entry>,
}

/// Reads a store through a function that runs one request. Every method fails if a request does.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub &'a dyn Fn(StoreRequest) -> StoreResult);

impl Reader<'_> {
    fn list(self, directory: &str) -> Result<Vec<String>, BackupError> {
        let response = self.0(StoreRequest::List(directory.into()));
        response.map(StoreResponse::into_names).map_err(|problem| error(directory, problem))
    }

    fn get(self, key: &str) -> Result<Bytes, BackupError> {
        let response = self.0(StoreRequest::Get { key: key.into(), bytes_max: OBJECT_BYTES_MAX });
        response.map(StoreResponse::into_data).map_err(|problem| error(key, problem))
    }

    fn decode<T>(self, key: &str, decode: fn(&[u8]) -> Result<T, FormatError>) -> Result<T, BackupError> {
        decode(&self.get(key)?).map_err(|problem| error(key, problem))
    }

    /// Returns the topics that have a directory.
    pub fn topics(self) -> Result<Vec<TopicId>, BackupError> {
        Ok(self.list("")?.iter().filter_map(|name| keys::parse_topic(name)).collect())
    }

    /// Returns the partitions of a topic that have a directory.
    pub fn partitions(self, id: TopicId) -> Result<Vec<i32>, BackupError> {
        Ok(keys::partitions(&self.list(&keys::topic(id))?))
    }

    /// Returns the objects and segments in a partition's directory.
    pub fn entries(self, id: TopicId, index: i32) -> Result<BTreeSet<Entry>, BackupError> {
        Ok(self.list(&keys::partition(id, index))?.iter().filter_map(|name| Entry::parse(name)).collect())
    }

    /// Reads a partition's directory.
    ///
    /// # Errors
    /// Also if its newest manifest is corrupt, or if it has manifests of two histories.
    pub fn partition(self, id: TopicId, index: i32) -> Result<SavedPartition, BackupError> {
        let entries = self.entries(id, index)?;
        let listing = Listing::parse(&self.list(&keys::manifests(id, index))?);

        let legacy = keys::legacy_manifests(&entries).max().filter(|offset| listing.precedes(*offset));
        let (mut manifest, version) = match (legacy, listing.manifests.last()) {
            (Some(offset), _) => {
                (self.decode(&Entry::LegacyManifest(offset).key(id, index), Manifest::decode_legacy)?, 0)
            }
            (None, Some(name)) => (self.manifest(id, index, name)?, name.version),
            (None, None) => return Ok(SavedPartition { manifest: None, pins: listing.pins, entries }),
        };

        let has_other_records = |name: &&ManifestName| {
            name.end > name.start.max(manifest.start) && !has_last_segment(&manifest.segments, name)
        };
        if let Some(other) = listing.manifests.iter().find(has_other_records) {
            let problem = "two copies of a cluster have written here; move away this manifest or the other";
            return Err(error(&other.key(id, index), problem));
        }

        self.add_unlisted_segments(id, index, &entries, version, &mut manifest)?;
        Ok(SavedPartition { manifest: Some(manifest), pins: listing.pins, entries })
    }

    /// Reads a manifest, and replaces its pages by their contents.
    ///
    /// # Errors
    /// Also if an object is corrupt.
    pub fn manifest(self, id: TopicId, index: i32, name: &ManifestName) -> Result<Manifest, BackupError> {
        let mut manifest = self.decode(&name.key(id, index), Manifest::decode)?;

        let mut all = Page::default();
        for page in core::mem::take(&mut manifest.pages) {
            let mut page = self.decode(&page.entry().key(id, index), Page::decode)?;
            all.segments.append(&mut page.segments);
            all.epochs.append(&mut page.epochs);
        }
        all.segments.append(&mut manifest.segments);
        all.epochs.append(&mut manifest.epochs);

        all.segments.retain(|segment| segment.end_offset > manifest.start);
        all.epochs.dedup();
        Ok(Manifest { segments: all.segments, epochs: all.epochs, ..manifest })
    }

    /// Adds the uploads that were completed after the manifest of `version`. Their records were committed.
    fn add_unlisted_segments(
        self,
        id: TopicId,
        index: i32,
        entries: &BTreeSet<Entry>,
        mut version: u64,
        manifest: &mut Manifest,
    ) -> Result<(), BackupError> {
        'segments: loop {
            let base_offset = manifest.end();
            let first = Entry::Segment { base_offset, version, attempt: 0 };
            let last = Entry::Segment { base_offset, version: u64::MAX, attempt: u64::MAX };
            for entry in entries.range(first..=last).rev() {
                let Entry::Segment { version: began_at, attempt, .. } = *entry else { continue };
                let upload =
                    RemoteSegment { base_offset, topic_id: id.0, version: began_at, attempt, ..Default::default() };
                if self.add_if_complete(upload, index, manifest)? {
                    version = began_at;
                    continue 'segments;
                }
            }
            return Ok(());
        }
    }

    /// Reads all objects of an upload. If they are intact, adds it to `manifest` and returns true.
    fn add_if_complete(
        self,
        mut segment: RemoteSegment,
        index: i32,
        manifest: &mut Manifest,
    ) -> Result<bool, BackupError> {
        let directory = keys::segment(&segment, index);
        let present: BTreeSet<_> = self.list(&directory)?.iter().map(|name| format!("{directory}{name}")).collect();
        let read = |key: String| if present.contains(&key) { self.get(&key) } else { Ok(Bytes::new()) };

        let index_data = read(keys::index(&directory))?;
        let Ok(SegmentIndex { chunks, .. }) = SegmentIndex::decode(&index_data) else { return Ok(false) };
        segment.index_bytes = index_data.len() as u32;
        segment.index_crc = crc_of(&index_data);
        segment.uploaded_ms = manifest.written_ms;
        segment.max_timestamp_ms = chunks.iter().map(|chunk| chunk.max_timestamp_ms).max().unwrap_or(-1);

        let mut epochs = manifest.epochs.clone();
        for (number, chunk) in chunks.iter().enumerate() {
            let data = read(keys::chunk(&directory, number))?;
            if data.is_empty() || crc_of(&data) != chunk.crc {
                return Ok(false);
            }
            segment.bytes += data.len() as u64;
            segment.end_offset = chunk.end_offset.0;
            for batch in batches(&data).map_while(Result::ok) {
                if epochs.last().is_none_or(|(epoch, _)| *epoch < batch.partition_leader_epoch()) {
                    epochs.push((batch.partition_leader_epoch(), batch.base_offset()));
                }
                manifest.next_producer_id = manifest.next_producer_id.max(batch.producer_id().saturating_add(1));
            }
        }

        if segment.end_offset <= segment.base_offset {
            return Ok(false);
        }
        manifest.segments.push(segment);
        manifest.epochs = epochs;
        Ok(true)
    }

    /// Returns the first record batch that ends after `offset`, or no bytes if there is none.
    pub fn batch_at(self, manifest: &Manifest, index: i32, offset: i64) -> Result<Bytes, BackupError> {
        let Some(segment) = manifest.segments.iter().find(|it| it.end_offset > offset) else { return Ok(Bytes::new()) };
        let directory = keys::segment(segment, index);
        let chunks = self.decode(&keys::index(&directory), SegmentIndex::decode)?.chunks;
        let chunk = self.get(&keys::chunk(&directory, chunks.partition_point(|chunk| chunk.end_offset.0 <= offset)))?;

        let batch = batches(&chunk).map_while(Result::ok).find(|batch| batch.next_offset() > offset);
        Ok(batch.map(|batch| chunk.slice_ref(batch.as_bytes())).unwrap_or_default())
    }

    /// Reads the offsets of the groups in one partition of `__consumer_offsets`. The inner error means corruption.
    pub fn group_offsets(
        self,
        id: TopicId,
        offsets_partition: i32,
    ) -> Result<Result<GroupOffsets, BackupError>, BackupError> {
        let key = Entry::GroupOffsets(offsets_partition).key(id, 0);
        Ok(GroupOffsets::decode(&self.get(&key)?).map_err(|problem| error(&key, problem)))
    }

    /// Returns whether the leader of a partition has followed its plan, and has replaced all manifests by its own.
    pub fn is_restored(self, id: TopicId, index: i32) -> Result<bool, BackupError> {
        let [name] = Listing::parse(&self.list(&keys::manifests(id, index))?).manifests[..] else { return Ok(false) };
        Ok(self.decode(&name.key(id, index), Manifest::decode)?.topic.source().is_some())
    }
}

impl TopicSettings {
    /// Returns the value of [`SOURCE_KEY`].
    fn source(&self) -> Option<TopicId> {
        self.overrides.iter().find(|(key, _)| key == SOURCE_KEY)?.1.parse().ok()
    }

    /// Returns the values that the topic inherited, for all keys that brokers have a default for.
    ///
    /// Release 0.3.0 did not save them. Its topics get unlimited retention, since any limit could delete records.
    pub fn inherited(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        match &self.defaults {
            None => values.extend(["retention.ms", "retention.bytes"].map(|key| (key.into(), "-1".into()))),
            Some(defaults) => {
                let rows = TOPIC_KEYS.iter().filter(|row| !row.synonyms.is_empty());
                values.extend(rows.filter_map(|row| Some((row.name.into(), row.default?.into()))));
                values.extend(defaults.iter().cloned());
            }
        }

        for (key, _) in &self.overrides {
            values.remove(key);
        }
        values
    }
}

/// One generation of a topic. At least one of its partitions has a manifest.
#[derive(Clone, Debug)]
pub struct SavedTopic {
    /// The id that it had in its cluster.
    pub id: TopicId,
    /// The partitions that have a directory.
    pub partitions: BTreeMap<i32, SavedPartition>,
}

impl SavedTopic {
    /// Returns `None` if no partition has a manifest, as while the topic is being deleted.
    pub fn new(id: TopicId, partitions: BTreeMap<i32, SavedPartition>) -> Option<Self> {
        partitions.values().any(|partition| partition.manifest.is_some()).then_some(Self { id, partitions })
    }

    /// Returns the manifest of a partition.
    pub fn manifest(&self, index: i32) -> Option<&Manifest> {
        self.partitions.get(&index)?.manifest.as_ref()
    }

    /// Iterates over the partitions that have a manifest.
    pub fn manifests(&self) -> impl Iterator<Item = (i32, &Manifest)> {
        self.partitions.iter().filter_map(|(index, partition)| Some((*index, partition.manifest.as_ref()?)))
    }

    fn newest(&self) -> &Manifest {
        let manifests = self.manifests().map(|(_, manifest)| manifest);
        manifests.max_by_key(|manifest| manifest.written_ms).expect("a saved topic has a manifest")
    }

    /// Returns the settings that were saved last.
    pub fn settings(&self) -> &TopicSettings {
        &self.newest().topic
    }

    /// Returns the number of partitions, including those that were never saved.
    pub fn partition_count(&self) -> i32 {
        let count = self.manifests().map(|(_, manifest)| manifest.topic.partition_count).max().unwrap_or(0);
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// Returns the number of offsets in all partitions.
    pub fn offset_count(&self) -> i64 {
        self.manifests().map(|(_, manifest)| manifest.end() - manifest.start).sum()
    }

    /// Returns whether it has every record of `other`, apart from those that it has had and deleted.
    pub fn continues(&self, other: &Self) -> bool {
        other.manifests().all(|(index, theirs)| {
            let Some(ours) = self.manifest(index) else { return theirs.end() == 0 };
            let took_over = |pin: &Pin| pin.topic_id == self.id && pin.end >= theirs.end();
            if theirs.segments.is_empty() {
                ours.end() >= theirs.end()
            } else if ours.start >= theirs.end() {
                other.partitions[&index].pins.iter().any(took_over)
            } else {
                has_last_segment(&ours.segments, &ManifestName::of(theirs.start, &theirs.segments))
            }
        })
    }

    /// Returns the write of a partition's plan. It must succeed before [`SOURCE_KEY`] names this topic.
    pub fn plan(&self, index: i32) -> StoreRequest {
        let data = self.manifest(index).map_or_else(|| Manifest::default().encode(), Manifest::encode);
        StoreRequest::Put { key: Entry::Plan.key(self.id, index), data }
    }
}

/// The topics of one name in a store, in the order in which they were last saved.
#[derive(Clone, Debug)]
pub struct Generations(Vec<SavedTopic>);

impl Generations {
    /// Completes each topic whose restore was interrupted with the partitions of its source.
    pub fn new(mut topics: Vec<SavedTopic>) -> Self {
        topics.sort_by_key(|topic| topic.newest().written_ms);

        // A source may itself be incomplete, and the clocks of two clusters do not order them.
        for position in (0..topics.len()).cycle().take(topics.len().pow(2)) {
            let source_id = topics[position].settings().source();
            let Some(source) = topics.iter().find(|topic| Some(topic.id) == source_id) else { continue };
            let lacking = source.manifests().filter(|(index, _)| topics[position].manifest(*index).is_none());
            let lacking: Vec<_> =
                lacking.map(|(index, it)| (index, Manifest { written_ms: 0, ..it.clone() })).collect();
            for (index, manifest) in lacking {
                topics[position].partitions.entry(index).or_default().manifest = Some(manifest);
            }
        }
        Self(topics)
    }

    /// Iterates over the topics, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &SavedTopic> {
        self.0.iter()
    }

    /// Returns the topic with this id.
    pub fn get(&self, id: TopicId) -> Option<&SavedTopic> {
        self.iter().find(|topic| topic.id == id)
    }

    /// Returns the topic that continues all others, if there is one. Of several, it is the one with the most records.
    pub fn latest(&self) -> Option<&SavedTopic> {
        let complete = self.iter().filter(|topic| self.iter().all(|other| topic.continues(other)));
        complete.max_by_key(|topic| topic.offset_count())
    }

    /// Returns the writes that pin the segments of `source` for the restored topic `topic_id`.
    pub fn pins(&self, source: &SavedTopic, topic_id: TopicId) -> Vec<StoreRequest> {
        // The generations that `source` continues are pinned too, which later shows that the new topic continues them.
        let mut ends = BTreeMap::new();
        for (index, manifest) in source.manifests() {
            ends.extend(manifest.segments.iter().map(|it| ((TopicId(it.topic_id), index), it.end_offset)));
        }
        for earlier in self.iter().filter(|it| source.continues(it)) {
            let with_records = earlier.manifests().filter(|(_, manifest)| !manifest.segments.is_empty());
            ends.extend(with_records.map(|(index, manifest)| ((earlier.id, index), manifest.end())));
        }
        ends.retain(|(owner, _), _| *owner != topic_id);

        let data = Bytes::from_static(b"A restored topic reads the segments of this partition.\n");
        let write = |((owner, index), end)| StoreRequest::Put {
            key: Pin { topic_id, end }.key(owner, index),
            data: data.clone(),
        };
        ends.into_iter().map(write).collect()
    }
}
