//! The segment writes and syncs that belong to commits.
//!
//! A commit's writes start together with its journal write. Its syncs start once those writes, and those of all earlier
//! commits, have completed. The journal counts a commit as written only after that.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, OpId, Step};
use smallvec::smallvec;

/// The unfinished segment I/O of one commit.
#[derive(Default)]
pub(super) struct SegmentIo {
    sequence: u64,
    pub(super) writes: Vec<Step>,
    /// Total size of the writes.
    pub(super) bytes: usize,
    pub(super) syncs: Vec<FileId>,
    in_flight: usize,
}

/// The commits with unfinished segment I/O.
#[derive(Default)]
pub(super) struct SegmentIoQueue {
    /// By sequence.
    commits: VecDeque<SegmentIo>,
    /// The number of leading `commits` that were submitted.
    submitted: usize,
    /// The operations in flight, with the sequences of their commits.
    in_flight: BTreeMap<OpId, u64>,
}

impl SegmentIoQueue {
    /// Returns the I/O of the newest commit, `sequence`, which is not yet submitted.
    pub(super) fn of(&mut self, sequence: u64) -> &mut SegmentIo {
        if self.commits.back().is_none_or(|io| io.sequence < sequence) {
            self.commits.push_back(SegmentIo { sequence, ..SegmentIo::default() });
        }
        assert!(self.submitted < self.commits.len(), "a submitted commit does not change");
        self.commits.back_mut().expect("one was pushed")
    }

    /// Returns whether the segment I/O of all commits up to `sequence` is complete.
    #[inline]
    pub(super) fn is_complete(&self, sequence: u64) -> bool {
        self.commits.front().is_none_or(|io| io.sequence > sequence)
    }

    /// Returns the number of submitted commits with unfinished segment I/O.
    #[inline]
    pub(super) fn submitted(&self) -> usize {
        self.submitted
    }

    /// Starts the writes of commit `sequence`, if it has any.
    #[inline]
    pub(super) fn submit(&mut self, sequence: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.commits.get(self.submitted).is_some_and(|io| io.sequence == sequence) {
            self.submit_next(ids, actions);
        }
    }

    fn submit_next(&mut self, ids: &mut Ids, actions: &mut Vec<Action>) {
        let index = self.submitted;
        self.submitted += 1;
        for write in core::mem::take(&mut self.commits[index].writes) {
            self.start(index, write, ids, actions);
        }

        let finished_bytes = self.advance(ids, actions);
        assert!(finished_bytes == 0, "only a commit without writes finishes at once");
    }

    /// Returns whether `op` is one of the operations in flight.
    pub(super) fn owns(&self, op: OpId) -> bool {
        self.in_flight.contains_key(&op)
    }

    /// Handles the success of an operation. Returns the size of the writes of the commits that are now complete.
    pub(super) fn handle_completion(&mut self, op: OpId, ids: &mut Ids, actions: &mut Vec<Action>) -> usize {
        let sequence = self.in_flight.remove(&op).expect("the operation is in flight");
        let index = self.commits.partition_point(|io| io.sequence < sequence);
        self.commits[index].in_flight -= 1;
        self.advance(ids, actions)
    }

    /// Removes the leading commits that are complete, and returns the size of their writes.
    fn advance(&mut self, ids: &mut Ids, actions: &mut Vec<Action>) -> usize {
        let mut bytes = 0;
        while self.submitted > 0 && self.commits[0].in_flight == 0 {
            for file in core::mem::take(&mut self.commits[0].syncs) {
                self.start(0, Step::Sync { file }, ids, actions);
            }
            if let Some(io) = self.commits.pop_front_if(|io| io.in_flight == 0) {
                self.submitted -= 1;
                bytes += io.bytes;
            }
        }
        bytes
    }

    fn start(&mut self, index: usize, step: Step, ids: &mut Ids, actions: &mut Vec<Action>) {
        let io = &mut self.commits[index];
        let op = ids.op();
        io.in_flight += 1;
        self.in_flight.insert(op, io.sequence);
        actions.push(Action::Io { op, steps: smallvec![step] });
    }
}
