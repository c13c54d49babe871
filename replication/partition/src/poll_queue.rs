//! Selects the peer sessions that an iteration polls. A shard can have one for each shard of every other broker.

use alloc::vec::Vec;

use corelog_base::types::Instant;

/// The sessions that have had an event, and the time at which all must be polled for their timers.
#[derive(Debug)]
pub(crate) struct PollQueue<K> {
    /// In descending order, without duplicates.
    ready: Vec<K>,
    /// A lower bound of the deadlines of the other sessions.
    deadline: Option<Instant>,
}

impl<K> Default for PollQueue<K> {
    fn default() -> Self {
        Self { ready: Vec::new(), deadline: None }
    }
}

impl<K: Copy + Ord> PollQueue<K> {
    /// Queues a session, unless it is queued.
    #[inline]
    pub(crate) fn push(&mut self, key: K) {
        if self.ready.last() != Some(&key)
            && let Err(position) = self.ready.binary_search_by(|other| key.cmp(other))
        {
            self.ready.insert(position, key);
        }
    }

    /// Returns the next session, which may have ended. Its deadline must then be passed to [`Self::poll_all_by`].
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<K> {
        self.ready.pop()
    }

    /// Has all sessions polled no later than `at`.
    #[inline]
    pub(crate) fn poll_all_by(&mut self, at: Option<Instant>) {
        self.deadline = Instant::earliest([self.deadline, at]);
    }

    /// Queues `all` sessions, which are in ascending order, if the deadline has passed.
    #[inline]
    pub(crate) fn handle_timeout(&mut self, now: Instant, all: impl DoubleEndedIterator<Item = K>) {
        if self.deadline.take_if(|at| *at <= now).is_some() {
            self.ready.clear();
            self.ready.extend(all.rev());
        }
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(queue: &mut PollQueue<u8>, now: u64) -> Vec<u8> {
        queue.handle_timeout(Instant(now), 0..4);
        core::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn idle_sessions_are_polled_only_at_the_earliest_deadline() {
        let mut queue = PollQueue::default();
        for at in [Some(Instant(10)), Some(Instant(20)), None] {
            queue.poll_all_by(at);
        }
        for key in [3, 1, 3, 1] {
            queue.push(key);
        }
        assert_eq!(poll(&mut queue, 9), [1, 3]);

        queue.push(2);
        assert_eq!(poll(&mut queue, 10), [0, 1, 2, 3]);
        assert_eq!(queue.next_deadline(), None);
    }
}
