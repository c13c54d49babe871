//! Crash test producers. The idempotent one retries unacknowledged batches after a crash; the plain one does not.

use std::collections::VecDeque;
use std::io::Result;
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::model::{Log, PARTITIONS, PLAIN, TOPIC, index, value};
use crate::harness::client::{Client, Produced};
use crate::sim::random::Random;

/// Maximum batches in flight per partition, as for Kafka's idempotent producer.
pub(super) const IN_FLIGHT_MAX: usize = 5;

/// An encoded batch and its record numbers.
#[derive(Clone)]
struct Batch {
    first: u32,
    count: u32,
    bytes: Vec<u8>,
}

/// A pipelining producer that writes to every partition.
pub(super) struct Producer {
    index: usize,
    id: Option<i64>,
    /// By partition: the number of the next record.
    next: [u32; PARTITIONS],
    /// Unacknowledged batches, by partition.
    unacknowledged: [VecDeque<Batch>; PARTITIONS],
    /// The partitions and first numbers of the requests in flight, in order.
    requests: VecDeque<(usize, u32)>,
    acknowledged: u64,
}

impl Producer {
    pub(super) fn new(index: usize, id: Option<i64>) -> Self {
        let unacknowledged = Default::default();
        Self { index, id, next: [0; PARTITIONS], unacknowledged, requests: VecDeque::new(), acknowledged: 0 }
    }

    /// Returns the number of records sent to `partition`.
    pub(super) fn sent(&self, partition: usize) -> u32 {
        self.next[partition]
    }

    /// Returns the number of acknowledged records.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns the number of outstanding requests.
    pub(super) fn in_flight(&self) -> usize {
        self.requests.len()
    }

    /// Sends a new batch unless the partition is at its in-flight limit.
    pub(super) fn send_new(&mut self, client: &mut Client, random: &mut Random, partition: usize) -> Result<()> {
        if self.unacknowledged[partition].len() == IN_FLIGHT_MAX {
            return Ok(());
        }
        let batch = self.new_batch(random, partition);
        self.send(client, partition, batch)
    }

    fn new_batch(&mut self, random: &mut Random, partition: usize) -> Batch {
        let count = 1 + random.below(12) as u32;
        let first = self.next[partition];
        self.next[partition] += count;
        let codec = if random.chance(30) { Compression::ALL[random.below(5)] } else { Compression::None };
        let mut builder = BatchBuilder::new().compression(codec, None);
        if let Some(id) = self.id {
            builder = builder.producer(id, 0, first.try_into().expect("count is in range"));
        }
        for number in first..first + count {
            let value = value(partition, (self.index, number));
            builder.append(&NewRecord {
                timestamp: now_ms(),
                key: Some(b"key"),
                value: Some(&value),
                ..Default::default()
            });
        }
        Batch { first, count, bytes: builder.build() }
    }

    fn send(&mut self, client: &mut Client, partition: usize, batch: Batch) -> Result<()> {
        let sent = client.send_produce(TOPIC, index(partition), Some(&batch.bytes));
        // Even a failed send may have reached the broker.
        self.requests.push_back((partition, batch.first));
        self.unacknowledged[partition].push_back(batch);
        sent.map(drop)
    }

    /// Receives the next response and asserts that it reports success.
    pub(super) fn receive_ack(&mut self, client: &mut Client, logs: &mut [Log]) -> Result<()> {
        let rejected = self.receive_result(client, logs)?;
        assert!(rejected.is_none(), "producer {}: {rejected:?}", self.index);
        Ok(())
    }

    /// Receives the next response and returns its error, if any. A rejected batch stays unacknowledged.
    pub(super) fn receive_result(&mut self, client: &mut Client, logs: &mut [Log]) -> Result<Option<ErrorCode>> {
        let Produced { error, base_offset, .. } = client.receive_produced()?;
        let (partition, first) = self.requests.pop_front().expect("a request is in flight");
        if !error.is_none() {
            return Ok(Some(error));
        }
        let unacknowledged = &mut self.unacknowledged[partition];
        let batch =
            unacknowledged.iter().position(|batch| batch.first == first).and_then(|at| unacknowledged.remove(at));
        let Batch { count, .. } = batch.expect("batch is unacknowledged");
        logs[partition].acknowledge(partition, (self.index, first), count, base_offset);
        self.acknowledged += u64::from(count);
        Ok(None)
    }

    /// Resends unacknowledged batches after a reconnect. The plain producer drops them instead.
    pub(super) fn retry_unacknowledged(&mut self, client: &mut Client, logs: &mut [Log]) {
        self.requests.clear();
        for partition in 0..PARTITIONS {
            let unacknowledged = std::mem::take(&mut self.unacknowledged[partition]);
            if self.index == PLAIN {
                continue;
            }
            let duplicate = unacknowledged.back().cloned();
            for batch in unacknowledged {
                self.send(client, partition, batch).expect("sent again");
            }
            // Send the last batch twice: the duplicate must get the same offset.
            if let Some(batch) = duplicate {
                self.send(client, partition, batch).expect("sent twice");
            }
        }
        while !self.requests.is_empty() {
            self.receive_ack(client, logs).expect("response to a retry");
        }
    }
}

/// Returns the Unix time. Records need real timestamps, because producer state expires based on them.
fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970");
    i64::try_from(now.as_millis()).expect("timestamp fits in i64")
}
