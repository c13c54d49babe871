//! Redis Streams: pipelined `XADD` and blocking `XREAD`.

use std::path::PathBuf;
use std::process::Command;

use bytes::Bytes;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};
use redis::aio::MultiplexedConnection;
use redis::streams::{StreamReadOptions, StreamReadReply};
use redis::{AsyncCommands, pipe};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{debian, libraries, run};
use crate::load::Load;
use crate::native::{Client, Receiver, Sender};

/// The field that holds a record.
const FIELD: &str = "r";
/// `COUNT` of `XREAD`.
const READ_MAX: usize = 1000;
/// `BLOCK` of `XREAD`.
const WAIT_MS: usize = 500;

/// Redis with one `appendfsync`.
#[derive(Clone, Copy, Debug)]
pub struct Redis {
    syncs: &'static str,
    durability: &'static str,
}

/// Compared sync policies.
pub const SYNCS: [Redis; 2] = [
    Redis { syncs: "everysec", durability: "written, or up to 2 s later" },
    Redis { syncs: "always", durability: "on stable storage" },
];

/// Installs Redis and returns its executable and library path.
fn server(environment: &Environment) -> Result<(PathBuf, PathBuf)> {
    let dir = environment.installed("redis")?;
    debian("redis-server", &dir)?;
    Ok((dir.join("usr/bin/redis-server"), libraries(&dir)))
}

impl Peer for Redis {
    fn broker(&self) -> &'static str {
        "redis"
    }

    fn name(&self) -> String {
        format!("Redis Streams, appendfsync {}", self.syncs)
    }

    fn durability(&self) -> &'static str {
        self.durability
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        let (program, libraries) = server(environment)?;
        let stdout = run(Command::new(program).arg("--version").env("LD_LIBRARY_PATH", libraries))?;
        Ok(stdout.split_whitespace().find_map(|word| word.strip_prefix("v=")).unwrap_or_default().to_owned())
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let (program, libraries) = server(environment)?;
        let mut command = instance.command(&program);
        command.env("LD_LIBRARY_PATH", libraries).args([
            "--port",
            &instance.ports[0].to_string(),
            "--bind",
            "127.0.0.1",
        ]);
        command.args(["--appendonly", "yes", "--appendfsync", self.syncs, "--save", ""]);
        Server::start(&mut command, &instance.dir.join("log"))
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        let address = format!("redis://127.0.0.1:{}", load.ports[0]);
        load.with_native_client(async || redis::Client::open(address).map_err(to_error))
    }
}

fn to_error(error: redis::RedisError) -> Error {
    Error::Broker(format!("redis: {error}"))
}

/// Connection dedicated to one stream.
pub struct Stream {
    connection: MultiplexedConnection,
    name: String,
    /// Id of the last entry read.
    last: String,
}

impl Stream {
    async fn open(client: &redis::Client, queue_name: &str) -> Result<Self> {
        let connection = client.get_multiplexed_async_connection().await.map_err(to_error)?;
        Ok(Self { connection, name: queue_name.to_owned(), last: "0".to_owned() })
    }
}

impl Client for redis::Client {
    type Sender = Stream;
    type Receiver = Stream;

    async fn create(&self, _: &str) -> Result<()> {
        // Streams are created on first use.
        Ok(())
    }

    async fn sender(&self, queue_name: &str) -> Result<Stream> {
        Stream::open(self, queue_name).await
    }

    async fn receiver(&self, queue_name: &str) -> Result<Stream> {
        Stream::open(self, queue_name).await
    }
}

impl Sender for Stream {
    async fn send(&self, records: Vec<Bytes>) -> Result<()> {
        let mut pipeline = pipe();
        for record in &records {
            pipeline.xadd(&self.name, "*", &[(FIELD, &record[..])]).ignore();
        }
        pipeline.query_async(&mut self.connection.clone()).await.map_err(to_error)
    }
}

impl Receiver for Stream {
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()> {
        let options = StreamReadOptions::default().count(READ_MAX).block(WAIT_MS);
        let reply = self.connection.xread_options(&[&self.name], &[&self.last], &options).await.map_err(to_error)?;
        let reply: Option<StreamReadReply> = reply;
        for entry in reply.into_iter().flat_map(|reply| reply.keys).flat_map(|stream| stream.ids) {
            if let Some(redis::Value::BulkString(record)) = entry.map.get(FIELD) {
                on_record(record);
            }
            self.last = entry.id;
        }
        Ok(())
    }
}
