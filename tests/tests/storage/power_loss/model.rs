//! Model of the client-visible state, against which a recovered node is verified.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use corelog_base::config::{BrokerConfig, MemoryBudget, WriteBackPolicy};
use corelog_base::io::LogLevel;
use corelog_base::types::{ConnectionId, Durability, Instant, Now};
use corelog_shard::recovery::RecoveryEvent;
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::{Node, decode};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch, batches};

pub(crate) const BLOCK: usize = 4096;
const PRODUCE: i16 = 13;
const FETCH: i16 = 13;

/// How the previous process terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shutdown {
    Clean,
    Killed,
    PowerCut,
}

impl Shutdown {
    fn preserves(self, level: Durability) -> bool {
        match self {
            Self::Clean => true,
            Self::Killed => level != Durability::Memory,
            Self::PowerCut => level == Durability::Fsync,
        }
    }
}

/// A config with tiny files, so that short runs wrap the journals.
pub(crate) fn config(journal_file: u64, memory: u64) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("corelog.segment.bytes.min", "4096".to_owned()),
        ("message.max.bytes", (journal_file / 4).to_string()),
        ("corelog.journal.file.bytes", journal_file.to_string()),
        ("corelog.journal.files.max", "4".to_owned()),
        ("corelog.metadata.journal.file.bytes", "16384".to_owned()),
        ("log.retention.check.interval.ms", "1000".to_owned()),
        ("log.index.interval.bytes", "4096".to_owned()),
    ] {
        config.set(key, &value).unwrap();
    }
    config.validate().unwrap();
    config.memory = MemoryBudget::from_total(memory);
    config
}

/// Makes write-back defer whenever it can. Depending on the seed, the backlog is unlimited or also copied all the time.
pub(crate) fn with_backlog(mut config: BrokerConfig, seed: u64) -> BrokerConfig {
    config.write_back = WriteBackPolicy::Required;
    if is_backlog_limited(seed) {
        config.journal.backlog_bytes_max = config.journal.file_bytes * 3 / 2;
    }
    config
}

/// True for seeds 0 and 3, and false for 1 and 2: independent of the settings that the lowest bit selects.
pub(crate) fn is_backlog_limited(seed: u64) -> bool {
    seed.count_ones().is_multiple_of(2)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Creating,
    Live,
    Deleting,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) state: State,
    pub(crate) level: Durability,
    pub(crate) retention_bytes: Option<u64>,
    pub(crate) partitions: Vec<Partition>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Partition {
    /// CRCs of acknowledged or fetched batches, by base offset.
    observed: BTreeMap<i64, u32>,
    /// Highest value returned to any client; likewise `log_start`.
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
    /// All produced batches, by CRC.
    sent: BTreeMap<u32, Arc<Vec<u8>>>,
    pub(crate) producers: BTreeMap<i64, Producer>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Producer {
    pub(crate) next: i32,
    pub(crate) in_flight: usize,
    /// Sequence, offset, bytes; the oldest first.
    pub(crate) acknowledged: VecDeque<(i32, i64, Arc<Vec<u8>>)>,
}

/// An in-flight request.
#[derive(Clone, Debug)]
pub(crate) enum Pending {
    Produce { topic: TopicId, partition: usize, batch: Arc<Vec<u8>>, producer: Option<(i64, i32)> },
    Fetch { topic: TopicId, partition: usize, from: i64 },
}

#[derive(Clone, Debug)]
pub(crate) struct NodeModel {
    pub(crate) config: BrokerConfig,
    /// Shard count for the next restart.
    pub(crate) shards: u32,
    pub(crate) now: Now,
    pub(crate) topics: BTreeMap<TopicId, Topic>,
    pub(crate) deleted: BTreeSet<(TopicId, String)>,
    pub(crate) acknowledged: u64,
    pub(crate) duplicates: u64,
    pub(crate) fetched: u64,
    /// The events of all recoveries so far.
    pub(crate) recovery_events: BTreeSet<RecoveryEvent>,
    next_value: u64,
}

fn checksum(batch: &[u8]) -> u32 {
    u32::from_be_bytes(batch[17..21].try_into().unwrap())
}

impl NodeModel {
    pub(crate) fn new(config: BrokerConfig) -> Self {
        Self {
            config,
            shards: 1,
            now: Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 },
            topics: BTreeMap::new(),
            deleted: BTreeSet::new(),
            acknowledged: 0,
            duplicates: 0,
            fetched: 0,
            recovery_events: BTreeSet::new(),
            next_value: 0,
        }
    }

    /// Builds a unique batch of about `size` bytes.
    pub(crate) fn batch(&mut self, size: usize, producer: Option<(i64, i32)>) -> Arc<Vec<u8>> {
        self.next_value += 1;
        let mut builder = BatchBuilder::new();
        if let Some((id, sequence)) = producer {
            builder = builder.producer(id, 0, sequence);
        }
        let records = 1 + self.next_value as usize % 3;
        for index in 0..records {
            let mut value = format!("{}/{index}:", self.next_value).into_bytes();
            let fill = value.len().max(size / records);
            let mut noise = fastrand::Rng::with_seed(self.next_value);
            while value.len() < fill {
                value.extend_from_slice(&noise.u64(..).to_le_bytes());
            }
            builder.append(&NewRecord { timestamp: self.now.wall_ms, key: None, value: Some(&value), headers: &[] });
        }
        Arc::new(builder.build())
    }

    /// Sends a batch. Pass the result and the response to [`Self::handle_response`].
    pub(crate) fn produce(
        &mut self,
        node: &mut Node,
        connection: ConnectionId,
        (topic, partition): (TopicId, usize),
        batch: Arc<Vec<u8>>,
        producer: Option<(i64, i32)>,
    ) -> Pending {
        let model = self.topics.get_mut(&topic).unwrap();
        model.partitions[partition].sent.insert(checksum(&batch), batch.clone());
        let partitions = [PartitionProduceData { index: partition as i32, records: Some(&batch) }];
        let topics = [TopicProduceData { topic_id: topic, partition_data: (&partitions).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 600_000, topic_data: (&topics).into(), ..Default::default() };
        node.send(connection, PRODUCE, &request);
        Pending::Produce { topic, partition, batch, producer }
    }

    pub(crate) fn fetch(
        &mut self,
        node: &mut Node,
        connection: ConnectionId,
        (topic, partition): (TopicId, usize),
        from: i64,
        max_bytes: i32,
    ) -> Pending {
        let index = partition as i32;
        let partitions = [FetchPartition {
            partition: index,
            fetch_offset: from,
            partition_max_bytes: max_bytes,
            ..Default::default()
        }];
        let topics = [FetchTopic { topic_id: topic, partitions: (&partitions).into(), ..Default::default() }];
        let request = FetchRequest {
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes,
            session_epoch: -1,
            topics: (&topics).into(),
            ..Default::default()
        };
        node.send(connection, FETCH, &request);
        Pending::Fetch { topic, partition, from }
    }

    /// Checks a response and updates the model. For a fetch, returns (base offset, next offset, bytes) per batch.
    pub(crate) fn handle_response(&mut self, pending: Pending, reply: &[u8]) -> Vec<(i64, i64, Vec<u8>)> {
        match pending {
            Pending::Produce { topic, partition, batch, producer } => {
                let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, reply);
                let result = response.responses.first().unwrap().partition_responses.first().unwrap();
                let Some(model) = self.topics.get_mut(&topic).filter(|topic| topic.state != State::Deleting) else {
                    return vec![];
                };
                assert_eq!(result.error_code, ErrorCode::NONE, "{} {:?}", model.name, result.error_message);
                let model = &mut model.partitions[partition];
                let base = result.base_offset;
                model.log_start = model.log_start.max(result.log_start_offset);
                self.acknowledged += 1;
                if let Some((id, sequence)) = producer {
                    let producer = model.producers.get_mut(&id).unwrap();
                    producer.in_flight -= 1;
                    if let Some((_, offset, _)) = producer.acknowledged.iter().find(|(known, ..)| *known == sequence) {
                        assert_eq!(*offset, base, "a duplicate gets its first offset");
                        self.duplicates += 1;
                        return vec![];
                    }
                    producer.acknowledged.push_back((sequence, base, batch.clone()));
                    if producer.acknowledged.len() > 4 {
                        producer.acknowledged.pop_front();
                    }
                }
                let before = model.observed.insert(base, checksum(&batch));
                assert!(before.is_none_or(|crc| crc == checksum(&batch)), "offset {base} was assigned twice");
                vec![]
            }
            Pending::Fetch { topic, partition, from } => {
                let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH, reply);
                let result = response.responses.first().unwrap().partitions.first().unwrap();
                let Some(model) = self.topics.get_mut(&topic).filter(|topic| topic.state != State::Deleting) else {
                    return vec![];
                };
                let name = format!("{}-{partition}", model.name);
                let model = &mut model.partitions[partition];
                if result.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                    assert!(from <= model.high_watermark, "{name}: {from} was visible");
                    return vec![];
                }
                assert_eq!(result.error_code, ErrorCode::NONE, "{name} from {from}");
                // Responses on different connections may be reordered.
                model.high_watermark = model.high_watermark.max(result.high_watermark);
                model.log_start = model.log_start.max(result.log_start_offset);
                let bytes: Vec<u8> =
                    result.records.map_or(vec![], |records| records.pieces().flatten().copied().collect());
                self.fetched += bytes.len() as u64;
                let mut found = vec![];
                let mut next = None;
                for batch in batches(&bytes) {
                    let batch = batch.unwrap_or_else(|error| panic!("{name} from {from}: {error}"));
                    let base = batch.base_offset();
                    let end = batch.next_offset();
                    assert!(next.is_none_or(|next| next == base), "{name}: {base} does not follow {next:?}");
                    assert!(next.is_some() || (base <= from && end > from), "{name} from {from}: it begins at {base}");
                    assert!(end <= result.high_watermark, "{name}: {end} is not visible yet");
                    model.check(&name, &batch);
                    model.observed.insert(base, batch.crc());
                    next = Some(end);
                    found.push((base, end, batch.as_bytes().to_vec()));
                }
                found
            }
        }
    }

    /// Completes pending topic creations and deletions that every shard has applied.
    pub(crate) fn sync_topics(&mut self, node: &Node) {
        let image = node.shard().metadata().image();
        let mut deleted_ids = vec![];
        for (id, topic) in &mut self.topics {
            let shards_with_topic = node.shards().filter(|shard| shard.metadata().image().topic_by_id(*id).is_some());
            let shards_with_topic = shards_with_topic.count();
            match topic.state {
                State::Creating if shards_with_topic == node.shards().count() => topic.state = State::Live,
                State::Deleting if shards_with_topic == 0 => deleted_ids.push(*id),
                State::Live => assert!(shards_with_topic == node.shards().count(), "topic {} is gone", topic.name),
                _ => {}
            }
        }
        for id in deleted_ids {
            let topic = self.topics.remove(&id).unwrap();
            self.deleted.insert((id, topic.name));
        }
        for (id, name) in &self.deleted {
            assert!(image.topic_by_id(*id).is_none(), "deleted topic {name} reappeared");
        }
    }

    /// Recovers a node from `disk`, verifies it, and adopts the recovered state as the new baseline.
    pub(crate) fn restart(&mut self, disk: FaultDisk, end: Shutdown) -> Node {
        self.now.monotonic.0 += 1_000;
        let (node, report) = Node::start_with(disk, &self.config, self.now, false, self.shards)
            .unwrap_or_else(|(_, error)| panic!("startup failed: {}", error.message));
        assert!(report.was_clean || end != Shutdown::Clean, "clean shutdown was not detected");
        self.recovery_events.extend(report.events);
        self.verify(node, end)
    }

    /// Verifies a freshly recovered node against the model.
    pub(crate) fn verify(&mut self, mut node: Node, end: Shutdown) -> Node {
        let image = node.shard().metadata().image();
        let recovered_topics: Vec<TopicId> = image.topics().map(|topic| topic.id()).collect();
        // Forget unacknowledged creations that did not survive.
        self.topics.retain(|id, topic| topic.state != State::Creating || recovered_topics.contains(id));
        for topic in self.topics.values_mut().filter(|topic| topic.state == State::Creating) {
            topic.state = State::Live;
        }
        self.sync_topics(&node);
        for (id, topic) in &mut self.topics {
            topic.state = State::Live;
            for (index, partition) in topic.partitions.iter_mut().enumerate() {
                for producer in partition.producers.values_mut() {
                    producer.in_flight = 0;
                }
                let logs = node.logs_of(*id, index as i32);
                let found = logs.find(*id, index as i32).expect("a topic has its partitions");
                let log_start = logs.log_start_offset(found).0;
                let high_watermark = logs.durable_end_offset(found).0;
                let log_end = logs.log_end_offset(found).0;
                let context = format!("{}-{index} after {end:?}", topic.name);
                assert!(
                    log_start <= high_watermark && high_watermark <= log_end,
                    "{context}: {log_start} {high_watermark} {log_end}"
                );
                assert!(log_start == 0 || topic.retention_bytes.is_some(), "{context}: it begins at {log_start}");
                if end.preserves(topic.level) {
                    assert!(
                        log_start >= partition.log_start,
                        "{context}: log start {log_start}, was {}",
                        partition.log_start
                    );
                    assert!(
                        high_watermark >= partition.high_watermark,
                        "{context}: {high_watermark} was {}",
                        partition.high_watermark
                    );
                } else {
                    partition.producers.clear();
                }
                partition.log_start = log_start;
                partition.high_watermark = high_watermark;
            }
        }
        let connection = node.connect();
        let ids: Vec<TopicId> = self.topics.keys().copied().collect();
        for id in ids {
            for partition in 0..self.topics[&id].partitions.len() {
                let all = self.read_all(&mut node, connection, (id, partition));
                self.topics.get_mut(&id).unwrap().verify(partition, &all, end);
            }
        }
        node
    }

    /// Verifies the readable data of a corrupt disk. Returns the node's log messages if any fetch failed.
    pub(crate) fn read_until_error(mut self, mut node: Node) -> Option<Vec<(LogLevel, String)>> {
        self.sync_topics(&node);
        let connection = node.connect();
        let targets: Vec<(TopicId, usize)> = self
            .topics
            .iter()
            .flat_map(|(id, topic)| (0..topic.partitions.len()).map(move |index| (*id, index)))
            .collect();
        let mut rejected = false;
        for target in targets {
            let logs = node.logs_of(target.0, target.1 as i32);
            let found = logs.find(target.0, target.1 as i32).unwrap();
            let mut at = logs.log_start_offset(found).0;
            let end = logs.durable_end_offset(found).0;
            while at < end {
                let pending = self.fetch(&mut node, connection, target, at, 30_000);
                let reply = wait_for(&mut node, connection);
                let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH, &reply);
                let error = response.responses.first().unwrap().partitions.first().unwrap().error_code;
                if error != ErrorCode::NONE {
                    rejected |= error != ErrorCode::OFFSET_OUT_OF_RANGE;
                    break;
                }
                let Some((_, next, _)) = self.handle_response(pending, &reply).pop() else {
                    panic!("empty fetch without an error")
                };
                at = next;
            }
        }
        rejected.then_some(node.messages)
    }

    /// Reads a partition from the log start to the high watermark.
    fn read_all(
        &mut self,
        node: &mut Node,
        connection: ConnectionId,
        target: (TopicId, usize),
    ) -> Vec<(i64, i64, Vec<u8>)> {
        let before = self.topics[&target.0].partitions[target.1].observed.clone();
        let mut all: Vec<(i64, i64, Vec<u8>)> = vec![];
        let mut at = self.topics[&target.0].partitions[target.1].log_start;
        while at < self.topics[&target.0].partitions[target.1].high_watermark {
            let pending = self.fetch(node, connection, target, at, 30_000);
            let reply = wait_for(node, connection);
            let found = self.handle_response(pending, &reply);
            match found.last() {
                Some((_, end, _)) => at = *end,
                // Retention advanced the log start during the read.
                None => {
                    let logs = node.logs_of(target.0, target.1 as i32);
                    let log_start = logs.log_start_offset(logs.find(target.0, target.1 as i32).unwrap()).0;
                    assert!(log_start > at, "nothing was read at {at}");
                    self.topics.get_mut(&target.0).unwrap().partitions[target.1].log_start = log_start;
                    all.clear();
                    at = log_start;
                    continue;
                }
            }
            all.extend(found);
        }
        // Undo the model updates of these fetches: verification needs the pre-crash state.
        self.topics.get_mut(&target.0).unwrap().partitions[target.1].observed = before;
        all
    }

    /// Checks that every partition deduplicates retries, and accepts and serves a new batch.
    pub(crate) fn check_writable(&mut self, node: &mut Node) {
        let connection = node.connect();
        let targets: Vec<(TopicId, usize)> = self
            .topics
            .iter()
            .flat_map(|(id, topic)| (0..topic.partitions.len()).map(move |index| (*id, index)))
            .collect();
        for target in targets {
            let partition = &self.topics[&target.0].partitions[target.1];
            let last = |(id, producer): (&i64, &Producer)| {
                producer.acknowledged.back().map(|(sequence, _, batch)| (*id, *sequence, batch.clone()))
            };
            let retries: Vec<_> = partition.producers.iter().filter_map(last).collect();
            let log_end = |node: &Node| {
                let logs = node.logs_of(target.0, target.1 as i32);
                logs.log_end_offset(logs.find(target.0, target.1 as i32).unwrap()).0
            };
            let before = log_end(node);
            for (id, sequence, batch) in retries {
                let producers = &mut self.topics.get_mut(&target.0).unwrap().partitions[target.1].producers;
                producers.get_mut(&id).unwrap().in_flight += 1;
                let pending = self.produce(node, connection, target, batch, Some((id, sequence)));
                let reply = wait_for(node, connection);
                self.handle_response(pending, &reply);
            }
            assert_eq!(log_end(node), before, "duplicates are not appended");
            let batch = self.batch(700, None);
            let pending = self.produce(node, connection, target, batch, None);
            let reply = wait_for(node, connection);
            self.handle_response(pending, &reply);
            let observed = &self.topics[&target.0].partitions[target.1].observed;
            assert_eq!(observed.last_key_value().map(|(base, _)| *base), Some(before), "the next offset");
            let pending = self.fetch(node, connection, target, before, 30_000);
            let reply = wait_for(node, connection);
            assert_eq!(self.handle_response(pending, &reply).len(), 1, "the acknowledged batch must be fetchable");
        }
    }

    /// Asserts that an idle node has no files of deleted topics.
    pub(crate) fn check_dirs(&self, node: &Node) {
        let paths = node.disk.paths();
        assert!(!paths.iter().any(|path| path.contains("-delete")), "a deleted directory remains: {paths:?}");
        for (id, name) in &self.deleted {
            let successor = self.topics.iter().find(|(_, topic)| topic.name == *name);
            for path in paths.iter().filter(|path| path.starts_with(&format!("topics/{name}-"))) {
                assert!(successor.is_some(), "{path} of a deleted topic remains");
                if path.ends_with("partition.metadata") {
                    let text = String::from_utf8(node.disk.bytes(path).unwrap()).unwrap();
                    assert!(!text.contains(&id.to_string()), "{path} belongs to the deleted topic");
                }
            }
        }
    }

    /// Shuts down cleanly, verifies the indexes and producer snapshots, and returns the disk.
    pub(crate) fn stop(&mut self, mut node: Node) -> FaultDisk {
        node.stop();
        node.run_until_idle();
        assert!(node.has_stopped(), "shutdown must complete: {:?} {:?}", node.fatal, node.messages);
        assert_eq!(node.disk.in_flight(), 0, "I/O in flight after shutdown");
        let files = node.backlogs().complete_files(&node.disk);
        corelog_tests::sim::snapshots::check(&files, &node.backlogs());
        corelog_tests::sim::indexes::check(&files);
        node.disk.kill(1)
    }
}

impl Topic {
    fn verify(&mut self, index: usize, all: &[(i64, i64, Vec<u8>)], end: Shutdown) {
        let context = format!("{}-{index} after {end:?}", self.name);
        let partition = &mut self.partitions[index];
        let found: BTreeMap<i64, u32> = all.iter().map(|(base, _, batch)| (*base, checksum(batch))).collect();
        let distinct: BTreeSet<u32> = found.values().copied().collect();
        assert_eq!(distinct.len(), found.len(), "{context}: duplicate batch");
        let mut next = all.first().map(|(base, ..)| *base);
        let mut epoch = 0;
        for (base, end, bytes) in all {
            assert_eq!(next, Some(*base), "{context}: a gap");
            next = Some(*end);
            let (batch, _) = RecordBatch::split_from(bytes).unwrap();
            assert!(batch.partition_leader_epoch() >= epoch, "{context}: leader epoch regressed");
            epoch = batch.partition_leader_epoch();
        }
        assert!(
            all.is_empty() || next == Some(partition.high_watermark),
            "{context}: {next:?} is not {}",
            partition.high_watermark
        );
        if end.preserves(self.level) {
            let first = found.first_key_value().map_or(partition.high_watermark, |(base, _)| *base);
            assert!(first <= partition.log_start, "{context}: begins at {first}");
            for (base, crc) in partition.observed.range(first..) {
                assert_eq!(found.get(base), Some(crc), "{context}: acknowledged offset {base}");
            }
            if let Some(retention_bytes) = self.retention_bytes
                && partition.log_start > 0
            {
                let bytes: usize = all.iter().map(|(.., batch)| batch.len()).sum();
                assert!(
                    bytes as u64 >= retention_bytes,
                    "{context}: retention left {bytes} bytes of {retention_bytes}"
                );
            }
        }
        partition.observed = found;
    }
}

impl Partition {
    fn check(&self, name: &str, batch: &RecordBatch<'_>) {
        let base = batch.base_offset();
        assert!(batch.has_valid_crc(), "{name} at {base}: CRC mismatch");
        let sent = self.sent.get(&batch.crc()).unwrap_or_else(|| panic!("{name} at {base}: batch was never produced"));
        assert_eq!(sent[16..], batch.as_bytes()[16..], "{name} at {base}");
        let known = self.observed.get(&base);
        assert!(known.is_none_or(|crc| *crc == batch.crc()), "{name} at {base}: batch changed");
    }
}

pub(crate) fn produce_error(reply: &[u8]) -> ErrorCode {
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, reply);
    response.responses.first().unwrap().partition_responses.first().unwrap().error_code
}

fn wait_for(node: &mut Node, connection: ConnectionId) -> Vec<u8> {
    let mut waited = 0;
    loop {
        if let Some(reply) = node.reply(connection) {
            return reply;
        }
        assert!(node.advance(), "node is idle without a response: {:?} {:?}", node.fatal, node.messages);
        waited += 1;
        assert!(waited < 100_000, "timed out waiting for a response");
    }
}
