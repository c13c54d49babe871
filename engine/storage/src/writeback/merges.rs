//! Journals the nodes by which neighbouring spans are [merged](crate::log::span_tree).
//!
//! A node can lead to a whole segment, so it is stored in two journal files. One pass appends the first copy. The first
//! pass in a later file appends the second, and replaces the spans.
//!
//! Invariant: [`Merges::advance`] precedes every checkpoint. No span needs a first copy yet, so only a checkpoint in the
//! same file may pass it by.

use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};

use super::context::WriteBackContext;
use super::deferral::has_room_for_list;
use crate::journal::extent::Content;
use crate::journal::{EntryKind, EntryLocation, Extent, Journal, NewEntry};
use crate::log::backlog::Span;
use crate::log::partition_log::PartitionLog;
use crate::log::span_tree;
use crate::{Durability, PartitionId};

/// Approximate limit on the first copies of one pass, since client writes queue after them.
const PASS_BYTES_MAX: usize = 4 << 20;
/// A truncation within a merged span must wait for the copier, so uncommitted ones are merged only in a log that has this many.
const UNCOMMITTED_SPANS_MAX: usize = 1024;

/// A node of which the journal has one copy.
#[derive(Debug)]
struct Merge {
    id: PartitionId,
    children: Vec<Span>,
    first_copy: Extent,
}

/// The merges of a shard that wait for their second copy.
#[derive(Debug, Default)]
pub(super) struct Merges(Vec<Merge>);

impl Merges {
    /// Completes earlier merges, and begins new ones if the journal `may_grow`. Returns the commit that must be durable before
    /// the checkpoint, or 0.
    pub(super) fn advance(&mut self, may_grow: bool, cx: &mut WriteBackContext<'_>) -> u64 {
        let mut sequence = 0;
        let newest = cx.journal.newest_ordinal().unwrap_or(0);
        for merge in self.0.extract_if(.., |merge| merge.first_copy.ordinal < newest) {
            sequence = merge.complete(cx).unwrap_or(sequence);
        }
        if !self.0.is_empty() || !may_grow || cx.tails.backlog().is_empty() {
            return sequence;
        }

        let mut bytes = 0;
        for log in cx.partitions.iter() {
            for children in span_tree::groups(&log.backlog, cx.journal.id()) {
                if log.backlog.len() < UNCOMMITTED_SPANS_MAX && !is_committed(log, &children) {
                    break;
                }
                let Some((location, first_copy)) = append_node(&children, cx.journal) else { continue };
                sequence = location.sequence;
                self.0.push(Merge { id: log.id(), children, first_copy });

                bytes += first_copy.len as usize;
                if bytes >= PASS_BYTES_MAX {
                    return sequence;
                }
            }
        }
        sequence
    }
}

impl Merge {
    /// Replaces the children, unless they have changed or the journal is full. Returns the commit of the second copy.
    fn complete(self, cx: &mut WriteBackContext<'_>) -> Option<u64> {
        let log = cx.partitions.get_mut(self.id).filter(|log| !log.is_truncating())?;
        let at = log.backlog.position(&self.children).filter(|at| *at >= span_tree::UNMERGED)?;
        let (location, _) = append_node(&self.children, cx.journal)?;

        let parent = span_tree::parent(&self.children, self.first_copy, (location.ordinal, location.position));
        let keeps_files = self.children.iter().all(|child| parent.first_ordinal <= child.first_ordinal);
        assert!(keeps_files, "a parent keeps the journal files of its children");
        cx.tails.update(log, |log, _| log.backlog.replace(at..at + self.children.len(), &[parent]));
        Some(location.sequence)
    }
}

/// Returns whether the batches of `spans`, and the one that continues after them, are below the high watermark.
fn is_committed(log: &PartitionLog, spans: &[Span]) -> bool {
    let next = log.backlog.position(spans).and_then(|at| log.backlog.spans().get(at + spans.len()));
    next.map_or(log.flushed.offset, |span| span.offset) < log.committed_end()
}

/// Appends a node to the journal, if that has room.
fn append_node(children: &[Span], journal: &mut Journal) -> Option<(EntryLocation, Extent)> {
    let payload = span_tree::encode(children);
    if payload.len() > journal.geometry().whole_batch_max() || !has_room_for_list(journal, payload.len()) {
        return None;
    }

    // The entry names no topic, so recovery does not take the corruption of one copy for a loss.
    let checksum = crc32c::crc32c(&payload);
    let entry = NewEntry {
        kind: EntryKind::Extents,
        level: Durability::Fsync,
        topic_id: [0; 16],
        partition: -1,
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(0),
        last_offset: Offset(0),
        segment_base_offset: Offset(0),
        payload_crc: checksum,
    };
    let location @ EntryLocation { ordinal, position, .. } = journal.append(entry, &[&payload]);
    Some((location, Extent { ordinal, position, len: payload.len() as u32, checksum, content: Content::List }))
}
