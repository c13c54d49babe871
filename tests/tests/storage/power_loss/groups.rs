//! Acknowledged offset commits and group deletions survive crashes at I/O boundaries, also when the shard count
//! changes.

use std::collections::BTreeMap;

use corelog_base::config::BrokerConfig;
use corelog_base::types::{ConnectionId, Instant, Now};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::{Node, decode};
use corelog_tests::sim::random::Random;
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use corelog_wire::api::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, GROUP_KEY};
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::power_loss::model::{BLOCK, config};

const GROUPS: usize = 7;
const COMMIT: i16 = 8;
const FETCH: i16 = 9;
const DELETE: i16 = 2;
/// Maximum pipelined commits per group.
const IN_FLIGHT_MAX: usize = 3;

/// Expected state of a group.
#[derive(Clone, Debug, Default)]
struct GroupModel {
    /// Highest acknowledged offset. `None` before the first commit and after a deletion.
    acknowledged: Option<i64>,
    /// Offsets below this were deleted with the group.
    lowest: i64,
    /// Highest offset sent.
    last_sent: i64,
    delete_pending: bool,
}

enum PendingRequest {
    Commit(i64),
    Delete,
}

struct World {
    node: Node,
    config: BrokerConfig,
    groups: Vec<(String, ConnectionId, GroupModel)>,
    in_flight: Vec<std::collections::VecDeque<PendingRequest>>,
}

fn settings() -> BrokerConfig {
    let mut config = config(65_536, 1 << 20);
    for (key, value) in [("offsets.topic.num.partitions", "3"), ("offsets.topic.segment.bytes", "6000")] {
        config.set(key, value).unwrap();
    }
    config
}

impl World {
    fn new(seed: u64, shards: u32) -> Self {
        let config = settings();
        let now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
        let disk = FaultDisk::new(BLOCK, seed);
        let started = Node::start_with(disk, &config, now, false, shards);
        let (mut node, _) = started.map_err(|(_, error)| error).unwrap();
        node.run_until_idle();
        let id = node.connect();
        node.send(id, 4, &FindCoordinatorRequest { key: "", key_type: GROUP_KEY, coordinator_keys: (&["g"]).into() });
        let topics = [CreatableTopic { name: "t", num_partitions: 1, replication_factor: 1, ..Default::default() }];
        node.send(id, 5, &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 5_000, validate_only: false });
        node.run_until_idle();
        assert!(node.reply(id).is_some() && node.reply(id).is_some(), "{:?}", node.messages);
        let groups = (0..GROUPS).map(|at| (format!("group-{at}"), node.connect(), GroupModel::default())).collect();
        Self { node, config, groups, in_flight: (0..GROUPS).map(|_| Default::default()).collect() }
    }

    fn send_request(&mut self, at: usize, random: &mut Random) {
        let (name, id, model) = &mut self.groups[at];
        let in_flight = &mut self.in_flight[at];
        if in_flight.iter().any(|it| matches!(it, PendingRequest::Delete)) || in_flight.len() >= IN_FLIGHT_MAX {
            return;
        }
        if random.chance(6) && in_flight.is_empty() && model.acknowledged.is_some() {
            model.delete_pending = true;
            in_flight.push_back(PendingRequest::Delete);
            self.node.send(*id, DELETE, &DeleteGroupsRequest { groups_names: (&[name.as_str()]).into() });
            return;
        }
        model.last_sent += 1;
        let text = "x".repeat(random.below(300));
        let partitions = [OffsetCommitRequestPartition {
            partition_index: 0,
            committed_offset: model.last_sent,
            committed_leader_epoch: -1,
            committed_metadata: Some(&text),
        }];
        let topics =
            [OffsetCommitRequestTopic { name: "t", topic_id: TopicId::ZERO, partitions: (&partitions).into() }];
        let request = OffsetCommitRequest {
            group_id: name,
            generation_id_or_member_epoch: -1,
            topics: (&topics).into(),
            ..Default::default()
        };
        in_flight.push_back(PendingRequest::Commit(model.last_sent));
        self.node.send(*id, COMMIT, &request);
    }

    fn take_responses(&mut self) {
        for ((_, id, model), in_flight) in self.groups.iter_mut().zip(&mut self.in_flight) {
            while let Some(reply) = self.node.reply(*id) {
                match in_flight.pop_front().expect("pending request") {
                    PendingRequest::Commit(offset) => {
                        let response: OffsetCommitResponse<'_> = decode(ApiKey::OffsetCommit, COMMIT, &reply);
                        let partition = response.topics.first().unwrap().partitions.first().unwrap();
                        assert_eq!(partition.error_code, ErrorCode::NONE);
                        model.acknowledged = Some(offset);
                    }
                    PendingRequest::Delete => {
                        let response: DeleteGroupsResponse<'_> = decode(ApiKey::DeleteGroups, DELETE, &reply);
                        assert_eq!(response.results.first().unwrap().error_code, ErrorCode::NONE);
                        model.acknowledged = None;
                        model.lowest = model.last_sent + 1;
                        model.delete_pending = false;
                    }
                }
            }
        }
    }
}

/// Recovers `disk` and verifies the committed offsets against the model.
fn check(disk: FaultDisk, world: &World, shards: u32) {
    let started = Node::start_with(disk, &world.config, world.node.now, false, shards);
    let (mut node, _) = started.map_err(|(_, error)| error).unwrap();
    node.run_until_idle();
    let id = node.connect();
    let mut fetched = BTreeMap::new();
    for (name, ..) in &world.groups {
        let groups = [OffsetFetchRequestGroup { group_id: name, topics: None, ..Default::default() }];
        node.send(id, FETCH, &OffsetFetchRequest { groups: (&groups).into(), ..Default::default() });
        node.run_until_idle();
        let reply = node.reply(id).expect("everything is loaded");
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, FETCH, &reply);
        let group = response.groups.first().unwrap();
        assert_eq!(group.error_code, ErrorCode::NONE);
        let offset = group.topics.first().map(|topic| topic.partitions.first().unwrap().committed_offset);
        fetched.insert(name.clone(), offset);
    }
    for (name, _, model) in &world.groups {
        match fetched[name] {
            Some(offset) => {
                let range = model.acknowledged.unwrap_or(model.lowest).max(1)..=model.last_sent;
                assert!(range.contains(&offset), "{name}: offset {offset}, expected {model:?}");
            }
            None => {
                let may_be_none = model.acknowledged.is_none() || model.delete_pending;
                assert!(may_be_none, "{name}: no offset, expected {model:?}");
            }
        }
    }
}

fn run_with_crashes(seed: u64, shards: u32, other_shards: u32) {
    let mut random = Random::new(seed);
    let mut world = World::new(seed, shards);
    let mut cuts = 0;
    let mut boundary = 0_u64;
    for _ in 0..220 {
        for _ in 0..random.below(3) {
            let at = random.below(GROUPS);
            world.send_request(at, &mut random);
        }
        for _ in 0..random.below(5) {
            if world.node.disk.in_flight() > 0 {
                boundary += 1;
                if boundary.is_multiple_of(5) {
                    cuts += 1;
                    let disk = match cuts % 4 {
                        0 => world.node.disk.kill(boundary),
                        _ => world.node.disk.restart(boundary),
                    };
                    check(disk, &world, if cuts % 2 == 0 { shards } else { other_shards });
                }
            }
            world.node.advance();
            world.take_responses();
        }
        world.node.advance_time_us(700);
        world.take_responses();
    }
    world.node.run_until_idle();
    world.take_responses();
    assert!(world.in_flight.iter().all(|it| it.is_empty()), "requests still pending: {:?}", world.node.messages);
    assert!(world.groups.iter().all(|(.., model)| model.last_sent > 5), "every group has committed");
    assert!(cuts > 30, "{cuts} cuts");
}

#[test]
fn commits_survive_power_loss() {
    run_with_crashes(1, 1, 2);
}

#[test]
fn commits_survive_power_loss_on_several_shards() {
    run_with_crashes(2, 3, 1);
}
