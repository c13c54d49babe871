//! The start page: cluster health, brokers, and the load of this node.

use std::collections::BTreeMap;
use std::time::Instant;

use askama::Template;
use corelog_client::admin::{self, PartitionDescription};
use corelog_client::call::Target;
use corelog_client::cluster_admin;
use corelog_client::health::PartitionState;

use crate::charts::{Chart, Core, History, RANGES};
use crate::format;
use crate::page::{Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::topics::{Badge, Health, replicas};

/// Unhealthy partitions per page.
const UNHEALTHY_ROWS: usize = 10;

/// A broker or a member of the metadata quorum.
#[derive(Default)]
struct Node {
    address: String,
    rack: String,
    /// `None` for a dedicated controller.
    state: Option<Badge>,
    quorum_role: &'static str,
    leaders: usize,
    replicas: usize,
    out_of_sync: usize,
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    query: &'a Query,
    node_id: i32,
    cluster_id: String,
    state: Badge,
    brokers_up: usize,
    broker_count: usize,
    controller: Option<i32>,
    may_describe: bool,
    topic_count: usize,
    health: Health,
    nodes: BTreeMap<i32, Node>,
    unhealthy: Vec<(&'a str, &'a PartitionDescription)>,
    pager: Markup,
    minutes: u64,
    charts: Vec<Chart>,
    cores: Vec<Core>,
}

pub(crate) fn show(session: &mut Session, query: &Query, node_id: i32, history: &History) -> PageResult {
    let minutes = query.number("minutes")?.filter(|it| RANGES.contains(it)).unwrap_or(RANGES[0]);
    let (cluster, may_describe) = session.cluster()?;
    let topics = session.topics(None).ok_or_else(PageError::no_response)?;
    // Without a controller, a dead broker is not fenced.
    let unfenced: Vec<_> = cluster.brokers.iter().filter(|it| !it.is_fenced).map(|it| it.id).collect();
    let probes = unfenced.iter().map(|id| admin::describe_cluster().to(Target::Broker(*id)));
    let responses = session.call_all(probes, |_| Ok(()));
    let up: Vec<_> = unfenced.iter().zip(responses).filter_map(|(id, response)| response.map(|()| *id)).collect();
    // This request waits for the controller, and would delay later ones on its connection.
    let describe_quorum =
        || session.call(cluster_admin::describe_quorum(), cluster_admin::decode_describe_quorum)?.ok();
    let quorum = may_describe.then(describe_quorum).flatten();
    let controller = quorum.as_ref().and_then(|quorum| quorum.leader);

    let mut nodes: BTreeMap<i32, Node> = BTreeMap::new();
    for broker in &cluster.brokers {
        let state = match (broker.is_fenced, up.contains(&broker.id)) {
            (true, _) => Badge::bad("Fenced"),
            (false, false) => Badge::bad("Unreachable"),
            (false, true) => Badge::good("Up"),
        };
        let address = broker.address.to_string();
        let rack = broker.rack.clone().unwrap_or_default();
        nodes.insert(broker.id, Node { address, rack, state: Some(state), ..Node::default() });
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
    let health = Health::of(partitions.clone().map(|(_, it)| it));
    let worst_first = [PartitionState::Offline, PartitionState::UnderMinIsr, PartitionState::UnderReplicated]
        .map(|state| partitions.clone().filter(move |(_, it)| it.state() == state));
    let (unhealthy, pager) = query.paginate("page", UNHEALTHY_ROWS, worst_first.into_iter().flatten())?;
    let state = if may_describe && controller.is_none() {
        session.warn(
            "Without an active controller, leaders and ISRs are not updated. More partitions may be unavailable.",
        );
        Badge::bad("No active controller")
    } else if health.offline > 0 {
        Badge::bad("Partitions offline")
    } else if health.under_min_isr > 0 {
        Badge::bad("Partitions under min ISR")
    } else if health.under_replicated > 0 || up.len() < cluster.brokers.len() {
        Badge::warning("Degraded")
    } else {
        Badge::good("Healthy")
    };
    let (charts, cores) = if may_describe { history.draw(Instant::now(), minutes) } else { Default::default() };
    Ok(Markup::of(&Overview {
        query,
        node_id,
        state,
        brokers_up: up.len(),
        broker_count: cluster.brokers.len(),
        cluster_id: cluster.id,
        controller,
        may_describe,
        topic_count: topics.len(),
        health,
        nodes,
        unhealthy,
        pager,
        minutes,
        charts,
        cores,
    }))
}
