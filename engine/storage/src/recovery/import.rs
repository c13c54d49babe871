//! Creates a data directory whose logs already have segments, which another broker has written.

use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::Step;
use corelog_wire::ids::TopicId;

use super::layout::Layout;
use super::log_dirs::write_marker;
use super::shard_files::prepare_shard;
use super::{Recovery, StartError, run_chain, start_error};
use crate::checkpoint::{Checkpoint, PartitionCheckpoint};
use crate::log_dirs::LogDirMarker;
use crate::paths;
use crate::superblock::{NewDirectory, Superblock};

/// Writes the superblock and the shards' checkpoints, as a first run that has stopped cleanly at `metadata_offset` would leave them.
///
/// The caller adds the metadata snapshot and the partition directories, and must keep the node from starting until then. Since that
/// has not happened, this replaces the files of an earlier attempt.
///
/// # Errors
/// An I/O error.
pub fn import(
    recovery: &mut Recovery<'_>,
    config: &BrokerConfig,
    new: NewDirectory,
    metadata_offset: u64,
    logs: Vec<PartitionCheckpoint>,
) -> Result<Superblock, StartError> {
    let mut superblock = Superblock::create(recovery.disk, new, &mut recovery.ids).map_err(start_error)?;
    superblock.begin_incarnation(recovery.disk, &mut recovery.ids).map_err(start_error)?;
    let incarnation = superblock.contents().incarnation;

    let steps = [paths::TOPICS, paths::METADATA].map(|path| Step::CreateDir { path: path.into(), is_new: false });
    run_chain(recovery.disk, steps).map_err(start_error)?;
    for number in 1..config.log_dirs.count() {
        write_marker(recovery, number, LogDirMarker { directory_id: new.directory_id, number })?;
    }

    let none = LogDirSet::default();
    superblock
        .change_layout(recovery.disk, &mut recovery.ids, new.shards, config.log_dirs.count(), none, false)
        .map_err(start_error)?;
    let layout = Layout::of(superblock.contents(), none)?;

    let config = config.clone().for_shard(new.shards);
    let mut logs = logs;
    for topology in layout.topologies() {
        let partitions = logs.extract_if(.., |log| topology.initially_owns(TopicId(log.topic_id), log.index)).collect();
        let checkpoint =
            Checkpoint { metadata_offset, journal_end: (incarnation, 0), partitions, ..Checkpoint::default() };
        prepare_shard(recovery, topology, layout, &checkpoint, &superblock, &config).map_err(start_error)?;
    }

    let steps = superblock.mark_clean(&mut recovery.ids);
    run_chain(recovery.disk, steps).map_err(start_error)?;
    Ok(superblock)
}
