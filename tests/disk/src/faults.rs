//! Disk fault injection: I/O errors, silent corruption and stalls.
//!
//! Invariant: a fault is counted only if it had an effect.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_base::io::{EIO, FileId, Step};

use super::{FaultDisk, OpenFile, StepKind, kind, path};
use crate::content::PowerCutStats;
use crate::namespace::Node;
use crate::random::Random;

/// A device or kernel fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The step fails with this `errno`. A failed write may be partly applied. After a failed sync the data stays
    /// visible, but no later sync persists it.
    Error(i32),
    /// The write fails with `EIO` after its first blocks.
    ShortWrite,
    /// The write succeeds, but a run of its blocks never reaches the disk.
    LostWrite,
    /// The write succeeds, but a run of its blocks goes to the wrong position or another file of the same type.
    MisdirectedWrite,
    /// The read ends early at a block boundary.
    ShortRead,
    /// The read returns one flipped bit. The file is unchanged.
    FlippedRead,
    /// One bit of the file is flipped permanently.
    BitRot,
    /// All I/O on the matching paths stalls.
    Stall {
        /// The longest stall.
        ms_max: u32,
    },
}

/// The probability and scope of a random fault.
#[derive(Clone, Debug)]
pub struct FaultRate {
    /// The fault to inject.
    pub kind: FaultKind,
    /// The affected kind of step.
    pub on: StepKind,
    /// Substring that the path must contain.
    pub path: String,
    /// Faults per million matching steps.
    pub per_million: u32,
}

/// An error to be injected.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The kind of step that fails.
    pub on: StepKind,
    /// Substring that the path must contain.
    pub path: String,
    /// Matching steps to let through first.
    pub skip: u32,
    /// Matching steps to fail after that.
    pub times: u32,
    /// The error to return.
    pub errno: i32,
}

/// Configured faults and their counters.
#[derive(Clone, Debug)]
pub(super) struct FaultInjector {
    injected: Vec<Fault>,
    rates: Vec<FaultRate>,
    /// Independent of the stream that orders completions.
    random: Random,
    counts: BTreeMap<&'static str, u64>,
    /// The index files whose latest write failed.
    failed_writes: BTreeSet<String>,
}

impl FaultInjector {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed.rotate_left(32));
        Self {
            injected: Vec::new(),
            rates: Vec::new(),
            random,
            counts: BTreeMap::new(),
            failed_writes: BTreeSet::new(),
        }
    }

    /// Clears one-off faults and reseeds.
    pub(super) fn restart(&mut self, seed: u64) {
        self.injected.clear();
        self.random = Random::new(seed.rotate_left(32));
    }

    pub(super) fn count(&mut self, kind: &'static str, times: u64) {
        if times > 0 {
            *self.counts.entry(kind).or_default() += times;
        }
    }

    pub(super) fn record_power_cut(&mut self, cut: &PowerCutStats) {
        self.count("power cut", 1);
        self.count("write lost by a power cut", cut.lost);
        self.count("write torn by a power cut", cut.torn);
        self.count("write reordered before a power cut", cut.reordered);
        self.count("stale block after a power cut", cut.stale);
        self.count("name change lost by a power cut", cut.names);
    }

    /// Records the outcome of a write to the file at `path`.
    pub(super) fn record_write(&mut self, path: &str, has_failed: bool) {
        if !has_failed {
            self.failed_writes.remove(path);
        } else if path.ends_with("index") {
            self.failed_writes.insert(path.to_owned());
        }
    }

    /// Returns the fault, if any, for a step that is about to complete.
    pub(super) fn triggers(&mut self, step: &Step, open: &BTreeMap<FileId, OpenFile>) -> Option<FaultKind> {
        if !self.injected.is_empty()
            && let Some(errno) = self.injected(kind(step), &path(step, open))
        {
            return Some(FaultKind::Error(errno));
        }
        self.sample(step, open, false).map(|rate| rate.kind)
    }

    /// Returns the path and duration in microseconds of any stall that a starting step triggers.
    pub(super) fn stalls(&mut self, step: &Step, open: &BTreeMap<FileId, OpenFile>) -> Option<(String, u64)> {
        let FaultRate { kind: FaultKind::Stall { ms_max }, path, .. } = self.sample(step, open, true)? else {
            return None;
        };
        self.count("stall", 1);
        Some((path, 1 + self.random.below(ms_max.max(1) as usize * 1_000) as u64))
    }

    fn injected(&mut self, kind: StepKind, path: &str) -> Option<i32> {
        let index = self.injected.iter().position(|fault| fault.on == kind && path.contains(&fault.path))?;
        let fault = &mut self.injected[index];
        if fault.skip > 0 {
            fault.skip -= 1;
            return None;
        }
        fault.times -= 1;
        let errno = fault.errno;
        if fault.times == 0 {
            self.injected.remove(index);
        }
        Some(errno)
    }

    /// Samples either the stalls or the other random faults for a step.
    fn sample(&mut self, step: &Step, open: &BTreeMap<FileId, OpenFile>, stalls: bool) -> Option<FaultRate> {
        if self.rates.is_empty() {
            return None;
        }
        let kind = kind(step);
        let random = &mut self.random;
        let triggers = |rate: &&FaultRate| {
            rate.on == kind
                && matches!(rate.kind, FaultKind::Stall { .. }) == stalls
                && random.below(1_000_000) < rate.per_million as usize
                && path(step, open).contains(&rate.path)
        };
        self.rates.iter().find(triggers).cloned()
    }
}

impl FaultDisk {
    /// Injects an error. It stays armed until it is used up or the disk restarts.
    pub fn inject(&mut self, fault: Fault) {
        self.faults.injected.push(fault);
    }

    /// Enables a random fault until [`FaultDisk::heal`], across restarts.
    ///
    /// # Panics
    /// If the fault does not apply to the step kind.
    pub fn add_fault_rate(&mut self, rate: FaultRate) {
        let fits = match rate.kind {
            FaultKind::Error(_) | FaultKind::Stall { .. } => true,
            FaultKind::ShortWrite | FaultKind::LostWrite | FaultKind::MisdirectedWrite => rate.on == StepKind::Write,
            FaultKind::ShortRead | FaultKind::FlippedRead => rate.on == StepKind::Read,
            FaultKind::BitRot => matches!(rate.on, StepKind::Write | StepKind::Read | StepKind::Sync),
        };
        assert!(fits, "fault does not apply to this step kind: {rate:?}");
        self.faults.rates.push(rate);
    }

    /// Disables all faults. Existing corruption and stalls in progress remain.
    pub fn heal(&mut self) {
        self.faults.rates.clear();
        self.faults.injected.clear();
    }

    /// Returns the fault counts, accumulated across restarts.
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.faults.counts
    }

    /// Returns whether an injected error or a full disk failed the latest write to an index file, also before a restart.
    pub fn has_failed_write(&self, path: &str) -> bool {
        self.faults.failed_writes.contains(path)
    }

    pub(super) fn perform_with_fault(&mut self, fault: FaultKind, step: &Step, began: u64) -> Result<Bytes, i32> {
        self.space.invalidate();
        match (fault, step) {
            (FaultKind::Error(errno), _) => return self.fail(step, began, errno),
            (FaultKind::ShortWrite, Step::Write { file, offset, data, .. }) => {
                self.faults.count("short write", 1);
                let bytes = data.concat();
                let blocks = self.faults.random.below(bytes.len().div_ceil(self.block).max(1));
                let inode = self.opened(*file).inode;
                self.files[inode].write(self.clock, *offset, &bytes[..blocks * self.block], false);
                return Err(EIO);
            }
            (FaultKind::LostWrite, Step::Write { file, offset, data, durable }) => {
                self.lose_or_misdirect(*file, *offset, data, *durable, false);
                return Ok(Bytes::new());
            }
            (FaultKind::MisdirectedWrite, Step::Write { file, offset, data, durable }) => {
                self.lose_or_misdirect(*file, *offset, data, *durable, true);
                return Ok(Bytes::new());
            }
            (FaultKind::BitRot, Step::Write { file, .. } | Step::Read { file, .. } | Step::Sync { file }) => {
                let inode = self.opened(*file).inode;
                let flipped = self.files[inode].flip_random_bit(&mut self.faults.random);
                self.faults.count("bit flip at rest", flipped.into());
            }
            _ => {}
        }
        let bytes = self.perform(step, began)?;
        Ok(match fault {
            FaultKind::ShortRead if !bytes.is_empty() => {
                self.faults.count("short read", 1);
                bytes.slice(..self.faults.random.below(bytes.len().div_ceil(self.block)) * self.block)
            }
            FaultKind::FlippedRead if !bytes.is_empty() => {
                self.faults.count("bit flip on read", 1);
                let mut flipped = bytes.to_vec();
                flipped[self.faults.random.below(bytes.len())] ^= 1 << self.faults.random.below(8);
                Bytes::from(flipped)
            }
            _ => bytes,
        })
    }

    /// Fails a step.
    pub(super) fn fail(&mut self, step: &Step, began: u64, errno: i32) -> Result<Bytes, i32> {
        self.faults.count(error_label(kind(step)), 1);
        match step {
            Step::Write { file, offset, data, .. } => self.write_in_part(*file, *offset, data),
            Step::Sync { file } => {
                let inode = self.opened(*file).inode;
                self.files[inode].fail_sync(began, &mut self.faults.random);
            }
            Step::SyncAll { .. } => self.files.fail_sync(began, &mut self.faults.random),
            _ => {}
        }
        Err(errno)
    }

    /// Applies a write, dropping or misdirecting a random run of its blocks.
    fn lose_or_misdirect(&mut self, file: FileId, offset: u64, data: &[Bytes], durable: bool, misdirect: bool) {
        let opened = self.opened(file);
        let inode = opened.inode;
        let cached = !opened.mode.direct;
        let block = self.block as u64;
        let bytes = data.concat();
        let now = self.clock;
        let first = offset.next_multiple_of(block);
        let blocks = (offset + bytes.len() as u64).saturating_sub(first) / block;
        let mut from = 0;
        let mut to = 0;
        if blocks > 0 {
            let run = 1 + self.faults.random.below(blocks as usize) as u64;
            let skipped = self.faults.random.below((blocks - run + 1) as usize) as u64;
            from = (first - offset + skipped * block) as usize;
            to = from + (run * block) as usize;
        }
        let target =
            if misdirect && to > 0 { self.misdirection_target(inode, offset + from as u64, to - from) } else { None };
        if to == 0 || (misdirect && target.is_none()) {
            self.files[inode].write(now, offset, &bytes, durable);
            return;
        }
        self.faults.count(if misdirect { "misdirected write" } else { "lost write" }, 1);
        self.files[inode].write(now, offset, &bytes[..from], durable);
        self.files[inode].lose_write(now, offset + from as u64, &bytes[from..to], cached);
        self.files[inode].write(now, offset + to as u64, &bytes[to..], durable);
        if let Some((other, at)) = target {
            self.files[other].write(now, at, &bytes[from..to], durable);
        }
    }

    /// Picks the inode and offset for a misdirected write among files of the same type.
    fn misdirection_target(&mut self, inode: usize, offset: u64, len: usize) -> Option<(usize, u64)> {
        let own = self.names.visible.iter().find(|(_, node)| **node == Node::File(inode))?.0;
        let candidates = self.names.visible.iter().filter_map(|(path, node)| match node {
            Node::File(other) if file_type(path) == file_type(own) => Some(*other),
            _ => None,
        });
        let candidates: Vec<usize> = candidates.filter(|other| self.files[*other].len() >= len as u64).collect();
        let other = *candidates.get(self.faults.random.below(candidates.len().max(1)))?;
        let positions = (self.files[other].len() - len as u64) / self.block as u64 + 1;
        let at = self.faults.random.below(positions as usize) as u64 * self.block as u64;
        ((other, at) != (inode, offset)).then_some((other, at))
    }
}

/// Returns the file's extension, or else its name without trailing digits.
fn file_type(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    match name.rsplit_once('.') {
        Some((_, end)) => end,
        None => name.trim_end_matches(|character: char| character.is_ascii_digit()),
    }
}

fn error_label(kind: StepKind) -> &'static str {
    match kind {
        StepKind::Read => "read error",
        StepKind::Write => "write error",
        StepKind::Sync | StepKind::SyncDir => "sync error",
        _ => "other error",
    }
}
