//! ListTransactions handler (KIP-664, KIP-994, KIP-1152).
//!
//! Transactions are unsupported, so the list is always empty. Filters are still validated.

use alloc::vec::Vec;

use corelog_wire::api::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::pattern::Pattern;

/// Kafka's states of a transactional id.
const STATES: [&str; 8] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Empty",
    "Dead",
    "PrepareEpochFence",
];

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ListTransactionsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.state_filters.len() + request.producer_id_filters.len())?;
    let pattern = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    if pattern.is_some_and(|pattern| Pattern::new(pattern).is_err()) {
        let error_code = ErrorCode::INVALID_REGULAR_EXPRESSION;
        return Ok(request_cx.to.respond(&ListTransactionsResponse { error_code, ..Default::default() }));
    }
    let mut unknown: Vec<&str> = request.state_filters.iter().filter(|state| !STATES.contains(state)).collect();
    unknown.sort_unstable();
    unknown.dedup();
    Ok(request_cx
        .to
        .respond(&ListTransactionsResponse { unknown_state_filters: (&unknown).into(), ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn every_version_lists_nothing() {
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
