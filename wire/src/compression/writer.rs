//! Streaming compression, which lets callers yield between chunks.

use alloc::vec::Vec;
use core::fmt;
use std::io::Write;

use flate2::write::GzEncoder;
use lz4_flex::frame::FrameEncoder;

use super::{Compression, lz4, snappy, std};

/// A streaming compressor.
pub struct Writer(Encoder);

enum Encoder {
    Plain(Vec<u8>),
    Gzip(GzEncoder<Vec<u8>>),
    Snappy(snappy::Encoder),
    Lz4(FrameEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Writer")
    }
}

impl Writer {
    /// Creates a compressor that appends to `out`. `len` is the exact input size. `level` is clamped to the codec's
    /// range and ignored by snappy and lz4; `None` selects the default.
    pub fn new(compression: Compression, level: Option<i32>, len: usize, out: Vec<u8>) -> Self {
        Self(match compression {
            Compression::None => Encoder::Plain(out),
            Compression::Gzip => {
                let level = level.map_or(flate2::Compression::default(), |level| {
                    flate2::Compression::new(level.clamp(0, 9).unsigned_abs())
                });
                Encoder::Gzip(GzEncoder::new(out, level))
            }
            Compression::Snappy => Encoder::Snappy(snappy::Encoder::new(out)),
            Compression::Lz4 => Encoder::Lz4(lz4::encoder(out)),
            Compression::Zstd => {
                let range = zstd::compression_level_range();
                let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).clamp(*range.start(), *range.end());
                let mut encoder = zstd::stream::write::Encoder::new(out, level).expect("the level is in range");
                // Without the size, zstd allocates tables for the largest input: 750 MB at the highest level.
                encoder.set_pledged_src_size(Some(len as u64)).expect("nothing was written yet");
                Encoder::Zstd(encoder)
            }
        })
    }

    /// Compresses the next chunk of input.
    pub fn write(&mut self, chunk: &[u8]) {
        match &mut self.0 {
            Encoder::Plain(out) => {
                out.extend_from_slice(chunk);
                Ok(())
            }
            Encoder::Gzip(encoder) => encoder.write_all(chunk),
            Encoder::Snappy(encoder) => {
                encoder.write(chunk);
                Ok(())
            }
            Encoder::Lz4(encoder) => encoder.write_all(chunk),
            Encoder::Zstd(encoder) => encoder.write_all(chunk),
        }
        .expect("writing to memory does not fail");
    }

    /// Ends the stream and returns the output buffer.
    pub fn finish(self) -> Vec<u8> {
        match self.0 {
            Encoder::Plain(out) => out,
            Encoder::Gzip(encoder) => encoder.finish().expect("writing to memory does not fail"),
            Encoder::Snappy(encoder) => encoder.finish(),
            Encoder::Lz4(encoder) => encoder.finish().expect("writing to memory does not fail"),
            Encoder::Zstd(encoder) => encoder.finish().expect("writing to memory does not fail"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::decompress;
    use alloc::vec;

    #[test]
    fn chunked_writes_round_trip() {
        let input: Vec<u8> = (0..200_000_u32).flat_map(|number| (number / 7).to_le_bytes()).collect();
        for compression in Compression::ALL {
            for chunk in [1_000, 32 * 1024, 100_000, input.len()] {
                let mut writer = Writer::new(compression, None, input.len(), b"head".to_vec());
                input.chunks(chunk).for_each(|chunk| writer.write(chunk));
                let out = writer.finish();
                assert_eq!(out[..4], *b"head");
                assert_eq!(
                    decompress(compression, &out[4..], input.len()).as_ref(),
                    Ok(&input),
                    "{compression} {chunk}"
                );
            }
            let empty = Writer::new(compression, None, 0, vec![]).finish();
            assert_eq!(decompress(compression, &empty, 0), Ok(vec![]), "{compression}");
        }
    }

    #[test]
    fn higher_level_compresses_better() {
        let input: Vec<u8> =
            (0..100_000_u32).flat_map(|number| (number.wrapping_mul(2_654_435_761) >> 20).to_le_bytes()).collect();
        for compression in [Compression::Gzip, Compression::Zstd] {
            let len = |level| {
                let mut writer = Writer::new(compression, Some(level), input.len(), vec![]);
                writer.write(&input);
                writer.finish().len()
            };
            assert!(len(9) < len(1), "{compression}");
        }
    }
}
