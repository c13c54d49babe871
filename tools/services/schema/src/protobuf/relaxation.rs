//! Adapts a file to protoc's rules, which the descriptor pool enforces and Confluent's registry does not.
//!
//! Only the pool gets the adapted file. Responses have the file as it was written, with the type names and options that the
//! pool has resolved: see [`restore`].
//!
//! | rule | adaptation |
//! |---|---|
//! | fields differ in more than case and underscores; enum values are unique in the scope of their enum | a later name gets a *mark* |
//! | a type is defined once | a copy of a built-in file gets a marked subpackage |
//! | a proto3 enum begins with 0, and has no aliases | a marked value, and `allow_alias` |
//! | reserved numbers are not used; defaults are valid | both are left out |
//! | options are defined | others are left out: see [`Interpretation`] |

use std::collections::{HashMap, HashSet};

use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto};
use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DescriptorPool, DynamicMessage, Value};

use super::walk::{for_each_field, for_each_message, for_each_type_name};

/// Begins a mark, which continues with a number. It is a Unicode noncharacter, which the parser accepts in no name.
const MARK: char = '\u{fdd0}';

/// Returns a name without the mark at its end.
pub(super) fn without_mark(name: &str) -> &str {
    match name.rsplit_once(MARK) {
        Some((original, number)) if number.parse::<usize>().is_ok() => original,
        Some(_) | None => name,
    }
}

/// Returns a text without the marks of the names in it.
pub(super) fn without_marks(text: &str) -> String {
    let mut pieces = text.split(MARK);
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        // A subpackage consists of its mark.
        out.truncate(out.trim_end_matches('.').len());
        out.push_str(piece.trim_start_matches(|char: char| char.is_ascii_digit()));
    }
    out
}

/// The options that the pool interprets. Any other is kept as text, and is not part of the descriptor.
#[derive(Clone, Copy, Debug)]
pub(super) enum Interpretation {
    All,
    /// Those of `descriptor.proto` and of Confluent's clients.
    Common,
    /// Those that affect the encoding.
    Structural,
}

impl Interpretation {
    /// In the order in which they are tried.
    pub(super) const ALL: [Self; 3] = [Self::All, Self::Common, Self::Structural];

    pub(super) fn covers(self, option: &UninterpretedOption) -> bool {
        let Some(first) = option.name.first() else { return false };
        let name = first.name_part.trim_start_matches('.');
        match self {
            Self::All => true,
            Self::Common => !first.is_extension || name.starts_with("confluent."),
            Self::Structural => !first.is_extension && matches!(name, "map_entry" | "packed" | "allow_alias"),
        }
    }
}

/// Adapts the files of one pool.
#[derive(Clone, Default)]
pub(super) struct Relaxation {
    /// By package, the names of the types and enum values at the top level of its files.
    top_level: HashMap<String, HashSet<String>>,
    marks: usize,
}

impl Relaxation {
    pub(super) fn has_marks(&self) -> bool {
        self.marks > 0
    }

    /// Returns the number of names that it remembers.
    pub(super) fn names(&self) -> usize {
        self.top_level.values().map(HashSet::len).sum()
    }

    pub(super) fn adapt(&mut self, file: &mut FileDescriptorProto, pool: &DescriptorPool) {
        self.avoid_built_in_types(file, pool);
        for_each_field(file, |field| field.default_value = None);

        let is_proto3 = file.syntax() == "proto3";
        let mut names = self.top_level.remove(file.package()).unwrap_or_default();
        self.adapt_scope(&file.message_type, &mut file.enum_type, is_proto3, &mut names);
        self.top_level.insert(file.package().to_owned(), names);

        for_each_message(&mut file.message_type, &mut |message| {
            let mut names = HashSet::new();
            self.adapt_scope(&message.nested_type, &mut message.enum_type, is_proto3, &mut names);
            self.adapt_members(message, &mut names);
        });
    }

    fn mark(&mut self, name: &str) -> String {
        self.marks += 1;
        format!("{name}{MARK}{}", self.marks)
    }

    /// confluent-kafka before 2.7 registers each file of `google/protobuf` that a schema imports.
    fn avoid_built_in_types(&mut self, file: &mut FileDescriptorProto, pool: &DescriptorPool) {
        let prefix = format!("{}.", file.package());
        if !prefix.starts_with("google.protobuf.") {
            return;
        }
        let own = type_names(&file.message_type, &file.enum_type);
        let mut full_names = own.iter().map(|name| format!("{prefix}{name}"));
        if !full_names.any(|it| pool.get_message_by_name(&it).is_some() || pool.get_enum_by_name(&it).is_some()) {
            return;
        }

        // All versions of the file get the same mark, so that they can be compared.
        let package = format!("{prefix}{MARK}0");
        for_each_type_name(file, |name| {
            if let Some(rest) = name.trim_start_matches('.').strip_prefix(&prefix)
                && own.contains(rest.split('.').next().unwrap_or_default())
            {
                *name = format!(".{package}.{rest}");
            }
        });
        file.package = Some(package);
    }

    /// Adapts the enums of a file or message, and adds the names of its types and enum values to `names`.
    fn adapt_scope(
        &mut self,
        messages: &[DescriptorProto],
        enums: &mut [EnumDescriptorProto],
        is_proto3: bool,
        names: &mut HashSet<String>,
    ) {
        names.extend(type_names(messages, enums));
        for enumeration in enums {
            enumeration.reserved_range.clear();

            let mut own = HashSet::new();
            for value in &mut enumeration.value {
                // A name that one enum has twice stays an error.
                if own.insert(value.name().to_owned()) && !names.insert(value.name().to_owned()) {
                    value.name = Some(self.mark(value.name()));
                }
            }

            if is_proto3 && enumeration.value.first().is_some_and(|value| value.number() != 0) {
                let zero = enumeration.value.iter().find(|value| value.number() == 0);
                let name = Some(self.mark(zero.map_or("0", |value| without_mark(value.name()))));
                enumeration.value.insert(0, EnumValueDescriptorProto { name, number: Some(0), options: None });
            }

            let numbers: HashSet<_> = enumeration.value.iter().map(EnumValueDescriptorProto::number).collect();
            if numbers.len() < enumeration.value.len() {
                let options = enumeration.options.get_or_insert_default();
                options.uninterpreted_option.retain(|it| it.name.iter().all(|name| name.name_part != "allow_alias"));
                options.allow_alias = Some(true);
            }
        }
    }

    fn adapt_members(&mut self, message: &mut DescriptorProto, names: &mut HashSet<String>) {
        message.reserved_range.clear();

        let declared: HashSet<_> = message.field.iter().map(|field| field.name().to_owned()).collect();
        let mut own = HashSet::new();
        let mut folded = HashSet::new();
        let mut json_names = HashSet::new();
        for field in &mut message.field {
            let name = field.name().to_owned();
            if !own.insert(name.clone()) {
                continue;
            }

            let is_distinct = folded.insert(name.replace('_', "").to_ascii_lowercase());
            if !names.insert(name.clone()) || !is_distinct {
                field.name = Some(self.mark(&name));

                // A document must be able to distinguish the fields.
                if json_names.contains(field.json_name()) || declared.contains(field.json_name()) {
                    field.json_name = Some(name);
                }
            }
            if !json_names.insert(field.json_name().to_owned()) {
                field.json_name = Some(self.mark(field.json_name()));
            }
        }

        for oneof in &mut message.oneof_decl {
            if !names.insert(oneof.name().to_owned()) {
                oneof.name = Some(self.mark(oneof.name()));
            }
        }
    }
}

fn type_names(messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) -> HashSet<String> {
    let names = messages.iter().map(DescriptorProto::name).chain(enums.iter().map(EnumDescriptorProto::name));
    names.map(str::to_owned).collect()
}

/// Copies the resolved types and the interpreted options from a declaration in the pool to the one that was `written`.
pub(super) fn restore(written: &mut DynamicMessage, pooled: &DynamicMessage) {
    for (field, value) in pooled.fields() {
        match (field.name(), value) {
            ("type", _) => written.set_field(&field, value.clone()),
            ("type_name" | "extendee" | "input_type" | "output_type", Value::String(name)) => {
                written.set_field(&field, Value::String(without_marks(name)));
            }
            ("options", Value::Message(interpreted)) => {
                let options = written.get_field_mut(&field).as_message_mut().expect("both have the same type");
                let uninterpreted = options.take_field_by_name("uninterpreted_option");
                *options = interpreted.clone();
                if let Some(uninterpreted) = uninterpreted {
                    options.set_field_by_name("uninterpreted_option", uninterpreted);
                }
            }
            (_, Value::List(pooled)) => {
                let written = written.get_field_mut(&field).as_list_mut().expect("both have the same type");

                // An enum may have gained a first value.
                for pair in written.iter_mut().rev().zip(pooled.iter().rev()) {
                    if let (Value::Message(written), Value::Message(pooled)) = pair {
                        restore(written, pooled);
                    }
                }
            }
            _ => {}
        }
    }
}
