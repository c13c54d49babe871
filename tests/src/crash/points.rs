//! The broker kills itself at a named instant: each step of a disk has one before it and one after it.
//!
//! The binary must have been built with the feature `crash-points` of corelog-engine, as a build of the whole workspace
//! with its tests is.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use corelog_engine::runtime::crash_points::{PASSED_VARIABLE, POINT_VARIABLE};
use nix::sys::signal::Signal;
use tempfile::NamedTempFile;

use super::END_MAX;
use super::world::{self, World};
use crate::harness::broker::{ANY_PORT, Options, binary, new_folder};

/// What is done to which files: all steps that a broker has, but for the space that is reserved ahead in large segments, and
/// [`RARE`] ones. Each is a point before it and one after it.
const DEEDS: &[&str] = &[
    // The identity of the data directory, in two copies.
    "open superblock a",
    "write superblock a",
    "sync superblock a",
    "open superblock b",
    "write superblock b",
    "sync superblock b",
    "sync data directory",
    "create metadata's folder",
    "create topics' folder",
    "create shard's folder",
    // The journals: a file is prepared, written to, and synced by the next start.
    "open journal",
    "allocate journal",
    "write journal",
    "write journal durably",
    "sync journal",
    "sync shard's folder",
    "open metadata journal",
    "allocate metadata journal",
    "write metadata journal",
    "write metadata journal durably",
    "sync metadata journal",
    "sync metadata's folder",
    // What lets journal files be used again.
    "open checkpoint",
    "write checkpoint",
    "sync checkpoint",
    "open metadata snapshot",
    "allocate metadata snapshot",
    "write metadata snapshot",
    "sync metadata snapshot",
    // Segments are written back, sealed, and removed.
    "create partition's folder",
    "sync partition's folder",
    "sync topics' folder",
    "open segment",
    "write segment",
    "write segment durably",
    "sync file system",
    "cut segment",
    "sync segment",
    "remove segment",
    "open index",
    "write index",
    "cut index",
    "sync index",
    "remove index",
    "open time index",
    "write time index",
    "cut time index",
    "sync time index",
    "remove time index",
    "open producers",
    "write producers",
    "cut producers",
    "sync producers",
    "remove producers",
    "open leader epochs",
    "write leader epochs",
    "cut leader epochs",
    "sync leader epochs",
    "open partition's identity",
    "write partition's identity",
    "cut partition's identity",
    "sync partition's identity",
    // Compaction puts a segment in the place of others.
    "open cleaned segment",
    "write cleaned segment",
    "cut cleaned segment",
    "sync cleaned segment",
    "rename cleaned segment",
    "remove cleaned segment",
    "open index of a cleaned segment",
    "write index of a cleaned segment",
    "cut index of a cleaned segment",
    "sync index of a cleaned segment",
    "rename index of a cleaned segment",
    "remove index of a cleaned segment",
    // A topic is deleted; the number of shards changes.
    "rename partition's folder",
    "remove deleted partition's folder",
    "remove shard's folder",
];

/// What only some starts do, after a kill at just the right moment: nobody can be sent there.
const RARE: &[&str] = &["remove partition's folder"];

/// The names of all points.
fn points() -> impl Iterator<Item = String> {
    let around = DEEDS.iter().flat_map(|deed| ["before", "after"].map(|moment| format!("{moment} {deed}")));
    around.chain(["amid remove deleted partition's folder".to_owned()])
}

/// So many rounds of load are written for a point to be reached, and as many more with each further try.
const ROUNDS: usize = 3;
/// So often a point is tried that is not reached.
const TRIES_MAX: usize = 15;
/// Once every point was reached at its first pass, any pass up to this one is tried.
const PASSES_MAX: usize = 40;

/// Whether the broker's binary has crash points.
///
/// # Panics
/// If there is no binary.
#[must_use]
pub fn are_built_in() -> bool {
    let found = Command::new("grep").args(["--quiet", "--fixed-strings", POINT_VARIABLE]).arg(binary()).status();
    found.expect("every system has grep").success()
}

/// A visit to every point, and then to any of them again.
pub struct Tour {
    /// Points that were not reached, and how often each was tried.
    left: VecDeque<(String, usize)>,
    /// Where brokers write which points they pass.
    passed: NamedTempFile,
}

impl Tour {
    /// Plans a tour. With fewer `cycles` than points, it visits an evenly spaced sample.
    ///
    /// # Errors
    /// There can be no file for it.
    pub fn new(cycles: usize) -> std::io::Result<Self> {
        let passed = tempfile::Builder::new().prefix("corelog-points-").tempfile()?;
        // An odd step alternates between the points before and after an operation.
        let step = (Self::len() / cycles.max(1)) | 1;
        Ok(Self { left: points().step_by(step).map(|point| (point, 0)).collect(), passed })
    }

    /// Lets these options have the broker say which points it passes.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.environment(PASSED_VARIABLE, self.passed.path().to_str().expect("a path that we named"))
    }

    /// How many points there are.
    #[must_use]
    pub fn len() -> usize {
        points().count()
    }

    /// Has a broker that runs end at the next point.
    ///
    /// # Panics
    /// If a promise is broken, or the point is not reached however often it is tried.
    pub fn visit(&mut self, world: &mut World) {
        let Some((point, tries)) = self.left.pop_front() else {
            let point = points().nth(world.random.below(Self::len())).expect("one of them");
            let pass = 1 + world.random.below(PASSES_MAX);
            visit(world, &point, pass, ROUNDS);
            return;
        };
        if !visit(world, &point, 1, ROUNDS * (tries + 1)) && !self.visit_first_start(&point) {
            match tries < TRIES_MAX {
                true => self.left.push_back((point, tries + 1)),
                // Some steps follow from a kill at the right moment only, so that it can be missed again and again.
                false => assert!(self.was_passed(&point), "`{point}` is never reached: is there still such a step?"),
            }
        }
    }

    /// Whether any broker came past a point and lived.
    fn was_passed(&self, point: &str) -> bool {
        let passed = std::fs::read_to_string(self.passed.path()).expect("the list of the points passed");
        passed.lines().any(|name| name == point)
    }

    /// Has a broker end at a point of its very first start, and the next start go on from there. Returns whether the point
    /// was reached.
    fn visit_first_start(&self, point: &str) -> bool {
        let folder = new_folder();
        let options = world::tiny().data_dir(&folder.path().join("data"));
        let deadly = self.options(options.clone()).environment(POINT_VARIABLE, &format!("{point}:1"));
        let Err(refusal) = deadly.try_start(new_folder(), ANY_PORT) else { return false };
        assert!(is_killed(refusal.status), "{point}: {refusal:?}");
        drop(options.try_start(new_folder(), ANY_PORT).expect("the next start makes what is missing"));
        true
    }

    /// Compares the list of points with what was passed.
    ///
    /// # Panics
    /// If a step has no point in the list.
    pub fn finish(&self) {
        let passed = std::fs::read_to_string(self.passed.path()).expect("the list of the points passed");
        let known: BTreeSet<String> = points().collect();
        let is_rare = |point: &str| RARE.iter().any(|deed| point.ends_with(deed));
        let unknown: BTreeSet<_> = passed.lines().filter(|point| !known.contains(*point) && !is_rare(point)).collect();
        assert!(unknown.is_empty(), "points that are missing in the list of crash_points.rs: {unknown:#?}");
    }
}

/// Has a broker that runs stop, start, and end at the how-many-eth pass of a point, wherever that is: while it starts,
/// under load, or while it stops. Returns whether it was reached. The broker runs afterwards.
fn visit(world: &mut World, point: &str, pass: usize, rounds: usize) -> bool {
    let cores = world.some_cores();
    world.broker.kill();
    world.broker.change_options(|options| options.cores(cores).environment(POINT_VARIABLE, &format!("{point}:{pass}")));
    let status = match world.broker.try_start_again() {
        Err(refusal) => refusal.status,
        Ok(()) if load(world, rounds) => Some(world.broker.stop()),
        Ok(()) => world.broker.await_end(END_MAX),
    };
    let is_reached = is_killed(status);
    let has_stopped = status.is_some_and(|status| status.success());
    assert!(is_reached || has_stopped, "{point}:{pass}: {status:?}; {}", world.broker.stderr());
    world.broker.change_options(|options| options.without_environment(POINT_VARIABLE));
    world.start_again();
    world.check();
    is_reached
}

/// Writes for so many rounds. Returns whether the broker is still there.
fn load(world: &mut World, rounds: usize) -> bool {
    (0..rounds).all(|_| {
        let Ok(mut clients) = world.clients() else { return false };
        let acks = world.random.below(60);
        let is_there = world.load(&mut clients, acks).is_ok();
        world.died(&mut clients);
        is_there
    })
}

fn is_killed(status: Option<ExitStatus>) -> bool {
    status.and_then(|status| status.signal()) == Some(Signal::SIGKILL as i32)
}
