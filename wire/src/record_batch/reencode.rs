//! Incremental batch recompression, for topics that set `compression.type`.
//!
//! Only the codec, length and CRC change. The batch must have passed [`super::validate`] and must be the same in every
//! call.

use alloc::vec::Vec;

use super::checksum::crc_of;
use super::{ATTRIBUTES_AT, CRC_AT, HEADER_LEN, LENGTH_AT, LENGTH_OVERHEAD, RecordBatch};
use crate::compression::{Compression, CompressionError, Writer, decompress};

/// The state of an incremental recompression.
#[derive(Debug)]
pub struct Reencoding {
    compression: Compression,
    /// The decompressed records, if the source is compressed.
    plain: Option<Vec<u8>>,
    /// The number of uncompressed bytes processed.
    at: usize,
    writer: Writer,
}

impl Reencoding {
    /// Starts recompression, decompressing the batch if necessary.
    ///
    /// # Errors
    /// If the batch is corrupt or decompresses to more than `plain_bytes_max` bytes.
    pub fn new(
        batch: &RecordBatch<'_>,
        compression: Compression,
        level: Option<i32>,
        plain_bytes_max: usize,
    ) -> Result<Self, CompressionError> {
        let from = batch.attributes().compression().ok_or(CompressionError::Corrupt(compression))?;
        let plain = match from {
            Compression::None => None,
            from => Some(decompress(from, batch.payload(), plain_bytes_max)?),
        };
        let len = plain.as_ref().map_or(batch.payload().len(), Vec::len);
        let mut out = Vec::with_capacity(HEADER_LEN + if compression == Compression::None { len } else { len / 2 });
        out.extend_from_slice(batch.header());
        Ok(Self { compression, plain, at: 0, writer: Writer::new(compression, level, len, out) })
    }

    /// Compresses up to `bytes_max` more bytes and returns the count, or 0 when done.
    pub fn step(&mut self, batch: &RecordBatch<'_>, bytes_max: usize) -> usize {
        let records = self.plain.as_deref().unwrap_or(batch.payload());
        let rest = &records[self.at..];
        let chunk = &rest[..rest.len().min(bytes_max)];
        self.writer.write(chunk);
        self.at += chunk.len();
        chunk.len()
    }

    /// Returns the recompressed batch. Panics if input remains.
    pub fn finish(self, batch: &RecordBatch<'_>) -> Vec<u8> {
        let records = self.plain.as_ref().map_or(batch.payload().len(), Vec::len);
        assert_eq!(self.at, records, "recompression is incomplete");
        let mut out = self.writer.finish();
        let length = i32::try_from(out.len() - LENGTH_OVERHEAD).expect("records of a frame stay below 2 GiB");
        out[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_be_bytes());
        let attributes = batch.attributes().with_compression(self.compression);
        out[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.0.to_be_bytes());
        let crc = crc_of(&out[ATTRIBUTES_AT..]);
        out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record_batch::{BatchBuilder, NewRecord, ProduceRules, TimestampType, validate};

    const NOW: i64 = 1_700_000_000_000;

    fn batch(compression: Compression) -> Vec<u8> {
        let mut builder = BatchBuilder::new().compression(compression, None).producer(7, 3, 40).transactional(true);
        for number in 0..500_u32 {
            let value = number.to_le_bytes().repeat(20);
            let key = (number % 3 != 0).then_some(&value[..3]);
            let headers: &[(&[u8], Option<&[u8]>)] = &[(b"h", Some(b"1")), (b"none", None)];
            builder.append(&NewRecord { timestamp: NOW + i64::from(number % 10), key, value: Some(&value), headers });
        }
        builder.build()
    }

    fn reencoded(bytes: &[u8], compression: Compression, step: usize) -> Vec<u8> {
        let (batch, _) = RecordBatch::split_from(bytes).unwrap();
        let mut reencoding = Reencoding::new(&batch, compression, None, 1 << 20).unwrap();
        while reencoding.step(&batch, step) > 0 {}
        reencoding.finish(&batch)
    }

    #[test]
    fn converts_between_all_codecs() {
        let plain = batch(Compression::None);
        for from in Compression::ALL {
            let source = batch(from);
            for to in Compression::ALL {
                let out = reencoded(&source, to, 777);
                let (changed, rest) = RecordBatch::split_from(&out).unwrap();
                assert!(rest.is_empty() && changed.has_valid_crc(), "{from} to {to}");
                assert_eq!(changed.attributes().compression(), Some(to));
                assert_eq!(reencoded(&out, Compression::None, usize::MAX), plain, "{from} to {to}");
            }
        }
    }

    #[test]
    fn recompressed_batch_validates() {
        for timestamp_type in [TimestampType::CreateTime, TimestampType::LogAppendTime] {
            let rules = ProduceRules { now_ms: NOW, timestamp_type, ..ProduceRules::default() };
            let source = batch(Compression::Gzip);
            let (before, known) = validate(&source, &rules).unwrap();
            let out = reencoded(&source, Compression::Zstd, 4096);
            let (after, found) = validate(&out, &rules).unwrap();
            assert_eq!(known.reencoded(&after), found);
            assert_ne!(before.crc(), after.crc());
        }
    }

    #[test]
    fn rejects_oversized_and_corrupt_input() {
        let source = batch(Compression::Zstd);
        let (batch, _) = RecordBatch::split_from(&source).unwrap();
        let rejected = Reencoding::new(&batch, Compression::Gzip, None, 100).err();
        assert_eq!(rejected, Some(CompressionError::TooLarge { bytes_max: 100 }));
        let mut corrupt = source.clone();
        corrupt.truncate(source.len() - 1);
        let length = i32::try_from(corrupt.len() - LENGTH_OVERHEAD).unwrap();
        corrupt[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_be_bytes());
        let (batch, _) = RecordBatch::split_from(&corrupt).unwrap();
        assert_eq!(
            Reencoding::new(&batch, Compression::Gzip, None, 1 << 20).err(),
            Some(CompressionError::Corrupt(Compression::Zstd))
        );
    }
}
