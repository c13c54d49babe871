//! Changing the shard count or the log directories in use, at startup.
//!
//! The old shards are recovered and their journals flushed to the segments. Each new shard then gets a checkpoint and a
//! preallocated journal file in a directory of the next layout generation. One superblock write commits the change,
//! after which the old directories are removed.
//!
//! The old layout stays valid until that write: segments only grow past its flushed positions, with the bytes it would
//! write itself. A crash therefore leaves one complete layout, and the next start removes the other.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::BrokerConfig;
use corelog_base::io::{IoError, LogLevel, OpenMode, Step, is_full};
use corelog_base::types::{METADATA_SHARD, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_storage::PartitionId;
use corelog_storage::ab_file::Slot;
use corelog_storage::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use corelog_storage::journal::JournalKind;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log_dirs::LogDirs;
use corelog_storage::offline::{HeldLayout, OfflineState};
use corelog_storage::superblock::Superblock;
use corelog_wire::ids::TopicId;

use super::flush::flush;
use super::layout::Layout;
use super::partition_dirs::UnclaimedDirs;
use super::repair::Scope;
use super::replay::Replay;
use super::shard_files::{RecoveredShard, ShardFiles, geometry};
use super::{Recovery, StartError, run_chain, start_error};
use crate::shard::apply_metadata::topic_config;

/// Generations of a new shard's first checkpoint. Both slots are written so that either can be lost.
const FIRST_CHECKPOINTS: [u64; 2] = [1, 2];

impl Recovery<'_> {
    /// Converts the data directory to the configured shard count and the online log directories.
    /// `files` are the locked files of the `old` layout.
    pub(super) fn change_layout(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        superblock: &mut Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<Layout, StartError> {
        let node = BrokerId(config.node_id);
        let new = Layout {
            generation: old.generation + 1,
            shards: self.options.shards,
            log_dirs: self.log_dirs,
            offline_dirs: self.offline_dirs,
            drained_dirs: self.drained_dirs,
        };
        let (moved, offline) = self.flush_old_layouts(files, old, new, superblock, image, config)?;
        let has_offline_state = !offline.dirs.is_empty();
        if has_offline_state {
            self.write_offline_state(&offline, new.generation)?;
        }

        let partitions: usize = moved.iter().map(Vec::len).sum();
        for (topology, partitions) in new.topologies().zip(moved) {
            let checkpoint =
                Checkpoint { metadata_offset: image.offset().0, journal_end: (self.incarnation, 0), partitions };
            let prepared = self.prepare_shard(topology, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.abort_layout_change(&error, old, new))?;
        }

        self.sync_log_dirs()?;
        superblock
            .change_layout(self.disk, &mut self.ids, new.shards, new.log_dirs, new.drained_dirs, has_offline_state)
            .map_err(start_error)?;
        self.offline = offline;
        self.find_offline_replicas(image, node);
        self.remove_other_layouts(new)?;

        let used = |layout: Layout| layout.used_dirs().count();
        let message = format!(
            "data directory converted from {} to {} shards and from {} to {} log directories, with {partitions} non-empty \
             partitions",
            old.shards,
            new.shards,
            used(old),
            used(new)
        );
        self.report.lines.push((LogLevel::Info, message));
        Ok(new)
    }

    /// Flushes the partitions of the old layout and of the held ones, as far as the online log directories allow. Returns
    /// the partition checkpoints for each new shard, and the offline state of the new layout.
    fn flush_old_layouts(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        new: Layout,
        superblock: &Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<(Vec<Vec<PartitionCheckpoint>>, OfflineState), StartError> {
        let contents = superblock.contents();
        let shards = self.read_shards(files, old, superblock, image, config, &mut [])?;
        self.reveal_held_dirs(image, BrokerId(config.node_id))?;
        let mut change = LayoutChange {
            old,
            new,
            image,
            config,
            block: contents.block as usize,
            unclaimed: UnclaimedDirs::list(self)?,
            moved: vec![Vec::new(); new.shards as usize],
        };

        let mut offline = OfflineState { dirs: new.offline_dirs, held: Vec::new() };
        let current = self.offline_replicas.clone();
        for held in self.offline.held.clone() {
            let is_selected = |key| held.replicas.get(&key).is_some_and(|identity| current.get(&key) == Some(identity));
            if !held.replicas.keys().any(|key| is_selected(*key)) {
                continue;
            }

            let layout = old.held(&held);
            let superblock = superblock.for_layout(&held);
            let files = self.open_old_shards(layout, &superblock, config)?;
            let shards = self.read_shards(files, layout, &superblock, image, config, &mut [])?;
            let replicas = change.flush_layout(self, layout, shards, is_selected)?;
            offline.held.push(HeldLayout { replicas, ..held });
        }

        offline.held.push(HeldLayout {
            generation: old.generation,
            shards: old.shards,
            offline_dirs: old.offline_dirs,
            drained_dirs: old.drained_dirs,
            journal_files: contents.journal_files,
            clean_incarnation: contents.clean_incarnation,
            replicas: change.flush_layout(self, old, shards, |key| !current.contains_key(&key))?,
        });
        offline.held.retain(|held| !held.replicas.is_empty());

        // Do this while the old checkpoints still reveal metadata loss. It also syncs the flushed segments.
        change.unclaimed.needs_sync = true;
        change.unclaimed.finish(self, image)?;
        Ok((change.moved, offline))
    }

    /// Opens and locks the journals that a layout has in online log directories, for a layout change.
    pub(super) fn open_old_shards(
        &mut self,
        layout: Layout,
        superblock: &Superblock,
        config: &BrokerConfig,
    ) -> Result<Vec<ShardFiles>, StartError> {
        let mut files = Vec::new();
        for topology in layout.topologies() {
            if !self.offline_dirs.contains(layout.log_dir(topology.shard_id)) {
                files.push(ShardFiles::open(self.disk, superblock, layout, topology, config, &mut self.ids)?);
            }
        }
        Ok(files)
    }

    /// Creates a shard directory with both checkpoint slots and a preallocated first journal file.
    pub(super) fn prepare_shard(
        &mut self,
        topology: ShardTopology,
        layout: Layout,
        checkpoint: &Checkpoint,
        superblock: &Superblock,
        config: &BrokerConfig,
    ) -> Result<(), IoError> {
        let contents = superblock.contents();
        let dir = layout.dir(topology.shard_id);
        self.disk.run(Step::CreateDir { path: dir.clone(), is_new: false })?;
        let content = checkpoint.to_bytes();
        for generation in FIRST_CHECKPOINTS {
            let version = checkpoint::KIND.version;
            let incarnation = contents.incarnation;
            let slot = Slot { version, generation, first_ordinal: 1, incarnation, content: content.clone() };
            run_chain(self.disk, checkpoint::KIND.write(&dir, &slot, contents.block as usize, &mut self.ids))?;
        }

        let journal = geometry(superblock, JournalKind::Shard, topology.shard_id, &dir, config);
        let file = self.ids.file();
        let steps = vec![
            Step::Open { file, path: journal.path(0), mode: OpenMode::JOURNAL },
            Step::Allocate { file, len: journal.file_len },
            Step::Sync { file },
            Step::SyncDir { path: dir },
            Step::Close { file },
        ];
        run_chain(self.disk, steps).map(|_| ())
    }

    /// Abandons the change. If the disk is full, frees the space taken by the new layout.
    fn abort_layout_change(&mut self, error: &IoError, old: Layout, new: Layout) -> StartError {
        if !is_full(error) {
            return start_error(error);
        }
        // Best effort: the next start removes what is left.
        let _ = self.remove_other_layouts(old);
        start_error(format!(
            "no space to convert the data directory to {} shards instead of {}: {}; free disk space or \
             start with --cores {}",
            new.shards, old.shards, error, old.shards
        ))
    }
}

/// The state of a layout change while it flushes partitions.
struct LayoutChange<'a> {
    old: Layout,
    new: Layout,
    image: &'a MetadataImage,
    config: &'a BrokerConfig,
    block: usize,
    unclaimed: UnclaimedDirs,
    /// The partition checkpoints for each new shard.
    moved: Vec<Vec<PartitionCheckpoint>>,
}

impl LayoutChange<'_> {
    /// Flushes the selected partitions of `layout`, of which `shards` are in online log directories. Returns the replicas
    /// that need an offline one, each with its identity.
    fn flush_layout(
        &mut self,
        recovery: &mut Recovery<'_>,
        layout: Layout,
        mut shards: Vec<RecoveredShard>,
        is_selected: impl Fn((TopicId, i32)) -> bool,
    ) -> Result<BTreeMap<(TopicId, i32), u64>, StartError> {
        let node = BrokerId(self.config.node_id);
        let lacks_dirs = recovery.offline_dirs.iter().any(|number| !layout.offline_dirs.contains(number));

        // A new log directory gets no records before the superblock counts it, nor does one that `layout` did not use.
        let is_usable = |number: &u8| {
            *number < self.old.log_dirs
                && !layout.offline_dirs.contains(*number)
                && !self.new.drained_dirs.contains(*number)
        };
        let log_dirs = LogDirs { usable: recovery.online_log_dirs().filter(is_usable).collect(), ..LogDirs::default() };

        let mut held = BTreeMap::new();
        let mut lost = Vec::new();
        for topology in layout.topologies() {
            let at = shards.iter().position(|shard| shard.topology == topology);
            let (journal, mut replay) = at.map(|at| shards.swap_remove(at)).map(|it| (it.journal, it.replay)).unzip();
            if let Some(journal) = &journal {
                journal.make_durable(recovery.disk, recovery.incarnation)?;
            }

            for topic in self.image.topics() {
                // Invalid configs are reported when the new shards start.
                let topic_config = topic_config(self.config, topic, &mut Vec::new());
                for partition in replay.as_ref().unwrap_or(&Replay::default()).local_partitions(topic, topology, node) {
                    let key @ (topic_id, index) = (topic.id(), partition.index.0);
                    if !is_selected(key) {
                        continue;
                    }

                    let name = String::from(topic.name());
                    let mut p =
                        PartitionLog::new(PartitionId(0), topic_id, name, index, self.block, topic_config.clone());
                    p.set_log_dir(log_dirs.place(topic_id, index));
                    self.unclaimed.locate(recovery, &mut p)?;

                    // Segments that no online directory has are in an offline one, unless that is being replaced.
                    let may_be_offline = lacks_dirs && !recovery.is_replacing;
                    let needs_segments = replay.as_ref().is_some_and(|replay| replay.needs_segments(key));
                    let lacks_segments =
                        may_be_offline && needs_segments && !UnclaimedDirs::has_segments(recovery, &p)?;
                    match &mut replay {
                        Some(replay) if !lacks_segments => self.flush_partition(recovery, replay, p)?,
                        _ if !partition.replicas.contains(&node) => {}
                        _ if recovery.is_replacing => lost.push(key),
                        _ => {
                            self.unclaimed.keep(recovery, &p)?;
                            held.insert(key, partition.assigned_at(node));
                        }
                    }
                }
            }
            if let Some(journal) = journal {
                journal.close(recovery.disk);
            }
        }

        if !lost.is_empty() {
            let message =
                format!("{} replicas had their journal in a replaced log directory, and start empty", lost.len());
            recovery.accept_replica_loss(Scope::Partitions(&lost), message)?;
        }
        Ok(held)
    }

    fn flush_partition(
        &mut self,
        recovery: &mut Recovery<'_>,
        replay: &mut Replay,
        mut p: PartitionLog,
    ) -> Result<(), StartError> {
        replay.restore(&mut p, recovery)?;
        self.unclaimed.claim(recovery, &mut p)?;
        flush(recovery.disk, &mut p, self.block, &mut recovery.ids)
            .map_err(|error| recovery.abort_layout_change(&error, self.old, self.new))?;

        let topology = ShardTopology { shard_id: METADATA_SHARD, shard_count: self.new.shards };
        self.moved[usize::from(topology.owner(p.topic_id(), p.index()).0)].extend(PartitionCheckpoint::of(&p));
        Ok(())
    }
}
