//! Benchmarks the working tree against another commit.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::error::Result;
use crate::process;
use crate::workspace::{Workspace, recreate_directory};

pub(crate) const USAGE: &str = "\
Benchmarks the working tree against COMMIT (default: the merge base with main), and fails unless that passes.

usage: cargo xtask compare [COMMIT] [OPTION...] [--suite FILE | -- WORKLOAD...]

The options and the workload are passed to `corelog bench compare`. The default is `run partitions-100` at 100,000
records/s. The runs and report.html are saved under target/regression.";

const WORKLOAD: &str = "run partitions-100 --rate 100000 --warm-up 2 --duration 5";

const BUILD: [&str; 5] = ["build", "--locked", "--release", "-p", "corelog"];

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let (revision, options) = split_arguments(arguments, WORKLOAD);
    let commit = match revision {
        None => merge_base(workspace)?,
        Some(revision) => line_of(&mut git(workspace, &["rev-parse", "--verify", &format!("{revision}^{{commit}}")]))?,
    };

    let base = build_base(workspace, &commit)?;
    let new = build(workspace)?;

    let output = workspace.target.join("regression");
    fs::create_dir_all(&output)?;
    println!("base is {}", line_of(&mut git(workspace, &["log", "-1", "--format=%h, %s", &commit]))?);

    let mut bench = workspace.command(&new);
    bench.args(["bench", "compare", "--base"]).arg(base).arg("--new").arg(&new);
    bench.arg("--dir").arg(&output).arg("--save").arg(&output).arg("--report").arg(output.join("report.html"));
    process::run(bench.args(options))
}

/// Builds the working tree's broker, and returns the path of the binary.
pub(super) fn build(workspace: &Workspace) -> Result<PathBuf> {
    process::run(workspace.command("cargo").args(BUILD))?;
    Ok(workspace.target.join("release/corelog"))
}

/// Splits `[OPERAND] [OPTION...] [-- WORKLOAD...]` into the operand and the arguments for `corelog bench compare`.
pub(super) fn split_arguments<'a>(
    arguments: &'a [String],
    default_workload: &'a str,
) -> (Option<&'a String>, Vec<&'a str>) {
    let mut arguments = arguments.iter().peekable();
    let operand = arguments.next_if(|argument| !argument.starts_with('-'));

    let mut options: Vec<_> = arguments.map(String::as_str).collect();
    if !options.iter().any(|option| *option == "--" || option.starts_with("--suite")) {
        options.push("--");
        options.extend(default_workload.split(' '));
    }
    (operand, options)
}

/// Prefers the remote's main branch, because the local one may be out of date.
fn merge_base(workspace: &Workspace) -> Result<String> {
    line_of(git(workspace, &["merge-base", "HEAD", "origin/main"]).stderr(Stdio::null()))
        .or_else(|_| line_of(&mut git(workspace, &["merge-base", "HEAD", "main"])))
}

/// Builds the broker of `commit`, unless the previous run has, and returns the path of the binary.
fn build_base(workspace: &Workspace, commit: &str) -> Result<PathBuf> {
    let target = workspace.target.join("base");
    let binary = target.join("release/corelog");
    let stamp = target.join("commit");
    if fs::read_to_string(&stamp).is_ok_and(|built| built.trim() == commit) {
        return Ok(binary);
    }

    // Export the sources, because a git worktree would stay registered if the run is killed.
    let source = workspace.target.join("base-source");
    let archive = target.join("source.tar");
    recreate_directory(&source)?;
    fs::create_dir_all(&target)?;
    process::run(git(workspace, &["archive", commit, "--output"]).arg(&archive))?;
    // Use fresh modification times (-m), or Cargo could reuse the artifacts of a later commit.
    process::run(workspace.command("tar").arg("-xmf").arg(&archive).arg("-C").arg(&source))?;
    fs::remove_file(archive)?;

    process::run(workspace.command("cargo").args(BUILD).current_dir(source).env("CARGO_TARGET_DIR", &target))?;
    fs::write(stamp, format!("{commit}\n"))?;
    Ok(binary)
}

fn git(workspace: &Workspace, arguments: &[&str]) -> Command {
    let mut command = workspace.command("git");
    command.args(arguments);
    command
}

/// Runs a command that prints one line, and returns that.
fn line_of(command: &mut Command) -> Result<String> {
    Ok(process::output(command)?.trim().to_owned())
}
