//! Simulation statistics: coverage counters and the run hash.

use std::collections::BTreeMap;
use std::fmt;

use corelog_base::io::Mark;
use corelog_base::metrics::ServerStats;
use corelog_shard::recovery::RecoveryEvent;
use serde_json::{Value, json};

use super::plan::Fault;

/// Counter label for an interrupted recovery.
pub(super) const RECOVERY_POWER_CUT: &str = "fault: power cut during recovery";

/// Returns the label and length of each backpressure queue.
pub(super) fn queues(stats: &ServerStats) -> [(&'static str, u64); 3] {
    [
        ("backpressure: produce waiting for log capacity", stats.blocked_produce_requests),
        ("backpressure: fetch waiting for memory", stats.fetches_waiting_for_memory),
        ("backpressure: response waiting for a slow client", stats.send_blocked_connections),
    ]
}

/// Counter label for a connection paused by a quota or the in-flight request limit.
pub(super) const INPUT_PAUSED: &str = "backpressure: connection paused";

/// Counter label for a zero-copy send to a follower.
pub(super) const FOLLOWER_SPLICED: &str = "replication: file range sent";

/// Counter label for a connection that moved to another shard.
pub(super) const CONNECTION_MOVED: &str = "connection moved";

/// Counter label for a corrupt file that the scrubber has reported.
pub(super) const CORRUPTION_FOUND: &str = "scrub: corruption found";

/// Returns the counter label of a mark.
pub fn mark_label(mark: Mark) -> &'static str {
    match mark {
        Mark::DivergedLogTruncated => "replication: diverged log truncated",
        Mark::LogReset => "replication: log reset",
        Mark::LaggingFollowerRemoved => "replication: lagging follower removed",
        Mark::CorruptReplicaRepaired => "replication: corrupt replica repaired",
        Mark::MetadataSnapshotLoaded => "replication: metadata snapshot loaded",
        Mark::TransactionTimedOut => "transaction: timed out",
        Mark::TransactionIndexRebuilt => "transaction: index rebuilt",
        Mark::JournalFileRetired => "journal: file retired",
        Mark::WriteBackDeferred => "backlog: write-back deferred",
        Mark::BacklogRead => "backlog: read",
        Mark::BacklogWritten => "backlog: written",
        Mark::ReplicaMoved => "log directories: replica moved",
        Mark::FollowerAtProducerLimit => "producers: only the follower is full",
        Mark::MarkerStatesEvicted => "producers: states of markers evicted",
        Mark::MoveReadRepeated => "log directories: read repeated",
        Mark::PurgedPartitionTakenOver => "tiering: purged partition taken over",
        Mark::LogTakenOver => "shards: log taken over",
        Mark::SlowBrokerDemoted => "demotion: slow broker",
        Mark::UnreachableBrokerDemoted => "demotion: broken link",
        Mark::BrokerRestored => "demotion: broker restored",
        Mark::BalancerMove => "balancer: replica moved",
    }
}

/// From this many random plans, every fault and rare path must have occurred.
const FULL_COVERAGE_SEEDS: u64 = 200;

/// From this many random cluster plans, the frequent ones must have occurred. CI runs this many.
pub const CLUSTER_COVERAGE_SEEDS: u64 = 30;

/// The marks that cluster plans must reach, each with the number of seeds from which it is required.
const CLUSTER_MARKS: [(Mark, u64); 13] = [
    (Mark::LogTakenOver, CLUSTER_COVERAGE_SEEDS),
    (Mark::SlowBrokerDemoted, CLUSTER_COVERAGE_SEEDS),
    (Mark::BrokerRestored, CLUSTER_COVERAGE_SEEDS),
    (Mark::UnreachableBrokerDemoted, FULL_COVERAGE_SEEDS),
    (Mark::BalancerMove, FULL_COVERAGE_SEEDS),
    (Mark::WriteBackDeferred, CLUSTER_COVERAGE_SEEDS),
    (Mark::BacklogRead, CLUSTER_COVERAGE_SEEDS),
    (Mark::BacklogWritten, CLUSTER_COVERAGE_SEEDS),
    (Mark::DivergedLogTruncated, CLUSTER_COVERAGE_SEEDS),
    (Mark::LaggingFollowerRemoved, CLUSTER_COVERAGE_SEEDS),
    (Mark::LogReset, FULL_COVERAGE_SEEDS),
    (Mark::CorruptReplicaRepaired, FULL_COVERAGE_SEEDS),
    (Mark::MetadataSnapshotLoaded, CLUSTER_COVERAGE_SEEDS),
];

/// Statistics of one or more runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Simulated time in microseconds.
    pub simulated_us: u64,
    /// Events processed.
    pub events: u64,
    /// Requests received by the broker.
    pub requests: u64,
    /// Disk operation chains completed.
    pub disk_chains: u64,
    /// Counts of faults and broker reactions, by label.
    pub counters: BTreeMap<String, u64>,
    /// Order-sensitive hash of all events.
    pub hash: u64,
}

impl Report {
    /// Counts and hashes an event.
    pub(super) fn record_event(&mut self, at: u64, event_hash: u64) {
        self.events += 1;
        self.mix(at ^ event_hash.rotate_left(32));
    }

    /// Records the end time of the run.
    pub(super) fn end(&mut self, at: u64) {
        self.simulated_us = at;
    }

    /// Mixes `number` into the hash.
    pub(super) fn mix(&mut self, number: u64) {
        self.hash = (self.hash.rotate_left(5) ^ number).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    pub(super) fn increment(&mut self, label: &str) {
        self.count(label, 1);
    }

    /// Adds `times` to a counter.
    pub(super) fn count(&mut self, label: &str, times: u64) {
        match self.counters.get_mut(label) {
            Some(count) => *count += times,
            None => drop(self.counters.insert(label.to_owned(), times)),
        }
    }

    /// Merges another report. The hash depends on the merge order.
    pub fn add(&mut self, other: &Self) {
        self.simulated_us += other.simulated_us;
        self.events += other.events;
        self.requests += other.requests;
        self.disk_chains += other.disk_chains;
        for (label, count) in &other.counters {
            *self.counters.entry(label.clone()).or_default() += count;
        }
        self.mix(other.hash);
    }

    /// Returns the coverage gaps: the labels that must occur in `seeds` random plans, and did not.
    pub fn missing(&self, is_cluster: bool, seeds: u64) -> Vec<String> {
        let mut required = if is_cluster { required_of_cluster(seeds) } else { required_of_node(seeds) };
        required.retain(|label| !self.counters.contains_key(label));
        required
    }

    /// Serializes the report for the parent process.
    pub fn to_json(&self) -> Value {
        json!({
            "simulated_us": self.simulated_us,
            "events": self.events,
            "requests": self.requests,
            "disk_chains": self.disk_chains,
            "hash": self.hash,
            "seen": self.counters,
        })
    }

    /// Parses the output of [`Self::to_json`]. Missing fields are zero.
    pub fn from_json(value: &Value) -> Self {
        let number = |name: &str| value[name].as_u64().unwrap_or(0);
        let counters = value["seen"].as_object().into_iter().flatten();
        Self {
            simulated_us: number("simulated_us"),
            events: number("events"),
            requests: number("requests"),
            disk_chains: number("disk_chains"),
            hash: number("hash"),
            counters: counters.map(|(label, count)| (label.clone(), count.as_u64().unwrap_or(0))).collect(),
        }
    }
}

/// Returns the faults and replication paths that `seeds` cluster plans must reach.
fn required_of_cluster(seeds: u64) -> Vec<String> {
    let mut labels = Vec::new();
    for (mark, seeds_min) in CLUSTER_MARKS {
        if seeds >= seeds_min {
            labels.push(mark_label(mark));
        }
    }
    if seeds >= FULL_COVERAGE_SEEDS {
        labels.extend(Fault::KINDS.into_iter().filter(|label| label.starts_with("fault")));
        labels.extend([CORRUPTION_FOUND, FOLLOWER_SPLICED]);
    }

    let mut labels: Vec<_> = labels.into_iter().map(str::to_owned).collect();
    if seeds >= CLUSTER_COVERAGE_SEEDS {
        labels.push(format!("recovery: {}", RecoveryEvent::Backlog));
    }
    labels
}

/// Returns the faults, backpressure states and recovery events that `seeds` single-node plans must reach.
fn required_of_node(seeds: u64) -> Vec<String> {
    if seeds < FULL_COVERAGE_SEEDS {
        return Vec::new();
    }
    let mut labels = Fault::KINDS[..Fault::SINGLE_NODE_KINDS].to_vec();
    labels.extend([RECOVERY_POWER_CUT, INPUT_PAUSED, CONNECTION_MOVED]);
    labels
        .extend([Mark::WriteBackDeferred, Mark::BacklogRead, Mark::BacklogWritten, Mark::LogTakenOver].map(mark_label));
    labels.extend(queues(&ServerStats::default()).map(|(label, _)| label));

    let recovery_events = RecoveryEvent::ALL.iter().map(|event| format!("recovery: {event}"));
    labels.into_iter().map(str::to_owned).chain(recovery_events).collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, count) in &self.counters {
            writeln!(f, "{count:>12}  {label}")?;
        }
        Ok(())
    }
}
