//! Differential test against Apache Kafka's own schemas and classes.
//!
//! It writes all schemas and a sample of messages to files, which the script `run` compares with Kafka.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::fs;
use std::path::Path;
use std::process::Command;

use corelog_wire::field::{FieldSchema, FieldType};
use corelog_wire::version::VersionRange;

const MESSAGES_PER_VERSION: u64 = 50;
/// Tagged fields from this tag on are Corelog's extensions. Kafka has no schema for them, but must still read the messages.
const FIRST_EXTENSION_TAG: u32 = 10_000;

fn type_name(ty: FieldType) -> String {
    match ty {
        FieldType::Bool => "bool".into(),
        FieldType::Int(size) => format!("int{}", 8 * size),
        FieldType::Uint16 => "uint16".into(),
        FieldType::Float64 => "float64".into(),
        FieldType::Uuid => "uuid".into(),
        FieldType::String => "string".into(),
        FieldType::Bytes => "bytes".into(),
        FieldType::Array(element) => format!("[]{}", type_name(*element)),
        FieldType::Struct { name, .. } => name.into(),
    }
}

fn range(versions: VersionRange) -> String {
    match versions {
        VersionRange::NONE => "none".into(),
        VersionRange { min, max: i16::MAX } => format!("{min}+"),
        VersionRange { min, max } => format!("{min}-{max}"),
    }
}

fn describe_fields(path: &str, fields: &[FieldSchema], lines: &mut Vec<String>) {
    for field in fields.iter().filter(|field| field.tag < Some(FIRST_EXTENSION_TAG)) {
        let name = field.name.split_once('.').map_or(field.name, |(_, name)| name);
        let tag = field.tag.map_or("none".into(), |tag| tag.to_string());
        let default = if field.default.is_empty() { "none" } else { field.default };
        let columns =
            [type_name(field.ty), range(field.versions), range(field.nullable), tag, field.ignorable.to_string()];
        lines.push(format!("{path}.{name}\t{}\t{default}", columns.join("\t")));

        let inner = match field.ty {
            FieldType::Array(element) => *element,
            other => other,
        };
        if let FieldType::Struct { fields, .. } = inner {
            describe_fields(&format!("{path}.{name}"), fields, lines);
        }
    }
}

/// Returns a line of tab-separated columns for each message and each field.
fn describe_schemas() -> String {
    let mut lines = Vec::new();
    for entry in corelog_wire_testing::entries() {
        if let FieldType::Struct { name, fields } = entry.ty {
            let api = entry.api;
            lines.push(format!("{name}\t{}\t{}\t{}", api.key, range(api.versions), api.flexible_from));
            describe_fields(name, fields, &mut lines);
        }
    }
    lines.join("\n")
}

fn write_messages(dir: &Path) {
    fs::create_dir(dir).unwrap();
    for (entry, version) in corelog_wire_testing::every_version() {
        for number in 0..MESSAGES_PER_VERSION {
            let mut choices = vec![0; if number == 0 { 0 } else { 400 }];
            fastrand::Rng::with_seed(number).fill(&mut choices);
            let bytes = corelog_wire_testing::generate(&entry, version, &choices, false);
            fs::write(dir.join(format!("{}-{version}-{number}", entry.name())), bytes).unwrap();
        }
    }
}

#[test]
#[ignore = "full tier"]
fn schemas_and_encodings_agree_with_kafka() {
    let dir = tempfile::tempdir().unwrap();
    let schemas = dir.path().join("schemas");
    let messages = dir.path().join("messages");
    fs::write(&schemas, describe_schemas()).unwrap();
    write_messages(&messages);

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/against_kafka/run");
    let output = Command::new(script).args([schemas, messages]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{report}{}", String::from_utf8_lossy(&output.stderr));
    print!("{report}");
}
