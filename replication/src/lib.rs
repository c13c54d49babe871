//! Cluster metadata: the Raft quorum, the metadata image and the controller.
//!
//! This crate is sans-I/O and deterministic. The caller supplies seeds and ids, persists the output of
//! [`quorum::Quorum::poll_ready`] and reports when it is durable. See the README for the invariants.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod controller;
pub mod ids;
pub mod limits;
pub mod metadata;
pub mod placement;
pub mod quorum;
