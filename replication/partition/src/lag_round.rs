//! Asks the leaders of partitions for the values that a coordinator needs to report lag: the high watermarks of partitions
//! without an in-sync replica on its node, and the [time lag](crate::time_lag) of each position.
//!
//! A scrape starts a round and waits a short time for it. A longer round goes on, and until a result arrives, that of the
//! previous round stays in use. Every value is therefore refreshed, however many there are.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;

use corelog_base::types::{Instant, Micros};
use corelog_wire::ids::TopicId;

use crate::rpc::{Call, CallId, CallOutput, CallOwner, PartitionRpc};

/// How long a scrape waits for the leaders. It is well below the time after which a shard counts as unresponsive.
const WAIT_MAX: Micros = Micros::from_millis(300);
const CALLS_PER_POLL: usize = 128;
/// Keeps the queues of the leaders short, because a call that waits there for too long fails.
const IN_FLIGHT_MAX: usize = 256;

/// Identifies a result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LagKey {
    /// The group of a time lag, or `None` for a high watermark.
    pub group: Option<Arc<str>>,
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: i32,
}

/// The current round of calls, and the latest results.
#[derive(Debug, Default)]
pub struct LagRound {
    unsent: VecDeque<(LagKey, Call)>,
    in_flight: BTreeMap<CallId, LagKey>,
    /// Offsets or milliseconds.
    results: BTreeMap<LagKey, i64>,
    /// The results of the previous round that this one has yet to replace.
    previous: BTreeMap<LagKey, i64>,
    /// Set while a scrape waits for the round.
    wait_until: Option<Instant>,
}

impl LagRound {
    /// Starts a round of [`Call::LogBounds`] and [`Call::TimeLag`]. The previous one must be [complete](Self::is_complete).
    pub fn start(&mut self, now: Instant, calls: VecDeque<(LagKey, Call)>) {
        assert!(self.is_complete(), "rounds do not overlap");
        self.previous = core::mem::take(&mut self.results);
        self.unsent = calls;
        self.wait_until = Some(now + WAIT_MAX);
        self.finish_if_complete();
    }

    /// Records a leader's response. A failed call leaves its key without a result.
    pub fn handle_call_result(&mut self, id: CallId, output: Option<CallOutput>) {
        let key = self.in_flight.remove(&id).expect("every call has one result");
        self.previous.remove(&key);
        if let Some(CallOutput::LogBounds { high_watermark: value, .. } | CallOutput::TimeLag(value)) = output {
            self.results.insert(key, value);
        }
        self.finish_if_complete();
    }

    fn finish_if_complete(&mut self) {
        if self.is_complete() {
            *self = Self { results: core::mem::take(&mut self.results), ..Self::default() };
        }
    }

    /// Sends the next calls, and ends the wait of the scrape when its time is over.
    #[inline]
    pub fn poll(&mut self, now: Instant, calls: &mut PartitionRpc) {
        self.wait_until.take_if(|until| *until <= now);

        for _ in 0..CALLS_PER_POLL.min(IN_FLIGHT_MAX - self.in_flight.len()) {
            let Some((key, call)) = self.unsent.pop_front() else { break };
            let id = calls.send(CallOwner::Metrics, key.topic, key.partition, call);
            self.in_flight.insert(id, key);
        }
    }

    /// Returns the latest time lag of a group in milliseconds.
    pub fn time_lag_ms(&self, group: &Arc<str>, topic: TopicId, partition: i32) -> Option<i64> {
        let key = LagKey { group: Some(Arc::clone(group)), topic, partition };
        self.results.get(&key).or_else(|| self.previous.get(&key)).copied()
    }

    /// Iterates over the latest high watermarks.
    pub fn high_watermarks(&self) -> impl Iterator<Item = (&LagKey, &i64)> {
        self.results.iter().chain(&self.previous).filter(|(key, _)| key.group.is_none())
    }

    /// Returns whether the scrape must wait.
    #[inline]
    pub fn is_awaited(&self) -> bool {
        self.wait_until.is_some()
    }

    /// Returns whether all calls have their result.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.unsent.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the time by which [`Self::poll`] must be called.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        let can_send = !self.unsent.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX;
        if can_send { Some(Instant::ZERO) } else { self.wait_until }
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::types::Offset;

    use super::*;

    #[test]
    fn slow_round_outlasts_its_scrape_and_refreshes_every_result() {
        let group: Arc<str> = "g".into();
        let last = 2 * IN_FLIGHT_MAX as i32;
        let key = |partition| LagKey { group: Some(group.clone()), topic: TopicId::ZERO, partition };
        let mut round = LagRound::default();
        let mut calls = PartitionRpc::default();

        let mut previous = None;
        for result in [Some(5), Some(6), None] {
            round.start(Instant::ZERO, (0..=last).map(|index| (key(index), Call::TimeLag(Offset(0)))).collect());
            while round.next_deadline() == Some(Instant::ZERO) {
                round.poll(Instant::ZERO, &mut calls);
            }
            assert_eq!((round.in_flight.len(), round.is_awaited()), (IN_FLIGHT_MAX, true));

            while let Some(&id) = round.in_flight.keys().next() {
                assert_eq!(round.time_lag_ms(&group, TopicId::ZERO, last), previous);
                round.handle_call_result(id, result.map(CallOutput::TimeLag));
                round.poll(Instant::ZERO + WAIT_MAX, &mut calls);
                assert!(!round.is_awaited());
            }
            assert_eq!(round.time_lag_ms(&group, TopicId::ZERO, last), result);
            previous = result;
        }
    }
}
