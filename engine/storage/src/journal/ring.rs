//! Journal file allocation and recycling.
//!
//! A file is used only after it is prepared: allocated and synced, along with its directory. It becomes free again once it
//! is released *and* a commit in a later file is durable. If the backlog needs it then, it moves to the
//! [archive](super::archive) instead, and its slot gets a new file when the ring needs one.
//!
//! A free file that the ring no longer needs is *retired*: shortened to its header block. It is not removed, because the
//! file counts in the other headers and in the superblock would then report it as lost. Such a file is always either of
//! full length or has a retired header, on disk as well as after a power loss.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, IoError, LogLevel, Mark, OpId, OpenMode, Step, StorageTask, is_transient};
use corelog_base::types::{Instant, Micros};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use super::archiver::{Archiver, KeptFile};
use super::demand::{Demand, PeakDemand};
use super::format::RetiredHeader;
use super::{Geometry, JournalError, JournalKind, PREPARE_RETRY, SLOTS_MAX};

/// Rotation needs a full file, an active file and the reserve.
const ROTATION_FILES_MIN: usize = 3;

/// The room that the backlog has left, on the disk and within its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BacklogSpace {
    Enough,
    /// The ring gets a new file only for each one that the backlog gives up, so appends wait for the copier.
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
    /// Its file is not available to the ring: it is being archived, or it is archived and still in use.
    Leaving,
    /// Its file is archived, and it has a durable marker instead.
    Vacant,
}

impl Slot {
    fn is_ready(self) -> bool {
        matches!(self, Self::Ready(_))
    }

    fn is_allocated(self) -> bool {
        matches!(self, Self::Ready(_) | Self::Unprepared(_) | Self::Preparing(_))
    }

    /// Returns whether recovery would find the slot complete.
    fn is_counted(self) -> bool {
        matches!(self, Self::Ready(_) | Self::Retired(_) | Self::Leaving | Self::Vacant)
    }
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
    /// A free file is retired and prepared again.
    Erase,
    /// Preparation failed and the partial file is being removed.
    Remove,
    Retire,
}

/// The files of one journal.
#[derive(Debug)]
pub(super) struct Ring {
    geometry: Geometry,
    slots: Vec<Slot>,
    /// The number of ready slots, and of those that are ready, unprepared or being prepared.
    ready: usize,
    allocated: usize,
    /// The ordinal in each vacancy marker, by slot.
    markers: BTreeMap<u32, u64>,
    pub(super) archiver: Archiver,
    /// The archiver's operation in flight. It excludes `preparing`.
    archiving: Option<OpId>,
    /// The last operation was the archiver's, so a preparation goes first.
    has_just_archived: bool,
    /// For each slot whose file is not blank, the lowest ordinal of which it may have bytes; 0 if that is unknown.
    oldest_contents: BTreeMap<u32, u64>,
    /// Whether the newest file had such contents when its use began.
    pub(super) is_newest_recycled: bool,
    /// Files with contents below this ordinal are erased once they are free. 0 if there are none.
    erase_below: u64,
    /// Lower bound of [`Self::slots`], which must not fall while a file is retired or prepared again.
    counted: u32,
    /// The slots of the free files, in the order of their reuse.
    free: VecDeque<u32>,
    in_use: VecDeque<FileUse>,
    /// Files with a lower ordinal are covered by a durable checkpoint.
    released_below: u64,
    /// Files in addition to `files_max` that the ring may have while write-back defers.
    extension: usize,
    /// Unless there is enough space, the limit on the files of the ring and the backlog together.
    total_max: usize,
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
    /// Creates a ring from recovered state. `in_use` is sorted by ordinal; all other ready files are free.
    pub(super) fn new(
        geometry: Geometry,
        slots: Vec<Slot>,
        markers: BTreeMap<u32, u64>,
        in_use: VecDeque<FileUse>,
        released_below: u64,
        archiver: Archiver,
    ) -> Self {
        assert!(in_use.iter().zip(in_use.iter().skip(1)).all(|(a, b)| a.ordinal < b.ordinal), "files by ordinal");
        let is_prepared = |used: &FileUse| matches!(slots[used.slot as usize], Slot::Ready(_) | Slot::Leaving);
        assert!(in_use.iter().all(is_prepared), "a file in use needs no preparation, which would make it free");

        let mut free = VecDeque::new();
        let mut oldest_contents = BTreeMap::new();
        for (slot, state) in (0u32..).zip(&slots) {
            if state.is_allocated() {
                oldest_contents.insert(slot, 0);
            }
            if matches!(state, Slot::Ready(_)) && in_use.iter().all(|used| used.slot != slot) {
                free.push_back(slot);
            }
        }

        Self {
            geometry,
            ready: slots.iter().filter(|slot| slot.is_ready()).count(),
            allocated: oldest_contents.len(),
            counted: slots.iter().take_while(|slot| slot.is_counted()).count() as u32,
            slots,
            markers,
            archiver,
            archiving: None,
            has_just_archived: false,
            oldest_contents,
            is_newest_recycled: false,
            erase_below: 0,
            free,
            in_use,
            released_below,
            extension: 0,
            total_max: 0,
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
        self.counted + later.take_while(|slot| slot.is_counted()).count() as u32
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    /// Returns the number of files that are free, or will be once a commit in a later file is durable, without the extra
    /// reserve.
    pub(super) fn spare(&self) -> usize {
        let last = self.in_use.len().saturating_sub(1);
        let released = self.in_use.iter().take(last).take_while(|used| used.ordinal < self.released_below);
        let released = released.filter(|used| self.will_be_free(used)).count();
        (self.free.len() + released).saturating_sub(self.extra_reserve)
    }

    /// Returns whether a released file stays in the ring.
    #[cold]
    fn will_be_free(&self, used: &FileUse) -> bool {
        self.slots[used.slot as usize].is_ready() && !self.archiver.needs(used.ordinal)
    }

    fn set_slot(&mut self, slot: u32, state: Slot) {
        let previous = core::mem::replace(&mut self.slots[slot as usize], state);
        self.ready = self.ready + usize::from(state.is_ready()) - usize::from(previous.is_ready());
        self.allocated = self.allocated + usize::from(state.is_allocated()) - usize::from(previous.is_allocated());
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
        let missing = (files + 2).saturating_sub(self.ready()) as u64;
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
        self.ready.saturating_sub(self.extra_reserve)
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

    /// Iterates over the ordinal and slot of each file that is in use or kept, and not yet archived.
    pub(super) fn files(&self) -> impl Iterator<Item = (u64, u32)> {
        let in_use = self.in_use.iter().filter(|used| self.slots[used.slot as usize].is_ready());
        let kept = self.archiver.kept().iter().map(|kept| (kept.ordinal, kept.slot));
        kept.chain(in_use.map(|used| (used.ordinal, used.slot)))
    }

    /// See [`super::Journal::set_extension`].
    pub(super) fn set_extension(&mut self, files: usize, space: BacklogSpace) {
        if self.space == BacklogSpace::Enough {
            self.total_max = self.allocated.saturating_sub(self.extra_reserve) + self.archiver.files();
        }
        self.total_max = self.total_max.min(self.geometry.files_max.max(self.ready()) + self.archiver.files());
        self.extension = files;
        self.space = space;
    }

    /// Returns the number of files up to which the ring grows now, without the extra reserve.
    fn limit(&self) -> usize {
        let files_max = self.geometry.files_max;
        let limit = match self.space {
            BacklogSpace::Enough => files_max + self.extension,
            BacklogSpace::Short | BacklogSpace::Exhausted => {
                self.total_max.max(files_max).saturating_sub(self.archiver.files()).min(files_max)
            }
        };
        limit.min((SLOTS_MAX as usize).saturating_sub(self.extra_reserve + self.archiver.kept().len()))
    }

    fn has_failed_to_grow(&self) -> bool {
        self.out_of_space || self.prepare_retry_at > Instant::ZERO
    }

    /// Assigns `ordinal` to a free file and returns its slot. Panics if none is free.
    pub(super) fn begin(&mut self, ordinal: u64) -> u32 {
        assert!(self.in_use.back().is_none_or(|used| used.ordinal < ordinal), "ordinals must increase");
        let slot = self.free.pop_front().expect("no free journal file");
        self.in_use.push_back(FileUse { ordinal, slot, bytes: 0 });
        self.oldest_contents.entry(slot).or_insert(ordinal);
        self.is_newest_recycled = self.has_contents_below(slot, ordinal);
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

    /// Releases all files below `ordinal`, and those that only the previous checkpoint's backlog needed.
    pub(super) fn release(&mut self, ordinal: u64, durable_ordinal: u64) {
        self.released_below = self.released_below.max(ordinal);

        // The next incarnation chains from the last durable commit, if there is one.
        let anchor = if durable_ordinal == 0 { u64::MAX } else { durable_ordinal };
        for KeptFile { slot, file, .. } in self.archiver.finish_checkpoint(self.released_below.min(anchor)) {
            self.set_slot(slot, Slot::Ready(file));
            self.free.push_back(slot);
        }
    }

    /// Frees or keeps the released files older than the one holding the last durable commit. This incarnation has written
    /// those from `first_ordinal` on.
    pub(super) fn reclaim(&mut self, durable_ordinal: u64, first_ordinal: u64) {
        let below = self.released_below.min(durable_ordinal);
        while let Some(FileUse { ordinal, slot, bytes }) = self.in_use.pop_front_if(|used| used.ordinal < below) {
            match self.slots[slot as usize] {
                Slot::Leaving => self.set_slot(slot, Slot::Vacant),
                Slot::Ready(file) if self.archiver.needs(ordinal) => {
                    // The end of a recovered file is not known for certain.
                    let is_recycled = ordinal >= first_ordinal && self.has_contents_below(slot, ordinal);
                    let stale_from = is_recycled.then_some(self.geometry.block as u64 + bytes);
                    self.archiver.keep(KeptFile { ordinal, slot, file, stale_from });
                    self.set_slot(slot, Slot::Leaving);
                }
                _ => self.free.push_back(slot),
            }
        }
    }

    fn has_contents_below(&self, slot: u32, ordinal: u64) -> bool {
        self.oldest_contents.get(&slot).is_some_and(|oldest| *oldest < ordinal)
    }

    /// Returns the lowest ordinal of which a file of the ring may have bytes.
    pub(super) fn oldest_contents(&self) -> Option<u64> {
        self.oldest_contents.values().min().copied()
    }

    /// See [`super::Journal::erase_below`].
    pub(super) fn erase_below(&mut self, ordinal: u64) {
        self.erase_below = self.erase_below.max(ordinal);
    }

    /// Returns whether the newest file has contents to erase, and the next one has none.
    #[inline]
    pub(super) fn must_erase_newest(&self) -> bool {
        let is_stale = |slot| self.has_contents_below(slot, self.erase_below);
        self.erase_below > 0
            && self.in_use.back().is_some_and(|used| is_stale(used.slot))
            && self.free.front().is_some_and(|slot| !is_stale(*slot))
    }

    /// Starts discarding the contents of one unused file, if they are below `erase_below`.
    #[cold]
    fn erase(&mut self, checkpoint_generation: u32, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.oldest_contents().is_none_or(|oldest| oldest >= self.erase_below) {
            self.erase_below = 0;
            return;
        }

        // The reserve must stay available meanwhile.
        let has_spare = self.free.len() >= self.extra_reserve + 2;
        let erasable = |&slot: &u32| match self.slots[slot as usize] {
            _ if !self.has_contents_below(slot, self.erase_below)
                || self.in_use.iter().any(|used| used.slot == slot) =>
            {
                None
            }
            Slot::Ready(file) if has_spare => Some((slot, file)),
            Slot::Unprepared(file) => Some((slot, file)),
            _ => None,
        };
        let Some((slot, file)) = self.oldest_contents.keys().find_map(erasable) else { return };

        let mut steps = retirement_steps(&self.geometry, slot, file, checkpoint_generation);
        steps.extend(preparation_steps(&self.geometry, slot, file, true));
        self.submit_for_unused(Task::Erase, slot, file, steps, ids, actions);
    }

    /// Starts the archiver's next operation, unless it is the turn of a preparation.
    #[cold]
    fn poll_archiver(&mut self, now: Instant, ids: &mut Ids, actions: &mut Vec<Action>) {
        if self.is_preparing() || (self.has_just_archived && now >= self.prepare_retry_at && self.needs_file()) {
            return;
        }
        let Some(steps) = self.archiver.poll(now, &self.geometry, ids) else { return };

        let op = ids.op_for(StorageTask::Preparation);
        self.archiving = Some(op);
        self.has_just_archived = true;
        actions.push(Action::Io { op, steps: steps.into() });
    }

    fn archiver_completed(&mut self, error: Option<&IoError>, actions: &mut Vec<Action>) -> Result<(), JournalError> {
        for KeptFile { ordinal, slot, .. } in self.archiver.handle_completion(error, actions)? {
            self.set_slot(slot, Slot::Vacant);
            self.markers.insert(slot, ordinal);
            self.oldest_contents.remove(&slot);
        }

        // A removal may have made room for the file that could not be prepared.
        if error.is_none() {
            self.prepare_retry_at = Instant::ZERO;
        }
        Ok(())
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

            // On ext4, a failed allocation keeps all the space that it got, which write-back needs.
            if self.geometry.kind == JournalKind::Shard
                && !self.is_preparing()
                && let Some((slot, file)) = self.unprepared_file()
            {
                self.retire(slot, file, checkpoint_generation, ids, actions);
            }
        }

        if !self.awaits_files() {
            self.requested = 0;
        }
        while self.extra_reserve < self.extra_reserve_wanted
            && self.ready() + self.archiver.files() > ROTATION_FILES_MIN
            && self.spare() > 1
        {
            self.extra_reserve += 1;
        }

        if self.archiver.has_work() {
            self.poll_archiver(now, ids, actions);
        }
        if let Some(slot) = self.slot_for_copying() {
            self.retire(slot, self.file(slot), checkpoint_generation, ids, actions);
        }

        if self.is_preparing() || now < self.prepare_retry_at {
            return;
        }
        if !self.needs_file() {
            // Only another attempt would show that an earlier failure no longer applies.
            self.prepare_retry_at = Instant::ZERO;
            if self.erase_below > 0 {
                self.erase(checkpoint_generation, ids, actions);
            }
            return;
        }

        self.has_just_archived = false;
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

        let needed = self.geometry.files_max.max(peak.batch + 2) + peak.reserve + self.extension;
        if self.is_preparing() || self.allocated <= needed {
            return;
        }
        if let Some((slot, file)) = self.unused_file() {
            self.retire(slot, file, checkpoint_generation, ids, actions);
        }
    }

    /// Returns a free file whose space the backlog needs to be copied at all. Producers are refused meanwhile, so only the
    /// reserve is kept.
    fn slot_for_copying(&self) -> Option<u32> {
        if self.space != BacklogSpace::Exhausted || self.is_preparing() {
            return None;
        }

        let wants_files = self.requested > 0 || self.extra_reserve < self.extra_reserve_wanted;
        if wants_files
            || self.free.len() < self.extra_reserve + 2
            || self.ready() + self.archiver.files() <= ROTATION_FILES_MIN
        {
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
        let steps = retirement_steps(&self.geometry, slot, file, checkpoint_generation);
        self.submit_for_unused(Task::Retire, slot, file, steps, ids, actions);
    }

    /// Takes a free or unprepared file out of the ring while `steps` run.
    fn submit_for_unused(
        &mut self,
        task: Task,
        slot: u32,
        file: FileId,
        steps: Vec<Step>,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) {
        assert!(self.in_use.iter().all(|used| used.slot != slot), "journal file {slot} has live records");
        self.counted = self.slots();
        self.free.retain(|free| *free != slot);
        self.set_slot(slot, Slot::Preparing(file));

        let op = if task == Task::Erase { ids.op_for(StorageTask::Preparation) } else { ids.op() };
        self.preparing = Some(Preparing { op, slot, file, was_open: true, task });
        actions.push(Action::Io { op, steps: steps.into() });
    }

    /// Returns a file that takes disk space, but is neither ready nor in use.
    fn unprepared_file(&self) -> Option<(u32, FileId)> {
        for (slot, state) in (0u32..).zip(&self.slots) {
            // After an accepted loss, the chain may continue from a truncated file.
            if let Slot::Unprepared(file) = state
                && self.in_use.iter().all(|used| used.slot != slot)
            {
                return Some((slot, *file));
            }
        }
        None
    }

    /// Returns a file whose loss does not block producers: an unprepared one, or else a free one.
    fn unused_file(&self) -> Option<(u32, FileId)> {
        if let Some(unprepared) = self.unprepared_file() {
            return Some(unprepared);
        }

        // Producers need the next file and the reserve.
        if self.free.len() <= self.extra_reserve + 2 {
            return None;
        }
        let slot = *self.free.iter().max()?;
        Some((slot, self.file(slot)))
    }

    /// Returns the slot to prepare next, unless it is a new one. Gaps in the file count are closed first.
    fn next_unready(&self) -> Option<usize> {
        let gap = self.slots.iter().position(|slot| matches!(slot, Slot::Missing | Slot::Unprepared(_)));
        gap.or_else(|| self.slots.iter().position(|slot| matches!(slot, Slot::Retired(_) | Slot::Vacant)))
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

        let is_requested = self.requested > 0 && self.ready() < self.requested + 2;
        is_requested || (self.ready() < self.limit() && self.may_prepare())
    }

    /// Returns whether a preparation, or any other operation of the ring, is in flight.
    pub(super) fn is_preparing(&self) -> bool {
        self.preparing.is_some() || self.archiving.is_some()
    }

    /// Returns the disk space needed to grow to the limit.
    pub(super) fn growth_bytes(&self) -> u64 {
        (self.limit() + self.extra_reserve).saturating_sub(self.allocated) as u64 * self.geometry.file_len
    }

    /// Like [`Self::growth_bytes`], without the files of the backlog, which has its own rule for disk space.
    pub(super) fn base_growth_bytes(&self) -> u64 {
        let files = self.allocated + self.archiver.files();
        (self.geometry.files_max + self.extra_reserve).saturating_sub(files) as u64 * self.geometry.file_len
    }

    /// Preparation is allowed if growth is, if the file already exists, or if rotation requires it.
    fn may_prepare(&self) -> bool {
        if self.may_grow {
            return true;
        }
        let unready = self.slots.iter().find(|slot| !slot.is_counted());
        !self.can_rotate() || matches!(unready, Some(Slot::Unprepared(_)))
    }

    /// Whether there are enough files to free one while the next is filled.
    fn can_rotate(&self) -> bool {
        self.ready() + self.archiver.files() >= ROTATION_FILES_MIN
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
        let is_at_limit = || self.archiver.files() > 0 && self.ready() >= self.limit();
        self.spare() < 2 && (self.has_failed_to_grow() || !self.may_prepare() || is_at_limit())
    }

    /// Returns the time at which the ring has an operation to start or to retry.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let must_retry = self.is_low_on_files() && !self.is_preparing() && self.needs_file();
        let prepare_at = must_retry.then_some(self.prepare_retry_at);
        if !self.archiver.has_work() || self.is_preparing() {
            return prepare_at;
        }
        Instant::earliest([prepare_at, self.archiver.next_deadline()])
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
        self.set_slot(slot, Slot::Preparing(file));

        // This removal needs no sync: recovery ignores a marker beside a complete file.
        let mut steps = preparation_steps(&self.geometry, slot, file, opened.is_some());
        if let Some(&ordinal) = self.markers.get(&slot) {
            steps.push(Step::RemoveFile { path: self.geometry.marker_path(slot, ordinal) });
        }
        (slot, file, steps)
    }

    pub(super) fn finish_preparation(&mut self, slot: u32) {
        let Slot::Preparing(file) = self.slots[slot as usize] else { panic!("journal file {slot} was not prepared") };
        self.markers.remove(&slot);
        self.set_slot(slot, Slot::Ready(file));
        self.free.push_back(slot);
        self.counted = self.slots();
        self.prepare_retry_at = Instant::ZERO;
    }

    /// Records a failed preparation. The next attempt starts over.
    pub(super) fn abort_preparation(&mut self, slot: u32, opened: Option<FileId>) {
        let absent = if self.markers.contains_key(&slot) { Slot::Vacant } else { Slot::Missing };
        self.set_slot(slot, opened.map_or(absent, Slot::Unprepared));
    }

    /// Handles the completion of an operation of the ring. Returns `None` for any other.
    pub(super) fn completed(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) -> Option<Result<(), JournalError>> {
        if self.archiving.take_if(|archiving| *archiving == op).is_some() {
            return Some(self.archiver_completed(result.as_ref().err(), actions));
        }

        let preparing = self.preparing.filter(|preparing| preparing.op == op)?;
        self.preparing = None;

        let path = self.geometry.path(preparing.slot);
        match (preparing.task, result) {
            (Task::Prepare, Ok(_)) => self.finish_preparation(preparing.slot),
            (Task::Erase, Ok(_)) => {
                self.oldest_contents.remove(&preparing.slot);
                self.finish_preparation(preparing.slot);
            }
            (Task::Remove, Ok(_)) => {}
            (Task::Retire, Ok(_)) => {
                self.oldest_contents.remove(&preparing.slot);
                self.set_slot(preparing.slot, Slot::Retired(preparing.file));
                actions.push(Action::Mark(Mark::JournalFileRetired));
                let message = alloc::format!("retired journal file {path}; {} files remain", self.allocated);
                actions.push(Action::Log { level: LogLevel::Info, message });
            }
            (Task::Retire, Err(error)) => {
                // The file holds nothing that is needed, and is rewritten before its next use.
                self.set_slot(preparing.slot, Slot::Unprepared(preparing.file));
                self.demand = PeakDemand::default();
                let message = alloc::format!("cannot retire journal file {path}: {error}; retrying later");
                actions.push(Action::Log { level: LogLevel::Warn, message });
            }
            (Task::Remove, Err(error)) => {
                // Harmless: the next attempt prepares that file.
                let message = alloc::format!("cannot remove partial journal file {path}: {error}");
                actions.push(Action::Log { level: LogLevel::Warn, message });
            }
            (Task::Prepare | Task::Erase, Err(error)) if error.step == 0 || is_transient(error) => {
                let message =
                    alloc::format!("cannot add journal file {path}: {error}; continuing with {} files", self.ready());
                actions.push(Action::Log { level: LogLevel::Warn, message });
                self.out_of_space = true;
                self.remove_unfinished(preparing, error.step, ids, actions);
            }
            (Task::Prepare | Task::Erase, Err(error)) => {
                return Some(Err(JournalError { path, context: "preparing", error: error.clone() }));
            }
        }
        Some(Ok(()))
    }

    /// Cleans up after a preparation that failed at step `at_step`, so that a partial file takes no disk space.
    fn remove_unfinished(&mut self, failed: Preparing, at_step: usize, ids: &mut Ids, actions: &mut Vec<Action>) {
        if failed.was_open {
            // Keep a pre-existing file: headers may include it in their file count.
            self.set_slot(failed.slot, Slot::Unprepared(failed.file));
            return;
        }

        self.abort_preparation(failed.slot, None);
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

    let mut steps = Vec::new();
    if !is_open {
        steps.push(Step::Open { file, path: geometry.path(slot), mode: OpenMode::JOURNAL });
    }
    steps.push(Step::Allocate { file, len: geometry.file_len });
    if is_open {
        // The file may have a retired header, which must stay until the full length is durable.
        steps.push(Step::Sync { file });
    }
    geometry.write_zeros(file, 0..zeroed_len, &mut steps);
    steps.push(Step::Sync { file });
    steps.push(Step::SyncDir { path: geometry.dir.clone() });
    steps
}

/// Returns the steps that shorten a file to a retired header. The header is durable before the file is short.
pub(super) fn retirement_steps(geometry: &Geometry, slot: u32, file: FileId, checkpoint_generation: u32) -> Vec<Step> {
    let Geometry { kind, directory, block, .. } = *geometry;
    let shard = geometry.id.shard.into();
    let mut header = AlignedBuf::with_capacity_and_align(block, block.max(ALIGN));
    header.extend_from_slice(&RetiredHeader { kind, slot, checkpoint_generation, shard, directory }.encode());
    header.pad_with_zeros_to(block);

    Vec::from([
        Step::Write { file, offset: 0, data: [header.freeze()].into(), durable: true },
        Step::SetLen { file, len: block as u64 },
        Step::Sync { file },
        // The name of a file whose preparation failed may still be volatile.
        Step::SyncDir { path: geometry.dir.clone() },
    ])
}
