//! Simulation statistics: coverage counters and the run hash.

use std::collections::BTreeMap;
use std::fmt;

use corelog_shard::metrics::ServerStats;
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

/// Fragments of broker log lines that show that a run reached a rare path, with their counter labels.
const LOGGED_EVENTS: [(&str, &str); 6] = [
    ("the scrubber found that ", "scrub: corruption found"),
    ("truncating ", "replication: diverged log truncated"),
    (" again from offset ", "replication: log reset"),
    (" from the ISR of ", "replication: lagging follower removed"),
    (" is corrupt: repairing", "replication: corrupt replica repaired"),
    ("loaded a metadata snapshot", "replication: metadata snapshot loaded"),
];

/// Like [`LOGGED_EVENTS`], for paths that only some plans reach.
const OPTIONAL_EVENTS: [(&str, &str); 3] = [
    ("aborting the transaction of ", "transaction: timed out"),
    ("rebuilt topics/", "transaction: index rebuilt"),
    ("cleaned txn-", "transaction: log compacted"),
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

    pub(super) fn count_log_line(&mut self, line: &str) {
        if let Some((_, label)) =
            LOGGED_EVENTS.iter().chain(&OPTIONAL_EVENTS).find(|(fragment, _)| line.contains(fragment))
        {
            self.increment(label);
        }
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

    /// Returns the coverage gaps: faults, backpressure states and recovery events that never occurred.
    pub fn missing(&self, is_cluster: bool) -> Vec<String> {
        if is_cluster {
            let faults = Fault::KINDS.into_iter().filter(|label| label.starts_with("fault"));
            let labels = faults.chain(LOGGED_EVENTS.map(|(_, label)| label)).chain([FOLLOWER_SPLICED]);
            return labels.filter(|label| !self.counters.contains_key(*label)).map(str::to_owned).collect();
        }
        let waits = queues(&ServerStats::default()).map(|(label, _)| label);
        let faults = Fault::KINDS
            .into_iter()
            .take(Fault::SINGLE_NODE_KINDS)
            .chain([RECOVERY_POWER_CUT, INPUT_PAUSED, CONNECTION_MOVED])
            .chain(waits)
            .map(str::to_owned);
        let recovery_events = RecoveryEvent::ALL.iter().map(|event| format!("recovery: {event}"));
        faults.chain(recovery_events).filter(|label| !self.counters.contains_key(label)).collect()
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

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, count) in &self.counters {
            writeln!(f, "{count:>12}  {label}")?;
        }
        Ok(())
    }
}
