//! The delivery results of `corelog produce`, and their summaries.

use std::collections::BTreeMap;

use corelog_client::producer::Delivery;
use serde_json::{Value, json};

use crate::output::count;

/// The most partitions that the summary on a terminal names.
const NAMED_MAX: usize = 4;

/// Delivery results so far.
#[derive(Debug, Default)]
pub(super) struct DeliveryStats {
    records: u64,
    pub(super) bytes: u64,
    partitions: BTreeMap<i32, Written>,
    /// Highest acknowledged line number.
    last: u64,
    pub(super) failed: u64,
    /// Records that were not acknowledged but may have been written.
    unknown: u64,
    /// Number and error message of the first unacknowledged line.
    pub(super) failure: Option<(u64, String)>,
    /// Records passed to the client.
    pub(super) submitted: u64,
    /// Records with a delivery report, successful or not.
    pub(super) completed: u64,
}

/// The records written to one partition, and their first and last offset. The offsets are negative if unknown.
#[derive(Clone, Copy, Debug)]
struct Written {
    records: u64,
    first: i64,
    last: i64,
}

impl DeliveryStats {
    pub(super) fn record(&mut self, delivery: Delivery) {
        let records = delivery.tokens.len() as u64;
        self.completed += records;
        match delivery.result {
            Ok(base) => {
                self.records += records;
                self.last = delivery.tokens.last().copied().unwrap_or(0).max(self.last);

                let last = if base < 0 { base } else { base + records as i64 - 1 };
                let written = self.partitions.entry(delivery.partition);
                let written = written.or_insert(Written { records: 0, first: base, last });
                written.records += records;
                written.first = written.first.min(base);
                written.last = written.last.max(last);
            }
            Err(error) => {
                let (number, verb) = if delivery.may_be_written {
                    (&mut self.unknown, "may or may not have been written")
                } else {
                    (&mut self.failed, "could not be written")
                };
                *number += records;

                let first = delivery.tokens.first().copied().unwrap_or(0);
                let location = format!("{}, partition {}", delivery.topic, delivery.partition);
                self.fail(first, || format!("line {first} {verb} to {location}: {error}"));
            }
        }
    }

    /// Records a failure, keeping the one with the lowest line number.
    pub(super) fn fail(&mut self, line: u64, reason: impl FnOnce() -> String) {
        if self.failure.as_ref().is_none_or(|(first, _)| line < *first) {
            self.failure = Some((line, reason()));
        }
    }

    /// Formats the totals that follow the first error message.
    pub(super) fn summary(&self) -> String {
        let verb = if self.records == 1 { "was" } else { "were" };
        let is_after = self.failure.as_ref().is_some_and(|(first, _)| self.last > *first);
        let location = if is_after { ", some of them after it" } else { " before it" };
        let mut message = format!("{} {verb} written{location}", count(self.records, "record"));

        // A single failure is already covered by the error message.
        if self.failed + self.unknown > 1 {
            for (number, outcome) in [(self.failed, "failed"), (self.unknown, "unconfirmed")] {
                if number > 0 {
                    message += &format!(", {number} {outcome}");
                }
            }
        }
        message
    }

    pub(super) fn to_json(&self, topic: &str) -> Value {
        let mut partitions = Vec::new();
        for (partition, written) in &self.partitions {
            let has_offsets = written.first >= 0;
            partitions.push(json!({
                "partition": partition,
                "records": written.records,
                "firstOffset": has_offsets.then_some(written.first),
                "lastOffset": has_offsets.then_some(written.last),
            }));
        }

        json!({
            "topic": topic,
            "records": self.records,
            "failed": self.failed,
            "unknown": self.unknown,
            "partitions": partitions,
        })
    }

    /// Describes where the records were written.
    pub(super) fn to_text(&self, topic: &str) -> String {
        let mut locations = Vec::new();
        for (partition, written) in self.partitions.iter().take(NAMED_MAX) {
            locations.push(match (written.first, written.last) {
                (first, _) if first < 0 => format!("partition {partition}"),
                (first, last) if first == last => format!("partition {partition} offset {first}"),
                (first, last) => format!("partition {partition} offsets {first} to {last}"),
            });
        }
        if self.partitions.len() > NAMED_MAX {
            locations.push("...".to_owned());
        }

        let colon = if locations.is_empty() { "" } else { ": " };
        format!("{} written to {topic}{colon}{}", count(self.records, "record"), locations.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use corelog_client::producer::DeliveryError;

    use super::*;

    #[test]
    fn summary_reports_records_written_after_failure() {
        let deliver = |stats: &mut DeliveryStats, lines: std::ops::Range<u64>, is_written: bool| {
            let result = if is_written { Ok(0) } else { Err(DeliveryError::TimedOut(None)) };
            let topic = "t".into();
            let tokens = lines.collect();
            stats.record(Delivery { topic, partition: 0, result, may_be_written: false, tokens });
        };
        let mut stats = DeliveryStats::default();
        deliver(&mut stats, 1..3, true);
        assert_eq!(stats.summary(), "2 records were written before it");
        deliver(&mut stats, 7..8, false);
        assert_eq!(stats.summary(), "2 records were written before it");
        deliver(&mut stats, 8..9, true);
        assert_eq!(stats.summary(), "3 records were written, some of them after it");
        deliver(&mut stats, 3..5, false);
        assert_eq!(stats.summary(), "3 records were written, some of them after it, 3 failed");
        let (line, reason) = stats.failure.unwrap();
        assert_eq!((line, reason.starts_with("line 3 could not be written to t, partition 0: ")), (3, true));
    }

    #[test]
    fn unknown_outcome_is_not_counted_as_failed() {
        let mut stats = DeliveryStats::default();
        for (may_be_written, line) in [(true, 2), (false, 5), (true, 7)] {
            let result = Err(DeliveryError::TimedOut(Some("broker unavailable".to_owned())));
            stats.record(Delivery { topic: "t".into(), partition: 0, result, may_be_written, tokens: vec![line] });
        }
        assert_eq!((stats.failed, stats.unknown), (1, 2));
        assert_eq!(stats.summary(), "0 records were written before it, 1 failed, 2 unconfirmed");
        let reason =
            "line 2 may or may not have been written to t, partition 0: delivery timed out: broker unavailable";
        assert_eq!(stats.failure, Some((2, reason.to_owned())));
    }
}
