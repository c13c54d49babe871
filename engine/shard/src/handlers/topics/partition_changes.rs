//! Proposals and per-partition results common to ElectLeaders and AlterPartitionReassignments.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::types::Instant;
use corelog_metadata::MetadataRecord;
use corelog_metadata::controller::Rejection;
use corelog_metadata::limits::PARTITION_CHANGES_PER_ENTRY_MAX;

use crate::context::Context;
use crate::handlers::proposals::Proposals;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, RequestContext};

const TIMEOUT_MESSAGE: &str = "request timed out; the change may still be applied";

/// Topic names with the index and result of each partition, in request order.
pub(super) type Outcomes<T = ()> = Vec<(String, Vec<(i32, Result<T, Rejection>)>)>;

/// The place of a partition in [`Outcomes`].
struct Position {
    topic: usize,
    row: usize,
}

/// Proposes the changes in `validated`, in batches that `to_records` turns into log entries, and passes the results to
/// `respond`. A partition with `Ok(None)` needs no change.
pub(super) fn propose<T>(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    deadline: Instant,
    validated: Outcomes<Option<T>>,
    to_records: impl Fn(Vec<T>) -> Vec<MetadataRecord>,
    respond: impl FnOnce(&Context<'_>, Outcomes) -> HandlerResult + Send + 'static,
) -> HandlerResult {
    // Separate the changes from the rows of the response.
    let mut outcomes = Outcomes::new();
    let mut changes = Vec::new();
    let mut weight = 0;
    for (topic, (name, partitions)) in validated.into_iter().enumerate() {
        weight += name.len() + partitions.len() * size_of::<(i32, Rejection)>();
        let mut rows = Vec::with_capacity(partitions.len());
        for (row, (index, outcome)) in partitions.into_iter().enumerate() {
            match outcome {
                Ok(Some(change)) => {
                    changes.push((Position { topic, row }, change));
                    rows.push((index, Ok(())));
                }
                Ok(None) => rows.push((index, Ok(()))),
                Err(rejection) => rows.push((index, Err(rejection))),
            }
        }
        outcomes.push((name, rows));
    }

    let mut proposals = Proposals::default().with_timeout(Some(deadline), TIMEOUT_MESSAGE);
    let mut batches = Vec::new();
    let mut changes = changes.into_iter();
    while changes.len() > 0 {
        let (positions, batch): (Vec<_>, Vec<_>) = changes.by_ref().take(PARTITION_CHANGES_PER_ENTRY_MAX).unzip();
        let proposal = match request_cx.attempt.permit {
            WritePermit::Granted => cx.metadata.propose(&to_records(batch)).map_err(Rejection::from),
            WritePermit::Deferred | WritePermit::TimedOut => Err(permit_timed_out()),
        };

        match proposal {
            Ok(proposal) => {
                proposals.insert(proposal, batches.len());
                batches.push(positions);
            }
            Err(rejection) => fail(&mut outcomes, &positions, &rejection),
        }
    }

    proposals.respond_when_done(cx, weight, move |cx, failures| {
        for (batch, rejection) in failures {
            fail(&mut outcomes, &batches[batch], &rejection);
        }
        respond(cx, outcomes)
    })
}

fn fail(outcomes: &mut Outcomes, positions: &[Position], rejection: &Rejection) {
    for position in positions {
        let (_, rows) = &mut outcomes[position.topic];
        let (_, outcome) = &mut rows[position.row];
        *outcome = Err(rejection.clone());
    }
}
