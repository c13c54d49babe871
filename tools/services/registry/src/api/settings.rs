//! `/config` and `/mode`. A subject inherits both from its context, and that from the context `.__GLOBAL`.

use corelog_schema::{Policy, Validation};
use serde_json::{Value, json};

use super::level::Level;
use super::{Plan, subjects};
use crate::definition::Object;
use crate::error::{Code, Result};
use crate::record::Key;
use crate::request::Query;
use crate::store::Store;
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// The name of the level in records and in the responses to GET. PUT calls it `compatibility`.
const LEVEL: &str = "compatibilityLevel";
const POLICY: &str = "compatibilityPolicy";

type TypeTest = fn(&Value) -> bool;

/// The other members of a config, each with the test for its type.
const MEMBERS: [(&str, TypeTest); 12] = [
    ("alias", Value::is_string),
    ("aliasForDeks", Value::is_string),
    ("normalize", Value::is_boolean),
    ("validateFields", Value::is_boolean),
    ("validateNewSchemas", Value::is_boolean),
    ("validateRules", Value::is_boolean),
    ("compatibilityGroup", Value::is_string),
    (POLICY, |value| value == "STRICT" || value == "LENIENT"),
    ("defaultMetadata", Value::is_object),
    ("overrideMetadata", Value::is_object),
    ("defaultRuleSet", Value::is_object),
    ("overrideRuleSet", Value::is_object),
];

const READWRITE: &str = "READWRITE";
const IMPORT: &str = "IMPORT";
/// On a context, it takes precedence over the modes of the subjects.
const READONLY_OVERRIDE: &str = "READONLY_OVERRIDE";
const MODES: [&str; 4] = [READWRITE, "READONLY", READONLY_OVERRIDE, IMPORT];

/// Returns the value of a member of the config that applies to `subject`.
pub(super) fn effective<'a>(store: &'a Store, subject: &Subject, member: &str) -> Option<&'a Value> {
    subject.scopes().iter().find_map(|scope| store.config(scope)?.get(member))
}

pub(super) fn level(store: &Store, subject: &Subject) -> Level {
    effective(store, subject, LEVEL).and_then(Value::as_str).and_then(Level::parse).unwrap_or(Level::DEFAULT)
}

pub(super) fn policy(store: &Store, subject: &Subject) -> Policy {
    if effective(store, subject, POLICY).is_some_and(|it| it == "LENIENT") { Policy::Lenient } else { Policy::Strict }
}

/// Returns the boolean `member` of the config that applies to `subject`.
pub(super) fn flag(store: &Store, subject: &Subject, member: &str) -> Option<bool> {
    effective(store, subject, member)?.as_bool()
}

/// Returns how strictly a new schema of `subject` is checked.
pub(super) fn validation(store: &Store, subject: &Subject) -> Validation {
    if flag(store, subject, "validateNewSchemas") == Some(false) { Validation::Lenient } else { Validation::Strict }
}

/// Returns the subject for which `subject` is an alias, or else itself.
pub(super) fn resolve_alias(store: &Store, subject: &Subject) -> Subject {
    match store.config(subject).and_then(|config| config.get("alias")?.as_str()) {
        Some(alias) if !alias.is_empty() => Subject::parse(alias, &subject.context),
        _ => subject.clone(),
    }
}

fn effective_mode<'a>(store: &'a Store, subject: &Subject) -> &'a str {
    let modes: Vec<_> = subject.scopes().iter().filter_map(|scope| store.mode(scope)).collect();
    if modes.contains(&READONLY_OVERRIDE) { READONLY_OVERRIDE } else { modes.first().unwrap_or(&READWRITE) }
}

pub(super) fn is_importing(store: &Store, subject: &Subject) -> bool {
    effective_mode(store, subject) == IMPORT
}

pub(super) fn check_writable(store: &Store, subject: &Subject) -> Result<()> {
    match effective_mode(store, subject) {
        READWRITE | IMPORT => Ok(()),
        mode => Err(Code::NotPermitted.with(format_args!("Subject '{subject}' is in {mode} mode."))),
    }
}

/// Returns whether a request for a scope without a setting of its own gets the inherited one.
fn inherits(query: &Query, scope: &Subject) -> bool {
    query.flag("defaultToGlobal") || (scope.is_context() && *scope.context == query.context)
}

fn effective_config(store: &Store, scope: &Subject) -> Value {
    let mut config = Object::from_iter([(LEVEL.to_owned(), json!(Level::DEFAULT.name))]);
    for scope in scope.scopes().iter().rev() {
        config.extend(store.config(scope).cloned().unwrap_or_default());
    }
    Value::Object(config)
}

fn own_config<'a>(store: &'a Store, scope: &Subject) -> Result<&'a Object> {
    let missing = || Code::ConfigNotFound.with(format_args!("Subject '{scope}' has no config of its own."));
    store.config(scope).ok_or_else(missing)
}

pub(super) fn config(store: &Store, query: &Query, scope: &Subject) -> Result<Plan> {
    if inherits(query, scope) {
        return Ok(Plan::read(&effective_config(store, scope)));
    }

    // Clients expect a level in every response.
    let mut config = own_config(store, scope)?.clone();
    config.entry(LEVEL).or_insert_with(|| json!(level(store, scope).name));
    Ok(Plan::read(&json!(config)))
}

/// Changes the members that the request has, and keeps the others. Null removes one. Responds with the result.
pub(super) fn set_config(store: &Store, scope: &Subject, changes: &Object) -> Result<Plan> {
    scope.check()?;
    check_writable(store, scope)?;

    let previous = store.config(scope).cloned().unwrap_or_default();
    let mut config = previous.clone();
    for (name, value) in changes {
        let stored_name = match name.as_str() {
            "compatibility" => LEVEL,
            // A UI may send back what it has read.
            LEVEL if changes.contains_key("compatibility") => continue,
            LEVEL if !value.is_null() => return Err(Code::InvalidConfig.with("The level is named \"compatibility\".")),
            LEVEL => continue,
            name => name,
        };
        if value.is_null() {
            config.remove(stored_name);
        } else {
            config.insert(stored_name.to_owned(), parse_member(scope, stored_name, value)?);
        }
    }

    let key = Key::Config(scope.clone());
    let records = match &config {
        config if *config == previous => Vec::new(),
        config if config.is_empty() => store.tombstones(&key),
        config => vec![key.with(&with_subject(json!(config), scope))],
    };
    if let Some(level) = config.remove(LEVEL) {
        config.insert("compatibility".to_owned(), level);
    }
    Ok(Plan::write(records, &json!(config)))
}

/// Returns the value under which a member is stored.
fn parse_member(scope: &Subject, name: &str, value: &Value) -> Result<Value> {
    if name == LEVEL {
        let Some(level) = value.as_str().and_then(Level::parse) else {
            let names = Level::ALL.map(|level| level.name).join(", ");
            return Err(Code::InvalidConfig.with(format_args!("The compatibility level must be one of {names}.")));
        };
        return Ok(json!(level.name));
    }

    // A setting that is accepted and dropped would go unnoticed.
    let Some((_, is_valid)) = MEMBERS.iter().find(|(member, _)| *member == name) else {
        return Err(Code::InvalidConfig.with(format_args!("The setting {name} is not supported.")));
    };
    let value = match value.as_str() {
        Some(policy) if name == POLICY => json!(policy.to_ascii_uppercase()),
        Some(flag @ ("true" | "false")) if !is_valid(value) => json!(flag == "true"),
        Some(_) | None => value.clone(),
    };
    if !is_valid(&value) || (name == "alias" && scope.is_context()) {
        return Err(Code::InvalidConfig.with(format_args!("{value} is not supported for {name}.")));
    }
    Ok(value)
}

/// Responds with the deleted config.
pub(super) fn delete_config(store: &Store, scope: &Subject) -> Result<Plan> {
    check_writable(store, scope)?;
    let previous = if scope.is_context() {
        effective_config(store, scope)
    } else {
        json!(store.config(scope).ok_or_else(|| subjects::not_found(scope))?)
    };
    Ok(Plan::write(store.tombstones(&Key::Config(scope.clone())), &previous))
}

pub(super) fn mode(store: &Store, query: &Query, scope: &Subject) -> Result<Plan> {
    let mode = if inherits(query, scope) { Some(effective_mode(store, scope)) } else { store.mode(scope) };
    let missing = || Code::ModeNotFound.with(format_args!("Subject '{scope}' has no mode of its own."));
    Ok(Plan::read(&json!({"mode": mode.ok_or_else(missing)?})))
}

pub(super) fn set_mode(store: &Store, query: &Query, scope: &Subject, body: &Object) -> Result<Plan> {
    scope.check()?;
    let name = body.get("mode").and_then(Value::as_str).unwrap_or_default();
    let Some(mode) = MODES.into_iter().find(|mode| mode.eq_ignore_ascii_case(name)) else {
        return Err(Code::InvalidMode.with(format_args!("The mode must be one of {}.", MODES.join(", "))));
    };

    let starts_import = mode == IMPORT && !is_importing(store, scope) && !query.flag("force");
    if starts_import && store.subjects().any(|it| scope.covers(it) && subjects::exists(store, it, false)) {
        return Err(Code::NotPermitted.with("Cannot import since found existing subjects. Use force=true."));
    }

    let response = json!({"mode": mode});
    Ok(Plan::write(vec![Key::Mode(scope.clone()).with(&with_subject(response.clone(), scope))], &response))
}

/// Responds with the deleted mode.
pub(super) fn delete_mode(store: &Store, scope: &Subject) -> Result<Plan> {
    let previous = store.mode(scope).or(scope.is_context().then_some(READWRITE));
    let previous = previous.ok_or_else(|| subjects::not_found(scope))?;
    Ok(Plan::write(store.tombstones(&Key::Mode(scope.clone())), &json!({"mode": previous})))
}

/// Values repeat the subject of their key.
fn with_subject(mut value: Value, scope: &Subject) -> Value {
    if &*scope.context != DEFAULT_CONTEXT || !scope.is_context() {
        value["subject"] = json!(scope);
    }
    value
}
