//! Pool of pre-encoded batches.
//!
//! Selection must preserve the requested size and key distributions, so records are never skipped because of their
//! size: one that does not fit starts the next batch. Full batches are sent round-robin. Partial batches are prefixes
//! of groups with a fixed record count.

use std::iter::successors;
use std::sync::Arc;

use corelog_client::wire::compression::Compression;
use fastrand::Rng;

use super::batch_template::{BatchSpec, BatchTemplate, Prefix};
use super::distribution::{Keys, Sizes, Text};

/// Pool size. It exceeds a core's cache, like a real producer's data, and is larger with keys to cover more of them.
const POOL_BYTES: usize = 4 << 20;
const POOL_BYTES_KEYS: usize = 16 << 20;

/// Approximate bytes per record in addition to the value.
const OVERHEAD_BYTES: usize = 10;
const OVERHEAD_BYTES_KEYS: usize = 26;

/// Minimum number of full batches.
const TEMPLATES_MIN: usize = 4;

/// Upper bound on the number of distinct group lengths.
const LENGTHS_MAX: usize = 32;

/// Optional key and value.
type Record = (Option<Vec<u8>>, Vec<u8>);

/// Immutable, cheaply cloneable set of batch templates.
#[derive(Clone, Debug)]
pub struct BatchPool(Arc<Templates>);

#[derive(Debug)]
struct Templates {
    /// Full-size batches, always sent whole.
    full: Vec<Arc<BatchTemplate>>,
    /// Groups of 1, 2, 4, ... records for partial batches, so that more than half of a group is used.
    partial: Vec<Groups>,
}

/// Groups of equal record count. A group spans several templates if it exceeds the batch size.
#[derive(Debug)]
struct Groups {
    records: u64,
    groups: Vec<Vec<Arc<BatchTemplate>>>,
}

/// A producer's position in the pool. Positions are interleaved so that producers send different batches.
#[derive(Clone, Debug)]
pub struct PoolCursor {
    producers: usize,
    full: usize,
    /// One position per group length. With a single counter, alternating lengths would always skip some groups.
    partial: Vec<usize>,
    /// The position at which to resume a partly sent group.
    resume_at: Option<GroupPosition>,
}

/// Indexes into [`Templates::partial`], its groups, and the templates of a group.
#[derive(Clone, Copy, Debug)]
struct GroupPosition {
    length: usize,
    group: usize,
    template: usize,
}

impl PoolCursor {
    /// Returns the initial position of producer number `producer`.
    pub fn new(producer: usize, producers: usize) -> Self {
        assert!(producer < producers, "producer index out of range");
        Self { producers, full: producer, partial: vec![producer; LENGTHS_MAX], resume_at: None }
    }
}

impl BatchPool {
    /// Builds the pool. With `is_closed_loop`, only a producer's final batch is expected to be partial.
    pub fn new(spec: &BatchSpec, is_closed_loop: bool) -> Self {
        let bytes = if spec.keys == Keys::None { POOL_BYTES } else { POOL_BYTES_KEYS };
        let bytes = match (is_closed_loop, spec.compression) {
            (true, _) => bytes,
            // The records are encoded once per group length.
            (false, Compression::None) => bytes / 2,
            // Every prefix is also compressed separately.
            (false, _) => bytes / 8,
        };
        Self::of_size(bytes, spec, is_closed_loop)
    }

    fn of_size(bytes: usize, spec: &BatchSpec, is_closed_loop: bool) -> Self {
        let overhead = if spec.keys == Keys::None { OVERHEAD_BYTES } else { OVERHEAD_BYTES_KEYS };
        let record_bytes = spec.sizes.mean() + overhead;
        let count = (bytes.max(TEMPLATES_MIN * spec.batch_bytes) / record_bytes).max(TEMPLATES_MIN);
        let mut records = sample(count, spec);

        let mut full = pack(&records, spec, u64::MAX, u64::MAX);
        // The last batch may be partial. With a fixed record size, dropping it causes no bias.
        if matches!(spec.sizes, Sizes::Fixed(_)) && full.len() > 1 {
            full.pop();
        }

        let records_max = full.iter().map(|template| template.whole().records).max().expect("pool is not empty");
        let lengths = successors(Some(1), |length| Some(length * 2)).take_while(|length| *length < records_max);
        let lengths: Vec<u64> = if is_closed_loop { vec![records_max] } else { lengths.chain([records_max]).collect() };
        assert!(lengths.len() <= LENGTHS_MAX, "a batch is below 2 GiB");

        let mut partial = Vec::with_capacity(lengths.len());
        let mut previous_length = 0;
        for length in &lengths {
            // Use all records, unless large batches inflated the pool. One group suffices for a final batch.
            let used = if is_closed_loop { 0 } else { 2 * bytes / record_bytes }.clamp(*length as usize, records.len());
            let groups = records[..used].chunks(*length as usize);
            let groups = groups.map(|group| pack(group, spec, previous_length + 1, 1)).collect();
            partial.push(Groups { records: *length, groups });
            previous_length = *length;

            // Start each length with different records.
            let split = records.len() / lengths.len();
            records.rotate_left(split);
        }
        Self(Arc::new(Templates { full, partial }))
    }

    /// Maximum number of records in a batch.
    pub fn records_max(&self) -> u64 {
        self.0.partial.last().expect("pool is not empty").records
    }

    /// Record count of the next full batch.
    pub fn next_full_records(&self, cursor: &PoolCursor) -> u64 {
        let template = match cursor.resume_at {
            Some(position) => &self.group(position)[position.template],
            None => self.next_full(cursor),
        };
        template.whole().records
    }

    /// Selects the next batch, of at most `wanted` records.
    pub fn take(&self, cursor: &mut PoolCursor, wanted: u64) -> (Arc<BatchTemplate>, Prefix) {
        assert!(wanted > 0, "empty batch");
        let full = self.next_full(cursor);
        if cursor.resume_at.is_none() && wanted >= full.whole().records {
            cursor.full += cursor.producers;
            return (full.clone(), full.whole());
        }

        let position = match cursor.resume_at.take() {
            Some(position) => position,
            None => self.next_group(cursor, wanted),
        };
        let templates = self.group(position);
        let template = &templates[position.template];

        // Resume with the records that did not fit, or large records would be underrepresented.
        if wanted > template.whole().records && position.template + 1 < templates.len() {
            cursor.resume_at = Some(GroupPosition { template: position.template + 1, ..position });
        }
        (template.clone(), template.prefix(wanted))
    }

    /// Advances to the next of the shortest groups that have `wanted` records.
    fn next_group(&self, cursor: &mut PoolCursor, wanted: u64) -> GroupPosition {
        let length = self.0.partial.iter().position(|groups| groups.records >= wanted);
        let length = length.expect("the longest groups have as many records as a full batch");

        let group = cursor.partial[length] % self.0.partial[length].groups.len();
        cursor.partial[length] += cursor.producers;
        GroupPosition { length, group, template: 0 }
    }

    fn group(&self, position: GroupPosition) -> &[Arc<BatchTemplate>] {
        &self.0.partial[position.length].groups[position.group]
    }

    fn next_full(&self, cursor: &PoolCursor) -> &Arc<BatchTemplate> {
        &self.0.full[cursor.full % self.0.full.len()]
    }
}

/// Generates at least `count` records.
fn sample(count: usize, spec: &BatchSpec) -> Vec<Record> {
    let mut rng = Rng::with_seed(1);
    let text = Text::new(&mut rng);
    let sizes = spec.sizes.stratified_sample(count, &mut rng);

    let mut records = Vec::with_capacity(sizes.len());
    for size in sizes {
        let mut value = Vec::new();
        text.write(size, &mut rng, &mut value);
        records.push((spec.keys.sample(&mut rng), value));
    }
    records
}

/// Packs records into templates in order, given the shortest prefix needed of the first template and of the others.
fn pack(records: &[Record], spec: &BatchSpec, first_prefix_min: u64, later_prefix_min: u64) -> Vec<Arc<BatchTemplate>> {
    let mut templates = Vec::new();
    let mut rest = records.iter().peekable();
    while rest.peek().is_some() {
        let next = |_, available| {
            let fits = |(key, value): &&Record| key.as_ref().map_or(0, Vec::len) + value.len() <= available;
            rest.next_if(fits).map(|(key, value)| (key.as_ref(), value))
        };
        let prefix_min = if templates.is_empty() { first_prefix_min } else { later_prefix_min };
        templates.push(Arc::new(BatchTemplate::build(spec.compression, spec.batch_bytes, prefix_min, next)));
    }
    templates
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use corelog_client::wire::record_batch::RecordBatch;

    use super::super::batch_template::HeaderFields;
    use super::*;

    fn spec(sizes: &str, keys: &str, compression: Compression) -> BatchSpec {
        BatchSpec { sizes: sizes.parse().unwrap(), keys: keys.parse().unwrap(), compression, batch_bytes: 16 << 10 }
    }

    /// Mean record size when producers cycle through the record counts in `wanted`.
    fn mean(pool: &BatchPool, wanted: &[u64]) -> f64 {
        let mut records = 0;
        let mut bytes = 0;
        for producer in 0..3 {
            let mut cursor = PoolCursor::new(producer, 3);
            for wanted in wanted.iter().cycle().take(3_000) {
                let mut left = *wanted;
                while left > 0 {
                    let (_, prefix) = pool.take(&mut cursor, left);
                    records += prefix.records;
                    bytes += prefix.bytes;
                    left -= prefix.records;
                }
            }
        }
        bytes as f64 / records as f64
    }

    #[test]
    fn size_distribution_is_independent_of_batch_length() {
        for (sizes, wanted) in [("100:99,900000:1", 9099.0), ("100:90,10000:10", 1090.0), ("50-4000", 2025.0)] {
            let spec = spec(sizes, "none", Compression::None);
            for is_closed_loop in [true, false] {
                let found = mean(&BatchPool::new(&spec, is_closed_loop), &[500]);
                assert!((found / wanted - 1.0).abs() < 0.03, "{sizes}, full: {found}");
            }
            let pool = BatchPool::new(&spec, false);
            for few in [&[1][..], &[2], &[3, 1], &[7], &[1, 2, 3, 5, 9, 14, 20]] {
                let found = mean(&pool, few);
                // The pool holds only three records of the largest size.
                let tolerance = if sizes.contains("900000") { 0.5 } else { 0.1 };
                assert!((found / wanted - 1.0).abs() < tolerance, "{sizes}, {few:?}: {found}");
            }
        }
    }

    #[test]
    fn small_batches_do_not_repeat_the_same_few_keys() {
        let pool = BatchPool::new(&spec("200", "uniform:100000", Compression::None), false);
        let mut keys = BTreeSet::new();
        for producer in 0..4 {
            let mut cursor = PoolCursor::new(producer, 4);
            for _ in 0..1500 {
                let (template, prefix) = pool.take(&mut cursor, 1);
                let bytes =
                    [&template.header(&prefix, &HeaderFields::plain(1))[..], template.payload(&prefix)].concat();
                let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
                keys.extend(batch.records(batch.payload()).map(|record| record.unwrap().key.unwrap().to_vec()));
            }
        }
        // 6,000 draws from 100,000 yield about 175 repeats.
        assert!(keys.len() > 5_700, "{}", keys.len());
    }

    #[test]
    fn final_batch_may_be_partial() {
        for compression in Compression::ALL {
            let pool = BatchPool::of_size(0, &spec("200", "none", compression), true);
            let mut cursor = PoolCursor::new(0, 1);
            let mut left = 1000;
            let mut batches = 0;
            while left > 0 {
                let (_, prefix) = pool.take(&mut cursor, left);
                assert!(prefix.records <= left && prefix.records <= pool.records_max());
                left -= prefix.records;
                batches += 1;
            }
            assert!(batches < 1000 / pool.records_max() + 5, "{compression}: {batches}");
        }
    }
}
