//! Groups with `corelog.share.ordered=key`.

use corelog_base::limits;
use corelog_base::types::Offset;
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::*;
use crate::server::testing::{SMALL_SEGMENTS, filler, heavy_batch};

const BY_KEY: (&str, &str) = ("corelog.share.ordered", "key");

fn with_keys(configs: &[(&str, &str)], keys: &[&str]) -> Fixture {
    let mut f = Fixture::new(&[&[BY_KEY], configs].concat());
    f.append(BatchBuilder::new(), keys);
    f
}

fn offsets(ranges: &[Range]) -> Vec<i64> {
    ranges.iter().flat_map(|(first, last, _)| *first..=*last).collect()
}

impl Fixture {
    /// Accepts all records that `member` can get. Returns their offsets in the order of delivery.
    fn drain(&mut self, member: &mut Member) -> Vec<i64> {
        let mut all = Vec::new();
        let mut ranges = self.fetch(member, &[]);
        while !ranges.is_empty() {
            all.extend(offsets(&ranges));
            let acks: Vec<Ack<'_>> = ranges.iter().map(|(first, last, _)| (*first, *last, &[ACCEPT][..])).collect();
            ranges = self.fetch(member, &acks);
        }
        all
    }
}

#[test]
fn each_key_has_one_record_in_flight() {
    for codec in [Compression::None, Compression::Zstd] {
        let mut f = Fixture::new(&[BY_KEY]);
        f.append(BatchBuilder::new().compression(codec, None), &["x", "x", "", "x", "", "y"]);
        f.produce(2);
        let mut a = f.member("a");
        let mut b = f.member("b");

        // The empty key is a key, and the last two records have none.
        let fetched = f.try_fetch(&mut a, &[]);
        assert_eq!(fetched.ranges.iter().map(|(_, range)| range.0).collect::<Vec<_>>(), [0, 2, 5, 6, 7]);
        assert_eq!(fetched.batches, [0, 6]);
        assert_eq!(f.fetch(&mut b, &[]), []);
        assert_eq!(f.host.shard().metrics().share_partitions[0].blocked, 3);

        assert_eq!(f.acknowledge(&mut a, &[(2, 2, &[ACCEPT])]), ErrorCode::NONE);
        assert_eq!(f.fetch(&mut b, &[]), [(4, 4, 1)]);
        assert_eq!(f.fetch(&mut a, &[(0, 0, &[REJECT])]), [(1, 1, 1)]);
    }
}

#[test]
fn order_holds_through_release_back_off_expiry_and_restart() {
    let configs = [("corelog.share.retry.backoff.ms", "1000"), ("share.delivery.count.limit", "4")];
    let mut f = with_keys(&configs, &["x", "y", "x", "y", "y"]);
    let mut a = f.member("a");
    assert_eq!(offsets(&f.fetch(&mut a, &[])), [0, 1]);
    assert_eq!(f.fetch(&mut a, &[(0, 1, &[RELEASE, ACCEPT])]), [(3, 3, 1)]);
    f.host.advance_ms(1_000);
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 2)]);

    f.host.advance_ms(30_000);
    f.host.commit();
    f.host.advance_ms(1_000);
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 3)], "from half the limit on, a record is delivered alone");
    assert_eq!(f.fetch(&mut a, &[]), [(3, 3, 2)]);
    assert_eq!(f.acknowledge(&mut a, &[(3, 3, &[ACCEPT])]), ErrorCode::NONE);

    f.restart(1);
    let mut b = f.member("b");
    assert_eq!(f.drain(&mut b), [4]);
    f.host.advance_ms(1_000);
    assert_eq!(f.drain(&mut b), [0, 2]);
    assert_eq!(f.describe(), [(5, 0)]);
}

#[test]
fn successor_waits_until_the_acknowledgement_is_stored() {
    let mut f = with_keys(&[], &["x", "x"]);
    let mut a = f.member("a");
    let mut b = f.member("b");
    assert_eq!((f.fetch(&mut a, &[]), f.fetch(&mut b, &[])), (vec![(0, 0, 1)], vec![]));
    f.send_acknowledge(&mut a, &[(0, 0, &[ACCEPT])]);
    f.send_fetch(&mut b, &[]);
    assert_eq!(f.host.try_reply(b.connection), None);
    assert_eq!(f.receive(&b).ranges, [(0, (1, 1, 1))]);
}

#[test]
fn members_divide_the_keys() {
    let mut f = Fixture::new(&[BY_KEY]);
    let mut members = ["a", "b", "c"].map(|id| f.member(id));
    for member in &mut members {
        f.send_fetch(member, &[]);
        f.host.commit();
    }
    let keys: Vec<_> = (0..100).map(|key| key.to_string()).collect();
    f.append(BatchBuilder::new(), &keys.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(members.map(|member| f.receive(&member).ranges.len()), [20; 3]);
}

#[test]
fn locks_are_limited() {
    let mut f = Fixture::new(&[BY_KEY, ("share.partition.max.record.locks", "100")]);
    f.produce(150);
    let mut a = f.member("a");
    assert_eq!(offsets(&f.fetch(&mut a, &[])).len(), 100);
    assert_eq!(f.fetch(&mut a, &[]), []);
    assert_eq!(f.fetch(&mut a, &[(50, 50, &[ACCEPT])]), [(100, 100, 1)]);
}

#[test]
fn state_may_exceed_the_brokers_message_size() {
    let mut host = TestBroker::with_shards(1, |config| config.set("message.max.bytes", "1000").unwrap());
    host.create_topic("t", 1, &[("max.message.bytes", "10000")]);
    host.create_topic(OFFSETS_TOPIC, 2, &[]);
    let mut f = Fixture { host, partitions: 1, connections: 0 };
    f.configure(BY_KEY.0, BY_KEY.1);
    assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);

    f.produce(200);
    let mut a = f.member("a");
    assert_eq!(offsets(&f.fetch(&mut a, &[])).len(), 200);
    let every_other: Vec<Ack<'_>> = (1..200).step_by(2).map(|offset| (offset, offset, &[ACCEPT][..])).collect();
    assert_eq!(f.fetch(&mut a, &every_other), []);
}

#[test]
fn stuck_key_does_not_fill_the_window() {
    let stuck = limits::SHARE_WINDOW_MAX + 5_000;
    let mut f = Fixture::new(&[BY_KEY]);
    for _ in 0..stuck / 5_000 {
        f.append(BatchBuilder::new(), &["stuck"; 5_000]);
    }
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);

    // Its records also alternate with those of other keys, beyond the limit on locks.
    let keys: Vec<_> = (0..3_000).map(|key| key.to_string()).collect();
    f.append(BatchBuilder::new(), &keys.iter().flat_map(|key| ["stuck", key]).collect::<Vec<_>>());
    let mut b = f.member("b");
    assert_eq!(f.drain(&mut b), (0..3_000).map(|index| stuck + 2 * index + 1).collect::<Vec<_>>());

    f.restart(1);
    f.append(BatchBuilder::new(), &["new"]);
    let mut c = f.member("c");
    assert_eq!(offsets(&f.fetch(&mut c, &[])), [0, stuck + 6_000]);
}

/// The index has 500 runs.
const FEW_LOCKS: (&str, &str) = ("share.partition.max.record.locks", "100");

impl Fixture {
    /// Appends `count` records with the key "stuck", each followed by one with a key of its own.
    fn append_alternating(&mut self, count: usize) {
        let keys: Vec<_> = (0..count).map(|key| key.to_string()).collect();
        for keys in keys.chunks(200) {
            self.append(BatchBuilder::new(), &keys.iter().flat_map(|key| ["stuck", key]).collect::<Vec<_>>());
        }
    }

    fn deferred_keys(&mut self) -> i64 {
        self.host.shard().metrics().share_partitions[0].deferred_keys
    }
}

/// Returns a partition whose first record is locked by the member, and whose odd offsets below 1,600 are finished.
fn with_deferred_key() -> (Fixture, Member) {
    let mut f = with_keys(&[FEW_LOCKS], &["stuck"]);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
    f.append(BatchBuilder::new(), &["other"]);
    f.append_alternating(799);

    let mut b = f.member("b");
    assert_eq!(f.drain(&mut b), (1..1_600).step_by(2).collect::<Vec<_>>());
    assert_eq!(f.deferred_keys(), 1);
    (f, a)
}

#[test]
fn stuck_key_with_more_runs_than_the_stored_state_holds_starves_no_other() {
    let mut f = with_keys(&[], &["stuck"]);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);

    let count = limits::SHARE_STATE_BATCHES_MAX / 2 + 1_000;
    f.append_alternating(count);
    let mut b = f.member("b");
    assert_eq!(f.drain(&mut b), (1..=count as i64).map(|index| 2 * index).collect::<Vec<_>>());
    assert_eq!(f.deferred_keys(), 1);
}

#[test]
fn deferred_records_are_delivered_in_order_through_restarts() {
    let (mut f, _) = with_deferred_key();
    let mut delivered = Vec::new();
    for _ in 0..2 {
        f.restart(1);
        let mut c = f.member("c");
        for _ in 0..150 {
            let [(offset, _, 1)] = f.fetch(&mut c, &[])[..] else { panic!("not one record after {delivered:?}") };
            assert_eq!(f.acknowledge(&mut c, &[(offset, offset, &[ACCEPT])]), ErrorCode::NONE);
            delivered.push(offset);
        }
    }
    assert!(f.describe()[0].1 >= 500, "the lag includes deferred records");

    f.restart(1);
    f.append(BatchBuilder::new(), &["stuck"]);
    let mut c = f.member("c");
    delivered.extend(f.drain(&mut c));
    assert_eq!(delivered, (0..=1_600).step_by(2).collect::<Vec<_>>());
    assert_eq!((f.describe(), f.deferred_keys()), (vec![(1_601, 0)], 0));
}

#[test]
fn deferred_records_survive_a_change_of_the_order() {
    let (mut f, mut a) = with_deferred_key();
    f.configure(BY_KEY.0, "false");
    assert_eq!(f.acknowledge(&mut a, &[(0, 0, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.drain(&mut a), (2..1_600).step_by(2).collect::<Vec<_>>());

    f.append(BatchBuilder::new(), &["x", "x"]);
    assert_eq!(f.fetch(&mut a, &[]), [(1_600, 1_601, 1)]);
}

#[test]
fn deleted_records_of_a_deferred_key_are_skipped() {
    let (mut f, mut a) = with_deferred_key();
    let log = f.host.partition(TOPIC, 0);
    f.host.logs().begin_log_start(log, Offset(1_401));
    f.host.tick();
    f.host.commit();
    assert_eq!(f.drain(&mut a), (1_402..1_600).step_by(2).collect::<Vec<_>>());
    assert_eq!(f.describe(), [(1_600, 0)]);
}

#[test]
fn index_is_bounded() {
    let mut f = Fixture::new(&[BY_KEY]);
    for _ in 0..3 {
        f.append(BatchBuilder::new(), &["x", "y"].repeat(limits::SHARE_KEY_RUNS_MAX / 4));
    }
    let mut a = f.member("a");
    assert_eq!(offsets(&f.fetch(&mut a, &[])), [0, 1]);
    assert_eq!(f.fetch(&mut a, &[]), []);
    let blocked = f.host.shard().metrics().share_partitions[0].blocked;
    assert!((1..limits::SHARE_KEY_RUNS_MAX as i64).contains(&blocked), "{blocked}");
}

#[test]
fn markers_and_aborted_records_do_not_block_a_key() {
    let mut f = Fixture::new(&[BY_KEY, ("share.isolation.level", "read_committed")]);
    for (producer, is_commit) in [(1, true), (2, false), (3, true)] {
        f.append(BatchBuilder::new().producer(producer, 0, 0).transactional(true), &["x"]);
        f.end_transaction(producer, is_commit);
    }
    let mut a = f.member("a");
    assert_eq!(f.drain(&mut a), [0, 4]);
    assert_eq!(f.describe(), [(6, 0)]);
}

#[test]
fn order_can_be_changed_while_records_are_locked() {
    let mut f = Fixture::new(&[]);
    f.append(BatchBuilder::new(), &["x", "x", "y"]);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 2, 1)]);
    f.configure(BY_KEY.0, "KEY");
    assert_eq!(f.fetch(&mut a, &[(0, 2, &[RELEASE])]), [(0, 0, 2), (2, 2, 2)]);
    f.configure(BY_KEY.0, "false");
    assert_eq!(f.fetch(&mut a, &[]), [(1, 1, 2)]);
}

#[test]
fn keys_are_read_from_segments() {
    let mut f = Fixture::without_state(1, 1, &[SMALL_SEGMENTS], &[BY_KEY, ("share.auto.offset.reset", "earliest")]);
    assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);
    for key in [b"x", b"x", b"x", b"y", b"x", b"y"] {
        let mut builder = BatchBuilder::new();
        let value = filler();
        let timestamp = f.host.now.wall_ms;
        builder.append(&NewRecord { timestamp, key: Some(key), value: Some(value.as_bytes()), headers: &[] });
        f.host.produce("t", 1, &builder.build());
    }
    f.restart(1);

    let mut a = f.member("a");
    a.request.max_records = 1;
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
    let mut b = f.member("b");
    assert_eq!(f.drain(&mut b), [3, 5]);
    assert!(f.host.segment_bytes_read() > 0);
}

#[test]
fn keys_of_a_heavy_batch_are_read_on_the_worker() {
    let mut f = Fixture::new(&[BY_KEY]);
    f.host.produce("t", 1, &heavy_batch(0, ["x", "x", "y"]));
    let mut a = f.member("a");
    f.send_fetch(&mut a, &[]);
    f.host.finish_jobs();
    assert_eq!(f.receive(&a).ranges, [(0, (0, 0, 1)), (0, (2, 2, 1))]);
    assert_eq!(f.host.jobs_run, 2);
}

#[test]
fn heavy_batch_with_a_deferred_key_is_delivered_in_order() {
    let mut f = Fixture::new(&[BY_KEY, FEW_LOCKS]);
    let keys: Vec<_> = (0..600).map(|key| alloc::format!("{key:2500}")).collect();
    let keys: Vec<_> = keys.iter().flat_map(|key| ["hot", key]).collect();
    f.append(BatchBuilder::new().compression(Compression::Zstd, None), &keys);

    let mut a = f.member("a");
    let mut drain = |f: &mut Fixture, mut acks: Vec<Ack<'static>>| {
        let mut delivered = Vec::new();
        loop {
            f.send_fetch(&mut a, &acks);
            f.host.finish_jobs();
            let ranges: Vec<_> = f.receive(&a).ranges.into_iter().map(|(_, range)| range).collect();
            if ranges.is_empty() {
                return delivered;
            }
            delivered.extend(offsets(&ranges));
            acks = offsets(&ranges).into_iter().filter(|it| *it > 0).map(|it| (it, it, &[ACCEPT][..])).collect();
        }
    };

    // The first record stays locked until all other keys are finished.
    assert_eq!((drain(&mut f, vec![]).len(), f.deferred_keys()), (601, 1));
    assert_eq!(drain(&mut f, vec![(0, 0, &[ACCEPT])]), (2..1_200).step_by(2).collect::<Vec<_>>());
}
