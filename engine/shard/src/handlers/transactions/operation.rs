//! The common part of the requests that change one transactional id: routing, waiting and responding.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_coordinator::runtime::routing::LocateError;
use corelog_coordinator::transaction::state::{Operation, Producer};
use corelog_coordinator::transaction::{Requester, TransactionOutcome};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::add_offsets_to_txn::AddOffsetsToTxnResponse;
use corelog_wire::api::end_txn::EndTxnResponse;
use corelog_wire::api::init_producer_id::InitProducerIdResponse;
use corelog_wire::error_code::ErrorCode;

use super::partition_results;
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, Status, TransactionChanged, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, Services, deadline};
use crate::security::Resource;

/// Bounds the wait for log capacity. The coordinator has shorter timeouts for everything else.
const TIMEOUT_MS: i64 = 10_000;

/// The response to build from an outcome.
#[derive(Debug)]
pub(crate) enum Response {
    InitProducerId,
    /// With the requested topics and partitions.
    AddPartitionsToTxn(Vec<(String, Vec<i32>)>),
    AddOffsetsToTxn,
    EndTxn,
}

/// A request waiting for the transaction coordinator.
#[derive(Debug)]
pub(crate) struct DelayedTransactionOperation {
    to: ReplyTo,
    response: Response,
    outcome: TransactionOutcome,
}

/// Checks the permission that every change of a transactional id needs.
pub(super) fn authorize(cx: &Context<'_>, request_cx: &RequestContext<'_>, id: &str) -> Result<(), ErrorCode> {
    request_cx.authorize(cx, AclOperation::Write, Resource::TransactionalId(id))
}

/// Authorizes an operation and submits it to the coordinator of `id`, forwarding the request if that is another shard.
pub(crate) fn submit(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    id: &str,
    operation: Operation,
    response: Response,
) -> HandlerResult {
    let requester = Requester::Request(request_cx.request.id);
    let sender = &request_cx.session().principal;
    let access = authorize(cx, request_cx, id).map_err(LocateError::Rejected);
    let submitted = match access.and_then(|()| services.transactions.locate(&mut cx.for_coordinator(), id)) {
        Ok(index) => services.transactions.submit(&mut cx.for_coordinator(), index, id, operation, sender, requester),
        Err(LocateError::OtherShard(shard)) if !request_cx.is_subrequest => return HandlerResult::Forward(shard),
        Err(LocateError::OtherShard(_)) => Err(ErrorCode::NOT_COORDINATOR),
        Err(LocateError::Rejected(error)) => Err(error),
    };
    if let Err(error) = submitted {
        return response.build(&request_cx.to, Err(error));
    }

    let wait = Wait::new(request_cx.body.remaining() * 2).deadline(Some(deadline(cx.now.monotonic, TIMEOUT_MS)));
    wait.delay(DelayedTransactionOperation {
        to: request_cx.to,
        response,
        outcome: Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
    })
}

impl Response {
    pub(crate) fn build(&self, to: &ReplyTo, outcome: TransactionOutcome) -> HandlerResult {
        // Older versions do not know `PRODUCER_FENCED` (KIP-588).
        let first_with_producer_fenced = if matches!(self, Self::InitProducerId) { 4 } else { 2 };
        let error_code = match outcome {
            Ok(_) => ErrorCode::NONE,
            Err(ErrorCode::PRODUCER_FENCED) if to.version < first_with_producer_fenced => {
                ErrorCode::INVALID_PRODUCER_EPOCH
            }
            Err(error) => error,
        };

        let Producer { id: producer_id, epoch } = outcome.unwrap_or(Producer::NONE);
        let producer_epoch = epoch.0;
        let throttle_time_ms = 0;
        match self {
            Self::InitProducerId => {
                to.respond(&InitProducerIdResponse { throttle_time_ms, error_code, producer_id, producer_epoch })
            }
            Self::AddPartitionsToTxn(topics) => partition_results::respond(to, topics, |_, _| error_code),
            Self::AddOffsetsToTxn => to.respond(&AddOffsetsToTxnResponse { throttle_time_ms, error_code }),
            Self::EndTxn => to.respond(&EndTxnResponse { throttle_time_ms, error_code, producer_id, producer_epoch }),
        }
    }
}

impl DelayedOperation for DelayedTransactionOperation {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        self.response.build(&self.to, self.outcome)
    }
}

impl TryComplete<TransactionChanged> for DelayedTransactionOperation {
    fn try_complete(&mut self, _: &mut Env<'_>, TransactionChanged(outcome): TransactionChanged) -> Status {
        self.outcome = outcome;
        Status::Complete
    }
}

impl TryComplete<Expired> for DelayedTransactionOperation {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}
