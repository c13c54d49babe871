//! Proposals and per-partition results common to ElectLeaders and AlterPartitionReassignments.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::types::Instant;
use corelog_metadata::controller::Rejection;
use corelog_metadata::limits::PARTITION_CHANGES_PER_ENTRY_MAX;
use corelog_metadata::quorum::ProposalId;
use corelog_metadata::{MetadataImage, MetadataRecord};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, Services};

/// Topic names with the index and result of each partition, in request order.
pub(super) type Outcomes<T = ()> = Vec<(String, Vec<(i32, Result<T, Rejection>)>)>;

/// Encodes the response. The flag is the request's option, as passed to [`propose`].
type Respond = fn(&ReplyTo, &MetadataImage, bool, Outcomes) -> HandlerResult;

/// A request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedPartitionChanges {
    to: ReplyTo,
    respond: (Respond, bool),
    outcomes: Outcomes,
    /// The positions in `outcomes` that each proposal decides.
    waiting: BTreeMap<ProposalId, Vec<(usize, usize)>>,
}

/// Proposes the changes in `validated`, in batches that `to_records` turns into log entries, and waits for them.
pub(super) fn propose<T>(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    deadline: Instant,
    validated: Outcomes<Option<T>>,
    to_records: impl Fn(Vec<T>) -> Vec<MetadataRecord>,
    respond: (Respond, bool),
) -> HandlerResult {
    let mut pending =
        DelayedPartitionChanges { to: request_cx.to, respond, outcomes: Vec::new(), waiting: BTreeMap::new() };
    let mut changes = Vec::new();
    let mut weight = 0;
    for (topic, (name, partitions)) in validated.into_iter().enumerate() {
        weight += name.len() + partitions.len() * size_of::<(i32, Rejection)>();
        let rows = partitions.into_iter().enumerate().map(|(row, (index, outcome))| {
            (index, outcome.map(|change| changes.extend(change.map(|change| ((topic, row), change)))))
        });
        pending.outcomes.push((name, rows.collect()));
    }
    let mut changes = changes.into_iter();
    while changes.len() > 0 {
        let (positions, batch): (Vec<_>, Vec<_>) = changes.by_ref().take(PARTITION_CHANGES_PER_ENTRY_MAX).unzip();
        let proposal = match request_cx.attempt.permit {
            WritePermit::Granted => cx.metadata.propose(&to_records(batch)).map_err(Rejection::from),
            WritePermit::Deferred | WritePermit::TimedOut => Err(permit_timed_out()),
        };
        match proposal {
            Ok(proposal) => drop(pending.waiting.insert(proposal, positions)),
            Err(rejection) => pending.fail(&positions, &rejection),
        }
    }
    if pending.waiting.is_empty() {
        return pending.respond(cx);
    }
    Wait::new(weight).deadline(Some(deadline)).proposals(pending.waiting.keys().copied().collect()).delay(pending)
}

/// Returns the error code and message of a response row.
pub(crate) fn error_of<T>(outcome: &Result<T, Rejection>) -> (ErrorCode, Option<&str>) {
    outcome.as_ref().err().map_or((ErrorCode::NONE, None), |rejection| (rejection.code, Some(&rejection.message)))
}

impl DelayedPartitionChanges {
    fn fail(&mut self, positions: &[(usize, usize)], rejection: &Rejection) {
        for (topic, row) in positions {
            self.outcomes[*topic].1[*row].1 = Err(rejection.clone());
        }
    }

    fn respond(self, cx: &Context<'_>) -> HandlerResult {
        let (respond, option) = self.respond;
        respond(&self.to, cx.metadata.image(), option, self.outcomes)
    }
}

impl DelayedOperation for DelayedPartitionChanges {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.respond(cx)
    }
}

impl TryComplete<ProposalResult> for DelayedPartitionChanges {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(proposal, outcome): ProposalResult) -> Status {
        if let (Some(positions), Err(rejection)) = (self.waiting.remove(&proposal), outcome) {
            self.fail(&positions, &rejection);
        }
        Status::complete_if(self.waiting.is_empty())
    }
}

impl TryComplete<Expired> for DelayedPartitionChanges {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        let message = "request timed out; the change may still be applied".to_string();
        let positions: Vec<_> = core::mem::take(&mut self.waiting).into_values().flatten().collect();
        self.fail(&positions, &Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message });
        Status::Complete
    }
}
