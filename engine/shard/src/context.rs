//! The shard state that handlers and the server borrow while processing an event.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, Loggers};
use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Now, Session, ShardId, ShardTopology};
use corelog_control::metadata::Metadata;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{PartitionAssignment, TopicImage};
use corelog_partition::Partitions;
use corelog_partition::context::ReplicaContext;
use corelog_partition::replica_manager::Replicas;
use corelog_partition::rpc::PartitionRpc;
use corelog_partition::transaction_writes::TransactionWrites;
use corelog_wire::acl::AclOperation;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::FrameBuffer;

use crate::clients::Clients;
use crate::epoch_bumps::RefusedProducers;
use crate::quota::Quotas;
use crate::security::authorizer::Operations;
use crate::security::{AuditEvent, AuditLog, Authorizer, Resource};

/// Shard state borrowed for the duration of one event.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) topology: ShardTopology,
    pub(crate) partitions: Partitions<'a>,
    /// Calls to the leaders of other partitions.
    pub(crate) calls: &'a mut PartitionRpc,
    pub(crate) transaction_writes: &'a mut TransactionWrites,
    pub(crate) refused_producers: &'a mut RefusedProducers,
    pub(crate) metadata: &'a mut Metadata,
    pub(crate) quotas: &'a mut Quotas,
    pub(crate) clients: &'a mut Clients,
    /// `None` if ACLs are not enforced.
    pub(crate) authorizer: Option<&'a Authorizer>,
    pub(crate) audit: &'a AuditLog,
    pub(crate) loggers: &'a Arc<Loggers>,
    pub(crate) config: &'a BrokerConfig,
    /// Reusable buffer for encoding responses.
    pub(crate) response_memory: &'a mut FrameBuffer,
    /// Output for the reactor.
    pub(crate) actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// Borrows the part of the state that the coordinators use.
    #[inline]
    pub(crate) fn for_coordinator(&mut self) -> corelog_coordinator::context::Context<'_> {
        corelog_coordinator::context::Context {
            now: self.now,
            topology: self.topology,
            partitions: self.partitions.reborrow(),
            calls: self.calls,
            metadata: self.metadata,
            authorizer: self.authorizer.map(|authorizer| authorizer as _),
            config: self.config,
            actions: self.actions,
        }
    }

    /// Returns 1/`divisor` of this shard's memory, in bytes.
    #[inline]
    pub(crate) fn memory_part(&self, divisor: u64) -> usize {
        self.config.memory.shard_part(divisor, self.topology.shard_count)
    }

    /// Returns the shard of this node that owns a partition.
    #[inline]
    pub(crate) fn owner(&self, topic: &TopicImage, partition: &PartitionAssignment) -> ShardId {
        self.topology.owner(BrokerId(self.config.node_id), topic.id(), partition)
    }

    /// Returns whether this shard owns a partition, or would own it if it existed.
    #[inline]
    pub(crate) fn owns(&self, topic: &TopicImage, index: i32) -> bool {
        if self.topology.shard_count == 1 {
            return true;
        }
        match topic.partition(PartitionIndex(index)) {
            Some(partition) => self.owner(topic, partition) == self.topology.shard_id,
            None => self.topology.initially_owns(topic.id(), index),
        }
    }

    /// Borrows the replicas together with the state that they operate on.
    #[inline]
    pub(crate) fn replication(&mut self) -> (&mut Replicas, ReplicaContext<'_>) {
        self.partitions.replication(self.now, self.topology, self.metadata, self.config, self.actions)
    }

    /// Borrows the calls together with the state that routes them.
    pub(crate) fn call_routing(&mut self) -> (&mut PartitionRpc, ReplicaContext<'_>) {
        let (_, cx) = self.partitions.replication(self.now, self.topology, self.metadata, self.config, self.actions);
        (self.calls, cx)
    }

    /// Checks an operation, and records a denial in the audit log. Handlers use `RequestContext::authorize`.
    ///
    /// # Errors
    /// The authorization error of the resource's type.
    #[inline]
    pub(crate) fn authorize(
        &self,
        session: &Session,
        api: ApiKey,
        operation: AclOperation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorCode> {
        if self.is_allowed(session, operation, resource) {
            return Ok(());
        }
        self.audit(session, AuditEvent::Denied { api, operation, resource });
        Err(resource.error())
    }

    /// Checks an operation without recording a denial.
    #[inline]
    pub(crate) fn is_allowed(&self, session: &Session, operation: AclOperation, resource: Resource<'_>) -> bool {
        self.allowed(session, resource).contains(operation)
    }

    /// Returns the authorized operations field of a response (KIP-430). For the cluster it requires Describe.
    pub(crate) fn authorized_operations(&self, session: &Session, resource: Resource<'_>) -> i32 {
        let allowed = self.allowed(session, resource);
        let is_hidden = resource == Resource::Cluster && !allowed.contains(AclOperation::Describe);
        if is_hidden { 0 } else { allowed.bit_field(resource.parts().0) }
    }

    #[inline]
    fn allowed(&self, session: &Session, resource: Resource<'_>) -> Operations {
        match self.authorizer {
            Some(authorizer) => authorizer.allowed(self.metadata.image().acls(), session, resource),
            None => Operations::ALL,
        }
    }

    /// Records an event in the audit log.
    pub(crate) fn audit(&self, session: &Session, event: AuditEvent<'_>) {
        self.audit.record(self.now.monotonic, &self.config.listeners.get(session.listener).name, session, event);
    }

    /// Emits a line to the broker's log.
    pub(crate) fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }
}
