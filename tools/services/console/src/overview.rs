//! The start page: cluster health, brokers, and their load.

use std::collections::BTreeMap;
use std::time::Duration;

use askama::Template;
use corelog_client::admin::{self, LogDir};
use corelog_client::cluster_admin;
use corelog_client::health::PartitionState;
use corelog_client::load::{self, Load};
use corelog_wire::api::describe_cluster::LoadSample;

use crate::charts::{self, Charts, Unit};
use crate::format;
use crate::node::used_fraction;
use crate::page::{Badge, Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table};
use crate::topics::{Health, with_replica_columns};

/// Unhealthy partitions per page.
const UNHEALTHY_ROWS: usize = 10;

/// A broker or a member of the metadata quorum.
#[derive(Default)]
struct Node {
    id: i32,
    address: String,
    rack: String,
    /// `None` for a dedicated controller.
    state: Option<Badge>,
    is_up: bool,
    quorum_role: &'static str,
    leaders: usize,
    replicas: usize,
    out_of_sync: usize,
    load: Option<LoadSample>,
    /// The used fraction of its fullest volume.
    disk: Option<f64>,
}

fn node_table(query: &Query, nodes: &[Node], may_describe: bool) -> PageResult {
    let throughput =
        |rate: Option<f64>| Cell::formatted(rate.map(|it| it as i64), |rate| Unit::BytesPerSecond.format(rate as f64));
    let has_page = |node: &Node| may_describe && node.is_up;
    let mut table = Table::new("nodes", query, "No nodes.")
        .text(
            "Node",
            |it: &Node| if has_page(it) { Cell::id(it.id).linked("node", "id", it.id) } else { Cell::id(it.id) },
        )
        .text("State", |it| Cell::badge(it.state.clone().unwrap_or(Badge::neutral("Controller only"))))
        .text("Address", |it| Cell::text(&it.address).with_note(&it.rack))
        .text("Quorum", |it| Cell::text(it.quorum_role))
        .number("Leaders", |it| Cell::count(it.leaders))
        .number("Replicas", |it| Cell::count(it.replicas))
        .number("Out of sync", |it| Cell::count(it.out_of_sync));
    if may_describe {
        table = table
            .number("Produced", |it| throughput(it.load.map(|load| load.produced_bytes)))
            .number("Consumed", |it| throughput(it.load.map(|load| load.consumed_bytes)))
            .number("Disk used", |it| Cell::fraction(it.disk));
    }
    table.render(nodes)
}

/// Returns the used fraction of each broker's fullest volume.
fn disks(session: &mut Session, brokers: &[i32]) -> BTreeMap<i32, f64> {
    let calls = brokers.iter().map(|id| admin::describe_volumes(*id));
    let responses = session.call_all(calls, admin::decode_describe_log_dirs);
    let fullest = |dirs: Vec<LogDir>| dirs.iter().filter_map(used_fraction).reduce(f64::max);
    brokers.iter().zip(responses).filter_map(|(id, dirs)| Some((*id, fullest(dirs?.ok()?)?))).collect()
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    cluster_id: String,
    state: Badge,
    brokers_up: usize,
    broker_count: usize,
    controller: Option<i32>,
    may_describe: bool,
    topic_count: usize,
    health: Health,
    nodes: Markup,
    unhealthy: Option<Markup>,
    charts: Charts<'a>,
}

pub(crate) fn show(session: &mut Session, query: &Query) -> PageResult {
    let mut charts = Charts::new(query, "Cluster load")?;
    let (cluster, may_describe) = session.cluster()?;

    // Without a controller, a dead broker is not fenced. Only a request shows that it is up.
    let unfenced: Vec<_> = cluster.brokers.iter().filter(|it| !it.is_fenced).map(|it| it.id).collect();
    let calls = unfenced.iter().map(|id| load::describe_load(*id, charts.window()));
    let responses = session.call_all(calls, load::decode_describe_load);
    let up: BTreeMap<i32, Load> = unfenced.iter().zip(responses).filter_map(|(id, load)| Some((*id, load?))).collect();
    let disks = if may_describe { disks(session, &unfenced) } else { BTreeMap::new() };
    let mut topics = session.topics(None).ok_or_else(PageError::no_response)?;

    // This request waits for the controller, and would delay later ones on its connection.
    let describe_quorum =
        || session.call(cluster_admin::describe_quorum(), cluster_admin::decode_describe_quorum)?.ok();
    let quorum = may_describe.then(describe_quorum).flatten();
    let controller = quorum.as_ref().and_then(|quorum| quorum.leader);
    if controller.is_none() {
        session.remove_failed_brokers(&mut topics);
    }

    let mut nodes: BTreeMap<i32, Node> = BTreeMap::new();
    for broker in &cluster.brokers {
        let is_up = up.contains_key(&broker.id);
        let state = match (broker.is_fenced, is_up) {
            (true, _) => Badge::bad("Fenced"),
            (false, false) => Badge::bad("Unreachable"),
            (false, true) => Badge::good("Up"),
        };
        let address = broker.address.to_string();
        let rack = broker.rack.clone().unwrap_or_default();
        let load = up.get(&broker.id).and_then(|load| charts::sample_at(load, Duration::ZERO)).copied();
        let disk = disks.get(&broker.id).copied();
        nodes.insert(broker.id, Node { address, rack, state: Some(state), is_up, load, disk, ..Node::default() });
    }
    // A replaced disk can appear as both an observer and a voter.
    for member in quorum.iter().flat_map(|quorum| &quorum.members) {
        let role = &mut nodes.entry(member.id).or_default().quorum_role;
        *role = match member.is_voter {
            true if controller == Some(member.id) => "Active controller",
            true => "Voter",
            false if role.is_empty() => "Observer",
            false => role,
        };
    }
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&*topic.name, it)));
    for (_, partition) in partitions.clone() {
        for id in &partition.replicas {
            let node = nodes.entry(*id).or_default();
            node.state.get_or_insert(Badge::bad("Unregistered"));
            node.replicas += 1;
            node.leaders += usize::from(partition.leader == Some(*id));
            node.out_of_sync += usize::from(!partition.isr.contains(id));
        }
    }
    let nodes: Vec<_> = nodes.into_iter().map(|(id, node)| Node { id, ..node }).collect();

    let health = Health::of(partitions.clone().map(|(_, it)| it));
    let worst_first = [PartitionState::Offline, PartitionState::UnderMinIsr, PartitionState::UnderReplicated]
        .map(|state| partitions.clone().filter(move |(_, it)| it.state() == state));
    let unhealthy: Vec<_> = worst_first.into_iter().flatten().collect();
    let table = Table::new("unhealthy", query, "").secondary().rows_per_page(UNHEALTHY_ROWS);
    let table = with_replica_columns(table.name("Topic", |(topic, _): &(&str, _)| Cell::topic(topic)));
    let unhealthy = if unhealthy.is_empty() { None } else { Some(table.render(&unhealthy)?) };

    let state = if may_describe && controller.is_none() {
        session.warn("Without an active controller, no leader is elected and no broker is fenced.");
        Badge::bad("No active controller")
    } else if health.offline > 0 {
        Badge::bad("Partitions offline")
    } else if health.under_min_isr > 0 {
        Badge::bad("Partitions under min ISR")
    } else if disks.values().any(|used| *used >= 1.0) {
        Badge::bad("Disk full")
    } else if health.under_replicated > 0 || up.len() < cluster.brokers.len() {
        Badge::warning("Degraded")
    } else {
        Badge::good("Healthy")
    };

    if may_describe {
        let missing = nodes.iter().filter(|node| node.state.is_some() && node.load.is_none());
        charts.remark = match format::first_names(missing.map(|node| node.id)) {
            ids if !ids.is_empty() => format!("Incomplete: no samples from broker {ids}"),
            _ if up.len() > 1 => "The latency is that of the slowest broker".to_owned(),
            _ => String::new(),
        };
        charts.draw(up.values());
    }
    Ok(Markup::of(&Overview {
        state,
        brokers_up: up.len(),
        broker_count: cluster.brokers.len(),
        cluster_id: cluster.id,
        controller,
        may_describe,
        topic_count: topics.len(),
        health,
        nodes: node_table(query, &nodes, may_describe)?,
        unhealthy,
        charts,
    }))
}
