//! Checks that keep the libraries' recursion, time and memory bounded, and that establish what they assume.

use std::collections::HashMap;

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use crate::{Budget, Error, Result, invalid};

/// Limit on nested brackets.
const NESTING_MAX: usize = 48;
/// Limit on the dots in the names of one declaration. Each part of an option's name is a level of nesting.
const DOTS_MAX: usize = 32;
/// Limit on such bytes in one line, on which the stack usage of a lexer can depend.
const NON_ASCII_BYTES_MAX: usize = 4096;
/// Limit on the full name of a type or service.
const NAME_BYTES_MAX: usize = 1024;
/// Limit on the extension ranges of one type, each of which is compared with every field.
const RANGES_MAX: usize = 1000;

/// Checks the lines of a file and, outside strings and comments, the depth of its brackets and the parts of each name.
pub(super) fn check_nesting(text: &str) -> Result<()> {
    if text.split('\n').any(|line| line.bytes().filter(|byte| !byte.is_ascii()).count() > NON_ASCII_BYTES_MAX) {
        return Err(invalid(format!("a line may have at most {NON_ASCII_BYTES_MAX} bytes that are not ASCII")));
    }

    let mut depth = 0_usize;
    let mut dots = 0;
    let mut quote = None;
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        let mut length = 1;
        match (quote, rest) {
            (Some(_), [b'\\', ..]) => length = 2,
            (Some(open), [byte, ..]) if *byte == open || *byte == b'\n' => quote = None,
            (Some(_), _) => {}
            (None, [byte @ (b'"' | b'\''), ..]) => quote = Some(*byte),
            (None, [b'/', b'/', ..] | [b'#', ..]) => length = rest.iter().take_while(|it| **it != b'\n').count(),
            (None, [b'/', b'*', body @ ..]) => length = 4 + body.windows(2).take_while(|it| *it != b"*/").count(),
            (None, [b'{' | b'[' | b'<', ..]) => {
                depth += 1;
                dots = 0;
            }
            (None, [b'}' | b']' | b'>', ..]) => depth = depth.saturating_sub(1),
            (None, [b'.', ..]) => dots += 1,
            (None, [b';' | b',' | b'=' | b':', ..]) => dots = 0,
            (None, _) => {}
        }
        if depth > NESTING_MAX || dots > DOTS_MAX {
            return Err(Error::TooComplex);
        }
        rest = rest.get(length..).unwrap_or_default();
    }
    Ok(())
}

/// The sizes of the files in a pool, on which the cost of the next one depends.
#[derive(Default)]
pub(super) struct Limits {
    /// By file, the steps of following all paths through its public imports.
    import_steps: HashMap<String, usize>,
}

impl Limits {
    /// Checks a file whose imports are checked, and charges the work of adding it to a pool.
    pub(super) fn check(&mut self, file: &FileDescriptorProto, budget: &mut Budget) -> Result<()> {
        let steps_of = |import: &String| 8 + self.import_steps.get(import).copied().unwrap_or(0);
        file.dependency.iter().try_for_each(|import| budget.spend(steps_of(import)))?;
        let public = file.public_dependency.iter().filter_map(|index| file.dependency.get(*index as usize));
        let steps = public.map(steps_of).sum::<usize>() + file.dependency.len() * (1 + file.public_dependency.len());
        self.import_steps.insert(file.name().to_owned(), steps);

        let scope = enter(0, file.package(), file.extension.len(), budget)?;
        check_types(scope, &file.message_type, &file.enum_type, budget)?;
        for service in &file.service {
            enter(scope, service.name(), service.method.len(), budget)?;
        }
        Ok(())
    }
}

fn check_types(
    scope: usize,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    budget: &mut Budget,
) -> Result<()> {
    for enumeration in enums {
        enter(scope, enumeration.name(), enumeration.value.len(), budget)?;
    }
    for message in messages {
        let members = message.field.len() + message.extension.len() + message.oneof_decl.len();
        let scope = enter(scope, message.name(), members, budget)?;
        if message.extension_range.len() > RANGES_MAX {
            return Err(Error::TooComplex);
        }
        check_map_entry(message)?;
        check_types(scope, &message.nested_type, &message.enum_type, budget)?;
    }
    Ok(())
}

/// Returns the length of a full name, and charges its repetition in the names of the members.
fn enter(scope: usize, name: &str, members: usize, budget: &mut Budget) -> Result<usize> {
    let length = scope + 1 + name.len();
    if length > NAME_BYTES_MAX {
        return Err(invalid(format!("a full name may have at most {NAME_BYTES_MAX} bytes")));
    }
    budget.spend(length * (1 + members) / 2)?;
    Ok(length)
}

/// Other registries spell out the entry types of maps. Such a type must be what the compiler would have generated.
fn check_map_entry(message: &DescriptorProto) -> Result<()> {
    let Some(options) = &message.options else { return Ok(()) };
    let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
    if !options.map_entry() && !names.any(|name| name.name_part == "map_entry" && !name.is_extension) {
        return Ok(());
    }

    let is_single = |field: &FieldDescriptorProto, number| field.number() == number && field.label() != Label::Repeated;
    let is_key = |field: &FieldDescriptorProto| {
        field.type_name.is_none() && !matches!(field.r#type(), Type::Double | Type::Float | Type::Bytes)
    };
    match &message.field[..] {
        [key, value] if is_single(key, 1) && is_single(value, 2) && is_key(key) => Ok(()),
        _ => Err(invalid(format!("{}: a map entry has a key with number 1 and a value with number 2", message.name()))),
    }
}
