//! On-disk encoding of Raft log entries and hard state.
//!
//! Integers are little-endian. The caller adds the length and checksum.
//!
//! ```text
//! hard state = u8 format (1), u64 term, u64 vote (0: none), u64 committed offset
//! entry      = u8 format (1), u64 offset, u64 term, payload (a batch of records, a membership, or nothing)
//! ```

use alloc::vec::Vec;

use bytes::Bytes;
use raft::eraftpb;

use crate::MetadataRecord;
use crate::encoding::DecodeError;
use crate::ids::MetadataOffset;

const FORMAT: u8 = 1;

const ENTRY_HEADER_BYTES: usize = 17;

/// Raft's persistent state, apart from the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: u64,
    /// The Raft id (broker id + 1) voted for in this term, or 0.
    pub vote: u64,
    /// A lower bound of the commit offset. Covers only entries that were durable before this write.
    pub committed: MetadataOffset,
}

/// An entry of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The log offset.
    pub offset: MetadataOffset,
    /// The term in which it was proposed.
    pub term: u64,
    /// An encoded batch of records or [`super::Membership`]. Empty for a new leader's no-op entry.
    pub payload: Bytes,
}

/// An error decoding a hard state or log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PersistedError {
    #[error("unsupported metadata log format {0} (expected {FORMAT})")]
    UnknownFormat(u8),
    #[error("invalid length {0} in the metadata log")]
    Length(usize),
}

impl HardState {
    /// The length of an encoded hard state.
    pub const BYTES: usize = 25;

    /// Encodes the hard state.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[0] = FORMAT;
        bytes[1..9].copy_from_slice(&self.term.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.vote.to_le_bytes());
        bytes[17..25].copy_from_slice(&self.committed.0.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`HardState::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, PersistedError> {
        let mut numbers = split_format(bytes, Self::BYTES)?;
        if bytes.len() != Self::BYTES {
            return Err(PersistedError::Length(bytes.len()));
        }
        Ok(Self {
            term: take_u64(&mut numbers),
            vote: take_u64(&mut numbers),
            committed: MetadataOffset(take_u64(&mut numbers)),
        })
    }

    /// Converts Raft's hard state, and caps its commit offset at `durable`.
    pub(super) fn of(hard_state: &eraftpb::HardState, durable: u64) -> Self {
        Self { term: hard_state.term, vote: hard_state.vote, committed: MetadataOffset(hard_state.commit.min(durable)) }
    }
}

impl LogEntry {
    /// Encodes the entry.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(ENTRY_HEADER_BYTES + self.payload.len());
        bytes.push(FORMAT);
        bytes.extend_from_slice(&self.offset.0.to_le_bytes());
        bytes.extend_from_slice(&self.term.to_le_bytes());
        bytes.extend_from_slice(&self.payload);
        bytes
    }

    /// Decodes the output of [`LogEntry::to_bytes`]. The payload is validated later, by [`super::Quorum::new`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, PersistedError> {
        let mut rest = split_format(bytes, ENTRY_HEADER_BYTES)?;
        let offset = MetadataOffset(take_u64(&mut rest));
        let term = take_u64(&mut rest);
        Ok(Self { offset, term, payload: Bytes::copy_from_slice(rest) })
    }

    /// Decodes the payload. Cannot fail for an entry that a [`super::Quorum`] has accepted.
    pub fn records(&self) -> Result<Vec<MetadataRecord>, DecodeError> {
        super::decode_payload(&self.payload)
    }

    /// Returns the new membership if this is a valid membership entry.
    #[must_use]
    pub fn membership(&self) -> Option<super::Membership> {
        super::Membership::from_bytes(&self.payload).ok()
    }
}

/// Checks the format byte and minimum length, and returns the remaining bytes.
fn split_format(bytes: &[u8], bytes_min: usize) -> Result<&[u8], PersistedError> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) if bytes.len() >= bytes_min => Ok(rest),
        Some((&FORMAT, _)) | None => Err(PersistedError::Length(bytes.len())),
        Some((&format, _)) => Err(PersistedError::UnknownFormat(format)),
    }
}

fn take_u64(bytes: &mut &[u8]) -> u64 {
    let (number, rest) = bytes.split_first_chunk().expect("the length was checked");
    *bytes = rest;
    u64::from_le_bytes(*number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn format_is_stable() {
        let hard_state = HardState { term: 3, vote: 2, committed: MetadataOffset(258) };
        let bytes = [1, 3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(hard_state.to_bytes(), bytes);
        assert_eq!(HardState::from_bytes(&bytes), Ok(hard_state));

        let entry = LogEntry { offset: MetadataOffset(7), term: 5, payload: Bytes::from_static(&[9, 8]) };
        let bytes = [1, 7, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 9, 8];
        assert_eq!(entry.to_bytes(), bytes);
        assert_eq!(LogEntry::from_bytes(&bytes), Ok(entry));
    }

    #[test]
    fn reports_unknown_format() {
        assert_eq!(HardState::from_bytes(&[2; 25]), Err(PersistedError::UnknownFormat(2)));
        assert_eq!(LogEntry::from_bytes(&[0; 17]), Err(PersistedError::UnknownFormat(0)));
    }

    proptest! {
        #[test]
        fn round_trip(
            term: u64, vote: u64, offset: u64, payload in prop::collection::vec(any::<u8>(), 0..64)
        ) {
            let hard_state = HardState { term, vote, committed: MetadataOffset(offset) };
            prop_assert_eq!(HardState::from_bytes(&hard_state.to_bytes()), Ok(hard_state));
            let entry = LogEntry { offset: MetadataOffset(offset), term, payload: payload.into() };
            prop_assert_eq!(LogEntry::from_bytes(&entry.to_bytes()), Ok(entry));
        }

        #[test]
        fn rejects_invalid_lengths(length in 0_usize..40) {
            let bytes = [FORMAT; 40];
            let bytes = &bytes[..length];
            prop_assert_eq!(HardState::from_bytes(bytes).is_ok(), length == HardState::BYTES);
            prop_assert_eq!(LogEntry::from_bytes(bytes).is_ok(), length >= ENTRY_HEADER_BYTES);
        }
    }
}
