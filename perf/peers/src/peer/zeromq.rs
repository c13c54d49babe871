//! ZeroMQ PUSH/PULL proxy: a transport-only baseline without storage or acknowledgements.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};
use tokio::sync::Mutex;
use zeromq::{PullSocket, PushSocket, Socket, SocketRecv, SocketSend};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{once, run};
use crate::load::Load;
use crate::native::{Client, Receiver, Sender};
use crate::phase::Phase;

/// Python package that bundles libzmq.
const PACKAGE: &str = "pyzmq";
const PROXY: &str = "import sys, zmq
context = zmq.Context()
ends = [context.socket(kind) for kind in (zmq.PULL, zmq.PUSH)]
for end, port in zip(ends, sys.argv[1:]):
    end.bind('tcp://127.0.0.1:' + port)
zmq.proxy(*ends)";

/// The proxy.
#[derive(Clone, Copy, Debug)]
pub struct ZeroMq;

fn python(environment: &Environment) -> Result<PathBuf> {
    let dir = environment.installed("zeromq")?;
    let python = dir.join("bin/python3");
    once(&dir, || {
        run(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
        let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--only-binary", ":all:", PACKAGE];
        run(Command::new(&python).args(pip)).map(|_| ())
    })?;
    Ok(python)
}

impl Peer for ZeroMq {
    fn broker(&self) -> &'static str {
        "zeromq"
    }

    fn name(&self) -> String {
        "ZeroMQ, proxy".to_owned()
    }

    fn durability(&self) -> &'static str {
        "never"
    }

    fn phases(&self) -> &'static [Phase] {
        &[Phase::Produce, Phase::EndToEnd]
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        let version = run(Command::new(python(environment)?).args(["-c", "import zmq; print(zmq.zmq_version())"]))?;
        Ok(version.trim().to_owned())
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let mut command = instance.command(Path::new(&python(environment)?));
        command.args(["-c", PROXY]).args(instance.ports[..2].iter().map(u16::to_string));
        Server::start(&mut command, &instance.dir.join("log"))
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        let [producers, consumers] = [load.ports[0], load.ports[1]].map(|port| format!("tcp://127.0.0.1:{port}"));
        load.with_native_client(async || Ok(Proxy { producers, consumers }))
    }
}

fn to_error(error: impl std::fmt::Display) -> Error {
    Error::Broker(format!("zeromq: {error}"))
}

/// Proxy endpoints.
pub struct Proxy {
    producers: String,
    consumers: String,
}

impl Client for Proxy {
    type Sender = Mutex<PushSocket>;
    type Receiver = PullSocket;

    const STORES_RECORDS: bool = false;

    async fn create(&self, _: &str) -> Result<()> {
        // The proxy has no separate queues.
        Ok(())
    }

    async fn sender(&self, _: &str) -> Result<Self::Sender> {
        let mut socket = PushSocket::new();
        socket.connect(&self.producers).await.map_err(to_error)?;
        Ok(Mutex::new(socket))
    }

    async fn receiver(&self, _: &str) -> Result<PullSocket> {
        let mut socket = PullSocket::new();
        socket.connect(&self.consumers).await.map_err(to_error)?;
        Ok(socket)
    }
}

impl Sender for Mutex<PushSocket> {
    async fn send(&self, records: Vec<Bytes>) -> Result<()> {
        let mut socket = self.lock().await;
        for record in records {
            socket.send(record.into()).await.map_err(to_error)?;
        }
        Ok(())
    }
}

impl Receiver for PullSocket {
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()> {
        let message = self.recv().await.map_err(to_error)?;
        message.iter().for_each(|frame| on_record(frame));
        Ok(())
    }
}
