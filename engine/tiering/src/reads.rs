//! The reads of batches below the local log start offset, and their deadlines.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::types::{Instant, Micros};
use corelog_storage::{AbortedTransaction, Fetched, LogStore, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_wire::error_code::ErrorCode;

use crate::cache::{Cache, Miss};
use crate::context::Context;
use crate::cursors::Cursors;
use crate::reader::Reader;

/// How long a fetch waits for the quota. Longer would delay its other partitions, and shorter would make its client spin.
const QUOTA_WAIT: Micros = Micros::from_millis(50);
/// A read starts with the time of the last poll. While there are readers, that is at most this old.
const CLOCK_INTERVAL: Micros = Micros::from_secs(1);

#[derive(Debug)]
struct Waiting {
    id: ReadId,
    reader: Reader,
    /// Set by the first poll.
    started_at: Option<Instant>,
}

/// The reads that wait for the store.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<Waiting>,
    /// The partitions whose last fetch waited in vain.
    late: BTreeSet<PartitionId>,
    cursors: Cursors,
}

impl Reads {
    /// Returns the memory that counts against the limit of the cache. The records of a read count against its owner's.
    pub(crate) fn memory(&self) -> usize {
        self.cursors.memory()
    }

    /// Serves a read from the cache, or makes it wait.
    pub(crate) fn start(
        &mut self,
        logs: &mut LogStore,
        cache: &mut Cache,
        partition: PartitionId,
        request: ReadRequest,
        is_read_committed: bool,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        let log = logs.partition(partition);
        let cursor = self.cursors.resume(partition, request.from, cache.now);
        let mut reader = Reader::new(log, request, is_read_committed, cursor);
        let was_late = request.owner == ReadOwner::Request && self.late.remove(&partition);
        match reader.advance(log, cache, &self.cursors, actions) {
            Ok(()) => {}
            Err(Miss::Failed) => return (Read::Failed(ErrorCode::KAFKA_STORAGE_ERROR), Vec::new()),
            // A waiting read takes its share of the fetch's size limit. While the store hangs, every other fetch leaves
            // that to the local partitions.
            Err(Miss::Pending) if was_late => {}
            Err(Miss::Pending) => {
                let id = logs.new_read_id(request.owner);
                self.waiting.push(Waiting { id, reader, started_at: None });
                return (Read::Pending(id), Vec::new());
            }
        }

        let bytes = reader.bytes();
        let (segments, aborted) = reader.finish(logs, &mut self.cursors, cache.now);
        (Read::Records { segments, bytes }, aborted)
    }

    /// Completes the reads whose objects have arrived or whose time is up. Returns the next deadline.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, cache: &mut Cache) -> Option<Instant> {
        let now = cx.now.monotonic;
        self.late.retain(|id| cx.logs.exists(*id));

        let mut poll_at = None;
        for mut read in core::mem::take(&mut self.waiting) {
            match self.poll_read(cx, cache, &mut read) {
                Ok(Some(at)) => {
                    poll_at = Instant::earliest([poll_at, Some(at)]);
                    self.waiting.push(read);
                }
                Ok(None) => {
                    let (records, aborted) = read.reader.finish(cx.logs, &mut self.cursors, now);
                    cx.logs.events_mut().reads.push((read.id, Ok(Fetched::Memory(records).with_aborted(aborted))));
                }
                Err(error) => cx.logs.events_mut().reads.push((read.id, Err(error))),
            }
        }

        self.cursors.trim(now, cache.bytes_max);
        Instant::earliest([poll_at, (self.cursors.memory() > 0).then_some(now + CLOCK_INTERVAL)])
    }

    /// Returns the time until which `read` waits, or `None` if it is complete.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        cache: &mut Cache,
        read: &mut Waiting,
    ) -> Result<Option<Instant>, ErrorCode> {
        let reader = &mut read.reader;
        if !cx.logs.exists(reader.partition) || cx.logs.is_stopping() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let log = cx.logs.partition(reader.partition);
        if reader.request.from < log.first_offset() {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        match reader.advance(log, cache, &self.cursors, cx.actions) {
            Ok(()) => return Ok(None),
            Err(Miss::Failed) => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
            Err(Miss::Pending) => {}
        }

        let now = cx.now.monotonic;
        let is_fetch = read.id.owner() == ReadOwner::Request;
        let wait = match (is_fetch, reader.throttled_until) {
            (true, Some(_)) => cx.config.remote.fetch_wait.min(QUOTA_WAIT),
            (true, None) => cx.config.remote.fetch_wait,
            (false, _) => cx.config.remote.lookup_timeout,
        };
        let deadline = *read.started_at.get_or_insert(now) + wait;
        if now < deadline {
            return Ok(Instant::earliest([Some(deadline), reader.throttled_until]));
        }

        // To any other reader, an empty result would mean that the offsets have no records.
        if !is_fetch {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        if reader.bytes() == 0 {
            self.late.insert(reader.partition);
        }
        Ok(None)
    }
}
