//! Followers, fail-over and emptied replicas.

use corelog_client::cluster_admin;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::*;

/// Starts three nodes with a topic `t` on all of them. Returns its leader.
fn start(options: Options, settings: &str) -> (Cluster, ClusterClient, i32) {
    let cluster = Cluster::start_with(3, options);
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    Partition::create(cluster.node(1), "t", &format!("--replication-factor=3 {settings}"));
    let leader = admin.wait_in_sync("t", 3)[0].leader.unwrap();
    (cluster, admin, leader)
}

/// Makes `id` the leader of `t`.
fn elect(admin: &mut ClusterClient, id: i32) {
    let replicas = (0..3).map(|step| (id - 1 + step) % 3 + 1).collect();
    admin.0.call(cluster_admin::reassign(vec![(("t".to_owned(), 0), Some(replicas))])).unwrap();
    wait_until("the leader has changed", || {
        admin.0.call(cluster_admin::elect_preferred_leaders(vec![("t".to_owned(), 0)])).unwrap();
        admin.wait_in_sync("t", 3)[0].leader == Some(id)
    });
}

/// Replaces the data of a follower by an empty directory, without waiting for the replica.
fn replace_disk(cluster: &mut Cluster, admin: &mut ClusterClient, id: i32) {
    cluster.node_mut(id).kill();
    admin.wait_for_partitions("t", |partition| !partition.isr.contains(&id));
    cluster.add(id);
}

/// Returns a batch of an idempotent producer whose sequences equal the offsets.
fn idempotent(producer_id: i64, offset: i64) -> Vec<u8> {
    record(BatchBuilder::new().producer(producer_id, 0, offset as i32), offset)
}

fn producer_id(partition: &mut Partition) -> i64 {
    poll(WAIT_MAX, || partition.client.producer_id().ok()).unwrap()
}

fn end_of_epoch(partition: &mut Partition, leader_epoch: i32) -> i64 {
    let partitions = [OffsetForLeaderPartition { partition: 0, current_leader_epoch: -1, leader_epoch }];
    let topics = [OffsetForLeaderTopic { topic: "t", partitions: (&partitions).into() }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: (&topics).into() };
    let frame = partition.client.exchange(4, &request).unwrap();
    let (_, response) = decode::<OffsetForLeaderEpochRequest<'_>>(&frame, 4).unwrap();
    response.topics.first().unwrap().partitions.first().unwrap().end_offset
}

/// As in Kafka 4.4.0 with `follower.fetch.last.tiered.offset.enable=true`.
#[test]
fn emptied_replica_copies_only_the_local_records() {
    let store = Store::new();
    let (mut cluster, mut admin, first) = start(store.options(), TIERED);
    let mut partition = Partition::connect(cluster.node(first), "t");
    let producer_id = producer_id(&mut partition);
    let first_epoch = admin.wait_in_sync("t", 3)[0].leader_epoch;
    (0..5).for_each(|offset| assert_eq!(partition.produce(&idempotent(producer_id, offset)), offset));

    // The next leader continues the uploads.
    cluster.node_mut(first).kill();
    let second = admin.wait_for_partitions("t", |it| it.leader.is_some_and(|id| id != first))[0].leader.unwrap();
    let mut partition = Partition::connect(cluster.node(second), "t");
    partition.append(5..20);
    partition.wait_until_remote(17);

    cluster.add(first);
    admin.wait_in_sync("t", 3);
    for id in cluster.ids() {
        let mut replica = Partition::connect(cluster.node(id), "t");
        replica.wait_until_remote(17);
        replica.assert_has(0..20);
        assert_eq!(replica.offset(timestamp(4)), 4);
    }
    wait_until("it has logged its start", || cluster.node(first).stderr().contains("after its remote log"));

    // It has never had a record of that producer or of that epoch.
    elect(&mut admin, first);
    let mut partition = Partition::connect(cluster.node(first), "t");
    assert_eq!(partition.produce(&idempotent(producer_id, 4)), 4, "a duplicate");
    assert_eq!(end_of_epoch(&mut partition, first_epoch), 5);
    partition.append(20..26);
    partition.wait_until_remote(23);
    partition.assert_has(0..26);

    assert_eq!(partition.client.delete_records("t", 0, 10).unwrap(), 10);
    let mut follower = Partition::connect(cluster.node(second), "t");
    wait_until("the follower has the new start", || follower.log_start() == 10);
    run(cluster.node(second), "topic delete t");
    store.wait_until_empty();
}

#[test]
fn uploads_and_new_replicas_do_without_a_lost_index() {
    let store = Store::new();
    let (mut cluster, mut admin, leader) = start(store.options(), TIERED);
    let mut partition = Partition::connect(cluster.node(leader), "t");
    let producer_id = producer_id(&mut partition);
    assert_eq!(partition.produce(&idempotent(producer_id, 0)), 0);
    partition.append(1..4);
    partition.wait_until_remote(3);

    fs::remove_file(store.files("index").remove(0)).unwrap();
    partition.append(4..7);
    partition.wait_until_remote(6);

    let follower = leader % 3 + 1;
    replace_disk(&mut cluster, &mut admin, follower);
    admin.wait_in_sync("t", 3);
    elect(&mut admin, follower);
    let mut partition = Partition::connect(cluster.node(follower), "t");
    assert_eq!(partition.produce(&idempotent(producer_id, 0)), 0, "a duplicate");
    partition.assert_has(3..7);
}

#[test]
fn writes_after_the_last_sweep_of_a_deleted_topic_are_removed() {
    // Node 1 sweeps deleted topics. It takes a fraction of the time that one request of node 2 takes.
    let store = Store::new();
    let mut cluster = Cluster::new(3, store.options().set("remote.log.manager.task.interval.ms", "10"));
    // A write takes two requests, the first of which checks the store's identity.
    let slow = store.serve(250);
    for id in 1..=3 {
        let options = cluster.options(id).environment("RUST_LOG", "debug,glommio=error");
        cluster.spawn(id, if id == 2 { through(&slow, options) } else { options });
    }
    cluster.wait_ready();
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    Partition::create(cluster.node(1), "t", "--replication-factor=3");
    elect(&mut admin, 2);

    Partition::connect(cluster.node(2), "t").append(0..30);
    run(cluster.node(1), &format!("config set topic:t {TIERED}"));
    wait_until("the uploads have begun", || !store.files(".log").is_empty());
    run(cluster.node(1), "topic delete t");

    wait_until("the writes have ended", || cluster.node(2).stderr().contains("swept for the last time"));
    store.wait_until_empty();
}
