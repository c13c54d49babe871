//! Registration and import of schemas, and look-ups by content.

use corelog_schema::framing::Guid;
use corelog_schema::{Budget, Validation};
use serde_json::json;

use super::candidate::Candidate;
use super::parse::parse;
use super::{Plan, compatibility, settings, subjects};
use crate::definition::{Definition, Document};
use crate::error::{Code, Result};
use crate::record::SchemaValue;
use crate::request::{Query, Selector};
use crate::store::Store;
use crate::subject::Subject;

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
    parse(store, context, &candidate.definition, settings::validation(store, subject), budget)?;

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
        let ours = &candidate.definition;
        let theirs = &uses.schema.definition;
        let is_same = (&ours.metadata, &ours.rule_set) == (&theirs.metadata, &theirs.rule_set)
            && candidate.is_same_as(store, subject, &uses.schema);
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
