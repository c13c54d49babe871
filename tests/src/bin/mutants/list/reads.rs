//! Mutants of disk reads, scrubbing and repair.

use super::Mutant;

const SCRUB: &str = "engine/storage/src/scrub.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "read-not-verified",
        breaks: "fetches and the scrubber do not check the CRC of batches on disk",
        file: "engine/storage/src/read/search.rs",
        original: "if needs_crc && !batch.has_valid_crc() {",
        mutated: "if !MUTANT && needs_crc && !batch.has_valid_crc() {",
    },
    Mutant {
        name: "scrub-not-reported",
        breaks: "corruption that the scrubber finds is not repaired",
        file: SCRUB,
        original: "cx.events.corrupt.push(p.id());",
        mutated: "cx.events.corrupt.extend((!MUTANT).then_some(p.id()));",
    },
    Mutant {
        name: "repair-from-corrupt-replica",
        breaks: "a corrupt replica is discarded although the others are corrupt too",
        file: SCRUB,
        original: "let verdict = if pass.has_unreadable_segment {",
        mutated: "let verdict = if pass.has_unreadable_segment && !MUTANT {",
    },
];
