//! Obtains the runs of a comparison by starting two brokers in turn.
//!
//! Each broker gets a free loopback port, an empty data directory and its own process group. The kernel kills it if
//! this process dies. Every run has a new broker: two processes of one binary can differ in speed for as long as they
//! live, and repeated runs against them would take that for a regression.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::security::Security;

use super::runs::require_complete;
use crate::outcome::Outcome;
use crate::run::Run;
use crate::server::{self, Server};
use crate::{Error, Result};

/// Calls `measure` `pairs` times for each side, with the number of the pair from 1. Stops at an error or incomplete run.
///
/// Returns the base runs and the new runs of the completed pairs, and the reason for stopping early.
pub fn alternate(
    base: Option<Side<'_>>,
    new: Side<'_>,
    pairs: u32,
    mut measure: impl FnMut(Side<'_>, u32) -> Result<Vec<Outcome>>,
) -> ([Vec<Run>; 2], Option<Error>) {
    let sides = [base, Some(new)];
    let mut completed = [Vec::new(), Vec::new()];
    for pair in 1..=pairs {
        // Swapping the order cancels a steady drift, and any advantage of running first.
        let order = if pair.is_multiple_of(2) { [1, 0] } else { [0, 1] };
        let mut current = [Vec::new(), Vec::new()];
        for index in order {
            let Some(side) = sides[index] else { continue };
            match measure(side, pair).and_then(complete_runs) {
                Ok(runs) => current[index] = runs,
                Err(error) => return (completed, Some(Error::context(format!("{} run {pair}", side.name), error))),
            }
        }

        for (completed, current) in completed.iter_mut().zip(current) {
            completed.extend(current);
        }
    }
    (completed, None)
}

fn complete_runs(outcomes: Vec<Outcome>) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for outcome in outcomes {
        let run = Run::new(outcome)?;
        require_complete(&run).map_err(Error::Aborted)?;
        runs.push(run);
    }
    Ok(runs)
}

/// One of the two compared brokers.
#[derive(Clone, Copy, Debug)]
pub struct Side<'a> {
    /// `base` or `new`.
    pub name: &'static str,
    /// Path of a `corelog` binary, or a command with `{port}` and `{data}` that execs a broker.
    pub command: &'a str,
}

/// Starts the brokers of both sides under the same conditions.
#[derive(Clone, Debug)]
pub struct Launcher<'a> {
    /// Parent of the data directory.
    pub dir: &'a Path,
    /// Core to pin the broker to.
    pub core: Option<usize>,
    /// The client's TLS and SASL settings.
    pub security: &'a Security,
    /// Set to stop waiting for a broker.
    pub stop: &'a AtomicBool,
}

/// A running broker. Dropping it stops its process group and deletes its data.
#[derive(Debug)]
pub struct Broker {
    server: Server,
    /// Declared after `server`, so that it is deleted once the broker has stopped.
    _dir: ScratchDir,
    /// Listener address.
    pub address: Address,
}

impl Side<'_> {
    /// Builds the shell command. Its flags must also be accepted by older `corelog` binaries.
    fn command_line(&self, port: u16, data: &str) -> Result<String> {
        if self.command.contains("{port}") {
            return Ok(self.command.replace("{port}", &port.to_string()).replace("{data}", data));
        }

        // The shell would look up a bare name in PATH.
        let program = std::path::absolute(self.command).unwrap_or_else(|_| PathBuf::from(self.command));
        if !program.is_file() {
            return Err(Error::Options(format!(
                "--{}: {} is neither an executable nor a command containing {{port}}",
                self.name, self.command
            )));
        }

        let options = format!("--listen 127.0.0.1:{port} --data-dir '{data}' --cores 1 --memory 1G --metrics off");
        Ok(format!("'{}' start {options}", program.display()))
    }
}

impl Launcher<'_> {
    /// Starts the broker and returns it with a connected client. A startup error includes the broker's output.
    pub fn start(&self, side: Side<'_>) -> Result<(Broker, Driver)> {
        if self.security.tls.is_some() && !side.command.contains("{port}") {
            return Err(Error::Options(format!("--{}: with TLS, give a command containing {{port}}", side.name)));
        }

        let parent = std::path::absolute(self.dir).map_err(Error::at_path(self.dir))?;
        let dir = parent.join(format!("corelog-compare-{}", std::process::id()));
        fs::create_dir_all(&dir).map_err(Error::at_path(self.dir))?;
        let dir = ScratchDir(dir);
        let port = free_port()?;
        let command_line = side.command_line(port, &dir.0.join("data").display().to_string())?;

        let cores = self.core.map(|core| core.to_string());
        let mut command = server::command(Path::new("sh"), cores.as_deref());
        command.args(["-c", &format!("exec {command_line}")]);
        let mut server = Server::start(&mut command, &dir.0.join("output"))?;

        let address = Address::new(Ipv4Addr::LOCALHOST.to_string(), port);
        let driver = server.wait_until(self.stop, || {
            let mut driver = Driver::new(ClientConfig {
                security: self.security.clone(),
                ..ClientConfig::new(vec![address.clone()])
            });
            driver.connect(Duration::from_secs(1)).is_ok().then_some(driver)
        });
        let driver = driver.map_err(|error| Error::context(format!("cannot start the {} broker", side.name), error))?;
        Ok((Broker { server, _dir: dir, address }, driver))
    }
}

fn free_port() -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
    listener.map(|address| address.port()).map_err(|error| Error::context("no free port", error))
}

impl Broker {
    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }
}

#[derive(Debug)]
struct ScratchDir(PathBuf);

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swaps_the_order_and_keeps_completed_pairs() {
        let outcome = crate::test_data::outcome("a", 1.0);
        let [base, new] = ["base", "new"].map(|name| Side { name, command: "" });
        let mut order = Vec::new();
        let (runs, error) = alternate(Some(base), new, 10, |side, _| {
            order.push(side.name);
            let interrupted = (order.len() == 6).then(|| "closed".to_owned());
            Ok(vec![Outcome { interrupted, ..outcome.clone() }])
        });
        assert_eq!(order, ["base", "new", "new", "base", "base", "new"]);
        assert_eq!(runs.map(|runs| runs.len()), [2, 2]);
        assert_eq!(error.unwrap().to_string(), "new run 3: ended early: closed");
    }
}
