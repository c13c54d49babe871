//! I/O errors, full disks and bit flips on a whole node: acknowledged data survives, or its loss is reported.

use corelog_base::io::{EIO, ENOSPC, LogLevel};
use corelog_base::types::{Durability, Instant, Now};
use corelog_metadata::MetadataRecord;
use corelog_shard::shard::{Event, StartErrorKind};
use corelog_tests::harness::env_number;
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::node::Node;
use corelog_tests::sim::random::Random;
use corelog_wire::error_code::ErrorCode;

use crate::power_loss::model::{BLOCK, NodeModel, Shutdown, config, produce_error};
use crate::power_loss::world::World;

/// Large enough that write-back pauses between passes, leaving some records only in the journal.
const JOURNAL_FILE: u64 = 128 << 10;

/// Shard counts before and after the restart.
const LAYOUTS: [(u32, u32); 4] = [(1, 1), (1, 2), (2, 2), (3, 2)];

/// Runs a mixed workload and returns with requests still in flight.
fn busy_world(seed: u64, shards: u32) -> World {
    let mut world = World::with_shards(config(JOURNAL_FILE, JOURNAL_FILE * 16), seed, 14_000, shards);
    world.create("plain", 2, Durability::Fsync, JOURNAL_FILE / 2, None);
    world.create("short", 1, Durability::Fsync, JOURNAL_FILE / 4, Some(JOURNAL_FILE / 2));
    world.create("tiny", 3, Durability::Fsync, JOURNAL_FILE, None);
    world.create("written", 1, Durability::Write, JOURNAL_FILE / 3, None);
    world.run(200, &mut |_, _| {});
    for _ in 0..6 {
        world.create("gone", 1, Durability::Fsync, JOURNAL_FILE, None);
        world.run_until_idle(&mut |_, _| {});
        world.delete("gone");
        world.run_until_idle(&mut |_, _| {});
    }
    world.run(20, &mut |_, _| {});
    world
}

/// Runs the workload until the journals are closed, then cuts the power. The model restarts with `next_shards`.
pub(crate) fn idle_disk(seed: u64, (shards, next_shards): (u32, u32)) -> (FaultDisk, NodeModel) {
    let mut world = busy_world(seed, shards);
    for _ in 0..3 {
        world.run_until_idle(&mut |_, _| {});
        world.advance_time_us(150_000);
    }
    world.run_until_idle(&mut |_, _| {});
    world.model.shards = next_shards;
    (world.node.disk.restart(seed), world.model)
}

/// Multiplier for the number of seeds.
fn scale() -> u64 {
    env_number("CORELOG_SEEDS").unwrap_or(1)
}

fn run_until_fatal(world: &mut World) -> String {
    for _ in 0..2_000 {
        world.step();
        if let Some(message) = &world.node.fatal {
            return message.clone();
        }
    }
    panic!("nothing failed");
}

#[test]
fn write_or_sync_error_is_fatal_and_lossless() {
    let faults = [
        (StepKind::Write, "shard-0/journal"),
        (StepKind::Sync, "shard-0/journal"),
        (StepKind::Write, "metadata/journal"),
        (StepKind::Write, "topics/"),
        (StepKind::Sync, "topics/"),
        (StepKind::Write, "shard-0/checkpoint"),
        (StepKind::Sync, "shard-0/checkpoint"),
        // Use a topic without retention, because retention only warns on this error.
        (StepKind::SyncDir, "topics/plain"),
        (StepKind::Sync, "everything"),
    ];
    for (number, (on, path)) in (0..).zip(faults) {
        for skip in if on == StepKind::Sync { [0, 1] } else { [0, 3] } {
            let mut world = busy_world(number, 1);
            world.node.disk.inject(Fault { on, path: path.to_owned(), skip, times: 1, errno: EIO });
            if path.starts_with("metadata") {
                for index in 0..4 {
                    world.create(&format!("more-{index}"), 1, Durability::Fsync, 8_192, None);
                }
            }
            let message = run_until_fatal(&mut world);
            assert!(message.contains("error 5") || message.contains("errno 5"), "{message}");
            assert!(message.contains(path.rsplit('/').next().unwrap()), "{path}: {message}");
            let acknowledged = world.model.acknowledged;
            for _ in 0..20 {
                world.step();
            }
            assert_eq!(world.model.acknowledged, acknowledged, "acknowledgement after a fatal error");
            for (disk, end) in [
                (world.node.disk.restart(skip.into()), Shutdown::PowerCut),
                (world.node.disk.kill(1), Shutdown::Killed),
            ] {
                let mut model = world.model.clone();
                let mut node = model.restart(disk, end);
                model.check_writable(&mut node);
                model.stop(node);
            }
        }
    }
}

#[test]
#[ignore = "full tier"]
fn transient_enospc_loses_nothing() {
    let faults = [
        (StepKind::Write, "topics/"),
        (StepKind::Open, "topics/"),
        (StepKind::CreateDir, "topics/"),
        (StepKind::Write, "shard-0/checkpoint"),
        (StepKind::Allocate, "shard-0/journal"),
        (StepKind::Write, ".index"),
        (StepKind::Write, "metadata/snapshot"),
    ];
    for (number, (on, path)) in (0..).zip(faults) {
        for times in [1, 7] {
            let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), number, 14_000);
            world.idle_timeout_secs = 100;
            world.node.disk.inject(Fault { on, path: path.to_owned(), skip: 0, times, errno: ENOSPC });
            world.create("plain", 2, Durability::Fsync, JOURNAL_FILE / 2, None);
            world.create("tiny", 3, Durability::Fsync, JOURNAL_FILE, None);
            world.create("written", 1, Durability::Write, JOURNAL_FILE / 3, None);
            world.run(200, &mut |_, _| {});
            if path.starts_with("metadata") {
                for index in 0..16 {
                    for _ in 0..16 {
                        world.run_until_idle(&mut |_, _| {});
                        world.advance_time_us(1_100_000);
                    }
                    world.create(&format!("more-{index}"), 1, Durability::Fsync, JOURNAL_FILE, None);
                }
            }
            world.run_until_idle(&mut |_, _| {});
            let logged = world
                .node
                .messages
                .iter()
                .any(|(level, text)| matches!(level, LogLevel::Warn | LogLevel::Error) && text.contains("28"));
            assert!(logged, "{on:?} of {path} was not logged: {:?}", world.node.messages);
            world.idle_timeout_secs = 0;
            world.run(50, &mut |_, _| {});
            let mut model = world.model.clone();
            model.restart(world.node.disk.restart(number), Shutdown::PowerCut);
            world.run_until_idle(&mut |_, _| {});
            world.stop_and_start(&mut |_, _| {});
        }
    }
}

#[test]
fn produce_fails_below_disk_reserve() {
    let mut world = busy_world(5, 1);
    world.run_until_idle(&mut |_, _| {});
    let target = world.random_partition().unwrap();
    world.node.event(Event::FreeSpace { bytes: 2 * JOURNAL_FILE, total_bytes: 2 << 40 });
    let connection = world.node.connect();
    let batch = world.model.batch(500, None);
    world.model.produce(&mut world.node, connection, target, batch, None);
    let reply = world.node.reply(connection).expect("immediate rejection");
    assert_eq!(produce_error(&reply), ErrorCode::KAFKA_STORAGE_ERROR);
    world.node.event(Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
    let batch = world.model.batch(500, None);
    let pending = world.model.produce(&mut world.node, connection, target, batch, None);
    world.node.run_until_idle();
    let reply = world.node.reply(connection).unwrap();
    world.model.handle_response(pending, &reply);
}

fn journal_files(disk: &FaultDisk) -> usize {
    disk.paths().iter().filter(|path| path.starts_with("shard-0/journal-")).count()
}

#[test]
fn reserve_accounts_for_writes_since_last_measurement() {
    let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), 6, 14_000);
    world.create("plain", 2, Durability::Fsync, JOURNAL_FILE, None);
    world.run_until_idle(&mut |_, _| {});
    let target = world.random_partition().unwrap();
    let files = journal_files(&world.node.disk);
    let available = JOURNAL_FILE;
    world.node.event(Event::FreeSpace { bytes: 2 * JOURNAL_FILE + available, total_bytes: 2 << 40 });
    let connection = world.node.connect();
    let mut accepted = 0;
    let rejected = loop {
        let batch = world.model.batch(5_000, None);
        let size = batch.len() as u64;
        let pending = world.model.produce(&mut world.node, connection, target, batch, None);
        world.node.run_until_idle();
        let reply = world.node.reply(connection).expect("no backpressure");
        match produce_error(&reply) {
            ErrorCode::NONE => accepted += size,
            error => break error,
        }
        world.model.handle_response(pending, &reply);
        assert!(accepted <= available, "{accepted} of {available} bytes");
    };
    assert_eq!(rejected, ErrorCode::KAFKA_STORAGE_ERROR);
    assert!(accepted + 6_000 > available, "{accepted} of {available} bytes");
    assert_eq!(journal_files(&world.node.disk), files.max(3), "the journal does not grow into the reserve");
    let logged = |world: &World, fragment: &str| world.node.messages.iter().any(|(_, text)| text.contains(fragment));
    assert!(logged(&world, "file system is full"), "{:?}", world.node.messages);
    // Still too little space for the rejected batch.
    world.node.event(Event::FreeSpace { bytes: 2 * JOURNAL_FILE + 1_000, total_bytes: 2 << 40 });
    assert!(!logged(&world, "free space again"), "{:?}", world.node.messages);
    world.node.event(Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
    assert!(logged(&world, "free space again"), "{:?}", world.node.messages);
}

/// Fails segment writes with ENOSPC and produces until a request blocks and is rejected. With `journal_too`, the
/// journal cannot grow either.
fn without_space(journal_too: bool) -> World {
    let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), 7, 14_000);
    world.create("plain", 1, Durability::Fsync, JOURNAL_FILE, None);
    world.run_until_idle(&mut |_, _| {});
    for path in ["topics/", "shard-0/journal"] {
        for on in [StepKind::Write, StepKind::Open, StepKind::CreateDir, StepKind::Allocate] {
            if path == "topics/" || journal_too && on == StepKind::Allocate {
                world.node.disk.inject(Fault { on, path: path.to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
            }
        }
    }
    let target = world.random_partition().unwrap();
    let connection = world.node.connect();
    for _ in 0..100 {
        let batch = world.model.batch(9_000, None);
        let pending = world.model.produce(&mut world.node, connection, target, batch, None);
        world.node.run_until_idle();
        let Some(reply) = world.node.reply(connection) else {
            // The next free-space report fails blocked producers, whatever its value.
            world.node.event(Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
            let reply = world.node.reply(connection).expect("the blocked producer is rejected");
            assert_eq!(produce_error(&reply), ErrorCode::KAFKA_STORAGE_ERROR);
            world.model.now = world.node.now;
            return world;
        };
        world.model.handle_response(pending, &reply);
    }
    panic!("produce never blocked");
}

#[test]
fn full_disk_rejects_blocked_producers() {
    for journal_too in [false, true] {
        let mut world = without_space(journal_too);
        let disk = world.node.disk.restart(1);
        let mut node = world.model.restart(disk, Shutdown::PowerCut);
        world.model.check_writable(&mut node);
        world.model.stop(node);
    }
}

#[test]
fn startup_on_full_disk_is_read_only() {
    let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), 8, 14_000);
    world.create("plain", 1, Durability::Fsync, JOURNAL_FILE, None);
    world.run_until_idle(&mut |_, _| {});
    let connection = world.node.connect();
    let target = world.random_partition().unwrap();
    for _ in 0..JOURNAL_FILE / 5_000 {
        let batch = world.model.batch(5_000, None);
        let pending = world.model.produce(&mut world.node, connection, target, batch, None);
        world.node.run_until_idle();
        let reply = world.node.reply(connection).unwrap();
        world.model.handle_response(pending, &reply);
    }
    let mut disk = world.node.disk.kill(1);
    for (on, path) in
        [(StepKind::Write, "topics/"), (StepKind::Open, "topics/"), (StepKind::Allocate, "shard-0/journal-0003")]
    {
        disk.inject(Fault { on, path: path.to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
    }
    // `restart` also fetches and verifies all records.
    let mut node = world.model.restart(disk, Shutdown::Killed);
    node.event(Event::FreeSpace { bytes: 0, total_bytes: 2 << 40 });
    let connection = node.connect();
    let batch = world.model.batch(500, None);
    world.model.produce(&mut node, connection, target, batch, None);
    let reply = node.reply(connection).expect("immediate rejection");
    assert_eq!(produce_error(&reply), ErrorCode::KAFKA_STORAGE_ERROR);
}

#[test]
fn metadata_writes_need_no_free_space() {
    let config = config(JOURNAL_FILE, JOURNAL_FILE * 16);
    let mut disk = FaultDisk::new(BLOCK, 3);
    let now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
    for start in 0..12 {
        let started = Node::start(disk, &config, now, false);
        let (mut node, _) = started.unwrap_or_else(|(_, error)| panic!("start {start}: {}", error.message));
        for change in 0..200 {
            let key = "log.retention.ms".to_owned();
            let value = Some((1_000 + change).to_string());
            node.propose(&[MetadataRecord::BrokerConfig { key, value }]);
        }
        node.run_until_idle();
        assert_eq!(node.fatal, None);
        disk = node.disk.kill(start);
        disk.set_capacity(0);
    }
}

#[test]
fn shutdown_on_full_disk_terminates() {
    let mut world = without_space(false);
    world.node.stop();
    for _ in 0..20 {
        world.node.run_until_idle();
        world.node.advance_time_us(500_000);
    }
    let message = world.node.fatal.clone().expect("fatal error");
    assert!(message.contains("the disk is full"), "{message}");
    let mut node = world.model.restart(world.node.disk.kill(1), Shutdown::Killed);
    world.model.check_writable(&mut node);
    world.model.stop(node);
}

#[test]
fn shutdown_waits_for_a_slow_retry_on_a_disk_that_was_full() {
    let mut world = without_space(false);
    world.node.disk.heal();
    world.node.stop();

    // No operation completes meanwhile.
    for _ in 0..20 {
        world.node.advance_time_us(500_000);
    }
    assert_eq!(world.node.fatal, None);

    for _ in 0..20 {
        world.node.run_until_idle();
        world.node.advance_time_us(500_000);
    }
    assert!(world.node.has_stopped(), "{:?}", world.node.fatal);
}

#[test]
fn shutdown_without_file_descriptors_terminates() {
    const EMFILE: i32 = 24;
    let mut world = World::new(config(JOURNAL_FILE, JOURNAL_FILE * 16), 7, 14_000);
    world.create("plain", 1, Durability::Fsync, JOURNAL_FILE, None);
    world.run_until_idle(&mut |_, _| {});
    let target = world.random_partition().unwrap();
    let connection = world.node.connect();
    let batch = world.model.batch(9_000, None);
    let pending = world.model.produce(&mut world.node, connection, target, batch, None);
    world.node.run_until_idle();
    world.model.handle_response(pending, &world.node.reply(connection).expect("a response"));

    let path = "topics/".to_owned();
    world.node.disk.inject(Fault { on: StepKind::Open, path, skip: 0, times: u32::MAX, errno: EMFILE });
    world.node.stop();
    for _ in 0..20 {
        world.node.run_until_idle();
        world.node.advance_time_us(500_000);
    }

    let message = world.node.fatal.clone().expect("fatal error");
    assert!(message.contains("writes keep failing"), "{message}");
    world.model.now = world.node.now;
    let node = world.model.restart(world.node.disk.kill(1), Shutdown::Killed);
    world.model.stop(node);
}

/// Recovers a corrupt disk. On success, verifies the model. On failure, checks `--accept-loss` and returns the error.
fn recover_or_fail(disk: &FaultDisk, model: &NodeModel, case: &str) -> Option<String> {
    match Node::start_with(disk.clone(), &model.config, model.now, false, model.shards) {
        Ok((node, _)) => {
            let mut model = model.clone();
            let verified = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                let mut node = model.verify(node, Shutdown::PowerCut);
                node.run_until_idle();
            }));
            assert!(verified.is_ok(), "{case}: recovery lost data silently");
            None
        }
        Err((_, error)) => {
            assert!(!error.message.is_empty());
            if error.kind == StartErrorKind::Corrupt {
                let (mut node, report) = Node::start_with(disk.clone(), &model.config, model.now, true, model.shards)
                    .unwrap_or_else(|(_, error)| panic!("{case}: failed despite --accept-loss: {}", error.message));
                assert!(
                    report.lines.iter().any(|(level, _)| matches!(level, LogLevel::Warn | LogLevel::Error)),
                    "{case}: the loss was not logged"
                );
                node.run_until_idle();
                assert_eq!(node.fatal, None);
                node.stop();
                node.run_until_idle();
                assert!(node.has_stopped(), "{case}: {:?}", node.messages);
                let disk = node.disk.kill(1);
                let again = Node::start_with(disk, &model.config, node.now, false, model.shards);
                assert!(again.is_ok(), "{case}: accepting the loss must persist");
            }
            Some(error.message)
        }
    }
}

fn flip(disk: &FaultDisk, path: &str, bit: usize) -> FaultDisk {
    let mut disk = disk.clone();
    disk.corrupt(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
    disk
}

fn flips(disk: &FaultDisk, model: &NodeModel, path: &str, times: usize, random: &mut Random) -> Vec<Option<String>> {
    let bytes = disk.bytes(path).unwrap();
    // Skip the trailing padding.
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    (0..times)
        .map(|_| {
            let bit = random.below(used * 8);
            recover_or_fail(&flip(disk, path, bit), model, &format!("bit {bit} of {path}"))
        })
        .collect()
}

#[test]
#[ignore = "full tier"]
fn journal_bit_flips_are_reported_or_harmless() {
    let mut rejected = 0;
    let mut harmless = 0;
    for seed in 0..4 * scale() {
        let (disk, model) = idle_disk(seed, LAYOUTS[seed as usize % LAYOUTS.len()]);
        let mut random = Random::new(seed);
        for path in disk.paths().iter().filter(|path| path.contains("/journal-")) {
            for outcome in flips(&disk, &model, path, 6, &mut random) {
                match outcome {
                    None => harmless += 1,
                    Some(message) => {
                        assert!(message.contains("corrupt") || message.contains("missing"), "{path}: {message}");
                        rejected += 1;
                    }
                }
            }
        }
    }
    assert!(rejected > 5 && harmless > 5, "{rejected} rejected, {harmless} harmless");
}

#[test]
fn checkpoint_bit_flips_are_reported_or_harmless() {
    for name in ["shard-0/checkpoint", "metadata/snapshot"] {
        for seed in 0..4 * scale() {
            let (disk, model) = idle_disk(seed, LAYOUTS[seed as usize % LAYOUTS.len()]);
            let mut random = Random::new(seed);
            let slots: Vec<String> = disk.paths().into_iter().filter(|path| path.starts_with(name)).collect();
            assert_eq!(slots.len(), 2, "both copies of {name} were written");
            for path in &slots {
                flips(&disk, &model, path, 3, &mut random);
            }
            let mut both = disk.clone();
            for path in &slots {
                both = flip(&both, path, 8 * 60);
            }
            assert_eq!(recover_or_fail(&both, &model, "one block of both copies"), None, "parity restores it");

            for path in &slots {
                both.corrupt(path, |bytes| bytes.iter_mut().skip(4_096).for_each(|byte| *byte ^= 0x55));
            }
            let message = recover_or_fail(&both, &model, "both copies").expect("startup fails without a valid slot");
            assert!(slots.iter().all(|path| message.contains(path)), "{message}");
            // A missing slot looks like one that was never written.
            for path in &slots {
                let mut without = disk.clone();
                without.erase(path);
                recover_or_fail(&without, &model, &format!("without {path}"));
            }
        }
    }
}

#[test]
#[ignore = "full tier"]
fn corrupt_segment_data_is_never_served() {
    for seed in 0..scale() {
        let (disk, mut model) = idle_disk(seed, (1, 1));
        // The broker does not verify the CRCs of spliced reads.
        model.config.set("corelog.segment.reads", "direct").expect("valid config");
        let mut random = Random::new(seed);
        let mut served = 0;
        let mut reported = 0;
        for path in disk.paths().iter().filter(|path| path.starts_with("topics/")) {
            let bits = disk.bytes(path).unwrap().len() * 8;
            if bits == 0 || path.ends_with(".metadata") {
                continue;
            }
            for _ in 0..3 {
                let corrupted = flip(&disk, path, random.below(bits));
                let (node, _) = Node::start(corrupted, &model.config, model.now, false)
                    .unwrap_or_else(|(_, error)| panic!("{path}: {}", error.message));
                match model.clone().read_until_error(node) {
                    None => served += 1,
                    Some(messages) => {
                        let file =
                            messages.iter().any(|(level, text)| *level == LogLevel::Error && text.contains(path));
                        assert!(path.ends_with(".log") && file, "{path}: {messages:?}");
                        reported += 1;
                    }
                }
            }
        }
        assert!(served > 0 && reported > 0, "{served} served, {reported} reported");
    }
}
