//! Model tests of log compaction under power loss.
//!
//! The latest value per key, record offsets and producer state must be preserved, every offset must stay fetchable, and
//! recovery must leave no temporary files.
//!
//! `CORELOG_WRITE_COMPACTED=DIR` exports the first test's data directories for Kafka's tools. The parent module
//! describes the other environment variables.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

use corelog_base::config::{BrokerConfig, WriteBackPolicy};
use corelog_base::io::{EIO, ENOSPC, LogLevel};
use corelog_base::types::{ConnectionId, Instant, Now};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_tests::harness::broker::binary;
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::node::{Node, decode};
use corelog_tests::sim::random::Random;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch, batches};

use crate::power_loss::model::{BLOCK, NodeModel};
use crate::power_loss::world::interrupted_recoveries;

mod idle;
mod interference;
mod world;

use world::*;

#[test]
fn compacted_log_matches_model() {
    for seed in 0..env_number("CORELOG_SEEDS").unwrap_or(by_tier(1, 1, 2)) {
        let mut seen = Coverage::default();
        let mut broker = run_script(seed, 150, &mut seen, &mut |_, _| {});
        broker.check();
        broker.check_every_offset();
        broker.check_producers();
        let left: usize =
            (0..PARTITIONS).map(|index| broker.read_all(index).iter().map(|b| b.records.len()).sum::<usize>()).sum();
        let all: i64 = broker.model.partitions.iter().map(|p| p.end).sum();
        println!("seed {seed}: {seen:?}, {left} of {all} records are left");
        assert!((left as i64) < all / 2, "{left} of {all} records are left: {:?}", broker.node.messages);
        assert!(seen.cleanings > 5 && seen.replaced > 5 && seen.merged, "{seen:?}");
        let disk = broker.stop(&mut |_, _| {});
        corelog_tests::sim::indexes::check(&disk);
        broker.assert_no_warnings();
        if let Some(dir) = std::env::var_os("CORELOG_WRITE_COMPACTED") {
            write_to(&Path::new(&dir).join(seed.to_string()), &disk);
        }
    }
}

/// Exports the simulated disk to a real directory and returns the file paths.
fn write_to(dir: &Path, disk: &FaultDisk) -> Vec<PathBuf> {
    let write = |path: String| {
        let target = dir.join(&path);
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::write(&target, disk.bytes(&path).unwrap()).unwrap();
        target
    };
    disk.paths().into_iter().map(write).collect()
}

/// A crashed disk and its expected contents.
struct CrashState {
    number: u64,
    disk: FaultDisk,
    model: Model,
}

#[test]
fn power_loss_during_segment_swap() {
    let scripts = env_number("CORELOG_SEEDS");
    let stride = if scripts.is_some() { 1 } else { by_tier(401, 127, 41) };
    let only = env_number("CORELOG_CUT");
    let seeds = env_number("CORELOG_SEED").map_or(0..scripts.unwrap_or(1), |seed| seed..seed + 1);
    for seed in seeds {
        let (send, receive) = sync_channel::<CrashState>(4);
        let receive = Mutex::new(receive);
        let failures = Mutex::new(Vec::new());
        let mut seen = Coverage::default();
        let mut report = Report::default();
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| check_cuts(&receive, &failures));
            }
            let mut probe = |disk: &FaultDisk, model: &Model| {
                report.boundaries += 1;
                let number = report.boundaries;
                let cleaned = disk.paths().iter().any(|path| path.ends_with(".cleaned"));
                let rare = disk.kinds_in_flight().iter().any(|kind| {
                    // Only compaction renames or removes files in this workload.
                    let changes_directory = matches!(kind, StepKind::Rename | StepKind::Remove);
                    let times = report.steps_during_compaction.entry(*kind).or_default();
                    *times += u64::from(cleaned || changes_directory);
                    cleaned && *times < by_tier(3, 6, 12) || changes_directory && *times < by_tier(8, 24, 60)
                });
                if only.map_or(rare || number % stride == seed % stride, |only| only == number) {
                    report.cuts += 1;
                    let disk = if number % 5 == 3 { disk.kill(number) } else { disk.restart(number) };
                    let _ = send.send(CrashState { number, disk, model: model.clone() });
                }
            };
            run_script(seed, 60, &mut seen, &mut probe);
            drop(send);
        });
        println!("history {seed}: {report:?} {seen:?}");
        let failures = failures.into_inner().unwrap();
        assert!(failures.is_empty(), "history {seed}, {report:?}:\n{}", failures.join("\n"));
        assert!(seen.replaced > 5 && report.boundaries > 3_000, "{seen:?} {report:?}");
        for kind in [StepKind::Write, StepKind::Sync, StepKind::SyncDir, StepKind::Rename, StepKind::Remove] {
            let times = report.steps_during_compaction.get(&kind).copied().unwrap_or(0);
            assert!(only.is_some() || times > 5, "{kind:?} was interrupted {times} times while something was cleaned");
        }
    }
}

#[derive(Debug, Default)]
struct Report {
    boundaries: u64,
    cuts: u64,
    /// In-flight steps by kind, counted during compaction.
    steps_during_compaction: BTreeMap<StepKind, u64>,
}

fn check_cuts(cuts: &Mutex<Receiver<CrashState>>, failures: &Mutex<Vec<String>>) {
    loop {
        let cut = cuts.lock().unwrap().recv();
        let Ok(CrashState { number, disk, model }) = cut else { return };
        if failures.lock().unwrap().len() >= 8 {
            continue;
        }
        let recovered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            if number % 16 == 5 {
                // Lose power again during recovery.
                let mut node_model = NodeModel::new(model.config.clone());
                node_model.now = model.now;
                for cut in interrupted_recoveries(&disk, &node_model, Some((3, &mut Random::new(number)))) {
                    check(cut.restart(number), model.clone(), number, false);
                }
            }
            check(disk, model, number, number % 4 == 1);
        }));
        if let Err(panic) = recovered {
            let message = panic.downcast_ref::<String>().cloned();
            let message = message.or_else(|| panic.downcast_ref::<&str>().map(|message| (*message).to_owned()));
            failures.lock().unwrap().push(format!("CORELOG_CUT={number}: {}", message.unwrap_or_default()));
        }
    }
}

/// Returns a freshly restarted broker whose logs have never been compacted.
fn dirty(seed: u64, settings: Settings<'_>, set: impl Fn(&mut BrokerConfig)) -> Broker {
    let mut model = Model::new(seed);
    set(&mut model.config);
    model.config.set("log.cleaner.enable", "false").unwrap();
    let mut broker = Broker::start(FaultDisk::new(BLOCK, seed), model, seed);
    broker.create(settings);
    broker.run(150, 60, &mut |_, _| {});
    // After the shutdown, both checkpoint slots list all but the newest segments.
    let disk = broker.stop(&mut |_, _| {});
    broker.model.config.set("log.cleaner.enable", "true").unwrap();
    broker.restart(disk)
}

fn has_cleaned_file(broker: &Broker) -> bool {
    broker.node.disk.paths().iter().any(|path| path.ends_with(".cleaned"))
}

fn run_until_cleaned_file(broker: &mut Broker) {
    for _ in 0..200 {
        broker.advance_time_ms(100);
        for _ in 0..2_000 {
            if has_cleaned_file(broker) {
                return;
            }
            if !broker.advance(&mut |_, _| {}) {
                break;
            }
        }
    }
    panic!("nothing is cleaned: {:?}", broker.node.shard().logs().cleaner_stats());
}

#[test]
fn power_loss_while_a_backlog_is_compacted() {
    let mut broker = dirty(4, COMPACT, |config| config.write_back = WriteBackPolicy::Required);
    let mut number = 0;
    broker.clean(&mut |disk, model| {
        number += 1;
        if number % by_tier(101, 37, 1) == 0 {
            check(disk.restart(number), model.clone(), number, false);
        }
    });

    let logs = broker.node.shard().logs();
    assert!(logs.stats().backlog_written_bytes > 0 && logs.cleaner_stats().cleanings > 0);
    broker.check();
    broker.check_producers();
    broker.assert_no_warnings();
}

#[test]
fn small_offset_map_needs_several_passes() {
    let small_offset_map = |config: &mut BrokerConfig| config.cleaner.offset_map_bytes = 240;
    let settings: Vec<_> = COMPACT.iter().copied().filter(|(key, _)| !key.starts_with("min.")).collect();
    let always: Settings<'_> = &[("min.cleanable.dirty.ratio", "0.0")];
    let settings = [settings.as_slice(), always].concat();
    let mut broker = dirty(3, &settings, small_offset_map);
    for _ in 0..40 {
        broker.clean(&mut |_, _| {});
    }
    let stats = broker.node.shard().logs().cleaner_stats();
    assert!(stats.cleanings > 20, "the offset map holds 9 of 60 keys: {stats:?}");
    assert!(stats.cleanable_partitions == 0 && stats.last_cleaned_ms > 0 && stats.bytes_read > stats.bytes_written);
    broker.check();
    broker.check_every_offset();
    for index in 0..PARTITIONS {
        let logs = broker.node.logs_of(TOPIC, index as i32);
        let p = logs.partition(logs.find(TOPIC, index as i32).unwrap());
        let dirty = p.compaction().first_dirty;
        assert_eq!(dirty, p.active().base_offset, "only the active segment may be dirty");
        let mut keys = BTreeMap::<Vec<u8>, usize>::new();
        for (_, record) in broker.read_all(index).into_iter().flat_map(|b| b.records).filter(|(at, _)| *at < dirty.0) {
            *keys.entry(record.key).or_default() += 1;
        }
        assert!(keys.values().all(|times| *times == 1), "{keys:?}");
    }
}

#[test]
fn cleaner_is_throttled_without_blocking_produce() {
    const RATE: u64 = 20_000;
    let rate = |config: &mut BrokerConfig| config.set("log.cleaner.io.max.bytes.per.second", "20000").unwrap();
    let mut broker = dirty(4, COMPACT, rate);
    run_until_cleaned_file(&mut broker);
    let before = broker.node.shard().logs().cleaner_stats();
    for second in 1..=5 {
        for _ in 0..10 {
            broker.write(0, 10, &mut |_, _| {});
            broker.advance_time_ms(100);
            broker.node.run_until_idle();
        }
        let stats = broker.node.shard().logs().cleaner_stats();
        let bytes = stats.bytes_read + stats.bytes_written - before.bytes_read - before.bytes_written;
        assert!(bytes <= RATE * second + 16_384, "{bytes} bytes in {second} s");
        assert!(bytes + 30_000 >= RATE * second, "{bytes} bytes in {second} s");
    }
}

/// Returns the keys of partition 0's tombstones by offset.
fn tombstones(broker: &mut Broker) -> BTreeMap<i64, Vec<u8>> {
    let all = broker.read_all(0).into_iter().flat_map(|b| b.records);
    all.filter(|(_, record)| record.value.is_none()).map(|(offset, record)| (offset, record.key)).collect()
}

#[test]
fn tombstones_honor_delete_retention() {
    let settings: Vec<_> = COMPACT.iter().copied().filter(|(key, _)| !key.starts_with("delete.")).collect();
    let longer: Settings<'_> = &[("delete.retention.ms", "60000")];
    let settings = [settings.as_slice(), longer].concat();
    let mut broker = dirty(5, &settings, |_| ());
    let begin_ms = broker.model.now.wall_ms;
    broker.clean(&mut |_, _| {});
    let logs = broker.node.logs_of(TOPIC, 0);
    let clean = logs.partition(logs.find(TOPIC, 0).unwrap()).compaction().first_dirty.0;
    let seen: BTreeMap<_, _> = tombstones(&mut broker).into_iter().filter(|(offset, _)| *offset < clean).collect();
    assert!(seen.len() > 3, "only {} tombstones", seen.len());
    let before = broker.node.shard().logs().cleaner_stats().cleanings;
    while broker.model.now.wall_ms < begin_ms + 45_000 {
        broker.run(30, 60, &mut |_, _| {});
        broker.clean(&mut |_, _| {});
        broker.check();
        let now = tombstones(&mut broker);
        for (offset, key) in &seen {
            let newer = broker.model.partitions[0].records.range(offset + 1..).any(|(_, record)| record.key == *key);
            assert!(newer || now.contains_key(offset), "the tombstone at {offset} is gone too early");
        }
    }
    assert!(broker.node.shard().logs().cleaner_stats().cleanings > before + 3, "too few compaction passes");
    broker.advance_time_ms(61_000);
    broker.run(150, 60, &mut |_, _| {});
    broker.clean(&mut |_, _| {});
    broker.check();
    let retained = tombstones(&mut broker);
    assert!(
        seen.keys().all(|offset| !retained.contains_key(offset)),
        "tombstones did not expire: {seen:?} {retained:?}"
    );
}

#[test]
fn topic_deletion_during_compaction() {
    for steps in 0..40 {
        let mut broker = dirty(6, COMPACT, |_| ());
        run_until_cleaned_file(&mut broker);
        for _ in 0..steps {
            broker.advance(&mut |_, _| {});
        }
        broker.node.propose(&[MetadataRecord::RemoveTopic { topic_id: TOPIC }]);
        for _ in 0..3 {
            while broker.advance(&mut |_, _| {}) {}
            broker.advance_time_ms(1_100);
        }
        let left: Vec<_> = broker.node.disk.paths().into_iter().filter(|path| path.starts_with("topics/")).collect();
        assert!(left.is_empty(), "after {steps} steps: {left:?}");
        broker.stop(&mut |_, _| {});
    }
}

#[test]
fn io_errors_abort_only_compaction() {
    let faults = [
        (StepKind::Write, ".cleaned", ENOSPC),
        (StepKind::Open, ".cleaned", ENOSPC),
        (StepKind::Sync, ".cleaned", ENOSPC),
        (StepKind::Write, ".cleaned", EIO),
        (StepKind::Sync, ".cleaned", EIO),
        (StepKind::Read, "0.log", EIO),
        // EMFILE.
        (StepKind::Open, "000000.log", 24),
        (StepKind::Rename, ".cleaned", ENOSPC),
    ];
    for (seed, (on, path, errno)) in (0..).zip(faults) {
        let mut broker = dirty(10 + seed, COMPACT, |_| ());
        broker.node.disk.inject(Fault { on, path: path.to_owned(), skip: 1, times: 2, errno });
        for _ in 0..4 {
            broker.clean(&mut |_, _| {});
            broker.write(0, 10, &mut |_, _| {});
        }
        let logged = broker.node.messages.iter().any(|(_, text)| text.contains(&format!("errno {errno}")));
        assert!(logged, "{on:?} of {path}: {:?}", broker.node.messages);
        let stats = broker.node.shard().logs().cleaner_stats();
        // After a failed read, the repair finds the segment intact.
        let uncleanable = errno == EIO && on != StepKind::Read;
        assert_eq!(stats.uncleanable_partitions > 0, uncleanable, "{on:?} of {path}: {stats:?}");
        assert!(uncleanable || stats.cleanings > 0, "{on:?} of {path}: {stats:?}");
        broker.node.messages.clear();
        broker.check();
        let disk = broker.node.disk.restart(seed);
        let mut broker = broker.restart(disk);
        broker.clean(&mut |_, _| {});
        broker.check();
        assert!(broker.node.shard().logs().cleaner_stats().uncleanable_partitions == 0);
    }
}

#[test]
fn failed_rename_is_fatal_and_recoverable() {
    let mut broker = dirty(20, COMPACT, |_| ());
    broker.node.disk.inject(Fault { on: StepKind::Rename, path: ".log.".to_owned(), skip: 0, times: 1, errno: EIO });
    for _ in 0..3_000 {
        if broker.node.fatal.is_some() {
            break;
        }
        if !broker.node.advance() {
            broker.node.advance_time_us(100_000);
        }
    }
    let message = broker.node.fatal.clone().expect("fatal error");
    assert!(message.contains("errno 5") && message.contains(".cleaned"), "{message}");
    for disk in [broker.node.disk.kill(1), broker.node.disk.restart(1)] {
        check(disk, broker.model.clone(), 1, true);
    }
}

#[test]
#[ignore = "full tier"]
fn dump_accepts_interrupted_compaction() {
    for seed in (22..).take(env_number("CORELOG_SEEDS").unwrap_or(1) as usize) {
        let mut broker = dirty(seed, COMPACT, |_| ());
        run_until_cleaned_file(&mut broker);
        let mut unfinished = 0;
        let mut cleaned = 0;
        for cut in 0..80 {
            let stdout =
                dump(&broker.node.disk.restart(cut)).unwrap_or_else(|what| panic!("seed {seed} cut {cut}: {what}"));
            unfinished += u32::from(stdout.contains(".cleaned\n"));
            cleaned += u32::from(stdout.contains("cleaned segment of"));
            for _ in 0..2 {
                broker.advance(&mut |_, _| {});
            }
        }
        assert!(
            unfinished > 5 && cleaned > 5,
            "{unfinished} cuts left something unfinished, {cleaned} something cleaned"
        );
    }
}

/// Runs `corelog dump` on the disk's files. Returns its output, as `Err` if it fails.
fn dump(disk: &FaultDisk) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let files = write_to(dir.path(), disk);
    // Indexes and producer snapshots may be torn; they are validated on use.
    let may_be_torn = |path: &str| path.contains("index") || path.ends_with(".snapshot");
    let files = files.iter().filter(|path| !may_be_torn(path.to_str().unwrap()));
    let output = Command::new(binary()).args(["dump", "--summary"]).args(files).output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    match output.status.success() {
        true => Ok(stdout),
        false => Err(format!("{}{stdout}", String::from_utf8_lossy(&output.stderr))),
    }
}

#[test]
fn corrupt_segment_is_reported_and_left_unchanged() {
    // Byte 12 is in the first leader epoch, which the checksum does not cover.
    for at in [12, 200] {
        let mut broker = dirty(21, COMPACT, |_| ());
        let disk = broker.stop(&mut |_, _| {});
        let log = "topics/compacted-0/00000000000000000000.log";
        let mut corrupted = disk.clone();
        corrupted.corrupt(log, |bytes| bytes[at] ^= 1);
        let mut broker = Broker::start(corrupted, broker.model, 21);
        for _ in 0..3 {
            broker.clean(&mut |_, _| {});
        }
        let is_reported = |(level, text): &&(LogLevel, String)| *level == LogLevel::Error && text.contains(log);
        let reports: Vec<_> = broker.node.messages.iter().filter(is_reported).collect();
        let [(_, cleaner), (_, repair)] = reports[..] else { panic!("{reports:?}") };
        assert!(cleaner.contains("uncleanable") && repair.contains("no intact copy"), "{reports:?}");
        let stats = broker.node.shard().logs().cleaner_stats();
        assert!(stats.uncleanable_partitions == 1 && stats.cleanings > 0, "{stats:?}");
        assert_eq!(broker.node.disk.bytes(log).map(|bytes| bytes[at]), disk.bytes(log).map(|bytes| bytes[at] ^ 1));
    }
}

#[test]
#[ignore = "full tier"]
fn older_checkpoint_recovers_or_fails_startup() {
    let mut recovered = 0;
    let mut rejected = 0;
    let mut number = 0;
    let mut probe = |disk: &FaultDisk, model: &Model| {
        number += 1;
        if number % 97 != 0 {
            return;
        }
        let mut disk = disk.restart(number);
        let generation =
            |path: &String| disk.bytes(path).and_then(|b| Some(u64::from_le_bytes(*b[16..].first_chunk()?)));
        let copies: Vec<String> = disk.paths().into_iter().filter(|path| path.starts_with("shard-0/check")).collect();
        let Some(newest) = copies.iter().max_by_key(|path| generation(path)).cloned() else { return };
        disk.corrupt(&newest, |bytes| bytes.fill(0xa5));
        match Node::start(disk.clone(), &model.config, model.now, false) {
            Ok(_) => {
                recovered += 1;
                let mut model = model.clone();
                let pending: Vec<i64> = model
                    .partitions
                    .iter()
                    .flat_map(|p| p.pending.iter().filter_map(|b| b.producer))
                    .map(|p| p.0)
                    .collect();
                model.partitions.iter_mut().for_each(|p| p.producers.retain(|id, _| !pending.contains(id)));
                let mut broker = Broker::start(disk, model, number);
                broker.check();
                broker.clean(&mut |_, _| {});
                broker.check();
            }
            Err((_, error)) => {
                rejected += 1;
                assert!(error.message.contains("checkpoint"), "{}", error.message);
            }
        }
    };
    run_script(30, 60, &mut Coverage::default(), &mut probe);
    println!("{recovered} recoveries from the older slot, {rejected} rejected");
    assert!(recovered > 5, "{recovered} recoveries from the older slot, {rejected} rejected");
}

#[test]
fn resharding_during_compaction() {
    let mut broker = dirty(31, COMPACT, |_| ());
    for (round, shards) in [2, 3, 1, 2].into_iter().enumerate() {
        run_until_cleaned_file(&mut broker);
        for _ in 0..round * 9 {
            broker.advance(&mut |_, _| {});
        }
        let disk = if round % 2 == 0 { broker.node.disk.restart(7) } else { broker.node.disk.kill(7) };
        let now = Now { monotonic: Instant(broker.model.now.monotonic.0 + 1_000), ..broker.model.now };
        let (mut node, _) = Node::start_with(disk, &broker.model.config, now, false, shards)
            .unwrap_or_else(|(_, error)| panic!("{}", error.message));
        assert!(!node.disk.paths().iter().any(|path| path.ends_with(".cleaned")));
        broker.connection = node.connect();
        broker.node = node;
        broker.check();
        broker.check_producers();
        broker.run(60, 60, &mut |_, _| {});
    }
    // Finish compacting so that the log is stable during the checks.
    broker.clean(&mut |_, _| {});
    broker.check();
    broker.check_every_offset();
}

#[test]
fn compact_and_delete_policy() {
    let both: Settings<'_> = &[("cleanup.policy", "compact,delete"), ("retention.bytes", "20000")];
    let settings = [&COMPACT[1..], both].concat();
    let mut broker = dirty(32, &settings, |_| ());
    for _ in 0..6 {
        broker.run(60, 60, &mut |_, _| {});
        broker.clean(&mut |_, _| {});
    }
    let stats = broker.node.shard().logs().cleaner_stats();
    let disk = broker.node.disk.restart(1);
    let model = broker.model.clone();
    let random = Random::new(1);
    let mut broker = Broker { random, ..Broker::start(disk, model, 1) };
    for index in 0..PARTITIONS {
        let logs = broker.node.logs_of(TOPIC, index as i32);
        let start = logs.log_start_offset(logs.find(TOPIC, index as i32).unwrap()).0;
        assert!(start > 0 && stats.cleanings > 0, "{start} {stats:?}");
        let records: BTreeMap<i64, ModelRecord> = broker.read_all(index).into_iter().flat_map(|b| b.records).collect();
        let state = &broker.model.partitions[index];
        assert!(records.iter().all(|(offset, record)| state.records.get(offset) == Some(record)));
        let retained =
            |records: &BTreeMap<i64, ModelRecord>| records.range(start..).map(|(_, r)| r.clone()).collect::<Vec<_>>();
        assert_eq!(latest_values(retained(&records).iter()), latest_values(retained(&state.records).iter()));
    }
    broker.assert_no_warnings();
}
