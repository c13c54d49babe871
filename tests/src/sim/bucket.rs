//! The contents of the simulated object store, and the checks of tiered storage.
//!
//! - The objects of a recorded segment exist and are intact, and its batches continue those of the previous segment.
//! - The newest manifest of a partition names only segments that exist.
//! - No replica deletes records that are not recorded as uploaded, or assigns the offsets of such records again.
//! - A replica that starts from the store knows the producers of the remote segments.
//! - In the end, the store has no other objects, and its manifests equal the metadata.
//!
//! After a forced quorum has lost metadata, the only check is that no segment of an earlier manifest is deleted.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::types::Offset;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::remote::{RemoteLog, RemoteSegment, RemoteState};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_tiering::backup::Reader;
use corelog_tiering::format::{Manifest, SegmentIndex};
use corelog_tiering::history::Listing;
use corelog_tiering::keys::{self, Entry};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{batches, crc_of};

use super::objects::Objects;

/// The objects, and the newest metadata that any shard has applied.
#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: Objects,
    pub(super) image: MetadataImage,
    /// The producers in each segment that was ever recorded, by its directory.
    recorded: BTreeMap<String, BTreeSet<i64>>,
    /// The segments that the manifests had when the metadata went back in time.
    protected: Option<Vec<String>>,
}

impl Bucket {
    /// Iterates over the open remote logs of existing topics.
    fn live(&self) -> impl Iterator<Item = (TopicId, i32, &RemoteLog)> {
        let all = self.image.remote_logs().iter().map(|((topic, index), log)| (*topic, index.0, &**log));
        all.filter(|(topic, _, log)| log.state == RemoteState::Open && self.image.topic_by_id(*topic).is_some())
    }

    /// Adopts newer metadata, and checks the segments that it adds. Returns their number.
    pub(super) fn observe(&mut self, image: &MetadataImage) -> Result<u64, String> {
        if image.offset() <= self.image.offset() {
            return Ok(0);
        }
        self.image = image.clone();

        let mut added = Vec::new();
        for (_, index, log) in self.live() {
            for segment in &log.segments {
                let directory = keys::segment(segment, index);
                if !self.recorded.contains_key(&directory) {
                    let producers = self.verify(&directory, segment, log).map_err(|it| format!("{directory}: {it}"))?;
                    added.push((directory, producers));
                }
            }
        }
        let count = added.len() as u64;
        self.recorded.extend(added);
        Ok(count)
    }

    /// Reads a segment, and returns the producers of its batches.
    fn verify(&self, directory: &str, segment: &RemoteSegment, log: &RemoteLog) -> Result<BTreeSet<i64>, String> {
        let read = |key: String, crc| {
            let object = self.objects.0.get(&key).filter(|object| crc_of(object) == crc);
            object.ok_or(format!("recorded although {key} is missing or corrupt"))
        };
        let index =
            SegmentIndex::decode(read(keys::index(directory), segment.index_crc)?).map_err(|it| it.to_string())?;

        let mut producers = BTreeSet::new();
        let mut next = segment.base_offset;
        for (number, chunk) in index.chunks.iter().enumerate() {
            for batch in batches(read(keys::chunk(directory, number), chunk.crc)?) {
                let batch = batch.map_err(|error| error.to_string())?;

                // DeleteRecords may have cut the first batch.
                let is_first =
                    next == segment.base_offset && (batch.base_offset()..batch.next_offset()).contains(&next);
                if (batch.base_offset() != next && !is_first) || !batch.has_valid_crc() {
                    return Err(format!("has a batch at offset {} where {next} is next", batch.base_offset()));
                }
                let epoch = log.epoch_at(batch.last_offset()).map(|epoch| epoch.0);
                if batch.last_offset() >= log.start && epoch != Some(batch.partition_leader_epoch()) {
                    return Err(format!("offset {next} is recorded with the wrong leader epoch {epoch:?}"));
                }
                next = batch.next_offset();
                producers.extend((batch.producer_id() >= 0).then_some(batch.producer_id()));
            }
        }
        if next == segment.end_offset { Ok(producers) } else { Err(format!("ends at {next}, not as recorded")) }
    }

    /// Protects the segments of the present manifests, which must not expire. Returns their number.
    pub(super) fn rewind(&mut self) -> u64 {
        let mut protected = Vec::new();
        for (topic, index, _) in self.live() {
            let segments = self.newest_manifests(topic, index).into_iter().flat_map(|(manifest, _)| manifest.segments);
            protected.extend(segments.map(|segment| keys::segment(&segment, index)));
        }
        self.protected.insert(protected).len() as u64
    }

    pub(super) fn is_rewound(&self) -> bool {
        self.protected.is_some()
    }

    /// Checks that an object or a directory may be deleted.
    pub(super) fn check_deletion(&self, path: &str) -> Result<(), String> {
        let is_deleted = |key: &str| key == path || (path.ends_with('/') && key.starts_with(path));
        if !self.objects.0.keys().any(|key| is_deleted(key)) {
            return Ok(());
        }

        if let Some(protected) = &self.protected {
            if protected.iter().any(|key| is_deleted(key)) {
                return Err(format!("{path} was deleted because a forced quorum does not know it"));
            }
            return Ok(());
        }

        for (topic, index, log) in self.live() {
            if log.segments.iter().any(|segment| is_deleted(&keys::segment(segment, index))) {
                return Err(format!("{path} was deleted although the metadata records it"));
            }

            // The manifests of a topic that leaves tiered storage are deleted before its remote log is closed.
            let is_tiered =
                self.image.topic_by_id(topic).is_some_and(|it| it.configs().contains_key("remote.storage.enable"));
            if !is_tiered || !path.starts_with(&keys::partition(topic, index)) {
                continue;
            }
            let manifests = self.newest_manifests(topic, index);
            if !manifests.is_empty() && manifests.iter().all(|(_, needed)| needed.iter().any(|key| is_deleted(key))) {
                return Err(format!("{path} was deleted although a restore needs it"));
            }
        }
        Ok(())
    }

    /// Returns the intact manifests of the newest state that has one, each with the keys that it needs.
    fn newest_manifests(&self, topic: TopicId, index: i32) -> Vec<(Manifest, Vec<String>)> {
        let mut newest_state = None;
        let mut found = Vec::new();
        for name in Listing::parse(&self.objects.list(&keys::manifests(topic, index))).manifests.iter().rev() {
            let Ok(manifest) = Reader(&|request| self.objects.read(&request)).manifest(topic, index, name) else {
                continue;
            };
            if *newest_state.get_or_insert((name.version, name.start)) != (name.version, name.start) {
                break;
            }

            let key = name.key(topic, index);
            let pages = Manifest::decode(&self.objects.0[&key]).expect("read above").pages;
            let mut needed = vec![key];
            needed.extend(pages.iter().map(|page| page.entry().key(topic, index)));
            needed.extend(manifest.segments.iter().map(|segment| keys::segment(segment, index)));
            found.push((manifest, needed));
        }
        found
    }

    /// Checks a replica against the remote log. Returns whether it has just started from the store.
    pub(super) fn check_log(&self, log: &PartitionLog) -> Result<bool, String> {
        let remote = self.image.remote_logs().get(&(log.topic_id(), PartitionIndex(log.index())));
        let Some(remote) = remote.filter(|remote| remote.state == RemoteState::Open) else { return Ok(false) };
        let end = Offset(remote.end());
        if log.log_start() > end {
            return Err(format!("starts at {}, but the remote log ends at {end}", log.log_start()));
        }
        let last_epoch = remote.epoch_at(end.0 - 1);
        let starts = log.epochs().starts().iter();
        if let Some(reused) =
            starts.take_while(|it| it.start_offset < end).find(|it| last_epoch.is_some_and(|last| it.epoch > last))
        {
            return Err(format!(
                "has offset {} from epoch {}, but the remote log ends at {end}",
                reused.start_offset, reused.epoch
            ));
        }

        if log.epochs().latest().is_some() {
            return Ok(false);
        }
        let last = remote.segments.iter().find(|segment| segment.end_offset == log.log_end().0);
        let Some(last) = last else { return Ok(false) };
        match self.recorded[&keys::segment(last, log.index())].iter().find(|id| !log.producers().contains(**id)) {
            Some(id) => Err(format!("started at {} without the state of producer {id}", log.log_end())),
            None => Ok(true),
        }
    }

    /// Describes a difference between the store and the metadata.
    pub(super) fn pending_work(&self) -> Option<String> {
        let live: Vec<_> = self.live().collect();
        if live.len() < self.image.remote_logs().len() {
            return Some("the remote log of a deleted or untiered topic remains".to_owned());
        }

        let mut expected = BTreeSet::new();
        for &(topic, index, log) in &live {
            match self.newest_manifests(topic, index).pop() {
                Some((saved, needed))
                    if saved.start == log.start
                        && saved.segments == log.segments
                        && saved.epochs.ends_with(&log.epochs) =>
                {
                    expected.extend(needed);
                }
                Some(_) | None => return Some(format!("{} has no current manifest", keys::partition(topic, index))),
            }
        }

        let is_expected = |key: &&String| {
            let (directory, name) = key.split_at(key.rfind('/').map_or(0, |at| at + 1));
            let is_live = || live.iter().any(|(topic, index, _)| keys::partition(*topic, *index) == directory);
            expected.contains(*key)
                || expected.contains(directory)
                || keys::is_identity(key)
                || (matches!(Entry::parse(name), Some(Entry::GroupOffsets(_))) && is_live())
        };
        self.objects.0.keys().find(|key| !is_expected(key)).map(|key| format!("the object {key} has leaked"))
    }
}
