//! `corelog dev kill`, `stop`, `start` and `restart`, and the socket through which they reach the running `corelog dev`.
//!
//! A connection carries one line in each direction: `VERB NODE`, and then an error message or an empty line.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use nix::sys::signal::Signal;

use super::Event;
use crate::exit::Failure;

pub(super) const DEFAULT_DIR: &str = "./corelog-dev";

const REQUEST_BYTES_MAX: u64 = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Kill nodes of the running cluster, as in a crash
    Kill(Nodes),
    /// Shut nodes down cleanly
    Stop(Nodes),
    /// Start nodes again, and wait until they accept clients. That needs a majority of the nodes
    Start(Nodes),
    /// Stop nodes and start them again
    Restart(Nodes),
}

#[derive(Debug, Args)]
pub(super) struct Nodes {
    /// Node ids
    #[arg(value_name = "NODE", required = true)]
    ids: Vec<u16>,
    /// Data directory of the running `corelog dev`
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    data_dir: PathBuf,
}

impl Action {
    pub(super) fn send(&self) -> Result<(), Failure> {
        match self {
            Self::Kill(nodes) => nodes.send("kill"),
            Self::Stop(nodes) => nodes.send("stop"),
            Self::Start(nodes) => nodes.send("start"),
            Self::Restart(nodes) => nodes.send("stop").and_then(|()| nodes.send("start")),
        }
    }
}

impl Nodes {
    /// Sends all requests before waiting for any, because a node may need the others to start.
    fn send(&self, verb: &str) -> Result<(), Failure> {
        let request = |node: &u16| -> io::Result<UnixStream> {
            let mut stream = UnixStream::connect(socket_path(&File::open(&self.data_dir)?))?;
            stream.write_all(format!("{verb} {node}\n").as_bytes())?;
            Ok(stream)
        };
        let streams = self.ids.iter().map(request).collect::<io::Result<Vec<_>>>().map_err(|error| {
            Failure::new(format!(
                "no `corelog dev` is running in {} ({error}); see --data-dir",
                self.data_dir.display()
            ))
        })?;

        for stream in streams {
            match BufReader::new(stream).lines().next() {
                Some(Ok(line)) if line.is_empty() => {}
                Some(Ok(line)) => return Err(Failure::new(line)),
                Some(Err(_)) | None => return Err(Failure::new("`corelog dev` has exited")),
            }
        }
        Ok(())
    }
}

/// A command for one node, whose sender waits for the outcome.
pub(super) struct Request {
    pub(super) node: u16,
    /// The signal that stops the node, or `None` to start it.
    pub(super) signal: Option<Signal>,
    stream: UnixStream,
}

impl Request {
    fn read(stream: UnixStream) -> Option<Self> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
        let line = BufReader::new((&stream).take(REQUEST_BYTES_MAX)).lines().next()?.ok()?;
        let (verb, node) = line.split_once(' ')?;
        let signal = match verb {
            "kill" => Some(Signal::SIGKILL),
            "stop" => Some(Signal::SIGTERM),
            "start" => None,
            _ => return None,
        };
        Some(Self { node: node.parse().ok()?, signal, stream })
    }

    pub(super) fn respond(mut self, outcome: Result<(), String>) {
        // The sender may have been interrupted.
        let _ = writeln!(self.stream, "{}", outcome.err().unwrap_or_default());
    }
}

/// The listening socket's file, which is removed on drop.
pub(super) struct Control {
    /// Locked while this process runs.
    dir: File,
}

impl Control {
    /// Creates the socket in `data_dir`, and passes on its requests from a thread.
    pub(super) fn listen(data_dir: &Path, events: Sender<Event>) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::new(format!("cannot use {}: {error}", data_dir.display()));
        let dir = fs::create_dir_all(data_dir).and_then(|()| File::open(data_dir)).map_err(failed)?;
        if dir.try_lock().is_err() {
            return Err(Failure::new(format!("another `corelog dev` is running in {}", data_dir.display())));
        }

        // A process that was killed has left its socket.
        let _ = fs::remove_file(socket_path(&dir));
        let listener = UnixListener::bind(socket_path(&dir)).map_err(failed)?;
        let serve = move || {
            for request in listener.incoming().map_while(Result::ok).filter_map(Request::read) {
                // Sending fails only after the supervisor has returned.
                let _ = events.send(Event::Request(request));
            }
        };
        thread::Builder::new().spawn(serve).map_err(failed)?;
        Ok(Self { dir })
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        let _ = fs::remove_file(socket_path(&self.dir));
    }
}

/// Returns the path of the socket in an open directory. A socket address has room for only 107 bytes.
fn socket_path(dir: &File) -> String {
    format!("/proc/self/fd/{}/control.sock", dir.as_raw_fd())
}
