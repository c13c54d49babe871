//! Client tests against a scripted cluster with a simulated clock.

mod calling;
mod connecting;
mod consuming;
mod grouping;
mod producing;
mod sharing;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use corelog_wire::api::api_versions::{ApiVersion, ApiVersionsResponse};
use corelog_wire::api::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use corelog_wire::api::produce::ProduceRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::frame::encode_response;
use corelog_wire::header::RequestHeader;
use corelog_wire::ids::TopicId;
use corelog_wire::message::{Message, Request};
use corelog_wire::version::VersionRange;

use super::*;

const TOPIC: &str = "t";
const TOPIC_ID: TopicId = TopicId([7; 16]);

/// A request that the client sent.
#[derive(Clone, Debug)]
struct SentRequest {
    connection: ConnectionId,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    frame: Bytes,
}

impl SentRequest {
    fn decode<'a, R: Request<'a>>(&'a self) -> R {
        assert_eq!(self.api, R::KEY);
        let mut decoder = Decoder::new(&self.frame);
        RequestHeader::decode(&mut decoder).unwrap();
        let request = R::decode(&mut decoder, self.version).unwrap();
        decoder.finish().unwrap();
        request
    }
}

/// A request's correlation id and its response, once scripted.
type PendingResponse = (i32, Option<Vec<u8>>);

/// The client under test, with mock brokers and a clock.
struct MockCluster {
    client: Client,
    now: Duration,
    /// Pending connection attempts.
    connecting: VecDeque<(ConnectionId, Address)>,
    open: BTreeMap<ConnectionId, Address>,
    /// Bytes per connection not yet reported as written.
    unwritten: BTreeMap<ConnectionId, usize>,
    closed: Vec<ConnectionId>,
    sent: VecDeque<SentRequest>,
    /// Outstanding requests per connection. Responses are delivered in request order.
    pending: BTreeMap<ConnectionId, VecDeque<PendingResponse>>,
    versions: Vec<ApiVersion>,
    /// The leader of each partition of the one topic.
    leaders: Vec<i32>,
    leader_epoch: i32,
    /// The leader epoch of the offsets in OffsetFetch responses.
    committed_leader_epoch: i32,
    topic_id: TopicId,
}

fn address(broker: i32) -> Address {
    Address::new("b", 9000 + broker as u16)
}

fn all_versions() -> Vec<ApiVersion> {
    let range = |api: &ApiKey| {
        let VersionRange { min, max } = api.versions();
        ApiVersion { api_key: api.key(), min_version: min, max_version: max }
    };
    ApiKey::ALL.iter().map(range).collect()
}

impl MockCluster {
    fn new(configure: impl FnOnce(&mut ClientConfig)) -> Self {
        let mut config = ClientConfig::new(vec![address(1)]);
        config.producer.linger = Duration::ZERO;
        configure(&mut config);
        Self {
            client: Client::new(config),
            now: Duration::from_secs(1000),
            connecting: VecDeque::new(),
            open: BTreeMap::new(),
            unwritten: BTreeMap::new(),
            closed: Vec::new(),
            sent: VecDeque::new(),
            pending: BTreeMap::new(),
            versions: all_versions(),
            leaders: vec![1],
            leader_epoch: 3,
            committed_leader_epoch: -1,
            topic_id: TOPIC_ID,
        }
    }

    /// Creates a cluster with these partition leaders and a client that has its metadata.
    fn ready(leaders: &[i32], configure: impl FnOnce(&mut ClientConfig)) -> Self {
        let mut mock = Self::new(configure);
        mock.leaders = leaders.to_vec();
        mock.client.track_topic(TOPIC);
        mock.run();
        assert!(mock.sent.is_empty() && mock.client.metadata().partition_count(TOPIC).is_some());
        // Skip past the metadata refresh backoff.
        mock.now += Duration::from_secs(10);
        mock
    }

    /// Polls the client once and records its actions.
    fn poll(&mut self) {
        let mut actions = Vec::new();
        self.client.poll(self.now, &mut actions);
        for action in actions {
            match action {
                Action::Connect(id, address) => self.connecting.push_back((id, address)),
                Action::Send(id, segments) => {
                    let bytes = segments.concat();
                    *self.unwritten.entry(id).or_default() += bytes.len();
                    self.take_frames(id, &bytes);
                }
                Action::Close(id) => {
                    self.open.remove(&id);
                    self.closed.push(id);
                }
            }
        }
    }

    /// Reports all queued bytes as written.
    fn write(&mut self) {
        for (id, count) in std::mem::take(&mut self.unwritten) {
            self.client.handle_written(self.now, id, count);
        }
    }

    fn take_frames(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        assert!(self.open.contains_key(&connection), "send on a closed connection");
        while let Some((prefix, rest)) = bytes.split_first_chunk::<4>() {
            let (frame, rest) = rest.split_at(i32::from_be_bytes(*prefix) as usize);
            bytes = rest;
            let mut decoder = Decoder::new(frame);
            let header = RequestHeader::decode(&mut decoder).unwrap();
            let expects_response = header.api() != Some(ApiKey::Produce)
                || ProduceRequest::decode(&mut decoder, header.request_api_version).unwrap().acks != 0;
            if expects_response {
                self.pending.entry(connection).or_default().push_back((header.correlation_id, None));
            }
            self.sent.push_back(SentRequest {
                connection,
                api: header.api().unwrap(),
                version: header.request_api_version,
                correlation_id: header.correlation_id,
                frame: Bytes::copy_from_slice(frame),
            });
        }
    }

    /// Runs until the client is idle, accepting connections and serving ApiVersions and Metadata. Other requests stay
    /// in `sent`.
    fn run(&mut self) {
        for _ in 0..100 {
            self.poll();
            let mut is_idle = true;
            while let Some((id, address)) = self.connecting.pop_front() {
                is_idle = false;
                self.open.insert(id, address);
                self.client.handle_connected(self.now, id);
            }
            let mut unhandled = VecDeque::new();
            while let Some(sent) = self.sent.pop_front() {
                match sent.api {
                    ApiKey::ApiVersions => {
                        is_idle = false;
                        let versions = self.versions.clone();
                        self.respond(
                            &sent,
                            &ApiVersionsResponse { api_keys: (&versions).into(), ..Default::default() },
                        );
                    }
                    ApiKey::Metadata => {
                        is_idle = false;
                        self.respond_metadata(&sent);
                    }
                    _ => unhandled.push_back(sent),
                }
            }
            self.sent = unhandled;
            if is_idle {
                let next = self.client.deadline(self.now);
                assert!(next.is_none_or(|at| at > self.now), "the client would busy-loop");
                return;
            }
        }
        panic!("the client never becomes idle");
    }

    /// Advances the clock, running the client at each of its deadlines.
    fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(at) = self.client.deadline(self.now).filter(|at| *at <= until) {
            self.now = at.max(self.now);
            self.run();
            // Guarantee progress even if a deadline stays due.
            self.now += Duration::from_millis(1);
        }
        self.now = until.max(self.now);
        self.run();
    }

    /// Responds to a request, once all earlier requests on its connection have a response.
    fn respond<'a>(&mut self, sent: &SentRequest, response: &impl Message<'a>) {
        let bytes = encode_response(sent.correlation_id, sent.api, sent.version, response).unwrap().concat();
        let waiting = self.pending.get_mut(&sent.connection).unwrap();
        let slot =
            waiting.iter_mut().find(|(id, _)| *id == sent.correlation_id).expect("the request should be pending");
        slot.1 = Some(bytes);
        let mut ready = Vec::new();
        while let Some((_, Some(_))) = waiting.front() {
            ready.extend(waiting.pop_front().and_then(|(_, bytes)| bytes).unwrap());
        }
        self.receive(sent.connection, &ready);
    }

    fn receive(&mut self, connection: ConnectionId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let buffer = self.client.read_buffer(connection).expect("the connection should be open");
            let count = buffer.len().min(bytes.len());
            buffer[..count].copy_from_slice(&bytes[..count]);
            self.client.handle_read(self.now, connection, count);
            bytes = &bytes[count..];
        }
    }

    fn respond_metadata(&mut self, sent: &SentRequest) {
        let brokers: Vec<_> =
            (1..=3).map(|id| MetadataResponseBroker { node_id: id, host: "b", port: 9000 + id, rack: None }).collect();
        let partitions: Vec<_> = self
            .leaders
            .iter()
            .enumerate()
            .map(|(index, leader)| MetadataResponsePartition {
                partition_index: index as i32,
                leader_id: *leader,
                leader_epoch: self.leader_epoch,
                ..Default::default()
            })
            .collect();
        let topics = [MetadataResponseTopic {
            name: Some(TOPIC),
            topic_id: self.topic_id,
            partitions: (&partitions).into(),
            ..Default::default()
        }];
        let response = MetadataResponse {
            brokers: (&brokers).into(),
            controller_id: 2,
            topics: (&topics).into(),
            ..Default::default()
        };
        self.respond(sent, &response);
    }

    /// Pops the next request, asserting its API.
    fn next(&mut self, api: ApiKey) -> SentRequest {
        let sent = self.sent.pop_front().unwrap_or_else(|| panic!("{api} was not sent"));
        assert_eq!(sent.api, api);
        sent
    }

    /// The broker that a request went to.
    fn broker_of(&self, sent: &SentRequest) -> i32 {
        i32::from(self.open[&sent.connection].port) - 9000
    }

    fn break_connection(&mut self, id: ConnectionId) {
        self.open.remove(&id);
        self.client.handle_closed(self.now, id, ConnectionError::Broken("reset".to_owned()));
    }
}
