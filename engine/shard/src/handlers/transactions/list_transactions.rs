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
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::{PerShard, join_lists};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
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

    let is_known =
        |name: &str| TRANSIENT_STATES.contains(&name) || state::Status::ALL.iter().any(|(_, it)| *it == name);
    let unknown_states: Vec<_> = states.into_iter().filter(|name| !is_known(name)).map(String::from).collect();

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2;
    let listings = PerShard::new(cx, request_cx.is_subrequest, found);
    Ok(listings.respond_when_done(cx, weight, move |_, listings| respond(to, &unknown_states, &join_lists(listings))))
}

fn respond(to: ReplyTo, unknown_states: &[String], found: &Listing) -> HandlerResult {
    let states: Vec<_> = found
        .iter()
        .flatten()
        .map(|ListedTransaction { id, producer_id, status }| TransactionState {
            transactional_id: id,
            producer_id: *producer_id,
            transaction_state: status.name(),
        })
        .collect();
    let unknown: Vec<&str> = unknown_states.iter().map(String::as_str).collect();
    to.respond(&ListTransactionsResponse {
        error_code: *found.as_ref().err().unwrap_or(&ErrorCode::NONE),
        unknown_state_filters: (&unknown).into(),
        transaction_states: (&states).into(),
        ..Default::default()
    })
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
