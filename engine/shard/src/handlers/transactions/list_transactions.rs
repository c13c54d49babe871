//! ListTransactions handler (KIP-664, KIP-994, KIP-1152): gathers the matching transactional ids from all shards.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits::{LIGHT_MATCH_STEPS_MAX, LIGHT_PATTERN_COST_MAX, MATCH_STEPS_MAX};
use corelog_base::pattern::Pattern;
use corelog_coordinator::transaction::state;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_transactions::{ListTransactionsRequest, ListTransactionsResponse, TransactionState};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::gather::Collector;
use crate::handlers::offload::offload;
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
    let now_ms = cx.now.wall_ms;
    let found = services.transactions.list(&mut cx.for_coordinator()).map(|all| {
        let matching = all.filter(|(id, it)| {
            (states.is_empty() || states.contains(it.status.name()))
                && (producer_ids.is_empty() || producer_ids.contains(&it.producer.id))
                && (request.duration_filter < 0 || now_ms.saturating_sub(it.start_ms) > request.duration_filter)
                && request_cx.is_allowed(cx, AclOperation::Describe, Resource::TransactionalId(id))
        });
        let listed = matching.map(|(id, it)| ListedTransaction {
            id: Arc::clone(id),
            producer_id: it.producer.id,
            status: it.status,
        });
        listed.collect()
    });

    let is_known =
        |name: &str| TRANSIENT_STATES.contains(&name) || state::Status::ALL.iter().any(|(_, it)| *it == name);
    let unknown_states: Vec<_> = states.into_iter().filter(|name| !is_known(name)).map(String::from).collect();

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2;
    let listings = PerShard::new(cx, request_cx.is_subrequest, found);
    let pattern = String::from(request.transactional_id_pattern.unwrap_or_default());
    Ok(listings.respond_when_done(cx, weight, move |cx, listings| {
        let found = join_lists(listings);
        if pattern.is_empty() {
            return respond(to, &unknown_states, &found);
        }

        let is_light =
            Pattern::is_light(&pattern) && id_bytes(&found) * LIGHT_PATTERN_COST_MAX <= LIGHT_MATCH_STEPS_MAX;
        let weight = weight + found.as_deref().map_or(0, size_of_val);
        let work = move || respond(to, &unknown_states, &retain_matching(found, &pattern));
        if is_light { work() } else { offload(cx, weight, work) }
    }))
}

fn id_bytes(found: &Listing) -> usize {
    found.iter().flatten().map(|it| it.id.len()).sum()
}

fn retain_matching(found: Listing, pattern: &str) -> Listing {
    let pattern = Pattern::for_text(pattern).map_err(|_| ErrorCode::INVALID_REGULAR_EXPRESSION)?;
    if pattern.terms() * id_bytes(&found) > MATCH_STEPS_MAX {
        return Err(ErrorCode::INVALID_REGULAR_EXPRESSION);
    }

    let mut found = found?;
    found.retain(|it| pattern.matches(&it.id));
    Ok(found)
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

    #[test]
    fn large_pattern_is_compiled_once_on_the_worker() {
        let mut host = TestBroker::with_shards(2, |_| {});
        let id = host.open(1);
        host.send(
            id,
            2,
            &ListTransactionsRequest { transactional_id_pattern: Some("(?i)a{1000}b"), ..Default::default() },
        );
        host.finish_jobs();
        let reply = host.reply(id);
        let response: ListTransactionsResponse<'_> = decode(ApiKey::ListTransactions, 2, &reply);
        assert_eq!((response.error_code, host.jobs_run), (ErrorCode::NONE, 1));
    }

    #[test]
    fn matching_is_limited_in_steps() {
        let id: Arc<str> = "x".repeat(30_000).into();
        let listed = |_| ListedTransaction { id: Arc::clone(&id), producer_id: 0, status: state::Status::ALL[0].0 };
        let matches =
            |count, pattern| retain_matching(Ok((0..count).map(listed).collect()), pattern).map(|it| it.len());
        assert_eq!((matches(1, "x*"), matches(30, "a{1000}")), (Ok(1), Ok(0)));
        assert_eq!(matches(40, "a{1000}"), Err(ErrorCode::INVALID_REGULAR_EXPRESSION));
    }
}
