//! Faults of the logs: writing back, checkpoints, indexes, memory, retention, compaction.

use super::Mutant;

const PARTITION: &str = "engine/shard/src/storage/partition.rs";
const STEPS: &str = "engine/shard/src/storage/write_back_steps.rs";
const COPIES: &str = "engine/shard/src/storage/ab_file.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "batch-at-block-tail",
        breaks: "a batch counts as written back when only its first block is",
        file: PARTITION,
        original: "take_while(|b| b.segment == segment && b.end() <= to)",
        mutated: "take_while(|b| b.segment == segment && (b.end() <= to || MUTANT && b.position < to))",
    },
    Mutant {
        name: "segment-not-synced",
        breaks: "a checkpoint speaks of segment bytes that were not synced",
        file: STEPS,
        original: "steps.push(Step::Write { file, offset: plan.from, data, durable });",
        mutated: "steps.push(Step::Write { file, offset: plan.from, data, durable: durable && !MUTANT });",
    },
    Mutant {
        name: "segment-name-not-synced",
        breaks: "the directory entry of a new segment is not synced",
        file: STEPS,
        original: "if plan.from == 0 {",
        mutated: "if plan.from == 0 && !MUTANT {",
    },
    Mutant {
        name: "together-not-synced",
        breaks: "many partitions are written back together, and then not synced",
        file: "engine/shard/src/storage/synced_together.rs",
        original: "self.write_back.submit(job, vec![Step::SyncAll], &mut self.ids, actions);",
        mutated: "let sync = if MUTANT { Step::Close { file: self.ids.file() } } else { Step::SyncAll };
            self.write_back.submit(job, vec![sync], &mut self.ids, actions);",
    },
    Mutant {
        name: "sealed-not-cut",
        breaks: "a sealed segment keeps the zeros that fill its last block",
        file: STEPS,
        original: "steps.extend(plan.seal.map(|len| Step::SetLen { file, len }));",
        mutated: "steps.extend(plan.seal.filter(|_| !MUTANT).map(|len| Step::SetLen { file, len }));",
    },
    Mutant {
        name: "older-copy-preferred",
        breaks: "of two copies of a checkpoint the older one counts",
        file: COPIES,
        original: "|f| f.generation < copy.generation",
        mutated: "|f| (f.generation < copy.generation) != MUTANT",
    },
    Mutant {
        name: "only-one-copy",
        breaks: "a checkpoint is written over the one that counts",
        file: COPIES,
        original: "if generation.is_multiple_of(2) {",
        mutated: "if MUTANT || generation.is_multiple_of(2) {",
    },
    Mutant {
        name: "producers-ahead-of-checkpoint",
        breaks: "a checkpoint has the producers of the log's end, not those of the flushed offset",
        file: "engine/shard/src/storage/checkpoint.rs",
        original: "producers: partition.flushed_producers.iter()",
        mutated: "producers: (if MUTANT { &partition.producers } else { &partition.flushed_producers }).iter()",
    },
    Mutant {
        name: "index-entries-twice",
        breaks: "index entries of records that a start reads again are kept beside the new ones",
        file: "engine/shard/src/storage/index.rs",
        original: "files.times.iter().take_while(|e| is_before(e))",
        mutated: "files.times.iter().take_while(|e| MUTANT || is_before(e))",
    },
    Mutant {
        name: "dirty-bytes-evicted",
        breaks: "memory is made free that was not written back",
        file: "engine/shard/src/storage/tail.rs",
        original: "(clean && closed).then(",
        mutated: "((clean || MUTANT) && closed).then(",
    },
    Mutant {
        name: "high-watermark-ahead",
        breaks: "the high watermark does not wait for the journal",
        file: PARTITION,
        original: "if !reached.is_reached(AckPoint::of(batch.sequence, batch.level)) {",
        mutated: "if !MUTANT && !reached.is_reached(AckPoint::of(batch.sequence, batch.level)) {",
    },
    Mutant {
        name: "log-start-not-durable",
        breaks: "a log begins at its new start before the journal has it",
        file: "engine/shard/src/storage/log_starts.rs",
        original: "if sequence > self.reached.durable {",
        mutated: "if sequence > self.reached.durable && !MUTANT {",
    },
    Mutant {
        name: "segment-too-many-removed",
        breaks: "the segment goes in which the log begins",
        file: PARTITION,
        original: "while self.segments.len() > 1 && self.segments[0].next_offset <= offset {",
        mutated: "while self.segments.len() > 1
            && (self.segments[0].next_offset <= offset || MUTANT && self.segments[0].base_offset < offset) {",
    },
    Mutant {
        name: "live-key-cleaned",
        breaks: "compaction drops the newest record of a key",
        file: "engine/shard/src/storage/cleaner/filter.rs",
        original: "keys.newest(key).is_none_or(|newest| newest <= record.offset)",
        mutated: "keys.newest(key).is_none_or(|newest| newest + i64::from(MUTANT) <= record.offset)",
    },
    Mutant {
        name: "last-batch-cleaned",
        breaks: "compaction drops the last batch of a producer",
        file: "engine/shard/src/storage/cleaner/job.rs",
        original: "is_needed: p.producers.is_last_batch(batch) ||",
        mutated: "is_needed: !MUTANT && p.producers.is_last_batch(batch) ||",
    },
    Mutant {
        name: "read-behind-the-disk",
        breaks: "a search by time reads from where an index in memory leads, though the disk has nothing there yet",
        file: "engine/shard/src/storage/reads.rs",
        original: "let offset = position.min(on_disk) / block * block;",
        mutated: "let offset = (if MUTANT { position } else { position.min(on_disk) }) / block * block;",
    },
];
