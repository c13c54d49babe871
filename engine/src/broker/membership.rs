//! The steps of a cluster node's startup that precede recovery: binding the peer listener and finding the cluster.

use std::path::Path;
use std::time::Duration;

use corelog_base::config::{ClusterConfig, TlsRole};
use corelog_base::ids::Ids;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};
use corelog_shard::shard::{StartError, StartErrorKind};
use corelog_storage::superblock::Superblock;

use super::BrokerError;
use crate::net::listener::Listener;
use crate::peer::PeerTransport;
use crate::runtime::disk::DirectDisk;
use crate::tls::TlsService;

/// Starts the peer thread and probes the seeds. Completes `config`, and returns the id of the cluster to join, unless the
/// node founds one.
pub(super) fn find_cluster(
    listener: Listener,
    node: BrokerId,
    config: &mut ClusterConfig,
    directory: &Path,
    tls: &TlsService,
    connect_timeout: Duration,
) -> Result<(PeerTransport, Option<ClusterId>), BrokerError> {
    if config.peer_advertised.port == 0 {
        config.peer_advertised.port = listener.address().port();
    }

    let own_cluster = directory_ids(directory)?.map(|(cluster_id, _)| cluster_id);
    let tls = tls.find(|role| matches!(role, TlsRole::Peer { .. })).cloned();
    let peers = PeerTransport::start(listener, node, config, own_cluster, tls, connect_timeout)
        .map_err(|error| BrokerError::System("cannot start the peer thread", error))?;
    let cluster_id = peers.discover(config)?;
    Ok((peers, cluster_id))
}

/// Reads the ids in the superblock. Returns `None` for a new data directory.
pub(super) fn directory_ids(directory: &Path) -> Result<Option<(ClusterId, DirectoryId)>, BrokerError> {
    let mut disk = DirectDisk::open(directory).map_err(|error| BrokerError::Directory(directory.to_owned(), error))?;
    let superblock = Superblock::read(&mut disk, &mut Ids::new()).map_err(|error| {
        BrokerError::Start(StartError { message: error.to_string(), kind: StartErrorKind::Rejected }.for_cluster_node())
    })?;
    Ok(superblock.map(|it| (ClusterId(it.contents().cluster_id), DirectoryId(it.contents().directory_id))))
}
