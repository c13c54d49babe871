//! The shard state that the coordinators borrow while processing an event.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, GroupConfig};
use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Now, Session, ShardTopology};
use corelog_control::metadata::Metadata;
use corelog_metadata::{Acls, ConfigResource};
use corelog_partition::Partitions;
use corelog_partition::rpc::PartitionRpc;

/// Decides which topics a subscription by regular expression may match (KIP-848).
pub trait TopicAuthorizer {
    /// Returns a number that changes with the ACLs.
    fn version(&self) -> u64;

    /// Returns whether the client may describe the topic.
    fn may_describe(&self, acls: &Acls, session: &Session, topic: &str) -> bool;
}

/// Shard state borrowed for the duration of one call to a coordinator.
pub struct Context<'a> {
    /// The time of the event.
    pub now: Now,
    /// The shard's position in its node.
    pub topology: ShardTopology,
    /// The shard's partitions.
    pub partitions: Partitions<'a>,
    /// Calls to the leaders of other partitions.
    pub calls: &'a mut PartitionRpc,
    /// The shard's view of the cluster metadata.
    pub metadata: &'a Metadata,
    /// `None` if ACLs are not enforced.
    pub authorizer: Option<&'a dyn TopicAuthorizer>,
    /// The broker's effective configuration.
    pub config: &'a BrokerConfig,
    /// Output for the reactor.
    pub actions: &'a mut Vec<Action>,
}

impl<'a> Context<'a> {
    /// Returns a group's effective configuration. Parses its overrides, so keep the result off per-record paths.
    pub fn group_config(&self, group: &str) -> Cow<'a, GroupConfig> {
        let configs = self.metadata.image().resource_configs();
        // The lookup allocates its key, and most clusters have no overrides.
        let overrides = if configs.is_empty() { None } else { configs.get(&ConfigResource::Group(group.into())) };
        match overrides {
            Some(overrides) => Cow::Owned(GroupConfig::with_overrides(self.config, overrides)),
            None => Cow::Borrowed(&self.config.groups.defaults),
        }
    }

    /// Returns whether the client may describe the topic.
    pub(crate) fn may_describe_topic(&self, session: &Session, topic: &str) -> bool {
        self.authorizer.is_none_or(|authorizer| authorizer.may_describe(self.metadata.image().acls(), session, topic))
    }

    /// Returns 1/`divisor` of this shard's memory, in bytes.
    pub(crate) fn memory_part(&self, divisor: u64) -> usize {
        self.config.memory.shard_part(divisor, self.topology.shard_count)
    }

    /// Emits a line to the broker's log.
    pub fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }
}
