//! The test runner behind `tests/run`.
//!
//! It builds the tests, and then runs four *lanes* in parallel, each of which runs its commands in sequence:
//!
//! | lane | commands | priority |
//! |---|---|---|
//! | io | test binaries that mostly wait for processes and sockets; client suites | normal |
//! | cpu | all other test binaries | lowest |
//! | lints | rustfmt, ShellCheck | lowest |
//! | counts | instruction counts | lowest |
//!
//! The CPU-bound lanes thus only fill the time in which the io lane waits. The stages of the long tier follow, one at a time.

mod binaries;
mod failures;
mod job;
mod libtest;
mod machine;
mod outcome;
mod plan;
mod report;
mod runner;
mod stages;

use std::thread::{self, ScopedJoinHandle};

use self::binaries::{Build, Lane};
use self::job::Priority;
use self::plan::Plan;
pub(crate) use self::plan::USAGE;
use self::runner::Runner;
use crate::error::Result;
use crate::workspace::Workspace;

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let mut runner = Runner::new(workspace, Plan::parse(arguments)?)?;

    if runner.plan.includes("packages") {
        machine::install_packages(&runner)?;
    }

    // The client suites need the broker of this build, and the lints its warnings.
    let mut build = Build::default();
    if ["tests", "clients", "pipelines", "upstream", "engines", "lints"].iter().any(|stage| runner.plan.includes(stage))
    {
        build = binaries::build(&runner)?;
    }
    if !runner.plan.includes("tests") {
        build.binaries.clear();
    }
    let requirements = machine::satisfied_requirements(&runner);

    runner.report.announce(&runner.plan);
    stages::previous_release(&runner)?;
    runner.broker = Some(workspace.target.join("debug/corelog"));
    run_parallel_lanes(&runner, &build, &requirements);

    // The remaining stages build their own brokers.
    runner.broker = None;
    thread::scope(|scope| join(&runner, scope.spawn(|| stages::endurance(&runner))));

    runner.report.finish()
}

fn run_parallel_lanes(runner: &Runner<'_>, build: &Build, requirements: &[&str]) {
    let run_binaries = |lane: Lane, priority: Priority| -> Result<()> {
        for binary in build.binaries.iter().filter(|binary| binary.lane() == lane) {
            binary.run(runner, priority, requirements)?;
        }
        Ok(())
    };
    let io_lane = || {
        run_binaries(Lane::Io, Priority::Normal)?;
        stages::clients(runner)
    };

    thread::scope(|scope| {
        let lanes = [
            scope.spawn(|| runner.compete(io_lane)),
            scope.spawn(|| run_binaries(Lane::Cpu, Priority::Lowest)),
            scope.spawn(|| runner.compete(|| stages::lints(runner, &build.warnings))),
            scope.spawn(|| runner.compete(|| stages::counts(runner))),
        ];
        for lane in lanes {
            join(runner, lane);
        }
    });
}

/// Waits for a lane. One that aborts counts as a failure, because it has not run its remaining commands.
fn join(runner: &Runner<'_>, lane: ScopedJoinHandle<'_, Result<()>>) {
    match lane.join() {
        Ok(Ok(())) => {}
        Ok(Err(error)) => runner.report.record_aborted_lane(&error.to_string()),
        Err(_) => runner.report.record_aborted_lane("panicked"),
    }
}
