//! Metadata that goes back in time: a quorum forced on a lagging survivor, and a controller restored from a backup.

use std::fs;

use corelog_client::admin;
use corelog_tests::harness::broker::{copy_dir, new_work_dir};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;

use crate::values;

/// Restarts a node with one more argument, for this start only.
fn restart_with(cluster: &mut Cluster, id: i32, argument: &str) {
    let mut usual = None;
    cluster.node_mut(id).change_options(|options| usual.insert(options).clone().argument(argument));
    cluster.restart(id);
    cluster.node_mut(id).change_options(|_| usual.unwrap());
}

/// Starts a node that has the topic `new`, which the controller lacks.
#[track_caller]
fn assert_refuses_to_follow(cluster: &mut Cluster, id: i32) {
    let address = cluster.address(id);
    let node = cluster.node_mut(id);
    node.respawn(address);
    let started = node.try_wait_ready();

    assert!(node.data_dir().join("topics/new-0").exists(), "the records of the lost topic are deleted");
    let failure = started.expect_err("the node follows older metadata");
    assert!(failure.stderr.contains("the active controller lacks metadata"), "{failure:?}");
}

#[test]
fn quorum_forced_on_a_lagging_survivor_deletes_nothing() {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("old", 1, 3);
    client.wait_in_sync("old", 3);

    // Node 3 misses a topic, and its own removal from an ISR.
    cluster.node_mut(3).kill();
    client.wait_for_brokers(&[1, 2]);
    client.create_topic("new", 1, 2);
    let expected = values("v", 10);
    for topic in ["old", "new"] {
        client.produce(topic, 0, &expected);
    }
    drop(cluster.remove(1));
    assert!(cluster.node_mut(2).stop().success());

    restart_with(&mut cluster, 3, "--force-new-quorum");
    assert_refuses_to_follow(&mut cluster, 2);
    assert_refuses_to_follow(&mut cluster, 2);

    // The operator follows the advice.
    drop(cluster.remove(3));
    restart_with(&mut cluster, 2, "--force-new-quorum");
    cluster.add(1);
    cluster.add(3);
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    for topic in ["old", "new"] {
        assert!(client.read(topic, 0, expected.len()) == expected);
    }
}

#[test]
fn broker_follows_a_restored_controller_only_with_consent() {
    let mut cluster = Cluster::new(1, Cluster::small());
    for (id, roles) in [(1, "controller"), (2, "broker")] {
        cluster.spawn(id, cluster.options(id).set("process.roles", roles));
    }
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.create_topic("old", 1, 1);

    let backup = new_work_dir();
    let data_dir = cluster.node(1).data_dir();
    assert!(cluster.node_mut(1).stop().success());
    copy_dir(&data_dir, &backup.path().join("data")).unwrap();
    cluster.restart(1);

    client.wait_for_voters(&[1]);
    client.create_topic("new", 1, 1);
    add_partition(&mut client);
    let expected = values("v", 10);
    for (topic, partition) in [("old", 0), ("old", 1), ("new", 0)] {
        client.produce(topic, partition, &expected);
    }
    for id in [2, 1] {
        assert!(cluster.node_mut(id).stop().success());
    }

    // The copy leads in the same term as the original did.
    fs::remove_dir_all(&data_dir).unwrap();
    copy_dir(&backup.path().join("data"), &data_dir).unwrap();
    cluster.restart(1);
    assert_refuses_to_follow(&mut cluster, 2);

    cluster.node_mut(1).kill();
    restart_with(&mut cluster, 1, "--force-new-quorum");
    assert_refuses_to_follow(&mut cluster, 2);
    restart_with(&mut cluster, 2, "--accept-loss");
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    assert!(client.read("old", 0, expected.len()) == expected);

    // A new partition does not inherit the records of the lost one.
    add_partition(&mut client);
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    let later = values("later", 3);
    client.produce("old", 1, &later);
    assert!(client.read("old", 1, later.len()) == later);
}

fn add_partition(client: &mut ClusterClient) {
    client.0.call(admin::create_partitions(vec![("old".to_owned(), 2)], false)).unwrap();
    assert_eq!(client.wait_in_sync("old", 1).len(), 2);
}
