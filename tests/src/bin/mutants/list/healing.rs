//! Mutants of moves between shards, demotion and the balancer.

use super::Mutant;

const DEMOTIONS: &str = "replication/control/src/plane/demotions.rs";

pub(super) const SHARD_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "released-log-not-checkpointed",
        breaks: "a checkpoint lacks a log that no other shard has adopted yet",
        file: "engine/storage/src/handover.rs",
        original: "self.unconfirmed.insert(log.key(), state);",
        mutated: "if !MUTANT { self.unconfirmed.insert(log.key(), state); }",
    },
    Mutant {
        name: "oldest-holder-recovers",
        breaks: "recovery gives a partition to the shard that has released it",
        file: "engine/storage/src/recovery/holders.rs",
        original: "*known = (*known).max(Some((identity, topology.shard_id)));",
        mutated: "if !MUTANT || known.is_none() { *known = (*known).max(Some((identity, topology.shard_id))); }",
    },
    Mutant {
        name: "owner-does-not-await-log",
        breaks: "after a crash, the new owner creates an empty log instead of waiting for the old one",
        file: "engine/storage/src/recovery/holders.rs",
        original: "} else if holder.is_some() {",
        mutated: "} else if holder.is_some() && !MUTANT {",
    },
];

pub(super) const DRAIN_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "shutdown-not-drained",
        breaks: "a controlled shutdown moves leaders that have writes in flight",
        file: "replication/control/src/plane/sessions.rs",
        original: "*reason != CONTROLLED_SHUTDOWN",
        mutated: "MUTANT || *reason != CONTROLLED_SHUTDOWN",
    },
    Mutant {
        name: "reassignment-not-drained",
        breaks: "a reassignment removes a leader that has writes in flight",
        file: "replication/metadata/src/planned_change.rs",
        original: "it.removing.contains(&leader)",
        mutated: "it.removing.contains(&leader) && !MUTANT",
    },
    Mutant {
        name: "producers-resume-before-adoption",
        breaks: "producers get errors while a log moves between shards",
        file: "engine/shard/src/server/drains.rs",
        original: "awaits_log(cx, *key)",
        mutated: "awaits_log(cx, *key) && !MUTANT",
    },
];

pub(super) const SICK_NODE_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "demoted-follower-rejoins",
        breaks: "a demoted follower returns to the ISR as soon as it has caught up",
        file: "replication/partition/src/leader.rs",
        original: "|| (avoided.demoted.contains(&follower.broker) && !needs_demoted);",
        mutated: "|| (avoided.demoted.contains(&follower.broker) && !needs_demoted && !MUTANT);",
    },
    Mutant {
        name: "cut-off-follower-stays",
        breaks: "an ISR of two keeps a follower that does not reach its leader",
        file: "replication/metadata/src/demotion.rs",
        original: "broken_links.contains(&(id, leader));",
        mutated: "broken_links.contains(&(id, leader)) && !MUTANT;",
    },
    Mutant {
        name: "restored-while-sick",
        breaks: "a probation ends although the fault lasts",
        file: DEMOTIONS,
        original: "let is_healthy = is_fast && is_linked && cx.log.image().is_unfenced(id);",
        mutated: "let is_healthy = MUTANT || is_fast && is_linked && cx.log.image().is_unfenced(id);",
    },
    Mutant {
        name: "demoted-leader-keeps-clients",
        breaks: "a demoted broker with a hung disk still names itself as leader",
        file: "replication/control/src/plane/health.rs",
        original: "if offset <= applied {",
        mutated: "if offset <= applied || MUTANT {",
    },
];

pub(super) const ALL_SLOW_MUTANTS: &[Mutant] = &[Mutant {
    name: "slowest-is-an-outlier",
    breaks: "a slow broker is demoted although its peers are slow too",
    file: DEMOTIONS,
    original: "median < PEER_LATENCY_MAX.0 && self.brokers[&id].slow_reports(cx.now, SLOW_WINDOW, latency_min)",
    mutated: "MUTANT || median < PEER_LATENCY_MAX.0 && self.brokers[&id].slow_reports(cx.now, SLOW_WINDOW, latency_min)",
}];

pub(super) const BALANCER_MUTANTS: &[Mutant] = &[Mutant {
    name: "lost-broker-not-replaced",
    breaks: "the replicas of a lost broker stay assigned to it",
    file: "replication/metadata/src/balancer.rs",
    original: "if lost.is_empty() {",
    mutated: "if lost.is_empty() || MUTANT {",
}];
