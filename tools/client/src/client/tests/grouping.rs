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
    let mut world = World::joining(2, |_| {});
    world.coordinate(2);
    let (sent, member_id, subscription) = world.join();
    assert_eq!(world.broker_of(&sent), 2);
    assert_eq!((member_id.as_str(), subscription.topics.len(), subscription.owned.len()), ("", 1, 0));
    let required = JoinGroupResponse {
        error_code: ErrorCode::MEMBER_ID_REQUIRED,
        member_id: "me",
        protocol_name: Some(""),
        ..Default::default()
    };
    world.answer_join(&sent, &required);
    let (sent, member_id, subscription) = world.join();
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
    world.answer_join(&sent, &response);
    let sent = world.next(ApiKey::SyncGroup);
    let request: SyncGroupRequest<'_> = sent.decode();
    assert_eq!((request.generation_id, request.protocol_name), (1, Some("range")));
    let line = request.assignments.first().unwrap();
    assert_eq!((line.member_id, decode_assignment(line.assignment)), ("me", Ok(set(&[0, 1]))));
    let assignment = line.assignment.to_vec();
    world.answer_sync(&sent, &assignment);
    assert_eq!(world.events(), [GroupEvent::Assigned(places(&[0, 1]))]);
    assert!(!world.client.is_group_settled(), "start offsets are still unknown");
    world.answer_offsets(&[(0, 42), (1, -1)]);
    assert!(world.client.is_group_settled());
    assert_eq!(world.client.position(TOPIC, 0), Some(42));
    let apis: Vec<_> = world.sent.iter().map(|sent| sent.api).collect();
    assert_eq!(apis, [ApiKey::ListOffsets, ApiKey::Fetch]);
}

#[test]
fn coordinator_has_dedicated_connection() {
    let mut world = World::joining(1, |_| {});
    world.coordinate(3);
    let (sent, ..) = world.join();
    world.client.assign(TOPIC, 0, Position::Offset(0));
    world.run();
    let fetch = world.next(ApiKey::Fetch);
    assert_ne!(fetch.connection, sent.connection);
}

#[test]
fn leader_assigns_and_rejoins_on_metadata_change() {
    let mut world = World::joining(3, |_| {});
    world.coordinate(1);
    let (sent, _, subscription) = world.join();
    let metadata = subscription.encode();
    let member = |member_id| JoinGroupResponseMember { member_id, group_instance_id: None, metadata: &metadata };
    let garbled = JoinGroupResponseMember { member_id: "odd", group_instance_id: None, metadata: &[255, 255, 1] };
    let members = [member("me"), member("you"), garbled];
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "me",
        member_id: "me",
        members: (&members).into(),
        ..Default::default()
    };
    world.answer_join(&sent, &response);
    let sent = world.next(ApiKey::SyncGroup);
    let request: SyncGroupRequest<'_> = sent.decode();
    let lines: Vec<_> = request
        .assignments
        .iter()
        .map(|line| (line.member_id.to_owned(), decode_assignment(line.assignment).unwrap()))
        .collect();
    let expected = [("me", &[0, 1][..]), ("you", &[2]), ("odd", &[])];
    assert!(lines.into_iter().eq(expected.map(|(id, partitions)| (id.to_owned(), set(partitions)))));
    world.answer_sync(&sent, &encode_assignment(&set(&[0, 1])));
    world.answer_offsets(&[(0, 0), (1, 0)]);
    world.leaders = vec![3; 5];
    world.client.refresh_metadata();
    world.pass(SECOND);
    world.forget_reads();
    let (_, _, subscription) = world.join();
    assert_eq!(subscription.owned.len(), 0, "an eager member has given up everything");
    assert_eq!(world.events()[1..], [GroupEvent::Revoked(places(&[0, 1]))]);
}

#[test]
fn commits_only_processed_offsets() {
    let mut world = World::member(&[0, 1], |_| {});
    (0..3).for_each(|_| world.beat(ErrorCode::NONE));
    assert!(world.sent.is_empty(), "nothing was processed");
    assert!(world.client.consumed(TOPIC, 1, 17, 3));
    assert!(!world.client.consumed(TOPIC, 2, 17, 3), "not assigned");
    world.pass(Duration::from_millis(2500));
    world.forget_reads();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(1, 17)]);
    let request: OffsetCommitRequest<'_> = sent.decode();
    assert_eq!(request.generation_id_or_member_epoch, 5);
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().committed_leader_epoch, 3);
    world.client.consumed(TOPIC, 1, 18, 3);
    assert!(!world.client.is_group_committed());
    world.answer_commit(&sent, ErrorCode::NONE);
    assert!(!world.client.is_group_committed(), "more was processed meanwhile");
    world.client.commit_group();
    world.run();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(1, 18)]);
    world.answer_commit(&sent, ErrorCode::NONE);
    assert!(world.client.is_group_committed());
}

#[test]
fn eager_member_commits_and_revokes_before_rejoin() {
    let mut world = World::member(&[0, 1], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(Duration::from_millis(200));
    world.forget_reads();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(0, 12)]);
    assert!(world.sent.is_empty() && world.events().is_empty(), "it holds them until they are committed");
    world.answer_commit(&sent, ErrorCode::NONE);
    assert_eq!(world.events(), [GroupEvent::Revoked(places(&[0, 1]))]);
    let (sent, member_id, subscription) = world.join();
    assert_eq!((member_id.as_str(), subscription.owned.len()), ("me", 0));
    assert_eq!(world.client.position(TOPIC, 0), None);
    world.follow(&sent, 6, "range", &[1]);
    world.answer_offsets(&[(1, 10)]);
    assert_eq!(world.events(), [GroupEvent::Assigned(places(&[1]))]);
    assert_eq!(world.client.position(TOPIC, 1), Some(10));
}

#[test]
fn stalled_commit_delays_rejoin_briefly() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(4 * SECOND);
    world.forget_reads();
    let _ = world.commit();
    assert!(world.sent.is_empty());
    world.pass(2 * SECOND);
    world.join();
    assert_eq!(world.events(), [GroupEvent::Revoked(places(&[0]))]);
}

#[test]
fn cooperative_member_revokes_only_moved_partitions() {
    let cooperative = |config: &mut GroupConfig| config.assignors = vec![Assignor::CooperativeSticky];
    let mut world = World::member(&[0, 1, 2], cooperative);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(Duration::from_millis(200));
    world.forget_reads();
    let (sent, member_id, subscription) = world.join();
    assert_eq!((member_id.as_str(), subscription.owned, subscription.generation), ("me", set(&[0, 1, 2]), Some(5)));
    assert_eq!((world.owned(), world.client.position(TOPIC, 2)), (vec![0, 1, 2], Some(10)));
    world.client.consumed(TOPIC, 2, 15, -1);
    world.follow(&sent, 6, "cooperative-sticky", &[0, 1, 3]);
    assert_eq!(world.events(), [GroupEvent::Assigned(places(&[3]))]);
    // Fetch the new partition's offset, commit the revoked one, then rejoin.
    let lookup = world.sent.iter().position(|sent| sent.api == ApiKey::OffsetFetch).unwrap();
    let lookup = world.sent.remove(lookup).unwrap();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(2, 15)]);
    world.sent.push_back(lookup);
    world.answer_offsets(&[(3, 7)]);
    world.forget_reads();
    world.answer_commit(&sent, ErrorCode::NONE);
    assert_eq!(world.events(), [GroupEvent::Revoked(places(&[2]))]);
    assert_eq!(world.client.position(TOPIC, 2), None);
    world.forget_reads();
    let (sent, _, subscription) = world.join();
    assert_eq!((subscription.owned, subscription.generation), (set(&[0, 1, 3]), Some(6)));
    world.follow(&sent, 7, "cooperative-sticky", &[0, 1, 3]);
    assert_eq!(world.events(), [GroupEvent::Assigned(Vec::new())]);
    assert!(world.client.is_group_settled() && world.sent.iter().all(|sent| sent.api == ApiKey::Fetch));
}

#[test]
fn cooperative_member_rejoins_after_one_commit() {
    let cooperative = |config: &mut GroupConfig| config.assignors = vec![Assignor::CooperativeSticky];
    let mut world = World::member(&[0, 1], cooperative);
    world.client.consumed(TOPIC, 0, 12, -1);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(Duration::from_millis(200));
    world.forget_reads();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(0, 12)]);
    world.client.consumed(TOPIC, 0, 13, -1);
    world.answer_commit(&sent, ErrorCode::NONE);
    world.forget_reads();
    world.join();
}

#[test]
fn any_eager_assignor_disables_cooperation() {
    let mut world = World::member(&[0], |config| config.assignors = vec![Assignor::CooperativeSticky, Assignor::Range]);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(SECOND);
    assert_eq!(world.join().2.owned.len(), 0);
}

#[test]
fn retries_coordinator_lookup() {
    let mut world = World::joining(1, |_| {});
    for error in [ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS] {
        world.answer_coordinator(error, -1);
        assert!(world.sent.is_empty(), "should back off");
        world.pass(Duration::from_millis(150));
    }
    world.coordinate(3);
    let (sent, ..) = world.join();
    assert_eq!(world.broker_of(&sent), 3);
    world.refuse_join(&sent, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    assert!(world.sent.is_empty());
    world.pass(Duration::from_millis(150));
    let (sent, ..) = world.join();
    world.refuse_join(&sent, ErrorCode::NOT_COORDINATOR);
    world.pass(Duration::from_millis(150));
    world.coordinate(2);
    let (sent, ..) = world.join();
    assert_eq!(world.broker_of(&sent), 2);
}

#[test]
fn follows_coordinator_change() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.beat(ErrorCode::NOT_COORDINATOR);
    world.pass(Duration::from_millis(150));
    world.forget_reads();
    world.coordinate(2);
    world.pass(3 * SECOND);
    world.forget_reads();
    assert!(world.events().is_empty(), "it stays in its generation");
    let mut apis: Vec<_> = world.sent.iter().map(|sent| (sent.api, world.broker_of(sent))).collect();
    apis.sort_unstable();
    assert_eq!(apis, [(ApiKey::OffsetCommit, 2), (ApiKey::Heartbeat, 2)]);
}

#[test]
fn keeps_member_id_after_disconnect() {
    let mut world = World::joining(1, |_| {});
    world.coordinate(2);
    let (sent, ..) = world.join();
    let required = JoinGroupResponse {
        error_code: ErrorCode::MEMBER_ID_REQUIRED,
        member_id: "me",
        protocol_name: Some(""),
        ..Default::default()
    };
    world.answer_join(&sent, &required);
    let (sent, ..) = world.join();
    world.break_connection(sent.connection);
    world.pass(SECOND);
    world.coordinate(2);
    world.pass(SECOND);
    let (sent, member_id, _) = world.join();
    assert_eq!(member_id, "me", "the member id is kept");
    // Disconnect during SyncGroup.
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    world.answer_join(&sent, &response);
    let sent = world.next(ApiKey::SyncGroup);
    world.break_connection(sent.connection);
    world.pass(SECOND);
    world.coordinate(2);
    world.pass(SECOND);
    assert_eq!(world.join().1, "me");
}

#[test]
fn evicted_member_loses_partitions_and_rejoins() {
    for (error, id) in [(ErrorCode::UNKNOWN_MEMBER_ID, ""), (ErrorCode::ILLEGAL_GENERATION, "me")] {
        let mut world = World::member(&[0, 1], |config| config.assignors = vec![Assignor::CooperativeSticky]);
        world.client.consumed(TOPIC, 0, 12, -1);
        world.beat(error);
        assert_eq!(world.events(), [GroupEvent::Lost(places(&[0, 1]))]);
        world.pass(Duration::from_millis(150));
        let (_, member_id, subscription) = world.join();
        assert_eq!((member_id.as_str(), subscription.owned.len(), subscription.generation), (id, 0, None));
        assert_eq!((world.client.position(TOPIC, 0), world.client.is_group_committed()), (None, true));
    }
}

#[test]
fn commit_after_eviction_reports_lost_partitions() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.commit_group();
    world.run();
    let (sent, _) = world.commit();
    world.answer_commit(&sent, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(world.events(), [GroupEvent::Lost(places(&[0]))]);
}

#[test]
fn rejected_commit_is_not_fatal() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.commit_group();
    world.run();
    let (sent, _) = world.commit();
    world.answer_commit(&sent, ErrorCode::OFFSET_METADATA_TOO_LARGE);
    let refused = GroupError::Refused(ApiKey::OffsetCommit, ErrorCode::OFFSET_METADATA_TOO_LARGE);
    assert_eq!(world.events(), [GroupEvent::CommitFailed(refused)]);
    assert!(world.client.is_group_settled());
}

#[test]
fn fenced_static_member_fails() {
    let mut world = World::member(&[0], |config| config.instance_id = Some("one".to_owned()));
    world.beat(ErrorCode::FENCED_INSTANCE_ID);
    let error = GroupError::Refused(ApiKey::Heartbeat, ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(world.events(), [GroupEvent::Lost(places(&[0])), GroupEvent::Failed(error)]);
    assert!(world.client.is_out_of_group());
    world.pass(60 * SECOND);
    assert!(world.sent.is_empty(), "no further requests");
}

#[test]
fn static_member_does_not_send_leave_group() {
    let mut world = World::joining(1, |config| config.instance_id = Some("one".to_owned()));
    world.coordinate(1);
    let (sent, ..) = world.join();
    assert_eq!(sent.decode::<JoinGroupRequest<'_>>().group_instance_id, Some("one"));
    world.follow(&sent, 5, "range", &[0]);
    world.answer_offsets(&[(0, 10)]);
    world.events();
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.leave_group(world.now, 5 * SECOND);
    world.forget_reads();
    world.run();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(0, 12)]);
    assert_eq!(sent.decode::<OffsetCommitRequest<'_>>().group_instance_id, Some("one"));
    world.answer_commit(&sent, ErrorCode::NONE);
    assert_eq!(world.events(), [GroupEvent::Left]);
    assert!(world.sent.is_empty() && world.client.is_out_of_group());
}

#[test]
fn commits_before_leave_group() {
    let mut world = World::member(&[0, 1], |_| {});
    world.client.consumed(TOPIC, 1, 12, -1);
    world.client.leave_group(world.now, 5 * SECOND);
    world.run();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(1, 12)]);
    assert!(world.sent.is_empty());
    world.answer_commit(&sent, ErrorCode::NONE);
    let sent = world.next(ApiKey::LeaveGroup);
    world.answer(&sent, &LeaveGroupResponse { error_code: ErrorCode::NOT_COORDINATOR, ..Default::default() });
    world.pass(Duration::from_millis(150));
    world.coordinate(2);
    let sent = world.next(ApiKey::LeaveGroup);
    let request: LeaveGroupRequest<'_> = sent.decode();
    assert_eq!((request.group_id, request.members.first().unwrap().member_id), (GROUP, "me"));
    world.answer(&sent, &LeaveGroupResponse::default());
    world.run();
    assert_eq!(world.events(), [GroupEvent::Left]);
    assert!(world.closed.contains(&sent.connection), "the coordinator connection is closed");
    world.pass(20 * SECOND);
    assert!(world.sent.is_empty());
}

#[test]
fn reports_rejected_final_commit() {
    for error in [
        ErrorCode::UNKNOWN_MEMBER_ID,
        ErrorCode::ILLEGAL_GENERATION,
        ErrorCode::REBALANCE_IN_PROGRESS,
        ErrorCode::FENCED_INSTANCE_ID,
    ] {
        let mut world = World::member(&[0], |_| {});
        world.client.consumed(TOPIC, 0, 12, -1);
        world.client.leave_group(world.now, 5 * SECOND);
        world.run();
        let (sent, _) = world.commit();
        world.answer_commit(&sent, error);
        world.pass(6 * SECOND);
        let refused = GroupError::Refused(ApiKey::OffsetCommit, error);
        assert_eq!(world.events(), [GroupEvent::CommitFailed(refused), GroupEvent::Left]);
    }
}

#[test]
fn retries_final_commit_during_rebalance() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.leave_group(world.now, 5 * SECOND);
    world.run();
    for error in [ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::NONE] {
        let (sent, offsets) = world.commit();
        assert_eq!(offsets, [(0, 12)]);
        world.answer_commit(&sent, error);
        world.pass(Duration::from_millis(200));
    }
    let sent = world.next(ApiKey::LeaveGroup);
    world.answer(&sent, &LeaveGroupResponse::default());
    world.run();
    assert_eq!(world.events(), [GroupEvent::Left]);
}

#[test]
fn revocation_waits_while_busy() {
    let mut world = World::member(&[0], |_| {});
    world.client.set_busy(true);
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(SECOND);
    world.forget_reads();
    assert!(world.client.is_giving_up() && world.sent.is_empty());
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.set_busy(false);
    world.run();
    let (sent, offsets) = world.commit();
    assert_eq!(offsets, [(0, 12)]);
    world.answer_commit(&sent, ErrorCode::NONE);
    assert_eq!(world.events(), [GroupEvent::Revoked(places(&[0]))]);
    assert!(!world.client.is_giving_up());
}

#[test]
fn leave_times_out() {
    let mut world = World::member(&[0], |_| {});
    world.client.consumed(TOPIC, 0, 12, -1);
    world.client.leave_group(world.now, 5 * SECOND);
    world.pass(4 * SECOND);
    assert!(!world.client.is_out_of_group());
    world.pass(2 * SECOND);
    assert_eq!(world.events(), [GroupEvent::CommitFailed(GroupError::TimedOut), GroupEvent::Left]);
}

#[test]
fn leave_does_not_wait_for_pending_join() {
    let mut world = World::member(&[0], |_| {});
    world.beat(ErrorCode::REBALANCE_IN_PROGRESS);
    world.pass(Duration::from_millis(200));
    let (join, ..) = world.join();
    world.client.leave_group(world.now, 5 * SECOND);
    world.run();
    let sent = world.next(ApiKey::LeaveGroup);
    assert_ne!(sent.connection, join.connection, "LeaveGroup must not queue behind JoinGroup");
    assert!(world.closed.contains(&join.connection));
    // Without a member id, no LeaveGroup is needed.
    let mut world = World::joining(1, |_| {});
    world.coordinate(1);
    world.join();
    world.client.leave_group(world.now, 5 * SECOND);
    world.run();
    assert_eq!(world.events(), [GroupEvent::Left]);
}

#[test]
fn no_commits_without_auto_commit() {
    let mut world = World::member(&[0], |config| config.commit_interval = None);
    world.client.consumed(TOPIC, 0, 12, -1);
    world.pass(20 * SECOND);
    world.sent.retain(|sent| sent.api == ApiKey::OffsetCommit);
    assert!(world.sent.is_empty());
    world.client.leave_group(world.now, 5 * SECOND);
    world.run();
    world.next(ApiKey::LeaveGroup);
}

#[test]
fn resets_out_of_range_offset() {
    use corelog_wire::api::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
    let mut world = World::joining(1, |config| config.reset = Position::End);
    world.coordinate(1);
    let (sent, ..) = world.join();
    world.follow(&sent, 5, "range", &[0]);
    world.answer_offsets(&[(0, 10)]);
    world.events();
    let sent = world.next(ApiKey::Fetch);
    let request: FetchRequest<'_> = sent.decode();
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().fetch_offset, 10);
    let data = [PartitionData { error_code: ErrorCode::OFFSET_OUT_OF_RANGE, ..Default::default() }];
    let topics = [FetchableTopicResponse { topic: TOPIC, topic_id: TOPIC_ID, partitions: (&data).into() }];
    world.answer(&sent, &FetchResponse { responses: (&topics).into(), ..Default::default() });
    world.run();
    assert!(world.client.take_read().is_none());
    assert_eq!(world.events(), [GroupEvent::OutOfRange(TOPIC.into(), 0, 10)]);
    world.run();
    world.next(ApiKey::ListOffsets);
}

#[test]
fn malformed_responses_are_fatal() {
    let sound = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    let joins = [
        JoinGroupResponse { generation_id: -1, ..sound },
        JoinGroupResponse { member_id: "", ..sound },
        JoinGroupResponse { protocol_name: Some("sticky"), ..sound },
        JoinGroupResponse { protocol_name: None, ..sound },
        JoinGroupResponse { protocol_type: Some("connect"), ..sound },
    ];
    for response in joins {
        let mut world = World::joining(1, |_| {});
        world.coordinate(1);
        let (sent, ..) = world.join();
        world.answer_join(&sent, &response);
        let events = world.events();
        assert!(matches!(events[..], [GroupEvent::Failed(GroupError::Nonsense(_))]), "{response:?}: {events:?}");
    }
    for assignment in [vec![0], vec![0, 0, 127, 0, 0, 0], vec![255, 255, 0, 0, 0, 0]] {
        let mut world = World::joining(1, |_| {});
        world.coordinate(1);
        let (sent, ..) = world.join();
        world.answer_join(&sent, &sound);
        let sent = world.next(ApiKey::SyncGroup);
        world.answer_sync(&sent, &assignment);
        let events = world.events();
        assert!(matches!(events[..], [GroupEvent::Failed(GroupError::Nonsense(_))]), "{assignment:?}: {events:?}");
    }
    // An invalid coordinator port, then a repeated MEMBER_ID_REQUIRED.
    let mut world = World::joining(1, |_| {});
    let sent = world.next(ApiKey::FindCoordinator);
    let nowhere = [Coordinator { key: GROUP, node_id: 1, host: "b", port: 70_000, ..Default::default() }];
    world.answer(&sent, &FindCoordinatorResponse { coordinators: (&nowhere).into(), ..Default::default() });
    world.run();
    assert!(matches!(world.events()[..], [GroupEvent::Failed(GroupError::Nonsense(_))]));
    let mut world = World::joining(1, |_| {});
    world.coordinate(1);
    for _ in 0..2 {
        let (sent, ..) = world.join();
        let error_code = ErrorCode::MEMBER_ID_REQUIRED;
        let response = JoinGroupResponse { error_code, member_id: "me", protocol_name: Some(""), ..Default::default() };
        world.answer_join(&sent, &response);
    }
    assert!(world.client.is_out_of_group());
}

#[test]
fn rejoins_if_assigned_unsubscribed_topic() {
    let mut world = World::joining(1, |_| {});
    world.coordinate(1);
    let (sent, ..) = world.join();
    let response = JoinGroupResponse {
        generation_id: 1,
        protocol_name: Some("range"),
        leader: "other",
        member_id: "me",
        ..Default::default()
    };
    world.answer_join(&sent, &response);
    let sent = world.next(ApiKey::SyncGroup);
    let other: Partitions = [(Arc::from("other"), 0)].into();
    world.answer_sync(&sent, &encode_assignment(&other));
    assert!(world.sent.is_empty() && world.owned().is_empty(), "should back off");
    world.pass(Duration::from_millis(150));
    assert_eq!(world.join().2.generation, None);
}

#[test]
fn does_not_retry_fatal_errors() {
    for error in [
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        ErrorCode::GROUP_MAX_SIZE_REACHED,
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::INVALID_SESSION_TIMEOUT,
    ] {
        let mut world = World::joining(1, |_| {});
        world.coordinate(1);
        let (sent, ..) = world.join();
        world.refuse_join(&sent, error);
        assert_eq!(world.events(), [GroupEvent::Failed(GroupError::Refused(ApiKey::JoinGroup, error))]);
        world.pass(60 * SECOND);
        assert!(world.sent.is_empty());
    }
}

#[test]
fn retries_offset_fetch() {
    let mut world = World::joining(2, |_| {});
    world.coordinate(1);
    let (sent, ..) = world.join();
    world.follow(&sent, 5, "range", &[0, 1]);
    let sent = world.next(ApiKey::OffsetFetch);
    let error_code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    let groups = [OffsetFetchResponseGroup { group_id: GROUP, error_code, ..Default::default() }];
    world.answer(&sent, &OffsetFetchResponse { groups: (&groups).into(), ..Default::default() });
    world.pass(SECOND);
    world.forget_reads();
    // One partition has a pending transactional commit, and the other is omitted.
    let sent = world.next(ApiKey::OffsetFetch);
    assert!(sent.decode::<OffsetFetchRequest<'_>>().require_stable);
    let lines = [OffsetFetchResponsePartitions {
        partition_index: 1,
        error_code: ErrorCode::UNSTABLE_OFFSET_COMMIT,
        metadata: Some(""),
        ..Default::default()
    }];
    let topics = [OffsetFetchResponseTopics { topic_id: TOPIC_ID, partitions: (&lines).into(), ..Default::default() }];
    let groups = [OffsetFetchResponseGroup { group_id: GROUP, topics: (&topics).into(), ..Default::default() }];
    world.answer(&sent, &OffsetFetchResponse { groups: (&groups).into(), ..Default::default() });
    world.pass(SECOND);
    world.answer_offsets(&[(0, 3), (1, 4)]);
    assert_eq!((world.client.position(TOPIC, 0), world.client.position(TOPIC, 1)), (Some(3), Some(4)));
}

#[test]
fn supports_all_api_versions() {
    for age in 0..=10 {
        let mut world = World::new(|_| {});
        world.leaders = vec![1];
        world.versions.iter_mut().for_each(|api| {
            if !matches!(ApiKey::from_key(api.api_key), Some(ApiKey::Fetch | ApiKey::Metadata | ApiKey::ApiVersions)) {
                api.max_version = api.max_version.min(api.min_version.max(age));
            }
        });
        world.client.join_group(GroupConfig::new(GROUP, vec![TOPIC.to_owned()]));
        world.run();
        world.coordinate(1);
        let (sent, ..) = world.join();
        assert_eq!(sent.version, age.min(9));
        world.follow(&sent, 5, "range", &[0]);
        world.answer_offsets(&[(0, 10)]);
        assert_eq!(world.client.position(TOPIC, 0), Some(10), "version {age}");
        world.client.consumed(TOPIC, 0, 12, 1);
        world.client.leave_group(world.now, 5 * SECOND);
        world.forget_reads();
        world.run();
        let (sent, _) = world.commit();
        world.answer_commit(&sent, ErrorCode::NONE);
        let sent = world.next(ApiKey::LeaveGroup);
        assert_eq!(sent.decode::<LeaveGroupRequest<'_>>().members.len(), usize::from(sent.version >= 3));
    }
}

#[test]
fn recreated_topic_resets_to_beginning_once_idle() {
    let mut world = World::joining(1, |config| config.reset = Position::End);
    world.coordinate(1);
    let (sent, ..) = world.join();
    world.follow(&sent, 5, "range", &[0]);
    world.answer_offsets(&[(0, 10)]);
    world.events();
    let sent = world.next(ApiKey::Fetch);
    world.client.set_busy(true);
    world.topic_id = TopicId([8; 16]);
    world.break_connection(sent.connection);
    world.pass(SECOND);
    assert!(world.client.take_read().is_none() && world.events().is_empty(), "the reset waits while busy");
    world.client.set_busy(false);
    assert!(world.client.take_read().is_none());
    assert_eq!(world.events(), [GroupEvent::OutOfRange(TOPIC.into(), 0, 10)]);
    world.run();
    let sent = world.next(ApiKey::ListOffsets);
    let request: ListOffsetsRequest<'_> = sent.decode();
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().timestamp, -2, "not the end");
}

#[test]
fn position_zero_carries_over_to_recreated_topic() {
    let mut world = World::joining(1, |_| {});
    world.coordinate(1);
    let (sent, ..) = world.join();
    world.follow(&sent, 5, "range", &[0]);
    world.answer_offsets(&[(0, 0)]);
    let sent = world.next(ApiKey::Fetch);
    world.topic_id = TopicId([8; 16]);
    world.break_connection(sent.connection);
    world.pass(SECOND);
    world.run();
    world.next(ApiKey::Fetch);
    assert!(world.client.consumed(TOPIC, 0, 5, -1));
    world.client.commit_group();
    world.run();
    let (_, offsets) = world.commit();
    assert_eq!(offsets, [(0, 5)]);
}

#[test]
fn stall_reason_names_coordinator() {
    let mut world = World::ready(&[3], |config| config.bootstrap = vec![address(1), address(2)]);
    let mut config = GroupConfig::new(GROUP, vec![TOPIC.to_owned()]);
    config.assignors = vec![Assignor::Range];
    world.client.join_group(config);
    world.run();
    world.coordinate(2);
    let (join, ..) = world.join();
    assert!(world.client.is_waiting_for_members());
    assert_eq!(world.client.obstacle(), None);
    // The coordinator now refuses connections, so attempts back off.
    world.break_connection(join.connection);
    assert!(!world.client.is_waiting_for_members());
    let until = world.now + 5 * SECOND;
    let mut attempts = 0;
    while world.now < until {
        world.poll();
        while let Some((id, tried)) = world.connecting.pop_front() {
            assert_eq!(tried, address(2));
            attempts += 1;
            world.client.closed(world.now, id, ConnectionError::Broken("refused".to_owned()));
        }
        while let Some(sent) = world.sent.pop_front() {
            match sent.api {
                ApiKey::Metadata => world.answer_metadata(&sent),
                _ => world.name_coordinator(&sent, ErrorCode::NONE, 2),
            }
        }
        assert!(world.client.obstacle().unwrap().starts_with("cannot reach broker at b:9002: "));
        world.now += Duration::from_millis(50);
    }
    assert!((4..=8).contains(&attempts), "{attempts}");
}
