//! The shard state that coordinators, handlers and the server borrow while processing an event.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::frame::FrameBuffer;

use crate::config::BrokerConfig;
use crate::io::{Action, LogLevel};
use crate::metadata::Metadata;
use crate::partition::calls::Calls;
use crate::partition::replica::ReplicaContext;
use crate::partition::replica_manager::Replicas;
use crate::partition::transactions::TransactionWrites;
use crate::quota::Quotas;
use crate::storage::LogStore;
use crate::types::{Now, ShardTopology};

/// Shard state borrowed for the duration of one event.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) topology: ShardTopology,
    pub(crate) logs: &'a mut LogStore,
    pub(crate) replicas: &'a mut Replicas,
    pub(crate) calls: &'a mut Calls,
    pub(crate) transaction_writes: &'a mut TransactionWrites,
    pub(crate) metadata: &'a mut Metadata,
    pub(crate) quotas: &'a mut Quotas,
    pub(crate) config: &'a BrokerConfig,
    /// Reusable buffer for encoding responses.
    pub(crate) response_memory: &'a mut FrameBuffer,
    /// Output for the reactor.
    pub(crate) actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// Borrows the replicas together with the state that they operate on.
    pub(crate) fn replication(&mut self) -> (&mut Replicas, ReplicaContext<'_>) {
        let Self { now, topology, logs, replicas, metadata, config, actions, .. } = self;
        (replicas, ReplicaContext::new(*now, *topology, logs, metadata, config, actions))
    }

    /// Borrows the calls together with the state that routes them.
    pub(crate) fn call_routing(&mut self) -> (&mut Calls, ReplicaContext<'_>) {
        let Self { now, topology, logs, calls, metadata, config, actions, .. } = self;
        (calls, ReplicaContext::new(*now, *topology, logs, metadata, config, actions))
    }

    /// Emits a line to the broker's log.
    pub(crate) fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }
}
