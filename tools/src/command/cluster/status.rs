//! `corelog cluster status`.

use super::admin::{Admin, id_list};
use super::survey::{Node, Survey};
use crate::connect::Connect;
use crate::denial::is_denial;
use crate::exit::Failure;
use crate::output::{Output, OutputError, Table, count, is_internal, notice, show};
use crate::size;
use corelog_client::admin::PartitionDescription;
use corelog_client::cluster_admin::TopicPartition;
use corelog_client::health::PartitionState;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum partitions listed on a terminal.
const LISTED_MAX: usize = 20;

struct Status {
    survey: Survey,
    cordoned: BTreeSet<i32>,
    /// Replication throttles by broker, in bytes per second.
    throttles: BTreeMap<i32, u64>,
}

/// Fails after printing the status if the quorum is lost, because the metadata is then no longer updated.
pub(super) fn run(connect: &Connect, json: bool) -> Result<(), Failure> {
    let status = Status::read(&mut Admin::connect(connect)?)?;
    show(|out| if json { out.json(&status.to_json()) } else { status.print(out) })?;
    status.survey.gaps.iter().for_each(notice);
    match status.survey.quorum_loss {
        Some(reason) => Err(Failure::new(format!("the metadata quorum is lost: {reason}"))),
        None => Ok(()),
    }
}

impl Status {
    fn read(admin: &mut Admin) -> Result<Self, Failure> {
        let mut status = Self { survey: Survey::read(admin)?, cordoned: BTreeSet::new(), throttles: BTreeMap::new() };
        for id in status.survey.working_brokers() {
            if status.survey.gaps.iter().any(|gap| is_denial(gap)) {
                break;
            }
            let settings = status.survey.optional(admin, |admin| Ok((admin.is_cordoned(id)?, admin.throttle(id)?)));
            let (is_cordoned, throttle) = settings.unwrap_or_default();
            status.cordoned.extend(is_cordoned.then_some(id));
            status.throttles.extend(throttle.map(|rate| (id, rate)));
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
        node.member.map(|member| match member.is_voter {
            true if self.survey.controller() == Some(member.id) => "leader",
            true => "voter",
            false => "observer",
        })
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
                broker.map_or_else(|| "-".to_owned(), |broker| broker.address.to_string()),
                broker.and_then(|broker| broker.rack.as_deref()).unwrap_or("-").to_owned(),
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

        let mut listed = Vec::new();
        for (state, label) in [
            (PartitionState::Offline, "offline"),
            (PartitionState::UnderMinIsr, "under min ISR"),
            (PartitionState::UnderReplicated, "under-replicated"),
        ] {
            listed.extend(survey.in_state(state).map(|entry| (entry, label.to_owned())));
        }
        listed.extend(survey.reassignments.values().filter_map(|change| {
            let entry = survey.partitions.get_key_value(&change.partition)?;
            Some((entry, format!("moving to {}", id_list(&change.target()))))
        }));
        if listed.is_empty() {
            return Ok(());
        }
        let total = listed.len();
        listed.retain(|(((topic, _), _), _)| !is_internal(topic));
        let internal = total - listed.len();
        let mut table = Table::new(&["TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "STATE"]);
        for (((topic, index), state), label) in listed.iter().take(LISTED_MAX) {
            let leader = state.leader.map_or_else(|| "-".to_owned(), |id| id.to_string());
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

    fn to_json(&self) -> Value {
        let survey = &self.survey;
        let nodes = survey.nodes.iter().map(|(id, node)| {
            let broker = node.broker.as_ref();
            let lag = node.member.zip(survey.quorum.as_ref()).filter(|(member, _)| member.log_end_offset >= 0);
            json!({
                "id": id,
                "host": broker.map(|broker| &broker.address.host),
                "port": broker.map(|broker| broker.address.port),
                "rack": broker.and_then(|broker| broker.rack.as_deref()),
                "state": self.state(*id, node),
                "quorum": self.quorum_role(node),
                "metadataLag": lag.map(|(member, quorum)| quorum.high_watermark.saturating_sub(member.log_end_offset).max(0)),
                "throttle": self.throttles.get(id),
                "leaders": node.leaders,
                "replicas": node.replicas,
                "outOfSync": node.out_of_sync,
            })
        });
        let partition = |((topic, index), state): (&TopicPartition, &PartitionDescription)| json!({ "topic": topic, "partition": index, "leader": state.leader, "replicas": state.replicas, "isr": state.isr });
        let reassignments = survey.reassignments.values().map(|change| {
            let (topic, index) = &change.partition;
            json!({ "topic": topic, "partition": index, "target": change.target(), "adding": change.adding, "removing": change.removing })
        });
        let voters = survey.nodes.iter().filter(|(_, node)| node.is_voter());
        json!({
            "cluster": survey.cluster_id,
            "controller": survey.controller(),
            "quorumLost": survey.quorum_loss.is_some(),
            "voters": voters.map(|(id, _)| id).collect::<Vec<_>>(),
            "nodes": nodes.collect::<Vec<_>>(),
            "partitions": survey.partitions.len(),
            "offline": survey.in_state(PartitionState::Offline).map(partition).collect::<Vec<_>>(),
            "underMinIsr": survey.in_state(PartitionState::UnderMinIsr).map(partition).collect::<Vec<_>>(),
            "underReplicated": survey.under_replicated().map(partition).collect::<Vec<_>>(),
            "reassignments": reassignments.collect::<Vec<_>>(),
        })
    }
}
