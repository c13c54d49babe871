//! Client-visible effects of broker configs: connection limits, `compression.type` and Kafka's `server.properties`.

use std::fmt::Write as _;
use std::io::Write as _;

use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, new_work_dir};
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::wait_until;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, DescribeConfigsRequest, DescribeConfigsResource};
use corelog_wire::api::describe_producers::{DescribeProducersRequest, TopicRequest};
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, SET_OPERATION,
};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

/// Connects and checks that the broker responds.
fn connect(broker: &Broker) -> Client {
    let mut client = Client::connect(broker.address()).expect("connect");
    client.send(2, &ApiVersionsRequest::default()).expect("send request");
    client.receive().expect("response");
    client
}

fn is_rejected(broker: &Broker) -> bool {
    Client::connect(broker.address()).is_ok_and(|mut client| client.is_closed_by_broker())
}

/// Sets a cluster-wide dynamic broker config.
fn set(client: &mut Client, name: &str, value: &str) -> ErrorCode {
    let configs = [AlterableConfig { name, config_operation: SET_OPERATION, value: Some(value) }];
    let resources =
        [AlterConfigsResource { resource_type: BROKER_RESOURCE, resource_name: "", configs: (&configs).into() }];
    let request = IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    client.send(1, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<IncrementalAlterConfigsRequest<'_>>(&frame, 1).expect("decode response");
    response.responses.first().expect("one result").error_code
}

#[test]
fn connection_limits_are_dynamic() {
    let mut broker = Options::new().set("max.connections.per.ip", "3").start();
    let mut clients: Vec<Client> = (0..3).map(|_| connect(&broker)).collect();
    assert!(is_rejected(&broker));
    assert_eq!(set(&mut clients[0], "max.connections.per.ip.overrides", "127.0.0.1:4"), ErrorCode::NONE);
    clients.push(connect(&broker));
    assert!(is_rejected(&broker));
    assert_eq!(set(&mut clients[0], "max.connections", "2"), ErrorCode::NONE);
    assert_eq!(
        set(&mut clients[3], "max.connections", "0"),
        ErrorCode::INVALID_REQUEST,
        "existing connections stay open"
    );
    let status = broker.stop();
    assert!(status.success(), "{status} after SIGTERM; stderr:\n{}", broker.stderr());
    drop(clients);
    broker.restart();
    let clients = [connect(&broker), connect(&broker)];
    assert!(is_rejected(&broker), "the limit must survive a restart");
    drop(clients);
}

#[test]
fn connection_limits_apply_per_listener() {
    let broker = Options::new()
        .set("listeners", "EXTERNAL://127.0.0.1:0,INTERNAL://127.0.0.1:0")
        .set("listener.security.protocol.map", "EXTERNAL:PLAINTEXT,INTERNAL:PLAINTEXT")
        .set("inter.broker.listener.name", "INTERNAL")
        .set("listener.name.external.max.connections", "1")
        .start();
    let mut clients = vec![connect(&broker)];
    assert!(is_rejected(&broker));
    assert_eq!(set(&mut clients[0], "listener.name.external.max.connections", "5"), ErrorCode::NONE);
    assert_eq!(set(&mut clients[0], "max.connections", "2"), ErrorCode::NONE);
    clients.push(connect(&broker));
    assert!(is_rejected(&broker));

    let ready = broker.stdout();
    let internal = ready.split_once("INTERNAL://").unwrap().1.split(';').next().unwrap();
    let mut client = Client::connect(internal.parse().unwrap()).unwrap();
    client.exchange(2, &ApiVersionsRequest::default()).expect("the node's limit spares the inter-broker listener");
}

#[test]
fn unknown_dynamic_key_is_stored_without_its_value_being_shown() {
    let mut broker = Broker::start();
    assert_eq!(set(&mut connect(&broker), "vendor.password", "hunter2"), ErrorCode::NONE);
    assert_eq!(set(&mut connect(&broker), "ssl.client.authentication", "required"), ErrorCode::INVALID_REQUEST);
    assert!(broker.stop().success());
    broker.restart();

    for resource_name in ["", "1"] {
        let resources =
            [DescribeConfigsResource { resource_type: BROKER_RESOURCE, resource_name, configuration_keys: None }];
        let request = DescribeConfigsRequest { resources: (&resources).into(), ..Default::default() };
        let frame = connect(&broker).exchange(4, &request).unwrap();
        let (_, response) = decode::<DescribeConfigsRequest<'_>>(&frame, 4).unwrap();
        let entry = response.results.first().unwrap().configs.iter().find(|it| it.name == "vendor.password").unwrap();
        assert_eq!((entry.value, entry.is_sensitive), (None, true));
    }
    let stderr = broker.stderr();
    assert!(stderr.contains("vendor.password is unknown") && !stderr.contains("hunter2"), "{stderr}");
}

#[test]
fn producers_expire_at_their_own_check_interval() {
    let options =
        Options::new().set("producer.id.expiration.ms", "100").set("producer.id.expiration.check.interval.ms", "100");
    let broker = options.start();
    let mut client = connect(&broker);
    assert_eq!(client.create_topic("t", 1).unwrap(), ErrorCode::NONE);
    let mut builder = BatchBuilder::new().producer(client.producer_id().unwrap(), 0, 0);
    builder.append(&NewRecord { timestamp: 1_000, key: None, value: None, headers: &[] });
    assert_eq!(client.produce("t", 0, Some(&builder.build())).unwrap().error, ErrorCode::NONE);

    let topics = [TopicRequest { name: "t", partition_indexes: (&[0]).into() }];
    wait_until("the producer has expired", || {
        let frame = client.exchange(0, &DescribeProducersRequest { topics: (&topics).into() }).unwrap();
        let (_, response) = decode::<DescribeProducersRequest<'_>>(&frame, 0).unwrap();
        let partition = response.topics.first().unwrap().partitions.first().unwrap();
        partition.error_code.is_none() && partition.active_producers.is_empty()
    });
}

#[test]
fn compression_type_recompresses() {
    let broker = Broker::start();
    let mut client = connect(&broker);
    let mut builder = BatchBuilder::new();
    let value = b"the same again and again ".repeat(4_000);
    for _ in 0..5 {
        builder.append(&NewRecord { timestamp: 1_000, key: Some(b"k"), value: Some(&value), headers: &[] });
    }
    let plain = builder.build();
    assert_eq!(client.create_topic("codecs", 1).expect("response"), ErrorCode::NONE);
    for (number, (name, codec)) in
        [("zstd", Compression::Zstd), ("gzip", Compression::Gzip), ("producer", Compression::None)]
            .into_iter()
            .enumerate()
    {
        assert_eq!(set(&mut client, "compression.type", name), ErrorCode::NONE);
        let produced = client.produce("codecs", 0, Some(&plain)).expect("response");
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, 5 * number as i64), "{name}");
        let fetched = client.fetch("codecs", 0, 5 * number as i64, 1 << 20).expect("response");
        let (batch, _) = RecordBatch::split_from(&fetched.records).expect("a batch");
        assert!(batch.has_valid_crc());
        assert_eq!(batch.attributes().compression(), Some(codec), "{name}");
        assert_eq!(batch.size() < plain.len() / 10, codec != Compression::None, "{name}");
    }
}

/// Uses the keys of Kafka 4's default combined-mode configuration.
#[test]
fn accepts_kafka_server_properties() {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    let mut text = String::new();
    for (key, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.voters", "1@localhost:9093"),
        ("listeners", "PLAINTEXT://:9092,CONTROLLER://:0"),
        ("inter.broker.listener.name", "PLAINTEXT"),
        ("advertised.listeners", "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093"),
        ("controller.listener.names", "CONTROLLER"),
        ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL"),
        ("num.network.threads", "3"),
        ("num.io.threads", "8"),
        ("socket.send.buffer.bytes", "102400"),
        ("socket.receive.buffer.bytes", "102400"),
        ("socket.request.max.bytes", "104857600"),
        ("log.dirs", "/tmp/kraft-combined-logs"),
        ("num.partitions", "1"),
        ("num.recovery.threads.per.data.dir", "1"),
        ("offsets.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("log.retention.hours", "168"),
        ("log.segment.bytes", "1073741824"),
        ("log.retention.check.interval.ms", "300000"),
    ] {
        writeln!(text, "{key}={value}").expect("write");
    }
    file.write_all(text.as_bytes()).expect("write");
    let path = file.path().to_str().expect("UTF-8");
    let options = Options::new().argument("--config").argument(path);
    let broker = options.clone().try_start(new_work_dir(), ANY_PORT).expect("startup succeeds");
    drop(connect(&broker));
    let stderr = broker.stderr_when(|stderr| stderr.contains("ignoring Kafka settings"));
    let warnings: Vec<_> = stderr.lines().filter(|line| line.contains("ignoring Kafka settings")).collect();
    assert_eq!(warnings.len(), 1, "{stderr}");
    assert!(warnings[0].contains("num.io.threads") && !warnings[0].contains("num.partitions"), "{stderr}");

    file.write_all(b"num.partition=3\nport=9092\nvendor.password=hunter2\n").expect("write");
    let broker = options.environment("KAFKA_VENDOR_TOKEN", "hunter2").start();
    let expected = "ignoring unknown settings: num.partition (did you mean num.partitions?), port (did you mean \
                    listeners?), vendor.password, KAFKA_VENDOR_TOKEN";
    let stderr = broker.stderr_when(|stderr| stderr.contains(expected));
    assert!(stderr.matches(expected).count() == 1 && !stderr.contains("hunter2"), "{stderr}");
}
