//! Startup recovery: reads the superblock, the metadata log, and each shard's checkpoint and journal.
//!
//! Of the segments, only the ranges that commits have placed since the last checkpoint are read, so recovery time does not
//! depend on the size of the logs. Recovery can be interrupted at any point: it never
//! reuses or removes anything that a second attempt needs.
//!
//! Startup fails, unless the operator passes `--accept-loss`, if acknowledged data is in neither the journal nor the
//! segments, or if the metadata log ends before an offset that a shard has applied.

mod advice;
mod entry;
mod epochs;
mod event;
mod flush;
mod layout;
mod log_dirs;
mod metadata_log;
mod moves;
mod offline;
mod partition_dirs;
mod placed;
mod recovery_point;
mod relayout;
mod repair;
mod replay;
mod salvage;
mod shard_files;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::Ordering;

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, Endpoint, LogDirSet};
use corelog_base::ids::Ids;
use corelog_base::io::{Action, Disk, IoError, LogLevel, Step};
use corelog_base::types::{METADATA_SHARD, Now, SHARDS_MAX, ShardId, ShardTopology};
use corelog_control::metadata::{self, Metadata, MetadataLog};
use corelog_control::plane::ControlPlane;
use corelog_metadata::ids::{BrokerId, ClusterId};
use corelog_metadata::{CORDONED_LOG_DIRS, MetadataImage};
use corelog_storage::compaction::replacement;
use corelog_storage::journal::{Files, Journal, JournalKind, OpenError};
use corelog_storage::log::producer_snapshot;
use corelog_storage::offline::OfflineState;
use corelog_storage::paths::TOPICS;
use corelog_storage::superblock::{NewDirectory, Superblock};
use corelog_storage::writeback::WriteBack;
use corelog_storage::{Device, LogLimits, LogStore, MoveThrottle};
use corelog_wire::ids::TopicId;
use epochs::apply_leader_epochs;
pub use event::RecoveryEvent;
use layout::Layout;
use partition_dirs::UnclaimedDirs;
use repair::RepairPolicy;
use salvage::SalvageState;
use shard_files::{RecoveredShard, ShardFiles, geometry};
use siphasher::sip::SipHasher24;

use crate::handlers::{Identity, Services};
use crate::node::Machine;
use crate::security::sasl::{Entropy, initial_users};
use crate::shard::apply_metadata::{set_dynamic, topic_config};
use crate::shard::{Shard, StartError, StartErrorKind};

/// Constant used to derive per-shard seeds.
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
    /// Shard count, from 1 to [`SHARDS_MAX`]. Must have passed [`BrokerConfig::check_shards`].
    pub shards: u32,
    /// Start even if acknowledged data is lost.
    pub accept_loss: bool,
    /// A new directory joins the running cluster `cluster_id` instead of founding it. Ignored for an existing one.
    pub is_joining: bool,
    /// Make this node the only voter of the metadata quorum, after the permanent loss of a majority.
    pub force_new_quorum: bool,
}

/// Summary of a recovery.
#[derive(Debug, Default)]
pub struct StartReport {
    /// Log messages, in order.
    pub lines: Vec<(LogLevel, String)>,
    /// Conditions that recovery handled.
    pub events: BTreeSet<RecoveryEvent>,
    /// Number of journal entries replayed.
    pub entries: u64,
    /// Record bytes restored from the journals.
    pub replayed_bytes: u64,
    /// Whether the last shutdown was clean and no data was lost since. True for a new directory.
    pub was_clean: bool,
    /// Whether this or an earlier start accepted data loss that no registration has reported yet. Cluster mode only.
    /// See [`corelog_storage::repair_marker`].
    pub needs_repair: bool,
    /// The log directories that the node does not use, because they have failed or are empty.
    pub offline_log_dirs: LogDirSet,
    /// Whether the data directory was created.
    pub is_new: bool,
    /// Cluster id, as shown to clients.
    pub cluster_id: String,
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
        let services = Services::new(&config, seed, Entropy::new(&options.entropy, topology.shard_id), identity);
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
    recover_directory(disk, config, options).map_err(|error| if is_cluster { error.for_cluster_node() } else { error })
}

/// Runs the steps of recovery. The crate's README gives the reasons for their order.
fn recover_directory(
    disk: &mut dyn Disk,
    mut config: BrokerConfig,
    options: &StartOptions,
) -> Result<(RecoveredNode, StartReport), StartError> {
    let mut ids: Vec<Ids> =
        ShardTopology::all(options.shards).map(|topology| Ids::of_shard(topology.shard_id)).collect();
    let mut recovery = Recovery {
        device: Arc::new(Device::new(options.shards)),
        disk,
        options,
        ids: Ids::of_shard(NO_SHARD),
        report: StartReport::default(),
        log_dirs: config.log_dir_count(),
        offline_dirs: config.offline_log_dirs,
        drained_dirs: LogDirSet::default(),
        offline: OfflineState::default(),
        offline_replicas: BTreeMap::new(),
        is_replacing: false,
        move_throttle: MoveThrottle::default(),
        incarnation: 0,
        is_metadata_lost: false,
        stored_topics: BTreeSet::new(),
        has_stale_shard: false,
        repair: RepairPolicy::new(&config),
        salvage: SalvageState::Empty,
    };

    // The superblock determines the layout and the sizes of the journal files, whatever the configuration says.
    config.check_cordoned(&config.explicit(CORDONED_LOG_DIRS).unwrap_or_default()).map_err(start_error)?;
    let superblock = recovery.open_superblock(&config)?;
    let contents = *superblock.contents();
    recovery.report.cluster_id = config.public_cluster_id(ClusterId(contents.cluster_id)).map_err(start_error)?;
    recovery.open_log_dirs(&config, &contents)?;
    recovery.read_offline_state(&contents)?;
    let layout = Layout::of(&contents, recovery.offline.dirs)?;
    let journal = &config.journal;
    if contents.journal_file_len != journal.file_bytes || contents.metadata_file_len != journal.metadata_file_bytes {
        config.adopt_journal_files(contents.journal_file_len, contents.metadata_file_len).map_err(start_error)?;
    }

    let mut config = config.for_shard(options.shards);

    // Opening the journals locks them against other processes.
    let metadata_geometry = geometry(&superblock, JournalKind::Metadata, METADATA_SHARD, metadata::DIR, &config);
    let mut control_ids = Ids::of_shard(recovery.control_id());
    let metadata_files = Files::open(recovery.disk, metadata_geometry, &mut control_ids)?;
    let needs_relayout = layout.shards != options.shards
        || layout.log_dirs != recovery.log_dirs
        || layout.offline_dirs != recovery.offline_dirs
        || recovery.is_replacing;
    let mut files = if needs_relayout {
        recovery.open_old_shards(layout, &superblock, &config)?
    } else {
        recovery.open_shards(layout, &superblock, &config, &mut ids)?
    };

    let mut superblock = recovery.reopen_superblock(&config, layout)?;
    recovery.begin_incarnation(&mut superblock, layout, &metadata_files)?;

    // Append no metadata until everything is validated, so that a retry after a failed start detects the same loss.
    let mut metadata = recovery.read_metadata(metadata_files, &config, &superblock, &mut control_ids)?;
    let image = metadata.image().clone();
    let node = BrokerId(config.node_id);
    for rejection in set_dynamic(&mut config, &image, node) {
        recovery.report.warn(rejection);
    }

    recovery.find_offline_replicas(&image, node);
    recovery.discard_stale_dirs(&image, node)?;
    recovery.complete_moves(&image)?;
    recovery.find_drained_dirs(&config)?;

    let mut layout = layout;
    if needs_relayout || layout.drained_dirs != recovery.drained_dirs {
        recovery.report.events.insert(RecoveryEvent::ShardCountChanged);
        layout = recovery.change_layout(files, layout, &mut superblock, &image, &config)?;
        files = recovery.open_shards(layout, &superblock, &config, &mut ids)?;
    }
    let replacements = recovery.replacements(&config);
    if !replacements.is_empty() {
        recovery.initialize_replacements(replacements, &contents)?;
        layout = recovery.change_layout(files, layout, &mut superblock, &image, &config)?;
        files = recovery.open_shards(layout, &superblock, &config, &mut ids)?;
    }
    recovery.hide_held_dirs(&image, node)?;
    recovery.publish_offline_dirs(&mut config);

    // Validate all shards, and only then restore their partitions.
    let shards = recovery.read_shards(files, layout, &superblock, &image, &config, &mut ids)?;
    if recovery.has_stale_shard {
        superblock.clear_clean_incarnation(recovery.disk, &mut recovery.ids).map_err(start_error)?;
    }

    let mut unclaimed = UnclaimedDirs::list(&mut recovery)?;
    let mut logs = Vec::new();
    for (shard, ids) in shards.into_iter().zip(ids) {
        logs.push(recovery.restore(shard, &config, &image, &superblock, &mut unclaimed, ids)?);
    }

    // Must precede metadata writes, which would hide that topics were lost rather than deleted.
    unclaimed.finish(&mut recovery, &image)?;

    // From here on, the metadata log may be written.
    let mut entropy = Entropy::new(&options.entropy, NO_SHARD);
    config.initial_user_records = initial_users(&config, metadata.image().credentials(), &mut entropy);
    let registration = recovery.register(&mut metadata, &config)?;
    apply_leader_epochs(metadata.image(), &mut logs);
    if metadata.is_sole_member() {
        recovery.raise_epochs(&mut metadata, &mut logs, node)?;
    }

    // With these counts, the next start can detect missing journal files.
    let journal_files = logs.iter().map(|(_, logs)| logs.journal_files()).min().unwrap_or(0);
    superblock
        .record_file_counts(recovery.disk, &mut recovery.ids, journal_files, metadata.journal().files())
        .map_err(start_error)?;
    recovery.remove_orphaned_files(&mut logs)?;
    recovery.restart_moves(&mut logs)?;
    recovery.refill(replacements, &config, &mut logs);
    if recovery.offline_replicas.is_empty() {
        recovery.remove_unused_salvage()?;
    }
    metadata.discard_updates();
    Ok((RecoveredNode { logs, metadata, registration, superblock, config }, recovery.report))
}

/// Owner of files that are closed before recovery ends.
const NO_SHARD: ShardId = ShardId(u16::MAX);

const _: () = assert!(SHARDS_MAX < NO_SHARD.0 as u32, "must not collide with a real shard");

/// State common to all recovery steps.
struct Recovery<'a> {
    disk: &'a mut dyn Disk,
    options: &'a StartOptions,
    ids: Ids,
    report: StartReport,
    /// Number of configured log directories.
    log_dirs: u8,
    /// The log directories that this start cannot use.
    offline_dirs: LogDirSet,
    /// The online log directories that are cordoned and have no replica.
    drained_dirs: LogDirSet,
    /// The offline state of the current layout.
    offline: OfflineState,
    /// The held replicas that the metadata still has, each with its identity.
    offline_replicas: BTreeMap<(TopicId, i32), u64>,
    /// The offline directories are empty, and the operator accepts the loss of their contents.
    is_replacing: bool,
    move_throttle: MoveThrottle,
    /// Number of starts of this data directory, including this one.
    incarnation: u64,
    /// Metadata loss was accepted, so an unknown topic was not necessarily deleted.
    is_metadata_lost: bool,
    /// The topics in the checkpoints and journals. The metadata is at least as new, so it has deleted those that it lacks.
    stored_topics: BTreeSet<TopicId>,
    /// A shard directory restored from an older backup was accepted.
    has_stale_shard: bool,
    repair: RepairPolicy,
    salvage: SalvageState,
    /// Shared by all shards, since each has partitions in every log directory.
    device: Arc<Device>,
}

impl Recovery<'_> {
    /// Returns the quarantine directory among the partition directories in `topics`. Its name is no partition's.
    fn stray_dir(&self, topics: &str) -> String {
        format!("{topics}/stray.{}", self.incarnation)
    }

    /// Opens and locks the journals of the layout in which the node will run.
    fn open_shards(
        &mut self,
        layout: Layout,
        superblock: &Superblock,
        config: &BrokerConfig,
        ids: &mut [Ids],
    ) -> Result<Vec<ShardFiles>, StartError> {
        let open = |(topology, ids)| ShardFiles::open(self.disk, superblock, layout, topology, config, ids);
        layout.topologies().zip(ids).map(open).collect()
    }

    /// Passes the offline log directories and replicas on to the shards and the operator.
    fn publish_offline_dirs(&mut self, config: &mut BrokerConfig) {
        config.offline_log_dirs = self.offline_dirs;
        config.offline_replicas = self.offline_replicas.clone();
        config.are_offline_replicas_gone.store(self.offline_replicas.is_empty(), Ordering::Relaxed);
        self.report.offline_log_dirs = self.offline_dirs;

        for path in self.drained_dirs.iter().filter_map(|number| config.log_dirs().nth(number.into())) {
            let line = format!("log directory {path} is drained: it has no replica and no journal");
            self.report.lines.push((LogLevel::Info, line));
        }

        let paths: Vec<_> =
            self.offline_dirs.iter().filter_map(|number| config.log_dirs().nth(number.into())).collect();
        if !paths.is_empty() {
            let line = format!(
                "log directory {} is offline, with {} replicas whose segments or journal it has; repair it and restart, or \
                 replace it with an empty one, which is used once no replica is offline, or after a start with \
                 --accept-loss, which empties these replicas",
                paths.join(" and "),
                self.offline_replicas.len()
            );
            self.report.lines.push((LogLevel::Error, line));
        }
    }

    /// Reads the superblock again, now that the journals are locked.
    fn reopen_superblock(&mut self, config: &BrokerConfig, layout: Layout) -> Result<Superblock, StartError> {
        // The first read has already reported any invalid copy.
        let lines = core::mem::take(&mut self.report.lines);
        let superblock = self.open_superblock(config)?;
        self.report.lines = lines;

        if Layout::of(superblock.contents(), layout.offline_dirs)? != layout {
            let message = String::from("another process changed the shard count during startup; try again");
            return Err(StartError { message, kind: StartErrorKind::Locked });
        }
        Ok(superblock)
    }

    /// Makes the new incarnation durable and removes the directories of other layouts.
    fn begin_incarnation(
        &mut self,
        superblock: &mut Superblock,
        layout: Layout,
        metadata_files: &Files,
    ) -> Result<(), StartError> {
        // Check before modifying anything: a stale superblock would make live shard directories look obsolete.
        metadata_files.check_incarnation(self.disk, superblock.contents().incarnation)?;
        self.check_other_layouts(layout, superblock)?;
        let topics_marker = self.check_topics_age(superblock.contents())?;
        self.check_stale_marker()?;

        let was_clean = superblock.begin_incarnation(self.disk, &mut self.ids).map_err(start_error)?;
        self.report.was_clean = was_clean || self.report.is_new;
        self.incarnation = superblock.contents().incarnation;
        self.record_incarnation()?;
        self.mark_topics(topics_marker)?;

        self.read_repair_marker()?;
        self.find_salvage()?;
        if self.remove_other_layouts(layout)? {
            self.report.events.insert(RecoveryEvent::OrphanedLayout);
        }
        Ok(())
    }

    /// Reads the superblock, or creates the data directory if there is none.
    fn open_superblock(&mut self, config: &BrokerConfig) -> Result<Superblock, StartError> {
        let superblock = match Superblock::read(self.disk, &mut self.ids).map_err(start_error)? {
            Some(superblock) => superblock,
            None => {
                self.report.is_new = true;
                self.report.events.insert(RecoveryEvent::NewDirectory);
                let new = NewDirectory {
                    node_id: config.node_id,
                    shards: self.options.shards,
                    journal_file_len: config.journal.file_bytes,
                    metadata_file_len: config.journal.metadata_file_bytes,
                    cluster_id: self.options.cluster_id,
                    directory_id: self.options.directory_id,
                    has_joined: self.options.is_joining,
                };
                Superblock::create(self.disk, new, &mut self.ids).map_err(start_error)?
            }
        };

        superblock.check_node_id(config.node_id).map_err(start_error)?;
        if let Some(item) = &superblock.repaired {
            self.report.events.insert(RecoveryEvent::InvalidSuperblockCopy);
            self.report.warn(item.clone());
        }

        for dir in [TOPICS, metadata::DIR] {
            self.disk.run(Step::CreateDir { path: dir.to_string(), is_new: false }).map_err(start_error)?;
        }

        self.disk.run(Step::SyncDir { path: String::new() }).map_err(start_error)?;
        Ok(superblock)
    }

    /// Starts a recovered shard's journal and restores its partitions.
    fn restore(
        &mut self,
        mut shard: RecoveredShard,
        config: &BrokerConfig,
        image: &MetadataImage,
        superblock: &Superblock,
        unclaimed: &mut UnclaimedDirs,
        mut ids: Ids,
    ) -> Result<(ShardTopology, LogStore), StartError> {
        let contents = superblock.contents();
        let mut journal = Journal::start(self.disk, shard.journal, contents.incarnation, &mut ids)?;
        journal.set_checkpoint_generation(shard.generation);
        let seed = self.options.seed ^ u64::from(shard.topology.shard_id.0).wrapping_mul(SEED_STEP);
        let limits = log_limits(config, seed);
        let write_back = WriteBack::new(shard.dir, contents.incarnation, shard.generation, &limits);
        let mut logs =
            LogStore::new(contents.block as usize, ids, journal, limits, write_back, Arc::clone(&self.device));
        logs.set_metadata_offset(image.offset().0);
        logs.log_dirs.usable = config.usable_log_dirs();
        logs.log_dirs.move_throttle = self.move_throttle.clone();
        logs.set_move_rate(config.move_throttle);
        let mut actions = Vec::new();
        for topic in image.topics() {
            // Only one shard reports invalid topic configs.
            let mut ignored = Vec::new();
            let sink = if shard.topology.is_metadata_shard() { &mut actions } else { &mut ignored };
            let topic_config = topic_config(config, topic, sink);
            for p in shard.replay.local_partitions(topic, shard.topology, BrokerId(config.node_id)) {
                logs.create(topic.id(), topic.name(), p.index.0, p.leader_epoch, topic_config.clone());
            }
        }

        for action in actions {
            if let Action::Log { level, message } = action {
                self.report.lines.push((level, message));
            }
        }

        let all: Vec<_> = logs.iter().map(|p| p.id()).collect();
        for id in &all {
            unclaimed.locate(self, logs.partition_mut(*id))?;
            let Some(log_end) = shard.replay.restore(logs.partition_mut(*id), self)? else { continue };
            if !logs.write_log_end(*id, log_end) {
                return Err(start_error("the journal has no space to record the ends of incomplete logs"));
            }
            // Until a checkpoint, each start finds an accepted loss again.
            logs.request_checkpoint();
        }

        unclaimed.count_missing(logs.iter());
        for id in all {
            if unclaimed.claim(self, logs.partition_mut(id))? {
                logs.write_log_start(id);
            }
            logs.account_recovered(id);
        }

        if self.report.needs_repair {
            // Release the corrupt journal files, so that the next start does not report the same loss.
            logs.request_checkpoint();
        }

        if config.touch_memory {
            logs.prefault_memory();
        }

        if shard.replay.has_unclaimed_records() {
            self.report.events.insert(RecoveryEvent::DeletedTopic);
        }
        Ok((shard.topology, logs))
    }

    /// Finishes interrupted segment replacements and removes obsolete producer snapshots.
    fn remove_orphaned_files(&mut self, shards: &mut [(ShardTopology, LogStore)]) -> Result<(), StartError> {
        for (_, logs) in shards {
            for p in logs
                .iter()
                .filter(|p| p.has_dir() && (p.config().cleanup_policy.compact || p.compaction().cleanings > 0))
            {
                let entries = self.disk.list(&p.dir()).map_err(start_error)?;
                let steps = replacement::recovery_steps(p, entries.iter().map(|entry| entry.name.as_str()));
                if !steps.is_empty() {
                    self.report.events.insert(RecoveryEvent::CleanedSegment);
                }
                run_chain(self.disk, steps).map_err(start_error)?;
            }

            for path in logs.iter().filter_map(producer_snapshot::shutdown_snapshot_path) {
                // No sync needed: a snapshot that reappears is still valid.
                self.disk.run(Step::RemoveFile { path }).map_err(start_error)?;
            }
            logs.resume_deletions();
        }
        Ok(())
    }
}

fn log_limits(config: &BrokerConfig, seed: u64) -> LogLimits {
    LogLimits {
        tail_bytes: (config.memory.tail - if config.remote.is_enabled { config.memory.remote } else { 0 }) as usize,
        read_bytes: config.memory.reads as usize,
        segment_reads: config.segment_reads,
        placement: config.placement,
        placement_files_max: config.placement_files_max,
        scrub: config.scrub,
        retention_check_ms: config.expiration_check_interval_ms(),
        producer_expiration_ms: config.producer_id_expiration_ms,
        producer_expiration_min_ms: config.producer_id_expiration_min_ms,
        producers_max: config.producer_states_max,
        cleaner: config.cleaner,
        cleaner_bytes: config.memory.cleaner,
        syncfs_partitions_min: config.syncfs_partitions_min,
        seed,
        reserve_bytes: 2 * config.journal.file_bytes,
    }
}

impl StartReport {
    fn warn(&mut self, line: String) {
        self.lines.push((LogLevel::Warn, line));
    }
}

fn data_loss(mut message: String) -> StartError {
    message.push_str("; restore the entire data directory from a backup, or discard the lost data with --accept-loss");
    StartError { message, kind: StartErrorKind::Corrupt }
}

fn start_error(message: impl ToString) -> StartError {
    StartError { message: message.to_string(), kind: StartErrorKind::Rejected }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        let locked = matches!(error, OpenError::Locked { .. });
        let kind = if locked { StartErrorKind::Locked } else { StartErrorKind::Rejected };
        let message = match error {
            OpenError::Locked { path } => format!(
                "data directory is in use by another process ({path} is locked); stop it or choose \
                 another --data-dir"
            ),
            other => other.to_string(),
        };
        Self { message, kind }
    }
}

/// Runs steps in order and returns the data of the reads.
///
/// # Errors
/// Stops at the first error, which carries the index of the step.
pub fn run_chain(disk: &mut dyn Disk, steps: impl IntoIterator<Item = Step>) -> Result<Vec<Bytes>, IoError> {
    let mut read = Vec::new();
    for (step, item) in steps.into_iter().enumerate() {
        let is_read = matches!(item, Step::Read { .. } | Step::Share { .. });
        let bytes = disk.run(item).map_err(|e| IoError { step, ..e })?;
        if is_read {
            read.push(bytes);
        }
    }
    Ok(read)
}
