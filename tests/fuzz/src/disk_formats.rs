//! Fuzz targets for on-disk formats: single files, journals and whole data directories.

use std::sync::LazyLock;

use bytes::Bytes;
use corelog_base::config::TopicConfig;
use corelog_base::ids::Ids;
use corelog_metadata::ids::{BrokerId, MetadataOffset, PartitionIndex, TopicId};
use corelog_metadata::quorum::{HardState, LogEntry, Quorum, Recovered};
use corelog_metadata::{Feature, MetadataImage, MetadataRecord, PartitionAssignment, encoding, snapshot};
use corelog_storage::PartitionId;
use corelog_storage::ab_file::Slot;
use corelog_storage::checkpoint::{Checkpoint, PartitionCheckpoint};
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::journal::{EntryKind, Files as JournalFiles, Geometry, Journal, JournalKind};
use corelog_storage::log::index::SegmentIndex;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_snapshot;
use corelog_storage::superblock::Superblock;
use corelog_tests::sim::conversion;

use crate::corruption::{Files, seal, seal_segments};
use crate::disk::{self, BLOCK};
use crate::node;

/// Recovers from a corrupted data directory. The first byte selects the fixture and options; the rest are edits.
pub fn data_directory(input: &[u8]) {
    static DIRS: LazyLock<Vec<Files>> =
        LazyLock::new(|| ["v5-killed", "v5-stopped", "v5-backlog", "v6-backlog"].map(Files::from_fixture).into());
    let Some((mode, edits)) = input.split_first() else { return };
    let mut files = DIRS[usize::from(mode % 4)].clone();
    files.edit(edits);
    seal(&mut files.files);
    let shards = if mode & 4 == 0 { 1 } else { 2 };
    let Some(mut node) = node::start(disk::with_files(&files.files), shards, mode & 8 != 0) else { return };
    if mode & 16 != 0 {
        node::read_all(&mut node);
    }
    if mode & 32 != 0 {
        node::stop(&mut node);
    }
}

/// Adopts a corrupted log directory of Kafka, serves it and exports it. The first byte selects the fixture; the rest are edits.
pub fn kafka_directory(input: &[u8]) {
    static DIRS: LazyLock<[Files; 3]> =
        LazyLock::new(|| ["kafka-4.4-killed", "kafka-4.4-stopped", "kafka-4.4-migrated"].map(Files::from_fixture));
    let Some((mode, edits)) = input.split_first() else { return };
    let mut files = DIRS[usize::from(mode % 4).min(2)].clone();
    files.edit(edits);
    seal_segments(&mut files.files);

    let mut disk = disk::with_files(&files.files);
    if conversion::adopt(&mut disk, 1).is_err() {
        let is_unchanged = files.files.iter().all(|(path, content)| disk.bytes(path).as_ref() == Some(content));
        return assert!(is_unchanged, "a refused directory was changed");
    }

    let mut node = node::start_with(disk.kill(0), &conversion::config(), 1, false).expect("an adopted node starts");
    node::read_all(&mut node);
    node::stop(&mut node);
    let _ = conversion::export(&mut node.disk.kill(0));
}

/// Scans a corrupted journal, which must yield only intact entries. The first byte selects the first file needed.
pub fn journal(input: &[u8]) {
    static FIXTURE: LazyLock<Files> = LazyLock::new(|| Files::from_fixture("v5-journal"));
    let Some((mode, edits)) = input.split_first() else { return };
    let mut files = FIXTURE.clone();
    files.edit(edits);
    seal(&mut files.files);
    let mut disk = disk::with_files(&files.files);
    let mut ids = Ids::new();
    let Ok(Some(mut superblock)) = Superblock::read(&mut disk, &mut ids) else { return };
    let geometry = Geometry {
        block: superblock.contents().block as usize,
        file_len: superblock.contents().journal_file_len,
        files_max: 3,
        depth: 4,
        batch_bytes: 0,
        zero_copy_bytes: usize::MAX,
        kind: JournalKind::Shard,
        id: Default::default(),
        directory: superblock.directory_tag(),
        secret: superblock.contents().secret_tag,
        dir: "shard-0".to_owned(),
    };
    let Ok(mut open) = JournalFiles::open(&mut disk, geometry, &mut ids) else { return };
    open.set_expected_count(superblock.contents().journal_files);
    let first_needed = u64::from(mode / 2 % 8) + 1;
    let recovered = open.scan(&mut disk, first_needed, &mut |found| {
        assert!(found.header.matches_payload(&found.payload), "the scan yielded a corrupt entry");
        assert!(found.ordinal >= first_needed, "the scan yielded an obsolete entry");
    });
    let Ok(recovered) = recovered else { return };
    if superblock.begin_incarnation(&mut disk, &mut ids).is_ok() {
        let _ = Journal::start(&mut disk, recovered, superblock.contents().incarnation, &mut ids);
    }
}

/// Inspects the input as a journal file, as `corelog dump` does.
pub fn journal_file(input: &[u8]) {
    let mut files = [(String::new(), input.to_vec())];
    inspect(input, 512).iter().for_each(|part| drop(part.to_string()));
    seal(&mut files);
    inspect(&files[0].1, 512).iter().for_each(|part| drop(part.to_string()));
}

/// Decodes a checkpoint, restores each partition from it and checks that it round-trips.
pub fn checkpoint(input: &[u8]) {
    let version = corelog_storage::checkpoint::KIND.version;
    let content = Bytes::copy_from_slice(input);
    let Ok(checkpoint) =
        Checkpoint::from_slot(&Slot { version, generation: 1, first_ordinal: 1, incarnation: 1, content })
    else {
        return;
    };
    for saved in &checkpoint.partitions {
        let topic = saved.topic.clone();
        let config = TopicConfig::default();
        let mut partition =
            PartitionLog::new(PartitionId(0), TopicId(saved.topic_id), topic, saved.index, BLOCK, config);
        saved.restore(&mut partition);
        if let Some(again) = PartitionCheckpoint::of(&partition) {
            assert_eq!((again.flushed(), again.log_start), (saved.flushed(), saved.log_start));
        }
    }
    let content = checkpoint.to_bytes();
    let copy = Slot { version, generation: 1, first_ordinal: 1, incarnation: 1, content };
    assert_eq!(Checkpoint::from_slot(&copy), Ok(checkpoint));
}

/// Round-trips a metadata snapshot.
pub fn metadata_snapshot(input: &[u8]) {
    if let Ok(image) = snapshot::from_bytes(input) {
        assert_round_trip(&image);
    }
}

fn assert_round_trip(image: &MetadataImage) {
    let loaded = snapshot::from_bytes(&snapshot::to_bytes(image));

    // The format of 0.4.0 cannot hold every image, only those that a cluster with such a node reaches.
    if image.supports(Feature::TypedMetadata) {
        assert_eq!(loaded.as_ref(), Ok(image));
    }
}

/// Decodes metadata records and applies them to a small image.
pub fn metadata_records(input: &[u8]) {
    static IMAGE: LazyLock<MetadataImage> = LazyLock::new(image);
    let Ok(records) = encoding::decode(input) else { return };
    let encoded = encoding::encode(&records).expect("decoded records are within the limits");
    assert_eq!(encoding::decode(&encoded).as_ref(), Ok(&records), "the records round-trip");
    let mut image = IMAGE.clone();
    let before = snapshot::to_bytes(&image);
    let applied = image.apply(image.offset().next(), image.term(), &records);
    assert_round_trip(&image);
    if applied.is_err() {
        let mut moved = snapshot::from_bytes(&before).expect("valid snapshot");
        moved.apply(image.offset(), image.term(), &[]).expect("an empty entry applies");
        assert_eq!(moved, image, "rejected records must not change the image");
    }
}

fn image() -> MetadataImage {
    let broker_id = BrokerId(1);
    let partition = |index| PartitionAssignment::new(PartitionIndex(index), &[broker_id]);
    let topic = |name: &str, id| MetadataRecord::Topic {
        name: name.to_owned(),
        topic_id: TopicId([id; 16]),
        partitions: vec![partition(0), partition(1)],
    };
    let broker = MetadataRecord::RegisterBroker {
        broker_id,
        incarnation: corelog_metadata::ids::Incarnation(1),
        endpoints: [corelog_metadata::BrokerEndpoint::plaintext("b", 9092)].into(),
        directory_id: corelog_metadata::ids::DirectoryId([1; 16]),
        rack: None,
        shard_count: 0,
        previous: corelog_metadata::PreviousShutdown::Clean,
    };
    let mut image = MetadataImage::default();
    let records = [broker, topic("a", 1), topic("b.c", 2)];
    image.apply(MetadataOffset(1), 1, &records).expect("the records fit an empty image");
    image
}

/// Recovers a quorum from a sequence of length-prefixed hard states and log entries.
pub fn metadata_log(input: &[u8]) {
    let mut recovered = Recovered::default();
    let mut rest = input;
    while let Some((&[kind, len], tail)) = rest.split_first_chunk::<2>() {
        let (bytes, tail) = tail.split_at(usize::from(len).min(tail.len()));
        rest = tail;
        if kind == 0 {
            recovered.hard_state = HardState::from_bytes(bytes).ok().or(recovered.hard_state);
        } else if let Ok(entry) = LogEntry::from_bytes(bytes) {
            assert_eq!(LogEntry::from_bytes(&entry.to_bytes()).as_ref(), Ok(&entry));
            recovered.entries.push(entry);
        }
    }
    let Ok(mut quorum) = Quorum::new(BrokerId(1), 1, recovered) else { return };
    for _ in 0..100 {
        let Some(ready) = quorum.poll_ready() else { break };
        quorum.persisted(ready.number);
        quorum.take_committed();
    }
}

/// Decodes a producer snapshot, both as given and with a valid header.
pub fn producers(input: &[u8]) {
    let _ = producer_snapshot::decode(input);
    let whole = [&1_i16.to_be_bytes()[..], &crc32c::crc32c(input).to_be_bytes(), input].concat();
    if let Ok(producers) = producer_snapshot::decode(&whole) {
        assert_eq!(producer_snapshot::encode(&producers), whole);
    }
}

/// Decodes an offset index and a time index. The first byte says where to split the input.
pub fn segment_index(input: &[u8]) {
    let Some((split, files)) = input.split_first() else { return };
    let (offsets, times) = files.split_at(files.len() * usize::from(*split) / 256);
    let len = 1 << 20;
    let index = SegmentIndex::decode(offsets, times, len);
    for entry in index.offsets_from(0) {
        assert!(u64::from(entry.position) < len);
        assert!(
            index.entry_before_offset(entry.relative_offset).is_some_and(|before| before.position <= entry.position)
        );
    }
    for entry in index.times_from(0) {
        assert!(
            index.entry_before_time(entry.timestamp_ms).is_none_or(|before| before.timestamp_ms < entry.timestamp_ms)
        );
    }
    assert!(index.largest_gap(len) <= len);
}

/// Extracts seeds from the format fixtures, as (target, name, input).
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let previous = include_bytes!("../../../replication/metadata/fixtures/snapshot-5").to_vec();
    let mut seeds = vec![
        ("metadata_snapshot", "previous".to_owned(), previous),
        ("metadata_snapshot", "current".to_owned(), snapshot::to_bytes(&image())),
    ];
    for dir in ["v2-journal", "v5-journal", "v5-killed", "v5-stopped", "v5-backlog", "v6-stopped", "v6-backlog"] {
        for (path, content) in Files::from_fixture(dir).files {
            let name = format!("{dir}-{}", path.replace('/', "-"));
            // The payload of an A/B file.
            let body = || {
                content[48..48 + u64::from_le_bytes(content[24..32].try_into().expect("eight bytes")) as usize].to_vec()
            };
            match path.rsplit(['/', '.']).next().unwrap_or_default() {
                "checkpoint-a" | "checkpoint-b" if content.starts_with(b"CLCP") => {
                    seeds.push(("checkpoint", name, body()));
                }
                "snapshot" => seeds.push(("producer_snapshot", name, content[6..].to_vec())),
                "index" | "timeindex" => seeds.push(("segment_index", name, [&[255], &content[..]].concat())),
                file if file.starts_with("journal-") => {
                    seeds.extend(metadata_seeds(&name, &content));
                    // Two commits are enough to exercise chaining.
                    seeds.push(("journal_file", name, content[..12_288].to_vec()));
                }
                _ => {}
            }
        }
    }
    for mode in 0..64_u8 {
        let edits = [[0, 0, mode, 0, mode, 0, 0, 0], [4, 130, 0, mode, 1, 0, 0, 0]].concat();
        seeds.push(("data_directory", format!("{mode}"), [&[mode], &edits[..]].concat()));
        seeds.push(("kafka_directory", format!("{mode}"), [&[mode], &edits[..]].concat()));
        seeds.push(("journal", format!("{mode}"), [&[mode], &edits[..]].concat()));
    }
    seeds
}

/// Extracts seeds from a metadata journal file: one per entry and one for the whole log.
fn metadata_seeds(name: &str, content: &[u8]) -> Vec<(&'static str, String, Vec<u8>)> {
    let mut seeds = Vec::new();
    let mut log = Vec::new();
    for part in inspect(content, BLOCK) {
        let Part::Entry(at, header) = part else { continue };
        let payload = &content[at as usize..][..header.payload_len as usize];
        let kind = match header.kind {
            EntryKind::RaftHardState => 0,
            EntryKind::RaftEntries => 1,
            _ => continue,
        };
        if let Ok(len) = u8::try_from(payload.len()) {
            log.extend_from_slice(&[kind, len]);
            log.extend_from_slice(payload);
        }
        if let Ok(entry) = LogEntry::from_bytes(payload)
            && kind == 1
        {
            seeds.push(("metadata_records", format!("{name}-{at}"), entry.payload.to_vec()));
        }
    }
    seeds.push(("metadata_log", name.to_owned(), log));
    seeds
}
