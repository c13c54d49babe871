//! `without-io-uring COMMAND [ARGUMENT]...`: executes a command with io_uring blocked by seccomp.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let Some((program, arguments)) = arguments.split_first() else {
        eprintln!("usage: without-io-uring COMMAND [ARGUMENT]...");
        return ExitCode::from(2);
    };
    let error = corelog_harness::without_io_uring(|| Command::new(program).args(arguments).exec());
    eprintln!("cannot execute {}: {error}", program.display());
    ExitCode::from(127)
}
