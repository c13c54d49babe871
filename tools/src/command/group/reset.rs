//! `corelog group reset-offsets`.
//!
//! Nothing changes without `--execute`. The group must be empty, since active members would overwrite the new offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use corelog_client::consumer::Position;
use corelog_client::groups::{self, GroupDescription, TopicEntries};
use corelog_client::offsets::Offsets;
use corelog_wire::error_code::ErrorCode;
use serde_json::json;

use super::share::is_share_group;
use super::{GroupAdmin, TopicAndPartitions};
use crate::connect::no_such_topic;
use crate::exit::{Failure, fail_if_any};
use crate::offset_spec::{OffsetSpec, timestamp_ago};
use crate::output::{Table, count, notice, or_dash, show};
use crate::requests::first_partition_error;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: topic, partition, committed offset, new offset, difference. Out-of-range offsets are\n\
    clamped to the log start or end. The group must have no active members.\n\n\
    Examples:\n  \
      corelog group reset-offsets billing --topic orders --to earliest\n  \
      corelog group reset-offsets billing --topic orders:0,3 --to 4711 --execute\n  \
      corelog group reset-offsets billing --all-topics --to @2026-01-31T12:00 --execute\n  \
      corelog group reset-offsets billing --all-topics --to @15m --execute"
)]
pub(super) struct ResetOffsets {
    /// Group id; with --topic, the group is created if it does not exist
    #[arg(value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: String,
    /// Topic with optional partitions, such as orders:0,3; may be repeated
    #[arg(long, short = 't', value_name = "TOPIC[:PARTITIONS]", required_unless_present = "all_topics")]
    topic: Vec<TopicAndPartitions>,
    /// Reset every partition that has a committed offset
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    /// New position: earliest, latest, an offset, -N (N before the end) or @TIME (Unix milliseconds, 2026-01-31,
    /// 2026-01-31T12:00:00 in UTC, or an age such as 15m)
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: OffsetSpec,
    /// Create the group as a share group if it does not exist
    #[arg(long)]
    queue: bool,
    /// Apply the changes instead of only printing them
    #[arg(long)]
    execute: bool,
}

/// A planned offset change for one partition.
struct OffsetReset {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    new: i64,
}

impl ResetOffsets {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let group: Arc<str> = self.group.as_str().into();
        let described = group_admin.describe(&group)?;
        match &described {
            Some(described) => self.require_empty(described)?,
            None if self.all_topics => return Err(group_admin.no_such_group(&self.group)),
            None => {}
        }

        let committed = match &described {
            Some(described) => group_admin.positions(described)?.0,
            None => BTreeMap::new(),
        };
        let plan = self.plan(group_admin, &committed)?;
        if self.execute && !plan.is_empty() {
            let is_share = self.queue || described.as_ref().is_some_and(is_share_group);
            Self::commit(group_admin, &group, is_share, &plan)?;
        }

        self.show(group_admin.json, &plan)?;
        if !self.execute && !group_admin.json {
            let new_group_note =
                if described.is_none() { format!("group {group} does not exist yet; ") } else { String::new() };
            let offset_count = count(plan.len() as u64, "offset");
            notice(format_args!("{new_group_note}dry run; use --execute to set {offset_count}"));
        }
        Ok(())
    }

    fn require_empty(&self, group: &GroupDescription) -> Result<(), Failure> {
        let is_idle = matches!(group.state.as_str(), "Empty" | "Dead" | "");
        if is_idle && group.members.is_empty() {
            return Ok(());
        }

        let clients: Vec<_> =
            group.members.iter().take(3).map(|member| format!("{} at {}", member.client_id, member.host)).collect();
        let more = if group.members.len() > clients.len() { ", ..." } else { "" };
        let members = if clients.is_empty() {
            String::new()
        } else {
            format!(" with {} ({}{more})", count(group.members.len() as u64, "member"), clients.join(", "))
        };
        let message =
            format!("group {} is {}{members}; stop its members before resetting offsets", group.id, group.state);
        Err(Failure::new(message))
    }

    /// Computes the new offset of each selected partition.
    fn plan(
        &self,
        group_admin: &mut GroupAdmin,
        committed: &BTreeMap<String, Offsets>,
    ) -> Result<Vec<OffsetReset>, Failure> {
        let selected = self.selected(group_admin, committed)?;
        let mut plan = Vec::new();
        for (topic, partitions) in selected {
            let starts = group_admin.offsets(&topic, &partitions, Position::Beginning)?;
            let ends = group_admin.offsets(&topic, &partitions, Position::End)?;
            let mut offsets_at = |timestamp| group_admin.offsets(&topic, &partitions, Position::Timestamp(timestamp));
            let times = match self.to {
                OffsetSpec::Timestamp(timestamp) => offsets_at(timestamp)?,
                OffsetSpec::Ago(age) => offsets_at(timestamp_ago(age))?,
                OffsetSpec::Beginning | OffsetSpec::End | OffsetSpec::Offset(_) | OffsetSpec::Last(_) => Offsets::new(),
            };

            for partition in partitions {
                let begin = starts[&partition];
                let end = ends[&partition];
                let new = match self.to {
                    OffsetSpec::Beginning => begin,
                    OffsetSpec::End => end,
                    OffsetSpec::Offset(offset) => offset,
                    OffsetSpec::Last(count) => end.saturating_sub_unsigned(count),
                    // Fall back to the log end if no record is that recent.
                    OffsetSpec::Timestamp(_) | OffsetSpec::Ago(_) => {
                        times.get(&partition).copied().filter(|offset| *offset >= 0).unwrap_or(end)
                    }
                };
                let committed = committed.get(&topic).and_then(|offsets| offsets.get(&partition)).copied();
                plan.push(OffsetReset { topic: topic.clone(), partition, committed, new: new.min(end).max(begin) });
            }
        }
        Ok(plan)
    }

    /// Returns the partitions to reset, by topic.
    fn selected(
        &self,
        group_admin: &mut GroupAdmin,
        committed: &BTreeMap<String, Offsets>,
    ) -> Result<BTreeMap<String, Vec<i32>>, Failure> {
        let mut selected: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        if self.all_topics {
            let existing = group_admin.topics(committed.keys().cloned().collect())?;
            for (topic, offsets) in committed {
                let Some(described) = existing.get(topic) else { continue };
                let indexes = described.partitions.iter().map(|partition| partition.index);
                selected.insert(topic.clone(), indexes.filter(|index| offsets.contains_key(index)).collect());
            }
            return Ok(selected);
        }

        let existing = group_admin.topics(self.topic.iter().map(|topic| topic.topic.clone()).collect())?;
        for TopicAndPartitions { topic, partitions } in &self.topic {
            let described = existing.get(topic).ok_or_else(|| Failure::new(no_such_topic(topic)))?;
            let all: Vec<i32> = described.partitions.iter().map(|partition| partition.index).collect();
            let chosen = partitions.clone().unwrap_or_else(|| all.clone());
            if let Some(missing) = chosen.iter().find(|partition| !all.contains(partition)) {
                return Err(crate::connect::no_such_partition(topic, *missing, all.len()));
            }

            let selected = selected.entry(topic.clone()).or_default();
            selected.extend(chosen);
            selected.sort_unstable();
            selected.dedup();
        }
        Ok(selected)
    }

    fn commit(
        group_admin: &mut GroupAdmin,
        group: &Arc<str>,
        is_share: bool,
        plan: &[OffsetReset],
    ) -> Result<(), Failure> {
        let mut topics: BTreeMap<&str, Vec<(i32, i64)>> = BTreeMap::new();
        for reset in plan {
            topics.entry(&reset.topic).or_default().push((reset.partition, reset.new));
        }
        let topics: Vec<TopicEntries<(i32, i64)>> =
            topics.into_iter().map(|(topic, offsets)| (topic.into(), offsets)).collect();
        if is_share {
            return group_admin.reset_share_offsets(group, &topics);
        }

        let first_error = |results: &Vec<_>| first_partition_error(results);
        let call = |broker| groups::commit_offsets(broker, group.clone(), topics.clone());
        let results = group_admin.request_coordinator(group, call, groups::decode_commit_offsets, first_error)?;

        let mut failures = Vec::new();
        for (topic, partition, result) in results {
            let Err(error) = result else { continue };
            let reason = match error {
                ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::NON_EMPTY_GROUP => {
                    format!("group {group} is no longer empty")
                }
                error => error.to_string(),
            };
            failures.push(format!("cannot reset the offset of {topic}-{partition}: {reason}"));
        }
        fail_if_any(&failures)
    }

    fn show(&self, as_json: bool, plan: &[OffsetReset]) -> Result<(), Failure> {
        show(|out| {
            if as_json {
                let mut offsets = Vec::new();
                for reset in plan {
                    offsets.push(json!({
                        "topic": reset.topic,
                        "partition": reset.partition,
                        "committed": reset.committed,
                        "new": reset.new,
                    }));
                }
                return out.json(&json!({ "group": self.group, "executed": self.execute, "offsets": offsets }));
            }

            let mut table = Table::new(&["TOPIC", "PARTITION", "COMMITTED", "NEW", "DIFFERENCE"]);
            for reset in plan {
                table.row([
                    reset.topic.clone(),
                    reset.partition.to_string(),
                    or_dash(reset.committed),
                    reset.new.to_string(),
                    or_dash(reset.committed.map(|committed| reset.new - committed)),
                ]);
            }
            out.table(&table)
        })
    }
}
