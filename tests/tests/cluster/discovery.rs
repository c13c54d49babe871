//! Forming one cluster, and only one, through names and load balancers.

use std::collections::BTreeSet;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use corelog_tests::crash::mounts;
use corelog_tests::harness::broker::Options;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use nix::mount::{MsFlags, mount};
use tempfile::NamedTempFile;

use crate::values;

/// Returns the options of a node whose only seed is `seed`.
fn options(cluster: &Cluster, id: i32, seed: &str) -> Options {
    Cluster::small()
        .argument(&format!("--node-id={id}"))
        .argument(&format!("--peer-listen={}", cluster.peer_address(id)))
        .set("controller.quorum.bootstrap.servers", seed)
}

/// Waits until the node names the settings that would let it found a cluster.
#[track_caller]
fn assert_waits_for_evidence(cluster: &Cluster, id: i32) {
    let node = cluster.node(id);
    let is_ready = || !node.stdout().is_empty();
    wait_until("the log names the settings", || is_ready() || node.stderr().contains("corelog.peer.initial.voters"));
    assert!(!is_ready(), "node {id} founded a cluster");
}

/// Checks that every node sees all three as voters.
fn assert_one_cluster(cluster: &mut Cluster) {
    cluster.wait_ready();
    let id_of = |id| {
        let log = cluster.node(id).stderr_when(|log| log.contains("cluster_id="));
        log.rsplit("cluster_id=").next().unwrap().split_whitespace().next().unwrap().to_owned()
    };
    assert_eq!([1, 2, 3].map(id_of).into_iter().collect::<BTreeSet<_>>().len(), 1, "the number of clusters");
    for id in 1..=3 {
        ClusterClient::new(&cluster.node(id).bootstrap()).wait_for_voters(&[1, 2, 3]);
    }
}

/// Replaces a system file for this thread and its children, which must have their own mount namespace.
pub(crate) fn replace_file(path: &str, content: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    mount(Some(file.path()), path, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    file
}

#[test]
#[ignore = "needs root"]
fn name_of_all_nodes_forms_one_cluster_and_an_empty_disk_rejoins_it_needs_root() {
    mounts::enter_namespace().unwrap();
    let hosts = replace_file("/etc/hosts", "");
    let mut cluster = Cluster::new(0, Cluster::small());
    let addresses = [1, 2, 3].map(|id| cluster.peer_address(id).ip());
    // No node listens on the IPv6 address.
    let publish = |ids: &[usize]| {
        let lines: Vec<_> = ids.iter().map(|id| format!("{} quorum\n", addresses[id - 1])).collect();
        std::fs::write(hosts.path(), lines.concat() + "::1 quorum\n").unwrap();
    };
    let seed = format!("quorum:{}", cluster.peer_address(1).port());

    // The name grows while the nodes start, and the founder is the last.
    publish(&[2, 3]);
    for id in [3, 2] {
        cluster.spawn(id, options(&cluster, id, &seed));
    }
    assert_waits_for_evidence(&cluster, 2);
    publish(&[1, 2, 3]);
    cluster.spawn(1, options(&cluster, 1, &seed));
    assert_one_cluster(&mut cluster);
    let mut client = ClusterClient::new(&cluster.node(2).bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);
    client.wait_in_sync("t", 3);

    // After a total outage, node 1 returns first, with an empty disk.
    for id in 1..=3 {
        cluster.node_mut(id).kill();
    }
    publish(&[1]);
    cluster.spawn(1, options(&cluster, 1, &seed));
    assert_waits_for_evidence(&cluster, 1);
    publish(&[1, 2, 3]);
    for id in [2, 3] {
        let address = cluster.address(id);
        cluster.node_mut(id).respawn(address);
    }
    assert_one_cluster(&mut cluster);
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_in_sync("t", 3);
    assert!(client.read("t", 0, expected.len()) == expected);
}

/// Forwards each connection to a random one of `backends` until the test process ends. Returns its address.
fn start_load_balancer(backends: [SocketAddr; 3]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let forward = |mut from: TcpStream, mut to: TcpStream| {
        thread::spawn(move || {
            // Either side may close the connection at any time.
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        })
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(backend) = TcpStream::connect(backends[fastrand::usize(..3)]) else { continue };
            forward(client.try_clone().unwrap(), backend.try_clone().unwrap());
            forward(backend, client);
        }
    });
    address
}

#[test]
fn load_balancer_needs_the_number_of_voters() {
    let mut cluster = Cluster::new(0, Cluster::small());
    let seed = start_load_balancer([1, 2, 3].map(|id| cluster.peer_address(id)));
    for id in 1..=3 {
        cluster.spawn(id, options(&cluster, id, &seed));
    }
    for id in 1..=3 {
        assert_waits_for_evidence(&cluster, id);
    }

    for id in 1..=3 {
        cluster.node_mut(id).kill();
    }
    for id in 1..=3 {
        cluster.spawn(id, options(&cluster, id, &seed).argument("--initial-voters=3"));
    }
    assert_one_cluster(&mut cluster);
}

#[test]
fn only_seed_with_an_empty_disk_rejoins_its_running_cluster() {
    let mut cluster = Cluster::new(1, Cluster::small());
    for id in 1..=3 {
        cluster.add(id);
    }
    assert_one_cluster(&mut cluster);

    cluster.add(1);
    assert_one_cluster(&mut cluster);
}
