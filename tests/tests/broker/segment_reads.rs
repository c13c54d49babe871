//! `corelog.segment.reads`: direct and spliced reads return the same bytes, and splicing handles deleted or truncated
//! segments.

use std::collections::BTreeMap;
use std::io::{Read, Result};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, new_work_dir};
use corelog_tests::harness::client::{Client, WAIT_MAX};
use corelog_tests::harness::wait_until;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{self, BatchBuilder, NewRecord};

/// The values of each partition, in order.
type Values = BTreeMap<i32, Vec<Vec<u8>>>;

const TOPIC: &str = "t";
const PARTITIONS: i32 = 3;
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Deterministic incompressible bytes.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn batch(codec: Compression, values: &[Vec<u8>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(codec, None);
    // A current timestamp keeps retention from deleting the records.
    let timestamp = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis());
    let timestamp = timestamp.expect("in range");
    for value in values {
        builder.append(&NewRecord { timestamp, key: None, value: Some(value), headers: &[] });
    }
    builder.build()
}

/// A broker whose topic has many small segments, written with every codec, and the values of each partition.
fn populated_broker() -> Result<(Broker, Values)> {
    let broker = tiny_segments("direct").start();
    let mut client = Client::connect(broker.address())?;
    assert_eq!(client.create_topic(TOPIC, PARTITIONS)?, ErrorCode::NONE);
    let mut written: Values = BTreeMap::new();
    for round in 0..240_usize {
        let partition = (round % PARTITIONS as usize) as i32;
        let length = [10, 300, 4_000, 30_000][round % 4];
        let count = 1 + round % 7;
        let values: Vec<_> = (0..count).map(|index| noise((round * 10 + index) as u64, length)).collect();
        let produced = client.produce(TOPIC, partition, Some(&batch(CODECS[round % CODECS.len()], &values)))?;
        assert_eq!(produced.error, ErrorCode::NONE);
        written.entry(partition).or_default().extend(values);
    }
    Ok((broker, written))
}

fn tiny_segments(reads: &str) -> Options {
    Options::new()
        .set("corelog.segment.bytes.min", "1")
        .set("log.segment.bytes", "250000")
        .set("corelog.segment.reads", reads)
}

/// Reads a whole partition in fetches of `bytes_max`, refetching partial trailing batches.
fn fetch_all(client: &mut Client, partition: i32, end: i64, bytes_max: i32) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    let mut offset = 0;
    while offset < end {
        let fetched = client.fetch(TOPIC, partition, offset, bytes_max)?;
        assert_eq!((fetched.error, fetched.high_watermark), (ErrorCode::NONE, end));
        let before = offset;
        for batch in record_batch::batches(&fetched.records) {
            let Ok(batch) = batch else { break };
            assert!(batch.has_valid_crc(), "partition {partition}, offset {offset}");
            assert_eq!(batch.base_offset(), offset, "no batch is left out or sent twice");
            all.extend_from_slice(batch.as_bytes());
            offset = batch.next_offset();
        }
        assert!(offset > before, "nothing at offset {offset} of partition {partition}");
    }
    Ok(all)
}

#[test]
#[ignore = "full tier"]
fn direct_and_spliced_reads_match() -> Result<()> {
    let (mut broker, written) = populated_broker()?;
    // Restart to empty the tail cache.
    broker.stop();
    let copy = broker.copy_data();
    broker.restart();
    let spliced = tiny_segments("splice").try_start(copy, ANY_PORT).expect("the broker starts on the copy");
    let mut one = Client::connect(broker.address())?;
    let mut other = Client::connect(spliced.address())?;
    for (partition, values) in &written {
        let end = values.len() as i64;
        for bytes_max in [1, 5_000, 100_000, 10_000_000] {
            let direct = fetch_all(&mut one, *partition, end, bytes_max)?;
            assert!(values_of(&direct) == *values, "partition {partition}");
            assert!(fetch_all(&mut other, *partition, end, bytes_max)? == direct, "partition {partition}");
        }
        // From the middle of batches, too.
        for offset in (0..end).step_by(3) {
            let first = |client: &mut Client| -> Result<Vec<u8>> {
                let fetched = client.fetch(TOPIC, *partition, offset, 200_000)?;
                let batch = record_batch::batches(&fetched.records).next().expect("a batch").expect("valid batch");
                assert!((batch.base_offset()..=batch.last_offset()).contains(&offset));
                Ok(batch.as_bytes().to_vec())
            };
            assert!(first(&mut one)? == first(&mut other)?, "partition {partition}, offset {offset}");
        }
    }
    Ok(())
}

/// Decodes the record values of `batches`.
fn values_of(batches: &[u8]) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    for batch in record_batch::batches(batches).map(|batch| batch.unwrap()) {
        let payload = batch.decompressed_payload(1 << 20).unwrap();
        values.extend(batch.records(&payload).map(|record| record.unwrap().value.unwrap().to_vec()));
    }
    values
}

fn open_files(broker: &Broker) -> Vec<PathBuf> {
    let dir = format!("/proc/{}/fd", broker.process_id());
    let entries = std::fs::read_dir(dir).expect("running process");
    entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok()).collect()
}

#[test]
fn retention_during_splice() -> Result<()> {
    const VALUE: usize = 1_000_000;
    const SEALED: u64 = 24;
    let options = Options::new()
        .cores(1)
        .argument("--memory=1G")
        .set("log.segment.bytes", "24100000")
        .set("log.retention.bytes", "3000000")
        .set("log.retention.check.interval.ms", "50");
    let mut broker = options.start();
    let mut writer = Client::connect(broker.address())?;
    assert_eq!(writer.create_topic(TOPIC, 1)?, ErrorCode::NONE);
    for seed in 0..=SEALED {
        let produced = writer.produce(TOPIC, 0, Some(&batch(Compression::None, &[noise(seed, VALUE)])))?;
        assert_eq!(produced.error, ErrorCode::NONE);
    }
    broker.stop();
    broker.restart();
    let segment = broker.data_dir().join("topics/t-0/00000000000000000000.log");
    let is_open = |broker: &Broker| open_files(broker).iter().any(|path| links_to(path, &segment));

    // The response exceeds the socket buffers, so it stays in flight until read.
    let mut reader = Client::connect(broker.address())?;
    reader.send_fetch(TOPIC, 0, 0, 30_000_000, 0)?;
    let mut stream = reader.stream();
    stream.set_read_timeout(Some(WAIT_MAX))?;
    let mut frame = vec![0; 4];
    stream.read_exact(&mut frame)?;
    let length = i32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
    assert!(length > SEALED as usize * VALUE && is_open(&broker), "the response must cover the whole segment");
    let mut writer = Client::connect(broker.address())?;
    for seed in 0..3 {
        let produced = writer.produce(TOPIC, 0, Some(&batch(Compression::None, &[noise(100 + seed, VALUE)])))?;
        assert_eq!(produced.error, ErrorCode::NONE);
    }
    wait_until("the segment is removed", || !segment.exists());
    assert!(is_open(&broker), "its bytes are still being sent");
    assert_eq!(writer.fetch(TOPIC, 0, 0, 1000)?.error, ErrorCode::OFFSET_OUT_OF_RANGE);

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    // In a single-partition Fetch v11 response, the records come last.
    let first = batch(Compression::None, &[noise(0, VALUE)]);
    let size = first.len();
    let records = &body[length - size * SEALED as usize..];
    for (seed, bytes) in (0..SEALED).zip(records.chunks(size)) {
        let sent = record_batch::batches(bytes).next().expect("a batch").expect("valid batch");
        assert!(sent.has_valid_crc() && sent.base_offset() == seed as i64);
        assert!(sent.payload() == &batch(Compression::None, &[noise(seed, VALUE)])[record_batch::HEADER_LEN..]);
    }
    wait_until("the segment is closed", || !is_open(&broker));
    assert_eq!(reader.fetch(TOPIC, 0, SEALED as i64, 2_000_000)?.error, ErrorCode::NONE, "the connection stays open");
    Ok(())
}

/// Whether a `/proc/PID/fd` link target is `file`, even if deleted.
fn links_to(link: &Path, file: &Path) -> bool {
    link.to_string_lossy().trim_end_matches(" (deleted)") == file.to_string_lossy()
}

#[test]
#[ignore = "full tier"]
fn truncated_segment_is_reported() -> Result<()> {
    let (mut broker, _) = populated_broker()?;
    broker.stop();
    let copy = broker.copy_data();
    let name = "topics/t-0/00000000000000000000.log";
    let path = copy.path().join("data").join(name);
    let file = std::fs::File::options().write(true).open(&path)?;
    let spliced = tiny_segments("splice").try_start(copy, ANY_PORT).expect("the broker starts on the copy");
    let mut client = Client::connect(spliced.address())?;
    // The first fetch verifies the segment, so the second does not read it.
    assert_eq!(client.fetch(TOPIC, 0, 0, 10_000_000)?.error, ErrorCode::NONE);
    file.set_len(file.metadata()?.len() - 5)?;
    client.send_fetch(TOPIC, 0, 0, 10_000_000, 0)?;
    assert!(client.is_closed_by_broker(), "an incomplete response must close the connection");
    wait_until("the truncation is logged", || spliced.stderr().contains(&format!("{name} ends at byte")));
    let mut client = Client::connect(spliced.address())?;
    let last = {
        // Batches before the corrupt one are still served.
        let mut offset = 0;
        loop {
            let fetched = client.fetch(TOPIC, 0, offset, 1)?;
            if fetched.error != ErrorCode::NONE {
                break fetched.error;
            }
            let next =
                record_batch::batches(&fetched.records).next().expect("a batch").expect("valid batch").next_offset();
            assert!(next > offset && next < 1_000);
            offset = next;
        }
    };
    assert_eq!(last, ErrorCode::KAFKA_STORAGE_ERROR);
    wait_until("the corruption is logged", || spliced.stderr().contains(&format!("{name} is corrupt")));
    Ok(())
}

#[test]
fn rejects_unknown_read_mode() {
    let failure = tiny_segments("mmap").try_start(new_work_dir(), ANY_PORT).err().expect("startup fails");
    assert!(
        failure.stderr.contains("corelog.segment.reads: string must be one of: direct, splice; got \"mmap\""),
        "{failure:?}"
    );
}
