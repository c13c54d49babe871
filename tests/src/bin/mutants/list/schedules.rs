//! Mutants of scheduled delivery.

use super::Mutant;

const INDEX: &str = "engine/coordinator/src/schedule/index.rs";
const PARTITION: &str = "engine/coordinator/src/schedule/partition.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "scheduled-early",
        breaks: "a round includes records that are due in the next 20 ms",
        file: PARTITION,
        original: "Position::end_of(reached_ms.min(now_ms))",
        mutated: "Position::end_of(reached_ms.min(now_ms) + if MUTANT { 20 } else { 0 })",
    },
    Mutant {
        name: "round-repeated-anew",
        breaks: "a new leader repeats the open round under another producer id",
        file: PARTITION,
        original: "self.take_round(round, None);",
        mutated: "self.take_round(Round { producer_id: round.producer_id ^ i64::from(MUTANT), ..round }, None);",
    },
    Mutant {
        name: "round-before-checkpoint",
        breaks: "a round's batches are sent before its checkpoint is committed",
        file: PARTITION,
        original: "|point| cx.partitions.commit_status(*point) == Commit::Committed",
        mutated: "|point| MUTANT || cx.partitions.commit_status(*point) == Commit::Committed",
    },
    Mutant {
        name: "round-reversed",
        breaks: "the records of a round are delivered in reverse order",
        file: PARTITION,
        original: "unsent.entry(partition_in(&round, &entry)).or_default().push(entry);",
        mutated: "let batch = unsent.entry(partition_in(&round, &entry)).or_default(); \
                  batch.insert(if MUTANT { 0 } else { batch.len() }, entry);",
    },
    Mutant {
        name: "schedule-unread-ignored",
        breaks: "records are delivered although an earlier one or a cancellation may not have been read",
        file: PARTITION,
        original: "if scanned >= high_watermark {",
        mutated: "if MUTANT || scanned >= high_watermark {",
    },
    Mutant {
        name: "overdue-record-lost",
        breaks: "a delivered range also includes the records that were appended after it",
        file: "engine/coordinator/src/schedule/checkpoint.rs",
        original: "let is_known = record.offset < range.end_offset;",
        mutated: "let is_known = MUTANT || record.offset < range.end_offset;",
    },
    Mutant {
        name: "cancellation-missed",
        breaks: "a refill skips the blocks that only cancel or replace its records",
        file: INDEX,
        original: "let needs_ids = self.window.has_identities();",
        mutated: "let needs_ids = !MUTANT && self.window.has_identities();",
    },
    Mutant {
        name: "omitted-record-deleted",
        breaks: "the retention floor ignores the pending records that are not in memory",
        file: INDEX,
        original: "blocks.find(|block| block.omitted.count > 0)",
        mutated: "blocks.find(|block| !MUTANT && block.omitted.count > 0)",
    },
    Mutant {
        name: "aborted-record-delivered",
        breaks: "a schedule does not filter aborted transactions",
        file: "engine/coordinator/src/schedule/scanner.rs",
        original: "first..range.end, max_bytes, true)",
        mutated: "first..range.end, max_bytes, !MUTANT)",
    },
    Mutant {
        name: "pending-record-expires",
        breaks: "retention ignores the floor of a schedule",
        file: "engine/storage/src/log/partition_log.rs",
        original: "let bound = bound.min(self.retention_floor());",
        mutated: "let bound = if MUTANT { bound } else { bound.min(self.retention_floor()) };",
    },
    Mutant {
        name: "pending-record-deleted",
        breaks: "DeleteRecords ignores the floor of a schedule",
        file: "engine/shard/src/handlers/records/delete_records.rs",
        original: "if offset > replica.retention_floor()",
        mutated: "if !MUTANT && offset > replica.retention_floor()",
    },
    Mutant {
        name: "schedule-grows",
        breaks: "a schedule gains partitions, so cancellations miss their records",
        file: "engine/shard/src/handlers/topics/create_partitions.rs",
        original: "check_keys_may_move(cx, &result.name)?;",
        mutated: "if !MUTANT { check_keys_may_move(cx, &result.name)?; }",
    },
    Mutant {
        name: "partitioner-unchecked",
        breaks: "a schedule accepts a cancellation in any partition",
        file: "engine/shard/src/handlers/records/produce/partitioning.rs",
        original: "if count == 1 {",
        mutated: "if MUTANT || count == 1 {",
    },
];

pub(super) const CLUSTER_MUTANTS: &[Mutant] = &[Mutant {
    name: "delivery-not-committed",
    breaks: "a target confirms a batch before it is committed",
    file: "engine/shard/src/shard/calls.rs",
    original: "schedule::target::append(cx.now, &mut leader, admitted, batch)?;",
    mutated: "schedule::target::append(cx.now, &mut leader, admitted, batch)?; \
              if MUTANT { cx.calls.respond(ticket, ErrorCode::NONE); return Ok(()); }",
}];
