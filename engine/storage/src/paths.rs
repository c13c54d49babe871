//! Names of partition directories and segment files, relative to the data directory. They match Kafka's.

use alloc::format;
use alloc::string::String;

use corelog_base::types::Offset;
use corelog_wire::ids::TopicId;

/// The parent of all partition directories.
pub const TOPICS: &str = "topics";

/// The directory of the metadata log.
pub const METADATA: &str = "metadata";

/// Suffix of a partition directory that is scheduled for removal.
pub const DELETED_SUFFIX: &str = "-delete";

/// Suffix of the directory to which a move copies a replica.
pub const FUTURE_SUFFIX: &str = "-future";

/// Suffix of the empty directory that marks the commit of a move, once the future directory is gone.
pub const MOVED_SUFFIX: &str = "-moved";

/// The extensions of a segment's files, beginning with that of its records.
pub const SEGMENT_EXTENSIONS: [&str; 5] = ["log", "index", "timeindex", "txnindex", "snapshot"];

/// Returns the path of a log directory. Directory 0 is the data directory, which has symbolic links to the others.
pub fn log_dir(number: u8) -> String {
    if number == 0 { String::new() } else { format!("log-dir-{number}") }
}

/// Returns the number of the log directory that has `path`.
pub fn log_dir_of(path: &str) -> u8 {
    let Some(rest) = path.strip_prefix("log-dir-") else { return 0 };
    rest.split_once('/').map_or(rest, |(number, _)| number).parse().unwrap_or(0)
}

/// Returns the path of an entry of a log directory.
pub fn in_log_dir(number: u8, name: impl Into<String>) -> String {
    if number == 0 { name.into() } else { format!("{}/{}", log_dir(number), name.into()) }
}

/// Returns the parent of the partition directories in a log directory.
pub fn topics(log_dir: u8) -> String {
    in_log_dir(log_dir, TOPICS)
}

/// Returns the directory of the archived journal files in a log directory.
pub fn archive(log_dir: u8) -> String {
    in_log_dir(log_dir, "backlog")
}

/// Returns the directory of a partition, relative to its log directory.
pub fn partition_dir(topic: &str, partition: i32) -> String {
    format!("{TOPICS}/{topic}-{partition}")
}

/// Returns the path of a partition's directory with a special purpose. It has the topic id, since the name may be too long
/// to extend.
pub fn special_dir(log_dir: u8, topic_id: TopicId, partition: i32, suffix: &str) -> String {
    format!("{}/{:032x}-{partition}{suffix}", topics(log_dir), u128::from_be_bytes(topic_id.0))
}

/// Parses the name of a [`special_dir`] into topic id, partition and suffix.
pub fn parse_special_dir(name: &str) -> Option<(TopicId, i32, &str)> {
    let (id, rest) = name.split_once('-').filter(|(id, _)| id.len() == 32 && !is_partition_dir(name))?;
    let (partition, suffix) = rest.split_at(rest.find('-')?);
    Some((TopicId(u128::from_str_radix(id, 16).ok()?.to_be_bytes()), partition.parse().ok()?, suffix))
}

/// The directories of a move, in the target log directory.
#[derive(Debug)]
pub(crate) struct MovePaths {
    topic_id: TopicId,
    partition: i32,
    pub(crate) future: String,
    pub(crate) marker: String,
    /// The partition directory.
    pub(crate) target: String,
}

impl MovePaths {
    pub(crate) fn new(log_dir: u8, topic: &str, topic_id: TopicId, partition: i32) -> Self {
        Self {
            topic_id,
            partition,
            future: special_dir(log_dir, topic_id, partition, FUTURE_SUFFIX),
            marker: special_dir(log_dir, topic_id, partition, MOVED_SUFFIX),
            target: in_log_dir(log_dir, partition_dir(topic, partition)),
        }
    }

    /// Returns the name under which the obsolete copy in `log_dir` is removed. It differs from that of a dropped replica.
    pub(crate) fn obsolete(&self, log_dir: u8) -> String {
        special_dir(log_dir, self.topic_id, self.partition, &format!("{MOVED_SUFFIX}-0{DELETED_SUFFIX}"))
    }
}

/// Returns whether `name` is the directory name of a live or deleted partition.
pub fn is_partition_dir(name: &str) -> bool {
    let name = name.strip_suffix(DELETED_SUFFIX).unwrap_or(name);
    let index = name.rsplit_once('-').map_or("", |(_, index)| index);
    !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the path of a segment file. `extension` is `log`, `index`, `timeindex`, `txnindex` or `snapshot`.
pub fn file(dir: &str, base_offset: Offset, extension: &str) -> String {
    format!("{dir}/{base_offset:020}.{extension}")
}

/// Returns the temporary path of a file written by compaction `number`.
pub fn cleaned_file(dir: &str, base_offset: Offset, extension: &str, number: u64) -> String {
    format!("{dir}/{base_offset:020}.{extension}.{number}.cleaned")
}

/// Parses the name of a [`cleaned_file`] into base offset, extension and compaction number.
pub fn parse_cleaned_name(name: &str) -> Option<(Offset, &str, u64)> {
    let (base_offset, rest) = parse_name(name)?;
    let (extension, number) = rest.strip_suffix(".cleaned")?.split_once('.')?;
    Some((base_offset, extension, number.parse().ok()?))
}

/// Parses the name of a segment file into base offset and extension.
pub fn parse_name(name: &str) -> Option<(Offset, &str)> {
    let (digits, extension) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((Offset(digits.parse().ok()?), extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        assert_eq!((partition_dir("a.b", 3).as_str(), topics(2).as_str()), ("topics/a.b-3", "log-dir-2/topics"));
        assert_eq!(["topics", "log-dir-2", "log-dir-12/topics", "log-dir-1.mount"].map(log_dir_of), [0, 2, 12, 0]);
        let future = special_dir(0, TopicId([1; 16]), 3, FUTURE_SUFFIX);
        assert_eq!(parse_special_dir(&future["topics/".len()..]), Some((TopicId([1; 16]), 3, FUTURE_SUFFIX)));
        assert_eq!(
            parse_special_dir(&format!("{}-0", &future["topics/".len()..])),
            None,
            "a topic may have such a name"
        );
        let path = file("topics/a-0", Offset(42), "log");
        assert_eq!(path, "topics/a-0/00000000000000000042.log");
        assert_eq!(parse_name("00000000000000000042.log"), Some((Offset(42), "log")));
        assert_eq!(parse_name("partition.metadata"), None);
        let path = cleaned_file("topics/a-0", Offset(42), "timeindex", 7);
        assert_eq!(path, "topics/a-0/00000000000000000042.timeindex.7.cleaned");
        assert_eq!(parse_cleaned_name("00000000000000000042.timeindex.7.cleaned"), Some((Offset(42), "timeindex", 7)));
        assert_eq!(parse_cleaned_name("00000000000000000042.timeindex"), None);
    }
}
