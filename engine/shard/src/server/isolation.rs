//! Moves clients away from a node that is cut off from its cluster.
//!
//! The metadata of such a node names it as leader and coordinator for good. A client that gets no error does not refresh
//! its metadata for minutes, and one that does asks a broker that it is connected to. Only a disconnect makes every client
//! ask elsewhere. But the other nodes may as well be down, and this one the last that serves reads. So it keeps serving,
//! and closes each connection after a few seconds without fetched records. A client that finds no other broker returns.

use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, Micros};

use super::connections::Connections;

/// Time after its start or its last fetched record for which a connection is kept.
const GRACE_PERIOD: Micros = Micros::from_secs(4);
/// Interval between two checks of all connections. It is also the time that their requests in flight have to complete.
const CHECK_INTERVAL_MS: u32 = 250;
/// Delay of the first request of a new connection. A client that also connects to another broker gets that one's response
/// first.
const ADMISSION_DELAY_MS: u32 = 500;

/// The state of a shard's connections while its node is isolated.
#[derive(Debug)]
pub(super) struct Isolation {
    pub(super) check_at: Instant,
    /// Connections that start no more requests, and are closed at the next check.
    draining: Vec<ConnectionId>,
}

impl Isolation {
    pub(super) fn new(now: Instant) -> Self {
        Self { check_at: now, draining: Vec::new() }
    }

    pub(super) fn handle_opened(&self, now: Instant, connections: &mut Connections, id: ConnectionId) {
        connections.throttle(id, now, ADMISSION_DELAY_MS);
    }

    /// Returns the connections to close now.
    pub(super) fn poll(&mut self, now: Instant, connections: &mut Connections) -> Vec<ConnectionId> {
        if now < self.check_at {
            return Vec::new();
        }

        self.check_at = now + Micros::from_millis(CHECK_INTERVAL_MS.into());

        // An admin request times out by itself, with an error that names the cause. No further request starts meanwhile.
        let mut drained = core::mem::take(&mut self.draining);
        drained.retain(|id| connections.get_open(*id).is_some_and(|connection| !connection.has_admin_request()));

        for id in connections.ids() {
            if connections.get_open(id).is_some_and(|connection| now >= connection.last_progress + GRACE_PERIOD) {
                // The throttle outlasts the next check, even if that is late.
                connections.throttle(id, now, 2 * CHECK_INTERVAL_MS);
                self.draining.push(id);
            }
        }
        drained
    }
}
