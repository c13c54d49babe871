//! Record batch compression: gzip, snappy, lz4 and zstd.
//!
//! Invariants:
//! - Decompression never yields more than the caller's limit, and uses little memory beyond the codec's window. Snappy
//!   blocks are decompressed whole, after checking that their declared size is plausible.
//! - Invalid input returns a [`CompressionError`] and never panics.
//! - The output does not depend on the sizes of the reads, so a batch that was validated decodes to the same records.
//! - Truncated input and trailing bytes are errors. A snappy stream has no end marker and may end after any block.
//!
//! This is the crate's only module that uses `std`, for the codecs' `Read` and `Write` traits.

extern crate std;

mod lz4;
mod snappy;
mod writer;
mod zstandard;

use alloc::vec::Vec;
use core::fmt;
use std::io::Read;

use flate2::bufread::MultiGzDecoder;

pub use self::writer::Writer;
use crate::limits::DECOMPRESS_GROWTH_BYTES_MAX;

/// A compression codec (`compression.type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Gzip, RFC 1952.
    Gzip,
    /// Snappy, raw or with snappy-java (xerial) framing.
    Snappy,
    /// The LZ4 frame format.
    Lz4,
    /// Zstandard, RFC 8878 (KIP-110).
    Zstd,
}

impl Compression {
    /// Every codec.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The codec id used in batch attributes.
    pub fn id(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// Returns the codec with this id.
    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|compression| compression.id() == id)
    }

    /// The name in configs.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Parses a config value. `uncompressed` is an alias of `none`.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = if name == "uncompressed" { "none" } else { name };
        Self::ALL.into_iter().find(|compression| compression.name() == name)
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A decompression error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CompressionError {
    #[error("the {0} data is corrupt")]
    Corrupt(Compression),
    #[error("the data decompresses to more than {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
}

/// A streaming decompressor with an output limit.
pub struct Reader<'a> {
    compression: Compression,
    decoder: Decoder<'a>,
    bytes_max: usize,
    produced: usize,
}

enum Decoder<'a> {
    Plain(&'a [u8]),
    Gzip(MultiGzDecoder<&'a [u8]>),
    Snappy(snappy::Decoder<'a>),
    Lz4(lz4::Decoder<'a>),
    Zstd(zstandard::Decoder<'a>),
    /// Initialization or an earlier read failed.
    Failed,
}

impl<'a> Reader<'a> {
    /// Creates a reader that fails if `input` decompresses to more than `bytes_max` bytes.
    pub fn new(compression: Compression, input: &'a [u8], bytes_max: usize) -> Self {
        let decoder = match compression {
            Compression::None => Decoder::Plain(input),
            Compression::Gzip => Decoder::Gzip(MultiGzDecoder::new(input)),
            Compression::Snappy => snappy::Decoder::new(input).map_or(Decoder::Failed, Decoder::Snappy),
            Compression::Lz4 => lz4::Decoder::new(input).map_or(Decoder::Failed, Decoder::Lz4),
            Compression::Zstd => Decoder::Zstd(zstandard::Decoder::new(input)),
        };
        Self { compression, decoder, bytes_max, produced: 0 }
    }

    /// Reads into the non-empty `out` and returns the byte count, or 0 at the end. After an error, all further reads
    /// fail.
    pub fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressionError> {
        assert!(!out.is_empty(), "empty output buffer");
        // Allow one extra byte to distinguish reaching the limit from exceeding it.
        let limit = out.len().min(self.bytes_max.saturating_sub(self.produced).saturating_add(1));
        match self.read_unbounded(&mut out[..limit]) {
            Ok(count) => {
                self.produced += count;
                if self.produced > self.bytes_max { Err(self.fail_too_large()) } else { Ok(count) }
            }
            Err(error) => {
                self.decoder = Decoder::Failed;
                Err(error)
            }
        }
    }

    fn read_unbounded(&mut self, out: &mut [u8]) -> Result<usize, CompressionError> {
        let corrupt = CompressionError::Corrupt(self.compression);
        match &mut self.decoder {
            Decoder::Plain(input) => input.read(out).map_err(|_| corrupt),
            Decoder::Gzip(decoder) => decoder.read(out).map_err(|_| corrupt),
            Decoder::Snappy(decoder) => decoder.read(out, self.bytes_max).map_err(|error| match error {
                snappy::BlockError::Corrupt => corrupt,
                snappy::BlockError::TooLarge => CompressionError::TooLarge { bytes_max: self.bytes_max },
            }),
            Decoder::Lz4(decoder) => decoder.read(out).ok_or(corrupt),
            Decoder::Zstd(decoder) => decoder.read(out).ok_or(corrupt),
            Decoder::Failed if self.produced > self.bytes_max => {
                Err(CompressionError::TooLarge { bytes_max: self.bytes_max })
            }
            Decoder::Failed => Err(corrupt),
        }
    }

    fn fail_too_large(&mut self) -> CompressionError {
        self.decoder = Decoder::Failed;
        CompressionError::TooLarge { bytes_max: self.bytes_max }
    }
}

/// Decompresses all of `input`, at most `bytes_max` bytes.
pub fn decompress(compression: Compression, input: &[u8], bytes_max: usize) -> Result<Vec<u8>, CompressionError> {
    let mut reader = Reader::new(compression, input, bytes_max);
    let mut output = Vec::new();
    let mut filled = 0;
    loop {
        if output.len() == filled {
            let more = output.len().max(EXPECTED_RATIO * input.len());
            output.resize(filled + more.clamp(GROWTH_BYTES_MIN, DECOMPRESS_GROWTH_BYTES_MAX), 0);
        }
        match reader.read(&mut output[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    output.truncate(filled);
    Ok(output)
}

/// The minimum growth of the output buffer.
const GROWTH_BYTES_MIN: usize = 256;

/// The compression ratio assumed when sizing the output buffer.
const EXPECTED_RATIO: usize = 4;

/// Appends `input`, compressed, to `out`. See [`Writer::new`].
pub fn compress(compression: Compression, level: Option<i32>, input: &[u8], out: &mut Vec<u8>) {
    let mut writer = Writer::new(compression, level, input.len(), core::mem::take(out));
    writer.write(input);
    *out = writer.finish();
}

#[cfg(test)]
mod tests;
