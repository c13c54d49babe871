//! The list of mutants, grouped by component.
//!
//! Invariants: each `original` occurs exactly once in its file, ignoring whitespace. Patterns do not overlap, and names
//! are unique.

mod backlog;
mod conditional;
mod consumer_groups;
mod groups;
mod healing;
mod journal;
mod log;
mod log_dirs;
mod producers;
mod queues;
mod reads;
mod recovery;
mod replication;
mod requests;
mod scheduler;
mod schedules;
mod tiering;
mod transactions;

/// A deliberate bug.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutant {
    pub(crate) name: &'static str,
    /// Description of the bug.
    pub(crate) breaks: &'static str,
    /// Path relative to the workspace root.
    pub(crate) file: &'static str,
    /// The source text to replace.
    pub(crate) original: &'static str,
    /// The replacement, in which `MUTANT` is true if this mutant is enabled.
    pub(crate) mutated: &'static str,
}

/// Each list of mutants, with the simulator's arguments for the plans that expose them.
const LISTS: &[(&[Mutant], &[&str])] = &[
    (journal::MUTANTS, &[]),
    (journal::BACKLOG_MUTANTS, &["--scenario", "backlog", "--nodes", "one"]),
    (log::MUTANTS, &[]),
    (log::LOG_DIRS_MUTANTS, &["--scenario", "log-dirs"]),
    (log::TIERING_MUTANTS, &["--scenario", "tiering", "--nodes", "one"]),
    (log::BACKLOG_MUTANTS, &["--scenario", "backlog", "--nodes", "one"]),
    (log_dirs::MUTANTS, &["--scenario", "log-dirs"]),
    (backlog::MUTANTS, &["--scenario", "backlog", "--nodes", "one"]),
    (backlog::LOG_DIRS_MUTANTS, &["--scenario", "log-dirs"]),
    (backlog::ERASURE_MUTANTS, &["--steady"]),
    (reads::MUTANTS, &["--cluster", "--scenario", "all-replicas-corrupt"]),
    (recovery::MUTANTS, &[]),
    (recovery::BACKLOG_MUTANTS, &["--scenario", "backlog", "--nodes", "one"]),
    (scheduler::MUTANTS, &["--scenario", "limited-disk"]),
    (requests::MUTANTS, &[]),
    (producers::MUTANTS, &[]),
    (producers::MOVE_MUTANTS, &["--scenario", "refused-moves"]),
    (groups::MUTANTS, &[]),
    (groups::TRANSACTIONS_MUTANTS, &["--scenario", "transactions", "--nodes", "one"]),
    (consumer_groups::MUTANTS, &["--cluster", "--scenario", "consumer-groups"]),
    (consumer_groups::STREAMS_MUTANTS, &["--cluster", "--scenario", "streams-groups"]),
    (replication::MUTANTS, &["--cluster"]),
    (replication::OVERLAPPING_FAULT_MUTANTS, &["--cluster", "--scenario", "overlapping-faults"]),
    (replication::LAST_REPLICA_MUTANTS, &["--cluster", "--scenario", "last-replica-standing"]),
    (replication::DEAF_LEADER_MUTANTS, &["--cluster", "--scenario", "deaf-leader"]),
    (replication::DEAF_CONTROLLER_MUTANTS, &["--cluster", "--scenario", "deaf-controller"]),
    (replication::COMPACTED_MOVE_MUTANTS, &["--cluster", "--scenario", "compacted-moves"]),
    (replication::FORCED_QUORUM_MUTANTS, &["--cluster", "--scenario", "forced-quorum"]),
    (replication::REPEATED_FAILOVER_MUTANTS, &["--cluster", "--scenario", "repeated-failover"]),
    (replication::FAIL_BACK_MUTANTS, &["--cluster", "--scenario", "fail-back"]),
    (healing::SHARD_MUTANTS, &["--scenario", "backlog", "--nodes", "one"]),
    (healing::DRAIN_MUTANTS, &["--cluster", "--scenario", "planned-moves"]),
    (healing::SICK_NODE_MUTANTS, &["--cluster", "--scenario", "sick-node"]),
    (healing::ALL_SLOW_MUTANTS, &["--cluster", "--scenario", "all-slow"]),
    (healing::BALANCER_MUTANTS, &["--cluster", "--scenario", "balancer"]),
    (queues::MUTANTS, &["--scenario", "queues", "--nodes", "one"]),
    (queues::KEY_ORDER_MUTANTS, &["--scenario", "key-order", "--nodes", "one"]),
    (conditional::MUTANTS, &["--cluster", "--scenario", "conditional"]),
    (schedules::MUTANTS, &["--scenario", "schedules", "--nodes", "one"]),
    (schedules::CLUSTER_MUTANTS, &["--cluster", "--scenario", "schedules"]),
    (tiering::MUTANTS, &["--scenario", "tiering", "--nodes", "one"]),
    (tiering::CLUSTER_MUTANTS, &["--cluster", "--scenario", "tiering"]),
    (tiering::COPY_MUTANTS, &["--scenario", "copies"]),
    (tiering::FORCED_QUORUM_MUTANTS, &["--cluster", "--scenario", "forced-quorum"]),
    (transactions::MUTANTS, &["--scenario", "transactions", "--nodes", "one"]),
    (transactions::CLUSTER_MUTANTS, &["--cluster", "--scenario", "transactions"]),
];

impl Mutant {
    /// Returns the simulator's arguments for the plans that expose the bug.
    pub(crate) fn plans(&self) -> &'static [&'static str] {
        let list = LISTS.iter().find(|(mutants, _)| mutants.iter().any(|mutant| mutant.name == self.name));
        list.expect("every mutant is listed").1
    }

    /// Returns true if the bug shows only in a cluster.
    pub(crate) fn needs_cluster(&self) -> bool {
        self.plans().contains(&"--cluster")
    }
}

/// Returns all mutants in report order.
pub(crate) fn all() -> Vec<Mutant> {
    LISTS.iter().flat_map(|(mutants, _)| *mutants).copied().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::source;

    #[test]
    fn patterns_match_sources() {
        let mutants = all();
        let names: BTreeSet<&str> = mutants.iter().map(|mutant| mutant.name).collect();
        assert_eq!(names.len(), mutants.len(), "names are unique");
        assert!(
            mutants.iter().all(|mutant| mutant.mutated.contains(source::SWITCH)),
            "every mutant must use the switch"
        );
        let files: BTreeSet<&str> = mutants.iter().map(|mutant| mutant.file).collect();
        let wrong: Vec<String> = files
            .into_iter()
            .filter_map(|file| {
                let text = std::fs::read_to_string(source::workspace().join(file)).expect("source file exists");
                source::mutate(file, &text, &mutants).err()
            })
            .collect();
        assert!(wrong.is_empty(), "outdated mutant patterns:\n{}", wrong.join("\n"));
    }
}
