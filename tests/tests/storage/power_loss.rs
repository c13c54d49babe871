//! Power loss at the I/O boundaries of a scripted workload, and again during recovery. Every record that was
//! acknowledged or consumed must survive at its offset.
//!
//! The script covers concurrent commits, segment rolls, journal recycling, retention, topic deletion and restarts.
//! `CORELOG_SEEDS=n` runs n scripts and checks every boundary instead of a sample. To reproduce a failure, select the
//! script with `CORELOG_SEED` and the boundary with `CORELOG_CUT`.

mod backlog;
mod backpressure;
mod cold_reads;
mod compaction;
mod copy_rates;
mod faults;
mod groups;
mod indexes;
mod journal_shrinking;
mod log_dirs;
mod model;
mod repair;
mod replicas;
mod resharding;
mod stale_dir;
mod store;
mod transactions;
mod truncation;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, sync_channel};

use corelog_base::config::BrokerConfig;
use corelog_base::types::Durability;
use corelog_shard::recovery::RecoveryEvent;
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{FaultDisk, StepKind};
use corelog_tests::sim::random::Random;
use model::{NodeModel, Shutdown, config, is_backlog_limited, with_backlog};
use world::{World, interrupted_recoveries};

/// A crashed disk and its expected contents.
struct CrashState {
    number: u64,
    disk: FaultDisk,
    model: NodeModel,
    end: Shutdown,
}

/// Stop checking after this many failures.
const FAILURES_MAX: usize = 8;

/// Recovers the disk and verifies it against the model. Some cases also continue writing or crash again.
fn check(job: CrashState) -> BTreeSet<RecoveryEvent> {
    let CrashState { number, disk, mut model, end } = job;
    let crash_again = number % 16 == 5;
    if crash_again {
        let mut random = Random::new(number);
        for cut in interrupted_recoveries(&disk, &model, Some((3, &mut random))) {
            let mut model = model.clone();
            model.restart(cut.restart(random.next_u64()), Shutdown::PowerCut);
        }
    }
    let mut node = model.restart(disk, end);
    node.run_until_idle();
    model.sync_topics(&node);
    model.check_dirs(&node);
    if number % 4 == 1 {
        model.check_writable(&mut node);
        if crash_again {
            let mut random = Random::new(number);
            for _ in 0..random.below(20) {
                node.advance();
            }
            let mut model = model.clone();
            model.restart(node.disk.restart(number), Shutdown::PowerCut);
        }
        let disk = model.stop(node);
        let node = model.restart(disk, Shutdown::Clean);
        model.check_dirs(&node);
    }
    model.recovery_events
}

/// Worker loop that checks crash states and collects failures. Returns the events of the recoveries.
fn check_all(jobs: &Mutex<Receiver<CrashState>>, failures: &Mutex<Vec<String>>) -> BTreeSet<RecoveryEvent> {
    let mut events = BTreeSet::new();
    loop {
        let job = jobs.lock().unwrap().recv();
        let Ok(job) = job else { return events };
        if failures.lock().unwrap().len() >= FAILURES_MAX {
            continue;
        }
        let label = format!("CORELOG_CUT={} ({:?})", job.number, job.end);
        if let Err(panic) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| events.extend(check(job)))) {
            let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
            failures.lock().unwrap().push(format!("{label}: {message}"));
        }
    }
}

/// Runs the script on one shard, simulating a crash at every `stride`th boundary and during rare step kinds.
fn run_with_crashes(seed: u64, stride: u64, journal_file: u64, iterations: usize, size_max: usize) -> (World, Report) {
    run_shards_with_crashes(1, seed, stride, config(journal_file, journal_file * 16), iterations, size_max)
}

fn run_shards_with_crashes(
    shards: u32,
    seed: u64,
    stride: u64,
    config: BrokerConfig,
    iterations: usize,
    size_max: usize,
) -> (World, Report) {
    let (send, receive) = sync_channel(4);
    let receive = Mutex::new(receive);
    let failures = Mutex::new(Vec::new());
    let mut report = Report::default();
    let only = env_number("CORELOG_CUT");
    let world = std::thread::scope(|scope| {
        let workers = [(); 2].map(|()| scope.spawn(|| check_all(&receive, &failures)));
        let mut probe = |disk: &FaultDisk, model: &NodeModel| {
            report.boundaries += 1;
            let number = report.boundaries;
            let kinds = disk.kinds_in_flight();
            let rare = kinds.iter().any(|kind| report.kinds.get(kind).is_none_or(|times| *times < by_tier(3, 6, 12)));
            let chosen = only.map_or(rare || number % stride == seed % stride, |only| only == number);
            if !chosen {
                return;
            }
            for kind in kinds {
                *report.kinds.entry(kind).or_default() += 1;
            }
            report.cuts += 1;
            let killed = number % 5 == 3;
            let (disk, end) = match killed && !disk.is_off() {
                true => (disk.kill(number), Shutdown::Killed),
                false => (disk.restart(number), Shutdown::PowerCut),
            };
            let _ = send.send(CrashState { number, disk, model: model.clone(), end });
        };
        let mut world = World::with_shards(config, seed, size_max, shards);
        script(&mut world, iterations, &mut probe);
        drop(send);
        report.recovery_events = workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect();
        world
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "script {seed}, {report:?}:\n{}", failures.join("\n"));
    (world, report)
}

#[derive(Debug, Default)]
struct Report {
    boundaries: u64,
    cuts: u64,
    kinds: BTreeMap<StepKind, u64>,
    recovery_events: BTreeSet<RecoveryEvent>,
}

fn script(world: &mut World, iterations: usize, probe: &mut world::Probe<'_>) {
    let size = world.model.config.journal.file_bytes;
    world.create("plain", 2, Durability::Fsync, size / 2, None);
    world.create("short", 1, Durability::Fsync, size / 4, Some(size / 2));
    world.create("written", 1, Durability::Write, size / 3, None);
    world.run(iterations, probe);
    world.create("memory", 1, Durability::Memory, size / 3, Some(size));
    world.create("tiny", 3, Durability::Fsync, size, None);
    world.create("gone", 2, Durability::Fsync, size / 4, None);
    world.run(iterations, probe);
    world.cut_and_start(probe);
    world.run(iterations, probe);
    world.delete("gone");
    world.run(iterations / 8, probe);
    world.run_until_idle(probe);
    world.create("gone", 1, Durability::Fsync, size / 4, None);
    world.run(iterations, probe);
    world.stop_and_start(probe);
    world.run(iterations / 2, probe);
    world.kill_and_start(probe);
    world.run(iterations / 2, probe);
    world.delete("gone");
    world.run_until_idle(probe);
    world.stop_and_start(probe);
    world.run_until_idle(probe);
}

#[test]
fn acknowledged_records_survive_power_loss() {
    let scripts = env_number("CORELOG_SEEDS");
    let stride = if scripts.is_some() { 1 } else { by_tier(211, 53, 17) };
    let seeds = env_number("CORELOG_SEED").map_or(0..scripts.unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        let (world, report) = run_with_crashes(seed, stride, 64 << 10, 80, 14_000);
        let coverage = &world.coverage;
        println!("script {seed}: {report:?}\n{coverage:?}");
        let model = &world.model;
        println!("{} acknowledged, {} duplicates", model.acknowledged, model.duplicates);
        assert!(report.boundaries > 2_000 && model.acknowledged > 300, "the script is long enough");
        assert!(model.duplicates > 5, "duplicates were sent");
        assert!(coverage.max_in_flight >= 4, "only {} chains were in flight at once", coverage.max_in_flight);
        // Each journal has four files, so both have wrapped.
        assert!(coverage.journal_ordinal > 20 && coverage.metadata_ordinal > 6, "files were recycled");
        assert!(coverage.checkpoints > 5 && coverage.snapshots > 2, "too few checkpoints or snapshots");
        assert!(coverage.carried > 20, "tails were carried");
        assert!(coverage.closing_commits > 0, "the journal was closed");
        assert!(
            coverage.segments > 20 && coverage.log_starts > 0 && coverage.removed_segments,
            "too few segment rolls or deletions"
        );
        assert!(coverage.producer_snapshots > 10, "only {} producer snapshots", coverage.producer_snapshots);
        assert_eq!(coverage.restarts.len(), 3, "all shutdown kinds are covered");
        assert_eq!(model.deleted.len(), 2, "topics were deleted");
        let interrupted = |kind| report.kinds.get(&kind).copied().unwrap_or(0) > 0;
        for kind in [
            StepKind::Open,
            StepKind::Write,
            StepKind::Read,
            StepKind::Sync,
            StepKind::SyncDir,
            StepKind::Allocate,
            StepKind::SetLen,
            StepKind::CreateDir,
            StepKind::Rename,
            StepKind::Remove,
        ] {
            assert!(env_number("CORELOG_CUT").is_some() || interrupted(kind), "no {kind:?} was interrupted");
        }
    }
}

#[test]
fn power_loss_on_two_shards() {
    let scripts = env_number("CORELOG_SEEDS");
    let stride = if scripts.is_some() { 1 } else { by_tier(401, 127, 41) };
    let seeds = env_number("CORELOG_SEED").map_or(0..scripts.unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        let (world, report) = run_shards_with_crashes(2, seed, stride, config(64 << 10, 1 << 20), 80, 14_000);
        println!("script {seed}: {report:?}\n{:?}", world.coverage);
        let model = &world.model;
        assert!(report.boundaries > 2_000 && model.acknowledged > 300, "the script is long enough");
        assert!(
            model.duplicates > 5 && world.coverage.log_starts > 0 && world.coverage.carried > 0,
            "{:?}",
            world.coverage
        );
        assert_eq!(world.coverage.restarts.len(), 3, "all shutdown kinds are covered");
        assert_eq!(model.deleted.len(), 2, "topics were deleted");
        assert!(world.coverage.journal_ordinal > 10, "files were recycled");
    }
}

#[test]
fn power_loss_with_backlog() {
    let scripts = env_number("CORELOG_SEEDS");
    let stride = if scripts.is_some() { 1 } else { by_tier(211, 79, 7) };
    let seeds = env_number("CORELOG_SEED").map_or(0..scripts.unwrap_or(by_tier(1, 2, 6)), |seed| seed..seed + 1);
    for seed in seeds {
        let config = with_backlog(config(64 << 10, 1 << 20), seed);
        let (world, report) = run_shards_with_crashes(1 + seed as u32 % 2, seed, stride, config, 80, 14_000);
        let coverage = &world.coverage;
        println!("script {seed}: {report:?}\n{coverage:?}");
        assert!(coverage.deferrals > 10 && coverage.backlog_reads > 0 && coverage.removed_segments);
        assert!(coverage.backlog_writes > 0 || !is_backlog_limited(seed), "the backlog was not copied");
        assert!(env_number("CORELOG_CUT").is_some() || report.recovery_events.contains(&RecoveryEvent::Backlog));
    }
}

#[test]
#[ignore = "full tier"]
fn power_loss_with_large_batches() {
    let stride = if env_number("CORELOG_SEEDS").is_some() { 3 } else { by_tier(127, 127, 41) };
    let seed = env_number("CORELOG_SEED").unwrap_or(7);
    let (world, report) = run_with_crashes(seed, stride, 1 << 20, 32, 250_000);
    println!("script {seed}: {report:?}\n{:?}", world.coverage);
    assert!(world.coverage.journal_ordinal > 8 && world.coverage.checkpoints > 3, "files were recycled");
    assert!(report.cuts > by_tier(10, 20, 30), "only {} cuts", report.cuts);
}
