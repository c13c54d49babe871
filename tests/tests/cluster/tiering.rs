//! Tiered storage with a `file://` store. `tests/clients/pipelines/tiering.py` covers S3 and third-party clients.
//!
//! "Kafka" refers to responses observed from Apache Kafka 4.4.0 with a RemoteStorageManager on a file system.

mod faults;
mod history;
mod replicas;
mod restore;
mod single_node;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use corelog_perf::s3_server::S3Server;
use corelog_tests::harness::broker::{Broker, Options, binary, new_work_dir, shard_metrics};
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::{WAIT_MAX, poll, wait_until};
use corelog_wire::api::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, EARLIEST_TIMESTAMP, LATEST_TIERED_TIMESTAMP, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
use tempfile::TempDir;

/// Topic settings under which every closed segment is uploaded, and then deleted locally.
const TIERED: &str = "remote.storage.enable=true local.retention.bytes=0";
/// Like [`TIERED`], and the active segment too.
const ALL_REMOTE: &str = "remote.storage.enable=true local.retention.bytes=0 corelog.remote.upload.interval.ms=100";

/// A directory behind a symbolic link, so that it can become unreachable at once.
struct Store(TempDir);

impl Store {
    fn new() -> Self {
        let store = Self(new_work_dir());
        fs::create_dir(store.objects()).unwrap();
        store.connect();
        store
    }

    fn objects(&self) -> PathBuf {
        self.0.path().join("objects")
    }

    fn url(&self) -> String {
        format!("file://{}/link", self.0.path().display())
    }

    fn connect(&self) {
        symlink(self.objects(), self.0.path().join("link")).unwrap();
    }

    fn disconnect(&self) {
        fs::remove_file(self.0.path().join("link")).unwrap();
    }

    /// Returns options for nodes whose segments hold three records of [`record`], in two chunks.
    fn options(&self) -> Options {
        Cluster::small()
            .metrics()
            .set("remote.log.storage.system.enable", "true")
            .set("corelog.remote.storage.url", &self.url())
            .set("remote.log.manager.task.interval.ms", "100")
            .set("corelog.remote.orphan.grace.ms", "0")
            .set("corelog.remote.chunk.bytes", "2400")
            .set("corelog.segment.bytes.min", "1024")
            .set("offsets.topic.num.partitions", "2")
            .set("offsets.commit.timeout.ms", "60000")
            .set("group.initial.rebalance.delay.ms", "0")
    }

    /// Serves the same objects over S3, with a delay for each request.
    fn serve(&self, latency_ms: u64) -> S3Server {
        S3Server::start(&self.objects(), Duration::from_millis(latency_ms)).unwrap()
    }

    fn restore_options(&self) -> Options {
        self.options().set("corelog.remote.restore.enable", "true")
    }

    fn restore_command(&self) -> String {
        format!("restore --from {}", self.url())
    }

    /// Returns the files whose names end with `suffix`, sorted. Within a partition, that is the order of the offsets.
    fn files(&self, suffix: &str) -> Vec<PathBuf> {
        let mut files = Vec::new();
        let mut directories = vec![self.objects()];
        while let Some(directory) = directories.pop() {
            // A broker may be deleting it.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(entry.path());
                } else if entry.file_name().to_string_lossy().ends_with(suffix) {
                    files.push(entry.path());
                }
            }
        }
        files.sort();
        files
    }

    /// Returns the base offsets of the segments that have an index.
    fn segments(&self) -> Vec<i64> {
        let base_offset = |index: &PathBuf| index.parent()?.file_name()?.to_str()?.split('-').next()?.parse().ok();
        self.files("index").iter().map(|index| base_offset(index).unwrap()).collect()
    }

    fn wait_until_empty(&self) {
        wait_until("only the identity is left", || {
            fs::read_dir(self.objects()).unwrap().count() == self.files(".identity").len()
        });
    }
}

/// Makes a node reach its store through `server`.
fn through(server: &S3Server, mut options: Options) -> Options {
    for (name, value) in server.variables() {
        options = options.environment(&name, &value);
    }
    options.set("corelog.remote.storage.url", S3Server::URL)
}

fn flip_last_byte(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Runs `corelog` with arguments that are separated by spaces.
fn try_run(broker: &Broker, arguments: &str) -> Output {
    Command::new(binary()).args(arguments.split(' ')).env("CORELOG_BOOTSTRAP", broker.bootstrap()).output().unwrap()
}

/// Like [`try_run`], but requires success. Returns the standard output.
#[track_caller]
fn run(broker: &Broker, arguments: &str) -> String {
    let output = try_run(broker, arguments);
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Like [`try_run`], but requires a failure with `message`.
#[track_caller]
fn assert_fails(broker: &Broker, arguments: &str, message: &str) {
    let output = try_run(broker, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(message), "{arguments}: {stderr}");
}

/// Returns the sum of a `corelog_shard_remote_` metric over the shards.
fn metric(broker: &Broker, name: &str) -> u64 {
    let prefix = format!("corelog_shard_remote_{name}{{");
    let sum = || {
        let page = shard_metrics(broker.metrics()).unwrap();
        let is_stale = |line: &str| line.starts_with("corelog_shard_responding") && line.ends_with(" 0");
        let values = page.lines().filter(|line| line.starts_with(&prefix)).map(|line| line.rsplit(' ').next().unwrap());
        let sum = values.map(|value| value.parse::<u64>().unwrap()).reduce(|sum, value| sum + value);
        if page.lines().any(is_stale) { None } else { sum }
    };
    poll(WAIT_MAX, sum).expect(name)
}

/// Returns the timestamp of the record at `offset`: ten milliseconds per offset, from an hour ago.
fn timestamp(offset: i64) -> i64 {
    static NOW_MS: LazyLock<i64> = LazyLock::new(|| SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64);
    *NOW_MS - 3_600_000 + 10 * offset
}

fn value(offset: i64) -> String {
    format!("{offset:01000}")
}

/// Returns the values at `offsets`, as `corelog consume` prints them.
fn lines(offsets: impl IntoIterator<Item = i64>) -> String {
    offsets.into_iter().map(|offset| value(offset) + "\n").collect()
}

/// Completes a batch with the one record that belongs at `offset`.
fn record(mut builder: BatchBuilder, offset: i64) -> Vec<u8> {
    let value = value(offset);
    builder.append(&NewRecord { timestamp: timestamp(offset), value: Some(value.as_bytes()), ..Default::default() });
    builder.build()
}

/// A connection to one replica of partition 0 of a topic.
struct Partition {
    client: Client,
    topic: &'static str,
}

impl Partition {
    /// Creates a topic with `KEY=VALUE` settings. Arguments of `corelog topic create` may be among them.
    fn create(broker: &Broker, topic: &'static str, settings: &str) -> Self {
        let argument =
            |word: &str| if word.starts_with("--") { format!(" {word}") } else { format!(" --config={word}") };
        let arguments: String = settings.split_whitespace().map(argument).collect();
        run(broker, &format!("topic create {topic} --config=segment.bytes=3500{arguments}"));
        Self::connect(broker, topic)
    }

    fn connect(broker: &Broker, topic: &'static str) -> Self {
        Self { client: Client::connect(broker.address()).unwrap(), topic }
    }

    /// Returns the offset that the broker assigns to `batch`.
    #[track_caller]
    fn produce(&mut self, batch: &[u8]) -> i64 {
        let attempt =
            || Some(self.client.produce(self.topic, 0, Some(batch)).unwrap()).filter(|it| !it.error.is_retriable());
        let produced = poll(WAIT_MAX, attempt).unwrap();
        assert_eq!(produced.error, ErrorCode::NONE);
        produced.base_offset
    }

    #[track_caller]
    fn append(&mut self, offsets: Range<i64>) {
        for offset in offsets {
            assert_eq!(self.produce(&record(BatchBuilder::new(), offset)), offset);
        }
    }

    /// Fetches `offsets` without any error, and checks the records.
    #[track_caller]
    fn assert_has(&mut self, offsets: Range<i64>) {
        let mut next = offsets.start;
        wait_until("all records are read", || {
            let fetched = self.client.fetch(self.topic, 0, next, 1 << 20).unwrap();
            assert_eq!(fetched.error, ErrorCode::NONE, "at offset {next}");
            for batch in batches(&fetched.records).map(Result::unwrap) {
                let record = batch.records(batch.payload()).next().unwrap().unwrap();
                assert_eq!((batch.base_offset(), record.value), (next, Some(value(next).as_bytes())));
                next += 1;
            }
            next >= offsets.end
        });
    }

    /// Repeats a fetch until it has an error, and requires that it never has records.
    #[track_caller]
    fn fetch_error(&mut self, offset: i64) -> ErrorCode {
        let attempt = || {
            let fetched = self.client.fetch(self.topic, 0, offset, 1 << 20).unwrap();
            assert_eq!(fetched.records, b"", "at offset {offset}");
            Some(fetched.error).filter(|error| !error.is_none())
        };
        poll(WAIT_MAX, attempt).unwrap()
    }

    /// Sends ListOffsets with the replica id that followers respond to as well.
    fn list_offsets(&mut self, version: i16, timestamp: i64, timeout_ms: i32) -> ListOffsetsPartitionResponse {
        let partitions = [ListOffsetsPartition { timestamp, current_leader_epoch: -1, ..Default::default() }];
        let topics = [ListOffsetsTopic { name: self.topic, partitions: (&partitions).into() }];
        let request = ListOffsetsRequest { replica_id: -2, topics: (&topics).into(), timeout_ms, ..Default::default() };
        let frame = self.client.exchange(version, &request).unwrap();
        let (_, response) = decode::<ListOffsetsRequest<'_>>(&frame, version).unwrap();
        response.topics.first().unwrap().partitions.first().unwrap()
    }

    /// Returns the offset for a timestamp, retrying after errors.
    #[track_caller]
    fn offset(&mut self, timestamp: i64) -> i64 {
        let attempt = || Some(self.list_offsets(11, timestamp, 0)).filter(|found| found.error_code.is_none());
        poll(WAIT_MAX, attempt).unwrap().offset
    }

    /// Waits until the records below `offset` are uploaded, and deleted locally.
    #[track_caller]
    fn wait_until_remote(&mut self, offset: i64) {
        wait_until("the records are only remote", || self.offset(EARLIEST_LOCAL_TIMESTAMP) >= offset);
        assert!(self.offset(LATEST_TIERED_TIMESTAMP) >= offset - 1);
    }

    fn log_start(&mut self) -> i64 {
        self.offset(EARLIEST_TIMESTAMP)
    }
}
