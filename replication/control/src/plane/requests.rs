//! The metadata shard's requests on their way to the active controller.
//!
//! Invariants:
//! - A request that changes metadata is sent again only after a response that it had no effect.
//! - Every request is decided once. Unless it timed out, all local shards have then applied its outcome.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros};
use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::ProposalId;
use corelog_wire::error_code::ErrorCode;

use super::Context;
use super::links::Route;
use super::protocol::{OperationOutcome, PeerMessage};
use crate::message::ControlMessage;
use crate::metadata::Operation;

/// Pause in sending after the controller or the connection could not take a request.
const RETRY_DELAY: Micros = Micros::from_millis(40);

/// The id of a request that needs no response. The metadata shard's ids start at 1.
pub(super) const NO_RESPONSE: u64 = 0;

struct Request {
    /// The time at which the metadata shard made the request.
    since: Instant,
    operation: Operation,
}

impl Request {
    fn is_read_only(&self) -> bool {
        matches!(self.operation, Operation::Barrier | Operation::DescribeQuorum)
    }
}

/// The result of a request. It is held back until the shards have applied the offset that it refers to.
struct Decision {
    /// The start of the response timeout.
    since: Instant,
    outcome: OperationOutcome,
}

/// The requests by id. Each moves from `unsent` to `sent` to `decided`, or back to `unsent` for a retry.
#[derive(Default)]
pub(super) struct Requests {
    unsent: BTreeMap<u64, Request>,
    sent: BTreeMap<u64, (Route, Request)>,
    /// Keyed by the offset that the shards must reach (0 for none), and the id.
    decided: BTreeMap<(u64, u64), Decision>,
    retry_at: Instant,
}

impl Requests {
    pub(super) fn push(&mut self, now: Instant, id: ProposalId, operation: Operation) {
        assert_ne!(id.0, NO_RESPONSE, "the metadata shard's ids start at 1");
        let previous = self.unsent.insert(id.0, Request { since: now, operation });
        assert!(previous.is_none(), "request ids are unique");
    }

    /// Returns whether every request has been decided and reported.
    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty() && self.decided.is_empty()
    }

    /// Ends the [`RETRY_DELAY`].
    pub(super) fn retry_now(&mut self) {
        self.retry_at = Instant::ZERO;
    }

    pub(super) fn handle_response(&mut self, now: Instant, from: Route, id: u64, outcome: OperationOutcome) {
        // The request may have timed out, or have been sent again on another route.
        if self.sent.get(&id).is_none_or(|(route, _)| *route != from) {
            return;
        }

        let (_, request) = self.sent.remove(&id).expect("checked above");
        let offset = match outcome {
            OperationOutcome::Retry => {
                self.retry_at = now + RETRY_DELAY;
                self.unsent.insert(id, request);
                return;
            }
            OperationOutcome::Decided { offset, .. } => offset,
            OperationOutcome::Described(_) => 0,
        };
        self.decided.insert((offset, id), Decision { since: request.since, outcome });
    }

    /// Resends or fails the requests that will get no response, and expires old ones.
    pub(super) fn handle_tick(&mut self, cx: &Context<'_>, leader: Option<Route>) {
        let send_timeout = cx.config.replication.controller_wait();
        let response_timeout = cx.config.replication.controller_response_timeout();

        let is_lost = |_: &u64, (route, request): &mut (Route, Request)| {
            let is_misdirected = request.is_read_only() && Some(*route) != leader;
            !cx.links.is_open(*route) || is_misdirected || cx.now >= request.since + response_timeout
        };
        let mut unknown = Vec::new();
        for (id, (_, request)) in self.sent.extract_if(.., is_lost) {
            if request.is_read_only() {
                self.unsent.insert(id, request);
            } else {
                // The controller may have applied it, so repeating it is not safe.
                unknown.push(id);
            }
        }

        let is_late = |&(offset, _): &(u64, u64), decision: &mut Decision| {
            offset > 0 && cx.now >= decision.since + response_timeout
        };
        for ((_, id), _) in self.decided.extract_if(.., is_late) {
            unknown.push(id);
        }
        for id in unknown {
            self.decided.insert((0, id), Decision { since: cx.now, outcome: OperationOutcome::unknown() });
        }

        for (id, _) in self.unsent.extract_if(.., |_, request| cx.now >= request.since + send_timeout) {
            let message = if cx.log.is_sole_member() {
                "the metadata log has no room for the request; the disk may be full or slow"
            } else {
                "no active controller accepted the request; a majority of the metadata quorum may be down"
            };
            let outcome = OperationOutcome::rejected(ErrorCode::REQUEST_TIMED_OUT, message);
            self.decided.insert((0, id), Decision { since: cx.now, outcome });
        }
    }

    /// Sends waiting requests to `leader`.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>, leader: Route) {
        while cx.now >= self.retry_at
            && let Some(entry) = self.unsent.first_entry()
        {
            let id = *entry.key();
            let operation = entry.get().operation.clone();
            if cx.send(leader, PeerMessage::Request { id, operation }) {
                self.sent.insert(id, (leader, entry.remove()));
            } else {
                self.retry_at = cx.now + RETRY_DELAY;
            }
        }
    }

    /// Fails all requests.
    pub(super) fn abort(&mut self, now: Instant) {
        let Self { unsent, sent, decided, .. } = core::mem::take(self);
        let ids = unsent.into_keys().chain(sent.into_keys()).chain(decided.into_keys().map(|(_, id)| id));
        for id in ids {
            let outcome = OperationOutcome::rejected(ErrorCode::REQUEST_TIMED_OUT, "the broker is shutting down");
            self.decided.insert((0, id), Decision { since: now, outcome });
        }
    }

    /// Returns the next response for the metadata shard, given the offset that all shards have applied.
    pub(super) fn poll_decided(&mut self, applied: u64) -> Option<ControlMessage> {
        let first = self.decided.first_entry()?;
        let (offset, id) = *first.key();
        if offset > applied {
            return None;
        }

        let (error, status) = match first.remove().outcome {
            OperationOutcome::Decided { error, .. } => (error, None),
            OperationOutcome::Described(status) => (None, Some(status.into())),
            OperationOutcome::Retry => unreachable!("a request to retry is not decided"),
        };
        let result = match error {
            Some((code, message)) => Err(Rejection { code: ErrorCode(code), message }),
            None => Ok(()),
        };
        Some(ControlMessage::ProposalResult { id: ProposalId(id), result, status })
    }
}
