//! Registry of the compared brokers, with one adapter module each.

mod activemq;
mod corelog;
mod kafka;
mod nats;
mod rabbitmq;
mod redis;
mod zeromq;

use corelog_perf::Result;
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;

use crate::environment::{Environment, Instance};
use crate::load::Load;
use crate::phase::Phase;

/// A broker in one configuration; one row of the results table.
pub trait Peer {
    /// Identifier for `--only`.
    fn broker(&self) -> &'static str;

    /// Unique row name.
    fn name(&self) -> String;

    /// Guarantee of an acknowledgement: `on stable storage`, `written` or `in memory`.
    fn durability(&self) -> &'static str;

    /// Installs the broker if necessary and returns its version.
    fn install(&self, environment: &Environment) -> Result<String>;

    /// Starts the broker process.
    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server>;

    /// Supported phases.
    fn phases(&self) -> &'static [Phase] {
        &Phase::STREAMING
    }

    /// Whether consumed records can be read again.
    fn supports_replay(&self) -> bool {
        true
    }

    /// Runs one phase. Fails if nothing could be measured.
    fn load(&self, load: &Load<'_>) -> Result<Outcome>;
}

/// Brokers that cannot be installed from a package registry, with the reason.
pub const UNAVAILABLE: [(&str, &str); 1] =
    [("Apache Iggy", "its server is published as source and as container images; crates.io has its clients only")];

/// All rows, in the table's order.
pub fn all() -> Vec<Box<dyn Peer>> {
    let mut peers = Vec::new();
    add(&mut peers, corelog::LEVELS);
    add(&mut peers, kafka::FLUSHES);
    add(&mut peers, redis::SYNCS);
    add(&mut peers, nats::SYNCS);
    add(&mut peers, rabbitmq::KINDS);
    add(&mut peers, [activemq::ActiveMq]);
    add(&mut peers, [zeromq::ZeroMq]);
    peers
}

fn add<P: Peer + 'static>(peers: &mut Vec<Box<dyn Peer>>, rows: impl IntoIterator<Item = P>) {
    peers.extend(rows.into_iter().map(|row| Box::new(row) as Box<dyn Peer>));
}
