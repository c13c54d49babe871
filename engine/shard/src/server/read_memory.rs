//! Accounting of the memory used by disk reads and unsent responses, and of zero-copy responses.

use alloc::collections::VecDeque;

use super::connection::Connection;
use crate::config::SegmentReads;
use crate::context::Context;
use crate::handlers::delayed::ReadBudget;
use crate::limits;
use crate::types::RequestId;

#[derive(Debug, Default)]
pub(super) struct ReadMemory {
    /// Bytes of disk reads in flight, of records held by delayed operations, and of large unsent responses.
    pub(super) used_bytes: usize,
    /// Number of connections with a zero-copy response in progress.
    pub(super) splicing: usize,
    /// Operations that are ready to read but were denied memory.
    pub(super) waiting: VecDeque<RequestId>,
}

impl ReadMemory {
    /// Whether connections with unsent responses must drain them before their next request.
    pub(super) fn is_over_soft_limit(&self, cx: &Context<'_>) -> bool {
        self.used_bytes >= limit_bytes(cx)
    }

    /// Whether all requests with potentially large responses must wait.
    pub(super) fn is_over_hard_limit(&self, cx: &Context<'_>) -> bool {
        self.used_bytes >= limit_bytes(cx).saturating_mul(2)
    }

    /// Returns the budget for an operation of `connection`, which is `None` for a sub-request.
    pub(super) fn budget(&self, cx: &Context<'_>, connection: Option<&Connection>) -> ReadBudget {
        ReadBudget {
            used_bytes: self.used_bytes,
            limit_bytes: limit_bytes(cx),
            is_sending: connection.is_some_and(Connection::is_sending),
            is_splicing: connection.is_some_and(Connection::is_splicing),
            may_splice: cx.config.segment_reads == SegmentReads::Splice
                && connection.is_some_and(|it| !cx.config.listeners.protocol(it.session().listener).is_tls())
                && self.splicing < limits::SPLICING_CONNECTIONS_MAX,
        }
    }
}

fn limit_bytes(cx: &Context<'_>) -> usize {
    usize::try_from(cx.config.memory.reads).unwrap_or(usize::MAX)
}
