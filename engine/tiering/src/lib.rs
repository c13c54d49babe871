//! Tiered storage (KIP-405): moves the old records of a shard's partitions to an object store, and reads them back.
//!
//! The metadata log records which segments are in the store ([`corelog_metadata::remote`]). [`Tiering`] proposes those
//! records, and acts on them once they are applied. The crate's README has the invariants and the layout of the bucket.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod backup;
mod cache;
mod context;
mod cursors;
pub mod format;
mod garbage;
mod group_offsets;
pub mod history;
mod identity;
pub mod keys;
mod leader;
mod lookup;
mod lru;
mod manifest;
mod policy;
mod quota;
mod reader;
mod reads;
mod requests;
mod restore;
mod sweep;
mod tiering;
mod upload;

pub use context::Context;
pub use quota::RemoteUsage;
pub use restore::{ReplicaStart, must_restore};
pub use tiering::Tiering;
