//! Server tests: pipelining, back-pressure, timeouts and invalid requests.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant};
use corelog_wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use super::testing::{CLUSTER_ID, NODE_ID, SMALL_SEGMENTS, TestBroker, batch, decode, filler};
use crate::server::testing::pressure::small_tail_cache;
use crate::shard::Event;

mod authorization;
mod clients;
mod cluster_admin;
mod listeners;
mod memory;
mod moves;
mod quotas;
mod size_limit;
mod splicing;

const PRODUCE: i16 = 9;
const FETCH: i16 = 12;

fn produce(host: &mut TestBroker, id: ConnectionId, topic: &str, values: &[&str]) -> i32 {
    let records = batch(values);
    let partitions = [PartitionProduceData { index: 0, records: Some(&records) }];
    let topics = [TopicProduceData { name: topic, partition_data: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
    host.send(id, PRODUCE, &request)
}

fn fetch(host: &mut TestBroker, id: ConnectionId, topic: &str, offset: i64, min_bytes: i32, max_wait_ms: i32) -> i32 {
    let partitions =
        [FetchPartition { partition: 0, fetch_offset: offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = [FetchTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest {
        max_wait_ms,
        min_bytes,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: (&topics).into(),
        ..Default::default()
    };
    host.send(id, FETCH, &request)
}

fn correlation_id(reply: &[u8]) -> i32 {
    i32::from_be_bytes(*reply.first_chunk().unwrap())
}

/// Whether the server holds no request state and no connection is paused.
fn is_quiescent(host: &mut TestBroker) -> bool {
    let (_, delayed, queued, read_bytes) = host.server().size();
    delayed == 0 && queued == 0 && read_bytes == 0 && host.paused.is_empty()
}

#[test]
fn responses_follow_request_order() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let first = produce(&mut host, id, "t", &["a"]);
    let second = host.send(
        id,
        3,
        &ApiVersionsRequest { client_software_name: "test", client_software_version: "1", ..Default::default() },
    );
    let third = fetch(&mut host, id, "t", 0, 1, 60_000);
    let fourth = produce(&mut host, id, "t", &["b"]);
    assert_eq!(host.try_reply(id), None, "nothing is durable");
    assert!(host.server().next_deadline().is_some_and(|at| at > Instant::ZERO));
    host.commit();
    let order: Vec<i32> = core::iter::from_fn(|| host.try_reply(id)).map(|reply| correlation_id(&reply)).collect();
    assert_eq!(order, [first, second, third, fourth]);
    assert!(is_quiescent(&mut host));
    assert!(host.server().is_idle());
}

#[test]
fn metadata_storm_does_not_delay_produce() {
    let mut host = TestBroker::new();
    host.create_topic("t", 500, &[]);
    let producer = host.open(1);
    let members = (2..202).map(|number| host.open(number)).collect::<Vec<_>>();
    let frame = bytes::Bytes::from(host.frame(12, &MetadataRequest { topics: None, ..Default::default() }));
    let mut actions = Vec::new();
    for &connection in &members {
        host.queue(Event::Frame { connection, frame: frame.clone() }, &mut actions);
    }
    host.execute(actions);
    produce(&mut host, producer, "t", &["a"]);
    let (_, delayed, queued, _) = host.server().size();
    assert_eq!(delayed, 1, "the produce request is dispatched");
    assert!(queued > members.len() / 2, "{queued} requests are left for later iterations");

    host.disconnect(members[199]);
    while host.server().next_deadline() == Some(Instant::ZERO) {
        host.tick();
    }
    assert!(members[..199].iter().all(|id| host.try_reply(*id).is_some()));
    host.commit();
    host.reply(producer);
    assert!(is_quiescent(&mut host));
}

#[test]
fn fetch_behind_a_long_poll_holds_no_records() {
    let mut host = TestBroker::new();
    host.create_topic("full", 1, &[SMALL_SEGMENTS]);
    host.create_topic("empty", 1, &[]);
    let id = host.open(1);
    produce(&mut host, id, "full", &["a"]);
    produce(&mut host, id, "full", &[&filler()]);
    host.commit();
    host.restart();
    let id = host.open(1);
    fetch(&mut host, id, "empty", 0, 1, 1_000);
    fetch(&mut host, id, "full", 0, 1, 1_000);
    assert_eq!(host.server().size(), (1, 1, 0, 0), "the first one waits, nothing is being read");
    host.advance_ms(1_000);
    let reply = host.reply(id);
    assert_eq!(
        decode::<FetchResponse<'_>>(ApiKey::Fetch, FETCH, &reply).responses.first().unwrap().partitions.len(),
        1
    );
    let (_, delayed, _, read_bytes) = host.server().size();
    assert_eq!(delayed, 1, "the second fetch is dispatched");
    assert!(read_bytes > 0);
    host.commit();
    host.reply(id);
    assert!(is_quiescent(&mut host));
}

#[test]
fn pipelined_requests_are_bounded() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let mut sent = vec![];
    let mut completed = vec![];
    while completed.len() < 10_000 {
        // The reactor may deliver a few more frames after the pause.
        while sent.len() < 10_000 && !host.paused.contains(&id) {
            sent.push(produce(&mut host, id, "t", &["x"]));
        }
        for _ in sent.len()..10_000.min(sent.len() + 3) {
            sent.push(produce(&mut host, id, "t", &["x"]));
        }
        let (_, delayed, ..) = host.server().size();
        assert!(delayed <= limits::PIPELINED_REQUESTS_MAX);
        assert!(delayed == limits::PIPELINED_REQUESTS_MAX || sent.len() == 10_000);
        host.commit();
        let before = completed.len();
        while let Some(reply) = host.try_reply(id) {
            completed.push(correlation_id(&reply));
        }
        assert!(completed.len() > before, "every commit completes requests");
    }
    assert_eq!(completed, sent);
    assert!(is_quiescent(&mut host));
}

#[test]
fn input_queue_overflow_closes_the_connection() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let mut frames = 0;
    while host.closed.is_empty() {
        fetch(&mut host, id, "t", 0, 1, 60_000);
        frames += 1;
        assert!(frames <= limits::PIPELINED_REQUESTS_MAX + limits::INPUT_QUEUE_FRAMES_MAX + 1);
    }
    assert_eq!(host.server().size(), (1, 0, 0, 0), "all requests are cancelled");
    assert!(host.messages.iter().any(|(level, text)| *level == LogLevel::Warn && text.contains("while paused")));
    host.disconnect(id);
    assert_eq!(host.server().size(), (0, 0, 0, 0));
}

#[test]
fn only_produce_waits_for_log_capacity() {
    let mut host = TestBroker::with(small_tail_cache);
    host.create_topic("t", 1, &[]);
    let first = host.open(1);
    let second = host.open(2);
    let reader = host.open(3);
    host.fill_tail_cache(0, 0);
    let one = produce(&mut host, first, "t", &["1"]);
    let two = produce(&mut host, second, "t", &["2"]);
    let three = produce(&mut host, first, "t", &["3"]);
    assert_eq!(host.paused, [first, second].into());
    assert_eq!(host.server().size().1, 0, "nothing is dispatched");
    fetch(&mut host, reader, "t", 0, 0, 0);
    host.reply(reader);
    host.commit();
    assert_eq!(host.try_reply(first), None);

    // With capacity available, the requests proceed in arrival order.
    host.resume_write_back();
    host.tick();
    host.commit();
    let offset = |reply: &[u8]| {
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, reply);
        let partition = response.responses.first().unwrap().partition_responses.first().unwrap();
        assert_eq!(partition.error_code, ErrorCode::NONE);
        partition.base_offset
    };
    let replies = [host.reply(first), host.reply(second), host.reply(first)];
    assert_eq!(replies.each_ref().map(|reply| correlation_id(reply)), [one, two, three]);
    assert_eq!(replies.each_ref().map(|reply| offset(reply)), [0, 1, 2]);
    assert!(is_quiescent(&mut host));
}

#[test]
fn blocked_producers_are_not_overtaken() {
    let mut host = TestBroker::with(small_tail_cache);
    host.create_topic("t", 1, &[]);
    let first = host.open(1);
    let second = host.open(2);
    // Enough capacity for the second request, but not for the first.
    host.fill_tail_cache(0, 500);
    let long = "x".repeat(1_000);
    produce(&mut host, first, "t", &[&long]);
    produce(&mut host, second, "t", &["1"]);
    assert_eq!(host.paused, [first, second].into());
    host.resume_write_back();
    host.tick();
    host.commit();
    host.reply(first);
    host.reply(second);
    assert!(is_quiescent(&mut host));
}

#[test]
fn blocked_producer_can_disconnect() {
    let mut host = TestBroker::with(small_tail_cache);
    host.create_topic("t", 1, &[]);
    let gone = host.open(1);
    let left = host.open(2);
    host.fill_tail_cache(0, 0);
    produce(&mut host, gone, "t", &["1"]);
    produce(&mut host, left, "t", &["2"]);
    host.disconnect(gone);
    host.paused.remove(&gone);
    host.resume_write_back();
    host.tick();
    host.commit();
    host.reply(left);
    assert!(is_quiescent(&mut host));
}

#[test]
fn reads_queue_for_memory() {
    let mut host = TestBroker::with(|config| config.memory.reads = 1);
    host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    let writer = host.open(0);
    produce(&mut host, writer, "t", &["a"]);
    produce(&mut host, writer, "t", &[&filler()]);
    host.commit();
    host.restart();
    let readers: Vec<_> = (1..=4).map(|number| host.open(number)).collect();
    for reader in &readers {
        fetch(&mut host, *reader, "t", 0, 1, 0);
        assert_eq!(host.try_reply(*reader), None);
    }
    let (_, delayed, waiting, read_bytes) = host.server().size();
    assert_eq!((delayed, waiting), (4, 3), "one reads, three wait for memory");
    assert!(read_bytes > 0);
    host.commit();
    for reader in &readers {
        host.reply(*reader);
    }
    assert!(is_quiescent(&mut host));
}

#[test]
fn fetches_do_not_starve_large_responses() {
    let mut host = TestBroker::with(|config| config.memory.reads = 1);
    host.create_topic("t", 1, &[]);
    host.produce("t", 1, &batch(&[&"x".repeat(limits::RESPONSE_COUNTED_BYTES_MIN)]));
    let [first, second, other] = [1, 2, 3].map(|number| host.open(number));
    host.slow.insert(first);
    fetch(&mut host, first, "t", 0, 1, 0);
    host.commit();
    host.reply(first);
    host.send(other, 9, &MetadataRequest::default());
    host.slow.insert(second);
    fetch(&mut host, second, "t", 0, 1, 0);
    host.commit();
    assert_eq!((host.try_reply(other), host.try_reply(second)), (None, None), "the unsent response holds the memory");
    host.drain(first);
    host.tick();
    host.reply(other);
    host.reply(second);
}

#[test]
fn large_responses_wait_while_clients_do_not_read() {
    const CLIENTS: u64 = 30;
    const REQUESTS: usize = 10;
    for partitions in [200, 2_000] {
        let mut host = TestBroker::with_large_metadata();
        host.create_topic("t", partitions, &[]);
        host.config().memory.reads = 200_000;
        let ids: Vec<_> = (0..CLIENTS).map(|number| host.open(number)).collect();
        for id in &ids {
            host.slow.insert(*id);
            for _ in 0..REQUESTS {
                host.send(*id, 9, &MetadataRequest::default());
            }
        }
        host.tick();
        let mut responses = vec![0; ids.len()];
        let mut held = 0;
        for (id, responses) in ids.iter().zip(&mut responses) {
            while let Some(reply) = host.try_reply(*id) {
                held += reply.len();
                *responses += 1;
            }
        }
        // Twice the read memory, plus one response, plus the uncounted bytes of each connection.
        let bytes_max = 600_000 + CLIENTS as usize * limits::RESPONSE_COUNTED_BYTES_MIN;
        assert!(held > 200_000 && held < bytes_max, "{held} bytes wait for clients that do not read");
        let other = host.open(CLIENTS);
        host.round_trip(other, 3, &ApiVersionsRequest::default());
        // All clients drain, in reverse order.
        while responses.iter().any(|responses| *responses < REQUESTS) {
            let before = responses.clone();
            for id in ids.iter().rev() {
                host.drain(*id);
                host.tick();
            }
            for (id, responses) in ids.iter().zip(&mut responses) {
                while host.try_reply(*id).is_some() {
                    *responses += 1;
                }
            }
            assert_ne!(responses, before, "no progress");
        }
        for id in ids {
            host.drain(id);
        }
        host.tick();
        assert!(is_quiescent(&mut host));
    }
}

#[test]
fn cancelled_reads_are_charged_until_they_finish() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    let id = host.open(1);
    produce(&mut host, id, "t", &["a"]);
    produce(&mut host, id, "t", &[&filler()]);
    host.commit();
    host.restart();
    let id = host.open(1);
    fetch(&mut host, id, "t", 0, 1, 0);
    host.disconnect(id);
    let (connections, delayed, _, read_bytes) = host.server().size();
    assert_eq!((connections, delayed), (0, 0));
    assert!(read_bytes > 0);
    host.commit();
    assert_eq!(host.server().size(), (0, 0, 0, 0));
}

#[test]
fn idle_connections_are_closed() {
    let mut host = TestBroker::with(|config| config.network.idle_ms_max = Some(10_000));
    host.create_topic("t", 1, &[]);
    let idle = host.open(1);
    let polling = host.open(2);
    fetch(&mut host, polling, "t", 0, 1, 15_000);
    host.advance_ms(9_999);
    assert!(host.closed.is_empty());
    host.advance_ms(1);
    assert_eq!(host.closed, [idle].into(), "a connection with a request in flight is not idle");
    host.advance_ms(5_000);
    host.reply(polling);
    host.advance_ms(9_999);
    assert_eq!(host.closed, [idle].into());
    host.advance_ms(1);
    assert_eq!(host.closed, [idle, polling].into());
    host.disconnect(idle);
    host.disconnect(polling);
    assert_eq!(host.server().next_deadline(), None);
}

#[test]
fn trailing_bytes_are_ignored() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    // librdkafka 2.12.1's Metadata v13 request for all topics, which uses four bytes for the one-byte null array.
    host.send_bytes(id, b"\x00\x03\x00\x0d\x00\x00\x00\x03\x00\x07rdkafka\x00\x00\x00\x00\x00\x01\x00\x00".to_vec());
    assert!(host.try_reply(id).is_some());
    assert!(host.closed.is_empty());
}

#[test]
fn invalid_frames_close_the_connection() {
    let mut host = TestBroker::new();
    let good = host.frame(9, &ProduceRequest { acks: 1, ..Default::default() });
    let cut = good[..good.len() - 1].to_vec();
    let bad: Vec<(&str, Vec<u8>)> = vec![
        ("nothing", vec![]),
        ("too short", vec![0, 18]),
        ("no header", vec![0; 7]),
        ("unknown API", [&[0x7f, 0xff, 0, 0, 0, 0, 0, 1, 0xff, 0xff][..]].concat()),
        ("inter-broker API", vec![0, 4, 0, 0, 0, 0, 0, 1, 0xff, 0xff]),
        ("produce 2", vec![0, 0, 0, 2, 0, 0, 0, 1, 0xff, 0xff, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]),
        ("metadata 99", vec![0, 3, 0, 99, 0, 0, 0, 1, 0xff, 0xff, 0]),
        ("negative version", vec![0, 3, 0xff, 0xff, 0, 0, 0, 1, 0xff, 0xff, 0]),
        ("cut", cut),
        ("negative count", vec![0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x80, 0, 0, 0]),
        ("huge count", vec![0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff]),
    ];
    for (number, (case, frame)) in bad.into_iter().enumerate() {
        let id = host.open(number as u64);
        let logged = host.messages.len();
        host.send_bytes(id, frame);
        assert!(host.closed.contains(&id), "{case}");
        assert_eq!(host.messages.len(), logged + 1, "{case}");
        assert_eq!(host.try_reply(id), None, "{case}");
        // Later frames are dropped.
        host.send_bytes(id, vec![0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff]);
        assert_eq!(host.try_reply(id), None, "{case}");
        host.disconnect(id);
    }
    assert_eq!(host.server().size(), (0, 0, 0, 0));
}

#[test]
fn earlier_responses_survive_an_invalid_frame() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    host.send(id, 0, &ApiVersionsRequest::default());
    host.send_bytes(id, vec![1, 2, 3]);
    host.reply(id);
    assert!(host.closed.contains(&id));
}

#[test]
fn random_frames_leak_no_state() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let mut rng = fastrand::Rng::with_seed(1);
    let mut next = || rng.usize(..);
    for number in 0..3_000 {
        let id = host.open(number);
        let api = ApiKey::ALL[next() % ApiKey::ALL.len()];
        let versions = api.max_version() - api.min_version() + 1;
        let version = api.min_version() + (next() % versions as usize) as i16;
        let mut frame = vec![0, api.key() as u8, 0, version as u8, 0, 0, 0, 9, 0xff, 0xff];
        if api.request_header_version(version) == 2 {
            frame.push(0);
        }
        let length = next() % 64;
        frame.extend((0..length).map(|_| if next() % 3 == 0 { next() as u8 } else { (next() % 4) as u8 }));
        host.send_bytes(id, frame);
        host.commit();
        host.apply_metadata();
        host.disconnect(id);
        host.paused.clear();
    }
    assert!(is_quiescent(&mut host));
}

#[test]
fn api_versions() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    for version in 0..=5 {
        let request =
            ApiVersionsRequest { client_software_name: "a", client_software_version: "1", ..Default::default() };
        let reply = host.round_trip(id, version, &request);
        let response: ApiVersionsResponse<'_> = decode(ApiKey::ApiVersions, version, &reply);
        assert_eq!(response.error_code, ErrorCode::NONE);
        let ranges: Vec<_> =
            response.api_keys.iter().map(|api| (api.api_key, api.min_version, api.max_version)).collect();
        assert_eq!(ranges, crate::handlers::EXPECTED_VERSIONS, "version {version}");
        let supported = response.supported_features.iter().map(|it| (it.name, it.min_version, it.max_version));
        let finalized = response.finalized_features.iter();
        let finalized = finalized.map(|it| (it.name, it.min_version_level, it.max_version_level));
        let name = "metadata.version";
        let epoch = response.finalized_features_epoch;
        match version >= 3 {
            true => {
                let all = [
                    (name, 7, 33),
                    ("eligible.leader.replicas.version", 0, 1),
                    ("kraft.version", 0, 1),
                    ("transaction.version", 0, 2),
                    ("group.version", 0, 1),
                    ("share.version", 0, 2),
                    ("streams.version", 0, 1),
                ];
                assert!(supported.eq(all.into_iter().take(if version >= 4 { all.len() } else { 1 })));
                let enabled = all.into_iter().filter(|(name, ..)| *name != "kraft.version");
                assert!(finalized.eq(enabled.map(|(name, _, level)| (name, level, level))) && epoch > 4);
            }
            false => assert!(supported.len() == 0 && finalized.len() == 0 && epoch == -1),
        }
    }
    for version in 3..=5 {
        let reply = host.round_trip(id, version, &ApiVersionsRequest::default());
        let response: ApiVersionsResponse<'_> = decode(ApiKey::ApiVersions, version, &reply);
        assert_eq!(response.error_code, ErrorCode::INVALID_REQUEST, "the software name is required");
    }
}

#[test]
fn unsupported_api_versions_gets_v0_response() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    for version in [6_u8, 99] {
        // The body is not decodable.
        host.send_bytes(id, vec![0, 18, 0, version, 0, 0, 0, 7, 0xff, 0xff, 0, 0xde, 0xad]);
        let reply = host.reply(id);
        let response: ApiVersionsResponse<'_> = decode(ApiKey::ApiVersions, 0, &reply);
        assert_eq!(response.error_code, ErrorCode::UNSUPPORTED_VERSION);
        assert!(response.api_keys.iter().any(|api| (api.api_key, api.max_version) == (18, 5)));
    }
    assert!(host.closed.is_empty());
}

#[test]
fn api_versions_5_finds_misrouted_clients() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    let cases = [
        (None, -1, ErrorCode::NONE),
        (Some(CLUSTER_ID), NODE_ID, ErrorCode::NONE),
        (Some(CLUSTER_ID), NODE_ID + 1, ErrorCode::REBOOTSTRAP_REQUIRED),
        (Some("another"), NODE_ID, ErrorCode::REBOOTSTRAP_REQUIRED),
        (Some(""), NODE_ID, ErrorCode::REBOOTSTRAP_REQUIRED),
        (Some(CLUSTER_ID), -1, ErrorCode::INVALID_REQUEST),
        (Some(""), -1, ErrorCode::INVALID_REQUEST),
        (None, NODE_ID, ErrorCode::INVALID_REQUEST),
        (None, -2, ErrorCode::INVALID_REQUEST),
    ];
    for (cluster_id, node_id, expected) in cases {
        let request =
            ApiVersionsRequest { client_software_name: "a", client_software_version: "1", cluster_id, node_id };
        let reply = host.round_trip(id, 5, &request);
        assert_eq!(decode::<ApiVersionsResponse<'_>>(ApiKey::ApiVersions, 5, &reply).error_code, expected);
    }
}

#[test]
fn shutdown_completes_long_polls_and_in_flight_requests() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let writer = host.open(1);
    let reader = host.open(2);
    let idle = host.open(3);
    produce(&mut host, writer, "t", &["a"]);
    fetch(&mut host, reader, "t", 0, 1_000_000, 60_000);
    host.event(Event::Stop);
    host.reply(reader);
    assert_eq!(host.closed, [reader, idle].into());
    assert!(!host.server().is_idle());
    fetch(&mut host, writer, "t", 0, 1, 60_000);
    host.commit();
    host.reply(writer);
    assert_eq!(host.try_reply(writer), None, "new requests are not dispatched");
    assert!(host.server().is_idle());
    assert_eq!(host.closed, [writer, reader, idle].into());
}

#[test]
fn idle_broker_shuts_down() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    produce(&mut host, id, "t", &["a"]);
    host.commit();
    host.advance_ms(10_000);
    host.commit();
    host.restart();
    host.restart();
    let id = host.open(1);
    fetch(&mut host, id, "t", 0, 1, 0);
    host.commit();
    let reply = host.reply(id);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH, &reply);
    assert_eq!(response.responses.first().unwrap().partitions.first().unwrap().high_watermark, 1);
}

#[test]
fn request_larger_than_the_free_journal_is_served() {
    let mut host = TestBroker::new();
    host.create_topic("t", 40, &[]);
    let id = host.open(1);
    let records = batch(&["x".repeat(200_000).as_str()]);
    let partitions: Vec<_> = (0..40).map(|index| PartitionProduceData { index, records: Some(&records) }).collect();
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() };
    let other = host.open(2);
    for _ in 0..3 {
        host.send(id, PRODUCE, &request);
    }
    assert_eq!(host.paused, [id].into());
    assert!(!host.server().is_idle());
    let small = produce(&mut host, other, "t", &["small"]);
    assert_eq!(host.try_reply(other), None, "it waits behind the large one");
    let mut offsets = vec![];
    host.commit();
    for _ in 0..3 {
        let reply = host.reply(id);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, &reply);
        let responses = response.responses.first().unwrap().partition_responses;
        assert!(responses.iter().all(|partition| partition.error_code.is_none()));
        assert!(responses.iter().map(|partition| partition.index).eq(0..40));
        offsets.push(responses.first().unwrap().base_offset);
    }
    let reply = host.reply(other);
    assert_eq!(correlation_id(&reply), small);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, &reply);
    offsets.push(response.responses.first().unwrap().partition_responses.first().unwrap().base_offset);
    assert_eq!(offsets, [0, 2, 3, 1], "the small request ran second");
    assert!(is_quiescent(&mut host));
}

#[test]
fn disconnect_cancels_suspended_produce() {
    let mut host = TestBroker::with(small_tail_cache);
    host.create_topic("t", 2, &[]);
    let id = host.open(1);
    let other = host.open(2);
    let records = batch(&["x".repeat(1_000).as_str()]);
    let partitions = [0, 1].map(|index| PartitionProduceData { index, records: Some(&records) });
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    host.fill_tail_cache(0, 1_500);
    host.send(id, PRODUCE, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
    assert!(!host.server().is_idle());
    assert_eq!(host.paused, [id].into());
    // Later requests on the connection stay in the input queue.
    produce(&mut host, id, "t", &["behind"]);
    produce(&mut host, other, "t", &["other"]);
    host.disconnect(id);
    host.resume_write_back();
    host.commit();
    let reply = host.reply(other);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, &reply);
    assert_eq!(response.responses.first().unwrap().partition_responses.first().unwrap().base_offset, 1);
    assert!(is_quiescent(&mut host));
}
