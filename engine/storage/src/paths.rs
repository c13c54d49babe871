//! Names of partition directories and segment files, relative to the data directory. They match Kafka's.

use alloc::format;
use alloc::string::String;

use corelog_base::types::Offset;

/// The parent of all partition directories.
pub const TOPICS: &str = "topics";

/// The directory of the metadata log.
pub const METADATA: &str = "metadata";

/// Suffix of a partition directory that is scheduled for removal.
pub const DELETED_SUFFIX: &str = "-delete";

/// Returns the path of a log directory. Directory 0 is the data directory, which has symbolic links to the others.
pub fn log_dir(number: u8) -> String {
    if number == 0 { String::new() } else { format!("log-dir-{number}") }
}

/// Returns the path of an entry of a log directory.
pub fn in_log_dir(number: u8, name: impl Into<String>) -> String {
    if number == 0 { name.into() } else { format!("{}/{}", log_dir(number), name.into()) }
}

/// Returns the parent of the partition directories in a log directory.
pub fn topics(log_dir: u8) -> String {
    in_log_dir(log_dir, TOPICS)
}

/// Returns the directory of a partition, relative to its log directory.
pub fn partition_dir(topic: &str, partition: i32) -> String {
    format!("{TOPICS}/{topic}-{partition}")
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
