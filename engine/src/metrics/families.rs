//! Prometheus metric families and their text encoding, valid as both OpenMetrics 1.0 and text format 0.0.4.
//!
//! Metrics that Kafka also has use the names of the JMX exporter or kafka_exporter, so existing dashboards work; a
//! shard appears there as a network processor. All others start with `corelog_`.

mod credentials;
mod exporter;
mod groups;
mod kafka;
mod quotas;
mod schedules;
mod services;
mod shards;
mod share;

use std::collections::HashMap;
use std::fmt::Error;

use corelog_base::metrics::{ClusterStats, Histogram, PartitionStats};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::aggregator::Page;
use super::collector::Phase;

/// Encodes the body of a `/metrics` response.
pub(super) fn encode(page: Page) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(page));
    let mut text = String::new();
    text::encode(&mut text, &registry).expect("writing to a String cannot fail");
    text
}

impl Collector for Page {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut out = Families(encoder);
        self.encode_process(&mut out)?;
        credentials::encode(&self.credentials, &mut out)?;
        kafka::encode(self, &mut out)?;
        exporter::encode(self, &mut out)?;
        groups::encode(self, &mut out)?;
        quotas::encode(self, &mut out)?;
        share::encode(self, &mut out)?;
        schedules::encode(self, &mut out)?;
        services::encode(&self.services, &mut out)?;
        shards::encode(self, &mut out)
    }
}

impl Page {
    fn encode_process(&self, out: &mut Families<'_>) -> Result<(), Error> {
        let phase = |phase: Phase| u64::from(self.phase == phase);
        let mut family = out.gauge("corelog_phase", "1 for the broker's current lifecycle phase.")?;
        family.sample(&[("phase", "discovering")], phase(Phase::Discovering))?;
        family.sample(&[("phase", "recovering")], phase(Phase::Recovering))?;
        family.sample(&[("phase", "joining")], phase(Phase::Joining))?;
        family.sample(&[("phase", "serving")], phase(Phase::Serving))?;
        family.sample(&[("phase", "stopping")], phase(Phase::Stopping))?;
        let state = match self.phase {
            Phase::Discovering | Phase::Joining => 1,
            Phase::Recovering => 2,
            Phase::Serving => 3,
            Phase::Stopping => 7,
        };
        out.gauge("kafka_server_kafkaserver_brokerstate", "1: starting, 2: recovering, 3: running, 7: shutting down.")?
            .sample(&[], state)?;
        out.gauge("corelog_build_info", "Version of the broker. Always 1.")?
            .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1)?;
        let process = &self.process;
        if let Some(seconds) = process.cpu_seconds {
            out.counter("process_cpu_seconds", "Process CPU time, excluding io_uring kernel workers.")?
                .sample_f64(&[], seconds)?;
        }
        for (name, value) in process.io.into_iter().flatten() {
            let family = format!("kafka_server_kafkaserver_linux_disk_{name}");
            out.gauge(&family, &format!("The counter {name} of /proc/self/io."))?.sample(&[], value)?;
        }
        for (name, help, value) in [
            ("process_resident_memory_bytes", "Resident memory.", process.resident_bytes),
            ("process_virtual_memory_bytes", "Virtual memory size.", process.virtual_bytes),
            ("process_virtual_memory_max_bytes", "Limit on the virtual memory size.", process.virtual_bytes_max),
            ("process_start_time_seconds", "Unix time at which the process started.", process.start_seconds),
            ("process_open_fds", "Open file descriptors.", process.open_fds),
            ("process_max_fds", "Limit on open file descriptors.", process.max_fds),
        ] {
            if let Some(value) = value {
                // An absent limit is `u64::MAX`, which exceeds the range of an integer gauge.
                out.gauge(name, help)?.sample_f64(&[], value as f64)?;
            }
        }
        Ok(())
    }
}

impl Page {
    /// Iterates over the listed replicas, each with its topic name.
    fn replicas(&self) -> impl Iterator<Item = (&str, &PartitionStats)> {
        self.snapshots().flat_map(|(_, reactor)| {
            reactor.shard.partitions.iter().map(|partition| (&*reactor.shard.topics[partition.topic].name, partition))
        })
    }

    /// Returns the high watermarks for the lag of groups, by topic and partition. Each is that of an in-sync replica on this
    /// node, or else the one that the leader returned just before the scrape.
    fn high_watermarks(&self) -> HashMap<(&str, i32), i64> {
        let mut ends = HashMap::new();
        for (topic, index, end) in self.snapshots().flat_map(|(_, reactor)| &reactor.shard.other_high_watermarks) {
            ends.insert((&**topic, *index), end.0);
        }
        for (topic, partition) in self.replicas().filter(|(_, partition)| partition.is_in_sync) {
            ends.insert((topic, partition.index), partition.high_watermark.0);
        }
        ends
    }

    /// Returns the cluster-wide values if this node is the active controller.
    fn cluster(&self) -> Option<&ClusterStats> {
        self.snapshots().find_map(|(_, reactor)| reactor.shard.cluster.as_ref())
    }
}

/// Label names and values of a sample.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// Encoder for a sequence of metric families.
struct Families<'a>(DescriptorEncoder<'a>);

impl Families<'_> {
    /// Starts a counter. `_total` is appended to the name.
    fn counter<'s>(&'s mut self, name: &'s str, help: &str) -> Result<Family<'s>, Error> {
        let encoder = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        Ok(Family { encoder, is_counter: true })
    }

    fn gauge<'s>(&'s mut self, name: &'s str, help: &str) -> Result<Family<'s>, Error> {
        let encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        Ok(Family { encoder, is_counter: false })
    }

    /// Starts a histogram of durations in seconds.
    fn histogram<'s>(&'s mut self, name: &'s str, help: &str) -> Result<HistogramFamily<'s>, Error> {
        Ok(HistogramFamily(self.0.encode_descriptor(name, help, None, MetricType::Histogram)?))
    }
}

/// Encoder for the samples of a counter or gauge.
struct Family<'a> {
    encoder: MetricEncoder<'a>,
    is_counter: bool,
}

impl Family<'_> {
    fn sample(&mut self, labels: Labels<'_>, value: u64) -> Result<(), Error> {
        self.with(labels, |encoder, is_counter| match is_counter {
            true => encoder.encode_counter::<NoLabelSet, u64, f64>(&value, None),
            false => encoder.encode_gauge(&value),
        })
    }

    /// Writes a signed gauge sample.
    fn sample_i64(&mut self, labels: Labels<'_>, value: i64) -> Result<(), Error> {
        self.with(labels, |encoder, _| encoder.encode_gauge(&value))
    }

    /// Writes the gauge sample of a partition.
    fn sample_partition(&mut self, topic: &str, index: i32, value: i64) -> Result<(), Error> {
        self.sample_i64(&[("topic", topic), ("partition", &index.to_string())], value)
    }

    fn sample_f64(&mut self, labels: Labels<'_>, value: f64) -> Result<(), Error> {
        self.with(labels, |encoder, is_counter| match is_counter {
            true => encoder.encode_counter::<NoLabelSet, f64, f64>(&value, None),
            false => encoder.encode_gauge(&value),
        })
    }

    fn with(
        &mut self,
        labels: Labels<'_>,
        encode: impl FnOnce(&mut MetricEncoder<'_>, bool) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match labels.is_empty() {
            true => encode(&mut self.encoder, self.is_counter),
            false => encode(&mut self.encoder.encode_family(&labels)?, self.is_counter),
        }
    }
}

/// Encoder for the samples of a histogram.
struct HistogramFamily<'a>(MetricEncoder<'a>);

/// Base-2 logarithms of the exported bucket bounds in microseconds: 64 µs to 67 s.
const BUCKET_BOUNDS_LOG2: [u32; 14] = [6, 7, 8, 9, 10, 11, 12, 13, 14, 16, 18, 20, 23, 26];

impl HistogramFamily<'_> {
    fn sample(&mut self, labels: Labels<'_>, histogram: &Histogram) -> Result<(), Error> {
        let mut buckets = Vec::with_capacity(BUCKET_BOUNDS_LOG2.len() + 1);
        let mut before = 0;
        for log2 in BUCKET_BOUNDS_LOG2 {
            let below = histogram.below(1 << log2);
            buckets.push(((1_u64 << log2) as f64 / 1e6, below - before));
            before = below;
        }
        let count = histogram.count();
        buckets.push((f64::INFINITY, count - before));
        let sum = histogram.sum_us() as f64 / 1e6;
        self.0.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}

#[cfg(test)]
mod tests;
