//! `corelog restore`, and the commands of the disaster recovery guide.

use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tiering::format::{GroupOffsets, Manifest};

use super::*;

const GUIDE: &str = include_str!("../../../../docs/disaster-recovery.md");

/// Returns the guide's code blocks in `language`, for this store.
fn blocks(language: &str, store: &Store) -> Vec<String> {
    let blocks = GUIDE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.map(|block| block.replace("s3://bucket/prefix", &store.url())).collect()
}

#[track_caller]
fn run_script(bootstrap: &str, script: &str) -> String {
    let mut shell = Command::new("bash");
    shell.args(["-euc", &format!("corelog() {{ \"$0\" \"$@\"; }}\n{script}")]).arg(binary());
    let output = shell.env("CORELOG_BOOTSTRAP", bootstrap).output().unwrap();
    assert!(output.status.success(), "{script}{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn read_manifest(path: PathBuf) -> Option<Manifest> {
    Manifest::decode(&fs::read(path).ok()?).ok()
}

fn manifests(store: &Store) -> impl Iterator<Item = Manifest> {
    store.files(".manifest").into_iter().filter_map(read_manifest)
}

pub(super) fn wait_for_manifest(store: &Store, topic: &str, end: i64) {
    wait_until("the manifest is written", || manifests(store).any(|it| it.topic.name == topic && it.end() == end));
}

pub(super) fn wait_for_override(store: &Store, key: &str) {
    wait_until("the config is saved", || manifests(store).flat_map(|it| it.topic.overrides).any(|it| it.0 == key));
}

pub(super) fn wait_for_saved_offset(store: &Store, group: &str, offset: i64) {
    let is_current = |path: &PathBuf| {
        let saved = fs::read(path).ok().and_then(|bytes| GroupOffsets::decode(&bytes).ok());
        saved.is_some_and(|saved| saved.offsets.contains(&(group.to_owned(), 0, offset)))
    };
    wait_until("the offset is saved", || store.files(".offsets").iter().any(is_current));
}

fn start_cluster(options: Options) -> Cluster {
    let cluster = Cluster::start_with(3, options);
    ClusterClient::new(&cluster.bootstrap()).wait_for_brokers(&[1, 2, 3]);
    cluster
}

fn leader_of(cluster: &Cluster, topic: &'static str) -> Partition {
    let leader = ClusterClient::new(&cluster.bootstrap()).wait_in_sync(topic, 3)[0].leader.unwrap();
    Partition::connect(cluster.node(leader), topic)
}

#[test]
fn guide_restores_a_cluster() {
    let store = Store::new();
    let [prepare, inspect, restore, verify] = blocks("sh", &store).try_into().unwrap();
    let old = start_cluster(store.options());
    run_script(&old.bootstrap(), &prepare.replace("interval.ms=60000", "interval.ms=100"));

    // No segment is closed, so only the interval causes the upload.
    let mut partition = leader_of(&old, "orders");
    partition.append(0..20);
    partition.client.delete_records("orders", 0, 2).unwrap();
    run(old.node(1), "group reset-offsets billing --topic orders:0 --to 15 --execute");
    wait_for_manifest(&store, "orders", 20);
    wait_for_saved_offset(&store, "billing", 15);
    wait_until("every partition is saved", || {
        let listing = try_run(old.node(1), &format!("restore --dry-run --from {}", store.url()));
        listing.stderr.is_empty()
            && String::from_utf8_lossy(&listing.stdout).split_whitespace().any(|word| word == "18")
    });
    let configs = run(old.node(1), "config get topic:orders");
    drop(old);

    assert!(run_script("127.0.0.1:1", &inspect).contains("orders"));
    let properties = blocks("properties", &store).concat();
    let settings = properties.lines().map(|line| line.split_once('=').unwrap());
    let new = start_cluster(settings.fold(store.options(), |options, (key, value)| options.set(key, value)));
    run_script(&new.bootstrap(), &restore);

    // A scrape would download the next record of a lagging group, for its lag in seconds.
    let mut partition = leader_of(&new, "orders");
    let reset = |to| run(new.node(1), &format!("group reset-offsets billing --topic orders:0 --to {to} --execute"));
    assert_eq!(ClusterClient::new(&new.bootstrap()).committed_offsets("billing"), [(0, 15)]);
    reset(20);

    // Each replica needs the last index, but no chunk.
    for id in new.ids() {
        assert!(metric(new.node(id), "downloaded_bytes_total") < 1_000);
    }

    reset(15);
    assert!(run_script(&new.bootstrap(), &verify).contains(&lines([2])));
    wait_until("the configs are equal", || run(new.node(1), "config get topic:orders") == configs);
    assert_eq!(partition.log_start(), 2);
    assert_eq!(partition.offset(timestamp(7)), 7);
    partition.append(20..22);
    partition.assert_has(2..22);
    assert_eq!(run(new.node(1), "consume orders --group billing --exit"), lines(15..22));
}

#[test]
fn restored_topic_can_be_restored_again() {
    let store = Store::new();
    let restore = store.restore_command();

    // The group has read beyond the uploads.
    let first = store.options().start();
    assert_fails(&first, &restore, "has no topics");
    Partition::create(&first, "t", TIERED).append(0..8);
    run(&first, "consume t --group g --exit");
    wait_for_manifest(&store, "t", 6);
    wait_for_saved_offset(&store, "g", 8);
    assert_fails(&first, &restore, "corelog.remote.restore.enable=true");
    drop(first);

    let second = store.restore_options().start();
    assert_fails(&second, &format!("{restore} --topic other"), "has no topic other");
    run(&second, &restore);
    let mut partition = Partition::connect(&second, "t");
    assert_eq!(partition.client.committed_offsets("g", "t", 1).unwrap(), Some(vec![6]));
    partition.append(6..10);
    wait_for_manifest(&store, "t", 9);
    wait_for_saved_offset(&store, "g", 6);
    drop(second);

    let third = store.restore_options().start();
    run(&third, &restore);
    let mut partition = Partition::connect(&third, "t");
    partition.append(9..10);
    partition.assert_has(0..10);
    drop(third);

    let oldest = store.segments().iter().position(|base_offset| *base_offset == 0).unwrap();
    fs::remove_dir_all(store.files("index")[oldest].parent().unwrap()).unwrap();
    let fourth = store.restore_options().start();
    assert_fails(&fourth, &restore, "topic t lacks");
}

#[test]
fn corruption_or_a_conflict_stops_only_its_topic() {
    let store = Store::new();
    let restore = store.restore_command();
    let old = store.options().start();
    Partition::create(&old, "gap", TIERED).append(0..7);
    wait_for_manifest(&store, "gap", 6);
    let oldest = store.files("index")[0].parent().unwrap().to_owned();
    for topic in ["corrupt", "taken"] {
        Partition::create(&old, topic, TIERED).append(0..4);
        wait_for_manifest(&store, topic, 3);
    }
    drop(old);

    fs::remove_dir_all(oldest).unwrap();
    for path in store.files(".manifest") {
        if Manifest::decode(&fs::read(&path).unwrap()).unwrap().topic.name == "corrupt" {
            flip_last_byte(&path);
        }
    }
    let new = store.restore_options().start();
    assert_fails(&new, &restore, "select other topics");

    assert_fails(&new, &format!("{restore} --topic gap"), "--accept-loss restores the other segments");
    run(&new, &format!("{restore} --topic gap --accept-loss"));
    let mut partition = Partition::connect(&new, "gap");
    assert_eq!(partition.fetch_error(0), ErrorCode::KAFKA_STORAGE_ERROR);
    partition.assert_has(3..6);

    run(&new, "topic create taken");
    assert_fails(&new, &format!("{restore} --topic taken"), "exists without the saved records");
}

/// Returns a stopped broker whose topic `t` has ten remote records.
fn lost_cluster(options: Options, settings: &str) -> Broker {
    let mut old = options.start();
    let mut partition = Partition::create(&old, "t", &format!("{ALL_REMOTE} {settings}"));
    partition.append(0..10);
    partition.wait_until_remote(10);
    old.kill();
    old
}

#[test]
fn restored_topic_keeps_the_defaults_of_its_cluster() {
    let store = Store::new();
    lost_cluster(store.options().set("log.retention.ms", "-1").set("message.max.bytes", "5000"), "");

    // The records are an hour old. The old cluster had Kafka's default for `retention.bytes`.
    let new = store.restore_options().set("log.retention.minutes", "1").set("log.retention.bytes", "1").start();
    run(&new, &store.restore_command());
    let mut partition = Partition::connect(&new, "t");
    partition.append(10..11);
    partition.wait_until_remote(11);
    partition.assert_has(0..11);
    assert!(run(&new, "config get topic:t").contains("5000"));
}

#[test]
fn existing_topic_with_other_records_is_refused() {
    let store = Store::new();
    lost_cluster(store.options(), "");

    // It may have been killed before it deleted its earlier manifests, which end at the same offsets as the new topic's.
    let old_manifests = store.files(".manifest");
    let wait_for_new_manifest = |end: i64| {
        wait_until("the manifest is written", || {
            let new_paths = store.files(".manifest").into_iter().filter(|path| !old_manifests.contains(path));
            new_paths.filter_map(read_manifest).any(|manifest| manifest.end() == end)
        });
    };

    let new = store.restore_options().start();
    let mut partition = Partition::create(&new, "t", "remote.storage.enable=true remote.log.copy.disable=true");
    partition.append(0..12);
    wait_for_new_manifest(0);
    assert_fails(&new, &store.restore_command(), "exists without the saved records");

    run(&new, "config set topic:t remote.log.copy.disable=false");
    wait_for_new_manifest(9);
    assert_fails(&new, &store.restore_command(), "several topics t with different records");

    run(&new, "topic delete t");
    wait_until("its objects are deleted", || store.files(".manifest") == old_manifests);
    run(&new, &store.restore_command());
    Partition::connect(&new, "t").assert_has(0..10);
}

#[test]
fn rehearsal_hides_no_later_records_and_the_old_cluster_deletes_no_restored_ones() {
    let store = Store::new();
    let mut old = lost_cluster(store.options(), "");
    let rehearsal = store.restore_options().start();
    run(&rehearsal, &store.restore_command());

    old.restart();
    Partition::connect(&old, "t").append(10..20);
    wait_for_manifest(&store, "t", 20);
    run(&rehearsal, "config set topic:t retention.ms=-1");
    wait_for_override(&store, "retention.ms");
    assert_fails(&rehearsal, &store.restore_command(), "exists without the saved records");

    let new = store.restore_options().start();
    run(&new, &store.restore_command());
    run(&old, "topic delete t");
    wait_until("the deleted topic is swept", || old.stderr().contains("not deleted, because the restored topic"));
    Partition::connect(&new, "t").assert_has(0..20);
}

#[test]
fn restore_can_be_interrupted_and_repeated() {
    let store = Store::new();
    let mut old = lost_cluster(store.options(), "--partitions=3");
    old.restart();
    run(&old, "group reset-offsets g --topic t:0 --to 4 --execute");
    wait_for_saved_offset(&store, "g", 4);
    let dry_run = format!("{} --dry-run", store.restore_command());
    wait_until("every partition is saved", || try_run(&old, &dry_run).status.success());
    drop(old);

    // Only the brokers are slow, so that the command can be killed while it waits for them.
    let slow_server = store.serve(30);
    let fast_server = store.serve(0);
    let restore = |broker: &Broker| {
        let mut command = Command::new(binary());
        command.args(["restore", "--from", S3Server::URL]).envs(fast_server.variables());
        command.env("CORELOG_BOOTSTRAP", broker.bootstrap()).spawn().unwrap()
    };
    let interrupt = |broker: &Broker| {
        let pins = store.files(".pin").len();
        let mut child = restore(broker);
        wait_until("the topic is created", || store.files(".pin").len() > pins);
        child.kill().unwrap();
        child.wait().unwrap();
    };
    let slow = || through(&slow_server, store.restore_options()).start();

    // This cluster saves a manifest but no offsets, and is lost too.
    let second = slow();
    interrupt(&second);
    wait_for_override(&store, "corelog.remote.restore.from");
    drop(second);

    let third = slow();
    interrupt(&third);
    assert!(restore(&third).wait().unwrap().success());
    Partition::connect(&third, "t").append(10..12);
    assert_eq!(run(&third, "consume t --group g --exit"), lines(4..12));

    assert!(restore(&third).wait().unwrap().success());
    assert_eq!(run(&third, "consume t --group g --exit"), "");
    assert_eq!(run(&third, "consume t --exit"), lines(0..12));
}

#[test]
fn uploads_after_the_last_manifest_are_restored() {
    let store = Store::new();
    let mut old = lost_cluster(store.options(), "");
    let saved: Vec<_> = store.files(".manifest").into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect();
    old.restart();
    Partition::connect(&old, "t").append(10..14);
    wait_for_manifest(&store, "t", 14);
    drop(old);

    store.files(".manifest").iter().for_each(|path| fs::remove_file(path).unwrap());
    saved.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    let new = store.restore_options().start();
    run(&new, &store.restore_command());
    Partition::connect(&new, "t").assert_has(0..14);
}

#[test]
fn missing_partition_is_refused() {
    let store = Store::new();
    lost_cluster(store.options(), "--partitions=2");
    let second = store.files("index")[0].ancestors().nth(3).unwrap().join("1");
    fs::create_dir_all(&second).unwrap();
    fs::remove_dir_all(second).unwrap();

    let new = store.restore_options().start();
    assert_fails(&new, &store.restore_command(), "t-1 has no manifest");
    run(&new, &format!("{} --accept-loss", store.restore_command()));
    Partition::connect(&new, "t").assert_has(0..10);
}

#[test]
fn pinned_topic_can_leave_tiered_storage_and_return() {
    let store = Store::new();
    let mut old = lost_cluster(store.options(), "");
    let rehearsal = store.restore_options().start();
    run(&rehearsal, &store.restore_command());

    old.restart();
    let mut partition = Partition::connect(&old, "t");
    run(&old, "config set topic:t remote.storage.enable=false remote.log.delete.on.disable=true");
    wait_until("the remote log is closed", || partition.log_start() == 10);
    run(&old, "config set topic:t remote.storage.enable=true");
    partition.append(10..11);
    partition.wait_until_remote(11);
    Partition::connect(&rehearsal, "t").assert_has(0..10);
}

#[test]
fn later_records_of_an_earlier_generation_are_not_taken_for_deleted() {
    let store = Store::new();
    let mut first = lost_cluster(store.options(), "");
    for offsets in [10..20, 20..21] {
        let next = store.restore_options().start();
        run(&next, &store.restore_command());
        let mut partition = Partition::connect(&next, "t");
        partition.append(offsets.start..offsets.end - 1);
        partition.client.delete_records("t", 0, offsets.end - 1).unwrap();
        partition.append(offsets.end - 1..offsets.end);
        wait_for_manifest(&store, "t", offsets.end);
    }

    first.restart();
    Partition::connect(&first, "t").append(10..12);
    wait_for_manifest(&store, "t", 12);
    assert_fails(&first, &format!("{} --dry-run", store.restore_command()), "several topics t");
}
