//! Model tests of zero-copy range lookup.

use crate::types::{LeaderEpoch, Offset};
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use proptest::prelude::*;

use super::*;
use crate::config::BrokerConfig;
use crate::storage::log::partition_log::{JournalPlacement, NewBatch};
use crate::storage::log::tail::ChunkPool;
use crate::storage::{Durability, FlushPoint, PartitionId};

const EPOCH: i32 = 3;

/// A partition whose first segment is sealed, with the segment's bytes and its batches: base offset, position, size.
struct Sealed {
    partition: PartitionLog,
    bytes: Vec<u8>,
    batches: Vec<(i64, u64, usize)>,
}

/// `shapes`: records and value length of each batch.
fn sealed(shapes: &[(usize, usize)]) -> Sealed {
    let config = BrokerConfig::default().topic_defaults;
    let mut partition = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".to_string(), 0, 4096, config);
    let (mut bytes, mut batches) = (vec![], vec![]);
    let mut pool = ChunkPool::default();
    for &(records, len) in shapes {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            builder.append(&NewRecord { timestamp: 5, key: None, value: Some(&vec![7; len]), headers: &[] });
        }
        let mut batch = builder.build();
        batch[..8].copy_from_slice(&partition.log_end.0.to_be_bytes());
        batch[12..16].copy_from_slice(&EPOCH.to_be_bytes());
        batches.push((partition.log_end.0, bytes.len() as u64, batch.len()));
        let new = NewBatch {
            size: batch.len() as u32,
            last_offset_delta: records as i32 - 1,
            max_timestamp_ms: 5,
            max_timestamp_delta: 0,
            crc: 0,
            producer: None,
        };
        let place =
            JournalPlacement { ordinal: 1, sequence: 0, level: Durability::Memory, leader_epoch: LeaderEpoch(EPOCH) };
        partition.append(&new, place, &[&batch], 0, &mut pool);
        bytes.extend_from_slice(&batch);
    }
    partition.roll(0);
    partition.flushed = FlushPoint::begin(partition.log_end);
    partition.durable_end = partition.log_end;
    Sealed { partition, bytes, batches }
}

impl Sealed {
    /// Scans as the read path does. Also returns the number of reads.
    fn find(&self, from: i64) -> (HeaderScan, u32) {
        let index = &self.partition.segments[0].index;
        let (mut position, mut expected) =
            (index.entry_before_offset(from as u32).map_or(0, |entry| entry.position.into()), None);
        let mut len = FIRST_READ_BYTES as usize;
        for looks in 1..=HEADER_READS_MAX {
            let end = self.bytes.len().min(position as usize + len);
            match scan_headers(
                &self.partition,
                Offset(0),
                Offset(from),
                position,
                (expected, None),
                &self.bytes[position as usize..end],
            ) {
                HeaderScan::Continue { position: next, expected: offset } => {
                    assert!(next > position, "the scan advances");
                    (position, expected, len) = (next, Some(offset), NEXT_READ_BYTES as usize);
                }
                found => return (found, looks),
            }
        }
        (HeaderScan::Inconsistent, HEADER_READS_MAX)
    }
}

proptest! {
    #[test]
    fn finds_every_offset_and_ends_on_batch_boundary(
        shapes in prop::collection::vec((1_usize..20, prop_oneof![0_usize..50, 0_usize..3_000, 8_000_usize..30_000]), 1..40),
        max_bytes in prop_oneof![1_usize..500, 1_usize..100_000, Just(10_000_000)],
    ) {
        let sealed = sealed(&shapes);
        prop_assert!(is_eligible(&sealed.partition, Offset(0), sealed.partition.durable_end));
        let index = &sealed.partition.segments[0].index;
        let ends: Vec<u64> = sealed.batches.iter().map(|(_, position, size)| position + *size as u64).collect();
        for from in 0..sealed.partition.log_end.0 {
            let at = sealed.batches.partition_point(|(base, ..)| *base <= from) - 1;
            let (_, position, size) = sealed.batches[at];
            let (found, looks) = sealed.find(from);
            prop_assert_eq!(found, HeaderScan::Found { position, size });
            prop_assert!(looks <= 3, "the index is fine");
            let len = len_to_send(&sealed.partition, Offset(0), Some(index), position, size, max_bytes);
            prop_assert!(len == size || (size < len && len <= max_bytes));
            prop_assert!(ends.contains(&(position + len as u64)));
            if max_bytes == 10_000_000 {
                prop_assert_eq!(position as usize + len, sealed.bytes.len());
            }
        }
    }

    #[test]
    fn corrupt_input_terminates_within_bounds(
        corruption in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..20),
        from in 0_i64..40,
        start in any::<prop::sample::Index>(),
    ) {
        let mut sealed = sealed(&[(4, 900); 10]);
        for (at, byte) in corruption {
            let at = at.index(sealed.bytes.len());
            sealed.bytes[at] = byte;
        }
        sealed.find(from);
        let position = start.index(sealed.bytes.len());
        match scan_headers(&sealed.partition, Offset(0), Offset(from), position as u64, (None, None), &sealed.bytes[position..]) {
            HeaderScan::Found { position, size } => prop_assert!(position as usize + size <= sealed.bytes.len()),
            HeaderScan::Continue { position, .. } => prop_assert!(position as usize <= sealed.bytes.len()),
            HeaderScan::Inconsistent => {}
        }
    }
}

#[test]
fn requires_sealed_segment_below_bound() {
    let mut sealed = sealed(&[(2, 100), (2, 100)]);
    let end = sealed.partition.log_end;
    assert!(!is_eligible(&sealed.partition, end, sealed.partition.durable_end), "the active segment");
    sealed.partition.durable_end = end - 1;
    assert!(
        !is_eligible(&sealed.partition, Offset(0), sealed.partition.durable_end),
        "consumers may not see all of it"
    );
    sealed.partition.durable_end = end;
    sealed.partition.flushed = FlushPoint::begin(Offset(0));
    assert!(!is_eligible(&sealed.partition, Offset(0), sealed.partition.durable_end), "it is still written to");
}

#[test]
fn detects_inconsistent_headers() {
    let intact = sealed(&[(2, 100), (2, 100), (2, 100)]);
    let (_, second, size) = intact.batches[1];
    let scan_at = |sealed: &Sealed, position: u64| {
        scan_headers(
            &sealed.partition,
            Offset(0),
            Offset(2),
            position,
            (None, Some(Offset(3))),
            &sealed.bytes[position as usize..],
        )
    };
    assert_eq!(scan_at(&intact, second), HeaderScan::Found { position: second, size });
    let mut shifted = sealed(&[(2, 100), (2, 100), (2, 100)]);
    shifted.bytes[second as usize + 7] ^= 3;
    assert_eq!(scan_at(&shifted, second), HeaderScan::Inconsistent, "other offsets than the index says");
    assert_eq!(scan_at(&intact, second + 1), HeaderScan::Inconsistent, "not the beginning of a batch");
    assert_eq!(scan_at(&intact, intact.batches[2].1), HeaderScan::Inconsistent, "an index that points too far");
    let corrupt = |at: usize, bytes: &[u8]| {
        let mut sealed = sealed(&[(2, 100), (2, 100), (2, 100)]);
        sealed.bytes[second as usize + at..][..bytes.len()].copy_from_slice(bytes);
        scan_at(&sealed, 0)
    };
    assert_eq!(corrupt(0, &1_i64.to_be_bytes()), HeaderScan::Inconsistent, "an offset that was passed");
    assert_eq!(corrupt(0, &9_i64.to_be_bytes()), HeaderScan::Inconsistent, "an offset of another segment");
    assert_eq!(corrupt(8, &i32::MAX.to_be_bytes()), HeaderScan::Inconsistent, "it would be longer than the segment");
    assert_eq!(corrupt(12, &(EPOCH + 1).to_be_bytes()), HeaderScan::Inconsistent, "an epoch that was not in force");
    assert_eq!(corrupt(16, &[1]), HeaderScan::Inconsistent, "another format");
    assert_eq!(corrupt(23, &(-1_i32).to_be_bytes()), HeaderScan::Inconsistent, "it ends before it begins");
    assert_eq!(
        scan_headers(&intact.partition, Offset(0), Offset(2), second, (None, None), &[]),
        HeaderScan::Inconsistent,
        "the file is shorter"
    );
}

#[test]
fn detects_missing_index() {
    let small = sealed(&[(1, 100)]);
    assert!(!is_index_lost(&small.partition, Offset(0), &small.partition.segments[0].index));
    let large = sealed(&[(1, 30_000); 4]);
    assert!(!is_index_lost(&large.partition, Offset(0), &large.partition.segments[0].index));
    assert!(is_index_lost(&large.partition, Offset(0), &SegmentIndex::default()));
    let len = len_to_send(&large.partition, Offset(0), Some(&SegmentIndex::default()), 0, large.batches[0].2, 70_000);
    assert_eq!(len, large.batches[0].2, "without an index one batch at a time");
}
