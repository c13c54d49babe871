//! The list of connections.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Principal};
use corelog_metadata::controller::PRODUCER_BYTE_RATE;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::describe_cluster::{ConnectionQuery, DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api::fetch::{FetchRequest, FetchTopic};
use corelog_wire::api_key::ApiKey;
use corelog_wire::connections::{ConnectionList, LISTED_MAX, ListedConnection};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;

use super::quotas::{fetch, produce, set_quota};
use crate::server::testing::{TestBroker, batch, decode, on_shard};

const ALL: ConnectionQuery<'_> =
    ConnectionQuery { limit: i32::MAX, filter: "", only_throttled: false, sort_key: "principal", is_descending: false };

fn list(host: &mut TestBroker, connections: ConnectionQuery<'_>) -> Result<ConnectionList, ErrorCode> {
    let id = host.open(99_999);
    let reply = host.round_trip(id, 0, &DescribeClusterRequest { connections, ..Default::default() });
    host.disconnect(id);

    let response: DescribeClusterResponse<'_> = decode(ApiKey::DescribeCluster, 0, &reply);
    let connections = response.connections.iter().map(|it| ListedConnection::new(0, &it)).collect();
    Ok(ConnectionList { count: response.connection_count.try_into().map_err(|_| response.error_code)?, connections })
}

/// Returns the only connection that matches.
#[track_caller]
fn find(host: &mut TestBroker, filter: &str) -> ListedConnection {
    let mut found = list(host, ConnectionQuery { filter, ..ALL }).unwrap();
    assert_eq!(found.count, 1, "{found:?}");
    found.connections.remove(0)
}

fn open(host: &mut TestBroker, number: u64, user: &str) -> ConnectionId {
    host.open_as(number, Principal::User(user.into()))
}

#[test]
fn identity_topics_and_errors_follow_a_connection_to_another_shard() {
    let mut host = TestBroker::with_shards(2, |config| config.network.move_requests = 8);
    let topic = host.create_topic("orders", 1, &[]);
    let other = 1 - host.shard().topology().initial_owner(topic, 0).0;
    let id = open(&mut host, on_shard(other, 1), "alice");
    host.round_trip(
        id,
        3,
        &ApiVersionsRequest { client_software_name: "lib", client_software_version: "8.9", ..Default::default() },
    );
    for topic in ["missing"].into_iter().chain(["orders"; 7]) {
        host.send_produce(id, topic, 1, &batch(&["x"]));
        host.commit();
    }

    let found = find(&mut host, "ALICE");
    let texts = [
        &found.principal,
        &found.address,
        &found.listener,
        &found.client_id,
        &found.software_name,
        &found.software_version,
    ];
    assert_eq!(texts, ["User:alice", "127.0.0.1:40000", "PLAINTEXT", "test", "lib", "8.9"]);
    assert_eq!(found.topics, ["orders"]);
    assert_eq!(
        (found.activity.errors, ErrorCode(found.activity.last_error)),
        (1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    );
    assert_eq!(found.activity.request_rate, 9.0);
    assert!(["rder", "lib", "8.9"].into_iter().all(|filter| find(&mut host, filter) == found));

    host.disconnect(host.moved[&id]);
    assert_eq!(list(&mut host, ALL).unwrap().count, 1);
}

#[test]
fn rates_are_recent_and_decide_the_order() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let writer = open(&mut host, 1, "writer");
    let reader = open(&mut host, 2, "reader");
    for _ in 0..50 {
        produce(&mut host, writer, 1, 1_000);
        host.advance_ms(500);
    }
    let (_, fetched) = fetch(&mut host, reader);

    let written = find(&mut host, "writer").activity;
    assert_eq!((written.age_ms, written.request_rate, written.in_rate / 100), (25_000, 2.0, 22));
    let read = find(&mut host, "reader");
    assert!(read.topics == ["t"] && (0..10).contains(&(read.activity.out_rate - fetched as i64 / 15)), "{read:?}");
    for (sort_key, expected) in
        [("in", "User:writer"), ("requests", "User:writer"), ("out", "User:reader"), ("traffic", "User:reader")]
    {
        let first = list(&mut host, ConnectionQuery { sort_key, is_descending: true, limit: 1, ..ALL }).unwrap();
        assert_eq!(first.connections[0].principal, expected, "{sort_key}");
    }

    host.advance_ms(15_000);
    assert_eq!(find(&mut host, "writer").activity.in_rate, 0);
}

#[test]
fn overlapping_throttle_times_count_once() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    set_quota(&mut host, true, PRODUCER_BYTE_RATE, 1_000.0);
    let id = open(&mut host, 1, "alice");
    host.send_produce(id, "t", 1, &batch(&["x"]));
    let throttle_ms = produce(&mut host, id, 1, 15_000).unwrap();
    assert_eq!(host.messages.iter().filter(|(_, line)| line.starts_with("throttling user \"alice\"")).count(), 1);

    for (elapsed_ms, count, total_ms) in [(9, 1, 9), (throttle_ms as u64 + 9_990, 1, throttle_ms), (1, 0, throttle_ms)]
    {
        host.advance_ms(elapsed_ms);
        assert_eq!(list(&mut host, ConnectionQuery { only_throttled: true, ..ALL }).unwrap().count, count);
        assert_eq!(find(&mut host, "alice").activity.throttled_ms, i64::from(total_ms));
    }
}

#[test]
fn response_has_the_first_connections_of_all_shards() {
    let mut host = TestBroker::with_shards(3, |_| {});
    for number in 0..3_000 {
        open(&mut host, on_shard((number % 3) as u16, number + 1), &format!("u-{:04}", number * 7 % 3_000));
    }

    for (limit, expected) in [(5, 5), (i32::MAX, LISTED_MAX)] {
        let found = list(&mut host, ConnectionQuery { limit, filter: "u-", is_descending: true, ..ALL }).unwrap();
        assert_eq!(found.count, 3_000);
        let expected = (0..3_000).rev().take(expected).map(|number| format!("User:u-{number:04}"));
        assert!(found.connections.into_iter().map(|it| it.principal).eq(expected));
    }
}

#[test]
fn client_ids_and_topics_are_bounded() {
    let mut host = TestBroker::new();
    let names: Vec<_> = (0..500).map(|number| format!("topic-{number:03}")).collect();
    for name in names[..10].iter().chain(names.last()) {
        host.create_topic(name, 1, &[]);
    }

    let id = open(&mut host, 1, "alice");
    let client_id = "€".repeat(10_000);
    let header = RequestHeader {
        request_api_key: ApiKey::Fetch.key(),
        request_api_version: 12,
        correlation_id: 0,
        client_id: Some(&client_id),
    };
    let topics: Vec<_> = names.iter().map(|topic| FetchTopic { topic, ..Default::default() }).collect();
    let request = FetchRequest { topics: (&topics).into(), ..Default::default() };
    host.send_bytes(id, encode_request(&header, &request).unwrap().concat()[4..].to_vec());

    let found = find(&mut host, "topic-009");
    assert_eq!(found.client_id, "€".repeat(85));
    assert_eq!((&*found.topics[0], &found.topics[1..], found.has_more_topics), ("topic-009", &names[..7], true));
    assert_eq!(list(&mut host, ConnectionQuery { filter: "topic-499", ..ALL }).unwrap().count, 0);
}

#[test]
fn needs_describe_on_the_cluster_and_a_known_sort_key() {
    let mut host = TestBroker::with_shards(2, |config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
    });
    assert_eq!(list(&mut host, ALL), Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED));
    assert_eq!(
        list(&mut TestBroker::new(), ConnectionQuery { sort_key: "other", ..ALL }),
        Err(ErrorCode::INVALID_REQUEST)
    );
}
