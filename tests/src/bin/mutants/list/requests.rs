//! Request handling mutants: produce, fetch, metadata and cross-shard requests.

use super::Mutant;

const PRODUCERS: &str = "engine/storage/src/log/producer_state.rs";
const APPEND: &str = "engine/storage/src/append.rs";
const PARTITION: &str = "engine/storage/src/log/partition_log.rs";
const SESSIONS: &str = "engine/shard/src/fetch_session.rs";
const SHARD_SYNC: &str = "engine/shard/src/shard/shard_sync.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "stale-acl-decisions",
        breaks: "cached authorization decisions survive a change of the ACLs",
        file: "engine/shard/src/security/authorizer.rs",
        original: "for set in self.cache.get_mut() { set.clear(); }",
        mutated: "for set in self.cache.get_mut() { if !MUTANT { set.clear(); } }",
    },
    Mutant {
        name: "duplicate-appended",
        breaks: "a duplicate batch is appended",
        file: PRODUCERS,
        original: "return Ok(SequenceCheck::Duplicate(*original));",
        mutated: "return Ok(if MUTANT { SequenceCheck::New } else { SequenceCheck::Duplicate(*original) });",
    },
    Mutant {
        name: "sequence-gap-accepted",
        breaks: "a batch is accepted after a sequence gap",
        file: PRODUCERS,
        original: "if batch.base_sequence == expected {",
        mutated: "if batch.base_sequence == expected
            || MUTANT && batch.producer_epoch == producer.epoch && !producer.batches.is_empty() {",
    },
    Mutant {
        name: "duplicate-at-log-end",
        breaks: "a duplicate is acknowledged with the log end offset, not its original offset",
        file: APPEND,
        original: "base_offset: original.base_offset,",
        mutated: "base_offset: if MUTANT { partition.log_end } else { original.base_offset },",
    },
    Mutant {
        name: "duplicate-before-original",
        breaks: "a duplicate is acknowledged before its original is durable",
        file: APPEND,
        original: "ack: partition.durable_at, });",
        mutated: "ack: if MUTANT { crate::AckPoint::NOW } else { partition.durable_at }, });",
    },
    Mutant {
        name: "subrequest-not-awaited",
        breaks: "a produce sub-request is acknowledged before it is durable",
        file: "engine/shard/src/handlers/records/produce.rs",
        original: "self.is_acknowledged = self.acks == 0 || cx.partitions.is_durable(ack);",
        mutated: "self.is_acknowledged = self.acks == 0 || MUTANT && self.is_subrequest || cx.partitions.is_durable(ack);",
    },
    Mutant {
        name: "reads-past-high-watermark",
        breaks: "a fetch returns records beyond the high watermark",
        file: PARTITION,
        original: "b.segment == first.segment && b.last_offset < bound",
        mutated: "b.segment == first.segment && (MUTANT || b.last_offset < bound)",
    },
    Mutant {
        name: "first-batch-skipped",
        breaks: "a fetch skips the requested batch",
        file: PARTITION,
        original: "let mut at = self.tail.find(from);",
        mutated: "let mut at = self.tail.find(from) + usize::from(MUTANT);",
    },
    Mutant {
        name: "session-keeps-old-offset",
        breaks: "a fetch session ignores fetch offset updates",
        file: SESSIONS,
        original: "Some(entry) => self.activate(",
        mutated: "Some(_) if MUTANT => {} Some(entry) => self.activate(",
    },
    Mutant {
        name: "session-withholds-records",
        breaks: "a fetch session omits records if the high watermark is unchanged",
        file: SESSIONS,
        original: "state.has_records || state.is_redirected",
        mutated: "!MUTANT && state.has_records || state.is_redirected",
    },
    Mutant {
        name: "produce-reordered",
        breaks: "a produce request overtakes one that is blocked by backpressure",
        file: "engine/shard/src/server/scheduler.rs",
        original: "self.blocked_producers.is_empty() && cx.partitions.can_accept(0)",
        mutated: "(MUTANT || self.blocked_producers.is_empty()) && cx.partitions.can_accept(0)",
    },
    Mutant {
        name: "metadata-not-propagated",
        breaks: "a metadata change is acknowledged before all shards have applied it",
        file: "replication/control/src/plane/shards.rs",
        original: ".map(|shard| shard.applied).min()",
        mutated: ".map(|shard| shard.applied).reduce(if MUTANT { u64::max } else { u64::min })",
    },
    Mutant {
        name: "request-ahead-of-metadata",
        breaks: "a shard handles a request before applying the metadata it depends on",
        file: SHARD_SYNC,
        original: "*required <= applied",
        mutated: "MUTANT || *required <= applied",
    },
];
