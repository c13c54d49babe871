//! Producer batching, idempotence, retries and timeouts.

use corelog_wire::api::init_producer_id::InitProducerIdResponse;
use corelog_wire::api::produce::{PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::RecordBatch;

use super::*;
use crate::producer::{Acks, DeliveryError};

/// A batch decoded from a Produce request.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SentBatch {
    partition: i32,
    producer_id: i64,
    sequence: i32,
    values: Vec<String>,
}

fn batches_of(sent: &SentRequest) -> Vec<SentBatch> {
    let request: ProduceRequest<'_> = sent.decode();
    let mut all = Vec::new();
    for topic in request.topic_data {
        match sent.version {
            13.. => assert_eq!(topic.topic_id, TOPIC_ID),
            _ => assert_eq!(topic.name, TOPIC),
        }
        for data in topic.partition_data {
            let (batch, rest) = RecordBatch::split_from(data.records.unwrap()).unwrap();
            assert!(rest.is_empty() && batch.has_valid_crc());
            let payload = batch.decompressed_payload(1 << 20).unwrap();
            let values = batch
                .records(&payload)
                .map(|record| String::from_utf8(record.unwrap().value.unwrap_or(b"(null)").to_vec()).unwrap());
            all.push(SentBatch {
                partition: data.index,
                producer_id: batch.producer_id(),
                sequence: batch.base_sequence(),
                values: values.collect(),
            });
        }
    }
    all
}

impl MockCluster {
    fn produce(&mut self, partition: impl Into<Option<i32>>, value: &str) {
        let record = NewRecord { timestamp: 1, key: None, value: Some(value.as_bytes()), headers: &[] };
        let token = value.parse().unwrap_or(0);
        self.client.produce(self.now, TOPIC, partition.into(), &record, token).unwrap();
    }

    /// Responds to InitProducerId.
    fn respond_producer_id(&mut self, producer_id: i64) {
        let sent = self.next(ApiKey::InitProducerId);
        self.respond(&sent, &InitProducerIdResponse { producer_id, ..Default::default() });
        self.run();
    }

    /// Assigns a producer id and acknowledges a first batch, which enables pipelining.
    fn produce_first_batch(&mut self) {
        self.produce(0, "0");
        self.run();
        self.respond_producer_id(77);
        let sent = self.next_produce();
        assert_eq!(batches_of(&sent)[0].sequence, 0);
        self.complete_produce(&sent, ErrorCode::NONE, 0);
        assert_eq!(self.deliveries(), [(vec![0], Ok(0))]);
    }

    /// Responds to a Produce request with the same result for every partition.
    fn complete_produce(&mut self, sent: &SentRequest, error_code: ErrorCode, base_offset: i64) {
        let partitions: Vec<i32> = batches_of(sent).iter().map(|batch| batch.partition).collect();
        let responses: Vec<_> = partitions
            .iter()
            .map(|index| PartitionProduceResponse { index: *index, error_code, base_offset, ..Default::default() })
            .collect();
        self.respond_produce(sent, &responses);
        self.run();
    }

    fn respond_produce(&mut self, sent: &SentRequest, responses: &[PartitionProduceResponse<'_>]) {
        let topics = [TopicProduceResponse { name: TOPIC, topic_id: TOPIC_ID, partition_responses: responses.into() }];
        self.respond(sent, &ProduceResponse { responses: (&topics).into(), ..Default::default() });
    }

    fn next_produce(&mut self) -> SentRequest {
        self.next(ApiKey::Produce)
    }

    /// Every delivery so far: tokens, and offset or error.
    fn deliveries(&mut self) -> Vec<(Vec<u64>, Result<i64, DeliveryError>)> {
        std::iter::from_fn(|| self.client.take_delivery()).map(|delivery| (delivery.tokens, delivery.result)).collect()
    }
}

fn non_idempotent(config: &mut ClientConfig) {
    config.producer.idempotent = false;
}

#[test]
fn batch_lingers() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.linger = Duration::from_millis(50);
    });
    mock.produce(0, "1");
    mock.now += Duration::from_millis(49);
    mock.produce(0, "2");
    mock.run();
    assert!(mock.sent.is_empty());
    assert_eq!(mock.client.deadline(mock.now), Some(mock.now + Duration::from_millis(1)));
    mock.advance(Duration::from_millis(1));
    let sent = mock.next_produce();
    assert_eq!(batches_of(&sent)[0].values, ["1", "2"]);
    assert!(!mock.client.is_drained());
    mock.complete_produce(&sent, ErrorCode::NONE, 40);
    assert_eq!(mock.deliveries(), [(vec![1, 2], Ok(40))]);
    assert!(mock.client.is_drained() && mock.client.buffered_bytes() == 0);
}

#[test]
fn due_request_takes_all_batches_of_its_broker_and_waiting_batches_grow() {
    let mut mock = MockCluster::ready(&[1, 1], |config| {
        non_idempotent(config);
        config.producer.linger = Duration::from_millis(50);
        config.producer.requests_in_flight = 1;
    });
    mock.produce(0, "1");
    mock.advance(Duration::from_millis(49));
    mock.produce(1, "2");
    mock.advance(Duration::from_millis(1));
    let first = mock.next_produce();
    assert_eq!(batches_of(&first).len(), 2);

    for value in ["3", "4"] {
        mock.produce(0, value);
        mock.advance(Duration::from_millis(60));
    }
    assert!(mock.client.deadline(mock.now) > Some(mock.now), "waiting for the response needs no polling");
    mock.complete_produce(&first, ErrorCode::NONE, 0);
    assert_eq!(batches_of(&mock.next_produce())[0].values, ["3", "4"]);
}

#[test]
fn full_batch_and_flush_skip_linger() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.linger = Duration::from_secs(60);
        config.producer.batch_bytes = 300;
    });
    for value in ["1", "2", "3"] {
        mock.produce(0, &format!("{value:0>100}"));
    }
    mock.run();
    let sent = mock.next_produce();
    assert_eq!(batches_of(&sent)[0].values.len(), 1, "two 100-byte records plus overhead exceed 300 bytes");
    mock.complete_produce(&sent, ErrorCode::NONE, 0);
    let sent = mock.next_produce();
    mock.complete_produce(&sent, ErrorCode::NONE, 1);
    assert!(mock.sent.is_empty(), "the third waits for its linger");
    mock.client.set_flushing(true);
    mock.run();
    assert_eq!(batches_of(&mock.next_produce())[0].values, [format!("{:0>100}", 3)]);
}

#[test]
fn groups_batches_by_leader() {
    let mut mock = MockCluster::ready(&[1, 2, 1], non_idempotent);
    for partition in [2, 0, 1] {
        mock.produce(partition, &partition.to_string());
    }
    mock.run();
    let mut requests: Vec<_> = std::mem::take(&mut mock.sent).into();
    requests.sort_by_key(|sent| mock.broker_of(sent));
    let batches_per_broker: Vec<_> =
        requests.iter().map(|sent| (mock.broker_of(sent), batches_of(sent).len())).collect();
    assert_eq!(batches_per_broker, [(1, 2), (2, 1)]);
    // The response may list partitions in any order.
    let request: ProduceRequest<'_> = requests[0].decode();
    assert_eq!((request.acks, request.topic_data.len()), (-1, 1));
    let responses = [2, 0].map(|index| PartitionProduceResponse {
        index,
        base_offset: 10 + i64::from(index),
        ..Default::default()
    });
    mock.respond_produce(&requests[0], &responses);
    assert_eq!(mock.deliveries(), [(vec![0], Ok(10)), (vec![2], Ok(12))]);
}

#[test]
fn uses_topic_names_without_ids() {
    let mut mock = MockCluster::new(non_idempotent);
    mock.topic_id = TopicId::ZERO;
    mock.client.track_topic(TOPIC);
    mock.run();
    mock.produce(0, "1");
    mock.run();
    let sent = mock.next_produce();
    assert_eq!(sent.version, 12);
    mock.complete_produce(&sent, ErrorCode::NONE, 0);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0))]);
}

#[test]
fn keyed_and_sticky_partitioning() {
    let mut mock = MockCluster::ready(&[1; 8], |config| {
        non_idempotent(config);
        config.producer.linger = Duration::from_millis(10);
    });
    for key in ["foobar", "21", "abc"] {
        let record = NewRecord { key: Some(key.as_bytes()), value: Some(key.as_bytes()), ..Default::default() };
        mock.client.produce(mock.now, TOPIC, None, &record, 0).unwrap();
    }
    mock.advance(Duration::from_millis(10));
    let sent = mock.next_produce();
    for batch in batches_of(&sent) {
        for value in &batch.values {
            assert_eq!(batch.partition, corelog_wire::partitioner::partition_of(value.as_bytes(), 8));
        }
    }
    mock.complete_produce(&sent, ErrorCode::NONE, 0);
    let mut partitions = Vec::new();
    for _ in 0..3 {
        mock.produce(None, "1");
        mock.produce(None, "2");
        mock.advance(Duration::from_millis(10));
        let sent = mock.next_produce();
        assert_eq!(batches_of(&sent).len(), 1, "keyless records should use one batch");
        partitions.push(batches_of(&sent)[0].partition);
        mock.complete_produce(&sent, ErrorCode::NONE, 0);
    }
    partitions.dedup();
    assert_eq!(partitions.len(), 3, "each batch should use a new partition");
}

#[test]
fn rejects_records_it_cannot_queue() {
    let mut mock = MockCluster::new(|config| {
        non_idempotent(config);
        config.producer.buffer_bytes = 1000;
    });
    let big = vec![b'x'; 600];
    let record = NewRecord { value: Some(&big), ..Default::default() };
    assert_eq!(mock.client.produce(mock.now, TOPIC, None, &record, 0), Err(EnqueueError::MetadataUnavailable));
    mock.run();
    for partition in [-1, 1] {
        assert_eq!(
            mock.client.produce(mock.now, TOPIC, Some(partition), &record, 0),
            Err(EnqueueError::UnknownPartition)
        );
    }
    assert_eq!(mock.client.produce(mock.now, TOPIC, None, &record, 0), Ok(()));
    assert_eq!(mock.client.produce(mock.now, TOPIC, None, &record, 0), Err(EnqueueError::Full));
    mock.run();
    let sent = mock.next_produce();
    mock.complete_produce(&sent, ErrorCode::NONE, 0);
    // An empty buffer accepts a record of any size.
    let huge = vec![b'x'; 5000];
    let record = NewRecord { value: Some(&huge), ..Default::default() };
    assert_eq!(mock.client.produce(mock.now, TOPIC, None, &record, 0), Ok(()));
}

#[test]
fn acks_0_expects_no_response() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.acks = Acks::None;
    });
    mock.produce(0, "1");
    mock.run();
    let sent = mock.next_produce();
    assert_eq!(sent.decode::<ProduceRequest<'_>>().acks, 0);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(-1))]);
    // The next response on this connection belongs to the next request.
    let id = mock.client.call(mock.now, crate::admin::describe_cluster());
    mock.run();
    let sent = mock.next(ApiKey::DescribeCluster);
    mock.respond(&sent, &corelog_wire::api::describe_cluster::DescribeClusterResponse::default());
    assert!(mock.client.take_response(id).unwrap().is_ok());
}

#[test]
fn codecs_round_trip() {
    for compression in Compression::ALL {
        let mut mock = MockCluster::ready(&[1], |config| {
            non_idempotent(config);
            config.producer.compression = compression;
        });
        mock.produce(0, "1");
        mock.produce(0, "2");
        mock.run();
        assert_eq!(batches_of(&mock.next_produce())[0].values, ["1", "2"], "{compression}");
    }
}

#[test]
fn limits_in_flight_requests() {
    let mut mock = MockCluster::ready(&[1], |config| config.producer.batch_bytes = 1);
    for value in 0..8 {
        mock.produce(0, &value.to_string());
        mock.run();
    }
    mock.respond_producer_id(77);
    // The first batch of a producer id is not pipelined.
    let first = mock.next_produce();
    assert!(mock.sent.is_empty());
    mock.complete_produce(&first, ErrorCode::NONE, 0);
    let sent: Vec<_> = std::mem::take(&mut mock.sent).into();
    let sequences: Vec<_> = sent.iter().map(|sent| batches_of(sent)[0].sequence).collect();
    assert_eq!(sequences, [1, 2, 3, 4, 5]);
    mock.complete_produce(&sent[0], ErrorCode::NONE, 0);
    assert_eq!(mock.sent.len(), 1);
    assert_eq!(batches_of(&mock.next_produce())[0].sequence, 6);
}

#[test]
fn leader_change_preserves_order_and_sequences() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce_first_batch();
    mock.produce(0, "1");
    mock.run();
    mock.produce(0, "2");
    mock.run();
    let first = mock.next_produce();
    let second = mock.next_produce();
    mock.leaders = vec![2];
    mock.complete_produce(&first, ErrorCode::NOT_LEADER_OR_FOLLOWER, -1);
    assert!(mock.sent.is_empty(), "the second is still in flight");
    mock.complete_produce(&second, ErrorCode::NOT_LEADER_OR_FOLLOWER, -1);
    mock.advance(Duration::from_millis(300));
    let retry = mock.next_produce();
    assert_eq!(mock.broker_of(&retry), 2);
    assert_eq!(batches_of(&retry), batches_of(&first));
    assert!(mock.sent.is_empty(), "the second waits for the first");
    mock.complete_produce(&retry, ErrorCode::NONE, 0);
    let retry = mock.next_produce();
    assert_eq!(batches_of(&retry), batches_of(&second));
    mock.complete_produce(&retry, ErrorCode::NONE, 1);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0)), (vec![2], Ok(1))]);
}

#[test]
fn retry_after_disconnect_is_idempotent() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce(0, "1");
    mock.run();
    mock.respond_producer_id(77);
    let first = mock.next_produce();
    mock.break_connection(first.connection);
    assert!(mock.deliveries().is_empty());
    mock.advance(Duration::from_secs(1));
    let retry = mock.next_produce();
    assert_eq!(batches_of(&retry), batches_of(&first), "the retry keeps its sequence number");
    // The first attempt was written, so the broker reports a duplicate.
    mock.complete_produce(&retry, ErrorCode::DUPLICATE_SEQUENCE_NUMBER, 12);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(12))]);
}

#[test]
fn retries_out_of_order_batch_after_predecessor() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce_first_batch();
    mock.produce(0, "1");
    mock.run();
    mock.produce(0, "2");
    mock.run();
    let first = mock.next_produce();
    let second = mock.next_produce();
    mock.complete_produce(&first, ErrorCode::NOT_ENOUGH_REPLICAS, -1);
    mock.complete_produce(&second, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1);
    mock.advance(Duration::from_millis(300));
    for (expected, offset) in [(&first, 0), (&second, 1)] {
        let retry = mock.next_produce();
        assert_eq!(batches_of(&retry), batches_of(expected));
        mock.complete_produce(&retry, ErrorCode::NONE, offset);
    }
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0)), (vec![2], Ok(1))]);
}

#[test]
fn failed_batch_resets_producer_id() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce_first_batch();
    for value in ["1", "2", "3"] {
        mock.produce(0, value);
        mock.run();
    }
    let first = mock.next_produce();
    let second = mock.next_produce();
    let third = mock.next_produce();
    let responses = [PartitionProduceResponse {
        error_code: ErrorCode::MESSAGE_TOO_LARGE,
        error_message: Some("too large"),
        base_offset: -1,
        ..Default::default()
    }];
    mock.respond_produce(&first, &responses);
    let rejected = DeliveryError::Rejected(ErrorCode::MESSAGE_TOO_LARGE, Some("too large".to_owned()));
    assert_eq!(mock.deliveries(), [(vec![1], Err(rejected))]);
    mock.complete_produce(&second, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1);
    mock.produce(0, "4");
    mock.advance(Duration::from_millis(300));
    assert!(mock.sent.is_empty(), "the third is still in flight under the old id");
    mock.complete_produce(&third, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1);
    mock.advance(Duration::from_millis(300));
    mock.respond_producer_id(78);
    for (sequence, value) in [(0, "2"), (1, "3"), (2, "4")] {
        let sent = mock.next_produce();
        let expected = SentBatch { partition: 0, producer_id: 78, sequence, values: vec![value.to_owned()] };
        assert_eq!(batches_of(&sent), [expected]);
        mock.complete_produce(&sent, ErrorCode::NONE, i64::from(sequence));
    }
    assert_eq!(mock.deliveries().len(), 3);
    assert!(mock.client.is_drained());
}

#[test]
fn splits_oversized_batch() {
    for compression in [Compression::None, Compression::Lz4] {
        let mut mock = MockCluster::ready(&[1], |config| config.producer.compression = compression);
        mock.produce_first_batch();
        for value in ["1", "2", "3"] {
            mock.produce(0, value);
        }
        mock.run();
        mock.produce(0, "4");
        mock.run();
        let first = mock.next_produce();
        let second = mock.next_produce();
        assert_eq!(batches_of(&first)[0].values, ["1", "2", "3"]);
        let before = mock.client.buffered_bytes();
        mock.complete_produce(&first, ErrorCode::MESSAGE_TOO_LARGE, -1);
        assert_eq!(mock.client.buffered_bytes(), before);
        mock.complete_produce(&second, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1);
        mock.advance(Duration::from_millis(300));
        for (sequence, values) in [(1, &["1"][..]), (2, &["2", "3"]), (4, &["4"])] {
            let sent = mock.next_produce();
            assert!(mock.sent.is_empty());
            let values = values.iter().map(|value| (*value).to_owned()).collect();
            assert_eq!(batches_of(&sent), [SentBatch { partition: 0, producer_id: 77, sequence, values }]);
            mock.complete_produce(&sent, ErrorCode::NONE, i64::from(sequence));
        }
        assert_eq!(mock.deliveries(), [(vec![1], Ok(1)), (vec![2, 3], Ok(2)), (vec![4], Ok(4))]);
        assert!(mock.client.is_drained());
    }
}

#[test]
fn in_doubt_batch_is_not_resent_under_new_id() {
    let mut mock = MockCluster::ready(&[1, 2], |_| {});
    mock.produce(0, "1");
    mock.produce(1, "2");
    mock.run();
    mock.respond_producer_id(77);
    let mut requests: Vec<_> = std::mem::take(&mut mock.sent).into();
    requests.sort_by_key(|sent| mock.broker_of(sent));
    mock.break_connection(requests[1].connection);
    mock.complete_produce(&requests[0], ErrorCode::INVALID_RECORD, -1);
    mock.advance(Duration::from_secs(1));
    mock.respond_producer_id(78);
    mock.advance(Duration::from_secs(1));
    assert!(mock.sent.is_empty());
    let deliveries = mock.deliveries();
    assert_eq!(deliveries[0], (vec![1], Err(DeliveryError::Rejected(ErrorCode::INVALID_RECORD, None))));
    assert_eq!(deliveries[1], (vec![2], Err(DeliveryError::TimedOut(Some("reset".to_owned())))));
}

#[test]
fn reinitializes_after_unknown_producer_id() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce(0, "1");
    mock.run();
    mock.respond_producer_id(77);
    let sent = mock.next_produce();
    mock.complete_produce(&sent, ErrorCode::UNKNOWN_PRODUCER_ID, -1);
    mock.advance(Duration::from_millis(300));
    mock.respond_producer_id(78);
    let retry = mock.next_produce();
    assert_eq!(batches_of(&retry)[0].producer_id, 78);
    mock.complete_produce(&retry, ErrorCode::NONE, 0);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0))]);
}

#[test]
fn retries_until_delivery_timeout() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.delivery_timeout = Duration::from_secs(3);
    });
    mock.produce(0, "1");
    mock.run();
    for _ in 0..20 {
        if let Some(sent) = mock.sent.pop_front() {
            mock.complete_produce(&sent, ErrorCode::NOT_ENOUGH_REPLICAS, -1);
        }
        mock.advance(Duration::from_millis(250));
    }
    let timed_out = DeliveryError::TimedOut(Some("NOT_ENOUGH_REPLICAS".to_owned()));
    assert_eq!(mock.deliveries(), [(vec![1], Err(timed_out))]);
    assert!(mock.client.is_drained());
}

#[test]
fn leaderless_partition_times_out() {
    let mut mock = MockCluster::ready(&[-1], |config| {
        non_idempotent(config);
        config.producer.delivery_timeout = Duration::from_secs(3);
    });
    mock.produce(0, "1");
    mock.advance(Duration::from_secs(4));
    let timed_out = DeliveryError::TimedOut(Some("no leader".to_owned()));
    assert_eq!(mock.deliveries(), [(vec![1], Err(timed_out))]);
}

#[test]
fn retries_batch_missing_from_response() {
    let mut mock = MockCluster::ready(&[1], non_idempotent);
    mock.produce(0, "1");
    mock.run();
    let sent = mock.next_produce();
    mock.respond_produce(&sent, &[PartitionProduceResponse { index: 5, ..Default::default() }]);
    assert!(mock.deliveries().is_empty());
    mock.advance(Duration::from_millis(300));
    let retry = mock.next_produce();
    mock.complete_produce(&retry, ErrorCode::NONE, 0);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0))]);
}

#[test]
fn init_producer_id_failure_fails_queued_batches() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.produce(0, "1");
    mock.run();
    let sent = mock.next(ApiKey::InitProducerId);
    let rejected = InitProducerIdResponse { error_code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED, ..Default::default() };
    mock.respond(&sent, &rejected);
    assert_eq!(
        mock.deliveries(),
        [(vec![1], Err(DeliveryError::Rejected(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, None)))]
    );
}

#[test]
fn queue_survives_expired_batch() {
    let mut mock = MockCluster::ready(&[1, 1], |config| {
        non_idempotent(config);
        config.producer.requests_in_flight = 1;
        config.producer.delivery_timeout = Duration::from_secs(5);
    });
    mock.produce(0, "1");
    mock.run();
    let first = mock.next_produce();
    mock.produce(1, "2");
    mock.advance(Duration::from_secs(6));
    assert_eq!(mock.deliveries(), [(vec![2], Err(DeliveryError::TimedOut(None)))]);
    mock.complete_produce(&first, ErrorCode::NONE, 0);
    assert_eq!(mock.deliveries(), [(vec![1], Ok(0))]);
    assert!(mock.client.is_drained() && mock.sent.is_empty());
    mock.produce(1, "3");
    mock.run();
    assert_eq!(batches_of(&mock.next_produce())[0].values, ["3"]);
}

#[test]
fn acks_0_delivers_after_socket_write() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.acks = Acks::None;
        config.producer.buffer_bytes = 100;
    });
    mock.client.expect_writes();
    mock.write();
    mock.produce(0, "1");
    mock.run();
    let sent = mock.next_produce();
    assert!(mock.deliveries().is_empty() && !mock.client.is_drained());
    let record = NewRecord { value: Some(&[b'x'; 100]), ..Default::default() };
    assert_eq!(mock.client.produce(mock.now, TOPIC, None, &record, 0), Err(EnqueueError::Full));
    // The broker discards a partial request, so it is resent.
    mock.break_connection(sent.connection);
    mock.advance(Duration::from_secs(1));
    assert_eq!(batches_of(&mock.next_produce()), batches_of(&sent));
    mock.write();
    assert_eq!(mock.deliveries(), [(vec![1], Ok(-1))]);
    assert!(mock.client.is_drained());
    // A socket that accepts no bytes times out.
    mock.produce(0, "2");
    mock.run();
    let sent = mock.next_produce();
    mock.advance(Duration::from_secs(31));
    assert!(mock.closed.contains(&sent.connection));
}

#[test]
fn sticky_partitioner_skips_leaderless_partitions() {
    let mut mock = MockCluster::ready(&[-1, -1, 2, -1], non_idempotent);
    for value in ["1", "2"] {
        mock.produce(None, value);
        mock.run();
        let sent = mock.next_produce();
        assert_eq!(batches_of(&sent)[0].partition, 2);
        mock.complete_produce(&sent, ErrorCode::NONE, 0);
    }
}

#[test]
fn first_partition_is_configurable() {
    for (first, partition) in [(0, 0), (6, 2), (usize::MAX, 3)] {
        let mut mock = MockCluster::ready(&[1; 4], |config| {
            non_idempotent(config);
            config.producer.first_partition = first;
        });
        mock.produce(None, "1");
        mock.run();
        assert_eq!(batches_of(&mock.next_produce())[0].partition, partition);
    }
}

#[test]
fn oversized_record_fails_after_two_disconnects() {
    let mut mock = MockCluster::ready(&[1], |config| {
        non_idempotent(config);
        config.producer.request_bytes_max = 1000;
    });
    mock.produce(0, &"x".repeat(2000));
    mock.run();
    for _ in 0..2 {
        assert!(mock.deliveries().is_empty());
        let sent = mock.next_produce();
        mock.break_connection(sent.connection);
        mock.advance(Duration::from_secs(1));
    }
    let Some((_, Err(DeliveryError::TooLarge(bytes, reason)))) = mock.deliveries().pop() else {
        panic!("expected TooLarge")
    };
    assert!(bytes > 2000 && reason == "reset");
    assert!(mock.sent.is_empty());
}

#[test]
fn queued_batches_do_not_expire_during_progress() {
    let mut mock = MockCluster::ready(&[1, 1], |config| {
        config.producer.batch_bytes = 1;
        config.producer.requests_in_flight = 1;
        config.producer.delivery_timeout = Duration::from_secs(5);
    });
    mock.produce_first_batch();
    for value in 1..6 {
        mock.produce(value % 2, &value.to_string());
        mock.run();
    }
    // Each request takes most of the delivery timeout.
    let mut taken = Vec::new();
    while !mock.client.is_drained() {
        let sent = mock.next_produce();
        mock.advance(Duration::from_secs(4));
        mock.complete_produce(&sent, ErrorCode::NONE, 0);
        taken.extend(mock.deliveries());
    }
    taken.sort_by_key(|(tokens, _)| tokens[0]);
    assert_eq!(taken, [1, 2, 3, 4, 5].map(|token| (vec![token], Ok(0))));
    // Without progress, queued batches expire.
    mock.produce(0, "6");
    mock.run();
    mock.produce(0, "7");
    let sent = mock.next_produce();
    mock.advance(Duration::from_secs(6));
    assert_eq!(mock.deliveries(), [(vec![7], Err(DeliveryError::TimedOut(None)))]);
    mock.complete_produce(&sent, ErrorCode::NONE, 0);
    assert_eq!(mock.deliveries(), [(vec![6], Ok(0))]);
}

#[test]
fn batch_without_response_is_in_doubt() {
    for (has_response, may_be_written) in [(true, false), (false, true)] {
        let mut mock = MockCluster::ready(&[1], |config| config.producer.delivery_timeout = Duration::from_secs(1));
        mock.produce_first_batch();
        mock.produce(0, "1");
        mock.run();
        let sent = mock.next_produce();
        if has_response {
            mock.complete_produce(&sent, ErrorCode::NOT_ENOUGH_REPLICAS, -1);
        } else {
            mock.break_connection(sent.connection);
        }
        mock.advance(Duration::from_millis(500));
        let retry = mock.next_produce();
        mock.advance(Duration::from_secs(1));
        mock.complete_produce(&retry, ErrorCode::NOT_ENOUGH_REPLICAS, -1);
        let delivery = mock.client.take_delivery().unwrap();
        assert!(matches!(delivery.result, Err(DeliveryError::TimedOut(Some(_)))));
        assert_eq!(delivery.may_be_written, may_be_written);
    }
}

#[test]
fn sequence_gap_resends_only_unwritten_batches() {
    for may_be_written in [false, true] {
        let mut mock = MockCluster::ready(&[1], |_| {});
        mock.produce_first_batch();
        mock.produce(0, "1");
        mock.run();
        if may_be_written {
            let sent = mock.next_produce();
            mock.break_connection(sent.connection);
            mock.advance(Duration::from_secs(1));
        }
        mock.produce(0, "2");
        mock.run();
        // The broker lost previously acknowledged records.
        while mock.sent[0].api == ApiKey::Produce {
            let sent = mock.next_produce();
            mock.complete_produce(&sent, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1);
            if mock.sent.is_empty() {
                mock.advance(Duration::from_millis(300));
            }
        }
        mock.respond_producer_id(78);
        let expected = if may_be_written { vec!["2"] } else { vec!["1", "2"] };
        for (sequence, value) in expected.into_iter().enumerate() {
            let sent = mock.next_produce();
            let retry = &batches_of(&sent)[0];
            assert_eq!((retry.producer_id, retry.sequence, &*retry.values[0]), (78, sequence as i32, value));
            mock.complete_produce(&sent, ErrorCode::NONE, 0);
        }
        let lost: Vec<_> = mock.deliveries().into_iter().filter(|(_, result)| result.is_err()).collect();
        let rejected = DeliveryError::Rejected(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, None);
        assert_eq!(lost, if may_be_written { vec![(vec![1], Err(rejected))] } else { vec![] });
    }
}

#[test]
fn leader_hint_redirects_without_backoff_or_refresh() {
    use corelog_wire::api::produce::{LeaderIdAndEpoch, NodeEndpoint};
    // The cached leader epoch is 3, so the second hint is stale.
    for (leader_epoch, is_followed) in [(4, true), (2, false)] {
        let mut mock = MockCluster::ready(&[1], non_idempotent);
        // Start the refresh backoff, so that only the hint can name the new leader.
        mock.client.refresh_metadata();
        mock.run();
        mock.produce(0, "1");
        mock.run();
        let sent = mock.next_produce();
        let partitions = [PartitionProduceResponse {
            error_code: ErrorCode::NOT_LEADER_OR_FOLLOWER,
            current_leader: LeaderIdAndEpoch { leader_id: 7, leader_epoch },
            ..Default::default()
        }];
        let topics =
            [TopicProduceResponse { name: TOPIC, topic_id: TOPIC_ID, partition_responses: (&partitions).into() }];
        let nodes = [NodeEndpoint { node_id: 7, host: "b", port: 9007, rack: None }];
        let response =
            ProduceResponse { responses: (&topics).into(), node_endpoints: (&nodes).into(), ..Default::default() };
        mock.respond(&sent, &response);
        mock.run();
        let retried: Vec<_> = mock.sent.iter().map(|sent| mock.broker_of(sent)).collect();
        assert_eq!(retried, if is_followed { vec![7] } else { vec![] });
    }
}
