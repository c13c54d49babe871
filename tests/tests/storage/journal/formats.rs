//! Journal and superblock format stability: the fixture opens, and current code reproduces it byte for byte.

use std::path::{Path, PathBuf};

use corelog_base::ids::Ids;
use corelog_base::io::{Action, Disk, FileId, OpenMode, Step};
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_storage::journal::format::CommitHeader;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::journal::{Durability, EntryKind, Files, Geometry, Journal, JournalKind, NewEntry};
use corelog_storage::superblock::Superblock;
use corelog_tests::sim::disk::{Advance, FaultDisk};
use corelog_tests::sim::random::Random;

use crate::journal::superblock::new_directory;
use crate::journal::world::{BLOCK, batch, tail_chunks};

const FILES: [&str; 5] =
    ["superblock-a", "superblock-b", "shard-0/journal-0000", "shard-0/journal-0001", "shard-0/journal-0002"];

/// The fixture with the current journal.
const CURRENT: &str = "v5-journal";
const CURRENT_SUPERBLOCK: &str = "v6-superblock";
/// The fixtures with a superblock, each with the one that has its journal.
const FIXTURES: [(&str, &str); 3] = [(CURRENT, "v2-journal"), (CURRENT, CURRENT), (CURRENT_SUPERBLOCK, CURRENT)];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats").join(name)
}

fn geometry(superblock: &Superblock) -> Geometry {
    Geometry {
        block: superblock.contents().block as usize,
        file_len: superblock.contents().journal_file_len,
        files_max: 3,
        depth: 4,
        batch_bytes: 0,
        zero_copy_bytes: 5_000,
        kind: JournalKind::Shard,
        id: Default::default(),
        directory: superblock.directory_tag(),
        secret: superblock.contents().secret_tag,
        dir: "shard-0".to_owned(),
    }
}

fn run(disk: &mut FaultDisk, journal: &mut Journal, ids: &mut Ids, actions: &mut Vec<Action>) {
    loop {
        for action in actions.drain(..) {
            match action {
                Action::Io { op, steps } => disk.submit(op, steps),
                other => panic!("unexpected action {other:?}"),
            }
        }
        match disk.advance() {
            Advance::Idle => return,
            Advance::Done(op, result) => assert_eq!(journal.completed(op, &result, ids, actions), Ok(true)),
            _ => {}
        }
    }
}

/// Deterministically writes two commits with every entry kind and durability level, and a closing commit.
fn write() -> FaultDisk {
    let mut disk = FaultDisk::new(BLOCK, 1);
    let mut ids = Ids::new();
    let mut new = new_directory();
    new.journal_file_len = 6 * BLOCK as u64;
    let mut superblock = Superblock::create(&mut disk, new, &mut ids).unwrap();
    superblock.begin_incarnation(&mut disk, &mut ids).unwrap();
    let files = Files::open(&mut disk, geometry(&superblock), &mut ids).unwrap();
    let recovered = files.scan(&mut disk, 1, &mut |_| ()).unwrap();
    let incarnation = superblock.contents().incarnation;
    let mut journal = Journal::start(&mut disk, recovered, incarnation, &mut ids).unwrap();
    journal.set_checkpoint_generation(7);
    superblock.record_file_counts(&mut disk, &mut ids, journal.files(), 3).unwrap();
    let mut actions = Vec::new();
    for (number, (kind, level)) in [
        (EntryKind::Records, Durability::Fsync),
        (EntryKind::CarriedRecords, Durability::Write),
        (EntryKind::LogStart, Durability::Memory),
        (EntryKind::RaftEntries, Durability::Fsync),
        (EntryKind::RaftHardState, Durability::Fsync),
        // Large enough for the zero-copy path.
        (EntryKind::Records, Durability::Fsync),
    ]
    .into_iter()
    .enumerate()
    {
        let base_offset = 1000 + number as i64;
        let (payload, payload_crc) = match kind {
            EntryKind::LogStart => (Vec::new(), 0),
            EntryKind::RaftEntries | EntryKind::RaftHardState => (b"raft".to_vec(), crc32c::crc32c(b"raft")),
            _ => {
                let len = if number == 5 { 6_000 } else { 100 + number };
                let bytes = batch(base_offset, len, &mut Random::new(number as u64));
                let crc = u32::from_be_bytes(bytes[17..21].try_into().unwrap());
                (bytes, crc)
            }
        };
        let entry = NewEntry {
            kind,
            level,
            topic_id: [number as u8; 16],
            partition: number as i32,
            leader_epoch: LeaderEpoch(3),
            base_offset: Offset(base_offset),
            last_offset: Offset(base_offset + 1),
            segment_base_offset: Offset(500),
            payload_crc,
        };
        if journal.is_zero_copy(payload.len()) {
            journal.reserve_zero_copy(payload.len());
            journal.push_zero_copy(&entry, 3_000, &tail_chunks(&payload, 3_000));
        } else {
            journal.append(entry, &[&payload]);
        }
        if number == 2 {
            journal.submit_pending(Instant(1), 77, &mut ids, &mut actions);
            run(&mut disk, &mut journal, &mut ids, &mut actions);
        }
    }
    journal.submit_pending(Instant(2), 78, &mut ids, &mut actions);
    run(&mut disk, &mut journal, &mut ids, &mut actions);
    assert!(!journal.close(Instant(3), 79, &mut ids, &mut actions), "a closing commit must be in flight");
    run(&mut disk, &mut journal, &mut ids, &mut actions);
    for step in superblock.mark_clean(&mut ids) {
        disk.run(step).unwrap();
    }
    disk
}

#[test]
fn output_matches_fixture() {
    let disk = write();
    for path in FILES {
        let bytes = disk.bytes(path).unwrap();
        let name = if path.starts_with("superblock") { CURRENT_SUPERBLOCK } else { CURRENT };
        if let Some(dir) = std::env::var_os("CORELOG_WRITE_FORMATS") {
            let target = Path::new(&dir).join(name).join(path);
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            std::fs::write(target, &bytes).unwrap();
        }

        let kept = std::fs::read(fixture(name).join(path)).unwrap();
        assert!(bytes == kept, "{path} differs from the fixture");
    }
}

#[test]
fn fixture_opens() {
    for (superblock, journal) in FIXTURES {
        open_fixture(superblock, journal);
    }
}

fn open_fixture(superblock: &str, journal: &str) {
    let mut disk = FaultDisk::new(BLOCK, 0);
    for path in FILES {
        let dir = fixture(if path.starts_with("superblock") { superblock } else { journal });
        disk.replace(path, &std::fs::read(dir.join(path)).unwrap());
    }
    let mut ids = Ids::new();
    let mut superblock = Superblock::read(&mut disk, &mut ids).unwrap().unwrap();
    let contents = *superblock.contents();
    assert_eq!((contents.incarnation, contents.node_id, contents.shards, contents.clean), (1, 7, 1, true));
    assert_eq!(contents.clean_incarnation, 1);
    assert_eq!((contents.cluster_id, contents.directory_id), (*b"cluster id of 16", *b"directory id, 16"));

    let files = Files::open(&mut disk, geometry(&superblock), &mut ids).unwrap();
    let mut found = Vec::new();
    let recovered = files
        .scan(&mut disk, 1, &mut |entry| {
            let header = entry.header;
            assert_eq!(header.last_offset, header.base_offset + 1);
            assert_eq!(
                (header.leader_epoch, header.segment_base_offset, entry.ordinal),
                (LeaderEpoch(3), Offset(500), 1)
            );
            assert_eq!(header.topic_id, [header.partition as u8; 16]);
            found.push((header.kind, header.level, header.base_offset.0, entry.payload.len(), entry.metadata_offset));
        })
        .unwrap();
    let expected = [
        (EntryKind::Records, Durability::Fsync, 1000, 100, 77),
        (EntryKind::CarriedRecords, Durability::Write, 1001, 101, 77),
        (EntryKind::LogStart, Durability::Memory, 1002, 0, 77),
        (EntryKind::RaftEntries, Durability::Fsync, 1003, 4, 78),
        (EntryKind::RaftHardState, Durability::Fsync, 1004, 4, 78),
        (EntryKind::Records, Durability::Fsync, 1005, 6_000, 78),
    ];
    assert_eq!(found, expected);
    assert_eq!((recovered.end, recovered.metadata_offset, recovered.incarnation), (3, 79, 1));
    assert_eq!(recovered.corruption, []);
    assert_eq!((contents.journal_files, contents.metadata_files, recovered.checkpoint_generation), (2, 3, 7));

    // The recovered journal must be writable.
    superblock.begin_incarnation(&mut disk, &mut ids).unwrap();
    assert!(Journal::start(&mut disk, recovered, superblock.contents().incarnation, &mut ids).is_ok());
}

/// Upgrades the fixture, and returns the end of its journal and whether that is corrupt.
fn scan_upgraded(change: impl FnOnce(&mut Vec<u8>), file: &str) -> (u64, bool) {
    let mut disk = write().restart(0);
    let mut ids = Ids::new();
    let mut superblock = Superblock::read(&mut disk, &mut ids).unwrap().unwrap();
    superblock.choose_secret_tag(99);
    disk.corrupt(file, change);

    let files = Files::open(&mut disk, geometry(&superblock), &mut ids).unwrap();
    let recovered = files.scan(&mut disk, 1, &mut |_| ()).unwrap();
    (recovered.end, !recovered.corruption.is_empty())
}

#[test]
fn journal_with_the_public_tag_ignores_imitated_headers_and_detects_corruption() {
    let first = write().bytes(FILES[2]).unwrap();
    let (genuine, _) = CommitHeader::decode(&first[BLOCK..]).unwrap();
    for incarnation in [1, 2] {
        let imitation =
            CommitHeader { incarnation, sequence: 900, durable_sequence: 899, slots: 50, ..genuine }.encode().0;
        for file in &FILES[2..4] {
            // In the first file, this replaces the closing commit if that has the last block.
            let blank = scan_upgraded(|bytes| bytes[5 * BLOCK..].fill(0), file);
            let plant = |bytes: &mut Vec<u8>| bytes[5 * BLOCK..][..imitation.len()].copy_from_slice(&imitation);
            assert_eq!(scan_upgraded(plant, file), (blank.0, false), "{file}");
        }
    }
    assert_eq!(scan_upgraded(|bytes| bytes[BLOCK..2 * BLOCK].fill(0), FILES[2]), (3, true));
}

#[test]
fn inspect_fixture() {
    let parts = inspect(&std::fs::read(fixture(CURRENT).join(FILES[2])).unwrap(), BLOCK);
    let lines: Vec<String> = parts.iter().map(ToString::to_string).collect();
    assert!(lines[0].starts_with("file: Shard journal, shard 0, slot 0 of 2, ordinal 1, incarnation 1"), "{lines:#?}");
    assert_eq!(parts.iter().filter(|part| matches!(part, Part::Entry(..))).count(), 6);
    assert!(lines.iter().any(|line| line.contains("closing, 0 entries")), "{lines:#?}");
    assert!(!lines.iter().any(|line| line.contains("CORRUPT")), "{lines:#?}");
}

#[test]
fn disk_panics_on_duplicate_file_id() {
    let mut disk = write().restart(0);
    let open = |file| Step::Open { file, path: FILES[0].to_owned(), mode: OpenMode::READ };
    disk.run(open(FileId(1))).unwrap();
    let twice = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| disk.run(open(FileId(1)))));
    assert!(twice.is_err());
}
