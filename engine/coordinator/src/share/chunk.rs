//! The result of a log read, indexed by batch.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::types::Offset;
use corelog_partition::{AbortedTransaction, Slices};
use corelog_wire::record_batch::{BatchSpan, HEADER_LEN};

/// The first offset of each aborted transaction, by producer id and last offset.
type AbortedRanges = BTreeMap<(i64, Offset), Offset>;

/// A batch of a chunk, with the offsets `first..end`.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    /// The batch's position in the chunk.
    pub(crate) bytes: Range<usize>,
    /// False for markers, empty batches and aborted transactions.
    pub(crate) is_deliverable: bool,
}

/// All batches that overlap a range of offsets.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) offsets: Range<Offset>,
    slices: Slices,
    batches: Vec<Batch>,
}

impl Chunk {
    /// Indexes the result of reading `requested`. Returns `None` if a batch header is malformed.
    pub(crate) fn new(requested: Range<Offset>, slices: Slices, aborted: &[AbortedTransaction]) -> Option<Self> {
        let aborted: AbortedRanges =
            aborted.iter().map(|it| ((it.producer_id, it.last_offset), it.first_offset)).collect();

        // Both are positions in the concatenation of all slices. A batch may span several slices.
        let mut position = 0;
        let mut slice_start = 0;
        let mut batches = Vec::new();
        for (index, slice) in slices.iter().enumerate() {
            while position < slice_start + slice.len() {
                let span = read_header(&slice[position - slice_start..], &slices[index + 1..])?;
                batches.push(Batch {
                    first: Offset(span.base_offset),
                    end: Offset(span.last_offset + 1),
                    bytes: position..position + span.size,
                    is_deliverable: span.record_count > 0
                        && !span.attributes.is_control()
                        && !is_aborted(&aborted, &span),
                });
                position += span.size;
            }
            slice_start += slice.len();
        }

        // An empty result means that compaction left no batch in the range.
        let offsets = requested.start..batches.last().map_or(requested.end, |batch: &Batch| batch.end);
        if position != slice_start || offsets.is_empty() {
            return None;
        }
        Some(Self { offsets, slices, batches })
    }

    /// Returns the batches that end after `offset`.
    pub(crate) fn batches_from(&self, offset: Offset) -> &[Batch] {
        &self.batches[self.batches.partition_point(|batch| batch.end <= offset)..]
    }

    /// Returns a range of the bytes without copying them.
    pub(crate) fn slice(&self, bytes: Range<usize>) -> impl Iterator<Item = Bytes> {
        let mut end = 0;
        self.slices.iter().filter_map(move |slice| {
            let start = end;
            end += slice.len();
            let from = bytes.start.max(start);
            let to = bytes.end.min(end);
            (from < to).then(|| slice.slice(from - start..to - start))
        })
    }

    /// Returns the bytes of a batch, which are copied only if they span several slices.
    pub(crate) fn contiguous(&self, batch: &Batch) -> Bytes {
        let mut slices = self.slice(batch.bytes.clone());
        let first = slices.next().expect("a batch is not empty");
        if first.len() == batch.bytes.len() {
            return first;
        }
        core::iter::once(first).chain(slices).collect::<Vec<_>>().concat().into()
    }

    /// Returns the estimated size in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.batches.last().map_or(0, |batch| batch.bytes.end) + size_of_val(&*self.batches)
    }
}

/// Reads the batch header at the start of `rest`, which may continue in the `following` slices.
fn read_header(rest: &[u8], following: &[Bytes]) -> Option<BatchSpan> {
    if rest.len() >= HEADER_LEN {
        return BatchSpan::read(rest).ok();
    }

    let following = following.iter().flat_map(|slice| slice.iter());
    let header: Vec<_> = rest.iter().chain(following).take(HEADER_LEN).copied().collect();
    BatchSpan::read(&header).ok()
}

fn is_aborted(aborted: &AbortedRanges, batch: &BatchSpan) -> bool {
    if !batch.attributes.is_transactional() {
        return false;
    }

    // A producer's transactions do not overlap, so only the next one to end can contain the batch.
    let first = Offset(batch.base_offset);
    let mut later = aborted.range((batch.producer_id, first)..=(batch.producer_id, Offset::MAX));
    later.next().is_some_and(|(_, start)| *start <= first)
}
