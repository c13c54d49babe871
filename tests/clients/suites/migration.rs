//! Migrates a loaded Apache Kafka to Corelog, over SASL_SSL on both sides. The tool is killed and Kafka restarts meanwhile.

use crate::node::{KAFKA_DEFAULTS, Node, configured, format_kafka, small};
use crate::suite::Suite;

const SOURCE: &str = "log.dirs=$dir/kafka
log.segment.bytes=2097152
log.retention.ms=-1
log.cleaner.backoff.ms=300
log.cleaner.dedupe.buffer.size=4000000";
const CLIENT: &str = r#"security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=ca.crt
sasl.mechanism=PLAIN
sasl.jaas.config=$login username="$user" password="$user-secret";"#;
const MIGRATE: &str = "exec corelog migrate --from $source_secure --from-config source.client \
                       --bootstrap $target_secure --command-config target.client 2>&1";

#[test]
#[ignore = "full tier"]
fn from_kafka() {
    migrate(&Suite::new(), "Migration", true);
}

#[test]
#[ignore = "long tier"]
fn from_kafka_3_9_long_tier() {
    let suite = Suite::new();
    suite.select_kafka("3.9");
    migrate(&suite, "$clients/java/Migration.java", false);
}

/// Writes the properties of a broker and of its client, and sets `$SIDE` and `$SIDE_secure` to its addresses.
fn configure(suite: &Suite, side: &str, user: &str, properties: &str) {
    suite.reserve_ports(&["plain", "secure", "controller"]);
    suite.set(side, "127.0.0.1:$plain");
    suite.set(&format!("{side}_secure"), "127.0.0.1:$secure");
    suite.set("user", user);
    suite.set("login", "org.apache.kafka.common.security.plain.PlainLoginModule required");
    suite.write(side, [include_str!("../configs/migration.properties"), properties].concat());
    suite.write(&format!("{side}.client"), CLIENT);
}

/// `program` is `java/Migration.java` or its class. Each step is one of its methods.
fn migrate(suite: &Suite, program: &str, has_share_groups: bool) {
    suite.check(
        "pki=.; . $clients/certificates.sh; authority ca; certificate server /CN=broker subjectAltName=IP:127.0.0.1",
    );
    configure(suite, "source", "reader", &[KAFKA_DEFAULTS, SOURCE].concat());
    configure(suite, "target", "admin", "");
    format_kafka(suite, "source", "");
    let mut source = Node::kafka(suite, "source");
    let mut target = configured(suite, "target", small().cores(1)).start();
    let mut applications = suite.spawn_piped(format!("exec java @$java_options {program} $source $target"));
    let mut step = |method: &str, expected: &str| assert_eq!(applications.ask(method), expected, "{method}");
    let tool = |options: &str| suite.spawn(format!("{MIGRATE} {options}"));
    source.wait_ready();

    // The plan has an inherited retention, and creates nothing on either side.
    step("setUp", "ok");
    let plan = tool("--dry-run").wait();
    plan.succeeds_with("^orders 3 1 0 create retention.ms=-1$");
    plan.shows("^not copied: the passwords of the SCRAM users alice");
    suite.run("corelog topic list -b $target").prints("");
    step("sourceTopics", "[compacted, expired, orders, payments, stamped, trimmed]");

    // An open transaction is copied and stays hidden, and the target is read-only.
    step("startLoad", "ok");
    let mut follow = tool("");
    step("awaitOpenTransaction", "ok");
    step("writeToTarget", "PolicyViolationException");

    // The source deletes records while the tool is down.
    follow.kill();
    step("overtakeCopy", "ok");
    let mut follow = tool("");
    follow.wait_for_line("^orders.*resume");

    // The source restarts, and gets a topic, a partition, a config and an ACL.
    source.stop();
    source.restart(suite);
    step("changeSource", "ok");
    if has_share_groups {
        step("configureShareGroup", "ok");
        // Kafka stores a start offset only with a later acknowledgement.
        for _ in 0..2 {
            suite.run("corelog consume late --queue workers --count 3 -b $source").succeeds();
        }
    }
    tool("--verify").wait().succeeds_with("^verified 11 partitions");

    // The clients stop, one with an open transaction.
    step("stopLoad", "ok");
    let mut cutover = tool("--cutover --idle 1");
    cutover.wait_for_line("waiting for an open transaction in payments");
    step("abortTransaction", "ok");
    cutover.wait().succeeds_with("^cut over 7 topics");
    follow.wait().succeeds_with("^all topics are cut over(\ncorelog:.*)*\\z");

    // The group continues with no gap and no duplicate, although its leader epoch does not exist on the target.
    step("compareRecords", "ok");
    step("compareSettings", "ok");
    step("sourceEpochIsHigher", "true");
    step("produceOnTarget", "ok");
    step("continueGroup", "ok");
    if has_share_groups {
        let start = suite.run("corelog group describe workers -b $source").find("^late [0-9]+ ([1-9][0-9]*)").concat();
        suite.run("corelog consume late --queue workers --count 1 --format %o -b $target").prints(&start);
        step("shareGroupConfig", "earliest");
    }

    assert!(target.stop().success());
    suite.set("data", target.data_dir().display());
    suite.run("find $data/topics/payments-0 -size +0").shows("txnindex$");
}
