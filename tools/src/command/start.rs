//! `corelog start`: runs a broker until it receives a shutdown signal.

mod services;

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use clap::{Args, FromArgMatches};
use corelog_base::config::{
    BrokerConfig, CLUSTER_ID_KEY, ConfigError, Endpoint, INITIAL_USERS_KEY, Loggers, MEMORY_BYTES_MIN, NamedEndpoint,
    SecurityProtocol, authenticates,
};
use corelog_console::Console;
use corelog_engine::admin::METRICS_ADDRESS;
use corelog_engine::broker::conversion::ConversionOptions;
use corelog_engine::broker::{self, BrokerError, BrokerOptions, Ready};
use corelog_engine::config::{self, LOG_FORMAT_KEY, MEMORY_KEY, PEER_SECRET_KEY, PEER_SECRET_VARIABLE};
use corelog_engine::reactor::{EXIT_FATAL, Exit};
use corelog_engine::runtime::backend::{BACKEND_VARIABLE, BackendChoice};
use corelog_engine::runtime::stop::Stop;
use corelog_shard::shard::StartErrorKind;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use self::services::ServiceOptions;
use super::check;
use crate::exit::{CORRUPT, Failure, HELP};
use crate::{allocator, log, size};

/// Upper bound on the size of `--peer-secret-file`.
const SECRET_FILE_BYTES_MAX: u64 = 4096;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Accepts Kafka broker settings and corelog.* settings. Precedence, highest first: dedicated options, --set,\n\
     KAFKA_* environment variables, --config, defaults. Once the broker accepts clients, it prints a line that\n\
     starts with `ready HOST:PORT` to standard output.\n\n\
     Examples:\n  \
       corelog start\n  \
       corelog start --listen 0.0.0.0:9092 --advertise broker.example:9092 --data-dir /var/lib/corelog\n  \
       corelog start --cores 2 --memory 2G --set num.partitions=4 --set log.retention.hours=24\n  \
       corelog start --config server.properties --listen 127.0.0.1:0\n  \
       corelog start --node-id 1 --listen a:9092 --peer-listen a:9093 --seeds a:9093,b:9093,c:9093 \\\n    \
         --peer-secret-file /etc/corelog/secret\n\n{HELP}"
))]
pub(crate) struct Start {
    /// Data directory, created if missing [default: ./corelog-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address to listen on; overrides listeners and advertised.listeners of --config. Port 0 picks a free port
    /// [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    listen: Option<Endpoint>,
    /// Address advertised to clients, if there is one listener [default: the listen address]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    advertise: Option<Endpoint>,
    /// Number of cores, each running one shard [default: all, limited to one per 64 MiB of memory]
    #[arg(long, value_name = "N", value_parser = check::cores)]
    cores: Option<u32>,
    /// I/O backend: auto, io-uring or epoll. `auto` falls back to epoll where io_uring is unavailable
    #[arg(long, value_name = "BACKEND", env = BACKEND_VARIABLE, default_value = "auto")]
    io_backend: BackendChoice,
    /// Memory budget, such as 512MiB or 2G [default: a quarter of system memory; above 4G, at most 1G per core]
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    memory: Option<u64>,
    /// Address for the web console, /metrics (Prometheus) and probes such as /readyz; port 0 picks a free port, `off` disables them
    /// [default: 127.0.0.1:9644, or a free port if that is taken]
    #[arg(long, value_name = "HOST:PORT", value_parser = Metrics::parse)]
    metrics: Option<Metrics>,
    /// Serve only metrics and health checks at the --metrics address
    #[arg(long)]
    no_console: bool,
    /// Format of standard error; json writes one object per line [default: text]
    #[arg(long, value_name = "FORMAT", env = log::FORMAT_VARIABLE, value_parser = ["text", "json"])]
    log_format: Option<String>,
    /// Kafka-style server.properties file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Broker setting, such as num.partitions=4; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::units::setting)]
    set: Vec<(String, String)>,
    /// Start despite corruption or a forced quorum with older metadata, discarding acknowledged records. Use only after
    /// a failed start has reported the loss
    #[arg(long)]
    accept_loss: bool,
    /// Take over the directories of a stopped Kafka node, and refuse empty ones. All nodes of its cluster must do so together
    #[arg(long)]
    adopt: bool,
    /// Do not wait for these nodes of Kafka, which are gone for good. Give the same list on all nodes
    #[arg(long, value_name = "ID,...", value_delimiter = ',', requires = "adopt")]
    adopt_without: Vec<i32>,
    /// Exit when the parent process, which has this id, does
    #[arg(long, value_name = "PID", hide = true)]
    exit_with_parent: Option<u32>,
    #[command(flatten)]
    services: ServiceOptions,
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    format: FormatOptions,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Options for a new cluster, as of kafka-storage format")]
struct FormatOptions {
    /// Cluster id, the same on all nodes [default: $CLUSTER_ID, or a random one]
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    cluster_id: Option<String>,
    /// The first voters of the metadata quorum; directory ids are ignored
    #[arg(long, value_name = "ID@HOST:PORT[:DIRECTORY],...")]
    initial_controllers: Option<String>,
    /// SCRAM credential to create if the cluster has none, such as 'SCRAM-SHA-256=[name=alice,password=secret]'; may be
    /// repeated. Other users of the machine can see it; corelog.sasl.initial.users in a file avoids that
    #[arg(long, value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
}

impl FormatOptions {
    /// Returns the broker settings that the options stand for.
    fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        [
            (CLUSTER_ID_KEY, self.cluster_id.clone()),
            ("controller.quorum.voters", self.initial_controllers.as_deref().map(config::voters_of)),
            (INITIAL_USERS_KEY, (!self.add_scram.is_empty()).then(|| self.add_scram.join(","))),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
    }
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster options")]
struct ClusterOptions {
    /// Id of this node, unique in the cluster [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    node_id: Option<i32>,
    /// Peer addresses through which to form or join a cluster; may include this node. A new cluster forms once all of
    /// them respond
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = Endpoint::parse)]
    seeds: Vec<Endpoint>,
    /// Number of nodes with the controller role that form a new cluster; needed if a seed is a load balancer, or a name
    /// for fewer than three nodes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    initial_voters: Option<i32>,
    /// Address to listen on for other nodes; without --seeds, starts a cluster that others can join [default with
    /// --seeds: 127.0.0.1:9093]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    peer_listen: Option<Endpoint>,
    /// Address advertised to other nodes [default: the peer listen address]
    #[arg(long, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    peer_advertise: Option<Endpoint>,
    /// File with the secret that all nodes share, required by a peer listener that is not on loopback [default:
    /// $CORELOG_PEER_SECRET, or corelog.peer.secret]
    #[arg(long, value_name = "FILE")]
    peer_secret_file: Option<PathBuf>,
    /// Roles of this node [default: broker,controller]
    #[arg(long, value_name = "ROLE,...", value_delimiter = ',', value_parser = ["broker", "controller"])]
    roles: Vec<String>,
    /// Rack or availability zone; the replicas of a partition are spread over racks
    #[arg(long, value_name = "NAME")]
    rack: Option<String>,
    /// Make this node the only voter of the metadata quorum. Use once, and only after a majority of the voters is
    /// permanently lost, on the survivor with the newest metadata
    #[arg(long)]
    force_new_quorum: bool,
}

impl ClusterOptions {
    /// Returns the broker settings that the options stand for.
    fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        let list = |items: Vec<String>| (!items.is_empty()).then(|| items.join(","));
        [
            ("node.id", self.node_id.map(|id| id.to_string())),
            ("corelog.peer.seeds", list(self.seeds.iter().map(ToString::to_string).collect())),
            ("corelog.peer.initial.voters", self.initial_voters.map(|count| count.to_string())),
            ("corelog.peer.listener", self.peer_listen.as_ref().map(ToString::to_string)),
            ("corelog.peer.advertised.listener", self.peer_advertise.as_ref().map(ToString::to_string)),
            ("process.roles", list(self.roles.clone())),
            ("broker.rack", self.rack.clone()),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
    }

    /// Applies the secret and decides whether the node admits others.
    fn finish(&self, config: &mut BrokerConfig) -> Result<(), Failure> {
        let (source, secret) = match &self.peer_secret_file {
            Some(path) => ("--peer-secret-file", Some(read_secret(path)?)),
            None => (PEER_SECRET_VARIABLE, std::env::var(PEER_SECRET_VARIABLE).ok().filter(|text| !text.is_empty())),
        };
        if let Some(secret) = secret {
            let rejected = |error: ConfigError| Failure::new(format!("{source}: the secret {}", error.kind));
            config.set(PEER_SECRET_KEY, &secret).map_err(rejected)?;
        }

        let host_name =
            config::host_name().map_err(|error| Failure::new(format!("cannot read the host name: {error}")))?;
        config.derive_cluster(&host_name).map_err(|error| Failure::new(format!("invalid configuration: {error}")))?;
        if self.force_new_quorum && !config.cluster.as_ref().is_some_and(|cluster| cluster.is_controller) {
            return Err(Failure::new("--force-new-quorum needs a cluster node with the controller role"));
        }
        Ok(())
    }
}

fn read_secret(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    match std::fs::File::open(path).and_then(|file| file.take(SECRET_FILE_BYTES_MAX).read_to_string(&mut text)) {
        Ok(_) => Ok(text),
        Err(error) => Err(Failure::new(format!("cannot read the peer secret {} as text: {error}", path.display()))),
    }
}

/// Has the kernel kill this process when its parent exits.
fn exit_with_parent(parent: u32) -> Result<(), Failure> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)
        .map_err(|errno| Failure::new(format!("cannot watch the parent process: {errno}")))?;

    // No signal comes if the parent has exited before the call above.
    if std::os::unix::process::parent_id() != parent {
        return Err(Failure::new("the parent process has exited"));
    }
    Ok(())
}

/// Replaces this process by a new run of the same command, with the `cpus` that it had at first. Returns only on failure.
fn restart(cpus: Option<CpuSet>) -> std::io::Error {
    // This thread may have been pinned to the core of a shard.
    if let Some(Err(errno)) = cpus.map(|cpus| sched_setaffinity(Pid::from_raw(0), &cpus)) {
        return errno.into();
    }

    // The operator's consent was for the first start only.
    let arguments = std::env::args_os().skip(1).filter(|it| it != "--accept-loss" && it != "--force-new-quorum");
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    }
}

/// Value of `--metrics`.
#[derive(Clone, Debug)]
enum Metrics {
    Off,
    At(Endpoint),
}

impl Metrics {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            address => Endpoint::parse(address).map(Self::At).map_err(|error| format!("{error}, or off")),
        }
    }
}

/// Prints the ready line. Scripts depend on its `ready HOST:PORT` prefix.
fn print_ready_line(ready: &Ready, summary: &str) {
    let Ready { address, peer_address, listeners, metrics, console, services, cores, io_backend, report, recovery } =
        ready;
    let recovery_summary = match (report.is_new, report.was_clean) {
        (true, _) => "new".to_owned(),
        (false, true) => format!("recovered in {recovery:.1?} after a clean stop"),
        (false, false) => format!("recovered in {recovery:.1?} after a crash: {} journal entries read", report.entries),
    };

    let cluster = &report.cluster_id;
    let cores = if *cores == 1 { "1 core".to_owned() } else { format!("{cores} cores") };
    let metrics = metrics.map(|address| format!("; metrics at http://{address}/metrics")).unwrap_or_default();
    let console = console.as_ref().map(|url| format!("; console at {url}")).unwrap_or_default();
    let services: String = services.iter().map(|(name, url)| format!("; {name} at {url}")).collect();
    let listeners: Vec<_> = listeners.iter().map(|(name, address)| format!("{name}://{address}")).collect();
    let listeners = if listeners.len() > 1 { format!("; listeners {}", listeners.join(",")) } else { String::new() };
    let peers = peer_address.map(|address| format!("; peer listener {address}")).unwrap_or_default();

    // A closed stdout must not stop the broker.
    let _ = writeln!(
        std::io::stdout(),
        "ready {address} cluster {cluster}, {summary} on {cores}; {recovery_summary}; I/O backend {io_backend}{listeners}{peers}{metrics}{console}{services}; stop with Ctrl-C"
    );
}

/// Warns about listeners beyond loopback that admit anyone, or that receive credentials without encryption.
fn warn_about_exposed_listeners(config: &BrokerConfig) {
    if !config.is_broker() {
        return;
    }

    for NamedEndpoint { name, endpoint } in config.listeners.iter().filter(|it| !it.endpoint.is_loopback()) {
        let value = |key| config.values.listener_value(name, key).map(|value| value.to_string()).unwrap_or_default();
        let sends_secrets = ["PLAIN", "OAUTHBEARER"].iter().any(|it| value("sasl.enabled.mechanisms").contains(it));
        let problem = match config.listeners.protocol_of(name) {
            Some(SecurityProtocol::SaslPlaintext) if sends_secrets => "receives passwords or tokens WITHOUT ENCRYPTION",
            Some(SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl) => continue,
            Some(SecurityProtocol::Ssl) if value("ssl.client.auth") == "required" => continue,
            _ => "has NO AUTHENTICATION: anyone who can reach it can connect as User:ANONYMOUS",
        };
        tracing::warn!("*** SECURITY: listener {name} on {endpoint} {problem}; see docs/security.md ***");
    }
}

/// Warns about the listeners beyond loopback on which anyone, or any user, can act as a node.
fn warn_about_open_internal_listeners(config: &BrokerConfig) {
    let Some(cluster) = config.cluster.as_ref().filter(|cluster| cluster.secret.is_none()) else { return };
    let Some(internal) = &cluster.listeners else { return };

    let controller = if cluster.is_controller { Some((&internal.controller, &cluster.peer_listen)) } else { None };
    let inter_broker = config.inter_broker_listener().map(|id| config.listeners.get(id));
    let listeners = controller.into_iter().chain(inter_broker.map(|it| (&it.name, &it.endpoint)));
    for (name, endpoint) in listeners.filter(|(_, endpoint)| !endpoint.is_loopback()) {
        if !authenticates(config, name) {
            tracing::warn!(
                "*** SECURITY: listener {name} on {endpoint} does not authenticate other nodes: anyone who can reach it \
                 can ACT AS A NODE; use SASL, mutual TLS or --peer-secret-file, see docs/security.md ***"
            );
        } else if !config.authorizer.is_enabled {
            tracing::warn!("no authorizer is configured, so every user of listener {name} can act as a node");
        }
    }
}

fn warn_about_unreachable_listeners(config: &BrokerConfig) {
    for NamedEndpoint { name, endpoint } in config.listeners.iter() {
        match config.listeners.advertised(name) {
            None if endpoint.is_wildcard() => tracing::warn!(
                "listener {name} binds all interfaces but advertises localhost; set --advertise HOST:PORT or \
                 advertised.listeners for remote clients"
            ),
            Some(advertised) if endpoint.is_loopback() && !advertised.is_loopback() => tracing::warn!(
                "listener {name} binds {endpoint}, which remote clients cannot reach; use 0.0.0.0:{} in --listen or \
                 listeners",
                endpoint.port
            ),
            _ => {}
        }
    }
}

fn warn_about_development_build() {
    if cfg!(debug_assertions) {
        tracing::warn!(
            "this is a development build, not for measuring or production; `cargo build --release` makes the right one"
        );
    }
}

/// Lowers a memory budget with which the kernel would kill the process, as far as `cores` and the other settings allow.
fn fit_memory_budget(config: &mut BrokerConfig, cores: Option<u32>, limit: u64) {
    let requested = config.memory.total;
    let safe = config::budget_max(limit);
    if requested <= safe {
        return;
    }

    let mut lowered = config.clone();
    let budget = safe.max(u64::from(cores.unwrap_or(1)) * MEMORY_BYTES_MIN).min(requested);
    if lowered.set(MEMORY_KEY, &budget.to_string()).is_ok() && lowered.validate().is_ok() {
        *config = lowered;
    }

    let [requested, limit, used] = [requested, limit, config.memory.total].map(size::show);
    let risk = if config.memory.total > safe { ", and the broker may be OOM-killed" } else { "" };
    tracing::warn!("a memory budget of {requested} does not fit into the system limit of {limit}; using {used}{risk}");
}

fn warn_about_ineffective_settings(config: &BrokerConfig) {
    let bounds = config.topic_defaults.bounds;
    let configured = bounds.socket_request_bytes_max;
    if config.values.explicit("socket.request.max.bytes").is_some()
        && configured > config.network.request_bytes_max as u64
    {
        tracing::warn!("socket.request.max.bytes: {}", bounds.requirement(configured));
    }

    let unused: Vec<&str> = config.unused().collect();
    if !unused.is_empty() {
        tracing::warn!("ignoring Kafka settings that have no effect: {}", unused.join(", "));
    }
}

/// Applies `--advertise` to the only listener, whatever its name.
fn advertise(config: &mut BrokerConfig, address: &Endpoint) -> Result<(), Failure> {
    let [listener] = config.listeners.iter().collect::<Vec<_>>()[..] else {
        return Err(Failure::new("--advertise is ambiguous with several listeners; set advertised.listeners"));
    };
    let entry = format!("{}://{address}", listener.name);
    config.set("advertised.listeners", &entry).map_err(|error| Failure::new(format!("--advertise: {}", error.kind)))
}

impl Start {
    /// Returns whether `--log-format` or its variable selects JSON.
    pub(crate) fn has_json_option(&self) -> bool {
        self.log_format.as_deref() == Some("json")
    }

    pub(crate) fn run(self, loggers: Arc<Loggers>) -> Result<(), Failure> {
        if let Some(parent) = self.exit_with_parent {
            exit_with_parent(parent)?;
        }
        let mut config = self.configuration()?;
        if let Some(limit) = config::machine_memory() {
            fit_memory_budget(&mut config, self.cores, limit);
        }
        allocator::limit_huge_pages(config.memory.total, check::shards(&config, self.cores));
        check::require(&config, self.cores, self.io_backend)?;

        warn_about_development_build();
        warn_about_unreachable_listeners(&config);
        warn_about_exposed_listeners(&config);
        warn_about_open_internal_listeners(&config);

        // Must run before any thread is spawned: threads inherit the signal mask.
        let stop =
            Stop::on_signals().map_err(|error| Failure::new(format!("cannot set up signal handling: {error}")))?;
        let summary = format!(
            "node {}, data in {}, {} of memory",
            config.node_id,
            config.log_dirs.paths().collect::<Vec<_>>().join(" and "),
            size::show(config.memory.total)
        );

        let is_metrics_port_optional = self.metrics.is_none();
        let metrics = match self.metrics {
            None => Some(Endpoint::parse(METRICS_ADDRESS).expect("the default is an address")),
            Some(Metrics::Off) => None,
            Some(Metrics::At(endpoint)) => Some(endpoint),
        };
        let services = self.services.create(&config.services)?;
        let node_id = config.node_id;
        let console: broker::NewConsole =
            Box::new(move |access| Arc::new(Console::new(node_id, access, services.console_schemas)));
        let options = BrokerOptions {
            config,
            loggers,
            accept_loss: self.accept_loss,
            adoption: self.adopt.then(|| ConversionOptions { absent: self.adopt_without.into_iter().collect() }),
            force_new_quorum: self.cluster.force_new_quorum,
            cores: self.cores,
            metrics,
            is_metrics_port_optional,
            console: if self.no_console { None } else { Some(console) },
            services: services.servers,
            io_backend: self.io_backend,
        };

        let cpus = sched_getaffinity(Pid::from_raw(0)).ok();
        match broker::run(options, stop, |ready| print_ready_line(ready, &summary)) {
            Ok(Exit::Stopped(_)) => {
                tracing::info!("stopped");
                Ok(())
            }
            Ok(Exit::Fatal { message }) => Err(Failure::with_status(EXIT_FATAL as u8, message)),
            Err(error @ (BrokerError::LogDirFailed { .. } | BrokerError::LogDirReplaced(_))) => {
                // The log's own thread would not get to write this.
                let purpose = if matches!(error, BrokerError::LogDirReplaced(_)) { "to use it" } else { "without it" };
                log::write_fatal(&format!("{error}; restarting {purpose}"));
                let cause = restart(cpus);
                Err(Failure::with_status(EXIT_FATAL as u8, format!("{error}; cannot restart: {cause}")))
            }
            Err(BrokerError::Start(error))
                if matches!(error.kind, StartErrorKind::Corrupt | StartErrorKind::CorruptMetadata) =>
            {
                Err(Failure::with_status(CORRUPT, error.message))
            }
            Err(error) => Err(Failure::new(error.to_string())),
        }
    }

    /// Returns `--set`, followed by the settings that the dedicated options stand for.
    fn settings(&self) -> Vec<(String, String)> {
        let mut settings = self.set.clone();
        let mut option = |key: &str, value: String| settings.push((key.to_owned(), value));
        if let Some(listen) = &self.listen {
            option("listeners", format!("PLAINTEXT://{listen}"));
        }
        if let Some(memory) = self.memory {
            option(MEMORY_KEY, memory.to_string());
        }
        if let Some(format) = &self.log_format {
            option(LOG_FORMAT_KEY, format.clone());
        }
        for (key, value) in self.cluster.settings().chain(self.format.settings()).chain(self.services.settings()) {
            option(key, value);
        }
        settings
    }

    /// Returns the keys that are ignored in the file and the environment. The security protocol of their listeners is
    /// still validated.
    fn replaced_keys(&self) -> Vec<&str> {
        let mut replaced: Vec<&str> = self.set.iter().map(|(key, _)| key.as_str()).collect();
        if self.data_dir.is_some() {
            replaced.extend(["log.dir", "log.dirs", "metadata.log.dir"]);
        }
        // The file's advertised address only applies to the file's listen address.
        if self.listen.is_some() || self.advertise.is_some() {
            replaced.push("advertised.listeners");
        }
        if self.listen.is_some() {
            replaced.push("inter.broker.listener.name");
        }
        replaced
    }

    /// Merges the properties file, the environment, `--set` and the dedicated options.
    fn configuration(&self) -> Result<BrokerConfig, Failure> {
        let settings = self.settings();
        let replaced = self.replaced_keys();
        let environment = config::process_environment();
        let loaded = config::load_with_environment(self.config.as_deref(), &environment, &settings, &replaced);

        // An invalid configuration is reported in the log format that it selects.
        let log_format = match &loaded {
            Ok((config, _)) => config.values.explicit(LOG_FORMAT_KEY),
            Err(_) => config::raw_value(LOG_FORMAT_KEY, self.config.as_deref(), &environment, &settings),
        };
        if log_format.as_deref().map(str::trim) == Some("json") {
            log::use_json();
        }

        let (mut config, unknown) = loaded.map_err(|error| Failure::new(error.to_string()))?;
        if !unknown.is_empty() {
            tracing::warn!("ignoring unknown settings: {}", unknown.join(", "));
        }

        if let Some(address) = &self.advertise {
            advertise(&mut config, address)?;
        }
        if let Some(data_dir) = &self.data_dir {
            let text = data_dir.to_str().filter(|text| !text.is_empty());
            let text =
                text.ok_or_else(|| Failure::new("--data-dir is empty or not UTF-8; choose another directory"))?;
            config.log_dirs.data_dir = text.to_owned();
            config.log_dirs.others = Vec::new();
        }
        self.cluster.finish(&mut config)?;

        warn_about_ineffective_settings(&config);
        Ok(config)
    }
}

/// Loads a properties file as `corelog start --config` does.
pub(crate) fn load_kafka_config(file: &Path) -> Result<BrokerConfig, Failure> {
    let command = Start::augment_args(clap::Command::new("start"));
    let matches = command.try_get_matches_from([Path::new("start"), Path::new("--config"), file]);
    let start = matches.and_then(|matches| Start::from_arg_matches(&matches));
    start.map_err(|error| Failure::new(error.to_string()))?.configuration()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        start: Start,
    }

    fn configuration(arguments: &[&str]) -> Result<BrokerConfig, String> {
        let line = Line::try_parse_from(["start"].iter().chain(arguments)).map_err(|error| error.to_string())?;
        line.start.configuration().map_err(|failure| failure.to_string())
    }

    #[test]
    fn options_override_settings() {
        let config = configuration(&[
            "--set=listeners=PLAINTEXT://:1",
            "--listen=127.0.0.1:0",
            "--advertise=broker.example:9093",
            "--memory=512MiB",
            "--data-dir=/tmp/a,b",
            "--set",
            "num.partitions = 4",
        ])
        .unwrap();
        assert_eq!(config.listeners.iter().next().unwrap().endpoint.to_string(), "127.0.0.1:0");
        assert_eq!(config.listeners.advertised("PLAINTEXT").unwrap().to_string(), "broker.example:9093");
        assert_eq!(config.memory.total, 512 << 20);
        assert_eq!(config.log_dirs.data_dir, "/tmp/a,b");
        assert_eq!(config.topics.num_partitions, 4);
    }

    #[test]
    fn memory_budget_is_lowered_to_fit_the_limit() {
        let fitted = |memory: &str, cores, limit_mib: u64| {
            let mut config = configuration(&[memory]).unwrap();
            fit_memory_budget(&mut config, cores, limit_mib << 20);
            config.memory.total >> 20
        };
        assert_eq!(fitted("--memory=2GiB", Some(2), 4096), 2048);
        assert_eq!(fitted("--memory=256MiB", None, 384), 128);
        assert_eq!(fitted("--memory=256MiB", Some(3), 384), 192);
    }

    #[test]
    fn listen_overrides_advertised_address_of_file() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "listeners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://localhost:9092").unwrap();
        let file = format!("--config={}", file.path().display());
        let advertised = |more: &[&str]| {
            let config = configuration(&[&[file.as_str()], more].concat()).unwrap();
            config.listeners.advertised("PLAINTEXT").map(|endpoint| endpoint.to_string())
        };
        assert_eq!(advertised(&[]).as_deref(), Some("localhost:9092"));
        assert_eq!(advertised(&["--listen=127.0.0.1:9192"]), None);
        assert_eq!(advertised(&["--listen=127.0.0.1:9192", "--advertise=a:1"]).as_deref(), Some("a:1"));
        let set = "--set=advertised.listeners=PLAINTEXT://b:2";
        assert_eq!(advertised(&["--listen=127.0.0.1:9192", set]).as_deref(), Some("b:2"));
    }

    #[test]
    fn options_override_file_except_security_protocol() {
        let with = |text: &str, more: &[&str]| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            writeln!(file, "{text}").unwrap();
            let file = format!("--config={}", file.path().display());
            configuration(&[&[file.as_str()], more].concat())
        };
        let several = "log.dirs=/disk1,/disk2\nadvertised.listeners=PLAINTEXT://a:1,OTHER://b:2";
        assert_eq!(with(several, &["--listen=127.0.0.1:0"]).unwrap().log_dirs.count(), 2);
        let config = with(several, &["--listen=127.0.0.1:0", "--data-dir=data"]).unwrap();
        assert_eq!((config.log_dirs.data_dir.as_str(), config.listeners.advertised("PLAINTEXT")), ("data", None));
        let encrypted = "listeners=SASL_SSL://:9093";
        assert!(with(encrypted, &["--listen=127.0.0.1:0"]).unwrap_err().contains("uses SASL_SSL"));
        assert!(with(encrypted, &["--set=listeners=PLAINTEXT://:0"]).is_ok());
    }

    #[test]
    fn address_options_with_named_listeners() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "listeners=A://:1,B://:2\ninter.broker.listener.name=A").unwrap();
        writeln!(file, "listener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT").unwrap();
        let file = format!("--config={}", file.path().display());
        assert!(configuration(&[&file, "--advertise=a:3"]).unwrap_err().contains("ambiguous"));
        for (option, name) in [("--listen=:4", "PLAINTEXT"), ("--set=listeners=A://:4", "A")] {
            let listeners = configuration(&[&file, option, "--advertise=a:3"]).unwrap().listeners;
            assert_eq!(listeners.advertised(name).unwrap().to_string(), "a:3");
        }
    }

    #[test]
    fn rejects_invalid_arguments() {
        for (arguments, expected) in [
            (&["--cores=two"][..], "expected a number of cores"),
            (&["--cores=0"], "at least 1 core is required"),
            (&["--cores=1025"], "at most 1024 cores are supported"),
            (&["--memory=lots"], "is not a size, such as 512MiB"),
            (&["--memory=1M"], "corelog.memory.bytes: value must be at least 67108864, got 1048576"),
            (&["--listen=9092"], "is not HOST:PORT, such as 127.0.0.1:9092"),
            (&["--set=num.partitions"], "expected KEY=VALUE"),
            (&["--set=num.partition=1"], "did you mean num.partitions?"),
            (&["--metrics=9644"], "is not HOST:PORT"),
            (&["--metrics=none"], ", or off"),
            (&["--advertise=0.0.0.0:9092"], "clients cannot connect to 0.0.0.0:9092"),
            (&["--config=/no/such"], "cannot read the configuration /no/such"),
            (&["--data-dir="], "a value is required for '--data-dir <DIR>'"),
        ] {
            let error = configuration(arguments).unwrap_err();
            assert!(error.contains(expected), "{arguments:?}: {error}");
        }
    }
}
