//! The REST API, as Confluent's reference for Platform 8 describes it.

use corelog_registry::RELOAD_AFTER;
use serde_json::{Value, json};

use crate::model::{Log, Node, avro, documented, request, with};

fn field(kind: &str) -> Value {
    avro(&json!([{"name": "f", "type": kind}]))
}

fn reference(name: &str, subject: &str, version: i32) -> Value {
    json!({"references": [{"name": name, "subject": subject, "version": version}]})
}

/// Returns a schema that uses the record `R` from a version of `subject`.
fn referrer(subject: &str, version: i32) -> Value {
    with(json!({"schema": r#"{"type":"array","items":"R"}"#}), reference("R", subject, version))
}

#[test]
fn reads_do_not_create_the_topic() {
    let mut node = Node::default();
    assert_eq!(node.ok("GET /subjects"), json!([]));
    assert_eq!(node.ok("GET /contexts"), json!(["."]));
    assert_eq!(node.ok("GET /config"), json!({"compatibilityLevel": "BACKWARD"}));
    assert_eq!(node.ok("GET /mode"), json!({"mode": "READWRITE"}));
    assert_eq!(node.ok("GET /schemas/types"), json!(["AVRO", "JSON", "PROTOBUF"]));
    node.refuse("POST /subjects/s/versions", &json!({"schema": "{"}), 42201);
    assert_eq!(node.log.incarnation, 0);
}

#[test]
fn subjects_versions_and_ids_are_listed() {
    let mut node = Node::default();
    let ids = [("a", 1), ("a", 2), ("ab", 1), ("b", 3), ("a", 1)].map(|(it, doc)| node.register(it, &documented(doc)));
    assert_eq!(ids, [1, 2, 1, 3, 1]);
    assert_eq!(node.log.end, 4);

    assert_eq!(node.ok("GET /subjects"), json!(["a", "ab", "b"]));
    assert_eq!(node.ok("GET /subjects?subjectPrefix=a&offset=1&limit=-1"), json!(["ab"]));
    assert_eq!(node.ok("GET /subjects/a/versions"), json!([1, 2]));
    for version in ["2", "latest", "-1"] {
        let found = node.ok(&format!("GET /subjects/a/versions/{version}"));
        assert_eq!([&found["subject"], &found["version"], &found["id"]], [&json!("a"), &json!(2), &json!(2)]);
    }
    assert_eq!(node.ok("GET /subjects/a/versions/2/schema")["doc"], "2");
    assert_eq!(node.ok("GET /schemas/ids/3/schema")["doc"], "3");
    assert_eq!(node.ok("GET /schemas/ids/1?fetchMaxId=true")["maxId"], 3);
    assert_eq!(node.ok("GET /schemas/ids/1/subjects"), json!(["a", "ab"]));
    assert_eq!(node.ok("GET /schemas/ids/2/versions"), json!([{"subject": "a", "version": 2}]));
    assert_eq!(node.send("POST /subjects/a", &documented(1))["version"], 1);

    let listed = node.ok("GET /schemas?latestOnly=true&limit=2");
    assert_eq!(Vec::from_iter(listed.as_array().unwrap().iter().map(|it| &it["id"])), [2, 1]);
}

#[test]
fn errors_have_confluents_codes() {
    let mut node = Node::default();
    node.register("s", &field("int"));
    let none = Value::Null;
    let cases = [
        ("GET /subjects/t/versions", &none, 40401),
        ("GET /subjects/t/versions/1", &none, 40401),
        ("POST /subjects/t", &field("int"), 40401),
        ("DELETE /subjects/t", &none, 40401),
        ("DELETE /config/s", &none, 40401),
        ("GET /subjects/s/versions/2", &none, 40402),
        ("POST /compatibility/subjects/s/versions/2", &field("int"), 40402),
        ("GET /schemas/ids/2", &none, 40403),
        ("GET /schemas/guids/00000000-0000-0000-0000-000000000000", &none, 40403),
        ("POST /subjects/s", &field("long"), 40403),
        ("DELETE /subjects/s?permanent=true", &none, 40405),
        ("DELETE /subjects/s/versions/1?permanent=true", &none, 40407),
        ("GET /mode/s", &none, 40409),
        ("POST /subjects/s/versions", &field("string"), 40901),
        ("POST /subjects/s/versions", &field("unknown"), 42201),
        ("POST /subjects/s/versions", &json!({}), 42201),
        ("POST /subjects/s/versions", &json!({"schema": "{}", "schemaType": "XML"}), 42201),
        ("POST /subjects/s/versions", &with(field("long"), json!({"version": 3})), 42201),
        ("GET /subjects/s/versions/0", &none, 42202),
        ("GET /subjects/s/versions/2147483648", &none, 42202),
        ("PUT /config", &json!({"compatibility": "SIDEWAYS"}), 42203),
        ("PUT /config", &json!({"compatibilityLevel": "FULL"}), 42203),
        ("PUT /config", &json!({"compatibilityPolicy": "LOOSE"}), 42203),
        ("PUT /config", &json!({"compatibility": "FULL", "unknownSetting": true}), 42203),
        ("POST /subjects/s/versions", &with(field("long"), json!({"schemaTagsToAdd": [{"tags": ["PII"]}]})), 42201),
        ("PUT /mode", &json!({"mode": "OFF"}), 42204),
        ("POST /subjects/s/versions", &with(field("long"), json!({"id": 7})), 42205),
        ("POST /subjects/a%0Ab/versions", &field("int"), 42208),
        ("POST /subjects/:.c:/versions", &field("int"), 42208),
        ("POST /subjects/s/versions", &json!("text"), 400),
        ("GET /subjects/%FF/versions", &none, 400),
        ("GET /topics", &none, 404),
        ("PUT /subjects/s", &none, 405),
    ];
    for (line, body, code) in cases {
        node.refuse(line, body, code);
    }

    let mut form = request("POST /subjects/s/versions", &field("long"));
    form.headers_mut().insert("content-type", "text/plain; json".parse().unwrap());
    assert_eq!(node.respond(&form).status, 415);
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    // The candidates follow the versions float and long. Readers promote int to long, and both to float and double.
    let levels = [
        ("NONE", "int long float double string"),
        ("BACKWARD", "long float double"),
        ("BACKWARD_TRANSITIVE", "float double"),
        ("FORWARD", "int long"),
        ("FORWARD_TRANSITIVE", "int long"),
        ("FULL", "long"),
        ("FULL_TRANSITIVE", ""),
    ];
    let check = |history: [&str; 2], level: &str, accepted: &str| {
        for kind in ["int", "long", "float", "double", "string"] {
            let mut node = Node::default();
            node.send("PUT /config", &json!({"compatibility": "NONE"}));
            for old in history {
                node.register("s", &field(old));
            }
            node.send("PUT /config/s", &json!({"compatibility": level.to_lowercase()}));

            let candidate = avro(&json!([{"name": "f", "type": kind, "doc": "new"}]));
            let verdict = node.send("POST /compatibility/subjects/s/versions?verbose=true", &candidate);
            assert_eq!(verdict["is_compatible"], accepted.contains(kind), "{level}, {kind}: {verdict}");
            if accepted.contains(kind) {
                node.register("s", &candidate);
            } else {
                let message = node.refuse("POST /subjects/s/versions", &candidate, 40901);
                assert!(message.contains("R.f") && message.contains(verdict["messages"][0].as_str().unwrap()));
            }
        }
    };
    for (level, accepted) in levels {
        check(["float", "long"], level, accepted);
    }
    check(["int", "long"], "FORWARD_TRANSITIVE", "int");
}

#[test]
fn compatibility_is_tested_against_one_version() {
    let mut node = Node::default();
    let test = |node: &mut Node, version: &str| {
        node.send(&format!("POST /compatibility/subjects/s/versions/{version}"), &field("int"))
    };
    assert_eq!(test(&mut node, "latest"), json!({"is_compatible": true}));
    node.register("s", &field("int"));
    node.register("s", &field("long"));
    assert_eq!(["1", "2", "latest"].map(|it| test(&mut node, it)["is_compatible"] == true), [true, false, false]);

    node.ok("DELETE /subjects/s/versions/2");
    assert_eq!(test(&mut node, "latest")["is_compatible"], true);
}

#[test]
fn soft_and_permanent_deletes() {
    let mut node = Node::default();
    for doc in 1..=3 {
        node.register("s", &documented(doc));
    }
    node.send("PUT /config/s", &json!({"compatibility": "FULL"}));

    assert_eq!(node.ok("DELETE /subjects/s/versions/latest"), 3);
    node.fails("DELETE /subjects/s/versions/3", 40406);
    node.fails("GET /subjects/s/versions/3", 40402);
    node.refuse("POST /subjects/s", &documented(3), 40403);
    assert_eq!(node.send("POST /subjects/s?deleted=true", &documented(3))["version"], 3);
    assert_eq!(node.ok("GET /subjects/s/versions/3?deleted=true")["deleted"], true);
    assert_eq!(node.ok("GET /subjects/s/versions?deletedOnly=true"), json!([3]));
    assert_eq!(node.ok("GET /schemas/ids/3/versions"), json!([]));
    node.ok("GET /schemas/ids/3");

    assert_eq!(node.ok("DELETE /subjects/s"), json!([1, 2]));
    node.compact_and_restart();
    node.fails("DELETE /subjects/s", 40404);
    assert_eq!(node.ok("GET /config/s"), json!({"compatibilityLevel": "FULL"}));
    assert_eq!(node.ok("GET /subjects/s/versions?deleted=true&deletedAsNegative=true"), json!([-1, -2, -3]));
    assert_eq!([node.ok("GET /subjects"), node.ok("GET /subjects?deleted=true")], [json!([]), json!(["s"])]);

    assert_eq!(node.ok("DELETE /subjects/s/versions/2?permanent=true"), 2);
    node.fails("GET /schemas/ids/2", 40403);
    assert_eq!(node.ok("DELETE /subjects/s?permanent=true"), json!([1, 3]));
    assert_eq!(node.ok("GET /subjects?deleted=true"), json!([]));
    node.fails("GET /config/s", 40408);

    // Old records may still carry the ids 1 to 3.
    node.compact_and_restart();
    assert_eq!(node.register("s", &documented(4)), 4);
    assert_eq!(node.ok("GET /subjects/s/versions"), json!([1]));
}

#[test]
fn references_are_resolved_and_protect_their_targets() {
    let mut node = Node::default();
    node.refuse("POST /subjects/list/versions", &referrer("r", 1), 42201);
    node.register("r", &field("int"));
    let id = node.register("list", &referrer("r", -1));
    assert_eq!(node.ok(&format!("GET /schemas/ids/{id}"))["references"], reference("R", "r", 1)["references"]);
    assert_eq!(node.ok(&format!("GET /schemas/ids/{id}/schema?format=resolved"))["items"]["name"], "R");
    assert_eq!(node.ok("GET /subjects/r/versions/1/referencedby"), json!([id]));

    // A change inside the referenced type counts.
    node.register("other", &field("string"));
    assert!(node.refuse("POST /subjects/list/versions", &referrer("other", 1), 40901).contains("R.f"));

    node.fails("DELETE /subjects/r", 42206);
    node.fails("DELETE /subjects/r/versions/1", 42206);
    node.ok("DELETE /subjects/list");
    node.ok("DELETE /subjects/r");
    node.refuse("POST /subjects/new/versions", &referrer("r", 1), 42201);
    node.fails("DELETE /subjects/r?permanent=true", 42206);
    node.ok("DELETE /subjects/list?permanent=true");
    node.ok("DELETE /subjects/r?permanent=true");

    node.register("part", &json!({"schemaType": "JSON", "schema": r#"{"type":"integer"}"#}));
    let whole = json!({"schemaType": "JSON", "schema": r#"{"items":{"$ref":"part.json"}}"#});
    node.refuse("POST /subjects/whole/versions", &whole, 42201);
    node.refuse("POST /subjects/whole/versions", &with(whole.clone(), reference("part.json", "other", 1)), 42201);
    node.register("whole", &with(whole, reference("part.json", "part", 1)));
}

#[test]
fn chains_of_references_and_sizes_are_bounded() {
    let mut node = Node::default();
    let link = |index: i32| {
        let previous = reference("previous.json", &format!("s{}", index - 1), 1);
        with(json!({"schemaType": "JSON", "schema": "{}"}), if index == 0 { json!({}) } else { previous })
    };
    for index in 0..=100 {
        node.register(&format!("s{index}"), &link(index));
    }
    assert!(node.refuse("POST /subjects/s101/versions", &link(101), 42201).contains("chains of 100"));

    node.refuse("POST /subjects/s/versions", &documented("x".repeat(1 << 20)), 42201);
    let metadata = json!({"metadata": {"properties": {"a": "x".repeat(64 << 10)}}});
    node.refuse("POST /subjects/s/versions", &with(documented(1), metadata), 42209);
    let objects = |count: usize| json!({"sensitive": vec![json!({}); count]});
    node.send("PUT /config/s", &json!({"defaultMetadata": objects(1_000)}));
    let many = node.refuse("PUT /config/s", &json!({"defaultMetadata": objects(5_000)}), 42209);
    assert_eq!(node.refuse("POST /subjects/s", &with(documented(1), json!({"metadata": objects(5_000)})), 42209), many);
    node.refuse(&format!("POST /subjects/{}/versions", "s".repeat(1025)), &documented(1), 42208);
}

#[test]
fn normalization_ignores_the_order_of_attributes() {
    let mut node = Node::default();
    let [first, second] = [r#"{"type":"string","title":"t"}"#, r#"{"title":"t","type":"string"}"#]
        .map(|text| json!({"schemaType": "JSON", "schema": text}));
    node.register("s", &first);
    node.refuse("POST /subjects/s", &second, 40403);
    assert_eq!(node.send("POST /subjects/s/versions?normalize=true", &second)["id"], 1);

    node.send("PUT /config/t", &json!({"normalize": true}));
    assert_eq!([&first, &second].map(|body| node.register("t", body)), [2, 2]);
}

#[test]
fn configs_are_inherited_merged_and_deleted() {
    let mut node = Node::default();
    assert_eq!(node.send("PUT /config", &json!({"compatibility": "FULL"})), json!({"compatibility": "FULL"}));
    node.send("PUT /config", &json!({"normalize": true}));
    node.send("PUT /config/s", &json!({"compatibility": "NONE"}));
    node.send("PUT /config/:.__GLOBAL:", &json!({"compatibility": "FORWARD"}));
    node.compact_and_restart();

    assert_eq!(node.ok("GET /config"), json!({"compatibilityLevel": "FULL", "normalize": true}));
    assert_eq!(node.ok("GET /config/s"), json!({"compatibilityLevel": "NONE"}));
    assert_eq!(node.ok("GET /config/t?defaultToGlobal=true")["compatibilityLevel"], "FULL");
    assert_eq!(node.ok("GET /config/:.c:t?defaultToGlobal=true")["compatibilityLevel"], "FORWARD");
    assert_eq!(node.ok("DELETE /config/s"), json!({"compatibilityLevel": "NONE"}));
    assert_eq!(node.ok("DELETE /config")["compatibilityLevel"], "FULL");
    assert_eq!(node.ok("GET /config/s?defaultToGlobal=true")["compatibilityLevel"], "FORWARD");

    node.register("s", &documented(1));
    node.send("PUT /config/nickname", &json!({"alias": "s"}));
    assert_eq!(node.ok("GET /subjects/nickname/versions/1")["subject"], "s");
}

/// The responses are those of Confluent 8.3.1.
#[test]
fn a_change_of_a_config_returns_all_of_it_and_null_removes_a_setting() {
    let mut node = Node::default();
    node.send("PUT /config/s", &json!({"validateRules": false}));
    assert_eq!(node.ok("GET /config/s"), json!({"validateRules": false, "compatibilityLevel": "BACKWARD"}));

    let changes = json!({"compatibility": "FULL", "normalize": "true", "compatibilityPolicy": "strict"});
    let expected =
        json!({"compatibility": "FULL", "normalize": true, "compatibilityPolicy": "STRICT", "validateRules": false});
    assert_eq!(node.send("PUT /config/s", &changes), expected);

    let changes = json!({"compatibility": null, "normalize": null, "compatibilityPolicy": null});
    assert_eq!(node.send("PUT /config/s", &changes), json!({"validateRules": false}));
}

#[test]
fn a_subject_keeps_its_settings_until_its_last_version_is_gone() {
    let mut node = Node::default();
    node.register("s", &field("int"));
    node.send("PUT /config/s", &json!({"compatibility": "FULL"}));
    node.send("PUT /mode/s", &json!({"mode": "READWRITE"}));

    node.ok("DELETE /subjects/s/versions/1");
    assert_eq!(node.ok("GET /config/s")["compatibilityLevel"], "FULL");
    node.ok("GET /mode/s");

    node.ok("DELETE /subjects/s/versions/1?permanent=true");
    node.fails("GET /config/s", 40408);
    node.fails("GET /mode/s", 40409);
}

#[test]
fn validation_settings_take_effect() {
    let mut node = Node::default();
    let reserving =
        |names: &str| with(field("int"), json!({"metadata": {"properties": {"confluent:reserved": names}}}));
    node.register("unchecked", &reserving("f"));
    node.send("PUT /config/s", &json!({"validateFields": true}));
    node.register("s", &reserving("a, b"));
    assert!(node.refuse("POST /subjects/s/versions", &reserving("a,b,f"), 40901).contains("field f is in"));
    assert!(node.refuse("POST /subjects/s/versions", &reserving("a"), 40901).contains("field b is no longer"));

    let invalid = avro(&json!([{"name": "f", "type": "int", "default": "x"}]));
    node.refuse("POST /subjects/t/versions", &invalid, 42201);
    node.send("PUT /config/t", &json!({"validateNewSchemas": false}));
    node.register("t", &invalid);
}

#[test]
fn the_lenient_policy_admits_new_properties_of_an_open_object() {
    let object = |properties: Value| json!({"schemaType": "JSON", "schema": json!({"type": "object", "properties": properties}).to_string()});
    let mut node = Node::default();
    node.register("s", &object(json!({"a": {"type": "string"}})));
    let extended = object(json!({"a": {"type": "string"}, "b": {"type": "string"}}));
    node.refuse("POST /subjects/s/versions", &extended, 40901);

    node.send("PUT /config/s", &json!({"compatibilityPolicy": "LENIENT"}));
    node.register("s", &extended);
    node.refuse("POST /subjects/s/versions", &object(json!({"a": {"type": "null"}})), 40901);
}

#[test]
fn metadata_and_rules_are_stored_and_inherited() {
    let mut node = Node::default();
    let major = |number: &str| json!({"metadata": {"properties": {"major": number}}});
    let rules = json!({"domainRules": [{"name": "check", "kind": "CONDITION"}]});
    let config = json!({"compatibilityGroup": "major", "overrideMetadata": {"properties": {"owner": "a"}}});
    node.send("PUT /config/s", &config);

    let first = with(with(field("int"), major("1")), json!({"ruleSet": rules}));
    assert_eq!([&first, &first, &field("int")].map(|body| node.register("s", body)), [1, 1, 1]);
    node.refuse("POST /subjects/s/versions", &field("string"), 40901);
    assert_eq!(node.register("s", &with(field("string"), major("2"))), 2);
    assert_eq!(node.register("s", &major("3")), 3);

    node.compact_and_restart();
    let found = node.ok("GET /subjects/s/metadata?key=major&value=2");
    assert_eq!(found["metadata"], json!({"properties": {"major": "2", "owner": "a"}}));
    assert_eq!([&found["ruleSet"], &found["schema"]], [&rules, &node.ok("GET /schemas/ids/3")["schema"]]);
}

#[test]
fn read_only_modes_refuse_changes() {
    let mut node = Node::default();
    node.register("s", &documented(1));
    node.send("PUT /mode", &json!({"mode": "READONLY"}));
    assert_eq!(node.register("s", &documented(1)), 1);
    node.refuse("POST /subjects/s/versions", &documented(2), 42205);
    node.refuse("PUT /config/s", &json!({"compatibility": "NONE"}), 42205);
    node.fails("DELETE /subjects/s", 42205);
    node.fails("DELETE /subjects/s/versions/1", 42205);

    node.send("PUT /mode/s", &json!({"mode": "READWRITE"}));
    node.register("s", &documented(2));
    node.send("PUT /mode", &json!({"mode": "READONLY_OVERRIDE"}));
    node.refuse("POST /subjects/s/versions", &documented(3), 42205);
    assert_eq!(node.ok("DELETE /mode/s"), json!({"mode": "READWRITE"}));
    assert_eq!(node.ok("GET /mode/s?defaultToGlobal=true"), json!({"mode": "READONLY_OVERRIDE"}));
}

#[test]
fn an_import_keeps_ids_versions_texts_and_guids() {
    let mut node = Node::default();
    node.register("old", &documented(0));
    node.refuse("PUT /mode", &json!({"mode": "IMPORT"}), 42205);
    node.send("PUT /mode?force=true", &json!({"mode": "IMPORT"}));

    let text = r#"{"type": "fixed", "name": "a-b", "size": 1}"#;
    let imported = json!({"schema": text, "id": 100, "version": 7});
    assert_eq!(["s", "s", "t"].map(|subject| node.register(subject, &imported)), [100; 3]);
    let guid = "01234567-89ab-cdef-0123-456789abcdef";
    node.register("s", &with(field("int"), json!({"id": 50, "version": 3, "guid": guid})));

    for members in [json!({}), json!({"id": 100}), json!({"id": 9, "version": 7}), json!({"id": 9, "guid": guid})] {
        node.refuse("POST /subjects/s/versions", &with(field("long"), members), 42205);
    }

    node.send("PUT /mode", &json!({"mode": "READWRITE"}));
    node.compact_and_restart();
    assert_eq!(node.ok("GET /subjects/s/versions"), json!([3, 7]));
    assert_eq!(node.ok("GET /schemas/ids/100")["schema"], text);
    assert_eq!(node.ok(&format!("GET /schemas/guids/{guid}/ids")), json!([{"context": ".", "id": 50}]));
    assert_eq!(node.register("s", &json!({"schema": text})), 100);
    node.refuse("POST /subjects/new/versions", &json!({"schema": text}), 42201);
    assert_eq!(node.register("new", &documented(1)), 101);
}

#[test]
fn the_last_id_and_version_do_not_overflow() {
    let mut node = Node::default();
    node.send("PUT /mode/s", &json!({"mode": "IMPORT"}));
    node.register("s", &with(documented(1), json!({"id": i32::MAX, "version": i32::MAX})));
    node.refuse("POST /subjects/s/versions", &with(documented(2), json!({"id": 1})), 42205);
    node.refuse("POST /subjects/t/versions", &documented(2), 42205);
}

#[test]
fn contexts_have_their_own_ids() {
    let mut node = Node::default();
    assert_eq!([node.register("s", &documented(1)), node.register(":.c:r", &documented(2))], [1, 1]);
    assert_eq!(node.send("POST /contexts/c/subjects/list/versions", &referrer("r", 1))["id"], 2);

    assert_eq!(node.ok("GET /contexts"), json!([".", ".c"]));
    assert_eq!(node.ok("GET /subjects"), json!(["s", ":.c:list", ":.c:r"]));
    assert_eq!(node.ok("GET /subjects?subjectPrefix=:.:"), json!(["s"]));
    assert_eq!(node.ok("GET /contexts/.c/subjects"), json!([":.c:list", ":.c:r"]));
    let paths = ["1/schema", "1/schema?subject=other", "1/schema?subject=:.c:", "1/schema?subject=r"];
    assert_eq!(paths.map(|path| node.ok(&format!("GET /schemas/ids/{path}"))["doc"].clone()), ["1", "1", "2", "2"]);
    assert_eq!(node.ok("GET /contexts/c/schemas/ids/1/schema")["doc"], "2");
    node.fails("GET /schemas/ids/2", 40403);

    // A client follows the reference without its context.
    assert_eq!(node.ok("GET /subjects/r/versions/1")["subject"], ":.c:r");
    let guid = node.ok("GET /schemas/ids/2?subject=:.c:")["guid"].as_str().unwrap().to_owned();
    assert_eq!(node.ok(&format!("GET /schemas/guids/{guid}"))["references"][0]["subject"], ":.c:r");

    node.send("PUT /contexts/c/mode", &json!({"mode": "READONLY"}));
    node.refuse("POST /subjects/:.c:new/versions", &documented(3), 42205);
    node.register("new", &documented(3));
}

#[test]
fn one_text_in_two_formats_has_two_guids() {
    let mut node = Node::default();
    let text = r#"{"type":"string","title":"t"}"#;
    let guids = ["AVRO", "JSON"].map(|format| {
        node.send(&format!("POST /subjects/{format}/versions"), &json!({"schemaType": format, "schema": text}))
    });
    node.compact_and_restart();
    let found = guids.map(|it| node.ok(&format!("GET /schemas/guids/{}", it["guid"].as_str().unwrap())));
    assert_eq!(found.map(|it| it["schemaType"].clone()), [Value::Null, json!("JSON")]);
}

#[test]
fn an_idle_node_does_not_miss_a_removed_tombstone() {
    let mut node = Node::default();
    node.send("PUT /config/s", &json!({"compatibility": "NONE"}));
    let idle = std::mem::take(&mut node.replica);
    node.ok("DELETE /config/s");
    node.compact_and_restart();

    node.replica = idle;
    node.now += 2 * RELOAD_AFTER;
    node.fails("GET /config/s", 40408);
}

#[test]
fn a_recreated_topic_replaces_the_state() {
    let mut node = Node::default();
    node.register("old", &documented(1));
    let stale = std::mem::take(&mut node.replica);
    node.log = Log { incarnation: 2, ..Log::default() };
    node.register("a", &documented(2));
    node.register("b", &documented(3));

    node.replica = stale;
    assert_eq!(node.ok("GET /subjects"), json!(["a", "b"]));
}
