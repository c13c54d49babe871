//! Message indexes: the path to a record's message in its file.
//!
//! Java counts the messages in the text of a schema, and Python those in its descriptor, which include the entry types of
//! maps. Both agree because the entry type of a `map` field is placed after the other messages, and an entry type that
//! precedes one of them is spelled out in the text. JavaScript never counts entry types.

use std::collections::BTreeSet;

use prost_reflect::MessageDescriptor;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use super::Schema;
use super::walk::for_each_message;
use crate::framing::{read_zigzag, write_zigzag};

/// Moves the entry types of `map` fields after the other messages, unless Corelog 0.3.0 has printed `text`.
///
/// That version never spelled out an entry type, and counted it at the place of its field. Stored records depend on that.
/// Returns whether an entry type has kept such a place.
pub(super) fn place_map_entries(file: &mut FileDescriptorProto, text: &str) -> bool {
    // Later versions and other registries print an empty line in any file that has entry types to move.
    let is_legacy_text = text.starts_with("syntax = \"")
        && text.ends_with("\n}\n")
        && !text.contains("\n\n")
        && !text.contains("option map_entry");

    // The option of a spelled-out entry type is not interpreted yet.
    let is_generated = |message: &DescriptorProto| message.options.as_ref().is_some_and(|it| it.map_entry());
    let mut has_legacy_indexes = false;
    for_each_message(&mut file.message_type, &mut |message| {
        if is_legacy_text {
            has_legacy_indexes |= !message.nested_type.is_sorted_by_key(is_generated);
        } else {
            message.nested_type.sort_by_key(is_generated);
        }
    });
    has_legacy_indexes
}

pub(super) fn write_indexes(message: &MessageDescriptor, out: &mut Vec<u8>) {
    // The path alternates between field numbers of descriptor.proto and indexes.
    match message.path() {
        [_, 0] => out.push(0),
        path => {
            write_zigzag(path.len() as i64 / 2, out);
            path.iter().skip(1).step_by(2).for_each(|index| write_zigzag((*index).into(), out));
        }
    }
}

/// Returns `None` unless `input` starts with the indexes of a message.
pub(super) fn read_indexes(schema: &Schema, input: &mut &[u8]) -> Option<MessageDescriptor> {
    let count = read_zigzag(input).ok()?;
    if count == 0 {
        return schema.file.messages().next();
    }

    let mut next_index = || usize::try_from(read_zigzag(input).ok()?).ok();
    let mut message = schema.file.messages().nth(next_index()?)?;
    for _ in 1..u64::try_from(count).ok()? {
        message = nested_message(&message, next_index()?)?;
    }
    Some(message)
}

fn nested_message(parent: &MessageDescriptor, index: usize) -> Option<MessageDescriptor> {
    let child = parent.child_messages().nth(index)?;
    if !child.is_map_entry() {
        return Some(child);
    }

    // No record is a map entry. The writer has skipped the entry types, or has counted them before the other messages.
    let (entries, others): (Vec<_>, Vec<_>) = parent.child_messages().partition(MessageDescriptor::is_map_entry);
    others.get(index).or_else(|| others.get(index.checked_sub(entries.len())?)).cloned()
}

/// See [`crate::Schema::has_indexes_of`].
pub(crate) fn has_indexes_of(schema: &Schema, stored: &Schema, normalize: bool) -> bool {
    let printed = if schema.folds_map_entries(normalize) { BTreeSet::new() } else { counted_entries(schema) };

    // Clients of either kind may have registered a legacy text, and must still find it.
    stored.has_legacy_indexes || printed == counted_entries(stored)
}

/// Returns the paths of the entry types that precede another message.
fn counted_entries(schema: &Schema) -> BTreeSet<Vec<i32>> {
    let mut paths = BTreeSet::new();
    let mut pending: Vec<_> = schema.file.messages().collect();
    while let Some(message) = pending.pop() {
        if message.is_map_entry() {
            paths.insert(message.path().to_vec());
        }
        let children: Vec<_> = message.child_messages().collect();
        pending.extend(children.into_iter().rev().skip_while(MessageDescriptor::is_map_entry));
    }
    paths
}
