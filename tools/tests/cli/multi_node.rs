//! Client commands and `corelog cluster` against several nodes.

use super::*;
use corelog_harness::broker::Options;
use corelog_harness::cluster::Cluster as Nodes;
use serde_json::json;

fn client(nodes: &Nodes) -> Cluster {
    Cluster::external(nodes.bootstrap())
}

/// Runs a command that must succeed but may print notices.
pub(crate) fn run_noisy(cli: &Cluster, arguments: &[&str]) -> CommandOutput {
    let result = cli.run(arguments);
    assert_eq!(result.status, 0, "{arguments:?}: {}", result.err);
    result
}

/// Waits until every running broker reports a status that satisfies `condition`, and returns one of them.
pub(crate) fn await_status(cli: &Cluster, condition: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = corelog_harness::poll(WAIT_MAX, || {
        let mut is_any_running = false;
        for address in cli.bootstrap.split(',') {
            let result = cli.run(&["cluster", "status", "--json", "--bootstrap", address]);
            if result.status == 0 {
                last = serde_json::from_str(&result.out).unwrap();
                if !condition(&last) {
                    return None;
                }
                is_any_running = true;
            }
        }
        is_any_running.then_some(())
    });
    assert!(found.is_some(), "the last status was {last:#}");
    last
}

/// Returns one field of every node.
fn column(status: &Value, field: &str) -> Value {
    status["nodes"].as_array().unwrap().iter().map(|node| node[field].clone()).collect()
}

fn start_nodes(count: i32) -> (Nodes, Cluster) {
    start_nodes_with(count, Nodes::small())
}

pub(crate) fn start_nodes_with(count: i32, options: Options) -> (Nodes, Cluster) {
    let nodes = Nodes::start_with(count, options);
    let cli = client(&nodes);
    // The number of voters is odd.
    let all: Value = (1..=count - (1 - count % 2)).collect();
    await_status(&cli, |status| {
        status["voters"] == all && column(status, "state") == json!(vec!["up"; count as usize])
    });
    (nodes, cli)
}

pub(crate) fn create_topic(cli: &Cluster, topic: &str, partitions: i32, factor: i32) {
    let before = cli.json(&["cluster", "status"])["partitions"].as_i64().unwrap();
    let options = ["--partitions", &partitions.to_string(), "--replication-factor", &factor.to_string()];
    // A stalled controller may be replaced during the request.
    corelog_harness::wait_until("the topic is created", || {
        let result = cli.run(&[&["topic", "create", topic, "--if-not-exists"], &options[..]].concat());
        assert!(result.status == 0 || result.err.contains("REQUEST_TIMED_OUT"), "{}", result.err);
        result.status == 0
    });
    await_status(cli, |status| status["partitions"] == before + i64::from(partitions));
}

fn consume_sorted(cli: &Cluster, arguments: &[&str]) -> Vec<String> {
    let mut lines: Vec<_> =
        run_noisy(cli, &[&["consume"], arguments].concat()).out.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn balance_drain_and_remove() {
    let (mut nodes, cli) = start_nodes(2);
    create_topic(&cli, "orders", 6, 2);
    fill(&cli, "orders", 6, 20);
    let records = consume_sorted(&cli, &["orders", "--exit"]);
    assert_eq!(records.len(), 120);
    let expected = "topic orders has replication factor 2, but only 1 broker would be running";
    cli.assert_fails(&["cluster", "drain", "1", "--execute"], 1, expected);
    cli.assert_fails(&["cluster", "remove", "1"], 1, "node 1 still has 6 replicas");
    for command in ["drain", "uncordon", "remove"] {
        cli.assert_fails(&["cluster", command, "9"], 1, "node 9 is not in the cluster");
    }

    nodes.add(3);
    let cli = client(&nodes);
    await_status(&cli, |status| status["voters"] == json!([1, 2, 3]) && column(status, "state")[2] == "up");
    let dry_run = run_noisy(&cli, &["cluster", "balance"]);
    assert!(dry_run.err.contains("dry run"), "{}", dry_run.err);
    assert_eq!(rows(&dry_run.out).iter().filter(|row| row[3].contains('3') && row[4] != "0").count(), 4);
    assert_eq!(column(&cli.json(&["cluster", "status"]), "replicas"), json!([6, 6, 0]));
    run_noisy(&cli, &["cluster", "balance", "--execute"]);
    await_status(&cli, |status| {
        column(status, "replicas") == json!([4, 4, 4]) && column(status, "leaders") == json!([2, 2, 2])
    });
    assert_eq!(cli.json(&["cluster", "balance"])["moves"], json!([]));

    assert_eq!(cli.json(&["cluster", "drain", "1", "--execute"])["moves"].as_array().unwrap().len(), 4);
    await_status(&cli, |status| {
        column(status, "replicas") == json!([0, 6, 6]) && column(status, "state")[0] == "cordoned"
    });
    assert_eq!(column(&cli.json(&["cluster", "balance"]), "replicas")[0]["after"], 0);
    cli.run_ok(&["cluster", "uncordon", "1"]);
    assert_eq!(column(&cli.json(&["cluster", "balance"]), "replicas")[0]["after"], 4);

    assert_eq!(cli.json(&["cluster", "remove", "1"])["wasVoter"], true);
    drop(nodes.remove(1));
    let cli = client(&nodes);
    await_status(&cli, |status| column(status, "id") == json!([2, 3]) && status["voters"] == json!([2, 3]));
    assert_eq!(consume_sorted(&cli, &["orders", "--exit"]), records);
}

#[test]
fn throttled_drain_is_interrupted_cancelled_and_resumed() {
    let (_nodes, cli) = start_nodes(2);
    create_topic(&cli, "big", 2, 1);
    // At 1 KiB/s, copying a partition takes hours.
    let lines = format!("{}\n", "x".repeat(9_999)).repeat(1_000);
    for partition in ["0", "1"] {
        cli.run_ok_with(&["produce", "big", "--partition", partition], lines.as_bytes());
    }
    let is_moving = |status: &Value| status["reassignments"] != json!([]);
    let start_and_interrupt = || {
        let mut drain = cli.command(&["cluster", "drain", "2", "--execute", "--throttle", "1KiB"]);
        let drain = drain.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let status = await_status(&cli, is_moving);
        assert_eq!((column(&status, "throttle"), &status["underReplicated"]), (json!([1024, 1024]), &json!([])));
        kill(Pid::from_raw(drain.id() as i32), Signal::SIGINT).unwrap();
        let output = drain.wait_with_output().unwrap();
        assert!(!output.status.success() && text(&output.stderr).contains("reassignments continue"), "{output:?}");
    };
    let await_settled = |replicas: Value, state: &str| {
        await_status(&cli, |status| {
            let is_clean = !is_moving(status) && column(status, "throttle") == json!([null, null]);
            is_clean && column(status, "replicas") == replicas && column(status, "state")[1] == state
        });
        assert_eq!(cli.run_ok(&["config", "get", "topic:big"]), "");
    };
    start_and_interrupt();
    assert_eq!(cli.json(&["cluster", "drain", "2", "--cancel"])["cancelled"].as_array().unwrap().len(), 1);
    await_settled(json!([1, 1]), "up");

    start_and_interrupt();
    assert_eq!(cli.json(&["cluster", "drain", "2", "--execute", "--throttle", "1GiB"])["moves"][0]["started"], true);
    await_settled(json!([2, 0]), "cordoned");
    assert_eq!(consume_sorted(&cli, &["big", "--exit", "--format", "%o\\n"]).len(), 2_000);
}

#[test]
fn commands_survive_a_killed_node_which_is_then_replaced() {
    let (mut nodes, cli) = start_nodes(3);
    create_topic(&cli, "orders", 3, 3);
    let mut producer =
        cli.command(&["produce", "orders", "--key-separator", ":"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut send = |numbers: std::ops::Range<i32>| numbers.for_each(|n| writeln!(input, "{n}:{n:03}").unwrap());
    let expected: Vec<_> = (0..200).map(|number| format!("{number:03}")).collect();
    let mut consumer = cli.command(&["consume", "orders", "--count", "200"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(consumer.stdout.take().unwrap()).lines().map(Result::unwrap);
    send(0..100);
    let mut consumed: Vec<_> = output.by_ref().take(100).collect();
    assert_eq!(consume_sorted(&cli, &["orders", "--group", "billing", "--count", "100"]), expected[..100]);

    // Node 1 is the first bootstrap address and leads a partition.
    nodes.node_mut(1).kill();
    send(100..200);
    drop(input);
    assert!(wait_for_exit(&mut producer).success() && wait_for_exit(&mut consumer).success());
    consumed.extend(output);
    consumed.sort();
    assert_eq!(consumed, expected);
    assert_eq!(consume_sorted(&cli, &["orders", "--group", "billing", "--count", "100"]), expected[100..]);
    run_noisy(&cli, &["group", "describe", "billing"]);
    assert_eq!(rows(&cli.run_ok(&["group", "list"]))[0][0], "billing");
    assert!(rows(&cli.run_ok(&["topic", "describe", "orders"])).iter().all(|row| row[2] != "1"));
    let status = await_status(&cli, |status| column(status, "state") == json!(["fenced", "up", "up"]));
    assert_eq!(status["underReplicated"].as_array().unwrap().len(), status["partitions"]);
    assert_eq!((&status["offline"], &column(&status, "leaders")[0]), (&json!([]), &json!(0)));
    cli.assert_fails(&["cluster", "balance"], 1, "node 1 is fenced");

    nodes.add(4);
    await_status(&cli, |status| column(status, "state")[3] == "up");
    run_noisy(&cli, &["cluster", "drain", "1", "--execute"]);
    await_status(&cli, |status| column(status, "replicas")[0] == 0);
    cli.run_ok(&["cluster", "remove", "1"]);
    await_status(&cli, |status| status["voters"] == json!([2, 3, 4]) && status["underReplicated"] == json!([]));
    assert_eq!(consume_sorted(&cli, &["orders", "--exit"]), expected);
}

#[test]
#[ignore = "full tier"]
fn bench_runs_across_brokers_and_through_a_kill() {
    let (nodes, cli) = start_nodes(3);
    let bench = |arguments: &str, more: &[&str]| {
        let common = "bench --json".split(' ').chain(arguments.split(' '));
        let common = common.chain("--partitions 3 --replication-factor 3 --warm-up 0".split(' '));
        serde_json::from_str::<Value>(&run_noisy(&cli, &[&common.collect::<Vec<_>>(), more].concat()).out).unwrap()
    };
    let verified = bench("end-to-end --verify --idempotent --rate 500 --duration 1 --topic verified", &[]);
    assert_eq!(verified["interrupted"], Value::Null);
    let fault = format!("kill -9 {}", nodes.node(2).process_id());
    let failover = bench("failover --fault-at 1 --duration 120 --until-recovered --keep", &["--fault", &fault]);
    assert!(failover["metrics"]["longest gap between acks, ms"].as_f64().unwrap() > 0.0, "{failover}");
    let leaders = column(&await_status(&cli, |status| column(status, "state")[1] == "fenced"), "leaders");
    assert_eq!(leaders[1], 0);
    let written = consume_sorted(&cli, &["corelog-bench", "--exit", "--format", "%o\\n"]).len();
    assert_eq!(failover["metrics"]["records verified"], written as f64, "every record is written once");
}
