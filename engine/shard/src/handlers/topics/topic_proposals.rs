//! The metadata proposals of a request that creates topics or partitions: one for each valid topic.

use corelog_base::types::Instant;
use corelog_metadata::MetadataRecord;
use corelog_metadata::controller::Rejection;

use crate::context::Context;
use crate::handlers::proposals::{Failures, Proposals};
use crate::handlers::topics::mutation_quota::MutationQuota;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, RequestContext};

/// The differences between the APIs.
pub(super) struct CreationApi {
    /// The first version that supports `THROTTLING_QUOTA_EXCEEDED`.
    pub(super) first_with_throttling: i16,
    /// The error message for a proposal that is pending at the deadline.
    pub(super) timeout_message: &'static str,
}

/// Proposes the topics of one request, within its client's mutation quota.
pub(super) struct TopicProposals {
    proposals: Proposals,
    quota: MutationQuota,
    permit: WritePermit,
    validate_only: bool,
    /// About the number of bytes that the request holds while it waits.
    weight: usize,
}

impl TopicProposals {
    pub(super) fn new(
        api: &CreationApi,
        request_cx: &RequestContext<'_>,
        deadline: Instant,
        validate_only: bool,
    ) -> Self {
        Self {
            proposals: Proposals::default().with_timeout(Some(deadline), api.timeout_message),
            quota: MutationQuota::new(&request_cx.to, api.first_with_throttling),
            permit: request_cx.attempt.permit,
            validate_only,
            weight: request_cx.body.remaining() * 2,
        }
    }

    /// Fails if the request timed out in the queue. Its validation may then have used outdated metadata.
    pub(super) fn check_permit(&self) -> Result<(), Rejection> {
        match self.permit {
            WritePermit::TimedOut => Err(permit_timed_out()),
            WritePermit::Granted | WritePermit::Deferred => Ok(()),
        }
    }

    /// Proposes `records`, which add `partitions`, unless the request only validates. A later failure is reported with
    /// `entry`.
    pub(super) fn propose(
        &mut self,
        cx: &mut Context<'_>,
        entry: usize,
        records: &[MetadataRecord],
        partitions: usize,
    ) -> Result<(), Rejection> {
        if self.validate_only {
            return Ok(());
        }

        if partitions > 0 {
            self.quota.charge(cx, partitions)?;
        }
        self.proposals.insert(cx.metadata.propose(records)?, entry);
        Ok(())
    }

    /// Calls `respond` when no proposal is pending, which may be now.
    pub(super) fn respond_when_done(
        self,
        cx: &Context<'_>,
        respond: impl FnOnce(&Context<'_>, Failures, &MutationQuota) -> HandlerResult + Send + 'static,
    ) -> HandlerResult {
        let quota = self.quota;
        self.proposals.respond_when_done(cx, self.weight, move |cx, failures| respond(cx, failures, &quota))
    }
}
