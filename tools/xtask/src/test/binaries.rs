//! Builds the test binaries, assigns them to lanes and runs them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::failures::LogKind;
use super::job::{Job, Limit, Priority};
use super::libtest;
use super::plan::Tier;
use super::runner::Runner;
use crate::error::{Error, Result};
use crate::process;
use crate::workspace::variable;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Lane {
    Io,
    Cpu,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TestBinary {
    /// The crate's directory, relative to the repository.
    directory: String,
    /// The name of the Cargo target, with underscores for hyphens.
    target: String,
    executable: PathBuf,
}

/// The result of building the workspace.
#[derive(Default)]
pub(super) struct Build {
    pub(super) binaries: Vec<TestBinary>,
    /// The rendered warnings about the workspace's crates. Cargo repeats those of crates that are up to date.
    pub(super) warnings: BTreeSet<String>,
}

/// Builds the broker and the tests.
pub(super) fn build(runner: &Runner<'_>) -> Result<Build> {
    let mut cargo = runner.command("cargo");
    cargo.arg("build").args(runner.plan.cargo_selection()).arg("--message-format=json");
    if runner.plan.tier == Tier::Default {
        cargo.arg("--tests");
    } else {
        // Clippy's driver is the compiler with more lints. `cargo clippy` would process every package a second time.
        cargo.args(["--tests", "--bins", "--examples", "--bench=*"]).env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    }
    if variable("RUSTC_WRAPPER").is_none() {
        cargo.env("RUSTC_WRAPPER", concat!(env!("CARGO_MANIFEST_DIR"), "/rustc-wrapper"));
    }

    // The messages include the errors, so they are also read after a failure.
    let messages = runner.report.logs.join("build.json");
    let status = process::run(cargo.stdout(File::create(&messages)?));
    let root = &runner.workspace.root;
    let build = parse_build_messages(&fs::read_to_string(messages)?, root);
    status?;
    let build = build?;

    // This list lets a developer run one binary again without Cargo.
    let mut list = String::new();
    for binary in &build.binaries {
        list += &format!("{}\t{}\n", root.join(&binary.directory).display(), binary.executable.display());
    }
    fs::write(runner.report.logs.join("binaries"), list)?;
    Ok(build)
}

/// Also prints the compiler's errors.
fn parse_build_messages(messages: &str, root: &Path) -> Result<Build> {
    let mut binaries = Vec::new();
    let mut warnings = BTreeSet::new();

    // Procedural macros can print other lines.
    for line in messages.lines().filter(|line| line.starts_with('{')) {
        // Skipping a message that is not understood could omit a test binary.
        let unexpected = || Error::Message(format!("unexpected message from Cargo: {line}"));
        let message: Value = serde_json::from_str(line).map_err(|_| unexpected())?;

        if message["reason"] == "compiler-message" {
            let rendered = message["message"]["rendered"].as_str().ok_or_else(unexpected)?;
            if message["message"]["level"] == "warning" {
                warnings.insert(rendered.to_owned());
            } else {
                eprint!("{rendered}");
            }
        }

        // Benchmarks are compiled as tests too, but only for their lints.
        let is_test = message["profile"]["test"] == true && message["target"]["test"] != false;
        if message["reason"] == "compiler-artifact" && is_test {
            binaries.push(TestBinary::from_artifact(&message, root).ok_or_else(unexpected)?);
        }
    }

    if binaries.is_empty() {
        return Err(Error::Message("Cargo built no test binaries".to_owned()));
    }
    binaries.sort();
    Ok(Build { binaries, warnings })
}

impl TestBinary {
    fn from_artifact(artifact: &Value, root: &Path) -> Option<Self> {
        let directory = Path::new(artifact["manifest_path"].as_str()?).parent()?;
        Some(Self {
            directory: directory.strip_prefix(root).ok()?.to_str()?.to_owned(),
            target: artifact["target"]["name"].as_str()?.replace('-', "_"),
            executable: artifact["executable"].as_str()?.into(),
        })
    }

    fn name(&self) -> String {
        format!("{}.{}", self.directory.replace('/', "-"), self.target)
    }

    /// The number of test threads, if this binary mostly waits for processes and sockets.
    fn io_threads(&self) -> Option<u32> {
        match (self.directory.as_str(), self.target.as_str()) {
            ("tests", "broker") | ("tests/compat", "librdkafka") => Some(6),
            ("tests", "crash") | ("tools" | "tools/xtask" | "wire/client", _) => Some(4),
            ("tests", "cluster") | ("engine" | "perf", _) => Some(2),
            _ => None,
        }
    }

    pub(super) fn lane(&self) -> Lane {
        if self.io_threads().is_some() { Lane::Io } else { Lane::Cpu }
    }

    /// Runs the tests, and then the ignored ones whose reason is among the satisfied `requirements`.
    pub(super) fn run(&self, runner: &Runner<'_>, priority: Priority, requirements: &[&str]) -> Result<()> {
        let mut job = Job::start(runner, &self.name(), priority)?;
        job.limit = match self.lane() {
            Lane::Io => Limit::WallTime(runner.plan.time_limit()),
            Lane::Cpu => Limit::CpuTime(runner.plan.time_limit()),
        };
        let threads = match (variable("RUST_TEST_THREADS"), self.io_threads()) {
            (Some(threads), _) => threads,
            (None, Some(threads)) => threads.to_string(),
            (None, None) => runner.core_count()?,
        };

        let mut command = job.command(&self.executable);
        command.current_dir(&self.directory).arg(format!("--test-threads={threads}")).arg("--color=never");
        let mut statuses = vec![job.run(&mut command)?];

        let log = job.read_log()?;
        let ignored = libtest::runnable_ignored_tests(&log, requirements);
        if !ignored.is_empty() {
            statuses.push(job.run(command.args(["--ignored", "--exact"]).args(ignored))?);
        }

        finish_test_job(job, &statuses, requirements)
    }
}

/// Reports the tests in the log of a job. `statuses` has the exit status of each run of the test harness.
pub(super) fn finish_test_job(job: Job<'_>, statuses: &[u8], requirements: &[&str]) -> Result<()> {
    let log = job.read_log()?;
    let mut outcome = libtest::outcome(job.name(), &log, requirements);

    // A crash, a timeout or a call of `exit` ends the harness before it can count a failure.
    if outcome.failed == 0 {
        if let Some(status) = statuses.iter().rfind(|status| **status != 0) {
            job.log(&format!("exit status {status}"))?;
            outcome.failed = 1;
        } else if libtest::completed_runs(&log) < statuses.len() {
            job.log("exit status 0, but no test result")?;
            outcome.failed = 1;
        }
    }

    for line in libtest::replay_lines(&log) {
        println!("{line}");
    }
    job.finish(LogKind::TestHarness, outcome);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn artifact(directory: &str, target: &str, is_test: bool) -> String {
        let message = json!({
            "reason": "compiler-artifact",
            "manifest_path": format!("/my repo/{directory}/Cargo.toml"),
            "target": { "name": target, "test": true },
            "profile": { "test": is_test },
            "executable": "/target/debug/deps/binary-0123",
        });
        format!("{message}\n")
    }

    fn parse(messages: &str) -> Result<Vec<TestBinary>> {
        Ok(parse_build_messages(messages, Path::new("/my repo"))?.binaries)
    }

    #[test]
    fn lists_only_test_binaries() {
        let messages = [
            artifact("wire/client", "corelog-client", true),
            artifact("tools", "corelog", false),
            "output of a macro\n".to_owned(),
            artifact("tests", "broker", true),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let names = Vec::from_iter(parse(&messages.concat()).unwrap().iter().map(TestBinary::name));
        assert_eq!(names, ["tests.broker", "wire-client.corelog_client"]);
    }

    #[test]
    fn rejects_output_that_could_hide_a_binary() {
        let valid = artifact("tests", "broker", true);
        assert!(parse("").is_err());
        assert!(parse(&format!("{valid}{}", &valid[..40])).is_err());
        assert!(parse(&format!("{valid}{}", valid.replace("executable", "renamed"))).is_err());
    }

    #[test]
    fn assigns_lanes() {
        let threads = |directory, target| parse(&artifact(directory, target, true)).unwrap()[0].io_threads();
        assert_eq!(threads("tests/compat", "librdkafka"), Some(6));
        assert_eq!(threads("tools", "cli"), Some(4));
        assert_eq!(threads("engine", "corelog_engine"), Some(2));
        assert_eq!(threads("engine/shard", "corelog_shard"), None);
        assert_eq!(threads("tests", "simulation"), None);
    }
}
