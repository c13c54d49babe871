//! Selects the checkpoint or snapshot to recover from and validates it against the journal.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::types::ShardTopology;

use super::repair::Scope;
use super::{Recovery, RecoveryEvent, StartError, start_error};
use crate::ab_file::{Kind, ReadError, Slot, SlotError};
use crate::journal::RecoveredJournal;

/// Advice when a required checkpoint or snapshot is lost. This loss cannot be accepted: without the topic list or the
/// segment lengths, recovery would treat live data as orphaned and destroy it.
const RESTORE_ADVICE: &str =
    "restore the data directory from a backup (this file is required; --accept-loss does not help)";

/// The checkpoint or snapshot at which journal replay starts.
pub struct RecoveryPoint {
    kind: &'static Kind,
    dir: String,
    /// The newest valid slot.
    pub slot: Option<Slot>,
    /// Its generation, 0 without one.
    pub(super) generation: u64,
    /// First journal file to replay.
    pub first_ordinal: u64,
    /// The incarnation that wrote it, 0 without one.
    pub(super) incarnation: u64,
    slot_errors: Vec<SlotError>,
}

impl RecoveryPoint {
    /// Reads both slots. The journal must already be locked against other processes.
    ///
    /// # Errors
    /// Both slots are corrupt, one has an unknown version, or an I/O error.
    pub fn read(recovery: &mut Recovery<'_>, kind: &'static Kind, dir: &str) -> Result<Self, StartError> {
        Self::try_read(recovery, kind, dir)?
    }

    /// Like [`Self::read`], but returns an inner error if both slots are corrupt.
    pub(super) fn try_read(
        recovery: &mut Recovery<'_>,
        kind: &'static Kind,
        dir: &str,
    ) -> Result<Result<Self, StartError>, StartError> {
        let unusable = |error| start_error(format!("{error}; {RESTORE_ADVICE}"));
        let (slot, slot_errors) = match kind.read(recovery.disk, dir, &mut recovery.ids) {
            Ok(read) => read,
            Err(error @ ReadError::NoValidSlot(..)) => return Ok(Err(unusable(error))),
            Err(error @ ReadError::Io(_)) => return Err(unusable(error)),
            Err(error @ ReadError::Unsupported { .. }) => return Err(start_error(error.to_string())),
        };

        let (generation, first_ordinal) = slot.as_ref().map_or((0, 1), |c| (c.generation, c.first_ordinal.max(1)));
        let incarnation = slot.as_ref().map_or(0, |c| c.incarnation);
        Ok(Ok(Self { kind, dir: String::from(dir), slot, generation, first_ordinal, incarnation, slot_errors }))
    }

    /// Fails if there is no valid slot. For callers that know that the journal alone is insufficient.
    pub(super) fn require(&self) -> Result<(), StartError> {
        if self.slot.is_some() {
            return Ok(());
        }
        let a = self.kind.path(&self.dir, 0);
        let b = self.kind.path(&self.dir, 1);
        Err(start_error(format!("{}{a} and {b} are both missing or corrupt; {RESTORE_ADVICE}", self.error_prefix())))
    }

    /// Validates this point against the journal, and logs any slot errors.
    ///
    /// # Errors
    /// The journal refers to a newer generation, and no longer has the files that this one needs.
    pub fn check(&self, recovered: &RecoveredJournal, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
        let newest = u64::from(recovered.checkpoint_generation);
        let journal_is_complete = recovered.contains_ordinal(self.first_ordinal) && recovered.corruption.is_empty();
        if self.generation >= newest || journal_is_complete {
            if !self.slot_errors.is_empty() {
                recovery.report.events.insert(RecoveryEvent::InvalidSlot);
            }
            for error in &self.slot_errors {
                recovery.report.warn(error.to_string());
            }
            return Ok(());
        }

        let missing = self.kind.path(&self.dir, newest);
        let older = match self.generation {
            0 => format!("so is {}", self.kind.path(&self.dir, newest + 1)),
            older => format!("the journal is incomplete for the older {}", self.kind.path(&self.dir, older)),
        };

        Err(start_error(format!(
            "{}{missing} is missing or corrupt, and {older}; {RESTORE_ADVICE}",
            self.error_prefix()
        )))
    }

    /// Detects a shard directory restored from an older backup. A clean shutdown checkpoints every shard, so no
    /// checkpoint can predate it.
    pub(super) fn check_age(
        &self,
        topology: ShardTopology,
        clean_incarnation: u64,
        recovery: &mut Recovery<'_>,
    ) -> Result<(), StartError> {
        if self.incarnation >= clean_incarnation || self.slot.is_none() || !self.slot_errors.is_empty() {
            return Ok(());
        }
        let line = format!(
            "{} is older than the rest of the data directory: written by incarnation {}, but incarnation \
             {clean_incarnation} shut down cleanly",
            self.dir, self.incarnation
        );
        recovery.accept_replica_loss(Scope::Shard(topology), line)?;
        recovery.has_stale_shard = true;
        Ok(())
    }

    /// Formats the slot errors as a message prefix.
    pub(super) fn error_prefix(&self) -> String {
        self.slot_errors.iter().fold(String::new(), |prefix, error| format!("{prefix}{error}; "))
    }
}
