//! Admission control for large frames: FIFO queues of connections waiting for frame memory.
//!
//! Ordinary and large allocations queue separately, and none overtakes an earlier one of its class. The head of a queue
//! may use the reserve, which guarantees progress. Small frames bypass admission.

use std::collections::VecDeque;

use crate::runtime::frame_memory::{FIRST_BYTES, FrameBuffer, FrameMemory, ORDINARY_BYTES, TRUSTED_BYTES};

/// The next buffer that a frame needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BufferRequest {
    /// Size of the next buffer in bytes.
    pub(crate) step: usize,
    /// Bytes of the whole frame.
    pub(crate) whole: usize,
}

impl BufferRequest {
    /// Sizes the next buffer for a frame of `frame_bytes`, of which `received` have arrived. `largest_seen` is the
    /// connection's largest earlier frame. Buffers double, so memory follows received bytes and not the declared
    /// length.
    pub(crate) fn new(whole: usize, have: usize, trusted: usize) -> Self {
        let first = trusted.clamp(FIRST_BYTES, TRUSTED_BYTES);
        Self { step: (2 * have).max(first).min(whole), whole }
    }

    fn is_ordinary(&self) -> bool {
        self.step <= ORDINARY_BYTES
    }
}

/// One reactor's view of the frame budget, with its wait queues.
pub(crate) struct Admission {
    memory: FrameMemory,
    /// Keys of the connections waiting for an ordinary buffer.
    ordinary: VecDeque<u32>,
    /// Keys of the connections waiting for a large buffer.
    large: VecDeque<u32>,
    /// The queues should be retried even if no memory was freed.
    retry_due: bool,
    /// This reactor is registered with the pool as waiting.
    registered: bool,
}

impl Admission {
    pub(crate) fn new(memory: FrameMemory) -> Self {
        Self { memory, ordinary: VecDeque::new(), large: VecDeque::new(), retry_due: false, registered: false }
    }

    /// The largest frame that can be received.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.memory.frame_bytes_max()
    }

    /// Bytes in use by all reactors.
    pub(crate) fn used_bytes(&self) -> usize {
        self.memory.in_use()
    }

    /// Number of waiting connections.
    pub(crate) fn waiting(&self) -> usize {
        self.ordinary.len() + self.large.len()
    }

    /// Allocates a buffer, or queues the connection.
    pub(crate) fn acquire(&mut self, key: u32, need: BufferRequest) -> Option<FrameBuffer> {
        let queue = if need.is_ordinary() { &mut self.ordinary } else { &mut self.large };
        if queue.is_empty()
            && let Some(buffer) = self.memory.allocate(need.step)
        {
            return Some(buffer);
        }
        queue.push_back(key);
        self.retry_due = true;
        self.update_registration();
        None
    }

    /// Removes a connection from the queues.
    pub(crate) fn cancel(&mut self, key: u32) {
        self.ordinary.retain(|&waiting| waiting != key);
        self.large.retain(|&waiting| waiting != key);
        self.update_registration();
    }

    /// Tells the pool whether this reactor has waiters.
    fn update_registration(&mut self) {
        let waits = self.waiting() > 0;
        if std::mem::replace(&mut self.registered, waits) != waits {
            self.memory.set_waiting(waits);
        }
    }

    /// Forces a retry of the queues.
    pub(crate) fn schedule_retry(&mut self) {
        self.retry_due = true;
    }

    /// Whether a retry was scheduled or memory was freed since the last call.
    pub(crate) fn may_serve(&mut self) -> bool {
        let retry_due = std::mem::take(&mut self.retry_due);
        self.waiting() > 0 && (self.memory.freed() || retry_due)
    }

    /// Allocates for the next waiting connection, if possible. Call until it returns `None`.
    pub(crate) fn serve(&mut self, need: impl Fn(u32) -> BufferRequest) -> Option<(u32, FrameBuffer)> {
        let served = self.serve_first(need);
        self.update_registration();
        served
    }

    fn serve_first(&mut self, need: impl Fn(u32) -> BufferRequest) -> Option<(u32, FrameBuffer)> {
        for queue in [&mut self.ordinary, &mut self.large] {
            if let Some(&key) = queue.front()
                && let Some(buffer) = self.memory.allocate(need(key).step)
            {
                queue.pop_front();
                return Some((key, buffer));
            }
        }
        // Large frames get the reserve first, because ordinary ones fit the general budget sooner.
        for queue in [&mut self.large, &mut self.ordinary] {
            if let Some(&key) = queue.front()
                && let Some(buffer) = self.memory.allocate_reserve(need(key).whole)
            {
                queue.pop_front();
                return Some((key, buffer));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn buffers_double_with_received_bytes() {
        let mut have = 10;
        let mut steps = Vec::new();
        while have < 10 * MIB {
            have = BufferRequest::new(10 * MIB, have, 0).step;
            steps.push(have);
        }
        assert_eq!(steps[..3], [FIRST_BYTES, 2 * FIRST_BYTES, 4 * FIRST_BYTES]);
        assert_eq!(steps.last(), Some(&(10 * MIB)));
        assert_eq!(BufferRequest::new(20_000, 0, 0).step, 20_000);
        assert_eq!(BufferRequest::new(10 * MIB, 0, MIB).step, MIB);
        assert_eq!(BufferRequest::new(100 * MIB, 0, 100 * MIB).step, TRUSTED_BYTES);
    }

    #[test]
    fn waiters_are_served_in_order() {
        let mut admission = Admission::new(FrameMemory::new(4 * MIB, 2 * MIB));
        let need = BufferRequest { step: MIB, whole: MIB };
        let held = [admission.acquire(0, need).unwrap(), admission.acquire(1, need).unwrap()];
        assert!(
            admission.acquire(2, need).is_none()
                && admission.acquire(3, need).is_none()
                && admission.acquire(4, need).is_none()
        );
        assert_eq!(admission.serve(|_| need).map(|(key, _)| key), Some(2), "served from the reserve");
        drop(held);
        assert!(admission.acquire(5, need).is_none(), "must queue after earlier waiters");
        admission.cancel(4);
        let order: Vec<_> = std::iter::from_fn(|| admission.serve(|_| need).map(|(key, _)| key)).collect();
        assert_eq!((order, admission.waiting()), (vec![3, 5], 0));
    }

    #[test]
    fn declared_lengths_do_not_exhaust_the_budget() {
        let mut admission = Admission::new(FrameMemory::new(256 * MIB, 100 * MIB));
        let announced: Vec<_> =
            (0..40).map(|key| admission.acquire(key, BufferRequest::new(100 * MIB, 0, 0)).unwrap()).collect();
        assert!(announced.iter().map(|buffer| buffer.capacity()).sum::<usize>() < 4 * MIB);
        assert!(admission.acquire(99, BufferRequest::new(MIB, 0, 0)).is_some());
    }

    #[test]
    fn partially_received_frames_do_not_deadlock() {
        let mut admission = Admission::new(FrameMemory::new(64 * MIB, 20 * MIB));
        let whole = 20 * MIB;
        let mut held: Vec<Option<FrameBuffer>> = Vec::new();
        let mut have = [0; 12];
        let mut waiting = [false; 12];
        held.resize_with(12, || None);
        let mut done = 0;
        for _round in 0..1000 {
            for key in 0..12 {
                if have[key] < whole && !waiting[key] {
                    match admission.acquire(key as u32, BufferRequest::new(whole, have[key], 0)) {
                        Some(buffer) => (have[key], held[key]) = (buffer.capacity().min(whole), Some(buffer)),
                        None => waiting[key] = true,
                    }
                }
            }
            while let Some((key, buffer)) = admission.serve(|key| BufferRequest::new(whole, have[key as usize], 0)) {
                let key = key as usize;
                waiting[key] = false;
                (have[key], held[key]) = (buffer.capacity().min(whole), Some(buffer));
            }
            for key in 0..12 {
                if have[key] == whole && held[key].take().is_some() {
                    done += 1;
                }
            }
        }
        assert_eq!(done, 12);
    }
}
