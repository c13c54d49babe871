//! Whether a reader accepts every document that a writer does. What cannot be shown keyword by keyword is refused.
//!
//! There are two concessions, as in other registries: `oneOf` counts as `anyOf`, and a property with a default may become required.

use std::collections::HashMap;

use super::validation::{is_multiple, passes};
use super::{ANY, Node, Schema, TYPES};
use crate::json::Json;
use crate::{Budget, Result};

/// Keywords that the writer must have with the same value, with the type to which they apply if there is one.
const EXACT: [(&str, &str); 16] = [
    ("pattern", "string"),
    ("uniqueItems", "array"),
    ("contains", "array"),
    ("minContains", "array"),
    ("maxContains", "array"),
    ("unevaluatedItems", "array"),
    ("propertyNames", "object"),
    ("dependencies", "object"),
    ("dependentRequired", "object"),
    ("dependentSchemas", "object"),
    ("unevaluatedProperties", "object"),
    ("not", ""),
    ("if", ""),
    ("then", ""),
    ("else", ""),
    ("const", ""),
];

/// The first problem: the path below the current place, and the reason.
type Verdict = Option<(String, String)>;

pub(crate) fn compare(reader: &Schema, writer: &Schema, budget: &mut Budget) -> Result<Vec<String>> {
    let verdict = Comparison { known: HashMap::new(), budget }.all_types(reader.root(), writer.root())?;
    Ok(verdict.into_iter().map(|(path, reason)| format!("#{path}: {reason}")).collect())
}

fn refuse(reason: impl ToString) -> Result<Verdict> {
    Ok(Some((String::new(), reason.to_string())))
}

/// Returns from the function if there is a problem.
macro_rules! require {
    ($verdict:expr) => {
        if let Some(problem) = $verdict? {
            return Ok(Some(problem));
        }
    };
}

struct Comparison<'a> {
    /// By the addresses of the subschemas and the type. A pair that is being compared has no problem, which ends a recursion.
    known: HashMap<(*const Json, *const Json, &'static str), Verdict>,
    budget: &'a mut Budget,
}

impl Comparison<'_> {
    fn all_types(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        for kind in TYPES {
            require!(self.one_type(reader, writer, kind));
        }
        Ok(None)
    }

    fn child(&mut self, step: &str, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        Ok(self.all_types(reader, writer)?.map(|(path, reason)| (format!("/{step}{path}"), reason)))
    }

    /// Considers only documents of one type, where `number` stands for those with a fraction.
    fn one_type(&mut self, reader: Node<'_>, writer: Node<'_>, kind: &'static str) -> Result<Verdict> {
        self.budget.spend(1 + writer.list("type").len() + reader.list("type").len())?;
        if *reader.json == ANY || *writer.json == Json::Bool(false) {
            return Ok(None);
        }
        let key = (std::ptr::from_ref(reader.json), std::ptr::from_ref(writer.json), kind);
        if let Some(verdict) = self.known.get(&key) {
            return Ok(verdict.clone());
        }
        self.known.insert(key, None);

        self.budget.enter()?;
        let verdict = self.split_writer(reader, writer, kind)?;
        self.budget.leave();
        self.budget.spend(64 + verdict.as_ref().map_or(0, |(path, reason)| path.len() + reason.len()))?;
        self.known.insert(key, verdict.clone());
        Ok(verdict)
    }

    /// It suffices that the reader covers one of the writer's conjuncts, or all branches of one of its unions.
    fn split_writer(&mut self, reader: Node<'_>, writer: Node<'_>, kind: &'static str) -> Result<Verdict> {
        let target = writer.referenced(self.budget)?;
        if let Some((target, false)) = target {
            return self.one_type(reader, target, kind);
        }
        if !writer.allows_type(kind) {
            return Ok(None);
        }
        let values =
            writer.json.get("const").map(std::slice::from_ref).or(writer.json.get("enum").and_then(Json::as_array));
        if let Some(values) = values {
            for value in values {
                if !passes(reader, value, self.budget)? {
                    return refuse(format!("the reader does not accept the writer's value {}", value.summary()));
                }
            }
            return Ok(None);
        }

        let mut verdict = self.split_reader(reader, writer, kind)?;
        for part in writer.list("allOf").iter().map(|it| writer.with(it)).chain(target.map(|(target, _)| target)) {
            if verdict.is_none() || self.one_type(reader, part, kind)?.is_none() {
                return Ok(None);
            }
        }
        for keyword in ["anyOf", "oneOf"] {
            if verdict.is_some() && writer.get(keyword).is_some() {
                verdict = None;
                for branch in writer.list(keyword) {
                    verdict = verdict.or(self.one_type(reader, writer.with(branch), kind)?);
                }
            }
        }
        Ok(verdict)
    }

    fn split_reader(&mut self, reader: Node<'_>, writer: Node<'_>, kind: &'static str) -> Result<Verdict> {
        if let Some((target, has_siblings)) = reader.referenced(self.budget)? {
            require!(self.one_type(target, writer, kind));
            if !has_siblings {
                return Ok(None);
            }
        }
        if *reader.json == Json::Bool(false) || !reader.allows_type(kind) {
            return refuse(format!("the writer allows the type {kind} here, and the reader does not"));
        }
        if reader.get("enum").is_some() {
            return refuse("only the reader has \"enum\"");
        }
        for part in reader.list("allOf") {
            require!(self.one_type(reader.with(part), writer, kind));
        }
        for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| reader.get(it).is_some()) {
            let mut is_covered = false;
            for branch in reader.list(keyword) {
                is_covered = is_covered || self.one_type(reader.with(branch), writer, kind)?.is_none();
            }
            if !is_covered {
                return refuse(format!("no branch of the reader's \"{keyword}\" accepts all of the writer's {kind}"));
            }
        }
        for (keyword, _) in EXACT.iter().filter(|(_, applies_to)| applies_to.is_empty() || *applies_to == kind) {
            let Some(value) = reader.json.get(keyword) else { continue };
            self.budget.spend(value.size())?;
            if writer.json.get(keyword) != Some(value) {
                return refuse(format!("the reader adds or changes \"{keyword}\""));
            }
        }

        match kind {
            "integer" | "number" => numbers(reader, writer),
            "string" => sizes(reader, writer, "Length"),
            "array" => self.arrays(reader, writer),
            "object" => self.objects(reader, writer),
            _ => Ok(None),
        }
    }

    fn arrays(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        require!(sizes(reader, writer, "Items"));
        for index in 0..=reader.items().0.len().max(writer.items().0.len()) {
            let [read, written] =
                [reader, writer].map(|node| node.items().0.get(index).map_or(node.items().1, |it| node.with(it)));
            require!(self.child("items", read, written));
        }
        Ok(None)
    }

    fn objects(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        require!(sizes(reader, writer, "Properties"));
        for name in reader.list("required") {
            self.budget.spend(1 + writer.list("required").len() / 4)?;
            let property = name.as_str().and_then(|name| reader.get("properties")?.get(name));
            if !writer.list("required").contains(name) && property.is_none_or(|it| it.get("default").is_none()) {
                return refuse(format!("only the reader requires the property {name}"));
            }
        }
        for (name, _) in reader.members("properties").chain(writer.members("properties")) {
            self.budget.spend(name.len())?;
            let written = writer.property(name, self.budget)?[0];
            for read in reader.property(name, self.budget)? {
                match self.child(name, read, written)? {
                    None => {}
                    Some((path, _)) if std::ptr::eq(written.json, &ANY) => {
                        let reason = "the reader adds this property, but the writer allows any value for it because \
                                      it lacks \"additionalProperties\": false";
                        return Ok(Some((path, reason.to_owned())));
                    }
                    problem => return Ok(problem),
                }
            }
        }
        for (pattern, _) in reader.members("patternProperties").chain(writer.members("patternProperties")) {
            let [read, written] = [reader, writer].map(|node| {
                node.get("patternProperties")
                    .and_then(|all| all.get(pattern))
                    .unwrap_or(node.or_any("additionalProperties"))
            });
            require!(self.child(pattern, read, written));
        }
        self.child("additionalProperties", reader.or_any("additionalProperties"), writer.or_any("additionalProperties"))
    }
}

fn sizes(reader: Node<'_>, writer: Node<'_>, suffix: &str) -> Result<Verdict> {
    let [min, max] = ["min", "max"].map(|side| format!("{side}{suffix}"));
    if reader.number(&min).unwrap_or(0.0) > writer.number(&min).unwrap_or(0.0) {
        return refuse(format!("the reader's \"{min}\" is higher"));
    }
    if reader.number(&max).unwrap_or(f64::INFINITY) < writer.number(&max).unwrap_or(f64::INFINITY) {
        return refuse(format!("the reader's \"{max}\" is lower"));
    }
    Ok(None)
}

fn numbers(reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
    for (inclusive, exclusive, sign) in [("maximum", "exclusiveMaximum", 1.0), ("minimum", "exclusiveMinimum", -1.0)] {
        if reader.bound(inclusive, exclusive, sign) < writer.bound(inclusive, exclusive, sign) {
            return refuse(format!("the reader's \"{inclusive}\" is tighter"));
        }
    }
    match reader.number("multipleOf") {
        Some(divisor) if !writer.number("multipleOf").is_some_and(|it| is_multiple(it, divisor)) => {
            refuse("the reader's \"multipleOf\" does not divide the writer's")
        }
        _ => Ok(None),
    }
}
