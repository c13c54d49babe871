//! A shard's partitions: their roles, the high watermark and replication.
//!
//! [`Partitions`] is the interface for request handlers and coordinators, which never use the log store directly. The
//! shard drives replication through [`replica_manager::Replicas`], and calls to other partitions through
//! [`rpc::PartitionRpc`].
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod context;
mod corrupt_replicas;
mod fetcher;
mod follower_sessions;
pub mod handover;
mod interface;
pub mod lag_round;
mod leader;
mod log_reports;
mod low_disk;
mod offsets;
pub mod partitioner_changes;
mod poll_queue;
mod protocol;
mod rejoin;
mod repair;
mod replica;
pub mod replica_manager;
pub mod rpc;
pub mod shard_balance;
pub mod share_state;
mod throttle;
pub mod time_lag;
pub mod transaction_writes;
pub mod transactions;

// The plain values that the interface takes and returns.
pub use corelog_storage::log::producer_state::{Producer, SequenceCheck};
pub use corelog_storage::log::segment::OFFSET_MAX;
pub use corelog_storage::{
    AbortedTransaction, AckPoint, AppendError, Appended, Fetched, FollowerAppendError, FoundOffset, LogEvents, Lookup,
    MARKER_BYTES, Marker, PartitionId, Read, ReadId, ReadOwner, ReadPool, ReadRequest, RefusedTopic, Slices,
    TimestampTarget, Volume,
};
pub use corelog_tiering::RemoteUsage;
pub use interface::Partitions;
pub use interface::leader_handle::{AdmissionError, Admitted, LeaderHandle, WriteKind};
pub use interface::replica_handle::ReplicaHandle;
pub use offsets::{Commit, CommitPoint, EpochEnd, Offsets, high_watermark, last_stable_offset};
