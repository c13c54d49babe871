//! The shard's *backlog*: flushed records that are in the journal, but not yet in their segment files.
//!
//! A write-back pass that cannot keep up *defers* its writes: it journals where the batches are, and adds a
//! [`Span`](crate::log::backlog::Span) to their log. [`read`] gets the bytes back, and the copier writes them to the segment
//! files later. Records that are deleted first are never written twice.
//!
//! A journal file is freed once no span needs it. Segments are written in order, so the copier frees the oldest first. This
//! module has the rules for when the backlog may grow, and when it must shrink.

pub(crate) mod files;
mod order;
pub(crate) mod read;
mod rebuild;

use corelog_base::config::WriteBackPolicy;
pub(crate) use order::{Age, CopyOrder};

use crate::disk_space::DiskSpace;
use crate::journal::{Journal, JournalId};
use crate::log::partition_log::PartitionLog;
use crate::scheduler::COPY_PERCENT_MAX;
use crate::{LogLimits, PartitionId};

/// The backlog's files may exceed its live bytes by a quarter and by this many files.
const DEAD_FILES_MAX: u64 = 4;
/// The share of copying rises to its maximum over this many further dead files. Retention leaves some all the time, and bursts at
/// the full rate would stall commits.
const RAMP_FILES: u64 = 10;

/// Sums over the backlogs of a shard's logs, and their order by age.
#[derive(Debug, Default)]
pub(crate) struct BacklogAccounts {
    bytes: u64,
    spans: usize,
    order: CopyOrder,
}

impl BacklogAccounts {
    pub(crate) fn new(journal: JournalId) -> Self {
        Self { order: CopyOrder::of_shard(journal), ..Self::default() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.spans == 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn spans(&self) -> usize {
        self.spans
    }

    /// Returns the age of the oldest backlog.
    pub(crate) fn oldest(&self) -> Option<Age> {
        self.order.oldest()
    }

    /// Iterates over the logs with a backlog, oldest first.
    pub(crate) fn oldest_logs(&self) -> impl Iterator<Item = PartitionId> {
        self.order.logs().map(|(_, id)| PartitionId(id))
    }

    /// Returns whether an offline replica keeps the oldest files, so that copying would take space and free none.
    pub(crate) fn is_held(&self, journal: &Journal) -> bool {
        matches!(self.oldest(), Some(Age::Inherited(id, _)) if journal.is_held(id))
    }

    /// Returns the disk space that copying may need before it frees a journal file: the records of one pass.
    pub(crate) fn copy_space(&self, journal: &Journal) -> u64 {
        let geometry = journal.geometry();
        if self.is_held(journal) { 0 } else { (geometry.files_max as u64 + 1) * geometry.file_len }
    }

    /// Starts counting a log's backlog.
    pub(crate) fn add(&mut self, log: &PartitionLog) {
        self.bytes += log.backlog.bytes();
        self.spans += log.backlog.len();
        self.order.add(log.id().0, log.backlog.spans());
    }

    /// Stops counting a log's backlog, which must not have changed since [`Self::add`].
    pub(crate) fn remove(&mut self, log: &PartitionLog) {
        self.bytes -= log.backlog.bytes();
        self.spans -= log.backlog.len();
        self.order.remove(log.id().0, log.backlog.spans());
    }
}

/// The limits of a shard's backlog.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogLimits {
    pub(crate) policy: WriteBackPolicy,
    pub(crate) bytes_max: u64,
}

/// The state of a backlog relative to its limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogStatus {
    /// Writes may be deferred, and the journal may grow for them.
    pub(crate) may_grow: bool,
    /// The percentage of the device with which the oldest spans must be copied.
    pub(crate) copy_percent: u64,
    /// The disk has little space, so only copies that free journal files are useful.
    pub(crate) is_short_of_space: bool,
}

impl BacklogStatus {
    /// Returns whether the oldest spans must be copied even without spare bandwidth.
    pub(crate) fn must_shrink(&self) -> bool {
        self.copy_percent > 0
    }
}

impl BacklogLimits {
    pub(crate) fn new(limits: &LogLimits) -> Self {
        Self { policy: limits.write_back, bytes_max: limits.backlog_bytes_max }
    }

    /// Compares the backlog with these limits and with the free disk space.
    pub(crate) fn status(&self, accounts: &BacklogAccounts, journal: &Journal, disk: &DiskSpace) -> BacklogStatus {
        // Inherited files also have the records of other shards, so their dead share is unknown.
        let files = match accounts.oldest() {
            None => 0,
            Some(Age::Inherited(..)) => journal.backlog_files_from(0) as u64,
            Some(Age::Own(first)) => journal.backlog_files_from(first) as u64,
        };
        let is_within_limits = accounts.bytes < self.bytes_max;

        // A backlog in a journal that cannot grow would block appends for good.
        let is_short_of_space = disk.available < accounts.copy_space(journal) || !journal.can_grow();
        let may_grow = is_within_limits && !is_short_of_space;

        // Copying must have its full share well before the space runs short, because appends then wait for whole files.
        let file_len = journal.geometry().file_len;
        let headroom = disk.available.saturating_sub(accounts.copy_space(journal));
        let dead_max = (accounts.bytes / 4 + DEAD_FILES_MAX * file_len).min(headroom / 2);
        let excess = (files * file_len).saturating_sub(accounts.bytes + dead_max);
        let ramp = headroom.clamp(file_len, RAMP_FILES * file_len);

        let copy_percent = if is_within_limits && accounts.is_held(journal) {
            0
        } else if may_grow || accounts.is_empty() {
            (excess.min(ramp) * COPY_PERCENT_MAX).div_ceil(ramp)
        } else {
            COPY_PERCENT_MAX
        };

        BacklogStatus { may_grow, copy_percent, is_short_of_space }
    }
}
