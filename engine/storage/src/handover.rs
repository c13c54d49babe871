//! Passing a log to another shard of the node, without copying its records.
//!
//! The old shard flushes the log, seals it and *releases* it. The new shard *takes it over* by journaling its state under a
//! higher identity. Recovery gives a partition to the shard whose state has the highest identity, so that entry commits the
//! move.
//!
//! Invariants:
//! - Neither shard changes the files between the release and the time at which that entry is durable.
//! - The old shard's checkpoints have the released state until then, so one shard always has a state that matches the files.
//! - The journal files of a released log's backlog are archived. The new shard claims them before the old one drops the state.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_wire::ids::TopicId;

use crate::checkpoint::PartitionCheckpoint;

/// A log between two shards.
#[derive(Debug)]
pub struct ReleasedLog {
    /// Has the new identity.
    pub(crate) state: PartitionCheckpoint,
    pub(crate) log_dir: u8,
}

impl ReleasedLog {
    /// Returns the topic id and the partition index.
    pub fn key(&self) -> (TopicId, i32) {
        (TopicId(self.state.topic_id), self.state.index)
    }

    /// Returns the identity under which the log is taken over.
    pub fn identity(&self) -> u64 {
        self.state.assigned_at
    }
}

/// The logs that a shard has released.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// The logs that have yet to be sent.
    pub(crate) unsent: Vec<ReleasedLog>,
    /// The states that no other shard is known to have journaled, under their old identities.
    unconfirmed: BTreeMap<(TopicId, i32), PartitionCheckpoint>,
}

impl Released {
    pub(crate) fn push(&mut self, state: PartitionCheckpoint, identity: u64, log_dir: u8) {
        assert!(identity > state.assigned_at, "the new shard's state supersedes this one");

        let log = ReleasedLog { state: PartitionCheckpoint { assigned_at: identity, ..state.clone() }, log_dir };
        self.unconfirmed.insert(log.key(), state);
        self.unsent.push(log);
    }

    /// Takes the state of a partition if `identity`, which is durable in a journal, supersedes it.
    pub(crate) fn confirm(&mut self, key: (TopicId, i32), identity: u64) -> Option<PartitionCheckpoint> {
        if self.unconfirmed.get(&key).is_some_and(|state| state.assigned_at < identity) {
            return self.unconfirmed.remove(&key);
        }
        None
    }

    /// Returns the states that a checkpoint must have. They replace those of logs that are being taken over again.
    pub(crate) fn states(&self) -> &BTreeMap<(TopicId, i32), PartitionCheckpoint> {
        &self.unconfirmed
    }
}
