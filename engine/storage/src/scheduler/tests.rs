//! Scheduler tests on a virtual clock.

mod model;

use alloc::string::String;
use alloc::vec;

use bytes::Bytes;
use corelog_base::io::{EIO, FileId, IoError, OpenMode};
use corelog_test_disk::RateLimit;
use estimator::{Estimator, Sample};
use model::Workload;

use super::*;
use crate::JournalWatermarks;

const MIB: u64 = 1 << 20;
const FILE: FileId = FileId(1);
const CLOUD_LIMITS: DiskLimits = DiskLimits { bytes_per_second: 125_000_000, operations_per_second: 3_000 };
/// More MB/s than any of the volumes takes.
const OVERLOAD: u64 = 200;

#[track_caller]
fn assert_keeps_up(workload: Workload, p99_ms_max: u64) {
    let outcome = workload.run();
    assert!(outcome.backlog_seconds < 10 && outcome.p99_ms <= p99_ms_max, "{workload:?}: {outcome:?}");
}

#[test]
fn write_back_keeps_up_without_delaying_commits() {
    let cases = [
        (RateLimit::CLOUD_VOLUME, 10, 2),
        (RateLimit::CLOUD_VOLUME, 30, 2),
        (RateLimit::CLOUD_VOLUME, 50, 2),
        (RateLimit::SMALL_VOLUME, 14, 10),
        (RateLimit::SMALL_VOLUME, 24, 10),
        (RateLimit::SHARED_VOLUME, 50, 2),
        (RateLimit::NVME, 300, 2),
        (RateLimit::HARD_DISK, 20, 15),
        // Until the estimate has come down, commits wait for the pieces in flight.
        (RateLimit::BURST_VOLUME, 50, 20),
    ];
    for (device, input, p99_ms_max) in cases {
        assert_keeps_up(Workload::new(device, input), p99_ms_max);
    }
}

#[test]
fn stated_limits_apply_from_the_start() {
    assert_keeps_up(Workload { stated: CLOUD_LIMITS, seconds: 6, ..Workload::new(RateLimit::CLOUD_VOLUME, 50) }, 2);
}

#[test]
fn the_devices_counter_corrects_the_cost_of_a_sync() {
    let device = RateLimit { sync_operations: 4, ..RateLimit::CLOUD_VOLUME };
    let workload = Workload { stated: CLOUD_LIMITS, seconds: 15, ..Workload::new(device, 30) };
    assert!(workload.run().p99_ms > 20);
    assert_keeps_up(Workload { has_counter: true, ..workload }, 4);
}

#[test]
fn cpu_steal_does_not_stop_write_back() {
    for (device, input, steal_percent) in [(RateLimit::CLOUD_VOLUME, 50, 40), (RateLimit::NVME, 300, 10)] {
        assert_keeps_up(Workload { steal_percent, ..Workload::new(device, input) }, 60);
    }
}

#[test]
fn reads_count_only_where_they_share_the_limit() {
    assert_keeps_up(Workload { reads: 100, ..Workload::new(RateLimit::CLOUD_VOLUME, 30) }, 2);
    assert_keeps_up(Workload { reads: 40, ..Workload::new(RateLimit::SHARED_VOLUME, 30) }, 2);
}

#[test]
fn commits_get_a_saturated_device() {
    let cloud = RateLimit::CLOUD_VOLUME;
    for (device, shards) in [(cloud, 1), (cloud, 32), (RateLimit::SMALL_VOLUME, 1), (RateLimit::SHARED_VOLUME, 1)] {
        let outcome = Workload { shards, seconds: 45, ..Workload::new(device, OVERLOAD) }.run();
        assert!(outcome.committed * 1_000_000 > device.bytes_per_second / 10 * 9, "{device:?}, {shards}: {outcome:?}");
    }
}

#[test]
fn required_copying_leaves_commits_half_in_every_second() {
    let outcome = Workload { copy_percent: 50, ..Workload::new(RateLimit::CLOUD_VOLUME, OVERLOAD) }.run();

    // A second ends in the middle of a time slice, so it may lack a commit or two.
    assert!(outcome.committed >= 63 && outcome.slowest_second >= 60 && outcome.copied >= 45, "{outcome:?}");
}

/// Has commits stall at a constant `throughput` during these seconds, while background work is pending.
fn stall(estimator: &mut Estimator, seconds: core::ops::Range<u64>, throughput: Load, commit_bytes_max: u64) {
    let sample = Sample {
        throughput,
        foreground: throughput,
        commit_bytes_max,
        is_stalled: true,
        is_pending: true,
        wants_more: true,
    };
    for second in seconds {
        estimator.handle_sample(Instant(second * 1_000_000), sample);
    }
}

#[test]
fn paced_commits_do_not_lower_the_capacity() {
    for (commit_bytes_max, expected) in [(55 * MIB, 100 * MIB), (0, 55 * MIB)] {
        let mut estimator = Estimator::new(DiskLimits::default());
        stall(&mut estimator, 0..20, Load::writes(100 * MIB, 600), 0);
        stall(&mut estimator, 20..100, Load::writes(55 * MIB, 330), commit_bytes_max);
        assert_eq!(estimator.capacity().written_bytes(), expected);
    }
}

#[test]
fn lasting_throughput_disproves_a_limit() {
    let mut estimator = Estimator::new(DiskLimits::default());
    stall(&mut estimator, 0..12, Load::writes(30 * MIB, 900), 0);
    assert_eq!(estimator.known_limit(Instant(12_000_000)), Load::writes(30 * MIB, 900));

    // Commits of this size reveal no limit on operations.
    stall(&mut estimator, 12..18, Load::writes(300 * MIB, 1_800), 0);
    assert_eq!(estimator.known_limit(Instant(18_000_000)), Load::writes(300 * MIB, 0));
}

#[test]
fn writes_are_not_probed_beside_readers_or_soon_after_their_limit_was_found() {
    let commits = Load::writes(70_000_000, 400);
    let with_readers = Load([70_000_000, 400, 170_000_000, 800]);
    for (foreground, from, spare) in
        [(commits, 200, 60_000_000), (commits, 40, 20_000_000), (with_readers, 200, 20_000_000)]
    {
        let mut estimator = Estimator::new(DiskLimits::default());
        stall(&mut estimator, 0..20, Load::writes(100_000_000, 600), 0);

        // The copier reads and writes, and wants more.
        let mut throughput = foreground;
        throughput += Load::writes(20_000_000, 80).with_reads();
        let sample = Sample {
            throughput,
            foreground,
            commit_bytes_max: 0,
            is_stalled: false,
            is_pending: true,
            wants_more: true,
        };
        for second in from..from + 20 {
            estimator.handle_sample(Instant(second * 1_000_000), sample);
        }
        assert_eq!(
            estimator.spare(Instant((from + 20) * 1_000_000), foreground).written_bytes(),
            spare,
            "{foreground:?} at {from} s"
        );
    }
}

/// Runs background work that wants more beside commits, on a device with this `limit` of bytes. `work` returns its load at a
/// spare rate in a second. Returns the seconds in which more than the limit was offered.
fn seconds_over_limit(limit: u64, commits: Load, is_noisy: bool, work: impl Fn(Load, u64) -> Load) -> Vec<u64> {
    let mut estimator = Estimator::new(DiskLimits::default());
    let mut seconds = Vec::new();
    for second in 0..300 {
        let now = Instant(second * 1_000_000);
        let mut offered = commits;
        offered += work(estimator.spare(now, commits), second);
        let is_over = offered.bytes() > limit;
        if is_over {
            seconds.push(second);
        }

        let throughput = offered.zip(Load([limit, u64::MAX, limit, u64::MAX]), u64::min);
        let is_stalled = is_over || is_noisy;
        let sample = Sample {
            throughput,
            foreground: commits,
            commit_bytes_max: 0,
            is_stalled,
            is_pending: true,
            wants_more: true,
        };
        estimator.handle_sample(now, sample);
    }
    seconds
}

#[test]
fn a_disk_that_always_stalls_is_probed_every_two_minutes() {
    let write = |spare: Load, _| Load::writes(spare.written_bytes(), 0);
    let seconds = seconds_over_limit(125_000_000, Load::writes(90_000_000, 400), true, write);
    let later = seconds.iter().filter(|second| **second >= 60).count();
    assert!((1..=4).contains(&later), "{seconds:?}");
}

#[test]
fn more_operations_are_no_reason_to_probe_a_shared_limit() {
    // The reads become smaller and smaller.
    let read = |spare: Load, second: u64| Load([0, 0, spare.bytes(), 10 * second]);
    let seconds = seconds_over_limit(40_000_000, Load::writes(2_000_000, 10), false, read);
    let later = seconds.iter().filter(|second| **second >= 60).count();
    assert!((1..=4).contains(&later), "{seconds:?}");
}

#[test]
fn write_back_from_memory_does_not_use_the_rate_of_a_burst() {
    let foreground = Load::writes(50_000_000, 1_500);
    for (wants_more, spare) in [(false, 57_500_000), (true, 85_000_000)] {
        let mut estimator = Estimator::new(DiskLimits::default());
        let throughput = Load::writes(150_000_000, 2_000);
        let sample =
            Sample { throughput, foreground, commit_bytes_max: 0, is_stalled: false, is_pending: true, wants_more };
        estimator.handle_sample(Instant::ZERO, sample);
        assert_eq!(estimator.spare(Instant::ZERO, foreground).written_bytes(), spare);
    }
}

fn commit(scheduler: &mut Scheduler, sequence: u64, from_us: u64, to_us: u64) {
    scheduler.handle_commits(Instant(from_us), sequence, sequence * 125_000, true);
    scheduler.handle_progress(Instant(to_us), JournalWatermarks { written: sequence, durable: sequence });
}

/// Returns how many of 100 MB `task` reads from `path` in a second, while another shard saturates the first of two devices.
fn megabytes_done(task: StorageTask, path: &str, demand: Demand, latency_us: u64) -> usize {
    let devices = Devices::new(2, &[7, 3, 7].map(FileSystem::on), CLOUD_LIMITS);
    let mut writer = Scheduler::new(&devices, 0, 0, true);
    let mut scheduler = Scheduler::new(&devices, 1, 0, true);
    let mut actions = Vec::new();
    let mut done = 0;
    for ms in 1..4_000 {
        let now = Instant(ms * 1_000);
        commit(&mut writer, ms, now.0 - latency_us, now.0);
        writer.poll(now, Demand::default(), &mut actions);
        if ms == 3_000 {
            let mut steps = vec![Step::Open { file: FILE, path: path.into(), mode: OpenMode::READ }];
            steps.resize(101, Step::Read { file: FILE, offset: 0, len: 1_000_000 });
            scheduler.submit(task, OpId(1), steps, &mut actions);
        }

        scheduler.poll(now, demand, &mut actions);
        if let Some(Action::Io { op, steps }) = actions.pop() {
            scheduler.handle_completion(task, op, Ok(Vec::new()));
            done += steps.iter().filter(|step| matches!(step, Step::Read { .. })).count();
        }
    }
    done
}

#[test]
fn each_class_gets_its_share_of_a_saturated_device() {
    let done = |task, copy_percent| megabytes_done(task, "a", Demand { copy_percent, ..Demand::default() }, 100);
    let tasks = [StorageTask::WriteBack, StorageTask::Backlog, StorageTask::Scrub];
    assert_eq!(tasks.map(|task| done(task, 0)), [7, 3, 3]);

    // This device delivers the reads beside the commits, so after 0.6 s they raise its capacity by their own rate.
    assert!((73..78).contains(&done(StorageTask::Read, 0)));
    assert!((82..87).contains(&done(StorageTask::Backlog, 30)));
}

#[test]
fn only_work_that_competes_with_commits_is_paced() {
    let done = |path, is_urgent, latency_us| {
        megabytes_done(StorageTask::Scrub, path, Demand { is_urgent, ..Demand::default() }, latency_us)
    };
    assert_eq!(done("log-dir-2/a", false, 100), 3, "the same device");
    assert_eq!(done("log-dir-1/a", false, 100), 100, "another device");
    assert_eq!(done("a", true, 100), 100, "an append waits");
    assert_eq!(done("a", false, 0), 100, "commits take no time");
}

#[test]
fn background_reads_yield_to_readers() {
    let mut scheduler = Scheduler::new(&Devices::new(1, &[FileSystem::on(0)], CLOUD_LIMITS), 0, 0, false);
    let mut actions = Vec::new();
    commit(&mut scheduler, 1, 0, 100);
    for (op, task) in (0..).zip([StorageTask::Read, StorageTask::Backlog, StorageTask::Backlog]) {
        scheduler.submit(task, OpId(op), vec![Step::Read { file: FILE, offset: 0, len: 1 << 18 }], &mut actions);
    }
    for now in [1_000, 50_000] {
        scheduler.poll(Instant(now), Demand::default(), &mut actions);
        assert_eq!(actions.len(), 2, "the reader and the guaranteed share");
    }

    scheduler.handle_completion(StorageTask::Read, OpId(0), Ok(Vec::new()));
    scheduler.poll(Instant(50_000), Demand::default(), &mut actions);
    assert_eq!(actions.len(), 3);
}

#[test]
fn large_reads_take_turns_only_beside_commits() {
    for (has_commits, expected) in [(true, [1, 2, 3]), (false, [3, 3, 3])] {
        let mut scheduler = Scheduler::new(&Devices::new(1, &[FileSystem::on(0)], CLOUD_LIMITS), 0, 0, false);
        let mut actions = Vec::new();
        if has_commits {
            commit(&mut scheduler, 1, 0, 100);
        }
        scheduler.poll(Instant(200), Demand::default(), &mut actions);
        for op in 0..3 {
            scheduler.submit(
                StorageTask::Read,
                OpId(op),
                vec![Step::Read { file: FILE, offset: 0, len: 1 << 20 }],
                &mut actions,
            );
        }

        for (op, started) in (0..).zip(expected) {
            assert_eq!(actions.len(), started);
            scheduler.handle_completion(StorageTask::Read, OpId(op), Ok(Vec::new()));
            if scheduler.is_due(Instant(300)) {
                scheduler.poll(Instant(300), Demand::default(), &mut actions);
            }
        }
    }
}

#[test]
fn overlapping_stalls_count_once() {
    let mut scheduler = Scheduler::new(&Devices::new(1, &[FileSystem::on(0)], DiskLimits::default()), 0, 0, false);
    commit(&mut scheduler, 1, 0, 1_000);
    commit(&mut scheduler, 2, 10_000, 16_000);
    assert_eq!(scheduler.commits.stalled, Micros::ZERO);

    scheduler.handle_commits(Instant(100_000), 3, 300_000, true);
    commit(&mut scheduler, 4, 110_000, 150_000);
    assert_eq!(scheduler.commits.stalled, Micros(43_000));
}

#[test]
fn commits_are_spaced_by_the_cost_of_their_file() {
    let system = FileSystem { overwrite_operations: 2, first_write_operations: 5, ..FileSystem::on(0) };
    let mut scheduler = Scheduler::new(&Devices::new(1, &[system], CLOUD_LIMITS), 0, 0, false);
    commit(&mut scheduler, 1, 0, 100);

    // Commits get 2,550 operations/s.
    let mut due = scheduler.commit_times.small;
    for (sequence, is_recycled, interval_us) in [(2, true, 784), (3, false, 1_960), (4, true, 784)] {
        let next = scheduler.handle_commits(due, sequence, sequence * 125_000, is_recycled).small;
        assert_eq!(next.0 - due.0, interval_us);
        due = next;
    }
}

#[test]
fn spaced_commits_of_all_shards_start_together() {
    const STEP_US: u64 = 100;
    const STEPS: u64 = 20_000;
    for shards in [1, 8, 32] {
        let mut device = Device::new(CLOUD_LIMITS, None);
        let mut due = vec![Instant::ZERO; shards];
        let mut commits = 0;
        let mut waited_us = 0;
        for step in 0..STEPS {
            // The shards get their first records at different times.
            let now = Instant(step * STEP_US);
            for at in due.iter_mut().take(1 + step as usize / 7).filter(|at| **at <= now) {
                *at = device.charge_commits(now, Load::writes(4_096, 3)).small;
                commits += 1;
            }

            // The wait of a request that arrives now, with records for every shard.
            waited_us += due.iter().max().unwrap().saturating_duration_since(now).0;
        }

        assert!((1_660..1_740).contains(&commits), "{shards} shards: {commits} commits are not 85% of the limit");
        let round_us = STEPS * STEP_US * shards as u64 / commits;
        assert!(waited_us / STEPS < round_us * 6 / 10, "{shards} shards: {} of {round_us} us", waited_us / STEPS);
    }
}

#[test]
fn pieces_preserve_data_and_error_index() {
    let bytes: Bytes = (0..600 << 10).map(|index: u32| (index % 251) as u8).collect();
    let data = [bytes.slice(..4_096), bytes.slice(4_096..)].into();
    let write = Step::Write { file: FILE, offset: 8_192, data, durable: false };
    let mut chain =
        Chain::new(OpId(1), vec![Step::Allocate { file: FILE, len: MIB }, write, Step::Sync { file: FILE }]);

    let mut written = Vec::new();
    for _ in 0..3 {
        for step in chain.next_piece(OPERATION_BYTES_MAX).0 {
            if let Step::Write { offset, data, .. } = step {
                assert_eq!(offset, 8_192 + written.len() as u64);
                written.extend(data.concat());
            }
        }
    }
    assert!(written == bytes);

    let error = |step| Err(IoError { step, errno: EIO, what: String::new() });
    assert_eq!(chain.handle_completion(error(1)), Some(error(2)));
}

#[test]
fn reads_accumulate_across_pieces() {
    let mut chain = Chain::new(OpId(1), vec![Step::Read { file: FILE, offset: 0, len: 1 << 20 }; 2]);
    chain.next_piece(OPERATION_BYTES_MAX);
    assert_eq!(chain.handle_completion(Ok(vec!["a".into()])), None);
    chain.next_piece(OPERATION_BYTES_MAX);
    assert_eq!(chain.handle_completion(Ok(vec!["b".into()])), Some(Ok(vec!["a".into(), "b".into()])));
}
