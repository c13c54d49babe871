//! Startup recovery: reads the superblock, the metadata log, and each shard's checkpoint and journal.
//!
//! [`corelog_storage::recovery`] recovers the logs. This module recovers the metadata log between its phases, and builds the
//! state machines.

mod epochs;
mod metadata_log;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, Endpoint};
use corelog_base::ids::Ids;
use corelog_base::io::Disk;
use corelog_base::types::{Now, ShardTopology};
use corelog_control::metadata::{self, Metadata, MetadataLog};
use corelog_control::plane::ControlPlane;
pub use corelog_control::plane::log_copy;
use corelog_metadata::CORDONED_LOG_DIRS;
use corelog_metadata::ids::BrokerId;
use corelog_storage::LogStore;
use corelog_storage::journal::Files;
use corelog_storage::recovery::{DataDirectory, NO_SHARD, Recovery, start_error};
pub use corelog_storage::recovery::{RecoveryEvent, StartReport, run_chain};
use corelog_storage::superblock::{NewDirectory, Superblock};
use epochs::{apply_leader_epochs, raise_epochs};
use metadata_log::MetadataRecovery;
use siphasher::sip::SipHasher24;

use crate::handlers::{Identity, Services};
use crate::node::Machine;
use crate::security::sasl::{Entropy, initial_users};
use crate::shard::apply_metadata::set_dynamic;
use crate::shard::{Shard, StartError};

/// The second key of the hash that derives each shard's seed.
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Startup inputs other than the disk and the configuration.
#[derive(Clone)]
pub struct StartOptions {
    /// Current time.
    pub now: Now,
    /// Seed for all other randomness in the shards.
    pub seed: u64,
    /// Secret random bytes, from which SASL nonces, salts and token ids are derived.
    pub entropy: [u8; 32],
    /// Random cluster id, used only for a new data directory.
    pub cluster_id: [u8; 16],
    /// Random directory id, used only for a new data directory.
    pub directory_id: [u8; 16],
    /// Advertised host and port of each client listener, in the order of [`BrokerConfig::listeners`].
    pub advertised: Vec<(String, u16)>,
    /// Shard count, from 1 to [`corelog_base::types::SHARDS_MAX`]. Must have passed [`BrokerConfig::check_shards`].
    pub shards: u32,
    /// Start even if acknowledged data is lost.
    pub accept_loss: bool,
    /// A new directory joins the running cluster `cluster_id` instead of founding it. Ignored for an existing one.
    pub is_joining: bool,
    /// The voters of a cluster that this node has founded together with others. Otherwise empty: the founder is the only initial voter.
    pub initial_voters: Vec<BrokerId>,
    /// Make this node the only voter of the metadata quorum, after the permanent loss of a majority.
    pub force_new_quorum: bool,
}

/// Recovered state from which the shards are built.
pub struct RecoveredNode {
    /// Each shard's logs, in shard order.
    pub logs: Vec<(ShardTopology, LogStore)>,
    /// The metadata log, owned by the control plane.
    metadata: MetadataLog,
    /// The encoded records with which the control plane has yet to register the broker.
    registration: Option<Vec<u8>>,
    /// The superblock, owned by the metadata shard.
    pub superblock: Superblock,
    /// Effective per-shard configuration.
    pub config: BrokerConfig,
}

impl RecoveredNode {
    /// Returns the metadata log.
    pub fn metadata(&self) -> &MetadataLog {
        &self.metadata
    }
}

/// Recovers or creates the data directory, and returns the shards in order, followed by the control plane. Each open file
/// has an id of the machine that owns it.
///
/// # Errors
/// Fails if the directory is locked, corrupt or incompatible, or on an I/O error.
pub fn start_node(
    disk: &mut dyn Disk,
    config: BrokerConfig,
    options: &StartOptions,
) -> Result<(Vec<Machine>, StartReport), StartError> {
    let (parts, report) = recover(disk, config, options)?;
    Ok((assemble(parts, options, &report), report))
}

/// Builds the state machines. The first shard owns the superblock.
fn assemble(parts: RecoveredNode, options: &StartOptions, report: &StartReport) -> Vec<Machine> {
    let RecoveredNode { logs, metadata: log, registration, superblock, config } = parts;
    let topology = logs[0].0;

    let mut superblock = Some(superblock);
    let mut machines = Vec::with_capacity(logs.len() + 1);
    for (topology, logs) in logs {
        let identity = Identity { cluster_id: report.cluster_id.clone(), node_id: config.node_id };
        // Clients see values derived from this seed, such as topic ids. Hashing keeps the log store's seed secret.
        let seed = SipHasher24::new_with_keys(options.seed, SEED_STEP).hash(&topology.shard_id.0.to_le_bytes());
        let services = Services::new(
            &config,
            topology.shard_count,
            seed,
            Entropy::new(&options.entropy, topology.shard_id),
            identity,
        );
        let metadata = Metadata::new(log.local(), log.image().clone(), topology.is_metadata_shard());
        let shard = Shard::new(topology, config.clone(), logs, metadata, services, superblock.take(), !seed);
        machines.push(Machine::Shard(shard.into()));
    }

    // A registration needs an address, even if nothing connects to the control plane.
    let address = config.control_address().cloned().unwrap_or_else(|| {
        let (host, port) = options.advertised[0].clone();
        Endpoint { host, port }
    });
    let control = ControlPlane::new(topology, config, log, address, registration, report.needs_repair);
    machines.push(Machine::Control(control.into()));
    machines
}

/// Recovers the node's state without building shards.
///
/// # Errors
/// See [`start_node`].
pub fn recover(
    disk: &mut dyn Disk,
    config: BrokerConfig,
    options: &StartOptions,
) -> Result<(RecoveredNode, StartReport), StartError> {
    let is_cluster = config.cluster.is_some();
    recover_directory(disk, config, options, false)
        .map_err(|error| if is_cluster { error.for_cluster_node() } else { error })
}

/// Like [`recover`], but a change of the shard count also copies the backlog, so that the segment files have all records.
///
/// # Errors
/// See [`start_node`].
pub fn recover_without_backlog(
    disk: &mut dyn Disk,
    config: BrokerConfig,
    options: &StartOptions,
) -> Result<(RecoveredNode, StartReport), StartError> {
    let is_cluster = config.cluster.is_some();
    recover_directory(disk, config, options, true)
        .map_err(|error| if is_cluster { error.for_cluster_node() } else { error })
}

/// Runs the steps of recovery. The crate's README gives the reasons for their order.
fn recover_directory(
    disk: &mut dyn Disk,
    mut config: BrokerConfig,
    options: &StartOptions,
    copies_backlog: bool,
) -> Result<(RecoveredNode, StartReport), StartError> {
    let mut ids: Vec<Ids> =
        ShardTopology::all(options.shards).map(|topology| Ids::of_shard(topology.shard_id)).collect();
    let mut storage = Recovery::new(disk, &config, options.now.wall_ms, options.accept_loss);
    storage.copies_backlog = copies_backlog;
    let mut recovery = MetadataRecovery { storage, options };

    // The superblock determines the layout and the sizes of the journal files, whatever the configuration says.
    config
        .log_dirs
        .check_cordoned(&config.values.explicit(CORDONED_LOG_DIRS).unwrap_or_default())
        .map_err(start_error)?;
    let new = NewDirectory {
        node_id: config.node_id,
        shards: options.shards,
        journal_file_len: config.journal.file_bytes,
        metadata_file_len: config.journal.metadata_file_bytes,
        cluster_id: options.cluster_id,
        directory_id: options.directory_id,
        has_joined: options.is_joining,
    };
    let secret = corelog_wire::sasl::derive(&options.entropy, &[b"journal tag"]);
    let secret = u64::from_le_bytes(*secret.first_chunk().expect("a digest has over 8 bytes"));
    let mut directory = DataDirectory::open(&mut recovery.storage, &mut config, new, metadata::DIR, secret)?;
    let mut config = config.for_shard(options.shards);

    // Opening the journals locks them against other processes.
    let metadata_geometry = directory.metadata_geometry(&config);
    let mut control_ids = Ids::of_shard(recovery.control_id());
    let metadata_files = Files::open(recovery.storage.disk, metadata_geometry, &mut control_ids)?;
    directory.lock(&mut recovery.storage, &config, &metadata_files, &mut ids)?;
    recovery.check_stale_marker()?;
    directory.begin_incarnation(&mut recovery.storage)?;

    // Append no metadata until everything is validated, so that a retry after a failed start detects the same loss.
    let mut metadata = recovery
        .read_metadata(metadata_files, &config, directory.superblock(), &mut control_ids)
        .map_err(|error| if config.has_peers() { error.in_replicated_metadata() } else { error })?;
    let node = BrokerId(config.node_id);
    for rejection in set_dynamic(&mut config, metadata.image(), node) {
        recovery.storage.report.warn(rejection);
    }

    let mut logs = directory.restore_logs(&mut recovery.storage, &mut config, metadata.image(), ids, options.seed)?;

    // From here on, the metadata log may be written.
    let mut entropy = Entropy::new(&options.entropy, NO_SHARD);
    config.sasl.initial_user_records = initial_users(&config, metadata.image().credentials(), &mut entropy);
    let registration = recovery.register(&mut metadata, &config)?;
    apply_leader_epochs(metadata.image(), &mut logs);
    if metadata.is_sole_member() {
        raise_epochs(&mut recovery, &mut metadata, &mut logs, node)?;
    }

    let superblock = directory.finish(&mut recovery.storage, &config, &mut logs, metadata.journal().files())?;
    metadata.discard_updates();
    Ok((RecoveredNode { logs, metadata, registration, superblock, config }, recovery.storage.report))
}
