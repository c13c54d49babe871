//! Mutants of the I/O scheduler.

use super::Mutant;

const SPARE_RATE: &str = "engine/storage/src/scheduler/spare_rate.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "background-not-paced",
        breaks: "background work runs at full speed beside commits",
        file: "engine/storage/src/scheduler.rs",
        original: "let is_paced = is_busy &&",
        mutated: "let is_paced = !MUTANT && is_busy &&",
    },
    Mutant {
        name: "commit-delay-ignored",
        breaks: "the spare rate grows although commits are delayed",
        file: SPARE_RATE,
        original: "if is_congested {",
        mutated: "if is_congested && !MUTANT {",
    },
    Mutant {
        name: "spare-rate-never-grows",
        breaks: "background work stays at the lowest rate",
        file: SPARE_RATE,
        original: "self.has_demand = true;",
        mutated: "self.has_demand = !MUTANT;",
    },
];
