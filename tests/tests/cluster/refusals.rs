//! Misconfigured nodes, and clients that pose as nodes.

use corelog_client::admin::{self, Resource};
use corelog_tests::harness::broker::Broker;
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::error_code::ErrorCode;

use crate::values;

const SECRET: &str = "the secret of this test";

#[track_caller]
fn assert_start_fails(node: &mut Broker, expected: &str) {
    let failure = node.try_wait_ready().expect_err(expected);
    assert!(failure.status.is_some_and(|it| it.code() == Some(1)) && failure.stderr.contains(expected), "{failure:?}");
}

#[track_caller]
fn wait_for_log(node: &Broker, expected: &str) {
    wait_until(expected, || node.stderr().contains(expected));
}

#[test]
fn misconfigured_nodes_are_refused() {
    let mut cluster = Cluster::start_with(1, Cluster::small().environment("CORELOG_PEER_SECRET", SECRET));

    cluster.spawn(2, cluster.options(2).environment("CORELOG_PEER_SECRET", "a different secret"));
    for id in [1, 2] {
        wait_for_log(cluster.node(id), "rejected: authentication failed");
    }
    wait_for_log(cluster.node(2), "not ready");
    assert_eq!(cluster.node(1).stderr().matches("authentication failed").count(), 1, "the warning is rate-limited");
    assert!(cluster.remove(2).stdout().is_empty());

    let duplicate = Cluster::small()
        .set("corelog.peer.secret", SECRET)
        .argument(&format!("--peer-listen={}", cluster.peer_address(2)))
        .argument(&format!("--seeds={}", cluster.peer_address(1)));
    assert_start_fails(&mut duplicate.spawn(cluster.address(2)), "node id 1 is in use by the running node");

    let mut foreign = Cluster::small().argument("--node-id=2").start();
    let expected = values("v", 3);
    ClusterClient::new(&foreign.bootstrap()).create_topic("t", 1, 1);
    ClusterClient::new(&foreign.bootstrap()).produce("t", 0, &expected);
    foreign.kill();
    foreign.change_options(|_| cluster.options(2));
    foreign.respawn(cluster.address(2));
    assert_start_fails(&mut foreign, "the data directory belongs to cluster");
    wait_for_log(cluster.node(1), "rejected: node 2 belongs to cluster");
    foreign.change_options(|_| Cluster::small().argument("--node-id=2"));
    foreign.restart();
    assert_eq!(ClusterClient::new(&foreign.bootstrap()).read("t", 0, 3), expected, "the refusal changed nothing");

    let exposed = Cluster::small().argument("--peer-listen=0.0.0.0:0");
    assert_start_fails(&mut exposed.spawn(cluster.address(2)), "--peer-secret-file");

    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1]);
    let broker = Resource { kind: 4, name: "1".to_owned() };
    let response = client.0.call(admin::describe_configs(vec![broker], None, false)).unwrap();
    let described = format!("{:?}", admin::decode_describe_configs(&response).unwrap());
    assert!(described.contains("corelog.peer.secret") && !described.contains(SECRET));
    assert!(!cluster.node(1).stderr().contains(SECRET) && !cluster.node(1).stdout().contains(SECRET));
}

#[test]
fn clients_cannot_act_as_replicas() {
    let cluster = Cluster::start(2);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2]);
    client.create_topic("t", 1, 2);
    client.produce("t", 0, &values("v", 1));
    let leader = client.wait_in_sync("t", 2)[0].leader.unwrap();

    let partitions = [FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request =
        FetchRequest { replica_id: 3 - leader, max_bytes: 1 << 20, topics: (&topics).into(), ..Default::default() };
    let mut impostor = Client::connect(cluster.address(leader)).unwrap();
    impostor.send(12, &request).unwrap();
    let frame = impostor.receive().unwrap();
    let (_, response) = decode::<FetchRequest<'_>>(&frame, 12).unwrap();
    let partition = response.responses.first().unwrap().partitions.first().unwrap();
    assert_eq!((partition.error_code, partition.high_watermark), (ErrorCode::NOT_LEADER_OR_FOLLOWER, -1));

    let mut impostor = Client::connect(cluster.peer_address(leader)).unwrap();
    impostor.send(12, &request).unwrap();
    assert!(impostor.is_closed_by_broker());
    wait_for_log(cluster.node(leader), "does not use Corelog's peer protocol");
}
