//! LZ4 framing. Accepts exactly one complete frame of independent blocks, because Java consumers do not support linked
//! blocks.
//!
//! Only block decoding uses `lz4_flex`. Its frame reader accepts truncated input and other frame types, and zeroes a
//! maximum-size block buffer, which is far larger than a typical batch.

use alloc::vec::Vec;
use core::hash::Hasher;

use lz4_flex::block::{DecompressError, decompress_into};
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use twox_hash::XxHash32;

const MAGIC: u32 = 0x184D_2204;
const FLAG_VERSION: u8 = 0b1100_0000;
const VERSION: u8 = 0b0100_0000;
const FLAG_INDEPENDENT_BLOCKS: u8 = 0b0010_0000;
const FLAG_BLOCK_CHECKSUM: u8 = 0b0001_0000;
const FLAG_CONTENT_SIZE: u8 = 0b0000_1000;
const FLAG_CONTENT_CHECKSUM: u8 = 0b0000_0100;
/// The reserved bit and the dictionary id flag.
const FLAGS_UNSUPPORTED: u8 = 0b0000_0011;
/// The block size bits of the BD byte. The others are reserved.
const BLOCK_SIZE: u8 = 0b0111_0000;
/// Set in a block's length if the block is stored uncompressed.
const BLOCK_UNCOMPRESSED: u32 = 1 << 31;
/// The assumed compression ratio, and the growth factor of the block buffer.
const EXPANSION: usize = 4;

pub(super) struct Decoder<'a> {
    flags: u8,
    block_len_max: usize,
    /// The content size from the header, if present.
    content_len: Option<u64>,
    /// The unread input.
    rest: &'a [u8],
    /// The current decompressed block. `read..len` is unread.
    block: Vec<u8>,
    len: usize,
    read: usize,
    produced: u64,
    checksum: XxHash32,
    ended: bool,
}

impl<'a> Decoder<'a> {
    /// Parses the frame header. Returns `None` if it is invalid or unsupported.
    pub(super) fn new(input: &'a [u8]) -> Option<Self> {
        let mut rest = input;
        if take_u32(&mut rest)? != MAGIC {
            return None;
        }
        let descriptor = rest;
        let [flags, sizes] = *take(&mut rest, 2)? else { return None };
        let is_supported = flags & (FLAG_VERSION | FLAG_INDEPENDENT_BLOCKS) == VERSION | FLAG_INDEPENDENT_BLOCKS;
        if !is_supported || flags & FLAGS_UNSUPPORTED != 0 || sizes & !BLOCK_SIZE != 0 {
            return None;
        }
        let block_len_max = match sizes >> 4 {
            size @ 4..=7 => 1 << (8 + 2 * size),
            _ => return None,
        };
        let content_len = match flags & FLAG_CONTENT_SIZE {
            0 => None,
            _ => Some(u64::from_le_bytes(take(&mut rest, 8)?.try_into().ok()?)),
        };
        let descriptor = &descriptor[..descriptor.len() - rest.len()];
        if take(&mut rest, 1)? != [(XxHash32::oneshot(0, descriptor) >> 8) as u8] {
            return None;
        }
        Some(Self {
            flags,
            block_len_max,
            content_len,
            rest,
            block: Vec::new(),
            len: 0,
            read: 0,
            produced: 0,
            checksum: XxHash32::with_seed(0),
            ended: false,
        })
    }

    /// Returns the number of bytes read, 0 at the end, or `None` if the input is invalid.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Option<usize> {
        while self.read == self.len {
            if self.ended {
                return Some(0);
            }
            self.next_block()?;
        }
        let count = out.len().min(self.len - self.read);
        out[..count].copy_from_slice(&self.block[self.read..self.read + count]);
        self.read += count;
        Some(count)
    }

    fn next_block(&mut self) -> Option<()> {
        let word = take_u32(&mut self.rest)?;
        if word == 0 {
            self.ended = true;
            return self.check_end().then_some(());
        }
        let stored = take(&mut self.rest, (word & !BLOCK_UNCOMPRESSED) as usize)?;
        if stored.len() > self.block_len_max {
            return None;
        }
        if self.flags & FLAG_BLOCK_CHECKSUM != 0 && take_u32(&mut self.rest)? != XxHash32::oneshot(0, stored) {
            return None;
        }
        self.read = 0;
        if word & BLOCK_UNCOMPRESSED != 0 {
            self.ensure_capacity(stored.len());
            self.block[..stored.len()].copy_from_slice(stored);
            self.len = stored.len();
        } else {
            self.len = self.decompress(stored)?;
        }
        let block = &self.block[..self.len];
        self.produced += block.len() as u64;
        if self.flags & FLAG_CONTENT_CHECKSUM != 0 {
            self.checksum.write(block);
        }
        Some(())
    }

    /// Decompresses a block and returns its length. The length is not stored, so the buffer grows until the block fits.
    fn decompress(&mut self, stored: &[u8]) -> Option<usize> {
        self.ensure_capacity(stored.len().saturating_mul(EXPANSION).min(self.block_len_max));
        loop {
            match decompress_into(stored, &mut self.block) {
                Ok(len) => return Some(len),
                Err(DecompressError::OutputTooSmall { .. }) if self.block.len() < self.block_len_max => {
                    self.ensure_capacity((self.block.len() * EXPANSION).min(self.block_len_max));
                }
                Err(_) => return None,
            }
        }
    }

    fn ensure_capacity(&mut self, len: usize) {
        if self.block.len() < len {
            self.block = alloc::vec![0; len];
        }
    }

    /// Verifies the content size and checksum, and that no input remains.
    fn check_end(&mut self) -> bool {
        let length_matches = self.content_len.is_none_or(|len| len == self.produced);
        let checksum_matches =
            self.flags & FLAG_CONTENT_CHECKSUM == 0 || take_u32(&mut self.rest) == Some(self.checksum.finish_32());
        length_matches && checksum_matches && self.rest.is_empty()
    }
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, tail) = rest.split_at_checked(count)?;
    *rest = tail;
    Some(taken)
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    let (bytes, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(u32::from_le_bytes(*bytes))
}

/// Creates an encoder that appends one frame of independent 64 KiB blocks to `out`, like the Java client.
pub(super) fn encoder(out: Vec<u8>) -> FrameEncoder<Vec<u8>> {
    let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
    FrameEncoder::with_frame_info(info, out)
}
