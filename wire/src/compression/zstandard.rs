//! Zstandard decompression of one or more complete frames.
//!
//! The context is cached per thread. Creating one executes CPUID, which causes a VM exit and costs more than
//! decompressing a small batch.
//!
//! A batch's result must not depend on earlier batches, so a context is reused only for the same window size. With a
//! larger buffer it would accept references beyond the declared window, which consumers reject.
//!
//! Nor may it depend on the caller's buffer. libzstd decodes a frame in one pass if its declared size fits that buffer, and
//! otherwise through a ring buffer, in which a reference beyond the window can yield other bytes without an error. This
//! decoder always uses the ring buffer. Consumers may take either way, so it rejects a frame on which the two disagree.

use alloc::vec::Vec;
use core::cell::Cell;

use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective, find_frame_compressed_size, get_frame_content_size};

use super::std::thread_local;
use crate::limits::ZSTD_CACHED_CONTEXT_BYTES_MAX;

const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const FLAG_SINGLE_SEGMENT: u8 = 0b0010_0000;
const FLAG_CONTENT_SIZE: u8 = 0b1100_0000;
/// The largest declared size of a frame that is decoded in both ways.
const COMPARED_BYTES_MAX: usize = 8 << 20;

thread_local! {
    static CACHED: Cell<Option<(Window, DCtx<'static>)>> = const { Cell::new(None) };
}

/// A frame's declared window size (RFC 8878, 3.1.1.1).
#[derive(Clone, Copy, PartialEq)]
enum Window {
    WholeContent,
    Descriptor(u8),
}

impl Window {
    /// Returns `None` unless the input is a single frame whose buffer size depends only on its window.
    fn of(input: &[u8]) -> Option<Self> {
        let &[flags, descriptor] = input.strip_prefix(&MAGIC)?.first_chunk()?;
        let window = match (flags & FLAG_SINGLE_SEGMENT, flags & FLAG_CONTENT_SIZE) {
            (0, 0) => Self::Descriptor(descriptor),
            (0, _) => return None,
            _ => Self::WholeContent,
        };
        (find_frame_compressed_size(input) == Ok(input.len())).then_some(window)
    }
}

/// The expected output of the frame being decoded.
struct Frame {
    declared_len: Option<u64>,
    /// The result of decoding in one pass, if that could differ.
    single_pass: Option<Vec<u8>>,
    produced: usize,
}

impl Frame {
    /// Examines the frame at the start of `input`. Returns `None` if it is invalid.
    fn new(context: &mut DCtx<'_>, input: &[u8]) -> Option<Self> {
        let declared_len = get_frame_content_size(input).ok()?;

        // The window of a single segment covers all of it.
        let has_window = input.starts_with(&MAGIC) && input.get(MAGIC.len())? & FLAG_SINGLE_SEGMENT == 0;
        let mut single_pass = None;
        if let Some(len) = declared_len
            && has_window
            && len <= COMPARED_BYTES_MAX as u64
        {
            let frame = input.get(..find_frame_compressed_size(input).ok()?)?;
            context.decompress(single_pass.insert(Vec::with_capacity(len as usize)), frame).ok()?;
        }
        Some(Self { declared_len, single_pass, produced: 0 })
    }

    /// Returns whether `output` is the expected continuation.
    fn accepts(&mut self, output: &[u8], is_end: bool) -> bool {
        let range = self.produced..self.produced + output.len();
        self.produced = range.end;

        let has_declared_len = self.declared_len.is_none_or(|len| len == self.produced as u64);
        (has_declared_len || !is_end) && self.single_pass.as_ref().is_none_or(|all| all.get(range) == Some(output))
    }
}

pub(super) struct Decoder<'a> {
    window: Option<Window>,
    /// `None` after an error, so that a failed context is never reused.
    context: Option<DCtx<'static>>,
    input: InBuffer<'a>,
    /// `None` between frames.
    frame: Option<Frame>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(input: &'a [u8]) -> Self {
        let window = Window::of(input);
        let cached =
            CACHED.take().filter(|(cached_window, _)| Some(*cached_window) == window).map(|(_, context)| context);
        Self { window, context: cached.or_else(DCtx::try_create), input: InBuffer::around(input), frame: None }
    }

    /// Reads into the non-empty `out`. Returns the byte count, 0 at the end, or `None` if the input is invalid.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Option<usize> {
        let mut context = self.context.take()?;
        let mut count = 0;
        while count == 0 {
            let before = self.input.pos();
            let (mut frame, room) = match self.frame.take() {
                Some(frame) => (frame, out.len()),
                None if before > 0 && before == self.input.src.len() => break,
                // Without room for output, libzstd chooses the ring buffer.
                None => (Frame::new(&mut context, &self.input.src[before..])?, 0),
            };

            let mut buffer = OutBuffer::around(&mut out[..room]);
            let is_end = context.decompress_stream(&mut buffer, &mut self.input).ok()? == 0;
            count = buffer.pos();
            let is_truncated = count == 0 && self.input.pos() == before && !is_end;
            if is_truncated || !frame.accepts(&out[..count], is_end) {
                return None;
            }
            if !is_end {
                self.frame = Some(frame);
            }
        }
        self.context = Some(context);
        Some(count)
    }
}

impl Drop for Decoder<'_> {
    fn drop(&mut self) {
        if let Some((window, mut context)) = self.window.zip(self.context.take())
            && context.sizeof() <= ZSTD_CACHED_CONTEXT_BYTES_MAX
            && context.reset(ResetDirective::SessionOnly).is_ok()
        {
            CACHED.set(Some((window, context)));
        }
    }
}
