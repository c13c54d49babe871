//! Conditional produce.

use corelog_base::metrics::ConditionalCounts;
use corelog_base::types::ProducerEpoch;
use corelog_storage::Marker;
use corelog_wire::record_batch::conditional::{CONDITIONAL_CONFIG, EXPECTED_OFFSET_HEADER};

use super::*;

/// The base offset, or the error code and message.
type Outcome = Result<i64, (ErrorCode, String)>;

/// A broker with the conditional topic `t`.
struct Fixture {
    host: TestBroker,
    topic: TopicId,
    connection: ConnectionId,
}

impl Fixture {
    fn new(configs: &[(&str, &str)]) -> Self {
        let mut host = TestBroker::new();
        let topic = host.create_topic("t", 1, &[&[(CONDITIONAL_CONFIG, "true")], configs].concat());
        let connection = host.open(1);
        Self { host, topic, connection }
    }

    fn send(&mut self, records: &[u8]) {
        send(&mut self.host, self.connection, &Request { records: Some(records), ..Default::default() });
    }

    fn receive(&mut self) -> Outcome {
        let response = response(12, &self.host.reply(self.connection));
        assert_eq!(response.record_errors, []);
        if response.error.is_none() {
            Ok(response.base_offset)
        } else {
            Err((response.error, response.message.unwrap()))
        }
    }

    fn produce(&mut self, records: &[u8]) -> Outcome {
        self.send(records);
        self.host.commit();
        self.receive()
    }

    fn log_end(&mut self) -> i64 {
        let partition = self.host.partition(self.topic, 0);
        self.host.logs().log_end_offset(partition).0
    }
}

/// Builds a batch. Each record is given as the values of its expected-offset headers.
fn build(mut builder: BatchBuilder, records: &[&[Option<&str>]]) -> Vec<u8> {
    for values in records {
        let mut headers = vec![(&b"other"[..], Some(&b"x"[..]))];
        headers.extend(values.iter().map(|value| (EXPECTED_OFFSET_HEADER.as_bytes(), value.map(str::as_bytes))));
        builder.append(&NewRecord { timestamp: 1_700_000_000_000, key: None, value: Some(b"v"), headers: &headers });
    }
    builder.build()
}

fn expecting(offset: &str) -> Vec<u8> {
    build(BatchBuilder::new(), &[&[Some(offset)]])
}

fn idempotent(epoch: i16, sequence: i32, offset: &str) -> Vec<u8> {
    build(BatchBuilder::new().producer(7, epoch, sequence), &[&[Some(offset)]])
}

fn unmet(index: i64, expected: i64, log_end: i64) -> Outcome {
    let message =
        alloc::format!("Record {index} of the batch expects offset {expected}, but the log end offset is {log_end}");
    Err((ErrorCode::INVALID_RECORD, message))
}

#[test]
fn record_is_appended_only_at_its_offset() {
    let mut f = Fixture::new(&[]);
    assert_eq!(f.produce(&expecting("1")), unmet(0, 1, 0));
    assert_eq!(f.produce(&expecting("0")), Ok(0));
    // Without a producer id, a retry is a new batch.
    assert_eq!(f.produce(&expecting("0")), unmet(0, 0, 1));
    assert_eq!(f.produce(&batch(&["no header"])), Ok(1));
    assert_eq!(f.produce(&expecting("002")), Ok(2));
    assert_eq!(f.produce(&expecting("9223372036854775807")), unmet(0, i64::MAX, 3));
    assert_eq!(f.log_end(), 3);
    assert_eq!(f.host.logs().counts().conditional, ConditionalCounts { met: 2, unmet: 3, malformed: 0 });
}

#[test]
fn other_topics_ignore_the_header() {
    let mut f = Fixture::new(&[]);
    f.host.create_topic("plain", 1, &[]);
    for (offset, records) in [(0, expecting("5")), (1, expecting("five"))] {
        let request = Request { topic: "plain", records: Some(&records), ..Default::default() };
        assert_eq!(produce(&mut f.host, f.connection, &request).base_offset, offset);
    }
}

#[test]
fn every_header_of_a_batch_counts_with_every_codec() {
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    for (codec, stored_as) in codecs.into_iter().flat_map(|codec| [(codec, "producer"), (codec, "lz4")]) {
        let mut f = Fixture::new(&[("compression.type", stored_as)]);
        let mut produce = |records| f.produce(&build(BatchBuilder::new().compression(codec, None), records));
        assert_eq!(produce(&[&[Some("0")], &[Some("0")]]), unmet(1, 0, 0));
        assert_eq!(produce(&[&[Some("1")], &[Some("1")]]), unmet(0, 1, 0));
        assert_eq!(produce(&[&[Some("0"), Some("1")]]), unmet(0, 1, 0));
        assert_eq!(produce(&[&[Some("0"), Some("0")], &[], &[Some("2")]]), Ok(0));
        assert_eq!(produce(&[&[], &[Some("3")]]), unmet(1, 3, 3));
        assert_eq!(produce(&[&[], &[Some("4")]]), Ok(3));
        assert_eq!(f.log_end(), 5);
    }
}

#[test]
fn malformed_header_is_refused() {
    let mut f = Fixture::new(&[]);
    let values = ["", "+1", "-1", " 1", "1\n", "1.0", "0x1", "١", "\0\0\0\0\0\0\0\x01", "9223372036854775808"];
    for value in values.map(Some).into_iter().chain([None]) {
        let message = "Record 1 of the batch has a corelog-expected-offset that is not a decimal offset";
        let outcome = f.produce(&build(BatchBuilder::new(), &[&[Some("9")], &[value]]));
        assert_eq!(outcome, Err((ErrorCode::INVALID_RECORD, message.into())), "{value:?}");
    }
    assert_eq!((f.log_end(), f.host.logs().counts().conditional.malformed), (0, 11));
}

#[test]
fn refusal_waits_for_the_record_that_took_the_offset() {
    let mut f = Fixture::new(&[]);
    f.send(&expecting("0"));
    f.connection = f.host.open(2);
    f.send(&expecting("0"));
    assert_eq!(f.host.try_reply(f.connection), None);
    f.host.commit();
    assert_eq!(f.receive(), unmet(0, 0, 1));
}

#[test]
fn refusal_that_is_not_final_times_out() {
    let mut f = Fixture::new(&[]);
    f.send(&expecting("0"));
    f.connection = f.host.open(2);
    f.send(&expecting("0"));
    f.host.advance_ms(30_001);
    let response = response(12, &f.host.reply(f.connection));
    assert_eq!((response.error, response.message), (ErrorCode::REQUEST_TIMED_OUT, None));
}

#[test]
fn retry_of_a_stored_batch_succeeds() {
    let mut f = Fixture::new(&[]);
    assert_eq!(f.produce(&idempotent(0, 0, "0")), Ok(0));
    assert_eq!(f.produce(&expecting("1")), Ok(1));
    assert_eq!(f.produce(&idempotent(0, 0, "0")), Ok(0));

    f.host.restart();
    f.connection = f.host.open(2);
    assert_eq!(f.produce(&idempotent(0, 0, "0")), Ok(0));
    assert_eq!(f.log_end(), 2);
}

/// Clients either raise their epoch after a refusal or use the sequence again.
#[test]
fn idempotent_producer_continues_after_a_refusal() {
    let mut f = Fixture::new(&[]);
    assert_eq!(f.produce(&idempotent(0, 0, "5")), unmet(0, 5, 0));
    // The batch that was pipelined after it must not make it look stored.
    assert_eq!(f.produce(&idempotent(0, 1, "0")).unwrap_err().0, ErrorCode::NOT_ENOUGH_REPLICAS);
    assert_eq!(f.produce(&idempotent(0, 0, "0")), Ok(0));
    assert_eq!(f.produce(&idempotent(0, 1, "1")), Ok(1));

    // No batch awaits a retry any more, so a gap is the producer's fault.
    assert_eq!(f.produce(&idempotent(0, 2, "0")), unmet(0, 0, 2));
    assert_eq!(f.produce(&idempotent(0, 3, "2")).unwrap_err().0, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    assert_eq!(f.produce(&idempotent(0, 2, "2")), Ok(2));

    assert_eq!(f.produce(&idempotent(0, 3, "0")), unmet(0, 0, 3));
    assert_eq!(f.produce(&idempotent(1, 0, "0")), unmet(0, 0, 3));
    assert_eq!(f.produce(&idempotent(2, 0, "3")), Ok(3));
}

#[test]
fn markers_and_aborted_records_take_offsets() {
    let mut f = Fixture::new(&[]);
    let now = f.host.now;
    let log = f.host.partition(f.topic, 0);
    let bytes = build(BatchBuilder::new().producer(9, 0, 0).transactional(true), &[&[]]);
    let rules = record_batch::ProduceRules { now_ms: now.wall_ms, ..Default::default() };
    let (batch, validated) = record_batch::validate(&bytes, &rules).unwrap();
    f.host.logs().append(now, log, &batch, &validated, corelog_storage::Reserve::Denied).unwrap();
    assert_eq!(f.produce(&expecting("0")), unmet(0, 0, 1));

    let producer_epoch = ProducerEpoch(0);
    let abort =
        Marker { producer_id: 9, producer_epoch, coordinator_epoch: 0, is_commit: false, transaction_version: 1 };
    f.host.logs().append_marker(now, log, abort).unwrap();
    assert_eq!(f.produce(&expecting("1")), unmet(0, 1, 2));
    assert_eq!(f.produce(&expecting("2")), Ok(2));
}

fn warnings(host: &TestBroker, text: &str) -> usize {
    host.messages.iter().filter(|(_, message)| message.contains(text)).count()
}

#[test]
fn every_shard_reports_a_refused_producer_with_other_partitions() {
    let mut host = TestBroker::with_shards(2, |_| {});
    host.create_topic("t", 1, &[(CONDITIONAL_CONFIG, "true")]);
    host.create_topic("ordinary", 2, &[]);
    host.produce("t", 1, &idempotent(0, 0, "0"));
    host.produce("t", 1, &idempotent(0, 1, "0"));
    assert_eq!(warnings(&host, "also writes to"), 0);

    host.advance_ms(60_000);
    host.produce("ordinary", 2, &idempotent(1, 0, "ignored"));
    for epoch in 1..3 {
        host.produce("t", 1, &idempotent(epoch, 0, "0"));
        assert_eq!(warnings(&host, "also writes to ordinary-"), 2, "once per shard and interval");
    }
}

#[test]
fn a_batch_that_is_repeated_in_a_new_epoch_is_reported() {
    let mut host = TestBroker::new();
    host.create_topic("ordinary", 1, &[]);
    // New records in a new epoch, an ordinary retry, and a retry in a new epoch.
    for (epoch, timestamp) in
        [(0, 1_700_000_000_000), (1, 1_700_000_000_001), (1, 1_700_000_000_001), (2, 1_700_000_000_001)]
    {
        let mut builder = BatchBuilder::new().producer(7, epoch, 0);
        builder.append(&NewRecord { timestamp, key: None, value: Some(b"v"), headers: &[] });
        host.produce("ordinary", 1, &builder.build());
    }
    assert_eq!(warnings(&host, "ordinary-0: offset 2 probably repeats offset 1"), 1);
    assert_eq!(host.logs().counts().epoch_bumps.suspected_duplicates, 1);
}
