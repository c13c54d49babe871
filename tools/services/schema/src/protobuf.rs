//! Protobuf schemas, as text or as a FileDescriptorProto.
//!
//! A descriptor from outside is printed and parsed as text, so that only the parser's output reaches the descriptor pool.

mod compatibility;
mod imports;
mod limits;
mod printer;
mod records;

use base64::prelude::{BASE64_STANDARD, Engine};
pub(crate) use compatibility::compare;
use limits::{Limits, check_nesting};
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor};

use crate::{Budget, Dependency, Result, invalid};

/// The name of the schema itself in its pool.
const FILE_NAME: &str = "default";
/// The steps charged for each file, besides its text.
const FILE_STEPS: usize = 2000;

#[derive(Debug)]
pub(crate) struct Schema {
    file: FileDescriptor,
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let mut compiler = Compiler { limits: Limits::default(), budget };
        let mut pool = DescriptorPool::global();
        for Dependency { name, text } in dependencies {
            // A reference may supply a file that is already present.
            if pool.get_file_by_name(name).is_none() {
                compiler.add(&mut pool, name, text).map_err(|error| error.at(format_args!("reference {name}")))?;
            }
        }
        if pool.get_file_by_name(FILE_NAME).is_some() {
            return Err(invalid(format!("a reference cannot be named {FILE_NAME}")));
        }
        Ok(Self { file: compiler.add(&mut pool, FILE_NAME, text)? })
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

/// Compiles the files of one schema.
struct Compiler<'a> {
    limits: Limits,
    budget: &'a mut Budget,
}

impl Compiler<'_> {
    /// Adds a file in either form. Text always has characters that base64 lacks.
    fn add(&mut self, pool: &mut DescriptorPool, name: &str, text: &str) -> Result<FileDescriptor> {
        let Ok(descriptor) = BASE64_STANDARD.decode(text.trim()) else { return self.compile(pool, name, text) };

        // Custom options can be printed only once their definitions are known, which may be in this very file.
        let mut draft = pool.clone();
        self.compile(&mut draft, name, &printer::print(&decode_descriptor(pool, &descriptor)?, false))?;

        let text = printer::print(&decode_descriptor(&draft, &descriptor)?, false);
        self.budget.spend(text.len())?;
        self.compile(pool, name, &text)
    }

    fn compile(&mut self, pool: &mut DescriptorPool, name: &str, text: &str) -> Result<FileDescriptor> {
        self.budget.spend(FILE_STEPS)?;
        check_nesting(text)?;
        let mut file = protox_parse::parse(name, text).map_err(|error| {
            let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start).min(text.len())];
            invalid(format!("line {}: {error}", 1 + before.iter().filter(|byte| **byte == b'\n').count()))
        })?;
        file.source_code_info = None;

        for import in &file.dependency {
            if pool.get_file_by_name(import).is_none() {
                let missing = || invalid(format!("the import {import} has no reference"));
                self.compile(pool, import, &imports::built_in(import).ok_or_else(missing)?)?;
            }
        }
        self.limits.check(&file, self.budget)?;
        pool.add_file_descriptor_proto(file).map_err(invalid)?;
        Ok(pool.get_file_by_name(name).expect("it was added"))
    }
}

fn decode_descriptor(pool: &DescriptorPool, bytes: &[u8]) -> Result<DynamicMessage> {
    let kind = pool.get_message_by_name("google.protobuf.FileDescriptorProto").expect("it is built in");
    DynamicMessage::decode(kind, bytes).map_err(|error| invalid(format!("invalid FileDescriptorProto: {error}")))
}
