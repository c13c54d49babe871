//! Fuzz target for the client: the input scripts a broker that sends correct, random or malformed responses.
//!
//! The client may close a connection, but must neither panic nor spin.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use corelog_client::address::Address;
use corelog_client::admin;
use corelog_client::client::{Client, ClientConfig};
use corelog_client::cluster::{Action, ConnectionId};
use corelog_client::connection::ConnectionError;
use corelog_client::consumer::{Position, ReadEvent};
use corelog_client::group_member::GroupConfig;
use corelog_wire::api::api_versions::{ApiVersion, ApiVersionsResponse};
use corelog_wire::api::find_coordinator::FindCoordinatorResponse;
use corelog_wire::api::init_producer_id::InitProducerIdResponse;
use corelog_wire::api::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::frame::encode_response;
use corelog_wire::header::RequestHeader;
use corelog_wire::ids::TopicId;
use corelog_wire::message::Message;
use corelog_wire::record_batch::NewRecord;

use corelog_wire_testing::{Entry, entries, generate};

const TOPIC: &str = "t";
const TOPIC_ID: TopicId = TopicId([7; 16]);

/// Maximum number of script steps.
const STEPS_MAX: usize = 200;

/// Maximum number of polls before the client must be idle.
const POLLS_MAX: usize = 1_000;

struct SentRequest {
    connection: ConnectionId,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
}

struct World {
    client: Client,
    now: Duration,
    /// Requests without a response, oldest first.
    sent: VecDeque<SentRequest>,
    responses: BTreeMap<ApiKey, Entry>,
}

/// Runs a script.
pub fn play(mut script: &[u8]) {
    let Some((mode, rest)) = script.split_first() else { return };
    script = rest;
    let mut world = World::new(*mode);
    for _ in 0..STEPS_MAX {
        world.run_until_idle();
        let Some((opcode, rest)) = script.split_first() else { return };
        script = rest;
        if opcode % 8 == 7 {
            world.advance_time(u64::from(*opcode));
            continue;
        }
        let Some(sent) = world.sent.pop_front() else {
            world.advance_time(10 + u64::from(*opcode));
            continue;
        };
        let (len, rest) = script.split_first().map_or((0, script), |(len, rest)| (usize::from(*len), rest));
        match opcode % 8 {
            0..=2 => world.respond_correctly(&sent),
            3 | 4 => {
                let (choices, rest) = rest.split_at(len.min(rest.len()));
                script = rest;
                let Some(entry) = world.responses.get(&sent.api) else { continue };
                let body = generate(entry, sent.version, choices, opcode / 8 % 2 == 1);
                world.respond_raw(&sent, &body);
            }
            5 => {
                let (body, rest) = rest.split_at(len.min(rest.len()));
                script = rest;
                world.respond_raw(&sent, body);
            }
            _ => {
                world.client.handle_closed(world.now, sent.connection, ConnectionError::Broken("reset".to_owned()));
                world.sent.retain(|other| other.connection != sent.connection);
            }
        }
    }
}

impl World {
    /// Creates a producing client. `mode` selects manual assignment, group membership or admin calls.
    fn new(mode: u8) -> Self {
        let mut config = ClientConfig::new(vec![Address::new("b", 9001)]);
        config.producer.linger = Duration::ZERO;
        config.producer.idempotent = mode & 1 == 1;
        let mut client = Client::new(config);
        let now = Duration::from_secs(1000);
        client.track_topic(TOPIC);
        match mode / 2 % 3 {
            0 => {
                client.assign(TOPIC, 0, Position::Beginning);
                client.assign(TOPIC, 1, Position::Offset(5));
            }
            1 => client.join_group(GroupConfig::new("g", vec![TOPIC.to_owned()])),
            _ => {
                client.call(now, admin::describe_topics(None));
                client.call(now, admin::describe_cluster());
            }
        }
        let responses = entries().into_iter().filter(|entry| !entry.is_request);
        let responses = responses.filter_map(|entry| Some((entry.api.served?, entry))).collect();
        Self { client, now, sent: VecDeque::new(), responses }
    }

    /// Polls the client until it is idle, draining its events.
    fn run_until_idle(&mut self) {
        for _ in 0..POLLS_MAX {
            let record = NewRecord { timestamp: 1, value: Some(b"v"), ..Default::default() };
            if self.client.buffered_bytes() < 1_000 {
                let _ = self.client.produce(self.now, TOPIC, None, &record, 1);
            }
            let mut actions = Vec::new();
            self.client.poll(self.now, &mut actions);
            self.drain_events();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                match action {
                    Action::Connect(id, _) => self.client.handle_connected(self.now, id),
                    Action::Send(id, segments) => self.parse_requests(id, &segments.concat()),
                    Action::Close(id) => self.sent.retain(|sent| sent.connection != id),
                }
            }
        }
        panic!("the client never becomes idle");
    }

    fn drain_events(&mut self) {
        while self.client.take_delivery().is_some() || self.client.take_group_event().is_some() {}
        while let Some(event) = self.client.take_read() {
            if let ReadEvent::Fetched(fetched) = event {
                let _ = fetched.records(|record| {
                    assert!(record.offset >= fetched.from);
                    ControlFlow::<()>::Continue(())
                });
                self.client.mark_consumed(&fetched.topic, fetched.partition, fetched.next, fetched.leader_epoch);
            }
        }
    }

    fn parse_requests(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        while let Some((prefix, rest)) = bytes.split_first_chunk::<4>() {
            let (frame, rest) = rest.split_at(i32::from_be_bytes(*prefix) as usize);
            bytes = rest;
            let header = RequestHeader::decode(&mut corelog_wire::decoder::Decoder::new(frame));
            let header = header.expect("valid request header");
            self.sent.push_back(SentRequest {
                connection,
                api: header.api().expect("known API key"),
                version: header.request_api_version,
                correlation_id: header.correlation_id,
            });
        }
    }

    fn advance_time(&mut self, tenths: u64) {
        self.now += Duration::from_millis(100 * tenths);
    }

    /// Delivers `body` with a valid response header.
    fn respond_raw(&mut self, sent: &SentRequest, body: &[u8]) {
        let is_flexible = sent.api != ApiKey::ApiVersions && sent.version >= sent.api.flexible_from();
        let tags: &[u8] = if is_flexible { &[0] } else { &[] };
        let frame = [&sent.correlation_id.to_be_bytes()[..], tags, body].concat();
        self.receive(sent.connection, &[&(frame.len() as u32).to_be_bytes()[..], &frame].concat());
    }

    fn receive(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let Some(buffer) = self.client.read_buffer(connection) else { return };
            let count = buffer.len().min(bytes.len());
            buffer[..count].copy_from_slice(&bytes[..count]);
            self.client.handle_read(self.now, connection, count);
            bytes = &bytes[count..];
        }
    }

    /// Responds like a healthy single-broker cluster.
    fn respond_correctly(&mut self, sent: &SentRequest) {
        match sent.api {
            ApiKey::ApiVersions => {
                let range = |api: &ApiKey| {
                    let versions = api.versions();
                    ApiVersion { api_key: api.key(), min_version: versions.min, max_version: versions.max }
                };
                let api_keys: Vec<_> = ApiKey::ALL.iter().map(range).collect();
                self.respond(sent, &ApiVersionsResponse { api_keys: (&api_keys).into(), ..Default::default() });
            }
            ApiKey::Metadata => self.respond_metadata(sent),
            ApiKey::InitProducerId => {
                self.respond(sent, &InitProducerIdResponse { producer_id: 5, ..Default::default() });
            }
            ApiKey::FindCoordinator => {
                let response = FindCoordinatorResponse { node_id: 1, host: "b", port: 9001, ..Default::default() };
                self.respond(sent, &response);
            }
            _ => {
                let Some(entry) = self.responses.get(&sent.api) else { return };
                let body = generate(entry, sent.version, &[], false);
                self.respond_raw(sent, &body);
            }
        }
    }

    fn respond_metadata(&mut self, sent: &SentRequest) {
        let brokers = [MetadataResponseBroker { node_id: 1, host: "b", port: 9001, rack: None }];
        let partitions = [0, 1].map(|partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: 1,
            leader_epoch: 3,
            ..Default::default()
        });
        let topics = [MetadataResponseTopic {
            name: Some(TOPIC),
            topic_id: TOPIC_ID,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let response = MetadataResponse {
            brokers: (&brokers).into(),
            controller_id: 1,
            topics: (&topics).into(),
            ..Default::default()
        };
        self.respond(sent, &response);
    }

    fn respond<'a>(&mut self, sent: &SentRequest, response: &impl Message<'a>) {
        // Some versions cannot represent the response.
        if let Ok(frame) = encode_response(sent.correlation_id, sent.api, sent.version, response) {
            self.receive(sent.connection, &frame.concat());
        }
    }
}
