//! A sample of the crash matrix, sized by tier. The `crash` binary runs any number of cycles.

use std::time::Duration;

use corelog_tests::crash::matrix::{Fault, RunConfig};
use corelog_tests::crash::points::CrashPointSweep;
use corelog_tests::crash::power::Machine;
use corelog_tests::harness::by_tier;

#[track_caller]
fn inject(fault: Fault, cycles: usize) {
    let config = RunConfig { cycles, seed: 1, pause: Duration::from_secs(2), progress_interval: 0 };
    let stats = fault.run(config).unwrap_or_else(|error| panic!("cannot inject fault {}: {error}", fault.name()));
    println!("{}: {} cycles, {} records", fault.name(), stats.cycles, stats.acknowledged);
}

#[test]
fn crash_points() {
    inject(Fault::Point, by_tier(2, 16, CrashPointSweep::len()));
}

#[test]
#[ignore = "needs root"]
fn power_loss_needs_root() {
    inject(Fault::PowerCut, by_tier(5, 5, 20));
}

/// Shows that the test disk really loses unflushed writes.
#[test]
#[ignore = "needs root"]
fn power_loss_drops_only_unsynced_records_needs_root() {
    // Each unflushed block survives at random, and the broker may have just flushed, so one cut can lose nothing.
    let levels = ["memory", "memory", "memory", "memory", "fsync"];
    let [memory @ .., fsync] = Machine::losses(levels).expect("mount the volatile disk");
    assert!(memory.iter().any(|lost| *lost > 0) && fsync == 0, "lost: {memory:?}, {fsync}");
}

#[test]
#[ignore = "needs root"]
fn disk_full_needs_root() {
    inject(Fault::FullDisk, by_tier(1, 1, 3));
}

#[test]
fn out_of_file_descriptors() {
    inject(Fault::Descriptors, by_tier(1, 1, 3));
}

#[test]
#[ignore = "needs root"]
fn out_of_memory_needs_root() {
    inject(Fault::Memory, by_tier(1, 1, 3));
}

#[test]
fn process_pause() {
    inject(Fault::Pause, by_tier(1, 1, 2));
}

#[test]
fn clock_jump() {
    inject(Fault::Clock, by_tier(1, 2, 5));
}
