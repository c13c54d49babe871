//! Fuzz targets for the schema parsers, record conversion and the schema registry.

use std::time::Duration;

use corelog_registry::{Operation, Page, Position, Record, Replica, Response, Step};
use corelog_schema::framing::{Framed, prefix};
use corelog_schema::{Budget, Error, Format, JsonStyle, Policy, STACK_BYTES, Schema, Validation};
use corelog_wire::ids::TopicId;

/// Separates the parts of an input. It does not occur in UTF-8.
const SEPARATOR: u8 = 0xff;

/// Runs `work` with the stack that the registry's threads have.
fn with_stack(work: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).expect("start a thread");
    });
}

/// The input is a schema, a second schema to compare it with, and a record as JSON or in the binary encoding.
///
/// The printed form of a schema must parse and print the same.
pub fn schema(format: Format, input: &[u8]) {
    let mut parts = input.splitn(3, |byte| *byte == SEPARATOR);
    let [first, second, record] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let parse = |text: &[u8]| {
        Schema::parse(format, &String::from_utf8_lossy(text), &[], Validation::Lenient, &mut Budget::default())
    };

    with_stack(|| {
        let Ok(schema) = parse(first) else { return };
        for normalize in [false, true] {
            let Ok(printed) = schema.print(normalize) else { continue };
            match parse(printed.as_bytes()) {
                Ok(again) => assert_eq!(again.print(normalize), Ok(printed)),
                Err(error) => assert_eq!(error, Error::TooComplex, "{printed}"),
            }
        }
        if let Ok(descriptor) = schema.descriptor() {
            let _ = parse(descriptor.as_bytes());
        }
        if let Ok(other) = parse(second) {
            let _ = schema.incompatibilities(&other, Policy::Strict, &mut Budget::default());
        }

        let mut encoded = prefix(1);
        if schema.encode(record, JsonStyle::Plain, None, &mut encoded).is_err() {
            encoded = [&prefix(1), record].concat();
        }
        let _ = schema.decode(&Framed::parse(&encoded, None).expect("it has a prefix"), JsonStyle::Plain);
    });
}

/// Each line of the input is a request, `METHOD PATH BODY`, or a record that another registry wrote, `RECORD KEY VALUE`.
///
/// Every request must complete without a server error, and a node that reads the topic anew must have the same schemas.
pub fn registry(input: &[u8]) {
    with_stack(|| {
        let replica = Replica::default();
        let mut log = Vec::new();
        for line in input.split(|byte| *byte == b'\n') {
            let mut parts = line.splitn(3, |byte| *byte == b' ');
            let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
            if method == b"RECORD" {
                log.push(Record { key: path.to_vec(), value: (!body.is_empty()).then(|| body.to_vec()) });
                continue;
            }
            let request = http::Request::builder().method(method).uri(path).header("content-type", "application/json");
            if let Ok(request) = request.body(body) {
                let response = respond(&request, &replica, &mut log);
                assert!(response.status < 500, "{}", response.body);
            }
        }

        let list = http::Request::get("/schemas?deleted=true").body(&[][..]).expect("the request is valid");
        assert_eq!(respond(&list, &replica, &mut log), respond(&list, &Replica::default(), &mut log));
    });
}

fn respond(request: &http::Request<&[u8]>, replica: &Replica, log: &mut Vec<Record>) -> Response {
    let now = Duration::ZERO;
    let mut operation = match Operation::new(request) {
        Ok(operation) => operation,
        Err(response) => return response,
    };
    loop {
        let end = Position { topic: TopicId::ZERO, offset: log.len() as i64 };
        match operation.poll(now, replica) {
            Step::FindEnd => operation.handle_end(now, replica, Some(end)),
            Step::Fetch(from) => {
                let records = (from.offset..).zip(log[from.offset as usize..].iter().cloned()).collect();
                operation.handle_page(now, replica, &Page { records, next: end.offset });
            }
            Step::CreateTopic => panic!("the topic exists"),
            Step::Append(_, records) => {
                log.extend(records);
                operation.handle_appended(now, replica);
            }
            Step::Respond(response) => return response,
        }
    }
}

/// Returns the seeds as (target, name, input).
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let avro = r#"{"type":"record","name":"a.R","aliases":["S"],"fields":[{"name":"n","type":"long","default":1},
        {"name":"e","type":{"type":"enum","name":"E","symbols":["A"],"default":"A"}},
        {"name":"m","type":{"type":"map","values":{"type":"array","items":{"type":"fixed","name":"F","size":1}}}},
        {"name":"next","type":["null","R"],"default":null}]}"#;
    let protobuf = r#"syntax = "proto2"; package p; import "google/protobuf/descriptor.proto";
        message M { map<string, int32> m = 3; reserved 9 to 11; extensions 100 to max; enum E { A = 0; }
          optional double n = 1 [default = 1.5, (note) = { n: 2 }]; oneof o { E e = 2; M next = 4; }
          repeated group G = 5 { required bytes b = 1 [default = "\x01"]; } }
        extend google.protobuf.FieldOptions { optional M note = 5000; } service S { rpc Call(M) returns (stream M); }"#;
    let json = r##"{"type":"object","required":["n"],"additionalProperties":false,"properties":{"next":{"$ref":"#"},
        "n":{"oneOf":[{"minimum":0,"multipleOf":2},{"enum":["a"]}]},"l":{"items":[{"pattern":"^\\d+$"}]}}}"##;
    let parsed = Schema::parse(Format::Protobuf, protobuf, &[], Validation::Strict, &mut Budget::default());
    let descriptor = parsed.expect("the seed is valid").descriptor().expect("it is Protobuf");

    let mut seeds = Vec::new();
    for (target, name, text, record) in [
        ("schema_avro", "record", avro, r#"{"n":1,"e":"A","m":{"k":["x"]},"next":null}"#),
        ("schema_protobuf", "text", protobuf, r#"{"n":1,"m":{"k":1},"next":{"e":"A"}}"#),
        ("schema_protobuf", "descriptor", &descriptor, r#"{"g":[{"b":"AA=="}]}"#),
        ("schema_json", "object", json, r#"{"n":2,"l":["1"]}"#),
    ] {
        seeds.push((target, name.to_owned(), [text, text, record].map(str::as_bytes).join(&SEPARATOR)));
    }

    let script = r#"POST /subjects/a/versions {"schema":"\"int\"","metadata":{"properties":{"k":"v"}}}
POST /contexts/c/subjects/b/versions?normalize=true {"schema":"\"long\"","references":[{"name":"n","subject":":.:a","version":-1}]}
RECORD {"keytype":"SCHEMA","subject":"a","version":2,"seq":2} {"id":1,"schemaType":"PROTOBUF","schema":"message M {}"}
GET /subjects/a/versions/2?format=serialized
PUT /config/a {"compatibility":"FULL_TRANSITIVE","alias":"a","defaultRuleSet":{"domainRules":[{"name":"r"}]}}
POST /compatibility/subjects/a/versions?verbose=true {"schema":"\"long\""}
PUT /mode/i {"mode":"IMPORT"}
POST /subjects/i/versions {"schemaType":"JSON","schema":"{}","id":7,"version":3}
DELETE /subjects/i/versions/latest
DELETE /subjects/i?permanent=true
RECORD {"keytype":"DELETE_SUBJECT","subject":"a"} {"version":1}
RECORD {"keytype":"CLEAR_SUBJECT","subject":null} {}
GET /schemas/ids/1/versions?subject=b&deleted=true"#;
    seeds.push(("schema_registry", "script".to_owned(), script.into()));
    seeds
}
