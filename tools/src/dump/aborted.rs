//! Dumps transaction indexes (`<offset>.txnindex`) and verifies them against the shard checkpoint, if there is one.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_base::types::Offset;
use corelog_storage::log::aborted::{AbortedTransaction, ENTRY_BYTES};

use super::extent::aborted_summary;
use super::{DumpError, Options, Report};

/// Larger files are not read.
const INDEX_BYTES_MAX: u64 = 1 << 30;

pub(super) fn dump(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    if len > INDEX_BYTES_MAX {
        return report.fault(INDEX_BYTES_MAX, format_args!("file too large for an index ({len} bytes)"));
    }

    let mut bytes = vec![0; usize::try_from(len).expect("at most 1 GiB")];
    file.read_exact_at(&mut bytes, 0).map_err(DumpError::Unreadable)?;

    let summary = aborted_summary(path);
    if let Some(summary) = summary
        && summary.verify(&bytes).is_none()
    {
        report.fault(
            0,
            format_args!("the checkpoint expects {} entries with CRC {:#010x}", summary.count, summary.crc),
        )?;
    }

    let mut previous = Offset::NONE;
    let mut count = 0;
    for chunk in bytes.chunks(ENTRY_BYTES) {
        let entry = chunk.try_into().ok().and_then(AbortedTransaction::decode);
        let is_valid = |it: &AbortedTransaction| it.first_offset < it.last_offset && previous < it.last_offset;
        let Some(entry) = entry.filter(is_valid) else {
            let at = count * ENTRY_BYTES;
            if summary.is_some_and(|summary| at >= summary.bytes()) {
                report.line(format_args!("  from byte {at} on: a torn write beyond the checkpoint"))?;
            } else {
                report.fault(at as u64, format_args!("the entry is incomplete, invalid or out of order"))?;
            }
            break;
        };

        if !options.summary {
            report.line(format_args!(
                "  producer {} aborted offsets {} to {}, last stable offset {}",
                entry.producer_id, entry.first_offset, entry.last_offset, entry.last_stable_offset
            ))?;
        }
        previous = entry.last_offset;
        count += 1;
    }
    report.line(format_args!("  {count} aborted transactions"))
}
