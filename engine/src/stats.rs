//! Counters kept by each reactor, reported in metrics and at shutdown.

use std::collections::BTreeMap;

use corelog_base::metrics::{Histogram, Window};

/// The state of a REST service.
#[derive(Clone, Debug)]
pub(crate) struct ServiceStats {
    /// The value of the label `service`.
    pub(crate) label: &'static str,
    pub(crate) requests: HttpRequestStats,
    pub(crate) connections: u64,
    /// The metrics that only this service has.
    pub(crate) own: Vec<corelog_http::Metric>,
}

/// The requests of a REST service since the start.
#[derive(Clone, Debug, Default)]
pub(crate) struct HttpRequestStats {
    pub(crate) by_status: BTreeMap<u16, u64>,
    /// The latency of GET requests, and of all others.
    pub(crate) reads: Histogram,
    pub(crate) writes: Histogram,
}

/// The state of a node's certificates and OAuth keys, by listener name.
#[derive(Clone, Debug, Default)]
pub(crate) struct CredentialStats {
    pub(crate) tls: BTreeMap<String, TlsStats>,
    pub(crate) jwks: BTreeMap<String, JwksStats>,
}

/// The deadlines of a TLS listener, as Unix times in seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TlsStats {
    pub(crate) certificate_expiry: u64,
    pub(crate) crl_next_update: Option<u64>,
}

/// The state of a listener's OAuth keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JwksStats {
    /// Whether any token can be accepted.
    pub(crate) has_keys: bool,
    /// Whether the last attempt to load the keys succeeded.
    pub(crate) is_current: bool,
}

/// Event loop counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReactorStats {
    /// Event loop iterations.
    pub iterations: u64,
    /// Iterations longer than a millisecond.
    pub slow_iterations: u64,
    /// Blocking waits for I/O.
    pub sleeps: u64,
    /// I/O completions handled.
    pub completions: u64,
    /// Messages received from other reactors.
    pub messages: u64,
    /// Connection counters.
    pub connections: ConnectionStats,
}

/// The client connections of one listener, except those in a TLS handshake or delayed by a creation rate limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerStats {
    /// The listener name.
    pub name: String,
    /// Open connections.
    pub open: u64,
    /// Established connections. A move between shards counts neither here nor in `closed`.
    pub created: Window,
    /// Closed connections.
    pub closed: Window,
}

/// Connection counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionStats {
    /// Connections accepted.
    pub accepted: u64,
    /// Connections rejected by a connection limit.
    pub rejected: u64,
    /// Connections closed for an error, such as an invalid frame length or a stall.
    pub faulty: u64,
    /// Connections that arrived from another shard.
    pub moved: u64,
    /// Completed TLS handshakes.
    pub tls_handshakes: u64,
    /// Failed TLS handshakes.
    pub tls_failures: u64,
    /// Complete frames received.
    pub frames: u64,
}

impl ReactorStats {
    /// Adds the counters of another reactor.
    pub(crate) fn add(&mut self, other: &Self) {
        self.iterations += other.iterations;
        self.slow_iterations += other.slow_iterations;
        self.sleeps += other.sleeps;
        self.completions += other.completions;
        self.messages += other.messages;
        self.connections.accepted += other.connections.accepted;
        self.connections.rejected += other.connections.rejected;
        self.connections.faulty += other.connections.faulty;
        self.connections.moved += other.connections.moved;
        self.connections.tls_handshakes += other.connections.tls_handshakes;
        self.connections.tls_failures += other.connections.tls_failures;
        self.connections.frames += other.connections.frames;
    }
}
