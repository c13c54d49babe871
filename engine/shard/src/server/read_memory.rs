//! Accounting of the memory used by disk reads and unsent responses, and of zero-copy responses.

use alloc::collections::{BTreeMap, VecDeque};

use corelog_base::io::Piece;
use corelog_base::limits;
use corelog_base::types::{ConnectionId, RequestId};

use super::connection::Connection;
use crate::context::Context;
use crate::handlers::delayed::ReadBudget;

/// With very little read memory, a few ordinary responses would count as an overrun.
const OVERRUN_BYTES_MIN: usize = 4 * limits::OVERSIZED_BYTES;

#[derive(Debug, Default)]
pub(super) struct ReadMemory {
    /// Bytes of disk reads in flight, of records held by delayed operations, and of large unsent responses.
    pub(super) used_bytes: usize,
    /// The part of `used_bytes` that belongs to unsent responses.
    unsent_bytes: usize,
    /// The part of `used_bytes` of each connection whose unsent responses exceed [`limits::OVERSIZED_BYTES`].
    oversized: BTreeMap<ConnectionId, usize>,
    /// Number of connections with a zero-copy response in progress.
    pub(super) splicing: usize,
    /// Operations that are ready to read but were denied memory.
    pub(super) waiting: VecDeque<RequestId>,
}

impl ReadMemory {
    /// Charges a response that was passed to the reactor.
    pub(super) fn charge_unsent(&mut self, id: ConnectionId, connection: &mut Connection, pieces: &[Piece]) {
        let bytes = connection.charge_unsent(pieces);
        self.used_bytes += bytes;
        self.unsent_bytes += bytes;
        self.splicing += usize::from(connection.begin_splice(pieces));
        if connection.sending_bytes() > limits::OVERSIZED_BYTES {
            self.oversized.insert(id, connection.sending_bytes());
        }
    }

    /// Releases all responses of a connection.
    pub(super) fn release_sent(&mut self, id: ConnectionId, connection: &mut Connection) {
        let bytes = connection.release_sent();
        self.used_bytes -= bytes;
        self.unsent_bytes -= bytes;
        self.splicing -= usize::from(connection.end_splice());
        if bytes > limits::OVERSIZED_BYTES {
            self.oversized.remove(&id);
        }
    }

    /// Returns the bytes that count against the limits. The largest oversized response does not, because a single batch
    /// may exceed the limits, and its consumer must not block the others.
    fn counted_bytes(&self) -> usize {
        if self.oversized.is_empty() {
            self.used_bytes
        } else {
            self.used_bytes - self.oversized.values().max().unwrap_or(&0)
        }
    }

    /// Returns the part of [`Self::counted_bytes`] that only clients can release, by reading their responses.
    pub(super) fn counted_unsent_bytes(&self) -> usize {
        self.unsent_bytes - (self.used_bytes - self.counted_bytes())
    }

    /// Whether connections with unsent responses must drain them before their next request.
    pub(super) fn is_over_soft_limit(&self, cx: &Context<'_>) -> bool {
        self.counted_bytes() >= limit_bytes(cx)
    }

    /// Whether all requests with potentially large responses must wait.
    pub(super) fn is_over_hard_limit(&self, cx: &Context<'_>) -> bool {
        self.counted_bytes() >= limit_bytes(cx).saturating_mul(2)
    }

    /// Whether unsent responses exceed the hard limit by half, which only requests that do not wait for it can cause.
    #[inline]
    pub(super) fn is_overrun(&self, cx: &Context<'_>) -> bool {
        self.unsent_bytes > OVERRUN_BYTES_MIN && self.counted_unsent_bytes() > limit_bytes(cx).saturating_mul(3)
    }

    /// Returns the budget for an operation of `connection`, which is `None` for a sub-request.
    ///
    /// Released memory goes first to the `blocked_requests` that wait for the hard limit, or a stream of fetches would
    /// starve them.
    pub(super) fn budget(
        &self,
        cx: &Context<'_>,
        connection: Option<&Connection>,
        blocked_requests: usize,
    ) -> ReadBudget {
        ReadBudget {
            used_bytes: if blocked_requests > 0 { usize::MAX } else { self.counted_bytes() },
            limit_bytes: limit_bytes(cx),
            is_sending: connection.is_some_and(Connection::is_sending),
            is_pipelining: connection.is_some_and(Connection::has_queued_fetch),
            is_splicing: connection.is_some_and(Connection::is_splicing),
        }
    }
}

fn limit_bytes(cx: &Context<'_>) -> usize {
    usize::try_from(cx.config.memory.reads).unwrap_or(usize::MAX)
}
