//! A local cluster of three combined broker and controller processes.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::cluster_admin::{self, Quorum};
use corelog_client::driver::Driver;
use nix::sys::signal::Signal;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use procfs::process::Process;

use crate::server::{Server, command};
use crate::workload::topic::{call, cluster};
use crate::{Error, Result};

/// Node ids.
pub(super) const IDS: [i32; 3] = [1, 2, 3];

const WAIT_MAX: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Below Linux's ephemeral range, so that no client takes the port of a stopped node.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// The broker software.
#[derive(Clone, Debug)]
pub(super) enum System {
    Corelog { binary: PathBuf, arguments: Vec<String> },
    Kafka { jars: PathBuf },
}

impl System {
    /// Partitions created at a time. Kafka's brokers fall minutes behind when they create many more at once.
    pub(super) fn partitions_per_step(&self) -> i32 {
        match self {
            Self::Corelog { .. } => 5_000,
            Self::Kafka { .. } => 1_000,
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Corelog { .. } => "Corelog",
            Self::Kafka { .. } => "Kafka",
        }
    }
}

/// Resources used since the processes started.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// CPU seconds.
    pub(super) cpu: f64,
    /// Bytes written to the disk or the page cache; 0 if the kernel does not account for them.
    pub(super) written: u64,
    /// Current resident memory in bytes.
    pub(super) resident: u64,
}

/// The listeners of one node.
#[derive(Clone, Copy, Default)]
struct Ports {
    client: u16,
    peer: u16,
}

fn free_ports() -> Result<[Ports; 3]> {
    // Concurrent benchmarks start their search at different ports.
    let first = PORTS.start + (std::process::id() % 1_000 * 6) as u16;
    let mut free = (first..PORTS.end).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let mut next = || free.next().ok_or_else(|| Error::Options("no free port".to_owned()));

    let mut nodes = [Ports::default(); 3];
    for ports in &mut nodes {
        *ports = Ports { client: next()?, peer: next()? };
    }
    Ok(nodes)
}

/// Running nodes. Dropping them kills the processes and deletes their data.
pub(super) struct Nodes<'a> {
    system: &'a System,
    dir: PathBuf,
    /// Broker settings as `KEY=VALUE`.
    settings: &'a [&'a str],
    /// Additional environment variables.
    variables: Vec<(String, String)>,
    ports: [Ports; 3],
    servers: [Option<Server>; 3],
    stop: &'a AtomicBool,
}

fn index(id: i32) -> usize {
    IDS.iter().position(|known| *known == id).expect("the id is one of IDS")
}

impl<'a> Nodes<'a> {
    /// Forms a new cluster in a new subdirectory of `parent`.
    pub(super) fn start(
        system: &'a System,
        parent: &Path,
        settings: &'a [&'a str],
        variables: Vec<(String, String)>,
        stop: &'a AtomicBool,
    ) -> Result<Self> {
        let ports = free_ports()?;
        let dir = parent.join(format!("corelog-bench-{}", std::process::id()));
        fs::create_dir(&dir).map_err(Error::at_path(&dir))?;
        let mut nodes = Self { system, dir, settings, variables, ports, servers: [None, None, None], stop };

        if let System::Kafka { jars } = system {
            nodes.format_kafka(jars)?;
        }
        for id in IDS {
            nodes.spawn(id)?;
        }
        nodes.wait_until_complete()?;
        Ok(nodes)
    }

    fn path(&self, id: i32, suffix: &str) -> PathBuf {
        self.dir.join(format!("node-{id}{suffix}"))
    }

    fn format_kafka(&self, jars: &Path) -> Result<()> {
        let voters = IDS.map(|id| format!("{id}@127.0.0.1:{}", self.ports[index(id)].peer)).join(",");
        let mut formatting = Vec::new();
        for id in IDS {
            let Ports { client, peer } = self.ports[index(id)];
            let file = self.path(id, ".properties");
            let properties = format!(
                "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={voters}\n\
                 listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{peer}\n\
                 controller.listener.names=CONTROLLER\nlog.dirs={}\n{}\n",
                self.path(id, "").display(),
                self.settings.join("\n"),
            );
            fs::write(&file, properties).map_err(Error::at_path(&file))?;

            let mut format = java(jars, &["-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool"]);
            format.args(["format", "-t", "AAAAAAAAAAAAAAAAAAAAAA", "-c"]).arg(file);
            formatting.push((id, Server::start(&mut format, &self.path(id, ".log"))?));
        }

        for (id, mut tool) in formatting {
            let exit = loop {
                match tool.check() {
                    Ok(()) => self.pause(POLL_INTERVAL)?,
                    Err(exit) => break exit,
                }
            };
            if !self.path(id, "").join("meta.properties").exists() {
                return Err(Error::context("cannot format Kafka's storage", exit));
            }
        }
        Ok(())
    }

    /// Starts a node without waiting for it.
    pub(super) fn spawn(&mut self, id: i32) -> Result<()> {
        let mut start = match self.system {
            System::Corelog { binary, arguments } => self.corelog_command(id, binary, arguments),
            System::Kafka { jars } => {
                // The heap and collector of kafka-server-start.sh.
                let mut start =
                    java(jars, &["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "kafka.Kafka"]);
                start.arg(self.path(id, ".properties"));
                start
            }
        };
        self.servers[index(id)] = Some(Server::start(&mut start, &self.path(id, ".log"))?);
        Ok(())
    }

    fn corelog_command(&self, id: i32, binary: &Path, arguments: &[String]) -> Command {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let Ports { client, peer } = self.ports[index(id)];
        let seeds = self.ports.map(|ports| address(ports.peer)).join(",");

        let mut start = command(binary, None);
        start.args(["start", "--node-id", &id.to_string()]);
        start.args(["--listen", &address(client), "--peer-listen", &address(peer), "--seeds", &seeds]);
        start.args(["--metrics", "off", "--data-dir"]).arg(self.path(id, ""));
        for setting in self.settings {
            start.args(["--set", setting]);
        }

        if !arguments.iter().any(|argument| argument.starts_with("--memory")) {
            start.args(["--memory", "1G"]);
        }
        start.args(arguments).envs(self.variables.iter().cloned());
        start
    }

    /// Takes a node's process, in order to stop it.
    pub(super) fn take(&mut self, id: i32) -> Server {
        self.servers[index(id)].take().expect("the node is running")
    }

    /// Kills a node and deletes its data.
    pub(super) fn destroy(&mut self, id: i32) -> Result<()> {
        let server = self.take(id);
        server.signal(Signal::SIGKILL);
        server.wait_for_exit()?;

        let data = self.path(id, "");
        fs::remove_dir_all(&data).map_err(Error::at_path(&data))
    }

    pub(super) fn bootstrap(&self) -> Vec<Address> {
        self.ports.iter().map(|ports| Address::new("127.0.0.1", ports.client)).collect()
    }

    /// Creates a client, which connects on demand.
    pub(super) fn driver(&self) -> Driver {
        Driver::new(ClientConfig { request_timeout: REQUEST_TIMEOUT, ..ClientConfig::new(self.bootstrap()) })
    }

    /// Sleeps. Fails on an interrupt.
    pub(super) fn pause(&self, time: Duration) -> Result<()> {
        let until = Instant::now() + time;
        while !self.stop.load(Ordering::Relaxed) {
            match until.checked_duration_since(Instant::now()) {
                Some(left) => sleep(left.min(POLL_INTERVAL)),
                None => return Ok(()),
            }
        }
        Err(Error::Interrupted)
    }

    /// Fails with its last log lines if a node has exited.
    pub(super) fn check(&mut self) -> Result<()> {
        self.servers.iter_mut().flatten().try_for_each(Server::check)
    }

    /// Polls until `condition` returns a value. Its errors are retried.
    pub(super) fn wait_for<T>(
        &mut self,
        what: &str,
        mut condition: impl FnMut(&mut Driver) -> Result<Option<T>>,
    ) -> Result<T> {
        let start_time = Instant::now();
        let mut driver = self.driver();
        loop {
            let connected = driver.connect(POLL_INTERVAL).map_err(Error::other);
            let last_error = match connected.and_then(|()| condition(&mut driver)) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => String::new(),
                Err(error) => format!(": {error}"),
            };

            self.check()?;
            if start_time.elapsed() > WAIT_MAX {
                return Err(Error::Timeout(format!("timed out waiting for {what}{last_error}")));
            }
            self.pause(POLL_INTERVAL)?;
            // Reconnect if all nodes were unreachable.
            driver.poll(Duration::ZERO);
        }
    }

    /// Waits until all nodes are unfenced voters, and returns the id of the active controller.
    pub(super) fn wait_until_complete(&mut self) -> Result<i32> {
        for (server, ports) in self.servers.iter_mut().zip(self.ports) {
            if let Some(server) = server {
                server.wait_for(ports.client, self.stop)?;
            }
        }

        self.wait_for("three brokers and voters", |driver| {
            let quorum = quorum(driver)?;
            let voters = quorum.members.iter().filter(|member| member.is_voter).count();
            if voters != IDS.len() || cluster(driver)?.brokers.len() != IDS.len() {
                return Ok(None);
            }
            Ok(quorum.leader.filter(|leader| IDS.contains(leader)))
        })
    }

    /// Returns the summed usage of the running nodes.
    pub(super) fn usage(&self) -> Result<Usage> {
        let mut usage = Usage::default();
        for server in self.servers.iter().flatten() {
            // The clock ticks in /proc are too coarse for an idle process.
            let pid = server.pid().cast_signed();
            usage.cpu += Duration::from(clock_getcpuclockid(Pid::from_raw(pid))?.now()?).as_secs_f64();

            let process = Process::new(pid)?;
            usage.written += process.io().map_or(0, |io| io.write_bytes);
            usage.resident += process.status()?.vmrss.unwrap_or(0) * 1024;
        }
        Ok(usage)
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        for server in self.servers.iter().flatten() {
            server.signal(Signal::SIGKILL);
        }

        // Dropping a server waits for its exit, after which nothing writes to the directory.
        self.servers = [None, None, None];
        let _ = fs::remove_dir_all(&self.dir);
    }
}

pub(super) fn quorum(driver: &mut Driver) -> Result<Quorum> {
    let response = call(driver, cluster_admin::describe_quorum())?;
    cluster_admin::decode_describe_quorum(&response).map_err(Error::protocol)?.map_err(Error::other)
}

fn java(jars: &Path, arguments: &[&str]) -> Command {
    let mut java = command(Path::new("java"), None);
    java.arg("-cp").arg(jars.join("*")).args(arguments);
    java
}
