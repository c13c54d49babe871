//! Turns the changes that a client notices into statistics and into events on the time line.

use std::collections::BTreeSet;

use corelog_client::address::Address;
use corelog_client::client::Client;
use corelog_client::metadata::Partition;

use super::interval_stats::{FETCH_REQUESTS, IntervalStats, PRODUCE_REQUESTS};

/// The state of a client when it was last observed.
#[derive(Debug, Default)]
pub(super) struct ClientWatch {
    change_count: u64,
    produce_requests: u64,
    fetch_requests: u64,
    unreachable: BTreeSet<Address>,
    partitions: Vec<Partition>,
}

impl ClientWatch {
    /// Marks the lost connections and the leader changes of `topic` since the last call.
    pub(super) fn mark_changes(&mut self, client: &Client, topic: &str, stats: &mut IntervalStats) {
        if self.change_count == client.change_count() {
            return;
        }
        self.change_count = client.change_count();

        let unreachable: BTreeSet<_> = client.failures().map(|(address, _)| address.clone()).collect();
        for address in unreachable.difference(&self.unreachable) {
            stats.mark(format!("connection to {address} lost"));
        }
        for address in self.unreachable.difference(&unreachable) {
            stats.mark(format!("connection to {address} restored"));
        }
        self.unreachable = unreachable;

        let Some(topic) = client.metadata().topic(topic) else { return };
        for (before, now) in self.partitions.iter().zip(&topic.partitions) {
            match now.leader {
                leader if leader == before.leader => {}
                Some(leader) => stats.mark(format!("leader change to broker {leader}")),
                None => stats.mark("partition without a leader"),
            }
        }
        self.partitions.clone_from(&topic.partitions);
    }

    /// Counts the requests since the last call.
    pub(super) fn count_requests(&mut self, client: &Client, stats: &mut IntervalStats) {
        stats.count(PRODUCE_REQUESTS, client.produce_request_count() - self.produce_requests);
        stats.count(FETCH_REQUESTS, client.fetch_request_count() - self.fetch_requests);
        self.produce_requests = client.produce_request_count();
        self.fetch_requests = client.fetch_request_count();
    }
}
