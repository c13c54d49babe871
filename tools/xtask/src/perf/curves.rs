//! Plots the CPU cost per record against batch size, connections and partitions.

use std::process::{Command, Stdio};

use super::launcher::{ANY_PORT, Broker, Launcher};
use crate::error::{Error, Result, parse_count};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Plots CPU cost per record against batch size, connections and partitions, for Corelog (1 and 2 shards) and Kafka.

usage: cargo xtask curves [SECONDS]

Warms up and then measures each point for SECONDS (default 5), and writes target/curves/curves.html.
Takes about ten minutes on cores 0 and 1. Kafka needs a JDK and Maven. Set CORELOG_BIN to use a prebuilt broker.";

struct Point {
    records_per_batch: u32,
    connections: u32,
    partitions: u32,
}

const CENTER: Point = Point { records_per_batch: 10, connections: 10, partitions: 10 };

/// Each point differs from the center in one dimension.
const POINTS: &[Point] = &[
    Point { records_per_batch: 1, ..CENTER },
    CENTER,
    Point { connections: 1, ..CENTER },
    Point { connections: 100, ..CENTER },
    Point { connections: 1000, ..CENTER },
    Point { partitions: 1, ..CENTER },
    Point { records_per_batch: 100, ..CENTER },
    Point { partitions: 100, ..CENTER },
    Point { partitions: 1000, ..CENTER },
    Point { partitions: 10_000, ..CENTER },
];

/// A broker's line in the charts.
struct Curve {
    label: &'static str,
    warm_up_seconds: u64,
    /// Further options of `corelog bench`.
    options: &'static [&'static str],
}

struct Sweep<'a> {
    launcher: &'a Launcher<'a>,
    /// The duration of each point, and of its warm-up.
    seconds: u64,
    /// A failure does not end the sweep, because the other points still make a useful chart.
    has_failed: bool,
}

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let seconds = match arguments {
        [] => 5,
        [seconds] => parse_count(Some(seconds), USAGE)?,
        _ => return Err(Error::Usage(USAGE)),
    };
    let launcher = Launcher::new(workspace, "curves")?;
    let mut sweep = Sweep { launcher: &launcher, seconds, has_failed: false };

    let options = [ANY_PORT, ["--set", "corelog.memory.touch=true"]].concat();
    for (name, cores, label) in [("one-shard", "0", "Corelog, one shard"), ("two-shards", "0,1", "Corelog, two shards")]
    {
        let broker = launcher.start_corelog(name, &launcher.corelog, Some(cores), &options);
        sweep.measure(broker, &Curve { label, warm_up_seconds: 20, options: &[] });
    }

    // JIT compilation takes minutes on one core.
    let curve = Curve { label: "Apache Kafka", warm_up_seconds: 150, options: &["--durability", "written"] };
    sweep.measure(launcher.start_plaintext_kafka("kafka", Some("0"), "4g"), &curve);

    let mut report = workspace.command(&launcher.corelog);
    report.args(["bench", "report", "--curves"]).arg(launcher.output.join("runs.json"));
    process::run(report.arg("--output").arg(launcher.output.join("curves.html")))?;

    if sweep.has_failed {
        return Err(Error::Message("some measurements failed, see above".to_owned()));
    }
    Ok(())
}

impl Sweep<'_> {
    /// Measures all points, unless the broker has failed to start, and then stops the broker.
    fn measure(&mut self, broker: Result<Broker>, curve: &Curve) {
        let Curve { label, warm_up_seconds, options } = *curve;
        let broker = match broker {
            Ok(broker) => broker,
            Err(error) => return self.record_failure(&error),
        };
        let launcher = self.launcher;
        let load =
            |arguments: &str| launcher.bench(&format!("partitions --pin 1 --timeout 300 {arguments}"), &broker.address);

        println!("{label}: warming up for {warm_up_seconds} s");
        self.run(&mut load(&format!("--steps 10 --batch-bytes 2200 --warm-up 0 --duration {warm_up_seconds}")));

        let seconds = self.seconds;
        for Point { records_per_batch, connections, partitions } in POINTS {
            println!(
                "{label}: {records_per_batch} records per batch, {connections} connections, {partitions} partitions"
            );

            // This leaves room for the batch header, and for the framing of each 200-byte record.
            let batch_bytes = 100 + 210 * records_per_batch;
            let mut command = load(&format!(
                "--batch-bytes {batch_bytes} --clients {connections} --steps {partitions} \
                 --topic curves-{records_per_batch}-{connections} --keep --warm-up {seconds} --duration {seconds}"
            ));
            command.args(["--broker-pid", &broker.pid.to_string(), "--broker", label]);
            command.args(["--name", &format!("{label}, {records_per_batch}, {connections}")]);
            self.run(command.arg("--output").arg(launcher.output.join("runs.json")).args(options));
        }
    }

    fn run(&mut self, command: &mut Command) {
        if let Err(error) = process::run(command.stdout(Stdio::null())) {
            self.record_failure(&error);
        }
    }

    fn record_failure(&mut self, error: &Error) {
        eprintln!("{error}");
        self.has_failed = true;
    }
}
