//! The disk that lies: an in-memory [`Disk`] that loses, tears and reorders everything that was not synced, and does
//! worse when it is told to.
//!
//! Owns open files, locks, chains in flight, virtual time, and the moment of the power cut. What may happen to bytes and
//! names is in `content` and `namespace`, what a step does in `steps`. Invariants:
//! - What a step promises when it completes, and nothing more, survives [`FaultDisk::restart`].
//! - A step that was begun and has not completed may leave any part of itself behind.
//! - Misuse by the shard (an unaligned direct write, an unknown file, a file id used twice) is a panic: it is our bug,
//!   whatever a real disk would make of it.
//!
//! Steps run at once through [`Disk`], or as chains: [`FaultDisk::submit_at`] begins the first step of one, and
//! [`FaultDisk::advance_to`] completes what is due, in the order of virtual time, which is any order between chains. Where
//! a test has no time, [`FaultDisk::submit`] and [`FaultDisk::advance`] complete the step of a chain drawn at random. The
//! completion of a step is a *boundary*; [`FaultDisk::cut_at`] cuts the power just before one.
//!
//! # Fault model
//!
//! Always: at a power cut, of what was not synced each block is lost, kept, or an older version, and a recycled file shows
//! there what it held in its earlier use; of the names in a directory, the changes up to some point are kept. With
//! [`FaultDisk::inject`] certain steps fail, with [`FaultDisk::set_capacity`] there is no space, and with
//! [`FaultDisk::expose`] a [`Mishap`] strikes by chance. [`FaultDisk::counts`] says what has really happened.
//!
//! What a broker alone on this disk can be held to:
//!
//! | fault | it must |
//! |---|---|
//! | power cut; stall; no space; an error or a short write that is reported | lose nothing that was acknowledged |
//! | failed sync | acknowledge nothing that it was to cover, end, and start again from what a power cut leaves: until then the process sees bytes that are not there |
//! | flipped or short read, which the next read does not show | never serve it; lose nothing |
//! | rot, lost write, misdirected write (it spoils two places) | notice each before it serves the bytes or drops the other copy of them |
//!
//! The last kind cannot be survived where it strikes the only copy of acknowledged data: a sealed segment, or the journal
//! before write-back. There the broker names what is damaged and serves none of it; other nodes have it. Where there is
//! another copy (superblocks, checkpoints, segments that the journal still covers) or the file can be derived (indexes,
//! snapshots), nothing may be lost. Two such faults at once may take both copies, and the newest commit of a journal that
//! was lost whole looks as if it had never been written: a run that demands more exposes one kind of path at a time.

mod faults;
mod latency;
mod space;
mod steps;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_shard::io::{DirEntry, Disk, ENOENT, FileId, FileRange, IoError, OpId, OpenMode, Step};

use self::faults::Trouble;
pub use self::faults::{Fault, Hazard, Mishap};
use self::latency::Pace;
use self::space::Space;
use super::content::{Cut, File, Files};
use super::namespace::{Names, Namespace, Node, parent};
use super::random::Random;

/// The error of every step after the power went: `ESHUTDOWN`.
pub const POWER_IS_OFF: i32 = 108;

/// How many of the newest file ids are remembered, to see that none is used twice.
const USED_IDS_MAX: usize = 4096;
/// Unused files that are kept before somebody looks for them.
const UNUSED_MAX: usize = 64;

/// The kinds of steps that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// [`Step::Open`]
    Open,
    /// [`Step::Close`]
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

/// What [`FaultDisk::advance`] did.
#[derive(Debug)]
pub enum Advance {
    /// Nothing is in flight, or nothing of it is due.
    Idle,
    /// A step completed; its chain goes on.
    Stepped,
    /// A chain ended.
    Done(OpId, Result<Vec<Bytes>, IoError>),
    /// The power is off.
    PowerOff,
}

#[derive(Clone, Debug)]
struct Opened {
    inode: usize,
    path: String,
    mode: OpenMode,
}

#[derive(Clone, Debug)]
struct Chain {
    op: OpId,
    /// The current one is the first.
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

/// The disk.
#[derive(Clone, Debug)]
pub struct FaultDisk {
    block: usize,
    random: Random,
    files: Files,
    /// Places in `files` that no name stands for, nor can after a power cut.
    unused: Vec<usize>,
    /// How many files lost their name since somebody looked for those that are not used.
    nameless: usize,
    names: Namespace,
    open: BTreeMap<FileId, Opened>,
    used_ids: BTreeSet<FileId>,
    locks: BTreeSet<usize>,
    chains: Vec<Chain>,
    /// Steps run through [`Disk`] that the power cut interrupted.
    interrupted: Vec<Step>,
    trouble: Trouble,
    space: Space,
    pace: Pace,
    /// Virtual time: never earlier than what was completed last.
    now_us: u64,
    /// Counts steps; a sync covers what was complete when it began.
    clock: u64,
    boundaries: u64,
    cut_at: Option<u64>,
    is_off: bool,
}

impl FaultDisk {
    /// An empty disk with blocks of `block` bytes.
    pub fn new(block: usize, seed: u64) -> Self {
        assert!(block.is_power_of_two() && block >= 512, "a disk has no blocks of {block} bytes");
        Self {
            block,
            random: Random::new(seed),
            files: Files::default(),
            unused: Vec::new(),
            nameless: 0,
            names: Namespace::default(),
            open: BTreeMap::new(),
            used_ids: BTreeSet::new(),
            locks: BTreeSet::new(),
            chains: Vec::new(),
            interrupted: Vec::new(),
            trouble: Trouble::new(seed),
            space: Space::default(),
            pace: Pace::new(seed),
            now_us: 0,
            clock: 0,
            boundaries: 0,
            cut_at: None,
            is_off: false,
        }
    }

    /// Cuts the power just before the step that would be the `boundary`th to complete, counted from 0.
    pub fn cut_at(&mut self, boundary: u64) {
        self.cut_at = Some(boundary);
    }

    /// How many steps have completed.
    pub fn boundaries(&self) -> u64 {
        self.boundaries
    }

    /// Whether the power was cut.
    pub fn is_off(&self) -> bool {
        self.is_off
    }

    /// How many chains are in flight.
    pub fn in_flight(&self) -> usize {
        self.chains.len()
    }

    /// The kinds of the steps in flight: what a power cut now interrupts.
    pub fn kinds_in_flight(&self) -> Vec<StepKind> {
        self.chains.iter().map(|chain| kind(chain.current())).collect()
    }

    /// Takes the chain of an [`corelog_shard::io::Action::Io`] and begins its first step.
    pub fn submit(&mut self, op: OpId, steps: impl IntoIterator<Item = Step>) {
        self.submit_at(self.now_us, op, steps);
    }

    /// As [`FaultDisk::submit`] at a virtual time, which never goes back.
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

    /// Completes in order what is due by then, until a chain has ended: call it again until it is [`Advance::Idle`].
    pub fn advance_to(&mut self, now_us: u64) -> Advance {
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

    /// The virtual time: what [`Disk::run`] takes passes here too, so a start has taken what this has moved by.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Completes the current step of a chain drawn at random.
    pub fn advance(&mut self) -> Advance {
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
        let (began, step) = (chain.began, chain.steps.next().expect("a chain in flight has a step"));
        let outcome = self.complete(&step, began);
        let chain = &mut self.chains[index];
        match outcome {
            Ok(bytes) if matches!(step, Step::Read { .. }) => chain.read.push(bytes),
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
        (chain.steps, chain.due_us) = (steps, due_us);
        Advance::Stepped
    }

    /// The disk after a power cut now, with what the platter has; `seed` draws what becomes of the rest.
    pub fn restart(&self, seed: u64) -> Self {
        let mut disk = self.clone();
        disk.random = Random::new(seed);
        disk.trouble.restart(seed);
        for step in self.chains.iter().map(Chain::current).chain(&self.interrupted) {
            disk.clock += 1;
            // Whatever part of it may have happened, nothing of it was promised.
            match step {
                Step::Write { file, offset, data, .. } => drop(disk.write(*file, *offset, data, false)),
                Step::Sync { .. } | Step::SyncAll | Step::SyncDir { .. } => {}
                step => drop(disk.perform(step, self.clock)),
            }
        }
        let mut cut = Cut::default();
        disk.files.power_cut(&mut disk.random, &mut cut);
        cut.names = disk.names.power_cut(&mut disk.random);
        disk.trouble.note(&cut);
        disk.forget_process();
        disk
    }

    /// The disk after the process was killed now: what completed stays, what is in flight completes or does not, and
    /// nothing becomes durable that was not.
    pub fn kill(&self, seed: u64) -> Self {
        let mut disk = self.clone();
        disk.random = Random::new(seed);
        disk.trouble.restart(seed);
        for chain in &self.chains {
            if disk.random.chance(50) {
                let _ = disk.perform(chain.current(), chain.began);
            }
        }
        disk.forget_process();
        disk
    }

    fn forget_process(&mut self) {
        self.open.clear();
        self.used_ids.clear();
        self.locks.clear();
        self.chains.clear();
        self.interrupted.clear();
        self.space.changed();
        self.boundaries = 0;
        self.cut_at = None;
        self.is_off = false;
    }

    /// The paths of all files.
    pub fn paths(&self) -> Vec<String> {
        self.names.visible.iter().filter(|(_, node)| **node != Node::Dir).map(|(path, _)| path.to_string()).collect()
    }

    /// A file's bytes as the process sees them.
    pub fn bytes(&self, path: &str) -> Option<Vec<u8>> {
        let file = &self.files[self.inode(path)?];
        Some(file.read(0, file.len() as usize))
    }

    /// Sends a part of an open file and closes it, as a reply that names it does; `None` where the file is shorter.
    pub fn send(&mut self, range: FileRange) -> Option<Vec<u8>> {
        let opened = self.open.remove(&range.file).unwrap_or_else(|| panic!("{:?} is not open", range.file));
        assert!(!opened.mode.direct && !opened.mode.write, "{} is not open for that", opened.path);
        let bytes = self.files[opened.inode].read(range.position, range.len);
        (bytes.len() == range.len).then_some(bytes)
    }

    /// Replaces a file, as an operator or rot would: on the platter at once.
    pub fn replace(&mut self, path: &str, bytes: &[u8]) {
        let file = File::holding(self.block, bytes);
        if let Some(inode) = self.inode(path) {
            self.files[inode] = file;
            return;
        }
        let inode = self.add(file);
        let mut names: Names = (*self.names.visible).clone();
        let mut dir = parent(path);
        while !dir.is_empty() {
            names.insert(dir.into(), Node::Dir);
            dir = parent(dir);
        }
        names.insert(path.into(), Node::File(inode));
        self.names = Namespace::settled(names);
    }

    /// Changes bytes of a file on the platter.
    pub fn damage(&mut self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.bytes(path).unwrap_or_else(|| panic!("there is no {path}"));
        change(&mut bytes);
        self.replace(path, &bytes);
    }

    /// Removes a file, as an operator would: from the platter at once.
    pub fn erase(&mut self, path: &str) {
        let mut names: Names = (*self.names.visible).clone();
        assert!(names.remove(path).is_some(), "there is no {path}");
        self.names = Namespace::settled(names);
    }

    /// Holds the lock of a file, as another process would.
    pub fn lock(&mut self, path: &str) {
        let inode = self.inode(path).unwrap_or_else(|| panic!("there is no {path}"));
        self.locks.insert(inode);
    }

    /// Gives the lock back.
    pub fn unlock(&mut self, path: &str) {
        let inode = self.inode(path).unwrap_or_else(|| panic!("there is no {path}"));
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

    /// Does a step that began at `began`, or fails it.
    fn complete(&mut self, step: &Step, began: u64) -> Result<Bytes, IoError> {
        self.boundaries += 1;
        self.clock += 1;
        let outcome = match self.trouble.strikes(step, &self.open) {
            None => self.perform(step, began),
            Some(mishap) => self.perform_badly(mishap, step, began),
        };
        outcome.map_err(|errno| IoError { step: 0, errno, what: self.words(step) })
    }

    fn words(&self, step: &Step) -> String {
        format!("{:?} of {}", kind(step), path(step, &self.open))
    }
}

/// The path that a step is about.
fn path<'a>(step: &'a Step, open: &'a BTreeMap<FileId, Opened>) -> Cow<'a, str> {
    match step {
        Step::Open { path, .. }
        | Step::SyncDir { path }
        | Step::CreateDir { path, .. }
        | Step::RemoveFile { path }
        | Step::RemoveDir { path }
        | Step::Rename { from: path, .. } => Cow::Borrowed(path),
        Step::SyncAll => Cow::Borrowed("everything"),
        Step::Close { file }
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
        Step::Close { .. } => StepKind::Close,
        Step::Write { .. } => StepKind::Write,
        Step::Read { .. } => StepKind::Read,
        Step::Sync { .. } | Step::SyncAll => StepKind::Sync,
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
            let what = self.words(&step);
            if self.interrupted.is_empty() {
                self.interrupted.push(step);
            }
            return Err(IoError { step: 0, errno: POWER_IS_OFF, what });
        }
        let (began, end_us) = (self.clock, self.end_us(&step));
        let outcome = self.complete(&step, began);
        self.now_us = end_us;
        outcome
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
        Ok(self.names.inside(path).map(entry).collect())
    }

    fn block_size(&self) -> usize {
        self.block
    }
}
