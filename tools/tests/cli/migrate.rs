//! `corelog migrate` between Corelog clusters. `tests/clients/suites/migration.rs` migrates from Apache Kafka.

use std::io::{BufRead, BufReader};
use std::sync::atomic::{AtomicU32, Ordering};

use super::proxy::Proxied;
use super::*;
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::wait_until;
use corelog_wire::api_key::ApiKey;

/// Kills the process on drop.
pub(crate) struct Running(pub(crate) std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn migrate(source: &Cluster, target: &Cluster, options: &str) -> CommandOutput {
    target.run(&words(&format!("migrate --from {} {options}", source.bootstrap)))
}

pub(crate) fn produce(cluster: &Cluster, topic: &str, numbers: std::ops::Range<u32>) {
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    let result = cluster.run_with(&["produce", topic], lines.as_bytes());
    assert_eq!(result.status, 0, "{}", result.err);
}

pub(crate) fn records(cluster: &Cluster, topic: &str) -> Vec<String> {
    let read = cluster.run(&["consume", topic, "--exit", "--format", "%p %o %T %s\n"]);
    let mut lines: Vec<_> = read.out.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Returns the topic, partition and offset of each committed offset.
pub(crate) fn offsets(cluster: &Cluster, group: &str) -> Vec<String> {
    let out = cluster.run(&["group", "describe", group]).out;
    let rows = out.lines().map(|line| line.split('\t').take(3).collect::<Vec<_>>());
    rows.filter(|row| row.len() == 3 && row[2].parse::<u64>().is_ok()).map(|row| row.join(" ")).collect()
}

pub(crate) fn commit(cluster: &Cluster, group: &str, topic: &str, offset: u32) {
    cluster.run_ok(&words(&format!("group reset-offsets {group} --topic {topic} --to {offset} --execute")));
}

#[test]
fn offsets_mirror_the_source_until_the_cutover() {
    let source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&words("--set group.initial.rebalance.delay.ms=0"));
    for topic in ["a", "b"] {
        produce(&source, topic, 0..9);
    }
    for (group, topic) in [("deleted", "a"), ("lowered", "a"), ("staged", "a"), ("staged", "b")] {
        commit(&source, group, topic, 2);
    }
    assert_eq!(migrate(&source, &target, "--verify").status, 0);
    source.run_ok(&words("group delete deleted"));
    commit(&target, "lowered", "a", 8);
    let result = migrate(&source, &target, "--cutover --idle 10ms --topic a");
    for notice in
        ["2 of group deleted in a-0 on the target is deleted", "8 of group lowered in a-0 on the target is lowered"]
    {
        assert!(result.status == 0 && result.err.contains(notice), "{}", result.err);
    }
    assert_eq!((offsets(&target, "deleted"), offsets(&target, "lowered")), (vec![], vec!["a 0 2".to_owned()]));

    let mut command = target.command(&words("consume a --group staged --count 8"));
    let mut consumer = Running(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut consumed = BufReader::new(consumer.0.stdout.take().unwrap()).lines();
    assert_eq!(consumed.next().unwrap().unwrap(), "2");
    commit(&source, "staged", "b", 7);
    let mut command = target.command(&words(&format!("migrate --from {} --cutover --idle 10ms", source.bootstrap)));
    let mut cutover = Running(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    let mut notices = BufReader::new(cutover.0.stderr.take().unwrap()).lines();
    assert!(notices.any(|line| line.unwrap().contains("members of group staged on the target")));
    assert!(target.run_with(&["produce", "b"], b"early\n").err.contains("read-only"));
    // The consumer exits after this record.
    produce(&target, "a", 9..10);
    wait_until("the cutover", || cutover.0.try_wait().unwrap().is_some());
    assert!(cutover.0.wait().unwrap().success());
    assert_eq!(offsets(&target, "staged"), ["a 0 10", "b 0 7"]);
}

/// Returns another handle of a cluster, for use on another thread.
fn handle(cluster: &Cluster) -> Cluster {
    Cluster::external(cluster.bootstrap.clone())
}

#[test]
fn verifies_records_that_are_copied_between_offset_requests() {
    let source = Cluster::spawn(&[]);
    produce(&source, "t", 0..10);

    // The offsets of a partition take three requests. The import lands after the first or the second.
    for earlier_requests in [1, 2] {
        let target = Proxied::spawn("corelog-migrate");
        let requests = AtomicU32::new(0);
        let cluster = handle(&target.cluster);
        target.before_request(move |api| match api {
            ApiKey::Produce => wait_until("the import is due", || requests.load(Ordering::SeqCst) > earlier_requests),
            ApiKey::ListOffsets if requests.fetch_add(1, Ordering::SeqCst) == earlier_requests => {
                wait_until("the copy", || records(&cluster, "t").len() == 10);
            }
            _ => {}
        });

        let result = migrate(&source, &target.cluster, "--verify");
        assert!(result.status == 0 && result.out.contains("verified 1 partition, "), "{}{}", result.out, result.err);
        assert!(!result.out.contains(", 0 B"), "nothing was compared: {}", result.out);
    }
}

#[test]
fn append_between_offset_requests_is_not_an_open_transaction() {
    let source = Proxied::spawn("corelog-migrate");
    let target = Cluster::spawn(&[]);
    produce(&source.cluster, "t", 0..1);
    assert_eq!(migrate(&source.cluster, &target, "--verify").status, 0);

    // The plan takes three requests. Each of the next six follows an append, which the target already has.
    let requests = AtomicU32::new(0);
    let from = handle(&source.cluster);
    let to = handle(&target);
    source.before_request(move |api| {
        if api == ApiKey::ListOffsets && (3..9).contains(&requests.fetch_add(1, Ordering::SeqCst)) {
            produce(&from, "t", 0..1);
            wait_until("the copy", || records(&to, "t") == records(&from, "t"));
        }
    });

    let result = migrate(&source.cluster, &target, "--cutover --idle 10ms");
    assert!(result.status == 0 && !result.err.contains("open transaction"), "{}", result.err);
    assert_eq!(records(&target, "t").len(), 7);
}

#[test]
fn verification_waits_for_an_open_transaction() {
    let source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&[]);
    source.run_ok(&words("topic create t"));
    let mut producer = transactions::Producer::new(&source, "t");
    producer.write("first");
    produce(&source, "t", 0..10);

    let mut command = target.command(&["migrate", "--from", &source.bootstrap, "--verify"]);
    let mut verify = Running(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut notices = BufReader::new(verify.0.stderr.take().unwrap()).lines();
    assert!(notices.any(|line| line.unwrap().contains("waiting for an open transaction in t-0")));

    producer.end(true);
    assert!(wait_for_exit(&mut verify.0).success());
    let out = std::io::read_to_string(verify.0.stdout.take().unwrap()).unwrap();
    assert!(out.contains("verified 1 partition, ") && !out.contains(", 0 B"), "{out}");
}

#[test]
fn records_left_behind_fail_the_command() {
    let source = Cluster::spawn(&[]);
    let target = Proxied::spawn("corelog-migrate");
    for topic in ["early", "late"] {
        produce(&source, topic, 0..10);
    }
    let assert_left_behind = |options: &str, expected: &str| {
        let result = migrate(&source, &target.cluster, options);
        let expected = format!("left behind: {expected};");
        assert!(result.status == 1 && result.err.contains(&expected), "{options}: {}", result.err);
    };

    // The target's own records must not hide the source's.
    assert_eq!(migrate(&source, &target.cluster, "--cutover --idle 10ms --topic late").status, 0);
    produce(&target.cluster, "late", 0..5);
    assert_eq!(migrate(&source, &target.cluster, "--verify").status, 0);
    produce(&source, "late", 10..11);
    for options in ["--verify", "--dry-run", "--topic late", "--cutover --topic late"] {
        assert_left_behind(options, "late-0 (1 offset from 10)");
    }

    // These records arrive just before the topic becomes writable.
    let from = handle(&source);
    target.before_request(move |api| {
        if api == ApiKey::IncrementalAlterConfigs {
            produce(&from, "early", 10..12);
        }
    });
    assert_left_behind("--cutover --idle 10ms --topic early", "early-0 (2 offsets from 10)");
}

#[test]
fn cutover_without_stored_offsets_is_compared_with_the_target() {
    let source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&[]);
    produce(&source, "t", 0..10);
    assert_eq!(migrate(&source, &target, "--verify").status, 0);
    target.run_ok(&words("config set topic:t corelog.migration.active=false"));
    assert!(migrate(&source, &target, "--verify").out.ends_with("all topics are cut over\n"));

    produce(&source, "t", 10..11);
    let result = migrate(&source, &target, "--verify");
    assert!(result.status == 1 && result.err.contains("t-0 (1 offset from 10)"), "{}", result.err);
}

#[test]
fn skip_verify_still_verifies_compacted_topics() {
    let source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&[]);
    source.run_ok(&words("topic create compacted"));
    source.run_ok(&words("config set topic:compacted cleanup.policy=compact"));
    produce(&source, "plain", 0..3);
    let result = migrate(&source, &target, "--cutover --idle 10ms --skip-verify");
    assert!(result.status == 0 && result.out.contains("verified 1 partition,"), "{}{}", result.out, result.err);
}

#[test]
fn refusals_change_nothing() {
    let authorizer = "--set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
                      --set super.users=User:ANONYMOUS";
    let source = Cluster::spawn(&words(authorizer));
    let target = Cluster::spawn(&[]);
    for topic in ["empty", "new", "used"] {
        produce(&source, topic, 0..3);
    }
    source.run_ok(&words("acl add --principal alice --producer --topic new"));
    target.run_ok(&words("topic create empty"));
    produce(&target, "used", 0..1);
    let before = target.json(&words("topic describe empty used"));
    for (from, options, expected) in [
        (&source, "--cutover --skip-acls", "topic used is not empty"),
        (&source, "--cutover --exclude used", "the target has no authorizer"),
        (&source, "--cutover --skip-acls --topic absent", "topic absent does not exist"),
        (&source, "--cutover --skip-acls --topic new,zzz*", "topic zzz* does not exist"),
        (&source, "--cutover --skip-acls --exclude *", "all are internal or excluded"),
        (&source, "--cutover --skip-acls --topic new,empty --replication-factor 2", "cannot create topic new"),
        (&target, "--cutover", "the same cluster id"),
    ] {
        let result = migrate(from, &target, options);
        assert!(result.status == 1 && result.err.contains(expected), "{options}: {}", result.err);
    }
    assert_eq!(target.json(&words("topic describe empty used")), before);
    assert_eq!(target.run_ok(&words("topic list")).lines().count(), 2);

    let result = migrate(&source, &target, "--cutover --idle 10ms --skip-acls --exclude u*");
    assert!(result.status == 0 && result.out.contains("cut over 2 topics"), "{}{}", result.out, result.err);
    assert_eq!(records(&target, "empty"), records(&source, "empty"));
}

#[test]
fn detects_a_source_that_lost_or_replaced_records() {
    let mut source = Cluster::spawn(&[]);
    let target = Cluster::spawn(&[]);
    produce(&source, "t", 0..3);
    let dir = source.kill();
    let backup = tempfile::tempdir().unwrap();
    corelog_harness::broker::copy_dir(&dir.path().join("data"), &backup.path().join("data")).unwrap();
    source.restart(dir, &[]);
    produce(&source, "t", 3..5);
    assert_eq!(migrate(&source, &target, "--verify").status, 0);
    source.kill();
    source.restart(backup, &[]);
    let assert_fails = |expected: &str| {
        let result = migrate(&source, &target, "--cutover --idle 10ms");
        assert!(result.status == 1 && result.err.contains(expected), "{}", result.err);
    };
    assert_fails("t-0 ends at offset 3, but its copy at 5");
    produce(&source, "t", 8..10);
    assert_fails("verification of t-0 failed: the batch at offset 3");
    source.run_ok(&words("topic delete t"));
    produce(&source, "t", 0..9);
    assert_fails("the copy of another or a deleted topic");
    assert!(target.run_with(&["produce", "t"], b"early\n").err.contains("read-only"));
}

#[test]
#[ignore = "full tier"]
fn survives_failures_of_both_clusters() {
    let mut source = Cluster::spawn(&[]);
    let mut nodes = Nodes::start_with(3, Nodes::small());
    let target = Cluster::external(nodes.bootstrap());
    source.run_ok(&words("topic create t --partitions 6"));
    let produce_everywhere = |source: &Cluster, lines: &[u8]| {
        (0..6).for_each(|partition| {
            drop(source.run_ok_with(&words(&format!("produce t --partition {partition}")), lines))
        });
    };
    produce_everywhere(&source, b"a\nb\n");
    source.run_ok(&words("group reset-offsets readers --topic t --to 1 --execute"));
    let mut command = target.command(&["migrate", "--from", &source.bootstrap, "--replication-factor", "3"]);
    wait_until("three brokers", || migrate(&source, &target, "--dry-run --replication-factor 3").status == 0);
    let mut follower = Running(command.stdout(Stdio::null()).spawn().unwrap());
    wait_until("the copy", || records(&target, "t").len() == 12);

    nodes.node_mut(1).kill();
    let dir = source.kill();
    source.restart(dir, &[]);
    produce_everywhere(&source, b"c\n");
    wait_until("the copy", || records(&target, "t").len() == 18);
    nodes.restart(1);
    wait_until("the group offsets", || offsets(&target, "readers") == offsets(&source, "readers"));
    // A consumer that has moved early is set back to the source's offsets.
    let moved = target.run(&words("consume t --group readers --count 12"));
    assert_eq!((moved.status, moved.out.matches('a').count()), (0, 0), "{}", moved.err);

    let result = migrate(&source, &target, "--cutover --idle 10ms");
    assert!(result.status == 0, "{}", result.err);
    wait_until("the follower's exit", || follower.0.try_wait().unwrap().is_some());
    assert!(follower.0.wait().unwrap().success());
    assert_eq!(records(&target, "t"), records(&source, "t"));
    assert_eq!(offsets(&target, "readers"), offsets(&source, "readers"));
    produce(&target, "t", 7..8);
    assert!(migrate(&source, &target, "--cutover").out.ends_with("all topics are cut over\n"));
}
