//! The record of each partition's segments in the object store (KIP-405).
//!
//! Invariants:
//! - The segments of a remote log are contiguous, and each has an offset at or above its start offset.
//! - Only the current leader changes a remote log, and only by extending its end or advancing its start.
//! - An upload names the version that it began at, and is recorded only at that version. So an unrecorded upload of an
//!   earlier version will never be recorded in this history of the metadata.

use alloc::vec::Vec;

use crate::codec::encoded;
use crate::ids::{LeaderEpoch, PartitionIndex, ProducerId, TopicId};

/// The number of segments, and of leader epochs, that one record should carry at most.
pub const ITEMS_PER_RECORD: usize = 512;

/// Bounds offsets, so that no arithmetic on them overflows.
const OFFSET_MAX: i64 = i64::MAX >> 1;

encoded! {
    /// A range of offsets in the object store. Part of the manifest format.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
    pub struct RemoteSegment {
        /// The first offset.
        pub base_offset: i64,
        /// The offset after the last batch.
        pub end_offset: i64,
        /// The size of the batches in bytes.
        pub bytes: u64,
        /// The largest record timestamp in Unix milliseconds, or -1.
        pub max_timestamp_ms: i64,
        /// The time of the upload in Unix milliseconds. Without record timestamps, the time of the last append, for retention.
        pub uploaded_ms: i64,
        /// The topic that uploaded it. After a restore, that is a topic of another cluster.
        pub topic_id: [u8; 16],
        /// The [`RemoteLog::version`] at which the upload began.
        pub version: u64,
        /// A random number that tells apart the uploads of one version.
        pub attempt: u64,
        /// The size of its index object in bytes.
        pub index_bytes: u32,
        /// The CRC-32C of its index object.
        pub index_crc: u32,
    }
}

encoded! {
    /// The stage of a remote log's life.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum RemoteState: u8, else InvalidFlag {
        /// It is the beginning of the partition's log.
        Open = 0,
        /// It is taking over the segments of another topic. The partition is not served.
        Restoring = 1,
        /// Tiering was disabled, and objects may be left to delete.
        Closed = 2,
    }
}

encoded! {
    /// The part of a partition's log that is in the object store. It outlives its topic until the objects are deleted.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RemoteLog {
        /// The stage of its life.
        pub state: RemoteState,
        /// The metadata offset of the last change other than [`RemoteChange::Trim`].
        pub version: u64,
        /// The log start offset of the partition.
        pub start: i64,
        /// The last offset that was ever uploaded, or -1.
        pub last_uploaded: i64,
        /// The segments, oldest first.
        pub segments: Vec<RemoteSegment>,
        /// The leader epochs of their batches, each with its start offset.
        pub epochs: Vec<(i32, i64)>,
    }
}

encoded! {
    /// A change to the remote log of one partition.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RemoteRecord {
        /// The topic.
        pub topic_id: TopicId,
        /// The partition.
        pub partition: PartitionIndex,
        /// The change is skipped unless this is the partition's leader epoch.
        pub leader_epoch: LeaderEpoch,
        /// The change is skipped unless this is the version of the remote log, or 0 if there is none.
        pub version: u64,
        /// The change.
        pub change: RemoteChange,
    }
}

encoded! {
    /// The kinds of [`RemoteRecord`]. One that does not fit the state of the remote log is skipped.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum RemoteChange: u8, else InvalidFlag {
        /// Creates an empty remote log.
        Begin {
            /// Its start offset.
            start: i64,
            /// Whether it is [`RemoteState::Restoring`].
            is_restore: bool,
        } = 1,
        /// Extends it. Without segments, this only raises the version, which invalidates the uploads in progress.
        Append {
            /// The segments, of which the first must continue the log.
            segments: Vec<RemoteSegment>,
            /// Their leader epochs and start offsets. Known ones are skipped.
            epochs: Vec<(i32, i64)>,
        } = 2,
        /// Advances its start offset, at any version.
        Trim(start: i64) = 3,
        /// Ends a restore. Leader epochs continue above those of the segments, and producer ids at or above this one.
        FinishRestore(next_producer_id: ProducerId) = 4,
        /// Discards all segments.
        Close = 5,
        /// Removes a remote log that is closed or whose topic is deleted, in any leader epoch.
        Forget = 6,
        /// In a snapshot, replaces the remote log, but appends to its segments and epochs.
        Load(part: RemoteLog) = 7,
    }
}

impl RemoteLog {
    /// Returns the offset at which the next segment begins.
    #[must_use]
    #[inline]
    pub fn end(&self) -> i64 {
        self.segments.last().map_or(self.start, |last| last.end_offset)
    }

    /// Returns the segments that end after `offset`.
    #[must_use]
    pub fn segments_from(&self, offset: i64) -> &[RemoteSegment] {
        &self.segments[self.segments.partition_point(|segment| segment.end_offset <= offset)..]
    }

    /// Returns the leader epoch of the record at `offset`, if a segment has it.
    #[must_use]
    pub fn epoch_at(&self, offset: i64) -> Option<LeaderEpoch> {
        if offset >= self.end() {
            return None;
        }
        let after = self.epochs.partition_point(|(_, start)| *start <= offset);
        Some(LeaderEpoch(self.epochs[after.checked_sub(1)?].0))
    }

    /// Returns the remote log after `record`, or `None` if the record is skipped. `version` is the entry's offset.
    ///
    /// The caller checks the leader epoch, and handles [`RemoteChange::Forget`].
    pub(crate) fn changed(old: Option<&Self>, record: &RemoteRecord, version: u64) -> Option<Self> {
        let is_current = old.map_or(0, |old| old.version) == record.version;
        let live = old.filter(|old| old.state != RemoteState::Closed);
        match (&record.change, live) {
            (RemoteChange::Load(part), _) => Self::loaded(old, part),
            (&RemoteChange::Trim(start), Some(old)) if old.start < start && start <= OFFSET_MAX => {
                let mut new = old.clone();
                new.trim(start);
                Some(new)
            }
            _ if !is_current => None,
            (&RemoteChange::Begin { start, is_restore }, None) if (0..=OFFSET_MAX).contains(&start) => {
                let state = if is_restore { RemoteState::Restoring } else { RemoteState::Open };
                Some(Self::empty(state, version, start))
            }
            (RemoteChange::Append { segments, epochs }, Some(old)) => {
                let mut new = Self { version, ..old.clone() };
                new.append(segments, epochs)?;
                Some(new)
            }
            (RemoteChange::FinishRestore(_), Some(old)) if old.state == RemoteState::Restoring => {
                Some(Self { state: RemoteState::Open, version, ..old.clone() })
            }
            (RemoteChange::Close, Some(old)) => Some(Self::empty(RemoteState::Closed, version, old.start)),
            _ => None,
        }
    }

    fn empty(state: RemoteState, version: u64, start: i64) -> Self {
        Self { state, version, start, last_uploaded: -1, segments: Vec::new(), epochs: Vec::new() }
    }

    fn loaded(old: Option<&Self>, part: &Self) -> Option<Self> {
        if !(0..=OFFSET_MAX).contains(&part.start) || !(-1..OFFSET_MAX).contains(&part.last_uploaded) {
            return None;
        }
        let mut new = old.cloned().unwrap_or_else(|| Self::empty(part.state, part.version, part.start));
        new.append(&part.segments, &part.epochs)?;
        new.last_uploaded = part.last_uploaded;
        Some(new)
    }

    /// Returns `None` if the segments do not continue the log.
    fn append(&mut self, segments: &[RemoteSegment], epochs: &[(i32, i64)]) -> Option<()> {
        for segment in segments {
            // The start offset may have moved into the first segment during its upload.
            let end = self.end();
            let first_bases = if self.segments.is_empty() { 0..=end } else { end..=end };
            if !first_bases.contains(&segment.base_offset) || !(end + 1..=OFFSET_MAX).contains(&segment.end_offset) {
                return None;
            }
            self.segments.push(*segment);
            self.last_uploaded = segment.end_offset - 1;
        }

        for &(epoch, start) in epochs {
            if self.epochs.last().is_none_or(|last| last.0 < epoch && last.1 < start) && epoch >= 0 {
                self.epochs.push((epoch, start));
            }
        }
        Some(())
    }

    fn trim(&mut self, start: i64) {
        self.start = start;
        self.segments.retain(|segment| segment.end_offset > start);

        let begun = self.epochs.partition_point(|(_, epoch_start)| *epoch_start <= start);
        let ended = if self.segments.is_empty() { self.epochs.len() } else { begun.saturating_sub(1) };
        self.epochs.drain(..ended);
    }

    /// Divides the log into the parts of a snapshot.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Self> {
        let mut segments = self.segments.chunks(ITEMS_PER_RECORD);
        let mut epochs = self.epochs.chunks(ITEMS_PER_RECORD);
        (0..segments.len().max(epochs.len()).max(1)).map(move |_| Self {
            segments: segments.next().unwrap_or_default().to_vec(),
            epochs: epochs.next().unwrap_or_default().to_vec(),
            ..*self
        })
    }
}
