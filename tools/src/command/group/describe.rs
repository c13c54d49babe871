//! `corelog group describe`: committed offsets, lag and assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clap::Args;
use corelog_client::consumer::Position;
use corelog_client::groups::{GroupDescription, MemberDescription};
use corelog_client::offsets::Offsets;
use corelog_client::time_lag::{self, Positions, TimeLags};
use serde_json::{Value, json};

use super::GroupAdmin;
use crate::exit::Failure;
use crate::output::{Output, OutputError, Table, count, notice, or_dash, show, text_or_dash};

#[derive(Debug, Args)]
#[command(after_help = "The lag in seconds is the age of the next record to consume. Only Corelog reports it.\n\n\
    Examples:\n  corelog group describe billing\n  corelog group describe billing --members\n  \
    corelog group describe billing --json | jq '[.partitions[].lag] | add'")]
pub(super) struct Describe {
    /// Group id
    #[arg(value_name = "GROUP")]
    group: String,
    /// Show members instead (columns: member, instance id, client, host, partitions)
    #[arg(long)]
    members: bool,
}

/// A partition that has a committed offset or is assigned to a member.
struct PartitionRow<'a> {
    topic: &'a str,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    lag_seconds: Option<f64>,
    member: Option<&'a MemberDescription>,
}

impl Describe {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let id: Arc<str> = self.group.as_str().into();
        let Some(group) = group_admin.describe(&id)? else { return Err(group_admin.no_such_group(&self.group)) };
        let (committed, share_lags) = group_admin.positions(&group)?;

        let owners = owners(&group);
        let mut by_topic: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
        for (topic, partition) in owners.keys() {
            by_topic.entry(topic).or_default().insert(*partition);
        }
        for (topic, offsets) in &committed {
            by_topic.entry(topic).or_default().extend(offsets.keys());
        }

        let ends = ends(group_admin, &by_topic)?;
        let offset_in =
            |of: &BTreeMap<String, Offsets>, topic: &str, partition: i32| of.get(topic)?.get(&partition).copied();
        let mut rows = Vec::new();
        for (topic, partitions) in by_topic {
            for partition in partitions {
                let committed = offset_in(&committed, topic, partition);
                let end = offset_in(&ends, topic, partition);
                let lag = match &share_lags {
                    Some(lags) => offset_in(lags, topic, partition),
                    None => end.zip(committed).map(|(end, committed)| end.saturating_sub(committed).max(0)),
                };
                let member = owners.get(&(topic, partition)).copied();
                rows.push(PartitionRow { topic, partition, committed, end, lag, lag_seconds: None, member });
            }
        }
        add_time_lags(group_admin, &mut rows);

        show(|out| match (group_admin.json, out.is_terminal()) {
            (true, _) => out.json(&to_json(&group, &rows)),
            (false, true) => self.print_terminal(out, &group, &rows),
            (false, false) if self.members => out.table(&members_table(&group)),
            (false, false) => out.table(&lag_table(&rows)),
        })
    }

    fn print_terminal(
        &self,
        out: &mut Output,
        group: &GroupDescription,
        rows: &[PartitionRow<'_>],
    ) -> Result<(), OutputError> {
        let protocol = if group.protocol.is_empty() { String::new() } else { format!(", {}", group.protocol) };
        let member_count = count(group.members.len() as u64, "member");
        let total_lag: i64 = rows.iter().filter_map(|row| row.lag).sum();
        let seconds = rows.iter().filter_map(|row| row.lag_seconds).fold(0.0, f64::max);
        let behind = if seconds > 0.0 { format!(", {seconds:.1} s behind") } else { String::new() };
        out.heading(&format!(
            "{}: {}{protocol}, {member_count}, lag {total_lag}{behind}",
            group.id,
            text_or_dash(&group.state)
        ))?;

        if self.members {
            return out.table(&members_table(group));
        }
        if rows.is_empty() {
            return out.line("no committed offsets or assigned partitions");
        }
        out.table(&lag_table(rows))
    }
}

/// Maps each assigned partition to its member.
fn owners(group: &GroupDescription) -> BTreeMap<(&str, i32), &MemberDescription> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, partition) in member.assigned.iter().flatten() {
            owners.insert((&**topic, *partition), member);
        }
    }
    owners
}

/// Fetches log end offsets, omitting unknown and leaderless partitions.
fn ends(
    group_admin: &mut GroupAdmin,
    by_topic: &BTreeMap<&str, BTreeSet<i32>>,
) -> Result<BTreeMap<String, Offsets>, Failure> {
    let existing = group_admin.topics(by_topic.keys().map(|topic| (*topic).to_owned()).collect())?;
    // Fetch metadata for all topics in one request.
    for name in existing.keys() {
        group_admin.driver.client_mut().0.track_topic(name);
    }

    let mut ends = BTreeMap::new();
    for (name, topic) in existing {
        let with_leader =
            topic.partitions.iter().filter(|partition| partition.leader.is_some()).map(|partition| partition.index);
        let with_leader: Vec<i32> = with_leader.filter(|index| by_topic[&*name].contains(index)).collect();
        let found = group_admin.offsets(&name, &with_leader, Position::End)?;
        ends.insert(name, found);
    }
    Ok(ends)
}

/// Sets the lag in seconds, as far as the leaders report it.
fn add_time_lags(group_admin: &mut GroupAdmin, rows: &mut [PartitionRow<'_>]) {
    let mut positions = Positions::default();
    for row in rows.iter().filter(|row| row.lag > Some(0)) {
        if let Some(offset) = row.committed
            && let Some((leader, _)) = group_admin.driver.client().metadata().leader(row.topic, row.partition)
        {
            positions.add(leader, row.topic, row.partition, offset);
        }
    }

    let mut lags = TimeLags::new();
    for call in positions.into_calls() {
        if let Err(failure) = group_admin.request(call, |response| time_lag::decode_into(response, &mut lags)) {
            notice(format_args!("some lags in seconds are missing: {}", failure.message));
        }
    }

    for row in rows {
        let reported_ms = lags.get(row.topic).and_then(|of_topic| of_topic.get(&row.partition));
        row.lag_seconds = if row.lag == Some(0) { Some(0.0) } else { reported_ms.map(|ms| *ms as f64 / 1e3) };
    }
}

fn lag_table(rows: &[PartitionRow<'_>]) -> Table {
    let mut table =
        Table::new(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER", "CLIENT", "HOST", "LAG SECONDS"]);
    for row in rows {
        let member_cell = |text: fn(&MemberDescription) -> &str| {
            row.member.map_or("-".to_owned(), |member| text_or_dash(text(member)))
        };
        table.row([
            row.topic.to_owned(),
            row.partition.to_string(),
            or_dash(row.committed),
            or_dash(row.end),
            or_dash(row.lag),
            member_cell(|member| &member.id),
            member_cell(|member| &member.client_id),
            member_cell(|member| &member.host),
            or_dash(row.lag_seconds.map(|seconds| format!("{seconds:.1}"))),
        ]);
    }
    table
}

/// Formats a member's assignment as `orders:0,1 payments:3`.
fn assigned(member: &MemberDescription) -> String {
    let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (topic, partition) in member.assigned.iter().flatten() {
        topics.entry(topic).or_default().push(partition.to_string());
    }
    let topics: Vec<_> = topics.iter().map(|(topic, partitions)| format!("{topic}:{}", partitions.join(","))).collect();
    text_or_dash(&topics.join(" "))
}

fn members_table(group: &GroupDescription) -> Table {
    let mut table = Table::new(&["MEMBER", "INSTANCE", "CLIENT", "HOST", "PARTITIONS"]);
    for member in &group.members {
        table.row([
            member.id.clone(),
            text_or_dash(member.instance_id.as_deref().unwrap_or_default()),
            text_or_dash(&member.client_id),
            text_or_dash(&member.host),
            assigned(member),
        ]);
    }
    table
}

fn to_json(group: &GroupDescription, rows: &[PartitionRow<'_>]) -> Value {
    let mut members = Vec::new();
    for member in &group.members {
        let partitions = member.assigned.iter().flatten();
        let partitions: Vec<_> =
            partitions.map(|(topic, partition)| json!({ "topic": &**topic, "partition": partition })).collect();
        members.push(json!({
            "member": member.id,
            "instance": member.instance_id,
            "client": member.client_id,
            "host": member.host,
            "partitions": partitions,
        }));
    }

    let mut partitions = Vec::new();
    for row in rows {
        partitions.push(json!({
            "topic": row.topic,
            "partition": row.partition,
            "committed": row.committed,
            "end": row.end,
            "lag": row.lag,
            "lagSeconds": row.lag_seconds,
            "member": row.member.map(|member| &member.id),
            "client": row.member.map(|member| &member.client_id),
            "host": row.member.map(|member| &member.host),
        }));
    }

    json!({
        "group": group.id,
        "state": group.state,
        "protocolType": group.protocol_type,
        "protocol": group.protocol,
        "epoch": group.epoch,
        "members": members,
        "partitions": partitions,
    })
}
