//! Reads the checkpoints and state entries of release 0.4.0: versions 4 and 5.
//!
//! These keep the transaction state and the spans in separate lists, by the position of their partition.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::types::Offset;
use rkyv::{Archive, Deserialize, rancor};

use super::{Checkpoint, PartitionCheckpoint, ProducerCheckpoint, SealedSegment, TransactionsCheckpoint};
use crate::journal::{Extent, JournalId};
use crate::log::backlog::Span;

/// The version of the state entries, and of a checkpoint that 0.4.0 has not replaced yet.
pub(super) const VERSION_WITHOUT_BACKLOG: u16 = 4;

#[derive(Archive, Deserialize)]
struct WithTransactions<T>(T, Vec<(u32, TransactionsCheckpoint)>);

#[derive(Archive, Deserialize)]
struct OldCheckpoint {
    metadata_offset: u64,
    journal_end: (u64, u64),
    partitions: Vec<OldPartition>,
}

#[derive(Default, Archive, Deserialize)]
struct OldBacklog {
    spans: Vec<(u32, Vec<OldSpan>)>,
    files: Vec<(u64, u32)>,
}

#[derive(Archive, Deserialize)]
struct OldPartition {
    topic_id: [u8; 16],
    topic: String,
    index: i32,
    log_start: Offset,
    has_dir: bool,
    flushed_segment: Offset,
    flushed_position: u64,
    flushed_offset: Offset,
    flushed_offset_position: u64,
    first_timestamp_ms: i64,
    max_timestamp_ms: i64,
    offset_of_max_timestamp: Offset,
    created_ms: i64,
    sealed: Vec<SealedSegment>,
    epochs: Vec<(i32, Offset)>,
    producers: Vec<ProducerCheckpoint>,
    cleanings: u64,
    first_dirty: Offset,
    has_gaps: bool,
    assigned_at: u64,
    high_watermark_hint: Offset,
}

impl OldPartition {
    fn upgrade(self) -> PartitionCheckpoint {
        PartitionCheckpoint {
            topic_id: self.topic_id,
            topic: self.topic,
            index: self.index,
            log_start: self.log_start,
            has_dir: self.has_dir,
            flushed_segment: self.flushed_segment,
            flushed_position: self.flushed_position,
            flushed_offset: self.flushed_offset,
            flushed_offset_position: self.flushed_offset_position,
            first_timestamp_ms: self.first_timestamp_ms,
            max_timestamp_ms: self.max_timestamp_ms,
            offset_of_max_timestamp: self.offset_of_max_timestamp,
            created_ms: self.created_ms,
            sealed: self.sealed,
            epochs: self.epochs,
            producers: self.producers,
            cleanings: self.cleanings,
            first_dirty: self.first_dirty,
            has_gaps: self.has_gaps,
            assigned_at: self.assigned_at,
            high_watermark_hint: self.high_watermark_hint,
            transactions: TransactionsCheckpoint::default(),
            backlog: Vec::new(),
            rebuild_from: None,
        }
    }
}

#[derive(Archive, Deserialize)]
struct OldSpan {
    segment: Offset,
    offset: Offset,
    start: u32,
    end: u32,
    from: u32,
    to: u32,
    seals: bool,
    has_snapshot: bool,
    has_indexes: bool,
    first_ordinal: u64,
    list: Extent,
    files_len: u32,
    files_checksum: u32,
}

impl OldSpan {
    fn upgrade(self, journal: JournalId) -> Span {
        Span {
            segment: self.segment,
            offset: self.offset,
            start: self.start,
            end: self.end,
            from: self.from,
            to: self.to,
            seals: self.seals,
            has_snapshot: self.has_snapshot,
            has_indexes: self.has_indexes,
            first_ordinal: self.first_ordinal,
            list: self.list,
            files_len: self.files_len,
            files_checksum: self.files_checksum,
            level: 0,
            mirror: (0, 0),
            journal,
        }
    }
}

/// Decodes the aligned archive of a state entry. Returns `None` if it is malformed.
pub(super) fn decode_state(body: &[u8]) -> Option<PartitionCheckpoint> {
    let WithTransactions(state, mut transactions) =
        rkyv::from_bytes::<WithTransactions<OldPartition>, rancor::Error>(body).ok()?;
    Some(PartitionCheckpoint { transactions: transactions.pop().unwrap_or_default().1, ..state.upgrade() })
}

/// Decodes the aligned archive of a checkpoint, all of whose spans are in `journal`. Returns `None` if it is malformed.
pub(super) fn decode(version: u16, body: &[u8], journal: JournalId) -> Option<Checkpoint> {
    let decoded: Result<(WithTransactions<OldCheckpoint>, OldBacklog), rancor::Error> = match version {
        VERSION_WITHOUT_BACKLOG => rkyv::from_bytes(body).map(|old| (old, OldBacklog::default())),
        _ => rkyv::from_bytes(body),
    };
    let (WithTransactions(old, transactions), backlog) = decoded.ok()?;

    let mut partitions: Vec<_> = old.partitions.into_iter().map(OldPartition::upgrade).collect();
    for (position, state) in transactions {
        partitions.get_mut(position as usize)?.transactions = state;
    }
    for (position, spans) in backlog.spans {
        partitions.get_mut(position as usize)?.backlog = spans.into_iter().map(|span| span.upgrade(journal)).collect();
    }

    Some(Checkpoint {
        metadata_offset: old.metadata_offset,
        journal_end: old.journal_end,
        partitions,
        backlog_files: backlog.files,
        ..Checkpoint::default()
    })
}
