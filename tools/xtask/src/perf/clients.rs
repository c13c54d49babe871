//! Compares `corelog bench run` with Kafka's Java client. No result is reported by a client itself.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::counters::{scrape, sum};
use super::jit::compiler_time;
use super::launcher::{ANY_PORT, KEY_BYTES, Launcher, RECORD_BYTES, Server, free_ports};
use super::medians::format_number;
use crate::error::{Error, Result, parse_count};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares `corelog bench run` with Kafka's Java client. Prints a Markdown table, and fails if a target is missed.

usage: cargo xtask clients [OPTION...] [CASE...]

  keyless keyed-100 keyed-1000   batch sizes, request rates and the broker's CPU time at a fixed rate
  speed                          records per client CPU second, against ProducerPerformance

  --generator BINARY   runs `bench run` (default: the broker's binary)
  --rate N             records per second, instead of each case's own rate
  --seconds N          of each measurement (default: 15)
  --warm-up N          seconds of the JVM's warm-up (default: 50); the generator gets at most 10

Takes about six minutes, with the broker on core 0 and the clients on core 1. Needs a JDK and Maven.
CORELOG_BIN names a binary to use instead of a new release build. Results are saved under target/client-comparison.";

const CLIENT_CORE: Option<&str> = Some("1");
const GENERATOR_WARM_UP_SECONDS: u64 = 10;
const KEYS: u64 = 10_000;
/// The number of producers, and of consumers, that `PacedClients` runs.
const PACED_CLIENTS: u64 = 2;

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    kind: Kind,
    partitions: u32,
    /// The number of distinct keys, or 0 for records without a key.
    keys: u64,
    /// Records per second, or `None` for the maximum.
    rate: Option<u64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Compares the load on the broker with that of `PacedClients`.
    Shape,
    /// Compares the generator's own cost with that of `ProducerPerformance`.
    Speed,
}

/// The fixed rates are low, because a JVM that is short of CPU time sends fewer and larger requests.
const CASES: &[Case] = &[
    Case { name: "keyless", kind: Kind::Shape, partitions: 16, keys: 0, rate: Some(20_000) },
    Case { name: "keyed-100", kind: Kind::Shape, partitions: 100, keys: KEYS, rate: Some(10_000) },
    Case { name: "keyed-1000", kind: Kind::Shape, partitions: 1000, keys: KEYS, rate: Some(2_000) },
    Case { name: "speed", kind: Kind::Speed, partitions: 1000, keys: KEYS, rate: None },
];

struct Options {
    generator: Option<PathBuf>,
    seconds: u64,
    warm_up: u64,
    cases: Vec<Case>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self { generator: None, seconds: 15, warm_up: 50, cases: Vec::new() };
        let mut rate = None;
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--generator" => options.generator = Some(arguments.next().ok_or(Error::Usage(USAGE))?.into()),
                "--rate" => rate = Some(parse_count(arguments.next(), USAGE)?),
                "--seconds" => options.seconds = parse_count(arguments.next(), USAGE)?,
                "--warm-up" => options.warm_up = parse_count(arguments.next(), USAGE)?,
                name => options.cases.push(*CASES.iter().find(|case| case.name == name).ok_or(Error::Usage(USAGE))?),
            }
        }

        if options.cases.is_empty() {
            options.cases = CASES.to_vec();
        }
        for case in &mut options.cases {
            case.rate = rate.or(case.rate);
        }
        Ok(options)
    }
}

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let options = Options::parse(arguments)?;
    // `target/clients` is the cache of the client libraries.
    let launcher = Launcher::new(workspace, "client-comparison")?;

    launcher.run_shell_functions("dependencies.sh", "install_jars")?;
    let mut javac = workspace.command("javac");
    javac.args(["-proc:none", "-cp", &class_path(&launcher), "-d"]).arg(launcher.work());
    process::run(javac.arg("tools/xtask/src/perf/clients/PacedClients.java"))?;

    let comparison = Comparison::start(&launcher, &options)?;
    let mut table =
        "| case | metric | Java | `bench run` | ratio | target |\n|---|---|---:|---:|---:|---|\n".to_owned();
    print!("{table}");

    let mut missed = 0;
    for case in &options.cases {
        for metric in comparison.measure(case)? {
            let line = metric.table_row(case.name);
            print!("{line}");
            table += &line;
            missed += usize::from(metric.misses_target());
        }
        fs::write(launcher.output.join("table.md"), &table)?;
    }
    if missed == 0 { Ok(()) } else { Err(Error::Message(format!("missed targets: {missed}"))) }
}

fn class_path(launcher: &Launcher<'_>) -> String {
    format!("{}:{}/clients/jars/*", launcher.work().display(), launcher.workspace.target.display())
}

struct Comparison<'a> {
    launcher: &'a Launcher<'a>,
    options: &'a Options,
    broker: Server,
    address: String,
    metrics_port: u16,
}

impl<'a> Comparison<'a> {
    fn start(launcher: &'a Launcher<'a>, options: &'a Options) -> Result<Self> {
        let [metrics_port] = free_ports()?;
        let mut command = launcher.command(&launcher.corelog, Some("0"));
        command.args(["start", "--cores", "1", "--memory", "1G", "--metrics", &format!("127.0.0.1:{metrics_port}")]);
        command.args(ANY_PORT).arg("--data-dir").arg(launcher.work().join("data"));
        let broker = launcher.spawn("corelog", &mut command)?;
        let address = broker.wait_until_ready()?;

        // Otherwise the first client's run would include the creation of the journal files.
        process::output(&mut launcher.bench("consume --fill 1500000 --warm-up 0 --duration 0.2", &address))?;
        Ok(Self { launcher, options, broker, address, metrics_port })
    }

    fn measure(&self, case: &Case) -> Result<Vec<Metric>> {
        let topic = format!("{}-java", case.name);
        let java = self.observe(case, &topic, self.java_command(case, &topic)?, self.options.warm_up)?;

        let topic = format!("{}-bench", case.name);
        let warm_up = self.options.warm_up.min(GENERATOR_WARM_UP_SECONDS);
        let generator = self.observe(case, &topic, self.generator_command(case, &topic), warm_up)?;

        Ok(metrics(case.kind, &java, &generator))
    }

    fn java_command(&self, case: &Case, topic: &str) -> Result<Command> {
        let rate = case.rate.map_or("-1".to_owned(), |rate| rate.to_string());
        let keys = case.keys.to_string();
        let mut java = self.launcher.command("java", CLIENT_CORE);
        java.args(["-Xms1g", "-Xmx1g", "-XX:+AlwaysPreTouch", "-cp", &class_path(self.launcher)]);

        match case.kind {
            Kind::Shape => {
                java.args(["PacedClients", &self.address, topic]);
                java.args([PACED_CLIENTS.to_string(), rate, keys, RECORD_BYTES.to_string()]);
            }
            Kind::Speed => {
                // With --record-size it would generate each payload. Its keys are decimal numbers, mostly of four digits.
                let payload = self.launcher.work().join("payload");
                fs::write(&payload, "v".repeat(KEY_BYTES + RECORD_BYTES - 4))?;

                java.args(["org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", &self.address]);
                java.args(["--topic", topic, "--throughput", &rate, "--num-records", "2000000000"]);
                java.args(["--key-distribution", "random", "--record-key-range", &keys, "--payload-file"]).arg(payload);
            }
        }
        Ok(java)
    }

    fn generator_command(&self, case: &Case, topic: &str) -> Command {
        let rate = case.rate.map_or("max".to_owned(), |rate| rate.to_string());
        let keys = if case.keys == 0 { "none".to_owned() } else { format!("uniform:{}", case.keys) };
        let clients = match case.kind {
            Kind::Shape => format!("--producers {PACED_CLIENTS} --subscriptions 1 --consumers {PACED_CLIENTS}"),
            Kind::Speed => "--producers 1 --subscriptions 0".to_owned(),
        };

        let binary = self.options.generator.as_ref().unwrap_or(&self.launcher.corelog);
        let mut bench = self.launcher.command(binary, CLIENT_CORE);
        bench.args(["bench", "run", "partitions-100", "--bootstrap", &self.address, "--existing", "--topic", topic]);
        bench.args(["--partitions", &case.partitions.to_string(), "--keys", &keys, "--rate", &rate]);
        bench.args(clients.split(' ')).args(["--warm-up", "0", "--duration", "86400"]);
        bench
    }

    /// Runs a client on a new topic, and measures it from `warm_up` seconds after its first record.
    fn observe(&self, case: &Case, topic: &str, mut command: Command, warm_up: u64) -> Result<Rates> {
        self.launcher.topic(&format!("create {topic} -p {}", case.partitions), &self.address)?;
        let client = self.launcher.spawn(topic, &mut command)?;
        client.wait_for(|| self.launcher.count_offsets(topic, &self.address).ok().filter(|&records| records > 0))?;
        thread::sleep(Duration::from_secs(warm_up));

        let rates = self.measure_rates(&client);
        client.require_running()?;
        drop(client);

        self.launcher.topic(&format!("delete {topic}"), &self.address)?;
        rates
    }

    fn measure_rates(&self, client: &Server) -> Result<Rates> {
        let first_scrape = Instant::now();
        let before = scrape(self.metrics_port)?;

        // The CPU times exclude both scrapes.
        let started = Instant::now();
        let broker_before = self.broker.cpu_time()?;
        let client_before = client.cpu_time()?;
        let compiler_before = compiler_time(client.id())?;
        thread::sleep(Duration::from_secs(self.options.seconds));
        let broker_cpu = self.broker.cpu_time()? - broker_before;
        let client_cpu = client.cpu_time()? - client_before;
        let compiler_cpu = compiler_time(client.id())?.saturating_sub(compiler_before);
        let elapsed = started.elapsed();

        let seconds = first_scrape.elapsed().as_secs_f64();
        let after = scrape(self.metrics_port)?;
        let rate = |counter: &str| -> Result<f64> { Ok((sum(&after, counter)? - sum(&before, counter)?) / seconds) };
        // The space selects the total of all topics.
        let topics = |name| rate(&format!("kafka_server_brokertopicmetrics_{name}_total "));
        let requests = |api| rate(&format!("kafka_network_requestmetrics_requests_total{{request=\"{api}\""));

        Ok(Rates {
            records: topics("messagesin")?,
            // This counts each partition of a request, which has exactly one batch.
            batches: topics("totalproducerequests")?,
            fetched_bytes: topics("bytesout")?,
            produce_requests: requests("Produce")?,
            fetch_requests: requests("Fetch")?,
            broker_cpu: broker_cpu.div_duration_f64(elapsed),
            client_cpu: client_cpu.saturating_sub(compiler_cpu).div_duration_f64(elapsed),
            compiler_cpu: compiler_cpu.div_duration_f64(elapsed),
        })
    }
}

/// Counts and CPU seconds, per second.
struct Rates {
    records: f64,
    batches: f64,
    fetched_bytes: f64,
    produce_requests: f64,
    fetch_requests: f64,
    broker_cpu: f64,
    /// Excludes the JIT compiler.
    client_cpu: f64,
    compiler_cpu: f64,
}

/// A requirement on the ratio of the generator's value to the Java client's.
#[derive(Clone, Copy)]
enum Target {
    WithinPercent(f64),
    AtLeast(f64),
}

struct Metric {
    name: &'static str,
    java: f64,
    generator: f64,
    target: Option<Target>,
}

impl Metric {
    fn ratio(&self) -> f64 {
        self.generator / self.java
    }

    fn misses_target(&self) -> bool {
        let is_met = match self.target {
            Some(Target::WithinPercent(percent)) => 100.0 * (self.ratio() - 1.0).abs() <= percent,
            Some(Target::AtLeast(minimum)) => self.ratio().is_finite() && self.ratio() >= minimum,
            None => true,
        };
        !is_met
    }

    fn table_row(&self, case: &str) -> String {
        let verdict = if self.misses_target() { "MISSED" } else { "met" };
        let ratio_and_target = match self.target {
            Some(Target::WithinPercent(percent)) => format!("{:.2} | within {percent}%: {verdict}", self.ratio()),
            Some(Target::AtLeast(minimum)) => format!("{:.2} | at least {minimum}: {verdict}", self.ratio()),
            None => "|".to_owned(),
        };
        let values = [self.java, self.generator].map(format_number).join(" | ");
        format!("| {case} | {} | {values} | {ratio_and_target} |\n", self.name)
    }
}

fn metrics(kind: Kind, java: &Rates, generator: &Rates) -> Vec<Metric> {
    let within = |percent| (kind == Kind::Shape).then_some(Target::WithinPercent(percent));
    let mut metrics = Vec::new();
    let mut add = |name, target, value: fn(&Rates) -> f64| {
        metrics.push(Metric { name, java: value(java), generator: value(generator), target });
    };

    // The shapes are comparable only if both clients sustain the rate.
    add("records/s", within(5.0), |rates| rates.records);
    add("records per batch", within(20.0), |rates| rates.records / rates.batches);
    add("Produce requests/s", within(20.0), |rates| rates.produce_requests);
    if kind == Kind::Shape {
        add("Fetch requests/s", within(20.0), |rates| rates.fetch_requests);
        add("fetched MB/s", within(20.0), |rates| rates.fetched_bytes / 1e6);
    }

    add("broker CPU %", within(20.0), |rates| 100.0 * rates.broker_cpu);
    add("client CPU %", None, |rates| 100.0 * rates.client_cpu);
    add("JIT compiler CPU %", None, |rates| 100.0 * rates.compiler_cpu);
    if kind == Kind::Speed {
        add("records per client CPU second", Some(Target::AtLeast(5.0)), |rates| rates.records / rates.client_cpu);
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    const JAVA: Rates = Rates {
        records: 1000.0,
        batches: 100.0,
        fetched_bytes: 1e6,
        produce_requests: 100.0,
        fetch_requests: 100.0,
        broker_cpu: 0.1,
        client_cpu: 0.5,
        compiler_cpu: 0.0,
    };

    fn missed(kind: Kind, java: &Rates, generator: &Rates) -> Vec<&'static str> {
        metrics(kind, java, generator).into_iter().filter(Metric::misses_target).map(|metric| metric.name).collect()
    }

    #[test]
    fn each_kind_has_its_own_targets() {
        let generator =
            Rates { produce_requests: 121.0, fetch_requests: 81.0, broker_cpu: 0.079, client_cpu: 0.09, ..JAVA };
        assert_eq!(missed(Kind::Shape, &JAVA, &generator), ["Produce requests/s", "broker CPU %"]);
        assert!(missed(Kind::Speed, &JAVA, &generator).is_empty());
        assert_eq!(missed(Kind::Speed, &JAVA, &Rates { client_cpu: 0.11, ..JAVA }), ["records per client CPU second"]);
    }

    #[test]
    fn clients_without_progress_miss_the_targets() {
        let stalled = Rates { records: 0.0, ..JAVA };
        assert_eq!(missed(Kind::Shape, &stalled, &stalled), ["records/s", "records per batch"]);
        assert_eq!(missed(Kind::Speed, &stalled, &JAVA), ["records per client CPU second"]);
    }
}
