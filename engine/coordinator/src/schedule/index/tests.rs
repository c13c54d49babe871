//! Compares the index with a model that keeps every pending record.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};
use corelog_wire::schedule::{DELIVER_AT_HEADER, DeliveredRange, ID_HEADER};
use proptest::prelude::*;

use super::*;

/// A record of the log.
#[derive(Clone, Copy, Debug)]
struct Scheduled {
    due_ms: i64,
    id: Option<u8>,
    /// `None` for a null value.
    value_bytes: Option<usize>,
}

/// A log with one record per batch, its index, and the model.
struct World {
    log: Vec<Vec<u8>>,
    index: Index,
    delivered: Delivered,
    pending: BTreeMap<Position, Option<u8>>,
    refilled_records: usize,
}

impl World {
    fn new(budget: usize) -> Self {
        let mut index = Index::new(Offset(0), 0);
        index.set_budget(budget);
        Self { log: Vec::new(), index, delivered: Delivered::default(), pending: BTreeMap::new(), refilled_records: 0 }
    }

    fn append(&mut self, Scheduled { due_ms, id, value_bytes }: Scheduled) {
        let offset = Offset(self.log.len() as i64);
        let due = due_ms.to_string();
        let mut headers = alloc::vec![(DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes()))];
        headers.extend(id.as_ref().map(|id| (ID_HEADER.as_bytes(), Some(core::slice::from_ref(id)))));
        let value = value_bytes.map(|bytes| alloc::vec![0; bytes]);

        let mut builder = BatchBuilder::new().base_offset(offset.0);
        builder.append(&NewRecord { timestamp: 0, key: None, value: value.as_deref(), headers: &headers });
        self.log.push(builder.build());
        self.scan(Scan::Tail, offset);

        if id.is_some() {
            self.pending.retain(|_, other| *other != id);
        }
        if id.is_none() || value.is_some() {
            self.pending.insert(Position { due_ms, offset }, id);
        }
    }

    fn scan(&mut self, scan: Scan, offset: Offset) {
        let (batch, _) = RecordBatch::split_from(&self.log[offset.0 as usize]).unwrap();
        let record = batch.records(batch.payload()).next().unwrap().unwrap();
        self.index.handle_record(scan, &record, &self.delivered).unwrap();
        self.index.handle_scanned(scan, offset + 1, batch.size());
    }

    /// Reads up to `records` for a refill.
    fn refill(&mut self, records: usize) {
        if self.index.is_half_empty() {
            self.index.start_refill();
        }
        for _ in 0..records {
            let Some(unread) = self.index.refill_range() else { return };
            self.scan(Scan::Refill, unread.start);
            self.refilled_records += 1;
        }
    }

    /// Delivers up to `records` as one round, and checks them against the model.
    fn deliver(&mut self, records: usize) {
        let start = self.index.trim();
        assert!(self.pending.keys().all(|position| position.offset >= start), "a pending record may be deleted");
        assert!(self.index.refill_range().is_some() || self.index.pending() >= self.pending.len() as u64);

        let known: Vec<_> = self.index.next_records().map(|(position, _)| position).collect();
        assert!(known.iter().eq(self.pending.range(..self.index.complete()).map(|(position, _)| position)));

        let Some(&last) = known.iter().take(records).next_back() else { return };
        while self.index.take_until(last).is_some() {
            self.pending.pop_first();
        }
        let end_offset = self.index.scanned().0;
        let range = DeliveredRange { end_offset, delay_ms: 0, last_due_ms: last.due_ms, last_offset: last.offset.0 };
        self.delivered.insert(range, start);
    }

    fn drain(&mut self) {
        for _ in 0..=2 * self.log.len() {
            if self.pending.is_empty() && self.index.complete() == Position::MAX {
                assert_eq!((self.index.pending(), self.index.window.memory()), (0, 0));
                assert_eq!(self.index.trim(), self.index.scanned());
                return;
            }
            self.refill(usize::MAX);
            self.deliver(usize::MAX);
        }
        panic!("no progress with {} pending records", self.pending.len());
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(Scheduled),
    Refill(usize),
    Deliver(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let record = (0_i64..40, prop::option::of(0_u8..6), prop::option::weighted(0.8, 0_usize..300));
    prop_oneof![
        5 => record.prop_map(|(due_ms, id, value_bytes)| Step::Append(Scheduled { due_ms, id, value_bytes })),
        2 => (1_usize..8).prop_map(Step::Refill),
        2 => (1_usize..4).prop_map(Step::Deliver),
    ]
}

proptest! {
    #[test]
    fn the_index_matches_the_model(budget in 1_usize..3_000, steps in prop::collection::vec(step(), 0..200)) {
        let mut world = World::new(budget);
        for step in steps {
            match step {
                Step::Append(record) => world.append(record),
                Step::Refill(records) => world.refill(records),
                Step::Deliver(records) => world.deliver(records),
            }
            prop_assert!(world.index.window.memory() < budget + 600, "the budget is exceeded by at most one record");
        }
        world.drain();
    }
}

#[test]
fn records_in_order_are_read_about_once_more() {
    let mut world = World::new(20_000);
    for due_ms in 0..3_000 {
        world.append(Scheduled { due_ms, id: None, value_bytes: Some(400) });
    }
    world.drain();
    assert!(world.refilled_records < 3 * 3_000, "{} records were read again", world.refilled_records);
}

#[test]
fn the_number_of_blocks_is_bounded() {
    let mut world = World::new(1);
    let records = 3 * BLOCKS_MAX as i64;
    for offset in 0..records {
        // All but every 500th record are cancellations.
        let is_kept = offset % 500 == 0;
        let id = (!is_kept).then_some(0);
        let log_bytes = BLOCK_BYTES_MIN - 1;
        world.append(Scheduled { due_ms: offset * 7 % 11, id, value_bytes: is_kept.then_some(1) });
        world.index.last_block_bytes += log_bytes;
        assert!(world.index.blocks.len() <= BLOCKS_MAX);
    }
    assert!(world.index.merges > 0);
    world.drain();
}
