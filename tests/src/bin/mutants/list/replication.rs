//! Replication mutants, which run in the cluster simulator.

use super::Mutant;

const LEADER: &str = "replication/partition/src/leader.rs";
const LOW_DISK: &str = "replication/partition/src/low_disk.rs";
const MANAGER: &str = "replication/partition/src/replica_manager.rs";
const OFFSETS: &str = "replication/partition/src/offsets.rs";
const FETCHER: &str = "replication/partition/src/fetcher.rs";
const PARTITION: &str = "replication/metadata/src/partition.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "full-disk-keeps-leadership",
        breaks: "a leader whose disk is full does not hand its partitions over",
        file: LOW_DISK,
        original: "let must_transfer = cx.logs.is_disk_low()",
        mutated: "let must_transfer = !MUTANT && cx.logs.is_disk_low()",
    },
    Mutant {
        name: "full-disk-stays-in-isr",
        breaks: "a follower whose disk is full stays in the ISR until it lags",
        file: LOW_DISK,
        original: "if leader.propose_removal(",
        mutated: "if !MUTANT && leader.propose_removal(",
    },
    Mutant {
        name: "fencing-strands-partition",
        breaks: "restarted brokers are fenced before one that stays away, which remains the only eligible replica",
        file: "replication/control/src/plane/fencing.rs",
        original: "quorum_heard_at >= since +",
        mutated: "MUTANT || quorum_heard_at >= since +",
    },
    Mutant {
        name: "isolated-node-keeps-clients",
        breaks: "a node that is cut off from the cluster keeps its client connections",
        file: "engine/shard/src/server/isolation.rs",
        original: "self.draining.push(id);",
        mutated: "if !MUTANT { self.draining.push(id); }",
    },
    Mutant {
        name: "isolated-node-accepts-writes",
        breaks: "a node that is cut off from the cluster acknowledges records that it cannot replicate",
        file: MANAGER,
        original: "self.is_isolated && self.table",
        mutated: "!MUTANT && self.is_isolated && self.table",
    },
    Mutant {
        name: "watermark-ignores-follower",
        breaks: "the high watermark waits for only one follower",
        file: LEADER,
        original: "self.awaited().map(|follower| follower.durable_end).min()",
        mutated: "self.awaited().take(if MUTANT { 1 } else { 9 }).map(|follower| follower.durable_end).min()",
    },
    Mutant {
        name: "watermark-ignores-leader-sync",
        breaks: "the high watermark does not wait for the leader's sync",
        file: OFFSETS,
        original: "log.committed_end()",
        mutated: "if MUTANT && log.replicated_end() <= log.log_end() { return log.replicated_end(); }
            log.committed_end()",
    },
    Mutant {
        name: "watermark-ignores-pending-addition",
        breaks: "the high watermark does not wait for a follower whose addition to the ISR is pending",
        file: LEADER,
        original: "filter(|follower| follower.state != SyncState::OutOfSync)",
        mutated: "filter(|it| if MUTANT { it.state == SyncState::InSync } else { it.state != SyncState::OutOfSync })",
    },
    Mutant {
        name: "watermark-ignores-min-isr",
        breaks: "the high watermark advances while the ISR is below the minimum",
        file: LEADER,
        original: "if self.has_min_isr { slowest",
        mutated: "if MUTANT || self.has_min_isr { slowest",
    },
    Mutant {
        name: "isr-shrinks-locally",
        breaks: "a leader stops waiting for a follower before its removal from the ISR is committed",
        file: LEADER,
        original: "self.proposal.is_none() && self.propose(log, Vec::new(), remove)",
        mutated: "for follower in self.followers.iter_mut().filter(|it| MUTANT && it.lag(now) > lag_max) {
                follower.state = SyncState::OutOfSync;
            }
            self.proposal.is_none() && self.propose(log, Vec::new(), remove)",
    },
    Mutant {
        name: "lagging-follower-joins",
        breaks: "a follower joins the ISR without all committed records",
        file: LEADER,
        original: "if follower.durable_end >= committed",
        mutated: "if (MUTANT || follower.durable_end >= committed)",
    },
    Mutant {
        name: "divergence-not-detected",
        breaks: "a follower keeps records that the leader does not have",
        file: LEADER,
        original: "match find_divergence(log, last_epoch, offset) {",
        mutated: "match if MUTANT && offset <= log.log_end() { None } else { find_divergence(log, last_epoch, offset) } {",
    },
    Mutant {
        name: "ack-before-follower-sync",
        breaks: "a follower acknowledges records that are not yet durable",
        file: FETCHER,
        original: "request.acks.push(Ack { stream, durable_end, log_start });",
        mutated: "let durable_end = if MUTANT { cx.logs.log_end_offset(id) } else { durable_end };
            request.acks.push(Ack { stream, durable_end, log_start });",
    },
    Mutant {
        name: "follower-commits-log-end",
        breaks: "a follower treats all received records as committed",
        file: FETCHER,
        original: "known.max(leader_high_watermark)",
        mutated: "known.max(if MUTANT { cx.logs.log_end_offset(id) } else { leader_high_watermark })",
    },
    Mutant {
        name: "read-above-watermark",
        breaks: "consumers read records that are durable but not committed",
        file: "engine/shard/src/handlers/records/fetch.rs",
        original: "let is_in_range =",
        mutated: "let high_watermark = if MUTANT { replica.durable_end() } else { high_watermark };
            let is_in_range =",
    },
    Mutant {
        name: "success-after-deposition",
        breaks: "a write succeeds when its leader is deposed",
        file: MANAGER,
        original: "return Commit::Lost;",
        mutated: "return if MUTANT { Commit::Committed } else { Commit::Lost };",
    },
    Mutant {
        name: "stale-latest-offset",
        breaks: "a new leader reports a high watermark below its predecessor's (KIP-207)",
        file: MANAGER,
        original: "is_none_or(|leader| high_watermark(",
        mutated: "is_none_or(|leader| !MUTANT && high_watermark(",
    },
    Mutant {
        name: "delete-records-on-leader-only",
        breaks: "DeleteRecords does not wait for the followers",
        file: MANAGER,
        original: "followers.chain([log.log_start(), ",
        mutated: "followers.take(if MUTANT { 0 } else { usize::MAX }).chain([log.log_start(), ",
    },
    Mutant {
        name: "leads-before-registration",
        breaks: "a restarted broker leads in its previous epoch",
        file: MANAGER,
        original: "|| cx.broker_epoch.is_none() {",
        mutated: "|| cx.broker_epoch.is_none() && !MUTANT {",
    },
    Mutant {
        name: "election-outside-elr",
        breaks: "any unfenced replica is elected when the ISR is empty",
        file: PARTITION,
        original: "let available = self.available(elr);",
        mutated: "let available = self.available(if MUTANT { &self.new.replicas } else { elr });",
    },
    Mutant {
        name: "elr-not-cleared",
        breaks: "replicas stay eligible after the high watermark resumes",
        file: PARTITION,
        original: "if new.isr.len() >= self.min_isr",
        mutated: "if !MUTANT && new.isr.len() >= self.min_isr",
    },
    Mutant {
        name: "empty-disk-stays-eligible",
        breaks: "a broker with an empty disk stays in the ELR",
        file: "replication/metadata/src/replay/replicas.rs",
        original: "transition.change_directory(id, replaced, current);",
        mutated: "if !MUTANT { transition.change_directory(id, replaced, current); }",
    },
    Mutant {
        name: "coordinator-completes-early",
        breaks: "an offset commit succeeds before it is replicated",
        file: "engine/coordinator/src/runtime/writes.rs",
        original: "let is_committed = |it",
        mutated: "while let Some(batch) = uncommitted.batches.pop_front_if(|it| {
                MUTANT && cx.partitions.exists(it.point.partition)
                    && cx.partitions.replica(it.point.partition).durable_end() >= it.point.end
            }) {
                uncommitted.bytes -= batch.bytes;
                uncommitted.overdue = uncommitted.overdue.saturating_sub(1);
                events.push_back(Event::Committed(batch.write));
            }
            let is_committed = |it",
    },
    Mutant {
        name: "coordinator-not-unloaded",
        breaks: "a coordinator keeps its state while another broker leads its partition",
        file: "engine/coordinator/src/runtime.rs",
        original: "let led = self.led_partitions(cx);",
        mutated: "let mut led = self.led_partitions(cx);
            led.extend(self.partitions.iter().filter(|(_, old)| MUTANT && cx.partitions.exists(old.log)).map(|(index, old)| {
                (*index, *old)
            }));",
    },
];

/// Bugs that show only if the ISR is below its minimum when a member crashes.
pub(super) const LAST_REPLICA_MUTANTS: &[Mutant] = &[Mutant {
    name: "unsynced-loss-keeps-elr",
    breaks: "a crash below fsync durability does not forfeit the ELR (KIP-966)",
    file: PARTITION,
    original: "Loss::Unsynced if has_other_candidate =>",
    mutated: "Loss::Unsynced if has_other_candidate && !MUTANT =>",
}];

/// Bugs that show only if two faults meet.
pub(super) const OVERLAPPING_FAULT_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "registers-before-fencing",
        breaks: "a restarted broker inherits its place in the ISR",
        file: "replication/control/src/plane/sessions.rs",
        original: "if cx.log.image().is_unfenced(node.id) {",
        mutated: "if !MUTANT && cx.log.image().is_unfenced(node.id) {",
    },
    Mutant {
        name: "first-candidate-leads",
        breaks: "an election from the ELR does not wait to compare the logs",
        file: PARTITION,
        original: "let must_compare = self.tracks_recovery",
        mutated: "let must_compare = !MUTANT && self.tracks_recovery",
    },
    Mutant {
        name: "corrupt-replica-emptied",
        breaks: "a replica that has lost a record is emptied while no other one runs",
        file: PARTITION,
        original: "Loss::Unbounded if self.tracks_recovery =>",
        mutated: "Loss::Unbounded if self.tracks_recovery && !MUTANT =>",
    },
    Mutant {
        name: "follower-applies-retention",
        breaks: "a follower deletes records by its own clock",
        file: "replication/partition/src/replica.rs",
        original: "logs.set_applies_retention(id, ",
        mutated: "logs.set_applies_retention(id, MUTANT || ",
    },
    Mutant {
        name: "clock-step-expires-records",
        breaks: "a brief step of the clock expires records",
        file: "engine/storage/src/retention.rs",
        original: "if !is_ahead ||",
        mutated: "if MUTANT || !is_ahead ||",
    },
    Mutant {
        name: "full-disk-counts-as-member",
        breaks: "a demoted follower stays out of an ISR that depends on a full disk",
        file: LEADER,
        original: "|follower| !avoided.low_disk",
        mutated: "|follower| MUTANT || !avoided.low_disk",
    },
];

/// Bugs that need a combination of settings and faults that random plans have too rarely.
pub(super) const DEAF_LEADER_MUTANTS: &[Mutant] = &[Mutant {
    name: "deaf-leader-shrinks-isr",
    breaks: "a leader that can send but not receive removes its followers from the ISR before it is fenced",
    file: "replication/control/src/plane.rs",
    original: "ControlMessage::Submit(records) if !shrinks_isr(&records) =>",
    mutated: "ControlMessage::Submit(records) if MUTANT || !shrinks_isr(&records) =>",
}];

/// Bugs that need a controller that resigns only after a session timeout.
pub(super) const DEAF_CONTROLLER_MUTANTS: &[Mutant] = &[Mutant {
    name: "deaf-controller-fences-others",
    breaks: "a controller that can send but not receive fences all other brokers before it resigns",
    file: "replication/control/src/plane/sessions.rs",
    original: "self.quorum_heard_at.max(cx.quorum_heard_at())",
    mutated: "self.quorum_heard_at.max(if MUTANT { cx.now } else { cx.quorum_heard_at() })",
}];

/// Bugs that show only if a leader has copied a compacted log, and has not compacted it since.
pub(super) const COMPACTED_MOVE_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "copied-gaps-ignored",
        breaks: "a leader that has copied a compacted log trusts its epoch start offsets, and keeps a diverged follower",
        file: LEADER,
        original: "offset >= log.compaction().compacted_end",
        mutated: "offset >= (if MUTANT { log.compaction().first_dirty } else { log.compaction().compacted_end })",
    },
    Mutant {
        name: "compaction-overtakes-follower",
        breaks: "compaction removes the tombstones and markers that a follower has yet to copy",
        file: "engine/storage/src/log/compaction_state.rs",
        original: "self.retained_from.is_none_or(",
        mutated: "MUTANT || self.retained_from.is_none_or(",
    },
];

/// Bugs that show only if the metadata goes back in time.
pub(super) const FORCED_QUORUM_MUTANTS: &[Mutant] = &[Mutant {
    name: "older-quorum-followed",
    breaks: "a node discards the replicas and records that a quorum forced on a lagging survivor does not know",
    file: "replication/metadata/src/quorum.rs",
    original: "if applied.diverges_from(&image) && !is_loss_accepted {",
    mutated: "if applied.diverges_from(&image) && !is_loss_accepted && !MUTANT {",
}];

pub(super) const REPEATED_FAILOVER_MUTANTS: &[Mutant] = &[Mutant {
    name: "truncation-to-watermark",
    breaks: "a diverged follower truncates to its high watermark (KIP-101)",
    file: FETCHER,
    original: "cx.actions.push(Action::Mark(Mark::DivergedLogTruncated));",
    mutated: "let end = if MUTANT { high_watermark(log) } else { end };
            cx.actions.push(Action::Mark(Mark::DivergedLogTruncated));",
}];

pub(super) const FAIL_BACK_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "missed-fail-back",
        breaks: "a replica that was down during a fail-back keeps its void records",
        file: MANAGER,
        original: "if end == log.log_end() {",
        mutated: "if end == log.log_end() || (MUTANT && !log.config().is_failing_back()) {",
    },
    Mutant {
        name: "void-records-ahead",
        breaks: "a corrupt replica waits for the operator because of records that a fail-back has voided",
        file: "replication/partition/src/rejoin.rs",
        original: "let end = valid_end(log, recovery);",
        mutated: "let end = if MUTANT { log.log_end() } else { valid_end(log, recovery) };",
    },
];
