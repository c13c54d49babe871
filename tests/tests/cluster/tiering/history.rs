//! Metadata that is older than the store: backups and forced quorums.

use corelog_tests::harness::cluster_client::ClusterClient;

use super::restore::wait_for_manifest;
use super::*;

const FENCED: &str = "uploads and deletes nothing, because the store has newer history";

fn copy_directory(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Takes a cold backup, and restarts the broker.
fn back_up(broker: &mut Broker) -> TempDir {
    assert!(broker.stop().success());
    let backup = new_work_dir();
    copy_directory(&broker.data_dir(), backup.path());
    broker.restart();
    backup
}

/// Starts a broker on a copy of a data directory.
fn start_copy(options: Options, directory: &Path) -> Broker {
    let mut broker = options.start();
    broker.kill();
    copy_directory(directory, &broker.data_dir());
    broker.restart();
    broker
}

/// Waits until several sweeps have found the newer history.
fn wait_until_fenced(broker: &Broker) {
    wait_until("the partition is fenced", || {
        broker.stderr().contains(&format!("t-0 {FENCED}")) && metric(broker, "errors_total") > 3
    });
}

/// Returns a stopped broker with 40 remote records, and its backup with 10.
fn original_and_backup(store: &Store) -> (Broker, TempDir) {
    let mut original = store.options().start();
    let mut partition = Partition::create(&original, "t", ALL_REMOTE);
    partition.append(0..10);
    partition.wait_until_remote(10);
    run(&original, "consume t --group g --exit");
    let backup = back_up(&mut original);

    let mut partition = Partition::connect(&original, "t");
    partition.append(10..40);
    partition.wait_until_remote(40);
    run(&original, "consume t --group g --exit");
    restore::wait_for_saved_offset(store, "g", 40);
    original.kill();
    (original, backup)
}

#[test]
fn backup_changes_nothing_in_a_newer_store() {
    let store = Store::new();
    let (mut original, backup) = original_and_backup(&store);
    let contents = || store.files("").into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect::<Vec<_>>();
    let before = contents();

    let copy = start_copy(store.options().environment("RUST_LOG", "debug,glommio=error"), backup.path());
    wait_until_fenced(&copy);
    let mut partition = Partition::connect(&copy, "t");
    partition.assert_has(0..10);
    let produced = partition.client.produce("t", 0, Some(&record(BatchBuilder::new(), 0))).unwrap();
    assert_eq!(produced.error, ErrorCode::KAFKA_STORAGE_ERROR, "offset 10 is taken");

    assert_eq!(partition.client.delete_records("t", 0, 10).unwrap(), 10);
    run(&copy, "config set topic:t remote.storage.enable=false remote.log.delete.on.disable=true");
    wait_until("the closed log is swept", || copy.stderr().contains("objects are not deleted"));
    run(&copy, "topic delete t");
    wait_until("the last sweep has run", || copy.stderr().contains("swept for the last time"));
    assert!(contents() == before);

    original.restart();
    let mut partition = Partition::connect(&original, "t");
    partition.append(40..41);
    partition.wait_until_remote(41);
    partition.assert_has(0..41);
}

#[test]
fn backup_takes_over_the_newer_records_on_request() {
    let store = Store::new();
    let (mut original, backup) = original_and_backup(&store);

    let copy = start_copy(store.restore_options(), backup.path());
    wait_until_fenced(&copy);
    run(&copy, &store.restore_command());
    let mut partition = Partition::connect(&copy, "t");
    partition.append(40..41);
    partition.wait_until_remote(41);
    partition.assert_has(0..41);

    original.restart();
    wait_until_fenced(&original);
}

#[test]
fn backup_with_records_of_its_own_keeps_them() {
    let store = Store::new();
    let (_original, backup) = original_and_backup(&store);

    store.disconnect();
    let copy = start_copy(store.restore_options(), backup.path());
    assert_eq!(Partition::connect(&copy, "t").produce(&record(BatchBuilder::new(), 99)), 10);
    store.connect();
    wait_until_fenced(&copy);

    assert_fails(&copy, &store.restore_command(), "at offset 10, t-0 has another record than the store");
    assert_eq!(run(&copy, "consume t --exit"), lines((0..10).chain([99])));
}

#[test]
fn backup_does_not_apply_an_outdated_retention() {
    let store = Store::new();
    let mut original = store.options().start();
    let mut partition = Partition::create(&original, "t", ALL_REMOTE);
    partition.append(0..10);
    partition.wait_until_remote(10);
    let backup = back_up(&mut original);
    run(&original, "config set topic:t retention.ms=-1");
    restore::wait_for_override(&store, "retention.ms");
    drop(original);

    // No record was added, and all are an hour old.
    let copy = start_copy(store.restore_options().set("log.retention.ms", "1000"), backup.path());
    wait_until_fenced(&copy);

    // A new partition has no manifest to compare with, and must not save the outdated settings.
    run(&copy, "topic alter t --partitions 2");
    wait_until("it is fenced too", || copy.stderr().contains(&format!("t-1 {FENCED}")));

    assert_fails(&copy, &format!("{} --config retention.ms=1000", store.restore_command()), "would expire at once");
    run(&copy, &store.restore_command());
    let mut partition = Partition::connect(&copy, "t");
    partition.append(10..11);
    partition.wait_until_remote(11);
    partition.assert_has(0..11);
}

#[test]
fn lagging_survivor_of_a_forced_quorum_deletes_nothing() {
    let store = Store::new();
    let mut cluster = Cluster::start_with(3, store.restore_options());
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    Partition::create(cluster.node(1), "t", &format!("--replication-factor=3 min.insync.replicas=1 {ALL_REMOTE}"));
    let survivor = admin.wait_in_sync("t", 3)[0].leader.unwrap();
    let mut partition = Partition::connect(cluster.node(survivor), "t");
    partition.append(0..10);
    partition.wait_until_remote(10);

    cluster.node_mut(survivor).kill();
    let leader = admin.wait_for_partitions("t", |it| it.leader.is_some_and(|id| id != survivor))[0].leader.unwrap();
    Partition::connect(cluster.node(leader), "t").append(10..40);
    wait_for_manifest(&store, "t", 40);
    for id in (1..=3).filter(|id| *id != survivor) {
        cluster.node_mut(id).kill();
    }

    let node = cluster.node_mut(survivor);
    node.change_options(|options| options.argument("--force-new-quorum"));
    node.restart();
    wait_until_fenced(node);
    ClusterClient::new(&node.bootstrap()).wait_for_brokers(&[survivor]);
    run(node, &store.restore_command());
    Partition::connect(node, "t").assert_has(0..40);
}

/// `tests/formats/README.md` describes the archive.
#[test]
fn released_bucket_of_0_3_0_is_protected_restored_and_continued() {
    let store = Store::new();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/formats/v1-bucket.tar.gz");
    assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(store.0.path()).status().unwrap().success());

    // A start of 0.4.0 without its store raises the version of the superblock, and leaves the objects as they are.
    for name in ["node/superblock-a", "node/superblock-b", "backup/superblock-a", "backup/superblock-b"] {
        let path = store.0.path().join(name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[8] = 5;
        let crc = crc32c::crc32c(&bytes[8..256]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        fs::write(path, bytes).unwrap();
    }
    let start = |name| start_copy(store.options().set("log.retention.ms", "-1"), &store.0.path().join(name));

    // The store has no identity yet, so only its segments tell it from an empty mount point.
    let share = store.0.path().join("share");
    fs::rename(store.objects(), &share).unwrap();
    fs::create_dir(store.objects()).unwrap();
    let backup = start("backup");
    wait_until("the mount point is refused", || backup.stderr().contains("mount the store"));
    fs::rename(&share, store.objects()).unwrap();
    wait_until_fenced(&backup);
    drop(backup);

    let restored = store.restore_options().set("log.retention.ms", "1").start();
    run(&restored, &store.restore_command());
    assert_eq!(run(&restored, "consume t --exit"), lines(0..40));
    assert_eq!(run(&restored, "consume t --group g --exit"), lines(10..40));

    let upgraded = start("node");
    let mut partition = Partition::connect(&upgraded, "t");
    partition.append(40..41);
    partition.wait_until_remote(41);
    assert_eq!(run(&upgraded, "consume t --exit"), lines(0..41));
    wait_until("the old manifest is replaced", || store.files(".manifest").len() == 2);
}
