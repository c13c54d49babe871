//! Differential test of the simulated disk: random I/O chains must give the same data, errors and listings as real
//! files.
//!
//! A script is generated while executing through blocking syscalls, because the valid steps depend on the open files.
//! It is then replayed on the simulated disk and through the reactor. `CORELOG_SEEDS` multiplies the number of scripts.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use corelog_adoption::Overlay;
use corelog_base::io::{Action, DirEntry, Disk, Event, FileId, IoError, OpId, OpenMode, Step};
use corelog_base::types::Now;
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{ShardSpec, run};
use corelog_engine::reactor::{Exit, ReactorConfig, StateMachine};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::ring::Features;
use corelog_engine::runtime::stop::{Stop, StopHandle};
use corelog_tests::harness::env_number;
use corelog_tests::sim::disk::{Advance, FaultDisk};
use corelog_tests::sim::random::Random;
use corelog_wire::buffer::AlignedBuf;

const SCRIPTS: u64 = 4;
const CHAINS: usize = 400;

/// The bytes that were read, or the position of the step that failed and its errno.
type Outcome = Result<Vec<Bytes>, (usize, i32)>;

/// An I/O chain and its reference result.
#[derive(Clone)]
struct RecordedChain {
    steps: Vec<Step>,
    outcome: Outcome,
    /// The directory listed after the chain.
    dir: &'static str,
    entries: Result<Vec<DirEntry>, i32>,
}

type Script = Vec<RecordedChain>;

/// File contents by path; `None` for directories.
type Tree = BTreeMap<String, Option<Vec<u8>>>;

fn step_and_errno(error: IoError) -> (usize, i32) {
    assert!(!error.what.is_empty());
    (error.step, error.errno)
}

fn list(disk: &mut impl Disk, dir: &str) -> Result<Vec<DirEntry>, i32> {
    let mut entries = disk.list(dir).map_err(|error| error.errno)?;
    entries.sort();
    Ok(entries)
}

fn step_by_step(disk: &mut impl Disk, steps: &[Step]) -> Outcome {
    let mut reads = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let bytes = disk.run(step.clone()).map_err(|error| step_and_errno(IoError { step: index, ..error }))?;
        if matches!(step, Step::Read { .. }) {
            reads.push(bytes);
        }
    }
    Ok(reads)
}

const FILES: [&str; 7] = ["a", "b", "d0/a", "d0/b", "d1/a", "d0/s/a", "a/b"];
const DIRECTORIES: [&str; 4] = ["d0", "d1", "d0/s", "d1/s"];
const LISTED: [&str; 9] = ["", "d0", "d1", "d0/s", "a", "b", "d0/a", "d1/a", "d1/s"];
const INVALID_PATHS: [&str; 7] = ["", "..", "../a", "/a", "a//b", "d0/", "none/a"];

/// Generates random steps, including failing ones.
struct ScriptGenerator<'a> {
    random: Random,
    root: &'a Path,
    block: usize,
    files: u64,
    open: BTreeMap<FileId, OpenMode>,
}

impl ScriptGenerator<'_> {
    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.random.below(from.len())]
    }

    /// Picks a file, a directory or, rarely, an invalid path.
    fn path(&mut self) -> String {
        match self.random.below(20) {
            0 => self.pick(&INVALID_PATHS),
            1..5 => self.pick(&DIRECTORIES),
            _ => self.pick(&FILES),
        }
        .to_owned()
    }

    fn bytes(&mut self, len: usize) -> Bytes {
        let mut buffer = AlignedBuf::with_capacity_and_align(len, self.block);
        // Whole blocks of zeros occur as well.
        let byte = self.random.below(4) as u8;
        buffer.pad_with_zeros_to(len);
        buffer.fill(byte);
        buffer.freeze()
    }

    fn chain(&mut self) -> Vec<Step> {
        (0..=self.random.below(4)).map(|_| self.step()).collect()
    }

    fn step(&mut self) -> Step {
        let open: Vec<_> = self.open.iter().map(|(file, mode)| (*file, *mode)).collect();
        if open.is_empty() || self.random.chance(40) {
            return self.path_step();
        }
        let chosen = open[self.random.below(open.len())];
        self.file_step(chosen)
    }

    fn path_step(&mut self) -> Step {
        let path = self.path();
        match self.random.below(12) {
            0..5 => {
                let mode = match self.random.below(5) {
                    // The broker never opens a directory for reading, so that is not modeled.
                    0 if !self.root.join(&path).is_dir() => OpenMode::READ,
                    1 if !self.root.join(&path).is_dir() => OpenMode::READ_BUFFERED,
                    2 => OpenMode::JOURNAL,
                    3 => OpenMode::BUFFERED,
                    _ => OpenMode::WRITE,
                };
                self.files += 1;
                Step::Open { file: FileId(self.files), path, mode }
            }
            5..7 => {
                let path = if self.random.chance(80) { self.pick(&DIRECTORIES).into() } else { path };
                Step::CreateDir { path, is_new: self.random.chance(50) }
            }
            7..9 => Step::Rename { from: path, to: self.path() },
            9 => Step::RemoveFile { path },
            // A removal that fails on a subdirectory has partial effects that depend on the file system.
            10 if self.random.chance(50) && !self.holds_directories(&path) => Step::RemoveDir { path },
            10 if self.random.chance(5) => Step::SyncDir { path },
            10 if self.random.chance(2) => Step::SyncAll { log_dir: 0 },
            _ => Step::RemoveFile { path: self.pick(&FILES).into() },
        }
    }

    /// Whether `path` contains a subdirectory and at least one other entry.
    fn holds_directories(&self, path: &str) -> bool {
        let entries: Vec<_> = std::fs::read_dir(self.root.join(path)).into_iter().flatten().flatten().collect();
        entries.len() > 1 && entries.iter().any(|entry| entry.path().is_dir())
    }

    fn file_step(&mut self, (file, mode): (FileId, OpenMode)) -> Step {
        let unit = if mode.direct { self.block } else { 1 + self.random.below(3_000) };
        let offset = (self.random.below(12) * unit) as u64;
        match self.random.below(if mode.write { 16 } else { 7 }) {
            // Syncs are slow, so keep them rare.
            0 if self.random.chance(10) => Step::Sync { file },
            0..6 => Step::Read { file, offset, len: (1 + self.random.below(12)) * unit },
            6 => Step::Close { file },
            7 => Step::Allocate { file, len: self.random.below(60_000) as u64 },
            8 => Step::SetLen { file, len: self.random.below(60_000) as u64 },
            _ => {
                let data = (0..self.random.below(4)).map(|_| (1 + self.random.below(3)) * unit).collect::<Vec<_>>();
                let data = data.into_iter().map(|len| self.bytes(len)).collect();
                Step::Write { file, offset, data, durable: self.random.chance(2) }
            }
        }
    }

    fn track_open_files(&mut self, steps: &[Step], outcome: &Outcome) {
        let done = outcome.as_ref().err().map_or(steps.len(), |(failed, _)| *failed);
        for step in &steps[..done] {
            match step {
                Step::Open { file, mode, .. } => drop(self.open.insert(*file, *mode)),
                Step::Close { file } => drop(self.open.remove(file)),
                _ => {}
            }
        }
    }
}

/// Whether a step closes a file or changes the directory structure.
fn invalidates_later_steps(step: &Step) -> bool {
    matches!(step, Step::Close { .. } | Step::CreateDir { .. } | Step::Rename { .. } | Step::RemoveDir { .. })
}

/// Makes a script and runs it through plain system calls.
fn record_script(root: &Path, seed: u64) -> (Script, usize) {
    let mut disk = DirectDisk::create(root).unwrap();
    let block = disk.block_size();
    let mut generator = ScriptGenerator { random: Random::new(seed), root, block, files: 0, open: BTreeMap::new() };
    let mut script = Script::new();
    for number in 0..CHAINS {
        // Steps are generated up front, so end the chain at the first one that could invalidate the rest.
        let mut steps = generator.chain();
        let valid_len = steps.iter().position(invalidates_later_steps).map_or(steps.len(), |changed| changed + 1);
        steps.truncate(valid_len);
        let outcome = step_by_step(&mut disk, &steps);
        generator.track_open_files(&steps, &outcome);
        let dir = LISTED[number % LISTED.len()];
        script.push(RecordedChain { steps, outcome, dir, entries: list(&mut disk, dir) });
    }
    (script, block)
}

fn tree(disk: &mut impl Disk, read: &dyn Fn(&str) -> Vec<u8>) -> Tree {
    let mut tree = Tree::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        for DirEntry { name, is_dir, len } in disk.list(&dir).unwrap() {
            let path = if dir.is_empty() { name } else { format!("{dir}/{name}") };
            if is_dir {
                dirs.push(path.clone());
            }
            let bytes = (!is_dir).then(|| read(&path));
            assert_eq!(bytes.as_ref().map_or(0, Vec::len) as u64, len, "{path}");
            tree.insert(path, bytes);
        }
    }
    tree
}

/// The first path at which two trees differ, and how.
fn difference(real: &Tree, other: &Tree) -> Option<String> {
    let path = real.keys().chain(other.keys()).find(|path| real.get(*path) != other.get(*path))?;
    let describe = |tree: &Tree| match tree.get(path) {
        None => "nothing".to_owned(),
        Some(None) => "a directory".to_owned(),
        Some(Some(bytes)) => format!("{} bytes", bytes.len()),
    };
    let at = match (real.get(path), other.get(path)) {
        (Some(Some(real)), Some(Some(other))) => real.iter().zip(other).position(|(real, other)| real != other),
        _ => None,
    };
    Some(format!("{path}: {} instead of {}, from {at:?} on", describe(other), describe(real)))
}

fn real_tree(root: &Path) -> Tree {
    tree(&mut DirectDisk::open(root).unwrap(), &|path| std::fs::read(root.join(path)).unwrap())
}

fn simulated_tree(disk: &mut FaultDisk) -> Tree {
    let copy = disk.clone();
    tree(disk, &|path| copy.bytes(path).unwrap())
}

/// State machine that submits the script's chains sequentially.
struct Replayer {
    script: std::vec::IntoIter<RecordedChain>,
    expected: Option<RecordedChain>,
    op: u64,
    seed: u64,
    stop: StopHandle,
}

impl Replayer {
    fn next(&mut self, actions: &mut Vec<Action>) {
        self.expected = self.script.next();
        match &self.expected {
            None => self.stop.stop(),
            Some(RecordedChain { steps, .. }) => {
                self.op += 1;
                actions.push(Action::Io { op: OpId(self.op), steps: steps.clone().into() });
            }
        }
    }
}

impl StateMachine for Replayer {
    type Message = ();

    fn handle(&mut self, _now: Now, event: Event<()>, actions: &mut Vec<Action>) {
        match event {
            Event::FreeSpace { .. } if self.op == 0 => self.next(actions),
            Event::Completed { op, result } => {
                assert_eq!(op, OpId(self.op));
                let RecordedChain { steps, outcome: expected, .. } =
                    self.expected.take().expect("one chain is in flight");
                let got = result.map_err(step_and_errno);
                assert!(got == expected, "seed {} on the ring: {steps:?}\n{got:?}\nfiles {expected:?}", self.seed);
                self.next(actions);
            }
            Event::Stop => actions.push(Action::Stopped),
            _ => {}
        }
    }

    fn poll(&mut self, _now: Now, _actions: &mut Vec<Action>) {}

    fn next_deadline_us(&self) -> Option<u64> {
        None
    }
}

fn replay_on_reactor(root: &Path, script: Script, seed: u64, features: Features) {
    let stop = Stop::new().unwrap();
    let replayer = Replayer { script: script.into_iter(), expected: None, op: 0, seed, stop: stop.handle() };
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let files = DirectDisk::create(root).unwrap().into_files();
    let shard = ShardSpec { machine: replayer, files, cpu: None };
    let exit =
        run(ReactorConfig { features, ..ReactorConfig::default() }, vec![listener], vec![shard], None, stop, || {})
            .unwrap();
    assert!(matches!(exit, Exit::Stopped(_)), "{exit:?}");
}

/// Runs `steps` as one chain on the simulated disk.
fn as_chain(disk: &mut FaultDisk, op: OpId, steps: Vec<Step>) -> Outcome {
    disk.submit(op, steps);
    loop {
        match disk.advance() {
            Advance::Stepped => {}
            Advance::Done(done, result) => {
                assert_eq!(done, op);
                return result.map_err(step_and_errno);
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Runs the steps that succeeded. The overlay does not model misuse.
fn replay_on_overlay(script: &Script, seed: u64) {
    let mut lower = FaultDisk::new(512, seed);
    let mut overlay = Overlay::new(&mut lower, &[""]).unwrap();
    for RecordedChain { steps, outcome, dir, entries } in script {
        let succeeded = outcome.as_ref().err().map_or(steps.len(), |(failed, _)| *failed);
        let reads = step_by_step(&mut overlay, &steps[..succeeded]).unwrap();
        assert!(outcome.as_ref().ok().is_none_or(|expected| reads == *expected), "seed {seed}: {steps:?}");
        assert!(entries.is_err() || list(&mut overlay, dir) == *entries, "seed {seed}: {steps:?}");
    }
    assert!(lower.paths().is_empty());
}

#[test]
fn simulated_disk_matches_real_files() {
    // Use the build directory, because the temporary directory may be a tmpfs.
    let program = std::env::current_exe().unwrap();
    let mut errors = BTreeMap::<i32, usize>::new();
    let times = env_number("CORELOG_SEEDS");
    for seed in 0..SCRIPTS * times.unwrap_or(1) {
        let dir = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let syscall_dir = dir.path().join("called");
        let reactor_dir = dir.path().join("ringed");
        let (script, block) = record_script(&syscall_dir, seed);
        let mut stepped = FaultDisk::new(block, seed);
        let mut chained = FaultDisk::new(block, seed);
        for (number, RecordedChain { steps, outcome: expected, dir, entries }) in script.iter().enumerate() {
            for got in [step_by_step(&mut stepped, steps), as_chain(&mut chained, OpId(number as u64), steps.clone())] {
                assert!(got == *expected, "seed {seed} chain {number}: {steps:?}\n{got:?}\nfiles {expected:?}");
            }
            let listed = list(&mut stepped, dir);
            assert!(listed == *entries, "seed {seed} chain {number}: {steps:?}\n{listed:?}\nfiles {entries:?}");
            if let Err((_, errno)) = expected {
                *errors.entry(*errno).or_default() += 1;
            }
        }
        let expected = real_tree(&syscall_dir);
        assert_eq!(difference(&expected, &simulated_tree(&mut stepped)), None, "seed {seed}");
        assert_eq!(difference(&expected, &simulated_tree(&mut chained)), None, "seed {seed}, chains");
        replay_on_overlay(&script, seed);
        let epoll = dir.path().join("epoll");
        corelog_harness::without_io_uring(|| replay_on_reactor(&epoll, script.clone(), seed, Features::EPOLL));
        assert_eq!(difference(&expected, &real_tree(&epoll)), None, "seed {seed}, epoll");
        replay_on_reactor(&reactor_dir, script, seed, Features::NEWEST);
        assert_eq!(difference(&expected, &real_tree(&reactor_dir)), None, "seed {seed}, on the ring");
    }
    let seen: Vec<i32> = errors.keys().copied().collect();
    // ENOENT, EWOULDBLOCK, EEXIST, ENOTDIR, EISDIR, EINVAL, ENOTEMPTY
    assert_eq!(seen, [2, 11, 17, 20, 21, 22, 39], "errno coverage: {errors:?}");
}
