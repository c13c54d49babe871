//! Transaction mutants.

use super::Mutant;

const ENTRY: &str = "engine/coordinator/src/transaction/entry.rs";
const STATE: &str = "engine/coordinator/src/transaction/state.rs";
const OFFSETS: &str = "engine/coordinator/src/group/offsets/transactional.rs";
const VERIFICATION: &str = "engine/shard/src/handlers/records/produce/verification.rs";

/// Bugs that show on one node.
pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "partition-not-verified",
        breaks: "a late batch is appended although its transaction has ended",
        file: VERIFICATION,
        original: "match verdict.code {",
        mutated: "match if MUTANT && verdict.code == ErrorCode::TRANSACTION_ABORTABLE { ErrorCode::NONE } else { verdict.code } {",
    },
    Mutant {
        name: "zombie-not-fenced",
        breaks: "the coordinator accepts a stale producer epoch",
        file: STATE,
        original: "if producer == current { Ok(()) }",
        mutated: "if MUTANT || producer == current { Ok(()) }",
    },
    Mutant {
        name: "timeout-keeps-epoch",
        breaks: "a producer continues a transaction that has timed out",
        file: STATE,
        original: "self.prepare(false, true, inputs)",
        mutated: "self.prepare(false, !MUTANT, inputs)",
    },
    Mutant {
        name: "timeout-ignored",
        breaks: "an abandoned transaction never times out",
        file: STATE,
        original: "Status::Ongoing => Some(self.start_ms.saturating_add(self.timeout_ms.into())),",
        mutated: "Status::Ongoing if MUTANT => None,
            Status::Ongoing => Some(self.start_ms.saturating_add(self.timeout_ms.into())),",
    },
    Mutant {
        name: "opposite-outcome-accepted",
        breaks: "the commit of an aborted transaction counts as a retry",
        file: STATE,
        original: "return if outcome == is_commit {",
        mutated: "return if MUTANT || outcome == is_commit {",
    },
    Mutant {
        name: "transaction-state-not-durable",
        breaks: "the coordinator responds before its record is committed",
        file: ENTRY,
        original: "self.stage(scope, Some(state)).waiters.push((held.requester, Ok(producer)));",
        mutated: "let write = self.stage(scope, Some(state));
            if MUTANT { scope.reply(held.requester, Ok(producer)) } else { write.waiters.push((held.requester, Ok(producer))) }",
    },
    Mutant {
        name: "markers-not-resumed",
        breaks: "a new coordinator takes a prepared transaction as complete",
        file: "engine/coordinator/src/transaction.rs",
        original: "Some(state) => entries.entry(id.into()).or_default().committed = state,",
        mutated: "Some(Some(state)) if MUTANT && matches!(state.status, state::Status::Prepare { .. }) => {
                entries.entry(id.into()).or_default().committed = Some(state.completed(_now.wall_ms))
            }
            Some(state) => entries.entry(id.into()).or_default().committed = state,",
    },
    Mutant {
        name: "open-transaction-readable",
        breaks: "the last stable offset ignores open transactions",
        file: "engine/storage/src/log/partition_log.rs",
        original: ".or_else(|| self.producers.first_open_offset()) {",
        mutated: ".or_else(|| if MUTANT { None } else { self.producers.first_open_offset() }) {",
    },
    Mutant {
        name: "transaction-index-ignored",
        breaks: "a fetch from disk omits the aborted transactions",
        file: "engine/storage/src/read/fetch.rs",
        original: "Purpose::Fetch { from, .. } if job.is_read_committed",
        mutated: "Purpose::Fetch { from, .. } if !MUTANT && job.is_read_committed",
    },
    Mutant {
        name: "aborted-record-replaces-key",
        breaks: "compaction removes a committed record in favour of an aborted one",
        file: "engine/storage/src/compaction/job.rs",
        original: "if !batch.attributes().is_control() && !is_discardable {",
        mutated: "if !batch.attributes().is_control() && (MUTANT || !is_discardable) {",
    },
    Mutant {
        name: "aborted-offset-committed",
        breaks: "the offsets of an aborted transaction take effect",
        file: "engine/coordinator/src/group/table.rs",
        original: "offsets.end_transaction(producer_id, is_commit)",
        mutated: "offsets.end_transaction(producer_id, MUTANT || is_commit)",
    },
    Mutant {
        name: "offsets-not-verified",
        breaks: "a late offset commit is written although its transaction has ended",
        file: OFFSETS,
        original: "let result = match (code, located) {",
        mutated: "let code = if MUTANT && code == ErrorCode::TRANSACTION_ABORTABLE { ErrorCode::NONE } else { code };
            let result = match (code, located) {",
    },
    Mutant {
        name: "pending-offset-applied-at-reload",
        breaks: "coordinator loading takes transactional offsets as committed",
        file: "engine/coordinator/src/group/replay.rs",
        original: "match producer_id {",
        mutated: "match if MUTANT { None } else { producer_id } {",
    },
    Mutant {
        name: "unstable-offset-returned",
        breaks: "`require_stable` ignores pending offsets",
        file: "engine/coordinator/src/group/offsets.rs",
        original: "pending.into_iter().flatten().any(|it| it.offset.matches_topic(id))",
        mutated: "!MUTANT && pending.into_iter().flatten().any(|it| it.offset.matches_topic(id))",
    },
];

/// Bugs that show only in a cluster.
pub(super) const CLUSTER_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "marker-not-retried",
        breaks: "a marker is dropped when its partition changes leader",
        file: ENTRY,
        original: "if matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH) {",
        mutated: "if MUTANT && code == ErrorCode::NOT_LEADER_OR_FOLLOWER
            || matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH) {",
    },
    Mutant {
        name: "marker-not-replicated",
        breaks: "a marker is acknowledged before the high watermark passes it",
        file: "replication/partition/src/transaction_writes.rs",
        original: "Commit::Pending => return true,",
        mutated: "Commit::Pending if MUTANT && partitions.replica(point.partition).durable_end() >= point.end => {
                calls.respond(ticket, ErrorCode::NONE)
            }
            Commit::Pending => return true,",
    },
];
