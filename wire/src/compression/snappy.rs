//! Snappy framing: either a single raw block (librdkafka) or a snappy-java stream, which is a 16-byte header followed
//! by length-prefixed blocks.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use snap::raw;

/// The header of the stream: magic, version 1, compatible with version 1.
const STREAM_HEADER: [u8; 16] = *b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// The length of the magic that distinguishes a stream from a raw block.
const STREAM_MAGIC_LEN: usize = 8;
/// The uncompressed block size when encoding, as in snappy-java.
const BLOCK_LEN: usize = 32 * 1024;
/// The format's maximum compression ratio: a 3-byte copy yields up to 64 bytes.
const EXPANSION_MAX: usize = 22;

pub(super) enum BlockError {
    Corrupt,
    TooLarge,
}

pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    is_stream: bool,
    /// The current decompressed block. `read..` is unread.
    block: Vec<u8>,
    read: usize,
}

impl<'a> Decoder<'a> {
    /// Returns `None` if the stream header is truncated or has an unsupported version.
    pub(super) fn new(input: &'a [u8]) -> Option<Self> {
        let is_stream = input.starts_with(&STREAM_HEADER[..STREAM_MAGIC_LEN]);
        let rest = if is_stream { Self::skip_header(input)? } else { input };
        Some(Self { rest, is_stream, block: Vec::new(), read: 0 })
    }

    fn skip_header(input: &'a [u8]) -> Option<&'a [u8]> {
        let (header, rest) = input.split_first_chunk::<{ STREAM_HEADER.len() }>()?;
        let compatible_version = i32::from_be_bytes(*header.last_chunk()?);
        (compatible_version <= 1).then_some(rest)
    }

    /// Returns the number of bytes read, or 0 at the end. `block_len_max` limits the decompressed block size.
    pub(super) fn read(&mut self, out: &mut [u8], block_len_max: usize) -> Result<usize, BlockError> {
        while self.read == self.block.len() {
            if self.rest.is_empty() {
                return Ok(0);
            }
            self.next_block(block_len_max)?;
        }
        let count = out.len().min(self.block.len() - self.read);
        out[..count].copy_from_slice(&self.block[self.read..self.read + count]);
        self.read += count;
        Ok(count)
    }

    fn next_block(&mut self, block_len_max: usize) -> Result<(), BlockError> {
        let compressed = if self.is_stream {
            let (len, rest) = self.rest.split_first_chunk().ok_or(BlockError::Corrupt)?;
            let len = usize::try_from(i32::from_be_bytes(*len)).map_err(|_| BlockError::Corrupt)?;
            let (compressed, rest) = rest.split_at_checked(len).ok_or(BlockError::Corrupt)?;
            self.rest = rest;
            compressed
        } else {
            core::mem::take(&mut self.rest)
        };
        let len = raw::decompress_len(compressed).map_err(|_| BlockError::Corrupt)?;
        if len > compressed.len().saturating_mul(EXPANSION_MAX) {
            return Err(BlockError::Corrupt);
        }
        if len > block_len_max {
            return Err(BlockError::TooLarge);
        }
        if self.block.capacity() < len {
            self.block = vec![0; len];
        } else {
            self.block.resize(len, 0);
        }
        self.read = 0;
        let written = raw::Decoder::new().decompress(compressed, &mut self.block).map_err(|_| BlockError::Corrupt)?;
        if written == len { Ok(()) } else { Err(BlockError::Corrupt) }
    }
}

/// Encoder for the snappy-java stream format.
pub(super) struct Encoder {
    raw: Box<raw::Encoder>,
    /// Input buffered until a block is full.
    block: Vec<u8>,
    out: Vec<u8>,
}

impl Encoder {
    /// Creates an encoder that appends to `out`.
    pub(super) fn new(mut out: Vec<u8>) -> Self {
        out.extend_from_slice(&STREAM_HEADER);
        Self { raw: Box::new(raw::Encoder::new()), block: Vec::new(), out }
    }

    pub(super) fn write(&mut self, mut chunk: &[u8]) {
        while !chunk.is_empty() {
            let (taken, rest) = chunk.split_at(chunk.len().min(BLOCK_LEN - self.block.len()));
            self.block.extend_from_slice(taken);
            chunk = rest;
            if self.block.len() == BLOCK_LEN {
                self.end_block();
            }
        }
    }

    fn end_block(&mut self) {
        let compressed = self.raw.compress_vec(&self.block).expect("a block is far below snappy's limit");
        let len = i32::try_from(compressed.len()).expect("a block is far below snappy's limit");
        self.out.extend_from_slice(&len.to_be_bytes());
        self.out.extend_from_slice(&compressed);
        self.block.clear();
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        if !self.block.is_empty() {
            self.end_block();
        }
        self.out
    }
}
