//! Record size and key distributions, and filler text that compresses like logs or JSON.

use std::fmt;
use std::str::FromStr;

use fastrand::Rng;

use crate::{Error, Result};

/// Maximum value size.
pub const SIZE_MAX: usize = 64 << 20;

/// Distribution of value sizes, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sizes {
    /// Constant size.
    Fixed(usize),
    /// Uniform over an inclusive range.
    Between(usize, usize),
    /// `(size, weight)` pairs.
    Weighted(Vec<(usize, u64)>),
}

impl Sizes {
    /// Returns a shuffled, stratified sample of at least `count` sizes. Independent draws would be too noisy when rare
    /// large records dominate the volume.
    pub fn stratified_sample(&self, count: usize, rng: &mut Rng) -> Vec<usize> {
        assert!(count > 0, "empty sample");
        let total_weight = self.total_weight();
        // Round up to a multiple of the total weight to get exact proportions.
        let count = if total_weight <= count as u64 { count.next_multiple_of(total_weight as usize) } else { count };

        let rank = |record: usize| (2 * record as u128 + 1) * u128::from(total_weight) / (2 * count as u128);
        let mut sizes: Vec<_> = (0..count).map(|record| self.at_rank(rank(record) as u64)).collect();
        rng.shuffle(&mut sizes);
        sizes
    }

    fn total_weight(&self) -> u64 {
        match self {
            Self::Fixed(_) => 1,
            Self::Between(min, max) => (max - min) as u64 + 1,
            Self::Weighted(sizes) => sizes.iter().map(|(_, weight)| weight).sum(),
        }
    }

    /// Maps a rank below the total weight to a size.
    fn at_rank(&self, mut rank: u64) -> usize {
        match self {
            Self::Fixed(size) => *size,
            Self::Between(min, _) => min + rank as usize,
            Self::Weighted(sizes) => {
                for (size, weight) in sizes {
                    if rank < *weight {
                        return *size;
                    }
                    rank -= weight;
                }
                panic!("rank exceeds the total weight")
            }
        }
    }

    /// Mean size, rounded down.
    pub fn mean(&self) -> usize {
        match self {
            Self::Fixed(size) => *size,
            Self::Between(min, max) => (min + max) / 2,
            Self::Weighted(sizes) => {
                let sum: u128 = sizes.iter().map(|(size, weight)| *size as u128 * u128::from(*weight)).sum();
                (sum / u128::from(self.total_weight())) as usize
            }
        }
    }

    /// Minimum size.
    pub fn min(&self) -> usize {
        match self {
            Self::Fixed(size) | Self::Between(size, _) => *size,
            Self::Weighted(sizes) => sizes.iter().map(|(size, _)| *size).min().expect("list is not empty"),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let parse_size = |text: &str| text.trim().parse().ok().filter(|size| *size <= SIZE_MAX);

        if text.contains(':') {
            let mut pairs = Vec::new();
            for pair in text.split(',') {
                let (size, weight) = pair.split_once(':')?;
                let weight: u32 = weight.trim().parse().ok()?;
                pairs.push((parse_size(size)?, u64::from(weight)));
            }
            let sizes = Self::Weighted(pairs);
            return (sizes.total_weight() > 0).then_some(sizes);
        }

        if let Some((min, max)) = text.split_once('-') {
            let min = parse_size(min)?;
            let max = parse_size(max)?;
            return (min <= max).then_some(Self::Between(min, max));
        }

        parse_size(text).map(Self::Fixed)
    }
}

impl FromStr for Sizes {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text).ok_or_else(|| {
            Error::Options(format!("invalid size \"{text}\"; expected 200, 100-1000 or 100:90,10000:10 (size:weight)"))
        })
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(size) => write!(f, "{size}"),
            Self::Between(min, max) => write!(f, "{min}-{max}"),
            Self::Weighted(sizes) => {
                let parts: Vec<_> = sizes.iter().map(|(size, weight)| format!("{size}:{weight}")).collect();
                f.write_str(&parts.join(","))
            }
        }
    }
}

/// Distribution of record keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Null keys.
    None,
    /// This many keys in turn.
    RoundRobin(u64),
    /// Uniform over this many keys.
    Uniform(u64),
    /// Zipf (exponent 1) over this many keys.
    Zipf(u64),
}

impl Keys {
    /// Default number of distinct keys.
    const COUNT: u64 = 1_000_000;

    /// The most keys that fit in ten digits.
    const COUNT_MAX: u64 = 10_000_000_000;

    /// Returns the number of the key for a producer's record `index`.
    pub fn rank(self, index: u64, rng: &mut Rng) -> Option<u64> {
        match self {
            Self::None => None,
            Self::RoundRobin(count) => Some(index % count),
            Self::Uniform(count) => Some(rng.u64(..count)),
            // Inverse CDF of the density 1/x.
            Self::Zipf(count) => Some(((count as f64 + 1.0).powf(rng.f64()) as u64 - 1).min(count - 1)),
        }
    }
}

/// Fills `key` with `key-` and the zero-padded `rank`. A long number overwrites the prefix.
pub(super) fn write_key(mut rank: u64, key: &mut [u8]) {
    key.fill(b'0');
    key[..4].copy_from_slice(b"key-");

    let mut at = key.len();
    while rank > 0 {
        at -= 1;
        key[at] = b'0' + (rank % 10) as u8;
        rank /= 10;
    }
}

impl FromStr for Keys {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, count) = text.split_once(':').unwrap_or((text, ""));
        let count = if count.is_empty() {
            Some(Self::COUNT)
        } else {
            count.parse().ok().filter(|count| (1..=Self::COUNT_MAX).contains(count))
        };
        match (name, count) {
            ("none", Some(_)) => Ok(Self::None),
            ("round-robin", Some(count)) => Ok(Self::RoundRobin(count)),
            ("uniform", Some(count)) => Ok(Self::Uniform(count)),
            ("zipf", Some(count)) => Ok(Self::Zipf(count)),
            _ => Err(Error::Options(format!(
                "invalid key distribution \"{text}\"; expected none, round-robin[:N], uniform[:N] or zipf[:N]"
            ))),
        }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::RoundRobin(count) => write!(f, "round-robin:{count}"),
            Self::Uniform(count) => write!(f, "uniform:{count}"),
            Self::Zipf(count) => write!(f, "zipf:{count}"),
        }
    }
}

/// Random vocabulary for record values.
#[derive(Clone, Debug)]
pub struct Text(Vec<Vec<u8>>);

impl Text {
    const WORDS: u64 = 2048;

    /// Generates words of two to nine letters, each followed by a space.
    pub fn new(rng: &mut Rng) -> Self {
        let word = |_| {
            let mut word: Vec<u8> = (0..2 + rng.u64(..8)).map(|_| b'a' + rng.u64(..26) as u8).collect();
            word.push(b' ');
            word
        };
        Self((0..Self::WORDS).map(word).collect())
    }

    /// Appends `size` bytes of random words.
    pub fn write(&self, size: usize, rng: &mut Rng, out: &mut Vec<u8>) {
        let end = out.len() + size;
        while out.len() < end {
            out.extend_from_slice(&self.0[rng.u64(..Self::WORDS) as usize]);
        }
        out.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_samples_sizes() {
        let mut rng = Rng::with_seed(1);
        assert_eq!("200".parse::<Sizes>().unwrap().stratified_sample(1, &mut rng), [200]);
        let between: Sizes = "5-7".parse().unwrap();
        let mut seen = between.stratified_sample(200, &mut rng);
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, [5, 6, 7]);
        let weighted: Sizes = "10:9,1000:1,7:0".parse().unwrap();
        assert_eq!(weighted.to_string(), "10:9,1000:1,7:0");
        assert_eq!((weighted.min(), weighted.mean(), between.mean()), (7, 109, 6));
        for invalid in ["", "x", "9-3", "1:0", "1:2,3", "99999999999"] {
            assert!(invalid.parse::<Sizes>().unwrap_err().to_string().contains("invalid size"), "{invalid}");
        }
    }

    #[test]
    fn stratified_sample_has_exact_proportions() {
        let mut rng = Rng::with_seed(1);
        let weighted: Sizes = "100:99,900000:1".parse().unwrap();
        let sizes = weighted.stratified_sample(401, &mut rng);
        assert_eq!((sizes.len(), sizes.iter().filter(|size| **size == 900_000).count()), (500, 5));
        assert!(!sizes.is_sorted(), "sample is shuffled");
        let between: Sizes = "1000-2000".parse().unwrap();
        let few = between.stratified_sample(10, &mut rng);
        assert_eq!((few.len(), few.iter().sum::<usize>() / 10), (10, 1500), "{few:?}");
    }

    #[test]
    fn keys_follow_distribution() {
        let mut rng = Rng::with_seed(2);
        let keys: Keys = "zipf:1000".parse().unwrap();
        let first = |wanted: u64| {
            let mut rng = rng.clone();
            (0..20_000).map(|_| usize::from(keys.rank(0, &mut rng) == Some(wanted))).sum::<usize>()
        };
        let one = first(0);
        let two = first(1);
        assert!(one > 1_500 && two < one * 3 / 4, "{one} {two}");
        assert_eq!("uniform:1".parse::<Keys>().unwrap().rank(5, &mut rng), Some(0));
        assert_eq!("none".parse::<Keys>().unwrap().rank(5, &mut rng), None);
        for invalid in ["", "some", "zipf:0", "zipf:x"] {
            assert!(invalid.parse::<Keys>().is_err(), "{invalid}");
        }
    }
}
