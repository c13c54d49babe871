//! Initialization, reset policies, offset administration and the share coordinator.

use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_base::types::Principal;
use corelog_wire::api::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use corelog_wire::api::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use corelog_wire::api::delete_share_group_offsets::*;
use corelog_wire::api::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use corelog_wire::api::{
    delete_share_group_state as delete, initialize_share_group_state as initialize, read_share_group_state as read,
    read_share_group_state_summary as summary, write_share_group_state as write,
};

use super::*;
use crate::server::testing::batch_at;

/// A first offset, last offset, state and delivery count.
type Stored = (i64, i64, i8, i16);

impl Fixture {
    /// Sends a heartbeat of the member `m`. Returns its epoch and the number of partitions, if they changed.
    fn heartbeat(&mut self, member_epoch: i32) -> (i32, Option<usize>) {
        let subscribed_topic_names = (member_epoch == 0).then_some((&["t"]).into());
        let reply = self.call(&ShareGroupHeartbeatRequest {
            group_id: GROUP,
            member_id: "m",
            member_epoch,
            rack_id: None,
            subscribed_topic_names,
        });
        let response: ShareGroupHeartbeatResponse<'_> = decode(ApiKey::ShareGroupHeartbeat, 1, &reply);
        assert_eq!(response.error_code, ErrorCode::NONE);
        // Time for the initialization and the assignment interval.
        for _ in 0..10 {
            self.host.advance_ms(100);
            self.host.commit();
        }
        (
            response.member_epoch,
            response.assignment.map(|it| it.topic_partitions.iter().map(|it| it.partitions.len()).sum()),
        )
    }

    fn delete_group(&mut self) -> ErrorCode {
        let reply = self.call(&DeleteGroupsRequest { groups_names: (&[GROUP]).into() });
        decode::<DeleteGroupsResponse<'_>>(ApiKey::DeleteGroups, 3, &reply).results.first().unwrap().error_code
    }

    fn delete_offsets(&mut self) -> ErrorCode {
        let topics = [DeleteShareGroupOffsetsRequestTopic { topic_name: "t" }];
        let reply = self.call(&DeleteShareGroupOffsetsRequest { group_id: GROUP, topics: (&topics).into() });
        let response: DeleteShareGroupOffsetsResponse<'_> = decode(ApiKey::DeleteShareGroupOffsets, 0, &reply);
        response.responses.first().map_or(response.error_code, |topic| topic.error_code)
    }

    fn read_state(&mut self, leader_epoch: i32) -> Result<(i32, i64, Vec<Stored>), ErrorCode> {
        let partitions = [read::PartitionData { partition: 0, leader_epoch }];
        let topics = [read::ReadStateData { topic_id: TOPIC, partitions: (&partitions).into() }];
        let reply = self.call(&read::ReadShareGroupStateRequest { group_id: GROUP, topics: (&topics).into() });
        let response: read::ReadShareGroupStateResponse<'_> = decode(ApiKey::ReadShareGroupState, 0, &reply);
        let it = response.results.first().unwrap().partitions.first().unwrap();
        let batches =
            it.state_batches.iter().map(|it| (it.first_offset, it.last_offset, it.delivery_state, it.delivery_count));
        if it.error_code.is_none() {
            Ok((it.state_epoch, it.start_offset, batches.collect()))
        } else {
            Err(it.error_code)
        }
    }

    fn write_state(&mut self, (state_epoch, leader_epoch): (i32, i32), start_offset: i64, stored: Stored) -> ErrorCode {
        let (first_offset, last_offset, delivery_state, delivery_count) = stored;
        let batches = [write::StateBatch { first_offset, last_offset, delivery_state, delivery_count }];
        let partitions = [write::PartitionData {
            state_epoch,
            leader_epoch,
            start_offset,
            state_batches: (&batches).into(),
            ..Default::default()
        }];
        let topics = [write::WriteStateData { topic_id: TOPIC, partitions: (&partitions).into() }];
        let reply = self.call(&write::WriteShareGroupStateRequest { group_id: GROUP, topics: (&topics).into() });
        let response: write::WriteShareGroupStateResponse<'_> = decode(ApiKey::WriteShareGroupState, 1, &reply);
        response.results.first().unwrap().partitions.first().unwrap().error_code
    }

    /// Returns the number of records in the state topic.
    fn state_records(&mut self) -> i64 {
        self.host
            .logs()
            .iter()
            .filter(|log| log.topic() == SHARE_STATE_TOPIC)
            .map(|log| log.log_end() - log.log_start())
            .sum()
    }
}

#[test]
fn the_topic_of_an_ordered_group_cannot_grow() {
    for (order, partitions) in [("false", 2), ("true", 1), ("key", 1)] {
        let mut f = Fixture::new(&[("corelog.share.ordered", order)]);
        f.produce(1);
        let mut a = f.member("a");
        assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);

        let topics = [CreatePartitionsTopic { name: "t", count: 2, assignments: None }];
        f.call(&CreatePartitionsRequest { topics: (&topics).into(), timeout_ms: 1_000, validate_only: false });
        assert_eq!(f.host.image().topic_by_name("t").unwrap().partitions().len(), partitions, "{order}");
    }
}

/// Kafka 4.4.0: the first heartbeat has epoch 2 and no partitions, and the next epoch 3. A fetch before that gets -1.
/// A new topic starts at its end, but an added partition at 0.
#[test]
fn partitions_are_assigned_once_initialized() {
    let mut f = Fixture::without_state(2, 1, &[], &[]);
    f.produce(3);
    assert_eq!(f.heartbeat(0), (2, Some(0)));
    assert_eq!(f.heartbeat(2), (3, Some(1)));
    assert_eq!(f.describe(), [(-1, -1)]);
    let topics = [CreatePartitionsTopic { name: "t", count: 2, assignments: None }];
    f.call(&CreatePartitionsRequest { topics: (&topics).into(), timeout_ms: 1_000, validate_only: false });
    f.partitions = 2;
    f.produce(1);
    let mut a = f.member("a");
    assert_eq!(f.try_fetch(&mut a, &[]).errors, [ErrorCode::UNKNOWN_SERVER_ERROR]);
    let (epoch, _) = f.heartbeat(3);
    assert_eq!(f.heartbeat(epoch).1, Some(2));
    assert_eq!(f.try_fetch(&mut a, &[]).ranges, [(1, (0, 0, 1))]);
    assert_eq!(f.describe(), [(4, 0), (0, 1)]);
}

/// Kafka 4.4.0 skips all five records, because it stores the reset only with the first acknowledgement.
#[test]
fn reset_to_latest_is_durable_before_the_first_delivery() {
    let mut f = Fixture::without_state(1, 1, &[], &[]);
    f.heartbeat(0);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), []);
    f.restart(1);
    f.produce(3);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 2, 1)]);
    f.produce(2);
    f.restart(1);
    let mut a = f.member("a");
    let ranges = f.fetch(&mut a, &[]);
    assert_eq!((ranges[0].0, ranges.last().unwrap().1), (0, 4));
}

#[test]
fn reset_policies() {
    for (policy, expected) in
        [("earliest", &[(0, 1, 1)][..]), ("by_duration:PT1H", &[(1, 1, 1)]), ("by_duration:PT1S", &[])]
    {
        let mut f = Fixture::without_state(1, 1, &[], &[("share.auto.offset.reset", policy)]);
        for age_ms in [7_200_000, 60_000] {
            f.host.produce("t", 1, &batch_at(f.host.now.wall_ms - age_ms, &["v"]));
        }
        f.heartbeat(0);
        f.restart(1);
        let mut a = f.member("a");
        assert_eq!(f.fetch(&mut a, &[]), expected, "{policy}");
    }
}

/// Kafka 4.4.0 shows the start offsets 0, 10 and 20.
#[test]
fn described_offset_includes_the_last_acknowledgement() {
    let mut f = Fixture::new(&[]);
    let mut a = f.member("a");
    for first in [0, 10, 20] {
        f.produce(10);
        assert_eq!(f.fetch(&mut a, &[]), [(first, first + 9, 1)]);
        assert_eq!(f.describe(), [(first, 10)]);
        assert_eq!(f.acknowledge(&mut a, &[(first, first + 9, &[ACCEPT])]), ErrorCode::NONE);
        assert_eq!(f.describe(), [(first + 10, 0)]);
    }
}

/// Kafka 4.4.0: AlterShareGroupOffsets creates the group, gets 68 if it has members, and accepts offsets past the end.
#[test]
fn offsets_of_an_empty_group_can_be_changed() {
    let mut f = Fixture::new(&[]);
    f.produce(5);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 4, 1)]);
    assert_eq!(f.acknowledge(&mut a, &[(0, 4, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.alter(&[(0, 2), (1, 0)]), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(f.fetch(&mut a, &[]), [(2, 4, 1)]);
    for offset in [i64::MAX, 8] {
        assert_eq!(f.alter(&[(0, offset)]), ErrorCode::NONE);
        assert_eq!((f.fetch(&mut a, &[]), f.describe()), (vec![], vec![(offset, 5 - offset)]));
    }
    f.heartbeat(0);
    assert_eq!([f.alter(&[(0, 0)]), f.delete_offsets(), f.delete_group()], [ErrorCode::NON_EMPTY_GROUP; 3]);
    f.heartbeat(-1);
    assert_eq!([f.delete_offsets(), f.delete_offsets()], [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
    assert_eq!((f.describe(), f.read_state(-1)), (vec![], Err(ErrorCode::INVALID_REQUEST)));
}

#[test]
fn deleting_a_group_deletes_its_state() {
    let mut f = Fixture::new(&[]);
    f.produce(1);
    f.restart(2);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
    assert_eq!(
        [f.delete_group(), f.delete_group(), f.delete_offsets()],
        [ErrorCode::NONE, ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::GROUP_ID_NOT_FOUND]
    );
    assert_eq!(f.try_fetch(&mut a, &[]).errors, [ErrorCode::UNKNOWN_SERVER_ERROR]);
    f.restart(1);
    assert_eq!(f.read_state(-1), Err(ErrorCode::INVALID_REQUEST));
}

#[test]
fn pruning_keeps_one_snapshot_per_existing_partition() {
    let mut f = Fixture::new(&[]);
    f.produce(10);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 9, 1)]);
    [0, 2, 4, 6].into_iter().for_each(|at| assert_eq!(f.acknowledge(&mut a, &[(at, at, &[ACCEPT])]), ErrorCode::NONE));
    f.restart(1);
    let prune = |f: &mut Fixture| {
        f.host.advance_ms(300_000);
        f.host.commit();
        f.state_records()
    };
    assert_eq!(prune(&mut f), 1);
    f.restart(1);
    assert_eq!(f.describe(), [(1, 6)]);
    f.host.delete_topic("t");
    f.host.commit();
    assert_eq!((prune(&mut f), f.describe()), (0, vec![]));
}

#[test]
fn state_apis_merge_and_fence() {
    let mut f = Fixture::new(&[]);
    let initialize = |f: &mut Fixture, state_epoch| {
        let partitions = [initialize::PartitionData { partition: 0, state_epoch, start_offset: 3 }];
        let topics = [initialize::InitializeStateData { topic_id: TOPIC, partitions: (&partitions).into() }];
        let reply = f.call(&initialize::InitializeShareGroupStateRequest { group_id: GROUP, topics: (&topics).into() });
        let response: initialize::InitializeShareGroupStateResponse<'_> =
            decode(ApiKey::InitializeShareGroupState, 0, &reply);
        response.results.first().unwrap().partitions.first().unwrap().error_code
    };
    assert_eq!([initialize(&mut f, 5), initialize(&mut f, 4)], [ErrorCode::NONE, ErrorCode::FENCED_STATE_EPOCH]);
    assert_eq!(f.read_state(7), Ok((5, 3, vec![])));
    assert_eq!(f.read_state(6), Err(ErrorCode::FENCED_LEADER_EPOCH));
    assert_eq!(f.write_state((5, 6), 9, (9, 9, 2, 1)), ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(f.write_state((4, 7), 9, (9, 9, 2, 1)), ErrorCode::FENCED_STATE_EPOCH);
    assert_eq!(f.write_state((5, 7), 9, (9, 8, 2, 1)), ErrorCode::INVALID_REQUEST);
    assert_eq!(f.write_state((5, 7), 3, (3, 9, 0, 1)), ErrorCode::NONE);
    assert_eq!(f.write_state((5, 7), 4, (6, 7, 2, 1)), ErrorCode::NONE);
    f.restart(1);
    assert_eq!(f.read_state(7), Ok((5, 4, vec![(4, 5, 0, 1), (6, 7, 2, 1), (8, 9, 0, 1)])));

    let summarize = |f: &mut Fixture| {
        let partitions = [summary::PartitionData::default()];
        let topics = [summary::ReadStateSummaryData { topic_id: TOPIC, partitions: (&partitions).into() }];
        let reply = f.call(&summary::ReadShareGroupStateSummaryRequest { group_id: GROUP, topics: (&topics).into() });
        let response: summary::ReadShareGroupStateSummaryResponse<'_> =
            decode(ApiKey::ReadShareGroupStateSummary, 1, &reply);
        let it = response.results.first().unwrap().partitions.first().unwrap();
        (it.error_code, it.state_epoch, it.leader_epoch, it.start_offset, it.delivery_complete_count)
    };
    assert_eq!(summarize(&mut f), (ErrorCode::NONE, 5, 7, 4, 2));
    let partitions = [delete::PartitionData::default()];
    let topics = [delete::DeleteStateData { topic_id: TOPIC, partitions: (&partitions).into() }];
    f.call(&delete::DeleteShareGroupStateRequest { group_id: GROUP, topics: (&topics).into() });
    assert_eq!(summarize(&mut f), (ErrorCode::NONE, 0, 0, -1, -1));
}

#[test]
fn largest_group_is_refused_at_the_memory_limits() {
    let mut f = Fixture::without_state(1, 150, &[], &[]);
    f.host.config().memory.total = corelog_base::config::MEMORY_BYTES_MIN;
    let group_id: &str = "g".repeat(30_000).leak();

    // The coordinator stores 4 MiB of this group's keys, and the leader loads as much.
    let entry = |partition_index| AlterShareGroupOffsetsRequestPartition { partition_index, start_offset: 0 };
    let partitions: Vec<_> = (0..f.partitions).map(entry).collect();
    let topics = [AlterShareGroupOffsetsRequestTopic { topic_name: "t", partitions: (&partitions).into() }];
    let connection = f.connect();
    f.host.send(connection, 0, &AlterShareGroupOffsetsRequest { group_id, topics: (&topics).into() });
    let reply = f.wait(connection, 60_000);
    let response: AlterShareGroupOffsetsResponse<'_> = decode(ApiKey::AlterShareGroupOffsets, 0, &reply);
    assert_eq!(response.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);

    let mut large = f.member("large");
    large.request.group_id = Some(group_id);
    assert!(f.try_fetch(&mut large, &[]).errors.contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER));

    f.partitions = 100;
    let offsets: Vec<_> = (0..f.partitions).map(|partition| (partition, 0)).collect();
    assert_eq!(f.alter(&offsets), ErrorCode::NONE);
    f.produce(1);
    let mut small = f.member("small");
    assert!(!f.fetch(&mut small, &[]).is_empty());
}

#[test]
fn user_with_many_groups_leaves_room_for_the_state_of_others() {
    let mut f = Fixture::without_state(1, 128, &[], &[]);
    f.host.config().memory.total = corelog_base::config::MEMORY_BYTES_MIN;
    let mut create = |user: &str, number: u64, count| {
        let group_id = &alloc::format!("{number:0>30000}");
        let entry = |partition_index| AlterShareGroupOffsetsRequestPartition { partition_index, start_offset: 0 };
        let partitions: Vec<_> = (0..count).map(entry).collect();
        let topics = [AlterShareGroupOffsetsRequestTopic { topic_name: "t", partitions: (&partitions).into() }];
        let connection = f.host.open_as(number, Principal::User(user.into()));
        f.host.send(connection, 0, &AlterShareGroupOffsetsRequest { group_id, topics: (&topics).into() });
        let reply = f.wait(connection, 60_000);
        decode::<AlterShareGroupOffsetsResponse<'_>>(ApiKey::AlterShareGroupOffsets, 0, &reply).error_code.is_none()
    };

    // The limit holds 137 such states, and the reserve for groups another 34.
    assert!(create("greedy", 1, 128));
    assert!((2..6).all(|number| create("greedy", number, 8)));
    assert!((6..20).any(|number| !create("greedy", number, 1)));
    assert!(create("other", 20, 4));
}
