//! A fetch examines only the partitions that have changed, and misses no change.

use alloc::collections::BTreeSet;

use corelog_base::types::ShardTopology;

use super::*;
use crate::server::testing::on_shard;

const WIDE: TopicId = TopicId([2; 16]);
const WAIT_MS: u64 = 500;

/// Follows all partitions of the topic "wide" on shard 0.
struct Consumer {
    fetcher: Fetcher,
    shards: u32,
    offsets: Vec<i64>,
    /// The partitions whose offsets the session does not have.
    moved: BTreeSet<i32>,
}

impl Consumer {
    /// Returns a consumer whose partitions are all idle, without a fetch in progress.
    fn new(shards: u32, partitions: i32, has_session: bool) -> Self {
        let mut fetcher = Fetcher::with_host(TestBroker::with_shards(shards, |config| {
            config.set("corelog.journal.files.max", "4").unwrap();
        }));
        assert_eq!(fetcher.host.create_topic("wide", partitions, &[]), WIDE);
        fetcher.min_bytes = 1;
        fetcher.max_wait_ms = WAIT_MS as i32;
        fetcher.session = (0, if has_session { 0 } else { -1 });

        let mut consumer =
            Self { fetcher, shards, offsets: vec![0; partitions as usize], moved: (0..partitions).collect() };
        for _ in 0..2 {
            consumer.send();
            consumer.fetcher.host.advance_ms(WAIT_MS);
            assert_eq!(consumer.receive(), 0);
        }
        consumer
    }

    fn send(&mut self) {
        let request = |&partition: &i32| PartitionRequest {
            id: WIDE,
            partition,
            offset: self.offsets[partition as usize],
            leader_epoch: 0,
            ..Default::default()
        };
        self.fetcher.send(&self.moved.iter().map(request).collect::<Vec<_>>());
    }

    /// Takes the next response, and returns its number of batches.
    fn receive(&mut self) -> usize {
        let (error, session_id, responses) = self.fetcher.response();
        assert_eq!(error, ErrorCode::NONE);
        if session_id != NO_SESSION {
            self.fetcher.session = (session_id, self.fetcher.session.1 + 1);
            self.moved.clear();
        }

        for response in &responses {
            let offset = &mut self.offsets[response.partition as usize];
            for (first, last) in &response.batches {
                assert_eq!(first, offset);
                *offset = last + 1;
                self.moved.insert(response.partition);
            }
            assert!(response.error.is_none() && response.high_watermark >= *offset, "{response:?}");
        }
        responses.iter().map(|response| response.batches.len()).sum()
    }

    fn has_response(&self) -> bool {
        self.fetcher.host.has_reply(self.fetcher.id)
    }

    fn partition_on(&self, shard: u16) -> i32 {
        let topology = ShardTopology { shard_id: ShardId(shard), shard_count: self.shards };
        (0..).find(|index| topology.initially_owns(WIDE, *index)).unwrap()
    }

    /// Appends a batch to a partition of `shard`, through a connection of that shard.
    fn write_on(&mut self, shard: u16, value: &str) {
        let writer = self.fetcher.host.open(on_shard(shard, 99));
        self.fetcher.append(writer, "wide", self.partition_on(shard), &[value]);
        self.fetcher.host.commit();
        self.fetcher.host.reply(writer);
        self.fetcher.host.disconnect(writer);
    }
}

#[test]
fn cost_of_a_record_depends_on_neither_shards_nor_idle_partitions() {
    const PARTITIONS: usize = 64;
    for shards in [1, 8, 32] {
        for has_session in [true, false] {
            let mut consumer = Consumer::new(shards, PARTITIONS as i32, has_session);
            consumer.fetcher.host.take_work();
            for shard in (0..shards as u16).cycle().take(10) {
                consumer.send();
                consumer.write_on(shard, "x");
                assert_eq!(consumer.receive(), 1);

                // A notification, a sub-fetch and its response.
                let work = consumer.fetcher.host.take_work();
                assert_eq!(work.shard_messages, if shard == 0 { 0 } else { 3 }, "{shards} shards");

                // The partitions in the request, and the changed one when it wakes the fetch and when it is read.
                let requested = if has_session { 1 } else { PARTITIONS };
                assert!((2..=requested + 2).contains(&work.examined_partitions), "{shards} shards: {work:?}");
            }
        }
    }
}

#[test]
fn no_interleaving_leaves_a_consumer_waiting_for_available_records() {
    for seed in 0..12 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut consumer = Consumer::new(3, 6, seed % 2 == 0);
        let batch_bytes = batch(&["x"]).len();
        let batches_min = 1 + seed as usize % 3;
        consumer.fetcher.min_bytes = (batches_min * batch_bytes) as i32;
        consumer.fetcher.max_bytes = 4 * batch_bytes as i32;
        let writers = [0, 1, 2].map(|shard| consumer.fetcher.host.open(on_shard(shard, 9)));
        consumer.send();

        let mut unread = 0;
        for _ in 0..40 {
            consumer.fetcher.host.holds_messages = true;
            for _ in 0..random.usize(..40) {
                match random.u8(..10) {
                    0 | 1 => {
                        consumer.fetcher.append(writers[random.usize(..3)], "wide", random.i32(0..6), &["x"]);
                        unread += 1;
                    }
                    2 | 3 => _ = consumer.fetcher.host.step(),
                    4 if consumer.has_response() => {
                        unread -= consumer.receive();
                        consumer.send();
                    }
                    _ => consumer.fetcher.host.deliver_one(&mut random),
                }
            }

            // No time passes, so only notifications can end a long poll.
            consumer.fetcher.host.release_messages();
            consumer.fetcher.host.commit();
            while consumer.has_response() {
                let batches = consumer.receive();
                assert!((1..=4).contains(&batches), "seed {seed}: {batches} batches");
                unread -= batches;
                consumer.send();
            }
            assert!(unread < batches_min, "seed {seed}: {unread} batches are unread");
        }
    }
}

#[test]
fn repeated_partition_is_watched_once() {
    let mut consumer = Consumer::new(2, 2, false);
    let partition = consumer.partition_on(1);
    consumer.fetcher.min_bytes = 1 << 20;
    consumer.fetcher.send(&[(); 50].map(|()| PartitionRequest { id: WIDE, partition, ..Default::default() }));
    consumer.fetcher.host.take_work();
    consumer.write_on(1, "x");
    assert_eq!(consumer.fetcher.host.take_work().examined_partitions, 2);

    consumer.fetcher.host.advance_ms(WAIT_MS);
    assert!(consumer.fetcher.response().2.iter().all(|response| response.batches == [(0, 0)]));
}

#[test]
fn single_busy_partition_gets_the_whole_limit() {
    for has_session in [true, false] {
        let mut consumer = Consumer::new(8, 16, has_session);
        for _ in 0..10 {
            consumer.write_on(5, "x");
        }
        consumer.fetcher.max_bytes = 10 * batch(&["x"]).len() as i32;
        consumer.send();
        assert_eq!(consumer.receive(), 10);
    }
}

#[test]
fn stalled_owner_of_idle_partitions_delays_nothing() {
    for has_session in [true, false] {
        let mut consumer = Consumer::new(3, 6, has_session);
        consumer.fetcher.host.stalled.insert(ShardId(2));
        consumer.send();
        consumer.write_on(1, "x");
        assert_eq!(consumer.receive(), 1);
    }
}

#[test]
fn fetch_that_does_not_wait_sees_records_before_their_notification() {
    for has_session in [true, false] {
        let mut consumer = Consumer::new(2, 2, has_session);
        consumer.fetcher.host.holds_messages = true;
        consumer.write_on(1, "x");
        consumer.fetcher.max_wait_ms = 0;
        consumer.send();
        consumer.fetcher.host.release_messages();
        assert_eq!(consumer.receive(), 1);
    }
}

#[test]
fn idle_remote_partition_still_validates_requests() {
    let mut consumer = Consumer::new(2, 2, false);
    let partition = consumer.partition_on(1);
    let valid = || PartitionRequest { id: WIDE, partition, ..Default::default() };
    for (request, error) in [
        (PartitionRequest { offset: 1, ..valid() }, ErrorCode::OFFSET_OUT_OF_RANGE),
        (PartitionRequest { offset: -1, ..valid() }, ErrorCode::OFFSET_OUT_OF_RANGE),
        (PartitionRequest { last_fetched_epoch: 1, ..valid() }, ErrorCode::OFFSET_OUT_OF_RANGE),
        (PartitionRequest { leader_epoch: 1, ..valid() }, ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        assert_eq!(consumer.fetcher.fetch_one(request).error, error);
    }
}

#[test]
fn deletion_of_an_idle_partition_ends_the_long_poll_and_all_watches() {
    for shard in [0, 1] {
        let mut consumer = Consumer::new(2, 2, true);
        consumer.fetcher.forgotten = vec![(WIDE, consumer.partition_on(1 - shard))];
        consumer.send();
        consumer.fetcher.host.delete_topic("wide");
        assert_eq!(consumer.fetcher.response().2[0].error, ErrorCode::UNKNOWN_TOPIC_ID);
        assert!(consumer.fetcher.host.shard_mut(0).services().sessions.watches.is_empty());
        assert!(!consumer.fetcher.host.shard_mut(1).services().subscriptions.has_subscribers());
    }
}

#[test]
fn closing_a_session_ends_its_long_poll_and_its_watches() {
    let mut consumer = Consumer::new(2, 2, true);
    consumer.send();

    let mut fetcher = consumer.fetcher;
    let waiting = core::mem::replace(&mut fetcher.id, fetcher.host.open(2));
    fetcher.session.1 = -1;
    fetcher.fetch(&[]);
    fetcher.id = waiting;
    assert_eq!(fetcher.response().0, ErrorCode::INVALID_FETCH_SESSION_EPOCH);
    assert!(fetcher.host.shard_mut(0).services().sessions.watches.is_empty());
}
