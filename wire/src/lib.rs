//! The Kafka wire protocol: messages, record batches and compression.
//!
//! Invariants:
//! - Message decoding borrows from the frame. It never panics or allocates, and its work is bounded by the input size.
//! - Every decoded message can be re-encoded in the same version to equivalent bytes.
//! - Large record data is spliced into responses by reference count instead of being copied.
//!
//! The README explains how to add an API.

#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

#[macro_use]
mod schema;

pub mod acl;
pub mod api;
pub mod api_key;
pub mod array;
pub mod buffer;
pub mod compression;
pub mod consumer_offsets;
pub mod consumer_protocol;
pub mod decoder;
pub mod encoder;
pub mod error_code;
pub mod frame;
pub mod header;
pub mod ids;
pub mod limits;
pub mod lossy;
pub mod message;
pub mod primitives;
pub mod record_batch;
pub mod sasl;
pub mod share_group_state;
pub mod transaction_state;
mod versioned;
