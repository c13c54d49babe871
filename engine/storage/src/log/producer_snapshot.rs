//! Producer snapshot files (`<offset>.snapshot`) in Kafka's format, version 1 (KIP-98).
//!
//! They are written with the first block of each segment and at shutdown, for truncation and for Kafka's tools; recovery
//! uses the checkpoint. No file is written for a partition without producers.
//!
//! ```text
//! i16 version (1), u32 CRC-32C of all that follows, i32 number of producers, then of each: i64 id, i16 epoch,
//! i32 last sequence, i64 last offset, i32 offset delta, i64 timestamp, i32 coordinator epoch, i64 first offset of the
//! transaction under way; all big-endian
//! ```

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::{Offset, ProducerEpoch};

use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::{AppendedBatch, LastWrite, Producer, ProducerState};
use crate::paths;

/// The format version.
pub const VERSION: i16 = 1;

const CRC_AT: usize = 2;
const ENTRIES_AT: usize = 6;
const ENTRY_BYTES: usize = 46;
const NONE: i32 = -1;
/// A larger snapshot is ignored.
const READ_BYTES_MAX: usize = 1 << 20;

/// A producer in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEntry {
    /// Producer id.
    pub producer_id: i64,
    /// Producer epoch.
    pub producer_epoch: ProducerEpoch,
    /// Sequence of the last record it wrote, or -1 when it wrote none in this epoch.
    pub last_sequence: i32,
    /// Offset of that record, or -1.
    pub last_offset: Offset,
    /// Last offset delta of the last batch.
    pub offset_delta: i32,
    /// Largest timestamp of its last batch in milliseconds, or -1.
    pub timestamp_ms: i64,
    /// Coordinator epoch of the last transaction marker, or -1.
    pub coordinator_epoch: i32,
    /// First offset of the open transaction, or -1.
    pub transaction_first_offset: Offset,
}

impl ProducerEntry {
    fn of(producer_id: i64, producer: &Producer) -> Self {
        let last = producer.batches.back();
        Self {
            producer_id,
            producer_epoch: producer.epoch,
            last_sequence: last.map_or(NONE, |b| b.last_sequence),
            last_offset: last.map_or(Offset::NONE, |b| b.last_offset),
            offset_delta: last.map_or(0, AppendedBatch::offset_delta),
            timestamp_ms: producer.last_timestamp_ms,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_first_offset: producer.transaction_first_offset.unwrap_or(Offset::NONE),
        }
    }
}

/// Returns the producers at the flushed offset, in the order of their ids.
pub(crate) fn flushed_producers(p: &PartitionLog) -> Vec<ProducerEntry> {
    entries(&p.flushed_producers)
}

/// The producers at the log end, in the order of their ids.
pub fn producers_at_end(p: &PartitionLog) -> Vec<ProducerEntry> {
    entries(&p.producers)
}

pub(crate) fn entries(state: &ProducerState) -> Vec<ProducerEntry> {
    state.iter().map(|(id, producer)| ProducerEntry::of(id, producer)).collect()
}

/// Returns the steps that read the input of [`restore`].
pub(crate) fn read_steps(log: &PartitionLog, offset: Offset, ids: &mut Ids) -> Vec<Step> {
    let file = ids.file();
    let open = Step::Open { file, path: paths::file(&log.dir(), offset, "snapshot"), mode: OpenMode::READ_BUFFERED };
    vec![open, Step::Read { file, offset: 0, len: READ_BYTES_MAX }, Step::Close { file }]
}

/// Returns the state in the snapshot file at `offset`, with one batch per producer, or `None` if the file is invalid.
pub fn restore(content: &[u8], offset: Offset) -> Option<ProducerState> {
    let mut state = ProducerState::default();
    for entry in decode(content).ok()? {
        let ProducerEntry { last_sequence, last_offset, offset_delta, timestamp_ms, .. } = entry;
        let has_batch = last_sequence >= 0;
        let is_batch_valid = last_offset < offset && (0..=last_offset.0).contains(&offset_delta.into());
        if (has_batch && !is_batch_valid) || entry.producer_id < 0 || entry.transaction_first_offset >= offset {
            return None;
        }

        let batch = has_batch.then(|| AppendedBatch {
            base_sequence: last_sequence.wrapping_sub(offset_delta) & i32::MAX,
            last_sequence,
            base_offset: last_offset - i64::from(offset_delta),
            last_offset,
            timestamp_ms,
        });
        let producer = Producer {
            earlier_sequences: 0,
            epoch: entry.producer_epoch,
            batches: batch.into_iter().collect(),
            last_timestamp_ms: timestamp_ms,
            last_write: LastWrite::Unknown,
            coordinator_epoch: entry.coordinator_epoch,
            transaction_first_offset: Some(entry.transaction_first_offset).filter(|first| *first >= Offset(0)),
        };
        state.restore(entry.producer_id, producer);
    }
    Some(state)
}

/// Returns the path of the snapshot that a clean shutdown may have written mid-segment. Recovery removes it, since no
/// segment deletion would.
pub fn shutdown_snapshot_path(p: &PartitionLog) -> Option<String> {
    let stray = p.has_dir && !p.producers.is_empty() && p.active().base_offset != p.log_end;
    stray.then(|| paths::file(&p.dir(), p.log_end, "snapshot"))
}

impl AppendedBatch {
    fn offset_delta(&self) -> i32 {
        i32::try_from(self.last_offset - self.base_offset).expect("a batch spans fewer than 2^31 offsets")
    }
}

/// Encodes a snapshot file.
pub fn encode(producers: &[ProducerEntry]) -> Vec<u8> {
    let count = i32::try_from(producers.len()).expect("fewer than 2^31 producers");
    let mut out = Vec::with_capacity(ENTRIES_AT + 4 + producers.len() * ENTRY_BYTES);
    out.extend_from_slice(&VERSION.to_be_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&count.to_be_bytes());

    for p in producers {
        out.extend_from_slice(&p.producer_id.to_be_bytes());
        out.extend_from_slice(&p.producer_epoch.0.to_be_bytes());
        out.extend_from_slice(&p.last_sequence.to_be_bytes());
        out.extend_from_slice(&p.last_offset.0.to_be_bytes());
        out.extend_from_slice(&p.offset_delta.to_be_bytes());
        out.extend_from_slice(&p.timestamp_ms.to_be_bytes());
        out.extend_from_slice(&p.coordinator_epoch.to_be_bytes());
        out.extend_from_slice(&p.transaction_first_offset.0.to_be_bytes());
    }

    let crc = crc32c::crc32c(&out[ENTRIES_AT..]);
    out[CRC_AT..ENTRIES_AT].copy_from_slice(&crc.to_be_bytes());
    out
}

/// An invalid producer snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedSnapshot {
    /// Unknown format version.
    #[error("unsupported version {0} (expected {VERSION})")]
    Version(i16),
    /// Checksum mismatch.
    #[error("CRC mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Crc {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the contents.
        computed: u32,
    },
    /// The file length does not match the producer count.
    #[error("{len} bytes do not match the count of {announced} producers")]
    Len {
        /// The producer count in the header.
        announced: i32,
        /// The file length.
        len: usize,
    },
    /// The file is shorter than the header.
    #[error("truncated header")]
    Short,
}

/// Decodes a snapshot file.
///
/// # Errors
/// The file is truncated, corrupt or of an unknown version.
pub fn decode(content: &[u8]) -> Result<Vec<ProducerEntry>, MalformedSnapshot> {
    let mut fields = Fields { left: content };
    let version = fields.take().map(i16::from_be_bytes).ok_or(MalformedSnapshot::Short)?;
    if version != VERSION {
        return Err(MalformedSnapshot::Version(version));
    }

    let stored = fields.take().map(u32::from_be_bytes).ok_or(MalformedSnapshot::Short)?;
    let computed = crc32c::crc32c(fields.left);
    if stored != computed {
        return Err(MalformedSnapshot::Crc { stored, computed });
    }

    let announced = fields.take().map(i32::from_be_bytes).ok_or(MalformedSnapshot::Short)?;
    let wrong = MalformedSnapshot::Len { announced, len: content.len() };
    let fits = usize::try_from(announced).is_ok_and(|n| n.checked_mul(ENTRY_BYTES) == Some(fields.left.len()));
    if !fits {
        return Err(wrong);
    }

    let mut producers = Vec::with_capacity(fields.left.len() / ENTRY_BYTES);
    while !fields.left.is_empty() {
        producers.push(fields.producer().ok_or(wrong)?);
    }
    Ok(producers)
}

struct Fields<'a> {
    left: &'a [u8],
}

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, left) = self.left.split_first_chunk()?;
        self.left = left;
        Some(*field)
    }

    fn producer(&mut self) -> Option<ProducerEntry> {
        Some(ProducerEntry {
            producer_id: i64::from_be_bytes(self.take()?),
            producer_epoch: ProducerEpoch(i16::from_be_bytes(self.take()?)),
            last_sequence: i32::from_be_bytes(self.take()?),
            last_offset: Offset(i64::from_be_bytes(self.take()?)),
            offset_delta: i32::from_be_bytes(self.take()?),
            timestamp_ms: i64::from_be_bytes(self.take()?),
            coordinator_epoch: i32::from_be_bytes(self.take()?),
            transaction_first_offset: Offset(i64::from_be_bytes(self.take()?)),
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_base::config::TopicConfig;
    use corelog_base::types::LeaderEpoch;
    use corelog_wire::ids::TopicId;
    use proptest::prelude::*;

    use super::*;
    use crate::log::partition_log::{JournalLocation, NewBatch};
    use crate::log::producer_state::ProducerBatch;
    use crate::log::tail::ChunkPool;
    use crate::{Durability, FlushPoint, PartitionId};

    /// Bytes of a batch in these tests.
    const SIZE: u32 = 100;

    fn partition() -> PartitionLog {
        let topic = String::from("t");
        PartitionLog::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default())
    }

    /// Appends a batch of some records, of a producer when its id is not negative.
    fn append(p: &mut PartitionLog, id: i64, epoch: i16, base_sequence: i32, records: i32, timestamp_ms: i64) {
        let new = NewBatch {
            size: SIZE,
            last_offset_delta: records - 1,
            max_timestamp_ms: timestamp_ms,
            max_timestamp_delta: 0,
            crc: 0,
            producer: ProducerBatch::new(id, ProducerEpoch(epoch), base_sequence, records - 1),
        };
        let place = JournalLocation {
            position: 1,
            ordinal: 1,
            sequence: 0,
            level: Durability::Memory,
            leader_epoch: LeaderEpoch(0),
            last_write: LastWrite::Unknown,
        };
        p.append(&new, place, &[&[0; SIZE as usize]], 0, &mut ChunkPool::default());
    }

    fn entry(
        id: i64,
        epoch: i16,
        last_sequence: i32,
        last_offset: i64,
        delta: i32,
        timestamp_ms: i64,
    ) -> ProducerEntry {
        ProducerEntry {
            producer_id: id,
            producer_epoch: ProducerEpoch(epoch),
            last_sequence,
            last_offset: Offset(last_offset),
            offset_delta: delta,
            timestamp_ms,
            coordinator_epoch: -1,
            transaction_first_offset: Offset::NONE,
        }
    }

    #[test]
    fn encoding_matches_kafka() {
        let bytes = encode(&[entry(0x0102, 3, 4, 5, 6, 7)]);
        let fields: [&[u8]; 9] = [
            &[0, 0, 0, 1],
            &[0, 0, 0, 0, 0, 0, 1, 2],
            &[0, 3],
            &[0, 0, 0, 4],
            &[0, 0, 0, 0, 0, 0, 0, 5],
            &[0, 0, 0, 6],
            &[0, 0, 0, 0, 0, 0, 0, 7],
            &[0xff; 4],
            &[0xff; 8],
        ];
        assert_eq!(bytes[..2], [0, 1]);
        assert_eq!(bytes[6..], fields.concat());
        assert_eq!(bytes[2..6], crc32c::crc32c(&bytes[6..]).to_be_bytes());
    }

    #[test]
    fn rejects_corrupt_files() {
        let whole = encode(&[entry(1, 0, 9, 9, 9, 5), entry(2, 1, 0, 10, 0, 6)]);
        assert_eq!(decode(&whole).unwrap().len(), 2);
        assert_eq!(decode(&encode(&[])), Ok(vec![]));
        assert_eq!(decode(&[0]), Err(MalformedSnapshot::Short));
        assert_eq!(decode(&[0, 2]), Err(MalformedSnapshot::Version(2)));
        for at in 2..whole.len() {
            let mut bad = whole.clone();
            bad[at] ^= 1;
            assert!(matches!(decode(&bad), Err(MalformedSnapshot::Crc { .. })), "byte {at}");
        }
        let mut longer = whole.clone();
        longer.push(0);
        let crc = crc32c::crc32c(&longer[6..]);
        longer[2..6].copy_from_slice(&crc.to_be_bytes());
        assert_eq!(decode(&longer), Err(MalformedSnapshot::Len { announced: 2, len: longer.len() }));
    }

    proptest! {
        #[test]
        fn decodes_arbitrary_input_consistently(version in 0_i16..3, count in any::<i32>(), rest in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut body = count.to_be_bytes().to_vec();
            body.extend_from_slice(&rest);
            let mut bytes = version.to_be_bytes().to_vec();
            bytes.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
            bytes.extend_from_slice(&body);
            if let Ok(producers) = decode(&bytes) {
                prop_assert_eq!(encode(&producers), bytes);
            }
        }
    }

    #[test]
    fn snapshot_covers_only_earlier_batches() {
        let mut p = partition();
        append(&mut p, 7, 0, 0, 10, 50);
        append(&mut p, 9, 2, 0, 1, 60);
        p.durable_end = p.log_end;
        // The first batch is written back, the second is not.
        p.written_back(FlushPoint {
            offset: Offset(10),
            offset_position: SIZE.into(),
            position: SIZE.into(),
            ..p.flushed
        });
        append(&mut p, -1, -1, -1, 4, 65);
        append(&mut p, 7, 0, 10, 5, 70);
        p.roll(0);
        append(&mut p, 7, 0, 15, 5, 80);
        append(&mut p, 8, 0, 0, 5, 80);
        assert_eq!(p.active().base_offset, Offset(20));
        assert_eq!(flushed_producers(&p), vec![entry(7, 0, 9, 9, 9, 50)]);

        p.durable_end = p.log_end;
        p.written_back(FlushPoint::begin(Offset(20)));
        assert_eq!(flushed_producers(&p), vec![entry(7, 0, 14, 19, 4, 70), entry(9, 2, 0, 10, 0, 60)]);
        let end = vec![entry(7, 0, 19, 24, 4, 80), entry(8, 0, 4, 29, 4, 80), entry(9, 2, 0, 10, 0, 60)];
        assert_eq!(producers_at_end(&p), end);
    }

    #[test]
    fn only_mid_segment_snapshot_is_orphaned() {
        let mut p = partition();
        p.has_dir = true;
        append(&mut p, -1, -1, -1, 10, 50);
        assert_eq!(shutdown_snapshot_path(&p), None, "there are no producers");
        append(&mut p, 7, 0, 0, 10, 50);
        assert_eq!(shutdown_snapshot_path(&p).as_deref(), Some("topics/t-0/00000000000000000020.snapshot"));
        p.roll(0);
        assert_eq!(shutdown_snapshot_path(&p), None, "a segment begins there");
    }
}
