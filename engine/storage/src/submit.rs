//! Submission of file operations and log messages by storage tasks.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::config::LogDirSet;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, LogLevel, OpId, OpenMode, Step, StorageTask};

use crate::scheduler::Scheduler;

/// A task's access to the shard's action queue.
pub(crate) struct Io<'a> {
    pub(crate) ids: &'a mut Ids,
    pub(crate) actions: &'a mut Vec<Action>,
    pub(crate) scheduler: &'a mut Scheduler,
    /// Alignment of direct I/O, in bytes.
    pub(crate) block: usize,
}

impl Io<'_> {
    /// Returns a copy for the context of another task.
    pub(crate) fn reborrow(&mut self) -> Io<'_> {
        Io { ids: self.ids, actions: self.actions, scheduler: self.scheduler, block: self.block }
    }

    /// Schedules an operation whose completion is routed to `task`.
    pub(crate) fn submit(&mut self, task: StorageTask, steps: Vec<Step>) -> OpId {
        let op = self.ids.op_for(task);
        self.scheduler.submit(task, op, steps, self.actions);
        op
    }

    /// Reads the blocks covering bytes `from..to` of a file. If that fails, the caller must close the returned file.
    pub(crate) fn read(&mut self, task: StorageTask, path: String, from: u64, to: u64) -> FileId {
        let file = self.ids.file();
        let block = self.block as u64;
        let offset = from - from % block;
        let read = Step::Read { file, offset, len: (to.next_multiple_of(block) - offset) as usize };
        self.submit(task, vec![Step::Open { file, path, mode: OpenMode::READ }, read, Step::Close { file }]);
        file
    }

    /// Closes files, ignoring the result.
    pub(crate) fn close(&mut self, files: impl IntoIterator<Item = FileId>) {
        let steps: Vec<_> = files.into_iter().map(|file| Step::Close { file }).collect();
        if !steps.is_empty() {
            self.submit(StorageTask::Close, steps);
        }
    }

    pub(crate) fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }
}

/// Returns the files that `steps` may leave open on failure.
pub(crate) fn opened_files(steps: &[Step]) -> Vec<FileId> {
    steps.iter().filter_map(|step| if let Step::Open { file, .. } = step { Some(*file) } else { None }).collect()
}

/// Returns the steps that make everything in `log_dirs` durable.
pub(crate) fn sync_all(log_dirs: LogDirSet) -> Vec<Step> {
    log_dirs.iter().map(|log_dir| Step::SyncAll { log_dir }).collect()
}
