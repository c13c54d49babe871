//! Log mutants: write-back, checkpoints, indexes, eviction, retention and compaction.

use super::Mutant;

const PARTITION: &str = "engine/storage/src/log/partition_log.rs";
const STEPS: &str = "engine/storage/src/writeback/steps.rs";
const AB_FILE: &str = "engine/storage/src/ab_file.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "batch-at-block-tail",
        breaks: "a partly written batch is treated as written back",
        file: PARTITION,
        original: "take_while(|b| b.segment == segment && b.end() <= to)",
        mutated: "take_while(|b| b.segment == segment && (b.end() <= to || MUTANT && b.position < to))",
    },
    Mutant {
        name: "freed-tail-still-counted",
        breaks: "the tail cache keeps counting the memory of batches that it has dropped",
        file: "engine/storage/src/tail_cache.rs",
        original: "self.accounts.memory -= memory_before - log.tail.memory();",
        mutated: "if !MUTANT { self.accounts.memory -= memory_before - log.tail.memory(); }",
    },
    Mutant {
        name: "segment-not-synced",
        breaks: "a checkpoint covers unsynced segment data",
        file: STEPS,
        original: "steps.push(Step::Write { file, offset: from, data, durable });",
        mutated: "steps.push(Step::Write { file, offset: from, data, durable: durable && !MUTANT });",
    },
    Mutant {
        name: "segment-name-not-synced",
        breaks: "the directory entry of a new segment is not synced",
        file: STEPS,
        original: "if from == 0 {",
        mutated: "if from == 0 && !MUTANT {",
    },
    Mutant {
        name: "syncfs-skipped",
        breaks: "batched write-back skips syncfs",
        file: "engine/storage/src/writeback/writer.rs",
        original: "let steps = sync_all(writes.iter().map(|write| write.log_dir).collect());",
        mutated: "let steps = sync_all(writes.iter().map(|write| write.log_dir).collect());
            let steps = if MUTANT { vec![Step::Close { file: cx.io.ids.file() }] } else { steps };",
    },
    Mutant {
        name: "sealed-not-truncated",
        breaks: "a sealed segment keeps its block padding",
        file: STEPS,
        original: "if let Some(len) = seal {",
        mutated: "if let Some(len) = seal && !MUTANT {",
    },
    Mutant {
        name: "older-copy-preferred",
        breaks: "recovery prefers the older checkpoint slot",
        file: AB_FILE,
        original: "|f| f.generation < slot.generation",
        mutated: "|f| (f.generation < slot.generation) != MUTANT",
    },
    Mutant {
        name: "only-one-copy",
        breaks: "a checkpoint overwrites the current slot",
        file: AB_FILE,
        original: "if generation.is_multiple_of(2) {",
        mutated: "if MUTANT || generation.is_multiple_of(2) {",
    },
    Mutant {
        name: "producers-ahead-of-checkpoint",
        breaks: "a checkpoint stores the producer state of the log end, not the flushed offset",
        file: "engine/storage/src/checkpoint.rs",
        original: "producers: partition.flushed_producers.iter()",
        mutated: "producers: (if MUTANT { &partition.producers } else { &partition.flushed_producers }).iter()",
    },
    Mutant {
        name: "dirty-bytes-evicted",
        breaks: "log tail memory is evicted before write-back",
        file: "engine/storage/src/log/tail.rs",
        original: "if clean && closed {",
        mutated: "if (clean || MUTANT) && closed {",
    },
    Mutant {
        name: "high-watermark-ahead",
        breaks: "the high watermark does not wait for the journal",
        file: PARTITION,
        original: "if !reached.is_reached(AckPoint::of(batch.sequence, batch.level)) {",
        mutated: "if !MUTANT && !reached.is_reached(AckPoint::of(batch.sequence, batch.level)) {",
    },
    Mutant {
        name: "start-segment-deleted",
        breaks: "the segment that contains the log start offset is deleted",
        file: PARTITION,
        original: "while self.segments.len() > 1 && self.segments[0].next_offset <= offset {",
        mutated: "while self.segments.len() > 1
            && (self.segments[0].next_offset <= offset || MUTANT && self.segments[0].base_offset < offset) {",
    },
    Mutant {
        name: "live-key-cleaned",
        breaks: "compaction drops the newest record of a key",
        file: "engine/storage/src/compaction/filter.rs",
        original: "keys.newest(key).is_none_or(|newest| newest <= Offset(record.offset))",
        mutated: "keys.newest(key).is_none_or(|newest| newest + i64::from(MUTANT) <= Offset(record.offset))",
    },
    Mutant {
        name: "last-batch-cleaned",
        breaks: "compaction drops the last batch of a producer",
        file: "engine/storage/src/compaction/job.rs",
        original: "keep_header: p.producers.is_last_batch(batch) ||",
        mutated: "keep_header: !MUTANT && p.producers.is_last_batch(batch) ||",
    },
];

pub(super) const LOG_DIRS_MUTANTS: &[Mutant] = &[Mutant {
    name: "index-entries-twice",
    breaks: "replay duplicates time index entries",
    file: "engine/storage/src/log/index.rs",
    original: "files.times.iter().take_while(|e| is_before(e))",
    mutated: "files.times.iter().take_while(|e| MUTANT || is_before(e))",
}];

pub(super) const TIERING_MUTANTS: &[Mutant] = &[Mutant {
    name: "log-start-not-durable",
    breaks: "the log start offset advances before it is durable",
    file: "engine/storage/src/retention.rs",
    original: "|(sequence, ..)| *sequence <= durable",
    mutated: "|(sequence, ..)| MUTANT || *sequence <= durable",
}];

pub(super) const BACKLOG_MUTANTS: &[Mutant] = &[Mutant {
    name: "read-past-written-end",
    breaks: "a timestamp lookup reads beyond the written part of a segment",
    file: "engine/storage/src/read.rs",
    original: "let offset = position.min(on_disk) / block * block;",
    mutated: "let offset = (if MUTANT { position } else { position.min(on_disk) }) / block * block;",
}];
