//! The delayed operation of requests that wait for metadata proposals.
//!
//! A handler validates its request, adds each proposal to [`Proposals`], and passes the function that builds the
//! response to [`Proposals::respond_when_done`]. That function runs once every proposal is applied on all shards or
//! has failed, so a client can use a change as soon as it has the response.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use corelog_base::types::Instant;
use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::ProposalId;
use corelog_wire::error_code::ErrorCode;

use super::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use super::{Env, HandlerResult, Services};
use crate::context::Context;

/// The rejected or expired proposals of a request, each with the index of its entry, in the order of their failure.
pub(super) type Failures = Vec<(usize, Rejection)>;

/// The pending metadata proposals of one request.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The index of the entry that each proposal decides.
    pending: BTreeMap<ProposalId, usize>,
    deadline: Option<Instant>,
    timeout_message: &'static str,
}

impl Proposals {
    /// Creates the proposals of a request that has only one.
    pub(super) fn single(id: ProposalId) -> Self {
        let mut proposals = Self::default();
        proposals.insert(id, 0);
        proposals
    }

    /// Fails the proposals that are pending at the monotonic `deadline` with `REQUEST_TIMED_OUT` and `message`. They
    /// may still be applied.
    pub(super) fn with_timeout(self, deadline: Option<Instant>, message: &'static str) -> Self {
        Self { deadline, timeout_message: message, ..self }
    }

    /// Adds a proposal. If it fails, it is reported with `entry`.
    pub(super) fn insert(&mut self, id: ProposalId, entry: usize) {
        let other = self.pending.insert(id, entry);
        assert!(other.is_none(), "each proposal belongs to one entry");
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Calls `respond` when no proposal is pending, which may be now. `weight` is about the number of bytes it holds.
    pub(super) fn respond_when_done(
        self,
        cx: &Context<'_>,
        weight: usize,
        respond: impl FnOnce(&Context<'_>, Failures) -> HandlerResult + Send + 'static,
    ) -> HandlerResult {
        if self.is_empty() {
            return respond(cx, Failures::new());
        }
        self.delay(weight, Box::new(respond))
    }

    fn delay(self, weight: usize, respond: Respond) -> HandlerResult {
        let ids = self.pending.keys().copied().collect();
        let wait = Wait::new(weight).deadline(self.deadline).proposals(ids);
        wait.delay(DelayedProposals { proposals: self, failures: Failures::new(), respond })
    }
}

/// Builds the response. Metadata changes are not on the data path, so the allocation does not matter.
type Respond = Box<dyn FnOnce(&Context<'_>, Failures) -> HandlerResult + Send>;

/// A request waiting for its metadata proposals.
pub(crate) struct DelayedProposals {
    proposals: Proposals,
    failures: Failures,
    respond: Respond,
}

impl fmt::Debug for DelayedProposals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelayedProposals").field("proposals", &self.proposals).finish_non_exhaustive()
    }
}

impl DelayedOperation for DelayedProposals {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        (self.respond)(cx, self.failures)
    }
}

impl TryComplete<ProposalResult> for DelayedProposals {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(id, outcome): ProposalResult) -> Status {
        if let Some(entry) = self.proposals.pending.remove(&id)
            && let Err(rejection) = outcome
        {
            self.failures.push((entry, rejection));
        }
        Status::complete_if(self.proposals.is_empty())
    }
}

impl TryComplete<Expired> for DelayedProposals {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for entry in core::mem::take(&mut self.proposals.pending).into_values() {
            let message = self.proposals.timeout_message.into();
            self.failures.push((entry, Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message }));
        }
        Status::Complete
    }
}

/// Returns the error code and message of a response row.
pub(super) fn error_of<T>(outcome: &Result<T, Rejection>) -> (ErrorCode, Option<&str>) {
    match outcome {
        Ok(_) => (ErrorCode::NONE, None),
        Err(rejection) => (rejection.code, Some(&rejection.message)),
    }
}

/// Returns the outcome of a request with a single proposal.
pub(super) fn single_outcome(mut failures: Failures) -> Result<(), Rejection> {
    match failures.pop() {
        Some((_, rejection)) => Err(rejection),
        None => Ok(()),
    }
}
