//! Bounded queue of outgoing messages that enforces persist-before-send.

use alloc::collections::VecDeque;

use super::{ReadyNumber, Transmit};
use crate::limits;

#[derive(Default)]
pub(super) struct Outbox {
    /// Each message with the last write that it depends on.
    queue: VecDeque<(ReadyNumber, Transmit)>,
    bytes: usize,
}

impl Outbox {
    /// Queues a message until the write `after` is durable. Drops it if the queue is full, since Raft retransmits.
    pub(super) fn push(&mut self, after: ReadyNumber, transmit: Transmit) {
        if self.bytes + transmit.bytes.len() <= limits::QUORUM_OUTBOX_BYTES_MAX {
            self.bytes += transmit.bytes.len();
            self.queue.push_back((after, transmit));
        }
    }

    /// Queues a message that depends on no write, ahead of the others.
    pub(super) fn push_front(&mut self, transmit: Transmit) {
        if self.bytes + transmit.bytes.len() <= limits::QUORUM_OUTBOX_BYTES_MAX {
            self.bytes += transmit.bytes.len();
            self.queue.push_front((ReadyNumber(0), transmit));
        }
    }

    pub(super) fn pop(&mut self, oldest_unpersisted: Option<ReadyNumber>) -> Option<Transmit> {
        let (_, transmit) =
            self.queue.pop_front_if(|(after, _)| oldest_unpersisted.is_none_or(|next| *after < next))?;
        self.bytes -= transmit.bytes.len();
        Some(transmit)
    }
}
