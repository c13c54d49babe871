//! Runs the `corelog` binary, as a command or as a small broker.

use std::path::Path;
use std::process::{Command, Output};

use corelog_harness::{WAIT_MAX, broker};
use nix::sys::signal::Signal;

/// Runs a command to completion.
pub(crate) fn corelog(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog"));
    command.args(arguments).env_remove("RUST_LOG").env_remove("CORELOG_BOOTSTRAP").output().unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Part of the warning with which a development build starts.
pub(crate) const DEVELOPMENT_BUILD: &str = "this is a development build";

/// Returns whether a log line may appear although nothing is wrong.
pub(crate) fn is_routine(line: &str) -> bool {
    line.contains(" INFO ") || line.contains(DEVELOPMENT_BUILD)
}

/// A broker with minimal memory and journal files. It is killed on drop.
pub(crate) struct Broker {
    pub(crate) process: broker::Broker,
    /// The ready line.
    pub(crate) ready: String,
}

impl Broker {
    pub(crate) fn start(data_dir: &Path, arguments: &[&str]) -> Self {
        Self::start_on(1, data_dir, arguments)
    }

    pub(crate) fn start_on(cores: u32, data_dir: &Path, arguments: &[&str]) -> Self {
        let options = broker::Options::new()
            .cores(cores)
            .data_dir(data_dir)
            .argument(&format!("--memory={}MiB", 64 * cores))
            .set("corelog.journal.file.bytes", "1048576")
            .set("message.max.bytes", "65536");
        let process = arguments.iter().fold(options, |options, argument| options.argument(argument)).start();
        Self { ready: process.stdout().split_inclusive('\n').next().unwrap().to_owned(), process }
    }

    pub(crate) fn address(&self) -> &str {
        self.ready.split(' ').nth(1).unwrap()
    }

    /// Sends a signal and returns the exit code, stdout after the ready line, and stderr.
    pub(crate) fn stop(mut self, signal: Signal) -> (Option<i32>, String, String) {
        self.process.signal(signal);
        let status = self.process.wait_for_exit(WAIT_MAX).expect("the broker did not stop");
        (status.code(), self.process.stdout().split_off(self.ready.len()), self.process.stderr())
    }
}
