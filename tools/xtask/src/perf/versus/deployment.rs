//! The running nodes of one competitor.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::error::Result;
use crate::perf::device::{Direction, Volume, VolumeType, Writes};
use crate::perf::launcher::{KAFKA_SEGMENT_BYTES, Launcher, Server, free_ports};
use crate::process::{self, TemporaryDirectory};

/// With the default intervals, neither retention nor compaction would happen within a run.
const MAINTENANCE_PROPERTIES: &str = "\
    log.initial.task.delay.ms=1000\n\
    log.retention.check.interval.ms=5000\n\
    log.segment.delete.delay.ms=1000\n\
    log.cleaner.backoff.ms=500\n";

/// A broker, and its column of the table.
pub(super) struct Competitor {
    pub(super) name: &'static str,
    /// `None` for Kafka.
    pub(super) binary: Option<PathBuf>,
    /// Further lines of `server.properties`.
    pub(super) properties: String,
    /// Whether its topics have `flush.messages=1`, with which Kafka syncs before it acknowledges.
    pub(super) flushes_messages: bool,
}

impl Competitor {
    pub(super) fn is_kafka(&self) -> bool {
        self.binary.is_none()
    }

    /// Kafka's columns differ only in a topic config. They share their nodes, and so the JIT compiler's work.
    pub(super) fn deployment_name(&self) -> &'static str {
        if self.is_kafka() { "Kafka" } else { self.name }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Setup {
    /// One node on the disk of the target directory.
    Unlimited,
    /// One node on a limited volume.
    Limited,
    /// Three unpinned nodes, each on its own limited volume.
    LimitedCluster,
}

/// A device that writes less than this in a second is idle.
const IDLE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Deployment<'a> {
    pub(super) launcher: &'a Launcher<'a>,
    /// The competitor that is being measured on these nodes.
    pub(super) competitor: &'a Competitor,
    pub(super) setup: Setup,
    /// The limit of each volume in bytes per second, unless the setup has none.
    pub(super) disk_rate: Option<u64>,
    /// The plaintext listener of the first node.
    pub(super) address: String,
    pub(super) tls_address: String,
    /// Declared before `nodes`, so that the processes end before their volumes are removed.
    servers: Vec<Server>,
    nodes: Vec<Node>,
}

struct Node {
    name: String,
    command: Command,
    volume: Option<Volume>,
    directory: TemporaryDirectory,
}

struct Ports {
    plaintext: u16,
    tls: u16,
    controller: u16,
}

impl<'a> Deployment<'a> {
    /// Starts nodes with empty data directories. A TLS listener needs the certificates in the work directory.
    pub(super) fn new(
        launcher: &'a Launcher<'a>,
        competitor: &'a Competitor,
        setup: Setup,
        volume_type: VolumeType,
        tls: bool,
    ) -> Result<Self> {
        let count = if setup == Setup::LimitedCluster { 3 } else { 1 };
        let mut ports = Vec::new();
        for free in free_ports::<9>()?.chunks(3).take(count) {
            ports.push(Ports { plaintext: free[0], tls: free[1], controller: free[2] });
        }

        let mut nodes = Vec::new();
        for index in 0..count {
            let name = format!("{}-{}", competitor.deployment_name(), index + 1);
            let properties = properties(&ports, index, tls.then(|| launcher.work())) + &competitor.properties;
            nodes.push(Node::new(launcher, competitor, setup, volume_type, name, ports[index].plaintext, &properties)?);
        }

        let address = format!("127.0.0.1:{}", ports[0].plaintext);
        let tls_address = format!("127.0.0.1:{}", ports[0].tls);
        let disk_rate = (setup != Setup::Unlimited).then_some(volume_type.bytes_per_second);
        let mut deployment =
            Self { launcher, competitor, setup, disk_rate, address, tls_address, servers: Vec::new(), nodes };
        deployment.start()?;
        Ok(deployment)
    }

    /// Starts the stopped nodes, and waits until they are ready.
    pub(super) fn start(&mut self) -> Result<()> {
        assert!(self.servers.is_empty(), "the nodes are already running");
        for node in &mut self.nodes {
            self.servers.push(self.launcher.spawn(&node.name, &mut node.command)?);
        }
        for server in &self.servers {
            server.wait_until_ready()?;
        }
        Ok(())
    }

    /// Writes all records that the nodes have only in memory, and returns [`Self::writes`] as of then.
    pub(super) fn flush(&mut self) -> Result<Vec<Writes>> {
        if self.competitor.is_kafka() {
            self.sync()?;
            return Ok(self.writes());
        }

        // Corelog keeps records in its own memory, and only a shutdown writes all of them to their segments.
        for server in &self.servers {
            server.signal(Signal::SIGTERM);
        }
        for server in self.servers.drain(..) {
            server.wait_for_success()?;
        }
        self.sync()?;

        let writes = self.writes();
        self.start()?;
        Ok(writes)
    }

    /// Waits until the nodes have written back the records that they had kept in their journals, and returns
    /// [`Self::writes`] as of then.
    pub(super) fn await_write_back(&self) -> Vec<Writes> {
        let deadline = Instant::now() + Duration::from_secs(300);
        let mut before = self.writes();
        loop {
            thread::sleep(Duration::from_secs(1));
            let after = self.writes();
            let is_idle = after.iter().zip(&before).all(|(after, before)| after.since(*before).bytes < IDLE_BYTES_MAX);
            if is_idle || Instant::now() > deadline {
                return after;
            }
            before = after;
        }
    }

    pub(super) fn kill(&mut self) {
        self.servers.clear();
    }

    /// The broker process of the first node.
    pub(super) fn pid(&self) -> Result<Pid> {
        if self.competitor.is_kafka() { self.servers[0].java_child() } else { Ok(self.servers[0].id()) }
    }

    pub(super) fn data_directory(&self) -> PathBuf {
        self.nodes[0].directory.path().join("data")
    }

    pub(super) fn set_limited(&self, direction: Direction, is_limited: bool) -> Result<()> {
        for volume in self.nodes.iter().flat_map(|node| &node.volume) {
            volume.set_limited(direction, is_limited)?;
        }
        Ok(())
    }

    /// Writes the dirty pages of the nodes' file systems.
    pub(super) fn sync(&self) -> Result<()> {
        process::run(Command::new("sync").arg("-f").args(self.nodes.iter().map(|node| node.directory.path())))
    }

    /// Returns the free blocks of the volumes to the host. Otherwise each sparse image would grow to its full size.
    pub(super) fn trim(&self) -> Result<()> {
        self.sync()?;
        for node in self.nodes.iter().filter(|node| node.volume.is_some()) {
            process::run(Command::new("fstrim").arg(node.directory.path()))?;
        }
        Ok(())
    }

    /// Deletes a topic and waits until its files are gone, so that their removal does not disturb the next run.
    pub(super) fn delete_topic(&self, name: &str) -> Result<()> {
        self.topic(&format!("delete {name}"))?;

        let prefix = format!("{name}-");
        for (node, server) in self.nodes.iter().zip(&self.servers) {
            let logs = node.directory.path().join(if self.competitor.is_kafka() { "data" } else { "data/topics" });
            server.wait_for(|| {
                let mut entries = fs::read_dir(&logs).ok()?.flatten();
                let has_partition = entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
                if has_partition { None } else { Some(()) }
            })?;
        }
        self.trim()
    }

    /// Returns the statistics of each node's device, or nothing if the data is not on a block device.
    pub(super) fn writes(&self) -> Vec<Writes> {
        self.nodes.iter().filter_map(|node| Writes::of(node.directory.path())).collect()
    }

    /// Runs `corelog topic ARGUMENTS`.
    pub(super) fn topic(&self, arguments: &str) -> Result<String> {
        self.launcher.topic(arguments, &self.address)
    }
}

impl Node {
    fn new(
        launcher: &Launcher<'_>,
        competitor: &Competitor,
        setup: Setup,
        volume_type: VolumeType,
        name: String,
        port: u16,
        properties: &str,
    ) -> Result<Self> {
        let directory = TemporaryDirectory::create(launcher.work().join(&name))?;
        let volume = if setup == Setup::Unlimited { None } else { Some(Volume::mount(directory.path(), volume_type)?) };
        let settings = directory.path().join("settings");
        fs::write(&settings, properties)?;

        let mut command = launcher.command("env", (setup != Setup::LimitedCluster).then_some("0"));
        command.args(volume.iter().flat_map(Volume::command_prefix));
        if let Some(binary) = &competitor.binary {
            command.arg(binary).args(["start", "--metrics", "off", "--cores", "1", "--config"]).arg(settings);
            command.arg("--data-dir").arg(directory.path().join("data"));
            if volume.is_some() {
                command.args(["--memory", "1G"]);
            }
        } else {
            command.args(["tests/clients/kafka.sh", &port.to_string()]).arg(directory.path());
            command.env("KAFKA_PROPERTIES", settings).env("KAFKA_SEGMENT_BYTES", KAFKA_SEGMENT_BYTES);
            command.env("KAFKA_HEAP", if volume.is_some() { "1g" } else { "2g" });
        }
        Ok(Self { name, command, volume, directory })
    }
}

/// Returns the configuration of node `index`, which is the same for Corelog and Kafka.
fn properties(ports: &[Ports], index: usize, certificates: Option<&Path>) -> String {
    let Ports { plaintext, tls, controller } = ports[index];
    let mut properties = MAINTENANCE_PROPERTIES.to_owned();
    let mut listeners = format!("PLAINTEXT://127.0.0.1:{plaintext}");

    if let Some(certificates) = certificates.map(Path::display) {
        listeners += &format!(",SSL://127.0.0.1:{tls}");
        properties += &format!(
            "ssl.keystore.type=PEM\n\
             ssl.keystore.location={certificates}/server.pem\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.location={certificates}/ca.crt\n"
        );
    }

    let voters: Vec<_> = (1..).zip(ports).map(|(id, ports)| format!("{id}@127.0.0.1:{}", ports.controller)).collect();
    properties += &format!(
        "node.id={}\n\
         listeners={listeners},CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners={listeners}\n\
         controller.listener.names=CONTROLLER\n\
         controller.quorum.voters={}\n\
         default.replication.factor={}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT\n\
         socket.listen.backlog.size=4096\n\
         share.coordinator.state.topic.replication.factor=1\n\
         share.coordinator.state.topic.min.isr=1\n",
        index + 1,
        voters.join(","),
        ports.len(),
    );
    properties
}
