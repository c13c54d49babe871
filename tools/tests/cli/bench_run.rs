//! `corelog bench run`: workload files, faults and verification.

use std::fs;
use std::ops::ControlFlow;
use std::process::Child;

use corelog_client::client::{Client, ClientConfig};
use corelog_client::consumer::{Position, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::wire::record_batch::NewRecord;
use corelog_harness::broker::copy_dir;
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{WAIT_MAX, wait_until};
use tempfile::TempDir;

use super::multi_node::{run_noisy, start_nodes_with};
use super::*;

/// A workload with every key of the OpenMessaging Benchmark.
const WORKLOAD: &str = "
name: three topics / keyed
topics: 3
partitionsPerTopic: 4
keyDistributor: \"KEY_ROUND_ROBIN\"
messageSize: 30
payloadFile: \"payload.data\"
useRandomizedPayloads: false
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 10
subscriptionsPerTopic: 2
consumerPerSubscription: 2
producersPerTopic: 2
producerRate: 600
consumerBacklogSizeGB: 0
backlogDrainRatio: 1.0
warmupDurationMinutes: 0
testDurationMinutes: 15
";

/// A light load on the topic `t`.
const SMALL: &str = "bench run partitions-100 --json --topic t --partitions 3 --producers 1 --consumers 1 --warm-up 0";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn events(outcome: &Value) -> String {
    let intervals = outcome["timeline"].as_array().unwrap().iter();
    intervals.filter_map(|interval| interval.get("events")).map(Value::to_string).collect()
}

fn latency(outcome: &Value, name: &str) -> hdrhistogram::Histogram<u64> {
    let run = corelog_perf::run::Run::new(serde_json::from_value(outcome.clone()).unwrap()).unwrap();
    run.latency(name).unwrap_or_else(|| panic!("no {name} latency in {outcome}")).clone()
}

/// Waits until every partition of `t` has more records than it has now.
fn await_records(cluster: &Cluster) {
    let ends = || {
        let described = cluster.run(&["topic", "describe", "t"]).out;
        let ends: Vec<u64> = rows(&described).iter().filter_map(|cells| cells.get(7)?.parse().ok()).collect();
        (ends.len() == 3).then_some(ends)
    };
    let before = corelog_harness::poll(WAIT_MAX, ends).unwrap();
    wait_until("records are written", || {
        ends().is_some_and(|now| now.iter().zip(&before).all(|(now, before)| *now > before + 100))
    });
}

/// A verifying run that continues until it fails or is interrupted.
struct LongRun {
    process: Child,
    dir: TempDir,
}

impl LongRun {
    fn start(cluster: &Cluster, options: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = |name| File::create(dir.path().join(name)).unwrap();
        let mut command =
            cluster.command(&words(&format!("{SMALL} --rate 1000 --duration 600 --verify --keep {options}")));
        let run = Self { process: command.stdout(file("out")).stderr(file("err")).spawn().unwrap(), dir };
        await_records(cluster);
        run
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    fn interrupt(self) -> Value {
        kill(Pid::from_raw(self.process.id() as i32), Signal::SIGINT).unwrap();
        self.partial_result()
    }

    fn partial_result(mut self) -> Value {
        assert_eq!(wait_for_exit(&mut self.process).code(), Some(1));
        serde_json::from_str(&self.read("out")).unwrap_or_else(|_| panic!("{}", self.read("err")))
    }
}

impl Drop for LongRun {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn applies_a_driver_file_and_the_keys_of_the_forks() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let lists = "partitionsPerTopicList: [1, 2, 5]\nproducersPerTopicList: [4, 1, 1]\nsampleRateMillis: 250";
    let workload = file("workload", &format!("{WORKLOAD}{lists}"));
    let driver = format!(
        "driverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver\nreplicationFactor: 1\n\
         topicConfig: retention.ms=7654321\ncommonConfig: bootstrap.servers={}\nproducerConfig: |\n  acks=1\n  linger.ms=3",
        cluster.bootstrap
    );
    let driver = file("driver", &driver);
    let config = file("config", "linger.ms=2");

    let options = "--topic t --keep --record-size 40 --subscriptions 1 --consumers 1 --duration 1 --json";
    let result =
        corelog(&words(&format!("bench run {workload} --driver {driver} --command-config {config} {options}")));
    assert!(result.status.success(), "{}", text(&result.stderr));
    let outcome: Value = serde_json::from_slice(&result.stdout).unwrap();
    assert_eq!(["acks", "linger", "commit-interval"].map(|name| &outcome["options"][name]), ["1", "2", "0"]);
    assert_eq!(outcome["timeline"].as_array().unwrap().len(), 4);

    assert!(cluster.run_ok(&["config", "get", "topic:t-1"]).contains("7654321"));
    assert_eq!(cluster.run_ok(&["topic", "describe", "t-2"]).lines().count(), 5);
    assert_eq!(cluster.run_ok(&["consume", "t-0", "--exit", "--format", "%o\\n"]).lines().count(), 400);

    cluster.assert_fails(&["bench", "produce", "--command-config", &config], 1, "linger.ms: only `bench run`");
    cluster.assert_fails(&["bench", "run", "promise", "--command-config", &file("config", "ack=1")], 1, "ack: ");
    let config = file("config", "security.protocol=PLAINTEXT\nsasl.typo=1");
    cluster.assert_fails(&["bench", "run", "promise", "--command-config", &config], 1, "sasl.typo: not supported");
}

#[test]
fn runs_a_workload_file() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("workload.yaml");
    fs::write(&file, WORKLOAD).unwrap();
    fs::write(dir.path().join("payload.data"), "the payload of every record...").unwrap();
    let line = format!("bench run {} --duration 2 --json", file.display());

    let outcome: Value =
        serde_json::from_str(&run_noisy(&cluster, &words(&format!("{line} --topic t --keep"))).out).unwrap();
    assert_eq!(outcome["name"], "three topics / keyed");
    assert_eq!((latency(&outcome, "ack").len(), latency(&outcome, "end to end").len()), (1200, 2400));

    // Each key is in the partition that the Java client would choose.
    let records = cluster.run_ok(&["consume", "t-2", "--exit", "--format", "%p\\t%k\\n"]);
    assert_eq!(records.lines().count(), 400);
    for cells in rows(&records) {
        assert_eq!(cells[0], corelog_client::wire::partitioner::partition_of(cells[1].as_bytes(), 4).to_string());
    }
    let values = cluster.command(&["consume", "t-0", "--exit"]).output().unwrap().stdout;
    assert!(values.starts_with(b"the payload of every r"));

    let groups = cluster.run_ok(&["group", "list"]);
    assert_eq!(groups.lines().count(), 6, "{groups}");

    // Existing topics are used and kept, and new ones are deleted.
    let more = format!("{line} --topic t --topics 5 --consumers 1 --verify --group-protocol consumer");
    let outcome: Value = serde_json::from_str(&run_noisy(&cluster, &words(&more)).out).unwrap();
    assert_eq!(outcome["metrics"]["records verified"], 1200.0);
    assert_eq!(cluster.run_ok(&["topic", "list"]).lines().count(), 3);

    fs::write(&file, format!("{WORKLOAD}consumersPerSubscription: 1")).unwrap();
    cluster.assert_fails(&words(&line), 1, "unknown field `consumersPerSubscription`");
}

#[test]
fn rejects_contradictions_before_creating_anything() {
    let cluster = Cluster::spawn(&[]);
    for (options, message) in [
        ("promis", "the built-in workloads are promise"),
        ("backlog --rate 0", "needs a rate other than 0"),
        ("promise --p99-limit 5", "--p99-limit needs --rate 0"),
        ("promise --consumers 0", "--consumers must be at least 1"),
        ("promise --start-at 1000", "--start-at has passed"),
        ("promise --part 0/9 --start-at 4000000000", "more parts than producers"),
        ("promise --topics 1000000", "divide it with --part"),
    ] {
        cluster.assert_fails(&words(&format!("bench run {options}")), 1, message);
    }
    assert_eq!(cluster.run_ok(&["topic", "list"]), "");
}

#[test]
fn promise_fails_below_the_promised_rates() {
    let cluster = Cluster::spawn(&[]);
    let result = cluster.run(&words("bench run promise --rate 1000 --consumers 1 --warm-up 0 --duration 1"));
    assert!(result.status == 1 && result.err.contains("FAIL"), "{}", result.err);
}

#[test]
fn backlog_is_built_and_drained() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let line = format!("{SMALL} --rate 2000 --backlog 1MB --duration 0.5");
    let outcome: Value = serde_json::from_str(&run_noisy(&cluster, &words(&line)).out).unwrap();

    assert_eq!(events(&outcome), r#"["consumers paused"]["consumers resumed"]"#);
    let backlogs = outcome["timeline"].as_array().unwrap().iter().filter_map(|interval| interval["backlog"].as_u64());
    assert!(backlogs.max() >= Some(5000), "{outcome}");
    assert!(latency(&outcome, "end to end").max() >= 2_400_000_000, "the first record waits for 5,000 more");
    assert!(outcome["metrics"]["backlog drained in, s"].is_number());
}

#[test]
fn search_reports_a_limit_that_no_rate_meets() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let result = cluster.run(&words(&format!("{SMALL} --rate 0 --trial 0.3 --p99-limit 0.001")));
    assert!(result.status == 1 && result.err.contains("no rate was sustained within --p99-limit"), "{}", result.err);

    let outcome: Value = serde_json::from_str(&result.out).unwrap();
    let offered: Vec<_> = outcome["trials"].as_array().unwrap().iter().map(|trial| &trial["offered"]).collect();
    assert_eq!(offered, [10_000, 10_000, 2500, 625, 156, 39]);
}

#[test]
fn waits_through_a_restart_and_commits() {
    const OUTAGE: Duration = Duration::from_secs(1);
    let (mut nodes, cli) = start_nodes_with(1, Nodes::small());
    let run = LongRun::start(&cli, "--commit-interval 100");

    nodes.node_mut(1).kill();
    std::thread::sleep(OUTAGE);
    nodes.restart(1);
    await_records(&cli);
    wait_until("the group has committed", || {
        let groups = cli.run(&["group", "list"]).out;
        let Some(group) = groups.split('\t').next().filter(|group| !group.is_empty()) else { return false };
        let described = cli.run(&["group", "describe", group, "--json"]).out;
        described.split("\"committed\":").skip(1).any(|rest| rest.starts_with(|digit| ('1'..='9').contains(&digit)))
    });

    let outcome = run.interrupt();
    assert_eq!(outcome["interrupted"], "interrupted");
    assert!(events(&outcome).contains(" lost") && events(&outcome).contains(" restored"), "{outcome}");
    assert!(u128::from(latency(&outcome, "ack").max()) >= OUTAGE.as_nanos() * 9 / 10);
}

#[test]
fn follows_leader_changes() {
    let (mut nodes, cli) = start_nodes_with(3, Nodes::small());
    let run = LongRun::start(&cli, "--replication-factor 3");

    nodes.node_mut(2).kill();
    wait_until("the change is shown", || run.read("err").contains("[leader change to broker "));
    await_records(&cli);

    let outcome = run.interrupt();
    assert_eq!(outcome["interrupted"], "interrupted");
    assert!(events(&outcome).contains("leader change to broker "), "{outcome}");
}

#[test]
fn detects_a_duplicate() {
    let cluster = Cluster::spawn(&[]);
    let run = LongRun::start(&cluster, "");

    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    driver.client_mut().0.assign("t", 0, Position::Beginning);
    let Some(ReadEvent::Fetched(fetched)) = driver.until(WAIT_MAX, Client::take_read) else { panic!("no records") };
    let first = fetched.records(|record| ControlFlow::Break(record.value.unwrap().to_vec())).unwrap().break_value();
    let (client, now) = driver.client_mut();
    client.produce(now, "t", Some(0), &NewRecord { value: first.as_deref(), ..Default::default() }, 0).unwrap();
    driver.until(WAIT_MAX, Client::take_delivery).unwrap().result.unwrap();

    let outcome = run.partial_result();
    assert!(outcome["interrupted"].as_str().unwrap().contains("record 0 is duplicated"), "{outcome}");
}

#[test]
fn detects_a_broker_that_returns_with_old_data() {
    let (mut nodes, cli) = start_nodes_with(1, Nodes::small());
    let run = LongRun::start(&cli, "--subscriptions 0");
    let broker = nodes.node_mut(1);
    let address = broker.address();
    broker.kill();
    let backup = broker.copy_data();
    broker.restart_at(address);
    await_records(&cli);
    await_records(&cli);

    broker.kill();
    fs::remove_dir_all(broker.data_dir()).unwrap();
    copy_dir(&backup.path().join("data"), &broker.data_dir()).unwrap();
    broker.restart_at(address);

    // The producer, the consumer or the broker notices it first.
    let outcome = run.partial_result();
    let reason = outcome["interrupted"].as_str().unwrap();
    assert!(["lost", "missing", "OUT_OF_ORDER_SEQUENCE"].iter().any(|word| reason.contains(word)), "{reason}");
}
