//! The journal returns the space of files above its limit, and takes it again, with a crash at every step.

use corelog_base::io::{EIO, ENOSPC};
use corelog_base::types::Durability;
use corelog_shard::shard::Event;
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::node::Node;

use crate::power_loss::model::{BLOCK, NodeModel, Shutdown, config};
use crate::power_loss::world::{Probe, World};

const JOURNAL_FILE: u64 = 32 << 10;
/// `corelog.journal.files.max`.
const FILES_MAX: usize = 4;
const DELAY_SECS: usize = 3;
/// A batch of this size needs about twice [`FILES_MAX`].
const LARGE_BATCH: usize = 60_000;

fn world(seed: u64) -> World {
    let mut config = config(JOURNAL_FILE, 4 << 20);
    config.set("message.max.bytes", "100000").unwrap();
    config.set("corelog.journal.shrink.delay.ms", &(DELAY_SECS * 1_000).to_string()).unwrap();
    let mut world = World::new(config, seed, 4_000);
    world.create("t", 1, Durability::Fsync, 1 << 20, None);
    world.run_until_idle(&mut |_, _| {});
    world
}

/// Returns the paths of the journal files that take more than a block, and of the others.
fn journal_files(disk: &FaultDisk) -> (Vec<String>, Vec<String>) {
    let paths = disk.paths().into_iter().filter(|path| path.starts_with("shard-0/journal-"));
    paths.partition(|path| disk.bytes(path).unwrap().len() > BLOCK)
}

fn allocated(world: &World) -> usize {
    journal_files(&world.node.disk).0.len()
}

fn produce(world: &mut World, size: usize, probe: &mut Probe<'_>) {
    let target = world.random_partition().unwrap();
    let connection = world.node.connect();
    let batch = world.model.batch(size, None);
    let pending = world.model.produce(&mut world.node, connection, target, batch, None);
    world.run_until_idle(probe);
    let reply = world.node.reply(connection).expect("produce response");
    world.model.handle_response(pending, &reply);
}

/// Lets `seconds` pass, each with the free space measurement that drives shrinking.
fn wait(world: &mut World, seconds: usize, probe: &mut Probe<'_>) {
    for _ in 0..seconds {
        world.advance_time_us(1_000_000);
        world.node.event(Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
        world.run_until_idle(probe);
    }
}

fn wait_for_shrinking(world: &mut World, probe: &mut Probe<'_>) {
    wait(world, 2 * DELAY_SECS + allocated(world), probe);
    assert_eq!(allocated(world), FILES_MAX, "{:?}", world.node.messages);
}

#[test]
fn shrinking_and_regrowth_survive_crashes() {
    let mut world = world(1);
    produce(&mut world, LARGE_BATCH, &mut |_, _| {});
    let grown = allocated(&world);
    assert!(grown > FILES_MAX + 1, "only {grown} files");

    let mut crashes = 0;
    let mut crash = |disk: &FaultDisk, model: &NodeModel| {
        for _ in 0..by_tier(3, 6, 20) {
            crashes += 1;
            model.clone().restart(disk.restart(crashes), Shutdown::PowerCut);
        }

        // The next process must make the killed one's changes durable before it relies on them.
        let mut model = model.clone();
        let node = model.restart(disk.kill(crashes), Shutdown::Killed);
        model.restart(node.disk.restart(crashes), Shutdown::PowerCut);
    };
    wait_for_shrinking(&mut world, &mut crash);

    produce(&mut world, LARGE_BATCH, &mut crash);
    let (allocated, retired) = journal_files(&world.node.disk);
    assert_eq!((allocated.len(), retired.len()), (grown, 0), "the retired files are used again");
    assert!(crashes > 100, "only {crashes} crashes");
}

#[test]
fn interrupted_shrinking_is_completed_after_a_restart() {
    let mut world = world(2);
    produce(&mut world, LARGE_BATCH, &mut |_, _| {});
    let mut interrupted = Vec::new();
    wait_for_shrinking(&mut world, &mut |disk, model| {
        interrupted.push((disk.restart(interrupted.len() as u64), model.clone()));
    });

    assert!(interrupted.len() > 8, "only {} steps", interrupted.len());
    for (disk, mut model) in interrupted {
        world.node = model.restart(disk, Shutdown::PowerCut);
        world.model = model;
        world.connect();
        wait_for_shrinking(&mut world, &mut |_, _| {});
        produce(&mut world, LARGE_BATCH, &mut |_, _| {});
    }
}

#[test]
fn files_are_kept_while_large_batches_recur() {
    let mut world = world(3);
    for _ in 0..6 {
        produce(&mut world, LARGE_BATCH, &mut |_, _| {});
        wait(&mut world, DELAY_SECS - 1, &mut |_, _| {});
        assert_eq!(journal_files(&world.node.disk).1, [""; 0]);
    }
}

#[test]
fn files_added_by_restarts_are_retired() {
    let mut world = world(4);

    // Each start begins a file, and the kill comes before a checkpoint can release any.
    for seed in 0..8 {
        let target = world.random_partition().unwrap();
        let connection = world.node.connect();
        let batch = world.model.batch(100, None);
        world.node.disk.inject(Fault {
            on: StepKind::Open,
            path: "checkpoint".into(),
            skip: 0,
            times: 9,
            errno: ENOSPC,
        });
        let pending = world.model.produce(&mut world.node, connection, target, batch, None);
        world.node.run_until_idle();
        let reply = world.node.reply(connection).expect("produce response");
        world.model.handle_response(pending, &reply);

        let disk = world.node.disk.kill(seed);
        world.node = Node::start(disk, &world.model.config, world.model.now, false).ok().unwrap().0;
        world.connect();
    }
    assert!(allocated(&world) > FILES_MAX + 1, "only {} files", allocated(&world));

    wait_for_shrinking(&mut world, &mut |_, _| {});
    world.model.restart(world.node.disk.restart(1), Shutdown::PowerCut);
}

#[test]
fn failed_retirement_is_retried() {
    for on in [StepKind::Write, StepKind::SetLen, StepKind::Sync] {
        let mut world = world(5);
        produce(&mut world, LARGE_BATCH, &mut |_, _| {});
        wait(&mut world, 1, &mut |_, _| {});
        world.node.disk.inject(Fault { on, path: "shard-0/journal-".into(), skip: 0, times: 1, errno: EIO });
        wait(&mut world, 2 * DELAY_SECS, &mut |disk, model| {
            model.clone().restart(disk.restart(disk.boundaries()), Shutdown::PowerCut);
        });
        assert!(world.node.messages.iter().any(|(_, text)| text.contains("cannot retire")), "{on:?}");

        wait_for_shrinking(&mut world, &mut |_, _| {});
        produce(&mut world, LARGE_BATCH, &mut |_, _| {});
        world.model.restart(world.node.disk.restart(1), Shutdown::PowerCut);
    }
}

#[test]
fn failed_regrowth_returns_the_space_that_it_got() {
    let mut world = world(7);
    produce(&mut world, LARGE_BATCH, &mut |_, _| {});
    wait_for_shrinking(&mut world, &mut |_, _| {});

    // This is how ext4 leaves a file whose allocation has failed.
    let retired = journal_files(&world.node.disk).1.into_iter().min().unwrap();
    world.node.disk.corrupt(&retired, |bytes| bytes.resize(2 * BLOCK, 0));
    world.node.disk.inject(Fault { on: StepKind::Allocate, path: retired, skip: 0, times: u32::MAX, errno: ENOSPC });

    let target = world.random_partition().unwrap();
    let connection = world.node.connect();
    let batch = world.model.batch(LARGE_BATCH, None);
    let _blocked = world.model.produce(&mut world.node, connection, target, batch, None);
    world.run_until_idle(&mut |disk, model| {
        model.clone().restart(disk.restart(1), Shutdown::PowerCut);
    });
    assert_eq!(allocated(&world), FILES_MAX, "{:?}", world.node.messages);
}

#[test]
fn lost_files_and_checkpoints_are_still_detected() {
    let mut world = world(6);
    produce(&mut world, LARGE_BATCH, &mut |_, _| {});
    wait_for_shrinking(&mut world, &mut |_, _| {});
    let disk = world.node.disk.restart(1);
    let error_after = |accept_loss: bool, change: &dyn Fn(&mut FaultDisk)| {
        let mut disk = disk.clone();
        change(&mut disk);
        let started = Node::start(disk, &world.model.config, world.model.now, accept_loss);
        started.err().expect("the loss is detected").1.message
    };

    let (allocated, retired) = journal_files(&disk);
    for path in allocated.iter().chain(&retired) {
        let error = error_after(false, &|disk| disk.erase(path));
        assert!(error.contains("journal"), "{path}: {error}");
    }

    // Another file's retired header does not explain why a file is short.
    let header = disk.bytes(&retired[0]).unwrap();
    for path in &allocated {
        let error = error_after(false, &|disk| disk.replace(path, &header));
        assert!(error.contains("journal"), "{path}: {error}");
    }

    // No commit follows the checkpoint that released the files, so only their retired headers record it.
    let error = error_after(true, &|disk| {
        for path in disk.paths().iter().filter(|path| path.starts_with("shard-0/checkpoint")) {
            disk.erase(path);
        }
    });
    assert!(error.contains("--accept-loss does not help"), "{error}");
}
