//! The configuration and command line of one node. Corelog and Kafka get the same `server.properties`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use nix::sys::signal::Signal;

use super::volume::{FileSystem, Volume};
use crate::child::output;
use crate::server::{self, Server};
use crate::{Error, Result};

/// The program that a node runs.
#[derive(Clone, Debug)]
pub enum Software {
    /// A `corelog` binary, and further arguments of `corelog start`.
    Corelog(PathBuf, Vec<String>),
    /// A directory with the jars of Apache Kafka.
    Kafka(PathBuf),
    /// A shell command that execs a broker, with `{port}` and `{data}`, or with `{config}`.
    Command(String),
}

/// A program with its settings.
#[derive(Clone, Debug)]
pub struct Broker {
    /// The program.
    pub software: Software,
    /// Lines of `server.properties`, which take precedence over all others.
    pub properties: Vec<String>,
}

/// Parses a command, or a path followed by any `KEY=VALUE` properties.
impl FromStr for Broker {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if text.contains("{port}") || text.contains("{config}") {
            return Ok(Self { software: Software::Command(text.to_owned()), properties: Vec::new() });
        }

        let mut path = text;
        let mut properties = Vec::new();
        while let Some((rest, property)) = path.rsplit_once(' ')
            && property.contains('=')
        {
            properties.insert(0, property.to_owned());
            path = rest.trim_end();
        }

        let Ok(path) = fs::canonicalize(path) else {
            return Err(Error::Options(format!(
                "{path} is neither an executable, a directory of Kafka's jars nor a command containing {{port}} or {{config}}"
            )));
        };
        let software = if path.is_dir() { Software::Kafka(path) } else { Software::Corelog(path, Vec::new()) };
        Ok(Self { software, properties })
    }
}

impl Broker {
    /// Returns the program's name and version, followed by the properties.
    pub(crate) fn describe(&self) -> Result<String> {
        let program = match &self.software {
            Software::Corelog(binary, _) => {
                output(Command::new(binary).arg("--version"))?.replace("corelog", "Corelog")
            }
            Software::Kafka(jars) => {
                let version = fs::read_dir(jars).map_err(Error::at_path(jars))?.flatten().find_map(|jar| {
                    Some(jar.file_name().to_str()?.strip_prefix("kafka_2.13-")?.strip_suffix(".jar")?.to_owned())
                });
                let missing = || Error::Options(format!("{} has no kafka_2.13-VERSION.jar", jars.display()));
                format!("Kafka {}", version.ok_or_else(missing)?)
            }
            Software::Command(_) => "command".to_owned(),
        };
        Ok([&[program][..], &self.properties].concat().join(" "))
    }
}

/// The conditions under which every compared broker runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Of each Corelog node. With `None`, it has one for each of its cores.
    pub(crate) shards: Option<u32>,
    /// Corelog's budget and Kafka's heap, such as `1G`.
    pub(crate) memory: String,
    /// The cores of all nodes, in the syntax of `taskset`.
    pub(crate) cores: Option<String>,
    /// Gives each node a volume of this many GiB.
    pub(crate) volume: Option<(FileSystem, u32)>,
    pub(crate) has_tls: bool,
    pub(crate) has_bucket: bool,
    pub(crate) has_metrics: bool,
    /// Runs Corelog under Callgrind, because many virtual machines have no performance counters.
    pub(crate) counts_instructions: bool,
    /// Lines of `server.properties`.
    pub(crate) properties: Vec<String>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: 1,
            shards: Some(1),
            memory: "1G".to_owned(),
            cores: None,
            volume: None,
            has_tls: false,
            has_bucket: false,
            has_metrics: false,
            counts_instructions: false,
            properties: Vec::new(),
        }
    }
}

impl Setup {
    /// Returns the settings that affect a result, by name.
    pub(crate) fn options(&self) -> impl Iterator<Item = (String, String)> {
        let options = [
            ("nodes", Some(self.nodes.to_string())),
            ("shards", self.shards.map(|shards| shards.to_string())),
            ("memory", Some(self.memory.clone())),
            ("cores", self.cores.clone()),
            ("volume", self.volume.map(|(file_system, gibibytes)| format!("{file_system:?}, {gibibytes} GiB"))),
            ("tls", Some(self.has_tls.to_string())),
            ("callgrind", Some(self.counts_instructions.to_string())),
            ("properties", Some(self.properties.join(" "))),
        ];
        options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }
}

/// The listeners of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    controller: u16,
    pub(crate) tls: u16,
    pub(crate) metrics: u16,
}

impl From<[u16; 4]> for Ports {
    fn from([client, controller, tls, metrics]: [u16; 4]) -> Self {
        Self { client, controller, tls, metrics }
    }
}

pub(crate) struct Node {
    /// `None` while the node is stopped. Declared before the volume, so that the process ends first.
    pub(crate) server: Option<Server>,
    pub(crate) volume: Option<Volume>,
    pub(crate) ports: Ports,
    /// Has the configuration and the log, which are not on the volume.
    pub(crate) dir: PathBuf,
}

impl Node {
    /// Prepares node `index` of a cluster with these `ports`, in a subdirectory of `parent`.
    pub(super) fn create(broker: &Broker, setup: &Setup, parent: &Path, ports: &[Ports], index: usize) -> Result<Self> {
        let needs_config = setup.nodes > 1 || !setup.properties.is_empty();
        if needs_config && matches!(&broker.software, Software::Command(line) if !line.contains("{config}")) {
            return Err(Error::Options("this row configures the broker, so its command needs {config}".to_owned()));
        }

        let dir = parent.join(format!("node-{}", index + 1));
        let mut node = Self { server: None, volume: None, ports: ports[index], dir };
        fs::create_dir_all(node.disk()).map_err(Error::at_path(parent))?;
        if let Some((file_system, gibibytes)) = setup.volume {
            node.volume = Some(Volume::mount(&node.disk(), file_system, gibibytes)?);
        }

        let lines = [&[node.properties(setup, ports, index)][..], &setup.properties, &broker.properties].concat();
        fs::write(node.config(), lines.join("\n")).map_err(Error::at_path(parent))?;
        Ok(node)
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    pub(crate) fn disk(&self) -> PathBuf {
        self.dir.join("disk")
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.disk().join("data")
    }

    /// A killed Valgrind does not remove its pipes, so they belong in the node's directory.
    pub(crate) fn vgdb_option(&self) -> String {
        format!("--vgdb-prefix={}/vgdb", self.dir.display())
    }

    fn properties(&self, setup: &Setup, ports: &[Ports], index: usize) -> String {
        let Ports { client, controller, tls, .. } = self.ports;
        let mut listeners = format!("PLAINTEXT://127.0.0.1:{client}");
        if setup.has_tls {
            listeners += &format!(",SSL://127.0.0.1:{tls}");
        }
        let voters: Vec<_> =
            (1..).zip(ports).map(|(id, ports)| format!("{id}@127.0.0.1:{}", ports.controller)).collect();
        let replicas = ports.len().min(3);
        let in_sync = replicas.min(2);

        format!(
            "process.roles=broker,controller\n\
             node.id={}\n\
             log.dirs={}\n\
             listeners={listeners},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners={listeners}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT\n\
             controller.listener.names=CONTROLLER\n\
             controller.quorum.voters={}\n\
             socket.listen.backlog.size=4096\n\
             default.replication.factor={replicas}\n\
             offsets.topic.replication.factor={replicas}\n\
             transaction.state.log.replication.factor={replicas}\n\
             transaction.state.log.min.isr={in_sync}\n\
             share.coordinator.state.topic.replication.factor={replicas}\n\
             share.coordinator.state.topic.min.isr={in_sync}",
            index + 1,
            self.data().display(),
            voters.join(","),
        )
    }

    /// Starts the process with further environment `variables`, without waiting for it.
    pub(super) fn spawn(&self, software: &Software, setup: &Setup, variables: &[(String, String)]) -> Result<Server> {
        let mut command = server::command(Path::new("env"), setup.cores.as_deref());
        command.envs(variables.iter().cloned()).args(self.volume.iter().flat_map(Volume::command_prefix));

        match software {
            // Earlier releases must accept these options too.
            Software::Corelog(binary, arguments) => {
                if setup.counts_instructions {
                    command.args(["valgrind", "--tool=callgrind", "--instr-atstart=no", "--max-threads=2000"]);
                    command
                        .arg(self.vgdb_option())
                        .arg(format!("--callgrind-out-file={}/callgrind", self.dir.display()));
                }
                let metrics =
                    if setup.has_metrics { format!("127.0.0.1:{}", self.ports.metrics) } else { "off".to_owned() };
                command.arg(binary).args(["start", "--memory", &setup.memory, "--metrics", &metrics, "--config"]);
                command.arg(self.config()).args(setup.shards.map(|shards| format!("--cores={shards}"))).args(arguments);
                // Valgrind's support for io_uring is incomplete.
                command.args(setup.counts_instructions.then_some("--io-backend=epoll"));
            }
            Software::Kafka(jars) => {
                if !self.data().exists() {
                    let mut format = Command::new("java");
                    format.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(jars.join("*")).arg("kafka.tools.StorageTool");
                    output(format.args(["format", "-t", "AAAAAAAAAAAAAAAAAAAAAA", "-c"]).arg(self.config()))?;
                }
                // As in kafka-server-start.sh, the heap has a fixed size and the collector is G1.
                command.arg("java").args(["-Xms", "-Xmx"].map(|option| format!("{option}{}", setup.memory)));
                command.args(["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-cp"]).arg(jars.join("*"));
                command.arg("kafka.Kafka").arg(self.config());
            }
            Software::Command(line) => {
                let line = line
                    .replace("{port}", &self.ports.client.to_string())
                    .replace("{data}", &self.data().to_string_lossy())
                    .replace("{config}", &self.config().to_string_lossy());
                command.args(["sh", "-c", &format!("exec {line}")]);
            }
        }
        Server::start(&mut command, &self.dir.join("log"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The data is discarded, so a clean shutdown would only take time.
        if let Some(server) = &self.server {
            server.signal(Signal::SIGKILL);
        }
    }
}
