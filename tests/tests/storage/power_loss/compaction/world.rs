//! A simulated broker with a compacted topic, and its model.

use corelog_base::types::Instant;

use super::*;

pub(super) const VERSION: i16 = 13;
pub(super) const TOPIC: TopicId = TopicId([9; 16]);
pub(super) const PARTITIONS: usize = 2;
pub(super) const JOURNAL_FILE: u64 = 64 << 10;

/// Topic config overrides.
pub(super) type Settings<'a> = &'a [(&'a str, &'a str)];

pub(super) const COMPACT: Settings<'_> = &[
    ("cleanup.policy", "compact"),
    ("segment.bytes", "9000"),
    ("min.cleanable.dirty.ratio", "0.2"),
    ("delete.retention.ms", "3000"),
    ("index.interval.bytes", "500"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ModelRecord {
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) timestamp: i64,
}

/// A batch that was sent, with its producer and sequence.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) bytes: Arc<Vec<u8>>,
    pub(super) records: Vec<ModelRecord>,
    pub(super) producer: Option<(i64, i32)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Partition {
    /// Acknowledged records by offset.
    pub(super) records: BTreeMap<i64, ModelRecord>,
    /// Log end offset of the acknowledged records.
    pub(super) end: i64,
    /// Unacknowledged batches, in send order.
    pub(super) pending: Vec<Batch>,
    /// The newest batch of each producer, with its offset.
    pub(super) producers: BTreeMap<i64, (Batch, i64)>,
    pub(super) next_sequences: BTreeMap<i64, i32>,
}

/// Expected broker state.
#[derive(Clone)]
pub(super) struct Model {
    pub(super) config: BrokerConfig,
    pub(super) now: Now,
    pub(super) partitions: Vec<Partition>,
    pub(super) next_value: u64,
}

impl Model {
    pub(super) fn new(seed: u64) -> Self {
        let mut config = crate::power_loss::model::config(JOURNAL_FILE, JOURNAL_FILE * 16);
        config.set("log.cleaner.backoff.ms", "300").unwrap();
        config.set("log.cleaner.io.buffer.size", "16384").unwrap();
        let reads = if seed.is_multiple_of(2) { "direct" } else { "splice" };
        config.set("corelog.segment.reads", reads).unwrap();
        let now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
        Self { config, now, partitions: vec![Partition::default(); PARTITIONS], next_value: 0 }
    }

    /// Builds a batch of random keys with unique values or tombstones.
    pub(super) fn batch(&mut self, random: &mut Random, keys: usize, producer: Option<(i64, i32)>) -> Batch {
        let mut builder = BatchBuilder::new().compression(Compression::ALL[random.below(Compression::ALL.len())], None);
        if let Some((id, sequence)) = producer {
            builder = builder.producer(id, 0, sequence);
        }
        let mut records = vec![];
        for _ in 0..1 + random.below(6) {
            self.next_value += 1;
            let key = format!("key-{}", random.below(keys)).into_bytes();
            let mut value = format!("value {} ", self.next_value).into_bytes();
            for _ in 0..random.below(120) {
                value.extend_from_slice(&random.next_u64().to_le_bytes());
            }
            let value = (!random.chance(15)).then_some(value);
            let timestamp = self.now.wall_ms - random.below(50) as i64;
            let headers: &[(&[u8], Option<&[u8]>)] = if random.chance(20) { &[(b"h", Some(b"1"))] } else { &[] };
            builder.append(&NewRecord { timestamp, key: Some(&key), value: value.as_deref(), headers });
            records.push(ModelRecord { key, value, timestamp });
        }
        Batch { bytes: Arc::new(builder.build()), records, producer }
    }
}

/// Returns the latest value of each live key.
pub(super) fn latest_values<'a>(records: impl Iterator<Item = &'a ModelRecord>) -> BTreeMap<&'a [u8], &'a [u8]> {
    let mut latest_values = BTreeMap::new();
    for record in records {
        match &record.value {
            Some(value) => latest_values.insert(record.key.as_slice(), value.as_slice()),
            None => latest_values.remove(record.key.as_slice()),
        };
    }
    latest_values
}

/// A fetched batch covering offsets `base..next`.
pub(super) struct FetchedBatch {
    pub(super) base: i64,
    pub(super) next: i64,
    pub(super) records: Vec<(i64, ModelRecord)>,
}

pub(super) fn parse(batch: &RecordBatch<'_>) -> FetchedBatch {
    assert!(batch.has_valid_crc());
    let payload = batch.decompressed_payload(1 << 20).unwrap();
    let records = batch.records(&payload).map(|record| {
        let record = record.unwrap();
        let value = record.value.map(<[u8]>::to_vec);
        (record.offset, ModelRecord { key: record.key.unwrap().to_vec(), value, timestamp: record.timestamp })
    });
    FetchedBatch { base: batch.base_offset(), next: batch.next_offset(), records: records.collect() }
}

/// A simulated node with one client connection.
pub(super) struct Broker {
    pub(super) node: Node,
    pub(super) connection: ConnectionId,
    pub(super) model: Model,
    pub(super) random: Random,
}

/// Callback that receives the disk and the model at every I/O boundary.
pub(super) type Probe<'a> = dyn FnMut(&FaultDisk, &Model) + 'a;

impl Broker {
    pub(super) fn start(disk: FaultDisk, mut model: Model, seed: u64) -> Self {
        model.now.monotonic.0 += 1_000;
        let (mut node, _) = Node::start(disk, &model.config, model.now, false)
            .unwrap_or_else(|(_, error)| panic!("startup failed: {}", error.message));
        let left: Vec<String> = node.disk.paths().into_iter().filter(|path| path.contains("cleaned")).collect();
        assert!(left.is_empty(), "recovery left temporary files: {left:?}");
        let connection = node.connect();
        Self { node, connection, model, random: Random::new(seed) }
    }

    pub(super) fn create(&mut self, settings: Settings<'_>) {
        let broker = BrokerId(self.model.config.node_id);
        let assignment = |index| PartitionAssignment::new(PartitionIndex(index), &[broker]);
        let partitions = (0..PARTITIONS as i32).map(assignment).collect();
        let mut records = vec![MetadataRecord::Topic { name: "compacted".to_owned(), topic_id: TOPIC, partitions }];
        records.extend(settings.iter().map(|(key, value)| MetadataRecord::TopicConfig {
            topic_id: TOPIC,
            key: (*key).to_owned(),
            value: Some((*value).to_owned()),
        }));
        self.node.propose(&records);
        self.node.run_until_idle();
    }

    pub(super) fn produce(&mut self, partition: usize, batch: &Batch) {
        let data = [PartitionProduceData { index: partition as i32, records: Some(&batch.bytes) }];
        let topics = [TopicProduceData { topic_id: TOPIC, partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 600_000, topic_data: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);
    }

    /// Takes the next Produce response, if any, and returns its base offset.
    pub(super) fn produced(&mut self) -> Option<i64> {
        let reply = self.node.reply(self.connection)?;
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, VERSION, &reply);
        let result = response.responses.first().unwrap().partition_responses.first().unwrap();
        assert_eq!(result.error_code, ErrorCode::NONE, "{:?}", result.error_message);
        Some(result.base_offset)
    }

    /// Produces a random batch and runs until it is acknowledged.
    pub(super) fn write(&mut self, partition: usize, keys: usize, probe: &mut Probe<'_>) {
        let state = &mut self.model.partitions[partition];
        let producer = self.random.chance(40).then(|| {
            let id = 1 + self.random.below(3) as i64;
            (id, *state.next_sequences.entry(id).or_insert(0))
        });
        let batch = self.model.batch(&mut self.random, keys, producer);
        let state = &mut self.model.partitions[partition];
        if let Some((id, sequence)) = producer {
            state.next_sequences.insert(id, sequence + batch.records.len() as i32);
        }
        state.pending.push(batch.clone());
        self.produce(partition, &batch);
        let base = loop {
            if let Some(base) = self.produced() {
                break base;
            }
            assert!(self.advance(probe), "node is idle without a response: {:?}", self.node.messages);
        };
        let state = &mut self.model.partitions[partition];
        state.pending.clear();
        assert_eq!(base, state.end, "offsets must be consecutive");
        state.acknowledge(&batch, base);
    }

    /// Calls `probe`, then completes one disk step. Returns `false` if idle.
    pub(super) fn advance(&mut self, probe: &mut Probe<'_>) -> bool {
        if self.node.disk.in_flight() > 0 {
            probe(&self.node.disk, &self.model);
        }
        let moved = self.node.advance();
        assert_eq!(self.node.fatal, None);
        moved
    }

    pub(super) fn advance_time_ms(&mut self, ms: u64) {
        self.node.advance_time_us(ms * 1_000);
        self.model.now = self.node.now;
    }

    /// Advances time until the cleaner has had several chances to run.
    pub(super) fn clean(&mut self, probe: &mut Probe<'_>) {
        for _ in 0..6 {
            self.advance_time_ms(1_100);
            while self.advance(probe) {}
        }
    }

    /// Runs a random produce and fetch workload.
    pub(super) fn run(&mut self, iterations: usize, keys: usize, probe: &mut Probe<'_>) {
        for _ in 0..iterations {
            let partition = self.random.below(PARTITIONS);
            self.write(partition, keys, probe);
            for _ in 0..self.random.below(12) {
                self.advance(probe);
            }
            let ms = [1, 1, 1, 120, 350][self.random.below(5)];
            self.advance_time_ms(ms);
            if self.random.chance(10) {
                let logs = self.node.logs_of(TOPIC, partition as i32);
                let begin = logs.log_start_offset(logs.find(TOPIC, partition as i32).unwrap()).0;
                let from = begin + self.random.below((self.model.partitions[partition].end - begin) as usize) as i64;
                let max_bytes = [100, 5_000, 40_000][self.random.below(3)];
                self.fetch(partition, from, max_bytes, probe);
            }
        }
    }

    pub(super) fn fetch(
        &mut self,
        partition: usize,
        from: i64,
        max_bytes: i32,
        probe: &mut Probe<'_>,
    ) -> Vec<FetchedBatch> {
        let data = [FetchPartition {
            partition: partition as i32,
            fetch_offset: from,
            partition_max_bytes: max_bytes,
            ..Default::default()
        }];
        let topics = [FetchTopic { topic_id: TOPIC, partitions: (&data).into(), ..Default::default() }];
        let request = FetchRequest { max_bytes, session_epoch: -1, topics: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);
        let reply = loop {
            if let Some(reply) = self.node.reply(self.connection) {
                break reply;
            }
            assert!(self.advance(probe), "no fetch response: {:?}", self.node.messages);
        };
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, VERSION, &reply);
        let result = response.responses.first().unwrap().partitions.first().unwrap();
        assert_eq!(result.error_code, ErrorCode::NONE, "from {from}: {:?}", self.node.messages);
        let bytes: Vec<u8> = result.records.map_or(vec![], |records| records.pieces().flatten().copied().collect());
        let mut found: Vec<FetchedBatch> = vec![];
        for batch in batches(&bytes) {
            // A spliced response may end with a partial batch.
            let Ok(batch) = batch else { break };
            found.push(parse(&batch));
        }
        assert!(from == result.high_watermark || !found.is_empty(), "nothing at {from} of {}", result.high_watermark);
        assert!(found.first().is_none_or(|first| first.next > from), "first batch ends before the fetch offset");
        found
    }

    pub(super) fn read_all(&mut self, partition: usize) -> Vec<FetchedBatch> {
        let logs = self.node.logs_of(TOPIC, partition as i32);
        let id = logs.find(TOPIC, partition as i32).unwrap();
        let mut next = logs.log_start_offset(id).0;
        let end = logs.durable_end_offset(id).0;
        let mut all: Vec<FetchedBatch> = vec![];
        while next < end {
            let found = self.fetch(partition, next, 30_000, &mut |_, _| {});
            next = found.last().unwrap().next;
            assert!(found.windows(2).all(|pair| pair[0].next <= pair[1].base), "offsets grow");
            assert!(all.last().zip(found.first()).is_none_or(|(before, next)| before.next <= next.base));
            all.extend(found);
        }
        assert_eq!(next, end, "compaction must keep the last batch or its header");
        all
    }

    /// Verifies all partitions against the model, adopting unacknowledged batches that survived.
    pub(super) fn check(&mut self) {
        for index in 0..PARTITIONS {
            self.check_partition(index);
        }
    }

    pub(super) fn check_partition(&mut self, index: usize) {
        let all = self.read_all(index);
        let logs = self.node.logs_of(TOPIC, index as i32);
        let id = logs.find(TOPIC, index as i32).unwrap();
        let log_start = logs.log_start_offset(id).0;
        let end = logs.log_end_offset(id).0;
        assert_eq!(log_start, 0);
        let state = &mut self.model.partitions[index];
        assert!(end >= state.end, "partition {index} ends at {end}, was {}", state.end);
        for batch in core::mem::take(&mut state.pending) {
            if state.end < end {
                state.acknowledge(&batch, state.end);
            }
        }
        assert_eq!(end, state.end, "log end exceeds the produced records");
        let found: BTreeMap<i64, ModelRecord> = all.iter().flat_map(|found| found.records.iter().cloned()).collect();
        for (offset, record) in &found {
            assert_eq!(state.records.get(offset), Some(record), "partition {index} offset {offset}");
        }
        assert_eq!(latest_values(found.values()), latest_values(state.records.values()), "partition {index}");
    }

    /// Checks that a fetch at any offset returns the first remaining batch that ends after it.
    pub(super) fn check_every_offset(&mut self) {
        for index in 0..PARTITIONS {
            let all = self.read_all(index);
            for from in 0..self.model.partitions[index].end {
                let wanted = all.iter().find(|found| found.next > from).unwrap();
                let found = self.fetch(index, from, 1, &mut |_, _| {});
                assert_eq!((found[0].base, found[0].next), (wanted.base, wanted.next), "partition {index} from {from}");
                assert_eq!(found[0].records, wanted.records);
            }
        }
    }

    /// Checks that each producer's last batch is deduplicated and its next sequence accepted.
    pub(super) fn check_producers(&mut self) {
        for index in 0..PARTITIONS {
            for (batch, offset) in self.model.partitions[index].producers.clone().into_values() {
                self.produce(index, &batch);
                self.node.run_until_idle();
                assert_eq!(self.produced(), Some(offset), "a duplicate gets its first offset");
                let (id, sequence) = batch.producer.unwrap();
                let sequence = sequence + batch.records.len() as i32;
                let next = self.model.batch(&mut self.random, 10, Some((id, sequence)));
                self.produce(index, &next);
                self.node.run_until_idle();
                let state = &mut self.model.partitions[index];
                let base = state.end;
                state.next_sequences.insert(id, sequence + next.records.len() as i32);
                state.acknowledge(&next, base);
                assert_eq!(self.produced(), Some(base), "next sequence: {:?}", self.node.messages);
            }
        }
    }

    pub(super) fn stop(&mut self, probe: &mut Probe<'_>) -> FaultDisk {
        self.node.stop();
        while self.advance(probe) {}
        assert!(self.node.has_stopped(), "shutdown must complete: {:?}", self.node.messages);
        self.node.disk.kill(1)
    }

    pub(super) fn assert_no_warnings(&self) {
        let is_bad = |(level, _): &&(LogLevel, String)| matches!(level, LogLevel::Error | LogLevel::Warn);
        let warnings: Vec<_> = self.node.messages.iter().filter(is_bad).collect();
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    pub(super) fn restart(self, disk: FaultDisk) -> Self {
        self.assert_no_warnings();
        let mut random = self.random;
        Self::start(disk, self.model, random.next_u64())
    }
}

impl Partition {
    pub(super) fn acknowledge(&mut self, batch: &Batch, base: i64) {
        for (record, offset) in batch.records.iter().zip(base..) {
            self.records.insert(offset, record.clone());
        }
        self.end = base + batch.records.len() as i64;
        if let Some((id, _)) = batch.producer {
            self.producers.insert(id, (batch.clone(), base));
        }
    }
}

/// Recovers a crashed disk and verifies it. With `thoroughly`, also writes, compacts and restarts.
pub(super) fn check(disk: FaultDisk, model: Model, seed: u64, thoroughly: bool) {
    let mut broker = Broker::start(disk, model, seed);
    for state in &mut broker.model.partitions {
        // Drop producers with an unacknowledged batch, whose next sequence is unknown.
        for batch in &state.pending {
            if let Some((id, _)) = batch.producer {
                state.producers.remove(&id);
            }
        }
    }
    broker.check();
    for state in &mut broker.model.partitions {
        let known: Vec<i64> = state.producers.keys().copied().collect();
        state.next_sequences.retain(|id, _| known.contains(id));
    }
    if thoroughly {
        broker.check_producers();
        broker.clean(&mut |_, _| {});
        broker.check();
        broker.check_every_offset();
        let disk = broker.stop(&mut |_, _| {});
        corelog_tests::sim::indexes::check(&disk);
        broker.assert_no_warnings();
        broker = broker.restart(disk);
        broker.check();
    }
    broker.assert_no_warnings();
}

#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) cleanings: u64,
    pub(super) replaced: u64,
    pub(super) merged: bool,
}

impl Coverage {
    pub(super) fn update(&mut self, broker: &Broker) {
        for index in 0..PARTITIONS as i32 {
            let logs = broker.node.logs_of(TOPIC, index);
            let p = logs.partition(logs.find(TOPIC, index).unwrap());
            self.replaced = self.replaced.max(p.compaction().cleanings);
            self.merged |= p.segments().iter().any(|s| s.cleaned > 0 && s.next_offset - s.base_offset > 60);
        }
        self.cleanings += broker.node.shard().logs().cleaner_stats().cleanings;
    }
}

/// Runs a workload with a clean shutdown, a kill and two power losses.
pub(super) fn run_script(seed: u64, iterations: usize, coverage: &mut Coverage, probe: &mut Probe<'_>) -> Broker {
    let mut broker = Broker::start(FaultDisk::new(BLOCK, seed), Model::new(seed), seed);
    broker.create(COMPACT);
    for (phase, keys) in [(0, 12), (1, 40), (2, 12), (3, 200)] {
        broker.run(iterations, keys, probe);
        broker.clean(probe);
        coverage.update(&broker);
        let disk = match phase {
            0 => broker.stop(probe),
            1 => broker.node.disk.kill(seed),
            _ => broker.node.disk.restart(seed),
        };
        broker = broker.restart(disk);
        broker.check();
    }
    broker.run(iterations / 2, 12, probe);
    broker.clean(probe);
    coverage.update(&broker);
    broker
}
