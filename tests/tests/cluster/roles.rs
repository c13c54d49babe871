//! Nodes with only one role.

use std::collections::BTreeSet;

use corelog_client::admin::{self, NewTopic};
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, poll};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, TRANSACTION_KEY};
use corelog_wire::api::init_producer_id::InitProducerIdRequest;
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::error_code::ErrorCode;

/// The expectations are the results of Kafka 4.4.0 with the same settings.
#[test]
fn each_default_comes_from_the_role_that_kafka_reads_it_on() {
    let mut cluster = Cluster::new(0, Cluster::small());
    let common = Cluster::small()
        .set("controller.quorum.voters", &format!("1@{}", cluster.peer_address(1)))
        .set("controller.listener.names", "CONTROLLER");
    let controller = (common.clone().set("process.roles", "controller"))
        .set("listeners", &format!("CONTROLLER://{}", cluster.peer_address(1)))
        .set("num.partitions", "5")
        .set("offsets.topic.num.partitions", "7")
        .set("delete.topic.enable", "false");
    cluster.spawn(1, controller);
    for id in [2, 3] {
        let mut broker = (common.clone().set("process.roles", "broker").set("node.id", &id.to_string()))
            .set("listeners", &format!("PLAINTEXT://{}", cluster.address(id)))
            .set("offsets.topic.replication.factor", "1")
            .set("offsets.topic.num.partitions", "2");
        if id == 2 {
            broker = broker.set("num.partitions", "3").set("default.replication.factor", "2");
        }
        cluster.spawn(id, broker);
    }
    cluster.wait_ready();

    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_for_brokers(&[2, 3]);
    let mut raw = Client::connect(cluster.address(2)).unwrap();
    raw.await_coordinator("g").unwrap();

    for id in [2, 3] {
        let name = format!("auto-{id}");
        let topics = [MetadataRequestTopic { name: Some(&name), ..Default::default() }];
        let request =
            MetadataRequest { topics: Some((&topics).into()), allow_auto_topic_creation: true, ..Default::default() };
        Client::connect(cluster.address(id)).unwrap().exchange(9, &request).unwrap();
    }
    // The admin client sends this to the lowest broker, which has defaults of its own.
    let topic =
        NewTopic { name: "created".to_owned(), partitions: None, replication_factor: None, configs: Vec::new() };
    client.0.call(admin::create_topics(vec![topic], false)).unwrap();

    // A broker's registration is proposed after the controller's tasks, which would add replicas to the offsets topic.
    assert!(cluster.node_mut(3).stop().success());
    cluster.restart(3);
    for (topic, expected) in
        [("auto-2", (3, 2)), ("auto-3", (5, 1)), ("created", (5, 1)), ("__consumer_offsets", (2, 1))]
    {
        let partitions = client.wait_for_partitions(topic, |_| true);
        assert_eq!((partitions.len(), partitions[0].replicas.len()), expected, "{topic}");
    }

    let response = client.0.call(admin::delete_topics(vec!["created".to_owned()])).unwrap();
    let deleted = admin::decode_delete_topics(&response).unwrap();
    assert_eq!(deleted[0].result.as_ref().unwrap_err().error, ErrorCode::TOPIC_DELETION_DISABLED);
}

/// Starts a transactional producer, and returns its id unless that fails.
fn transactional_producer_id(client: &mut Client, name: &str) -> Option<i64> {
    let request =
        InitProducerIdRequest { transactional_id: Some(name), transaction_timeout_ms: 60_000, ..Default::default() };
    let frame = client.exchange(1, &request).unwrap();
    let (_, response) = decode::<InitProducerIdRequest<'_>>(&frame, 1).unwrap();
    response.error_code.is_none().then_some(response.producer_id)
}

#[test]
fn producers_start_on_every_shard_while_the_controller_is_down() {
    let mut cluster = Cluster::new(0, Cluster::small());
    let common = Cluster::small()
        .set("controller.quorum.voters", &format!("1@{}", cluster.peer_address(1)))
        .set("controller.listener.names", "CONTROLLER");
    let controller = (common.clone().set("process.roles", "controller"))
        .set("listeners", &format!("CONTROLLER://{}", cluster.peer_address(1)));
    let broker = (common.cores(2).set("process.roles", "broker").set("node.id", "2"))
        .set("listeners", &format!("PLAINTEXT://{}", cluster.address(2)))
        .set("transaction.state.log.replication.factor", "1")
        .set("transaction.state.log.num.partitions", "2");
    cluster.spawn(1, controller);
    cluster.spawn(2, broker);
    cluster.wait_ready();

    let mut admin = ClusterClient::new(&cluster.node(2).bootstrap());
    let mut clients = [(); 4].map(|()| Client::connect(cluster.address(2)).unwrap());
    let find = FindCoordinatorRequest { key: "a", key_type: TRANSACTION_KEY, ..Default::default() };
    clients[0].exchange(3, &find).unwrap();
    admin.wait_in_sync("__transaction_state", 1);

    // The second outage needs more ids than the first block has left.
    let mut ids = BTreeSet::new();
    for outage in 0..2 {
        // The broker has requested its reserve before the second of these changes.
        admin.create_topic_with_min_isr(&format!("first-{outage}"), 1, 1, 1);
        admin.create_topic_with_min_isr(&format!("second-{outage}"), 1, 1, 1);
        cluster.node_mut(1).kill();

        for (index, client) in clients.iter_mut().enumerate() {
            for _ in 0..200 {
                assert!(ids.insert(client.producer_id().unwrap()));
            }
            let id = poll(WAIT_MAX, || transactional_producer_id(client, &format!("{outage}-{index}")));
            assert!(ids.insert(id.unwrap()));
        }
        cluster.restart(1);
    }
}
