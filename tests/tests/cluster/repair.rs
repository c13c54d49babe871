//! Replicas repair themselves from the other brokers.

mod batches;
mod metadata;

use std::fs;

use corelog_storage::superblock::PATHS;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, poll};

use crate::values;

const SEGMENT: &str = "topics/t-0/00000000000000000000.log";

/// Produces to a partition with three replicas, then restarts each node, so that reads go to the segments. Returns the
/// values and the segment's contents.
fn cold_cluster() -> (Cluster, ClusterClient, Vec<String>, Vec<u8>) {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    client.wait_in_sync("t", 3);
    let expected = values("v", 2_000);
    client.produce("t", 0, &expected);
    for id in cluster.ids() {
        assert!(cluster.node_mut(id).stop().success());
        cluster.restart(id);
        client = ClusterClient::new(&cluster.node(id).bootstrap());
        client.wait_in_sync("t", 3);
    }
    let segment = fs::read(cluster.node(1).data_dir().join(SEGMENT)).unwrap();
    (cluster, client, expected, segment)
}

/// Waits until a node is back in the ISR, then stops it and compares its segment.
fn assert_repaired(cluster: &mut Cluster, id: i32, original: &[u8]) {
    ClusterClient::new(&cluster.node(id).bootstrap()).wait_in_sync("t", 3);
    assert!(cluster.node_mut(id).stop().success());
    assert!(fs::read(cluster.node(id).data_dir().join(SEGMENT)).unwrap() == original);
}

#[test]
fn leader_with_a_corrupt_segment_repairs_it() {
    let (mut cluster, mut client, expected, original) = cold_cluster();
    let leader = client.wait_in_sync("t", 3)[0].leader.unwrap();
    let mut corrupt = original.clone();
    corrupt[original.len() / 4] ^= 1;
    fs::write(cluster.node(leader).data_dir().join(SEGMENT), corrupt).unwrap();
    assert!(client.read("t", 0, expected.len()) == expected);
    cluster.node(leader).stderr_when(|log| log.contains("repaired topics/t-0/"));
    assert_repaired(&mut cluster, leader, &original);
}

#[test]
fn node_that_lost_shard_data_starts_and_fetches_it_again() {
    let (mut cluster, _, expected, original) = cold_cluster();
    let dir = cluster.node(2).data_dir();
    for lost in ["topics/t-0", "shard-0"] {
        cluster.node_mut(2).kill();
        fs::remove_dir_all(dir.join(lost)).unwrap();
        cluster.restart(2);
        cluster.node(2).stderr_when(|log| log.contains("repairing from other replicas"));
        assert!(poll(WAIT_MAX, || (!dir.join("needs-repair").exists()).then_some(())).is_some(), "{lost}");
        assert_repaired(&mut cluster, 2, &original);
        cluster.restart(2);
    }
    assert!(ClusterClient::new(&cluster.bootstrap()).read("t", 0, expected.len()) == expected);
}

#[test]
fn loss_of_one_replica_leaves_the_other_replicas_of_its_node_eligible() {
    let (mut cluster, mut client, _, _) = cold_cluster();
    client.create_topic_with_min_isr("intact", 1, 2, 1);
    let partition = client.wait_in_sync("intact", 2).remove(0);
    let damaged = partition.replicas[0];
    let follower = partition.replicas[1];
    assert!(cluster.node_mut(follower).stop().success());
    let mut client = ClusterClient::new(&cluster.node(damaged).bootstrap());
    client.wait_for_partitions("intact", |it| it.isr == [damaged]);
    let expected = values("only on one node", 100);
    client.produce("intact", 0, &expected);
    cluster.node_mut(damaged).kill();
    fs::remove_dir_all(cluster.node(damaged).data_dir().join("topics/t-0")).unwrap();
    cluster.restart(damaged);
    cluster.node(damaged).stderr_when(|log| log.contains("repairing from other replicas"));
    assert!(ClusterClient::new(&cluster.node(damaged).bootstrap()).read("intact", 0, expected.len()) == expected);
}

#[test]
fn node_that_cannot_recover_is_advised_to_start_empty() {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);
    assert!(cluster.node_mut(2).stop().success());

    let dir = cluster.node(2).data_dir();
    let assert_advice = |cluster: &mut Cluster| {
        let address = cluster.address(2);
        cluster.node_mut(2).respawn(address);
        let stderr = cluster.node_mut(2).try_wait_ready().unwrap_err().stderr;
        let error = stderr.lines().last().unwrap();
        assert!(error.contains("an empty data directory") && !error.contains("backup"), "{error}");
    };
    for path in PATHS {
        fs::write(dir.join(path), [1; 4096]).unwrap();
    }
    assert_advice(&mut cluster);

    cluster.add(2);
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, expected.len()) == expected);
}
