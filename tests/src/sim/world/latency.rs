//! The bound on request latency in plans without faults.
//!
//! Tests with real processes cannot have one, because the disk of a shared machine stalls too.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use corelog_wire::api_key::ApiKey;

use crate::harness::client::LONG_POLLS;

/// A request that has reached a broker.
struct Pending {
    correlation_id: [u8; 4],
    api: ApiKey,
    arrived_us: u64,
}

/// The requests of one connection.
#[derive(Default)]
struct Requests {
    pending: VecDeque<Pending>,
    /// Responses are sent in order, so the requests after a long poll cannot complete before it.
    long_poll_ended_us: u64,
}

/// Measures the time from the arrival of each request to its response.
pub(super) struct LatencyChecker {
    latency_max: Duration,
    links: BTreeMap<u64, Requests>,
    produce_latencies: Vec<Duration>,
}

impl LatencyChecker {
    pub(super) fn new(latency_max: Duration) -> Self {
        Self { latency_max, links: BTreeMap::new(), produce_latencies: Vec::new() }
    }

    pub(super) fn reset_percentiles(&mut self) {
        self.produce_latencies.clear();
    }

    /// Returns a percentile of the Produce latencies so far.
    pub(super) fn produce_percentile(&mut self, percent: usize) -> Duration {
        self.produce_latencies.sort_unstable();
        self.produce_latencies.get(self.produce_latencies.len() * percent / 100).copied().unwrap_or_default()
    }

    /// Records a request frame without its length prefix.
    pub(super) fn handle_request(&mut self, now_us: u64, link: u64, frame: &[u8]) {
        let api = ApiKey::from_key(i16::from_be_bytes([frame[0], frame[1]])).expect("a known API");
        let correlation_id = *frame[4..].first_chunk().expect("a request has a header");
        self.links.entry(link).or_default().pending.push_back(Pending { correlation_id, api, arrived_us: now_us });
    }

    /// Takes the start of a response frame, with its length prefix. Returns a violation if it is late.
    pub(super) fn handle_response(&mut self, now_us: u64, link: u64, frame: &[u8]) -> Option<String> {
        let requests = self.links.get_mut(&link).expect("a response follows a request");

        // Requests with `acks=0` have no response.
        let mut earlier = std::iter::from_fn(|| requests.pending.pop_front());
        let request = earlier.find(|it| it.correlation_id == frame[4..8]).expect("a response has a request");
        if LONG_POLLS.contains(&request.api) {
            requests.long_poll_ended_us = now_us;
            return None;
        }

        let latency = Duration::from_micros(now_us - request.arrived_us.max(requests.long_poll_ended_us));
        if request.api == ApiKey::Produce {
            self.produce_latencies.push(latency);
        }
        if latency <= self.latency_max {
            return None;
        }
        Some(format!("{} took {latency:?} without a fault; the bound is {:?}", request.api, self.latency_max))
    }
}
