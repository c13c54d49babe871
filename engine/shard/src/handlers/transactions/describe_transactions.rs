//! DescribeTransactions handler (KIP-664): gathers committed states from the coordinating shards.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::types::Session;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_coordinator::transaction::state::Transaction;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::described::has_duplicates;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// A transactional id with its state.
pub(crate) type Description = (String, Result<Transaction, ErrorCode>);

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeTransactionsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.transactional_ids.len())?;

    let mut ids = ShardResults::new(request_cx.is_subrequest, request.transactional_ids.len());
    let mut room = services.described.room(cx, has_duplicates(request.transactional_ids));
    for id in request.transactional_ids {
        let access = request_cx.authorize(cx, AclOperation::Describe, Resource::TransactionalId(id));
        let found = access
            .map_err(LocateError::Rejected)
            .and_then(|()| services.transactions.locate(&mut cx.for_coordinator(), id));
        ids.push(room.admit(cx, request_cx.session(), found), |index| {
            let state = index.and_then(|index| {
                let state = services.transactions.describe(index, id).ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)?;
                // Sizing a transaction costs almost as much as describing it.
                if room.remaining > 0 {
                    room.remaining = room.remaining.saturating_sub(state.partitions.memory());
                }
                if room.remaining == 0 {
                    return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
                }
                Ok(state.clone())
            });
            (id.into(), state)
        });
    }

    let session = request_cx.session().clone();
    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2 + services.described.charge(room);
    Ok(ids.respond_when_done(cx, weight, move |cx, described| respond(cx, to, &session, &described)))
}

fn respond(cx: &Context<'_>, to: ReplyTo, session: &Session, described: &[Description]) -> HandlerResult {
    let mut topics = Vec::with_capacity(described.len());
    for (_, state) in described {
        let mut visible = Vec::new();
        for (topic, indexes) in state.iter().flat_map(|state| state.partitions.topics()) {
            if cx.is_allowed(session, AclOperation::Describe, Resource::Topic(topic)) {
                visible.push(TopicData { topic, partitions: indexes.into() });
            }
        }
        topics.push(visible);
    }

    let states: Vec<_> = described
        .iter()
        .zip(&topics)
        .map(|((id, state), topics)| match state {
            Ok(state) => TransactionState {
                error_code: ErrorCode::NONE,
                transactional_id: id,
                transaction_state: state.status.name(),
                transaction_timeout_ms: state.timeout_ms,
                transaction_start_time_ms: state.start_ms,
                producer_id: state.producer.id,
                producer_epoch: state.producer.epoch.0,
                topics: topics.into(),
            },
            Err(error) => TransactionState { error_code: *error, transactional_id: id, ..Default::default() },
        })
        .collect();
    to.respond(&DescribeTransactionsResponse { transaction_states: (&states).into(), ..Default::default() })
}
