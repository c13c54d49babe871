//! The node's [`metadata`] log, and the control [`plane`] that replicates it in a cluster.
//!
//! The crate performs no I/O and reads no clock. `README.md` describes the design.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod message;
pub mod metadata;
pub mod plane;
