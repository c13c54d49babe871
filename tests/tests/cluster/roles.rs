//! Settings that only one role has. The expectations are the results of Kafka 4.4.0 with the same settings.

use corelog_client::admin::{self, NewTopic};
use corelog_tests::harness::client::Client;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::error_code::ErrorCode;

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
