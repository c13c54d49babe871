//! The parts that the search and the live tail share.
//!
//! Both proceed in steps. Each page does a bounded amount of reading, and has the browser load the next one after a second.
//! Its URL holds the position and the offsets of the records found so far, so a scan ends when its tab is closed, and can
//! be resumed on any node.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Mutex, MutexGuard, TryLockError};

use askama::Template;
use corelog_client::admin::PartitionDescription;

use super::filter::{SCOPES, TEXT_BYTES_MAX};
use super::reader::Budget;
use super::view::{RECORDS, Row, View};
use crate::format;
use crate::page::{Badge, Heading, PageError, Query};
use crate::session::Session;

/// Half of the console's threads, so that scans cannot hold up other pages.
const SCANS_MAX: usize = 2;
/// The size of a fetch for a record that an earlier step has found.
const REFETCH_BYTES: i32 = 16 << 10;

/// Limits the scans that read at the same time.
#[derive(Debug, Default)]
pub(crate) struct ScanLimiter([Mutex<()>; SCANS_MAX]);

impl ScanLimiter {
    /// Returns a permit, or `None` if this step must be left out.
    pub(super) fn try_acquire(&self) -> Option<MutexGuard<'_, ()>> {
        self.0.iter().find_map(|slot| match slot.try_lock() {
            Ok(permit) => Some(permit),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        })
    }
}

/// Returns the partitions that the parameter `partitions` selects: all, one such as `3`, or a range such as `0-9`.
pub(super) fn selected_partitions<'a>(view: &View<'a>) -> Result<&'a [PartitionDescription], PageError> {
    let all = &view.topic.partitions[..];
    let text = view.query.text("partitions");
    if text.is_empty() {
        return Ok(all);
    }

    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let bounds = first.trim().parse::<usize>().ok().zip(last.trim().parse::<usize>().ok());
    let selected = bounds.and_then(|(first, last)| all.get(first..=last)).filter(|it| !it.is_empty());
    selected.ok_or_else(|| {
        let last = all.len().saturating_sub(1);
        PageError::invalid(format!("The partitions must be a number or a range within 0-{last}."))
    })
}

/// Returns a counter from the URL.
pub(super) fn counter(query: &Query, name: &str) -> Result<u64, PageError> {
    Ok(query.number(name)?.unwrap_or(0))
}

/// Returns the partitions and offsets of the records that earlier steps have found.
pub(super) fn found(query: &Query) -> Result<Vec<[i64; 2]>, PageError> {
    Ok(query.numbers("found")?.as_chunks().0.iter().take(RECORDS).copied().collect())
}

/// Returns the value of the parameter `found` for the records of earlier steps or of this one.
pub(super) fn found_parameter<'a>(positions: impl IntoIterator<Item = &'a [i64; 2]>) -> String {
    format::list(positions.into_iter().flatten().copied())
}

pub(super) fn position(row: &Row) -> [i64; 2] {
    [row.partition.into(), row.offset]
}

/// Reads the records at `positions` again. Omits those that are deleted or unavailable.
pub(super) fn refetch(
    session: &mut Session,
    view: &mut View<'_>,
    positions: &[[i64; 2]],
) -> Result<Vec<Row>, PageError> {
    let mut sorted = positions.to_vec();
    sorted.sort_unstable();

    let mut rows = BTreeMap::new();
    for run in sorted.chunk_by(|a, b| a[0] == b[0]) {
        let [index, last] = run[run.len() - 1];
        let Some(partition) = view.partition(index) else { continue };
        let Some(mut reader) = view.reader(session, partition, 0) else { continue };
        for [_, offset] in run {
            // The batches of the previous record may have included this one.
            if *offset < reader.next {
                continue;
            }

            // A budget of one byte ends after the first fetch with records.
            let mut budget = Budget::new(REFETCH_BYTES, 1, session.kafka.time_left());
            reader.next = *offset;
            reader.read(session, last.saturating_add(1), &mut budget, |session, record, outcome| {
                if run.contains(&[index, record.offset]) {
                    rows.insert([index, record.offset], view.row(session, partition.index, record, outcome));
                }
                ControlFlow::Continue(())
            })?;
        }
    }
    Ok(positions.iter().filter_map(|position| rows.remove(position)).collect())
}

/// The line above the records of a scan.
pub(super) struct Status {
    pub(super) state: Badge,
    /// The fraction that is done.
    pub(super) progress: Option<f64>,
    pub(super) summary: String,
    /// Labels and URLs.
    pub(super) links: Vec<(&'static str, String)>,
    /// The text in place of the records, if there are none.
    pub(super) empty: &'static str,
}

#[derive(Template)]
#[template(path = "scan.html")]
pub(super) struct ScanPage<'a> {
    pub(super) heading: Heading,
    pub(super) view: &'a View<'a>,
    pub(super) is_search: bool,
    /// Whether another step follows, which would discard any input.
    pub(super) is_running: bool,
    /// `None` before a search has a text.
    pub(super) status: Option<Status>,
    pub(super) rows: Vec<Row>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_scans_read_at_once() {
        let limiter = ScanLimiter::default();
        let mut permits = vec![limiter.try_acquire().unwrap(), limiter.try_acquire().unwrap()];
        assert!(limiter.try_acquire().is_none());
        permits.pop();
        assert!(limiter.try_acquire().is_some());
    }
}
