//! Random workload of produce, fetch and topic operations that calls a probe at every I/O boundary.

use std::collections::{BTreeMap, VecDeque};

use corelog_base::config::BrokerConfig;
use corelog_base::io::Mark;
use corelog_base::types::{ConnectionId, Durability};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_storage::journal::EntryKind;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::Node;
use corelog_tests::sim::random::Random;
use corelog_wire::ids::TopicId;

use crate::power_loss::model::{BLOCK, NodeModel, Partition, Pending, Producer, Shutdown, State, Topic};

const CLIENTS: usize = 5;

/// Callback that receives the disk and the model at every I/O boundary.
pub(crate) type Probe<'a> = dyn FnMut(&FaultDisk, &NodeModel) + 'a;

pub(crate) struct World {
    pub(crate) node: Node,
    pub(crate) model: NodeModel,
    pub(crate) random: Random,
    clients: Vec<(ConnectionId, VecDeque<Pending>)>,
    next_topic: u8,
    next_producer: i64,
    size_max: usize,
    /// The number of the node's marks that the coverage includes.
    counted_marks: usize,
    /// How long a request may stay pending while no I/O is in flight.
    pub(crate) idle_timeout_secs: u32,
    pub(crate) coverage: Coverage,
}

/// Counters that show which code paths the run exercised.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) max_in_flight: usize,
    pub(crate) journal_ordinal: u64,
    pub(crate) metadata_ordinal: u64,
    pub(crate) checkpoints: u64,
    pub(crate) snapshots: u64,
    pub(crate) carried: usize,
    pub(crate) deferrals: usize,
    pub(crate) backlog_reads: usize,
    pub(crate) backlog_writes: usize,
    pub(crate) closing_commits: usize,
    pub(crate) log_starts: usize,
    pub(crate) segments: usize,
    pub(crate) removed_segments: bool,
    pub(crate) producer_snapshots: usize,
    pub(crate) restarts: BTreeMap<&'static str, usize>,
}

impl World {
    pub(crate) fn new(config: BrokerConfig, seed: u64, size_max: usize) -> Self {
        Self::with_shards(config, seed, size_max, 1)
    }

    /// The seed also selects the segment read mode and the `syncfs` threshold.
    pub(crate) fn with_shards(mut config: BrokerConfig, seed: u64, size_max: usize, shards: u32) -> Self {
        let reads = if seed.is_multiple_of(2) { "direct" } else { "splice" };
        config.set("corelog.segment.reads", reads).expect("valid config");
        let syncfs_min = ["3", "1000", "1"][seed as usize % 3];
        config.set("corelog.syncfs.partitions.min", syncfs_min).expect("a number");
        let mut model = NodeModel::new(config);
        model.shards = shards;
        let disk = FaultDisk::new(BLOCK, seed);
        let node = model.restart(disk, Shutdown::Clean);
        let mut world = Self {
            node,
            model,
            random: Random::new(seed),
            clients: vec![],
            next_topic: 0,
            next_producer: 0,
            size_max,
            counted_marks: 0,
            idle_timeout_secs: 0,
            coverage: Coverage::default(),
        };
        world.connect();
        world
    }

    /// Connects the clients. Call it after replacing the node.
    pub(crate) fn connect(&mut self) {
        self.counted_marks = 0;
        self.clients = (0..CLIENTS).map(|_| (self.node.connect(), VecDeque::new())).collect();
    }

    pub(crate) fn create(
        &mut self,
        name: &str,
        partitions: i32,
        level: Durability,
        segment: u64,
        retention: Option<u64>,
    ) {
        self.next_topic += 1;
        let topic_id = TopicId([self.next_topic; 16]);
        let broker = BrokerId(self.model.config.node_id);
        let assignment = |index| PartitionAssignment::new(PartitionIndex(index), &[broker]);
        let level_name = ["fsync", "write", "memory"][level as usize];
        let mut configs = vec![("segment.bytes", segment.to_string()), ("corelog.durability", level_name.to_owned())];
        configs.extend(retention.map(|bytes| ("retention.bytes", bytes.to_string())));
        let mut records = vec![MetadataRecord::Topic {
            name: name.to_owned(),
            topic_id,
            partitions: (0..partitions).map(assignment).collect(),
        }];
        records.extend(configs.into_iter().map(|(key, value)| MetadataRecord::TopicConfig {
            topic_id,
            key: key.to_owned(),
            value: Some(value),
        }));
        let partitions = (0..partitions).map(|_| Partition::default()).collect();
        let topic =
            Topic { name: name.to_owned(), state: State::Creating, level, retention_bytes: retention, partitions };
        self.model.topics.insert(topic_id, topic);
        self.node.propose(&records);
    }

    pub(crate) fn delete(&mut self, name: &str) {
        let (id, topic) = self.model.topics.iter_mut().find(|(_, topic)| topic.name == name).unwrap();
        topic.state = State::Deleting;
        let id = *id;
        self.node.propose(&[MetadataRecord::RemoveTopic { topic_id: id }]);
        self.model.sync_topics(&self.node);
    }

    /// Calls `probe`, then completes one disk step. Returns `false` if idle.
    pub(crate) fn advance(&mut self, probe: &mut Probe<'_>) -> bool {
        if self.node.disk.in_flight() > 0 {
            probe(&self.node.disk, &self.model);
        }
        let moved = self.node.advance();
        assert_eq!(self.node.fatal, None);
        self.take_responses();
        moved
    }

    pub(crate) fn run_until_idle(&mut self, probe: &mut Probe<'_>) {
        for _ in 0..=self.idle_timeout_secs {
            while self.advance(probe) {}

            // A read of the backlog waits up to 30 ms for other readers. Nothing else may depend on the clock.
            let has_backlog = self.node.shards().any(|shard| shard.logs().stats().backlog_bytes > 0);
            let is_fetching =
                self.clients.iter().any(|(_, pending)| matches!(pending.front(), Some(Pending::Fetch { .. })));
            if has_backlog && is_fetching {
                self.advance_time_us(30_000);
                while self.advance(probe) {}
            }

            if self.clients.iter().all(|(_, pending)| pending.is_empty()) {
                return;
            }
            self.advance_time_us(1_000_000);
        }
        panic!("node is idle with pending requests: {:?}", self.node.messages);
    }

    fn take_responses(&mut self) {
        self.model.sync_topics(&self.node);
        for (connection, pending) in &mut self.clients {
            while let Some(reply) = self.node.reply(*connection) {
                let pending = pending.pop_front().expect("pending request");
                self.model.handle_response(pending, &reply);
            }
        }
        assert_eq!(self.node.closed, [], "{:?}", self.node.messages);
        self.coverage.max_in_flight = self.coverage.max_in_flight.max(self.node.max_in_flight());
    }

    pub(crate) fn advance_time_us(&mut self, us: u64) {
        self.node.advance_time_us(us);
        self.model.now = self.node.now;
        self.take_responses();
    }

    /// Runs one workload iteration, tolerating a fatal error.
    pub(crate) fn step(&mut self) {
        if self.node.fatal.is_none() {
            self.request();
        }
        for _ in 0..self.random.below(5) {
            self.node.advance();
        }
        self.node.advance_time_us(500);
        self.model.now = self.node.now;
        self.take_responses();
    }

    pub(crate) fn run(&mut self, iterations: usize, probe: &mut Probe<'_>) {
        for iteration in 0..iterations {
            for _ in 0..self.random.below(4) {
                self.request();
            }
            for _ in 0..self.random.below(7) {
                self.advance(probe);
            }
            let quiet = self.random.chance(4);
            if quiet {
                // Go idle to trigger a closing commit.
                self.run_until_idle(probe);
            }
            let us = match self.random.below(40) {
                0 => 1_100_000,
                _ if quiet => 150_000,
                _ => 500,
            };
            self.advance_time_us(us);
            if iteration % 10 == 0 {
                self.update_coverage();
            }
        }
    }

    pub(crate) fn random_partition(&mut self) -> Option<(TopicId, usize)> {
        let live: Vec<(TopicId, usize)> = (self.model.topics.iter().filter(|(_, topic)| topic.state == State::Live))
            .flat_map(|(id, topic)| (0..topic.partitions.len()).map(|index| (*id, index)))
            .collect();
        if live.is_empty() { None } else { Some(live[self.random.below(live.len())]) }
    }

    fn request(&mut self) {
        let Some(target) = self.random_partition() else { return };
        let mut client = self.random.below(CLIENTS);
        if self.clients[client].1.len() >= 8 {
            return;
        }
        let (name, log_start, visible) = {
            let topic = &self.model.topics[&target.0];
            let partition = &topic.partitions[target.1];
            (topic.name.clone(), partition.log_start, partition.high_watermark)
        };
        if self.random.chance(20) && visible > log_start {
            let from = log_start + self.random.below((visible - log_start) as usize) as i64;
            let max = [100, 5_000, 40_000][self.random.below(3)];
            let connection = self.clients[client].0;
            let pending = self.model.fetch(&mut self.node, connection, target, from, max);
            self.clients[client].1.push_back(pending);
            return self.take_responses();
        }
        let size = match (name.as_str(), self.random.below(10)) {
            ("tiny", _) => 80 + self.random.below(200),
            (_, 0) => self.size_max - 600,
            _ => 100 + self.random.below(self.size_max / 3),
        };
        let mut producer = None;
        let mut batch = None;
        if self.random.chance(40) {
            // One producer per partition and incarnation, pinned to a connection to keep its sequences ordered.
            client = target.1 % CLIENTS;
            let producers = &mut self.model.topics.get_mut(&target.0).unwrap().partitions[target.1].producers;
            if producers.last_key_value().is_none_or(|(id, _)| *id < self.next_producer / 1_000 * 1_000) {
                self.next_producer += 1;
                producers.insert(self.next_producer, Producer::default());
            }
            let (id, state) = producers.iter_mut().next_back().unwrap();
            if state.in_flight >= 2 {
                return;
            }
            let sequence = match state.acknowledged.back() {
                Some((sequence, _, bytes)) if self.random.chance(25) => {
                    batch = Some(bytes.clone());
                    *sequence
                }
                _ => state.next,
            };
            state.in_flight += 1;
            producer = Some((*id, sequence));
        }
        let fresh = batch.is_none();
        let batch = batch.unwrap_or_else(|| self.model.batch(size, producer));
        if let Some((id, sequence)) = producer
            && fresh
        {
            let (parsed, _) = corelog_wire::record_batch::RecordBatch::split_from(&batch).unwrap();
            let producers = &mut self.model.topics.get_mut(&target.0).unwrap().partitions[target.1].producers;
            producers.get_mut(&id).unwrap().next = sequence + parsed.record_count();
        }
        let connection = self.clients[client].0;
        let pending = self.model.produce(&mut self.node, connection, target, batch, producer);
        self.clients[client].1.push_back(pending);
        self.take_responses();
    }

    pub(crate) fn stop_and_start(&mut self, probe: &mut Probe<'_>) {
        let disk = self.stop(probe);
        self.start(disk, Shutdown::Clean, probe);
        *self.coverage.restarts.entry("clean").or_default() += 1;
    }

    /// Shuts down cleanly, probing each step, and returns the disk.
    pub(crate) fn stop(&mut self, probe: &mut Probe<'_>) -> FaultDisk {
        self.node.stop();
        self.finish_shutdown(probe);
        assert!(self.node.has_stopped(), "shutdown must complete: {:?}", self.node.messages);
        let files = self.node.backlogs().complete_files(&self.node.disk);
        let found = corelog_tests::sim::snapshots::check(&files, &self.node.backlogs());
        self.coverage.producer_snapshots += found.snapshots;
        corelog_tests::sim::indexes::check(&files);
        assert_eq!(found.strays, 0, "stale producer snapshots");
        self.node.disk.kill(1)
    }

    fn finish_shutdown(&mut self, probe: &mut Probe<'_>) {
        // Connections are expected to close during shutdown.
        loop {
            if self.node.disk.in_flight() > 0 {
                probe(&self.node.disk, &self.model);
            }
            let moved = self.node.advance();
            self.node.closed.clear();
            self.take_responses();
            if !moved {
                return;
            }
        }
    }

    pub(crate) fn kill_and_start(&mut self, probe: &mut Probe<'_>) {
        let disk = self.node.disk.kill(self.random.next_u64());
        self.start(disk, Shutdown::Killed, probe);
        *self.coverage.restarts.entry("killed").or_default() += 1;
    }

    pub(crate) fn cut_and_start(&mut self, probe: &mut Probe<'_>) {
        let disk = self.node.disk.restart(self.random.next_u64());
        self.start(disk, Shutdown::PowerCut, probe);
        *self.coverage.restarts.entry("power cut").or_default() += 1;
    }

    /// Recovers from `disk`, probing every I/O boundary of the recovery.
    pub(crate) fn start(&mut self, disk: FaultDisk, end: Shutdown, probe: &mut Probe<'_>) {
        self.update_coverage();
        for cut in interrupted_recoveries(&disk, &self.model, None) {
            probe(&cut, &self.model);
        }
        self.restart(disk, end);
    }

    /// Recovers from `disk`, and continues with new producers.
    pub(crate) fn restart(&mut self, disk: FaultDisk, end: Shutdown) {
        self.node = self.model.restart(disk, end);
        self.next_producer = (self.next_producer / 1_000 + 1) * 1_000;
        self.connect();
    }

    fn update_coverage(&mut self) {
        let marks = self.node.marks.get(self.counted_marks..).unwrap_or_default();
        let count = |wanted: Mark| marks.iter().filter(|mark| **mark == wanted).count();
        self.coverage.deferrals += count(Mark::WriteBackDeferred);
        self.coverage.backlog_reads += count(Mark::BacklogRead);
        self.coverage.backlog_writes += count(Mark::BacklogWritten);
        self.counted_marks = self.node.marks.len();

        let disk = &self.node.disk;
        let mut carried = 0;
        let mut log_starts = 0;
        for path in disk.paths() {
            let bytes = disk.bytes(&path).unwrap();
            let generation = |bytes: &[u8]| bytes.get(16..24).map_or(0, |b| u64::from_le_bytes(b.try_into().unwrap()));
            if path.starts_with("shard-") && path.contains("/checkpoint") {
                self.coverage.checkpoints = self.coverage.checkpoints.max(generation(&bytes));
            } else if path.starts_with("metadata/snapshot") {
                self.coverage.snapshots = self.coverage.snapshots.max(generation(&bytes));
            } else if path.starts_with("metadata/journal") {
                self.coverage.metadata_ordinal = self.coverage.metadata_ordinal.max(generation(&bytes));
            } else if path.starts_with("shard-") && path.contains("/journal") {
                self.coverage.journal_ordinal = self.coverage.journal_ordinal.max(generation(&bytes));
                for part in inspect(&bytes, BLOCK) {
                    match part {
                        Part::Entry(_, header) if header.kind == EntryKind::CarriedRecords => carried += 1,
                        Part::Entry(_, header) if header.kind == EntryKind::LogStart => log_starts += 1,
                        Part::Commit(_, header) if header.flags != 0 => self.coverage.closing_commits += 1,
                        _ => {}
                    }
                }
            } else if path.ends_with(".log") {
                self.coverage.segments += usize::from(!path.ends_with("00000000000000000000.log"));
            }
        }
        self.coverage.carried += carried;
        self.coverage.log_starts += log_starts;
        self.coverage.removed_segments |=
            self.model.topics.values().any(|t| t.partitions.iter().any(|p| p.log_start > 0));
    }
}

/// Returns `disk` as left by a recovery interrupted at each I/O boundary, or at a random `sample` of them.
pub(crate) fn interrupted_recoveries(
    disk: &FaultDisk,
    model: &NodeModel,
    sample: Option<(usize, &mut Random)>,
) -> Vec<FaultDisk> {
    let whole = Node::start_with(disk.clone(), &model.config, model.now, false, model.shards);
    let boundaries = whole.map_or_else(|(_, error)| panic!("{}", error.message), |(node, _)| node.disk.boundaries());
    let cut = |boundary| {
        let mut disk = disk.clone();
        disk.cut_at(boundary);
        match Node::start_with(disk, &model.config, model.now, false, model.shards) {
            Err((disk, _)) => disk,
            Ok(_) => panic!("recovery succeeded despite power loss at {boundary}"),
        }
    };
    match sample {
        None => (0..boundaries).map(cut).collect(),
        Some((times, random)) => (0..times).map(|_| cut(random.below(boundaries as usize) as u64)).collect(),
    }
}
