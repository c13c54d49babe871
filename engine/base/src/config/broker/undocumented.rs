//! Kafka's internal and obsolete broker keys, and those that Corelog has removed. They are accepted so that existing
//! files load, but are not validated or described.

use super::row;
use crate::config::error::Hint;

/// Returns `true` for an internal or obsolete key.
pub(super) fn is_accepted(name: &str) -> bool {
    UNUSED.binary_search(&name).is_ok()
        || (UNUSED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !is_strict(name))
}

/// Returns `true` for any recognized broker key.
pub(in crate::config) fn is_broker_key(name: &str) -> bool {
    is_accepted(name) || row(name).is_some()
}

/// Returns `true` if an unknown key in a file or the environment may be skipped with a warning. `hint` comes from its
/// error.
///
/// Broker keys are an open set, except for Corelog's own and those whose omission could weaken security.
#[must_use]
pub fn tolerates_unknown(name: &str, hint: Hint) -> bool {
    let resembles_strict_key = matches!(hint, Hint::Similar(known) if is_strict(known));
    CLIENT_KEYS.contains(&name) || (!is_strict(name) && !resembles_strict_key)
}

/// Returns whether an unknown key of this name must stop the broker, because it is Corelog's or concerns security.
fn is_strict(name: &str) -> bool {
    let has_prefix = |key: &str| STRICT_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
    // A known key after a malformed listener prefix, as in `listener.name.ssl.client.auth`.
    let mut suffixes = name.match_indices('.').map(|(at, _)| &name[at + 1..]);
    if name.starts_with("listener") && suffixes.any(|key| has_prefix(key) && row(key).is_some()) {
        return true;
    }

    match name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')) {
        // A SASL mechanism may precede the key.
        Some((_, key)) => has_prefix(key) || key.split_once('.').is_some_and(|(_, key)| has_prefix(key)),
        None => has_prefix(name),
    }
}

/// Returns the broker key to use in place of a removed key or a client's key.
pub(super) fn replacement(name: &str) -> Option<&'static str> {
    match name {
        "port" | "host.name" => Some("listeners"),
        "advertised.port" | "advertised.host.name" => Some("advertised.listeners"),
        "max.request.size" => Some("message.max.bytes"),
        _ => None,
    }
}

const STRICT_PREFIXES: &[&str] = &[
    "allow.everyone.",
    "authorizer.",
    "corelog.",
    "delegation.token.",
    "principal.",
    "sasl.",
    "security.",
    "ssl.",
    "super.user",
    "tls.",
];

/// Security keys of clients, which are common in broker files and mean nothing there.
const CLIENT_KEYS: &[&str] = &["sasl.mechanism", "security.protocol"];

/// Prefixes of per-listener, plugin and ZooKeeper keys.
const UNUSED_PREFIXES: &[&str] = &["config.providers.", "listener.name.", "rlmm.config.", "rsm.config.", "zookeeper."];

/// Single keys, sorted.
pub(super) const UNUSED: &[&str] = &[
    "auto.include.jmx.reporter",
    "broker.id.generation.enable",
    "control.plane.listener.name",
    "controlled.shutdown.max.retries",
    "controlled.shutdown.retry.backoff.ms",
    "controller.performance.always.log.threshold.ms",
    "controller.performance.sample.period.ms",
    "corelog.direct.placement",
    "corelog.remote.storage.added.latency.ms",
    "eligible.leader.replicas.enable",
    "enable.zookeeper.migration",
    "group.consumer.assignor.offload.enable",
    "group.consumer.regex.refresh.interval.ms",
    "group.share.assignor.offload.enable",
    "group.share.dlq.manager.class.name",
    "group.share.initialize.retry.interval.ms",
    "group.share.persister.class.name",
    "group.streams.acceptable.recovery.lag",
    "group.streams.assignor.offload.enable",
    "group.streams.max.warmup.replicas",
    "group.streams.min.task.offset.interval.ms",
    "group.streams.num.warmup.replicas",
    "group.streams.task.offset.interval.ms",
    "inter.broker.protocol.version",
    "internal.metadata.delete.delay.millis",
    "internal.metadata.log.segment.bytes",
    "internal.metadata.max.batch.size.in.bytes",
    "log.initial.task.delay.ms",
    "log.message.downconversion.enable",
    "log.message.format.version",
    "log.message.timestamp.difference.max.ms",
    "offsets.commit.required.acks",
    "password.encoder.secret",
    "remote.log.index.file.cache.ttl.ms",
    "remote.log.manager.task.retry.backoff.max.ms",
    "remote.log.manager.task.retry.backoff.ms",
    "remote.log.manager.task.retry.jitter",
    "reserved.broker.max.id",
    "server.max.startup.time.ms",
    "share.coordinator.cold.partition.snapshot.interval.ms",
    "unclean.leader.election.interval.ms",
    "unstable.api.versions.enable",
    "unstable.feature.versions.enable",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_and_not_in_tables() {
        assert!(UNUSED.is_sorted());
        assert!(UNUSED.iter().all(|name| row(name).is_none()));
    }
}
