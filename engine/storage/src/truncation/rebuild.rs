//! Derives the state of producers and transactions again, after a repair has filled a gap.
//!
//! The scan begins at the last usable producer snapshot before the gap. From the gap on, it overwrites the transaction indexes and
//! snapshots. The log [needs a rebuild](PartitionLog::needs_rebuild) until the result is journaled, so a crash repeats all of it.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::io::{IoResult, Step};
use corelog_base::types::Offset;
use corelog_wire::record_batch::RecordBatch;

use crate::checkpoint::{PartitionCheckpoint, ProducerCheckpoint};
use crate::compaction::repair::survey::{NeedsRead, Window};
use crate::log::aborted::{self, AbortedSummary, AbortedTransaction};
use crate::log::partition_log::PartitionLog;
use crate::log::producer_snapshot;
use crate::log::producer_state::{BATCHES_KEPT, BatchKind, LastWrite, ProducerBatch, ProducerState};
use crate::log::unstable::UnstableMarkers;
use crate::read::check_batch;
use crate::submit::Io;
use crate::writeback::steps::write_producer_snapshot;
use crate::{TruncateError, paths};

/// The work on the current segment.
#[derive(Clone, Copy)]
enum Stage {
    ReadingSnapshot,
    /// The next batch is at `position`, and follows `offset`.
    ReadingBatches {
        position: u64,
        offset: Offset,
    },
    Writing,
}

/// The scan of a log whose active segment is empty.
pub(super) struct Rebuild {
    /// The index of the current segment.
    at: usize,
    stage: Stage,
    window: Window,
    derived: Derived,
    /// The transaction indexes that were written, by base offset.
    indexes: BTreeMap<Offset, AbortedSummary>,
}

/// The effect of the scanned batches.
struct Derived {
    /// The log's own state is right below this offset.
    from: Offset,
    producers: ProducerState,
    unstable_markers: UnstableMarkers,
    /// The transactions that the current segment aborts.
    aborted: Vec<AbortedTransaction>,
}

impl Rebuild {
    pub(super) fn new(log: &PartitionLog) -> Self {
        let from = log.rebuild_from.expect("the log needs a rebuild");
        let unstable_markers = log.unstable_markers.between(log.high_watermark_hint, from).collect();
        Self {
            at: log.segment_of(from),
            stage: Stage::ReadingSnapshot,
            window: Window::default(),
            derived: Derived { from, producers: ProducerState::default(), unstable_markers, aborted: Vec::new() },
            indexes: BTreeMap::new(),
        }
    }

    /// Returns the next operation, or `None` at the log end.
    ///
    /// # Errors
    /// A batch is corrupt.
    pub(super) fn advance(&mut self, log: &PartitionLog, io: &mut Io<'_>) -> Result<Option<Vec<Step>>, TruncateError> {
        while self.at + 1 < log.segments.len() {
            let segment = &log.segments[self.at];
            let base = segment.base_offset;
            match self.stage {
                Stage::ReadingSnapshot => return Ok(Some(producer_snapshot::read_steps(log, base, io.ids))),
                Stage::ReadingBatches { position, .. } if position == segment.len => self.stage = Stage::Writing,
                Stage::ReadingBatches { position, offset } => match self.window.batch_at(log, position) {
                    Ok(Some(batch)) if check_batch(log, base, &batch, Some(offset), true).is_ok() => {
                        self.derived.add(log, &batch);
                        let position = position + batch.size() as u64;
                        self.stage = Stage::ReadingBatches { position, offset: Offset(batch.next_offset()) };
                    }
                    Ok(_) => return Err(TruncateError::Unreadable(base, position)),
                    Err(NeedsRead(position)) => return Ok(Some(self.window.read_steps(log, base, position, io))),
                },
                Stage::Writing if segment.next_offset <= self.derived.from => self.begin_segment(log, self.at + 1),
                Stage::Writing => return Ok(Some(self.write_steps(log, io))),
            }
        }
        Ok(None)
    }

    /// # Errors
    /// The segment cannot be read, or its derived files cannot be written.
    pub(super) fn handle_completion(
        &mut self,
        log: &PartitionLog,
        result: IoResult,
        block: usize,
    ) -> Result<(), TruncateError> {
        let base = log.segments[self.at].base_offset;
        match self.stage {
            Stage::ReadingSnapshot => self.handle_snapshot(log, &result.unwrap_or_default().concat()),
            Stage::ReadingBatches { position, .. } => {
                self.window.handle_read(result, block).map_err(|_| TruncateError::Unreadable(base, position))?;
            }
            Stage::Writing => {
                result.map_err(|_| TruncateError::Unreadable(base, 0))?;
                self.indexes.insert(base, AbortedSummary::EMPTY.extended(&self.derived.aborted));
                self.begin_segment(log, self.at + 1);
            }
        }
        Ok(())
    }

    /// Starts the scan from a producer snapshot, or tries the previous segment if that is unusable.
    fn handle_snapshot(&mut self, log: &PartitionLog, content: &[u8]) {
        let snapshot = producer_snapshot::restore(content, log.segments[self.at].base_offset);

        // Compaction may have removed the markers of the snapshot's open transactions, but only after their records.
        let is_compacted = log.compaction.compacted_end > Offset(0);
        let is_usable = match &snapshot {
            Some(state) => !is_compacted || state.open_transactions() == 0,
            None => log.producers.is_empty(),
        };
        if !is_usable && self.at > 0 {
            self.at -= 1;
            return;
        }

        let producers = &mut self.derived.producers;
        *producers = snapshot.unwrap_or_default();
        if !is_usable {
            producers.clear_open_transactions();
        }
        producers.retain_known(&log.producers);
        self.begin_segment(log, self.at);
    }

    fn begin_segment(&mut self, log: &PartitionLog, at: usize) {
        self.at = at;
        self.stage = Stage::ReadingBatches { position: 0, offset: log.segments[at].base_offset };
        self.window = Window::new(&log.segments[at]);
        self.derived.aborted.clear();
    }

    /// Returns the steps that write the current segment's transaction index, and the snapshot that follows it.
    fn write_steps(&self, log: &PartitionLog, io: &mut Io<'_>) -> Vec<Step> {
        let dir = log.dir();
        let path = paths::file(&dir, log.segments[self.at].base_offset, aborted::EXTENSION);
        let mut steps = match &self.derived.aborted[..] {
            [] => vec![Step::RemoveFile { path }],
            entries => aborted::write_steps(path, AbortedSummary::EMPTY, entries, io.ids),
        };

        let producers = producer_snapshot::entries(&self.derived.producers);
        write_producer_snapshot(&dir, log.segments[self.at + 1].base_offset, &producers, io.ids, &mut steps);
        steps.push(Step::SyncDir { path: dir });
        steps
    }

    /// Puts the result into `state`, which was captured from `log`.
    pub(super) fn apply(&self, log: &PartitionLog, state: &mut PartitionCheckpoint) {
        let mut producers = log.producers.clone();
        for (id, derived) in self.derived.producers.iter() {
            let mut producer = derived.clone();

            // A snapshot has only the last batch of a producer, which may also retry the earlier ones.
            if let Some(known) = log.producers.get(id).filter(|known| known.epoch == derived.epoch) {
                let first = derived.batches.front().map_or(Offset::MAX, |batch| batch.base_offset);
                let earlier = known.batches.iter().rev().filter(|batch| batch.last_offset < first);
                for batch in earlier.take(BATCHES_KEPT - derived.batches.len()) {
                    producer.batches.push_front(*batch);
                }
            }
            producers.restore(id, producer);
        }
        state.producers = producers.iter().map(|(id, producer)| ProducerCheckpoint::of(id, producer)).collect();

        let transactions = &mut state.transactions;
        transactions.end = transactions.end.max(self.derived.producers.transactional_end);
        transactions.unstable_markers = self.derived.unstable_markers.between(Offset(0), log.log_end).collect();
        transactions.indexes.retain(|(base, _)| !self.indexes.contains_key(base));
        transactions.indexes.extend(self.indexes.clone().into_iter().filter(|(_, summary)| summary.count > 0));
    }
}

impl Derived {
    fn add(&mut self, log: &PartitionLog, batch: &RecordBatch<'_>) {
        let Some(producer) = ProducerBatch::of(batch) else { return };
        let base_offset = Offset(batch.base_offset());
        let last_offset = Offset(batch.last_offset());

        // A long log has more producers than fit into memory. Those that expired matter only for their transactions.
        let has_expired = base_offset < self.from && !log.producers.contains(producer.producer_id);
        if has_expired && producer.kind == BatchKind::Idempotent {
            return;
        }

        let ended =
            self.producers.append(producer, base_offset, last_offset, batch.max_timestamp(), LastWrite::Unknown);
        let Some(ended) = ended else { return };
        self.aborted.extend(ended.aborted);
        if last_offset >= self.from.max(log.high_watermark_hint) {
            self.unstable_markers.push(last_offset, ended.first_unstable);
        }
    }
}
