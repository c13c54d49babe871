//! `corelog cluster elect-leaders` (KIP-460).

use clap::Args;
use corelog_client::cluster_admin::{self, TopicPartition};
use serde_json::json;

use super::admin::{Admin, Partitions};
use super::health::replicas_ahead;
use super::reassign::{elect, elect_preferred_leaders};
use crate::command::group::TopicAndPartitions;
use crate::connect::select_partitions;
use crate::exit::Failure;
use crate::output::{Table, count, or_dash, show};
use crate::requests::describe_named;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: topic, partition, former leader, new leader. Fails if a selected partition is left without\n\
    its preferred leader or, with --unclean, without any.\n\n\
    Examples:\n  corelog cluster elect-leaders\n  corelog cluster elect-leaders --topic orders:0,3 --unclean --yes"
)]
pub(super) struct Elect {
    /// TOPIC or TOPIC:PARTITION,PARTITION; may be repeated [default: all]
    #[arg(long, short = 't', value_name = "TOPIC")]
    topic: Vec<TopicAndPartitions>,
    /// Give offline partitions a leader that is not in sync; with --topic, also elect a replica that `cluster health` reports as
    /// ahead of its leader. Acknowledged records that it lacks are lost
    #[arg(long)]
    unclean: bool,
    /// Confirm an unclean election
    #[arg(long, short = 'y', requires = "unclean")]
    yes: bool,
}

impl Elect {
    pub(super) fn run(&self, admin: &mut Admin, json: bool) -> Result<(), Failure> {
        let before = self.selected(admin)?;
        let is_selected = |partition: &TopicPartition| before.contains_key(partition);
        let mut after = if self.unclean {
            let mut contested = Vec::new();
            for (partition, state) in &before {
                let may_be_ahead = !self.topic.is_empty() && state.isr.len() < state.replicas.len();
                if state.leader.is_some() && may_be_ahead && !replicas_ahead(admin, partition).is_empty() {
                    contested.push(partition);
                }
            }

            let offline = before.values().filter(|state| state.leader.is_none()).count();
            if offline + contested.len() > 0 && !self.yes {
                let noun = if contested.is_empty() { "offline partition" } else { "partition" };
                let affected = count((offline + contested.len()) as u64, noun);
                return Err(Failure::new(format!("this may lose records of {affected}; confirm with --yes")));
            }
            let build = cluster_admin::elect_unclean_leaders;
            elect(admin, &before, build, |partition, state| {
                let is_contested = contested.contains(&partition) && state.leader == before[partition].leader;
                is_contested || (is_selected(partition) && state.leader.is_none())
            })?
        } else {
            elect_preferred_leaders(admin, &before, is_selected)?
        };
        after.retain(|partition, _| is_selected(partition));
        print_changes(&before, &after, json)?;

        // Only the partitions whose election has failed remain.
        after.retain(|_, state| {
            state.leader.is_none() || (!self.unclean && state.leader != state.replicas.first().copied())
        });
        let Some((topic, index)) = after.keys().next() else { return Ok(()) };
        let reason = if self.unclean { "no replica is running" } else { "the preferred leader is not in sync" };
        Err(Failure::new(format!("{reason} in {}, such as {topic}-{index}", count(after.len() as u64, "partition"))))
    }

    /// Returns the selected partitions, all of which must exist.
    fn selected(&self, admin: &mut Admin) -> Result<Partitions, Failure> {
        if self.topic.is_empty() {
            return admin.all_partitions();
        }

        let names: Vec<_> = self.topic.iter().map(|selection| selection.topic.clone()).collect();
        let topics = describe_named(&mut admin.driver, &names)?;
        let mut selected = Partitions::new();
        for TopicAndPartitions { topic, partitions } in &self.topic {
            let all = topics.iter().find(|it| it.name == *topic).map_or(&[][..], |it| &it.partitions);
            for index in select_partitions(topic, partitions.as_deref().unwrap_or_default(), all.len())? {
                selected.insert((topic.clone(), index), all[index as usize].clone());
            }
        }
        Ok(selected)
    }
}

fn print_changes(before: &Partitions, after: &Partitions, json: bool) -> Result<(), Failure> {
    let mut table = Table::new(&["TOPIC", "PARTITION", "FORMER LEADER", "LEADER"]);
    let mut elected = Vec::new();
    for (partition @ (topic, index), state) in after {
        let former = before[partition].leader;
        if let Some(leader) = state.leader
            && state.leader != former
        {
            table.row([topic.clone(), index.to_string(), or_dash(former), leader.to_string()]);
            elected.push(json!({ "topic": topic, "partition": index, "formerLeader": former, "leader": leader }));
        }
    }

    show(|out| match (json, elected.is_empty()) {
        (true, _) => out.json(&json!({ "elected": elected })),
        (false, true) => out.heading("no leader has changed"),
        (false, false) => out.partition_table(table),
    })
}
