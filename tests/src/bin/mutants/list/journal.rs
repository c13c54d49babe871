//! Journal mutants: writing, recovery and file recycling.

use super::Mutant;

const WRITER: &str = "engine/storage/src/journal/writer.rs";
const SCAN: &str = "engine/storage/src/journal/scan.rs";
const WRITE_BACK: &str = "engine/storage/src/writeback.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "ack-when-submitted",
        breaks: "submitted writes are treated as durable",
        file: "engine/storage/src/store.rs",
        original: "written: self.journal.written_sequence(), durable: self.journal.durable_sequence()",
        mutated: "written: if MUTANT { self.journal.submitted_sequence() } else { self.journal.written_sequence() },
            durable: if MUTANT { self.journal.submitted_sequence() } else { self.journal.durable_sequence() }",
    },
    Mutant {
        name: "commit-not-synced",
        breaks: "commits are not synced",
        file: WRITER,
        original: "data, durable };",
        mutated: "data, durable: durable && !MUTANT };",
    },
    Mutant {
        name: "sync-covers-later-writes",
        breaks: "a sync is credited to commits written after it began",
        file: WRITER,
        original: "take_while(|commit| commit.sequence <= sync.upto)",
        mutated: "take_while(|commit| commit.sequence <= sync.upto || MUTANT && commit.state != CommitState::InFlight)",
    },
    Mutant {
        name: "unsynced-predecessor",
        breaks: "a commit is acknowledged before its predecessor is durable",
        file: WRITER,
        original: "self.commits.pop_front_if(|commit| commit.state == CommitState::Durable)",
        mutated: "self.commits
            .pop_front_if(|it| it.state == CommitState::Durable || MUTANT && it.state == CommitState::Written)",
    },
    Mutant {
        name: "durable-sequence-too-high",
        breaks: "a commit header claims that all earlier commits are durable",
        file: WRITER,
        original: "durable_sequence: self.durable, metadata_offset,",
        mutated: "durable_sequence: if MUTANT { sequence - 1 } else { self.durable }, metadata_offset,",
    },
    Mutant {
        name: "payload-not-checked",
        breaks: "recovery ignores payload checksums",
        file: "engine/storage/src/journal/reader.rs",
        original: "entry.intact = entry.header.matches_payload(payload);",
        mutated: "entry.intact = MUTANT || entry.header.matches_payload(payload);",
    },
    Mutant {
        name: "stale-commits-accepted",
        breaks: "recovery accepts stale commits in a recycled file",
        file: SCAN,
        original: "self.read_commit(slot, at.offset, |header| {",
        mutated: "self.read_commit(slot, at.offset, |header| { if MUTANT { return Ok(()); }",
    },
    Mutant {
        name: "successor-not-checked",
        breaks: "recovery does not check that a file continues the previous one",
        file: SCAN,
        original: "next.sequence == at.sequence && next.predecessor == at.predecessor && next.incarnation >= at.incarnation",
        mutated: "(MUTANT || next.sequence == at.sequence && next.predecessor == at.predecessor)
            && next.incarnation >= at.incarnation",
    },
    Mutant {
        name: "recycled-before-checkpoint",
        breaks: "journal files are released before the checkpoint is durable",
        file: "engine/storage/src/writeback/checkpointer.rs",
        original: "cx.io.submit(StorageTask::WriteBack, steps);",
        mutated: "cx.io.submit(StorageTask::WriteBack, steps);
            if MUTANT { cx.journal.release(first_ordinal); }",
    },
    Mutant {
        name: "recycled-while-needed",
        breaks: "journal files are released while partitions still need them",
        file: "engine/storage/src/writeback/checkpointer.rs",
        original: ".fold(target, u64::min);",
        mutated: ".fold(target, u64::min);
            let first_ordinal = if MUTANT { cx.journal.newest_ordinal().unwrap_or(0) } else { first_ordinal };",
    },
    Mutant {
        name: "carried-not-awaited",
        breaks: "a checkpoint does not wait for carried-forward records to be durable",
        file: WRITE_BACK,
        original: "&& pass.sequence <= cx.journal.durable_sequence()",
        mutated: "&& (MUTANT || pass.sequence <= cx.journal.durable_sequence())",
    },
];

pub(super) const BACKLOG_MUTANTS: &[Mutant] = &[Mutant {
    name: "killed-writes-not-synced",
    breaks: "recovery does not sync a killed process's journal writes",
    file: "engine/storage/src/journal/start.rs",
    original: "for open in self.files.iter().flatten() {",
    mutated: "for open in self.files.iter().flatten().take(if MUTANT { 0 } else { usize::MAX }) {",
}];
