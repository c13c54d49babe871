//! The commands and programs in the guides. These always run against Corelog.

use std::fs;

use crate::node::rolling;
use crate::output::{Output, regex};
use crate::suite::Suite;

/// Runs the commands of a section of `docs/security.md`, which start brokers of their own.
fn follow(suite: &Suite, heading: &str) -> Output {
    let guide = suite.read(&suite.expand("$clients/../../docs/security.md"));
    let section = guide.split("\n## ").find(|section| section.starts_with(heading)).expect("the section exists");
    let mut script = "trap '[ $? = 0 ] || tail ./*.log >&2; kill -KILL $(jobs -p); wait' EXIT\n".to_owned();
    for block in regex("(?s)^```sh\n(.*?)^```").captures_iter(section) {
        script += &block[1];
    }

    for port in ["19091", "19092", "19093", "19191", "19192", "19193"] {
        suite.reserve_ports(&[&format!("port{port}")]);
        script = script.replace(&format!(":{port}"), &suite.expand(format!(":$port{port}")));
    }
    // In loops, the last digit of a port is the variable `n`.
    let script = regex(r":(19[01]9\$n)").replace_all(&script, ":$$((port$1))");

    fs::write(suite.path("guide"), script.as_bytes()).expect("write the script");
    suite.run("bash -euo pipefail guide")
}

#[test]
#[ignore = "full tier"]
fn secured_cluster() {
    let suite = Suite::new();
    let output = follow(&suite, "From nothing to a secured cluster");
    assert_eq!(output.succeeds().lines().last(), Some("hello"));
    for refusal in ["cannot list users.*uthorization", "^corelog: cannot connect.*requires TLS"] {
        assert_eq!(regex(refusal).find_iter(&output.stderr).count(), 1, "{output:#?}");
    }

    let logged = suite.run("cat node-*.log").succeeds() + &output.stdout + &output.stderr;
    for secret in suite.run("cat *.secret").succeeds().lines() {
        assert!(!logged.contains(secret), "{secret} is in {logged}");
    }
}

#[test]
#[ignore = "full tier"]
fn client_certificates_and_oauth() {
    let suite = Suite::new();
    let topics = r#"exec java "@$java_options" $KAFKA_OPTS org.apache.kafka.tools.TopicCommand "$@""#;
    suite.write("bin/kafka-topics.sh", format!("#!/bin/sh\n{topics}"));
    suite.run("chmod +x bin/kafka-topics.sh").succeeds();

    let output = follow(&suite, "With client certificates or OAuth");
    assert!(output.succeeds().ends_with("\nhello\norders\norders"), "{output:#?}");
    assert_eq!(regex(r"User:billing \(.*\) needs Write on").find_iter(&output.stderr).count(), 1, "{output:#?}");
}

#[test]
#[ignore = "full tier"]
fn schedules() {
    let suite = Suite::new();
    let mut broker = rolling().start();
    suite.check(format!("$clients/schedules.sh {}", broker.address()));
    assert!(broker.stop().success());
}

#[test]
#[ignore = "full tier"]
fn coordination() {
    Suite::new().check("CLIENTS_CACHE=$cache python -u $clients/pipelines/coordination.py");
}
