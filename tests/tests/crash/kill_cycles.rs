//! Load, `kill -9`, restart, over and over, with a journal and segments so small that they roll all the time: every
//! acknowledged record is there once, in order, at its offset, with its value, and so is what else was promised.
//!
//! The kill comes after a seeded number of acknowledgements, with requests in flight. The broker comes back on one, two or
//! three cores, and some starts are killed, too. `CORELOG_CRASH_CYCLES` sets the cycles of each run, `CORELOG_CRASH_SEED`
//! the seed.

use std::time::{Duration, Instant};

use corelog_tests::crash::world::{self, World};
use corelog_tests::harness::broker::Options;

/// A run that takes longer has hung.
const RUN_MAX: Duration = Duration::from_secs(600);

fn environment(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn run(options: Options, seed: usize) {
    let seed = environment("CORELOG_CRASH_SEED", seed);
    let cycles = environment("CORELOG_CRASH_CYCLES", 100);
    println!("seed {seed}");
    let start = Instant::now();
    let broker = options.start();
    if !broker.is_ours() {
        return;
    }
    let mut world = World::new(broker, seed as u64);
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
