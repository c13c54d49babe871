//! The policies with unusual record timestamps. Unless a comment says otherwise, the values were observed on Kafka 4.4.0.

use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIERED_TIMESTAMP, MAX_TIMESTAMP};

use super::*;
use crate::server::testing::time_lag;

const NOW: i64 = 1_700_000_000_000;
const FUTURE: i64 = NOW + 1_800_000;
const OLD: i64 = NOW - 30 * 86_400_000;
const NONE: i64 = -1;

/// The log start offset, the local log start offset and the last uploaded offset.
type Offsets = [i64; 3];

/// Writes a segment for each timestamp, of which the last stays active.
fn write(configs: &[(&str, &str)], timestamps: [i64; 3]) -> Fixture {
    let mut it = Fixture::new(1, 1, &[configs, &[("segment.bytes", "1000")]].concat());
    for timestamp in timestamps {
        it.append(timestamp, 600);
    }
    it
}

/// Each case has the timestamps, and the offsets after 8 and after 28 seconds.
#[track_caller]
fn check(configs: &[(&str, &str)], cases: &[([i64; 3], [Offsets; 2])]) {
    for (timestamps, expected) in cases {
        let mut it = write(configs, *timestamps);
        let observed = [8_000, 20_000].map(|ms| {
            it.run_ms(ms);
            [EARLIEST_TIMESTAMP, EARLIEST_LOCAL_TIMESTAMP, LATEST_TIERED_TIMESTAMP].map(|kind| it.offset(0, kind))
        });
        assert_eq!(observed, *expected, "{timestamps:?}");
    }
}

#[test]
fn copy_lag() {
    let cases = [
        ([NOW; 3], [[0, 0, -1], [0, 0, 1]]),
        ([NONE; 3], [[0, 0, -1], [0, 0, 1]]),
        ([0; 3], [[0, 0, 1], [0, 0, 1]]),
        ([OLD, NOW, OLD], [[0, 0, 0], [0, 0, 1]]),
        ([FUTURE; 3], [[0, 0, 1], [0, 0, 1]]),
        ([FUTURE, OLD, OLD], [[0, 0, 1], [0, 0, 1]]),
    ];
    check(&[("retention.ms", "-1"), ("remote.copy.lag.ms", "20000")], &cases);
}

#[test]
fn local_retention_and_idle_segments() {
    let cases = [
        ([NOW; 3], [[0, 0, 1], [0, 3, 2]]),
        ([NONE; 3], [[0, 0, 1], [0, 3, 2]]),
        ([0; 3], [[0, 3, 2], [0, 3, 2]]),
        ([OLD; 3], [[0, 3, 2], [0, 3, 2]]),
        // Kafka uploads the active segment only once the others are deleted.
        ([OLD, NOW, OLD], [[0, 1, 2], [0, 3, 2]]),
        // Kafka stays at [0, 0, 1], so its disk fills up (KAFKA-20609).
        ([FUTURE; 3], [[0, 0, 1], [0, 3, 2]]),
        ([FUTURE, OLD, OLD], [[0, 0, 2], [0, 3, 2]]),
    ];
    check(&[("retention.ms", "-1"), ("local.retention.ms", "20000")], &cases);
}

#[test]
fn retention_does_not_restart_with_the_upload() {
    let cases = [
        ([NOW; 3], [[0, 0, -1], [3, 3, 2]]),
        ([NONE; 3], [[0, 0, -1], [3, 3, 2]]),
        ([NONE, OLD, OLD], [[0, 0, -1], [3, 3, 2]]),
        ([0; 3], [[3, 3, 2], [3, 3, 2]]),
        ([OLD, NOW, OLD], [[1, 1, 0], [3, 3, 2]]),
        // Kafka keeps the records too, but on its disk.
        ([FUTURE; 3], [[0, 0, 1], [0, 3, 2]]),
    ];
    check(&[("retention.ms", "20000"), ("remote.copy.lag.ms", "-1")], &cases);
}

#[test]
fn retention_without_uploads() {
    let cases = [
        ([NONE; 3], [[0, 0, -1], [3, 3, -1]]),
        ([0; 3], [[3, 3, -1], [3, 3, -1]]),
        ([OLD, NOW, OLD], [[1, 1, -1], [3, 3, -1]]),
        ([FUTURE, OLD, OLD], [[0, 0, -1], [0, 0, -1]]),
    ];
    check(&[("retention.ms", "20000"), ("remote.log.copy.disable", "true")], &cases);
}

/// Kafka omits remote records from the last lookup, that of the largest timestamp.
#[test]
fn lookups() {
    for (timestamps, expected) in [
        ([NONE; 3], [-1; 6]),
        ([0; 3], [0, -1, -1, -1, -1, 0]),
        ([OLD, NOW, OLD], [0, 0, 1, -1, -1, 1]),
        ([FUTURE, OLD, OLD], [0, 0, 0, 0, -1, 0]),
        // Kafka finds nothing after a remote segment without timestamps.
        ([NONE, OLD, OLD], [1, 1, -1, -1, -1, 1]),
    ] {
        let mut it = write(&[("retention.ms", "-1"), ("local.retention.ms", "1")], timestamps);
        it.run_until(|it| it.offset(0, EARLIEST_LOCAL_TIMESTAMP) == 3);
        let found = [0, OLD, OLD + 1, FUTURE, FUTURE + 1, MAX_TIMESTAMP].map(|target| it.offset(0, target));
        assert_eq!(found, expected, "{timestamps:?}");
    }
}

/// The interval is Corelog's own.
#[test]
fn backfill_of_old_records_makes_one_segment_per_task_interval() {
    let mut it = Fixture::new(1, 1, &[("retention.ms", "-1"), ("local.retention.ms", "3600000")]);
    for _ in 0..5_000 / STEP_MS {
        it.append(OLD, 100);
        it.run_ms(STEP_MS);
    }
    let segments = it.store.objects.0.keys().filter(|key| key.ends_with("index")).count();
    assert!((2..=5).contains(&segments), "{segments} segments");
}

#[test]
fn remote_heavy_batch_is_searched_on_the_worker() {
    let mut it = Fixture::new(1, 1, &[("retention.ms", "-1"), ("local.retention.ms", "1")]);
    it.host.produce("t", 1, &crate::server::testing::heavy_batch(OLD, ["a", "b", "c"]));
    it.run_until(|it| it.offset(0, EARLIEST_LOCAL_TIMESTAMP) == 3);
    assert_eq!([OLD + 1, MAX_TIMESTAMP].map(|target| it.offset(0, target)), [1, 2]);
    assert_eq!(it.host.jobs_run, 3);
}

#[test]
fn time_lag_reads_the_store_once_and_local_records_do_not_wait_for_it() {
    let mut it = Fixture::with_remote(1, 1, "1000", [600; 8]);
    it.append(it.host.now.wall_ms - 70, 10);

    // The store does not respond until the fixture runs.
    let waiting = [0, 1, 2, 3, 4, 5].map(|offset| {
        let id = it.host.open(10 + offset as u64);
        time_lag::send(&mut it.host, id, 0, offset);
        id
    });
    assert_eq!(time_lag::measure_ms(&mut it.host, 8), 70);
    it.host.advance_ms(2_000);
    assert_eq!(waiting.map(|id| time_lag::decode_ms(&it.host.reply(id))), [-1; 6]);

    it.run_ms(2_000);
    it.empty_cache();
    assert_eq!(time_lag::measure_ms(&mut it.host, 0), it.host.now.wall_ms - NOW);
    assert_eq!(it.host.shard().metrics().tiering.cache_bytes, 0);
}
