//! Copies of the placed batches that an accepted loss takes out of their segment files.
//!
//! The batches after a lost one move to a new segment, and the old file is cut, removed or quarantined. Their references
//! still point to it until the next checkpoint. So recovery first copies them to a *salvage file*, in which a later recovery
//! finds them.
//!
//! A batch is taken from that file only if it matches a reference, so an outdated file is harmless.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use corelog_base::io::{Disk, ENOENT, IoError, OpenMode, Step, is_full};
use corelog_base::types::Offset;
use corelog_wire::record_batch::batches;
use smallvec::smallvec;

use super::repair::Scope;
use super::{Recovery, StartError, run_chain, start_error};
use crate::log::partition_log::PartitionLog;

/// The directory of the salvage files, in the data directory.
const DIR: &str = "salvage";
/// The size of one read.
const READ_BYTES: usize = 8 << 20;

/// The use of the salvage directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Salvage {
    /// It has no files.
    Empty,
    /// It has files of earlier recoveries, which this one has not needed so far.
    Unused,
    /// This recovery has saved batches.
    Needed,
}

fn path_of(log: &PartitionLog) -> String {
    format!("{DIR}/{:032x}-{}", u128::from_be_bytes(log.topic_id().0), log.index())
}

impl Salvage {
    /// Looks for the salvage files of earlier recoveries.
    pub(super) fn find(disk: &mut dyn Disk) -> Result<Self, StartError> {
        Ok(if disk.list(DIR).map_err(start_error)?.is_empty() { Self::Empty } else { Self::Unused })
    }

    /// Removes the salvage files unless a log depends on them. Call this after all logs are restored.
    pub(super) fn remove_unused(self, disk: &mut dyn Disk) -> Result<(), StartError> {
        if self == Self::Unused {
            // No sync is needed: files that reappear are only outdated.
            disk.run(Step::RemoveDir { path: String::from(DIR) }).map_err(start_error)?;
        }
        Ok(())
    }
}

/// Returns the unverified batches that an earlier recovery has saved for `log`, by base offset.
pub(super) fn read(recovery: &mut Recovery<'_>, log: &PartitionLog) -> Result<BTreeMap<Offset, Bytes>, StartError> {
    let mut saved = BTreeMap::new();
    if recovery.salvage == Salvage::Empty {
        return Ok(saved);
    }

    let content = match read_whole(recovery, path_of(log)) {
        Ok(content) => content,
        Err(error) if error.errno == ENOENT => return Ok(saved),
        Err(error) => return Err(start_error(error)),
    };
    for batch in batches(&content).flatten() {
        saved.insert(Offset(batch.base_offset()), content.slice_ref(batch.as_bytes()));
    }
    Ok(saved)
}

fn read_whole(recovery: &mut Recovery<'_>, path: String) -> Result<Bytes, IoError> {
    let file = recovery.ids.file();
    recovery.disk.run(Step::Open { file, path, mode: OpenMode::READ })?;

    let mut content = Vec::new();
    loop {
        let piece = recovery.disk.run(Step::Read { file, offset: content.len() as u64, len: READ_BYTES })?;
        content.extend_from_slice(&piece);
        if piece.len() < READ_BYTES {
            break;
        }
    }

    recovery.disk.run(Step::Close { file })?;
    Ok(content.into())
}

/// Durably replaces the salvage file of a replayed `log` with its unflushed batches from offset `from` on.
pub(super) fn save(recovery: &mut Recovery<'_>, log: &PartitionLog, from: Offset) -> Result<(), StartError> {
    recovery.salvage = Salvage::Needed;
    let path = path_of(log);
    let new_path = format!("{path}.new");
    let Err(error) = write_batches(recovery, log, from, &new_path, path) else { return Ok(()) };
    if !is_full(&error) {
        return Err(start_error(error));
    }

    recovery.disk.run(Step::RemoveFile { path: new_path }).map_err(start_error)?;
    let message = format!("no space to save the records that follow the loss in {}: {error}", log.dir());
    if !recovery.repair.is_replicated(Scope::Log(log)) {
        return Err(start_error(format!("{message}; free disk space")));
    }

    // The repair replaces this replica with a copy of another one.
    recovery.report.warn(message);
    Ok(())
}

/// Writes the batches to `new_path`, and then renames it to `path`, which may have their only copy until then.
fn write_batches(
    recovery: &mut Recovery<'_>,
    log: &PartitionLog,
    from: Offset,
    new_path: &str,
    path: String,
) -> Result<(), IoError> {
    let file = recovery.ids.file();
    let create = vec![
        Step::CreateDir { path: String::from(DIR), is_new: false },
        Step::SyncDir { path: String::new() },
        Step::Open { file, path: String::from(new_path), mode: OpenMode::BUFFERED },
        Step::SetLen { file, len: 0 },
    ];

    // One batch is copied at a time.
    let from = from.max(log.log_start());
    let mut len = 0;
    let writes = log.unflushed().filter(|batch| batch.last_offset >= from).map(|batch| {
        let offset = len;
        len += u64::from(batch.size);
        Step::Write { file, offset, data: smallvec![log.tail().copy(batch).into()], durable: false }
    });

    let written = run_chain(recovery.disk, create.into_iter().chain(writes).chain([Step::Sync { file }]));
    recovery.disk.run(Step::Close { file })?;
    written?;

    let rename = Step::Rename { from: String::from(new_path), to: path };
    run_chain(recovery.disk, [rename, Step::SyncDir { path: String::from(DIR) }]).map(drop)
}
