//! ListPartitionReassignments handler (KIP-455). The list is always empty on a single node. As in Kafka, unknown
//! partitions are not an error.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use corelog_wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    // No entry limit, because tools list every partition.
    request_cx.decode::<ListPartitionReassignmentsRequest<'_>>()?;
    Ok(request_cx.to.respond(&ListPartitionReassignmentsResponse { error_message: None, ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use corelog_wire::api::list_partition_reassignments::ListPartitionReassignmentsTopics;
    use corelog_wire::api_key::ApiKey;
    use corelog_wire::error_code::ErrorCode;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn lists_no_reassignments() {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[]);
        let id = host.open(1);
        let topics = [
            ListPartitionReassignmentsTopics { name: "t", partition_indexes: (&[0, 7]).into() },
            ListPartitionReassignmentsTopics { name: "x", partition_indexes: (&[0]).into() },
        ];
        for topics in [None, Some((&topics).into())] {
            let reply = host.round_trip(id, 0, &ListPartitionReassignmentsRequest { timeout_ms: 1_000, topics });
            let response: ListPartitionReassignmentsResponse<'_> =
                decode(ApiKey::ListPartitionReassignments, 0, &reply);
            assert_eq!((response.error_code, response.error_message), (ErrorCode::NONE, None));
            assert!(response.topics.is_empty());
        }
    }
}
