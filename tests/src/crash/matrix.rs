//! The crash test matrix.
//!
//! Each fault kind runs on its own broker and thread. A cycle injects the fault once and checks the invariants.

use std::fmt;
use std::panic;
use std::thread;
use std::time::{Duration, Instant};

use super::limits::{MemoryCgroup, limit_descriptors, run_out_of_descriptors};
use super::points::{self, CrashPointSweep};
use super::power::Machine;
use super::time::{Clock, pause};
use super::world::{self, World};
use super::{ballast, full, mounts};

const HOW_TO_BUILD: &str = "the broker was built without crash points; run `cargo build --workspace`";

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `SIGKILL` at a random time, including during recovery.
    Kill,
    /// `SIGKILL` at each crash point.
    Point,
    /// Loss of unflushed writes.
    PowerCut,
    /// The disk is full.
    FullDisk,
    /// File descriptor exhaustion.
    Descriptors,
    /// OOM kill.
    Memory,
    /// `SIGSTOP`, then `SIGCONT`.
    Pause,
    /// The wall clock jumps.
    Clock,
}

/// The result of a successful run.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunStats {
    /// Cycles completed.
    pub cycles: usize,
    /// Records acknowledged and verified.
    pub acknowledged: u64,
}

/// The reason why a fault cannot be injected on this machine.
#[derive(Clone, Debug)]
pub struct Unavailable(String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct RunConfig {
    /// Number of cycles.
    pub cycles: usize,
    /// Random seed.
    pub seed: u64,
    /// Duration of a [`Fault::Pause`].
    pub pause: Duration,
    /// Cycles between progress lines on stdout; 0 disables them.
    pub progress_interval: usize,
}

impl Fault {
    /// All fault kinds.
    pub const ALL: [Self; 8] = [
        Self::Kill,
        Self::Point,
        Self::PowerCut,
        Self::FullDisk,
        Self::Descriptors,
        Self::Memory,
        Self::Pause,
        Self::Clock,
    ];

    /// Returns the name used on the command line and in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Point => "point",
            Self::PowerCut => "power",
            Self::FullDisk => "full",
            Self::Descriptors => "descriptors",
            Self::Memory => "memory",
            Self::Pause => "pause",
            Self::Clock => "clock",
        }
    }

    /// Returns the percentage of all cycles that this fault gets.
    #[must_use]
    pub fn weight(self) -> usize {
        match self {
            Self::Kill => 20,
            Self::Point | Self::PowerCut => 30,
            Self::FullDisk | Self::Descriptors | Self::Memory | Self::Clock => 4,
            Self::Pause => 4,
        }
    }

    /// Runs the test for this fault.
    ///
    /// # Errors
    /// If the machine lacks the required support or privileges.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn run(self, config: RunConfig) -> Result<RunStats, Unavailable> {
        // Use a new thread, because the test may enter a mount namespace.
        let run = move || self.run_on_current_thread(config);
        let thread = thread::Builder::new().name(self.name().to_owned()).spawn(run).expect("spawn thread");
        thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    fn run_on_current_thread(self, config: RunConfig) -> Result<RunStats, Unavailable> {
        let RunConfig { seed, .. } = config;
        let unavailable = |error: std::io::Error| Unavailable(error.to_string());
        match self {
            Self::Kill => {
                let mut world = World::new(world::tiny().start(), seed);
                Ok(repeat(self, config, &mut world, |world| world.kill_and_check()))
            }
            Self::Point => {
                assert!(points::are_built_in(), "{HOW_TO_BUILD}");
                let mut sweep = CrashPointSweep::new(config.cycles).map_err(unavailable)?;
                let mut world = World::new(sweep.options(world::tiny()).start(), seed);
                let stats = repeat(self, config, &mut world, |world| sweep.visit(world));
                sweep.finish();
                Ok(stats)
            }
            Self::PowerCut => {
                mounts::enter_namespace().map_err(unavailable)?;
                let mut machine = Machine::new(seed, config.cycles).map_err(unavailable)?;
                let mut world = World::new(machine.options(world::tiny()).start(), seed);
                let stats = repeat(self, config, &mut world, |world| machine.cycle(world));
                println!("power: {:?}", machine.requests());
                Ok(stats)
            }
            Self::FullDisk => {
                mounts::enter_namespace().map_err(unavailable)?;
                let mut sum = RunStats { cycles: 0, acknowledged: 0 };
                while sum.cycles < config.cycles {
                    let disk = full::SmallDisk::new().map_err(unavailable)?;
                    let mut world = World::new(disk.options(world::small()).start(), seed + sum.cycles as u64);
                    ballast::prepare(&world);
                    let cycles = full::CYCLES_MAX.min(config.cycles - sum.cycles);
                    let stats = repeat(self, RunConfig { cycles, ..config }, &mut world, full::cycle);
                    sum = RunStats { cycles: sum.cycles + cycles, acknowledged: sum.acknowledged + stats.acknowledged };
                }
                Ok(sum)
            }
            Self::Descriptors => {
                let mut world = World::new(limit_descriptors(world::tiny()).start(), seed);
                Ok(repeat(self, config, &mut world, run_out_of_descriptors))
            }
            Self::Memory => {
                let group = MemoryCgroup::new().map_err(unavailable)?;
                let mut world = World::new(group.options(world::small()).start(), seed);
                ballast::prepare(&world);
                Ok(repeat(self, config, &mut world, |world| group.cycle(world)))
            }
            Self::Pause => {
                let mut world = World::new(world::tiny().start(), seed);
                Ok(repeat(self, config, &mut world, |world| pause(world, config.pause)))
            }
            Self::Clock => {
                assert!(points::are_built_in(), "{HOW_TO_BUILD}");
                let clock = Clock::new().map_err(unavailable)?;
                let mut world = World::new(clock.options(world::tiny()).start(), seed);
                Ok(repeat(self, config, &mut world, |world| clock.cycle(world)))
            }
        }
    }
}

/// Runs the cycles, then a clean restart and a full check.
fn repeat(fault: Fault, config: RunConfig, world: &mut World, mut cycle: impl FnMut(&mut World)) -> RunStats {
    let begun = Instant::now();
    for done in 1..=config.cycles {
        cycle(world);
        if config.progress_interval > 0 && done.is_multiple_of(config.progress_interval) {
            let records = world.acknowledged();
            let seconds = begun.elapsed().as_secs_f64();
            println!("{}: {done} of {} cycles, {records} records, {seconds:.0} s", fault.name(), config.cycles);
        }
    }
    world.finish();
    RunStats { cycles: config.cycles, acknowledged: world.acknowledged() }
}
