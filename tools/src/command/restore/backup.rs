//! Reads the topics of an object store, and checks that they are complete.

use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use corelog_base::store::StoreRequest;
use corelog_engine::remote::StoreClient;
use corelog_tiering::backup::{BackupError, Generations, Reader, SavedPartition, SavedTopic};
use corelog_tiering::keys::{self, Entry};
use corelog_wire::ids::TopicId;

use crate::exit::Failure;
use crate::output::notice;

/// Requests in flight at once.
const PARALLELISM: usize = 32;
/// How often a read is tried. A running cluster may replace a manifest between its listing and its download.
const ATTEMPTS: usize = 5;

/// Committed offsets, by group and partition.
pub(super) type Groups = BTreeMap<String, BTreeMap<i32, i64>>;

/// An object store.
pub(super) struct Store {
    url: String,
    client: StoreClient,
}

impl Store {
    pub(super) fn open(url: &str) -> Result<Self, Failure> {
        let client = StoreClient::new(url).map_err(Failure::new)?;
        Ok(Self { url: url.trim_end_matches('/').to_owned(), client })
    }

    fn try_read<T>(&self, read: impl Fn(Reader<'_>) -> Result<T, BackupError>) -> Result<T, String> {
        let reader = Reader(&|request| self.client.run(request));
        let mut result = read(reader);
        for _ in 1..ATTEMPTS {
            if result.is_ok() {
                break;
            }
            result = read(reader);
        }
        result.map_err(|error| format!("cannot read {}/{error}", self.url))
    }

    pub(super) fn read<T>(&self, read: impl Fn(Reader<'_>) -> Result<T, BackupError>) -> Result<T, Failure> {
        self.try_read(read).map_err(Failure::new)
    }

    pub(super) fn write(&self, writes: Vec<StoreRequest>) -> Result<(), Failure> {
        let mut failure = None;
        self.client.run_all(writes, PARALLELISM, |_, result| {
            if failure.is_none() {
                failure = result.err();
            }
        });

        match failure {
            Some(error) => Err(Failure::new(format!("cannot write to {}: {error}", self.url))),
            None => Ok(()),
        }
    }

    /// Reads all topics, by name. One that is unreadable is an error if `only` is empty or has its name or id.
    pub(super) fn topics(&self, only: &[String]) -> Result<BTreeMap<String, Generations>, Failure> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for id in self.read(|reader| reader.topics())? {
            let (partitions, problem) = self.partitions(id)?;
            let has_records = partitions.values().any(has_segments);
            let topic = SavedTopic::new(id, partitions);

            let name = topic.as_ref().map(|topic| &topic.settings().name);
            let is_selected = only.is_empty() || only.iter().any(|it| Some(it) == name || *it == id.to_string());
            match (topic, problem) {
                (_, Some(problem)) if is_selected => {
                    return Err(Failure::new(format!("{problem}; repair that, or select other topics with --topic")));
                }
                (_, Some(problem)) => notice(format_args!("skipping topic {id}: {problem}")),
                (Some(topic), None) => by_name.entry(topic.settings().name.clone()).or_default().push(topic),
                (None, None) if has_records => {
                    notice(format_args!("skipping topic {id}: it has segments, but no manifest"))
                }
                (None, None) => {}
            }
        }
        Ok(by_name.into_iter().map(|(name, topics)| (name, Generations::new(topics))).collect())
    }

    /// Reads one topic, which must have a manifest.
    pub(super) fn topic(&self, id: TopicId) -> Result<SavedTopic, Failure> {
        match self.partitions(id)? {
            (_, Some(problem)) => Err(Failure::new(problem)),
            (partitions, None) => SavedTopic::new(id, partitions).ok_or_else(|| self.lacks(id)),
        }
    }

    pub(super) fn lacks(&self, topic: impl std::fmt::Display) -> Failure {
        Failure::new(format!("{} has no topic {topic}", self.url))
    }

    /// Returns the readable partitions of a topic, and the problem of one of the others.
    fn partitions(&self, id: TopicId) -> Result<(BTreeMap<i32, SavedPartition>, Option<String>), Failure> {
        let mut partitions = BTreeMap::new();
        let mut problem = None;
        for indexes in self.read(|reader| reader.partitions(id))?.chunks(PARALLELISM) {
            thread::scope(|scope| {
                let read = |index: i32| scope.spawn(move || self.try_read(|reader| reader.partition(id, index)));
                let threads: Vec<_> = indexes.iter().copied().map(read).collect();
                for (index, thread) in indexes.iter().zip(threads) {
                    match thread.join().expect("a read does not panic") {
                        Ok(partition) => {
                            partitions.insert(*index, partition);
                        }
                        Err(error) => problem = Some(error),
                    }
                }
            });
        }
        Ok((partitions, problem))
    }

    /// Fails unless every partition has a manifest, and every segment of a manifest exists.
    ///
    /// With `accept_loss`, only the newest segment of each manifest is required. Its index has the open transactions.
    pub(super) fn check_complete(&self, topic: &SavedTopic, accept_loss: bool) -> Result<(), Failure> {
        let name = &topic.settings().name;
        for index in 0..topic.partition_count() {
            let Some(manifest) = topic.manifest(index) else {
                if !accept_loss {
                    let problem = format!("{name}-{index} has no manifest");
                    return Err(Failure::new(format!("{problem}; --accept-loss restores it empty")));
                }
                notice(format_args!("{name}-{index} has no manifest, and will be empty"));
                continue;
            };

            // A segment may belong to a topic that an earlier restore took over.
            let mut directories = BTreeMap::<_, BTreeSet<_>>::new();
            for segment in &manifest.segments {
                let owner = TopicId(segment.topic_id);
                if owner == topic.id && topic.partitions[&index].entries.contains(&Entry::of(segment)) {
                    continue;
                }
                if let MapEntry::Vacant(directory) = directories.entry(owner) {
                    directory.insert(self.read(|reader| reader.entries(owner, index))?);
                }
                if directories[&owner].contains(&Entry::of(segment)) {
                    continue;
                }

                let problem = format!("topic {name} lacks {}/{}", self.url, keys::segment(segment, index));
                if segment.end_offset == manifest.end() {
                    return Err(Failure::new(format!("{problem}, its newest segment; put that back from a copy")));
                }
                if !accept_loss {
                    return Err(Failure::new(format!("{problem}; --accept-loss restores the other segments")));
                }
                notice(format_args!("{problem}; consumers must skip its offsets"));
            }
        }
        Ok(())
    }

    /// Reads the offsets that `topic` has saved. Those that it lacks are taken from the generations that it continues.
    pub(super) fn groups(&self, generations: &Generations, topic: &SavedTopic) -> Result<Groups, Failure> {
        let earlier = generations.iter().filter(|other| other.id != topic.id && topic.continues(other));

        let mut groups = Groups::new();
        for generation in earlier.chain([topic]) {
            for entry in generation.partitions.get(&0).into_iter().flat_map(|partition| &partition.entries) {
                let Entry::GroupOffsets(number) = *entry else { continue };
                let saved = match self.read(|reader| reader.group_offsets(generation.id, number))? {
                    Ok(saved) => saved,
                    Err(error) => {
                        notice(format_args!("skipping the group offsets in {}/{error}", self.url));
                        continue;
                    }
                };

                for (group, index, offset) in saved.offsets {
                    // A group may have been ahead of the uploads.
                    if let Some(manifest) = generation.manifest(index) {
                        groups.entry(group).or_default().insert(index, offset.min(manifest.end()));
                    }
                }
            }
        }
        Ok(groups)
    }
}

fn has_segments(partition: &SavedPartition) -> bool {
    partition.entries.iter().any(|entry| matches!(entry, Entry::Segment { .. }))
}
