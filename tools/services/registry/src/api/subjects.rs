//! `/subjects` and `/contexts`: lists and versions.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Plan, describe};
use crate::error::{Code, Error, Result};
use crate::request::{Query, Selector};
use crate::store::{Store, Version};
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// The start of a `subjectPrefix` that matches in all contexts.
const ANY_CONTEXT: &str = ":*:";

pub(super) fn not_found(subject: &Subject) -> Error {
    Code::SubjectNotFound.with(format_args!("Subject '{subject}' not found."))
}

pub(super) fn exists(store: &Store, subject: &Subject, with_deleted: bool) -> bool {
    store.versions(subject, with_deleted).next_back().is_some()
}

pub(super) fn select<'a>(
    store: &'a Store,
    subject: &Subject,
    selector: Selector,
    with_deleted: bool,
) -> Result<&'a Version> {
    let latest = store.versions(subject, with_deleted).next_back().ok_or_else(|| not_found(subject))?;
    let Selector::Number(number) = selector else { return Ok(latest) };
    let version = store.version(subject, number).filter(|version| with_deleted || !version.is_deleted);
    version.ok_or_else(|| Code::VersionNotFound.with(format_args!("Version {number} not found.")))
}

/// Returns the same name in the other contexts, if `subject` is in the default one.
pub(super) fn namesakes<'a>(store: &'a Store, subject: &'a Subject) -> impl Iterator<Item = Subject> {
    let is_unqualified = &*subject.context == DEFAULT_CONTEXT && !subject.is_context();
    let contexts = store.contexts().keys().take_while(move |_| is_unqualified);
    let others = contexts.filter(|context| **context != subject.context);
    others.map(|context| Subject { context: context.clone(), name: subject.name.clone() })
}

/// Returns `subject`, or a namesake if only that exists. Clients follow references without adding their context.
pub(super) fn locate(store: &Store, subject: &Subject) -> Subject {
    if exists(store, subject, true) {
        return subject.clone();
    }
    namesakes(store, subject).find(|other| exists(store, other, true)).unwrap_or_else(|| subject.clone())
}

/// Returns the subjects that match the parameter `subjectPrefix`.
pub(super) fn with_prefix<'a>(store: &'a Store, query: &Query) -> impl Iterator<Item = &'a Subject> + use<'a> {
    let text = query.get("subjectPrefix").unwrap_or(ANY_CONTEXT);
    let is_any_context = text.starts_with(ANY_CONTEXT) && query.context == DEFAULT_CONTEXT;
    let prefix = Subject::parse(text.strip_prefix(ANY_CONTEXT).unwrap_or(text), &query.context);
    store.subjects().filter(move |subject| {
        (is_any_context || subject.context == prefix.context) && subject.name.starts_with(&*prefix.name)
    })
}

/// Returns the members that identify a version.
pub(super) fn identify(subject: &Subject, version: &Version) -> Value {
    let schema = &version.schema;
    let mut object =
        json!({"subject": subject, "version": version.number, "id": schema.id, "guid": schema.guid.to_string()});
    if version.is_deleted {
        object["deleted"] = json!(true);
    }
    object
}

pub(super) fn describe(store: &Store, query: &Query, subject: &Subject, version: &Version) -> Result<Plan> {
    Ok(Plan::read(&describe::describe(store, query, &subject.context, &version.schema, identify(subject, version))?))
}

pub(super) fn contexts(store: &Store, query: &Query) -> Plan {
    let in_use = store.contexts().iter().filter(|(_, context)| !context.by_id.is_empty());
    let names: BTreeSet<&str> = in_use.map(|(name, _)| &**name).chain([DEFAULT_CONTEXT]).collect();
    let prefix = query.get("contextPrefix").unwrap_or_default();
    Plan::read(&query.page(names.into_iter().filter(|name| name.starts_with(prefix))).collect())
}

/// Applies the parameters `deleted` and `deletedOnly`.
fn is_listed(query: &Query, is_deleted: bool) -> bool {
    if query.flag("deletedOnly") { is_deleted } else { !is_deleted || query.flag("deleted") }
}

pub(super) fn list(store: &Store, query: &Query) -> Plan {
    let listed = [false, true].map(|is_deleted| is_listed(query, is_deleted));
    let subjects = with_prefix(store, query).filter(|subject| listed[usize::from(!exists(store, subject, false))]);
    Plan::read(&query.page(subjects).map(|subject| json!(subject)).collect())
}

pub(super) fn versions(store: &Store, query: &Query, subject: &Subject) -> Result<Plan> {
    let listed = [false, true].map(|is_deleted| is_listed(query, is_deleted));
    if !exists(store, subject, is_listed(query, true)) {
        return Err(not_found(subject));
    }
    let versions = store.versions(subject, true).filter(|version| listed[usize::from(version.is_deleted)]);
    let deleted_sign = if query.flag("deletedAsNegative") { -1 } else { 1 };
    let number = |version: &Version| i64::from(version.number) * if version.is_deleted { deleted_sign } else { 1 };
    Ok(Plan::read(&query.page(versions).map(number).collect()))
}

/// Clients pass `deleted=true` to follow references. `latest` still means the latest live version, if there is one.
fn select_for_reading<'a>(
    store: &'a Store,
    query: &Query,
    subject: &Subject,
    selector: Selector,
) -> Result<&'a Version> {
    select(store, subject, selector, false).or_else(|_| select(store, subject, selector, query.flag("deleted")))
}

pub(super) fn version(store: &Store, query: &Query, subject: &Subject, selector: Selector) -> Result<Plan> {
    let subject = locate(store, subject);
    describe(store, query, &subject, select_for_reading(store, query, &subject, selector)?)
}

pub(super) fn text(store: &Store, query: &Query, subject: &Subject, selector: Selector) -> Result<Plan> {
    let subject = locate(store, subject);
    let version = select_for_reading(store, query, &subject, selector)?;
    Ok(Plan::text(describe::text(store, query, &subject.context, &version.schema)?))
}

pub(super) fn referenced_by(store: &Store, query: &Query, subject: &Subject, selector: Selector) -> Result<Plan> {
    let target = (subject.clone(), select(store, subject, selector, true)?.number);
    let live = store.referrers(&target).filter(|(_, version)| !version.is_deleted);
    let ids: BTreeSet<_> = live.map(|(_, version)| version.schema.id).collect();
    Ok(Plan::read(&query.page(ids.into_iter()).collect()))
}

/// Returns the latest version whose metadata has each `key` with its `value`.
pub(super) fn latest_with_metadata(store: &Store, query: &Query, subject: &Subject) -> Result<Plan> {
    let with_deleted = query.flag("deleted");
    select(store, subject, Selector::Latest, with_deleted)?;

    let wanted: BTreeSet<_> = query.all("key").zip(query.all("value")).collect();
    let version = store
        .versions(subject, with_deleted)
        .rfind(|version| wanted.iter().all(|(key, value)| version.schema.definition.property(key) == Some(value)));
    describe(store, query, subject, version.ok_or_else(|| Code::SchemaNotFound.with("Schema not found"))?)
}
