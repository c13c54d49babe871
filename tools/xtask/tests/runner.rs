//! Runs the test runner on tiny workspaces, to show that it notices every kind of failure.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// A workspace with the features and test binaries that the runner names.
struct Fixture {
    root: PathBuf,
}

impl Fixture {
    fn new(name: &str) -> Self {
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("xtask-{name}-{}", std::process::id()));
        let fixture = Self { root };

        fixture.write("Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['tools', 'tests/compat']");
        let mut lock_file = String::from("version = 4\n");
        for (directory, name) in [("tests/compat", "corelog-compat"), ("tools", "tools")] {
            let package = format!("name = \"{name}\"\nversion = \"0.0.0\"\n");
            let rest = "edition = '2024'\n[lib]\ntest = false\n[features]\nlibrdkafka = []\noracles = []";
            fixture.write(&format!("{directory}/Cargo.toml"), &format!("[package]\n{package}{rest}"));
            fixture.write(&format!("{directory}/src/lib.rs"), "//! Empty.\n");
            lock_file += &format!("\n[[package]]\n{package}");
        }
        fixture.write("Cargo.lock", &lock_file);
        fixture.write("tests/run", "");
        fixture.write(".config/nextest.toml", "[profile.long]\nfail-fast = false");
        fixture.write(".config/long-tier.toml", "[env]\nMESSAGE = 'only in the long tier'");
        fixture.write("tools/tests/clients.rs", "");
        fixture.write("tools/tests/checks.rs", "mod lints { #[test] #[ignore] fn passes() {} }");
        fixture.write("tools/benches/only_linted.rs", "#[test]\nfn fails() {\n    panic!()\n}\n");
        fixture
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn write_script(&self, path: &str, script: &str) {
        self.write(path, &format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(self.root.join(path), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
        command.arg("test");
        command.args(arguments.split_whitespace()).current_dir(self.root.join("tools"));

        let toolchain = Path::new(env!("CARGO")).parent().unwrap();
        command.env("PATH", format!("{}:{}", toolchain.display(), env::var("PATH").unwrap()));
        command.env("CORELOG_BOOTSTRAP", "leaked").env_remove("CARGO_TARGET_DIR");
        command
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Checks the exit status, and that the output contains each of the `expected` texts, apart from padding.
#[track_caller]
fn assert_run(command: &mut Command, status: i32, expected: &[&str]) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(status), "{text}");

    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    for part in expected {
        assert!(words.contains(part), "missing {part:?} in:\n{text}");
    }
}

#[test]
#[ignore = "full tier"]
fn runs_the_tests_of_the_tier() {
    let fixture = Fixture::new("tiers");
    let tests = r#"
        #[test] fn environment() { assert!(std::env::var("CORELOG_BOOTSTRAP").is_err()); }
        #[test] #[ignore] fn full() { assert_ne!(std::env::var("CORELOG_TEST_TIER").unwrap(), "default"); }
        #[test] #[ignore] fn fails_long_tier() { panic!("{:?}", option_env!("MESSAGE")); }"#;
    fixture.write("tools/tests/tiers.rs", tests);

    assert_run(&mut fixture.command(""), 0, &["1 passed; 0 failed; 2 ignored"]);
    assert_run(
        &mut fixture.command("full tests"),
        0,
        &["skipping the tests named *_long_tier", "2 tests run: 2 passed"],
    );
    assert_run(&mut fixture.command("full tests -- environment"), 0, &["1 test run"]);
    assert_run(&mut fixture.command("long tests"), 1, &["only in the long tier", "3 tests run"]);
    assert_run(&mut fixture.command("full clients"), 1, &["no tests to run"]);

    fixture.write("tools/tests/broken.rs", "compile_error!(\"does not compile\");");
    assert_run(&mut fixture.command("full tests"), 101, &["does not compile"]);
}

#[test]
#[ignore = "full tier"]
fn reports_failed_skipped_and_missing_scripts() {
    let fixture = Fixture::new("scripts");
    fixture.write_script("tools/packaging/tests/run", "exit 77");
    fixture.write_script("tests/soak", "exit 3");
    assert_run(&mut fixture.command("long packaging"), 0, &["skipped: tools/packaging"]);
    assert_run(&mut fixture.command("long miri soak"), 1, &["failed: tests/miri/run; tests/soak"]);
}

#[test]
#[ignore = "full tier"]
fn checks_documentation_and_lints() {
    let fixture = Fixture::new("documentation");
    let stages = "long doctests lints docs";
    fixture.write("tools/src/lib.rs", "//! ```\n//! assert!(true);\n//! ```\n");
    assert_run(&mut fixture.command(stages), 0, &[]);

    fixture.write("tools/src/lib.rs", "//! [`Missing`]\n//! ```\n//! assert!(false);\n//! ```\nfn unused() {}\n");
    assert_run(&mut fixture.command(stages), 1, &["failed: the build has warnings; cargo test", "; env RUSTDOCFLAGS"]);

    // Only Clippy objects to this. The second run compiles nothing, and must still fail.
    fixture.write("tools/src/lib.rs", "pub fn one() -> u8 {\n    return 1;\n}\n");
    for _ in 0..2 {
        assert_run(&mut fixture.command("full lints"), 1, &["unneeded `return`", "failed: the build has warnings"]);
    }
}
