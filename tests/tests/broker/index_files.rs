//! Index files and producer snapshots: contents after a clean shutdown, and the rebuilding of missing indexes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options, binary};
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::wait_until;
use corelog_wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

const BATCHES: usize = 600;
const RECORDS: usize = 5;
const LIST_OFFSETS_VERSION: i16 = 5;
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);

/// Produces idempotent batches timestamped one second apart from `begin_ms`. Returns their base offsets.
fn produce(broker: &Broker, begin_ms: i64) -> Vec<i64> {
    let mut client = Client::connect(broker.address()).expect("connect");
    assert!(client.create_topic("t", 1).expect("response").is_none());
    let producer = client.producer_id().expect("response");
    let value = vec![7; 4_000];
    let batch = |number: usize| {
        let mut batch = BatchBuilder::new().producer(producer, 0, (number * RECORDS) as i32);
        for record in 0..RECORDS {
            // The first record has the largest timestamp.
            let timestamp = begin_ms + 1_000 * number as i64 - record as i64;
            batch.append(&NewRecord { timestamp, value: Some(&value), ..Default::default() });
        }
        batch.build()
    };
    (0..BATCHES)
        .map(|number| {
            let produced = client.produce("t", 0, Some(&batch(number))).expect("response");
            assert!(produced.error.is_none(), "{produced:?}");
            produced.base_offset
        })
        .collect()
}

/// Lists the partition's files with `extension`, sorted.
fn files(broker: &Broker, extension: &str) -> Vec<PathBuf> {
    let dir = broker.data_dir().join("topics/t-0");
    let entries = dir.read_dir().expect("the partition has a directory").map(|entry| entry.expect("an entry").path());
    let mut files: Vec<PathBuf> = entries.filter(|path| path.extension().is_some_and(|e| e == extension)).collect();
    files.sort();
    files
}

fn offset_of(path: &Path) -> i64 {
    path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).expect("files are named after offsets")
}

fn dump(files: &[PathBuf]) -> String {
    let output = Command::new(binary()).args(["dump", "--summary"]).args(files).output().expect("run corelog dump");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{stdout}");
    stdout
}

fn offset_at(client: &mut Client, timestamp: i64) -> i64 {
    let partitions = [ListOffsetsPartition { partition_index: 0, timestamp, ..Default::default() }];
    let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
    let request = ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
    client.send(LIST_OFFSETS_VERSION, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<ListOffsetsRequest<'_>>(&frame, LIST_OFFSETS_VERSION).expect("decode response");
    let topic = response.topics.first().expect("a topic");
    let partition = topic.partitions.first().expect("a partition");
    assert!(partition.error_code.is_none(), "{partition:?}");
    partition.offset
}

/// Looks up the middle of each segment by offset and by timestamp.
fn read(broker: &Broker, begin_ms: i64, base_offsets: &[i64], segments: &[PathBuf]) {
    let mut client = Client::connect(broker.address()).expect("connect");
    for (number, segment) in segments.iter().enumerate() {
        let first = base_offsets.partition_point(|begin| *begin < offset_of(segment));
        let end = segments
            .get(number + 1)
            .map_or(base_offsets.len(), |next| base_offsets.partition_point(|begin| *begin < offset_of(next)));
        let wanted = (first + end) / 2;
        let fetched = client.fetch("t", 0, base_offsets[wanted] + 2, 1).expect("response");
        assert!(fetched.error.is_none(), "{fetched:?}");
        let (batch, _) = RecordBatch::split_from(&fetched.records).expect("a batch");
        assert_eq!(batch.base_offset(), base_offsets[wanted]);
        assert!(batch.has_valid_crc());
        assert_eq!(offset_at(&mut client, begin_ms + 1_000 * wanted as i64 - 500), base_offsets[wanted]);
    }
}

#[test]
fn missing_indexes_are_rebuilt_on_read() {
    let options = Options::new()
        .set("log.segment.bytes", "2097152")
        .set("corelog.journal.file.bytes", "8388608")
        .set("corelog.journal.files.max", "4")
        .argument("--memory")
        .argument("64M");
    let mut broker = options.start();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    // Recent timestamps avoid retention and producer expiration.
    let begin_ms = i64::try_from(now.as_millis()).expect("in range") - 1_000 * BATCHES as i64;
    let base_offsets = produce(&broker, begin_ms);
    assert!(broker.stop().success());

    let segments = files(&broker, "log");
    assert!(segments.len() > 4, "{segments:?}");
    let end = (BATCHES * RECORDS) as i64;
    let snapshots: Vec<i64> = files(&broker, "snapshot").iter().map(|path| offset_of(path)).collect();
    let segment_bases = segments.iter().skip(1).map(|path| offset_of(path));
    assert_eq!(snapshots, segment_bases.chain([end]).collect::<Vec<_>>(), "where segments begin, and at the log end");
    for extension in ["log", "index", "timeindex", "snapshot"] {
        let stdout = dump(&files(&broker, extension));
        assert!(extension != "snapshot" || stdout.contains("  1 producers"), "{stdout}");
    }

    let indexes = |broker: &Broker| [files(broker, "index"), files(broker, "timeindex")].concat();
    let content = |path: &PathBuf| (path.clone(), std::fs::read(path).expect("a file"));
    let originals: BTreeMap<PathBuf, Vec<u8>> = indexes(&broker).iter().map(content).collect();
    assert!(originals.values().all(|bytes| bytes.len() > 100));
    for path in indexes(&broker).iter().filter(|path| offset_of(path) != offset_of(&segments[segments.len() - 1])) {
        std::fs::remove_file(path).expect("a file");
    }
    broker.restart();

    // A directory in the place of one index file fails its rebuild, which must be retried without a restart.
    let blocked = segments[0].with_extension("index");
    std::fs::create_dir(&blocked).expect("the file was removed");
    read(&broker, begin_ms, &base_offsets, &segments);
    wait_until("the rebuild has failed", || broker.stderr().contains("cannot rebuild"));
    std::fs::remove_dir(&blocked).expect("an empty directory");

    let begin = Instant::now();
    while indexes(&broker).len() < originals.len() {
        assert!(begin.elapsed() < REBUILD_TIMEOUT, "{:?} remain of {}", indexes(&broker), originals.len());
        read(&broker, begin_ms, &base_offsets, &segments);
    }
    read(&broker, begin_ms, &base_offsets, &segments);
    assert!(broker.stop().success());
    for (path, bytes) in &originals {
        let now = std::fs::read(path).expect("a file");
        assert!(now == *bytes, "{} differs: {} bytes, expected {}", path.display(), now.len(), bytes.len());
    }
    dump(&indexes(&broker));
    // Nothing was appended, so nothing has changed here either.
    assert_eq!(files(&broker, "snapshot").iter().map(|path| offset_of(path)).collect::<Vec<_>>(), snapshots);
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
}
