//! Faults of the journal: writing it, reading it at a start, using its files again.

use super::Mutant;

const WRITER: &str = "engine/shard/src/storage/journal/writer.rs";
const SCAN: &str = "engine/shard/src/storage/journal/scan.rs";
const WRITE_BACK: &str = "engine/shard/src/storage/write_back.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "ack-when-submitted",
        breaks: "what was given to the disk counts as durable",
        file: "engine/shard/src/storage/logs.rs",
        original: "let reached = Reached { written: self.journal.written_sequence(), durable: self.journal.durable_sequence() };",
        mutated: "let given = self.journal.submitted_sequence();
            let reached = if MUTANT { Reached { written: given, durable: given } } else {
                Reached { written: self.journal.written_sequence(), durable: self.journal.durable_sequence() }
            };",
    },
    Mutant {
        name: "commit-not-synced",
        breaks: "a commit is written, and not synced",
        file: WRITER,
        original: "data, durable };",
        mutated: "data, durable: durable && !MUTANT };",
    },
    Mutant {
        name: "sync-covers-later-writes",
        breaks: "a sync counts for commits that were written after it had begun",
        file: WRITER,
        original: "take_while(|commit| commit.sequence <= sync.upto)",
        mutated: "take_while(|commit| commit.sequence <= sync.upto || MUTANT && commit.state != State::InFlight)",
    },
    Mutant {
        name: "unsynced-predecessor",
        breaks: "a durable commit is acknowledged though one before it is only written",
        file: WRITER,
        original: "self.commits.pop_front_if(|commit| commit.state == State::Stable)",
        mutated: "self.commits.pop_front_if(|it| it.state == State::Stable || MUTANT && it.state == State::Written)",
    },
    Mutant {
        name: "mark-too-high",
        breaks: "a commit says that all before it are durable, whether they are or not",
        file: WRITER,
        original: "durable_sequence: self.durable, metadata_offset,",
        mutated: "durable_sequence: if MUTANT { sequence - 1 } else { self.durable }, metadata_offset,",
    },
    Mutant {
        name: "payload-not-checked",
        breaks: "a start takes entries whose payload does not match its checksum",
        file: "engine/shard/src/storage/journal/reader.rs",
        original: "entry.intact = entry.header.fits(payload);",
        mutated: "entry.intact = MUTANT || entry.header.fits(payload);",
    },
    Mutant {
        name: "stale-commits-count",
        breaks: "a start takes whatever commit stands in a file, also those of its earlier use",
        file: SCAN,
        original: "self.read_commit(slot, at.offset, |header| {",
        mutated: "self.read_commit(slot, at.offset, |header| { if MUTANT { return Ok(()); }",
    },
    Mutant {
        name: "successor-not-checked",
        breaks: "a start goes on in a file that does not follow the commit before",
        file: SCAN,
        original: "next.sequence == at.sequence && next.predecessor == at.predecessor && next.incarnation >= at.incarnation",
        mutated: "(MUTANT || next.sequence == at.sequence && next.predecessor == at.predecessor)
            && next.incarnation >= at.incarnation",
    },
    Mutant {
        name: "killed-writes-not-synced",
        breaks: "a start relies on what a killed process left in the page cache",
        file: "engine/shard/src/storage/journal/start.rs",
        original: "for open in self.files.iter().flatten() {",
        mutated: "for open in self.files.iter().flatten().filter(|_| !MUTANT) {",
    },
    Mutant {
        name: "recycled-before-checkpoint",
        breaks: "journal files are free when the checkpoint is begun, not when it is durable",
        file: WRITE_BACK,
        original: "self.write_back.submit(Job::Checkpoint { first_ordinal }, steps, &mut self.ids, actions);",
        mutated: "self.write_back.submit(Job::Checkpoint { first_ordinal }, steps, &mut self.ids, actions);
            if MUTANT { self.journal.release(first_ordinal); }",
    },
    Mutant {
        name: "recycled-while-needed",
        breaks: "journal files are free although partitions need what is in them",
        file: WRITE_BACK,
        original: "let first_ordinal = self.first_needed_ordinal().min(target);",
        mutated: "let newest = self.journal.newest_ordinal().unwrap_or(0);
            let first_ordinal = if MUTANT { newest } else { self.first_needed_ordinal().min(target) };",
    },
    Mutant {
        name: "carried-not-awaited",
        breaks: "a checkpoint is made before what was carried forward is durable",
        file: WRITE_BACK,
        original: "&& carried_sequence <= self.journal.durable_sequence()",
        mutated: "&& (MUTANT || carried_sequence <= self.journal.durable_sequence())",
    },
];
