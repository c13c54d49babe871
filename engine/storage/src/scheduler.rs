//! I/O scheduler: paces background work so that it does not delay journal commits.
//!
//! Commits are never queued. Every other [`Class`] has a token bucket with two sources:
//!
//! - Appends add the tokens that the class needs to keep up with them, whatever the commit latency.
//! - Time adds a share of the *spare rate*, which follows the commit latency and has a lower bound. Write-back gets at
//!   least the part of the device's *sustained rate* that commits leave unused.
//!
//! Tokens are bytes, and each device operation costs [`OPERATION_COST`] in addition. Nothing is paced while the device has
//! no commits. A queued operation runs in pieces under its one [`OpId`], so its task sees only a slower disk.

mod chain;
mod latency;
mod spare_rate;
mod sustained_rate;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use chain::{Chain, written_bytes};
use corelog_base::io::{Action, IoResult, OpId, Step, StorageTask, WRITE_PIECE_BYTES};
use corelog_base::types::{Instant, Micros};
use latency::CommitLatency;
pub use latency::Device;
use spare_rate::SpareRate;
use sustained_rate::{SustainedRate, Usage};

use crate::journal::Journal;
use crate::tail_cache::TailCache;

/// The cost of a device operation. Network volumes allow about one operation per this many bytes.
pub(crate) const OPERATION_COST: u64 = 32 << 10;
/// The smallest piece of a large write. Network volumes count up to this size as one operation.
const PIECE_BYTES: u64 = 256 << 10;
/// A class with this cost in flight starts no further piece while the device has commits.
const IN_FLIGHT_COST_MAX: u64 = 2 * WRITE_PIECE_BYTES;
/// A bucket holds the tokens of this long at its rate, or one piece if that is more.
const BURST: Micros = Micros::from_millis(2);

/// A kind of paced work, in descending priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Fetches that bypass the page cache. They wait before they start.
    Read,
    /// Write-back from memory and from the backlog, and checkpoints.
    WriteBack,
    /// Compaction, scrubbing, index repair and moves.
    Maintenance,
}

impl Class {
    const ALL: [Self; 3] = [Self::Read, Self::WriteBack, Self::Maintenance];

    /// Returns the class that queues the operations of `task`, or `None` if they start at once.
    #[inline]
    fn of(task: StorageTask) -> Option<Self> {
        match task {
            StorageTask::WriteBack | StorageTask::Backlog => Some(Self::WriteBack),
            StorageTask::Compaction | StorageTask::IndexRepair | StorageTask::Scrub | StorageTask::Move => {
                Some(Self::Maintenance)
            }
            StorageTask::Journal
            | StorageTask::Preparation
            | StorageTask::Read
            | StorageTask::Removal
            | StorageTask::Truncation
            | StorageTask::Close => None,
        }
    }
}

/// Bytes that have entered the store since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Input {
    pub(crate) appended: u64,
    pub(crate) journaled: u64,
}

/// The outstanding background work, and the input that the store can take before appends may block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pressure {
    /// The estimated cost of the work that the next pass cannot defer.
    write_back_cost: u64,
    memory_headroom: u64,
    journal_headroom: u64,
    /// The tokens for copying the backlog, as a percentage of the journal's input.
    copy_percent: u64,
    /// An append, a truncation or shutdown waits for background work.
    is_awaited: bool,
}

/// The demands of write-back on the scheduler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteBackDemand {
    /// If writes may be deferred: the dirty bytes by which the pass is to end.
    pub(crate) ends_at: Option<u64>,
    /// The bytes of the segment writes that have started, and so can no longer be deferred.
    pub(crate) started_bytes: u64,
    pub(crate) copy_percent: u64,
    pub(crate) is_awaited: bool,
}

impl Pressure {
    pub(crate) fn new(journal: &Journal, tails: &TailCache, demand: WriteBackDemand) -> Self {
        // The margins admit a large batch, and leave time for the checkpoint.
        let journal_margin = journal.geometry().file_len / 4;
        let dirty_max = (tails.dirty_bytes_max() as u64 / 8 * 7).min(demand.ends_at.unwrap_or(u64::MAX));

        // Records that may stay in the journal are written only at the spare rate.
        let required_bytes = if demand.ends_at.is_some() { demand.started_bytes } else { tails.dirty_bytes() };

        Self {
            write_back_cost: required_bytes + tails.accounts().dirty_partitions as u64 * 2 * OPERATION_COST,
            memory_headroom: dirty_max.saturating_sub(tails.dirty_bytes()),
            journal_headroom: (journal.prepared_bytes() + journal.growth_bytes()).saturating_sub(journal_margin),
            copy_percent: demand.copy_percent,
            is_awaited: demand.is_awaited || journal.awaits_files() || journal.is_low_on_files(),
        }
    }

    /// Returns whether the running pass must end as soon as it can.
    pub(crate) fn is_pass_overdue(&self) -> bool {
        self.is_awaited || self.memory_headroom == 0 || self.journal_headroom == 0
    }

    /// Returns whether `class` must run without waiting for tokens.
    fn is_urgent(&self, class: Class) -> bool {
        match class {
            Class::Read => false,
            // Maintenance locks partitions, for which write-back then waits.
            Class::WriteBack | Class::Maintenance => self.is_pass_overdue(),
        }
    }

    /// Returns the tokens that `class` needs to keep up with the new `input`.
    fn required_tokens(&self, class: Class, input: Input) -> u64 {
        match class {
            Class::Read => input.appended,
            Class::WriteBack => {
                // Input that takes a fraction of the headroom pays for that fraction of the work.
                let share =
                    |bytes: u64, headroom: u64| self.write_back_cost.saturating_mul(bytes) / (headroom + bytes + 1);
                let pass =
                    share(input.appended, self.memory_headroom).max(share(input.journaled, self.journal_headroom));
                pass + input.journaled * self.copy_percent / 100
            }
            Class::Maintenance => 0,
        }
    }
}

/// The token bucket and the waiting operations of a class.
#[derive(Debug, Default)]
struct Queue {
    /// Work starts unless this is negative, and is charged in full, so no operation is too large.
    tokens: i64,
    waiting: VecDeque<Chain>,
    in_flight_cost: u64,
    /// Whether the last poll left operations waiting or running.
    is_backlogged: bool,
}

impl Queue {
    /// Adds `tokens`, as far as the bucket then holds at most `capacity` or one piece.
    fn refill(&mut self, tokens: u64, capacity: u64) {
        let capacity = capacity.max(PIECE_BYTES).cast_signed();
        self.tokens = self.tokens.max(self.tokens.saturating_add_unsigned(tokens).min(capacity));
    }
}

/// The I/O scheduler of one shard.
#[derive(Debug)]
pub(crate) struct Scheduler {
    pub(crate) commits: CommitLatency,
    spare: SpareRate,
    sustained: SustainedRate,
    /// The usage that the device's totals do not have yet.
    unreported: Usage,
    /// Indexed by [`Class`].
    queues: [Queue; 3],
    /// The operations with a piece in flight, each with the cost of that piece.
    running: BTreeMap<OpId, (Chain, u64)>,
    /// The time and the input of the last poll.
    polled_at: Instant,
    input: Input,
    /// Whether an operation is waiting or running, or fetches have to wait.
    has_work: bool,
    wake_at: Option<Instant>,
}

impl Scheduler {
    /// Creates the scheduler of a journal that has written the commits up to `sequence`.
    pub(crate) fn new(device: Arc<Device>, sequence: u64) -> Self {
        Self {
            spare: SpareRate::new(device.shards()),
            sustained: SustainedRate::default(),
            unreported: Usage::default(),
            commits: CommitLatency::new(device, sequence),
            queues: Default::default(),
            running: BTreeMap::new(),
            polled_at: Instant::ZERO,
            input: Input::default(),
            has_work: false,
            wake_at: None,
        }
    }

    /// Returns the total time for which the device has stalled this shard's commits. It grows when a commit is written.
    #[inline]
    pub(crate) fn stalled(&self) -> Micros {
        self.commits.stalled()
    }

    /// Returns the spare rate in bytes per second.
    pub(crate) fn spare_rate(&self) -> u64 {
        self.spare.get()
    }

    /// Returns the rate at which time adds tokens to `class`, in bytes per second.
    fn rate(&self, class: Class) -> u64 {
        let spare = self.spare.get();
        match class {
            Class::Read => spare,
            Class::WriteBack => (spare / 2).max(self.unused_rate()),
            Class::Maintenance => spare / 4,
        }
    }

    /// Returns this shard's part of the sustained rate that commits leave unused.
    fn unused_rate(&self) -> u64 {
        self.sustained.unused() / u64::from(self.commits.device().shards())
    }

    /// Starts an operation of `task`, or queues it for [`Self::poll`].
    pub(crate) fn submit(&mut self, task: StorageTask, op: OpId, steps: Vec<Step>, actions: &mut Vec<Action>) {
        let Some(class) = Class::of(task) else {
            return actions.push(Action::Io { op, steps: steps.into() });
        };
        self.queues[class as usize].waiting.push_back(Chain::new(op, steps));
        self.has_work = true;
        self.wake_at = Some(Instant::ZERO);
    }

    /// Returns whether any shard has committed recently.
    pub(crate) fn is_device_busy(&self, now: Instant) -> bool {
        self.commits.is_device_busy(now)
    }

    /// Returns whether the device has shown that it has bandwidth beyond its commits.
    pub(crate) fn has_spare(&self) -> bool {
        self.spare.admits_optional_work() || self.unused_rate() > self.spare.lowest() / 2
    }

    /// Returns whether the device has bandwidth for optional work. If not, the spare rate is raised to find out again.
    pub(crate) fn request_spare(&mut self, now: Instant) -> bool {
        if !self.commits.is_device_busy(now) || self.has_spare() {
            return true;
        }
        // A rate that no work tests must not grow far.
        if self.spare.is_lowest() {
            self.spare.record_demand();
        }
        false
    }

    /// Returns whether a consumer's fetch from a segment may start.
    #[inline]
    pub(crate) fn admits_fetch(&self) -> bool {
        self.queues[Class::Read as usize].tokens >= 0
    }

    /// Charges `bytes` that are read or sent from a segment.
    pub(crate) fn charge_read(&mut self, now: Instant, bytes: usize) {
        if self.commits.is_device_busy(now) {
            self.queues[Class::Read as usize].tokens -= (bytes as u64).max(OPERATION_COST).cast_signed();
            self.has_work = true;
        }
    }

    /// Handles the completion of a piece. Returns the result of the whole operation once it has ended.
    #[inline]
    pub(crate) fn handle_completion(&mut self, task: StorageTask, op: OpId, result: IoResult) -> Option<IoResult> {
        match Class::of(task) {
            Some(class) => self.handle_piece(class, op, result),
            None => Some(result),
        }
    }

    fn handle_piece(&mut self, class: Class, op: OpId, result: IoResult) -> Option<IoResult> {
        let (mut chain, cost) = self.running.remove(&op).expect("the piece is in flight");
        let queue = &mut self.queues[class as usize];
        queue.in_flight_cost -= cost;
        if class == Class::WriteBack {
            self.unreported.write_back_cost += cost;
        }

        let result = chain.handle_completion(result);
        if result.is_none() {
            // Finishing one operation before the next releases its files and memory sooner.
            queue.waiting.push_front(chain);
        }
        result
    }

    /// Returns whether [`Self::refill`] and [`Self::poll`] have anything to do.
    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.has_work || self.spare.is_due(now)
    }

    /// Returns the time at which a waiting class has tokens again.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.wake_at
    }

    /// Starts the pieces that the tokens allow. Call [`Self::refill`] first.
    pub(crate) fn poll(&mut self, now: Instant, pressure: &Pressure, actions: &mut Vec<Action>) {
        let is_busy = self.commits.is_device_busy(now);
        self.wake_at = None;
        for class in Class::ALL {
            let is_paced = is_busy && !pressure.is_urgent(class);
            self.dispatch(class, is_busy, is_paced, actions);

            let queue = &self.queues[class as usize];
            if queue.tokens < 0 && (class == Class::Read || !queue.waiting.is_empty()) {
                let wait = (queue.tokens.unsigned_abs() * 1_000_000).div_ceil(self.rate(class));
                // The device may become idle before the tokens suffice.
                let at = now + Micros(wait).min(latency::BUSY_TIME);
                self.wake_at = Some(self.wake_at.map_or(at, |other| other.min(at)));
                self.spare.record_demand();
            }
        }
        self.has_work = self.wake_at.is_some() || !self.running.is_empty();
    }

    /// Adds the tokens for the time and the input since the last call.
    pub(crate) fn refill(&mut self, now: Instant, total: Input, pressure: &Pressure) {
        let elapsed = now.saturating_duration_since(self.polled_at);
        let input =
            Input { appended: total.appended - self.input.appended, journaled: total.journaled - self.input.journaled };
        self.polled_at = now;
        self.input = total;

        // The totals are shared between cores, so they are updated only once per period.
        self.unreported.committed_bytes += input.journaled;
        if self.spare.is_due(now) {
            let usage = core::mem::take(&mut self.unreported);
            self.sustained.update(self.commits.device().record_use(now, usage));
        }
        self.spare.update(now, self.commits.device_delay());

        let is_busy = self.commits.is_device_busy(now);
        for class in Class::ALL {
            let rate = self.rate(class);
            let queue = &mut self.queues[class as usize];
            let required = pressure.required_tokens(class, input);
            // An idle class must not save up for a burst.
            queue.refill(required, if queue.is_backlogged { 2 * required } else { 0 });

            queue.refill(rate.saturating_mul(elapsed.0) / 1_000_000, rate * BURST.0 / 1_000_000);

            if !is_busy || pressure.is_urgent(class) {
                queue.tokens = queue.tokens.max(0);
            }
        }
    }

    fn dispatch(&mut self, class: Class, is_busy: bool, is_paced: bool, actions: &mut Vec<Action>) {
        let queue = &mut self.queues[class as usize];
        while queue.tokens >= 0
            && (!is_busy || queue.in_flight_cost < IN_FLIGHT_COST_MAX)
            && let Some(mut chain) = queue.waiting.pop_front()
        {
            // Unpaced work is split too, because commits may resume at any time.
            let budget = if is_paced { queue.tokens.unsigned_abs() } else { WRITE_PIECE_BYTES };
            let (steps, cost) = chain.next_piece(budget.clamp(PIECE_BYTES, WRITE_PIECE_BYTES));
            if is_paced {
                queue.tokens -= cost.cast_signed();
            }
            queue.in_flight_cost += cost;
            if class == Class::WriteBack {
                self.unreported.written_back_bytes += steps.iter().map(written_bytes).sum::<u64>();
            }

            actions.push(Action::Io { op: chain.op, steps });
            self.running.insert(chain.op, (chain, cost));
        }
        queue.is_backlogged = queue.in_flight_cost > 0 || !queue.waiting.is_empty();
    }
}
