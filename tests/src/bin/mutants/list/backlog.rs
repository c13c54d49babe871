//! Mutants of the backlog: deferred write-back, reads from the journal, and the copier.

use super::Mutant;

const ACCOUNTS: &str = "engine/storage/src/backlog.rs";
const CHECKPOINT: &str = "engine/storage/src/checkpoint.rs";
const COPY: &str = "engine/storage/src/writeback/writer.rs";
const ARCHIVE: &str = "engine/storage/src/journal/archive.rs";
const LOG: &str = "engine/storage/src/log/partition_log.rs";
const READ: &str = "engine/storage/src/backlog/read.rs";
const RING: &str = "engine/storage/src/journal/ring.rs";
const SPANS: &str = "engine/storage/src/log/backlog.rs";
const TREE: &str = "engine/storage/src/log/span_tree.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "span-keeps-only-its-list",
        breaks: "a span keeps the journal file of its list, but not those of its batches",
        file: LOG,
        original: "first_ordinal: first_ordinal.min(list.ordinal),",
        mutated: "first_ordinal: if MUTANT { list.ordinal } else { first_ordinal.min(list.ordinal) },",
    },
    Mutant {
        name: "last-batch-not-listed",
        breaks: "a span omits the batch that continues after its last block",
        file: LOG,
        original: "batch.position < plan.to)",
        mutated: "batch.position < plan.to && !(MUTANT && batch.end() > plan.to))",
    },
    Mutant {
        name: "spans-not-checkpointed",
        breaks: "a checkpoint omits the spans",
        file: CHECKPOINT,
        original: "backlog: partition.backlog.spans().iter().copied().collect(),",
        mutated: "backlog: if MUTANT { Vec::new() } else { partition.backlog.spans().iter().copied().collect() },",
    },
    Mutant {
        name: "copy-not-synced",
        breaks: "a span leaves the backlog before its bytes are durable",
        file: COPY,
        original: "let opened = opened_files(&steps);",
        mutated: "if MUTANT && write.change.is_copy() { strip_syncs(&mut steps); }
            let opened = opened_files(&steps);",
    },
    Mutant {
        name: "failed-copy-drops-spans",
        breaks: "a span leaves the backlog although its write has failed",
        file: COPY,
        original: "log.has_partial_dir |= outcome == Outcome::Interrupted && !log.has_dir;",
        mutated: "log.has_partial_dir |= outcome == Outcome::Interrupted && !log.has_dir;
            if MUTANT && write.change.is_copy() { cx.tails.update(log, |log, _| log.backlog.drop_written(1)); }",
    },
    Mutant {
        name: "copy-drops-next-span",
        breaks: "a copy also removes the span after those that it wrote",
        file: COPY,
        original: "log.backlog.drop_written(spans.len())",
        mutated: "log.backlog.drop_written(log.backlog.len().min(spans.len() + usize::from(MUTANT)))",
    },
    Mutant {
        name: "copy-keeps-padding",
        breaks: "a copy does not shorten the segment that it seals",
        file: "engine/storage/src/writeback/steps.rs",
        original: "last.seals.then_some(u64::from(last.end))",
        mutated: "last.seals.then_some(u64::from(if MUTANT { last.to } else { last.end }))",
    },
    Mutant {
        name: "copy-omits-snapshot",
        breaks: "a deferred producer snapshot is never written",
        file: "engine/storage/src/writeback/steps.rs",
        original: "if !files.snapshot.is_empty() {",
        mutated: "if !files.snapshot.is_empty() && !MUTANT {",
    },
    Mutant {
        name: "copy-crosses-segments",
        breaks: "one write takes the spans of two segments",
        file: READ,
        original: "if span.segment != first.segment",
        mutated: "if (span.segment != first.segment && !MUTANT)",
    },
    Mutant {
        name: "last-batch-not-copied",
        breaks: "a copy omits the batch that continues after its last block",
        file: READ,
        original: "Mode::Copy => at < range.end,",
        mutated: "Mode::Copy => if MUTANT { end <= range.end } else { at < range.end },",
    },
    Mutant {
        name: "first-batch-not-copied",
        breaks: "a copy omits the batch that begins before its first block",
        file: READ,
        original: "if end <= covered {",
        mutated: "if end <= covered || (MUTANT && at < covered) {",
    },
    Mutant {
        name: "retention-drops-live-spans",
        breaks: "retention also removes the spans of the first segment that it keeps",
        file: SPANS,
        original: "partition_point(|span| span.segment < segment)",
        mutated: "partition_point(|span| span.segment < segment || (MUTANT && span.segment == segment))",
    },
    Mutant {
        name: "first-deferred-batch-read-from-file",
        breaks: "a fetch looks for the backlog's first batch in the segment file",
        file: SPANS,
        original: "(segment, position) >= (span.segment, span.start.into())",
        mutated: "(segment, position) >= (span.segment, u64::from(span.start) + u64::from(MUTANT))",
    },
    Mutant {
        name: "deleted-segment-copied",
        breaks: "retention keeps the spans of a deleted segment",
        file: LOG,
        original: "self.backlog.drop_before(first);",
        mutated: "if !MUTANT { self.backlog.drop_before(first); }",
    },
    Mutant {
        name: "backlog-file-reused",
        breaks: "a journal file is reused once recovery no longer replays it",
        file: RING,
        original: "Slot::Ready(file) if self.archiver.needs(ordinal)",
        mutated: "Slot::Ready(file) if !MUTANT && self.archiver.needs(ordinal)",
    },
    Mutant {
        name: "backlog-files-free-after-restart",
        breaks: "a restart claims no file of the backlog",
        file: "engine/storage/src/journal/start.rs",
        original: "self.archive.set_claim(self.geometry.id, &self.needed, replay_ordinal);",
        mutated: "if !MUTANT { self.archive.set_claim(self.geometry.id, &self.needed, replay_ordinal); }",
    },
    Mutant {
        name: "only-one-claim-counts",
        breaks: "a file is removed although another shard needs it",
        file: ARCHIVE,
        original: "state.claims.values()",
        mutated: "state.claims.values().take(if MUTANT { 1 } else { usize::MAX })",
    },
    Mutant {
        name: "archiving-not-synced",
        breaks: "a slot gets its next file before the previous one is durable in the archive",
        file: ARCHIVE,
        original: "steps.push(Step::SyncDir { path: paths::archive(self.id.log_dir) });",
        mutated: "if !MUTANT { steps.push(Step::SyncDir { path: paths::archive(self.id.log_dir) }); }",
    },
    Mutant {
        name: "missing-archived-file-ignored",
        breaks: "recovery does not look for the archived files",
        file: "engine/storage/src/journal/scan.rs",
        original: "scanner.recovered.check_archived_files(&self.archived_files);",
        mutated: "if !MUTANT { scanner.recovered.check_archived_files(&self.archived_files); }",
    },
    Mutant {
        name: "release-before-archiving",
        breaks: "a log moves to a shard that cannot read its newest spans",
        file: "engine/storage/src/truncation.rs",
        original: "!cx.journal.has_archived(last)",
        mutated: "!MUTANT && !cx.journal.has_archived(last)",
    },
    Mutant {
        name: "export-not-synced",
        breaks: "an export removes journal files before their copies are durable",
        file: "engine/storage/src/recovery/backlog.rs",
        original: "run_chain(recovery.disk, sync_all(partition_dirs.collect()))?;",
        mutated: "if !MUTANT { run_chain(recovery.disk, sync_all(partition_dirs.collect()))?; }",
    },
    Mutant {
        name: "file-with-lists-unused",
        breaks: "a journal file that has only the lists of spans is freed",
        file: SPANS,
        original: "max(self.mirror.0).saturating_add(1)",
        mutated: "max(self.mirror.0).saturating_add(u64::from(!MUTANT))",
    },
    Mutant {
        name: "copied-bytes-still-counted",
        breaks: "the size of the backlog never decreases",
        file: ACCOUNTS,
        original: "self.bytes -= log.backlog.bytes();",
        mutated: "if !MUTANT { self.bytes -= log.backlog.bytes(); }",
    },
    Mutant {
        name: "parent-keeps-only-its-node",
        breaks: "a merged span does not keep the journal files of its children",
        file: TREE,
        original: "files_checksum: 0, ..children[0]",
        mutated: "files_checksum: 0, first_ordinal: if MUTANT { list.ordinal } else { children[0].first_ordinal }, \
                  ..children[0]",
    },
    Mutant {
        name: "node-omits-first-child",
        breaks: "the batches of the first of several merged spans cannot be found",
        file: TREE,
        original: "&children.to_vec()",
        mutated: "&children[usize::from(MUTANT)..].to_vec()",
    },
];

pub(super) const LOG_DIRS_MUTANTS: &[Mutant] = &[Mutant {
    name: "held-layout-loses-its-files",
    breaks: "the files of offline replicas are removed",
    file: ARCHIVE,
    original: "Some(journal.generation) > state.held_generation",
    mutated: "MUTANT || Some(journal.generation) > state.held_generation",
}];

/// Erasure starts a minute after a deletion, so these need long plans.
pub(super) const ERASURE_MUTANTS: &[Mutant] = &[Mutant {
    name: "erasure-takes-used-file",
    breaks: "erasure empties a journal file that has live records",
    file: RING,
    original: "|| self.in_use.iter().any(|used| used.slot == slot)",
    mutated: "|| (!MUTANT && self.in_use.iter().any(|used| used.slot == slot))",
}];
