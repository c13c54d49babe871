//! The format of `_schemas`: as observed from Karapace 6.2, and as the sources of Confluent 8.4 and Redpanda 26.2 have it.

use corelog_registry::Record;
use serde_json::{Value, json};

use crate::model::{Node, documented};

/// Starts a node on records that are given as lines `KEY VALUE`, where the value `-` is a tombstone.
fn node_with(lines: &str) -> Node {
    let mut node = Node::default();
    node.log.incarnation = 1;
    for (key, value) in lines.lines().map(|line| line.trim().split_once(' ').unwrap()) {
        node.log.append(&[Record { key: key.into(), value: (value != "-").then(|| value.into()) }]);
    }
    node
}

#[test]
fn records_are_written_in_the_established_format() {
    let mut node = Node::default();
    node.register("s", &json!({"schemaType": "JSON", "schema": "{}"}));
    node.send("PUT /config", &json!({"compatibility": "FULL"}));
    node.send("PUT /mode/t", &json!({"mode": "READONLY"}));
    node.ok("DELETE /subjects/s");

    let expected = [
        (
            r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#,
            json!({"subject": "s", "version": 1, "id": 1, "schemaType": "JSON", "schema": "{}", "deleted": false}),
        ),
        (r#"{"keytype":"CONFIG","subject":null,"magic":0}"#, json!({"compatibilityLevel": "FULL"})),
        (r#"{"keytype":"MODE","subject":"t","magic":0}"#, json!({"subject": "t", "mode": "READONLY"})),
        (r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#, json!({"subject": "s", "version": 1})),
    ];
    let written = node.log.records.iter().map(|(_, Record { key, value })| {
        (str::from_utf8(key).unwrap(), serde_json::from_slice::<Value>(value.as_ref().unwrap()).unwrap())
    });
    assert_eq!(Vec::from_iter(written), expected);
}

#[test]
fn confluents_records_are_read() {
    let mut node = node_with(
        r#"{"keytype":"NOOP","magic":0} -
        {"keytype":"CONTEXT","tenant":"default","context":".c","magic":0} {"tenant":"default","context":".c"}
        {"keytype":"ASSOC","magic":0} {}
        {"keytype":"SCHEMA","subject":":.c:s","version":1,"magic":1} {"id":8,"schemaType":"AVRO","schema":"\"int\"","references":[],"metadata":null,"md5":"AAECAwQFBgcICQoLDA0ODw==","ts":1,"offset":3,"deleted":false}
        {"keytype":"SCHEMA","subject":"gone","version":1,"magic":1} {"id":40,"schema":"\"long\"","deleted":true}
        {"keytype":"CLEAR_SUBJECT","subject":"gone","magic":0} {"subject":"gone"}
        {"keytype":"MODE","subject":":.c:","magic":0} {"subject":":.c:","mode":"READONLY"}
        {"keytype":"CONFIG","subject":"p","magic":0} {"subject":"p","compatibilityLevel":"NONE","alias":null,"ts":1}
        {"keytype":"SCHEMA","subject":"p","version":1,"magic":1} {"id":9,"schemaType":"PROTOBUF","schema":"syntax = \"proto3\";\n\n// Comment\nmessage M {\n  M next = 1;\n}\n"}
        not-json {}
        {"keytype":"SCHEMA","subject":"broken","version":1,"magic":1} {"id":"x"}"#,
    );
    assert_eq!(node.ok("GET /subjects?deleted=true"), json!(["p", ":.c:s"]));
    assert_eq!(node.ok("GET /schemas/guids/00010203-0405-0607-0809-0a0b0c0d0e0f")["schema"], "\"int\"");
    assert_eq!(node.ok("GET /config/p"), json!({"compatibilityLevel": "NONE"}));
    node.refuse("POST /subjects/:.c:new/versions", &documented(1), 42205);

    // Producers that register their schema at every start must get the id that they had.
    let same = json!({"schemaType": "PROTOBUF", "schema": "syntax='proto3'; message M { .M next = 1; }"});
    assert_eq!(node.register("p", &same), 9);
    node.ok("DELETE /subjects/p");
    assert_eq!(node.register("p", &same), 9);
    assert_eq!(node.register("new", &documented(1)), 41);
}

#[test]
fn redpandas_records_count_only_at_their_offset_and_are_deleted_for_good() {
    let mut node = node_with(
        r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":0} {"id":1,"schema":"\"int\""}
        {"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":1} {"id":1,"schema":"\"long\""}
        {"keytype":"CONFIG","subject":"s","magic":0,"seq":2,"node":0} {"compatibilityLevel":"NONE"}"#,
    );
    assert_eq!(node.ok("GET /schemas/ids/1/schema"), "int");

    node.ok("DELETE /subjects/s");
    node.ok("DELETE /subjects/s?permanent=true");
    node.compact_and_restart();
    assert_eq!(node.ok("GET /subjects?deleted=true"), json!([]));
    node.fails("GET /config/s", 40408);
}

#[test]
fn a_schema_in_a_cycle_of_stored_references_is_served() {
    let mut node = node_with(
        r#"{"keytype":"SCHEMA","subject":"a","version":1} {"id":1,"schemaType":"PROTOBUF","schema":"import 'b';","references":[{"name":"b","subject":"b","version":1}]}
        {"keytype":"SCHEMA","subject":"b","version":1} {"id":2,"schemaType":"PROTOBUF","schema":"import 'a';","references":[{"name":"a","subject":"a","version":1}]}"#,
    );
    node.ok("GET /schemas/ids/1");
    node.ok("GET /schemas/ids/1?format=serialized");
}
