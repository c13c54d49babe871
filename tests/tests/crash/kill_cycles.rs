//! Load, `kill -9`, restart, over and over, with a journal and segments so small that they roll all the time: every
//! acknowledged record is there once, in order, at its offset, with its value, and so is what else was promised.
//!
//! The kill comes after a seeded number of acknowledgements, with requests in flight. The broker comes back on one, two or
//! three cores, and some starts are killed, too. `CORELOG_CRASH_CYCLES` sets the cycles of each run, `CORELOG_CRASH_SEED`
//! the seed.

use std::time::{Duration, Instant};

use corelog_tests::crash::world::{self, World};
use corelog_tests::harness::broker::Options;
use corelog_tests::harness::{by_tier, env_number};

/// A run that takes longer has hung.
const RUN_MAX: Duration = Duration::from_secs(600);

fn run(options: Options, seed: u64) {
    let seed = env_number("CORELOG_CRASH_SEED").unwrap_or(seed);
    let cycles = env_number("CORELOG_CRASH_CYCLES").unwrap_or(by_tier(4, 15, 100));
    println!("seed {seed}");
    let start = Instant::now();
    let broker = options.start();
    let mut world = World::new(broker, seed);
    for number in 1..=cycles {
        world.kill_and_check();
        assert!(start.elapsed() < RUN_MAX, "only {number} cycles in {RUN_MAX:?}");
    }
    let records = world.finish();
    println!("{cycles} cycles, {records} records, {:.1} s", start.elapsed().as_secs_f64());
}

#[test]
fn kills_with_a_tiny_journal() {
    run(world::tiny(), 1);
}

#[test]
fn kills_with_a_small_journal() {
    run(world::small(), 2);
}
