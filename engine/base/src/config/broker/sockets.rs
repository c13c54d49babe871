//! Socket options, request sizes, and the connection limits of the node and of single listeners (KIP-402, KIP-612).

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use super::BrokerConfig;
use crate::config::key::{I32_MAX, I32_MIN, keys};
use crate::config::{ConfigErrorKind, ConfigKey, Value};

/// Kafka's default buffer size. Its sample files spell it out, and it would limit a connection to 100 KiB per round trip.
const BUFFER_BYTES_DEFAULT: i64 = 102_400;
/// Kafka's default backlog.
const BACKLOG_DEFAULT: i32 = 50;

/// Client connections and the size of their requests.
#[derive(Clone, Debug, Default)]
pub struct NetworkConfig {
    /// `socket.request.max.bytes`, capped at a quarter of the memory budget.
    pub request_bytes_max: usize,
    pub(super) socket_request_bytes_max: usize,
    /// Options of the client listeners' sockets.
    pub socket_options: SocketOptions,
    /// Connection limits.
    pub connections: ConnectionBounds,
    /// `connections.max.idle.ms`; `None` disables the timeout.
    pub idle_ms_max: Option<u64>,
    /// `corelog.connection.move.requests`: Produce requests after which a connection may move to another shard; 0 for never.
    pub move_requests: u64,
    /// The node's memory for requests, in bytes: its part of the budget, or `queued.max.request.bytes` if less.
    pub queued_bytes_max: u64,
}

/// Connection count and rate limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionBounds {
    /// `max.connections`.
    pub total_max: usize,
    /// `max.connections.per.ip`.
    pub per_ip_max: usize,
    /// `max.connections.per.ip.overrides`, by address or host name.
    pub per_ip_overrides: Vec<(String, usize)>,
    /// `max.connection.creation.rate`, per second.
    pub rate_max: usize,
    /// Per-IP connection rate quotas (KIP-612). `None` is the default entity.
    pub ip_rates: Vec<(Option<IpAddr>, u32)>,
    /// The limits of each client listener, in the order of their ids.
    pub listeners: Vec<ListenerBounds>,
}

/// Options of a listening socket. `None` leaves the choice to the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// `socket.send.buffer.bytes`.
    pub send_buffer_bytes: Option<usize>,
    /// `socket.receive.buffer.bytes`.
    pub receive_buffer_bytes: Option<usize>,
    /// `socket.listen.backlog.size`.
    pub backlog: Option<i32>,
}

/// The connection limits of one listener, which apply in addition to those of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListenerBounds {
    /// `listener.name.<name>.max.connections`.
    pub total_max: Option<usize>,
    /// `listener.name.<name>.max.connection.creation.rate`, per second.
    pub rate_max: Option<usize>,
    /// Whether the node's count and rate do not apply. As in Kafka, this holds for the inter-broker listener if there is
    /// another one.
    pub is_protected: bool,
}

/// Whether `key` is a connection limit that a listener can have.
pub(super) fn is_listener_limit(key: &str) -> bool {
    matches!(key, "max.connections" | "max.connection.creation.rate")
}

pub(super) fn queued_request_bytes_max(config: &BrokerConfig) -> u64 {
    match config.values.effective_value("queued.max.request.bytes").map(Value::number) {
        // Kafka requires that the largest request fits.
        Some(bytes @ 1..) => {
            bytes.unsigned_abs().max(config.network.request_bytes_max as u64).min(config.memory.frames)
        }
        Some(_) | None => config.memory.frames,
    }
}

pub(super) fn listener_bounds(config: &BrokerConfig) -> Vec<ListenerBounds> {
    let inter_broker = config.values.inter_broker_name();
    let has_several = config.listeners.iter().count() > 1;

    let mut bounds = Vec::new();
    for listener in config.listeners.iter() {
        let limit =
            |key| config.values.prefixed_value(&format!("listener.name.{}.{key}", listener.name)).map(Value::size);
        bounds.push(ListenerBounds {
            total_max: limit("max.connections"),
            rate_max: limit("max.connection.creation.rate"),
            is_protected: has_several && listener.name == inter_broker,
        });
    }
    bounds
}

/// Parses `max.connections.per.ip.overrides`.
fn per_ip_overrides(text: &str) -> Result<Vec<(String, usize)>, ConfigErrorKind> {
    let parse = |pair: &str| {
        let malformed = || ConfigErrorKind::Malformed(pair.into(), "ADDRESS:NUMBER, such as 127.0.0.1:100");
        let (host, number) = pair.rsplit_once(':').ok_or_else(malformed)?;
        let host = host.trim().trim_start_matches('[').trim_end_matches(']');
        let number: u32 = number.trim().parse().map_err(|_| malformed())?;
        match host {
            "" => Err(malformed()),
            host => Ok((host.to_owned(), number as usize)),
        }
    };
    text.split(',').map(str::trim).filter(|pair| !pair.is_empty()).map(parse).collect()
}

fn buffer_bytes(value: &Value) -> Option<usize> {
    match value.number() {
        ..=0 | BUFFER_BYTES_DEFAULT => None,
        _ => Some(value.size()),
    }
}

pub(super) const SOCKET_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "socket.request.max.bytes", Int(1, I32_MAX) => Some("104857600"),
        "Maximum request size. Also capped at a quarter of the broker's memory.",
        |config, value| config.network.socket_request_bytes_max = value.size();
    "max.connections", Int(0, I32_MAX) => Some("2147483647"),
        "Maximum number of open connections. The file descriptor limit also applies.",
        |config, value| config.network.connections.total_max = value.size();
    "max.connections.per.ip", Int(0, I32_MAX) => Some("2147483647"),
        "Maximum number of open connections per IP address.",
        |config, value| config.network.connections.per_ip_max = value.size();
    "max.connections.per.ip.overrides", Text => Some(""),
        "Overrides of `max.connections.per.ip`, as comma-separated HOST:COUNT pairs.",
        |config, value| config.network.connections.per_ip_overrides = per_ip_overrides(value.text())?;
    "max.connection.creation.rate", Int(0, I32_MAX) => Some("2147483647"),
        "Maximum number of connections accepted per second. Further connections are delayed.",
        |config, value| config.network.connections.rate_max = value.size();
    "connections.max.idle.ms", Long(i64::MIN, i64::MAX) => Some("600000"),
        "Idle time after which a connection is closed. Negative values disable the timeout.",
        |config, value| config.network.idle_ms_max = u64::try_from(value.number()).ok();
    "corelog.connection.move.requests", Int(0, I32_MAX) => Some("256"),
        "Number of Produce requests after which a producer's connection moves to the shard that owns the partitions \
         of three quarters of them. Doubles with each move. 0 disables moves.",
        |config, value| config.network.move_requests = value.unsigned();
    "queued.max.request.bytes", Long(i64::MIN, i64::MAX) => Some("-1"),
        "Memory for large requests that are received or in progress. At most an eighth of the memory budget.", LookedUp;
    "socket.listen.backlog.size", Int(1, I32_MAX) => Some("50"),
        "Listen backlog of the client listeners. With the default, it is the kernel's maximum.",
        |config, value| {
            config.network.socket_options.backlog = Some(value.int()).filter(|length| *length != BACKLOG_DEFAULT);
        };
    "socket.receive.buffer.bytes", Int(I32_MIN, I32_MAX) => Some("102400"),
        "SO_RCVBUF of client connections. With the default or -1, the kernel tunes the size.",
        |config, value| config.network.socket_options.receive_buffer_bytes = buffer_bytes(value);
    "socket.send.buffer.bytes", Int(I32_MIN, I32_MAX) => Some("102400"),
        "SO_SNDBUF of client connections. With the default or -1, the kernel tunes the size.",
        |config, value| config.network.socket_options.send_buffer_bytes = buffer_bytes(value);
};
