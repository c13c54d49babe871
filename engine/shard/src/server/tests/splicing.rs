//! Fetches from disk: zero-copy and copying reads, read-ahead, file lifetimes, and the scrubber.

use alloc::format;
use alloc::string::String;

use corelog_base::metrics::LogStats;
use corelog_storage::scrub::Integrity;
use corelog_wire::record_batch;

use super::*;

/// Starts a broker whose topic has five sealed single-batch segments and an active one.
fn host(settings: &[(&str, &str)]) -> TestBroker {
    let mut host = TestBroker::with(|config| settings.iter().for_each(|(key, value)| config.set(key, value).unwrap()));
    host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    for _ in 0..3 {
        host.produce("t", 1, &batch(&["a".repeat(50).as_str(), "b"]));
        host.produce("t", 1, &batch(&[&filler()]));
    }
    host.restart();
    host
}

/// Starts a broker whose topic has 3 MiB in the active segment of each partition, in batches of about 16 KiB.
fn large_host(shards: u32, partitions: i32, settings: &[(&str, &str)]) -> TestBroker {
    let mut host = TestBroker::with_shards(shards, |config| {
        config.memory.reads = 1 << 30;
        settings.iter().for_each(|(key, value)| config.set(key, value).unwrap());
    });
    host.create_topic("t", partitions, &[]);
    let records = batch(&[&"x".repeat(16_300)]);
    (0..LARGE_END).for_each(|_| host.produce("t", partitions, &records));
    host.restart_with(shards);
    host
}

const LARGE_END: i64 = 192;
const DIRECT: (&str, &str) = ("corelog.segment.reads", "direct");

fn stats(host: &mut TestBroker) -> LogStats {
    host.logs().stats()
}

fn results(reply: &[u8]) -> Vec<(ErrorCode, Vec<u8>)> {
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH, reply);
    let partitions = response.responses.iter().flat_map(|topic| topic.partitions);
    partitions.map(|it| (it.error_code, it.records.unwrap().as_slice().unwrap().to_vec())).collect()
}

/// Fetches from `offset` and returns the error code and the records.
fn records(host: &mut TestBroker, id: ConnectionId, offset: i64) -> (ErrorCode, Vec<u8>) {
    fetch(host, id, "t", offset, 1, 0);
    host.commit();
    results(&host.reply(id)).remove(0)
}

/// Fetches the first `partitions` from offset 0.
fn send_wide_fetch(host: &mut TestBroker, id: ConnectionId, partitions: i32, partition_max_bytes: i32) {
    let partitions: Vec<_> = (0..partitions)
        .map(|partition| FetchPartition { partition, partition_max_bytes, ..Default::default() })
        .collect();
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request =
        FetchRequest { max_bytes: 50 << 20, session_epoch: -1, topics: (&topics).into(), ..Default::default() };
    host.send(id, FETCH, &request);
}

fn wide_fetch(host: &mut TestBroker, id: ConnectionId, partitions: i32, bytes: i32) -> Vec<(ErrorCode, Vec<u8>)> {
    send_wide_fetch(host, id, partitions, bytes);
    host.commit();
    while host.has_more() {
        host.tick();
        host.commit();
    }
    results(&host.reply(id))
}

/// Reads the large topic from `offset` to its end.
fn read_to_end(host: &mut TestBroker, mut offset: i64) -> Vec<u8> {
    let id = host.open(1);
    let mut all = vec![];
    while offset < LARGE_END {
        let (error, bytes) = records(host, id, offset);
        assert!(error.is_none() && (1..=1 << 20).contains(&bytes.len()));
        for batch in record_batch::batches(&bytes).map(Result::unwrap) {
            assert!(batch.has_valid_crc() && batch.base_offset() == offset);
            offset += 1;
        }
        all.extend(bytes);
    }
    host.disconnect(id);
    all
}

fn segment_path(host: &TestBroker, base_offset: i64) -> String {
    let name = format!("{base_offset:020}.log");
    host.paths().find(|path| path.ends_with(&name)).unwrap()
}

fn assert_reported(host: &TestBroker, path: &str) {
    let last = host.messages.last().unwrap();
    assert!(last.0 == LogLevel::Error && last.1.contains(path), "{last:?}");
}

#[test]
fn spliced_responses_match_direct_reads() {
    let mut direct = host(&[DIRECT]);
    let mut splice = host(&[]);
    let one = direct.open(1);
    let other = splice.open(1);
    for offset in (0..9).chain(0..9) {
        let expected = records(&mut direct, one, offset);
        assert!(!expected.1.is_empty());
        assert_eq!(records(&mut splice, other, offset), expected, "offset {offset}");
    }
    assert_eq!(direct.spliced_bytes, 0);
    assert!(splice.spliced_bytes > 0);
    for mut host in [direct, splice] {
        assert_eq!(host.open_segments(), 5, "one per segment");
        host.advance_ms(11_000);
        assert_eq!(host.open_segments(), 0);
        assert!(is_quiescent(&mut host));
    }
}

#[test]
fn range_is_read_only_by_its_first_reader() {
    let mut host = large_host(1, 1, &[]);
    let all = read_to_end(&mut host, 0);
    assert!(host.spliced_bytes > all.len() * 9 / 10, "the flushed part of the active segment is spliced");
    let first = host.segment_bytes_read();
    assert!((all.len() * 9 / 10..all.len() * 12 / 10).contains(&first), "{first} bytes");
    assert!(read_to_end(&mut host, 0) == all);
    let second = host.segment_bytes_read() - first;
    assert!(second < 128 << 10, "only the part after the last chunk boundary is read again: {second} bytes");
    assert!(all.ends_with(&read_to_end(&mut host, 5)));
    assert!(host.segment_bytes_read() - first - second < 5 << 18, "a reader from another offset joins after one read");
    host.advance_ms(601_000);
    let before = host.segment_bytes_read();
    read_to_end(&mut host, 0);
    assert!(host.segment_bytes_read() - before >= first, "verification expires");
}

#[test]
fn sequential_copying_reads_are_read_ahead() {
    let mut host = large_host(1, 1, &[DIRECT]);
    let all = read_to_end(&mut host, 0);
    assert!(stats(&mut host).reads.read_ahead_hits > 0);
    assert!(host.segment_bytes_read() < all.len() * 11 / 10 && stats(&mut host).read_bytes == 0);
    let id = host.open(1);
    let next = record_batch::batches(&records(&mut host, id, 0).1).count() as i64;
    assert_eq!(stats(&mut host).read_bytes, 0, "one fetch is not a sequence");
    records(&mut host, id, next);
    assert!(stats(&mut host).read_bytes > 0);
    host.advance_ms(6_000);
    assert_eq!(stats(&mut host).read_bytes, 0, "unclaimed data is dropped");
}

#[test]
fn large_limits_are_filled_from_every_partition() {
    for (shards, settings) in [(1, &[DIRECT][..]), (1, &[]), (3, &[])] {
        let mut host = large_host(shards, 3, settings);
        let id = host.open(1);
        for _ in 0..2 {
            let before = host.spliced_bytes;
            let results = wide_fetch(&mut host, id, 3, 32 << 20);
            let batches: Vec<_> = results.iter().map(|(_, bytes)| record_batch::batches(bytes).count()).collect();
            assert!(batches.iter().all(|count| *count as i64 >= LARGE_END - 5), "{shards} shards: {batches:?}");
            let bytes: usize = results.iter().map(|(_, bytes)| bytes.len()).sum();
            assert_eq!(host.spliced_bytes - before, if settings.is_empty() { bytes } else { 0 }, "from any shard");
        }
    }
}

#[test]
fn reads_started_per_iteration_are_bounded() {
    let mut host = large_host(1, 4, &[]);
    let id = host.open(1);
    wide_fetch(&mut host, id, 4, 1);
    send_wide_fetch(&mut host, id, 4, 1 << 20);
    assert!(stats(&mut host).read_bytes < 3 << 20 && host.has_more());
}

#[test]
fn reads_beside_commits_are_small_and_still_fill_the_fetch() {
    // The larger batches exceed one read.
    for batch_bytes in [16_300, 300_000] {
        let mut host = TestBroker::with(|config| config.memory.reads = 1 << 30);
        host.create_topic("t", 1, &[]);
        let large = batch(&[&"x".repeat(batch_bytes)]);
        for _ in 0..(3 << 20) / batch_bytes {
            host.produce("t", 1, &large);
        }
        host.restart();

        // A commit makes the device busy only if it takes time.
        let id = host.open(1);
        produce(&mut host, id, "t", &["a"]);
        host.advance_ms(20);
        while host.step() {
            host.advance_ms(20);
        }
        host.reply(id);

        fetch(&mut host, id, "t", 0, 1, 0);
        let mut bytes_read = host.segment_bytes_read();
        while host.step() {
            let before = core::mem::replace(&mut bytes_read, host.segment_bytes_read());
            assert!(bytes_read - before < 320 << 10, "a read of {} bytes", bytes_read - before);
        }
        host.commit();

        let (error, bytes) = results(&host.reply(id)).remove(0);
        assert!(error.is_none() && (850 << 10..=1 << 20).contains(&bytes.len()), "{} bytes", bytes.len());
        for (offset, batch) in (0..).zip(record_batch::batches(&bytes).map(Result::unwrap)) {
            assert!(batch.has_valid_crc() && batch.base_offset() == offset);
        }
    }
}

#[test]
fn memory_and_files_are_joined_in_order() {
    let mut host = host(&[]);
    host.create_topic("u", 1, &[]);
    host.produce("u", 1, &batch(&["in memory"]));
    let id = host.open(1);
    let on_disk = records(&mut host, id, 0).1;
    let partitions = [FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topic = |topic| FetchTopic { topic, partitions: (&partitions).into(), ..Default::default() };
    let topics = [topic("u"), topic("t"), topic("u")];
    let request =
        FetchRequest { max_bytes: 1 << 20, session_epoch: -1, topics: (&topics).into(), ..Default::default() };
    host.send(id, FETCH, &request);
    host.commit();
    let results = results(&host.reply(id));
    assert_eq!((results[0].1.len(), &results[1].1, &results[2]), (batch(&["in memory"]).len(), &on_disk, &results[0]));
    assert_eq!(host.spliced_bytes, 2 * on_disk.len());
}

#[test]
fn one_spliced_response_per_connection() {
    let mut host = host(&[]);
    let id = host.open(1);
    host.slow.insert(id);
    for _ in 0..3 {
        fetch(&mut host, id, "t", 0, 1, 0);
    }
    for _ in 0..3 {
        host.tick();
        host.commit();
        host.reply(id);
        let sent = host.spliced_bytes;
        host.commit();
        assert_eq!((host.try_reply(id), host.spliced_bytes), (None, sent), "the previous response has not drained");
        host.drain(id);
    }
    assert!(is_quiescent(&mut host));
}

#[test]
fn stalled_readers_hold_no_read_memory() {
    let mut host = large_host(1, 1, &[]);
    for number in 1..=300 {
        let id = host.open(number);
        host.slow.insert(id);
        assert!(records(&mut host, id, 0).1.len() > 900 << 10, "reader {number}");
    }
    assert_eq!((host.server().size().3, host.open_segments()), (0, 1));
}

#[test]
fn pipelining_readers_leave_the_reserve_to_others() {
    let mut host = large_host(1, 1, &[DIRECT]);
    host.config().memory.reads = 1 << 20;
    let stalled: Vec<_> = (2..100).map(|number| host.open(number)).collect();
    for id in &stalled {
        // The socket buffer takes the first responses.
        host.slow.insert(*id);
        for _ in 0..30 {
            fetch(&mut host, *id, "t", 0, 1, 0);
        }
        host.commit();
        host.drain(*id);
        host.commit();
    }
    let unsent = host.shard().unsent_bytes();
    assert!((1 << 20..3 << 19).contains(&unsent), "{unsent} bytes are unsent");
    read_to_end(&mut host, 0);
    stalled.into_iter().for_each(|id| host.disconnect(id));
    host.commit();
    assert_eq!(host.shard().unsent_bytes(), 0);
}

#[test]
fn topic_deletion_closes_files() {
    let mut host = host(&[]);
    let id = host.open(1);
    records(&mut host, id, 0);
    fetch(&mut host, id, "t", 2, 1, 0);
    host.delete_topic("t");
    host.commit();
    assert_eq!(results(&host.reply(id)), [(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, vec![])]);
    assert_eq!(host.open_segments(), 0);
    assert!(is_quiescent(&mut host));
}

#[test]
fn read_error_closes_the_file() {
    let mut host = host(&[]);
    let id = host.open(1);
    fetch(&mut host, id, "t", 2, 1, 0);
    host.fail_reads();
    assert_eq!(results(&host.reply(id))[0].0, ErrorCode::KAFKA_STORAGE_ERROR);
    host.commit();
    assert_eq!(host.open_segments(), 0);
    assert!(is_quiescent(&mut host));
}

#[test]
fn failed_send_closes_the_connection_and_is_diagnosed() {
    let mut host = host(&[]);
    let id = host.open(1);
    let path = segment_path(&host, 0);
    records(&mut host, id, 0);
    host.edit_file(&path, |bytes| bytes.truncate(bytes.len() - 1));
    fetch(&mut host, id, "t", 0, 1, 0);
    host.commit();
    assert!(host.closed.contains(&id) && host.try_reply(id).is_none());
    let id = host.open(2);
    assert_eq!(records(&mut host, id, 0).0, ErrorCode::KAFKA_STORAGE_ERROR);
    assert_reported(&host, &path);
    assert_eq!(records(&mut host, id, 2).0, ErrorCode::NONE, "the next segment is fine");
}

#[test]
fn first_read_detects_corruption() {
    // The base offset, the leader epoch, the magic byte and a record.
    for at in [7, 15, 16, 100] {
        let mut host = host(&[]);
        let id = host.open(1);
        let path = segment_path(&host, 0);
        host.edit_file(&path, |bytes| bytes[at] ^= 1);
        assert_eq!(records(&mut host, id, 0).0, ErrorCode::KAFKA_STORAGE_ERROR);
        assert_reported(&host, &path);
        host.edit_file(&path, |bytes| bytes[at] ^= 1);
        assert_eq!((records(&mut host, id, 0).0, host.spliced_bytes), (ErrorCode::NONE, 0));
    }
}

/// Advances the time in steps of 10 ms until the scrubber has finished `passes`. Returns the time taken.
fn scrub(host: &mut TestBroker, passes: u64) -> u64 {
    let is_done = |_: &u64| {
        host.advance_ms(10);
        host.commit();
        stats(host).scrub.passes == passes
    };
    10 * (1..10_000).find(is_done).expect("the pass ends")
}

#[test]
fn scrubber_is_throttled_and_covers_the_active_segment() {
    let settings = [("corelog.scrub.interval.ms", "100"), ("corelog.scrub.bytes.per.second", "1048576")];
    let mut host = large_host(1, 2, &settings);
    let elapsed_ms = scrub(&mut host, 1);
    let found = stats(&mut host).scrub;
    assert!((6_000..7_500).contains(&elapsed_ms) && found.bytes > 5_900 << 10, "{elapsed_ms} ms, {found:?}");
    assert_eq!((found.errors, host.open_segments()), (0, 0));
    let path = segment_path(&host, 0);
    host.edit_file(&path, |bytes| bytes[3_000_000] ^= 1);
    scrub(&mut host, 2);
    assert_reported(&host, &path);
}

#[test]
fn scrubber_finds_corruption_behind_a_verified_range() {
    let changes: [fn(&mut Vec<u8>); 5] =
        [|it| it[7] ^= 1, |it| it[9] ^= 1, |it| it[15] ^= 1, |it| it[100] ^= 1, |it| it.truncate(100)];
    for change in changes {
        let mut host = host(&[("corelog.scrub.interval.ms", "1000")]);
        let id = host.open(1);
        let path = segment_path(&host, 2);
        let intact = records(&mut host, id, 2).1;
        host.edit_file(&path, change);
        scrub(&mut host, 1);
        assert_reported(&host, &path);
        assert_eq!((stats(&mut host).scrub.errors, stats(&mut host).scrub.corrupt_files), (1, 1));
        assert_eq!(records(&mut host, id, 2).0, ErrorCode::KAFKA_STORAGE_ERROR);
        host.edit_file(&path, |bytes| *bytes = intact);
        scrub(&mut host, 2);
        assert_eq!((stats(&mut host).scrub.errors, stats(&mut host).scrub.corrupt_files), (1, 0));
    }
}

#[test]
fn scrubber_can_be_disabled() {
    let mut host = host(&[("corelog.scrub.interval.ms", "1"), ("corelog.scrub.bytes.per.second", "0")]);
    (0..10).for_each(|_| host.advance_ms(1_000));
    assert_eq!(stats(&mut host).scrub, Default::default());
}

#[test]
fn integrity_check_reads_the_replica_although_the_scrubber_is_disabled() {
    let mut host = host(&[("corelog.scrub.bytes.per.second", "0")]);
    let path = segment_path(&host, 3);
    let log = host.logs().iter().next().unwrap().id();
    let check = |host: &mut TestBroker| {
        let now = host.now.monotonic;
        let integrity = host.logs().check_integrity(now, log);
        for _ in 0..3 {
            host.advance_ms(100);
            host.commit();
        }
        integrity
    };
    assert_eq!([check(&mut host), check(&mut host)], [Integrity::Unknown, Integrity::Intact]);
    host.edit_file(&path, |bytes| bytes[100] ^= 1);
    assert_eq!([check(&mut host), check(&mut host)], [Integrity::Unknown, Integrity::Corrupt]);
    assert_reported(&host, &path);
    host.edit_file(&path, |bytes| bytes[100] ^= 1);
    assert_eq!(check(&mut host), Integrity::Corrupt, "a failed check is not repeated at once");
    host.advance_ms(10_000);
    assert_eq!([check(&mut host), check(&mut host)], [Integrity::Unknown, Integrity::Intact]);
    assert_eq!(stats(&mut host).scrub.passes, 0);
}
