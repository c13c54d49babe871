//! Starts the brokers of a benchmark: local nodes of Corelog, of Apache Kafka or of any other Kafka-compatible broker.
//!
//! Each node has free loopback ports, an empty data directory and its own process group. The kernel kills it if this process dies.

mod node;
pub mod volume;

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::cluster_admin::{self, Quorum};
use corelog_client::driver::Driver;
use corelog_client::security::Security;
use node::Ports;
pub use node::{Broker, Software};
pub(crate) use node::{Node, Setup};

use crate::child::output;
use crate::machine::raise_open_files;
use crate::s3_server::S3Server;
use crate::server::{Server, pause};
use crate::workload::topic::{call, cluster};
use crate::{Error, Result};

const WAIT_MAX: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay of each request to the bucket, which is typical of S3.
const BUCKET_LATENCY: Duration = Duration::from_millis(30);

/// Below Linux's ephemeral range, so that no client takes the port of a stopped node.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Starts a single node in the empty directory `dir`, for a caller that supervises the process itself.
///
/// # Errors
/// If the node cannot be configured or started.
pub fn start_single(broker: &Broker, cores: &str, dir: &Path, ports: [u16; 4]) -> Result<Server> {
    let setup = Setup { shards: None, cores: Some(cores.to_owned()), ..Setup::default() };
    Node::create(broker, &setup, dir, &[ports.into()], 0)?.spawn(&broker.software, &setup, &[])
}

/// The nodes of one broker. Dropping them kills the processes and deletes their data.
pub(crate) struct Cluster<'a> {
    /// Declared before the directories, so that the processes end first.
    pub(crate) nodes: Vec<Node>,
    setup: Setup,
    bucket: Option<(S3Server, ScratchDir)>,
    dir: ScratchDir,
    security: &'a Security,
    stop: &'a AtomicBool,
}

impl<'a> Cluster<'a> {
    /// Forms a cluster in a new subdirectory of `parent`. A start-up error includes the broker's output.
    pub(crate) fn launch(
        broker: &Broker,
        setup: &Setup,
        parent: &Path,
        security: &'a Security,
        stop: &'a AtomicBool,
    ) -> Result<Self> {
        raise_open_files()?;
        let dir = ScratchDir::create(parent)?;
        let mut cluster = Self { nodes: Vec::new(), setup: setup.clone(), bucket: None, dir, security, stop };
        if setup.has_tls {
            cluster.create_certificate()?;
        }
        if setup.has_bucket {
            // In memory, the objects take no bandwidth from the nodes' disk.
            let objects = ScratchDir::create(Path::new("/dev/shm"))?;
            cluster.bucket = Some((S3Server::start(&objects.0, BUCKET_LATENCY).map_err(Error::other)?, objects));
            cluster.setup.properties.push("remote.log.storage.system.enable=true".to_owned());
            cluster.setup.properties.push(format!("corelog.remote.storage.url={}", S3Server::URL));
        }

        let ports = free_ports(setup.nodes * 4)?;
        let ports: Vec<_> = ports.chunks(4).map(|it| Ports::from([it[0], it[1], it[2], it[3]])).collect();
        for index in 0..setup.nodes {
            cluster.nodes.push(Node::create(broker, &cluster.setup, cluster.dir(), &ports, index)?);
        }
        cluster.start(&broker.software)?;
        Ok(cluster)
    }

    /// Returns the directory that has the nodes' directories, and room for other temporary files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir.0
    }

    /// Writes the nodes' key store, and a `client.properties` that trusts it.
    fn create_certificate(&mut self) -> Result<()> {
        let script = r#"cd "$1" && openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=broker -keyout key.pem -out trusted.pem \
            -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE && cat trusted.pem >>key.pem"#;
        output(std::process::Command::new("sh").args(["-c", script, "sh"]).arg(self.dir()))?;

        let dir = self.dir.0.display();
        let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={dir}/trusted.pem");
        let keys = format!("ssl.keystore.type=PEM\nssl.keystore.location={dir}/key.pem");
        self.setup.properties.extend(keys.lines().chain(trust.lines()).map(str::to_owned));
        let client = format!("security.protocol=SSL\n{trust}\n");
        fs::write(self.dir().join("client.properties"), client).map_err(Error::at_path(self.dir()))
    }

    /// Starts the stopped nodes, and waits until all are unfenced brokers and voters.
    pub(crate) fn start(&mut self, software: &Software) -> Result<()> {
        let variables = self.bucket.as_ref().map(|(server, _)| server.variables()).unwrap_or_default();
        for node in self.nodes.iter_mut().filter(|node| node.server.is_none()) {
            node.server = Some(node.spawn(software, &self.setup, &variables)?);
        }
        for node in &mut self.nodes {
            node.server.as_mut().expect("all nodes are started").wait_for(node.ports.client, self.stop)?;
        }

        let count = self.nodes.len();
        self.wait_for("the cluster to form", |driver| {
            // Other brokers than Corelog and Kafka need not have DescribeQuorum.
            let has_voters = count == 1
                || matches!(software, Software::Command(_))
                || quorum(driver)?.members.iter().filter(|member| member.is_voter).count() == count;
            Ok((has_voters && cluster(driver)?.brokers.len() == count).then_some(()))
        })
    }

    /// Returns the index of the active controller.
    pub(crate) fn controller(&mut self) -> Result<usize> {
        let ids = 1..=self.nodes.len() as i32;
        self.wait_for("a controller", |driver| {
            Ok(quorum(driver)?.leader.and_then(|leader| ids.clone().position(|id| id == leader)))
        })
    }

    /// Returns the listeners for the load, separated by commas.
    pub(crate) fn bootstrap(&self) -> String {
        let port = |node: &Node| if self.setup.has_tls { node.ports.tls } else { node.ports.client };
        self.nodes.iter().map(|node| format!("127.0.0.1:{}", port(node))).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (&Node, &Server)> {
        self.nodes.iter().filter_map(|node| Some((node, node.server.as_ref()?)))
    }

    /// Fails with its last log lines if a node has exited by itself.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.nodes.iter_mut().flat_map(|node| &mut node.server).try_for_each(Server::check)
    }

    /// Polls until `condition` returns a value. Its errors are retried.
    pub(crate) fn wait_for<T>(
        &mut self,
        what: &str,
        mut condition: impl FnMut(&mut Driver) -> Result<Option<T>>,
    ) -> Result<T> {
        let bootstrap = self.nodes.iter().map(|node| Address::new("127.0.0.1", node.ports.client)).collect();
        let security = self.security.clone();
        let mut driver =
            Driver::new(ClientConfig { request_timeout: REQUEST_TIMEOUT, security, ..ClientConfig::new(bootstrap) });

        let start_time = Instant::now();
        loop {
            let connected = driver.connect(Duration::from_secs(1)).map_err(Error::other);
            let last_error = match connected.and_then(|()| condition(&mut driver)) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => String::new(),
                Err(error) => format!(": {error}"),
            };

            self.check()?;
            if start_time.elapsed() > WAIT_MAX {
                return Err(Error::Timeout(format!("timed out waiting for {what}{last_error}")));
            }
            // The wait may be measured. This keeps both its error and the load of the polling small.
            pause(Duration::from_millis(5) + start_time.elapsed() / 50, self.stop)?;
            // Reconnect if all nodes were unreachable.
            driver.poll(Duration::ZERO);
        }
    }
}

fn quorum(driver: &mut Driver) -> Result<Quorum> {
    let response = call(driver, cluster_admin::describe_quorum())?;
    cluster_admin::decode_describe_quorum(&response).map_err(Error::protocol)?.map_err(Error::other)
}

/// Finds distinct loopback ports that the kernel does not assign by itself.
///
/// # Errors
/// If fewer than `count` are free.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    // Concurrent benchmarks start their search at different ports.
    let first = fastrand::u16(PORTS);
    let candidates = (first..PORTS.end).chain(PORTS.start..first);
    let mut free = candidates.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    (0..count).map(|_| free.next().ok_or_else(|| Error::Options("no free port".to_owned()))).collect()
}

struct ScratchDir(PathBuf);

impl ScratchDir {
    fn create(parent: &Path) -> Result<Self> {
        let path = parent.join(format!("corelog-bench-{:x}", fastrand::u64(..)));
        fs::create_dir_all(&path).and_then(|()| path.canonicalize()).map(Self).map_err(Error::at_path(parent))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
