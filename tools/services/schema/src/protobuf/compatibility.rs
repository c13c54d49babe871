//! Whether one Protobuf schema can read the messages of another. Fields are matched by number, and types by name.

use std::collections::BTreeSet;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use super::Schema;
use super::relaxation::without_marks;
use crate::{Budget, REASONS_MAX, Result};

pub(crate) fn compare(reader: &Schema, writer: &Schema, budget: &mut Budget) -> Result<Vec<String>> {
    let [read, written] = [reader, writer].map(|schema| schema.written.package());
    if read != written {
        return Ok(vec![format!("the reader's package is \"{read}\" and the writer's is \"{written}\"")]);
    }

    let mut reasons = Vec::new();
    let mut pending: Vec<_> = writer.file.messages().collect();
    let mut seen = BTreeSet::new();
    while let Some(written) = pending.pop()
        && reasons.len() < REASONS_MAX
    {
        if !seen.insert(written.full_name().to_owned()) {
            continue;
        }
        let Some(read) = reader.file.parent_pool().get_message_by_name(written.full_name()) else {
            reasons.push(format!("{}: the reader lacks this message", written.full_name()));
            continue;
        };
        budget.spend(16 * (1 + read.fields().len() + written.fields().len()))?;
        compare_fields(&read, &written, &mut reasons);

        pending.extend(written.child_messages().filter(|child| !child.is_map_entry()));
        // Imported messages count if both sides use them.
        for field in written.fields().filter(|field| read.get_field(field.number()).is_some()) {
            pending.extend(value_kind(&field).as_message().cloned());
        }
    }
    Ok(reasons.iter().map(|reason| without_marks(reason)).collect())
}

fn compare_fields(reader: &MessageDescriptor, writer: &MessageDescriptor, reasons: &mut Vec<String>) {
    let mut refuse = |field: &FieldDescriptor, reason: &str| reasons.push(format!("{}: {reason}", field.full_name()));
    for read in reader.fields().filter(|it| it.is_required() && writer.get_field(it.number()).is_none()) {
        refuse(&read, "the writer lacks this required field");
    }
    let oneofs: BTreeSet<_> = reader.oneofs().map(|oneof| oneof.name().to_owned()).collect();
    for written in writer.fields() {
        let Some(read) = reader.get_field(written.number()) else {
            if written.is_required() {
                refuse(&written, "the reader lacks this required field");
            } else if oneof_of(&written).is_some_and(|oneof| oneofs.contains(oneof.name())) {
                refuse(&written, "the reader's oneof lacks this field");
            }
            continue;
        };
        if encoding(&read) != encoding(&written) {
            refuse(&read, &format!("the reader's {} cannot read the writer's {}", encoding(&read), encoding(&written)));
        } else if read.is_required() && !written.is_required() {
            refuse(&read, "only the reader requires this field");
        }
    }

    // Fields that the writer can set together must not exclude each other.
    for oneof in reader.oneofs() {
        let mut members = oneof.fields().filter_map(|field| writer.get_field(field.number()));
        let Some(first) = members.next() else { continue };
        if let Some(other) = members.find(|it| oneof_of(it).is_none() || oneof_of(it) != oneof_of(&first)) {
            refuse(&other, &format!("the writer can set it with {}, but the reader has both in a oneof", first.name()));
        }
    }
}

fn oneof_of(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field.containing_oneof().filter(|oneof| !oneof.is_synthetic())
}

/// Returns the type of a field, or of the values of a map.
fn value_kind(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        kind => kind,
    }
}

/// Returns a name that is the same for interchangeable types.
fn encoding(field: &FieldDescriptor) -> String {
    let number = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            return format!(
                "map<{}, {}>",
                encoding(&entry.map_entry_key_field()),
                encoding(&entry.map_entry_value_field())
            );
        }
        Kind::Message(message) if field.is_group() => return format!("group {}", message.full_name()),
        Kind::Message(message) => return format!("message {}", message.full_name()),
        Kind::String | Kind::Bytes => return "string or bytes".to_owned(),
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => "varint",
        Kind::Sint32 | Kind::Sint64 => "sint",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::Float => "float",
        Kind::Double => "double",
    };
    // Repeated numbers may be packed.
    if field.is_list() { format!("repeated {number}") } else { number.to_owned() }
}
