//! The message that starts a sub-fetch on another shard.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::fetch_session::FetchPartition;
use crate::handlers::ReplyTo;

/// The part of a fetch that one owner serves.
#[derive(Debug)]
pub(crate) struct SubFetch {
    pub(super) to: ReplyTo,
    pub(super) is_read_committed: bool,
    pub(super) rack: Option<Arc<str>>,
    /// Partitions, each with its index in the origin's fetch.
    pub(super) partitions: Vec<(usize, FetchPartition)>,
    /// Whether to read immediately.
    pub(super) is_due: bool,
    pub(super) min_bytes: u64,
    /// From this many available bytes on, every increase is reported; below it, only increases of `report_step`.
    pub(super) report_from: u64,
    pub(super) report_step: u64,
    pub(super) max_bytes: usize,
}
