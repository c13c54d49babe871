//! Changing the shard count or the log directories in use, at startup.
//!
//! The old shards are recovered and their logs flushed. The journal files of the backlog are archived, not copied.
//! Each new shard then gets a checkpoint and a
//! preallocated journal file in a directory of the next layout generation. One superblock write commits the change,
//! after which the old directories are removed.
//!
//! The old layout stays valid until that write: segments only grow past its flushed positions, with the bytes it would
//! write itself. A crash therefore leaves one complete layout, and the next start removes the other.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::io::{IoError, LogLevel, is_full};
use corelog_base::types::{METADATA_SHARD, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::ids::TopicId;

use super::backlog::{NewShards, list_archive};
use super::flush::{ListFiles, flush};
use super::layout::{Layout, remove_other_layouts};
use super::log_dirs::LogDirStates;
use super::offline::{OfflineReplicas, write_offline_state};
use super::partition_dirs::UnclaimedDirs;
use super::repair::Scope;
use super::replay::Replay;
use super::restore::report_lost_backlog;
use super::shard_files::{RecoveredShard, ShardFiles, open_old_shards, prepare_shard, read_shards};
use super::{Recovery, StartError, start_error};
use crate::PartitionId;
use crate::journal::RecoveredJournal;
use crate::log::backlog::files_of;
use crate::log::partition_log::PartitionLog;
use crate::log_dirs::LogDirs;
use crate::offline::{HeldLayout, OfflineState};
use crate::superblock::Superblock;

/// A change from one layout to the next.
pub(super) struct LayoutChange<'a> {
    pub(super) old: Layout,
    pub(super) new: Layout,
    pub(super) dirs: &'a LogDirStates,
    pub(super) offline: &'a mut OfflineReplicas,
    pub(super) image: &'a MetadataImage,
    pub(super) config: &'a BrokerConfig,
}

impl LayoutChange<'_> {
    /// Converts the data directory. `files` are the locked files of the old layout. Returns the new layout, in which
    /// a directory is not yet drained if it had a part of the backlog.
    pub(super) fn run(
        self,
        recovery: &mut Recovery<'_>,
        files: Vec<ShardFiles>,
        superblock: &mut Superblock,
    ) -> Result<Layout, StartError> {
        let Self { old, mut new, dirs, image, config, .. } = self;
        let (logs, offline) = self.flush_old_layouts(recovery, files, superblock)?;
        list_archive(recovery, dirs, &offline, superblock.contents())?;

        let needed = files_of(logs.iter().flatten().flat_map(|log| log.backlog.spans()));
        let is_unused = |number: &u8| needed.ranges().all(|(journal, _)| journal.log_dir != *number);
        new.drained_dirs = new.drained_dirs.iter().filter(is_unused).collect();
        let shards = NewShards { layout: new, metadata_offset: image.offset().0, logs };

        let has_offline_state = !offline.dirs.is_empty();
        if has_offline_state {
            write_offline_state(recovery, &offline, new.generation)?;
        }

        let mut partitions = 0;
        for topology in new.topologies() {
            let checkpoint = shards.checkpoint(recovery, topology.shard_id);
            partitions += checkpoint.partitions.len();
            let prepared = prepare_shard(recovery, topology, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.abort(recovery, &error))?;
        }

        dirs.sync(recovery)?;
        superblock
            .change_layout(
                recovery.disk,
                &mut recovery.ids,
                new.shards,
                new.log_dirs,
                new.drained_dirs,
                has_offline_state,
            )
            .map_err(start_error)?;
        self.offline.state = offline;
        self.offline.find_current(recovery, image, BrokerId(config.node_id));
        remove_other_layouts(recovery, dirs, self.offline, new)?;

        let used = |layout: Layout| layout.used_dirs().count();
        let message = format!(
            "data directory converted from {} to {} shards and from {} to {} log directories, with {partitions} non-empty \
             partitions",
            old.shards,
            new.shards,
            used(old),
            used(new)
        );
        recovery.report.lines.push((LogLevel::Info, message));

        let emptied_dirs = if recovery.copies_backlog { dirs.online().collect() } else { self.new.drained_dirs };
        shards.copy_backlog(recovery, emptied_dirs, superblock, config)?;
        Ok(new)
    }

    /// Flushes the partitions of the old layout and of the held ones, as far as the online log directories allow. Returns
    /// the logs of each new shard, and the offline state of the new layout.
    fn flush_old_layouts(
        &self,
        recovery: &mut Recovery<'_>,
        files: Vec<ShardFiles>,
        superblock: &Superblock,
    ) -> Result<(Vec<Vec<PartitionLog>>, OfflineState), StartError> {
        let Self { old, new, dirs, image, config, .. } = *self;
        let contents = superblock.contents();
        let shards = read_shards(recovery, files, old, superblock, image, config, &mut [])?;
        self.offline.reveal_held_dirs(recovery, dirs, image, BrokerId(config.node_id))?;
        let mut flusher = Flusher {
            change: self,
            block: contents.block as usize,
            unclaimed: UnclaimedDirs::list(recovery, dirs.online())?,
            moved: new.topologies().map(|_| Vec::new()).collect(),
        };

        let mut offline = OfflineState { dirs: new.offline_dirs, held: Vec::new() };
        let current = &self.offline.current;
        for held in self.offline.state.held.clone() {
            let is_selected = |key| held.replicas.get(&key).is_some_and(|identity| current.get(&key) == Some(identity));
            if !held.replicas.keys().any(|key| is_selected(*key)) {
                continue;
            }

            let layout = old.held(&held);
            let superblock = superblock.for_layout(&held);
            let files = open_old_shards(recovery, dirs, layout, &superblock, config)?;
            let shards = read_shards(recovery, files, layout, &superblock, image, config, &mut [])?;
            let replicas = flusher.flush_layout(recovery, layout, shards, is_selected)?;
            offline.held.push(HeldLayout { replicas, ..held });
        }

        offline.held.push(HeldLayout {
            generation: old.generation,
            shards: old.shards,
            offline_dirs: old.offline_dirs,
            drained_dirs: old.drained_dirs,
            journal_files: contents.journal_files,
            clean_incarnation: contents.clean_incarnation,
            replicas: flusher.flush_layout(recovery, old, shards, |key| !current.contains_key(&key))?,
        });
        offline.held.retain(|held| !held.replicas.is_empty());

        // Do this while the old checkpoints still reveal metadata loss. It also syncs the flushed segments.
        flusher.unclaimed.needs_sync = true;
        flusher.unclaimed.finish(recovery, image)?;
        Ok((flusher.moved, offline))
    }

    /// Abandons the change. If the disk is full, frees the space taken by the new layout.
    fn abort(&self, recovery: &mut Recovery<'_>, error: &IoError) -> StartError {
        if !is_full(error) {
            return start_error(error);
        }
        // Best effort: the next start removes what is left.
        let _ = remove_other_layouts(recovery, self.dirs, self.offline, self.old);

        if self.new.shards == self.old.shards {
            return start_error(format!("no space for new journals, which a change of log directories needs: {error}"));
        }
        start_error(format!(
            "no space to convert the data directory to {} shards instead of {}: {}; free disk space or \
             start with --cores {}",
            self.new.shards, self.old.shards, error, self.old.shards
        ))
    }
}

/// The state of a layout change while it flushes partitions.
struct Flusher<'a> {
    change: &'a LayoutChange<'a>,
    block: usize,
    unclaimed: UnclaimedDirs,
    /// The logs of each new shard.
    moved: Vec<Vec<PartitionLog>>,
}

impl Flusher<'_> {
    /// Flushes the selected partitions of `layout`, of which `shards` are in online log directories. Returns the replicas
    /// that need an offline one, each with its identity.
    fn flush_layout(
        &mut self,
        recovery: &mut Recovery<'_>,
        layout: Layout,
        mut shards: Vec<RecoveredShard>,
        is_selected: impl Fn((TopicId, i32)) -> bool,
    ) -> Result<BTreeMap<(TopicId, i32), u64>, StartError> {
        let LayoutChange { old, new, dirs, image, config, .. } = *self.change;
        let node = BrokerId(config.node_id);
        let lacks_dirs = dirs.offline.iter().any(|number| !layout.offline_dirs.contains(number));

        // A new log directory gets no records before the superblock counts it, nor does one that `layout` did not use.
        let is_usable = |number: &u8| {
            *number < old.log_dirs && !layout.offline_dirs.contains(*number) && !new.drained_dirs.contains(*number)
        };
        let log_dirs = LogDirs { usable: dirs.online().filter(is_usable).collect(), ..LogDirs::default() };

        for RecoveredShard { journal, generation, .. } in &shards {
            journal.make_durable(recovery.disk, recovery.incarnation)?;

            // The operator cannot postpone this change for lack of space, and the old layout may be held for long.
            if new.offline_dirs != old.offline_dirs {
                journal.retire_free_files(recovery.disk, *generation).map_err(start_error)?;
            }
        }

        let mut held = BTreeMap::new();
        let mut lost = Vec::new();
        for topology in layout.topologies() {
            let at = shards.iter().position(|shard| shard.topology == topology);
            let (journal, mut replay) = at.map(|at| shards.swap_remove(at)).map(|it| (it.journal, it.replay)).unzip();

            let mut lists = ListFiles::default();
            for topic in image.topics() {
                // Invalid configs are reported when the new shards start.
                let (topic_config, _) = config.topic_defaults.with_stored(topic.configs());
                for partition in replay.as_ref().unwrap_or(&Replay::default()).local_partitions(topic, topology, node) {
                    let key @ (topic_id, index) = (topic.id(), partition.index.0);
                    if !is_selected(key) {
                        continue;
                    }

                    let name = String::from(topic.name());
                    let mut p =
                        PartitionLog::new(PartitionId(0), topic_id, name, index, self.block, topic_config.clone());
                    p.log_dir = log_dirs.place(topic_id, index);
                    self.unclaimed.locate(recovery, &mut p)?;

                    // Segments that no online directory has are in an offline one, unless that is being replaced.
                    let may_be_offline = lacks_dirs && !dirs.is_replacing;
                    let needs_segments = replay.as_ref().is_some_and(|replay| replay.needs_segments(key));
                    let lacks_segments =
                        may_be_offline && needs_segments && !UnclaimedDirs::has_segments(recovery, &p)?;
                    let backlog = replay.as_ref().map_or(&[][..], |replay| replay.backlog(key));
                    let lacks_files =
                        lacks_segments || backlog.iter().any(|span| dirs.offline.contains(span.journal.log_dir));
                    match (&mut replay, &journal) {
                        (Some(replay), Some(journal)) if !lacks_files && !replay.undecided.contains(&key) => {
                            self.flush_partition(recovery, replay, journal, &mut lists, p)?
                        }
                        _ if !partition.replicas.contains(&node) => {}
                        _ if dirs.is_replacing => lost.push(key),
                        _ => {
                            self.unclaimed.keep(recovery, &p)?;
                            held.insert(key, partition.assigned_at(node));
                        }
                    }
                }
            }
            if let Some(journal) = journal {
                let needed = files_of(self.moved.iter().flatten().flat_map(|log| log.backlog.spans()));
                let abort = |recovery: &mut Recovery<'_>, error| self.change.abort(recovery, &error);
                lists.write(recovery.disk, &journal, &mut recovery.ids).map_err(|error| abort(recovery, error))?;
                journal.archive(recovery.disk, &needed, &mut recovery.ids).map_err(|error| abort(recovery, error))?;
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
        journal: &RecoveredJournal,
        lists: &mut ListFiles,
        mut p: PartitionLog,
    ) -> Result<(), StartError> {
        replay.restore(&mut p, recovery)?;
        self.unclaimed.claim(recovery, &mut p)?;

        report_lost_backlog(recovery, &p, &journal.lost_backlog_files);
        flush(recovery.disk, &mut p, journal, lists, &mut recovery.ids)
            .map_err(|error| self.change.abort(recovery, &error))?;

        let topology = ShardTopology { shard_id: METADATA_SHARD, shard_count: self.change.new.shards };
        let partition = self.change.image.partition(p.topic_id(), PartitionIndex(p.index())).expect("it was listed");
        let owner = topology.owner(BrokerId(self.change.config.node_id), p.topic_id(), partition);
        self.moved[usize::from(owner.0)].push(p);
        Ok(())
    }
}
