//! `corelog group delete` and `corelog group delete-offsets`.

use super::share::is_share_group;
use super::{GroupAdmin, TopicAndPartitions};
use crate::exit::Failure;
use crate::output::{count, show};
use clap::Args;
use corelog_client::groups::{self, TopicEntries};
use corelog_wire::error_code::ErrorCode;
use serde_json::json;
use std::sync::Arc;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog group delete billing\n  corelog group delete old-1 old-2 --if-exists")]
pub(super) struct Delete {
    /// Groups to delete
    #[arg(value_name = "GROUP", required = true)]
    group: Vec<String>,
    /// Do not fail if a group does not exist
    #[arg(long)]
    if_exists: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog group delete-offsets billing --topic orders\n  \
    corelog group delete-offsets billing --topic orders:0,3 --topic payments")]
pub(super) struct DeleteOffsets {
    /// Group id
    #[arg(value_name = "GROUP")]
    group: String,
    /// Topic with optional partitions, such as orders:0,3; may be repeated
    #[arg(long, short = 't', value_name = "TOPIC[:PARTITIONS]", required = true)]
    topic: Vec<TopicAndPartitions>,
}

impl Delete {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let mut deleted = Vec::new();
        let mut failures = Vec::new();
        for name in &self.group {
            match self.delete(group_admin, name) {
                Ok(true) => deleted.push(name.as_str()),
                Ok(false) => {}
                Err(failure) => failures.push(failure.message),
            }
        }
        show(|out| {
            if group_admin.json {
                return out.json(&json!({ "deleted": deleted }));
            }
            for name in &deleted {
                match out.is_terminal() {
                    true => out.line(format_args!("group {name} was deleted"))?,
                    false => out.line(name)?,
                }
            }
            Ok(())
        })?;
        if failures.is_empty() { Ok(()) } else { Err(Failure::new(failures.join("\ncorelog: "))) }
    }

    /// Deletes one group. Returns `false` if it does not exist and `--if-exists` is set.
    fn delete(&self, group_admin: &mut GroupAdmin, name: &str) -> Result<bool, Failure> {
        let group: Arc<str> = name.into();
        let outcomes = group_admin.request_coordinator(
            &group,
            |broker| groups::delete_group(broker, group.clone()),
            groups::decode_delete_group,
            |outcomes| {
                outcomes.first().and_then(|one| one.result.as_ref().err()).map_or(ErrorCode::NONE, |one| one.error)
            },
        )?;
        let Some(outcome) = outcomes.into_iter().next() else {
            return Err(Failure::new(format!("group {name} is missing from the response")));
        };
        match outcome.result {
            Ok(()) => Ok(true),
            Err(rejected) => match rejected.error {
                ErrorCode::GROUP_ID_NOT_FOUND if self.if_exists => Ok(false),
                ErrorCode::GROUP_ID_NOT_FOUND => Err(group_admin.no_such_group(name)),
                ErrorCode::NON_EMPTY_GROUP => Err(Failure::new(format!(
                    "cannot delete group {name}: it is not empty; stop its members first (see `corelog \
                     group describe {name} --members`)"
                ))),
                _ => Err(Failure::new(format!("cannot delete group {name}: {rejected}"))),
            },
        }
    }
}

impl DeleteOffsets {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let group: Arc<str> = self.group.as_str().into();
        let Some(described) = group_admin.describe(&group)? else { return Err(group_admin.no_such_group(&self.group)) };
        let (committed, _) = group_admin.positions(&described)?;
        let mut to_delete: Vec<TopicEntries<i32>> = Vec::new();
        for TopicAndPartitions { topic, partitions } in &self.topic {
            let topic_offsets = committed.get(topic);
            let is_committed = |partition: &i32| topic_offsets.is_some_and(|offsets| offsets.contains_key(partition));
            let chosen: Vec<i32> = match partitions {
                Some(partitions) => partitions.iter().copied().filter(is_committed).collect(),
                None => topic_offsets.map_or(Vec::new(), |offsets| offsets.keys().copied().collect()),
            };
            if chosen.is_empty() {
                // The broker omits the offsets of a topic that the user may not describe.
                group_admin.topics(vec![topic.clone()])?;
                let message = format!(
                    "group {group} has no committed offsets for topic {topic}; see `corelog group \
                     describe {group}`"
                );
                return Err(Failure::new(message));
            }
            to_delete.push((topic.as_str().into(), chosen));
        }
        let call = |broker| groups::delete_offsets(broker, group.clone(), to_delete.clone());
        let (error, results) = if is_share_group(&described) {
            group_admin.delete_share_offsets(&group, &self.topic)?;
            let all = to_delete.iter().flat_map(|(topic, all)| all.iter().map(|it| (topic.to_string(), *it, Ok(()))));
            (ErrorCode::NONE, all.collect())
        } else {
            group_admin.request_coordinator(&group, call, groups::decode_delete_offsets, |(error, _)| *error)?
        };
        match error {
            ErrorCode::NONE => {}
            ErrorCode::GROUP_ID_NOT_FOUND => return Err(group_admin.no_such_group(&self.group)),
            ErrorCode::NON_EMPTY_GROUP => {
                return Err(Failure::new(format!("group {group} has active non-consumer members; stop them first")));
            }
            error => return Err(Failure::new(format!("cannot delete offsets of group {group}: {error}"))),
        }
        let deleted: Vec<(&str, i32)> = results
            .iter()
            .filter(|(.., result)| result.is_ok())
            .map(|(topic, partition, _)| (topic.as_str(), *partition))
            .collect();
        show(|out| {
            if group_admin.json {
                let deleted: Vec<_> = deleted
                    .iter()
                    .map(|(topic, partition)| json!({ "topic": topic, "partition": partition }))
                    .collect();
                return out.json(&json!({ "group": self.group, "deleted": deleted }));
            }
            if out.is_terminal() {
                let offsets = count(deleted.len() as u64, "offset");
                return out.line(format_args!("deleted {offsets} of group {group}"));
            }
            deleted.iter().try_for_each(|(topic, partition)| out.line(format_args!("{topic}\t{partition}")))
        })?;
        let failures: Vec<_> = results
            .iter()
            .filter_map(|(topic, partition, result)| Some((topic, partition, result.err()?)))
            .map(|(topic, partition, error)| match error {
                ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC => format!(
                    "cannot delete the offset of {topic}-{partition}: group {group} is subscribed to the \
                     topic; stop its members first"
                ),
                error => format!("cannot delete the offset of {topic}-{partition}: {error}"),
            })
            .collect();
        if failures.is_empty() { Ok(()) } else { Err(Failure::new(failures.join("\ncorelog: "))) }
    }
}
