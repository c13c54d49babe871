//! A [`Node`] with one tiered topic, whose records are numbers. Its driver runs the requests to the store.

use std::ops::Range;

use corelog_base::config::{BrokerConfig, MemoryBudget};
use corelog_base::store::{StoreRequest, StoreResult};
use corelog_base::types::{ConnectionId, Now};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_shard::shard::Event;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_tiering::backup::SOURCE_KEY;
use corelog_wire::api::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};

use super::disk::FaultDisk;
use super::node::{Node, decode};

const TOPIC: &str = "events";
/// The version of Produce and Fetch.
const VERSION: i16 = 12;

/// Runs one request to the store.
pub type Store<'a> = &'a mut dyn FnMut(StoreRequest) -> StoreResult;

/// A broker with one shard. Its topic uploads all records every 100 ms, and then deletes them locally.
pub struct TieredNode {
    /// The broker.
    pub node: Node,
    topic_id: TopicId,
    connection: ConnectionId,
}

impl TieredNode {
    /// Starts a broker whose topic has, or will get, the id `topic_id`.
    pub fn start(disk: FaultDisk, now: Now, topic_id: TopicId) -> Self {
        let mut config = BrokerConfig::default();
        for (key, value) in [
            ("node.id", "1"),
            ("message.max.bytes", "8192"),
            ("corelog.journal.file.bytes", "65536"),
            ("corelog.metadata.journal.file.bytes", "262144"),
            ("remote.log.storage.system.enable", "true"),
            ("remote.log.manager.task.interval.ms", "100"),
            ("corelog.remote.storage.url", "s3://simulated"),
            ("corelog.remote.restore.enable", "true"),
            ("corelog.remote.orphan.grace.ms", "1000"),
        ] {
            config.set(key, value).unwrap_or_else(|error| panic!("{error}"));
        }
        config.memory = MemoryBudget { remote: 1 << 20, ..MemoryBudget::from_total(4 << 20) };

        let (mut node, _) = Node::start(disk, &config, now, false).unwrap_or_else(|(_, error)| panic!("{error:?}"));
        node.run_until_idle();
        Self { connection: node.connect(), node, topic_id }
    }

    fn apply(&mut self, records: &[MetadataRecord]) {
        self.node.propose(records);
        self.node.run_until_idle();
    }

    fn config(&self, key: &str, value: Option<String>) -> MetadataRecord {
        MetadataRecord::TopicConfig { topic_id: self.topic_id, key: key.into(), value }
    }

    /// Creates the topic. With a `source`, the partitions follow the plans of that topic.
    pub fn create_topic(&mut self, partitions: i32, source: Option<TopicId>) {
        self.apply(&[
            MetadataRecord::Topic {
                name: TOPIC.into(),
                topic_id: self.topic_id,
                partitions: assignments(0..partitions),
            },
            self.config("remote.storage.enable", Some("true".into())),
            self.config("local.retention.bytes", Some("0".into())),
            self.config("corelog.remote.upload.interval.ms", Some("100".into())),
            self.config(SOURCE_KEY, source.map(|id| id.to_string())),
        ]);
    }

    /// Begins or ends a restore of the existing topic.
    pub fn set_source(&mut self, source: Option<TopicId>) {
        self.apply(&[self.config(SOURCE_KEY, source.map(|id| id.to_string()))]);
    }

    /// Adds partitions until there are `count`.
    pub fn grow(&mut self, count: i32) {
        let partitions = assignments(self.partition_count()..count);
        if !partitions.is_empty() {
            self.apply(&[MetadataRecord::AddPartitions { topic_id: self.topic_id, partitions }]);
        }
    }

    /// Deletes the topic.
    pub fn delete_topic(&mut self) {
        self.apply(&[MetadataRecord::RemoveTopic { topic_id: self.topic_id }]);
    }

    /// Returns 0 if the topic does not exist.
    pub fn partition_count(&self) -> i32 {
        self.node.shard().metadata().image().topic_by_id(self.topic_id).map_or(0, |it| it.partitions().len() as i32)
    }

    /// Returns the log of an existing partition.
    pub fn log(&self, index: i32) -> &PartitionLog {
        let logs = self.node.shard().logs();
        logs.partition(logs.find(self.topic_id, index).expect("the partition exists"))
    }

    /// Completes the request to the store at `position` in [`Node::store_requests`].
    pub fn complete(&mut self, position: usize, store: Store<'_>) {
        let (id, request) = self.node.store_requests.remove(position);
        self.node.event(Event::Stored { id, result: Box::new(store(request)) });
        self.node.run_until_idle();
    }

    /// Lets `us` microseconds pass, and completes all requests to the store.
    pub fn run_for(&mut self, us: u64, store: Store<'_>) {
        self.node.advance_time_us(us);
        self.node.run_until_idle();
        while !self.node.store_requests.is_empty() {
            self.complete(0, store);
        }
    }

    fn reply(&mut self, store: Store<'_>) -> Vec<u8> {
        self.node.run_until_idle();
        for _ in 0..10_000 {
            if let Some(reply) = self.node.reply(self.connection) {
                return reply;
            }
            self.run_for(1_000, store);
        }
        panic!("no response within 10 s");
    }

    /// Appends a record, and returns its offset.
    pub fn produce(&mut self, index: i32, number: u64, store: Store<'_>) -> Result<i64, ErrorCode> {
        let mut builder = BatchBuilder::new();
        let timestamp = self.node.now.wall_ms;
        builder.append(&NewRecord { timestamp, value: Some(&number.to_be_bytes()), ..Default::default() });
        let batch = builder.build();

        let partitions = [PartitionProduceData { index, records: Some(&batch) }];
        let topics = [TopicProduceData { name: TOPIC, partition_data: (&partitions).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);

        let reply = self.reply(store);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, VERSION, &reply);
        let result = response.responses.iter().flat_map(|topic| topic.partition_responses).next().expect("one result");
        if result.error_code.is_none() { Ok(result.base_offset) } else { Err(result.error_code) }
    }

    /// Returns the record at `offset`.
    pub fn fetch(&mut self, partition: i32, fetch_offset: i64, store: Store<'_>) -> Result<Option<u64>, ErrorCode> {
        let partitions = [FetchPartition { partition, fetch_offset, partition_max_bytes: 1, ..Default::default() }];
        let topics = [FetchTopic { topic: TOPIC, partitions: (&partitions).into(), ..Default::default() }];
        let request = FetchRequest { session_epoch: -1, topics: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);

        let reply = self.reply(store);
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, VERSION, &reply);
        let data = response.responses.iter().flat_map(|topic| topic.partitions).next().expect("one result");
        if !data.error_code.is_none() {
            return Err(data.error_code);
        }
        Ok(data.records.and_then(|records| records.as_slice()).and_then(number_in))
    }

    /// Asks for the deletion of the records below `offset`, which may be refused.
    pub fn delete_records(&mut self, partition_index: i32, offset: i64, store: Store<'_>) {
        let partitions = [DeleteRecordsPartition { partition_index, offset }];
        let topics = [DeleteRecordsTopic { name: TOPIC, partitions: (&partitions).into() }];
        self.node.send(self.connection, 2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 100 });
        self.reply(store);
    }
}

fn assignments(indexes: Range<i32>) -> Vec<PartitionAssignment> {
    indexes.map(|index| PartitionAssignment::new(PartitionIndex(index), &[BrokerId(1)])).collect()
}

/// Returns the first record in some batches.
pub(super) fn number_in(bytes: &[u8]) -> Option<u64> {
    let batch = batches(bytes).next()?.ok()?;
    let value = batch.records(batch.payload()).next()?.ok()?.value?;
    Some(u64::from_be_bytes(value.try_into().ok()?))
}
