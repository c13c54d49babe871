//! Corrupt, truncated and missing journal files: each acknowledged entry is either recovered or reported as lost.

use corelog_base::ids::Ids;
use corelog_base::io::{EIO, ENOSPC};
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_storage::journal::format::{CommitHeader, FileHeader};
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::journal::{Durability, Files, Journal, OpenError};
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};

use crate::journal::world::{BLOCK, FILE_LEN, ModelEntry, World, geometry, scan, seeds};

/// Builds a closed journal of three files whose entries are all acknowledged and not yet checkpointed.
fn populated_journal(seed: u64) -> World {
    let mut world =
        World::start(FaultDisk::new(BLOCK, seed), 1, 1, seed).unwrap_or_else(|failed| panic!("{}", failed.error));
    while world.journal.files_in_use() < 3 {
        for _ in 0..3 {
            world.append(Durability::Fsync, 5000);
        }
        world.run_until_idle();
    }
    world.now_us += 1_000_000;
    world.close_if_idle();
    assert_eq!(world.closing_commits, 1);
    world.run_until_idle();
    assert!(world.journal.next_deadline().is_none(), "a closed journal stays closed");
    world
}

/// Asserts that the scan returns a subsequence of the appended entries and reports every missing one.
fn assert_recovered_or_reported(appended: &[ModelEntry], disk: &mut FaultDisk, case: &str) {
    let scanned = scan(disk, 1).unwrap_or_else(|error| panic!("{case}: {error}"));
    let mut found = scanned.entries.iter().peekable();
    let mut missing = Vec::new();
    for entry in appended {
        if found.next_if(|&found| found == entry).is_none() {
            missing.push(entry);
        }
    }
    assert!(found.next().is_none(), "{case}: recovered an entry that was never appended");
    if missing.is_empty() {
        return;
    }
    assert!(!scanned.corruption.is_empty(), "{case}: {} entries were lost silently", missing.len());
    for entry in missing {
        let reported = scanned.corruption.iter().any(|corruption| {
            let listed = corruption.lost.iter().any(|lost| lost.base_offset == Offset(entry.base_offset));
            // The sequence range of a missing file is unknown.
            let unknown = corruption.sequences.is_empty() && !corruption.complete;
            unknown || (corruption.sequences.contains(&entry.sequence) && (listed || !corruption.complete))
        });
        assert!(reported, "{case}: commit {} is not reported in {:?}", entry.sequence, scanned.corruption);
    }
}

#[test]
fn corrupt_block_is_reported() {
    let world = populated_journal(1);
    let mut corrupt = 0;
    for path in world.disk.paths() {
        for block in 0..(FILE_LEN as usize / BLOCK) {
            for mutation in 0..3 {
                let mut disk = world.disk.restart(0);
                disk.corrupt(&path, |bytes| {
                    let block = &mut bytes[block * BLOCK..(block + 1) * BLOCK];
                    match mutation {
                        0 => block.fill(0),
                        1 => block[100] ^= 4,
                        _ => block[3] ^= 0x80,
                    }
                });
                assert_recovered_or_reported(
                    &world.appended,
                    &mut disk,
                    &format!("{path} block {block} mutation {mutation}"),
                );
                corrupt += usize::from(!scan(&mut disk.restart(0), 1).unwrap().corruption.is_empty());
            }
        }
    }
    assert!(corrupt > 40, "only {corrupt} of the changes were found");
}

#[test]
fn corrupt_payload_loses_only_its_entry() {
    let world = populated_journal(2);
    let victim = world.appended.iter().find(|appended| appended.payload.len() > 1000).unwrap();
    let mut disk = world.disk.restart(0);
    let needle = &victim.payload[..];
    let path = disk.paths().into_iter().find(|path| position(&disk, path, needle).is_some()).unwrap();
    let at = position(&disk, &path, needle).unwrap();
    disk.corrupt(&path, |bytes| bytes[at + 500] ^= 1);

    let scanned = scan(&mut disk, 1).unwrap();
    let left: Vec<&ModelEntry> = world.appended.iter().filter(|appended| *appended != victim).collect();
    assert_eq!(scanned.entries.iter().collect::<Vec<_>>(), left);
    let [corruption] = &scanned.corruption[..] else {
        panic!("expected one corrupt range, got {:?}", scanned.corruption)
    };
    assert!(corruption.complete && corruption.path == path && corruption.bytes.contains(&(at as u64)));
    assert_eq!(corruption.lost[0].base_offset, Offset(victim.base_offset));
    assert_eq!(corruption.sequences, victim.sequence..victim.sequence + 1);

    // Accept the loss. After the next checkpoint it is no longer reported.
    let mut ids = scanned.ids;
    let next = scanned.recovered.end + 1;
    let journal = Journal::start(&mut disk, scanned.recovered, 2, &mut ids).unwrap();
    assert_eq!(journal.durable_sequence() + 1, next);
    let scanned = scan(&mut disk.restart(1), journal.next_ordinal()).unwrap();
    assert_eq!((scanned.corruption, scanned.entries), (vec![], vec![]));
}

fn position(disk: &FaultDisk, path: &str, needle: &[u8]) -> Option<usize> {
    disk.bytes(path)?.windows(needle.len()).position(|window| window == needle)
}

#[test]
fn inconsistent_commit_header_is_rejected() {
    let world = populated_journal(11);
    let disk = world.disk.restart(0);
    // Alter the ordinal, incarnation, sequence, predecessor and tag in turn, keeping the CRC valid.
    for field in [16, 24, 32, 56, 80] {
        let mut disk = disk.restart(0);
        let mut hit = None;
        disk.corrupt("shard-0/journal-0000", |bytes| {
            let second = (2..).find(|block| bytes[block * BLOCK..].starts_with(b"CLJC")).unwrap() * BLOCK;
            let header = &mut bytes[second..second + 88];
            hit = Some(u64::from_le_bytes(header[32..40].try_into().unwrap()));
            header[field] ^= 1;
            let crc = crc32c::crc32c(&header[8..]);
            header[4..8].copy_from_slice(&crc.to_le_bytes());
        });
        let scanned = scan(&mut disk, 1).unwrap();
        assert!(
            scanned.corruption.iter().any(|corruption| corruption.sequences.contains(&hit.unwrap())),
            "field at {field}"
        );
        assert_recovered_or_reported(&world.appended, &mut disk.restart(0), &format!("field at {field}"));
    }
}

#[test]
fn old_payload_that_imitates_a_commit_header_is_ignored() {
    let world = populated_journal(12);
    let end = world.journal.durable_sequence();
    let file = world.disk.bytes("shard-0/journal-0002").unwrap();
    let (genuine, _) = CommitHeader::decode(&file[BLOCK..]).unwrap();

    // The client knows everything but the secret.
    for (version, incarnation) in [(9, 1), (2, 0), (2, 1), (2, 2)] {
        let tag = geometry().directory;
        let header =
            CommitHeader { incarnation, sequence: end + 2, durable_sequence: end + 1, slots: 50, tag, ..genuine };
        let (mut imitation, _) = header.encode();
        imitation[8] = version;
        let crc = crc32c::crc32c(&imitation[8..]);
        imitation[4..8].copy_from_slice(&crc.to_le_bytes());

        let mut disk = world.disk.restart(0);
        for path in disk.paths() {
            disk.corrupt(&path, |bytes| {
                for block in bytes.chunks_mut(BLOCK).skip(2).rev().take_while(|block| **block == [0; BLOCK]) {
                    block[..imitation.len()].copy_from_slice(&imitation);
                }
            });
        }

        let parts = inspect(&disk.bytes("shard-0/journal-0002").unwrap(), BLOCK);
        assert!(matches!(parts.last(), Some(Part::Stale(_) | Part::Other(_))), "{parts:?}");
        let scanned = scan(&mut disk, 1).unwrap();
        assert_eq!((scanned.corruption, scanned.recovered.is_torn), (vec![], false));
        assert_eq!(scanned.entries, world.appended);
    }
}

#[test]
fn corrupt_file_header_loses_no_entries() {
    let world = populated_journal(3);
    for path in world.disk.paths() {
        let mut disk = world.disk.restart(0);
        if disk.bytes(&path).unwrap()[..4] != *b"CLJF" {
            continue;
        }
        disk.corrupt(&path, |bytes| bytes[..BLOCK].fill(0xa5));
        let scanned = scan(&mut disk, 1).unwrap();
        assert_eq!(scanned.entries, world.appended, "{path}");
        assert!(
            scanned.corruption.iter().all(|corruption| corruption.complete) && !scanned.corruption.is_empty(),
            "{path}"
        );

        // The file must not be recycled: it has the only copy of its entries.
        let mut ids = scanned.ids;
        let mut journal = Journal::start(&mut disk, scanned.recovered, 2, &mut ids).unwrap();
        let mut actions = Vec::new();
        journal.close_if_idle(Instant(1 << 40), 0, &mut ids, &mut actions);
        assert_eq!(scan(&mut disk.restart(1), 1).unwrap().entries, world.appended, "{path}");
    }
}

/// Without the header of the first needed file, the scan starts in a released one, which may be several incarnations older.
#[test]
fn corrupt_file_header_after_recycled_files_loses_no_entries() {
    for seed in 0..seeds(10) {
        let mut world = populated_journal(seed);
        for incarnation in 2..6 {
            world = World::start(world.disk.restart(seed), world.first_ordinal, incarnation, seed + incarnation)
                .unwrap_or_else(|failed| panic!("{}", failed.error));
            world.run(8, &mut |_| ());
            world.run_until_idle();
            world.release();

            // A later file has a header, and its closing commit marks everything as durable.
            world.journal.roll_file();
            world.append(Durability::Fsync, 100);
            world.run_until_idle();
            world.now_us += 1_000_000;
            world.close_if_idle();
            world.run_until_idle();

            let header_of = |path: String| Some((FileHeader::decode(&world.disk.bytes(&path)?).ok()?.ordinal, path));
            let files: Vec<_> = world.disk.paths().into_iter().filter_map(header_of).collect();
            let (released, needed): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.0 < world.first_ordinal);

            for (_, corrupt) in needed {
                for (kept, _) in &released {
                    let mut disk = world.disk.restart(0);
                    for (_, path) in released.iter().filter(|(ordinal, _)| ordinal > kept) {
                        disk.corrupt(path, |bytes| bytes.fill(0));
                    }
                    disk.corrupt(corrupt, |bytes| bytes[20] ^= 0x10);

                    let case = format!("seed {seed}, incarnation {incarnation}: {corrupt} after ordinal {kept}");
                    let scanned = scan(&mut disk, world.first_ordinal).unwrap();
                    assert!(scanned.entries == world.expected(), "{case}: entries are lost");

                    // The header is reported twice if the scan passes through the commits of the file's earlier use.
                    assert!(!scanned.corruption.is_empty(), "{case}");
                    for corruption in &scanned.corruption {
                        assert!(corruption.complete && corruption.path == *corrupt, "{case}: {corruption}");
                    }
                }
            }
        }
    }
}

#[test]
fn missing_or_truncated_file_is_reported() {
    let world = populated_journal(4);
    for path in world.disk.paths() {
        let mut disk = world.disk.restart(0);
        let used = disk.bytes(&path).unwrap().starts_with(b"CLJF");
        disk.erase(&path);
        assert_recovered_or_reported(&world.appended, &mut disk, &path);
        let corruption = scan(&mut disk.restart(0), 1).unwrap().corruption;
        assert!(
            !used || corruption.iter().any(|corruption| corruption.path == path && !corruption.complete),
            "{corruption:?}"
        );

        for len in [0, 100, BLOCK, 5 * BLOCK, FILE_LEN as usize - BLOCK] {
            let mut disk = world.disk.restart(0);
            disk.corrupt(&path, |bytes| bytes.truncate(len));
            assert_recovered_or_reported(&world.appended, &mut disk, &format!("{path} cut to {len}"));
            let scanned = scan(&mut disk.restart(0), 1).unwrap();
            assert!(!used || !scanned.corruption.is_empty(), "{path} cut to {len}");
        }
    }
    // No files exist, but the checkpoint expects ordinal 5.
    let mut disk = FaultDisk::new(BLOCK, 0);
    assert_eq!(scan(&mut disk, 5).unwrap().corruption.len(), 1);
}

/// A file that stayed short would be reported again after each reuse.
#[test]
fn start_restores_the_length_of_truncated_files() {
    let world = populated_journal(4);
    let mut used = world.disk.paths();
    used.retain(|path| world.disk.bytes(path).unwrap().starts_with(b"CLJF"));

    // At one block, the files keep their header and lose every commit.
    for len in [BLOCK, 5 * BLOCK, FILE_LEN as usize - BLOCK] {
        let mut disk = world.disk.restart(0);
        for path in &used {
            disk.corrupt(path, |bytes| bytes.truncate(len));
        }

        let mut scanned = scan(&mut disk, 1).unwrap();
        Journal::start(&mut disk, scanned.recovered, 2, &mut scanned.ids).unwrap();

        let mut disk = disk.restart(0);
        for path in &used {
            assert_eq!(disk.bytes(path).unwrap().len() as u64, FILE_LEN, "{path} cut to {len}");
        }
        assert_eq!(scan(&mut disk, 1).unwrap().entries, scanned.entries, "cut to {len}");
    }
}

#[test]
fn read_error_is_reported() {
    let world = populated_journal(5);
    let path = world.disk.paths()[0].clone();
    for skip in 0..12 {
        let mut disk = world.disk.restart(0);
        // Fail the bulk read, then one of the per-block retries.
        disk.inject(Fault { on: StepKind::Read, path: path.clone(), skip: 1, times: 1, errno: EIO });
        disk.inject(Fault { on: StepKind::Read, path: path.clone(), skip, times: 1, errno: EIO });
        assert_recovered_or_reported(&world.appended, &mut disk, &format!("unreadable {skip}"));
    }
}

#[test]
fn file_lock_is_honored_and_released() {
    let world = populated_journal(6);
    let mut disk = world.disk.restart(0);
    let path = disk.paths()[1].clone();
    disk.lock(&path);
    assert_eq!(
        Files::open(&mut disk, geometry(), &mut Ids::new()).unwrap_err(),
        OpenError::Locked { path: path.clone() }
    );
    disk.unlock(&path);
    let mut ids = Ids::new();
    (0..100).for_each(|_| _ = ids.file());
    let files = Files::open(&mut disk, geometry(), &mut ids).unwrap();
    assert!(files.count() >= 3);
    files.close(&mut disk);
    let mut more = Ids::new();
    (0..200).for_each(|_| _ = more.file());
    assert!(Files::open(&mut disk, geometry(), &mut more).is_ok());
}

#[test]
fn foreign_file_is_rejected() {
    let world = populated_journal(7);
    let rejected = |change: &dyn Fn(&mut corelog_storage::journal::Geometry)| {
        let mut disk = world.disk.restart(0);
        let mut other = geometry();
        change(&mut other);
        let files = Files::open(&mut disk, other, &mut Ids::new()).unwrap();
        files.scan(&mut disk, 1, &mut |_| ()).unwrap_err().to_string()
    };
    assert!(rejected(&|geometry| geometry.directory += 1).contains("another data directory"));
    assert!(rejected(&|geometry| geometry.id.shard = 1).contains("remove it"));
    assert!(rejected(&|geometry| geometry.file_len *= 2).contains("the superblock specifies 65536"));
    let mut disk = world.disk.restart(0);
    disk.corrupt("shard-0/journal-0000", |bytes| {
        bytes[8] = 3;
        let crc = crc32c::crc32c(&bytes[8..96]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    });
    let files = Files::open(&mut disk, geometry(), &mut Ids::new()).unwrap();
    let reason = files.scan(&mut disk, 1, &mut |_| ()).unwrap_err().to_string();
    assert!(reason.contains("version 3") && reason.contains("version 2"), "{reason}");
}

#[test]
fn incarnation_reuse_is_rejected() {
    let world = populated_journal(8);
    let mut disk = world.disk.restart(0);
    let scanned = scan(&mut disk, 1).unwrap();
    let mut ids = scanned.ids;
    let Err(OpenError::Foreign { reason, .. }) = Journal::start(&mut disk, scanned.recovered, 1, &mut ids) else {
        panic!("incarnation 1 was reused");
    };
    assert!(reason.contains("superblock is older"), "{reason}");
}

#[test]
fn full_disk_only_stops_growth() {
    let mut disk = FaultDisk::new(BLOCK, 9);
    let mut ids = Ids::new();
    let files = Files::open(&mut disk, geometry(), &mut ids).unwrap();
    let recovered = files.scan(&mut disk, 1, &mut |_| ()).unwrap();
    let mut journal = Journal::start(&mut disk, recovered, 1, &mut ids).unwrap();
    disk.inject(Fault { on: StepKind::Allocate, path: "journal-0002".to_owned(), skip: 0, times: 1, errno: ENOSPC });
    let entry = corelog_storage::journal::NewEntry {
        kind: corelog_storage::journal::EntryKind::LogStart,
        level: Durability::Fsync,
        topic_id: [1; 16],
        partition: 0,
        leader_epoch: LeaderEpoch(0),
        base_offset: Offset(0),
        last_offset: Offset(0),
        segment_base_offset: Offset(0),
        payload_crc: 0,
    };
    let mut warnings = 0;
    let mut now_us = 0;
    // Allocation is retried after ten seconds.
    for iteration in 0..10 {
        now_us += 2_000_000;
        let location = journal.append(entry, &[]);
        let mut actions = Vec::new();
        journal.submit_pending(Instant(now_us), 0, &mut ids, &mut actions);
        while !actions.is_empty() || disk.in_flight() > 0 {
            for action in actions.drain(..) {
                match action {
                    corelog_base::io::Action::Io { op, steps } => disk.submit(op, steps),
                    corelog_base::io::Action::Log { message, .. } => {
                        assert!(message.contains("continuing with 2 files"), "{message}");
                        warnings += 1;
                    }
                    other => panic!("{other:?}"),
                }
            }
            if let corelog_tests::sim::disk::Advance::Done(op, result) = disk.advance() {
                assert_eq!(journal.completed(op, &result, &mut ids, &mut actions), Ok(true));
            }
        }
        assert!(journal.reached(location.sequence, Durability::Fsync));
        assert_eq!(disk.paths().len() > 2, iteration >= 6, "iteration {iteration}");
    }
    assert_eq!(warnings, 1);
}

#[test]
fn io_error_stops_acknowledgements() {
    for (kind, level) in [(StepKind::Write, Durability::Fsync), (StepKind::Sync, Durability::Write)] {
        let mut world = populated_journal(10);
        let before = world.journal.durable_sequence();
        world.disk.inject(Fault { on: kind, path: "journal".to_owned(), skip: 0, times: 1, errno: EIO });
        let mut ids = Ids::new();
        (0..1_000_000).for_each(|_| _ = ids.op());
        (0..1_000).for_each(|_| _ = ids.file());
        let mut actions = Vec::new();
        world.append(level, 100).unwrap();
        world.journal.request_sync(&mut ids, &mut actions);
        world.journal.submit_pending(Instant(1), 1, &mut ids, &mut actions);
        if kind == StepKind::Sync {
            // This level uses a plain write followed by a separate sync.
            world.append(Durability::Write, 100).unwrap();
        }
        let mut failure = None;
        for _ in 0..50 {
            for action in actions.drain(..) {
                if let corelog_base::io::Action::Io { op, steps } = action {
                    world.disk.submit(op, steps);
                }
            }
            if let corelog_tests::sim::disk::Advance::Done(op, result) = world.disk.advance() {
                match world.journal.completed(op, &result, &mut ids, &mut actions) {
                    Ok(handled) => assert!(handled),
                    Err(error) => failure = Some(error),
                }
            }
            world.journal.submit_pending(Instant(1), 1, &mut ids, &mut actions);
            if failure.is_none() && kind == StepKind::Sync {
                world.journal.request_sync(&mut ids, &mut actions);
            }
        }
        let failure = failure.unwrap_or_else(|| panic!("{kind:?} did not fail"));
        assert!(failure.to_string().contains("errno 5") && failure.path.starts_with("shard-0/journal-"), "{failure}");
        let durable = world.journal.durable_sequence();
        assert!(!world.journal.has_capacity(1) && !world.journal.has_reserve(1));
        let location = world.append(Durability::Fsync, 100);
        assert_eq!(location, None);
        assert!(durable <= before + 1, "the durable sequence advanced after the failure");
        assert!(actions.is_empty(), "nothing is retried");
    }
}
