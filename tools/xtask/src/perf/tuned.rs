//! Builds a profile-guided (PGO) binary for this machine's CPU.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::error::{Error, Result};
use crate::process;
use crate::workspace::{Workspace, recreate_directory};

pub(crate) const USAGE: &str = "\
Builds a profile-guided (PGO) binary for this machine's CPU.

usage: cargo xtask tuned [corelog | sim]

  corelog   build the broker (default) as target/tuned/corelog
  sim       build the simulator as target/tuned/sim

Takes about ten minutes on two cores. The binary may not run on older CPUs.";

struct Program {
    package: &'static str,
    binary: &'static str,
    /// Runs the instrumented binary on typical input.
    train: fn(&Workspace, &Path) -> Result<()>,
}

const BROKER: Program = Program { package: "corelog", binary: "corelog", train: train_broker };
const SIMULATOR: Program = Program { package: "corelog-tests", binary: "sim", train: train_simulator };

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let program = match arguments {
        [] => BROKER,
        [name] if name == BROKER.binary => BROKER,
        [name] if name == SIMULATOR.binary => SIMULATOR,
        _ => return Err(Error::Usage(USAGE)),
    };
    let profdata = find_profdata(workspace)?;
    let profiles = workspace.target.join("tuned/profiles");
    recreate_directory(&profiles)?;

    println!("1 of 3: building instrumented {}", program.binary);
    let instrumented = build(workspace, &program, &format!("-Cprofile-generate={}", profiles.display()))?;

    println!("2 of 3: collecting profiles");
    (program.train)(workspace, &instrumented)?;
    let merged = profiles.join("merged");
    let mut merge = workspace.command(profdata);
    merge.args(["merge", "-o"]).arg(&merged);
    for profile in fs::read_dir(&profiles)? {
        merge.arg(profile?.path());
    }
    process::run(&mut merge)?;

    println!("3 of 3: building optimized {}", program.binary);
    let optimized = build(workspace, &program, &format!("-Cprofile-use={}", merged.display()))?;
    println!("ready: {}", optimized.display());
    Ok(())
}

/// Returns the toolchain's llvm-profdata, because the profile format depends on the compiler version.
fn find_profdata(workspace: &Workspace) -> Result<PathBuf> {
    let tool = Path::new(&ask_rustc(workspace, "target-libdir")?).with_file_name("bin/llvm-profdata");
    if !tool.exists() && process::run(workspace.command("rustup").args(["component", "add", "llvm-tools"])).is_err() {
        return Err(Error::Message("this needs llvm-tools: rustup component add llvm-tools".to_owned()));
    }
    Ok(tool)
}

fn ask_rustc(workspace: &Workspace, information: &str) -> Result<String> {
    Ok(process::output(workspace.command("rustc").args(["--print", information]))?.trim().to_owned())
}

/// Builds the program with a further compiler flag, and returns the path of the binary.
fn build(workspace: &Workspace, program: &Program, flag: &str) -> Result<PathBuf> {
    let tuned = workspace.target.join("tuned");
    let host = ask_rustc(workspace, "host-tuple")?;

    let mut cargo = workspace.command("cargo");
    cargo.args(["build", "--locked", "--release", "-p", program.package, "--bin", program.binary]);
    // An explicit target keeps the flags from applying to build scripts and procedural macros.
    cargo.args(["--target", &host]);
    // Unlike RUSTFLAGS, this allows spaces in paths.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", format!("-Ctarget-cpu=native\x1f{flag}"));
    cargo.env("CARGO_TARGET_DIR", tuned.join("build")).env("CARGO_PROFILE_RELEASE_DEBUG", "false");
    process::run(&mut cargo)?;

    let binary = tuned.join(program.binary);
    fs::copy(tuned.join("build").join(host).join("release").join(program.binary), &binary)?;
    Ok(binary)
}

fn train_broker(workspace: &Workspace, binary: &Path) -> Result<()> {
    let mut bench = workspace.command(binary);
    bench.args(["bench", "compare", "--suite", "perf/suites/training.yaml", "--pairs", "1", "--new"]).arg(binary);
    process::run(bench.arg("--dir").arg(workspace.target.join("tuned")).stdout(Stdio::null()))
}

fn train_simulator(workspace: &Workspace, binary: &Path) -> Result<()> {
    // Benchmarks use other seeds, which avoids overfitting.
    process::run(workspace.command(binary).args(["--from", "1000000", "--seeds", "100"]))
}
