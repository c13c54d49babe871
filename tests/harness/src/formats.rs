//! The fixtures of released formats, in `tests/formats/VERSION`. `tests/formats/record` writes them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Returns the directory of the release that is being recorded, if any.
pub fn recording() -> Option<PathBuf> {
    std::env::var_os("CORELOG_RECORD_RELEASE").map(PathBuf::from)
}

/// Returns the file `name` of every release that has it. Panics if none does.
pub fn released(name: &str) -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../formats").read_dir().expect("list the releases");
    let mut files: Vec<_> = releases.flatten().map(|it| it.path().join(name)).filter(|it| it.exists()).collect();
    assert!(!files.is_empty(), "no release has {name}; run tests/formats/record");
    files.sort();
    files
}

/// Asserts that every sample that a release recorded in `NAME.txt` still exists and has the same bytes.
///
/// `samples` are pairs of a unique label and the current encoding. Those that no release has recorded are new, and pass.
#[track_caller]
pub fn assert_encodings_unchanged(name: &str, samples: impl IntoIterator<Item = (impl ToString, impl AsRef<[u8]>)>) {
    let file = format!("{name}.txt");
    let mut current = BTreeMap::new();
    for (label, bytes) in samples {
        let hex: String = bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        assert!(current.insert(label.to_string(), hex).is_none(), "duplicate label {}", label.to_string());
    }
    if let Some(release) = recording() {
        let lines: String = current.iter().map(|(label, hex)| format!("{label}: {hex}\n")).collect();
        std::fs::write(release.join(&file), lines).expect("write the samples");
    }
    for path in released(&file) {
        for line in std::fs::read_to_string(&path).expect("read the samples").lines() {
            let (label, hex) = line.rsplit_once(": ").expect("a line is LABEL: HEX");
            let found = current.get(label).map(String::as_str);
            assert_eq!(found, Some(hex), "`{label}` differs from {}; see tests/formats/README.md", path.display());
        }
    }
}
