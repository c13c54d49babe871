//! The names of the objects. No key is a path prefix of another, and no part of one depends on a topic's name.
//!
//! ```text
//! <random>.identity
//! <topic id>/<partition>/<base offset>-<version>-<attempt>/{index,<chunk>.log}
//! <topic id>/<partition>/manifests/<end>-<version>-<start>-<last attempt>-<random>.manifest
//! <topic id>/<partition>/manifests/<id of a restored topic>-<end>.pin
//! <topic id>/<partition>/<version>-<random>.page
//! <topic id>/<partition>/restore.plan
//! <topic id>/<partition>/<metadata offset>.manifest       written by 0.3.0
//! <topic id>/0/<partition of __consumer_offsets>.offsets
//! ```

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_metadata::remote::RemoteSegment;
use corelog_wire::ids::TopicId;

const PLAN: &str = "restore.plan";

/// Splits a name that ends with `suffix` into exactly `N` fields.
fn fields<'a, const N: usize>(name: &'a str, suffix: &str) -> Option<[&'a str; N]> {
    name.strip_suffix(suffix)?.split('-').collect::<Vec<_>>().try_into().ok()
}

fn hexadecimal(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

/// The meaning of a name in a partition's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// The directory of an upload.
    Segment {
        /// See [`RemoteSegment::base_offset`].
        base_offset: i64,
        /// See [`RemoteSegment::version`].
        version: u64,
        /// See [`RemoteSegment::attempt`].
        attempt: u64,
    },
    /// A page of a manifest.
    Page {
        /// The version of the remote log at which it was written.
        version: u64,
        /// A random number.
        id: u64,
    },
    /// A manifest of release 0.3.0, as of this metadata offset.
    LegacyManifest(u64),
    /// The committed offsets of the groups in this partition of `__consumer_offsets`.
    GroupOffsets(i32),
    /// The plan of a restore.
    Plan,
}

impl Entry {
    /// Returns the entry of a segment, in the directory of the topic that uploaded it.
    pub fn of(segment: &RemoteSegment) -> Self {
        Self::Segment { base_offset: segment.base_offset, version: segment.version, attempt: segment.attempt }
    }

    /// Returns `None` for the manifest directory, and for a name that Corelog does not write.
    pub fn parse(name: &str) -> Option<Self> {
        if let Some([base_offset, version, attempt]) = fields(name, "/") {
            let base_offset = base_offset.parse().ok()?;
            return Some(Self::Segment { base_offset, version: version.parse().ok()?, attempt: hexadecimal(attempt)? });
        }
        if let Some([version, id]) = fields(name, ".page") {
            return Some(Self::Page { version: version.parse().ok()?, id: hexadecimal(id)? });
        }
        if let Some(offset) = name.strip_suffix(".manifest") {
            return offset.parse().ok().map(Self::LegacyManifest);
        }
        if let Some(partition) = name.strip_suffix(".offsets") {
            return partition.parse().ok().map(Self::GroupOffsets);
        }
        (name == PLAN).then_some(Self::Plan)
    }

    /// Returns its key in the directory of a partition.
    pub fn key(self, topic_id: TopicId, index: i32) -> String {
        let directory = partition(topic_id, index);
        match self {
            Self::Segment { base_offset, version, attempt } => {
                format!("{directory}{base_offset:020}-{version}-{attempt:016x}/")
            }
            Self::Page { version, id } => format!("{directory}{version}-{id:016x}.page"),
            Self::LegacyManifest(metadata_offset) => format!("{directory}{metadata_offset:020}.manifest"),
            Self::GroupOffsets(offsets_partition) => format!("{directory}{offsets_partition}.offsets"),
            Self::Plan => format!("{directory}{PLAN}"),
        }
    }

    /// Returns the version of the remote log at which a segment or a page was begun.
    pub(crate) fn version(self) -> Option<u64> {
        match self {
            Self::Segment { version, .. } | Self::Page { version, .. } => Some(version),
            Self::LegacyManifest(_) | Self::GroupOffsets(_) | Self::Plan => None,
        }
    }
}

/// The name of a manifest, which identifies a state of the remote log. Within one history, later states sort last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestName {
    /// The offset after the last record.
    pub end: i64,
    /// The version of the remote log.
    pub version: u64,
    /// The log start offset.
    pub start: i64,
    /// The [`RemoteSegment::attempt`] of the last segment, or 0 if there is none.
    pub last_attempt: u64,
    /// A random number, so that no manifest overwrites another.
    pub id: u64,
}

impl ManifestName {
    /// Returns the name for a log with these `segments`, with a version and an id of 0.
    pub(crate) fn of(start: i64, segments: &[RemoteSegment]) -> Self {
        let (end, last_attempt) = segments.last().map_or((start, 0), |last| (last.end_offset, last.attempt));
        Self { end, version: 0, start, last_attempt, id: 0 }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let [end, version, start, last_attempt, id] = fields(name, ".manifest")?;
        Some(Self {
            end: end.parse().ok()?,
            version: version.parse().ok()?,
            start: start.parse().ok()?,
            last_attempt: hexadecimal(last_attempt)?,
            id: hexadecimal(id)?,
        })
    }

    /// Returns its key in the manifest directory of a partition.
    pub fn key(&self, topic_id: TopicId, index: i32) -> String {
        let Self { end, version, start, last_attempt, id } = self;
        format!("{}{end}-{version}-{start}-{last_attempt:016x}-{id:016x}.manifest", manifests(topic_id, index))
    }
}

/// Says that a restored topic has taken over records of a partition, so that their segments must not be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The restored topic.
    pub topic_id: TopicId,
    /// The offset after the last of those records.
    pub end: i64,
}

impl Pin {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let [topic_id, end] = fields(name, ".pin")?;
        Some(Self { topic_id: parse_topic(&format!("{topic_id}/"))?, end: end.parse().ok()? })
    }

    pub(crate) fn key(&self, owner: TopicId, index: i32) -> String {
        format!("{}{:032x}-{}.pin", manifests(owner, index), u128::from_be_bytes(self.topic_id.0), self.end)
    }
}

/// Returns the key of a new identity of the store.
pub(crate) fn identity(random: u64) -> String {
    format!("{random:016x}.identity")
}

/// Returns whether a name in the root directory is an identity.
pub fn is_identity(name: &str) -> bool {
    name.strip_suffix(".identity").and_then(hexadecimal).is_some()
}

/// Returns the directory of a topic. Its id is in hexadecimal, because some file systems ignore case.
pub fn topic(id: TopicId) -> String {
    format!("{:032x}/", u128::from_be_bytes(id.0))
}

/// The inverse of [`topic`].
pub fn parse_topic(name: &str) -> Option<TopicId> {
    let digits = name.strip_suffix('/').filter(|digits| digits.len() == 32)?;
    Some(TopicId(u128::from_str_radix(digits, 16).ok()?.to_be_bytes()))
}

/// Returns the directory of a partition.
pub fn partition(id: TopicId, index: i32) -> String {
    format!("{}{index}/", topic(id))
}

/// Returns the partitions among the `names` in a topic's directory.
pub(crate) fn partitions(names: &[String]) -> Vec<i32> {
    names.iter().filter_map(|name| name.strip_suffix('/')?.parse().ok()).collect()
}

/// Returns the directory of a partition's manifests and pins. Its size does not depend on the number of segments.
pub fn manifests(id: TopicId, index: i32) -> String {
    format!("{}manifests/", partition(id, index))
}

/// Returns the directory of a segment of partition `index`.
pub fn segment(segment: &RemoteSegment, index: i32) -> String {
    Entry::of(segment).key(TopicId(segment.topic_id), index)
}

/// Returns the key of the index in a segment's `directory`.
pub fn index(directory: &str) -> String {
    format!("{directory}index")
}

/// Returns the key of a chunk in a segment's `directory`.
pub fn chunk(directory: &str, number: usize) -> String {
    format!("{directory}{number:06}.log")
}

/// Iterates over the metadata offsets of the manifests of release 0.3.0 among `entries`.
pub(crate) fn legacy_manifests(entries: &BTreeSet<Entry>) -> impl Iterator<Item = u64> {
    entries.iter().filter_map(|entry| if let Entry::LegacyManifest(offset) = entry { Some(*offset) } else { None })
}
