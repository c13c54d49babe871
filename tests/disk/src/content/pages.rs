//! Sparse copy-on-write block array.
//!
//! Zero blocks use no memory but are distinct from holes.

use std::sync::Arc;

/// Blocks per copy-on-write unit.
const CHUNK: usize = 64;

static ZEROS: [u8; 4096] = [0; 4096];

/// A block's bytes.
#[derive(Clone, Debug, Default)]
pub(super) enum Image {
    /// Never written.
    #[default]
    Hole,
    Zeros,
    Bytes(Arc<[u8]>),
}

static HOLE: Image = Image::Hole;

type Chunk = [Image; CHUNK];

/// The blocks of a file. Absent blocks are holes.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    chunks: Vec<Option<Arc<Chunk>>>,
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

impl Image {
    /// Copies a whole block.
    pub(super) fn of(bytes: &[u8]) -> Self {
        if is_zero(bytes) { Self::Zeros } else { Self::Bytes(Arc::from(bytes)) }
    }

    pub(super) fn is_hole(&self) -> bool {
        matches!(self, Self::Hole)
    }

    /// Replaces the whole block, in place if it is not shared.
    fn overwrite(&mut self, bytes: &[u8]) {
        if let Self::Bytes(shared) = self
            && let Some(own) = Arc::get_mut(shared)
        {
            own.copy_from_slice(bytes);
        } else {
            *self = Self::of(bytes);
        }
    }

    /// Writes `part` at offset `within` of a block of `block` bytes.
    pub(super) fn patch(&mut self, block: usize, within: usize, part: &[u8]) {
        if part.len() == block {
            return self.overwrite(part);
        }
        if !matches!(self, Self::Bytes(_)) {
            *self = Self::Bytes(Arc::from(vec![0; block]));
        }
        if let Self::Bytes(own) = self {
            Arc::make_mut(own)[within..within + part.len()].copy_from_slice(part);
        }
    }

    /// Changes one bit of a block that has bytes.
    pub(super) fn flip(&mut self, bit: usize) {
        if let Self::Bytes(own) = self {
            Arc::make_mut(own)[bit / 8] ^= 1 << (bit % 8);
        }
    }

    /// Returns true if any byte from offset `kept` on is non-zero.
    pub(super) fn has_bytes_from(&self, kept: usize) -> bool {
        matches!(self, Self::Bytes(own) if !is_zero(&own[kept..]))
    }

    /// Zeroes the block from offset `kept`.
    pub(super) fn zero_from(&mut self, kept: usize) {
        if self.has_bytes_from(kept)
            && let Self::Bytes(own) = self
        {
            Arc::make_mut(own)[kept..].fill(0);
        }
    }

    /// Appends `take` bytes from offset `within` to `bytes`.
    pub(super) fn append_to(&self, bytes: &mut Vec<u8>, within: usize, take: usize) {
        match self {
            Self::Bytes(own) => bytes.extend_from_slice(&own[within..within + take]),
            Self::Hole | Self::Zeros => bytes.resize(bytes.len() + take, 0),
        }
    }
}

impl Pages {
    pub(super) fn get(&self, index: u64) -> &Image {
        match self.chunks.get(index as usize / CHUNK) {
            Some(Some(chunk)) => &chunk[index as usize % CHUNK],
            _ => &HOLE,
        }
    }

    /// Returns a block for modification.
    pub(super) fn slot(&mut self, index: u64) -> &mut Image {
        let chunk = index as usize / CHUNK;
        let within = index as usize % CHUNK;
        if chunk >= self.chunks.len() {
            self.chunks.resize(chunk + 1, None);
        }
        let chunk = self.chunks[chunk].get_or_insert_with(|| Arc::new([const { Image::Hole }; CHUNK]));
        &mut Arc::make_mut(chunk)[within]
    }

    /// Keeps only the first `blocks` blocks.
    pub(super) fn truncate(&mut self, blocks: u64) {
        let whole = blocks as usize / CHUNK;
        let rest = blocks as usize % CHUNK;
        self.chunks.truncate(if rest > 0 { whole + 1 } else { whole });
        if rest > 0
            && let Some(Some(chunk)) = self.chunks.get_mut(whole)
            && chunk[rest..].iter().any(|image| !image.is_hole())
        {
            Arc::make_mut(chunk)[rest..].fill(Image::Hole);
        }
    }

    /// Returns the indexes of written blocks from `first` on, in order.
    pub(super) fn written_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let chunks = self.chunks.iter().enumerate().skip(first as usize / CHUNK);
        let present = chunks.filter_map(|(at, chunk)| Some((at, chunk.as_ref()?)));
        let blocks = present.flat_map(|(at, chunk)| {
            let written = chunk.iter().enumerate().filter(|(_, image)| !image.is_hole());
            written.map(move |(within, _)| (at * CHUNK + within) as u64)
        });
        blocks.skip_while(move |index| *index < first)
    }
}
