//! The live tail: the newest records of several partitions, the latest at the top.
//!
//! It stays close to the end. If records arrive faster than it reads them, it skips the older ones, and the page counts them.

use std::ops::ControlFlow;
use std::time::Duration;

use corelog_client::admin::PartitionDescription;
use corelog_wire::api::list_offsets::LATEST_TIMESTAMP;
use corelog_wire::record_batch::Record;

use super::FETCH_BYTES;
use super::filter::Filter;
use super::reader::{Budget, Outcome, Stop};
use super::scan::{self, ScanLimiter, ScanPage, Status};
use super::view::{self, RECORDS, Row, View};
use crate::page::{Badge, Markup, PageError, PageResult, Query};
use crate::schemas::SchemaSource;
use crate::session::{Session, leaders, lookup};
use crate::{format, topics};

/// The URL has an offset for each partition, and a request's head is limited to 8 KiB.
const PARTITIONS_MAX: usize = 200;
const STEP_BYTES: usize = 32 << 20;
const STEP_TIME: Duration = Duration::from_secs(1);
/// Steps after which the tail pauses, in case nobody is watching.
const STEPS_MAX: u64 = 600;
/// The offsets of a partition that a step may leave for the next one.
const BACKLOG_MAX: i64 = 10_000;
/// The position in a partition that the tail has not reached yet.
const UNKNOWN: i64 = -1;

struct Tail<'a> {
    filter: Option<Filter<'a>>,
    partitions: &'a [PartitionDescription],
    /// The next offset in each of them.
    positions: Vec<i64>,
    step: u64,
    /// Offsets by which the positions have advanced in all steps.
    appended: u64,
    /// Of those, the ones that were not compared with the filter.
    skipped: u64,
    /// Whether this step has left records for the next one.
    is_behind: bool,
    /// The partitions whose log has become shorter than the position.
    truncated: Vec<i64>,
    /// The newest records of this step, the latest first.
    rows: Vec<Row>,
}

impl Tail<'_> {
    fn step(&mut self, session: &mut Session, view: &mut View<'_>) -> Result<(), PageError> {
        let topic = &view.topic.name;
        let is_read_committed = view.query.has("committed");
        let ends =
            session.list_offsets(leaders(topic, self.partitions), LATEST_TIMESTAMP, is_read_committed, |it| it.offset);

        let mut budget = Budget::new(FETCH_BYTES, STEP_BYTES, STEP_TIME);
        let count = self.partitions.len();
        // Each step begins with another partition, so that the budget does not always end before the same ones.
        for turn in 0..count {
            let slot = (turn + self.step as usize % count) % count;
            let partition = &self.partitions[slot];
            let Some(mut reader) = view.reader(session, partition, 0) else { continue };
            let Some(end) = lookup(&ends, topic, partition.index) else { continue };

            // The log is shorter if the topic was recreated, or after an unclean election.
            if self.positions[slot] > end {
                self.positions[slot] = UNKNOWN;
                self.truncated.push(partition.index.into());
            }

            let position = self.positions[slot];
            let last_page = (end - RECORDS as i64).max(0);
            reader.next = match (position, &self.filter) {
                (..0, _) => last_page,
                (_, Some(_)) => position,
                (_, None) => position.max(last_page),
            };
            let stop = if turn > 0 && reader.next < end && budget.is_spent() {
                Stop::Limit
            } else {
                reader.read(session, end, &mut budget, |session, record, outcome| {
                    self.offer(session, view, partition.index, record, outcome);
                    ControlFlow::Continue(())
                })?
            };

            let next = match stop {
                Stop::End => end,
                Stop::BadBatch(next) => next.min(end),
                Stop::Limit | Stop::Failed => reader.next.max(end - BACKLOG_MAX).min(end),
            };
            if stop != Stop::End {
                self.is_behind |= next < end;
                self.skipped = self.skipped.saturating_add(next.abs_diff(reader.next));
            }
            if position >= 0 {
                self.appended = self.appended.saturating_add(next.abs_diff(position));
            }
            self.positions[slot] = next;
        }
        Ok(())
    }

    /// Keeps a record if it matches and is among the newest of this step.
    fn offer(
        &mut self,
        session: &mut Session,
        view: &mut View<'_>,
        partition: i32,
        record: &Record<'_>,
        outcome: Outcome,
    ) {
        let rank = self.rows.partition_point(|row| (row.timestamp, row.offset) >= (record.timestamp, record.offset));
        if rank < RECORDS && self.filter.as_ref().is_none_or(|it| it.matches(session, view, record)) {
            self.rows.insert(rank, view.row(session, partition, record, outcome));
            self.rows.truncate(RECORDS);
        }
    }

    /// Describes the state after a step, and schedules the next one. `found` are the records on the page.
    fn status(&self, session: &mut Session, query: &Query, found: &[[i64; 2]]) -> Status {
        let url = |step: &str, paused: &str| {
            query.with_all(&[
                ("at", &format::list(self.positions.iter().copied())),
                ("found", &scan::found_parameter(found)),
                ("appended", &self.appended.to_string()),
                ("skipped", &self.skipped.to_string()),
                ("step", step),
                ("paused", paused),
            ])
        };
        let (state, link) = if query.has("paused") || self.step >= STEPS_MAX {
            (Badge::neutral("Paused"), ("Continue", url("", "")))
        } else {
            session.next_step = Some(url(&(self.step + 1).to_string(), ""));
            (Badge::active(if self.is_behind { "Catching up" } else { "Live" }), ("Pause", url("", "on")))
        };

        let mut summary = format!("Newest first · New offsets: {}", format::count(self.appended));
        if self.filter.is_some() && self.skipped > 0 {
            summary += &format!(" · Not searched, in order to keep up: {}", format::count(self.skipped));
        }
        Status { state, progress: None, summary, links: vec![link], empty: "Waiting for records." }
    }
}

pub(crate) fn show(
    session: &mut Session,
    query: &Query,
    schemas: Option<&dyn SchemaSource>,
    limiter: &ScanLimiter,
) -> PageResult {
    let topic = view::admit(session, query)?;
    let mut view = View::new(session, query, &topic, schemas);
    let mut partitions = scan::selected_partitions(&view)?;
    if partitions.len() > PARTITIONS_MAX {
        partitions = &partitions[..PARTITIONS_MAX];
        let [first, last] = [0, PARTITIONS_MAX - 1].map(|slot| partitions[slot].index);
        session.warn(format!("The tail follows only partitions {first}-{last}. Pause it to select others."));
    }

    let mut positions = query.numbers("at")?;
    positions.resize(partitions.len(), UNKNOWN);
    let mut tail = Tail {
        filter: Filter::parse(query)?,
        partitions,
        positions,
        step: scan::counter(query, "step")?,
        appended: scan::counter(query, "appended")?,
        skipped: scan::counter(query, "skipped")?,
        is_behind: false,
        truncated: Vec::new(),
        rows: Vec::new(),
    };
    let permit = if query.has("paused") { None } else { limiter.try_acquire() };
    if permit.is_some() {
        tail.step(session, &mut view)?;
    }

    // New records go above the earlier ones, whatever their timestamps.
    let mut rows = std::mem::take(&mut tail.rows);
    let mut earlier = scan::found(query)?;
    earlier.retain(|[partition, _]| !tail.truncated.contains(partition));
    earlier.truncate(RECORDS - rows.len());
    let found: Vec<_> = rows.iter().map(scan::position).chain(earlier.iter().copied()).collect();
    rows.extend(scan::refetch(session, &mut view, &earlier)?);

    let status = Some(tail.status(session, query, &found));
    let heading = topics::heading(&topic.name, "Live tail");
    let is_running = session.next_step.is_some();
    Ok(Markup::of(&ScanPage { heading, view: &view, is_search: false, is_running, status, rows }))
}
