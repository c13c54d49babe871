//! Takes dirty bytes from memory to the segments, and frees journal files: the disk jobs of `Logs`.
//!
//! A *pass* runs when the journal is half full or much is dirty: every partition with entries in the files to be freed
//! is written back in whole blocks, what does not fill a block is carried to the journal's head (or its segment is
//! sealed), then a checkpoint is written and synced, then the files are released. The order and its reasons are in the
//! crate's README, "Who must be durable before whom".
//!
//! Fault model: a full disk delays a job and keeps everything; any other error ends the process, since what the device
//! then holds is unknown.

mod foreign_dir;
mod shutdown;
pub(crate) mod steps;
mod syncfs;
#[cfg(test)]
mod tests;

use crate::ids::Ids;
use crate::io::{Action, EEXIST, ENOENT, IoError, LogLevel, OpId, Step, WRITE_PIECE_BYTES, is_full, may_pass};
use crate::storage::ab_file::Copy;
use crate::storage::checkpoint::{self, Checkpoint, PartitionCheckpoint};
use crate::storage::index_repair;
use crate::storage::journal::format::ENTRY_HEADER_LEN;
use crate::storage::journal::{EntryKind, NewEntry};
use crate::storage::log::index_files;
use crate::storage::log::partition_log::{Partition, WriteBackPlan};
use crate::storage::log::segment::Segment;
use crate::storage::log::tail::Batch;
use crate::storage::paths::{self, DOOMED, TOPICS};
use crate::storage::removal::dirs::{FolderRemovals, Removal};
use crate::storage::removal::files::FileRemovals;
use crate::storage::store::{Logs, list_user};
use crate::storage::writeback::steps::{
    leave_out_syncs, note_index, note_written_back, removal_steps, space_ahead, write_back_steps,
};
use crate::storage::writeback::syncfs::{SyncedTogether, Written};
use crate::storage::{Durability, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use crate::types::Now;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::discriminant;
use foreign_dir::ForeignFolder;
use shutdown::Stop;

/// Jobs of partitions in flight at once. None is begun while those in flight give the device [`WRITE_PIECE_BYTES`] at a
/// time: a synced journal write stands behind whatever the device has taken.
const JOBS_MAX: usize = 8;
/// The same at a stop, when nobody waits for the journal any more: small files cost waiting, which goes on side by side.
const STOP_JOBS_MAX: usize = 32;
/// Partitions that are looked at in vain in a turn, at most: all of a large topic may wait for folders of an older one.
const PUT_OFF_MAX: usize = 64;
/// Below this a tail is carried rather than written, while the carried share of a pass lasts.
const WORTH_WRITING_BYTES: u64 = 256 << 10;
/// What does not fill a block, with the batch that it is the end of, is small up to so many blocks.
const SMALL_TAIL_BLOCKS: u64 = 8;
/// So much is carried before it is durable, about: producers and groups wait behind it. The end of its write brings the next turn.
const CARRIED_AT_ONCE_BYTES: u64 = 4 << 20;
/// Index entries that are gathered before the index files of an active segment are written: so many of each kind, 24
/// bytes together, a partition holds in memory besides those of its dirty bytes.
const INDEX_ENTRIES_GATHERED: usize = 256;
/// After a full disk, the next try comes so much later.
const RETRY_US: u64 = 1_000_000;
/// Where the folder of an older topic of that name stands, until another shard has put it away.
const RETRY_FOLDER_US: u64 = 10_000;

#[derive(Debug)]
pub(super) enum Job {
    /// With `together` it is durable only when a [`Self::SyncTogether`] has ended.
    WriteBack {
        what: Written,
        together: bool,
    },
    SyncTogether {
        written: Vec<Written>,
    },
    LoadIndex {
        id: PartitionId,
        segment: i64,
    },
    RewriteIndex {
        id: PartitionId,
        segment: i64,
    },
    Settle {
        id: PartitionId,
    },
    Checkpoint {
        first_ordinal: u64,
    },
    Clean {
        id: PartitionId,
        bytes: u64,
    },
    RemoveFiles {
        id: PartitionId,
    },
    RemoveFolder(Removal),
    Close,
}

impl Job {
    /// What it has the device write at the same time, at most.
    fn bytes_at_device(&self) -> u64 {
        match self {
            Self::WriteBack { what: Written { plan, .. }, .. } => (plan.to - plan.from).min(WRITE_PIECE_BYTES),
            Self::Clean { bytes, .. } => *bytes,
            _ => 0,
        }
    }
}

/// Where a pass is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// None runs.
    Idle,
    /// Partitions are written back and carried; files below `target` will be free. Of the carried bytes so many are durable.
    Flushing { target: u64, carried_bytes: u64, carried_durable: u64, carried_sequence: u64 },
    /// Everything is written; what was carried is awaited, then removals.
    Carrying { target: u64, carried_sequence: u64 },
    /// The checkpoint is being written.
    Checkpointing,
}

/// The state of all disk jobs but reads.
#[derive(Debug)]
pub struct WriteBack {
    folder: String,
    incarnation: u64,
    generation: u64,
    jobs: BTreeMap<OpId, (Job, Vec<crate::io::FileId>)>,
    partition_jobs: usize,
    /// What the jobs in flight have the device write at the same time, at most.
    bytes_at_device: u64,
    removals: FileRemovals,
    pass: Pass,
    pub(super) together: SyncedTogether,
    queue: VecDeque<PartitionId>,
    to_settle: VecDeque<PartitionId>,
    trims: Vec<PartitionId>,
    folders: FolderRemovals,
    dirty_trigger: u64,
    /// The pass writes everything back that fills blocks: somebody waits for room, and little is dirty.
    all: bool,
    /// What does not fill a block goes, too, and ends its segment: without it there would still be no room.
    seals_all: bool,
    /// Partitions are so many that what does not fill a block in each of them is much together.
    are_many: bool,
    /// The cleaner waits for a checkpoint.
    checkpoint_wanted: bool,
    /// The files below it were to be freed by the last pass.
    last_target: u64,
    retry_at_us: Option<u64>,
    /// The last write-back found no space.
    out_of_space: bool,
    foreign_folder: ForeignFolder,
    stop: Stop,
    first_ordinal: u64,
}

impl WriteBack {
    /// `folder` is the shard's; `generation` that of the newest checkpoint on disk.
    pub fn new(
        folder: String,
        incarnation: u64,
        generation: u64,
        first_ordinal: u64,
        limits: &crate::storage::LogLimits,
    ) -> Self {
        Self {
            folder,
            incarnation,
            generation,
            jobs: BTreeMap::new(),
            partition_jobs: 0,
            bytes_at_device: 0,
            removals: FileRemovals::default(),
            pass: Pass::Idle,
            together: SyncedTogether::default(),
            queue: VecDeque::new(),
            to_settle: VecDeque::new(),
            trims: Vec::new(),
            folders: FolderRemovals::default(),
            dirty_trigger: limits.tail_bytes as u64 / 4,
            all: false,
            seals_all: false,
            are_many: false,
            checkpoint_wanted: false,
            last_target: 0,
            retry_at_us: None,
            out_of_space: false,
            foreign_folder: ForeignFolder::default(),
            stop: Stop::Running,
            first_ordinal,
        }
    }

    pub(super) fn owns(&self, op: OpId) -> bool {
        self.jobs.contains_key(&op)
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.out_of_space
    }

    pub(super) fn jobs_in_flight(&self) -> usize {
        self.jobs.len()
    }

    pub(super) fn next_deadline_us(&self) -> Option<u64> {
        self.retry_at_us
    }

    /// The next checkpoint is made soon.
    pub(super) fn want_checkpoint(&mut self) {
        self.checkpoint_wanted = true;
    }

    /// Whether a checkpoint will be made without anything else being written back before.
    pub(super) fn is_before_checkpoint(&self) -> bool {
        matches!(self.pass, Pass::Carrying { .. })
    }

    pub(super) fn trim_later(&mut self, id: PartitionId) {
        self.trims.push(id);
    }

    /// Whether another partition may have a job.
    fn may_begin_job(&self) -> bool {
        match self.stop {
            Stop::Running => self.partition_jobs < JOBS_MAX && self.bytes_at_device < WRITE_PIECE_BYTES,
            _ => self.partition_jobs < STOP_JOBS_MAX,
        }
    }

    pub(super) fn submit(&mut self, job: Job, steps: Vec<Step>, ids: &mut Ids, actions: &mut Vec<Action>) {
        let op = ids.op();
        let opened = steps.iter().filter_map(|s| if let Step::Open { file, .. } = s { Some(*file) } else { None });
        self.bytes_at_device += job.bytes_at_device();
        self.jobs.insert(op, (job, opened.collect()));
        actions.push(Action::Io { op, steps: steps.into() });
    }

    /// The job of an operation that has ended, and the files that it opened.
    fn take(&mut self, op: OpId) -> (Job, Vec<crate::io::FileId>) {
        let (job, opened) = self.jobs.remove(&op).expect("the caller asked whether it is ours");
        self.bytes_at_device -= job.bytes_at_device();
        (job, opened)
    }

    /// Removes the files of segments that lie below the log start.
    pub(super) fn remove_segments(
        &mut self,
        p: &Partition,
        gone: &[Segment],
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) {
        let mut steps = removal_steps(p, gone);
        steps.push(Step::SyncDir { path: paths::folder(&p.topic, p.index) });
        self.remove_files(p.id, steps, ids, actions);
    }

    /// Runs steps that remove files of a partition, whose names it does not use again.
    pub(super) fn remove_files(&mut self, id: PartitionId, steps: Vec<Step>, ids: &mut Ids, actions: &mut Vec<Action>) {
        self.removals.add(id, steps);
        self.begin_removals(ids, actions);
    }

    /// Removes the folder of a partition whose topic was deleted: soon, or when the jobs on it have ended.
    pub(super) fn remove_folder(&mut self, p: &Partition) {
        if p.busy || p.may_have_files() {
            let folder = paths::folder(&p.topic, p.index);
            let jobs = usize::from(p.busy) + self.removals.of(p.id);
            self.folders.add(p.id, folder, doomed_folder(p), jobs);
        }
    }

    fn begin_removals(&mut self, ids: &mut Ids, actions: &mut Vec<Action>) {
        while let Some((id, steps)) = self.removals.begin() {
            self.submit(Job::RemoveFiles { id }, steps, ids, actions);
        }
        while let Some(removal) = self.folders.begin() {
            let step = removal.step();
            self.submit(Job::RemoveFolder(removal), vec![step], ids, actions);
        }
    }
}

/// The name under which a deleted partition's folder waits for its removal. That of a topic may take all the length there is.
pub fn doomed_folder(p: &Partition) -> String {
    let id: String = p.topic_id.0.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{TOPICS}/{id}-{}{DOOMED}", p.index)
}

impl Logs {
    /// Starts what is due. Part of every end of turn.
    pub(super) fn write_back_turn(&mut self, now: Now, actions: &mut Vec<Action>) {
        let trims = core::mem::take(&mut self.write_back.trims);
        for id in trims {
            match self.partitions[id.0 as usize].as_deref() {
                Some(p) if p.busy => self.write_back.trims.push(id),
                Some(_) => self.trim(now, id, actions),
                None => {}
            }
        }
        self.write_back.begin_removals(&mut self.ids, actions);
        if self.write_back.retry_at_us.is_some_and(|at| at > now.monotonic_us) {
            return;
        }
        self.write_back.retry_at_us = None;
        // A step that needs no disk leads to the next one at once: nothing else would bring another turn.
        loop {
            let step = |wb: &WriteBack| (discriminant(&wb.pass), wb.stop);
            let before = step(&self.write_back);
            self.pass_turn(actions);
            self.stop_turn(now, actions);
            if before == step(&self.write_back) {
                break;
            }
        }
    }

    fn pass_turn(&mut self, actions: &mut Vec<Action>) {
        if self.write_back.pass == Pass::Idle && self.pass_is_due() {
            self.begin_pass(actions);
        }
        if let Pass::Flushing { .. } = self.write_back.pass {
            self.flush_queue(actions);
        }
        if let Pass::Carrying { target, carried_sequence } = self.write_back.pass
            && carried_sequence <= self.journal.durable_sequence()
            && self.write_back.removals.is_empty()
            && !self.cleaner.is_replacing()
        {
            self.begin_checkpoint(target, actions);
        }
    }

    fn pass_is_due(&self) -> bool {
        match self.write_back.stop {
            Stop::Running => {
                let used = self.journal.files_in_use();
                let frees = self.journal.newest_ordinal().is_some_and(|newest| newest > self.write_back.last_target);
                let is_full = || used * 2 > self.journal.geometry().files_max || self.journal.is_short();
                used >= 2 && frees && is_full()
                    || self.dirty_bytes > self.write_back.dirty_trigger
                    || self.room_wanted > 0 && self.dirty_bytes > 0
                    || self.write_back.checkpoint_wanted
            }
            _ => false,
        }
    }

    fn begin_pass(&mut self, actions: &mut Vec<Action>) {
        let target = self.journal.newest_ordinal().unwrap_or(0);
        self.write_back.last_target = target;
        self.write_back.checkpoint_wanted = false;
        // Otherwise the large pieces make room, or being pressed does.
        let little = self.dirty_bytes <= self.limits.tail_bytes as u64 / 2;
        // Whoever waited while the last pass ran may have room by now.
        let wanted = core::mem::take(&mut self.room_wanted);
        let lacks_room = wanted > 0 && self.dirty_bytes as usize + wanted > self.dirty_bytes_max();
        self.write_back.all = lacks_room && little;
        // Also what is not carried has to be durable before its file goes: a log start is in no segment.
        let carried_sequence = self.journal.request_sync(&mut self.ids, actions);
        let mut seen = BTreeSet::new();
        let queue = &mut self.write_back.queue;
        queue.clear();
        queue.extend(self.users.iter().flat_map(|(_, ids)| ids).copied().filter(|id| seen.insert(*id)));
        let together = queue.len() >= self.limits.syncfs_partitions_min;
        // Less than a block of each partition is left when everything is written that fills blocks.
        let kept = queue.len() * self.block;
        self.write_back.are_many = kept > self.limits.tail_bytes / 4;
        self.write_back.seals_all = self.write_back.all && kept + wanted > self.dirty_bytes_max();
        self.write_back.together.begin_pass(together, self.limits.tail_bytes);
        self.write_back.pass = Pass::Flushing { target, carried_bytes: 0, carried_durable: 0, carried_sequence };
    }

    fn flush_queue(&mut self, actions: &mut Vec<Action>) {
        let Pass::Flushing { target, mut carried_bytes, mut carried_durable, mut carried_sequence } =
            self.write_back.pass
        else {
            return;
        };
        let file_len = self.journal.geometry().file_len;
        let freed_files = self.journal.oldest_ordinal().map_or(0, |oldest| target.saturating_sub(oldest));
        let mut later = VecDeque::new();
        if carried_sequence <= self.journal.durable_sequence() {
            carried_durable = carried_bytes;
        }
        // Each of those that are put off waits for something that brings another turn, and so does what is carried.
        while self.write_back.may_begin_job()
            && later.len() < PUT_OFF_MAX
            && carried_bytes - carried_durable < CARRIED_AT_ONCE_BYTES
        {
            // Many small tails together can fill the dirty budget: then each of them is worth a write, and if they are very
            // many, even a segment that ends early.
            let pressed = self.write_back.all || self.dirty_bytes > self.limits.tail_bytes as u64 / 2;
            let seals = self.write_back.seals_all || pressed && self.write_back.are_many;
            let Some(id) = self.write_back.queue.pop_front() else { break };
            let durable = self.journal.durable_sequence();
            let Some(p) = self.partitions[id.0 as usize].as_deref_mut() else { continue };
            if p.busy || self.write_back.folders.contains(&paths::folder(&p.topic, p.index)) {
                later.push_back(id);
                continue;
            }
            let plan = match p.plan_write_back(durable, self.block as u64) {
                Some(plan) if plan.seal.is_some() || plan.to - plan.from >= WORTH_WRITING_BYTES => {
                    self.begin_write_back(id, plan, actions);
                    continue;
                }
                plan => plan,
            };
            let needed = p.is_needed_below(target);
            let tail = p.unflushed().filter(|b| b.ordinal < target);
            let size = |b: &Batch| u64::from(b.size) + ENTRY_HEADER_LEN as u64;
            let (tail_count, tail_bytes) = tail.fold((0, 0), |(n, bytes), b| (n + 1, bytes + size(b)));
            let is_small = tail_bytes <= SMALL_TAIL_BLOCKS * self.block as u64;
            // What does not fill a block has nowhere else to go, so most of the share is for that.
            let may_carry = if plan.is_some() { !pressed } else { !seals };
            let share = match plan {
                None if is_small && self.journal.files_free() > 1 => (freed_files * file_len / 2).max(file_len / 4),
                _ => file_len / 4,
            };
            match plan {
                _ if !(needed || pressed && p.unflushed().next().is_some()) => {}
                _ if needed
                    && may_carry
                    && carried_bytes + tail_bytes <= share
                    && self.journal.has_reserve_for(tail_count, tail_bytes as usize) =>
                {
                    carried_bytes += tail_bytes;
                    carried_sequence = carried_sequence.max(self.carry(id, target));
                }
                Some(plan) => self.begin_write_back(id, plan, actions),
                None if !needed && !seals => {}
                None if p.unflushed().any(|b| b.sequence > durable) => {
                    // Below level fsync nobody else may ever ask for it.
                    self.journal.request_sync(&mut self.ids, actions);
                    later.push_back(id);
                }
                None => {
                    // What is left does not fill a block, and carrying has had its share or does not help: seal it.
                    p.roll(0);
                    self.dirty_bytes += p.tail.segment_memory();
                    self.closed_chunks.push(id, 1);
                    self.write_back.queue.push_front(id);
                }
            }
        }
        self.write_back.queue.append(&mut later);
        self.sync_together(actions);
        let wb = &self.write_back;
        let done = wb.queue.is_empty() && wb.partition_jobs == 0 && wb.together.is_idle();
        self.write_back.pass = match done {
            true => Pass::Carrying { target, carried_sequence },
            false => Pass::Flushing { target, carried_bytes, carried_durable, carried_sequence },
        };
    }

    /// Appends again, at the journal's head, what recovery needs of a partition from files below `target`.
    fn carry(&mut self, id: PartitionId, target: u64) -> u64 {
        let p = self.partitions[id.0 as usize].as_deref_mut().expect("the caller found it");
        self.tail_memory -= p.tail.shrink();
        let carried: Vec<_> = p.unflushed().filter(|b| b.ordinal < target).copied().collect();
        let mut sequence = 0;
        for batch in carried {
            let entry = NewEntry {
                kind: EntryKind::CarriedRecords,
                level: Durability::Fsync,
                topic_id: p.topic_id.0,
                partition: p.index,
                leader_epoch: batch.leader_epoch,
                base_offset: batch.base_offset,
                last_offset: batch.last_offset,
                segment_base_offset: batch.segment,
                payload_crc: batch.crc,
            };
            let placed = self.journal.append(entry, &p.tail.pieces(&batch));
            sequence = placed.sequence;
            p.tail.relocate(batch.base_offset, placed.ordinal);
            list_user(&mut self.users, placed.ordinal, id);
        }
        sequence
    }

    fn begin_write_back(&mut self, id: PartitionId, plan: WriteBackPlan, actions: &mut Vec<Action>) {
        let (ids, block) = (&mut self.ids, self.block);
        let p = self.partitions[id.0 as usize].as_deref_mut().expect("the caller found it");
        p.busy = true;
        self.write_back.partition_jobs += 1;
        let folder = paths::folder(&p.topic, p.index);
        let current = &p.segments[p.segment_of(plan.segment)];
        let durable = index_files::entries_below(current, &plan);
        let write_index = plan.seal.is_some() || durable.0 >= INDEX_ENTRIES_GATHERED;
        if write_index && !current.index_loaded {
            let steps = index_files::reads(&folder, current, ids);
            let job = Job::LoadIndex { id, segment: plan.segment };
            return self.write_back.submit(job, steps, ids, actions);
        }
        let large = plan.to - plan.from >= WORTH_WRITING_BYTES && plan.seal.is_none();
        let allocate = if large { space_ahead(p, &plan, self.disk_room, block) } else { None };
        let indexed = write_index.then_some(durable);
        let together = self.write_back.together.begin();
        let mut steps = write_back_steps(p, &plan, indexed, allocate, ids);
        if together {
            leave_out_syncs(&mut steps);
        }
        let what = Written { id, plan, indexed: indexed.unwrap_or_default() };
        self.write_back.submit(Job::WriteBack { what, together }, steps, ids, actions);
    }

    pub(super) fn write_back_completed(
        &mut self,
        now: Now,
        op: OpId,
        result: Result<Vec<Bytes>, IoError>,
        actions: &mut Vec<Action>,
    ) -> Result<(), String> {
        let (job, opened) = self.write_back.take(op);
        match (job, result) {
            (Job::Close, _) => {}
            (Job::LoadIndex { id, segment }, result) => {
                let missing = result.is_err();
                if missing {
                    self.close_files(opened, actions);
                }
                self.index_loaded(id, segment, result.unwrap_or_default());
                self.partition_job_ended(id);
            }
            (Job::RewriteIndex { id, segment }, result) => {
                if result.is_err() {
                    self.close_files(opened, actions);
                }
                self.index_rewritten(id, segment, result.err().as_ref(), actions);
                self.partition_job_ended(id);
            }
            (Job::Clean { id, .. }, result) => {
                if result.is_err() {
                    self.close_files(opened, actions);
                }
                self.partition_job_ended(id);
                let error = result.err();
                let is_retried = error.as_ref().is_some_and(is_retried);
                self.cleaning_written(now, id, error.as_ref(), is_retried, actions)?;
            }
            (Job::RemoveFiles { id }, result) => {
                self.write_back.removals.ended(id);
                self.write_back.folders.job_ended(id);
                Self::removal_ended(result.err(), actions);
            }
            (Job::RemoveFolder(removal), result) => {
                // What did not get another name is removed as it is.
                let is_last = matches!(removal, Removal::Remove { .. });
                self.write_back.folders.ended(removal, result.as_ref().err().map(|error| error.errno));
                Self::removal_ended(result.err().filter(|_| is_last), actions);
            }
            (job, Err(error)) => self.job_failed(now, job, opened, &error, actions)?,
            (Job::WriteBack { what, together: true }, Ok(_)) => {
                self.write_back.partition_jobs -= 1;
                self.write_back.together.ended(Some(what));
            }
            (Job::WriteBack { what, together: false }, Ok(_)) => {
                self.write_back.partition_jobs -= 1;
                self.written_back(what);
            }
            (Job::SyncTogether { written }, Ok(_)) => {
                self.write_back.together.synced();
                written.into_iter().for_each(|what| self.written_back(what));
            }
            (Job::Settle { id }, Ok(_)) => {
                if let Some(p) = self.partitions[id.0 as usize].as_deref_mut() {
                    p.has_folder = true;
                }
                self.partition_job_ended(id);
            }
            (Job::Checkpoint { first_ordinal }, Ok(_)) => {
                self.write_back.out_of_space = false;
                self.checkpoint_written(first_ordinal);
            }
        }
        Ok(())
    }

    fn job_failed(
        &mut self,
        now: Now,
        job: Job,
        opened: Vec<crate::io::FileId>,
        error: &IoError,
        actions: &mut Vec<Action>,
    ) -> Result<(), String> {
        if !is_retried(error) {
            return Err(format!(
                "{} failed with error {}; the disk must be checked before the next start",
                error.what, error.errno
            ));
        }
        let is_in_the_way = error.errno == EEXIST;
        if !is_in_the_way {
            let words = format!("{} failed with error {} (is the disk full?); trying again", error.what, error.errno);
            Self::log(actions, LogLevel::Error, words);
        }
        self.close_files(opened, actions);
        self.write_back.out_of_space |= is_full(error);
        self.write_back.retry_at_us = Some(now.monotonic_us + if is_in_the_way { RETRY_FOLDER_US } else { RETRY_US });
        if let (true, Job::WriteBack { what: Written { id, .. }, .. } | Job::Settle { id }) = (is_in_the_way, &job) {
            self.write_back.folders.not_made(*id);
            let is_over = |id: PartitionId| self.partitions[id.0 as usize].as_deref().is_none_or(|p| p.has_folder);
            if self.write_back.foreign_folder.is_met(*id, now.monotonic_us, is_over) {
                let words = format!("{} fails: something is there that is not this broker's; move it away", error.what);
                Self::log(actions, LogLevel::Error, words);
                // A stop does not wait for that.
                self.write_back.out_of_space |= self.is_stopping();
            }
        }
        match job {
            Job::WriteBack { what, together } => {
                if together {
                    self.write_back.together.ended(None);
                }
                self.write_back.partition_jobs -= 1;
                self.write_again(what.id, error.step > 0);
            }
            Job::SyncTogether { written } => {
                self.write_back.together.synced();
                written.into_iter().rev().for_each(|what| self.write_again(what.id, true));
            }
            Job::Settle { id } => {
                self.note_part_of_folder(id, error.step > 0);
                self.write_back.to_settle.push_back(id);
                self.partition_job_ended(id);
            }
            Job::Checkpoint { first_ordinal } => {
                self.write_back.pass = Pass::Carrying { target: first_ordinal, carried_sequence: 0 };
            }
            _ => {}
        }
        Ok(())
    }

    /// What a partition has to write back was not written, or may not be durable. `has_begun`: more than the first step.
    fn write_again(&mut self, id: PartitionId, has_begun: bool) {
        self.note_part_of_folder(id, has_begun);
        match has_begun {
            true => self.write_back.queue.push_front(id),
            false => self.write_back.queue.push_back(id),
        }
        self.free_folder(id);
    }

    /// Where there is no folder, the first step makes it.
    fn note_part_of_folder(&mut self, id: PartitionId, has_begun: bool) {
        if let Some(p) = self.partitions[id.0 as usize].as_deref_mut() {
            p.has_part_of_folder |= has_begun && !p.has_folder;
        }
    }

    fn removal_ended(error: Option<IoError>, actions: &mut Vec<Action>) {
        // A job that failed may have made nothing of what is removed.
        if let Some(IoError { what, errno, .. }) = error.filter(|error| error.errno != ENOENT) {
            let words = format!("{what} failed with error {errno}: files of deleted data remain");
            Self::log(actions, LogLevel::Warn, words);
        }
    }

    /// Closes what a chain that failed may have left open.
    pub(super) fn close_files(&mut self, opened: Vec<crate::io::FileId>, actions: &mut Vec<Action>) {
        if !opened.is_empty() {
            let steps = opened.into_iter().map(|file| Step::Close { file }).collect();
            self.write_back.submit(Job::Close, steps, &mut self.ids, actions);
        }
    }

    /// Writes the index files of a sealed segment as one whole; false when the folder is not free.
    pub(super) fn write_index(&mut self, id: PartitionId, rebuilt: &Segment, actions: &mut Vec<Action>) -> bool {
        let p = self.partitions[id.0 as usize].as_deref_mut().expect("the caller found it");
        if p.busy || self.write_back.partition_jobs >= JOBS_MAX {
            return false;
        }
        p.busy = true;
        self.write_back.partition_jobs += 1;
        let folder = paths::folder(&p.topic, p.index);
        let steps = index_repair::rewrite_steps(&folder, rebuilt, &mut self.ids);
        let job = Job::RewriteIndex { id, segment: rebuilt.base_offset };
        self.write_back.submit(job, steps, &mut self.ids, actions);
        true
    }

    /// Whether the cleaner may write in the folder of a partition, which exists.
    pub(super) fn is_folder_free(&self, id: PartitionId) -> bool {
        !self.partition(id).busy && self.write_back.may_begin_job()
    }

    /// Nobody else writes in the folder of a partition until [`Self::partition_job_ended`].
    pub(super) fn take_folder(&mut self, id: PartitionId) {
        let p = self.partition_mut(id);
        assert!(!p.busy, "the folder is free");
        p.busy = true;
        self.write_back.partition_jobs += 1;
    }

    /// Runs steps of the cleaner in a folder that it has taken; their end gives it up. They write so many bytes.
    pub(super) fn submit_cleaning(&mut self, id: PartitionId, bytes: u64, steps: Vec<Step>, actions: &mut Vec<Action>) {
        self.write_back.submit(Job::Clean { id, bytes }, steps, &mut self.ids, actions);
    }

    pub(super) fn partition_job_ended(&mut self, id: PartitionId) {
        self.write_back.partition_jobs -= 1;
        self.free_folder(id);
    }

    fn free_folder(&mut self, id: PartitionId) {
        match self.partitions[id.0 as usize].as_deref_mut() {
            Some(p) => p.busy = false,
            None => self.write_back.folders.job_ended(id),
        }
    }

    /// A write-back is durable.
    fn written_back(&mut self, Written { id, plan, indexed }: Written) {
        self.write_back.out_of_space = false;
        self.free_folder(id);
        let Some(p) = self.partitions[id.0 as usize].as_deref_mut() else { return };
        let dirty = p.dirty_bytes();
        note_written_back(p, &plan, indexed);
        if indexed != (0, 0) || plan.seal.is_some() {
            self.reads.index_written(id, plan.segment);
        }
        self.dirty_bytes = self.dirty_bytes - dirty + p.dirty_bytes();
        self.closed_chunks.written_back(id, p.tail.chunk_count());
        if let Pass::Flushing { target, .. } = self.write_back.pass {
            let old = p.is_needed_below(target);
            let stopping = self.write_back.stop != Stop::Running;
            if old || stopping || self.dirty_bytes > self.limits.tail_bytes as u64 / 8 {
                self.write_back.queue.push_back(id);
            }
        }
    }

    fn index_loaded(&mut self, id: PartitionId, base_offset: i64, files: Vec<Bytes>) {
        let Some(p) = self.partitions[id.0 as usize].as_deref_mut() else { return };
        note_index(p, base_offset, &files);
        self.write_back.queue.push_front(id);
    }

    fn begin_checkpoint(&mut self, target: u64, actions: &mut Vec<Action>) {
        // What is not durable yet in the journal is not in a checkpoint either: the flushed offset only covers durable bytes.
        let first_ordinal = self.first_needed_ordinal().min(target);
        let generation = self.write_back.generation + 1;
        for p in self.partitions.iter_mut().flatten() {
            p.cleaning.checkpoint_begun(p.flushed.segment);
        }
        let partitions = self.iter().filter_map(PartitionCheckpoint::of).collect();
        let content = Checkpoint { metadata_offset: self.metadata_offset, partitions }.to_bytes();
        let (version, incarnation) = (checkpoint::KIND.version, self.write_back.incarnation);
        let copy = Copy { version, generation, first_ordinal, incarnation, content };
        let steps = checkpoint::KIND.write(&self.write_back.folder, &copy, self.block, &mut self.ids);
        self.write_back.pass = Pass::Checkpointing;
        self.write_back.submit(Job::Checkpoint { first_ordinal }, steps, &mut self.ids, actions);
    }

    fn first_needed_ordinal(&self) -> u64 {
        let needed = self.iter().filter_map(Partition::oldest_needed_ordinal).min();
        needed.unwrap_or(u64::MAX).min(self.journal.newest_ordinal().unwrap_or(0))
    }

    fn checkpoint_written(&mut self, first_ordinal: u64) {
        self.write_back.generation += 1;
        self.partitions.iter_mut().flatten().for_each(|p| p.cleaning.checkpoint_written());
        self.write_back.first_ordinal = first_ordinal;
        self.journal.saved(self.write_back.generation);
        self.journal.release(first_ordinal);
        while self.users.front().is_some_and(|(ordinal, _)| *ordinal < first_ordinal) {
            self.users.pop_front();
        }
        let limit = self.limits.tail_bytes as u64;
        self.write_back.dirty_trigger = (limit / 4).max(self.dirty_bytes + limit / 16);
        self.write_back.pass = Pass::Idle;
    }
}

/// Whether what failed may work later.
pub(super) fn is_retried(error: &IoError) -> bool {
    may_pass(error) || error.errno == EEXIST
}
