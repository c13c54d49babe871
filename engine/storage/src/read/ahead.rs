//! Read-ahead: the read that a sequential reader needs next, started while its previous response is being sent.
//!
//! The data is neither parsed nor trusted here. A fetch claims the operation and handles its result as its own.

use alloc::vec::Vec;

use corelog_base::io::{IoResult, OpId, SharedFile};
use corelog_base::types::{Instant, Micros, Offset};

use crate::read::SegmentKey;

/// Read-ahead gets the read memory limit divided by this, up to the maximum below.
const MEMORY_DIVISOR: usize = 4;
const MEMORY_BYTES_MAX: usize = 32 << 20;
const READS_MAX: usize = 128;
/// Unclaimed data is dropped after this long.
const LIFETIME: Micros = Micros::from_secs(5);

/// The fetch that a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) segment: SegmentKey,
    pub(super) from: Offset,
    pub(super) is_direct: bool,
}

#[derive(Debug)]
pub(super) struct Prefetch {
    pub(super) op: OpId,
    /// `None` if the segment has changed during the read.
    pub(super) target: Option<Target>,
    pub(super) file: SharedFile,
    /// The position of the first batch, and the bytes requested from there.
    pub(super) position: u64,
    pub(super) len: u64,
    /// The size of the buffer.
    pub(super) bytes: usize,
    pub(super) started_at: Instant,
    /// `None` while in flight.
    pub(super) result: Option<IoResult>,
}

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    reads: Vec<Prefetch>,
    memory_max: usize,
}

impl ReadAhead {
    pub(super) fn new(read_bytes: usize) -> Self {
        Self { reads: Vec::new(), memory_max: (read_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MAX) }
    }

    pub(super) fn memory(&self) -> usize {
        self.reads.iter().map(|read| read.bytes).sum()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reads.iter().all(|read| read.result.is_some())
    }

    /// Whether a read of `bytes` for `target` fits and does not exist yet.
    pub(super) fn accepts(&self, target: Target, bytes: usize) -> bool {
        self.reads.len() < READS_MAX
            && self.memory() + bytes <= self.memory_max
            && self.reads.iter().all(|read| read.target != Some(target))
    }

    pub(super) fn insert(&mut self, read: Prefetch) {
        self.reads.push(read);
    }

    pub(super) fn claim(&mut self, target: Target) -> Option<Prefetch> {
        let at = self.reads.iter().position(|read| read.target == Some(target))?;
        Some(self.reads.swap_remove(at))
    }

    /// Keeps the result of an unclaimed read. After a failure the fetch reads for itself.
    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let at = self.reads.iter().position(|read| read.op == op).expect("the operation is in flight");
        if self.reads[at].target.is_some() && result.is_ok() {
            self.reads[at].result = Some(result);
        } else {
            self.reads.swap_remove(at);
        }
    }

    /// Discards the reads of the segments that match. Those in flight stay listed until they complete.
    pub(super) fn remove(&mut self, matches: impl Fn(SegmentKey) -> bool) {
        self.reads.retain_mut(|read| {
            read.target.take_if(|target| matches(target.segment));
            read.target.is_some() || read.result.is_none()
        });
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.reads.retain(|read| read.result.is_none() || now < read.started_at.saturating_add(LIFETIME));
    }
}
