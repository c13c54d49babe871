//! Power loss at every I/O boundary of journal writes and recovery.
//!
//! Durable entries must be recovered in order, commits must be atomic, and discarded entries must never reappear.

use crate::journal::world::{BLOCK, World, check, scan, seeds};
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::random::Random;

fn empty_journal(seed: u64) -> World {
    World::start(FaultDisk::new(BLOCK, seed), 1, 1, seed).unwrap_or_else(|failed| panic!("{}", failed.error))
}

#[test]
fn power_loss_during_writes() {
    let mut cuts = 0;
    let mut max_in_flight = 0;
    let mut files = 0;
    let mut syncs = 0;
    let mut closings = 0;
    for workload_seed in 0..seeds(10) {
        let mut world = empty_journal(workload_seed);
        world.run(80, &mut |world| {
            let expected = world.expected();
            for seed in 0..4 {
                let mut disk = world.disk.restart(seed);
                let scanned = scan(&mut disk, world.first_ordinal).unwrap();
                check(&expected, &scanned, world.journal.durable_sequence(), seed);
                cuts += 1;
            }
        });
        max_in_flight = max_in_flight.max(world.max_in_flight);
        files += world.journal.newest_ordinal().unwrap_or(0);
        syncs += world.syncs;
        closings += world.closing_commits;
    }
    assert!(max_in_flight >= 4, "only {max_in_flight} commits were in flight together");
    assert!(files > 10 * 5, "only {files} file rotations");
    assert!(syncs > 50 && closings > 20, "{syncs} syncs, {closings} closing commits");
    assert!(cuts > 3000, "only {cuts} power losses were simulated");
}

#[test]
fn kill_keeps_written_entries() {
    for workload_seed in 1000..1000 + seeds(4) {
        let mut world = empty_journal(workload_seed);
        world.run(60, &mut |world| {
            let expected = world.expected();
            for seed in 0..3 {
                let mut disk = world.disk.kill(seed);
                let scanned = scan(&mut disk, world.first_ordinal).unwrap();
                check(&expected, &scanned, world.journal.written_sequence(), seed);
            }
        });
    }
}

#[test]
fn power_loss_during_recovery() {
    for workload_seed in 2000..2000 + seeds(4) {
        let mut world = empty_journal(workload_seed);
        let mut probe_number = 0;
        world.run(40, &mut |world| {
            probe_number += 1;
            if probe_number % 7 != 0 {
                return;
            }
            // After a kill, unlike a power loss, the disk still has unsynced writes.
            for (cut, min_sequence) in [
                (world.disk.restart(probe_number), world.journal.durable_sequence()),
                (world.disk.kill(probe_number), world.journal.durable_sequence()),
            ] {
                let recovered = World::start(cut.clone(), world.first_ordinal, world.incarnation + 1, 0);
                let recovered = recovered.unwrap_or_else(|failed| panic!("{}", failed.error));
                check_recovered(&recovered, min_sequence);
                for boundary in 0..recovered.disk.boundaries() {
                    let mut disk = cut.clone();
                    disk.cut_at(boundary);
                    let Err(failed) = World::start(disk, world.first_ordinal, world.incarnation + 1, 0) else {
                        panic!("recovery succeeded despite power loss at {boundary}");
                    };
                    let again = failed.disk.restart(boundary);
                    let again = World::start(again, world.first_ordinal, world.incarnation + 2, 0);
                    let again = again.unwrap_or_else(|failed| panic!("boundary {boundary}: {}", failed.error));
                    check_recovered(&again, min_sequence);
                }
                // Recovery makes the recovered entries durable.
                for seed in 0..3 {
                    let scanned = scan(&mut recovered.disk.restart(seed), world.first_ordinal).unwrap();
                    assert_eq!(scanned.entries, recovered.appended);
                }
            }
            fn check_recovered(started: &World, min_sequence: u64) {
                assert!(started.journal.durable_sequence() >= min_sequence);
                assert!(started.journal.has_reserve(100));
            }
        });
    }
}

#[test]
fn repeated_crashes() {
    for seed in 3000..3000 + seeds(30) {
        let mut random = Random::new(seed);
        let mut world = empty_journal(seed);
        for incarnation in 2..12 {
            // Stop the run at a random completion.
            let mut left = if random.chance(60) { random.below(6) } else { random.below(60) };
            let mut crash: Option<(FaultDisk, Vec<crate::journal::world::ModelEntry>, u64, u64)> = None;
            world.run(40, &mut |world| {
                if crash.is_none() && left == 0 {
                    let power = random.chance(70);
                    let (disk, min_sequence) = if power {
                        (world.disk.restart(seed + incarnation), world.journal.durable_sequence())
                    } else {
                        (world.disk.kill(seed + incarnation), world.journal.written_sequence())
                    };
                    crash = Some((disk, world.expected(), min_sequence, world.first_ordinal));
                }
                left = left.saturating_sub(1);
            });
            let (disk, expected, min_sequence, needed) = crash.unwrap_or_else(|| {
                let durable = world.journal.durable_sequence();
                (world.disk.restart(seed), world.expected(), durable, world.first_ordinal)
            });
            let mut scan_disk = disk.clone();
            let scanned = scan(&mut scan_disk, needed)
                .unwrap_or_else(|error| panic!("seed {seed}, incarnation {incarnation}: {error}"));
            check(&expected, &scanned, min_sequence, seed);
            world = World::start(disk, needed, incarnation, seed + incarnation)
                .unwrap_or_else(|failed| panic!("{}", failed.error));
            if random.chance(70) {
                // Simulate the checkpoint that ends recovery.
                world.first_ordinal = world.journal.next_ordinal();
                world.journal.release(world.first_ordinal);
                world.appended.clear();
            }
        }
    }
}

#[test]
fn erasure_leaves_no_released_entry_and_survives_power_loss() {
    for seed in 0..seeds(4) {
        let mut world = empty_journal(seed);
        world.run(100, &mut |_| {});
        world.request_sync();
        world.run_until_idle();
        world.release();
        let mut payloads: Vec<_> =
            world.appended.iter().filter_map(|entry| Some(entry.payload.get(30..46)?.to_vec())).collect();
        payloads.sort();
        if seed % 2 == 1 {
            world = World::start(world.disk.restart(seed), world.first_ordinal, 2, seed).ok().unwrap();
        }

        let has_payload = |disk: &FaultDisk| {
            let bytes: Vec<u8> = disk.paths().iter().flat_map(|path| disk.bytes(path).unwrap()).collect();
            bytes.windows(16).any(|window| payloads.binary_search_by(|it| it[..].cmp(window)).is_ok())
        };
        assert!(has_payload(&world.disk));

        let ordinal = world.journal.next_ordinal();
        world.journal.erase_below(ordinal);
        for step in 0.. {
            assert!(step < 500, "seed {seed}: the erasure does not end");
            world.submit_pending();
            if !world.advance() {
                world.first_ordinal = world.journal.newest_ordinal().unwrap();
                world.journal.release(world.first_ordinal);
            }

            let scanned = scan(&mut world.disk.restart(step), world.first_ordinal).unwrap();
            check(&world.expected(), &scanned, world.journal.durable_sequence(), seed);
            if world.journal.erased_below() >= ordinal {
                break;
            }
        }
        assert!(!has_payload(&world.disk.restart(seed)), "seed {seed}");
    }
}
