//! Estimates the key and value bytes of batches that are not decoded.
//!
//! The estimate starts from each batch's own size, since rare large records would skew a sampled mean. Sampled batches
//! supply only the framing overhead and the compression ratio, which is tracked per size class because small batches
//! compress less.

use std::collections::BTreeMap;

use corelog_client::wire::compression::Compression;
use corelog_client::wire::record_batch::{Attributes, BatchSpan, HEADER_LEN};

/// Position of the attributes: after base offset, length, leader epoch, magic and CRC.
const ATTRIBUTES_AT: usize = 8 + 4 + 4 + 1 + 4;

/// Offset deltas at which the varint encoding grows by one byte.
const VARINT_THRESHOLDS: [u64; 4] = [0, 64, 8_192, 1_048_576];

/// Statistics of the sampled batches.
#[derive(Clone, Debug, Default)]
pub struct SizeEstimator {
    plain: Sum,
    /// Keyed by log2 of the size.
    compressed: BTreeMap<u32, Sum>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    records: u64,
    /// Bytes of keys and values.
    bytes: u64,
    /// Encoded size, excluding offset deltas if uncompressed.
    size: u64,
}

impl SizeEstimator {
    /// Adds a decoded batch whose keys and values total `bytes`.
    pub fn add_sample(&mut self, header: &[u8], span: &BatchSpan, bytes: u64) {
        let BatchShape { is_compressed, records, size } = BatchShape::read(header, span);
        let sum = if is_compressed { self.compressed.entry(size_class(size)).or_default() } else { &mut self.plain };
        sum.records += records;
        sum.bytes += bytes;
        sum.size += size;
    }

    /// Estimates the key and value bytes of a batch from its header.
    pub fn estimate(&self, header: &[u8], span: &BatchSpan) -> u64 {
        let BatchShape { is_compressed, records, size } = BatchShape::read(header, span);
        let bytes = if is_compressed {
            let nearest = self.compressed.iter().min_by_key(|(class, _)| class.abs_diff(size_class(size)));
            let Some((_, sum)) = nearest else { return size };
            size as f64 * sum.bytes as f64 / sum.size.max(1) as f64
        } else {
            let framing = self.plain.size.saturating_sub(self.plain.bytes) as f64 / self.plain.records.max(1) as f64;
            size as f64 - framing * records as f64
        };
        bytes.max(0.0).round() as u64
    }
}

fn size_class(size: u64) -> u32 {
    size.max(1).ilog2()
}

struct BatchShape {
    is_compressed: bool,
    records: u64,
    /// As in [`Sum`].
    size: u64,
}

impl BatchShape {
    fn read(header: &[u8], span: &BatchSpan) -> Self {
        let attributes = Attributes(i16::from_be_bytes([header[ATTRIBUTES_AT], header[ATTRIBUTES_AT + 1]]));
        let is_compressed = attributes.compression() != Some(Compression::None);
        let records = u64::try_from(span.record_count).unwrap_or(0);

        let mut size = span.size.saturating_sub(HEADER_LEN) as u64;
        if !is_compressed {
            // Without the offset deltas, the framing of a record does not depend on the length of its batch.
            let offset_delta_bytes = VARINT_THRESHOLDS.iter().map(|from| records.saturating_sub(*from)).sum();
            size = size.saturating_sub(offset_delta_bytes);
        }
        Self { is_compressed, records, size }
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch_template::{BatchTemplate, HeaderFields};
    use super::super::distribution::Text;
    use super::*;
    use fastrand::Rng;

    /// Returns a batch's header, span and total value size.
    fn batch(compression: Compression, sizes: &[usize]) -> (Vec<u8>, BatchSpan, u64) {
        let mut rng = Rng::with_seed(5);
        let text = Text::new(&mut rng);
        let next = |number: u64, _| {
            let mut value = Vec::new();
            text.write(*sizes.get(number as usize)?, &mut rng, &mut value);
            Some((None, value))
        };
        let template = BatchTemplate::build(compression, 8 << 20, u64::MAX, next);
        let prefix = template.whole();
        let header = template.header(&prefix, &HeaderFields::plain(1)).to_vec();
        let span = BatchSpan::read(&header).unwrap();
        (header, span, prefix.bytes)
    }

    #[test]
    fn fixed_size_estimate_is_exact() {
        let mut estimator = SizeEstimator::default();
        let (header, span, bytes) = batch(Compression::None, &[200; 37]);
        estimator.add_sample(&header, &span, bytes);
        for records in [1, 64, 65, 300, 9000] {
            let (header, span, bytes) = batch(Compression::None, &vec![200; records]);
            assert_eq!(estimator.estimate(&header, &span), bytes, "{records}");
        }
    }

    #[test]
    fn estimates_large_records_from_small_samples() {
        for compression in [Compression::None, Compression::Lz4] {
            let mut estimator = SizeEstimator::default();
            let (header, span, bytes) = batch(compression, &[100; 200]);
            estimator.add_sample(&header, &span, bytes);
            for sizes in [&[900_000][..], &[100, 10_000, 100]] {
                let (header, span, bytes) = batch(compression, sizes);
                let ratio = estimator.estimate(&header, &span) as f64 / bytes as f64;
                assert!((0.75..1.25).contains(&ratio), "{compression}: {ratio}");
            }
        }
    }

    #[test]
    fn compression_ratio_depends_on_batch_size() {
        let mut estimator = SizeEstimator::default();
        for sizes in [&[200][..], &[200; 300]] {
            let (header, span, bytes) = batch(Compression::Lz4, sizes);
            estimator.add_sample(&header, &span, bytes);
        }
        for sizes in [&[210][..], &[210; 290]] {
            let (header, span, bytes) = batch(Compression::Lz4, sizes);
            let ratio = estimator.estimate(&header, &span) as f64 / bytes as f64;
            assert!((0.95..1.05).contains(&ratio), "{} records: {ratio}", sizes.len());
        }
    }
}
