//! Demotion, static voters, moves between shards and the balancer. The simulator checks their timing.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};

use corelog_client::{cluster_admin, health};
use corelog_tests::crash::mounts::{self, Mounted};
use corelog_tests::harness::broker::{Broker, Options, binary, http_get, new_work_dir, shard_metrics};
use corelog_tests::harness::client::{Client, batch_of_size};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::network::{NETWORK, Network};
use corelog_tests::harness::wait_until;
use corelog_wire::error_code::ErrorCode;
use tempfile::NamedTempFile;

use crate::values;

const PARTITIONS: i32 = 6;

/// A file system whose image is on another one. Freezing that one makes the block device hang.
struct HangingDisk {
    disk: Mounted,
    outer: Mounted,
    _image: NamedTempFile,
}

/// The process that thaws a disk when its input is closed, even if the test is killed.
struct Hang(Child);

impl HangingDisk {
    fn new() -> Self {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(400 << 20).unwrap();
        Mounted::format(image.path()).unwrap();
        let outer = Mounted::new(image.path()).unwrap();

        File::create(outer.data_dir()).unwrap().set_len(300 << 20).unwrap();
        Mounted::format(&outer.data_dir()).unwrap();
        Self { disk: Mounted::new(&outer.data_dir()).unwrap(), outer, _image: image }
    }

    fn hang(&self) -> Hang {
        let script = r#"fsfreeze -f "$0" || exit; echo frozen; read _; fsfreeze -u "$0""#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(self.outer.data_dir().parent().unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "frozen\n");
        Hang(child)
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        // Waiting closes the input.
        self.0.wait().unwrap();
    }
}

/// Hangs a log directory of node 3, which has `directories` of them, and checks that clients continue without it.
fn survive_hung_directory(directories: usize) {
    mounts::enter_namespace().unwrap();
    let sick = HangingDisk::new();
    let healthy = new_work_dir();
    let log_dirs = [healthy.path().join("first"), sick.disk.data_dir()].map(|dir| dir.display().to_string());

    // No session expires, so that only a demotion can help.
    let mut cluster = Cluster::new(3, Cluster::small().metrics().set("broker.session.timeout.ms", "600000"));
    cluster.spawn(1, cluster.options(1));
    cluster.spawn(2, cluster.options(2));
    cluster.spawn(3, cluster.options(3).set("log.dirs", &log_dirs[2 - directories..].join(",")));
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", PARTITIONS, 3);
    client.wait_in_sync("t", 3);
    (0..PARTITIONS).for_each(|partition| client.produce("t", partition, &values("v", 10)));

    let hang = sick.hang();
    (0..PARTITIONS).for_each(|partition| client.produce("t", partition, &values("w", 10)));
    client.wait_for_partitions("t", |it| it.isr.len() == 2 && !it.isr.contains(&3));
    let response = client.0.call(health::describe_demotions()).unwrap();
    let demotions = health::decode_demotions(&response).unwrap();
    assert_eq!(demotions.keys().collect::<Vec<_>>(), [&3]);
    let page = |node| http_get(cluster.node(node).metrics(), "/metrics").unwrap();
    let is_reported = |node| page(node).contains("corelog_broker_demoted{broker=\"3\"");
    wait_until("the active controller reports the demotion", || (1..=3).any(is_reported));
    (0..PARTITIONS).for_each(|partition| client.produce("t", partition, &values("x", 10)));

    drop(hang);
    client.wait_for_partitions("t", |it| it.isr.len() == 3 && it.leader == Some(it.replicas[0]));
    let expected = [values("v", 10), values("w", 10), values("x", 10)].concat();
    (0..PARTITIONS).for_each(|partition| assert!(client.read("t", partition, 30) == expected));
}

#[test]
#[ignore = "needs root"]
fn node_with_a_hung_disk_is_demoted_and_restored_needs_root() {
    survive_hung_directory(1);
}

#[test]
#[ignore = "needs root"]
fn node_with_a_hung_second_directory_is_demoted_and_restored_needs_root() {
    survive_hung_directory(2);
}

fn static_voter(cluster: &Cluster, id: i32) -> Options {
    let voters = [1, 2, 3].map(|voter| format!("{voter}@{}", cluster.peer_address(voter)));
    Cluster::small()
        .set("node.id", &id.to_string())
        .set("process.roles", "broker,controller")
        .set("controller.quorum.voters", &voters.join(","))
        .set("controller.listener.names", "CONTROLLER")
        .set("listeners", &format!("PLAINTEXT://{},CONTROLLER://{}", cluster.address(id), cluster.peer_address(id)))
}

#[test]
#[ignore = "full tier"]
fn static_voter_that_never_ran_replaces_the_founder_in_the_majority() {
    let mut cluster = Cluster::new(0, Cluster::small());
    for id in [1, 2] {
        cluster.spawn(id, static_voter(&cluster, id));
    }
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_for_brokers(&[1, 2]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic_with_min_isr("t", 1, 2, 1);
    client.produce("t", 0, &values("v", 10));

    cluster.node_mut(1).kill();
    cluster.spawn(3, static_voter(&cluster, 3));
    cluster.node_mut(3).wait_ready();
    let mut client = ClusterClient::new(&cluster.node(3).bootstrap());
    client.wait_for_brokers(&[2, 3]);
    assert!(client.read("t", 0, 10) == values("v", 10));

    // Node 3 has learned the voters from the log, so it can elect a controller with node 1.
    cluster.restart(1);
    cluster.node_mut(2).kill();
    ClusterClient::new(&cluster.node(3).bootstrap()).wait_for_brokers(&[1, 3]);
}

#[test]
#[ignore = "full tier"]
fn cluster_with_seeds_forms_although_its_founder_dies() {
    let mut cluster = Cluster::new(3, Cluster::small());
    for id in 1..=3 {
        cluster.spawn(id, cluster.options(id));
    }

    // The founder stores the cluster as soon as another node has joined, and before any election.
    let founding = cluster.node(1).data_dir().join("founding.id");
    wait_until("node 1 founds the cluster", || founding.exists());
    cluster.node_mut(1).kill();

    cluster.node_mut(2).wait_ready();
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_for_brokers(&[2, 3]);
    client.create_topic_with_min_isr("t", 1, 2, 1);
    client.produce("t", 0, &values("v", 10));

    cluster.restart(1);
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
}

/// Returns the values of a per-shard metric.
fn per_shard(page: &str, name: &str) -> Vec<u64> {
    let samples = page.lines().filter(|line| line.starts_with(&format!("{name}{{")));
    samples.take(2).map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
#[ignore = "full tier"]
fn busy_partitions_of_one_shard_spread_over_both() {
    let mut broker = Cluster::small().cores(2).metrics().set("corelog.shard.balance.interval.ms", "500").start();
    let mut client = Client::connect(broker.address()).unwrap();
    let settings = [("corelog.durability", "write")];
    assert_eq!(client.create_topic_with("t", 96, &settings).unwrap(), ErrorCode::NONE);

    // These begin on the same shard.
    let busy: Vec<i32> = (0..96).step_by(4).collect();
    let batch = batch_of_size(200);
    let mut last_offsets = vec![0; busy.len()];

    // Only a shard with a load of 20 MB/s gets relief. A slow machine does not reach that with small requests, so this is read too.
    let first = batch_of_size(500_000);
    for partition in &busy {
        assert_eq!(client.produce("t", *partition, Some(&first)).unwrap().error, ErrorCode::NONE);
    }

    wait_until("no shard has over 1.25 times the mean load", || {
        for _ in 0..5 {
            busy.iter().for_each(|partition| _ = client.send_fetch("t", *partition, 0, 1, 0).unwrap());
            busy.iter().for_each(|_| _ = client.receive_fetched().unwrap());

            busy.iter().for_each(|partition| _ = client.send_produce("t", *partition, Some(&batch)).unwrap());
            for last in &mut last_offsets {
                let produced = client.receive_produced().unwrap();
                if produced.error != ErrorCode::NOT_LEADER_OR_FOLLOWER {
                    assert!(produced.error.is_none() && produced.base_offset > *last, "{produced:?} after {last}");
                    *last = produced.base_offset;
                }
            }
        }

        let loads = per_shard(&shard_metrics(broker.metrics()).unwrap(), "corelog_shard_load");
        loads.iter().all(|load| *load > 0 && 8 * load <= 5 * loads.iter().sum::<u64>())
    });

    broker.kill();
    broker.restart();
    let mut client = Client::connect(broker.address()).unwrap();
    for (partition, last) in busy.into_iter().zip(last_offsets) {
        client.assert_stored("t", partition, 0, &first);
        client.assert_stored("t", partition, last, &batch);
    }
}

#[test]
#[ignore = "full tier"]
fn balancer_replaces_a_lost_node() {
    let options = Cluster::small().set("corelog.balancer.mode", "on").set("corelog.balancer.node.timeout.ms", "1000");
    let mut cluster = Cluster::start_with(3, options);
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", 3, 3);
    (0..3).for_each(|partition| client.produce("t", partition, &values("v", 100)));

    cluster.node_mut(3).kill();
    cluster.add(4);
    client.wait_for_partitions("t", |it| it.replicas.len() == 3 && it.isr.len() == 3 && !it.replicas.contains(&3));
    (0..3).for_each(|partition| assert!(client.read("t", partition, 100) == values("v", 100)));

    let logs = [1, 2].map(|id| cluster.node(id).stderr()).concat();
    assert!(logs.contains("balancer: moving t-0") && logs.contains("broker 3 has been gone"), "{logs}");
}

/// Runs the command line through one node, and returns its standard output.
fn run_through(node: &Broker, arguments: &str) -> String {
    let output = Command::new(binary()).args(arguments.split(' ')).args(["-b", &node.bootstrap()]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "full tier"]
fn stuck_move_does_not_keep_a_lost_node_from_being_replaced() {
    let options = Cluster::small().set("corelog.balancer.node.timeout.ms", "1000");
    let mut cluster = Cluster::start_with(3, options);
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic_with_min_isr("slow", PARTITIONS, 1, 1);
    (0..PARTITIONS).for_each(|partition| client.produce("slow", partition, &values("v", 4_000)));

    // At 1 KiB/s, a move takes an hour.
    for side in ["leader", "follower"] {
        run_through(cluster.node(1), &format!("config set topic:slow {side}.replication.throttled.replicas=*"));
        run_through(cluster.node(1), &format!("config set broker {side}.replication.throttled.rate=1024"));
    }
    cluster.add(4);
    client.wait_for_brokers(&[1, 2, 3, 4]);
    run_through(cluster.node(1), "config set broker corelog.balancer.mode=on");
    wait_until("a move starts", || (1..=4).any(|id| cluster.node(id).stderr().contains("balancer: moving slow-")));

    client.create_topic("t", 4, 3);
    assert!(client.wait_in_sync("t", 3).iter().any(|it| it.replicas.contains(&3)));
    cluster.node_mut(3).kill();
    client.wait_for_partitions("t", |it| it.isr.len() == 3 && !it.replicas.contains(&3));
    let slow = client.wait_for_partitions("slow", |_| true);
    assert!(slow.iter().any(|it| it.replicas.len() == 2), "the move has ended: {slow:?}");
}

/// Starts a node in each of `racks`, with a paused balancer.
fn start_in_racks(racks: &[&str]) -> (Cluster, ClusterClient) {
    let options =
        Cluster::small().set("corelog.balancer.mode", "paused").set("corelog.balancer.node.timeout.ms", "1000");
    let mut cluster = Cluster::new(3, options.metrics());
    for (id, rack) in (1..).zip(racks) {
        cluster.spawn(id, cluster.options(id).set("broker.rack", rack));
    }
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&cluster.ids());
    client.wait_for_voters(&[1, 2, 3]);
    (cluster, client)
}

fn reassign(client: &mut ClusterClient, topic: &str, partition: i32, target: &[i32]) {
    let call = cluster_admin::reassign(vec![((topic.to_owned(), partition), Some(target.to_vec()))]);
    cluster_admin::decode_reassign(&client.0.call(call).unwrap()).unwrap().unwrap();
}

fn wait_for_health_line(cluster: &Cluster, text: &str) {
    wait_until(text, || run_through(cluster.node(1), "cluster health --json").contains(text));
}

#[test]
#[ignore = "full tier"]
fn partitions_span_all_zones_after_an_outage() {
    let (mut cluster, mut client) = start_in_racks(&["a", "b", "c", "a"]);
    client.create_topic("three", 2, 3);
    client.create_topic("two", 4, 2);
    assert!(client.wait_in_sync("two", 2).iter().any(|it| it.replicas.contains(&3)));

    // Only partitions with two replicas have an unused zone.
    cluster.node_mut(3).kill();
    run_through(cluster.node(1), "config set broker corelog.balancer.mode=on");
    client.wait_for_partitions("two", |it| it.isr.len() == 2 && !it.replicas.contains(&3));

    run_through(cluster.node(1), "cluster replicate 3 --topic two --execute");
    let three = client.wait_for_partitions("three", |_| true);
    assert!(three.iter().all(|it| it.replicas.contains(&3)), "{three:?}");
    wait_for_health_line(&cluster, "4 partitions with replicas that share a rack");
    assert!(http_get(cluster.node(1).metrics(), "/").unwrap().contains("Replicas share a rack"));

    cluster.restart(3);
    client.wait_for_partitions("two", |it| it.replicas.len() == 3 && it.isr.contains(&2) && it.isr.contains(&3));
    wait_for_health_line(&cluster, "\"warnings\":[]");
}

#[test]
#[ignore = "full tier"]
fn balancer_does_not_refill_an_emptied_node() {
    let (cluster, mut client) = start_in_racks(&["a"; 3]);
    client.create_topic_with_min_isr("t", 12, 1, 1);
    for partition in client.wait_in_sync("t", 1).iter().filter(|it| it.replicas == [3]) {
        reassign(&mut client, "t", partition.index, &[1]);
    }
    client.wait_for_partitions("t", |it| !it.replicas.contains(&3));

    run_through(cluster.node(1), "config set broker corelog.balancer.mode=on");
    wait_until("the other nodes are even", || {
        let partitions = client.wait_for_partitions("t", |_| true);
        assert!(partitions.iter().all(|it| !it.replicas.contains(&3)), "{partitions:?}");
        partitions.iter().filter(|it| it.replicas == [2]).count() == 6
    });
}

#[test]
#[ignore = "full tier"]
fn stuck_moves_are_reported_and_do_not_keep_a_new_node_from_being_filled() {
    let (mut cluster, mut client) = start_in_racks(&["a"; 3]);
    client.create_topic_with_min_isr("slow", 9, 1, 1);
    (0..9).for_each(|partition| client.produce("slow", partition, &values("v", 4_000)));
    for side in ["leader", "follower"] {
        run_through(cluster.node(1), &format!("config set topic:slow {side}.replication.throttled.replicas=*"));
        run_through(cluster.node(1), &format!("config set broker {side}.replication.throttled.rate=1024"));
    }
    cluster.add(4);
    run_through(cluster.node(1), "config set broker corelog.balancer.mode=on");
    wait_until("a move starts", || (1..=4).any(|id| cluster.node(id).stderr().contains("balancer: moving slow-")));

    client.create_topic_with_min_isr("t", 12, 1, 1);
    cluster.add(5);
    wait_until("node 5 is filled", || client.wait_for_partitions("t", |_| true).iter().any(|it| it.replicas == [5]));
    wait_for_health_line(&cluster, "(the lag of node 4 did not fall");
    wait_for_health_line(&cluster, "\"healthy\":true");

    run_through(cluster.node(1), "config set broker corelog.balancer.mode=paused");
    cluster.node_mut(4).kill();
    wait_for_health_line(&cluster, "(node 4 is fenced)");
    wait_for_health_line(&cluster, "(waits for node 4)");
}

#[test]
fn health_names_a_node_with_a_wrong_clock() {
    let offset = NamedTempFile::new().unwrap();
    let set_minutes = |minutes: i64| offset.as_file().write_all_at(&(minutes * 60_000).to_ne_bytes(), 0).unwrap();
    set_minutes(0);
    let mut cluster = Cluster::new(1, Cluster::small().metrics());
    cluster.spawn(1, cluster.options(1));
    cluster.spawn(2, cluster.options(2).environment("CORELOG_CLOCK_OFFSET", offset.path().to_str().unwrap()));
    cluster.wait_ready();

    for (minutes, skew) in [(30 * 24 * 60, "30 days ahead of"), (-5, "5 min behind")] {
        set_minutes(minutes);
        let expected = format!("the clock of node 2 is {skew} the others\n");
        wait_until(&expected, || run_through(cluster.node(1), "cluster health") == expected);
    }
    wait_until("the console warns", || http_get(cluster.node(1).metrics(), "/").unwrap().contains("clock of node 2"));

    set_minutes(0);
    wait_until("the cluster is healthy", || run_through(cluster.node(1), "cluster health").starts_with("healthy"));
}

#[test]
#[ignore = "needs root"]
fn health_names_a_broken_link_to_the_controller_through_any_node_needs_root() {
    let network = Network::enter(3);
    let options = Cluster::small().set("corelog.peer.secret", "the secret of this test");
    let mut cluster = Cluster::new(3, options).in_network(NETWORK);
    (1..=3).for_each(|id| cluster.spawn(id, network.place(id, cluster.options(id))));
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    let controller = client.wait_for_voters(&[1, 2, 3]);

    // With both of its links broken, a change of the controller cannot reconnect it.
    let cut_off = controller % 3 + 1;
    for other in (1..=3).filter(|id| *id != cut_off) {
        network.block(cut_off, other);
    }
    let expected = format!("node {cut_off} is fenced\nnode {cut_off} runs, but has no link to the active controller");
    for id in [controller, cut_off] {
        wait_until(&expected, || run_through(cluster.node(id), "cluster health").starts_with(&expected));
    }
}
