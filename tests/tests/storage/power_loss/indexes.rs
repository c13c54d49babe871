//! Segment indexes: correct after shutdown, rebuilt when missing or corrupt, and bounded in memory.

use std::collections::BTreeMap;

use corelog_base::io::{EIO, ENOSPC};
use corelog_base::types::Durability;
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::indexes::check;
use corelog_tests::sim::node::Node;
use corelog_tests::sim::random::Random;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

use crate::power_loss::model::{NodeModel, Shutdown, config};
use crate::power_loss::world::World;

const JOURNAL_FILE: u64 = 64 << 10;

/// A world with one topic of one partition.
fn world(seed: u64, segment: u64) -> (World, (TopicId, usize)) {
    let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), seed, 14_000);
    world.create("indexed", 1, Durability::Fsync, segment, None);
    world.run_until_idle(&mut |_, _| {});
    let target = world.random_partition().unwrap();
    (world, target)
}

/// Appends `count` batches of about `size` bytes.
fn append(world: &mut World, target: (TopicId, usize), count: usize, size: usize) {
    let connection = world.node.connect();
    let mut pending = vec![];
    for number in 0..count {
        let batch = world.model.batch(size, None);
        pending.push(world.model.produce(&mut world.node, connection, target, batch, None));
        // Advance the clock so that the timestamps differ.
        world.node.advance_time_us(2_000);
        world.model.now = world.node.now;
        if number % 16 == 15 || number + 1 == count {
            world.node.run_until_idle();
            for pending in pending.drain(..) {
                let reply = world.node.reply(connection);
                let reply = reply.unwrap_or_else(|| panic!("no response: {:?}", world.node.shard().logs().stats()));
                world.model.handle_response(pending, &reply);
            }
        }
    }
    world.node.run_until_idle();
}

/// Fetches one batch. Returns its next offset and the number of disk steps used.
fn fetch_one(model: &mut NodeModel, node: &mut Node, target: (TopicId, usize), from: i64) -> (i64, u64) {
    let connection = node.connect();
    let before = node.disk.boundaries();
    let pending = model.fetch(node, connection, target, from, 1);
    let reply = loop {
        if let Some(reply) = node.reply(connection) {
            break reply;
        }
        assert!(node.advance(), "no fetch response: {:?}", node.messages);
    };
    let found = model.handle_response(pending, &reply);
    assert_eq!(found.len(), 1, "one batch at {from}");
    (found[0].1, node.disk.boundaries() - before)
}

#[test]
fn active_index_memory_is_bounded() {
    let (mut world, target) = world(3, 64 << 20);
    world.model.config.set("log.index.interval.bytes", "1").unwrap();
    // The new interval takes effect on restart.
    let disk = world.model.clone().stop(std::mem::replace(&mut world.node, placeholder_node()));
    world.node = world.model.restart(disk, Shutdown::Clean);
    let mut random = Random::new(3);
    for round in 1..=4_i64 {
        append(&mut world, target, 500, 1_000);
        let logs = world.node.shard().logs();
        let p = logs.partition(logs.find(target.0, 0).unwrap());
        let segment = p.active();
        assert_eq!(p.segments().len(), 1, "one segment takes everything");
        let all = segment.index_entries();
        let kept = segment.index.offsets_from(0).len();
        assert!(all as i64 + 10 > round * 500, "{all} entries");
        let unflushed = p.unflushed().count();
        assert!(kept <= unflushed + 256, "{kept} of {all} entries in memory, {unflushed} batches are dirty");
        assert!(segment.index.memory() <= 2 * 24 * (kept + 8), "{} bytes for {kept} entries", segment.index.memory());
        assert!(round < 4 || kept * 2 < all, "{kept} of {all} entries are in memory");
        let evicted = p.tail().first_offset().unwrap().0;
        assert!(round < 2 || evicted > 0, "not everything is in memory");
        for _ in 0..20 {
            let from = random.below(evicted.max(1) as usize) as i64;
            let (_, steps) = fetch_one(&mut world.model, &mut world.node, target, from);
            assert!(steps <= 12, "{steps} disk steps for offset {from}: the index was not used");
        }
    }
    let node = std::mem::replace(&mut world.node, placeholder_node());
    let disk = world.model.stop(node);
    assert!(check(&disk) > 3_000, "the files have all entries");
}

fn placeholder_node() -> Node {
    let model = NodeModel::new(config(JOURNAL_FILE, JOURNAL_FILE * 16));
    Node::start(FaultDisk::new(crate::power_loss::model::BLOCK, 1), &model.config, model.now, false).ok().unwrap().0
}

/// Returns the index files of the sealed segments by path.
fn index_files(disk: &FaultDisk) -> BTreeMap<String, Vec<u8>> {
    let paths: Vec<String> = disk.paths().into_iter().filter(|path| path.ends_with("index")).collect();
    let last = paths.iter().map(|path| path.rsplit_once('.').unwrap().0).max().unwrap().to_owned();
    let sealed = paths.into_iter().filter(|path| !path.starts_with(&last));
    sealed.map(|path| (path.clone(), disk.bytes(&path).unwrap())).collect()
}

/// Fetches every offset in descending order, which forces index lookups.
fn fetch_backwards(model: &mut NodeModel, node: &mut Node, target: (TopicId, usize)) {
    let logs = node.shard().logs();
    let id = logs.find(target.0, 0).unwrap();
    let begin = logs.log_start_offset(id).0;
    let end = logs.durable_end_offset(id).0;
    for from in (begin..end).rev() {
        fetch_one(model, node, target, from);
    }
}

/// Corrupts index files in various ways and returns the mutations applied.
fn corrupt_indexes(disk: &mut FaultDisk, originals: &BTreeMap<String, Vec<u8>>) -> Vec<&'static str> {
    let mut done = vec![];
    for (number, (path, bytes)) in originals.iter().enumerate() {
        assert!(bytes.len() >= 16, "{path} is too short");
        let mutation = ["erased", "kept", "cut", "flipped", "kept", "erased", "zeroed"][number % 7];
        let is_times = path.ends_with(".timeindex");
        match mutation {
            "erased" => disk.erase(path),
            "cut" if is_times => disk.replace(path, &bytes[..bytes.len() - 5]),
            // A position that is not that of a batch, or a timestamp too large.
            "flipped" => disk.corrupt(path, |bytes| bytes[if is_times { 2 } else { 7 }] ^= 0x40),
            "zeroed" if is_times => disk.corrupt(path, |bytes| bytes.fill(0)),
            _ => continue,
        }
        done.push(mutation);
    }
    done
}

#[test]
#[ignore = "full tier"]
fn missing_and_corrupt_indexes_are_rebuilt() {
    let (mut world, target) = world(5, 24_000);
    append(&mut world, target, 300, 2_000);
    let World { node, mut model, .. } = world;
    let intact = model.stop(node);
    check(&intact);
    let originals = index_files(&intact);
    assert!(originals.len() > 30, "{} index files of sealed segments", originals.len());
    let mut corrupt = intact.clone();
    let mut done = corrupt_indexes(&mut corrupt, &originals);
    done.sort_unstable();
    done.dedup();
    assert_eq!(done, ["cut", "erased", "flipped", "zeroed"]);

    let (mut node, _) = Node::start(corrupt.clone(), &model.config, model.now, false).ok().unwrap();
    fetch_backwards(&mut model, &mut node, target);
    node.run_until_idle();
    assert_eq!(index_files(&node.disk), originals, "{:?}", node.messages);
    let logged = node.messages.iter().filter(|(_, text)| text.starts_with("rebuilt the")).count();
    assert!(logged > 10 && node.messages.iter().all(|(_, text)| !text.contains("cannot")), "{:?}", node.messages);

    // An index that is lost again is rebuilt again, once the backoff has passed.
    let (path, _) = originals.first_key_value().unwrap();
    node.disk.erase(path);
    let stopped = model.stop(node);
    let (mut node, _) = Node::start(stopped, &model.config, model.now, false).ok().unwrap();
    fetch_one(&mut model, &mut node, target, 5);
    node.run_until_idle();
    assert_eq!(index_files(&node.disk), originals);
    node.disk.erase(path);
    fetch_one(&mut model, &mut node, target, 4);
    node.run_until_idle();
    assert_eq!(node.disk.bytes(path), None);
    node.advance_time_us(1_000_000);
    node.run_until_idle();
    assert_eq!(index_files(&node.disk), originals);

    // A rebuild tolerates a shutdown, power loss or kill at any step.
    for stop_at in 0..60 {
        let (mut node, _) = Node::start(corrupt.clone(), &model.config, model.now, false).ok().unwrap();
        let logs = node.shard().logs();
        let begin = logs.durable_end_offset(logs.find(target.0, 0).unwrap()).0 / 2;
        for from in (begin - 3..begin).rev().flat_map(|from| [from, from / 2]) {
            fetch_one(&mut model, &mut node, target, from);
        }
        for _ in 0..stop_at {
            node.advance();
        }
        let seed = stop_at;
        model.clone().restart(node.disk.restart(seed), Shutdown::PowerCut);
        model.clone().restart(node.disk.kill(seed), Shutdown::Killed);
        node.stop();
        node.run_until_idle();
        assert!(node.has_stopped() && node.disk.in_flight() == 0, "{:?}", node.messages);
        model.clone().restart(node.disk.kill(seed), Shutdown::Clean);
    }
}

#[test]
fn failed_rebuild_is_retried_with_backoff() {
    let (mut world, target) = world(7, 24_000);
    append(&mut world, target, 40, 2_000);
    let World { node, mut model, .. } = world;
    let mut intact = model.stop(node);
    let originals = index_files(&intact);
    intact.erase("topics/indexed-0/00000000000000000000.index");

    let faults =
        [(StepKind::Write, ".index", ENOSPC), (StepKind::Sync, ".timeindex", EIO), (StepKind::Read, ".log", EIO)];
    for (on, path, errno) in faults {
        let (mut node, _) = Node::start(intact.clone(), &model.config, model.now, false).ok().unwrap();
        let count = |node: &Node, text: &str| node.messages.iter().filter(|(_, line)| line.starts_with(text)).count();

        // The first write fails, so that the reads of the fetch are not affected.
        node.disk.inject(Fault { on: StepKind::Write, path: ".index".into(), skip: 0, times: 1, errno: ENOSPC });
        fetch_one(&mut model, &mut node, target, 5);
        node.run_until_idle();
        assert_eq!(count(&node, "cannot rebuild"), 1, "{:?}", node.messages);
        node.disk.inject(Fault { on, path: path.into(), skip: 0, times: 2, errno });

        // No further read reports the index.
        let mut attempts = Vec::new();
        for _ in 0..10 {
            node.advance_time_us(1_000_000);
            node.run_until_idle();
            attempts.push(count(&node, "cannot rebuild") + count(&node, "rebuilt the"));
        }
        assert_eq!(attempts, [2, 2, 3, 3, 3, 3, 4, 4, 4, 4], "{on:?}: {:?}", node.messages);
        assert_eq!(index_files(&node.disk), originals, "{on:?}");
    }
}

#[test]
fn index_is_not_rebuilt_from_corrupt_segment() {
    let (mut world, target) = world(6, 24_000);
    append(&mut world, target, 40, 2_000);
    let World { node, mut model, .. } = world;
    let mut disk = model.stop(node);
    let log = "topics/indexed-0/00000000000000000000.log";
    let bytes = disk.bytes(log).unwrap();
    let second = RecordBatch::split_from(&bytes).unwrap().0.size();
    disk.corrupt(log, |bytes| bytes[second + 100] ^= 1);
    disk.erase(&log.replace(".log", ".index"));
    let (mut node, _) = Node::start(disk, &model.config, model.now, false).ok().unwrap();
    fetch_one(&mut model, &mut node, target, 0);
    node.run_until_idle();
    let logged = |(_, text): &&(_, String)| text.contains(log) && text.contains("cannot rebuild");
    assert_eq!(node.messages.iter().filter(logged).count(), 1, "{:?}", node.messages);
    assert_eq!(node.disk.bytes(&log.replace(".log", ".index")), None);
}
