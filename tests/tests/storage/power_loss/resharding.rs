//! Power loss while recovery changes the shard count, followed by a restart with any shard count. Records, offsets and
//! producer state must be preserved.
//!
//! The parent module describes `CORELOG_SEEDS` and `CORELOG_SEED`.

use corelog_base::io::ENOSPC;
use corelog_base::types::Durability;
use corelog_shard::shard::{StartError, StartErrorKind};
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::node::Node;
use corelog_tests::sim::random::Random;

use crate::power_loss::faults::idle_disk;
use crate::power_loss::model::{NodeModel, Shutdown, config, with_backlog};
use crate::power_loss::world::{World, interrupted_recoveries};

/// Covers every transition between one, two and three shards.
const SHARD_COUNTS: [u32; 7] = [1, 2, 3, 1, 3, 2, 1];

fn no_probe(_: &FaultDisk, _: &NodeModel) {}

fn create_topics(world: &mut World) {
    let size = world.model.config.journal.file_bytes;
    world.create("plain", 4, Durability::Fsync, size / 2, None);
    world.create("short", 3, Durability::Fsync, size / 4, Some(size / 4));
    world.create("written", 2, Durability::Write, size / 3, None);
    world.create("tiny", 3, Durability::Fsync, size, None);
    world.create("memory", 1, Durability::Memory, size / 3, None);
    world.create("gone", 2, Durability::Fsync, size / 4, None);
    world.run_until_idle(&mut no_probe);
}

/// Terminates the node, cycling through the shutdown kinds.
fn end(world: &mut World, round: usize) -> (FaultDisk, Shutdown) {
    match round % 3 {
        0 => (world.stop(&mut no_probe), Shutdown::Clean),
        1 => (world.node.disk.kill(round as u64), Shutdown::Killed),
        _ => (world.node.disk.restart(round as u64), Shutdown::PowerCut),
    }
}

/// Recovers an interrupted resharding with a random shard count and verifies the result.
fn check(cut: &FaultDisk, model: &NodeModel, number: usize, seed: u64) {
    let mut model = model.clone();
    let random = &mut Random::new(seed * 10_000 + number as u64);
    model.shards = 1 + random.below(3) as u32;
    let disk = if number % 3 == 2 { cut.kill(random.next_u64()) } else { cut.restart(random.next_u64()) };
    if number % 16 == 7 {
        for cut in interrupted_recoveries(&disk, &model, Some((2, random))) {
            let mut model = model.clone();
            model.shards = 1 + random.below(3) as u32;
            model.restart(cut.restart(random.next_u64()), Shutdown::PowerCut);
        }
    }
    let mut node = model.restart(disk, Shutdown::PowerCut);
    node.run_until_idle();
    model.check_dirs(&node);
    check_shard_dirs(&node.disk, model.shards);
    if number % 5 == 1 {
        model.check_writable(&mut node);
        let disk = model.stop(node);
        model.shards = 1 + random.below(3) as u32;
        let node = model.restart(disk, Shutdown::Clean);
        model.check_dirs(&node);
        check_shard_dirs(&node.disk, model.shards);
    }
}

/// Whether layout `generation` is being created: its directories exist but its journals are incomplete.
fn is_changing(disk: &FaultDisk, generation: usize) -> bool {
    let paths = disk.paths();
    let mut new = paths.iter().filter(|path| path.starts_with("shard-") && path.contains(&format!(".{generation}/")));
    let begun = paths.iter().any(|path| path.ends_with(&format!(".{generation}/journal-0001")));
    new.next().is_some() && !begun
}

/// Asserts that exactly one layout generation exists, with `shards` directories.
fn check_shard_dirs(disk: &FaultDisk, shards: u32) {
    let paths = disk.paths();
    let dir = |path: &'_ str| path.split_once('/').map(|(dir, _)| dir.to_owned());
    let mut dirs: Vec<String> = paths.iter().filter_map(|path| dir(path)).collect();
    dirs.retain(|dir| dir.starts_with("shard-"));
    dirs.dedup();
    let generation = |dir: &String| dir.split_once('.').map_or("0", |(_, generation)| generation).to_owned();
    assert_eq!(dirs.len(), shards as usize, "{dirs:?}");
    assert!(dirs.iter().all(|dir| generation(dir) == generation(&dirs[0])), "{dirs:?}");
}

#[test]
#[ignore = "full tier"]
fn power_loss_during_resharding() {
    let stride = if env_number("CORELOG_SEEDS").is_some() { 1 } else { 31 };
    let step = if stride == 1 { 1 } else { by_tier(23, 5, 1) };
    let seeds = env_number("CORELOG_SEED").map_or(0..env_number("CORELOG_SEEDS").unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        let mut world = World::with_shards(config(64 << 10, 1 << 20), seed, 14_000, SHARD_COUNTS[0]);
        create_topics(&mut world);
        let mut cuts = 0;
        for (round, shards) in SHARD_COUNTS.into_iter().enumerate().skip(1) {
            world.run(60, &mut no_probe);
            if round == 3 {
                world.delete("gone");
                world.run(5, &mut no_probe);
            }
            let before = world.model.shards;
            let (disk, end) = end(&mut world, round);
            world.model.shards = shards;
            let all = interrupted_recoveries(&disk, &world.model, None);
            let chosen = |(number, cut): &(usize, &FaultDisk)| number % stride == round || is_changing(cut, round);
            let chosen: Vec<(usize, &FaultDisk)> = all.iter().enumerate().filter(chosen).step_by(step).collect();
            let model = &world.model;
            std::thread::scope(|scope| {
                for half in chosen.chunks(chosen.len().div_ceil(2)) {
                    scope.spawn(|| half.iter().for_each(|(number, cut)| check(cut, model, *number, seed)));
                }
            });
            cuts += chosen.len();
            world.start(disk, end, &mut no_probe);
            check_shard_dirs(&world.node.disk, shards);
            println!("script {seed}: {before} to {shards} shards, {cuts} cuts");
        }
        world.run(20, &mut no_probe);
        world.run_until_idle(&mut no_probe);
        assert!(
            cuts * step > 200 && world.model.acknowledged > 200 && world.model.duplicates > 5,
            "insufficient coverage"
        );
    }
}

#[test]
fn power_loss_during_resharding_with_backlog() {
    let seed = 1;
    let mut world = World::with_shards(with_backlog(config(64 << 10, 1 << 20), seed), seed, 14_000, 1);
    create_topics(&mut world);
    let backlog_bytes = |world: &World| world.node.shards().map(|it| it.logs().stats().backlog_bytes).sum::<u64>();

    for (round, shards) in [2, 3, 1].into_iter().enumerate().take(by_tier(1, 2, 3)) {
        world.run(120, &mut no_probe);
        assert!(backlog_bytes(&world) > 0, "write-back was not deferred");
        let (disk, end) = end(&mut world, round);
        world.model.shards = shards;

        let mut random = Random::new(round as u64);
        let sample = by_tier(Some(4), Some(8), None).map(|count| (count, &mut random));
        for (number, cut) in interrupted_recoveries(&disk, &world.model, sample).iter().enumerate() {
            check(cut, &world.model, number, seed);
        }

        world.restart(disk, end);
        assert!(backlog_bytes(&world) > 0, "the new layout reads the files of the old journals");
        check_shard_dirs(&world.node.disk, shards);
    }
}

#[test]
fn enospc_keeps_old_layout() {
    let (disk, model) = idle_disk(1, (2, 3));
    for (on, path) in [
        (StepKind::Write, "topics/"),
        (StepKind::SetLen, "topics/"),
        (StepKind::CreateDir, "shard-1.1"),
        (StepKind::Write, "shard-2.1/checkpoint-a"),
        (StepKind::Allocate, "shard-0.1/journal-0000"),
        (StepKind::Allocate, "shard-2.1/journal-0000"),
    ] {
        let mut full = disk.clone();
        full.inject(Fault { on, path: path.to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
        let Err((full, error)) = Node::start_with(full, &model.config, model.now, false, 3) else {
            panic!("{on:?} {path}: startup succeeded")
        };
        assert_eq!(error.kind, StartErrorKind::Rejected);
        for part in ["no space to convert the data directory to 3 shards instead of 2", path, "--cores 2"] {
            assert!(error.message.contains(part), "{}", error.message);
        }
        check_shard_dirs(&full, 2);
        for (shards, disk) in [(2, full.restart(1)), (2, full.kill(2)), (3, full.kill(3)), (1, full.restart(4))] {
            let mut model = model.clone();
            model.shards = shards;
            let mut node = model.restart(disk, Shutdown::PowerCut);
            node.run_until_idle();
            check_shard_dirs(&node.disk, shards);
        }
    }
}

#[test]
fn new_layout_needs_one_checkpoint_slot() {
    let (disk, mut model) = idle_disk(2, (1, 2));
    let (node, report) = Node::start_with(disk, &model.config, model.now, false, 2).map_err(|(_, e)| e).unwrap();
    let logged = |(_, line): &(_, String)| line.contains("converted from 1 to 2 shards ");
    assert!(report.lines.iter().any(logged), "{:?}", report.lines);
    let disk = node.disk.kill(1);
    let slots = ["shard-1.1/checkpoint-a", "shard-1.1/checkpoint-b"];
    for slot in slots {
        let mut without = disk.clone();
        without.erase(slot);
        model.clone().restart(without, Shutdown::PowerCut);
    }
    let mut neither = disk.clone();
    slots.iter().for_each(|slot| neither.erase(slot));
    for shards in [1, 2, 3] {
        let rejected = Node::start_with(neither.clone(), &model.config, model.now, true, shards);
        let Err((_, error)) = rejected else { panic!("startup succeeded without a checkpoint") };
        assert!(slots.iter().all(|slot| error.message.contains(slot)), "{}", error.message);
    }
    model.shards = 1;
    let mut node = model.restart(disk, Shutdown::PowerCut);
    model.check_writable(&mut node);
}

#[test]
fn accept_loss_persists_across_resharding() {
    let (corrupt, model) = (3..20).find_map(disk_with_data_loss).expect("some seed leaves records only in the journal");
    assert!(startup_error(&corrupt, &model, 2).is_some(), "a failed resharding must not accept the loss");
    let started = Node::start_with(corrupt, &model.config, model.now, true, 1).map_err(|(_, error)| error);
    let (node, report) = started.unwrap();
    assert!(report.lines.iter().any(|(_, line)| line.contains("lost")), "{:?}", report.lines);
    for shards in [1, 2, 3] {
        assert!(
            startup_error(&node.disk.kill(2), &model, shards).is_none(),
            "{shards} shards: accepting the loss must persist"
        );
    }
}

/// Corrupts shard 1's journal and returns the disk after a failed resharding. `None` if no records were lost.
fn disk_with_data_loss(seed: u64) -> Option<(FaultDisk, NodeModel)> {
    let (disk, model) = idle_disk(seed, (2, 1));
    let mut journals = disk.paths().into_iter().filter(|path| path.starts_with("shard-1/journal-"));
    let corrupt = journals.find_map(|path| {
        let mut disk = disk.clone();
        disk.corrupt(&path, |bytes| bytes[8_192..].fill(0x5a));
        let (after, error) = startup_error(&disk, &model, 1).filter(|(_, e)| e.kind == StartErrorKind::Corrupt)?;
        assert!(error.message.contains("shard-1/journal-"), "{}", error.message);
        check_shard_dirs(&after, 2);
        Some(after.kill(1))
    });
    corrupt.map(|corrupt| (corrupt, model))
}

fn startup_error(disk: &FaultDisk, model: &NodeModel, shards: u32) -> Option<(FaultDisk, StartError)> {
    Node::start_with(disk.clone(), &model.config, model.now, false, shards).err()
}
