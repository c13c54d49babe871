//! Coordinator tests through the Kafka API, with complete shards on an in-memory disk.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::types::{ConnectionId, Micros};
use corelog_metadata::{MetadataRecord, controller};
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use corelog_wire::api::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use corelog_wire::api::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY};
use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use corelog_wire::api::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use corelog_wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetDeleteResponse,
};
use corelog_wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics, OffsetFetchResponse,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::server::testing::pressure::small_tail_cache;
use crate::server::testing::{TestBroker, batch, decode, on_shard};
use crate::shard::Event;

mod consumer_groups;
mod fixtures;
mod members;
mod memory;
mod migration;
mod offset_removal;
mod replication;
mod streams_groups;
mod time_lag;

use fixtures::*;

#[test]
fn find_coordinator_creates_offsets_topic() {
    for shards in [1, 3] {
        let mut host = host_with(shards, |config| config.set("offsets.topic.num.partitions", "7").unwrap());
        let topic = host.image().topic_by_name(OFFSETS_TOPIC).unwrap().clone();
        assert_eq!(topic.partitions().len(), 7);
        assert_eq!(topic.configs().get("cleanup.policy").map(String::as_str), Some("compact"));
        let id = open(&mut host, shards);
        let topics = [MetadataRequestTopic { name: Some(OFFSETS_TOPIC), ..Default::default() }];
        let reply = host.round_trip(id, 12, &MetadataRequest { topics: Some((&topics).into()), ..Default::default() });
        let response: MetadataResponse<'_> = decode(ApiKey::Metadata, 12, &reply);
        assert!(response.topics.first().unwrap().is_internal);
    }
}

#[test]
fn not_coordinator_without_offsets_topic() {
    let mut host = TestBroker::with_shards(2, |_| {});
    let id = host.open(on_shard(1, 1));
    assert_eq!(fetch_all(&mut host, id, "g"), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]));
    let member = Member::new(&mut host, 2);
    assert_eq!(member.heartbeat(&mut host, "g"), ErrorCode::NOT_COORDINATOR);
}

#[test]
fn commit_is_invisible_until_durable() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        let other = host.open(2);
        for group in ["a", "b", "c", "d", ""] {
            let partitions = [partition(0, 10, Some("text")), partition(3, 7, None), partition(9, 1, None)];
            SimpleCommit { group, partitions: &partitions }.send(&mut host, id, 8, "t");
            assert!(host.try_reply(id).is_none());
            assert_eq!(fetch_all(&mut host, other, group), Ok(vec![]));
            assert!(!list(&mut host, other, &[], &[]).unwrap().iter().any(|(name, _)| name == group));
            host.commit();
            let reply = host.reply(id);
            let none = ErrorCode::NONE;
            assert_eq!(commit_errors(8, &reply), [none, none, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
            let returned = |index, offset, text: &str| ("t".to_string(), index, offset, 5, text.to_string());
            assert_eq!(fetch_all(&mut host, other, group), Ok(vec![returned(0, 10, "text"), returned(3, 7, "")]));
        }
        let empty = |name: &str| (name.to_string(), "Empty".to_string());
        assert_eq!(list(&mut host, id, &[], &[]), Ok(["", "a", "b", "c", "d"].map(empty).into()));
    }
}

#[test]
fn commits_of_one_iteration_are_batched() {
    let mut host = host_with(1, |config| config.set("offsets.topic.num.partitions", "1").unwrap());
    let topic = host.image().topic_by_name(OFFSETS_TOPIC).unwrap().id();
    let ids: Vec<_> = (0..50).map(|number| host.open(100 + number)).collect();
    let log = host.partition(topic, 0);
    let mut actions = vec![];
    let before = host.logs().log_end_offset(log);
    for (index, id) in ids.iter().enumerate() {
        let partitions = [partition(0, index as i64, None)];
        let request_topics =
            [OffsetCommitRequestTopic { name: "t", topic_id: TopicId::ZERO, partitions: (&partitions).into() }];
        let group = alloc::format!("g{index}");
        let request = OffsetCommitRequest {
            group_id: &group,
            generation_id_or_member_epoch: -1,
            topics: (&request_topics).into(),
            ..Default::default()
        };
        let frame = host.frame(8, &request);
        host.queue(Event::Frame { connection: *id, frame: frame.into() }, &mut actions);
    }
    host.execute(actions);
    host.tick();
    host.commit();
    assert_eq!(host.logs().log_end_offset(log), before + 50);
    let batches = host.logs().partition(log).unflushed().filter(|batch| batch.last_offset >= before).count();
    assert_eq!(batches, 1);
    for id in ids {
        let reply = host.reply(id);
        assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE]);
    }
}

#[test]
fn recompression_does_not_delay_commits() {
    let mut host = host_with(1, |config| {
        config.set("offsets.topic.num.partitions", "1").unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
    });
    host.create_topic("slow", 1, &[("compression.type", "gzip")]);
    let topic = host.image().topic_by_name(OFFSETS_TOPIC).unwrap().id();
    let log = host.partition(topic, 0);
    let producer = host.open(100);
    let id = host.open(101);
    let records = batch(&["x"; 4_000]);
    let partitions = [PartitionProduceData { index: 0, records: Some(&records) }; 10];
    let topics = [TopicProduceData { name: "slow", partition_data: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
    host.send(producer, 12, &request);
    assert!(host.has_more(), "recompression takes several iterations");
    let before = host.logs().log_end_offset(log);
    SimpleCommit { group: "g", partitions: &[partition(0, 5, None)] }.send(&mut host, id, 8, "t");
    assert!(host.has_more(), "recompression is still running");
    assert_eq!(host.logs().log_end_offset(log), before + 1);
    host.commit();
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE]);
}

#[test]
fn validates_offset_commit() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        let long = "é".repeat(4_097);
        let partitions = [partition(0, 1, Some(&long)), partition(1, 2, Some(&long[..8_192]))];
        SimpleCommit { group: "g", partitions: &partitions }.send(&mut host, id, 8, "t");
        host.commit();
        let reply = host.reply(id);
        assert_eq!(commit_errors(8, &reply), [ErrorCode::OFFSET_METADATA_TOO_LARGE, ErrorCode::NONE]);
        SimpleCommit { group: "g", partitions: &[partition(0, 1, None)] }.send(&mut host, id, 8, "nothing");
        let reply = host.reply(id);
        assert_eq!(commit_errors(8, &reply), [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
        // By topic id.
        let topic = host.image().topic_by_name("t").unwrap().id();
        for (topic_id, expected) in [(topic, ErrorCode::NONE), (TopicId([77; 16]), ErrorCode::UNKNOWN_TOPIC_ID)] {
            let partitions = [partition(2, 3, None)];
            let topics = [OffsetCommitRequestTopic { name: "", topic_id, partitions: (&partitions).into() }];
            let request = OffsetCommitRequest {
                group_id: "g",
                generation_id_or_member_epoch: -1,
                topics: (&topics).into(),
                ..Default::default()
            };
            host.send(id, 10, &request);
            host.commit();
            let reply = host.reply(id);
            assert_eq!(commit_errors(10, &reply), [expected]);
        }
        assert_eq!(offsets(&mut host, id, "g"), [(1, 2), (2, 3)]);
        // A member of an unknown group.
        for (version, expected) in [(8, ErrorCode::ILLEGAL_GENERATION), (9, ErrorCode::GROUP_ID_NOT_FOUND)] {
            let partitions = [partition(2, 3, None)];
            let topics =
                [OffsetCommitRequestTopic { name: "t", topic_id: TopicId::ZERO, partitions: (&partitions).into() }];
            let request = OffsetCommitRequest {
                group_id: "unknown",
                generation_id_or_member_epoch: 1,
                member_id: "m",
                topics: (&topics).into(),
                ..Default::default()
            };
            host.send(id, version, &request);
            let reply = host.reply(id);
            assert_eq!(commit_errors(version, &reply), [expected]);
        }
    }
}

#[test]
fn offset_fetch_versions_agree() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        assert_eq!(commit(&mut host, id, "g", 1, 42), ErrorCode::NONE);
        let topic_id = host.image().topic_by_name("t").unwrap().id();
        for version in 1..=10 {
            let old = [OffsetFetchRequestTopic { name: "t", partition_indexes: (&[1, 2]).into() }];
            let topics = [OffsetFetchRequestTopics { name: "t", topic_id, partition_indexes: (&[1, 2]).into() }];
            let groups = ["g", "nobody"].map(|group_id| OffsetFetchRequestGroup {
                group_id,
                topics: Some((&topics).into()),
                ..Default::default()
            });
            let request = match version < 8 {
                true => OffsetFetchRequest { group_id: "g", topics: Some((&old).into()), ..Default::default() },
                false => OffsetFetchRequest { groups: (&groups).into(), require_stable: true, ..Default::default() },
            };
            host.send(id, version, &request);
            let reply = host.reply(id);
            let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, version, &reply);
            assert_eq!(response.error_code, ErrorCode::NONE);
            if version < 8 {
                let returned = response.topics.first().unwrap();
                let returned: Vec<_> =
                    returned.partitions.iter().map(|it| (it.partition_index, it.committed_offset)).collect();
                assert_eq!(returned, [(1, 42), (2, -1)]);
                continue;
            }
            let returned: Vec<_> = response
                .groups
                .iter()
                .map(|group| {
                    let topic = group.topics.first().unwrap();
                    assert!(version < 10 || topic.topic_id == topic_id);
                    topic.partitions.iter().map(|it| (it.committed_offset, it.error_code)).collect::<Vec<_>>()
                })
                .collect();
            let none = ErrorCode::NONE;
            assert_eq!(returned, [[(42, none), (-1, none)], [(-1, none), (-1, none)]]);
        }
        // A null topic list means all topics, from version 2 on.
        let request = OffsetFetchRequest { group_id: "g", topics: None, ..Default::default() };
        host.send(id, 2, &request);
        let reply = host.reply(id);
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, 2, &reply);
        assert_eq!(response.topics.first().unwrap().partitions.first().unwrap().committed_offset, 42);
        // Unknown topic id.
        let topics =
            [OffsetFetchRequestTopics { topic_id: TopicId([9; 16]), partition_indexes: (&[1]).into(), name: "" }];
        let groups = [OffsetFetchRequestGroup { group_id: "g", topics: Some((&topics).into()), ..Default::default() }];
        host.send(id, 10, &OffsetFetchRequest { groups: (&groups).into(), ..Default::default() });
        let reply = host.reply(id);
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, 10, &reply);
        let partition = response.groups.first().unwrap().topics.first().unwrap().partitions.first().unwrap();
        assert_eq!((partition.error_code, partition.committed_offset), (ErrorCode::UNKNOWN_TOPIC_ID, -1));
    }
}

#[test]
fn require_stable_waits_for_pending_commits() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        let other = host.open(2);
        for version in [7, 9] {
            let offset = i64::from(version);
            SimpleCommit { group: "g", partitions: &[partition(0, offset, None)] }.send(&mut host, id, 8, "t");
            let old = [OffsetFetchRequestTopic { name: "t", partition_indexes: (&[0]).into() }];
            let topics =
                [OffsetFetchRequestTopics { name: "t", partition_indexes: (&[0]).into(), ..Default::default() }];
            let groups = ["g", "other"].map(|group_id| OffsetFetchRequestGroup {
                group_id,
                topics: Some((&topics).into()),
                ..Default::default()
            });
            let request = match version < 8 {
                true => OffsetFetchRequest { group_id: "g", topics: Some((&old).into()), ..Default::default() },
                false => OffsetFetchRequest { groups: (&groups).into(), ..Default::default() },
            };
            host.send(other, version, &OffsetFetchRequest { require_stable: true, ..request });
            assert!(host.try_reply(other).is_none(), "the commit is not durable");
            host.commit();
            host.reply(id);
            let reply = host.reply(other);
            let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, version, &reply);
            let returned = match version < 8 {
                true => response.topics.first().unwrap().partitions.first().unwrap().committed_offset,
                false => {
                    let group = response.groups.first().unwrap();
                    group.topics.first().unwrap().partitions.first().unwrap().committed_offset
                }
            };
            assert_eq!(returned, offset);
        }
    }
}

#[test]
fn groups_survive_shard_count_change() {
    for (before, after) in [(1, 1), (1, 3), (3, 1), (3, 2)] {
        let mut host = host(before);
        let mut members = vec![];
        for group in ["a", "b", "c"] {
            let mut member = Member::new(&mut host, on_shard((before - 1) as u16, 10 + members.len() as u64));
            member.join_alone(&mut host, group);
            assert_eq!(member.commit(&mut host, group, 5), ErrorCode::NONE);
            assert_eq!(member.heartbeat(&mut host, group), ErrorCode::NONE);
            members.push((group, member));
        }
        let id = host.open(3);
        assert_eq!(commit(&mut host, id, "simple", 3, 8), ErrorCode::NONE);
        host.restart_with(after);
        host.commit();
        let id = open(&mut host, after);
        for (group, member) in &mut members {
            assert_eq!(offsets(&mut host, id, group), [(0, 5)], "{before} to {after}");
            // Membership survives the restart.
            member.id = host.open(20);
            assert_eq!(member.heartbeat(&mut host, group), ErrorCode::NONE);
            assert_eq!(member.commit(&mut host, group, 6), ErrorCode::NONE);
            host.disconnect(member.id);
        }
        assert_eq!(offsets(&mut host, id, "simple"), [(3, 8)]);
        let state = |name: &str, state: &str| (name.to_string(), state.to_string());
        let groups = vec![state("a", "Stable"), state("b", "Stable"), state("c", "Stable"), state("simple", "Empty")];
        assert_eq!(list(&mut host, id, &[], &[]), Ok(groups));
        // Sessions expire without heartbeats.
        host.advance_ms(11_000);
        host.commit();
        let groups = ["a", "b", "c", "simple"].map(|name| state(name, "Empty"));
        assert_eq!(list(&mut host, id, &[" empty "], &["Classic"]), Ok(groups.into()));
        assert_eq!(list(&mut host, id, &["Stable"], &[]), Ok(vec![]));
        assert_eq!(list(&mut host, id, &[], &["consumer"]), Ok(vec![]));
    }
}

#[test]
fn describes_groups() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let mut member = Member::new(&mut host, on_shard((shards - 1) as u16, 10));
        member.join_alone(&mut host, "g");
        let id = open(&mut host, shards);
        assert_eq!(commit(&mut host, id, "simple", 3, 8), ErrorCode::NONE);
        for version in 0..=6 {
            let request = DescribeGroupsRequest {
                groups: (&["g", "simple", "nobody"]).into(),
                include_authorized_operations: version >= 3,
            };
            host.send(id, version, &request);
            let reply = host.reply(id);
            let response: DescribeGroupsResponse<'_> = decode(ApiKey::DescribeGroups, version, &reply);
            let returned: Vec<_> = response.groups.iter().collect();
            let row = |at: usize| {
                (
                    returned[at].group_state,
                    returned[at].protocol_type,
                    returned[at].protocol_data,
                    returned[at].error_code,
                )
            };
            assert_eq!(row(0), ("Stable", "consumer", "range", ErrorCode::NONE));
            assert_eq!(row(1), ("Empty", "", "", ErrorCode::NONE));
            let error = if version < 6 { ErrorCode::NONE } else { ErrorCode::GROUP_ID_NOT_FOUND };
            assert_eq!(row(2), ("Dead", "", "", error));
            let of_g = returned[0].members.first().unwrap();
            assert_eq!((of_g.client_id, of_g.client_host), ("test", "/127.0.0.1"));
            assert_eq!((of_g.member_id, of_g.member_assignment), (&*member.member_id, &b"mine"[..]));
            if version >= 3 {
                assert_eq!(returned[0].authorized_operations, 3_400);
            }
        }
    }
}

#[test]
fn deletes_only_empty_groups() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let mut member = Member::new(&mut host, on_shard((shards - 1) as u16, 10));
        member.join_alone(&mut host, "g");
        let id = open(&mut host, shards);
        for group in ["a", "b"] {
            assert_eq!(commit(&mut host, id, group, 3, 8), ErrorCode::NONE);
        }
        let names = ["a", "g", "nobody", "b"];
        host.send(id, 2, &DeleteGroupsRequest { groups_names: (&names).into() });
        assert!(host.try_reply(id).is_none(), "not durable yet");
        let other = host.open(4);
        let state = |name: &str, state: &str| (name.to_string(), state.to_string());
        let all = vec![state("a", "Empty"), state("b", "Empty"), state("g", "Stable")];
        assert_eq!(list(&mut host, other, &[], &[]), Ok(all));
        assert_eq!(offsets(&mut host, other, "a"), [(3, 8)], "offsets stay visible until the deletion is durable");
        host.commit();
        let reply = host.reply(id);
        let response: DeleteGroupsResponse<'_> = decode(ApiKey::DeleteGroups, 2, &reply);
        let returned: Vec<_> = response.results.iter().map(|it| (it.group_id, it.error_code)).collect();
        let none = ErrorCode::NONE;
        let expected =
            [("a", none), ("g", ErrorCode::NON_EMPTY_GROUP), ("nobody", ErrorCode::GROUP_ID_NOT_FOUND), ("b", none)];
        assert_eq!(returned, expected);
        let assert_deleted = |host: &mut TestBroker, id| {
            assert_eq!(list(host, id, &[], &[]), Ok(vec![("g".to_string(), "Stable".to_string())]));
            assert_eq!(offsets(host, id, "a"), []);
        };
        assert_deleted(&mut host, id);
        host.restart_with(1);
        host.commit();
        let id = host.open(1);
        assert_deleted(&mut host, id);
        assert_eq!(commit(&mut host, id, "a", 1, 1), ErrorCode::NONE, "group id is reusable");
    }
}

#[test]
fn deleting_offsets_topic_unloads_groups() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let id = open(&mut host, shards);
        assert_eq!(commit(&mut host, id, "g", 0, 5), ErrorCode::NONE);
        let mut waits = Member::new(&mut host, 10);
        waits.join_alone(&mut host, "m");
        let second = Member::new(&mut host, 11);
        second.send_join_as(&mut host, 0, "m", ("range", b"x"));
        assert!(host.try_reply(second.id).is_none(), "it waits for the first member");
        host.delete_topic(OFFSETS_TOPIC);
        host.commit();
        let reply = host.reply(second.id);
        let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 0, &reply);
        assert_eq!(response.error_code, ErrorCode::NOT_COORDINATOR);
        assert_eq!(fetch_all(&mut host, id, "g"), Err(ErrorCode::NOT_COORDINATOR));
        assert_eq!(waits.heartbeat(&mut host, "m"), ErrorCode::NOT_COORDINATOR);
        assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]));
    }
}

#[test]
fn shutdown_fails_joins_and_completes_commits() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let mut first = Member::new(&mut host, on_shard((shards - 1) as u16, 10));
        first.join_alone(&mut host, "m");
        let second = Member::new(&mut host, on_shard((shards - 1) as u16, 11));
        second.send_join_as(&mut host, 0, "m", ("range", b"x"));
        let id = host.open(on_shard((shards - 1) as u16, 12));
        SimpleCommit { group: "g", partitions: &[partition(0, 10, None)] }.send(&mut host, id, 8, "t");
        host.stop_all();
        let reply = host.reply(second.id);
        let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 0, &reply);
        assert_eq!(response.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        assert!(host.try_reply(id).is_none(), "not durable yet");
        host.commit();
        let reply = host.reply(id);
        assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE]);
        let before = host.now.monotonic;
        host.restart();
        assert!(host.now.monotonic < before + Micros::from_secs(1), "shutdown was not delayed");
        host.commit();
        let id = open(&mut host, shards);
        assert_eq!(offsets(&mut host, id, "g"), [(0, 10)]);
    }
}

#[test]
fn returns_load_in_progress_while_loading() {
    let mut host = host_with(1, |config| config.set("offsets.topic.num.partitions", "1").unwrap());
    let id = host.open(1);
    let text = "x".repeat(4_000);
    let mut expected = vec![];
    for round in 0..400_i64 {
        let group = alloc::format!("g{}", round % 7);
        let partitions = [partition((round % 4) as i32, round, Some(&text))];
        SimpleCommit { group: &group, partitions: &partitions }.send(&mut host, id, 8, "t");
        if round >= 393 {
            expected.push((group, round));
        }
    }
    host.commit();
    let mut member = Member::new(&mut host, 10);
    member.join_alone(&mut host, "m");
    host.restart();
    let id = host.open(1);
    member.id = host.open(2);
    assert_eq!(fetch_all(&mut host, id, "g1"), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    assert_eq!(list(&mut host, id, &[], &[]), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    assert_eq!(member.heartbeat(&mut host, "m"), ErrorCode::NONE, "no rejoin is needed");
    SimpleCommit { group: "g1", partitions: &[partition(0, 1, None)] }.send(&mut host, id, 8, "t");
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::COORDINATOR_LOAD_IN_PROGRESS]);
    host.fail_reads();
    assert_eq!(fetch_all(&mut host, id, "g1"), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    host.advance_ms(1_001);
    host.commit();
    for (group, offset) in expected {
        assert!(fetch_all(&mut host, id, &group).unwrap().iter().any(|it| it.2 == offset && it.4 == text));
    }
    assert_eq!(member.heartbeat(&mut host, "m"), ErrorCode::NONE);
}

#[test]
fn full_disk_returns_retriable_error() {
    let mut host = host(1);
    let id = host.open(1);
    assert_eq!(commit(&mut host, id, "g", 0, 5), ErrorCode::NONE);
    host.event(Event::FreeSpace { bytes: 0, total_bytes: 1 << 40 });
    SimpleCommit { group: "g", partitions: &[partition(0, 6, None)] }.send(&mut host, id, 8, "t");
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::NOT_COORDINATOR]);
    SimpleCommit { group: "new", partitions: &[partition(0, 6, None)] }.send(&mut host, id, 8, "t");
    host.reply(id);
    host.send(id, 2, &DeleteGroupsRequest { groups_names: (&["g"]).into() });
    let reply = host.reply(id);
    let response: DeleteGroupsResponse<'_> = decode(ApiKey::DeleteGroups, 2, &reply);
    assert_eq!(response.results.first().unwrap().error_code, ErrorCode::NOT_COORDINATOR);
    assert_eq!(offsets(&mut host, id, "g"), [(0, 5)]);
    assert_eq!(list(&mut host, id, &[], &[]).unwrap().len(), 1, "the new group was not created");
    host.event(Event::FreeSpace { bytes: 1 << 39, total_bytes: 1 << 40 });
    assert_eq!(commit(&mut host, id, "g", 0, 7), ErrorCode::NONE, "the group is still there");
    assert_eq!(offsets(&mut host, id, "g"), [(0, 7)]);
}

#[test]
fn commit_waits_for_log_capacity() {
    let mut host = host_with(1, small_tail_cache);
    let id = host.open(1);
    host.fill_tail_cache(0, 10);
    SimpleCommit { group: "g", partitions: &[partition(0, 6, None)] }.send(&mut host, id, 8, "t");
    assert!(host.try_reply(id).is_none());
    host.advance_ms(5_001);
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::COORDINATOR_NOT_AVAILABLE]);
    host.resume_write_back();
    host.tick();
    host.commit();
    assert_eq!(offsets(&mut host, id, "g"), [(0, 6)], "the timed-out commit still completes");
}

#[test]
fn disconnect_releases_delayed_requests() {
    for shards in [1, 3] {
        let mut host = host(shards);
        let mut first = Member::new(&mut host, on_shard((shards - 1) as u16, 10));
        first.join_alone(&mut host, "m");
        let second = Member::new(&mut host, on_shard((shards - 1) as u16, 11));
        second.send_join_as(&mut host, 0, "m", ("range", b"x"));
        let third = open(&mut host, shards);
        SimpleCommit { group: "g", partitions: &[partition(0, 10, None)] }.send(&mut host, third, 8, "t");
        host.disconnect(second.id);
        host.disconnect(third);
        host.commit();
        host.advance_ms(30_000);
        host.commit();
        let id = open(&mut host, shards);
        assert_eq!(offsets(&mut host, id, "g"), [(0, 10)], "the commit still completes");
        for shard in 0..shards as u16 {
            assert_eq!(host.server_of(shard).size().1, 0, "no delayed requests remain");
        }
    }
}

#[test]
fn offset_memory_is_bounded() {
    let mut host = host_with(1, |config| {
        config.set("corelog.memory.bytes", "67108864").unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
    });
    host.create_topic("wide", 10_000, &[]);
    host.commit();
    let id = host.open(1);
    let text = "x".repeat(2_000);
    let mut rejected = 0;
    for first in (0..10_000).step_by(400) {
        let partitions: Vec<_> = (first..first + 400).map(|index| partition(index, 1, Some(&text))).collect();
        SimpleCommit { group: "g", partitions: &partitions }.send(&mut host, id, 8, "wide");
        host.commit();
        let reply = host.reply(id);
        rejected += commit_errors(8, &reply).iter().filter(|it| **it == ErrorCode::INVALID_COMMIT_OFFSET_SIZE).count();
    }
    // An eighth of the memory.
    let taken = offsets(&mut host, id, "g").len();
    assert_eq!(taken, 10_000 - rejected);
    assert!((3_600..=4_400).contains(&taken), "{taken} were taken");
    // Existing offsets can still be updated.
    SimpleCommit { group: "g", partitions: &[partition(0, 2, None)] }.send(&mut host, id, 8, "wide");
    host.commit();
    let reply = host.reply(id);
    assert_eq!(commit_errors(8, &reply), [ErrorCode::NONE]);
}

#[test]
fn full_offset_memory_does_not_block_existing_groups() {
    let mut host = host_with(1, |config| {
        config.set("corelog.memory.bytes", "67108864").unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
    });
    Member::new(&mut host, 10).join_alone(&mut host, "used");
    let id = host.open(1);
    let name = "g".repeat(20_000);
    let text = "x".repeat(4_000);
    let mut commit = |number: usize, text: Option<&str>| {
        let partitions: Vec<_> = (0..4).map(|index| partition(index, 1, text)).collect();
        let group = alloc::format!("{name}{number}");
        SimpleCommit { group: &group, partitions: &partitions }.send(&mut host, id, 7, "t");
        host.commit();
        commit_errors(7, &host.reply(id)) == [ErrorCode::NONE; 4]
    };
    let all = (0..).find(|number| !commit(*number, None)).unwrap();
    assert!((150..250).contains(&all), "{all} groups");
    // Existing offsets may grow.
    assert!((0..3).all(|number| commit(number, Some(&text))));
    let mut rejection = |group: &str, version: i16, metadata: &[u8]| {
        let member = Member::new(&mut host, 11);
        member.send_join_as(&mut host, version, group, ("range", metadata));
        let reply = host.try_reply(member.id);
        host.disconnect(member.id);
        reply.map(|reply| decode::<JoinGroupResponse<'_>>(ApiKey::JoinGroup, version, &reply).error_code)
    };
    assert_eq!(rejection(&name, 5, b""), Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!(rejection("used", 5, b""), Some(ErrorCode::MEMBER_ID_REQUIRED));
    // Members have a separate budget.
    assert_eq!(rejection("used", 0, &vec![0; 2 << 20]), Some(ErrorCode::UNKNOWN_SERVER_ERROR), "too large to persist");
    for _ in 0..4 {
        assert_eq!(rejection("used", 0, &vec![0; 1_000_000]), None, "it waits for the others");
    }
    assert_eq!(rejection("used", 0, &vec![0; 1_000_000]), Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
}

#[test]
fn metrics_list_every_group() {
    let mut host = host(1);
    let id = open(&mut host, 1);
    for number in 0..1_100 {
        let group = &alloc::format!("g{number}");
        SimpleCommit { group, partitions: &[partition(0, 7, None)] }.send(&mut host, id, 7, "t");
        host.commit();
        assert_eq!(commit_errors(7, &host.reply(id)), [ErrorCode::NONE]);
    }
    assert_eq!(host.shard().metrics().groups.len(), 1_100);
}

#[test]
fn metrics_include_groups_with_long_ids() {
    let mut host = host(1);
    let id = open(&mut host, 1);
    let long = "g".repeat(30_000);
    for group in ["g", &long] {
        SimpleCommit { group, partitions: &[partition(0, 7, None)] }.send(&mut host, id, 7, "t");
        host.commit();
        assert_eq!(commit_errors(7, &host.reply(id)), [ErrorCode::NONE]);
    }
    let metrics = host.shard().metrics();
    let reported: Vec<_> = metrics.groups.iter().map(|group| (&*group.group, group.committed.len())).collect();
    assert_eq!((metrics.group_count, reported), (2, vec![("g", 1), (&long, 1)]));
}

#[test]
fn rejected_joins_use_no_memory() {
    let mut host = host_with(1, |config| config.set("corelog.memory.bytes", "67108864").unwrap());
    let mut member = Member::new(&mut host, 10);
    member.join_alone(&mut host, "g");
    let incompatible = Member::new(&mut host, 11);
    let metadata = vec![0; 100_000];
    for _ in 0..200 {
        incompatible.send_join_as(&mut host, 5, "g", ("roundrobin", &metadata));
        let reply = host.reply(incompatible.id);
        let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 5, &reply);
        assert_eq!(response.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    }
    assert_eq!(commit(&mut host, incompatible.id, "other", 0, 5), ErrorCode::NONE);
    Member::new(&mut host, 12).join_alone(&mut host, "another");
}

#[test]
fn response_size_is_bounded_for_repeated_entries() {
    let mut host = host(1);
    let id = host.open(1);
    let text = "x".repeat(4_000);
    SimpleCommit { group: "g", partitions: &[partition(0, 10, Some(&text))] }.send(&mut host, id, 8, "t");
    host.commit();
    host.reply(id);
    let indexes = vec![0; 10_000];
    for version in [1, 9] {
        let old = [OffsetFetchRequestTopic { name: "t", partition_indexes: (&indexes).into() }];
        let topics =
            [OffsetFetchRequestTopics { name: "t", partition_indexes: (&indexes).into(), ..Default::default() }];
        let groups = [OffsetFetchRequestGroup { group_id: "g", topics: Some((&topics).into()), ..Default::default() }];
        let request = match version < 8 {
            true => OffsetFetchRequest { group_id: "g", topics: Some((&old).into()), ..Default::default() },
            false => OffsetFetchRequest { groups: (&groups).into(), ..Default::default() },
        };
        host.send(id, version, &request);
        let reply = host.reply(id);
        assert!((1 << 20..2 << 20).contains(&reply.len()), "{} bytes", reply.len());
    }
    let mut member = Member::new(&mut host, 10);
    member.send_join_as(&mut host, 0, "members", ("range", &vec![0; 10_000]));
    host.advance_ms(1);
    let reply = host.reply(member.id);
    let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 0, &reply);
    member.member_id = response.member_id.to_string();
    member.generation = response.generation_id;
    member.send_sync(&mut host, "members");
    host.commit();
    let names = vec!["members"; 10_000];
    host.send(id, 4, &DescribeGroupsRequest { groups: (&names).into(), ..Default::default() });
    let reply = host.reply(id);
    assert!((1 << 20..2 << 20).contains(&reply.len()), "{} bytes", reply.len());
    let response: DescribeGroupsResponse<'_> = decode(ApiKey::DescribeGroups, 4, &reply);
    assert_eq!(response.groups.len(), names.len());
    assert_eq!(response.groups.iter().last().unwrap().error_code, ErrorCode::UNKNOWN_SERVER_ERROR);
}
