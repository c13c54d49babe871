//! Acknowledged records survive the loss of processes and disks.

use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::without_io_uring;

use crate::values;

/// The nodes have different shard counts and I/O backends.
#[test]
fn records_survive_the_kill_of_each_leader() {
    let mut cluster = Cluster::new(3, Cluster::small());
    cluster.spawn(1, cluster.options(1));
    cluster.spawn(2, cluster.options(2).cores(2));
    without_io_uring(|| cluster.spawn(3, cluster.options(3).cores(3)));
    cluster.wait_ready();
    assert!(cluster.node(3).stdout().contains("I/O backend epoll"));
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 3, 3);
    let mut expected = Vec::new();
    for round in 0..3 {
        let leader = client.wait_in_sync("t", 3)[0].leader.unwrap();
        let before = values(&format!("before-{round}"), 500);
        let after = values(&format!("after-{round}"), 500);
        (0..3).for_each(|partition| client.produce("t", partition, &before));
        cluster.node_mut(leader).kill();
        (0..3).for_each(|partition| client.produce("t", partition, &after));
        expected.extend(before.into_iter().chain(after));
        cluster.restart(leader);
        client = ClusterClient::new(&cluster.node(leader).bootstrap());
    }
    client.wait_in_sync("t", 3);
    cluster.ids().into_iter().for_each(|id| cluster.node_mut(id).kill());
    for id in cluster.ids() {
        let address = cluster.address(id);
        cluster.node_mut(id).respawn(address);
    }
    cluster.wait_ready();
    (0..3).for_each(|partition| assert!(client.read("t", partition, expected.len()) == expected, "{partition}"));
}

#[test]
fn node_with_an_empty_disk_copies_its_replicas() {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    let expected = values("v", 2_000);
    client.produce("t", 0, &expected);
    // In the end, no original copy is left.
    for id in cluster.ids() {
        cluster.add(id);
        client = ClusterClient::new(&cluster.node(id).bootstrap());
        client.wait_in_sync("t", 3);
        client.wait_for_voters(&[1, 2, 3]);
    }
    assert!(client.read("t", 0, expected.len()) == expected);
}
