//! NATS JetStream: file-backed streams, asynchronous publishing and ordered consumers.

use std::fs;
use std::process::Command;
use std::time::Duration;

use async_nats::jetstream::consumer::pull::{Ordered, OrderedConfig};
use async_nats::jetstream::stream::{Config, StorageType};
use async_nats::jetstream::{self, Context};
use bytes::Bytes;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};
use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{once, run};
use crate::load::Load;
use crate::native::{Client, Receiver, Sender};

/// Go module of the server. Pinned, because new releases soon need the newest Go.
const MODULE: &str = "github.com/nats-io/nats-server/v2@v2.15.4";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// JetStream with one sync policy.
#[derive(Clone, Copy, Debug)]
pub struct Nats {
    name: &'static str,
    durability: &'static str,
    /// Override of `sync_interval` (default: two minutes).
    sync: Option<&'static str>,
}

/// Compared sync policies.
pub const SYNCS: [Nats; 2] = [
    Nats { name: "NATS JetStream", durability: "written", sync: None },
    Nats { name: "NATS JetStream, sync always", durability: "on stable storage", sync: Some("always") },
];

impl Peer for Nats {
    fn broker(&self) -> &'static str {
        "nats"
    }

    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn durability(&self) -> &'static str {
        self.durability
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        let dir = environment.installed("nats")?;
        once(&dir, || run(Command::new("go").args(["install", MODULE]).env("GOBIN", &dir)).map(|_| ()))?;
        let stdout = run(Command::new(dir.join("nats-server")).arg("--version"))?;
        Ok(stdout.trim().rsplit('v').next().unwrap_or_default().to_owned())
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let settings = instance.dir.join("nats.conf");
        let sync = self.sync.map_or_else(String::new, |sync| format!("sync_interval: {sync}, "));
        let text = format!(
            "listen: \"127.0.0.1:{}\"\njetstream: {{ {sync}store_dir: \"{}\" }}\n",
            instance.ports[0],
            instance.dir.join("data").display(),
        );
        fs::write(&settings, text).map_err(Error::at_path(&settings))?;

        let mut command = instance.command(&environment.installed("nats")?.join("nats-server"));
        Server::start(command.arg("-c").arg(settings), &instance.dir.join("log"))
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        let address = format!("127.0.0.1:{}", load.ports[0]);
        load.with_native_client(async || Ok(Servers(address)))
    }
}

fn to_error(error: impl std::fmt::Display) -> Error {
    Error::Broker(format!("nats: {error}"))
}

/// Server address.
pub struct Servers(String);

impl Servers {
    async fn connect(&self) -> Result<Context> {
        let mut context = async_nats::connect(&self.0).await.map(jetstream::new).map_err(to_error)?;
        // Slow responses should be measured rather than time out.
        context.set_timeout(REQUEST_TIMEOUT);
        Ok(context)
    }
}

/// Producer for one stream, whose subject is the stream name.
pub struct Publisher {
    context: Context,
    subject: String,
}

/// Consumer of one stream.
pub struct Subscriber(Ordered);

impl Client for Servers {
    type Sender = Publisher;
    type Receiver = Subscriber;

    async fn create(&self, queue_name: &str) -> Result<()> {
        let config = Config {
            name: queue_name.to_owned(),
            subjects: vec![queue_name.to_owned()],
            storage: StorageType::File,
            ..Config::default()
        };
        self.connect().await?.create_stream(config).await.map(|_| ()).map_err(to_error)
    }

    async fn sender(&self, queue_name: &str) -> Result<Publisher> {
        Ok(Publisher { context: self.connect().await?, subject: queue_name.to_owned() })
    }

    async fn receiver(&self, queue_name: &str) -> Result<Subscriber> {
        let stream = self.connect().await?.get_stream(queue_name).await.map_err(to_error)?;
        let consumer = stream.create_consumer(OrderedConfig::default()).await.map_err(to_error)?;
        consumer.messages().await.map(Subscriber).map_err(to_error)
    }
}

impl Sender for Publisher {
    async fn send(&self, records: Vec<Bytes>) -> Result<()> {
        let mut acks = Vec::with_capacity(records.len());
        for record in records {
            acks.push(self.context.publish(self.subject.clone(), record).await.map_err(to_error)?.into_future());
        }
        try_join_all(acks).await.map(|_| ()).map_err(to_error)
    }
}

impl Receiver for Subscriber {
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()> {
        let mut message = self.0.next().await;
        // Drain the messages that are already buffered.
        while let Some(received) = message {
            on_record(&received.map_err(to_error)?.payload);
            match self.0.next().now_or_never() {
                Some(next) => message = next,
                None => return Ok(()),
            }
        }
        Err(Error::Broker("nats: the server closed the consumer".to_owned()))
    }
}
