//! The page of one broker: its disk space, its load and its shards.

use askama::Template;
use corelog_client::admin::{self, LogDir};
use corelog_client::load;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_cluster::ShardLoad;
use http::StatusCode;

use crate::charts::Charts;
use crate::format;
use crate::page::{Badge, Heading, Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table};

const NO_SAMPLES: &str = "No samples. The broker has just started, or has its console turned off.";

/// Returns the title and tabs of a broker's pages.
pub(crate) fn heading(id: i32, current: &'static str) -> Heading {
    let tabs =
        vec![("Disks and load", format::url("node", "id", id)), ("Configuration", format::url("configs", "node", id))];
    Heading { tabs, current, ..Heading::new(format!("Node {id}")) }
}

/// Fails unless the broker `id` is registered and not fenced.
pub(crate) fn require_broker(session: &Session, id: i32) -> Result<(), PageError> {
    if session.brokers().contains(&id) {
        return Ok(());
    }
    Err(PageError::new(StatusCode::NOT_FOUND, format!("Broker {id} is fenced or does not exist.")))
}

/// Returns the fraction of a log directory's volume that the broker cannot use any more.
pub(crate) fn used_fraction(dir: &LogDir) -> Option<f64> {
    let total = dir.total_bytes.filter(|bytes| *bytes > 0)?;
    Some(1.0 - dir.usable_bytes? as f64 / total as f64)
}

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage<'a> {
    heading: Heading,
    log_dirs: Markup,
    charts: Charts<'a>,
    cores: Markup,
}

pub(crate) fn describe(session: &mut Session, query: &Query) -> PageResult {
    let id = query.number("id")?.ok_or_else(|| PageError::invalid("The parameter id is missing."))?;
    require_broker(session, id)?;
    let dirs = session.call(admin::describe_log_dirs(id), admin::decode_describe_log_dirs);
    let dirs =
        dirs.ok_or_else(PageError::no_response)?.map_err(|it| PageError::rejected(it, AclOperation::Describe))?;

    // Paths tell about the machine, like the broker's configs.
    let shows_paths = session.require_trust("paths").is_ok();
    let log_dirs = Table::new("log-dirs", query, "No log directories.")
        .secondary()
        .name("Log directory", |it: &LogDir| Cell::text(if shows_paths { &it.path } else { format::NONE }))
        .text("State", |it| Cell::badge(if it.error.is_none() { Badge::good("Online") } else { Badge::bad("Offline") }))
        .number("Replicas", |it| Cell::count(it.replicas.len()))
        .number("Size of replicas", |it| Cell::bytes(Some(it.replicas.iter().map(|replica| replica.bytes).sum())))
        .number("Volume size", |it| Cell::bytes(it.total_bytes))
        .number("Free", |it| Cell::bytes(it.usable_bytes))
        .number("Used", |it| Cell::fraction(used_fraction(it)))
        .render(&dirs)?;

    let mut charts = Charts::new(query, "Load")?;
    let load = session.call(load::describe_load(id, charts.window()), load::decode_describe_load).unwrap_or_default();
    charts.draw(std::iter::once(&load));

    let shards: Vec<_> = (0_u32..).zip(load.shards).collect();
    let cores = Table::new("cores", query, NO_SAMPLES)
        .text("Core", |(index, _): &(u32, ShardLoad)| Cell::id(*index))
        .text("CPU", |(_, it)| {
            if it.is_responsive { Cell::fraction(Some(it.cpu)) } else { Cell::badge(Badge::bad("Not responding")) }
        })
        .number("Requests/s", |(_, it)| Cell::optional(Some(it.requests.round() as i64)))
        .number("Replicas", |(_, it)| Cell::optional(Some(it.replicas)))
        .number("Connections", |(_, it)| Cell::optional(Some(it.connections)))
        .render(&shards)?;
    Ok(Markup::of(&NodePage { heading: heading(id, "Disks and load"), log_dirs, charts, cores }))
}
