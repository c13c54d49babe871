//! The list of transactional ids (KIP-664). An id's coordinator is the broker that lists it.

use std::time::UNIX_EPOCH;

use corelog_client::transactions::{self, ListedTransaction, STATES, TransactionDescription};

use crate::format;
use crate::page::{Badge, Choice, Heading, Listing, Markup, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table, needed_rows};

/// Limit on the ids that a page describes in order to sort them.
const DESCRIBED_MAX: usize = 1_000;

struct Transaction {
    listed: ListedTransaction,
    coordinator: i32,
    description: Option<TransactionDescription>,
}

impl Transaction {
    fn is_open(&self) -> bool {
        self.listed.state == "Ongoing" || self.listed.state.starts_with("Prepare")
    }

    fn state(&self) -> Badge {
        match &*self.listed.state {
            state @ "Ongoing" => Badge::good(state),
            state if self.is_open() => Badge::warning(state),
            state => Badge::neutral(state),
        }
    }

    /// Returns the start of the current or last transaction in Unix milliseconds.
    fn start_ms(&self) -> Option<i64> {
        Some(self.description.as_ref()?.start_time_ms).filter(|ms| *ms >= 0)
    }

    fn partitions(&self) -> String {
        let partitions = self.description.iter().flat_map(|it| &it.partitions);
        format::first_names(partitions.map(|(topic, index)| format!("{topic}-{index}")))
    }
}

/// Returns the selected ids that the visitor may describe, those with an open transaction first.
fn list_all(session: &mut Session, query: &Query) -> Vec<Transaction> {
    let brokers = session.brokers();
    let calls = brokers.iter().map(|id| transactions::list_transactions(*id, Vec::new()));
    let responses = session.call_all(calls, transactions::decode_list_transactions);

    let mut all = Vec::new();
    for (coordinator, response) in brokers.into_iter().zip(responses) {
        match response {
            Some(Ok(listed)) => {
                let selected =
                    listed.into_iter().filter(|it| query.matches(&it.id) && query.selects("state", &it.state));
                all.extend(selected.map(|listed| Transaction { listed, coordinator, description: None }));
            }
            Some(Err(error)) => session.warn(format!("Broker {coordinator} cannot list its transactions: {error}.")),
            None => {}
        }
    }
    all.sort_by(|a, b| (!a.is_open(), &a.listed.id).cmp(&(!b.is_open(), &b.listed.id)));
    all
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let mut all = list_all(session, query);
    let mut needed = needed_rows(query, all.len())?;
    if needed.len() > DESCRIBED_MAX {
        session.warn(format!("Only {} ids have details. Use the filter to see others.", format::count(DESCRIBED_MAX)));
        needed.end = needed.start + DESCRIBED_MAX;
    }

    let needed = &mut all[needed];
    let calls =
        needed.iter().map(|it| transactions::describe_transaction(it.coordinator, it.listed.id.as_str().into()));
    let descriptions = session.call_all(calls, transactions::decode_describe_transaction);
    for (transaction, description) in needed.iter_mut().zip(descriptions) {
        transaction.description = description.and_then(Result::ok);
        // The state may have changed since the listing.
        if let Some(description) = &transaction.description {
            transaction.listed.state.clone_from(&description.state);
        }
    }

    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
    let open_ms = |it: &Transaction| if it.is_open() { Some(now_ms - it.start_ms()?) } else { None };
    let table = Table::new("transactions", query, "No transactional ids found.")
        .name("Transactional id", |it: &Transaction| Cell::text(&it.listed.id))
        .text("State", |it| Cell::badge(it.state()))
        .name("Partitions", |it| Cell::text(it.partitions()))
        .text("Started (UTC)", |it| Cell::formatted(it.start_ms(), format::timestamp))
        .number("Open for", |it| Cell::formatted(open_ms(it), format::duration))
        .number("Timeout", |it| {
            Cell::formatted(it.description.as_ref().map(|it| it.timeout_ms.into()), format::duration)
        })
        .number("Producer", |it| {
            let epoch = it.description.as_ref().map(|it| format!("epoch {}", it.producer_epoch));
            Cell::id(it.listed.producer_id).with_note(epoch.unwrap_or_default())
        })
        .number("Coordinator", |it| Cell::id(it.coordinator))
        .render(&all)?;
    let choice = Some(Choice { parameter: "state", all: "All states", options: &STATES });
    Ok(Markup::of(&Listing {
        query,
        heading: Heading::new("Transactions"),
        filtered_by: "id",
        choice,
        remark: "",
        table,
    }))
}
