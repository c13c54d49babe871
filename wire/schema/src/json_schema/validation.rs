//! Validation of a document. Unlike that of the libraries, its work is bounded.

use std::collections::HashSet;

use super::{Node, Schema};
use crate::json::{Json, Object};
use crate::{Budget, Error, Result, invalid};

pub(crate) fn validate(schema: &Schema, value: &Json, budget: &mut Budget) -> Result<()> {
    check(schema.root(), value, budget)
}

pub(super) fn check(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<()> {
    budget.enter()?;
    let result = check_keywords(node, value, budget);
    budget.leave();
    result
}

pub(super) fn passes(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<bool> {
    match check(node, value, budget) {
        Ok(()) => Ok(true),
        Err(Error::Invalid(_)) => Ok(false),
        Err(Error::TooComplex) => Err(Error::TooComplex),
    }
}

fn require(holds: bool, keyword: &str, value: &Json) -> Result<()> {
    if holds { Ok(()) } else { Err(invalid(format!("{} violates \"{keyword}\"", value.summary()))) }
}

fn check_keywords(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<()> {
    if *node.json == Json::Bool(false) {
        return Err(invalid("no value is allowed here"));
    }
    if let Some((target, has_siblings)) = node.referenced(budget)? {
        check(target, value, budget)?;
        if !has_siblings {
            return Ok(());
        }
    }
    if let Some(keyword) = ["unevaluatedItems", "unevaluatedProperties"].iter().find(|it| node.get(it).is_some()) {
        return Err(invalid(format!("records cannot be validated against \"{keyword}\"")));
    }

    let (kind, size) = match value {
        Json::Null => ("null", None),
        Json::Bool(_) => ("boolean", None),
        Json::Number(number) if number.as_f64().is_some_and(|it| it.fract() == 0.0) => ("integer", None),
        Json::Number(_) => ("number", None),
        Json::String(text) => ("string", Some(("Length", text.chars().count()))),
        Json::Array(items) => ("array", Some(("Items", items.len()))),
        Json::Object(members) => ("object", Some(("Properties", members.len()))),
    };
    budget.spend(node.list("type").len())?;
    require(node.allows_type(kind), "type", value)?;
    if let Some((suffix, size)) = size {
        budget.spend(size)?;
        let [min, max] = ["min", "max"].map(|side| format!("{side}{suffix}"));
        require(node.number(&min).is_none_or(|it| size as f64 >= it), &min, value)?;
        require(node.number(&max).is_none_or(|it| size as f64 <= it), &max, value)?;
    }
    for keyword in ["const", "enum"] {
        let Some(allowed) = node.json.get(keyword) else { continue };
        budget.spend(allowed.size())?;
        require(
            if keyword == "const" { allowed == value } else { node.list(keyword).contains(value) },
            keyword,
            value,
        )?;
    }

    match value {
        Json::Null | Json::Bool(_) => {}
        Json::Number(number) => {
            let number = number.as_f64().unwrap_or_default();
            require((number, true) <= node.bound("maximum", "exclusiveMaximum", 1.0), "maximum", value)?;
            require((-number, true) <= node.bound("minimum", "exclusiveMinimum", -1.0), "minimum", value)?;
            require(node.number("multipleOf").is_none_or(|it| is_multiple(number, it)), "multipleOf", value)?;
        }
        Json::String(text) => {
            if let Some(pattern) = node.json.get("pattern").and_then(Json::as_str) {
                require(node.schema.is_match(pattern, text, budget)?, "pattern", value)?;
            }
        }
        Json::Array(items) => check_array(node, value, items, budget)?,
        Json::Object(members) => check_object(node, value, members, budget)?,
    }
    check_combinations(node, value, budget)
}

/// Tolerates the rounding of decimal fractions.
pub(super) fn is_multiple(number: f64, divisor: f64) -> bool {
    let quotient = number / divisor;
    (quotient - quotient.round()).abs() <= quotient.abs() * 4.0 * f64::EPSILON
}

fn check_array(node: Node<'_>, value: &Json, items: &[Json], budget: &mut Budget) -> Result<()> {
    let (first, others) = node.items();
    for (index, item) in items.iter().enumerate() {
        let schema = first.get(index).map_or(others, |json| node.with(json));
        check(schema, item, budget).map_err(|error| error.at(format_args!("item {index}")))?;
    }
    if node.json.get("uniqueItems") == Some(&Json::Bool(true)) {
        budget.spend(16 * value.size())?;
        let mut sorted = items.to_vec();
        sorted.iter_mut().for_each(Json::sort);
        require(sorted.iter().map(Json::to_string).collect::<HashSet<_>>().len() == items.len(), "uniqueItems", value)?;
    }
    if let Some(schema) = node.get("contains") {
        let mut count = 0.0;
        for item in items {
            count += f64::from(passes(schema, item, budget)?);
        }
        let range = node.number("minContains").unwrap_or(1.0)..=node.number("maxContains").unwrap_or(f64::INFINITY);
        require(range.contains(&count), "contains", value)?;
    }
    Ok(())
}

fn check_object(node: Node<'_>, value: &Json, members: &Object, budget: &mut Budget) -> Result<()> {
    let mut required = vec![node.list("required")];
    for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
        for (name, dependency) in node.members(keyword) {
            budget.spend(1 + name.len())?;
            match dependency {
                _ if !members.contains_key(name) => {}
                Json::Array(names) => required.push(names),
                schema => check(node.with(schema), value, budget)?,
            }
        }
    }
    for name in required.into_iter().flatten().filter_map(Json::as_str) {
        budget.spend(1 + name.len())?;
        if !members.contains_key(name) {
            return Err(invalid(format!("the property {name} is missing")));
        }
    }
    for (name, member) in members {
        budget.spend(name.len())?;
        check(node.or_any("propertyNames"), &name.as_str().into(), budget)?;
        for schema in node.property(name, budget)? {
            check(schema, member, budget).map_err(|error| error.at(name))?;
        }
    }
    Ok(())
}

fn check_combinations(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<()> {
    node.list("allOf").iter().try_for_each(|part| check(node.with(part), value, budget))?;
    for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| node.get(it).is_some()) {
        let mut count = 0;
        for branch in node.list(keyword) {
            count += usize::from(passes(node.with(branch), value, budget)?);
        }
        require(count == 1 || (count > 1 && keyword == "anyOf"), keyword, value)?;
    }
    if let Some(excluded) = node.get("not") {
        require(!passes(excluded, value, budget)?, "not", value)?;
    }
    if let Some(condition) = node.get("if") {
        let branch = if passes(condition, value, budget)? { "then" } else { "else" };
        check(node.or_any(branch), value, budget)?;
    }
    Ok(())
}
