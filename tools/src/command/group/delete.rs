//! `corelog group delete` and `corelog group delete-offsets`.

use std::sync::Arc;

use clap::Args;
use corelog_client::groups::{self, GroupDescription, PartitionResult, TopicEntries};
use corelog_wire::error_code::ErrorCode;
use serde_json::json;

use super::share::is_share_group;
use super::{GroupAdmin, TopicAndPartitions};
use crate::exit::{Failure, fail_if_any};
use crate::output::{count, show};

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
                if out.is_terminal() {
                    out.line(format_args!("group {name} was deleted"))?;
                } else {
                    out.line(name)?;
                }
            }
            Ok(())
        })?;
        fail_if_any(&failures)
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

        let Err(rejected) = outcome.result else { return Ok(true) };
        match rejected.error {
            ErrorCode::GROUP_ID_NOT_FOUND if self.if_exists => Ok(false),
            ErrorCode::GROUP_ID_NOT_FOUND => Err(group_admin.no_such_group(name)),
            ErrorCode::NON_EMPTY_GROUP => Err(Failure::new(format!(
                "cannot delete group {name}: it is not empty; stop its members first (see `corelog \
                 group describe {name} --members`)"
            ))),
            _ => Err(Failure::new(format!("cannot delete group {name}: {rejected}"))),
        }
    }
}

impl DeleteOffsets {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let group: Arc<str> = self.group.as_str().into();
        let Some(described) = group_admin.describe(&group)? else { return Err(group_admin.no_such_group(&self.group)) };
        let to_delete = self.selected(group_admin, &described)?;

        let mut results = Vec::new();
        if is_share_group(&described) {
            group_admin.delete_share_offsets(&group, &self.topic)?;
            for (topic, partitions) in &to_delete {
                results.extend(partitions.iter().map(|partition| (topic.to_string(), *partition, Ok(()))));
            }
        } else {
            results = Self::delete(group_admin, &group, &to_delete)?;
        }

        let mut deleted = Vec::new();
        let mut failures = Vec::new();
        for (topic, partition, result) in results {
            match result {
                Ok(()) => deleted.push((topic, partition)),
                Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC) => failures.push(format!(
                    "cannot delete the offset of {topic}-{partition}: group {group} is subscribed to the \
                     topic; stop its members first"
                )),
                Err(error) => failures.push(format!("cannot delete the offset of {topic}-{partition}: {error}")),
            }
        }
        self.print(&deleted, group_admin.json)?;
        fail_if_any(&failures)
    }

    /// Returns the selected partitions that have an offset. Fails if a topic has none.
    fn selected(
        &self,
        group_admin: &mut GroupAdmin,
        described: &GroupDescription,
    ) -> Result<Vec<TopicEntries<i32>>, Failure> {
        let group = &self.group;
        let (committed, _) = group_admin.positions(described)?;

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
        Ok(to_delete)
    }

    fn delete(
        group_admin: &mut GroupAdmin,
        group: &Arc<str>,
        partitions: &[TopicEntries<i32>],
    ) -> Result<Vec<PartitionResult>, Failure> {
        let call = |broker| groups::delete_offsets(broker, group.clone(), partitions.to_vec());
        let (error, results) =
            group_admin.request_coordinator(group, call, groups::decode_delete_offsets, |(error, _)| *error)?;
        match error {
            ErrorCode::NONE => Ok(results),
            ErrorCode::GROUP_ID_NOT_FOUND => Err(group_admin.no_such_group(group)),
            ErrorCode::NON_EMPTY_GROUP => {
                Err(Failure::new(format!("group {group} has active non-consumer members; stop them first")))
            }
            error => Err(Failure::new(format!("cannot delete offsets of group {group}: {error}"))),
        }
    }

    fn print(&self, deleted: &[(String, i32)], json: bool) -> Result<(), Failure> {
        show(|out| {
            if json {
                let deleted: Vec<_> = deleted
                    .iter()
                    .map(|(topic, partition)| json!({ "topic": topic, "partition": partition }))
                    .collect();
                return out.json(&json!({ "group": self.group, "deleted": deleted }));
            }
            if out.is_terminal() {
                let offsets = count(deleted.len() as u64, "offset");
                return out.line(format_args!("deleted {offsets} of group {}", self.group));
            }
            deleted.iter().try_for_each(|(topic, partition)| out.line(format_args!("{topic}\t{partition}")))
        })
    }
}
