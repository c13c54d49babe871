//! Suites whose checks are in a program of the client's language.

use crate::node::with_broker;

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
