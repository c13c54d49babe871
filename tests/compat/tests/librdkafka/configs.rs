//! DescribeConfigs and AlterConfigs with librdkafka.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use corelog_tests::harness::broker::Broker;
use pollster::block_on;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, ConfigResource, ConfigSource, NewTopic, ResourceSpecifier, TopicReplication,
};
use rdkafka::client::{ClientContext, DefaultClientContext};
use rdkafka::config::ClientConfig;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};

const WAIT_MAX: Duration = Duration::from_secs(30);

const TOPIC: &str = "settings";

fn admin(broker: &Broker) -> AdminClient<DefaultClientContext> {
    ClientConfig::new().set("bootstrap.servers", broker.bootstrap()).create().expect("valid config")
}

fn describe(broker: &Broker, resource: ResourceSpecifier<'_>) -> Result<ConfigResource, RDKafkaErrorCode> {
    let mut described = block_on(admin(broker).describe_configs([&resource], &AdminOptions::new())).expect("response");
    assert_eq!(described.len(), 1);
    described.remove(0)
}

/// Sends AlterConfigs. The Rust binding drops per-resource errors, so callers check the resulting config instead.
fn alter(broker: &Broker, specifier: ResourceSpecifier<'_>, settings: &[(&str, &str)]) {
    let entries: HashMap<&str, &str> = settings.iter().copied().collect();
    let change = AlterConfig { specifier, entries };
    let results = block_on(admin(broker).alter_configs([&change], &AdminOptions::new())).expect("response");
    assert_eq!(results.len(), 1);
}

/// The delivery error, if any, of each record.
#[derive(Default)]
struct Outcomes(Mutex<Vec<Option<RDKafkaErrorCode>>>);

impl ClientContext for Outcomes {}

impl ProducerContext for Outcomes {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let error = result.as_ref().err().and_then(|(error, _)| error.rdkafka_error_code());
        self.0.lock().expect("not poisoned").push(error);
    }
}

/// Produces one record per value length and returns the delivery errors.
fn outcomes(broker: &Broker, lengths: &[usize]) -> Vec<Option<RDKafkaErrorCode>> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap()).set("message.timeout.ms", "110000");
    let producer: BaseProducer<Outcomes> = config.create_with_context(Outcomes::default()).expect("valid config");
    for length in lengths {
        producer.send(BaseRecord::<(), _>::to(TOPIC).payload(&vec![7_u8; *length])).expect("enqueue record");
        producer.flush(WAIT_MAX).expect("response");
    }
    producer.context().0.lock().expect("not poisoned").clone()
}

/// Returns the value and source of a topic config.
fn setting(broker: &Broker, name: &str) -> (Option<String>, ConfigSource) {
    let described = describe(broker, ResourceSpecifier::Topic(TOPIC)).expect("described");
    let entry = described.entries.into_iter().find(|entry| entry.name == name).expect("listed");
    assert!(!entry.is_read_only && !entry.is_sensitive);
    (entry.value, entry.source)
}

#[test]
fn topic_configs_persist() {
    let mut broker = Broker::start();
    let new = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(1)).set("retention.ms", "1000000");
    let created = block_on(admin(&broker).create_topics([&new], &AdminOptions::new())).expect("response");
    assert_eq!(created, [Ok(TOPIC.to_string())]);
    let text = |value: &str| Some(value.to_string());
    assert_eq!(setting(&broker, "retention.ms"), (text("1000000"), ConfigSource::DynamicTopic));
    assert_eq!(setting(&broker, "max.message.bytes"), (text("1048588"), ConfigSource::Default));

    let of_broker = describe(&broker, ResourceSpecifier::Broker(1)).expect("described");
    let entry = of_broker.get("num.partitions").expect("listed");
    assert_eq!((entry.value.as_deref(), entry.is_read_only), (Some("1"), true));
    let unknown = describe(&broker, ResourceSpecifier::Topic("none")).expect("response");
    assert!(unknown.entries.is_empty());

    let topic = ResourceSpecifier::Topic(TOPIC);
    alter(&broker, topic, &[("max.message.bytes", "2000")]);
    alter(&broker, topic, &[("max.message.bytes", "many")]);
    for _ in 0..2 {
        assert_eq!(setting(&broker, "max.message.bytes"), (text("2000"), ConfigSource::DynamicTopic));
        assert_eq!(setting(&broker, "retention.ms"), (text("604800000"), ConfigSource::Default));
        let status = broker.stop();
        assert!(status.success(), "{status} after SIGTERM; stderr:\n{}", broker.stderr());
        broker.restart();
    }
}

#[test]
fn dynamic_broker_configs_persist() {
    let mut broker = Broker::start();
    let new = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(1));
    let created = block_on(admin(&broker).create_topics([&new], &AdminOptions::new())).expect("response");
    assert_eq!(created, [Ok(TOPIC.to_string())]);
    let this = ResourceSpecifier::Broker(1);
    alter(&broker, this, &[("message.max.bytes", "2000"), ("log.retention.ms", "-1")]);
    for rejected in ["num.partitions", "log.segment.bytes"] {
        alter(&broker, this, &[(rejected, "3")]);
    }
    let text = |value: &str| Some(value.to_string());
    for _ in 0..2 {
        assert_eq!(setting(&broker, "max.message.bytes"), (text("2000"), ConfigSource::DynamicBroker));
        assert_eq!(setting(&broker, "retention.ms"), (text("-1"), ConfigSource::DynamicBroker));
        assert_eq!(outcomes(&broker, &[1000, 3000]), [None, Some(RDKafkaErrorCode::MessageSizeTooLarge)]);
        let status = broker.stop();
        assert!(status.success(), "{status} after SIGTERM; stderr:\n{}", broker.stderr());
        broker.restart();
    }
}
