//! Mutants of the handling of idempotent producers.

use super::Mutant;

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "sequence-error-after-refusal",
        breaks: "the batches pipelined after a refused one get a sequence error, so their producer raises its epoch",
        file: "engine/storage/src/append.rs",
        original: "cx.refusals.check(cx.now.monotonic, partition, producer)?; return Err(error);",
        mutated: "if !MUTANT { cx.refusals.check(cx.now.monotonic, partition, producer)?; } return Err(error);",
    },
    Mutant {
        name: "active-producer-evicted",
        breaks: "a full shard evicts producers that may still retry",
        file: "engine/storage/src/producer_limit.rs",
        original: "producer.idle_since(now.monotonic, window)",
        mutated: "producer.idle_since(now.monotonic, if MUTANT { Micros(0) } else { window })",
    },
];

pub(super) const MOVE_MUTANTS: &[Mutant] = &[Mutant {
    name: "move-forgets-refusals",
    breaks: "a shard accepts the successor of a batch that the partition's previous shard has refused",
    file: "engine/storage/src/store.rs",
    original: "log.is_taken_over = true;",
    mutated: "log.is_taken_over = !MUTANT;",
}];
