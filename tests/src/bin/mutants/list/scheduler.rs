//! Mutants of the I/O scheduler.

use super::Mutant;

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
        breaks: "a probe goes on although commits stall",
        file: "engine/storage/src/scheduler/latency.rs",
        original: "usage.has_stalls = true;",
        mutated: "usage.has_stalls = !MUTANT;",
    },
    Mutant {
        name: "spare-rate-unused",
        breaks: "background work gets only its guaranteed share",
        file: "engine/storage/src/scheduler/device.rs",
        original: "has_spare.then_some(self.calibration.estimate(spare))",
        mutated: "(has_spare && !MUTANT).then_some(self.calibration.estimate(spare))",
    },
];
