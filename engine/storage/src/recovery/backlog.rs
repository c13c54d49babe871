//! The archive at startup, and the blocking copy of the backlog that an export or a drained log directory needs.
//!
//! The copy follows a layout change, so the journals are empty and the checkpoints alone describe the logs. It takes the oldest
//! spans first and removes their files as it goes, so it needs space for only a few of them.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{IoError, OpenMode, Step};
use corelog_base::types::ShardId;

use super::layout::Layout;
use super::log_dirs::LogDirStates;
use super::repair::Scope;
use super::shard_files::{FIRST_CHECKPOINTS, geometry, write_checkpoints};
use super::{Recovery, StartError, run_chain, start_error};
use crate::backlog::CopyOrder;
use crate::backlog::read::{Mode, RangeData, RangeRequest, Round};
use crate::checkpoint::{Checkpoint, PartitionCheckpoint};
use crate::journal::archive::{Archive, removal_steps};
use crate::journal::{Geometry, JournalId, JournalKind};
use crate::log::partition_log::PartitionLog;
use crate::offline::OfflineState;
use crate::submit::sync_all;
use crate::superblock::{Contents, Superblock};
use crate::writeback::steps::{copy_steps, strip_syncs};

/// Attempts to read a part of the backlog before it is copied as it is.
const READ_ATTEMPTS: usize = 3;

/// Lists the archived files of the online log directories, for a layout with the state `offline`.
pub(super) fn list_archive(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    offline: &OfflineState,
    contents: &Contents,
) -> Result<(), StartError> {
    let held = offline.held.iter().map(|held| held.generation).max();
    recovery.archive =
        Archive::list(recovery.disk, dirs.online(), contents.journal_file_len, held).map_err(start_error)?;
    recovery.archive_dirs = dirs.online().collect();
    Ok(())
}

/// Removes the archived files without a claim. Every shard of the committed layout must have made its claim.
pub(super) fn remove_dead_files(recovery: &mut Recovery<'_>) -> Result<(), IoError> {
    let dead = recovery.archive.take_dead();
    run_chain(recovery.disk, removal_steps(&dead))?;
    recovery.archive.handle_removed(&dead);
    Ok(())
}

/// The shards of a layout whose journals are still empty.
pub(super) struct NewShards {
    pub(super) layout: Layout,
    pub(super) metadata_offset: u64,
    /// The flushed logs of each shard.
    pub(super) logs: Vec<Vec<PartitionLog>>,
}

impl NewShards {
    pub(super) fn checkpoint(&self, recovery: &Recovery<'_>, shard: ShardId) -> Checkpoint {
        let checkpoint = Checkpoint {
            metadata_offset: self.metadata_offset,
            journal_end: (recovery.incarnation, 0),
            partitions: self.logs[usize::from(shard.0)].iter().filter_map(PartitionCheckpoint::of).collect(),
            ..Checkpoint::default()
        };
        Checkpoint { archived_files: recovery.archive.available(&checkpoint.needed_files()), ..checkpoint }
    }

    /// Copies spans to their segments until none needs a file in `log_dirs`. The layout must be committed.
    pub(super) fn copy_backlog(
        mut self,
        recovery: &mut Recovery<'_>,
        log_dirs: LogDirSet,
        superblock: &Superblock,
        config: &BrokerConfig,
    ) -> Result<(), StartError> {
        let add = |order: &mut CopyOrder, number: u32, log: &PartitionLog| {
            if log.backlog.spans().iter().any(|span| log_dirs.contains(span.journal.log_dir)) {
                order.add(number, log.backlog.spans());
            }
        };
        let mut order = CopyOrder::default();
        let mut places = Vec::new();
        for (shard, logs) in self.logs.iter().enumerate() {
            for (index, log) in logs.iter().enumerate() {
                add(&mut order, places.len() as u32, log);
                places.push((shard, index));
            }
        }

        let geometry = geometry(superblock, JournalKind::Shard, JournalId::default(), "", config);
        let mut generations = FIRST_CHECKPOINTS;
        let mut next = order.logs().next();
        while let Some((file, number)) = next {
            let (shard, index) = places[number as usize];
            let log = &mut self.logs[shard][index];
            order.remove(number, log.backlog.spans());
            copy_first_span(recovery, log, &geometry)?;
            add(&mut order, number, log);

            next = order.logs().next();
            if next.is_none_or(|(next_file, _)| next_file != file) {
                generations = generations.map(|generation| generation + 2);
                self.free_copied_files(recovery, generations, superblock.contents()).map_err(copy_error)?;
            }
        }
        Ok(())
    }

    /// Makes the copies durable, records them in checkpoints, and only then removes the files that they came from.
    fn free_copied_files(
        &self,
        recovery: &mut Recovery<'_>,
        generations: [u64; 2],
        contents: &Contents,
    ) -> Result<(), IoError> {
        let partition_dirs = self.logs.iter().flatten().map(PartitionLog::log_dir);
        run_chain(recovery.disk, sync_all(partition_dirs.collect()))?;
        for shard in self.layout.topologies().map(|topology| topology.shard_id) {
            let checkpoint = self.checkpoint(recovery, shard);
            write_checkpoints(recovery, &self.layout.dir(shard), &checkpoint, generations, contents)?;
            recovery.archive.set_claim(self.layout.journal(shard), &checkpoint.archived_files, 1);
        }
        remove_dead_files(recovery)
    }
}

fn copy_error(error: IoError) -> StartError {
    start_error(format!("cannot copy the backlog to the segments: {error}; another attempt continues from here"))
}

/// Writes the first span of `log` to its segment, without syncing it. A merged span is only replaced by its descendants.
fn copy_first_span(recovery: &mut Recovery<'_>, log: &mut PartitionLog, geometry: &Geometry) -> Result<(), StartError> {
    let mut data = read_first_span(recovery, log, geometry);
    if let Some(error) = data.error.take() {
        return Err(copy_error(error));
    }
    if !data.is_intact {
        let message = format!(
            "the journal's backlog of {} is corrupt, and acknowledged records are lost (unless it is exported or a log \
             directory is drained, the broker starts, and only reads of the corrupt batches fail)",
            log.dir()
        );
        recovery.accept_replica_loss(Scope::Log(log), message)?;
    }

    if log.backlog.spans()[0].is_merged() {
        log.backlog.replace(0..1, &data.spans);
        return Ok(());
    }

    let count = data.spans.len();
    let mut steps = copy_steps(log, data.into(), 0, geometry.block, &mut recovery.ids);
    strip_syncs(&mut steps);
    run_chain(recovery.disk, steps).map_err(copy_error)?;
    log.has_dir = true;
    log.backlog.drop_written(count);
    Ok(())
}

fn read_first_span(recovery: &mut Recovery<'_>, log: &PartitionLog, geometry: &Geometry) -> RangeData {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut round = Round::new([RangeRequest::for_copy(&log.backlog, 0, 0)].into(), Mode::Copy, geometry.block);
        if attempts == READ_ATTEMPTS {
            round.rebuild_lists(0, (log.topic_id().0, log.index()), geometry);
        }

        while let Some(read) = round.poll_read(|(journal, ordinal)| recovery.archive.contains(journal, ordinal)) {
            let (journal, ordinal) = read.file;
            let file = recovery.ids.file();
            let opened =
                recovery.disk.run(Step::Open { file, path: journal.archive_path(ordinal), mode: OpenMode::READ });
            let result = opened.and_then(|_| recovery.disk.run(read.step(file)));
            // The file was only read, so an error from closing it is harmless.
            let _ = recovery.disk.run(Step::Close { file });
            round.handle_read(read, result);
        }

        let data = round.finish().pop().flatten().expect("a copy reads every range");
        if (data.is_intact && data.has_all_files) || attempts == READ_ATTEMPTS {
            return data;
        }
    }
}
