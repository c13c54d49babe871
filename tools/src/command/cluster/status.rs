//! `corelog cluster status`.
//!
//! The command must work during an outage, so whatever needs the controller or a particular broker is optional.

use super::admin::{Admin, Partitions, id_list};
use crate::exit::Failure;
use crate::output::{Output, OutputError, Table, count, notice, show};
use crate::size;
use corelog_client::admin::{BrokerDescription, PartitionDescription};
use corelog_client::cluster_admin::{Quorum, QuorumMember, Reassignment, TopicPartition};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time allowed for each optional request.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum partitions listed on a terminal.
const LISTED_MAX: usize = 20;

/// A broker, a quorum member, or an unregistered node that still has replicas.
#[derive(Default)]
struct Node {
    broker: Option<BrokerDescription>,
    member: Option<QuorumMember>,
    /// Not fenced, but did not respond.
    is_unreachable: bool,
    is_cordoned: bool,
    throttle: Option<u64>,
    leaders: usize,
    replicas: usize,
    out_of_sync: usize,
}

impl Node {
    fn state(&self) -> &'static str {
        match &self.broker {
            Some(broker) if broker.is_fenced => "fenced",
            Some(_) if self.is_unreachable => "unreachable",
            Some(_) if self.is_cordoned => "cordoned",
            Some(_) => "up",
            None if self.replicas > 0 => "unregistered",
            None => "no broker",
        }
    }
}

struct Status {
    cluster_id: String,
    nodes: BTreeMap<i32, Node>,
    quorum: Option<Quorum>,
    partitions: Partitions,
    reassignments: BTreeMap<TopicPartition, Reassignment>,
}

pub(super) fn run(admin: &mut Admin, json: bool) -> Result<(), Failure> {
    let status = Status::read(admin)?;
    show(|out| if json { out.json(&status.to_json()) } else { status.print(out) })
}

/// Runs a request with a short timeout, and only warns if it fails.
fn optional<T>(admin: &mut Admin, request: impl FnOnce(&mut Admin) -> Result<T, Failure>) -> Option<T> {
    admin.within(OPTIONAL_TIMEOUT, request).map_err(notice).ok()
}

impl Status {
    fn read(admin: &mut Admin) -> Result<Self, Failure> {
        let (cluster_id, brokers) = admin.brokers()?;
        let partitions = admin.partitions()?;
        let quorum = optional(admin, Admin::quorum);
        let reassignments = optional(admin, Admin::reassignments).unwrap_or_default();
        let mut nodes: BTreeMap<i32, Node> = BTreeMap::new();
        for broker in brokers {
            let id = broker.id;
            let node = nodes.entry(broker.id).or_default();
            if !broker.is_fenced {
                let settings = optional(admin, |admin| Ok((admin.is_cordoned(id)?, admin.throttle(id)?)));
                node.is_unreachable = settings.is_none();
                (node.is_cordoned, node.throttle) = settings.unwrap_or_default();
            }
            node.broker = Some(broker);
        }
        for member in quorum.iter().flat_map(|quorum| &quorum.members) {
            // A replaced disk can appear as both a voter and an observer.
            let known = &mut nodes.entry(member.id).or_default().member;
            *known = known.filter(|known| known.is_voter).or(Some(*member));
        }
        for state in partitions.values() {
            for id in &state.replicas {
                let node = nodes.entry(*id).or_default();
                node.replicas += 1;
                node.leaders += usize::from(state.leader == Some(*id));
                node.out_of_sync += usize::from(!state.isr.contains(id));
            }
        }
        let reassignments = reassignments.into_iter().map(|change| (change.partition.clone(), change)).collect();
        Ok(Self { cluster_id, nodes, quorum, partitions, reassignments })
    }

    fn controller(&self) -> Option<i32> {
        self.quorum.as_ref()?.leader
    }

    fn quorum_role(&self, node: &Node) -> Option<&'static str> {
        node.member.map(|member| match member.is_voter {
            true if self.controller() == Some(member.id) => "leader",
            true => "voter",
            false => "observer",
        })
    }

    /// As in Kafka, replicas that a reassignment is still adding do not count.
    fn is_under_replicated(&self, partition: &TopicPartition, state: &PartitionDescription) -> bool {
        let adding = self.reassignments.get(partition).map_or(0, |change| change.adding.len());
        state.leader.is_some() && state.isr.len() + adding < state.replicas.len()
    }

    fn offline(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionDescription)> {
        self.partitions.iter().filter(|(_, state)| state.leader.is_none())
    }

    fn under_replicated(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionDescription)> {
        self.partitions.iter().filter(|(partition, state)| self.is_under_replicated(partition, state))
    }

    fn print(&self, out: &mut Output) -> Result<(), OutputError> {
        let controller =
            self.controller().map_or("no active controller".to_owned(), |id| format!("active controller {id}"));
        out.heading(&format!("cluster {}: {}, {controller}", self.cluster_id, count(self.nodes.len() as u64, "node")))?;
        let mut table =
            Table::new(&["NODE", "ADDRESS", "RACK", "STATE", "QUORUM", "LEADERS", "REPLICAS", "OUT OF SYNC"]);
        for (id, node) in &self.nodes {
            let broker = node.broker.as_ref();
            table.row([
                id.to_string(),
                broker.map_or_else(|| "-".to_owned(), |broker| broker.address.to_string()),
                broker.and_then(|broker| broker.rack.as_deref()).unwrap_or("-").to_owned(),
                node.state().to_owned(),
                self.quorum_role(node).unwrap_or("-").to_owned(),
                node.leaders.to_string(),
                node.replicas.to_string(),
                node.out_of_sync.to_string(),
            ]);
        }
        out.table(&table)?;
        if out.is_terminal() { self.print_partitions(out) } else { Ok(()) }
    }

    fn print_partitions(&self, out: &mut Output) -> Result<(), OutputError> {
        let throttle = self.nodes.values().filter_map(|node| node.throttle).min();
        out.line("")?;
        out.heading(&format!(
            "{}: {} offline, {} under-replicated, {} being reassigned{}",
            count(self.partitions.len() as u64, "partition"),
            self.offline().count(),
            self.under_replicated().count(),
            self.reassignments.len(),
            throttle.map_or_else(String::new, |rate| format!(", throttled to {}/s", size::show(rate))),
        ))?;
        let mut listed: Vec<_> = self.offline().map(|entry| (entry, "offline".to_owned())).collect();
        listed.extend(self.under_replicated().map(|entry| (entry, "under-replicated".to_owned())));
        listed.extend(self.reassignments.values().filter_map(|change| {
            Some((
                self.partitions.get_key_value(&change.partition)?,
                format!("moving to {}", id_list(&change.target())),
            ))
        }));
        if listed.is_empty() {
            return Ok(());
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "STATE"]);
        for (((topic, index), state), label) in listed.iter().take(LISTED_MAX) {
            let leader = state.leader.map_or_else(|| "-".to_owned(), |id| id.to_string());
            let replicas = id_list(&state.replicas);
            let isr = id_list(&state.isr);
            table.row([topic.clone(), index.to_string(), leader, replicas, isr, label.clone()]);
        }
        out.table(&table)?;
        match listed.len().saturating_sub(LISTED_MAX) {
            0 => Ok(()),
            more => out.line(format_args!("and {more} more; --json lists all")),
        }
    }

    fn to_json(&self) -> Value {
        let nodes = self.nodes.iter().map(|(id, node)| {
            let broker = node.broker.as_ref();
            let lag = node.member.zip(self.quorum.as_ref()).filter(|(member, _)| member.log_end_offset >= 0);
            json!({
                "id": id,
                "host": broker.map(|broker| &broker.address.host),
                "port": broker.map(|broker| broker.address.port),
                "rack": broker.and_then(|broker| broker.rack.as_deref()),
                "state": node.state(),
                "quorum": self.quorum_role(node),
                "metadataLag": lag.map(|(member, quorum)| quorum.high_watermark.saturating_sub(member.log_end_offset).max(0)),
                "throttle": node.throttle,
                "leaders": node.leaders,
                "replicas": node.replicas,
                "outOfSync": node.out_of_sync,
            })
        });
        let partition = |((topic, index), state): (&TopicPartition, &PartitionDescription)| json!({ "topic": topic, "partition": index, "leader": state.leader, "replicas": state.replicas, "isr": state.isr });
        let reassignments = self.reassignments.values().map(|change| {
            let (topic, index) = &change.partition;
            json!({ "topic": topic, "partition": index, "target": change.target(), "adding": change.adding, "removing": change.removing })
        });
        let voters = self.nodes.iter().filter(|(_, node)| node.member.is_some_and(|member| member.is_voter));
        json!({
            "cluster": self.cluster_id,
            "controller": self.controller(),
            "voters": voters.map(|(id, _)| id).collect::<Vec<_>>(),
            "nodes": nodes.collect::<Vec<_>>(),
            "partitions": self.partitions.len(),
            "offline": self.offline().map(partition).collect::<Vec<_>>(),
            "underReplicated": self.under_replicated().map(partition).collect::<Vec<_>>(),
            "reassignments": reassignments.collect::<Vec<_>>(),
        })
    }
}
