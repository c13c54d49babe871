//! Scans and verifies segment data for a fetch or timestamp lookup.
//!
//! Returned batches are complete and have valid offsets, leader epoch and checksum. If an index entry proves wrong, the
//! scan restarts at the beginning of the segment. Corruption is reported with its file and position.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::FoundOffset;
use crate::log::partition_log::PartitionLog;
use crate::read::timestamps::{DECOMPRESSED_BYTES_MAX, later};
use crate::read::{Job, Purpose, Stage, on_disk_len, read_len};

/// The result of scanning one buffer. `Batches` holds the data, its end position and the next offset.
pub(super) enum Next {
    At { position: u64, len: u64, expected: Option<Offset> },
    Restart,
    Batches(Bytes, usize, Offset),
    Found(FoundOffset),
    Exhausted,
    Corrupt(String),
}

/// Scans `data`, which starts at the block containing the job's position. A max-timestamp lookup accumulates its result
/// in `job`.
pub(super) fn advance(p: &PartitionLog, job: &mut Job, data: &Bytes, block: usize) -> Next {
    let Stage::Data { position, len: requested, mut trusted } = job.stage else {
        unreachable!("the caller handles the other stages")
    };
    let end = on_disk_len(p, job.segment);
    let skip = (position % block as u64) as usize;
    let readable = ((end - position.min(end)) as usize).min(data.len().saturating_sub(skip));
    let bytes = &data[skip.min(data.len())..][..readable];
    let mut at = 0_usize;
    let mut expected = job.expected.or((position == 0).then_some(job.segment));
    let mut selected: Option<(usize, usize, Offset)> = None;
    // Buffer position of the last skipped batch.
    let mut last_skipped: Option<usize> = None;
    loop {
        let left = &bytes[at..];
        if position + at as u64 >= end {
            break;
        }
        let batch = match RecordBatch::split_from(left) {
            Ok((batch, _)) => batch,
            Err(MalformedBatch::Incomplete(needed))
                if position + (at + needed) as u64 <= end && needed <= p.config.stored_batch_bytes_max() =>
            {
                if selected.is_some() {
                    break;
                }
                if at == 0 && left.len() >= needed {
                    return Next::Corrupt(corruption_message(p, job.segment, position, "invalid length"));
                }
                // Read again from the start of this batch, enough to hold all of it.
                let len = (needed as u64).max(read_len(&job.purpose, block));
                if at == 0 && requested >= len {
                    // That much was already requested, so the file is truncated.
                    return match trusted {
                        true => Next::Corrupt(corruption_message(p, job.segment, position, "unexpected end of file")),
                        false => Next::Restart,
                    };
                }
                return Next::At { position: position + at as u64, len, expected };
            }
            // Return the intact prefix. The next fetch reports the corruption.
            Err(_) if selected.is_some() => break,
            Err(_) if !trusted => return Next::Restart,
            Err(error) => {
                return Next::Corrupt(corruption_message(p, job.segment, position + at as u64, &format!("{error}")));
            }
        };
        let wanted = match job.purpose {
            Purpose::Fetch { from, .. } => Offset(batch.last_offset()) >= from,
            Purpose::Time { at_ms } => batch.max_timestamp() >= at_ms && Offset(batch.last_offset()) >= p.log_start,
            Purpose::MaxTimestamp { from, best } => {
                let is_later = best.is_none_or(|best| best.timestamp_ms < batch.max_timestamp());
                is_later && Offset(batch.last_offset()) >= from
            }
        };
        if contradicts_index(job, &batch, position + at as u64, expected) {
            return Next::Restart;
        }
        // The batch matches the offset entry, so later errors are the segment's and not the index's. This does not
        // validate a time entry.
        trusted |=
            at == 0 && position > 0 && job.offset_hint == Some(Offset(batch.last_offset())) && job.time_hint.is_none();
        // Skipped batches need no checksum verification unless the search relies on their timestamps.
        let needs_crc = wanted || !matches!(job.purpose, Purpose::Fetch { .. });
        if let Err(reason) = check_batch(p, job.segment, &batch, expected, needs_crc) {
            return match (trusted, selected) {
                (_, Some(_)) => break,
                (false, None) => Next::Restart,
                (true, None) => {
                    Next::Corrupt(corruption_message(p, job.segment, position + at as u64, &format!("{reason}")))
                }
            };
        }
        if Offset(batch.last_offset()) >= job.end {
            if !matches!(job.purpose, Purpose::Fetch { .. }) {
                return Next::Exhausted;
            }
            selected = selected.or(Some((at, at, Offset(batch.base_offset()))));
            break;
        }
        expected = Some(Offset(batch.next_offset()));
        match job.purpose {
            Purpose::Fetch { from, max_bytes, min_one_batch } if wanted => {
                let last_skipped = last_skipped.filter(|_| selected.is_none() && Offset(batch.base_offset()) > from);
                if let Some(before) = last_skipped.filter(|&before| !is_intact(&bytes[before..])) {
                    // The corrupt batch may have contained the requested offset.
                    let position = position + before as u64;
                    return Next::Corrupt(corruption_message(p, job.segment, position, "checksum mismatch"));
                }
                let start = selected.map_or(at, |(start, ..)| start);
                let total = at + batch.size() - start;
                if total > max_bytes && (selected.is_some() || !min_one_batch) {
                    selected = selected.or(Some((at, at, Offset(batch.base_offset()))));
                    break;
                }
                selected = Some((start, at + batch.size(), Offset(batch.next_offset())));
            }
            Purpose::Time { at_ms } if wanted => {
                match record_batch::find_offset_by_timestamp(&batch, at_ms, p.log_start.0, DECOMPRESSED_BYTES_MAX) {
                    Ok(Some((offset, timestamp_ms))) => {
                        let leader_epoch = batch.partition_leader_epoch();
                        return Next::Found(FoundOffset {
                            offset: Offset(offset),
                            timestamp_ms,
                            leader_epoch: LeaderEpoch(leader_epoch),
                        });
                    }
                    Ok(_) => {}
                    Err(error) => {
                        return Next::Corrupt(corruption_message(
                            p,
                            job.segment,
                            position + at as u64,
                            &format!("{error}"),
                        ));
                    }
                }
            }
            Purpose::MaxTimestamp { from, best } if wanted => {
                match record_batch::find_max_timestamp(&batch, from.0, DECOMPRESSED_BYTES_MAX) {
                    Ok(found) => {
                        let leader_epoch = batch.partition_leader_epoch();
                        let found = found.map(|(offset, timestamp_ms)| FoundOffset {
                            offset: Offset(offset),
                            timestamp_ms,
                            leader_epoch: LeaderEpoch(leader_epoch),
                        });
                        job.purpose = Purpose::MaxTimestamp { from, best: later(best, found) };
                    }
                    Err(error) => {
                        return Next::Corrupt(corruption_message(
                            p,
                            job.segment,
                            position + at as u64,
                            &format!("{error}"),
                        ));
                    }
                }
            }
            _ => last_skipped = Some(at),
        }
        at += batch.size();
    }
    match selected {
        Some((start, stop, next_offset)) => {
            let piece = data.slice(skip + start..skip + stop);
            Next::Batches(piece, position as usize + stop, next_offset)
        }
        None if position + at as u64 >= end => Next::Exhausted,
        None => Next::At { position: position + at as u64, len: read_len(&job.purpose, block), expected },
    }
}

fn is_intact(bytes: &[u8]) -> bool {
    RecordBatch::split_from(bytes).is_ok_and(|(batch, _)| batch.has_valid_crc())
}

/// Returns whether `batch` contradicts the index entries that positioned the scan, which could then miss its target.
fn contradicts_index(job: &Job, batch: &RecordBatch<'_>, position: u64, expected: Option<Offset>) -> bool {
    let (base, last) = (Offset(batch.base_offset()), Offset(batch.last_offset()));
    let is_indexed_start = position > 0 && expected.is_none();
    if is_indexed_start && job.offset_hint.is_some_and(|offset| offset != last) {
        return true;
    }
    match job.purpose {
        Purpose::Fetch { from, .. } | Purpose::MaxTimestamp { from, .. } => is_indexed_start && base > from,
        Purpose::Time { .. } => job.time_hint.is_some_and(|(offset, timestamp_ms)| {
            let is_open = expected.is_none_or(|expected| expected <= offset);
            // An emptied batch retains the timestamp of its removed records.
            let largest_ms = if batch.record_count() == 0 { -1 } else { batch.max_timestamp() };
            let fits =
                if last < offset { largest_ms <= timestamp_ms } else { last == offset && largest_ms == timestamp_ms };
            is_open && !fits
        }),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidBatch {
    #[error("unexpected offsets {0} to {1}")]
    Offsets(Offset, Offset),
    #[error("unexpected leader epoch {0} at offset {1}")]
    LeaderEpoch(LeaderEpoch, Offset),
    #[error("checksum mismatch")]
    Checksum,
}

/// Checks a stored batch's offsets and leader epoch, and its checksum if `needs_crc`.
pub(crate) fn check_batch(
    p: &PartitionLog,
    segment: Offset,
    batch: &RecordBatch<'_>,
    expected: Option<Offset>,
    needs_crc: bool,
) -> Result<(), InvalidBatch> {
    let base = Offset(batch.base_offset());
    let segment = &p.segments[p.segment_of(segment)];
    let inside = base >= segment.base_offset
        && Offset(batch.next_offset()) <= segment.next_offset
        && batch.last_offset_delta() >= 0;
    // The checksum does not cover the base offset, so compare it with the preceding batch.
    if !inside || !expected.is_none_or(|expected| segment.can_follow(expected, base)) {
        return Err(InvalidBatch::Offsets(base, Offset(batch.last_offset())));
    }
    let epoch = LeaderEpoch(batch.partition_leader_epoch());
    if base >= p.log_start && p.epochs.epoch_at(base).is_some_and(|known| known != epoch) {
        return Err(InvalidBatch::LeaderEpoch(epoch, base));
    }
    if needs_crc && !batch.has_valid_crc() {
        return Err(InvalidBatch::Checksum);
    }
    Ok(())
}

fn corruption_message(p: &PartitionLog, segment: Offset, position: u64, reason: &str) -> String {
    let path = p.segment_path(segment);
    format!("{path} is corrupt: batch at byte {position}: {reason}")
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use corelog_base::config::TopicConfig;
    use corelog_wire::ids::TopicId;
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;
    use crate::checkpoint::{PartitionCheckpoint, SealedSegment};
    use crate::{PartitionId, ReadId};

    const BLOCK: usize = 4_096;

    /// A partition with one sealed segment, and the bytes of that segment: batches of these value lengths.
    pub(in crate::read) fn sealed(lengths: &[usize]) -> (PartitionLog, Vec<u8>) {
        let mut bytes = Vec::new();
        for (offset, len) in (0..).zip(lengths) {
            let mut builder = BatchBuilder::new();
            builder.append(&NewRecord { timestamp: 1_000 + offset, value: Some(&vec![7; *len]), ..Default::default() });
            let mut batch = builder.build();
            // The base offset is not covered by the checksum.
            batch[..8].copy_from_slice(&offset.to_be_bytes());
            bytes.extend_from_slice(&batch);
        }
        let end = lengths.len() as i64;
        let saved = PartitionCheckpoint {
            topic_id: [1; 16],
            topic: String::from("orders"),
            index: 0,
            log_start: Offset(0),
            has_dir: true,
            flushed_segment: Offset(end),
            flushed_position: 0,
            flushed_offset: Offset(end),
            flushed_offset_position: 0,
            first_timestamp_ms: -1,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset::NONE,
            created_ms: 0,
            sealed: vec![SealedSegment {
                base_offset: Offset(0),
                next_offset: Offset(end),
                len: bytes.len() as u64,
                max_timestamp_ms: 999 + end,
                offset_of_max_timestamp: Offset(end - 1),
                created_ms: 0,
                first_timestamp_ms: 1_000,
                cleaned: 0,
                has_gaps: false,
            }],
            epochs: Vec::new(),
            producers: Vec::new(),
            cleanings: 0,
            first_dirty: Offset(0),
            has_gaps: false,
            assigned_at: 0,
            high_watermark_hint: Offset(0),
            transactions: Default::default(),
        };
        let id = TopicId(saved.topic_id);
        let mut partition =
            PartitionLog::new(PartitionId(0), id, saved.topic.clone(), 0, BLOCK, TopicConfig::default());
        saved.restore(&mut partition);
        (partition, bytes)
    }

    fn job(p: &PartitionLog, purpose: Purpose, stage: Stage) -> Job {
        Job { stage, ..Job::new(ReadId(1), p, purpose, p.log_end, Offset(0)) }
    }

    /// Runs a job on a file with these bytes to its end.
    fn run(p: &PartitionLog, purpose: Purpose, start: (u64, bool), file: &[u8]) -> Next {
        run_job(p, job(p, purpose, Stage::Index), start, file)
    }

    fn run_job(p: &PartitionLog, mut job: Job, (position, trusted): (u64, bool), file: &[u8]) -> Next {
        let purpose = job.purpose;
        job.stage = Stage::Data { position, len: read_len(&purpose, BLOCK), trusted };
        for _ in 0..20 {
            let Stage::Data { position, len, .. } = job.stage else { panic!("there is no index stage here") };
            let block = BLOCK as u64;
            let from = position - position % block;
            let to = (position + len).min(on_disk_len(p, Offset(0))).next_multiple_of(block);
            let cut = |at: u64| (at as usize).min(file.len());
            let data = Bytes::copy_from_slice(&file[cut(from)..cut(to)]);
            match advance(p, &mut job, &data, BLOCK) {
                Next::At { position, len, expected } => {
                    job.stage = Stage::Data { position, len, trusted: true };
                    job.expected = expected;
                }
                Next::Restart => {
                    assert!(!trusted, "a trusted scan does not restart");
                    (job.expected, job.time_hint) = (None, None);
                    job.stage = Stage::Data { position: 0, len: read_len(&purpose, BLOCK), trusted: true };
                }
                end => return end,
            }
        }
        panic!("the read does not terminate on a file of {} bytes", file.len());
    }

    /// For any truncation point, complete batches are returned and the rest yields an error naming the file.
    #[test]
    fn truncated_file_yields_prefix_or_error() {
        // The second batch is larger than the first read.
        let lengths = [100, 150_000, 300];
        let (p, bytes) = sealed(&lengths);
        let mut ends = vec![0];
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            rest = RecordBatch::split_from(rest).unwrap().1;
            ends.push(bytes.len() - rest.len());
        }
        let cuts = (0..bytes.len()).step_by(1_021).chain(ends.clone()).chain([bytes.len() - 1]);
        for cut in cuts {
            let file = &bytes[..cut];
            for (batch, from) in (0..).zip(0..lengths.len() as i64) {
                let purpose = Purpose::Fetch { from: Offset(from), max_bytes: 1, min_one_batch: true };
                // Start at the beginning, at the batch, and at a wrong index position.
                for start in [(0, true), (ends[batch] as u64, true), (ends[batch] as u64, false), (37, false)] {
                    let whole = ends[batch + 1] <= cut;
                    match run(&p, purpose, start, file) {
                        Next::Batches(found, ..) => {
                            assert!(whole && found == bytes[ends[batch]..ends[batch + 1]], "batch {batch}, cut {cut}");
                        }
                        Next::Corrupt(message) => {
                            assert!(!whole, "batch {batch}, cut {cut}: {message}");
                            assert!(message.contains("topics/orders-0/00000000000000000000.log"), "{message}");
                        }
                        _ => panic!("batch {batch}, cut {cut}: neither records nor an error"),
                    }
                }
            }
            match run(&p, Purpose::Time { at_ms: 1_002 }, (0, true), file) {
                Next::Found(found) => assert!(cut == bytes.len() && found.offset == Offset(2), "cut {cut}: {found:?}"),
                Next::Corrupt(_) => assert!(cut < bytes.len()),
                _ => panic!("cut {cut}: neither an offset nor an error"),
            }
        }
    }

    /// Searches a segment of three one-record batches, starting at batch `at`.
    fn found_from(at: usize, purpose: Purpose, time_hint: Option<(i64, i64)>) -> Next {
        let (p, bytes) = sealed(&[100, 100, 100]);
        let mut job = job(&p, purpose, Stage::Index);
        job.time_hint = time_hint.map(|(offset, timestamp_ms)| (Offset(offset), timestamp_ms));
        run_job(&p, job, ((at * bytes.len() / 3) as u64, false), &bytes)
    }

    #[test]
    fn stops_at_the_upper_bound() {
        let (p, bytes) = sealed(&[100; 4]);
        let below_2 =
            |purpose| run_job(&p, Job { end: Offset(2), ..job(&p, purpose, Stage::Index) }, (0, true), &bytes);
        let fetched = below_2(Purpose::Fetch { from: Offset(0), max_bytes: 1 << 20, min_one_batch: true });
        assert!(matches!(fetched, Next::Batches(found, _, Offset(2)) if found == bytes[..bytes.len() / 2]));
        assert!(matches!(below_2(Purpose::Time { at_ms: 1_001 }), Next::Found(found) if found.offset == Offset(1)));
        assert!(matches!(below_2(Purpose::Time { at_ms: 1_002 }), Next::Exhausted));
    }

    #[test]
    fn ignores_overshooting_index_entry() {
        for (from, at) in (0..3).flat_map(|from| (0..3).map(move |at| (from, at))) {
            let purpose = Purpose::Fetch { from: Offset(from), max_bytes: 1, min_one_batch: true };
            match found_from(at, purpose, None) {
                Next::Batches(bytes, _, next) => {
                    assert_eq!(
                        (RecordBatch::split_from(&bytes).unwrap().0.base_offset(), next),
                        (from, Offset(from + 1))
                    );
                }
                _ => panic!("offset {from} from batch {at}"),
            }
        }
        // Batch n has the timestamp 1,000 + n. Whatever a time entry claims, the first record that is late enough is found.
        for (at_ms, at) in (1_000..1_003).flat_map(|at_ms| (0..3).map(move |at| (at_ms, at))) {
            for time_hint in (0..3).flat_map(|offset| (998..1_003).map(move |ms| (offset, ms))).filter(|c| c.1 < at_ms)
            {
                match found_from(at, Purpose::Time { at_ms }, Some(time_hint)) {
                    Next::Found(found) => {
                        assert_eq!(found.offset, Offset(at_ms - 1_000), "{time_hint:?} from batch {at}")
                    }
                    _ => panic!("time {at_ms} from batch {at}, {time_hint:?}"),
                }
            }
        }
    }

    #[test]
    fn emptied_batch_does_not_invalidate_time_entry() {
        let (p, bytes) = sealed(&[100, 100, 100]);
        let mut newest = BatchBuilder::new();
        newest.append(&NewRecord { timestamp: 9_000, ..Default::default() });
        let newest = newest.build();
        let emptied = record_batch::without_records(&RecordBatch::split_from(&newest).unwrap().0);
        let rest = record_batch::batches(&bytes).skip(1).flat_map(|batch| batch.unwrap().as_bytes().to_vec());
        let mut file: Vec<u8> = emptied.into_iter().chain(rest).collect();
        file.resize(bytes.len(), 0);
        // The index leads to the first batch; the largest timestamp up to the second one is 1,001.
        let mut job = job(&p, Purpose::Time { at_ms: 1_002 }, Stage::Index);
        job.time_hint = Some((Offset(1), 1_001));
        job.stage = Stage::Data { position: 0, len: 1 << 16, trusted: false };
        let Next::Found(found) = advance(&p, &mut job, &Bytes::from(file), BLOCK) else { panic!("expected an offset") };
        assert_eq!(found.offset, Offset(2));
    }

    /// The checksum does not cover the base offset.
    #[test]
    fn detects_corrupt_base_offset() {
        let (p, bytes) = sealed(&[100; 40]);
        let batch = bytes.len() / 40;
        for (corrupted, bit) in (0..40).flat_map(|corrupted| (0..7).map(move |bit| (corrupted, bit))) {
            let mut file = bytes.clone();
            file[corrupted * batch + 7] ^= 1 << bit;
            for (from, indexed) in
                [(corrupted, 0), (corrupted, corrupted), (corrupted.saturating_sub(3), corrupted.saturating_sub(3))]
            {
                let purpose = Purpose::Fetch { from: Offset(from as i64), max_bytes: 10 * batch, min_one_batch: true };
                let mut job = job(&p, purpose, Stage::Index);
                job.offset_hint = Some(Offset(indexed as i64));
                match run_job(&p, job, ((indexed * batch) as u64, indexed == 0), &file) {
                    Next::Batches(found, _, next) => {
                        assert!(
                            from < corrupted && next == Offset(corrupted as i64),
                            "{corrupted} bit {bit} from {from}: up to {next}"
                        );
                        assert_eq!(found, bytes[from * batch..corrupted * batch]);
                    }
                    Next::Corrupt(_) => assert!(from == corrupted, "{corrupted} bit {bit} from {from}"),
                    _ => panic!("{corrupted} bit {bit} from {from}: neither records nor an error"),
                }
            }
        }
    }

    #[test]
    fn returns_intact_prefix_and_keeps_valid_index() {
        let (p, bytes) = sealed(&[100; 4]);
        let batch = bytes.len() / 4;
        let purpose = |from| Purpose::Fetch { from, max_bytes: 1 << 20, min_one_batch: true };
        // Corrupt the magic byte, then a record.
        for (place, bits) in [(2 * batch + 16, 0xff), (3 * batch - 1, 1)] {
            let mut file = bytes.clone();
            file[place] ^= bits;
            let Next::Batches(found, _, Offset(2)) = run(&p, purpose(Offset(0)), (0, true), &file) else {
                panic!("two are intact")
            };
            assert_eq!(found, bytes[..2 * batch]);
        }
        let mut file = bytes.clone();
        file[3 * batch - 1] ^= 1;
        let mut job =
            job(&p, purpose(Offset(2)), Stage::Data { position: 2 * batch as u64, len: 1 << 16, trusted: false });
        job.offset_hint = Some(Offset(2));
        let found = advance(&p, &mut job, &Bytes::from(file), BLOCK);
        assert!(matches!(found, Next::Corrupt(_)), "a valid index entry must not restart the scan");
    }

    #[test]
    fn corrupt_batch_is_not_mistaken_for_gap() {
        let (mut p, mut bytes) = sealed(&[100; 4]);
        p.segments[0].cleaned = 1;
        let batch = bytes.len() / 4;
        // Leave a gap at offset 2.
        bytes[2 * batch..2 * batch + 8].copy_from_slice(&3_i64.to_be_bytes());
        let purpose = Purpose::Fetch { from: Offset(2), max_bytes: 1, min_one_batch: true };
        let Next::Batches(found, ..) = run(&p, purpose, (0, true), &bytes) else { panic!("a gap is not corruption") };
        assert_eq!(found, bytes[2 * batch..3 * batch]);
        // If the preceding batch is corrupt, it may have contained that offset.
        bytes[2 * batch - 1] ^= 1;
        let Next::Corrupt(message) = run(&p, purpose, (0, true), &bytes) else { panic!("it may have held offset 2") };
        assert!(message.contains(&format!("at byte {batch}:")), "{message}");
        // Other offsets remain readable.
        let purpose = Purpose::Fetch { from: Offset(3), max_bytes: 1, min_one_batch: true };
        assert!(matches!(run(&p, purpose, (0, true), &bytes), Next::Batches(..)));
    }
}
