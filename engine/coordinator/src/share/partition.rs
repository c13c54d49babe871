//! One share partition on its leader: loads its window, acquires records, and stores the changes.
//!
//! Changes apply in memory at once. They are sent to the share coordinator with one write in flight, so concurrent
//! acknowledgements share a write.
//!
//! Invariants:
//! - An acknowledgement is confirmed only when a write that includes it is committed.
//! - Nothing is acquired before the start offset is stored, so a restart cannot apply the reset policy again.
//! - In a cluster, records are delivered only after a write that began after their acquisition. A replaced leader
//!   therefore cannot deliver records that its successor has finished.
//! - In an ordered group, a record is delivered only after it is stored that its predecessor is finished.
//! - A record is written to the dead-letter topic only after that decision is stored, and archived only afterwards.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use core::ops::Range;

use corelog_base::config::{KeyPartitioning, ShareOffsetReset, ShareOrder};
use corelog_base::io::LogLevel;
use corelog_base::job::{JobHandle, POLL_INTERVAL};
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Offset, Principal, RequestId};
use corelog_partition::rpc::{Call, CallId, CallOutput, CallOwner};
use corelog_partition::share_state::{DeferredKey, KeyedState, ShareState, StateKey, StateOperation};
use corelog_partition::{FoundOffset, Lookup, PartitionId, ReadId, ReadOwner, TimestampTarget};
use corelog_wire::api::share_fetch::AcquiredRecords;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;

use super::chunk::Chunk;
use super::keys::{self, IndexTask, KeyIndex, ScanLimits};
use super::reader::{Reader, Wanted};
use super::window::{DeadLetters, Run, Window};
use super::{
    AcknowledgeType, Acknowledgement, Acquisition, Budget, Key, Reply, Settings, ShareMember, Shared, Write,
    dead_letters,
};
use crate::context::Context;

/// Delay before a failed call is repeated.
const RETRY_DELAY: Micros = Micros::from_millis(100);
/// The time after which a failed write fails the requests that wait for it.
const CONFIRMATION_TIMEOUT: Micros = Micros::from_secs(5);
/// A share partition without requests and pending work is unloaded after this time.
const IDLE_TIMEOUT: Micros = Micros::from_secs(300);
/// Runs of offsets that one request acquires or skips per partition.
const RUNS_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionStage {
    /// The state is being read from the share coordinator.
    Loading,
    /// The state has no start offset. The reset policy may be waiting for a timestamp lookup.
    Resetting(Option<ReadId>),
    /// Records can be acquired once this version is stored.
    Active(u64),
    /// The state does not exist. Requests fail until the retry time.
    Uninitialized,
    /// The state was changed by someone else and must be loaded again.
    Fenced,
}

/// The start offset that the reset policy has found.
#[derive(Clone, Copy, Debug)]
enum ResetPosition {
    At(Offset),
    /// The end of the readable records.
    End,
    /// It cannot be determined now, so the reset must be repeated.
    Unknown,
}

impl ResetPosition {
    /// A lookup finds nothing if all records are older than its timestamp.
    fn of_lookup(found: Option<FoundOffset>) -> Self {
        found.map_or(Self::End, |found| Self::At(found.offset))
    }
}

/// A request that waits until `version` is stored.
#[derive(Debug)]
struct Confirmation {
    version: u64,
    request: RequestId,
    /// The partition's position in the request.
    entry: usize,
    write: Write,
    deadline: Instant,
}

/// The delivery state of one group on one partition, with the calls and requests that depend on it.
#[derive(Debug)]
pub(super) struct SharePartition {
    key: Key,
    state_key: StateKey,
    /// The partition of `__share_group_state` that has the state, cached until the metadata changes.
    coordinator: Option<(TopicId, i32)>,
    leader_epoch: i32,
    state_epoch: i32,
    /// Their order is by key, whatever is configured, until no key is deferred.
    settings: Settings,
    configured_order: ShareOrder,
    /// The metadata offset at which the settings were read.
    settings_offset: u64,
    stage: PartitionStage,
    window: Window,
    /// The last version of the window that the share coordinator has committed.
    stored_version: u64,
    /// The read or write in flight, with the version that it stores.
    call: Option<(CallId, u64)>,
    /// Whether that call replaces the stored state.
    is_replacing: bool,
    /// Set from a failed call until the next successful one.
    retry_at: Option<Instant>,
    confirmations: VecDeque<Confirmation>,
    /// The waiting sessions with their `min_bytes`, oldest first.
    waiters: VecDeque<(Arc<ShareMember>, u64)>,
    pub(super) reader: Reader,
    /// Empty unless the group is ordered by key.
    pub(super) keys: KeyIndex,
    /// Reads for the key index, which is ahead of the records that are being delivered.
    pub(super) key_reader: Reader,
    /// The dead letters being written, until the call succeeds.
    dead_letters: Option<DeadLetters>,
    /// Builds their batch.
    dead_letter_job: Option<JobHandle<dead_letters::Built>>,
    dead_letter_call: Option<CallId>,
    dead_letter_retry_at: Option<Instant>,
    /// The start of the idle timeout.
    used_at: Instant,
    /// The partition's key in the timer set. It may fire early.
    pub(super) timer: Option<Instant>,
    /// Whether the partition is queued for [`Self::advance`].
    pub(super) is_queued: bool,
    /// The read-ahead memory that is accounted to the partition.
    pub(super) memory: usize,
    /// The runs of the key index that are accounted to it.
    pub(super) key_runs: usize,
    /// The principal whose request loaded it.
    pub(super) owner: Principal,
    /// The last result of [`Self::measure`] that was charged to the owner and the group.
    pub(super) charged_bytes: usize,
}

impl SharePartition {
    pub(super) fn new(cx: &Context<'_>, key: Key, owner: Principal) -> Self {
        let log = cx.partitions.replica(key.0);
        let settings = Settings::of(cx, &key.1);
        Self {
            state_key: StateKey::new(&key.1, log.topic_id(), log.index()),
            key,
            coordinator: None,
            leader_epoch: log.leader_epoch().0,
            state_epoch: 0,
            window: Window::new(Offset(0), &[], &[], cx.now.monotonic, &settings),
            configured_order: settings.order,
            settings,
            settings_offset: cx.metadata.image().offset().0,
            stage: PartitionStage::Loading,
            stored_version: 0,
            call: None,
            is_replacing: false,
            retry_at: None,
            confirmations: VecDeque::new(),
            waiters: VecDeque::new(),
            reader: Reader::default(),
            keys: KeyIndex::default(),
            key_reader: Reader::default(),
            dead_letters: None,
            dead_letter_job: None,
            dead_letter_call: None,
            dead_letter_retry_at: None,
            used_at: cx.now.monotonic,
            timer: None,
            is_queued: false,
            memory: 0,
            key_runs: 0,
            owner,
            charged_bytes: 0,
        }
    }

    /// Returns the estimated bytes used, without the key index and the read-ahead.
    pub(super) fn measure(&mut self) -> usize {
        limits::SHARE_PARTITION_BYTES + 2 * self.key.1.len() + self.window.trim()
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the start offset and the numbers of acquired and of unfinished offsets, once they are known.
    pub(super) fn progress(&self, high_watermark: Offset) -> Option<(Offset, (i64, i64))> {
        if !self.is_active() {
            return None;
        }
        Some((self.window.start(), self.window.count(high_watermark)))
    }

    pub(super) fn deferred_keys(&self) -> usize {
        self.window.deferred().len()
    }

    fn is_active(&self) -> bool {
        matches!(self.stage, PartitionStage::Active(_))
    }

    /// Applies changes of the configuration and of the log start offset.
    fn refresh(&mut self, cx: &Context<'_>) {
        let previous = (self.settings.is_read_committed, self.settings.order);
        let offset = cx.metadata.image().offset().0;
        if self.settings_offset != offset {
            self.settings_offset = offset;
            self.settings = Settings::of(cx, &self.key.1);
            self.configured_order = self.settings.order;
            self.coordinator = None;
        }

        self.settings.order = if self.window.deferred().is_empty() { self.configured_order } else { ShareOrder::Key };
        if previous != (self.settings.is_read_committed, self.settings.order) {
            // The chunks and keys were indexed for the other settings.
            self.reader = Reader::default();
            self.key_reader = Reader::default();
            self.keys = KeyIndex::default();
        }

        if self.is_active() {
            self.window.handle_log_start(cx.partitions.replica(self.key.0).offsets().log_start);
        }
    }

    /// Returns the offset up to which the group's isolation level allows reading.
    fn readable_end(&self, cx: &Context<'_>) -> Offset {
        cx.partitions.replica(self.key.0).readable_end(self.settings.is_read_committed)
    }

    /// Returns whether enough of the window is stored to acquire records.
    fn may_acquire(&self) -> bool {
        let PartitionStage::Active(first_version) = self.stage else { return false };
        // After a fail-over, an unstored acknowledgement would let its record follow the next one.
        let required = if self.settings.order == ShareOrder::Partition { self.window.version() } else { first_version };
        self.stored_version >= required && self.retry_at.is_none()
    }

    /// Returns the offsets that can be acquired now, if they amount to `min_bytes`. There are none below `from`.
    fn next_run(&self, cx: &Context<'_>, from: Offset, min_bytes: u64) -> Option<Run> {
        if !self.may_acquire() {
            return None;
        }

        let end = self.readable_end(cx);
        let has_enough = |run: &Run| {
            min_bytes <= 1 || cx.partitions.replica(self.key.0).available_bytes(run.first, end) >= min_bytes
        };
        let run = match self.settings.order {
            ShareOrder::None | ShareOrder::Partition => self.window.next_run(end, &self.settings),
            ShareOrder::Key => self.keys.next_run(&self.window, from..end, self.settings.delivery_limit),
        };
        run.filter(has_enough)
    }

    /// Returns the next task of the key index with its limits, unless a disk read or a job for one is in flight.
    fn next_index_task(&self, cx: &Context<'_>, shared: &Shared) -> Option<(IndexTask, ScanLimits)> {
        let is_waiting = self.key_reader.in_flight().is_some() || self.keys.is_decoding();
        if self.settings.order != ShareOrder::Key || !self.may_acquire() || is_waiting {
            return None;
        }

        let config = cx.partitions.replica(self.key.0).config();
        let limits = ScanLimits {
            readable_end: self.readable_end(cx),
            runs_max: keys::runs_max(self.key_runs, shared.free_key_runs(cx), self.settings.locks_max),
            locks_max: self.settings.locks_max,
            decompressed_bytes_max: config.reencoded_bytes_max().min(DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT),
            may_defer: self.configured_order == ShareOrder::Key,
        };
        Some((self.keys.next_task(&self.window, &limits)?, limits))
    }

    /// Brings the key index up to date, and extends it by one chunk if it needs more keys.
    fn index_keys(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Result<(), ErrorCode> {
        self.keys.update(&self.window);
        let Some((task, limits)) = self.next_index_task(cx, shared) else { return Ok(()) };

        match task {
            IndexTask::Defer => self.keys.defer(&mut self.window, &limits),
            IndexTask::Scan(from) => {
                if let Some(chunk) = self.read_keys(cx, shared, from..limits.readable_end)? {
                    self.keys.scan(&mut self.window, &chunk, &limits, cx.actions);
                }
            }
            IndexTask::Rescan(from) => {
                if let Some(chunk) = self.read_keys(cx, shared, from..limits.readable_end)? {
                    self.keys.rescan(&mut self.window, &chunk, from, &limits, cx.actions);
                }
            }
        }
        Ok(())
    }

    /// Returns a chunk that includes the first of `offsets`, or `None` while a disk read is in flight.
    fn read_keys(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        offsets: Range<Offset>,
    ) -> Result<Option<Arc<Chunk>>, ErrorCode> {
        let wanted = self.wanted(cx, shared, offsets, shared.read_ahead_bytes(cx));
        let result = self.key_reader.read(cx, self.key.0, wanted);
        if let Some(read) = self.key_reader.in_flight() {
            shared.reads.insert(read, self.key.clone());
        }
        result
    }

    /// Acquires records within `budget` and subtracts them from it.
    pub(super) fn acquire(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        (request, entry): (RequestId, usize),
        holder: &Arc<ShareMember>,
        budget: &mut Budget,
    ) -> Result<Acquisition, ErrorCode> {
        if self.stage == PartitionStage::Uninitialized {
            // As in Kafka.
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        self.used_at = cx.now.monotonic;
        self.refresh(cx);

        let is_by_key = self.settings.order == ShareOrder::Key;
        let mut indexed = Ok(());
        let mut runs_max = RUNS_MAX;
        if is_by_key {
            indexed = self.index_keys(cx, shared);
            let quota = self.keys.quota(&self.window, holder, self.waiters.len(), self.settings.locks_max);
            runs_max = runs_max.min(quota.max(0) as usize);
        }

        let mut acquisition = Acquisition::default();
        let mut from = Offset::MIN;
        let mut sent_end = Offset::MIN;
        let mut last_chunk: Option<Arc<Chunk>> = None;
        for _ in 0..runs_max {
            let is_empty = acquisition.ranges.is_empty();
            let min_bytes = if is_empty { budget.min_bytes } else { 0 };
            let Some(mut run) = self.next_run(cx, from, min_bytes) else { break };
            from = run.first;
            if budget.records <= 0 || (run.is_isolated && !is_empty) {
                break;
            }
            run.soft_end = run.soft_end.min(run.first + budget.records);
            if budget.is_strict {
                run.end = run.soft_end;
            }

            let chunk = match last_chunk.take().filter(|chunk| chunk.offsets.contains(&run.first)) {
                Some(chunk) => chunk,
                None => match self.read(cx, shared, run.first, run.soft_end, budget.bytes) {
                    Ok(Some(chunk)) => chunk,
                    Err(error) if is_empty => return Err(error),
                    Ok(None) | Err(_) => break,
                },
            };

            // Offsets without deliverable records are archived, so that the start offset can pass them.
            match chunk.batches_from(run.first).first() {
                None => self.window.skip(run.first, chunk.offsets.end),
                Some(batch) if batch.first > run.first => self.window.skip(run.first, batch.first),
                Some(batch) if !batch.is_deliverable => self.window.skip(run.first, batch.end),
                Some(_) => {
                    let end = take_batches(&chunk, run, budget, &mut sent_end, &mut acquisition);
                    if end == run.first {
                        break;
                    }

                    let delivery_count =
                        self.window.acquire(run.first, end, holder, cx.now.monotonic + self.settings.lock_duration);
                    add_ranges(&chunk, run.first..end, delivery_count, budget, &mut acquisition);
                    budget.records -= end - run.first;
                    shared.counts.acquired += (end - run.first) as u64;
                    if run.is_isolated {
                        break;
                    }
                }
            }
            last_chunk = Some(chunk);
        }

        // The records that are indexed already can be delivered although the next ones are unreadable.
        if acquisition.ranges.is_empty() {
            return indexed.map(|()| acquisition);
        }
        self.window.normalize();

        // The new version forces a write, which fails if another leader has loaded the state since.
        let may_be_deposed = !cx.partitions.is_sole_replica(self.key.0);
        if may_be_deposed {
            self.window.raise_version();
        }
        // Unlike a whole partition, a key cannot wait until all changes are stored: other keys keep making more.
        let may_follow_unstored = is_by_key && self.stored_version < self.window.version();
        acquisition.needs_confirmation = may_be_deposed || may_follow_unstored;
        if acquisition.needs_confirmation {
            self.confirm(cx, request, entry, Write::Acquisition);
        }
        Ok(acquisition)
    }

    /// Returns a chunk that includes `first`, or `None` while a disk read is in flight.
    fn read(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        first: Offset,
        soft_end: Offset,
        max_bytes: usize,
    ) -> Result<Option<Arc<Chunk>>, ErrorCode> {
        let wanted = self.wanted(cx, shared, first..soft_end, max_bytes);
        let result = self.reader.read(cx, self.key.0, wanted);
        if let Some(read) = self.reader.in_flight() {
            shared.reads.insert(read, self.key.clone());
        }
        result
    }

    fn wanted(&self, cx: &Context<'_>, shared: &Shared, offsets: Range<Offset>, max_bytes: usize) -> Wanted {
        Wanted {
            first: offsets.start,
            soft_end: offsets.end,
            readable_end: self.readable_end(cx),
            max_bytes,
            read_ahead_bytes: shared.read_ahead_bytes(cx),
            is_read_committed: self.settings.is_read_committed,
            owner: ReadOwner::SharePartition,
        }
    }

    /// Frees the read-ahead memory.
    pub(super) fn release_chunks(&mut self) {
        self.reader.release_below(Offset::MAX);
        self.key_reader.release_below(Offset::MAX);
    }

    /// Applies acknowledgements. On `Ok`, a [`Reply::Confirmed`] follows.
    pub(super) fn acknowledge(
        &mut self,
        cx: &Context<'_>,
        shared: &mut Shared,
        (request, entry): (RequestId, usize),
        holder: &ShareMember,
        acknowledgements: &[Acknowledgement],
    ) -> Result<(), ErrorCode> {
        if !self.is_active() {
            return Err(ErrorCode::INVALID_RECORD_STATE);
        }
        self.used_at = cx.now.monotonic;
        self.refresh(cx);

        let start = self.window.start();
        self.window.acknowledge(holder, acknowledgements, cx.now.monotonic, &self.settings)?;

        for &Acknowledgement { first, end, outcome } in acknowledgements {
            let counter = match outcome {
                AcknowledgeType::Gap => continue,
                AcknowledgeType::Accept => &mut shared.counts.accepted,
                AcknowledgeType::Release => &mut shared.counts.released,
                AcknowledgeType::Reject => &mut shared.counts.rejected,
                AcknowledgeType::Renew => &mut shared.counts.renewed,
            };
            // Offsets below the start offset had no effect.
            *counter += (end.max(start) - first.max(start)) as u64;
        }
        self.confirm(cx, request, entry, Write::Acknowledgement);
        Ok(())
    }

    /// Makes a request wait until the window's current version is stored.
    fn confirm(&mut self, cx: &Context<'_>, request: RequestId, entry: usize, write: Write) {
        let version = self.window.version();
        let deadline = cx.now.monotonic + CONFIRMATION_TIMEOUT;
        self.confirmations.push_back(Confirmation { version, request, entry, write, deadline });
    }

    /// Releases the expired locks, and those whose holder `has_left`.
    pub(super) fn release(&mut self, cx: &Context<'_>, has_left: impl Fn(&ShareMember) -> bool) {
        self.refresh(cx);
        self.window.release(cx.now.monotonic, &self.settings, has_left);
    }

    pub(super) fn handle_call_result(
        &mut self,
        cx: &Context<'_>,
        shared: &mut Shared,
        call: CallId,
        code: ErrorCode,
        output: Option<CallOutput>,
    ) {
        let now = cx.now.monotonic;
        let retry_at = if code.is_none() { None } else { Some(now + RETRY_DELAY) };

        if self.dead_letter_call == Some(call) {
            self.dead_letter_call = None;
            self.dead_letter_retry_at = retry_at;
            if code.is_none()
                && let Some(DeadLetters { first, end, .. }) = self.dead_letters.take()
            {
                self.window.finish_dead_letters(first, end);
                shared.counts.dead_letters += (end - first) as u64;
            }
        }

        let Some((_, version)) = self.call.take_if(|(expected, _)| *expected == call) else { return };
        self.retry_at = retry_at;
        let was_replacing = core::mem::take(&mut self.is_replacing);
        match (code, output) {
            (_, Some(CallOutput::ShareState(state))) => self.load(now, &state, &[]),
            (_, Some(CallOutput::KeyedState(keyed))) => self.load(now, &keyed.state, &keyed.deferred_keys),
            (ErrorCode::NONE, _) => {
                self.stored_version = version;
                self.state_epoch = self.state_epoch.saturating_add(was_replacing.into());
            }
            (ErrorCode::INVALID_REQUEST, _) if self.stage == PartitionStage::Loading => {
                self.stage = PartitionStage::Uninitialized
            }
            (ErrorCode::INVALID_REQUEST | ErrorCode::FENCED_STATE_EPOCH | ErrorCode::FENCED_LEADER_EPOCH, _)
                if self.stage != PartitionStage::Loading =>
            {
                self.stage = PartitionStage::Fenced;
            }
            _ => {
                // It is unknown which changes were stored, so the next write has all of them.
                self.window.mark_all_changed();
                if was_replacing {
                    self.window.require_replacement();
                }
                self.reply(shared, ErrorCode::REQUEST_TIMED_OUT, |it| it.deadline <= now);
            }
        }
    }

    fn load(&mut self, now: Instant, state: &ShareState, deferred_keys: &[DeferredKey]) {
        self.state_epoch = state.state_epoch;
        self.stage = if state.start_offset < 0 { PartitionStage::Resetting(None) } else { PartitionStage::Active(0) };
        let start = Offset(state.start_offset.clamp(0, limits::SHARE_START_OFFSET_MAX));
        self.window = Window::new(start, &state.batches, deferred_keys, now, &self.settings);
        self.window.release(now, &self.settings, |_| false);
    }

    /// Handles the result of the reset policy's timestamp lookup.
    pub(super) fn handle_lookup(
        &mut self,
        cx: &Context<'_>,
        read: ReadId,
        result: Result<Option<FoundOffset>, ErrorCode>,
    ) {
        if self.stage == PartitionStage::Resetting(Some(read)) {
            let position = result.map_or(ResetPosition::Unknown, ResetPosition::of_lookup);
            self.finish_reset(cx, position);
        }
    }

    /// Does the work that has become due. Returns false if the share partition must be unloaded.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> bool {
        let now = cx.now.monotonic;
        self.refresh(cx);
        self.keys.poll_decoder();
        if self.configured_order != ShareOrder::None {
            fix_partition_count(cx, self.key.0);
        }

        let may_call = self.call.is_none() && self.retry_at.is_none_or(|at| at <= now);
        match self.stage {
            PartitionStage::Loading if may_call => {
                self.send(cx, shared, StateOperation::Read { leader_epoch: self.leader_epoch })
            }
            PartitionStage::Resetting(None) if may_call => self.reset(cx, shared),
            PartitionStage::Uninitialized if may_call => return false,
            PartitionStage::Fenced => return false,
            PartitionStage::Loading
            | PartitionStage::Resetting(_)
            | PartitionStage::Active(_)
            | PartitionStage::Uninitialized => {}
        }

        if self.is_active() {
            let stored_version = self.stored_version;
            self.reply(shared, ErrorCode::NONE, |it| it.version <= stored_version);
            self.send_dead_letters(cx, shared);
            if self.settings.order == ShareOrder::Key {
                self.window.join_finished();
                self.keys.update(&self.window);
                self.key_reader.release_below(self.window.start());
            }
            if may_call && stored_version < self.window.version() {
                self.send_changes(cx, shared);
            }
            self.reader.release_below(self.window.start());
        }
        self.wake_one(cx, shared);

        let has_work = self.stored_version < self.window.version() || self.dead_letters.is_some();
        if has_work {
            self.used_at = now;
        }
        now < self.used_at + IDLE_TIMEOUT || self.window.next_deadline().is_some()
    }

    /// Makes a session wait until `min_bytes` are available.
    pub(super) fn watch(&mut self, holder: &Arc<ShareMember>, min_bytes: u64) {
        self.waiters.push_back((Arc::clone(holder), min_bytes));
    }

    pub(super) fn unwatch(&mut self, holder: &Arc<ShareMember>) {
        self.waiters.retain(|(waiter, _)| !Arc::ptr_eq(waiter, holder));
    }

    /// Wakes the oldest waiter that can make progress. One is enough: whether it acquires or declines, that advances the
    /// partition again.
    fn wake_one(&mut self, cx: &Context<'_>, shared: &mut Shared) {
        if self.waiters.is_empty() || self.reader.in_flight().is_some() {
            return;
        }

        let is_due = self.stage == PartitionStage::Uninitialized || self.next_index_task(cx, shared).is_some();
        let may_lock = self.keys.may_lock(&self.window, self.settings.locks_max);
        let is_ready = |min_bytes| is_due || (may_lock && self.next_run(cx, Offset::MIN, min_bytes).is_some());
        if !is_ready(0) {
            return;
        }

        if let Some(position) = self.waiters.iter().position(|(_, min_bytes)| is_ready(*min_bytes))
            && let Some((holder, _)) = self.waiters.remove(position)
        {
            shared.wake(holder, (TopicId(self.state_key.topic_id), self.state_key.partition));
        }
    }

    /// Returns the time at which [`Self::release`] and [`Self::advance`] are due.
    pub(super) fn next_deadline(&self, now: Instant) -> Instant {
        let poll_at = (self.keys.is_decoding() || self.dead_letter_job.is_some()).then(|| now + POLL_INTERVAL);
        let retries = [self.retry_at, self.dead_letter_retry_at, poll_at].into_iter().flatten().filter(|at| *at > now);
        retries.fold(self.window.next_deadline().unwrap_or(self.used_at + IDLE_TIMEOUT), Instant::min)
    }

    /// Fails the unconfirmed requests and wakes the waiting sessions.
    pub(super) fn unload(mut self, shared: &mut Shared) {
        self.reply(shared, ErrorCode::NOT_LEADER_OR_FOLLOWER, |_| true);
        for (holder, _) in self.waiters {
            shared.wake(holder, (TopicId(self.state_key.topic_id), self.state_key.partition));
        }
    }

    /// Completes the leading confirmations that are due with `code`.
    fn reply(&mut self, shared: &mut Shared, code: ErrorCode, is_due: impl Fn(&Confirmation) -> bool) {
        while let Some(Confirmation { request, entry, write, .. }) = self.confirmations.pop_front_if(|it| is_due(it)) {
            shared.replies.push_back((request, Reply::Confirmed(entry, write, code)));
        }
    }

    /// Writes the changes of the window since the last write, or all of it if the deferred keys have changed.
    fn send_changes(&mut self, cx: &mut Context<'_>, shared: &mut Shared) {
        let replacement = self.window.take_replacement();
        self.is_replacing = replacement.is_some();
        let state = ShareState {
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset: self.window.start().0,
            batches: self.window.take_changes(),
        };
        let operation = match replacement {
            Some(deferred_keys) => StateOperation::Replace(Box::new(KeyedState { state, deferred_keys })),
            None => StateOperation::Write(state),
        };
        self.send(cx, shared, operation);
    }

    /// Calls the share coordinator.
    fn send(&mut self, cx: &mut Context<'_>, shared: &mut Shared, operation: StateOperation) {
        assert!(self.call.is_none(), "one state operation is in flight at a time");
        self.coordinator = self.coordinator.or_else(|| self.state_key.coordinator(cx.metadata.image()));
        // Without a state topic, the call fails like one for any unknown partition.
        let (topic_id, partition) = self.coordinator.unwrap_or_default();
        let call = Call::ShareState { key: self.state_key.clone(), operation };
        let call = cx.calls.send(CallOwner::SharePartitions, topic_id, partition, call);
        self.call = Some((call, self.window.version()));
        shared.calls.insert(call, self.key.clone());
    }

    /// Applies `share.auto.offset.reset`.
    fn reset(&mut self, cx: &mut Context<'_>, shared: &mut Shared) {
        let log = self.key.0;
        let position = match self.settings.offset_reset {
            ShareOffsetReset::Earliest => ResetPosition::At(cx.partitions.replica(log).offsets().log_start),
            _ if cx.partitions.replica(log).is_high_watermark_stale() => ResetPosition::Unknown,
            ShareOffsetReset::Latest => ResetPosition::End,
            ShareOffsetReset::ByDuration(ms) => {
                let target = TimestampTarget::At(cx.now.wall_ms.saturating_sub(ms).max(0));
                match cx.partitions.lookup_timestamp(log, ReadOwner::SharePartition, target, cx.actions) {
                    Lookup::Done(found) => ResetPosition::of_lookup(found),
                    Lookup::Failed(_) => ResetPosition::Unknown,
                    Lookup::Pending(read) => {
                        shared.reads.insert(read, self.key.clone());
                        self.stage = PartitionStage::Resetting(Some(read));
                        return;
                    }
                }
            }
        };
        self.finish_reset(cx, position);
    }

    fn finish_reset(&mut self, cx: &Context<'_>, position: ResetPosition) {
        let start = match position {
            ResetPosition::At(offset) => offset,
            ResetPosition::End => self.readable_end(cx),
            ResetPosition::Unknown => {
                self.retry_at = Some(cx.now.monotonic + RETRY_DELAY);
                self.stage = PartitionStage::Resetting(None);
                return;
            }
        };

        self.retry_at = None;
        self.window = Window::new(start, &[], &[], cx.now.monotonic, &self.settings);
        // The start offset must be stored before anything is acquired.
        self.window.raise_version();
        self.stage = PartitionStage::Active(self.window.version());
    }

    /// Sends the next dead letters. If the dead-letter topic is unusable, archives them instead.
    fn send_dead_letters(&mut self, cx: &mut Context<'_>, shared: &mut Shared) {
        // While a write is in flight, the decision to archive a record may not be stored yet.
        if self.dead_letters.is_none() && self.call.is_none() {
            self.dead_letters = self.window.dead_letters();
        }

        let is_due =
            self.dead_letter_call.is_none() && self.dead_letter_retry_at.is_none_or(|at| at <= cx.now.monotonic);
        if !is_due || self.dead_letter_job.as_mut().is_some_and(|job| !job.poll()) {
            return;
        }
        let built = self.dead_letter_job.take().map(JobHandle::into_result);
        let Some(mut letters) = self.dead_letters else { return };

        let name = self.settings.dead_letter_topic.as_deref().unwrap_or_default();
        if dead_letters::needs_creation(cx, name) {
            // As while a topic is unavailable, the records stay unfinished.
            shared.missing_topics.push(name.into());
            self.dead_letter_retry_at = Some(cx.now.monotonic + RETRY_DELAY);
            return;
        }

        let destination = match dead_letters::destination(cx, name, self.state_key.partition) {
            Ok(destination) => destination,
            Err(reason) => {
                if shared.may_warn(cx) {
                    let group = &self.key.1;
                    cx.log(
                        LogLevel::Warn,
                        format!("group {group}: not writing dead letters to topic {name}: {reason}"),
                    );
                }
                self.dead_letters = None;
                return self.window.finish_dead_letters(letters.first, letters.end);
            }
        };

        let log_start = cx.partitions.replica(self.key.0).offsets().log_start;
        let mut source = None;
        if letters.first < log_start {
            // These records are deleted, so there is nothing to copy.
            letters.end = letters.end.min(log_start);
        } else if self.settings.copies_dead_letters && built.is_none() {
            if letters.first >= self.readable_end(cx) {
                self.dead_letter_retry_at = Some(cx.now.monotonic + RETRY_DELAY);
                return;
            }
            // An unreadable record must not block the partition, so it is written without its contents.
            match self.read(cx, shared, letters.first, letters.first + 1, 0) {
                Ok(None) => return,
                chunk => source = chunk.ok().flatten(),
            }
        }

        let build = || dead_letters::build(cx, (self.key.0, &self.key.1), letters, source.as_deref(), destination);
        let (batch, end) = match built.map_or_else(build, Ok) {
            Ok(built) => built,
            Err(job) => {
                self.dead_letter_job = Some(job);
                return;
            }
        };
        let call = Call::AppendDeadLetters { batch };
        let call = cx.calls.send(CallOwner::SharePartitions, destination.topic_id, destination.partition, call);
        self.dead_letters = Some(DeadLetters { end, ..letters });
        self.dead_letter_call = Some(call);
        shared.calls.insert(call, self.key.clone());
    }
}

/// Adds acquired `offsets` to `acquisition`. As in Kafka, a first delivery is split by the request's `BatchSize`.
fn add_ranges(
    chunk: &Chunk,
    offsets: Range<Offset>,
    delivery_count: i16,
    budget: &Budget,
    acquisition: &mut Acquisition,
) {
    let range =
        |first: Offset, end: Offset| AcquiredRecords { first_offset: first.0, last_offset: end.0 - 1, delivery_count };
    let mut first = offsets.start;

    let may_split = delivery_count == 1 && !budget.is_strict && budget.range_records > 0;
    if may_split && offsets.end - first > budget.range_records {
        for batch in chunk.batches_from(first).iter().take_while(|batch| batch.first < offsets.end) {
            if batch.first - first >= budget.range_records && acquisition.ranges.len() < RUNS_MAX {
                acquisition.ranges.push(range(first, batch.first));
                first = batch.first;
            }
        }
    }
    acquisition.ranges.push(range(first, offsets.end));
}

/// Adds the batches of a run to `acquisition` while they are consecutive and fit. Batches that end at or before
/// `sent_end` are already included. Returns the end of the offsets to acquire.
fn take_batches(
    chunk: &Chunk,
    run: Run,
    budget: &mut Budget,
    sent_end: &mut Offset,
    acquisition: &mut Acquisition,
) -> Offset {
    let mut end = run.first;
    let mut bytes = None;
    for batch in chunk.batches_from(run.first) {
        if batch.first > end || !batch.is_deliverable || end >= run.soft_end {
            break;
        }

        if batch.end > *sent_end {
            if batch.bytes.len() > budget.bytes && !budget.is_untouched {
                break;
            }
            budget.bytes = budget.bytes.saturating_sub(batch.bytes.len());
            budget.is_untouched = false;
            bytes.get_or_insert(batch.bytes.clone()).end = batch.bytes.end;
            *sent_end = batch.end;
        }
        end = batch.end.min(run.end);
    }
    acquisition.records.extend(chunk.slice(bytes.unwrap_or_default()));
    end
}

/// Keeps the topic of an ordered queue from growing, which would spread the records of a key over two partitions.
fn fix_partition_count(cx: &mut Context<'_>, log: PartitionId) {
    let replica = cx.partitions.replica(log);
    if replica.config().key_partitioning == KeyPartitioning::Unset {
        let topic_id = replica.topic_id();
        cx.partitions.partitioner_changes().propose(cx.metadata.image(), topic_id, KeyPartitioning::UNKNOWN.into());
    }
}
