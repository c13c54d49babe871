//! The workloads of the comparison, and the metrics that it reports for each.

pub(super) struct Row {
    pub(super) suite: &'static str,
    pub(super) load: Load,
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
    Kcat { topic: &'static str },
}

const ACKNOWLEDGED_RATE: &str = "Acknowledged: records/s$";
const CPU_PER_GIGABYTE: &str = "per GB: process";
const CPU_PER_RECORD: &str = "million records: process";
const P99: &str = "ms: p99$";
const MAX: &str = "ms: max$";
const ACK_P99: &str = "ack, ms: p99$";
const READ_METRICS: &[&str] = &["MB/s", CPU_PER_GIGABYTE];

const CATCH_UP: &str = "consume --fill 20000000 --topic long --keep";

pub(super) const ROWS: &[Row] = &[
    bench("write", "produce", &[ACKNOWLEDGED_RATE, CPU_PER_GIGABYTE]),
    bench("write", "produce --batch-bytes 280 --clients 16", &[CPU_PER_RECORD]),
    bench("write", "end-to-end --rate 50000 --linger 1", &[CPU_PER_RECORD, P99]),
    bench("write", "produce --partitions 1000 --batch-bytes 4400", &[ACKNOWLEDGED_RATE, P99, MAX]),
    bench("write", "produce --partitions 1000 --batch-bytes 4400 --rate 150000 --linger 1", &[P99, MAX]),
    bench("read", CATCH_UP, READ_METRICS),
    bench("read", "consume --fill 20000000 --topic long --keep --read-bytes", READ_METRICS),
    bench("read", "consume --fill 1000000 --tail 400000 --topic short --keep", READ_METRICS),
    bench("read", "consume --fill 1000000 --tail 400000 --topic short --keep --read-bytes", READ_METRICS),
    Row { suite: "read", load: Load::Kcat { topic: "long" }, metrics: READ_METRICS },
    Row { suite: "read", load: Load::ColdBench(CATCH_UP), metrics: READ_METRICS },
    bench("read", "mixed --rate 50000 --linger 1 --fill 20000000 --topic long --keep", &[ACK_P99]),
    bench("transactions", "transactions", &["transactions/s", "per transaction, process", "CONCURRENT", P99]),
    bench("tls", "produce", &["Acknowledged: MB/s", CPU_PER_GIGABYTE]),
    bench("tls", "consume --fill 1000000 --topic encrypted --keep", READ_METRICS),
    Row { suite: "tls", load: Load::ColdBench(CATCH_UP), metrics: READ_METRICS },
    bench("tls", "connections --connections 20 --rate 2000", &[ACK_P99]),
    bench("tls", "connections --connections 20 --rate 2000 --storm 1000", &[ACK_P99]),
    bench("queue", "queue --fill 1000000 --topic queue --keep", &["Received: records/s$", "per CPU s, process"]),
    bench(
        "groups",
        "groups --protocol consumer --members 1000 --partitions 10000 --rounds 1 --topic wide --keep --timeout 300",
        &["rebalance, ms: max", "Other"],
    ),
];

const fn bench(suite: &'static str, arguments: &'static str, metrics: &'static [&'static str]) -> Row {
    Row { suite, load: Load::Bench(arguments), metrics }
}

impl Row {
    pub(super) fn uses_tls(&self) -> bool {
        self.suite == "tls"
    }

    /// The first cell of the row.
    pub(super) fn label(&self) -> String {
        let command = match self.load {
            Load::Bench(arguments) => significant_arguments(arguments),
            Load::ColdBench(arguments) => format!("cold {}", significant_arguments(arguments)),
            Load::Kcat { .. } => "kcat".to_owned(),
        };
        if self.uses_tls() { format!("`{command}` over TLS") } else { format!("`{command}`") }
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
