//! Group coordinator mutants.

use super::Mutant;

const LOADING: &str = "engine/shard/src/coordinator/loading.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "commit-not-durable",
        breaks: "a committed offset is visible before it is durable",
        file: "engine/shard/src/coordinator/writes.rs",
        original: "if !cx.logs.reached(*ack) {",
        mutated: "if !MUTANT && !cx.logs.reached(*ack) {",
    },
    Mutant {
        name: "generation-not-checked",
        breaks: "offset commits skip the generation check",
        file: "engine/shard/src/coordinator/group/departures.rs",
        original: "self.check_generation(member_id, instance_id, generation)?;",
        mutated: "if MUTANT { return Ok(()); } self.check_generation(member_id, instance_id, generation)?;",
    },
    Mutant {
        name: "offset-lost-at-reload",
        breaks: "coordinator loading skips the first record of each read",
        file: LOADING,
        original: "if record.offset < from {",
        mutated: "if record.offset < from + i64::from(MUTANT) {",
    },
    Mutant {
        name: "heartbeat-ignored",
        breaks: "heartbeats do not renew the session of a member",
        file: "engine/shard/src/coordinator/group/members.rs",
        original: "let ends_us = now_us.saturating_add(millis_to_us(member.profile.session_timeout_ms));
            self.end_session_at(ends_us, id);",
        mutated: "let ends_us = now_us.saturating_add(millis_to_us(member.profile.session_timeout_ms));
            let ends_us = member.session_ends_us.filter(|_| MUTANT).unwrap_or(ends_us);
            self.end_session_at(ends_us, id);",
    },
    Mutant {
        name: "wrong-assignment",
        breaks: "every member receives the first member's assignment",
        file: "engine/shard/src/coordinator/group/sync.rs",
        original: "for (id, assignment) in assignments {",
        mutated: "for (id, assignment) in assignments {
            let assignment = if MUTANT { &assignments[0].1 } else { assignment };",
    },
];
