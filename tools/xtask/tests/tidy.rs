//! Static checks of the repository: layering of crates and shard modules, use of `std`, `unsafe` and the I/O runtime,
//! import cycles, compressed statements, file names, and the dependency policy in `deny.toml`.
//!
//! Each rule is a pure function that returns its violations, so that a self-test can show that it fires.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use serde_json::Value;

/// The directory of each crate, and those of the crates it may depend on.
const CRATES: &[(&str, &[&str])] = &[
    ("wire", &["wire/testing"]),
    ("wire/testing", &["wire"]),
    ("tests/harness", &[]),
    ("tools/xtask", &[]),
    ("wire/tls", &[]),
    ("tools/services/schema", &[]),
    ("wire/client", &["wire", "wire/tls"]),
    ("replication/metadata", &["wire", "tests/harness"]),
    ("engine/base", &["wire", "replication/metadata", "tests/harness"]),
    ("tests/disk", &["wire", "engine/base"]),
    ("engine/storage", &["wire", "replication/metadata", "engine/base", "tests/disk", "tests/harness"]),
    ("engine/tiering", &["wire", "replication/metadata", "engine/base", "engine/storage"]),
    ("replication/control", &["wire", "replication/metadata", "engine/base", "engine/storage", "tests/harness"]),
    (
        "replication/partition",
        &[
            "wire",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "engine/tiering",
            "replication/control",
            "tests/harness",
        ],
    ),
    (
        "engine/coordinator",
        &[
            "wire",
            "replication/metadata",
            "engine/base",
            "replication/control",
            "replication/partition",
            "tests/harness",
        ],
    ),
    (
        "engine/shard",
        &[
            "wire",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "replication/partition",
            "engine/coordinator",
            "tests/disk",
            "tests/harness",
        ],
    ),
    (
        "engine/adoption",
        &[
            "wire",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "tests/disk",
        ],
    ),
    ("engine/http", &["wire", "wire/tls", "wire/client"]),
    ("tools/services/schema-client", &["wire", "wire/tls", "tools/services/schema", "engine/http"]),
    ("tools/services/console", &["wire", "wire/client", "engine/http"]),
    ("tools/services/registry", &["wire", "wire/client", "tools/services/schema", "engine/http"]),
    (
        "tools/services/gateway",
        &["wire", "wire/client", "tools/services/schema", "tools/services/schema-client", "engine/http"],
    ),
    (
        "engine",
        &[
            "wire",
            "wire/tls",
            "wire/client",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "engine/adoption",
            "engine/http",
            "tests/harness",
        ],
    ),
    ("perf", &["wire/client"]),
    (
        "perf/regression",
        &[
            "wire",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "tests/disk",
        ],
    ),
    (
        "tools",
        &[
            "wire",
            "wire/client",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "engine/tiering",
            "tools/services/schema-client",
            "tools/services/console",
            "engine/http",
            "tools/services/gateway",
            "tools/services/registry",
            "engine",
            "perf",
            "tests/harness",
        ],
    ),
    (
        "tests",
        &[
            "wire",
            "engine/adoption",
            "wire/testing",
            "wire/client",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "engine/tiering",
            "engine",
            "perf",
            "tests/disk",
            "tests/harness",
        ],
    ),
    ("tests/miri", &["wire", "engine/base"]),
    ("tests/clients", &["tests/harness"]),
    ("tests/compat", &["wire", "wire/client", "tests"]),
    (
        "tests/fuzz",
        &[
            "wire",
            "wire/tls",
            "wire/testing",
            "wire/client",
            "replication/metadata",
            "engine/base",
            "engine/storage",
            "replication/control",
            "engine/shard",
            "tools/services/registry",
            "engine",
            "tools/services/schema",
            "tests",
        ],
    ),
];

/// The top-level modules of the shard, lowest first. Each may import only those before it.
const SHARD_LAYERS: &str = "epoch_bumps purgatory fetch_watches fetch_session security telemetry clients quota context \
    handlers server shard node recovery";

/// The files under these path prefixes must not form import cycles.
const ACYCLIC: &[&str] = &["wire/", "engine/", "replication/", "perf/", "tools/"];

/// In these crates, a module also counts as importing its descendants, so that no cycle passes through one of those.
const ACYCLIC_THROUGH_CHILDREN: &[&str] = &["wire/client"];

/// Sans-I/O crates, and the dependencies that would give them I/O, clocks, threads or entropy.
const SANS_IO: &[&str] = &[
    "wire",
    "replication/metadata",
    "engine/base",
    "engine/storage",
    "engine/tiering",
    "replication/control",
    "replication/partition",
    "engine/coordinator",
    "engine/shard",
];
const IO_CRATES: &[&str] = &["axum", "clap", "core_affinity", "libc", "mimalloc", "nix", "rand", "tokio", "tracing"];

/// Identifiers that may appear only under the given path prefixes. Tokio stays off the data path.
const CONFINED: &[(&[&str], &[&str])] = &[
    (&["glommio", "io_uring"], &["engine/src/runtime"]),
    (
        &["tokio", "axum"],
        &[
            "engine/src/admin",
            "engine/src/audit.rs",
            "engine/src/panics.rs",
            "engine/src/peer",
            "engine/src/remote",
            "engine/src/tls",
            "engine/src/metrics/scraper.rs",
            "perf/peers",
        ],
    ),
];
const UNSAFE_ALLOWED: &[&str] = &["wire/src/buffer", "engine/src/runtime/", "tests/miri/"];

const VAGUE_NAMES: &[&str] = &["util", "utils", "common", "helper", "helpers", "manager", "impl"];
const TOP_LEVEL: &str = "docs engine findings perf replication tests tools wire Cargo.lock Cargo.toml CHANGELOG.md \
                         LICENSE Linux-only.md README.md clippy.toml deny.toml rust-toolchain.toml rustfmt.toml";

/// Checks a dependency of the crate in `dir`. A workspace crate is named by its directory.
fn check_dependency(dir: &str, dependency: &str) -> Option<String> {
    let allowed_for = |dir| CRATES.iter().find(|(known, _)| *known == dir).map(|(_, allowed)| *allowed);
    let Some(allowed) = allowed_for(dir) else { return Some(format!("{dir}: add this crate to CRATES")) };
    let forbidden = (allowed_for(dependency).is_some() && dependency != dir && !allowed.contains(&dependency))
        || (SANS_IO.contains(&dir) && IO_CRATES.contains(&dependency))
        || (matches!(dependency, "glommio" | "io-uring") && dir != "engine");
    forbidden.then(|| format!("{dir}: must not depend on {dependency}"))
}

/// Requires a `# NAME: reason` line for exactly the direct dependencies.
fn check_reasons(used: &BTreeSet<&str>, deny_toml: &str) -> Vec<String> {
    let names = deny_toml.lines().filter_map(|line| Some(line.strip_prefix("# ")?.split_once(": ")?.0));
    let listed = names.filter(|name| !name.contains(|c: char| c == ' ' || c.is_uppercase())).collect();
    let missing = used.difference(&listed).map(|name| format!("deny.toml: add `# {name}: reason`"));
    missing.chain(listed.difference(used).map(|name| format!("deny.toml: {name} is not a dependency"))).collect()
}

/// Applies the bans, licenses and sources of `deny.toml` to a third-party package. cargo-deny takes minutes to build, so
/// it runs only in the long tier.
fn check_package(name: &str, license: &str, source: &str, deny_toml: &str) -> Option<String> {
    let array = |key: &str| deny_toml.split_once(&format!("\n{key} = [")).unwrap().1.split("\n]").next().unwrap();
    let entry = |key| array(key).lines().find(|line| line.contains(&format!("crate = \"{name}\"")));
    let allowed = [array("allow"), entry("exceptions").unwrap_or_default()].concat();
    let is_allowed = |id: &str| allowed.contains(&format!("\"{}\"", id.trim_matches(['(', ')', ' ', '+'])));
    let expression = license.replace('/', " OR ").replace(" or ", " OR ").replace(" and ", " AND ");
    if entry("deny").is_some_and(|ban| !ban.contains("wrappers")) {
        Some(format!("{name}: banned"))
    } else if !expression.split(" AND ").all(|choice| choice.split(" OR ").any(is_allowed)) {
        Some(format!("{name}: license {license:?} is not allowed"))
    } else {
        (source != "registry+https://github.com/rust-lang/crates.io-index").then(|| format!("{name}: from {source}"))
    }
}

fn check_path(path: &str) -> Option<String> {
    if !TOP_LEVEL.split(' ').any(|name| path.split('/').next() == Some(name)) {
        return Some(format!("{path}: unexpected top-level entry"));
    }
    path.split(['/', '.']).find(|part| VAGUE_NAMES.contains(part)).map(|part| format!("{path}: `{part}` is too vague"))
}

/// The path of a module or item within its crate.
type ItemPath = Vec<String>;

/// Returns the crate directory and the module of a file. The directory is empty for a file outside `src`.
fn locate(path: &str) -> (&str, Vec<&str>) {
    let (dir, file) = path.split_once("/src/").unwrap_or(("", path));
    let parts = file.trim_end_matches(".rs").split('/');
    (dir, parts.filter(|part| !["mod", "lib"].contains(part)).collect())
}

fn scan<'a>(path: &'a str, text: &str) -> Scan<'a> {
    let (dir, module) = locate(path);
    let in_test = module.iter().any(|part| matches!(*part, "tests" | "testing") || part.ends_with("_tests"));
    let mut scan = Scan { path, dir, violations: Vec::new(), imports: Vec::new() };
    scan.visit(text.parse().unwrap_or_else(|error| panic!("{path}: {error}")), &module, in_test);
    scan
}

fn check_source(path: &str, text: &str) -> Vec<String> {
    let (dir, module) = locate(path);
    let mut violations = scan(path, text).violations;
    if SANS_IO.contains(&dir) && module.is_empty() {
        for attribute in ["#![no_std]", if dir == "wire" { "#![deny(unsafe_code)]" } else { "#![forbid(unsafe_code)]" }]
        {
            if !text.lines().any(|line| line == attribute) {
                violations.push(format!("{path}: missing {attribute}"));
            }
        }
    }
    if dir == "engine/shard" && module.first().is_some_and(|top| layer(top).is_none() && *top != "tests") {
        violations.push(format!("{path}: add this module to SHARD_LAYERS"));
    }
    violations
}

/// Reports the imports that are part of a cycle between files, given their texts by path. Imports in tests, and those
/// between a module and its own descendants, do not count.
fn check_cycles(sources: &BTreeMap<&str, String>) -> Vec<String> {
    let files: BTreeMap<_, _> = sources.keys().map(|path| (locate(path), *path)).collect();
    let mut edges: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for ((dir, module), path) in &files {
        let targets = edges.entry(path).or_default();
        for import in scan(path, &sources[path]).imports {
            // An item belongs to the file with the longest matching module path.
            let mut target: Vec<_> = import.iter().map(String::as_str).collect();
            while !target.is_empty() && !files.contains_key(&(*dir, target.clone())) {
                target.pop();
            }
            if !target.starts_with(module) && !module.starts_with(&target) {
                targets.insert(files[&(*dir, target)]);
            }
        }
        if ACYCLIC_THROUGH_CHILDREN.contains(dir) {
            let children = files
                .iter()
                .filter(|((other_dir, other), _)| other_dir == dir && other != module && other.starts_with(module));
            targets.extend(children.map(|(_, child)| *child));
        }
    }

    let mut violations = Vec::new();
    for (path, targets) in &edges {
        for target in targets.iter().filter(|target| reaches(&edges, target, path)) {
            violations.push(format!("{path}: import cycle through {target}"));
        }
    }
    violations
}

fn reaches(edges: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(file) = pending.pop() {
        if seen.insert(file) {
            pending.extend(&edges[file]);
        }
    }
    seen.contains(to)
}

/// Resolves the path or `use` tree that starts at `tokens[0]`, relative to `base`.
fn resolve(tokens: &[TokenTree], mut base: ItemPath) -> Vec<ItemPath> {
    match tokens.first() {
        Some(TokenTree::Group(list)) => {
            let list: Vec<_> = list.stream().into_iter().collect();
            return list.split(|token| word(token) == ",").flat_map(|tree| resolve(tree, base.clone())).collect();
        }
        Some(segment) if word(segment) == "crate" => base.clear(),
        Some(segment) if word(segment) == "super" => _ = base.pop(),
        Some(segment) => base.push(word(segment)),
        None => return Vec::new(),
    }
    match &tokens[1..] {
        [first, second, rest @ ..] if word(first) == ":" && word(second) == ":" => resolve(rest, base),
        _ => vec![base],
    }
}

/// Returns whether the token is a list in parentheses. A single expression is not.
fn is_tuple(token: &TokenTree) -> bool {
    let TokenTree::Group(group) = token else { return false };
    group.delimiter() == Delimiter::Parenthesis && group.stream().into_iter().any(|token| word(&token) == ",")
}

fn layer(module: &str) -> Option<usize> {
    SHARD_LAYERS.split(' ').position(|name| name == module)
}

/// A walk over the tokens of one file.
struct Scan<'a> {
    path: &'a str,
    dir: &'a str,
    violations: Vec<String>,
    /// The paths that start with `crate` or `super`, outside tests.
    imports: Vec<ItemPath>,
}

impl Scan<'_> {
    fn visit(&mut self, stream: TokenStream, module: &[&str], in_test: bool) {
        let tokens: Vec<_> = stream.into_iter().collect();
        let words: Vec<_> = tokens.iter().map(word).collect();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        // Index of the `#[cfg(test)]` that applies to the current item, field or statement.
        let mut test_from = None;
        for (i, token) in tokens.iter().enumerate() {
            let in_test = in_test || test_from.is_some();
            match (token, &words[..i]) {
                (TokenTree::Group(group), [.., "mod", name]) => {
                    self.visit(group.stream(), &[module, &[*name]].concat(), in_test)
                }
                (TokenTree::Group(group), _) => self.visit(group.stream(), module, in_test),
                (TokenTree::Ident(_), before) => {
                    let is_path = matches!(before, [.., "use" | "crate"]) || words[i + 1..].starts_with(&[":", ":"]);
                    self.check_identifier(token, words[i], is_path, in_test);
                    if self.dir == "engine/shard" && !in_test {
                        self.check_import(&tokens[i..], &words[i..], module);
                    }
                    // `pub(in path)` imports nothing, and a `super` after `::` continues a path.
                    let starts_path = matches!(words[i..], ["crate" | "super", ":", ":", ..])
                        && !matches!(before, ["in"] | [.., ":", ":"]);
                    if starts_path && !in_test {
                        self.imports.extend(resolve(&tokens[i..], module.iter().map(ToString::to_string).collect()));
                    }
                }
                _ => {}
            }
            self.check_packed_assignment(&tokens, &words, i);
            self.check_filter(&tokens[i..], &words[i..]);
            let is_item =
                |from: usize| words[from..i].iter().any(|word| ["fn", "impl", "struct", "type"].contains(word));
            match words[i] {
                "[cfg(test)]" => test_from = Some(i),
                ";" | "{}" => test_from = None,
                "," if !test_from.is_some_and(is_item) => test_from = None,
                _ => {}
            }
        }
    }

    fn check_identifier(&mut self, token: &TokenTree, name: &str, is_path: bool, in_test: bool) {
        let outside = |prefixes: &[&str]| !prefixes.iter().any(|prefix| self.path.starts_with(prefix));
        let forbidden = match name {
            "unsafe" => outside(UNSAFE_ALLOWED),
            // Handlers use the partition interface.
            "LogStore" | "PartitionLog" => !outside(&["engine/shard/src/handlers"]),
            "std" => is_path && !in_test && SANS_IO.contains(&self.dir) && outside(&["wire/src/compression"]),
            _ => is_path && CONFINED.iter().any(|(names, prefixes)| names.contains(&name) && outside(prefixes)),
        };
        if forbidden {
            self.report(token, &format!("`{name}` is not allowed here"));
        }
    }

    /// Rejects `(a, b) = (x, y)` at `tokens[i]`, with or without `let` and a type. `if let` compares, so it is allowed.
    fn check_packed_assignment(&mut self, tokens: &[TokenTree], words: &[&str], i: usize) {
        let starts_statement = matches!(words[..i], [] | [.., ";" | "{}" | "let"] | [.., "=", ">"]);
        if !starts_statement || !is_tuple(&tokens[i]) {
            return;
        }
        let equals = if words[i..].starts_with(&["()", ":", "()"]) { i + 3 } else { i + 1 };
        let ends_statement = matches!(words[equals..], ["=", "()"] | ["=", "()", ";" | ",", ..]);
        if ends_statement && is_tuple(&tokens[equals + 1]) {
            self.report(&tokens[i], "write one assignment per statement");
        }
    }

    /// Rejects a call of `filter` or `take_if` at `tokens[0]` whose closure ignores its argument.
    fn check_filter(&mut self, tokens: &[TokenTree], words: &[&str]) {
        let ([".", "filter" | "take_if", "()", ..], [_, name, TokenTree::Group(arguments), ..]) = (words, tokens)
        else {
            return;
        };
        let closure: Vec<_> = arguments.stream().into_iter().map(|token| word(&token)).collect();
        let closure = closure.concat();
        if closure.trim_start_matches("move").starts_with("|_|") {
            self.report(name, "use `if` instead of a filter that ignores its argument");
        }
    }

    /// Checks the path that starts at `tokens[0]`, if it leads through the crate root.
    fn check_import(&mut self, tokens: &[TokenTree], words: &[&str], module: &[&str]) {
        let Some(own) = module.first() else { return };
        let supers = words.chunks(3).take_while(|segment| *segment == ["super", ":", ":"]).count();
        let target = match words {
            ["crate", ":", ":", _, ..] => &tokens[3],
            _ if supers == module.len() => &tokens[3 * supers],
            _ => return,
        };
        let list = match target {
            TokenTree::Group(group) => group.stream().into_iter().collect(),
            single => vec![single.clone()],
        };
        for first in list.split(|token| word(token) == ",").filter_map(<[_]>::first) {
            if word(first) == "*" || layer(&word(first)) > layer(own) {
                self.report(first, &format!("upward import: {own} -> {first}"));
            }
        }
    }

    fn report(&mut self, token: &TokenTree, message: &str) {
        self.violations.push(format!("{}:{}: {message}", self.path, token.span().start().line));
    }
}

/// The text of a token. Of groups, only those in square brackets keep their contents.
fn word(token: &TokenTree) -> String {
    match token {
        TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => "{}".into(),
        TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis => "()".into(),
        TokenTree::Group(group) => group.to_string().replace(' ', ""),
        _ => token.to_string(),
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// Lists the files under `prefix`, except hidden files and the output of builds and brokers.
fn files(prefix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in root().join(prefix).read_dir().unwrap().map(Result::unwrap) {
        match entry.file_name().to_str().unwrap() {
            "target" | "corelog-data" => {}
            name if name.starts_with('.') => {}
            name if entry.path().is_dir() => paths.extend(files(&format!("{prefix}{name}/"))),
            name => paths.push(format!("{prefix}{name}")),
        }
    }
    paths
}

/// Returns the packages that `cargo metadata` lists.
fn packages(arguments: &[&str]) -> Vec<Value> {
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(["metadata", "--locked", "--format-version=1"]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["packages"].as_array().unwrap().clone()
}

#[track_caller]
fn assert_clean(violations: impl IntoIterator<Item = String>) {
    let violations = Vec::from_iter(violations);
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

#[test]
fn sources() {
    let files = files("");
    assert!(files.contains(&"engine/shard/src/lib.rs".to_owned()));
    let violations = files.iter().filter(|path| path.ends_with(".rs")).flat_map(|path| check_source(path, &read(path)));
    assert_clean(violations.chain(files.iter().filter_map(|path| check_path(path))));
}

/// The runner can select ignored tests only by their names.
#[test]
fn ignored_tests_name_their_requirement() {
    let mut violations = Vec::new();
    for path in files("").iter().filter(|path| path.ends_with(".rs")) {
        let text = read(path);
        for (line, next) in text.lines().zip(text.lines().skip(1)) {
            let Some(reason) = line.trim().strip_prefix("#[ignore = \"").and_then(|rest| rest.split('"').next()) else {
                continue;
            };
            let is_known =
                ["long tier", "needs root", "needs io_uring", "needs baseline", "needs seaweedfs"].contains(&reason);
            if reason != "full tier" && !(is_known && next.contains(&format!("_{}(", reason.replace(' ', "_")))) {
                violations.push(format!("{path}: {next}: the name must end with a known requirement, here '{reason}'"));
            }
        }
    }
    assert_clean(violations);
}

#[test]
fn import_cycles() {
    let files = files("");
    let mut sources = BTreeMap::new();
    for path in &files {
        if ACYCLIC.iter().any(|prefix| path.starts_with(prefix)) && path.contains("/src/") && path.ends_with(".rs") {
            sources.insert(path.as_str(), read(path));
        }
    }
    assert!(sources.contains_key("engine/shard/src/lib.rs"));
    assert_clean(check_cycles(&sources));
}

#[test]
fn manifests() {
    fn dir(path: &Value) -> Option<&str> {
        Some(Path::new(path.as_str()?).strip_prefix(root()).unwrap().to_str()?.trim_end_matches("/Cargo.toml"))
    }
    let packages = packages(&["--no-deps", "--offline"]);
    let mut violations = Vec::new();
    let mut third_party = BTreeSet::new();
    for package in &packages {
        for dependency in package["dependencies"].as_array().unwrap() {
            let name = dependency["name"].as_str().unwrap();
            let local = dir(&dependency["path"]);
            violations.extend(check_dependency(dir(&package["manifest_path"]).unwrap(), local.unwrap_or(name)));
            if local.is_none() {
                assert_ne!(dependency["req"], "*", "{name} needs a version");
                third_party.insert(name);
            }
        }
    }
    assert_clean([violations, check_reasons(&third_party, &read("deny.toml"))].concat());
}

#[test]
fn release_profile_has_no_overrides() {
    assert!(!read("Cargo.toml").contains("[profile.release.package"));
}

/// Returns each package in a build, with its features.
fn resolved_features(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--offline", "--prefix=none", "--format={p} [{f}]"]);
    let output = cargo.args(selection).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Cargo compiles a package again, and all that depend on it, if the tests enable one more of its features.
#[test]
fn tests_reuse_the_build_of_the_broker() {
    // Macros and build scripts get features of their own, which could hide a difference if they were always listed.
    for edges in ["normal,no-proc-macro", "normal,build"] {
        let broker = resolved_features(&["--package=corelog", "--edges", edges]);
        let tests = resolved_features(&["--workspace", "--edges", &format!("{edges},dev")]);
        assert!(broker.iter().any(|package| package.starts_with("nix ")));
        assert_clean(broker.difference(&tests).map(|package| format!("the tests enable more features of {package}")));
    }
}

/// Not in the default tier, because Cargo has to download the optional dependencies.
#[test]
#[ignore = "full tier"]
fn third_party_packages() {
    let platform = format!("--filter-platform={}-unknown-linux-gnu", std::env::consts::ARCH);
    let deny_toml = read("deny.toml");
    assert_clean(packages(&["--all-features", &platform]).iter().filter_map(|package| {
        let field = |name| package[name].as_str();
        check_package(field("name")?, field("license").unwrap_or("unknown"), field("source")?, &deny_toml)
    }));
}

#[test]
fn detects_upward_imports() {
    for (source, count) in [
        ("use crate::server::KafkaServer;", 1),
        ("use crate::{purgatory::{Action, shard}, handlers::Table, shard};", 2),
        ("fn f() { assert!(crate::handlers::g()); }", 1),
        ("use super::super::server;", 1),
        ("mod inner { use super::super::super::server; }", 1),
        ("use crate::*;", 1),
        ("#[cfg(test)] mod tests {} use crate::server;", 1),
        ("struct S { #[cfg(test)] a: crate::server::A, b: crate::server::B }", 1),
        ("use crate::{purgatory, quota}; use super::recovery; // crate::server", 0),
        ("mod inner { use super::super::recovery; }", 0),
        ("#[cfg(test)] mod tests { use crate::server; }", 0),
    ] {
        assert_eq!(check_source("engine/shard/src/quota/rate.rs", source).len(), count, "{source}");
    }
    let path = "engine/shard/src/quota/mod.rs";
    assert_eq!(check_source(path, "\nuse super::server;"), [format!("{path}:2: upward import: quota -> server")]);
}

#[test]
fn detects_import_cycles() {
    // `a` imports its child `a::x`, which imports `b`, which imports `c`.
    let check = |source: &str| {
        check_cycles(&BTreeMap::from([
            ("wire/src/a.rs", "mod x; use crate::a::x::X;".to_owned()),
            ("wire/src/a/x.rs", "use super::A; use super::super::b::B;".to_owned()),
            ("wire/src/b/mod.rs", "use crate::{Root, c::C};".to_owned()),
            ("wire/src/c.rs", source.to_owned()),
            ("wire/tls/src/c.rs", "use crate::b::B;".to_owned()),
        ]))
    };
    for (source, count) in [
        ("use super::b::*;", 2),
        ("use crate::{a::{A, x::{self, X}}};", 3),
        ("struct C { b: crate::b::B }", 2),
        ("fn f() { for b in crate::b::all::<u8>() {} }", 2),
        ("mod inner { use super::super::b::B; }", 2),
        ("mod inner { use super::b::B; }", 0),
        ("use crate::a::A; // crate::b::B", 0),
        ("#[cfg(test)] mod tests { use crate::b::B; }", 0),
    ] {
        assert_eq!(check(source).len(), count, "{source}");
    }
    assert_eq!(check("use crate::b;")[1], "wire/src/c.rs: import cycle through wire/src/b/mod.rs");

    let through_child = [
        ("wire/client/src/a.rs", ""),
        ("wire/client/src/a/x.rs", "use crate::b;"),
        ("wire/client/src/b.rs", "use crate::a;"),
    ];
    assert_eq!(check_cycles(&through_child.map(|(path, text)| (path, text.to_owned())).into()).len(), 3);
}

#[test]
fn detects_compressed_statements() {
    for (body, count) in [
        ("let (a, mut b) = (1, 2);", 1),
        ("let (a, b): (u8, Vec<u8>) = (1, vec![]);", 1),
        ("(self.a, self.b) = (1, 2); if c {} (a, b) = (b, a)", 2),
        ("match c { 0 => (a, b) = (1, 2), _ => {} }", 1),
        ("let (a, b) = pair(); let pair = (a, b); let (a, b) = (*pair); let (a, b) = (1, 2).into();", 0),
        ("let (Some(a), Some(b)) = (a, b) else { return }; if let (1, 2) = (a, b) {} (a, b) == (1, 2)", 0),
        ("a.filter(|_| b).filter(move |_| c)", 2),
        ("a.take_if(|_| b); a.take_if(|it| it.b)", 1),
        ("a.filter(|it| it.b).filter(|(_, b)| *b).map(|_| c)", 0),
    ] {
        assert_eq!(check_source("tools/src/a.rs", &format!("fn f() {{ {body} }}")).len(), count, "{body}");
    }
}

#[test]
fn detects_source_violations() {
    for (path, source, count) in [
        ("replication/metadata/src/a.rs", "extern crate std; fn f() -> ::std::io::Error {}", 2),
        (
            "replication/metadata/src/a.rs",
            "const S: &str = \"std::io\"; /* std::fs */ #[cfg(test)] extern crate std;",
            0,
        ),
        ("wire/src/compression/gzip.rs", "use std::io::Read;", 0),
        ("engine/src/net.rs", "use glommio::Task; use {io_uring::opcode}; use tokio; unsafe fn f() {}", 4),
        ("engine/src/runtime/ring.rs", "use io_uring::IoUring; unsafe fn f() {}", 0),
        ("engine/shard/src/lib.rs", "// #![no_std]", 2),
        ("engine/shard/src/unlisted.rs", "", 1),
        ("engine/shard/src/handlers/a.rs", "fn f(logs: &LogStore) {}", 1),
        ("engine/shard/src/handlers/a.rs", "use corelog_storage::log::partition_log::PartitionLog;", 1),
    ] {
        assert_eq!(check_source(path, source).len(), count, "{path}: {source}");
    }
    for path in ["engine/src/utils.rs", "tests/common/mod.rs", "notes.txt"] {
        assert!(check_path(path).is_some(), "{path}");
    }
}

#[test]
fn detects_dependency_violations() {
    for (dir, dependency) in [("wire", "engine"), ("engine/shard", "nix"), ("perf", "io-uring"), ("new", "bytes")] {
        assert!(check_dependency(dir, dependency).is_some(), "{dir} -> {dependency}");
    }
    assert_eq!(check_reasons(&["bytes", "nix"].into(), "# A sentence: x\n# nix: x\n# snap: x\n").len(), 2);
    for (name, license, expected) in
        [("openssl-sys", "MIT", "banned"), ("a", "MIT AND MPL-2.0", "license"), ("a", "MIT OR MPL-2.0", "from git")]
    {
        assert!(check_package(name, license, "git", &read("deny.toml")).unwrap().contains(expected));
    }
}
