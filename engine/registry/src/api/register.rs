//! Registration and import of schemas, and look-ups by content.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use corelog_schema::framing::Guid;
use corelog_schema::{Budget, Format, Schema, Validation};
use serde_json::{Value, json};

use super::parse::{REFERENCES_MAX, parse};
use super::{Plan, compatibility, settings, subjects};
use crate::definition::{Definition, Document, Object, Reference};
use crate::error::{Code, Result};
use crate::record::SchemaValue;
use crate::request::{Query, Selector};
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
    is_normalized: bool,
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
        let mut definition = document.definition()?;
        if definition.text.trim().is_empty() {
            // A request without a schema changes the metadata or rules of the latest version.
            let is_annotated = definition.metadata.is_some() || definition.rule_set.is_some();
            let Some(latest) = store.versions(subject, false).next_back().filter(|_| is_annotated) else {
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
        let is_normalized =
            query.flag("normalize") || settings::effective(store, subject, "normalize") == Some(&json!(true));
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
    fn find<'a>(&self, store: &'a Store, subject: &Subject, with_deleted: bool) -> Option<&'a Version> {
        let identical = store.by_definition(&subject.context, &self.definition);
        let versions = identical.flat_map(|uses| uses.numbers_in(subject)).filter_map(|it| store.version(subject, it));
        let versions = versions.filter(|version| with_deleted || !version.is_deleted);
        if let Some(version) = versions.max_by_key(|version| (!version.is_deleted, version.number)) {
            return Some(version);
        }

        // Another registry printed the schema in its own way, or it was stored without normalization.
        let budget = &mut Budget::default();
        let hash = hash_of(&self.definition.text);
        let mut versions = store.versions(subject, with_deleted).rev().take(COMPARED_MAX);
        versions.find(|version| self.is_same(store, subject, &version.schema, hash, budget))
    }

    fn is_same(&self, store: &Store, subject: &Subject, stored: &Stored, hash: u64, budget: &mut Budget) -> bool {
        let (ours, theirs) = (&self.definition, &*stored.definition);
        let cached = &stored.printed_hashes[usize::from(self.is_normalized)];
        let targets = |references: &[Reference]| -> HashSet<_> {
            references.iter().map(|it| (it.name.clone(), it.target(&subject.context))).collect()
        };
        let may_be_same = ours.format == theirs.format
            && cached.get().is_none_or(|cached| *cached == hash)
            && (ours.metadata.is_none() || ours.metadata == theirs.metadata)
            && (ours.rule_set.is_none() || ours.rule_set == theirs.rule_set)
            && budget.spend(64 * (ours.references.len() + theirs.references.len())).is_ok()
            && targets(&ours.references) == targets(&theirs.references);
        if !may_be_same {
            return false;
        }

        let Ok(schema) = parse(store, &subject.context, theirs, Validation::Lenient, budget) else { return false };
        let Ok(printed) = schema.print(self.is_normalized) else { return false };
        cached.get_or_init(|| hash_of(&printed));
        printed == ours.text
    }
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

pub(super) fn look_up(store: &Store, query: &Query, subject: &Subject, document: &Document) -> Result<Plan> {
    let subject = &subjects::locate(store, subject);
    let with_deleted = query.flag("deleted");
    subjects::select(store, subject, Selector::Latest, with_deleted)?;

    let mut candidate = Candidate::new(store, query, subject, document, Validation::Lenient, &mut Budget::default())?;
    let mut version = candidate.find(store, subject, with_deleted);
    if version.is_none() {
        candidate.inherit(store, subject)?;
        version = candidate.find(store, subject, with_deleted);
    }
    subjects::describe(store, query, subject, version.ok_or_else(|| Code::SchemaNotFound.with("Schema not found"))?)
}

pub(super) fn register(store: &Store, query: &Query, subject: &Subject, document: &Document) -> Result<Plan> {
    subject.check()?;
    if subject.is_context() {
        return Err(Code::InvalidSubject.with("The name of the subject is empty."));
    }

    // Clients send 0 or -1 to leave these to the registry.
    let id = document.id.filter(|id| *id > 0);
    let number = document.version.filter(|number| *number > 0);
    let is_import = settings::is_importing(store, subject);

    // A stored schema is found even if it would be refused today.
    let budget = &mut Budget::default();
    let mut candidate = Candidate::new(store, query, subject, document, Validation::Lenient, budget)?;
    let find = |candidate: &Candidate| {
        let found = candidate.find(store, subject, false)?;
        (id.is_none_or(|id| id == found.schema.id) && number.is_none_or(|it| it == found.number)).then_some(found)
    };
    let mut found = find(&candidate);
    if found.is_none() && !is_import {
        candidate.inherit(store, subject)?;
        found = find(&candidate);
    }
    if let Some(version) = found {
        return subjects::describe(store, query, subject, version);
    }

    settings::check_writable(store, subject)?;
    let latest = store.versions(subject, true).next_back().map_or(0, |version| version.number.max(0));
    let next = latest.checked_add(1).ok_or_else(|| Code::NotPermitted.with("The subject has no free version."));
    let (number, value) = match (is_import, id) {
        (true, Some(id)) => {
            let number = number.map_or(next, Ok)?;
            (number, import(store, subject, number, id, document, candidate)?)
        }
        (false, None) => {
            let next = next?;
            if number.is_some_and(|number| number != next) {
                return Err(Code::InvalidSchema.with(format_args!("The next version of the subject is {next}.")));
            }
            (next, admit(store, subject, candidate, budget)?)
        }
        (true, None) => return Err(Code::NotPermitted.with("In IMPORT mode, a schema needs an id.")),
        (false, Some(_)) => return Err(Code::NotPermitted.with("Only in IMPORT mode may a schema have an id.")),
    };

    let response = json!({"subject": subject, "version": number, "id": value.id, "guid": value.guid.to_string()});
    Ok(Plan::write(vec![value.encode(subject, number)], &value.definition.describe(response)))
}

/// Checks a new version, and chooses its id.
fn admit(store: &Store, subject: &Subject, candidate: Candidate, budget: &mut Budget) -> Result<SchemaValue> {
    let context = &*subject.context;
    for reference in &candidate.definition.references {
        let (target, number) = reference.target(context);
        if store.version(&target, number).is_some_and(|version| version.is_deleted) {
            return Err(Code::InvalidSchema.with(format_args!("Version {number} of subject '{target}' is deleted.")));
        }
    }

    // This also proves that the stored text can be parsed.
    parse(store, context, &candidate.definition, Validation::Strict, budget)?;

    let reasons = compatibility::check(store, subject, &candidate, budget)?;
    if !reasons.is_empty() {
        return Err(Code::Incompatible.with(format_args!(
            "The schema is incompatible with an earlier schema of subject '{subject}' at level {}: {}",
            settings::level(store, subject).name,
            reasons.join("; ")
        )));
    }

    // A soft-deleted version may have another registry's text.
    let deleted = candidate.find(store, subject, true).map(|version| &version.schema);
    let Candidate { definition, .. } = candidate;
    let same = deleted.or_else(|| Some(&store.by_definition(context, &definition).next()?.schema));
    if let Some(same) = same {
        let definition = Definition::clone(&same.definition);
        return Ok(SchemaValue { id: same.id, guid: same.guid, definition, is_deleted: false });
    }

    let highest = store.contexts().get(context).map_or(0, |context| context.highest_id);
    let id = highest.checked_add(1).ok_or_else(|| Code::NotPermitted.with("The context has no free id."))?;
    Ok(SchemaValue { id, guid: free_guid(store, &definition), definition, is_deleted: false })
}

/// Accepts a version with a given id, without a check of compatibility.
fn import(
    store: &Store,
    subject: &Subject,
    number: i32,
    id: i32,
    document: &Document,
    candidate: Candidate,
) -> Result<SchemaValue> {
    if store.version(subject, number).is_some() {
        return Err(Code::NotPermitted.with(format_args!("Subject '{subject}' already has version {number}.")));
    }

    if let Some(uses) = store.by_id(&subject.context, id) {
        let (ours, theirs) = (&candidate.definition, &uses.schema.definition);
        let is_same = (&ours.metadata, &ours.rule_set) == (&theirs.metadata, &theirs.rule_set)
            && candidate.is_same(store, subject, &uses.schema, hash_of(&ours.text), &mut Budget::default());
        if !is_same {
            return Err(Code::NotPermitted.with(format_args!("Another schema already has the id {id}.")));
        }
        return Ok(SchemaValue {
            id,
            guid: uses.schema.guid,
            definition: Definition::clone(theirs),
            is_deleted: false,
        });
    }

    // The GUID depends on the text, so the text is kept unless it is a descriptor.
    let Candidate { mut definition, is_normalized, .. } = candidate;
    let original = document.definition()?.text;
    let is_base64 = original.trim().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    if !is_normalized && !is_base64 {
        definition.text = original;
    }

    let guid = match document.guid.as_deref().and_then(Guid::parse) {
        Some(guid) if is_free(store, guid, &definition) => guid,
        Some(guid) => return Err(Code::NotPermitted.with(format_args!("Another schema already has the GUID {guid}."))),
        None => free_guid(store, &definition),
    };
    Ok(SchemaValue { id, guid, definition, is_deleted: false })
}

fn is_free(store: &Store, guid: Guid, definition: &Definition) -> bool {
    store.by_guid(guid).all(|(_, other)| *other.definition == *definition)
}

/// Returns the hash of a definition, or the next free number. The hash omits the format, and MD5 has known collisions.
fn free_guid(store: &Store, definition: &Definition) -> Guid {
    let mut guid = definition.guid();
    while !is_free(store, guid, definition) {
        guid = Guid(u128::from_be_bytes(guid.0).wrapping_add(1).to_be_bytes());
    }
    guid
}
