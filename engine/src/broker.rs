//! Broker startup: selects cores and the I/O backend, binds ports, recovers the data directory and runs the reactors.
//!
//! Ports are bound first, so that a second broker on the same port fails before touching data. Client ports refuse
//! connections until the node can serve. The data directory is locked before anything is written to it.

mod cluster_id;
pub mod conversion;
mod log_dir_watch;
mod log_dirs;
mod membership;
mod metadata_repair;
mod replacement;
mod spare_copies;

use std::fs::{File, TryLockError};
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use corelog_base::config::{
    BrokerConfig, ClusterIdError, ConfigError, Endpoint, LogDirSet, Loggers, MEMORY_BYTES_MIN, NamedEndpoint,
    SegmentReads, TlsRole,
};
use corelog_base::io::Action;
use corelog_base::limits::BATCH_BYTES_MAX;
use corelog_base::metrics::MetricsSnapshot;
use corelog_base::types::{Now, SHARDS_MAX};
use corelog_http::{Access, Service, WebConsole};
use corelog_metadata::ids::ClusterId;
use corelog_shard::node::Machine;
use corelog_shard::recovery::{self, StartOptions, StartReport};
use corelog_shard::shard::{Event, Message, StartError, StartErrorKind};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

use self::log_dir_watch::LogDirWatch;
use crate::admin::service::{ServiceServer, drainer};
use crate::admin::{AdminError, AdminServer, access};
use crate::config::host_name;
use crate::log::log;
use crate::metrics::{MetricsCollector, Phase};
use crate::net::connections::ConnectionLimits;
use crate::net::listener::{ListenError, Listener};
use crate::node::{self, ControlSpec, ShardSpec};
use crate::peer::{DiscoveryError, FoundingId, PeerSecurity, PeerSecurityError, PeerTransport};
use crate::reactor::{ConnectionQuota, Exit, ReactorConfig, ReactorError, StateMachine};
use crate::runtime::backend::{BackendChoice, IoBackend, Unavailable, has_fallen_back, report_fallback};
use crate::runtime::disk::DirectDisk;
use crate::runtime::file::DiskFiles;
use crate::runtime::host::qualified_host_name;
use crate::runtime::ring::{Features, Ring};
use crate::runtime::stop::Stop;
use crate::runtime::{clock, limits, random};
use crate::sasl::{Sasl, SaslError};
use crate::stats::CredentialStats;
use crate::systemd;
use crate::tls::{TlsError, TlsListener, TlsService};

/// How long startup waits for a lock. The in-flight writes of a killed broker hold the journal locks briefly.
const LOCK_WAIT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(100);
/// Allowance in a peer frame for data besides the largest batch.
const PEER_FRAME_OVERHEAD_BYTES: usize = 16 << 20;

/// Creates the web console, given the listener through which it reaches the broker.
pub type NewConsole = Box<dyn FnOnce(Access) -> Arc<dyn WebConsole> + Send + Sync>;

/// Arguments of [`run`].
pub struct BrokerOptions {
    /// The validated configuration.
    pub config: BrokerConfig,
    /// The levels of the log filter, which clients can change.
    pub loggers: Arc<Loggers>,
    /// Start even if acknowledged records are corrupt.
    pub accept_loss: bool,
    /// Adopt the directories if they are Kafka's.
    pub adoption: Option<conversion::ConversionOptions>,
    /// Make this node the only voter of the metadata quorum.
    pub force_new_quorum: bool,
    /// Number of cores, one shard each. `None` uses as many as CPU affinity and memory allow.
    pub cores: Option<u32>,
    /// Address of `/metrics` and the probes. `None` disables them.
    pub metrics: Option<Endpoint>,
    /// Whether a free port is used if that of `metrics` is taken, as by another node on this host.
    pub is_metrics_port_optional: bool,
    /// The web console to serve at the metrics address.
    pub console: Option<NewConsole>,
    /// The REST services, each with its address.
    pub services: Vec<(Endpoint, Arc<dyn Service>)>,
    /// The requested I/O backend.
    pub io_backend: BackendChoice,
}

/// Startup summary, reported once the broker accepts clients.
#[derive(Debug)]
pub struct Ready {
    /// The bound address of the first listener, or of the peer listener on a dedicated controller.
    pub address: SocketAddr,
    /// The bound address of the peer listener or the controller listener, if the node has one.
    pub peer_address: Option<SocketAddr>,
    /// The name and bound address of every listener.
    pub listeners: Vec<(String, SocketAddr)>,
    /// The bound metrics address.
    pub metrics: Option<SocketAddr>,
    /// The URL of the web console.
    pub console: Option<String>,
    /// The name and URL of each REST service.
    pub services: Vec<(&'static str, String)>,
    /// Number of shards.
    pub cores: u32,
    /// The I/O backend in use: epoll if any shard has fallen back to it.
    pub io_backend: IoBackend,
    /// The recovery report.
    pub report: StartReport,
    /// How long recovery took.
    pub recovery: Duration,
}

/// A broker failed to start or to keep running.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The core count is invalid for this configuration.
    #[error(transparent)]
    Cores(ConfigError),
    /// The requested I/O backend is not usable.
    #[error(transparent)]
    Backend(Unavailable),
    /// SASL could not be set up.
    #[error(transparent)]
    Sasl(#[from] SaslError),
    /// A Kafka listener could not be bound.
    #[error(transparent)]
    Listen(ListenError),
    /// A key store, trust store or TLS setting is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The metrics server could not be started.
    #[error(transparent)]
    Metrics(AdminError),
    /// A REST service could not be started.
    #[error("cannot serve the {0}: {1}")]
    Service(&'static str, String),
    /// A listen address could not be resolved.
    #[error("cannot listen on {0}: {1}")]
    Address(Endpoint, io::Error),
    /// The data directory could not be opened or locked.
    #[error("cannot use the data directory {path}: {1}; choose another --data-dir", path = .0.display())]
    Directory(PathBuf, io::Error),
    /// Another process holds the lock on the data directory.
    #[error("the data directory {} is in use by another process: stop it, or choose another --data-dir", .0.display())]
    Locked(PathBuf),
    /// A directory is Kafka's, and the operator has not asked to adopt it.
    #[error(
        "{0} is an Apache Kafka data directory, and nothing was changed; choose another directory, or take it over \
         with --adopt, after `corelog check --config`"
    )]
    KafkaDirectory(String),
    /// Another process holds Kafka's lock on a directory.
    #[error("{} is in use by Kafka or by another conversion; stop that first", .0.display())]
    KafkaRunning(PathBuf),
    /// An adoption was interrupted.
    #[error("the adoption of this node was interrupted; complete it with `corelog start --adopt`")]
    AdoptionIncomplete,
    /// An export was interrupted.
    #[error("the export of this node was interrupted; complete it with `corelog export --to-kafka`")]
    ExportIncomplete,
    /// An adoption failed. It can be run again.
    #[error("cannot adopt Kafka's directories: {0}")]
    Adoption(corelog_adoption::Error),
    /// An export failed. It can be run again.
    #[error("cannot export to Kafka: {0}")]
    Export(corelog_adoption::Error),
    /// This log directory belongs to a set of which another is not configured, or is empty.
    #[error(
        "{0} is one of several log directories, and another is missing or empty; check log.dirs and the mounts \
         (a drained directory can be taken out only if it has the highest number in its log-dir.metadata)"
    )]
    IncompleteLogDirs(String),
    /// A log directory failed while the node ran. The caller must replace the process, which then starts without it.
    #[error("log directory {path} has failed: {message}")]
    LogDirFailed {
        /// The directory.
        path: String,
        /// The error that stopped the node.
        message: String,
    },
    /// The node has stopped cleanly, because this offline log directory was replaced. The caller must replace the process.
    #[error("log directory {0} is an empty replacement")]
    LogDirReplaced(String),
    /// Two log directories claim the same number.
    #[error("log directories {0} and {1} belong to different brokers, or one is a copy of the other")]
    ConflictingLogDirs(String, String),
    /// The settings between nodes are unusable.
    #[error(transparent)]
    PeerSecurity(#[from] PeerSecurityError),
    /// The seeds contradict the configuration or the data directory.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The node was not given the id of its cluster.
    #[error(transparent)]
    ClusterId(#[from] ClusterIdError),
    /// Recovery failed.
    #[error("{}", .0.message)]
    Start(StartError),
    /// A reactor failed.
    #[error(transparent)]
    Reactor(ReactorError),
    /// Another system call failed.
    #[error("{0}: {1}")]
    System(&'static str, io::Error),
}

/// Runs a broker on the calling thread until shutdown or a fatal error.
///
/// # Errors
/// Startup or the I/O backend failed. A fatal storage error is reported as [`Exit::Fatal`].
pub fn run(mut options: BrokerOptions, stop: Stop, ready: impl FnOnce(&Ready)) -> Result<Exit, BrokerError> {
    // Recovery opens every journal file.
    limits::raise_open_files();
    let resources = Resources::select(&mut options)?;
    let mut ports = match Ports::bind(&mut options.config, &stop) {
        Ok(ports) => ports,
        Err(error) => return Err(conversion::blame_kafka(&options.config, options.adoption.is_some(), error)),
    };
    let http = HttpServers::start(&mut options, &resources, &ports)?;

    let adopt = || conversion::begin_adoption(&options.config, options.adoption.as_ref(), &mut ports, resources.cores);
    let adoption = stop.run_interruptible(adopt)?;
    let _locks = stop.run_interruptible(|| log_dirs::open(&mut options.config))?;
    if let Some(adoption) = adoption {
        stop.run_interruptible(|| adoption.complete(&mut options.config))?;
    }

    options.config.log_dirs.replacements = stop.run_interruptible(|| replacement::find_all(&options.config));
    cluster_id::load(&mut options.config)?;
    log_start(&options.config, resources.cores);

    let known_cluster = find_cluster(&options.config, &mut ports, &http, &stop)?;
    let recovered = open_data_directory(&options, resources.cores, &ports, known_cluster, &stop)?;
    serve(&options, resources, ports, &http, recovered, stop, ready)
}

/// The cores and the I/O backend of a node.
struct Resources {
    allowed_cpus: Vec<usize>,
    /// The number of shards.
    cores: u32,
    /// One for each shard, and one for the control plane.
    reactors: u32,
    features: Features,
}

impl Resources {
    /// Makes the selection, and turns off the settings that the backend does not support.
    fn select(options: &mut BrokerOptions) -> Result<Self, BrokerError> {
        let config = &mut options.config;
        let allowed_cpus = allowed_cpus();
        // A container's CPU quota may be lower than its number of visible cores.
        let usable = thread::available_parallelism().map_or(usize::MAX, usize::from).min(allowed_cpus.len());
        let wanted = if config.is_broker() { usable } else { 1 };
        let cores = cores(config, options.cores, wanted).map_err(BrokerError::Cores)?;

        let reactors = cores + 1;
        let features = select_features(options.io_backend, reactors)?;
        config.segment_reads = segment_reads(config.segment_reads, features);
        Ok(Self { allowed_cpus, cores, reactors, features })
    }
}

/// The ports for Kafka clients and other nodes, with their security.
struct Ports {
    /// The client listeners, which do not listen yet. A dedicated controller has none.
    clients: Vec<Listener>,
    /// The host and port that each of those advertises.
    advertised: Vec<(String, u16)>,
    /// The peer listener or the controller listener, until `peers` takes it.
    control: Option<Listener>,
    peers: Option<PeerTransport>,
    tls: TlsService,
    sasl: Sasl,
}

impl Ports {
    /// Binds the ports, and enters those that the system has chosen in `config`.
    fn bind(config: &mut BrokerConfig, stop: &Stop) -> Result<Self, BrokerError> {
        let tls = membership::start_tls(config)?;
        let clients = if config.is_broker() { reserve_listeners(config)? } else { Vec::new() };
        let control = match membership::control_endpoint(config) {
            Some(endpoint) => Some(Listener::bind(resolve(endpoint)?).map_err(BrokerError::Listen)?),
            None => None,
        };
        let advertised = advertised(config, &clients)?;
        membership::complete_address(config, control.as_ref(), &advertised);

        let has_clients = config.is_broker() || config.controller_listener().is_some();
        let sasl = if has_clients { stop.run_interruptible(|| Sasl::start(config))? } else { Sasl::default() };
        Ok(Self { clients, advertised, control, peers: None, tls, sasl })
    }

    /// Starts the peer thread, unless it is running. Its hellos name `own_cluster` from then on.
    fn start_peers(
        &mut self,
        config: &BrokerConfig,
        own_cluster: Option<(ClusterId, FoundingId)>,
    ) -> Result<&PeerTransport, BrokerError> {
        let peers = match self.peers.take() {
            Some(peers) => peers,
            None => {
                let security = PeerSecurity::new(config, &self.tls, &self.sasl)?;
                membership::start_peers(self.control.take(), config, own_cluster, security)?
            }
        };
        if let Some((cluster_id, founding)) = own_cluster {
            peers.set_cluster(cluster_id, founding);
        }
        Ok(self.peers.insert(peers))
    }
}

/// The admin server and the REST services. They respond from before recovery until they are dropped.
struct HttpServers {
    collector: Option<MetricsCollector>,
    admin: Option<AdminServer>,
    console_url: Option<String>,
    services: Vec<ServiceServer>,
}

impl HttpServers {
    fn start(options: &mut BrokerOptions, resources: &Resources, ports: &Ports) -> Result<Self, BrokerError> {
        let bound: Vec<_> = ports.clients.iter().map(Listener::address).collect();
        let select_access = || access::select(&options.config, &bound, &ports.advertised, &ports.tls);
        let services = start_services(options, &ports.tls, select_access)?;

        let console = options.console.take().map(|create| create(select_access().0));
        let has_console = console.is_some();
        let (collector, admin) = start_metrics(options, resources.reactors, &ports.tls, console)?.unzip();
        if let Some(collector) = &collector {
            let tls = ports.tls.clone();
            let sasl = ports.sasl.clone();
            collector.watch_credentials(move || CredentialStats { tls: tls.stats(), jwks: sasl.jwks_stats() });

            let sources: Vec<_> = services.iter().map(ServiceServer::stats_source).collect();
            collector.watch_services(move || sources.iter().map(|source| source()).collect());
        }

        let scheme = if ports.tls.find(|role| *role == TlsRole::Admin).is_some() { "https" } else { "http" };
        let console_url = match &admin {
            Some(server) if has_console => Some(format!("{scheme}://{}/", server.address())),
            _ => None,
        };
        Ok(Self { collector, admin, console_url, services })
    }

    /// Shows `phase` in the probes and metrics.
    fn enter(&self, phase: Phase) {
        if let Some(collector) = &self.collector {
            collector.enter(phase);
        }
        if phase == Phase::Serving {
            self.services.iter().for_each(ServiceServer::begin_serving);
        }
    }
}

/// Starts the peer thread if the node needs one. Returns the id of the cluster to join, unless the node founds one.
fn find_cluster(
    config: &BrokerConfig,
    ports: &mut Ports,
    http: &HttpServers,
    stop: &Stop,
) -> Result<Option<ClusterId>, BrokerError> {
    if config.control_address().is_none() {
        return Ok(None);
    }

    if let Some(collector) = &http.collector {
        collector.begin_discovery();
    }
    systemd::report(Phase::Discovering);
    let known_cluster = stop.run_interruptible(|| {
        let own_cluster = membership::own_cluster(config)?;
        membership::find_cluster(ports.start_peers(config, own_cluster)?, config, own_cluster.is_none())
    })?;
    http.enter(Phase::Recovering);

    // Before recovery, which ties a new data directory to the cluster.
    if let Some(id) = known_cluster {
        config.cluster_id.public(id)?;
    }
    Ok(known_cluster)
}

/// The result of recovery.
struct Recovered {
    /// The shards in order, and then the control plane.
    machines: Vec<Machine>,
    files: DiskFiles,
    report: StartReport,
    duration: Duration,
}

/// Recovers or creates the data directory, and records its ids.
fn open_data_directory(
    options: &BrokerOptions,
    cores: u32,
    ports: &Ports,
    known_cluster: Option<ClusterId>,
    stop: &Stop,
) -> Result<Recovered, BrokerError> {
    let config = &options.config;
    let directory = Path::new(&config.log_dirs.data_dir);
    if !config.has_peers() {
        membership::found_alone(directory)?;
    }

    let started = Instant::now();
    let attempt = || recover(options, directory, &ports.advertised, cores, known_cluster);
    let run_recovery = || match (attempt(), &ports.peers) {
        (Err(BrokerError::Start(error)), Some(peers))
            if error.kind == StartErrorKind::CorruptMetadata && !options.force_new_quorum =>
        {
            metadata_repair::replace_log(peers, config, error).map_err(BrokerError::Start)?;
            attempt()
        }
        (result, _) => result,
    };
    let (machines, report, files) = stop.run_interruptible(|| systemd::during_recovery(run_recovery))?;
    let duration = started.elapsed();
    log_recovery(&report, duration, &files, directory);

    // A directory that recovery refuses must stay unchanged.
    log_dirs::restrict_metadata(config);
    cluster_id::store(config, &report.cluster_id)?;
    replacement::record_mount_points(config, report.offline_log_dirs);
    for (dir, number) in config.log_dirs.paths().zip(0..=u8::MAX) {
        if !report.offline_log_dirs.contains(number) {
            spare_copies::save(Path::new(dir));
        }
    }
    if let Some(peers) = &ports.peers {
        let (cluster_id, directory_id) = membership::directory_ids(directory)?.expect("recovery wrote the superblock");
        peers.set_identity(cluster_id, directory_id);
    }
    Ok(Recovered { machines, files, report, duration })
}

/// Runs the reactors until the node stops.
fn serve(
    options: &BrokerOptions,
    resources: Resources,
    ports: Ports,
    http: &HttpServers,
    recovered: Recovered,
    stop: Stop,
    ready: impl FnOnce(&Ready),
) -> Result<Exit, BrokerError> {
    let Resources { allowed_cpus, cores, features, .. } = resources;
    let Ports { clients, peers, tls, sasl, .. } = ports;
    let Recovered { mut machines, files, report, duration } = recovered;
    let config = &options.config;
    let unusable = |error| BrokerError::Directory(PathBuf::from(&config.log_dirs.data_dir), error);

    // Dynamic settings apply from the first client on.
    tls.apply_and_wait(machines[0].as_shard().expect("the shards come first").tls_listeners());
    for shard in machines.iter_mut().filter_map(Machine::as_shard_mut) {
        shard.set_loggers(Arc::clone(&options.loggers));
        if let Some(admin) = &http.admin {
            shard.set_load_source(admin.load());
        }
    }

    let offline_log_dirs = report.offline_log_dirs;
    let mut watch = None;
    if config.log_dirs.count() > 1 {
        watch = Some(LogDirWatch::start(config.clone(), &report, stop.handle()).map_err(unusable)?);
    }

    let mut shards = shard_specs(machines, files, allowed_cpus).map_err(unusable)?;
    let control = ControlSpec { reactor: shards.pop().expect("the control plane comes last"), peers: peers.as_ref() };
    let reactors = ReactorConfig {
        features,
        backend_choice: options.io_backend,
        metrics: http.collector.clone(),
        tls,
        sasl,
        remote: config.remote.clone(),
        log_dir_watch: watch.as_ref().map(|watch| watch.sender.clone()),
        ..reactor_config(config, cores)
    };

    let peer_address = peers.as_ref().and_then(PeerTransport::address);
    let summary = Ready {
        address: clients.first().map(Listener::address).or(peer_address).expect("a node has a listener"),
        peer_address,
        listeners: reactors.listener_names.iter().cloned().zip(clients.iter().map(Listener::address)).collect(),
        metrics: http.admin.as_ref().map(AdminServer::address),
        console: http.console_url.clone(),
        services: http.services.iter().map(|server| (server.name, server.url.clone())).collect(),
        cores,
        io_backend: features.backend,
        report,
        recovery: duration,
    };
    let on_ready = || ready(&announce(config.node_id, http, summary));

    http.enter(Phase::Joining);
    systemd::report(Phase::Joining);
    stop.drain_on_signal(drainer(&http.services));
    let is_stopping = stop.watch_signals();
    let exit = node::run(reactors, clients, shards, Some(control), stop, on_ready).map_err(BrokerError::Reactor)?;
    if !is_stopping()
        && let Some(error) = restart_cause(config, &exit, offline_log_dirs, watch.as_ref())
    {
        return Err(error);
    }
    Ok(exit)
}

/// Reports that the node accepts clients. Returns `summary` with the backend on which the reactors have started.
fn announce(node_id: i32, http: &HttpServers, mut summary: Ready) -> Ready {
    if has_fallen_back() {
        summary.io_backend = IoBackend::Epoll;
    }
    http.enter(Phase::Serving);
    systemd::report(Phase::Serving);
    log_ready(node_id, &summary);
    summary
}

/// Returns the failure or replacement of a log directory that has ended the node, if any.
fn restart_cause(
    config: &BrokerConfig,
    exit: &Exit,
    offline_log_dirs: LogDirSet,
    watch: Option<&LogDirWatch>,
) -> Option<BrokerError> {
    match exit {
        Exit::Fatal { message } => {
            let path = log_dirs::find_new_failure(config, offline_log_dirs, |_| {})?;
            Some(BrokerError::LogDirFailed { path: path.to_owned(), message: message.clone() })
        }
        Exit::Stopped(_) => watch?.change(),
    }
}

fn log_start(config: &BrokerConfig, cores: u32) {
    tracing::info!(
        version = %env!("CARGO_PKG_VERSION"),
        node_id = config.node_id,
        pid = std::process::id(),
        log_dirs = %config.log_dirs.paths().collect::<Vec<_>>().join(","),
        cores,
        memory_bytes = config.memory.total,
        "starting Corelog"
    );
}

fn log_ready(node_id: i32, ready: &Ready) {
    let listeners: Vec<_> = ready.listeners.iter().map(|(name, address)| format!("{name}://{address}")).collect();
    tracing::info!(
        node_id,
        cluster_id = %ready.report.cluster_id,
        listeners = %listeners.join(","),
        peer_listener = ready.peer_address.map(tracing::field::display),
        admin_listener = ready.metrics.map(tracing::field::display),
        io_backend = %ready.io_backend,
        "ready"
    );
}

fn log_recovery(report: &StartReport, duration: Duration, files: &DiskFiles, directory: &Path) {
    if !files.direct_io {
        tracing::warn!("{} does not support O_DIRECT: using buffered writes with fdatasync", directory.display());
    }
    for (level, line) in &report.lines {
        log(*level, line);
    }
    let outcome = match (report.is_new, report.was_clean) {
        (true, _) => "created the data directory",
        (false, true) => "opened the data directory after a clean shutdown",
        (false, false) => "recovered after an unclean shutdown",
    };
    let events = report.events.iter().filter(|event| !(report.was_clean && event.is_routine()));
    let found = events.map(|event| event.description()).collect::<Vec<_>>().join("; ");
    tracing::info!(
        cluster_id = %report.cluster_id,
        duration_ms = duration.as_millis() as u64,
        journal_entries = report.entries,
        replayed_bytes = report.replayed_bytes,
        found = Some(found.as_str()).filter(|found| !found.is_empty()),
        "{outcome}"
    );
}

/// Gives each machine its files and core. Shards are pinned only if they use every allowed core; the control plane never
/// is.
fn shard_specs(machines: Vec<Machine>, files: DiskFiles, allowed: Vec<usize>) -> io::Result<Vec<ShardSpec<Machine>>> {
    let files = files.split(machines.len())?;
    let is_pinned = machines.iter().filter_map(Machine::as_shard).count() >= allowed.len();

    let mut cpus = allowed.into_iter().cycle();
    let mut specs = Vec::new();
    for (machine, files) in machines.into_iter().zip(files) {
        let next_cpu = cpus.next();
        let cpu = if is_pinned && machine.as_shard().is_some() { next_cpu } else { None };
        specs.push(ShardSpec { machine, files, cpu });
    }
    Ok(specs)
}

/// Creates the data directory and locks it until the returned file is closed, waiting up to [`LOCK_WAIT`].
///
/// The journal locks are not sufficient: in a new directory, the superblock is written before any journal exists.
fn lock_directory(directory: &Path) -> Result<File, BrokerError> {
    let failed = |error| BrokerError::Directory(directory.to_owned(), error);
    let file = std::fs::create_dir_all(directory).and_then(|()| File::open(directory)).map_err(failed)?;
    let deadline = Instant::now() + LOCK_WAIT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => thread::sleep(LOCK_RETRY),
            Err(TryLockError::WouldBlock) => return Err(BrokerError::Locked(directory.to_owned())),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
    }
}

/// Selects the I/O backend and its features, and warns about a fallback.
fn select_features(choice: BackendChoice, shards: u32) -> Result<Features, BrokerError> {
    let (backend, fallback) = choice.resolve(shards).map_err(BrokerError::Backend)?;
    if let Some(reason) = fallback {
        report_fallback(&reason);
    }
    let requested = Features { backend, ..Features::NEWEST };
    Ring::with_fallback(requested, 1, choice)
        .map(|ring| ring.features())
        .map_err(|error| BrokerError::System("cannot set up the I/O backend", error))
}

/// Binds the client listeners, without listening yet.
fn reserve_listeners(config: &BrokerConfig) -> Result<Vec<Listener>, BrokerError> {
    let mut sockets = Vec::new();
    for NamedEndpoint { endpoint, .. } in config.listeners.iter() {
        let shares_port = config.listeners.is_port_shared(endpoint.port);
        let socket = Listener::reserve(resolve(endpoint)?, config.network.socket_options, shares_port);
        sockets.push(socket.map_err(BrokerError::Listen)?);
    }
    Ok(sockets)
}

/// Starts the admin HTTP server, if enabled.
fn start_metrics(
    options: &BrokerOptions,
    cores: u32,
    tls: &TlsService,
    console: Option<Arc<dyn WebConsole>>,
) -> Result<Option<(MetricsCollector, AdminServer)>, BrokerError> {
    let Some(endpoint) = &options.metrics else { return Ok(None) };
    let out_of_descriptors = |error| BrokerError::Metrics(AdminError::System(error));
    let collector = MetricsCollector::new(cores as usize).map_err(out_of_descriptors)?;
    let tls = tls.find(|role| *role == TlsRole::Admin).cloned();

    let address = resolve(endpoint)?;
    let listener = match Listener::bind(address) {
        Err(error) if error.is_in_use() && options.is_metrics_port_optional => {
            Listener::bind(SocketAddr::new(address.ip(), 0)).inspect(|listener| {
                let chosen = listener.address();
                tracing::warn!("{address} is in use, so metrics are served at {chosen}; set a port with --metrics");
            })
        }
        result => result,
    };
    let listener = listener.map_err(|error| BrokerError::Metrics(error.into()))?;
    let server = AdminServer::serve(listener, collector.clone(), tls, console).map_err(BrokerError::Metrics)?;
    Ok(Some((collector, server)))
}

/// Starts the servers of the REST services. They use the TLS of the admin listener, or else that of their Kafka listener.
fn start_services(
    options: &BrokerOptions,
    tls: &TlsService,
    select_access: impl Fn() -> (Access, Option<TlsListener>),
) -> Result<Vec<ServiceServer>, BrokerError> {
    let mut servers = Vec::new();
    for (endpoint, service) in &options.services {
        let failed = |reason: &dyn ToString| BrokerError::Service(service.info().name, reason.to_string());
        let (access, listener_tls) = select_access();
        if let Access::Refused(reason) = &access {
            return Err(failed(reason));
        }

        let tls = tls.find(|role| *role == TlsRole::Admin).cloned().or(listener_tls);
        let listener = Listener::bind(resolve(endpoint)?).map_err(|error| failed(&error))?;
        let origins = options.config.services.allowed_origins.clone();
        let server = ServiceServer::start(listener, Arc::clone(service), access, tls, origins);
        servers.push(server.map_err(|error| failed(&error))?);
    }
    Ok(servers)
}

/// Chooses the number of shards, and warns if memory limits it or it exceeds the allowed cores.
fn cores(config: &BrokerConfig, requested: Option<u32>, allowed: usize) -> Result<u32, ConfigError> {
    let allowed = (allowed as u32).clamp(1, SHARDS_MAX);
    let Some(requested) = requested else {
        let memory_limit = u32::try_from(config.memory.total / MEMORY_BYTES_MIN).unwrap_or(u32::MAX).max(1);
        if memory_limit < allowed {
            let per_shard = MEMORY_BYTES_MIN >> 20;
            let budget = config.memory.total >> 20;
            tracing::warn!(
                "using {memory_limit} of {allowed} cores: each needs {per_shard} MiB of memory and the budget is \
                 {budget} MiB; raise --memory, or pass --cores {memory_limit} to silence this warning"
            );
        }
        return Ok(allowed.min(memory_limit));
    };
    config.check_shards(requested)?;
    if requested > allowed {
        tracing::warn!(
            "running {requested} shards on {allowed} cores: more shards than cores do not improve performance"
        );
    }
    Ok(requested)
}

/// Returns a random id whose base64 form does not start with a dash, which Kafka's tools would take for an option.
fn random_uuid() -> std::io::Result<[u8; 16]> {
    let mut id = random()?;
    id[0] &= 0x7f;
    Ok(id)
}

/// Returns the options of an ordinary start with one shard.
fn start_options(config: &BrokerConfig, advertised: &[(String, u16)]) -> Result<StartOptions, BrokerError> {
    let no_random = |error| BrokerError::System("cannot read random numbers", error);
    let directory = Path::new(&config.log_dirs.data_dir);
    let initial_voters = membership::read_initial_voters(directory);
    Ok(StartOptions {
        now: clock::now(),
        seed: u64::from_ne_bytes(random().map_err(no_random)?),
        entropy: random().map_err(no_random)?,
        cluster_id: config.cluster_id.generate(random_uuid().map_err(no_random)?).0,
        directory_id: random_uuid().map_err(no_random)?,
        advertised: advertised.to_vec(),
        shards: 1,
        accept_loss: false,
        is_joining: false,
        initial_voters: initial_voters.map_err(|error| BrokerError::Directory(directory.to_owned(), error))?,
        force_new_quorum: false,
    })
}

/// Recovers the data directory, retrying while a journal is locked.
fn recover(
    options: &BrokerOptions,
    directory: &Path,
    advertised: &[(String, u16)],
    shards: u32,
    known_cluster: Option<ClusterId>,
) -> Result<(Vec<Machine>, StartReport, DiskFiles), BrokerError> {
    let mut start = start_options(&options.config, advertised)?;
    start.shards = shards;
    start.accept_loss = options.accept_loss;
    start.force_new_quorum = options.force_new_quorum;
    if let Some(id) = known_cluster {
        start.cluster_id = id.0;
        start.is_joining = true;
    }

    let deadline = Instant::now() + LOCK_WAIT;
    let unusable = |error| BrokerError::Directory(directory.to_owned(), error);
    let count = options.config.log_dirs.count();
    loop {
        let disk =
            DirectDisk::open(directory).and_then(|disk| disk.with_log_dirs(count, options.config.log_dirs.offline));
        let mut disk = disk.map_err(unusable)?;
        start.now = clock::now();
        let config = options.config.clone();
        match recovery::start_node(&mut disk, config, &start) {
            Ok((shards, report)) => {
                if report.offline_log_dirs != options.config.log_dirs.offline {
                    disk = disk.with_log_dirs(count, report.offline_log_dirs).map_err(unusable)?;
                }
                return Ok((shards, report, disk.into_files()));
            }
            Err(error) if error.kind == StartErrorKind::Locked && Instant::now() < deadline => {
                thread::sleep(LOCK_RETRY);
            }
            Err(error) => return Err(BrokerError::Start(error)),
        }
    }
}

/// Resolves an endpoint, preferring IPv4 as most clients do.
fn resolve(endpoint: &Endpoint) -> Result<SocketAddr, BrokerError> {
    if endpoint.host.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), endpoint.port));
    }
    let failed = |error| BrokerError::Address(endpoint.clone(), error);
    let addresses: Vec<_> = (endpoint.host.as_str(), endpoint.port).to_socket_addrs().map_err(failed)?.collect();
    let first = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    first.copied().ok_or_else(|| failed(io::Error::other("the host name resolves to no address")))
}

/// Returns the host and port advertised to the clients of each listener.
fn advertised(config: &BrokerConfig, sockets: &[Listener]) -> Result<Vec<(String, u16)>, BrokerError> {
    let mut host_name = host_name().map_err(|error| BrokerError::System("cannot read the host name", error))?;
    let has_no_host =
        |it: &NamedEndpoint| config.listeners.advertised(&it.name).unwrap_or(&it.endpoint).host.is_empty();
    if config.listeners.iter().any(has_no_host) {
        host_name = qualified_host_name(host_name);
    }
    let bound = config.listeners.iter().zip(sockets.iter().map(|socket| socket.address().port()));
    Ok(bound.map(|(listener, port)| config.listeners.resolve_advertised(listener, &host_name, port)).collect())
}

/// Derives the configuration of one reactor out of `cores`.
fn reactor_config(config: &BrokerConfig, cores: u32) -> ReactorConfig {
    let per_shard = config.clone().for_shard(cores).memory;
    let quota = ConnectionQuota::default();
    quota.set(&config.network.connections);
    let controller = config.controller_listener().map(|id| config.listeners.get(id));
    ReactorConfig {
        request_bytes_max: config.network.request_bytes_max,
        frame_memory_bytes: config.network.queued_bytes_max as usize,
        connections: ConnectionLimits {
            unsent_pressure_bytes: (per_shard.reads / 2) as usize,
            unfinished_bytes_max: (config.memory.frames / 4 / u64::from(cores)) as usize,
            // Independent of this node's settings, because a follower must store whatever its leader has accepted.
            peer_frame_bytes_max: BATCH_BYTES_MAX + PEER_FRAME_OVERHEAD_BYTES,
            unsent_bytes_max: BATCH_BYTES_MAX + ConnectionLimits::default().unsent_bytes_max,
            idle_us: config.network.idle_ms_max.map_or(u64::MAX, |ms| ms.saturating_mul(1_000)),
            ..ConnectionLimits::default()
        },
        // Bounded by the quota and the open file limit instead.
        connections_max: usize::MAX,
        quota,
        listener_names: config.listeners.iter().chain(controller).map(|listener| listener.name.clone()).collect(),
        inter_broker_listener: config.inter_broker_listener(),
        ..ReactorConfig::default()
    }
}

/// Falls back to direct segment reads if `splice` is unavailable.
fn segment_reads(requested: SegmentReads, features: Features) -> SegmentReads {
    if requested == SegmentReads::Splice && !features.splice {
        tracing::warn!("splice is unavailable: falling back to direct segment reads");
        return SegmentReads::Direct;
    }
    requested
}

/// Returns the CPUs in the affinity mask, or none if it cannot be read.
fn allowed_cpus() -> Vec<usize> {
    let Ok(allowed) = sched_getaffinity(Pid::from_raw(0)) else { return Vec::new() };
    (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu).unwrap_or(false)).collect()
}

/// Machines are recovered on one thread and run on another.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Machine>();
};

impl StateMachine for Machine {
    type Message = Message;

    fn take_message(&mut self) -> Message {
        Machine::take_message(self)
    }

    fn handle(&mut self, now: Now, event: Event, actions: &mut Vec<Action>) {
        Machine::handle(self, now, event, actions);
    }

    fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        Machine::poll(self, now, actions);
    }

    fn next_deadline_us(&self) -> Option<u64> {
        Machine::next_deadline(self).map(|at| at.0)
    }

    fn unsent_bytes(&self) -> usize {
        Machine::unsent_bytes(self)
    }

    fn commit_phase(&self) -> corelog_base::io::CommitPhase {
        Machine::commit_phase(self)
    }

    fn measures_time(&self) -> bool {
        Machine::measures_time(self)
    }

    fn record_elapsed(&mut self, now: Now, elapsed_us: u64) {
        Machine::record_elapsed(self, now, corelog_base::types::Micros(elapsed_us));
    }

    fn prepare_snapshot(&mut self, now: Now, includes_lag: bool) {
        Machine::prepare_metrics(self, now, includes_lag);
    }

    fn is_preparing_snapshot(&self) -> bool {
        Machine::is_preparing_metrics(self)
    }

    fn snapshot(&self) -> MetricsSnapshot {
        Machine::metrics(self)
    }

    fn snapshot_partitions(&self, from: usize, partitions_max: usize, snapshot: &mut MetricsSnapshot) -> Option<usize> {
        Machine::collect_partition_stats(self, from, partitions_max, snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv6Addr, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn core_count_is_limited_by_memory() {
        let mut config = BrokerConfig::default();
        config.set("corelog.memory.bytes", &(256 << 20).to_string()).unwrap();
        for (requested, allowed, expected) in
            [(None, 2, 2), (None, 4, 4), (None, 64, 4), (None, 0, 1), (Some(1), 64, 1), (Some(4), 2, 4)]
        {
            assert_eq!(cores(&config, requested, allowed).unwrap(), expected, "{requested:?} of {allowed}");
        }
        let error = cores(&config, Some(5), 64).unwrap_err().to_string();
        assert!(error.contains("320 MiB") && error.contains("--cores"), "{error}");
        assert!(!allowed_cpus().is_empty());
    }

    #[test]
    fn only_frame_memory_is_common_to_reactors() {
        let config = BrokerConfig::default();
        let one = reactor_config(&config, 1);
        let four = reactor_config(&config, 4);
        assert_eq!(one.frame_memory_bytes, four.frame_memory_bytes);
        assert_eq!(one.connections.unfinished_bytes_max, 4 * four.connections.unfinished_bytes_max);
        assert_eq!(one.connections.unsent_pressure_bytes, 4 * four.connections.unsent_pressure_bytes);
        assert_eq!(one.connections_max, four.connections_max);
    }

    #[test]
    fn wildcard_listens_on_ipv4_and_ipv6() {
        for wildcard in [":0", "0.0.0.0:0"] {
            let listener = Listener::bind(resolve(&Endpoint::parse(wildcard).unwrap()).unwrap()).unwrap();
            let port = listener.address().port();
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
                TcpStream::connect((Ipv6Addr::LOCALHOST, port)).unwrap();
            }
        }
        assert!(resolve(&Endpoint::parse("localhost:0").unwrap()).unwrap().is_ipv4());
    }

    #[test]
    fn random_ids_do_not_start_with_a_dash() {
        // One in 64 unrestricted ids does.
        for _ in 0..2_000 {
            assert!(!ClusterId(random_uuid().unwrap()).to_string().starts_with('-'));
        }
    }

    #[test]
    fn detects_partitions_on_other_file_systems() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DirectDisk::open(dir.path()).unwrap();
        assert!(disk.is_one_file_system(0));
        std::fs::create_dir_all(dir.path().join("topics/here-0")).unwrap();
        assert!(disk.is_one_file_system(0));
        std::os::unix::fs::symlink("/proc", dir.path().join("topics/there-0")).unwrap();
        assert!(!disk.is_one_file_system(0));
    }

    #[test]
    fn splice_falls_back_to_direct_reads() {
        use SegmentReads::{Direct, Splice};
        for (requested, features, expected) in [
            (Direct, Features::NEWEST, Direct),
            (Direct, Features::OLDEST, Direct),
            (Splice, Features::NEWEST, Splice),
            (Splice, Features::OLDEST, Direct),
        ] {
            assert_eq!(segment_reads(requested, features), expected);
        }
        assert!(Features::NEWEST.supported().unwrap().splice);
        let oldest = Features::OLDEST.supported().unwrap();
        assert_eq!(oldest, Features { backend: oldest.backend, ..Features::OLDEST });
    }
}
