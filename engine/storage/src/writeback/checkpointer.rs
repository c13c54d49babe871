//! Writes a shard's checkpoints.
//!
//! Invariant: a journal file is released only once a durable checkpoint does not replay it.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::LogDirSet;
use corelog_base::io::{FileId, IoError, IoResult, StorageTask};

use super::context::WriteBackContext;
use crate::ab_file::Slot;
use crate::backlog::Age;
use crate::checkpoint::{self, Checkpoint};
use crate::log::partition_log::PartitionLog;
use crate::submit::{opened_files, sync_all};

#[derive(Debug, Default)]
pub(super) struct Checkpointer {
    /// The shard directory.
    dir: String,
    incarnation: u64,
    /// The generation of the newest durable checkpoint.
    pub(super) generation: u64,
    /// The first ordinal that the checkpoint in flight replays, and the files that it opens.
    writing: Option<(u64, Vec<FileId>)>,
    /// Each attempt at that checkpoint must first make the removals in these log directories durable.
    unsynced_removals: LogDirSet,
    /// The size of the backlog in bytes, and its age, at the last checkpoint of this process.
    backlog: Option<(u64, Option<Age>)>,
}

impl Checkpointer {
    pub(super) fn new(dir: String, incarnation: u64, generation: u64) -> Self {
        Self { dir, incarnation, generation, ..Self::default() }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns whether another checkpoint may free journal files that the backlog no longer needs.
    pub(super) fn may_free_files(&self, cx: &WriteBackContext<'_>) -> bool {
        // A deleted topic can leave unused files behind older ones that are still needed.
        let backlog = cx.tails.backlog();
        let file_len = cx.journal.geometry().file_len;
        let has_shrunk = |(bytes, age)| age != backlog.oldest() || bytes >= backlog.bytes() + file_len;
        cx.journal.backlog_files() > 0 && self.backlog.is_none_or(has_shrunk)
    }

    /// Starts a checkpoint that replays at least the journal files from ordinal `target` on. Returns its size in bytes.
    pub(super) fn begin(&mut self, target: u64, metadata_offset: u64, cx: &mut WriteBackContext<'_>) -> usize {
        // The flushed offset only covers durable journal entries, so the checkpoint cannot be ahead of the journal.
        let first_ordinal = cx.partitions.iter().filter_map(PartitionLog::oldest_needed_ordinal).fold(target, u64::min);
        for log in cx.partitions.iter_mut() {
            log.compaction.checkpoint_begun(log.written_point().segment);
        }
        self.backlog = Some((cx.tails.backlog().bytes(), cx.tails.backlog().oldest()));

        let partitions = cx.partitions.capture();
        let journal_end = (self.incarnation, cx.journal.durable_sequence());
        let checkpoint = Checkpoint { metadata_offset, journal_end, partitions, ..Checkpoint::default() };
        let (backlog_files, archived_files) = cx.journal.begin_checkpoint(first_ordinal, &checkpoint.needed_files());
        let slot = Slot {
            version: checkpoint::KIND.version,
            generation: self.generation + 1,
            first_ordinal,
            incarnation: self.incarnation,
            content: Checkpoint { backlog_files, archived_files, ..checkpoint }.to_bytes(),
        };

        // The checkpoint forgets the deleted segments, so their files must not reappear after it.
        self.unsynced_removals = self.unsynced_removals.iter().chain(cx.removals.take_unsynced().iter()).collect();
        let mut steps = sync_all(self.unsynced_removals);
        steps.extend(checkpoint::KIND.write(&self.dir, &slot, cx.io.block, cx.io.ids));

        self.writing = Some((first_ordinal, opened_files(&steps)));
        cx.io.submit(StorageTask::WriteBack, steps);
        slot.content.len()
    }

    /// Releases the journal files that the checkpoint does not replay, and returns the ordinal of the first that it does.
    ///
    /// # Errors
    /// The checkpoint was not written.
    pub(super) fn handle_completion(
        &mut self,
        result: IoResult,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<u64, IoError> {
        let (first_ordinal, opened) = self.writing.take().expect("a checkpoint is in flight");
        result.inspect_err(|_| cx.io.close(opened))?;

        self.generation += 1;
        self.unsynced_removals = LogDirSet::default();
        for log in cx.partitions.iter_mut() {
            log.compaction.checkpoint_written();
        }
        cx.journal.set_checkpoint_generation(self.generation);
        cx.journal.release(first_ordinal);
        Ok(first_ordinal)
    }
}
