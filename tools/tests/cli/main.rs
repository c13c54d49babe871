//! Integration tests of the `corelog` binary.
//!
//! Set `CORELOG_TEST_BOOTSTRAP=HOST:PORT` to run the client commands against an external broker, such as Apache Kafka.
//! Tests that control the broker process always start their own. An exported `CORELOG_BOOTSTRAP` is ignored.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod acls;
mod administration;
mod bench;
mod bench_run;
mod broker;
mod clients;
mod cluster;
mod command_line;
mod compare;
mod console;
mod containers;
mod denials;
mod dump;
mod formats;
mod gateway;
mod groups;
mod health;
mod listeners;
mod logging;
mod migrate;
mod mirror;
mod monitoring;
mod multi_node;
mod outages;
mod proxy;
mod registry;
mod report;
mod schedules;
mod schemas;
mod startup;
mod tls;
mod transactions;

use broker::{corelog, text};
use cluster::*;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

#[test]
fn topic_lifecycle() {
    let cluster = Cluster::start();
    let topic = unique_name("life");
    let topic = topic.as_str();
    let out = cluster.run_ok(&["topic", "create", topic, "--partitions", "3", "--config", "retention.ms=86400000"]);
    let cells: Vec<_> = out.trim_end().split('\t').collect();
    assert_eq!(cells[..3], [topic, "3", "1"]);
    assert_eq!(cells[3].len(), 22, "the topic's id");
    let listed = cluster.run_ok(&["topic", "list"]);
    assert!(listed.lines().any(|line| line == format!("{topic}\t3\t1")), "{listed}");

    cluster.run_ok_with(&["produce", topic, "--partition", "1"], b"one\ntwo\n");
    let out = cluster.run_ok(&["topic", "describe", topic]);
    let lines: Vec<Vec<&str>> = out.lines().map(|line| line.split('\t').collect()).collect();
    let offsets: Vec<_> = lines.iter().map(|cells| (cells[1], cells[6], cells[7])).collect();
    assert_eq!(offsets, [("0", "0", "0"), ("1", "0", "2"), ("2", "0", "0")]);
    assert!(lines.iter().all(|cells| cells[2] == "1" && cells[4] == "1" && cells[5] == "1"), "{out}");

    assert_eq!(
        cluster.run_ok(&[
            "topic",
            "alter",
            topic,
            "--partitions",
            "5",
            "--config",
            "segment.ms=7200000",
            "--unset",
            "retention.ms"
        ]),
        ""
    );
    let described = &cluster.json(&["topic", "describe", topic])[0];
    assert_eq!(described["topic"], topic);
    assert_eq!(described["id"], cells[3]);
    assert_eq!(described["configs"]["segment.ms"], "7200000");
    assert_eq!(described["configs"]["retention.ms"], Value::Null);
    assert_eq!(described["partitions"].as_array().unwrap().len(), 5);
    assert_eq!(described["partitions"][1]["nextOffset"], 2);

    assert_eq!(cluster.run_ok(&["topic", "delete", topic]), format!("{topic}\n"));
    let listed = cluster.run_ok(&["topic", "list"]);
    assert!(!listed.contains(topic), "{listed}");
}

#[test]
fn produce_at_an_expected_offset() {
    let cluster = Cluster::spawn(&[]);
    cluster.run_ok(&["topic", "create", "t", "--config", "corelog.conditional.produce=true"]);
    cluster.run_ok_with(&["produce", "t", "--expected-offset", "0"], b"a\nb\n");

    // The second line would get the offset that it expects.
    let refused = cluster.run_with(&["produce", "t", "--expected-offset", "1"], b"c\nd\n");
    assert!(refused.status == 1 && refused.err.contains("the log end offset is 2"), "{}", refused.err);
    assert_eq!(cluster.run_ok(&["consume", "t", "--exit"]), "a\nb\n");

    cluster.run_ok(&["topic", "create", "plain", "--partitions", "2"]);
    cluster.assert_fails(&["produce", "plain", "--expected-offset", "0"], 1, "needs --partition");
    cluster.assert_fails(&["produce", "plain", "-p", "0", "--expected-offset", "0"], 1, "corelog.conditional.produce");
}

#[test]
fn topic_if_exists_and_if_not_exists() {
    let cluster = Cluster::start();
    let topic = unique_name("there");
    let created = cluster.json(&["topic", "create", &topic]);
    assert_eq!((&created["created"], &created["partitions"]), (&Value::Bool(true), &1.into()));
    cluster.assert_fails(&["topic", "create", &topic], 1, &format!("topic {topic} already exists"));
    assert_eq!(cluster.run_ok(&["topic", "create", &topic, "--if-not-exists"]), "");
    assert_eq!(cluster.json(&["topic", "create", &topic, "--if-not-exists"])["created"], false);
    let missing = unique_name("missing");
    let result = cluster.run(&["topic", "delete", &missing, &topic]);
    assert_eq!((result.status, result.out), (1, format!("{topic}\n")), "the other is deleted");
    assert!(result.err.contains(&format!("topic {missing} does not exist")), "{}", result.err);
    assert_eq!(cluster.run_ok(&["topic", "delete", &missing, "--if-exists"]), "");
    assert_eq!(cluster.json(&["topic", "create", &missing, "--validate-only"])["created"], false);
    cluster.assert_fails(&["topic", "describe", &missing], 1, &format!("topic {missing} does not exist"));
}

#[test]
fn topic_errors() {
    let cluster = Cluster::start();
    let topic = unique_name("refused");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    let missing = unique_name("missing");
    for (arguments, expected_text) in [
        (&["topic", "create", "a b"][..], "topic a b was not created: "),
        (&["topic", "create", &missing, "--config", "retention.mss=1"], "retention.mss"),
        (&["topic", "create", &missing, "--config", "retention.ms=soon"], "INVALID_CONFIG"),
        (&["topic", "create", &missing, "--replication-factor", "3"], "INVALID_REPLICATION_FACTOR"),
        (&["topic", "alter", &topic, "--partitions", "1"], "INVALID_PARTITIONS"),
        (&["topic", "alter", &topic, "--config", "cleanup.policy=burn"], "INVALID_CONFIG"),
        (&["topic", "alter", &missing, "--partitions", "3"], "`corelog topic create "),
        (&["topic", "alter", &missing, "--config", "retention.ms=1"], " does not exist"),
        (&["topic", "describe", &missing], "see `corelog topic list`"),
    ] {
        cluster.assert_fails(arguments, 1, expected_text);
    }
    let listed = cluster.run_ok(&["topic", "list"]);
    assert!(!listed.contains(&missing), "{listed}");
}

#[test]
fn config_get_and_set() {
    let cluster = Cluster::start();
    let one = unique_name("config");
    let two = unique_name("config");
    cluster.run_ok(&["topic", "create", &one]);
    cluster.run_ok(&["topic", "create", &two]);
    let target = format!("topic:{one}");
    let other = format!("topic:{two}");
    assert_eq!(cluster.run_ok(&["config", "get", &target]), "");
    assert_eq!(cluster.run_ok(&["config", "set", &target, &other, "retention.ms=60000", "segment.ms=7200000"]), "");
    assert_eq!(
        cluster.run_ok(&["config", "get", &target, &other, "retention.ms"]),
        format!("{target}\tretention.ms\t60000\ttopic\n{other}\tretention.ms\t60000\ttopic\n")
    );
    assert_eq!(cluster.json(&["config", "set", &target, "--unset", "retention.ms"])["changed"][0], target);
    assert_eq!(cluster.run_ok(&["config", "get", &target]), format!("{target}\tsegment.ms\t7200000\ttopic\n"));
    let out = cluster.run_ok(&["config", "get", &target, "retention.ms"]);
    assert_eq!(out, format!("{target}\tretention.ms\t604800000\tdefault\n"));
    cluster.run_ok(&["config", "set", &target, "cleanup.policy+=compact"]);
    assert_eq!(
        cluster.run_ok(&["config", "get", &target, "cleanup.policy"]),
        format!("{target}\tcleanup.policy\tdelete,compact\ttopic\n")
    );
    cluster.run_ok(&["config", "set", &target, "cleanup.policy-=delete"]);
    let found = cluster.json(&["config", "get", &target, "cleanup.policy"]);
    let setting = &found[0]["settings"][0];
    assert_eq!(
        (&setting["value"], &setting["type"], &setting["readOnly"], &setting["source"]),
        (&"compact".into(), &"list".into(), &false.into(), &"topic".into())
    );
    assert!(setting["documentation"].as_str().unwrap().len() > 20);
    let all = cluster.run_ok(&["config", "get", &target, "--all", "--docs"]);
    assert!(all.lines().count() > 20 && all.lines().all(|line| line.split('\t').count() == 6), "{all}");

    assert_eq!(cluster.run_ok(&["config", "set", &other, "segment.ms=1", "--validate-only"]), "");
    assert!(cluster.run_ok(&["config", "get", &other, "segment.ms"]).contains("7200000"));
    let out = cluster.run_ok(&["config", "get", "broker:1", "message.max.bytes"]);
    assert!(out.starts_with("broker:1\tmessage.max.bytes\t"), "{out}");
}

#[test]
fn config_errors() {
    let cluster = Cluster::start();
    let topic = unique_name("config");
    cluster.run_ok(&["topic", "create", &topic]);
    let target = format!("topic:{topic}");
    for (arguments, expected_text) in [
        (&["config", "get", &target, "retention.mss"][..], "did you mean retention.ms?"),
        (&["config", "get", "broker:77"], "broker 77 does not exist; broker ids: 1"),
        (&["config", "get", "topic:missing"], "topic missing does not exist"),
        (&["config", "set", &target, "retention.ms=soon"], "INVALID_CONFIG"),
        (&["config", "set", "broker:77", "a=b"], "broker 77 does not exist"),
    ] {
        cluster.assert_fails(arguments, 1, expected_text);
    }
}

#[test]
fn cluster_info() {
    let cluster = Cluster::start();
    let topic = unique_name("info");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "3"]);
    let out = cluster.run_ok(&["cluster", "info"]);
    let cells: Vec<_> = out.trim_end().split('\t').collect();
    assert_eq!((cells[0], cells[1], cells[3]), ("1", cluster.bootstrap.as_str(), "yes"), "{out}");
    assert!(cells[4].parse::<u32>().unwrap() >= 3, "{out}");
    let info = cluster.json(&["cluster", "info"]);
    assert_eq!(info["controller"], 1);
    assert_eq!(info["cluster"].as_str().unwrap().len(), 22);
    assert_eq!(info["brokers"][0]["id"], 1);
    let status = cluster.run_ok(&["cluster", "status"]);
    assert_eq!(rows(&status)[0][..5], ["1", cluster.bootstrap.as_str(), "-", "up", "leader"]);
    assert_eq!(cluster.json(&["cluster", "balance"])["moves"], serde_json::json!([]));
    cluster.assert_fails(&["cluster", "drain", "1"], 1, "too few brokers");
}

#[test]
fn produce_consume_round_trip() {
    let cluster = Cluster::start();
    let lines: String = (0..3000).map(|number| format!("key-{}:value {number}\n", number % 50)).collect();
    for (codec, acks) in [("none", "all"), ("gzip", "1"), ("snappy", "all"), ("lz4", "0"), ("zstd", "all")] {
        let topic = unique_name(codec);
        cluster.run_ok(&["topic", "create", &topic, "--partitions", "1"]);
        let arguments = ["produce", &topic, "--key-separator", ":", "--compression", codec, "--acks", acks];
        let began = Instant::now();
        assert_eq!(cluster.run_ok_with(&arguments, lines.as_bytes()), "");
        assert!(began.elapsed() < WAIT_MAX / 2, "acks {acks}: produce took too long");
        // With acks=0 the records may not be appended yet, so wait for them with --count.
        let read = cluster.run_ok(&["consume", &topic, "--count", "3000", "--format", "%k:%s\\n"]);
        assert_eq!(read, lines, "{codec}");
        if acks != "0" {
            assert_eq!(cluster.run_ok(&["consume", &topic, "--exit", "--format", "%k:%s\\n"]), lines, "{codec}");
        }
    }
}

#[test]
fn produce_partitioning() {
    let cluster = Cluster::start();
    let topic = unique_name("places");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "6"]);
    let lines: String = (0..300).map(|number| format!("{}\t{number}\n", number % 20)).collect();
    cluster.run_ok_with(&["produce", &topic, "--key-separator", "\\t"], lines.as_bytes());
    let read = cluster.run_ok(&["consume", &topic, "--exit", "--format", "%k %p\\n"]);
    let key_partitions: std::collections::BTreeSet<&str> = read.lines().collect();
    assert_eq!((read.lines().count(), key_partitions.len()), (300, 20), "a key has one partition");
    let read = cluster.run_ok(&["produce", &topic, "--partition", "4", "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&read).unwrap()["records"], 0, "the input was empty");
    let before = read_count(&cluster, &topic, "4");
    cluster.run_ok_with(&["produce", &topic, "--partition", "4", "--key-separator", "="], b"a=1\nb=2\nc=3");
    assert_eq!(read_count(&cluster, &topic, "4"), before + 3, "the final newline is optional");
}

fn read_count(cluster: &Cluster, topic: &str, partition: &str) -> usize {
    cluster.run_ok(&["consume", topic, "--exit", "--partition", partition]).lines().count()
}

#[test]
fn headers_nulls_and_binary_round_trip() {
    let cluster = Cluster::start();
    let topic = unique_name("bytes");
    cluster.run_ok(&["topic", "create", &topic]);
    let headers = ["--header", "source=shop", "--header", "empty=", "--header", "source=again"];
    let produce = [&["produce", topic.as_str(), "--key-separator", "::", "--tombstones"], &headers[..]].concat();
    let written = cluster.run_ok_with(&[&produce[..], &["--json"]].concat(), b"k::v::w\n::\n\xff\xfe::\x00\x01\n");
    let written: Value = serde_json::from_str(&written).unwrap();
    assert_eq!((&written["records"], &written["partitions"][0]["lastOffset"]), (&3.into(), &2.into()));
    let read = cluster.run_ok(&["consume", &topic, "--exit", "--format", "%o %K %S %h\\n"]);
    let expected: String =
        ["0 1 4", "1 0 -1", "2 2 2"].map(|line| format!("{line} source=shop,empty=,source=again\n")).concat();
    assert_eq!(read, expected);
    let out = cluster.run_ok(&["consume", &topic, "--exit", "--json"]);
    let records: Vec<Value> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&records[0]["key"], &records[0]["value"]), (&"k".into(), &"v::w".into()));
    assert_eq!((&records[1]["key"], &records[1]["value"]), (&"".into(), &Value::Null));
    assert_eq!((&records[2]["keyBase64"], &records[2]["value"]), (&"//4=".into(), &"\0\u{1}".into()));
    assert_eq!(records[0]["headers"][1]["key"], "empty");
    assert!(records[0]["timestamp"].as_i64().unwrap() > 1_700_000_000_000);
}

#[test]
fn consume_from_position() {
    let cluster = Cluster::start();
    let topic = unique_name("from");
    cluster.run_ok(&["topic", "create", &topic]);
    let lines: String = (0..100).map(|number| format!("{number}\n")).collect();
    cluster.run_ok_with(&["produce", &topic], lines.as_bytes());
    let from = |position: &str| {
        let out = cluster.run_ok(&["consume", &topic, "--exit", "--from", position]);
        out.lines().map(|line| line.parse().unwrap()).collect::<Vec<u32>>()
    };
    assert_eq!(from("beginning").len(), 100);
    assert!(from("end").is_empty());
    assert_eq!(from("97"), [97, 98, 99]);
    assert!(from("100").is_empty());
    assert_eq!(from("-2"), [98, 99]);
    assert_eq!(from("-1000").len(), 100);
    assert_eq!(from("@0").len(), 100);
    assert_eq!(from("@1h").len(), 100);
    assert!(from("@32503680000000").is_empty());
    assert!(from("@2100-01-01").is_empty());
    let some = cluster.run_ok(&["consume", &topic, "--from", "41", "--count", "3"]);
    assert_eq!(some, "41\n42\n43\n");
    assert_eq!(cluster.run_ok(&["consume", &topic, "--count", "0"]), "");
    cluster.assert_fails(&["consume", &topic, "--from", "101"], 1, "offset 101 is out of range (0 to 99)");
    cluster.assert_fails(&["consume", &topic, "--partition", "1"], 1, "has no partition 1 (partition count: 1)");
    let missing = unique_name("missing");
    cluster.assert_fails(
        &["consume", &missing],
        1,
        &format!("topic {missing} does not exist; see `corelog topic list`"),
    );
    assert!(!cluster.run_ok(&["topic", "list"]).contains(&missing), "consume must not create the topic");
}

#[test]
fn consume_exits_on_empty_topic() {
    let cluster = Cluster::start();
    let topic = unique_name("empty");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "4"]);
    assert_eq!(cluster.run_ok(&["consume", &topic, "--exit"]), "");
    cluster.assert_fails(&["consume", &topic, "--from", "7"], 1, "is empty and its next offset is 0");
}

#[test]
fn produce_errors_include_line_number() {
    let cluster = Cluster::start();
    let topic = unique_name("lines");
    cluster.run_ok(&["topic", "create", &topic]);
    let result = cluster.run_with(&["produce", &topic, "--key-separator", ":"], b"a:1\nb:2\nc\nd:4\n");
    assert_eq!(result.status, 1);
    let expected_text = "corelog: line 3 does not contain the key separator \":\"; 2 records were written before it\n";
    assert_eq!(result.err, expected_text);
    assert_eq!(cluster.run_ok(&["consume", &topic, "--exit", "--format", "%k%s\\n"]), "a1\nb2\n");

    let long = [b"short\n".to_vec(), vec![b'x'; 3_000_000], b"\n".to_vec()].concat();
    let result = cluster.run_with(&["produce", &topic], &long);
    assert_eq!(result.status, 1, "{}", result.err);
    assert!(result.err.starts_with("corelog: line 2 could not be written to "), "{}", result.err);
    assert!(
        result.err.contains("MESSAGE_TOO_LARGE") && result.err.ends_with("1 record was written before it\n"),
        "{}",
        result.err
    );

    cluster.assert_fails(
        &["produce", &topic, "--file", "/no/such/file"],
        1,
        "/no/such/file cannot be read: No such file",
    );
    cluster.assert_fails(&["produce", &topic, "--file", "/"], 1, "/ cannot be read: Is a directory");
    cluster.assert_fails(&["produce", &topic, "--partition", "1"], 1, "has no partition 1 (partition count: 1)");
    cluster.assert_fails(&["produce", "a b"], 1, "invalid topic name \"a b\"");
}

#[test]
fn produce_file_auto_creates_topic() {
    let cluster = Cluster::start();
    let topic = unique_name("file");
    let mut file = tempfile::NamedTempFile::new().unwrap();
    for number in 0..20_000 {
        writeln!(file, "line {number}").unwrap();
    }
    let path = file.path().to_str().unwrap();
    assert_eq!(cluster.run_ok(&["produce", &topic, "--file", path]), "");
    let read = cluster.run_ok(&["consume", &topic, "--exit"]);
    assert_eq!(read, std::fs::read_to_string(path).unwrap());
}

#[test]
fn produce_fails_without_auto_creation() {
    let cluster = Cluster::start_with(&["--set", "auto.create.topics.enable=false"]);
    if cluster.is_managed() {
        cluster.assert_fails(&["produce", "nowhere"], 1, "topic nowhere does not exist; see `corelog topic list`");
        assert_eq!(cluster.run_ok(&["topic", "list"]), "");
    }
}

#[test]
fn consume_follows_until_interrupted() {
    let cluster = Cluster::start();
    let topic = unique_name("follow");
    cluster.run_ok(&["topic", "create", &topic]);
    let mut child = cluster
        .command(&["consume", &topic, "--from", "beginning"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    for line in ["first\n", "second\n"] {
        cluster.run_ok_with(&["produce", &topic], line.as_bytes());
        let mut read = String::new();
        out.read_line(&mut read).unwrap();
        assert_eq!(read, line);
    }
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    wait_for_exit(&mut child);
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    assert_eq!(err, "");
}

#[test]
fn consume_exits_on_closed_pipe() {
    let cluster = Cluster::start();
    let topic = unique_name("pipe");
    cluster.run_ok(&["topic", "create", &topic]);
    let lines: String = (0..200_000).map(|number| format!("line {number}\n")).collect();
    cluster.run_ok_with(&["produce", &topic], lines.as_bytes());
    let mut child =
        cluster.command(&["consume", &topic]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert_eq!(first, "line 0\n");
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    assert_eq!(err, "");
}

#[test]
fn produce_flushes_on_interrupt() {
    let cluster = Cluster::start();
    let topic = unique_name("typed");
    cluster.run_ok(&["topic", "create", &topic]);
    let mut child = cluster
        .command(&["produce", &topic, "--json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\ntwo\nhalf a li").unwrap();
    // Complete lines are sent without waiting for more input.
    assert_eq!(cluster.run_ok(&["consume", &topic, "--count", "2"]), "one\ntwo\n");
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
    drop(stdin);
    let mut out = String::new();
    child.stdout.take().unwrap().read_to_string(&mut out).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["records"], 2);
    assert_eq!(cluster.run_ok(&["consume", &topic, "--exit"]), "one\ntwo\n");
}

#[test]
fn cluster_log_dirs() {
    let cluster = Cluster::start();
    let topic = unique_name("logs");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 1, 100);
    let out = cluster.run_ok(&["cluster", "log-dirs", "--topic", &topic]);
    let cells = rows(&out);
    assert_eq!(cells.len(), 2, "{out}");
    assert!(cells.iter().all(|row| row[0] == "1" && row[1].starts_with('/') && row[2] == topic), "{out}");
    assert_eq!((cells[0][3], cells[1][3], cells[1][4]), ("0", "1", "0"), "{out}");
    assert!(cells[0][4].parse::<u64>().unwrap() > 500, "{out}");
    let json = cluster.json(&["cluster", "log-dirs"]);
    let replicas = json[0]["replicas"].as_array().unwrap();
    let sum: u64 = replicas.iter().map(|replica| replica["bytes"].as_u64().unwrap()).sum();
    assert_eq!(json[0]["bytes"], sum);
    assert!(json[0]["volumeFreeBytes"].as_u64().unwrap() > 0);
    let missing = unique_name("missing");
    cluster.assert_fails(&["cluster", "log-dirs", "--topic", &missing], 1, &format!("topic {missing} does not exist"));
}

#[test]
fn unreachable_broker_error() {
    let closed = corelog_harness::port::ReservedPort::any();
    let address = closed.address().to_string();
    let cluster = Cluster::external(address.clone());
    let expected_text = format!(
        "no broker at {address}: connection refused; start one with `corelog start`, or use --bootstrap \
         HOST:PORT\n"
    );
    for arguments in [
        &["topic", "list"][..],
        &["topic", "create", "a"],
        &["config", "get", "broker"],
        &["cluster", "info"],
        &["cluster", "log-dirs"],
        &["cluster", "status"],
        &["group", "list"],
        &["group", "delete", "a"],
        &["produce", "a"],
        &["consume", "a"],
    ] {
        let began = Instant::now();
        let result = cluster.run(arguments);
        assert_eq!((result.status, result.out), (1, String::new()), "{arguments:?}");
        assert_eq!(result.err, format!("corelog: {expected_text}"), "{arguments:?}");
        assert!(began.elapsed() < Duration::from_secs(20), "a refused connection should fail fast");
    }
    cluster.assert_fails(&["topic", "list", "--bootstrap", "no.such.host.invalid:1"], 1, "cannot resolve host");
}

#[test]
fn one_reachable_bootstrap_address_suffices() {
    let cluster = Cluster::start();
    let topic = unique_name("second");
    cluster.run_ok(&["topic", "create", &topic]);
    let closed = corelog_harness::port::ReservedPort::any();
    let dead = closed.address();
    // Accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for other in [dead, silent.local_addr().unwrap()] {
        let bootstrap = format!("{other},{}", cluster.bootstrap);
        let began = Instant::now();
        let out = cluster.run_ok(&["topic", "describe", &topic, "--bootstrap", &bootstrap]);
        assert!(out.starts_with(&topic), "{out}");
        assert!(began.elapsed() < Duration::from_secs(20), "should not wait for the request timeout");
    }
    let both = format!("{dead},127.0.0.1:1");
    cluster.assert_fails(&["topic", "list", "--bootstrap", &both], 1, "no broker at any of ");
}

#[test]
fn non_kafka_listener_error() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = Cluster::external(listener.local_addr().unwrap().to_string());
    let serving = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 64];
        let _ = stream.read(&mut request).unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").unwrap();
    });
    cluster.assert_fails(&["topic", "list"], 1, "not a Kafka broker");
    serving.join().unwrap();
    // Accepts connections but never responds.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = Cluster::external(listener.local_addr().unwrap().to_string());
    cluster.assert_fails(&["topic", "list", "--timeout", "0.3"], 1, "no broker");
}

#[test]
fn produce_fails_when_broker_dies() {
    let mut cluster = Cluster::spawn(&[]);
    cluster.run_ok(&["topic", "create", "gone"]);
    let mut child = cluster
        .command(&["produce", "gone", "--timeout", "10"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\n").unwrap();
    assert_eq!(cluster.run_ok(&["consume", "gone", "--count", "1", "--timeout", "30"]).as_str(), "one\n");
    // Seeing line 2 implies that line 1 was acknowledged. Line 2's acknowledgement races with the kill.
    stdin.write_all(b"two\n").unwrap();
    assert_eq!(cluster.run_ok(&["consume", "gone", "--count", "2", "--timeout", "30"]).as_str(), "one\ntwo\n");
    cluster.broker = None;
    stdin.write_all(b"three\nfour\n").unwrap();
    drop(stdin);
    assert_eq!(wait_for_exit(&mut child).code(), Some(1));
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    let err = corelog_harness::take_stall_notices(&err);
    let reports_line = |line: u32| {
        ["could not be", "may or may not have been"]
            .iter()
            .any(|verb| err.starts_with(&format!("corelog: line {line} {verb} written to gone, partition 0: ")))
    };
    assert!(reports_line(2) || reports_line(3), "{err}");
    // The sockets outlive the process until its pending disk writes complete, and are then reset.
    assert!(["connection refused", "closed the connection", "reset"].iter().any(|it| err.contains(it)), "{err}");
    assert!(err.contains("1 record was written") || err.contains("2 records were written"), "{err}");
}

#[test]
fn manual_pages() {
    let dir = tempfile::tempdir().unwrap();
    assert!(corelog(&["man", dir.path().join("new").to_str().unwrap()]).status.success());
    let page = |name| std::fs::read_to_string(dir.path().join("new").join(name)).unwrap();
    assert!(page("corelog.1").contains("corelog\\-start(1)"));
    assert!(page("corelog-topic-create.1").contains("\\-\\-partitions"));
    assert!(
        text(&corelog(&["man", "/dev/null/pages"]).stderr).contains("cannot write manual pages to /dev/null/pages")
    );
}

#[test]
fn shell_completions() {
    for (shell, expected_text) in
        [("bash", "complete -F _corelog"), ("zsh", "#compdef corelog"), ("fish", "complete -c corelog")]
    {
        let output = corelog(&["completions", shell]);
        let script = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0));
        assert!(script.contains(expected_text) && script.contains("key-separator"), "{shell}");
    }
    let output = corelog(&["completions", "bash"]);
    let mut bash = Command::new("bash").arg("-n").stdin(Stdio::piped()).spawn().unwrap();
    bash.stdin.take().unwrap().write_all(&output.stdout).unwrap();
    assert!(bash.wait().unwrap().success(), "the bash script has a syntax error");
}

#[test]
fn terminal_output() {
    let cluster = Cluster::start();
    let topic = unique_name("table");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    for (arguments, expected_text) in [
        (&["topic", "list"][..], "\x1b[1mTOPIC"),
        (&["topic", "describe", &topic], "2 partitions, id "),
        (&["cluster", "info"], "1 broker, "),
        (&["cluster", "log-dirs", "--topic", &topic], "2 replicas, 0 B, "),
        (&["group", "list", "--state", "dead"], "no groups found"),
        (&["group", "reset-offsets", &topic, "--topic", &topic, "--to", "latest", "--execute"], "DIFFERENCE"),
        (&["group", "describe", &topic], "Empty, 0 members, lag 0"),
        (&["group", "delete", &topic], "was deleted"),
        (&["config", "get", &format!("topic:{topic}")], "no overrides; use --all to show the defaults"),
        (&["topic", "alter", &topic, "--config", "retention.ms=1000"], "was changed"),
        (&["topic", "delete", &topic], "was deleted"),
    ] {
        let shown = cluster.run_on_terminal(arguments);
        assert!(shown.contains(expected_text), "{arguments:?}: {shown}");
    }
}
