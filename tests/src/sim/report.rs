//! What happened in one or many runs: counts, and one number over all of it.

use std::collections::BTreeMap;
use std::fmt;

use corelog_shard::metrics::FrontFigures;
use corelog_shard::recovery::Finding;
use serde_json::{Value, json};

use super::plan::Fault;

/// A fault that is no more than a part of another.
pub(super) const CUT_START: &str = "the power is cut during a start";

/// The queues of a shard that are seldom used, in words, and how many wait in each.
pub(super) fn queues(front: &FrontFigures) -> [(&'static str, u64); 3] {
    [
        ("a producer is seen waiting for room in the log", front.produce_waiting_for_room),
        ("a fetch is seen waiting for memory", front.fetches_waiting_for_memory),
        ("an answer is seen waiting for its client to read", front.connections_waiting_to_be_sent),
    ]
}

/// A quota, or too many requests under way.
pub(super) const HELD_BACK: &str = "a connection is not read from for a while";

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Simulated time in microseconds.
    pub simulated_us: u64,
    /// Things that happened.
    pub events: u64,
    /// Requests that brokers took in.
    pub requests: u64,
    /// Chains of steps that disks completed.
    pub disk_chains: u64,
    /// How often something happened that is worth knowing: faults, and what brokers did about them.
    pub seen: BTreeMap<String, u64>,
    /// Over all that happened, in its order.
    pub hash: u64,
}

impl Report {
    /// Something happened at a moment.
    pub(super) fn note(&mut self, at: u64, what: u64) {
        self.events += 1;
        self.mix(at ^ what.rotate_left(32));
    }

    /// The run is over.
    pub(super) fn end(&mut self, at: u64) {
        self.simulated_us = at;
    }

    /// Makes a number count.
    pub(super) fn mix(&mut self, number: u64) {
        self.hash = (self.hash.rotate_left(5) ^ number).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    /// Counts something.
    pub(super) fn saw(&mut self, what: &str) {
        self.count(what, 1);
    }

    /// Counts something that happened several times.
    pub(super) fn count(&mut self, what: &str, times: u64) {
        match self.seen.get_mut(what) {
            Some(count) => *count += times,
            None => drop(self.seen.insert(what.to_owned(), times)),
        }
    }

    /// Adds another run. The order in which runs are added counts.
    pub fn add(&mut self, other: &Self) {
        self.simulated_us += other.simulated_us;
        self.events += other.events;
        self.requests += other.requests;
        self.disk_chains += other.disk_chains;
        for (what, count) in &other.seen {
            *self.seen.entry(what.clone()).or_default() += count;
        }
        self.mix(other.hash);
    }

    /// What can happen and has not: kinds of faults, waits, and what starts find. Many seeds that lack something show less
    /// than they seem to.
    pub fn missing(&self) -> Vec<String> {
        let waits = queues(&FrontFigures::default()).map(|(words, _)| words);
        let faults = Fault::KINDS.into_iter().chain([CUT_START, HELD_BACK]).chain(waits).map(str::to_owned);
        let findings = Finding::ALL.iter().map(|finding| format!("a start finds {finding}"));
        faults.chain(findings).filter(|what| !self.seen.contains_key(what)).collect()
    }

    /// For another process.
    pub fn to_json(&self) -> Value {
        json!({
            "simulated_us": self.simulated_us,
            "events": self.events,
            "requests": self.requests,
            "disk_chains": self.disk_chains,
            "hash": self.hash,
            "seen": self.seen,
        })
    }

    /// From another process; what is not there is 0.
    pub fn from_json(value: &Value) -> Self {
        let number = |name: &str| value[name].as_u64().unwrap_or(0);
        let seen = value["seen"].as_object().into_iter().flatten();
        Self {
            simulated_us: number("simulated_us"),
            events: number("events"),
            requests: number("requests"),
            disk_chains: number("disk_chains"),
            hash: number("hash"),
            seen: seen.map(|(what, count)| (what.clone(), count.as_u64().unwrap_or(0))).collect(),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in &self.seen {
            writeln!(f, "{count:>12}  {what}")?;
        }
        Ok(())
    }
}
