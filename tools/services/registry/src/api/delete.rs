//! Deletion of subjects and versions.
//!
//! A soft delete hides a version, but its id stays readable. Only a soft-deleted version can be deleted permanently.

use serde_json::json;

use super::{Plan, settings, subjects};
use crate::definition::Definition;
use crate::error::{Code, Result};
use crate::record::{Key, Record, SchemaValue};
use crate::request::{Query, Selector};
use crate::store::{Store, Version};
use crate::subject::Subject;

pub(super) fn subject(store: &Store, query: &Query, subject: &Subject) -> Result<Plan> {
    let latest = subjects::select(store, subject, Selector::Latest, true)?;
    settings::check_writable(store, subject)?;

    let is_permanent = query.flag("permanent");
    let is_live = subjects::exists(store, subject, false);
    if is_permanent && is_live {
        return Err(Code::SubjectNotSoftDeleted.with(format_args!("Subject '{subject}' must be soft deleted first.")));
    }
    if !is_permanent && !is_live {
        return Err(Code::SubjectSoftDeleted
            .with(format_args!("Subject '{subject}' was soft deleted. Set permanent=true to delete permanently.")));
    }

    let versions: Vec<_> = store.versions(subject, is_permanent).collect();
    for version in &versions {
        check_unreferenced(store, subject, version, is_permanent, |referrer| referrer != subject)?;
    }

    let key = Key::DeleteSubject(subject.clone());
    let mut records;
    if is_permanent {
        records = remove(store, subject, &versions);
        records.extend(store.tombstones(&key));
        records.extend(remove_settings(store, subject));
    } else {
        records = vec![key.with(&json!({"subject": subject, "version": latest.number}))];
    }
    Ok(Plan::write(records, &versions.iter().map(|version| version.number).collect()))
}

pub(super) fn version(store: &Store, query: &Query, subject: &Subject, selector: Selector) -> Result<Plan> {
    let is_permanent = query.flag("permanent");
    let version = subjects::select(store, subject, selector, is_permanent || selector != Selector::Latest)?;
    settings::check_writable(store, subject)?;

    let number = version.number;
    if is_permanent && !version.is_deleted {
        return Err(Code::VersionNotSoftDeleted.with(format_args!("Version {number} must be soft deleted first.")));
    }
    if !is_permanent && version.is_deleted {
        return Err(Code::VersionSoftDeleted
            .with(format_args!("Version {number} was soft deleted. Set permanent=true to delete permanently.")));
    }
    check_unreferenced(store, subject, version, is_permanent, |_| true)?;
    if is_permanent {
        let mut records = remove(store, subject, &[version]);
        if store.versions(subject, true).all(|other| other.number == number) {
            records.extend(remove_settings(store, subject));
        }
        return Ok(Plan::write(records, &json!(number)));
    }

    let schema = &version.schema;
    let definition = Definition::clone(&schema.definition);
    let value = SchemaValue { id: schema.id, guid: schema.guid, definition, is_deleted: true };
    Ok(Plan::write(vec![value.encode(subject, number)], &json!(number)))
}

/// A soft-deleted referrer prevents a permanent delete, because its id must stay usable.
fn check_unreferenced(
    store: &Store,
    subject: &Subject,
    version: &Version,
    is_permanent: bool,
    counts: impl Fn(&Subject) -> bool,
) -> Result<()> {
    let target = (subject.clone(), version.number);
    let mut referrers = store.referrers(&target);
    match referrers.find(|(referrer, other)| counts(referrer) && (is_permanent || !other.is_deleted)) {
        None => Ok(()),
        Some((referrer, other)) => Err(Code::ReferenceExists.with(format_args!(
            "Version {} of subject '{referrer}' refers to version {} of subject '{subject}'.",
            other.number, version.number
        ))),
    }
}

/// Returns the records of a permanent delete.
fn remove(store: &Store, subject: &Subject, versions: &[&Version]) -> Vec<Record> {
    // After compaction, nothing else would keep these ids from being assigned again.
    let highest = json!({"id": store.contexts()[&subject.context].highest_id});
    let mut records = vec![Key::HighestId(Subject::parse("", &subject.context)).with(&highest)];

    for version in versions {
        records.extend(store.tombstones(&Key::Schema(subject.clone(), version.number)));
    }
    records
}

/// A subject loses its config and mode when its last version is permanently deleted.
fn remove_settings(store: &Store, subject: &Subject) -> Vec<Record> {
    [Key::Config(subject.clone()), Key::Mode(subject.clone())].iter().flat_map(|key| store.tombstones(key)).collect()
}
