//! Verification: reads both logs as a `read_committed` consumer and compares them.
//!
//! Batches must be identical apart from the leader epoch and the imported producer id, and agree on being aborted. The
//! replicas of both clusters compact a topic independently. There, a record may be
//! missing from one log if it is a tombstone or has a successor with the same key. On a live source, the successor
//! may lie beyond the compared range.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_client::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use corelog_client::log_copy::{self, Chunk, FetchOptions, Partition};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::is_same_batch;
use corelog_wire::record_batch::{ControlRecord, ControlType, Record, RecordBatch};

use super::remote::{Error, PartitionError, RETRY_AFTER, Remote, Result, SizeLimit, warn_if_lasting};
use super::topics::Pair;
use crate::output::Progress;
use crate::size;

const OPTIONS: FetchOptions = FetchOptions { max_bytes: 4 << 20, max_wait_ms: 0, read_committed: true };
/// The number of keys per partition and log whose successors are awaited. Further keys are not checked.
const UNMATCHED_KEYS_MAX: usize = 1 << 24;
/// After failing for this long, a reader gives up, so that a new plan can show whether its topic still exists.
const FAILURE_DURATION_MAX: Duration = Duration::from_secs(60);

/// The indexes of the two logs in every array of two.
const SOURCE: usize = 0;
const TARGET: usize = 1;

/// A batch, and whether it has aborted records.
type Batch = (Bytes, bool);

fn view(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::split_from(bytes).expect("the batch is complete").0
}

/// Returns whether this is an abort marker. After a fork, each cluster writes its own.
fn is_abort(batch: &RecordBatch<'_>) -> bool {
    if !batch.attributes().is_control() {
        return false;
    }
    let record = batch.records(batch.payload()).flatten().next();
    record.as_ref().and_then(ControlRecord::parse).is_some_and(|it| it.control_type == ControlType::Abort)
}

/// Compares each partition below the given offset, on `jobs` threads. Returns the number of bytes compared.
pub(super) fn verify(source: &Remote, target: &Remote, partitions: &[(&Pair, i64)], jobs: usize) -> Result<u64> {
    let next = AtomicUsize::new(0);
    let bytes = AtomicU64::new(0);
    let mut progress = Progress::new(true);
    let work = |mut remotes: [Remote; 2]| {
        remotes[SOURCE].track(partitions.iter().map(|(pair, _)| &pair.source));
        remotes[TARGET].track(partitions.iter().map(|(pair, _)| &pair.target));
        while let Some((pair, end)) = partitions.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(error) = verify_partition(&mut remotes, pair, *end, &bytes) {
                // The other threads take no further partition.
                next.store(partitions.len(), Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    };

    std::thread::scope(|scope| {
        let remotes = (0..jobs.min(partitions.len())).map(|_| [source.duplicate(), target.duplicate()]);
        let threads: Vec<_> = remotes.map(|remotes| scope.spawn(|| work(remotes))).collect();
        while !threads.iter().all(|thread| thread.is_finished()) {
            progress.show(|_| format!("verifying: {} compared", size::show(bytes.load(Ordering::Relaxed))));
            std::thread::sleep(Duration::from_millis(20));
        }
        progress.clear();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a panic aborts the command"))
    })?;
    Ok(bytes.into_inner())
}

fn verify_partition(remotes: &mut [Remote; 2], pair: &Pair, end: i64, bytes: &AtomicU64) -> Result<()> {
    let differs = |reason: String| {
        let remedy = "delete the topic from the target and start again";
        Error::Fatal(format!("verification of {} failed: {reason}; {remedy}", pair.source))
    };
    let [source, target] = remotes;
    let mut readers = [Reader::new(source, &pair.source, end), Reader::new(target, &pair.target, end)];
    let is_compacted = pair.tombstone_retention_ms.is_some();
    let mut comparison = Comparison { is_compacted, ..Comparison::default() };

    // Merge both logs by base offset.
    loop {
        let offsets = [readers[SOURCE].peek()?, readers[TARGET].peek()?];
        let start = readers[SOURCE].log_start.max(readers[TARGET].log_start);
        if readers.iter().any(|reader| reader.is_out_of_range) {
            // Retention has deleted the position, and with it all earlier records.
            for reader in &mut readers {
                reader.seek(start);
            }
            comparison = Comparison { is_compacted, from: start, ..Comparison::default() };
            continue;
        }

        let Some(lowest) = offsets.into_iter().flatten().min() else { break };
        let batches =
            [SOURCE, TARGET].map(|side| if offsets[side] == Some(lowest) { readers[side].next.take() } else { None });
        bytes.fetch_add(batches[SOURCE].as_ref().map_or(0, |(batch, _)| batch.len() as u64), Ordering::Relaxed);
        comparison.compare(&batches).map_err(differs)?;
    }

    // A second pass looks for values in the source that the target's tombstones would delete.
    if !comparison.tombstones.is_empty() {
        let source = &mut readers[SOURCE];
        source.seek(comparison.from);
        loop {
            match source.take()? {
                Some(batch) => comparison.find_deleted_values(batch).map_err(differs)?,
                None if source.is_out_of_range => source.seek(source.log_start),
                None => break,
            }
        }
    }

    // The source comes first: a tombstone that it no longer has must be in the target by then.
    for reader in &mut readers {
        reader.seek(end.max(comparison.from));
        reader.end = i64::MAX;
        reader.is_following = true;
        while !comparison.is_matched()
            && let Some(batch) = reader.take()?
        {
            comparison.find_successors(batch).map_err(differs)?;
        }
        if reader.is_out_of_range {
            // Retention has deleted the compared range.
            return Ok(());
        }
    }
    comparison.finish().map_err(differs)
}

/// Reads the batches of a log below `end`.
struct Reader<'a> {
    remote: &'a mut Remote,
    partition: &'a Partition,
    end: i64,
    /// Whether each fetch moves `end` to the last stable offset, which compaction never passes.
    is_following: bool,
    /// The offset after the last batch taken from `chunk`.
    offset: i64,
    chunk: Chunk,
    next: Option<Batch>,
    /// Whether `offset` was deleted. `log_start` is then the lowest offset that remains.
    is_out_of_range: bool,
    log_start: i64,
}

impl<'a> Reader<'a> {
    fn new(remote: &'a mut Remote, partition: &'a Partition, end: i64) -> Self {
        Self {
            remote,
            partition,
            end,
            is_following: false,
            offset: 0,
            chunk: Chunk::default(),
            next: None,
            is_out_of_range: false,
            log_start: 0,
        }
    }

    fn seek(&mut self, offset: i64) {
        self.offset = offset;
        self.chunk.records = Bytes::new();
        self.next = None;
        self.is_out_of_range = false;
    }

    /// Returns the base offset of the next batch.
    fn peek(&mut self) -> Result<Option<i64>> {
        let mut failing_since = None;
        while self.next.is_none() && self.offset < self.end && !self.is_out_of_range {
            let taken = self.chunk.take_batch();
            let taken = taken.map_err(|error| self.remote.fatal(format_args!("{}: {error}", self.partition)))?;
            if let Some((bytes, is_aborted)) = taken {
                self.offset = view(&bytes).next_offset();
                if view(&bytes).base_offset() < self.end {
                    self.next = Some((bytes, is_aborted));
                }
                continue;
            }

            let Err(error) = self.fetch() else { continue };
            let since = *failing_since.get_or_insert_with(Instant::now);
            match error {
                Error::Transient(message) if since.elapsed() < FAILURE_DURATION_MAX => warn_if_lasting(since, &message),
                error => return Err(error),
            }
            self.remote.pause(RETRY_AFTER);
        }
        Ok(self.next.as_ref().map(|(batch, _)| view(batch).base_offset()))
    }

    fn take(&mut self) -> Result<Option<Batch>> {
        self.peek()?;
        Ok(self.next.take())
    }

    fn fetch(&mut self) -> Result<()> {
        let entries = vec![(self.partition.clone(), self.offset)];
        let mut results =
            self.remote.scatter(entries, SizeLimit::NONE, |it| log_copy::fetch(it, OPTIONS), log_copy::decode_fetch);
        let result = results.pop().expect("one result per partition");
        if self.is_following
            && let Ok(chunk) = &result
        {
            self.end = chunk.last_stable;
        }

        match result {
            Ok(chunk) if !chunk.records.is_empty() => self.chunk = chunk,
            Ok(chunk) if chunk.last_stable < self.end => {
                return Err(self
                    .remote
                    .transient(format_args!("{} is not readable at {}", self.partition, self.offset)));
            }
            // The rest is a gap.
            Ok(chunk) => {
                self.chunk = chunk;
                self.offset = self.end;
            }
            Err(PartitionError { code: ErrorCode::OFFSET_OUT_OF_RANGE, error }) => {
                self.log_start = self.remote.bounds(std::slice::from_ref(self.partition))?[0].start;
                if self.log_start <= self.offset {
                    return Err(error);
                }
                self.is_out_of_range = true;
            }
            Err(PartitionError { error, .. }) => return Err(error),
        }
        Ok(())
    }
}

fn insert_bounded(keys: &mut HashSet<u64>, key: u64) {
    if keys.len() < UNMATCHED_KEYS_MAX {
        keys.insert(key);
    }
}

/// The comparison of one partition.
#[derive(Default)]
struct Comparison {
    is_compacted: bool,
    /// Records below this offset are deleted.
    from: i64,
    /// Hashes of the keys whose latest record so far has a value and is only in that log.
    unmatched: [HashSet<u64>; 2],
    /// Hashes of the keys whose latest record so far is a transactional tombstone that only the target has. If the source
    /// still has a value, the tombstone was aborted, and its marker was removed before it was copied.
    tombstones: HashSet<u64>,
    hasher: RandomState,
}

/// Calls `visit` with the committed records from offset `from` in offset order, each with the index of its batch.
fn with_records<T>(
    batches: &[Option<Batch>],
    from: i64,
    visit: impl FnOnce(&[(usize, Record<'_>)]) -> T,
) -> std::result::Result<T, String> {
    let unreadable =
        |batch: &RecordBatch<'_>, error| format!("the batch at offset {} is unreadable: {error}", batch.base_offset());
    let mut payloads = Vec::new();
    for (side, batch) in batches.iter().enumerate() {
        let Some((bytes, is_aborted)) = batch else { continue };
        let batch = view(bytes);
        if !is_aborted && !batch.attributes().is_control() {
            let payload = batch.decompressed_payload(DECOMPRESSED_BATCH_BYTES_MAX);
            payloads.push((side, batch, payload.map_err(|error| unreadable(&batch, error))?));
        }
    }

    let mut records = Vec::new();
    for (side, batch, payload) in &payloads {
        for record in batch.records(payload).with_any_offsets() {
            records.push((*side, record.map_err(|error| unreadable(batch, error))?));
        }
    }
    records.retain(|(_, record)| record.offset >= from);
    records.sort_by_key(|(_, record)| record.offset);
    Ok(visit(&records))
}

impl Comparison {
    /// Compares the batches at one base offset.
    fn compare(&mut self, batches: &[Option<Batch>; 2]) -> std::result::Result<(), String> {
        let views = batches.each_ref().map(|it| it.as_ref().map(|(bytes, is_aborted)| (view(bytes), *is_aborted)));
        let offset = views.iter().flatten().next().map_or(0, |(batch, _)| batch.base_offset());
        let difference = match views {
            [Some((a, _)), Some((b, _))] if !(is_same_batch(&a, &b) || (is_abort(&a) && is_abort(&b))) => "differs",
            [Some((batch, a)), Some((_, b))] if a != b && batch.record_count() > 0 => "is aborted in only one log",
            [Some(_), Some(_)] if self.is_matched() && self.tombstones.is_empty() => return Ok(()),
            // Equal batches may hold the successors of unmatched records.
            [Some(_), Some(_)] => "",
            [Some(_), None] => "is missing from the target",
            // The target starts a leader epoch with an empty batch if a gap follows.
            [None, Some((batch, _))] if batch.record_count() == 0 => return Ok(()),
            [None, _] => "is missing from the source",
        };
        if !self.is_compacted {
            return Err(format!("the batch at offset {offset} {difference}"));
        }

        let is_transactional = views[TARGET].is_some_and(|(batch, _)| batch.attributes().is_transactional());
        with_records(batches, self.from, |records| self.compare_records(records, is_transactional))?
    }

    /// Compares the records of a compacted topic's batches. `is_transactional` refers to the target's batch.
    fn compare_records(
        &mut self,
        records: &[(usize, Record<'_>)],
        is_transactional: bool,
    ) -> std::result::Result<(), String> {
        for same_offset in records.chunk_by(|(_, a), (_, b)| a.offset == b.offset) {
            let (side, record) = same_offset[0];
            let key = self.hasher.hash_one(record.key);
            self.tombstones.remove(&key);

            match same_offset.get(1) {
                Some((_, other)) if *other != record => {
                    return Err(format!("the record at offset {} differs", record.offset));
                }
                Some(_) => self.mark_matched(key),
                // Compaction also removes records without a key.
                None if record.key.is_none() => {}
                None if record.value.is_some() => insert_bounded(&mut self.unmatched[side], key),
                None => {
                    self.unmatched[side].remove(&key);
                    if side == TARGET && is_transactional {
                        insert_bounded(&mut self.tombstones, key);
                    }
                }
            }
        }
        Ok(())
    }

    fn mark_matched(&mut self, key: u64) {
        self.unmatched[SOURCE].remove(&key);
        self.unmatched[TARGET].remove(&key);
    }

    /// Takes a batch of a second pass over the source, and finds the values that `tombstones` would delete.
    fn find_deleted_values(&mut self, batch: Batch) -> std::result::Result<(), String> {
        with_records(&[Some(batch)], self.from, |records| {
            for (_, record) in records {
                let key = self.hasher.hash_one(record.key);
                if !self.tombstones.contains(&key) {
                    continue;
                }
                if record.value.is_some() {
                    insert_bounded(&mut self.unmatched[SOURCE], key);
                } else {
                    self.unmatched[SOURCE].remove(&key);
                }
            }
        })
    }

    /// Takes a batch of either log beyond the compared range.
    fn find_successors(&mut self, batch: Batch) -> std::result::Result<(), String> {
        with_records(&[Some(batch)], self.from, |records| {
            for (_, record) in records {
                let key = self.hasher.hash_one(record.key);
                self.mark_matched(key);
            }
        })
    }

    fn is_matched(&self) -> bool {
        self.unmatched.iter().all(HashSet::is_empty)
    }

    fn finish(&self) -> std::result::Result<(), String> {
        match self.unmatched.each_ref().map(HashSet::len) {
            [0, 0] => Ok(()),
            [0, keys] => Err(format!(
                "the target has values for {keys} keys that the source has deleted or aborted, probably because the copy \
                 was interrupted for longer than delete.retention.ms"
            )),
            [keys, _] => Err(format!("the latest values of {keys} keys are missing from the target")),
        }
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::import::prepare;
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;

    /// Returns a batch with one record. An empty value is a tombstone.
    fn batch(offset: i64, key: &str, value: &str) -> Option<Batch> {
        let mut builder = BatchBuilder::new().base_offset(offset).producer(3, 0, 0);
        let value = Some(value.as_bytes()).filter(|value| !value.is_empty());
        builder.append(&NewRecord { timestamp: 1, key: Some(key.as_bytes()), value, headers: &[] });
        Some((builder.build().into(), false))
    }

    fn run(is_compacted: bool, logs: &[[Option<Batch>; 2]]) -> String {
        let mut comparison = Comparison { is_compacted, ..Comparison::default() };
        let result = logs.iter().try_for_each(|batches| comparison.compare(batches)).and_then(|()| comparison.finish());
        result.err().unwrap_or_default()
    }

    #[test]
    fn detects_every_difference() {
        let a = batch(0, "k", "a");
        let b = batch(0, "k", "b");
        let imported =
            a.as_ref().map(|(it, _)| ([&prepare(&view(it), 9, 0), view(it).payload()].concat().into(), false));
        let aborted = a.clone().map(|(bytes, _)| (bytes, true));
        for is_compacted in [false, true] {
            assert_eq!(run(is_compacted, &[[a.clone(), imported.clone()]]), "");
            assert!(run(is_compacted, &[[a.clone(), b.clone()]]).contains("offset 0 differs"));
            assert!(run(is_compacted, &[[a.clone(), None]]).contains("missing from the target"));
            assert_ne!(run(is_compacted, &[[None, a.clone()]]), "");
            assert_ne!(run(is_compacted, &[[aborted.clone(), a.clone()]]), "");
        }
    }

    #[test]
    fn finds_successors_beyond_the_compared_range() {
        let mut comparison = Comparison { is_compacted: true, ..Comparison::default() };
        comparison.compare(&[None, batch(0, "k", "a")]).unwrap();
        comparison.find_successors(batch(1, "other", "b").unwrap()).unwrap();
        comparison.find_successors((batch(2, "k", "aborted").unwrap().0, true)).unwrap();
        assert!(comparison.finish().is_err());
        comparison.find_successors(batch(3, "k", "c").unwrap()).unwrap();
        assert_eq!(comparison.finish(), Ok(()));
    }

    #[test]
    fn detects_an_aborted_tombstone_that_the_target_has_committed() {
        let value = batch(0, "k", "a");
        let mut builder = BatchBuilder::new().base_offset(1).producer(4, 0, 0).transactional(true);
        builder.append(&NewRecord { timestamp: 1, key: Some(b"k"), value: None, headers: &[] });
        let mut comparison = Comparison { is_compacted: true, ..Comparison::default() };
        comparison.compare(&[value.clone(), value.clone()]).unwrap();
        comparison.compare(&[None, Some((builder.build().into(), false))]).unwrap();
        assert_eq!(comparison.finish(), Ok(()), "the source may have removed both meanwhile");
        comparison.find_deleted_values(value.unwrap()).unwrap();
        assert!(comparison.finish().is_err());
    }

    #[test]
    fn allows_only_the_effects_of_compaction() {
        let old = batch(0, "k", "a");
        let new = batch(1, "k", "b");
        let tombstone = batch(1, "k", "");
        assert_eq!(run(true, &[[None, old.clone()], [new.clone(), new.clone()]]), "");
        assert_eq!(run(true, &[[old.clone(), None], [new.clone(), new]]), "");
        assert_eq!(run(true, &[[None, old.clone()], [None, tombstone]]), "");
        let other = batch(2, "other", "c");
        assert!(run(true, &[[None, old], [other.clone(), other]]).contains("delete.retention.ms"));
    }
}
