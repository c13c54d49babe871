//! The parts of a log's state that depend on its segments in the object store (KIP-405).
//!
//! Storage knows only the local segments, so its log start offset is Kafka's *local* log start offset.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_metadata::remote::{RemoteLog, RemoteState};

use crate::log::leader_epochs::{EpochStart, LeaderEpochs};
use crate::log::partition_log::PartitionLog;

impl PartitionLog {
    /// Returns the remote log, unless the partition has none or it is closed.
    #[inline]
    pub fn remote(&self) -> Option<&Arc<RemoteLog>> {
        self.remote.as_ref()
    }

    /// Adopts the remote log from the metadata. Returns whether it changed.
    pub fn set_remote(&mut self, remote: Option<&Arc<RemoteLog>>) -> bool {
        let remote = remote.filter(|remote| remote.state != RemoteState::Closed);
        let has_changed = remote.map(Arc::as_ptr) != self.remote.as_ref().map(Arc::as_ptr);
        self.remote = remote.cloned();
        has_changed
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

    /// Counts `bytes` that a consumer has read from the object store.
    pub fn count_remote_read(&mut self, bytes: usize) {
        self.counts.record_fetch(Some(bytes));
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
