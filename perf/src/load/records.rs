//! Generated records, and the stamp from which a consumer computes their end-to-end latency.
//!
//! The stamp takes the last bytes of the value, so that it does not change the record's size. A value that is too small for that
//! leaves it to a header.

use corelog_client::wire::record_batch::{NewRecord, Record};
use fastrand::Rng;

use super::distribution::{Keys, Sizes, Text, write_key};
use super::verify::VERIFIABLE_BYTES_MIN;

const STAMP_BYTES: usize = 8;
const STAMP_HEADER: &[u8] = b"t";

/// Size of a pool of text values. It exceeds a core's cache, like a real producer's data.
const POOL_BYTES: usize = 4 << 20;
/// Bounds on the number of values in that pool.
const POOL_VALUES_MIN: usize = 4;
const POOL_VALUES_MAX: usize = 50_000;

/// The fewest bytes that a batch needs for a record beyond its key and value.
const FRAMING_BYTES_MIN: usize = 7;

/// The contents of values.
#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    /// Random words, which compress like logs or JSON.
    Text,
    /// Always these bytes, whatever the size distribution.
    Constant(Vec<u8>),
    /// Random bytes followed by zeros.
    Random {
        /// The random fraction, from 0 to 1.
        ratio: f64,
        /// The number of distinct values.
        pool_size: usize,
    },
}

/// Parameters of generated records.
#[derive(Clone, Debug)]
pub struct RecordSpec {
    /// Value size distribution.
    pub sizes: Sizes,
    /// Value contents.
    pub payload: Payload,
    /// Key distribution.
    pub keys: Keys,
    /// The size of a key. It must have room for the digits of the highest one.
    pub key_bytes: usize,
    /// Whether the values of [`super::verify`] replace the payload.
    pub is_verifiable: bool,
}

impl RecordSpec {
    /// Returns about how many records fit in `bytes` of a batch, erring on the high side, and at least 1.
    pub fn records_in(&self, bytes: usize) -> u64 {
        let key_bytes = if self.keys == Keys::None { 0 } else { self.key_bytes };
        (bytes / (self.sizes.mean() + key_bytes + FRAMING_BYTES_MIN)).max(1) as u64
    }

    fn values(&self, rng: &mut Rng) -> Vec<Vec<u8>> {
        let mut values = Vec::new();
        match &self.payload {
            Payload::Constant(value) => values.push(value.clone()),
            Payload::Text => {
                let text = Text::new(rng);
                let count = (self.records_in(POOL_BYTES) as usize).clamp(POOL_VALUES_MIN, POOL_VALUES_MAX);
                for size in self.sizes.stratified_sample(count, rng) {
                    let mut value = Vec::new();
                    text.write(size, rng, &mut value);
                    values.push(value);
                }
            }
            Payload::Random { ratio, pool_size } => {
                for size in self.sizes.stratified_sample(*pool_size, rng) {
                    let mut value = vec![0; size];
                    rng.fill(&mut value[..(size as f64 * ratio) as usize]);
                    values.push(value);
                }
            }
        }
        values
    }
}

/// Supplies the records of one thread from a pool of values.
#[derive(Debug)]
pub(super) struct RecordSource {
    keys: Keys,
    key: Vec<u8>,
    values: Vec<Vec<u8>>,
    next_value: usize,
    rng: Rng,
}

impl RecordSource {
    pub(super) fn new(spec: &RecordSpec) -> Self {
        let mut rng = Rng::new();
        Self { keys: spec.keys, key: vec![0; spec.key_bytes], values: spec.values(&mut rng), next_value: 0, rng }
    }

    /// Returns a producer's record number `index`.
    pub(super) fn next(&mut self, index: u64) -> Draft<'_> {
        let mut key = None;
        if let Some(rank) = self.keys.rank(index, &mut self.rng) {
            write_key(rank, &mut self.key);
            key = Some(self.key.as_slice());
        }

        self.next_value = if self.next_value + 1 == self.values.len() { 0 } else { self.next_value + 1 };
        Draft { key, value: &mut self.values[self.next_value] }
    }
}

/// A record that has no stamp yet.
pub(super) struct Draft<'a> {
    key: Option<&'a [u8]>,
    value: &'a mut [u8],
}

impl Draft<'_> {
    /// Returns the part of the value that the stamp leaves alone.
    pub(super) fn body_mut(&mut self) -> &mut [u8] {
        let length = body(self.value).len();
        &mut self.value[..length]
    }

    /// Passes the record with `stamp` to `send`. `timestamp` is in Unix milliseconds.
    pub(super) fn stamped<T>(&mut self, stamp: u64, timestamp: i64, send: impl FnOnce(&NewRecord<'_>) -> T) -> T {
        let stamp = stamp.to_le_bytes();
        let header = [(STAMP_HEADER, Some(stamp.as_slice()))];
        let mut headers = header.as_slice();
        if has_stamp(self.value) {
            *self.value.last_chunk_mut().expect("the value has room") = stamp;
            headers = &[];
        }
        send(&NewRecord { timestamp, key: self.key, value: Some(self.value), headers })
    }
}

fn has_stamp(value: &[u8]) -> bool {
    value.len() >= VERIFIABLE_BYTES_MIN + STAMP_BYTES
}

/// Returns a value without its stamp.
pub(super) fn body(value: &[u8]) -> &[u8] {
    if has_stamp(value) { &value[..value.len() - STAMP_BYTES] } else { value }
}

/// Returns the stamp of a generated record. For any other record, the result is arbitrary.
pub(super) fn stamp(record: &Record<'_>) -> Option<u64> {
    let value = record.value?;
    let bytes = if has_stamp(value) { value } else { record.headers.clone().next()?.1? };
    Some(u64::from_le_bytes(*bytes.last_chunk()?))
}

#[cfg(test)]
mod tests {
    use corelog_client::wire::record_batch::{BatchBuilder, RecordBatch};

    use super::*;

    fn source(size: usize, payload: Payload) -> RecordSource {
        let keys = Keys::RoundRobin(3);
        RecordSource::new(&RecordSpec { sizes: Sizes::Fixed(size), payload, keys, key_bytes: 10, is_verifiable: false })
    }

    #[test]
    fn records_of_any_size_carry_their_stamp() {
        for size in [0, 1, 12, 19, 20, 200] {
            let mut builder = BatchBuilder::new();
            source(size, Payload::Constant(vec![7; size])).next(5).stamped(42, 0, |record| builder.append(record));
            let bytes = builder.build();
            let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
            let payload = batch.decompressed_payload(usize::MAX).unwrap();
            let record = batch.records(&payload).next().unwrap().unwrap();

            assert_eq!(stamp(&record), Some(42), "{size}");
            assert_eq!(record.key.unwrap(), b"key-000002");
            assert_eq!(record.value.unwrap().len(), size);
            assert!(body(record.value.unwrap()).iter().all(|byte| *byte == 7));
        }
    }

    #[test]
    fn random_payloads_end_in_zeros() {
        let values = source(100, Payload::Random { ratio: 0.25, pool_size: 2 }).values;
        assert_eq!(values.len(), 2);
        assert_ne!(values[0][..25], values[1][..25]);
        assert_eq!(values[0][25..], [0; 75]);
    }
}
