//! The key partitioners of common producers.

use core::fmt;

/// The topic config that ties keys to their partitions, an extension of Corelog.
pub const PARTITIONER_CONFIG: &str = "corelog.key.partitioner";

/// A function from keys to partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partitioner {
    /// The default of the Java client, franz-go and Corelog.
    Murmur2,
    /// The default of librdkafka.
    Crc32,
    /// The default of Sarama, and kafka-go's `Hash`.
    Fnv1a,
}

impl Partitioner {
    /// Every partitioner.
    pub const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    /// Returns its name in [`PARTITIONER_CONFIG`].
    pub fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    /// Returns the partition of a key, or 0 without one. Panics if `partitions` is zero.
    pub fn partition_of(self, key: Option<&[u8]>, partitions: usize) -> i32 {
        let Some(key) = key else { return 0 };
        let hash = match self {
            Self::Murmur2 => return partition_of(key, partitions),
            Self::Crc32 => crc32(key),
            Self::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        };
        (hash as usize % partitions) as i32
    }
}

/// A set of partitioners, displayed as a comma-separated list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partitioners(u8);

impl Partitioners {
    /// Every partitioner.
    pub const ALL: Self = Self((1 << Partitioner::ALL.len()) - 1);

    /// Returns the partitioners that a comma-separated list names. Other items are ignored.
    pub fn named_in(list: &str) -> Self {
        Self::ALL.filter(|partitioner| list.split(',').any(|name| name.trim() == partitioner.name()))
    }

    /// Returns whether the set has no member.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether `partitioner` is a member.
    pub fn contains(self, partitioner: Partitioner) -> bool {
        self.0 & (1 << partitioner as u8) != 0
    }

    /// Iterates over the members.
    pub fn iter(self) -> impl Iterator<Item = Partitioner> {
        Partitioner::ALL.into_iter().filter(move |partitioner| self.contains(*partitioner))
    }

    /// Returns the members that satisfy `predicate`.
    #[must_use]
    pub fn filter(self, predicate: impl Fn(Partitioner) -> bool) -> Self {
        Self(self.iter().filter(|partitioner| predicate(*partitioner)).map(|partitioner| 1 << partitioner as u8).sum())
    }
}

impl fmt::Display for Partitioners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, partitioner) in self.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{}", partitioner.name())?;
        }
        Ok(())
    }
}

fn crc32(key: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    crc.sum()
}

fn fnv1a(key: &[u8]) -> u32 {
    key.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// 32-bit MurmurHash2 (Austin Appleby, public domain) with Kafka's seed.
pub fn murmur2(key: &[u8]) -> u32 {
    const MULTIPLIER: u32 = 0x5bd1_e995;
    const SEED: u32 = 0x9747_b28c;
    // Keys are shorter than 2 GiB, so the cast is lossless.
    let mut hash = SEED ^ key.len() as u32;
    let (words, rest) = key.as_chunks();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        let word = (word ^ (word >> 24)).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ word;
    }
    if !rest.is_empty() {
        hash ^= rest.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = hash.wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

/// Returns the partition that the Java client chooses for a key. Panics if `partitions` is zero.
pub fn partition_of(key: &[u8], partitions: usize) -> i32 {
    assert!(partitions > 0, "the partition count must be positive");
    ((murmur2(key) & 0x7fff_ffff) as usize % partitions) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn murmur2_matches_kafka() {
        // Results of org.apache.kafka.common.utils.Utils.murmur2.
        for (key, hash) in [
            ("21", -973_932_308_i32),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }

    #[test]
    fn other_partitioners_match_the_published_hashes() {
        // The hashes are 3,421,780,262, which librdkafka takes as unsigned, and -1,080,231,576, whose sign Sarama drops.
        assert_eq!(Partitioner::Crc32.partition_of(Some(b"123456789"), 1_000_000), 780_262);
        assert_eq!(Partitioner::Fnv1a.partition_of(Some(b"foobar"), 1_000_000), 231_576);
    }

    #[test]
    fn keys_cover_all_partitions() {
        let partitions: alloc::collections::BTreeSet<_> =
            (0..100).map(|key: i32| partition_of(&key.to_be_bytes(), 6)).collect();
        assert_eq!(partitions, (0..6).collect());
        assert_eq!(partition_of(b"foobar", 1), 0);
    }
}
