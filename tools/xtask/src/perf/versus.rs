//! Compares one Corelog node with Apache Kafka.

mod rows;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use self::rows::{Load, ROWS, Row};
use super::launcher::{ANY_PORT, Broker, KafkaSettings, Launcher, free_ports};
use super::medians;
use crate::error::{Error, Result, parse_count};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares one Corelog node with Apache Kafka, and optionally with an earlier build. Prints medians as a Markdown table.

usage: cargo xtask versus [--base BINARY] [--rounds N] [--seconds N] [SUITE...]

Suites: write read transactions tls queue groups (default: all). The earlier build takes part in write and read.
All brokers run on core 0 and take turns; the load generator runs on core 1. Each row has an unmeasured warm-up round.
CORELOG_BIN names a binary to use instead of a new release build. Results are saved under target/versus.";

const BROKER_CORE: Option<&str> = Some("0");
const LOAD_CORE: &str = "1";

/// The default size of the records that `corelog bench` writes.
const RECORD_BYTES: usize = 200;

struct Options {
    base: Option<PathBuf>,
    rounds: u64,
    seconds: u64,
    /// Empty for all suites.
    suites: Vec<String>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self { base: None, rounds: 3, seconds: 5, suites: Vec::new() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--base" => options.base = Some(arguments.next().ok_or(Error::Usage(USAGE))?.into()),
                "--rounds" => options.rounds = parse_count(arguments.next(), USAGE)?,
                "--seconds" => options.seconds = parse_count(arguments.next(), USAGE)?,
                suite if ROWS.iter().any(|row| row.suite == suite) => options.suites.push(suite.to_owned()),
                _ => return Err(Error::Usage(USAGE)),
            }
        }
        Ok(options)
    }

    fn includes(&self, row: &Row) -> bool {
        self.suites.is_empty() || self.suites.iter().any(|suite| suite == row.suite)
    }
}

/// A broker, and its column of the table.
struct Competitor {
    name: &'static str,
    broker: Broker,
    /// An earlier build has only the plaintext listener.
    tls_address: Option<String>,
}

impl Competitor {
    fn takes_part_in(&self, row: &Row) -> bool {
        self.name != "Base" || matches!(row.suite, "write" | "read")
    }
}

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let options = Options::parse(arguments)?;
    let launcher = Launcher::new(workspace, "versus")?;
    let competitors = start_competitors(&launcher, options.base.as_deref())?;
    let names: Vec<&str> = competitors.iter().map(|competitor| competitor.name).collect();

    // Rows are saved as they are measured, so that a failure does not lose the earlier ones.
    let mut table = String::new();
    let mut publish = |text: &str| {
        print!("{text}");
        table += text;
        fs::write(launcher.output.join("table.md"), &table)
    };
    publish(&format!("| `corelog bench ...` | metric | {} |\n", names.join(" | ")))?;
    publish(&format!("|---|---{}|\n", "|---:".repeat(names.len())))?;

    for row in ROWS.iter().filter(|row| options.includes(row)) {
        let output = measure_row(&launcher, &options, &competitors, row)?;
        publish(&medians::table_rows(&row.label(), &names, &medians::parse_samples(&output, row.metrics)?))?;
    }

    // The disk's own rate puts the cold reads into perspective.
    let segment = launcher.work().join("Kafka/data/long-0/00000000000000000000.log");
    if segment.exists() {
        evict_from_page_cache(&launcher, &segment)?;
        let direct = read_rate(&launcher, &segment, "iflag=direct")?;
        let buffered = read_rate(&launcher, &segment, "")?;
        publish(&format!("\nCold reads with dd: {direct} direct, {buffered} through the page cache.\n"))?;
    }
    Ok(())
}

fn start_competitors(launcher: &Launcher<'_>, base: Option<&Path>) -> Result<Vec<Competitor>> {
    launcher.run_shell_functions(
        "certificates.sh",
        r#"authority ca
           key=rsa:2048 certificate server /CN=broker subjectAltName=IP:127.0.0.1
           client_properties >"$pki/client.properties""#,
    )?;
    let mut competitors = Vec::new();

    let settings = Settings::new(launcher.work())?;
    let path = launcher.work().join("corelog.properties");
    fs::write(&path, &settings.properties)?;
    let broker = launcher.start_corelog("Corelog", &launcher.corelog, BROKER_CORE, &[Path::new("--config"), &path])?;
    competitors.push(Competitor { name: "Corelog", broker, tls_address: Some(settings.tls_address) });

    if let Some(base) = base {
        let broker = launcher.start_corelog("Base", base, BROKER_CORE, &ANY_PORT)?;
        competitors.push(Competitor { name: "Base", broker, tls_address: None });
    }

    let Settings { port, tls_address, properties } = Settings::new(launcher.work())?;
    let settings = KafkaSettings { cores: BROKER_CORE, heap: "2g", port, properties: &properties };
    let broker = launcher.start_kafka("Kafka", &settings)?;
    competitors.push(Competitor { name: "Kafka", broker, tls_address: Some(tls_address) });
    Ok(competitors)
}

/// The configuration of Corelog and of Kafka, which differs only in the ports.
struct Settings {
    port: u16,
    tls_address: String,
    properties: String,
}

impl Settings {
    fn new(certificates: &Path) -> Result<Self> {
        let [port, tls, controller] = free_ports()?;
        let listeners = format!("PLAINTEXT://127.0.0.1:{port},SSL://127.0.0.1:{tls}");
        let certificates = certificates.display();

        let properties = format!(
            "listeners={listeners},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners={listeners}\n\
             controller.listener.names=CONTROLLER\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT\n\
             socket.listen.backlog.size=4096\n\
             share.coordinator.state.topic.replication.factor=1\n\
             share.coordinator.state.topic.min.isr=1\n\
             ssl.keystore.type=PEM\n\
             ssl.keystore.location={certificates}/server.pem\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.location={certificates}/ca.crt\n"
        );
        Ok(Self { port, tls_address: format!("127.0.0.1:{tls}"), properties })
    }
}

/// Returns the output of all measured runs.
fn measure_row(launcher: &Launcher<'_>, options: &Options, competitors: &[Competitor], row: &Row) -> Result<String> {
    let competitors: Vec<&Competitor> = competitors.iter().filter(|competitor| competitor.takes_part_in(row)).collect();

    for competitor in &competitors {
        // The JVM needs a longer warm-up, to compile.
        let seconds = if competitor.name == "Kafka" { 4 * options.seconds } else { options.seconds };
        measure(launcher, competitor, row, seconds, None)?;
    }

    // The brokers alternate, so that a slow period of the machine affects all of them.
    let results = launcher.output.join("runs.json");
    let mut output = String::new();
    for _ in 0..options.rounds {
        for competitor in &competitors {
            output += &measure(launcher, competitor, row, options.seconds, Some(&results))?;
        }
    }
    Ok(output)
}

/// Runs a row once, and returns the metrics as `corelog bench` prints them. Also appends the run to `results`.
fn measure(
    launcher: &Launcher<'_>,
    competitor: &Competitor,
    row: &Row,
    seconds: u64,
    results: Option<&Path>,
) -> Result<String> {
    let broker = &competitor.broker;
    launcher.sync()?;

    let arguments = match row.load {
        Load::Bench(arguments) => format!("{arguments} --warm-up 1 --duration {seconds}"),
        Load::ColdBench(arguments) => {
            evict_from_page_cache(launcher, &broker.data_directory())?;
            // The run is short enough that no record is read twice.
            format!("{arguments} --warm-up 0 --duration 1")
        }
        Load::Kcat { topic } => return consume_with_kcat(launcher, competitor, topic),
    };

    let mut bench = match &competitor.tls_address {
        Some(address) if row.uses_tls() => {
            let mut bench = launcher.bench(&arguments, address);
            bench.arg("--command-config").arg(launcher.work().join("client.properties"));
            bench
        }
        _ => launcher.bench(&arguments, &broker.address),
    };
    bench.args(["--broker-pid", &broker.pid.to_string(), "--pin", LOAD_CORE, "--name", competitor.name]);
    if let Some(results) = results {
        bench.arg("--output").arg(results);
    }
    process::output(&mut bench)
}

/// Reads partition 0 of a topic, and returns metrics in the format of `corelog bench`.
fn consume_with_kcat(launcher: &Launcher<'_>, competitor: &Competitor, topic: &str) -> Result<String> {
    let Competitor { name, broker, .. } = competitor;

    // The format prints one byte for each record.
    let mut kcat = launcher.command("kcat", Some(LOAD_CORE));
    kcat.args(["-C", "-q", "-e", "-b", &broker.address, "-t", topic, "-p", "0", "-o", "beginning", "-f", "\\n"]);
    kcat.args(["-X", "fetch.wait.max.ms=10"]);
    // librdkafka pauses for a second whenever its queue is full.
    kcat.args(["-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2000000"]);

    let cpu_before = broker.cpu_time()?;
    let started = Instant::now();
    let records = process::output(&mut kcat)?.len();
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = (broker.cpu_time()? - cpu_before).as_secs_f64();

    let bytes = (records * RECORD_BYTES) as f64;
    let rate = bytes / 1e6 / seconds;
    let cost = cpu_seconds / (bytes / 1e9);
    Ok(format!("{name}\tReceived\tMB/s\t{rate}\n{name}\tCPU seconds per GB\tprocess\t{cost}\n"))
}

/// Evicts the large segments at or below `path`.
fn evict_from_page_cache(launcher: &Launcher<'_>, path: &Path) -> Result<()> {
    let arguments = "-name *.log -size +1M -exec dd status=none iflag=nocache count=0 if={} ;";
    process::run(launcher.workspace.command("find").arg(path).args(arguments.split(' ')))
}

/// Reads a file with dd, and returns the rate that it reports, such as `1.2 GB/s`.
fn read_rate(launcher: &Launcher<'_>, file: &Path, flags: &str) -> Result<String> {
    let script = format!(r#"dd "if=$1" of=/dev/null bs=4M {flags} 2>&1"#);
    let mut shell = launcher.workspace.command("sh");
    let report = process::output(shell.args(["-c", &script, "sh"]).arg(file))?;
    Ok(report.trim_end().rsplit(", ").next().unwrap_or_default().to_owned())
}
