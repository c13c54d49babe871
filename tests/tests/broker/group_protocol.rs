//! Classic group protocol transcripts, compared with those of Apache Kafka.
//!
//! Set `CORELOG_TEST_BOOTSTRAP` to verify the expected lines against Kafka. Member IDs appear as letters in order of
//! first use.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, WAIT_MAX, decode};
use corelog_tests::harness::groups::Group;
use corelog_wire::api::describe_groups::DescribeGroupsRequest;
use corelog_wire::api::heartbeat::HeartbeatRequest;
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use corelog_wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use corelog_wire::error_code::ErrorCode;

const SYNC_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;
const LEAVE_VERSION: i16 = 5;
const COMMIT_VERSION: i16 = 8;
const DESCRIBE_VERSION: i16 = 5;

/// A JoinGroup request.
#[derive(Clone, Copy)]
struct Join<'a> {
    version: i16,
    member: &'a str,
    instance: Option<&'a str>,
    kind: &'a str,
    protocols: &'a [(&'a str, &'a [u8])],
    session_ms: i32,
}

/// Consumer subscription v1 for the test topic, without user data or owned partitions.
const METADATA: &[u8] = b"\0\x01\0\0\0\x01\0\x07answers\xff\xff\xff\xff\0\0\0\0";
const OTHER_METADATA: &[u8] = b"\0\x01\0\0\0\x01\0\x05other\xff\xff\xff\xff\0\0\0\0";

/// Before v4, a member joins without the MEMBER_ID_REQUIRED round trip (KIP-394).
const JOIN_V3: Join<'static> = Join {
    version: 3,
    member: "",
    instance: None,
    kind: "consumer",
    protocols: &[("range", METADATA)],
    session_ms: 30_000,
};
const JOIN_V9: Join<'static> = Join { version: 9, ..JOIN_V3 };

/// A group and the transcript of its responses.
struct Transcript {
    broker: Broker,
    group: String,
    letters: BTreeMap<String, char>,
    lines: Vec<String>,
    client: Client,
}

impl Transcript {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_micros();
        let group = format!("answers-{now}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let options = Options::new().cores(1).set("offsets.commit.timeout.ms", "60000");
        let broker = options.set("group.initial.rebalance.delay.ms", "5000").start_or_external();
        let mut client = Client::connect(broker.address()).expect("connect");
        client.await_coordinator(&group).expect("a coordinator");
        let mut transcript = Self { broker, group, letters: BTreeMap::new(), lines: Vec::new(), client };
        transcript.create_topic();
        // The coordinator may still be loading.
        let deadline = Instant::now() + WAIT_MAX;
        while transcript.commit_code("", None, -1).is_retriable() {
            assert!(Instant::now() < deadline, "timed out waiting for the coordinator");
        }
        transcript
    }

    fn create_topic(&mut self) {
        let code = self.client.create_topic("answers", 1).expect("response");
        assert!([ErrorCode::NONE, ErrorCode::TOPIC_ALREADY_EXISTS].contains(&code), "{code}");
    }

    fn connect(&self) -> Client {
        Client::connect(self.broker.address()).expect("connect")
    }

    fn letter(&mut self, id: &str) -> String {
        if id.is_empty() || id == "stranger" {
            return if id.is_empty() { "-".into() } else { id.into() };
        }
        let next = char::from(b'A' + u8::try_from(self.letters.len()).expect("in range"));
        self.letters.entry(id.to_owned()).or_insert(next).to_string()
    }

    fn record(&mut self, label: &str, line: &str) {
        self.lines.push(format!("{label}: {line}"));
    }

    fn send_join(&self, client: &mut Client, join: Join<'_>) {
        let mut protocols = Vec::new();
        for (name, metadata) in join.protocols {
            protocols.push(JoinGroupRequestProtocol { name, metadata });
        }
        let request = JoinGroupRequest {
            group_id: &self.group,
            session_timeout_ms: join.session_ms,
            rebalance_timeout_ms: 30_000,
            member_id: join.member,
            group_instance_id: join.instance,
            protocol_type: join.kind,
            protocols: (&protocols).into(),
            ..Default::default()
        };
        client.send(join.version, &request).expect("send request");
    }

    /// Records a JoinGroup response and returns the member ID.
    fn receive_join(&mut self, label: &str, client: &mut Client, version: i16) -> String {
        let frame = client.receive().expect("response");
        let (_, response) = decode::<JoinGroupRequest<'_>>(&frame, version).expect("decode response");
        let member_letter = self.letter(response.member_id);
        let leader = self.letter(response.leader);
        let mut members: Vec<_> = response.members.iter().map(|member| self.letter(member.member_id)).collect();
        members.sort_unstable();
        let line = format!(
            "{} {member_letter} generation {} {}/{} leader {leader} of [{}]{}",
            response.error_code,
            response.generation_id,
            response.protocol_type.unwrap_or("null"),
            response.protocol_name.unwrap_or("null"),
            members.join(" "),
            if response.skip_assignment { " skips" } else { "" },
        );
        self.record(label, &line);
        response.member_id.to_owned()
    }

    fn join(&mut self, label: &str, client: &mut Client, join: Join<'_>) -> String {
        self.send_join(client, join);
        self.receive_join(label, client, join.version)
    }

    /// Joins `clients` to an empty group without recording. Returns their member IDs, leader first.
    fn form_group(&mut self, clients: &mut [Client], joins: &[Join<'_>]) -> Vec<String> {
        for (index, (client, join)) in clients.iter_mut().zip(joins).enumerate() {
            self.send_join(client, *join);
            let deadline = Instant::now() + WAIT_MAX;
            let has_joined = |group: Group| group.clients.len() > index;
            while !self.client.describe_group(&self.group).expect("response").is_some_and(has_joined) {
                assert!(Instant::now() < deadline, "member {index} is not seen");
            }
        }
        let lines = self.lines.len();
        let joining = clients.iter_mut().zip(joins);
        let ids = joining.map(|(client, join)| self.receive_join("settles", client, join.version)).collect();
        self.lines.truncate(lines);
        ids
    }

    fn send_sync(&self, client: &mut Client, sync: Sync<'_>) {
        let mut assignments = Vec::new();
        for id in sync.assigns {
            assignments.push(SyncGroupRequestAssignment { member_id: id, assignment: id.as_bytes() });
        }
        let request = SyncGroupRequest {
            group_id: &self.group,
            generation_id: sync.generation,
            member_id: sync.member,
            group_instance_id: sync.instance,
            protocol_type: sync.kind,
            protocol_name: sync.protocol,
            assignments: (&assignments).into(),
        };
        client.send(SYNC_VERSION, &request).expect("send request");
    }

    fn receive_sync(&mut self, label: &str, client: &mut Client) {
        let frame = client.receive().expect("response");
        let (_, response) = decode::<SyncGroupRequest<'_>>(&frame, SYNC_VERSION).expect("decode response");
        let assigned = self.letter(std::str::from_utf8(response.assignment).expect("an id"));
        let kind = response.protocol_type.unwrap_or("null");
        let protocol = response.protocol_name.unwrap_or("null");
        let line = format!("{} {kind}/{protocol} {assigned}", response.error_code);
        self.record(label, &line);
    }

    fn sync(&mut self, label: &str, client: &mut Client, sync: Sync<'_>) {
        self.send_sync(client, sync);
        self.receive_sync(label, client);
    }

    fn heartbeat(&mut self, label: &str, member_id: &str, group_instance_id: Option<&str>, generation_id: i32) {
        let request = HeartbeatRequest { group_id: &self.group, generation_id, member_id, group_instance_id };
        self.client.send(HEARTBEAT_VERSION, &request).expect("send request");
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<HeartbeatRequest<'_>>(&frame, HEARTBEAT_VERSION).expect("decode response");
        self.record(label, &response.error_code.to_string());
    }

    fn commit_code(&mut self, member_id: &str, group_instance_id: Option<&str>, generation: i32) -> ErrorCode {
        let partitions = [OffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }];
        let topics =
            [OffsetCommitRequestTopic { name: "answers", partitions: (&partitions).into(), ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: &self.group,
            generation_id_or_member_epoch: generation,
            member_id,
            group_instance_id,
            topics: (&topics).into(),
            ..Default::default()
        };
        self.client.send(COMMIT_VERSION, &request).expect("send request");
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<OffsetCommitRequest<'_>>(&frame, COMMIT_VERSION).expect("decode response");
        let topic = response.topics.first().expect("the topic");
        topic.partitions.first().expect("the partition").error_code
    }

    fn commit(&mut self, label: &str, member_id: &str, instance: Option<&str>, generation: i32) {
        let code = self.commit_code(member_id, instance, generation);
        self.record(label, &code.to_string());
    }

    fn leave(&mut self, label: &str, members: &[(&str, Option<&str>)]) {
        let mut leaving = Vec::new();
        for (member_id, group_instance_id) in members {
            let group_instance_id = *group_instance_id;
            leaving.push(MemberIdentity { member_id, group_instance_id, ..Default::default() });
        }
        let request = LeaveGroupRequest { group_id: &self.group, members: (&leaving).into(), ..Default::default() };
        self.client.send(LEAVE_VERSION, &request).expect("send request");
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<LeaveGroupRequest<'_>>(&frame, LEAVE_VERSION).expect("decode response");
        let codes: Vec<_> = response.members.iter().map(|member| member.error_code.to_string()).collect();
        let line = format!("{} [{}]", response.error_code, codes.join(" "));
        self.record(label, &line);
    }

    fn describe(&mut self, label: &str) {
        let groups = [&*self.group];
        let request = DescribeGroupsRequest { groups: (&groups).into(), ..Default::default() };
        self.client.send(DESCRIBE_VERSION, &request).expect("send request");
        let frame = self.client.receive().expect("response");
        let (_, response) = decode::<DescribeGroupsRequest<'_>>(&frame, DESCRIBE_VERSION).expect("decode response");
        let group = response.groups.first().expect("the group");
        let mut members = Vec::new();
        for member in &group.members {
            let letter = self.letter(member.member_id);
            let assigned = self.letter(std::str::from_utf8(member.member_assignment).expect("an id"));
            let instance = member.group_instance_id.unwrap_or("dynamic");
            let metadata_state = if member.member_metadata.is_empty() { "empty" } else { "set" };
            members.push(format!("{letter} {instance} meta={metadata_state} assigned={assigned}"));
        }
        members.sort_unstable();
        let code = group.error_code;
        let kind = group.protocol_type;
        let protocol = group.protocol_data;
        let line = format!("{code} {} {kind}/{protocol} [{}]", group.group_state, members.join(", "));
        self.record(label, &line);
    }

    #[track_caller]
    fn assert_lines(&self, expected: &[&str]) {
        assert_eq!(self.lines, expected, "\n{:#?}", self.lines);
    }
}

/// A SyncGroup request.
#[derive(Clone, Copy)]
struct Sync<'a> {
    member: &'a str,
    instance: Option<&'a str>,
    generation: i32,
    kind: Option<&'a str>,
    protocol: Option<&'a str>,
    assigns: &'a [String],
}

fn sync(member: &str, generation: i32) -> Sync<'_> {
    Sync { member, instance: None, generation, kind: Some("consumer"), protocol: Some("range"), assigns: &[] }
}

#[test]
fn member_lifecycle() {
    let mut transcript = Transcript::new();
    let mut one = transcript.connect();
    let pending_id = transcript.join("asks for an id", &mut one, JOIN_V9);
    transcript.describe("pending member");
    transcript.heartbeat("with an id that has not joined", &pending_id, None, -1);
    let id = transcript.join("joins", &mut one, Join { member: &pending_id, ..JOIN_V9 });
    transcript.describe("before the assignment");
    transcript.heartbeat("before the assignment", &id, None, 1);
    transcript.commit("before the assignment", &id, None, 1);
    transcript.join("retries the join", &mut one, Join { member: &id, ..JOIN_V9 });
    transcript.sync("assigns", &mut one, Sync { assigns: std::slice::from_ref(&id), ..sync(&id, 1) });
    transcript.describe("afterwards");
    transcript.sync("retries the sync", &mut one, sync(&id, 1));
    transcript.commit("as a member", &id, None, 1);
    transcript.join("rejoins as the leader", &mut one, Join { member: &id, ..JOIN_V9 });
    transcript.commit("of the old generation", &id, None, 1);
    transcript.leave("leaves", &[(&id, None)]);
    transcript.leave("leaves again", &[(&id, None)]);
    transcript.describe("at the end");
    transcript.heartbeat("of a former member", &id, None, 2);
    transcript.sync("of a former member", &mut one, sync(&id, 2));
    transcript.join("of a former member", &mut one, Join { member: &id, ..JOIN_V9 });
    transcript.commit("of a former member", &id, None, 2);
    transcript.commit("without membership", "", None, -1);
    transcript.assert_lines(&[
        "asks for an id: MEMBER_ID_REQUIRED A generation -1 null/null leader - of []",
        "pending member: NONE Empty / []",
        "with an id that has not joined: UNKNOWN_MEMBER_ID",
        "joins: NONE A generation 1 consumer/range leader A of [A]",
        "before the assignment: NONE CompletingRebalance consumer/ [A dynamic meta=empty assigned=-]",
        "before the assignment: NONE",
        "before the assignment: REBALANCE_IN_PROGRESS",
        "retries the join: NONE A generation 1 consumer/range leader A of [A]",
        "assigns: NONE consumer/range A",
        "afterwards: NONE Stable consumer/range [A dynamic meta=set assigned=A]",
        "retries the sync: NONE consumer/range A",
        "as a member: NONE",
        "rejoins as the leader: NONE A generation 2 consumer/range leader A of [A]",
        "of the old generation: ILLEGAL_GENERATION",
        "leaves: NONE [NONE]",
        "leaves again: NONE [UNKNOWN_MEMBER_ID]",
        "at the end: NONE Empty consumer/ []",
        "of a former member: UNKNOWN_MEMBER_ID",
        "of a former member: UNKNOWN_MEMBER_ID null/null -",
        "of a former member: UNKNOWN_MEMBER_ID A generation -1 null/null leader - of []",
        "of a former member: UNKNOWN_MEMBER_ID",
        "without membership: NONE",
    ]);
}

#[test]
fn invalid_requests() {
    let mut transcript = Transcript::new();
    let mut one = transcript.connect();
    for (label, join) in [
        ("a short session", Join { session_ms: 1, ..JOIN_V9 }),
        ("a long session", Join { session_ms: i32::MAX, ..JOIN_V9 }),
        ("no protocol type", Join { kind: "", ..JOIN_V9 }),
        ("no protocols", Join { protocols: &[], ..JOIN_V9 }),
        ("an unknown member", Join { member: "stranger", ..JOIN_V9 }),
        ("an unknown member with an instance ID", Join { member: "stranger", instance: Some("i"), ..JOIN_V9 }),
    ] {
        transcript.join(label, &mut one, join);
    }
    let group = std::mem::take(&mut transcript.group);
    transcript.join("a short session in no group", &mut one, Join { session_ms: 1, ..JOIN_V9 });
    transcript.group = group;
    transcript.sync("sync of an unknown member", &mut one, sync("stranger", 1));
    transcript.heartbeat("heartbeat of an unknown member", "stranger", None, 1);
    transcript.leave("an unknown member leaves", &[("stranger", None), ("", None), ("", Some("i"))]);
    transcript.commit("an unknown member commits", "stranger", None, 1);
    transcript.commit("an unknown member commits without a generation", "stranger", None, -1);
    let mut clients = [transcript.connect(), transcript.connect()];
    let ids = transcript.form_group(&mut clients, &[JOIN_V3, JOIN_V3]);
    let leader = Sync { assigns: &ids, ..sync(&ids[0], 1) };
    let [first, second] = &mut clients;
    transcript.sync("a generation too new", second, sync(&ids[1], 2));
    transcript.sync("a generation too old", second, sync(&ids[1], 0));
    transcript.sync("another protocol type", second, Sync { kind: Some("connect"), ..sync(&ids[1], 1) });
    transcript.sync("another protocol", second, Sync { protocol: Some("x"), ..sync(&ids[1], 1) });
    transcript.sync("with an instance ID", second, Sync { instance: Some("i"), ..sync(&ids[1], 1) });
    transcript.sync("the leader", first, leader);
    transcript.sync("another protocol type, later", second, Sync { kind: Some("connect"), ..sync(&ids[1], 1) });
    transcript.sync("without a protocol type", second, Sync { kind: None, protocol: None, ..sync(&ids[1], 1) });
    for (label, join) in [
        ("another protocol type joins", Join { kind: "connect", ..JOIN_V3 }),
        ("another protocol joins", Join { protocols: &[("x", METADATA)], ..JOIN_V3 }),
        ("a member with another protocol", Join { member: &ids[1], protocols: &[("x", METADATA)], ..JOIN_V3 }),
        ("a member of another protocol type", Join { member: &ids[1], kind: "connect", ..JOIN_V3 }),
        ("an unknown member joins", Join { member: "stranger", ..JOIN_V3 }),
        ("a member with an instance ID", Join { version: 9, member: &ids[1], instance: Some("i"), ..JOIN_V3 }),
    ] {
        transcript.join(label, &mut one, join);
    }
    transcript.heartbeat("heartbeat of another generation", &ids[0], None, 2);
    transcript.heartbeat("heartbeat without an id", "", None, 1);
    transcript.heartbeat("heartbeat with an instance ID", &ids[0], Some("i"), 1);
    transcript.heartbeat("a good heartbeat", &ids[0], None, 1);
    for (label, id, instance, generation) in [
        ("a good commit", &*ids[1], None, 1),
        ("a commit of another generation", &*ids[1], None, 2),
        ("a commit without a generation", &*ids[1], None, -1),
        ("a commit without membership", "", None, -1),
        ("a commit without an id", "", None, 1),
        ("a commit of an unknown member", "stranger", None, 1),
        ("a commit with an instance ID", &*ids[1], Some("i"), 1),
    ] {
        transcript.commit(label, id, instance, generation);
    }
    transcript.leave("some leave", &[("stranger", None), (&ids[0], Some("i")), ("", Some("i")), ("", None)]);
    transcript.heartbeat("nobody has left", &ids[0], None, 1);
    transcript.assert_lines(&[
        "a short session: INVALID_SESSION_TIMEOUT - generation -1 null/null leader - of []",
        "a long session: INVALID_SESSION_TIMEOUT - generation -1 null/null leader - of []",
        "no protocol type: INCONSISTENT_GROUP_PROTOCOL - generation -1 null/null leader - of []",
        "no protocols: INCONSISTENT_GROUP_PROTOCOL - generation -1 null/null leader - of []",
        "an unknown member: UNKNOWN_MEMBER_ID stranger generation -1 null/null leader - of []",
        "an unknown member with an instance ID: UNKNOWN_MEMBER_ID stranger generation -1 null/null leader - of []",
        "a short session in no group: INVALID_GROUP_ID - generation -1 null/null leader - of []",
        "sync of an unknown member: UNKNOWN_MEMBER_ID null/null -",
        "heartbeat of an unknown member: UNKNOWN_MEMBER_ID",
        "an unknown member leaves: NONE [UNKNOWN_MEMBER_ID UNKNOWN_MEMBER_ID UNKNOWN_MEMBER_ID]",
        "an unknown member commits: UNKNOWN_MEMBER_ID",
        "an unknown member commits without a generation: NONE",
        "a generation too new: ILLEGAL_GENERATION null/null -",
        "a generation too old: ILLEGAL_GENERATION null/null -",
        "another protocol type: INCONSISTENT_GROUP_PROTOCOL null/null -",
        "another protocol: INCONSISTENT_GROUP_PROTOCOL null/null -",
        "with an instance ID: UNKNOWN_MEMBER_ID null/null -",
        "the leader: NONE consumer/range A",
        "another protocol type, later: INCONSISTENT_GROUP_PROTOCOL null/null -",
        "without a protocol type: INCONSISTENT_GROUP_PROTOCOL null/null -",
        "another protocol type joins: INCONSISTENT_GROUP_PROTOCOL - generation -1 null/ leader - of []",
        "another protocol joins: INCONSISTENT_GROUP_PROTOCOL - generation -1 null/ leader - of []",
        "a member with another protocol: INCONSISTENT_GROUP_PROTOCOL B generation -1 null/ leader - of []",
        "a member of another protocol type: INCONSISTENT_GROUP_PROTOCOL B generation -1 null/ leader - of []",
        "an unknown member joins: UNKNOWN_MEMBER_ID stranger generation -1 null/ leader - of []",
        "a member with an instance ID: UNKNOWN_MEMBER_ID B generation -1 null/null leader - of []",
        "heartbeat of another generation: ILLEGAL_GENERATION",
        "heartbeat without an id: UNKNOWN_MEMBER_ID",
        "heartbeat with an instance ID: UNKNOWN_MEMBER_ID",
        "a good heartbeat: NONE",
        "a good commit: NONE",
        "a commit of another generation: ILLEGAL_GENERATION",
        "a commit without a generation: ILLEGAL_GENERATION",
        "a commit without membership: UNKNOWN_MEMBER_ID",
        "a commit without an id: UNKNOWN_MEMBER_ID",
        "a commit of an unknown member: UNKNOWN_MEMBER_ID",
        "a commit with an instance ID: UNKNOWN_MEMBER_ID",
        "some leave: NONE [UNKNOWN_MEMBER_ID UNKNOWN_MEMBER_ID UNKNOWN_MEMBER_ID UNKNOWN_MEMBER_ID]",
        "nobody has left: NONE",
    ]);
}

#[test]
fn rebalance() {
    let mut transcript = Transcript::new();
    let mut clients = [transcript.connect(), transcript.connect()];
    let ids = transcript.form_group(&mut clients, &[JOIN_V3, JOIN_V3]);
    let [first, second] = &mut clients;
    transcript.sync("the leader assigns", first, Sync { assigns: &ids, ..sync(&ids[0], 1) });
    transcript.join("a follower rejoins unchanged", second, Join { member: &ids[1], ..JOIN_V3 });
    transcript.send_join(second, Join { member: &ids[1], protocols: &[("range", OTHER_METADATA)], ..JOIN_V3 });
    let mut probe = transcript.connect();
    // Poll until the coordinator has processed the JoinGroup.
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let lines = transcript.lines.len();
        transcript.heartbeat("subscription changed", &ids[0], None, 1);
        if transcript.lines.last().is_some_and(|line| !line.ends_with("NONE")) {
            break;
        }
        transcript.lines.truncate(lines);
        assert!(Instant::now() < deadline, "no rebalance");
    }
    transcript.describe("waiting");
    transcript.sync("a sync meanwhile", &mut probe, sync(&ids[0], 1));
    transcript.commit("a commit meanwhile", &ids[0], None, 1);
    transcript.commit("a commit without membership meanwhile", "", None, -1);
    transcript.join("the leader rejoins", first, Join { member: &ids[0], ..JOIN_V3 });
    transcript.receive_join("the follower rejoins", second, JOIN_V3.version);
    transcript.commit("a commit of the old generation", &ids[0], None, 1);
    transcript.commit("a commit of the new generation", &ids[0], None, 2);
    transcript.heartbeat("a heartbeat of the new generation", &ids[0], None, 2);
    transcript.send_sync(second, sync(&ids[1], 2));
    transcript.sync("the leader assigns again", first, Sync { assigns: &ids, ..sync(&ids[0], 2) });
    transcript.receive_sync("the follower syncs", second);
    transcript.leave("the leader leaves", &[(&ids[0], None)]);
    transcript.heartbeat("the follower heartbeats", &ids[1], None, 2);
    transcript.join("new leader", second, Join { member: &ids[1], ..JOIN_V3 });
    transcript.assert_lines(&[
        "the leader assigns: NONE consumer/range A",
        "a follower rejoins unchanged: NONE B generation 1 null/range leader A of []",
        "subscription changed: REBALANCE_IN_PROGRESS",
        "waiting: NONE PreparingRebalance consumer/ [A dynamic meta=empty assigned=A, B dynamic meta=empty assigned=B]",
        "a sync meanwhile: REBALANCE_IN_PROGRESS null/null -",
        "a commit meanwhile: NONE",
        "a commit without membership meanwhile: UNKNOWN_MEMBER_ID",
        "the leader rejoins: NONE A generation 2 null/range leader A of [A B]",
        "the follower rejoins: NONE B generation 2 null/range leader A of []",
        "a commit of the old generation: ILLEGAL_GENERATION",
        "a commit of the new generation: REBALANCE_IN_PROGRESS",
        "a heartbeat of the new generation: NONE",
        "the leader assigns again: NONE consumer/range A",
        "the follower syncs: NONE consumer/range B",
        "the leader leaves: NONE [NONE]",
        "the follower heartbeats: REBALANCE_IN_PROGRESS",
        "new leader: NONE B generation 3 null/range leader B of [B]",
    ]);
}

#[test]
fn static_members() {
    let mut transcript = Transcript::new();
    let leader = Join { instance: Some("leader"), protocols: &[("range", METADATA), ("x", METADATA)], ..JOIN_V9 };
    let follower = Join { instance: Some("follower"), ..leader };
    let mut clients = [transcript.connect(), transcript.connect()];
    let ids = transcript.form_group(&mut clients, &[leader, follower]);
    let [mut one, mut two] = clients;
    transcript.sync("the leader assigns", &mut one, Sync { assigns: &ids, ..sync(&ids[0], 1) });
    transcript.describe("stable");
    let rejoined = transcript.join("the follower restarts", &mut two, follower);
    transcript.describe("with its new id");
    transcript.sync("same assignment", &mut two, Sync { instance: Some("follower"), ..sync(&rejoined, 1) });
    transcript.heartbeat("the old member ID", &ids[1], Some("follower"), 1);
    transcript.heartbeat("the old member ID without an instance ID", &ids[1], None, 1);
    transcript.commit("the old member ID", &ids[1], Some("follower"), 1);
    transcript.commit("the new member ID", &rejoined, Some("follower"), 1);
    transcript.sync("the old member ID", &mut two, Sync { instance: Some("follower"), ..sync(&ids[1], 1) });
    transcript.join("the old member ID", &mut two, Join { member: &ids[1], ..follower });
    transcript.leave("the old member ID", &[(&ids[1], Some("follower"))]);
    transcript.join("the leader with another instance ID", &mut one, Join { member: &ids[0], ..follower });
    transcript.join(
        "the leader with an unknown instance ID",
        &mut one,
        Join { member: &ids[0], instance: Some("none"), ..leader },
    );
    transcript.join("the new member ID rejoins unchanged", &mut two, Join { member: &rejoined, ..follower });
    let old_version = transcript.join("the leader restarts, version 8", &mut one, Join { version: 8, ..leader });
    let new_version = transcript.join("the leader restarts, version 9", &mut one, leader);
    transcript.heartbeat("fenced", &old_version, Some("leader"), 1);
    transcript.sync("same assignment", &mut one, Sync { instance: Some("leader"), ..sync(&new_version, 1) });
    transcript.leave("an operator removes the follower", &[("", Some("none")), ("", Some("follower"))]);
    transcript.heartbeat("the leader heartbeats", &new_version, Some("leader"), 1);
    transcript.join("rejoins alone", &mut one, Join { member: &new_version, ..leader });
    transcript.leave("it leaves", &[(&new_version, Some("leader"))]);
    transcript.describe("at the end");
    transcript.assert_lines(&[
        "the leader assigns: NONE consumer/range A",
        "stable: NONE Stable consumer/range [A leader meta=set assigned=A, B follower meta=set assigned=B]",
        "the follower restarts: NONE C generation 1 consumer/range leader A of []",
        "with its new id: NONE Stable consumer/range [A leader meta=set assigned=A, C follower meta=set assigned=B]",
        "same assignment: NONE consumer/range B",
        "the old member ID: FENCED_INSTANCE_ID",
        "the old member ID without an instance ID: UNKNOWN_MEMBER_ID",
        "the old member ID: FENCED_INSTANCE_ID",
        "the new member ID: NONE",
        "the old member ID: FENCED_INSTANCE_ID null/null -",
        "the old member ID: FENCED_INSTANCE_ID B generation -1 null/null leader - of []",
        "the old member ID: NONE [FENCED_INSTANCE_ID]",
        "the leader with another instance ID: FENCED_INSTANCE_ID A generation -1 null/null leader - of []",
        "the leader with an unknown instance ID: UNKNOWN_MEMBER_ID A generation -1 null/null leader - of []",
        "the new member ID rejoins unchanged: NONE C generation 1 consumer/range leader A of []",
        "the leader restarts, version 8: NONE D generation 1 consumer/range leader A of []",
        "the leader restarts, version 9: NONE E generation 1 consumer/range leader E of [C E] skips",
        "fenced: FENCED_INSTANCE_ID",
        "same assignment: NONE consumer/range A",
        "an operator removes the follower: NONE [UNKNOWN_MEMBER_ID NONE]",
        "the leader heartbeats: REBALANCE_IN_PROGRESS",
        "rejoins alone: NONE E generation 2 consumer/range leader E of [E]",
        "it leaves: NONE [NONE]",
        "at the end: NONE Empty consumer/ []",
    ]);
}
