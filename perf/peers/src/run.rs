//! Installs the brokers and runs them one at a time in interleaved rounds.
//!
//! A broker's data is deleted after each run. A failure is reported in that broker's row and does not affect the
//! others.

use std::cell::RefCell;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog_perf::outcome::Outcome;
use corelog_perf::{Error, Result};

use crate::environment::{Environment, Instance, remove};
use crate::load::{Load, Plan};
use crate::peer::{Peer, UNAVAILABLE};
use crate::phase::Phase;
use crate::rounds::merge;
use crate::{install, progress};

/// A row of the table.
#[derive(Debug)]
pub struct Row {
    /// Broker name, version and configuration.
    pub name: String,
    /// Guarantee of an acknowledgement.
    pub durability: &'static str,
    /// Merged results of each phase.
    pub outcomes: Vec<(Phase, Outcome)>,
    /// Reason the row is empty or incomplete.
    pub failure: Option<String>,
}

impl Row {
    /// Installs a broker and returns its empty row, which notes a failure to install.
    fn install(environment: &Environment, peer: &dyn Peer) -> Self {
        let mut row = Self { name: peer.name(), durability: peer.durability(), outcomes: Vec::new(), failure: None };
        progress::step(&format!("install  {}", row.name));

        match peer.install(environment) {
            Ok(version) => {
                // Insert the version between the broker name and its configuration.
                let position = row.name.find(',').unwrap_or(row.name.len());
                row.name.insert_str(position, &format!(" {version}"));
            }
            Err(reason) => row.fail(format!("unavailable: {reason}")),
        }
        row
    }

    fn fail(&mut self, failure: String) {
        progress::step(&format!("         {failure}"));
        self.failure = Some(failure);
    }

    /// Merges the rounds of each phase.
    fn set_outcomes(&mut self, measured: &[(Phase, Outcome)]) -> Result<()> {
        for phase in Phase::ALL {
            let rounds = measured.iter().filter(|(of, _)| *of == phase).map(|(_, outcome)| outcome.clone()).collect();
            let Some(mut outcome) = merge(rounds)? else { continue };

            outcome.name.clone_from(&self.name);
            outcome.broker.clone_from(&self.name);
            outcome.durability = self.durability.to_owned();
            if self.failure.is_none() {
                self.failure.clone_from(&outcome.interrupted);
            }
            self.outcomes.push((phase, outcome));
        }
        Ok(())
    }
}

/// Results of the whole benchmark.
#[derive(Debug, Default)]
pub struct Results {
    /// Machine limits.
    pub machine: Vec<Outcome>,
    /// One row per broker configuration.
    pub rows: Vec<Row>,
    /// Whether the benchmark was interrupted.
    pub is_partial: bool,
}

/// Runs all rounds, then measures the machine limits. Broker failures are recorded in their rows, not returned.
pub fn run(
    environment: &Environment,
    plan: &Plan,
    rounds: u32,
    peers: &[Box<dyn Peer>],
    wants_all: bool,
    stop: &AtomicBool,
) -> Result<Results> {
    environment.check_disk_space()?;

    let mut results = Results::default();
    for peer in peers {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        results.rows.push(Row::install(environment, peer.as_ref()));
    }

    let mut measured: Vec<Vec<(Phase, Outcome)>> = results.rows.iter().map(|_| Vec::new()).collect();
    for round in 1..=rounds {
        for ((peer, row), measured) in peers.iter().zip(&mut results.rows).zip(&mut measured) {
            if row.failure.is_some() || stop.load(Ordering::Relaxed) {
                continue;
            }
            let mut announce = |phase: &str| progress::step(&format!("{round}/{rounds}      {}, {phase}", row.name));
            let result = run_instance(environment, plan, peer.as_ref(), stop, &mut announce, measured);
            if let Err(error) = result
                && !stop.load(Ordering::Relaxed)
            {
                row.fail(error.to_string());
            }
        }
    }

    for (row, measured) in results.rows.iter_mut().zip(measured) {
        row.set_outcomes(&measured)?;
    }
    if wants_all {
        results.rows.extend(UNAVAILABLE.map(|(name, why)| Row {
            name: name.to_owned(),
            durability: "-",
            outcomes: Vec::new(),
            failure: Some(format!("unavailable: {why}")),
        }));
    }

    if !stop.load(Ordering::Relaxed) {
        progress::step("machine  limits");
        match machine_limits(environment, plan) {
            Ok(outcomes) => results.machine = outcomes,
            // Ctrl-C also interrupts the child process, which then fails.
            Err(_) if stop.load(Ordering::Relaxed) => {}
            Err(error) => return Err(error),
        }
    }
    results.is_partial = stop.load(Ordering::Relaxed);
    Ok(results)
}

/// Runs `corelog bench machine` on the disk of the brokers' data.
fn machine_limits(environment: &Environment, plan: &Plan) -> Result<Vec<Outcome>> {
    let mut command = Command::new(&environment.corelog);
    command.args(["bench", "machine", "--json", "--duration", &plan.duration.as_secs_f64().to_string()]);
    command.arg("--dir").arg(&environment.data);

    let output = install::run(&mut command)?;
    let outcomes: serde_json::Result<Vec<Outcome>> = output.lines().map(serde_json::from_str).collect();
    outcomes.map_err(|error| Error::context("invalid output of corelog bench machine", error))
}

/// Starts a broker, runs its phases and cleans up.
fn run_instance(
    environment: &Environment,
    plan: &Plan,
    peer: &dyn Peer,
    stop: &AtomicBool,
    announce: &mut dyn FnMut(&str),
    measured: &mut Vec<(Phase, Outcome)>,
) -> Result<()> {
    let instance = Instance::begin(environment, peer.broker(), &plan.broker_cores)?;
    let result = (|| {
        announce("start");
        let mut server = peer.start(environment, &instance)?;
        server.wait_for(instance.ports[0], stop)?;

        let server = RefCell::new(server);
        let filled = Mutex::default();
        for &phase in peer.phases() {
            announce(phase.name());
            let load = Load {
                phase,
                server: &server,
                ports: &instance.ports,
                filled: &filled,
                supports_replay: peer.supports_replay(),
                environment,
                plan,
                stop,
            };
            let outcome = peer.load(&load).map_err(|error| Error::context(phase.name(), error))?;

            let interrupted = outcome.interrupted.clone();
            measured.push((phase, outcome));
            if let Some(reason) = interrupted {
                return Err(Error::Aborted(format!("{}: {reason}", phase.name())));
            }
        }
        Ok(())
    })();

    let removed = remove(&instance.dir);
    result.and(removed)
}
