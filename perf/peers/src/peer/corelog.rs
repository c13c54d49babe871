//! Corelog, with one row per durability level.

use std::process::Command;

use corelog_perf::launcher::{Broker, Software, start_single};
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::{Error, Result};

use super::Peer;
use crate::environment::{Environment, Instance};
use crate::install::run;
use crate::load::Load;
use crate::phase::Phase;

/// Corelog with topics of one durability.
#[derive(Clone, Copy, Debug)]
pub struct Corelog {
    setting: &'static str,
    durability: &'static str,
}

/// Values of `corelog.durability`.
pub const LEVELS: [Corelog; 3] = [
    Corelog { setting: "fsync", durability: "on stable storage" },
    Corelog { setting: "write", durability: "written" },
    Corelog { setting: "memory", durability: "in memory" },
];

impl Peer for Corelog {
    fn broker(&self) -> &'static str {
        "corelog"
    }

    fn name(&self) -> String {
        format!("Corelog, {}", self.setting)
    }

    fn durability(&self) -> &'static str {
        self.durability
    }

    fn install(&self, environment: &Environment) -> Result<String> {
        let version = run(Command::new(&environment.corelog).arg("--version"));
        let version = version
            .map_err(|error| Error::Process(format!("{error}; build it with `cargo build --release -p corelog`")))?;
        Ok(version.split_whitespace().nth(1).unwrap_or_default().to_owned())
    }

    fn start(&self, environment: &Environment, instance: &Instance) -> Result<Server> {
        let broker =
            Broker { software: Software::Corelog(environment.corelog.clone(), Vec::new()), properties: Vec::new() };
        start_single(&broker, &instance.cores, &instance.dir, instance.ports)
    }

    fn phases(&self) -> &'static [Phase] {
        // The topic's durability does not apply to the acknowledgements of a share group.
        if self.setting == "fsync" { &Phase::ALL } else { &Phase::STREAMING }
    }

    fn load(&self, load: &Load<'_>) -> Result<Outcome> {
        load.with_bench(&[("corelog.durability", self.setting)])
    }
}
