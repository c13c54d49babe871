//! A failed log directory in a cluster.

use std::fs;
use std::path::Path;

use corelog_tests::crash::mounts::{self, Mounted};
use corelog_tests::harness::broker::new_work_dir;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;

use crate::values;

const PARTITIONS: i32 = 6;

/// Starts three nodes with two shards and two log directories each. `second` returns a node's second directory.
fn start(root: &Path, second: impl Fn(i32) -> String) -> (Cluster, ClusterClient) {
    let mut cluster = Cluster::new(3, Cluster::small().cores(2));
    for id in 1..=3 {
        cluster.spawn(id, cluster.options(id).set("log.dirs", &format!("{}/a{id},{}", root.display(), second(id))));
    }
    cluster.wait_ready();

    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", PARTITIONS, 3);
    client.wait_in_sync("t", 3);
    (0..PARTITIONS).for_each(|partition| client.produce("t", partition, &values("v", 300)));
    (cluster, client)
}

#[test]
#[ignore = "needs root"]
fn replicas_leave_a_failed_device_and_refill_its_replacement_needs_root() {
    mounts::enter_namespace().unwrap();
    let image = tempfile::NamedTempFile::new().unwrap();
    image.as_file().set_len(200 << 20).unwrap();
    Mounted::format(image.path()).unwrap();
    let disk = Mounted::new(image.path()).unwrap();
    let root = new_work_dir();
    let second = |id| if id == 1 { disk.data_dir() } else { root.path().join(format!("b{id}")) }.display().to_string();
    let (mut cluster, mut client) = start(root.path(), second);

    // The node notices the failure when one of these records reaches the journal on that device.
    disk.fail().unwrap();
    (0..PARTITIONS).for_each(|partition| client.produce("t", partition, &values("w", 300)));
    cluster.node(1).stderr_when(|log| log.contains("restarting without it") && log.contains("fetching it again"));

    // Node 1 is a full member again, and takes over partitions when another node fails.
    ClusterClient::new(&cluster.node(1).bootstrap()).wait_in_sync("t", 3);

    // An unmounted disk is no replacement, but a new file system in its place is. That is refilled.
    let restarts = |cluster: &Cluster| cluster.node(1).stdout().matches("ready ").count() - 1;
    disk.unmount().unwrap();
    cluster.node_mut(1).kill();
    let address = cluster.address(1);
    cluster.node_mut(1).respawn(address);
    cluster.wait_ready();
    assert_eq!((restarts(&cluster), disk.data_dir().read_dir().unwrap().count()), (0, 0));
    let replacement = tempfile::NamedTempFile::new().unwrap();
    replacement.as_file().set_len(200 << 20).unwrap();
    Mounted::format(replacement.path()).unwrap();
    disk.mount(replacement.path()).unwrap();
    wait_until("node 1 has restarted", || restarts(&cluster) == 1);
    let is_refilled = |partition: &i32| disk.data_dir().join(format!("topics/t-{partition}")).exists();
    wait_until("half of the replicas have moved", || (0..PARTITIONS).filter(is_refilled).count() == 3);

    ClusterClient::new(&cluster.node(1).bootstrap()).wait_in_sync("t", 3);
    cluster.node_mut(2).kill();
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_partitions("t", |it| it.isr.len() == 2 && it.isr.contains(&1));
    let expected = [values("v", 300), values("w", 300)].concat();
    (0..PARTITIONS).for_each(|partition| assert!(client.read("t", partition, 600) == expected));
}

/// If each node gave up its replicas, a reboot that mounts no second disk would lose them all.
#[test]
fn replicas_that_are_offline_on_all_nodes_are_kept() {
    let root = new_work_dir();
    let path = |name: &str, id| root.path().join(format!("{name}{id}"));
    let (mut cluster, _) = start(root.path(), |id| path("b", id).display().to_string());
    let restart_all = |cluster: &mut Cluster, from, to| {
        cluster.ids().into_iter().for_each(|id| cluster.node_mut(id).kill());
        for id in cluster.ids() {
            fs::rename(path(from, id), path(to, id)).unwrap();
            let address = cluster.address(id);
            cluster.node_mut(id).respawn(address);
        }
        cluster.wait_ready();
        ClusterClient::new(&cluster.bootstrap())
    };

    let mut client = restart_all(&mut cluster, "b", "unmounted");
    client.create_topic("new", PARTITIONS, 3);
    client.wait_in_sync("new", 3);
    (0..PARTITIONS).for_each(|partition| client.produce("new", partition, &values("n", 10)));
    let partitions =
        client.wait_for_partitions("t", |it| it.isr.len() == 3 || (it.leader.is_none() && it.isr.is_empty()));
    assert_eq!(partitions.iter().filter(|it| it.leader.is_none()).count(), 3, "{partitions:?}");

    let mut client = restart_all(&mut cluster, "unmounted", "b");
    client.wait_in_sync("t", 3);
    for partition in 0..PARTITIONS {
        assert!(client.read("t", partition, 300) == values("v", 300));
        assert!(client.read("new", partition, 10) == values("n", 10));
    }
}
