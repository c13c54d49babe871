//! The start page: cluster health, brokers, and their load.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use askama::Template;
use corelog_client::admin::{BrokerDescription, ClusterDescription, PartitionDescription, TopicDescription};
use corelog_client::cluster_admin::Quorum;
use corelog_client::health::{self, ClockSkew, PartitionState, Racks};
use corelog_client::load::{self, Load};
use corelog_client::{admin, cluster_admin};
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

impl Node {
    fn new(id: i32) -> Self {
        Self { id, ..Self::default() }
    }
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

    let mut disks = BTreeMap::new();
    for (id, response) in brokers.iter().zip(responses) {
        let Some(Ok(dirs)) = response else { continue };
        if let Some(fullest) = dirs.iter().filter_map(used_fraction).reduce(f64::max) {
            disks.insert(*id, fullest);
        }
    }
    disks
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
    let state = ClusterState::read(session, &charts)?;
    if state.lacks_controller() {
        session.warn("Without an active controller, no leader is elected and no broker is fenced.");
    }
    for (id, reason) in &state.demotions {
        session.warn(format_args!("Broker {id} is demoted: {reason}."));
    }
    for skew in &state.clock_skews {
        session.warn(format_args!("The {skew}."));
    }

    let racks = Racks::new(&state.cluster.brokers);
    let sharing = state.partitions().filter(|(_, partition)| racks.is_needlessly_shared(partition));
    let names = format::first_names(sharing.map(|(topic, partition)| format!("{topic}-{}", partition.index)));
    if !names.is_empty() {
        session.warn(format_args!("Replicas share a rack although another rack has none: {names}."));
    }

    let nodes = state.nodes();
    let health = Health::of(state.partitions().map(|(_, partition)| partition));
    let unhealthy = unhealthy_table(query, &state)?;
    if state.may_describe {
        charts.remark = chart_remark(&nodes);
        charts.draw(state.loads.values());
    }

    Ok(Markup::of(&Overview {
        state: state.badge(&health),
        brokers_up: state.loads.len(),
        broker_count: state.cluster.brokers.len(),
        controller: state.controller(),
        cluster_id: state.cluster.id,
        may_describe: state.may_describe,
        topic_count: state.topics.len(),
        health,
        nodes: node_table(query, &nodes, state.may_describe)?,
        unhealthy,
        charts,
    }))
}

/// Renders the partitions that are not healthy, the worst first, if there are any.
fn unhealthy_table(query: &Query, cluster: &ClusterState) -> Result<Option<Markup>, PageError> {
    let mut rows = Vec::new();
    for state in [PartitionState::Offline, PartitionState::UnderMinIsr, PartitionState::UnderReplicated] {
        rows.extend(cluster.partitions().filter(|(_, partition)| partition.state() == state));
    }
    if rows.is_empty() {
        return Ok(None);
    }

    let table = Table::new("unhealthy", query, "").secondary().rows_per_page(UNHEALTHY_ROWS);
    let table = with_replica_columns(table.name("Topic", |(topic, _): &(&str, _)| Cell::topic(topic)));
    Ok(Some(table.render(&rows)?))
}

fn chart_remark(nodes: &[Node]) -> String {
    let missing = nodes.iter().filter(|node| node.state.is_some() && node.load.is_none());
    let ids = format::first_names(missing.map(|node| node.id));
    if !ids.is_empty() {
        format!("Incomplete: no samples from broker {ids}")
    } else if nodes.iter().filter(|node| node.is_up).count() > 1 {
        "The latency is that of the slowest broker".to_owned()
    } else {
        String::new()
    }
}

/// The responses from which the page is made.
struct ClusterState {
    cluster: ClusterDescription,
    /// Whether the user may describe the cluster. If not, the disks and the quorum are unknown.
    may_describe: bool,
    /// The load of each broker that has responded.
    loads: BTreeMap<i32, Load>,
    /// The used fraction of each broker's fullest volume.
    disks: BTreeMap<i32, f64>,
    /// The reason for each demoted broker.
    demotions: BTreeMap<i32, String>,
    clock_skews: Vec<ClockSkew>,
    topics: Vec<TopicDescription>,
    quorum: Option<Quorum>,
}

impl ClusterState {
    fn read(session: &mut Session, charts: &Charts<'_>) -> Result<Self, PageError> {
        let (cluster, may_describe) = session.cluster()?;

        // Without a controller, a dead broker is not fenced. Only a request shows that it is up.
        let unfenced: Vec<_> = cluster.brokers.iter().filter(|it| !it.is_fenced).map(|it| it.id).collect();
        let calls = unfenced.iter().map(|id| load::describe_load(*id, charts.window()));
        let started = SystemTime::now();
        let responses = session.call_all(calls, load::decode_describe_load);
        let mut loads = BTreeMap::new();
        for (id, response) in unfenced.iter().zip(responses) {
            if let Some(load) = response {
                loads.insert(*id, load);
            }
        }

        let clocks = loads.iter().filter_map(|(id, load)| Some((*id, load.clock_ms?))).collect();
        let clock_skews = ClockSkew::find(&clocks, started, SystemTime::now());

        let disks = if may_describe { disks(session, &unfenced) } else { BTreeMap::new() };
        let topics = session.topics(None).ok_or_else(PageError::no_response)?;
        let demotions = session.call(health::describe_demotions(), health::decode_demotions).unwrap_or_default();
        let mut state = Self { cluster, may_describe, loads, disks, demotions, clock_skews, topics, quorum: None };

        // This request waits for the controller, and would delay later ones on its connection.
        if may_describe {
            let response = session.call(cluster_admin::describe_quorum(), cluster_admin::decode_describe_quorum);
            state.quorum = response.and_then(Result::ok);
        }
        if state.controller().is_none() {
            session.remove_failed_brokers(&mut state.topics);
        }
        Ok(state)
    }

    fn controller(&self) -> Option<i32> {
        self.quorum.as_ref()?.leader
    }

    fn lacks_controller(&self) -> bool {
        self.may_describe && self.controller().is_none()
    }

    /// Returns all partitions, each with the name of its topic.
    fn partitions(&self) -> impl Iterator<Item = (&str, &PartitionDescription)> {
        self.topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (topic.name.as_str(), partition)))
    }

    /// Returns the brokers, the quorum members and the unregistered nodes that have replicas, ordered by id.
    fn nodes(&self) -> Vec<Node> {
        let mut nodes = BTreeMap::new();
        for broker in &self.cluster.brokers {
            nodes.insert(broker.id, self.broker_node(broker));
        }

        for member in self.quorum.iter().flat_map(|quorum| &quorum.members) {
            let node = nodes.entry(member.id).or_insert_with(|| Node::new(member.id));
            if member.is_voter {
                node.quorum_role = if self.controller() == Some(member.id) { "Active controller" } else { "Voter" };
            } else if node.quorum_role.is_empty() {
                // A replaced disk can appear as both an observer and a voter.
                node.quorum_role = "Observer";
            }
        }

        for (_, partition) in self.partitions() {
            for id in &partition.replicas {
                let node = nodes.entry(*id).or_insert_with(|| Node::new(*id));
                node.state.get_or_insert(Badge::bad("Unregistered"));
                node.replicas += 1;
                node.leaders += usize::from(partition.leader == Some(*id));
                node.out_of_sync += usize::from(!partition.isr.contains(id));
            }
        }
        nodes.into_values().collect()
    }

    fn broker_node(&self, broker: &BrokerDescription) -> Node {
        let load = self.loads.get(&broker.id);
        let is_up = load.is_some();
        let state = match (broker.is_fenced, is_up) {
            (true, _) => Badge::bad("Fenced"),
            (false, false) => Badge::bad("Unreachable"),
            (false, true) if self.demotions.contains_key(&broker.id) => Badge::warning("Demoted"),
            (false, true) => Badge::good("Up"),
        };

        Node {
            address: broker.address.to_string(),
            rack: broker.rack.clone().unwrap_or_default(),
            state: Some(state),
            is_up,
            load: load.and_then(|load| charts::sample_at(load, Duration::ZERO)).copied(),
            disk: self.disks.get(&broker.id).copied(),
            ..Node::new(broker.id)
        }
    }

    /// Names the cluster's worst problem.
    fn badge(&self, health: &Health) -> Badge {
        if self.lacks_controller() {
            Badge::bad("No active controller")
        } else if health.offline > 0 {
            Badge::bad("Partitions offline")
        } else if health.under_min_isr > 0 {
            Badge::bad("Partitions under min ISR")
        } else if self.disks.values().any(|used| *used >= 1.0) {
            Badge::bad("Disk full")
        } else if !self.demotions.is_empty() {
            Badge::warning("Broker demoted")
        } else if !self.clock_skews.is_empty() {
            Badge::warning("Clock skew")
        } else if health.under_replicated > 0 || self.loads.len() < self.cluster.brokers.len() {
            Badge::warning("Degraded")
        } else {
            Badge::good("Healthy")
        }
    }
}
