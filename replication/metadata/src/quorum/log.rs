//! In-memory Raft [`Storage`] for the entries after the last snapshot.
//!
//! Invariants: offsets are contiguous and terms never decrease. Entries here may not be durable yet.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cell::Cell;

use raft::eraftpb::{self, ConfState, Entry, EntryType, HardState};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::message::ENTRY_OVERHEAD_BYTES;
use super::{
    LogEntry, Membership, RecoverError, Recovered, Snapshot, SnapshotMeta, decode_payload, node_id, raft_entry,
};
use crate::ids::MetadataOffset;
use crate::limits;

/// Log entries, hard state and snapshot position.
pub(super) struct Log {
    hard_state: HardState,
    initial_members: ConfState,
    snapshot: SnapshotMeta,
    entries: VecDeque<Entry>,
    payload_bytes: usize,
    /// The snapshot for lagging nodes. Set only while the caller provides it.
    pub(super) provided: Option<Snapshot>,
    /// Whether Raft needed a snapshot and found no suitable one.
    pub(super) snapshot_requested: Cell<bool>,
}

impl Log {
    /// Validates the recovered state and builds the log.
    pub(super) fn recover(membership: &Membership, recovered: Recovered) -> Result<Self, RecoverError> {
        let Recovered { hard_state, entries, snapshot } = recovered;
        let first_start = hard_state.is_none();
        if first_start && (snapshot.is_some() || !entries.is_empty()) {
            return Err(RecoverError::HardStateMissing);
        }
        let hard_state = hard_state.unwrap_or_default();
        if hard_state.term > limits::LOG_NUMBER_MAX {
            return Err(RecoverError::TermOutOfRange(hard_state.term));
        }

        let snapshot = snapshot.unwrap_or(SnapshotMeta { offset: MetadataOffset(0), term: 0 });
        let mut log = Self {
            hard_state: HardState::default(),
            initial_members: membership.conf_state(),
            snapshot,
            entries: VecDeque::with_capacity(entries.len()),
            payload_bytes: 0,
            provided: None,
            snapshot_requested: Cell::new(false),
        };
        log.recover_entries(entries)?;

        let newest_term = log.last_term();
        if hard_state.term < newest_term {
            return Err(RecoverError::HardStateStale { term: hard_state.term, newer: newest_term });
        }
        let committed = hard_state.committed;
        let last = MetadataOffset(log.last_offset());
        if committed > last {
            return Err(RecoverError::CommittedEntriesMissing { committed, last });
        }

        // A membership change is proposed only after the previous one has committed. The stored commit offset may be
        // older, and a node that campaigned two changes behind could win with a disjoint majority.
        let mut changes = log.entries.iter().filter(|entry| entry.entry_type == EntryType::EntryConfChange);
        let implied = changes.nth_back(1).map_or(0, |entry| entry.index);
        log.hard_state = HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            // A snapshot holds committed entries only.
            commit: committed.max(snapshot.offset).0.max(implied),
            ..HardState::default()
        };
        Ok(log)
    }

    fn recover_entries(&mut self, entries: Vec<LogEntry>) -> Result<(), RecoverError> {
        let SnapshotMeta { offset: snapshot_offset, term: snapshot_term } = self.snapshot;
        let mut previous: Option<(MetadataOffset, u64)> = None;
        for entry in entries {
            let LogEntry { offset, term, .. } = entry;

            // The first entry may lie within the snapshot, but must leave no gap after it.
            let expected = previous.map_or(offset.min(snapshot_offset.next()), |(previous, _)| previous.next());
            if offset != expected || offset.0 == 0 {
                return Err(RecoverError::Gap(expected));
            }

            let term_before = previous.map_or(0, |(_, term)| term);
            let at_snapshot = offset == snapshot_offset && term != snapshot_term;
            let after_snapshot = offset > snapshot_offset && term < snapshot_term;
            if term == 0 || term < term_before || at_snapshot || after_snapshot {
                return Err(RecoverError::TermMismatch(offset));
            }

            previous = Some((offset, term));
            if offset > snapshot_offset {
                decode_payload(&entry.payload).map_err(|error| RecoverError::Undecodable(offset, error))?;
                self.push(raft_entry(offset.0, term, entry.payload));
            }
        }
        Ok(())
    }

    pub(super) fn snapshot(&self) -> SnapshotMeta {
        self.snapshot
    }

    pub(super) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        assert!(hard_state.term >= self.hard_state.term, "term decreased");
        assert!(hard_state.commit >= self.hard_state.commit, "commit offset decreased");
        self.hard_state = hard_state;
    }

    /// Appends; entries from the first one's offset on are replaced.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.hard_state.commit, "committed entries are never replaced");
        assert!(first.index <= self.last_offset() + 1, "gap in the log");
        while self.last_offset() >= first.index {
            let replaced = self.entries.pop_back().expect("uncommitted entries follow the snapshot");
            self.payload_bytes -= replaced.data.len();
        }
        for entry in entries {
            self.push(entry);
        }
    }

    /// Discards the entries covered by `snapshot`.
    pub(super) fn compact(&mut self, snapshot: SnapshotMeta) {
        if snapshot.offset < self.snapshot.offset {
            return;
        }
        let term = self.term_at(snapshot.offset.0).expect("the snapshot's last entry is in the log");
        assert_eq!(term, snapshot.term, "snapshot term does not match the log");
        while self.entries.front().is_some_and(|oldest| oldest.index <= snapshot.offset.0) {
            let oldest = self.entries.pop_front().expect("checked above");
            self.payload_bytes -= oldest.data.len();
        }
        self.snapshot = snapshot;
    }

    /// Replaces the whole log with a snapshot from the leader.
    pub(super) fn reset(&mut self, snapshot: SnapshotMeta) {
        self.entries.clear();
        self.payload_bytes = 0;
        self.snapshot = snapshot;
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= limits::LOG_ENTRIES_MAX || self.payload_bytes >= limits::LOG_BYTES_MAX
    }

    pub(super) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn byte_count(&self) -> usize {
        self.payload_bytes
    }

    fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last_offset() + 1, "gap in the log");
        assert!(entry.term >= self.last_term(), "term decreased");
        self.payload_bytes += entry.data.len();
        self.entries.push_back(entry);
    }

    fn first_offset(&self) -> u64 {
        self.snapshot.offset.0 + 1
    }

    pub(super) fn last_offset(&self) -> u64 {
        self.entries.back().map_or(self.snapshot.offset.0, |entry| entry.index)
    }

    fn last_term(&self) -> u64 {
        self.entries.back().map_or(self.snapshot.term, |entry| entry.term)
    }

    fn position(&self, offset: u64) -> Result<usize, StorageError> {
        let position = offset.checked_sub(self.first_offset()).ok_or(StorageError::Compacted)?;
        usize::try_from(position).map_err(|_| StorageError::Unavailable)
    }

    fn term_at(&self, offset: u64) -> Result<u64, StorageError> {
        if offset == self.snapshot.offset.0 {
            return Ok(self.snapshot.term);
        }
        let entry = self.entries.get(self.position(offset)?).ok_or(StorageError::Unavailable)?;
        Ok(entry.term)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.initial_members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let low = self.position(low)?;
        let high = self.position(high)?;
        if high > self.entries.len() {
            return Err(StorageError::Unavailable.into());
        }
        let mut budget = max_size.into().unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        for entry in self.entries.range(low..high) {
            let size = (entry.data.len() + ENTRY_OVERHEAD_BYTES) as u64;
            // Always return at least one entry, so that an oversized one cannot stall the log.
            if !entries.is_empty() && size > budget {
                break;
            }
            budget = budget.saturating_sub(size);
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, offset: u64) -> raft::Result<u64> {
        Ok(self.term_at(offset)?)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_offset())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_offset())
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        // Raft ignores a snapshot that predates the receiver's membership.
        if let Some(provided) = &self.provided
            && provided.meta.offset >= self.snapshot.offset
            && provided.membership.role(node_id(to)).is_some()
        {
            return Ok(provided.to_raft());
        }
        self.snapshot_requested.set(true);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
