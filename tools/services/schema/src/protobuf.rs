//! Protobuf schemas, as text or as a FileDescriptorProto.
//!
//! A descriptor from outside is printed and parsed as text, so that only the parser's output reaches the descriptor pool.

mod compatibility;
mod imports;
mod indexes;
mod limits;
mod parser;
mod printer;
mod records;
mod relaxation;
mod walk;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use base64::prelude::{BASE64_STANDARD, Engine};
pub(crate) use compatibility::compare;
pub(crate) use indexes::has_indexes_of;
use limits::{Limits, check_nesting};
use printer::Layout;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor};
use relaxation::{Interpretation, Relaxation};
use walk::{for_each_options, for_each_type_name};

use crate::{Budget, Dependency, Result, invalid};

/// The name of the schema itself in its pool.
const FILE_NAME: &str = "default";
/// The steps charged for each file, besides its text.
const FILE_STEPS: usize = 2000;

#[derive(Debug)]
pub(crate) struct Schema {
    /// The file as it was written.
    written: FileDescriptorProto,
    /// The file in its pool, adapted to protoc's rules.
    file: FileDescriptor,
    interpretation: Interpretation,
    /// Whether any name in the pool has a mark.
    has_marks: bool,
    /// See [`indexes::place_map_entries`].
    has_legacy_indexes: bool,
    /// The largest number of fields and extensions of a message in the pool.
    fields_max: OnceLock<usize>,
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let mut compiler = Compiler { limits: Limits::default(), relaxation: Relaxation::default(), budget };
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
        compiler.add(&mut pool, FILE_NAME, text)
    }

    pub(crate) fn print(&self, normalize: bool) -> Result<String> {
        let layout = Layout { normalize, folds_map_entries: self.folds_map_entries(normalize) };
        let text = printer::print(&self.resolved(true)?, layout);
        check_nesting(&text)?;
        Ok(text)
    }

    pub(crate) fn identity(&self, normalize: bool) -> Result<String> {
        Ok(printer::identity(&self.resolved(true)?, normalize))
    }

    /// A client's runtime would refuse options that are not interpreted, so the descriptor lacks them.
    pub(crate) fn descriptor(&self) -> Result<String> {
        Ok(BASE64_STANDARD.encode(self.resolved(false)?.encode_to_vec()))
    }

    pub(crate) fn has_top_level_field(&self, name: &str) -> bool {
        self.written.message_type.iter().flat_map(|message| &message.field).any(|field| field.name() == name)
    }

    /// Java's serializer counts no entry types if it asks for normalization, and a legacy text has spelled out none.
    fn folds_map_entries(&self, normalize: bool) -> bool {
        normalize || self.has_legacy_indexes
    }

    /// Returns the file as it was written, with full type names and interpreted options.
    fn resolved(&self, keeps_other_options: bool) -> Result<DynamicMessage> {
        let mut written = self.written.clone();
        for_each_options(&mut written, |options| {
            options.retain(|option| keeps_other_options && !self.interpretation.covers(option));
        });

        let pool = self.file.parent_pool();
        let mut resolved = decode_descriptor(pool, &written.encode_to_vec())?;
        relaxation::restore(&mut resolved, &decode_descriptor(pool, &self.file.encode_to_vec())?);
        Ok(resolved)
    }
}

/// Compiles the files of one schema.
struct Compiler<'a> {
    limits: Limits,
    relaxation: Relaxation,
    budget: &'a mut Budget,
}

impl Compiler<'_> {
    /// Adds a file in either form. Text always has characters that base64 lacks.
    fn add(&mut self, pool: &mut DescriptorPool, name: &str, text: &str) -> Result<Schema> {
        let Ok(descriptor) = BASE64_STANDARD.decode(text.trim()) else { return self.compile(pool, name, text) };

        // Custom options can be printed only once their definitions are known, which may be in this very file.
        let mut draft = pool.clone();
        let relaxation = self.relaxation.clone();
        self.budget.spend(relaxation.names())?;
        self.compile(&mut draft, name, &printer::print(&decode_descriptor(pool, &descriptor)?, Layout::default()))?;

        // Confluent's options need no import. This fails if the file uses their names or numbers for other purposes.
        let _ = self.import_definition(&mut draft, "confluent.field_meta");
        self.relaxation = relaxation;

        let text = printer::print(&decode_descriptor(&draft, &descriptor)?, Layout::default());
        self.budget.spend(text.len())?;
        self.compile(pool, name, &text)
    }

    fn compile(&mut self, pool: &mut DescriptorPool, name: &str, text: &str) -> Result<Schema> {
        self.budget.spend(FILE_STEPS)?;
        let mut written = parser::parse(name, text)?;
        let has_legacy_indexes = indexes::place_map_entries(&mut written, text);

        let mut file = written.clone();
        self.add_imports(pool, &mut file)?;
        self.relaxation.adapt(&mut file, pool);

        let mut failure = None;
        for interpretation in Interpretation::ALL {
            let mut attempt = file.clone();
            for_each_options(&mut attempt, |options| options.retain(|option| interpretation.covers(option)));
            self.limits.check(&attempt, self.budget)?;

            if let Err(error) = pool.add_file_descriptor_proto(attempt) {
                self.budget.spend(text.len())?;
                failure = Some(error);
                continue;
            }
            let file = pool.get_file_by_name(name).expect("it was added");
            let has_marks = self.relaxation.has_marks();
            return Ok(Schema {
                written,
                file,
                interpretation,
                has_marks,
                has_legacy_indexes,
                fields_max: OnceLock::new(),
            });
        }
        Err(invalid(relaxation::without_marks(&failure.expect("every attempt has failed").to_string())))
    }

    /// Adds the built-in files that `file` needs to the pool, and to its imports.
    fn add_imports(&mut self, pool: &mut DescriptorPool, file: &mut FileDescriptorProto) -> Result<()> {
        for import in &file.dependency {
            if import == file.name() {
                return Err(invalid(format!("{import} imports itself")));
            }
            if pool.get_file_by_name(import).is_none() {
                // An import without a reference is an error only if one of its types is used.
                self.compile(pool, import, &imports::built_in(import).unwrap_or_default())?;
            }
        }

        // A file in one of the built-in packages may define such a name itself.
        if imports::is_in_built_in_package(&format!("{}.", file.package())) {
            return Ok(());
        }
        let mut names = BTreeSet::new();
        let mut collect = |name: &str| {
            let name = name.trim_start_matches('.');
            if imports::is_in_built_in_package(name) {
                names.insert(name.to_owned());
            }
        };
        for_each_type_name(file, |name| collect(name));
        for_each_options(file, |options| {
            options.iter().filter_map(|option| option.name.first()).for_each(|name| collect(&name.name_part));
        });

        for name in names {
            if let Some(import) = self.import_definition(pool, &name)?
                && !file.dependency.contains(&import)
            {
                file.dependency.push(import);
            }
        }
        Ok(())
    }

    /// Returns the file that defines a type or option, and adds it to the pool if it is built in.
    fn import_definition(&mut self, pool: &mut DescriptorPool, name: &str) -> Result<Option<String>> {
        let message = pool.get_message_by_name(name).map(|it| it.parent_file());
        let enumeration = pool.get_enum_by_name(name).map(|it| it.parent_file());
        let extension = pool.get_extension_by_name(name).map(|it| it.parent_file());
        if let Some(file) = message.or(enumeration).or(extension) {
            return Ok(Some(file.name().to_owned()));
        }

        self.budget.spend(FILE_STEPS)?;
        let Some((path, text)) = imports::built_in_with(name) else { return Ok(None) };
        if pool.get_file_by_name(&path).is_none() {
            self.compile(pool, &path, &text)?;
        }
        Ok(Some(path))
    }
}

fn decode_descriptor(pool: &DescriptorPool, bytes: &[u8]) -> Result<DynamicMessage> {
    let kind = pool.get_message_by_name("google.protobuf.FileDescriptorProto").expect("it is built in");
    DynamicMessage::decode(kind, bytes).map_err(|error| invalid(format!("invalid FileDescriptorProto: {error}")))
}
