//! Piecewise execution of an operation's steps.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Buffers, IoResult, OpId, Step, Steps};

use super::OPERATION_COST;
use super::load::{Load, OPERATION_BYTES_MAX};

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

    /// Returns the load of the next step that needs the device.
    pub(super) fn next_load(&self) -> Load {
        self.remaining.iter().map(Load::of).find(|load| load.operations() > 0).unwrap_or_default()
    }

    /// Takes steps until they amount to `bytes`, counting each operation as at least [`OPERATION_COST`].
    pub(super) fn next_piece(&mut self, bytes: u64) -> (Steps, Load) {
        self.piece_start = self.step_count - self.remaining.len();

        let mut steps = Steps::new();
        let mut load = Load::default();
        let mut left = bytes;
        while let Some(mut step) = self.remaining.pop_front_if(|step| left > 0 || Load::of(step).operations() == 0) {
            // Whole operations keep direct I/O aligned.
            if let Some(rest) = split_write(&mut step, left.next_multiple_of(OPERATION_BYTES_MAX)) {
                self.remaining.push_front(rest);
            }
            load += Load::of(&step);
            left = bytes.saturating_sub(load.bytes().max(load.operations() * OPERATION_COST));
            steps.push(step);
        }
        (steps, load)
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

/// Shortens a longer write to `len` bytes and returns the rest. A durable write stays whole, as each part would sync.
fn split_write(step: &mut Step, len: u64) -> Option<Step> {
    let Step::Write { file, offset, data, durable: false } = step else { return None };
    if data.iter().map(Bytes::len).sum::<usize>() as u64 <= len {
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
