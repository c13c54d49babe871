//! Mutants of moves between log directories, and of offline directories.

use super::Mutant;

const COPY: &str = "engine/storage/src/moves/copy.rs";
const RELAYOUT: &str = "engine/storage/src/recovery/relayout.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "move-not-synced",
        breaks: "a move commits a copy that is not durable",
        file: COPY,
        original: "if ends_file || !is_direct {",
        mutated: "if (ends_file || !is_direct) && !MUTANT {",
    },
    Mutant {
        name: "move-without-unsealed-segment",
        breaks: "a move copies only the sealed segments",
        file: COPY,
        original: "Ordering::Equal => written.position,",
        mutated: "Ordering::Equal => if MUTANT { 0 } else { written.position },",
    },
    Mutant {
        name: "move-trusts-one-read",
        breaks: "a move makes a bad read permanent",
        file: COPY,
        original: "if reads[0] != reads[1] {",
        mutated: "if reads[0] != reads[1] && !MUTANT {",
    },
    Mutant {
        name: "offline-replica-not-held",
        breaks: "a replica whose directory is offline starts empty",
        file: RELAYOUT,
        original: "held.insert(key, partition.assigned_at(node));",
        mutated: "if !MUTANT { held.insert(key, partition.assigned_at(node)); }",
    },
    Mutant {
        name: "held-layout-removed",
        breaks: "the journals of offline replicas are removed with their layout",
        file: "engine/storage/src/recovery/layout.rs",
        original: "offline.state.held.iter().map(|held| layout.held(held))",
        mutated: "offline.state.held.iter().filter(|_| !MUTANT).map(|held| layout.held(held))",
    },
    Mutant {
        name: "held-directory-discarded",
        breaks: "a log directory that comes back loses the segments of its offline replicas",
        file: "engine/storage/src/recovery/partition_dirs.rs",
        original: "if stale.paths.remove(path) && !is_needed {",
        mutated: "if stale.paths.remove(path) && (!is_needed || MUTANT) {",
    },
];
