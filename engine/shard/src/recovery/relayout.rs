//! Changing the shard count at startup.
//!
//! The old shards are recovered and their journals flushed to the segments. Each new shard then gets a checkpoint and a
//! preallocated journal file in a directory of the next layout generation. One superblock write commits the change,
//! after which the old directories are removed.
//!
//! The old layout stays valid until that write: segments only grow past its flushed positions, with the bytes it would
//! write itself. A crash therefore leaves one complete layout, and the next start removes the other.

use super::flush::flush;
use super::layout::Layout;
use super::partition_dirs::Unclaimed;
use super::shard_files::{ShardFiles, geometry};
use super::{Run, StartError, refuse, run_chain};
use crate::config::BrokerConfig;
use crate::io::{IoError, LogLevel, OpenMode, Step, is_full};
use crate::shard::apply_metadata::topic_config;
use crate::storage::PartitionId;
use crate::storage::ab_file::Copy;
use crate::storage::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use crate::storage::journal::JournalKind;
use crate::storage::log::partition_log::Partition;
use crate::storage::superblock::Superblock;
use crate::types::ShardTopology;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use corelog_replication::ids::BrokerId;
use corelog_replication::metadata::MetadataImage;

/// Generations of a new shard's first checkpoint. Both slots are written so that either can be lost.
const FIRST_CHECKPOINTS: [u64; 2] = [1, 2];

impl Run<'_> {
    /// Converts the data directory to the configured shard count. `files` are the locked files of the `old` layout.
    pub(super) fn change_layout(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        superblock: &mut Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<Layout, StartError> {
        let new = Layout { generation: old.generation + 1, shards: self.options.shards };
        let moved = self.gather(files, old, new, superblock, image, config)?;
        let partitions: usize = moved.iter().map(Vec::len).sum();
        for (seat, partitions) in new.seats().zip(moved) {
            let checkpoint = Checkpoint { metadata_offset: image.offset().0, partitions };
            let prepared = self.prepare_shard(seat, new, &checkpoint, superblock, config);
            prepared.map_err(|error| self.give_up(&error, old, new))?;
        }
        self.disk.run(Step::SyncDir { path: String::new() }).map_err(refuse)?;
        superblock.change_layout(self.disk, &mut self.ids, new.shards).map_err(refuse)?;
        self.remove_other_layouts(new)?;
        let message = format!(
            "data directory converted to {} shards instead of {}, with {partitions} non-empty partitions",
            new.shards, old.shards
        );
        self.report.lines.push((LogLevel::Info, message));
        Ok(new)
    }

    /// Flushes all partitions of the old shards. Returns the partition checkpoints for each new shard.
    fn gather(
        &mut self,
        files: Vec<ShardFiles>,
        old: Layout,
        new: Layout,
        superblock: &Superblock,
        image: &MetadataImage,
        config: &BrokerConfig,
    ) -> Result<Vec<Vec<PartitionCheckpoint>>, StartError> {
        let contents = superblock.contents();
        let (node, block) = (BrokerId(config.node_id), contents.block as usize);
        let any = ShardTopology { me: crate::types::METADATA_SHARD, shards: new.shards };
        let mut moved = vec![Vec::new(); new.shards as usize];
        let shards = self.read_shards(files, old, superblock, image)?;
        let mut unclaimed = Unclaimed::list(self.disk)?;
        for mut shard in shards {
            shard.journal.take_over(self.disk, contents.incarnation)?;
            for topic in image.topics() {
                // Invalid configs are reported when the new shards start.
                let topic_config = topic_config(config, topic, &mut Vec::new());
                let ours = |index| shard.seat.owns(topic.id(), index);
                for index in topic.partitions().iter().filter(|p| p.leader == node).map(|p| p.index.0) {
                    if !ours(index) {
                        continue;
                    }
                    let name = String::from(topic.name());
                    let mut p = Partition::new(PartitionId(0), topic.id(), name, index, block, topic_config.clone());
                    shard.replay.restore(&mut p, self)?;
                    unclaimed.claim(self, &mut p)?;
                    flush(self.disk, &mut p, block, &mut self.ids).map_err(|error| self.give_up(&error, old, new))?;
                    moved[usize::from(any.owner(topic.id(), index).0)].extend(PartitionCheckpoint::of(&p));
                }
            }
            shard.journal.close(self.disk);
        }
        // Do this while the old checkpoints still reveal metadata loss. It also syncs the flushed segments.
        unclaimed.is_unsynced = true;
        unclaimed.settle(self)?;
        Ok(moved)
    }

    /// Creates a shard directory with both checkpoint slots and a preallocated first journal file.
    fn prepare_shard(
        &mut self,
        seat: ShardTopology,
        layout: Layout,
        checkpoint: &Checkpoint,
        superblock: &Superblock,
        config: &BrokerConfig,
    ) -> Result<(), IoError> {
        let contents = superblock.contents();
        let folder = layout.folder(seat.me);
        self.disk.run(Step::CreateDir { path: folder.clone(), is_new: false })?;
        let content = checkpoint.to_bytes();
        for generation in FIRST_CHECKPOINTS {
            let (version, incarnation) = (checkpoint::KIND.version, contents.incarnation);
            let copy = Copy { version, generation, first_ordinal: 1, incarnation, content: content.clone() };
            run_chain(self.disk, checkpoint::KIND.write(&folder, &copy, contents.block as usize, &mut self.ids))?;
        }
        let journal = geometry(superblock, JournalKind::Shard, seat.me, &folder, config);
        let file = self.ids.file();
        let steps = vec![
            Step::Open { file, path: journal.path(0), mode: OpenMode::JOURNAL },
            Step::Allocate { file, len: journal.file_len },
            Step::Sync { file },
            Step::SyncDir { path: folder },
            Step::Close { file },
        ];
        run_chain(self.disk, steps).map(|_| ())
    }

    /// Abandons the change. If the disk is full, frees the space taken by the new layout.
    fn give_up(&mut self, error: &IoError, old: Layout, new: Layout) -> StartError {
        if !is_full(error) {
            return refuse(error);
        }
        // Best effort: the next start removes what is left.
        let _ = self.remove_other_layouts(old);
        refuse(format!(
            "no space to convert the data directory to {} shards instead of {}: {}; free disk space or \
             start with --cores {}",
            new.shards, old.shards, error, old.shards
        ))
    }
}
