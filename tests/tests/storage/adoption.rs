//! Adopts directories that Kafka 4.4.0 has written, and exports them again. `tests/clients/pipelines/adoption.py` runs Kafka on the result.
//!
//! In the stopped and the killed fixture, `orders` has three segments. Each has four records of an idempotent producer, a committed transaction and an
//! aborted one. A further transaction is open at offset 24, and DeleteRecords has removed two records. `users` is compacted, `empty` has
//! no records, and `removed` was deleted. There are an ACL, a SCRAM user and a group's offset.
//!
//! The migrated fixture has the topics of `tests/clients/pipelines/adoption_history.py`. Its `served.txt` lists what Kafka returned.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_adoption::{Error, State};
use corelog_tests::harness::by_tier;
use corelog_tests::sim::conversion::{self, NOW, adopt, export};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::{Node, decode};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::compression::decompress;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Request;
use corelog_wire::primitives::Records;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};

const STOPPED: &str = "kafka-4.4-stopped";
const KILLED: &str = "kafka-4.4-killed";
const MIGRATED: &str = "kafka-4.4-migrated";
const FIRST_SEGMENT: &str = "orders-0/00000000000000000000";
const LAST_SEGMENT: &str = "orders-0/00000000000000000016";
const METADATA_LOG: &str = "__cluster_metadata-0/00000000000000000000.log";

fn load(fixture: &str) -> FaultDisk {
    fn copy(from: &Path, to: &str, disk: &mut FaultDisk) {
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            let path = format!("{to}{}", entry.file_name().to_str().unwrap());
            if entry.path().is_dir() {
                copy(&entry.path(), &format!("{path}/"), disk);
            } else {
                disk.replace(&path, &std::fs::read(entry.path()).unwrap());
            }
        }
    }

    let mut disk = FaultDisk::new(4096, 0);
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("formats").join(fixture), "", &mut disk);
    disk
}

fn files(disk: &FaultDisk) -> BTreeMap<String, Vec<u8>> {
    disk.paths().into_iter().map(|path| (path.clone(), disk.bytes(&path).unwrap())).collect()
}

/// Returns the concatenated files of a topic in Kafka's layout.
fn content(disk: &FaultDisk, topic: &str, extension: &str) -> Vec<u8> {
    let is_wanted = |path: &String| path.starts_with(&format!("{topic}-0/")) && path.ends_with(extension);
    files(disk).into_iter().filter(|(path, _)| is_wanted(path)).flat_map(|(_, content)| content).collect()
}

/// A partition as a consumer sees it.
#[derive(Debug, Default, PartialEq, Eq)]
struct Partition {
    /// The log start offset, the last stable offset and the high watermark.
    offsets: [i64; 3],
    batches: Vec<u8>,
    /// The first offsets of the aborted transactions.
    aborted: Vec<i64>,
}

/// Everything that clients see.
#[derive(Debug, PartialEq, Eq)]
struct Served {
    /// By name, with its id and configs.
    topics: BTreeMap<String, String>,
    acls: usize,
    users: Vec<String>,
    orders: Partition,
    compacted: Partition,
    committed_offset: i64,
}

struct Broker(Node);

impl Broker {
    fn start(disk: &FaultDisk, shards: u32) -> Self {
        let started = Node::start_with(disk.kill(0), &conversion::config(), NOW, false, shards);
        let (mut node, _) = started.map_err(|(_, error)| error.message).unwrap();
        node.run_until_idle();
        Self(node)
    }

    fn call<'a>(&mut self, version: i16, request: &impl Request<'a>) -> Vec<u8> {
        let connection = self.0.connect();
        self.0.send(connection, version, request);
        self.0.run_until_idle();
        self.0.reply(connection).unwrap()
    }

    fn read(&mut self, topic: &str) -> Partition {
        let id = self.0.shard().metadata().image().topic_by_name(topic).unwrap().id();
        let logs = self.0.logs_of(id, 0);
        let start = logs.log_start_offset(logs.find(id, 0).unwrap()).0;

        let mut partition = Partition::default();
        for isolation_level in [0, 1] {
            let mut fetch_offset = start;
            while fetch_offset == start || fetch_offset < partition.offsets[2 - isolation_level as usize] {
                let wanted = [FetchPartition { fetch_offset, partition_max_bytes: 20_000, ..Default::default() }];
                let topics = [FetchTopic { topic, partitions: (&wanted).into(), ..Default::default() }];
                let request =
                    FetchRequest { max_bytes: 20_000, isolation_level, topics: (&topics).into(), ..Default::default() };
                let reply = self.call(11, &request);
                let response: FetchResponse<'_> = decode(ApiKey::Fetch, 11, &reply);
                let data = response.responses.first().unwrap().partitions.first().unwrap();
                assert_eq!(data.error_code, ErrorCode::NONE);

                let Some(Records::Slice(bytes)) = data.records else { panic!("the response is decoded") };
                fetch_offset = batches(bytes).last().unwrap().unwrap().next_offset();
                partition.offsets = [data.log_start_offset, data.last_stable_offset, data.high_watermark];
                if isolation_level == 0 {
                    partition.batches.extend(bytes);
                }
                partition.aborted.extend(data.aborted_transactions.iter().flatten().map(|it| it.first_offset));
            }
        }
        partition.aborted.dedup();
        partition
    }

    fn served(&mut self) -> Served {
        let image = self.0.shard().metadata().image();
        let topics = image.topics().map(|it| (it.name().to_owned(), format!("{} {:?}", it.id(), it.configs())));
        let topics = topics.collect();
        let acls = image.acls().iter().count();
        let users = image.credentials().scram_users().map(|(name, _)| name.to_owned()).collect();

        let committed_offset = self.committed_offset("billing");
        Served { topics, acls, users, orders: self.read("orders"), compacted: self.read("users"), committed_offset }
    }

    fn committed_offset(&mut self, group_id: &str) -> i64 {
        let reply = self.call(5, &OffsetFetchRequest { group_id, topics: None, ..Default::default() });
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, 5, &reply);
        response.topics.first().unwrap().partitions.first().unwrap().committed_offset
    }

    /// Returns the content of the migrated fixture in the form of its `served.txt`.
    fn history(&mut self) -> String {
        let mut text = String::new();
        for topic in ["v0", "v1", "append-time", "upgraded", "downgraded", "cleaned", "head", "emptied"] {
            let Partition { offsets: [start, _, end], batches: bytes, .. } = self.read(topic);
            text += &format!("{topic} {start}..{end}\n");
            for batch in batches(&bytes).map(Result::unwrap) {
                let payload = decompress(batch.attributes().compression().unwrap(), batch.payload(), 1000).unwrap();
                for record in batch.records(&payload).map(Result::unwrap) {
                    let [key, value] =
                        [record.key, record.value].map(|it| str::from_utf8(it.unwrap_or(b"null")).unwrap());
                    text += &format!("{topic} {} {} {key} {value}\n", record.offset, record.timestamp.max(0));
                }
            }
        }
        format!("{text}committed {}\n", self.committed_offset("old"))
    }

    /// Returns the leader epoch of each batch.
    fn epochs(&mut self, topic: &str) -> Vec<i32> {
        batches(&self.read(topic).batches).map(|batch| batch.unwrap().partition_leader_epoch()).collect()
    }

    /// Returns the base offset of the batch.
    fn produce(&mut self, batch: &[u8]) -> i64 {
        let partitions = [PartitionProduceData { index: 0, records: Some(batch) }];
        let topics = [TopicProduceData { name: "orders", partition_data: (&partitions).into(), ..Default::default() }];
        let request = ProduceRequest { acks: -1, timeout_ms: 1000, topic_data: (&topics).into(), ..Default::default() };
        let reply = self.call(9, &request);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 9, &reply);
        let result = response.responses.first().unwrap().partition_responses.first().unwrap();
        assert_eq!(result.error_code, ErrorCode::NONE);
        result.base_offset
    }
}

/// Returns the changes that `corelog check` announces.
fn check(disk: &mut FaultDisk) -> Result<String, Error> {
    Ok(conversion::check(disk, &conversion::config(), u64::MAX)?.into_changes()?.join("\n"))
}

fn served_by_kafka() -> String {
    String::from_utf8(load(MIGRATED).bytes("served.txt").unwrap()).unwrap()
}

/// Returns the migrated fixture as it is while Kafka runs, or after a kill.
fn migrated_and_running() -> FaultDisk {
    let mut disk = load(MIGRATED);
    disk.erase(".kafka_cleanshutdown");
    disk.corrupt("upgraded-0/00000000000000000000.log", |log| log.resize(5000, 0));
    disk
}

/// Adopts a copy of `disk`, and starts it.
fn adopted(disk: &FaultDisk) -> Broker {
    let mut disk = disk.kill(0);
    adopt(&mut disk, 1).unwrap();
    Broker::start(&disk, 1)
}

/// Returns the next batch of the fixtures' idempotent producer, or with `sequence` 11 a retry of its last one.
fn batch_of_producer(disk: &FaultDisk, sequence: i32) -> Vec<u8> {
    let log = content(disk, "orders", ".log");
    let first = batches(&log).next().unwrap().unwrap();
    let mut batch = BatchBuilder::new().producer(first.producer_id(), first.producer_epoch(), sequence);
    batch.append(&NewRecord { timestamp: NOW.wall_ms, key: None, value: Some(b"later"), headers: &[] });
    batch.build()
}

/// Returns a killed node that has one record more than Kafka had, only in its journal.
fn killed_after_a_write() -> (FaultDisk, Served) {
    let kafka = load(STOPPED);
    let mut broker = adopted(&kafka);
    assert_eq!(broker.produce(&batch_of_producer(&kafka, 12)), 25);
    let served = broker.served();
    (broker.0.disk.restart(0), served)
}

#[test]
fn an_adopted_node_serves_what_kafka_served() {
    // Kafka 4.4.0 writes its log start offsets only periodically, so after a kill it too serves deleted records again.
    for (fixture, log_start) in [(STOPPED, 2), (KILLED, 0)] {
        let kafka = load(fixture);
        let mut broker = adopted(&kafka);
        let served = broker.served();

        let names: Vec<&str> = served.topics.keys().map(String::as_str).collect();
        assert_eq!(names, ["__consumer_offsets", "__transaction_state", "empty", "orders", "users"]);
        let id = String::from_utf8(content(&kafka, "orders", "partition.metadata")).unwrap();
        assert_eq!(served.topics["orders"], format!(r#"{} {{"segment.ms": "1000"}}"#, id.rsplit(' ').next().unwrap()));
        assert_eq!((served.acls, served.users, served.committed_offset), (1, vec!["alice".to_owned()], 7));

        assert_eq!((served.orders.offsets, served.orders.aborted), ([log_start, 24, 25], vec![6, 14, 22]));
        assert!(content(&kafka, "orders", ".log").ends_with(&served.orders.batches));
        assert_eq!(batches(&served.orders.batches).count() as i64, 25 - log_start);
        assert_eq!(served.compacted.batches, content(&kafka, "users", ".log"));

        assert_eq!(broker.produce(&batch_of_producer(&kafka, 11)), 19, "a retry is recognized");
        assert_eq!(broker.produce(&batch_of_producer(&kafka, 12)), 25);
    }
}

#[test]
fn an_export_has_everything_written_since() {
    let (mut disk, served) = killed_after_a_write();
    export(&mut disk).unwrap();

    let kafka = load(STOPPED);
    assert!(content(&disk, "orders", ".log").starts_with(&content(&kafka, "orders", ".log")));
    assert!(content(&disk, "orders", ".log").ends_with(&served.orders.batches));

    // Kafka 3.9.1 and 4.4.0 serve aborted records without these, and set a partition aside whose topic id is wrong.
    for extension in [".txnindex", "partition.metadata"] {
        assert_eq!(content(&disk, "orders", extension), content(&kafka, "orders", extension));
    }
    assert!(String::from_utf8(disk.bytes("log-start-offset-checkpoint").unwrap()).unwrap().contains("orders 0 2\n"));

    // They refuse to start beside a directory that is not named like a partition.
    for path in disk.paths() {
        assert!(path.split_once('/').is_none_or(|(dir, _)| dir.ends_with("-0") || dir.ends_with("-stray")), "{path}");
    }
    assert_eq!(adopted(&disk).served(), served);
}

/// Interrupts `convert` at every `stride`th step, by a power cut or a kill, and passes the disk to `check` after running it again.
fn interrupt_everywhere(
    start: &FaultDisk,
    stride: usize,
    convert: fn(&mut FaultDisk) -> Result<(), Error>,
    check: impl Fn(&FaultDisk),
) {
    let mut whole = start.kill(0);
    convert(&mut whole).unwrap();

    for boundary in (0..whole.boundaries()).step_by(stride) {
        for seed in 0..by_tier(2, 2, 12) {
            let mut disk = start.kill(seed);
            disk.cut_at(boundary);
            let _ = convert(&mut disk);
            let mut disk = if seed == 0 { disk.kill(boundary) } else { disk.restart(boundary * 100 + seed) };

            // Kafka starts on any directory with its `meta.properties`, so that must be a complete one.
            if disk.bytes("meta.properties").is_some_and(|it| it.windows(9).any(|it| it == b"version=1")) {
                assert!(!content(&disk, "orders", ".log").is_empty() && !disk.paths().contains(&"superblock-a".into()));
            }

            println!("step {boundary}, seed {seed}");
            convert(&mut disk).unwrap();
            check(&disk.restart(seed));
        }
    }
}

#[test]
fn an_interrupted_adoption_is_completed() {
    for fixture in [STOPPED, KILLED] {
        let served = adopted(&load(fixture)).served();
        interrupt_everywhere(
            &load(fixture),
            by_tier(5, 1, 1),
            |disk| adopt(disk, 2),
            |disk| {
                assert!(matches!(conversion::state(&mut disk.kill(0)), Ok(State::Corelog)));
                assert_eq!(Broker::start(disk, 2).served(), served);
            },
        );
    }
}

#[test]
fn an_interrupted_export_is_completed() {
    let (start, served) = killed_after_a_write();
    interrupt_everywhere(&start, by_tier(5, 1, 1), export, |disk| assert_eq!(adopted(disk).served(), served));
}

#[test]
fn a_torn_tail_and_unusable_indexes_lose_nothing() {
    type Change = fn(&mut FaultDisk);
    let changes: [(&str, Change); 6] = [
        (KILLED, |disk| disk.corrupt(&format!("{LAST_SEGMENT}.log"), |log| log.extend_from_within(..30))),
        (KILLED, |disk| disk.corrupt(&format!("{LAST_SEGMENT}.log"), |log| log.resize(5000, 0))),
        (KILLED, |disk| disk.erase(&format!("{LAST_SEGMENT}.txnindex"))),
        (STOPPED, |disk| disk.erase(&format!("{FIRST_SEGMENT}.timeindex"))),
        (STOPPED, |disk| disk.corrupt(&format!("{FIRST_SEGMENT}.index"), |index| index[15] ^= 1)),
        (STOPPED, |disk| disk.erase("orders-0/leader-epoch-checkpoint")),
    ];
    for (fixture, change) in changes {
        let mut disk = load(fixture);
        change(&mut disk);
        assert_eq!(adopted(&disk).served(), adopted(&load(fixture)).served());
    }
}

#[test]
fn a_refused_directory_is_unchanged() {
    type Change = fn(&mut FaultDisk);
    let changes: [(&str, Change); 10] = [
        ("ZooKeeper", |disk| disk.erase(METADATA_LOG)),
        ("belongs to node 2", |disk| disk.replace("meta.properties", b"version=1\ncluster.id=a\nnode.id=2\n")),
        ("no valid batch", |disk| disk.corrupt(METADATA_LOG, |log| log[1000] ^= 1)),
        ("no valid batch", |disk| disk.corrupt(&format!("{LAST_SEGMENT}.log"), |log| log.truncate(700))),
        ("no valid batch", |disk| disk.corrupt(&format!("{FIRST_SEGMENT}.log"), |log| log[16] = 1)),
        ("is incomplete", |disk| disk.corrupt(&format!("{FIRST_SEGMENT}.txnindex"), |index| index.truncate(20))),
        ("missing or damaged", |disk| disk.replace("orders-0/partition.metadata", b"junk")),
        ("such as orders-0", |disk| disk.replace("orders-0/partition.metadata", b"topic_id: AQEBAQEBAQEBAQEBAQEBAQ")),
        ("unfinished compaction", |disk| disk.replace("users-0/00000000000000000000.log.swap", b"")),
        ("unfinished move", |disk| disk.replace("orders-0.0123-future/partition.metadata", b"")),
    ];
    for (reason, change) in changes {
        let mut disk = load(STOPPED);
        change(&mut disk);
        let before = files(&disk);

        assert!(check(&mut disk).unwrap_err().to_string().contains(reason), "{reason}");
        let error = adopt(&mut disk, 1).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
        assert!(files(&disk) == before, "{reason}");
    }
}

#[test]
fn a_directory_from_zookeeper_serves_what_kafka_served() {
    for kafka in [load(MIGRATED), migrated_and_running()] {
        let mut broker = adopted(&kafka);
        assert_eq!(broker.history(), served_by_kafka());

        // A follower refuses a negative or decreasing epoch, and reaches the log end only through a batch.
        assert_eq!(broker.epochs("cleaned"), [0, 0, 0, 4]);
        assert_eq!(broker.epochs("downgraded"), [0, 0, 0, 0, 4]);
        assert_eq!(broker.epochs("emptied"), [0]);

        // With `message.format.version` or `listeners`, no other config could be changed.
        let image = broker.0.shard().metadata().image();
        assert!(image.topic_by_name("v0").unwrap().configs().is_empty());
        assert!(image.per_broker_configs().keys().all(|(_, key)| key != "listeners"));
    }
}

#[test]
fn an_interrupted_rewrite_is_completed() {
    let served = served_by_kafka();
    interrupt_everywhere(
        &migrated_and_running(),
        // Nine segments take the same steps.
        by_tier(23, 7, 1),
        |disk| adopt(disk, 1),
        |disk| assert_eq!(Broker::start(disk, 1).history(), served),
    );
}

#[test]
fn a_segment_larger_than_a_read_is_rewritten() {
    let mut disk = load(MIGRATED);
    disk.corrupt("v1-0/00000000000000000000.log", |log| {
        // The first message has 75 bytes, and its checksum does not cover its offset.
        *log = (0..15_000_i64).flat_map(|offset| [&offset.to_be_bytes(), &log[8..75]].concat()).collect();
    });
    let partition = adopted(&disk).read("v1");
    assert!(batches(&partition.batches).map(|batch| batch.unwrap().base_offset()).eq(0..15_000));
}

#[test]
fn leader_epochs_that_decrease_are_lowered() {
    let mut disk = load(STOPPED);
    disk.corrupt(&format!("{FIRST_SEGMENT}.log"), |log| log[15] = 9);
    disk.erase("log-start-offset-checkpoint");

    let orders = adopted(&disk).read("orders");
    assert_eq!(orders.batches, content(&load(STOPPED), "orders", ".log"));
    assert_eq!(orders.aborted, [6, 14, 22]);
}

#[test]
fn a_log_whose_last_batches_were_compacted_away_is_read_to_its_end() {
    let mut disk = load(STOPPED);
    disk.replace("users-0/00000000000000001000.log", b"");
    let users = adopted(&disk).read("users");

    let added = users.batches.strip_prefix(&content(&disk, "users", ".log")[..]).unwrap();
    let added: Vec<_> = batches(added).map(Result::unwrap).map(|it| (it.next_offset(), it.record_count())).collect();
    assert_eq!(added, [(1000, 0)]);
}

/// Kafka 4.4.0 raises the log start offset to the name of the first segment, and so does the second adoption.
#[test]
fn an_export_keeps_the_log_start_offset_before_a_gap() {
    let mut disk = adopted(&load(MIGRATED)).0.disk.restart(0);
    export(&mut disk).unwrap();
    assert_eq!(disk.bytes("head-0/00000000000000000000.log"), Some(Vec::new()));
    assert_eq!(adopted(&disk).history(), served_by_kafka());
}

#[test]
fn the_check_announces_rewrites_and_their_obstacles() {
    for mut disk in [load(MIGRATED), migrated_and_running()] {
        let changes = check(&mut disk).unwrap();
        for expected in ["9 segments", "over an hour ahead", "old API versions"] {
            assert!(changes.contains(expected), "{expected}: {changes}");
        }

        let blockers = conversion::check(&mut disk, &conversion::config(), 500).unwrap().blockers;
        assert!(blockers.concat().contains("lacks the space"), "{blockers:?}");

        disk.corrupt("v1-0/00000000000000000000.log", |log| log[140] ^= 1);
        assert!(check(&mut disk).unwrap_err().to_string().contains("no valid batch at byte 75"));
    }

    for fixture in [STOPPED, KILLED] {
        let changes = check(&mut load(fixture)).unwrap();
        assert!(!changes.contains("rewritten") && !changes.contains("Kafka 4"), "{changes}");
    }
}

#[test]
fn a_dry_run_finds_damage_and_changes_no_byte() {
    let (mut disk, _) = killed_after_a_write();
    let before = files(&disk);
    assert!(conversion::dry_run(&mut disk).unwrap().blockers.is_empty());
    assert!(files(&disk) == before);

    disk.corrupt(&format!("topics/{LAST_SEGMENT}.txnindex"), |index| index[9] ^= 1);
    assert!(conversion::dry_run(&mut disk).unwrap().blockers.concat().contains("txnindex is damaged"));
}
