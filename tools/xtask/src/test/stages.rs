//! The stages other than `packages` and `tests`. Most consist of *checks*: jobs that count as one test.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::path::Path;
use std::time::Duration;

use super::binaries::finish_test_job;
use super::failures::LogKind;
use super::job::{Job, Limit, Priority};
use super::machine;
use super::outcome::{Outcome, Skip};
use super::plan::Tier;
use super::runner::Runner;
use crate::error::{Error, Result, require_success};
use crate::workspace::variable;

/// The exit status of a check that cannot run here. The last line of its log gives the reason.
const SKIPPED: u8 = 77;

const STREAM_ENGINES: &[&str] = &["streams-protocol", "connect", "flink", "spark", "storm", "samza"];

/// Builds the broker that the upgrade test starts from. The test would build it too, but would starve concurrent tests.
pub(super) fn previous_release(runner: &Runner<'_>) -> Result<()> {
    let plan = &runner.plan;
    if plan.tier != Tier::Long || !plan.includes("packages") || !plan.includes("tests") {
        return Ok(());
    }
    check(runner, "previous-release", Priority::Normal, LogKind::Compiler, |job| run(job, "tests/previous-release"))
}

pub(super) fn clients(runner: &Runner<'_>) -> Result<()> {
    if runner.plan.includes("clients") {
        check_command(runner, "clients", "tests/clients/run")?;
    }
    if runner.plan.includes("pipelines") {
        check_command(runner, "pipelines", "tests/clients/pipelines.sh")?;
        check_command(runner, "queues", "tests/clients/queue_faults.sh")?;
        check_command(runner, "migration", "tests/clients/migration.sh")?;
        check_command(runner, "adoption", "tests/clients/adoption.sh")?;
    }
    if runner.plan.includes("upstream") {
        if runner.plan.tier == Tier::Long {
            check_command(runner, "upstream", "tests/upstream/run")?;
            check_command(runner, "upstream-two-shards", "tests/upstream/run --shards 2")?;
        } else {
            check_command(runner, "upstream", "tests/upstream/run --sample")?;
        }
    }
    Ok(())
}

/// `warnings` are those of the build, which includes Clippy's lints.
pub(super) fn lints(runner: &Runner<'_>, warnings: &BTreeSet<String>) -> Result<()> {
    if !runner.plan.includes("lints") {
        return Ok(());
    }
    check(runner, "lints", Priority::Lowest, LogKind::Compiler, |job| {
        for warning in warnings {
            job.log(warning)?;
        }
        run(job, "cargo fmt --all --check")?;
        run(job, "tests/shellcheck")?;
        if warnings.is_empty() { Ok(()) } else { Err(Error::Status(1)) }
    })
}

pub(super) fn counts(runner: &Runner<'_>) -> Result<()> {
    if !runner.plan.includes("counts") {
        return Ok(());
    }
    check(runner, "counts", Priority::Lowest, LogKind::Compiler, |job| {
        if !Path::new("perf/regression/baseline").join(ARCH).exists() {
            return skip(job, &format!("no baseline for {ARCH}"));
        }
        run(job, "perf/regression/run counts")
    })
}

/// Runs the stages that only the long tier has.
pub(super) fn endurance(runner: &Runner<'_>) -> Result<()> {
    let plan = &runner.plan;

    if plan.includes("doctests") {
        doctests(runner)?;
    }
    if plan.includes("docs") {
        check(runner, "docs", Priority::Normal, LogKind::Compiler, |job| docs(runner, job))?;
    }
    if plan.includes("audit") {
        check(runner, "audit", Priority::Normal, LogKind::Script, |job| audit(runner, job))?;
        check_command(runner, "no-features", "cargo clippy --locked -p corelog --no-default-features -- -D warnings")?;
    }
    if plan.includes("packaging") {
        check_command(runner, "packaging", "tools/packaging/tests/run")?;
    }
    if plan.includes("engines") {
        for engine in STREAM_ENGINES {
            check_command(runner, &format!("engines-{engine}"), &format!("tests/clients/pipelines.sh {engine}"))?;
        }
        check_command(runner, "consumer-protocol", "tests/clients/consumer_protocol.sh")?;
        check_command(runner, "schemas", "tests/clients/schemas.sh")?;
        check_command(runner, "tiering", "tests/clients/tiering.sh")?;
        check_command(runner, "migration-3.9", "tests/clients/migration.sh 3.9")?;
        check_command(runner, "adoption-3.9", "tests/clients/adoption.sh --kafka 3.9 --separate-controller")?;
        check_command(runner, "adoption-4.1", "tests/clients/adoption.sh --kafka 4.1 --clean-stop")?;
    }
    if plan.includes("crash") {
        check(runner, "crash", Priority::Normal, LogKind::Script, |job| crash(runner, job))?;
    }
    if plan.includes("mutants") {
        check_command(runner, "mutants", "cargo run --locked -p corelog-tests --bin mutants")?;
    }
    if plan.includes("miri") {
        check_command(runner, "miri", "tests/miri/run")?;
    }
    if plan.includes("fuzz") {
        check_command(runner, "fuzz", &format!("tests/fuzz/run -j {} 25", runner.core_count()?))?;
    }
    if plan.includes("soak") {
        check_command(runner, "soak", "tests/soak --minutes 30")?;
    }
    Ok(())
}

fn doctests(runner: &Runner<'_>) -> Result<()> {
    // Selecting only the crates that have doctests would change the features of their dependencies, and rebuild them.
    let job = Job::start(runner, "doctests", Priority::Normal)?;
    let mut cargo = job.command("cargo");
    cargo.arg("test").args(runner.plan.cargo_selection()).args(["--doc", "--no-fail-fast", "--", "--color=never"]);

    let status = job.run(&mut cargo)?;
    finish_test_job(job, &[status], &[])
}

fn docs(runner: &Runner<'_>, job: &Job<'_>) -> Result<()> {
    let mut cargo = job.command("cargo");
    cargo.arg("doc").args(runner.plan.cargo_selection()).args(["--no-deps", "--keep-going"]);
    cargo.env("RUSTDOCFLAGS", format!("{} -D warnings", variable("RUSTDOCFLAGS").unwrap_or_default()));
    require_success(job.run(&mut cargo)?)
}

fn audit(runner: &Runner<'_>, job: &mut Job<'_>) -> Result<()> {
    if !runner.is_installed("cargo-deny") {
        let mut cargo = job.command("cargo");
        cargo.args(["install", "--locked", "--debug", "--no-default-features", "cargo-deny@0.20.2", "--root"]);
        require_success(job.run(cargo.arg(runner.workspace.target.join("tools")))?)?;
    }
    run(job, "cargo-deny --locked check bans licenses sources")?;

    job.limit = Limit::WallTime(Duration::from_secs(60));
    if let Err(error) = run(job, "cargo-deny --locked fetch db") {
        // A developer may be offline. In CI, a skip would hide every new advisory.
        return if runner.is_ci { Err(error) } else { skip(job, "advisory database unreachable") };
    }

    job.limit = Limit::None;
    run(job, "cargo-deny --locked check advisories")
}

fn crash(runner: &Runner<'_>, job: &Job<'_>) -> Result<()> {
    if !machine::has_root(runner) {
        return skip(job, "needs root");
    }
    run(job, "cargo run --locked -p corelog-tests --bin crash -- --cycles 1000")
}

/// Runs `steps` as one test. They fail with [`Error::Status`]; any other error aborts the lane.
fn check(
    runner: &Runner<'_>,
    name: &str,
    priority: Priority,
    log_kind: LogKind,
    steps: impl FnOnce(&mut Job<'_>) -> Result<()>,
) -> Result<()> {
    let mut job = Job::start(runner, name, priority)?;
    let mut outcome = Outcome::default();

    match steps(&mut job) {
        Ok(()) => outcome.passed = 1,
        Err(Error::Status(SKIPPED)) => {
            let log = job.read_log()?;
            outcome.skipped = 1;
            let reason = log.lines().last().unwrap_or_default().to_owned();
            outcome.skips.push(Skip { test: name.to_owned(), reason });
        }
        Err(Error::Status(_)) => outcome.failed = 1,
        Err(error) => return Err(error),
    }

    job.finish(log_kind, outcome);
    Ok(())
}

fn check_command(runner: &Runner<'_>, name: &str, command_line: &str) -> Result<()> {
    check(runner, name, Priority::Normal, LogKind::Script, |job| run(job, command_line))
}

/// Runs a step of a check. The command line is split at spaces.
fn run(job: &Job<'_>, command_line: &str) -> Result<()> {
    let mut words = command_line.split(' ');
    let mut command = job.command(words.next().unwrap_or_default());
    require_success(job.run(command.args(words))?)
}

/// Ends a check as skipped.
fn skip(job: &Job<'_>, reason: &str) -> Result<()> {
    job.log(reason)?;
    Err(Error::Status(SKIPPED))
}
