//! Apache ActiveMQ: persistent queues over AMQP 1.0. One transaction per batch roughly doubles its throughput.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};
use fe2o3_amqp::connection::ConnectionHandle;
use fe2o3_amqp::link::receiver::CreditMode;
use fe2o3_amqp::session::SessionHandle;
use fe2o3_amqp::transaction::{Controller, Transaction, TransactionDischarge, TransactionPosting};
use fe2o3_amqp::types::messaging::{Data, Header, Message};
use fe2o3_amqp::types::primitives::Binary;
use fe2o3_amqp::{Connection, Session};
use futures_util::future::try_join_all;
use tokio::sync::Mutex;

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{maven, version_of_jar};
use crate::load::Load;
use crate::native::{Client, Receiver, Sender};

/// Location of `pom.xml` and the launcher.
const SOURCE_DIR: &str = "perf/peers/activemq";
/// Consumer link credit, in messages.
const CREDIT: u32 = 1000;

/// ActiveMQ with default settings.
#[derive(Clone, Copy, Debug)]
pub struct ActiveMq;

fn jars(environment: &Environment) -> Result<PathBuf> {
    let dir = environment.installed("activemq")?;
    maven(&environment.repository.join(SOURCE_DIR).join("pom.xml"), &dir)?;
    Ok(dir)
}

impl Peer for ActiveMq {
    fn broker(&self) -> &'static str {
        "activemq"
    }

    fn name(&self) -> String {
        "Apache ActiveMQ, queues".to_owned()
    }

    fn durability(&self) -> &'static str {
        "on stable storage"
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        version_of_jar(&jars(environment)?, "activemq-broker-")
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let mut command = instance.command(Path::new("java"));
        command.args(["-Xms1g", "-Xmx1g", "-cp"]).arg(jars(environment)?.join("*"));
        command.arg(environment.repository.join(SOURCE_DIR).join("Broker.java"));
        command.arg(instance.ports[0].to_string()).arg(instance.dir.join("data"));
        Server::start(&mut command, &instance.dir.join("log"))
    }

    fn supports_replay(&self) -> bool {
        false
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        let address = format!("amqp://guest:guest@127.0.0.1:{}", load.ports[0]);
        load.with_native_client(async || Ok(Address(address)))
    }
}

fn to_error(error: impl std::fmt::Debug) -> Error {
    Error::Broker(format!("activemq: {error:?}"))
}

/// Broker URL.
pub struct Address(String);

/// An AMQP link that owns its session and connection.
pub struct Link<L> {
    link: L,
    _session: SessionHandle<()>,
    _connection: ConnectionHandle<()>,
}

impl Address {
    async fn open(&self, name: &str) -> Result<(ConnectionHandle<()>, SessionHandle<()>)> {
        let mut connection = Connection::open(name, &self.0[..]).await.map_err(to_error)?;
        let session = Session::begin(&mut connection).await.map_err(to_error)?;
        Ok((connection, session))
    }
}

impl Client for Address {
    type Sender = Link<(Mutex<fe2o3_amqp::Sender>, Controller)>;
    type Receiver = Link<fe2o3_amqp::Receiver>;

    async fn create(&self, _: &str) -> Result<()> {
        // Queues are created on first use.
        Ok(())
    }

    async fn sender(&self, queue_name: &str) -> Result<Self::Sender> {
        let (connection, mut session) = self.open(&format!("producer-{queue_name}")).await?;
        let link = fe2o3_amqp::Sender::attach(&mut session, "producer", queue_name).await.map_err(to_error)?;
        let controller = Controller::attach(&mut session, "controller").await.map_err(to_error)?;
        Ok(Link { link: (Mutex::new(link), controller), _session: session, _connection: connection })
    }

    async fn receiver(&self, queue_name: &str) -> Result<Self::Receiver> {
        let (connection, mut session) = self.open(&format!("consumer-{queue_name}")).await?;
        let link = fe2o3_amqp::Receiver::builder().name("consumer").source(queue_name);
        let link = link.credit_mode(CreditMode::Auto(CREDIT)).auto_accept(true).attach(&mut session);
        let link = link.await.map_err(to_error)?;
        Ok(Link { link, _session: session, _connection: connection })
    }
}

impl Sender for Link<(Mutex<fe2o3_amqp::Sender>, Controller)> {
    async fn send(&self, records: Vec<Bytes>) -> Result<()> {
        let (link, controller) = &self.link;
        // Serialize transactions; interleaving would delay every commit until the last one.
        let mut link = link.lock().await;
        let transaction = Transaction::declare(controller, None).await.map_err(to_error)?;

        let mut acks = Vec::with_capacity(records.len());
        for record in records {
            let header = Header { durable: true, ..Header::default() };
            let message = Message::builder().header(header).data(Binary::from(record.to_vec())).build();
            acks.push(transaction.post_batchable(&mut link, message).await.map_err(to_error)?);
        }

        for outcome in try_join_all(acks).await.map_err(to_error)? {
            outcome.accepted_or_else(to_error)?;
        }
        transaction.commit().await.map_err(to_error)
    }
}

impl Receiver for Link<fe2o3_amqp::Receiver> {
    async fn receive(&mut self, on_record: &mut dyn FnMut(&[u8])) -> Result<()> {
        let delivery = self.link.recv::<Data>().await.map_err(to_error)?;
        on_record(&delivery.body().0);
        Ok(())
    }
}
