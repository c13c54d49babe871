//! Loads and validates saved results.
//!
//! Unknown fields are rejected, because silently omitting a metric would mislead.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

pub use crate::decoded::Run;
use crate::merge::merge;
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Reads runs in order, and joins the parts of distributed runs. A file may contain several concatenated JSON documents.
///
/// # Errors
/// If a file is unreadable, empty or contains anything but results, or if [`merge`] fails.
pub fn read<P: AsRef<Path>>(files: &[P]) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for file in files {
        let path = file.as_ref().display();
        let text = fs::read_to_string(file).map_err(|error| Error::context(format!("cannot read {path}"), error))?;
        runs.extend(parse(&text).map_err(|error| Error::context(&path, error))?);
    }
    merge(runs)
}

/// Renames runs of different brokers that have the same name to `NAME (BROKER)`.
///
/// # Errors
/// If two runs still have the same name.
pub fn with_unique_names(mut runs: Vec<Run>) -> Result<Vec<Run>> {
    let labels: Vec<_> = runs.iter().map(|run| (run.outcome.name.clone(), run.outcome.broker.clone())).collect();
    for Run { outcome, .. } in &mut runs {
        let is_ambiguous = labels.iter().any(|(name, broker)| *name == outcome.name && *broker != outcome.broker);
        if is_ambiguous && !outcome.broker.is_empty() {
            outcome.name = format!("{} ({})", outcome.name, outcome.broker);
        }
    }

    let mut names = BTreeSet::new();
    for run in &runs {
        let name = &run.outcome.name;
        if !names.insert(name) {
            let message = format!("duplicate run name \"{name}\"; edit \"name\" in the file or rerun with --name");
            return Err(Error::Results(message));
        }
    }
    Ok(runs)
}

fn parse(text: &str) -> Result<Vec<Run>> {
    let documents: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let documents = documents.map_err(|error| Error::Results(format!("invalid JSON: {error}")))?;
    if documents.is_empty() {
        return Err(Error::Results("file is empty".to_owned()));
    }
    documents.into_iter().map(parse_run).collect()
}

fn parse_run(document: Value) -> Result<Run> {
    let invalid = |error| Error::Results(format!("not a `corelog bench` result: {error}"));
    if !document.get("name").is_some_and(Value::is_string) {
        return Err(invalid("missing field \"name\"".to_owned()));
    }

    let outcome: Outcome = serde_json::from_value(document.clone()).map_err(|error| invalid(error.to_string()))?;
    let known = serde_json::to_value(&outcome).map_err(|error| invalid(error.to_string()))?;
    if let Some(field) = unknown_field(&document, &known) {
        return Err(Error::Results(format!("written by a newer version: unknown field \"{field}\"")));
    }
    Run::new(outcome)
}

/// Finds a field of `document` that is absent from its re-serialized form `known`.
fn unknown_field<'a>(document: &'a Value, known: &Value) -> Option<&'a str> {
    match (document, known) {
        (Value::Object(fields), Value::Object(known)) => {
            fields.iter().find_map(|(name, value)| match known.get(name) {
                Some(known) => unknown_field(value, known),
                None => Some(name.as_str()),
            })
        }
        (Value::Array(elements), Value::Array(known)) => {
            elements.iter().zip(known).find_map(|(element, known)| unknown_field(element, known))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_data::outcome;

    fn rejected(text: &str) -> String {
        parse(text).unwrap_err().to_string()
    }

    #[test]
    fn parses_runs_in_order() {
        let a = outcome("a", 1.0);
        let b = outcome("b", 2.0);
        let text = format!("{}\n{}\n", serde_json::to_string(&a).unwrap(), serde_json::to_string_pretty(&b).unwrap());
        let runs = parse(&text).unwrap();
        assert!(runs[0].outcome == a && runs[1].outcome == b);
        assert!(runs[0].latency("ack").is_some() && runs[0].latency("join").is_none());
    }

    #[test]
    fn missing_fields_use_defaults() {
        assert_eq!(parse(r#"{"name":"old","input":{"records":5}}"#).unwrap()[0].outcome.input.records, 5);
    }

    #[test]
    fn rejects_invalid_results() {
        assert!(rejected("").contains("is empty"));
        assert!(rejected("records/s 5").contains("invalid JSON"));
        assert!(rejected("[1, 2]").contains("not a `corelog bench` result"));
        assert!(rejected(r#"{"name":"x","seconds":"ten"}"#).contains("not a `corelog bench` result"));
        assert!(rejected(r#"{"name":" "}"#).contains("has no name"));
        assert!(rejected(r#"{"name":"x","energy":7}"#).contains("newer version: unknown field \"energy\""));
        assert!(rejected(r#"{"name":"x","timeline":[{"until":1.0,"joules":7}]}"#).contains("\"joules\""));
        assert!(rejected(r#"{"name":"x","latencies":[{"name":"ack","histogram":"?"}]}"#).contains("\"ack\" of \"x\""));
    }

    #[test]
    fn reports_missing_files_and_duplicate_names() {
        assert!(read(&["/no/such/file.json"]).unwrap_err().to_string().starts_with("cannot read /no/such/file.json"));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.json");
        fs::write(&file, r#"{"name":"same"}"#).unwrap();
        assert_eq!(read(&[&file]).unwrap().len(), 1);
        assert!(
            read(&[&file, &file])
                .and_then(with_unique_names)
                .unwrap_err()
                .to_string()
                .contains("duplicate run name \"same\"")
        );
        assert_eq!(read(&[&file, &file]).unwrap().len(), 2);
    }

    #[test]
    fn broker_labels_distinguish_equal_names() {
        let text = r#"{"name":"a","broker":"X"} {"name":"a","broker":"Y"} {"name":"a"} {"name":"b","broker":"X"}"#;
        let runs = with_unique_names(parse(text).unwrap()).unwrap();
        assert_eq!(runs.iter().map(|run| &run.outcome.name).collect::<Vec<_>>(), ["a (X)", "a (Y)", "a", "b"]);
    }
}
