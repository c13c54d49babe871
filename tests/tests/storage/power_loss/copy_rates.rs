//! The rates of producers and the copier on a limited device, in virtual time.

use std::collections::VecDeque;

use corelog_base::io::Action;
use corelog_base::types::LeaderEpoch;
use corelog_storage::{AckPoint, PartitionId, Reserve, Volume};
use corelog_tests::sim::disk::{Advance, RateLimit};
use corelog_tests::sim::random::Random;

use super::model::config;
use super::store::{PARTITIONS, Store, TOPIC, build, parse};

const SECOND: u64 = 1_000_000;
/// The interval between polls of the store, in microseconds.
const TICK: u64 = 1_000;
/// A quarter of the cloud volume, of the default journal file and of the memory that full passes need.
const DEVICE: RateLimit =
    RateLimit { bytes_per_second: 31_250_000, operations_per_second: 750, ..RateLimit::CLOUD_VOLUME };
const FILE_BYTES: u64 = 16 << 20;
const MEMORY_BYTES: u64 = 128 << 20;
const SEGMENT_BYTES: u64 = 2 << 20;
/// Producers wait while this much is unacknowledged.
const WINDOW_BYTES: usize = 4 << 20;

/// A store with producers. Segments are deleted once they are copied, as a long retention would delete older ones.
struct Broker {
    store: Store,
    ids: Vec<PartitionId>,
    random: Random,
    batch: Vec<u8>,
    unacknowledged: VecDeque<AckPoint>,
    /// The part of the disk that retained records leave.
    spare_bytes: u64,
}

#[derive(Debug, Default)]
struct Outcome {
    /// The rates of acknowledged and of copied bytes, as percentages of the device's.
    acknowledged_percent: u64,
    copied_percent: u64,
    longest_pause_us: u64,
}

impl Broker {
    fn new(partitions: usize, batch_bytes: usize, spare_bytes: u64) -> Self {
        let mut store = Store::with_config(config(FILE_BYTES, MEMORY_BYTES), 0, SEGMENT_BYTES, false);
        let topic = store.logs.partition(store.id(0)).config().clone();
        let create = |index| store.logs.create(TOPIC, "t", (PARTITIONS + index) as i32, LeaderEpoch(0), topic.clone());
        let ids = (0..partitions).map(create).collect();

        store.now.monotonic.0 = store.now.monotonic.0.max(store.disk.now_us());
        store.disk.set_rate_limits(&[DEVICE]);
        let batch = build(0, LeaderEpoch(0), store.now.wall_ms, batch_bytes, None);
        Self { store, ids, random: Random::new(1), batch, unacknowledged: VecDeque::new(), spare_bytes }
    }

    /// Appends a batch to a random partition. Returns false if the producers must wait.
    fn append(&mut self) -> bool {
        let Store { logs, now, .. } = &mut self.store;
        if self.unacknowledged.len() * self.batch.len() >= WINDOW_BYTES || !logs.has_capacity(self.batch.len()) {
            return false;
        }

        let id = *self.random.one_of(&self.ids);
        self.batch[..8].copy_from_slice(&logs.log_end_offset(id).0.to_be_bytes());
        let appended = logs.append_as_follower(*now, id, &parse(&self.batch), Reserve::Denied);
        self.unacknowledged.push_back(appended.expect("the disk is never full").ack);
        true
    }

    /// Deletes the copied segments, and reports the free space.
    fn measure_space(&mut self) {
        let Store { logs, disk, actions, .. } = &mut self.store;
        for &id in &self.ids {
            logs.try_begin_log_start(id, logs.partition(id).written_point().segment);
        }

        let total_bytes = self.spare_bytes + logs.iter().map(|log| log.size_bytes()).sum::<u64>();
        let free_bytes = total_bytes.saturating_sub(disk.total_bytes() - disk.free_bytes());
        logs.set_free_bytes(Volume { total_bytes, free_bytes }, free_bytes, actions);
    }

    fn tick(&mut self) {
        let Store { logs, disk, now, actions, .. } = &mut self.store;
        logs.poll(*now, actions);
        logs.take_events();
        for action in actions.drain(..) {
            if let Action::Io { op, steps } = action {
                disk.submit_at(now.monotonic.0, op, steps);
            }
        }

        now.monotonic.0 += TICK;
        while let Advance::Done(op, result) = disk.advance_to(now.monotonic.0) {
            logs.handle_completion(*now, op, result, actions).unwrap();
        }
        logs.advance_watermarks(*now, actions);
    }

    /// Offers `percent` of the device's rate for some time.
    fn run(&mut self, percent: u64, seconds: u64) -> Outcome {
        let one_percent = DEVICE.bytes_per_second / 100;
        let copied_before = self.store.logs.stats().backlog_written_bytes;
        let mut appended = 0;
        let mut acknowledged = 0;
        let mut acknowledged_at = 0;
        let mut longest_pause_us = 0;
        for elapsed in (0..seconds * SECOND).step_by(TICK as usize) {
            if elapsed % SECOND == 0 {
                self.measure_space();
            }
            while appended < percent * one_percent * elapsed / SECOND && self.append() {
                appended += self.batch.len() as u64;
            }

            self.tick();
            while self.unacknowledged.pop_front_if(|ack| self.store.logs.reached(*ack)).is_some() {
                acknowledged += self.batch.len() as u64;
                acknowledged_at = elapsed;
            }
            longest_pause_us = longest_pause_us.max(elapsed - acknowledged_at);
        }

        let copied = self.store.logs.stats().backlog_written_bytes - copied_before;
        let outcome = Outcome {
            acknowledged_percent: acknowledged / seconds / one_percent,
            copied_percent: copied / seconds / one_percent,
            longest_pause_us,
        };
        println!("{percent}% for {seconds} s: {outcome:?}");
        outcome
    }
}

/// Half of the bytes are written twice, so the device allows 66%.
#[test]
fn nearly_full_disk_takes_more_than_half_of_its_rate() {
    let mut broker = Broker::new(24, 16_000, 28 * FILE_BYTES);
    for &id in broker.ids.iter().step_by(2) {
        let mut config = broker.store.logs.partition(id).config().clone();
        config.retention_bytes = SEGMENT_BYTES as i64;
        broker.store.logs.reconfigure(id, config);
    }

    let filling = broker.run(200, 20);
    let steady = broker.run(200, 20);
    assert!(steady.acknowledged_percent >= 55 && steady.copied_percent >= 25, "{steady:?}");

    // Producers wait until the copier frees a journal file. Each file that it must copy first takes half a second.
    let longest_pause_us = filling.longest_pause_us.max(steady.longest_pause_us);
    assert!(longest_pause_us <= 3 * FILE_BYTES * SECOND / DEVICE.bytes_per_second, "{filling:?}, {steady:?}");
}

/// After a peak, the copier must read the journal.
#[test]
#[ignore = "full tier"]
fn backlog_of_many_partitions_shrinks_at_two_fifths_of_the_device() {
    let mut broker = Broker::new(250, 8_000, 1 << 40);
    broker.run(200, 4);
    broker.run(40, 20);
    let steady = broker.run(40, 15);
    assert!(steady.acknowledged_percent >= 39 && steady.copied_percent > 40, "{steady:?}");
}
