//! Mutants of disk reads, scrubbing and repair.

use super::Mutant;

const READ: &str = "engine/shard/src/storage/read.rs";
const SCRUB: &str = "engine/shard/src/storage/scrub.rs";

pub(super) const MUTANTS: &[Mutant] = &[Mutant {
    name: "read-not-verified",
    breaks: "batches are read from disk without checking their CRC",
    file: "engine/shard/src/storage/read/search.rs",
    original: "if needs_crc && !batch.has_valid_crc() {",
    mutated: "if !MUTANT && needs_crc && !batch.has_valid_crc() {",
}];

pub(super) const CLUSTER_MUTANTS: &[Mutant] = &[Mutant {
    name: "range-served-after-truncation",
    breaks: "open segments and their verified ranges survive a truncation",
    file: READ,
    original: "self.files.remove_partition(partition); self.verified.remove_partition(partition);",
    mutated: "if !MUTANT || error != ErrorCode::NOT_LEADER_OR_FOLLOWER {
        self.files.remove_partition(partition);
        self.verified.remove_partition(partition);
    }",
}];

pub(super) const REPAIR_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "scrub-not-reported",
        breaks: "corruption that the scrubber finds is not repaired",
        file: SCRUB,
        original: "cx.events.corrupt.push(p.id);",
        mutated: "cx.events.corrupt.extend((!MUTANT).then_some(p.id));",
    },
    Mutant {
        name: "repair-from-corrupt-replica",
        breaks: "a corrupt replica is discarded although the others are corrupt too",
        file: SCRUB,
        original: "match pass.has_unreadable_segment {",
        mutated: "match pass.has_unreadable_segment && !MUTANT {",
    },
];
