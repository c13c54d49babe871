//! Fault-injecting in-memory [`Disk`] that loses, tears and reorders unsynced writes.
//!
//! Invariants:
//! - Only the durability that a completed step guarantees is sure to survive [`FaultDisk::restart`].
//! - An incomplete step may take partial effect.
//! - Misuse by the shard (unaligned direct I/O, an unknown or reused file id) panics.
//!
//! Steps run synchronously through [`Disk`], or as asynchronous chains. [`FaultDisk::advance_to`] completes steps in
//! virtual time order, [`FaultDisk::advance`] in random order. Each completion is a *boundary* at which
//! [`FaultDisk::cut_at`] can cut the power.
//!
//! # Fault model
//!
//! The `content` and `namespace` modules define the effects of a power cut, and `page_cache` those of buffered
//! reads. [`FaultDisk::inject`] fails specific steps,
//! [`FaultDisk::set_capacity`] limits space, and [`FaultDisk::add_fault_rate`] enables a random [`FaultKind`].
//!
//! | Fault | A single broker must |
//! |---|---|
//! | power cut, stall, disk full, reported error or short write | lose no acknowledged data |
//! | failed sync | acknowledge none of the affected writes, exit, and recover after a power cut |
//! | transient bit flip or short read | serve no bad data and lose nothing |
//! | bit rot, lost or misdirected write | detect it before serving the data or dropping its other copy |
//!
//! The last class loses data if it hits the only copy: a sealed segment, or the journal before write-back. The broker
//! must then report the corruption. Redundant data (superblocks, checkpoints, segments still in the journal) and
//! derived data (indexes, snapshots) must be recovered. Two faults can destroy both copies, and the loss of the entire
//! last journal commit is undetectable, so tests should corrupt one class of files at a time.

mod content;
mod faults;
mod latency;
mod limits;
mod namespace;
pub mod objects;
mod page_cache;
pub mod random;
mod rate_limit;
mod space;
mod steps;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_base::io::{DirEntry, Disk, ENOENT, FileId, FileSystem, IoError, OpId, OpenMode, Step};

use self::content::{File, Files, PowerCutStats};
use self::faults::FaultInjector;
pub use self::faults::{Fault, FaultKind, FaultRate};
use self::latency::LatencyModel;
pub use self::limits::Limits;
use self::namespace::{Names, Namespace, Node, parent};
use self::page_cache::PageCache;
pub use self::page_cache::SEND_OVERWRITTEN;
use self::random::Random;
pub use self::rate_limit::{RateLimit, RateLimiter};
use self::space::Space;

/// `ESHUTDOWN`, returned by every step after a power cut.
pub const POWER_IS_OFF: i32 = 108;

/// Number of recent file ids tracked to detect reuse.
const USED_IDS_MAX: usize = 4096;
/// Number of unlinked files that triggers garbage collection.
const UNUSED_MAX: usize = 64;

/// The kinds of steps that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// [`Step::Open`]
    Open,
    /// [`Step::Close`] and [`Step::Share`]
    Close,
    /// [`Step::Write`]
    Write,
    /// [`Step::Read`]
    Read,
    /// [`Step::Sync`] and [`Step::SyncAll`]
    Sync,
    /// [`Step::SyncDir`]
    SyncDir,
    /// [`Step::Allocate`]
    Allocate,
    /// [`Step::SetLen`]
    SetLen,
    /// [`Step::CreateDir`]
    CreateDir,
    /// [`Step::Rename`]
    Rename,
    /// [`Step::RemoveFile`] and [`Step::RemoveDir`]
    Remove,
}

/// The result of [`FaultDisk::advance`].
#[derive(Debug)]
pub enum Advance {
    /// No step is due.
    Idle,
    /// A step completed and its chain has more.
    Stepped,
    /// A chain ended.
    Done(OpId, Result<Vec<Bytes>, IoError>),
    /// The power is off.
    PowerOff,
}

#[derive(Clone, Debug)]
struct OpenFile {
    inode: usize,
    path: String,
    mode: OpenMode,
}

#[derive(Clone, Debug)]
struct Chain {
    op: OpId,
    /// Remaining steps, starting with the one in progress.
    steps: std::vec::IntoIter<Step>,
    done: usize,
    began: u64,
    /// When the current step completes.
    due_us: u64,
    read: Vec<Bytes>,
}

impl Chain {
    fn current(&self) -> &Step {
        self.steps.as_slice().first().expect("a chain in flight has a step")
    }
}

/// A simulated disk and file system. Clones are copy-on-write.
#[derive(Clone, Debug)]
pub struct FaultDisk {
    block: usize,
    random: Random,
    files: Files,
    /// Free inodes.
    unused: Vec<usize>,
    /// Files unlinked since the last garbage collection.
    unlinked: usize,
    names: Namespace,
    open: BTreeMap<FileId, OpenFile>,
    used_ids: BTreeSet<FileId>,
    allows_id_reuse: bool,
    locks: BTreeSet<usize>,
    chains: Vec<Chain>,
    /// Steps run through [`Disk`] that the power cut interrupted.
    interrupted: Vec<Step>,
    cache: PageCache,
    faults: FaultInjector,
    space: Space,
    limits: Option<Limits>,
    latency: LatencyModel,
    /// Virtual time.
    now_us: u64,
    /// Logical clock that orders writes and syncs; ticks once per step.
    clock: u64,
    boundaries: u64,
    cut_at: Option<u64>,
    is_off: bool,
}

impl FaultDisk {
    /// An empty disk with blocks of `block` bytes.
    pub fn new(block: usize, seed: u64) -> Self {
        assert!(block.is_power_of_two() && block >= 512, "invalid block size {block}");
        Self {
            block,
            random: Random::new(seed),
            files: Files::default(),
            unused: Vec::new(),
            unlinked: 0,
            names: Namespace::default(),
            open: BTreeMap::new(),
            used_ids: BTreeSet::new(),
            allows_id_reuse: false,
            locks: BTreeSet::new(),
            chains: Vec::new(),
            interrupted: Vec::new(),
            cache: PageCache::default(),
            faults: FaultInjector::new(seed),
            space: Space::default(),
            limits: None,
            latency: LatencyModel::new(seed),
            now_us: 0,
            clock: 0,
            boundaries: 0,
            cut_at: None,
            is_off: false,
        }
    }

    /// Cuts the power once `boundary` steps have completed, just before the next would.
    pub fn cut_at(&mut self, boundary: u64) {
        self.cut_at = Some(boundary);
    }

    /// Lets file ids be used again until the next restart. That is safe for a process without steps in flight.
    pub fn allow_id_reuse(&mut self) {
        self.allows_id_reuse = true;
    }

    /// Returns the number of completed steps.
    pub fn boundaries(&self) -> u64 {
        self.boundaries
    }

    /// Whether the power was cut.
    pub fn is_off(&self) -> bool {
        self.is_off
    }

    /// Returns the number of chains in flight.
    pub fn in_flight(&self) -> usize {
        self.chains.len()
    }

    /// Returns the kinds of the steps in progress.
    pub fn kinds_in_flight(&self) -> Vec<StepKind> {
        self.chains.iter().map(|chain| kind(chain.current())).collect()
    }

    /// Starts the chain of an [`corelog_base::io::Action::Io`].
    pub fn submit(&mut self, op: OpId, steps: impl IntoIterator<Item = Step>) {
        self.submit_at(self.now_us, op, steps);
    }

    /// Like [`FaultDisk::submit`], but first advances the clock to `now_us`.
    pub fn submit_at(&mut self, now_us: u64, op: OpId, steps: impl IntoIterator<Item = Step>) {
        let steps: Vec<Step> = steps.into_iter().collect();
        assert!(!steps.is_empty(), "a chain is never empty");
        assert!(self.chains.iter().all(|chain| chain.op != op), "{op:?} is in flight already");
        self.now_us = self.now_us.max(now_us);
        let due_us = self.end_us(&steps[0]);
        let steps = steps.into_iter();
        self.chains.push(Chain { op, steps, done: 0, began: self.clock, due_us, read: Vec::new() });
    }

    /// When the next step completes; `None` when nothing is in flight or the power is off.
    pub fn next_completion_us(&self) -> Option<u64> {
        if self.is_off { None } else { self.chains.iter().map(|chain| chain.due_us).min() }
    }

    /// Completes the steps due by `now_us`, stopping when a chain ends. Call it until it returns [`Advance::Idle`].
    pub fn advance_to(&mut self, now_us: u64) -> Advance {
        self.close_released();
        loop {
            let due = self.chains.iter().enumerate().map(|(index, chain)| (chain.due_us, index));
            let Some((due_us, index)) = due.min().filter(|(due_us, _)| *due_us <= now_us) else {
                self.now_us = self.now_us.max(now_us);
                return Advance::Idle;
            };
            if self.power_fails() {
                return Advance::PowerOff;
            }
            self.now_us = self.now_us.max(due_us);
            match self.complete_step(index) {
                Advance::Stepped => {}
                ended => return ended,
            }
        }
    }

    /// Returns the virtual time, which [`Disk::run`] also advances.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Completes the current step of a chain drawn at random.
    pub fn advance(&mut self) -> Advance {
        self.close_released();
        if self.chains.is_empty() {
            return Advance::Idle;
        }
        if self.power_fails() {
            return Advance::PowerOff;
        }
        let index = self.random.below(self.chains.len());
        self.complete_step(index)
    }

    /// Completes the current step of a chain.
    fn complete_step(&mut self, index: usize) -> Advance {
        let chain = &mut self.chains[index];
        let began = chain.began;
        let step = chain.steps.next().expect("a chain in flight has a step");
        let outcome = self.complete(&step, began);
        let chain = &mut self.chains[index];
        match outcome {
            Ok(bytes) if matches!(step, Step::Read { .. } | Step::Share { .. }) => chain.read.push(bytes),
            Ok(_) => {}
            Err(mut error) => {
                error.step = chain.done;
                let chain = self.chains.swap_remove(index);
                return Advance::Done(chain.op, Err(error));
            }
        }
        chain.done += 1;
        chain.began = self.clock;
        let steps = std::mem::take(&mut chain.steps);
        let Some(next) = steps.as_slice().first() else {
            let chain = self.chains.swap_remove(index);
            return Advance::Done(chain.op, Ok(chain.read));
        };
        let due_us = self.end_us(next);
        let chain = &mut self.chains[index];
        chain.steps = steps;
        chain.due_us = due_us;
        Advance::Stepped
    }

    /// Returns the disk as it would be after a power cut. `seed` decides which unsynced changes survive.
    pub fn restart(&self, seed: u64) -> Self {
        let mut disk = self.clone();
        disk.random = Random::new(seed);
        disk.faults.restart(seed);
        for step in self.chains.iter().map(Chain::current).chain(&self.interrupted) {
            disk.clock += 1;
            // Apply steps in progress as unsynced changes.
            match step {
                Step::Write { file, offset, data, .. } => drop(disk.write(*file, *offset, data, false)),
                Step::Sync { .. } | Step::SyncAll { .. } | Step::SyncDir { .. } => {}
                step => drop(disk.perform(step, self.clock)),
            }
        }
        let mut cut = PowerCutStats::default();
        disk.files.power_cut(&mut disk.random, &mut cut);
        cut.names = disk.names.power_cut(&mut disk.random);
        disk.faults.record_power_cut(&cut);
        disk.cache.reset(true);
        disk.reset_process_state();
        disk
    }

    /// Returns the disk as it would be after `SIGKILL`. Unsynced changes stay visible and volatile, and each step in
    /// progress may complete.
    pub fn kill(&self, seed: u64) -> Self {
        let mut disk = self.clone();
        disk.random = Random::new(seed);
        disk.faults.restart(seed);
        for chain in &self.chains {
            if disk.random.chance(50) {
                let _ = disk.perform(chain.current(), chain.began);
            }
        }
        disk.reset_process_state();
        disk
    }

    fn reset_process_state(&mut self) {
        self.open.clear();
        self.cache.reset(false);
        self.used_ids.clear();
        self.allows_id_reuse = false;
        self.locks.clear();
        self.chains.clear();
        self.interrupted.clear();
        self.space.invalidate();
        self.boundaries = 0;
        self.cut_at = None;
        self.is_off = false;
    }

    /// The paths of all files.
    pub fn paths(&self) -> Vec<String> {
        self.names.visible.iter().filter(|(_, node)| **node != Node::Dir).map(|(path, _)| path.to_string()).collect()
    }

    /// Returns the path at which a file was opened.
    ///
    /// # Panics
    /// If the file is not open.
    pub fn path_of(&self, file: FileId) -> &str {
        &self.opened(file).path
    }

    /// A file's bytes as the process sees them.
    pub fn bytes(&self, path: &str) -> Option<Vec<u8>> {
        let file = &self.files[self.inode(path)?];
        Some(file.read(0, file.len() as usize))
    }

    /// Durably creates or replaces a file, bypassing the fault model.
    pub fn replace(&mut self, path: &str, bytes: &[u8]) {
        let file = File::with_contents(self.block, bytes);
        if let Some(inode) = self.inode(path) {
            self.files[inode] = file;
            return self.cache.remove(inode);
        }
        let inode = self.add(file);
        let mut names: Names = (*self.names.visible).clone();
        let mut dir = parent(path);
        while !dir.is_empty() {
            names.insert(dir.into(), Node::Dir);
            dir = parent(dir);
        }
        names.insert(path.into(), Node::File(inode));
        self.names = Namespace::synced(names);
    }

    /// Durably modifies a file.
    pub fn corrupt(&mut self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.bytes(path).unwrap_or_else(|| panic!("{path} not found"));
        change(&mut bytes);
        self.replace(path, &bytes);
    }

    /// Durably removes a file.
    pub fn erase(&mut self, path: &str) {
        let mut names: Names = (*self.names.visible).clone();
        assert!(names.remove(path).is_some(), "{path} not found");
        self.names = Namespace::synced(names);
    }

    /// Holds the lock of a file, as another process would.
    pub fn lock(&mut self, path: &str) {
        let inode = self.inode(path).unwrap_or_else(|| panic!("{path} not found"));
        self.locks.insert(inode);
    }

    /// Releases a lock taken by [`Self::lock`].
    pub fn unlock(&mut self, path: &str) {
        let inode = self.inode(path).unwrap_or_else(|| panic!("{path} not found"));
        self.locks.remove(&inode);
    }

    fn inode(&self, path: &str) -> Option<usize> {
        match self.names.visible.get(path) {
            Some(Node::File(inode)) => Some(*inode),
            _ => None,
        }
    }

    /// Whether the power is off, or goes off at this boundary.
    fn power_fails(&mut self) -> bool {
        self.is_off |= self.cut_at.is_some_and(|cut| self.boundaries >= cut);
        self.is_off
    }

    /// Completes a step that started at `began`, applying any fault.
    fn complete(&mut self, step: &Step, began: u64) -> Result<Bytes, IoError> {
        self.boundaries += 1;
        self.clock += 1;
        let outcome = match self.faults.triggers(step, &self.open) {
            None => self.perform(step, began),
            Some(fault) => self.perform_with_fault(fault, step, began),
        };
        if let Step::Write { .. } = step {
            self.faults.record_write(&path(step, &self.open), outcome.is_err());
        }
        outcome.map_err(|errno| IoError { step: 0, errno, what: self.describe(step) })
    }

    fn describe(&self, step: &Step) -> String {
        format!("{:?} of {}", kind(step), path(step, &self.open))
    }
}

/// Returns the path that a step operates on.
fn path<'a>(step: &'a Step, open: &'a BTreeMap<FileId, OpenFile>) -> Cow<'a, str> {
    match step {
        Step::Open { path, .. }
        | Step::SyncDir { path }
        | Step::CreateDir { path, .. }
        | Step::RemoveFile { path }
        | Step::RemoveDir { path }
        | Step::Rename { from: path, .. } => Cow::Borrowed(path),
        Step::SyncAll { .. } => Cow::Borrowed("everything"),
        Step::Close { file }
        | Step::Share { file }
        | Step::Write { file, .. }
        | Step::Read { file, .. }
        | Step::Sync { file }
        | Step::Allocate { file, .. }
        | Step::SetLen { file, .. } => match open.get(file) {
            Some(opened) => Cow::Borrowed(&opened.path),
            None => Cow::Owned(format!("{file:?}")),
        },
    }
}

fn kind(step: &Step) -> StepKind {
    match step {
        Step::Open { .. } => StepKind::Open,
        Step::Close { .. } | Step::Share { .. } => StepKind::Close,
        Step::Write { .. } => StepKind::Write,
        Step::Read { .. } => StepKind::Read,
        Step::Sync { .. } | Step::SyncAll { .. } => StepKind::Sync,
        Step::SyncDir { .. } => StepKind::SyncDir,
        Step::Allocate { .. } => StepKind::Allocate,
        Step::SetLen { .. } => StepKind::SetLen,
        Step::CreateDir { .. } => StepKind::CreateDir,
        Step::Rename { .. } => StepKind::Rename,
        Step::RemoveFile { .. } | Step::RemoveDir { .. } => StepKind::Remove,
    }
}

impl Disk for FaultDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        if self.power_fails() {
            let what = self.describe(&step);
            if self.interrupted.is_empty() {
                self.interrupted.push(step);
            }
            return Err(IoError { step: 0, errno: POWER_IS_OFF, what });
        }
        let began = self.clock;
        let end_us = self.end_us(&step);
        let outcome = self.complete(&step, began);
        self.now_us = end_us;
        outcome
    }

    fn file_system(&self, log_dir: u8) -> FileSystem {
        FileSystem::on(self.device_of(log_dir) as u64)
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        let error = |errno| Err(IoError { step: 0, errno, what: format!("list of {path}") });
        match self.check_dir(path) {
            _ if self.is_off => return error(POWER_IS_OFF),
            Err(ENOENT) => return Ok(Vec::new()),
            Err(errno) => return error(errno),
            Ok(()) => {}
        }
        let entry = |(name, node): (&str, Node)| DirEntry {
            name: name.rsplit('/').next().unwrap_or(name).to_owned(),
            is_dir: node == Node::Dir,
            len: match node {
                Node::Dir => 0,
                Node::File(inode) => self.files[inode].len(),
            },
        };
        Ok(self.names.children(path).map(entry).collect())
    }

    fn block_size(&self) -> usize {
        self.block
    }
}
