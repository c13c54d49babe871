//! Development tasks, run as `cargo xtask TASK`.

mod error;
mod perf;
mod process;
mod release;
mod test;
mod workspace;

use std::process::ExitCode;

use crate::error::{Error, Result};
use crate::workspace::Workspace;

const USAGE: &str = "\
usage: cargo xtask TASK [--help | ARGUMENT...]

  test       run a test tier; the same as tests/run
  release    build the archive, the packages and their checksums
  compare    benchmark the working tree against another commit
  gate       measure the error rates of `corelog bench compare`
  tuned      build a profile-guided binary for this machine";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(),
    }
}

fn run(arguments: &[String]) -> Result<()> {
    type Task = fn(&Workspace, &[String]) -> Result<()>;

    let Some((name, arguments)) = arguments.split_first() else {
        return Err(Error::Usage(USAGE));
    };
    let (task, usage): (Task, &str) = match name.as_str() {
        "test" => (test::run, test::USAGE),
        "release" => (release::run, release::USAGE),
        "compare" => (perf::compare::run, perf::compare::USAGE),
        "gate" => (perf::gate::run, perf::gate::USAGE),
        "tuned" => (perf::tuned::run, perf::tuned::USAGE),
        name if is_help(name) => {
            println!("{USAGE}");
            return Ok(());
        }
        _ => return Err(Error::Usage(USAGE)),
    };
    if arguments.first().is_some_and(|argument| is_help(argument)) {
        println!("{usage}");
        return Ok(());
    }

    process::clean_up_on_signals()?;
    task(&Workspace::enter()?, arguments)
}

fn is_help(argument: &str) -> bool {
    matches!(argument, "-h" | "--help")
}
