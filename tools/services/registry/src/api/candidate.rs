//! The schema of a request: its printed form, its inherited metadata, and the search for it among a subject's versions.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use corelog_schema::{Budget, Format, Schema, Validation};
use serde_json::{Value, json};

use super::parse::{REFERENCES_MAX, parse};
use super::settings;
use crate::definition::{Definition, Document, Object, Reference};
use crate::error::{Code, Result};
use crate::request::Query;
use crate::store::{Store, Stored, Version};
use crate::subject::Subject;

/// Limit on the latest versions that are compared with a schema whose text is not stored.
const COMPARED_MAX: usize = 1000;
/// Limit on the JSON of the metadata, and of the rules.
const ANNOTATION_BYTES_MAX: usize = 64 << 10;

/// A schema from a request.
pub(super) struct Candidate {
    /// With the printed form as its text, and with a number for each reference's version.
    pub(super) definition: Definition,
    pub(super) schema: Schema,
    pub(super) is_normalized: bool,
}

impl Candidate {
    pub(super) fn new(
        store: &Store,
        query: &Query,
        subject: &Subject,
        document: &Document,
        validation: Validation,
        budget: &mut Budget,
    ) -> Result<Self> {
        if document.changes_tags() {
            return Err(Code::InvalidSchema.with("Changes of tags are not supported. Put them into the schema."));
        }

        let mut definition = document.definition()?;
        if definition.text.trim().is_empty() {
            // A request without a schema changes the metadata or rules of the latest version.
            let is_annotated = definition.metadata.is_some() || definition.rule_set.is_some();
            let (Some(latest), true) = (store.versions(subject, false).next_back(), is_annotated) else {
                return Err(Code::InvalidSchema.with("The schema is empty."));
            };
            let Definition { format, text, references, .. } = Definition::clone(&latest.schema.definition);
            definition = Definition { format, text, references, ..definition };
        }
        if definition.references.len() > REFERENCES_MAX {
            return Err(Code::InvalidSchema.with(format_args!("A schema may have {REFERENCES_MAX} references.")));
        }
        for reference in definition.references.iter_mut().filter(|reference| reference.version == -1) {
            let (target, _) = reference.target(&subject.context);
            reference.version = store.versions(&target, false).next_back().map_or(-1, |latest| latest.number);
        }

        let schema = parse(store, &subject.context, &definition, validation, budget)?;
        let is_normalized = query.flag("normalize") || settings::flag(store, subject, "normalize") == Some(true);
        definition.text = schema.print(is_normalized)?;

        // The order of Avro's references matters if one uses another's types without referring to it.
        if is_normalized && definition.format != Format::Avro {
            definition.references.sort();
        }
        Ok(Self { definition, schema, is_normalized })
    }

    /// Completes the metadata and rules. They default to those of the latest version, and the config adds to them.
    pub(super) fn inherit(&mut self, store: &Store, subject: &Subject) -> Result<()> {
        let latest = store.versions(subject, false).next_back().map(|version| &version.schema.definition);
        let Definition { metadata, rule_set, .. } = &mut self.definition;
        let annotations = [
            ("Metadata", metadata, latest.and_then(|it| it.metadata.as_ref())),
            ("RuleSet", rule_set, latest.and_then(|it| it.rule_set.as_ref())),
        ];
        for (name, own, previous) in annotations {
            let configured = |kind| settings::effective(store, subject, &format!("{kind}{name}"))?.as_object();
            let layers = [configured("default"), own.as_ref().or(previous), configured("override")];

            let mut merged: Option<Object> = None;
            for layer in layers.into_iter().flatten() {
                merge(merged.get_or_insert_default(), layer);
            }
            if json!(merged).to_string().len() > ANNOTATION_BYTES_MAX {
                return Err(Code::TooLarge.with(format_args!("{name} may have {ANNOTATION_BYTES_MAX} bytes.")));
            }
            *own = merged;
        }
        Ok(())
    }

    /// Returns the latest version of `subject` that is the same schema. Metadata and rules count if the candidate has them.
    pub(super) fn find<'a>(&self, store: &'a Store, subject: &Subject, with_deleted: bool) -> Option<&'a Version> {
        let identical = store.by_definition(&subject.context, &self.definition);
        let versions = identical.flat_map(|uses| uses.numbers_in(subject)).filter_map(|it| store.version(subject, it));
        let versions = versions.filter(|version| with_deleted || !version.is_deleted);
        if let Some(version) = versions.max_by_key(|version| (!version.is_deleted, version.number)) {
            return Some(version);
        }

        // Another registry printed the schema in its own way, or it was stored without normalization.
        let budget = &mut Budget::default();
        let identity = self.identity()?;
        let mut versions = store.versions(subject, with_deleted).rev().take(COMPARED_MAX);
        versions.find(|version| self.is_same(store, subject, &version.schema, &identity, budget))
    }

    /// Returns whether a stored schema has the same identity, and has the same references.
    pub(super) fn is_same_as(&self, store: &Store, subject: &Subject, stored: &Stored) -> bool {
        self.identity().is_some_and(|identity| self.is_same(store, subject, stored, &identity, &mut Budget::default()))
    }

    fn identity(&self) -> Option<Identity> {
        let text = self.schema.identity(self.is_normalized).ok()?;
        Some(Identity { hash: hash_of(&text), text })
    }

    fn is_same(
        &self,
        store: &Store,
        subject: &Subject,
        stored: &Stored,
        identity: &Identity,
        budget: &mut Budget,
    ) -> bool {
        let ours = &self.definition;
        let theirs = &*stored.definition;
        let cached = &stored.identity_hashes[usize::from(self.is_normalized)];
        let targets = |references: &[Reference]| -> HashSet<_> {
            references.iter().map(|it| (it.name.clone(), it.target(&subject.context))).collect()
        };
        let may_be_same = ours.format == theirs.format
            && cached.get().is_none_or(|cached| *cached == identity.hash)
            && (ours.metadata.is_none() || ours.metadata == theirs.metadata)
            && (ours.rule_set.is_none() || ours.rule_set == theirs.rule_set)
            && budget.spend(64 * (ours.references.len() + theirs.references.len())).is_ok()
            && targets(&ours.references) == targets(&theirs.references);
        if !may_be_same {
            return false;
        }

        let Ok(schema) = parse(store, &subject.context, theirs, Validation::Lenient, budget) else { return false };
        let Ok(text) = schema.identity(self.is_normalized) else { return false };
        cached.get_or_init(|| hash_of(&text));
        text == identity.text && self.schema.has_indexes_of(&schema, self.is_normalized)
    }
}

/// The result of [`Schema::identity`].
struct Identity {
    text: String,
    hash: u64,
}

fn hash_of(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(text)
}

/// Adds `layer` to `base`. Objects are merged by key. An item of an array replaces an equal one, or one of the same name.
fn merge(base: &mut Object, layer: &Object) {
    let identity = |item: &Value| item.get("name").unwrap_or(item).to_string();
    for (key, value) in layer {
        match (base.get_mut(key), value) {
            (_, Value::Null) => {}
            (Some(Value::Object(base)), Value::Object(layer)) => merge(base, layer),
            (Some(Value::Array(base)), Value::Array(layer)) => {
                let replaced: HashSet<_> = layer.iter().map(identity).collect();
                base.retain(|item| !replaced.contains(&identity(item)));
                base.extend_from_slice(layer);
            }
            _ => drop(base.insert(key.clone(), value.clone())),
        }
    }
}
