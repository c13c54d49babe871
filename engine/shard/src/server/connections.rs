//! The connections of a shard, with their idle and throttle timers.
//!
//! Invariant: a connection has at most one timer of each kind, and none after it is removed.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, IdMap, Instant, Micros, Session};

use super::connection::Connection;
use crate::clients::ClientInfo;
use crate::context::Context;

/// Connections ordered by a monotonic deadline.
type Timers = BTreeSet<(Instant, ConnectionId)>;

#[derive(Debug, Default)]
pub(super) struct Connections {
    by_id: IdMap<ConnectionId, Box<Connection>>,
    /// Rescheduled when they fire rather than on every request.
    idle_checks: Timers,
    throttled: Timers,
}

impl Connections {
    pub(super) fn insert(&mut self, cx: &mut Context<'_>, id: ConnectionId, session: Session, client: Box<ClientInfo>) {
        let is_on_controller_listener = cx.config.controller_listener() == Some(session.listener);
        let mut connection = Connection::new(session, cx.clients.insert(id, client), cx.now.monotonic);
        if is_on_controller_listener {
            connection.set_on_controller_listener();
        }
        if let Some(timeout) = idle_timeout(cx) {
            connection.idle_check = cx.now.monotonic.saturating_add(timeout);
            self.idle_checks.insert((connection.idle_check, id));
        }
        assert!(self.by_id.insert(id, Box::new(connection)).is_none(), "duplicate connection id");
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        let connection = self.by_id.remove(&id)?;
        self.throttled.remove(&(connection.throttled_until, id));
        self.idle_checks.remove(&(connection.idle_check, id));
        Some(connection)
    }

    #[inline]
    pub(super) fn get(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.by_id.get_mut(&id).map(Box::as_mut)
    }

    /// Returns the connection unless it is closing.
    pub(super) fn get_open(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.get(id).filter(|connection| !connection.is_closing())
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns all ids in ascending order.
    pub(super) fn ids(&self) -> Vec<ConnectionId> {
        let mut ids: Vec<_> = self.by_id.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Stops dispatching the connection's requests for at least `throttle_ms` (KIP-219).
    pub(super) fn throttle(&mut self, id: ConnectionId, now: Instant, throttle_ms: u32) {
        let until = now.saturating_add(Micros::from_millis(u64::from(throttle_ms)));
        if let Some(connection) = self.by_id.get_mut(&id)
            && until > connection.throttled_until
        {
            self.throttled.remove(&(connection.throttled_until, id));
            self.throttled.insert((until, id));
            connection.throttled_until = until;
        }
    }

    /// Unthrottles and returns the next connection whose throttle time has elapsed.
    pub(super) fn poll_unthrottled(&mut self, now: Instant) -> Option<ConnectionId> {
        let id = pop_due(&mut self.throttled, now)?;
        self.get(id).expect("timers are removed with their connection").throttled_until = Instant::ZERO;
        Some(id)
    }

    /// Returns the next connection that has exceeded `connections.max.idle.ms`.
    pub(super) fn poll_idle(&mut self, cx: &Context<'_>) -> Option<ConnectionId> {
        let timeout = idle_timeout(cx)?;
        let now = cx.now.monotonic;
        loop {
            let id = pop_due(&mut self.idle_checks, now)?;
            let Some(connection) = self.get_open(id) else { continue };

            // A throttled socket is not read, so only this timeout notices that its client has disconnected.
            let is_idle = connection.is_idle() || connection.is_only_throttled();
            let last_active = if is_idle { connection.last_active() } else { now };
            let deadline = last_active.saturating_add(timeout);
            if deadline <= now {
                return Some(id);
            }

            connection.idle_check = deadline;
            self.idle_checks.insert((deadline, id));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.idle_checks.first().into_iter().chain(self.throttled.first()).map(|(at, _)| *at).min()
    }
}

/// Removes the earliest timer if it has expired.
fn pop_due(timers: &mut Timers, now: Instant) -> Option<ConnectionId> {
    let (deadline, _) = timers.first()?;
    if *deadline > now {
        return None;
    }
    timers.pop_first().map(|(_, id)| id)
}

fn idle_timeout(cx: &Context<'_>) -> Option<Micros> {
    Some(Micros::from_millis(cx.config.network.idle_ms_max?))
}
