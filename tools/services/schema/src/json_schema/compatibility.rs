//! Whether a reader accepts every document that a writer does. What cannot be shown keyword by keyword is refused.
//!
//! There are two concessions, as in other registries: `oneOf` counts as `anyOf`, and a property with a default may become required.

use std::collections::HashSet;

use indexmap::IndexMap;

use super::validation::{is_multiple, passes};
use super::{ANY, APPLICATORS, BOUNDS, NUMERIC, Node, REFERENCES, SCHEMA_MAPS, Schema, TYPES};
use crate::json::Json;
use crate::{Budget, Policy, Result};

/// Keywords that the writer must have with the same value, with the type to which they apply if there is one.
const EXACT: [(&str, &str); 8] = [
    ("pattern", "string"),
    ("contains", "array"),
    ("minContains", "array"),
    ("maxContains", "array"),
    ("unevaluatedItems", "array"),
    ("unevaluatedProperties", "object"),
    ("if", ""),
    ("const", ""),
];

/// Keywords of the writer that change the meaning of one of [`EXACT`], and so must be the same in the reader.
const CONTEXT: [(&str, &str); 3] = [
    ("contains", "minContains"),
    ("unevaluatedItems", "$ref additionalItems allOf anyOf contains else if items oneOf prefixItems then"),
    (
        "unevaluatedProperties",
        "$ref additionalProperties allOf anyOf dependentSchemas else if oneOf patternProperties then",
    ),
];

/// The remaining keywords that affect validation. Any other is an annotation.
const OTHER_KEYWORDS: &str = "$anchor $dynamicAnchor $id $recursiveAnchor $schema const dependentRequired enum \
                              exclusiveMaximum exclusiveMinimum id pattern required type uniqueItems";

/// The meaning of a value in a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A subschema, or an array of them.
    Schema,
    /// An object of subschemas.
    SchemaMap,
    Data,
}

impl Role {
    /// Returns the role of a member of an object that has this one, or `None` for an annotation.
    fn of_member(self, key: &str) -> Option<Self> {
        let is_in = |list: &str| list.split(' ').any(|it| it == key);
        match self {
            Self::Data => Some(Self::Data),
            Self::SchemaMap => Some(Self::Schema),
            Self::Schema if is_in(APPLICATORS) => Some(Self::Schema),
            Self::Schema if is_in(SCHEMA_MAPS) => Some(Self::SchemaMap),
            Self::Schema if is_in(NUMERIC) || is_in(OTHER_KEYWORDS) || REFERENCES.contains(&key) => Some(Self::Data),
            Self::Schema => None,
        }
    }
}

/// The first problem: the path below the current place, and the reason.
type Verdict = Option<(String, String)>;

pub(crate) fn compare(reader: &Schema, writer: &Schema, policy: Policy, budget: &mut Budget) -> Result<Vec<String>> {
    let verdict = Comparison { known: IndexMap::new(), assumed: HashSet::new(), policy, budget }
        .all_types(reader.root(), writer.root())?;
    Ok(verdict.into_iter().map(|(path, reason)| format!("#{path}: {reason}")).collect())
}

fn refuse(reason: impl ToString) -> Result<Verdict> {
    Ok(Some((String::new(), reason.to_string())))
}

/// Returns whether two values are equal apart from annotations, and so are the targets of all references in them.
fn is_identical(reader: Node<'_>, writer: Node<'_>, role: Role, budget: &mut Budget) -> Result<bool> {
    let mut followed = HashSet::new();
    let mut pending = vec![(reader, writer, role)];
    while let Some((read, written, role)) = pending.pop() {
        match (read.json, written.json) {
            (Json::Array(ours), Json::Array(theirs)) if ours.len() == theirs.len() => {
                budget.spend(ours.len())?;
                let items = ours.iter().zip(theirs);
                pending.extend(items.map(|(ours, theirs)| (read.with(ours), written.with(theirs), role)));
            }
            (Json::Object(ours), Json::Object(theirs)) => {
                for key in ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key))) {
                    budget.spend(4 + key.len() / 16)?;
                    let Some(role) = role.of_member(key) else { continue };
                    let (Some(ours), Some(theirs)) = (read.get(key), written.get(key)) else { return Ok(false) };
                    pending.push((ours, theirs, role));
                }

                if role == Role::Schema
                    && let (Some((ours, _)), Some((theirs, _))) =
                        (read.referenced(budget)?, written.referenced(budget)?)
                    && followed.insert([ours.json, theirs.json].map(std::ptr::from_ref))
                {
                    pending.push((ours, theirs, Role::Schema));
                }
            }
            (Json::Array(_) | Json::Object(_), _) => return Ok(false),
            (ours, theirs) => {
                budget.spend(ours.size())?;
                if ours != theirs {
                    return Ok(false);
                }
            }
        }
    }
    Ok(true)
}

/// Returns whether a keyword is absent from both schemas or identical in them.
fn agree_on(keyword: &str, reader: Node<'_>, writer: Node<'_>, budget: &mut Budget) -> Result<bool> {
    let pair = if keyword == "$ref" {
        [reader.referenced(budget)?, writer.referenced(budget)?].map(|target| Some(target?.0))
    } else {
        [reader.get(keyword), writer.get(keyword)]
    };
    let role = if keyword == "$ref" { Role::Schema } else { Role::Schema.of_member(keyword).unwrap_or(Role::Data) };
    match pair {
        [Some(read), Some(written)] => is_identical(read, written, role, budget),
        [read, written] => Ok(read.is_none() && written.is_none()),
    }
}

/// Returns from the function if there is a problem.
macro_rules! require {
    ($verdict:expr) => {
        if let Some(problem) = $verdict? {
            return Ok(Some(problem));
        }
    };
}

/// The addresses of the reader's and the writer's subschemas, and a type.
type Pair = (*const Json, *const Json, &'static str);

struct Comparison<'a> {
    /// In the order in which the comparisons began. One in progress is assumed to have no problem, which ends a recursion.
    known: IndexMap<Pair, Verdict>,
    /// The pairs whose verdict was used by another.
    assumed: HashSet<Pair>,
    policy: Policy,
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
            self.assumed.insert(key);
            return Ok(verdict.clone());
        }
        let (index, _) = self.known.insert_full(key, None);

        self.budget.enter()?;
        let mut verdict = self.split_writer(reader, writer, kind)?;

        // The rules are conservative, and would refuse some parts that have not changed.
        if verdict.is_some() && is_identical(reader, writer, Role::Schema, self.budget)? {
            verdict = None;
        }
        self.budget.leave();

        // The pairs that have passed since may have relied on an assumption that is now refuted.
        if verdict.is_some() && self.assumed.contains(&key) {
            let later = self.known.split_off(index + 1);
            self.budget.spend(8 * later.len())?;
            self.known.extend(later.into_iter().filter(|(_, verdict)| verdict.is_some()));
        }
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
                if !passes(reader, value, self.budget)? && passes(writer, value, self.budget)? {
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
            if !self.is_covered(reader, keyword, writer, kind)? {
                return refuse(format!("no branch of the reader's \"{keyword}\" accepts all of the writer's {kind}"));
            }
        }
        for (keyword, _) in EXACT.iter().filter(|(_, applies_to)| applies_to.is_empty() || *applies_to == kind) {
            if reader.get(keyword).is_none() {
                continue;
            }
            let context = CONTEXT.iter().filter(|(it, _)| it == keyword).flat_map(|(_, others)| others.split(' '));
            for other in [*keyword].into_iter().chain(context) {
                if !agree_on(other, reader, writer, self.budget)? {
                    return refuse(format!("the reader adds or changes \"{other}\""));
                }
            }
        }
        require!(self.conditions(reader, writer, kind));

        match kind {
            "integer" | "number" => numbers(reader, writer, kind),
            "string" => sizes(reader, writer, "Length"),
            "array" => self.arrays(reader, writer),
            "object" => self.objects(reader, writer),
            _ => Ok(None),
        }
    }

    /// Compares `not`, `then` and `else`. If the reader has an `if`, the writer must have the same.
    fn conditions(&mut self, reader: Node<'_>, writer: Node<'_>, kind: &'static str) -> Result<Verdict> {
        if let Some(read) = reader.get("not") {
            let Some(written) = writer.get("not") else { return refuse("only the reader has \"not\"") };

            // The roles are reversed: the writer must exclude every document that the reader excludes.
            if self.one_type(written, read, kind)?.is_some() {
                return refuse("the reader's \"not\" excludes more than the writer's");
            }
        }

        if reader.get("if").is_some() {
            for keyword in ["then", "else"] {
                if let Some((path, reason)) = self.one_type(reader.or_any(keyword), writer.or_any(keyword), kind)? {
                    return Ok(Some((format!("/{keyword}{path}"), reason)));
                }
            }
        }
        Ok(None)
    }

    /// Each dependency of the reader must follow from the writer's for the same property.
    fn dependencies(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, read) in reader.members(keyword) {
                self.budget.spend(1 + name.len())?;
                let written = writer.or_any(keyword).or_any(name);
                let follows = match (read, written.json) {
                    (Json::Array(ours), Json::Array(theirs)) => {
                        self.budget.spend(read.size() + written.json.size())?;
                        let required: HashSet<_> = theirs.iter().map(Json::as_str).collect();
                        ours.iter().all(|name| required.contains(&name.as_str()))
                    }
                    (Json::Array(ours), _) => ours.is_empty(),
                    (_, Json::Array(_)) => false,
                    _ => self.one_type(reader.with(read), written, "object")?.is_none(),
                };
                if !follows {
                    return refuse(format!("the reader adds or tightens \"{keyword}\" for the property {name}"));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether one branch of the reader's union accepts the writer, or one accepts each branch of the writer's.
    fn is_covered(&mut self, reader: Node<'_>, keyword: &str, writer: Node<'_>, kind: &'static str) -> Result<bool> {
        let mut has_branch_for = |written: Node<'_>| {
            for branch in reader.list(keyword) {
                if self.one_type(reader.with(branch), written, kind)?.is_none() {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        if has_branch_for(writer)? {
            return Ok(true);
        }
        for branch in writer.list(keyword) {
            if !has_branch_for(writer.with(branch))? {
                return Ok(false);
            }
        }
        Ok(writer.get(keyword).is_some())
    }

    fn arrays(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        require!(sizes(reader, writer, "Items"));
        let is_unique = |node: Node<'_>| node.json.get("uniqueItems") == Some(&Json::Bool(true));
        if is_unique(reader) && !is_unique(writer) {
            return refuse("only the reader has \"uniqueItems\"");
        }

        for index in 0..=reader.items().0.len().max(writer.items().0.len()) {
            let [read, written] =
                [reader, writer].map(|node| node.items().0.get(index).map_or(node.items().1, |it| node.with(it)));
            require!(self.child("items", read, written));
        }
        Ok(None)
    }

    fn objects(&mut self, reader: Node<'_>, writer: Node<'_>) -> Result<Verdict> {
        require!(sizes(reader, writer, "Properties"));
        require!(self.dependencies(reader, writer));
        if let Some(names) = reader.get("propertyNames")
            && let Some((path, reason)) = self.one_type(names, writer.or_any("propertyNames"), "string")?
        {
            return Ok(Some((format!("/propertyNames{path}"), reason)));
        }
        for name in reader.list("required") {
            self.budget.spend(1 + writer.list("required").len() / 4)?;
            let property = name.as_str().and_then(|name| reader.get("properties")?.get(name));
            if !writer.list("required").contains(name) && property.is_none_or(|it| it.get("default").is_none()) {
                return refuse(format!("only the reader requires the property {name}"));
            }
        }
        for (name, _) in reader.members("properties").chain(writer.members("properties")) {
            self.budget.spend(name.len())?;
            let declares = |node: Node<'_>| node.or_any("properties").get(name).is_some();
            if self.policy == Policy::Lenient && !(declares(reader) && declares(writer)) {
                continue;
            }

            let written = writer.property(name, self.budget)?;
            for mut read in reader.property(name, self.budget)? {
                if std::ptr::eq(read.json, &ANY) {
                    read = reader.or_any("unevaluatedProperties");
                }

                // All of the writer's schemas hold, so it suffices to cover one.
                let mut verdict = self.child(name, read, written[0])?;
                for other in &written[1..] {
                    if self.child(name, read, *other)?.is_none() {
                        verdict = None;
                    }
                }
                match verdict {
                    None => {}
                    Some((path, _)) if std::ptr::eq(written[0].json, &ANY) => {
                        let reason = "the reader adds this property, but the writer allows any value for it because \
                                      it lacks \"additionalProperties\": false";
                        return Ok(Some((path, reason.to_owned())));
                    }
                    problem => return Ok(problem),
                }
            }
        }

        if self.policy == Policy::Lenient {
            return Ok(None);
        }

        // Patterns may overlap in any way, unless they are the same.
        let [read_patterns, written_patterns] = [reader, writer].map(|node| node.or_any("patternProperties"));
        for (pattern, read) in reader.members("patternProperties") {
            let read = reader.with(read);
            if let Some(written) = written_patterns.get(pattern) {
                require!(self.child(pattern, read, written));
                continue;
            }
            require!(self.child(pattern, read, writer.or_any("additionalProperties")));
            for (_, written) in writer.members("patternProperties") {
                require!(self.child(pattern, read, writer.with(written)));
            }
        }
        for (pattern, written) in writer.members("patternProperties") {
            if read_patterns.get(pattern).is_none() {
                require!(self.child(pattern, reader.or_any("additionalProperties"), writer.with(written)));
            }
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

fn numbers(reader: Node<'_>, writer: Node<'_>, kind: &str) -> Result<Verdict> {
    for (inclusive, exclusive, sign) in BOUNDS {
        if reader.bound(inclusive, exclusive, sign) < writer.bound(inclusive, exclusive, sign) {
            return refuse(format!("the reader's \"{inclusive}\" is tighter"));
        }
    }

    let one = Json::Number(1.into());
    let written = writer.json.get("multipleOf").or((kind == "integer").then_some(&one));
    match reader.json.get("multipleOf") {
        Some(divisor) if !written.is_some_and(|it| is_multiple(it, divisor)) => {
            refuse("the reader's \"multipleOf\" does not divide the writer's")
        }
        _ => Ok(None),
    }
}
