//! Metrics of the whole cluster. Only the active controller reports them, so that sums over the nodes are correct.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_metadata::{BrokerImage, MetadataImage};

use crate::types::Micros;

/// Limit on the entries of [`ClusterStats::topics`] and of [`ClusterStats::offline`].
const ENTRIES_MAX: usize = 12_000;

/// The brokers and topics of a cluster, and its partitions that have no leader to report them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStats {
    /// Id and `HOST:PORT` of the first listener of each unfenced broker.
    pub brokers: Vec<(i32, String)>,
    /// Name and partition count of each topic, up to the cardinality limit.
    pub topics: Vec<(String, u64)>,
    /// Index into [`Self::topics`], partition index and replica count of each partition without a leader, likewise.
    pub offline: Vec<(usize, i32, u64)>,
    /// Partitions that their preferred replica does not lead.
    pub imbalanced_partitions: u64,
    /// Id, state and, in a cluster, the time since the last heartbeat of each registered broker.
    pub registrations: Vec<(i32, BrokerState, Option<Micros>)>,
}

/// The state of a registered broker, with the values of KIP-1131.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerState {
    /// Fenced.
    Fenced = 10,
    /// In controlled shutdown, but not yet fenced.
    ControlledShutdown = 20,
    /// Neither fenced nor shutting down.
    Active = 30,
}

/// Counters of elections outside the ISR.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ElectionCounts {
    /// Elections of a replica that may lack committed records.
    pub unclean: u64,
    /// Elections of an eligible leader replica (KIP-966).
    pub from_elr: u64,
}

impl ClusterStats {
    /// Collects the statistics from an image.
    ///
    /// `session` returns whether a broker is shutting down, and the time since its last heartbeat.
    pub fn of(image: &MetadataImage, session: impl Fn(&BrokerImage) -> Option<(bool, Micros)>) -> Self {
        let mut stats = Self::default();
        for broker in image.brokers().values() {
            if !broker.is_fenced
                && let Some(endpoint) = broker.endpoints.first()
            {
                let (open, close) = if endpoint.host.contains(':') { ("[", "]") } else { ("", "") };
                stats.brokers.push((broker.id.0, format!("{open}{}{close}:{}", endpoint.host, endpoint.port)));
            }

            let (is_stopping, silence) = session(broker).unzip();
            let state = if broker.is_fenced {
                BrokerState::Fenced
            } else if is_stopping == Some(true) {
                BrokerState::ControlledShutdown
            } else {
                BrokerState::Active
            };
            stats.registrations.push((broker.id.0, state, silence));
        }

        for (position, topic) in image.topics().enumerate() {
            let is_listed = position < ENTRIES_MAX;
            if is_listed {
                stats.topics.push((topic.name().into(), topic.partitions().len() as u64));
            }
            for partition in topic.partitions() {
                stats.imbalanced_partitions += u64::from(partition.leader != partition.replicas.first().copied());
                if partition.leader.is_none() && is_listed && stats.offline.len() < ENTRIES_MAX {
                    stats.offline.push((position, partition.index.0, partition.replicas.len() as u64));
                }
            }
        }
        stats
    }
}
