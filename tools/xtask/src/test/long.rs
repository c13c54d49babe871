//! The stages that only the long tier has. Each takes the whole machine, and most make builds of their own.

use nix::sys::signal::Signal;

use super::machine;
use super::runner::Runner;
use crate::error::{Error, Result, require_success};
use crate::process::Process;

/// The exit status of a command that cannot run here, and has printed the reason.
const SKIPPED: u8 = 77;

/// Each stage's commands, for `sh`. `$SELECTION` has Cargo's packages and features.
const COMMANDS: &[(&str, &str)] = &[
    ("doctests", "cargo test $SELECTION --doc --no-fail-fast"),
    ("docs", "env RUSTDOCFLAGS=-Dwarnings cargo doc $SELECTION --no-deps --keep-going"),
    ("audit", "cargo-deny --locked check bans licenses sources"),
    ("audit", ADVISORIES),
    ("audit", "cargo clippy --locked -p corelog --no-default-features -- -D warnings"),
    ("packaging", "tools/packaging/tests/run"),
    ("crash", "cargo run --locked -p corelog-tests --bin crash -- --cycles 1000"),
    ("mutants", "cargo run --locked -p corelog-tests --bin mutants"),
    ("miri", "tests/miri/run"),
    ("fuzz", "tests/fuzz/run -j $(nproc) 25"),
    ("soak", "tests/soak --minutes 30"),
];

const ADVISORIES: &str = "cargo-deny --locked check advisories";

/// Runs the selected stages, and returns the commands that have failed.
pub(super) fn run(runner: &Runner<'_>) -> Vec<&'static str> {
    let mut failed = Vec::new();
    for &(stage, command) in COMMANDS.iter().filter(|(stage, _)| runner.plan.includes(stage)) {
        println!("{stage}: {command}");
        match run_command(runner, stage, command) {
            Ok(()) => {}
            Err(Error::Status(SKIPPED)) => println!("skipped: {command}"),
            Err(error) => {
                eprintln!("{command}: {error}");
                failed.push(command);
            }
        }
    }
    failed
}

fn run_command(runner: &Runner<'_>, stage: &str, command: &str) -> Result<()> {
    let shell = |command: &str| {
        let mut shell = runner.command("sh");
        shell.args(["-c", &format!("exec {command}")]).env("SELECTION", runner.plan.cargo_selection().join(" "));
        require_success(Process::spawn_group(&mut shell, Signal::SIGTERM)?.wait()?)
    };

    if stage == "crash" && !machine::has_root(runner) {
        println!("needs root");
        return Err(Error::Status(SKIPPED));
    }
    if stage == "audit" && !runner.is_installed("cargo-deny") {
        machine::cargo_install(runner, &["--no-default-features", "cargo-deny@0.22.3"])?;
    }

    // A developer may be offline. In CI, a skip would hide every new advisory.
    if command == ADVISORIES && !runner.is_ci && shell("timeout 60 cargo-deny --locked fetch db").is_err() {
        return Err(Error::Status(SKIPPED));
    }
    shell(command)
}
