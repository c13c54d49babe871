//! The phases in which a node's data directory is recovered. The caller recovers the metadata log between them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::ids::Ids;
use corelog_base::io::{LogLevel, Step};
use corelog_base::types::ShardTopology;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, ClusterId};

use super::backlog::{list_archive, remove_dead_files};
use super::layout::{Layout, check_other_layouts, remove_other_layouts};
use super::log_dirs::{LogDirStates, check_topics_age, mark_topics};
use super::moves::{complete_moves, refill, restart_moves};
use super::offline::OfflineReplicas;
use super::partition_dirs::UnclaimedDirs;
use super::relayout::LayoutChange;
use super::restore::{StoreBuilder, remove_orphaned_files};
use super::shard_files::{ShardFiles, geometry, open_old_shards, open_shards, read_shards};
use super::upgrade::refuse_references;
use super::{Recovery, RecoveryEvent, StartError, StartErrorKind, start_error};
use crate::journal::{Files, Geometry, JournalId, JournalKind};
use crate::paths::TOPICS;
use crate::scheduler::Devices;
use crate::superblock::{NewDirectory, Superblock};
use crate::{LogStore, MoveThrottle};

/// A data directory during recovery. Call [`Self::open`], [`Self::lock`], [`Self::begin_incarnation`],
/// [`Self::restore_logs`] and [`Self::finish`], in this order.
pub struct DataDirectory {
    /// The node id and shard count of this start, and the contents of the superblock if there is none.
    wanted: NewDirectory,
    metadata_dir: &'static str,
    superblock: Superblock,
    layout: Layout,
    dirs: LogDirStates,
    offline: OfflineReplicas,
    /// The locked journals of `layout`, until they are read.
    files: Vec<ShardFiles>,
    /// The path of the incarnation marker that an earlier start has left in `topics/`.
    topics_marker: Option<String>,
    /// The empty log directories that this start has put in the place of lost ones.
    replacements: LogDirSet,
}

impl DataDirectory {
    /// Reads or creates the superblock, and verifies the log directories. The sizes of the journal files in the superblock
    /// replace those in `config`. `secret` is a random number for the [`crate::journal::SecretTag`].
    ///
    /// # Errors
    /// A directory is corrupt, incompatible or another node's, or an I/O error.
    pub fn open(
        recovery: &mut Recovery<'_>,
        config: &mut BrokerConfig,
        wanted: NewDirectory,
        metadata_dir: &'static str,
        secret: u64,
    ) -> Result<Self, StartError> {
        let mut superblock = open_superblock(recovery, wanted, metadata_dir)?;
        superblock.choose_secret_tag(secret);
        let contents = superblock.contents();
        recovery.report.cluster_id = config.cluster_id.public(ClusterId(contents.cluster_id)).map_err(start_error)?;

        let dirs = LogDirStates::open(recovery, config, contents)?;
        let offline = OfflineReplicas::read(recovery, contents)?;
        let layout = Layout::of(contents, offline.state.dirs)?;

        let journal = &config.journal;
        if contents.journal_file_len != journal.file_bytes || contents.metadata_file_len != journal.metadata_file_bytes
        {
            config.use_journal_files(contents.journal_file_len, contents.metadata_file_len).map_err(start_error)?;
        }

        Ok(Self {
            wanted,
            metadata_dir,
            superblock,
            layout,
            dirs,
            offline,
            files: Vec::new(),
            topics_marker: None,
            replacements: LogDirSet::default(),
        })
    }

    /// Returns the superblock.
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Returns the geometry of the metadata log's journal.
    pub fn metadata_geometry(&self, config: &BrokerConfig) -> Geometry {
        geometry(&self.superblock, JournalKind::Metadata, JournalId::default(), self.metadata_dir, config)
    }

    /// Locks the shards' journals against other processes, and checks that the superblock is as new as the other files.
    /// `ids` has the allocator of each shard.
    ///
    /// # Errors
    /// Another process uses the directory, only a part of it was restored from a backup, release 0.4.0 must recover it first,
    /// or an I/O error.
    pub fn lock(
        &mut self,
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
        metadata_files: &Files,
        ids: &mut [Ids],
    ) -> Result<(), StartError> {
        if self.superblock.may_have_incomplete_references() {
            let files = open_old_shards(recovery, &self.dirs, self.layout, &self.superblock, config)?;
            refuse_references(recovery, files.into_iter().map(|shard| (shard.dir, shard.files)).collect())?;
        }

        self.files = if self.is_layout_outdated() {
            open_old_shards(recovery, &self.dirs, self.layout, &self.superblock, config)?
        } else {
            open_shards(recovery, self.layout, &self.superblock, config, ids)?
        };

        // Another process may have written the superblock until now. The first read has reported any invalid copy.
        let lines = core::mem::take(&mut recovery.report.lines);
        let tag = self.superblock.contents().secret_tag.expect("chosen when the directory was opened");
        self.superblock = open_superblock(recovery, self.wanted, self.metadata_dir)?;
        self.superblock.choose_secret_tag(tag.value);
        recovery.report.lines = lines;
        let contents = self.superblock.contents();
        if Layout::of(contents, self.layout.offline_dirs)? != self.layout || contents.secret_tag != Some(tag) {
            let message = String::from("another process changed the superblock during startup; try again");
            return Err(StartError { message, kind: StartErrorKind::Locked });
        }

        // Check before modifying anything: a stale superblock would make live shard directories look obsolete.
        metadata_files.check_incarnation(recovery.disk, contents.incarnation)?;
        check_other_layouts(recovery, &self.dirs, self.layout, &self.superblock)?;
        self.topics_marker = check_topics_age(recovery, contents)?;
        Ok(())
    }

    /// Makes the new incarnation durable and removes the directories of other layouts.
    ///
    /// # Errors
    /// An I/O error.
    pub fn begin_incarnation(&mut self, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
        let was_clean = self.superblock.begin_incarnation(recovery.disk, &mut recovery.ids).map_err(start_error)?;
        recovery.report.was_clean = was_clean || recovery.report.is_new;
        recovery.incarnation = self.superblock.contents().incarnation;
        self.dirs.record_incarnation(recovery)?;
        mark_topics(recovery, self.topics_marker.take())?;

        recovery.read_repair_marker()?;
        if remove_other_layouts(recovery, &self.dirs, &self.offline, self.layout)? {
            recovery.report.events.insert(RecoveryEvent::OrphanedLayout);
        }
        Ok(())
    }

    /// Returns each shard's logs, in shard order, and records the offline directories and replicas in `config`. `ids` are
    /// those given to [`Self::lock`], and `seed` is secret.
    ///
    /// Must precede metadata writes, which would hide that topics were lost rather than deleted.
    ///
    /// # Errors
    /// Data loss that was not accepted, no space for a layout change, or an I/O error.
    pub fn restore_logs(
        &mut self,
        recovery: &mut Recovery<'_>,
        config: &mut BrokerConfig,
        image: &MetadataImage,
        mut ids: Vec<Ids>,
        seed: u64,
    ) -> Result<Vec<(ShardTopology, LogStore)>, StartError> {
        assert!(recovery.incarnation > 0, "the incarnation has begun");
        list_archive(recovery, &self.dirs, &self.offline.state, self.superblock.contents())?;
        self.settle_layout(recovery, config, image, &mut ids)?;
        self.publish_offline_dirs(recovery, config);

        // Validate all shards, and only then restore their partitions.
        let files = core::mem::take(&mut self.files);
        let shards = read_shards(recovery, files, self.layout, &self.superblock, image, config, &mut ids)?;
        assert!(shards.len() == ids.len(), "the journal of every shard was locked");
        if recovery.has_stale_shard {
            self.superblock.clear_clean_incarnation(recovery.disk, &mut recovery.ids).map_err(start_error)?;
        }

        // On a full disk, the journals may need this space to start.
        shards.iter().for_each(|shard| shard.journal.claim());
        remove_dead_files(recovery).map_err(start_error)?;

        let file_systems: Vec<_> = (0..config.log_dirs.count()).map(|dir| recovery.disk.file_system(dir)).collect();
        let builder = StoreBuilder {
            config,
            image,
            block: self.superblock.contents().block as usize,
            seed,
            devices: Devices::new(self.layout.shards, &file_systems, config.disk_limits),
            has_reliable_syncfs: file_systems.iter().all(|system| system.has_reliable_syncfs),
            move_throttle: MoveThrottle::default(),
        };
        let mut unclaimed = UnclaimedDirs::list(recovery, self.dirs.online())?;
        let mut logs = Vec::new();
        for (shard, ids) in shards.into_iter().zip(ids) {
            logs.push(builder.build(recovery, shard, &mut unclaimed, ids)?);
        }
        unclaimed.finish(recovery, image)?;
        recovery.write_loss_extent();
        Ok(logs)
    }

    /// Removes obsolete files and resumes interrupted work. `metadata_files` is the number of files of the metadata journal.
    ///
    /// # Errors
    /// An I/O error.
    pub fn finish(
        mut self,
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
        logs: &mut [(ShardTopology, LogStore)],
        metadata_files: u32,
    ) -> Result<Superblock, StartError> {
        // With these counts, the next start can detect missing journal files.
        let journal_files = logs.iter().map(|(_, logs)| logs.journal_files()).min().unwrap_or(0);
        self.superblock
            .record_file_counts(recovery.disk, &mut recovery.ids, journal_files, metadata_files)
            .map_err(start_error)?;

        remove_orphaned_files(recovery, logs)?;
        restart_moves(recovery, &self.dirs, config, logs)?;
        refill(recovery, self.replacements, config, logs);
        Ok(self.superblock)
    }

    /// Returns whether the shard count or the online log directories differ from those of the layout.
    fn is_layout_outdated(&self) -> bool {
        self.layout.shards != self.wanted.shards
            || self.layout.log_dirs != self.dirs.count
            || self.layout.offline_dirs != self.dirs.offline
            || self.dirs.is_replacing
    }

    /// Leaves one directory for each replica, and the layout in which the node will run.
    fn settle_layout(
        &mut self,
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
        image: &MetadataImage,
        ids: &mut [Ids],
    ) -> Result<(), StartError> {
        let node = BrokerId(config.node_id);
        self.offline.find_current(recovery, image, node);
        self.offline.discard_stale_dirs(recovery, &self.dirs, image, node)?;
        complete_moves(recovery, &self.dirs, image)?;
        self.dirs.find_drained(recovery, config)?;

        if self.is_layout_outdated() || self.layout.drained_dirs != self.dirs.drained {
            recovery.report.events.insert(RecoveryEvent::ShardCountChanged);
            self.change_layout(recovery, config, image, ids)?;
        }

        // The first change may have had to copy a backlog out of the drained directories.
        if self.layout.drained_dirs != self.dirs.drained {
            self.change_layout(recovery, config, image, ids)?;
        }

        self.replacements = self.dirs.replacements(config, !self.offline.current.is_empty());
        if !self.replacements.is_empty() {
            self.dirs.initialize_replacements(recovery, self.replacements, self.superblock.contents())?;
            self.change_layout(recovery, config, image, ids)?;
        }
        self.offline.hide_held_dirs(recovery, &self.dirs, image, node)
    }

    /// Changes to the configured shard count and the online log directories, and locks the new journals.
    fn change_layout(
        &mut self,
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
        image: &MetadataImage,
        ids: &mut [Ids],
    ) -> Result<(), StartError> {
        let old = self.layout;
        let new = Layout {
            generation: old.generation + 1,
            shards: self.wanted.shards,
            log_dirs: self.dirs.count,
            offline_dirs: self.dirs.offline,
            drained_dirs: self.dirs.drained,
        };
        let change = LayoutChange { old, new, dirs: &self.dirs, offline: &mut self.offline, image, config };
        let new = change.run(recovery, core::mem::take(&mut self.files), &mut self.superblock)?;

        self.layout = new;
        self.files = open_shards(recovery, new, &self.superblock, config, ids)?;
        Ok(())
    }

    /// Passes the offline log directories and replicas on to the shards and the operator.
    fn publish_offline_dirs(&self, recovery: &mut Recovery<'_>, config: &mut BrokerConfig) {
        config.log_dirs.offline = self.dirs.offline;
        config.log_dirs.offline_replicas = self.offline.current.clone();
        recovery.report.has_offline_replicas = !self.offline.current.is_empty();
        recovery.report.offline_log_dirs = self.dirs.offline;

        for path in self.dirs.drained.iter().filter_map(|number| config.log_dirs.paths().nth(number.into())) {
            let line = format!("log directory {path} is drained: it has no replica and no journal");
            recovery.report.lines.push((LogLevel::Info, line));
        }

        let paths: Vec<_> =
            self.dirs.offline.iter().filter_map(|number| config.log_dirs.paths().nth(number.into())).collect();
        if !paths.is_empty() {
            let line = format!(
                "log directory {} is offline, with {} replicas whose segments or journal it has; repair it and restart, or \
                 replace it with an empty one, which is used once no replica is offline, or after a start with \
                 --accept-loss, which empties these replicas",
                paths.join(" and "),
                self.offline.current.len()
            );
            recovery.report.lines.push((LogLevel::Error, line));
        }
    }
}

/// Reads the superblock, or creates the data directory if there is none.
fn open_superblock(
    recovery: &mut Recovery<'_>,
    new: NewDirectory,
    metadata_dir: &str,
) -> Result<Superblock, StartError> {
    let superblock = match Superblock::read(recovery.disk, &mut recovery.ids).map_err(start_error)? {
        Some(superblock) => superblock,
        None => {
            recovery.report.is_new = true;
            recovery.report.events.insert(RecoveryEvent::NewDirectory);
            Superblock::create(recovery.disk, new, &mut recovery.ids).map_err(start_error)?
        }
    };

    superblock.check_node_id(new.node_id).map_err(start_error)?;
    if let Some(item) = &superblock.repaired {
        recovery.report.events.insert(RecoveryEvent::InvalidSuperblockCopy);
        recovery.report.warn(item.clone());
    }

    for dir in [TOPICS, metadata_dir] {
        recovery.disk.run(Step::CreateDir { path: dir.to_string(), is_new: false }).map_err(start_error)?;
    }

    recovery.disk.run(Step::SyncDir { path: String::new() }).map_err(start_error)?;
    Ok(superblock)
}
