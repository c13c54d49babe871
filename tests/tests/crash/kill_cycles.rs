//! Repeated `kill -9` under load, with small journal files and segments. The crash invariants are checked after each
//! restart.
//!
//! Kills happen with requests in flight and sometimes during recovery. The broker restarts on one to three cores.
//! `CORELOG_CRASH_CYCLES` and `CORELOG_CRASH_SEED` override the cycle count and the seed.

use std::time::{Duration, Instant};

use corelog_tests::crash::mounts;
use corelog_tests::crash::world::{self, World};
use corelog_tests::harness::broker::{Options, shard_metrics};
use corelog_tests::harness::{by_tier, env_number};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A run that takes longer has hung.
const RUN_MAX: Duration = Duration::from_secs(600);

fn run(options: Options, seed: u64) {
    let seed = env_number("CORELOG_CRASH_SEED").unwrap_or(seed);
    let cycles = env_number("CORELOG_CRASH_CYCLES").unwrap_or(by_tier(4, 15, 100));
    println!("seed {seed}");
    let start = Instant::now();
    let broker = options.start();
    let mut world = World::new(broker, seed);
    for number in 1..=cycles {
        world.kill_and_check();
        assert!(start.elapsed() < RUN_MAX, "only {number} cycles in {RUN_MAX:?}");
    }
    let records = world.finish();
    println!("{cycles} cycles, {records} records, {:.1} s", start.elapsed().as_secs_f64());
}

#[test]
fn kills_with_a_tiny_journal() {
    run(world::tiny(), 1);
}

#[test]
fn kills_with_a_small_journal() {
    run(world::small(), 2);
}

#[test]
fn kills_without_io_uring() {
    corelog_harness::without_io_uring(|| run(world::tiny(), 3));
}

/// Shows that the load of the crash tests leaves a backlog in the journal, with both backends.
#[test]
fn kills_with_a_backlog() {
    let run = || {
        let mut world = World::new(world::tiny().metrics().start(), 6);
        let mut clients = world.clients().unwrap();
        let has_backlog = |line: &str| line.starts_with("corelog_shard_backlog_bytes") && !line.ends_with(" 0");
        while !shard_metrics(world.broker.metrics()).unwrap().lines().any(has_backlog) {
            assert!(world.acknowledged() < 100_000, "no write-back was deferred");
            world.load(&mut clients, 60).unwrap();
        }
        println!("backlog after {} records", world.acknowledged());

        world.broker.kill();
        world.drain_after_crash(&mut clients);
        world.restart();
        world.check();
        world.finish();
    };
    run();
    corelog_harness::without_io_uring(run);
}

/// ramfs has no `O_DIRECT` or `fallocate`, and reports a size of zero.
#[test]
#[ignore = "needs root"]
fn kills_without_direct_io_needs_root() {
    mounts::enter_namespace().expect("enter a mount namespace");
    let dir = tempfile::tempdir().unwrap();
    mount(Some("ramfs"), dir.path(), Some("ramfs"), MsFlags::empty(), None::<&str>).expect("mount ramfs");
    run(world::tiny().data_dir(&dir.path().join("default")), 4);
    corelog_harness::without_io_uring(|| run(world::tiny().data_dir(&dir.path().join("epoll")), 5));
    umount2(dir.path(), MntFlags::MNT_DETACH).unwrap();
}
