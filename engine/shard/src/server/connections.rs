//! The connections of a shard, with their idle and throttle timers.
//!
//! Invariant: a connection has at most one timer of each kind, and none after it is removed.

use alloc::collections::{BTreeMap, BTreeSet};

use super::connection::Connection;
use crate::context::Context;
use crate::types::{ConnectionId, Session};

/// Connections ordered by a monotonic deadline in microseconds.
type Timers = BTreeSet<(u64, ConnectionId)>;

#[derive(Debug, Default)]
pub(super) struct Connections {
    by_id: BTreeMap<ConnectionId, Connection>,
    /// Rescheduled when they fire rather than on every request.
    idle_checks: Timers,
    throttled: Timers,
}

impl Connections {
    pub(super) fn insert(&mut self, cx: &Context<'_>, id: ConnectionId, session: Session) {
        let mut connection = Connection::new(session, cx.now.monotonic_us);
        if let Some(timeout_us) = idle_timeout_us(cx) {
            connection.idle_check_us = cx.now.monotonic_us.saturating_add(timeout_us);
            self.idle_checks.insert((connection.idle_check_us, id));
        }
        assert!(self.by_id.insert(id, connection).is_none(), "duplicate connection id");
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        let connection = self.by_id.remove(&id)?;
        self.throttled.remove(&(connection.throttled_until_us, id));
        self.idle_checks.remove(&(connection.idle_check_us, id));
        Some(connection)
    }

    pub(super) fn get(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.by_id.get_mut(&id)
    }

    /// Returns the connection unless it is closing.
    pub(super) fn get_open(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.get(id).filter(|connection| !connection.is_closing())
    }

    pub(super) fn ids(&self) -> impl ExactSizeIterator<Item = ConnectionId> {
        self.by_id.keys().copied()
    }

    /// Stops dispatching the connection's requests for at least `throttle_ms` (KIP-219).
    pub(super) fn throttle(&mut self, id: ConnectionId, now_us: u64, throttle_ms: u32) {
        let until_us = now_us.saturating_add(u64::from(throttle_ms) * 1_000);
        if throttle_ms > 0
            && let Some(connection) = self.by_id.get_mut(&id)
            && until_us > connection.throttled_until_us
        {
            self.throttled.remove(&(connection.throttled_until_us, id));
            self.throttled.insert((until_us, id));
            connection.throttled_until_us = until_us;
        }
    }

    /// Unthrottles and returns the next connection whose throttle time has elapsed.
    pub(super) fn poll_unthrottled(&mut self, now_us: u64) -> Option<ConnectionId> {
        let id = pop_due(&mut self.throttled, now_us)?;
        self.get(id).expect("timers are removed with their connection").throttled_until_us = 0;
        Some(id)
    }

    /// Returns the next connection that has exceeded `connections.max.idle.ms`.
    pub(super) fn poll_idle(&mut self, cx: &Context<'_>) -> Option<ConnectionId> {
        let (now_us, timeout_us) = (cx.now.monotonic_us, idle_timeout_us(cx)?);
        loop {
            let id = pop_due(&mut self.idle_checks, now_us)?;
            let Some(connection) = self.get_open(id) else { continue };
            // A throttled socket is not read, so only this timeout notices that its client has disconnected.
            let is_idle = connection.is_idle() || connection.is_only_throttled();
            let last_active_us = if is_idle { connection.last_active_us() } else { now_us };
            let deadline_us = last_active_us.saturating_add(timeout_us);
            if deadline_us <= now_us {
                return Some(id);
            }
            connection.idle_check_us = deadline_us;
            self.idle_checks.insert((deadline_us, id));
        }
    }

    pub(super) fn next_deadline_us(&self) -> Option<u64> {
        self.idle_checks.first().into_iter().chain(self.throttled.first()).map(|(at_us, _)| *at_us).min()
    }
}

fn pop_due(timers: &mut Timers, now_us: u64) -> Option<ConnectionId> {
    timers.first().filter(|(at_us, _)| *at_us <= now_us)?;
    timers.pop_first().map(|(_, id)| id)
}

fn idle_timeout_us(cx: &Context<'_>) -> Option<u64> {
    Some(cx.config.connections_idle_ms_max?.saturating_mul(1_000))
}
