//! Fetch handler tests.

mod subscriptions;
mod transactions;

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, LeaderEpoch, Micros, Offset, ShardId};
use corelog_wire::api::fetch::{FetchPartition as WirePartition, FetchTopic, ReplicaState};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::record_batch;

use super::*;
use crate::server::testing::{SMALL_SEGMENTS, TestBroker, batch, decode, filler};

const NEWEST: i16 = 18;

#[derive(Clone, Debug, PartialEq, Eq)]
struct PartitionResponse {
    topic: String,
    topic_id: TopicId,
    partition: i32,
    error: ErrorCode,
    high_watermark: i64,
    last_stable_offset: i64,
    log_start_offset: i64,
    /// Producer id and first offset of each aborted transaction, or `None` for null.
    aborted: Option<Vec<(i64, i64)>>,
    /// Base offset and last offset of each batch.
    batches: Vec<(i64, i64)>,
    bytes: usize,
}

struct PartitionRequest<'a> {
    topic: &'a str,
    id: TopicId,
    partition: i32,
    offset: i64,
    max_bytes: i32,
    leader_epoch: i32,
    last_fetched_epoch: i32,
}

impl Default for PartitionRequest<'_> {
    fn default() -> Self {
        Self {
            topic: "t",
            id: TopicId([1; 16]),
            partition: 0,
            offset: 0,
            max_bytes: 1 << 20,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        }
    }
}

struct Fetcher {
    host: TestBroker,
    id: ConnectionId,
    version: i16,
    min_bytes: i32,
    max_wait_ms: i32,
    max_bytes: i32,
    isolation_level: i8,
    session: (i32, i32),
    forgotten: Vec<(TopicId, i32)>,
}

impl Fetcher {
    /// A broker with topic "t" of two partitions, id 01..01.
    fn new() -> Self {
        Self::with_host(TestBroker::new())
    }

    fn with_host(mut host: TestBroker) -> Self {
        assert_eq!(host.create_topic("t", 2, &[SMALL_SEGMENTS]), TopicId([1; 16]));
        let id = host.open(1);
        let session = (0, -1);
        Self {
            host,
            id,
            version: NEWEST,
            min_bytes: 0,
            max_wait_ms: 0,
            max_bytes: 1 << 20,
            isolation_level: 0,
            session,
            forgotten: vec![],
        }
    }

    /// Appends a batch durably and returns its size.
    fn write(&mut self, topic: &str, partition: i32, values: &[&str]) -> usize {
        let writer = self.host.open(99);
        let size = self.append(writer, topic, partition, values);
        self.host.commit();
        self.host.reply(writer);
        self.host.disconnect(writer);
        size
    }

    fn append(&mut self, writer: ConnectionId, topic: &str, partition: i32, values: &[&str]) -> usize {
        let records = batch(values);
        let partitions = [PartitionProduceData { index: partition, records: Some(&records) }];
        let topics = [TopicProduceData { name: topic, partition_data: (&partitions).into(), ..Default::default() }];
        self.host.send(writer, 9, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
        records.len()
    }

    /// Rolls partition 0 and restarts, so that its records must be read from disk.
    fn restart(&mut self) {
        self.write("t", 0, &[&filler()]);
        self.host.restart();
        self.id = self.host.open(1);
    }

    fn send(&mut self, requested: &[PartitionRequest<'_>]) {
        let partitions: Vec<[WirePartition; 1]> = requested
            .iter()
            .map(|entry| {
                [WirePartition {
                    partition: entry.partition,
                    fetch_offset: entry.offset,
                    partition_max_bytes: entry.max_bytes,
                    current_leader_epoch: if self.version >= 9 { entry.leader_epoch } else { -1 },
                    last_fetched_epoch: if self.version >= 12 { entry.last_fetched_epoch } else { -1 },
                    ..Default::default()
                }]
            })
            .collect();
        let topics: Vec<_> = requested
            .iter()
            .zip(&partitions)
            .map(|(entry, partitions)| FetchTopic {
                topic: entry.topic,
                topic_id: entry.id,
                partitions: partitions.into(),
            })
            .collect();
        let indexes: Vec<[i32; 1]> = self.forgotten.iter().map(|(_, partition)| [*partition]).collect();
        let forgotten: Vec<_> = self
            .forgotten
            .iter()
            .zip(&indexes)
            .map(|((id, _), partitions)| ForgottenTopic { topic: "t", topic_id: *id, partitions: partitions.into() })
            .collect();
        let (session_id, session_epoch) = self.session;
        let request = FetchRequest {
            max_wait_ms: self.max_wait_ms,
            min_bytes: self.min_bytes,
            max_bytes: self.max_bytes,
            isolation_level: self.isolation_level,
            session_id,
            session_epoch,
            topics: (&topics).into(),
            forgotten_topics_data: (&forgotten).into(),
            ..Default::default()
        };
        self.host.send(self.id, self.version, &request);
    }

    /// Returns the error, session ID and partitions of the next response.
    fn response(&mut self) -> (ErrorCode, i32, Vec<PartitionResponse>) {
        let reply = self.host.reply(self.id);
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, self.version, &reply);
        let mut responses = vec![];
        for topic in response.responses {
            for partition in topic.partitions {
                let records = partition.records.expect("never null");
                let bytes = records.as_slice().unwrap();
                let batches = record_batch::batches(bytes).map(|batch| {
                    let batch = batch.unwrap();
                    assert!(batch.has_valid_crc());
                    (batch.base_offset(), batch.last_offset())
                });
                assert_eq!(partition.preferred_read_replica, -1);
                responses.push(PartitionResponse {
                    topic: topic.topic.to_string(),
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                    error: partition.error_code,
                    high_watermark: partition.high_watermark,
                    last_stable_offset: partition.last_stable_offset,
                    log_start_offset: partition.log_start_offset,
                    aborted: partition
                        .aborted_transactions
                        .map(|aborted| aborted.iter().map(|it| (it.producer_id, it.first_offset)).collect()),
                    batches: batches.collect(),
                    bytes: bytes.len(),
                });
            }
        }
        (response.error_code, response.session_id, responses)
    }

    fn has_response(&mut self) -> bool {
        match self.host.try_reply(self.id) {
            Some(_) => panic!("unexpected response"),
            None => false,
        }
    }

    /// Fetches, expecting an immediate response without a top-level error.
    fn fetch(&mut self, requested: &[PartitionRequest<'_>]) -> Vec<PartitionResponse> {
        self.send(requested);
        let (error, _, responses) = self.response();
        assert_eq!(error, ErrorCode::NONE);
        responses
    }

    fn fetch_one(&mut self, entry: PartitionRequest<'_>) -> PartitionResponse {
        let responses = self.fetch(&[entry]);
        assert_eq!(responses.len(), 1);
        responses.into_iter().next().unwrap()
    }
}

#[test]
fn every_version_reads() {
    let mut fetcher = Fetcher::new();
    let bytes = fetcher.write("t", 1, &["a", "b"]) + fetcher.write("t", 1, &["c"]);
    for version in 4..=NEWEST {
        fetcher.version = version;
        let response = fetcher.fetch_one(PartitionRequest { partition: 1, offset: 1, ..Default::default() });
        assert_eq!(
            response,
            PartitionResponse {
                topic: if version < 13 { "t".to_string() } else { String::new() },
                topic_id: if version < 13 { TopicId::ZERO } else { TopicId([1; 16]) },
                partition: 1,
                error: ErrorCode::NONE,
                high_watermark: 3,
                last_stable_offset: 3,
                log_start_offset: if version < 5 { -1 } else { 0 },
                aborted: None,
                batches: vec![(0, 1), (2, 2)],
                bytes,
            }
        );
    }
}

#[test]
fn read_committed_has_no_aborted_transactions() {
    let mut fetcher = Fetcher::new();
    fetcher.isolation_level = READ_COMMITTED;
    assert_eq!(fetcher.fetch_one(PartitionRequest::default()).aborted, Some(vec![]));
}

#[test]
fn stops_at_high_watermark() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 0, &["a"]);
    // Not yet durable: the offset is in range, but the record is invisible.
    let writer = fetcher.host.open(98);
    fetcher.append(writer, "t", 0, &["b"]);
    for (offset, error, batches) in [
        (0, ErrorCode::NONE, vec![(0, 0)]),
        (1, ErrorCode::NONE, vec![]),
        (2, ErrorCode::NONE, vec![]),
        (3, ErrorCode::OFFSET_OUT_OF_RANGE, vec![]),
        (-1, ErrorCode::OFFSET_OUT_OF_RANGE, vec![]),
    ] {
        let response = fetcher.fetch_one(PartitionRequest { offset, ..Default::default() });
        assert_eq!((response.error, response.batches), (error, batches), "offset {offset}");
        assert_eq!(response.high_watermark, if error.is_none() { 1 } else { -1 });
    }
}

#[test]
fn offsets_below_the_log_start_are_out_of_range() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 0, &["a", "b"]);
    let partition = fetcher.host.partition(TopicId([1; 16]), 0);
    fetcher.host.logs().begin_log_start(partition, Offset(1));
    fetcher.host.tick();
    fetcher.host.commit();
    let below = fetcher.fetch_one(PartitionRequest::default());
    assert_eq!((below.error, below.log_start_offset), (ErrorCode::OFFSET_OUT_OF_RANGE, -1));
    let at = fetcher.fetch_one(PartitionRequest { offset: 1, ..Default::default() });
    assert_eq!((at.error, at.log_start_offset, at.batches), (ErrorCode::NONE, 1, vec![(0, 1)]));
}

#[test]
fn only_first_batch_exceeds_limits() {
    let mut fetcher = Fetcher::new();
    let size = fetcher.write("t", 0, &["aaaa"]);
    for partition in [0, 0, 1, 1, 1] {
        assert_eq!(fetcher.write("t", partition, &["aaaa"]), size);
    }
    let two = |fetcher: &mut Fetcher, first: usize, second: usize, total: usize| {
        fetcher.max_bytes = total as i32;
        let requested = [
            PartitionRequest { partition: 0, max_bytes: first as i32, ..Default::default() },
            PartitionRequest { partition: 1, max_bytes: second as i32, ..Default::default() },
        ];
        let responses = fetcher.fetch(&requested);
        (responses[0].batches.len(), responses[1].batches.len())
    };
    let large = 100 * size;
    assert_eq!(two(&mut fetcher, large, large, large), (3, 3));
    assert_eq!(two(&mut fetcher, 2 * size, 1, large), (2, 0), "only the first batch may exceed a limit");
    assert_eq!(two(&mut fetcher, 1, large, large), (1, 3));
    assert_eq!(two(&mut fetcher, 0, 0, 0), (1, 0));
    assert_eq!(two(&mut fetcher, large, large, 4 * size), (3, 1));
    assert_eq!(two(&mut fetcher, large, large, 4 * size - 1), (3, 0));
    fetcher.host.config().fetch.bytes_max = size;
    assert_eq!(two(&mut fetcher, large, large, large), (1, 0), "the broker's own limit");
    fetcher.max_bytes = -5;
    assert_eq!(fetcher.fetch_one(PartitionRequest { max_bytes: -5, ..Default::default() }).batches.len(), 1);
}

#[test]
fn min_one_batch_skips_empty_partitions() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 1, &["aaaa"]);
    fetcher.max_bytes = 1;
    let requested =
        [PartitionRequest::default(), PartitionRequest { partition: 1, max_bytes: 1, ..Default::default() }];
    let responses = fetcher.fetch(&requested);
    assert_eq!((responses[0].batches.len(), responses[1].batches.len()), (0, 1));
}

#[test]
fn long_polls_end_with_enough_bytes() {
    let mut fetcher = Fetcher::new();
    let size = batch(&["a"]).len();
    fetcher.min_bytes = 2 * size as i32;
    fetcher.max_wait_ms = 500;
    fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
    assert!(!fetcher.has_response());
    fetcher.write("t", 0, &["a"]);
    assert!(!fetcher.has_response());
    fetcher.write("t", 1, &["a"]);
    let (_, _, responses) = fetcher.response();
    assert_eq!(responses.iter().map(|response| response.bytes).sum::<usize>(), 2 * size);
    assert!(fetcher.host.server().is_idle());
}

#[test]
fn long_poll_times_out() {
    let mut fetcher = Fetcher::new();
    fetcher.min_bytes = 1 << 20;
    fetcher.max_wait_ms = 500;
    fetcher.write("t", 0, &["a"]);
    fetcher.send(&[PartitionRequest::default()]);
    let deadline = fetcher.host.server().next_deadline();
    assert_eq!(deadline, Some(fetcher.host.now.monotonic + Micros::from_millis(500)));
    fetcher.host.advance_ms(499);
    assert!(!fetcher.has_response());
    fetcher.host.advance_ms(1);
    assert_eq!(fetcher.response().2[0].batches, [(0, 0)], "returns the available records");
}

#[test]
fn batch_above_the_partition_limit_ends_a_long_poll() {
    let mut fetcher = Fetcher::new();
    fetcher.min_bytes = 50;
    fetcher.max_wait_ms = 60_000;
    fetcher.write("t", 0, &["a"]);
    assert_eq!(fetcher.fetch_one(PartitionRequest { max_bytes: 10, ..Default::default() }).batches, [(0, 0)]);
}

#[test]
fn errors_end_long_poll_except_unknown_topic() {
    let mut fetcher = Fetcher::new();
    fetcher.min_bytes = 1;
    fetcher.max_wait_ms = 500;
    let unknown = || PartitionRequest { id: TopicId([9; 16]), ..Default::default() };
    // An error on an existing partition ends the long poll.
    fetcher.send(&[
        PartitionRequest { offset: 7, ..Default::default() },
        PartitionRequest { partition: 1, ..Default::default() },
    ]);
    assert_eq!(fetcher.response().2[0].error, ErrorCode::OFFSET_OUT_OF_RANGE);
    // Unknown topics end it only if no requested partition exists.
    fetcher.send(&[unknown()]);
    assert_eq!(fetcher.response().2[0].error, ErrorCode::UNKNOWN_TOPIC_ID);
    fetcher.send(&[]);
    assert!(fetcher.response().2.is_empty());
    fetcher.send(&[unknown(), PartitionRequest::default()]);
    assert!(!fetcher.has_response());
    fetcher.host.advance_ms(500);
    let (_, _, responses) = fetcher.response();
    assert_eq!((responses[0].error, responses[1].error), (ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::NONE));
}

#[test]
fn deleted_topic_ends_a_long_poll() {
    let mut fetcher = Fetcher::new();
    fetcher.min_bytes = 1;
    fetcher.max_wait_ms = 60_000;
    fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
    assert!(!fetcher.has_response());
    fetcher.host.delete_topic("t");
    let (_, _, responses) = fetcher.response();
    assert!(responses.iter().all(|response| response.error == ErrorCode::UNKNOWN_TOPIC_ID), "{responses:?}");
    assert!(fetcher.host.server().is_idle());
}

#[test]
fn unknown_topics_and_partitions() {
    let mut fetcher = Fetcher::new();
    for (version, entry, expected) in [
        (12, PartitionRequest { topic: "x", ..Default::default() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (13, PartitionRequest { id: TopicId::ZERO, ..Default::default() }, ErrorCode::UNKNOWN_TOPIC_ID),
        (12, PartitionRequest { partition: 2, ..Default::default() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (13, PartitionRequest { partition: -1, ..Default::default() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    ] {
        fetcher.version = version;
        let response = fetcher.fetch_one(entry);
        assert_eq!((response.error, response.high_watermark, response.bytes), (expected, -1, 0));
        assert_eq!(response.aborted, Some(vec![]), "Kafka's list is empty here, not null");
    }
}

#[test]
fn leader_epochs_are_compared() {
    let mut fetcher = Fetcher::new();
    let partition = fetcher.host.partition(TopicId([1; 16]), 0);
    fetcher.host.logs().set_leader_epoch(partition, LeaderEpoch(5));
    for (leader_epoch, expected) in [
        (-2, ErrorCode::NONE),
        (-1, ErrorCode::NONE),
        (5, ErrorCode::NONE),
        (4, ErrorCode::FENCED_LEADER_EPOCH),
        (6, ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        fetcher.version = NEWEST;
        fetcher.send(&[PartitionRequest { leader_epoch, ..Default::default() }]);
        let reply = fetcher.host.reply(fetcher.id);
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, NEWEST, &reply);
        let data = response.responses.first().unwrap().partitions.first().unwrap();
        assert_eq!(data.error_code, expected);
        let is_stale = expected == ErrorCode::FENCED_LEADER_EPOCH;
        assert_eq!(data.current_leader.leader_id, if is_stale { 1 } else { -1 });
        assert_eq!(response.node_endpoints.len(), usize::from(is_stale), "KIP-951");
        fetcher.version = 15;
        assert_eq!(fetcher.fetch_one(PartitionRequest { leader_epoch, ..Default::default() }).error, expected);
    }
}

#[test]
fn reports_diverging_epoch() {
    let mut fetcher = Fetcher::new();
    let partition = fetcher.host.partition(TopicId([1; 16]), 0);
    fetcher.write("t", 0, &["a", "b"]);
    fetcher.host.logs().set_leader_epoch(partition, LeaderEpoch(3));
    fetcher.write("t", 0, &["c"]);
    // Epoch 0 has offsets 0 and 1, epoch 3 has offset 2.
    for (offset, last_fetched_epoch, expected) in
        [(2, 0, None), (3, 0, Some((0, 2))), (1, 2, Some((0, 2))), (3, 3, None), (9, 3, Some((3, 3)))]
    {
        fetcher.send(&[PartitionRequest { offset, last_fetched_epoch, ..Default::default() }]);
        let reply = fetcher.host.reply(fetcher.id);
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, NEWEST, &reply);
        let data = response.responses.first().unwrap().partitions.first().unwrap();
        assert_eq!(data.error_code, ErrorCode::NONE);
        let reported =
            (data.diverging_epoch.epoch >= 0).then_some((data.diverging_epoch.epoch, data.diverging_epoch.end_offset));
        assert_eq!(reported, expected, "offset {offset} epoch {last_fetched_epoch}");
        assert!(reported.is_none() || data.records.unwrap().is_empty());
    }
}

#[test]
fn last_fetched_epoch_outside_log() {
    let mut fetcher = Fetcher::new();
    let partition = fetcher.host.partition(TopicId([1; 16]), 0);
    fetcher.host.logs().set_leader_epoch(partition, LeaderEpoch(3));
    fetcher.write("t", 0, &["a", "b"]);
    fetcher.isolation_level = 1;
    // The log starts at epoch 3, so an older epoch diverges at offset 0.
    fetcher.send(&[PartitionRequest { offset: 1, last_fetched_epoch: 1, ..Default::default() }]);
    let reply = fetcher.host.reply(fetcher.id);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, NEWEST, &reply);
    let data = response.responses.first().unwrap().partitions.first().unwrap();
    assert_eq!((data.diverging_epoch.epoch, data.diverging_epoch.end_offset), (1, 0));
    assert_eq!(
        fetcher.fetch_one(PartitionRequest { last_fetched_epoch: 1, ..Default::default() }).error,
        ErrorCode::NONE
    );
    for (offset, last_fetched_epoch) in [(2, 4), (-1, 3), (-1, 1)] {
        let response = fetcher.fetch_one(PartitionRequest { offset, last_fetched_epoch, ..Default::default() });
        assert_eq!(response.error, ErrorCode::OFFSET_OUT_OF_RANGE, "offset {offset} epoch {last_fetched_epoch}");
        assert_eq!(response.aborted, None, "nothing was read");
    }
}

#[test]
fn overlong_topic_name_closes_connection() {
    for (len, is_closed) in [(249, false), (250, true)] {
        let mut fetcher = Fetcher::new();
        fetcher.version = 12;
        fetcher.session = (0, 0);
        let name = "x".repeat(len);
        fetcher.send(&[PartitionRequest { topic: &name, ..PartitionRequest::default() }]);
        assert_eq!(fetcher.host.closed.contains(&fetcher.id), is_closed, "{len}");
    }
}

#[test]
fn rejects_follower_fetch() {
    let mut fetcher = Fetcher::new();
    let partitions = [corelog_wire::api::fetch::FetchPartition::default()];
    let topics = [corelog_wire::api::fetch::FetchTopic { partitions: (&partitions).into(), ..Default::default() }];
    let consumer = FetchRequest { topics: (&topics).into(), ..Default::default() };
    let by_state = FetchRequest { replica_state: ReplicaState { replica_id: 2, replica_epoch: 1 }, ..consumer };
    let by_id = FetchRequest { replica_id: 0, ..consumer };

    for (version, request) in [(15, by_state), (7, by_id), (6, by_id)] {
        let reply = fetcher.host.round_trip(fetcher.id, version, &request);
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, version, &reply);
        let partition = response.responses.first().unwrap().partitions.first().unwrap();
        assert_eq!(partition.error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
}

#[test]
fn reads_from_disk_and_memory_are_joined() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 0, &["a"]);
    fetcher.restart();
    fetcher.write("t", 1, &["b"]);
    fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
    assert!(!fetcher.has_response());
    fetcher.host.commit();
    let (_, _, responses) = fetcher.response();
    assert_eq!((&responses[0].batches[..], &responses[1].batches[..]), (&[(0, 0)][..], &[(0, 0)][..]));
    assert_eq!((responses[0].high_watermark, responses[1].high_watermark), (2, 1));
}

#[test]
fn small_segment_leaves_the_limit_to_other_partitions() {
    let mut fetcher = Fetcher::new();
    for partition in 0..2 {
        for value in ["a", &filler(), &filler()] {
            fetcher.write("t", partition, &[value]);
        }
    }
    fetcher.restart();
    fetcher.max_bytes = 1_000;

    fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
    fetcher.host.commit();
    let (_, _, responses) = fetcher.response();
    assert_eq!((&responses[0].batches[..], &responses[1].batches[..]), (&[(0, 0)][..], &[(0, 0)][..]));
}

#[test]
fn partitions_in_the_journal_advance_together_within_the_limit() {
    const PARTITIONS: i32 = 8;
    let mut fetcher = Fetcher::with_host(TestBroker::with(|config| {
        config.set("corelog.write.back", "required").unwrap();
        config.set("corelog.journal.files.max", "4").unwrap();
    }));
    let id = fetcher.host.create_topic("old", PARTITIONS, &[]);

    // Partition 0 gets three batches for each of the others. A batch is larger than an even share of the limit.
    let records = batch(&["a", &"x".repeat(20_000)]);
    for _ in 0..30 {
        [PARTITIONS, 1, 1].into_iter().for_each(|count| fetcher.host.produce("old", count, &records));
    }
    fetcher.host.restart();
    fetcher.id = fetcher.host.open(1);
    fetcher.max_bytes = 5 * records.len() as i32 + PARTITIONS;

    // The consumer starts within the first batches, and moves a partition with records to the end, as Java's does.
    let start = |partition| PartitionRequest { id, partition, offset: 1, ..Default::default() };
    let mut requested: Vec<_> = (0..PARTITIONS).map(start).collect();
    for _ in 0..9 {
        fetcher.send(&requested);
        fetcher.host.commit();
        let (_, _, responses) = fetcher.response();
        assert!(responses.iter().map(|it| it.bytes).sum::<usize>() <= fetcher.max_bytes as usize);

        for response in responses {
            let Some((_, last)) = response.batches.last() else { continue };
            requested.retain(|it| it.partition != response.partition);
            requested.push(PartitionRequest { offset: last + 1, ..start(response.partition) });
        }
    }

    // The first fetch finds the positions and returns one batch. Each later one returns five.
    requested.sort_by_key(|it| it.partition);
    let batches: Vec<_> = requested.iter().map(|it| it.offset / 2).collect();
    assert_eq!(batches.iter().sum::<i64>(), 1 + 8 * 5, "{batches:?}");
    assert!(batches[1..].iter().all(|count| (3 * count).abs_diff(batches[0]) <= 3), "{batches:?}");
}

#[test]
fn small_grant_reserves_its_first_batch() {
    const READ_MEMORY: usize = 256 << 10;
    let mut fetcher = Fetcher::with_host(TestBroker::with(|config| {
        config.set("corelog.segment.reads", "direct").unwrap();
        config.memory.reads = READ_MEMORY as u64;
    }));
    let topic_id = fetcher.host.create_topic("large", 1, &[("segment.bytes", "310000")]);
    let value = "x".repeat(300_000);
    let batch_bytes = fetcher.write("large", 0, &[&value]);
    fetcher.write("large", 0, &[&value]);
    fetcher.host.restart();

    let readers: Vec<_> = (1..=8).map(|number| fetcher.host.open(number)).collect();
    for reader in &readers {
        fetcher.id = *reader;
        fetcher.send(&[PartitionRequest { id: topic_id, ..Default::default() }]);
    }

    // Only the last read that starts may exceed the hard limit.
    let (_, delayed, waiting, reserved_bytes) = fetcher.host.server().size();
    let read_bytes = (delayed - waiting) * batch_bytes;
    assert!((1..=reserved_bytes).contains(&read_bytes), "{read_bytes} bytes are read, {reserved_bytes} reserved");
    assert!(read_bytes < 2 * READ_MEMORY + batch_bytes);

    fetcher.host.commit();
    for reader in readers {
        fetcher.id = reader;
        assert_eq!(fetcher.response().2[0].batches, [(0, 0)]);
    }
}

#[test]
fn reports_storage_error() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 0, &["a"]);
    fetcher.restart();
    for (version, expected) in [(5, ErrorCode::NOT_LEADER_OR_FOLLOWER), (6, ErrorCode::KAFKA_STORAGE_ERROR)] {
        fetcher.version = version;
        fetcher.send(&[PartitionRequest::default()]);
        fetcher.host.fail_reads();
        let (_, _, responses) = fetcher.response();
        assert_eq!((responses[0].error, responses[0].bytes), (expected, 0));
    }
}

#[test]
fn queued_fetch_resolves_partitions_again() {
    let mut fetcher = Fetcher::new();
    fetcher.write("t", 0, &["a"]);
    let blocker = fetcher.host.create_topic("blocker", 1, &[]);
    fetcher.min_bytes = 1;
    fetcher.max_wait_ms = 1_000;
    fetcher.send(&[PartitionRequest { id: blocker, topic: "blocker", ..Default::default() }]);
    fetcher.send(&[PartitionRequest::default()]);
    fetcher.host.delete_topic("t");
    fetcher.host.advance_ms(1_000);
    fetcher.response();
    assert_eq!(fetcher.response().2[0].error, ErrorCode::UNKNOWN_TOPIC_ID);
}

#[test]
fn sessions_send_only_what_changed() {
    for version in [7, 12, 13, NEWEST] {
        let mut fetcher = Fetcher::new();
        fetcher.version = version;
        fetcher.session = (0, 0);
        fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
        let (error, session_id, responses) = fetcher.response();
        assert_eq!((error, responses.len()), (ErrorCode::NONE, 2));
        assert!(session_id > 0);

        fetcher.session = (session_id, 1);
        fetcher.send(&[]);
        assert_eq!(fetcher.response(), (ErrorCode::NONE, session_id, vec![]), "version {version}");

        fetcher.write("t", 1, &["a"]);
        fetcher.session = (session_id, 2);
        fetcher.send(&[]);
        let (_, _, responses) = fetcher.response();
        let reported: Vec<_> = responses.iter().map(|response| (response.partition, response.batches.len())).collect();
        assert_eq!(reported, [(1, 1)]);

        // Advance partition 1 and remove partition 0 from the session.
        fetcher.session = (session_id, 3);
        fetcher.forgotten = vec![(TopicId([1; 16]), 0)];
        fetcher.send(&[PartitionRequest { partition: 1, offset: 1, ..Default::default() }]);
        assert_eq!(fetcher.response(), (ErrorCode::NONE, session_id, vec![]));
        fetcher.forgotten.clear();

        fetcher.session = (session_id, 9);
        fetcher.send(&[]);
        assert_eq!(fetcher.response(), (ErrorCode::INVALID_FETCH_SESSION_EPOCH, 0, vec![]));
        fetcher.session = (session_id ^ 1, 4);
        fetcher.send(&[]);
        assert_eq!(fetcher.response(), (ErrorCode::FETCH_SESSION_ID_NOT_FOUND, 0, vec![]));
        fetcher.session = (session_id, -1);
        fetcher.send(&[]);
        assert_eq!(fetcher.response(), (ErrorCode::NONE, 0, vec![]));
        fetcher.session = (session_id, 4);
        fetcher.send(&[]);
        assert_eq!(fetcher.response().0, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
    }
}

#[test]
fn session_rotates_partitions() {
    let mut fetcher = Fetcher::new();
    for partition in [0, 1] {
        fetcher.write("t", partition, &["aaaa"]);
    }
    fetcher.max_bytes = 1;
    fetcher.session = (0, 0);
    fetcher.send(&[PartitionRequest::default(), PartitionRequest { partition: 1, ..Default::default() }]);
    let (_, session_id, _) = fetcher.response();
    let mut served = vec![];
    for epoch in 1..=4 {
        fetcher.session = (session_id, epoch);
        fetcher.send(&[]);
        let (_, _, responses) = fetcher.response();
        served.extend(responses.iter().filter(|response| response.bytes > 0).map(|response| response.partition));
    }
    assert_eq!(served, [0, 1, 0, 1]);
}

#[test]
fn session_picks_up_created_topic() {
    let mut fetcher = Fetcher::new();
    fetcher.version = 12;
    fetcher.session = (0, 0);
    fetcher.send(&[PartitionRequest { topic: "later", ..Default::default() }]);
    let (_, session_id, responses) = fetcher.response();
    assert_eq!(responses[0].error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    fetcher.host.create_topic("later", 1, &[]);
    fetcher.session = (session_id, 1);
    fetcher.send(&[]);
    let (_, _, responses) = fetcher.response();
    assert_eq!((responses[0].error, responses[0].high_watermark), (ErrorCode::NONE, 0));
}

#[test]
fn sessions_are_bounded_by_slots() {
    let mut fetcher = Fetcher::with_host(TestBroker::with(|config| config.fetch.sessions_max = 1));
    fetcher.session = (0, 0);
    fetcher.send(&[PartitionRequest::default()]);
    assert_ne!(fetcher.response().1, 0);
    fetcher.send(&[PartitionRequest::default()]);
    assert_eq!(fetcher.response().1, 0, "served without a session");
}
