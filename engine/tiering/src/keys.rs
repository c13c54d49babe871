//! The names of the objects. No key is a path prefix of another, and no part of one depends on a topic's name.
//!
//! ```text
//! <topic id>/<partition>/<metadata offset>.manifest
//! <topic id>/<partition>/<base offset>-<version>-<attempt>/{index,<chunk>.log}
//! <topic id>/0/<partition of __consumer_offsets>.offsets
//! ```

use alloc::format;
use alloc::string::String;

use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::remote::RemoteSegment;
use corelog_wire::ids::TopicId;

/// The meaning of a name in a partition's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The manifest as of this metadata offset.
    Manifest(u64),
    /// The directory of an upload.
    Segment {
        /// See [`RemoteSegment::version`].
        version: u64,
        /// See [`RemoteSegment::attempt`].
        attempt: u64,
    },
    /// Committed offsets of groups.
    GroupOffsets,
}

impl Entry {
    /// Returns `None` for a name that Corelog does not write.
    pub fn parse(name: &str) -> Option<Self> {
        if let Some(offset) = name.strip_suffix(".manifest") {
            return offset.parse().ok().map(Self::Manifest);
        }
        if name.ends_with(".offsets") {
            return Some(Self::GroupOffsets);
        }
        let (_, rest) = name.strip_suffix('/')?.split_once('-')?;
        let (version, attempt) = rest.split_once('-')?;
        Some(Self::Segment { version: version.parse().ok()?, attempt: u64::from_str_radix(attempt, 16).ok()? })
    }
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

/// Returns the partition in whose directory `key` is.
pub(crate) fn parse_partition(key: &str) -> Option<(TopicId, PartitionIndex)> {
    let mut parts = key.split_inclusive('/');
    let id = parse_topic(parts.next()?)?;
    Some((id, PartitionIndex(parts.next()?.strip_suffix('/')?.parse().ok()?)))
}

/// Returns the key of a partition's manifest as of `metadata_offset`.
pub fn manifest(id: TopicId, index: i32, metadata_offset: u64) -> String {
    format!("{}{metadata_offset:020}.manifest", partition(id, index))
}

/// Returns the directory of a segment of partition `index`.
pub fn segment(segment: &RemoteSegment, index: i32) -> String {
    let RemoteSegment { base_offset, version, attempt, .. } = segment;
    format!("{}{base_offset:020}-{version}-{attempt:016x}/", partition(TopicId(segment.topic_id), index))
}

/// Returns the key of the index in a segment's `directory`.
pub fn index(directory: &str) -> String {
    format!("{directory}index")
}

/// Returns the key of a chunk in a segment's `directory`.
pub fn chunk(directory: &str, number: usize) -> String {
    format!("{directory}{number:06}.log")
}

/// Returns the key of the offsets in a topic of the groups in one partition of `__consumer_offsets`.
pub fn group_offsets(id: TopicId, offsets_partition: i32) -> String {
    format!("{}{offsets_partition}.offsets", partition(id, 0))
}

/// Returns the metadata offset of the newest manifest among the `names` of a partition's directory.
pub fn newest_manifest(names: &[String]) -> Option<u64> {
    let offset = |name: &String| match Entry::parse(name)? {
        Entry::Manifest(offset) => Some(offset),
        Entry::Segment { .. } | Entry::GroupOffsets => None,
    };
    names.iter().filter_map(offset).max()
}
