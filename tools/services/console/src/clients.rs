//! The client connections of all brokers. Each broker filters and sorts its own, so a page never loads them all.

use corelog_client::connection_list::{self, ListError, Selection};
use corelog_wire::acl::AclOperation;
use corelog_wire::connections::{ConnectionList, LISTED_MAX, ListedConnection, Order, SortKey};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::printable::printable;

use crate::format;
use crate::page::{Badge, Choice, Heading, Listing, Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table};

fn load(session: &mut Session, query: &Query) -> Result<ConnectionList, PageError> {
    let sort = query.text("sort");
    let order = match SortKey::from_name(sort.trim_start_matches('-')) {
        Some(key) => Order { key, is_descending: sort.starts_with('-') },
        None => Order { key: SortKey::Traffic, is_descending: true },
    };
    let filter = query.text("filter").trim().to_owned();
    let selection = Selection { filter, only_throttled: query.text("state") == "Throttled", order, limit: LISTED_MAX };

    let mut list = ConnectionList::default();
    for broker in session.brokers() {
        match session.call(selection.call(broker), |response| connection_list::decode(broker, response)) {
            Some(Ok(of_broker)) => list.merge(of_broker, order, LISTED_MAX),
            Some(Err(ListError::Rejected(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))) => {
                return Err(PageError::needs(AclOperation::Describe));
            }
            Some(Err(error)) => session.warn(format!("Broker {broker} cannot list its connections: {error}.")),
            None => {}
        }
    }
    Ok(list)
}

fn topics(connection: &ListedConnection) -> Cell {
    match &connection.topics[..] {
        names if connection.has_more_topics => Cell::text(names.join(", ")).with_note("and more"),
        [name] => Cell::topic(name),
        names => Cell::client_text(&names.join(", ")),
    }
}

fn errors(connection: &ListedConnection) -> Cell {
    let count = Cell::optional(Some(connection.activity.errors));
    match ErrorCode(connection.activity.last_error) {
        ErrorCode::NONE => count,
        // The words can wrap, which keeps the column narrow.
        last => count.with_note(last.to_string().to_lowercase().replace('_', " ")),
    }
}

fn throttled(connection: &ListedConnection) -> Cell {
    match connection.activity.throttled_ms {
        0 => Cell::text(format::NONE),
        ms if connection.activity.is_throttled => Cell::badge(Badge::warning(&format::age(ms))).with_note("now"),
        ms => Cell::text(format::age(ms)),
    }
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    session.require_trust("connections")?;
    let list = load(session, query)?;
    if list.count > list.connections.len() {
        session.warn(format!(
            "Only the first {} connections are listed. Sort or filter to see others.",
            format::count(LISTED_MAX)
        ));
    }

    let byte_rate = |rate| Cell::text(format!("{}/s", format::bytes(Some(rate))));
    let table = Table::new("clients", query, "No connections found.")
        .sorted_by_source(|name| SortKey::from_name(name).is_some())
        .name("Client", |it: &ListedConnection| Cell::client_text(&it.client_id))
        .name("Principal", |it| Cell::client_text(&it.principal))
        .text("Address", |it| Cell::text(&it.address).with_note(format!("node {}, {}", it.broker, it.listener)))
        .name("Software", |it| Cell::client_text(&it.software_name).with_note(printable(&it.software_version)))
        .name("Topics", topics)
        .number("Requests", |it| Cell::text(format!("{:.1}/s", it.activity.request_rate)))
        .number("In", |it| byte_rate(it.activity.in_rate))
        .number("Out", |it| byte_rate(it.activity.out_rate))
        .number("Errors", errors)
        .number("Throttled", throttled)
        .number("Age", |it| Cell::text(format::age(it.activity.age_ms)))
        .render(&list.connections)?;
    Ok(Markup::of(&Listing {
        query,
        heading: Heading { remark: format!("Connections: {}", format::count(list.count)), ..Heading::new("Clients") },
        filtered_by: "any name or address",
        choice: Some(Choice { parameter: "state", all: "All connections", options: &["Throttled"] }),
        remark: "Rates cover the last 10 to 20 s. Errors and throttle time are totals.",
        table,
    }))
}
