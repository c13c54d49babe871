//! Journal writer: the sans-I/O group commit state machine.
//!
//! Entries accumulate in the open commit. At the end of each event loop iteration, commits are submitted, up to `depth`
//! at a time. A commit with an `fsync` entry uses a durable write. That covers only its own blocks, so earlier
//! non-durable commits are synced separately once their writes complete.
//!
//! Invariants: `durable_sequence <= written_sequence < next_sequence`, and each advances only over a gapless prefix. A
//! commit's location is fixed when it is opened, so `append` can return the entry's sequence and file.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, CommitPhase, IoError, OpId, Step};
use corelog_base::types::{Instant, LeaderEpoch, Micros, Offset};

use super::commit::{CommitBufferPool, CommitLocation, PendingCommit};
use super::format::{
    COMMIT_HEADER_LEN, CommitHeader, Durability, ENTRY_HEADER_LEN, EntryHeader, EntryKind, FLAG_CLOSING, FileHeader,
};
use super::ring::{BacklogSpace, Ring};
use super::{
    CLOSE_AFTER, COMMIT_BYTES_MAX, FileSet, Geometry, JournalError, JournalFile, JournalId, LINGER,
    UNSYNCED_COMMITS_MAX, UNWRITTEN_BYTES_MAX,
};

/// From this size on, a commit takes more of a device's bytes than of its operations.
const LARGE_COMMIT_BYTES: usize = 256 << 10;

/// The earliest times at which the device's budget allows the next commit, or zero for at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitTimes {
    /// For a commit below [`LARGE_COMMIT_BYTES`] that can still grow.
    pub(crate) small: Instant,
    /// For every commit.
    pub(crate) any: Instant,
}

/// An entry to be appended; the journal adds sequence, incarnation and the payload's length.
#[derive(Clone, Copy, Debug)]
pub struct NewEntry {
    /// Payload type.
    pub kind: EntryKind,
    /// Durability required before acknowledgement.
    pub level: Durability,
    /// The topic; all zero in the metadata log.
    pub topic_id: [u8; 16],
    /// The partition.
    pub partition: i32,
    /// The leader epoch in the batch.
    pub leader_epoch: LeaderEpoch,
    /// The offset of the batch's first record, or the new log start offset.
    pub base_offset: Offset,
    /// The offset of the batch's last record.
    pub last_offset: Offset,
    /// Base offset of the batch's segment.
    pub segment_base_offset: Offset,
    /// Payload checksum. For a record batch, the batch's CRC field.
    pub payload_crc: u32,
}

impl NewEntry {
    /// Returns the header for a payload of `len` bytes.
    #[inline]
    fn header(&self, len: usize, sequence: u64, incarnation: u64) -> EntryHeader {
        EntryHeader {
            kind: self.kind,
            level: self.level,
            payload_len: len as u32,
            payload_crc: self.payload_crc,
            sequence,
            incarnation,
            topic_id: self.topic_id,
            partition: self.partition,
            leader_epoch: self.leader_epoch,
            base_offset: self.base_offset,
            last_offset: self.last_offset,
            segment_base_offset: self.segment_base_offset,
            gap: 0,
        }
    }
}

/// Location of an appended entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLocation {
    /// The sequence of its commit.
    pub sequence: u64,
    /// The ordinal of its file.
    pub ordinal: u64,
    /// The byte position of its payload in that file; 0 while the entry is only reserved.
    pub position: u32,
}

/// Recovered state from which the writer continues.
#[derive(Clone, Copy, Debug)]
pub(super) struct StartState {
    pub(super) incarnation: u64,
    /// Last recovered sequence, already durable; 0 in a new journal.
    pub(super) end: u64,
    /// The checksum field of that commit.
    pub(super) end_crc: u32,
    /// The ordinal of its file; 0 in a new journal.
    pub(super) end_ordinal: u64,
    /// The highest sequence that is marked as durable on disk.
    pub(super) marked_durable: u64,
    /// The ordinal of the next file.
    pub(super) next_ordinal: u64,
    /// Number of consecutive full-length or retired files from slot 0.
    pub(super) files: u32,
}

/// The progress of a submitted commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitState {
    InFlight,
    /// Written, but may be lost on power failure.
    Written,
    Durable,
}

/// A submitted commit, tracked until it and all its predecessors are durable.
struct Commit {
    sequence: u64,
    ordinal: u64,
    slot: u32,
    state: CommitState,
    /// Whether durability was requested.
    awaiting_sync: bool,
    /// Whether the write itself syncs its blocks.
    durable_write: bool,
    has_entries: bool,
    /// The durability mark in its header.
    mark: u64,
    write_len: usize,
    /// Its buffer, until the write completes.
    memory: Option<Bytes>,
}

/// A byte offset in a file of the ring.
#[derive(Clone, Copy)]
struct Position {
    ordinal: u64,
    slot: u32,
    offset: u64,
}

/// A sync in flight, which covers the commits up to sequence `upto`. `slot` is its first file, for error messages.
struct PendingSync {
    op: OpId,
    upto: u64,
    slot: u32,
}

/// The writing side of one journal.
pub struct Journal {
    geometry: Geometry,
    ring: Ring,
    pool: CommitBufferPool,
    incarnation: u64,
    /// The last sequence recovered when this incarnation started.
    previous_end: u64,
    /// The sequence of the next commit that is opened.
    next_sequence: u64,
    next_ordinal: u64,
    /// The first ordinal of this incarnation.
    first_ordinal: u64,
    /// Whether the newest file is to be ended as soon as there is another.
    is_ending_file: bool,
    /// The checksum field of the commit that was submitted last.
    predecessor: u32,
    /// End of the last sealed commit. `None` if the next commit starts a file.
    position: Option<Position>,
    /// Commits that take no more entries and await submission.
    sealed: VecDeque<PendingCommit>,
    open: Option<PendingCommit>,
    commit_times: CommitTimes,
    /// Submitted commits from sequence `durable + 1` on.
    commits: VecDeque<Commit>,
    /// The writes in flight, with the sequences of their commits.
    writes: Vec<(OpId, u64)>,
    unwritten_bytes: usize,
    /// Total since startup.
    submitted_bytes: u64,
    /// The number of `commits` for which durability was requested.
    awaiting_sync: usize,
    syncing: Option<PendingSync>,
    written: u64,
    durable: u64,
    /// The ordinal of the file with the last durable commit.
    durable_ordinal: u64,
    /// The last durable commit that carries entries.
    durable_entries: u64,
    /// The highest durability mark that is itself durable.
    marked_durable: u64,
    last_submit: Instant,
    /// The idle time before a closing commit.
    pub(crate) close_after: Micros,
    /// The generation of the newest checkpoint or snapshot that is durable.
    checkpoint_generation: u32,
    /// Number of full-length or retired files found by recovery.
    files_found: u32,
    /// Set at the end of a clean shutdown to stop file preparation.
    closed: bool,
    /// A write or sync has failed, so nothing more is written.
    failed: bool,
}

impl Journal {
    pub(super) fn new(geometry: Geometry, ring: Ring, start: StartState) -> Self {
        let buffers_max = geometry.depth + 2;
        Self {
            pool: CommitBufferPool::new(geometry.block, geometry.file_len, buffers_max),
            writes: Vec::with_capacity(geometry.depth),
            geometry,
            ring,
            incarnation: start.incarnation,
            previous_end: start.end,
            next_sequence: start.end + 1,
            next_ordinal: start.next_ordinal,
            first_ordinal: start.next_ordinal,
            is_ending_file: false,
            predecessor: start.end_crc,
            position: None,
            sealed: VecDeque::new(),
            open: None,
            commit_times: CommitTimes::default(),
            commits: VecDeque::new(),
            unwritten_bytes: 0,
            submitted_bytes: 0,
            awaiting_sync: 0,
            syncing: None,
            written: start.end,
            durable: start.end,
            durable_ordinal: start.end_ordinal,
            durable_entries: start.end,
            marked_durable: start.marked_durable,
            last_submit: Instant::ZERO,
            close_after: CLOSE_AFTER,
            checkpoint_generation: 0,
            files_found: start.files,
            closed: false,
            failed: false,
        }
    }

    /// Returns the sequence up to which commits survive a process crash.
    #[inline]
    pub fn written_sequence(&self) -> u64 {
        self.written
    }

    /// Returns the sequence up to which commits survive a power failure.
    #[inline]
    pub fn durable_sequence(&self) -> u64 {
        self.durable
    }

    /// Returns whether commit `sequence` may be acknowledged at `level`.
    #[inline]
    pub fn reached(&self, sequence: u64, level: Durability) -> bool {
        match level {
            Durability::Fsync => sequence <= self.durable,
            Durability::Write => sequence <= self.written,
            Durability::Memory => true,
        }
    }

    /// The last commit that was submitted.
    #[inline]
    pub fn submitted_sequence(&self) -> u64 {
        self.commits.back().map_or(self.durable, |commit| commit.sequence)
    }

    /// Bytes of the commits that were submitted since the start.
    pub fn submitted_bytes(&self) -> u64 {
        self.submitted_bytes
    }

    /// Delays the next commit.
    #[inline]
    pub(crate) fn set_commit_times(&mut self, times: CommitTimes) {
        self.commit_times = times;
    }

    /// Returns the bytes buffered or in flight.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Returns the ordinal of the oldest file in use, apart from those of the backlog.
    pub fn oldest_ordinal(&self) -> Option<u64> {
        self.ring.in_use().front().map(|used| used.ordinal)
    }

    /// Returns the ordinal at which recovery would start its scan.
    pub(crate) fn replay_ordinal(&self) -> u64 {
        self.ring.released_below()
    }

    /// Returns the number of files that are kept only for the backlog. Other shards may need them too.
    #[inline]
    pub(crate) fn backlog_files(&self) -> usize {
        self.ring.archiver.files()
    }

    /// Like [`Self::backlog_files`], for those of this journal from `ordinal` on.
    pub(crate) fn backlog_files_from(&self, ordinal: u64) -> usize {
        self.ring.archiver.own_files_from(ordinal, self.replay_ordinal())
    }

    /// Returns whether an offline replica keeps the files of `journal`, so that copying their records frees no space.
    pub fn is_held(&self, journal: JournalId) -> bool {
        self.ring.archiver.archive.is_held(journal)
    }

    /// Returns the slot of a file while it is in this journal's ring. It loses that name shortly before this returns `None`.
    pub(crate) fn slot_of(&self, (journal, ordinal): JournalFile) -> Option<u32> {
        if journal != self.id() {
            return None;
        }
        self.ring.files().find(|(found, _)| *found == ordinal).map(|(_, slot)| slot)
    }

    /// Returns whether a file was neither recycled, removed nor lost.
    pub(crate) fn has_file(&self, file: JournalFile) -> bool {
        self.slot_of(file).is_some() || self.ring.archiver.archive.contains(file.0, file.1)
    }

    /// Returns the path of a file, unless it was recycled, removed or lost. See [`Self::slot_of`].
    pub(crate) fn path_of(&self, file: JournalFile) -> Option<String> {
        match self.slot_of(file) {
            Some(slot) => Some(self.geometry.path(slot)),
            None => self.has_file(file).then(|| file.0.archive_path(file.1)),
        }
    }

    /// Returns whether a file gets no further commits.
    pub(crate) fn is_file_complete(&self, (journal, ordinal): JournalFile) -> bool {
        journal != self.id() || Some(ordinal) < self.newest_ordinal()
    }

    /// Returns whether the ring has no file up to `ordinal` in use, so that other shards can read those that are needed.
    pub(crate) fn has_archived(&self, ordinal: u64) -> bool {
        self.ring.files().next().is_none_or(|(oldest, _)| oldest > ordinal)
    }

    /// Returns whether the last attempt to archive a file has failed.
    pub(crate) fn has_failed_to_archive(&self) -> bool {
        self.ring.archiver.has_failed()
    }

    /// Has a commit written to the next file as soon as one is free, so that a checkpoint can release the newest.
    pub(crate) fn end_file(&mut self) {
        self.is_ending_file = true;
    }

    /// Discards the bytes that were written under a lower ordinal, or before this incarnation, from each file of the ring once it
    /// is free. Ends the newest file if it has any, even from an earlier use. A later checkpoint must then release that.
    ///
    /// The reserve file is not erased, so this needs the disk space for a second free file.
    pub fn erase_below(&mut self, ordinal: u64) {
        assert!(ordinal <= self.next_ordinal, "cannot erase a future ordinal");
        self.ring.erase_below(ordinal);
    }

    /// Returns the ordinal below which no bytes of this journal remain on disk, in its ring or in the archive. It is 0 while any
    /// from before this incarnation may remain, including the archived files of earlier layouts.
    pub fn erased_below(&self) -> u64 {
        let mut oldest = self.ring.oldest_contents().unwrap_or(self.next_ordinal);
        for (journal, ordinals) in self.ring.archiver.archive.files().ranges() {
            if journal.generation < self.id().generation {
                return 0;
            }
            if journal == self.id() {
                oldest = oldest.min(ordinals.start);
            }
        }
        if oldest < self.first_ordinal { 0 } else { oldest }
    }

    /// Lets the ring grow by `files` beyond `files_max`, and replace the files that it archives, if there is enough `space`.
    pub(crate) fn set_extension(&mut self, files: usize, space: BacklogSpace) {
        self.ring.set_extension(files, space);
    }

    /// Returns whether disk space permits another file, and the last attempt to add one has not failed.
    pub(crate) fn can_grow(&self) -> bool {
        self.ring.can_grow()
    }

    /// The ordinal of the newest file in use.
    #[inline]
    pub fn newest_ordinal(&self) -> Option<u64> {
        self.ring.in_use().back().map(|used| used.ordinal)
    }

    /// Returns whether commits overwrite an earlier use of their file.
    #[inline]
    pub(crate) fn is_newest_recycled(&self) -> bool {
        self.ring.is_newest_recycled
    }

    /// The ordinal of the file before the newest, unless it is released. A crash can leave a gap between them.
    pub(crate) fn previous_ordinal(&self) -> Option<u64> {
        let previous = self.ring.in_use().iter().nth_back(1)?.ordinal;
        (previous >= self.replay_ordinal()).then_some(previous)
    }

    /// Returns the ordinal of the next file. A checkpoint that needs no replay records it.
    #[inline]
    pub fn next_ordinal(&self) -> u64 {
        self.next_ordinal
    }

    /// Returns the number of consecutive slots, from 0, whose files durably exist.
    pub fn files(&self) -> u32 {
        self.ring.slots().max(self.files_found)
    }

    /// Returns the number of files in use, apart from those of the backlog.
    #[inline]
    pub fn files_in_use(&self) -> usize {
        self.ring.in_use().len()
    }

    /// Returns the number of free files.
    pub fn files_free(&self) -> usize {
        self.ring.free()
    }

    /// Returns the on-disk size of all sealed commits in those files.
    pub fn bytes_in_use(&self) -> u64 {
        self.ring.in_use().iter().map(|used| used.bytes).sum()
    }

    /// Returns the name by which spans refer to this journal.
    #[inline]
    pub fn id(&self) -> JournalId {
        self.geometry.id
    }

    /// Returns the journal's geometry.
    #[inline]
    pub fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    /// Whether nothing waits to be written and nothing is in flight.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.open.is_none() && self.sealed.is_empty() && self.writes.is_empty() && self.syncing.is_none()
    }

    /// Returns whether a write or a sync is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        !self.writes.is_empty() || self.syncing.is_some()
    }

    /// Returns the progress of the group commit.
    #[inline]
    pub fn commit_phase(&self) -> CommitPhase {
        let is_small = |open: &PendingCommit| open.durable && open.write_len() < self.geometry.batch_bytes;
        if self.commit_times != CommitTimes::default()
            || !self.sealed.is_empty()
            || !self.open.as_ref().is_none_or(is_small)
        {
            return CommitPhase::Other;
        }
        match (self.commits.front(), self.writes.len()) {
            (None, _) if self.open.is_some() => CommitPhase::Open,
            (Some(commit), 1) if commit.durable_write && self.commits.len() == 1 => CommitPhase::Writing,
            _ => CommitPhase::Other,
        }
    }

    /// Returns the bytes that producers can append before a file must be prepared or released.
    pub(crate) fn prepared_bytes(&self) -> u64 {
        self.ring.prepared_bytes()
    }

    /// Returns whether a file is being prepared, archived, removed or retired.
    #[inline]
    pub(crate) fn is_preparing(&self) -> bool {
        self.ring.is_preparing()
    }

    /// Returns the disk space needed to grow to the maximum number of files.
    pub fn growth_bytes(&self) -> u64 {
        self.ring.growth_bytes()
    }

    /// Returns the part of [`Self::growth_bytes`] that is not for the backlog.
    pub(crate) fn base_growth_bytes(&self) -> u64 {
        self.ring.base_growth_bytes()
    }

    /// Returns whether lack of disk space leaves too few files to rotate.
    pub fn is_stuck(&self) -> bool {
        self.ring.is_stuck()
    }

    /// Extends the reserve, as disk space permits, until it has room for `commits` of one block and half a file besides.
    pub(crate) fn request_reserve(&mut self, commits: usize) {
        let per_file = self.geometry.file_len as usize / self.geometry.block - 2;
        self.ring.extra_reserve_wanted = commits.saturating_sub(per_file / 2).div_ceil(per_file);
    }

    /// Frees one spare commit buffer, and starts returning the disk space of one file above `files_max`, if it was not needed
    /// for at least `delay`. Call this periodically.
    pub fn shrink(&mut self, now: Instant, delay: Micros, ids: &mut Ids, actions: &mut Vec<Action>) {
        self.pool.trim();

        if !self.failed && !self.closed {
            self.ring.shrink(now, delay, self.checkpoint_generation, ids, actions);
        }
    }

    /// Allows or forbids creating files. Allowed by default.
    pub fn set_may_grow(&mut self, may_grow: bool) {
        self.ring.set_may_grow(may_grow);
    }

    /// Returns whether a producer may append a payload of `bytes`. False while only the reserve file is left or too
    /// much is unwritten; retry after a completion or a release.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        if self.failed || (self.unwritten_bytes > 0 && self.unwritten_bytes + bytes > UNWRITTEN_BYTES_MAX) {
            return false;
        }
        if self.fits_in_current_file(bytes) {
            self.ring.spare() >= 1
        } else {
            self.ring.free() >= 1 && self.ring.spare() >= 2
        }
    }

    /// Like [`Self::has_capacity`], for a record batch, which may need fragments.
    #[inline]
    pub(crate) fn has_capacity_for_batch(&self, bytes: usize) -> bool {
        if bytes <= self.geometry.whole_batch_max() {
            return self.has_capacity(bytes);
        }
        !self.failed
            && self.unwritten_bytes <= UNWRITTEN_BYTES_MAX
            && self.ring.has_free(self.geometry.files_for(bytes))
    }

    /// Has the ring provide the files for a fragmented batch, beyond its usual size if necessary. Returns false if the
    /// new files and the batch's segment data would exceed `available` bytes of disk space.
    pub(crate) fn request_files(&mut self, bytes: usize, available: u64) -> bool {
        self.ring.request_free(self.geometry.files_for(bytes), available.saturating_sub(bytes as u64))
    }

    /// Returns whether a fragmented batch waits for files.
    pub(crate) fn awaits_files(&self) -> bool {
        self.ring.awaits_files()
    }

    /// Returns whether `count` payloads totalling `bytes`, none above `largest`, may be appended.
    pub fn has_capacity_for(&self, count: usize, bytes: usize, largest: usize) -> bool {
        let block = self.geometry.block;
        let entries = bytes + count * (self.geometry.entry_len(largest) - largest);

        // Bound the number of commits, each padded to a block: of two consecutive commits, one is at least half full or
        // ends its file.
        let usual = COMMIT_BYTES_MAX.min(self.geometry.file_len as usize);
        let commits = count.min(4 * entries / usual + 4);
        let total = entries + commits * (COMMIT_HEADER_LEN + block);

        if count <= 1 || self.fits_in_current_file(total) {
            return self.has_capacity(if count <= 1 { largest } else { total });
        }

        // Any two consecutive files hold more than one file's worth of data.
        let usable = self.geometry.file_len as usize - 2 * block;
        let files = 2 * total / usable + 1;
        !self.failed && self.ring.free() >= files && self.ring.spare() > files
    }

    /// Returns whether an internal entry (carried records, log start) may be appended. These may use the reserve file.
    pub fn has_reserve(&self, bytes: usize) -> bool {
        !self.failed && (self.fits_in_current_file(bytes) || self.ring.free() >= 1)
    }

    /// As [`Self::has_reserve`], for `count` entries of `bytes` bytes together, less than half a file.
    pub fn has_reserve_for(&self, count: usize, bytes: usize) -> bool {
        let overhead = count * (ENTRY_HEADER_LEN + COMMIT_HEADER_LEN) + 2 * self.geometry.block;
        self.has_reserve(bytes + overhead)
    }

    /// Returns whether a payload of `bytes` fits the open commit, or a new one before the block of the closing commit.
    fn fits_in_current_file(&self, bytes: usize) -> bool {
        if let Some(open) = &self.open
            && open.fits(self.geometry.entry_len(bytes), ENTRY_HEADER_LEN + bytes.max(self.zero_copy_overhead()))
        {
            return true;
        }

        let gathered = self.open.as_ref().map_or(0, PendingCommit::blocks_len);
        self.position.is_some_and(|at| {
            let available = self.geometry.file_len.saturating_sub(at.offset + gathered);
            available >= self.commit_len(bytes) + self.geometry.block as u64
        })
    }

    /// Returns the most bytes buffered for a zero-copy batch: padding and two partial blocks.
    fn zero_copy_overhead(&self) -> usize {
        3 * self.geometry.block
    }

    /// Returns the on-disk size of a commit with a single payload of `bytes`.
    fn commit_len(&self, bytes: usize) -> u64 {
        (COMMIT_HEADER_LEN + self.geometry.entry_len(bytes)).next_multiple_of(self.geometry.block) as u64
    }

    /// Copies an entry into the open commit. Nothing is written until [`Self::submit_pending`].
    ///
    /// The caller must first check [`Self::has_capacity`] or [`Self::has_reserve`].
    pub fn append(&mut self, entry: NewEntry, payload: &[&[u8]]) -> EntryLocation {
        self.append_inlined(entry, payload)
    }

    /// [`Self::append`] for the data path, where the number of pieces is a constant.
    #[inline(always)]
    pub(crate) fn append_inlined(&mut self, entry: NewEntry, payload: &[&[u8]]) -> EntryLocation {
        let len = payload.iter().map(|piece| piece.len()).sum::<usize>();
        assert!(len <= self.geometry.payload_max(), "an entry of {len} bytes does not fit into a journal file");
        let reserved = self.reserve(ENTRY_HEADER_LEN + len, ENTRY_HEADER_LEN + len);
        let position = self.push(&entry, len, |open, header| open.push(&header, payload));
        EntryLocation { position, ..reserved }
    }

    /// Returns whether a batch of `len` bytes should use [`Self::reserve_zero_copy`] and [`Self::push_zero_copy`].
    pub fn is_zero_copy(&self, len: usize) -> bool {
        len >= self.geometry.zero_copy_bytes
    }

    /// Reserves space for a batch of `len` bytes. The caller must first check [`Self::has_capacity`], and must call
    /// [`Self::push_zero_copy`] before any other append.
    pub fn reserve_zero_copy(&mut self, len: usize) -> EntryLocation {
        self.reserve(self.geometry.entry_len(len), ENTRY_HEADER_LEN + self.zero_copy_overhead())
    }

    /// Like [`Self::reserve_zero_copy`], for one fragment. Repeating the call changes nothing.
    pub(crate) fn reserve_fragment(&mut self) -> EntryLocation {
        let len = ENTRY_HEADER_LEN + self.geometry.block + self.geometry.fragment_bytes();
        self.reserve(len, ENTRY_HEADER_LEN + self.zero_copy_overhead())
    }

    /// Appends the reserved batch, located at `position` in its segment. Its pieces must be split at segment block
    /// boundaries and must not change afterwards. Returns its position in the journal file.
    pub fn push_zero_copy(&mut self, entry: &NewEntry, position: u64, batch: &[Bytes]) -> u32 {
        let len = batch.iter().map(Bytes::len).sum::<usize>();
        self.push(entry, len, |open, header| open.push_zero_copy(header, position, batch))
    }

    /// Ensures that the open commit fits an entry of `len` bytes, `copied` of which go into its buffer.
    #[inline]
    fn reserve(&mut self, len: usize, copied: usize) -> EntryLocation {
        match &self.open {
            _ if self.failed => EntryLocation { sequence: self.next_sequence, ordinal: self.next_ordinal, position: 0 },
            Some(open) if open.fits(len, copied) => {
                EntryLocation { sequence: open.sequence, ordinal: open.ordinal, position: 0 }
            }
            _ => self.reserve_in_new_commit(len, copied),
        }
    }

    #[inline(never)]
    fn reserve_in_new_commit(&mut self, len: usize, copied: usize) -> EntryLocation {
        self.seal_open_commit();
        let block = self.geometry.block as u64;
        let place = self.place((COMMIT_HEADER_LEN + len).next_multiple_of(block as usize) as u64, block);
        let sequence = self.next_sequence;
        self.open_commit(place, len, copied);
        EntryLocation { sequence, ordinal: place.ordinal, position: 0 }
    }

    #[inline(always)]
    fn push(&mut self, entry: &NewEntry, len: usize, push: impl FnOnce(&mut PendingCommit, EntryHeader) -> u32) -> u32 {
        if self.failed {
            return 0;
        }

        let open = self.open.as_mut().expect("space was reserved");
        let before = open.write_len();
        open.require(entry.level);

        let header = entry.header(len, open.sequence, self.incarnation);
        let position = push(open, header);
        self.unwritten_bytes += open.write_len() - before;
        position
    }

    /// Locates a commit of `len` bytes, rolling to the next file unless `spare` bytes would remain.
    fn place(&mut self, len: u64, spare: u64) -> CommitLocation {
        let file_len = self.geometry.file_len;
        let at = match self.position {
            Some(at) if at.offset + len + spare <= file_len => at,
            _ => {
                let ordinal = self.next_ordinal;
                self.next_ordinal += 1;
                self.is_ending_file = false;
                Position { ordinal, slot: self.ring.begin(ordinal), offset: self.geometry.block as u64 }
            }
        };

        self.position = Some(at);
        CommitLocation {
            ordinal: at.ordinal,
            slot: at.slot,
            offset: at.offset,
            available: file_len - at.offset - spare,
        }
    }

    fn open_commit(&mut self, place: CommitLocation, first: usize, copied: usize) {
        assert!(self.open.is_none(), "one commit is open at a time");
        let open = PendingCommit::open(&mut self.pool, self.geometry.block, self.next_sequence, place, first, copied);
        self.unwritten_bytes += open.write_len();
        self.next_sequence += 1;
        self.open = Some(open);
    }

    /// Queues the open commit for submission.
    fn seal_open_commit(&mut self) {
        let Some(open) = self.open.take() else { return };
        let at = self.position.as_mut().expect("an open commit has a position");
        assert_eq!(at.ordinal, open.ordinal, "a commit is closed before the next is opened");
        at.offset += open.blocks_len();
        self.ring.add_bytes(open.ordinal, open.blocks_len());
        self.sealed.push_back(open);
    }

    /// Makes the next commit start a new file, so that the current one can be released.
    pub fn roll_file(&mut self) {
        self.seal_open_commit();
        self.position = None;
    }

    /// Submits pending commits until `depth` are in flight. Call at the end of each iteration and after completions.
    pub fn submit_pending(&mut self, now: Instant, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.failed {
            return;
        }
        if self.open.is_some() || !self.sealed.is_empty() {
            self.last_submit = now;
        }

        // Even with nothing to write: producers may be blocked waiting for a file.
        if !self.closed {
            self.ring.prepare_ahead(now, self.checkpoint_generation, ids, actions);
            if (self.is_ending_file || self.ring.must_erase_newest()) && self.ring.has_free(1) {
                self.roll_file();
                self.open_closing();

                // Its place reaches the last block, so it must take no entries.
                self.seal_open_commit();
            }
        }

        if now < self.commit_times.any {
            return;
        }
        self.commit_times.any = Instant::ZERO;

        while self.writes.len() < self.geometry.depth {
            if self.sealed.is_empty() {
                if self.open.is_none() || self.should_gather(now) {
                    break;
                }
                self.seal_open_commit();
            }
            let Some(pending) = self.sealed.pop_front() else { break };
            self.submit(pending, metadata_offset, ids, actions);
        }
    }

    /// Returns whether the open commit should wait for more entries.
    #[inline]
    fn should_gather(&mut self, now: Instant) -> bool {
        let open = self.open.as_mut().expect("a commit is open");

        // On a device that is short of operations, only a large commit goes early.
        let is_early = now < self.commit_times.small && open.write_len() < LARGE_COMMIT_BYTES;
        if !is_early && open.write_len() >= self.geometry.batch_bytes {
            return false;
        }

        // Group commit: let a small commit grow until the writes in flight complete.
        if !self.writes.is_empty() {
            return true;
        }
        if is_early && !open.is_empty() {
            open.linger_deadline = Some(self.commit_times.small);
            return true;
        }

        // A commit on which no acknowledgement depends can linger.
        if open.durable || open.awaited || open.is_empty() {
            return false;
        }
        now < *open.linger_deadline.get_or_insert(now + LINGER)
    }

    /// Completes a commit's headers and starts its write.
    fn submit(&mut self, pending: PendingCommit, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        let PendingCommit { sequence, ordinal, slot, offset, durable, .. } = pending;
        let has_entries = !pending.is_empty();
        let write_len = pending.write_len();
        assert_eq!(sequence, self.submitted_sequence() + 1, "commits are submitted in order");
        assert!(self.durable < sequence, "a commit is not durable before it is written");

        // `finish` fills in the fields that describe the entries.
        let header = CommitHeader {
            flags: if has_entries { 0 } else { FLAG_CLOSING },
            entries: 0,
            ordinal,
            incarnation: self.incarnation,
            sequence,
            durable_sequence: self.durable,
            metadata_offset,
            predecessor: self.predecessor,
            body_len: 0,
            entry_headers_crc: 0,
            checkpoint_generation: self.checkpoint_generation,
            slots: self.ring.slots(),
            tag: self.geometry.commit_tag(self.incarnation),
        };
        let file_header = if pending.starts_file() { Some(self.file_header(slot, ordinal, sequence)) } else { None };
        let (memory, data, crc) = pending.finish(header, file_header);
        self.predecessor = crc;

        let op = ids.op();
        let step = Step::Write { file: self.ring.file(slot), offset, data, durable };
        actions.push(Action::Io { op, steps: [step].into() });

        self.writes.push((op, sequence));
        self.submitted_bytes += write_len as u64;
        self.awaiting_sync += usize::from(durable);
        self.commits.push_back(Commit {
            sequence,
            ordinal,
            slot,
            state: CommitState::InFlight,
            awaiting_sync: durable,
            durable_write: durable,
            has_entries,
            mark: self.durable,
            write_len,
            memory: Some(memory),
        });
    }

    /// Returns the header of the file whose first commit, `first_sequence`, is about to be submitted.
    fn file_header(&self, slot: u32, ordinal: u64, first_sequence: u64) -> FileHeader {
        FileHeader {
            kind: self.geometry.kind,
            slot,
            ordinal,
            incarnation: self.incarnation,
            first_sequence,
            predecessor: self.predecessor,
            block: self.geometry.block as u32,
            previous_end: self.previous_end,
            file_len: self.geometry.file_len,
            durable_sequence: self.durable,
            first_needed: self.ring.first_needed().unwrap_or(ordinal).min(ordinal),
            shard: self.geometry.id.shard.into(),
            slots: self.ring.slots(),
            directory: self.geometry.directory,
        }
    }

    /// Handles an I/O completion and returns whether it belonged to this journal. Errors are fatal.
    pub fn completed(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) -> Result<bool, JournalError> {
        if let Some(index) = self.writes.iter().position(|&(write, _)| write == op) {
            let (_, sequence) = self.writes.swap_remove(index);
            self.write_completed(sequence, result)?;
        } else if let Some(syncing) = self.syncing.take_if(|syncing| syncing.op == op) {
            self.sync_completed(&syncing, result)?;
        } else if let Some(outcome) = self.ring.completed(op, result, ids, actions) {
            self.failed |= outcome.is_err();
            return outcome.map(|()| true);
        } else {
            return Ok(false);
        }

        if !self.failed {
            self.advance();
            self.sync_if_needed(ids, actions);
        }
        Ok(true)
    }

    fn write_completed(&mut self, sequence: u64, result: &Result<Vec<Bytes>, IoError>) -> Result<(), JournalError> {
        let index = (sequence - self.durable - 1) as usize;
        let commit = &mut self.commits[index];
        assert!(commit.sequence == sequence && commit.state == CommitState::InFlight, "a write completes once");
        if let Err(error) = result {
            self.failed = true;
            let path = self.geometry.path(commit.slot);
            return Err(JournalError { path, context: "writing", error: error.clone() });
        }

        commit.state = if commit.durable_write { CommitState::Durable } else { CommitState::Written };
        if commit.durable_write {
            self.marked_durable = self.marked_durable.max(commit.mark);
        }

        self.unwritten_bytes -= commit.write_len;
        if let Some(memory) = commit.memory.take() {
            self.pool.recycle(memory);
        }
        Ok(())
    }

    fn sync_completed(&mut self, sync: &PendingSync, result: &Result<Vec<Bytes>, IoError>) -> Result<(), JournalError> {
        if let Err(error) = result {
            self.failed = true;
            let path = self.geometry.path(sync.slot);
            return Err(JournalError { path, context: "syncing", error: error.clone() });
        }

        for commit in self.commits.iter_mut().take_while(|commit| commit.sequence <= sync.upto) {
            assert_ne!(commit.state, CommitState::InFlight, "a sync follows the writes that it covers");
            commit.state = CommitState::Durable;
            self.marked_durable = self.marked_durable.max(commit.mark);
        }
        Ok(())
    }

    /// Advances the written and durable sequences.
    fn advance(&mut self) {
        while let Some(commit) = self.commits.get((self.written - self.durable) as usize)
            && commit.state != CommitState::InFlight
        {
            self.written = commit.sequence;
        }
        while self.durable < self.written
            && let Some(commit) = self.commits.pop_front_if(|commit| commit.state == CommitState::Durable)
        {
            self.durable = commit.sequence;
            self.durable_ordinal = commit.ordinal;
            self.awaiting_sync -= usize::from(commit.awaiting_sync);
            if commit.has_entries {
                self.durable_entries = commit.sequence;
            }
        }

        assert!(self.durable <= self.written && self.written < self.next_sequence, "the sequences stay in order");
        self.ring.reclaim(self.durable_ordinal, self.first_ordinal);
    }

    /// Submits a sync if the written prefix contains a commit awaiting durability, or too many unsynced commits.
    fn sync_if_needed(&mut self, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.syncing.is_some() || self.written == self.durable {
            return;
        }

        let unsynced = (self.written - self.durable) as usize;
        let is_awaited = self.commits.iter().take(unsynced).any(|commit| commit.awaiting_sync);
        let is_due = if is_awaited { self.awaiting_sync > 0 } else { unsynced >= UNSYNCED_COMMITS_MAX };
        if !is_due {
            return;
        }

        let mut slots: Vec<u32> = Vec::new();
        for commit in self.commits.iter().take(unsynced).filter(|commit| commit.state == CommitState::Written) {
            if !slots.contains(&commit.slot) {
                slots.push(commit.slot);
            }
        }

        let Some(&slot) = slots.first() else { return };
        let steps = slots.iter().map(|&slot| Step::Sync { file: self.ring.file(slot) }).collect();
        let op = ids.op();
        self.syncing = Some(PendingSync { op, upto: self.written, slot });
        actions.push(Action::Io { op, steps });
    }

    /// Requests durability for everything appended so far and returns the sequence to wait for. Buffered entries are
    /// written by the next [`Self::submit_pending`].
    pub fn request_sync(&mut self, ids: &mut Ids, actions: &mut Vec<Action>) -> u64 {
        for pending in self.sealed.iter_mut().chain(self.open.as_mut()) {
            pending.durable = true;
        }

        // Without a later durable write, the last submitted commit must trigger the sync.
        if self.sealed.is_empty()
            && self.open.is_none()
            && let Some(last) = self.commits.back_mut()
        {
            self.awaiting_sync += usize::from(!last.awaiting_sync);
            last.awaiting_sync = true;
        }

        if !self.failed {
            self.sync_if_needed(ids, actions);
        }
        self.next_sequence - 1
    }

    /// Releases the files below `ordinal`. Call once the checkpoint covering them is durable. They are recycled when a
    /// later file holds a durable commit.
    pub fn release(&mut self, ordinal: u64) {
        assert!(ordinal <= self.next_ordinal, "cannot release a future ordinal");
        self.ring.release(ordinal, self.durable_ordinal);
        self.ring.reclaim(self.durable_ordinal, self.first_ordinal);
    }

    /// Keeps the `needed` files for a checkpoint whose replay starts at `first_ordinal`, beyond its [`Self::release`]. Returns the
    /// ordinal and slot of the earlier ones that are in the ring, and those that are archived.
    pub(crate) fn begin_checkpoint(&mut self, first_ordinal: u64, needed: &FileSet) -> (Vec<(u64, u32)>, FileSet) {
        self.ring.archiver.begin_checkpoint(needed);
        let is_kept = |&(ordinal, _): &(u64, u32)| ordinal < first_ordinal && needed.contains(self.id(), ordinal);
        (self.ring.files().filter(is_kept).collect(), self.ring.archiver.archive.available(needed))
    }

    /// Keeps the archived `files` of a log that was taken over, until a checkpoint that begins later does not need them.
    pub(crate) fn claim(&mut self, files: &FileSet) {
        self.ring.archiver.claim(files);
    }

    /// Records a durable checkpoint or snapshot generation in future commits. Call before [`Self::release`], so that
    /// recovery can detect the loss of that checkpoint.
    pub fn set_checkpoint_generation(&mut self, generation: u64) {
        self.checkpoint_generation = u32::try_from(generation).unwrap_or(u32::MAX);
    }

    /// Whether the ring is short of files because there was no space for another one.
    #[inline]
    pub fn is_low_on_files(&self) -> bool {
        self.ring.is_low_on_files()
    }

    /// Returns when [`Self::close_if_idle`] or [`Self::submit_pending`] must next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let prepare = if self.failed || self.closed { None } else { self.ring.next_deadline() };
        // An in-flight write triggers the next submission when it completes.
        let linger = match &self.open {
            _ if self.commit_times.any > Instant::ZERO && !self.failed => Some(self.commit_times.any),
            Some(open) if self.writes.is_empty() => open.linger_deadline,
            _ => None,
        };
        Instant::earliest([self.closing_due(), prepare, linger])
    }

    fn closing_due(&self) -> Option<Instant> {
        self.needs_closing_commit().then_some(self.last_submit + self.close_after)
    }

    /// Returns whether the journal is idle with durable entries that no durability mark on disk covers.
    fn needs_closing_commit(&self) -> bool {
        !self.failed && self.is_idle() && self.marked_durable < self.durable_entries && self.has_block()
    }

    /// Whether a commit of one block fits, here or in a free file.
    fn has_block(&self) -> bool {
        let len = self.geometry.block as u64;
        self.position.is_some_and(|at| at.offset + len <= self.geometry.file_len) || self.ring.free() > 0
    }

    /// Writes a closing commit when the journal has been idle for long enough and needs one.
    #[inline]
    pub fn close_if_idle(&mut self, now: Instant, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.closing_due().is_some_and(|deadline| deadline <= now) {
            self.write_closing(now, metadata_offset, ids, actions);
        }
    }

    /// Closes the journal for a clean shutdown, writing a closing commit if needed. Call repeatedly until it returns
    /// true, which means that no I/O is in flight and no further file will be prepared.
    pub fn close(&mut self, now: Instant, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) -> bool {
        if self.needs_closing_commit() {
            self.write_closing(now, metadata_offset, ids, actions);
        }
        self.closed = !self.failed && self.is_idle() && !self.ring.is_preparing();
        self.closed
    }

    /// Writes an empty commit if the journal is idle and has room, to find out how long that takes.
    pub(crate) fn probe(&mut self, now: Instant, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        if !self.closed && self.is_idle() && self.has_capacity(0) {
            self.write_closing(now, metadata_offset, ids, actions);
        }
    }

    fn write_closing(&mut self, now: Instant, metadata_offset: u64, ids: &mut Ids, actions: &mut Vec<Action>) {
        self.open_closing();
        self.submit_pending(now, metadata_offset, ids, actions);
    }

    #[cold]
    fn open_closing(&mut self) {
        // Each file keeps its last block for this.
        let place = self.place(self.geometry.block as u64, 0);
        self.open_commit(place, 0, 0);
        self.open.as_mut().expect("a commit was just opened").durable = true;
    }
}
