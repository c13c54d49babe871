//! Log-linear latency histogram.
//!
//! A bucket's width is at most 1/16 of its lower bound, so its midpoint is within 1/32 of each sample.
//!
//! The `hdrhistogram` crate takes three times the instructions per sample. With three samples per request, that is more
//! than the tolerance of the hot paths.

use alloc::vec::Vec;

/// Base-2 logarithm of the number of buckets per power of two.
const SUB_BUCKETS_LOG2: u32 = 4;
const SUB_BUCKETS: u64 = 1 << SUB_BUCKETS_LOG2;
/// Values of 2^27 µs (134 s) and above fall in the last bucket.
const OCTAVE_MAX: u32 = 27;
/// Number of buckets.
const BUCKETS: usize = (((OCTAVE_MAX - SUB_BUCKETS_LOG2) as usize + 1) << SUB_BUCKETS_LOG2) + 1;

/// Histogram of durations in microseconds. Other quantities, such as sizes, keep their own unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram {
    /// Ends with the highest bucket in use, so that the copies in snapshots are small.
    buckets: Vec<u64>,
    sum_us: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        // With this capacity, recording never allocates.
        Self { buckets: Vec::with_capacity(BUCKETS), sum_us: 0 }
    }
}

impl Histogram {
    /// Records one sample.
    #[inline]
    pub fn record(&mut self, time_us: u64) {
        let bucket = bucket_of(time_us);
        match self.buckets.get_mut(bucket) {
            Some(samples) => *samples += 1,
            None => self.record_highest(bucket),
        }
        self.sum_us = self.sum_us.wrapping_add(time_us);
    }

    #[cold]
    fn record_highest(&mut self, bucket: usize) {
        self.buckets.resize(bucket, 0);
        self.buckets.push(1);
    }

    /// Adds the samples of `other`.
    pub fn add(&mut self, other: &Self) {
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        for (ours, theirs) in self.buckets.iter_mut().zip(&other.buckets) {
            *ours += theirs;
        }
        self.sum_us = self.sum_us.wrapping_add(other.sum_us);
    }

    /// Returns the samples recorded since `earlier`, an older copy of this histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut since = self.clone();
        for (now, then) in since.buckets.iter_mut().zip(&earlier.buckets) {
            *now = now.saturating_sub(*then);
        }
        since.sum_us = self.sum_us.wrapping_sub(earlier.sum_us);
        since
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the sum of all samples.
    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }

    /// Returns the number of samples below `limit_us`, which must be a power of two.
    pub fn below(&self, limit_us: u64) -> u64 {
        assert!(limit_us.is_power_of_two(), "buckets begin at powers of two");
        self.buckets.iter().take(bucket_of(limit_us)).sum()
    }

    /// Returns the midpoint of the bucket that contains a quantile (0 to 1), or `None` if there are no samples.
    pub fn quantile_us(&self, fraction: f64) -> Option<u64> {
        let count = self.count();
        if count == 0 {
            return None;
        }

        // `f64::ceil` is not available in `core`.
        let exact = fraction * count as f64;
        let rank = (exact as u64 + u64::from(exact > (exact as u64) as f64)).clamp(1, count);

        let mut seen = 0;
        for (bucket, samples) in self.buckets.iter().enumerate() {
            seen += samples;
            if seen >= rank {
                let begin = lower_bound(bucket);
                let end = lower_bound(bucket + 1);
                return Some(begin + (end - begin) / 2);
            }
        }
        unreachable!("the rank is not above the count")
    }
}

/// Returns the index of the bucket for a value: its power of two, and the bits after the leading one.
#[inline]
fn bucket_of(time_us: u64) -> usize {
    if time_us < SUB_BUCKETS {
        return time_us as usize;
    }
    let octave = 63 - time_us.leading_zeros();
    if octave >= OCTAVE_MAX {
        return BUCKETS - 1;
    }
    let fraction = (time_us >> (octave - SUB_BUCKETS_LOG2)) & (SUB_BUCKETS - 1);
    ((((octave - SUB_BUCKETS_LOG2) as u64 + 1) << SUB_BUCKETS_LOG2) + fraction) as usize
}

/// Returns the smallest value in a bucket.
fn lower_bound(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB_BUCKETS {
        return bucket;
    }
    let octave = (bucket >> SUB_BUCKETS_LOG2) as u32 - 1 + SUB_BUCKETS_LOG2;
    (SUB_BUCKETS + (bucket & (SUB_BUCKETS - 1))) << (octave - SUB_BUCKETS_LOG2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous() {
        assert_eq!(lower_bound(BUCKETS - 1), 1 << OCTAVE_MAX);
        for bucket in 0..BUCKETS {
            let begin = lower_bound(bucket);
            let end = lower_bound(bucket + 1);
            assert!(begin < end && (end - begin) * SUB_BUCKETS <= begin.max(SUB_BUCKETS), "{bucket}: {begin}..{end}");
            assert_eq!((bucket_of(begin), bucket_of(end - 1)), (bucket, bucket));
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantile_error_is_bounded() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_us(0.5), None);
        (1..=10_000).for_each(|time_us| histogram.record(time_us));
        assert_eq!((histogram.count(), histogram.sum_us()), (10_000, 50_005_000));
        for (fraction, exact) in [(0.0001, 1.0), (0.5, 5_000.0), (0.99, 9_900.0), (1.0, 10_000.0)] {
            let found = histogram.quantile_us(fraction).unwrap() as f64;
            assert!((found - exact).abs() <= exact / 32.0, "{fraction}: {found} instead of {exact}");
        }
        assert_eq!((histogram.below(1), histogram.below(1_024), histogram.below(1 << 40)), (0, 1_023, 10_000));
    }

    #[test]
    fn since_is_inverse_of_add() {
        let mut histogram = Histogram::default();
        histogram.record(5);
        let before = histogram.clone();
        histogram.record(700);
        let since = histogram.since(&before);
        assert_eq!((since.count(), since.sum_us(), since.quantile_us(1.0).is_some_and(|us| us > 500)), (1, 700, true));
        let mut both = before;
        both.add(&since);
        assert_eq!(both, histogram);
    }
}
