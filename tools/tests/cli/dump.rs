//! `corelog dump` on valid and corrupted files.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset, ProducerEpoch};
use corelog_storage::ab_file::Slot;
use corelog_storage::checkpoint::{self, Checkpoint, PartitionCheckpoint, SealedSegment, TransactionsCheckpoint};
use corelog_storage::journal::format::{CommitHeader, FileHeader};
use corelog_storage::journal::{Durability, EntryHeader, EntryKind, JournalKind};
use corelog_storage::log::aborted::{AbortedSummary, AbortedTransaction};
use corelog_storage::log::index::{OffsetEntry, TimeEntry, encode_offsets, encode_times};
use corelog_storage::log::producer_snapshot::{self, ProducerEntry};
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

const CORRUPT: i32 = 65;
/// The checkpointed entry of the first segment's transaction index.
const ABORTED: AbortedTransaction = AbortedTransaction {
    producer_id: 7,
    first_offset: Offset(3),
    last_offset: Offset(9),
    last_stable_offset: Offset(10),
};

/// Runs `corelog dump` and returns its exit status and stdout.
fn dump_with(options: &[&str], files: &[&Path]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_corelog")).arg("dump").args(options).args(files).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn assert_valid(file: &Path, expected_text: &str) -> String {
    let (status, stdout) = dump_with(&[], &[file]);
    assert_eq!(status, 0, "{stdout}");
    assert!(stdout.contains(expected_text) && !stdout.contains("CORRUPT"), "{stdout}");
    stdout
}

#[track_caller]
fn assert_corrupt(file: &Path, position: usize, expected_text: &str) {
    let (status, stdout) = dump_with(&[], &[file]);
    assert_eq!(status, CORRUPT, "{stdout}");
    let at = format!("CORRUPT at byte {position}: ");
    assert!(stdout.lines().any(|line| line.contains(&at) && line.contains(expected_text)), "{stdout}");
}

fn batch(base_offset: i64, records: i32, compression: Compression, timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(base_offset).leader_epoch(2).compression(compression, None);
    for index in 0..records {
        builder.append(&NewRecord {
            timestamp: timestamp + i64::from(index),
            key: Some(format!("key-{index}").as_bytes()),
            value: Some(b"some \"value\" \xff"),
            headers: &[(b"trace".as_slice(), None)],
        });
    }
    builder.build()
}

/// Builds four batches of ten records. Returns the bytes and the batch positions.
fn segment(base_offset: i64) -> (Vec<u8>, Vec<usize>) {
    let mut bytes = Vec::new();
    let mut starts = Vec::new();
    for (index, compression) in
        [Compression::None, Compression::Zstd, Compression::Gzip, Compression::Lz4].into_iter().enumerate()
    {
        starts.push(bytes.len());
        bytes.extend(batch(base_offset + 10 * index as i64, 10, compression, 1_000 * (index as i64 + 1)));
    }
    (bytes, starts)
}

struct DataDir {
    root: tempfile::TempDir,
}

impl DataDir {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("topics/orders-0")).unwrap();
        std::fs::create_dir_all(root.path().join("shard-0")).unwrap();
        Self { root }
    }

    fn write(&self, path: &str, bytes: &[u8]) -> PathBuf {
        let path = self.root.path().join(path);
        std::fs::write(&path, bytes).unwrap();
        path
    }

    fn segment(&self, base_offset: i64, bytes: &[u8]) -> PathBuf {
        self.write(&format!("topics/orders-0/{base_offset:020}.log"), bytes)
    }

    /// Writes a checkpoint with a sealed segment at offset 0 and an active one at 40.
    fn checkpoint(&self, generation: u64, sealed_len: usize, position: usize, batches_end: usize) -> PathBuf {
        let sealed = SealedSegment {
            base_offset: Offset(0),
            next_offset: Offset(40),
            len: sealed_len as u64,
            max_timestamp_ms: 4_009,
            offset_of_max_timestamp: Offset(39),
            created_ms: 1,
            first_timestamp_ms: -1,
            cleaned: 0,
            has_gaps: false,
        };
        let partition = PartitionCheckpoint {
            topic_id: [9; 16],
            topic: "orders".into(),
            index: 0,
            log_start: Offset(0),
            has_dir: true,
            flushed_segment: Offset(40),
            flushed_position: position as u64,
            flushed_offset: Offset(60),
            flushed_offset_position: batches_end as u64,
            first_timestamp_ms: 1,
            max_timestamp_ms: 2,
            offset_of_max_timestamp: Offset(3),
            created_ms: 4,
            sealed: vec![sealed],
            backlog: Vec::new(),
            rebuild_from: None,
            epochs: vec![(2, Offset(0))],
            producers: Vec::new(),
            cleanings: 0,
            first_dirty: Offset(0),
            has_gaps: false,
            assigned_at: 0,
            high_watermark_hint: Offset(0),
            transactions: TransactionsCheckpoint {
                indexes: vec![(Offset(0), AbortedSummary::EMPTY.extended([&ABORTED]))],
                ..Default::default()
            },
        };
        let content = Checkpoint {
            metadata_offset: 5,
            journal_end: (1, 0),
            partitions: vec![partition],
            ..Checkpoint::default()
        }
        .to_bytes();
        let copy = Slot { version: checkpoint::KIND.version, generation, first_ordinal: 7, incarnation: 3, content };
        let bytes = checkpoint::KIND.encode(&copy, 4096);
        self.write(&checkpoint::KIND.path("shard-0", generation), &bytes)
    }
}

#[test]
fn valid_segment() {
    let dir = DataDir::new();
    let (bytes, starts) = segment(0);
    let path = dir.segment(0, &bytes);
    let stdout = assert_valid(&path, "4 batches, 40 records, offsets 0 to 39");
    assert!(stdout.contains(&format!("10..19 at {}, ", starts[1])), "{stdout}");
    assert!(stdout.contains("10 records, zstd, leader epoch 2, created 2000..2009"), "{stdout}");
    let (status, stdout) = dump_with(&["--records"], &[&path]);
    assert_eq!(status, 0);
    assert!(stdout.contains(r#"    39 4009 key "key-9" value "some \"value\" \xff" [trace=null]"#), "{stdout}");
    let (_, stdout) = dump_with(&["--summary"], &[&path]);
    assert!(!stdout.contains("10..19") && stdout.contains("4 batches"), "{stdout}");
}

#[test]
fn producer_snapshots() {
    let dir = DataDir::new();
    let producer = |producer_id, last_offset| ProducerEntry {
        producer_id,
        producer_epoch: ProducerEpoch(3),
        last_sequence: 14,
        last_offset,
        offset_delta: 4,
        timestamp_ms: 1_000,
        coordinator_epoch: -1,
        transaction_first_offset: Offset::NONE,
    };
    let write = |bytes: &[u8]| dir.write("topics/orders-0/00000000000000000040.snapshot", bytes);
    let whole = producer_snapshot::encode(&[producer(7, Offset(19)), producer(9, Offset(39))]);
    let stdout = assert_valid(&write(&whole), "2 producers");
    assert!(
        stdout.contains("  producer 7 epoch 3, last sequence 14, last offset 19 (delta 4), timestamp 1000"),
        "{stdout}"
    );
    assert_corrupt(
        &write(&producer_snapshot::encode(&[producer(7, Offset(19)), producer(9, Offset(40))])),
        10 + 46,
        "beyond the snapshot",
    );
    assert_corrupt(
        &write(&producer_snapshot::encode(&[producer(7, Offset(19)), producer(7, Offset(20))])),
        10 + 46,
        "duplicate producer id",
    );
    let mut bad = whole.clone();
    bad[30] ^= 1;
    assert_corrupt(&write(&bad), 2, "CRC mismatch");
    assert_corrupt(&write(&whole[..4]), 4, "truncated header");
    assert_corrupt(&write(&[0, 2, 0, 0, 0, 0]), 0, "unsupported version 2");
}

#[test]
fn detects_bit_flips_in_segment() {
    let dir = DataDir::new();
    let (bytes, starts) = segment(0);
    dir.checkpoint(1, bytes.len(), 0, 0);
    for at in [0, 8, 13, 16, 17, 21, 40, 61, 70] {
        let mut bad = bytes.clone();
        bad[starts[1] + at] ^= 0x10;
        let path = dir.segment(0, &bad);
        let (status, stdout) = dump_with(&[], &[&path]);
        // An inflated leader epoch is only detected at the next batch.
        let position = starts[if at == 13 { 2 } else { 1 }];
        assert_eq!(status, CORRUPT, "byte {at}: {stdout}");
        assert!(stdout.contains(&format!("CORRUPT at byte {position}: ")), "byte {at}: {stdout}");
    }
}

#[test]
fn sealed_segment_must_be_complete() {
    let dir = DataDir::new();
    let (bytes, starts) = segment(0);
    dir.checkpoint(1, bytes.len(), 0, 0);
    assert_valid(&dir.segment(0, &bytes), &format!("sealed segment of {} bytes", bytes.len()));
    assert_corrupt(&dir.segment(0, &bytes[..bytes.len() - 1]), starts[3], "truncated record batch");
    assert_corrupt(&dir.segment(0, &bytes[..starts[3]]), starts[3], "the checkpoint expects");
    let mut longer = bytes.clone();
    longer.resize(bytes.len() + 100, 0);
    assert_corrupt(&dir.segment(0, &longer), longer.len(), "the checkpoint expects");
}

#[test]
fn only_last_segment_may_be_partial_without_checkpoint() {
    let dir = DataDir::new();
    let bytes = segment(0).0;
    let mut reserved = bytes.clone();
    reserved.resize(64 << 10, 0);
    let path = dir.segment(0, &reserved);
    assert_valid(
        &path,
        &format!("from byte {} on: {} reserved bytes, all zero", bytes.len(), reserved.len() - bytes.len()),
    );
    // Truncate mid-batch at a block boundary.
    let mut cut = batch(0, 100, Compression::None, 1_000)[..1024].to_vec();
    cut.resize(4096, 0);
    assert_valid(&dir.segment(0, &cut), "the remaining records are in the journal");
    dir.segment(40, &segment(40).0);
    let path = dir.segment(0, &reserved);
    assert_corrupt(&path, bytes.len(), "the rest of the file is unreadable");
}

#[test]
fn detects_corrupt_last_batch_ending_in_zero() {
    let dir = DataDir::new();
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 1, value: Some(b"no headers"), ..Default::default() });
    let mut bytes = builder.build();
    assert_eq!(bytes.last(), Some(&0), "the number of headers");
    bytes[70] ^= 1;
    assert_corrupt(&dir.segment(0, &bytes), 0, "the CRC is");
    bytes.resize(64 << 10, 0);
    assert_corrupt(&dir.segment(0, &bytes), 0, "the CRC is");
}

#[test]
fn active_segment_is_verified_up_to_flushed_position() {
    let dir = DataDir::new();
    let (bytes, starts) = segment(40);
    dir.checkpoint(1, 1, starts[2] + 10, starts[2]);
    let mut stale = bytes.clone();
    stale[starts[2] + 30..].fill(0x55);
    let path = dir.segment(40, &stale);
    assert_valid(&path, &format!("unflushed tail at byte {} ", starts[2]));
    stale[starts[1] + 70] ^= 1;
    assert_corrupt(&dir.segment(40, &stale), starts[1], "the CRC is");
    assert_corrupt(&dir.segment(40, &bytes[..starts[2]]), starts[2], "the checkpoint expects at least");
    assert_valid(&dir.segment(80, &[0x77; 700]), "not in the checkpoint");
    // The newer checkpoint takes precedence.
    dir.checkpoint(2, 1, 0, 0);
    assert_valid(&dir.segment(40, &stale), "checkpointed up to byte 0");
}

#[test]
fn indexes_are_checked_against_their_segment() {
    let dir = DataDir::new();
    let (bytes, starts) = segment(40);
    dir.segment(40, &bytes);
    let offsets = |shift: u32| {
        let entry = |index: u32| OffsetEntry {
            relative_offset: 10 * index + 9,
            position: starts[index as usize] as u32 + if index == 2 { shift } else { 0 },
        };
        encode_offsets(&[entry(1), entry(2), entry(3)])
    };
    let index = "topics/orders-0/00000000000000000040.index";
    let mut reserved = offsets(0);
    reserved.resize(80, 0);
    let stdout = assert_valid(&dir.write(index, &reserved), "3 entries");
    assert!(
        stdout.contains(&format!("offset 59 at position {}", starts[1])) && stdout.contains("from byte 24 on"),
        "{stdout}"
    );
    assert_corrupt(&dir.write(index, &offsets(1)), 8, "no batch of the segment begins at position");
    assert_corrupt(&dir.write(index, &offsets(0)[..20]), 16, "the last entry has 4 of 8 bytes");
    let mut unordered = offsets(0);
    unordered.rotate_left(8);
    assert_corrupt(&dir.write(index, &unordered), 16, "is out of order");

    let times = |timestamp: i64| {
        encode_times(&[
            TimeEntry { timestamp_ms: 2_009, relative_offset: 19 },
            TimeEntry { timestamp_ms: timestamp, relative_offset: 39 },
        ])
    };
    let timeindex = "topics/orders-0/00000000000000000040.timeindex";
    assert_valid(&dir.write(timeindex, &times(4_009)), "timestamp 4009 at offset 79");
    assert_corrupt(&dir.write(timeindex, &times(4_010)), 12, "the batch with offset 79 has timestamp 4009, not 4010");
    assert_corrupt(&dir.write(timeindex, &times(2_000)), 12, "is out of order");
}

#[test]
fn text_files() {
    let dir = DataDir::new();
    let epochs = |text: &str| dir.write("topics/orders-0/leader-epoch-checkpoint", text.as_bytes());
    assert_valid(&epochs("0\n2\n1 0\n4 50\n"), "leader epoch 4 from offset 50");
    assert_corrupt(&epochs("0\n2\n1 0\n4 x\n"), 8, "\"4 x\" is not a leader epoch and an offset");
    assert_corrupt(&epochs("0\n2\n4 0\n1 50\n"), 8, "is out of order");
    assert_corrupt(&epochs("0\n3\n1 0\n4 50\n"), 13, "expected 3 leader epochs, found 2");
    assert_corrupt(&epochs("7\n0\n"), 0, "unsupported version 7");
    assert_corrupt(&epochs(""), 0, "invalid version \"\"");
    let metadata = |text: &[u8]| dir.write("topics/orders-0/partition.metadata", text);
    assert_valid(&metadata(b"version: 0\ntopic_id: CQkJCQkJCQkJCQkJCQkJCQ\n"), "topic id CQkJCQkJCQkJCQkJCQkJCQ");
    assert_corrupt(&metadata(b"version: 0\ntopic_id: nonsense\n"), 11, "\"nonsense\": invalid id");
    assert_corrupt(&metadata(b"version: 0\n"), 11, "missing or invalid topic id");
    assert_corrupt(&metadata(b"version: 0\n\xff\xff"), 11, "invalid UTF-8");
}

#[test]
fn checkpoints() {
    let dir = DataDir::new();
    let path = dir.checkpoint(4, 3000, 8192, 8000);
    let stdout = assert_valid(&path, "generation 4, written by incarnation 3");
    assert!(
        stdout.contains("orders-0 (topic id CQkJCQkJCQkJCQkJCQkJCQ): log start 0, flushed to offset 60"),
        "{stdout}"
    );
    assert!(stdout.contains("sealed segment 0: 3000 bytes, offsets to 39"), "{stdout}");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[100] ^= 1;
    assert_corrupt(&dir.write("shard-0/checkpoint-a", &bytes), 0, "checksum mismatch");
    assert_valid(&dir.write("shard-0/checkpoint-b", &[0; 4096]), "empty: never written");
}

const BLOCK: usize = 4096;
const FILE_LEN: usize = 16 * BLOCK;

/// Builds a journal file with three single-batch commits. Returns the bytes and the commit positions.
fn journal(durable_sequence_of_the_last: u64) -> (Vec<u8>, Vec<usize>) {
    let header = FileHeader {
        kind: JournalKind::Shard,
        slot: 0,
        ordinal: 3,
        incarnation: 2,
        first_sequence: 50,
        predecessor: 7,
        block: BLOCK as u32,
        previous_end: 40,
        file_len: FILE_LEN as u64,
        durable_sequence: 49,
        first_needed: 1,
        shard: 0,
        slots: 3,
        directory: 11,
    };
    let mut file = header.encode().to_vec();
    let mut predecessor = 7;
    let mut starts = Vec::new();
    for sequence in 50..53 {
        file.resize(file.len().next_multiple_of(BLOCK), 0);
        starts.push(file.len());
        let payload = batch(10 * (sequence as i64 - 50), 10, Compression::None, 1_000);
        let (view, _) = RecordBatch::split_from(&payload).unwrap();
        let entry = EntryHeader {
            kind: EntryKind::Records,
            level: Durability::Fsync,
            payload_len: payload.len() as u32,
            payload_crc: view.crc(),
            sequence,
            incarnation: 2,
            topic_id: [9; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(2),
            base_offset: Offset(view.base_offset()),
            last_offset: Offset(view.last_offset()),
            segment_base_offset: Offset(0),
            gap: 0,
        };
        let entry = entry.encode();
        let commit = CommitHeader {
            flags: 0,
            entries: 1,
            ordinal: 3,
            incarnation: 2,
            sequence,
            durable_sequence: if sequence == 52 { durable_sequence_of_the_last } else { 49 },
            metadata_offset: 1,
            predecessor,
            body_len: (entry.len() + payload.len()) as u64,
            checkpoint_generation: 0,
            slots: 1,
            entry_headers_crc: crc32c::crc32c(&entry),
            tag: 11,
        };
        let (commit, crc) = commit.encode();
        predecessor = crc;
        file.extend(commit);
        file.extend(entry);
        file.extend(payload);
    }
    file.resize(FILE_LEN, 0);
    (file, starts)
}

#[test]
fn valid_journal() {
    let dir = DataDir::new();
    let (bytes, starts) = journal(51);
    let path = dir.write("shard-0/journal-0000", &bytes);
    let stdout = assert_valid(&path, "3 commits with 3 entries");
    assert!(stdout.contains(&format!("{}: commit 52 of incarnation 2", starts[2])), "{stdout}");
    let (status, stdout) = dump_with(&["--records"], &[&path]);
    assert_eq!(status, 0);
    assert!(stdout.contains(r#"    29 1009 key "key-9""#), "{stdout}");
    assert_valid(&dir.write("shard-0/journal-0001", &vec![0; FILE_LEN]), "0 commits");
}

#[test]
fn invalid_commit_is_corruption_only_if_durable() {
    let dir = DataDir::new();
    // Corrupt the second commit, which the third records as durable.
    let (mut bytes, starts) = journal(51);
    bytes[starts[1] + 200] ^= 1;
    let path = dir.write("shard-0/journal-0000", &bytes);
    let (status, stdout) = dump_with(&[], &[&path]);
    assert_eq!(status, CORRUPT, "{stdout}");
    assert!(stdout.contains("commits up to 51 were known durable"), "{stdout}");
    // The file has ordinal 3, and replay starts at 7.
    let checkpoint = dir.checkpoint(1, 0, 0, 0);
    assert_valid(&path, "the file is obsolete");
    std::fs::remove_file(checkpoint).unwrap();

    // A commit that is not recorded as durable is a torn write.
    let (mut bytes, starts) = journal(49);
    bytes[starts[2] + 200] ^= 1;
    let path = dir.write("shard-0/journal-0000", &bytes);
    assert_valid(&path, "torn write at byte");

    // The next incarnation's file header records commit 52 as recovered.
    let next = FileHeader {
        kind: JournalKind::Shard,
        slot: 1,
        ordinal: 4,
        incarnation: 3,
        first_sequence: 53,
        predecessor: 1,
        block: BLOCK as u32,
        previous_end: 52,
        file_len: FILE_LEN as u64,
        durable_sequence: 49,
        first_needed: 1,
        shard: 0,
        slots: 3,
        directory: 11,
    };
    let mut other = next.encode().to_vec();
    other.resize(FILE_LEN, 0);
    dir.write("shard-0/journal-0001", &other);
    let (status, stdout) = dump_with(&["--summary"], &[&path]);
    assert_eq!(status, CORRUPT, "{stdout}");
    assert!(stdout.contains("commits up to 52 were known durable"), "{stdout}");
}

#[test]
fn continues_after_bad_file() {
    let dir = DataDir::new();
    let (bytes, _) = segment(0);
    let good = dir.segment(0, &bytes);
    let bad = dir.write("topics/orders-0/leader-epoch-checkpoint", b"9\n");
    let missing = dir.root.path().join("missing.log");
    let (status, stdout) = dump_with(&["--summary"], &[&bad, &missing, &good]);
    assert_eq!(status, CORRUPT);
    assert!(stdout.contains("unsupported version 9") && stdout.contains("4 batches, 40 records"), "{stdout}");
    let (status, _) = dump_with(&[], &[&good, &missing]);
    assert_eq!(status, 1);
    let empty = dir.write("shard-0/superblock-a", &Bytes::from(vec![0; 4096]));
    assert_corrupt(&empty, 0, "magic number or checksum");
}

#[test]
fn random_mutations_do_not_panic() {
    let dir = DataDir::new();
    dir.checkpoint(1, 700, 300, 200);
    let checkpoint = std::fs::read(dir.root.path().join("shard-0/checkpoint-b")).unwrap();
    let (records, _) = segment(40);
    let mut rng = fastrand::Rng::with_seed(1);
    let mut next = move |below: usize| rng.usize(..below);
    for round in 0..40 {
        let mut mutated = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            for _ in 0..=round % 4 {
                let at = next(bytes.len());
                bytes[at] = next(256) as u8;
            }
            bytes.truncate(if round % 3 == 0 { next(bytes.len()) } else { bytes.len() });
            bytes
        };
        let files = [
            dir.segment(40, &mutated(&records)),
            dir.write("topics/orders-0/00000000000000000040.index", &mutated(&[7; 80])),
            dir.write("topics/orders-0/00000000000000000040.timeindex", &mutated(&[7; 84])),
            dir.write("topics/orders-0/leader-epoch-checkpoint", &mutated(b"0\n2\n1 0\n4 50\n")),
            dir.write(
                "topics/orders-0/partition.metadata",
                &mutated(b"version: 0\ntopic_id: CQkJCQkJCQkJCQkJCQkJCQ\n"),
            ),
            dir.write("shard-0/journal-0000", &mutated(&journal(51).0)),
            dir.write("shard-0/checkpoint-b", &mutated(&checkpoint)),
            dir.write("shard-0/superblock-a", &mutated(&[7; 4096])),
        ];
        let (status, stdout) = dump_with(&["--records"], &files.each_ref().map(PathBuf::as_path));
        assert!(status == 0 || status == CORRUPT, "round {round}, status {status}: {stdout}");
    }
}

#[test]
fn closed_stderr_preserves_exit_status() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog"));
    let output = command.args(["dump", "/no/such/file"]).stderr(writer).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn transaction_index() {
    let data = DataDir::new();
    let entry = ABORTED.encode();
    let write = |bytes: &[u8]| data.write(&format!("topics/orders-0/{:020}.txnindex", 0), bytes);
    assert_valid(&write(&entry), "producer 7 aborted offsets 3 to 9, last stable offset 10");
    assert_corrupt(&write(&[entry, entry].concat()), 34, "out of order");
    assert_corrupt(&write(&entry[..33]), 0, "incomplete");
    data.checkpoint(2, 0, 0, 0);
    assert_valid(&write(&[&entry[..], &[0; 20]].concat()), "torn write");
    assert_corrupt(
        &write(&AbortedTransaction { producer_id: 8, ..ABORTED }.encode()),
        0,
        "the checkpoint expects 1 entries",
    );
}
