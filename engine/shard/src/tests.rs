//! Tests of the lower crates that need a whole shard or cluster.

mod cluster;
mod compaction;
mod control;
mod groups;
mod health;
mod producer_limit;
mod schedules;
mod tiering;
mod transactions;
mod writeback;
