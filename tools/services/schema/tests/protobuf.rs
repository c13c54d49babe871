//! Protobuf's message indexes and JSON mapping. Where Java is named, it is Confluent's client 8.3.1.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_schema::framing::{Framed, prefix};
use corelog_schema::{Budget, Error, Format, JsonStyle, Schema, Validation};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;

const TEXT: &str = "syntax = 'proto3'; package p;
    message O { map<string, string> m = 1; message A { string a = 1; } message B { string b = 1; } }";
/// [`TEXT`] in Python's generated code.
const DESCRIPTOR: &str = "CgdvLnByb3RvEgFwImUKAU8SFgoBbRgBIAMoCzILLnAuTy5NRW50cnkaKAoGTUVudHJ5EgsKA2tleRgBIAEoCRINCg\
    V2YWx1ZRgCIAEoCToCOAEaDgoBQRIJCgFhGAEgASgJGg4KAUISCQoBYhgBIAEoCWIGcHJvdG8z";
/// Either of them, as Corelog 0.3.0 stored it.
const LEGACY: &str = r#"syntax = "proto3";
package p;
message O {
  map<string, string> m = 1;
  message A {
    string a = 1;
  }
  message B {
    string b = 1;
  }
}
"#;

fn parse(text: &str) -> Schema {
    Schema::parse(Format::Protobuf, text, &[], Validation::Strict, &mut Budget::default()).unwrap()
}

fn stored(text: &str, normalize: bool) -> Schema {
    parse(&parse(text).print(normalize).unwrap())
}

fn decode(schema: &Schema, record: &[u8]) -> String {
    schema.decode(&Framed::parse(record, None).unwrap(), JsonStyle::Standard).unwrap()
}

fn round_trip(schema: &Schema, json: &str) -> Result<String, Error> {
    let mut record = prefix(1);
    schema.encode(json.as_bytes(), JsonStyle::Standard, None, &mut record)?;
    Ok(decode(schema, &record))
}

#[test]
fn records_and_descriptors_count_messages_as_the_stored_text_does() {
    for (schema, order) in [
        (parse(TEXT), ["A", "B", "MEntry"]),
        (stored(TEXT, false), ["A", "B", "MEntry"]),
        (stored(DESCRIPTOR, false), ["MEntry", "A", "B"]),
        (stored(DESCRIPTOR, true), ["A", "B", "MEntry"]),
        // An old text keeps the indexes of its records, but is an ordinary text if it is registered anew.
        (parse(LEGACY), ["MEntry", "A", "B"]),
        (stored(LEGACY, false), ["A", "B", "MEntry"]),
    ] {
        let file =
            FileDescriptorProto::decode(&*BASE64_STANDARD.decode(schema.descriptor().unwrap()).unwrap()).unwrap();
        assert_eq!(Vec::from_iter(file.message_type[0].nested_type.iter().map(|it| it.name())), order);

        for (name, json) in [("A", r#"{"a":"v"}"#), ("B", r#"{"b":"v"}"#)] {
            let index = order.iter().position(|it| *it == name).unwrap() as u8;
            let mut record = prefix(1);
            schema.encode(json.as_bytes(), JsonStyle::Standard, Some(&format!("O.{name}")), &mut record).unwrap();
            assert_eq!(record[5..8], [4, 0, 2 * index]);
            assert_eq!(decode(&schema, &record), json);
        }
        assert_eq!(round_trip(&schema, r#"{"m":{"k":"v"}}"#).unwrap(), r#"{"m":{"k":"v"}}"#);
    }
}

#[test]
fn a_legacy_text_is_found_by_either_form() {
    for form in [TEXT, DESCRIPTOR] {
        assert_eq!(parse(form).identity(false), parse(LEGACY).identity(false));
        assert!(parse(form).has_indexes_of(&parse(LEGACY), false));
    }
}

#[test]
fn required_fields_must_be_present_at_any_depth() {
    let schema = parse(
        "message M { optional N one = 1; repeated N list = 2; map<string, N> named = 3;
           optional google.protobuf.Any any = 4; extensions 9; }
         message N { required int32 a = 1; optional int32 b = 2; } extend M { optional N more = 9; }",
    );
    for json in [
        r#"{"one":{"a":0}}"#,
        r#"{"list":[{"a":0}]}"#,
        r#"{"named":{"k":{"a":0}}}"#,
        r#"{"any":{"@type":"type.googleapis.com/N","a":0}}"#,
        r#"{"[more]":{"a":0}}"#,
    ] {
        round_trip(&schema, json).unwrap();
        let error = round_trip(&schema, &json.replace("\"a\"", "\"b\"")).unwrap_err();
        assert_eq!(error.to_string(), "the required field N.a is missing");
    }
    assert!(round_trip(&parse("message M { required int32 a = 1; }"), "{}").is_err());
}

/// The descriptor has `edition_defaults` for the editions 900 and 999. Java cannot load a text with `edition: 900`.
#[test]
fn unknown_enum_numbers_in_options_are_not_printed() {
    let text = parse("IiIKAU0SHQoBYRgBIAEoBUISogEGEgF4GIQHogEGEgF5GOcH").print(false).unwrap();
    assert!(text.contains(r#"{ value: "x" }"#) && text.contains("EDITION_PROTO3"), "{text}");
}

#[test]
fn json_is_read_and_printed_as_in_java() {
    for (fields, input, output) in [
        ("int32 userid = 1; int32 user_id = 2;", r#"{"userid":1,"user_id":2}"#, r#"{"userid":1,"userId":2}"#),
        ("int32 id = 1; int32 _id = 2;", r#"{"id":1,"_id":2}"#, r#"{"id":1,"Id":2}"#),
        ("int64 n = 1; repeated M l = 2; M m = 3; optional bool o = 4;", "{}", r#"{"n":"0","l":[]}"#),
        ("float f = 1;", r#"{"f":3.4028235e38}"#, r#"{"f":3.4028235e38}"#),
    ] {
        let schema = parse(&format!("syntax = 'proto3'; message M {{ {fields} }}"));
        for json in [input, output] {
            assert_eq!(round_trip(&schema, json).unwrap().replace("e+", "e"), output);
        }
    }
    assert!(round_trip(&parse("message M { optional float f = 1; }"), r#"{"f":3.5e38}"#).is_err());
}

/// The values are those of protobuf-java-util 4.33.2, except that Java keeps the spelling of 1.50.
#[test]
fn scalars_are_coerced_as_in_java() {
    for (kind, input, output) in [
        ("bool", r#""true""#, Some("true")),
        ("bool", r#""True""#, None),
        ("bool", "1", None),
        ("int32", r#""1e2""#, Some("100")),
        ("int32", r#""1.5""#, None),
        ("int32", "3e9", None),
        ("uint64", r#""1.0""#, Some(r#""1""#)),
        ("uint64", "18446744073709551615", Some(r#""18446744073709551615""#)),
        ("uint64", "18446744073709551616", None),
        ("int64", "-9223372036854775809", None),
        ("int64", r#""1.0000000000000000001""#, None),
        ("float", r#""1e39""#, None),
        ("double", r#""1e999""#, None),
        ("double", r#""-Infinity""#, Some(r#""-Infinity""#)),
        ("string", "1.50", Some(r#""1.5""#)),
        ("string", "true", Some(r#""true""#)),
        ("E", r#""1""#, Some(r#""B""#)),
        ("E", "1.0", Some(r#""B""#)),
    ] {
        let schema = parse(&format!("syntax = 'proto3'; message M {{ {kind} f = 1; }} enum E {{ A = 0; B = 1; }}"));
        let message = |value| format!(r#"{{"f":{value}}}"#);
        assert_eq!(round_trip(&schema, &message(input)).ok(), output.map(message), "{kind} {input}");
    }
}

/// Java keeps all digits of these.
#[test]
fn numbers_that_would_lose_digits_are_refused() {
    let schema = parse("syntax = 'proto3'; message M { string s = 1; int64 n = 2; }");
    for json in [r#"{"s":123456789012345678901234}"#, r#"{"n":9007199254740993.0}"#] {
        assert!(round_trip(&schema, json).is_err(), "{json}");
    }
}

#[test]
fn coercion_changes_neither_large_integers_nor_free_form_json() {
    let schema = parse(
        "syntax = 'proto3'; import 'google/protobuf/struct.proto'; import 'google/protobuf/wrappers.proto';
         message M { google.protobuf.BoolValue b = 1; int64 n = 2; google.protobuf.Value v = 3; }",
    );
    let message = |flag| format!(r#"{{"b":{flag},"n":"9007199254740993","v":{{"boolValue":"true"}}}}"#);
    assert_eq!(round_trip(&schema, &message(r#""true""#)).unwrap(), message("true"));
}

#[test]
fn zero_values_beyond_the_budget_are_omitted() {
    let schema = parse(&format!("syntax = 'proto3'; message M {{ repeated M l = 1; bool {} = 2; }}", "n".repeat(900)));
    let json = format!(r#"{{"l":[{}]}}"#, ["{}"; 2000].join(","));
    assert_eq!(round_trip(&schema, &json).unwrap(), json);
}
