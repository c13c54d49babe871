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

/// The fields by which the broker detects a duplicate batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    /// Producer id.
    pub id: i64,
    /// Producer epoch.
    pub epoch: i16,
    /// Sequence number of the first record.
    pub sequence: i32,
}

impl ProducerSequence {
    const NONE: Self = Self { id: NO_PRODUCER_ID, epoch: NO_PRODUCER_EPOCH, sequence: NO_SEQUENCE };
}

/// Batch header fields set at send time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeaderFields {
    /// Timestamp of all records, in Unix milliseconds.
    pub timestamp: i64,
    /// Producer id, epoch and base sequence.
    pub producer: ProducerSequence,
}

impl HeaderFields {
    /// Fields for a non-idempotent producer.
    pub fn plain(timestamp: i64) -> Self {
        Self { timestamp, producer: ProducerSequence::NONE }
    }
}

/// The end of a record in an uncompressed payload.
#[derive(Clone, Copy)]
struct RecordEnd {
    position: usize,
    /// Bytes of all keys and values up to here.
    bytes: u64,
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
    /// next record does not fit. Prefixes shorter than `prefix_min` records may be unavailable.
    pub fn build<Bytes: AsRef<[u8]>>(
        compression: Compression,
        batch_bytes: usize,
        prefix_min: u64,
        mut next: impl FnMut(u64, usize) -> Option<(Option<Bytes>, Bytes)>,
    ) -> Self {
        let mut batch = BatchBuilder::new();
        let mut ends: Vec<RecordEnd> = Vec::new();
        let mut bytes = 0;

        // The first record is accepted regardless of size.
        let mut available = Some(usize::MAX);
        while let Some((key, value)) = available.and_then(|available| next(ends.len() as u64, available)) {
            let key = key.as_ref().map(AsRef::as_ref);
            let value = value.as_ref();
            batch.append(&NewRecord { timestamp: 0, key, value: Some(value), headers: &[] });
            bytes += (key.map_or(0, <[u8]>::len) + value.len()) as u64;
            ends.push(RecordEnd { position: batch.uncompressed_size() - HEADER_LEN, bytes });
            available = batch_bytes.checked_sub(batch.uncompressed_size() + FRAMING_BYTES_MAX);
        }
        assert!(!ends.is_empty(), "empty batch");

        let plain = batch.build().split_off(HEADER_LEN);
        if compression == Compression::None {
            Self::uncompressed(plain, &ends)
        } else {
            Self::compressed(compression, &plain, &ends, prefix_min)
        }
    }

    /// All prefixes share one payload, so there is one for every record count.
    fn uncompressed(payload: Vec<u8>, ends: &[RecordEnd]) -> Self {
        let mut prefixes = Vec::with_capacity(ends.len());
        let mut crc = 0;
        let mut start = 0;
        for (records, end) in (1..).zip(ends) {
            crc = crc32c::crc32c_append(crc, &payload[start..end.position]);
            start = end.position;
            prefixes.push(Prefix { records, bytes: end.bytes, start: 0, end: end.position, crc });
        }
        Self { payload, prefixes, attributes: Attributes::default() }
    }

    /// Compressed data cannot be cut short, so each prefix is compressed separately.
    fn compressed(compression: Compression, plain: &[u8], ends: &[RecordEnd], prefix_min: u64) -> Self {
        let mut payload = Vec::new();
        let mut prefixes = Vec::new();
        for records in prefix_lengths(prefix_min, ends.len()) {
            let RecordEnd { position, bytes } = ends[records - 1];
            let start = payload.len();
            compress(compression, None, &plain[..position], &mut payload);

            let crc = crc32c::crc32c(&payload[start..]);
            prefixes.push(Prefix { records: records as u64, bytes, start, end: payload.len(), crc });
        }
        Self { payload, prefixes, attributes: Attributes::default().with_compression(compression) }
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
    pub fn header(&self, prefix: &Prefix, fields: &HeaderFields) -> [u8; HEADER_LEN] {
        let count = i32::try_from(prefix.records).expect("record count fits in i32");
        let header = BatchHeader {
            attributes: self.attributes,
            last_offset_delta: count - 1,
            base_timestamp: fields.timestamp,
            max_timestamp: fields.timestamp,
            producer_id: fields.producer.id,
            producer_epoch: fields.producer.epoch,
            base_sequence: fields.producer.sequence,
            record_count: count,
            ..BatchHeader::default()
        };
        header.encode(prefix.end - prefix.start, prefix.crc)
    }
}

/// Record counts for which compressed prefixes are built.
fn prefix_lengths(prefix_min: u64, all: usize) -> Vec<usize> {
    let mut counts = Vec::new();
    let mut count = usize::try_from(prefix_min.max(1)).unwrap_or(usize::MAX);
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
            for (wanted, fields) in [
                (1, HeaderFields::plain(1_700_000_000_000)),
                (2, HeaderFields { timestamp: 5, producer: ProducerSequence { id: 77, epoch: 2, sequence: i32::MAX } }),
                (all - 1, HeaderFields { timestamp: 0, producer: ProducerSequence { id: 0, epoch: 0, sequence: 0 } }),
                (all, HeaderFields::plain(1)),
                (u64::MAX, HeaderFields::plain(1)),
            ] {
                let prefix = template.prefix(wanted);
                assert!(
                    prefix.records <= wanted && prefix.records >= wanted.min(all) * 7 / 8,
                    "{prefix:?} of {wanted}"
                );
                let bytes = [&template.header(&prefix, &fields)[..], template.payload(&prefix)].concat();
                let (batch, rest) = RecordBatch::split_from(&bytes).unwrap();
                assert!(rest.is_empty() && batch.has_valid_crc(), "{compression} {wanted}");
                let payload = batch.decompressed_payload(1 << 20).unwrap();
                let records: Vec<_> = batch.records(&payload).map(Result::unwrap).collect();
                assert_eq!(records.len() as u64, prefix.records);
                assert!(records.iter().all(|record| record.timestamp == fields.timestamp));
                let sizes = records.iter().map(|record| record.key.unwrap().len() + record.value.unwrap().len());
                assert_eq!(sizes.sum::<usize>() as u64, prefix.bytes);
                assert_eq!(
                    (batch.producer_id(), batch.base_sequence()),
                    (fields.producer.id, fields.producer.sequence)
                );
                let rules = ProduceRules { now_ms: fields.timestamp, ..ProduceRules::default() };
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
