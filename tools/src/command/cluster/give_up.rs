//! `corelog cluster give-up`: drops corrupt records that have no intact copy.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_base::config::LOST_OFFSETS_CONFIG;
use corelog_client::admin::{self, ApiError, Resource};
use corelog_client::call::Target;
use corelog_client::connection::Response;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_wire::api::describe_configs::BROKER_RESOURCE;
use serde_json::json;

use super::admin::{Admin, id_list};
use crate::connect::seconds;
use crate::exit::Failure;
use crate::output::{Table, count, notice, show};
use crate::requests::{config_change, topic_resource};

/// Selects an entry `<key>.<broker id>.<partition>.<topic>` for each replica with unrepaired records.
const UNREPAIRED_KEY: &str = "corelog.unrepaired";

#[derive(Debug, Args)]
#[command(after_help = "Columns: topic, partition, first offset, last offset. Nothing changes without --execute.\n\n\
    Examples:\n  corelog cluster give-up orders\n  corelog cluster give-up orders --execute")]
pub(super) struct GiveUp {
    /// Topic name
    topic: String,
    /// Include records that an unavailable replica or object store may still have
    #[arg(long)]
    force: bool,
    /// Drop the records, instead of only printing them. This cannot be undone
    #[arg(long)]
    execute: bool,
    /// Time for the brokers to rewrite their segments
    #[arg(long, value_name = "DURATION", value_parser = seconds, default_value = "10m")]
    wait: Duration,
}

/// Consecutive corrupt offsets of a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offsets {
    topic: String,
    partition: i32,
    first: i64,
    last: i64,
}

/// Offsets for which brokers have found no intact copy.
pub(super) struct Unrepaired {
    offsets: Offsets,
    nodes: Vec<i32>,
    /// Whether one of them has asked every replica and the object store.
    is_lost: bool,
}

impl fmt::Display for Unrepaired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Offsets { topic, partition, first, last } = &self.offsets;
        write!(f, "offsets {first} to {last} of {topic}-{partition} are corrupt")?;
        if self.is_lost {
            write!(f, " and have no intact copy; `corelog cluster give-up {topic}` drops them")
        } else {
            let noun = if self.nodes.len() == 1 { "node" } else { "nodes" };
            write!(f, " on {noun} {}, and wait for a usable copy or for disk space", id_list(&self.nodes))
        }
    }
}

/// Returns the unrepaired offsets of all topics. The inner error is the broker's refusal to list them.
pub(super) fn find(admin: &mut Admin) -> Result<Result<Vec<Unrepaired>, ApiError>, Failure> {
    let cluster = Resource { kind: BROKER_RESOURCE, name: String::new() };
    let build = || admin::describe_configs(vec![cluster.clone()], Some(vec![UNREPAIRED_KEY.to_owned()]), false);
    let decode = |response: &Response| admin::decode_describe_configs(response).map(Ok);
    let entries = match admin.request("read the unrepaired offsets", build, decode)?.pop() {
        Some((_, Ok(entries))) => entries,
        Some((_, Err(error))) => return Ok(Err(error)),
        None => Vec::new(),
    };

    let mut found = BTreeMap::new();
    for entry in entries {
        for range in entry.value.unwrap_or_default().split(',') {
            let Some((node, offsets)) = parse(&entry.name, range) else { continue };
            let known =
                found.entry(offsets.clone()).or_insert(Unrepaired { offsets, nodes: Vec::new(), is_lost: false });
            known.nodes.push(node);
            known.is_lost |= !range.ends_with('?');
        }
    }
    Ok(Ok(found.into_values().collect()))
}

fn parse(name: &str, range: &str) -> Option<(i32, Offsets)> {
    let (node, rest) = name.strip_prefix(UNREPAIRED_KEY)?.strip_prefix('.')?.split_once('.')?;
    let (partition, topic) = rest.split_once('.')?;
    let (first, last) = range.trim_end_matches('?').split_once('-')?;
    let offsets = Offsets {
        topic: topic.to_owned(),
        partition: partition.parse().ok()?,
        first: first.parse().ok()?,
        last: last.parse().ok()?,
    };
    Some((node.parse().ok()?, offsets))
}

impl GiveUp {
    pub(super) fn run(&self, admin: &mut Admin, json: bool) -> Result<(), Failure> {
        let (selected, awaited): (Vec<_>, Vec<_>) =
            self.find(admin)?.into_iter().partition(|it| it.is_lost || self.force);
        for unrepaired in awaited {
            notice(format_args!("{unrepaired}; --force includes them"));
        }
        let selected: Vec<_> = selected.into_iter().map(|it| it.offsets).collect();
        if selected.is_empty() {
            return Err(Failure::new(format!("no records of topic {} are known to be lost", self.topic)));
        }
        if self.execute {
            self.drop_records(admin, &selected)?;
        }

        let mut table = Table::new(&["TOPIC", "PARTITION", "FIRST OFFSET", "LAST OFFSET"]);
        let mut entries = Vec::new();
        for Offsets { topic, partition, first, last } in &selected {
            table.row([topic.clone(), partition.to_string(), first.to_string(), last.to_string()]);
            entries.push(json!({ "partition": partition, "firstOffset": first, "lastOffset": last }));
        }
        let report = json!({ "topic": self.topic, "executed": self.execute, "ranges": entries });
        show(|out| if json { out.json(&report) } else { out.table(&table) })?;

        if !self.execute && !json {
            let total = selected.iter().map(|it| it.last.abs_diff(it.first) + 1).sum();
            notice(format_args!("dry run; use --execute to give up at most {}", count(total, "record")));
        }
        Ok(())
    }

    fn find(&self, admin: &mut Admin) -> Result<Vec<Unrepaired>, Failure> {
        let mut found =
            find(admin)?.map_err(|error| Failure::new(format!("cannot read the unrepaired offsets: {error}")))?;
        found.retain(|it| it.offsets.topic == self.topic);
        Ok(found)
    }

    /// Records the operator's consent, and waits until the running brokers have acted on it.
    fn drop_records(&self, admin: &mut Admin, selected: &[Offsets]) -> Result<(), Failure> {
        let ranges: Vec<_> = selected.iter().map(|it| format!("{}:{}-{}", it.partition, it.first, it.last)).collect();
        let change = config_change(LOST_OFFSETS_CONFIG, Some(&ranges.join(",")));
        admin.alter("give up the records", &Target::Any, &[(topic_resource(&self.topic), vec![change])])?;

        let started = Instant::now();
        loop {
            let running = super::admin::running(&admin.brokers()?.1);
            let is_pending =
                |it: &Unrepaired| selected.contains(&it.offsets) && it.nodes.iter().any(|id| running.contains(id));
            if !self.find(admin)?.iter().any(is_pending) {
                return Ok(());
            }
            if started.elapsed() >= self.wait {
                return Err(Failure::new("the brokers have yet to drop the records; see `corelog cluster health`"));
            }
            std::thread::sleep(RETRY_BACKOFF);
        }
    }
}
