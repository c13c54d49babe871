//! Compaction on a broker without traffic, where nothing else triggers write-back or rolls segments.

use super::*;

const BACKOFF_MS: u64 = 15_000;

/// Returns a broker whose journal and tail cache are too large for the test's records to trigger write-back.
fn idle_broker(seed: u64, settings: Settings<'_>) -> Broker {
    let mut model = Model::new(seed);
    model.config = crate::power_loss::model::config(1 << 20, 64 << 20);
    model.config.set("log.cleaner.backoff.ms", &BACKOFF_MS.to_string()).unwrap();
    let mut broker = Broker::start(FaultDisk::new(BLOCK, seed), model, seed);
    broker.create(&[COMPACT, settings].concat());
    broker
}

fn write(broker: &mut Broker, batches: usize) {
    for _ in 0..batches {
        broker.write(0, 5, &mut |_, _| {});
    }
}

/// Lets one `log.cleaner.backoff.ms` pass, and completes the I/O that follows without any further time.
fn run_round(broker: &mut Broker, probe: &mut Probe<'_>) {
    broker.advance_time_ms(BACKOFF_MS);
    while broker.advance(probe) {}
}

/// Returns the first dirty offset and the active segment's base offset.
fn progress(broker: &Broker) -> (i64, i64) {
    let logs = broker.node.logs_of(TOPIC, 0);
    let log = logs.partition(logs.find(TOPIC, 0).unwrap());
    (log.compaction().first_dirty.0, log.active().base_offset.0)
}

#[test]
fn one_round_covers_all_closed_segments() {
    for durability in ["fsync", "write", "memory"] {
        let mut broker = idle_broker(1, &[("corelog.durability", durability)]);
        write(&mut broker, 100);
        let logs = broker.node.logs_of(TOPIC, 0);
        let segments = logs.partition(logs.find(TOPIC, 0).unwrap()).segments().len();
        assert!(segments > 6, "only {segments} segments");

        run_round(&mut broker, &mut |_, _| {});
        let (first_dirty, active) = progress(&broker);
        assert_eq!(first_dirty, active, "{durability}");
        assert_eq!(broker.node.shard().logs().cleaner_stats().cleanings, 1, "{durability}");
        broker.check();
    }
}

#[test]
fn max_lag_rolls_and_compacts_the_active_segment() {
    let mut broker = idle_broker(2, &[("max.compaction.lag.ms", "20000"), ("segment.bytes", "1000000")]);
    write(&mut broker, 20);
    run_round(&mut broker, &mut |_, _| {});
    assert_eq!(progress(&broker), (0, 0), "the lag is not exceeded yet");

    // No journal entry records the roll, so power is cut at every step after it.
    let mut cuts = 0;
    run_round(&mut broker, &mut |disk, model| {
        cuts += 1;
        check(disk.restart(cuts), model.clone(), cuts, cuts % 8 == 0);
    });
    assert!(cuts > 30, "only {cuts} steps");
    let end = broker.model.partitions[0].end;
    assert_eq!(progress(&broker), (end, end));
    assert_eq!(broker.read_all(0).iter().map(|batch| batch.records.len()).sum::<usize>(), 5, "one record per key");

    run_round(&mut broker, &mut |_, _| {});
    run_round(&mut broker, &mut |_, _| {});
    assert_eq!(broker.node.shard().logs().cleaner_stats().cleanings, 1, "a clean log is left alone");

    write(&mut broker, 1);
    let disk = broker.stop(&mut |_, _| {});
    broker.restart(disk).check();
}

#[test]
fn one_more_batch_removes_expired_tombstones() {
    let mut broker = idle_broker(3, &[("max.compaction.lag.ms", "1000"), ("min.cleanable.dirty.ratio", "0.99")]);
    for _ in 0..40 {
        broker.write(0, 200, &mut |_, _| {});
    }
    run_round(&mut broker, &mut |_, _| {});
    let first = tombstones(&mut broker);
    assert!(first.len() > 3, "only {} tombstones", first.len());

    // As in Kafka, a tombstone is removed by the first compaction after its delete horizon.
    write(&mut broker, 1);
    run_round(&mut broker, &mut |_, _| {});
    assert!(tombstones(&mut broker).keys().all(|offset| !first.contains_key(offset)));
    broker.check();
}
