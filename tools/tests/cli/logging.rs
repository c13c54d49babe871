//! The broker's default log, and `--log-format json`.

use corelog_harness::broker::{ANY_PORT, Options, http_get, new_work_dir};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{by_tier, wait_until};
use serde_json::Value;

use crate::broker::{DEVELOPMENT_BUILD, corelog, is_routine, text};
use crate::cluster::Cluster;
use crate::multi_node::{await_status, create_topic, start_nodes_with};

fn small() -> Options {
    Nodes::small().without_environment("RUST_LOG")
}

/// Parses a log, each line of which must be a JSON object with the common fields.
fn parse(log: &str) -> Vec<Value> {
    let parse_line = |line| {
        let object: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(["level", "target", "message"].iter().all(|key| object[key].is_string()), "{line}");
        assert!(humantime::parse_rfc3339(object["timestamp"].as_str().unwrap()).is_ok(), "{line}");
        object
    };
    log.lines().map(parse_line).collect()
}

#[test]
fn json_log_records_start_recovery_audit_and_shutdown() {
    let options = small().set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut broker = options.set("super.users", "User:ANONYMOUS").argument("--log-format=json").start();
    let cli = Cluster::external(broker.bootstrap());
    cli.run_ok(&["topic", "create", "orders"]);
    cli.run_ok_with(&["produce", "orders"], b"first\n");
    cli.run_ok(&["acl", "add", "--principal", "a\"b\nc", "--consumer", "--topic", "orders", "--group", "g"]);
    broker.stderr_when(|log| log.contains("create_acl"));
    broker.kill();
    broker.restart();
    assert!(broker.stop().success());

    let log = parse(&broker.stderr());
    let last = |message: &str| log.iter().rfind(|line| line["message"] == message).expect(message);
    let start = last("starting Corelog");
    let recovery = last("recovered after an unclean shutdown");
    let ready = last("ready");
    assert_eq!((&start["version"], &start["node_id"]), (&env!("CARGO_PKG_VERSION").into(), &1.into()));
    assert_eq!(start["log_dirs"], broker.data_dir().to_str().unwrap());
    assert!(recovery["replayed_bytes"].as_u64() > Some(0) && recovery["duration_ms"].is_u64(), "{recovery}");
    assert!(recovery["found"].as_str().unwrap().contains("records to replay"), "{recovery}");
    assert_eq!(ready["listeners"], format!("PLAINTEXT://{}", broker.address()));
    assert_eq!(ready["cluster_id"], last("created the data directory")["cluster_id"]);
    for key in ["cluster_id", "io_backend"] {
        assert!(broker.stdout().contains(ready[key].as_str().unwrap()), "{ready}");
    }
    assert!(log.iter().any(|line| line["target"] == "audit" && line.to_string().contains("create_acl")));
    assert_eq!(log[log.len() - 2..], [last("stopping: SIGTERM").clone(), last("stopped").clone()]);
}

#[test]
fn client_text_cannot_start_a_line() {
    let broker = small().set("group.initial.rebalance.delay.ms", "0").start();
    let cli = Cluster::external(broker.bootstrap());
    cli.run_ok(&["topic", "create", "orders"]);
    cli.run_ok_with(&["produce", "orders"], b"first\n");
    let group = "g\u{2028}\r\nforged";
    corelog(&["consume", "orders", "--group", group, "--exit", "--bootstrap", &broker.bootstrap()]);

    let log = broker.stderr_when(|log| log.contains("forged"));
    assert_eq!(log.matches("forged").count(), log.matches(r"g\u{2028}\r\nforged").count(), "{log}");
}

#[test]
fn normal_stops_and_starts_log_nothing_alarming() {
    let (mut nodes, cli) = start_nodes_with(1, small());
    create_topic(&cli, "orders", 2, 1);
    for _ in 0..2 {
        cli.run_ok_with(&["produce", "orders"], b"first\n");
        assert!(nodes.node_mut(1).stop().success());
        nodes.restart(1);
    }

    let log = nodes.node(1).stderr_when(|log| log.matches("after a clean shutdown").count() == 2);
    let is_alarming = |line: &&str| !is_routine(line) || line.contains("found=") || line.contains("-> none");
    assert_eq!(log.lines().find(is_alarming), None);
    assert!(log.contains("after a clean shutdown"), "{log}");
}

#[test]
fn only_a_development_build_warns_about_itself() {
    // Unlike CORELOG_BIN, this binary has the profile of the test.
    let mut broker = small().binary(env!("CARGO_BIN_EXE_corelog").as_ref()).start();
    assert!(broker.stop().success());

    let log = broker.stderr();
    assert_eq!(log.matches(DEVELOPMENT_BUILD).count(), usize::from(cfg!(debug_assertions)), "{log}");
}

#[test]
fn fatal_errors_are_json_however_the_format_is_selected() {
    let dir = new_work_dir();
    let file = dir.path().join("server.properties");
    std::fs::write(&file, "corelog.log.format=json\n").unwrap();
    for options in [
        small().argument("--log-format=json").argument("--log=off"),
        small().environment("CORELOG_LOG_FORMAT", "json"),
        small().environment("KAFKA_CORELOG_LOG_FORMAT", "json"),
        small().set("corelog.log.format", "json"),
        small().argument("--config").argument(file.to_str().unwrap()),
    ] {
        let late = options.clone().set("num.io.threads", "3").data_dir(&file);
        for (options, expected) in [(options.set("num.partitions", "x"), "num.partitions"), (late, "server.properties")]
        {
            let failure = options.try_start(new_work_dir(), ANY_PORT).err().unwrap();
            let last = parse(&failure.stderr).pop().unwrap();
            assert!(last["level"] == "ERROR" && last["message"].as_str().unwrap().contains(expected), "{last}");
        }
    }
    for (argument, status, expected) in [("--cores=0", 2, "at least 1 core"), ("--log=a=b=c", 1, "invalid --log")] {
        let output = corelog(&["start", "--log-format", "json", argument]);
        assert_eq!(output.status.code(), Some(status));
        assert!(
            matches!(&parse(&text(&output.stderr))[..], [line] if line.to_string().contains(expected)),
            "{output:?}"
        );
    }
    let output = corelog(&["start", "--log-format=text", "--set=corelog.log.format=json", "--set=num.partitions=x"]);
    assert!(text(&output.stderr).starts_with("corelog: "), "the option takes precedence: {output:?}");
}

/// Returns the number of partition changes with a new leader, whether they have their own line or are in a summary.
fn count_new_leaders(log: &str) -> usize {
    let count = |line: &str| match line.split_once(" more partition changes: ") {
        Some((_, counts)) => counts.split(' ').next().unwrap().parse().unwrap(),
        None => usize::from(line.contains(": partition wide-") && line.contains(": leader 1 -> ")),
    };
    log.lines().map(count).sum()
}

#[test]
fn failover_of_many_partitions_is_summarized() {
    let partitions: usize = by_tier(600, 10_000, 10_000);
    // On a busy machine, a demotion would move more leaders than the fail-over does.
    let (mut nodes, cli) = start_nodes_with(3, small().metrics().set("corelog.demotion.enable", "false"));
    create_topic(&cli, "wide", partitions as i32, 3);
    let status = await_status(&cli, |status| status["underReplicated"] == serde_json::json!([]));
    let led = status["nodes"][0]["leaders"].as_u64().unwrap() as usize;
    let started = std::time::Instant::now();
    nodes.node_mut(1).kill();
    for id in [2, 3] {
        let log = nodes.node(id).stderr_when(|log| count_new_leaders(log) >= led);
        assert_eq!(count_new_leaders(&log), led, "{log}");
        for expected in ["is the active controller", "broker 1 is fenced", "partition wide-0: leader ", "] -> ["] {
            assert!(log.contains(expected), "{expected}: {log}");
        }
    }
    assert!([2, 3].iter().any(|id| nodes.node(*id).stderr().contains("fencing broker 1: its process is gone")));
    wait_until("the two nodes report every partition once", || {
        let pages = [2, 3].map(|id| http_get(nodes.node(id).metrics(), "/metrics").unwrap());
        assert!(pages.iter().all(|page| page.len() < (256 << 10) + partitions * 1_000));
        pages.concat().matches("\nkafka_topic_partition_in_sync_replica{topic=\"wide\"").count() == partitions
    });

    nodes.restart(1);
    await_status(&cli, |status| status["underReplicated"] == serde_json::json!([]));
    assert!(nodes.node_mut(2).stop().success());
    let log = nodes.node(2).stderr();
    assert!(log.contains("broker 1 is active") && log.trim_end().ends_with("stopped"), "{log}");
    // The limits are per time: a summary each second, and 20 detailed lines in 10 s.
    assert!(log.lines().count() < 100 + 3 * started.elapsed().as_secs() as usize, "{log}");
}
