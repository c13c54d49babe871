//! Broker launcher for one side of a comparison.
//!
//! Each broker gets a free loopback port, an empty data directory and its own process group. The kernel kills it if
//! this process dies.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::security::Security;

use crate::server::{self, Server};
use crate::{Error, Result};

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
    server: Server,
    /// Declared after `server`, so that it is deleted once the broker has stopped.
    _dir: ScratchDir,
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
    pub fn start(&self, placement: &Placement, security: &Security) -> Result<(Broker, Driver)> {
        if security.tls.is_some() && !self.command.contains("{port}") {
            return Err(Error::Options(format!("--{}: with TLS, give a command containing {{port}}", self.name)));
        }

        let dir = placement.dir.join(format!("corelog-compare-{}", std::process::id()));
        fs::create_dir_all(&dir).map_err(Error::at_path(&placement.dir))?;
        let port = free_port()?;
        let command_line = self.command_line(port, &dir.join("data").display().to_string())?;
        let dir = ScratchDir(dir);

        let cores = placement.core.map(|core| core.to_string());
        let mut command = server::command(Path::new("sh"), cores.as_deref());
        command.args(["-c", &format!("exec {command_line}")]);
        let mut server = Server::start(&mut command, &dir.0.join("output"))?;

        let address = Address::new(Ipv4Addr::LOCALHOST.to_string(), port);
        let driver = server.wait_until(&AtomicBool::new(false), || {
            let mut driver =
                Driver::new(ClientConfig { security: security.clone(), ..ClientConfig::new(vec![address.clone()]) });
            driver.connect(Duration::from_secs(1)).is_ok().then_some(driver)
        });
        let driver = driver.map_err(|error| Error::context(format!("cannot start the {} broker", self.name), error))?;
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
