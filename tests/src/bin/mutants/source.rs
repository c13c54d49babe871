//! Creates a copy of the workspace with all mutants applied.
//!
//! Unchanged files keep their modification times, so that Cargo can reuse their artifacts. The mutated crates get
//! a different version, so that mutated artifacts are never mistaken for normal ones.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::list::Mutant;

/// Placeholder for the expression that tests whether a mutant is enabled.
pub(crate) const SWITCH: &str = "MUTANT";

/// Environment variable that selects a mutant by its one-based number.
pub(crate) const VARIABLE: &str = "CORELOG_MUTANT";

/// Name of the mutated simulator binary.
pub(crate) const BINARY: &str = "mutated_sim";

const SIMULATOR: &str = "tests/src/bin/sim";

/// The crates that may contain mutants. Each depends on the first, which gets the switches.
const MUTATED_CRATES: [&str; 8] = [
    "replication/metadata",
    "replication/control",
    "replication/partition",
    "engine/base",
    "engine/storage",
    "engine/tiering",
    "engine/coordinator",
    "engine/shard",
];

/// The other workspace members that the simulator's package depends on.
const OTHER_CRATES: [&str; 11] = [
    "perf",
    "wire",
    "wire/testing",
    "wire/tls",
    "wire/client",
    "engine",
    "engine/adoption",
    "engine/http",
    "tests",
    "tests/disk",
    "tests/harness",
];

/// The inputs of the build besides the manifests and the `src` directories of those crates.
const OTHER_PATHS: [&str; 6] =
    ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo", "perf/templates", "perf/workloads"];

/// Source of the module with the switches.
const SWITCHES: &str = "\
//! Runtime mutant selection.

use core::sync::atomic::{AtomicUsize, Ordering};

static ON: AtomicUsize = AtomicUsize::new(0);

/// Enables a mutant; 0 for none.
pub fn switch_on(number: usize) {
    ON.store(number, Ordering::Relaxed);
}

/// Returns true if the mutant is enabled.
#[inline]
pub fn is_on(number: usize) -> bool {
    ON.load(Ordering::Relaxed) == number
}
";

/// A file of the copy.
#[derive(Clone, Debug, PartialEq)]
struct File {
    text: String,
    /// The original's modification time, if the text is unchanged.
    modified: Option<SystemTime>,
}

/// Files by their paths in the workspace.
type Files = BTreeMap<PathBuf, File>;

/// The root of the workspace that this was built from.
pub(crate) fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("crate is inside the workspace").to_owned()
}

/// Brings the copy at `to` up to date.
///
/// # Errors
/// If a pattern does not match or I/O fails.
pub(crate) fn copy(to: &Path, mutants: &[Mutant]) -> Result<(), String> {
    let mut files = Files::new();
    let mut paths = OTHER_PATHS.map(PathBuf::from).to_vec();
    for dir in members().into_iter().map(Path::new) {
        paths.extend([dir.join("Cargo.toml"), dir.join("src")]);
    }
    for path in paths {
        read(&workspace(), &path, &mut files).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let names: std::collections::BTreeSet<&str> = mutants.iter().map(|mutant| mutant.file).collect();
    for name in names {
        let file = files.get_mut(Path::new(name)).ok_or_else(|| format!("{name} not found"))?;
        *file = File { text: mutate(name, &file.text, mutants)?, modified: None };
    }
    let manifest = files.get_mut(Path::new("Cargo.toml")).expect("file was loaded");
    *manifest = File { text: with_members(&manifest.text), modified: None };
    let prologue = format!(
        "corelog_metadata::mutants::switch_on(
            std::env::var(\"{VARIABLE}\").map_or(0, |number| number.parse().expect(\"mutant number\")),
        );
        let options = Options::parse();"
    );
    for dir in MUTATED_CRATES {
        let manifest = format!("{dir}/Cargo.toml");
        replace(&mut files, &manifest, "version.workspace = true edition", "version = \"0.0.1\"\nedition")?;
    }
    let with_switches = "extern crate alloc;\nextern crate self as corelog_metadata;\npub mod mutants;";
    replace(&mut files, "replication/metadata/src/lib.rs", "extern crate alloc;", with_switches)?;
    replace(&mut files, "tests/Cargo.toml", "name = \"sim\"", &format!("name = {BINARY:?}"))?;
    replace(&mut files, "tests/src/bin/sim/main.rs", "let options = Options::parse();", &prologue)?;
    files.insert("replication/metadata/src/mutants.rs".into(), File { text: SWITCHES.to_owned(), modified: None });
    // Rename the binary so that it does not overwrite the normal simulator.
    let renamed = |path: PathBuf| match path.strip_prefix(SIMULATOR) {
        Ok(rest) => Path::new("tests/src/bin").join(BINARY).join(rest),
        Err(_) => path,
    };
    let files = files.into_iter().map(|(path, file)| (renamed(path), file)).collect();
    write(to, &files).map_err(|error| format!("{}: {error}", to.display()))
}

fn members() -> Vec<&'static str> {
    [&MUTATED_CRATES[..], &OTHER_CRATES].concat()
}

/// Replaces the only occurrence of `original` in a file.
fn replace(files: &mut Files, name: &str, original: &str, edited: &str) -> Result<(), String> {
    let file = files.get_mut(Path::new(name)).expect("file was loaded");
    let range = find_unique(name, &file.text, original)?;
    file.text.replace_range(range, edited);
    file.modified = None;
    Ok(())
}

/// Restricts the workspace to the [`members`].
fn with_members(manifest: &str) -> String {
    let (before, list) = manifest.split_once("\nmembers = [").expect("the workspace lists its members");
    let (_, after) = list.split_once(']').expect("the list ends");
    let after = after.replacen("default-members = [\"tools\"]", "", 1);
    format!("{before}\nmembers = {:?}{after}", members())
}

/// Reads a file, or a directory recursively.
fn read(root: &Path, path: &Path, files: &mut Files) -> io::Result<()> {
    let whole = root.join(path);
    if whole.is_dir() {
        for entry in std::fs::read_dir(whole)? {
            read(root, &path.join(entry?.file_name()), files)?;
        }
        return Ok(());
    }
    let modified = Some(whole.metadata()?.modified()?);
    files.insert(path.to_owned(), File { text: std::fs::read_to_string(whole)?, modified });
    Ok(())
}

/// Makes `to` contain exactly `files`, leaving unchanged ones untouched.
fn write(to: &Path, files: &Files) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    let mut before = Files::new();
    read(to, Path::new(""), &mut before)?;
    for gone in before.keys().filter(|path| !files.contains_key(*path)) {
        std::fs::remove_file(to.join(gone))?;
    }
    for (path, file) in files {
        let before = before.get(path).map(|before| &before.text);
        if before == Some(&file.text) {
            continue;
        }
        let path = to.join(path);
        std::fs::create_dir_all(path.parent().expect("path has a parent"))?;
        std::fs::write(&path, &file.text)?;
        // An overwritten file needs a new timestamp to trigger a rebuild.
        if let (None, Some(modified)) = (before, file.modified) {
            std::fs::File::options().write(true).open(&path)?.set_modified(modified)?;
        }
    }
    Ok(())
}

/// Applies the mutants of `file` to `text`.
///
/// # Errors
/// If a pattern does not match exactly once or overlaps another.
pub(crate) fn mutate(file: &str, text: &str, mutants: &[Mutant]) -> Result<String, String> {
    let mut edits = Vec::new();
    for (number, mutant) in (1..).zip(mutants).filter(|(_, mutant)| mutant.file == file) {
        let range = find_unique(file, text, mutant.original).map_err(|what| format!("{}: {what}", mutant.name))?;
        edits.push((range, mutant.mutated.replace(SWITCH, &format!("corelog_metadata::mutants::is_on({number})"))));
    }
    edits.sort_by_key(|(range, _)| range.start);
    if let Some(pair) = edits.windows(2).find(|pair| pair[0].0.end > pair[1].0.start) {
        return Err(format!("{file}: patterns overlap at: {}", &text[pair[1].0.clone()]));
    }
    let mut mutated = text.to_owned();
    edits.into_iter().rev().for_each(|(range, edit)| mutated.replace_range(range, &edit));
    Ok(mutated)
}

/// Finds the only occurrence of `snippet`, ignoring whitespace.
fn find_unique(file: &str, text: &str, snippet: &str) -> Result<Range<usize>, String> {
    let wanted: String = snippet.split_whitespace().collect();
    let mut squeezed = String::with_capacity(text.len());
    let mut positions = Vec::with_capacity(text.len());
    for (at, char) in text.char_indices().filter(|(_, char)| !char.is_whitespace()) {
        squeezed.push(char);
        positions.extend(at..at + char.len_utf8());
    }
    let found: Vec<usize> = squeezed.match_indices(&wanted).map(|(at, _)| at).collect();
    match found[..] {
        [first] => Ok(positions[first]..positions[first + wanted.len() - 1] + 1),
        _ => Err(format!("pattern matches {} times in {file}: {snippet}", found.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "fn a() {\n    let x = é(1,\n        2);\n}\n";

    fn mutant(original: &'static str, mutated: &'static str) -> Mutant {
        Mutant { name: "it", breaks: "", file: "a.rs", original, mutated }
    }

    #[test]
    fn the_copy_is_a_complete_workspace() {
        let dir = tempfile::tempdir().unwrap();
        copy(dir.path(), &[]).unwrap();

        let mut cargo = std::process::Command::new(env!("CARGO"));
        let output = cargo.args(["metadata", "--no-deps", "--format-version=1"]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        // Cargo does not know about embedded files.
        let mut files = Files::new();
        read(dir.path(), Path::new(""), &mut files).unwrap();
        for (path, file) in files {
            for rest in file.text.split("include_str!(\"").skip(1) {
                let embedded = path.with_file_name(rest.split_once('"').unwrap().0);
                assert!(dir.path().join(&embedded).exists(), "{} is not copied", embedded.display());
            }
        }
    }

    #[test]
    fn patterns_ignore_whitespace_and_must_be_unique() {
        let text = mutate("a.rs", TEXT, &[mutant("1, 2", "if MUTANT { 3 } else { 2 }")]).unwrap();
        assert_eq!(text, "fn a() {\n    let x = é(if corelog_metadata::mutants::is_on(1) { 3 } else { 2 });\n}\n");
        assert_eq!(mutate("b.rs", TEXT, &[mutant("nowhere", "")]).unwrap(), TEXT, "other files are unchanged");
        assert!(mutate("a.rs", TEXT, &[mutant("nowhere", "")]).unwrap_err().contains("0 times"));
        assert!(mutate("a.rs", TEXT, &[mutant("(", "")]).unwrap_err().contains("2 times"));
        let both = [mutant("let x = é", "MUTANT"), mutant("é(1", "MUTANT")];
        assert!(mutate("a.rs", TEXT, &both).unwrap_err().contains("overlap"));
    }
}
