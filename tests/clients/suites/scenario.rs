//! Runs a Python program, and the brokers that it requests through `pipelines/harness.py`.
//!
//! The program writes each request to stdout as a line of JSON, and reads the response from stdin. Its report goes to stderr.

use std::collections::BTreeMap;

use nix::sys::signal::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::node::{Node, cluster_member, configure_cluster, format_kafka};
use crate::suite::Suite;

/// A `node` is the number that its start has returned. Each start has a new one.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    ReservePort {},
    ConfigureCluster { prefix: String, properties: [String; 3], is_kafka: bool },
    StartCorelog { file: String, arguments: Vec<String>, environment: BTreeMap<String, String> },
    StartKafka { file: String, version: String },
    Signal { node: usize, number: i32 },
    ExitStatus { node: usize },
    Log { node: usize },
}

/// Runs `program`, a path in this package with its arguments. A failure keeps the directory, and prints the brokers' logs.
pub(crate) fn run(mut suite: Suite, program: &str) {
    println!("{}", suite.expand("logs and data are in $dir"));
    suite.keep_directory(true);
    suite.set("PYTHONPATH", "$clients/pipelines");

    let mut nodes = Vec::new();
    let mut python = suite.spawn_piped(format!("exec python -u $clients/{program}"));
    while let Some(line) = python.read_line() {
        let request = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
        python.write_line(&handle(&suite, &mut nodes, request).to_string());
    }

    // Without a quorum, the last Kafka node would not shut down.
    for node in &mut nodes {
        node.signal(Signal::SIGKILL);
    }
    assert!(python.wait().is_success, "the scenario has failed");
    println!("{}", python.stderr());
    suite.keep_directory(false);
}

fn handle(suite: &Suite, nodes: &mut Vec<Node>, request: Request) -> Value {
    match request {
        Request::ReservePort {} => {
            suite.reserve_ports(&["port"]);
            json!(suite.expand("$port"))
        }
        Request::ConfigureCluster { prefix, properties, is_kafka } => {
            let files = configure_cluster(suite, &prefix, &properties);
            if is_kafka {
                for file in &files {
                    format_kafka(suite, file, "--initial-controllers $voters");
                }
            }
            json!([files, suite.expand("$bootstrap")])
        }
        Request::StartCorelog { file, arguments, environment } => {
            let mut options = cluster_member();
            for argument in &arguments {
                options = options.argument(argument);
            }
            for (name, value) in &environment {
                options = options.environment(name, value);
            }
            nodes.push(Node::corelog(suite, &file, options));
            json!(nodes.len() - 1)
        }
        Request::StartKafka { file, version } => {
            suite.select_kafka(&version);
            nodes.push(Node::kafka(suite, &file));
            json!(nodes.len() - 1)
        }
        Request::Signal { node, number } => {
            nodes[node].signal(number.try_into().expect("the number of a signal"));
            Value::Null
        }
        Request::ExitStatus { node } => json!(nodes[node].exit_status().map(|status| status.code().unwrap_or(-1))),
        Request::Log { node } => json!(nodes[node].log()),
    }
}
