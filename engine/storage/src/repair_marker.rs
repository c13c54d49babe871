//! The marker of a data directory that has lost partition data.
//!
//! Recovery writes it before discarding anything. While it exists, each later start registers the broker as having lost data,
//! so that its replicas leave the ISRs and are fetched again. A crash before that registration cannot hide the loss.
//!
//! A second file has the extent of the loss, which an election needs even if the corrupt journal files have been released. Without
//! a valid one, the extent is unknown.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Buf;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::crc_of;

use crate::ab_file::read_file;
use crate::writeback::steps::write_small_file;

/// The marker's path, relative to the data directory. The file is empty.
pub const PATH: &str = "needs-repair";

/// The path of the `LostEnds`: a topic id, partition and offset for each entry, and then a CRC-32C, all big-endian.
pub const EXTENT_PATH: &str = "needs-repair.extent";
const EXTENT_ENTRY_LEN: usize = 16 + 4 + 8;

/// For each partition, the end of the lost batches that an entry header or a high watermark reveals. [`Offset::MAX`] is unknown.
pub(crate) type LostEnds = BTreeMap<(TopicId, i32), Offset>;

/// Returns whether the marker exists.
pub fn exists(disk: &mut dyn Disk) -> Result<bool, IoError> {
    Ok(disk.list("")?.iter().any(|entry| entry.name == PATH))
}

/// Creates the marker durably, and removes the extent of earlier losses.
pub fn write(disk: &mut dyn Disk, ids: &mut Ids) -> Result<(), IoError> {
    let file = ids.file();
    let open = Step::Open { file, path: PATH.into(), mode: OpenMode::BUFFERED };
    let remove = Step::RemoveFile { path: EXTENT_PATH.into() };
    let steps = [remove, open, Step::Sync { file }, Step::Close { file }, Step::SyncDir { path: String::new() }];
    for step in steps {
        disk.run(step)?;
    }
    Ok(())
}

/// Returns the recorded extent, unless its file is missing or invalid.
pub(crate) fn read_extent(disk: &mut dyn Disk, ids: &mut Ids) -> Result<Option<LostEnds>, IoError> {
    let content = read_file(disk, EXTENT_PATH, ids, false)?.unwrap_or_default();
    let Some((entries, crc)) = content.split_last_chunk() else { return Ok(None) };

    let decode = |entry: &[u8; EXTENT_ENTRY_LEN]| {
        let mut entry = entry.as_slice();
        ((TopicId(entry.get_u128().to_be_bytes()), entry.get_i32()), Offset(entry.get_i64()))
    };
    Ok((extent_crc(entries) == *crc).then(|| entries.as_chunks().0.iter().map(decode).collect()))
}

/// Returns the steps that record the extent of all losses that are not repaired yet.
pub(crate) fn extent_steps(ends: &LostEnds, ids: &mut Ids) -> Vec<Step> {
    let mut content = Vec::new();
    for ((topic_id, index), end) in ends {
        content.extend(topic_id.0);
        content.extend(index.to_be_bytes());
        content.extend(end.0.to_be_bytes());
    }
    content.extend(extent_crc(&content));

    let mut steps = Vec::new();
    write_small_file(EXTENT_PATH.into(), content, ids, &mut steps);
    steps.push(Step::SyncDir { path: String::new() });
    steps
}

/// The checksum is inverted, so that a file of zeros is invalid.
fn extent_crc(entries: &[u8]) -> [u8; 4] {
    (!crc_of(entries)).to_be_bytes()
}

/// Returns the steps that remove the marker. Run them once the registration that reports the loss has been applied.
pub fn removal_steps() -> Vec<Step> {
    vec![Step::RemoveFile { path: PATH.into() }, Step::SyncDir { path: String::new() }]
}
