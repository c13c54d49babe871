//! Tests of the simulated disk's faults, latency and space accounting.

use corelog_base::io::{EIO, ENOSPC};
use corelog_wire::buffer::AlignedBuf;

use super::*;

const BLOCK: usize = 4096;

fn bytes(blocks: usize, byte: u8) -> Bytes {
    let mut buffer = AlignedBuf::zeroed(blocks * BLOCK);
    buffer.fill(byte);
    buffer.freeze()
}

fn open(disk: &mut FaultDisk, file: u64, path: &str, mode: OpenMode) -> FileId {
    disk.run(Step::Open { file: FileId(file), path: path.to_owned(), mode }).unwrap();
    disk.run(Step::SyncDir { path: String::new() }).unwrap();
    FileId(file)
}

fn write(disk: &mut FaultDisk, file: FileId, block: u64, data: Bytes, durable: bool) -> Result<Bytes, i32> {
    let step = Step::Write { file, offset: block * BLOCK as u64, data: vec![data].into(), durable };
    disk.run(step).map_err(|error| error.errno)
}

/// A disk with a file of eight blocks of ones.
fn written(seed: u64) -> (FaultDisk, FileId) {
    let mut disk = FaultDisk::new(BLOCK, seed);
    let file = open(&mut disk, 1, "file-0", OpenMode::WRITE);
    write(&mut disk, file, 0, bytes(8, 1), true).unwrap();
    (disk, file)
}

fn always(kind: FaultKind, on: StepKind) -> FaultRate {
    FaultRate { kind, on, path: "file".to_owned(), per_million: 1_000_000 }
}

fn differing_bits(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).map(|(left, right)| (left ^ right).count_ones() as usize).sum()
}

#[test]
fn lost_write_succeeds_and_keeps_old_data() {
    for seed in 0..20 {
        let (mut disk, file) = written(seed);
        disk.add_fault_rate(always(FaultKind::LostWrite, StepKind::Write));
        write(&mut disk, file, 2, bytes(4, 2), true).unwrap();
        let left = disk.bytes("file-0").unwrap();
        let old = left[2 * BLOCK..6 * BLOCK].iter().filter(|byte| **byte == 1).count();
        assert!(old >= BLOCK && old.is_multiple_of(BLOCK), "seed {seed}");
        assert_eq!((disk.counts()["lost write"], disk.restart(seed).bytes("file-0").unwrap()), (1, left));
    }
}

#[test]
fn page_cache_hides_lost_write_until_power_cut() {
    let (mut disk, _) = written(1);
    let file = open(&mut disk, 2, "file-0", OpenMode::BUFFERED);
    disk.add_fault_rate(always(FaultKind::LostWrite, StepKind::Write));
    write(&mut disk, file, 0, bytes(1, 2), true).unwrap();
    disk.run(Step::Sync { file }).unwrap();
    assert_eq!(disk.bytes("file-0").unwrap()[..BLOCK], [2; BLOCK]);
    assert_eq!(disk.kill(1).bytes("file-0").unwrap()[..BLOCK], [2; BLOCK]);
    assert_eq!(disk.restart(1).bytes("file-0").unwrap()[..BLOCK], [1; BLOCK]);
}

#[test]
fn misdirected_write_hits_same_file_type() {
    let mut elsewhere = 0;
    for seed in 0..50 {
        let (mut disk, file) = written(seed);
        let other = open(&mut disk, 2, "file-1", OpenMode::WRITE);
        let foreign = open(&mut disk, 3, "file-0.index", OpenMode::WRITE);
        write(&mut disk, other, 0, bytes(8, 1), true).unwrap();
        write(&mut disk, foreign, 0, bytes(8, 1), true).unwrap();
        disk.add_fault_rate(always(FaultKind::MisdirectedWrite, StepKind::Write));
        write(&mut disk, file, 3, bytes(1, 2), true).unwrap();
        let twos = |path| disk.bytes(path).unwrap().iter().filter(|byte| **byte == 2).count();
        assert_eq!((twos("file-0") + twos("file-1"), twos("file-0.index")), (BLOCK, 0));
        let hit_target = disk.bytes("file-0").unwrap()[3 * BLOCK] == 2;
        assert_eq!(disk.counts().contains_key("misdirected write"), !hit_target);
        elsewhere += usize::from(twos("file-1") > 0);
    }
    assert!((10..40).contains(&elsewhere), "{elsewhere} of 50 in the other file");
}

#[test]
fn read_flip_is_transient_and_bit_rot_persists() {
    let (mut disk, file) = written(3);
    let read = Step::Read { file, offset: 0, len: 8 * BLOCK };
    disk.add_fault_rate(always(FaultKind::FlippedRead, StepKind::Read));
    assert_eq!(differing_bits(&disk.run(read.clone()).unwrap(), &[1; 8 * BLOCK]), 1);
    disk.heal();
    assert_eq!(disk.run(read.clone()).unwrap(), [1; 8 * BLOCK][..]);
    disk.add_fault_rate(always(FaultKind::BitRot, StepKind::Read));
    disk.run(read.clone()).unwrap();
    disk.heal();
    assert_eq!(differing_bits(&disk.run(read).unwrap(), &[1; 8 * BLOCK]), 1);
    assert_eq!(differing_bits(&disk.restart(1).bytes("file-0").unwrap(), &[1; 8 * BLOCK]), 1);
    assert_eq!((disk.counts()["bit flip on read"], disk.counts()["bit flip at rest"]), (1, 1));
}

#[test]
fn short_reads_and_writes_end_at_a_block() {
    for seed in 0..20 {
        let (mut disk, file) = written(seed);
        disk.add_fault_rate(always(FaultKind::ShortRead, StepKind::Read));
        let read = disk.run(Step::Read { file, offset: 0, len: 8 * BLOCK }).unwrap();
        assert!(read.len() < 8 * BLOCK && read.len().is_multiple_of(BLOCK));
        disk.add_fault_rate(always(FaultKind::ShortWrite, StepKind::Write));
        assert_eq!(write(&mut disk, file, 0, bytes(8, 2), true), Err(EIO));
        let left = disk.bytes("file-0").unwrap();
        let new = left.iter().take_while(|byte| **byte == 2).count();
        assert!(new < 8 * BLOCK && new.is_multiple_of(BLOCK) && left[new..].iter().all(|byte| *byte == 1));
    }
}

#[test]
fn sync_retry_does_not_recover_failed_writes() {
    let mut lost = 0;
    for seed in 0..20 {
        let (mut disk, file) = written(seed);
        write(&mut disk, file, 0, bytes(1, 2), false).unwrap();
        disk.inject(Fault { on: StepKind::Sync, path: String::new(), skip: 0, times: 1, errno: EIO });
        assert_eq!(disk.run(Step::Sync { file }).unwrap_err().errno, EIO);
        disk.run(Step::Sync { file }).unwrap();
        assert_eq!(disk.bytes("file-0").unwrap()[0], 2, "still in the page cache");
        lost += usize::from(disk.restart(seed).bytes("file-0").unwrap()[0] == 1);
        write(&mut disk, file, 0, bytes(1, 3), false).unwrap();
        disk.run(Step::Sync { file }).unwrap();
        assert_eq!(disk.restart(seed).bytes("file-0").unwrap()[0], 3, "rewritten data is durable");
    }
    assert!((5..=15).contains(&lost), "{lost} of 20");
}

#[test]
fn space_is_freed_after_remove_and_close() {
    let (mut disk, file) = written(1);
    disk.set_capacity(10 * BLOCK as u64);
    assert_eq!(disk.free_bytes(), 2 * BLOCK as u64);
    let other = open(&mut disk, 2, "other", OpenMode::WRITE);
    assert_eq!(disk.run(Step::Allocate { file: other, len: 2 * BLOCK as u64 + 1 }).unwrap_err().errno, ENOSPC);
    assert_eq!(write(&mut disk, other, 0, bytes(3, 5), false), Err(ENOSPC));
    assert_eq!((disk.bytes("other").unwrap().len(), disk.free_bytes()), (2 * BLOCK, 0));
    write(&mut disk, file, 0, bytes(8, 2), false).expect("overwriting needs no space");
    disk.run(Step::RemoveFile { path: "file-0".to_owned() }).unwrap();
    assert_eq!(disk.free_bytes(), 0, "it is still open");
    disk.run(Step::Close { file }).unwrap();
    assert_eq!(disk.free_bytes(), 8 * BLOCK as u64);
    disk.run(Step::Allocate { file: other, len: 10 * BLOCK as u64 }).unwrap();
    assert_eq!((disk.free_bytes(), disk.counts()["no space"]), (0, 2));
    disk.run(Step::SetLen { file: other, len: 1 }).unwrap();
    assert_eq!(disk.free_bytes(), 9 * BLOCK as u64);
    disk.run(Step::Sync { file: other }).unwrap();
    disk.run(Step::SyncDir { path: String::new() }).unwrap();
    assert_eq!(disk.restart(1).free_bytes(), 9 * BLOCK as u64);
}

#[test]
fn removed_files_are_reclaimed() {
    let mut disk = FaultDisk::new(BLOCK, 1);
    for number in 0..2_000 {
        let file = open(&mut disk, number, "file", OpenMode::WRITE);
        write(&mut disk, file, 0, bytes(1, 1), false).unwrap();
        disk.run(Step::Close { file }).unwrap();
        disk.run(Step::RemoveFile { path: "file".to_owned() }).unwrap();
    }
    assert!(disk.files.len() < 200, "{} files", disk.files.len());
}

#[test]
fn steps_complete_in_time_order() {
    let (mut disk, file) = written(1);
    let begin_us = disk.now_us();
    assert!(begin_us > 0, "synchronous steps advance the clock");
    let step =
        |block: u64| Step::Write { file, offset: block * BLOCK as u64, data: vec![bytes(1, 3)].into(), durable: true };
    for op in 0..100 {
        disk.submit_at(begin_us, OpId(op), vec![step(op % 8), Step::Sync { file }]);
    }
    let mut ended = Vec::new();
    let mut last_us = begin_us;
    while let Some(at_us) = disk.next_completion_us() {
        assert!(at_us >= last_us);
        last_us = at_us;
        assert!(matches!(disk.advance_to(at_us - 1), Advance::Idle), "nothing is due before");
        while let Advance::Done(op, result) = disk.advance_to(at_us) {
            result.unwrap();
            ended.push(op.0);
        }
        assert_eq!(disk.now_us(), at_us);
    }
    assert!(ended.len() == 100 && !ended.is_sorted(), "chains overtake one another");
    assert!((begin_us + 200..begin_us + 50_000).contains(&last_us), "{} us", last_us - begin_us);
}

#[test]
fn stall_delays_current_and_new_steps() {
    let (mut disk, file) = written(1);
    let other = open(&mut disk, 2, "other", OpenMode::WRITE);
    let now_us = disk.now_us();
    disk.submit(OpId(1), vec![Step::Sync { file }]);
    disk.stall("file", now_us + 5_000_000);
    disk.submit(OpId(2), vec![Step::Sync { file }]);
    disk.submit(OpId(3), vec![Step::Sync { file: other }]);
    assert!(matches!(disk.advance_to(now_us + 100_000), Advance::Done(OpId(3), Ok(_))));
    assert!(matches!(disk.advance_to(now_us + 4_999_999), Advance::Idle));
    for _ in 0..2 {
        assert!(matches!(disk.advance_to(now_us + 6_000_000), Advance::Done(..)));
    }
    disk.add_fault_rate(always(FaultKind::Stall { ms_max: 3_000 }, StepKind::Sync));
    let begin_us = disk.now_us();
    disk.submit(OpId(4), vec![Step::Sync { file }, Step::Read { file, offset: 0, len: BLOCK }, Step::Sync { file }]);
    assert!(disk.next_completion_us().unwrap() > begin_us + 1_000);
    assert!(matches!(disk.advance_to(begin_us + 10_000_000), Advance::Done(OpId(4), Ok(_))));
    assert_eq!(disk.counts()["stall"], 2);
}

#[test]
fn power_cuts_lose_tear_and_reorder_writes() {
    let (mut disk, file) = written(1);
    for block in 0..4 {
        write(&mut disk, file, block * 2, bytes(2, 2), false).unwrap();
    }
    for seed in 0..50 {
        disk = disk.restart(seed);
        let file = open(&mut disk, 1, "file-0", OpenMode::WRITE);
        for block in 0..4 {
            write(&mut disk, file, block * 2, bytes(2, seed as u8), false).unwrap();
        }
    }
    for (label, min_count) in [
        ("power cut", 50),
        ("write lost by a power cut", 30),
        ("write torn by a power cut", 15),
        ("write reordered before a power cut", 15),
        ("stale block after a power cut", 100),
    ] {
        assert!(disk.counts()[label] >= min_count, "{label}: {}", disk.counts()[label]);
    }
}

fn limited(steps: u64) -> FaultDisk {
    let mut disk = FaultDisk::new(BLOCK, 1);
    disk.set_limits(Limits { steps, file_bytes: BLOCK as u64 });
    disk
}

#[test]
fn limits_bound_sparse_files() {
    let mut disk = limited(100);
    let file = open(&mut disk, 1, "a", OpenMode::BUFFERED);
    let write_at = |offset| Step::Write { file, offset, data: [bytes(1, 7)].into_iter().collect(), durable: false };
    disk.run(write_at(0)).unwrap();

    let len = BLOCK as u64 + 1;
    for step in [write_at(1), write_at(u64::MAX), Step::SetLen { file, len }, Step::Allocate { file, len }] {
        assert_eq!(disk.run(step).unwrap_err().errno, limits::EFBIG);
    }
    assert!(disk.run(Step::Read { file, offset: u64::MAX, len: 1 }).unwrap().is_empty());
}

#[test]
#[should_panic = "outside the data directory"]
fn limits_detect_escaping_paths() {
    let _ = limited(100).run(Step::RemoveFile { path: "topics/../../a".to_owned() });
}

#[test]
#[should_panic = "too many disk operations"]
fn limits_detect_endless_loops() {
    let mut disk = limited(100);
    for _ in 0..100 {
        disk.run(Step::SyncAll { log_dir: 0 }).unwrap();
    }
}
