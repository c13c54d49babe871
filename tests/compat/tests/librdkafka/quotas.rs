//! Client quotas with librdkafka: clients over their quota are throttled, and others are unaffected.
//!
//! Only upper bounds on rates are asserted, so a slow machine cannot cause failures.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, WAIT_MAX, decode};
use corelog_wire::api::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::statistics::Statistics;
use rdkafka::{Offset, TopicPartitionList};

const TOPIC: &str = "quotas";
/// Number of one-second quota windows.
const WINDOWS: u32 = 3;
const RECORDS: usize = 500;
const RECORD_BYTES: usize = 1_000;

/// Total throttle time from librdkafka's statistics.
#[derive(Default)]
struct Throttled(Mutex<Duration>);

impl Throttled {
    fn time(&self) -> Duration {
        *self.0.lock().expect("not poisoned")
    }
}

impl ClientContext for Throttled {
    fn stats(&self, statistics: Statistics) {
        let windows = statistics.brokers.values().filter_map(|broker| broker.throttle.as_ref());
        let millis = windows.map(|window| u64::try_from(window.sum).expect("not negative")).sum();
        *self.0.lock().expect("not poisoned") += Duration::from_millis(millis);
    }
}

impl ConsumerContext for Throttled {}

impl ProducerContext for Throttled {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        assert!(result.is_ok(), "delivery failed: {result:?}");
    }
}

fn config(broker: &Broker, client_id: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", broker.bootstrap())
        .set("client.id", client_id)
        .set("statistics.interval.ms", "100");
    config
}

fn start() -> Broker {
    Options::new().cores(2).set("quota.window.num", &WINDOWS.to_string()).start()
}

/// Sets a quota for `client_id`.
fn set_quota(client: &mut Client, client_id: &str, key: &str, value: f64) {
    let entity = [EntityData { entity_type: "client-id", entity_name: Some(client_id) }];
    let ops = [OpData { key, value, remove: false }];
    let entries = [EntryData { entity: (&entity).into(), ops: (&ops).into() }];
    let request = AlterClientQuotasRequest { entries: (&entries).into(), validate_only: false };
    client.send(1, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<AlterClientQuotasRequest<'_>>(&frame, 1).expect("decode response");
    assert!(response.entries.iter().all(|entry| entry.error_code.is_none()));
}

/// Consumes all records. Returns the time since the first record and the throttle time.
fn read(broker: &Broker, client_id: &str) -> (Duration, Duration) {
    let mut config = config(broker, client_id);
    config.set("group.id", "assigned, not joined").set("enable.auto.commit", "false");
    let consumer: BaseConsumer<Throttled> = config.create_with_context(Throttled::default()).expect("a consumer");
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(TOPIC, 0, Offset::Beginning).expect("an offset");
    consumer.assign(&assignment).expect("an assignment");
    let mut started = None;
    for number in 0..RECORDS {
        let message = consumer.poll(WAIT_MAX).expect("a record in time").expect("a record");
        assert_eq!((message.offset(), message.payload_len()), (number as i64, RECORD_BYTES));
        started.get_or_insert_with(Instant::now);
    }
    let took = started.expect("there are records").elapsed();
    (took, consumer.context().time())
}

#[test]
fn consumer_byte_rate_throttles() {
    let mut broker = start();
    let mut client = Client::connect(broker.address()).expect("connect");
    assert!(client.create_topic(TOPIC, 1).expect("response").is_none());
    let value = vec![7; RECORD_BYTES];
    for _ in 0..RECORDS / 10 {
        let mut batch = BatchBuilder::new();
        (0..10).for_each(|_| batch.append(&NewRecord { timestamp: 1, value: Some(&value), ..Default::default() }));
        assert!(client.produce(TOPIC, 0, Some(&batch.build())).expect("response").error.is_none());
    }
    let rate = 100_000;
    set_quota(&mut client, "slow", "consumer_byte_rate", f64::from(rate));
    let (took, throttled) = read(&broker, "slow");
    println!("{} bytes in {took:?} at {rate} B/s, throttled for {throttled:?}", RECORDS * RECORD_BYTES);
    // The allowed burst is the quota of all windows together.
    let allowed = f64::from(rate) * (took.as_secs_f64() + f64::from(WINDOWS));
    assert!(allowed >= (RECORDS * RECORD_BYTES) as f64, "finished too fast: {took:?}");
    assert!(!throttled.is_zero());
    assert_eq!(read(&broker, "fast").1, Duration::ZERO, "throttled without a quota");
    assert!(broker.stop().success());
}

#[test]
fn request_percentage_throttles() {
    let mut broker = start();
    let mut client = Client::connect(broker.address()).expect("connect");
    assert!(client.create_topic(TOPIC, 1).expect("response").is_none());
    // 10 microseconds per second: less than any request takes.
    set_quota(&mut client, "busy", "request_percentage", 0.001);
    let enough = Duration::from_secs(5);
    let run_producer = |client_id: &str, requests_max: usize| {
        let config = config(&broker, client_id);
        let producer: BaseProducer<Throttled> = config.create_with_context(Throttled::default()).expect("a producer");
        let started = Instant::now();
        let mut requests = 0;
        while producer.context().time() < enough && requests < requests_max {
            assert!(started.elapsed() < 2 * WAIT_MAX, "client was not throttled");
            producer
                .send(BaseRecord::<(), _>::to(TOPIC).payload("x"))
                .map_err(|(error, _)| error)
                .expect("enqueue record");
            producer.flush(WAIT_MAX).expect("response");
            requests += 1;
        }
        (requests, started.elapsed(), producer.context().time())
    };
    let (requests, took, throttled) = run_producer("busy", usize::MAX);
    println!("{requests} requests in {took:?}, throttled for {throttled:?}");
    // Each of the two connections may still have up to one window of throttle time pending.
    assert!(2 * (took + Duration::from_secs(1)) >= throttled, "throttle time {throttled:?} was not enforced");
    assert_eq!(run_producer("idle", 100).2, Duration::ZERO, "throttled without a quota");
    assert!(broker.stop().success());
}
