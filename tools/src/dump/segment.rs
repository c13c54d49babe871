//! Dumps log segments (`.log`): consecutive Kafka record batches.
//!
//! Verifies each batch's length, CRC, offset continuity and leader epoch order. The [`Extent`] determines how much of
//! the file must be valid: all of a sealed segment, but the active segment only up to the checkpointed position, since
//! the journal holds the rest. A segment with a backlog is read only up to the start of that backlog.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_wire::record_batch::{
    ControlRecord, ControlType, HEADER_LEN, MalformedBatch, NO_PRODUCER_ID, RecordBatch, TimestampType,
};
use corelog_wire::schedule::CHECKPOINT_TYPE;

use super::extent::{Extent, base_offset, extent_of};
use super::{DumpError, Options, Report};

/// Maximum decompressed size of one batch.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// Minimum write-back block size.
const BLOCK_BYTES_MIN: u64 = 512;
/// Read size when scanning for trailing zeros.
const CHUNK_BYTES: usize = 1 << 20;

/// Reads the batch at `position` into `buffer`. The inner error means that the batch is malformed.
pub(super) fn read_batch(
    file: &File,
    len: u64,
    position: u64,
    buffer: &mut Vec<u8>,
) -> Result<Result<(), MalformedBatch>, DumpError> {
    let remaining = usize::try_from(len - position).unwrap_or(usize::MAX);
    buffer.resize(remaining.min(HEADER_LEN), 0);
    file.read_exact_at(buffer, position).map_err(DumpError::Unreadable)?;

    let size = match RecordBatch::split_from(buffer) {
        Ok(_) => return Ok(Ok(())),
        Err(MalformedBatch::Incomplete(size)) if size <= remaining && size > buffer.len() => size,
        Err(error) => return Ok(Err(error)),
    };

    buffer.resize(size, 0);
    file.read_exact_at(buffer, position).map_err(DumpError::Unreadable)?;
    Ok(RecordBatch::split_from(buffer).map(|_| ()))
}

/// The state of a pass over a segment, after the batches before byte `position`.
struct Scan {
    position: u64,
    next_offset: Option<i64>,
    first_offset: Option<i64>,
    leader_epoch: i32,
    /// Whether compaction may have left offset gaps.
    may_have_gaps: bool,
    batches: u64,
    records: u64,
}

impl Scan {
    fn advance(&mut self, batch: &RecordBatch<'_>) {
        self.first_offset.get_or_insert(batch.base_offset());
        self.next_offset = Some(batch.next_offset());
        self.leader_epoch = batch.partition_leader_epoch();
        self.batches += 1;
        self.records += u64::try_from(batch.record_count()).unwrap_or(0);
        self.position += batch.size() as u64;
    }
}

pub(super) fn dump(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    let extent = extent_of(path, len, base_offset(path));
    report.line(format_args!("  {}", extent.explain()))?;
    let next_offset = base_offset(path).map(|base| base.0);
    if next_offset.is_none() {
        report.line(format_args!("  no base offset in the file name; the first offset is not checked"))?;
    }

    let may_have_gaps = extent.may_have_gaps();
    let mut scan =
        Scan { position: 0, next_offset, first_offset: None, leader_epoch: -1, may_have_gaps, batches: 0, records: 0 };
    let mut buffer = Vec::new();
    let readable = extent.readable_len(len);
    while scan.position < readable {
        if let Err(error) = read_batch(file, readable, scan.position, &mut buffer)? {
            let size = if let MalformedBatch::Incomplete(size) = error { size } else { HEADER_LEN };
            if let (Extent::Deferred { from, to, .. }, MalformedBatch::Incomplete(_)) = (extent, &error)
                && (from + 1..=to).contains(&(scan.position + size as u64))
            {
                report.line(format_args!("  the batch at byte {} continues in the journal", scan.position))?;
                break;
            }
            report_unreadable(file, len, scan.position, size as u64, &extent, &error.to_string(), report)?;
            break;
        }
        let (batch, _) = RecordBatch::split_from(&buffer).expect("the batch was just read");
        let size = batch.size() as u64;

        match find_fault(&batch, &scan) {
            None => {
                show(&batch, scan.position, options, report)?;
                show_records(&batch, scan.position, options, report)?;
            }
            Some(fault) if extent.covers(scan.position) => {
                show(&batch, scan.position, options, report)?;
                report.fault(scan.position, format_args!("{fault}"))?;
            }
            Some(fault) => {
                report_unreadable(file, len, scan.position, size, &extent, &fault, report)?;
                break;
            }
        }

        scan.advance(&batch);
    }

    if let Some(fault) = extent.length_mismatch(len) {
        report.fault(len, format_args!("{fault}"))?;
    }
    match (scan.first_offset, scan.next_offset) {
        (Some(first), Some(next)) => report.line(format_args!(
            "  {} batches, {} records, offsets {first} to {}, {} of {len} bytes",
            scan.batches,
            scan.records,
            next - 1,
            scan.position
        )),
        _ => report.line(format_args!("  no batches, {len} bytes")),
    }
}

/// Validates a complete batch and describes the first problem found.
fn find_fault(batch: &RecordBatch<'_>, scan: &Scan) -> Option<String> {
    if !batch.has_valid_crc() {
        let stored = batch.crc();
        let computed = batch.computed_crc();
        return Some(format!("the CRC is {stored:#010x}, computed {computed:#010x}"));
    }

    // Only compaction leaves gaps.
    if let Some(expected) = scan.next_offset {
        let is_gap = scan.may_have_gaps && expected < batch.base_offset();
        if batch.base_offset() != expected && !is_gap {
            return Some(format!("base offset is {}, expected {expected}", batch.base_offset()));
        }
    }

    if batch.last_offset_delta() < 0 {
        return Some(format!("the last offset delta is {}", batch.last_offset_delta()));
    }
    if batch.record_count() < 0 {
        return Some(format!("the record count is {}", batch.record_count()));
    }
    let epoch = batch.partition_leader_epoch();
    (epoch < scan.leader_epoch).then(|| format!("leader epoch {epoch} follows {}", scan.leader_epoch))
}

/// Classifies an unreadable batch of `size` bytes at `position` as either an unflushed tail or corruption.
fn report_unreadable(
    file: &File,
    len: u64,
    position: u64,
    size: u64,
    extent: &Extent,
    reason: &str,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    if extent.covers(position) {
        return report.fault(position, format_args!("{reason}; the rest of the file is unreadable"));
    }

    let data_end = zeros_from(file, position, len)?;
    if data_end == position {
        return report.line(format_args!("  from byte {position} on: {} reserved bytes, all zero", len - position));
    }

    // A partial write-back ends mid-batch on a block boundary. Round up, since valid data may end in zeros: every
    // record without headers does.
    let written_end = data_end.next_multiple_of(BLOCK_BYTES_MIN);
    let is_partial_write = written_end < position + size && (data_end < len || len.is_multiple_of(BLOCK_BYTES_MIN));
    if is_partial_write || matches!(extent, Extent::Flushed { .. } | Extent::Unknown) {
        return report.line(format_args!(
            "  unflushed tail at byte {position} ({reason}); the remaining records are in the journal"
        ));
    }
    report.fault(position, format_args!("{reason}"))
}

/// Returns the position at which the file's trailing zeros start, at least `from`.
fn zeros_from(file: &File, from: u64, len: u64) -> Result<u64, DumpError> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut end = len;
    while end > from {
        let start = end.saturating_sub(CHUNK_BYTES as u64).max(from);
        let chunk = &mut chunk[..usize::try_from(end - start).expect("at most one chunk")];
        file.read_exact_at(chunk, start).map_err(DumpError::Unreadable)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(from)
}

/// Prints the header of the batch at byte `position`.
fn show(batch: &RecordBatch<'_>, position: u64, options: Options, report: &mut Report<'_>) -> Result<(), DumpError> {
    if options.summary {
        return Ok(());
    }

    let attributes = batch.attributes();
    let codec = attributes.compression().map_or("unknown codec", |compression| compression.name());
    let time = match attributes.timestamp_type() {
        TimestampType::CreateTime => "created",
        TimestampType::LogAppendTime => "appended",
    };
    let first_ms = batch.base_timestamp();
    let last_ms = batch.max_timestamp();
    let times = if attributes.has_delete_horizon() {
        format!("{time} up to {last_ms}, delete horizon {first_ms}")
    } else {
        format!("{time} {first_ms}..{last_ms}")
    };

    let mut extra = String::new();
    if batch.producer_id() != NO_PRODUCER_ID {
        let id = batch.producer_id();
        let epoch = batch.producer_epoch();
        extra =
            format!(", producer {id} epoch {epoch} sequences {} to {}", batch.base_sequence(), batch.last_sequence());
    }
    if attributes.is_transactional() {
        extra.push_str(", transactional");
    }
    if attributes.is_control() {
        extra += &format!(", {}", describe_control(batch));
    }

    report.line(format_args!(
        "  {}..{} at {position}, {} bytes: {} records, {codec}, leader epoch {}, {times}{extra}",
        batch.base_offset(),
        batch.last_offset(),
        batch.size(),
        batch.record_count(),
        batch.partition_leader_epoch(),
    ))
}

fn describe_control(batch: &RecordBatch<'_>) -> String {
    let record = batch.records(batch.payload()).next().and_then(Result::ok);
    match record.as_ref().and_then(ControlRecord::parse) {
        Some(ControlRecord { control_type, coordinator_epoch: Some(epoch) }) => {
            let outcome = if control_type == ControlType::Commit { "commit" } else { "abort" };
            format!("{outcome} marker of coordinator epoch {epoch}")
        }
        Some(ControlRecord { control_type: ControlType::Other(CHECKPOINT_TYPE), .. }) => {
            "schedule checkpoint".to_owned()
        }
        _ => "control".to_owned(),
    }
}

/// Prints the records of the batch at byte `position`, if `--records` is set.
pub(super) fn show_records(
    batch: &RecordBatch<'_>,
    position: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    if !options.records {
        return Ok(());
    }

    let payload = match batch.decompressed_payload(DECOMPRESSED_BYTES_MAX) {
        Ok(payload) => payload,
        Err(error) => return report.fault(position, format_args!("{error}")),
    };

    for record in batch.records(&payload).with_any_offsets() {
        let record = match record {
            Ok(record) => record,
            Err(error) => return report.fault(position, format_args!("{error}")),
        };
        let mut headers = String::new();
        for (name, value) in record.headers {
            headers.push_str(&format!(" [{}={}]", name.escape_ascii(), quoted(value)));
        }
        report.line(format_args!(
            "    {} {} key {} value {}{headers}",
            record.offset,
            record.timestamp,
            quoted(record.key),
            quoted(record.value)
        ))?;
    }
    Ok(())
}

fn quoted(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "null".to_owned() };
    match std::str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}
