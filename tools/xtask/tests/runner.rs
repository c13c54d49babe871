//! Runs the test runner on tiny workspaces, to show that it notices every kind of failure and leaves no process behind.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A test that starts a child process, writes its id to the file `child` and never ends.
const HANGS: &str = r#"#[test] fn hangs() {
    std::process::Command::new("sh").args(["-c", "echo $$ >id && mv id child && exec sleep 600"]).status().unwrap();
}"#;

/// A workspace whose crate `tools` runs in the io lane, and whose crate `tests/compat` runs in the cpu lane.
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

    /// The runner starts in a subdirectory and with SIGINT ignored, like a background job of a script.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"trap '' INT && exec "$@""#, "sh", env!("CARGO_BIN_EXE_xtask"), "test"]);
        command.args(arguments.split_whitespace()).current_dir(self.root.join("tools"));

        let toolchain = Path::new(env!("CARGO")).parent().unwrap();
        command.env("PATH", format!("{}:{}", toolchain.display(), env::var("PATH").unwrap()));
        command.env("CARGO_PKG_NAME", "leaked").env("CORELOG_BOOTSTRAP", "leaked").env_remove("CARGO_TARGET_DIR");
        command
    }

    /// Waits until the [`HANGS`] test of a crate has started its child, and returns the id.
    fn child_of(&self, directory: &str) -> String {
        let path = self.root.join(directory).join("child");
        wait_until("the child has started", || path.exists());
        fs::read_to_string(path).unwrap().trim().to_owned()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(300);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        thread::sleep(Duration::from_millis(50));
    }
}

fn assert_ends(process: &str) {
    // In a container, nothing may reap an orphan.
    wait_until("the child has ended", || match fs::read_to_string(format!("/proc/{process}/stat")) {
        Ok(stat) => stat.contains(") Z "),
        Err(_) => true,
    });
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
fn runs_the_ignored_tests_of_the_tier() {
    let fixture = Fixture::new("tiers");
    let tests = r#"
        use std::{env::var, io::Write, process::Command};
        #[test] fn environment() {
            assert!(var("CARGO_PKG_NAME").is_err() && var("CORELOG_BOOTSTRAP").is_err());
            assert!(var("CORELOG_BIN").unwrap().ends_with("/target/debug/corelog"));
            assert!(std::env::current_dir().unwrap().ends_with("tools"));
            assert!(!Command::new("sh").args(["-c", "kill -INT $$"]).status().unwrap().success());
            std::io::stderr().write_all(b"\n\xff\nstall: slow disk\n").unwrap();
        }"#;
    fixture.write("tools/tests/io.rs", tests);
    let tests = r#"
        #[test] #[ignore = "full tier"] fn full() { assert_ne!(std::env::var("CORELOG_TEST_TIER").unwrap(), "default"); }
        #[test] #[ignore = "long tier"] fn long() { panic!("only in the long tier"); }"#;
    fixture.write("tests/compat/tests/cpu.rs", tests);

    let expected = [
        "ok tools.io 1 passed",
        "skipped tests-compat.cpu 0 passed",
        "CPU-s logs and the names of skipped tests",
        "1 passed, 0 failed, 2 skipped (full tier: 1, long tier: 1)",
    ];
    assert_run(&mut fixture.command(""), 0, &expected);
    let skipped = fs::read_to_string(fixture.root.join("target/test-logs/skipped")).unwrap();
    assert!(skipped.contains("tests-compat.cpu full (full tier)"), "{skipped}");

    assert_run(&mut fixture.command("full tests"), 0, &["2 passed, 0 failed, 1 skipped"]);
    assert_run(
        &mut fixture.command("long tests"),
        1,
        &["only in the long tier", "stall: tools.io slow disk", "2 passed, 1 failed, 0 skipped"],
    );
    assert_run(&mut fixture.command("lints"), 2, &["usage: tests/run"]);
}

#[test]
#[ignore = "full tier"]
fn reports_failures_crashes_and_early_exits() {
    let fixture = Fixture::new("failures");
    fixture.write("tools/tests/aborts.rs", "#[test] fn aborts() { std::process::abort() }");
    fixture.write("tools/tests/exits.rs", "#[test] fn exits() { std::process::exit(0) }");
    fixture.write("tests/compat/tests/aborts.rs", "#[test] fn aborts() { std::process::abort() }");
    fixture.write("tests/compat/tests/fails.rs", r#"#[test] fn a() { panic!("the cause") } #[test] fn b() {}"#);

    let expected = [
        "exit status 134",
        "no test result",
        "---- a stdout ----",
        "failed: tools.aborts",
        "failed test: tests-compat.fails a thread 'a'",
        "the cause",
        "1 passed, 4 failed",
    ];
    assert_run(&mut fixture.command(""), 1, &expected);

    let failed = fs::read_to_string(fixture.root.join("target/test-logs/failed")).unwrap();
    assert_eq!(failed.lines().count(), 4, "{failed}");
}

#[test]
#[ignore = "full tier"]
fn fails_if_the_build_fails_or_has_no_tests() {
    let fixture = Fixture::new("build");
    assert_run(&mut fixture.command(""), 1, &["no test binaries"]);

    fixture.write("tools/tests/passes.rs", "#[test] fn passes() {}");
    fixture.write("tools/tests/broken.rs", "compile_error!(\"does not compile\");");
    assert_run(&mut fixture.command(""), 101, &["does not compile"]);
}

#[test]
#[ignore = "full tier"]
fn ends_tests_that_exceed_the_time_limit() {
    let fixture = Fixture::new("limits");
    fixture.write("tools/tests/hangs.rs", HANGS);
    fixture.write("tests/compat/tests/hangs.rs", HANGS);

    let expected = ["timed out after 5 s", "FAILED tools.hangs", "FAILED tests-compat.hangs", "0 passed, 2 failed"];
    assert_run(fixture.command("").env("CORELOG_TEST_TIME_LIMIT", "5"), 1, &expected);
    assert_ends(&fixture.child_of("tools"));
    assert_ends(&fixture.child_of("tests/compat"));
}

#[test]
#[ignore = "full tier"]
fn a_signal_leaves_no_child() {
    let fixture = Fixture::new("signals");
    let directories = ["tools", "tests/compat"];
    for directory in directories {
        fixture.write(&format!("{directory}/tests/hangs.rs"), HANGS);
    }

    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let mut runner = fixture.command("").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let children = directories.map(|directory| fixture.child_of(directory));
        kill(Pid::from_raw(runner.id().cast_signed()), signal).unwrap();

        assert_eq!(runner.wait().unwrap().signal(), Some(signal as i32));
        for (directory, child) in directories.iter().zip(children) {
            assert_ends(&child);
            fs::remove_file(fixture.root.join(directory).join("child")).unwrap();
        }
    }
}

#[test]
#[ignore = "full tier"]
fn a_script_counts_as_one_test() {
    let fixture = Fixture::new("scripts");
    fixture.write("tools/tests/unselected.rs", "#[test] fn fails() { panic!() }");
    fixture.write_script("tests/clients/run", "sleep 600 & echo $! >tools/child");
    fixture.write_script("tests/clients/pipelines.sh", "echo first; echo no Java; exit 77");
    fixture.write_script("tests/clients/queue_faults.sh", "echo lost a record; exit 3");
    fixture.write_script("tests/clients/adoption.sh", "true");

    // The script of the migration check is missing.
    let expected = ["no Java: 1", "lost a record", "failed: migration", "2 passed, 2 failed, 2 skipped"];
    assert_run(&mut fixture.command("full clients pipelines counts"), 1, &expected);
    assert_ends(&fixture.child_of("tools"));
}

#[test]
#[ignore = "full tier"]
fn an_aborted_lane_is_a_failure() {
    let fixture = Fixture::new("aborted");
    fixture.write_script("tools/packaging/tests/run", "rm -r target/test-logs");
    fixture.write_script("tests/soak", "true");
    assert_run(&mut fixture.command("long packaging soak"), 1, &["failed: runner", "1 passed, 1 failed"]);
}

#[test]
#[ignore = "full tier"]
fn checks_documentation_and_lints() {
    let fixture = Fixture::new("documentation");
    let stages = "long doctests lints docs";
    fixture.write_script("tests/shellcheck", "true");
    fixture.write("tools/tests/passes.rs", "#[test]\nfn passes() {}\n");
    fixture.write("tools/src/lib.rs", "//! ```\n//! assert!(true);\n//! ```\n");
    assert_run(&mut fixture.command(stages), 0, &["3 passed, 0 failed"]);

    fixture.write("tools/src/lib.rs", "//! [`Missing`]\n//! ```\n//! assert!(false);\n//! ```\nfn unused() {}\n");
    assert_run(&mut fixture.command(stages), 1, &["failed: lints failed: docs failed: doctests", "0 passed, 3 failed"]);

    // Only Clippy objects to this. The second run compiles nothing, and must still fail.
    fixture.write("tools/src/lib.rs", "pub fn one() -> u8 {\n    return 1;\n}\n");
    for _ in 0..2 {
        assert_run(&mut fixture.command("full lints"), 1, &["unneeded `return`", "failed: lints"]);
    }
}
