//! The simulator runs: no promise is broken over some seeds, and the same seeds give the same run, event by event, whatever
//! the number of processes. `CORELOG_SEEDS=n` runs so many.

#![allow(clippy::unwrap_used, reason = "a test fails where something is not as expected")]

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::plan::Plan;
use corelog_tests::sim::world::World;

/// Runs the simulator; its last line.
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
fn speed_is_stated_for_200_requests_a_second_or_a_few_more() {
    let mut world = World::new(Plan::steady(1).without(&BTreeSet::new(), Some(Duration::from_secs(30))));
    world.run();
    assert_eq!(world.history.violation(), None);
    assert!((200..250).contains(&(world.report.requests / 30)), "{} requests", world.report.requests);
}

#[test]
fn a_run_can_be_had_again_with_less_in_it() {
    let arguments = [&["--seed", "2"], length()].concat();
    let whole = simulate(&arguments);
    assert_eq!(whole, simulate(&arguments));
    assert_ne!(whole, simulate(&["--seed", "2", "--without", "0,1", "--length", "5"]));
}
