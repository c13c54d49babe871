//! Names for the journal files of a whole node, and sets of them whose size does not depend on the number of files.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};

use crate::paths;

/// Identifies a shard's journal among all that a data directory has ever had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct JournalId {
    /// The generation of its layout.
    pub generation: u64,
    /// The shard that writes it.
    pub shard: u16,
    /// The number of the log directory that has its files.
    pub log_dir: u8,
}

impl JournalId {
    /// Returns the path that the file with `ordinal` has once it is archived.
    pub fn archive_path(self, ordinal: u64) -> String {
        format!("{}/journal-{}.{}-{ordinal:010}", paths::archive(self.log_dir), self.shard, self.generation)
    }

    /// Parses the name of an archived file in `log_dir` into its journal and ordinal.
    pub fn parse_archive_name(log_dir: u8, name: &str) -> Option<(Self, u64)> {
        let (shard, rest) = name.strip_prefix("journal-")?.split_once('.')?;
        let (generation, ordinal) = rest.split_once('-')?;
        let journal = Self { generation: generation.parse().ok()?, shard: shard.parse().ok()?, log_dir };
        let ordinal = ordinal.parse().ok()?;

        let is_canonical = ordinal <= super::format::COUNT_MAX && journal.archive_path(ordinal).ends_with(name);
        is_canonical.then_some((journal, ordinal))
    }
}

/// The journal and the ordinal of a file.
pub type JournalFile = (JournalId, u64);

/// A set of journal files, as sorted ranges of ordinals that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FileSet(Vec<(JournalId, Range<u64>)>);

impl FromIterator<(JournalId, Range<u64>)> for FileSet {
    fn from_iter<I: IntoIterator<Item = (JournalId, Range<u64>)>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|(_, range)| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|(journal, range)| (*journal, range.start));

        let mut merged: Vec<(JournalId, Range<u64>)> = Vec::new();
        for (journal, range) in ranges {
            match merged.last_mut() {
                Some((previous, last)) if *previous == journal && range.start <= last.end => {
                    last.end = last.end.max(range.end);
                }
                _ => merged.push((journal, range)),
            }
        }
        Self(merged)
    }
}

impl FromIterator<(JournalId, u64)> for FileSet {
    fn from_iter<I: IntoIterator<Item = (JournalId, u64)>>(files: I) -> Self {
        files.into_iter().map(|(journal, ordinal)| (journal, ordinal..ordinal.saturating_add(1))).collect()
    }
}

impl FileSet {
    /// Returns the set of the files of one journal with these ordinals.
    pub fn of(journal: JournalId, ordinals: Range<u64>) -> Self {
        Self::from_iter([(journal, ordinals)])
    }

    /// Returns whether the set has no file.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of files.
    pub fn len(&self) -> u64 {
        self.ranges().fold(0, |sum, (_, range)| sum.saturating_add(range.end - range.start))
    }

    /// Iterates over the ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = (JournalId, Range<u64>)> {
        self.0.iter().cloned()
    }

    /// Iterates over the journal and the ordinal of each file, in order.
    pub fn files(&self) -> impl Iterator<Item = (JournalId, u64)> {
        self.ranges().flat_map(|(journal, range)| range.map(move |ordinal| (journal, ordinal)))
    }

    /// Iterates over the parts of `ordinals` that the set has of `journal`.
    pub fn within(&self, journal: JournalId, ordinals: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let Range { start, end } = ordinals;
        let first = self.0.partition_point(|(other, range)| (*other, range.end) <= (journal, start));
        let overlapping =
            self.0[first..].iter().take_while(move |(other, range)| *other == journal && range.start < end);
        overlapping.map(move |(_, range)| range.start.max(start)..range.end.min(end))
    }

    /// Returns whether the set has this file.
    pub fn contains(&self, journal: JournalId, ordinal: u64) -> bool {
        self.within(journal, ordinal..ordinal.saturating_add(1)).next().is_some()
    }

    /// Adds the files of `other`.
    pub fn add(&mut self, other: &Self) {
        *self = self.ranges().chain(other.ranges()).collect();
    }

    /// Returns the files that `other` lacks.
    pub fn without(&self, other: &Self) -> Self {
        let mut left = Vec::new();
        for (journal, mut range) in self.ranges() {
            for removed in other.within(journal, range.clone()) {
                left.push((journal, range.start..removed.start));
                range.start = removed.end;
            }
            left.push((journal, range));
        }
        left.into_iter().collect()
    }

    /// Returns the files that `other` has too.
    pub fn intersection(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the file that a bit stands for. Each of two journals has three.
    fn file(bit: u16) -> (JournalId, u64) {
        (JournalId { shard: bit / 3, ..JournalId::default() }, u64::from(bit % 3))
    }

    fn set(bits: u8) -> FileSet {
        (0..6).filter(|bit| bits >> bit & 1 == 1).map(file).collect()
    }

    #[test]
    fn operations_match_those_of_a_bit_set() {
        for a in 0..64 {
            assert_eq!(set(a).len(), u64::from(a.count_ones()));
            assert!((0..6).all(|bit| set(a).contains(file(bit).0, file(bit).1) == (a >> bit & 1 == 1)));
            for b in 0..64 {
                let mut union = set(a);
                union.add(&set(b));
                assert_eq!(union, set(a | b));
                assert_eq!(set(a).without(&set(b)), set(a & !b));
                assert_eq!(set(a).intersection(&set(b)), set(a & b));
            }
        }
        assert_eq!(set(63).ranges().count(), 2);
    }

    #[test]
    fn only_canonical_names_are_parsed() {
        let journal = JournalId { generation: 2, shard: 3, log_dir: 1 };
        assert_eq!(journal.archive_path(45), "log-dir-1/backlog/journal-3.2-0000000045");
        assert_eq!(JournalId::parse_archive_name(1, "journal-3.2-0000000045"), Some((journal, 45)));
        for name in ["journal-3.2-45", "journal-03.2-0000000045", "journal-3.2-0000000045.copy", "journal-0003"] {
            assert_eq!(JournalId::parse_archive_name(1, name), None, "{name}");
        }
    }
}
