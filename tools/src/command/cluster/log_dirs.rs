//! `corelog cluster log-dirs` (KIP-113).

use std::collections::BTreeMap;

use clap::Args;
use corelog_client::admin::{self, LogDir};
use serde_json::{Value, json};

use super::admin::Admin;
use crate::connect::no_such_topic;
use crate::exit::Failure;
use crate::output::{Output, OutputError, Table, count, show};
use crate::requests::request;
use crate::size;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog cluster log-dirs\n  \
    corelog cluster log-dirs --topic orders --topic payments\n  \
    corelog cluster log-dirs | sort -t \"$(printf '\\t')\" -k5,5nr | head")]
pub(super) struct LogDirs {
    /// Show only this topic; may be repeated
    #[arg(long, short = 't', value_name = "TOPIC")]
    topic: Vec<String>,
}

impl LogDirs {
    pub(super) fn run(&self, admin: &mut Admin, json: bool) -> Result<(), Failure> {
        let mut directories: Vec<(i32, LogDir)> = Vec::new();
        for broker in admin.cluster()?.brokers {
            let call = admin::describe_log_dirs(broker.id);
            let found = request(&mut admin.driver, call, admin::decode_describe_log_dirs)?.map_err(|rejected| {
                Failure::new(format!("cannot describe the log directories of broker {}: {rejected}", broker.id))
            })?;
            directories.extend(found.into_iter().map(|directory| (broker.id, directory)));
        }

        for topic in &self.topic {
            let mut replicas = directories.iter().flat_map(|(_, directory)| &directory.replicas);
            if !replicas.any(|replica| replica.topic == *topic) {
                return Err(Failure::new(no_such_topic(topic)));
            }
        }
        let is_filtered = !self.topic.is_empty();
        if is_filtered {
            for (_, directory) in &mut directories {
                directory.replicas.retain(|replica| self.topic.contains(&replica.topic));
            }
        }

        show(|out| match (json, out.is_terminal()) {
            (true, _) => out.json(&to_json(&directories)),
            (false, true) => print_terminal(out, &directories, is_filtered),
            (false, false) => out.table(&to_table(&directories)),
        })
    }
}

fn bytes(directory: &LogDir) -> u64 {
    directory.replicas.iter().map(|replica| u64::try_from(replica.bytes).unwrap_or(0)).sum()
}

fn to_table(directories: &[(i32, LogDir)]) -> Table {
    let mut table = Table::new(&["BROKER", "DIRECTORY", "TOPIC", "PARTITION", "BYTES"]);
    for (broker, directory) in directories {
        for replica in &directory.replicas {
            table.row([
                broker.to_string(),
                directory.path.clone(),
                replica.topic.clone(),
                replica.partition.to_string(),
                replica.bytes.to_string(),
            ]);
        }
    }
    table
}

/// Prints one table per log directory, then totals per topic.
fn print_terminal(out: &mut Output, directories: &[(i32, LogDir)], is_filtered: bool) -> Result<(), OutputError> {
    let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (broker, directory) in directories {
        out.heading(&heading(*broker, directory))?;
        let mut table = Table::new(&["TOPIC", "PARTITION", "BYTES", ""]);
        for replica in &directory.replicas {
            let state = if replica.is_future { "future replica" } else { "" };
            table.row([
                replica.topic.clone(),
                replica.partition.to_string(),
                replica.bytes.to_string(),
                state.to_owned(),
            ]);

            let (replicas, bytes) = topics.entry(&replica.topic).or_default();
            *replicas += 1;
            *bytes += u64::try_from(replica.bytes).unwrap_or(0);
        }

        if is_filtered {
            out.table(&table)?;
        } else {
            out.partition_table(table)?;
        }
        out.line("")?;
    }

    let mut table = Table::new(&["TOPIC", "REPLICAS", "BYTES", ""]);
    for (topic, (replicas, bytes)) in topics {
        table.row([topic.to_owned(), replicas.to_string(), bytes.to_string(), size::show(bytes)]);
    }
    out.table(&table)
}

fn heading(broker: i32, directory: &LogDir) -> String {
    let free_space = match (directory.usable_bytes, directory.total_bytes) {
        (Some(usable), Some(total)) => format!(
            ", {} free of {}",
            size::show(u64::try_from(usable).unwrap_or(0)),
            size::show(u64::try_from(total).unwrap_or(0))
        ),
        _ => String::new(),
    };
    let error = if directory.error.is_none() { String::new() } else { format!(", {}", directory.error) };
    let replicas = count(directory.replicas.len() as u64, "replica");
    let used = size::show(bytes(directory));
    format!("broker {broker}, {}: {replicas}, {used}{free_space}{error}", directory.path)
}

fn to_json(directories: &[(i32, LogDir)]) -> Value {
    let mut entries = Vec::new();
    for (broker, directory) in directories {
        let mut replicas = Vec::new();
        for replica in &directory.replicas {
            replicas.push(json!({
                "topic": replica.topic,
                "partition": replica.partition,
                "bytes": replica.bytes,
                "offsetLag": replica.offset_lag,
                "moving": replica.is_future,
            }));
        }
        entries.push(json!({
            "broker": broker,
            "directory": directory.path,
            "error": (!directory.error.is_none()).then(|| directory.error.to_string()),
            "bytes": bytes(directory),
            "volumeBytes": directory.total_bytes,
            "volumeFreeBytes": directory.usable_bytes,
            "replicas": replicas,
        }));
    }
    entries.into()
}
