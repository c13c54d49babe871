//! The task behind `tests/run`.
//!
//! The default tier is `cargo test`. The full tier is one queue of cargo-nextest, which `.config/nextest.toml` schedules. The long
//! tier's own stages follow that, one command at a time.

mod long;
mod machine;
mod plan;
mod runner;

use std::env::consts::ARCH;
use std::fs::{self, File};
use std::path::Path;

use serde_json::Value;

pub(crate) use self::plan::USAGE;
use self::plan::{Plan, Tier};
use self::runner::Runner;
use crate::error::{Error, Result};
use crate::process;
use crate::workspace::Workspace;

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let runner = Runner::new(workspace, Plan::parse(arguments)?)?;
    let plan = &runner.plan;
    if plan.tier == Tier::Default {
        return process::run(runner.cargo("test").args(["--tests", "--no-fail-fast"]));
    }
    if plan.includes("packages") {
        machine::require_toolchains(&runner)?;
        machine::install_packages(&runner)?;
    }

    let mut failed = Vec::new();
    if plan.filterset().is_some() {
        let has_warnings = build(&runner)?;
        if has_warnings && plan.includes("lints") {
            failed.push("the build has warnings");
        }
    }

    // The upgrade tests would build this too, but would starve concurrent tests.
    if plan.tier == Tier::Long && plan.includes("packages") && plan.includes("tests") {
        process::run(&mut runner.command("tests/previous-release"))?;
    }

    if let Some(filterset) = plan.filterset() {
        machine::install_nextest(&runner)?;
        if run_queue(&runner, &filterset).is_err() {
            failed.push("cargo nextest");
        }
    }
    failed.extend(long::run(&runner));

    if failed.is_empty() { Ok(()) } else { Err(Error::Message(format!("failed: {}", failed.join("; ")))) }
}

/// Builds every target. Returns whether there are warnings, which Cargo repeats for crates that are up to date.
fn build(runner: &Runner<'_>) -> Result<bool> {
    let messages = runner.logs.join("build.json");
    let mut cargo = runner.cargo("build");
    cargo.args(["--tests", "--bins", "--examples", "--bench=*", "--message-format=json"]);
    let status = process::run(cargo.stdout(File::create(&messages)?));

    let mut has_warnings = false;
    for line in fs::read_to_string(messages)?.lines() {
        // Procedural macros can print other lines.
        if let Ok(line) = serde_json::from_str::<Value>(line)
            && let Some(diagnostic) = line["message"]["rendered"].as_str()
        {
            eprint!("{diagnostic}");
            has_warnings = true;
        }
    }
    status.map(|()| has_warnings)
}

/// Runs the tests of `stages` whose requirements are met. Nextest cannot see the reason of an ignored test, so its name repeats it.
fn run_queue(runner: &Runner<'_>, stages: &str) -> Result<()> {
    let is_long = runner.plan.tier == Tier::Long;
    let mut filterset = format!("({stages})");
    for (suffix, is_met) in [
        ("long_tier", is_long),
        ("needs_root", machine::has_root(runner)),
        ("needs_io_uring", machine::has_io_uring(runner)),
        ("needs_seaweedfs", is_long && (runner.is_installed("weed") || runner.is_installed("micromamba"))),
        ("needs_baseline", Path::new("perf/regression/baseline").join(ARCH).exists()),
    ] {
        if !is_met {
            println!("skipping the tests named *_{suffix}");
            filterset += &format!(" - test(/_{suffix}$/)");
        }
    }

    let mut nextest = runner.cargo("nextest run");
    nextest.args(["--tests", "--run-ignored=all", "--filterset", &filterset]);
    nextest.args(["--profile", if is_long { "long" } else { "default" }]).args(&runner.plan.nextest_arguments);
    process::run(&mut nextest)
}
