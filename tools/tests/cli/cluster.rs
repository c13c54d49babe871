//! Test fixture that runs client commands against a broker.

use super::broker::{Broker, text};
use corelog_harness::port::ReservedPort;
use corelog_harness::{report_if_stalled, take_stall_notices};
use serde_json::Value;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Timeout for every wait.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    pub(crate) bootstrap: String,
    /// `None` for an external cluster.
    pub(crate) broker: Option<(Broker, tempfile::TempDir)>,
    /// Keeps other tests from taking the address while the broker is stopped.
    _port: Option<ReservedPort>,
}

/// Exit status and output of a command.
pub(crate) struct CommandOutput {
    pub(crate) status: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    pub(crate) fn start_with(more: &[&str]) -> Self {
        match std::env::var("CORELOG_TEST_BOOTSTRAP") {
            Ok(bootstrap) => Self::external(bootstrap),
            Err(_) => Self::spawn(more),
        }
    }

    /// Uses brokers that this fixture does not control.
    pub(crate) fn external(bootstrap: String) -> Self {
        Self { bootstrap, broker: None, _port: None }
    }

    /// Always starts a child process, for tests that control the broker.
    pub(crate) fn spawn(more: &[&str]) -> Self {
        let port = ReservedPort::any();
        let mut cluster = Self { bootstrap: port.address().to_string(), broker: None, _port: Some(port) };
        let settings = ["--set", "group.initial.rebalance.delay.ms=500", "--set", "offsets.commit.timeout.ms=60000"];
        cluster.restart(tempfile::tempdir().unwrap(), &[&settings, more].concat());
        cluster
    }

    /// Kills the broker and returns its directory.
    pub(crate) fn kill(&mut self) -> tempfile::TempDir {
        self.broker.take().expect("not an external cluster").1
    }

    /// Restarts the broker on the same address.
    pub(crate) fn restart(&mut self, dir: tempfile::TempDir, more: &[&str]) {
        let arguments = [&["--listen", self.bootstrap.as_str()], more].concat();
        self.broker = Some((Broker::start_on(2, &dir.path().join("data"), &arguments), dir));
    }

    pub(crate) fn is_managed(&self) -> bool {
        self.broker.is_some()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_corelog"));
        command.args(arguments).env_remove("RUST_LOG").env("CORELOG_BOOTSTRAP", &self.bootstrap);
        command
    }

    /// Runs a command to completion with `input` on stdin. Stalls are reported, and omitted from its stderr.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> CommandOutput {
        let start = Instant::now();
        let mut command = self.command(arguments);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_vec();
        // The command may exit without reading all input.
        let writing = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().unwrap();
        writing.join().unwrap();

        // A slow commit causes no notice. Benchmarks and migrations take long by design.
        if !matches!(arguments.first(), Some(&"bench" | &"migrate" | &"mirror")) {
            report_if_stalled(format_args!("corelog {}", arguments.join(" ")), start);
        }
        let err = take_stall_notices(&text(&output.stderr));
        let err = err.replacen(DEVELOPMENT_BUILD_WARNING, "", 1);
        CommandOutput { status: output.status.code().unwrap(), out: text(&output.stdout), err }
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> CommandOutput {
        self.run_with(arguments, b"")
    }

    /// Asserts that a command succeeds with an empty stderr, and returns its stdout.
    pub(crate) fn run_ok_with(&self, arguments: &[&str], input: &[u8]) -> String {
        let result = self.run_with(arguments, input);
        assert_eq!((result.status, result.err.as_str()), (0, ""), "{arguments:?}");
        result.out
    }

    pub(crate) fn run_ok(&self, arguments: &[&str]) -> String {
        self.run_ok_with(arguments, b"")
    }

    /// Asserts that a command succeeds, and returns what it prints to a terminal.
    pub(crate) fn run_on_terminal(&self, arguments: &[&str]) -> String {
        let pty = nix::pty::openpty(None, None).unwrap();
        let mut command = self.command(arguments);
        let mut child = command.env_remove("NO_COLOR").stdout(Stdio::from(pty.slave)).spawn().unwrap();
        drop(command);
        let mut shown = Vec::new();
        // Reading a pty fails with EIO once the other side is closed.
        let _ = std::fs::File::from(pty.master).read_to_end(&mut shown);
        assert_eq!(wait_for_exit(&mut child).code(), Some(0), "{arguments:?}");
        text(&shown)
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let out = self.run_ok(&[arguments, &["--json"]].concat());
        assert_eq!(out.lines().count(), 1, "a pipe gets one line: {out}");
        serde_json::from_str(&out).unwrap()
    }

    /// Asserts that a command fails with `status` and a one-line error containing the given text.
    pub(crate) fn assert_fails(&self, arguments: &[&str], status: i32, expected_text: &str) {
        let result = self.run(arguments);
        assert_eq!((result.status, result.out.as_str()), (status, ""), "{arguments:?}: {}", result.err);
        assert!(
            result.err.starts_with("corelog: ") && result.err.contains(expected_text),
            "{arguments:?}: {}",
            result.err
        );
        assert_eq!(result.err.lines().count(), 1, "{arguments:?}: {}", result.err);
    }
}

/// The first line that `corelog bench` prints to stderr in a development build. [`Cluster::run`] omits it.
pub(crate) const DEVELOPMENT_BUILD_WARNING: &str =
    "warning: this is a development build, which is not for measuring; `cargo build --release` makes the right one\n";

/// Returns a name that is unique across tests and runs.
pub(crate) fn unique_name(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    format!("{prefix}-{since}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Waits for a process to exit.
pub(crate) fn wait_for_exit(child: &mut Child) -> std::process::ExitStatus {
    corelog_harness::poll(WAIT_MAX, || child.try_wait().unwrap()).expect("the command did not exit")
}

/// Produces `lines` numbered records to each partition.
pub(crate) fn fill(cluster: &Cluster, topic: &str, partitions: i32, lines: i32) {
    for partition in 0..partitions {
        let text: String = (0..lines).map(|line| format!("{partition}-{line}\n")).collect();
        cluster.run_ok_with(&["produce", topic, "--partition", &partition.to_string()], text.as_bytes());
    }
}

/// Parses tab-separated output.
pub(crate) fn rows(out: &str) -> Vec<Vec<&str>> {
    out.lines().map(|line| line.split('\t').collect()).collect()
}

/// Splits a command line without quotes into arguments.
pub(crate) fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}
