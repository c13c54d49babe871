//! Single-node Apache Kafka (KRaft), with default settings and with a flush per batch.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::{maven, run, version_of_jar};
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

    fn java(instance: &Instance, jars: &Path, class: &str, properties: &Path) -> Command {
        let mut command = instance.command(Path::new("java"));
        command.args(["-Xms1g", "-Xmx1g", "-cp"]).arg(jars.join("*")).arg(class);
        if class == "kafka.tools.StorageTool" {
            command.args(["format", "-t", "AAAAAAAAAAAAAAAAAAAAAA", "-c"]);
        }
        command.arg(properties);
        command
    }

    fn properties(&self, instance: &Instance) -> String {
        let [clients, controller, ..] = instance.ports;
        let flush =
            self.flush_messages.map_or_else(String::new, |each| format!("log.flush.interval.messages={each}\n"));
        format!(
            "process.roles=broker,controller\n\
             node.id=1\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             log.dirs={}\n\
             offsets.topic.replication.factor=1\n\
             share.coordinator.state.topic.replication.factor=1\n\
             share.coordinator.state.topic.min.isr=1\n\
             {flush}",
            instance.dir.join("data").display(),
        )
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
        let jars = Self::jars(environment)?;
        let properties = instance.dir.join("server.properties");
        fs::write(&properties, self.properties(instance)).map_err(Error::at_path(&properties))?;
        run(&mut Self::java(instance, &jars, "kafka.tools.StorageTool", &properties))?;
        Server::start(&mut Self::java(instance, &jars, "kafka.Kafka", &properties), &instance.dir.join("log"))
    }

    fn phases(&self) -> &'static [Phase] {
        &Phase::ALL
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        load.with_bench(&[])
    }
}
