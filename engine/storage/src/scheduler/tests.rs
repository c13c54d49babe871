//! Scheduler tests on a virtual clock.

use alloc::string::String;
use alloc::vec;

use bytes::Bytes;
use corelog_base::io::{EIO, FileId, IoError};
use smallvec::smallvec;

use super::*;
use crate::JournalWatermarks;

const MIB: u64 = 1 << 20;
const FILE: FileId = FileId(1);
const RELAXED: Pressure = Pressure {
    write_back_cost: 100 * MIB,
    memory_headroom: 100 * MIB,
    journal_headroom: 100 * MIB,
    copy_percent: 0,
    is_awaited: false,
};

fn scheduler() -> Scheduler {
    Scheduler::new(Arc::new(Device::new(1)), 0)
}

fn commit(scheduler: &mut Scheduler, sequence: u64, from_us: u64, to_us: u64) {
    scheduler.commits.handle_submitted(Instant(from_us), sequence, 0);
    scheduler.commits.handle_progress(Instant(to_us), JournalWatermarks { written: sequence, durable: sequence });
}

/// Returns how many of 1,000 MiB `task` transfers in 100 ms, with a commit of `bytes` in every millisecond.
fn mebibytes_done(task: StorageTask, pressure: Pressure, bytes: u64, latency_us: u64) -> u64 {
    let mut scheduler = scheduler();
    let mut actions = Vec::new();
    let read = Step::Read { file: FILE, offset: 0, len: (MIB - OPERATION_COST) as usize };
    scheduler.submit(task, OpId(1), vec![read; 1_000], &mut actions);

    let mut done = 0;
    for ms in 1..=100 {
        let now = Instant(ms * 1_000);
        commit(&mut scheduler, ms, now.0 - latency_us, now.0);
        loop {
            scheduler.refill(now, Input { appended: ms * bytes, journaled: ms * bytes }, &pressure);
            scheduler.poll(now, &pressure, &mut actions);
            let Some(Action::Io { op, .. }) = actions.pop() else { break };
            scheduler.handle_completion(task, op, Ok(Vec::new()));
            done += 1;
        }
        assert_eq!(scheduler.next_deadline().is_some_and(|at| at > now), done < 1_000);
    }
    done
}

#[test]
fn write_back_follows_input_and_pressure() {
    let done = |pressure, bytes| mebibytes_done(StorageTask::WriteBack, pressure, bytes, 100);
    assert_eq!(done(RELAXED, 0), 1);
    assert!((95..105).contains(&done(RELAXED, MIB)));
    assert!((370..400).contains(&done(Pressure { journal_headroom: 25 * MIB, ..RELAXED }, MIB)));
    assert_eq!(done(Pressure { memory_headroom: 0, ..RELAXED }, 0), 1_000);
    assert_eq!(done(Pressure { is_awaited: true, ..RELAXED }, 0), 1_000);
}

#[test]
fn required_copying_outpaces_the_journal() {
    let idle = Pressure { write_back_cost: 0, ..RELAXED };
    assert_eq!(mebibytes_done(StorageTask::Backlog, idle, MIB, 100), 1);

    let done = |copy_percent| mebibytes_done(StorageTask::Backlog, Pressure { copy_percent, ..idle }, MIB, 100);
    assert!((290..310).contains(&done(crate::backlog::COPY_PERCENT_MAX)));
    assert!((22..30).contains(&done(25)));
}

#[test]
fn instant_commits_cause_no_pacing() {
    assert_eq!(mebibytes_done(StorageTask::Scrub, RELAXED, MIB, 100), 1);
    assert_eq!(mebibytes_done(StorageTask::Scrub, RELAXED, MIB, 0), 1_000);
}

#[test]
fn fetches_wait_only_while_some_shard_commits() {
    let device = Arc::new(Device::new(2));
    let mut writer = Scheduler::new(Arc::clone(&device), 0);
    let mut reader = Scheduler::new(device, 0);
    reader.charge_read(Instant(0), 1 << 30);
    assert!(reader.admits_fetch());

    commit(&mut writer, 1, 0, 100);
    reader.charge_read(Instant(200), 1 << 30);
    assert!(!reader.admits_fetch());

    // The writer may only be waiting for a stalled replica.
    reader.refill(Instant(120_000), Input::default(), &RELAXED);
    assert!(!reader.admits_fetch());

    reader.refill(Instant(400_000), Input::default(), &RELAXED);
    assert!(reader.admits_fetch());
}

#[test]
fn overlapping_stalls_count_once() {
    let mut scheduler = scheduler();
    commit(&mut scheduler, 1, 0, 1_000);
    commit(&mut scheduler, 2, 10_000, 18_000);
    assert_eq!(scheduler.stalled(), Micros::ZERO);

    scheduler.commits.handle_submitted(Instant(100_000), 3, 0);
    commit(&mut scheduler, 4, 110_000, 150_000);
    assert_eq!(scheduler.stalled(), Micros(42_000));
    assert_eq!(scheduler.commits.device_delay(), Micros(5_500 + 47_500));
}

#[test]
fn lasting_saturation_does_not_come_to_count_as_normal() {
    const LATENCY_US: u64 = 32_000;
    let mut scheduler = scheduler();
    commit(&mut scheduler, 1, 0, 1_000);

    // A minute with four mebibytes in flight at 125 MB/s.
    for sequence in 2..2_000 {
        let before = scheduler.commits.device_delay();
        let reached = JournalWatermarks { written: sequence, durable: sequence };
        scheduler.commits.handle_submitted(Instant(sequence * LATENCY_US), sequence, 4 << 20);
        scheduler.commits.handle_progress(Instant((sequence + 1) * LATENCY_US), reached);
        assert!(scheduler.commits.device_delay().0 - before.0 > LATENCY_US / 2, "commit {sequence}");
    }
}

/// Returns the spare rates of a minute with unlimited demand, given the delay per period at each rate.
fn spare_rates(delay_us: impl Fn(u64) -> u64) -> Vec<u64> {
    let mut spare = SpareRate::new(1);
    let mut total = Micros::ZERO;
    let mut rates = Vec::new();
    for period in 0..600 {
        total.0 += delay_us(spare.get());
        spare.record_demand();
        spare.update(Instant(period * 100_000), total);
        rates.push(spare.get());
    }
    rates
}

#[test]
fn spare_rate_stays_near_the_device_limit() {
    let rates = spare_rates(|rate| rate.saturating_sub(100 * MIB) * 100_000 / rate);
    assert!(rates[50..].iter().all(|rate| (60 * MIB..112 * MIB).contains(rate)), "{rates:?}");
}

#[test]
fn spare_rate_ignores_delay_that_it_does_not_cause() {
    let rates = spare_rates(|_| 30_000);
    assert!(rates.iter().filter(|rate| **rate > 500 * MIB).count() > 450, "{rates:?}");
}

#[test]
fn saturated_device_has_no_spare_rate() {
    let rates = spare_rates(|_| 80_000);
    assert!(rates.iter().all(|rate| *rate < 18 * MIB), "{rates:?}");
}

#[test]
fn pieces_preserve_data_and_error_index() {
    let bytes: Bytes = (0..600 << 10).map(|index: u32| (index % 251) as u8).collect();
    let data = smallvec![bytes.slice(..4_096), bytes.slice(4_096..)];
    let write = Step::Write { file: FILE, offset: 8_192, data, durable: false };
    let mut chain =
        Chain::new(OpId(1), vec![Step::Allocate { file: FILE, len: MIB }, write, Step::Sync { file: FILE }]);

    let mut written = Vec::new();
    for _ in 0..3 {
        for step in chain.next_piece(PIECE_BYTES).0 {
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
    chain.next_piece(PIECE_BYTES);
    assert_eq!(chain.handle_completion(Ok(vec!["a".into()])), None);
    chain.next_piece(PIECE_BYTES);
    assert_eq!(chain.handle_completion(Ok(vec!["b".into()])), Some(Ok(vec!["a".into(), "b".into()])));
}
