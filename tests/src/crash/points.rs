//! Crash point tests: the broker kills itself just before or after a named disk operation.
//!
//! Requires a development build of the broker.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use corelog_engine::runtime::crash_points::{HIT_LOG_VARIABLE, POINT_VARIABLE};
use nix::sys::signal::Signal;
use tempfile::NamedTempFile;

use super::EXIT_TIMEOUT;
use super::model::TOPIC;
use super::world::{self, World};
use crate::harness::broker::{ANY_PORT, Options, binary, new_work_dir};
use crate::harness::client::{Client, batch_of_size};

/// All disk operations except the [`RARE`] ones. Each has a point before and after it.
const OPERATIONS: &[&str] = &[
    // The identity of the data directory, in two copies.
    "open superblock a",
    "write superblock a",
    "sync superblock a",
    "open superblock b",
    "write superblock b",
    "sync superblock b",
    "sync data directory",
    "create metadata directory",
    "create topics directory",
    "create topics marker",
    "rename topics marker",
    "create shard directory",
    // Journal files are preallocated, written, and synced during recovery.
    "open journal",
    "allocate journal",
    "write journal",
    "dsync-write journal",
    "sync journal",
    "sync shard directory",
    "open metadata journal",
    "allocate metadata journal",
    "write metadata journal",
    "dsync-write metadata journal",
    "sync metadata journal",
    "sync metadata directory",
    // The files of the backlog are archived, and a change of the shard count adds its extent lists.
    "create archive",
    "sync archive",
    "open vacancy marker",
    "remove vacancy marker",
    "rename journal",
    "open archived journal",
    "write archived journal",
    "truncate archived journal",
    "sync archived journal",
    "remove archived journal",
    // Checkpoints and snapshots, which release journal files.
    "open checkpoint",
    "write checkpoint",
    "sync checkpoint",
    "open metadata snapshot",
    "allocate metadata snapshot",
    "write metadata snapshot",
    "sync metadata snapshot",
    // Segments are preallocated, written, sealed, and removed.
    "create partition directory",
    "sync partition directory",
    "sync topics directory",
    "open segment",
    "allocate segment",
    "write segment",
    "dsync-write segment",
    "sync file system",
    "truncate segment",
    "sync segment",
    "remove segment",
    "open index",
    "write index",
    "truncate index",
    "sync index",
    "remove index",
    "open time index",
    "write time index",
    "truncate time index",
    "sync time index",
    "remove time index",
    "open producer snapshot",
    "write producer snapshot",
    "truncate producer snapshot",
    "sync producer snapshot",
    "remove producer snapshot",
    "open leader epoch checkpoint",
    "write leader epoch checkpoint",
    "truncate leader epoch checkpoint",
    "sync leader epoch checkpoint",
    "open partition metadata",
    "write partition metadata",
    "truncate partition metadata",
    "sync partition metadata",
    // Compaction.
    "open cleaned segment",
    "write cleaned segment",
    "truncate cleaned segment",
    "sync cleaned segment",
    "rename cleaned segment",
    "remove cleaned segment",
    "open cleaned index",
    "write cleaned index",
    "truncate cleaned index",
    "sync cleaned index",
    "rename cleaned index",
    "remove cleaned index",
    // A topic is deleted; the number of shards changes.
    "rename partition directory",
    "remove deleted partition directory",
    "remove shard directory",
];

/// Points that cannot be reached reliably.
const RARE: &[&str] = &[
    // These occur only after specific crashes.
    "before remove partition directory",
    "during remove partition directory",
    "after remove partition directory",
    // These have no effect under this load.
    "before remove transaction index",
    "after remove transaction index",
    // Only a write above 1 MiB has a point between its pieces. A checkpoint grows that large late in a long run.
    "during write checkpoint",
    // A journal shrinks only in a broker that has run for a minute.
    "before truncate journal",
    "after truncate journal",
];

/// The names of all points.
fn points() -> impl Iterator<Item = String> {
    let around =
        OPERATIONS.iter().flat_map(|operation| ["before", "after"].map(|phase| format!("{phase} {operation}")));
    around.chain(["during remove deleted partition directory".to_owned()])
}

/// Rounds of load per attempt to reach a point, multiplied by the attempt number.
const ROUNDS: usize = 3;
/// Maximum retries per point.
const TRIES_MAX: usize = 15;
/// Highest hit count chosen for random points after the first sweep.
const PASSES_MAX: usize = 40;

/// Whether the broker's binary has crash points.
///
/// # Panics
/// If there is no binary.
#[must_use]
pub fn are_built_in() -> bool {
    let found = Command::new("grep").args(["--quiet", "--fixed-strings", POINT_VARIABLE]).arg(binary()).status();
    found.expect("run grep").success()
}

/// Crashes the broker at each point once, then at random points.
pub struct CrashPointSweep {
    /// Points not yet reached, with their attempt counts.
    pending: VecDeque<(String, usize)>,
    /// The file in which brokers log the points they pass.
    passed: NamedTempFile,
}

impl CrashPointSweep {
    /// Plans a sweep. With fewer `cycles` than points, it visits an evenly spaced sample.
    ///
    /// # Errors
    /// If the temporary file cannot be created.
    pub fn new(cycles: usize) -> std::io::Result<Self> {
        let passed = tempfile::Builder::new().prefix("corelog-points-").tempfile()?;
        // An odd step alternates between the points before and after an operation.
        let step = (Self::len() / cycles.max(1)) | 1;
        Ok(Self { pending: points().step_by(step).map(|point| (point, 0)).collect(), passed })
    }

    /// Makes the broker log the points it passes.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.environment(HIT_LOG_VARIABLE, self.passed.path().to_str().expect("UTF-8 path"))
    }

    /// Returns the number of crash points.
    #[must_use]
    pub fn len() -> usize {
        points().count()
    }

    /// Crashes the broker at the next point.
    ///
    /// # Panics
    /// If an invariant is violated or the point is unreachable.
    pub fn visit(&mut self, world: &mut World) {
        let Some((point, tries)) = self.pending.pop_front() else {
            let point = points().nth(world.random.below(Self::len())).expect("index is in range");
            let pass = 1 + world.random.below(PASSES_MAX);
            visit(world, &point, pass, ROUNDS);
            return;
        };
        if point.ends_with("allocate segment") {
            return visit_preallocation(&point);
        }
        if !visit(world, &point, 1, ROUNDS * (tries + 1)) && !self.visit_first_start(&point) {
            match tries < TRIES_MAX {
                true => self.pending.push_back((point, tries + 1)),
                // Some operations depend on the timing of an earlier crash, so accept a pass in any run.
                false => assert!(self.was_passed(&point), "crash point `{point}` was never reached"),
            }
        }
    }

    /// Returns true if any broker has logged `point`.
    fn was_passed(&self, point: &str) -> bool {
        let passed = std::fs::read_to_string(self.passed.path()).expect("read the crash point log");
        passed.lines().any(|name| name == point)
    }

    /// Tries to crash at `point` while initializing a new data directory, then restarts. Returns whether the point was
    /// reached.
    fn visit_first_start(&self, point: &str) -> bool {
        let dir = new_work_dir();
        let options = world::tiny().data_dir(&dir.path().join("data"));
        let armed = self.options(options.clone()).environment(POINT_VARIABLE, &format!("{point}:1"));
        let Err(failure) = armed.try_start(new_work_dir(), ANY_PORT) else { return false };
        assert!(is_killed(failure.status), "{point}: {failure:?}");
        drop(options.try_start(new_work_dir(), ANY_PORT).expect("restart after interrupted initialization"));
        true
    }

    /// Checks that the list of crash points is complete.
    ///
    /// # Panics
    /// If a broker passed an unlisted point.
    pub fn finish(&self) {
        let passed = std::fs::read_to_string(self.passed.path()).expect("read the crash point log");
        let known: BTreeSet<String> = points().chain(RARE.iter().map(|&point| point.to_owned())).collect();
        let unknown: BTreeSet<_> = passed.lines().filter(|point| !known.contains(*point)).collect();
        assert!(unknown.is_empty(), "unlisted crash points: {unknown:#?}");
    }
}

/// Runs the broker through recovery, load and shutdown, armed to crash at hit number `pass` of `point`. Then restarts
/// and checks it. Returns whether the point was reached.
fn visit(world: &mut World, point: &str, pass: usize, rounds: usize) -> bool {
    let cores = world.random_core_count();
    world.broker.kill();
    world.broker.change_options(|options| options.cores(cores).environment(POINT_VARIABLE, &format!("{point}:{pass}")));
    let status = match world.broker.try_restart() {
        Err(failure) => failure.status,
        Ok(()) if load(world, rounds) => Some(world.broker.stop()),
        Ok(()) => world.broker.wait_for_exit(EXIT_TIMEOUT),
    };
    let is_reached = is_killed(status);
    let has_stopped = status.is_some_and(|status| status.success());
    assert!(is_reached || has_stopped, "{point}:{pass}: {status:?}; {}", world.broker.stderr());
    world.broker.change_options(|options| options.without_environment(POINT_VARIABLE));
    world.restart();
    world.check();
    is_reached
}

/// Crashes a separate broker at `point` while a segment with records grows, then restarts and checks it. The writes of the
/// [`World`] are too small to preallocate.
fn visit_preallocation(point: &str) {
    const BATCHES_MAX: i64 = 200;
    let batch = |offset: i64| batch_of_size((512 << 10) + offset as usize);

    let mut broker = world::large().environment(POINT_VARIABLE, &format!("{point}:2")).start();
    let mut client = Client::connect(broker.address()).expect("connect");
    assert!(client.create_topic(TOPIC, 1).expect("response").is_none());

    let mut acknowledged = 0;
    while let Ok(produced) = client.produce(TOPIC, 0, Some(&batch(acknowledged))) {
        assert!(produced.error.is_none(), "{point}: {:?}", produced.error);
        acknowledged += 1;
        assert!(acknowledged < BATCHES_MAX, "crash point `{point}` was never reached");
    }
    assert!(is_killed(broker.wait_for_exit(EXIT_TIMEOUT)), "{point}: {}", broker.stderr());
    assert!(acknowledged > 0, "{point}: no record was at stake");

    broker.change_options(|options| options.without_environment(POINT_VARIABLE));
    broker.restart();
    let mut client = Client::connect(broker.address()).expect("connect");
    for offset in 0..acknowledged {
        client.assert_stored(TOPIC, 0, offset, &batch(offset));
    }
}

/// Produces for `rounds` rounds. Returns false if the broker died.
fn load(world: &mut World, rounds: usize) -> bool {
    (0..rounds).all(|_| {
        let Ok(mut clients) = world.clients() else { return false };
        let acks = world.random.below(60);
        let is_alive = world.load(&mut clients, acks).is_ok();
        world.drain_after_crash(&mut clients);
        is_alive
    })
}

fn is_killed(status: Option<ExitStatus>) -> bool {
    status.and_then(|status| status.signal()) == Some(Signal::SIGKILL as i32)
}
