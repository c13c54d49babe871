//! The memory of delayed requests and of unread responses.

use bytes::Bytes;
use corelog_base::config::MEMORY_BYTES_MIN;
use corelog_base::types::{Principal, ShardId};

use super::*;

const LIMIT: usize = (MEMORY_BYTES_MIN / limits::DELAYED_MEMORY_DIVISOR) as usize;

fn small_broker(shards: u32) -> TestBroker {
    let mut host = TestBroker::with_shards(shards, |config| config.memory.total = MEMORY_BYTES_MIN);
    host.create_topic("t", 2, &[]);
    host
}

/// Starts a long poll that repeats the two partitions of `t`.
fn long_poll(host: &mut TestBroker, user: &str, number: u64, entries: i32) -> ConnectionId {
    let id = host.open_as(number, Principal::User(user.into()));
    let partitions: Vec<_> =
        (0..entries).map(|it| FetchPartition { partition: it % 2, ..Default::default() }).collect();
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let topics = (&topics).into();
    let request = FetchRequest { max_wait_ms: 60_000, min_bytes: 1, session_epoch: -1, topics, ..Default::default() };
    host.send(id, FETCH, &request);
    id
}

#[test]
fn long_polls_of_the_largest_holder_end_early() {
    for shards in [1, 2] {
        let mut host = small_broker(shards);
        let small = long_poll(&mut host, "greedy", 1, 2);
        let others = [2, 3].map(|number| long_poll(&mut host, "other", number, 1_100));
        let large: Vec<_> = (10..50).map(|number| long_poll(&mut host, "greedy", number, 1_000)).collect();

        assert!(host.server().purgatory.bytes() < LIMIT * 3 / 2);
        assert!(large.iter().filter_map(|id| host.try_reply(*id)).count() >= 15);
        assert!(others.iter().chain([&small]).all(|id| host.try_reply(*id).is_none()));
        assert!(host.closed.is_empty());

        host.advance_ms(60_000);
        assert_eq!(host.server().purgatory.bytes(), 0);
    }
}

#[test]
fn largest_requests_that_cannot_complete_lose_their_connections() {
    let mut host = small_broker(2);
    host.stalled.insert(ShardId(1));
    let small = long_poll(&mut host, "user", 1, 2);
    for number in 10..50 {
        long_poll(&mut host, "user", number, 1_000);
    }
    assert!(host.server().purgatory.bytes() < LIMIT * 5 / 2);
    assert!(!host.closed.is_empty() && !host.closed.contains(&small));
}

#[test]
fn frame_after_a_long_poll_is_charged_to_it_and_frees_its_buffer() {
    let mut host = small_broker(1);
    let connection = long_poll(&mut host, "user", 1, 2);
    let before = host.server().purgatory.bytes();
    let frame = Bytes::from(vec![0; 100_000]);
    host.event(Event::Frame { connection, frame: frame.clone() });
    assert!(frame.is_unique());
    assert_eq!(host.server().purgatory.bytes(), before + frame.len());
}

#[test]
fn heavy_producer_stops_pipelining_at_the_limit() {
    let mut host = small_broker(1);
    host.server().delayed_memory.limit = 1;
    let id = host.open(1);
    let sent = [(); 3].map(|()| produce(&mut host, id, "t", &["v"]));
    assert_eq!(host.server().purgatory.len(), 1);
    for expected in sent {
        host.commit();
        assert_eq!(correlation_id(&host.reply(id)), expected);
    }
}
