//! Self-describing records for detecting loss, duplication, reordering and corruption.
//!
//! A value consists of a producer tag (4 bytes), a sequence number per producer and partition (8 bytes), and padding
//! derived from both and the size. Tags start at a random number, so a topic may hold records of several runs.

use std::collections::BTreeMap;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::Result;

/// Smallest value that fits the tag and sequence number.
pub const VERIFIABLE_BYTES_MIN: usize = 12;

/// Fills a value of at least [`VERIFIABLE_BYTES_MIN`] bytes.
pub fn write(producer: u32, sequence: u64, value: &mut [u8]) {
    value[..4].copy_from_slice(&producer.to_be_bytes());
    value[4..VERIFIABLE_BYTES_MIN].copy_from_slice(&sequence.to_be_bytes());

    let mut padding = padding(producer, sequence, value.len());
    for chunk in value[VERIFIABLE_BYTES_MIN..].chunks_mut(8) {
        chunk.copy_from_slice(&padding.next_u64().to_le_bytes()[..chunk.len()]);
    }
}

fn padding(producer: u32, sequence: u64, size: usize) -> SplitMix64 {
    let of_producer = SplitMix64::seed_from_u64(u64::from(producer) << 32 | size as u64).next_u64();
    SplitMix64::seed_from_u64(of_producer ^ sequence)
}

/// Verification failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The value is truncated or its padding does not match.
    #[error("corrupt record")]
    Corrupt,
    /// Gap in the sequence numbers.
    #[error("{count} records are missing starting at sequence {sequence}")]
    Lost {
        /// First missing sequence number.
        sequence: u64,
        /// Size of the gap.
        count: u64,
    },
    /// The sequence number was already seen.
    #[error("record {sequence} is duplicated or out of order")]
    Duplicate {
        /// Repeated sequence number.
        sequence: u64,
    },
}

/// Verifies the records of one partition.
#[derive(Debug, Default)]
pub struct Verifier {
    /// Next expected sequence number by producer.
    next: BTreeMap<u32, u64>,
    /// Accept any initial sequence number.
    from_anywhere: bool,
}

impl Verifier {
    /// Creates a verifier for a partition that is not read from its start.
    pub fn from_anywhere() -> Self {
        Self { from_anywhere: true, ..Self::default() }
    }

    /// Verifies the partition's next value.
    pub fn verify(&mut self, value: &[u8]) -> Result<(), VerifyError> {
        let (producer, rest) = value.split_first_chunk().ok_or(VerifyError::Corrupt)?;
        let (sequence, rest) = rest.split_first_chunk().ok_or(VerifyError::Corrupt)?;
        let producer = u32::from_be_bytes(*producer);
        let sequence = u64::from_be_bytes(*sequence);

        let mut padding = padding(producer, sequence, value.len());
        for chunk in rest.chunks(8) {
            if *chunk != padding.next_u64().to_le_bytes()[..chunk.len()] {
                return Err(VerifyError::Corrupt);
            }
        }

        let first = if self.from_anywhere { sequence } else { 0 };
        let next = self.next.entry(producer).or_insert(first);
        if sequence < *next {
            return Err(VerifyError::Duplicate { sequence });
        }
        if sequence > *next {
            return Err(VerifyError::Lost { sequence: *next, count: sequence - *next });
        }
        *next += 1;
        Ok(())
    }

    /// Fails unless the first `count` records of a producer have been seen.
    pub fn check_complete(&self, producer: u32, count: u64) -> Result<(), VerifyError> {
        let next = self.next.get(&producer).copied().unwrap_or(0);
        if next < count { Err(VerifyError::Lost { sequence: next, count: count - next }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(producer: u32, sequence: u64, size: usize) -> Vec<u8> {
        let mut value = vec![0; size];
        write(producer, sequence, &mut value);
        value
    }

    fn check(records: &[(u32, u64)], size: usize) -> (Verifier, Result<(), VerifyError>) {
        let mut check = Verifier::default();
        let result =
            records.iter().try_for_each(|(producer, sequence)| check.verify(&value(*producer, *sequence, size)));
        (check, result)
    }

    #[test]
    fn accepts_intact_ordered_records() {
        for size in [12, 13, 20, 200] {
            let (check, result) = check(&[(1, 0), (2, 0), (1, 1), (1, 2), (2, 1)], size);
            assert_eq!(result.and(check.check_complete(1, 3)).and(check.check_complete(2, 1)), Ok(()));
        }
    }

    #[test]
    fn detects_loss_duplication_and_reordering() {
        assert_eq!(check(&[(1, 0), (1, 3)], 50).1, Err(VerifyError::Lost { sequence: 1, count: 2 }));
        assert_eq!(check(&[(1, 1)], 50).1, Err(VerifyError::Lost { sequence: 0, count: 1 }));
        assert_eq!(check(&[(1, 0), (1, 1), (1, 1)], 50).1, Err(VerifyError::Duplicate { sequence: 1 }));
        assert_eq!(check(&[(1, 0), (1, 1), (1, 0)], 50).1, Err(VerifyError::Duplicate { sequence: 0 }));
        let (check, _) = check(&[(1, 0)], 50);
        assert_eq!(check.check_complete(1, 2), Err(VerifyError::Lost { sequence: 1, count: 1 }), "loss at the log end");
    }

    #[test]
    fn detects_bit_flips_and_truncation() {
        let value = value(3, 0, 40);
        for at in 0..value.len() {
            let mut altered = value.clone();
            altered[at] ^= 1;
            assert!(Verifier::default().verify(&altered).is_err(), "{at}");
        }
        for len in (0..VERIFIABLE_BYTES_MIN).chain([39]) {
            assert_eq!(Verifier::default().verify(&value[..len]), Err(VerifyError::Corrupt), "{len}");
        }
    }
}
