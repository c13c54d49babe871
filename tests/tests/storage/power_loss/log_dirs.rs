//! Power loss during random scripts that move replicas between three log directories, and take directories offline.
//!
//! The checks are:
//! - A replica is either reported as offline or has every acknowledged record.
//! - It is offline only if its segments or its journal were in a directory that is still offline.
//! - An offline directory is not changed. With all directories online, no replica is offline.
//! - A requested move ends in its target, and leaves no other directory behind.
//!
//! `CORELOG_SEEDS=n` runs n scripts of each kind, and `CORELOG_SEED` selects one.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{Disk, EIO, ENOSPC};
use corelog_base::types::{Instant, Now};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_storage::checkpoint::{self, Checkpoint};
use corelog_storage::paths;
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::node::{Node, decode};
use corelog_tests::sim::random::Random;
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::message::Request;
use corelog_wire::primitives::Records;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};

use super::model::{BLOCK, config, with_backlog};

const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
const DIRS: [&str; 3] = ["/a", "/b", "/c"];
const PARTITIONS: i32 = 5;
const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// A node with one topic, and the records that it has acknowledged.
#[derive(Clone)]
struct Model {
    config: BrokerConfig,
    topic_id: TopicId,
    /// The CRC of each batch, by partition. Each batch has one record.
    acknowledged: [Vec<u32>; PARTITIONS as usize],
}

struct Script {
    node: Node,
    model: Model,
    random: Random,
    /// For each offline partition, the log directories that it may need.
    needs: BTreeMap<i32, BTreeSet<u8>>,
    /// One in this many I/O boundaries is checked.
    stride: usize,
    coverage: BTreeSet<&'static str>,
}

/// Sends a request and returns the response. `step` advances the node.
fn exchange<'a, R: Request<'a>>(
    node: &mut Node,
    version: i16,
    request: &R,
    mut step: impl FnMut(&mut Node),
) -> Vec<u8> {
    let connection = node.connect();
    node.send(connection, version, request);
    for _ in 0..100_000 {
        if let Some(reply) = node.reply(connection) {
            return reply;
        }
        step(node);
    }
    panic!("no response: {:?}", node.fatal);
}

fn advance(node: &mut Node) {
    if !node.advance() {
        node.advance_time_us(50_000);
    }
}

/// Returns the files of a log directory other than the first.
fn contents(disk: &FaultDisk, log_dir: u8) -> BTreeMap<String, Option<Vec<u8>>> {
    let paths = disk.paths().into_iter().filter(|path| path.starts_with(&paths::log_dir(log_dir)));
    paths.map(|path| (path.clone(), disk.bytes(&path))).collect()
}

/// Returns the names in `topics/` of the log directories that are not `offline`.
fn partition_dirs(disk: &mut FaultDisk, offline: LogDirSet) -> Vec<String> {
    offline
        .complement(3)
        .flat_map(|number| disk.list(&paths::topics(number)).unwrap())
        .map(|entry| entry.name)
        .filter(|name| !name.starts_with('.'))
        .collect()
}

/// Returns the log directories of a partition's spans in its newest checkpoint, which also lists those that were copied since.
fn checkpointed_backlog_dirs(disk: &FaultDisk, topic_id: TopicId, index: i32) -> Vec<u8> {
    let mut by_age = BTreeMap::new();
    for path in disk.paths().iter().filter(|path| path.contains("/checkpoint-")) {
        let Ok(Some(slot)) = checkpoint::KIND.decode(&disk.bytes(path).unwrap().into()) else { continue };
        for partition in Checkpoint::from_slot(&slot).unwrap().partitions {
            if partition.topic_id == topic_id.0 && partition.index == index {
                by_age.insert((slot.incarnation, slot.generation), partition.backlog);
            }
        }
    }
    by_age.values().last().into_iter().flatten().map(|span| span.journal.log_dir).collect()
}

impl Model {
    fn start(&self, disk: FaultDisk, shards: u32) -> Node {
        Node::start_with(disk, &self.config, NOW, false, shards).map_err(|(_, error)| error).unwrap().0
    }

    fn offline(&self, node: &Node) -> BTreeSet<i32> {
        let replicas = node.shard().metadata().image().offline_replicas();
        replicas.into_iter().filter(|(id, ..)| *id == self.topic_id).map(|(_, index, _)| index.0).collect()
    }

    /// Returns the CRCs of a partition's batches.
    fn fetch_all(&self, node: &mut Node, partition: i32) -> Result<Vec<u32>, ErrorCode> {
        let mut found = Vec::new();
        loop {
            let fetch_offset = found.len() as i64;
            let partitions =
                [FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
            let topics =
                [FetchTopic { topic_id: self.topic_id, partitions: (&partitions).into(), ..Default::default() }];
            let reply = exchange(node, 13, &FetchRequest { topics: (&topics).into(), ..Default::default() }, advance);
            let response: FetchResponse<'_> = decode(ApiKey::Fetch, 13, &reply);
            let result = response.responses.first().unwrap().partitions.first().unwrap();
            if !result.error_code.is_none() {
                return Err(result.error_code);
            }
            if fetch_offset == result.high_watermark {
                return Ok(found);
            }

            let Some(Records::Slice(records)) = result.records else { panic!("no records") };
            for batch in batches(records) {
                let batch = batch.unwrap();
                assert_eq!(batch.base_offset(), found.len() as i64);
                found.push(batch.crc());
            }
        }
    }

    /// Checks all partitions. One may have a further batch, whose acknowledgement a crash has prevented.
    fn verify(&self, node: &mut Node) {
        let offline = self.offline(node);
        assert!(offline.is_empty() || !self.config.log_dirs.offline.is_empty(), "{offline:?} stay offline");
        for (partition, acknowledged) in (0..).zip(&self.acknowledged) {
            match self.fetch_all(node, partition) {
                Ok(found) => {
                    assert!(!offline.contains(&partition), "partition {partition} is served although offline");
                    assert!(found.starts_with(acknowledged), "partition {partition} has lost records");
                    assert!(found.len() <= acknowledged.len() + 1);
                }
                Err(error) => assert!(offline.contains(&partition), "partition {partition}: {error}"),
            }
        }
    }
}

impl Script {
    fn new(seed: u64, stride: usize) -> Self {
        let mut random = Random::new(seed);
        let mut config = config(128 << 10, 4 << 20);
        config.set("log.dirs", &DIRS.join(",")).unwrap();
        if seed % 2 == 1 {
            config = with_backlog(config, seed);
        }

        let model = Model { config, topic_id: TopicId([0; 16]), acknowledged: Default::default() };
        let node = model.start(FaultDisk::new(BLOCK, seed), 1 + random.below(3) as u32);
        let mut script = Self { node, model, random, needs: BTreeMap::new(), stride, coverage: BTreeSet::new() };
        script.create_topic();
        script
    }

    /// Creates the topic, in place of any earlier one of its name.
    fn create_topic(&mut self) {
        let old = self.model.topic_id;
        if old != TopicId([0; 16]) {
            self.node.propose(&[MetadataRecord::RemoveTopic { topic_id: old }]);
        }

        let topic_id = TopicId([old.0[0] + 1; 16]);
        let broker = [BrokerId(self.model.config.node_id)];
        let partitions =
            (0..PARTITIONS).map(|index| PartitionAssignment::new(PartitionIndex(index), &broker)).collect();
        self.node.propose(&[
            MetadataRecord::Topic { name: "t".to_owned(), topic_id, partitions },
            MetadataRecord::TopicConfig { topic_id, key: "segment.bytes".to_owned(), value: Some("65536".to_owned()) },
        ]);
        self.node.run_until_idle();
        self.model.topic_id = topic_id;
        self.model.acknowledged = Default::default();
        self.needs.clear();
    }

    /// Advances the node, and sometimes checks what a crash would leave.
    fn step(node: &mut Node, model: &Model, random: &mut Random, stride: usize, coverage: &mut BTreeSet<&'static str>) {
        advance(node);

        // The few steps of a commit are the critical ones.
        let paths = partition_dirs(&mut node.disk, model.config.log_dirs.offline);
        let is_committing = paths.iter().any(|path| path.ends_with(paths::MOVED_SUFFIX));
        if random.below(if is_committing { stride.div_ceil(20) } else { stride }) > 0 {
            return;
        }
        coverage.extend(is_committing.then_some("crash in a commit"));

        let seed = random.next_u64();
        let disk = if random.chance(70) { node.disk.restart(seed) } else { node.disk.kill(seed) };
        let mut recovered = model.start(disk, node.shards().count() as u32);
        model.verify(&mut recovered);
        let has_strays = |paths: &[String]| paths.iter().any(|path| path.contains("stray"));
        assert!(
            has_strays(&paths) || !has_strays(&partition_dirs(&mut recovered.disk, model.config.log_dirs.offline)),
            "recovery has quarantined a directory"
        );
    }

    fn run_steps(&mut self, count: usize) {
        for _ in 0..count {
            Self::step(&mut self.node, &self.model, &mut self.random, self.stride, &mut self.coverage);
        }
    }

    fn produce(&mut self, index: i32) {
        let Self { node, model, random, stride, coverage, needs } = self;
        let value = vec![random.below(256) as u8; *random.one_of(&[100, 3_000, 14_000])];
        let mut builder = BatchBuilder::new();
        builder.append(&NewRecord { timestamp: NOW.wall_ms, value: Some(&value), ..Default::default() });
        let batch = builder.build();

        let partitions = [PartitionProduceData { index, records: Some(&batch) }];
        let topics =
            [TopicProduceData { topic_id: model.topic_id, partition_data: (&partitions).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 600_000, topic_data: (&topics).into(), ..Default::default() };
        let reply = exchange(node, 13, &request, |node| Self::step(node, model, random, *stride, coverage));
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 13, &reply);
        let result = response.responses.first().unwrap().partition_responses.first().unwrap();

        assert_eq!(
            result.error_code.is_none(),
            !needs.contains_key(&index),
            "partition {index}: {}",
            result.error_code
        );
        if result.error_code.is_none() {
            let acknowledged = &mut model.acknowledged[index as usize];
            assert_eq!(result.base_offset, acknowledged.len() as i64);
            acknowledged.push(batches(&batch).next().unwrap().unwrap().crc());
        }
    }

    /// Requests a move, and returns whether it was accepted.
    fn request_move(&mut self, index: i32, log_dir: u8) -> bool {
        let indexes = [index];
        let topics = [AlterReplicaLogDirTopic { name: "t", partitions: (&indexes).into() }];
        let dirs = [AlterReplicaLogDir { path: DIRS[usize::from(log_dir)], topics: (&topics).into() }];
        let reply = exchange(&mut self.node, 2, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() }, advance);
        let response: AlterReplicaLogDirsResponse<'_> = decode(ApiKey::AlterReplicaLogDirs, 2, &reply);
        let error = response.results.first().unwrap().partitions.first().unwrap().error_code;

        let is_possible = !self.needs.contains_key(&index) && !self.model.config.log_dirs.offline.contains(log_dir);
        assert_eq!(error, if is_possible { ErrorCode::NONE } else { ErrorCode::KAFKA_STORAGE_ERROR });
        is_possible
    }

    fn log_dir_of(&self, index: i32) -> u8 {
        let logs = self.node.logs_of(self.model.topic_id, index);
        logs.partition(logs.find(self.model.topic_id, index).unwrap()).log_dir()
    }

    fn is_moving(&self) -> bool {
        self.node.shards().any(|shard| shard.logs().future_replicas().next().is_some())
    }

    /// Runs until all moves have ended, and checks that they have left nothing in the online directories.
    fn finish_moves(&mut self) {
        for _ in 0..20_000 {
            if !self.is_moving() {
                break;
            }
            self.run_steps(1);
        }
        assert!(!self.is_moving(), "a move is stuck");
        self.run_steps(20);
        self.node.run_until_idle();

        for path in partition_dirs(&mut self.node.disk, self.model.config.log_dirs.offline) {
            assert!(!path.contains(paths::FUTURE_SUFFIX) && !path.contains(paths::MOVED_SUFFIX), "{path} remains");
        }
    }

    /// Crashes, and restarts with these directories offline. Some recoveries are interrupted first.
    fn restart(&mut self, offline_dirs: LogDirSet) {
        let seed = self.random.next_u64();
        let mut disk = if self.random.chance(70) { self.node.disk.restart(seed) } else { self.node.disk.kill(seed) };

        // A replica may need its directory, the target of its move, and the directory of its shard's journal.
        let in_use: Vec<u8> = self.model.config.log_dirs.offline.complement(3).collect();
        for index in (0..PARTITIONS).filter(|index| !self.needs.contains_key(index)).collect::<Vec<_>>() {
            let shard = self.node.shard().topology().initial_owner(self.model.topic_id, index);
            let mut dirs = BTreeSet::from([self.log_dir_of(index), in_use[usize::from(shard.0) % in_use.len()]]);
            dirs.extend(self.node.logs_of(self.model.topic_id, index).future_replicas().map(|it| it.log_dir));
            let logs = self.node.logs_of(self.model.topic_id, index);
            let spans = logs.partition(logs.find(self.model.topic_id, index).unwrap()).backlog().spans();
            dirs.extend(spans.iter().map(|span| span.journal.log_dir));
            dirs.extend(checkpointed_backlog_dirs(&disk, self.model.topic_id, index));
            self.needs.insert(index, dirs);
        }

        let offline_files = |disk: &FaultDisk| Vec::from_iter(offline_dirs.iter().map(|number| contents(disk, number)));
        let mut before = offline_files(&disk);
        let shards = 1 + self.random.below(3) as u32;
        self.model.config.log_dirs.offline = offline_dirs;

        for _ in 0..self.random.below(3) {
            let boundaries = self.model.start(disk.clone(), shards).disk.boundaries();
            disk.cut_at(self.random.below(boundaries as usize) as u64);
            let result = Node::start_with(disk, &self.model.config, NOW, false, shards);
            disk = result.map_or_else(|(disk, _)| disk, |(node, _)| node.disk);
            assert!(offline_files(&disk) == before, "an offline directory changed");

            // The power loss itself drops what a killed process has left unsynced there.
            disk = disk.restart(seed);
            before = offline_files(&disk);

            // The directories may be back at the next start.
            let mut model = self.model.clone();
            model.config.log_dirs.offline = LogDirSet::default();
            model.verify(&mut model.start(disk.clone(), shards));
        }

        self.node = self.model.start(disk, shards);
        self.model.verify(&mut self.node);
        assert!(offline_files(&self.node.disk) == before, "an offline directory changed");

        let offline = self.model.offline(&self.node);
        self.needs.retain(|index, _| offline.contains(index));
        for (index, dirs) in &self.needs {
            assert!(dirs.iter().any(|dir| offline_dirs.contains(*dir)), "partition {index} needs only {dirs:?}");
        }
        self.coverage.extend(self.is_moving().then_some("move restarted"));
        self.coverage.extend((!offline.is_empty()).then_some("offline replica"));
        self.coverage
            .extend(self.node.disk.paths().iter().any(|it| it.contains("-offline.")).then_some("journal offline"));
    }

    fn run(seed: u64, stride: usize, has_outages: bool) -> BTreeSet<&'static str> {
        println!("CORELOG_SEED={seed}");
        let mut script = Self::new(seed, stride);
        for _ in 0..300 {
            let index = script.random.below(PARTITIONS as usize) as i32;
            let log_dir = script.random.below(3) as u8;
            match script.random.below(100) {
                0..10 => drop(script.request_move(index, log_dir)),
                10..13 if script.request_move(index, log_dir) => {
                    script.finish_moves();
                    assert_eq!(script.log_dir_of(index), log_dir);
                }
                13 if script.random.chance(40) => script.create_topic(),
                14..16 => script.restart(script.model.config.log_dirs.offline),
                16..22 if has_outages => {
                    let mut offline_dirs = LogDirSet::default();
                    for number in [1, 2] {
                        if script.random.chance(40) {
                            offline_dirs.insert(number);
                        }
                    }
                    script.restart(offline_dirs);
                }
                _ => script.produce(index),
            }
            let steps = script.random.below(12);
            script.run_steps(steps);
        }

        script.restart(LogDirSet::default());
        script.finish_moves();
        let is_left = |path: &String| !path.contains("stray") && path.contains("offline");
        assert_eq!(script.node.disk.paths().into_iter().find(is_left), None);
        script.coverage
    }

    /// Returns a script whose partition 0 has about 300 kB in segments, and a log directory that does not have it.
    fn filled() -> (Self, u8) {
        let mut script = Self::new(0, usize::MAX);
        (0..60).for_each(|_| script.produce(0));
        script.node.stop();
        script.node.run_until_idle();
        script.node = script.model.start(script.node.disk.kill(0), 1);
        let target = (script.log_dir_of(0) + 1) % 3;
        (script, target)
    }

    /// Returns a script in which partition 0 has a backlog.
    fn with_backlog() -> Self {
        let mut script = Self::new(1, usize::MAX);
        for index in (0..PARTITIONS).cycle().take(1_000) {
            script.produce(index);
            if script.backlog_bytes(0) > 30_000 {
                return script;
            }
        }
        panic!("write-back was not deferred");
    }

    fn backlog_bytes(&self, index: i32) -> u64 {
        let logs = self.node.logs_of(self.model.topic_id, index);
        logs.partition(logs.find(self.model.topic_id, index).unwrap()).backlog().bytes()
    }
}

fn run_scripts(stride: usize, has_outages: bool) -> BTreeSet<&'static str> {
    let seeds =
        env_number("CORELOG_SEED").map_or(0..env_number("CORELOG_SEEDS").unwrap_or(by_tier(2, 4, 40)), |it| it..it + 1);
    seeds.flat_map(|seed| Script::run(seed, stride, has_outages)).collect()
}

#[test]
fn moves_survive_power_loss() {
    let coverage = run_scripts(by_tier(200, 100, 20), false);
    assert!(coverage.contains("crash in a commit"), "{coverage:?}");
}

#[test]
fn offline_directories_lose_nothing() {
    let coverage = run_scripts(by_tier(1_000, 500, 100), true);
    assert!(coverage.contains("offline replica") && coverage.contains("journal offline"), "{coverage:?}");
}

#[test]
fn move_with_a_backlog_survives_power_loss() {
    let mut script = Script::with_backlog();
    script.stride = by_tier(40, 20, 1);
    let target = (script.log_dir_of(0) + 1) % 3;
    assert!(script.request_move(0, target));
    script.finish_moves();
    assert_eq!(script.log_dir_of(0), target);
    assert!(script.backlog_bytes(0) > 0, "the backlog stays in the journal");

    // It is written to the new directory.
    script.model.config.journal.backlog_bytes_max = 0;
    script.node = script.model.start(script.node.disk.restart(0), script.node.shards().count() as u32);
    for _ in 0..10_000 {
        if script.backlog_bytes(0) == 0 {
            break;
        }
        script.run_steps(1);
    }
    assert_eq!(script.backlog_bytes(0), 0);
    script.restart(LogDirSet::default());
    assert_eq!(script.log_dir_of(0), target);
}

#[test]
fn offline_directory_loses_no_backlog() {
    for log_dir in [1, 2] {
        let mut script = Script::with_backlog();
        script.restart([log_dir].into_iter().collect());
        (0..PARTITIONS).for_each(|index| script.produce(index));
        script.restart(LogDirSet::default());
    }
}

#[test]
fn directory_fails_and_returns_without_space_for_a_journal_file() {
    let mut script = Script::new(1, usize::MAX);
    script.model.config.journal.backlog_bytes_max = u64::MAX;
    script.node = script.model.start(script.node.disk.restart(0), 1);
    (0..PARTITIONS).cycle().take(100).for_each(|index| script.produce(index));

    for offline in [[1].into_iter().collect(), LogDirSet::default()] {
        let mut disk = script.node.disk.restart(0);
        disk.set_capacity(disk.total_bytes() - disk.free_bytes() + script.model.config.journal.file_bytes - 1);
        script.model.config.log_dirs.offline = offline;
        script.node = script.model.start(disk, 1);
        script.model.verify(&mut script.node);
    }
}

/// Returns a script with one shard, whose backlog is in the archives of all three directories.
fn with_inherited_backlog() -> Script {
    let mut script = Script::new(1, usize::MAX);
    script.model.config.journal.backlog_bytes_max = u64::MAX;
    script.node = script.model.start(script.node.disk.restart(0), 3);
    for index in (0..PARTITIONS).cycle().take(400) {
        script.produce(index);
    }
    for index in 0..PARTITIONS {
        script.request_move(index, 0);
        script.finish_moves();
    }

    script.node = script.model.start(script.node.disk.restart(0), 1);
    assert!(script.node.disk.paths().iter().any(|path| path.starts_with("log-dir-1/backlog/")));
    script
}

#[test]
fn replica_is_offline_with_the_directory_of_its_backlog() {
    let mut script = with_inherited_backlog();
    let segments = |script: &Script| script.node.disk.paths().iter().filter(|path| path.ends_with(".log")).count();
    let before = segments(&script);
    script.restart([1].into_iter().collect());
    assert!(!script.model.offline(&script.node).is_empty());
    assert_eq!(segments(&script), before, "nothing is copied");

    // The held layout keeps its files, although no running shard needs them any more.
    script.model.config.journal.backlog_bytes_max = 0;
    script.restart([1].into_iter().collect());
    script.node.run_until_idle();
    script.restart(LogDirSet::default());
}

#[test]
fn backlog_leaves_a_drained_directory() {
    let mut script = with_inherited_backlog();
    script.model.config.set("cordoned.log.dirs", DIRS[1]).unwrap();
    script.restart(LogDirSet::default());
    script.restart([1].into_iter().collect());
    assert!(script.model.offline(&script.node).is_empty());
}

#[test]
fn no_replica_needs_a_drained_directory() {
    for seed in 0..by_tier(2, 4, 40) {
        let mut script = Script::new(seed, usize::MAX);
        for index in 0..PARTITIONS {
            script.produce(index);
            script.request_move(index, [0, 2][index as usize % 2]);
            script.finish_moves();
            script.produce(index);
        }
        script.model.config.set("cordoned.log.dirs", DIRS[1]).unwrap();
        script.restart(LogDirSet::default());

        // A layout with a drained directory is held for the replicas that need the third one.
        let mut model = script.model.clone();
        model.config.log_dirs.offline.insert(2);
        let mut node = model.start(script.node.disk.restart(seed), 3);
        model.verify(&mut node);
        script.node = script.model.start(node.disk.restart(seed), 3);
        script.model.verify(&mut script.node);

        script.restart([1].into_iter().collect());
        assert!(script.model.offline(&script.node).is_empty(), "seed {seed}");
    }
}

#[test]
fn move_is_throttled_and_restarts_after_a_crash() {
    let (mut script, target) = Script::filled();
    script.node.propose(&[MetadataRecord::BrokerConfig { key: RATE.to_owned(), value: Some("20000".to_owned()) }]);
    script.node.run_until_idle();
    script.request_move(0, target);
    script.node.run_until_idle();
    script.node = script.model.start(script.node.disk.restart(1), 1);

    let size = script.node.shard().logs().iter().map(|log| log.size_bytes()).sum::<u64>();
    let start = script.node.now.monotonic;
    script.finish_moves();
    let seconds = (script.node.now.monotonic.0 - start.0) / 1_000_000;
    assert!(seconds.abs_diff(size / 20_000) <= 3 && seconds > 8, "{size} bytes in {seconds} s");
    assert_eq!(script.log_dir_of(0), target);
    script.model.verify(&mut script.node);
}

/// An open file would keep the space of the removed source in use.
#[test]
fn move_closes_the_files_of_its_source() {
    let (mut script, target) = Script::filled();
    script.restart(LogDirSet::default());
    let source = format!("{}/t-0/", paths::topics(script.log_dir_of(0)));
    let is_open = |script: &Script| script.node.disk.open_paths().any(|path| path.starts_with(&source));
    script.model.verify(&mut script.node);
    assert!(is_open(&script), "reads have cached a file");

    script.request_move(0, target);
    while script.is_moving() {
        advance(&mut script.node);
    }
    script.node.run_until_idle();
    assert!(!is_open(&script));
}

#[test]
fn failed_move_leaves_the_replica_in_place() {
    for (on, path, errno) in [
        (StepKind::Write, "-future/0", ENOSPC),
        (StepKind::Sync, "-future/0", EIO),
        (StepKind::Read, "t-0/0", EIO),
        (StepKind::CreateDir, "-moved", ENOSPC),
    ] {
        let (mut script, target) = Script::filled();
        let source = script.log_dir_of(0);
        script.node.disk.inject(Fault { on, path: path.to_owned(), skip: 0, times: 1, errno });
        script.request_move(0, target);
        script.finish_moves();
        assert_eq!((script.log_dir_of(0), &script.node.fatal), (source, &None), "{on:?}");

        script.request_move(0, target);
        script.finish_moves();
        assert_eq!(script.log_dir_of(0), target);
        script.restart(LogDirSet::default());
    }
}

#[test]
fn missing_segment_fails_the_move() {
    let (mut script, target) = Script::filled();
    let source = script.log_dir_of(0);
    script.node.disk.erase(&paths::in_log_dir(source, "topics/t-0/00000000000000000000.log"));
    script.request_move(0, target);
    script.finish_moves();
    assert_eq!(script.log_dir_of(0), source);
}

#[test]
fn lost_offline_state_stops_startup() {
    let (mut script, _) = Script::filled();
    script.restart([1, 2].into_iter().collect());
    let mut disk = script.node.disk.kill(0);
    let path = disk.paths().into_iter().find(|path| path.starts_with("offline.")).unwrap();
    disk.erase(&path);
    let error = Node::start(disk, &script.model.config, NOW, true).err().unwrap().1;
    assert!(error.message.contains("is missing or corrupt"), "{error:?}");
}

/// In this script, power fails while a partition directory has only its `partition.metadata`, and the records are in the backlog.
#[test]
fn a_deferred_partition_keeps_its_topic_id() {
    assert!(Script::run(9, 100, true).contains("offline replica"));
}
