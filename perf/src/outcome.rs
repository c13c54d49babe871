//! Benchmark result format: one JSON document per run, the input of all tables and charts.
//!
//! Histograms are stored in full, so any percentile can be computed later. A gigabyte is 10^9 bytes of keys and values.
//! New fields need a default so that older files stay readable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// [`Outcome::durability`] of a run without acknowledgements; [`Outcome::input`] then counts sent records.
pub const NEVER: &str = "never";

/// [`Outcome::workload`] of a suite's step that is not a load, such as a restart.
pub const STEP: &str = "step";

/// Result of one workload run against one broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// Display name, unique within a report.
    pub name: String,
    /// The workload: `produce`, `consume`, ...
    pub workload: String,
    /// Broker name and, if known, version.
    pub broker: String,
    /// `io_uring` or `epoll`. For a broker it is known only with `--broker-pid`, and otherwise empty.
    pub io_backend: String,
    /// Guarantee of an acknowledgement: `on stable storage`, `written`, `in memory`, [`NEVER`], or empty if unknown.
    pub durability: String,
    /// Start time in Unix milliseconds.
    pub started_ms: i64,
    /// Machine that ran the load generator.
    pub machine: Machine,
    /// Workload options by flag name.
    pub options: BTreeMap<String, String>,
    /// Reason for ending early, if any. The results are then partial.
    pub interrupted: Option<String>,
    /// Sentences that qualify the result, such as that the load generator was the limit.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub warnings: BTreeSet<String>,
    /// Measured duration, excluding warm-up.
    pub seconds: f64,
    /// Acknowledged records.
    pub input: Traffic,
    /// Consumed records.
    pub output: Traffic,
    /// Latency histograms: `ack`, `end to end`, ...
    pub latencies: Vec<Latency>,
    /// Per-interval statistics.
    pub timeline: Vec<Interval>,
    /// Broker resource usage, if its pid was given.
    pub cost: Option<Cost>,
    /// Workload-specific metrics by name and unit, e.g. `KB per idle connection`.
    pub metrics: BTreeMap<String, f64>,
    /// The trials of a search for the highest sustainable rate, in the order in which they ran.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Trial>,
    /// Set if this is the result of one of several processes that ran a workload together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
}

/// A measurement at one offered rate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trial {
    /// Scheduled records per second.
    pub offered: u64,
    /// Acknowledged records per second.
    pub achieved: f64,
    /// p50, p99, p99.9 and maximum by latency name, in nanoseconds.
    pub latencies: BTreeMap<String, [u64; 4]>,
    /// Whether producers and consumers kept up, within the latency limit if there is one.
    pub is_sustained: bool,
}

/// Identifies one process of a distributed run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    /// From 0 to `count - 1`.
    pub index: u32,
    /// The number of processes.
    pub count: u32,
    /// The common start time in Unix milliseconds, which also identifies the run.
    pub start_ms: i64,
}

/// Hardware and kernel description.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// CPU model.
    pub processor: String,
    /// Number of logical CPUs.
    pub cores: u32,
    /// Bytes of memory.
    pub memory: u64,
    /// The kernel's release.
    pub kernel: String,
}

/// Traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Number of records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

/// Named latency histogram.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// Measured operation.
    pub name: String,
    /// Nanoseconds, as HdrHistogram's compressed V2 encoding in base64.
    pub histogram: String,
}

/// Statistics of one reporting interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Interval {
    /// End time, in seconds since the measurement started.
    pub until: f64,
    /// Records acknowledged.
    pub records_in: u64,
    /// Records consumed.
    pub records_out: u64,
    /// p50, p99, p99.9 and maximum by latency name, in nanoseconds.
    pub latencies: BTreeMap<String, [u64; 4]>,
    /// Acknowledged records that the consumers had not received at the end of the interval, summed over the subscriptions.
    #[serde(skip_serializing_if = "is_zero")]
    pub backlog: u64,
    /// Disturbances that the clients noticed, such as `leader change to broker 2`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub events: BTreeSet<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Interval {
    /// Adds a concurrent or the following interval. Percentiles cannot be added, so each becomes the higher of the two, which is an
    /// upper bound. So does the backlog.
    pub(crate) fn add(&mut self, other: &Self) {
        self.until = self.until.max(other.until);
        self.records_in += other.records_in;
        self.records_out += other.records_out;
        self.backlog = self.backlog.max(other.backlog);
        self.events.extend(other.events.iter().cloned());

        for (name, percentiles) in &other.latencies {
            let known = self.latencies.entry(name.clone()).or_default();
            for (known, value) in known.iter_mut().zip(percentiles) {
                *known = (*known).max(*value);
            }
        }
    }
}

/// Broker resource usage during the measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cost {
    /// CPU seconds of the broker process.
    pub cpu_process: f64,
    /// CPU seconds of the machine minus the load generator; includes kernel workers.
    pub cpu_machine: f64,
    /// Peak resident memory since the process started, in bytes.
    pub resident_peak: u64,
    /// Resident memory at the end, in bytes.
    pub resident: u64,
    /// Voluntary and involuntary context switches.
    pub context_switches: u64,
    /// Read and write system calls, if available.
    pub io_calls: Option<u64>,
}

impl Cost {
    /// Adds the usage of another period. The final resident memory stays that of `self`.
    pub(crate) fn add(&mut self, other: &Self) {
        self.cpu_process += other.cpu_process;
        self.cpu_machine += other.cpu_machine;
        self.resident_peak = self.resident_peak.max(other.resident_peak);
        self.context_switches += other.context_switches;
        self.io_calls = self.io_calls.zip(other.io_calls).map(|(calls, more)| calls + more);
    }
}

impl Outcome {
    /// Traffic used to normalize costs: the input, or the output if nothing was produced.
    pub fn traffic(&self) -> Traffic {
        if self.input.records > 0 { self.input } else { self.output }
    }

    pub(crate) fn set_metric(&mut self, name: &str, value: f64) {
        self.metrics.insert(name.to_owned(), value);
    }
}
