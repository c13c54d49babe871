//! The node's [`metadata`] log, and the control [`plane`] that replicates it in a cluster.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod message;
pub mod metadata;
pub mod plane;
