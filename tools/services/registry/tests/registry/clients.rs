//! Behaviour that specific clients rely on, as observed in December 2026.
//!
//! | name | client |
//! |---|---|
//! | Python | confluent-kafka 2.16.2 |
//! | JavaScript | @confluentinc/schemaregistry 1.10.1 |
//! | KafkaJS | @kafkajs/confluent-schema-registry 4.1.0 |
//! | Go | franz-go pkg/sr 1.9.0 |

use corelog_registry::Operation;
use serde_json::{Value, json};

use crate::model::{Node, avro, documented, request, with};

fn protobuf(text: &str) -> Value {
    json!({"schemaType": "PROTOBUF", "schema": text})
}

/// Any error but 404 fails the send of Python and JavaScript, so neither ACLs nor an outage may affect the response.
#[test]
fn associations_need_no_access_to_the_topic() {
    let line = "GET /associations/resources/-/orders?resourceType=topic&associationType=value";
    let response = Operation::new(&request(line, &Value::Null)).unwrap_err();
    assert_eq!((response.status, response.body.as_str()), (200, "[]"));
}

/// Python and JavaScript register and read descriptors, and KafkaJS text.
#[test]
fn protobuf_is_one_schema_as_text_and_as_descriptor() {
    let mut node = Node::default();
    let first = node.send("POST /subjects/s/versions", &protobuf("syntax='proto3'; message M { int32 a_b = 1; }"));
    let serialized = node.ok("GET /schemas/ids/1?format=serialized");
    assert_eq!([&serialized["guid"], &serialized["schemaType"]], [&first["guid"], &json!("PROTOBUF")]);
    assert_eq!(node.register("t", &protobuf(serialized["schema"].as_str().unwrap())), 1);
    assert!(node.ok("GET /subjects/t/versions/1")["schema"].as_str().unwrap().contains("int32 a_b = 1;"));

    // The descriptors of protoc, which JavaScript sends, have a json_name for every field.
    let explicit = protobuf("syntax='proto3'; message M { int32 a_b = 1 [json_name='aB']; }");
    assert_eq!(node.register("s", &explicit), 1);
}

/// Python registers each import under its path, escapes the slash, and writes booleans with a capital.
#[test]
fn a_subject_may_contain_a_slash() {
    let mut node = Node::default();
    let part = protobuf("syntax='proto3'; package p; message Part {}");
    node.send("POST /subjects/p%2Fpart.proto/versions?normalize=False", &part);
    assert_eq!(node.send("POST /subjects/p%2Fpart.proto?deleted=False", &part)["subject"], "p/part.proto");

    let whole = protobuf("syntax='proto3'; import 'p/part.proto'; message M { p.Part part = 1; }");
    let references = json!({"references": [{"name": "p/part.proto", "subject": "p/part.proto", "version": 1}]});
    node.register("s", &with(whole, references));
    node.ok("DELETE /subjects/s");
    node.ok("GET /subjects/s/versions/1?deleted=True&format=serialized");
}

/// No client sends a reference for these imports.
#[test]
fn common_imports_need_no_reference() {
    let mut node = Node::default();
    let text = "syntax='proto3'; import 'google/protobuf/timestamp.proto'; import 'google/type/dayofweek.proto';
        message M { google.protobuf.Timestamp time = 1; google.type.DayOfWeek day = 2; }";
    node.register("s", &protobuf(text));

    let annotated = "syntax='proto3'; import 'confluent/meta.proto'; message M { int32 n = 1
        [(confluent.field_meta) = { params: [{ key: 'connect.type', value: 'int16' }] }]; }";
    let id = node.register("t", &protobuf(annotated));
    assert!(node.ok(&format!("GET /schemas/ids/{id}"))["schema"].as_str().unwrap().contains("connect.type"));

    // Confluent 8.3.1 does not ask for the reference of an import either, unless one of its types is used.
    node.register("u", &protobuf("import 'google/type/unknown.proto';"));
    let unknown =
        protobuf("syntax='proto3'; import 'google/type/unknown.proto'; message M { google.type.Unknown u = 1; }");
    assert!(node.refuse("POST /subjects/v/versions", &unknown, 42201).contains("not defined"));
}

/// With ids in headers, Python fails unless the registration returns a GUID. Confluent's is the MD5 of the printed schema,
/// and of each reference's name, subject and big-endian version. The expected values are from md5sum.
#[test]
fn guids_are_confluents() {
    let mut node = Node::default();
    let registered = node.send("POST /subjects/s/versions", &json!({"schema": r#"{"type": "string"}"#}));
    assert_eq!(registered["guid"], "095d71cf-1255-6b9d-5e33-0ad575b3df5d");
    assert_eq!(node.ok("GET /schemas/guids/095d71cf-1255-6b9d-5e33-0ad575b3df5d")["schema"], r#""string""#);

    let referrer = json!({"schema": r#""int""#, "references": [{"name": "n", "subject": "s", "version": 1}]});
    assert_eq!(node.send("POST /subjects/t/versions", &referrer)["guid"], "e6206f8b-adfc-6965-e217-57f1e2e367c7");
}

/// KafkaJS fails before each registration if this returns another level than its own.
#[test]
fn a_subject_without_a_config_is_not_found() {
    let mut node = Node::default();
    node.send("PUT /config", &json!({"compatibility": "FULL"}));
    node.register("s", &documented(1));
    node.fails("GET /config/s", 40408);
}

/// Python sends Avro as the user wrote it. The expectations are the behaviour of Karapace 6.2.
#[test]
fn white_space_makes_no_version_and_a_deleted_schema_keeps_its_id() {
    let mut node = Node::default();
    node.register("s", &avro(&json!([])));
    assert_eq!(node.register("s", &json!({"schema": r#"{ "name": "R", "type": "record", "fields": [ ] }"#})), 1);
    assert_eq!(node.register("s", &documented("new")), 2);

    node.ok("DELETE /subjects/s");
    assert_eq!(node.register("s", &avro(&json!([]))), 1);
    assert_eq!(node.ok("GET /subjects/s/versions"), json!([3]));
}

/// Go finds the version of a new schema by its id, and leaves colons unescaped.
#[test]
fn the_version_is_found_by_id() {
    let mut node = Node::default();
    node.register(":.c:s", &with(documented(1), json!({"id": -1, "version": -1, "references": null})));
    assert_eq!(node.ok("GET /schemas/ids/1/versions?subject=:.c:s"), json!([{"subject": ":.c:s", "version": 1}]));
}

/// Karapace 6.2 and Apicurio 2.3.1 give the same verdicts.
#[test]
fn a_json_property_can_be_added_only_to_a_closed_object() {
    for is_open in [false, true] {
        let mut node = Node::default();
        let [old, new] = [json!({}), json!({"added": {"type": "string"}})].map(|properties| {
            let schema = json!({"type": "object", "properties": properties, "additionalProperties": is_open});
            json!({"schemaType": "JSON", "schema": schema.to_string()})
        });
        node.register("s", &old);
        assert_eq!(node.send("POST /compatibility/subjects/s/versions/latest", &new)["is_compatible"], !is_open);
    }
}

/// The first text of each pair is the one that Confluent 8.3.1 stores for the second.
#[test]
fn a_schema_is_found_by_the_text_that_confluent_has_printed_differently() {
    let pairs = [
        ("message M { map<int32, N> m = 1; message N {} }", "message M { message N {} map<int32, N> m = 1; }"),
        (
            "message M { optional int32 n = 2; optional group G = 1 {} }",
            "message M { optional group G = 1 {} optional int32 n = 2; }",
        ),
        ("option (o) = { a: 'xy', b: 1 };", "option (o) = { a: 'x' 'y' b: 1; };"),
    ];
    for (stored, original) in pairs {
        let mut node = Node::default();
        let id = node.register("s", &protobuf(stored));
        assert_eq!(node.send("POST /subjects/s", &protobuf(original))["id"], id, "{original}");
        node.refuse("POST /subjects/s", &protobuf(&original.replace('1', "3")), 40403);
    }
}

/// The index of `N` is 0 in the first text and 1 in the second. Java's serializer writes 0 for both if it normalizes.
#[test]
fn a_map_entry_before_a_nested_message_makes_another_schema() {
    let entry = "message MEntry { option map_entry = true; int32 key = 1; int32 value = 2; }";
    let [folded, spelled] = ["map<int32, int32> m = 1;", &format!("repeated MEntry m = 1; {entry}")]
        .map(|map| protobuf(&format!("syntax = 'proto3'; message M {{ {map} message N {{}} }}")));

    for [first, second] in [[&folded, &spelled], [&spelled, &folded]] {
        let mut node = Node::default();
        assert_ne!(node.register("s", first), node.register("s", second));
        assert_eq!(node.send("POST /subjects/s?normalize=true", &spelled)["id"], node.register("s", &folded));

        node.register("t", &spelled);
        node.refuse("POST /subjects/t?normalize=true", &spelled, 40403);
    }
}
