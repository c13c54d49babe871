//! The pages with records: the browser of one partition, the search and the live tail. None joins a group or commits.

mod filter;
mod reader;
mod scan;
pub(crate) mod search;
pub(crate) mod tail;
mod view;

use std::ops::ControlFlow;

use askama::Template;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use http::StatusCode;

pub(crate) use scan::ScanLimiter;

use self::reader::{Budget, Stop};
use self::view::{RECORDS, Row, View};
use crate::page::{Heading, Markup, PageError, PageResult, Pager, Query};
use crate::schemas::SchemaSource;
use crate::session::Session;
use crate::{format, topics};

const FETCH_BYTES: i32 = 256 << 10;
/// Limit on the batches that one page reads.
const PAGE_BYTES: usize = 64 << 20;

/// Returns the parameter `time` in Unix milliseconds.
fn start_time(query: &Query) -> Result<Option<i64>, PageError> {
    let invalid = || PageError::invalid("The time must be in UTC and have the form 2026-01-31T12:00:00.");
    query.has("time").then(|| format::parse_timestamp(query.text("time")).ok_or_else(invalid)).transpose()
}

#[derive(Template)]
#[template(path = "records.html")]
struct RecordsPage<'a> {
    heading: Heading,
    view: &'a View<'a>,
    partition: i32,
    rows: Vec<Row>,
    pager: Markup,
}

pub(crate) fn browse(session: &mut Session, query: &Query, schemas: Option<&dyn SchemaSource>) -> PageResult {
    let topic = view::admit(session, query)?;
    let partition = query.number::<i32>("partition")?.unwrap_or(0);
    let offset = query.number::<i64>("offset")?;
    let single = query.number::<i64>("record")?;
    let time = start_time(query)?;

    let mut view = View::new(session, query, &topic, schemas);
    view.is_single = single.is_some();
    let Some(described) = view.partition(partition.into()) else {
        return Err(PageError::new(
            StatusCode::NOT_FOUND,
            format!("Topic {} has no partition {partition}.", topic.name),
        ));
    };
    let mut reader =
        view.reader(session, described, 0).ok_or_else(|| PageError::unavailable("The partition has no leader."))?;

    let mut offset_at = |timestamp| reader.offset_at(session, timestamp).ok_or_else(PageError::no_response);
    let start = offset_at(EARLIEST_TIMESTAMP)?;
    let end = offset_at(LATEST_TIMESTAMP)?;
    let count = if view.is_single { 1 } else { RECORDS };
    let newest = end - count as i64;
    let from = match (single.or(offset), time) {
        (Some(offset), _) => offset,
        (None, Some(time)) => Some(offset_at(time)?).filter(|found| *found >= 0).unwrap_or(end),
        (None, None) => newest,
    };
    let from = from.min(end).max(start);

    let mut rows = Vec::new();
    let mut budget = Budget::new(FETCH_BYTES, PAGE_BYTES, session.kafka.time_left());
    reader.next = from;
    let stop = reader.read(session, end, &mut budget, |session, record, outcome| {
        rows.push(view.row(session, partition, record, outcome));
        if rows.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    session.check_deadline();
    let next = match stop {
        Stop::BadBatch(after) => after,
        // The batch may be too large, so the following page must start after this offset.
        Stop::Failed if rows.is_empty() => reader.next + 1,
        Stop::End | Stop::Limit | Stop::Failed => reader.next,
    };

    let parameter = if view.is_single { "record" } else { "offset" };
    let link = |label, is_enabled: bool, to: i64| {
        (label, is_enabled.then(|| view.link(&partition, parameter, &to.max(start))))
    };
    let links = [
        link("Oldest", from > start, start),
        link("Previous", from > start, from - count as i64),
        link("Next", from < next && next < end, next),
        link("Newest", next < end || from > newest.max(start), newest),
    ];
    let summary = format!("Start offset {}, end offset {}", format::count(start), format::count(end));
    let pager = Markup::of(&Pager { summary, links });
    Ok(Markup::of(&RecordsPage {
        heading: topics::heading(&topic.name, "Records"),
        view: &view,
        partition,
        rows,
        pager,
    }))
}
