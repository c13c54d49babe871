//! Crash-safe replacement of segments by a compacted one.
//!
//! Each step is durable before the next: the new segment is written under a temporary name, a journal entry commits the
//! replacement, and the files are renamed. Recovery finishes the renames of a committed replacement. Temporary names
//! contain the compaction number, so files of different attempts cannot be confused.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::Step;
use corelog_base::types::Offset;

use crate::checkpoint::SealedSegment;
use crate::journal::format::COUNT_MAX;
use crate::log::aborted::{self, AbortedSummary};
use crate::log::partition_log::PartitionLog;
use crate::log::segment::{OFFSET_MAX, Segment};
use crate::paths;

/// Extensions of the files that compaction writes, in rename order: derivable indexes first.
const FILES: [&str; 4] = ["index", "timeindex", aborted::EXTENSION, "log"];

const VERSION: u64 = 2;
const FIELDS: usize = 12;
/// Version 1 lacks the transaction index.
const FIELDS_V1: usize = 10;

/// An invalid replacement entry in the journal.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplacementError {
    /// The payload has an unknown version, or the wrong length for its version.
    #[error("unsupported payload (version {0}; expected version {VERSION})")]
    Version(u64),
    /// The payload ends before the version.
    #[error("truncated payload")]
    Truncated,
    /// A field exceeds the limits of a segment.
    #[error("segment field out of range")]
    OutOfRange,
    /// The log has no matching sealed segments. Holds the compaction number, first offset and last offset.
    #[error("compaction {0} replaced offsets {1} to {2}, but those segments do not exist")]
    NoSuchSegments(u64, Offset, Offset),
}

/// The journal entry that commits a segment replacement.
#[derive(Clone, Debug, PartialEq)]
pub struct Replacement {
    /// Compaction number, strictly increasing per partition.
    pub number: u64,
    /// The new segment, covering the offset range of its sources.
    pub segment: SealedSegment,
    /// The partition's first dirty offset after the replacement.
    pub first_dirty: Offset,
    /// The new segment's transaction index.
    pub aborted: AbortedSummary,
}

impl Replacement {
    pub(super) fn new(number: u64, segment: &Segment, first_dirty: Offset) -> Self {
        let sealed = SealedSegment { cleaned: number, ..SealedSegment::of(segment) };
        Self { number, segment: sealed, first_dirty, aborted: segment.aborted }
    }

    /// Encodes the journal payload as little-endian 64-bit fields.
    pub fn encode(&self) -> [u8; FIELDS * 8] {
        let s = &self.segment;
        let fields = [
            VERSION,
            self.number,
            s.base_offset.0 as u64,
            s.next_offset.0 as u64,
            s.len,
            s.first_timestamp_ms as u64,
            s.max_timestamp_ms as u64,
            s.offset_of_max_timestamp.0 as u64,
            s.created_ms as u64,
            self.first_dirty.0 as u64,
            u64::from(self.aborted.crc) << 32 | u64::from(self.aborted.count),
            self.aborted.first_offset.0 as u64,
        ];
        let mut out = [0; FIELDS * 8];
        for (to, field) in out.as_chunks_mut().0.iter_mut().zip(fields) {
            *to = field.to_le_bytes();
        }
        out
    }

    /// Decodes the journal payload.
    ///
    /// # Errors
    /// The payload is malformed or has an unknown version.
    pub fn decode(payload: &[u8]) -> Result<Self, ReplacementError> {
        let field = |at: usize| payload.get(at * 8..at * 8 + 8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
        match field(0) {
            Some(VERSION) if payload.len() == FIELDS * 8 => {}
            Some(1) if payload.len() == FIELDS_V1 * 8 => {}
            Some(version) => return Err(ReplacementError::Version(version)),
            None => return Err(ReplacementError::Truncated),
        }

        let aborted = match (field(10), field(11)) {
            (Some(crc_and_count), Some(first_offset)) => AbortedSummary {
                count: crc_and_count as u32,
                crc: (crc_and_count >> 32) as u32,
                first_offset: Offset(first_offset as i64),
            },
            _ => AbortedSummary::EMPTY,
        };
        let field = |at| field(at).expect("the length was checked");
        let number = field(1);
        let segment = SealedSegment {
            base_offset: Offset(field(2) as i64),
            next_offset: Offset(field(3) as i64),
            len: field(4),
            first_timestamp_ms: field(5) as i64,
            max_timestamp_ms: field(6) as i64,
            offset_of_max_timestamp: Offset(field(7) as i64),
            created_ms: field(8) as i64,
            has_gaps: false,
            cleaned: number,
        };

        let first_dirty = Offset(field(9) as i64);
        if !segment.is_valid()
            || !(Offset(0)..=OFFSET_MAX).contains(&first_dirty)
            || number > COUNT_MAX
            || aborted.count > aborted::ENTRIES_MAX
        {
            return Err(ReplacementError::OutOfRange);
        }
        Ok(Self { number, segment, first_dirty, aborted })
    }

    /// Returns the steps that rename the new files into place and remove the `sources` segments.
    pub(super) fn steps(&self, p: &PartitionLog, sources: &[Offset]) -> Vec<Step> {
        let dir = p.dir();
        let base = self.segment.base_offset;
        let replace = |extension| match extension {
            aborted::EXTENSION if self.aborted.count == 0 => {
                Step::RemoveFile { path: paths::file(&dir, base, extension) }
            }
            _ => rename(&dir, base, extension, self.number),
        };
        let mut steps = Vec::from(FILES.map(replace));

        // The first source has the new segment's name, so the renames have replaced it.
        for &source in sources.iter().filter(|source| **source != base) {
            for extension in ["index", "timeindex", aborted::EXTENSION, "snapshot", "log"] {
                steps.push(Step::RemoveFile { path: paths::file(&dir, source, extension) });
            }
        }
        steps.push(Step::SyncDir { path: dir });
        steps
    }
}

/// Returns the steps that rename a repaired segment into place. Its transaction index stays.
pub(super) fn repair_steps(p: &PartitionLog, base_offset: Offset, number: u64) -> Vec<Step> {
    let dir = p.dir();
    let mut steps =
        Vec::from(["index", "timeindex", "log"].map(|extension| rename(&dir, base_offset, extension, number)));
    steps.push(Step::SyncDir { path: dir });
    steps
}

fn rename(dir: &str, base_offset: Offset, extension: &str, number: u64) -> Step {
    Step::Rename {
        from: paths::cleaned_file(dir, base_offset, extension, number),
        to: paths::file(dir, base_offset, extension),
    }
}

/// Returns the steps that remove the temporary files of an abandoned output.
pub(super) fn removal_steps(p: &PartitionLog, base_offset: Offset, number: u64) -> Vec<Step> {
    let dir = p.dir();
    let path = |extension| paths::cleaned_file(&dir, base_offset, extension, number);
    FILES.into_iter().map(|extension| Step::RemoveFile { path: path(extension) }).collect()
}

/// Returns the recovery steps for a partition directory containing `names`: finish committed replacements, and remove
/// uncommitted outputs and replaced segments.
pub(crate) fn recovery_steps<'a>(p: &PartitionLog, names: impl Iterator<Item = &'a str>) -> Vec<Step> {
    let dir = p.dir();
    let find_segment = |base_offset: Offset| p.segments.iter().find(|s| s.base_offset == base_offset);
    let mut steps = Vec::new();
    for name in names {
        if let Some((base_offset, extension, number)) = paths::parse_cleaned_name(name) {
            let is_committed = find_segment(base_offset).is_some_and(|s| s.cleaned == number);
            if is_committed {
                steps.push(rename(&dir, base_offset, extension, number));
            } else {
                steps.push(Step::RemoveFile { path: format!("{dir}/{name}") });
            }
            continue;
        }

        let Some((base_offset, extension)) = paths::parse_name(name) else { continue };
        let is_segment_file = FILES.contains(&extension) || extension == "snapshot";
        let is_obsolete = |s: &Segment| extension == aborted::EXTENSION && s.aborted.count == 0;
        if is_segment_file && base_offset < p.flushed.segment && find_segment(base_offset).is_none_or(is_obsolete) {
            steps.push(Step::RemoveFile { path: format!("{dir}/{name}") });
        }
    }

    if !steps.is_empty() {
        steps.push(Step::SyncDir { path: dir });
    }
    steps
}

impl PartitionLog {
    /// Applies a replacement to the segment list. Returns the base offsets of the replaced segments.
    pub(crate) fn replace_segments(&mut self, replacement: &Replacement) -> Result<Vec<Offset>, ReplacementError> {
        let new = &replacement.segment;
        let no_such_segments =
            || ReplacementError::NoSuchSegments(replacement.number, new.base_offset, new.next_offset - 1);
        let first = self.segments.iter().position(|s| s.base_offset == new.base_offset).ok_or_else(no_such_segments)?;

        // A repair may extend a segment over the gap that follows it.
        let reaches_next = self.segments.get(first + 1).is_some_and(|next| next.base_offset == new.next_offset);
        let last = self.segments.iter().position(|s| s.next_offset == new.next_offset);
        let last = if reaches_next { first } else { last.ok_or_else(no_such_segments)? };
        let is_sealed = new.next_offset <= self.flushed.segment;
        let is_next = replacement.number > self.compaction.cleanings;
        if first > last || !is_sealed || !is_next {
            return Err(no_such_segments());
        }

        let old_end = self.segments[last].next_offset;
        if old_end < new.next_offset {
            self.rebuild_from = Some(self.rebuild_from.map_or(old_end, |known| known.min(old_end)));
        }

        let sources: Vec<Offset> = self.segments.drain(first..=last).map(|s| s.base_offset).collect();
        self.segments.insert(first, Segment { aborted: replacement.aborted, ..new.restore() });

        self.compaction.cleanings = replacement.number;
        self.compaction.first_dirty = replacement.first_dirty;
        if self.config.cleanup_policy.compact || replacement.first_dirty > Offset(0) {
            self.compaction.raise_compacted_end(new.next_offset.max(replacement.first_dirty));
        }
        self.holes.retain(|hole| !sources.contains(&hole.segment));
        Ok(sources)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use corelog_base::config::TopicConfig;
    use corelog_wire::ids::TopicId;

    use super::*;
    use crate::{FlushPoint, PartitionId};

    fn sealed(base_offset: i64, next_offset: i64) -> Segment {
        Segment { next_offset: Offset(next_offset), len: 5_000, ..Segment::new(Offset(base_offset), 9) }
    }

    fn partition() -> PartitionLog {
        let topic = String::from("t");
        let mut p = PartitionLog::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default());
        p.segments = [(0, 10), (10, 20), (20, 30), (30, 40)].map(|(base, next)| sealed(base, next)).into();
        p.segments.push_back(Segment::new(Offset(40), 0));
        p.flushed = FlushPoint::begin(Offset(40));
        p
    }

    fn replacement(number: u64, base_offset: i64, next_offset: i64) -> Replacement {
        Replacement::new(number, &Segment { len: 70, ..sealed(base_offset, next_offset) }, Offset(next_offset))
    }

    #[test]
    fn round_trips_and_rejects_garbage() {
        let mut old = replacement(3, 10, 30).encode();
        old[0] = 1;
        assert_eq!(Replacement::decode(&old[..FIELDS_V1 * 8]), Ok(replacement(3, 10, 30)));
        let aborted = AbortedSummary { count: 2, crc: u32::MAX, first_offset: Offset(4) };
        let one = Replacement { aborted, ..replacement(3, 10, 30) };
        let bytes = one.encode();
        assert_eq!(Replacement::decode(&bytes), Ok(one));
        for len in 0..bytes.len() {
            assert!(Replacement::decode(&bytes[..len]).is_err());
        }
        let impossible: [fn(&mut Replacement); 4] = [
            |r| r.number = u64::MAX,
            |r| r.first_dirty = Offset::NONE,
            |r| r.segment.next_offset = Offset::MIN,
            |r| r.segment.len = u64::MAX,
        ];
        for change in impossible {
            let mut wrong = replacement(3, 10, 30);
            change(&mut wrong);
            assert_eq!(Replacement::decode(&wrong.encode()), Err(ReplacementError::OutOfRange));
        }
        let mut later = bytes;
        later[0] = 3;
        assert_eq!(Replacement::decode(&later), Err(ReplacementError::Version(3)));
    }

    #[test]
    fn rejects_repeated_or_misaligned_replacement() {
        let mut p = partition();
        assert_eq!(p.replace_segments(&replacement(1, 10, 30)), Ok([10, 20].map(Offset).into()));
        let bases = |p: &PartitionLog| p.segments.iter().map(|s| (s.base_offset.0, s.cleaned)).collect::<Vec<_>>();
        assert_eq!(bases(&p), [(0, 0), (10, 1), (30, 0), (40, 0)]);
        assert_eq!((p.compaction.cleanings, p.compaction.first_dirty), (1, Offset(30)));
        for wrong in [replacement(1, 0, 30), replacement(2, 10, 20), replacement(2, 20, 30), replacement(2, 30, 50)] {
            assert!(p.replace_segments(&wrong).is_err());
        }
        assert_eq!(p.replace_segments(&replacement(2, 0, 30)), Ok([0, 10].map(Offset).into()));
        assert_eq!(bases(&p), [(0, 2), (30, 0), (40, 0)]);
    }

    #[test]
    fn recovery_finishes_committed_swaps_and_removes_orphans() {
        let mut p = partition();
        p.replace_segments(&replacement(7, 10, 30)).unwrap();
        let names = [
            "00000000000000000000.log",
            "00000000000000000010.log",
            "00000000000000000010.log.7.cleaned",
            "00000000000000000010.index.7.cleaned",
            "00000000000000000010.log.6.cleaned",
            "00000000000000000000.log.8.cleaned",
            "00000000000000000020.log",
            "00000000000000000020.snapshot",
            "00000000000000000030.snapshot",
            "00000000000000000040.log",
            "00000000000000000050.snapshot",
            "leader-epoch-checkpoint",
        ];
        let describe = |step: &Step| match step {
            Step::Rename { from, to } => format!("{from} {to}"),
            Step::RemoveFile { path } => path.clone(),
            Step::SyncDir { path } => format!("sync {path}"),
            other => panic!("{other:?}"),
        };
        let steps: Vec<String> = recovery_steps(&p, names.into_iter()).iter().map(describe).collect();
        let base = "topics/t-0/000000000000000000";
        assert_eq!(
            steps,
            [
                format!("{base}10.log.7.cleaned {base}10.log"),
                format!("{base}10.index.7.cleaned {base}10.index"),
                format!("{base}10.log.6.cleaned"),
                format!("{base}00.log.8.cleaned"),
                format!("{base}20.log"),
                format!("{base}20.snapshot"),
                String::from("sync topics/t-0"),
            ]
        );
        assert!(recovery_steps(&p, ["00000000000000000000.log", "x"].into_iter()).is_empty());
    }
}
