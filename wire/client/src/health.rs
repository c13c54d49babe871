//! The health of partitions and brokers, for the command line and the console.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicRequest,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;

use crate::admin::{self, BrokerDescription, PartitionDescription, Resource};
use crate::call::Call;
use crate::connection::Response;

const DEMOTIONS_KEY: &str = "corelog.demoted";
const MIN_ISR_KEY: &str = "min.insync.replicas";

/// The tolerated difference between the clocks of brokers.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// The state of a partition, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionState {
    /// All replicas are in sync.
    InSync,
    /// A replica is out of sync, and writes succeed.
    UnderReplicated,
    /// So many replicas are out of sync that writes with `acks=all` fail.
    UnderMinIsr,
    /// There is no leader.
    Offline,
}

impl PartitionDescription {
    /// Returns the state. As in Kafka, the minimum ISR is capped at the replication factor, and replicas that a
    /// reassignment is adding do not count as missing.
    pub fn state(&self) -> PartitionState {
        let replication_factor = self.replicas.len().saturating_sub(self.adding);
        if self.leader.is_none() {
            PartitionState::Offline
        } else if self.isr.len() >= replication_factor {
            PartitionState::InSync
        } else if self.min_isr.is_some_and(|min_isr| self.isr.len() < min_isr) {
            PartitionState::UnderMinIsr
        } else {
            PartitionState::UnderReplicated
        }
    }
}

/// The racks of the registered brokers.
pub struct Racks<'a> {
    by_broker: BTreeMap<i32, &'a str>,
    count: usize,
}

impl<'a> Racks<'a> {
    /// Collects the racks of those `brokers` that have one.
    pub fn new(brokers: impl IntoIterator<Item = &'a BrokerDescription>) -> Self {
        let by_broker: BTreeMap<_, _> =
            brokers.into_iter().filter_map(|it| Some((it.id, it.rack.as_deref()?))).collect();
        let count = by_broker.values().collect::<BTreeSet<_>>().len();
        Self { by_broker, count }
    }

    /// Returns whether two replicas share a rack although another rack has none. A partition that is moving does not count.
    pub fn is_needlessly_shared(&self, partition: &PartitionDescription) -> bool {
        let racks = partition.replicas.iter().filter_map(|id| self.by_broker.get(id));
        let distinct: BTreeSet<_> = racks.clone().collect();
        partition.adding == 0 && distinct.len() < racks.count().min(self.count)
    }
}

/// A broker whose clock is far from the median.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockSkew {
    /// The broker id.
    pub broker: i32,
    /// Negative if the clock is behind.
    pub ahead_ms: i64,
}

impl ClockSkew {
    /// Compares the brokers' `clocks`, which were read since `started`. The time `now` only decides between two medians.
    pub fn find(clocks: &BTreeMap<i32, i64>, started: SystemTime, now: SystemTime) -> Vec<Self> {
        let mut sorted: Vec<i64> = clocks.values().copied().collect();
        sorted.sort_unstable();
        if sorted.is_empty() {
            return Vec::new();
        }

        let now_ms = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let lower = sorted[(sorted.len() - 1) / 2];
        let upper = sorted[sorted.len() / 2];
        let median = std::cmp::min_by_key(lower, upper, |ms| ms.abs_diff(now_ms));

        let tolerance = CLOCK_SKEW_MAX + now.duration_since(started).unwrap_or_default();
        let skews = clocks.iter().map(|(id, ms)| Self { broker: *id, ahead_ms: ms.saturating_sub(median) });
        skews.filter(|skew| Duration::from_millis(skew.ahead_ms.unsigned_abs()) > tolerance).collect()
    }
}

impl std::fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let minutes = (self.ahead_ms.unsigned_abs() + 30_000) / 60_000;
        let (amount, unit) = match minutes {
            ..120 => (minutes, "min"),
            120..2_880 => (minutes / 60, "hours"),
            2_880.. => (minutes / 1_440, "days"),
        };
        let direction = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        write!(f, "clock of node {} is {amount} {unit} {direction} the others", self.broker)
    }
}

/// The replicas that may become the leader of a partition (KIP-966).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidates {
    /// The ISR and the ELR, which have every committed record.
    pub eligible: Vec<i32>,
    /// The last known ELR.
    pub last_known: Vec<i32>,
}

/// Builds a DescribeTopicPartitions request for one partition.
pub fn describe_candidates(topic: String, partition: i32) -> Call {
    Call::new(ApiKey::DescribeTopicPartitions, move |header| {
        let topics = [TopicRequest { name: &topic }];
        let cursor = Some(Cursor { topic_name: &topic, partition_index: partition });
        let request = DescribeTopicPartitionsRequest { topics: (&topics).into(), response_partition_limit: 1, cursor };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`describe_candidates`], unless it lacks the partition.
pub fn decode_candidates(response: &Response) -> Result<Option<Candidates>, DecodeError> {
    let response: DescribeTopicPartitionsResponse<'_> = response.decode()?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    Ok(partition.map(|it| Candidates {
        eligible: it.isr_nodes.iter().chain(it.eligible_leader_replicas.into_iter().flatten()).collect(),
        last_known: it.last_known_elr.into_iter().flatten().collect(),
    }))
}

/// Builds a DescribeConfigs request for the `min.insync.replicas` of topics.
pub fn describe_min_isr(topics: impl IntoIterator<Item = String>) -> Call {
    let resources = topics.into_iter().map(|name| Resource { kind: TOPIC_RESOURCE, name });
    admin::describe_configs(resources.collect(), Some(vec![MIN_ISR_KEY.to_owned()]), false)
}

/// Requests the brokers that Corelog's controller has demoted. Other brokers respond with none.
pub fn describe_demotions() -> Call {
    let cluster = Resource { kind: BROKER_RESOURCE, name: String::new() };
    admin::describe_configs(vec![cluster], Some(vec![DEMOTIONS_KEY.to_owned()]), false)
}

/// Decodes the response to [`describe_demotions`] into the reason for each broker. It is empty without `DescribeConfigs` on the
/// cluster.
pub fn decode_demotions(response: &Response) -> Result<BTreeMap<i32, String>, DecodeError> {
    let mut found = BTreeMap::new();
    for setting in admin::decode_describe_configs(response)?.into_iter().flat_map(|(_, settings)| settings).flatten() {
        let broker = setting.name.strip_prefix(DEMOTIONS_KEY).and_then(|rest| rest.strip_prefix('.')?.parse().ok());
        if let (Some(broker), Some(reason)) = (broker, setting.value) {
            found.insert(broker, reason);
        }
    }
    Ok(found)
}

/// Decodes the response to [`describe_min_isr`]. Omits topics that are deleted or whose configs the client may not describe.
pub fn decode_min_isr(response: &Response) -> Result<BTreeMap<String, usize>, DecodeError> {
    let mut found = BTreeMap::new();
    for (resource, settings) in admin::decode_describe_configs(response)? {
        let setting = settings.into_iter().flatten().find(|setting| setting.name == MIN_ISR_KEY);
        if let Some(min_isr) = setting.and_then(|setting| setting.value?.parse().ok()) {
            found.insert(resource.name, min_isr);
        }
    }
    Ok(found)
}
