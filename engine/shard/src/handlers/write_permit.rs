//! The handler side of serialized metadata writes.
//!
//! Before proposing a metadata change, a handler checks its [`WritePermit`]. If that is deferred, the handler returns
//! [`RequestContext::queue_for_metadata`] without side effects and is invoked again later.

use alloc::string::ToString;

use corelog_base::limits;
use corelog_base::types::Instant;
use corelog_metadata::controller::Rejection;
use corelog_wire::error_code::ErrorCode;

use super::delayed::{DelayedOperation, Expired, Status, TryComplete};
use super::{Attempt, Env, HandlerResult, Request, RequestContext, Services, deadline};
use crate::context::Context;

/// Whether a request may propose metadata changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WritePermit {
    /// All earlier changes are committed and applied.
    Granted,
    /// The request has yet to wait for the earlier changes.
    #[default]
    Deferred,
    /// The request timed out in the queue and must fail.
    TimedOut,
}

/// A request that waits for its permit.
#[derive(Debug)]
pub(crate) struct QueuedWrite {
    pub(crate) request: Request,
    attempt: Attempt,
}

impl DelayedOperation for QueuedWrite {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        HandlerResult::Retry(self.request, self.attempt)
    }
}

impl TryComplete<Expired> for QueuedWrite {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        self.attempt.permit = WritePermit::TimedOut;
        Status::Complete
    }
}

/// Queues a request until its permit is granted or the monotonic deadline passes.
pub(super) fn queue(request: Request, attempt: Attempt, deadline: Option<Instant>) -> HandlerResult {
    let attempt = Attempt { permit: WritePermit::Granted, ..attempt };
    HandlerResult::QueuedForMetadata(QueuedWrite { request, attempt }, deadline)
}

impl RequestContext<'_> {
    /// Calls [`queue`] for this attempt.
    pub(super) fn queue_for_metadata(&self, deadline: Option<Instant>) -> HandlerResult {
        queue(self.request.clone(), self.attempt.clone(), deadline)
    }

    /// Returns the deadline of a metadata write. Time spent in the queue counts towards `timeout_ms`.
    pub(super) fn write_deadline(&self, timeout_ms: i32) -> Instant {
        deadline(self.attempt.since, i64::from(timeout_ms).max(limits::CREATION_WAIT_MS_MIN as i64))
    }

    /// Returns the deadline for creating a topic on demand. While no metadata can be written, clients must still learn
    /// about the existing topics.
    pub(super) fn auto_creation_deadline(&self) -> Instant {
        deadline(self.attempt.since, limits::AUTO_CREATION_WAIT_MS_MAX)
    }
}

/// Returns the error for [`WritePermit::TimedOut`].
pub(super) fn permit_timed_out() -> Rejection {
    // Clients retry after a timeout, and show only the last error.
    let message =
        "request timed out waiting for earlier metadata changes or for the active controller; if it was a retry, \
                   an earlier attempt may still be applied"
            .to_string();
    Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message }
}
