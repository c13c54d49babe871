//! Builds and runs the mutated simulator.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};

use super::list::Mutant;
use super::seeds::Seeds;
use super::source::{BINARY, VARIABLE};

/// The longest message in the table, in characters.
const MESSAGE_MAX: usize = 150;

/// The simulator that contains all mutants.
pub(crate) struct Simulator {
    binary: PathBuf,
    /// The plans and seeds that have passed without a mutant.
    passed: Mutex<BTreeSet<(&'static [&'static str], u64)>>,
}

/// The first violation of a run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Violation {
    /// The failing seed. Seeds start at 1.
    pub(crate) seed: u64,
    pub(crate) message: String,
}

impl Simulator {
    /// Builds the workspace `copy`, reusing the dependencies in `target`.
    ///
    /// # Errors
    /// Cargo's output, if the build fails.
    pub(crate) fn build(copy: &Path, target: &Path, profile: &str) -> Result<Self, String> {
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let output = Command::new(cargo)
            .args(["build", "--profile", profile, "--quiet", "-p", "corelog-tests", "--bin", BINARY, "--target-dir"])
            .arg(target)
            .current_dir(copy)
            .output()
            .map_err(|error| format!("failed to run cargo: {error}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        let directory = if matches!(profile, "dev" | "test") { "debug" } else { profile };
        Ok(Self { binary: target.join(directory).join(BINARY), passed: Mutex::default() })
    }

    /// Returns a violation that mutant `number` causes, with its recorded seed or else with one of the first `seeds`.
    /// If that seed also fails without the mutant, it is reported, and the mutant counts as not caught.
    ///
    /// # Errors
    /// The simulator could not be run.
    fn catch(&self, number: usize, mutant: &Mutant, recorded: &Seeds, seeds: u64) -> Result<Option<Violation>, String> {
        let plans = mutant.plans();
        let mut found = None;
        if let Some(seed) = recorded.get(mutant.name) {
            found = self.run(number, plans, seed, 1)?;
        }
        if found.is_none() {
            found = self.run(number, plans, 1, seeds)?;
        }
        let Some(found) = found else { return Ok(None) };

        let passed = || self.passed.lock().expect("no thread has panicked");
        if !passed().contains(&(plans, found.seed)) {
            if let Some(Violation { seed, message }) = self.run(0, plans, found.seed, 1)? {
                eprintln!("baseline {plans:?} failed at seed {seed}: {message}");
                return Ok(None);
            }
            passed().insert((plans, found.seed));
        }
        Ok(Some(found))
    }

    /// Runs seeds until the first violation, with mutant number `mutant` enabled (0 for none).
    ///
    /// # Errors
    /// The simulator could not be run.
    fn run(&self, mutant: usize, plans: &[&str], first_seed: u64, seeds: u64) -> Result<Option<Violation>, String> {
        let output = Command::new(&self.binary)
            .args([
                "--violations",
                "1",
                "--seeds",
                &seeds.to_string(),
                "--from",
                &first_seed.to_string(),
                "--jobs",
                "1",
            ])
            .args(plans)
            .env(VARIABLE, mutant.to_string())
            .stderr(Stdio::piped())
            .output()
            .map_err(|error| format!("failed to run {}: {error}", self.binary.display()))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        match (output.status.code(), first_violation(&stdout)) {
            (Some(0), None) => Ok(None),
            // A mutant that only causes a coverage gap has survived the checkers.
            (Some(3), None) => Ok(None),
            (Some(1), Some(found)) => Ok(Some(found)),
            (status, _) => {
                let errors = String::from_utf8_lossy(&output.stderr);
                Err(format!("simulator exited with {status:?}:\n{stdout}{errors}"))
            }
        }
    }
}

/// Runs mutants in parallel and prints progress. Results are in the order of `mutants`.
///
/// # Errors
/// The simulator could not be run.
pub(crate) fn all<'a>(
    simulator: &Simulator,
    mutants: Vec<(usize, &'a Mutant)>,
    recorded: &Seeds,
    seeds: u64,
    jobs: usize,
) -> Result<Vec<(&'a Mutant, Option<Violation>)>, String> {
    let next = AtomicUsize::new(0);
    let (send, receive) = mpsc::channel();
    let mut results = vec![None; mutants.len()];
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let send = send.clone();
            let next = &next;
            let mutants = &mutants;
            scope.spawn(move || {
                while let Some((number, mutant)) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = simulator.catch(*number, mutant, recorded, seeds);
                    if send.send((*number, result)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(send);
        for (done, (number, result)) in (1..).zip(receive) {
            let found = result?;
            let at = mutants.iter().position(|(it, _)| *it == number).expect("known mutant");
            let name = mutants[at].1.name;
            match &found {
                Some(Violation { seed, message }) => {
                    eprintln!("{done}/{} {name}: seed {seed}: {message}", mutants.len())
                }
                None => eprintln!("{done}/{} {name}: SURVIVED, {VARIABLE}={number}", mutants.len()),
            }
            results[at] = Some(found);
        }
        Ok(mutants.iter().zip(results).map(|((_, it), found)| (*it, found.expect("all were run"))).collect())
    })
}

/// Parses the first violation from the simulator's output.
fn first_violation(stdout: &str) -> Option<Violation> {
    let (seed, rest) =
        stdout.strip_prefix("seed ").or_else(|| stdout.split_once("\nseed ").map(|it| it.1))?.split_once(' ')?;
    let text = rest.split_once(": ")?.1.split("\n    replay:").next()?;
    // Skip the location line of a panic.
    let mut lines = text.lines().filter(|line| !line.is_empty());
    let line = lines.by_ref().find(|line| !line.starts_with("thread '")).unwrap_or(text);
    let message = match line.char_indices().nth(MESSAGE_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    };
    Some(Violation { seed: seed.parse().ok()?, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_first_violation() {
        let footer = "\n    replay: cargo run\n";
        let plain = format!("seed 3 at commit 1a2b: plain-0 ends at 1{footer}");
        assert_eq!(first_violation(&plain), Some(Violation { seed: 3, message: "plain-0 ends at 1".into() }));
        let panic =
            format!("seed 17 at commit 1a2b: thread 'main' (7) panicked at a.rs:1:2:\nit is: so\nnote: run{footer}");
        assert_eq!(first_violation(&panic), Some(Violation { seed: 17, message: "it is: so".into() }));
        assert_eq!(first_violation("2 seeds, 0 violations, state 1"), None);
    }
}
