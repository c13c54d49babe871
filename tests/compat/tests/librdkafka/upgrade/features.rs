//! The features that the previous release lacks.

use std::path::Path;

use corelog_client::admin::{self, ApiError, ConfigChange, NewTopic, Resource};
use corelog_client::call::Target;
use corelog_tests::harness::broker::Options;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::api::describe_configs::{GROUP_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::error_code::ErrorCode;

use super::workload::TOPIC;
use super::{Release, corelog};

const REFUSAL: &str = "cannot be enabled until all nodes are upgraded";

/// The configs that enable a feature.
const CONFIGS: [(i8, &str, &str); 4] = [
    (TOPIC_RESOURCE, "corelog.conditional.produce", "true"),
    (TOPIC_RESOURCE, "corelog.schedule.target", "target"),
    (TOPIC_RESOURCE, "remote.storage.enable", "true"),
    (GROUP_RESOURCE, "corelog.share.ordered", "key"),
];

/// Adds the static settings of the features.
pub(super) fn configure(options: Options, store: &Path, registry: &str) -> Options {
    options
        .set("remote.log.storage.system.enable", "true")
        .set("corelog.remote.storage.url", &format!("file://{}", store.display()))
        .set("remote.log.manager.task.interval.ms", "100")
        .argument(&format!("--schema-registry={registry}"))
}

/// Asks `node` whether each config may be set, on an existing resource and on a new topic.
fn validate(client: &mut ClusterClient, node: i32) -> Vec<(&'static str, Result<(), ApiError>)> {
    let mut results = Vec::new();
    for (kind, name, value) in CONFIGS {
        let change = ConfigChange { name: name.to_owned(), operation: SET_OPERATION, value: Some(value.to_owned()) };
        let call = admin::alter_configs(vec![(Resource { kind, name: TOPIC.to_owned() }, vec![change])], true);
        let response = client.0.call(call.to(Target::Broker(node))).unwrap();
        results.push((name, admin::decode_alter_configs(&response).unwrap().remove(0).1));

        if kind == TOPIC_RESOURCE {
            let configs = vec![(name.to_owned(), value.to_owned())];
            let topic = NewTopic { name: "new".to_owned(), partitions: Some(1), replication_factor: Some(1), configs };
            let response = client.0.call(admin::create_topics(vec![topic], true).to(Target::Broker(node))).unwrap();
            results.push((name, admin::decode_create_topics(&response).unwrap().remove(0).result));
        }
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

/// Checks that the schema registry of a mixed cluster stores nothing.
pub(super) fn check_registry_refuses(bootstrap: &str, registry: &str) {
    let error = register_schema(bootstrap, registry).unwrap_err();
    // The registry may have asked a node of either release to create its topic.
    assert!(error.contains(REFUSAL) || error.contains("corelog.conditional.produce"), "{error}");
}

fn register_schema(bootstrap: &str, registry: &str) -> Result<String, String> {
    corelog(bootstrap, &format!("schema register s - --format avro --schema-registry http://{registry}"), r#""string""#)
}

/// Uses each feature, once all `nodes` are upgraded.
pub(super) fn check_working(bootstrap: &str, nodes: &[i32], store: &Path, registry: &str) {
    let mut client = ClusterClient::new(bootstrap);
    for &node in nodes {
        wait_until("the node accepts the features", || validate(&mut client, node).iter().all(|it| it.1.is_ok()));
    }
    let run = |line: &str, input: &str| corelog(bootstrap, line, input).unwrap();
    let create = |rest: &str| run(&format!("topic create --replication-factor {} {rest}", nodes.len()), "");

    create("conditional --config corelog.conditional.produce=true");
    run("produce conditional --expected-offset 0", "first\n");
    let conflict = corelog(bootstrap, "produce conditional --expected-offset 0", "second\n").unwrap_err();
    assert!(conflict.contains("offset is 1"), "{conflict}");

    create("target");
    create("schedule --config corelog.schedule.target=target");
    run("produce schedule --delay 100ms", "due\n");
    assert_eq!(run("consume target --count 1", ""), "due\n");

    create("keyed");
    run("produce keyed -k =", "a=1\na=2\n");
    run("config set group:keyed share.auto.offset.reset=earliest", "");
    assert_eq!(run("consume keyed --queue keyed --ordered key --count 2", ""), "1\n2\n");

    create("tiered --config remote.storage.enable=true --config corelog.remote.upload.interval.ms=100");
    run("produce tiered", "uploaded\n");
    wait_until("the store has an object", || store.read_dir().unwrap().next().is_some());

    register_schema(bootstrap, registry).unwrap();
}
