//! Allocation budgets of the Produce and Fetch paths.
//!
//! Before any buffer is recycled, allocated bytes bound the number of record copies. In steady state, allocation counts
//! measure the per-request overhead.

use std::cell::Cell;

use corelog_base::config::{BrokerConfig, MemoryBudget};
use corelog_base::types::{ConnectionId, Instant, Now};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::{Node, decode};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

const TOPIC: TopicId = TopicId([5; 16]);
const VERSION: i16 = 13;
/// Records in a 64 KiB batch, which the journal references without copying.
const LARGE: usize = 300;
/// Records in a batch small enough for the journal to copy.
const SMALL: usize = 10;

/// Allocations made inside the shard.
#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    allocations: u64,
    bytes: u64,
}

thread_local! {
    static COST: Cell<Cost> = const { Cell::new(Cost { allocations: 0, bytes: 0 }) };
}

fn count(call: &mut dyn FnMut()) {
    let info = allocation_counter::measure(call);
    let before = COST.get();
    COST.set(Cost { allocations: before.allocations + info.count_total, bytes: before.bytes + info.bytes_total });
}

struct Bench {
    node: Node,
    connection: ConnectionId,
    batch: Vec<u8>,
}

impl Bench {
    /// Starts a node and builds a batch of `records` 200-byte records.
    fn new(records: usize) -> Self {
        let mut config = BrokerConfig::default();
        for (key, value) in
            [("corelog.journal.file.bytes", "8388608"), ("corelog.metadata.journal.file.bytes", "65536")]
        {
            config.set(key, value).unwrap();
        }
        config.validate().unwrap();
        config.memory = MemoryBudget::from_total(64 << 20);
        let now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
        let (mut node, _) =
            Node::start(FaultDisk::new(4096, 1), &config, now, false).map_err(|(_, error)| error).unwrap();
        let broker = BrokerId(config.node_id);
        let partition = PartitionAssignment::new(PartitionIndex(0), &[broker]);
        node.propose(&[MetadataRecord::Topic { name: "hot".to_owned(), topic_id: TOPIC, partitions: vec![partition] }]);
        node.run_until_idle();
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            builder.append(&NewRecord { timestamp: now.wall_ms, key: None, value: Some(&[7; 200]), headers: &[] });
        }
        let connection = node.connect();
        node.call_wrapper = count;
        Self { node, connection, batch: builder.build() }
    }

    /// Produces the batch and returns the cost up to the response.
    fn produce(&mut self) -> Cost {
        COST.take();
        let partitions = [PartitionProduceData { index: 0, records: Some(&self.batch) }];
        let topics = [TopicProduceData { topic_id: TOPIC, partition_data: (&partitions).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);
        let reply = loop {
            if let Some(reply) = self.node.reply(self.connection) {
                break reply;
            }
            assert!(self.node.advance(), "node is idle without a response");
        };
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, VERSION, &reply);
        let topic = response.responses.first().unwrap();
        assert_eq!(topic.partition_responses.first().unwrap().error_code, ErrorCode::NONE);
        COST.get()
    }

    /// Returns the number of record bytes fetched and the cost.
    fn fetch(&mut self, offset: i64, max_bytes: i32) -> (usize, Cost) {
        COST.take();
        let partitions = [FetchPartition {
            partition: 0,
            fetch_offset: offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        }];
        let topics = [FetchTopic { topic_id: TOPIC, partitions: (&partitions).into(), ..Default::default() }];
        let request = FetchRequest { max_bytes, session_epoch: -1, topics: (&topics).into(), ..Default::default() };
        self.node.send(self.connection, VERSION, &request);
        let reply = self.node.reply(self.connection).expect("the tail is read from memory at once");
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, VERSION, &reply);
        let topic = response.responses.first().unwrap();
        let partition = topic.partitions.first().unwrap();
        assert_eq!(partition.error_code, ErrorCode::NONE);
        (partition.records.map_or(0, |records| records.len()), COST.get())
    }
}

#[test]
fn produce_copies_once_and_fetch_never() {
    let mut bench = Bench::new(LARGE);
    // No buffer can be recycled yet, so every copy allocates.
    let bytes: u64 = (0..300).map(|_| bench.produce().bytes).sum();
    let sent = 300 * bench.batch.len() as u64;
    println!("{bytes} bytes were allocated for {sent} bytes of batches");
    assert!(bytes < sent * 3 / 2, "{bytes} bytes were allocated for {sent} bytes of batches: more than one copy");

    let (read, cost) = bench.fetch(0, 1 << 20);
    println!("a fetch of {read} bytes: {cost:?}");
    assert!(read > 900_000, "{read}");
    assert!(cost.bytes < 16_384, "{cost:?} for a fetch of {read} bytes: records are copied");
}

#[test]
fn steady_state_produce_allocations() {
    for (records, allocations_max) in [(SMALL, 0), (LARGE, 1)] {
        let mut bench = Bench::new(records);
        // Warm up: wrap the journal and the tail cache several times.
        for _ in 0..1_500 {
            bench.produce();
        }
        let mut costs: Vec<Cost> = (0..101).map(|_| bench.produce()).collect();
        costs.sort_by_key(|cost| (cost.allocations, cost.bytes));
        let median = costs[50];
        println!("a produce request of {records} records in steady state: {median:?}");
        assert!(median.allocations <= allocations_max && median.bytes <= 64, "{median:?}");
    }
}

#[test]
fn steady_state_fetch_allocations() {
    let mut bench = Bench::new(LARGE);
    for _ in 0..30 {
        bench.produce();
    }
    for (max_bytes, allocations_max) in [(1, 0), (1 << 20, 3)] {
        let mut costs: Vec<(usize, Cost)> = (0..101).map(|_| bench.fetch(0, max_bytes)).collect();
        costs.sort_by_key(|(_, cost)| cost.allocations);
        let (read, median) = costs[50];
        println!("a fetch of {read} bytes in steady state: {median:?}");
        assert!(median.allocations <= allocations_max && median.bytes <= 2_048, "{median:?}");
    }
}
