//! Logs of replicated partitions: bounds below the flushed offset, corruption reports, leftover directories, and
//! repair at startup.

use std::cmp::Reverse;

use corelog_base::config::BrokerConfig;
use corelog_base::io::{Disk, Step};
use corelog_base::types::{LeaderEpoch, Micros, Now, Offset};
use corelog_shard::recovery::{StartOptions, recover, run_chain};
use corelog_storage::{PartitionId, Reserve, TimestampTarget, repair_marker};
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::random::Random;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};

use super::store::{Store, TOPIC, build, filled, parse};

const SEGMENT: &str = "topics/t-0/00000000000000000000.log";

/// Appends batches of three records with unordered timestamps, some after a gap. Returns each offset and timestamp.
fn append_unordered(store: &mut Store, id: PartitionId, random: &mut Random, count: usize) -> Vec<(i64, i64)> {
    let mut records = Vec::new();
    for _ in 0..count {
        let base = store.logs.log_end_offset(id).0 + if random.chance(20) { 4 } else { 0 };
        let mut builder = BatchBuilder::new().base_offset(base).leader_epoch(0);
        for offset in base..base + 3 {
            let timestamp = store.now.wall_ms + offset + random.below(40) as i64;
            builder.append(&NewRecord { timestamp, value: Some(&[7; 1_000]), ..Default::default() });
            records.push((offset, timestamp));
        }
        store.logs.append_as_follower(store.now, id, &parse(&builder.build()), Reserve::Denied).unwrap();
        store.run_until_idle();
    }
    records
}

fn restart_cleanly(mut store: Store) -> Store {
    store.logs.begin_stop();
    store.run_until_idle();
    Store::start(store.disk.restart(1), store.now)
}

#[test]
fn reads_and_lookups_respect_any_bound() {
    for seed in 0..by_tier(2, 6, 40) {
        let mut store = Store::new(seed, 32 << 10);
        let mut random = Random::new(seed);
        let id = store.id(0);
        let mut records = append_unordered(&mut store, id, &mut random, 35);
        let start = random.below(30) as i64;
        store.logs.begin_log_start(id, Offset(start));
        store.run_until_idle();
        let mut store = restart_cleanly(store);
        records.extend(append_unordered(&mut store, id, &mut random, 3));
        let log = store.logs.partition(id);
        assert!(log.segments().len() > 2 && log.tail().first_offset() > Some(Offset(90)), "most batches are on disk");
        let log_end = log.log_end();
        for end in records.chunks(3).map(|batch| batch[2].0 + 1).filter(|end| *end >= start) {
            store.committed = Offset(end);
            let visible = || records.iter().copied().filter(|(offset, _)| (start..end).contains(offset));
            let newest = visible().max_by_key(|&(offset, timestamp)| (timestamp, Reverse(offset)));
            assert_eq!(store.lookup(id, TimestampTarget::Max, Offset(end)), newest, "seed {seed}, end {end}");
            let at = store.now.wall_ms + end + random.below(40) as i64;
            let first = visible().find(|(_, timestamp)| *timestamp >= at);
            assert_eq!(store.lookup(id, TimestampTarget::At(at), Offset(end)), first, "seed {seed}, end {end}");
            // A follower's read is not limited by the high watermark, and both kinds skip gaps.
            for (from, bound) in [((end - 5).max(start), Offset(end)), (end, log_end)] {
                let bytes = store.read(id, Offset(from), bound).unwrap();
                let read: Vec<_> = batches(&bytes).map(|batch| batch.unwrap().last_offset()).collect();
                let all = records.chunks(3).map(|batch| batch[2].0).filter(|last| (from..bound.0).contains(last));
                assert_eq!(read, all.take(read.len().max(1)).collect::<Vec<_>>(), "seed {seed}, {from}..{bound}");
            }
        }
    }
}

#[test]
fn log_ending_in_a_gap_reads_as_empty() {
    let (mut store, id) = filled(1);
    let bytes = build(10, LeaderEpoch(0), store.now.wall_ms, 10, None);
    store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap();
    store.logs.truncate(id, Offset(6), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Ok(Offset(6)));
    for from in 2..=6 {
        assert_eq!(store.read(id, Offset(from), Offset(6)), Some(Vec::new()));
    }
    assert_eq!(store.corrupt, []);
}

#[test]
fn retention_stops_at_the_high_watermark() {
    let mut store = Store::new(0, 32 << 10);
    let id = store.id(0);
    append_unordered(&mut store, id, &mut Random::new(0), 35);
    let mut config = store.logs.partition(id).config().clone();
    config.retention_bytes = 0;
    store.logs.reconfigure(id, config);
    let second = store.logs.partition(id).segments()[1].clone();
    for (committed, start) in [(second.next_offset - 1, second.base_offset), (second.next_offset, second.next_offset)] {
        store.committed = committed;
        store.now.monotonic = store.now.monotonic.saturating_add(Micros::from_secs(600));
        store.run_until_idle();
        assert_eq!(store.logs.log_start_offset(id), start);
    }
}

#[test]
fn reads_and_compaction_report_corrupt_segments() {
    let faults: [fn(&mut Store); 3] = [
        |store| store.disk.corrupt(SEGMENT, |bytes| bytes[100] ^= 1),
        |store| store.disk.corrupt(SEGMENT, |bytes| bytes.truncate(100)),
        |store| store.disk.erase(SEGMENT),
    ];
    for fault in faults {
        let mut store = Store::new(0, 32 << 10);
        let id = store.id(0);
        append_unordered(&mut store, id, &mut Random::new(0), 25);
        let mut store = restart_cleanly(store);
        fault(&mut store);
        let mut config = store.logs.partition(id).config().clone();
        config.cleanup_policy.compact = true;
        store.logs.reconfigure(id, config);
        for _ in 0..10 {
            store.now.monotonic = store.now.monotonic.saturating_add(Micros::from_secs(1));
            store.run_until_idle();
        }
        assert_eq!(store.corrupt, [id], "compaction");
        assert_eq!(store.read(id, Offset(0), Offset(60)), None);
        assert_eq!(store.corrupt, [id, id], "the read");
    }
}

#[test]
fn unexplained_directory_of_a_live_topic_is_quarantined() {
    let store = restart_cleanly(filled(30).0);
    let mut disk = store.disk.kill(0);
    for (from, to) in
        [("topics/t-0/partition.metadata", "topics/t-1/partition.metadata"), (SEGMENT, "topics/t-1/0.log")]
    {
        let bytes = disk.bytes(from).unwrap();
        disk.replace(to, &bytes);
    }
    let (node, _) = recover(&mut disk, Store::config(), &Store::options(store.now, 1)).unwrap();
    assert!(node.logs[0].1.find(TOPIC, 1).is_none() && node.logs[0].1.find(TOPIC, 2).is_some());
    let kept: Vec<_> = disk.paths().into_iter().filter(|path| path.ends_with("t-1/0.log")).collect();
    assert!(matches!(&kept[..], [path] if path.starts_with("topics/stray.")), "{kept:?}");
}

fn cluster_config() -> BrokerConfig {
    let mut config = Store::config();
    config.set("corelog.peer.listener", "127.0.0.1:9093").unwrap();
    config.derive_cluster("localhost").unwrap();
    config
}

/// Recovers in cluster mode. Returns whether the node needs repair, or the error.
fn recover_in_cluster(disk: &mut FaultDisk, options: &StartOptions) -> Result<bool, String> {
    recover(disk, cluster_config(), options).map(|(_, report)| report.needs_repair).map_err(|error| error.message)
}

/// Returns a disk whose partition 0 has records in its segments and, after several checkpoints, in the journal.
fn killed_disk(is_replicated: bool) -> (FaultDisk, Now) {
    let mut store = Store::create(0, 32 << 10, is_replicated);
    let id = store.id(0);
    append_unordered(&mut store, id, &mut Random::new(0), 25);
    let mut store = restart_cleanly(store);
    let epoch = store.logs.leader_epoch(id);
    for size in [500, 10, 10] {
        let bytes = build(store.logs.log_end_offset(id).0, epoch, size, size as usize, None);
        store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap();
        store.run_until_idle();
    }
    (store.disk.restart(0), store.now)
}

fn remove_dir(disk: &mut FaultDisk, path: &str) {
    run_chain(disk, [Step::RemoveDir { path: path.to_owned() }, Step::SyncAll { log_dir: 0 }]).unwrap();
}

fn corrupt_files(disk: &mut FaultDisk, prefix: &str, change: fn(&mut [u8])) {
    disk.paths()
        .iter()
        .filter(|path| path.starts_with(prefix))
        .for_each(|path| disk.corrupt(path, |bytes| change(bytes)));
}

/// Corrupts the value of the first batch that [`killed_disk`] leaves in the journal.
fn corrupt_value(bytes: &mut [u8]) {
    if let Some(at) = bytes.windows(500).position(|window| window == [500_u16 as u8; 500]) {
        bytes[at] ^= 1;
    }
}

type Loss = (&'static str, fn(&mut FaultDisk));

const LOSSES: [Loss; 4] = [
    ("partition directory", |disk| remove_dir(disk, "topics/t-0")),
    ("journal entry", |disk| corrupt_files(disk, "shard-0/journal", corrupt_value)),
    ("checkpoints", |disk| corrupt_files(disk, "shard-0/checkpoint", |bytes| bytes.fill(0xa5))),
    ("shard directory", |disk| remove_dir(disk, "shard-0")),
];

#[test]
fn later_starts_know_the_extent_of_a_loss_only_if_the_first_did() {
    let (intact, now) = killed_disk(true);
    let restart = |disk: &mut FaultDisk| {
        // The change of the shard count removes the corrupt journal.
        let (node, _) = recover(disk, cluster_config(), &Store::options(now, 2)).unwrap();
        *disk = disk.restart(0);
        node.logs.iter().find_map(|(_, logs)| logs.partition(logs.find(TOPIC, 0)?).former_end())
    };

    for (name, lose) in LOSSES {
        let mut disk = intact.clone();
        lose(&mut disk);
        let end = restart(&mut disk);
        assert_eq!(end.is_some(), name == "journal entry");
        assert_eq!([restart(&mut disk), restart(&mut disk)], [end; 2], "{name}");

        corrupt_files(&mut disk, repair_marker::EXTENT_PATH, |bytes| bytes[0] ^= 1);
        assert_eq!([restart(&mut disk), restart(&mut disk)], [None; 2], "{name}");
    }
}

#[test]
fn accepted_loss_is_reported_until_the_marker_is_removed() {
    let (intact, now) = killed_disk(true);
    assert_eq!(recover_in_cluster(&mut intact.clone(), &Store::options(now, 1)), Ok(false));
    for ((name, lose), shards) in LOSSES.into_iter().flat_map(|loss| [(loss, 1), (loss, 2)]) {
        let mut damaged = intact.clone();
        let options = Store::options(now, shards);
        lose(&mut damaged);
        let damaged = damaged.restart(0);
        let mut disk = damaged.clone();
        assert_eq!(recover_in_cluster(&mut disk, &options), Ok(true), "{name}");
        assert!(disk.list("").unwrap().iter().any(|entry| entry.name == repair_marker::PATH));
        for cut in (0..=disk.boundaries()).step_by(by_tier(11, 3, 1)) {
            let mut disk = damaged.clone();
            disk.cut_at(cut);
            drop(recover_in_cluster(&mut disk, &options));
            assert_eq!(recover_in_cluster(&mut disk.restart(cut), &options), Ok(true), "{name}, {shards}, cut {cut}");
        }
        let mut disk = disk.restart(0);
        run_chain(&mut disk, repair_marker::removal_steps()).unwrap();
        // Other losses are detected again until the running shard writes a checkpoint.
        if name.starts_with("checkpoints") || name.starts_with("shard") || shards > 1 {
            assert_eq!(recover_in_cluster(&mut disk.restart(0), &options), Ok(false), "{name}, {shards}");
        }
    }
}

#[test]
fn loss_of_a_sole_replica_needs_consent() {
    let (intact, now) = killed_disk(false);
    for (name, lose) in LOSSES {
        let mut disk = intact.clone();
        lose(&mut disk);
        let error = recover_in_cluster(&mut disk, &Store::options(now, 1)).expect_err(name);
        let offers_acceptance = error.contains("--accept-loss");
        assert!(
            offers_acceptance == (name != "checkpoints") && disk.bytes(repair_marker::PATH).is_none(),
            "{name}: {error}"
        );
        assert!(error.contains("empty data directory") && !error.contains("backup"), "{name}: {error}");
        let options = StartOptions { accept_loss: true, ..Store::options(now, 1) };
        // Nothing replaces the checkpoints of a sole replica.
        assert_eq!(
            recover_in_cluster(&mut disk.restart(0), &options).ok(),
            (name != "checkpoints").then_some(true),
            "{name}"
        );
    }
}
