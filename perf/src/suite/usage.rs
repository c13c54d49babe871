//! Observes a cluster from outside, so that a step can be measured whichever client causes its load.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use procfs::process::Process;

use crate::child::output;
use crate::launcher::volume::DiskUsage;
use crate::launcher::{Cluster, Node};
use crate::outcome::Outcome;
use crate::workload::http_agent;
use crate::workload::options::DEFAULT_TOPIC;
use crate::workload::topic::{describe, offsets_of};
use crate::{Error, Result};

/// CPU seconds of a process.
#[derive(Clone, Copy, Default)]
pub(super) struct CpuTime {
    pub(super) total: f64,
    /// The part of HotSpot's JIT compiler.
    pub(super) compiler: f64,
}

impl CpuTime {
    fn of(pid: u32) -> Result<Self> {
        // The clock ticks in /proc are too coarse for an idle process.
        let total = Duration::from(clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?.now()?).as_secs_f64();

        // The kernel truncates names such as `C2 CompilerThread0`. A thread may exit during the scan.
        let threads = Process::new(pid.cast_signed())?.tasks()?.flatten().filter_map(|thread| thread.stat().ok());
        let ticks: u64 =
            threads.filter(|stat| stat.comm.contains(" CompilerThre")).map(|stat| stat.utime + stat.stime).sum();
        Ok(Self { total, compiler: ticks as f64 / procfs::ticks_per_second() as f64 })
    }

    /// Sums the times by process id since `before`. A process that has exited is not counted.
    pub(super) fn between(before: &BTreeMap<u32, Self>, after: &BTreeMap<u32, Self>) -> Self {
        let mut sum = Self::default();
        for (pid, time) in after {
            let earlier = before.get(pid).copied().unwrap_or_default();
            sum.total += time.total - earlier.total;
            // A JVM ends idle compiler threads.
            sum.compiler += (time.compiler - earlier.compiler).max(0.0);
        }
        sum
    }
}

/// The kernel's counters, which are read without a request to a node.
pub(super) struct Usage {
    pub(super) at: Instant,
    pub(super) nodes: BTreeMap<u32, CpuTime>,
    clients: BTreeMap<u32, CpuTime>,
    resident_bytes_max: u64,
    /// Of each node's volume, or else of its process, for which the kernel counts only bytes.
    disks: Vec<DiskUsage>,
}

impl Usage {
    pub(super) fn take(cluster: &Cluster<'_>, clients: &[u32]) -> Result<Self> {
        let clients = clients.iter().filter_map(|pid| Some((*pid, CpuTime::of(*pid).ok()?))).collect();
        let mut usage =
            Self { at: Instant::now(), nodes: BTreeMap::new(), clients, resident_bytes_max: 0, disks: Vec::new() };
        for node in &cluster.nodes {
            let mut disk = DiskUsage::default();
            if let Some(server) = &node.server {
                let process = Process::new(server.pid().cast_signed())?;
                usage.nodes.insert(server.pid(), CpuTime::of(server.pid())?);
                usage.resident_bytes_max = usage.resident_bytes_max.max(process.status()?.vmrss.unwrap_or(0) * 1024);
                if let Ok(io) = process.io() {
                    disk.bytes_read = io.read_bytes;
                    disk.bytes_written = io.write_bytes;
                }
            }
            usage.disks.push(node.volume.as_ref().map_or(Ok(disk), |volume| volume.usage())?);
        }
        Ok(usage)
    }

    /// Returns the largest increase of a counter on any disk. With three nodes each stores every record, so that is the bottleneck.
    pub(super) fn disk_since(&self, before: &Self, counter: fn(&DiskUsage) -> u64) -> f64 {
        let increases =
            self.disks.iter().zip(&before.disks).map(|(now, then)| counter(now).saturating_sub(counter(then)));
        increases.max().unwrap_or(0) as f64
    }
}

/// The counters that the nodes report.
#[derive(Default)]
pub(super) struct Counters {
    /// The sum of the topic's end offsets.
    pub(super) offsets: u64,
    leader_epochs: i64,
    named: BTreeMap<String, f64>,
    /// The value of `offsets` just before the named counters were read.
    offsets_of_named: u64,
}

impl Counters {
    /// Reads only the counters of the topic, which are 0 if it does not exist.
    pub(super) fn of_topic(driver: &mut Driver) -> Result<Self> {
        let partitions = describe(driver, DEFAULT_TOPIC)?.partitions;
        if partitions.is_empty() {
            return Ok(Self::default());
        }
        let ends = offsets_of(driver, DEFAULT_TOPIC, partitions.len(), Position::End)?;
        let offsets = ends.values().map(|end| end.unsigned_abs()).sum();
        Ok(Self {
            offsets,
            offsets_of_named: offsets,
            leader_epochs: partitions.iter().map(|partition| i64::from(partition.leader_epoch)).sum(),
            named: BTreeMap::new(),
        })
    }

    /// Adds a Corelog node's Prometheus counters that start with the `prefixes`, which are given by label.
    pub(super) fn scrape(&mut self, node: &Node, prefixes: &BTreeMap<String, String>) -> Result<()> {
        let url = format!("http://127.0.0.1:{}/metrics", node.ports.metrics);
        // On a busy machine, a shard may miss the deadline of a scrape.
        for _ in 0..20 {
            let response = http_agent(Duration::from_secs(60)).get(&url).call().map_err(Error::other)?;
            let text = response.into_body().into_with_config().read_to_string().map_err(Error::other)?;
            if values(&text, "corelog_shard_responding").reduce(f64::min) == Some(1.0) {
                for (label, prefix) in prefixes {
                    // A counter with labels appears with its first event.
                    for value in values(&text, prefix) {
                        *self.named.entry(label.clone()).or_default() += value;
                    }
                }
                return Ok(());
            }
        }
        Err(Error::Timeout("not all shards report their metrics".to_owned()))
    }

    /// Adds the instructions that Callgrind has counted in a node since the first call.
    pub(super) fn count_instructions(&mut self, node: &Node, pid: u32) -> Result<()> {
        for request in ["instrumentation on", "dump"] {
            output(Command::new("vgdb").arg(node.vgdb_option()).arg(format!("--pid={pid}")).args(request.split(' ')))?;
        }
        // Each dump has the counts since the previous one.
        for profile in (1..).map_while(|dump| fs::read_to_string(node.dir.join(format!("callgrind.{dump}"))).ok()) {
            *self.named.entry("instructions".to_owned()).or_default() += values(&profile, "totals:").sum::<f64>();
        }
        Ok(())
    }

    pub(super) fn has(&self, label: &str) -> bool {
        self.named.contains_key(label)
    }
}

/// Returns the numbers that end the lines with `prefix`.
fn values(text: &str, prefix: &str) -> impl Iterator<Item = f64> {
    text.lines().filter_map(move |line| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse().ok())
}

/// The observations around one step.
pub(super) struct Observed {
    pub(super) before: Usage,
    pub(super) after: Usage,
    /// After the volumes' dirty pages were written.
    pub(super) synced: Usage,
    /// Before and after the step. `None` unless all nodes ran at both times.
    pub(super) counters: Option<(Counters, Counters)>,
}

impl Observed {
    pub(super) fn seconds(&self) -> f64 {
        (self.after.at - self.before.at).as_secs_f64()
    }

    pub(super) fn appended(&self) -> u64 {
        self.counters.as_ref().map_or(0, |(before, after)| after.offsets.saturating_sub(before.offsets))
    }

    /// Adds the metrics of a step that has moved `records` of `record_bytes` each. `write_limit` is in MB/s, and 0 without one.
    pub(super) fn add_metrics(&self, outcome: &mut Outcome, records: f64, record_bytes: f64, write_limit: f64) {
        let Self { before, after, synced, .. } = self;
        let seconds = self.seconds();
        let cpu = CpuTime::between(&before.nodes, &after.nodes).total;
        let clients = CpuTime::between(&before.clients, &after.clients);
        let amplification =
            synced.disk_since(before, |disk| disk.bytes_written) / (self.appended() as f64 * record_bytes);

        // Kafka acknowledges more than the disk takes while the page cache fills. Records that expire there are never written,
        // but would be with a longer retention.
        let acknowledged = outcome.input.bytes as f64 / 1e6 / outcome.seconds;
        let within_limit = acknowledged.min(write_limit / amplification.max(1.0));

        for (name, value) in [
            ("nodes CPU %", 100.0 * cpu / seconds),
            ("nodes CPU-s/GB", cpu / (records * record_bytes / 1e9)),
            ("nodes CPU us per record", cpu * 1e6 / records),
            ("node memory, MB", after.resident_bytes_max as f64 / 1e6),
            ("background CPU us per record", (clients.total - clients.compiler) * 1e6 / records),
            ("disk read, MB", after.disk_since(before, |disk| disk.bytes_read) / 1e6),
            ("disk written, MB", after.disk_since(before, |disk| disk.bytes_written) / 1e6),
            ("disk reads/s", after.disk_since(before, |disk| disk.reads) / seconds),
            ("disk writes/s", after.disk_since(before, |disk| disk.writes) / seconds),
            ("disk bytes per record byte", amplification),
            ("MB/s within the disk limit", within_limit),
            ("step duration, s", seconds),
        ] {
            // Otherwise the metric does not apply to the step.
            if value.is_normal() {
                outcome.set_metric(name, value);
            }
        }

        let Some((before, after)) = &self.counters else { return };
        outcome.set_metric("leader epoch changes", (after.leader_epochs - before.leader_epochs) as f64);
        let appended = after.offsets_of_named.saturating_sub(before.offsets_of_named);
        let records = if outcome.input.records > 0 { appended as f64 } else { records };
        if records > 0.0 {
            for (label, value) in &after.named {
                outcome.set_metric(
                    &format!("{label} per record"),
                    (value - before.named.get(label).unwrap_or(&0.0)) / records,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Traffic;

    /// Returns the disk's bytes per record byte and the rate within 125 MB/s, for 2 GB of records.
    fn disk_metrics(seconds: f64, megabytes_written: u64, megabytes_dirty: u64) -> [f64; 2] {
        let usage = |megabytes: u64| Usage {
            at: Instant::now(),
            nodes: BTreeMap::new(),
            clients: BTreeMap::new(),
            resident_bytes_max: 0,
            disks: vec![
                DiskUsage::default(),
                DiskUsage { bytes_written: megabytes * 1_000_000, ..DiskUsage::default() },
            ],
        };
        let observed = Observed {
            before: usage(0),
            after: usage(megabytes_written),
            synced: usage(megabytes_written + megabytes_dirty),
            counters: Some((Counters::default(), Counters { offsets: 2_000_000, ..Counters::default() })),
        };
        let mut outcome =
            Outcome { seconds, input: Traffic { records: 2_000_000, bytes: 2_000_000_000 }, ..Outcome::default() };
        observed.add_metrics(&mut outcome, 2e6, 1000.0, 125.0);
        ["disk bytes per record byte", "MB/s within the disk limit"].map(|name| outcome.metrics[name])
    }

    #[test]
    fn rate_counts_dirty_pages_and_exceeds_neither_the_disk_nor_the_acknowledgements() {
        assert_eq!(disk_metrics(10.0, 500, 2000), [1.25, 100.0]);
        assert_eq!(disk_metrics(10.0, 1000, 0), [0.5, 125.0]);
        assert_eq!(disk_metrics(25.0, 2000, 0), [1.0, 80.0]);
    }
}
