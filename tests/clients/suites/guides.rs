//! The commands and programs in the guides. These always run against Corelog.

use std::fs;

use crate::node::rolling;
use crate::output::{Output, eventually, regex};
use crate::suite::Suite;

/// Returns the code blocks of a guide in one language.
fn code(guide: &str, language: &str) -> String {
    regex(&format!("(?s)^```{language}\n(.*?)^```")).captures_iter(guide).map(|block| block[1].to_owned()).collect()
}

/// Runs the commands of a section of `docs/security.md`, which start brokers of their own.
fn follow(suite: &Suite, heading: &str) -> Output {
    let guide = suite.read(&suite.expand("$clients/../../docs/security.md"));
    let section = guide.split("\n## ").find(|section| section.starts_with(heading)).expect("the section exists");
    let mut script = "trap '[ $? = 0 ] || tail ./*.log >&2; kill -KILL $(jobs -p); wait' EXIT\n".to_owned();
    script += &code(section, "sh");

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
    suite.set("broker", broker.address());
    suite.set("CORELOG_BOOTSTRAP", "$broker");
    schedule_examples(&suite);
    schedule_partitioners(&suite);
    assert!(broker.stop().success());
}

/// Runs the examples of `docs/schedules.md`, and reads the schedule and its target with other clients.
fn schedule_examples(suite: &Suite) {
    let guide = suite.read(&suite.expand("$clients/../../docs/schedules.md"));
    for (language, file) in [("sh", "guide"), ("java", "Expiry.java"), ("python", "retries.py")] {
        fs::write(suite.path(file), code(&guide, language)).expect("write the example");
    }
    assert_eq!(suite.run("bash -euo pipefail guide").succeeds().lines().last(), Some("after the topic's delay"));
    suite.run("java @$java_options Expiry.java $broker").succeeds();
    suite.run("python retries.py $broker").prints("attempt 1\nattempt 2\nattempt 3");

    // The guide has cancelled the second order and the record for tomorrow, so neither may appear.
    eventually(["after the topic's delay", "order-1 has expired", "retry", "retry", "retry"], || {
        read_sorted(suite, "reminders -X isolation.level=read_uncommitted")
    });

    // Ten records, among the checkpoints and a transaction marker.
    for level in ["read_committed", "read_uncommitted"] {
        assert_eq!(read_sorted(suite, &format!(r"reminders-later -X isolation.level={level} -f '%o\n'")).len(), 10);
    }
    let console = suite.broker_tool("consumer.ConsoleConsumer --topic reminders-later --partition 0 --offset earliest");
    assert_eq!(console("--isolation-level read_committed --max-messages 10").stdout.lines().count(), 10);
}

fn read_sorted(suite: &Suite, topic_and_options: &str) -> Vec<String> {
    suite.run(format!("kcat -b $broker -C -e -q -t {topic_and_options}")).find("(.+)")
}

fn schedule_partitioners(suite: &Suite) {
    let run = |command: &str| suite.run(command).succeeds();

    // The broker and librdkafka's copy of Java's partitioner choose the same partitions.
    run("corelog topic create by-broker --partitions 7; corelog topic create by-client --partitions 7");
    run("corelog topic create by-broker-later --config corelog.schedule.target=by-broker");
    for topic in ["by-broker-later", "by-client"] {
        run(&format!("seq -f key-%g:value 50 | kcat -b $broker -P -t {topic} -K: -X partitioner=murmur2_random"));
    }
    eventually(read_sorted(suite, r"by-client -f '%k %p\n'"), || read_sorted(suite, r"by-broker -f '%k %p\n'"));

    // Cancellations reach the records of librdkafka's default partitioner, or are refused.
    let with_id = "kcat -b $broker -P -t expiries-later -K: -Z -H corelog-schedule-id=a";
    let configs = "--config corelog.schedule.target=expiries --config corelog.schedule.delay.ms=3600000";
    run(&format!("corelog topic create expiries; corelog topic create expiries-later --partitions 3 {configs}"));
    run(&format!("seq -f key-%g:cancelled 100 | {with_id}"));
    suite.run("corelog topic alter expiries-later --partitions 4").fails("partition");
    suite.run(format!("seq -f key-%g: 100 | {with_id} -X partitioner=murmur2_random")).fails("Delivery failed");
    run(&format!("seq -f key-%g: 50 | {with_id}"));
    run("seq -f key-%g: 51 100 | corelog produce expiries-later --key-separator : --schedule-id a --tombstones");
    for partition in 0..3 {
        run(&format!("echo last | corelog produce expiries-later --partition {partition}"));
    }
    run("corelog topic alter expiries-later --config corelog.schedule.delay.ms=0");
    eventually(["last"; 3], || read_sorted(suite, "expiries"));
}

#[test]
#[ignore = "full tier"]
fn coordination() {
    crate::scenario::run(Suite::new(), "pipelines/coordination.py");
}
