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
const SCENES_MAX: usize = 200;

/// Maximum number of polls before the client must be idle.
const POLLS_MAX: usize = 1_000;

struct Sent {
    connection: ConnectionId,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
}

struct World {
    client: Client,
    now: Duration,
    /// Requests without a response, oldest first.
    sent: VecDeque<Sent>,
    responses: BTreeMap<ApiKey, Entry>,
}

/// Runs a script.
pub fn play(mut script: &[u8]) {
    let Some((how, rest)) = script.split_first() else { return };
    script = rest;
    let mut world = World::new(*how);
    for _ in 0..SCENES_MAX {
        world.run_until_idle();
        let Some((what, rest)) = script.split_first() else { return };
        script = rest;
        if what % 8 == 7 {
            world.pass(u64::from(*what));
            continue;
        }
        let Some(sent) = world.sent.pop_front() else {
            world.pass(10 + u64::from(*what));
            continue;
        };
        let (len, rest) = script.split_first().map_or((0, script), |(len, rest)| (usize::from(*len), rest));
        match what % 8 {
            0..=2 => world.tell_the_truth(&sent),
            3 | 4 => {
                let (choices, rest) = rest.split_at(len.min(rest.len()));
                script = rest;
                let Some(entry) = world.responses.get(&sent.api) else { continue };
                let body = generate(entry, sent.version, choices, what / 8 % 2 == 1);
                world.answer(&sent, &body);
            }
            5 => {
                let (body, rest) = rest.split_at(len.min(rest.len()));
                script = rest;
                world.answer(&sent, body);
            }
            _ => {
                world.client.closed(world.now, sent.connection, ConnectionError::Broken("reset".to_owned()));
                world.sent.retain(|other| other.connection != sent.connection);
            }
        }
    }
}

impl World {
    /// Creates a producing client. `mode` selects manual assignment, group membership or admin calls.
    fn new(how: u8) -> Self {
        let mut config = ClientConfig::new(vec![Address::new("b", 9001)]);
        config.producer.linger = Duration::ZERO;
        config.producer.idempotent = how & 1 == 1;
        let mut client = Client::new(config);
        let now = Duration::from_secs(1000);
        client.want_topic(TOPIC);
        match how / 2 % 3 {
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
            self.take_news();
            if actions.is_empty() {
                return;
            }
            for action in actions {
                match action {
                    Action::Connect(id, _) => self.client.opened(self.now, id),
                    Action::Send(id, segments) => self.take_frames(id, &segments.concat()),
                    Action::Close(id) => self.sent.retain(|sent| sent.connection != id),
                }
            }
        }
        panic!("the client never becomes idle");
    }

    fn take_news(&mut self) {
        while self.client.take_delivery().is_some() || self.client.take_group_event().is_some() {}
        while let Some(event) = self.client.take_read() {
            if let ReadEvent::Fetched(fetched) = event {
                let _ = fetched.records(|record| {
                    assert!(record.offset >= fetched.from);
                    ControlFlow::<()>::Continue(())
                });
                self.client.consumed(&fetched.topic, fetched.partition, fetched.next, fetched.leader_epoch);
            }
        }
    }

    fn take_frames(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        while let Some((prefix, rest)) = bytes.split_first_chunk::<4>() {
            let (frame, rest) = rest.split_at(i32::from_be_bytes(*prefix) as usize);
            bytes = rest;
            let header = RequestHeader::decode(&mut corelog_wire::decoder::Decoder::new(frame));
            let header = header.expect("valid request header");
            self.sent.push_back(Sent {
                connection,
                api: header.api().expect("known API key"),
                version: header.request_api_version,
                correlation_id: header.correlation_id,
            });
        }
    }

    fn pass(&mut self, tenths: u64) {
        self.now += Duration::from_millis(100 * tenths);
    }

    /// Delivers `body` with a valid response header.
    fn answer(&mut self, sent: &Sent, body: &[u8]) {
        let is_flexible = sent.api != ApiKey::ApiVersions && sent.version >= sent.api.flexible_from();
        let tags: &[u8] = if is_flexible { &[0] } else { &[] };
        let frame = [&sent.correlation_id.to_be_bytes()[..], tags, body].concat();
        self.receive(sent.connection, &[&(frame.len() as u32).to_be_bytes()[..], &frame].concat());
    }

    fn receive(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let Some(room) = self.client.room(connection) else { return };
            let count = room.len().min(bytes.len());
            room[..count].copy_from_slice(&bytes[..count]);
            self.client.received(self.now, connection, count);
            bytes = &bytes[count..];
        }
    }

    /// Responds like a healthy single-broker cluster.
    fn tell_the_truth(&mut self, sent: &Sent) {
        match sent.api {
            ApiKey::ApiVersions => {
                let range = |api: &ApiKey| {
                    let versions = api.versions();
                    ApiVersion { api_key: api.key(), min_version: versions.min, max_version: versions.max }
                };
                let api_keys: Vec<_> = ApiKey::ALL.iter().map(range).collect();
                self.tell(sent, &ApiVersionsResponse { api_keys: (&api_keys).into(), ..Default::default() });
            }
            ApiKey::Metadata => self.tell_metadata(sent),
            ApiKey::InitProducerId => {
                self.tell(sent, &InitProducerIdResponse { producer_id: 5, ..Default::default() });
            }
            ApiKey::FindCoordinator => {
                let response = FindCoordinatorResponse { node_id: 1, host: "b", port: 9001, ..Default::default() };
                self.tell(sent, &response);
            }
            _ => {
                let Some(entry) = self.responses.get(&sent.api) else { return };
                let body = generate(entry, sent.version, &[], false);
                self.answer(sent, &body);
            }
        }
    }

    fn tell_metadata(&mut self, sent: &Sent) {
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
        self.tell(sent, &response);
    }

    fn tell<'a>(&mut self, sent: &Sent, response: &impl Message<'a>) {
        // Some versions cannot represent the response.
        if let Ok(frame) = encode_response(sent.correlation_id, sent.api, sent.version, response) {
            self.receive(sent.connection, &frame.concat());
        }
    }
}
