//! Tests of write-back with many partitions and little memory.

use crate::server::testing::{TestBroker, batch};

#[test]
fn low_traffic_partitions_are_not_sealed_early() {
    const SLOW: i32 = 60;
    let mut host = TestBroker::with(|config| {
        config.set("corelog.journal.files.max", "8").unwrap();
    });
    host.create_topic("slow", SLOW, &[]);
    host.create_topic("busy", 1, &[]);
    let small = batch(&[&"s".repeat(300)]);
    let large = batch(&[&"b".repeat(100_000)]);
    // The journal wraps several times, and the slow partitions' tails exceed a quarter of a journal file.
    for _ in 0..400 {
        host.produce("slow", SLOW, &small);
        host.produce("busy", 1, &large);
    }
    assert!(segments(&host, "busy") >= 1, "the journal has been written back");
    assert!(segments(&host, "slow") <= SLOW as usize, "{} segments of {SLOW} partitions", segments(&host, "slow"));
}

/// Counts a topic's segment files.
fn segments(host: &TestBroker, topic: &str) -> usize {
    let dir = alloc::format!("topics/{topic}-");
    host.paths().filter(|path| path.starts_with(&dir) && path.ends_with(".log")).count()
}

#[test]
fn back_pressure_does_not_seal_segments() {
    const PARTITIONS: i32 = 10;
    const PRODUCERS: u64 = 8;
    let mut host = TestBroker::with(|config| {
        config.set("corelog.journal.file.bytes", "16777216").unwrap();
        // The dirty limit is less than two requests.
        config.memory.tail = 1_400_000;
    });
    host.create_topic("t", PARTITIONS, &[]);
    let records = batch(&[&"r".repeat(60_000)]);
    let producers: [_; PRODUCERS as usize] = core::array::from_fn(|number| host.open(number as u64));
    for _ in 0..5 {
        producers.iter().for_each(|id| host.send_produce(*id, "t", PARTITIONS, &records));
        host.commit();
        producers.iter().for_each(|id| drop(host.reply(*id)));
    }
    let written = segments(&host, "t");
    let bytes = host.logs().iter().map(|p| p.size_bytes()).sum::<u64>();
    assert_eq!(written, PARTITIONS as usize, "segments of {bytes} bytes");
}

#[test]
fn large_append_flushes_partial_blocks() {
    const PARTITIONS: i32 = 20;
    let mut host = TestBroker::with(|config| {
        config.set("corelog.journal.file.bytes", "16777216").unwrap();
        config.memory.tail = 200_000;
    });
    host.create_topic("small", PARTITIONS, &[]);
    host.create_topic("large", 1, &[]);
    host.produce("small", PARTITIONS, &batch(&[&"s".repeat(3_000)]));
    // The append fits only if partial blocks are flushed too.
    host.produce("large", 1, &batch(&[&"l".repeat(95_000)]));
    assert_eq!(segments(&host, "small"), PARTITIONS as usize);
}
