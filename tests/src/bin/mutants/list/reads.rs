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
        original: "cx.events.report_corrupt(p.id(), base_offset);",
        mutated: "if !MUTANT { cx.events.report_corrupt(p.id(), base_offset); }",
    },
    Mutant {
        name: "repair-drops-batches",
        breaks: "a repair drops the corrupt batches instead of replacing them",
        file: "engine/storage/src/compaction/repair.rs",
        original: "for batch in record_batch::batches(bytes) {",
        mutated: "for batch in record_batch::batches(bytes).skip(usize::from(MUTANT)) {",
    },
];
