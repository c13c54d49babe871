//! Runs [`corelog_adoption`] on a node: locks its directories, and connects it to the other nodes.

mod host_disk;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

pub use corelog_adoption::Findings;
use corelog_adoption::adopt::{self, Host, KafkaNode};
use corelog_adoption::agreement::{Address, Agreement, Network, Participant, Server};
use corelog_adoption::export::CorelogNode;
pub use corelog_adoption::export::KafkaVersion;
use corelog_adoption::{Direction, Directories, Error, Files, Plan, State};
use corelog_base::config::{BrokerConfig, Endpoint};
use corelog_storage::superblock;
use host_disk::HostDisk;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::statvfs::statvfs;
use nix::unistd::geteuid;

use super::{BrokerError, Ports, Stop, cluster_id, log_dirs, membership, start_options};
use crate::peer::{FoundingId, PeerTransport, WAITING_LOG_INTERVAL};
use crate::runtime::disk::DirectDisk;
use crate::runtime::{clock, limits, random};
use crate::systemd;

/// Pause between two attempts to reach the other nodes.
const RETRY: Duration = Duration::from_millis(50);
/// The longest time for which the coordinator of an export keeps running for nodes that may lack its decision.
const LINGER: Duration = Duration::from_secs(20);

/// The operator's choices for a conversion.
#[derive(Clone, Debug, Default)]
pub struct ConversionOptions {
    /// The nodes that are gone for good.
    pub absent: BTreeSet<i32>,
}

/// An adoption whose plan is stored, and whose data directory has yet to be created.
pub(super) struct Adoption {
    plan: Box<Plan>,
    directories: Directories,
    _locks: Vec<File>,
}

fn failed(direction: Direction) -> impl Fn(Error) -> BrokerError {
    move |error| match direction {
        Direction::Adopt => BrokerError::Adoption(error),
        Direction::Export => BrokerError::Export(error),
    }
}

/// Returns the directories as absolute paths. Call this before they are numbered, which changes their order.
fn directories(config: &BrokerConfig) -> Directories {
    let Directories { logs, metadata } = Directories::of(config);
    Directories {
        logs: logs.iter().map(|dir| log_dirs::absolute(dir)).collect(),
        metadata: log_dirs::absolute(&metadata),
    }
}

/// Returns whether Corelog has run on the directories.
fn has_superblock(directories: &Directories) -> bool {
    directories.logs.iter().any(|dir| log_dirs::number_of(Path::new(dir)) == Some(0))
}

/// Refuses another user than the broker's, such as root. Kafka could not open the private files that this user creates.
fn check_user(directories: &Directories) -> Result<(), Error> {
    for dir in &directories.logs {
        if let Ok(file) = Path::new(dir).join(superblock::PATHS[0]).metadata()
            && file.uid() != geteuid().as_raw()
        {
            let owner = file.uid();
            return Err(Error::Blocked(vec![format!(
                "the files in {dir} belong to user {owner}; run the export as that user"
            )]));
        }
    }
    Ok(())
}

/// Returns the owner of the directories. One that has failed is left to recovery, unless it may be Kafka's.
fn read_state(directories: &Directories) -> Result<State, Error> {
    let is_formatted = || directories.all().any(|dir| Path::new(dir).join("meta.properties").is_file());
    match State::read(&mut Files::new(&mut HostDisk::new(directories)), directories) {
        Err(Error::Io(_)) if has_superblock(directories) || !is_formatted() => Ok(State::Corelog),
        result => result,
    }
}

/// This machine.
struct LocalHost {
    /// The space that the journals take at first in a log directory, with their reserve.
    journal_bytes: u64,
}

impl LocalHost {
    fn new(config: &BrokerConfig, shards: u32) -> Self {
        let journals = u64::from(shards.div_ceil(config.log_dirs.count().into()));
        Self { journal_bytes: 4 * journals * config.journal.file_bytes + 2 * config.journal.metadata_file_bytes }
    }
}

impl Host for LocalHost {
    fn spare_bytes(&self, dir: &str) -> u64 {
        match statvfs(dir) {
            Ok(space) if space.blocks() > 0 => {
                space.blocks_available().saturating_mul(space.fragment_size()).saturating_sub(self.journal_bytes)
            }
            // The file system does not report its space.
            Ok(_) | Err(_) => u64::MAX,
        }
    }

    fn check_tls(&self, mut config: BrokerConfig) -> Result<(), String> {
        membership::start_tls(&mut config).map(drop).map_err(|error| error.to_string())
    }
}

/// Reads a node of Kafka. Corelog does not follow a link to a partition, which may be on another file system.
fn read_kafka_node<'a>(
    files: &mut Files<'_>,
    host: &'a LocalHost,
    config: &'a BrokerConfig,
    directories: &'a Directories,
) -> Result<KafkaNode<'a>, Error> {
    // Reading the node reports a directory that cannot be listed.
    let entries = directories.logs.iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let links = entries.filter(|path| path.is_symlink() && path.is_dir());
    let blockers: Vec<String> =
        links.map(|path| format!("{} is a symbolic link; put the directory in its place", path.display())).collect();
    if blockers.is_empty() { KafkaNode::read(files, host, config, directories) } else { Err(Error::Blocked(blockers)) }
}

/// Takes the lock that Kafka takes in each directory. That is a record lock, which `flock` does not see.
fn lock(directories: &Directories) -> Result<Vec<File>, BrokerError> {
    let mut locks = Vec::new();
    for dir in directories.all().map(Path::new) {
        let unusable = |error| BrokerError::Directory(dir.to_owned(), error);
        let file = File::options().append(true).create(true).open(dir.join(".lock")).map_err(unusable)?;
        let whole_file =
            libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 };
        match fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file)) {
            Ok(_) => locks.push(file),
            Err(Errno::EAGAIN | Errno::EACCES) => return Err(BrokerError::KafkaRunning(dir.to_owned())),
            Err(errno) => return Err(unusable(errno.into())),
        }
    }
    Ok(locks)
}

/// The way to the other nodes, and the server for their requests.
struct Peers<'a> {
    transport: Option<&'a PeerTransport>,
    server: Arc<Server>,
    started: Instant,
    log_at: Instant,
}

impl<'a> Peers<'a> {
    fn start(config: &BrokerConfig, ports: &'a mut Ports) -> Result<Self, BrokerError> {
        let server = Arc::new(Server::default());
        let started = Instant::now();
        if config.has_peers() {
            let server = Arc::clone(&server);
            ports.start_peers(config, None)?.serve_requests(move |request| server.respond(started.elapsed(), request));
        }
        Ok(Self { transport: ports.peers.as_ref(), server, started, log_at: started + Duration::from_secs(2) })
    }

    /// Runs `step` with this node's part in the agreement.
    fn agree<T>(
        &mut self,
        direction: Direction,
        config: &BrokerConfig,
        options: &ConversionOptions,
        step: impl FnOnce(&mut Agreement<'_>) -> Result<T, Error>,
    ) -> Result<T, BrokerError> {
        let no_random = |error| BrokerError::System("cannot read random numbers", error);
        let seeds = config.cluster.iter().flat_map(|cluster| &cluster.seeds);
        let participant = Participant {
            node: config.node_id,
            seeds: seeds.map(|seed| (seed.host.clone(), seed.port)).collect(),
            absent: options.absent.clone(),
            now_ms: clock::now().wall_ms,
            random: [random().map_err(no_random)?, random().map_err(no_random)?],
        };

        let server = Arc::clone(&self.server);
        step(&mut Agreement { direction, participant: &participant, server: &server, network: self })
            .map_err(failed(direction))
    }
}

impl Network for Peers<'_> {
    fn call(&mut self, (host, port): &Address, request: &[u8]) -> Result<Vec<u8>, String> {
        let transport = self.transport.ok_or("this node is configured as the only one")?;
        transport.request(&Endpoint { host: host.clone(), port: *port }, request)
    }

    fn wait(&mut self, reason: &str) {
        if Instant::now() >= self.log_at {
            self.log_at = Instant::now() + WAITING_LOG_INTERVAL;
            tracing::warn!("nothing is converted yet: {reason}");
        }
        thread::sleep(RETRY);
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

/// Examines a node of Kafka, which may be running. Returns `None` if Kafka does not own the directories, and otherwise a summary.
///
/// # Errors
/// An I/O error.
pub fn check_adoption(config: &BrokerConfig, shards: u32) -> Result<Option<(String, Findings)>, BrokerError> {
    let directories = directories(config);
    let mut disk = HostDisk::new(&directories);
    let files = &mut Files::new(&mut disk);

    let mut check = || {
        if matches!(read_state(&directories)?, State::Corelog) {
            return Ok(None);
        }
        let host = LocalHost::new(config, shards);
        let node = read_kafka_node(files, &host, config, &directories)?;
        Ok(Some((node.summary(), node.check(files)?)))
    };
    match check() {
        Err(Error::Blocked(blockers)) => {
            Ok(Some((format!("node {}", config.node_id), Findings { blockers, changes: Vec::new() })))
        }
        result => result.map_err(BrokerError::Adoption),
    }
}

/// Returns the better explanation of a failure to bind the ports, if the Kafka that has them also has the directories.
pub(super) fn blame_kafka(config: &BrokerConfig, is_adopting: bool, error: BrokerError) -> BrokerError {
    let directories = directories(config);
    match read_state(&directories) {
        Ok(State::Kafka(dir)) if !is_adopting => BrokerError::KafkaDirectory(dir),
        Ok(State::Kafka(_)) => lock(&directories).err().unwrap_or(error),
        Ok(State::Corelog | State::Converting(_)) | Err(_) => error,
    }
}

/// Refuses directories that are not Corelog's, unless the operator asks to adopt them. Then waits until the cluster has agreed on
/// that, and takes the directories from Kafka.
pub(super) fn begin_adoption(
    config: &BrokerConfig,
    options: Option<&ConversionOptions>,
    ports: &mut Ports,
    shards: u32,
) -> Result<Option<Adoption>, BrokerError> {
    let directories = directories(config);
    let mut disk = HostDisk::new(&directories);
    let files = &mut Files::new(&mut disk);

    let options = match (read_state(&directories).map_err(BrokerError::Adoption)?, options) {
        (State::Corelog, None) => return Ok(None),
        (State::Corelog, Some(_)) if !has_superblock(&directories) => {
            return Err(BrokerError::Adoption(Error::Blocked(vec![format!(
                "there is no data in {}; check log.dirs and the mounts, or start a new node without --adopt",
                directories.logs.join(" or ")
            )])));
        }
        (State::Corelog, Some(_)) => {
            // Other nodes may not have received the decision yet.
            if let Some(plan) = Plan::read_completed(files, &directories).map_err(BrokerError::Adoption)? {
                Peers::start(config, ports)?.server.publish(plan.decision());
            }
            return Ok(None);
        }
        (State::Converting(plan), _) if plan.direction() == Direction::Export => {
            return Err(BrokerError::ExportIncomplete);
        }
        (State::Converting(_), None) => return Err(BrokerError::AdoptionIncomplete),
        (State::Kafka(dir), None) => return Err(BrokerError::KafkaDirectory(dir)),
        (State::Converting(_) | State::Kafka(_), Some(options)) => options,
    };

    let locks = lock(&directories)?;
    let mut peers = Peers::start(config, ports)?;
    let take_over = |agreement: &mut Agreement<'_>| {
        let plan = match read_state(&directories)? {
            State::Converting(plan) if adopt::is_resumable(files, &plan)? => {
                tracing::info!("continuing an interrupted adoption");
                plan
            }
            State::Corelog | State::Converting(_) | State::Kafka(_) => {
                let host = LocalHost::new(config, shards);
                let node = read_kafka_node(files, &host, config, &directories)?;
                tracing::info!("adopting Kafka's {}", node.summary());
                let (plan, changes) = node.plan(files, agreement, shards)?;
                changes.iter().for_each(|change| tracing::warn!("{change}"));
                Box::new(plan)
            }
        };

        // Until Kafka is fenced, it could still change this node, and the decision would have to be made again.
        plan.check(config.node_id, &directories)?;
        plan.set_aside(files)?;
        agreement.server.publish(plan.decision());
        Ok(plan)
    };
    let plan = systemd::during_recovery(|| peers.agree(Direction::Adopt, config, options, take_over))?;
    Ok(Some(Adoption { plan, directories, _locks: locks }))
}

impl Adoption {
    /// Creates the data directory in the log directories, which must be locked and numbered.
    pub(super) fn complete(self, config: &mut BrokerConfig) -> Result<(), BrokerError> {
        let (_, founding) = adopt::adopt_cluster_id(config, self.plan.decision()).map_err(BrokerError::Adoption)?;
        let directory = Path::new(&config.log_dirs.data_dir);
        let unusable = |error| BrokerError::Directory(directory.to_owned(), error);

        let mut disk = open_disk(config).map_err(unusable)?;
        adopt::create_data_directory(&mut disk, config, &self.plan).map_err(BrokerError::Adoption)?;
        membership::write_founding(directory, FoundingId(founding)).map_err(unusable)?;
        cluster_id::store(config, config.cluster_id.chosen.as_ref().expect("it was just set"))?;

        self.plan.finish(&mut Files::new(&mut HostDisk::new(&self.directories))).map_err(BrokerError::Adoption)?;
        tracing::info!("adopted Kafka's directories; `corelog export --to-kafka` returns them");
        Ok(())
    }
}

fn open_disk(config: &BrokerConfig) -> io::Result<DirectDisk> {
    DirectDisk::open(Path::new(&config.log_dirs.data_dir))?
        .with_log_dirs(config.log_dirs.count(), config.log_dirs.offline)
}

/// Arguments of [`export`].
#[derive(Clone, Debug, Default)]
pub struct ExportOptions {
    /// Those of any conversion.
    pub conversion: ConversionOptions,
    /// Replaces the feature levels that the cluster had under Kafka.
    pub version: Option<KafkaVersion>,
    /// Only report the findings, and change nothing.
    pub is_dry_run: bool,
}

/// Converts the directories of a stopped node to Kafka's, together with the other nodes. First passes the findings to `report`, unless it
/// continues an earlier run.
///
/// # Errors
/// The node is blocked or running, or an I/O error. The export can then be run again.
pub fn export(
    mut config: BrokerConfig,
    options: &ExportOptions,
    stop: &Stop,
    report: impl FnOnce(&Findings),
) -> Result<(), BrokerError> {
    limits::raise_open_files();
    let directories = directories(&config);
    let mut host = HostDisk::new(&directories);
    let files = &mut Files::new(&mut host);

    check_user(&directories).map_err(BrokerError::Export)?;
    let stored = match read_state(&directories).map_err(BrokerError::Export)? {
        State::Corelog => None,
        State::Converting(plan) if plan.direction() == Direction::Export => Some(*plan),
        State::Converting(_) => return Err(BrokerError::AdoptionIncomplete),
        State::Kafka(dir) => match Plan::read_completed(files, &directories).map_err(BrokerError::Export)? {
            Some(plan) if plan.direction() == Direction::Export => Some(plan),
            Some(_) | None => {
                return Err(BrokerError::Export(Error::Blocked(vec![format!("{dir} belongs to Kafka already")])));
            }
        },
    };
    if options.is_dry_run && stored.is_some() {
        return Err(BrokerError::Export(Error::Blocked(vec!["the export has begun or ended already".to_owned()])));
    }
    if let (Some(plan), Some(version)) = (&stored, options.version) {
        corelog_adoption::export::check_version(plan, version).map_err(BrokerError::Export)?;
    }

    // The links between the log directories must not be made again once they have been set aside.
    let mut locks = Vec::new();
    if stored.is_none() {
        if !has_superblock(&directories) {
            return Err(BrokerError::Export(Error::Blocked(vec![format!(
                "{} has no data of Corelog",
                config.log_dirs.data_dir
            )])));
        }
        if options.is_dry_run {
            return dry_run(config, &directories, options.version, stop, report);
        }

        locks = log_dirs::open(&mut config)?;
        cluster_id::load(&mut config)?;
        let metadata = Path::new(&directories.metadata);
        std::fs::create_dir_all(metadata).map_err(|error| BrokerError::Directory(metadata.to_owned(), error))?;
    }
    locks.extend(lock(&directories)?);

    let mut ports = Ports::bind(&mut config, stop)?;
    let start = start_options(&config, &ports.advertised)?;
    let mut peers = Peers::start(&config, &mut ports)?;
    let convert = |agreement: &mut Agreement<'_>| {
        let plan = match stored {
            Some(plan) => plan,
            None => {
                // Reading the node changes its shard count and copies its backlog, which a blocked export must not do.
                let host = &mut HostDisk::new(&directories);
                let findings = CorelogNode::dry_run(host, &config, &directories, start.clone(), options.version)?;
                report(&findings);
                findings.into_changes()?;

                let mut disk = open_disk(&config)
                    .map_err(|error| Error::Blocked(vec![format!("{}: {error}", config.log_dirs.data_dir)]))?;
                let node = CorelogNode::read(&mut disk, &config, &directories, start, options.version)?;
                node.check(files)?.into_changes()?;
                node.plan(files, agreement)?
            }
        };

        plan.check(config.node_id, &directories)?;
        agreement.server.publish(plan.decision());
        agreement.confirm(plan.decision());
        plan.set_aside(files)?;
        plan.finish(files)
    };
    stop.run_interruptible(|| peers.agree(Direction::Export, &config, &options.conversion, convert))?;

    let deadline = Instant::now() + LINGER;
    while peers.server.is_awaited(config.node_id) && Instant::now() < deadline {
        thread::sleep(RETRY);
    }
    Ok(())
}

/// Passes the findings of an export to `report`, without writing to the directories or contacting other nodes.
fn dry_run(
    mut config: BrokerConfig,
    directories: &Directories,
    version: Option<KafkaVersion>,
    stop: &Stop,
    report: impl FnOnce(&Findings),
) -> Result<(), BrokerError> {
    let _locks = log_dirs::open_read_only(&mut config)?;
    cluster_id::load(&mut config)?;
    let ports = Ports::bind(&mut config, stop)?;
    let start = start_options(&config, &ports.advertised)?;

    let examine = || CorelogNode::dry_run(&mut HostDisk::new(directories), &config, directories, start, version);
    let findings = stop.run_interruptible(examine).map_err(BrokerError::Export)?;
    report(&findings);
    findings.into_changes().map(drop).map_err(BrokerError::Export)
}
