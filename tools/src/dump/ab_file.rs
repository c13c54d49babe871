//! Dumps A/B files: shard checkpoints and metadata snapshots.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use corelog_base::types::Offset;
use corelog_storage::ab_file::{CONTENT_BYTES_MAX, HEADER_BYTES, Kind, Slot};
use corelog_storage::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use corelog_wire::ids::TopicId;

use super::{DumpError, Options, Report};

/// Returns the newest valid checkpoint in a shard directory.
pub(super) fn newest_checkpoint(dir: &Path) -> Option<Checkpoint> {
    Checkpoint::from_slot(&newest(&checkpoint::KIND, dir)?).ok()
}

/// Returns the first journal file ordinal that recovery needs, according to the directory's checkpoint or snapshot.
pub(super) fn first_ordinal_needed(dir: &Path) -> Option<u64> {
    let kinds = [checkpoint::KIND, corelog_control::metadata::SNAPSHOT];
    kinds.iter().find_map(|kind| newest(kind, dir)).map(|slot| slot.first_ordinal)
}

/// Returns the valid slot with the highest generation.
fn newest(kind: &Kind, dir: &Path) -> Option<Slot> {
    let read = |generation| {
        let file = File::open(Path::new(&kind.path(dir.to_str()?, generation))).ok()?;
        let len = file.metadata().ok()?.len();
        let bytes = read_file(&file, len).ok()?;
        kind.decode(&bytes).ok()?
    };
    [read(0), read(1)].into_iter().flatten().max_by_key(|slot| slot.generation)
}

fn read_file(file: &File, len: u64) -> std::io::Result<Bytes> {
    let len = len.min(CONTENT_BYTES_MAX + HEADER_BYTES as u64);
    let mut bytes = vec![0; usize::try_from(len).expect("length is bounded")];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Bytes::from(bytes))
}

/// Prints a slot's header and returns the slot if it is valid.
fn show_header(kind: &Kind, file: &File, len: u64, report: &mut Report<'_>) -> Result<Option<Slot>, DumpError> {
    let bytes = read_file(file, len).map_err(DumpError::Unreadable)?;
    match kind.decode(&bytes) {
        Ok(Some(slot)) => {
            report.line(format_args!(
                "  generation {}, written by incarnation {}, {} bytes; journal replay starts at ordinal {}",
                slot.generation,
                slot.incarnation,
                slot.content.len(),
                slot.first_ordinal
            ))?;
            Ok(Some(slot))
        }
        Ok(None) => {
            report.line(format_args!("  empty: never written"))?;
            Ok(None)
        }
        Err(error) => {
            report.fault(0, format_args!("{error}; recovery uses the other copy"))?;
            Ok(None)
        }
    }
}

pub(super) fn dump_checkpoint(
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    let Some(slot) = show_header(&checkpoint::KIND, file, len, report)? else { return Ok(()) };
    let content = match Checkpoint::from_slot(&slot) {
        Ok(content) => content,
        Err(error) => return report.fault(HEADER_BYTES as u64, format_args!("{error}")),
    };

    if !options.summary {
        for partition in &content.partitions {
            show_partition(partition, report)?;
        }
    }

    let spans = content.partitions.iter().flat_map(|partition| &partition.backlog);
    let backlog_bytes: u64 = spans.map(|span| u64::from(span.to.saturating_sub(span.from))).sum();
    if backlog_bytes > 0 {
        report
            .line(format_args!("  backlog of {backlog_bytes} bytes, which are in the journal instead of segments"))?;
    }
    report.line(format_args!(
        "  {} partitions, metadata applied up to offset {}",
        content.partitions.len(),
        content.metadata_offset
    ))
}

fn show_partition(partition: &PartitionCheckpoint, report: &mut Report<'_>) -> Result<(), DumpError> {
    report.line(format_args!(
        "  {}-{} (topic id {}): log start {}, flushed to offset {} (byte {} of segment {}, batch at byte {})",
        partition.topic,
        partition.index,
        TopicId(partition.topic_id),
        partition.log_start,
        partition.flushed_offset,
        partition.flushed_position,
        partition.flushed_segment,
        partition.flushed_offset_position
    ))?;
    if partition.assigned_at > 0 || partition.high_watermark_hint.0 > 0 {
        report.line(format_args!(
            "    assigned at metadata offset {}, high watermark hint {}",
            partition.assigned_at, partition.high_watermark_hint
        ))?;
    }

    for segment in &partition.sealed {
        report.line(format_args!(
            "    {} segment {}: {} bytes, offsets to {}, largest timestamp {}",
            if segment.cleaned > 0 { "cleaned" } else { "sealed" },
            segment.base_offset,
            segment.len,
            segment.next_offset - 1,
            segment.max_timestamp_ms
        ))?;
    }
    for span in &partition.backlog {
        report.line(format_args!(
            "    backlog: bytes {} to {} of segment {} are in the journal",
            span.from, span.to, span.segment
        ))?;
    }
    if partition.first_dirty > Offset(0) {
        report.line(format_args!(
            "    compacted up to offset {}, last replacement number {}",
            partition.first_dirty, partition.cleanings
        ))?;
    }

    for (epoch, offset) in &partition.epochs {
        report.line(format_args!("    leader epoch {epoch} from offset {offset}"))?;
    }

    for producer in &partition.producers {
        let last = producer.batches.last().map_or(-1, |batch| batch.1);
        report.line(format_args!("    producer {} epoch {}: last sequence {last}", producer.id, producer.epoch))?;
        if producer.transaction_first_offset != Offset::NONE {
            report.line(format_args!("      open transaction from offset {}", producer.transaction_first_offset))?;
        }
    }
    for (segment, index) in &partition.transactions.indexes {
        report.line(format_args!("    segment {segment} has {} aborted transactions", index.count))?;
    }
    Ok(())
}

pub(super) fn dump_snapshot(file: &File, len: u64, options: Options, report: &mut Report<'_>) -> Result<(), DumpError> {
    let Some(slot) = show_header(&corelog_control::metadata::SNAPSHOT, file, len, report)? else { return Ok(()) };
    let image = match corelog_control::metadata::RecoveredLog::new(Some(&slot), Default::default()) {
        Ok(log) => log.image,
        Err(error) => return report.fault(HEADER_BYTES as u64, format_args!("{error}")),
    };

    if !options.summary {
        for topic in image.topics() {
            let name = topic.name();
            let id = topic.id();
            let partitions = topic.partitions().len();
            report.line(format_args!("  topic {name} (id {id}): {partitions} partitions"))?;
            for (key, value) in topic.configs() {
                report.line(format_args!("    {key}={value}"))?;
            }
        }
    }

    report.line(format_args!(
        "  {} topics, {} partitions; metadata up to offset {}, term {}; next producer id {}",
        image.topics().len(),
        image.partition_count(),
        image.offset().0,
        image.term(),
        image.next_producer_id().0
    ))
}
