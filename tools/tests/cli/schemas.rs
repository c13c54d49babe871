//! `corelog schema`, and schemas in `corelog produce`, `corelog consume` and the console. `tests/clients/schemas` checks
//! the encodings against other clients.

use corelog_harness::broker::{Broker, Options};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::NewRecord;
use serde_json::{Value, json};

use crate::cluster::{Cluster, CommandOutput};
use crate::console::{ATTACK, ATTACK_ESCAPED, get, get_with, produce, record};
use crate::gateway::{secured, url_of};
use crate::tls::Certificates;

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
const MONEY_PROTO: &str = r#"syntax = "proto3"; message Money { int32 cents = 1; }"#;
const ORDER_PROTO: &str = r#"syntax = "proto3"; import "a/money.proto"; message Other {} message Order { string item = 1; Money price = 2; }"#;

fn options() -> Options {
    Nodes::small().metrics().argument("--schema-registry=127.0.0.1:0").set("group.initial.rebalance.delay.ms", "0")
}

/// Runs commands against a broker and a registry.
struct Cli {
    cluster: Cluster,
    options: String,
}

impl Cli {
    fn of(broker: &Broker) -> Self {
        Self::with(broker, &format!("--schema-registry {}", url_of(broker, "schema registry")))
    }

    fn with(broker: &Broker, options: &str) -> Self {
        Self { cluster: Cluster::external(broker.bootstrap()), options: options.to_owned() }
    }

    fn run(&self, line: &str, input: &str) -> CommandOutput {
        let arguments: Vec<_> = line.split(' ').chain(self.options.split_whitespace()).collect();
        self.cluster.run_with(&arguments, input.as_bytes())
    }

    #[track_caller]
    fn ok(&self, line: &str, input: &str) -> String {
        let output = self.run(line, input);
        assert_eq!(output.status, 0, "{line}: {}", output.err);
        output.out
    }

    /// Returns the output before the failure.
    #[track_caller]
    fn fails(&self, line: &str, input: &str, expected: &str) -> String {
        let output = self.run(line, input);
        assert!(output.status == 1 && output.err.contains(expected), "{line}: {}", output.err);
        output.out
    }
}

#[test]
fn subjects_are_registered_checked_listed_and_deleted() {
    let broker = options().start();
    let cli = Cli::of(&broker);
    let with_field = |field: &str| ORDER.replace("}]}", &format!("}},{field}]}}"));
    let optional = with_field(r#"{"name":"note","type":"string","default":""}"#);
    let required = with_field(r#"{"name":"total","type":"int"}"#);

    assert_eq!(cli.ok("schema list", ""), "");
    assert_eq!(cli.ok("schema check a/b - --format avro", ORDER), "compatible\n");
    let files = Certificates::new(&["unused"]);
    assert_eq!(cli.ok(&format!("schema register a/b {}", files.write("order.avsc", ORDER)), ""), "a/b\t1\t1\tAVRO\n");
    assert_eq!(cli.ok("schema register a/b - --format avro", &optional), "a/b\t2\t2\tAVRO\n");
    assert_eq!(cli.ok("schema register a/b - --format avro", ORDER), "a/b\t1\t1\tAVRO\n");
    assert!(
        cli.fails("schema check a/b - --format avro", &required, "incompatible with subject a/b").contains("total")
    );
    cli.fails("schema register a/b - --format avro", &required, "total");
    cli.fails("schema register a/b - --format avro", "{", "422");
    cli.fails("schema check new - --format avro", "{", "422");
    cli.fails("schema register a/b -", ORDER, "use --format");

    assert_eq!(cli.ok("schema list", ""), "a/b\t2\t2\tAVRO\n");
    assert_eq!(cli.ok("schema list a/b", ""), "a/b\t1\t1\tAVRO\na/b\t2\t2\tAVRO\n");
    assert_eq!(cli.ok("schema show a/b", "").trim(), optional);
    let shown: Value = serde_json::from_str(&cli.ok("schema show a/b@1 --json", "")).unwrap();
    let expected =
        json!({"subject": "a/b", "version": 1, "id": 1, "schemaType": "AVRO", "schema": ORDER, "references": []});
    assert_eq!(shown, expected);

    assert_eq!(cli.ok("schema delete a/b@1", ""), "deleted 1 version of a/b\n");
    cli.fails("schema show a/b@1", "", "404");
    assert_eq!(cli.ok("schema show --id 1", "").trim(), ORDER);
    cli.ok("schema delete a/b@1 --permanent", "");
    assert_eq!(cli.ok("schema delete a/b --permanent", ""), "deleted 1 version of a/b\n");
    cli.fails("schema delete a/b --permanent", "", "404");

    // Nothing listens on port 1.
    let url = url_of(&broker, "schema registry");
    Cli::with(&broker, &format!("--schema-registry http://127.0.0.1:1,{url}")).ok("schema list", "");
    Cli::with(&broker, "--schema-registry http://127.0.0.1:1").fails("schema list", "", "see --schema-registry");
}

#[test]
fn records_are_converted_in_all_formats() {
    let broker = options().start();
    let cli = Cli::of(&broker);
    cli.ok("schema register avro - --format avro", ORDER);
    cli.ok("schema register money - --format protobuf", MONEY_PROTO);
    cli.ok("schema register proto - --format protobuf --reference a/money.proto=money@1", ORDER_PROTO);
    cli.ok("schema register json - --format json", r#"{"type":"object","required":["b"]}"#);

    cli.ok(
        "produce t -k = --key-schema avro@1 --value-schema avro --tombstones",
        "{\"id\":1}={\"id\":-2}\n{\"id\":1}=\n",
    );
    cli.ok("produce t --value-schema proto --value-message Order", r#"{"item":"a","price":{"cents":5}}"#);
    cli.fails(
        "produce t --value-schema json",
        "{\"b\":1.50,\"a\":1}\n{}\n",
        "line 2: the value does not match its schema",
    );
    cli.ok("produce t", "plain");
    cli.fails("produce t --value-schema missing", "1", "cannot load missing");

    // The schema id, Protobuf's message indexes [1], and the data.
    let raw = "\0\0\0\0\x01\x03\n\n\0\0\0\0\x03\x02\x02\x0a\x01a\x12\x02\x08\x05\n";
    assert_eq!(cli.ok("consume t --count 3", ""), raw);
    let values = "{\"id\":-2}\n\n{\"item\":\"a\",\"price\":{\"cents\":5}}\n{\"b\":1.50,\"a\":1}\nplain\n";
    assert_eq!(cli.ok("consume t --exit --decode", ""), values);
    assert_eq!(cli.ok("consume t --count 1 --decode=key,value --format %k=%s", ""), r#"{"id":1}={"id":-2}"#);
    let line: Value = serde_json::from_str(&cli.ok("consume t --count 1 --decode --json", "")).unwrap();
    assert_eq!((&line["key"], &line["value"]), (&json!("\0\0\0\0\x01\x02"), &json!({"id": -2})));

    // A record that cannot be decoded is neither skipped nor committed.
    produce(&broker.bootstrap(), "t", Compression::None, &[record(0, b"\0\0\0\0\x63x"), record(0, b"last")]);
    assert_eq!(cli.fails("consume t --exit --decode", "", "use --from 6 to skip it"), values);
    assert_eq!(cli.fails("consume t --exit --decode --group g", "", "offset 5: cannot decode its value"), values);
    assert_eq!(cli.ok("consume t --exit --group g", ""), "\0\0\0\0\x63x\nlast\n");
}

/// The format of confluent-kafka 2.16.2 for Python with `header_schema_id_serializer`.
#[test]
fn the_schema_may_be_named_in_a_header() {
    let broker = options().start();
    let cli = Cli::of(&broker);
    cli.ok("schema register avro - --format avro", ORDER);
    let address = url_of(&broker, "schema registry")["http://".len()..].parse().unwrap();
    let version = crate::console::exchange(address, "GET /subjects/avro/versions/1", "", "").body;
    let guid = serde_json::from_str::<Value>(&version).unwrap()["guid"].as_str().unwrap().replace('-', "");
    let header = [&[1][..], &u128::from_str_radix(&guid, 16).unwrap().to_be_bytes()].concat();

    crate::console::run(&broker.bootstrap(), "topic create t --config retention.ms=-1");
    let headers = [(&b"__value_schema_id"[..], Some(&header[..]))];
    produce(&broker.bootstrap(), "t", Compression::None, &[NewRecord { headers: &headers, ..record(0, b"\x0e") }]);
    assert_eq!(cli.ok("consume t --exit --decode", ""), "{\"id\":7}\n");
}

#[test]
fn the_console_shows_subjects_and_decoded_records() {
    let broker = options().start();
    let cli = Cli::of(&broker);
    assert_eq!(get(&broker, "/subjects").rows("subjects"), ["No subjects found."]);
    cli.ok("schema register money - --format protobuf", MONEY_PROTO);
    cli.ok("schema register proto - --format protobuf --reference a/money.proto=money@1", ORDER_PROTO);
    cli.ok("schema register <i>&=/ - --format json", &json!({"title": ATTACK}).to_string());
    cli.ok("produce t --value-schema proto --value-message Order", r#"{"item":"a"}"#);
    cli.ok("produce t --value-schema <i>&=/", &json!([ATTACK]).to_string());
    produce(&broker.bootstrap(), "t", Compression::None, &[record(0, b"\0\0\0\0\x03{"), record(0, &[0; 8])]);

    let page = get(&broker, "/records?topic=t");
    let values = page.column("records", 3);
    assert_eq!(values[0], "{&#34;item&#34;:&#34;a&#34;} PROTOBUF schema 2");
    assert!(values[1].contains(ATTACK_ESCAPED) && values[2].contains("not decoded: "), "{values:?}");
    assert_eq!(values[3], "00 00 00 00 00 00 00 00 binary, 8 B");
    assert!(get(&broker, "/records?topic=t&raw=on").column("records", 3)[0].starts_with("00 00 00 00 02 "));
    assert_eq!(
        get(&broker, "/records?topic=t&record=0").rows("record")[4],
        "{ &#34;item&#34;: &#34;a&#34; } PROTOBUF schema 2"
    );
    // Only the decoded value has the name of the field.
    assert_eq!(crate::console::scans::search(&broker, "topic=t&text=item").column("records", 1), ["0"]);

    let subjects = get(&broker, "/subjects");
    assert_eq!(subjects.rows("subjects"), ["&#60;i&#62;&#38;=/", "money", "proto"]);
    assert!(subjects.body.contains("\"subject?name=%3Ci%3E%26%3D%2F\""));
    let attack = get(&broker, "/subject?name=%3Ci%3E%26%3D%2F");
    assert!(attack.body.contains(ATTACK_ESCAPED) && !attack.body.contains("<i>"), "{attack:?}");
    let proto = get(&broker, "/subject?name=proto&version=1").rows("subject");
    assert_eq!(proto[..4], ["1", "2", "PROTOBUF", "a/money.proto: money, version 1"]);
    assert_eq!(["/subject?name=missing", "/subject?name=proto&version=9"].map(|it| get(&broker, it).status), [404; 2]);
    assert_eq!(get_with(&broker, "/subjects", "X-Forwarded-For: 10.0.0.1\r\n").status, 403);
}

#[test]
fn an_external_registry_is_used_with_tls_and_a_password() {
    let files = Certificates::new(&["broker"]);
    let mut external = secured(options(), &files).start();
    let admin = |line: &str| crate::console::run(&external.bootstrap(), line);
    for user in ["alice", "bob"] {
        admin(&format!("user create {user} --password-file {}", files.write("password", "p@ss")));
    }
    admin("acl add --principal alice --operation all --topic _schemas");

    let url = url_of(&external, "schema registry");
    let trust =
        format!("schema.registry.url={url}\nschema.registry.ssl.truststore.location={}\n", files.path("trusted"));
    let properties = files.write("registry", &format!("{trust}basic.auth.user.info=alice:p@ss"));
    let broker = Nodes::small().metrics().argument(&format!("--console-schema-registry={properties}")).start();
    let cli = Cli::with(&broker, &format!("--command-config {properties}"));
    cli.ok("schema register orders - --format avro", ORDER);
    cli.ok("produce t --value-schema orders", r#"{"id":1}"#);
    assert_eq!(cli.ok("consume t --exit --decode", ""), "{\"id\":1}\n");
    assert_eq!(get(&broker, "/subjects").rows("subjects"), ["orders"]);
    assert_eq!(get(&broker, "/records?topic=t").column("records", 3), ["{&#34;id&#34;:1} AVRO schema 1"]);

    let anonymous = Cli::with(&broker, &format!("--command-config {}", files.write("trust", &trust)));
    anonymous.fails("schema list", "", "basic.auth.user.info");
    let with_user = url.replace("://", "://alice:p%40ss@");
    anonymous.ok(&format!("schema list --schema-registry {with_user}"), "");
    let as_bob = format!("schema list --schema-registry {}", with_user.replace("alice", "bob"));
    anonymous.fails(&as_bob, "", "Read permission on topic _schemas (HTTP status 403); access was denied to User:bob");
    let untrusted = Cli::with(&broker, "").run(&format!("schema list --schema-registry {with_user}"), "");
    assert!(untrusted.status == 1 && !untrusted.err.contains("alice"), "{}", untrusted.err);

    // A console with its own registry acts as its visitor.
    let status = |user: &str| get_with(&external, "/subjects", &crate::console::basic(&format!("{user}:p@ss"))).status;
    assert_eq!([status("alice"), status("bob")], [200, 403]);

    external.kill();
    let page = get(&broker, "/records?topic=t");
    assert!(page.body.contains("Records are not decoded: ") && page.body.contains("00 00 00 00 01 02"), "{page:?}");
    assert_eq!(get(&broker, "/subjects").status, 503);
}

#[test]
fn the_subjects_of_an_external_registry_need_describe_on_the_cluster() {
    let external = options().start();
    let files = Certificates::new(&["broker"]);
    let properties = files.write("registry", &format!("schema.registry.url={}", url_of(&external, "schema registry")));
    let options = Nodes::small().metrics().argument(&format!("--console-schema-registry={properties}"));
    let broker = secured(options, &files).start();
    let admin = |line: &str| crate::console::run(&broker.bootstrap(), line);
    admin(&format!("user create bob --password-file {}", files.write("password", "p")));

    let status = || get_with(&broker, "/subjects", &crate::console::basic("bob:p")).status;
    assert_eq!(status(), 403);
    admin("acl add --principal bob --operation describe --cluster");
    assert_eq!(status(), 200);
}
