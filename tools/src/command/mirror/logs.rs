//! Blocking reads and imports outside the copying threads.

use std::ops::Range;

use corelog_client::log_copy::{self, Chunk, FetchOptions, Partition};
use corelog_wire::api::describe_producers::ProducerState;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::mirror::Fork;
use corelog_wire::record_batch::import::{ImportHeader, is_same_batch};
use corelog_wire::record_batch::{
    ControlType, RecordBatch, batches, end_transaction_marker, set_base_offset, set_leader_epoch,
};

use super::remote::{Error, PartitionError, Remote, Result, SizeLimit};
use super::topics::Pair;

/// How far before an open transaction the search for a recent marker starts.
const MARKER_SEARCH_OFFSETS: i64 = 10_000;
/// The bytes that this search fetches at a time.
const MARKER_SEARCH_BYTES: i32 = 1 << 20;

/// Returns the Unix time in milliseconds.
pub(super) fn now_ms() -> i64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}

/// The committed end of a read-only partition, as a leader with the mirror epoch has reported it.
#[derive(Clone, Debug)]
pub(super) struct LogEnd {
    pub(super) partition: Partition,
    epoch: u32,
    pub(super) start: i64,
    pub(super) end: i64,
    /// The open transactions, oldest first.
    open: Vec<ProducerState>,
}

impl LogEnd {
    pub(super) fn fork(&self) -> Fork {
        let stable = self.open.first().map_or(self.end, |oldest| oldest.current_txn_start_offset);
        Fork { end: self.end, open: self.open.len() as u32, stable }
    }
}

/// Sends imports, and returns the offsets of each log.
pub(super) fn import(target: &mut Remote, entries: Vec<(Partition, Vec<u8>)>) -> Vec<Result<Range<i64>>> {
    let results = target.scatter(entries, SizeLimit::NONE, log_copy::import, log_copy::decode_import);
    let classify = |PartitionError { code, error }| match code {
        // The leader has another mirror epoch, so one side has yet to learn of a change.
        ErrorCode::POLICY_VIOLATION => Error::Transient(error.to_string()),
        _ => error,
    };
    results.into_iter().map(|result| result.map_err(classify)).collect()
}

/// Reads the ends of partitions, each given with its mirror epoch.
pub(super) fn read_ends(target: &mut Remote, partitions: &[(Partition, u32)]) -> Vec<Result<LogEnd>> {
    let probes = || partitions.iter().map(|(it, epoch)| (it.clone(), ImportHeader::probe(*epoch).to_bytes())).collect();
    let before = import(target, probes());
    let entries = partitions.iter().map(|(partition, _)| (partition.clone(), ())).collect();
    let open =
        target.scatter(entries, SizeLimit::NONE, log_copy::describe_producers, log_copy::decode_open_transactions);
    let after = import(target, probes());

    let results = partitions.iter().cloned().zip(open).zip(before.into_iter().zip(after));
    let ends = results.map(|(((partition, epoch), open), (before, after))| {
        let offsets = before?;
        let open = open.map_err(|failure| failure.error)?;
        if after?.end != offsets.end {
            return Err(target.transient(format_args!("the offsets of {partition} are changing")));
        }
        Ok(LogEnd { partition, epoch, start: offsets.start, end: offsets.end, open })
    });
    ends.collect()
}

/// Aborts the open transactions. The markers have fixed offsets, so a repetition changes nothing.
pub(super) fn abort_transactions(target: &mut Remote, logs: &[LogEnd]) -> Result<()> {
    let mut entries = Vec::new();
    for log in logs.iter().filter(|log| !log.open.is_empty()) {
        let mut records = ImportHeader { epoch: log.epoch, from: log.end, log_start: 0 }.to_bytes();
        for (offset, open) in (log.end..).zip(&log.open) {
            let epoch = i16::try_from(open.producer_epoch).unwrap_or(-1);
            let coordinator_epoch = open.coordinator_epoch.max(0);
            let mut marker =
                end_transaction_marker(ControlType::Abort, open.producer_id, epoch, coordinator_epoch, now_ms());
            set_base_offset(&mut marker, offset);
            set_leader_epoch(&mut marker, target.leader_epoch(&log.partition));
            records.extend(marker);
        }
        entries.push((log.partition.clone(), records));
    }
    import(target, entries).into_iter().try_for_each(|result| result.map(drop))
}

/// Fails if compaction in the source may have removed the marker of a transaction that is open in the copy, which has the
/// offsets `copied`. The producer's next marker would then decide it, and could commit aborted records.
///
/// A marker is removed `delete.retention.ms` after all batches of its transaction. Clients choose the timestamps of those,
/// so the age of the missing marker is bounded by that of a copied one, which a broker wrote earlier.
pub(super) fn check_no_marker_missed(
    source: &mut Remote,
    target: &mut Remote,
    pair: &Pair,
    copied: &Range<i64>,
) -> Result<()> {
    let Some(retention_ms) = pair.tombstone_retention_ms else { return Ok(()) };
    let entries = vec![(pair.target.clone(), ())];
    let mut open =
        target.scatter(entries, SizeLimit::NONE, log_copy::describe_producers, log_copy::decode_open_transactions);
    let open = open.remove(0).map_err(|failure| failure.error)?;

    // A transaction that still has its first batch also has its marker.
    let starts: Vec<_> = open.iter().map(|it| (pair.source.clone(), it.current_txn_start_offset)).collect();
    let chunks = fetch_each(source, &starts, 1)?;
    let compacted = starts.iter().zip(chunks).find(|((_, start), chunk)| {
        chunk.as_ref().and_then(first_batch).is_none_or(|batch| batch.base_offset() > *start)
    });
    let Some((&(_, start), _)) = compacted else { return Ok(()) };

    let searched = (start - MARKER_SEARCH_OFFSETS).max(copied.start)..copied.end;
    if has_marker_after(target, &pair.target, searched, now_ms().saturating_sub(retention_ms))? {
        return Ok(());
    }
    Err(source.fatal(format_args!(
        "{} may have lost the end of the transaction at offset {start} to compaction before it was copied; \
         delete the topic from the target to copy it anew",
        pair.source
    )))
}

/// Returns whether a transaction marker at one of `offsets` was written after the Unix time `time_ms`.
fn has_marker_after(remote: &mut Remote, partition: &Partition, mut offsets: Range<i64>, time_ms: i64) -> Result<bool> {
    while !offsets.is_empty() {
        let chunk = fetch(remote, partition, offsets.start, MARKER_SEARCH_BYTES)?;
        let Some(chunk) = chunk.filter(|chunk| first_batch(chunk).is_some()) else {
            return Err(remote.transient(format_args!("the offsets of {partition} are changing")));
        };

        for batch in batches(&chunk.records).map_while(std::result::Result::ok) {
            if batch.attributes().is_control() && batch.max_timestamp() > time_ms && batch.base_offset() < offsets.end {
                return Ok(true);
            }
            offsets.start = batch.next_offset();
        }
    }
    Ok(false)
}

/// Fetches at least one batch from `offset` on, if there is any. Returns `None` if the offset is out of range.
pub(super) fn fetch(remote: &mut Remote, partition: &Partition, offset: i64, max_bytes: i32) -> Result<Option<Chunk>> {
    Ok(fetch_each(remote, &[(partition.clone(), offset)], max_bytes)?.remove(0))
}

/// Runs a [`fetch`] for each partition and offset, concurrently.
pub(super) fn fetch_each(
    remote: &mut Remote,
    offsets: &[(Partition, i64)],
    max_bytes: i32,
) -> Result<Vec<Option<Chunk>>> {
    let options = FetchOptions { max_bytes, max_wait_ms: 0, read_committed: false };
    // Only the first partition of a request is sure to get a batch.
    let one_each = SizeLimit { entry_bytes: |_| 1, bytes_max: 1 };
    let results = remote.scatter(offsets.to_vec(), one_each, |it| log_copy::fetch(it, options), log_copy::decode_fetch);

    let chunks = offsets.iter().zip(results).map(|((partition, offset), result)| match result {
        Ok(chunk) if chunk.records.is_empty() && *offset < chunk.high_watermark => {
            Err(remote.transient(format_args!("{partition} is not readable at {offset}")))
        }
        Ok(chunk) => Ok(Some(chunk)),
        Err(PartitionError { code: ErrorCode::OFFSET_OUT_OF_RANGE, .. }) => Ok(None),
        Err(PartitionError { error, .. }) => Err(error),
    });
    chunks.collect()
}

pub(super) fn first_batch(chunk: &Chunk) -> Option<RecordBatch<'_>> {
    batches(&chunk.records).next()?.ok()
}

/// Returns whether `partition` has another batch at `offset` than `chunk`, which the other cluster returned for that offset.
pub(super) fn contradicts(remote: &mut Remote, partition: &Partition, offset: i64, chunk: &Chunk) -> Result<bool> {
    let own = fetch(remote, partition, offset, 1)?.unwrap_or_default();
    let (Some(a), Some(b)) = (first_batch(&own), first_batch(chunk)) else { return Ok(false) };

    // Each cluster compacts on its own, and writes its own markers after a fork.
    let is_original = |batch: &RecordBatch<'_>| {
        batch.base_offset() <= offset
            && i64::from(batch.record_count()) == batch.next_offset() - batch.base_offset()
            && !batch.attributes().has_delete_horizon()
    };
    let are_markers = a.attributes().is_control() && b.attributes().is_control();
    Ok(is_original(&a) && is_original(&b) && !are_markers && !is_same_batch(&a, &b))
}
