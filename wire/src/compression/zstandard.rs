//! Zstandard decompression of one or more complete frames.
//!
//! The context is cached per thread. Creating one executes CPUID, which causes a VM exit and costs more than
//! decompressing a small batch.
//!
//! A batch's result must not depend on earlier batches, so a context is reused only for the same window size. With a
//! larger buffer it would accept references beyond the declared window, which consumers reject.

use core::cell::Cell;

use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective, find_frame_compressed_size};

use super::std::thread_local;
use crate::limits::ZSTD_CACHED_CONTEXT_BYTES_MAX;

const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const FLAG_SINGLE_SEGMENT: u8 = 0b0010_0000;
const FLAG_CONTENT_SIZE: u8 = 0b1100_0000;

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

pub(super) struct Decoder<'a> {
    window: Option<Window>,
    /// `None` after an error, so that a failed context is never reused.
    context: Option<DCtx<'static>>,
    input: InBuffer<'a>,
    at_frame_end: bool,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(input: &'a [u8]) -> Self {
        let window = Window::of(input);
        let cached =
            CACHED.take().filter(|(cached_window, _)| Some(*cached_window) == window).map(|(_, context)| context);
        Self { window, context: cached.or_else(DCtx::try_create), input: InBuffer::around(input), at_frame_end: false }
    }

    /// Reads into the non-empty `out`. Returns the byte count, 0 at the end, or `None` if the input is invalid.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Option<usize> {
        let mut context = self.context.take()?;
        let mut out = OutBuffer::around(out);
        while out.pos() == 0 && !(self.at_frame_end && self.input.pos() == self.input.src.len()) {
            let before = self.input.pos();
            self.at_frame_end = context.decompress_stream(&mut out, &mut self.input).ok()? == 0;
            if out.pos() == 0 && self.input.pos() == before && !self.at_frame_end {
                return None;
            }
        }
        self.context = Some(context);
        Some(out.pos())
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
