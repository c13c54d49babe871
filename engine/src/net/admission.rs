//! Admission control for large frames: FIFO queues of connections waiting for frame memory.
//!
//! Ordinary and large allocations queue separately, and none overtakes an earlier one of its class. The head of a queue
//! may use the reserve, which guarantees progress. Small frames bypass admission.

use std::collections::VecDeque;

use crate::runtime::frame_memory::{
    FrameBuffer, FrameMemory, INITIAL_BUFFER_BYTES, INITIAL_BUFFER_BYTES_MAX, ORDINARY_BYTES,
};

/// The next buffer that a frame needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BufferRequest {
    /// Size of the next buffer in bytes.
    pub(crate) buffer_bytes: usize,
    /// Bytes of the whole frame.
    pub(crate) frame_bytes: usize,
}

impl BufferRequest {
    /// Sizes the next buffer for a frame of `frame_bytes`, of which `received` have arrived. `largest_seen` is the
    /// connection's largest earlier frame. Buffers double, so memory follows received bytes and not the declared
    /// length.
    pub(crate) fn new(frame_bytes: usize, received: usize, largest_seen: usize) -> Self {
        let first = largest_seen.clamp(INITIAL_BUFFER_BYTES, INITIAL_BUFFER_BYTES_MAX);
        Self { buffer_bytes: (2 * received).max(first).min(frame_bytes), frame_bytes }
    }

    fn is_ordinary(&self) -> bool {
        self.buffer_bytes <= ORDINARY_BYTES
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

    /// See [`FrameMemory::trim_cache`].
    pub(crate) fn trim_cache(&self) {
        self.memory.trim_cache();
    }

    /// Number of waiting connections.
    pub(crate) fn waiting(&self) -> usize {
        self.ordinary.len() + self.large.len()
    }

    /// Allocates a buffer, or queues the connection.
    pub(crate) fn acquire(&mut self, key: u32, request: BufferRequest) -> Option<FrameBuffer> {
        let queue = if request.is_ordinary() { &mut self.ordinary } else { &mut self.large };
        if queue.is_empty()
            && let Some(buffer) = self.memory.allocate(request.buffer_bytes)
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
    pub(crate) fn serve(&mut self, request: impl Fn(u32) -> BufferRequest) -> Option<(u32, FrameBuffer)> {
        let served = self.serve_first(request);
        self.update_registration();
        served
    }

    fn serve_first(&mut self, request: impl Fn(u32) -> BufferRequest) -> Option<(u32, FrameBuffer)> {
        for queue in [&mut self.ordinary, &mut self.large] {
            if let Some(&key) = queue.front()
                && let Some(buffer) = self.memory.allocate(request(key).buffer_bytes)
            {
                queue.pop_front();
                return Some((key, buffer));
            }
        }
        // Large frames get the reserve first, because ordinary ones fit the general budget sooner.
        for queue in [&mut self.large, &mut self.ordinary] {
            if let Some(&key) = queue.front()
                && let Some(buffer) = self.memory.allocate_reserve(request(key).frame_bytes)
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
        let mut received = 10;
        let mut steps = Vec::new();
        while received < 10 * MIB {
            received = BufferRequest::new(10 * MIB, received, 0).buffer_bytes;
            steps.push(received);
        }
        assert_eq!(steps[..3], [INITIAL_BUFFER_BYTES, 2 * INITIAL_BUFFER_BYTES, 4 * INITIAL_BUFFER_BYTES]);
        assert_eq!(steps.last(), Some(&(10 * MIB)));
        assert_eq!(BufferRequest::new(20_000, 0, 0).buffer_bytes, 20_000);
        assert_eq!(BufferRequest::new(10 * MIB, 0, MIB).buffer_bytes, MIB);
        assert_eq!(BufferRequest::new(100 * MIB, 0, 100 * MIB).buffer_bytes, INITIAL_BUFFER_BYTES_MAX);
    }

    #[test]
    fn waiters_are_served_in_order() {
        let mut admission = Admission::new(FrameMemory::new(4 * MIB, 2 * MIB));
        let request = BufferRequest { buffer_bytes: MIB, frame_bytes: MIB };
        let held = [admission.acquire(0, request).unwrap(), admission.acquire(1, request).unwrap()];
        assert!(
            admission.acquire(2, request).is_none()
                && admission.acquire(3, request).is_none()
                && admission.acquire(4, request).is_none()
        );
        assert_eq!(admission.serve(|_| request).map(|(key, _)| key), Some(2), "served from the reserve");
        drop(held);
        assert!(admission.acquire(5, request).is_none(), "must queue after earlier waiters");
        admission.cancel(4);
        let order: Vec<_> = std::iter::from_fn(|| admission.serve(|_| request).map(|(key, _)| key)).collect();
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
        let frame_bytes = 20 * MIB;
        let mut held: Vec<Option<FrameBuffer>> = Vec::new();
        let mut received = [0; 12];
        let mut waiting = [false; 12];
        held.resize_with(12, || None);
        let mut done = 0;
        for _round in 0..1000 {
            for key in 0..12 {
                if received[key] < frame_bytes && !waiting[key] {
                    match admission.acquire(key as u32, BufferRequest::new(frame_bytes, received[key], 0)) {
                        Some(buffer) => {
                            received[key] = buffer.capacity().min(frame_bytes);
                            held[key] = Some(buffer);
                        }
                        None => waiting[key] = true,
                    }
                }
            }
            while let Some((key, buffer)) =
                admission.serve(|key| BufferRequest::new(frame_bytes, received[key as usize], 0))
            {
                let key = key as usize;
                waiting[key] = false;
                received[key] = buffer.capacity().min(frame_bytes);
                held[key] = Some(buffer);
            }
            for key in 0..12 {
                if received[key] == frame_bytes && held[key].take().is_some() {
                    done += 1;
                }
            }
        }
        assert_eq!(done, 12);
    }
}
