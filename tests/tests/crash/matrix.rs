//! The bounded part of the crash matrix: every fault strikes a few times, every crash point once. The whole of it, and how to
//! run it, is in the README under "Real processes".
//!
//! Some faults need root, and a kernel that lets it mount. Where one cannot be had, its test says so and passes, unless
//! `CORELOG_CRASH_ALL` is set.

use std::fmt::Display;
use std::process::Command;
use std::time::Duration;

use corelog_tests::crash::matrix::{Extent, Fault};
use corelog_tests::crash::points::Tour;
use corelog_tests::crash::power::Machine;

#[track_caller]
fn strikes(fault: Fault, cycles: usize) {
    if std::env::var_os("CORELOG_BOOTSTRAP").is_some() {
        return;
    }
    match fault.run(Extent { cycles, seed: 1, pause: Duration::from_secs(2), told_every: 0 }) {
        Ok(tally) => println!("{}: {} cycles, {} records", fault.name(), tally.cycles, tally.acknowledged),
        Err(why) => not_run(fault.name(), &why),
    }
}

#[track_caller]
fn not_run(fault: &str, why: &dyn Display) {
    println!("NOT RUN: {fault}: {why}");
    assert!(std::env::var_os("CORELOG_CRASH_ALL").is_none(), "CORELOG_CRASH_ALL wants all faults: {fault}: {why}");
}

#[test]
fn the_process_dies_at_every_crash_point() {
    strikes(Fault::Point, Tour::len());
}

#[test]
fn the_power_is_cut() {
    strikes(Fault::PowerCut, 20);
}

/// So the disk does lose what was not flushed, and it is the flush that saves it.
#[test]
fn a_power_cut_takes_what_was_acknowledged_from_memory_and_nothing_else() {
    match Machine::losses(["memory", "fsync"]) {
        Ok([from_memory, synced]) => assert!(from_memory > 0 && synced == 0, "lost: {from_memory}, {synced}"),
        Err(why) => not_run("power", &why),
    }
}

#[test]
fn the_disk_is_full() {
    strikes(Fault::FullDisk, 3);
}

#[test]
fn there_are_no_more_descriptors() {
    strikes(Fault::Descriptors, 3);
}

#[test]
fn there_is_no_more_memory() {
    strikes(Fault::Memory, 3);
}

#[test]
fn the_process_stands_still() {
    strikes(Fault::Pause, 2);
}

#[test]
fn the_clock_jumps() {
    strikes(Fault::Clock, 5);
}

/// The line of corelog-engine, with its features, in what cargo would build.
fn engine(packages: &[&str]) -> String {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let mut tree = Command::new(cargo);
    tree.args(["tree", "--offline", "--locked", "--edges", "normal", "--depth", "1", "--format", "{p} {f}"]);
    let output = tree.args(packages).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    lines.lines().find(|line| line.contains("corelog-engine ")).expect("the broker needs it").to_owned()
}

#[test]
fn the_broker_that_people_build_has_no_crash_points() {
    assert!(engine(&["--workspace"]).contains("crash-points"), "the tests ask for them");
    assert!(!engine(&["--package", "corelog"]).contains("crash-points"));
}
