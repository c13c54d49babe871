//! Forming and growing a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use corelog_tests::harness::broker::http_get;
use corelog_tests::harness::client::Client;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;

use crate::values;

#[test]
fn single_node_grows_into_a_cluster() {
    let mut cluster = Cluster::new(1, Cluster::small().set("offsets.topic.num.partitions", "2"));
    cluster.spawn(1, Cluster::small().set("offsets.topic.num.partitions", "2"));
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.create_topic("old", 1, 1);
    let expected = values("v", 100);
    client.produce("old", 0, &expected);
    let mut raw = Client::connect(cluster.address(1)).unwrap();
    raw.await_coordinator("g").unwrap();
    raw.commit_offset("g", "old", 0, 42);

    assert!(cluster.node_mut(1).stop().success());
    let options = cluster.options(1);
    cluster.node_mut(1).change_options(|_| options);
    cluster.restart(1);
    cluster.add(2);
    cluster.add(3);
    let mut client = ClusterClient::new(&cluster.node(3).bootstrap());
    client.wait_for_voters(&[1, 2, 3]);
    assert!(client.read("old", 0, expected.len()) == expected);
    client.create_topic("new", 1, 3);
    client.wait_in_sync("__consumer_offsets", 3);

    assert!(cluster.node_mut(1).stop().success());
    client.produce("new", 0, &expected);
    assert_eq!(client.committed_offsets("g"), [(0, 42)]);
}

#[test]
fn kafka_configuration_with_a_dedicated_controller() {
    let mut cluster = Cluster::new(0, Cluster::small());
    let common = Cluster::small()
        .set("controller.quorum.voters", &format!("9@{}", cluster.peer_address(9)))
        .set("controller.listener.names", "CONTROLLER");
    for id in [1, 2] {
        let options = common.clone().set("process.roles", "broker").set("node.id", &id.to_string());
        cluster.spawn(id, options.set("listeners", &format!("PLAINTEXT://{}", cluster.address(id))));
    }
    let options = common.set("process.roles", "controller").set("node.id", "9");
    cluster.spawn(9, options.set("listeners", &format!("CONTROLLER://{}", cluster.peer_address(9))));
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1, 2]);
    client.wait_for_voters(&[9]);
    client.create_topic("t", 1, 2);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);
    for id in [1, 2] {
        assert!(cluster.node_mut(id).stop().success());
        cluster.restart(id);
        ClusterClient::new(&cluster.node(id).bootstrap()).wait_in_sync("t", 2);
    }
    assert!(client.read("t", 0, expected.len()) == expected);
}

#[test]
fn node_is_not_ready_without_its_seeds_or_a_quorum() {
    let mut cluster = Cluster::new(2, Cluster::small());
    // Node 3 does not exist, so its address is free.
    let admin: SocketAddr = cluster.address(3);
    let is_not_ready =
        |reason: &str| http_get(admin, "/readyz").is_ok_and(|it| it.contains(" 503 ") && it.contains(reason));
    cluster.spawn(1, cluster.options(1).argument("--metrics").argument(&admin.to_string()));
    let missing = format!("{} (Connection refused", cluster.peer_address(2));
    wait_until("the log names the missing seed", || cluster.node(1).stderr().contains(&missing));
    assert!(is_not_ready("waiting for the seeds") && cluster.node(1).stdout().is_empty());
    cluster.add(2);
    cluster.wait_ready();
    wait_until("/readyz succeeds", || http_get(admin, "/readyz").unwrap().contains(" 200 "));
    cluster.add(4);
    ClusterClient::new(&cluster.bootstrap()).wait_for_voters(&[1, 2, 4]);

    cluster.ids().into_iter().for_each(|id| cluster.node_mut(id).kill());
    let address = cluster.address(1);
    cluster.node_mut(1).respawn(address);
    wait_until("the log names the missing quorum", || cluster.node(1).stderr().contains("a majority of the voters; "));
    assert!(is_not_ready("waiting to register") && cluster.node(1).stdout().is_empty());
    assert!(cluster.node_mut(1).stop().success());
}

#[test]
#[ignore = "full tier"]
fn heartbeat_interval_above_the_default_session_moves_no_leader() {
    let cluster = Cluster::start_with(3, Cluster::small().set("broker.heartbeat.interval.ms", "4000"));
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.create_topic("t", 3, 3);
    client.wait_in_sync("t", 3);

    std::thread::sleep(Duration::from_secs(9));
    for id in cluster.ids() {
        assert!(!cluster.node(id).stderr().contains("fencing broker"), "node {id} fenced a running broker");
    }
}

#[test]
fn forced_quorum_recovers_from_the_loss_of_a_majority() {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.node(3).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);
    client.wait_in_sync("t", 3);
    cluster.node_mut(3).kill();
    [1, 2].into_iter().for_each(|id| drop(cluster.remove(id)));
    cluster.node_mut(3).change_options(|options| options.argument("--force-new-quorum"));
    cluster.restart(3);
    client.wait_for_voters(&[3]);
    [1, 2].into_iter().for_each(|id| cluster.add(id));
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, expected.len()) == expected);
}
