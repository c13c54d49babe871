//! The end offsets at which a topic was cut over.
//!
//! The offsets are stored in the target, in the config change that makes the topic writable. Its log cannot replace
//! them, because producers append to it from then on.

use std::fmt;

use crate::output::count;

/// The most offsets stored per topic, because the size of a topic's configs is limited.
const SUMS_MAX: usize = 256;

/// The end offsets of a topic's partitions. Its text form is `PARTITIONS:SUM,SUM,...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EndOffsets {
    partitions: usize,
    /// One sum for each run of [`run_length`] partitions. End offsets only grow, so any new record changes a sum.
    sums: Vec<i64>,
}

/// Returns the number of consecutive partitions that share a sum.
fn run_length(partitions: usize) -> usize {
    partitions.div_ceil(SUMS_MAX).max(1)
}

fn sum(offsets: &[i64]) -> i64 {
    offsets.iter().copied().fold(0, i64::saturating_add)
}

impl EndOffsets {
    /// `ends` is ordered by partition index.
    pub(super) fn new(ends: &[i64]) -> Self {
        Self { partitions: ends.len(), sums: ends.chunks(run_length(ends.len())).map(sum).collect() }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (partitions, sums) = text.split_once(':')?;
        let partitions: usize = partitions.parse().ok()?;
        let sums = sums.split(',').map(|sum| sum.parse().ok()).collect::<Option<Vec<i64>>>()?;
        let is_complete = sums.len() == partitions.div_ceil(run_length(partitions));
        is_complete.then_some(Self { partitions, sums })
    }

    /// Describes the offsets that `topic` has gained, if its end offsets are now `ends`.
    pub(super) fn growth(&self, topic: &str, ends: &[i64]) -> Vec<String> {
        let (known, added) = ends.split_at(self.partitions.min(ends.len()));
        let known = known.chunks(run_length(self.partitions)).zip(self.sums.iter().copied());
        // A partition that was added after the cutover has no copied records.
        let added = added.chunks(1).map(|run| (run, 0));

        let mut descriptions = Vec::new();
        let mut first = 0;
        for (run, before) in known.chain(added) {
            let now = sum(run);
            if now > before {
                let offsets = count(now.abs_diff(before), "offset");
                descriptions.push(match run.len() {
                    1 => format!("{topic}-{first} ({offsets} from {before})"),
                    length => format!("{topic}-{first} to {topic}-{} ({offsets})", first + length - 1),
                });
            }
            first += run.len();
        }
        descriptions
    }
}

impl fmt::Display for EndOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sums: Vec<_> = self.sums.iter().map(i64::to_string).collect();
        write!(f, "{}:{}", self.partitions, sums.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_grown_and_added_partitions() {
        let copied = EndOffsets::parse(&EndOffsets::new(&[10, 0, 7]).to_string()).unwrap();
        assert!(copied.growth("t", &[10, 0, 7, 0]).is_empty());
        assert_eq!(copied.growth("t", &[11, 0, 7, 2]), ["t-0 (1 offset from 10)", "t-3 (2 offsets from 0)"]);
    }

    #[test]
    fn wide_topic_fits_a_config() {
        let mut ends = vec![1 << 40; 100_000];
        let text = EndOffsets::new(&ends).to_string();
        assert!(text.len() < 6_000, "{}", text.len());

        ends[400] += 1;
        assert_eq!(EndOffsets::parse(&text).unwrap().growth("t", &ends), ["t-391 to t-781 (1 offset)"]);
    }

    #[test]
    fn rejects_malformed_text() {
        for text in ["", "2", "2:1", "1:x", "0:", "1:1,2"] {
            assert_eq!(EndOffsets::parse(text), None, "{text}");
        }
    }
}
