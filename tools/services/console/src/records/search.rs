//! The search for records, through one partition after the other.
//!
//! Its position therefore has the same size for any number of partitions. It never passes unread records silently: after a
//! failure, the visitor decides whether to retry or to skip them.

use std::ops::ControlFlow;
use std::time::Duration;

use corelog_client::admin::PartitionDescription;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};

use super::filter::Filter;
use super::reader::{Budget, Stop};
use super::scan::{self, ScanLimiter, ScanPage, Status};
use super::view::{self, RECORDS, Row, View};
use crate::page::{Badge, Markup, PageError, PageResult, Query};
use crate::schemas::SchemaSource;
use crate::session::{ByPartition, Session, leaders, lookup};
use crate::{format, topics};

const FETCH_BYTES: i32 = 1 << 20;
const STEP_BYTES: usize = 128 << 20;
const STEP_TIME: Duration = Duration::from_secs(2);
/// Steps after which a search pauses, in case nobody is watching.
const STEPS_MAX: u64 = 100;
/// Partitions whose offsets are looked up together.
const LOOKAHEAD: usize = 64;

/// The position of a search.
#[derive(Clone, Copy)]
struct Cursor {
    /// The number of selected partitions that are finished.
    finished: usize,
    /// The offsets of the following one, once it has begun.
    span: Option<Span>,
}

/// The offsets to search in a partition. The end is fixed, so that producers cannot keep a search in it.
#[derive(Clone, Copy)]
struct Span {
    first: i64,
    next: i64,
    end: i64,
}

impl Cursor {
    fn parse(query: &Query) -> Result<Self, PageError> {
        let numbers = query.numbers("at")?;
        let is_valid = numbers.iter().all(|number| *number >= 0);
        match numbers[..] {
            [] => Ok(Self { finished: 0, span: None }),
            [finished] if is_valid => Ok(Self { finished: finished as usize, span: None }),
            [finished, first, next, end] if is_valid => {
                Ok(Self { finished: finished as usize, span: Some(Span { first, next, end }) })
            }
            _ => Err(PageError::invalid("The parameter at is not the position of a search.")),
        }
    }

    fn parameter(self) -> String {
        let span = self.span.into_iter().flat_map(|it| [it.first, it.next, it.end]);
        format::list([self.finished as i64].into_iter().chain(span))
    }

    fn next_partition(self) -> Self {
        Self { finished: self.finished + 1, span: None }
    }

    /// Returns the fraction that is done. All partitions count equally.
    fn progress(self, partitions: usize) -> f64 {
        let current = self.span.map_or(0.0, |it| (it.next - it.first) as f64 / (it.end - it.first).max(1) as f64);
        ((self.finished as f64 + current) / partitions.max(1) as f64).clamp(0.0, 1.0)
    }
}

struct Search<'a> {
    filter: Filter<'a>,
    partitions: &'a [PartitionDescription],
    /// The ListOffsets timestamp at which each partition begins.
    from: i64,
    cursor: Cursor,
    /// Records compared in all steps.
    searched: u64,
    /// Whether this step has left out records.
    has_gap: bool,
    /// The matches of this step.
    rows: Vec<Row>,
    /// Matches that still fit on the page.
    room: usize,
    /// The first and end offsets of the next partitions.
    bounds: [ByPartition<i64>; 2],
}

impl Search<'_> {
    /// Returns the offsets of the partition at the cursor. If they are unavailable, the session has a warning.
    fn span(&mut self, session: &mut Session, topic: &str) -> Option<Span> {
        let upcoming = &self.partitions[self.cursor.finished..];
        let index = upcoming[0].index;
        if lookup(&self.bounds[1], topic, index).is_none() {
            let upcoming = || leaders(topic, upcoming.iter().take(LOOKAHEAD));
            self.bounds = [self.from, LATEST_TIMESTAMP].map(|timestamp| session.offsets(upcoming(), timestamp));
        }

        let first = lookup(&self.bounds[0], topic, index)?;
        let end = lookup(&self.bounds[1], topic, index)?;
        // No record is as new as the start time.
        let first = if first < 0 { end } else { first };
        Some(Span { first, next: first, end })
    }

    /// Searches until the page is full or the step's budget is spent.
    fn step(&mut self, session: &mut Session, view: &mut View<'_>) -> Result<Stop, PageError> {
        let mut budget = Budget::new(FETCH_BYTES, STEP_BYTES, STEP_TIME);
        let first = self.cursor.finished;
        while let Some(partition) = self.partitions.get(self.cursor.finished) {
            // Even on an overloaded node, each step makes progress.
            if self.rows.len() == self.room || (self.cursor.finished > first && budget.is_spent()) {
                return Ok(Stop::Limit);
            }
            let Some(mut reader) = view.reader(session, partition, 0) else { return Ok(Stop::Failed) };
            let Some(span) = self.cursor.span.or_else(|| self.span(session, reader.topic)) else {
                return Ok(Stop::Failed);
            };

            reader.next = span.next;
            let stop = reader.read(session, span.end, &mut budget, |session, record, outcome| {
                self.searched = self.searched.saturating_add(1);
                if self.filter.matches(session, view, record) {
                    self.rows.push(view.row(session, partition.index, record, outcome));
                }
                if self.rows.len() == self.room { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if stop != Stop::End {
                self.cursor.span = Some(Span { next: reader.next, ..span });
                return Ok(stop);
            }
            if reader.is_read_committed && reader.next < span.end {
                session.warn(format!(
                    "Partition {} was not searched from offset {} on, because a transaction is open there.",
                    partition.index, reader.next
                ));
                self.has_gap = true;
            }
            self.cursor = self.cursor.next_partition();
        }
        Ok(Stop::End)
    }

    /// Describes the state after a step, and schedules the next one if the search goes on by itself. `found` are the
    /// matches on the page.
    fn status(
        &self,
        session: &mut Session,
        query: &Query,
        stop: Stop,
        found: &[[i64; 2]],
    ) -> Result<Status, PageError> {
        let step = scan::counter(query, "step")?.saturating_add(1);
        let gaps = scan::counter(query, "gaps")?.saturating_add(self.has_gap.into());
        let earlier = scan::counter(query, "earlier")?;
        let matches = earlier.saturating_add(found.len() as u64);

        let searched = self.searched.to_string();
        let gaps_parameter = if gaps > 0 { gaps.to_string() } else { String::new() };
        let found_parameter = scan::found_parameter(found);
        let url = |cursor: Cursor, changes: &[(&str, &str)]| {
            let at = cursor.parameter();
            let mut all = vec![
                ("at", &*at),
                ("searched", &searched),
                ("found", &found_parameter),
                ("gaps", &gaps_parameter),
                ("step", ""),
                ("paused", ""),
            ];
            all.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
            all.extend(changes);
            query.with_all(&all)
        };
        let retry = ("Retry", url(self.cursor, &[]));
        let skip = |label, cursor| (label, url(cursor, &[("gaps", &gaps.saturating_add(1).to_string())]));

        let (state, links) = match stop {
            Stop::End if gaps > 0 => (Badge::warning("Finished with gaps"), Vec::new()),
            Stop::End => (Badge::good("Finished"), Vec::new()),
            Stop::Failed => {
                (Badge::bad("Interrupted"), vec![retry, skip("Skip the partition", self.cursor.next_partition())])
            }
            Stop::BadBatch(next) => {
                let span = self.cursor.span.map(|span| Span { next, ..span });
                (Badge::bad("Interrupted"), vec![retry, skip("Skip the batch", Cursor { span, ..self.cursor })])
            }
            Stop::Limit if found.len() == RECORDS => {
                let more = url(self.cursor, &[("found", ""), ("earlier", &matches.to_string())]);
                (Badge::neutral("Page full"), vec![("More matches", more)])
            }
            Stop::Limit if query.has("paused") || step >= STEPS_MAX => {
                (Badge::neutral("Paused"), vec![("Continue", url(self.cursor, &[]))])
            }
            Stop::Limit => {
                session.next_step = Some(url(self.cursor, &[("step", &step.to_string())]));
                (Badge::active("Searching"), vec![("Pause", url(self.cursor, &[("paused", "on")]))])
            }
        };

        let count = self.partitions.len();
        let summary = format!(
            "Matches: {} · Records searched: {} · Partitions finished: {} of {}",
            format::count(matches),
            format::count(self.searched),
            format::count(self.cursor.finished.min(count)),
            format::count(count),
        );
        let empty = match stop {
            Stop::End if earlier > 0 => "No more matches.",
            Stop::End => "No matches.",
            Stop::Limit | Stop::BadBatch(_) | Stop::Failed => "No matches so far.",
        };
        Ok(Status { state, progress: Some(self.cursor.progress(count)), summary, links, empty })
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

    let mut rows = Vec::new();
    let mut status = None;
    if let Some(filter) = Filter::parse(query)? {
        let mut found = scan::found(query)?;
        let mut search = Search {
            filter,
            partitions: scan::selected_partitions(&view)?,
            from: super::start_time(query)?.unwrap_or(EARLIEST_TIMESTAMP),
            cursor: Cursor::parse(query)?,
            searched: scan::counter(query, "searched")?,
            has_gap: false,
            rows: Vec::new(),
            room: RECORDS - found.len(),
            bounds: Default::default(),
        };
        rows = scan::refetch(session, &mut view, &found)?;

        let permit = if query.has("paused") { None } else { limiter.try_acquire() };
        let stop = if permit.is_some() { search.step(session, &mut view)? } else { Stop::Limit };
        found.extend(search.rows.iter().map(scan::position));
        status = Some(search.status(session, query, stop, &found)?);
        rows.append(&mut search.rows);
    }

    let heading = topics::heading(&topic.name, "Search");
    let is_running = session.next_step.is_some();
    Ok(Markup::of(&ScanPage { heading, view: &view, is_search: true, is_running, status, rows }))
}
