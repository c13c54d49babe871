//! Differential tests against the `kafka-protocol` crate. `wire/tests/against_kafka` compares messages with Kafka itself.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod record_batches;
