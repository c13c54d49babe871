//! The share consumer.

use corelog_wire::api::find_coordinator::{Coordinator, FindCoordinatorResponse};
use corelog_wire::api::share_fetch::{PartitionData, ShareFetchResponse, ShareFetchableTopicResponse};
use corelog_wire::api::share_group_heartbeat::{Assignment, ShareGroupHeartbeatResponse, TopicPartitions};
use corelog_wire::error_code::ErrorCode;

use super::*;
use crate::share::{ShareConfig, ShareConsumer, ShareEvent};

/// Returns the consumer's next request. It must have no event to report.
fn next_request(mock: &mut MockCluster, consumer: &mut ShareConsumer, api: ApiKey) -> SentRequest {
    let event = consumer.take_event(mock.now, &mut mock.client);
    assert!(event.is_none(), "{event:?}");

    mock.advance(Duration::from_secs(1));
    consumer.send(mock.now, &mut mock.client);
    mock.run();
    mock.next(api)
}

/// Returns a consumer to which partition 0 is assigned.
fn join(mock: &mut MockCluster) -> ShareConsumer {
    let mut consumer = ShareConsumer::new(ShareConfig::new("g", TOPIC, 1));
    let sent = next_request(mock, &mut consumer, ApiKey::FindCoordinator);
    let coordinators = [Coordinator { key: "g", node_id: 3, host: "b", port: 9003, ..Default::default() }];
    mock.respond(&sent, &FindCoordinatorResponse { coordinators: (&coordinators).into(), ..Default::default() });

    let sent = next_request(mock, &mut consumer, ApiKey::ShareGroupHeartbeat);
    let topics = [TopicPartitions { topic_id: TOPIC_ID, partitions: (&[0]).into() }];
    let response = ShareGroupHeartbeatResponse {
        member_epoch: 1,
        heartbeat_interval_ms: 60_000,
        assignment: Some(Assignment { topic_partitions: (&topics).into() }),
        ..Default::default()
    };
    mock.respond(&sent, &response);
    consumer
}

fn fail_fetch(mock: &mut MockCluster, sent: &SentRequest, error_code: ErrorCode) {
    let partitions = [PartitionData { error_code, ..Default::default() }];
    let topics = [ShareFetchableTopicResponse { topic_id: TOPIC_ID, partitions: (&partitions).into() }];
    mock.respond(sent, &ShareFetchResponse { responses: (&topics).into(), ..Default::default() });
}

/// A deposed leader that has missed the initialization of a share partition responds with `UNKNOWN_SERVER_ERROR`.
#[test]
fn retries_a_fetch_from_a_leader_without_the_groups_state() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    let mut consumer = join(&mut mock);

    let sent = next_request(&mut mock, &mut consumer, ApiKey::ShareFetch);
    fail_fetch(&mut mock, &sent, ErrorCode::UNKNOWN_SERVER_ERROR);

    let retry = next_request(&mut mock, &mut consumer, ApiKey::ShareFetch);
    fail_fetch(&mut mock, &retry, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    assert!(matches!(consumer.take_event(mock.now, &mut mock.client), Some(ShareEvent::Failed(_))));
}
