//! `corelog topic delete-records`: advances log start offsets (KIP-107).

use std::time::Duration;

use clap::Args;
use corelog_client::admin;
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::offsets::offsets;
use serde_json::json;

use crate::connect;
use crate::exit::Failure;
use crate::offset_spec::{OffsetSpec, timestamp_ago};
use crate::output::{Table, count, notice, show};
use crate::requests::request;

#[derive(Debug, Args)]
#[command(
    after_help = "Columns: topic, partition, first offset, new first offset. Nothing changes without --execute.\n\n\
    Examples:\n  corelog topic delete-records orders --before @7d\n  \
    corelog topic delete-records orders --partition 0 --before 41 --execute\n  \
    corelog topic delete-records orders --before end --execute"
)]
pub(super) struct DeleteRecords {
    /// Topic name
    name: String,
    /// The first position to keep: an offset, end, -N (the last N offsets) or @TIME, as in `corelog consume --from`
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    before: OffsetSpec,
    /// Partition to change; may be repeated [default: all]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Delete the records, instead of only printing the plan. This cannot be undone
    #[arg(long)]
    execute: bool,
    /// Confirm the deletion from an internal topic
    #[arg(long)]
    yes: bool,
}

/// The log start offset of a partition, before and after the deletion.
struct Deletion {
    partition: i32,
    from: i64,
    to: i64,
}

impl DeleteRecords {
    pub(super) fn run(&self, driver: &mut Driver, timeout: Duration, json: bool) -> Result<(), Failure> {
        let topic = &self.name;
        if self.execute && !self.yes {
            super::refuse_internal(topic)?;
        }
        let mut deletions = self.plan(driver, timeout)?;

        let mut result = Ok(());
        if self.execute {
            for deletion in deletions.iter_mut().filter(|deletion| deletion.to > deletion.from) {
                if result.is_ok() {
                    result = self.delete(driver, deletion);
                }
                // After a failure, the output still shows the partitions that were changed.
                if result.is_err() {
                    deletion.to = deletion.from;
                }
            }
        }

        let mut table = Table::new(&["TOPIC", "PARTITION", "FIRST OFFSET", "NEW FIRST OFFSET"]);
        let mut entries = Vec::new();
        for Deletion { partition, from, to } in &deletions {
            table.row([topic.clone(), partition.to_string(), from.to_string(), to.to_string()]);
            entries.push(json!({ "partition": partition, "firstOffset": from, "newFirstOffset": to }));
        }
        let report = json!({ "topic": topic, "executed": self.execute, "partitions": entries });
        show(|out| if json { out.json(&report) } else { out.table(&table) })?;

        if !self.execute && !json {
            let total = deletions.iter().map(|deletion| deletion.to.abs_diff(deletion.from)).sum();
            notice(format_args!("dry run; use --execute to delete up to {}", count(total, "record")));
        }
        result
    }

    fn plan(&self, driver: &mut Driver, timeout: Duration) -> Result<Vec<Deletion>, Failure> {
        let topic = &self.name;
        let partition_count = connect::partitions(driver, topic, false, timeout)?;
        let partitions = connect::select_partitions(topic, &self.partition, partition_count)?;
        let mut list = |position| {
            let found = offsets(driver, topic, &partitions, position, false, timeout);
            found.map_err(|error| Failure::new(format!("cannot list offsets of topic {topic}: {error}")))
        };

        // Listed in this order, the end precedes any record that the search by time has missed.
        let starts = list(Position::Beginning)?;
        let ends = list(Position::End)?;
        let by_time = match self.before {
            OffsetSpec::Timestamp(timestamp) => list(Position::Timestamp(timestamp))?,
            OffsetSpec::Ago(age) => list(Position::Timestamp(timestamp_ago(age)))?,
            OffsetSpec::Beginning | OffsetSpec::End | OffsetSpec::Offset(_) | OffsetSpec::Last(_) => Default::default(),
        };

        let mut deletions = Vec::new();
        for partition in &partitions {
            let from = starts[partition];
            let end = ends[partition];
            let to = match self.before {
                OffsetSpec::Beginning => from,
                OffsetSpec::End => end,
                OffsetSpec::Last(kept) => end.saturating_sub_unsigned(kept),
                OffsetSpec::Offset(offset) if offset > end => {
                    let location = format!("partition {partition} of topic {topic}");
                    return Err(Failure::new(format!("{location} ends at offset {end}, before {offset}")));
                }
                OffsetSpec::Offset(offset) => offset,
                // All records are older.
                OffsetSpec::Timestamp(_) | OffsetSpec::Ago(_) if by_time[partition] < 0 => end,
                OffsetSpec::Timestamp(_) | OffsetSpec::Ago(_) => by_time[partition],
            };
            deletions.push(Deletion { partition: *partition, from, to: to.max(from) });
        }
        Ok(deletions)
    }

    fn delete(&self, driver: &mut Driver, deletion: &Deletion) -> Result<(), Failure> {
        let call = admin::delete_records(&self.name, deletion.partition, deletion.to);
        let result = request(driver, call, admin::decode_delete_records)?;
        result.map(drop).map_err(|error| {
            Failure::new(format!(
                "cannot delete records of partition {} of topic {}: {error}",
                deletion.partition, self.name
            ))
        })
    }
}
