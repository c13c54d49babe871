//! The workloads of the comparison, and the metrics that it reports for each.

use super::deployment::{Competitor, Setup};
use crate::perf::keyed::KeyedProducer;
use crate::perf::launcher::RECORD_BYTES;

pub(super) struct Row {
    pub(super) suite: &'static str,
    pub(super) name: &'static str,
    pub(super) load: Load,
    /// For a row that writes, the options of `corelog topic create`. Each run has a new topic.
    pub(super) topic: Option<&'static str>,
    /// The mean bytes of keys and values for each offset of that topic.
    pub(super) bytes_per_offset: f64,
    pub(super) background: Option<Background>,
    /// Whether the row must run long enough to include write-back and retention.
    pub(super) is_latency: bool,
    /// Patterns for `medians::parse_samples`.
    pub(super) metrics: &'static [&'static str],
}

#[derive(Clone, Copy)]
pub(super) enum Load {
    /// The arguments of `corelog bench`.
    Bench(&'static str),
    /// The same, after evicting the broker's segments from the page cache.
    ColdBench(&'static str),
    /// Reads a topic that an earlier row has filled, with librdkafka.
    Kcat {
        topic: &'static str,
    },
    Keyed(KeyedProducer),
    /// Restarts the broker after SIGKILL under full load.
    Recovery,
}

/// Work on another topic during the measurement.
#[derive(Clone, Copy)]
pub(super) enum Background {
    Reader,
    Compaction,
}

const ACKNOWLEDGED_RATE: &str = "Acknowledged: records/s$";
const ACKNOWLEDGED_BYTES: &str = "Acknowledged: MB/s";
const CPU_PER_GIGABYTE: &str = "per GB: process";
const CPU_PER_RECORD: &str = "million records: process";
const P50: &str = "ms: p50$";
const P99: &str = "ms: p99$";
const MAX: &str = "ms: max$";
const ACK_P99: &str = "ack, ms: p99$";
const DEVICE: &str = "Device: ";
const READ_METRICS: &[&str] = &["MB/s", CPU_PER_GIGABYTE];
const WRITE_METRICS: &[&str] = &[ACKNOWLEDGED_BYTES, CPU_PER_GIGABYTE, "MB: peak", DEVICE];
const LATENCY_METRICS: &[&str] = &[ACKNOWLEDGED_BYTES, P50, P99, MAX, CPU_PER_RECORD, "Background", DEVICE];

const CATCH_UP: &str = "consume --fill 20000000 --topic long --keep";
const SMALL_BATCHES: &str = "produce --batch-bytes 4400";
const SMALL_BATCHES_AT_RATE: &str = "produce --batch-bytes 4400 --rate 150000 --linger 1";
const LIGHT: &str = "produce --rate 50000 --linger 1";
const IDLE: &str = "produce --clients 1 --rate 100";

/// Segments roll and expire within a minute even at 10 MB/s, but late enough that both brokers have written them.
const RETENTION: &str = "-p 4 -c segment.bytes=67108864 -c retention.ms=15000";

/// The rows of one setup are adjacent, so that its brokers start once.
pub(super) const ROWS: &[Row] = &[
    write("write", "max", "produce", "-p 4"),
    write("write", "small", "produce --batch-bytes 280 --clients 16", "-p 4").reporting(&[CPU_PER_RECORD, DEVICE]),
    write("write", "idle", IDLE, "-p 1").reporting(&[P50, P99, DEVICE]),
    latency("write", "end-to-end", "end-to-end --rate 50000 --linger 1"),
    write("write", "wide", SMALL_BATCHES, "-p 1000").reporting(&[ACKNOWLEDGED_RATE, P99, MAX, DEVICE]),
    latency("write", "wide-150k", SMALL_BATCHES_AT_RATE).on("-p 1000"),
    latency("write", "wide-retention", SMALL_BATCHES_AT_RATE)
        .on("-p 1000 -c segment.bytes=1048576 -c retention.ms=15000"),
    latency("write", "50k", LIGHT),
    latency("write", "reader", LIGHT).beside(Background::Reader),
    latency("write", "compaction", LIGHT).beside(Background::Compaction),
    row("write", "recovery", Load::Recovery, &["Recovery"]).on("-p 4"),
    read("catch-up", CATCH_UP),
    read("catch-up-bytes", "consume --fill 20000000 --topic long --keep --read-bytes"),
    read("tail", "consume --fill 1000000 --tail 400000 --topic short --keep"),
    read("tail-bytes", "consume --fill 1000000 --tail 400000 --topic short --keep --read-bytes"),
    row("read", "kcat", Load::Kcat { topic: "long" }, READ_METRICS),
    row("read", "cold", Load::ColdBench(CATCH_UP), READ_METRICS),
    read("mixed", "mixed --rate 50000 --linger 1 --fill 20000000 --topic long --keep").reporting(&[ACK_P99]),
    Row {
        // A transaction has ten records and four markers.
        bytes_per_offset: RECORD_BYTES as f64 * 10.0 / 14.0,
        metrics: &["transactions/s", "per transaction, process", "CONCURRENT", P99, DEVICE],
        ..write("transactions", "commit", "transactions", "-p 4")
    },
    write("tls", "max", "produce", "-p 4"),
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
    write("limited", "max", "produce", "-p 4"),
    write("limited", "max-16", "produce", "-p 16"),
    row("limited", "librdkafka", Load::Keyed(KeyedProducer::Librdkafka), &[DEVICE]).on("-p 16"),
    row("limited", "java", Load::Keyed(KeyedProducer::Java), &[DEVICE]).on("-p 16"),
    latency("limited", "450k", "produce --rate 450000 --linger 5"),
    latency("limited", "250k", "produce --rate 250000 --linger 5"),
    latency("limited", "50k", LIGHT),
    latency("limited", "reader", LIGHT).beside(Background::Reader),
    latency("limited", "compaction", LIGHT).beside(Background::Compaction),
    write("limited", "wide", SMALL_BATCHES, "-p 1000"),
    write("limited", "wide-write", SMALL_BATCHES, "-p 1000 -c corelog.durability=write"),
    write("limited", "wide-memory", SMALL_BATCHES, "-p 1000 -c corelog.durability=memory"),
    row("limited", "recovery", Load::Recovery, &["Recovery"]).on("-p 4"),
    write("replicated", "max", "produce --clients 6", "-p 6").reporting(&[ACKNOWLEDGED_BYTES, DEVICE]),
    // With one partition, two nodes are only followers.
    write("replicated", "followers", "produce", "-p 1").reporting(&[ACKNOWLEDGED_BYTES, DEVICE]),
];

const fn row(suite: &'static str, name: &'static str, load: Load, metrics: &'static [&'static str]) -> Row {
    let bytes_per_offset = RECORD_BYTES as f64;
    Row { suite, name, load, topic: None, bytes_per_offset, background: None, is_latency: false, metrics }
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

const fn write(suite: &'static str, name: &'static str, arguments: &'static str, topic: &'static str) -> Row {
    bench(suite, name, arguments, WRITE_METRICS).on(topic)
}

const fn latency(suite: &'static str, name: &'static str, arguments: &'static str) -> Row {
    Row { is_latency: true, ..bench(suite, name, arguments, LATENCY_METRICS).on(RETENTION) }
}

impl Row {
    const fn on(self, topic: &'static str) -> Self {
        Self { topic: Some(topic), ..self }
    }

    const fn beside(self, background: Background) -> Self {
        Self { background: Some(background), ..self }
    }

    const fn reporting(self, metrics: &'static [&'static str]) -> Self {
        Self { metrics, ..self }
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
        if competitor.is_kafka() {
            let has_corelog_config = self.topic.is_some_and(|options| options.contains("corelog."));
            return !has_corelog_config && !matches!(self.load, Load::Recovery);
        }

        // An earlier build may lack the features of the other suites.
        competitor.name != "Base" || matches!(self.suite, "write" | "read" | "limited" | "replicated")
    }

    /// `SUITE/NAME`, which selects the row on the command line.
    pub(super) fn id(&self) -> String {
        format!("{}/{}", self.suite, self.name)
    }

    pub(super) fn description(&self) -> String {
        let mut text = match self.load {
            Load::Bench(arguments) => significant_arguments(arguments),
            Load::ColdBench(arguments) => format!("cold {}", significant_arguments(arguments)),
            Load::Kcat { .. } => "kcat, on the topic of read/catch-up".to_owned(),
            Load::Keyed(producer) => format!("{} producer with keys", producer.name()),
            Load::Recovery => "start after SIGKILL under full load".to_owned(),
        };
        text += match self.background {
            Some(Background::Reader) => ", beside a catch-up reader",
            Some(Background::Compaction) => ", beside compaction",
            None => "",
        };
        if let Some(options) = self.topic {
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
