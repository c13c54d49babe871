//! Pre-encoded, reusable record batches.
//!
//! A [`BatchTemplate`] is immutable, so any number of in-flight requests can reference it. The CRC of every sendable
//! prefix is precomputed; only the batch header is built at send time.

use corelog_client::wire::compression::{Compression, compress};
use corelog_client::wire::record_batch::{
    Attributes, BatchBuilder, BatchHeader, HEADER_LEN, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NewRecord,
};

use super::distribution::{Keys, Sizes};

/// Upper bound on a record's encoding overhead.
const FRAMING_BYTES_MAX: usize = 24;

/// Compressed prefixes exist for every record count up to this; larger counts grow by one eighth.
const EXACT_COUNTS: usize = 32;

/// Parameters of generated records and batches.
#[derive(Clone, Debug)]
pub struct BatchSpec {
    /// Value size distribution.
    pub sizes: Sizes,
    /// Key distribution.
    pub keys: Keys,
    /// Compression codec.
    pub compression: Compression,
    /// Maximum uncompressed batch size; a single record may exceed it.
    pub batch_bytes: usize,
}

/// The first records of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// Number of records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    start: usize,
    end: usize,
    crc: u32,
}

/// Batch header fields set at send time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderFields {
    /// Timestamp of all records, in Unix milliseconds.
    pub timestamp: i64,
    /// Producer id, epoch and base sequence.
    pub producer: (i64, i16, i32),
}

impl HeaderFields {
    /// Fields for a non-idempotent producer.
    pub fn plain(timestamp: i64) -> Self {
        Self { timestamp, producer: (NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE) }
    }
}

/// Encoded records of one batch.
#[derive(Debug)]
pub struct BatchTemplate {
    payload: Vec<u8>,
    /// Sorted by record count.
    prefixes: Vec<Prefix>,
    attributes: Attributes,
}

impl BatchTemplate {
    /// Encodes key-value pairs from `next(index, bytes_available)` until it returns `None`, which it must do if its
    /// next record does not fit. Prefixes shorter than `least` records may be unavailable.
    pub fn build<Bytes: AsRef<[u8]>>(
        compression: Compression,
        batch_bytes: usize,
        least: u64,
        mut next: impl FnMut(u64, usize) -> Option<(Option<Bytes>, Bytes)>,
    ) -> Self {
        let mut batch = BatchBuilder::new();
        // Per record: end position and cumulative key and value bytes.
        let mut marks: Vec<(usize, u64)> = Vec::new();
        // The first record is accepted regardless of size.
        let mut available = Some(usize::MAX);
        while let Some((key, value)) = available.and_then(|available| next(marks.len() as u64, available)) {
            let key = key.as_ref().map(AsRef::as_ref);
            let value = value.as_ref();
            batch.append(&NewRecord { timestamp: 0, key, value: Some(value), headers: &[] });
            let before = marks.last().map_or(0, |(_, bytes)| *bytes);
            let bytes = key.map_or(0, <[u8]>::len) + value.len();
            marks.push((batch.uncompressed_size() - HEADER_LEN, before + bytes as u64));
            available = batch_bytes.checked_sub(batch.uncompressed_size() + FRAMING_BYTES_MAX);
        }
        assert!(!marks.is_empty(), "empty batch");
        let plain = batch.build().split_off(HEADER_LEN);
        let attributes = Attributes::default().with_compression(compression);
        let mut prefixes = Vec::with_capacity(marks.len());
        if compression == Compression::None {
            let mut crc = 0;
            let mut start = 0;
            for (index, (end, bytes)) in marks.iter().enumerate() {
                crc = crc32c::crc32c_append(crc, &plain[start..*end]);
                start = *end;
                prefixes.push(Prefix { records: index as u64 + 1, bytes: *bytes, start: 0, end: *end, crc });
            }
            return Self { payload: plain, prefixes, attributes };
        }
        let mut payload = Vec::new();
        for records in counts(least, marks.len()) {
            let (end, bytes) = marks[records - 1];
            let start = payload.len();
            compress(compression, None, &plain[..end], &mut payload);
            let crc = crc32c::crc32c(&payload[start..]);
            prefixes.push(Prefix { records: records as u64, bytes, start, end: payload.len(), crc });
        }
        Self { payload, prefixes, attributes }
    }

    /// Returns the prefix that covers all records.
    pub fn whole(&self) -> Prefix {
        *self.prefixes.last().expect("template is not empty")
    }

    /// Returns the longest available prefix of at most `records` records. Panics if there is none.
    pub fn prefix(&self, records: u64) -> Prefix {
        let split = self.prefixes.partition_point(|prefix| prefix.records <= records);
        self.prefixes[split.checked_sub(1).expect("a short enough prefix was built")]
    }

    /// Returns the encoded records of a prefix.
    pub fn payload(&self, prefix: &Prefix) -> &[u8] {
        &self.payload[prefix.start..prefix.end]
    }

    /// Builds the batch header for a prefix.
    pub fn header(&self, prefix: &Prefix, stamp: &HeaderFields) -> [u8; HEADER_LEN] {
        let count = i32::try_from(prefix.records).expect("record count fits in i32");
        let header = BatchHeader {
            attributes: self.attributes,
            last_offset_delta: count - 1,
            base_timestamp: stamp.timestamp,
            max_timestamp: stamp.timestamp,
            producer_id: stamp.producer.0,
            producer_epoch: stamp.producer.1,
            base_sequence: stamp.producer.2,
            record_count: count,
            ..BatchHeader::default()
        };
        header.encode(prefix.end - prefix.start, prefix.crc)
    }
}

/// Record counts for which compressed prefixes are built.
fn counts(least: u64, all: usize) -> Vec<usize> {
    let mut counts = Vec::new();
    let mut count = usize::try_from(least.max(1)).unwrap_or(usize::MAX);
    while count < all {
        counts.push(count);
        count += if count < EXACT_COUNTS { 1 } else { count / 8 };
    }
    counts.push(all);
    counts
}

#[cfg(test)]
mod tests {
    use corelog_client::wire::record_batch::{ProduceRules, RecordBatch, validate};

    use super::*;

    #[test]
    fn every_prefix_is_a_valid_batch() {
        for compression in Compression::ALL {
            let next = |number: u64, available: usize| {
                let value = vec![b'a' + (number % 7) as u8; 10 + number as usize * 53 % 290];
                (value.len() + 5 <= available).then(|| (Some(format!("{number:05}").into_bytes()), value))
            };
            let template = BatchTemplate::build(compression, 8 << 10, 1, next);
            let all = template.whole().records;
            assert!(all > 20, "{all}");
            for (wanted, stamp) in [
                (1, HeaderFields::plain(1_700_000_000_000)),
                (2, HeaderFields { timestamp: 5, producer: (77, 2, i32::MAX) }),
                (all - 1, HeaderFields { timestamp: 0, producer: (0, 0, 0) }),
                (all, HeaderFields::plain(1)),
                (u64::MAX, HeaderFields::plain(1)),
            ] {
                let prefix = template.prefix(wanted);
                assert!(
                    prefix.records <= wanted && prefix.records >= wanted.min(all) * 7 / 8,
                    "{prefix:?} of {wanted}"
                );
                let bytes = [&template.header(&prefix, &stamp)[..], template.payload(&prefix)].concat();
                let (batch, rest) = RecordBatch::split_from(&bytes).unwrap();
                assert!(rest.is_empty() && batch.has_valid_crc(), "{compression} {wanted}");
                let payload = batch.decompressed_payload(1 << 20).unwrap();
                let records: Vec<_> = batch.records(&payload).map(Result::unwrap).collect();
                assert_eq!(records.len() as u64, prefix.records);
                assert!(records.iter().all(|record| record.timestamp == stamp.timestamp));
                let sizes = records.iter().map(|record| record.key.unwrap().len() + record.value.unwrap().len());
                assert_eq!(sizes.sum::<usize>() as u64, prefix.bytes);
                assert_eq!((batch.producer_id(), batch.base_sequence()), (stamp.producer.0, stamp.producer.2));
                let rules = ProduceRules { now_ms: stamp.timestamp, ..ProduceRules::default() };
                assert_eq!(validate(&bytes, &rules).unwrap().1.timestamp_patch, None);
            }
        }
    }

    #[test]
    fn oversized_record_gets_its_own_batch() {
        let next = |_, available| (available >= 1000).then(|| (None, vec![7; 1000]));
        let template = BatchTemplate::build(Compression::None, 100, u64::MAX, next);
        assert_eq!((template.whole().records, template.whole().bytes), (1, 1000));
    }
}
