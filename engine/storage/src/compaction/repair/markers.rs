//! Recreates the transaction markers among the offsets that the operator gives up.
//!
//! Consumers and new replicas derive the outcome of a transaction from its marker. Without it, the transaction would stay open, or
//! share the outcome of its producer's next one. This log still knows the outcomes: the segment's transaction index lists the
//! aborted transactions, the next producer snapshot lists those that continue, and all others were committed.
//!
//! That does not hold for a gap, because the index and the snapshots were derived without its batches. Any transaction that is open
//! there may have lost an abort marker, so all of them get one. This depends only on the preceding batches, so all replicas agree.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::io::{IoError, IoResult, Step, is_data_error};
use corelog_base::types::{Offset, ProducerEpoch};
use corelog_wire::record_batch::{ControlType, RecordBatch, end_transaction_marker};

use super::survey::{NeedsRead, Window};
use crate::log::aborted_search::AbortedFile;
use crate::log::partition_log::PartitionLog;
use crate::log::producer_snapshot;
use crate::log::producer_state::{BatchKind, ProducerBatch, ProducerState};
use crate::log::segment::Segment;
use crate::submit::Io;

/// The markers that a rewrite adds to a segment.
#[derive(Debug, Default)]
pub(super) struct Markers {
    /// Control batches for offsets that are given up.
    pub(super) batches: BTreeMap<Offset, Vec<u8>>,
    /// Abort markers for which a gap has no offset left. Each replaces the last batch of its transaction, whose base offset it has.
    pub(super) replacing: BTreeMap<Offset, Vec<u8>>,
    /// By producer, the transactions that are open at the end of the output.
    open: BTreeMap<i64, LastBatch>,
    /// The value of `open` when a rewrite starts.
    initially_open: BTreeMap<i64, LastBatch>,
}

/// The last batch of an open transaction.
#[derive(Clone, Copy, Debug)]
struct LastBatch {
    base_offset: Offset,
    epoch: ProducerEpoch,
}

/// The result of [`Markers::abort_open`].
pub(super) enum Placement {
    InGap,
    /// Some markers replace batches that are in the output, so the rewrite must start over.
    InOutput,
    /// They would have to replace batches of earlier segments.
    Impossible,
}

impl Markers {
    /// Handles a batch that is added to the output.
    pub(super) fn observe(&mut self, batch: &RecordBatch<'_>) {
        let Some(ProducerBatch { producer_id, producer_epoch: epoch, kind, .. }) = ProducerBatch::of(batch) else {
            return;
        };
        match kind {
            BatchKind::Transactional if batch.record_count() > 0 => {
                self.open.insert(producer_id, LastBatch { base_offset: Offset(batch.base_offset()), epoch });
            }
            BatchKind::Marker { .. } => drop(self.open.remove(&producer_id)),
            BatchKind::Transactional | BatchKind::Idempotent => {}
        }
    }

    /// Adds an abort marker for each open transaction, since the offsets `lost` of the gap after `segment` are given up.
    pub(super) fn abort_open(&mut self, log: &PartitionLog, segment: &Segment, lost: Range<Offset>) -> Placement {
        let mut open: Vec<_> = self.open.iter().collect();
        open.sort_by_key(|(_, last)| last.base_offset);

        let mut placement = Placement::InGap;
        for ((&producer_id, last), offset) in open.into_iter().zip((lost.start.0..).map(Offset)) {
            let abort = |offset| marker(log, segment, offset, ControlType::Abort, producer_id, last.epoch);
            if offset < lost.end {
                self.batches.insert(offset, abort(offset));
            } else if last.base_offset >= segment.base_offset && !self.replacing.contains_key(&last.base_offset) {
                self.replacing.insert(last.base_offset, abort(last.base_offset));
                placement = Placement::InOutput;
            } else {
                return Placement::Impossible;
            }
        }

        if let Placement::InOutput = placement {
            self.open = self.initially_open.clone();
        }
        placement
    }
}

/// Returns a control batch for `offset`.
fn marker(
    log: &PartitionLog,
    segment: &Segment,
    offset: Offset,
    control_type: ControlType,
    producer_id: i64,
    epoch: ProducerEpoch,
) -> Vec<u8> {
    // The lowest coordinator epoch fences no coordinator. The checksum covers neither the offset nor the leader epoch.
    let mut batch = end_transaction_marker(control_type, producer_id, epoch.0, 0, segment.first_timestamp_ms);
    batch[..8].copy_from_slice(&offset.0.to_be_bytes());
    batch[12..16].copy_from_slice(&log.epochs.epoch_at(offset).unwrap_or_default().0.to_be_bytes());
    batch
}

/// Returns whether a marker may be among the given-up offsets of a segment, or of the gap after it.
pub(super) fn may_be_given_up(log: &PartitionLog, segment: Offset) -> bool {
    let end = log.segments[log.segment_of(segment) + 1].base_offset;
    let has_transactions = segment < log.producers.transactional_end || log.producers.open_transactions() > 0;
    has_transactions && given_up(log, segment..end).next().is_some()
}

/// Iterates over the parts of `offsets` that the operator has given up.
pub(super) fn given_up(log: &PartitionLog, offsets: Range<Offset>) -> impl Iterator<Item = Range<i64>> {
    let ranges = log.config.lost_offsets.iter().filter(|(index, _)| *index == log.index());
    ranges.map(move |(_, it)| it.start.max(offsets.start.0)..it.end.min(offsets.end.0)).filter(|it| !it.is_empty())
}

/// The reason why a scan fails.
pub(super) enum Corrupt {
    /// A batch outside the known holes.
    Batch,
    /// The transaction index.
    Index,
}

/// A marker that no valid batch provides.
#[derive(Debug)]
struct Missing {
    control_type: ControlType,
    producer_id: i64,
    epoch: ProducerEpoch,
    /// It has the same effect at any of these.
    offsets: Range<Offset>,
}

/// A scan of the valid batches of a segment whose holes are known.
#[derive(Debug)]
pub(super) struct MarkerScan {
    /// The files that were read so far: the segment's producer snapshot, the next one, and the transaction index.
    files: Vec<Vec<u8>>,
    /// Set once all files are read.
    transactions: Option<Transactions>,
    window: Window,
    position: u64,
    /// The end position of each hole, by its start.
    holes: BTreeMap<u64, u64>,
}

/// The transactions of a segment.
#[derive(Debug, Default)]
struct Transactions {
    /// The first offset of each that it does not commit, by producer and marker offset. That is [`Offset::MAX`] if it continues.
    uncommitted: BTreeMap<(i64, Offset), Offset>,
    /// By producer, the marker that its latest batches need.
    awaited: BTreeMap<i64, Missing>,
    missing: Vec<Missing>,
    /// The transactions that are open from this offset on may continue, although they are not listed.
    unknown_from: Option<Offset>,
    /// Those that are open at its end, or else at its start.
    open: BTreeMap<i64, LastBatch>,
}

impl MarkerScan {
    pub(super) fn new(log: &PartitionLog, segment: &Segment) -> Self {
        let holes = log.holes.iter().filter(|hole| hole.segment == segment.base_offset);
        let holes = holes.map(|hole| (hole.bytes.start, hole.bytes.end)).collect();
        Self { files: Vec::new(), transactions: None, window: Window::new(segment), position: 0, holes }
    }

    /// Returns the next read, or `None` at the end of the segment.
    pub(super) fn advance(
        &mut self,
        log: &PartitionLog,
        segment: &Segment,
        io: &mut Io<'_>,
    ) -> Result<Option<Vec<Step>>, Corrupt> {
        let base = segment.base_offset;
        let at = log.segment_of(base);
        let transactions = match (&mut self.transactions, &self.files[..]) {
            (Some(transactions), _) => transactions,
            (None, []) => return Ok(Some(producer_snapshot::read_steps(log, base, io.ids))),
            (None, [_]) => {
                return Ok(Some(producer_snapshot::read_steps(log, log.segments[at + 1].base_offset, io.ids)));
            }
            (None, [_, _]) if segment.aborted.count > 0 => {
                return Ok(Some(AbortedFile::of(log, at).read_steps(log, io.ids)));
            }
            (unset, [before, after, index @ ..]) => {
                unset.insert(Transactions::new(log, at, before, after, &index.concat())?)
            }
        };

        while self.position < segment.len {
            if let Some(end) = self.holes.remove(&self.position) {
                self.position = end;
                continue;
            }

            let batch = match self.window.batch_at(log, self.position) {
                Ok(batch) => batch.filter(|batch| batch.has_valid_crc()).ok_or(Corrupt::Batch)?,
                Err(NeedsRead(position)) => return Ok(Some(self.window.read_steps(log, base, position, io))),
            };
            if let Some(ProducerBatch { producer_id, producer_epoch, kind, .. }) = ProducerBatch::of(&batch) {
                transactions.add(producer_id, producer_epoch, kind, Offset(batch.last_offset()));
            }
            self.position += batch.size() as u64;
        }
        Ok(None)
    }

    /// # Errors
    /// The read has failed for a reason other than the file's contents.
    pub(super) fn handle_read(&mut self, result: IoResult, block: usize) -> Result<(), IoError> {
        match result {
            result if self.transactions.is_some() => return self.window.handle_read(result, block),
            Err(error) if !is_data_error(&error) => return Err(error),
            result => self.files.push(result.unwrap_or_default().concat()),
        }
        Ok(())
    }

    /// Assigns an offset to each missing marker.
    pub(super) fn finish(&mut self, log: &PartitionLog, segment: &Segment) -> Markers {
        let holes = log.holes.iter().filter(|hole| hole.segment == segment.base_offset);
        let mut free: Vec<_> = holes.flat_map(|hole| given_up(log, hole.offsets.clone())).collect();
        free.sort_by_key(|range| range.start);

        let transactions = self.transactions.take().expect("the scan is complete");
        let open = transactions.open.clone();

        // Each had an offset of its own. So all find one if those with the earliest deadline choose first.
        let mut missing = transactions.into_missing(log);
        missing.sort_by_key(|it| (it.control_type == ControlType::Commit, it.offsets.end));

        let mut markers = BTreeMap::new();
        for Missing { control_type, producer_id, epoch, offsets } in missing {
            let choices = free.iter().flat_map(|it| it.start.max(offsets.start.0)..it.end.min(offsets.end.0));
            let Some(offset) = choices.map(Offset).find(|offset| !markers.contains_key(offset)) else { continue };
            markers.insert(offset, marker(log, segment, offset, control_type, producer_id, epoch));
        }
        Markers { batches: markers, replacing: BTreeMap::new(), initially_open: open.clone(), open }
    }
}

impl Transactions {
    /// Starts from the producer snapshots around the segment with index `at`, and from its transaction index.
    fn new(log: &PartitionLog, at: usize, before: &[u8], after: &[u8], index: &[u8]) -> Result<Self, Corrupt> {
        let mut this = Self::default();
        for entry in log.segments[at].aborted.verify(index).ok_or(Corrupt::Index)? {
            this.uncommitted.insert((entry.producer_id, entry.last_offset), entry.first_offset);
        }

        // Without a snapshot, a transaction may be committed early, but only if no later segment can abort it.
        let after = producer_snapshot::restore(after, log.segments[at + 1].base_offset);
        if after.is_none() {
            this.unknown_from = log.segments.range(at + 1..).map(|later| later.aborted.first_offset).min();
        }
        for (id, _, first) in open(after.as_ref().unwrap_or(&log.flushed_producers)) {
            this.uncommitted.insert((id, Offset::MAX), first);
        }

        let base = log.segments[at].base_offset;
        let before = producer_snapshot::restore(before, base).unwrap_or_default();
        for (id, epoch, _) in open(&before) {
            this.add(id, epoch, BatchKind::Transactional, base - 1);
        }

        for (id, producer) in after.unwrap_or(before).iter() {
            let Some(first) = producer.transaction_first_offset else { continue };
            let base_offset = producer.batches.back().map_or(first, |batch| batch.base_offset);
            this.open.insert(id, LastBatch { base_offset, epoch: producer.epoch });
        }
        Ok(this)
    }

    /// Handles a valid batch that ends with `offset`.
    fn add(&mut self, producer_id: i64, epoch: ProducerEpoch, kind: BatchKind, offset: Offset) {
        let next = self.uncommitted.range((producer_id, offset)..=(producer_id, Offset::MAX)).next();
        let (control_type, offsets) = match next.map(|(&(_, marker), &first)| (first, marker)) {
            Some((first, marker)) if first <= offset => {
                (ControlType::Abort, marker..Offset(marker.0.saturating_add(1)))
            }
            Some((first, _)) => (ControlType::Commit, offset + 1..first),
            None => (ControlType::Commit, offset + 1..Offset::MAX),
        };

        // A batch that does not belong to the previous transaction shows that its marker is lost.
        if let Some(mut previous) = self.awaited.remove(&producer_id) {
            let may_commit = matches!(kind, BatchKind::Transactional | BatchKind::Marker { is_commit: true, .. });
            if previous.offsets.end <= offset || (previous.control_type == ControlType::Commit && !may_commit) {
                previous.offsets.end = previous.offsets.end.min(offset);
                self.missing.push(previous);
            }
        }
        if kind == BatchKind::Transactional {
            self.awaited.insert(producer_id, Missing { control_type, producer_id, epoch, offsets });
        }
    }

    /// Returns the markers that may be missing. Those whose offsets have valid batches are not.
    fn into_missing(self, log: &PartitionLog) -> Vec<Missing> {
        let Self { uncommitted, awaited, mut missing, unknown_from, .. } = self;
        let may_continue =
            |it: &Missing| it.offsets.end == Offset::MAX && unknown_from.is_some_and(|from| from < it.offsets.start);
        missing.extend(awaited.into_values().filter(|it| !may_continue(it)));

        // Consumers skip a producer's records up to the marker of each index entry, even if none of its batches is left.
        for (producer_id, marker) in uncommitted.into_keys().filter(|(_, marker)| *marker < Offset::MAX) {
            let offsets = marker..marker + 1;
            let epoch = log.producer_epoch(producer_id).unwrap_or(ProducerEpoch(0));
            missing.push(Missing { control_type: ControlType::Abort, producer_id, epoch, offsets });
        }
        missing
    }
}

/// Iterates over the producer, epoch and first offset of each open transaction.
fn open(state: &ProducerState) -> impl Iterator<Item = (i64, ProducerEpoch, Offset)> {
    state.iter().filter_map(|(id, producer)| Some((id, producer.epoch, producer.transaction_first_offset?)))
}
