//! Free disk space accounting, and rejection of appends when the disk is full.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel};

use crate::journal::Journal;
use crate::{AppendError, Volume};

/// Space that a follower keeps for the records that its leaders accept before they learn that it is nearly full.
const FOLLOWER_HEADROOM_BYTES_MAX: u64 = 32 << 20;

/// The disk space that one shard may use.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// Bytes that may still be written before the next measurement.
    pub(crate) available: u64,
    pub(crate) volume: Option<Volume>,
    reserve_bytes: u64,
    /// Size of the largest batch rejected since the disk became full, or 0.
    rejected_bytes: u64,
    is_reported: bool,
}

impl DiskSpace {
    pub(crate) fn new(reserve_bytes: u64) -> Self {
        Self { available: u64::MAX, reserve_bytes, ..Self::default() }
    }

    /// Returns whether a batch was rejected and would still not fit.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.rejected_bytes > 0
    }

    /// Returns whether leaders should stop accepting records that this disk must store.
    #[inline]
    pub(crate) fn is_low(&self) -> bool {
        self.is_full() || self.available < self.reserve_bytes.min(FOLLOWER_HEADROOM_BYTES_MAX)
    }

    /// Checks that a new batch fits.
    pub(crate) fn check_append(&mut self, bytes: usize) -> Result<(), AppendError> {
        if self.available < bytes as u64 {
            self.rejected_bytes = self.rejected_bytes.max(bytes as u64);
            return Err(AppendError::DiskFull);
        }
        Ok(())
    }

    /// Divides `free_bytes` between the reserve, journal growth (at most half of the rest) and producers.
    pub(crate) fn update(&mut self, volume: Volume, free_bytes: u64, journal: &mut Journal, actions: &mut Vec<Action>) {
        self.volume = Some(volume);
        let usable = free_bytes.saturating_sub(self.reserve_bytes);
        let growth = journal.base_growth_bytes();
        let may_grow = usable / 2 >= growth;
        journal.set_may_grow(may_grow);
        self.available = if may_grow { usable - growth } else { usable };

        if self.is_reported && self.available >= self.rejected_bytes {
            self.rejected_bytes = 0;
            self.is_reported = false;
            let message = String::from("the disk has free space again: accepting produce requests");
            actions.push(Action::Log { level: LogLevel::Warn, message });
        }
    }

    /// Logs an error once each time the disk becomes full.
    pub(crate) fn report_if_full(&mut self, actions: &mut Vec<Action>) {
        if !self.is_full() || self.is_reported {
            return;
        }

        self.is_reported = true;
        let message = format!(
            "the data directory's file system is full (each shard reserves {} MiB, and room for its write-back): \
             rejecting produce requests until space is freed",
            self.reserve_bytes >> 20
        );
        actions.push(Action::Log { level: LogLevel::Error, message });
    }
}
