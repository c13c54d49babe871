//! Single-node Apache Kafka (KRaft), with default settings and with a flush per batch.

use std::path::PathBuf;

use corelog_perf::Result;
use corelog_perf::launcher::{Broker, Software, start_single};
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{maven, version_of_jar};
use crate::load::Load;
use crate::phase::Phase;

/// Kafka with one flush policy.
#[derive(Clone, Copy, Debug)]
pub struct Kafka {
    name: &'static str,
    durability: &'static str,
    /// Override of `log.flush.interval.messages`.
    flush_messages: Option<u64>,
}

/// Compared flush policies. By default, Kafka leaves flushing to the OS.
pub const FLUSHES: [Kafka; 2] = [
    Kafka { name: "Apache Kafka", durability: "written", flush_messages: None },
    Kafka { name: "Apache Kafka, flush 1", durability: "on stable storage", flush_messages: Some(1) },
];

/// Pins the Kafka version; also used by the client compatibility tests.
const POM: &str = "tests/clients/java/pom.xml";

impl Kafka {
    fn jars(environment: &Environment) -> Result<PathBuf> {
        let dir = environment.installed("kafka")?;
        maven(&environment.repository.join(POM), &dir)?;
        Ok(dir)
    }
}

impl Peer for Kafka {
    fn broker(&self) -> &'static str {
        "kafka"
    }

    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn durability(&self) -> &'static str {
        self.durability
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        version_of_jar(&Self::jars(environment)?, "kafka_2.13-")
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let properties = self.flush_messages.iter().map(|each| format!("log.flush.interval.messages={each}")).collect();
        let broker = Broker { software: Software::Kafka(Self::jars(environment)?), properties };
        start_single(&broker, &instance.cores, &instance.dir, instance.ports)
    }

    fn phases(&self) -> &'static [Phase] {
        &Phase::ALL
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        load.with_bench(&[])
    }
}
