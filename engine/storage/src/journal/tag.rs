//! Tells commit headers from client data that imitates them.
//!
//! A recycled file keeps its old payloads, and recovery searches every block for headers. A checksum proves nothing there, so each
//! header has a secret *tag*, which never leaves the data directory.

use super::Geometry;
use super::format::{CommitHeader, FileHeader};
use super::reader::commit_len;

/// The secret tag of a data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SecretTag {
    /// A random number.
    pub value: u64,
    /// The first incarnation that used it. The earlier ones, of release 0.4.0, used [`Geometry::directory`], which is public.
    pub since: u64,
}

impl core::fmt::Debug for SecretTag {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SecretTag").field("since", &self.since).finish_non_exhaustive()
    }
}

impl Geometry {
    /// Returns the tag in the commits of `incarnation`.
    #[inline]
    pub(super) fn commit_tag(&self, incarnation: u64) -> u64 {
        match self.secret {
            Some(secret) if incarnation >= secret.since => secret.value,
            Some(_) | None => self.directory,
        }
    }
}

/// Finds the commit headers of one file without following their chain. It must see the blocks in order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeaderFilter {
    /// A header with the public tag must be a possible successor of the previous one.
    expected: Option<Successor>,
}

/// The earliest place and sequence of a file's next commit.
#[derive(Clone, Copy, Debug)]
struct Successor {
    ordinal: u64,
    incarnation: u64,
    sequence: u64,
    offset: u64,
}

impl HeaderFilter {
    /// Starts after the header of a file. The default starts with its first commit instead.
    pub(super) fn after(header: &FileHeader) -> Self {
        let FileHeader { ordinal, incarnation, first_sequence: sequence, block, .. } = *header;
        Self { expected: Some(Successor { ordinal, incarnation, sequence, offset: block.into() }) }
    }

    /// Returns the header with which the block at `offset` starts, if this journal wrote it. It may be stale.
    pub(super) fn handle_block(&mut self, geometry: &Geometry, offset: u64, bytes: &[u8]) -> Option<CommitHeader> {
        let (header, _) = CommitHeader::decode(bytes).ok()?;
        if header.tag != geometry.commit_tag(header.incarnation) {
            return None;
        }
        if header.tag != geometry.directory {
            return Some(header);
        }

        // The block after the file header never starts with a payload.
        let block = geometry.block as u64;
        if offset > block {
            let expected = self.expected?;
            let skipped_blocks = offset.checked_sub(expected.offset)? / block;
            if (header.ordinal, header.incarnation) != (expected.ordinal, expected.incarnation)
                || !(expected.sequence..=expected.sequence + skipped_blocks).contains(&header.sequence)
            {
                // The rest of the file is left from an earlier use. This gives a client a single guess.
                self.expected = None;
                return None;
            }
        }

        let CommitHeader { ordinal, incarnation, sequence, .. } = header;
        let end = offset.saturating_add(commit_len(&header, geometry.block)?);
        self.expected = Some(Successor { ordinal, incarnation, sequence: sequence + 1, offset: end });
        Some(header)
    }
}
