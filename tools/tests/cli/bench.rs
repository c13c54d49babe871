//! `corelog bench`: short runs of every workload, and error handling.

use super::*;
use std::path::Path;

/// Arguments for the shortest measurable run.
const SHORT: &[&str] = &["--warm-up", "200ms", "--duration", "1s"];

/// Arguments for a run that ends by record count, which must follow.
const UNTIL_RECORDS: &[&str] = &["--warm-up", "0.2", "--duration", "60", "--until-records"];

impl Cluster {
    /// Runs a workload and returns its JSON result.
    fn bench(&self, arguments: &[&str]) -> Value {
        self.json(&[&["bench"], arguments, SHORT].concat())
    }

    /// Runs a workload until every client has handled `records` records, however long the machine stalls meanwhile.
    fn bench_records(&self, records: u32, arguments: &[&str]) -> Value {
        let outcome = self.json(&[&["bench"], arguments, UNTIL_RECORDS, &[&records.to_string()]].concat());
        assert!(number(&outcome["seconds"]) < 60.0, "a client got too few records: {outcome}");
        outcome
    }
}

/// Starts a broker with memory durability, since a disk stall could outlast a short run.
fn in_memory() -> Cluster {
    Cluster::start_with(&["--set", "corelog.durability=memory"])
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn latencies(outcome: &Value) -> Vec<&str> {
    outcome["latencies"].as_array().unwrap().iter().map(|latency| latency["name"].as_str().unwrap()).collect()
}

#[test]
fn produce_at_rate_and_verify() {
    let cluster = in_memory();
    let topic = unique_name("bench");
    for more in [
        &["--compression", "lz4", "--idempotent"][..],
        &["--linger", "5", "--record-size", "12-900", "--keys", "zipf:100"],
    ] {
        let arguments = [&["produce", "--topic", &topic, "--rate", "2000", "--verify"], more].concat();
        let outcome = cluster.bench_records(100, &arguments);
        assert_eq!((&outcome["workload"], &outcome["interrupted"]), (&"produce".into(), &Value::Null));
        let scheduled = 2000.0 * (number(&outcome["seconds"]) + 1.0);
        assert!((100.0..scheduled).contains(&number(&outcome["input"]["records"])), "{outcome}");
        assert!(number(&outcome["output"]["records"]) >= 100.0, "{outcome}");
        assert_eq!(latencies(&outcome), ["ack", "end to end"]);
        assert_eq!(outcome["options"]["rate"], "2000");
        if cluster.is_managed() {
            assert_eq!((&outcome["broker"], &outcome["durability"]), (&"Corelog".into(), &"in memory".into()));
        }
    }
    let listed = cluster.run_ok(&["topic", "list"]);
    assert!(!listed.contains(&topic), "the topic should be deleted: {listed}");
}

#[test]
fn verifies_records_of_several_runs() {
    let cluster = in_memory();
    let topic = unique_name("twice");
    let common = ["--topic", &topic, "--record-size", "20", "--batch-bytes", "1000", "--verify"];
    let written: f64 = (0..2)
        .map(|_| cluster.bench_records(1, &[&["produce", "--rate", "1000", "--keep"], &common[..]].concat()))
        .map(|outcome| number(&outcome["input"]["records"]))
        .sum();
    let outcome = cluster.bench_records(written as u32, &[&["consume", "--existing"], &common[..]].concat());
    assert!(number(&outcome["output"]["records"]) >= written && written > 0.0, "{outcome}");
    cluster.run_ok(&["topic", "delete", &topic]);
}

#[test]
#[ignore = "full tier"]
fn prefills_compressed_records() {
    let cluster = in_memory();
    let topic = unique_name("compressed");
    let small = ["--topic", &topic, "--batch-bytes", "8000", "--compression"];
    let outcome = cluster.bench_records(1001, &[&["consume", "--fill", "1001"], &small[..], &["zstd"]].concat());
    assert!(number(&outcome["output"]["records"]) >= 1001.0, "{outcome}");
    let outcome = cluster.bench_records(1, &[&["produce", "--partitions", "1"], &small[..], &["lz4"]].concat());
    assert!(number(&outcome["input"]["records"]) > 0.0, "{outcome}");
    let tailing = ["end-to-end", "--rate", "500"];
    assert!(number(&cluster.bench_records(1, &[&tailing, &small[..], &["gzip"]].concat())["output"]["records"]) > 0.0);
}

#[test]
#[ignore = "full tier"]
fn partition_count_above_request_limit() {
    let cluster = in_memory();
    let topic = unique_name("wide");
    let outcome = cluster.bench(&["produce", "--topic", &topic, "--partitions", "10001", "--rate", "100", "--keep"]);
    assert_eq!(outcome["options"]["partitions"], "10001");
    let read = cluster.run_ok(&["consume", &topic, "--exit", "--format", "%p\\n"]).lines().count();
    assert!(read > 0 && read as f64 >= number(&outcome["input"]["records"]), "{read} of {outcome}");
    let member = ["consume", &topic, "--exit", "--format", "%p\\n", "--group", &topic, "--no-commit"];
    assert_eq!(cluster.run_ok(&member).lines().count(), read);
    cluster.run_ok(&["topic", "delete", &topic]);
}

#[test]
fn acks_0_reports_no_ack_latency() {
    let cluster = in_memory();
    let topic = unique_name("unheard");
    let outcome = cluster.bench_records(1, &["produce", "--topic", &topic, "--acks", "0", "--rate", "1000"]);
    assert_eq!((latencies(&outcome), &outcome["durability"]), (vec!["send"], &"never".into()));
    assert!(number(&outcome["input"]["records"]) > 0.0, "{outcome}");
}

#[test]
fn commits_stop_on_sigint() {
    let cluster = in_memory();
    let topic = unique_name("endless");
    let mut command = cluster.command(&["bench", "commits", "--topic", &topic, "--commits", "1000000000", "--json"]);
    let mut bench = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    corelog_harness::wait_until("the first commit arrives", || cluster.run_ok(&["group", "list"]).contains("commits-"));
    kill(Pid::from_raw(bench.id() as i32), Signal::SIGINT).unwrap();
    assert_eq!(wait_for_exit(&mut bench).code(), Some(1));
    let result = bench.wait_with_output().unwrap();
    let outcome: Value = serde_json::from_str(&text(&result.stdout)).unwrap();
    assert_eq!(outcome["interrupted"], "interrupted");
    assert!(number(&outcome["metrics"]["commits/s"]) > 0.0, "{outcome}");
    assert!(!cluster.run_ok(&["topic", "list"]).contains(&topic));
}

#[test]
#[ignore = "full tier"]
fn every_workload_produces_a_result() {
    let cluster = in_memory();
    let topic = unique_name("kinds");
    let small = ["--topic", &topic, "--batch-bytes", "8000"];
    let run = |records, arguments: &[&str]| cluster.bench_records(records, &[arguments, &small].concat());
    let outcome = run(100, &["produce", "--max", "--clients", "2"]);
    assert!(number(&outcome["input"]["records"]) >= 200.0, "{outcome}");
    for more in [&[][..], &["--tail", "100", "--verify"]] {
        let outcome = run(100, &[&["consume", "--fill", "5000"], more].concat());
        let output = &outcome["output"];
        assert!(number(&output["records"]) > 100.0, "{outcome}");
        assert_eq!(number(&output["bytes"]) / number(&output["records"]), 200.0);
    }
    let outcome = run(10, &["end-to-end", "--rate", "500", "--consumers", "6"]);
    assert!(number(&outcome["output"]["records"]) >= 60.0, "{outcome}");

    let topic_args = ["--topic", &topic];
    let arguments = [&["connections", "--connections", "40", "--idle", "10"], &topic_args[..]].concat();
    let outcome = cluster.bench_records(1, &arguments);
    assert!(number(&outcome["metrics"]["fewest records acknowledged by a client"]) > 0.0, "{outcome}");
    assert!(latencies(&outcome).contains(&"connect") && latencies(&outcome).contains(&"end to end"), "{outcome}");
    let groups = ["groups", "--members", "4", "--replace", "1", "--rounds", "1", "--heartbeat", "100"];
    for protocol in ["classic", "consumer"] {
        let arguments = [&groups, &["--protocol", protocol][..], &topic_args].concat();
        assert_eq!(latencies(&cluster.bench(&arguments)), ["rebalance"]);
    }
    let outcome = cluster.bench(&[&["commits", "--commits", "200", "--groups", "3"], &topic_args[..]].concat());
    assert!(number(&outcome["metrics"]["commits/s"]) > 0.0);
}

#[test]
fn queue_acknowledges_whole_passes() {
    let cluster = in_memory();
    let topic = unique_name("queue");
    let options = ["--topic", &topic, "--fill", "5000", "--warm-up", "0", "--duration", "0.001", "--json"];
    let outcome: Value = serde_json::from_str(&cluster.run_ok(&[&["bench", "queue"], &options[..]].concat())).unwrap();
    assert!((1.0..=5000.0).contains(&number(&outcome["output"]["records"])), "{outcome}");
    assert!(!cluster.run_ok(&["group", "list"]).contains("corelog-bench"));
}

#[test]
fn queue_measures_a_period_with_slow_members() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let line = "bench queue --partitions 1 --fill 20000 --keys uniform:20 --processing-ms 5 --warm-up 0 --duration 2 \
                --group-config corelog.share.ordered=key --json";
    let outcome: Value = serde_json::from_str(&cluster.run_ok(&line.split(' ').collect::<Vec<_>>())).unwrap();
    assert!((1.0..20_000.0).contains(&number(&outcome["output"]["records"])), "{outcome}");
}

#[test]
fn schedule_measures_every_due_record() {
    let cluster = in_memory();
    let options = ["bench", "schedule", "--pending", "2000", "--rate", "500", "--ids", "--json", "--lead"];

    // A stalled machine needs a longer lead.
    let mut results = ["1", "4", "30"].into_iter().map(|lead| cluster.run(&[&options[..], &[lead], SHORT].concat()));
    let result = results.find(|result| !result.err.contains("raise --lead")).unwrap();
    assert_eq!(result.status, 0, "{}", result.err);
    let outcome: Value = serde_json::from_str(&result.out).unwrap();
    assert_eq!((number(&outcome["output"]["records"]), latencies(&outcome)), (500.0, vec!["late delivery"]));
    assert!(!cluster.run_ok(&["topic", "list"]).contains("corelog-bench"));
}

#[test]
fn transactions_commit_whole_with_both_versions() {
    let cluster = in_memory();
    for (option, version) in [(&[][..], "2"), (&["--transaction-version", "1"], "1")] {
        let topic = unique_name("transactions");
        let arguments = ["bench", "transactions", "--topic", &topic, "--keep", "--clients", "3", "--record-size", "1"];
        let mut command =
            cluster.command(&[&arguments, option, &["--warm-up", "0", "--duration", "600", "--json"]].concat());
        let mut bench = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let count = |isolation| {
            let arguments = ["consume", &topic, "--from", "beginning", "--exit", "--isolation", isolation];
            text(&cluster.command(&arguments).output().unwrap().stdout).lines().count()
        };
        corelog_harness::wait_until("several transactions are committed", || {
            bench.try_wait().unwrap().is_some() || count("read_committed") >= 500
        });
        assert!(bench.try_wait().unwrap().is_none(), "{:?}", bench.wait_with_output());
        kill(Pid::from_raw(bench.id() as i32), Signal::SIGINT).unwrap();
        assert_eq!(wait_for_exit(&mut bench).code(), Some(1));
        let outcome: Value = serde_json::from_str(&text(&bench.wait_with_output().unwrap().stdout)).unwrap();
        assert_eq!(outcome["interrupted"], "interrupted");
        assert_eq!(outcome["options"]["transaction-version"], version);
        assert_eq!(latencies(&outcome), ["commit", "transaction"]);
        assert!(number(&outcome["metrics"]["transactions/s"]) > 0.0, "{outcome}");
        assert!(outcome["metrics"]["CONCURRENT_TRANSACTIONS responses"].is_number(), "{outcome}");

        let written = count("read_uncommitted");
        assert_eq!(written % 10, 0, "a transaction has 10 records");
        corelog_harness::wait_until("no transaction is left open", || count("read_committed") == written);
    }
}

#[test]
fn saves_result_and_resource_usage() {
    let cluster = Cluster::spawn(&["--set", "corelog.durability=memory"]);
    let (broker, dir) = cluster.broker.as_ref().unwrap();
    let pid = broker.process.process_id().to_string();
    let file = dir.path().join("results");
    let file = file.to_str().unwrap();
    let log = dir.path().join("latencies.hlog");
    let saved = ["--output", file, "--name", "mine", "--hlog", log.to_str().unwrap()];
    let arguments = [&["bench", "end-to-end", "--rate", "500", "--broker-pid", &pid], &saved[..]].concat();
    for runs in 1..3 {
        let table = super::multi_node::run_noisy(&cluster, &[&arguments, SHORT].concat()).out;
        let lines = rows(&table);
        assert!(lines.iter().any(|cells| cells[..3] == ["mine", "Latency of end to end, ms", "p99"]), "{table}");
        let saved = std::fs::read_to_string(Path::new(file)).unwrap();
        let last: Value = serde_json::from_str(saved.lines().last().unwrap()).unwrap();
        assert_eq!((saved.lines().count(), &last["name"]), (runs, &"mine".into()));
        assert!(number(&last["cost"]["resident"]) > 0.0, "{last}");
        let log = std::fs::read_to_string(&log).unwrap();
        // After a stall, the first interval is empty and therefore omitted.
        let has_interval = (0..10).any(|second| log.contains(&format!("\nTag=end-to-end,{second}.000,")));
        assert!(log.starts_with("#[Histogram log") && has_interval, "{log}");
    }
}

#[test]
fn rejects_invalid_workloads() {
    let cluster = Cluster::start();
    let topic = unique_name("there");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "3"]);
    let missing = unique_name("missing");
    for (arguments, expected_text) in [
        (&["produce", "--topic", &topic, "--partitions", "4"][..], "has 3 partitions, not 4; use --replace"),
        (&["produce", "--topic", &missing, "--existing"], "does not exist; omit --existing"),
        (&["produce", "--topic", "a b"], "topic a b"),
        (&["produce", "--topic", &topic, "--broker-pid", "4294967295"], "--broker-pid: no process"),
        (&["produce", "--topic", &topic, "--rate", "1000000000000"], "not enough disk space"),
        (
            &["produce", "--topic", &topic, "--verify", "--record-size", "5"],
            "--verify needs records of at least 12 bytes",
        ),
        (&["end-to-end", "--topic", &topic, "--acks", "0"], "--acks 1 or all"),
        (&["produce", "--topic", &topic, "--idempotent", "--acks", "1"], "--idempotent needs"),
        (&["produce", "--topic", &topic, "--output", "/no/such/runs.json"], "cannot write to /no/such/runs.json: "),
        (&["produce", "--topic", &topic, "--hlog", "/no/such/run.hlog"], "cannot write to /no/such/run.hlog: "),
        (&["commits", "--topic", &topic, "--broker-pid", "4294967295"], "--broker-pid: no process"),
        (&["commits", "--topic", &topic, "--hlog", "run.hlog"], "--hlog is not supported"),
        // The test broker's message.max.bytes is 64 KiB.
        (&["produce", "--topic", &topic, "--record-size", "70000"], "MESSAGE_TOO_LARGE"),
    ] {
        if cluster.is_managed() || expected_text != "MESSAGE_TOO_LARGE" {
            cluster.assert_fails(&[&["bench"], arguments].concat(), 1, expected_text);
        }
    }
    let listed = cluster.run_ok(&["topic", "list"]);
    assert!(!listed.contains(&missing), "{listed}");
    let result = corelog(&["bench", "produce", "-b", "127.0.0.1:1"]);
    assert_eq!((result.status.code(), text(&result.stdout)), (Some(1), String::new()));
    assert!(text(&result.stderr).contains("no broker at 127.0.0.1:1: connection refused"));
}

/// On drop, kills the process group whose id is stored in this file.
struct Restarted(std::path::PathBuf);

impl Drop for Restarted {
    fn drop(&mut self) {
        let group = std::fs::read_to_string(&self.0).ok().and_then(|text| text.trim().parse::<i32>().ok());
        let _ = group.map(|group| kill(Pid::from_raw(-group), Signal::SIGKILL));
    }
}

#[test]
fn failover_verifies_records_through_a_restart() {
    let cluster = Cluster::spawn(&[]);
    let (broker, dir) = cluster.broker.as_ref().unwrap();
    let restarted = Restarted(dir.path().join("group"));
    let start = format!(
        "{} start --listen {} --cores 2 --memory 128MiB --metrics off --set message.max.bytes=65536 --data-dir {}",
        env!("CARGO_BIN_EXE_corelog"),
        cluster.bootstrap,
        dir.path().join("data").display(),
    );
    // Retry, since the killed process may briefly keep its file locks.
    let restart_loop = format!("setsid sh -c 'until {start}; do sleep 0.1; done' >/dev/null 2>&1 &");
    let restart = format!("kill -9 {}; {restart_loop} echo $! >{}", broker.process.process_id(), restarted.0.display());
    let line = "bench failover --json --warm-up 0 --fault-at 1 --duration 120 --until-recovered --fault";
    let arguments: Vec<_> = line.split(' ').chain([restart.as_str()]).collect();
    let outcome: Value = serde_json::from_str(&super::multi_node::run_noisy(&cluster, &arguments).out).unwrap();
    assert!(outcome["timeline"].to_string().contains("events"), "the clients should notice the restart: {outcome}");
    assert!(number(&outcome["metrics"]["records verified"]) > 400.0, "{outcome}");
}

#[test]
fn broker_crash_yields_partial_result() {
    let mut cluster = Cluster::spawn(&[]);
    let (broker, dir) = cluster.broker.take().unwrap();
    let file = dir.path().join("results");
    let mut command = cluster.command(&["bench", "produce", "--rate", "1000", "--warm-up", "0", "--json"]);
    let bench = command
        .args(["--duration", "600", "--delivery-timeout", "10"])
        .stdout(File::create(&file).unwrap())
        .stderr(Stdio::piped())
        .spawn();
    let mut bench = bench.unwrap();
    corelog_harness::wait_until("the first record arrives", || {
        rows(&cluster.run(&["topic", "describe", "corelog-bench"]).out).iter().any(|cells| cells[7] != "0")
    });
    drop(broker);
    assert_eq!(wait_for_exit(&mut bench).code(), Some(1));
    let mut result = String::new();
    bench.stderr.take().unwrap().read_to_string(&mut result).unwrap();
    assert!(
        result.contains("the run ended early: cannot produce to") && result.contains("the results are partial"),
        "{result}"
    );
    let outcome: Value = serde_json::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    assert!(outcome["interrupted"].as_str().unwrap().contains("127.0.0.1:"), "{outcome}");
    assert!(number(&outcome["input"]["records"]) > 0.0, "{outcome}");
    assert!(number(&outcome["seconds"]) < 600.0, "{outcome}");
}
