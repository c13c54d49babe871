//! Mutants of the consumer protocol (KIP-848).

use super::Mutant;

const CONSUMER: &str = "engine/coordinator/src/group/state/consumer.rs";
const HEARTBEAT_PROTOCOL: &str = "engine/coordinator/src/group/state/heartbeat_protocol.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "revocation-not-awaited",
        breaks: "a partition is released before its owner has confirmed the revocation",
        file: "engine/coordinator/src/group/state/heartbeat_protocol/reconcile.rs",
        original: "if is_unconfirmed || is_in_use::<P>(&revoking, &kept, owned) {",
        mutated: "if !MUTANT && (is_unconfirmed || is_in_use::<P>(&revoking, &kept, owned)) {",
    },
    Mutant {
        name: "claims-ignored",
        breaks: "a member gets its target while other members still own it",
        file: CONSUMER,
        original: "claims.is_none_or(|claims| *claims == 0)",
        mutated: "MUTANT || claims.is_none_or(|claims| *claims == 0)",
    },
    Mutant {
        name: "expiry-keeps-epoch",
        breaks: "the partitions of an expired member are not reassigned",
        file: HEARTBEAT_PROTOCOL,
        original: "if !expired.is_empty() {",
        mutated: "if !MUTANT && !expired.is_empty() {",
    },
    Mutant {
        name: "upgrade-drops-assignment",
        breaks: "converting a classic group forgets the partitions of its members",
        file: "engine/coordinator/src/group/state/consumer/migration.rs",
        original: "target.iter().map(|partition| (*partition, epoch))",
        mutated: "target.iter().take(if MUTANT { 0 } else { usize::MAX }).map(|partition| (*partition, epoch))",
    },
];

pub(super) const STREAMS_MUTANTS: &[Mutant] = &[Mutant {
    name: "active-task-shared",
    breaks: "a task becomes active while a member of another process still runs it",
    file: "engine/coordinator/src/group/state/streams.rs",
    original: "*role == Role::Active && task.role == Role::Active",
    mutated: "!MUTANT && *role == Role::Active && task.role == Role::Active",
}];
