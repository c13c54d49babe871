//! Superblock under power loss and corruption: the incarnation never regresses.

use corelog_base::ids::Ids;
use corelog_base::io::{Disk, Step};
use corelog_storage::superblock::{NewDirectory, PATHS, Superblock, SuperblockError};
use corelog_tests::sim::disk::FaultDisk;

use crate::journal::world::BLOCK;

pub(crate) fn new_directory() -> NewDirectory {
    NewDirectory {
        node_id: 7,
        shards: 1,
        journal_file_len: 64 << 10,
        metadata_file_len: 16 << 10,
        cluster_id: *b"cluster id of 16",
        directory_id: *b"directory id, 16",
        has_joined: false,
    }
}

/// Opens or creates the superblock as recovery does, and returns the new incarnation.
fn start(disk: &mut FaultDisk, ids: &mut Ids) -> Result<u64, SuperblockError> {
    let mut superblock = match Superblock::read(disk, ids)? {
        Some(superblock) => superblock,
        None => Superblock::create(disk, new_directory(), ids)?,
    };
    superblock.begin_incarnation(disk, ids)?;
    Ok(superblock.contents().incarnation)
}

#[test]
fn incarnation_is_monotonic_across_power_loss() {
    for seed in 0..40 {
        let mut disk = FaultDisk::new(BLOCK, seed);
        let mut last_incarnation = 0;
        for boundary in 0..60 {
            // Interrupt startup at each boundary in turn, with occasional successful startups.
            disk.cut_at(boundary % 31);
            match start(&mut disk, &mut Ids::new()) {
                Ok(incarnation) => {
                    assert!(incarnation > last_incarnation, "seed {seed}: incarnation {incarnation} was reused");
                    last_incarnation = incarnation;
                }
                Err(SuperblockError::Io(_)) if disk.is_off() => {}
                Err(error) => panic!("seed {seed}, boundary {boundary}: {error}"),
            }
            disk = if boundary % 5 == 0 { disk.kill(seed + boundary) } else { disk.restart(seed + boundary) };
            if boundary % 3 == 0 {
                let incarnation = start(&mut disk, &mut Ids::new()).unwrap();
                assert!(incarnation > last_incarnation, "seed {seed}: incarnation {incarnation} was reused");
                last_incarnation = incarnation;
                disk = disk.restart(seed + boundary);
            }
        }
    }
}

#[test]
fn tolerates_one_corrupt_slot() {
    let mut intact = FaultDisk::new(BLOCK, 0);
    assert_eq!(start(&mut intact, &mut Ids::new()), Ok(1));
    for bad in 0..2 {
        let mut disk = intact.restart(0);
        disk.corrupt(PATHS[bad], |bytes| bytes[30] ^= 1);
        let read = Superblock::read(&mut disk, &mut Ids::new()).unwrap().unwrap();
        assert!(read.repaired.as_ref().is_some_and(|message| message.contains(PATHS[bad])));
        assert_eq!(read.contents().incarnation, 1);
        assert_eq!(start(&mut disk.restart(0), &mut Ids::new()), Ok(2));
        let mut disk = disk.restart(0);
        start(&mut disk, &mut Ids::new()).unwrap();
        disk.corrupt(PATHS[1 - bad], |bytes| bytes[30] ^= 1);
        assert_eq!(start(&mut disk.restart(0), &mut Ids::new()), Ok(3), "the other copy was repaired");

        let mut disk = intact.restart(0);
        disk.erase(PATHS[bad]);
        assert_eq!(start(&mut disk, &mut Ids::new()), Ok(2));
        disk.corrupt(PATHS[0], |bytes| bytes[30] ^= 1);
        disk.corrupt(PATHS[1], |bytes| bytes.truncate(100));
        let error = start(&mut disk.restart(0), &mut Ids::new()).unwrap_err();
        assert_eq!(error, SuperblockError::Corrupt);
        assert!(error.to_string().contains("restore one from a backup"));
    }
}

#[test]
fn rejects_mismatched_directory() {
    let mut disk = FaultDisk::new(BLOCK, 0);
    let mut ids = Ids::new();
    for path in ["topics", "topics/lost+found"] {
        disk.run(Step::CreateDir { path: path.to_owned(), is_new: true }).unwrap();
    }
    assert_eq!(Superblock::read(&mut disk, &mut ids), Ok(None), "an empty mount point is not data");
    disk.run(Step::CreateDir { path: "topics/t-0".to_owned(), is_new: true }).unwrap();
    let error = Superblock::read(&mut disk, &mut ids).unwrap_err();
    assert_eq!(error, SuperblockError::Missing { beside: "topics".to_owned() });

    let mut disk = FaultDisk::new(BLOCK, 0);
    disk.run(Step::CreateDir { path: "meta.properties".to_owned(), is_new: true }).unwrap();
    assert_eq!(Superblock::read(&mut disk, &mut Ids::new()).unwrap_err(), SuperblockError::Kafka);

    let mut disk = FaultDisk::new(BLOCK, 0);
    start(&mut disk, &mut Ids::new()).unwrap();
    let superblock = Superblock::read(&mut disk.restart(0), &mut Ids::new()).unwrap().unwrap();
    assert_eq!(superblock.check_node_id(7), Ok(()));
    assert!(superblock.check_node_id(1).unwrap_err().to_string().contains("set node.id=7"));

    let mut larger = FaultDisk::new(2 * BLOCK, 0);
    for path in PATHS {
        let mut bytes = disk.bytes(path).unwrap();
        bytes.resize(2 * BLOCK, 0);
        larger.replace(path, &bytes);
    }
    let error = Superblock::read(&mut larger, &mut Ids::new()).unwrap_err();
    assert_eq!(error, SuperblockError::Block { found: 4096, required: 8192 });
}

#[test]
fn clean_flag_lasts_until_next_startup() {
    let mut disk = FaultDisk::new(BLOCK, 0);
    let mut ids = Ids::new();
    let mut superblock = Superblock::create(&mut disk, new_directory(), &mut ids).unwrap();
    assert_eq!(superblock.begin_incarnation(&mut disk, &mut ids), Ok(true), "a new directory counts as clean");
    for step in superblock.mark_clean(&mut ids) {
        disk.run(step).unwrap();
    }
    let mut disk = disk.restart(0);
    let mut ids = Ids::new();
    let mut superblock = Superblock::read(&mut disk, &mut ids).unwrap().unwrap();
    assert_eq!(superblock.begin_incarnation(&mut disk, &mut ids), Ok(true));
    let mut disk = disk.restart(1);
    let mut superblock = Superblock::read(&mut disk, &mut Ids::new()).unwrap().unwrap();
    let mut ids = Ids::new();
    (0..10).for_each(|_| _ = ids.file());
    assert_eq!(superblock.begin_incarnation(&mut disk, &mut ids), Ok(false));
}
