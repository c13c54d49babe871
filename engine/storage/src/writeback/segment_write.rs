//! A write-back job's state from its start until its log's flush point moves.

use crate::log::backlog::Span;
use crate::log::directory_lock::LockToken;
use crate::log::partition_log::WriteBackPlan;

/// A write-back's plan, and the number of offset and time index entries it writes.
#[derive(Debug)]
pub(super) struct SegmentWrite {
    pub(super) lock: LockToken,
    pub(super) log_dir: u8,
    pub(super) plan: WriteBackPlan,
    pub(super) indexed: (usize, usize),
    /// Set if the job writes only the segment's other files.
    pub(super) deferred: Option<JournaledSpan>,
}

/// A span, and the commit that has its list.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournaledSpan {
    pub(super) span: Span,
    pub(super) sequence: u64,
}
