//! The last stage of a fetch from disk. With `read_committed`, it finds the aborted transactions that overlap the batches.

use super::{Job, Purpose, ReadContext, Reads, Stage, finish};
use crate::io::LogLevel;
use crate::storage::log::aborted::{AbortedFile, AbortedSearch};
use crate::storage::log::partition_log::PartitionLog;
use crate::storage::{Fetched, Slices};
use crate::types::Offset;
use alloc::boxed::Box;
use alloc::format;
use corelog_wire::error_code::ErrorCode;

impl Reads {
    /// Completes a fetch with the result of reading the tail at offset `at`.
    pub(super) fn finish_from_tail(
        &mut self,
        p: &PartitionLog,
        job: Job,
        at: Offset,
        (pieces, bytes): (Slices, usize),
        cx: &mut ReadContext<'_>,
    ) {
        let end = if bytes > 0 && job.is_read_committed { p.tail.end_of_read(at, bytes) } else { at };
        self.finish_fetch(p, job, Fetched::Memory(pieces), end, cx);
    }

    /// Completes a fetch with `records`, which are all below `end`.
    pub(super) fn finish_fetch(
        &mut self,
        p: &PartitionLog,
        job: Job,
        records: Fetched,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) {
        match job.purpose {
            Purpose::Fetch { from, .. } if job.is_read_committed && records.len() > 0 => {
                self.search_aborted(p, job, Box::new((records, AbortedSearch::new(from, end))), cx);
            }
            _ => cx.events.reads.push((job.id, Ok(records))),
        }
    }

    /// Completes a `read_committed` fetch, unless a transaction index must be read first.
    fn search_aborted(
        &mut self,
        p: &PartitionLog,
        mut job: Job,
        mut unfiltered: Box<(Fetched, AbortedSearch)>,
        cx: &mut ReadContext<'_>,
    ) {
        while let Some(file) = unfiltered.1.advance(p) {
            let Some(entries) = self.cache.aborted(p.id, file) else {
                (job.stage, job.unfiltered) = (Stage::Aborted(file), Some(unfiltered));
                return self.submit(p, job, cx);
            };
            unfiltered.1.add(file, entries);
        }
        let (records, search) = *unfiltered;
        cx.events.reads.push((job.id, Ok(records.with_aborted(search.found))));
    }

    /// Handles the contents of a transaction index. If they are corrupt, no records are returned.
    pub(super) fn handle_aborted(
        &mut self,
        p: &PartitionLog,
        mut job: Job,
        file: AbortedFile,
        data: &[u8],
        cx: &mut ReadContext<'_>,
    ) {
        let Some(entries) = file.summary.verify(data) else {
            cx.io.close(job.file.take());
            cx.io.log(LogLevel::Error, format!("{} is corrupt: invalid length or checksum", file.path(p)));
            self.corrupt_aborted.push((p.id, file.segment));
            return finish(&job, Err(ErrorCode::KAFKA_STORAGE_ERROR), cx.events);
        };
        let mut unfiltered = job.unfiltered.take().expect("the batches were read first");
        unfiltered.1.add(file, &entries);
        self.cache.insert_aborted(p.id, file, entries);
        self.search_aborted(p, job, unfiltered, cx);
    }
}
