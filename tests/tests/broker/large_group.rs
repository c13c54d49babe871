//! Rebalancing a group of 1,000 members, each on its own connection.

use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, decode};
use corelog_wire::api::heartbeat::HeartbeatRequest;
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use corelog_wire::error_code::ErrorCode;

const MEMBERS: usize = 1_000;
const GROUP: &str = "large";
const JOIN_VERSION: i16 = 9;
const SYNC_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;

/// Bound on one rebalance. It normally takes under a second; the bound catches quadratic behavior.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(20);

struct Member {
    client: Client,
    id: String,
    generation: i32,
}

fn member(broker: &Broker) -> Member {
    let client = Client::connect(broker.address()).expect("connect");
    Member { client, id: String::new(), generation: -1 }
}

impl Member {
    fn send_join(&mut self) {
        let protocols = [JoinGroupRequestProtocol { name: "own", metadata: b"what it wants" }];
        let request = JoinGroupRequest {
            group_id: GROUP,
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 60_000,
            member_id: &self.id,
            protocol_type: "test",
            protocols: (&protocols).into(),
            ..Default::default()
        };
        self.client.send(JOIN_VERSION, &request).expect("send request");
    }

    /// Returns the error code and, for the leader, all member IDs.
    fn receive_join(&mut self) -> (ErrorCode, Vec<String>) {
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<JoinGroupRequest<'_>>(&frame, JOIN_VERSION).expect("decode response");
        self.id = response.member_id.to_owned();
        self.generation = response.generation_id;
        (response.error_code, response.members.iter().map(|member| member.member_id.to_owned()).collect())
    }

    fn send_sync(&mut self, assigned: &[String]) {
        let mut assignments = Vec::with_capacity(assigned.len());
        for id in assigned {
            assignments.push(SyncGroupRequestAssignment { member_id: id, assignment: id.as_bytes() });
        }
        let request = SyncGroupRequest {
            group_id: GROUP,
            generation_id: self.generation,
            member_id: &self.id,
            protocol_type: Some("test"),
            protocol_name: Some("own"),
            assignments: (&assignments).into(),
            ..Default::default()
        };
        self.client.send(SYNC_VERSION, &request).expect("send request");
    }

    fn receive_sync(&mut self) {
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<SyncGroupRequest<'_>>(&frame, SYNC_VERSION).expect("decode response");
        assert_eq!((response.error_code, response.assignment), (ErrorCode::NONE, self.id.as_bytes()));
    }

    fn send_heartbeat(&mut self) {
        let generation_id = self.generation;
        let member_id = self.id.as_str();
        let request = HeartbeatRequest { group_id: GROUP, generation_id, member_id, ..Default::default() };
        self.client.send(HEARTBEAT_VERSION, &request).expect("send request");
    }

    fn receive_heartbeat(&mut self) -> ErrorCode {
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<HeartbeatRequest<'_>>(&frame, HEARTBEAT_VERSION).expect("decode response");
        response.error_code
    }
}

/// Joins and syncs all members, and returns their common generation.
fn rebalance(broker: &Broker, members: &mut [Member], label: &str) -> i32 {
    let began = Instant::now();
    let cpu_time = broker.cpu_time();
    // Obtain member IDs first: a rebalance waits only for known and pending members.
    let mut new: Vec<_> = members.iter_mut().filter(|member| member.id.is_empty()).collect();
    new.iter_mut().for_each(|member| member.send_join());
    for member in new {
        assert_eq!(member.receive_join().0, ErrorCode::MEMBER_ID_REQUIRED);
    }
    members.iter_mut().for_each(Member::send_join);
    let mut leader = Vec::new();
    for (index, member) in members.iter_mut().enumerate() {
        let (error, ids) = member.receive_join();
        assert_eq!(error, ErrorCode::NONE);
        if !ids.is_empty() {
            assert_eq!(ids.len(), MEMBERS);
            leader.push((index, ids));
        }
    }
    let [(leader, ids)] = &leader[..] else { panic!("expected one leader, got {}", leader.len()) };
    for (index, member) in members.iter_mut().enumerate() {
        member.send_sync(if index == *leader { ids } else { &[] });
    }
    members.iter_mut().for_each(Member::receive_sync);
    let took = began.elapsed();
    assert!(took < REBALANCE_TIMEOUT, "{label}: {took:?}");
    println!("{label}: {took:?}, {:?} of the broker's CPU", broker.cpu_time().saturating_sub(cpu_time));
    let generation = members[0].generation;
    assert!(members.iter().all(|member| member.generation == generation));
    generation
}

/// Sends a heartbeat from each member and returns the deduplicated error codes.
fn heartbeats(members: &mut [Member]) -> Vec<ErrorCode> {
    members.iter_mut().for_each(Member::send_heartbeat);
    let mut codes: Vec<_> = members.iter_mut().map(Member::receive_heartbeat).collect();
    codes.dedup();
    codes
}

#[test]
#[ignore = "full tier"]
fn thousand_members_rebalance() {
    let broker = Options::new().cores(2).set("group.initial.rebalance.delay.ms", "3000").start();
    let mut members: Vec<_> = (0..MEMBERS).map(|_| member(&broker)).collect();
    members[0].client.await_coordinator(GROUP).expect("a coordinator");
    let first = rebalance(&broker, &mut members, "initial join");
    assert_eq!(heartbeats(&mut members), [ErrorCode::NONE]);
    let leaving = members.split_off(MEMBERS - 100);
    let ids: Vec<_> = leaving.iter().map(|member| member.id.as_str()).collect();
    assert_eq!(members[0].client.leave_group(GROUP, &ids).expect("response"), ErrorCode::NONE);
    assert_eq!(heartbeats(&mut members), [ErrorCode::REBALANCE_IN_PROGRESS]);
    members.extend((0..100).map(|_| member(&broker)));
    let second = rebalance(&broker, &mut members, "a tenth is replaced");
    assert!(second <= first + 2, "from generation {first} to {second}");
    assert_eq!(heartbeats(&mut members), [ErrorCode::NONE]);
}
