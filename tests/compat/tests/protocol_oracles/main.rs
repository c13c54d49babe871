//! Differential tests against two independent protocol implementations, `kafka-protocol` and `proto-kafka`.

#![allow(clippy::unwrap_used, elided_lifetimes_in_paths)]

mod messages;
mod record_batches;
