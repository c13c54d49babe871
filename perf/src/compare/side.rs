//! Broker launcher for one side of a comparison.
//!
//! Each broker gets a free loopback port, an empty data directory and its own process group. The kernel kills it if
//! this process dies.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::child::spawn;
use crate::{Error, Result};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One of the two compared brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Side {
    /// `base` or `new`.
    pub name: &'static str,
    /// Path of a `corelog` binary, or a command with `{port}` and `{data}` that execs a broker.
    pub command: String,
}

/// Directory and CPU assigned to a broker.
#[derive(Clone, Debug)]
pub struct Placement {
    /// Parent of the data directory.
    pub dir: PathBuf,
    /// Core to pin the broker to.
    pub core: Option<usize>,
}

/// A running broker. Dropping it stops its process group and deletes its data.
#[derive(Debug)]
pub struct Broker {
    child: Child,
    dir: PathBuf,
    /// Listener address.
    pub address: Address,
}

impl Side {
    /// Builds the shell command. Its flags must also be accepted by older `corelog` binaries.
    fn command_line(&self, port: u16, data: &str) -> Result<String> {
        if self.command.contains("{port}") {
            return Ok(self.command.replace("{port}", &port.to_string()).replace("{data}", data));
        }
        // The shell would look up a bare name in PATH.
        let program = std::path::absolute(&self.command).unwrap_or_else(|_| PathBuf::from(&self.command));
        if !program.is_file() {
            return Err(Error::Options(format!(
                "--{}: {} is neither an executable nor a command containing {{port}}",
                self.name, self.command
            )));
        }
        let options = format!("--listen 127.0.0.1:{port} --data-dir '{data}' --cores 1 --memory 1G --metrics off");
        Ok(format!("'{}' start {options}", program.display()))
    }

    /// Starts the broker and returns it with a connected client. A startup error includes the broker's output.
    pub fn start(&self, placement: &Placement) -> Result<(Broker, Driver)> {
        let failed = |error: std::io::Error| Error::context(placement.dir.display(), error);
        let dir = placement.dir.join(format!("corelog-compare-{}", std::process::id()));
        fs::create_dir_all(&dir).map_err(failed)?;
        let port = free_port()?;
        let command_line = self.command_line(port, &dir.join("data").display().to_string())?;
        let output = File::create(dir.join("output")).map_err(failed)?;
        // Each wrapper execs the next, so the child's pid becomes the broker's.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]);
        if let Some(core) = placement.core {
            command.args(["taskset", "-c", &core.to_string()]);
        }
        command.args(["sh", "-c", &format!("exec {command_line}")]);
        command.stdin(Stdio::null()).stdout(output.try_clone().map_err(failed)?).stderr(output).process_group(0);
        let child = spawn(&mut command).map_err(|error| Error::context("cannot run setpriv (util-linux)", error))?;
        let broker = Broker { child, dir, address: Address::new(Ipv4Addr::LOCALHOST.to_string(), port) };
        let driver = broker
            .connect()
            .map_err(|error| Error::context(format!("cannot start the {} broker", self.name), error))?;
        Ok((broker, driver))
    }
}

fn free_port() -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
    listener.map(|address| address.port()).map_err(|error| Error::context("no free port", error))
}

impl Broker {
    /// Retries connecting until the broker responds, exits or times out.
    fn connect(&self) -> Result<Driver> {
        let began = Instant::now();
        loop {
            let mut driver = Driver::new(ClientConfig::new(vec![self.address.clone()]));
            if driver.connect(Duration::from_secs(1)).is_ok() {
                return Ok(driver);
            }
            let has_exited = self.has_exited();
            if has_exited || began.elapsed() > START_TIMEOUT {
                let output = fs::read(self.dir.join("output")).unwrap_or_default();
                let why = if has_exited { "process exited" } else { "timed out" };
                return Err(Error::Process(format!("{why}; output:\n{}", String::from_utf8_lossy(&output))));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Returns the process id.
    pub fn process(&self) -> u32 {
        self.child.id()
    }

    /// Checks for exit without reaping, so that the pid cannot be reused before `drop`.
    fn has_exited(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
        !matches!(waitid(Id::Pid(Pid::from_raw(self.child.id() as i32)), flags), Ok(WaitStatus::StillAlive))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let group = Pid::from_raw(self.child.id() as i32);
        // Fails only if the group is already empty.
        let _ = killpg(group, Signal::SIGTERM);
        let signalled_at = Instant::now();
        while !self.has_exited() && signalled_at.elapsed() < STOP_TIMEOUT {
            sleep(POLL_INTERVAL);
        }
        let _ = killpg(group, Signal::SIGKILL);
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
