//! Requests to the active controller, and its description of the quorum.
//!
//! These types are archived into peer messages, so any change to them needs a new peer protocol version.

use alloc::string::String;
use alloc::vec::Vec;

use rkyv::{Archive, Deserialize, Serialize};

/// A request to the active controller. Part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Operation {
    /// Appends an encoded batch of records.
    Propose(Vec<u8>),
    /// Completes once this node has applied everything that was acknowledged before, through any broker.
    Barrier,
    /// Fetches a [`QuorumStatus`].
    DescribeQuorum,
    /// Promotes a learner (KIP-853).
    AddVoter {
        /// The node id.
        node: i32,
        /// Must be the node's registered data directory.
        directory_id: [u8; 16],
    },
    /// Demotes a voter and excludes it from automatic promotion.
    RemoveVoter {
        /// The node id.
        node: i32,
        /// Must be the node's registered data directory.
        directory_id: [u8; 16],
    },
    /// Takes the controller role from a node. Unless it is also a broker, it then leaves the cluster.
    UnregisterController {
        /// The node id.
        node: i32,
    },
}

impl Operation {
    /// Returns the approximate memory held while the request is in flight.
    pub(super) fn weight(&self) -> usize {
        const OVERHEAD: usize = 128;
        match self {
            Self::Propose(batch) => OVERHEAD + batch.len(),
            _ => OVERHEAD,
        }
    }
}

/// The quorum as seen by its leader. Part of the peer protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QuorumStatus {
    /// The leader's node id.
    pub leader: i32,
    /// The Raft term, which Kafka calls the leader epoch.
    pub term: u64,
    /// The last offset that the leader has applied.
    pub committed: u64,
    /// The voters and learners.
    pub members: Vec<MemberStatus>,
}

/// One member in a [`QuorumStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node id.
    pub node: i32,
    /// Its registered data directory, or zeros.
    pub directory_id: [u8; 16],
    /// False for a learner, which Kafka calls an observer.
    pub is_voter: bool,
    /// The last offset in its log.
    pub replicated: u64,
    /// Unix time of its last heartbeat, or -1.
    pub last_seen_ms: i64,
    /// Unix time of its last heartbeat with a complete log, or -1.
    pub last_caught_up_ms: i64,
    /// Host and port of its peer listener.
    pub endpoint: Option<(String, u16)>,
}
