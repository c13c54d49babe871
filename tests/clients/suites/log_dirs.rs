//! `kafka-reassign-partitions` and `kafka-log-dirs` on a broker with two log directories.

use crate::node::Node;
use crate::output::eventually;
use crate::suite::{CONSOLE_PRODUCER, Suite};

#[test]
#[ignore = "full tier"]
fn move_replica() {
    let suite = Suite::new();
    let _node = Node::plaintext(&suite, "log.dirs=$dir/a,$dir/b");
    let tool = |command: &str| suite.tool(format!("{command} --bootstrap-server $broker"));
    let reassign =
        |options: &str| tool(&format!("reassign.ReassignPartitionsCommand --reassignment-json-file plan {options}"));
    let throttle = || {
        let configs = tool("ConfigCommand --describe --entity-type brokers --entity-name 1");
        configs.find("^replica.alter.log.dirs.io.max.bytes.per.second=([0-9]+)")
    };
    // For each replica, whether it is a future one, and its directory.
    let replicas = || tool("LogDirsCommand --describe --topic-list moved").find(r#""isFuture":([a-z]+).*?/([ab])""#);

    tool("TopicCommand --create --topic moved --partitions 1").succeeds();
    suite.run("seq -f %01000g 40000 >records").succeeds();
    suite.tool(format!("{CONSOLE_PRODUCER} --bootstrap-server $broker --topic moved <records")).succeeds();
    let [source, target] = if replicas() == ["false a"] { ["a", "b"] } else { ["b", "a"] };
    suite.set("target", format!("$dir/{target}"));
    let plan = r#"{"version":1,"partitions":[{"topic":"moved","partition":0,"replicas":[1],"log_dirs":["$target"]}]}"#;
    suite.write("plan", plan);

    reassign("--execute --replica-alter-log-dirs-throttle 1000")
        .shows(&suite.expand("Successfully started moving log directory to $target for replica moved-0"));
    eventually([format!("false {source}"), format!("true {target}")], replicas);
    reassign("--verify").shows("Reassignment of replica moved-0-1 is still in progress");
    reassign("--cancel").succeeds();
    eventually([format!("false {source}")], replicas);

    reassign("--execute --replica-alter-log-dirs-throttle 500000000").succeeds();
    eventually(["500000000"], throttle);
    eventually([format!("false {target}")], replicas);
    reassign("--verify").shows("Reassignment of replica moved-0-1 completed successfully");
    eventually([""; 0], throttle);

    let consumed = tool("consumer.ConsoleConsumer --topic moved --partition 0 --offset earliest --max-messages 40000");
    assert!(consumed.stdout == suite.read("records"), "the records differ: {}", consumed.stderr);
}
