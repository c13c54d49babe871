//! A node with a corrupt metadata log takes the quorum's, and keeps its partitions.

use std::fs;
use std::path::Path;

use crate::overlapping_faults::{client_of, kill_all, produce_singly, start};

fn corrupt_journal(dir: &Path, change: fn(&mut [u8])) {
    let path = dir.join("journal-0000");
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes[4096..8192]);
    fs::write(path, bytes).unwrap();
}

#[test]
#[ignore = "full tier"]
fn node_keeps_its_only_replica_and_its_vote() {
    let (mut cluster, replicas) = start(3, 1, 1);
    let id = replicas[0];
    let expected = produce_singly(&cluster, id);

    let faults: [fn(&Path); 3] = [
        |dir| corrupt_journal(dir, |sector| sector[180] ^= 1),
        |dir| corrupt_journal(dir, |sector| sector.fill(0)),
        |dir| fs::remove_dir_all(dir).unwrap(),
    ];
    for (round, fault) in faults.into_iter().enumerate() {
        assert!(cluster.node_mut(id).stop().success());
        fault(&cluster.node(id).data_dir().join("metadata"));
        cluster.restart(id);

        let names = fs::read_dir(cluster.node(id).data_dir()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("corrupt-metadata")).count(), round + 1);
        assert!(client_of(&cluster, id).read("t", 0, 20) == expected);
    }

    // The quorum now depends on it.
    cluster.node_mut(id % 3 + 1).kill();
    let mut client = client_of(&cluster, id);
    client.wait_for_brokers(&cluster.ids().into_iter().filter(|other| *other != id % 3 + 1).collect::<Vec<_>>());
}

#[test]
#[ignore = "full tier"]
fn node_waits_for_every_voter_that_it_may_have_voted_for() {
    let (mut cluster, _) = start(5, 1, 1);
    for id in [4, 5] {
        assert!(cluster.node_mut(id).stop().success());
    }
    corrupt_journal(&cluster.node(5).data_dir().join("metadata"), |sector| sector.fill(0));

    let address = cluster.address(5);
    cluster.node_mut(5).respawn(address);
    cluster.node(5).stderr_when(|log| log.contains("voter 4 has not confirmed"));

    cluster.restart(4);
    cluster.node_mut(5).wait_ready();
}

#[test]
#[ignore = "full tier"]
fn corrupt_majority_takes_the_log_of_a_forced_quorum_unless_it_has_applied_more() {
    for has_applied_more in [false, true] {
        let (mut cluster, replicas) = start(3, 1, 1);
        let id = replicas[0];
        let intact = id % 3 + 1;
        let expected = produce_singly(&cluster, id);
        if has_applied_more {
            assert!(cluster.node_mut(intact).stop().success());
            client_of(&cluster, id).create_topic("later", 1, 2);
            client_of(&cluster, id).wait_in_sync("later", 2);
            cluster.node_mut(id).kill();
            cluster.node_mut(intact % 3 + 1).kill();
        } else {
            kill_all(&mut cluster);
        }
        corrupt_journal(&cluster.node(id).data_dir().join("metadata"), |sector| sector.fill(0));

        cluster.node_mut(intact).change_options(|options| options.argument("--force-new-quorum"));
        cluster.restart(intact);
        let address = cluster.address(id);
        cluster.node_mut(id).respawn(address);
        if has_applied_more {
            assert!(cluster.node_mut(id).try_wait_ready().unwrap_err().stderr.contains("the quorum was forced"));
        } else {
            cluster.node_mut(id).wait_ready();
            assert!(client_of(&cluster, id).read("t", 0, 20) == expected);
        }
    }
}
