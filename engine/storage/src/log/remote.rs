//! The parts of a log's state that depend on its segments in the object store (KIP-405).
//!
//! Storage knows only the local segments, so its log start offset is Kafka's *local* log start offset.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_metadata::remote::{RemoteLog, RemoteSegment, RemoteState};

use crate::log::leader_epochs::{EpochStart, LeaderEpochs};
use crate::log::partition_log::PartitionLog;

/// The remote segments that one read covers at most.
const READ_SEGMENTS_MAX: usize = 16;

fn total_bytes(segments: &[RemoteSegment]) -> u64 {
    segments.iter().map(|segment| segment.bytes).sum()
}

impl PartitionLog {
    /// Returns the remote log, unless the partition has none or it is closed.
    #[inline]
    pub fn remote(&self) -> Option<&Arc<RemoteLog>> {
        self.remote.as_ref()
    }

    /// Adopts the remote log from the metadata. Returns whether it changed.
    pub(crate) fn set_remote(&mut self, remote: Option<&Arc<RemoteLog>>) -> bool {
        let remote = remote.filter(|remote| remote.state != RemoteState::Closed);
        let has_changed = remote.map(Arc::as_ptr) != self.remote.as_ref().map(Arc::as_ptr);
        self.remote_bytes = remote.map_or(0, |remote| self.size_of_remote(remote));
        self.remote = remote.cloned();
        has_changed
    }

    /// Returns the size of `new`. If it continues the current remote log, only the difference is visited.
    fn size_of_remote(&self, new: &RemoteLog) -> u64 {
        if let Some(old) = &self.remote
            && let Some(first) = new.segments.first()
            && let kept = old.segments_from(first.base_offset)
            && kept.first() == Some(first)
            && kept.last() == new.segments.get(kept.len() - 1)
        {
            let removed = &old.segments[..old.segments.len() - kept.len()];
            return self.remote_bytes - total_bytes(removed) + total_bytes(&new.segments[kept.len()..]);
        }
        total_bytes(&new.segments)
    }

    /// Returns the size of the remote segments.
    pub fn remote_bytes(&self) -> u64 {
        self.remote_bytes
    }

    /// Returns the remote segments that have offsets from `from` on which the local log lacks.
    pub fn remote_only_segments(&self, from: Offset) -> &[RemoteSegment] {
        match &self.remote {
            Some(remote) if from < self.log_start => {
                let segments = remote.segments_from(from.0);
                &segments[..segments.partition_point(|segment| segment.base_offset < self.log_start.0)]
            }
            Some(_) | None => &[],
        }
    }

    /// Returns the remote segments that a read from `from` may cover.
    #[cold]
    pub fn remote_read_segments(&self, from: Offset) -> &[RemoteSegment] {
        let segments = self.remote_only_segments(from);
        &segments[..segments.len().min(READ_SEGMENTS_MAX)]
    }

    /// Returns whether tiered storage, and not the log store, decides when records are deleted.
    #[inline]
    pub fn is_tiered(&self) -> bool {
        self.config.tiering.is_enabled || self.remote.is_some()
    }

    /// Returns the log start offset that clients see: the first offset in either tier.
    #[inline]
    pub fn first_offset(&self) -> Offset {
        match &self.remote {
            None => self.log_start,
            Some(remote) if remote.segments.is_empty() => self.log_start.max(Offset(remote.start)),
            Some(remote) => Offset(remote.start),
        }
    }

    /// Returns whether the record at `offset` is only in the object store.
    #[inline]
    pub fn is_remote_only(&self, offset: Offset) -> bool {
        (self.first_offset()..self.log_start).contains(&offset)
    }

    /// Returns the leader epochs of both tiers.
    #[inline]
    pub fn all_epochs(&self) -> Cow<'_, LeaderEpochs> {
        match &self.remote {
            None => Cow::Borrowed(&self.epochs),
            Some(remote) => Cow::Owned(self.merged_epochs(remote)),
        }
    }

    #[cold]
    fn merged_epochs(&self, remote: &RemoteLog) -> LeaderEpochs {
        let mut starts: Vec<EpochStart> = Vec::new();
        for &(epoch, start) in remote.epochs.iter().take_while(|(_, start)| *start < self.log_start.0) {
            starts.push(EpochStart { epoch: LeaderEpoch(epoch), start_offset: Offset(start) });
        }
        for local in self.epochs.starts() {
            if starts.last().is_none_or(|last| last.epoch < local.epoch) {
                starts.push(*local);
            }
        }

        let mut merged = LeaderEpochs::restore(starts);
        merged.drop_before(self.first_offset());
        merged
    }
}
