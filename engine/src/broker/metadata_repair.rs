//! Fetches the quorum's metadata log in the place of a corrupt one. [`log_copy`] decides whether that is safe.

use std::error::Error;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use corelog_base::config::{BrokerConfig, ClusterConfig};
use corelog_base::ids::Ids;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_shard::recovery::log_copy::{self, CopyError, LogCopy};
use corelog_storage::recovery::StartError;
use corelog_storage::superblock::Superblock;

use crate::peer::{PeerTransport, WAITING_LOG_INTERVAL};
use crate::runtime::disk::DirectDisk;

/// The time for which the other voters are awaited. It covers the boot of a server.
const WAIT_MAX: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Replaces the metadata log on which recovery has failed with `error`.
///
/// # Errors
/// `error`, with the reason why the log was not replaced.
pub(super) fn replace_log(peers: &PeerTransport, config: &BrokerConfig, error: StartError) -> Result<(), StartError> {
    let has_others = |cluster: &&ClusterConfig| cluster.seeds.iter().any(|seed| *seed != cluster.peer_advertised);
    let Some(cluster) = config.cluster.as_ref().filter(has_others) else { return Err(error) };

    let cause = error.message.split("; ").next().unwrap_or_default();
    tracing::warn!("{cause}; fetching the metadata log from the quorum");
    fetch_and_install(peers, config, cluster).map_err(|reason| StartError {
        message: format!("cannot use the quorum's metadata log ({reason}): {}", error.message),
        kind: error.kind,
    })
}

fn fetch_and_install(
    peers: &PeerTransport,
    config: &BrokerConfig,
    cluster: &ClusterConfig,
) -> Result<(), Box<dyn Error>> {
    let mut disk = DirectDisk::open(Path::new(&config.log_dirs.data_dir))?;
    let mut ids = Ids::new();
    let mut superblock = Superblock::read(&mut disk, &mut ids)?.ok_or("the superblock is missing")?;
    let directory = DirectoryId(superblock.contents().directory_id);
    let applied = log_copy::last_applied(&mut disk, &superblock, config, &mut ids);

    let started = Instant::now();
    let mut log_at = started + RETRY_DELAY;
    let log = loop {
        match ask_all(peers, cluster).verified(BrokerId(config.node_id), directory, applied) {
            Ok(log) => break log,
            Err(reason @ (CopyError::NoController | CopyError::Unconfirmed(_))) if started.elapsed() < WAIT_MAX => {
                if Instant::now() >= log_at {
                    tracing::warn!("not ready: the metadata log is corrupt, and {reason}");
                    log_at = Instant::now() + WAITING_LOG_INTERVAL;
                }
                thread::sleep(RETRY_DELAY);
            }
            Err(reason) => return Err(reason.into()),
        }
    };

    let aside = log_copy::install(&mut disk, &mut superblock, log, &mut ids)?;
    tracing::warn!("replaced the metadata log with the quorum's copy; the old one is in {aside}, and can be removed");
    Ok(())
}

/// Asks the seeds, and the nodes that their responses name.
fn ask_all(peers: &PeerTransport, cluster: &ClusterConfig) -> LogCopy {
    let mut copy = LogCopy::default();
    copy.referrals.extend(cluster.seeds.iter().map(|seed| (None, seed.clone())));

    let mut asked = vec![cluster.peer_advertised.clone()];
    while let Some((node, registered)) = copy.referrals.pop() {
        let endpoint = node.and_then(|id| cluster.static_address(id)).unwrap_or(&registered);
        if !asked.contains(endpoint) {
            peers.request_log(endpoint, &mut copy);
            asked.push(endpoint.clone());
        }
    }
    copy
}
