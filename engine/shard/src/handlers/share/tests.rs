//! Share groups through their APIs. Comments that name Kafka 4.4.0 state what was observed on that version.

mod administration;
mod authorization;
mod delivery;
mod key_order;
mod waiting;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::types::ConnectionId;
use corelog_metadata::{ConfigResource, MetadataRecord};
use corelog_wire::api::alter_share_group_offsets::*;
use corelog_wire::api::describe_share_group_offsets::*;
use corelog_wire::api::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use corelog_wire::api::share_fetch::*;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::message::Request;
use corelog_wire::record_batch;

use crate::server::testing::{TestBroker, batch, decode};

const TOPIC: TopicId = TopicId([1; 16]);
const GROUP: &str = "g";

/// A first offset, last offset and delivery count.
type Range = (i64, i64, i16);
/// A first offset, last offset and acknowledge types.
type Ack<'a> = (i64, i64, &'a [i8]);

/// A broker with the topic `t`, whose partitions the group reads from offset 0.
struct Fixture {
    host: TestBroker,
    partitions: i32,
    connections: u64,
}

/// A session, with the fields of its next ShareFetch.
#[derive(Clone, Copy)]
struct Member {
    connection: ConnectionId,
    request: ShareFetchRequest<'static>,
}

/// A ShareFetch response.
#[derive(Debug, Default, PartialEq)]
struct Fetched {
    error: ErrorCode,
    /// The partitions' errors, followed by their acknowledgement errors.
    errors: Vec<ErrorCode>,
    ranges: Vec<(i32, Range)>,
    /// The base offsets of the batches.
    batches: Vec<i64>,
}

impl Fixture {
    fn new(configs: &[(&str, &str)]) -> Self {
        let mut fixture = Self::without_state(1, 1, &[], configs);
        assert_eq!(fixture.alter(&[(0, 0)]), ErrorCode::NONE);
        fixture
    }

    fn without_state(shards: u32, partitions: i32, topic_configs: &[(&str, &str)], configs: &[(&str, &str)]) -> Self {
        let mut host = TestBroker::with_shards(shards, |config| {
            config.set("share.coordinator.state.topic.num.partitions", "2").unwrap();
            config.set("share.coordinator.snapshot.update.records.per.snapshot", "3").unwrap();
        });
        assert_eq!(host.create_topic("t", partitions, topic_configs), TOPIC);
        host.create_topic(OFFSETS_TOPIC, 2, &[]);
        let mut fixture = Self { host, partitions, connections: 0 };
        configs.iter().for_each(|(key, value)| fixture.configure(key, value));
        fixture
    }

    fn configure(&mut self, key: &str, value: &str) {
        let resource = ConfigResource::Group(GROUP.into());
        let key = key.into();
        let value = Some(value.into());
        self.host.propose(&[MetadataRecord::ResourceConfig { resource, key, value }]);
        self.host.commit();
    }

    /// Appends a batch of `count` records to every partition.
    fn produce(&mut self, count: usize) {
        self.host.produce("t", self.partitions, &batch(&vec!["v"; count]));
    }

    fn connect(&mut self) -> ConnectionId {
        self.connections += 1;
        self.host.open(self.connections)
    }

    /// Returns the next response, letting up to `wait_ms` pass.
    fn wait(&mut self, connection: ConnectionId, wait_ms: u64) -> Vec<u8> {
        for _ in 0..wait_ms / 100 {
            self.host.commit();
            match self.host.try_reply(connection) {
                Some(reply) => return reply,
                None => self.host.advance_ms(100),
            }
        }
        self.host.commit();
        self.host.reply(connection)
    }

    /// Sends a request in its newest version on a new connection.
    fn call<'a, R: Request<'a>>(&mut self, request: &R) -> Vec<u8> {
        let connection = self.connect();
        self.host.send(connection, R::KEY.max_version(), request);
        self.wait(connection, 2_000)
    }

    fn member(&mut self, id: &'static str) -> Member {
        let group_id = Some(GROUP);
        let member_id = Some(id);
        let request = ShareFetchRequest {
            group_id,
            member_id,
            max_wait_ms: 100,
            min_bytes: 1,
            max_records: 500,
            ..Default::default()
        };
        Member { connection: self.connect(), request }
    }

    /// Sends a ShareFetch for all partitions, with acknowledgements for partition 0.
    fn send_fetch(&mut self, member: &mut Member, acks: &[Ack<'_>]) {
        let batches = batches(acks);
        let partition = |partition_index| {
            let acknowledgement_batches = if partition_index == 0 { (&batches).into() } else { Default::default() };
            FetchPartition { partition_index, acknowledgement_batches }
        };
        let partitions: Vec<_> = (0..self.partitions).map(partition).collect();
        let topics = [FetchTopic { topic_id: TOPIC, partitions: (&partitions).into() }];
        self.host.send(member.connection, 2, &ShareFetchRequest { topics: (&topics).into(), ..member.request });
        member.request.share_session_epoch += 1;
    }

    fn receive(&mut self, member: &Member) -> Fetched {
        let reply = self.wait(member.connection, 100);
        let response: ShareFetchResponse<'_> = decode(ApiKey::ShareFetch, 2, &reply);
        let mut fetched = Fetched { error: response.error_code, ..Fetched::default() };
        for it in response.responses.iter().flat_map(|topic| topic.partitions) {
            fetched
                .errors
                .extend([it.error_code, it.acknowledge_error_code].into_iter().filter(|code| !code.is_none()));
            let ranges = it.acquired_records.iter().map(|it| (it.first_offset, it.last_offset, it.delivery_count));
            fetched.ranges.extend(ranges.map(|range| (it.partition_index, range)));
            let batches = record_batch::batches(it.records.as_slice().unwrap()).map(|batch| batch.unwrap());
            fetched.batches.extend(batches.inspect(|it| assert!(it.has_valid_crc())).map(|it| it.base_offset()));
        }
        fetched
    }

    fn try_fetch(&mut self, member: &mut Member, acks: &[Ack<'_>]) -> Fetched {
        self.send_fetch(member, acks);
        self.receive(member)
    }

    /// Returns the acquired ranges of a fetch that must succeed.
    fn fetch(&mut self, member: &mut Member, acks: &[Ack<'_>]) -> Vec<Range> {
        let fetched = self.try_fetch(member, acks);
        assert_eq!((fetched.error, fetched.errors), (ErrorCode::NONE, vec![]));
        fetched.ranges.into_iter().map(|(_, range)| range).collect()
    }

    fn send_acknowledge(&mut self, member: &mut Member, acks: &[Ack<'_>]) {
        let batches = batches(acks);
        let partitions = [AcknowledgePartition { partition_index: 0, acknowledgement_batches: (&batches).into() }];
        let topics = [AcknowledgeTopic { topic_id: TOPIC, partitions: (&partitions).into() }];
        let ShareFetchRequest { group_id, member_id, share_session_epoch, is_renew_ack, .. } = member.request;
        let request = ShareAcknowledgeRequest {
            group_id,
            member_id,
            share_session_epoch,
            is_renew_ack,
            topics: (&topics).into(),
        };
        self.host.send(member.connection, 2, &request);
        member.request.share_session_epoch += 1;
    }

    /// Returns the error of the request or else of partition 0.
    fn acknowledge(&mut self, member: &mut Member, acks: &[Ack<'_>]) -> ErrorCode {
        self.send_acknowledge(member, acks);
        let reply = self.wait(member.connection, 0);
        let response: ShareAcknowledgeResponse<'_> = decode(ApiKey::ShareAcknowledge, 2, &reply);
        response.responses.first().map_or(response.error_code, |topic| topic.partitions.first().unwrap().error_code)
    }

    /// Returns the error of the request or else of its last partition.
    fn alter(&mut self, offsets: &[(i32, i64)]) -> ErrorCode {
        let entry = |&(partition_index, start_offset): &_| AlterShareGroupOffsetsRequestPartition {
            partition_index,
            start_offset,
        };
        let partitions: Vec<_> = offsets.iter().map(entry).collect();
        let topics = [AlterShareGroupOffsetsRequestTopic { topic_name: "t", partitions: (&partitions).into() }];
        let reply = self.call(&AlterShareGroupOffsetsRequest { group_id: GROUP, topics: (&topics).into() });
        let response: AlterShareGroupOffsetsResponse<'_> = decode(ApiKey::AlterShareGroupOffsets, 0, &reply);
        response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions)
            .last()
            .map_or(response.error_code, |it| it.error_code)
    }

    /// Returns the start offset and lag of each partition that has state.
    fn describe(&mut self) -> Vec<(i64, i64)> {
        let groups = [DescribeShareGroupOffsetsRequestGroup { group_id: GROUP, topics: None }];
        let reply = self.call(&DescribeShareGroupOffsetsRequest { groups: (&groups).into() });
        let response: DescribeShareGroupOffsetsResponse<'_> = decode(ApiKey::DescribeShareGroupOffsets, 1, &reply);
        let group = response.groups.first().unwrap();
        assert_eq!(group.error_code, ErrorCode::NONE);
        group.topics.iter().flat_map(|topic| topic.partitions).map(|it| (it.start_offset, it.lag)).collect()
    }

    fn restart(&mut self, shards: u32) {
        self.host.restart_with(shards);
        self.host.commit();
    }
}

fn batches<'a>(acks: &[Ack<'a>]) -> Vec<AcknowledgementBatch<'a>> {
    let batch = |&(first_offset, last_offset, types): &Ack<'a>| AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: types.into(),
    };
    acks.iter().map(batch).collect()
}
