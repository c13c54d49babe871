//! The description of a load: its topics, records and clients.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use corelog_client::client::ClientConfig;
use corelog_client::group_member::GroupConfig;

use super::records::RecordSpec;

/// The clients of one process. The rate and the duration are given to each measurement.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    /// The settings of every client. The producer's delivery timeout also limits the outages that consumers tolerate.
    pub client: ClientConfig,
    /// Producers and consumers refer to these by index.
    pub topics: Vec<TopicSpec>,
    /// The records that producers send.
    pub records: RecordSpec,
    /// The producers of this process.
    pub producers: Vec<ProducerSpec>,
    /// The consumers of this process.
    pub consumers: Vec<ConsumerSpec>,
    /// Whether a measurement waits for lagging consumers as long as they progress, instead of for the grace period.
    pub awaits_consumers: bool,
}

/// An existing topic.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    /// Topic name.
    pub name: Arc<str>,
    /// Number of partitions.
    pub partitions: usize,
}

/// A producer of one topic.
#[derive(Clone, Copy, Debug)]
pub struct ProducerSpec {
    /// Index of the topic.
    pub topic: usize,
    /// Its number among the `total` producers, which take the scheduled records in turn.
    pub number: u64,
    /// The number of producers in all processes of the run.
    pub total: u64,
    /// Limit on its unacknowledged records. Further records wait, which counts as their latency if they are scheduled.
    pub outstanding_max: u64,
    /// It is done after this many records.
    pub records_max: u64,
    /// Whether it sends each record to the next partition, even if that has no leader. Gaps between acknowledgements are then
    /// measured for each partition.
    pub probes_partitions: bool,
}

/// A consumer of one topic.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    /// Index of the topic.
    pub topic: usize,
    /// The records that it reads.
    pub reading: Reading,
    /// Whether its records count towards throughput and latency.
    pub is_measured: bool,
    /// Whether it checks the records. Not for a group member, which may receive records twice.
    pub is_verifying: bool,
}

/// Offset ranges by partition.
pub type Ranges = BTreeMap<i32, Range<i64>>;

/// Read pattern of a consumer.
#[derive(Clone, Debug)]
pub enum Reading {
    /// Follows the partitions that a group assigns to it.
    Group {
        /// The member's settings.
        config: Box<GroupConfig>,
        /// The size of the group, over all processes.
        members: usize,
    },
    /// Follows partitions from these offsets.
    Tail(BTreeMap<i32, i64>),
    /// Reads the ranges again and again.
    Repeat(Ranges),
}

impl Reading {
    pub(super) fn follows_log(&self) -> bool {
        matches!(self, Self::Group { .. } | Self::Tail(_))
    }
}
