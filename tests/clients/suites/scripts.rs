//! Suites whose checks are in a script or in a program of the client's language.

use corelog_harness::without_io_uring;

use crate::node::{Node, is_kafka, rolling, with_broker};
use crate::suite::Suite;

#[test]
#[ignore = "full tier"]
fn kcat() {
    with_broker(&["plain"], |suite| suite.check("$clients/kcat.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn confluent() {
    with_broker(&["plain", "groups"], |suite| suite.check("python $clients/confluent_client.py $broker"));
}

#[test]
#[ignore = "full tier"]
fn aiokafka() {
    with_broker(&["plain", "groups"], |suite| suite.check("python $clients/aiokafka_client.py $broker"));
}

#[test]
#[ignore = "full tier"]
fn go() {
    with_broker(&["plain", "groups"], |suite| {
        suite.install("go");
        suite.check("$cache/go-client $broker");
    });
}

#[test]
#[ignore = "full tier"]
fn node() {
    with_broker(&["plain", "groups"], |suite| {
        suite.install("node");
        suite.check("node $cache/node/client.js $broker");
    });
}

#[test]
#[ignore = "full tier"]
fn java() {
    with_broker(&["sealed", "plain"], |suite| suite.check("$clients/java.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn admin() {
    with_broker(&["plain"], |suite| suite.check("$clients/admin.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn queues() {
    with_broker(&["plain"], |suite| suite.check("$clients/queues.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn compaction() {
    with_broker(&["compacted"], |suite| suite.check("$clients/compaction.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn transactions() {
    with_broker(&["transactions"], |suite| suite.check("$clients/transactions.sh $broker"));
}

#[test]
#[ignore = "full tier"]
fn epoll() {
    let suite = Suite::new();
    let mut broker = without_io_uring(|| rolling().start());
    assert!(broker.stdout().contains("I/O backend epoll"));
    suite.check(format!("$clients/kcat.sh {}", broker.address()));
    assert!(broker.stop().success());
}

#[test]
#[ignore = "full tier"]
fn acls() {
    let suite = Suite::new();
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    // Corelog takes the authorizer from the environment, as in a container. Kafka's own process cannot.
    suite.set("KAFKA_AUTHORIZER_CLASS_NAME", authorizer);
    suite.set("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND", true);
    let mut properties = "group.initial.rebalance.delay.ms=500\n".to_owned();
    if is_kafka() {
        properties += &format!("authorizer.class.name={authorizer}\nallow.everyone.if.no.acl.found=true");
    }

    let mut node = Node::plaintext(&suite, &properties);
    suite.check("$clients/acls.sh $broker");
    node.stop();
}
