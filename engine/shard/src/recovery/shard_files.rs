//! Reads and validates one shard's checkpoint and journal.

use super::layout::Layout;
use super::recovery_point::Saved;
use super::replay::Replay;
use super::{Finding, Run, StartError, refuse};
use crate::config::BrokerConfig;
use crate::ids::Ids;
use crate::io::Disk;
use crate::storage::checkpoint::{self, Checkpoint};
use crate::storage::journal::{
    Damage, EntryHeader, EntryKind, Files, GATHER_BYTES_MAX, Geometry, JournalKind, Recovered, SHARE_BYTES_MIN,
};
use crate::storage::superblock::Superblock;
use crate::types::{ShardId, ShardTopology};
use alloc::format;
use alloc::string::{String, ToString};
use core::cmp::Ordering;
use corelog_replication::metadata::MetadataImage;
use corelog_wire::ids::TopicId;

/// The batching and zero-copy thresholds are at most the file size divided by this.
const SHARE_OF_FILE: u64 = 64;

/// The journal of a shard, open and locked.
pub(super) struct ShardFiles {
    pub(super) seat: ShardTopology,
    pub(super) folder: String,
    pub(super) files: Files,
}

/// A shard's validated on-disk state.
pub(super) struct RecoveredShard {
    pub(super) seat: ShardTopology,
    pub(super) folder: String,
    pub(super) journal: Recovered,
    /// The newest checkpoint's generation, 0 without one.
    pub(super) generation: u64,
    pub(super) replay: Replay,
}

/// Returns the geometry of a journal in this data directory.
pub(super) fn geometry(
    superblock: &Superblock,
    kind: JournalKind,
    shard: ShardId,
    dir: &str,
    config: &BrokerConfig,
) -> Geometry {
    let contents = superblock.contents();
    let block = contents.block as usize;
    let (file_len, files_max, share_bytes) = match kind {
        JournalKind::Shard => {
            let share = SHARE_BYTES_MIN.max(8 * block).min((contents.journal_file_len / SHARE_OF_FILE) as usize);
            (contents.journal_file_len, config.journal.files_max, share)
        }
        JournalKind::Metadata => (contents.metadata_file_len, config.journal.metadata_files_max, usize::MAX),
    };
    Geometry {
        block,
        file_len,
        files_max,
        depth: crate::storage::journal::DEPTH,
        gather_bytes: GATHER_BYTES_MAX.min((file_len / SHARE_OF_FILE) as usize),
        share_bytes,
        kind,
        shard: u32::from(shard.0),
        directory: superblock.directory_mark(),
        dir: dir.to_string(),
    }
}

impl ShardFiles {
    /// Opens and locks the journal of a shard.
    pub(super) fn open(
        disk: &mut dyn Disk,
        superblock: &Superblock,
        layout: Layout,
        seat: ShardTopology,
        config: &BrokerConfig,
        ids: &mut Ids,
    ) -> Result<Self, StartError> {
        let folder = layout.folder(seat.me);
        let geometry = geometry(superblock, JournalKind::Shard, seat.me, &folder, config);
        Ok(Self { seat, files: Files::open(disk, geometry, ids)?, folder })
    }

    /// Reads the checkpoint and scans the journal, failing on data loss that was not accepted.
    pub(super) fn read(
        mut self,
        run: &mut Run<'_>,
        layout: Layout,
        superblock: &Superblock,
        image: &MetadataImage,
    ) -> Result<RecoveredShard, StartError> {
        self.files.expect(superblock.contents().journal_files);
        let saved = Saved::read(run, &checkpoint::KIND, &self.folder)?;
        if layout.generation > 0 {
            saved.require()?;
        }
        let checkpoint = match &saved.copy {
            Some(copy) => Checkpoint::from_copy(copy).map_err(refuse)?,
            None => Checkpoint::default(),
        };
        let checkpoint_offset = checkpoint.metadata_offset;
        let mut replay = Replay::new(checkpoint);
        let journal = self.files.scan(run.disk, saved.first_ordinal, &mut |found| {
            replay.take(found.header, found.payload, found.ordinal);
        })?;
        // A clean shutdown wrote a checkpoint. Only a journal that was never recycled can replace it.
        if superblock.contents().clean_incarnation > 0 && !journal.holds(1) {
            saved.require()?;
        }
        saved.check(&journal, run)?;
        saved.check_age(superblock.contents().clean_incarnation, run)?;
        if journal.is_torn {
            run.report.findings.insert(Finding::TornJournal);
        }
        // After an accepted loss, a later incarnation can have a lower metadata offset.
        let applied = match saved.incarnation.cmp(&journal.end_incarnation) {
            Ordering::Less => journal.metadata_offset,
            Ordering::Equal => journal.metadata_offset.max(checkpoint_offset),
            Ordering::Greater => checkpoint_offset,
        };
        check_metadata_offset(&self.folder, applied, image, run)?;
        judge_damage(&journal.damage, &replay, &saved, image, run)?;
        run.report.entries += replay.entries;
        Ok(RecoveredShard { seat: self.seat, folder: self.folder, journal, generation: saved.generation, replay })
    }
}

fn check_metadata_offset(
    folder: &str,
    applied: u64,
    image: &MetadataImage,
    run: &mut Run<'_>,
) -> Result<(), StartError> {
    if applied <= image.offset().0 {
        return Ok(());
    }
    let line = format!(
        "acknowledged metadata is lost: the metadata log ends at {}, but {folder} has applied offset \
         {applied}",
        image.offset().0
    );
    run.accept_loss(line)?;
    run.is_metadata_lost = true;
    Ok(())
}

/// Treats journal corruption as data loss unless the affected entries are checkpointed or their topic is deleted.
fn judge_damage(
    damage: &[Damage],
    replay: &Replay,
    saved: &Saved,
    image: &MetadataImage,
    run: &mut Run<'_>,
) -> Result<(), StartError> {
    let elsewhere = |entry: &EntryHeader| {
        let written_back = replay.saved(entry).is_some_and(|p| match entry.kind {
            EntryKind::LogStart => p.log_start >= entry.base_offset,
            EntryKind::Replaced => p.cleanings >= entry.last_offset.0.unsigned_abs(),
            _ => p.flushed_offset > entry.last_offset,
        });
        written_back || image.topic_by_id(TopicId(entry.topic_id)).is_none()
    };
    for d in damage {
        if d.complete && d.lost.iter().all(elsewhere) {
            run.report.warn(format!("journal is corrupt, but no data is lost: {d}"));
            continue;
        }
        // The real cause may be an unreadable newer checkpoint that had released these files.
        run.accept_loss(format!("{}journal is corrupt and acknowledged records are lost: {d}", saved.details()))?;
    }
    Ok(())
}
