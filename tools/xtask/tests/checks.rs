//! The checks of the full tier that other programs make. Each module is a stage of `tests/run`.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::env;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Runs a shell command in the repository.
#[track_caller]
fn run(script: &str) {
    let mut command = Command::new("bash");
    command.args(["-o", "pipefail", "-c", script]).current_dir(REPOSITORY);

    // Build scripts such as ring's watch these variables, so a nested Cargo that inherited them would rebuild those crates.
    for (name, _) in
        env::vars().filter(|(name, _)| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
    {
        command.env_remove(name);
    }
    let status = command.status().unwrap();
    assert!(status.success(), "{script}: {status}");
}

mod lints {
    #[test]
    #[ignore = "full tier"]
    fn rustfmt() {
        super::run("cargo fmt --all --check");
    }

    /// Covers the files with a shebang or a `shell` directive. A source archive has no index, but has `.gitignore`.
    #[test]
    #[ignore = "full tier"]
    fn shellcheck() {
        let pattern = "^#!.*[/ ](ba|da)?sh( |$)|^# shellcheck shell=";
        super::run(&format!(
            "git grep --no-index --exclude-standard -lzIE '{pattern}' -- ':!*.md' | xargs -0 shellcheck"
        ));
    }
}

mod counts {
    #[test]
    #[ignore = "needs baseline"]
    fn hot_paths_needs_baseline() {
        super::run("perf/regression/run counts");
    }
}

mod upstream {
    #[test]
    #[ignore = "full tier"]
    fn one_shard() {
        let is_long = std::env::var("CORELOG_TEST_TIER").is_ok_and(|tier| tier == "long");
        super::run(if is_long { "tests/upstream/run" } else { "tests/upstream/run --sample" });
    }

    #[test]
    #[ignore = "long tier"]
    fn two_shards_long_tier() {
        super::run("tests/upstream/run --shards 2");
    }
}
