//! Connections that move between two shards, and the fan-out of new records.

use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{ConnectionId, ShardId};
use corelog_metadata::controller::PRODUCER_BYTE_RATE;
use corelog_metadata::{MetadataRecord, QuotaEntity, QuotaLimit, QuotaName};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::produce::ProduceResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use crate::server::testing::{TestBroker, batch, decode, on_shard};

const WINDOW: usize = 4;

/// Returns a broker with a topic "t" of one partition, a connection on the other shard, and the partition's owner.
fn setup() -> (TestBroker, ConnectionId, ShardId) {
    let mut host = TestBroker::with_shards(2, |config| config.network.move_requests = WINDOW as u64);
    let topic = host.create_topic("t", 1, &[]);
    let owner = host.shard().topology().initial_owner(topic, 0);
    let id = host.open(on_shard(1 - owner.0, 7));
    (host, id, owner)
}

fn send(host: &mut TestBroker, id: ConnectionId, requests: usize) {
    (0..requests).for_each(|_| host.send_produce(id, "t", 1, &batch(&["x"])));
}

/// Returns the base offsets in the Produce responses so far.
fn offsets(host: &mut TestBroker, id: ConnectionId) -> Vec<i64> {
    let offset = |reply: Vec<u8>| {
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
        let partition = response.responses.first().unwrap().partition_responses.first().unwrap();
        assert_eq!(partition.error_code, ErrorCode::NONE);
        partition.base_offset
    };
    core::iter::from_fn(|| host.try_reply(id)).map(offset).collect()
}

fn fetch(host: &mut TestBroker, id: ConnectionId, max_wait_ms: i32) {
    let partitions = [FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let topics = (&topics).into();
    host.send(id, 12, &FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() });
}

#[test]
fn producer_moves_after_its_last_response() {
    let (mut host, id, owner) = setup();
    send(&mut host, id, WINDOW);
    assert!(host.paused.contains(&id) && host.moved.is_empty(), "requests are in flight");
    host.commit();
    assert_eq!(offsets(&mut host, id), [0, 1, 2, 3]);
    let moved = host.moved[&id];
    assert_eq!((moved.shard(), host.server_of(id.shard().0).size()), (owner, (0, 0, 0, 0)));
    send(&mut host, moved, 4 * WINDOW);
    host.commit();
    assert_eq!((offsets(&mut host, moved), host.moved.len()), ((4..20).collect(), 1));
}

#[test]
fn fetch_session_prevents_a_move() {
    let (mut host, id, _) = setup();
    send(&mut host, id, WINDOW - 1);
    // Both frames are delivered before the connection is paused.
    host.stalled.insert(ShardId(1 - id.shard().0));
    send(&mut host, id, 1);
    fetch(&mut host, id, 0);
    host.stalled.clear();
    host.deliver();
    host.commit();
    assert_eq!(core::iter::from_fn(|| host.try_reply(id)).count(), WINDOW + 1);
    send(&mut host, id, 4 * WINDOW);
    host.commit();
    assert!(host.moved.is_empty() && host.paused.is_empty());
}

#[test]
fn throttled_producer_stays() {
    let (mut host, id, _) = setup();
    let entity = QuotaEntity { user: Some(QuotaName::Default), ..Default::default() };
    let key = PRODUCER_BYTE_RATE.to_string();
    let value = Some(QuotaLimit::new(100.0));
    host.propose(&[MetadataRecord::ClientQuota { entity, key, value }]);
    host.apply_metadata();
    // The request that would cause the move exceeds the quota.
    send(&mut host, id, WINDOW - 1);
    host.send_produce(id, "t", 1, &batch(&[&"x".repeat(1_000)]));
    host.commit();
    assert_eq!(offsets(&mut host, id).len(), WINDOW);
    assert!(host.moved.is_empty() && host.paused.contains(&id));
    host.advance_ms(120_000);
    assert!(host.moved.is_empty() && host.paused.is_empty());
}

#[test]
fn hot_partition_attracts_only_some_connections() {
    let (mut host, closed, owner) = setup();
    send(&mut host, closed, WINDOW);
    host.disconnect(closed);
    let ids: Vec<_> = (100..120).map(|number| host.open(on_shard(1 - owner.0, number))).collect();
    for id in ids {
        send(&mut host, id, WINDOW);
        host.commit();
    }
    assert_eq!((host.moved.len(), host.paused.len()), (13, 0));
}

#[test]
fn fan_out_is_bounded_and_follows_the_acknowledgement() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let slice = limits::WOKEN_FETCHES_PER_ITERATION;
    let consumers: Vec<_> = (0..2 * slice as u64).map(|number| host.open(100 + number)).collect();
    consumers.iter().for_each(|id| fetch(&mut host, *id, 500));
    let producer = host.open(7);
    send(&mut host, producer, 1);
    while offsets(&mut host, producer).is_empty() {
        assert!(host.step());
    }
    let served = |host: &mut TestBroker| consumers.iter().filter(|id| host.try_reply(**id).is_some()).count();
    assert_eq!((served(&mut host), host.has_more()), (slice, true));
    host.disconnect(consumers[slice]);
    assert_eq!(served(&mut host), slice - 1);
}
