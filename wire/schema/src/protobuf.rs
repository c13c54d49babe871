//! Protobuf schemas, as text or as a FileDescriptorProto.
//!
//! A descriptor from outside is printed and parsed as text, so that only the parser's output reaches the descriptor pool.

mod compatibility;
mod printer;
mod records;

use base64::prelude::{BASE64_STANDARD, Engine};
pub(crate) use compatibility::compare;
use prost::Message;
use prost_reflect::prost_types::DescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor};

use crate::{Budget, Dependency, Error, Result, invalid};

/// The name of the schema itself in its pool.
const FILE_NAME: &str = "default";
/// Files that need no reference, besides `google/protobuf/*`. Each starts with a line `// PATH`.
const BUILT_IN: &str = include_str!("protobuf/built_in.txt");
/// Limit on nested brackets. The parser of option values has none.
const NESTING_MAX: usize = 48;
/// Limit on the reserved and extension ranges of one type, each of which is compared with every field.
const RANGES_MAX: usize = 1000;
/// The steps charged for each file, besides its text.
const FILE_STEPS: usize = 2000;

#[derive(Debug)]
pub(crate) struct Schema {
    file: FileDescriptor,
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let mut pool = DescriptorPool::global();
        for Dependency { name, text } in dependencies {
            // A reference may supply a file that is already present.
            if pool.get_file_by_name(name).is_none() {
                add(&mut pool, name, text, budget).map_err(|error| error.at(format_args!("reference {name}")))?;
            }
        }
        if pool.get_file_by_name(FILE_NAME).is_some() {
            return Err(invalid(format!("a reference cannot be named {FILE_NAME}")));
        }
        Ok(Self { file: add(&mut pool, FILE_NAME, text, budget)? })
    }

    pub(crate) fn print(&self, normalize: bool) -> Result<String> {
        let text = printer::print(&decode_descriptor(self.file.parent_pool(), &self.file.encode_to_vec())?, normalize);
        check_nesting(&text)?;
        Ok(text)
    }

    pub(crate) fn descriptor(&self) -> String {
        BASE64_STANDARD.encode(self.file.encode_to_vec())
    }
}

/// Adds a file in either form. Text always has characters that base64 lacks.
fn add(pool: &mut DescriptorPool, name: &str, text: &str, budget: &mut Budget) -> Result<FileDescriptor> {
    let Ok(descriptor) = BASE64_STANDARD.decode(text.trim()) else { return compile(pool, name, text, budget) };

    // Custom options can be printed only once their definitions are known, which may be in this very file.
    let mut draft = pool.clone();
    compile(&mut draft, name, &printer::print(&decode_descriptor(pool, &descriptor)?, false), budget)?;
    let text = printer::print(&decode_descriptor(&draft, &descriptor)?, false);
    budget.spend(text.len())?;
    compile(pool, name, &text, budget)
}

fn decode_descriptor(pool: &DescriptorPool, bytes: &[u8]) -> Result<DynamicMessage> {
    let kind = pool.get_message_by_name("google.protobuf.FileDescriptorProto").expect("it is built in");
    DynamicMessage::decode(kind, bytes).map_err(|error| invalid(format!("invalid FileDescriptorProto: {error}")))
}

fn compile(pool: &mut DescriptorPool, name: &str, text: &str, budget: &mut Budget) -> Result<FileDescriptor> {
    budget.spend(FILE_STEPS)?;
    check_nesting(text)?;
    let mut file = protox_parse::parse(name, text).map_err(|error| {
        let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start).min(text.len())];
        invalid(format!("line {}: {error}", 1 + before.iter().filter(|byte| **byte == b'\n').count()))
    })?;
    file.source_code_info = None;
    if file.enum_type.iter().any(|it| it.reserved_range.len() > RANGES_MAX) || !file.message_type.iter().all(is_small) {
        return Err(Error::TooComplex);
    }
    // Full names repeat the package and the enclosing types.
    budget.spend(file.encoded_len() * file.package().len() / 64)?;

    for import in &file.dependency {
        if pool.get_file_by_name(import).is_none() {
            let missing = || invalid(format!("the import {import} has no reference"));
            compile(pool, import, &built_in(import).ok_or_else(missing)?, budget)?;
        }
    }
    pool.add_file_descriptor_proto(file).map_err(invalid)?;
    Ok(pool.get_file_by_name(name).expect("it was added"))
}

fn built_in(path: &str) -> Option<String> {
    let body = BUILT_IN.split("// ").find_map(|file| file.strip_prefix(path)?.strip_prefix('\n'))?;
    Some(format!("syntax = \"proto3\";\n{body}"))
}

fn is_small(message: &DescriptorProto) -> bool {
    message.name().len() <= 256
        && message.reserved_range.len() + message.extension_range.len() <= RANGES_MAX
        && message.enum_type.iter().all(|it| it.reserved_range.len() <= RANGES_MAX)
        && message.nested_type.iter().all(is_small)
}

/// Checks the depth of the brackets outside strings and comments.
fn check_nesting(text: &str) -> Result<()> {
    let mut depth = 0_usize;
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
            (None, [b'{' | b'[' | b'<', ..]) => depth += 1,
            (None, [b'}' | b']' | b'>', ..]) => depth = depth.saturating_sub(1),
            (None, _) => {}
        }
        if depth > NESTING_MAX {
            return Err(Error::TooComplex);
        }
        rest = rest.get(length..).unwrap_or_default();
    }
    Ok(())
}
