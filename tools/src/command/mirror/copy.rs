//! The threads that copy records. Each has its own connections and a share of the partitions, and alternates between
//! fetching from the source and importing into the target. While a partition is behind, the next fetch overlaps the import.
//!
//! The position of a partition is the committed end of its target log, so no progress needs to be stored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use corelog_client::log_copy::{self, Chunk, FetchOptions, Partition, encode_import};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::ImportHeader;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch, batches};

use super::lag::Lag;
use super::logs::{self, now_ms};
use super::remote::{Error, PartitionError, RETRY_AFTER, Remote, Result, Sent, SizeLimit, warn_if_lasting};
use super::topics::Pair;
use crate::output::{count, notice};

/// The bytes that a thread fetches at a time, from all brokers together.
const ROUND_BYTES: usize = 8 << 20;
const FETCH_BYTES_MIN: usize = 2 << 20;
/// Allowance for the other fields of an import request with one partition.
const REQUEST_OVERHEAD: usize = 1 << 10;
/// The fetch wait after a round without records.
const IDLE_WAIT_MS: i32 = 200;
/// The least duration of a round that leaves nothing to copy. Larger requests cost all three parties less per record.
const ROUND_MIN: Duration = Duration::from_millis(100);
/// The delay before a standing mirror tries a partition again after a fatal error.
const FATAL_RETRY_AFTER: Duration = Duration::from_secs(30);
/// The interval at which all positions are read again, in case the target has lost records that were not synced.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

const LOST: &str = "the source has lost records, and the target may have their only copy; \
                    keep them with `corelog mirror --fail-over`, or delete the topic from the target and start again";

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic aborts the command")
}

/// The results of all threads, including stopped ones.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes: AtomicU64,
    /// The offsets that the source deleted before they were copied.
    pub(super) missed: AtomicU64,
    /// By topic, the copied offsets that were deleted since the last report.
    pub(super) deleted: Mutex<BTreeMap<Arc<str>, u64>>,
    /// The lag of each target partition that this process copies.
    pub(super) lags: Mutex<BTreeMap<Partition, Arc<Mutex<Lag>>>>,
    /// The first fatal error.
    pub(super) failure: OnceLock<Error>,
}

impl Totals {
    /// Counts a successful import, by which time the copy had lost its first `deleted` offsets.
    fn count(&self, partition: &Partition, import: &Import, deleted: i64) {
        self.bytes.fetch_add(import.bytes as u64, Ordering::Relaxed);
        if import.missed > 0 {
            self.missed.fetch_add(import.missed, Ordering::Relaxed);
            notice(format_args!(
                "the source deleted {} of {partition} that the copy lacks",
                count(import.missed, "offset")
            ));
        }
        if deleted > 0 {
            *lock(&self.deleted).entry(partition.topic.clone()).or_default() += deleted as u64;
        }
    }
}

/// Running threads for a fixed set of partitions. They stop after this is dropped.
pub(super) struct Copiers {
    pub(super) pairs: Vec<Pair>,
    is_stopped: Arc<AtomicBool>,
}

impl Copiers {
    /// Starts up to `jobs` threads. If `is_standing`, a fatal error only postpones its partition.
    pub(super) fn start(
        source: &Remote,
        target: &mut Remote,
        pairs: Vec<Pair>,
        jobs: usize,
        is_standing: bool,
        totals: &Arc<Totals>,
    ) -> Result<Self> {
        let mut request_bytes_max = usize::MAX;
        for broker in target.describe()?.brokers {
            let configs = target.broker_configs(Some(broker.id))?;
            if let Some(entry) = configs.into_iter().find(|entry| entry.name == "socket.request.max.bytes")
                && let Some(limit) = entry.value.and_then(|value| value.parse().ok())
            {
                request_bytes_max = request_bytes_max.min(limit);
            }
        }

        let mut lags = lock(&totals.lags);
        let mut previous = std::mem::take(&mut *lags);
        for Pair { target, .. } in &pairs {
            lags.insert(target.clone(), previous.remove(target).unwrap_or_else(|| Arc::new(Lag::new(now_ms()).into())));
        }
        let cursor = |pair: &Pair| Cursor::new(pair.clone(), lags[&pair.target].clone(), is_standing);

        let is_stopped = Arc::new(AtomicBool::new(false));
        for job in 0..jobs.min(pairs.len()) {
            let mut copier = Copier {
                source: source.duplicate(),
                target: target.duplicate(),
                cursors: pairs.iter().skip(job).step_by(jobs).map(cursor).collect(),
                request_bytes_max,
                totals: totals.clone(),
            };
            let is_stopped = is_stopped.clone();
            std::thread::spawn(move || {
                if let Err(error) = copier.run(&is_stopped) {
                    let _ = copier.totals.failure.set(error);
                }
            });
        }
        Ok(Self { pairs, is_stopped })
    }
}

impl Drop for Copiers {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// The progress of one partition.
struct Cursor {
    pair: Pair,
    /// The offsets of the target log, unless they must be read again.
    copied: Option<Range<i64>>,
    /// Its offsets in the last response.
    counted: Range<i64>,
    /// A lower bound on the source's log start offset.
    source_start: i64,
    /// When it last received records.
    served_at: Option<Instant>,
    /// The time of the first of its consecutive failures, and that of the next attempt.
    failures: Option<(Instant, Instant)>,
    is_standing: bool,
    /// The highest leader epoch of the source that has caused a comparison.
    source_epoch: i32,
    /// Whether the next fetch includes the last copied batch, to compare it.
    is_comparing: bool,
    lag: Arc<Mutex<Lag>>,
}

impl Cursor {
    fn new(pair: Pair, lag: Arc<Mutex<Lag>>, is_standing: bool) -> Self {
        Self {
            pair,
            copied: None,
            counted: 0..0,
            source_start: 0,
            served_at: None,
            failures: None,
            is_standing,
            source_epoch: -1,
            is_comparing: is_standing,
            lag,
        }
    }

    fn is_due(&self) -> bool {
        self.failures.is_none_or(|(_, retry_at)| retry_at <= Instant::now())
    }

    fn fetch_offset(&self) -> Option<i64> {
        Some((self.copied.as_ref()?.end - i64::from(self.is_comparing)).max(self.source_start))
    }

    fn succeed(&mut self) {
        self.failures = None;
        lock(&self.lag).is_stopped = false;
    }

    /// Postpones the partition, or returns an error that ends the command.
    fn fail(&mut self, error: Error) -> Result<()> {
        let since = self.failures.map_or_else(Instant::now, |(first, _)| first);
        let delay = match &error {
            Error::Transient(message) => {
                warn_if_lasting(since, message);
                RETRY_AFTER
            }
            Error::Fatal(message) if self.is_standing => {
                notice(message);
                lock(&self.lag).is_stopped = true;
                FATAL_RETRY_AFTER
            }
            Error::Fatal(_) => return Err(error),
        };
        self.failures = Some((since, Instant::now() + delay));
        self.is_comparing = self.is_standing;
        Ok(())
    }
}

/// The fetches of one round.
struct Fetch {
    /// Each cursor with its fetch offset.
    offsets: Vec<(usize, i64)>,
    sent: Sent,
    sent_ms: i64,
}

/// One partition's part of an import request.
struct Import {
    cursor: usize,
    records: Vec<u8>,
    /// The size of the batches.
    bytes: usize,
    /// The end of the copy afterwards.
    end: i64,
    /// The offsets that it skips, because the source has deleted them.
    missed: u64,
    /// Whether the source has further records.
    is_behind: bool,
}

struct Copier {
    source: Remote,
    target: Remote,
    cursors: Vec<Cursor>,
    /// The target's `socket.request.max.bytes`.
    request_bytes_max: usize,
    totals: Arc<Totals>,
}

impl Copier {
    fn run(&mut self, is_stopped: &AtomicBool) -> Result<()> {
        let mut probed_at = Instant::now();
        let mut is_idle = false;
        let mut prefetch = None;
        while !is_stopped.load(Ordering::Relaxed) {
            if probed_at.elapsed() >= PROBE_INTERVAL {
                for cursor in &mut self.cursors {
                    cursor.copied = None;
                }
                probed_at = Instant::now();
            }

            let started = Instant::now();
            self.import(self.due(false).into_iter().map(|at| self.probe(at)).collect())?;

            let fetch = prefetch.take().unwrap_or_else(|| self.send_fetch(&[], if is_idle { IDLE_WAIT_MS } else { 0 }));
            let imports = self.receive_fetch(fetch)?;
            is_idle = imports.is_empty();
            let bytes: usize = imports.iter().map(|import| import.bytes).sum();
            if bytes >= FETCH_BYTES_MIN / 2 || imports.iter().any(|import| import.is_behind) {
                prefetch = Some(self.send_fetch(&imports, 0));
                self.source.driver.poll(Duration::ZERO);
            }
            self.import(imports)?;

            if prefetch.is_none() && !is_idle {
                std::thread::sleep(ROUND_MIN.saturating_sub(started.elapsed()));
            }
            if is_idle && self.cursors.iter().any(|cursor| cursor.failures.is_some()) {
                self.source.pause(RETRY_AFTER / 4);
                self.target.pause(RETRY_AFTER / 4);
            }
        }
        Ok(())
    }

    /// Returns the cursors that are not postponed, and that have or lack a position.
    fn due(&self, has_position: bool) -> Vec<usize> {
        let cursors = self.cursors.iter().enumerate();
        cursors.filter(|(_, it)| it.copied.is_some() == has_position && it.is_due()).map(|(at, _)| at).collect()
    }

    fn probe(&self, cursor: usize) -> Import {
        let records = ImportHeader::probe(self.cursors[cursor].pair.epoch).to_bytes();
        Import { cursor, records, bytes: 0, end: 0, missed: 0, is_behind: false }
    }

    /// Fetches the records that follow the copies, assuming that the `pending` imports succeed.
    fn send_fetch(&mut self, pending: &[Import], max_wait_ms: i32) -> Fetch {
        let brokers = self.source.driver.client().metadata().brokers().count().max(1);
        let max_bytes = (ROUND_BYTES / brokers).max(FETCH_BYTES_MIN).min(self.request_bytes_max / 2) as i32;
        let options = FetchOptions { max_bytes, max_wait_ms, read_committed: false };

        // A broker fills its response in request order, so partitions that have waited longest go first.
        let mut due = self.due(true);
        due.sort_by_key(|at| self.cursors[*at].served_at);

        let pending: BTreeMap<_, _> = pending.iter().map(|import| (import.cursor, import.end)).collect();
        let offset = |at| pending.get(&at).copied().or(self.cursors[at].fetch_offset());
        let offsets: Vec<_> = due.into_iter().filter_map(|at| Some((at, offset(at)?))).collect();
        let entries = offsets.iter().map(|(at, offset)| (self.cursors[*at].pair.source.clone(), *offset)).collect();
        let sent_ms = now_ms();
        Fetch { offsets, sent: self.source.send(entries, SizeLimit::NONE, |it| log_copy::fetch(it, options)), sent_ms }
    }

    /// Waits for the responses, and returns the resulting imports.
    fn receive_fetch(&mut self, fetch: Fetch) -> Result<Vec<Import>> {
        let results = self.source.receive(fetch.sent, log_copy::decode_fetch);
        let mut imports = Vec::new();
        let mut out_of_range = Vec::new();
        for ((at, offset), result) in fetch.offsets.into_iter().zip(results) {
            // An import has failed meanwhile, or another instance is ahead.
            if self.cursors[at].fetch_offset() != Some(offset) {
                continue;
            }

            match result {
                Ok(chunk) => match self.handle_chunk(at, &chunk, fetch.sent_ms) {
                    Ok(import) => imports.extend(import),
                    Err(error) => self.cursors[at].fail(error)?,
                },
                Err(PartitionError { code: ErrorCode::OFFSET_OUT_OF_RANGE, .. }) => out_of_range.push(at),
                Err(PartitionError { error, .. }) => self.cursors[at].fail(error)?,
            }
        }

        if !out_of_range.is_empty() {
            self.handle_out_of_range(&out_of_range)?;
        }
        Ok(imports)
    }

    /// Returns whether `chunk` is known to continue a copy that ends at `copied_end`.
    ///
    /// A source that has lost records may have given their offsets to others, though only in a new leader epoch. A migration
    /// finds that in its verification. A standing mirror has none, and compares the last copied batch.
    fn continues_copy(&mut self, at: usize, chunk: &Chunk, copied_end: i64) -> Result<bool> {
        let cursor = &mut self.cursors[at];
        let Pair { source, target, .. } = &cursor.pair;
        if chunk.high_watermark < copied_end {
            let end = chunk.high_watermark;
            return Err(self
                .source
                .transient(format_args!("{source} ends at offset {end}, but its copy at {copied_end}")));
        }
        let Some(first) = logs::first_batch(chunk) else { return Ok(true) };

        if cursor.is_comparing {
            if first.base_offset() < copied_end && logs::contradicts(&mut self.target, target, copied_end - 1, chunk)? {
                return Err(self
                    .source
                    .fatal(format_args!("{source} differs from its copy at offset {}; {LOST}", copied_end - 1)));
            }
        } else if cursor.is_standing && first.partition_leader_epoch() > cursor.source_epoch {
            cursor.source_epoch = first.partition_leader_epoch();
            cursor.is_comparing = true;
            return Ok(false);
        }

        cursor.source_epoch = cursor.source_epoch.max(first.partition_leader_epoch());
        cursor.is_comparing = false;
        Ok(true)
    }

    /// Returns the import for the records that a fetch, sent at `sent_ms`, has returned.
    fn handle_chunk(&mut self, at: usize, chunk: &Chunk, sent_ms: i64) -> Result<Option<Import>> {
        let copied = self.cursors[at].copied.clone().expect("the cursor has a position");
        if !self.continues_copy(at, chunk, copied.end)? {
            return Ok(None);
        }

        let cursor = &mut self.cursors[at];
        let mut lag = lock(&cursor.lag);
        let next = batches(&chunk.records).map_while(std::result::Result::ok).find(|it| it.next_offset() > copied.end);
        lag.handle_source_end(sent_ms, chunk.high_watermark, next.map(|batch| batch.max_timestamp()));
        lag.handle_copied(copied.end);
        drop(lag);

        let next = next_import(chunk, &copied, cursor.pair.epoch, self.request_bytes_max);
        let next = next.map_err(|reason| self.source.fatal(format_args!("{}: {reason}", cursor.pair.source)))?;
        let Some((header, batches)) = next else {
            cursor.succeed();
            return Ok(None);
        };

        if !copied.is_empty() && chunk.log_start <= copied.end && has_gap(copied.end, &batches) {
            logs::check_no_marker_missed(&mut self.source, &mut self.target, &cursor.pair, &copied)?;
        }

        cursor.served_at = Some(Instant::now());
        let end = batches.last().map_or(copied.end.max(header.log_start), RecordBatch::next_offset);
        Ok(Some(Import {
            cursor: at,
            records: encode_import(header, &batches, self.target.leader_epoch(&cursor.pair.target)),
            bytes: batches.iter().map(RecordBatch::size).sum(),
            end,
            missed: if copied.end > 0 { (header.log_start - copied.end).max(0) as u64 } else { 0 },
            is_behind: end < chunk.high_watermark,
        }))
    }

    /// Skips the records that the source has deleted, or detects that it has lost copied ones.
    fn handle_out_of_range(&mut self, cursors: &[usize]) -> Result<()> {
        let partitions: Vec<_> = cursors.iter().map(|at| self.cursors[*at].pair.source.clone()).collect();
        let bounds = match self.source.bounds(&partitions) {
            Ok(bounds) => bounds,
            Err(error) => return cursors.iter().try_for_each(|at| self.cursors[*at].fail(error.clone())),
        };

        for ((at, partition), bounds) in cursors.iter().zip(partitions).zip(bounds) {
            let cursor = &mut self.cursors[*at];
            let copied_end = cursor.copied.as_ref().map_or(0, |copied| copied.end);
            if bounds.end < copied_end {
                let message =
                    format!("{partition} ends at offset {}, but its copy at {copied_end}; {LOST}", bounds.end);
                cursor.fail(self.source.fatal(message))?;
                continue;
            }

            // Only a new log start offset explains the error.
            let has_moved = cursor.source_start != bounds.start;
            cursor.source_start = bounds.start;
            if !has_moved {
                cursor.fail(self.source.transient(format_args!("{partition}: offset {copied_end} is out of range")))?;
            }
        }
        Ok(())
    }

    fn import(&mut self, mut imports: Vec<Import>) -> Result<()> {
        let mut entries = Vec::new();
        for import in &mut imports {
            entries.push((self.cursors[import.cursor].pair.target.clone(), std::mem::take(&mut import.records)));
        }

        let limit = SizeLimit {
            entry_bytes: |records: &Vec<u8>| records.len() + REQUEST_OVERHEAD / 8,
            bytes_max: self.request_bytes_max / 2,
        };
        let results = self.target.scatter(entries, limit, log_copy::import, log_copy::decode_import);

        for (import, result) in imports.into_iter().zip(results) {
            let cursor = &mut self.cursors[import.cursor];
            match result {
                Ok(copied) => {
                    lock(&cursor.lag).handle_copied(copied.end);
                    // A successful probe says nothing about the request that failed.
                    if cursor.copied.replace(copied.clone()).is_some() {
                        cursor.succeed();
                    }
                    let previous = std::mem::replace(&mut cursor.counted, copied.clone());
                    self.totals.count(&cursor.pair.target, &import, copied.start.min(previous.end) - previous.start);
                }
                // The leader does not have the config yet, or the topic was cut or failed over, which the next plan will show.
                Err(PartitionError { code: ErrorCode::POLICY_VIOLATION, error }) => {
                    cursor.fail(Error::Transient(error.to_string()))?;
                }
                Err(PartitionError { error, .. }) => {
                    cursor.copied = None;
                    cursor.fail(error)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns whether `batches` skip an offset from `from` on.
fn has_gap(from: i64, batches: &[RecordBatch<'_>]) -> bool {
    let expected = std::iter::once(from).chain(batches.iter().map(RecordBatch::next_offset));
    batches.iter().zip(expected).any(|(batch, expected)| batch.base_offset() > expected)
}

/// Returns the import that a fetch result requires for a target log with the offsets `copied`, if any.
fn next_import<'a>(
    chunk: &'a Chunk,
    copied: &Range<i64>,
    epoch: u32,
    request_bytes_max: usize,
) -> std::result::Result<Option<(ImportHeader, Vec<RecordBatch<'a>>)>, String> {
    let mut complete = Vec::new();
    for batch in batches(&chunk.records) {
        let offset = complete.last().map_or(copied.end.max(chunk.log_start), RecordBatch::next_offset);
        let batch = batch.map_err(|error| match error {
            MalformedBatch::Magic(magic @ 0..=1) => format!(
                "the records at offset {offset} have message format v{magic}, from before Kafka 0.11, and Corelog stores \
                 only v2; delete them from the source, or leave the topic out with --exclude"
            ),
            error => format!("at offset {offset}: {error}"),
        })?;
        if batch.size() + REQUEST_OVERHEAD > request_bytes_max {
            return Err(format!(
                "the batch at offset {offset} has {} bytes, but the target accepts requests of only {request_bytes_max}; \
                 raise its socket.request.max.bytes, and its --memory to four times that",
                batch.size()
            ));
        }
        if batch.next_offset() > copied.end {
            complete.push(batch);
        }
    }

    // Without batches, a log start offset above the target's end declares the source log empty.
    let may_skip = !complete.is_empty() || chunk.log_start == chunk.high_watermark;
    let log_start = if may_skip { chunk.log_start } else { chunk.log_start.min(copied.end) };
    if complete.is_empty() && log_start <= copied.start {
        return Ok(None);
    }
    Ok(Some((ImportHeader { epoch, from: copied.end, log_start }, complete)))
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::import::empty_batch;

    use super::*;

    fn chunk(log_start: i64, high_watermark: i64, records: &[u8]) -> Chunk {
        let mut chunk = Chunk::default();
        chunk.log_start = log_start;
        chunk.high_watermark = high_watermark;
        chunk.records = records.to_vec().into();
        chunk
    }

    #[test]
    fn declares_only_an_empty_source_empty() {
        let log_start =
            |chunk: Chunk, copied| next_import(&chunk, &copied, 0, 1 << 20).unwrap().map(|it| it.0.log_start);
        assert_eq!(log_start(chunk(9, 9, &[]), 0..5), Some(9));
        assert_eq!(log_start(chunk(9, 12, &empty_batch(9, 0)[..40]), 0..5), Some(5), "the response was full");
        assert_eq!(log_start(chunk(9, 12, &[]), 5..5), None);
        assert_eq!(log_start(chunk(9, 12, &empty_batch(9, 0)), 5..5), Some(9));
    }

    #[test]
    fn explains_batches_that_cannot_be_copied() {
        let error = |records: &[u8], limit| next_import(&chunk(0, 9, records), &(0..3), 0, limit).unwrap_err();
        let mut old = empty_batch(4, 0);
        old[16] = 1;
        assert!(error(&[empty_batch(3, 0), old].concat(), 1 << 20).contains("offset 4 have message format v1"));
        assert!(error(&empty_batch(3, 0), REQUEST_OVERHEAD).contains("socket.request.max.bytes"));
    }
}
