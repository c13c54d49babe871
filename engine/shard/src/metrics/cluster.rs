//! Metrics of the whole cluster. Only the active controller reports them, so that sums over the nodes are correct.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_replication::metadata::{BrokerImage, MetadataImage};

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
    pub(crate) fn of(image: &MetadataImage) -> Self {
        let address = |broker: &BrokerImage| {
            let endpoint = broker.endpoints.first().filter(|_| !broker.is_fenced)?;
            let (open, close) = if endpoint.host.contains(':') { ("[", "]") } else { ("", "") };
            Some((broker.id.0, format!("{open}{}{close}:{}", endpoint.host, endpoint.port)))
        };
        let mut stats = Self { brokers: image.brokers().values().filter_map(address).collect(), ..Self::default() };
        for (position, topic) in image.topics().enumerate() {
            let is_listed = position < ENTRIES_MAX;
            stats.topics.extend(is_listed.then(|| (topic.name().into(), topic.partitions().len() as u64)));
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
