//! Simulator tests: invariants hold and runs are deterministic. `CORELOG_SEEDS` overrides the number of seeds.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::plan::{Plan, Scenario};
use corelog_tests::sim::world::World;

/// Runs the simulator and returns its summary line.
fn simulate(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    println!("{out}");
    out.lines().last().unwrap().to_owned()
}

#[test]
fn invariants_hold() {
    let seeds = env_number("CORELOG_SEEDS").unwrap_or(by_tier(3, 8, 200)).to_string();
    let summary = simulate(&["--seeds", &seeds, "--jobs", "2"]);
    assert!(summary.starts_with(&format!("{seeds} seeds, 0 violations, state ")), "{summary}");
}

#[test]
fn cluster_invariants_hold() {
    let seeds = env_number("CORELOG_SEEDS").unwrap_or(by_tier(6, 60, 2_000)).to_string();
    let summary = simulate(&["--cluster", "--seeds", &seeds, "--jobs", "2"]);
    assert!(summary.starts_with(&format!("{seeds} seeds, 0 violations, state ")), "{summary}");
}

#[test]
fn sasl_invariants_hold() {
    let run = |arguments: &[&str]| simulate(&[&["--sasl", "--jobs", "2"], arguments].concat());
    run(&["--seeds", by_tier("1", "3", "100")]);
    // Seed 10 also has ACLs.
    let cluster = ["--cluster", "--from", "9", "--seeds", by_tier("2", "6", "300")];
    assert_eq!(run(&cluster), run(&cluster), "nonces must be deterministic");
}

#[test]
fn cluster_scenarios_pass() {
    for scenario in Scenario::value_variants() {
        let name = scenario.to_possible_value().unwrap();
        simulate(&["--scenario", name.get_name(), "--seeds", by_tier("1", "2", "20"), "--jobs", "2"]);
    }
}

#[test]
fn cluster_runs_are_deterministic() {
    let run = |jobs| simulate(&["--cluster", "--seeds", "2", "--length", by_tier("2", "6", "12"), "--jobs", jobs]);
    assert_eq!(run("1"), run("2"));
}

#[test]
fn result_is_independent_of_worker_count() {
    let run = |arguments: &[&str]| simulate(&[&["--seeds", "3"], arguments, length()].concat());
    let summary = run(&["--jobs", "1"]);
    assert_eq!(summary, run(&["--jobs", "3"]));
    assert_ne!(summary, run(&["--from", "4"]), "the state hash must depend on the seeds");
}

/// Arguments that shorten the runs of the determinism tests outside the long tier.
fn length() -> &'static [&'static str] {
    by_tier(&["--length", "3"][..], &["--length", "10"], &[])
}

#[test]
fn steady_plan_request_rate() {
    let mut world = World::new(Plan::steady(1).without(&BTreeSet::new(), Some(Duration::from_secs(30))));
    world.run();
    assert_eq!(world.history.violation(), None);
    assert!((200..250).contains(&(world.report.requests / 30)), "{} requests", world.report.requests);
}

#[test]
fn runs_can_be_replayed_and_shrunk() {
    let arguments = [&["--seed", "2"], length()].concat();
    let whole = simulate(&arguments);
    assert_eq!(whole, simulate(&arguments));
    assert_ne!(whole, simulate(&["--seed", "2", "--without", "0,1", "--length", "5"]));
}
