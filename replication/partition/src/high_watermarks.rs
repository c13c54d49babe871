//! Asks the leaders of partitions for their high watermarks before a scrape, so that a group coordinator can report the
//! lag on partitions of which its node has no in-sync replica.

use alloc::collections::{BTreeMap, BTreeSet};

use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::ids::TopicId;

use crate::rpc::{Call, CallId, CallOutput, CallOwner, PartitionRpc};

/// How long a scrape waits for the leaders. It is well below the time after which a shard counts as unresponsive.
const WAIT_MAX: Micros = Micros::from_millis(300);
const CALLS_PER_POLL: usize = 128;

/// One round of calls and its results.
#[derive(Debug, Default)]
pub struct RemoteHighWatermarks {
    unsent: BTreeSet<(TopicId, i32)>,
    in_flight: BTreeMap<CallId, (TopicId, i32)>,
    /// The high watermarks received so far, by topic and partition index.
    pub results: BTreeMap<(TopicId, i32), Offset>,
    /// Set while a scrape waits for the round.
    wait_until: Option<Instant>,
}

impl RemoteHighWatermarks {
    /// Starts a round. While a silent leader delays the previous one, its partial results stay in use instead.
    pub fn request(&mut self, now: Instant, partitions: BTreeSet<(TopicId, i32)>) {
        if self.is_complete() {
            let wait_until = (!partitions.is_empty()).then_some(now + WAIT_MAX);
            *self = Self { unsent: partitions, wait_until, ..Self::default() };
        }
    }

    /// Records a leader's response. A failed call leaves its partition without a result.
    pub fn handle_call_result(&mut self, id: CallId, output: Option<CallOutput>) {
        if let Some(key) = self.in_flight.remove(&id)
            && let Some(CallOutput::LogBounds { high_watermark, .. }) = output
        {
            self.results.insert(key, Offset(high_watermark));
        }
        if self.is_complete() {
            self.wait_until = None;
        }
    }

    /// Sends the next calls. Those that are unsent when the wait ends are dropped.
    pub fn poll(&mut self, now: Instant, calls: &mut PartitionRpc) {
        if self.wait_until.take_if(|until| *until <= now).is_some() {
            self.unsent.clear();
        }

        for _ in 0..CALLS_PER_POLL {
            let Some((topic, index)) = self.unsent.pop_first() else { break };
            let call = calls.send(CallOwner::Metrics, topic, index, Call::LogBounds);
            self.in_flight.insert(call, (topic, index));
        }
    }

    /// Returns whether the scrape must wait.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.wait_until.is_some()
    }

    /// Returns the time by which [`Self::poll`] must be called.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.wait_until.map(|until| if self.unsent.is_empty() { until } else { Instant::ZERO })
    }

    fn is_complete(&self) -> bool {
        self.unsent.is_empty() && self.in_flight.is_empty()
    }
}
