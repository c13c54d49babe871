//! The workloads of the comparison, and the metrics that it reports for each.

use super::deployment::{Competitor, Setup};
use crate::perf::keyed::KeyedProducer;
use crate::perf::launcher::{KEY_BYTES, RECORD_BYTES};

pub(super) struct Row {
    pub(super) suite: &'static str,
    pub(super) name: &'static str,
    pub(super) load: Load,
    /// For a row that writes, the size of its topic. Each run has a new one, with the name of the row.
    pub(super) partitions: Option<u32>,
    /// The retention of that topic, over all partitions. A limit by time would delete the unread records of an overloaded
    /// broker, which have already expired in the producers' buffers.
    retained_megabytes: u64,
    /// A config of that topic that only Corelog has, as `KEY=VALUE`.
    config: Option<&'static str>,
    /// The mean bytes of keys and values for each offset of that topic.
    pub(super) bytes_per_offset: f64,
    pub(super) background: Option<Background>,
    /// Patterns for `medians::parse_samples`.
    pub(super) metrics: &'static [&'static str],
}

#[derive(Clone, Copy)]
pub(super) enum Load {
    /// The arguments of `corelog bench run`. The measurement follows a lead-in, and includes write-back and retention.
    Run(&'static str),
    /// The arguments of `corelog bench`, for its other workloads.
    Bench(&'static str),
    /// The same, after evicting the broker's segments from the page cache.
    ColdBench(&'static str),
    /// Reads a topic that an earlier row has filled, with librdkafka.
    Kcat {
        topic: &'static str,
    },
    Keyed(KeyedProducer),
    /// Reads a topic after a restart, with reads limited too. With `corelog.write.back=required`, it is in the backlog.
    Drain,
    /// Restarts the broker after SIGKILL under full load.
    Recovery,
}

/// Work on another topic during the measurement.
#[derive(Clone, Copy)]
pub(super) enum Background {
    Reader,
    Compaction,
}

pub(super) const ACKNOWLEDGED_BYTES: &str = "Acknowledged: MB/s";
pub(super) const CPU_PER_GIGABYTE: &str = "per GB: process";
const CPU_PER_RECORD: &str = "million records: process";
const P50: &str = "ms: p50$";
const P99: &str = "ms: p99$";
const ACK_P99: &str = "ack, ms: p99$";
const DEVICE: &str = "Device: ";
const GENERATOR: &str = "load generator CPU %";
const READ_METRICS: &[&str] = &["MB/s", CPU_PER_GIGABYTE];
const WRITE_METRICS: &[&str] =
    &["MB/s", CPU_PER_GIGABYTE, "MB: peak", "records per batch", "backlog", GENERATOR, DEVICE];
const LATENCY_METRICS: &[&str] = &["MB/s", P50, P99, CPU_PER_GIGABYTE, "overdue", "backlog", GENERATOR, DEVICE];

/// With smaller records, a client on one core cannot saturate the limited disk.
pub(super) const KEYED_RECORD_BYTES: usize = 1000;

const CATCH_UP: &str = "consume --fill 20000000 --topic long --keep";
/// With many keys, all partitions grow at the same rate, so that retention by size acts like retention by time.
const MAX: &str = "partitions-100 --rate max --record-size 990 --keys uniform:1000000";
const SMALL_BATCHES: &str = "partitions-100 --rate max --batch-bytes 1000 --keys uniform:1000000";
const ZSTD: &str = "partitions-100 --rate max --compression zstd";
const IDLE: &str = "produce --clients 1 --rate 100";
const AT_10_MB: &str = "partitions-100 --rate 48000";
const AT_50_MB: &str = "partitions-100 --rate 240000";
const AT_90_MB: &str = "partitions-100 --rate 430000";

/// The rows of one setup are adjacent, so that its brokers start once.
pub(super) const ROWS: &[Row] = &[
    maximum("write", "max-4", 4),
    maximum("write", "max-100", 100),
    maximum("write", "max-1000", 1000),
    latency("write", "50mb-100", AT_50_MB, 100),
    latency("write", "21mb-1000", "partitions-1000", 1000),
    run("write", "zstd", ZSTD, 4),
    run("write", "zstd-trusted", ZSTD, 4).with_config("corelog.produce.validation=header"),
    bench("write", "small", "produce --batch-bytes 280 --clients 16", &[CPU_PER_RECORD, DEVICE]).on(4),
    bench("write", "idle", IDLE, &[P50, P99, DEVICE]).on(1),
    bench("write", "idle-written", IDLE, &[P50, P99]).on(1).with_config("corelog.durability=write"),
    bench("write", "idle-in-memory", IDLE, &[P50, P99]).on(1).with_config("corelog.durability=memory"),
    read("catch-up", CATCH_UP),
    read("tail", "consume --fill 1000000 --tail 400000 --topic short --keep"),
    run("read", "fan-out", "fan-out --rate max", 100).retaining(8000),
    row("read", "kcat", Load::Kcat { topic: "long" }, READ_METRICS),
    row("read", "cold", Load::ColdBench(CATCH_UP), READ_METRICS),
    Row {
        // A transaction has ten records and four markers.
        bytes_per_offset: RECORD_BYTES as f64 * 10.0 / 14.0,
        metrics: &["transactions/s", "per transaction, process", "CONCURRENT", P99, DEVICE],
        ..bench("transactions", "commit", "transactions", &[]).on(4)
    },
    bench("tls", "max", "produce", WRITE_METRICS).on(4),
    bench("tls", "consume", "consume --fill 1000000 --topic encrypted --keep", READ_METRICS),
    row("tls", "cold", Load::ColdBench(CATCH_UP), READ_METRICS),
    bench("tls", "connections", "connections --connections 20 --rate 2000", &[ACK_P99]),
    bench("tls", "storm", "connections --connections 20 --rate 2000 --storm 1000", &[ACK_P99]),
    bench(
        "queue",
        "accept",
        "queue --fill 1000000 --topic queue --keep",
        &["Received: records/s$", "per CPU s, process"],
    ),
    bench(
        "groups",
        "join",
        "groups --protocol consumer --members 1000 --partitions 10000 --rounds 1 --topic wide --keep --timeout 300",
        &["rebalance, ms: max", "Other"],
    ),
    maximum("limited", "max-4", 4),
    maximum("limited", "max-100", 100),
    maximum("limited", "max-1000", 1000),
    run("limited", "small-batches", SMALL_BATCHES, 100),
    keyed("librdkafka", KeyedProducer::Librdkafka),
    keyed("java", KeyedProducer::Java),
    latency("limited", "10mb-4", AT_10_MB, 4).retaining(200),
    latency("limited", "50mb-4", AT_50_MB, 4),
    latency("limited", "90mb-4", AT_90_MB, 4),
    latency("limited", "50mb-100", AT_50_MB, 100),
    latency("limited", "90mb-100", AT_90_MB, 100),
    latency("limited", "reader", AT_10_MB, 4).retaining(200).beside(Background::Reader),
    latency("limited", "compaction", AT_10_MB, 4).retaining(200).beside(Background::Compaction),
    latency("limited", "backlog", "backlog", 100).retaining(8000),
    maximum("limited", "written", 100).with_config("corelog.durability=write"),
    maximum("limited", "in-memory", 100).with_config("corelog.durability=memory"),
    row("limited", "drain", Load::Drain, &["MB/s"]).on(100).retaining(16_000),
    row("limited", "recovery", Load::Recovery, &["Recovery"]).on(100),
    maximum("replicated", "max-4", 4),
    maximum("replicated", "max-100", 100),
    maximum("replicated", "max-1000", 1000),
];

const fn row(suite: &'static str, name: &'static str, load: Load, metrics: &'static [&'static str]) -> Row {
    let bytes_per_offset = RECORD_BYTES as f64;
    Row {
        suite,
        name,
        load,
        partitions: None,
        retained_megabytes: 2000,
        config: None,
        bytes_per_offset,
        background: None,
        metrics,
    }
}

const fn bench(
    suite: &'static str,
    name: &'static str,
    arguments: &'static str,
    metrics: &'static [&'static str],
) -> Row {
    row(suite, name, Load::Bench(arguments), metrics)
}

const fn read(name: &'static str, arguments: &'static str) -> Row {
    bench("read", name, arguments, READ_METRICS)
}

const fn run(suite: &'static str, name: &'static str, arguments: &'static str, partitions: u32) -> Row {
    let bytes_per_offset = (KEY_BYTES + RECORD_BYTES) as f64;
    Row { bytes_per_offset, ..row(suite, name, Load::Run(arguments), WRITE_METRICS).on(partitions) }
}

const fn maximum(suite: &'static str, name: &'static str, partitions: u32) -> Row {
    Row { bytes_per_offset: KEYED_RECORD_BYTES as f64, ..run(suite, name, MAX, partitions).retaining(4000) }
}

const fn latency(suite: &'static str, name: &'static str, arguments: &'static str, partitions: u32) -> Row {
    Row { metrics: LATENCY_METRICS, ..run(suite, name, arguments, partitions).retaining(1000) }
}

const fn keyed(name: &'static str, producer: KeyedProducer) -> Row {
    let bytes_per_offset = KEYED_RECORD_BYTES as f64;
    Row { bytes_per_offset, ..row("limited", name, Load::Keyed(producer), WRITE_METRICS).on(100) }
}

impl Row {
    const fn on(self, partitions: u32) -> Self {
        Self { partitions: Some(partitions), ..self }
    }

    const fn retaining(self, retained_megabytes: u64) -> Self {
        Self { retained_megabytes, ..self }
    }

    const fn with_config(self, config: &'static str) -> Self {
        Self { config: Some(config), ..self }
    }

    const fn beside(self, background: Background) -> Self {
        Self { background: Some(background), ..self }
    }

    /// For a row that writes, returns the options of `corelog topic create`.
    pub(super) fn topic_options(&self) -> Option<String> {
        let partitions = self.partitions?;

        // Only segments that have rolled are deleted. At 50 MB/s, each fills within about 20 s. Kafka's minimum is 1 MiB.
        let segment_bytes = (800 / partitions).clamp(1, 64) << 20;
        let retention_bytes = self.retained_megabytes * 1_000_000 / u64::from(partitions);

        let mut options =
            format!("-p {partitions} -c segment.bytes={segment_bytes} -c retention.bytes={retention_bytes}");
        if let Some(config) = self.config {
            options += &format!(" -c {config}");
        }
        Some(options)
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.suite == "tls"
    }

    pub(super) fn setup(&self) -> Setup {
        match self.suite {
            "limited" => Setup::Limited,
            "replicated" => Setup::LimitedCluster,
            _ => Setup::Unlimited,
        }
    }

    pub(super) fn applies_to(&self, competitor: &Competitor) -> bool {
        if competitor.flushes_messages && self.partitions.is_none() {
            return false;
        }

        let needs_corelog = self.config.is_some() || matches!(self.load, Load::Drain | Load::Recovery);
        !(needs_corelog && competitor.is_kafka())
    }

    /// `SUITE/NAME`, which selects the row on the command line.
    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.suite, self.name)
    }

    pub(super) fn description(&self) -> String {
        let mut text = match self.load {
            Load::Run(arguments) => format!("run {arguments}"),
            Load::Bench(arguments) => significant_arguments(arguments),
            Load::ColdBench(arguments) => format!("cold {}", significant_arguments(arguments)),
            Load::Kcat { .. } => "kcat, on the topic of read/catch-up".to_owned(),
            Load::Keyed(producer) => format!("{} producer with keys", producer.name()),
            Load::Drain => "cold reads of one partition and of all, with reads limited too".to_owned(),
            Load::Recovery => "start after SIGKILL under full load".to_owned(),
        };
        text += match self.background {
            Some(Background::Reader) => ", beside a catch-up reader",
            Some(Background::Compaction) => ", beside compaction",
            None => "",
        };
        if let Some(options) = self.topic_options() {
            text += &format!("; topic {options}");
        }
        text
    }
}

/// Leaves out the options that do not affect the result.
fn significant_arguments(arguments: &str) -> String {
    let mut kept = Vec::new();
    let mut words = arguments.split(' ');
    while let Some(word) = words.next() {
        match word {
            "--keep" => {}
            "--topic" | "--timeout" => {
                words.next();
            }
            _ => kept.push(word),
        }
    }
    kept.join(" ")
}
