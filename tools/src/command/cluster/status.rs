//! `corelog cluster status`.

use std::collections::{BTreeMap, BTreeSet};

use corelog_client::admin::PartitionDescription;
use corelog_client::cluster_admin::TopicPartition;
use corelog_client::health::PartitionState;
use serde_json::{Value, json};

use super::admin::id_list;
use super::survey::{Node, Survey};
use crate::connect::Connect;
use crate::denial::is_denial;
use crate::exit::Failure;
use crate::output::{Output, OutputError, Table, count, is_internal, notice, or_dash, show};
use crate::size;

/// Maximum partitions listed on a terminal.
const LISTED_MAX: usize = 20;

struct Status {
    survey: Survey,
    cordoned: BTreeSet<i32>,
    /// Replication throttles by broker, in bytes per second.
    throttles: BTreeMap<i32, u64>,
}

/// A partition that is unhealthy or being reassigned.
struct Listed<'a> {
    partition: &'a TopicPartition,
    state: &'a PartitionDescription,
    label: String,
}

/// Fails after printing the status if the quorum is lost, because the metadata is then no longer updated.
pub(super) fn run(connect: &Connect, json: bool) -> Result<(), Failure> {
    let status = Status::read(connect)?;
    show(|out| if json { out.json(&status.to_json()) } else { status.print(out) })?;
    status.survey.failures.iter().for_each(notice);

    match status.survey.quorum_loss {
        Some(reason) => Err(Failure::new(format!("the metadata quorum is lost: {reason}"))),
        None => Ok(()),
    }
}

impl Status {
    fn read(connect: &Connect) -> Result<Self, Failure> {
        let (survey, mut admin) = Survey::read(connect)?;
        let mut status = Self { survey, cordoned: BTreeSet::new(), throttles: BTreeMap::new() };
        for id in status.survey.working_brokers() {
            if status.survey.failures.iter().any(|message| is_denial(message)) {
                break;
            }

            let settings =
                status.survey.optional(&mut admin, |admin| Ok((admin.is_cordoned(id)?, admin.throttle(id)?)));
            let Some((is_cordoned, throttle)) = settings else { continue };
            if is_cordoned {
                status.cordoned.insert(id);
            }
            if let Some(rate) = throttle {
                status.throttles.insert(id, rate);
            }
        }
        Ok(status)
    }

    fn state(&self, id: i32, node: &Node) -> &'static str {
        match node.fault() {
            Some(fault) => fault,
            None if node.broker.is_none() => "no broker",
            None if self.cordoned.contains(&id) => "cordoned",
            None => "up",
        }
    }

    fn quorum_role(&self, node: &Node) -> Option<&'static str> {
        let member = node.member?;
        if !member.is_voter {
            return Some("observer");
        }
        Some(if self.survey.controller() == Some(member.id) { "leader" } else { "voter" })
    }

    fn print(&self, out: &mut Output) -> Result<(), OutputError> {
        let survey = &self.survey;
        let controller = match survey.controller() {
            Some(id) => format!("active controller {id}"),
            None if survey.quorum_loss.is_some() => "quorum lost".to_owned(),
            None => "controller unknown".to_owned(),
        };
        let nodes = count(survey.nodes.len() as u64, "node");
        out.heading(&format!("cluster {}: {nodes}, {controller}", survey.cluster_id))?;

        let mut table =
            Table::new(&["NODE", "ADDRESS", "RACK", "STATE", "QUORUM", "LEADERS", "REPLICAS", "OUT OF SYNC"]);
        for (id, node) in &survey.nodes {
            let broker = node.broker.as_ref();
            table.row([
                id.to_string(),
                or_dash(broker.map(|broker| &broker.address)),
                or_dash(broker.and_then(|broker| broker.rack.as_ref())),
                self.state(*id, node).to_owned(),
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
        let survey = &self.survey;
        let throttle = self.throttles.values().min();
        out.line("")?;
        out.heading(&format!(
            "{}: {} offline, {} under min ISR, {} under-replicated, {} being reassigned{}",
            count(survey.partitions.len() as u64, "partition"),
            survey.in_state(PartitionState::Offline).count(),
            survey.in_state(PartitionState::UnderMinIsr).count(),
            survey.under_replicated().count(),
            survey.reassignments.len(),
            throttle.map_or_else(String::new, |rate| format!(", throttled to {}/s", size::show(*rate))),
        ))?;

        let mut listed = self.listed_partitions();
        if listed.is_empty() {
            return Ok(());
        }

        let total = listed.len();
        listed.retain(|entry| !is_internal(&entry.partition.0));
        let internal = total - listed.len();
        let mut table = Table::new(&["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "STATE"]);
        for Listed { partition: (topic, index), state, label } in listed.iter().take(LISTED_MAX) {
            let leader = or_dash(state.leader);
            let replicas = id_list(&state.replicas);
            let isr = id_list(&state.isr);
            table.row([topic.clone(), index.to_string(), leader, replicas, isr, label.clone()]);
        }
        out.table(&table)?;

        match total - listed.len().min(LISTED_MAX) {
            0 => Ok(()),
            more => out.line(format_args!("and {more} more, {internal} of them in internal topics; --json lists all")),
        }
    }

    /// Returns the partitions that need attention, the worst first.
    fn listed_partitions(&self) -> Vec<Listed<'_>> {
        let mut listed = Vec::new();
        for (state, label) in [
            (PartitionState::Offline, "offline"),
            (PartitionState::UnderMinIsr, "under min ISR"),
            (PartitionState::UnderReplicated, "under-replicated"),
        ] {
            for (partition, state) in self.survey.in_state(state) {
                listed.push(Listed { partition, state, label: label.to_owned() });
            }
        }

        for (partition, change) in &self.survey.reassignments {
            if let Some(state) = self.survey.partitions.get(partition) {
                listed.push(Listed { partition, state, label: format!("moving to {}", id_list(&change.target())) });
            }
        }
        listed
    }

    /// Returns the number of committed metadata records that a node lacks, if the controller knows it.
    fn metadata_lag(&self, node: &Node) -> Option<i64> {
        let high_watermark = self.survey.quorum.as_ref()?.high_watermark;
        let end = node.member?.log_end_offset;
        (end >= 0).then_some(high_watermark.saturating_sub(end).max(0))
    }

    fn node_json(&self, id: i32, node: &Node) -> Value {
        let broker = node.broker.as_ref();
        json!({
            "id": id,
            "host": broker.map(|broker| &broker.address.host),
            "port": broker.map(|broker| broker.address.port),
            "rack": broker.and_then(|broker| broker.rack.as_deref()),
            "state": self.state(id, node),
            "quorum": self.quorum_role(node),
            "metadataLag": self.metadata_lag(node),
            "throttle": self.throttles.get(&id),
            "leaders": node.leaders,
            "replicas": node.replicas,
            "outOfSync": node.out_of_sync,
        })
    }

    fn to_json(&self) -> Value {
        let survey = &self.survey;
        let mut reassignments = Vec::new();
        for ((topic, index), change) in &survey.reassignments {
            reassignments.push(json!({
                "topic": topic,
                "partition": index,
                "target": change.target(),
                "adding": change.adding,
                "removing": change.removing,
            }));
        }

        let nodes = survey.nodes.iter().map(|(id, node)| self.node_json(*id, node));
        let voters = survey.nodes.iter().filter(|(_, node)| node.is_voter());
        json!({
            "cluster": survey.cluster_id,
            "controller": survey.controller(),
            "quorumLost": survey.quorum_loss.is_some(),
            "voters": voters.map(|(id, _)| id).collect::<Vec<_>>(),
            "nodes": nodes.collect::<Vec<_>>(),
            "partitions": survey.partitions.len(),
            "offline": survey.in_state(PartitionState::Offline).map(partition_json).collect::<Vec<_>>(),
            "underMinIsr": survey.in_state(PartitionState::UnderMinIsr).map(partition_json).collect::<Vec<_>>(),
            "underReplicated": survey.under_replicated().map(partition_json).collect::<Vec<_>>(),
            "reassignments": reassignments,
        })
    }
}

fn partition_json(((topic, index), state): (&TopicPartition, &PartitionDescription)) -> Value {
    json!({ "topic": topic, "partition": index, "leader": state.leader, "replicas": state.replicas, "isr": state.isr })
}
