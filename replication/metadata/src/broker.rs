//! Broker registrations and cluster members.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::{DecodeError, EncodeError, Field, encoded};
use crate::error::{ApplyError, check_key};
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation};

encoded! {
    /// The advertised address of one listener of a broker (KIP-103).
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct BrokerEndpoint {
        /// The listener name.
        pub listener: String,
        /// The advertised host.
        pub host: String,
        /// The advertised port.
        pub port: u16,
    }
}

impl BrokerEndpoint {
    const DEFAULT_LISTENER: &str = "PLAINTEXT";

    /// Returns an endpoint of the default listener, `PLAINTEXT`.
    #[must_use]
    pub fn plaintext(host: impl Into<String>, port: u16) -> Self {
        Self { listener: Self::DEFAULT_LISTENER.into(), host: host.into(), port }
    }
}

encoded! {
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
}

impl BrokerImage {
    /// Returns the endpoint of the listener with this name.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&BrokerEndpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.listener == listener)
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
        for endpoint in &self.endpoints {
            check_key(&endpoint.listener)?;
            check_key(&endpoint.host)?;
        }
        Ok(())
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

impl Field for PreviousShutdown {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let tag = match self {
            Self::Clean => 0,
            Self::Crash { is_default_durable } => 1 + u8::from(*is_default_durable),
            Self::DataLoss => 3,
        };
        tag.write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        match u8::read(input)? {
            0 => Ok(Self::Clean),
            tag @ (1 | 2) => Ok(Self::Crash { is_default_durable: tag == 2 }),
            3 => Ok(Self::DataLoss),
            tag => Err(DecodeError::InvalidFlag(tag)),
        }
    }
}

encoded! {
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
}

impl NodeImage {
    pub(crate) fn check(&self) -> Result<(), ApplyError> {
        if self.id.0 < 0 {
            return Err(ApplyError::Malformed("a node id is negative"));
        }
        check_key(&self.peer_host)
    }
}
