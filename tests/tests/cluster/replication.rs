//! Acknowledged records survive the loss of processes and disks.

use std::time::{SystemTime, UNIX_EPOCH};

use corelog_tests::harness::client::Client;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{wait_until, without_io_uring};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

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

/// After a sequence error, librdkafka would raise its epoch. See `findings/librdkafka-gap-after-leader-change.sh`.
#[test]
fn batch_that_overtakes_a_retry_after_a_fail_over_gets_a_retriable_error() {
    let mut cluster = Cluster::start(3);
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    admin.create_topic_with_min_isr("t", 1, 2, 1);
    let replicas = admin.wait_in_sync("t", 2).remove(0).replicas;
    let [mut old, mut new] = [0, 1].map(|index| Client::connect(cluster.address(replicas[index])).unwrap());

    let producer_id = old.producer_id().unwrap();
    let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let produce = |client: &mut Client, sequence| {
        let mut builder = BatchBuilder::new().producer(producer_id, 0, sequence);
        builder.append(&NewRecord { timestamp, value: Some(b"v"), ..Default::default() });
        client.produce("t", 0, Some(&builder.build())).unwrap().error
    };
    wait_until("the first batch is stored", || produce(&mut old, 0).is_none());

    // Batch 1 fails with the leader.
    cluster.node_mut(replicas[0]).kill();
    let mut error = ErrorCode::NONE;
    wait_until("the follower leads", || {
        error = produce(&mut new, 2);
        error != ErrorCode::NOT_LEADER_OR_FOLLOWER
    });
    assert_eq!(error, ErrorCode::NOT_ENOUGH_REPLICAS);
    (1..=2).for_each(|sequence| assert_eq!(produce(&mut new, sequence), ErrorCode::NONE));

    // A producer that never sends the missing batch needs the sequence error.
    (0..10).for_each(|_| assert_eq!(produce(&mut new, 4), ErrorCode::NOT_ENOUGH_REPLICAS));
    assert_eq!(produce(&mut new, 4), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);

    (3..=5).for_each(|sequence| assert_eq!(produce(&mut new, sequence), ErrorCode::NONE));
    assert_eq!(produce(&mut new, 7), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, "the old leader never had batch 6");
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
