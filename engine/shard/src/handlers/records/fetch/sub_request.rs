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
    /// Whether to read even if fewer than `min_bytes` are available.
    pub(super) is_due: bool,
    pub(super) min_bytes: u64,
    pub(super) max_bytes: usize,
}
