//! Selects the checkpoint or snapshot to recover from and validates it against the journal.

use super::{Finding, Run, StartError, refuse};
use crate::storage::ab_file::{Copy, Kind, SlotError};
use crate::storage::journal::Recovered;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// Advice when a required checkpoint or snapshot is lost. This loss cannot be accepted: without the topic list or the
/// segment lengths, recovery would treat live data as orphaned and destroy it.
const COPY_CURE: &str = "restore the data directory from a backup (this file is required; --accept-loss does not help)";

/// The checkpoint or snapshot at which journal replay starts.
pub(super) struct Saved {
    kind: &'static Kind,
    folder: String,
    /// The newest valid slot.
    pub(super) copy: Option<Copy>,
    /// Its generation, 0 without one.
    pub(super) generation: u64,
    /// First journal file to replay.
    pub(super) first_ordinal: u64,
    /// The incarnation that wrote it, 0 without one.
    pub(super) incarnation: u64,
    complaints: Vec<SlotError>,
}

impl Saved {
    /// Reads both slots. The journal must already be locked against other processes.
    pub(super) fn read(run: &mut Run<'_>, kind: &'static Kind, folder: &str) -> Result<Self, StartError> {
        let read = kind.read(run.disk, folder, &mut run.ids);
        let (copy, complaints) = read.map_err(|what| refuse(format!("{what}; {COPY_CURE}")))?;
        let (generation, first_ordinal) = copy.as_ref().map_or((0, 1), |c| (c.generation, c.first_ordinal.max(1)));
        let incarnation = copy.as_ref().map_or(0, |c| c.incarnation);
        Ok(Self { kind, folder: String::from(folder), copy, generation, first_ordinal, incarnation, complaints })
    }

    /// Fails if there is no valid slot. For callers that know that the journal alone is insufficient.
    pub(super) fn require(&self) -> Result<(), StartError> {
        if self.copy.is_some() {
            return Ok(());
        }
        let (a, b) = (self.kind.path(&self.folder, 0), self.kind.path(&self.folder, 1));
        Err(refuse(format!("{}{a} and {b} are both missing or corrupt; {COPY_CURE}", self.details())))
    }

    /// Fails if the journal refers to a newer generation and no longer has the files that this one needs. Otherwise
    /// logs any slot errors.
    pub(super) fn check(&self, recovered: &Recovered, run: &mut Run<'_>) -> Result<(), StartError> {
        let newest = u64::from(recovered.copy_generation);
        let whole = recovered.holds(self.first_ordinal) && recovered.damage.is_empty();
        if self.generation >= newest || whole {
            if !self.complaints.is_empty() {
                run.report.findings.insert(Finding::SavedCopy);
            }
            self.complaints.iter().for_each(|error| run.report.warn(error.to_string()));
            return Ok(());
        }
        let missing = self.kind.path(&self.folder, newest);
        let older = match self.generation {
            0 => format!("so is {}", self.kind.path(&self.folder, newest + 1)),
            older => format!("the journal is incomplete for the older {}", self.kind.path(&self.folder, older)),
        };
        Err(refuse(format!("{}{missing} is missing or corrupt, and {older}; {COPY_CURE}", self.details())))
    }

    /// Detects a shard directory restored from an older backup. A clean shutdown checkpoints every shard, so no
    /// checkpoint can predate it.
    pub(super) fn check_age(&self, clean_incarnation: u64, run: &mut Run<'_>) -> Result<(), StartError> {
        if self.incarnation >= clean_incarnation || self.copy.is_none() || !self.complaints.is_empty() {
            return Ok(());
        }
        let line = format!(
            "{} is older than the rest of the data directory: written by incarnation {}, but incarnation \
             {clean_incarnation} shut down cleanly",
            self.folder, self.incarnation
        );
        run.accept_loss(line)?;
        run.is_shard_old = true;
        Ok(())
    }

    /// Formats the slot errors as a message prefix.
    pub(super) fn details(&self) -> String {
        self.complaints.iter().fold(String::new(), |words, what| format!("{words}{what}; "))
    }
}
