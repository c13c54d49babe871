//! The threads that copy records. Each has its own connections and a share of the partitions, and alternates between
//! fetching from the source and importing into the target.
//!
//! The position of a partition is the committed end of its target log, so no progress needs to be stored.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use corelog_client::log_copy::{self, Chunk, FetchOptions, encode_import};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::ImportHeader;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch, batches};

use super::remote::{Error, PartitionError, RETRY_AFTER, Remote, Result, SizeLimit, warn_if_lasting};
use super::topics::Pair;

/// The bytes that a thread fetches at a time, from all brokers together.
const ROUND_BYTES: usize = 4 << 20;
const FETCH_BYTES_MIN: usize = 1 << 20;
/// Allowance for the other fields of an import request with one partition.
const REQUEST_OVERHEAD: usize = 1 << 10;
/// The fetch wait after a round without records.
const IDLE_WAIT_MS: i32 = 200;
/// The interval at which all positions are read again, in case the target has lost records that were not synced.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The results of all threads, including stopped ones.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes: AtomicU64,
    /// The first fatal error.
    pub(super) failure: OnceLock<Error>,
}

/// Running threads for a fixed set of partitions. They stop after this is dropped.
pub(super) struct Copiers {
    is_stopped: Arc<AtomicBool>,
}

impl Copiers {
    /// Starts up to `jobs` threads.
    pub(super) fn start(
        source: &Remote,
        target: &mut Remote,
        pairs: &[Pair],
        jobs: usize,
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

        let is_stopped = Arc::new(AtomicBool::new(false));
        for job in 0..jobs.min(pairs.len()) {
            let mut copier = Copier {
                source: source.duplicate(),
                target: target.duplicate(),
                cursors: pairs.iter().skip(job).step_by(jobs).cloned().map(Cursor::new).collect(),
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
        Ok(Self { is_stopped })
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
    /// A lower bound on the source's log start offset.
    source_start: i64,
    /// When it last received records.
    served_at: Option<Instant>,
    /// The times of the first and the last of its consecutive failures.
    failures: Option<(Instant, Instant)>,
}

impl Cursor {
    fn new(pair: Pair) -> Self {
        Self { pair, copied: None, source_start: 0, served_at: None, failures: None }
    }

    fn is_due(&self) -> bool {
        self.failures.is_none_or(|(_, last)| last.elapsed() >= RETRY_AFTER)
    }

    /// Postpones the partition after a transient error, and returns a fatal one.
    fn fail(&mut self, error: Error) -> Result<()> {
        let Error::Transient(message) = &error else { return Err(error) };
        let since = self.failures.map_or_else(Instant::now, |(first, _)| first);
        warn_if_lasting(since, message);
        self.failures = Some((since, Instant::now()));
        Ok(())
    }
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
        while !is_stopped.load(Ordering::Relaxed) {
            if probed_at.elapsed() >= PROBE_INTERVAL {
                for cursor in &mut self.cursors {
                    cursor.copied = None;
                }
                probed_at = Instant::now();
            }

            // A broker fills its response in request order, so partitions that have waited longest go first.
            self.cursors.sort_by_key(|cursor| cursor.served_at);

            // An import without batches changes nothing, and returns the offsets of the target log.
            let probe = || encode_import(ImportHeader { from: i64::MAX, log_start: 0 }, &[], 0);
            self.import(self.due(false).into_iter().map(|at| (at, probe())).collect())?;

            let due = self.due(true);
            let imports = self.fetch(&due, if is_idle { IDLE_WAIT_MS } else { 0 })?;
            is_idle = imports.is_empty();
            self.import(imports)?;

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

    /// Fetches for these cursors, and returns the resulting imports.
    fn fetch(&mut self, due: &[usize], max_wait_ms: i32) -> Result<Vec<(usize, Vec<u8>)>> {
        let brokers = self.source.driver.client().metadata().brokers().count().max(1);
        let max_bytes = (ROUND_BYTES / brokers).max(FETCH_BYTES_MIN).min(self.request_bytes_max / 2) as i32;
        let options = FetchOptions { max_bytes, max_wait_ms, read_committed: false };

        let copied = |cursor: &Cursor| cursor.copied.clone().expect("the cursor has a position");
        let entries = due.iter().map(|at| &self.cursors[*at]);
        let entries = entries.map(|it| (it.pair.source.clone(), copied(it).end.max(it.source_start))).collect();
        let results =
            self.source.scatter(entries, SizeLimit::NONE, |it| log_copy::fetch(it, options), log_copy::decode_fetch);

        let mut imports = Vec::new();
        let mut out_of_range = Vec::new();
        for (&at, result) in due.iter().zip(results) {
            let cursor = &mut self.cursors[at];
            match result {
                Ok(chunk) => {
                    let next = next_import(&chunk, &copied(cursor), self.request_bytes_max);
                    let next =
                        next.map_err(|reason| self.source.fatal(format_args!("{}: {reason}", cursor.pair.source)))?;
                    let Some((header, batches)) = next else {
                        cursor.failures = None;
                        continue;
                    };
                    let leader_epoch = self.target.leader(&cursor.pair.target).map_or(-1, |(_, epoch)| epoch);
                    imports.push((at, encode_import(header, &batches, leader_epoch)));
                    cursor.served_at = Some(Instant::now());
                }
                Err(PartitionError { code: ErrorCode::OFFSET_OUT_OF_RANGE, .. }) => out_of_range.push(at),
                Err(PartitionError { error, .. }) => cursor.fail(error)?,
            }
        }

        if !out_of_range.is_empty() {
            self.handle_out_of_range(&out_of_range)?;
        }
        Ok(imports)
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
                return Err(self.source.fatal(format_args!(
                    "{partition} ends at offset {}, but its copy at {copied_end}; the source has lost records, so delete \
                     the topic from the target and start again",
                    bounds.end
                )));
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

    fn import(&mut self, imports: Vec<(usize, Vec<u8>)>) -> Result<()> {
        let mut sizes = Vec::new();
        let mut entries = Vec::new();
        for (at, records) in imports {
            sizes.push((at, records.len() - size_of::<ImportHeader>()));
            entries.push((self.cursors[at].pair.target.clone(), records));
        }

        let limit = SizeLimit {
            entry_bytes: |records: &Vec<u8>| records.len() + REQUEST_OVERHEAD / 8,
            bytes_max: self.request_bytes_max / 2,
        };
        let results = self.target.scatter(entries, limit, log_copy::import, log_copy::decode_import);

        for ((at, bytes), result) in sizes.into_iter().zip(results) {
            let cursor = &mut self.cursors[at];
            match result {
                Ok(copied) => {
                    // A successful probe says nothing about the request that failed.
                    if cursor.copied.replace(copied).is_some() {
                        cursor.failures = None;
                    }
                    self.totals.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                }
                // The leader does not have the config yet, or the topic was cut over, which the next plan will show.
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

/// Returns the import that a fetch result requires for a target log with the offsets `copied`, if any.
fn next_import<'a>(
    chunk: &'a Chunk,
    copied: &Range<i64>,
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
        complete.push(batch);
    }

    // Without batches, a log start offset above the target's end declares the source log empty.
    let may_skip = !complete.is_empty() || chunk.log_start == chunk.high_watermark;
    let log_start = if may_skip { chunk.log_start } else { chunk.log_start.min(copied.end) };
    if complete.is_empty() && log_start <= copied.start {
        return Ok(None);
    }
    Ok(Some((ImportHeader { from: copied.end, log_start }, complete)))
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
        let log_start = |chunk: Chunk, copied| next_import(&chunk, &copied, 1 << 20).unwrap().map(|it| it.0.log_start);
        assert_eq!(log_start(chunk(9, 9, &[]), 0..5), Some(9));
        assert_eq!(log_start(chunk(9, 12, &empty_batch(9, 0)[..40]), 0..5), Some(5), "the response was full");
        assert_eq!(log_start(chunk(9, 12, &[]), 5..5), None);
        assert_eq!(log_start(chunk(9, 12, &empty_batch(9, 0)), 5..5), Some(9));
    }

    #[test]
    fn explains_batches_that_cannot_be_copied() {
        let error = |records: &[u8], limit| next_import(&chunk(0, 9, records), &(0..3), limit).unwrap_err();
        let mut old = empty_batch(4, 0);
        old[16] = 1;
        assert!(error(&[empty_batch(3, 0), old].concat(), 1 << 20).contains("offset 4 have message format v1"));
        assert!(error(&empty_batch(3, 0), REQUEST_OVERHEAD).contains("socket.request.max.bytes"));
    }
}
