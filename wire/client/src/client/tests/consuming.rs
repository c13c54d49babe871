//! Consumer positions, fetching and error recovery.

use std::ops::ControlFlow;

use corelog_wire::api::fetch::{
    AbortedTransaction, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use corelog_wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::primitives::Records;
use corelog_wire::record_batch::BatchBuilder;

use super::*;
use crate::consumer::{Fetched, ReadError};

/// A batch of records whose values are their offsets.
fn batch(base_offset: i64, count: i64, configure: impl FnOnce(BatchBuilder) -> BatchBuilder) -> Vec<u8> {
    let mut builder = configure(BatchBuilder::new().base_offset(base_offset));
    for offset in base_offset..base_offset + count {
        let value = offset.to_string();
        builder.append(&NewRecord { timestamp: offset, value: Some(value.as_bytes()), ..Default::default() });
    }
    builder.build()
}

fn plain(base_offset: i64, count: i64) -> Vec<u8> {
    batch(base_offset, count, |builder| builder)
}

fn offsets_of(fetched: &Fetched) -> Vec<i64> {
    let mut offsets = Vec::new();
    let end = fetched.records(|record| {
        assert_eq!(record.value, Some(record.offset.to_string().as_bytes()));
        offsets.push(record.offset);
        ControlFlow::<()>::Continue(())
    });
    assert_eq!(end, Ok(ControlFlow::Continue(())));
    offsets
}

impl MockCluster {
    fn fetched(&mut self) -> Fetched {
        match self.client.take_read() {
            Some(ReadEvent::Fetched(fetched)) => fetched,
            other => panic!("{other:?}"),
        }
    }

    /// Pops the next Fetch request and its `(partition, offset)` pairs.
    fn fetch(&mut self) -> (SentRequest, Vec<(i32, i64)>) {
        let sent = self.next(ApiKey::Fetch);
        let request: FetchRequest<'_> = sent.decode();
        let offsets = request.topics.iter().flat_map(|topic| topic.partitions);
        let offsets = offsets.map(|partition| (partition.partition, partition.fetch_offset)).collect();
        (sent, offsets)
    }

    fn respond_fetch(&mut self, sent: &SentRequest, partitions: &[PartitionData<'_>]) {
        let topics = [FetchableTopicResponse { topic: TOPIC, topic_id: TOPIC_ID, partitions: partitions.into() }];
        self.respond(sent, &FetchResponse { responses: (&topics).into(), ..Default::default() });
        self.run();
    }

    fn respond_records(&mut self, sent: &SentRequest, records: &[u8], end: i64) {
        let data = PartitionData {
            high_watermark: end,
            last_stable_offset: end,
            log_start_offset: 0,
            records: Some(Records::Slice(records)),
            ..Default::default()
        };
        self.respond_fetch(sent, &[data]);
    }

    fn respond_offset(&mut self, sent: &SentRequest, error_code: ErrorCode, offset: i64) {
        let partitions = [ListOffsetsPartitionResponse { error_code, offset, ..Default::default() }];
        let topics = [ListOffsetsTopicResponse { name: TOPIC, partitions: (&partitions).into() }];
        self.respond(sent, &ListOffsetsResponse { topics: (&topics).into(), ..Default::default() });
        self.run();
    }
}

fn consuming_at(offset: i64, configure: impl FnOnce(&mut ClientConfig)) -> MockCluster {
    let mut mock = MockCluster::ready(&[1], configure);
    mock.client.assign(TOPIC, 0, Position::Offset(offset));
    mock.run();
    mock
}

#[test]
fn request_behind_long_poll_does_not_time_out() {
    let mut mock = consuming_at(0, |config| {
        config.request_timeout = Duration::from_secs(2);
        config.consumer.wait_max = Duration::from_secs(60);
    });
    mock.fetch();
    let sent_at = mock.now;
    mock.client.refresh_metadata();
    mock.now += Duration::from_secs(1);
    mock.poll();
    mock.next(ApiKey::Metadata);

    mock.now = sent_at + Duration::from_secs(61);
    mock.poll();
    assert_eq!(mock.closed, []);

    mock.now = sent_at + Duration::from_secs(62);
    mock.poll();
    assert_eq!(mock.client.failures().next().unwrap().1, &ConnectionError::TimedOut(ApiKey::Fetch));
}

#[test]
fn resolves_position_at_leader() {
    for (position, timestamp) in [(Position::Beginning, -2), (Position::End, -1), (Position::Timestamp(55), 55)] {
        let mut mock = MockCluster::ready(&[2], |_| {});
        mock.client.assign(TOPIC, 0, position);
        mock.run();
        let sent = mock.next(ApiKey::ListOffsets);
        assert_eq!(mock.broker_of(&sent), 2);
        let request: ListOffsetsRequest<'_> = sent.decode();
        let partition = request.topics.first().unwrap().partitions.first().unwrap();
        assert_eq!((partition.timestamp, partition.current_leader_epoch, request.isolation_level), (timestamp, 3, 1));
        assert_eq!(mock.client.position(TOPIC, 0), None);
        mock.respond_offset(&sent, ErrorCode::NONE, 41);
        assert_eq!(mock.client.position(TOPIC, 0), Some(41));
        assert_eq!(mock.fetch().1, [(0, 41)]);
    }
}

#[test]
fn future_timestamp_resolves_to_end() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.client.assign(TOPIC, 0, Position::Timestamp(55));
    mock.run();
    let sent = mock.next(ApiKey::ListOffsets);
    mock.respond_offset(&sent, ErrorCode::NONE, -1);
    let sent = mock.next(ApiKey::ListOffsets);
    let request: ListOffsetsRequest<'_> = sent.decode();
    assert_eq!(request.topics.first().unwrap().partitions.first().unwrap().timestamp, -1);
}

#[test]
fn fetches_in_order_with_backpressure() {
    let mut mock = consuming_at(2, |_| {});
    let (sent, offsets) = mock.fetch();
    assert_eq!((offsets, sent.version), (vec![(0, 2)], 18));
    // The first batch begins before the offset, the last one is cut off.
    let records = [plain(0, 4), plain(4, 1), plain(5, 3)[..70].to_vec()].concat();
    mock.respond_records(&sent, &records, 9);
    mock.advance(Duration::from_secs(5));
    assert!(mock.sent.is_empty());
    assert_eq!(mock.client.position(TOPIC, 0), Some(2));
    let fetched = mock.fetched();
    assert_eq!(mock.client.position(TOPIC, 0), Some(5));
    assert_eq!(offsets_of(&fetched), [2, 3, 4]);
    assert_eq!((fetched.from, fetched.next, fetched.end, fetched.is_at_end()), (2, 5, 9, false));
    mock.run();
    let (sent, offsets) = mock.fetch();
    assert_eq!(offsets, [(0, 5)]);
    mock.respond_records(&sent, &plain(5, 4), 9);
    assert!(mock.fetched().is_at_end());
    mock.run();
    let (sent, offsets) = mock.fetch();
    assert_eq!(offsets, [(0, 9)]);
    mock.respond_records(&sent, &[], 9);
    let fetched = mock.fetched();
    assert!(offsets_of(&fetched).is_empty() && fetched.is_at_end());
}

#[test]
fn handles_offset_gaps_and_codecs() {
    for compression in Compression::ALL {
        let mut mock = consuming_at(0, |_| {});
        let (sent, _) = mock.fetch();
        let records = [batch(3, 2, |builder| builder.compression(compression, None)), plain(10, 1)].concat();
        mock.respond_records(&sent, &records, 20);
        let fetched = mock.fetched();
        assert_eq!((offsets_of(&fetched), fetched.next), (vec![3, 4, 10], 11), "{compression}");
    }
}

#[test]
fn skips_empty_batches() {
    let mut mock = consuming_at(0, |_| {});
    let (sent, _) = mock.fetch();
    mock.respond_records(&sent, &BatchBuilder::new().last_offset_delta(6).build(), 7);
    let fetched = mock.fetched();
    assert_eq!((offsets_of(&fetched).len(), fetched.next, fetched.is_at_end()), (0, 7, true));
}

#[test]
fn record_visitor_can_stop_early() {
    let mut mock = consuming_at(0, |_| {});
    let (sent, _) = mock.fetch();
    mock.respond_records(&sent, &plain(0, 4), 4);
    let fetched = mock.fetched();
    let mut left = 2;
    let end = fetched.records(|record| {
        left -= 1;
        if left == 0 { ControlFlow::Break(record.offset) } else { ControlFlow::Continue(()) }
    });
    assert_eq!(end, Ok(ControlFlow::Break(1)));
}

#[test]
fn skips_aborted_and_control_records() {
    use corelog_wire::record_batch::{ControlType, end_transaction_marker, set_base_offset};
    let transactional =
        |base: i64, producer: i64| batch(base, 2, move |builder| builder.producer(producer, 0, 0).transactional(true));
    let marker = |kind, producer, offset| {
        let mut bytes = end_transaction_marker(kind, producer, 0, 0, 0);
        set_base_offset(&mut bytes, offset);
        bytes
    };
    let records = [
        transactional(0, 7), // aborted
        transactional(2, 8), // committed
        plain(4, 1),
        marker(ControlType::Abort, 7, 5),
        marker(ControlType::Commit, 8, 6),
        transactional(7, 7), // the next transaction of the same producer, committed
        marker(ControlType::Commit, 7, 9),
    ]
    .concat();
    let aborted = [AbortedTransaction { producer_id: 7, first_offset: 0 }];
    for (committed_only, expected) in [(true, vec![2, 3, 4, 7, 8]), (false, vec![0, 1, 2, 3, 4, 7, 8])] {
        let mut mock = consuming_at(0, |config| config.consumer.read_committed = committed_only);
        let (sent, _) = mock.fetch();
        assert_eq!(sent.decode::<FetchRequest<'_>>().isolation_level, i8::from(committed_only));
        let data = PartitionData {
            high_watermark: 12,
            last_stable_offset: 10,
            aborted_transactions: committed_only.then_some((&aborted).into()),
            records: Some(Records::Slice(&records)),
            ..Default::default()
        };
        mock.respond_fetch(&sent, &[data]);
        let fetched = mock.fetched();
        assert_eq!(offsets_of(&fetched), expected);
        assert_eq!((fetched.next, fetched.is_at_end()), (10, committed_only));
    }
}

#[test]
fn reports_corrupt_batch_after_valid_records() {
    let mut corrupt = plain(2, 1);
    *corrupt.last_mut().unwrap() ^= 1;
    for check_crcs in [true, false] {
        let mut mock = consuming_at(0, |config| config.consumer.check_crcs = check_crcs);
        let (sent, _) = mock.fetch();
        mock.respond_records(&sent, &[plain(0, 2), corrupt.clone()].concat(), 3);
        let fetched = mock.fetched();
        let mut seen = 0;
        let end = fetched.records(|_| {
            seen += 1;
            ControlFlow::<()>::Continue(())
        });
        match check_crcs {
            true => {
                let fault = end.unwrap_err();
                assert_eq!((fault.offset, seen), (2, 2));
                assert!(fault.to_string().contains("the batch at offset 2 cannot be read: CRC mismatch"), "{fault}");
            }
            // The flipped bit makes the zigzag-encoded header count negative.
            false => assert!(end.unwrap_err().reason.contains("record 0")),
        }
    }
}

#[test]
fn follows_leader_change() {
    let mut mock = consuming_at(5, |_| {});
    let (sent, _) = mock.fetch();
    mock.leaders = vec![3];
    let data = PartitionData { error_code: ErrorCode::NOT_LEADER_OR_FOLLOWER, ..Default::default() };
    mock.respond_fetch(&sent, &[data]);
    mock.advance(Duration::from_millis(300));
    let (sent, offsets) = mock.fetch();
    assert_eq!((mock.broker_of(&sent), offsets), (3, vec![(0, 5)]));
    mock.break_connection(sent.connection);
    mock.advance(Duration::from_secs(1));
    assert_eq!(mock.fetch().1, [(0, 5)]);
    assert!(mock.client.take_read().is_none());
}

#[test]
fn reports_fatal_error_once() {
    for (code, error) in [
        (ErrorCode::OFFSET_OUT_OF_RANGE, ReadError::OutOfRange(5)),
        (ErrorCode::TOPIC_AUTHORIZATION_FAILED, ReadError::Rejected(ErrorCode::TOPIC_AUTHORIZATION_FAILED)),
    ] {
        let mut mock = consuming_at(5, |_| {});
        let (sent, _) = mock.fetch();
        mock.respond_fetch(&sent, &[PartitionData { error_code: code, ..Default::default() }]);
        match mock.client.take_read() {
            Some(ReadEvent::Failed { partition: 0, error: actual, .. }) => assert_eq!(actual, error),
            other => panic!("{other:?}"),
        }
        mock.advance(Duration::from_secs(5));
        assert!(mock.sent.is_empty() && mock.client.take_read().is_none());
        mock.client.assign(TOPIC, 0, Position::Offset(1));
        mock.run();
        assert_eq!(mock.fetch().1, [(0, 1)]);
    }
}

#[test]
fn fetch_excludes_partitions_with_buffered_records() {
    let mut mock = MockCluster::ready(&[1, 1, 1], |_| {});
    for partition in 0..3 {
        mock.client.assign(TOPIC, partition, Position::Offset(10 * i64::from(partition)));
    }
    mock.run();
    let (sent, mut offsets) = mock.fetch();
    offsets.sort_unstable();
    assert_eq!(offsets, [(0, 0), (1, 10), (2, 20)]);
    let a = plain(0, 1);
    let c = plain(20, 2);
    let data = |partition_index, records| PartitionData {
        partition_index,
        high_watermark: 100,
        records: Some(Records::Slice(records)),
        ..Default::default()
    };
    // Respond out of order and omit one partition.
    mock.respond_fetch(&sent, &[data(2, &c), data(0, &a)]);
    mock.advance(Duration::from_millis(300));
    let (_, offsets) = mock.fetch();
    assert_eq!(offsets, [(1, 10)], "the other partitions have buffered records");
    assert_eq!(offsets_of(&mock.fetched()), [0]);
    mock.client.unassign(TOPIC, 2);
    assert!(mock.client.take_read().is_none(), "unassigning discards buffered records");
    mock.advance(Duration::from_secs(1));
    assert!(mock.sent.is_empty(), "one fetch at a time to a broker");
}

#[test]
fn partial_response_extends_deadline() {
    let mut mock = consuming_at(0, |_| {});
    let (sent, _) = mock.fetch();
    let records = plain(0, 5);
    let data = PartitionData { high_watermark: 5, records: Some(Records::Slice(&records)), ..Default::default() };
    let partitions = [data];
    let topics =
        [FetchableTopicResponse { topic: TOPIC, topic_id: TOPIC_ID, partitions: partitions.as_slice().into() }];
    let response = FetchResponse { responses: (&topics).into(), ..Default::default() };
    let bytes = encode_response(sent.correlation_id, sent.api, sent.version, &response).unwrap().concat();
    mock.pending.get_mut(&sent.connection).unwrap().pop_front();
    for chunk in bytes.chunks(bytes.len() / 10) {
        mock.advance(Duration::from_secs(20));
        mock.receive(sent.connection, chunk);
    }
    assert_eq!(offsets_of(&mock.fetched()), [0, 1, 2, 3, 4]);
    mock.run();
    mock.advance(Duration::from_secs(40));
    assert_eq!(mock.closed, [sent.connection], "a silent connection times out");
}

#[test]
fn pauses_fetching_when_buffer_is_full() {
    let mut mock = MockCluster::ready(&[1, 1], |config| config.consumer.bytes_max = 50);
    mock.client.assign(TOPIC, 0, Position::Offset(0));
    mock.run();
    let (sent, _) = mock.fetch();
    mock.respond_records(&sent, &plain(0, 5), 9);
    mock.client.assign(TOPIC, 1, Position::Offset(0));
    mock.run();
    assert!(mock.sent.is_empty(), "the buffer is full");
    assert_eq!(mock.fetched().next, 5);
    mock.run();
    let (_, mut offsets) = mock.fetch();
    offsets.sort_unstable();
    assert_eq!(offsets, [(0, 5), (1, 0)]);
}

#[test]
fn rotates_partition_order() {
    let mut mock = MockCluster::ready(&[1; 5], |_| {});
    (0..5).for_each(|partition| mock.client.assign(TOPIC, partition, Position::Offset(0)));
    mock.run();
    let mut first = std::collections::BTreeSet::new();
    for _ in 0..5 {
        let (sent, offsets) = mock.fetch();
        assert_eq!(offsets.len(), 5);
        first.insert(offsets[0].0);
        let empty = |partition_index| PartitionData { partition_index, records: None, ..Default::default() };
        mock.respond_fetch(&sent, &[0, 1, 2, 3, 4].map(empty));
        (0..5).for_each(|_| assert_eq!(mock.fetched().next, 0));
        mock.run();
    }
    assert_eq!(first.len(), 5);
}

#[test]
fn reassigning_discards_buffered_records() {
    let mut mock = consuming_at(0, |_| {});
    let (sent, _) = mock.fetch();
    mock.respond_records(&sent, &plain(0, 3), 3);
    mock.client.assign(TOPIC, 0, Position::Offset(1));
    mock.run();
    assert!(mock.client.take_read().is_none());
    assert_eq!(mock.fetch().1, [(0, 1)]);
}

#[test]
fn reports_stall_reason_until_recovery() {
    let mut mock = consuming_at(0, |_| {});
    let (sent, _) = mock.fetch();
    assert_eq!(mock.client.read_stall_reason(), None);
    mock.break_connection(sent.connection);
    let reason = mock.client.read_stall_reason().unwrap();
    assert_eq!(reason, "partition 0 of topic t cannot be read: broker 1 at b:9001: reset");
    mock.advance(Duration::from_secs(1));
    let (sent, _) = mock.fetch();
    mock.respond_fetch(&sent, &[PartitionData { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..Default::default() }]);
    let reason = mock.client.read_stall_reason().unwrap();
    assert_eq!(reason, "partition 0 of topic t cannot be read: KAFKA_STORAGE_ERROR");
    mock.advance(Duration::from_secs(1));
    let (sent, _) = mock.fetch();
    mock.respond_records(&sent, &plain(0, 1), 1);
    assert_eq!(mock.client.read_stall_reason(), None);
}

#[test]
fn retries_unreachable_leader() {
    let mut mock = MockCluster::ready(&[2], |_| {});
    mock.client.assign(TOPIC, 0, Position::Offset(0));
    for _ in 0..2 {
        mock.poll();
        let (id, tried) = mock.connecting.pop_front().expect("the leader is tried");
        assert_eq!(tried, address(2));
        mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
        // Only a metadata refresh happens during the backoff.
        mock.run();
        assert!(mock.sent.is_empty());
        mock.now = mock.client.deadline(mock.now).unwrap();
    }
    mock.run();
    assert_eq!(mock.fetch().1, [(0, 0)]);
}

#[test]
fn recreated_topic_invalidates_position() {
    for (offset, is_lost) in [(5, true), (0, false)] {
        let mut mock = consuming_at(offset, |_| {});
        let (sent, _) = mock.fetch();
        mock.topic_id = TopicId([8; 16]);
        let data = PartitionData { error_code: ErrorCode::UNKNOWN_TOPIC_ID, ..Default::default() };
        mock.respond_fetch(&sent, &[data]);
        mock.advance(Duration::from_millis(300));
        if is_lost {
            assert!(mock.sent.is_empty(), "the position belongs to the old topic");
            match mock.client.take_read() {
                Some(ReadEvent::Failed { error, .. }) => assert_eq!(error, ReadError::OutOfRange(offset)),
                other => panic!("{other:?}"),
            }
            mock.client.assign(TOPIC, 0, Position::Offset(3));
            mock.run();
        }
        let (sent, offsets) = mock.fetch();
        assert_eq!(offsets, [(0, if is_lost { 3 } else { 0 })]);
        let request: FetchRequest<'_> = sent.decode();
        assert_eq!(request.topics.first().unwrap().topic_id, mock.topic_id);
    }
}

#[test]
fn leader_hint_redirects_without_backoff_or_refresh() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    // Start the refresh backoff, so that only the hint can name the new leader.
    mock.client.refresh_metadata();
    mock.run();
    mock.client.assign(TOPIC, 0, Position::Offset(5));
    mock.run();
    let (sent, _) = mock.fetch();
    let mut data = PartitionData { error_code: ErrorCode::NOT_LEADER_OR_FOLLOWER, ..Default::default() };
    data.current_leader.leader_id = 2;
    data.current_leader.leader_epoch = 4;
    mock.respond_fetch(&sent, &[data]);
    let (sent, offsets) = mock.fetch();
    assert_eq!((mock.broker_of(&sent), offsets), (2, vec![(0, 5)]));
}
