//! Timestamp searches within a batch, on the worker thread unless the batch is light.
//!
//! A lookup that gets [`SearchError::Pending`] starts over later, and then finds the result among the recent ones. It keeps
//! no batch meanwhile, and one job runs at a time, so waiting lookups use no memory for records.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::job::{Job, JobHandle};
use corelog_base::limits::SCANNED_BATCH_BYTES_MAX;
use corelog_base::types::Offset;
use corelog_wire::compression::Compression;
use corelog_wire::limits::LIGHT_BATCH_BYTES_MAX;
use corelog_wire::record_batch::{HEADER_LEN, RecordBatch, RecordsError, find_max_timestamp, find_offset_by_timestamp};

use crate::{PartitionId, TimestampTarget};

/// Bytes of batches that may be searched per iteration. A compressed batch uses the whole budget.
const BYTES_PER_ITERATION: usize = 64 << 10;
/// Decompressed bytes per iteration after which light batches go to the worker thread too.
const DECOMPRESSED_BYTES_PER_ITERATION: usize = LIGHT_BATCH_BYTES_MAX;
/// The results of jobs that are kept. One lookup needs up to three.
const RESULTS_MAX: usize = 256;

/// The offset and timestamp of a record, if one matches.
type Found = Option<(i64, i64)>;

/// The reason why a search has no result.
#[derive(Debug)]
pub enum SearchError {
    /// Search again once [`BatchSearcher::poll`] returns true.
    Pending,
    /// The batch is corrupt.
    Corrupt(RecordsError),
}

#[derive(Debug, PartialEq)]
struct Query {
    partition: PartitionId,
    /// Identifies the batch by its offsets, leader epoch and checksum.
    header: [u8; HEADER_LEN],
    target: TimestampTarget,
    from: Offset,
}

/// Searches batches within a budget.
#[derive(Debug, Default)]
pub struct BatchSearcher {
    searched_bytes: usize,
    decompressed_bytes: usize,
    running: Option<(Query, JobHandle<Result<Found, RecordsError>>)>,
    /// The job of `running`, until the next poll.
    unsent: Option<Job>,
    results: VecDeque<(Query, Result<Found, RecordsError>)>,
}

impl BatchSearcher {
    /// Returns the offset and timestamp of the record for `target` among the offsets from `from` on.
    ///
    /// # Errors
    /// See [`SearchError`].
    pub fn find(
        &mut self,
        partition: PartitionId,
        batch: &RecordBatch<'_>,
        target: TimestampTarget,
        from: Offset,
    ) -> Result<Found, SearchError> {
        let query = Query { partition, header: *batch.header(), target, from };
        self.searched_bytes += if is_compressed(batch) { BYTES_PER_ITERATION } else { batch.size() };
        if let Some((_, result)) = self.results.iter().find(|(known, _)| *known == query) {
            return result.clone().map_err(SearchError::Corrupt);
        }
        // Disk reads complete regardless of the budget, and many may do so at once.
        let may_decode = !is_compressed(batch) || self.decompressed_bytes < DECOMPRESSED_BYTES_PER_ITERATION;
        if may_decode && self.is_light(batch) {
            return search(batch, target, from).map_err(SearchError::Corrupt);
        }

        if self.running.is_none() {
            let bytes = batch.as_bytes().to_vec();
            let (handle, job) = JobHandle::new(move || {
                let (batch, _) = RecordBatch::split_from(&bytes).expect("a copy of a batch");
                search(&batch, target, from)
            });
            self.running = Some((query, handle));
            self.unsent = Some(job);
        }
        Err(SearchError::Pending)
    }

    fn is_light(&mut self, batch: &RecordBatch<'_>) -> bool {
        let payload = batch.light_payload();
        if is_compressed(batch) {
            self.decompressed_bytes += match &payload {
                Some(Ok(payload)) => payload.len() + batch.size(),
                Some(Err(_)) | None => LIGHT_BATCH_BYTES_MAX,
            };
        }
        payload.is_some()
    }

    /// Starts or ends the job. Returns [`Self::is_idle`].
    pub fn poll(&mut self, actions: &mut Vec<Action>) -> bool {
        actions.extend(self.unsent.take().map(Action::Run));
        if let Some((query, handle)) = self.running.take_if(|(_, handle)| handle.poll()) {
            self.results.truncate(RESULTS_MAX - 1);
            self.results.push_front((query, handle.into_result()));
        }
        self.is_idle()
    }

    /// Returns whether a search could start a job.
    pub fn is_idle(&self) -> bool {
        self.running.is_none()
    }

    /// Returns whether the last search has created a job.
    pub(crate) fn has_new_job(&self) -> bool {
        self.unsent.is_some()
    }

    /// Returns whether another lookup may run in this iteration.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.searched_bytes < BYTES_PER_ITERATION
    }

    /// Begins the next iteration.
    #[inline]
    pub fn reset_budget(&mut self) {
        self.searched_bytes = 0;
        self.decompressed_bytes = 0;
    }
}

fn is_compressed(batch: &RecordBatch<'_>) -> bool {
    batch.attributes().compression() != Some(Compression::None)
}

fn search(batch: &RecordBatch<'_>, target: TimestampTarget, from: Offset) -> Result<Found, RecordsError> {
    let TimestampTarget::At(at_ms) = target else { return find_max_timestamp(batch, from.0, SCANNED_BATCH_BYTES_MAX) };
    let found = find_offset_by_timestamp(batch, at_ms, from.0, SCANNED_BATCH_BYTES_MAX)?;

    // A header that was stored without validation may overstate its records. The lookup ends here nevertheless, or it could
    // have to decode a whole log of such batches. A consumer that starts here misses no record.
    let is_promised = batch.base_offset() >= from.0 && batch.record_count() > 0 && batch.max_timestamp() >= at_ms;
    if found.is_none() && is_promised && (is_compressed(batch) || !batch.may_be_light()) {
        return Ok(Some((batch.base_offset(), batch.max_timestamp())));
    }
    Ok(found)
}
