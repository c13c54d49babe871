//! Reads and validates one shard's checkpoint and journal.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cmp::Ordering;

use corelog_base::config::BrokerConfig;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};
use corelog_base::types::{Offset, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_wire::ids::TopicId;

use super::error::cause;
use super::layout::Layout;
use super::log_dirs::LogDirStates;
use super::recovery_point::RecoveryPoint;
use super::repair::Scope;
use super::replay::Replay;
use super::{Recovery, RecoveryEvent, StartError, run_chain, start_error};
use crate::ab_file::Slot;
use crate::checkpoint::{self, Checkpoint};
use crate::journal::{
    BATCH_BYTES_MAX, EntryHeader, EntryKind, Files, Geometry, JournalId, JournalKind, RecoveredJournal,
    ZERO_COPY_BYTES_MIN,
};
use crate::superblock::{Contents, Superblock};

/// The batching and zero-copy thresholds are at most the file size divided by this.
const FILE_SIZE_DIVISOR: u64 = 64;

/// Generations of a new shard's first checkpoint. Both slots are written so that either can be lost.
pub(super) const FIRST_CHECKPOINTS: [u64; 2] = [1, 2];

/// The journal of a shard, open and locked.
pub(super) struct ShardFiles {
    pub(super) topology: ShardTopology,
    pub(super) dir: String,
    pub(super) files: Files,
}

/// A shard's validated on-disk state.
pub(super) struct RecoveredShard {
    pub(super) topology: ShardTopology,
    pub(super) dir: String,
    pub(super) journal: RecoveredJournal,
    /// The newest checkpoint's generation, 0 without one.
    pub(super) generation: u64,
    pub(super) replay: Replay,
}

/// Returns the geometry of a journal in this data directory.
pub fn geometry(
    superblock: &Superblock,
    kind: JournalKind,
    id: JournalId,
    dir: &str,
    config: &BrokerConfig,
) -> Geometry {
    let contents = superblock.contents();
    let block = contents.block as usize;
    let (file_len, files_max, zero_copy_bytes) = match kind {
        JournalKind::Shard => {
            let threshold =
                ZERO_COPY_BYTES_MIN.max(8 * block).min((contents.journal_file_len / FILE_SIZE_DIVISOR) as usize);
            (contents.journal_file_len, config.journal.files_max, threshold)
        }
        JournalKind::Metadata => (contents.metadata_file_len, config.journal.metadata_files_max, usize::MAX),
    };

    Geometry {
        block,
        file_len,
        files_max,
        depth: crate::journal::DEPTH,
        batch_bytes: BATCH_BYTES_MAX.min((file_len / FILE_SIZE_DIVISOR) as usize),
        zero_copy_bytes,
        kind,
        id,
        directory: superblock.directory_tag(),
        secret: superblock.contents().secret_tag,
        dir: dir.to_string(),
    }
}

/// Opens and locks the journals of the layout in which the node will run.
pub(super) fn open_shards(
    recovery: &mut Recovery<'_>,
    layout: Layout,
    superblock: &Superblock,
    config: &BrokerConfig,
    ids: &mut [Ids],
) -> Result<Vec<ShardFiles>, StartError> {
    let open = |(topology, ids)| ShardFiles::open(recovery.disk, superblock, layout, topology, config, ids);
    layout.topologies().zip(ids).map(open).collect()
}

/// Opens and locks the journals that a layout has in online log directories, for a layout change.
pub(super) fn open_old_shards(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    layout: Layout,
    superblock: &Superblock,
    config: &BrokerConfig,
) -> Result<Vec<ShardFiles>, StartError> {
    let mut files = Vec::new();
    for topology in layout.topologies() {
        if !dirs.offline.contains(layout.log_dir(topology.shard_id)) {
            files.push(ShardFiles::open(recovery.disk, superblock, layout, topology, config, &mut recovery.ids)?);
        }
    }
    Ok(files)
}

/// Creates a shard directory with both checkpoint slots and a preallocated first journal file.
pub(super) fn prepare_shard(
    recovery: &mut Recovery<'_>,
    topology: ShardTopology,
    layout: Layout,
    checkpoint: &Checkpoint,
    superblock: &Superblock,
    config: &BrokerConfig,
) -> Result<(), IoError> {
    let contents = superblock.contents();
    let dir = layout.dir(topology.shard_id);
    recovery.disk.run(Step::CreateDir { path: dir.clone(), is_new: false })?;
    write_checkpoints(recovery, &dir, checkpoint, FIRST_CHECKPOINTS, contents)?;

    let journal = geometry(superblock, JournalKind::Shard, layout.journal(topology.shard_id), &dir, config);
    let file = recovery.ids.file();
    let steps = vec![
        Step::Open { file, path: journal.path(0), mode: OpenMode::JOURNAL },
        Step::Allocate { file, len: journal.file_len },
        Step::Sync { file },
        Step::SyncDir { path: dir },
        Step::Close { file },
    ];
    run_chain(recovery.disk, steps).map(|_| ())
}

/// Writes `checkpoint` to both slots of a shard whose journal is still empty.
pub(super) fn write_checkpoints(
    recovery: &mut Recovery<'_>,
    dir: &str,
    checkpoint: &Checkpoint,
    generations: [u64; 2],
    contents: &Contents,
) -> Result<(), IoError> {
    let content = checkpoint.to_bytes();
    for generation in generations {
        let version = checkpoint::KIND.version;
        let incarnation = contents.incarnation;
        let slot = Slot { version, generation, first_ordinal: 1, incarnation, content: content.clone() };
        run_chain(recovery.disk, checkpoint::KIND.write(dir, &slot, contents.block as usize, &mut recovery.ids))?;
    }
    Ok(())
}

/// Reads and validates all shards before any of them is modified. `ids` has the allocator of each shard, or is empty
/// if the files are closed before recovery ends.
///
/// A shard without a usable checkpoint is replaced by an empty one if all of its partitions have other replicas. Its
/// partition directories are then unexplained, and get quarantined.
pub(super) fn read_shards(
    recovery: &mut Recovery<'_>,
    files: Vec<ShardFiles>,
    layout: Layout,
    superblock: &Superblock,
    image: &MetadataImage,
    config: &BrokerConfig,
    ids: &mut [Ids],
) -> Result<Vec<RecoveredShard>, StartError> {
    recovery.repair.set_image(image, BrokerId(config.node_id));

    let mut read = Vec::new();
    for files in files {
        let topology = files.topology;
        match files.read(recovery, layout, superblock, image)? {
            Err(error) if !recovery.repair.is_replicated(Scope::Shard(topology)) => return Err(error),
            result => read.push((topology, result)),
        }
    }

    let mut shards = Vec::with_capacity(read.len());
    for (topology, result) in read {
        let error = match result {
            Ok(shard) => {
                shards.push(shard);
                continue;
            }
            Err(error) => error,
        };

        let dir = layout.dir(topology.shard_id);
        let cause = cause(&error.message);
        recovery.accept_replica_loss(Scope::Shard(topology), format!("{cause}; discarding {dir}"))?;

        // Without the sync, files of the old shard could reappear beside the new checkpoint.
        for step in [Step::RemoveDir { path: dir }, Step::SyncAll { log_dir: layout.log_dir(topology.shard_id) }] {
            recovery.disk.run(step).map_err(start_error)?;
        }

        let journal_end = (recovery.incarnation, 0);
        let checkpoint = Checkpoint { metadata_offset: image.offset().0, journal_end, ..Checkpoint::default() };
        prepare_shard(recovery, topology, layout, &checkpoint, superblock, config).map_err(start_error)?;

        let ids = ids.get_mut(usize::from(topology.shard_id.0)).unwrap_or(&mut recovery.ids);
        let mut files = ShardFiles::open(recovery.disk, superblock, layout, topology, config, ids)?;
        files.files.set_expected_count(0);
        shards.push(files.read(recovery, layout, superblock, image)??);
    }

    let mut replays: Vec<_> = shards.iter_mut().map(|shard| (shard.topology, &mut shard.replay)).collect();
    super::holders::resolve(&mut replays, layout.shards, image, BrokerId(config.node_id));
    Ok(shards)
}

impl ShardFiles {
    /// Opens and locks the journal of a shard.
    pub(super) fn open(
        disk: &mut dyn Disk,
        superblock: &Superblock,
        layout: Layout,
        topology: ShardTopology,
        config: &BrokerConfig,
        ids: &mut Ids,
    ) -> Result<Self, StartError> {
        let dir = layout.dir(topology.shard_id);
        let geometry = geometry(superblock, JournalKind::Shard, layout.journal(topology.shard_id), &dir, config);
        let mut files = Files::open(disk, geometry, ids)?;
        files.set_expected_count(superblock.contents().journal_files);
        Ok(Self { topology, files, dir })
    }

    /// Reads the checkpoint and scans the journal, failing on data loss that was not accepted. The inner error
    /// means that no checkpoint is usable, in which case the files are closed.
    pub(super) fn read(
        mut self,
        recovery: &mut Recovery<'_>,
        layout: Layout,
        superblock: &Superblock,
        image: &MetadataImage,
    ) -> Result<Result<RecoveredShard, StartError>, StartError> {
        let read = RecoveryPoint::try_read(recovery, &checkpoint::KIND, &self.dir)?.and_then(|point| {
            // A layout change flushed the old journals, so a new journal alone does not describe the partitions.
            if layout.generation > 0 {
                point.require()?;
            }
            let decode = |slot| Checkpoint::of_journal(slot, layout.journal(self.topology.shard_id));
            let checkpoint = point.slot.as_ref().map(decode).transpose().map_err(start_error)?;
            Ok((point, checkpoint.unwrap_or_default()))
        });
        let (recovery_point, mut checkpoint) = match read {
            Ok(read) => read,
            Err(error) => {
                self.files.close(recovery.disk);
                return Ok(Err(error));
            }
        };

        if checkpoint.partitions.iter().any(|partition| !partition.backlog.is_empty()) {
            recovery.report.events.insert(RecoveryEvent::Backlog);
        }

        // The replicas that need an offline log directory are held instead.
        let archived = checkpoint
            .archived_files
            .ranges()
            .filter(|(journal, _)| recovery.archive_dirs.contains(journal.log_dir))
            .collect();
        self.files.set_backlog(recovery.archive.clone(), core::mem::take(&mut checkpoint.backlog_files), archived);
        self.files.set_checkpointed_end(checkpoint.journal_end);
        let needed = checkpoint.needed_files();

        let checkpoint_offset = checkpoint.metadata_offset;
        let mut replay = Replay::new(checkpoint);
        let mut journal =
            self.files.scan(recovery.disk, recovery_point.first_ordinal, &mut |entry| replay.add_entry(entry))?;
        journal.needed = needed;
        journal.needed.add(&replay.needed_files());

        // A clean shutdown wrote a checkpoint. Only a journal that was never recycled can replace it.
        let is_required = superblock.contents().clean_incarnation > 0 && !journal.contains_ordinal(1);
        let found = if is_required { recovery_point.require() } else { Ok(()) };
        if let Err(error) = found.and_then(|()| recovery_point.check(&journal, recovery)) {
            journal.close(recovery.disk);
            return Ok(Err(error));
        }

        recovery_point.check_age(self.topology, superblock.contents().clean_incarnation, recovery)?;
        if journal.is_torn {
            recovery.report.events.insert(RecoveryEvent::TornJournal);
        }

        // After an accepted loss, a later incarnation can have a lower metadata offset.
        let applied = match recovery_point.incarnation.cmp(&journal.end_incarnation) {
            Ordering::Less => journal.metadata_offset,
            Ordering::Equal => journal.metadata_offset.max(checkpoint_offset),
            Ordering::Greater => checkpoint_offset,
        };

        check_metadata_offset(&self.dir, applied, image, recovery)?;
        check_corruption(self.topology, &journal, &replay, &recovery_point, image, recovery)?;
        recovery.stored_topics.extend(replay.topics());
        recovery.report.entries += replay.entries;
        Ok(Ok(RecoveredShard {
            topology: self.topology,
            dir: self.dir,
            journal,
            generation: recovery_point.generation,
            replay,
        }))
    }
}

/// Detects metadata loss: a shard cannot have applied an offset that the metadata log lacks.
fn check_metadata_offset(
    dir: &str,
    applied: u64,
    image: &MetadataImage,
    recovery: &mut Recovery<'_>,
) -> Result<(), StartError> {
    if applied <= image.offset().0 {
        return Ok(());
    }
    let line = format!(
        "acknowledged metadata is lost: the metadata log ends at {}, but {dir} has applied offset \
         {applied}",
        image.offset().0
    );
    let is_cluster = recovery.repair.is_cluster;
    recovery.accept_loss(line).map_err(|error| if is_cluster { error.in_replicated_metadata() } else { error })?;
    recovery.is_metadata_lost = true;
    Ok(())
}

/// Treats journal corruption as data loss unless the affected entries are checkpointed or their topic is deleted.
fn check_corruption(
    topology: ShardTopology,
    journal: &RecoveredJournal,
    replay: &Replay,
    recovery_point: &RecoveryPoint,
    image: &MetadataImage,
    recovery: &mut Recovery<'_>,
) -> Result<(), StartError> {
    let is_redundant = |entry: &EntryHeader| {
        // Only a checkpoint refers to an extent list.
        let is_unused = entry.kind == EntryKind::Extents;
        let written_back = replay.checkpointed(entry).map_or(is_unused, |p| match entry.kind {
            EntryKind::LogStart => p.log_start >= entry.base_offset,
            EntryKind::Replaced => p.cleanings >= entry.last_offset.0.unsigned_abs(),
            // Without such an entry, replay would restore the batches that it discarded.
            kind if kind.is_state() || kind == EntryKind::LogEnd => false,
            EntryKind::Extents => p.backlog.iter().all(|span| span.offset != entry.base_offset),
            _ => p.written_point().offset > entry.last_offset,
        });
        written_back || image.topic_by_id(TopicId(entry.topic_id)).is_none()
    };
    for corruption in &journal.corruption {
        if corruption.complete && corruption.lost.iter().all(is_redundant) {
            recovery.report.warn(format!("journal is corrupt, but no data is lost: {corruption}"));
            continue;
        }

        let lost = corruption.lost.iter().filter(|entry| !is_redundant(entry));
        let lost: Vec<_> = lost.map(|entry| (TopicId(entry.topic_id), entry.partition)).collect();
        let scope = if corruption.complete { Scope::Partitions(&lost) } else { Scope::Shard(topology) };

        // The real cause may be an unreadable newer checkpoint that had released these files.
        let prefix = recovery_point.error_prefix();
        let message = format!("{prefix}journal is corrupt and acknowledged records are lost: {corruption}");

        // Intact entry headers bound the loss, even in the last commit.
        let reaches_end = corruption.sequences.is_empty() || corruption.sequences.end > journal.end;
        if reaches_end && !corruption.complete {
            recovery.accept_replica_loss(scope, message)?;
            continue;
        }

        recovery.accept_commit_loss(scope, message)?;
        for entry in corruption.lost.iter().filter(|entry| !entry.kind.is_state() && entry.kind != EntryKind::Replaced)
        {
            let end = Offset(entry.last_offset.0.saturating_add(1));
            recovery.repair.record_lost_end((TopicId(entry.topic_id), entry.partition), end);
        }
    }
    Ok(())
}
