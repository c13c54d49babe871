//! GSSAPI with MIT's KDC and the Java, librdkafka and Go clients.

use corelog_harness::broker::{ANY_PORT, new_work_dir};

use crate::node::{Node, configured, is_kafka, small};
use crate::output::{Output, eventually};
use crate::suite::{Process, Suite};

const LOG_IN: &str = "kinit -kt alice.keytab alice";

/// The results of `kerberos_support.py exchanges`. 58 is `SASL_AUTHENTICATION_FAILED`.
const EXCHANGES: &str = "one-way: served
mutual: served
one-way without headers: served
mutual without headers: served
replayed: 58
altered ticket: 58
altered choice: 58
reflected offer: 58
confidentiality: 58
another service in the keytab: 58
no token: 58";

#[test]
#[ignore = "full tier"]
fn logins() {
    let suite = &Suite::new();
    suite.install("go");
    let _kdc = start_kdc(suite);
    let mut node = start_broker(suite);

    for (principal, user) in [("alice", "alice"), ("App/Orders", "app-orders"), ("kafka/localhost", "kafka")] {
        tool(suite, principal, "$main", "DelegationTokenCommand --create --max-life-time-period -1")
            .shows(&format!("^[^ ]{{22}} [^ ]{{88}} User:{user} "));
    }
    // Kafka reports success and then closes the connection, so its client retries until it times out.
    if !is_kafka() {
        tool(suite, "a/b/c", "$main", "TopicCommand --list").fails("no rule maps the Kerberos principal");
    }

    // franz-go and Java produce for longer than a session lasts.
    tool(suite, "alice", "$main", "TopicCommand --create --topic logins").succeeds();
    let kcat = "kcat -X security.protocol=SASL_PLAINTEXT -X sasl.kerberos.min.time.before.relogin=0";
    suite.run(format!("echo kcat | {kcat} -P -b localhost:$main -t logins")).succeeds();
    let mut go = suite.spawn("$cache/go-client localhost:$expiring sasl GSSAPI alice alice.keytab go");
    let producer = "ProducerPerformance --topic renewals --num-records 10 --throughput 2 --record-size 100000";
    tool(suite, "alice", "$expiring", producer).shows("^10 records sent");
    go.wait().prints("produced");
    let consumer = "consumer.ConsoleConsumer --topic logins --partition 0 --offset earliest --max-messages 3";
    tool(suite, "alice", "$main", consumer).prints("kcat\ngo\ngo");

    let bare_socket = |command| suite.run(format!("python $clients/kerberos_support.py {command}"));
    bare_socket("exchanges $main").prints(EXCHANGES);
    bare_socket("sessions $expiring").prints("lifetime: 3000\nrenewed: served\nexpired: closed");

    // A new key works once it is in the broker's keytab, without a restart.
    for (keytab, result) in [("next", "58"), ("kafka", "served")] {
        suite.run(format!("kadmin.local ktadd -k {keytab}.keytab kafka/localhost; {LOG_IN}")).succeeds();
        bare_socket("login $main").prints(result);
    }

    node.assert_logs(r#"event=login principal="User:app-orders".*GSSAPI"#);
    node.assert_logs(r#"event=login_failed.*user="a/b/c@CORELOG.TEST""#);
    node.assert_logs("event=login_failed.*replay");
    node.stop();

    if !is_kafka() {
        let rules = "sasl.kerberos.principal.to.local.rules";
        assert_no_start(suite, rules, "RULE:x", &format!("{rules}: expected DEFAULT"));
        assert_no_start(
            suite,
            "listener.name.main.gssapi.sasl.jaas.config",
            &module("kafka/elsewhere"),
            "No key table",
        );
    }
}

fn start_kdc(suite: &Suite) -> Process {
    suite.reserve_ports(&["kdc"]);
    suite.write("krb5.conf", include_str!("../configs/krb5.conf"));
    suite.set("KRB5_CONFIG", "$dir/krb5.conf");
    suite.set("KRB5_KDC_PROFILE", "$dir/krb5.conf");
    suite.set("KRB5CCNAME", "$dir/tickets");
    suite.set("KRB5RCACHEDIR", "$dir");
    suite.set("JAVA_TOOL_OPTIONS", "-Djava.security.krb5.conf=$dir/krb5.conf");

    suite.run("kdb5_util create -s -P test").succeeds();
    for name in ["kafka/localhost", "other/localhost", "alice", "App/Orders", "a/b/c"] {
        suite
            .run(format!("kadmin.local addprinc -randkey {name}; kadmin.local ktadd -k {} {name}", keytab(name)))
            .succeeds();
    }
    // The broker's keytab also has the key of another service.
    suite.run("kadmin.local ktadd -k kafka.keytab other/localhost").succeeds();

    let kdc = suite.spawn("exec krb5kdc -n");
    eventually("", || suite.run(LOG_IN).stderr);
    kdc
}

fn start_broker(suite: &Suite) -> Node {
    suite.reserve_ports(&["plain", "controller", "main", "expiring"]);
    suite.set("listeners", "PLAINTEXT://localhost:$plain,MAIN://localhost:$main,EXPIRING://localhost:$expiring");
    suite.set("module", module("kafka/localhost"));
    suite.write("jaas.conf", "KafkaServer { $module };");
    suite.set("KAFKA_OPTS", "-Djava.security.auth.login.config=$dir/jaas.conf");
    Node::start(suite, include_str!("../configs/kerberos.properties"), small(), "")
}

fn assert_no_start(suite: &Suite, key: &str, value: &str, reason: &str) {
    let options = configured(suite, "server.properties", small()).set(key, &suite.expand(value));
    let failure = options.try_start(new_work_dir(), ANY_PORT).err().expect("the broker must not start");
    assert!(failure.stderr.contains(&format!("cannot use GSSAPI on listener MAIN: {reason}")), "{failure:?}");
}

fn keytab(principal: &str) -> String {
    format!("$dir/{}.keytab", principal.split('/').next().expect("split yields an item"))
}

/// Returns the JAAS login module of a principal.
fn module(principal: &str) -> String {
    let module = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true";
    format!(r#"{module} keyTab="{}" principal="{principal}@CORELOG.TEST";"#, keytab(principal))
}

fn tool(suite: &Suite, principal: &str, port: &str, command: &str) -> Output {
    let properties = "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka";
    suite.write("client", format!("{properties}\nsasl.jaas.config={}", module(principal)));
    suite.tool(format!("{command} --bootstrap-server localhost:{port} --command-config client"))
}
