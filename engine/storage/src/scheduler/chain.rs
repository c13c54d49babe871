//! Piecewise execution of an operation's steps.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Buffers, IoResult, OpId, Step, Steps};

use super::{OPERATION_COST, PIECE_BYTES};

/// An operation that is submitted one piece at a time, with the same result as if it were submitted whole.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) op: OpId,
    remaining: VecDeque<Step>,
    step_count: usize,
    /// The index in the operation of the first step of the last piece.
    piece_start: usize,
    reads: Vec<Bytes>,
}

impl Chain {
    pub(super) fn new(op: OpId, steps: Vec<Step>) -> Self {
        Self { op, step_count: steps.len(), remaining: steps.into(), piece_start: 0, reads: Vec::new() }
    }

    /// Takes steps until their cost reaches `budget`. Returns them and their cost.
    pub(super) fn next_piece(&mut self, budget: u64) -> (Steps, u64) {
        self.piece_start = self.step_count - self.remaining.len();

        let mut steps = Steps::new();
        let mut total = 0;
        while let Some(mut step) = self.remaining.pop_front_if(|step| total < budget || cost(step) == 0) {
            // A multiple of the piece size keeps direct I/O aligned.
            let len = budget.saturating_sub(total).next_multiple_of(PIECE_BYTES);
            if let Some(rest) = split_write(&mut step, len) {
                self.remaining.push_front(rest);
            }
            total += cost(&step);
            steps.push(step);
        }
        (steps, total)
    }

    /// Takes the result of the last piece. Returns that of the operation if it has ended.
    pub(super) fn handle_completion(&mut self, result: IoResult) -> Option<IoResult> {
        match result {
            Ok(reads) => {
                self.reads.extend(reads);
                self.remaining.is_empty().then(|| Ok(core::mem::take(&mut self.reads)))
            }
            Err(mut error) => {
                error.step += self.piece_start;
                Some(Err(error))
            }
        }
    }
}

fn total_len(data: &[Bytes]) -> u64 {
    data.iter().map(|buffer| buffer.len() as u64).sum()
}

/// Returns the bytes that a step writes.
pub(super) fn written_bytes(step: &Step) -> u64 {
    if let Step::Write { data, .. } = step { total_len(data) } else { 0 }
}

fn cost(step: &Step) -> u64 {
    match step {
        Step::Write { data, durable, .. } => total_len(data) + OPERATION_COST * (1 + u64::from(*durable)),
        Step::Read { len, .. } => *len as u64 + OPERATION_COST,
        Step::Sync { .. } | Step::SyncAll | Step::SyncDir { .. } | Step::CreateDir { .. } => OPERATION_COST,
        // These change only cached metadata, which a later sync writes.
        Step::Open { .. }
        | Step::Close { .. }
        | Step::Share { .. }
        | Step::Allocate { .. }
        | Step::SetLen { .. }
        | Step::Rename { .. }
        | Step::RemoveFile { .. }
        | Step::RemoveDir { .. } => 0,
    }
}

/// Shortens a longer write to `len` bytes and returns the rest. A durable write stays whole, as each part would sync.
fn split_write(step: &mut Step, len: u64) -> Option<Step> {
    let Step::Write { file, offset, data, durable: false } = step else { return None };
    if total_len(data) <= len {
        return None;
    }

    let mut rest = Buffers::new();
    let mut left = len as usize;
    for mut buffer in core::mem::take(data) {
        let head = buffer.split_to(left.min(buffer.len()));
        left -= head.len();
        if !head.is_empty() {
            data.push(head);
        }
        if !buffer.is_empty() {
            rest.push(buffer);
        }
    }
    Some(Step::Write { file: *file, offset: *offset + len, data: rest, durable: false })
}
