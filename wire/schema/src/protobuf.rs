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
pub use imports::COMMON_DIRECTORIES;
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
    /// An import of which only the names of the types are known.
    placeholder: Option<String>,
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let (common, others): (Vec<_>, Vec<_>) = dependencies.iter().partition(|it| imports::is_common(&it.name));
        let mut compiler = Compiler { common, placeholder: None, limits: Limits::default(), budget };

        let mut pool = DescriptorPool::global();
        for Dependency { name, text } in others {
            // A reference may supply a file that is already present.
            if pool.get_file_by_name(name).is_none() {
                compiler.add(&mut pool, name, text).map_err(|error| error.at(format_args!("reference {name}")))?;
            }
        }
        if pool.get_file_by_name(FILE_NAME).is_some() {
            return Err(invalid(format!("a reference cannot be named {FILE_NAME}")));
        }
        Ok(Self { file: compiler.add(&mut pool, FILE_NAME, text)?, placeholder: compiler.placeholder })
    }

    /// Fails if the fields of an imported type are unknown, so that converting a record would drop them.
    pub(crate) fn check_complete(&self) -> Result<()> {
        let Some(path) = &self.placeholder else { return Ok(()) };
        Err(invalid(format!("converting records needs the import {path}; register it with its path as the subject")))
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
    /// The supplied common files that are not compiled yet. Of two with one name, the later counts.
    common: Vec<&'a Dependency>,
    /// The first import that was replaced by a placeholder.
    placeholder: Option<String>,
    limits: Limits,
    budget: &'a mut Budget,
}

impl Compiler<'_> {
    /// Adds a file in either form. Text always has characters that base64 lacks.
    fn add(&mut self, pool: &mut DescriptorPool, name: &str, text: &str) -> Result<FileDescriptor> {
        let Ok(descriptor) = BASE64_STANDARD.decode(text.trim()) else { return self.compile(pool, name, text) };

        // Custom options can be printed only once their definitions are known, which may be in this very file.
        let mut draft = pool.clone();
        let common = self.common.clone();
        self.compile(&mut draft, name, &printer::print(&decode_descriptor(pool, &descriptor)?, false))?;
        self.common = common;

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
                self.budget.enter()?;
                let result = self.add_common(pool, import);
                self.budget.leave();
                result?;
            }
        }
        self.limits.check(&file, self.budget)?;
        pool.add_file_descriptor_proto(file).map_err(invalid)?;
        Ok(pool.get_file_by_name(name).expect("it was added"))
    }

    fn add_common(&mut self, pool: &mut DescriptorPool, path: &str) -> Result<FileDescriptor> {
        // Removing the file ends a cycle of imports.
        if let Some(Dependency { text, .. }) = self.common.extract_if(.., |it| it.name == path).last() {
            return self.add(pool, path, text).map_err(|error| error.at(format_args!("import {path}")));
        }

        let Some(text) = imports::placeholder(path) else {
            let advice =
                if imports::is_common(path) { "; register that file with its path as the subject" } else { "" };
            return Err(invalid(format!("the import {path} has no reference{advice}")));
        };
        self.placeholder.get_or_insert_with(|| path.to_owned());
        self.compile(pool, path, &text)
    }
}

fn decode_descriptor(pool: &DescriptorPool, bytes: &[u8]) -> Result<DynamicMessage> {
    let kind = pool.get_message_by_name("google.protobuf.FileDescriptorProto").expect("it is built in");
    DynamicMessage::decode(kind, bytes).map_err(|error| invalid(format!("invalid FileDescriptorProto: {error}")))
}
