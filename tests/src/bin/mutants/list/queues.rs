//! Share group mutants.

use super::Mutant;

const DEFERRAL: &str = "engine/coordinator/src/share/keys/deferral.rs";
const KEYS: &str = "engine/coordinator/src/share/keys.rs";
const PARTITION: &str = "engine/coordinator/src/share/partition.rs";
const WINDOW: &str = "engine/coordinator/src/share/window.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "acknowledgement-not-durable",
        breaks: "an acknowledgement is confirmed before its write is committed",
        file: PARTITION,
        original: "|it| it.version <= stored_version",
        mutated: "|it| MUTANT || it.version <= stored_version",
    },
    Mutant {
        name: "lock-expires-early",
        breaks: "acquisition locks expire at once",
        file: PARTITION,
        original: "cx.now.monotonic + self.settings.lock_duration",
        mutated: "cx.now.monotonic + if MUTANT { Micros(1) } else { self.settings.lock_duration }",
    },
    Mutant {
        name: "order-ignored",
        breaks: "an ordered group delivers the next record while one is in flight",
        file: WINDOW,
        original: "Some(span) if span.state != AVAILABLE => return None,",
        mutated: "Some(span) if span.state != AVAILABLE => if MUTANT { self.end() } else { return None },",
    },
    Mutant {
        name: "expired-lock-archived",
        breaks: "a record whose lock expires is skipped instead of delivered again",
        file: WINDOW,
        original: "span.fail(now, settings, false);",
        mutated: "if MUTANT { span.set(SpanState::Archived) } else { span.fail(now, settings, false) }",
    },
    Mutant {
        name: "share-update-lost",
        breaks: "loading ignores the batches of update records",
        file: "engine/coordinator/src/share/coordinator/records.rs",
        original: "stored.state.merge(value.leader_epoch, value.start_offset, &batches(value.state_batches)?);",
        mutated: "stored.state.merge(value.leader_epoch, value.start_offset, &batches(if MUTANT { Array::EMPTY } else { value.state_batches })?);",
    },
    Mutant {
        name: "share-state-pruned-early",
        breaks: "the state topic is pruned without new snapshots",
        file: "engine/coordinator/src/share/coordinator.rs",
        original: "if sweep.prune_to.is_some() || !exists(cx, key) {",
        mutated: "if sweep.prune_to.is_some() && !MUTANT || !exists(cx, key) {",
    },
];

pub(super) const KEY_ORDER_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "key-order-ignored",
        breaks: "every record is the head of its key",
        file: KEYS,
        original: "if self.runs.range(runs_of(key)).next().is_none() {",
        mutated: "if MUTANT || self.runs.range(runs_of(key)).next().is_none() {",
    },
    Mutant {
        name: "key-successor-not-durable",
        breaks: "the next record of a key is delivered before the acknowledgement of the previous one is stored",
        file: PARTITION,
        original: "let may_follow_unstored = is_by_key &&",
        mutated: "let may_follow_unstored = !MUTANT && is_by_key &&",
    },
    Mutant {
        name: "key-run-dropped",
        breaks: "the records that directly follow a finished one with the same key are never delivered",
        file: KEYS,
        original: "let first = self.runs.remove(&(key, offset)).unwrap_or(offset);",
        mutated: "if MUTANT && self.runs.contains_key(&(key, offset)) { return; } let first = self.runs.remove(&(key, offset)).unwrap_or(offset);",
    },
    Mutant {
        name: "deferred-record-skipped",
        breaks: "a rescan passes the record at which it stops",
        file: DEFERRAL,
        original: "window.defer(checksum, offset);",
        mutated: "window.defer(checksum, offset + i64::from(MUTANT));",
    },
    Mutant {
        name: "deferred-keys-not-loaded",
        breaks: "a new leader takes the deferred records for finished",
        file: PARTITION,
        original: "&keyed.state, &keyed.deferred_keys)",
        mutated: "&keyed.state, if MUTANT { &[] } else { &keyed.deferred_keys })",
    },
];
