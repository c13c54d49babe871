//! The steps of a node's startup that precede recovery: preparing its listeners and finding the cluster.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use corelog_base::config::{BrokerConfig, Endpoint, TlsSettings};
use corelog_base::ids::Ids;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};
use corelog_metadata::limits::QUORUM_MEMBERS_MAX;
use corelog_shard::shard::{StartError, StartErrorKind};
use corelog_storage::superblock::Superblock;

use super::{BrokerError, random_uuid, spare_copies};
use crate::net::listener::Listener;
use crate::peer::{Discovered, FoundingId, PeerSecurity, PeerTransport};
use crate::runtime::disk::DirectDisk;
use crate::runtime::random;
use crate::tls::{TlsError, TlsService};

/// The file with the [`FoundingId`] of a data directory, as 32 hexadecimal digits. The directories of 0.2.0 have none.
const FOUNDING_FILE: &str = "founding.id";
/// The file with the ids of the initial voters, one per line. Only the voters that founded a cluster together have it.
const VOTERS_FILE: &str = "founding.voters";

/// Loads the certificates of all listeners.
///
/// A dedicated controller reads the inter-broker listener's stores only for the sake of nodes with a peer listener. Kafka's does
/// not read them, so they may be missing.
pub(super) fn start_tls(config: &mut BrokerConfig) -> Result<TlsService, TlsError> {
    let started = TlsService::start(TlsSettings::all(config));
    if let Err(TlsError::Peer(name, _)) = &started
        && let Some(internal) = config.cluster.as_mut().and_then(|cluster| cluster.listeners.as_mut())
        && internal.inter_broker.is_none()
        && internal.controller != *name
    {
        internal.admits_peer_listeners = false;
        return TlsService::start(TlsSettings::all(config));
    }
    started
}

/// Completes the advertised address of the control plane. `advertised` has those of the client listeners.
pub(super) fn complete_address(config: &mut BrokerConfig, listener: Option<&Listener>, advertised: &[(String, u16)]) {
    let inter_broker = config.inter_broker_listener();
    let for_peers = config.cluster.as_mut().map(|cluster| &mut cluster.peer_advertised);
    let Some(address) = for_peers.or(config.client_only_controller.as_mut()) else { return };
    match listener {
        Some(listener) if address.port == 0 => address.port = listener.address().port(),
        Some(_) => {}
        None => {
            let id = inter_broker.expect("a node without a port of its own is a broker");
            let (host, port) = advertised[usize::from(id.0)].clone();
            *address = Endpoint { host, port };
        }
    }
}

/// Returns the address of the peer listener or the controller listener, if the node binds one.
pub(super) fn control_endpoint(config: &BrokerConfig) -> Option<&Endpoint> {
    match &config.cluster {
        Some(cluster) if cluster.is_reached_as_broker() => None,
        Some(cluster) => Some(&cluster.peer_listen),
        None => config.client_only_controller.as_ref(),
    }
}

/// Starts the peer thread. `own_cluster` is that of the data directory, if it is known already.
pub(super) fn start_peers(
    listener: Option<Listener>,
    config: &BrokerConfig,
    own_cluster: Option<(ClusterId, FoundingId)>,
    security: PeerSecurity,
) -> Result<PeerTransport, BrokerError> {
    let timeout = Duration::from_micros(config.replication.connection_setup_timeout().0);
    PeerTransport::start(listener, BrokerId(config.node_id), config.cluster.as_ref(), own_cluster, security, timeout)
        .map_err(|error| BrokerError::System("cannot start the peer thread", error))
}

/// Returns the cluster of the data directory, unless that is new or the node has no peers.
pub(super) fn own_cluster(config: &BrokerConfig) -> Result<Option<(ClusterId, FoundingId)>, BrokerError> {
    let directory = Path::new(&config.log_dirs.data_dir);
    if config.cluster.is_none() {
        return Ok(None);
    }

    let Some((cluster_id, _)) = directory_ids(directory)? else { return Ok(None) };
    let founding = read_founding(directory).map_err(|error| BrokerError::Directory(directory.to_owned(), error))?;
    Ok(Some((cluster_id, founding)))
}

/// Probes the seeds. Returns the id of the cluster to join, unless the node founds one. `is_new` tells whether the data directory is.
pub(super) fn find_cluster(
    peers: &PeerTransport,
    config: &BrokerConfig,
    is_new: bool,
) -> Result<Option<ClusterId>, BrokerError> {
    let directory = Path::new(&config.log_dirs.data_dir);
    let failed = |error| BrokerError::Directory(directory.to_owned(), error);
    let Some(cluster) = &config.cluster else { return Ok(None) };

    let Discovered { cluster_id, initial_voters } =
        peers.discover(cluster, config.cluster_id.generate(random_uuid().map_err(failed)?))?;

    // This precedes the superblock, so that no directory has a cluster without the founding id.
    if is_new {
        write_initial_voters(directory, &initial_voters).map_err(failed)?;
        write_founding(directory, peers.founding()).map_err(failed)?;
    }
    Ok(cluster_id)
}

/// Gives the new directory of a node without peers its founding id, because it may grow into a cluster. As in
/// [`find_cluster`], this precedes the superblock.
pub(super) fn found_alone(directory: &Path) -> Result<(), BrokerError> {
    // Recovery reports a superblock that cannot be read.
    if !matches!(directory_ids(directory), Ok(None)) {
        return Ok(());
    }

    let write = || {
        write_initial_voters(directory, &[])?;
        if directory.join(FOUNDING_FILE).exists() {
            return Ok(());
        }
        write_founding(directory, FoundingId(u128::from_ne_bytes(random()?)))
    };
    write().map_err(|error| BrokerError::Directory(directory.to_owned(), error))
}

fn read_founding(directory: &Path) -> io::Result<FoundingId> {
    match fs::read_to_string(directory.join(FOUNDING_FILE)) {
        Ok(text) => u128::from_str_radix(text.trim(), 16).map(FoundingId).map_err(|_| {
            io::Error::other(format!("{FOUNDING_FILE} is corrupt; copy it from another node of the cluster"))
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(FoundingId::default()),
        Err(error) => Err(error),
    }
}

pub(super) fn write_founding(directory: &Path, founding: FoundingId) -> io::Result<()> {
    spare_copies::write(directory, FOUNDING_FILE, &format!("{:032x}\n", founding.0))
}

/// Returns the initial voters, if this node was one of several.
pub(super) fn read_initial_voters(directory: &Path) -> io::Result<Vec<BrokerId>> {
    let text = match fs::read_to_string(directory.join(VOTERS_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let parse = |line: &str| line.parse().ok().filter(|id| *id >= 0).map(BrokerId);
    match text.lines().map(parse).collect::<Option<Vec<_>>>() {
        Some(voters) if (2..=QUORUM_MEMBERS_MAX).contains(&voters.len()) => Ok(voters),
        Some(_) | None => Err(io::Error::other(format!("{VOTERS_FILE} is corrupt; it lists one node id per line"))),
    }
}

/// Without voters, removes the file of an earlier start that ended before it wrote the superblock.
fn write_initial_voters(directory: &Path, voters: &[BrokerId]) -> io::Result<()> {
    if !voters.is_empty() {
        let lines: Vec<String> = voters.iter().map(|id| format!("{id}\n")).collect();
        return spare_copies::write(directory, VOTERS_FILE, &lines.concat());
    }

    match fs::remove_file(directory.join(VOTERS_FILE)) {
        Ok(()) => File::open(directory)?.sync_all(),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads the ids in the superblock. Returns `None` for a new data directory.
pub(super) fn directory_ids(directory: &Path) -> Result<Option<(ClusterId, DirectoryId)>, BrokerError> {
    let mut disk = DirectDisk::open(directory).map_err(|error| BrokerError::Directory(directory.to_owned(), error))?;
    let superblock = Superblock::read(&mut disk, &mut Ids::new()).map_err(|error| {
        BrokerError::Start(StartError { message: error.to_string(), kind: StartErrorKind::Rejected }.for_cluster_node())
    })?;
    Ok(superblock.map(|it| (ClusterId(it.contents().cluster_id), DirectoryId(it.contents().directory_id))))
}
