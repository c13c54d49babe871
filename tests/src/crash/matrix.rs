//! Every fault, so many times, and the table of what came of it.
//!
//! Invariants: each fault has a broker, a seed and a thread of its own; a fault that strikes is a cycle, and after each the
//! promises are checked; what cannot be done on this machine says why.

use std::fmt;
use std::panic;
use std::thread;
use std::time::{Duration, Instant};

use super::limits::{MemoryGroup, few_descriptors, run_out_of_descriptors};
use super::points::{self, Tour};
use super::power::Machine;
use super::time::{Clock, pause};
use super::world::{self, World};
use super::{ballast, full, mounts};

/// What to do about a broker that cannot kill itself.
const HOW_TO_BUILD: &str = "the broker has no crash points: cargo build --workspace";

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9` at random, also of starts.
    Kill,
    /// `kill -9` at each named point in turn.
    Point,
    /// The disk loses what it has not flushed.
    PowerCut,
    /// The disk is full.
    FullDisk,
    /// There are no more file descriptors.
    Descriptors,
    /// There is no more memory.
    Memory,
    /// The process stands still.
    Pause,
    /// The wall clock jumps.
    Clock,
}

/// What came of a fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// How often it struck.
    pub cycles: usize,
    /// Records that were acknowledged; none of them is lost, or the run would have ended.
    pub acknowledged: u64,
}

/// Why a fault cannot be had on this machine.
#[derive(Clone, Debug)]
pub struct Unavailable(String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How much is done.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// How often the fault strikes.
    pub cycles: usize,
    /// Draws everything.
    pub seed: u64,
    /// How long a process stands still.
    pub pause: Duration,
    /// Whether each cycle that is a multiple of this is told on stdout; 0 for never.
    pub told_every: usize,
}

impl Fault {
    /// All of them.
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

    /// Its name on the command line and in the table.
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

    /// Its part of a hundred cycles.
    #[must_use]
    pub fn share(self) -> usize {
        match self {
            Self::Kill => 20,
            Self::Point | Self::PowerCut => 30,
            Self::FullDisk | Self::Descriptors | Self::Memory | Self::Clock => 4,
            Self::Pause => 4,
        }
    }

    /// Has it strike.
    ///
    /// # Errors
    /// This machine, or this user, cannot have it.
    ///
    /// # Panics
    /// If the broker breaks a promise.
    pub fn run(self, extent: Extent) -> Result<Tally, Unavailable> {
        // A thread of its own, since it may get mounts of its own.
        let run = move || self.run_here(extent);
        let thread = thread::Builder::new().name(self.name().to_owned()).spawn(run).expect("there can be a thread");
        thread.join().unwrap_or_else(|why| panic::resume_unwind(why))
    }

    fn run_here(self, extent: Extent) -> Result<Tally, Unavailable> {
        let Extent { seed, .. } = extent;
        let because = |error: std::io::Error| Unavailable(error.to_string());
        match self {
            Self::Kill => {
                let mut world = World::new(world::tiny().start(), seed);
                Ok(repeat(self, extent, &mut world, |world| world.kill_and_check()))
            }
            Self::Point => {
                assert!(points::are_built_in(), "{HOW_TO_BUILD}");
                let mut tour = Tour::new(extent.cycles).map_err(because)?;
                let mut world = World::new(tour.options(world::tiny()).start(), seed);
                let tally = repeat(self, extent, &mut world, |world| tour.visit(world));
                tour.finish();
                Ok(tally)
            }
            Self::PowerCut => {
                mounts::enter_namespace().map_err(because)?;
                let mut machine = Machine::new(seed).map_err(because)?;
                let mut world = World::new(machine.options(world::tiny()).start(), seed);
                let tally = repeat(self, extent, &mut world, |world| machine.cycle(world));
                println!("power: {:?}", machine.requests());
                Ok(tally)
            }
            Self::FullDisk => {
                mounts::enter_namespace().map_err(because)?;
                let mut sum = Tally { cycles: 0, acknowledged: 0 };
                while sum.cycles < extent.cycles {
                    let disk = full::SmallDisk::new().map_err(because)?;
                    let mut world = World::new(disk.options(world::small()).start(), seed + sum.cycles as u64);
                    ballast::prepare(&world);
                    let cycles = full::CYCLES_MAX.min(extent.cycles - sum.cycles);
                    let tally = repeat(self, Extent { cycles, ..extent }, &mut world, full::cycle);
                    sum = Tally { cycles: sum.cycles + cycles, acknowledged: sum.acknowledged + tally.acknowledged };
                }
                Ok(sum)
            }
            Self::Descriptors => {
                let mut world = World::new(few_descriptors(world::tiny()).start(), seed);
                Ok(repeat(self, extent, &mut world, run_out_of_descriptors))
            }
            Self::Memory => {
                let group = MemoryGroup::new().map_err(because)?;
                let mut world = World::new(group.options(world::small()).start(), seed);
                ballast::prepare(&world);
                Ok(repeat(self, extent, &mut world, |world| group.cycle(world)))
            }
            Self::Pause => {
                let mut world = World::new(world::tiny().start(), seed);
                Ok(repeat(self, extent, &mut world, |world| pause(world, extent.pause)))
            }
            Self::Clock => {
                assert!(points::are_built_in(), "{HOW_TO_BUILD}");
                let clock = Clock::new().map_err(because)?;
                let mut world = World::new(clock.options(world::tiny()).start(), seed);
                Ok(repeat(self, extent, &mut world, |world| clock.cycle(world)))
            }
        }
    }
}

/// Has a fault strike so often; then the broker stops, starts, and everything is compared once more.
fn repeat(fault: Fault, extent: Extent, world: &mut World, mut cycle: impl FnMut(&mut World)) -> Tally {
    let begun = Instant::now();
    for done in 1..=extent.cycles {
        cycle(world);
        if extent.told_every > 0 && done.is_multiple_of(extent.told_every) {
            let (records, seconds) = (world.acknowledged(), begun.elapsed().as_secs_f64());
            println!("{}: {done} of {} cycles, {records} records, {seconds:.0} s", fault.name(), extent.cycles);
        }
    }
    world.finish();
    Tally { cycles: extent.cycles, acknowledged: world.acknowledged() }
}
