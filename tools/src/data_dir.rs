//! Listing of the files in a data directory, for the commands that inspect it without a broker.

use std::path::{Path, PathBuf};

/// Returns the paths in `dir` whose names start with `prefix`, in no particular order. Skips what cannot be read.
pub(crate) fn entries_with_prefix(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let Ok(entries) = dir.read_dir() else { return Vec::new() };
    let mut paths = Vec::new();
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            paths.push(entry.path());
        }
    }
    paths
}
