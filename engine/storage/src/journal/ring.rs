//! Journal file allocation and recycling.
//!
//! A file is used only after it is prepared: allocated and synced, along with its directory. It becomes free again once it
//! is released, the backlog does not need it, *and* a commit in a later file is durable.
//!
//! A free file that the ring no longer needs is *retired*: shortened to its header block. It is not removed, because the
//! file counts in the other headers and in the superblock would then report it as lost. Such a file is always either of
//! full length or has a retired header, on disk as well as after a power loss.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, IoError, LogLevel, Mark, OpId, OpenMode, Step, StorageTask, is_transient};
use corelog_base::types::{Instant, Micros};
use corelog_wire::buffer::{ALIGN, AlignedBuf};
use smallvec::smallvec;

use super::demand::{Demand, PeakDemand};
use super::format::RetiredHeader;
use super::{Geometry, JournalError, JournalKind, PREPARE_RETRY, SLOTS_MAX};

/// Size of each write when zero-filling a file.
const ZERO_FILL_BYTES: usize = 1 << 20;

/// Rotation needs a full file, an active file and the reserve.
const ROTATION_FILES_MIN: usize = 3;

/// The disk space that is left for copying the backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BacklogSpace {
    Enough,
    /// The files that the backlog frees are retired at once.
    Short,
    /// A copy has failed for lack of space, which another process may have taken.
    Exhausted,
}

/// State of one file of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    Missing,
    /// Open, but possibly not fully prepared.
    Unprepared(FileId),
    /// Being prepared or retired.
    Preparing(FileId),
    /// Open and prepared; either free or in use.
    Ready(FileId),
    /// Open, and durably shortened to a retired header.
    Retired(FileId),
}

/// One use of a file, from its first commit to its recycling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileUse {
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    /// The bytes of commits in it, whole blocks, without the file header.
    pub(super) bytes: u64,
}

/// The ring's operation in flight.
#[derive(Clone, Copy, Debug)]
struct Preparing {
    op: OpId,
    slot: u32,
    file: FileId,
    /// Whether the file existed before this preparation.
    was_open: bool,
    task: Task,
}

/// The purpose of the ring's operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Prepare,
    /// Preparation failed and the partial file is being removed.
    Remove,
    Retire,
}

/// The files of one journal.
#[derive(Debug)]
pub(super) struct Ring {
    geometry: Geometry,
    slots: Vec<Slot>,
    /// Lower bound of [`Self::slots`], which must not fall while a file is retired or prepared again.
    counted: u32,
    /// The slots of the free files, in the order of their reuse.
    free: VecDeque<u32>,
    in_use: VecDeque<FileUse>,
    /// Files with a lower ordinal are covered by a durable checkpoint.
    released_below: u64,
    /// The released files from this ordinal on are kept for that checkpoint's backlog.
    retained_from: u64,
    /// Files in addition to `files_max` that the ring may have for the backlog.
    extension: usize,
    /// Whether the ring may have files that only a backlog needed.
    was_extended: bool,
    space: BacklogSpace,
    preparing: Option<Preparing>,
    /// A preparation has just failed. The next poll, which knows the time, turns this into `prepare_retry_at`.
    out_of_space: bool,
    prepare_retry_at: Instant,
    /// Whether new files may be created.
    may_grow: bool,
    /// Number of free files, besides the reserve, that a fragmented batch waits for.
    requested: usize,
    /// Files in addition to `files_max` that extend the reserve, and the number that is wanted.
    extra_reserve: usize,
    pub(super) extra_reserve_wanted: usize,
    demand: PeakDemand,
}

impl Ring {
    /// Creates a ring from recovered state. `in_use` is sorted by ordinal; all other ready files are free. `backlog`
    /// has the ordinals of the files that are kept only for the backlog, up to the first one that recovery has scanned.
    pub(super) fn new(geometry: Geometry, slots: Vec<Slot>, in_use: VecDeque<FileUse>, backlog: Range<u64>) -> Self {
        assert!(in_use.iter().zip(in_use.iter().skip(1)).all(|(a, b)| a.ordinal < b.ordinal), "files by ordinal");

        let mut free = VecDeque::new();
        for (slot, state) in (0u32..).zip(&slots) {
            if matches!(state, Slot::Ready(_)) && in_use.iter().all(|used| used.slot != slot) {
                free.push_back(slot);
            }
        }

        Self {
            geometry,
            slots,
            counted: 0,
            free,
            in_use,
            released_below: backlog.end,
            retained_from: backlog.start,
            extension: 0,
            was_extended: !backlog.is_empty(),
            space: BacklogSpace::Enough,
            preparing: None,
            out_of_space: false,
            prepare_retry_at: Instant::ZERO,
            may_grow: true,
            requested: 0,
            extra_reserve: 0,
            extra_reserve_wanted: 0,
            demand: PeakDemand::default(),
        }
    }

    /// Returns the number of consecutive slots, from 0, whose files durably exist.
    pub(super) fn slots(&self) -> u32 {
        let later = self.slots[self.counted as usize..].iter();
        self.counted + later.take_while(|slot| matches!(slot, Slot::Ready(_) | Slot::Retired(_))).count() as u32
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    /// Returns the number of files that are free, or will be once a commit in a later file is durable, without the extra
    /// reserve.
    pub(super) fn spare(&self) -> usize {
        let last = self.in_use.len().saturating_sub(1);
        let released = self.in_use.iter().take(last).take_while(|used| used.ordinal < self.retained_from).count();
        (self.free.len() + released).saturating_sub(self.extra_reserve)
    }

    /// Returns the unused bytes of the newest file and the spare ones, without the reserve.
    pub(super) fn prepared_bytes(&self) -> u64 {
        let file_len = self.geometry.file_len;
        let in_newest = self.in_use.back().map_or(0, |used| file_len.saturating_sub(used.bytes));
        (self.spare() as u64 * file_len + in_newest).saturating_sub(file_len)
    }

    /// Returns whether `files` can be used now without taking the reserve.
    pub(super) fn has_free(&self, files: usize) -> bool {
        self.free() >= files && self.spare() > files
    }

    /// Grows the ring until it can have `files` free besides the active file and the reserve. Returns false if that
    /// needs more than `available` bytes, or if the last attempt to add a file failed.
    pub(super) fn request_free(&mut self, files: usize, available: u64) -> bool {
        let missing = (files + 2 + self.backlog_files()).saturating_sub(self.ready()) as u64;
        if missing * self.geometry.file_len > available {
            return false;
        }

        self.requested = self.requested.max(files);
        self.demand.record(Demand { reserve: 0, batch: files });
        missing == 0 || !self.has_failed_to_grow()
    }

    /// Returns whether a fragmented batch waits for files.
    pub(super) fn awaits_files(&self) -> bool {
        self.requested > 0 && !self.has_free(self.requested)
    }

    /// Returns the number of prepared files, without the extra reserve.
    fn ready(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot, Slot::Ready(_))).count() - self.extra_reserve
    }

    /// The files in use, by ordinal.
    pub(super) fn in_use(&self) -> &VecDeque<FileUse> {
        &self.in_use
    }

    /// The first file in use that was not released.
    pub(super) fn first_needed(&self) -> Option<u64> {
        self.in_use.get(self.index_of(self.released_below)).map(|used| used.ordinal)
    }

    /// Returns the index of the first file in use with at least this ordinal.
    fn index_of(&self, ordinal: u64) -> usize {
        self.in_use.partition_point(|used| used.ordinal < ordinal)
    }

    pub(super) fn released_below(&self) -> u64 {
        self.released_below
    }

    pub(super) fn retained_from(&self) -> u64 {
        self.retained_from
    }

    /// Returns the number of files that are kept only for the backlog.
    #[inline]
    pub(super) fn backlog_files(&self) -> usize {
        if self.retained_from == self.released_below {
            return 0;
        }
        self.backlog_files_from(self.retained_from)
    }

    pub(super) fn backlog_files_from(&self, ordinal: u64) -> usize {
        self.index_of(self.released_below).saturating_sub(self.index_of(ordinal))
    }

    /// Iterates over the other files in use.
    pub(super) fn replay_files(&self) -> impl Iterator<Item = &FileUse> {
        self.in_use.iter().filter(|used| !(self.retained_from..self.released_below).contains(&used.ordinal))
    }

    /// Returns the slot of the file with `ordinal`, if it is in use.
    pub(super) fn slot_of(&self, ordinal: u64) -> Option<u32> {
        let used = self.in_use.get(self.index_of(ordinal)).filter(|used| used.ordinal == ordinal)?;
        match self.slots[used.slot as usize] {
            Slot::Ready(_) => Some(used.slot),
            Slot::Missing | Slot::Unprepared(_) | Slot::Preparing(_) | Slot::Retired(_) => None,
        }
    }

    /// See [`super::Journal::set_extension`].
    pub(super) fn set_extension(&mut self, files: usize, space: BacklogSpace) {
        self.extension = files;
        self.was_extended |= files > 0;
        self.space = space;
    }

    /// Returns the number of files up to which the ring grows now, without the extra reserve.
    fn limit(&self) -> usize {
        (self.geometry.files_max + self.extension).min(SLOTS_MAX as usize - self.extra_reserve)
    }

    fn has_failed_to_grow(&self) -> bool {
        self.out_of_space || self.prepare_retry_at > Instant::ZERO
    }

    /// Assigns `ordinal` to a free file and returns its slot. Panics if none is free.
    pub(super) fn begin(&mut self, ordinal: u64) -> u32 {
        assert!(self.in_use.back().is_none_or(|used| used.ordinal < ordinal), "ordinals must increase");
        let slot = self.free.pop_front().expect("no free journal file");
        self.in_use.push_back(FileUse { ordinal, slot, bytes: 0 });
        slot
    }

    /// Accounts for commit bytes added to a file.
    pub(super) fn add_bytes(&mut self, ordinal: u64, bytes: u64) {
        let newest = self.in_use.iter_mut().rev().find(|used| used.ordinal == ordinal);
        newest.expect("commits go to files in use").bytes += bytes;
    }

    /// The open file of a slot.
    pub(super) fn file(&self, slot: u32) -> FileId {
        match self.slots[slot as usize] {
            Slot::Ready(file) => file,
            other => panic!("journal file {slot} is used while it is {other:?}"),
        }
    }

    /// Releases all files below `ordinal`, and keeps those from `backlog_ordinal` on for reading.
    pub(super) fn release(&mut self, ordinal: u64, backlog_ordinal: u64) {
        self.released_below = self.released_below.max(ordinal);
        self.retained_from = self.retained_from.max(backlog_ordinal.min(self.released_below));
    }

    /// Frees released files older than the one holding the last durable commit.
    pub(super) fn reclaim(&mut self, durable_ordinal: u64) {
        let below = self.retained_from.min(durable_ordinal);
        while let Some(used) = self.in_use.pop_front_if(|used| used.ordinal < below) {
            self.free.push_back(used.slot);
        }
    }

    /// Frees a released file between those of the backlog.
    pub(super) fn free_unused(&mut self, ordinal: u64) {
        assert!(ordinal < self.released_below, "recovery does not replay the file");
        if let Ok(index) = self.in_use.binary_search_by_key(&ordinal, |used| used.ordinal) {
            self.free.push_back(self.in_use[index].slot);
            self.in_use.remove(index);
        }
    }

    /// Starts preparing a file if only the reserve is left. The small metadata journal grows to full size eagerly,
    /// because startup must be able to write to it on a full disk.
    pub(super) fn prepare_ahead(
        &mut self,
        now: Instant,
        checkpoint_generation: u32,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) {
        if self.out_of_space {
            self.out_of_space = false;
            self.prepare_retry_at = now + PREPARE_RETRY;
        }

        if !self.awaits_files() {
            self.requested = 0;
        }
        while self.extra_reserve < self.extra_reserve_wanted && self.ready() > ROTATION_FILES_MIN && self.spare() > 1 {
            self.extra_reserve += 1;
        }

        // Copying a backlog needs the space of the files that it frees.
        if self.space != BacklogSpace::Enough && self.was_extended {
            let demand = Demand { reserve: self.extra_reserve, batch: self.requested };
            self.retire_above(demand, checkpoint_generation, ids, actions);
        }
        if let Some(slot) = self.slot_for_copying() {
            self.retire(slot, self.file(slot), checkpoint_generation, ids, actions);
        }

        if self.preparing.is_some() || now < self.prepare_retry_at {
            return;
        }
        if !self.needs_file() {
            // Only another attempt would show that an earlier failure no longer applies.
            self.prepare_retry_at = Instant::ZERO;
            return;
        }

        let (slot, file, steps) = self.start_preparation(ids);
        let op = match self.geometry.kind {
            JournalKind::Shard => ids.op_for(StorageTask::Preparation),
            JournalKind::Metadata => ids.op(),
        };
        let was_open = !matches!(steps.first(), Some(Step::Open { .. }));
        self.preparing = Some(Preparing { op, slot, file, was_open, task: Task::Prepare });
        actions.push(Action::Io { op, steps: steps.into() });
    }

    /// Starts retiring one file if the ring has more than `files_max` and the demand of the last `delay` require.
    pub(super) fn shrink(
        &mut self,
        now: Instant,
        delay: Micros,
        checkpoint_generation: u32,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) {
        let demand = Demand { reserve: self.extra_reserve_wanted, batch: self.requested };
        let Some(peak) = self.demand.advance(now, delay, demand) else { return };
        self.extra_reserve = self.extra_reserve.min(peak.reserve);
        self.retire_above(peak, checkpoint_generation, ids, actions);
    }

    /// Starts retiring one file if the ring has more than `files_max`, the backlog and `demand` require.
    fn retire_above(&mut self, demand: Demand, checkpoint_generation: u32, ids: &mut Ids, actions: &mut Vec<Action>) {
        let for_backlog = self.extension.max(self.backlog_files());
        let needed = self.geometry.files_max.max(demand.batch + 2) + demand.reserve + for_backlog;
        if self.preparing.is_some() || self.allocated() <= needed {
            return;
        }
        if let Some((slot, file)) = self.unused_file() {
            self.retire(slot, file, checkpoint_generation, ids, actions);
        }
    }

    /// Returns a free file whose space the backlog needs to be copied at all. Producers are refused meanwhile, so only the
    /// reserve is kept.
    fn slot_for_copying(&self) -> Option<u32> {
        if self.space != BacklogSpace::Exhausted || self.preparing.is_some() {
            return None;
        }

        let wants_files = self.requested > 0 || self.extra_reserve < self.extra_reserve_wanted;
        if wants_files || self.free.len() < self.extra_reserve + 2 || self.ready() <= ROTATION_FILES_MIN {
            return None;
        }
        self.free.iter().max().copied()
    }

    fn retire(
        &mut self,
        slot: u32,
        file: FileId,
        checkpoint_generation: u32,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) {
        self.counted = self.slots();
        self.free.retain(|free| *free != slot);
        self.slots[slot as usize] = Slot::Preparing(file);

        let op = ids.op();
        self.preparing = Some(Preparing { op, slot, file, was_open: true, task: Task::Retire });
        let steps = retirement_steps(&self.geometry, slot, file, checkpoint_generation);
        actions.push(Action::Io { op, steps: steps.into() });
    }

    /// Returns a file whose loss does not block producers: an unprepared one, or else a free one.
    fn unused_file(&self) -> Option<(u32, FileId)> {
        for (slot, state) in (0u32..).zip(&self.slots) {
            // After an accepted loss, the chain may continue from a truncated file.
            if let Slot::Unprepared(file) = state
                && self.in_use.iter().all(|used| used.slot != slot)
            {
                return Some((slot, *file));
            }
        }

        // Producers need the next file and the reserve.
        if self.free.len() <= self.extra_reserve + 2 {
            return None;
        }
        let slot = *self.free.iter().max()?;
        Some((slot, self.file(slot)))
    }

    /// Returns the number of files that take disk space.
    fn allocated(&self) -> usize {
        self.slots.iter().filter(|slot| !matches!(slot, Slot::Missing | Slot::Retired(_))).count()
    }

    /// Returns the slot to prepare next, unless it is a new one. Gaps in the file count are closed first.
    fn next_unready(&self) -> Option<usize> {
        let gap = self.slots.iter().position(|slot| matches!(slot, Slot::Missing | Slot::Unprepared(_)));
        gap.or_else(|| self.slots.iter().position(|slot| matches!(slot, Slot::Retired(_))))
    }

    /// Returns whether another file is both wanted and allowed.
    fn needs_file(&self) -> bool {
        let wants_reserve = self.extra_reserve < self.extra_reserve_wanted;
        if wants_reserve && self.may_grow && self.ready() <= self.limit() {
            return true;
        }

        // Only the metadata journal grows while it still has spare files.
        let for_producers = usize::from(self.space != BacklogSpace::Exhausted);
        if self.geometry.kind == JournalKind::Shard && self.spare() > self.requested.max(for_producers) {
            return false;
        }

        let is_requested = self.requested > 0 && self.ready() < self.requested + 2 + self.backlog_files();
        is_requested || (self.ready() < self.limit() && self.may_prepare())
    }

    /// Returns whether a preparation, its cleanup or a retirement is in flight.
    pub(super) fn is_preparing(&self) -> bool {
        self.preparing.is_some()
    }

    /// Returns the disk space needed to grow to the limit.
    pub(super) fn growth_bytes(&self) -> u64 {
        (self.limit() + self.extra_reserve).saturating_sub(self.allocated()) as u64 * self.geometry.file_len
    }

    /// Like [`Self::growth_bytes`], without the files of the backlog, which has its own rule for disk space.
    pub(super) fn base_growth_bytes(&self) -> u64 {
        (self.geometry.files_max + self.extra_reserve).saturating_sub(self.allocated()) as u64 * self.geometry.file_len
    }

    /// Preparation is allowed if growth is, if the file already exists, or if rotation requires it.
    fn may_prepare(&self) -> bool {
        if self.may_grow {
            return true;
        }
        let unready = self.slots.iter().find(|slot| !matches!(slot, Slot::Ready(_) | Slot::Retired(_)));
        !self.can_rotate() || matches!(unready, Some(Slot::Unprepared(_)))
    }

    /// Whether there are enough files to free one while the next is filled.
    fn can_rotate(&self) -> bool {
        self.ready() >= ROTATION_FILES_MIN
    }

    /// Returns whether lack of disk space leaves too few files to rotate.
    pub(super) fn is_stuck(&self) -> bool {
        !self.can_rotate() && self.is_low_on_files()
    }

    /// Returns whether disk space permits another file, and the last attempt to add one has not failed.
    pub(super) fn can_grow(&self) -> bool {
        self.may_grow && !self.has_failed_to_grow()
    }

    pub(super) fn set_may_grow(&mut self, may_grow: bool) {
        self.may_grow = may_grow;
    }

    /// Returns whether lack of disk space, or a backlog at its limit, prevents preparing a needed file.
    pub(super) fn is_low_on_files(&self) -> bool {
        let is_at_limit = || self.backlog_files() > 0 && self.ready() >= self.limit();
        self.spare() < 2 && (self.has_failed_to_grow() || !self.may_prepare() || is_at_limit())
    }

    /// Returns the time of the next preparation retry, if one is needed.
    pub(super) fn prepare_retry_at(&self) -> Option<Instant> {
        let must_retry = self.is_low_on_files() && self.preparing.is_none() && self.needs_file();
        must_retry.then_some(self.prepare_retry_at)
    }

    /// Marks the next slot as being prepared and returns the I/O steps.
    pub(super) fn start_preparation(&mut self, ids: &mut Ids) -> (u32, FileId, Vec<Step>) {
        self.counted = self.slots();
        let index = self.next_unready().unwrap_or_else(|| {
            self.slots.push(Slot::Missing);
            self.slots.len() - 1
        });
        let slot = index as u32;

        let opened = match self.slots[index] {
            Slot::Unprepared(file) | Slot::Retired(file) => Some(file),
            _ => None,
        };
        let file = opened.unwrap_or_else(|| ids.file());
        self.slots[index] = Slot::Preparing(file);
        (slot, file, preparation_steps(&self.geometry, slot, file, opened.is_some()))
    }

    pub(super) fn finish_preparation(&mut self, slot: u32) {
        let Slot::Preparing(file) = self.slots[slot as usize] else { panic!("journal file {slot} was not prepared") };
        self.slots[slot as usize] = Slot::Ready(file);
        self.free.push_back(slot);
        self.counted = self.slots();
        self.prepare_retry_at = Instant::ZERO;
    }

    /// Records a failed preparation. The next attempt starts over.
    pub(super) fn abort_preparation(&mut self, slot: u32, opened: Option<FileId>) {
        self.slots[slot as usize] = opened.map_or(Slot::Missing, Slot::Unprepared);
    }

    /// Handles the completion of a preparation or retirement. Returns `None` for any other operation.
    pub(super) fn completed(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) -> Option<Result<(), JournalError>> {
        let preparing = self.preparing.filter(|preparing| preparing.op == op)?;
        self.preparing = None;

        let path = self.geometry.path(preparing.slot);
        match (preparing.task, result) {
            (Task::Prepare, Ok(_)) => self.finish_preparation(preparing.slot),
            (Task::Remove, Ok(_)) => {}
            (Task::Retire, Ok(_)) => {
                self.slots[preparing.slot as usize] = Slot::Retired(preparing.file);
                actions.push(Action::Mark(Mark::JournalFileRetired));
                let message = alloc::format!("retired journal file {path}; {} files remain", self.allocated());
                actions.push(Action::Log { level: LogLevel::Info, message });
            }
            (Task::Retire, Err(error)) => {
                // The file holds nothing that is needed, and is rewritten before its next use.
                self.slots[preparing.slot as usize] = Slot::Unprepared(preparing.file);
                self.demand = PeakDemand::default();
                self.was_extended = false;
                let message = alloc::format!("cannot retire journal file {path}: {error}; retrying later");
                actions.push(Action::Log { level: LogLevel::Warn, message });
            }
            (Task::Remove, Err(error)) => {
                // Harmless: the next attempt prepares that file.
                let message = alloc::format!("cannot remove partial journal file {path}: {error}");
                actions.push(Action::Log { level: LogLevel::Warn, message });
            }
            (Task::Prepare, Err(error)) if error.step == 0 || is_transient(error) => {
                let message =
                    alloc::format!("cannot add journal file {path}: {error}; continuing with {} files", self.ready());
                actions.push(Action::Log { level: LogLevel::Warn, message });
                self.out_of_space = true;
                self.remove_unfinished(preparing, error.step, ids, actions);
            }
            (Task::Prepare, Err(error)) => {
                return Some(Err(JournalError { path, context: "preparing", error: error.clone() }));
            }
        }
        Some(Ok(()))
    }

    /// Cleans up after a preparation that failed at step `at_step`, so that a partial file takes no disk space.
    fn remove_unfinished(&mut self, failed: Preparing, at_step: usize, ids: &mut Ids, actions: &mut Vec<Action>) {
        if failed.was_open {
            // Keep a pre-existing file: headers may include it in their file count.
            self.slots[failed.slot as usize] = Slot::Unprepared(failed.file);
            return;
        }

        self.slots[failed.slot as usize] = Slot::Missing;
        let mut steps = Vec::new();
        if at_step > 0 {
            steps.push(Step::Close { file: failed.file });
        }
        steps.push(Step::RemoveFile { path: self.geometry.path(failed.slot) });
        steps.push(Step::SyncDir { path: self.geometry.dir.clone() });
        let op = ids.op();
        self.preparing = Some(Preparing { op, task: Task::Remove, ..failed });
        actions.push(Action::Io { op, steps: steps.into() });
    }
}

/// Returns the steps that create, allocate and sync a file.
///
/// Filling a shard's file with zeros would double the writes of a growing journal, so only an old header is erased. The
/// metadata journal is small, and its commits then never wait for the file system's own journal.
fn preparation_steps(geometry: &Geometry, slot: u32, file: FileId, is_open: bool) -> Vec<Step> {
    let zeroed_len = match geometry.kind {
        JournalKind::Metadata => geometry.file_len,
        JournalKind::Shard if is_open => geometry.block as u64,
        JournalKind::Shard => 0,
    };
    let piece = ZERO_FILL_BYTES.min(zeroed_len as usize).max(geometry.block);
    let mut zeros = AlignedBuf::with_capacity_and_align(piece, geometry.block.max(ALIGN));
    zeros.pad_with_zeros_to(piece);
    let zeros = zeros.freeze();

    let mut steps = Vec::new();
    if !is_open {
        steps.push(Step::Open { file, path: geometry.path(slot), mode: OpenMode::JOURNAL });
    }
    steps.push(Step::Allocate { file, len: geometry.file_len });
    if is_open {
        // The file may have a retired header, which must stay until the full length is durable.
        steps.push(Step::Sync { file });
    }
    for offset in (0..zeroed_len).step_by(piece) {
        let len = (zeroed_len - offset).min(piece as u64) as usize;
        steps.push(Step::Write { file, offset, data: smallvec![zeros.slice(..len)], durable: false });
    }
    steps.push(Step::Sync { file });
    steps.push(Step::SyncDir { path: geometry.dir.clone() });
    steps
}

/// Returns the steps that shorten a file to a retired header. The header is durable before the file is short.
fn retirement_steps(geometry: &Geometry, slot: u32, file: FileId, checkpoint_generation: u32) -> Vec<Step> {
    let Geometry { kind, directory, block, .. } = *geometry;
    let shard = geometry.id.shard.into();
    let mut header = AlignedBuf::with_capacity_and_align(block, block.max(ALIGN));
    header.extend_from_slice(&RetiredHeader { kind, slot, checkpoint_generation, shard, directory }.encode());
    header.pad_with_zeros_to(block);

    Vec::from([
        Step::Write { file, offset: 0, data: smallvec![header.freeze()], durable: true },
        Step::SetLen { file, len: block as u64 },
        Step::Sync { file },
        // The name of a file whose preparation failed may still be volatile.
        Step::SyncDir { path: geometry.dir.clone() },
    ])
}
