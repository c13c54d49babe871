//! The coordinators of one shard: for [`group`]s, [`transaction`]s and [`share`] partitions.
//!
//! Each keeps its state in an internal topic, which the [`runtime`] loads and appends to.
//! The leaders of [`schedule`]s, which also write to other partitions, keep theirs in the schedule itself.
//! The shard drives all of them through one [`interface`].
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod context;
pub mod group;
pub mod interface;
pub mod runtime;
pub mod schedule;
pub mod share;
pub mod transaction;
