//! The log of one partition: segments, indexes, in-memory tail, leader epochs, producers and transactions.

pub mod aborted;
pub(crate) mod aborted_search;
pub mod backlog;
pub mod compaction_state;
pub(crate) mod directory_lock;
pub mod index;
pub mod index_files;
pub mod leader_epochs;
pub mod partition_log;
pub mod producer_snapshot;
pub mod producer_state;
mod remote;
pub mod segment;
pub(crate) mod span_tree;
pub mod tail;
pub mod unstable;
