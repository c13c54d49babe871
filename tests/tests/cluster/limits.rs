//! Size limits, disk space and cordons in a cluster.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use corelog_client::admin::{self, NewTopic};
use corelog_tests::crash::mounts::{self, Mounted};
use corelog_tests::harness::client::{Client, batch_of_size};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::error_code::ErrorCode;

/// Node 3 has too little memory to accept the batches from a client, but must still store them.
#[test]
#[ignore = "full tier"]
fn large_batches_are_replicated() {
    // The batches must go to node 1, which a busy machine can slow down enough to be demoted.
    let options = Cluster::small().set("message.max.bytes", "134217728").set("corelog.demotion.enable", "false");
    let mut cluster = Cluster::new(3, options);
    for (id, memory) in [(1, "512M"), (2, "512M"), (3, "128M")] {
        cluster.spawn(id, cluster.options(id).cores(2).argument(&format!("--memory={memory}")));
    }
    cluster.wait_ready();
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    admin.create_topic_with_min_isr("t", 3, 3, 3);
    let partition = admin.wait_in_sync("t", 3).iter().position(|it| it.leader == Some(1)).unwrap() as i32;
    let batches = [20_000_000, 40_000_000, 50_000_000].map(batch_of_size);
    let mut client = Client::connect(cluster.address(1)).unwrap();
    wait_until("the leader has the topic", || client.fetch("t", partition, 0, 1).unwrap().error.is_none());
    for batch in &batches {
        assert_eq!(client.produce("t", partition, Some(batch)).unwrap().error, ErrorCode::NONE);
    }
    // Node 2 copies the batches again, from the leader's disk. In the end only node 3 has an original.
    for id in [2, 1] {
        cluster.add(id);
        admin = ClusterClient::new(&cluster.node(id).bootstrap());
        admin.wait_in_sync("t", 3);
        admin.wait_for_voters(&[1, 2, 3]);
    }
    let leader = admin.wait_in_sync("t", 3)[partition as usize].leader.unwrap();
    let mut client = Client::connect(cluster.address(leader)).unwrap();
    batches.iter().zip(0..).for_each(|(batch, offset)| client.assert_stored("t", partition, offset, batch));
}

#[test]
#[ignore = "full tier"]
fn one_request_of_36_megabytes_is_replicated() {
    let cluster = Cluster::start_with(3, Cluster::small().argument("--memory=512M"));
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.create_topic_with_min_isr("t", 40, 3, 3);
    let partitions = admin.wait_in_sync("t", 3);
    let batch = batch_of_size(900_000);
    for id in cluster.ids() {
        let mut client = Client::connect(cluster.address(id)).unwrap();
        let led: Vec<_> = (0..40).filter(|index| partitions[*index as usize].leader == Some(id)).collect();
        wait_until("the leader has the topic", || client.fetch("t", led[0], 0, 1).unwrap().error.is_none());
        let errors = client.produce_to_all("t", 40, &batch).unwrap();
        for index in led {
            assert_eq!(errors[index as usize], ErrorCode::NONE);
            client.assert_stored("t", index, 0, &batch);
        }
    }
}

#[test]
fn static_cordon_lasts_while_it_is_configured() {
    let mut cluster = Cluster::new(2, Cluster::small());
    let plain = cluster.options(2);
    cluster.spawn(1, cluster.options(1));
    cluster.spawn(2, plain.clone().set("cordoned.log.dirs", "*"));
    cluster.wait_ready();
    let mut client = ClusterClient::new(&cluster.node(1).bootstrap());
    client.wait_for_brokers(&[1, 2]);
    let topic = NewTopic { name: "t".into(), partitions: Some(1), replication_factor: Some(2), configs: Vec::new() };
    let response = client.0.call(admin::create_topics(vec![topic], true)).unwrap();
    let refusal = format!("{:?}", admin::decode_create_topics(&response).unwrap());
    assert!(refusal.contains("not cordoned"), "{refusal}");
    assert!(cluster.node_mut(2).stop().success());
    cluster.node_mut(2).change_options(|_| plain);
    cluster.restart(2);
    client.wait_for_brokers(&[1, 2]);
    client.create_topic("t", 1, 2);
}

/// A follower that stopped at a record would never reach the transaction markers after it.
#[test]
#[ignore = "needs root"]
fn leader_refuses_records_that_its_followers_cannot_store_needs_root() {
    mounts::enter_namespace().unwrap();
    let image = tempfile::NamedTempFile::new().unwrap();
    image.as_file().set_len(160 << 20).unwrap();
    Mounted::format(image.path()).unwrap();
    let disk = Mounted::new(image.path()).unwrap();
    let mut cluster = Cluster::new(1, Cluster::small().set("log.segment.bytes", "4194304"));
    cluster.add(1);
    cluster.spawn(2, cluster.options(2).data_dir(&disk.data_dir()));
    cluster.wait_ready();
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2]);
    admin.create_topic("t", 2, 2);
    let partition = admin.wait_in_sync("t", 2).iter().position(|it| it.leader == Some(1)).unwrap() as i32;
    let mut client = Client::connect(cluster.address(1)).unwrap();
    let batch = batch_of_size(900_000);
    wait_until("the leader has the topic", || client.fetch("t", partition, 0, 1).unwrap().error.is_none());
    let mut errors = (0..200).map(|_| client.produce("t", partition, Some(&batch)).unwrap().error);
    assert_eq!(errors.find(|error| !error.is_none()), Some(ErrorCode::KAFKA_STORAGE_ERROR));
    // The follower must confirm the new log start offset, and its disk is then free again.
    client.delete_records("t", partition, -1).unwrap();
    wait_until("records are accepted", || client.produce("t", partition, Some(&batch)).unwrap().error.is_none());
}

/// A large write keeps the file system's journal busy in the same way, but for an unpredictable time.
#[test]
#[ignore = "needs root"]
fn disk_that_stalls_for_longer_than_a_session_gets_no_node_fenced_needs_root() {
    mounts::enter_namespace().unwrap();
    let outer_image = tempfile::NamedTempFile::new().unwrap();
    outer_image.as_file().set_len(400 << 20).unwrap();
    Mounted::format(outer_image.path()).unwrap();
    let outer = Mounted::new(outer_image.path()).unwrap();
    let image = outer.data_dir();
    File::create(&image).unwrap().set_len(300 << 20).unwrap();
    Mounted::format(&image).unwrap();
    let disk = Mounted::new(&image).unwrap();
    let mut cluster = Cluster::new(1, Cluster::small());
    cluster.add(1);
    cluster.spawn(2, cluster.options(2).data_dir(&disk.data_dir()));
    cluster.wait_ready();
    let mut admin = ClusterClient::new(&cluster.node(1).bootstrap());
    admin.wait_for_brokers(&[1, 2]);

    // Freezing the outer file system stalls the node's block device, and with it a commit that includes the inodes of
    // the metadata log. The script thaws it even if this process is killed.
    let script =
        r#"fsfreeze -f "$0" || exit; (touch "$1"/metadata/* && sync -f "$1") & sleep 6; fsfreeze -u "$0"; wait"#;
    let mut stall =
        Command::new("sh").args(["-c", script]).arg(image.parent().unwrap()).arg(disk.data_dir()).spawn().unwrap();
    let mut client = Client::connect(cluster.address(1)).unwrap();
    let mut topics = 0;
    while stall.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_secs(1));
        topics += 1;
        assert_eq!(client.create_topic(&format!("t{topics}"), 1).unwrap(), ErrorCode::NONE);
    }

    assert!(stall.wait().unwrap().success());
    assert!(!cluster.node(1).stderr().contains("fencing broker"));
}
