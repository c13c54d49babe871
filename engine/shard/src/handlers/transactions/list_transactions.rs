//! ListTransactions handler (KIP-664, KIP-994, KIP-1152): gathers the matching transactional ids from all shards.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::pattern::Pattern;
use corelog_coordinator::transaction::state;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_transactions::{ListTransactionsRequest, ListTransactionsResponse, TransactionState};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Gathered, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse};
use crate::security::Resource;

/// Kafka's states that are never stored.
const TRANSIENT_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// The matching transactional ids, or the error of a shard.
pub(crate) type Listing = Result<Vec<ListedTransaction>, ErrorCode>;

#[derive(Debug)]
pub(crate) struct ListedTransaction {
    id: Arc<str>,
    producer_id: i64,
    status: state::Status,
}

/// A request waiting for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedListTransactions {
    to: ReplyTo,
    unknown_states: Vec<String>,
    pending_shards: usize,
    found: Listing,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ListTransactionsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.state_filters.len() + request.producer_id_filters.len())?;

    let states: BTreeSet<&str> = request.state_filters.iter().collect();
    let producer_ids: BTreeSet<i64> = request.producer_id_filters.iter().collect();
    let pattern =
        request.transactional_id_pattern.filter(|pattern| !pattern.is_empty()).map(Pattern::for_text).transpose();
    let now_ms = cx.now.wall_ms;
    let found = pattern.map_err(|_| ErrorCode::INVALID_REGULAR_EXPRESSION).and_then(|pattern| {
        let matching = services.transactions.list(&mut cx.for_coordinator())?.filter(|(id, it)| {
            (states.is_empty() || states.contains(it.status.name()))
                && (producer_ids.is_empty() || producer_ids.contains(&it.producer.id))
                && (request.duration_filter < 0 || now_ms.saturating_sub(it.start_ms) > request.duration_filter)
                && pattern.as_ref().is_none_or(|pattern| pattern.matches(id))
                && request_cx.is_allowed(cx, AclOperation::Describe, Resource::TransactionalId(id))
        });
        let listed = matching.map(|(id, it)| ListedTransaction {
            id: Arc::clone(id),
            producer_id: it.producer.id,
            status: it.status,
        });
        Ok(listed.collect())
    });
    if request_cx.is_subrequest {
        return Ok(HandlerResult::SubResponse(SubResponse::ListTransactions(found)));
    }

    let is_known =
        |name: &str| TRANSIENT_STATES.contains(&name) || state::Status::ALL.iter().any(|(_, it)| *it == name);
    let unknown_states = states.into_iter().filter(|name| !is_known(name)).map(String::from).collect();
    let shards: Vec<_> = cx.topology.others().collect();
    let operation = DelayedListTransactions { to: request_cx.to, unknown_states, pending_shards: shards.len(), found };
    Ok(if shards.is_empty() {
        operation.on_complete(services, cx)
    } else {
        Wait::new(request_cx.body.remaining() * 2).shards(shards).delay(operation)
    })
}

impl DelayedOperation for DelayedListTransactions {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let states: Vec<_> = self
            .found
            .iter()
            .flatten()
            .map(|ListedTransaction { id, producer_id, status }| TransactionState {
                transactional_id: id,
                producer_id: *producer_id,
                transaction_state: status.name(),
            })
            .collect();
        let unknown: Vec<&str> = self.unknown_states.iter().map(String::as_str).collect();
        self.to.respond(&ListTransactionsResponse {
            error_code: *self.found.as_ref().err().unwrap_or(&ErrorCode::NONE),
            unknown_state_filters: (&unknown).into(),
            transaction_states: (&states).into(),
            ..Default::default()
        })
    }
}

impl TryComplete<Gathered<Self>> for DelayedListTransactions {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(_, found): Gathered<Self>) -> Status {
        match (&mut self.found, found) {
            (Ok(listed), Ok(more)) => listed.extend(more),
            (found @ Ok(_), Err(error)) => *found = Err(error),
            (Err(_), _) => {}
        }
        self.pending_shards -= 1;
        Status::complete_if(self.pending_shards == 0)
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn every_version_validates_its_filters() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for version in 0..=2 {
            let request = ListTransactionsRequest {
                state_filters: (&["Ongoing", "Nonsense", "Nonsense"]).into(),
                producer_id_filters: (&[7]).into(),
                duration_filter: if version >= 1 { 1_000 } else { -1 },
                transactional_id_pattern: (version >= 2).then_some("a.*"),
            };
            let reply = host.round_trip(id, version, &request);
            let response: ListTransactionsResponse<'_> = decode(ApiKey::ListTransactions, version, &reply);
            assert_eq!((response.error_code, response.transaction_states.len()), (ErrorCode::NONE, 0));
            assert!(response.unknown_state_filters.iter().eq(["Nonsense"]));
        }
        let request = ListTransactionsRequest { transactional_id_pattern: Some("("), ..Default::default() };
        let reply = host.round_trip(id, 2, &request);
        let response: ListTransactionsResponse<'_> = decode(ApiKey::ListTransactions, 2, &reply);
        assert_eq!(response.error_code, ErrorCode::INVALID_REGULAR_EXPRESSION);
    }
}
