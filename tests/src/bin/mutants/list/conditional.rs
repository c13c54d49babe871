//! Conditional produce mutants.

use super::Mutant;

const CONDITIONAL: &str = "engine/shard/src/handlers/records/produce/conditional.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "condition-on-committed-end",
        breaks: "the expected offset is compared with the high watermark, so appends in flight are ignored",
        file: CONDITIONAL,
        original: "let log_end = replica.offsets().log_end;",
        mutated: "let log_end = if MUTANT { replica.offsets().high_watermark } else { replica.offsets().log_end };",
    },
    Mutant {
        name: "conditional-retry-refused",
        breaks: "the retry of a stored conditional batch is refused",
        file: CONDITIONAL,
        original: "Ok(SequenceCheck::New) => false,",
        mutated: "Ok(SequenceCheck::New) => false, Ok(SequenceCheck::Duplicate(_)) if MUTANT => false,",
    },
    Mutant {
        name: "refusal-not-committed",
        breaks: "a conditional batch is refused because of records that a fail-over can still remove",
        file: CONDITIONAL,
        original: "commit: leader.replication_point(),",
        mutated: "commit: if MUTANT { None } else { leader.replication_point() },",
    },
];
