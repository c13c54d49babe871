//! Validation of a document. Unlike that of the libraries, its work is bounded.

use std::collections::HashSet;

use super::{ANY, BOUNDS, Node, Schema};
use crate::json::{Json, Object};
use crate::{Budget, Error, Result, invalid};

pub(crate) fn validate(schema: &Schema, value: &Json, budget: &mut Budget) -> Result<()> {
    Validator { budget, scope: Vec::new(), evaluated: Vec::new(), unchecked_formats: 0 }.check(schema.root(), value)
}

pub(super) fn passes(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<bool> {
    Validator { budget, scope: Vec::new(), evaluated: Vec::new(), unchecked_formats: 0 }.passes(node, value)
}

fn require(holds: bool, keyword: &str, value: &Json) -> Result<()> {
    if holds { Ok(()) } else { Err(invalid(format!("{} violates \"{keyword}\"", value.summary()))) }
}

/// Tolerates the rounding of decimal fractions.
pub(super) fn is_multiple(number: &Json, divisor: &Json) -> bool {
    if let (Some(number), Some(divisor)) = (number.as_i128(), divisor.as_i128()) {
        return number.checked_rem(divisor) == Some(0);
    }
    let (Some(number), Some(divisor)) = (number.as_f64(), divisor.as_f64()) else { return false };
    let quotient = number / divisor;
    (quotient - quotient.round()).abs() <= quotient.abs() * 4.0 * f64::EPSILON
}

/// Checks the keywords that have no subschemas, apart from those of arrays and objects.
fn check_assertions(node: Node<'_>, value: &Json, budget: &mut Budget) -> Result<()> {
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
        Json::Null | Json::Bool(_) | Json::Array(_) | Json::Object(_) => {}
        Json::Number(_) => {
            for (inclusive, exclusive, sign) in BOUNDS {
                let bound = node.bound(inclusive, exclusive, sign);
                require(value.as_exact().is_some_and(|it| (it.times(sign), true) <= bound), inclusive, value)?;
            }
            require(node.json.get("multipleOf").is_none_or(|it| is_multiple(value, it)), "multipleOf", value)?;
        }
        Json::String(text) => {
            if let Some(pattern) = node.json.get("pattern").and_then(Json::as_str) {
                require(node.schema.is_match(pattern, text, budget)?, "pattern", value)?;
            }
        }
    }
    Ok(())
}

struct Validator<'a> {
    budget: &'a mut Budget,
    /// The resource of each subschema that is being checked, the outermost first.
    scope: Vec<usize>,
    /// The indexes of the current value's items or members that have passed a subschema.
    evaluated: Vec<usize>,
    /// How often a string has passed a subschema that has a `format`.
    unchecked_formats: usize,
}

impl Validator<'_> {
    /// Applies a subschema to the current value.
    fn check(&mut self, node: Node<'_>, value: &Json) -> Result<()> {
        self.budget.enter()?;
        self.scope.push(node.resource);
        let start = self.evaluated.len();
        let unchecked_formats = self.unchecked_formats;

        let result = self.check_keywords(node, value, start);
        if result.is_err() {
            self.evaluated.truncate(start);
            self.unchecked_formats = unchecked_formats;
        }

        self.scope.pop();
        self.budget.leave();
        result
    }

    fn passes(&mut self, node: Node<'_>, value: &Json) -> Result<bool> {
        match self.check(node, value) {
            Ok(()) => Ok(true),
            Err(Error::Invalid(_)) => Ok(false),
            Err(Error::TooComplex) => Err(Error::TooComplex),
        }
    }

    /// Applies a subschema to the item or member `index`. An absent keyword evaluates nothing.
    fn check_child(&mut self, node: Node<'_>, index: usize, child: &Json) -> Result<()> {
        let start = self.evaluated.len();
        self.check(node, child)?;
        self.evaluated.truncate(start);
        if !std::ptr::eq(node.json, &ANY) {
            self.evaluated.push(index);
        }
        Ok(())
    }

    /// `start` is the length of [`Self::evaluated`] before this subschema.
    fn check_keywords(&mut self, node: Node<'_>, value: &Json, start: usize) -> Result<()> {
        if *node.json == Json::Bool(false) {
            return Err(invalid("no value is allowed here"));
        }
        if let Some((target, has_siblings)) = node.referenced(self.budget)? {
            let target = self.dynamic_target(node, target)?;
            self.check(target, value)?;
            if !has_siblings {
                return Ok(());
            }
        }
        check_assertions(node, value, self.budget)?;
        if value.as_str().is_some() && node.get("format").is_some() {
            self.unchecked_formats += 1;
        }
        self.check_combinations(node, value)?;

        let (keyword, children): (_, Vec<_>) = match value {
            Json::Array(items) => {
                self.check_array(node, value, items)?;
                ("unevaluatedItems", items.iter().collect())
            }
            Json::Object(members) => {
                self.check_object(node, value, members)?;
                ("unevaluatedProperties", members.values().collect())
            }
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => return Ok(()),
        };
        let Some(schema) = node.get(keyword) else { return Ok(()) };

        self.budget.spend(self.evaluated.len() - start)?;
        let evaluated: HashSet<_> = self.evaluated.iter().skip(start).copied().collect();
        for (index, child) in children.into_iter().enumerate().filter(|(index, _)| !evaluated.contains(index)) {
            self.check_child(schema, index, child).map_err(|error| error.at(keyword))?;
        }
        Ok(())
    }

    /// A dynamic reference to a dynamic anchor goes to the outermost resource in scope that has the same anchor.
    fn dynamic_target<'a>(&mut self, node: Node<'a>, target: Node<'a>) -> Result<Node<'a>> {
        let dynamic = node.json.get("$dynamicRef").and_then(Json::as_str).and_then(|it| it.split_once('#'));
        let (keyword, anchor) = match dynamic {
            Some((_, name)) => ("$dynamicAnchor", Json::from(name)),
            None if node.get("$recursiveRef").is_some() => ("$recursiveAnchor", Json::Bool(true)),
            None => return Ok(target),
        };
        let has_anchor = |candidate: &Node<'_>| candidate.json.get(keyword) == Some(&anchor);
        if !has_anchor(&target) {
            return Ok(target);
        }

        self.budget.spend(self.scope.len())?;
        for resource in &self.scope {
            let candidate = match anchor.as_str() {
                Some(name) => node.schema.anchor(*resource, name, self.budget)?,
                None => node.schema.at(*resource, &node.schema.resources[*resource].pointer, self.budget)?,
            };
            if let Some(candidate) = candidate.filter(has_anchor) {
                return Ok(candidate);
            }
        }
        Ok(target)
    }

    fn check_array(&mut self, node: Node<'_>, value: &Json, items: &[Json]) -> Result<()> {
        let (first, others) = node.items();
        for (index, item) in items.iter().enumerate() {
            let schema = first.get(index).map_or(others, |json| node.with(json));
            self.check_child(schema, index, item).map_err(|error| error.at(format_args!("item {index}")))?;
        }

        if node.json.get("uniqueItems") == Some(&Json::Bool(true)) {
            self.budget.spend(16 * value.size())?;
            let mut sorted = items.to_vec();
            sorted.iter_mut().for_each(Json::sort);
            let distinct: HashSet<_> = sorted.iter().map(Json::to_string).collect();
            require(distinct.len() == items.len(), "uniqueItems", value)?;
        }

        let Some(schema) = node.get("contains") else { return Ok(()) };
        let mut count = 0.0;
        for (index, item) in items.iter().enumerate() {
            match self.check_child(schema, index, item) {
                Ok(()) => count += 1.0,
                Err(Error::Invalid(_)) => {}
                Err(Error::TooComplex) => return Err(Error::TooComplex),
            }
        }
        let range = node.number("minContains").unwrap_or(1.0)..=node.number("maxContains").unwrap_or(f64::INFINITY);
        require(range.contains(&count), "contains", value)
    }

    fn check_object(&mut self, node: Node<'_>, value: &Json, members: &Object) -> Result<()> {
        let mut required = vec![node.list("required")];
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, dependency) in node.members(keyword) {
                self.budget.spend(1 + name.len())?;
                match dependency {
                    _ if !members.contains_key(name) => {}
                    Json::Array(names) => required.push(names),
                    schema => self.check(node.with(schema), value)?,
                }
            }
        }
        for name in required.into_iter().flatten().filter_map(Json::as_str) {
            self.budget.spend(1 + name.len())?;
            if !members.contains_key(name) {
                return Err(invalid(format!("the property {name} is missing")));
            }
        }

        for (index, (name, member)) in members.iter().enumerate() {
            self.budget.spend(name.len())?;
            self.check(node.or_any("propertyNames"), &name.as_str().into())?;
            for schema in node.property(name, self.budget)? {
                self.check_child(schema, index, member).map_err(|error| error.at(name))?;
            }
        }
        Ok(())
    }

    fn check_combinations(&mut self, node: Node<'_>, value: &Json) -> Result<()> {
        node.list("allOf").iter().try_for_each(|part| self.check(node.with(part), value))?;
        for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| node.get(it).is_some()) {
            // Branches may exclude each other by `format` alone, so a match that depends on one is not certain.
            let mut has_match = false;
            let mut certain_matches = 0;
            for branch in node.list(keyword) {
                let unchecked_formats = self.unchecked_formats;
                if self.passes(node.with(branch), value)? {
                    has_match = true;
                    certain_matches += usize::from(self.unchecked_formats == unchecked_formats);
                }
            }
            require(has_match && (certain_matches <= 1 || keyword == "anyOf"), keyword, value)?;
        }
        if let Some(excluded) = node.get("not") {
            require(!self.passes(excluded, value)?, "not", value)?;
        }
        if let Some(condition) = node.get("if") {
            let branch = if self.passes(condition, value)? { "then" } else { "else" };
            self.check(node.or_any(branch), value)?;
        }
        Ok(())
    }
}
