//! Dumps the superblock: the identity and layout of a data directory.

use std::fs::File;
use std::os::unix::fs::FileExt;

use corelog_storage::superblock::{BLOCK_MIN, inspect};
use corelog_wire::ids::{DirectoryId, TopicId};

use super::{DumpError, Report};
use crate::size;

pub(super) fn dump(file: &File, len: u64, report: &mut Report<'_>) -> Result<(), DumpError> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(BLOCK_MIN).min(BLOCK_MIN)];
    file.read_exact_at(&mut bytes, 0).map_err(DumpError::Unreadable)?;
    let superblock = match inspect(&bytes) {
        Ok(contents) => contents,
        Err(error) => {
            return report.fault(0, format_args!("{error}; recovery uses the other copy"));
        }
    };

    report.line(format_args!(
        "  node {}, cluster {}, directory {}",
        superblock.node_id,
        TopicId(superblock.cluster_id),
        DirectoryId(superblock.directory_id)
    ))?;
    report.line(format_args!(
        "  generation {}, incarnation {}, the last stop was {}",
        superblock.generation,
        superblock.incarnation,
        if superblock.clean { "clean" } else { "unclean, or the broker is running" }
    ))?;
    report.line(format_args!(
        "  {} shards (layout generation {}), blocks of {} bytes, journal files of {}, metadata log files of {}",
        superblock.shards,
        superblock.layout_generation,
        superblock.block,
        size::show(superblock.journal_file_len),
        size::show(superblock.metadata_file_len)
    ))?;
    if superblock.log_dirs > 1 {
        report.line(format_args!("  {} log directories", superblock.log_dirs))?;
    }
    report.line(format_args!(
        "  at least {} journal files of each shard and {} of the metadata log",
        superblock.journal_files, superblock.metadata_files
    ))
}
