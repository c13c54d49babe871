//! A fault meets a second one, or meets maintenance. No intact copy of an acknowledged record may be discarded.

use std::fs;
use std::process::Command;

use corelog_storage::journal::EntryKind;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_tests::harness::broker::{Broker, binary, copy_dir, new_work_dir};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;

use crate::values;

/// Starts a cluster with the partition `t-0`. Returns its replicas, the leader first.
pub(crate) fn start(nodes: i32, replicas: i16, min_isr: i16) -> (Cluster, Vec<i32>) {
    let cluster = Cluster::start(nodes);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&cluster.ids());
    client.wait_for_voters(&cluster.ids());
    client.create_topic_with_min_isr("t", 1, replicas, min_isr);
    let is_settled = |it: &corelog_client::admin::PartitionDescription| {
        it.isr.len() == replicas as usize && it.leader == Some(it.replicas[0])
    };
    let partition = client.wait_for_partitions("t", is_settled).remove(0);
    (cluster, partition.replicas)
}

pub(crate) fn client_of(cluster: &Cluster, id: i32) -> ClusterClient {
    ClusterClient::new(&cluster.node(id).bootstrap())
}

/// Produces 20 records, each in a commit of its own.
pub(crate) fn produce_singly(cluster: &Cluster, id: i32) -> Vec<String> {
    let expected = values("v", 20);
    let mut client = client_of(cluster, id);
    for value in expected.chunks(1) {
        client.produce("t", 0, value);
    }
    expected
}

/// Flips a bit of a record in the journal of a stopped node.
pub(crate) fn flip_bit(node: &Broker, value: &str) {
    for file in fs::read_dir(node.data_dir().join("shard-0")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value.as_bytes()) {
            bytes[at] ^= 1;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("the journal lacks the record");
}

/// Kills all nodes, so that none can react to the end of another.
pub(crate) fn kill_all(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.node(id).signal(nix::sys::signal::Signal::SIGSTOP);
    }
    for id in cluster.ids() {
        cluster.node_mut(id).kill();
    }
}

pub(crate) fn restart_together(cluster: &mut Cluster, ids: &[i32]) {
    for &id in ids {
        let address = cluster.address(id);
        cluster.node_mut(id).respawn(address);
    }
    for &id in ids {
        cluster.node_mut(id).wait_ready();
    }
}

/// Runs the command line against a node, and returns its output.
pub(crate) fn corelog(node: &Broker, arguments: &str) -> String {
    let mut command = Command::new(binary());
    let output = command.args(arguments.split(' ')).env("CORELOG_BOOTSTRAP", node.bootstrap()).output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "full tier"]
fn corrupt_last_commit_of_the_leader_loses_nothing_after_an_outage() {
    let (mut cluster, replicas) = start(3, 3, 1);
    let expected = produce_singly(&cluster, replicas[0]);
    kill_all(&mut cluster);
    flip_bit(cluster.node(replicas[0]), &expected[19]);

    restart_together(&mut cluster, &replicas[..2]);
    let mut client = client_of(&cluster, replicas[0]);
    client.wait_for_partitions("t", |it| it.isr.len() == 2);
    assert!(client.read("t", 0, 1) == expected);
}

#[test]
#[ignore = "full tier"]
fn corrupt_survivor_keeps_its_other_records_for_an_unclean_election() {
    let (mut cluster, replicas) = start(3, 2, 2);
    let survivor = replicas[0];
    let mut expected = produce_singly(&cluster, survivor);
    kill_all(&mut cluster);
    flip_bit(cluster.node(survivor), &expected.remove(10));
    drop(cluster.remove(replicas[1]));

    let running = cluster.ids();
    restart_together(&mut cluster, &running);
    client_of(&cluster, survivor).wait_for_partitions("t", |it| it.leader.is_none());
    assert!(corelog(cluster.node(survivor), "cluster health").contains("offline"));
    corelog(cluster.node(survivor), "cluster elect-leaders --unclean --yes");
    assert!(corelog(cluster.node(survivor), "consume t --exit").lines().eq(&expected));

    // A new replica copies the log with its gap.
    cluster.add(replicas[1]);
    client_of(&cluster, survivor).wait_in_sync("t", 2);
}

#[test]
#[ignore = "full tier"]
fn only_candidate_with_an_invalid_last_commit_waits_for_a_late_one() {
    let (mut cluster, replicas) = start(3, 2, 1);
    let expected = produce_singly(&cluster, replicas[0]);
    kill_all(&mut cluster);
    flip_bit(cluster.node(replicas[0]), &expected[19]);

    let early: Vec<_> = cluster.ids().into_iter().filter(|id| *id != replicas[1]).collect();
    restart_together(&mut cluster, &early);
    std::thread::sleep(std::time::Duration::from_secs(5));
    cluster.restart(replicas[1]);
    let mut client = client_of(&cluster, replicas[1]);
    client.wait_in_sync("t", 2);
    assert!(client.read("t", 0, 1) == expected);
}

#[test]
fn node_that_starts_without_its_disk_gets_it_back() {
    let (mut cluster, replicas) = start(3, 1, 1);
    let id = replicas[0];
    let expected = produce_singly(&cluster, id);
    let mut with_disk = cluster.remove(id);
    assert!(with_disk.stop().success());

    cluster.add(id);
    assert_eq!(client_of(&cluster, id).wait_for_partitions("t", |_| true)[0].leader, None);
    assert!(corelog(cluster.node(id), "cluster health").contains("offline"));
    assert!(cluster.node_mut(id).stop().success());

    with_disk.restart_at(cluster.address(id));
    let mut client = ClusterClient::new(&with_disk.bootstrap());
    assert!(client.read("t", 0, 1) == expected);
    client.wait_for_voters(&[1, 2, 3]);
}

/// Kills a node once its journal, but no checkpoint, has the high watermark of [`produce_singly`].
fn crash(node: &mut Broker) {
    let has_entry = |file: &[u8]| {
        inspect(file, 4096).iter().any(|part| {
            let Part::Entry(at, entry) = part else { return false };
            let payload = &file[*at as usize..][..entry.payload_len as usize];
            entry.kind == EntryKind::HighWatermarks && payload.ends_with(&20i64.to_le_bytes())
        })
    };
    wait_until("the high watermark is journaled", || {
        let mut files = fs::read_dir(node.data_dir().join("shard-0")).unwrap();
        files.any(|file| has_entry(&fs::read(file.unwrap().path()).unwrap()))
    });
    node.kill();
}

/// Ends the follower with `stop`, restores the leader's shard from before all records, and starts the follower once the leader serves.
fn restore_leader_during_maintenance(min_isr: i16, stop: fn(&mut Broker)) -> (Cluster, Vec<i32>, Vec<String>) {
    let (mut cluster, replicas) = start(3, 2, min_isr);
    let [leader, follower] = replicas[..] else { panic!("{replicas:?}") };
    let shard = cluster.node(leader).data_dir().join("shard-0");
    let saved = new_work_dir();
    copy_dir(&shard, &saved.path().join("shard")).unwrap();
    let expected = produce_singly(&cluster, leader);

    stop(cluster.node_mut(follower));
    cluster.node_mut(leader).kill();
    fs::remove_dir_all(&shard).unwrap();
    copy_dir(&saved.path().join("shard"), &shard).unwrap();
    cluster.restart(leader);
    client_of(&cluster, leader).wait_for_partitions("t", |it| it.leader == Some(leader));

    cluster.restart(follower);
    wait_until("the follower keeps its records", || cluster.node(follower).stderr().contains("not truncating t-0"));
    (cluster, replicas, expected)
}

#[test]
#[ignore = "full tier"]
fn eligible_replica_takes_over_from_a_leader_that_lacks_committed_records() {
    let (cluster, replicas, expected) = restore_leader_during_maintenance(2, crash);
    let mut client = client_of(&cluster, replicas[1]);
    client.wait_in_sync("t", 2);
    assert!(client.read("t", 0, 1) == expected);
}

#[test]
#[ignore = "full tier"]
fn other_replica_keeps_committed_records_until_the_operator_decides() {
    let (cluster, replicas, expected) = restore_leader_during_maintenance(1, |node| assert!(node.stop().success()));
    let node = cluster.node(replicas[1]);
    let remedy = "cluster elect-leaders --unclean --topic t:0";
    wait_until("health gives the remedy", || corelog(node, "cluster health").contains(remedy));

    let mut client = client_of(&cluster, replicas[1]);
    client.produce("t", 0, &values("other", 30));

    corelog(node, &format!("{remedy} --yes"));
    client.wait_in_sync("t", 2);
    assert!(client.read("t", 0, 1) == expected);
}
