//! The features that the previous release lacks.

use corelog_client::admin::{self, ApiError, ConfigChange, NewTopic, Resource};
use corelog_client::call::Target;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::error_code::ErrorCode;

use super::workload::TOPIC;
use super::{Release, corelog};

const REFUSAL: &str = "cannot be enabled until all nodes are upgraded";

/// The topic configs that enable a feature.
const CONFIGS: [(&str, &str); 1] = [("corelog.key.partitioner", "murmur2")];

/// Asks `node` whether each config may be set, on an existing and on a new topic.
fn validate(client: &mut ClusterClient, node: i32) -> Vec<(&'static str, Result<(), ApiError>)> {
    let mut results = Vec::new();
    for (name, value) in CONFIGS {
        let change = ConfigChange { name: name.to_owned(), operation: SET_OPERATION, value: Some(value.to_owned()) };
        let call =
            admin::alter_configs(vec![(Resource { kind: TOPIC_RESOURCE, name: TOPIC.to_owned() }, vec![change])], true);
        let response = client.0.call(call.to(Target::Broker(node))).unwrap();
        results.push((name, admin::decode_alter_configs(&response).unwrap().remove(0).1));

        let configs = vec![(name.to_owned(), value.to_owned())];
        let topic = NewTopic { name: "new".to_owned(), partitions: Some(1), replication_factor: Some(1), configs };
        let response = client.0.call(admin::create_topics(vec![topic], true).to(Target::Broker(node))).unwrap();
        results.push((name, admin::decode_create_topics(&response).unwrap().remove(0).result));
    }
    results
}

/// Checks that a node of a mixed cluster refuses each feature, and gives the reason as far as it knows it.
pub(super) fn check_refused(client: &mut ClusterClient, node: i32, release: Release) {
    for (name, result) in validate(client, node) {
        let Err(error) = result else { panic!("node {node} ({release:?}) accepts {name}") };
        assert_eq!(error.error, ErrorCode::INVALID_CONFIG, "node {node}: {error}");

        let reason = if release == Release::Current { REFUSAL } else { name };
        assert!(error.to_string().contains(reason), "node {node}, {name}: {error}");
    }
}

/// Uses each feature, once all `nodes` are upgraded.
pub(super) fn check_working(bootstrap: &str, nodes: &[i32]) {
    let mut client = ClusterClient::new(bootstrap);
    for &node in nodes {
        wait_until("the node accepts the features", || validate(&mut client, node).iter().all(|it| it.1.is_ok()));
    }
    let run = |line: &str, input: &str| corelog(bootstrap, line, input).unwrap();
    let create = |rest: &str| run(&format!("topic create --replication-factor {} {rest}", nodes.len()), "");

    create("keyed --partitions 2 --config corelog.key.partitioner=murmur2,crc32,fnv1a");
    let records: String = (0..50).map(|key| format!("{key}=value\n")).collect();
    run("produce keyed -k =", &records);

    // The broker changes the config with a metadata record that the previous release lacks.
    wait_until("the records have ruled out the other partitioners", || {
        let configs = run("config get topic:keyed", "");
        configs.contains("murmur2") && !configs.contains("crc32") && !configs.contains("fnv1a")
    });
}
