//! Group coordinator mutants.

use super::Mutant;

const LOADING: &str = "engine/coordinator/src/runtime/loading.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "commit-not-durable",
        breaks: "a committed offset is visible before it is durable",
        file: "engine/coordinator/src/runtime/writes.rs",
        original: "uncommitted.batches.pop_front_if(is_committed)",
        mutated: "uncommitted.batches.pop_front_if(|it| MUTANT || is_committed(it))",
    },
    Mutant {
        name: "generation-not-checked",
        breaks: "offset commits skip the generation check",
        file: "engine/coordinator/src/group/state/classic/liveness.rs",
        original: "self.check_generation(member_id, instance_id, generation)?;",
        mutated: "if MUTANT { return Ok(()); } self.check_generation(member_id, instance_id, generation)?;",
    },
    Mutant {
        name: "heartbeat-ignored",
        breaks: "heartbeats do not renew the session of a member",
        file: "engine/coordinator/src/group/state/classic/members.rs",
        original: "timeout_from_millis(member.profile.session_timeout_ms));",
        mutated: "timeout_from_millis(member.profile.session_timeout_ms));
            let deadline = if MUTANT { member.session_deadline.unwrap_or(deadline) } else { deadline };",
    },
    Mutant {
        name: "wrong-assignment",
        breaks: "every member receives the first member's assignment",
        file: "engine/coordinator/src/group/state/classic/sync.rs",
        original: "for (id, assignment) in assignments {",
        mutated: "for (id, assignment) in assignments {
            let assignment = if MUTANT { &assignments[0].1 } else { assignment };",
    },
];

pub(super) const TRANSACTIONS_MUTANTS: &[Mutant] = &[Mutant {
    name: "offset-lost-at-reload",
    breaks: "coordinator loading skips the first record of each read",
    file: LOADING,
    original: "if Offset(record.offset) < from {",
    mutated: "if Offset(record.offset) < from + i64::from(MUTANT) {",
}];
