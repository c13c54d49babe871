//! I/O scheduler: keeps each device below its limits, so that background work does not delay journal commits.
//!
//! The [`estimator`] finds a device's rates, and [`device`] divides them. Commits and [`reads`] through the page cache are not
//! paced. The rest of the budget is the *spare rate*, which goes to the first [`Class`] that has work. Each class also has a
//! guaranteed share of the device, so none starves. Nothing is paced on a device without commits.
//!
//! A queued operation runs in pieces under its one [`OpId`], so its task sees only a slower disk.

mod calibration;
mod chain;
mod device;
mod estimator;
mod latency;
mod load;
mod reads;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use chain::Chain;
use corelog_base::config::DiskLimits;
use corelog_base::io::{Action, FileId, FileSystem, IoResult, OpId, Step, StorageTask, WRITE_PIECE_BYTES};
use corelog_base::metrics::DeviceStats;
use corelog_base::types::{Instant, Micros};
use device::{Device, PERIOD, Rates, Source, Usage};
use latency::CommitLatency;
use load::{Clock, Load, OPERATION_BYTES_MAX};
use reads::BufferedReads;
use spin::mutex::SpinMutex;

use crate::journal::CommitTimes;
use crate::{JournalWatermarks, paths};

/// Network volumes allow about one operation per this many bytes.
pub(crate) const OPERATION_COST: u64 = 32 << 10;
/// The largest share of a device that copying can require. Commits then run at the rate of writing everything twice.
pub(crate) const COPY_PERCENT_MAX: u64 = 50;
/// A piece takes the device about this long, within the bounds on its size.
const PIECE_TIME: Micros = Micros::from_millis(2);
/// Pending work makes up for a delay of up to this long, such as a late timer or CPU steal.
const CATCH_UP: Micros = Micros::from_millis(30);
/// The number of waiting operations of a class from which the next piece is chosen.
const LOOKAHEAD: usize = 16;
/// Refused work counts as pending for this long.
const REFUSAL_TIME: Micros = Micros::from_secs(1);
/// The interval between a shard's reports to a device. One per commit would contend for its lock.
const REPORT_INTERVAL: Micros = Micros::from_millis(10);

/// A kind of queued work, in descending priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Reads for clients and followers, if they bypass the page cache.
    Read,
    /// Checkpoints, and the writes that they wait for.
    Checkpoint,
    /// Copying from the journal to segments.
    Copy,
    /// Compaction, scrubbing, index repair and moves.
    Maintenance,
}

impl Class {
    const ALL: [Self; 4] = [Self::Read, Self::Checkpoint, Self::Copy, Self::Maintenance];

    /// Returns the bytes in flight at which the class starts no further piece while the device has commits.
    fn in_flight_bytes_max(self) -> u64 {
        match self {
            Self::Read | Self::Checkpoint | Self::Maintenance => 2 * WRITE_PIECE_BYTES,
            // Beside its reads, it needs as many writes as a saturated journal has, to get half of the device.
            Self::Copy => 6 * WRITE_PIECE_BYTES,
        }
    }

    /// Returns the percentage of a device that the class gets even if commits want all of it.
    fn share(self, demand: Demand) -> u64 {
        match self {
            Self::Read => 50,
            Self::Checkpoint => 5,
            Self::Copy => demand.copy_percent.max(1),
            Self::Maintenance => 2,
        }
    }
}

/// The background work that cannot wait for spare bandwidth.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The share of the device that copying requires, up to [`COPY_PERCENT_MAX`].
    pub(crate) copy_percent: u64,
    /// An append, a truncation or shutdown waits, so nothing is paced. Any class may hold the lock that it waits for.
    pub(crate) is_urgent: bool,
    /// The backlog is short and in memory, so copying needs only to keep pace with the commits.
    pub(crate) is_backlog_cached: bool,
}

/// The devices of a node. A lock is held only for arithmetic, and once per period to read a counter.
#[derive(Debug)]
pub(crate) struct Devices {
    shards: u32,
    devices: Vec<(Arc<SpinMutex<Device>>, FileSystem)>,
    /// The index in `devices` for each log directory.
    of_log_dir: Vec<usize>,
}

impl Devices {
    /// `file_systems` has that of each log directory.
    pub(crate) fn new(shards: u32, file_systems: &[FileSystem], limits: DiskLimits) -> Self {
        let mut distinct = file_systems.to_vec();
        distinct.sort_unstable_by_key(|system| system.device);
        distinct.dedup_by_key(|system| system.device);

        let index_of = |system: &FileSystem| distinct.partition_point(|other| other.device < system.device);
        let of_log_dir = file_systems.iter().map(index_of).collect();
        let device =
            |system: FileSystem| (Arc::new(SpinMutex::new(Device::new(limits, system.write_counter.clone()))), system);
        Self { shards, devices: distinct.into_iter().map(device).collect(), of_log_dir }
    }
}

/// The operations of one class on one device.
#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Chain>,
    in_flight: Load,
    /// When the guaranteed share allows the next piece.
    share: Clock,
}

impl Queue {
    fn has_work(&self) -> bool {
        !self.waiting.is_empty() || self.in_flight.operations() > 0
    }
}

/// A shard's state for one device.
#[derive(Debug)]
struct DeviceQueues {
    device: Arc<SpinMutex<Device>>,
    file_system: FileSystem,
    rates: Rates,
    unreported: Usage,
    /// Indexed by [`Class`].
    queues: [Queue; Class::ALL.len()],
    reads: BufferedReads,
    /// When the spare rate allows the next piece.
    spare: Clock,
    /// Since when the queues have had work without a break.
    pending_since: Option<Instant>,
}

/// An operation with a piece in flight.
#[derive(Debug)]
struct Running {
    chain: Chain,
    device: usize,
    load: Load,
}

/// The I/O scheduler of one shard.
#[derive(Debug)]
pub(crate) struct Scheduler {
    pub(crate) commits: CommitLatency,
    devices: Vec<DeviceQueues>,
    /// Indexes in `devices`: of each log directory, of the journal, and of the files that tasks have open.
    of_log_dir: Vec<usize>,
    journal_device: usize,
    of_file: BTreeMap<FileId, usize>,
    /// A read through the page cache may not need the device at all, so only direct reads are paced.
    has_direct_reads: bool,
    reads_in_flight: usize,
    running: BTreeMap<OpId, Running>,
    commit_times: CommitTimes,
    /// Work that [`Self::request_spare`] has refused counts as pending until then.
    refused_until: Instant,
    /// That of the last [`Demand`].
    is_urgent: bool,
    polled_at: Instant,
    report_at: Instant,
    has_work: bool,
    wake_at: Option<Instant>,
}

impl Scheduler {
    /// Creates the scheduler of a shard whose journal is in log directory `journal_dir`, and ends at `sequence`.
    pub(crate) fn new(node: &Devices, journal_dir: u8, sequence: u64, has_direct_reads: bool) -> Self {
        let queues = |(device, file_system): &(Arc<SpinMutex<Device>>, FileSystem)| DeviceQueues {
            device: Arc::clone(device),
            file_system: file_system.clone(),
            rates: device.lock().report(Instant::ZERO, Usage::default()),
            unreported: Usage::default(),
            queues: Default::default(),
            reads: BufferedReads::default(),
            spare: Clock::default(),
            pending_since: None,
        };
        Self {
            commits: CommitLatency::new(node.shards, sequence),
            devices: node.devices.iter().map(queues).collect(),
            of_log_dir: node.of_log_dir.clone(),
            journal_device: node.of_log_dir[usize::from(journal_dir)],
            of_file: BTreeMap::new(),
            has_direct_reads,
            reads_in_flight: 0,
            running: BTreeMap::new(),
            commit_times: CommitTimes::default(),
            refused_until: Instant::ZERO,
            is_urgent: false,
            polled_at: Instant::ZERO,
            report_at: Instant::ZERO,
            has_work: false,
            wake_at: None,
        }
    }

    /// Returns the rates of the journal's device.
    pub(crate) fn stats(&self) -> DeviceStats {
        let rates = &self.devices[self.journal_device].rates;
        let commit_operations = self.commits.operations_each();
        DeviceStats {
            bytes_per_second: rates.capacity.written_bytes(),
            operations_per_second: rates.capacity.write_operations(),
            spare_bytes_per_second: rates.spare.map_or(0, Load::written_bytes),
            commit_interval_us: (commit_operations * 1_000_000).checked_div(rates.commits.operations()).unwrap_or(0),
        }
    }

    /// Returns whether any shard has recently committed to the journal's device.
    pub(crate) fn is_device_busy(&self, now: Instant) -> bool {
        self.is_busy(self.journal_device, now)
    }

    fn is_busy(&self, device: usize, now: Instant) -> bool {
        let awaits_commit =
            device == self.journal_device && self.commits.in_flight.front().is_some_and(|commit| commit.at < now);
        !self.commits.is_clock_coarse && (awaits_commit || now < self.devices[device].rates.busy_until)
    }

    /// Returns whether commits and readers leave some of the journal's device unused.
    pub(crate) fn has_spare(&self) -> bool {
        self.devices[self.journal_device].rates.spare.is_some()
    }

    /// Returns whether optional work may start. If not, ask again within [`REFUSAL_TIME`]: lasting demand starts a probe.
    pub(crate) fn request_spare(&mut self, now: Instant) -> bool {
        // Beside urgent work, it would not be paced.
        let is_granted = (self.has_spare() && !self.is_urgent) || !self.is_device_busy(now);
        self.refused_until = if is_granted { now.min(self.refused_until) } else { now + REFUSAL_TIME };
        is_granted
    }

    /// Takes the journal's totals after it has submitted commits, and whether their file is recycled.
    /// Returns when the next one may start.
    #[inline]
    pub(crate) fn handle_commits(&mut self, now: Instant, sequence: u64, bytes: u64, is_recycled: bool) -> CommitTimes {
        let system = &self.devices[self.journal_device].file_system;
        self.commits.synced_operations =
            if is_recycled { system.overwrite_operations } else { system.first_write_operations };
        let commits = self.commits.handle_submitted(now, sequence, bytes);

        let DeviceQueues { device, rates, .. } = &self.devices[self.journal_device];
        if rates.commits == Load::default() || self.commits.is_clock_coarse {
            return CommitTimes::default();
        }

        // A large commit does not wait for its turn, so charging it would run up a debt without bound.
        let is_early = now < self.commit_times.small;
        let operations = if is_early { 0 } else { commits.operations(self.commits.operations_each()) };
        self.commit_times = device.lock().charge_commits(now, Load::writes(commits.bytes, operations));
        self.commit_times
    }

    /// Records that the journal has written commits.
    #[inline]
    pub(crate) fn handle_progress(&mut self, now: Instant, reached: JournalWatermarks) {
        self.commits.handle_progress(now, reached, &mut self.devices[self.journal_device].unreported);
    }

    /// Returns the class that queues the operations of `task`, or `None` if they are not paced.
    #[inline]
    fn class_of(&self, task: StorageTask) -> Option<Class> {
        match task {
            StorageTask::Read => self.has_direct_reads.then_some(Class::Read),
            StorageTask::WriteBack => Some(Class::Checkpoint),
            StorageTask::Backlog => Some(Class::Copy),
            StorageTask::Compaction | StorageTask::IndexRepair | StorageTask::Scrub | StorageTask::Move => {
                Some(Class::Maintenance)
            }
            StorageTask::Journal
            | StorageTask::Preparation
            | StorageTask::Removal
            | StorageTask::Truncation
            | StorageTask::Close => None,
        }
    }

    /// Returns the device of the last step that names one, and keeps track of the files that `steps` open and close.
    fn locate(&mut self, steps: &[Step]) -> usize {
        let mut device = self.journal_device;
        if self.devices.len() == 1 {
            return device;
        }

        for step in steps {
            match step {
                Step::Open { file, path, .. } => {
                    device = self.of_log_dir[usize::from(paths::log_dir_of(path))];
                    self.of_file.insert(*file, device);
                }
                Step::Read { file, .. } | Step::Write { file, .. } | Step::Sync { file } => {
                    device = self.of_file.get(file).copied().unwrap_or(self.journal_device);
                }
                // No step closes a shared file.
                Step::Close { file } | Step::Share { file } => _ = self.of_file.remove(file),
                Step::SyncAll { log_dir } => device = self.of_log_dir[usize::from(*log_dir)],
                _ => {}
            }
        }
        device
    }

    /// Starts an operation of `task`, or queues it for [`Self::poll`].
    pub(crate) fn submit(&mut self, task: StorageTask, op: OpId, steps: Vec<Step>, actions: &mut Vec<Action>) {
        let device = self.locate(&steps);
        self.reads_in_flight += usize::from(task == StorageTask::Read);

        if let Some(class) = self.class_of(task) {
            self.devices[device].queues[class as usize].waiting.push_back(Chain::new(op, steps));
            self.has_work = true;
            self.wake_at = Some(Instant::ZERO);
            return;
        }

        let mut load = Load::default();
        for step in &steps {
            load += Load::of(step);
        }
        self.devices[device].unreported.foreground += load;

        if task == StorageTask::Read && load.bytes() > 0 && self.is_busy(device, self.polled_at) {
            let local = &mut self.devices[device];
            local.reads.push(op, steps, load.bytes());
            local.reads.poll(self.polled_at, local.rates.capacity, actions);
            self.has_work |= local.reads.has_waiting();
        } else {
            actions.push(Action::Io { op, steps: steps.into() });
        }
    }

    /// Handles the completion of a piece. Returns the result of the whole operation once it has ended.
    #[inline]
    pub(crate) fn handle_completion(&mut self, task: StorageTask, op: OpId, result: IoResult) -> Option<IoResult> {
        let result = match self.class_of(task) {
            Some(class) => self.handle_piece(class, op, result)?,
            None => result,
        };
        if task == StorageTask::Read {
            self.reads_in_flight -= 1;
            self.devices.iter_mut().for_each(|local| local.reads.handle_completion(op));
        }
        Some(result)
    }

    fn handle_piece(&mut self, class: Class, op: OpId, result: IoResult) -> Option<IoResult> {
        let Running { mut chain, device, load } = self.running.remove(&op).expect("the piece is in flight");
        self.devices[device].unreported.background += load;
        let queue = &mut self.devices[device].queues[class as usize];
        queue.in_flight = queue.in_flight.zip(load, |total, piece| total - piece);

        let result = chain.handle_completion(result);
        if result.is_none() {
            // Finishing one operation before the next releases its files and memory sooner.
            queue.waiting.push_front(chain);
        }
        result
    }

    /// Returns whether [`Self::poll`] has anything to do.
    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.has_work || now >= self.report_at
    }

    /// Returns the time at which a waiting piece is due.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Reports to the devices, and starts the pieces that are due.
    pub(crate) fn poll(&mut self, now: Instant, demand: Demand, actions: &mut Vec<Action>) {
        assert!(demand.copy_percent <= COPY_PERCENT_MAX, "commits keep half of the device");
        self.is_urgent = demand.is_urgent;
        self.report(now, demand);

        self.wake_at = None;
        for device in 0..self.devices.len() {
            let local = &mut self.devices[device];
            local.reads.poll(now, local.rates.capacity, actions);

            for class in Class::ALL {
                let due = self.dispatch(now, device, class, demand, actions);
                self.wake_at = Instant::earliest([self.wake_at, due]);
            }
        }
        self.has_work = self.wake_at.is_some()
            || !self.running.is_empty()
            || self.devices.iter().any(|local| local.reads.has_waiting());
    }

    fn report(&mut self, now: Instant, demand: Demand) {
        let elapsed = now.saturating_duration_since(self.polled_at);
        self.polled_at = now;
        let is_due = now >= self.report_at;
        if is_due {
            self.report_at = now + REPORT_INTERVAL;
        }

        for (index, local) in self.devices.iter_mut().enumerate() {
            let is_refused = index == self.journal_device && now <= self.refused_until;
            if local.pending_since.is_some() || is_refused {
                local.unreported.pending.0 += elapsed.0;
                let has_work = |class: Class| local.queues[class as usize].has_work();
                let is_copy_behind =
                    has_work(Class::Copy) && (!demand.is_backlog_cached || demand.copy_percent == COPY_PERCENT_MAX);
                local.unreported.wants_more |=
                    is_refused || is_copy_behind || has_work(Class::Read) || has_work(Class::Maintenance);
            }
            let has_work = local.queues.iter().any(Queue::has_work);
            local.pending_since = has_work.then(|| local.pending_since.unwrap_or(now));

            if local.queues[Class::Copy as usize].has_work() {
                local.unreported.copy_percent = demand.copy_percent;
            }
            if is_due {
                local.rates = local.device.lock().report(now, core::mem::take(&mut local.unreported));
            }
        }
    }

    /// Starts the pieces of one queue that are due. Returns when to try again, unless a completion comes first.
    fn dispatch(
        &mut self,
        now: Instant,
        device: usize,
        class: Class,
        demand: Demand,
        actions: &mut Vec<Action>,
    ) -> Option<Instant> {
        let is_busy = self.is_busy(device, now);
        let is_paced = is_busy && !demand.is_urgent;
        let local = &mut self.devices[device];
        let queue = &mut local.queues[class as usize];
        let pending_since = local.pending_since?;
        let from = pending_since.max(Instant(now.0.saturating_sub(CATCH_UP.0)));

        // Unpaced work is split too, because commits may resume at any time.
        // On a saturated device each piece queues behind the commits, so small ones would not reach a required share.
        let competes = class == Class::Copy && demand.copy_percent > 0 && local.rates.spare.is_none();
        let piece_bytes =
            if is_paced && !competes { local.rates.capacity.bytes() / 1_000_000 * PIECE_TIME.0 } else { u64::MAX };
        let piece_bytes = piece_bytes.clamp(OPERATION_BYTES_MAX, WRITE_PIECE_BYTES);

        let has_readers = self.reads_in_flight > 0 || now < local.reads.contended_until;
        while !is_busy || queue.in_flight.bytes() < class.in_flight_bytes_max() {
            let spare_due = |load: Load| {
                // Where reads have a limit of their own, no commit would reveal that background work takes it from readers.
                let yields = load.write_operations() == 0 && class != Class::Read && has_readers;
                if local.rates.spare.is_some() && !yields { local.spare.due(load) } else { Instant::MAX }
            };
            let due = |load| if is_paced { spare_due(load).min(queue.share.due(load)).max(now) } else { now };

            // A read may pass a write that is not due, and the other way round.
            let loads = queue.waiting.iter().take(LOOKAHEAD).map(Chain::next_load);
            let (index, next) = loads.enumerate().min_by_key(|(_, load)| due(*load))?;
            if now < due(next) {
                // The rates may change before that.
                return Some(due(next).min(now + PERIOD));
            }

            let (source, clock) = if now >= spare_due(next) {
                (Source::Spare, &mut local.spare)
            } else {
                (Source::Share(class, class.share(demand)), &mut queue.share)
            };

            // Shards that get work at the same time must not all start a piece at once.
            if is_paced && next.operations() > 0 && clock.due(next) < pending_since {
                *clock = local.device.lock().join(now, next, source);
                continue;
            }

            let mut chain = queue.waiting.remove(index).expect("the operation is waiting");
            let (steps, mut load) = chain.next_piece(piece_bytes);
            let written_files =
                steps.iter().filter(|step| matches!(step, Step::Open { mode, .. } if mode.write)).count();
            load += Load::writes(0, written_files as u64 * local.file_system.metadata_operations);
            if is_paced {
                *clock = local.device.lock().charge(from, load, source);
            }

            queue.in_flight += load;
            actions.push(Action::Io { op: chain.op, steps });
            self.running.insert(chain.op, Running { chain, device, load });
        }
        None
    }
}
