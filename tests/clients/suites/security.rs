//! TLS with third-party clients, and with stores made by keytool and openssl.

use crate::node::{Node, is_kafka, small};
use crate::output::{Output, eventually};
use crate::suite::{CONSOLE_PRODUCER, Suite};

const PLAINTEXT: &str = "127.0.0.1:$plain";
const PEM: &str = "127.0.0.1:$pem";
const MUTUAL: &str = "127.0.0.1:$mutual";
const JKS: &str = "localhost:$jks";
const MAPPED: &str = "127.0.0.1:$mapped";
const SELF: &str = "127.0.0.1:$self";

#[test]
#[ignore = "full tier"]
fn tls() {
    let suite = &Suite::new();
    suite.install("go");
    suite.install("node");
    let node = start(suite);

    let sizes = (1..300).chain([16379, 16380]).chain([60000; 5]);
    let lines: Vec<_> = sizes.map(|size: usize| format!("{size:x<size$}\n")).collect();
    suite.write("lines", lines.concat());
    suite.set("count", lines.len());

    configure(suite, &[]);
    suite.set("TLS_CA", "ca.crt");
    round_trips(suite, "PEM", PEM, &[]);
    configure_as(suite, "alice", "");
    suite.set("TLS_IDENTITY", "alice.pem");
    round_trips(suite, "MUTUAL", MUTUAL, &["ssl.certificate.location=alice.crt", "ssl.key.location=alice.key"]);

    stores_and_host_names(suite);
    refused_certificates(suite, &node);
    principals(suite, &node);

    // Each side explains a wrong protocol.
    corelog(suite, PLAINTEXT, "topic list").fails("may not use TLS");
    node.assert_logs("received a TLS handshake on a listener without TLS");
    suite.write("client", "");
    corelog(suite, PEM, "topic list").fails("the listener requires TLS");
    node.assert_logs("listener PEM failed: the other side does not use TLS");

    reloading(suite, &node);
    if !is_kafka() {
        suite.run("curl -sS --noproxy '*' --cacert ca.crt https://127.0.0.1:$admin/readyz").prints("ready");
        assert!(!node.log().contains("changeit") && !node.log().contains("key-secret"), "a password is logged");
    }
}

fn start(suite: &Suite) -> Node {
    suite.check("$clients/stores.sh");
    suite.set("password", "changeit");
    suite.set("inline_key", inline(suite, "server.3des"));
    suite.set("inline_chain", inline(suite, "server.crt"));
    suite.set("inline_authority", inline(suite, "ca.crt"));
    suite.reserve_ports(&["plain", "controller", "pem", "mutual", "jks", "mapped", "self", "admin"]);
    let secure = format!("PEM://{PEM},MUTUAL://{MUTUAL},JKS://{JKS},MAPPED://{MAPPED},SELF://{SELF}");
    suite.set("listeners", format!("PLAINTEXT://{PLAINTEXT},{secure}"));

    let options = small()
        .argument("--metrics")
        .argument(&suite.expand("127.0.0.1:$admin"))
        .set("corelog.admin.security.protocol", "SSL")
        .set("listener.name.admin.ssl.keystore.location", &suite.expand("$dir/server.pem"));
    Node::start(suite, include_str!("../configs/security.properties"), options, "")
}

fn inline(suite: &Suite, file: &str) -> String {
    suite.read(file).replace('\n', " ")
}

/// Writes the properties for [`corelog`] and [`tool`]. By default they trust `ca.crt` and have no certificate.
fn configure(suite: &Suite, properties: &[&str]) {
    let defaults = ["security.protocol=SSL", "ssl.truststore.type=PEM", "ssl.truststore.location=ca.crt"];
    suite.write("client", [&defaults, properties].concat().join("\n"));
}

fn configure_as(suite: &Suite, name: &str, property: &str) {
    configure(suite, &["ssl.keystore.type=PEM", &format!("ssl.keystore.location={name}.pem"), property]);
}

fn corelog(suite: &Suite, address: &str, command: &str) -> Output {
    suite.run(format!("corelog {command} -b {address} --command-config client"))
}

fn tool(suite: &Suite, address: &str, class: &str, options: &str) -> Output {
    suite.tool(format!("{class} --bootstrap-server {address} --command-config client {options}"))
}

/// Each client produces the file `lines` and consumes it. `identity` has further properties of librdkafka.
fn round_trips(suite: &Suite, listener: &str, address: &str, identity: &[&str]) {
    let lines = suite.read("lines");
    let create_topic = |client| {
        suite.set("topic", format!("{client}-{listener}"));
        corelog(suite, address, "topic create $topic").succeeds();
    };

    create_topic("java");
    tool(suite, address, CONSOLE_PRODUCER, "--topic $topic <lines").succeeds();
    tool(suite, address, "consumer.ConsoleConsumer", "--topic $topic --from-beginning --max-messages $count")
        .prints(&lines);

    create_topic("corelog");
    corelog(suite, address, "produce $topic <lines").succeeds();
    corelog(suite, address, "consume $topic --exit").prints(&lines);

    create_topic("kcat");
    let librdkafka = [&["security.protocol=SSL", "ssl.ca.location=ca.crt"], identity].concat();
    let kcat = format!("kcat -b {address} -t $topic -X {}", librdkafka.join(" -X "));
    suite.run(format!("{kcat} -P -l lines; {kcat} -C -c $count -q")).prints(&lines);

    create_topic("confluent");
    let properties = librdkafka.join(" ");
    suite
        .run(format!("python $clients/round_trip.py $topic bootstrap.servers={address} {properties} <lines"))
        .prints(&lines);

    for (client, program) in [("go", "$cache/go-client"), ("node", "node $cache/node/client.js")] {
        create_topic(client);
        suite.run(format!("{program} {address} write $topic none <lines")).succeeds();
        suite.run(format!("{program} {address} read $topic $count")).prints(&lines);
    }
}

#[track_caller]
fn assert_connects(suite: &Suite, address: &str) {
    tool(suite, address, "TopicCommand", "--list --topic go-PEM").prints("go-PEM");
    let listed = corelog(suite, address, "topic list");
    assert!(listed.is_success && listed.stderr.is_empty(), "{listed:?}");
}

/// Neither Java nor `corelog` can connect. The message is that of the latter.
#[track_caller]
fn assert_refused(suite: &Suite, address: &str, message: &str) {
    tool(suite, address, "TopicCommand", "--list")
        .shows("SSL handshake failed|Failed to process post-handshake messages");
    corelog(suite, address, "topic list").fails(message);
}

fn stores_and_host_names(suite: &Suite) {
    // This listener has TLS 1.2, and a certificate of version 1 with only a common name.
    configure(suite, &["ssl.truststore.type=JKS", "ssl.truststore.location=trust.jks"]);
    assert_connects(suite, JKS);
    assert_refused(suite, "127.0.0.1:$jks", "not valid for name");
    configure(suite, &["ssl.endpoint.identification.algorithm="]);
    assert_connects(suite, "127.0.0.1:$jks");

    assert_refused(suite, SELF, "UnknownIssuer");
    configure(
        suite,
        &["ssl.truststore.type=PKCS12", "ssl.truststore.location=self.p12", "ssl.truststore.password=$password"],
    );
    assert_connects(suite, SELF);

    let legacy_store = "ssl.keystore.type=PKCS12\nssl.keystore.location=alice.p12\nssl.keystore.password=$password";
    configure(suite, &[legacy_store, "ssl.protocol=TLSv1.2"]);
    assert_connects(suite, MUTUAL);

    // Java 17 cannot decrypt this key, which uses PBES2.
    let key = format!("ssl.keystore.key={}", inline(suite, "alice.aes"));
    let chain = format!("ssl.keystore.certificate.chain={}", inline(suite, "alice.crt"));
    configure(suite, &[&key, &chain, "ssl.key.password=$password"]);
    corelog(suite, MUTUAL, "topic list").succeeds();

    let negotiated = |options| suite.run(format!("openssl s_client -connect 127.0.0.1:{options}")).find("^New, (.*)");
    assert_eq!(negotiated("$jks"), ["TLSv1.2, Cipher is ECDHE-ECDSA-CHACHA20-POLY1305"]);
    assert_eq!(negotiated("$jks -tls1_3"), ["(NONE), Cipher is (NONE)"]);
    assert_eq!(negotiated("$pem"), ["TLSv1.3, Cipher is TLS_AES_256_GCM_SHA384"]);
    assert_eq!(negotiated("$pem -tls1_1 -cipher DEFAULT@SECLEVEL=0"), ["(NONE), Cipher is (NONE)"]);
}

fn refused_certificates(suite: &Suite, node: &Node) {
    configure(suite, &[]);
    assert_refused(suite, MUTUAL, "CertificateRequired|BadCertificate");
    node.assert_logs("listener MUTUAL failed: peer sent no certificates");

    // Java would withhold these certificates, or refuse to load them.
    for name in ["expired", "expired-old", "foreign", "forged", "for-servers"] {
        for version in ["TLSv1.2", "TLSv1.3"] {
            println!("{name} with {version}");
            configure_as(suite, name, &format!("ssl.enabled.protocols={version}"));
            corelog(suite, MUTUAL, "topic list").fails("TLS failed");
        }
    }
    node.assert_logs("listener MUTUAL failed: .*certificate expired");

    // A certificate that is only requested is still verified.
    configure_as(suite, "foreign", "");
    corelog(suite, JKS, "topic list").fails("TLS failed");
}

fn principals(suite: &Suite, node: &Node) {
    let odd = concat!(
        "CN=Zoë,2.5.4.5=#130137,1.2.840.113549.1.9.1=#16056140622e63,OU=x+UID=y,",
        r#"O=A\, \"B\" \<C\>\=D\;\\,L=\ K\+ln \#1\ ,C=DE,DC=org"#
    );
    let cases = [
        ("alice", MUTUAL, "CN=Alice,OU=Users,O=Example"),
        ("alice", MAPPED, "alice@example"),
        ("old", MUTUAL, "CN=old"),
        ("old", JKS, "CN=old"),
        ("chained", MUTUAL, "CN=chained"),
        ("odd", MUTUAL, odd),
    ];

    // Each principal gets a topic that only it may describe.
    let visible = |address| corelog(suite, address, "topic list").find("^(private-.)");
    for (index, (name, address, principal)) in cases.into_iter().enumerate() {
        let topic = format!("private-{index}");
        suite.set("principal", principal);
        suite.write("client", "");
        corelog(suite, PLAINTEXT, &format!("topic create {topic}")).succeeds();
        let acl = format!("--add --topic {topic} --operation Describe --allow-principal User:$principal");
        tool(suite, PLAINTEXT, "AclCommand", &acl).succeeds();

        configure_as(suite, name, "");
        eventually(Some(topic), || visible(address).pop());
    }
    assert_eq!(visible(MUTUAL), ["private-5"]);

    corelog(suite, MAPPED, "topic list --timeout 10").fails(".");
    node.assert_logs("no rule of ssl.principal.mapping.rules matches");
}

fn reloading(suite: &Suite, node: &Node) {
    let presented = |address| suite.run(format!("openssl s_client -connect {address} | openssl x509")).stdout;
    let configs =
        |options: &str| tool(suite, PLAINTEXT, "ConfigCommand --entity-type brokers --entity-name 1", options);
    let original = suite.read("server.crt");
    let renewed = suite.read("renewed.crt");
    suite.set("store", "listener.name.mutual.ssl.keystore");

    for file in ["renamed.p12", "ca.crt", "missing.p12"] {
        configs(&format!("--alter --add-config $store.location=$dir/{file}"))
            .fails("InvalidRequestException.*Validation of dynamic config update");
    }
    assert_eq!(presented(MUTUAL), original);

    configs("--alter --add-config $store.location=$dir/renewed.p12,$store.password=$password").succeeds();
    eventually(renewed.as_str(), || presented(MUTUAL));
    let described = configs("--describe");
    described.shows(&suite.expand("^$store.password=null sensitive=true"));
    configs("--alter --delete-config $store.location").succeeds();
    eventually(original.as_str(), || presented(MUTUAL));

    // Kafka 4.4.0 describes the static location, and does not watch files.
    if is_kafka() {
        return;
    }
    described.shows(&suite.expand("^$store.location=$dir/renewed.p12 sensitive=false"));
    suite.write("watched.pem", suite.read("server.key") + &renewed);
    node.assert_logs("listener PEM keeps its previous TLS settings: .*does not match the certificate");
    assert_eq!(presented(PEM), original);
    suite.write("watched.pem", suite.read("renewed.pem"));
    eventually(renewed, || presented(PEM));
}
