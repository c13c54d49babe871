//! Dumps producer state snapshots (`<offset>.snapshot`) in Kafka's format.
//!
//! The broker writes these but never reads them, so corruption only matters if Kafka takes over the directory.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_storage::log::producer_snapshot::{MalformedSnapshot, decode};

use super::extent::base_offset;
use super::{DumpError, Options, Report};

/// Larger files are not read.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;
/// Size of the header before the first producer entry.
const HEADER_BYTES: usize = 10;
const PRODUCER_BYTES: usize = 46;

pub(super) fn dump(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    if len > SNAPSHOT_BYTES_MAX {
        return report.fault(SNAPSHOT_BYTES_MAX, format_args!("file too large for a snapshot ({len} bytes)"));
    }

    let mut bytes = vec![0; usize::try_from(len).expect("at most 1 GiB")];
    file.read_exact_at(&mut bytes, 0).map_err(DumpError::Unreadable)?;
    let producers = match decode(&bytes) {
        Ok(producers) => producers,
        Err(error) => {
            let at = match error {
                MalformedSnapshot::Version(_) => 0,
                MalformedSnapshot::Crc { .. } => 2,
                MalformedSnapshot::Len { .. } | MalformedSnapshot::Short => len,
            };
            return report.fault(at, format_args!("{error}"));
        }
    };

    let base = base_offset(path);
    if base.is_none() {
        report.line(format_args!("  no offset in the file name; last offsets are not checked"))?;
    }

    let mut previous_id = None;
    for (number, producer) in producers.iter().enumerate() {
        if !options.summary {
            report.line(format_args!(
                "  producer {} epoch {}, last sequence {}, last offset {} (delta {}), timestamp {}, coordinator epoch {}, \
                 transaction from {}",
                producer.producer_id,
                producer.producer_epoch,
                producer.last_sequence,
                producer.last_offset,
                producer.offset_delta,
                producer.timestamp_ms,
                producer.coordinator_epoch,
                producer.transaction_first_offset
            ))?;
        }

        let at = (HEADER_BYTES + number * PRODUCER_BYTES) as u64;
        if base.is_some_and(|base| producer.last_offset >= base) {
            report.fault(
                at,
                format_args!(
                    "producer {} has last offset {} beyond the snapshot",
                    producer.producer_id, producer.last_offset
                ),
            )?;
        }
        if producer.producer_id < 0 || previous_id == Some(producer.producer_id) {
            report.fault(at, format_args!("invalid or duplicate producer id {}", producer.producer_id))?;
        }
        previous_id = Some(producer.producer_id);
    }
    report.line(format_args!("  {} producers", producers.len()))
}
