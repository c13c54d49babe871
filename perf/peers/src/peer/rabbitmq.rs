//! Single-node RabbitMQ: streams and quorum queues over AMQP 0-9-1, with publisher confirms and consumer acks.
//!
//! The faster stream protocol is not used, because its maintained client needs a newer broker than Debian's.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};
use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt};
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, Consumer};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{debian, libraries};
use crate::load::Load;
use crate::native::{Client, Receiver, Sender};
use crate::phase::Phase;

/// Queue type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RabbitMq {
    /// Replayable log.
    Stream,
    /// Raft-replicated queue, here with one replica.
    Quorum,
}

/// Compared queue types.
pub const KINDS: [RabbitMq; 2] = [RabbitMq::Stream, RabbitMq::Quorum];

/// Consumer prefetch count.
const UNACKNOWLEDGED_MAX: u16 = 1000;
/// AMQP delivery mode of persistent messages.
const PERSISTENT: u8 = 2;

/// Relocatable replacement for Debian's `erl`, which hard-codes its installation path.
const ERL: &str = "#!/bin/sh\nexec \"$BINDIR/erlexec\" \"$@\"\n";

/// Finds the entry of `parent` whose name starts with `prefix`.
fn dir_in(parent: &Path, prefix: &str) -> Result<PathBuf> {
    let entries = fs::read_dir(parent).map_err(Error::at_path(parent))?.flatten().map(|entry| entry.path());
    let is_match = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    let mut found = entries.filter(is_match);
    found.next().ok_or_else(|| Error::Process(format!("no {prefix}* in {}", parent.display())))
}

fn home(environment: &Environment) -> Result<(PathBuf, PathBuf)> {
    let dir = environment.installed("rabbitmq")?;
    debian("rabbitmq-server", &dir)?;
    let home = dir_in(&dir.join("usr/lib/rabbitmq/lib"), "rabbitmq_server-")?;
    Ok((dir, home))
}

impl Peer for RabbitMq {
    fn broker(&self) -> &'static str {
        "rabbitmq"
    }

    fn name(&self) -> String {
        match self {
            Self::Stream => "RabbitMQ, streams by AMQP".to_owned(),
            Self::Quorum => "RabbitMQ, quorum queues".to_owned(),
        }
    }

    fn durability(&self) -> &'static str {
        match self {
            Self::Stream => "written",
            Self::Quorum => "on stable storage",
        }
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        let (_, home) = home(environment)?;
        Ok(home.to_string_lossy().rsplit('-').next().unwrap_or_default().to_owned())
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let (dir, home) = home(environment)?;
        let [clients, epmd_port, distribution_port, _] = instance.ports;
        let erlang = dir.join("usr/lib/erlang");
        let runtime = dir_in(&erlang, "erts-")?.join("bin");

        let write = |name: &str, text: &str| {
            let file = instance.dir.join(name);
            fs::write(&file, text).map_err(Error::at_path(&file))?;
            Ok::<_, Error>(file)
        };
        let erl = write("erl", ERL)?;
        fs::set_permissions(&erl, fs::Permissions::from_mode(0o755)).map_err(Error::at_path(&erl))?;
        let plugins = write("plugins", "[].\n")?;
        let settings = write("rabbitmq.conf", &format!("listeners.tcp.default = 127.0.0.1:{clients}\n"))?;

        let epmd_port = epmd_port.to_string();
        // Start epmd explicitly; Erlang would leave it running as a daemon.
        let mut epmd = instance.command(&runtime.join("epmd"));
        epmd.args(["-address", "127.0.0.1", "-port", &epmd_port]);
        let epmd = Server::start(&mut epmd, &instance.dir.join("names.log"))?;

        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = instance.command(&home.join("sbin/rabbitmq-server"));
        command.env("PATH", format!("{}:{path}", instance.dir.display()));
        command.envs([
            ("EMU", "beam"),
            ("PROGNAME", "erl"),
            ("RABBITMQ_NODENAME", "peer@localhost"),
            ("RABBITMQ_LOGS", "-"),
        ]);
        // Run in the foreground without a wrapper process.
        command.env("RUNNING_UNDER_SYSTEMD", "1");
        command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", epmd_port);
        command.env("RABBITMQ_DIST_PORT", distribution_port.to_string());

        let data = instance.dir.join("data");
        let paths: [(&str, &Path); 9] = [
            ("ROOTDIR", &erlang),
            ("BINDIR", &runtime),
            ("LD_LIBRARY_PATH", &libraries(&dir)),
            ("HOME", &instance.dir),
            ("RABBITMQ_MNESIA_BASE", &data),
            ("RABBITMQ_LOG_BASE", &data),
            ("RABBITMQ_CONFIG_FILE", &settings),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", &plugins),
            ("RABBITMQ_PLUGINS_DIR", &home.join("plugins")),
        ];
        command.envs(paths);
        Ok(Server::start(&mut command, &instance.dir.join("log"))?.with_helper(epmd))
    }

    fn phases(&self) -> &'static [Phase] {
        match self {
            Self::Stream => &Phase::STREAMING,
            Self::Quorum => &Phase::ALL,
        }
    }

    fn supports_replay(&self) -> bool {
        *self == Self::Stream
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        let address = format!("amqp://guest:guest@127.0.0.1:{}/%2f", load.ports[0]);
        let connect = async || Ok(Address { kind: *self, address: address.clone() });
        if load.phase == Phase::Queue {
            load.fill(connect)?;
        }
        load.with_native_client(connect)
    }
}

fn to_error(error: impl std::fmt::Display) -> Error {
    Error::Broker(format!("rabbitmq: {error}"))
}

/// Broker URL and queue type.
pub struct Address {
    kind: RabbitMq,
    address: String,
}

/// A channel for one queue, with its own connection.
pub struct QueueChannel {
    _connection: Connection,
    channel: Channel,
    queue: String,
}

impl Address {
    async fn open(&self, queue_name: &str) -> Result<QueueChannel> {
        let connection = Connection::connect(&self.address, ConnectionProperties::default()).await.map_err(to_error)?;
        let channel = connection.create_channel().await.map_err(to_error)?;
        Ok(QueueChannel { _connection: connection, channel, queue: queue_name.to_owned() })
    }
}

fn arguments(name: &str, value: &str) -> FieldTable {
    let mut arguments = FieldTable::default();
    arguments.insert(name.into(), AMQPValue::LongString(value.into()));
    arguments
}

impl Client for Address {
    type Sender = QueueChannel;
    type Receiver = (QueueChannel, Consumer);

    async fn create(&self, queue_name: &str) -> Result<()> {
        let kind = if self.kind == RabbitMq::Stream { "stream" } else { "quorum" };
        let queue = self.open(queue_name).await?;
        let options = QueueDeclareOptions::durable();
        let declared = queue.channel.queue_declare(queue_name.into(), options, arguments("x-queue-type", kind)).await;
        declared.map(|_| ()).map_err(to_error)
    }

    async fn sender(&self, queue_name: &str) -> Result<QueueChannel> {
        let queue = self.open(queue_name).await?;
        queue.channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(to_error)?;
        Ok(queue)
    }

    async fn receiver(&self, queue_name: &str) -> Result<Self::Receiver> {
        let queue = self.open(queue_name).await?;
        queue.channel.basic_qos(UNACKNOWLEDGED_MAX, BasicQosOptions::default()).await.map_err(to_error)?;
        let arguments = match self.kind {
            RabbitMq::Stream => arguments("x-stream-offset", "first"),
            RabbitMq::Quorum => FieldTable::default(),
        };
        let consumer =
            queue.channel.basic_consume(queue_name.into(), "".into(), BasicConsumeOptions::default(), arguments);
        let consumer = consumer.await.map_err(to_error)?;
        Ok((queue, consumer))
    }
}

impl Sender for QueueChannel {
    async fn send(&self, records: Vec<Bytes>) -> Result<()> {
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let mut acks = Vec::with_capacity(records.len());
        for record in records {
            let queue = self.queue.as_str().into();
            let options = BasicPublishOptions::default();
            let sent = self.channel.basic_publish("".into(), queue, options, &record, properties.clone());
            acks.push(sent.await.map_err(to_error)?);
        }

        let acks = try_join_all(acks).await.map_err(to_error)?;
        if !acks.iter().all(Confirmation::is_ack) {
            return Err(Error::Broker("rabbitmq: a record was rejected".to_owned()));
        }
        Ok(())
    }
}

impl Receiver for (QueueChannel, Consumer) {
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()> {
        let ended = || Error::Broker("rabbitmq: the broker closed the consumer".to_owned());
        let mut delivery = self.1.next().await.ok_or_else(ended)?.map_err(to_error)?;
        on_record(&delivery.data);

        // Drain buffered deliveries and acknowledge them together.
        while let Some(next) = self.1.next().now_or_never() {
            delivery = next.ok_or_else(ended)?.map_err(to_error)?;
            on_record(&delivery.data);
        }
        delivery.ack(BasicAckOptions { multiple: true }).await.map(|_| ()).map_err(to_error)
    }
}
