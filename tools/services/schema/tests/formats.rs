//! Conversion, printing and compatibility of each format, and mutated inputs.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use corelog_schema::framing::{Framed, prefix};
use corelog_schema::{Budget, Dependency, Error, Format, JsonStyle, Policy, Schema, Validation};

const AVRO: &str = r#"{"type":"record","name":"a.R",/* comment */"fields":[{"name":"n","type":"long"},
    {"name":"u","type":["int","string"]},{"name":"l","type":{"type":"array","items":"float"}},
    {"name":"next","type":["null","R"],"default":null}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; package p; import "google/protobuf/duration.proto";
    import "google/protobuf/descriptor.proto";
    message M { map<string, int32> m = 3; message Inner { string s = 1; } reserved 9 to 11;
      optional int32 n = 1 [(note) = { doc: "d" params: { key: "k" value: "v" } }];
      oneof o { Inner i = 2; google.protobuf.Duration time = 4; } }
    message Note { string doc = 1; map<string, string> params = 2; }
    extend google.protobuf.FieldOptions { Note note = 5000; }"#;
const JSON: &str = r##"{"type":"object","required":["n"],"additionalProperties":false,"properties":{
    "n":{"type":"integer","minimum":0},"s":{"type":"string","pattern":"^\\d+$"},"next":{"$ref":"#"}}}"##;
const SAMPLES: [(Format, &str, &str); 3] = [
    (Format::Avro, AVRO, r#"{"n":-2,"u":{"string":"x"},"l":[0.1],"next":{"n":1,"u":{"int":1},"l":[],"next":null}}"#),
    (Format::Protobuf, PROTOBUF, r#"{"n":0,"m":{"a":1},"time":"5s"}"#),
    (Format::Json, JSON, r#"{"n":1,"next":{"n":2,"s":"42"}}"#),
];

fn parse(format: Format, text: &str) -> Result<Schema, Error> {
    Schema::parse(format, text, &[], Validation::Strict, &mut Budget::default())
}

fn encode(schema: &Schema, json: &str) -> Result<Vec<u8>, Error> {
    let mut out = prefix(7);
    schema.encode(json.as_bytes(), JsonStyle::Plain, None, &mut out).map(|()| out)
}

#[test]
fn records_and_texts_survive_a_round_trip() {
    for (format, text, json) in SAMPLES {
        let schema = parse(format, text).unwrap();
        assert_eq!(
            schema.decode(&Framed::parse(&encode(&schema, json).unwrap(), None).unwrap(), JsonStyle::Plain).unwrap(),
            json
        );
        assert!(encode(&schema, r#"{"n":"x"}"#).is_err());
        for normalize in [false, true] {
            let printed = schema.print(normalize).unwrap();
            for form in [Some(printed.clone()), schema.descriptor().ok()].into_iter().flatten() {
                assert_eq!(parse(format, &form).unwrap().print(normalize).unwrap(), printed);
            }
        }
    }
    assert!(parse(Format::Protobuf, PROTOBUF).unwrap().print(false).unwrap().contains(r#"doc: "d""#));
}

/// As Confluent REST Proxy 8.3.1 stores it.
#[test]
fn avro_bytes_at_the_top_level_have_no_length() {
    let schema = parse(Format::Avro, r#""bytes""#).unwrap();
    let record = encode(&schema, r#""abÿ""#).unwrap();
    assert_eq!(record[5..], *b"ab\xff");
    assert_eq!(schema.decode(&Framed::parse(&record, None).unwrap(), JsonStyle::Plain).unwrap(), r#""abÿ""#);
}

/// The indexes of confluent-kafka 2.16.2, of @confluentinc/schemaregistry 1.10.1, and none as in KafkaJS's 4.1.0.
#[test]
fn message_indexes_of_all_clients_are_read() {
    let schema = parse(Format::Protobuf, &parse(Format::Protobuf, PROTOBUF).unwrap().print(true).unwrap()).unwrap();
    let decode = |bytes: &[u8]| {
        schema.decode(&Framed::parse(&[&prefix(1), bytes].concat(), None).unwrap(), JsonStyle::Plain).unwrap()
    };
    assert_eq!(decode(b"\x04\x00\x02\x0a\x01x"), r#"{"s":"x"}"#);
    assert_eq!(decode(b"\x04\x00\x00\x0a\x01x"), r#"{"s":"x"}"#);
    assert_eq!(decode(b"\x08\x05"), r#"{"n":5}"#);
}

/// confluent-kafka 2.16.2 and @confluentinc/schemaregistry 1.10.1 send no reference for these imports.
#[test]
fn common_imports_need_no_reference() {
    let text = r#"syntax = "proto3"; import "google/type/latlng.proto"; import "confluent/type/decimal.proto";
        message M { google.type.LatLng place = 1; confluent.type.Decimal amount = 2; }"#;
    let schema = parse(Format::Protobuf, text).unwrap();
    assert_eq!(parse(Format::Protobuf, &schema.descriptor().unwrap()).unwrap().print(false), schema.print(false));
    let record = encode(&schema, r#"{"place":{"longitude":2},"amount":{"scale":3}}"#).unwrap();
    assert!(record.ends_with(b"\x0a\x09\x11\0\0\0\0\0\0\0\x40\x12\x02\x18\x03"));

    // A reference takes precedence.
    let supplied = [("google/type/latlng.proto", "package google.type; message LatLng { optional int32 a = 1; }")];
    let supplied = supplied.map(|(name, text)| Dependency { name: name.to_owned(), text: text.to_owned() });
    for form in [text.to_owned(), schema.descriptor().unwrap()] {
        let schema = Schema::parse(Format::Protobuf, &form, &supplied, Validation::Strict, &mut Budget::default());
        assert!(encode(&schema.unwrap(), r#"{"place":{"a":1}}"#).unwrap().ends_with(b"\x0a\x02\x08\x01"));
    }
}

/// Confluent's Java serializer 8.3.1 sends the second text for a class that was generated from the first.
#[test]
fn the_place_of_a_oneof_makes_no_other_schema() {
    let texts = ["oneof how { string card = 1; } int64 cents = 2;", "int64 cents = 2; oneof how { string card = 1; }"];
    let [first, last] = texts.map(|it| parse(Format::Protobuf, &format!("syntax = 'proto3'; message Pay {{ {it} }}")));
    assert_eq!(first.unwrap().print(false), last.unwrap().print(false));
}

#[test]
fn changes_are_accepted_or_refused_with_their_place() {
    let cases = [
        (0, "\"long\"", "\"double\"", ""),
        (0, "\"long\"", "\"int\"", "a.R.n"),
        (1, "optional int32", "optional uint64", ""),
        (1, "optional int32", "optional sint32", "p.M.n"),
        (1, "optional int32", "repeated int32", "p.M.n"),
        (1, "Inner i = 2;", "", "p.M.i"),
        (1, "package p", "package q", "package"),
        (2, "\"integer\"", "\"number\"", ""),
        (2, "\"n\":{", "\"new\":{\"type\":\"null\"},\"n\":{", ""),
        (2, "\"minimum\":0", "\"minimum\":1", "#/n"),
        (2, "[\"n\"]", "[\"n\",\"s\"]", "\"s\""),
    ];
    for (sample, from, to, place) in cases {
        let (format, text, _) = SAMPLES[sample];
        let [old, new] = [text, &text.replace(from, to)].map(|text| parse(format, text).unwrap());
        let reasons = new.incompatibilities(&old, Policy::Strict, &mut Budget::default()).unwrap().concat();
        assert!(reasons.contains(place) && reasons.is_empty() == place.is_empty(), "{to}: {reasons}");
    }
}

/// Each schema accepts the first document and refuses the second. Python's jsonschema 4.26 agrees.
#[test]
fn json_schema_keywords_that_depend_on_their_surroundings() {
    let cases = [
        (r#""$id":"http://a/x/r","$ref":"../y/n","$defs":{"n":{"$id":"/y/n","type":"null"}}"#, "null", "1"),
        (r##""items":{"$id":"inner","$ref":"#/$defs/n","$defs":{"n":{"const":1}}},"$defs":{"n":false}"##, "[1]", "[2]"),
        (r#""anyOf":[{"properties":{"a":{"const":1}}},{}],"unevaluatedProperties":false"#, r#"{"a":1}"#, r#"{"a":2}"#),
        (r#""prefixItems":[{}],"contains":{"const":1},"unevaluatedItems":false"#, "[0,1]", "[0,1,2]"),
        (
            r##""$id":"http://a/r","$dynamicAnchor":"n","maxItems":1,"$ref":"list",
                "$defs":{"l":{"$id":"list","$dynamicAnchor":"n","items":{"$dynamicRef":"#n"}}}"##,
            "[[1]]",
            "[[1,2]]",
        ),
    ];
    for (keywords, valid, invalid) in cases {
        let text = format!(r#"{{"$schema":"https://json-schema.org/draft/2020-12/schema",{keywords}}}"#);
        let schema = parse(Format::Json, &text).unwrap();
        assert_eq!([valid, invalid].map(|json| encode(&schema, json).is_ok()), [true, false], "{keywords}");
    }
}

#[test]
fn json_schemas_evolve_around_keywords_that_are_hard_to_compare() {
    let cases = [
        (r#"{"maxProperties":3,"anyOf":[{"required":["a"]},{"required":["b"]}]}"#, "3", "4", true),
        (r#"{"maxProperties":3,"anyOf":[{"required":["a"]},{"required":["b"]}]}"#, "\"b\"", "\"c\"", false),
        (r#"{"enum":["a",1],"type":"string","title":"old"}"#, "old", "new", true),
        (r#"{"properties":{"a":{"minimum":1}},"patternProperties":{"a":{"maximum":3}}}"#, "3", "4", true),
        (r##"{"not":{"$ref":"#/definitions/a"},"definitions":{"a":{"const":1}}}"##, "1", "2", false),
        (r#"{"properties":{"a":{"maximum":3}},"unevaluatedProperties":false}"#, "3", "4", true),
        (r#"{"properties":{"a":{}},"unevaluatedProperties":false}"#, r#""a":{}"#, "", false),
        (r#"{"patternProperties":{"a":{}},"additionalProperties":false}"#, "{}", r#"{},"b":{"const":1}"#, false),
        (r#"{"if":{"required":["a"]},"then":{"description":"old","required":["b"]}}"#, "old", "new", true),
        (r#"{"not":{"type":"null"}}"#, r#""type""#, r#""connect.index":1,"type""#, true),
        (r#"{"not":{"properties":{"description":{"const":1}}}}"#, "1", "2", false),
        (r#"{"not":{"const":{"description":"old"}}}"#, "old", "new", false),
        (r##"{"propertyNames":{"$ref":"#/$defs/K"},"$defs":{"K":{"enum":["a"]}}}"##, r#""a""#, r#""a","b""#, true),
        (r#"{"propertyNames":{"enum":["a","b"]}}"#, r#","b""#, "", false),
        (r#"{"maximum":9223372036854775807}"#, "807", "806", false),
        (r#"{"minimum":-9223372036854775807}"#, "807", "808", true),
        (r#"{"multipleOf":10000000000000001}"#, "10000000000000001", "2", false),
        (r#"{"type":"integer"}"#, "}", r#","multipleOf":1}"#, true),
        (r#"{"type":"number"}"#, "}", r#","multipleOf":1}"#, false),
        (r#"{"type":"array"}"#, "}", r#","uniqueItems":false}"#, true),
        (r#"{"uniqueItems":false}"#, "false", "true", false),
        (r#"{"if":{"required":["a"]},"then":{"properties":{"b":{"enum":[1]}}}}"#, "1", "1,2", true),
        (r#"{"if":{"required":["a"]},"else":{"properties":{"b":{"enum":[1,2]}}}}"#, "1,2", "1", false),
        (r#"{"if":{"enum":[1]},"then":false}"#, "1", "1,2", false),
        (r#"{"not":{"required":["a","b"]}}"#, r#""a","b""#, r#""b","a""#, true),
        (r#"{"not":{"required":["a","b"]}}"#, r#","b""#, "", false),
        (r#"{"not":{"type":"number"}}"#, "number", "integer", true),
        (r#"{"not":{"type":"integer"}}"#, "integer", "number", false),
        (r#"{"dependencies":{"a":["b"],"c":["d"]}}"#, r#","c":["d"]"#, "", true),
        (r#"{"dependencies":{"a":["b","c"]}}"#, r#","c""#, "", true),
        (r#"{"dependencies":{"a":["b"]}}"#, "]", r#","c"]"#, false),
        (r#"{"dependencies":{"a":["b"]}}"#, "]", r#"],"c":["d"]"#, false),
        (r#"{"dependencies":{"a":{"maxProperties":3}}}"#, "3", "4", true),
        (r#"{"dependencies":{"a":{"maxProperties":3}}}"#, "3", "2", false),
    ];
    for (text, from, to, is_compatible) in cases {
        let [old, new] = [text, &text.replace(from, to)].map(|text| parse(Format::Json, text).unwrap());
        let reasons = new.incompatibilities(&old, Policy::Strict, &mut Budget::default()).unwrap();
        assert_eq!(reasons.is_empty(), is_compatible, "{text}, {to}: {reasons:?}");
    }
}

/// `p` passes through another branch after `A` has failed. `B` passed meanwhile, but only on the assumption that `A` would.
#[test]
fn a_recursive_json_schema_is_not_accepted_on_a_refuted_assumption() {
    let [old, new] = [(r##"{"$ref":"#/$defs/A"}"##, "string"), (r##"{"anyOf":[{"$ref":"#/$defs/A"},{}]}"##, "null")]
        .map(|(p, v)| {
            let text = r##"{"properties":{"p":P,"q":{"$ref":"#/$defs/B"}},"$defs":{
            "A":{"properties":{"b":{"$ref":"#/$defs/B"},"v":{"type":"V"}}},
            "B":{"properties":{"a":{"$ref":"#/$defs/A"}}}}}"##;
            parse(Format::Json, &text.replace('P', p).replace('V', v)).unwrap()
        });
    assert!(new.incompatibilities(&old, Policy::Strict, &mut Budget::default()).unwrap().concat().contains("#/q/a/v"));
}

#[test]
fn patterns_are_bounded() {
    let check = |pattern: &str, text: &str| {
        let schema = parse(Format::Json, &serde_json::json!({"pattern": pattern}).to_string()).unwrap();
        encode(&schema, &format!("\"{text}\"")).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!([check(r"(?i)^[a-z]+\d$", "Ab1"), check(r"^\p{Lu}\p{Ll}+[^a]$", "Éé!")], [Ok(()), Ok(())]);
    for pattern in [r"(?i)\p{Greek}", "(?si:é)", "(?i)[^a]", r"(?i)\D"] {
        assert!(check(pattern, "é").unwrap_err().contains("not supported"), "{pattern}");
    }
    assert!(check(&"a".repeat(8193), "").unwrap_err().contains("8192 bytes"));
    assert_eq!(check(&r"\p{Ogham}".repeat(200), ""), Err(Error::TooComplex.to_string()));

    // A search is charged by the lengths of the text and the unrolled pattern, although this one would be quick.
    assert_eq!(check("[a-z]{1,4000}", &"a".repeat(4000)), Ok(()));
    assert_eq!(check("[a-z]{1,4000}", &"a".repeat(100_000)), Err(Error::TooComplex.to_string()));
    assert_eq!(check("^[a-z0-9+/]*={0,2}$", &"a".repeat(900_000)), Ok(()));
}

fn matches(pattern: &str, text: &str) -> Result<bool, Error> {
    let schema = parse(Format::Json, &serde_json::json!({"pattern": pattern}).to_string()).unwrap();
    match encode(&schema, &format!("\"{text}\"")) {
        Err(error) if error.to_string().contains("violates") => Ok(false),
        result => result.map(|_| true),
    }
}

#[test]
fn patterns_may_have_large_counts() {
    for (pattern, max) in [
        (r"^\p{L}{1,255}$", 255),
        (r"(^\p{L}{255}$)", 255),
        (r"^.{1,4096}$", 4096),
        (r"^[\s\S]{0,65535}$", 65535),
        (r"^(?!aws:)[\p{L}\p{N}]{1,128}$", 128),
    ] {
        assert_eq!([max, max + 1].map(|it| matches(pattern, &"é".repeat(it))), [Ok(true), Ok(false)], "{pattern}");
    }
    assert_eq!(matches("^((a?){99999}){99999}$", "a"), Err(Error::TooComplex));
}

/// The prefix matches only the empty text, but is too large for an automaton.
#[test]
fn patterns_with_large_counts_agree_with_those_without() {
    let mut random = fastrand::Rng::with_seed(1);
    let parts = ["a", "é?", ".", "[^a]+", "(a|ab|){2,3}", "(a*b?)*", r"\b", "(?=.*b)", "(?!a)", "$", "b{0}"];
    for _ in 0..300 {
        let pattern: String = (0..3).map(|_| random.choice(parts).unwrap()).collect();
        let text: String = (0..random.usize(..6)).map(|_| random.choice(['a', 'b', 'é']).unwrap()).collect();
        let [small, large] = ["^", "^x{0,99999}"].map(|prefix| matches(&format!("{prefix}{pattern}"), &text).unwrap());
        assert_eq!(small, large, "{pattern}, {text}");
    }
}

#[test]
fn escaped_angle_brackets_are_literals() {
    assert_eq!(["<a>", "a"].map(|text| matches(r"^\<a\>$", text)), [Ok(true), Ok(false)]);
}

#[test]
fn the_branches_of_a_one_of_may_differ_only_by_format() {
    for (branches, json, is_valid) in [
        (r#"{"format":"date"},{"format":"date-time"}"#, r#""2020-01-01""#, true),
        (r#"{"items":{"format":"ipv4"}},{"items":{"format":"ipv6"}}"#, r#"["1.2.3.4"]"#, true),
        (r#"{"format":"date"},{"format":"date-time"}"#, "1", false),
        (r#"{"format":"date"},{"type":"string"},{"minLength":1}"#, r#""a""#, false),
    ] {
        let schema = parse(Format::Json, &format!(r#"{{"oneOf":[{branches}]}}"#)).unwrap();
        assert_eq!(encode(&schema, json).is_ok(), is_valid, "{branches}");
    }
}

#[test]
fn patterns_may_look_around() {
    let check = |pattern: &str, text: &str| {
        let schema = parse(Format::Json, &serde_json::json!({"pattern": pattern}).to_string()).unwrap();
        encode(&schema, &format!("\"{text}\"")).map(drop).map_err(|error| error.to_string())
    };
    for (pattern, valid, invalid) in [
        (r"^(?=.*[A-Z])(?=.*\d).{8,}$", "Secret123", "secret123"),
        (r"^(?!\.)(?!.*\.\.)[\w.+-]+@([a-z0-9][a-z0-9-]*\.)+[a-z]{2,}$", "a.b@mail.example", "a..b@mail.example"),
        (r"^((?!draft).)*$", &"final ".repeat(30), "a draft"),
        (r"(?<!-)\b\d+$", "a 12", "a -12"),
        (r"^(\w)\1$", "aa", "ab"),
    ] {
        assert_eq!(check(pattern, valid), Ok(()), "{pattern}");
        assert!(check(pattern, invalid).unwrap_err().contains("violates"), "{pattern}");
    }

    // The work is estimated before the search, which here would be quick.
    assert_eq!(check("^(?:(?=.*b).)*$", &"a".repeat(10_000)), Err(Error::TooComplex.to_string()));
}

/// Confluent 8.3.1 registers each of these, and serves it as a descriptor.
#[test]
fn protobuf_follows_the_registry_where_protoc_is_stricter() {
    let meta = r#"[(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }] }]"#;
    let cases = [
        (&*format!("message M {{ int32 a = 1 {meta}; }}"), r#"{"a":1}"#, "connect.type"),
        (
            "message M { int32 a = 1 [(other.x) = { b: [1, 2] }, (other.y).z = -1.5]; }",
            r#"{"a":1}"#,
            "(other.y).z = -1.5",
        ),
        ("import 'other/x.proto'; option java_package = 5; message M {}", "{}", "java_package = 5"),
        ("message M { string _id = 1; string id = 2; string ID = 3; }", r#"{"_id":"a","id":"b","ID":"c"}"#, " ID = 3"),
        ("message M { string id = 1; string _id = 2; }", r#"{"id":"a","_id":"b"}"#, " _id = 2"),
        ("package db-1.2024.t; message M { db-1.2024.t.N n = 1; } message N {}", r#"{"n":{}}"#, " .db-1.2024.t.N n"),
        (
            "message M { repeated F f = 1; } enum E { A = 0; } enum F { B = 0; A = 1; }",
            r#"{"f":["A","B"]}"#,
            "  A = 1;",
        ),
        ("message M { E e = 1; } enum E { A = 1; B = 1; }", r#"{"e":"A"}"#, "true;\n  A = 1;"),
        ("message M { reserved 1; oneof a { int32 a = 1; } }", r#"{"a":1}"#, "reserved 1;\n  oneof a {"),
        ("option go_package = 'a\nb\\d'; message M {}", "{}", r#""a\012bd""#),
        (
            "package google.protobuf; message Duration { Duration half = 1; }",
            r#"{"half":{}}"#,
            " .google.protobuf.Duration half",
        ),
    ];
    for (declarations, json, expected) in cases {
        let schema = parse(Format::Protobuf, &format!("syntax = 'proto3'; {declarations}")).unwrap();
        let printed = schema.print(false).unwrap();
        assert!(printed.contains(expected), "{printed}");

        let again = parse(Format::Protobuf, &printed).unwrap();
        assert_eq!(again.print(false).unwrap(), printed);
        assert_eq!(again.incompatibilities(&schema, Policy::Strict, &mut Budget::default()), Ok(Vec::new()));

        let record = encode(&schema, json).unwrap();
        let described = parse(Format::Protobuf, &schema.descriptor().unwrap()).unwrap();
        let decoded = described.decode(&Framed::parse(&record, None).unwrap(), JsonStyle::Plain).unwrap();
        assert_eq!(decoded.replace(r#""e":"B""#, r#""e":"A""#), json);

        // Only options without a definition are missing from the descriptor.
        assert_eq!(described.print(false).unwrap() == printed, !declarations.contains("other"), "{printed}");
    }
}

/// Both forms occur in files that protoc compiles: in `descriptor.proto`, and with `message_set_wire_format`.
#[test]
fn extension_ranges_survive_a_round_trip() {
    for range in ["5 [verification = UNVERIFIED]", "5 to max"] {
        let text = format!("message M {{ option message_set_wire_format = true; extensions {range}; }}");
        let printed = parse(Format::Protobuf, &text).unwrap().print(false).unwrap();
        assert!(printed.contains(range), "{printed}");
    }
}

/// Confluent 8.3.1 refuses the first two, and cannot serve the others as descriptors.
#[test]
fn protobuf_that_no_client_can_load_is_refused() {
    for fields in
        ["Missing a = 1;", "string 1a = 1;", "int32 a = 1; int32 b = 1;", "int32 a = 1; int32 a = 2;", "int32 a-b = 1;"]
    {
        assert!(parse(Format::Protobuf, &format!("syntax = 'proto3'; message M {{ {fields} }}")).is_err(), "{fields}");
    }
}

/// As in Confluent 8.4. Draft 2020-12 would apply the keyword beside the reference, and has no array of items.
#[test]
fn the_default_json_schema_draft_is_7() {
    let text = r##"{"items":[{"$ref":"#/definitions/n","maximum":0}],"definitions":{"n":{"type":"number"}}}"##;
    let schema = parse(Format::Json, text).unwrap();
    assert_eq!(["[1]", "[null]"].map(|json| encode(&schema, json).is_ok()), [true, false]);
}

/// Confluent 8.4 stores this form if the client's descriptor was not normalized.
#[test]
fn a_spelled_out_map_entry_is_a_map() {
    let spelled = "syntax = 'proto3'; message M { repeated MEntry m = 1;
        message MEntry { option map_entry = true; string key = 1; int32 value = 2; } }";
    let short = "syntax = 'proto3'; message M { map<string, int32> m = 1; }";
    let [spelled, short] = [spelled, short].map(|text| parse(Format::Protobuf, text).unwrap());
    assert_eq!(spelled.print(false), short.print(false));
    assert_eq!(short.incompatibilities(&spelled, Policy::Strict, &mut Budget::default()), Ok(Vec::new()));
}

#[test]
fn protobuf_beyond_the_limits_is_refused() {
    let refuse = |text: &str| parse(Format::Protobuf, text).unwrap_err().to_string();
    assert!(refuse("message Unused { option map_entry = true; }").contains("a map entry has"));
    assert!(refuse(&format!("service {} {{}}", "S".repeat(1024))).contains("a full name"));
    assert!(refuse(&format!("// {}", "é".repeat(2049))).contains("not ASCII"));
    assert!(refuse(&format!("package {}p;", "p.".repeat(33))).contains("too deeply nested"));

    // Public imports are charged for every path through them.
    let steps_suffice = |keyword: &str| {
        let files = [("a", String::new()), ("b", format!("import {keyword} 'a';").repeat(300))];
        let files = files.map(|(name, text)| Dependency { name: name.to_owned(), text });
        let mut budget = Budget::default();
        Schema::parse(Format::Protobuf, "import 'b';", &files, Validation::Strict, &mut budget).unwrap();
        budget.spend((8 << 20) - 50_000).is_ok()
    };
    assert_eq!(["", "public"].map(steps_suffice), [true, false]);
}

#[test]
fn nothing_is_loaded_and_empty_items_are_bounded() {
    assert!(parse(Format::Json, r#"{"$ref":"file:///dev/null"}"#).is_err());
    assert!(parse(Format::Protobuf, r#"import "Cargo.toml";"#).is_ok(), "the file would not parse");
    let nulls = parse(Format::Avro, r#"{"type":"array","items":"null"}"#).unwrap();
    assert_eq!(
        nulls.decode(&Framed::parse(b"\0\0\0\0\x01\x80\x80\x10\0", None).unwrap(), JsonStyle::Plain),
        Err(Error::TooComplex)
    );
}

#[test]
fn mutated_schemas_and_records_cause_no_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut mutate = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        let [to, from] = [(); 2].map(|()| random.usize(..bytes.len()));
        bytes[to] = bytes[from];
        bytes
    };
    for (format, text, json) in SAMPLES {
        let schema = parse(format, text).unwrap();
        let record = encode(&schema, json).unwrap();
        for form in [Some(text.to_owned()), schema.descriptor().ok()].iter().flatten().flat_map(|form| [form; 100]) {
            let _ = Framed::parse(&mutate(&record), None).map(|framed| schema.decode(&framed, JsonStyle::Plain));
            let Ok(mutant) = parse(format, str::from_utf8(&mutate(form.as_bytes())).unwrap()) else { continue };
            let printed = mutant.print(false).unwrap();
            let again = parse(format, &printed).unwrap();
            assert_eq!(again.print(false).unwrap(), printed);
            assert_eq!(
                again.incompatibilities(&mutant, Policy::Strict, &mut Budget::default()),
                Ok(Vec::new()),
                "{printed}"
            );
        }
    }
}

/// As in the decoder of Avro 1.12.2, except that Java rounds an integer that a float cannot hold.
#[test]
fn avro_integers_may_be_spelled_as_floats() {
    let encoded = |schema, json| encode(&parse(Format::Avro, schema).unwrap(), json);
    assert_eq!(encoded(r#""int""#, "1e2").unwrap(), encoded(r#""int""#, "100").unwrap());

    let union = r#"["long","double"]"#;
    assert_eq!(encoded(union, r#"{"long":1.0}"#).unwrap(), encoded(union, "1").unwrap());
    assert_eq!(encoded(union, "1.0").unwrap(), encoded(union, r#"{"double":1}"#).unwrap());

    for (schema, json) in [(r#""int""#, "1.5"), (r#""int""#, "3e9"), (r#""long""#, "9007199254740993.0")] {
        assert!(encoded(schema, json).is_err(), "{json}");
    }
}

#[test]
fn doubles_keep_every_bit() {
    let avro = parse(Format::Avro, r#""double""#).unwrap();
    let protobuf = parse(Format::Protobuf, "message M { optional double f = 1; }").unwrap();
    let mut random = fastrand::Rng::with_seed(1);

    for _ in 0..1000 {
        let value = random.f64() * 100.0;
        for (schema, json) in [(&avro, value.to_string()), (&protobuf, format!(r#"{{"f":{value}}}"#))] {
            assert!(encode(schema, &json).unwrap().ends_with(&value.to_le_bytes()), "{json}");
        }
    }
}

#[test]
fn avro_unions_prefer_a_branch_that_keeps_the_number() {
    for (union, number, branch) in [
        (r#"["float","double"]"#, "0.1", "float"),
        (r#"["float","double"]"#, "1e300", "double"),
        (r#"["float","double"]"#, "0.123456789012", "double"),
        (r#"["long","float"]"#, "16777217.0", "long"),
        (r#"["float","double","long"]"#, "9007199254740993", "long"),
    ] {
        let schema = parse(Format::Avro, union).unwrap();
        let wrapped = format!(r#"{{"{branch}":{number}}}"#);
        assert_eq!(encode(&schema, number).unwrap(), encode(&schema, &wrapped).unwrap(), "{union} {number}");
    }
}

#[test]
fn records_of_too_many_objects_are_refused() {
    let avro = r#"{"type":"record","name":"M","fields":[{"name":"l","type":{"type":"array","items":"M"}}]}"#;
    for (count, expected) in [(10_000, Ok(())), (200_000, Err(Error::TooComplex))] {
        let json = format!(r#"{{"l":[{}]}}"#, vec![r#"{"l":[]}"#; count].join(","));

        for (format, text, payload) in [
            // Blocks of one empty record, and the end of the array.
            (Format::Avro, avro, [[2, 0].repeat(count), vec![0]].concat()),
            // The message index, and empty messages in field 1.
            (Format::Protobuf, "message M { repeated M l = 1; }", [vec![0], [10, 0].repeat(count)].concat()),
            (Format::Json, "{}", json.clone().into_bytes()),
        ] {
            let schema = parse(format, text).unwrap();
            assert_eq!(encode(&schema, &json).map(drop), expected, "{format:?}");

            let record = [prefix(7), payload].concat();
            let decoded = schema.decode(&Framed::parse(&record, None).unwrap(), JsonStyle::Plain);
            assert_eq!(decoded.map(drop), expected, "{format:?}");
        }
    }

    let braces = format!(r#""\"{}""#, "{".repeat(200_000));
    encode(&parse(Format::Json, "{}").unwrap(), &braces).unwrap();
}
