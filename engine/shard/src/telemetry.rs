//! Client telemetry (KIP-714): subscription matching and push validation. Pushed metrics are logged.
//!
//! Each shard tracks the client instances on its own connections. Unknown instance ids are adopted, as in Kafka, so a
//! client keeps its id when it reconnects to another shard.
//!
//! Instances are bounded in number and expire. Decompressed pushes are bounded in size. A push produces at most one log
//! line of bounded length, and none without a matching subscription.

mod otlp;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;

use corelog_base::config::{ClientMetricsConfig, MatchField};
use corelog_base::ids::random_topic_id;
use corelog_base::limits;
use corelog_wire::compression::{Compression, CompressionError, decompress};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::ClientInstanceId;
use corelog_wire::limits::{LIGHT_BATCH_BYTES_MAX, LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX};

/// Push interval when no subscription matches. Same as in Kafka.
const DEFAULT_INTERVAL_MS: u64 = 300_000;

/// Minimum idle time before an instance expires.
const EXPIRY_MS_MIN: u64 = 60_000;

/// Reserved by Kafka for the metadata topic.
const RESERVED: ClientInstanceId = ClientInstanceId(1_u128.to_be_bytes());

/// Client-supplied names are truncated to this length in the log.
const NAME_CHARS_MAX: usize = 128;

/// Wildcard that subscribes to all metrics.
const ALL: &str = "*";

/// Client attributes that subscriptions can match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) client_id: &'a str,
    /// Software name and version from ApiVersions.
    pub(crate) software: (&'a str, &'a str),
    pub(crate) address: SocketAddr,
}

/// Union of the subscriptions that match one client instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) id: ClientInstanceId,
    /// Hash of the other fields.
    pub(crate) subscription_id: i32,
    /// Metric name prefixes. An empty prefix matches all metrics.
    pub(crate) metrics: Vec<String>,
    /// Push interval.
    pub(crate) interval_ms: u64,
}

/// Fields of a PushTelemetry request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Push<'a> {
    pub(crate) id: ClientInstanceId,
    pub(crate) subscription_id: i32,
    /// Set on a client's final push.
    pub(crate) is_terminating: bool,
    /// Compression type id.
    pub(crate) codec: i8,
    /// Compressed OTLP `MetricsData`.
    pub(crate) metrics: &'a [u8],
}

/// Subscriptions and client instances of one shard.
#[derive(Debug)]
pub(crate) struct Telemetry {
    subscriptions: BTreeMap<String, ClientMetricsConfig>,
    /// Incremented when the subscriptions change.
    version: u64,
    instances: BTreeMap<ClientInstanceId, Instance>,
    by_expiry: BTreeSet<(u64, ClientInstanceId)>,
    random: u64,
}

#[derive(Debug)]
struct Instance {
    version: u64,
    resolved: Subscription,
    last_get_ms: Option<u64>,
    last_push_ms: Option<u64>,
    last_error: ErrorCode,
    is_terminating: bool,
    expires_ms: u64,
}

impl Telemetry {
    /// `seed` determines the generated instance ids.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            subscriptions: BTreeMap::new(),
            version: 1,
            instances: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            random: seed,
        }
    }

    /// Replaces a subscription. Removes it if `configs` is empty or invalid; ignores new ones beyond the limit.
    pub(crate) fn set(&mut self, name: &str, configs: &BTreeMap<String, String>) {
        self.version += 1;
        let has_capacity =
            self.subscriptions.len() < limits::CLIENT_METRICS_MAX || self.subscriptions.contains_key(name);
        match ClientMetricsConfig::parse(configs) {
            Ok(config) if !configs.is_empty() && has_capacity => self.subscriptions.insert(name.to_string(), config),
            _ => self.subscriptions.remove(name),
        };
    }

    /// Handles GetTelemetrySubscriptions. Allows one call per push interval, unless the subscriptions changed or the
    /// last push failed with an error that requires a refresh.
    pub(crate) fn subscribe(
        &mut self,
        id: ClientInstanceId,
        source: &Source<'_>,
        now_ms: u64,
    ) -> Result<Subscription, ErrorCode> {
        let id = if id.is_zero() { ClientInstanceId(random_topic_id(&mut self.random).0) } else { id };
        let instance = self.instance(id, source, now_ms);
        let last_ms = instance.last_get_ms.max(instance.last_push_ms);
        let needs_refresh =
            matches!(instance.last_error, ErrorCode::UNKNOWN_SUBSCRIPTION_ID | ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
        let is_early = last_ms.is_some_and(|last_ms| now_ms.saturating_sub(last_ms) < instance.resolved.interval_ms);
        if is_early && !needs_refresh {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }

        instance.last_get_ms = Some(now_ms);
        instance.last_error = ErrorCode::NONE;
        Ok(instance.resolved.clone())
    }

    /// Handles PushTelemetry. Returns the line to log, if any.
    pub(crate) fn push(
        &mut self,
        push: &Push<'_>,
        source: &Source<'_>,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Option<String>, ErrorCode> {
        if push.id.is_zero() || push.id == RESERVED {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        let instance = self.instance(push.id, source, now_ms);
        let outcome = instance.handle_push(push, bytes_max, now_ms);
        instance.is_terminating = push.is_terminating;
        instance.last_error = outcome.as_ref().err().copied().unwrap_or(ErrorCode::NONE);

        let Some(summary) = outcome? else { return Ok(None) };
        let [client, software, version] = [source.client_id, source.software.0, source.software.1].map(sanitize);
        Ok(Some(format!("metrics of client '{client}' ({software} {version}, {}): {summary}", push.id)))
    }

    /// Removes an instance, for example when its connection closes.
    pub(crate) fn remove(&mut self, id: ClientInstanceId) {
        if let Some(instance) = self.instances.remove(&id) {
            self.by_expiry.remove(&(instance.expires_ms, id));
        }
    }

    /// Returns the instance and extends its expiry. Recreates it if the subscriptions have changed.
    fn instance(&mut self, id: ClientInstanceId, source: &Source<'_>, now_ms: u64) -> &mut Instance {
        // Remove the expired instances and, if a new one needs room, those that expire first.
        while let Some(&(expires_ms, oldest)) = self.by_expiry.first() {
            let is_full = self.instances.len() >= limits::TELEMETRY_INSTANCES_MAX;
            if expires_ms > now_ms && (!is_full || self.instances.contains_key(&id)) {
                break;
            }
            self.remove(oldest);
        }

        if self.instances.get(&id).is_none_or(|instance| instance.version != self.version) {
            self.remove(id);
            let instance = Instance {
                version: self.version,
                resolved: self.resolved(id, source),
                last_get_ms: None,
                last_push_ms: None,
                last_error: ErrorCode::NONE,
                is_terminating: false,
                expires_ms: 0,
            };
            self.instances.insert(id, instance);
        }

        let instance = self.instances.get_mut(&id).expect("instance was inserted above");
        self.by_expiry.remove(&(instance.expires_ms, id));
        instance.expires_ms = now_ms + (instance.resolved.interval_ms * 3).max(EXPIRY_MS_MIN);
        self.by_expiry.insert((instance.expires_ms, id));
        instance
    }

    /// Merges the subscriptions that match a client.
    fn resolved(&self, id: ClientInstanceId, source: &Source<'_>) -> Subscription {
        let mut metrics: BTreeSet<&str> = BTreeSet::new();
        let mut interval_ms = DEFAULT_INTERVAL_MS;
        for subscription in self.subscriptions.values().filter(|it| matches(it, id, source)) {
            metrics.extend(subscription.metrics.iter().map(String::as_str));
            interval_ms = interval_ms.min(subscription.interval_ms);
        }

        let metrics: Vec<String> = if metrics.contains(ALL) {
            // On the wire, an empty prefix means all metrics.
            [String::new()].into()
        } else {
            metrics.into_iter().map(ToString::to_string).collect()
        };

        let set = crc32c::crc32c(format!("{metrics:?}{interval_ms}").as_bytes());
        let subscription_id = (set ^ crc32c::crc32c(&id.0)).cast_signed();
        Subscription { id, subscription_id, metrics, interval_ms }
    }
}

/// Returns `true` if the client matches every pattern of `subscription`.
fn matches(subscription: &ClientMetricsConfig, id: ClientInstanceId, source: &Source<'_>) -> bool {
    subscription.matches.iter().all(|(field, pattern)| match field {
        MatchField::ClientInstanceId => pattern.matches(&id.to_string()),
        MatchField::ClientId => {
            source.client_id.len() <= limits::MATCHED_CLIENT_ID_BYTES_MAX && pattern.matches(source.client_id)
        }
        MatchField::ClientSoftwareName => pattern.matches(source.software.0),
        MatchField::ClientSoftwareVersion => pattern.matches(source.software.1),
        MatchField::ClientSourceAddress => pattern.matches(&source.address.ip().to_canonical().to_string()),
        MatchField::ClientSourcePort => pattern.matches(&source.address.port().to_string()),
    })
}

impl Instance {
    /// Validates a push, in the same order as Kafka, and summarizes it.
    fn handle_push(&mut self, push: &Push<'_>, bytes_max: usize, now_ms: u64) -> Result<Option<String>, ErrorCode> {
        if self.is_terminating {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        // Clients jitter their first push, so it may arrive at any time.
        let is_due = self.last_get_ms > self.last_push_ms
            || self.last_push_ms.is_none_or(|last_ms| now_ms.saturating_sub(last_ms) >= self.resolved.interval_ms);
        if is_due {
            self.last_push_ms = Some(now_ms);
        } else if !push.is_terminating {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }

        if push.subscription_id != self.resolved.subscription_id {
            return Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
        }

        let codec = codec(push.codec).ok_or(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE)?;
        if push.metrics.len() > bytes_max {
            return Err(ErrorCode::TELEMETRY_TOO_LARGE);
        }
        if push.metrics.is_empty() || self.resolved.metrics.is_empty() {
            return Ok(None);
        }

        // The metrics are only logged, so those that take long to decode are accepted without a summary.
        if codec != Compression::None && push.metrics.len() > LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX {
            return Ok(None);
        }
        let decompressed_max = bytes_max.saturating_mul(limits::TELEMETRY_DECOMPRESSED_MAX);
        let decompressed = match decompress(codec, push.metrics, decompressed_max.min(LIGHT_BATCH_BYTES_MAX)) {
            Ok(decompressed) => decompressed,
            Err(CompressionError::TooLarge { bytes_max }) if bytes_max < decompressed_max => return Ok(None),
            Err(CompressionError::TooLarge { .. }) => return Err(ErrorCode::TELEMETRY_TOO_LARGE),
            Err(CompressionError::Corrupt(_)) => return Err(ErrorCode::INVALID_RECORD),
        };
        otlp::describe(&decompressed).map(Some).ok_or(ErrorCode::INVALID_RECORD)
    }
}

/// Truncates a client-supplied name and strips control characters, for logging.
fn sanitize(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect()
}

fn codec(number: i8) -> Option<Compression> {
    Some(match number {
        0 => Compression::None,
        1 => Compression::Gzip,
        2 => Compression::Snappy,
        3 => Compression::Lz4,
        4 => Compression::Zstd,
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
