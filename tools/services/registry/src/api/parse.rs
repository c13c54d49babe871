//! Parsing of a schema together with the stored schemas that it refers to.

use std::collections::BTreeSet;

use corelog_schema::{Budget, Dependency, Format, Schema, Validation};

use crate::definition::Definition;
use crate::error::{Code, Result};
use crate::store::{Store, VersionKey};

/// Limit on the direct and indirect references of a schema.
pub(super) const REFERENCES_MAX: usize = 1000;
/// Limit on the length of a chain of references.
const DEPTH_MAX: usize = 100;

/// Parses a schema of `context`.
pub(super) fn parse(
    store: &Store,
    context: &str,
    definition: &Definition,
    validation: Validation,
    budget: &mut Budget,
) -> Result<Schema> {
    let mut collector = Collector { store, budget, seen: BTreeSet::new(), dependencies: Vec::new() };
    collector.visit(context, definition, 0)?;
    Ok(Schema::parse(definition.format, &definition.text, &collector.dependencies, validation, collector.budget)?)
}

/// Lists dependencies so that each comes after its own.
struct Collector<'a> {
    store: &'a Store,
    budget: &'a mut Budget,
    seen: BTreeSet<(VersionKey, &'a str)>,
    dependencies: Vec<Dependency>,
}

impl<'a> Collector<'a> {
    fn visit(&mut self, context: &str, definition: &'a Definition, depth: usize) -> Result<()> {
        for reference in &definition.references {
            self.budget.spend(64 + reference.name.len() + reference.subject.len())?;
            let (subject, number) = reference.target(context);

            // Avro ignores the name, and would see the types of a second copy as duplicates.
            let name = if definition.format == Format::Avro { "" } else { &reference.name };
            if !self.seen.insert(((subject.clone(), number), name)) {
                continue;
            }
            if self.seen.len() > REFERENCES_MAX || depth == DEPTH_MAX {
                return Err(Code::InvalidSchema.with(format_args!(
                    "A schema may have {REFERENCES_MAX} direct and indirect references, in chains of {DEPTH_MAX}."
                )));
            }

            let target = self.store.version(&subject, number).map(|version| &*version.schema.definition);
            let Some(target) = target.filter(|target| target.format == definition.format) else {
                return Err(Code::InvalidSchema.with(format_args!(
                    "The reference {} needs a {} schema in version {number} of subject '{subject}'.",
                    reference.name,
                    definition.format.name()
                )));
            };
            self.visit(&subject.context, target, depth + 1)?;

            // This bounds the copies. Parsing charges the text again.
            self.budget.spend(target.text.len() / 8)?;
            self.dependencies.push(Dependency { name: reference.name.clone(), text: target.text.clone() });
        }
        Ok(())
    }
}
