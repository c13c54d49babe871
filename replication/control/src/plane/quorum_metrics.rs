//! Rates and latencies of the metadata quorum, derived from the changes of its state.

use alloc::collections::VecDeque;

use corelog_base::metrics::{ControlStats, Window};
use corelog_base::types::Instant;
use corelog_metadata::ids::MetadataOffset;
use corelog_metadata::quorum::Quorum;

#[derive(Default)]
pub(super) struct QuorumMetrics {
    /// Last offset and time of each append of this leader that is not yet committed.
    uncommitted: VecDeque<(MetadataOffset, Instant)>,
    campaigning_since: Option<Instant>,
    pub(super) new_controllers: u64,
    appended_records: Window,
    fetched_records: Window,
    commit_latency: Window,
    election_latency: Window,
}

impl QuorumMetrics {
    /// Notes the appends, commits and elections since the last call.
    pub(super) fn observe(&mut self, now: Instant, quorum: &Quorum) {
        if quorum.is_campaigning() {
            self.campaigning_since.get_or_insert(now);
        } else if quorum.leader().is_some()
            && let Some(since) = self.campaigning_since.take()
        {
            self.election_latency.record(now, now.saturating_duration_since(since).0);
        }

        if !quorum.is_leader() {
            self.uncommitted.clear();
            return;
        }
        while let Some((_, at)) = self.uncommitted.pop_front_if(|(offset, _)| *offset <= quorum.applied()) {
            self.commit_latency.record(now, now.saturating_duration_since(at).0);
        }

        let last_seen = self.uncommitted.back().map_or(quorum.applied(), |(offset, _)| *offset);
        if quorum.last() > last_seen {
            self.uncommitted.push_back((quorum.last(), now));
        }
    }

    /// Counts the records of a committed entry.
    pub(super) fn record_entry(&mut self, now: Instant, quorum: &Quorum, records: usize) {
        let window = if quorum.is_leader() { &mut self.appended_records } else { &mut self.fetched_records };
        window.record(now, records as u64);
    }

    /// Returns statistics in which only the fields of this type are set.
    pub(super) fn stats(&self, now: Instant) -> ControlStats {
        ControlStats {
            new_controllers: self.new_controllers,
            appended_records: self.appended_records.stats(now),
            fetched_records: self.fetched_records.stats(now),
            commit_latency: self.commit_latency.stats(now),
            election_latency: self.election_latency.stats(now),
            ..ControlStats::default()
        }
    }
}
