//! Tiered storage with a manual clock and a store in memory.

mod quotas;
mod reads;
mod timestamps;

use alloc::boxed::Box;
use alloc::vec::Vec;

use corelog_base::store::{StoreRequest, StoreResponse, StoreResult};
use corelog_base::types::ConnectionId;
use corelog_test_disk::objects::Objects;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::batches;

use crate::server::testing::{TestBroker, batch_at, decode};
use crate::shard::Event;

/// The latency of the store.
const STEP_MS: u64 = 20;
/// The read cache of a shard, which holds 16 chunks.
const CACHE_BYTES: u64 = 4 << 20;
/// The limit of a fetch for each partition. As with the defaults, it is a quarter of a chunk.
const FETCH_BYTES: usize = 64 << 10;

#[derive(Default)]
struct Store {
    objects: Objects,
    /// The bytes of the chunks that were written.
    uploaded: usize,
    downloaded: usize,
    range_requests: usize,
    lacks_ranges: bool,
    /// The position of a byte that is wrong in each range.
    corrupt_at: Option<usize>,
}

impl Store {
    fn execute(&mut self, request: StoreRequest) -> StoreResult {
        if let StoreRequest::InStore { request, .. } = &request
            && let StoreRequest::Put { key, data } = &**request
            && key.ends_with(".log")
        {
            self.uploaded += data.len();
        }
        let is_range = matches!(request, StoreRequest::GetRange { .. });
        self.range_requests += usize::from(is_range);
        if is_range && self.lacks_ranges {
            return Err("no ranges".into());
        }

        let mut response = self.objects.execute(request)?;
        if let StoreResponse::Data(data) = &mut response {
            self.downloaded += data.len();
            if is_range && let Some(at) = self.corrupt_at.filter(|at| *at < data.len()) {
                let mut changed = data.to_vec();
                changed[at] ^= 1;
                *data = changed.into();
            }
        }
        Ok(response)
    }
}

/// A broker with the tiered topic "t", whose partitions all have the same batches of one record.
struct Fixture {
    host: TestBroker,
    store: Store,
    partitions: i32,
    batches: Vec<Vec<u8>>,
}

/// The partitions that a consumer has yet to finish, each with its next offset.
type Positions = Vec<(i32, i64)>;

impl Fixture {
    fn new(shards: u32, partitions: i32, configs: &[(&str, &str)]) -> Self {
        let mut host = TestBroker::with_shards(shards, |config| {
            config.set("corelog.remote.storage.url", "s3://test").unwrap();
            config.set("remote.log.storage.system.enable", "true").unwrap();
            config.set("remote.log.manager.task.interval.ms", "1000").unwrap();
            config.set("corelog.remote.chunk.bytes", "262144").unwrap();
        });
        host.create_topic("t", partitions, &[&[("remote.storage.enable", "true")], configs].concat());
        Self { host, store: Store::default(), partitions, batches: Vec::new() }
    }

    /// Returns a broker with batches of about these sizes, which are only in the store.
    fn with_remote(shards: u32, partitions: i32, segment_bytes: &str, sizes: impl IntoIterator<Item = usize>) -> Self {
        let mut it = Self::new(shards, partitions, &[("local.retention.ms", "1"), ("segment.bytes", segment_bytes)]);
        for size in sizes {
            it.append(it.host.now.wall_ms, size);
        }
        for partition in 0..partitions {
            it.run_until(|it| it.offset(partition, EARLIEST_LOCAL_TIMESTAMP) == it.offset(partition, LATEST_TIMESTAMP));
        }
        it.run_ms(1_000);
        it.host.config().memory.remote = 2 * CACHE_BYTES;
        it.empty_cache();
        it
    }

    fn empty_cache(&mut self) {
        for _ in 0..2 {
            self.host.advance_ms(600_000);
            self.run_ms(200);
        }
        assert_eq!(self.host.shard().metrics().tiering.cache_bytes, 0);
        self.store.downloaded = 0;
        self.store.range_requests = 0;
    }

    fn append(&mut self, timestamp: i64, size: usize) {
        let mut batch = batch_at(timestamp, &[&"x".repeat(size)]);
        self.host.produce("t", self.partitions, &batch);

        // The broker assigns the offset and the leader epoch.
        batch[..8].copy_from_slice(&(self.batches.len() as i64).to_be_bytes());
        batch[12..16].fill(0);
        self.batches.push(batch);
    }

    fn total_bytes(&self) -> usize {
        self.partitions as usize * self.batches.iter().map(Vec::len).sum::<usize>()
    }

    fn run_ms(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            let requests = core::mem::take(&mut self.host.store_requests);
            self.host.advance_ms(STEP_MS);
            for (shard, id, request) in requests {
                self.host.poll_shard(shard, Event::Stored { id, result: Box::new(self.store.execute(request)) });
            }
            self.host.deliver();
            self.host.commit();
        }
    }

    #[track_caller]
    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline_ms = self.host.now.wall_ms + 60_000;
        while !is_done(self) {
            assert!(self.host.now.wall_ms < deadline_ms, "no progress: {:?}", self.host.messages);
            self.run_ms(STEP_MS);
        }
    }

    /// Waits for a response, and closes its connection.
    fn response(&mut self, id: ConnectionId) -> Vec<u8> {
        let mut response = None;
        self.run_until(|it| {
            response = it.host.try_reply(id);
            response.is_some()
        });
        self.host.disconnect(id);
        response.unwrap()
    }

    fn offset(&mut self, partition_index: i32, timestamp: i64) -> i64 {
        let partitions = [ListOffsetsPartition { partition_index, timestamp, ..Default::default() }];
        let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
        let id = self.host.open(1);
        self.host.send(id, 9, &ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() });

        let frame = self.response(id);
        let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 9, &frame);
        let found = response.topics.first().unwrap().partitions.first().unwrap();
        assert_eq!(found.error_code, ErrorCode::NONE);
        found.offset
    }

    /// Sends a fetch for each consumer at once, checks every byte of the records, and advances the positions.
    fn fetch(&mut self, consumers: &mut [Positions]) {
        for (number, positions) in (1..).zip(&*consumers) {
            let requested = |&(partition, fetch_offset)| FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes: FETCH_BYTES as i32,
                ..Default::default()
            };
            let partitions: Vec<_> = positions.iter().map(requested).collect();
            let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
            let id = self.host.open(number);
            self.host.send(id, 11, &FetchRequest { topics: (&topics).into(), ..Default::default() });
        }

        for (number, positions) in (1..).zip(consumers) {
            assert!(self.host.shard().metrics().tiering.cache_bytes <= self.host.config().memory.remote / 2);
            let frame = self.response(ConnectionId(number));
            let response: FetchResponse<'_> = decode(ApiKey::Fetch, 11, &frame);
            for (data, (_, offset)) in response.responses.iter().flat_map(|it| it.partitions).zip(&mut *positions) {
                assert_eq!(data.error_code, ErrorCode::NONE);
                let records = data.records.and_then(|it| it.as_slice()).unwrap();
                assert!(records.len() <= FETCH_BYTES || batches(records).count() == 1);
                for batch in batches(records) {
                    assert!(batch.unwrap().as_bytes() == self.batches[*offset as usize], "at offset {offset}");
                    *offset += 1;
                }
            }
            positions.retain(|(_, offset)| *offset < self.batches.len() as i64);
        }
    }

    /// Divides the partitions among consumers that start at `offset`.
    fn consumers(&self, count: i32, offset: i64) -> Vec<Positions> {
        let assigned = |first| (first..self.partitions).step_by(count as usize).map(|it| (it, offset)).collect();
        (0..count).map(assigned).collect()
    }

    /// Reads to the end with a pause of `work_ms` after each fetch. Returns the fetches of the slowest consumer.
    fn replay(&mut self, mut consumers: Vec<Positions>, work_ms: u64) -> usize {
        let mut rounds = 0;
        while !consumers.is_empty() {
            assert!(rounds < 2_000, "no progress: {consumers:?}");
            self.fetch(&mut consumers);
            consumers.retain(|positions| !positions.is_empty());
            self.host.advance_ms(work_ms);
            rounds += 1;
        }
        rounds
    }
}
