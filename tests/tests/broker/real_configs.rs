//! Settings and requests as existing deployments and clients have them.

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, decode, request_bytes};
use corelog_wire::api::describe_configs::{BROKER_LOGGER_RESOURCE, DescribeConfigsRequest, DescribeConfigsResource};
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::api::offset_fetch::OffsetFetchRequest;
use corelog_wire::error_code::ErrorCode;

fn options() -> Options {
    Options::new().argument("--memory=512M").cores(2)
}

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.address()).unwrap()
}

#[test]
fn environment_configures_the_broker() {
    for prefix in ["KAFKA_", "KAFKA_CFG_"] {
        let variables = [
            ("NODE_ID", "0"),
            ("PROCESS_ROLES", "controller,broker"),
            ("CONTROLLER_QUORUM_VOTERS", "0@kafka:9093"),
            ("CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("LISTENER_SECURITY_PROTOCOL_MAP", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT"),
            ("ADVERTISED_LISTENERS", "PLAINTEXT://:9092"),
            ("NUM_PARTITIONS", "3"),
        ];
        let options = options().set("listeners", "PLAINTEXT://127.0.0.1:0");
        let set = |options: Options, (name, value)| options.environment(&format!("{prefix}{name}"), value);
        let broker = variables.into_iter().fold(options, set).start();
        let mut client = connect(&broker);
        assert_eq!(client.create_topic("t", -1).unwrap(), ErrorCode::NONE);
        let topics = [MetadataRequestTopic { name: Some("t"), ..Default::default() }];
        let frame =
            client.exchange(9, &MetadataRequest { topics: Some((&topics).into()), ..Default::default() }).unwrap();
        let (_, response) = decode::<MetadataRequest<'_>>(&frame, 9).unwrap();
        let node = response.brokers.first().unwrap();
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        assert!(node.host.starts_with(host_name.trim()), "{node:?}");
        assert_eq!((node.node_id, node.port, response.topics.first().unwrap().partitions.len()), (0, 9092, 3));
    }
}

#[test]
fn offset_metadata_need_not_be_utf8() {
    let broker = options().start();
    let mut client = connect(&broker);
    assert_eq!(client.create_topic("t", 1).unwrap(), ErrorCode::NONE);
    // The groups belong to different shards.
    for (group_id, version) in [("a", 2), ("a", 8), ("b", 2), ("b", 8)] {
        client.await_coordinator(group_id).unwrap();
        client.commit_offset(group_id, "t", 0, 1);
        let partitions = [OffsetCommitRequestPartition { committed_metadata: Some("caf~"), ..Default::default() }];
        let topics = [OffsetCommitRequestTopic { name: "t", partitions: (&partitions).into(), ..Default::default() }];
        let mut bytes = request_bytes(
            1,
            version,
            &OffsetCommitRequest { group_id, topics: (&topics).into(), ..Default::default() },
        );
        *bytes.iter_mut().rfind(|byte| **byte == b'~').unwrap() = 0xe9;
        client.send_bytes(&bytes).unwrap();
        client.receive().unwrap();
        let frame = client.exchange(7, &OffsetFetchRequest { group_id, topics: None, ..Default::default() }).unwrap();
        let (_, response) = decode::<OffsetFetchRequest<'_>>(&frame, 7).unwrap();
        assert_eq!(response.topics.first().unwrap().partitions.first().unwrap().metadata, Some("caf\u{fffd}"));
    }
}

/// Provokes a warning that contains `key`.
fn send_unknown_api(broker: &Broker, key: i16) {
    let mut client = connect(broker);
    client.send_bytes(&[&[0, 0, 0, 10], &key.to_be_bytes()[..], &[0; 8]].concat()).unwrap();
    assert!(client.is_closed_by_broker());
}

#[test]
fn every_protocol_error_is_logged_until_the_level_is_changed() {
    let broker = options().start();
    let resource_type = BROKER_LOGGER_RESOURCE;
    // Each connection goes to any shard.
    let set = |name, level| {
        let configs = [AlterableConfig { name, value: Some(level), ..Default::default() }];
        let resources = [AlterConfigsResource { resource_type, resource_name: "1", configs: (&configs).into() }];
        let request = IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };
        connect(&broker).exchange(1, &request).unwrap();
    };
    let level = |name| {
        let resources = [DescribeConfigsResource { resource_type, resource_name: "1", configuration_keys: None }];
        let frame = connect(&broker)
            .exchange(4, &DescribeConfigsRequest { resources: (&resources).into(), ..Default::default() })
            .unwrap();
        let (_, response) = decode::<DescribeConfigsRequest<'_>>(&frame, 4).unwrap();
        response.results.first().unwrap().configs.iter().find(|it| it.name == name).unwrap().value.unwrap().to_owned()
    };
    assert_eq!(level("root"), "INFO");
    (0..10).for_each(|_| send_unknown_api(&broker, 1001));
    set("root", "ERROR");
    assert_eq!(level("corelog.shard"), "ERROR");
    send_unknown_api(&broker, 1002);
    set("corelog.shard", "WARN");
    send_unknown_api(&broker, 1003);
    let stderr = broker.stderr_when(|stderr| stderr.contains("unknown API 1003"));
    assert_eq!([1001, 1002, 1003].map(|key| stderr.matches(&format!("unknown API {key}")).count()), [10, 0, 1]);
}
