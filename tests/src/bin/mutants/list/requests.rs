//! Request handling mutants: produce, fetch, metadata and cross-shard requests.

use super::Mutant;

const PRODUCERS: &str = "engine/shard/src/storage/producer_state.rs";
const LOGS: &str = "engine/shard/src/storage/logs.rs";
const PARTITION: &str = "engine/shard/src/storage/partition.rs";
const SESSIONS: &str = "engine/shard/src/partition/fetch_session.rs";
const PEERS: &str = "engine/shard/src/shard/peers.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "duplicate-appended",
        breaks: "a duplicate batch is appended",
        file: PRODUCERS,
        original: "return Ok(Verdict::Duplicate(*original));",
        mutated: "return Ok(if MUTANT { Verdict::New } else { Verdict::Duplicate(*original) });",
    },
    Mutant {
        name: "sequence-gap-accepted",
        breaks: "a batch is accepted after a sequence gap",
        file: PRODUCERS,
        original: "Some(_) => Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),",
        mutated: "Some(_) if MUTANT => Ok(Verdict::New), Some(_) => Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),",
    },
    Mutant {
        name: "duplicate-at-log-end",
        breaks: "a duplicate is acknowledged with the log end offset, not its original offset",
        file: LOGS,
        original: "base_offset: original.base_offset,",
        mutated: "base_offset: if MUTANT { partition.log_end } else { original.base_offset },",
    },
    Mutant {
        name: "duplicate-before-original",
        breaks: "a duplicate is acknowledged before its original is durable",
        file: LOGS,
        original: "ack: partition.visible_at, });",
        mutated: "ack: if MUTANT { AckPoint::NOW } else { partition.visible_at }, });",
    },
    Mutant {
        name: "subrequest-not-awaited",
        breaks: "a produce sub-request is acknowledged before it is durable",
        file: "engine/shard/src/handlers/produce.rs",
        original: "self.is_acknowledged = self.acks == 0 || cx.logs.reached(ack);",
        mutated: "self.is_acknowledged = self.acks == 0 || MUTANT && self.is_share || cx.logs.reached(ack);",
    },
    Mutant {
        name: "reads-past-high-watermark",
        breaks: "a fetch returns records beyond the high watermark",
        file: PARTITION,
        original: "if batch.last_offset >= self.high_watermark || !fits {",
        mutated: "if !MUTANT && batch.last_offset >= self.high_watermark || !fits {",
    },
    Mutant {
        name: "first-batch-skipped",
        breaks: "a fetch skips the requested batch",
        file: PARTITION,
        original: "batches.range(self.tail.find(from)..)",
        mutated: "batches.range(self.tail.find(from) + usize::from(MUTANT)..)",
    },
    Mutant {
        name: "session-keeps-old-offset",
        breaks: "a fetch session ignores fetch offset updates",
        file: SESSIONS,
        original: "Some(place) => self.order.get_mut(place)",
        mutated: "Some(_) if MUTANT => {} Some(place) => self.order.get_mut(place)",
    },
    Mutant {
        name: "session-withholds-records",
        breaks: "a fetch session omits records if the high watermark is unchanged",
        file: SESSIONS,
        original: "let changed = news.has_records",
        mutated: "let changed = !MUTANT && news.has_records",
    },
    Mutant {
        name: "produce-reordered",
        breaks: "a produce request overtakes one that is blocked by backpressure",
        file: "engine/shard/src/server/shares.rs",
        original: "if self.wait_for_room.is_empty() && cx.logs.can_accept(0) {",
        mutated: "if (MUTANT || self.wait_for_room.is_empty()) && cx.logs.can_accept(0) {",
    },
    Mutant {
        name: "metadata-not-propagated",
        breaks: "a metadata change is acknowledged before all shards have applied it",
        file: PEERS,
        original: "self.deciding.pop_front_if(|(offset, ..)| *offset <= everywhere)?",
        mutated: "self.deciding.pop_front_if(|(offset, ..)| MUTANT || *offset <= everywhere)?",
    },
    Mutant {
        name: "request-ahead-of-metadata",
        breaks: "a shard handles a request before applying the metadata it depends on",
        file: PEERS,
        original: "if *metadata_offset > here)",
        mutated: "if *metadata_offset > here && !MUTANT)",
    },
];
