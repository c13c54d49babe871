//! Broker registrations and cluster members.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation};
use crate::image::check_key;
use crate::record::{BrokerEndpoint, MetadataRecord};
use crate::replay::ApplyError;

/// A broker registration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerImage {
    /// The broker.
    pub id: BrokerId,
    /// The latest incarnation.
    pub incarnation: Incarnation,
    /// One endpoint per listener.
    pub endpoints: Vec<BrokerEndpoint>,
    /// The id of the data directory.
    pub directory_id: DirectoryId,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// The number of shards. At least 1 in an image.
    pub shard_count: u32,
    /// The offset of the entry that registered this incarnation.
    pub epoch: BrokerEpoch,
    /// Whether the broker is excluded from leadership, ISRs and Metadata responses.
    pub is_fenced: bool,
}

impl BrokerImage {
    /// Returns the endpoint of the listener with this name.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&BrokerEndpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.listener == listener)
    }

    /// Returns the record that registers this broker. Ignores `epoch` and `is_fenced`.
    #[must_use]
    pub fn registration(&self, previous: PreviousShutdown) -> MetadataRecord {
        let Self { id, incarnation, endpoints, directory_id, rack, shard_count, .. } = self.clone();
        MetadataRecord::RegisterBroker {
            broker_id: id,
            incarnation,
            endpoints,
            directory_id,
            rack,
            shard_count,
            previous,
        }
    }

    pub(crate) fn check(&self) -> Result<(), ApplyError> {
        if self.id.0 < 0 {
            return Err(ApplyError::Malformed("a broker id is negative"));
        }
        if self.shard_count == 0 || u16::try_from(self.shard_count - 1).is_err() {
            return Err(ApplyError::Malformed("a shard count is out of range"));
        }
        let names: BTreeSet<_> = self.endpoints.iter().map(|endpoint| &endpoint.listener).collect();
        if names.is_empty() || names.len() != self.endpoints.len() {
            return Err(ApplyError::Malformed("a broker has no listeners or duplicate listener names"));
        }
        self.endpoints.iter().try_for_each(|endpoint| check_key(&endpoint.listener).and(check_key(&endpoint.host)))
    }
}

/// How a registering broker's previous process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreviousShutdown {
    /// Every appended record was synced.
    Clean,
    /// Records that were not synced may be lost.
    Crash {
        /// Whether topics without a durability override were synced before they were acknowledged.
        is_default_durable: bool,
    },
    /// Synced records may be lost too.
    DataLoss,
}

/// A member of the cluster: a broker, a controller or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeImage {
    /// The node id.
    pub id: BrokerId,
    /// The id of the data directory.
    pub directory_id: DirectoryId,
    /// The advertised host of the peer listener.
    pub peer_host: String,
    /// The advertised port of the peer listener.
    pub peer_port: u16,
    /// Whether the node has the controller role.
    pub is_controller: bool,
    /// Whether an operator removed the node from the voters, which prevents its automatic promotion.
    pub is_voter_excluded: bool,
    /// The highest peer protocol version that the node supports.
    pub peer_version: u16,
}

impl NodeImage {
    pub(crate) fn check(&self) -> Result<(), ApplyError> {
        if self.id.0 < 0 {
            return Err(ApplyError::Malformed("a node id is negative"));
        }
        check_key(&self.peer_host)
    }
}
