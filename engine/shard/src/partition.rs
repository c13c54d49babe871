//! Replica state above storage: roles, the high watermark, replication, delayed operations and fetch sessions.

pub(crate) mod calls;
pub(crate) mod fetch_session;
mod fetcher;
mod follower_sessions;
pub(crate) mod high_watermarks;
mod leader;
mod low_disk;
mod protocol;
pub(crate) mod purgatory;
pub(crate) mod replica;
pub(crate) mod replica_manager;
pub(crate) mod share_state;
mod throttle;
pub(crate) mod transactions;
