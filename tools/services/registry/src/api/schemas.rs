//! `/schemas`: look-ups by id and GUID.

use corelog_schema::framing::Guid;
use serde_json::{Value, json};

use super::describe::{describe, text};
use super::{Plan, subjects};
use crate::error::{Code, Error, Result};
use crate::request::Query;
use crate::store::{Store, Stored, Uses, VersionKey};
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// Limits on one page of `/schemas`.
const LISTED_MAX: usize = 1000;
const LISTED_BYTES_MAX: usize = 16 << 20;

fn not_found(id: impl std::fmt::Display) -> Error {
    Code::SchemaNotFound.with(format_args!("Schema {id} not found"))
}

/// Returns the schema `id` if it is in the subject or context `scope`.
pub(super) fn exact<'a>(store: &'a Store, scope: &Subject, id: i32) -> Option<&'a Uses> {
    let uses = store.by_id(&scope.context, id)?;
    (scope.is_context() || uses.numbers_in(scope).next().is_some()).then_some(uses)
}

/// Returns the schema `id` with its context. The parameter `subject` only selects among the contexts, because a
/// deserializer passes the subject of its topic whatever the producer used.
fn find<'a>(store: &'a Store, query: &Query, id: i32) -> Result<(Subject, &'a Uses)> {
    let scope = query.subject.clone();
    if let Some(uses) = exact(store, &scope, id) {
        return Ok((scope, uses));
    }
    for other in subjects::namesakes(store, &scope) {
        if let Some(uses) = exact(store, &other, id) {
            return Ok((other, uses));
        }
    }
    let uses = store.by_id(&scope.context, id).ok_or_else(|| not_found(id))?;
    Ok((scope, uses))
}

pub(super) fn by_id(store: &Store, query: &Query, id: i32) -> Result<Plan> {
    let (scope, uses) = find(store, query, id)?;
    let mut object = json!({});
    if query.flag("fetchMaxId") {
        object["maxId"] = json!(store.contexts()[&scope.context].highest_id);
    }

    let mut object = describe(store, query, &scope.context, &uses.schema, object)?;
    if scope.context != query.subject.context {
        qualify_references(&mut object, &scope.context, &uses.schema);
    }
    Ok(Plan::read(&object))
}

/// Adds the context to the subjects of the references in a response, for a reader that does not know it.
fn qualify_references(object: &mut Value, context: &str, schema: &Stored) {
    for (index, reference) in schema.definition.references.iter().enumerate() {
        object["references"][index]["subject"] = json!(reference.target(context).0);
    }
}

pub(super) fn text_by_id(store: &Store, query: &Query, id: i32) -> Result<Plan> {
    let (scope, uses) = find(store, query, id)?;
    Ok(Plan::text(text(store, query, &scope.context, &uses.schema)?))
}

fn versions_of<'a>(store: &'a Store, query: &Query, id: i32) -> Result<Vec<&'a VersionKey>> {
    let (_, uses) = find(store, query, id)?;
    let with_deleted = query.flag("deleted");
    let is_listed = |(subject, number): &&VersionKey| {
        store.version(subject, *number).is_some_and(|version| with_deleted || !version.is_deleted)
    };
    Ok(uses.versions.iter().filter(is_listed).collect())
}

pub(super) fn subjects_by_id(store: &Store, query: &Query, id: i32) -> Result<Plan> {
    let mut subjects: Vec<_> = versions_of(store, query, id)?.into_iter().map(|(subject, _)| subject).collect();
    subjects.dedup();
    Ok(Plan::read(&query.page(subjects.into_iter()).map(|subject| json!(subject)).collect()))
}

pub(super) fn versions_by_id(store: &Store, query: &Query, id: i32) -> Result<Plan> {
    let versions = query.page(versions_of(store, query, id)?.into_iter());
    Ok(Plan::read(&versions.map(|(subject, number)| json!({"subject": subject, "version": number})).collect()))
}

pub(super) fn by_guid(store: &Store, query: &Query, guid: Guid) -> Result<Plan> {
    let (context, schema) = store.by_guid(guid).next().ok_or_else(|| not_found(guid))?;
    let mut object = describe(store, query, context, schema, json!({}))?;
    if context != DEFAULT_CONTEXT {
        qualify_references(&mut object, context, schema);
    }
    Ok(Plan::read(&object))
}

pub(super) fn ids_by_guid(store: &Store, guid: Guid) -> Result<Plan> {
    let ids: Vec<_> = store.by_guid(guid).map(|(context, it)| json!({"context": context, "id": it.id})).collect();
    if ids.is_empty() { Err(not_found(guid)) } else { Ok(Plan::read(&json!(ids))) }
}

pub(super) fn list(store: &Store, query: &Query) -> Result<Plan> {
    let with_deleted = query.flag("deleted");
    let is_latest_only = query.flag("latestOnly");
    let versions = subjects::with_prefix(store, query).flat_map(|subject| {
        let latest = store.versions(subject, with_deleted).next_back().map(|version| version.number);
        let versions = store.versions(subject, with_deleted);
        versions.filter(move |it| !is_latest_only || Some(it.number) == latest).map(move |version| (subject, version))
    });

    let mut listed = Vec::new();
    let mut bytes = 0;
    for (subject, version) in query.page(versions).take(LISTED_MAX) {
        let text = version.schema.definition.describe(subjects::identify(subject, version)).to_string();
        bytes += text.len();
        if bytes > LISTED_BYTES_MAX {
            return Err(Code::TooLarge.with("The list is too large. Use the parameters offset and limit."));
        }
        listed.push(text);
    }
    Ok(Plan::text(format!("[{}]", listed.join(","))))
}
