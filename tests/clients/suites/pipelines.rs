//! The Python scenarios, which keep applications running while nodes fail or are replaced.

use crate::scenario;
use crate::suite::Suite;

/// Runs a program of `pipelines/`, after installers of `dependencies.sh`.
fn run(installers: &[&str], program: &str) {
    let suite = Suite::new();
    for installer in installers {
        suite.install(installer);
    }
    scenario::run(suite, &format!("pipelines/{program}"));
}

#[test]
#[ignore = "full tier"]
fn exactly_once() {
    run(&["go", "pipeline streams"], "main.py java librdkafka go streams");
}

#[test]
#[ignore = "long tier"]
fn streams_protocol_long_tier() {
    run(&["pipeline streams"], "main.py streams-protocol");
}

#[test]
#[ignore = "long tier"]
fn connect_long_tier() {
    run(&["pipeline connect"], "main.py connect");
}

#[test]
#[ignore = "long tier"]
fn flink_long_tier() {
    run(&["pipeline flink"], "main.py flink");
}

#[test]
#[ignore = "long tier"]
fn spark_long_tier() {
    run(&["pipeline spark"], "main.py spark");
}

#[test]
#[ignore = "long tier"]
fn storm_long_tier() {
    run(&["pipeline storm"], "main.py storm");
}

#[test]
#[ignore = "long tier"]
fn samza_long_tier() {
    run(&["pipeline samza"], "main.py samza");
}

#[test]
#[ignore = "full tier"]
fn queue_faults() {
    run(&["go"], "queues.py");
}

#[test]
#[ignore = "long tier"]
fn consumer_protocol_long_tier() {
    run(&["go"], "consumer_protocol.py");
}

#[test]
#[ignore = "full tier"]
fn adoption() {
    run(&["pipeline streams"], "adoption.py");
}

#[test]
#[ignore = "long tier"]
fn adoption_of_kafka_3_9_long_tier() {
    run(&["kafka 3.9", "pipeline streams"], "adoption.py --kafka 3.9 --separate-controller");
}

#[test]
#[ignore = "long tier"]
fn adoption_of_kafka_4_1_long_tier() {
    run(&["kafka 4.1", "pipeline streams"], "adoption.py --kafka 4.1 --clean-stop");
}

#[test]
#[ignore = "full tier"]
fn adoption_after_zookeeper() {
    run(&["kafka 3.9"], "adoption_history.py");
}

#[test]
#[ignore = "needs seaweedfs"]
fn tiering_needs_seaweedfs() {
    run(&["seaweedfs"], "tiering.py");
}

#[test]
#[ignore = "long tier"]
fn schemas_long_tier() {
    let suite = Suite::new();
    for installer in ["venv", "node", "go"] {
        suite.install(&format!("{installer} $clients/schemas $cache/schemas-{installer}"));
    }
    suite.set("PATH", format!("$cache/schemas-venv/bin:{}", suite.variables()["PATH"]));
    scenario::run(suite, "schemas/scenario.py");
}
