//! The stored form of the metadata log: a snapshot, and the journal entries written after it.
//!
//! A snapshot holds the complete Raft state, so one atomic write replaces everything in the journal. Integers are
//! little-endian.
//!
//! ```text
//! snapshot = u64 last journal sequence included, blob hard state, blob membership, u64 count, entry blobs, image
//! blob     = u64 length, bytes
//! ```

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError};
use corelog_metadata::ids::{BrokerId, MetadataOffset};
use corelog_metadata::quorum::{HardState, LogEntry, Membership, Role, SnapshotMeta};
use corelog_metadata::{MetadataImage, snapshot};
use corelog_storage::ab_file::Slot;
use corelog_storage::journal::{Corruption, EntryHeader, EntryKind};
use corelog_storage::recovery::run_chain;
use corelog_storage::superblock::Contents;

use super::{DIR, MetadataError, SNAPSHOT};

/// Encodes a snapshot. `entries` are those that follow the serialized `image`.
pub(super) fn encode_snapshot<'a>(
    sequence: u64,
    hard_state: HardState,
    membership: &Membership,
    entries: impl ExactSizeIterator<Item = &'a LogEntry>,
    image: &[u8],
) -> Bytes {
    let put_blob = |out: &mut Vec<u8>, blob: &[u8]| {
        out.put_u64_le(blob.len() as u64);
        out.put_slice(blob);
    };

    let mut out = Vec::new();
    out.put_u64_le(sequence);
    put_blob(&mut out, &hard_state.to_bytes());
    put_blob(&mut out, &membership.to_bytes());
    out.put_u64_le(entries.len() as u64);
    for entry in entries {
        put_blob(&mut out, &entry.to_bytes());
    }
    out.put_slice(image);
    out.into()
}

/// Stores the snapshot with which every node of an adopted cluster begins, in a data directory that has no metadata log yet.
///
/// # Errors
/// An I/O error.
pub fn write_first_snapshot(
    disk: &mut dyn Disk,
    ids: &mut Ids,
    superblock: &Contents,
    image: &MetadataImage,
    membership: &Membership,
) -> Result<(), IoError> {
    let hard_state = HardState { term: image.term(), vote: 0, committed: image.offset() };
    let content = encode_snapshot(0, hard_state, membership, [].iter(), &snapshot::to_bytes(image));

    run_chain(disk, SNAPSHOT.write(DIR, &first_slot(content, superblock.incarnation), superblock.block as usize, ids))
        .map(drop)
}

pub(crate) fn first_slot(content: Bytes, incarnation: u64) -> Slot {
    Slot { version: SNAPSHOT.version, generation: 1, first_ordinal: 0, incarnation, content }
}

fn take_u64(bytes: &mut &[u8]) -> Result<u64, MetadataError> {
    bytes.try_get_u64_le().map_err(|_| MetadataError::TruncatedSnapshot)
}

fn take_blob<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], MetadataError> {
    let len = usize::try_from(take_u64(bytes)?).unwrap_or(usize::MAX);
    bytes.split_off(..len).ok_or(MetadataError::TruncatedSnapshot)
}

/// Raft state collected from the snapshot and the journal scan.
#[derive(Debug, Default)]
pub struct RecoveredLog {
    /// The image in the snapshot, or an empty one.
    pub image: MetadataImage,
    /// The membership that belongs to `image`.
    pub(super) membership: Membership,
    pub(super) hard_state: Option<HardState>,
    pub(super) entries: Vec<LogEntry>,
    /// The snapshot's generation, 0 without one.
    pub(super) generation: u64,
    /// Incarnation and sequence of the last journal commit that the snapshot includes.
    pub(super) covered: (u64, u64),
}

impl RecoveredLog {
    /// Starts from a snapshot, if there is one. `membership` applies unless the snapshot has its own.
    ///
    /// # Errors
    /// Fails if the snapshot is invalid.
    pub fn new(slot: Option<&Slot>, membership: Membership) -> Result<Self, MetadataError> {
        let mut log = Self { membership, ..Self::default() };
        let Some(slot) = slot else { return Ok(log) };

        let bytes = &mut &slot.content[..];
        log.covered = (slot.incarnation, take_u64(bytes)?);
        log.hard_state = Some(HardState::from_bytes(take_blob(bytes)?)?);
        log.membership = Membership::from_bytes(take_blob(bytes)?)?;
        for _ in 0..take_u64(bytes)? {
            log.entries.push(LogEntry::from_bytes(take_blob(bytes)?)?);
        }
        log.image = snapshot::from_bytes(bytes)?;
        log.generation = slot.generation;
        Ok(log)
    }

    /// Adds the next journal entry.
    ///
    /// # Errors
    /// Fails if it is not a valid Raft entry or hard state.
    pub fn add_entry(&mut self, header: &EntryHeader, payload: &[u8]) -> Result<(), MetadataError> {
        if (header.incarnation, header.sequence) <= self.covered {
            return Ok(());
        }

        match header.kind {
            EntryKind::RaftHardState => self.hard_state = Some(HardState::from_bytes(payload)?),
            EntryKind::RaftEntries => {
                let entry = LogEntry::from_bytes(payload)?;
                // An entry replaces the log suffix starting at its offset.
                let keep = self.entries.partition_point(|e| e.offset < entry.offset);
                self.entries.truncate(keep);
                self.entries.push(entry);
            }
            other => return Err(MetadataError::UnexpectedEntry(other)),
        }
        Ok(())
    }

    /// Returns whether `corruption` has hit no entry, or only those that the snapshot includes.
    pub fn is_unaffected_by(&self, corruption: &Corruption) -> bool {
        if corruption.complete {
            return corruption.lost.iter().all(|entry| (entry.incarnation, entry.sequence) <= self.covered);
        }

        // A later incarnation assigns a sequence again only after its commit was lost.
        !corruption.sequences.is_empty() && corruption.sequences.end - 1 <= self.covered.1
    }

    /// Returns an upper bound on the terms of the entries up to `offset`, even if some of them are lost.
    pub(crate) fn term_bound(&self, offset: MetadataOffset) -> Option<u64> {
        let last = self.entries.last().filter(|entry| entry.offset >= offset);
        last.map(|entry| entry.term).or(self.hard_state.map(|state| state.term))
    }

    pub(super) fn snapshot_meta(&self) -> Option<SnapshotMeta> {
        if self.image.offset().0 == 0 {
            return None;
        }
        Some(SnapshotMeta { offset: self.image.offset(), term: self.image.term() })
    }

    /// Returns the newest membership in the log, and whether it is known to be committed.
    pub fn last_membership(&self) -> (Membership, bool) {
        let committed = self.hard_state.unwrap_or_default().committed;
        for entry in self.entries.iter().rev() {
            if let Some(membership) = entry.membership() {
                return (membership, entry.offset <= committed);
            }
        }
        (self.membership.clone(), true)
    }

    /// Marks the whole log as committed if `node` is the only voter, whose entries commit once they are durable.
    ///
    /// A node that joined must also be the only member, or the voter could be an earlier holder of its id.
    pub fn commit_if_sole_voter(&mut self, node: BrokerId, has_joined: bool) {
        let (membership, is_committed) = self.last_membership();
        let is_sole = membership.with_role(Role::Voter).eq([node]) && (!has_joined || membership.members().eq([node]));
        if is_committed && is_sole {
            self.commit_all();
        }
    }

    /// Marks the whole log as committed.
    pub fn commit_all(&mut self) {
        if let (Some(hard_state), Some(last)) = (&mut self.hard_state, self.entries.last()) {
            hard_state.committed = hard_state.committed.max(last.offset);
        }
    }

    /// For `--accept-loss`: drops the entries after the first gap and adjusts the hard state. Returns a warning if
    /// anything changed.
    pub fn truncate_at_gap(&mut self) -> Option<String> {
        let snapshot = self.snapshot_meta();
        let snapshot_offset = snapshot.map_or(MetadataOffset(0), |s| s.offset);

        // The entries may overlap the snapshot, but must not start after the offset that follows it.
        let first = self.entries.first().map_or(snapshot_offset, |e| e.offset).min(snapshot_offset.next());
        let contiguous = (first.0..).zip(&self.entries).take_while(|(offset, entry)| entry.offset.0 == *offset).count();
        let discarded = self.entries.split_off(contiguous).len();

        // The hard state must cover the last term, and cannot commit discarded entries.
        let last = self.entries.last().map_or(snapshot_offset, |e| e.offset.max(snapshot_offset));
        let term = self.entries.last().map_or(0, |e| e.term).max(snapshot.map_or(0, |s| s.term));
        let before = self.hard_state;
        self.hard_state = match before {
            Some(known) => {
                Some(HardState { term: known.term.max(term), committed: known.committed.min(last), ..known })
            }
            None if term > 0 => Some(HardState { term, vote: 0, committed: last }),
            None => None,
        };

        if discarded == 0 && self.hard_state == before {
            return None;
        }
        Some(format!("metadata log truncated at offset {last}; discarded {discarded} entries after a gap"))
    }
}
