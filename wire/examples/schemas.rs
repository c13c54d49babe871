//! Prints all schemas or generates random messages, for comparison with Kafka by `tests/against_kafka/run`.
//!
//! Usage: `schemas print` or `schemas generate DIR COUNT`.

use std::path::Path;

use corelog_wire::field::{FieldSchema, FieldType};
use corelog_wire::version::VersionRange;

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

fn print_fields(path: &str, fields: &[FieldSchema]) {
    for field in fields {
        let name = field.name.split_once('.').map_or(field.name, |(_, name)| name);
        let tag = field.tag.map_or("none".into(), |tag| tag.to_string());
        let default = if field.default.is_empty() { "none" } else { field.default };
        let columns =
            [type_name(field.ty), range(field.versions), range(field.nullable), tag, field.ignorable.to_string()];
        println!("{path}.{name}\t{}\t{default}", columns.join("\t"));
        let inner = match field.ty {
            FieldType::Array(element) => *element,
            other => other,
        };
        if let FieldType::Struct { fields, .. } = inner {
            print_fields(&format!("{path}.{name}"), fields);
        }
    }
}

fn generate_into(dir: &Path, count: u64) -> std::io::Result<()> {
    for (entry, version) in corelog_wire_testing::every_version() {
        for number in 0..count {
            let mut choices = vec![0; if number == 0 { 0 } else { 400 }];
            fastrand::Rng::with_seed(number).fill(&mut choices);
            let bytes = corelog_wire_testing::generate(&entry, version, &choices, false);
            std::fs::write(dir.join(format!("{}-{version}-{number}", entry.name())), bytes)?;
        }
    }
    Ok(())
}

fn main() -> std::io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["print"] => {
            for entry in corelog_wire_testing::entries() {
                if let FieldType::Struct { name, fields } = entry.ty {
                    let api = entry.api;
                    let flexible = entry.api.flexible_from;
                    println!("{name}\t{}\t{}\t{flexible}", api.key, range(api.versions));
                    print_fields(name, fields);
                }
            }
            Ok(())
        }
        ["generate", dir, count] => generate_into(Path::new(dir), count.parse().map_err(std::io::Error::other)?),
        _ => Err(std::io::Error::other("usage: schemas print | schemas generate DIR COUNT")),
    }
}
