//! Deferred writes: a pass journals where a plan's batches are, instead of writing them to their segment.

use alloc::vec::Vec;

use crate::Durability;
use crate::backlog::files::{SpanFiles, TRAILER_LEN};
use crate::journal::extent::{Content, EXTENT_LEN_MAX};
use crate::journal::{EntryKind, Extent, Journal, NewEntry};
use crate::log::backlog::Span;
use crate::log::index::{encode_offsets, encode_times};
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::log::producer_snapshot;

/// The most batches in a span. Every read from a span starts with its whole list.
const SPAN_BATCHES_MAX: usize = 4096;
/// Larger snapshots and indexes are written at once, since the copier holds those of a whole round in memory.
const FILES_BYTES_MAX: usize = 32 << 10;
/// So are the indexes of a larger segment. Without them, a timestamp lookup scans it from its beginning.
const UNINDEXED_BYTES_MAX: u64 = 4 << 20;

/// The reason why a write cannot be deferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeferError {
    JournalFull,
    /// A batch has more fragments than an entry can list.
    ListTooLarge,
}

/// A span, and the commit that has its list.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournaledSpan {
    pub(super) span: Span,
    pub(super) sequence: u64,
}

/// Returns whether a list of `len` bytes leaves half of the reserve file to the entries that free space.
pub(super) fn has_room_for_list(journal: &Journal, len: usize) -> bool {
    journal.has_reserve(len + journal.geometry().payload_max() / 2)
}

/// Returns the number of batches after which a deferred plan ends.
pub(super) fn batches_max(journal: &Journal) -> usize {
    SPAN_BATCHES_MAX.min(journal.geometry().whole_batch_max() / 2 / EXTENT_LEN_MAX)
}

/// Journals the extents of `plan`, and the small files that it would write.
pub(super) fn defer(
    log: &PartitionLog,
    plan: &WriteBackPlan,
    journal: &mut Journal,
) -> Result<JournaledSpan, DeferError> {
    let (list, first_ordinal) = log.extent_list(plan);

    let geometry = journal.geometry();
    let Some(room) = geometry.whole_batch_max().checked_sub(list.len() + TRAILER_LEN) else {
        return Err(DeferError::ListTooLarge);
    };

    let bytes_max = room.min(FILES_BYTES_MAX) / 2;
    let mut files = SpanFiles::default();
    let has_snapshot = plan.from == 0 && defer_snapshot(log, bytes_max, &mut files);
    let has_indexes = plan.seal.is_some() && defer_indexes(log, bytes_max, &mut files);
    let files = if has_snapshot || has_indexes { files.encode() } else { Vec::new() };
    if !has_room_for_list(journal, list.len() + files.len()) {
        return Err(DeferError::JournalFull);
    }

    let offset = log.flushed.offset;
    let checksum = crc32c::crc32c(&list);
    let entry = NewEntry {
        kind: EntryKind::Extents,
        level: Durability::Fsync,
        topic_id: log.topic_id().0,
        partition: log.index(),
        leader_epoch: log.leader_epoch(),
        base_offset: offset,
        last_offset: offset,
        segment_base_offset: plan.segment,
        payload_crc: crc32c::crc32c_append(checksum, &files),
    };
    let location = journal.append(entry, &[&list, &files]);

    let len = list.len() as u32;
    let list = Extent { ordinal: location.ordinal, position: location.position, len, checksum, content: Content::List };
    let span = Span {
        has_snapshot,
        has_indexes,
        files_len: files.len() as u32,
        files_checksum: crc32c::crc32c(&files),
        ..log.span_of(plan, journal.id(), first_ordinal, list)
    };
    Ok(JournaledSpan { span, sequence: location.sequence })
}

/// Adds the producer snapshot at the flush point to `files`, unless it exceeds `bytes_max`. Returns false if it does.
fn defer_snapshot(log: &PartitionLog, bytes_max: usize, files: &mut SpanFiles) -> bool {
    let producers = producer_snapshot::flushed_producers(log);
    let snapshot = if producers.is_empty() { Vec::new() } else { producer_snapshot::encode(&producers) };
    if snapshot.len() > bytes_max {
        return false;
    }

    files.snapshot = snapshot;
    true
}

/// Adds the indexes of the complete segment at the flush point to `files`. Returns false if they must be written instead.
fn defer_indexes(log: &PartitionLog, bytes_max: usize, files: &mut SpanFiles) -> bool {
    let segment = &log.segments[log.segment_of(log.flushed.segment)];
    assert!(segment.index_loaded, "a segment is sealed after its index files were read");
    if segment.index_written != (0, 0) || segment.len > UNINDEXED_BYTES_MAX {
        return false;
    }

    let offset_index = encode_offsets(segment.index.offsets_from(0));
    let time_index = encode_times(segment.index.times_from(0));
    if offset_index.len() + time_index.len() > bytes_max {
        return false;
    }

    files.offset_index = offset_index;
    files.time_index = time_index;
    true
}
