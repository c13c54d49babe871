//! Workload that overwrites, adds and deletes the keys of a compacted topic whose tombstones expire almost at once.
//!
//! A key is never used again after its deletion, so a replica that misses a tombstone differs from the others for good.
//! Only the replica checker covers these records.

use std::time::Duration;

use corelog_client::admin::{self, NewTopic};
use corelog_client::call::CallId;
use corelog_wire::record_batch::NewRecord;

use super::super::values;
use super::WorkloadContext;

/// The topic, which has one partition.
pub const TOMBSTONE_TOPIC: &str = "tombstones";

const CONFIGS: [(&str, &str); 6] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "50"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("min.insync.replicas", "1"),
    ("segment.bytes", "16384"),
    ("segment.ms", "300"),
];

/// The longest pause between two records, in microseconds.
const INTERVAL_US_MAX: usize = 80_000;

/// The key that is overwritten, so that compaction removes whole batches.
const HOT_KEY: u32 = 0;

/// Creates [`TOMBSTONE_TOPIC`] and writes to it.
#[derive(Default)]
pub struct KeyDeleter {
    next_at: Duration,
    is_finished: bool,
    creation: Option<CallId>,
    last_key: u32,
    /// The keys that were added and not deleted.
    live: Vec<u32>,
}

impl KeyDeleter {
    pub(super) fn next_at(&self) -> Option<Duration> {
        (!self.is_finished).then_some(self.next_at)
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        while cx.client.take_delivery().is_some() {}
        self.creation.take_if(|id| cx.client.take_response(*id).is_some());
        if self.is_finished || cx.now < self.next_at {
            return;
        }

        self.next_at = cx.now + Duration::from_micros(1 + cx.random.below(INTERVAL_US_MAX) as u64);
        if cx.history.metadata.topic_by_name(TOMBSTONE_TOPIC).is_some() {
            self.produce(cx);
        } else if self.creation.is_none() {
            let configs = CONFIGS.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let name = TOMBSTONE_TOPIC.to_owned();
            let topic = NewTopic { name, partitions: Some(1), replication_factor: Some(2), configs };
            self.creation = Some(cx.client.call(cx.now, admin::create_topics(vec![topic], false).mutating()));
        }
    }

    fn produce(&mut self, cx: &mut WorkloadContext<'_>) {
        let bytes = cx.random.next_u64().to_be_bytes().repeat(16);
        let (key, value) = match cx.random.below(20) {
            0..4 => {
                self.last_key += 1;
                self.live.push(self.last_key);
                (self.last_key, Some(&bytes[..]))
            }
            4..7 if !self.live.is_empty() => (self.live.swap_remove(cx.random.below(self.live.len())), None),
            _ => (HOT_KEY, Some(&bytes[..])),
        };

        let record = NewRecord { timestamp: cx.wall_ms, key: Some(&values::key(key)), value, headers: &[] };
        // Drop the record if the client cannot accept it.
        let _ = cx.client.produce(cx.now, TOMBSTONE_TOPIC, Some(0), &record, 0);
    }
}
