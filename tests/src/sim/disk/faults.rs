//! Disk fault injection: I/O errors, silent corruption and stalls.
//!
//! Invariant: a fault is counted only if it had an effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_shard::io::{EIO, FileId, Step};

use super::{FaultDisk, Opened, StepKind, kind, path};
use crate::sim::content::Cut;
use crate::sim::namespace::Node;
use crate::sim::random::Random;

/// A device or kernel fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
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
    Rot,
    /// All I/O on the matching paths stalls.
    Stall {
        /// The longest stall.
        ms_max: u32,
    },
}

/// The probability and scope of a random fault.
#[derive(Clone, Debug)]
pub struct Hazard {
    /// The fault to inject.
    pub what: Mishap,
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
pub(super) struct Trouble {
    injected: Vec<Fault>,
    hazards: Vec<Hazard>,
    /// Independent of the stream that orders completions.
    luck: Random,
    counts: BTreeMap<&'static str, u64>,
}

impl Trouble {
    pub(super) fn new(seed: u64) -> Self {
        let luck = Random::new(seed.rotate_left(32));
        Self { injected: Vec::new(), hazards: Vec::new(), luck, counts: BTreeMap::new() }
    }

    /// Clears one-off faults and reseeds.
    pub(super) fn restart(&mut self, seed: u64) {
        self.injected.clear();
        self.luck = Random::new(seed.rotate_left(32));
    }

    pub(super) fn count(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.counts.entry(what).or_default() += times;
        }
    }

    pub(super) fn note(&mut self, cut: &Cut) {
        self.count("power cut", 1);
        self.count("write lost by a power cut", cut.lost);
        self.count("write torn by a power cut", cut.torn);
        self.count("write reordered before a power cut", cut.overtaken);
        self.count("stale block after a power cut", cut.stale);
        self.count("name change lost by a power cut", cut.names);
    }

    /// Returns the fault, if any, for a step that is about to complete.
    pub(super) fn strikes(&mut self, step: &Step, open: &BTreeMap<FileId, Opened>) -> Option<Mishap> {
        if !self.injected.is_empty()
            && let Some(errno) = self.injected(kind(step), &path(step, open))
        {
            return Some(Mishap::Error(errno));
        }
        self.drawn(step, open, false).map(|hazard| hazard.what)
    }

    /// Returns the path and duration in microseconds of any stall that a starting step triggers.
    pub(super) fn stalls(&mut self, step: &Step, open: &BTreeMap<FileId, Opened>) -> Option<(String, u64)> {
        let Hazard { what: Mishap::Stall { ms_max }, path, .. } = self.drawn(step, open, true)? else { return None };
        self.count("stall", 1);
        Some((path, 1 + self.luck.below(ms_max.max(1) as usize * 1_000) as u64))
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
    fn drawn(&mut self, step: &Step, open: &BTreeMap<FileId, Opened>, stalls: bool) -> Option<Hazard> {
        if self.hazards.is_empty() {
            return None;
        }
        let kind = kind(step);
        let luck = &mut self.luck;
        let strikes = |hazard: &&Hazard| {
            hazard.on == kind
                && matches!(hazard.what, Mishap::Stall { .. }) == stalls
                && luck.below(1_000_000) < hazard.per_million as usize
                && path(step, open).contains(&hazard.path)
        };
        self.hazards.iter().find(strikes).cloned()
    }
}

impl FaultDisk {
    /// Injects an error. It stays armed until it is used up or the disk restarts.
    pub fn inject(&mut self, fault: Fault) {
        self.trouble.injected.push(fault);
    }

    /// Enables a random fault until [`FaultDisk::heal`], across restarts.
    ///
    /// # Panics
    /// If the fault does not apply to the step kind.
    pub fn expose(&mut self, hazard: Hazard) {
        let fits = match hazard.what {
            Mishap::Error(_) | Mishap::Stall { .. } => true,
            Mishap::ShortWrite | Mishap::LostWrite | Mishap::MisdirectedWrite => hazard.on == StepKind::Write,
            Mishap::ShortRead | Mishap::FlippedRead => hazard.on == StepKind::Read,
            Mishap::Rot => matches!(hazard.on, StepKind::Write | StepKind::Read | StepKind::Sync),
        };
        assert!(fits, "fault does not apply to this step kind: {hazard:?}");
        self.trouble.hazards.push(hazard);
    }

    /// Disables all faults. Existing corruption and stalls in progress remain.
    pub fn heal(&mut self) {
        self.trouble.hazards.clear();
        self.trouble.injected.clear();
    }

    /// Returns the fault counts, accumulated across restarts.
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.trouble.counts
    }

    pub(super) fn perform_badly(&mut self, mishap: Mishap, step: &Step, began: u64) -> Result<Bytes, i32> {
        self.space.changed();
        match (mishap, step) {
            (Mishap::Error(errno), _) => return self.fail(step, began, errno),
            (Mishap::ShortWrite, Step::Write { file, offset, data, .. }) => {
                self.trouble.count("short write", 1);
                let bytes = data.concat();
                let blocks = self.trouble.luck.below(bytes.len().div_ceil(self.block).max(1));
                let inode = self.opened(*file).inode;
                self.files[inode].write(self.clock, *offset, &bytes[..blocks * self.block], false);
                return Err(EIO);
            }
            (Mishap::LostWrite, Step::Write { file, offset, data, durable }) => {
                self.write_astray(*file, *offset, data, *durable, false);
                return Ok(Bytes::new());
            }
            (Mishap::MisdirectedWrite, Step::Write { file, offset, data, durable }) => {
                self.write_astray(*file, *offset, data, *durable, true);
                return Ok(Bytes::new());
            }
            (Mishap::Rot, Step::Write { file, .. } | Step::Read { file, .. } | Step::Sync { file }) => {
                let inode = self.opened(*file).inode;
                let rotten = self.files[inode].rot(&mut self.trouble.luck);
                self.trouble.count("bit flip at rest", rotten.into());
            }
            _ => {}
        }
        let bytes = self.perform(step, began)?;
        Ok(match mishap {
            Mishap::ShortRead if !bytes.is_empty() => {
                self.trouble.count("short read", 1);
                bytes.slice(..self.trouble.luck.below(bytes.len().div_ceil(self.block)) * self.block)
            }
            Mishap::FlippedRead if !bytes.is_empty() => {
                self.trouble.count("bit flip on read", 1);
                let mut flipped = bytes.to_vec();
                flipped[self.trouble.luck.below(bytes.len())] ^= 1 << self.trouble.luck.below(8);
                Bytes::from(flipped)
            }
            _ => bytes,
        })
    }

    /// Fails a step.
    pub(super) fn fail(&mut self, step: &Step, began: u64, errno: i32) -> Result<Bytes, i32> {
        self.trouble.count(error_of(kind(step)), 1);
        match step {
            Step::Write { file, offset, data, .. } => self.write_in_part(*file, *offset, data),
            Step::Sync { file } => {
                let inode = self.opened(*file).inode;
                self.files[inode].forget(began, &mut self.trouble.luck);
            }
            Step::SyncAll => self.files.forget(began, &mut self.trouble.luck),
            _ => {}
        }
        Err(errno)
    }

    /// Applies a write, dropping or misdirecting a random run of its blocks.
    fn write_astray(&mut self, file: FileId, offset: u64, data: &[Bytes], durable: bool, elsewhere: bool) {
        let opened = self.opened(file);
        let (inode, cached, block) = (opened.inode, !opened.mode.direct, self.block as u64);
        let (bytes, now) = (data.concat(), self.clock);
        let first = offset.next_multiple_of(block);
        let blocks = (offset + bytes.len() as u64).saturating_sub(first) / block;
        let (mut from, mut to) = (0, 0);
        if blocks > 0 {
            let run = 1 + self.trouble.luck.below(blocks as usize) as u64;
            let skipped = self.trouble.luck.below((blocks - run + 1) as usize) as u64;
            from = (first - offset + skipped * block) as usize;
            to = from + (run * block) as usize;
        }
        let place = if elsewhere && to > 0 { self.other_place(inode, offset + from as u64, to - from) } else { None };
        if to == 0 || (elsewhere && place.is_none()) {
            self.files[inode].write(now, offset, &bytes, durable);
            return;
        }
        self.trouble.count(if elsewhere { "misdirected write" } else { "lost write" }, 1);
        self.files[inode].write(now, offset, &bytes[..from], durable);
        self.files[inode].lose(now, offset + from as u64, &bytes[from..to], cached);
        self.files[inode].write(now, offset + to as u64, &bytes[to..], durable);
        if let Some((other, at)) = place {
            self.files[other].write(now, at, &bytes[from..to], durable);
        }
    }

    /// Picks the inode and offset for a misdirected write among files of the same type.
    fn other_place(&mut self, inode: usize, offset: u64, len: usize) -> Option<(usize, u64)> {
        let own = self.names.visible.iter().find(|(_, node)| **node == Node::File(inode))?.0;
        let alike = self.names.visible.iter().filter_map(|(path, node)| match node {
            Node::File(other) if family(path) == family(own) => Some(*other),
            _ => None,
        });
        let alike: Vec<usize> = alike.filter(|other| self.files[*other].len() >= len as u64).collect();
        let other = *alike.get(self.trouble.luck.below(alike.len().max(1)))?;
        let places = (self.files[other].len() - len as u64) / self.block as u64 + 1;
        let at = self.trouble.luck.below(places as usize) as u64 * self.block as u64;
        ((other, at) != (inode, offset)).then_some((other, at))
    }
}

/// Returns the file's extension, or else its name without trailing digits.
fn family(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    match name.rsplit_once('.') {
        Some((_, end)) => end,
        None => name.trim_end_matches(|character: char| character.is_ascii_digit()),
    }
}

fn error_of(kind: StepKind) -> &'static str {
    match kind {
        StepKind::Read => "read error",
        StepKind::Write => "write error",
        StepKind::Sync | StepKind::SyncDir => "sync error",
        _ => "other error",
    }
}
