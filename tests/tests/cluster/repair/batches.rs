//! A record survives while any copy of it is intact.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

use corelog_client::transactional_producer::{TransactionConfig, TransactionalProducer};
use corelog_tests::harness::broker::{Broker, Options, binary, copy_dir, http_get, new_work_dir, previous_binary};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::record_batch::NewRecord;
use nix::sys::signal::Signal;

use super::SEGMENT;
use crate::overlapping_faults::{client_of, corelog, flip_bit, kill_all, produce_singly, restart_together, start};
use crate::values;

/// Returns stopped nodes that all have 150 records of `t-0`, each in a batch of its own.
fn stopped_cluster(nodes: i32, options: Options) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::start_with(nodes, options.metrics());
    let mut client = client_of(&cluster, 1);
    client.wait_for_brokers(&cluster.ids());
    client.wait_for_voters(&cluster.ids());
    client.create_topic_with_min_isr("t", 1, nodes as i16, nodes as i16);
    client.wait_in_sync("t", nodes as usize);

    // The last 256 KiB may be replayed from the journal, which would hide their corruption.
    let expected: Vec<_> = values("v", 150).iter().map(|value| value.repeat(4)).collect();
    for value in expected.chunks(1) {
        client.produce("t", 0, value);
    }
    for id in cluster.ids() {
        assert!(cluster.node_mut(id).stop().success());
    }
    (cluster, expected)
}

fn segment(node: &Broker) -> PathBuf {
    node.data_dir().join(SEGMENT)
}

/// Flips a bit in the batch of each offset: in its record if that is even, and otherwise in its length.
fn corrupt(node: &Broker, offsets: &[usize]) {
    let mut bytes = fs::read(segment(node)).unwrap();
    let size = bytes.len() / 150;
    for offset in offsets {
        bytes[offset * size + if offset % 2 == 0 { 500 } else { 10 }] ^= 1;
    }
    fs::write(segment(node), bytes).unwrap();
}

/// Returns the contents of all segments of a stopped node.
fn stored_batches(node: &Broker) -> Vec<u8> {
    let files = fs::read_dir(segment(node).parent().unwrap()).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == "log"));
    paths.sort();
    paths.iter().flat_map(|path| fs::read(path).unwrap()).collect()
}

/// Stops the nodes, and compares their batches.
fn assert_identical_replicas(cluster: &mut Cluster) {
    let mut logs = Vec::new();
    for id in cluster.ids() {
        assert!(cluster.node_mut(id).stop().success());
        logs.push(stored_batches(cluster.node(id)));
    }
    assert!(logs.iter().all(|log| *log == logs[0]));
}

fn fetched_bytes(node: &Broker) -> usize {
    let page = http_get(node.metrics(), "/metrics").unwrap();
    let line =
        page.lines().find(|line| line.starts_with("kafka_server_brokertopicmetrics_replicationbytesin")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn replicas_that_are_all_corrupt_repair_each_other() {
    let (mut cluster, expected) = stopped_cluster(3, Cluster::small().set("corelog.scrub.interval.ms", "1000"));
    let original = fs::read(segment(cluster.node(1))).unwrap();
    for (id, offsets) in [(1, [12, 13]), (2, [13, 14]), (3, [12, 14])] {
        corrupt(cluster.node(id), &offsets);
    }

    restart_together(&mut cluster, &[1, 2, 3]);
    assert!(client_of(&cluster, 1).read("t", 0, 150) == expected);
    for id in cluster.ids() {
        wait_until("the replica is intact", || fs::read(segment(cluster.node(id))).unwrap() == original);
        assert!((8_000..original.len() / 10).contains(&fetched_bytes(cluster.node(id))));
    }
    wait_until("the cluster is healthy", || corelog(cluster.node(1), "cluster health").starts_with("healthy"));
}

#[test]
#[ignore = "full tier"]
fn repair_has_the_other_replicas_verified() {
    let (mut cluster, expected) = stopped_cluster(3, Cluster::small());
    let original = fs::read(segment(cluster.node(1))).unwrap();
    for id in cluster.ids() {
        corrupt(cluster.node(id), &[40 * id as usize]);
    }

    restart_together(&mut cluster, &[1, 2, 3]);
    assert!(client_of(&cluster, 1).read("t", 0, 150) == expected);
    for id in cluster.ids() {
        wait_until("the replica is intact", || fs::read(segment(cluster.node(id))).unwrap() == original);
    }
}

#[test]
#[ignore = "full tier"]
fn new_disk_catches_up_from_two_corrupt_replicas() {
    let (mut cluster, expected) = stopped_cluster(3, Cluster::small());
    corrupt(cluster.node(1), &[12]);
    corrupt(cluster.node(2), &[77]);
    drop(cluster.remove(3));

    restart_together(&mut cluster, &[1, 2]);
    cluster.add(3);
    let mut client = client_of(&cluster, 3);
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, 150) == expected);
}

#[test]
#[ignore = "full tier"]
fn records_without_a_copy_are_reported_and_given_up() {
    for damage in [&[&[12, 40, 41, 42][..], &[41, 42, 43], &[41, 42]][..], &[&[41, 42]]] {
        let options = Cluster::small().set("corelog.scrub.interval.ms", "1000");
        let (mut cluster, mut expected) = stopped_cluster(damage.len() as i32, options);
        let ids = cluster.ids();
        for (id, offsets) in ids.iter().zip(damage) {
            corrupt(cluster.node(*id), offsets);
        }

        restart_together(&mut cluster, &ids);
        let node = cluster.node(1);
        let problem =
            "offsets 41 to 42 of t-0 are corrupt and have no intact copy; `corelog cluster give-up t` drops them\n";
        wait_until("health names the offsets", || corelog(node, "cluster health") == problem);
        let sample = r#"corelog_unrepaired_offsets{topic="t",partition="0",offsets="41-42"} 2"#;
        wait_until("a metric names them", || http_get(node.metrics(), "/metrics").unwrap().contains(sample));

        assert!(corelog(node, "cluster give-up t").split_whitespace().eq(["t", "0", "41", "42"]));
        assert_eq!(corelog(node, "cluster health"), problem);

        corelog(node, "cluster give-up t --execute");
        expected.drain(41..43);
        assert!(corelog(node, "consume t --exit").lines().eq(&expected));
        wait_until("the cluster is healthy", || corelog(node, "cluster health").starts_with("healthy"));

        if ids.len() > 1 {
            drop(cluster.remove(3));
            cluster.add(3);
            client_of(&cluster, 3).wait_in_sync("t", 3);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn returning_replica_drops_the_records_that_were_given_up_without_it() {
    let (mut cluster, mut expected) = stopped_cluster(3, Cluster::small().set("corelog.scrub.interval.ms", "1000"));
    for id in [1, 2] {
        corrupt(cluster.node(id), &[140]);
    }

    restart_together(&mut cluster, &[1, 2]);
    client_of(&cluster, 1).wait_for_partitions("t", |it| it.isr.len() == 2 && !it.isr.contains(&3));
    let node = cluster.node(1);
    wait_until("health names the offset", || corelog(node, "cluster health").contains("are corrupt on nodes"));
    corelog(node, "cluster give-up t --force --execute");
    let lost = expected.remove(140);

    cluster.restart(3);
    client_of(&cluster, 3).wait_in_sync("t", 3);
    assert!(fetched_bytes(cluster.node(3)) < 11 * lost.len());
    assert!(corelog(cluster.node(3), "consume t --exit").lines().eq(&expected));
    assert_identical_replicas(&mut cluster);
}

#[test]
#[ignore = "full tier"]
fn bad_sector_in_the_journal_costs_only_its_batches() {
    let mut cluster = Cluster::start_with(3, Cluster::small().metrics());
    let mut client = client_of(&cluster, 1);
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic_with_min_isr("t", 12, 3, 3);
    client.wait_in_sync("t", 3);
    let expected = values("v", 240);
    for (index, value) in expected.chunks(1).enumerate() {
        client.produce("t", index as i32 % 12, value);
    }

    // The sector has the header of its commit too, so the node cannot tell which partitions are affected.
    cluster.node_mut(2).kill();
    let path = cluster.node(2).data_dir().join("shard-0/journal-0000");
    let mut bytes = fs::read(&path).unwrap();
    let value = expected[50].as_bytes();
    let sector = bytes.chunks_mut(4096).find(|sector| sector.windows(value.len()).any(|it| it == value));
    sector.unwrap().fill(0);
    fs::write(path, bytes).unwrap();

    cluster.restart(2);
    client_of(&cluster, 2).wait_in_sync("t", 3);
    let fetched = fetched_bytes(cluster.node(2));
    assert!((1_000..=2_400).contains(&fetched), "{fetched} bytes");

    corelog(cluster.node(2), "cluster elect-leaders");
    for partition in 0..12 {
        assert!(client.read("t", partition as i32, 20).iter().eq(expected.iter().skip(partition).step_by(12)));
    }
}

#[test]
#[ignore = "full tier"]
fn replicas_with_corrupt_journals_fill_their_gaps_from_each_other() {
    let (mut cluster, replicas) = start(3, 3, 3);
    let expected = produce_singly(&cluster, replicas[0]);
    kill_all(&mut cluster);
    for id in cluster.ids() {
        flip_bit(cluster.node(id), &expected[5 * id as usize]);
    }

    // Two of them report their losses, and restart before the election.
    restart_together(&mut cluster, &[1, 2]);
    for id in [1, 2] {
        cluster.node_mut(id).kill();
    }

    restart_together(&mut cluster, &replicas);
    let mut client = client_of(&cluster, 1);
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, 20) == expected);
}

#[test]
#[ignore = "full tier"]
fn repaired_replica_leads_if_the_only_candidate_has_lost_records_unnoticed() {
    let (mut cluster, replicas) = start(3, 3, 3);
    let mut expected = produce_singly(&cluster, replicas[0]);
    let shard = cluster.node(1).data_dir().join("shard-0");
    let saved = new_work_dir();
    copy_dir(&shard, &saved.path().join("shard")).unwrap();
    expected.extend(values("w", 1));
    client_of(&cluster, 1).produce("t", 0, &expected[20..]);

    kill_all(&mut cluster);
    fs::remove_dir_all(&shard).unwrap();
    copy_dir(&saved.path().join("shard"), &shard).unwrap();
    for id in [2, 3] {
        flip_bit(cluster.node(id), &expected[5]);
    }

    restart_together(&mut cluster, &replicas);
    let mut client = client_of(&cluster, 1);
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, 21) == expected);
}

#[test]
#[ignore = "full tier"]
fn record_that_all_journals_have_lost_is_reported_and_given_up() {
    let (mut cluster, replicas) = start(3, 3, 3);
    let mut expected = produce_singly(&cluster, replicas[0]);
    kill_all(&mut cluster);
    let lost = expected.remove(7);
    for id in cluster.ids() {
        flip_bit(cluster.node(id), &lost);
    }

    restart_together(&mut cluster, &replicas);
    let node = cluster.node(1);
    wait_until("health names the offset", || corelog(node, "cluster health").contains("offsets 7 to 7 of t-0"));
    corelog(node, "cluster give-up t --execute");
    client_of(&cluster, 1).wait_in_sync("t", 3);
    assert!(corelog(node, "consume t --exit").lines().eq(&expected));
    wait_until("the cluster is healthy", || corelog(node, "cluster health").starts_with("healthy"));
}

/// Returns a producer whose open transaction has written `value` to `t-0`.
fn send(client: ClusterClient, id: &str, value: &str) -> TransactionalProducer<'static> {
    let mut producer = TransactionalProducer::start(client.0, TransactionConfig::new(id, "t")).unwrap();
    producer.send([(0, NewRecord { timestamp: -1, value: Some(value.as_bytes()), ..NewRecord::default() })]).unwrap();
    producer
}

/// Returns three stopped nodes that all lack the abort marker at offset 2, where two transactions were open, and the replicas.
///
/// The replica with the index `lagging`, 0 or 2, has stopped before the marker. The others have lost it from their journals.
fn cluster_without_marker(is_last_batch: bool, lagging: Option<usize>) -> (Cluster, Vec<i32>) {
    /// An abort marker's record, up to its coordinator epoch.
    const ABORT: &str = "\x20\0\0\0\x08\0\0\0\0\x0c\0\0";

    let (mut cluster, replicas) = start(3, 3, if lagging.is_some() { 2 } else { 3 });
    let lagging = lagging.map(|index| replicas[index]);
    let _open = send(client_of(&cluster, replicas[1]), "other", "open");
    let mut writer = send(client_of(&cluster, replicas[1]), "writer", "aborted");
    if let Some(id) = lagging {
        assert!(cluster.node_mut(id).stop().success());
    }
    writer.abort().unwrap();

    // This waits for the marker, and gives the journals further commits.
    TransactionalProducer::start(client_of(&cluster, replicas[1]).0, TransactionConfig::new("writer", "t")).unwrap();
    if !is_last_batch {
        send(client_of(&cluster, replicas[1]), "writer", "committed").commit().unwrap();
    }

    let running: Vec<_> = cluster.ids().into_iter().filter(|id| Some(*id) != lagging).collect();
    for &id in &running {
        cluster.node(id).signal(Signal::SIGSTOP);
    }
    for id in running {
        cluster.node_mut(id).kill();
        flip_bit(cluster.node(id), ABORT);
    }
    (cluster, replicas)
}

fn give_up_marker(node: &Broker) {
    wait_until("health names the offset", || corelog(node, "cluster health").contains("offsets 2 to 2 of t-0"));
    corelog(node, "cluster give-up t --execute");
}

/// Waits until the coordinators have no marker left to write. They would otherwise write it while the nodes are being stopped.
fn end_transactions(cluster: &Cluster) {
    for id in ["writer", "other"] {
        TransactionalProducer::start(client_of(cluster, 1).0, TransactionConfig::new(id, "t")).unwrap();
    }
}

#[test]
#[ignore = "full tier"]
fn aborted_records_stay_hidden_if_all_journals_lose_their_marker() {
    for is_last_batch in [false, true] {
        let (mut cluster, replicas) = cluster_without_marker(is_last_batch, None);
        restart_together(&mut cluster, &replicas);
        let node = cluster.node(1);
        if is_last_batch {
            client_of(&cluster, 1).wait_for_partitions("t", |it| it.leader.is_none());
            corelog(node, "cluster elect-leaders --unclean --topic t:0 --yes");
            send(client_of(&cluster, 1), "writer", "committed").commit().unwrap();
        } else {
            give_up_marker(node);
        }

        client_of(&cluster, 1).wait_in_sync("t", 3);
        wait_until("the commit is visible", || corelog(node, "consume t --exit").contains("committed"));
        assert_eq!(corelog(node, "consume t --exit"), "committed\n");
        end_transactions(&cluster);
        assert_identical_replicas(&mut cluster);
    }
}

#[test]
#[ignore = "full tier"]
fn replica_that_has_not_given_up_a_marker_gets_the_markers_before_it() {
    let (mut cluster, replicas) = cluster_without_marker(false, None);
    let data = cluster.node(3).data_dir();
    let saved = new_work_dir();
    copy_dir(&data, &saved.path().join("data")).unwrap();

    restart_together(&mut cluster, &replicas);
    give_up_marker(cluster.node(1));
    client_of(&cluster, 1).wait_in_sync("t", 3);
    wait_until("the commit is visible", || corelog(cluster.node(1), "consume t --exit").contains("committed"));

    // Node 3 gets its gap back. It cannot give that up by itself while node 2 is down.
    cluster.node_mut(3).kill();
    cluster.node_mut(2).kill();
    for dir in ["shard-0", "topics"] {
        fs::remove_dir_all(data.join(dir)).unwrap();
        copy_dir(&saved.path().join("data").join(dir), &data.join(dir)).unwrap();
    }
    cluster.restart(3);
    client_of(&cluster, 1).wait_for_partitions("t", |it| it.isr.contains(&3) && !it.isr.contains(&2));

    cluster.restart(2);
    client_of(&cluster, 1).wait_in_sync("t", 3);
    end_transactions(&cluster);
    assert_identical_replicas(&mut cluster);
}

#[test]
#[ignore = "full tier"]
fn replica_that_lags_behind_a_lost_marker_gets_the_markers_before_it() {
    // If the leader has stopped, the marker was the first batch of a leader epoch.
    for lagging in [0, 2] {
        let (mut cluster, replicas) = cluster_without_marker(false, Some(lagging));
        restart_together(&mut cluster, &replicas);
        let node = cluster.node(1);
        give_up_marker(node);

        client_of(&cluster, 1).wait_in_sync("t", 3);
        wait_until("the commit is visible", || corelog(node, "consume t --exit").contains("committed"));
        assert_eq!(corelog(node, "consume t --exit"), "committed\n");
        end_transactions(&cluster);
        assert_identical_replicas(&mut cluster);
    }
}

#[test]
#[ignore = "full tier"]
fn first_batch_of_a_leader_epoch_does_not_count_as_lost_while_a_replica_has_it() {
    let (mut cluster, replicas) = start(3, 3, 2);
    let mut expected = produce_singly(&cluster, replicas[0]);
    assert!(cluster.node_mut(replicas[0]).stop().success());
    cluster.restart(replicas[0]);
    client_of(&cluster, 1).wait_in_sync("t", 3);
    expected.extend(values("w", 6));
    for value in expected[20..].chunks(1) {
        client_of(&cluster, 1).produce("t", 0, value);
    }

    // Node 3 cannot lead before its repair, so the others search for the batch while there is no leader.
    kill_all(&mut cluster);
    for (id, offset) in [(1, 20), (2, 20), (3, 23)] {
        flip_bit(cluster.node(id), &expected[offset]);
    }

    restart_together(&mut cluster, &replicas);
    let mut client = client_of(&cluster, 1);
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, 26) == expected);
    for id in cluster.ids() {
        assert!(!cluster.node(id).stderr().contains("have no intact copy"));
    }
}

#[test]
#[ignore = "full tier"]
fn repair_of_a_gap_resumes_when_the_leader_turns_out_to_be_corrupt_too() {
    let (mut cluster, _) = cluster_without_marker(false, None);

    // Node 3 counts as the leader until its session expires, because its port closes connections instead of refusing them.
    let listener = TcpListener::bind(cluster.peer_address(3)).unwrap();
    listener.set_nonblocking(true).unwrap();
    restart_together(&mut cluster, &[1, 2]);
    client_of(&cluster, 1).wait_for_partitions("t", |it| {
        while listener.accept().is_ok() {}
        it.leader.is_none()
    });
    drop(listener);
    cluster.restart(3);

    for id in cluster.ids() {
        let reports_gap = || cluster.node(id).stderr().contains("have no intact copy");
        wait_until("the replica reports its gap", reports_gap);
    }
}

#[test]
#[ignore = "full tier"]
fn corrupt_replica_keeps_the_records_that_its_leader_has_lost() {
    let (mut cluster, replicas) = start(3, 3, 2);
    let [leader, follower, late] = replicas[..] else { panic!("{replicas:?}") };
    let expected = produce_singly(&cluster, leader);
    kill_all(&mut cluster);
    flip_bit(cluster.node(leader), &expected[5]);
    flip_bit(cluster.node(late), &expected[10]);
    fs::remove_dir_all(cluster.node(follower).data_dir().join("shard-0")).unwrap();

    let early: Vec<_> = cluster.ids().into_iter().filter(|id| *id != late).collect();
    restart_together(&mut cluster, &early);
    client_of(&cluster, leader).wait_for_partitions("t", |it| it.leader.is_none());
    corelog(cluster.node(leader), "cluster elect-leaders --unclean --yes");
    assert_eq!(corelog(cluster.node(leader), "consume t --exit").lines().count(), 19);
    client_of(&cluster, leader).wait_for_partitions("t", |it| it.isr.len() == 2);

    cluster.restart(late);
    let remedy = "cluster elect-leaders --unclean --topic t:0";
    wait_until("health gives the remedy", || corelog(cluster.node(late), "cluster health").contains(remedy));
    corelog(cluster.node(late), &format!("{remedy} --yes"));
    assert!(client_of(&cluster, late).read("t", 0, 20) == expected);

    // The former leader gets the record too, and so does the follower that has copied its gap. Each either fills the gap,
    // or truncates there and continues in a new segment.
    client_of(&cluster, late).wait_in_sync("t", 3);
    assert_identical_replicas(&mut cluster);
    let stored = stored_batches(cluster.node(leader));
    assert!(expected.iter().all(|value| String::from_utf8_lossy(&stored).contains(value)));
}

#[test]
fn single_broker_starts_with_a_corrupt_block_in_each_checkpoint() {
    let (mut cluster, expected) = stopped_cluster(1, Cluster::small());
    for slot in ["a", "b"] {
        let path = cluster.node(1).data_dir().join(format!("shard-0/checkpoint-{slot}"));
        if let Ok(mut bytes) = fs::read(&path) {
            bytes[60] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }

    cluster.restart(1);
    cluster.node(1).stderr_when(|log| log.contains("its parity has restored"));
    assert!(client_of(&cluster, 1).read("t", 0, 150) == expected);
}

#[test]
#[ignore = "long tier"]
fn replica_is_fetched_again_beside_the_previous_release_long_tier() {
    let options = Cluster::small().set("corelog.scrub.interval.ms", "1000").binary(&previous_binary());
    let (mut cluster, expected) = stopped_cluster(3, options);
    corrupt(cluster.node(1), &[12]);
    cluster.node_mut(1).change_options(|options| options.binary(&binary()));

    restart_together(&mut cluster, &[1, 2, 3]);
    wait_until("the replica is fetched again", || fetched_bytes(cluster.node(1)) > 600_000);
    let mut client = client_of(&cluster, 1);
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, 150) == expected);
}
