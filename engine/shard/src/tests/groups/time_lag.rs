//! The lag of groups as a time. The tests of Fetch and of tiered storage cover transactions and remote records.

use alloc::vec::Vec;

use corelog_base::types::Offset;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::fixtures::{commit, host, open};
use crate::server::testing::time_lag::measure_ms;
use crate::server::testing::{SMALL_SEGMENTS, TestBroker, batch_at, filler, heavy_batch};

#[test]
fn idle_time_before_a_record_is_not_lag() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    assert_eq!(measure_ms(&mut host, 0), 0);

    host.produce("t", 1, &batch_at(host.now.wall_ms, &["a", "b"]));
    host.advance_ms(3_600_000);
    assert_eq!([0, 1, 2, i64::MAX].map(|offset| measure_ms(&mut host, offset)), [3_600_000, 3_599_999, 0, 0]);

    host.produce("t", 1, &batch_at(host.now.wall_ms, &["c"]));
    host.advance_ms(40);
    assert_eq!(measure_ms(&mut host, 2), 40);
}

#[test]
fn unusual_timestamps_and_batches() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    host.produce("t", 1, &batch_at(-1, &["none"]));
    host.produce("t", 1, &batch_at(host.now.wall_ms + 60_000, &["future"]));
    assert_eq!([0, 1].map(|offset| measure_ms(&mut host, offset)), [-1, 0]);

    let written_ms = host.now.wall_ms - 100;
    let id = host.open(1);
    host.send_produce(id, "t", 1, &heavy_batch(written_ms, ["a", "b", "c"]));
    host.finish_jobs();
    assert_eq!(measure_ms(&mut host, 4), host.now.wall_ms - (written_ms + 2));
}

#[test]
fn stopped_consumer_costs_one_read_until_its_record_is_deleted() {
    let mut host = TestBroker::new();
    let topic = host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    let start_ms = host.now.wall_ms;
    for age_ms in [900, 600, 300] {
        host.produce("t", 1, &batch_at(start_ms - age_ms, &[&filler(), "b"]));
    }
    host.restart();
    let elapsed_ms = host.now.wall_ms - start_ms;

    let before = host.segment_bytes_read();
    assert_eq!(measure_ms(&mut host, 0), elapsed_ms + 900);
    let after = host.segment_bytes_read();
    assert_eq!(measure_ms(&mut host, 0), elapsed_ms + 900);
    assert!(before < after && host.segment_bytes_read() == after);

    let log = host.partition(topic, 0);
    for (log_start, expected) in [(3, elapsed_ms + 599), (6, 0)] {
        host.logs().begin_log_start(log, Offset(log_start));
        host.tick();
        host.commit();
        assert_eq!(measure_ms(&mut host, 0), expected);
    }
    let counts = host.logs().partition(log).counts();
    assert_eq!((counts.fetch_requests, counts.bytes_out), (0, 0), "nothing was consumed");
}

#[test]
fn compacted_records_are_not_lag() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[SMALL_SEGMENTS, ("cleanup.policy", "compact"), ("min.compaction.lag.ms", "30000")]);
    let start_ms = host.now.wall_ms - 100;
    let value = filler();
    let mut timestamps = start_ms..;
    for keys in ["aa", "aba", "ac", "d"] {
        let mut builder = BatchBuilder::new();
        for (key, timestamp) in keys.bytes().zip(&mut timestamps) {
            builder.append(&NewRecord {
                timestamp,
                key: Some(&[key]),
                value: Some(&value.as_bytes()[..value.len() / 4]),
                headers: &[],
            });
        }
        host.produce("t", 1, &builder.build());
    }
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord {
        timestamp: start_ms + 8,
        key: Some(b"e"),
        value: Some(value.as_bytes()),
        headers: &[],
    });
    host.produce("t", 1, &builder.build());
    host.restart();

    // A record's timestamp tells its offset.
    let next_records =
        |host: &mut TestBroker| [0, 2, 4].map(|offset| host.now.wall_ms - measure_ms(host, offset) - start_ms);
    assert_eq!(next_records(&mut host), [0, 2, 4]);
    for _ in 0..5 {
        host.advance_ms(16_000);
        host.commit();
    }
    assert_eq!(next_records(&mut host), [3, 3, 5]);
}

#[test]
fn scrape_has_the_lag_in_partitions_of_all_shards() {
    let mut host = host(3);
    let id = open(&mut host, 3);
    host.produce("t", 4, &batch_at(host.now.wall_ms - 500, &["a", "b", "c"]));
    for partition in 0..4 {
        assert!(commit(&mut host, id, "g", partition, partition.into()).is_none());
    }

    let mut scrape = |includes_lag| {
        let mut lags = Vec::new();
        for shard in 0..3 {
            let now = host.now;
            host.shard_mut(shard).prepare_metrics(now, includes_lag);
            host.tick();
            host.commit();
            assert!(!host.shard_mut(shard).is_preparing_metrics());
            lags.extend(host.shard_mut(shard).metrics().groups.iter().flat_map(|it| &it.committed).map(|it| it.lag_ms));
        }
        lags
    };
    assert_eq!(scrape(false), [None; 4], "probes read no logs");
    assert_eq!(scrape(true), [500, 499, 498, 0].map(Some));
}
