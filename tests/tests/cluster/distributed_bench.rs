//! `corelog bench run --part` from several network namespaces, merged by `corelog bench report`.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Output, Stdio};

use corelog_perf::machine::unix_time;
use corelog_perf::run::Run;
use corelog_tests::harness::broker::binary;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::network::Network;
use serde_json::Value;

const BROKER: i32 = 1;
const BOOTSTRAP: &str = "10.0.0.1:9092";
const PARTS: i32 = 3;
const RATE: u64 = 400;
const SECONDS: u64 = 3;

/// Runs all parts from `start`, in Unix seconds, and returns their results as JSON. Returns `None` if one was not ready by then.
fn run_parts(network: &Network, start: u64) -> Option<Vec<Vec<u8>>> {
    let mut children = Vec::new();
    for index in 0..PARTS {
        // Four producers give the parts unequal shares. Without a warm-up, every record of the topic is measured.
        let arguments = format!(
            "bench run partitions-100 --bootstrap {BOOTSTRAP} --topic load --partitions 6 --producers 4 \
             --subscriptions 2 --consumers 3 --rate {RATE} --warm-up 0 --duration {SECONDS} \
             --part {index}/{PARTS} --start-at {start} --verify --json"
        );
        let mut command = network.command(BROKER + 1 + index, &binary());
        command.args(arguments.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        children.push(command.spawn().unwrap());
    }

    let outputs: Vec<_> = children.into_iter().map(|child| child.wait_with_output().unwrap()).collect();
    for output in &outputs {
        let stderr = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() && stderr.contains("--start-at") {
            eprintln!("a part was late: {stderr}");
            return None;
        }
    }
    Some(outputs.into_iter().map(stdout_of_success).collect())
}

fn stdout_of_success(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn parse(json: &[u8]) -> Run {
    Run::new(serde_json::from_slice(json).unwrap()).unwrap()
}

fn merge(results: &[Vec<u8>]) -> Run {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("parts.json"), results.concat()).unwrap();
    let arguments = ["bench", "report", "parts.json", "--merged", "whole.json"];
    stdout_of_success(Command::new(binary()).args(arguments).current_dir(&dir).output().unwrap());
    parse(&fs::read(dir.path().join("whole.json")).unwrap())
}

fn records_in_topic(topic: &str) -> u64 {
    let arguments = ["topic", "describe", topic, "--json", "--bootstrap", BOOTSTRAP];
    let json = stdout_of_success(Command::new(binary()).args(arguments).output().unwrap());
    let topics: Value = serde_json::from_slice(&json).unwrap();
    topics[0]["partitions"].as_array().unwrap().iter().map(|partition| partition["nextOffset"].as_u64().unwrap()).sum()
}

/// Returns the number of samples by latency name and histogram bucket, summed over `runs`.
fn buckets(runs: &[Run]) -> BTreeMap<(&str, u64), u64> {
    let mut counts = BTreeMap::new();
    for (name, times) in runs.iter().flat_map(|run| &run.latencies) {
        for bucket in times.iter_recorded() {
            *counts.entry((name.as_str(), bucket.value_iterated_to())).or_default() += bucket.count_at_value();
        }
    }
    counts
}

#[test]
#[ignore = "needs root"]
fn merged_result_is_the_sum_of_the_parts_needs_root() {
    let network = Network::enter(BROKER + PARTS);
    // With the default delay, a new group of several members takes 6 s to form.
    let options = Cluster::small().set("group.initial.rebalance.delay.ms", "500");
    let mut broker = network.place(BROKER, options).spawn(BOOTSTRAP.parse().unwrap());
    broker.wait_ready();

    // On a busy machine, the processes need longer to connect and to form their groups.
    let attempt = |lead: u64| {
        let start = unix_time().as_secs() + lead;
        run_parts(&network, start).map(|results| (format!("load-{start}"), results))
    };
    let (topic, results) = [6, 20, 60].into_iter().find_map(attempt).expect("the parts are ready within a minute");
    let parts: Vec<_> = results.iter().map(|json| parse(json)).collect();
    let whole = merge(&results);

    // Latencies include the responses after the end of the run, so their number does not depend on timing.
    let records = records_in_topic(&topic);
    let acks = |run: &Run| run.latency("ack").unwrap().len();
    assert_eq!(records, RATE * SECONDS);
    assert_eq!(acks(&whole), records);
    assert_eq!(parts.iter().map(acks).collect::<Vec<_>>(), [records / 2, records / 4, records / 4]);
    assert!(whole.latency("end to end").is_some());
    assert_eq!(buckets(std::slice::from_ref(&whole)), buckets(&parts));

    let whole = whole.outcome;
    assert_eq!(whole.input.records, parts.iter().map(|part| part.outcome.input.records).sum::<u64>());
    assert_eq!(whole.output.records, parts.iter().map(|part| part.outcome.output.records).sum::<u64>());
    assert_eq!(whole.input.records, whole.timeline.iter().map(|interval| interval.records_in).sum::<u64>());
    assert_eq!(whole.metrics["records verified"], records as f64);
    assert_eq!(whole.metrics.keys().find(|name| name.contains("(part ")), None, "a metric has no rule for merging");
}
