//! The topology of a streams group: validation, and the partition counts that follow from the source topics.
//!
//! All operations are linear in the size of the topology, apart from map lookups.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits::STREAMS_PARTITIONS_MAX;
use corelog_metadata::limits::TOPIC_NAME_BYTES_MAX;
use corelog_metadata::{MetadataImage, topic_name};
use corelog_wire::api::streams_group_heartbeat::{
    INCORRECTLY_PARTITIONED_TOPICS, MISSING_INTERNAL_TOPICS, MISSING_SOURCE_TOPICS, Subtopology, TopicInfo,
};
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::{read_value, write_value};
use corelog_wire::consumer_offsets::streams::StreamsGroupTopologyValue;
use corelog_wire::error_code::ErrorCode;

use super::Status;
use crate::group::state::heartbeat_protocol::Rejection;
use crate::group::state::heartbeat_protocol::partitions::sorted;

/// The number of names that a message lists.
const LISTED_MAX: usize = 10;

/// Partition counts by topic.
pub(crate) type Counts<'a> = BTreeMap<&'a str, usize>;

/// A valid topology.
#[derive(Debug, PartialEq, Eq)]
pub struct Topology {
    /// The topology epoch that the application has set.
    pub epoch: i32,
    /// The value of the record, with the subtopologies sorted by id.
    pub(super) value: Vec<u8>,
    /// The source and repartition topics that each subtopology reads.
    pub(super) inputs: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    /// A subtopology that reads each of them.
    pub(super) readers: BTreeMap<Arc<str>, Arc<str>>,
    /// Estimated size in bytes, including the state that a group derives from it.
    pub(crate) memory: usize,
}

/// The tasks of a subtopology.
#[derive(Clone, Debug)]
pub(super) struct TaskSet {
    pub(super) subtopology: Arc<str>,
    pub(super) count: usize,
    pub(super) is_stateful: bool,
}

/// Iterates over all topics that a subtopology names, possibly with duplicates.
pub fn topics_of(it: Subtopology<'_>) -> impl Iterator<Item = &str> {
    it.source_topics.iter().chain(it.repartition_sink_topics).chain(internal_topics(it).map(|topic| topic.name))
}

/// Iterates over the repartition topics that a subtopology reads and over its changelog topics.
fn internal_topics(it: Subtopology<'_>) -> impl Iterator<Item = TopicInfo<'_>> {
    it.repartition_source_topics.iter().chain(it.state_changelog_topics)
}

/// Iterates over the topics that a subtopology reads: first the source topics, then the repartition topics.
fn inputs_of(it: Subtopology<'_>) -> impl Iterator<Item = &str> {
    it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|topic| topic.name))
}

/// Joins the first few items with commas.
pub fn listed<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let first: Vec<_> = items.by_ref().take(LISTED_MAX).map(|it| format!("{:.300}", it.as_ref())).collect();
    match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

fn invalid(message: String) -> Rejection {
    Rejection::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message)
}

impl Topology {
    /// Validates a topology, regardless of which topics exist.
    ///
    /// # Errors
    /// `STREAMS_INVALID_TOPOLOGY`, or `INVALID_REQUEST` for a regular expression.
    pub fn new<'a>(epoch: i32, subtopologies: Array<'a, Subtopology<'a>>) -> Result<Self, Rejection> {
        let mut all: Vec<_> = subtopologies.iter().collect();
        all.sort_by_key(|it| it.subtopology_id);
        for it in &all {
            validate(*it)?;
        }
        if let Some(pair) = all.windows(2).find(|pair| pair[0].subtopology_id == pair[1].subtopology_id) {
            return Err(invalid(format!("Subtopology {} is defined twice.", pair[0].subtopology_id)));
        }

        // The partition counts of the source topics do not matter here, only whether they reach every repartition topic.
        let mut counts = all.iter().flat_map(|it| it.source_topics).map(|name| (name, 1)).collect();
        count_repartition_topics(&all, &mut counts);
        if let Some(name) = all.iter().copied().flat_map(inputs_of).find(|name| !counts.contains_key(name)) {
            return Err(invalid(format!(
                "No source topic determines the partition count of repartition topic {name}."
            )));
        }

        let value = write_value(&StreamsGroupTopologyValue { epoch, subtopologies: (&all).into() });
        let value = value.map_err(|error| invalid(format!("The topology cannot be stored: {error}")))?;

        let names = |it: &Subtopology<'_>| sorted(inputs_of(*it).map(Arc::<str>::from));
        let inputs: BTreeMap<Arc<str>, _> = all.iter().map(|it| (it.subtopology_id.into(), names(it))).collect();
        let readers = inputs.iter().flat_map(|(id, names)| names.iter().map(|name| (Arc::clone(name), Arc::clone(id))));
        let memory = 2 * value.len() + 128 * all.iter().map(|it| 1 + topics_of(*it).count()).sum::<usize>();
        Ok(Self { epoch, value, readers: readers.collect(), inputs, memory })
    }

    /// Returns the subtopologies, sorted by id.
    pub fn subtopologies(&self) -> Vec<Subtopology<'_>> {
        let value: StreamsGroupTopologyValue<'_> = read_value(&self.value).expect("the value was encoded here");
        value.subtopologies.iter().collect()
    }

    /// Returns the names of all topics, sorted.
    pub fn topics(&self) -> Vec<&str> {
        sorted(self.subtopologies().into_iter().flat_map(topics_of))
    }

    /// Returns the partition count that each input and changelog topic has or needs.
    ///
    /// # Errors
    /// The status that prevents this.
    pub fn partition_counts(&self, image: &MetadataImage) -> Result<Counts<'_>, Status> {
        let all = self.subtopologies();
        let sources = sorted(all.iter().flat_map(|it| it.source_topics));
        let mut counts: Counts<'_> = sources.iter().filter_map(|name| Some((*name, existing(image, name)?))).collect();
        if counts.len() < sources.len() {
            let missing = listed(sources.iter().filter(|name| !counts.contains_key(**name)));
            return Err((MISSING_SOURCE_TOPICS, format!("Source topics {missing} are missing.")));
        }

        let flexible = count_repartition_topics(&all, &mut counts);
        for it in &all {
            copartition(*it, &flexible, &mut counts)?;
        }

        let total: usize = all.iter().copied().flat_map(inputs_of).map(|name| counts[name]).sum();
        if total > STREAMS_PARTITIONS_MAX {
            let detail = format!("The topology reads {total} partitions, more than {STREAMS_PARTITIONS_MAX}.");
            return Err((INCORRECTLY_PARTITIONED_TOPICS, detail));
        }

        // A changelog has one partition per task.
        let mut changelogs = Counts::new();
        for it in &all {
            let tasks = task_count(*it, &counts);
            for topic in it.state_changelog_topics {
                let count = changelogs.entry(topic.name).or_default();
                *count = tasks.max(*count);
            }
        }

        // A changelog that is also an input keeps the input's count.
        let mut all_counts = changelogs;
        all_counts.append(&mut counts);
        for (name, &needed) in &all_counts {
            if let Some(found) = existing(image, name)
                && found != needed
            {
                let detail = format!(
                    "Existing topic {name} has different number of partitions: expected {needed}, found {found}"
                );
                return Err((INCORRECTLY_PARTITIONED_TOPICS, detail));
            }
        }
        Ok(all_counts)
    }

    /// Returns the internal topics that can be created and do not exist, with their partition counts.
    pub fn missing_topics(&self, image: &MetadataImage) -> Vec<TopicInfo<'_>> {
        let counts = self.partition_counts(image).unwrap_or_default();

        // Several subtopologies may name the same topic.
        let mut missing = BTreeMap::new();
        for topic in self.subtopologies().into_iter().flat_map(internal_topics) {
            if existing(image, topic.name).is_none()
                && let Some(count) = counts.get(topic.name)
                && let Ok(partitions) = i32::try_from(*count)
            {
                missing.insert(topic.name, TopicInfo { partitions, ..topic });
            }
        }
        missing.into_values().collect()
    }

    /// Returns the tasks.
    ///
    /// # Errors
    /// The status that keeps the group from being ready.
    pub(super) fn tasks(&self, image: &MetadataImage) -> Result<Vec<TaskSet>, Status> {
        let counts = self.partition_counts(image)?;
        let missing = listed(counts.keys().filter(|name| existing(image, name).is_none()));
        if !missing.is_empty() {
            return Err((MISSING_INTERNAL_TOPICS, format!("Internal topics are missing: {missing}")));
        }

        let sets = self.inputs.keys().zip(self.subtopologies()).map(|(id, it)| TaskSet {
            subtopology: Arc::clone(id),
            count: task_count(it, &counts),
            is_stateful: !it.state_changelog_topics.is_empty(),
        });
        Ok(sets.collect())
    }
}

/// Returns a topic's partition count.
pub(super) fn existing(image: &MetadataImage, name: &str) -> Option<usize> {
    image.topic_by_name(name).map(|topic| topic.partitions().len())
}

/// Returns a subtopology's number of tasks: the largest partition count of its inputs.
fn task_count(it: Subtopology<'_>, counts: &Counts<'_>) -> usize {
    inputs_of(it).filter_map(|name| counts.get(name).copied()).max().unwrap_or(0)
}

fn validate(it: Subtopology<'_>) -> Result<(), Rejection> {
    let id = it.subtopology_id;
    if !it.source_topic_regex.is_empty() {
        let message = "Regular expressions for source topics are not supported.";
        return Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
    }
    if id.len() > TOPIC_NAME_BYTES_MAX {
        return Err(invalid(format!("A subtopology id exceeds {TOPIC_NAME_BYTES_MAX} bytes.")));
    }

    if let Some(name) = topics_of(it).find(|name| topic_name::validate(name).is_err()) {
        return Err(invalid(format!("Topic names {name:.300} are not valid topic names.")));
    }
    if let Some(topic) = it.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
        let TopicInfo { name, partitions, .. } = topic;
        return Err(invalid(format!(
            "Changelog topic {name} must have an undefined partition count, but it is set to {partitions}."
        )));
    }
    if let Some(topic) = it.repartition_source_topics.iter().find(|topic| topic.partitions < 0) {
        return Err(invalid(format!("Repartition topic {} has a negative partition count.", topic.name)));
    }
    if inputs_of(it).next().is_none() {
        return Err(invalid(format!("No source topics found for subtopology {id}")));
    }

    // A copartition group refers to topics by their positions in the subtopology's lists.
    let is_within =
        |indexes: Array<'_, i16>, len| indexes.iter().all(|it| usize::try_from(it).is_ok_and(|it| it < len));
    let has_valid_groups = it.copartition_groups.iter().all(|group| {
        is_within(group.source_topics, it.source_topics.len())
            && is_within(group.repartition_source_topics, it.repartition_source_topics.len())
            && group.source_topic_regex.is_empty()
    });
    if !has_valid_groups {
        return Err(invalid(format!("A copartition group of subtopology {id} has an index that is out of range.")));
    }
    Ok(())
}

/// Adds the repartition topics to the `counts` of the source topics. One without a fixed count gets the largest count
/// upstream of it. Returns those topics.
fn count_repartition_topics<'a>(all: &[Subtopology<'a>], counts: &mut Counts<'a>) -> BTreeSet<&'a str> {
    // The subtopologies that read each repartition topic whose count is still unknown.
    let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, it) in all.iter().enumerate() {
        for topic in it.repartition_source_topics {
            match usize::try_from(topic.partitions) {
                Ok(fixed @ 1..) => drop(counts.entry(topic.name).or_insert(fixed)),
                _ => readers.entry(topic.name).or_default().push(index),
            }
        }
    }
    readers.retain(|name, _| !counts.contains_key(name));
    let flexible = readers.keys().copied().collect();

    // The largest count is on top of the stack and spreads first, so each subtopology is visited once.
    let mut stack = sorted(all.iter().enumerate().map(|(index, it)| (task_count(*it, counts), index)));
    let mut visited = BTreeSet::new();
    while let Some((count @ 1.., index)) = stack.pop() {
        if !visited.insert(index) {
            continue;
        }
        for (name, readers) in all[index].repartition_sink_topics.iter().filter_map(|name| readers.remove_entry(name)) {
            counts.insert(name, count);
            stack.extend(readers.into_iter().map(|reader| (count, reader)));
        }
    }
    flexible
}

/// Gives the `flexible` topics of each copartition group the count of its other topics, or else their largest.
fn copartition<'a>(it: Subtopology<'a>, flexible: &BTreeSet<&str>, counts: &mut Counts<'a>) -> Result<(), Status> {
    let inputs: Vec<_> = inputs_of(it).collect();
    let (sources, repartitioned) = inputs.split_at(it.source_topics.len());
    for group in it.copartition_groups {
        let names = group.source_topics.iter().map(|index| sources[index as usize]);
        let names = names.chain(group.repartition_source_topics.iter().map(|index| repartitioned[index as usize]));
        let (free, fixed): (Vec<_>, Vec<_>) = names.partition(|name| flexible.contains(name));

        if fixed.iter().any(|name| counts[name] != counts[fixed[0]]) {
            return Err((INCORRECTLY_PARTITIONED_TOPICS, describe_mismatch(&fixed, sources, counts)));
        }

        let deciding = if fixed.is_empty() { &free } else { &fixed };
        let Some(count) = deciding.iter().map(|name| counts[name]).max() else { continue };
        for name in free {
            counts.insert(name, count);
        }
    }
    Ok(())
}

/// Explains why the `fixed` topics of a copartition group, which begin with those among `sources`, do not fit together.
fn describe_mismatch(fixed: &[&str], sources: &[&str], counts: &Counts<'_>) -> String {
    let expected = counts[fixed[0]];
    let odd = fixed.iter().find(|name| counts[**name] != expected).expect("the counts differ");
    if sources.contains(&fixed[0]) && !sources.contains(odd) {
        return format!(
            "Number of partitions [{}] of repartition topic [{odd}] doesn't match number of partitions [{expected}] of the \
             source topic.",
            counts[odd]
        );
    }

    let topics = listed(sorted(fixed).into_iter().map(|name| format!("{name}={}", counts[name])));
    format!("Following topics do not have the same number of partitions: [{{{topics}}}]")
}
