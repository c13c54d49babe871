//! `corelog mirror`: the standing service, fail-over and fail-back.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::log_copy::{self, FetchOptions, Partition};
use corelog_client::transactional_producer::{TransactionConfig, TransactionalProducer};
use corelog_harness::broker::{binary, http_get, previous_binary};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{poll, wait_until};
use corelog_wire::api::list_offsets::LATEST_TIERED_TIMESTAMP;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{NewRecord, batches};

use super::migrate::{Running, commit, offsets, produce, records};
use super::transactions::Producer;
use super::*;

const SMALL: &str = "--set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1 \
                     --set log.cleaner.backoff.ms=100";

const HOUR_MS: i64 = 3_600_000;

/// An instance of the service.
struct Mirror {
    process: Running,
    log: tempfile::NamedTempFile,
}

impl Mirror {
    fn start(source: &Cluster, target: &Cluster) -> Self {
        Self::start_with(source, target, &[])
    }

    fn start_with(source: &Cluster, target: &Cluster, options: &[&str]) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = target.command(&["mirror", "--from", &source.bootstrap, "--metrics", "127.0.0.1:0"]);
        command.args(options);
        Self { process: Running(command.stdout(Stdio::null()).stderr(log.reopen().unwrap()).spawn().unwrap()), log }
    }

    /// Returns the rest of the line.
    #[track_caller]
    fn await_log(&self, text: &str) -> String {
        let log = || std::fs::read_to_string(self.log.path()).unwrap();
        let rest = poll(WAIT_MAX, || Some(log().split_once(text)?.1.split_once('\n')?.0.to_owned()));
        rest.unwrap_or_else(|| panic!("no {text:?} in {}", log()))
    }

    fn metric(&self, series: &str) -> Option<f64> {
        let address: SocketAddr = self.await_log("metrics at http://").trim_end_matches("/metrics").parse().unwrap();
        let page = http_get(address, "/metrics").unwrap();
        page.lines().find_map(|line| line.strip_prefix(&format!("corelog_mirror_{series} "))?.parse().ok())
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.0.id() as i32), signal).unwrap();
    }
}

/// Runs a mode of the command to its successful end, and returns all its output.
#[track_caller]
fn mirror(source: Option<&Cluster>, target: &Cluster, options: &str) -> String {
    let from = source.map(|source| format!(" --from {}", source.bootstrap)).unwrap_or_default();
    let result = target.run(&words(&format!("mirror {options}{from}")));
    assert_eq!(result.status, 0, "{options}: {}{}", result.out, result.err);
    result.out + &result.err
}

fn values(cluster: &Cluster, topic: &str) -> Vec<String> {
    cluster.run(&["consume", topic, "--exit"]).out.lines().map(str::to_owned).collect()
}

/// Returns the committed values of `topic` that a fail-back with this output has saved.
fn saved(cluster: &Cluster, topic: &str, output: &str) -> Vec<String> {
    let name = output.split_whitespace().find(|word| word.starts_with(&format!("{topic}.diverged.")));
    values(cluster, name.unwrap_or_else(|| panic!("nothing of {topic} was saved: {output}")))
}

/// A broker that its own site reaches directly, and the other site with a round trip of 30 ms.
struct Site {
    nodes: Nodes,
    near: Cluster,
    far: Cluster,
}

impl Site {
    fn start() -> Self {
        let mut nodes = Nodes::new(1, Nodes::small());
        let near = nodes.address(1);
        let behind_link = nodes.peer_address(1);
        let far = proxy::delay(behind_link, Duration::from_millis(15));
        let options = words(SMALL).into_iter().fold(Nodes::small(), |options, word| options.argument(word));
        let options = options
            .configured_listeners()
            .set("listeners", &format!("PLAINTEXT://{near},FAR://{behind_link}"))
            .set("advertised.listeners", &format!("PLAINTEXT://{near},FAR://{far}"))
            .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT");
        nodes.spawn(1, options);
        nodes.wait_ready();

        let [near, far] = [near, far].map(|address| Cluster::external(address.to_string()));
        Self { nodes, near, far }
    }
}

/// Ends the load even if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes transactions to both partitions of `orders` until the broker is gone, and aborts every third.
fn transact(bootstrap: &str, name: &str, committed: &Mutex<BTreeSet<String>>, is_killed: &AtomicBool) {
    let driver = Driver::new(ClientConfig::new(vec![bootstrap.parse().unwrap()]));
    let config = TransactionConfig { interrupt: Some(is_killed), ..TransactionConfig::new(name, "orders") };
    let mut producer = TransactionalProducer::start(driver, config).unwrap();
    for number in 0.. {
        let is_commit = number % 3 > 0;
        let values =
            [0, 1].map(|partition| format!("{name} {number} {partition} {}", if is_commit { "ok" } else { "aborted" }));
        let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let records = values.iter().map(|it| NewRecord { timestamp, value: Some(it.as_bytes()), ..Default::default() });
        let sent = producer.send((0..).zip(records));
        std::thread::sleep(Duration::from_millis(10));
        if sent.and_then(|()| if is_commit { producer.commit() } else { producer.abort() }).is_err() {
            return;
        }
        if is_commit {
            committed.lock().unwrap().extend(values);
        }
    }
}

/// Sets the only key of the topic `state`, and waits until compaction in `observed` has removed its earlier values.
fn replace_state(cluster: &Cluster, observed: &Cluster, value: &str) {
    wait_until("compaction", || {
        cluster.run_ok_with(&words("produce state --key-separator :"), format!("key:{value}\n").as_bytes());
        values(observed, "state").first().is_some_and(|first| first == value)
    });
}

/// Kills the primary under load, fails over, and makes the former primary the standby.
fn swap_roles(round: u32, primary: &mut Site, standby: &Site, committed: &Mutex<BTreeSet<String>>) {
    let service = Mirror::start(&primary.far, &standby.near);
    let is_killed = AtomicBool::new(false);
    let split = format!("split {round}");
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_killed);
        for name in ["a", "b"] {
            let bootstrap = primary.near.bootstrap.clone();
            let is_killed = &is_killed;
            scope.spawn(move || transact(&bootstrap, &format!("{name}{round}"), committed, is_killed));
        }

        let mut producer = Producer::new(&primary.near, "orders");
        producer.write(&split);
        commit(&primary.near, "readers", "plain", round);
        replace_state(&primary.near, &standby.near, &format!("copied {round}"));
        wait_until("the group", || offsets(&standby.near, "readers") == [format!("plain 0 {round}")]);
        let uncommitted = words("consume orders --exit --isolation read_uncommitted");
        wait_until("the open transaction", || standby.near.run(&uncommitted).out.contains(&split));

        // None of the following reaches the standby.
        service.signal(Signal::SIGSTOP);
        producer.end(true);
        produce(&primary.near, "plain", 100..103);
        commit(&primary.near, "readers", "plain", 13);
        replace_state(&primary.near, &primary.near, "diverged");
        let before = committed.lock().unwrap().len();
        wait_until("further commits", || committed.lock().unwrap().len() > before + 8);
        primary.nodes.node_mut(1).kill();
    });

    let output = mirror(None, &standby.near, "--fail-over");
    assert!(output.contains("orders-0: aborted ") && output.contains("failed over 3 topics"), "{output}");
    let repeated = mirror(None, &standby.near, "--fail-over");
    assert!(repeated.contains("orders-0: an earlier run aborted "), "{repeated}");
    assert!(repeated.ends_with("an earlier run failed over 3 topics\nfailed over 0 topics\n"), "{repeated}");
    let mut producer = Producer::new(&standby.near, "orders");
    producer.write(&format!("new {round}"));
    producer.end(true);
    wait_until("the commit", || values(&standby.near, "orders").contains(&format!("new {round}")));
    let kept = records(&standby.near, "orders");

    // The mirror continues where it was stopped, with its source back.
    primary.nodes.restart(1);
    service.signal(Signal::SIGCONT);
    service.await_log("was failed over or cut over to the target");
    assert_eq!(offsets(&standby.near, "readers"), [format!("plain 0 {round}")]);
    let wrong_way = standby.near.run(&["mirror", "--fail-back", "--from", &primary.near.bootstrap]);
    assert_eq!(wrong_way.status, 1, "{}", wrong_way.out);
    let refusals = wrong_way.err.lines().filter(|line| line.ends_with("swap --from and --bootstrap"));
    assert_eq!(refusals.count(), 3, "{}", wrong_way.err);

    // A commit is acknowledged before its markers are written.
    wait_until("the markers", || {
        let listed = primary.near.run(&words("txn list --state prepare-commit"));
        listed.status == 0 && listed.out.is_empty()
    });
    let output = mirror(Some(&standby.far), &primary.near, "--fail-back --allow-producers");
    assert!(output.contains("plain-0: diverged at offset 10; saved 3 records"), "{output}");
    assert_eq!(saved(&primary.near, "plain", &output), ["100", "101", "102"]);
    assert_eq!(offsets(&primary.near, "readers"), ["plain 0 10"]);
    assert_eq!(values(&primary.near, "plain").len(), 10, "common records are kept");
    let copied_again: Vec<_> = output.lines().filter_map(|line| Some(line.split_once(": will be copied")?.0)).collect();
    assert_eq!(copied_again, ["state-0"]);

    mirror(Some(&standby.near), &primary.near, "--verify");
    for site in [&*primary, standby] {
        assert_eq!(records(&site.near, "orders"), kept);
        assert_eq!(values(&site.near, "state").pop(), Some(format!("copied {round}")));
    }

    let kept = BTreeSet::from_iter(values(&standby.near, "orders"));
    let saved_committed = BTreeSet::from_iter(saved(&primary.near, "orders", &output));
    assert!(saved_committed.contains(&split) && kept.is_disjoint(&saved_committed));
    assert!(kept.union(&saved_committed).all(|value| !value.ends_with("aborted")));
    let mut committed = committed.lock().unwrap();
    committed.retain(|value| !saved_committed.contains(value));
    assert_eq!(committed.difference(&kept).next(), None, "a committed record is lost");
}

#[test]
#[ignore = "full tier"]
fn fails_over_and_back_twice_under_load() {
    let mut primary = Site::start();
    let mut standby = Site::start();
    primary.near.run_ok(&words("topic create orders --partitions 2"));
    let compacted = "--config cleanup.policy=compact --config max.compaction.lag.ms=100";
    primary.near.run_ok(&words(&format!("topic create state {compacted}")));
    produce(&primary.near, "plain", 0..10);

    let committed = Mutex::default();
    for round in 1..=4 {
        swap_roles(round, &mut primary, &standby, &committed);
        std::mem::swap(&mut primary, &mut standby);
    }
}

#[test]
fn planned_round_trip_copies_only_new_records() {
    let [east, west] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    let set = |cluster: &Cluster, value| {
        cluster.run_with(&words("produce t --key-separator :"), format!("k:{value}\n").as_bytes())
    };
    east.run_ok(&words("topic create t --config cleanup.policy=compact"));
    set(&east, "common");
    mirror(Some(&east), &west, "--cutover --idle 10ms");
    let dry_run = || mirror(Some(&west), &east, "--fail-back --idle 10ms --dry-run");
    assert!(dry_run().contains("would become read-only, and lose its last 0 offsets"));
    set(&east, "late");
    assert!(dry_run().contains("lose its last 1 offset"));
    set(&west, "new");
    east.assert_fails(&["mirror", "--verify", "--from", &west.bootstrap], 1, "needs `corelog mirror --fail-back`");

    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert_eq!(saved(&east, "t", &output), ["late"]);
    assert_eq!(values(&east, "t"), ["common"]);
    assert!(set(&east, "refused").err.contains("read-only"));
    mirror(Some(&west), &east, "--cutover --idle 10ms");
    assert_eq!(values(&east, "t"), ["common", "new"]);
    east.assert_fails(&["mirror", "--fail-over"], 1, "must name the standby");
    assert_eq!(mirror(Some(&east), &west, "--fail-back --idle 10ms"), "1 topic can follow the source\n");
}

fn batch_offset(cluster: &Cluster, topic: &str, from: i64) -> Option<i64> {
    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    driver.client_mut().0.track_topic(topic);
    let topic_id = driver.until(WAIT_MAX, |client| client.metadata().topic_id(topic)).unwrap();
    let partition = Partition { topic: topic.into(), topic_id, index: 0 };
    let options = FetchOptions { max_bytes: 1, max_wait_ms: 0, read_committed: false };
    let response = driver.call(log_copy::fetch(vec![(partition.clone(), from)], options)).unwrap();
    let chunk = log_copy::decode_fetch(&response, &[partition]).unwrap().remove(0).unwrap();
    Some(batches(&chunk.records).next()?.unwrap().base_offset())
}

/// Returns a source and its copy, whose mirror stopped in a transaction at offset 2. The source has aborted it, and compacted
/// its log up to `first_offset`. The timestamp of its record is `skew_ms` ahead.
fn outage_in_a_transaction(delete_retention_ms: i64, skew_ms: i64, first_offset: i64) -> [Cluster; 2] {
    let [source, target] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    source.run_ok(&words(&format!(
        "topic create t --config cleanup.policy=compact --config max.compaction.lag.ms=100 \
         --config min.cleanable.dirty.ratio=0.01 --config delete.retention.ms={delete_retention_ms}",
    )));
    let mut producer = Producer::new(&source, "t");
    producer.write_keyed(Some(b"a"), "old", 0);
    producer.end(true);
    producer.write_keyed(Some(b"b"), "aborted", skew_ms);

    let service = Mirror::start(&source, &target);
    let uncommitted = || target.run(&words("consume t --exit --isolation read_uncommitted")).out;
    wait_until("the open transaction", || uncommitted() == "old\naborted\n");
    drop(service);

    // The abort marker has offset 3, and the next commit marker offset 6.
    producer.end(false);
    for value in ["replaced", "new"] {
        producer.write_keyed(Some(b"a"), value, 0);
    }
    producer.end(true);
    wait_until("compaction", || {
        source.run_ok_with(&words("produce t --key-separator :"), b"c:filler\n");
        batch_offset(&source, "t", 2) == Some(first_offset) && batch_offset(&source, "t", 4) == Some(5)
    });
    [source, target]
}

#[test]
#[ignore = "full tier"]
fn transaction_with_old_timestamps_is_followed_across_compaction() {
    let [source, target] = outage_in_a_transaction(HOUR_MS, -2 * HOUR_MS, 3);

    let _service = Mirror::start(&source, &target);
    wait_until("the next transaction", || values(&target, "t").contains(&"new".to_owned()));
    assert!(!values(&target, "t").contains(&"aborted".to_owned()));
}

#[test]
#[ignore = "full tier"]
fn transaction_whose_marker_was_compacted_away_stops_the_partition() {
    let [source, target] = outage_in_a_transaction(100, HOUR_MS / 2, 5);

    let service = Mirror::start(&source, &target);
    service.await_log("t-0 may have lost the end of the transaction at offset 2");
    wait_until("the alert", || service.metric("problems") == Some(1.0));
    mirror(None, &target, "--fail-over");
    assert_eq!(values(&target, "t"), ["old"]);
}

#[test]
fn fail_back_fences_the_open_transactions_of_its_topics() {
    let [east, west] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    produce(&east, "t", 0..1);
    mirror(Some(&east), &west, "--verify");
    mirror(None, &west, "--fail-over");

    produce(&east, "local", 0..1);
    let [mut stale, mut local] = ["t", "local"].map(|topic| Producer::new(&east, topic));
    stale.write("open");
    local.write("open");
    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert_eq!(output.matches("aborted its open transaction").count(), 1, "{output}");

    let error = stale.commit_error();
    assert!(error.contains("PRODUCER_FENCED"), "{error}");
    local.end(true);
    assert_eq!(values(&east, "t"), ["0"]);
    assert_eq!(saved(&east, "t", &output), [""; 0]);
}

#[test]
#[ignore = "full tier"]
fn fail_back_is_refused_while_the_target_has_producers() {
    let [east, west] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    for topic in ["busy", "quiet"] {
        produce(&east, topic, 0..1);
    }
    mirror(Some(&east), &west, "--verify");
    mirror(None, &west, "--fail-over");

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                east.run_with(&words("produce busy"), b"late\n");
                std::thread::sleep(Duration::from_millis(200));
            }
        });

        // The time outlasts a stall of a shared disk.
        let fail_back = ["mirror", "--fail-back", "--idle=15", "--from", &west.bootstrap];
        east.assert_fails(&fail_back, 1, "busy-0 still gets records");
        produce(&east, "quiet", 1..2);

        let output = mirror(Some(&west), &east, "--fail-back --allow-producers");
        assert_eq!(saved(&east, "quiet", &output), ["1"]);
        assert_eq!(values(&east, "busy"), ["0"]);
    });
}

/// Fails a topic over and back. Only its first and last partitions have records.
fn check_wide_round_trip(partitions: u32) {
    let [east, west] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    let write = |cluster: &Cluster, value: &str| {
        for index in [0, partitions - 1] {
            cluster.run_ok_with(&words(&format!("produce t --partition {index}")), value.as_bytes());
        }
    };
    east.run_ok(&words(&format!("topic create t --partitions {}", partitions - 1)));
    east.run_ok(&words(&format!("topic alter t --partitions {partitions}")));
    write(&east, "common");
    mirror(Some(&east), &west, "--verify");
    mirror(None, &west, "--fail-over");
    write(&east, "late");
    write(&west, "new");

    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert_eq!(saved(&east, "t", &output), ["late"; 2]);
    assert_eq!(values(&east, "t"), ["common"; 2]);
    mirror(Some(&west), &east, "--verify");
    let is_continued = |cluster: &Cluster| cluster.run_ok(&words("config get topic:t")).contains("mirror.state.1");
    assert!(is_continued(&west) && !is_continued(&east));
}

#[test]
fn forks_of_a_wide_topic_span_several_configs() {
    check_wide_round_trip(257);
}

#[test]
#[ignore = "long tier"]
fn topic_that_needs_several_requests_to_create_fails_back_long_tier() {
    check_wide_round_trip(10_001);
}

#[test]
fn given_up_offsets_apply_to_no_other_records() {
    let [east, west] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    let configs = |cluster: &Cluster| cluster.run_ok(&words("config get topic:t"));
    produce(&east, "t", 0..5);
    east.run_ok(&words("config set topic:t corelog.lost.offsets=0:7-8,0:1-1,0:3-5"));
    mirror(Some(&east), &west, "--cutover --idle 10ms");
    assert!(!configs(&west).contains("0:1-1"));

    mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert!(configs(&east).split_whitespace().any(|word| word == "0:1-1,0:3-4"), "{}", configs(&east));
}

#[test]
#[ignore = "full tier"]
fn tiered_topic_fails_back_unless_diverged_records_are_uploaded() {
    let stores = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [east, west] = stores.each_ref().map(|store| {
        Cluster::spawn(&words(&format!(
            "{SMALL} --set remote.log.storage.system.enable=true --set corelog.remote.storage.url=file://{}",
            store.path().display()
        )))
    });
    let await_upload = |topic: &str, end: i64| wait_until("the upload", || last_tiered_offset(&east, topic) == end - 1);
    for topic in ["local", "uploaded"] {
        let configs = "--config remote.storage.enable=true --config corelog.remote.upload.interval.ms=1000";
        east.run_ok(&words(&format!("topic create {topic} {configs}")));
        produce(&east, topic, 0..3);
    }
    await_upload("local", 3);
    east.run_ok(&words("config set topic:local corelog.remote.upload.interval.ms=3600000"));
    mirror(Some(&east), &west, "--cutover --idle 10ms");
    for topic in ["local", "uploaded"] {
        produce(&east, topic, 3..5);
        produce(&west, topic, 7..8);
    }
    await_upload("uploaded", 5);

    let refused = east.run(&["mirror", "--fail-back", "--idle=10ms", "--from", &west.bootstrap]);
    assert!(refused.status == 1 && refused.err.contains("the object store has its later records"), "{}", refused.err);
    assert_eq!(values(&east, "uploaded").len(), 5);
    east.run_ok(&words("topic delete uploaded"));
    mirror(Some(&west), &east, "--fail-back --idle 10ms");
    mirror(Some(&west), &east, "--verify");
    for topic in ["local", "uploaded"] {
        assert_eq!(saved(&east, topic, &refused.out), ["3", "4"]);
        assert_eq!(values(&east, topic), ["0", "1", "2", "7"]);
    }
}

fn last_tiered_offset(cluster: &Cluster, topic: &str) -> i64 {
    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    let partition = Partition { topic: topic.into(), topic_id: TopicId::ZERO, index: 0 };
    let call = log_copy::list_offsets(vec![(partition.clone(), LATEST_TIERED_TIMESTAMP)], false);
    log_copy::decode_list_offsets(&driver.call(call).unwrap(), &[partition]).unwrap().remove(0).unwrap_or(-1)
}

#[test]
#[ignore = "long tier"]
fn fail_back_needs_all_nodes_upgraded_long_tier() {
    let (mut nodes, east) = multi_node::start_nodes_with(2, Nodes::small().binary(&previous_binary()));
    let west = Cluster::spawn(&words(SMALL));
    multi_node::create_topic(&east, "t", 1, 2);
    produce(&east, "t", 0..2);
    mirror(Some(&east), &west, "--cutover --idle 10ms");

    for id in [1, 2] {
        for asked in [1, 2] {
            let node = Cluster::external(nodes.address(asked).to_string());
            node.assert_fails(&["mirror", "--fail-back", "--idle=10ms", "--from", &west.bootstrap], 1, "0.5 or later");
        }
        produce(&east, "t", 7..8);

        assert!(nodes.node_mut(id).stop().success());
        nodes.node_mut(id).change_options(|options| options.binary(&binary()));
        nodes.restart(id);
        assert_eq!(east.run(&words("cluster health --wait 60")).status, 0);
    }
    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert_eq!(saved(&east, "t", &output), ["7", "7"]);
    assert_eq!(values(&east, "t"), ["0", "1"]);
}

#[test]
fn second_copy_keeps_producers_apart() {
    let [first, second, third] = [(); 3].map(|()| Cluster::spawn(&words(SMALL)));
    first.run_ok(&words("topic create t"));
    Producer::new(&first, "t").write("aborted");
    let service = Mirror::start(&first, &second);
    wait_until("the copy", || second.run(&words("consume t --exit --isolation read_uncommitted")).out == "aborted\n");
    drop(service);

    // This was the fail-over of version 0.4.0. Both producers have id 0 in their own clusters.
    second.run_ok(&words("config set topic:t corelog.migration.active=false"));
    let mut producer = Producer::new(&second, "t");
    producer.write("committed");
    producer.end(true);
    wait_until("the marker", || second.run_ok(&words("txn describe --topic t")).lines().count() == 1);
    second.run_ok(&words("txn abort --topic t -p 0 --start-offset 0"));
    mirror(Some(&second), &third, "--verify");
    assert_eq!(values(&third, "t"), ["committed"]);
}

#[test]
#[ignore = "full tier"]
fn replica_that_missed_the_fail_back_truncates() {
    let (mut nodes, east) = multi_node::start_nodes_with(3, Nodes::small());
    let west = Cluster::spawn(&[]);
    multi_node::create_topic(&east, "t", 3, 3);
    fill(&east, "t", 3, 2);
    mirror(Some(&east), &west, "--verify");
    fill(&east, "t", 3, 5);
    mirror(None, &west, "--fail-over");
    fill(&west, "t", 3, 7);

    nodes.node_mut(3).stop();
    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert_eq!(saved(&east, "t", &output).len(), 15);
    mirror(Some(&west), &east, "--cutover --idle 10ms");
    nodes.restart(3);
    assert_eq!(east.run(&words("cluster health --wait 60")).status, 0);

    // Node 3 comes to lead at least its own partition.
    for id in [1, 2] {
        nodes.node_mut(id).stop();
        assert_eq!(records(&east, "t"), records(&west, "t"));
        nodes.restart(id);
        assert_eq!(east.run(&words("cluster health --wait 60")).status, 0);
    }
    assert_eq!(nodes.node(3).stderr().matches("from 7 to 2: fail-back").count(), 3);
}

#[test]
#[ignore = "full tier"]
fn instances_share_the_work_and_report_deletions() {
    let options = format!(
        "{SMALL} --set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
         --set super.users=User:ANONYMOUS"
    );
    let [source, target] = [(); 2].map(|()| Cluster::spawn(&words(&options)));
    let is_equal = |command| source.run(&words(command)).out == target.run(&words(command)).out;
    source.run_ok(&words("topic create t --partitions 4"));
    source.run_ok(&words("acl add --principal alice --producer --topic t"));
    source.run_ok(&words("quota set user:alice producer_byte_rate=1000"));
    fill(&source, "t", 4, 2);
    let [first, mut second] = [(); 2].map(|()| Mirror::start(&source, &target));
    wait_until("equal shares", || [&first, &second].iter().all(|it| it.metric("partitions") == Some(2.0)));
    produce(&source, "gone", 0..3);
    fill(&source, "t", 4, 1);
    wait_until("the copy", || records(&target, "t").len() == 12 && records(&target, "gone").len() == 3);
    wait_until("the settings", || is_equal("acl list") && is_equal("quota list"));

    drop(first);
    fill(&source, "t", 4, 1);
    wait_until("the takeover", || second.metric("partitions") == Some(5.0) && records(&target, "t").len() == 16);
    source.run_ok(&words("acl remove --principal alice --yes"));
    source.run_ok(&words("topic delete gone"));
    source.run_ok(&words("topic delete-records t --partition 0 --before 2 --execute"));
    for text in ["deleted the ACL", "the source has deleted topic gone", "deleted the oldest 2 offsets of topic t"] {
        second.await_log(text);
    }
    assert_eq!((second.metric("problems"), records(&target, "gone").len()), (Some(1.0), 3));
    assert!(is_equal("acl list"));

    // After a fail-over, the source changes nothing.
    mirror(None, &target, "--fail-over");
    source.run_ok(&words("acl add --principal mallory --producer --topic t"));
    produce(&source, "later", 0..1);
    second.signal(Signal::SIGTERM);
    assert!(wait_for_exit(&mut second.process.0).success());
    Mirror::start(&source, &target).await_log("was failed over");
    assert_eq!(target.run(&words("acl list")).out, "");
    assert!(!target.run_ok(&words("topic list")).contains("later"));
}

#[test]
#[ignore = "full tier"]
fn source_that_rewrote_records_is_not_followed() {
    let mut source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&words(SMALL));
    produce(&source, "t", 0..1);
    let dir = source.kill();
    let backup = tempfile::tempdir().unwrap();
    corelog_harness::broker::copy_dir(&dir.path().join("data"), &backup.path().join("data")).unwrap();
    source.restart(dir, &[]);
    produce(&source, "t", 1..2);
    mirror(Some(&source), &target, "--verify");
    source.kill();
    source.restart(backup, &[]);
    produce(&source, "t", 7..8);
    produce(&source, "t", 8..9);
    produce(&source, "other", 0..1);

    let service = Mirror::start(&source, &target);
    service.await_log("t-0 differs from its copy at offset 1");
    let lag = |topic| service.metric(&format!("lag_seconds{{topic=\"{topic}\"}}"));
    wait_until("only that topic lags", || lag("other").is_some_and(|other| lag("t") > Some(other + 1.0)));
    assert_eq!(service.metric("problems"), Some(1.0));
    assert!(service.metric("sync_age_seconds").is_some() && service.metric("missed_offsets_total") == Some(0.0));

    mirror(None, &target, "--fail-over");
    let output = mirror(Some(&target), &source, "--fail-back --idle 10ms");
    assert_eq!(saved(&source, "t", &output), ["0", "7", "8"]);
    mirror(Some(&target), &source, "--verify");
    assert_eq!(values(&source, "t"), ["0", "1"]);
}

#[test]
#[ignore = "full tier"]
fn offline_partition_of_the_standby_stops_no_other_group_offsets() {
    let source = Cluster::spawn(&words(SMALL));
    let (mut nodes, target) = multi_node::start_nodes_with(3, Nodes::small().set("offsets.topic.num.partitions", "1"));
    source.run_ok(&words("topic create unreplicated --partitions 3"));
    multi_node::create_topic(&target, "t", 1, 3);
    produce(&source, "t", 0..2);
    commit(&source, "readers", "t", 1);
    mirror(Some(&source), &target, "--verify");

    nodes.node_mut(3).stop();
    commit(&source, "readers", "t", 2);
    let _service = Mirror::start(&source, &target);
    wait_until("the group", || offsets(&target, "readers") == ["t 0 2"]);
}

/// Starts two clusters that allow everything on the resources without ACLs.
fn with_authorizer() -> [Cluster; 2] {
    let options = format!(
        "{SMALL} --set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
         --set allow.everyone.if.no.acl.found=true"
    );
    [(); 2].map(|()| Cluster::spawn(&words(&options)))
}

#[test]
#[ignore = "full tier"]
fn deletions_during_an_outage_are_listed_and_do_not_stop_the_mirror() {
    let [east, west] = with_authorizer();
    for topic in ["kept", "gone"] {
        produce(&west, topic, 0..1);
    }
    west.run_ok(&words("acl add --principal bob --operation read --topic other"));
    mirror(Some(&west), &east, "--cutover --idle 10ms");
    mirror(Some(&east), &west, "--fail-back --idle 10ms");
    mirror(None, &west, "--fail-over");
    west.run_ok(&words("topic delete gone"));
    west.run_ok(&words("acl remove --principal bob --yes"));
    produce(&west, "new", 0..1);

    let output = mirror(Some(&west), &east, "--fail-back --idle 10ms");
    assert!(output.contains("topic gone is only in the target") && output.contains("User:bob"), "{output}");
    let service = Mirror::start(&west, &east);
    service.await_log("copying 2 of 2 partitions");
    assert_eq!(service.metric("problems"), Some(0.0));
}

#[test]
#[ignore = "full tier"]
fn denied_and_missing_topics_are_problems_that_stop_no_other() {
    let [source, target] = with_authorizer();
    for topic in ["allowed", "denied"] {
        produce(&source, topic, 0..1);
    }
    source.run_ok(&words("acl add --principal ANONYMOUS --operation read --topic denied"));

    let service = Mirror::start_with(&source, &target, &["--topic", "allowed,denied,typo"]);
    for text in ["configs of denied", "topic typo does not exist", "copying 1 of 1 partition"] {
        service.await_log(text);
    }
    assert_eq!(service.metric("problems"), Some(2.0));
}

#[test]
#[ignore = "full tier"]
fn instance_without_its_source_gives_up_its_share_and_reports_lag() {
    let [mut source, target] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    produce(&source, "t", 0..1);
    let start = |source: &Cluster| Mirror::start_with(source, &target, &["--timeout", "2"]);
    let has_members = || target.run(&words("group list")).out.contains("Stable");
    let _running = start(&source);
    wait_until("the instance joins", has_members);

    let _dir = source.kill();
    let restarted = start(&source);
    wait_until("the instance leaves", || !has_members());
    restarted.await_log("source: ");
    assert!(restarted.metric(r#"lag_seconds{topic="*"}"#) > Some(1.0));
}

#[test]
#[ignore = "full tier"]
fn standby_that_lost_a_commit_marker_copies_it_again() {
    /// A commit marker's record, up to its coordinator epoch.
    const COMMIT: &[u8] = b"\x20\0\0\0\x08\0\0\0\x01\x0c\0\0";

    let [source, mut target] = [(); 2].map(|()| Cluster::spawn(&words(SMALL)));
    source.run_ok(&words("topic create t"));
    let service = Mirror::start(&source, &target);
    let mut producer = Producer::new(&source, "t");
    producer.write("committed");
    wait_until("the record", || !target.run(&words("consume t --exit --isolation read_uncommitted")).out.is_empty());
    producer.end(true);
    wait_until("the marker", || values(&target, "t") == ["committed"]);
    drop(service);

    // Later commits on every shard tell the corruption from a torn write.
    target.run_ok(&words("topic create own --partitions 4"));
    fill(&target, "own", 4, 1);
    let dir = target.kill();
    let shards = std::fs::read_dir(dir.path().join("data")).unwrap().flat_map(|it| it.unwrap().path().read_dir());
    for path in shards.flatten().map(|it| it.unwrap().path()).filter(|it| it.to_str().unwrap().contains("/journal-")) {
        let bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(COMMIT.len()).position(|window| window == COMMIT) {
            std::fs::File::options().write(true).open(path).unwrap().write_all_at(&[0], at as u64).unwrap();
        }
    }

    target.restart(dir, &["--accept-loss"]);
    assert!(values(&target, "t").is_empty(), "the marker is lost");
    mirror(Some(&source), &target, "--verify");
    assert_eq!(values(&target, "t"), ["committed"]);
}
