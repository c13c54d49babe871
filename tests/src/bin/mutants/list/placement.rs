//! Mutants of direct placement and its recovery.

use super::Mutant;

const APPEND: &str = "engine/storage/src/append.rs";
const RESOLVER: &str = "engine/storage/src/recovery/placed.rs";
const REPLAY: &str = "engine/storage/src/recovery/replay.rs";
const STEPS: &str = "engine/storage/src/writeback/steps.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "run-not-synced",
        breaks: "a commit's only direct run is not synced",
        file: "engine/storage/src/journal/runs.rs",
        original: "durable: needs_sync && is_single",
        mutated: "durable: needs_sync && is_single && !MUTANT",
    },
    Mutant {
        name: "runs-not-synced",
        breaks: "a commit with several runs does not sync them",
        file: "engine/storage/src/journal/runs.rs",
        original: "io.syncs.push(file);",
        mutated: "if !MUTANT { io.syncs.push(file); }",
    },
    Mutant {
        name: "run-not-awaited",
        breaks: "a commit does not wait for its segment writes",
        file: "engine/storage/src/journal/segment_io.rs",
        original: "is_none_or(|io| io.sequence > sequence)",
        mutated: "is_none_or(|io| MUTANT || io.sequence > sequence)",
    },
    Mutant {
        name: "fsync-run-buffered",
        breaks: "runs at the fsync level go to the page cache",
        file: APPEND,
        original: "if is_flushed || has_transactions {",
        mutated: "if (is_flushed && !MUTANT) || has_transactions {",
    },
    Mutant {
        name: "remainder-counts-as-placed",
        breaks: "write-back skips a direct run's last partial block",
        file: APPEND,
        original: "log.placement.ranges.add(segment, written);",
        mutated: "log.placement.ranges.add(segment, if MUTANT { written.start..end } else { written });",
    },
    Mutant {
        name: "placement-file-name-not-synced",
        breaks: "commits write to a file whose name is not durable",
        file: "engine/storage/src/placement.rs",
        original: "if is_new {",
        mutated: "if is_new && !MUTANT {",
    },
    Mutant {
        name: "buffered-run-not-synced",
        breaks: "write-back does not sync buffered runs",
        file: STEPS,
        original: "plan.seal.is_some() || is_buffered;",
        mutated: "plan.seal.is_some() || (is_buffered && !MUTANT);",
    },
    Mutant {
        name: "gap-between-runs-skipped",
        breaks: "write-back skips the journaled blocks before a run",
        file: "engine/storage/src/log/placed.rs",
        original: "if at < placed.start {",
        mutated: "if at < placed.start && !MUTANT {",
    },
    Mutant {
        name: "reference-forgotten",
        breaks: "replay ignores a reference whose first batch is flushed",
        file: REPLAY,
        original: "header.last_offset >= state.flushed_offset",
        mutated: "(if MUTANT { header.base_offset } else { header.last_offset }) >= state.flushed_offset",
    },
    Mutant {
        name: "run-not-verified",
        breaks: "recovery does not verify placed batches",
        file: "engine/storage/src/journal/reference.rs",
        original: "|bytes| batch.entry.matches_payload(bytes)",
        mutated: "|bytes| MUTANT || batch.entry.matches_payload(bytes)",
    },
    Mutant {
        name: "records-after-torn-run",
        breaks: "recovery keeps the journaled batches after a torn run",
        file: RESOLVER,
        original: "self.records.split_off(&log_end);",
        mutated: "if !MUTANT { self.records.split_off(&log_end); }",
    },
    Mutant {
        name: "log-end-ignored",
        breaks: "a log end entry does not void references",
        file: REPLAY,
        original: "reference.void_from = reference.void_from.min(header.base_offset);",
        mutated: "if !MUTANT { reference.void_from = reference.void_from.min(header.base_offset); }",
    },
    Mutant {
        name: "unmarked-run-durable",
        breaks: "a direct run counts as durable without a durability mark",
        file: RESOLVER,
        original: "PlacementMode::Direct => header.sequence",
        mutated: "PlacementMode::Direct => MUTANT || header.sequence",
    },
    Mutant {
        name: "buffered-run-durable",
        breaks: "a durability mark also covers buffered runs",
        file: RESOLVER,
        original: "PlacementMode::Buffered => header",
        mutated: "PlacementMode::Buffered => (MUTANT && header.sequence <= self.marks.sequence) || header",
    },
    Mutant {
        name: "deleted-segment-read",
        breaks: "recovery needs the runs of a deleted segment",
        file: RESOLVER,
        original: "if self.is_deleted(runs) {",
        mutated: "if MUTANT { self.log_start = Offset(0); } if self.is_deleted(runs) {",
    },
];

pub(super) const CLUSTER_MUTANTS: &[Mutant] = &[Mutant {
    name: "truncated-references-kept",
    breaks: "replay restores the runs that a truncation discarded",
    file: REPLAY,
    original: "self.references.remove(&key);",
    mutated: "if !MUTANT { self.references.remove(&key); }",
}];
