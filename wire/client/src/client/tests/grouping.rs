//! Consumer group membership: joining, rebalancing, committing, leaving and coordinator failures.

use std::sync::Arc;

use corelog_wire::api::fetch::FetchRequest;
use corelog_wire::api::find_coordinator::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use corelog_wire::api::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use corelog_wire::api::list_offsets::ListOffsetsRequest;
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use corelog_wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use corelog_wire::error_code::ErrorCode;

use super::*;
use crate::group_member::assignor::Assignor;
use crate::group_member::subscription::{Partitions, Subscription, decode_assignment, encode_assignment};
use crate::group_member::{GroupConfig, GroupError, GroupEvent};

mod coordinator;

use coordinator::*;

#[test]
fn first_member_leads_and_gets_all_partitions() {
    let mut mock = MockCluster::joining(2, |_| {});
    mock.discover_coordinator(2);
    let (sent, member_id, subscription) = mock.join();
    assert_eq!(mock.broker_of(&sent), 2);
    assert_eq!((member_id.as_str(), subscription.topics.len(), subscription.owned.len()), ("", 1, 0));
    let required = JoinGroupResponse {
        error_code: ErrorCode::MEMBER_ID_REQUIRED,
        member_id: "me",
        protocol_name: Some(""),
        ..Default::default()
    };
    mock.respond_join(&sent, &required);
    let (sent, member_id, subscription) = mock.join();
    assert_eq!(member_id, "me");
    let metadata = subscription.encode();
    let members = [JoinGroupResponseMember { member_id: "me", group_instance_id: None, metadata: &metadata }];
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_type: Some("consumer"),
        protocol_name: Some("range"),
        leader: "me",
        member_id: "me",
        members: (&members).into(),
        ..Default::default()
    };
    mock.respond_join(&sent, &response);
    let sent = mock.next(ApiKey::SyncGroup);
    let request: SyncGroupRequest<'_> = sent.decode();
    assert_eq!((request.generation_id, request.protocol_name), (1, Some("range")));
    let entry = request.assignments.first().unwrap();
    assert_eq!((entry.member_id, decode_assignment(entry.assignment)), ("me", Ok(set(&[0, 1]))));
    let assignment = entry.assignment.to_vec();
    mock.respond_sync(&sent, &assignment);
    assert_eq!(mock.events(), [GroupEvent::Assigned(topic_partitions(&[0, 1]))]);
    assert!(!mock.client.is_group_stable(), "start offsets are still unknown");
    mock.respond_offsets(&[(0, 42), (1, -1)]);
    assert!(mock.client.is_group_stable());
    assert_eq!(mock.client.position(TOPIC, 0), Some(42));
    let apis: Vec<_> = mock.sent.iter().map(|sent| sent.api).collect();
    assert_eq!(apis, [ApiKey::ListOffsets, ApiKey::Fetch]);
}

#[test]
fn coordinator_has_dedicated_connection() {
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(3);
    let (sent, ..) = mock.join();
    mock.client.assign(TOPIC, 0, Position::Offset(0));
    mock.run();
    let fetch = mock.next(ApiKey::Fetch);
    assert_ne!(fetch.connection, sent.connection);
}

#[test]
fn leader_assigns_and_rejoins_on_metadata_change() {
    let mut mock = MockCluster::joining(3, |_| {});
    mock.discover_coordinator(1);
    let (sent, _, subscription) = mock.join();
    let metadata = subscription.encode();
    let member = |member_id| JoinGroupResponseMember { member_id, group_instance_id: None, metadata: &metadata };
    let malformed = JoinGroupResponseMember { member_id: "odd", group_instance_id: None, metadata: &[255, 255, 1] };
    let members = [member("me"), member("you"), malformed];
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "me",
        member_id: "me",
        members: (&members).into(),
        ..Default::default()
    };
    mock.respond_join(&sent, &response);
    let sent = mock.next(ApiKey::SyncGroup);
    let request: SyncGroupRequest<'_> = sent.decode();
    let entries: Vec<_> = request
        .assignments
        .iter()
        .map(|entry| (entry.member_id.to_owned(), decode_assignment(entry.assignment).unwrap()))
        .collect();
    let expected = [("me", &[0, 1][..]), ("you", &[2]), ("odd", &[])];
    assert!(entries.into_iter().eq(expected.map(|(id, partitions)| (id.to_owned(), set(partitions)))));
    mock.respond_sync(&sent, &encode_assignment(&set(&[0, 1])));
    mock.respond_offsets(&[(0, 0), (1, 0)]);
    mock.leaders = vec![3; 5];
    mock.client.refresh_metadata();
    mock.advance(SECOND);
    mock.discard_reads();
    let (_, _, subscription) = mock.join();
    assert_eq!(subscription.owned.len(), 0, "an eager member revokes all partitions");
    assert_eq!(mock.events()[1..], [GroupEvent::Revoked(topic_partitions(&[0, 1]))]);
}

/// Returns a member that has fetched an offset of a later leader epoch than its metadata has.
fn member_with_stale_leader() -> MockCluster {
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    mock.join_as_follower(&sent, 5, "range", &[0]);

    mock.committed_leader_epoch = mock.leader_epoch + 1;
    mock.respond_offsets(&[(0, 10)]);
    assert!(mock.sent.is_empty(), "a deposed leader would answer OFFSET_OUT_OF_RANGE");
    mock
}

#[test]
fn committed_offset_waits_for_its_leader_epoch() {
    let mut mock = member_with_stale_leader();
    mock.leaders = vec![2];
    mock.leader_epoch += 1;

    // The first retry refreshes the metadata again, and the second finds the new leader.
    for _ in 0..2 {
        mock.advance(SECOND);
        mock.respond_offsets(&[(0, 10)]);
    }

    let fetch = mock.next(ApiKey::Fetch);
    assert_eq!((mock.broker_of(&fetch), mock.client.position(TOPIC, 0)), (2, Some(10)));
}

#[test]
fn leader_epoch_that_never_appears_is_ignored() {
    let mut mock = member_with_stale_leader();
    mock.advance(11 * SECOND);
    mock.respond_offsets(&[(0, 10)]);
    assert_eq!(mock.client.position(TOPIC, 0), Some(10));
}

#[test]
fn commits_only_processed_offsets() {
    let mut mock = MockCluster::member(&[0, 1], |_| {});
    (0..3).for_each(|_| mock.heartbeat(ErrorCode::NONE));
    assert!(mock.sent.is_empty(), "nothing was processed");
    assert!(mock.client.mark_consumed(TOPIC, 1, 17, 3));
    assert!(!mock.client.mark_consumed(TOPIC, 2, 17, 3), "not assigned");
    mock.advance(Duration::from_millis(2500));
    mock.discard_reads();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(1, 17)]);
    let request: OffsetCommitRequest<'_> = sent.decode();
    assert_eq!(request.generation_id_or_member_epoch, 5);
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().committed_leader_epoch, 3);
    mock.client.mark_consumed(TOPIC, 1, 18, 3);
    assert!(!mock.client.is_group_committed());
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert!(!mock.client.is_group_committed(), "more was processed meanwhile");
    mock.client.commit_group();
    mock.run();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(1, 18)]);
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert!(mock.client.is_group_committed());
}

#[test]
fn eager_member_commits_and_revokes_before_rejoin() {
    let mut mock = MockCluster::member(&[0, 1], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(Duration::from_millis(200));
    mock.discard_reads();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(0, 12)]);
    assert!(mock.sent.is_empty() && mock.events().is_empty(), "revocation waits for the commit");
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert_eq!(mock.events(), [GroupEvent::Revoked(topic_partitions(&[0, 1]))]);
    let (sent, member_id, subscription) = mock.join();
    assert_eq!((member_id.as_str(), subscription.owned.len()), ("me", 0));
    assert_eq!(mock.client.position(TOPIC, 0), None);
    mock.join_as_follower(&sent, 6, "range", &[1]);
    mock.respond_offsets(&[(1, 10)]);
    assert_eq!(mock.events(), [GroupEvent::Assigned(topic_partitions(&[1]))]);
    assert_eq!(mock.client.position(TOPIC, 1), Some(10));
}

#[test]
fn stalled_commit_delays_rejoin_briefly() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(4 * SECOND);
    mock.discard_reads();
    let _ = mock.commit();
    assert!(mock.sent.is_empty());
    mock.advance(2 * SECOND);
    mock.join();
    assert_eq!(mock.events(), [GroupEvent::Revoked(topic_partitions(&[0]))]);
}

#[test]
fn cooperative_member_revokes_only_moved_partitions() {
    let cooperative = |config: &mut GroupConfig| config.assignors = vec![Assignor::CooperativeSticky];
    let mut mock = MockCluster::member(&[0, 1, 2], cooperative);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(Duration::from_millis(200));
    mock.discard_reads();
    let (sent, member_id, subscription) = mock.join();
    assert_eq!((member_id.as_str(), subscription.owned, subscription.generation), ("me", set(&[0, 1, 2]), Some(5)));
    assert_eq!((mock.owned(), mock.client.position(TOPIC, 2)), (vec![0, 1, 2], Some(10)));
    mock.client.mark_consumed(TOPIC, 2, 15, -1);
    mock.join_as_follower(&sent, 6, "cooperative-sticky", &[0, 1, 3]);
    assert_eq!(mock.events(), [GroupEvent::Assigned(topic_partitions(&[3]))]);
    // Fetch the new partition's offset, commit the revoked one, then rejoin.
    let lookup = mock.sent.iter().position(|sent| sent.api == ApiKey::OffsetFetch).unwrap();
    let lookup = mock.sent.remove(lookup).unwrap();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(2, 15)]);
    mock.sent.push_back(lookup);
    mock.respond_offsets(&[(3, 7)]);
    mock.discard_reads();
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert_eq!(mock.events(), [GroupEvent::Revoked(topic_partitions(&[2]))]);
    assert_eq!(mock.client.position(TOPIC, 2), None);
    mock.discard_reads();
    let (sent, _, subscription) = mock.join();
    assert_eq!((subscription.owned, subscription.generation), (set(&[0, 1, 3]), Some(6)));
    mock.join_as_follower(&sent, 7, "cooperative-sticky", &[0, 1, 3]);
    assert_eq!(mock.events(), [GroupEvent::Assigned(Vec::new())]);
    assert!(mock.client.is_group_stable() && mock.sent.iter().all(|sent| sent.api == ApiKey::Fetch));
}

#[test]
fn cooperative_member_rejoins_after_one_commit() {
    let cooperative = |config: &mut GroupConfig| config.assignors = vec![Assignor::CooperativeSticky];
    let mut mock = MockCluster::member(&[0, 1], cooperative);
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(Duration::from_millis(200));
    mock.discard_reads();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(0, 12)]);
    mock.client.mark_consumed(TOPIC, 0, 13, -1);
    mock.respond_commit(&sent, ErrorCode::NONE);
    mock.discard_reads();
    mock.join();
}

#[test]
fn any_eager_assignor_disables_cooperation() {
    let mut mock =
        MockCluster::member(&[0], |config| config.assignors = vec![Assignor::CooperativeSticky, Assignor::Range]);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(SECOND);
    assert_eq!(mock.join().2.owned.len(), 0);
}

#[test]
fn retries_coordinator_lookup() {
    let mut mock = MockCluster::joining(1, |_| {});
    for error in [ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS] {
        mock.respond_coordinator(error, -1);
        assert!(mock.sent.is_empty(), "should back off");
        mock.advance(Duration::from_millis(150));
    }
    mock.discover_coordinator(3);
    let (sent, ..) = mock.join();
    assert_eq!(mock.broker_of(&sent), 3);
    mock.reject_join(&sent, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    assert!(mock.sent.is_empty());
    mock.advance(Duration::from_millis(150));
    let (sent, ..) = mock.join();
    mock.reject_join(&sent, ErrorCode::NOT_COORDINATOR);
    mock.advance(Duration::from_millis(150));
    mock.discover_coordinator(2);
    let (sent, ..) = mock.join();
    assert_eq!(mock.broker_of(&sent), 2);
}

#[test]
fn follows_coordinator_change() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.heartbeat(ErrorCode::NOT_COORDINATOR);
    mock.advance(Duration::from_millis(150));
    mock.discard_reads();
    mock.discover_coordinator(2);
    mock.advance(3 * SECOND);
    mock.discard_reads();
    assert!(mock.events().is_empty(), "the generation should not change");
    let mut apis: Vec<_> = mock.sent.iter().map(|sent| (sent.api, mock.broker_of(sent))).collect();
    apis.sort_unstable();
    assert_eq!(apis, [(ApiKey::OffsetCommit, 2), (ApiKey::Heartbeat, 2)]);
}

#[test]
fn keeps_member_id_after_disconnect() {
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(2);
    let (sent, ..) = mock.join();
    let required = JoinGroupResponse {
        error_code: ErrorCode::MEMBER_ID_REQUIRED,
        member_id: "me",
        protocol_name: Some(""),
        ..Default::default()
    };
    mock.respond_join(&sent, &required);
    let (sent, ..) = mock.join();
    mock.break_connection(sent.connection);
    mock.advance(SECOND);
    mock.discover_coordinator(2);
    mock.advance(SECOND);
    let (sent, member_id, _) = mock.join();
    assert_eq!(member_id, "me", "the member id is kept");
    // Disconnect during SyncGroup.
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    mock.respond_join(&sent, &response);
    let sent = mock.next(ApiKey::SyncGroup);
    mock.break_connection(sent.connection);
    mock.advance(SECOND);
    mock.discover_coordinator(2);
    mock.advance(SECOND);
    assert_eq!(mock.join().1, "me");
}

#[test]
fn evicted_member_loses_partitions_and_rejoins() {
    for (error, id) in [(ErrorCode::UNKNOWN_MEMBER_ID, ""), (ErrorCode::ILLEGAL_GENERATION, "me")] {
        let mut mock = MockCluster::member(&[0, 1], |config| config.assignors = vec![Assignor::CooperativeSticky]);
        mock.client.mark_consumed(TOPIC, 0, 12, -1);
        mock.heartbeat(error);
        assert_eq!(mock.events(), [GroupEvent::Lost(topic_partitions(&[0, 1]))]);
        mock.advance(Duration::from_millis(150));
        let (_, member_id, subscription) = mock.join();
        assert_eq!((member_id.as_str(), subscription.owned.len(), subscription.generation), (id, 0, None));
        assert_eq!((mock.client.position(TOPIC, 0), mock.client.is_group_committed()), (None, true));
    }
}

#[test]
fn commit_after_eviction_reports_lost_partitions() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.commit_group();
    mock.run();
    let (sent, _) = mock.commit();
    mock.respond_commit(&sent, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(mock.events(), [GroupEvent::Lost(topic_partitions(&[0]))]);
}

#[test]
fn rejected_commit_is_not_fatal() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.commit_group();
    mock.run();
    let (sent, _) = mock.commit();
    mock.respond_commit(&sent, ErrorCode::OFFSET_METADATA_TOO_LARGE);
    let rejected = GroupError::Rejected(ApiKey::OffsetCommit, ErrorCode::OFFSET_METADATA_TOO_LARGE);
    assert_eq!(mock.events(), [GroupEvent::CommitFailed(rejected)]);
    assert!(mock.client.is_group_stable());
}

#[test]
fn fenced_static_member_fails() {
    let mut mock = MockCluster::member(&[0], |config| config.instance_id = Some("one".to_owned()));
    mock.heartbeat(ErrorCode::FENCED_INSTANCE_ID);
    let error = GroupError::Rejected(ApiKey::Heartbeat, ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(mock.events(), [GroupEvent::Lost(topic_partitions(&[0])), GroupEvent::Failed(error)]);
    assert!(mock.client.is_out_of_group());
    mock.advance(60 * SECOND);
    assert!(mock.sent.is_empty(), "no further requests");
}

#[test]
fn static_member_does_not_send_leave_group() {
    let mut mock = MockCluster::joining(1, |config| config.instance_id = Some("one".to_owned()));
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    assert_eq!(sent.decode::<JoinGroupRequest<'_>>().group_instance_id, Some("one"));
    mock.join_as_follower(&sent, 5, "range", &[0]);
    mock.respond_offsets(&[(0, 10)]);
    mock.events();
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.discard_reads();
    mock.run();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(0, 12)]);
    assert_eq!(sent.decode::<OffsetCommitRequest<'_>>().group_instance_id, Some("one"));
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert_eq!(mock.events(), [GroupEvent::Left]);
    assert!(mock.sent.is_empty() && mock.client.is_out_of_group());
}

#[test]
fn commits_before_leave_group() {
    let mut mock = MockCluster::member(&[0, 1], |_| {});
    mock.client.mark_consumed(TOPIC, 1, 12, -1);
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.run();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(1, 12)]);
    assert!(mock.sent.is_empty());
    mock.respond_commit(&sent, ErrorCode::NONE);
    let sent = mock.next(ApiKey::LeaveGroup);
    mock.respond(&sent, &LeaveGroupResponse { error_code: ErrorCode::NOT_COORDINATOR, ..Default::default() });
    mock.advance(Duration::from_millis(150));
    mock.discover_coordinator(2);
    let sent = mock.next(ApiKey::LeaveGroup);
    let request: LeaveGroupRequest<'_> = sent.decode();
    assert_eq!((request.group_id, request.members.first().unwrap().member_id), (GROUP, "me"));
    mock.respond(&sent, &LeaveGroupResponse::default());
    mock.run();
    assert_eq!(mock.events(), [GroupEvent::Left]);
    assert!(mock.closed.contains(&sent.connection), "the coordinator connection is closed");
    mock.advance(20 * SECOND);
    assert!(mock.sent.is_empty());
}

#[test]
fn reports_rejected_final_commit() {
    for error in [
        ErrorCode::UNKNOWN_MEMBER_ID,
        ErrorCode::ILLEGAL_GENERATION,
        ErrorCode::REBALANCE_IN_PROGRESS,
        ErrorCode::FENCED_INSTANCE_ID,
    ] {
        let mut mock = MockCluster::member(&[0], |_| {});
        mock.client.mark_consumed(TOPIC, 0, 12, -1);
        mock.client.leave_group(mock.now, 5 * SECOND);
        mock.run();
        let (sent, _) = mock.commit();
        mock.respond_commit(&sent, error);
        mock.advance(6 * SECOND);
        let rejected = GroupError::Rejected(ApiKey::OffsetCommit, error);
        assert_eq!(mock.events(), [GroupEvent::CommitFailed(rejected), GroupEvent::Left]);
    }
}

#[test]
fn retries_final_commit_during_rebalance() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.run();
    for error in [ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::NONE] {
        let (sent, offsets) = mock.commit();
        assert_eq!(offsets, [(0, 12)]);
        mock.respond_commit(&sent, error);
        mock.advance(Duration::from_millis(200));
    }
    let sent = mock.next(ApiKey::LeaveGroup);
    mock.respond(&sent, &LeaveGroupResponse::default());
    mock.run();
    assert_eq!(mock.events(), [GroupEvent::Left]);
}

#[test]
fn revocation_waits_while_busy() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.set_busy(true);
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(SECOND);
    mock.discard_reads();
    assert!(mock.client.is_revoking() && mock.sent.is_empty());
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.set_busy(false);
    mock.run();
    let (sent, offsets) = mock.commit();
    assert_eq!(offsets, [(0, 12)]);
    mock.respond_commit(&sent, ErrorCode::NONE);
    assert_eq!(mock.events(), [GroupEvent::Revoked(topic_partitions(&[0]))]);
    assert!(!mock.client.is_revoking());
}

#[test]
fn leave_times_out() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.advance(4 * SECOND);
    assert!(!mock.client.is_out_of_group());
    mock.advance(2 * SECOND);
    assert_eq!(mock.events(), [GroupEvent::CommitFailed(GroupError::TimedOut), GroupEvent::Left]);
}

#[test]
fn leave_does_not_wait_for_pending_join() {
    let mut mock = MockCluster::member(&[0], |_| {});
    mock.heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    mock.advance(Duration::from_millis(200));
    let (join, ..) = mock.join();
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.run();
    let sent = mock.next(ApiKey::LeaveGroup);
    assert_ne!(sent.connection, join.connection, "LeaveGroup must not queue behind JoinGroup");
    assert!(mock.closed.contains(&join.connection));
    // Without a member id, no LeaveGroup is needed.
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(1);
    mock.join();
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.run();
    assert_eq!(mock.events(), [GroupEvent::Left]);
}

#[test]
fn no_commits_without_auto_commit() {
    let mut mock = MockCluster::member(&[0], |config| config.commit_interval = None);
    mock.client.mark_consumed(TOPIC, 0, 12, -1);
    mock.advance(20 * SECOND);
    mock.sent.retain(|sent| sent.api == ApiKey::OffsetCommit);
    assert!(mock.sent.is_empty());
    mock.client.leave_group(mock.now, 5 * SECOND);
    mock.run();
    mock.next(ApiKey::LeaveGroup);
}

#[test]
fn resets_out_of_range_offset() {
    use corelog_wire::api::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
    let mut mock = MockCluster::joining(1, |config| config.reset = Position::End);
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    mock.join_as_follower(&sent, 5, "range", &[0]);
    mock.respond_offsets(&[(0, 10)]);
    mock.events();
    let sent = mock.next(ApiKey::Fetch);
    let request: FetchRequest<'_> = sent.decode();
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().fetch_offset, 10);
    let data = [PartitionData { error_code: ErrorCode::OFFSET_OUT_OF_RANGE, ..Default::default() }];
    let topics = [FetchableTopicResponse { topic: TOPIC, topic_id: TOPIC_ID, partitions: (&data).into() }];
    mock.respond(&sent, &FetchResponse { responses: (&topics).into(), ..Default::default() });
    mock.run();
    assert!(mock.client.take_read().is_none());
    assert_eq!(mock.events(), [GroupEvent::OutOfRange(TOPIC.into(), 0, 10)]);
    mock.run();
    mock.next(ApiKey::ListOffsets);
}

#[test]
fn malformed_responses_are_fatal() {
    let valid = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    let joins = [
        JoinGroupResponse { generation_id: -1, ..valid },
        JoinGroupResponse { member_id: "", ..valid },
        JoinGroupResponse { protocol_name: Some("sticky"), ..valid },
        JoinGroupResponse { protocol_name: None, ..valid },
        JoinGroupResponse { protocol_type: Some("connect"), ..valid },
    ];
    for response in joins {
        let mut mock = MockCluster::joining(1, |_| {});
        mock.discover_coordinator(1);
        let (sent, ..) = mock.join();
        mock.respond_join(&sent, &response);
        let events = mock.events();
        assert!(matches!(events[..], [GroupEvent::Failed(GroupError::Malformed(_))]), "{response:?}: {events:?}");
    }
    for assignment in [vec![0], vec![0, 0, 127, 0, 0, 0], vec![255, 255, 0, 0, 0, 0]] {
        let mut mock = MockCluster::joining(1, |_| {});
        mock.discover_coordinator(1);
        let (sent, ..) = mock.join();
        mock.respond_join(&sent, &valid);
        let sent = mock.next(ApiKey::SyncGroup);
        mock.respond_sync(&sent, &assignment);
        let events = mock.events();
        assert!(matches!(events[..], [GroupEvent::Failed(GroupError::Malformed(_))]), "{assignment:?}: {events:?}");
    }
    // An invalid coordinator port, then a repeated MEMBER_ID_REQUIRED.
    let mut mock = MockCluster::joining(1, |_| {});
    let sent = mock.next(ApiKey::FindCoordinator);
    let invalid_port = [Coordinator { key: GROUP, node_id: 1, host: "b", port: 70_000, ..Default::default() }];
    mock.respond(&sent, &FindCoordinatorResponse { coordinators: (&invalid_port).into(), ..Default::default() });
    mock.run();
    assert!(matches!(mock.events()[..], [GroupEvent::Failed(GroupError::Malformed(_))]));
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(1);
    for _ in 0..2 {
        let (sent, ..) = mock.join();
        let error_code = ErrorCode::MEMBER_ID_REQUIRED;
        let response = JoinGroupResponse { error_code, member_id: "me", protocol_name: Some(""), ..Default::default() };
        mock.respond_join(&sent, &response);
    }
    assert!(mock.client.is_out_of_group());
}

#[test]
fn rejoins_if_assigned_unsubscribed_topic() {
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    mock.respond_join(&sent, &response);
    let sent = mock.next(ApiKey::SyncGroup);
    let other: Partitions = [(Arc::from("other"), 0)].into();
    mock.respond_sync(&sent, &encode_assignment(&other));
    assert!(mock.sent.is_empty() && mock.owned().is_empty(), "should back off");
    mock.advance(Duration::from_millis(150));
    assert_eq!(mock.join().2.generation, None);
}

#[test]
fn does_not_retry_fatal_errors() {
    for error in [
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        ErrorCode::GROUP_MAX_SIZE_REACHED,
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::INVALID_SESSION_TIMEOUT,
    ] {
        let mut mock = MockCluster::joining(1, |_| {});
        mock.discover_coordinator(1);
        let (sent, ..) = mock.join();
        mock.reject_join(&sent, error);
        assert_eq!(mock.events(), [GroupEvent::Failed(GroupError::Rejected(ApiKey::JoinGroup, error))]);
        mock.advance(60 * SECOND);
        assert!(mock.sent.is_empty());
    }
}

#[test]
fn retries_offset_fetch() {
    let mut mock = MockCluster::joining(2, |_| {});
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    mock.join_as_follower(&sent, 5, "range", &[0, 1]);
    let sent = mock.next(ApiKey::OffsetFetch);
    let error_code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    let groups = [OffsetFetchResponseGroup { group_id: GROUP, error_code, ..Default::default() }];
    mock.respond(&sent, &OffsetFetchResponse { groups: (&groups).into(), ..Default::default() });
    mock.advance(SECOND);
    mock.discard_reads();
    // One partition has a pending transactional commit, and the other is omitted.
    let sent = mock.next(ApiKey::OffsetFetch);
    assert!(sent.decode::<OffsetFetchRequest<'_>>().require_stable);
    let entries = [OffsetFetchResponsePartitions {
        partition_index: 1,
        error_code: ErrorCode::UNSTABLE_OFFSET_COMMIT,
        metadata: Some(""),
        ..Default::default()
    }];
    let topics =
        [OffsetFetchResponseTopics { topic_id: TOPIC_ID, partitions: (&entries).into(), ..Default::default() }];
    let groups = [OffsetFetchResponseGroup { group_id: GROUP, topics: (&topics).into(), ..Default::default() }];
    mock.respond(&sent, &OffsetFetchResponse { groups: (&groups).into(), ..Default::default() });
    mock.advance(SECOND);
    mock.respond_offsets(&[(0, 3), (1, 4)]);
    assert_eq!((mock.client.position(TOPIC, 0), mock.client.position(TOPIC, 1)), (Some(3), Some(4)));
}

#[test]
fn supports_all_api_versions() {
    for version_max in 0..=10 {
        let mut mock = MockCluster::new(|_| {});
        mock.leaders = vec![1];
        mock.versions.iter_mut().for_each(|api| {
            if !matches!(ApiKey::from_key(api.api_key), Some(ApiKey::Fetch | ApiKey::Metadata | ApiKey::ApiVersions)) {
                api.max_version = api.max_version.min(api.min_version.max(version_max));
            }
        });
        mock.client.join_group(GroupConfig::new(GROUP, vec![TOPIC.to_owned()]));
        mock.run();
        mock.discover_coordinator(1);
        let (sent, ..) = mock.join();
        assert_eq!(sent.version, version_max.min(9));
        mock.join_as_follower(&sent, 5, "range", &[0]);
        mock.respond_offsets(&[(0, 10)]);
        assert_eq!(mock.client.position(TOPIC, 0), Some(10), "version {version_max}");
        mock.client.mark_consumed(TOPIC, 0, 12, 1);
        mock.client.leave_group(mock.now, 5 * SECOND);
        mock.discard_reads();
        mock.run();
        let (sent, _) = mock.commit();
        mock.respond_commit(&sent, ErrorCode::NONE);
        let sent = mock.next(ApiKey::LeaveGroup);
        assert_eq!(sent.decode::<LeaveGroupRequest<'_>>().members.len(), usize::from(sent.version >= 3));
    }
}

#[test]
fn recreated_topic_resets_to_beginning_once_idle() {
    let mut mock = MockCluster::joining(1, |config| config.reset = Position::End);
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    mock.join_as_follower(&sent, 5, "range", &[0]);
    mock.respond_offsets(&[(0, 10)]);
    mock.events();
    let sent = mock.next(ApiKey::Fetch);
    mock.client.set_busy(true);
    mock.topic_id = TopicId([8; 16]);
    mock.break_connection(sent.connection);
    mock.advance(SECOND);
    assert!(mock.client.take_read().is_none() && mock.events().is_empty(), "the reset waits while busy");
    mock.client.set_busy(false);
    assert!(mock.client.take_read().is_none());
    assert_eq!(mock.events(), [GroupEvent::OutOfRange(TOPIC.into(), 0, 10)]);
    mock.run();
    let sent = mock.next(ApiKey::ListOffsets);
    let request: ListOffsetsRequest<'_> = sent.decode();
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().timestamp, -2, "not the end");
}

#[test]
fn position_zero_carries_over_to_recreated_topic() {
    let mut mock = MockCluster::joining(1, |_| {});
    mock.discover_coordinator(1);
    let (sent, ..) = mock.join();
    mock.join_as_follower(&sent, 5, "range", &[0]);
    mock.respond_offsets(&[(0, 0)]);
    let sent = mock.next(ApiKey::Fetch);
    mock.topic_id = TopicId([8; 16]);
    mock.break_connection(sent.connection);
    mock.advance(SECOND);
    mock.run();
    mock.next(ApiKey::Fetch);
    assert!(mock.client.mark_consumed(TOPIC, 0, 5, -1));
    mock.client.commit_group();
    mock.run();
    let (_, offsets) = mock.commit();
    assert_eq!(offsets, [(0, 5)]);
}

#[test]
fn stall_reason_names_coordinator() {
    let mut mock = MockCluster::ready(&[3], |config| config.bootstrap = vec![address(1), address(2)]);
    let mut config = GroupConfig::new(GROUP, vec![TOPIC.to_owned()]);
    config.assignors = vec![Assignor::Range];
    mock.client.join_group(config);
    mock.run();
    mock.discover_coordinator(2);
    let (join, ..) = mock.join();
    assert!(mock.client.is_waiting_for_members());
    assert_eq!(mock.client.read_stall_reason(), None);
    // The coordinator now refuses connections, so attempts back off.
    mock.break_connection(join.connection);
    assert!(!mock.client.is_waiting_for_members());
    let until = mock.now + 5 * SECOND;
    let mut attempts = 0;
    while mock.now < until {
        mock.poll();
        while let Some((id, tried)) = mock.connecting.pop_front() {
            assert_eq!(tried, address(2));
            attempts += 1;
            mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
        }
        while let Some(sent) = mock.sent.pop_front() {
            match sent.api {
                ApiKey::Metadata => mock.respond_metadata(&sent),
                _ => mock.send_coordinator_response(&sent, ErrorCode::NONE, 2),
            }
        }
        assert!(mock.client.read_stall_reason().unwrap().starts_with("cannot reach broker at b:9002: "));
        mock.now += Duration::from_millis(50);
    }
    assert!((4..=8).contains(&attempts), "{attempts}");
}
