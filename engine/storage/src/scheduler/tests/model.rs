//! Schedulers between a simplified journal and copier and a rate-limited device, on a virtual clock.

use alloc::vec;
use core::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use corelog_base::io::WriteCounter;
use corelog_test_disk::{RateLimit, RateLimiter};

use super::super::*;
use super::{FILE, MIB};

const SECOND: u64 = 1_000_000;
/// The latency of a device within its limits, and the interval between appends.
const LATENCY_US: u64 = 600;
/// The copier reads records back from the journal once they are this many seconds behind.
const CACHED_SECONDS: u64 = 5;

static ZEROS: [u8; MIB as usize] = [0; MIB as usize];

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) device: RateLimit,
    pub(super) stated: DiskLimits,
    /// Whether the scheduler can read the device's count of write operations.
    pub(super) has_counter: bool,
    pub(super) shards: u64,
    /// The offered MB/s. Producers wait while 16 MiB are unacknowledged.
    pub(super) input: u64,
    /// The MB/s of a reader that misses the page cache.
    pub(super) reads: u64,
    pub(super) copy_percent: u64,
    /// The percentage of the time for which the process is paused, for up to 40 ms at once.
    pub(super) steal_percent: u64,
    pub(super) seconds: u64,
}

/// The results of the last two thirds of a run. Rates are in MB/s.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) committed: u64,
    pub(super) slowest_second: u64,
    pub(super) copied: u64,
    /// The largest backlog of the whole run, in seconds of input.
    pub(super) backlog_seconds: u64,
    /// From append to acknowledgement.
    pub(super) p99_ms: u64,
}

struct Shard {
    scheduler: Scheduler,
    times: CommitTimes,
    /// The times of the appends that are not acknowledged. The last `open` ones are in no commit.
    appends: VecDeque<u64>,
    open: u64,
    /// The completion time and the number of appends of each commit in flight.
    commits: VecDeque<(u64, u64)>,
    sequence: u64,
    submitted_bytes: u64,
    pieces: Vec<(u64, OpId)>,
    copies: u64,
    backlog: u64,
}

#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl WriteCounter for Counter {
    fn operations(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed))
    }
}

struct Model {
    counter: Arc<Counter>,
    workload: Workload,
    limiter: RateLimiter,
    now: u64,
    append_bytes: u64,
    ops: u64,
    committed: Vec<u64>,
    copied: u64,
    latencies: Vec<u64>,
}

fn write(bytes: u64, durable: bool) -> Step {
    Step::Write { file: FILE, offset: 0, data: [Bytes::from_static(&ZEROS[..bytes as usize])].into(), durable }
}

fn read(bytes: u64) -> Step {
    Step::Read { file: FILE, offset: 0, len: bytes as usize }
}

impl Model {
    fn is_measuring(&self) -> bool {
        self.now >= self.workload.seconds / 3 * SECOND
    }

    fn start(&mut self, step: &Step) -> u64 {
        let is_synced = matches!(step, Step::Sync { .. } | Step::Write { durable: true, .. });
        let transfers = Load::of(step).written_bytes().div_ceil(OPERATION_BYTES_MAX);
        self.counter
            .0
            .fetch_add(transfers + u64::from(is_synced) * self.workload.device.sync_operations, Ordering::Relaxed);

        self.now + LATENCY_US + self.limiter.delay_us(self.now, step)
    }

    fn commit(&mut self, shard: &mut Shard) {
        let now = Instant(self.now);
        while let Some((_, appends)) = shard.commits.pop_front_if(|(end, _)| *end <= now.0) {
            let written = shard.sequence - shard.commits.len() as u64;
            shard.scheduler.handle_progress(now, JournalWatermarks { written, durable: written });
            shard.backlog += appends * self.append_bytes;
            self.committed[(now.0 / SECOND) as usize] += appends * self.append_bytes;
            let acknowledged = shard.appends.drain(..appends as usize);
            if self.is_measuring() {
                self.latencies.extend(acknowledged.map(|at| now.0 - at));
            }
        }

        let appends = shard.open.min(MIB / self.append_bytes);
        let bytes = appends * self.append_bytes;
        let depth = if bytes >= MIB / 8 { 4 } else { 1 };
        let is_due = now >= shard.times.any && (now >= shard.times.small || bytes >= MIB / 4);
        if appends > 0 && shard.commits.len() < depth && is_due {
            shard.commits.push_back((self.start(&write(bytes, true)), appends));
            shard.open -= appends;
            shard.sequence += 1;
            shard.submitted_bytes += bytes;
            shard.times = shard.scheduler.handle_commits(now, shard.sequence, shard.submitted_bytes, true);
        }
    }

    fn copy(&mut self, shard: &mut Shard) {
        let now = Instant(self.now);
        let Workload { copy_percent, input, shards, .. } = self.workload;
        let mut is_woken = !shard.scheduler.has_work;
        for (_, op) in shard.pieces.extract_if(.., |(end, _)| *end <= now.0) {
            is_woken = true;
            if shard.scheduler.handle_completion(StorageTask::Backlog, op, Ok(Vec::new())).is_some() {
                shard.copies -= 1;
                self.copied += u64::from(self.is_measuring()) * MIB;
            }
        }

        // The copier works in rounds, so its demand comes in bursts.
        let mut actions = Vec::new();
        let is_cached = shard.backlog * shards < CACHED_SECONDS * input.min(100) * SECOND;
        let backlog_min = if shard.copies > 0 { MIB } else { 32 * MIB / shards };
        while shard.backlog >= backlog_min
            && shard.copies < 4
            && (copy_percent > 0 || shard.scheduler.request_spare(now))
        {
            let mut steps = vec![read(MIB / 4); if is_cached { 0 } else { 4 }];
            steps.extend([write(MIB, false), Step::Sync { file: FILE }]);
            self.ops += 1;
            shard.scheduler.submit(StorageTask::Backlog, OpId(self.ops), steps, &mut actions);
            shard.backlog -= MIB;
            shard.copies += 1;
        }

        is_woken |= now >= shard.scheduler.report_at || shard.scheduler.next_deadline().is_some_and(|at| at <= now);
        if is_woken && shard.scheduler.is_due(now) {
            shard.scheduler.poll(
                now,
                Demand { copy_percent, is_urgent: false, is_backlog_cached: is_cached },
                &mut actions,
            );
        }
        for action in actions {
            let Action::Io { op, steps } = action else { panic!("unexpected {action:?}") };
            shard.pieces.push((steps.iter().map(|step| self.start(step)).fold(0, u64::max), op));
        }
    }
}

impl Workload {
    pub(super) fn new(device: RateLimit, input: u64) -> Self {
        let stated = DiskLimits::default();
        Self {
            device,
            stated,
            has_counter: false,
            shards: 1,
            input,
            reads: 0,
            copy_percent: 0,
            steal_percent: 0,
            seconds: 90,
        }
    }

    pub(super) fn run(self) -> Outcome {
        let counter = Arc::new(Counter::default());
        let write_counter = self.has_counter.then(|| Arc::clone(&counter) as Arc<dyn WriteCounter>);
        let devices =
            Devices::new(self.shards as u32, &[FileSystem { write_counter, ..FileSystem::on(0) }], self.stated);
        let shard = |_| Shard {
            scheduler: Scheduler::new(&devices, 0, 0, false),
            times: CommitTimes::default(),
            appends: VecDeque::new(),
            open: 0,
            commits: VecDeque::new(),
            sequence: 0,
            submitted_bytes: 0,
            pieces: Vec::new(),
            copies: 0,
            backlog: 0,
        };
        let mut shards: Vec<_> = (0..self.shards).map(shard).collect();
        let mut model = Model {
            counter,
            workload: self,
            limiter: RateLimiter::new(self.device),
            now: 0,
            append_bytes: self.input * LATENCY_US / self.shards,
            ops: 0,
            committed: vec![0; self.seconds as usize],
            copied: 0,
            latencies: Vec::new(),
        };

        let mut random = 1_u64;
        let mut paused_until = 0;
        let mut read_bytes = 0;
        let mut backlog = 0;
        for now in (0..self.seconds * SECOND).step_by(LATENCY_US as usize) {
            model.now = now;
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            if now >= paused_until
                && (random >> 32) % (20_000 * (100 - self.steal_percent)) < self.steal_percent * LATENCY_US
            {
                paused_until = now + (random >> 16) % 40_000;
            }

            if read_bytes < self.reads * now {
                read_bytes += MIB / 4;
                model.start(&read(MIB / 4));
                shards[0].scheduler.submit(StorageTask::Read, OpId(0), vec![read(MIB / 4)], &mut Vec::new());
                shards[0].scheduler.handle_completion(StorageTask::Read, OpId(0), Ok(Vec::new()));
            }

            for shard in &mut shards {
                if shard.appends.len() as u64 * model.append_bytes < 16 * MIB / self.shards {
                    shard.appends.push_back(now);
                    shard.open += 1;
                }
                if now >= paused_until {
                    model.commit(shard);
                    model.copy(shard);
                }
                backlog = backlog.max(shard.backlog * self.shards);
            }
        }

        let seconds = &model.committed[self.seconds as usize / 3..];
        let p99_index = model.latencies.len() * 99 / 100;
        Outcome {
            committed: seconds.iter().sum::<u64>() / seconds.len() as u64 / SECOND,
            slowest_second: seconds.iter().min().unwrap() / SECOND,
            copied: model.copied / seconds.len() as u64 / SECOND,
            backlog_seconds: backlog / self.input / SECOND,
            p99_ms: *model.latencies.select_nth_unstable(p99_index).1 / 1_000,
        }
    }
}
