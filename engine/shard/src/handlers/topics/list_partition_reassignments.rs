//! ListPartitionReassignments handler (KIP-455). As in Kafka, unknown partitions are not an error.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use corelog_metadata::PartitionAssignment;
use corelog_wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment,
};

use super::metadata::{NodeIds, node_ids};
use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

deny_with!(ListPartitionReassignmentsResponse, error_message);

/// The replicas of a partition that is being reassigned.
struct Reassignment {
    replicas: NodeIds,
    adding: NodeIds,
    removing: NodeIds,
}

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    // No entry limit, because tools list every partition. Memory use is bounded by the ongoing reassignments.
    let request: ListPartitionReassignmentsRequest<'_> = request_cx.decode()?;
    let mut ongoing: BTreeMap<&str, BTreeMap<i32, Reassignment>> = BTreeMap::new();
    for topic in cx.metadata.image().topics() {
        for partition in topic.partitions().iter().filter(|partition| partition.is_reassigning()) {
            let PartitionAssignment { index, replicas, adding, removing, .. } = partition;
            let reassignment =
                Reassignment { replicas: node_ids(replicas), adding: node_ids(adding), removing: node_ids(removing) };
            ongoing.entry(topic.name()).or_default().insert(index.0, reassignment);
        }
    }

    if let Some(topics) = request.topics {
        let mut requested = BTreeSet::new();
        for topic in topics {
            let Some(partitions) = ongoing.get(topic.name) else { continue };
            let indexes = topic.partition_indexes.iter().filter(|index| partitions.contains_key(index));
            requested.extend(indexes.map(|index| (topic.name, index)));
        }

        ongoing.retain(|name, partitions| {
            partitions.retain(|index, _| requested.contains(&(*name, *index)));
            !partitions.is_empty()
        });
    }

    let rows: Vec<Vec<_>> = ongoing.values().map(|partitions| partitions.iter().map(row).collect()).collect();
    let topics: Vec<_> = ongoing
        .keys()
        .zip(&rows)
        .map(|(name, rows)| OngoingTopicReassignment { name, partitions: rows.into() })
        .collect();
    Ok(request_cx.to.respond(&ListPartitionReassignmentsResponse {
        error_message: None,
        topics: (&topics).into(),
        ..Default::default()
    }))
}

fn row<'a>((index, reassignment): (&i32, &'a Reassignment)) -> OngoingPartitionReassignment<'a> {
    let Reassignment { replicas, adding, removing } = reassignment;
    OngoingPartitionReassignment {
        partition_index: *index,
        replicas: replicas.as_slice().into(),
        adding_replicas: adding.as_slice().into(),
        removing_replicas: removing.as_slice().into(),
    }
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
