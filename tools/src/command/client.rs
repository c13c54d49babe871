//! `corelog client`: the client connections of all brokers.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, RangedU64ValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use corelog_client::connection_list::{self, ListError, Selection};
use corelog_client::driver::Driver;
use corelog_wire::connections::{ConnectionList, LISTED_MAX, ListedConnection, Order, SortKey};
use corelog_wire::error_code::ErrorCode;
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, notice, or_dash, show, text_or_dash};
use crate::requests::{describe_brokers, request};
use crate::size;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Rates cover the last 10 to 20 seconds. Topics, errors and throttle time count since a connection was opened.\n\n\
     Examples:\n  \
       corelog client list\n  \
       corelog client list --throttled\n  \
       corelog client list --filter orders --sort out\n  \
       corelog client list --sort errors --limit 10 --json\n\n{CLIENT_HELP}"
))]
pub(crate) struct Client {
    #[command(subcommand)]
    command: ClientCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum ClientCommand {
    /// List connections (columns: client id, principal, address, broker, software, version, age in seconds, requests/s,
    /// bytes/s in, bytes/s out, errors, last error, seconds throttled, topics)
    List(List),
}

#[derive(Debug, Args)]
struct List {
    /// Only connections whose client id, principal, address, listener, software, version or topic contains this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Only connections that a quota has delayed in the last 10 seconds
    #[arg(long)]
    throttled: bool,
    /// Only the connections of this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Sort by this field: texts in ascending order, numbers in descending order
    #[arg(long, value_name = "FIELD", default_value = "traffic", value_parser = sort_key())]
    sort: SortKey,
    /// Reverse the order
    #[arg(long)]
    reverse: bool,
    /// Show at most this many connections, up to 2000
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=LISTED_MAX as u64))]
    limit: usize,
}

fn sort_key() -> impl TypedValueParser<Value = SortKey> {
    let names = PossibleValuesParser::new(SortKey::ALL.map(SortKey::name));
    names.map(|name| SortKey::from_name(&name).expect("one of the names"))
}

impl Client {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let ClientCommand::List(list) = self.command;
        list.run(&mut self.connect.connect()?, self.json)
    }
}

impl List {
    /// Prints the connections of the brokers that respond, and then fails if any other is missing.
    fn run(self, driver: &mut Driver, is_json: bool) -> Result<(), Failure> {
        let order = Order { key: self.sort, is_descending: self.sort.is_number() != self.reverse };
        let filter = self.filter.unwrap_or_default();
        let selection = Selection { filter, only_throttled: self.throttled, order, limit: self.limit };
        let brokers = match self.broker {
            Some(id) => vec![id],
            None => describe_brokers(driver)?.iter().map(|broker| broker.id).collect(),
        };

        let mut list = ConnectionList::default();
        let mut missing = Vec::new();
        for broker in brokers {
            match request(driver, selection.call(broker), |response| connection_list::decode(broker, response)) {
                Ok(Ok(of_broker)) => list.merge(of_broker, order, self.limit),
                Ok(Err(ListError::Rejected(code))) => {
                    return Err(Failure::new(format!("cannot list connections: {code}")));
                }
                Ok(Err(error @ ListError::Unsupported)) => missing.push(format!("broker {broker}: {error}")),
                Err(failure) => missing.push(format!("broker {broker}: {}", failure.message)),
            }
        }

        if is_json {
            show(|out| out.json(&list.connections.iter().map(to_json).collect()))?;
        } else {
            show(|out| out.table(&table(&list.connections, out.is_terminal())))?;
        }
        if list.count > list.connections.len() {
            notice(format_args!(
                "showing {} of {} connections; use --limit or --filter",
                list.connections.len(),
                list.count
            ));
        }
        if !missing.is_empty() {
            return Err(Failure::new(format!("cannot list the connections of {}", missing.join("; "))));
        }
        Ok(())
    }
}

fn last_error(connection: &ListedConnection) -> Option<String> {
    (connection.activity.errors > 0).then(|| ErrorCode(connection.activity.last_error).to_string())
}

/// Escapes a client id. On a terminal, it is shortened, since one long id would widen every row.
fn client_cell(client_id: &str, is_terminal: bool) -> String {
    const WIDTH_MAX: usize = 80;

    let text = corelog_wire::printable::printable(&text_or_dash(client_id));
    match text.char_indices().nth(WIDTH_MAX) {
        Some((end, _)) if is_terminal => format!("{}...", &text[..end]),
        Some(_) | None => text,
    }
}

fn table(connections: &[ListedConnection], is_terminal: bool) -> Table {
    let bytes = |rate: i64| if is_terminal { size::show(rate.unsigned_abs()) } else { rate.to_string() };
    let time = |ms: i64| {
        // Rounding up keeps a short throttle time visible.
        let seconds = ms.unsigned_abs().div_ceil(1_000);
        if is_terminal {
            humantime::format_duration(Duration::from_secs(seconds)).to_string()
        } else {
            seconds.to_string()
        }
    };

    let mut table = Table::new(&[
        "CLIENT",
        "PRINCIPAL",
        "ADDRESS",
        "BROKER",
        "SOFTWARE",
        "VERSION",
        "AGE",
        "REQ/S",
        "IN/S",
        "OUT/S",
        "ERRORS",
        "LAST ERROR",
        "THROTTLED",
        "TOPICS",
    ]);
    for connection in connections {
        let activity = connection.activity;
        let more = if connection.has_more_topics { ",..." } else { "" };
        table.row([
            client_cell(&connection.client_id, is_terminal),
            connection.principal.clone(),
            connection.address.clone(),
            connection.broker.to_string(),
            text_or_dash(&connection.software_name),
            text_or_dash(&connection.software_version),
            time(activity.age_ms),
            format!("{:.1}", activity.request_rate),
            bytes(activity.in_rate),
            bytes(activity.out_rate),
            activity.errors.to_string(),
            or_dash(last_error(connection)),
            time(activity.throttled_ms),
            text_or_dash(&connection.topics.join(",")) + more,
        ]);
    }
    table
}

fn to_json(connection: &ListedConnection) -> Value {
    let activity = connection.activity;
    json!({
        "client": connection.client_id,
        "principal": connection.principal,
        "address": connection.address,
        "broker": connection.broker,
        "listener": connection.listener,
        "software": connection.software_name,
        "version": connection.software_version,
        "ageSeconds": activity.age_ms as f64 / 1e3,
        "requestsPerSecond": activity.request_rate,
        "bytesInPerSecond": activity.in_rate,
        "bytesOutPerSecond": activity.out_rate,
        "errors": activity.errors,
        "lastError": last_error(connection),
        "throttled": activity.is_throttled,
        "throttledSeconds": activity.throttled_ms as f64 / 1e3,
        "topics": connection.topics,
        "moreTopics": connection.has_more_topics,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_is_escaped_and_fits_a_terminal() {
        assert_eq!(client_cell("a\nb", true), r"a\u000ab");
        assert_eq!(
            [true, false].map(|is_terminal| client_cell(&"ë".repeat(128), is_terminal).chars().count()),
            [83, 128]
        );
    }
}
