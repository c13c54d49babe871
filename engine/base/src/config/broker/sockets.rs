//! Socket options, and the connection limits of single listeners (KIP-402, KIP-612).

use alloc::format;
use alloc::vec::Vec;

use super::BrokerConfig;
use super::keys::{field, looked_up};
use crate::config::{ConfigKey, Kind, Value};

const I32_MAX: i64 = i32::MAX as i64;
const I32_MIN: i64 = i32::MIN as i64;

/// Kafka's default buffer size. Its sample files spell it out, and it would limit a connection to 100 KiB per round trip.
const BUFFER_BYTES_DEFAULT: i64 = 102_400;
/// Kafka's default backlog.
const BACKLOG_DEFAULT: i32 = 50;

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

impl BrokerConfig {
    /// Returns the node's memory for requests, in bytes: its part of the budget, or `queued.max.request.bytes` if less.
    #[must_use]
    pub fn queued_request_bytes_max(&self) -> u64 {
        match self.effective_value("queued.max.request.bytes").map(Value::number) {
            // Kafka requires that the largest request fits.
            Some(bytes @ 1..) => bytes.unsigned_abs().max(self.request_bytes_max as u64).min(self.memory.frames),
            Some(_) | None => self.memory.frames,
        }
    }

    pub(super) fn listener_bounds(&self) -> Vec<ListenerBounds> {
        let inter_broker = self.inter_broker_name();
        let has_several = self.listeners.iter().count() > 1;

        let mut bounds = Vec::new();
        for listener in self.listeners.iter() {
            let limit = |key| self.prefixed_value(&format!("listener.name.{}.{key}", listener.name)).map(Value::size);
            bounds.push(ListenerBounds {
                total_max: limit("max.connections"),
                rate_max: limit("max.connection.creation.rate"),
                is_protected: has_several && listener.name == inter_broker,
            });
        }
        bounds
    }
}

fn buffer_bytes(value: &Value) -> Option<usize> {
    match value.number() {
        ..=0 | BUFFER_BYTES_DEFAULT => None,
        _ => Some(value.size()),
    }
}

pub(super) const SOCKET_KEYS: &[ConfigKey<BrokerConfig>] = &[
    looked_up(
        "queued.max.request.bytes",
        Kind::Long(i64::MIN, i64::MAX),
        Some("-1"),
        "Memory for large requests that are received or in progress. At most an eighth of the memory budget.",
    ),
    field(
        "socket.listen.backlog.size",
        Kind::Int(1, I32_MAX),
        Some("50"),
        "Listen backlog of the client listeners. With the default, it is the kernel's maximum.",
        |config, value| {
            config.socket_options.backlog = Some(value.int()).filter(|length| *length != BACKLOG_DEFAULT);
            Ok(())
        },
    ),
    field(
        "socket.receive.buffer.bytes",
        Kind::Int(I32_MIN, I32_MAX),
        Some("102400"),
        "SO_RCVBUF of client connections. With the default or -1, the kernel tunes the size.",
        |config, value| {
            config.socket_options.receive_buffer_bytes = buffer_bytes(value);
            Ok(())
        },
    ),
    field(
        "socket.send.buffer.bytes",
        Kind::Int(I32_MIN, I32_MAX),
        Some("102400"),
        "SO_SNDBUF of client connections. With the default or -1, the kernel tunes the size.",
        |config, value| {
            config.socket_options.send_buffer_bytes = buffer_bytes(value);
            Ok(())
        },
    ),
];
