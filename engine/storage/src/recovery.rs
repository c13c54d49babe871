//! Recovery of the partition logs at startup, with blocking I/O. [`DataDirectory`] has the phases.
//!
//! Neither the segments nor the backlog are read, so recovery time does not depend on the size of the logs. Recovery can be
//! interrupted at any point: it never reuses or removes anything that a second attempt needs.
//!
//! Startup fails, unless the operator passes `--accept-loss`, if acknowledged data is in neither the journal nor the
//! segments, or if the metadata log ends before an offset that a shard has applied.

mod backlog;
mod data_directory;
mod error;
mod event;
mod flush;
mod holders;
mod import;
mod layout;
mod log_dirs;
mod moves;
mod offline;
mod partition_dirs;
mod recovery_point;
mod relayout;
mod repair;
mod replay;
mod restore;
mod shard_files;
mod upgrade;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, LogLevel, Step};
use corelog_base::types::{SHARDS_MAX, ShardId};
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::ids::TopicId;
pub use data_directory::DataDirectory;
use error::CLUSTER_ADVICE;
pub use error::{StartError, StartErrorKind, data_loss, start_error};
pub use event::RecoveryEvent;
pub use import::import;
pub use recovery_point::RecoveryPoint;
use repair::{RepairPolicy, Scope};
pub use shard_files::geometry;

use crate::journal::archive::Archive;
use crate::repair_marker;

/// Owner of files that are closed before recovery ends.
pub const NO_SHARD: ShardId = ShardId(u16::MAX);

const _: () = assert!(SHARDS_MAX < NO_SHARD.0 as u32, "must not collide with a real shard");

/// Summary of a recovery.
#[derive(Debug, Default)]
pub struct StartReport {
    /// Log messages, in order.
    pub lines: Vec<(LogLevel, String)>,
    /// Conditions that recovery handled.
    pub events: BTreeSet<RecoveryEvent>,
    /// Number of journal entries replayed.
    pub entries: u64,
    /// Record bytes restored from the journals.
    pub replayed_bytes: u64,
    /// Whether the last shutdown was clean and no data was lost since. True for a new directory.
    pub was_clean: bool,
    /// Whether this or an earlier start accepted data loss that no registration has reported yet. Cluster mode only.
    /// See [`repair_marker`].
    pub needs_repair: bool,
    /// The log directories that the node does not use, because they have failed or are empty.
    pub offline_log_dirs: LogDirSet,
    /// Whether a replica needs one of them.
    pub has_offline_replicas: bool,
    /// Whether the data directory was created.
    pub is_new: bool,
    /// Cluster id, as shown to clients.
    pub cluster_id: String,
}

impl StartReport {
    /// Adds a warning.
    pub fn warn(&mut self, line: String) {
        self.lines.push((LogLevel::Warn, line));
    }
}

/// The disk on which all steps of recovery work, and their findings about lost data.
pub struct Recovery<'a> {
    /// The data directory.
    pub disk: &'a mut dyn Disk,
    /// Ids for the files that are closed before recovery ends.
    pub ids: Ids,
    /// The summary so far.
    pub report: StartReport,
    /// Metadata loss was accepted, so an unknown topic was not necessarily deleted.
    pub is_metadata_lost: bool,
    /// A layout change also copies the whole backlog to the segments.
    pub copies_backlog: bool,
    /// The archived journal files, and the log directories in which they were listed.
    archive: Archive,
    archive_dirs: LogDirSet,
    now_ms: i64,
    /// The operator accepts the loss of acknowledged data.
    accepts_loss: bool,
    /// Zero until [`DataDirectory::begin_incarnation`].
    incarnation: u64,
    /// The topics in the checkpoints and journals. The metadata is at least as new, so it has deleted those that it lacks.
    stored_topics: BTreeSet<TopicId>,
    /// A shard directory restored from an older backup was accepted.
    has_stale_shard: bool,
    repair: RepairPolicy,
}

impl<'a> Recovery<'a> {
    /// Begins a recovery at wall-clock time `now_ms`. With `accepts_loss`, it goes on even if acknowledged data is lost.
    pub fn new(disk: &'a mut dyn Disk, config: &BrokerConfig, now_ms: i64, accepts_loss: bool) -> Self {
        Self {
            disk,
            ids: Ids::of_shard(NO_SHARD),
            report: StartReport::default(),
            is_metadata_lost: false,
            copies_backlog: false,
            archive: Archive::default(),
            archive_dirs: LogDirSet::default(),
            now_ms,
            accepts_loss,
            incarnation: 0,
            stored_topics: BTreeSet::new(),
            has_stale_shard: false,
            repair: RepairPolicy::new(config),
        }
    }

    /// Returns the number of starts of this data directory, including this one.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the replicas that lost data, or `None` if any may have.
    pub fn lost_replicas(&self) -> Option<Vec<(TopicId, PartitionIndex)>> {
        self.repair.lost_replicas()
    }

    /// Returns the quarantine directory among the partition directories in `topics`. Its name is no partition's.
    fn stray_dir(&self, topics: &str) -> String {
        format!("{topics}/stray.{}", self.incarnation)
    }

    /// Reports a loss that an earlier start accepted and no registration has made known.
    fn read_repair_marker(&mut self) -> Result<(), StartError> {
        if !self.repair.is_cluster {
            return Ok(());
        }

        // An unreadable extent is unknown, which leaves the election to the operator.
        self.repair.earlier_ends = repair_marker::read_extent(self.disk, &mut self.ids).unwrap_or_default();
        if repair_marker::exists(self.disk).map_err(start_error)? {
            self.repair.has_unreported_loss = true;
            // The process that created it may have died before syncing it.
            self.record_loss(None)?;
        }
        Ok(())
    }

    /// Records the extent of the losses for later starts, if it is known.
    fn write_loss_extent(&mut self) {
        if self.report.needs_repair && !self.repair.has_lost_files {
            let steps = repair_marker::extent_steps(&self.repair.lost_ends, &mut self.ids);
            if let Err(error) = run_chain(self.disk, steps) {
                self.report.warn(format!("cannot record the extent of the loss: {error}"));
            }
        }
    }

    /// Logs and records the loss that `message` describes.
    ///
    /// # Errors
    /// The operator does not accept data loss, or the loss cannot be recorded.
    pub fn accept_loss(&mut self, message: String) -> Result<(), StartError> {
        self.require_consent(message)?;
        self.repair.has_lost_files = true;
        self.record_loss(None)
    }

    /// Like [`Self::accept_loss`], but needs no consent if every partition in `scope` has other replicas.
    fn accept_replica_loss(&mut self, scope: Scope<'_>, message: String) -> Result<(), StartError> {
        self.repair.has_lost_files = true;
        self.accept_commit_loss(scope, message)
    }

    /// Like [`Self::accept_replica_loss`], for commits after which the journal continues.
    fn accept_commit_loss(&mut self, scope: Scope<'_>, message: String) -> Result<(), StartError> {
        if self.repair.is_replicated(scope) {
            self.report.warn(format!("{message}; repairing from other replicas"));
        } else {
            self.require_consent(message)?;
        }
        self.record_loss(Some(scope))
    }

    fn require_consent(&mut self, message: String) -> Result<(), StartError> {
        if self.accepts_loss {
            self.report.warn(message);
            return Ok(());
        }
        if !self.repair.knows_replicas() {
            return Err(data_loss(message));
        }

        // This cluster node's metadata is intact, and an empty directory would lose all of its sole replicas.
        let message = format!("{message}; discard only the lost data with --accept-loss, or {CLUSTER_ADVICE}");
        Err(StartError { message, kind: StartErrorKind::Corrupt })
    }

    /// An accepted loss makes the start unclean: lost offsets may be assigned again, which needs a new leader epoch.
    fn record_loss(&mut self, scope: Option<Scope<'_>>) -> Result<(), StartError> {
        self.repair.record(scope);
        self.report.was_clean = false;
        if self.repair.is_cluster && !self.report.needs_repair {
            repair_marker::write(self.disk, &mut self.ids).map_err(start_error)?;
            self.report.needs_repair = true;
        }
        Ok(())
    }
}

/// Runs steps in order and returns the data of the reads.
///
/// # Errors
/// Stops at the first error, which carries the index of the step.
pub fn run_chain(disk: &mut dyn Disk, steps: impl IntoIterator<Item = Step>) -> Result<Vec<Bytes>, IoError> {
    let mut read = Vec::new();
    for (step, item) in steps.into_iter().enumerate() {
        let is_read = matches!(item, Step::Read { .. } | Step::Share { .. });
        let bytes = disk.run(item).map_err(|e| IoError { step, ..e })?;
        if is_read {
            read.push(bytes);
        }
    }
    Ok(read)
}
