//! Checks of compatibility, and `/compatibility`.

use std::collections::BTreeSet;

use corelog_schema::{Budget, Validation};
use serde_json::{Value, json};

use super::candidate::Candidate;
use super::parse::parse;
use super::{Plan, settings, subjects};
use crate::definition::{Definition, Document};
use crate::error::{Code, Result};
use crate::request::{Query, Selector};
use crate::store::{Store, Version};
use crate::subject::Subject;

/// The property of the metadata that lists reserved field names.
const RESERVED: &str = "confluent:reserved";
const RESERVED_MAX: usize = 1000;

/// Returns the reasons why `candidate` cannot be the next version of `subject`.
pub(super) fn check(
    store: &Store,
    subject: &Subject,
    candidate: &Candidate,
    budget: &mut Budget,
) -> Result<Vec<String>> {
    let reasons = check_reserved_fields(store, subject, candidate);
    if !reasons.is_empty() {
        return Ok(reasons);
    }

    // Versions count only if they agree with the candidate in this property of their metadata.
    let group = settings::effective(store, subject, "compatibilityGroup").and_then(Value::as_str);
    let is_in_group = |version: &&Version| {
        group.is_none_or(|key| version.schema.definition.property(key) == candidate.definition.property(key))
    };

    let count = if settings::level(store, subject).is_transitive() { usize::MAX } else { 1 };
    for version in store.versions(subject, false).rev().filter(is_in_group).take(count) {
        let reasons = compare(store, subject, candidate, version, budget)?;
        if !reasons.is_empty() {
            return Ok(reasons);
        }
    }
    Ok(Vec::new())
}

/// With `validateFields`, the names in [`RESERVED`] stay reserved, and no top-level field may have one.
fn check_reserved_fields(store: &Store, subject: &Subject, candidate: &Candidate) -> Vec<String> {
    if settings::flag(store, subject, "validateFields") != Some(true) {
        return Vec::new();
    }

    let reserved = reserved_fields(&candidate.definition);
    let latest = store.versions(subject, false).next_back();
    let earlier = latest.map(|version| reserved_fields(&version.schema.definition)).unwrap_or_default();

    let mut reasons = Vec::new();
    for name in earlier.difference(&reserved) {
        reasons.push(format!("the field {name} is no longer in {RESERVED}"));
    }
    for name in reserved.iter().take(RESERVED_MAX).filter(|name| candidate.schema.has_top_level_field(name)) {
        reasons.push(format!("the field {name} is in {RESERVED}"));
    }
    if reserved.len() > RESERVED_MAX {
        reasons.push(format!("{RESERVED} may have {RESERVED_MAX} names"));
    }
    reasons
}

fn reserved_fields(definition: &Definition) -> BTreeSet<&str> {
    let names = definition.property(RESERVED).unwrap_or_default().split(',');
    names.map(str::trim).filter(|name| !name.is_empty()).collect()
}

fn compare(
    store: &Store,
    subject: &Subject,
    candidate: &Candidate,
    version: &Version,
    budget: &mut Budget,
) -> Result<Vec<String>> {
    let level = settings::level(store, subject);
    if !level.is_backward() && !level.is_forward() {
        return Ok(Vec::new());
    }

    let number = version.number;
    let old = parse(store, &subject.context, &version.schema.definition, Validation::Lenient, budget)
        .map_err(|error| error.code.with(format_args!("Cannot compare with version {number}. {}", error.message)))?;

    let policy = settings::policy(store, subject);
    let mut reasons = Vec::new();
    if level.is_backward() {
        for reason in candidate.schema.incompatibilities(&old, policy, budget)? {
            reasons.push(format!("the new schema (reader) cannot read version {number} (writer): {reason}"));
        }
    }
    if level.is_forward() {
        for reason in old.incompatibilities(&candidate.schema, policy, budget)? {
            reasons.push(format!("version {number} (reader) cannot read the new schema (writer): {reason}"));
        }
    }
    Ok(reasons)
}

/// Checks a schema against one version, or like a registration.
pub(super) fn test(
    store: &Store,
    query: &Query,
    subject: &Subject,
    selector: Option<Selector>,
    document: &Document,
) -> Result<Plan> {
    let version = match selector {
        // The first version of a subject is compatible.
        Some(Selector::Latest) => store.versions(subject, false).next_back(),
        Some(selector) => Some(
            subjects::select(store, subject, selector, false)
                .map_err(|error| Code::VersionNotFound.with(error.message))?,
        ),
        None => None,
    };

    let budget = &mut Budget::default();
    let mut candidate = Candidate::new(store, query, subject, document, settings::validation(store, subject), budget)?;
    candidate.inherit(store, subject)?;
    let reasons = match version {
        Some(version) => compare(store, subject, &candidate, version, budget)?,
        None => check(store, subject, &candidate, budget)?,
    };

    let mut response = json!({"is_compatible": reasons.is_empty()});
    if query.flag("verbose") {
        response["messages"] = json!(reasons);
    }
    Ok(Plan::read(&response))
}
