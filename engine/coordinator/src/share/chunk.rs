//! The result of a log read, indexed by batch.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::types::Offset;
use corelog_partition::{AbortedTransaction, Slices};
use corelog_wire::record_batch::{BatchSpan, HEADER_LEN};

/// A batch of a chunk, with the offsets `first..end`.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) first: Offset,
    pub(super) end: Offset,
    pub(super) bytes: Range<usize>,
    /// False for markers, empty batches and aborted transactions.
    pub(super) is_deliverable: bool,
}

/// All batches that overlap a range of offsets.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) offsets: Range<Offset>,
    slices: Slices,
    batches: Vec<Batch>,
}

impl Chunk {
    /// Indexes the result of reading `requested`. Returns `None` if a batch header is malformed.
    pub(super) fn new(requested: Range<Offset>, slices: Slices, aborted: &[AbortedTransaction]) -> Option<Self> {
        let aborted: BTreeMap<_, _> =
            aborted.iter().map(|it| ((it.producer_id, it.last_offset), it.first_offset)).collect();
        let (mut batches, mut position, mut slice_start) = (Vec::new(), 0, 0);
        for (index, slice) in slices.iter().enumerate() {
            while let Some(rest) = slice.get(position - slice_start..).filter(|rest| !rest.is_empty()) {
                let span = match rest.len() >= HEADER_LEN {
                    true => BatchSpan::read(rest),
                    false => {
                        let following = slices[index + 1..].iter().flat_map(|slice| slice.iter());
                        BatchSpan::read(&rest.iter().chain(following).take(HEADER_LEN).copied().collect::<Vec<_>>())
                    }
                };
                let BatchSpan { base_offset, last_offset, record_count, size, attributes, producer_id, .. } =
                    span.ok()?;
                let first = Offset(base_offset);
                let mut next_abort = aborted.range((producer_id, first)..=(producer_id, Offset::MAX));
                let is_aborted = attributes.is_transactional() && next_abort.next().is_some_and(|(_, at)| *at <= first);
                let is_deliverable = record_count > 0 && !attributes.is_control() && !is_aborted;
                batches.push(Batch {
                    first,
                    end: Offset(last_offset + 1),
                    bytes: position..position + size,
                    is_deliverable,
                });
                position += size;
            }
            slice_start += slice.len();
        }
        // An empty result means that compaction left no batch in the range.
        let offsets = requested.start..batches.last().map_or(requested.end, |batch: &Batch| batch.end);
        (position == slice_start && !offsets.is_empty()).then_some(Self { offsets, slices, batches })
    }

    /// Returns the batches that end after `offset`.
    pub(super) fn batches_from(&self, offset: Offset) -> &[Batch] {
        &self.batches[self.batches.partition_point(|batch| batch.end <= offset)..]
    }

    /// Returns a range of the bytes without copying them.
    pub(super) fn slice(&self, bytes: Range<usize>) -> impl Iterator<Item = Bytes> {
        let mut end = 0;
        self.slices.iter().filter_map(move |slice| {
            let start = end;
            end += slice.len();
            let (from, to) = (bytes.start.max(start), bytes.end.min(end));
            (from < to).then(|| slice.slice(from - start..to - start))
        })
    }

    pub(super) fn memory(&self) -> usize {
        self.batches.last().map_or(0, |batch| batch.bytes.end) + size_of_val(&*self.batches)
    }
}
