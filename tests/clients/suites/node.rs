//! The brokers of the suites: Corelog from the harness, or Apache Kafka to verify the expectations.

use std::net::TcpStream;
use std::process::ExitStatus;

use corelog_harness::broker::{ANY_PORT, Broker, Options, http_get};
use corelog_harness::{env_number, wait_until, without_io_uring};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::output::{eventually, regex};
use crate::suite::{Process, Suite};

/// The settings that a single Kafka node needs, and Corelog does not.
pub(crate) const KAFKA_DEFAULTS: &str = "process.roles=broker,controller
node.id=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
";
/// Prints the process ID of the JVM first.
const START_KAFKA: &str = "echo $$; exec java @$java_options ${KAFKA_OPTS-} kafka.Kafka";

/// Returns whether `CORELOG_TEST_KAFKA=1` selects Apache Kafka.
pub(crate) fn is_kafka() -> bool {
    env_number("CORELOG_TEST_KAFKA") == Some(1)
}

/// Returns options for two shards with little memory.
pub(crate) fn small() -> Options {
    Options::new().cores(2).argument("--memory=256M").set("corelog.journal.file.bytes", "8388608")
}

/// Returns options for one node of several, which logs its elections.
pub(crate) fn cluster_member() -> Options {
    small().cores(1).argument("--log=info,glommio=error")
}

/// A broker that is configured by a properties file with Kafka's keys.
pub(crate) enum Node {
    Corelog(Box<Broker>),
    Kafka { process: Process, file: String, address: String },
}

impl Node {
    /// Starts a single node with a plaintext listener at `$broker` and further properties.
    pub(crate) fn plaintext(suite: &Suite, properties: &str) -> Self {
        suite.reserve_ports(&["port", "controller"]);
        suite.set("broker", "127.0.0.1:$port");
        Self::start(suite, &[include_str!("../configs/single.properties"), properties].concat(), small(), "")
    }

    /// Starts a single node and waits until it is ready. See [`Self::spawn`].
    pub(crate) fn start(suite: &Suite, properties: &str, options: Options, format_options: &str) -> Self {
        let defaults = if is_kafka() { KAFKA_DEFAULTS } else { "" };
        let log_dirs = if properties.contains("log.dirs=") { "" } else { "log.dirs=$dir/data\n" };
        suite.write("server.properties", [defaults, log_dirs, properties].concat());

        let mut node = Self::spawn(suite, "server.properties", options, format_options);
        node.wait_ready();
        node
    }

    /// Starts a node from a file. `options` apply to Corelog, and `format_options` to `kafka-storage format`.
    pub(crate) fn spawn(suite: &Suite, file: &str, options: Options, format_options: &str) -> Self {
        if is_kafka() {
            format_kafka(suite, file, format_options);
            return Self::kafka(suite, file);
        }
        Self::corelog(suite, file, options)
    }

    pub(crate) fn corelog(suite: &Suite, file: &str, options: Options) -> Self {
        let options = configured(suite, file, options).set("log.dirs", &property(suite, file, "^log.dirs=(.*)"));
        Self::Corelog(Box::new(options.spawn(ANY_PORT)))
    }

    /// Starts a node of Apache Kafka on formatted directories.
    pub(crate) fn kafka(suite: &Suite, file: &str) -> Self {
        let process = suite.spawn(format!("{START_KAFKA} {file}"));
        Self::Kafka { process, file: file.to_owned(), address: property(suite, file, "^listeners=.*?//([0-9.:a-z]*)") }
    }

    pub(crate) fn wait_ready(&mut self) {
        match self {
            Self::Corelog(broker) => broker.wait_ready(),
            Self::Kafka { address, .. } => wait_until("Kafka listens", || TcpStream::connect(address.as_str()).is_ok()),
        }
    }

    /// Shuts the node down. Corelog must exit with status 0.
    pub(crate) fn stop(&mut self) {
        match self {
            Self::Corelog(broker) => assert!(broker.stop().success()),
            Self::Kafka { process, .. } => process.stop(),
        }
    }

    pub(crate) fn restart(&mut self, suite: &Suite) {
        match self {
            Self::Corelog(broker) => broker.respawn(ANY_PORT),
            Self::Kafka { process, file, .. } => *process = suite.spawn(format!("{START_KAFKA} {file}")),
        }
        self.wait_ready();
    }

    /// Sends a signal, unless the node has exited.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_some() {
            return;
        }
        match self {
            Self::Corelog(broker) => broker.signal(signal),
            Self::Kafka { process, .. } => {
                process.wait_for_line("^[0-9]+$");
                let id = process.stdout().lines().next().and_then(|line| line.parse().ok());
                // The JVM may have exited meanwhile.
                let _ = kill(Pid::from_raw(id.expect("a process ID")), signal);
            }
        }
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        match self {
            Self::Corelog(broker) => broker.exit_status(),
            Self::Kafka { process, .. } => process.exit_status(),
        }
    }

    pub(crate) fn log(&self) -> String {
        match self {
            Self::Corelog(broker) => broker.stdout() + &broker.stderr(),
            Self::Kafka { process, .. } => process.stderr(),
        }
    }

    /// Waits for a line in Corelog's log. Kafka's messages differ, and are not checked.
    #[track_caller]
    pub(crate) fn assert_logs(&self, pattern: &str) {
        if !is_kafka() {
            eventually(true, || regex(pattern).is_match(&self.log()));
        }
    }
}

/// Runs `kafka-storage format`.
pub(crate) fn format_kafka(suite: &Suite, file: &str, options: &str) {
    let format = "java @$java_options kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA";
    suite.run(format!("{format} -c {file} {options}")).succeeds();
}

/// Writes the properties of three nodes, with further ones for each, and returns the names of the files.
///
/// Node 1 has `PREFIX-1.properties` and the directory `PREFIX-1`. Sets `$bootstrap`, and `$voters` for [`format_kafka`].
pub(crate) fn configure_cluster(suite: &Suite, prefix: &str, properties: &[String; 3]) -> [String; 3] {
    suite.reserve_ports(&["client1", "client2", "client3", "peer1", "peer2", "peer3"]);
    suite.set("bootstrap", "127.0.0.1:$client1,127.0.0.1:$client2,127.0.0.1:$client3");
    suite.set("peers", "127.0.0.1:$peer1,127.0.0.1:$peer2,127.0.0.1:$peer3");
    suite.set("voters", [1, 2, 3].map(|id| format!("{id}@127.0.0.1:$peer{id}:node{id}AAAAAAAAAAAAAAAAA")).join(","));

    [1, 2, 3].map(|id| {
        suite.set("id", id);
        suite.set("name", format!("{prefix}-{id}"));
        suite.set("client", format!("127.0.0.1:$client{id}"));
        suite.set("peer", format!("127.0.0.1:$peer{id}"));
        let file = suite.expand("$name.properties");
        suite.write(&file, [include_str!("../configs/cluster.properties"), &properties[id - 1]].concat());
        file
    })
}

fn property(suite: &Suite, file: &str, pattern: &str) -> String {
    regex(pattern).captures(&suite.read(file)).expect("a required property")[1].to_owned()
}

/// Adds a properties file and the suite's environment to `options`.
pub(crate) fn configured(suite: &Suite, file: &str, mut options: Options) -> Options {
    for (name, value) in suite.variables() {
        options = options.environment(&name, &value);
    }
    options.configured_listeners().argument(&format!("--config={}", suite.path(file).display()))
}

/// Returns options with small segments and a small journal, so that segments roll and are written back during a test.
pub(crate) fn rolling() -> Options {
    Options::new()
        .cores(2)
        .metrics()
        .set("log.segment.bytes", "2097152")
        .set("corelog.journal.file.bytes", "8388608")
        .set("corelog.journal.files.max", "4")
        .set("group.initial.rebalance.delay.ms", "500")
        .set("log.cleaner.backoff.ms", "1000")
        // Write-back may seal a segment of an internal topic early. The lag preserves the records that tests read.
        .set("log.cleaner.min.compaction.lag.ms", "86400000")
}

/// Runs `test` against a single broker at `$broker`, which may be Kafka or external.
///
/// Kafka's `DumpLogSegments` then verifies Corelog's files, which must include the `kinds` of `segments.py`.
pub(crate) fn with_broker(kinds: &[&str], test: impl FnOnce(&Suite)) {
    let suite = Suite::new();
    if is_kafka() {
        let _node = Node::plaintext(&suite, "");
        return test(&suite);
    }

    let mut broker = rolling().start_or_external();
    suite.set("broker", broker.address());
    test(&suite);
    if !broker.is_child_process() {
        return;
    }

    // Kafka's tool needs complete segment files. These are the steps of docs/operations.md.
    suite.run("corelog config set broker:1 corelog.journal.backlog.max.bytes=0 -b $broker").succeeds();
    eventually(Some("0".to_owned()), || {
        let metrics = http_get(broker.metrics(), "/metrics").expect("scrape the metrics");
        let backlogs = metrics.lines().filter(|line| line.starts_with("corelog_shard_backlog_bytes"));
        backlogs.filter_map(|line| line.rsplit(' ').next()).max().map(str::to_owned)
    });

    suite.set("data", broker.data_dir().display());
    let verify =
        |kinds: &[&str]| suite.check(format!("python $clients/segments.py $java_options $data {}", kinds.join(" ")));
    let kinds = if let ["sealed", others @ ..] = kinds {
        // Write-back starts after enough input, not after a time. It indexes a segment once the previous one is sealed.
        eventually(true, || {
            suite.run("seq -f %010000g 800 | kcat -P -b $broker -t filler -X enable.idempotence=true").succeeds();
            suite.run("ls $data/topics/filler-0/*[1-9]*.index").is_success
        });
        verify(&["sealed"]);
        others
    } else {
        kinds
    };
    assert!(broker.stop().success());
    verify(kinds);

    // The other I/O backend must be able to recover the same files.
    without_io_uring(|| broker.restart());
    assert!(broker.stop().success());
}
