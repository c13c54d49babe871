//! Changing the shard count, or adding log directories, at startup.
//!
//! The old shards are recovered and their journals flushed to the segments. Each new shard then gets a checkpoint and a
//! preallocated journal file in a directory of the next layout generation. One superblock write commits the change,
//! after which the old directories are removed.
//!
//! The old layout stays valid until that write: segments only grow past its flushed positions, with the bytes it would
//! write itself. A crash therefore leaves one complete layout, and the next start removes the other.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::BrokerConfig;
use corelog_base::io::{IoError, LogLevel, OpenMode, Step, is_full};
use corelog_base::types::ShardTopology;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_storage::PartitionId;
use corelog_storage::ab_file::Slot;
use corelog_storage::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use corelog_storage::journal::JournalKind;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log_dirs::LogDirs;
use corelog_storage::superblock::Superblock;

use super::flush::flush;
use super::layout::Layout;
use super::partition_dirs::UnclaimedDirs;
use super::shard_files::{ShardFiles, geometry};
use super::{Recovery, StartError, run_chain, start_error};
use crate::shard::apply_metadata::topic_config;

/// Generations of a new shard's first checkpoint. Both slots are written so that either can be lost.
const FIRST_CHECKPOINTS: [u64; 2] = [1, 2];

impl Recovery<'_> {
    /// Converts the data directory to the configured shard count. `files` are the locked files of the `old` layout.
    pub(super) fn change_layout(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        superblock: &mut Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<Layout, StartError> {
        let new = Layout { generation: old.generation + 1, shards: self.options.shards, log_dirs: self.log_dirs };
        let moved = self.flush_old_shards(files, old, new, superblock, image, config)?;
        let partitions: usize = moved.iter().map(Vec::len).sum();
        for (topology, partitions) in new.topologies().zip(moved) {
            let checkpoint =
                Checkpoint { metadata_offset: image.offset().0, journal_end: (self.incarnation, 0), partitions };
            let prepared = self.prepare_shard(topology, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.abort_layout_change(&error, old, new))?;
        }

        self.sync_log_dirs()?;
        superblock.change_layout(self.disk, &mut self.ids, new.shards, new.log_dirs).map_err(start_error)?;
        self.remove_other_layouts(new)?;
        let message = format!(
            "data directory converted from {} to {} shards and from {} to {} log directories, with {partitions} non-empty \
             partitions",
            old.shards, new.shards, old.log_dirs, new.log_dirs
        );
        self.report.lines.push((LogLevel::Info, message));
        Ok(new)
    }

    /// Flushes all partitions of the old shards. Returns the partition checkpoints for each new shard.
    fn flush_old_shards(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        new: Layout,
        superblock: &Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<Vec<Vec<PartitionCheckpoint>>, StartError> {
        let contents = superblock.contents();
        let node = BrokerId(config.node_id);
        let block = contents.block as usize;
        let new_topology = ShardTopology { shard_id: corelog_base::types::METADATA_SHARD, shard_count: new.shards };
        let mut moved = vec![Vec::new(); new.shards as usize];
        let shards = self.read_shards(files, old, superblock, image, config, &mut [])?;
        let mut unclaimed = UnclaimedDirs::list(self)?;

        // A new log directory gets no records before the superblock counts it.
        let log_dirs = LogDirs { usable: (0..old.log_dirs).collect(), ..LogDirs::default() };
        for mut shard in shards {
            shard.journal.make_durable(self.disk, contents.incarnation)?;
            for topic in image.topics() {
                // Invalid configs are reported when the new shards start.
                let topic_config = topic_config(config, topic, &mut Vec::new());
                for index in shard.replay.local_partitions(topic, shard.topology, node).iter().map(|p| p.index.0) {
                    let name = String::from(topic.name());
                    let mut p = PartitionLog::new(PartitionId(0), topic.id(), name, index, block, topic_config.clone());
                    p.set_log_dir(log_dirs.place(topic.id(), index));
                    unclaimed.locate(self, &mut p)?;
                    shard.replay.restore(&mut p, self)?;
                    unclaimed.claim(self, &mut p)?;
                    flush(self.disk, &mut p, block, &mut self.ids)
                        .map_err(|error| self.abort_layout_change(&error, old, new))?;
                    moved[usize::from(new_topology.owner(topic.id(), index).0)].extend(PartitionCheckpoint::of(&p));
                }
            }
            shard.journal.close(self.disk);
        }

        // Do this while the old checkpoints still reveal metadata loss. It also syncs the flushed segments.
        unclaimed.needs_sync = true;
        unclaimed.finish(self, image)?;
        Ok(moved)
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
