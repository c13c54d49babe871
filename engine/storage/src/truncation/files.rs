//! Idempotent file operations that make a partition directory match a journaled truncation.
//!
//! The indexes of the cut segment are durable before it is shortened, so its length tells recovery whether they are stale.

use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::ids::Ids;
use corelog_base::io::{DirEntry, OpenMode, Step};

use super::prefix::Prefix;
use crate::checkpoint::PartitionCheckpoint;
use crate::log::aborted;
use crate::log::index_files::{self, NewEntries};
use crate::log::partition_log::PartitionLog;
use crate::log::producer_snapshot::producers_at_end;
use crate::log::segment::Segment;
use crate::paths;
use crate::submit::Io;
use crate::writeback::steps::{removal_steps, write_producer_snapshot, write_small_file};

/// Returns the steps that take the files of `log` to `state`.
pub(super) fn steps(
    log: &PartitionLog,
    state: &PartitionCheckpoint,
    prefix: Option<&Prefix>,
    io: &mut Io<'_>,
) -> Vec<Step> {
    if !log.may_have_files() {
        return Vec::new();
    }

    let dir = log.dir();
    let end = state.flushed_offset;
    let removed: Vec<_> = log.segments.range(state.sealed.len()..).cloned().collect();
    let mut steps = removal_steps(log, &removed);

    let epoch_file = format!("{dir}/leader-epoch-checkpoint");
    if let Some(Prefix { segment, .. }) = prefix {
        let mut new = log.empty_at(end, io.block);
        state.restore(&mut new);
        if state.sealed.last().is_some_and(|last| last.base_offset == segment.base_offset) {
            let count = (0, segment.index.times_from(0).len());
            let entries = NewEntries { index: &segment.index, count, existing: segment.index_written };
            index_files::write_steps(&dir, segment.base_offset, entries, true, io.ids, &mut steps);
            // Otherwise the copier sets the length.
            if state.backlog.is_empty() {
                steps.extend(shorten(log, segment, io.ids));
            }
            steps.extend(shorten_aborted(log, segment, io.ids));
        }
        write_small_file(epoch_file, new.epochs.to_checkpoint_file(end).into_bytes(), io.ids, &mut steps);
        write_producer_snapshot(&dir, end, &producers_at_end(&new), io.ids, &mut steps);
    } else {
        steps.push(Step::RemoveFile { path: epoch_file });
    }
    steps.push(Step::SyncDir { path: dir });
    steps
}

/// Returns the recovery steps for a directory with `entries`, where `log` has the journaled state. Segments written
/// since are removed too, since the journal still has all of their batches.
pub(crate) fn recovery_steps(log: &PartitionLog, entries: &[DirEntry], ids: &mut Ids) -> Vec<Step> {
    let dir = log.dir();
    let cut = log.segments.iter().nth_back(1);
    let mut steps = vec![Step::RemoveFile { path: format!("{dir}/leader-epoch-checkpoint") }];
    for entry in entries {
        let Some((base, extension)) = paths::parse_name(&entry.name) else { continue };
        if base >= log.flushed.segment || log.segments.binary_search_by_key(&base, |it| it.base_offset).is_err() {
            steps.push(Step::RemoveFile { path: format!("{dir}/{}", entry.name) });
            continue;
        }

        let Some(cut) = cut.filter(|cut| cut.base_offset == base) else { continue };
        if extension == aborted::EXTENSION && entry.len > cut.aborted.bytes() as u64 {
            steps.extend(shorten_aborted(log, cut, ids));
        } else if matches!(extension, "index" | "timeindex") && !log.backlog.is_empty() {
            // The segment's file does not show whether they are stale.
            steps.push(Step::RemoveFile { path: paths::file(&dir, base, extension) });
        } else if extension == "log" && log.backlog.is_empty() && entry.len >= cut.len {
            if entry.len > cut.len {
                // The segment was not shortened yet, so its indexes may be stale too.
                for index in ["index", "timeindex"] {
                    steps.push(Step::RemoveFile { path: paths::file(&dir, base, index) });
                }
                steps.push(Step::SyncDir { path: dir.clone() });
            }
            steps.extend(shorten(log, cut, ids));
        }
    }

    steps.push(Step::SyncDir { path: dir });
    steps
}

fn shorten(log: &PartitionLog, segment: &Segment, ids: &mut Ids) -> [Step; 4] {
    let file = ids.file();
    let path = log.segment_path(segment.base_offset);
    let open = Step::Open { file, path, mode: OpenMode::WRITE };
    [open, Step::SetLen { file, len: segment.len }, Step::Sync { file }, Step::Close { file }]
}

/// Removes the discarded entries of a transaction index. Only external tools would read them.
fn shorten_aborted(log: &PartitionLog, segment: &Segment, ids: &mut Ids) -> Vec<Step> {
    let path = paths::file(&log.dir(), segment.base_offset, aborted::EXTENSION);
    if segment.aborted.count == 0 {
        return vec![Step::RemoveFile { path }];
    }
    let file = ids.file();
    let len = segment.aborted.bytes() as u64;
    let open = Step::Open { file, path, mode: OpenMode::BUFFERED };
    vec![open, Step::SetLen { file, len }, Step::Sync { file }, Step::Close { file }]
}
