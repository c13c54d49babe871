//! Produce backpressure: every request completes, and the tail cache stays within its budget.

use std::collections::VecDeque;

use corelog_base::config::{MEMORY_BYTES_MIN, MemoryBudget};
use corelog_base::types::{Durability, LeaderEpoch};
use corelog_storage::Reserve;
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::{Fault, StepKind};
use corelog_tests::sim::random::Random;

use crate::power_loss::model::{Shutdown, config};
use crate::power_loss::store::{Store, TOPIC, build, parse};
use crate::power_loss::world::World;

const JOURNAL_FILE: u64 = 64 << 10;
const PARTITIONS: usize = 4;

/// Runs producers that each pipeline three large requests.
fn run_producers(memory: u64, producers: usize, seed: u64) {
    let mut world = World::new(config(JOURNAL_FILE, memory), seed, 14_000);
    let mut random = Random::new(seed);
    world.create("pressed", PARTITIONS as i32, Durability::Fsync, JOURNAL_FILE, Some(2 * JOURNAL_FILE));
    world.run_until_idle(&mut |_, _| {});
    let (topic, _) = world.random_partition().unwrap();
    let connections: Vec<_> = (0..producers).map(|_| world.node.connect()).collect();
    let tail = MemoryBudget::from_total(memory).tail as usize;
    let mut peak = 0;
    for round in 0..30 {
        let mut pending: Vec<_> = connections.iter().map(|connection| (*connection, VecDeque::new())).collect();
        for (index, (connection, pending)) in pending.iter_mut().enumerate() {
            for _ in 0..3 {
                let batch = world.model.batch(6_000 + random.below(9_000), None);
                let target = (topic, index % PARTITIONS);
                pending.push_back(world.model.produce(&mut world.node, *connection, target, batch, None));
            }
        }
        // Time does not advance, so I/O completions alone must unblock the producers.
        world.node.run_until_idle();
        peak = peak.max(world.node.shard().logs().tail_accounts().memory);
        for (connection, pending) in pending {
            for pending in pending {
                let reply = world.node.reply(connection);
                let reply = reply.unwrap_or_else(|| panic!("seed {seed}, round {round}: producer is stuck"));
                world.model.handle_response(pending, &reply);
            }
        }
        // Let retention run.
        world.advance_time_us(300_000);
        world.run_until_idle(&mut |_, _| {});
    }
    // Partially filled chunks are not part of the budget.
    let open = PARTITIONS * JOURNAL_FILE as usize;
    assert!(peak <= tail + open, "seed {seed}: {peak} bytes in the tail cache, budget {tail}");
}

#[test]
fn blocked_producers_make_progress() {
    for memory in [512 << 10, 1 << 20] {
        for seed in 0..by_tier(1, 2, 2) {
            run_producers(memory, 20, seed);
        }
    }
}

#[test]
fn small_writes_to_many_partitions_stay_within_the_tail_budget() {
    const MEMORY: u64 = 1 << 20;
    const PARTITIONS: usize = 300;
    let mut world = World::new(config(256 << 10, MEMORY), 1, 4_000);
    world.create("wide", PARTITIONS as i32, Durability::Fsync, 1 << 20, None);
    world.run_until_idle(&mut |_, _| {});
    let (topic, _) = world.random_partition().unwrap();

    // The records take a small part of the tail cache, but a block for each takes more than twice its size.
    let connection = world.node.connect();
    for index in 0..PARTITIONS {
        let batch = world.model.batch(50, None);
        let pending = world.model.produce(&mut world.node, connection, (topic, index), batch, None);
        world.node.run_until_idle();
        let reply = world.node.reply(connection).expect("produce response");
        world.model.handle_response(pending, &reply);

        let bytes = world.node.shard().logs().tail_accounts().memory as u64;
        assert!(bytes <= MEMORY / 2 + (16 << 10), "{bytes} bytes after {index} partitions");
    }
    world.model.restart(world.node.disk.restart(1), Shutdown::PowerCut);
}

/// With the smallest supported budget, and chunks that would all have doubled to half a MiB shortly before the dirty limit.
#[test]
fn unused_chunk_capacity_stays_near_the_tail_budget() {
    const PARTITIONS: i32 = 90;
    const EMFILE: i32 = 24;
    let mut store = Store::with_config(config(16 << 20, MEMORY_BYTES_MIN), 0, 1 << 30, false);
    let topic_config = store.logs.partition(store.id(0)).config().clone();
    let create = |index| store.logs.create(TOPIC, "t", 10 + index, LeaderEpoch(0), topic_config.clone());
    let ids: Vec<_> = (0..PARTITIONS).map(create).collect();

    // Time does not advance, so write-back never retries.
    store.disk.inject(Fault { on: StepKind::Open, path: ".log".to_owned(), skip: 0, times: 1_000, errno: EMFILE });
    for offset in 0..33 {
        let batch = build(offset, LeaderEpoch(0), store.now.wall_ms + 1, 8_000, None);
        for &id in &ids {
            assert!(store.logs.has_capacity(batch.len()));
            store.logs.append_as_follower(store.now, id, &parse(&batch), Reserve::Denied).unwrap();
            store.run_until_idle();
        }
    }

    let stats = store.logs.stats();
    assert!(stats.dirty_bytes > stats.tail_bytes_max * 2 / 3, "{stats:?}");
    assert!(stats.tail_bytes < stats.tail_bytes_max * 9 / 8, "{stats:?}");
}

#[test]
fn large_batches_of_many_partitions_stay_within_the_tail_budget() {
    const PARTITIONS: i32 = 200;
    let mut store = Store::with_config(config(64 << 20, MEMORY_BYTES_MIN), 0, 1 << 30, false);
    let topic_config = store.logs.partition(store.id(0)).config().clone();

    // Each ends in a partial block. Together they are nearly twice the tail cache, and fit into one journal file.
    let batch = build(0, LeaderEpoch(0), store.now.wall_ms + 1, 300_000, None);
    for index in 0..PARTITIONS {
        let id = store.logs.create(TOPIC, "t", 10 + index, LeaderEpoch(0), topic_config.clone());
        store.logs.append_as_follower(store.now, id, &parse(&batch), Reserve::Denied).unwrap();
        store.run_until_idle();

        let stats = store.logs.stats();
        assert!(stats.tail_bytes < stats.tail_bytes_max * 9 / 8, "after {index} partitions: {stats:?}");
    }
    assert!(store.logs.tail_accounts().pinned_bytes > 0, "segments are sealed only as far as necessary");
}
