//! A store that is unreachable, slow or corrupt.

use corelog_tests::harness::client::batch_of_size;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::*;

/// Kafka 4.4.0 also keeps the local segments, but reports UNKNOWN_SERVER_ERROR, which librdkafka does not retry.
#[test]
fn unreachable_store_blocks_only_remote_reads() {
    let store = Store::new();
    let broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..4);
    partition.wait_until_remote(3);
    assert_eq!(metric(&broker, "errors_total"), 0);

    store.disconnect();
    assert_eq!(partition.fetch_error(0), ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(partition.list_offsets(11, timestamp(1), 0).error_code, ErrorCode::KAFKA_STORAGE_ERROR);
    let check = try_run(&broker, &format!("check --remote-storage {}", store.url()));
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("mount the directory"));

    // The remote segment expires, but none that waits for its upload.
    partition.append(4..13);
    run(&broker, "config set topic:t retention.bytes=1");
    wait_until("the remote segment has expired", || partition.log_start() == 3);
    let errors = metric(&broker, "errors_total");
    wait_until("more requests have failed", || metric(&broker, "errors_total") > errors + 10);
    assert!(metric(&broker, "copy_lag_bytes") > 9_000);
    partition.assert_has(3..13);

    store.connect();
    wait_until("the other segments have expired", || partition.log_start() == 12 && store.segments().is_empty());
}

#[test]
fn unmounted_share_takes_no_uploads() {
    const PARTITIONS: i32 = 16;
    const ROUNDS: i64 = 4;
    let store = Store::new();
    let mut broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", &format!("--partitions={PARTITIONS} {ALL_REMOTE}"));

    // A write that is in flight during an unmount leaves such a directory.
    let mount_point = store.0.path().join("mount-point");
    fs::create_dir_all(mount_point.join("leftover")).unwrap();
    let swap = || renameat2(AT_FDCWD, &store.objects(), AT_FDCWD, &mount_point, RenameFlags::RENAME_EXCHANGE).unwrap();

    for offset in 0..ROUNDS {
        let chunks = store.files(".log").len();
        let batch = record(BatchBuilder::new(), offset);
        assert!(partition.client.produce_to_all("t", PARTITIONS, &batch).unwrap().iter().all(|it| it.is_none()));
        wait_until("the uploads have begun", || store.files(".log").len() > chunks);

        swap();
        let errors = metric(&broker, "errors_total");
        wait_until("requests have failed", || metric(&broker, "errors_total") > errors + 10);
        swap();
    }
    partition.wait_until_remote(ROUNDS);

    // The restart empties the cache.
    broker.kill();
    broker.restart();
    assert_eq!(run(&broker, "consume t --exit").lines().count(), PARTITIONS as usize * ROUNDS as usize);
}

#[test]
fn replacement_of_a_lost_store_needs_its_identity_and_costs_no_local_record() {
    let store = Store::new();
    let mut broker = store.options().start();
    Partition::create(&broker, "t", "remote.storage.enable=true").append(0..4);
    restore::wait_for_manifest(&store, "t", 3);
    broker.kill();

    let identity = store.files(".identity").remove(0);
    fs::remove_dir_all(store.objects()).unwrap();
    fs::create_dir(store.objects()).unwrap();
    broker.restart();
    run(&broker, "config set topic:t local.retention.bytes=0");
    let name = identity.file_name().unwrap().to_str().unwrap();
    wait_until("the log names the identity", || broker.stderr().contains(&format!("since it lacks {name}")));

    fs::write(&identity, "").unwrap();
    let mut partition = Partition::connect(&broker, "t");
    wait_until("the loss is reported", || broker.stderr().contains("its objects are gone"));
    assert_eq!(store.files(""), [identity]);

    run(&broker, "config set topic:t remote.storage.enable=false remote.log.delete.on.disable=true");
    wait_until("the remote log is closed", || partition.offset(LATEST_TIERED_TIMESTAMP) == -1);
    run(&broker, "config set topic:t remote.storage.enable=true");
    partition.wait_until_remote(3);
    partition.assert_has(0..4);
}

#[test]
fn local_records_of_a_lost_segment_are_kept() {
    let store = Store::new();
    let mut broker = store.options().start();
    Partition::create(&broker, "t", "remote.storage.enable=true").append(0..7);
    restore::wait_for_manifest(&store, "t", 6);
    broker.kill();

    let first = store.files("index").into_iter().zip(store.segments()).filter(|(_, base_offset)| *base_offset == 0);
    first.for_each(|(index, _)| fs::remove_dir_all(index.parent().unwrap()).unwrap());
    broker.restart();
    run(&broker, "config set topic:t local.retention.bytes=0");
    let mut partition = Partition::connect(&broker, "t");
    partition.append(7..13);
    restore::wait_for_manifest(&store, "t", 12);
    assert_eq!(partition.offset(EARLIEST_LOCAL_TIMESTAMP), 0);

    partition.client.delete_records("t", 0, 3).unwrap();
    partition.wait_until_remote(12);
}

/// Kafka 4.4.0 discards such a read, so that the consumer never advances.
#[test]
fn read_that_outlasts_the_fetch_is_kept() {
    let store = Store::new();
    let mut broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..4);
    partition.wait_until_remote(3);

    broker.kill();
    let slow = store.serve(300);
    broker.change_options(|it| through(&slow, it).set("remote.fetch.max.wait.ms", "10"));
    broker.restart();
    Partition::connect(&broker, "t").assert_has(0..4);
}

#[test]
fn hanging_read_times_out_and_blocks_nothing_else() {
    let store = Store::new();
    let mut broker = store.options().set("remote.list.offsets.request.timeout.ms", "3600000").start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..7);
    partition.wait_until_remote(6);

    // Opening a FIFO blocks.
    let chunk = store.files(".log").remove(0);
    fs::remove_file(&chunk).unwrap();
    mkfifo(&chunk, Mode::S_IRWXU).unwrap();

    // As in Kafka 4.4.0.
    assert_eq!(partition.list_offsets(10, timestamp(0), 100).error_code, ErrorCode::REQUEST_TIMED_OUT);
    assert_eq!(partition.client.fetch("t", 0, 0, 1 << 20).unwrap().records, b"");

    partition.append(7..13);
    partition.wait_until_remote(12);
    partition.assert_has(3..13);
    assert!(broker.stop().success());
}

#[test]
fn corrupt_or_missing_objects_are_never_served() {
    let store = Store::new();
    let mut broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..16);
    partition.wait_until_remote(15);
    broker.kill();

    let indexes = store.files("index");
    let first_chunk = |segment: usize| indexes[segment].with_file_name("000000.log");
    flip_last_byte(&first_chunk(0));
    flip_last_byte(&indexes[1]);
    fs::remove_file(first_chunk(2)).unwrap();
    // Valid batches at the wrong offsets.
    fs::copy(first_chunk(4), first_chunk(3)).unwrap();

    broker.restart();
    let mut partition = Partition::connect(&broker, "t");
    for offset in [0, 3, 6, 9] {
        assert_eq!(partition.fetch_error(offset), ErrorCode::KAFKA_STORAGE_ERROR);
        assert_eq!(partition.list_offsets(11, timestamp(offset), 0).error_code, ErrorCode::KAFKA_STORAGE_ERROR);
    }
    partition.assert_has(12..16);
    assert!(metric(&broker, "errors_total") >= 4);

    flip_last_byte(&first_chunk(0));
    wait_until("the repaired object is served", || !partition.client.fetch("t", 0, 0, 1).unwrap().records.is_empty());
}

#[test]
fn read_cache_stays_within_its_budget() {
    const CACHE_BYTES: u64 = 4 << 20;
    let store = Store::new();
    let options = store.options().set("corelog.memory.bytes", &(16 * CACHE_BYTES).to_string());
    let broker =
        options.set("corelog.journal.file.bytes", "4194304").set("corelog.remote.chunk.bytes", "262144").start();
    let mut partition = Partition::create(&broker, "t", ALL_REMOTE);
    run(&broker, "config set topic:t segment.bytes=4000000");
    let batch = batch_of_size(200_000);
    (0..60).for_each(|offset| assert_eq!(partition.produce(&batch), offset));
    partition.wait_until_remote(60);

    for offset in 0..60 {
        wait_until("the batch is read", || !partition.client.fetch("t", 0, offset, 1).unwrap().records.is_empty());
        assert!(metric(&broker, "cache_bytes") <= CACHE_BYTES, "at offset {offset}");
    }
    let downloaded = metric(&broker, "downloaded_bytes_total");
    assert!((12_000_000..13_000_000).contains(&downloaded), "each chunk is downloaded once: {downloaded}");
}

/// A consumer takes a part of each partition's chunk in turn, which is the worst case for evicting by age.
#[test]
fn more_partitions_than_chunks_fit_are_read_in_parts() {
    const PARTITIONS: i32 = 40;
    const BATCHES: i64 = 4;
    let store = Store::new();
    let options = store.options().set("corelog.memory.bytes", &(512 << 20).to_string());

    // One journal file holds all batches. A pass that releases a file may close a segment before it is full.
    let mut broker =
        options.set("corelog.journal.file.bytes", "16777216").set("corelog.remote.chunk.bytes", "262144").start();
    let mut client = Partition::create(&broker, "t", &format!("--partitions={PARTITIONS}")).client;
    run(&broker, "config set topic:t segment.bytes=250000");
    let batch = batch_of_size(60_000);
    for _ in 0..=BATCHES {
        assert!(client.produce_to_all("t", PARTITIONS, &batch).unwrap().iter().all(|error| error.is_none()));
    }
    run(&broker, &format!("config set topic:t {TIERED}"));
    wait_until("all closed segments are uploaded", || store.segments().len() == PARTITIONS as usize);
    let has_one_batch = |partition| {
        let directory = broker.data_dir().join(format!("topics/t-{partition}"));
        !directory.join("00000000000000000000.log").exists()
    };
    wait_until("they are deleted locally", || (0..PARTITIONS).all(has_one_batch));

    // Now the cache holds 16 chunks. Earlier, so little memory would have closed segments before they were full.
    broker.kill();
    broker.change_options(|it| it.set("corelog.memory.bytes", &(64 << 20).to_string()));
    broker.restart();
    let mut client = Partition::connect(&broker, "t").client;

    let mut positions = [0; PARTITIONS as usize];
    wait_until("all batches are read", || {
        for (partition, position) in (0..).zip(&mut positions).filter(|(_, position)| **position < BATCHES) {
            *position += i64::from(!client.fetch("t", partition, *position, 1).unwrap().records.is_empty());
        }
        positions == [BATCHES; PARTITIONS as usize]
    });

    // A stall of this test lets the pins of the first few chunks expire, so those may be repeated.
    let chunks = metric(&broker, "downloaded_bytes_total") / (BATCHES as u64 * batch.len() as u64);
    assert!((40..55).contains(&chunks), "{chunks} downloads of {PARTITIONS} chunks");
    assert_eq!(metric(&broker, "errors_total"), 0);
}

#[test]
fn corrupt_local_segment_is_repaired_from_the_store() {
    let store = Store::new();
    let mut broker = store.options().start();
    Partition::create(&broker, "t", "remote.storage.enable=true").append(0..4);
    wait_until("the segment is uploaded", || metric(&broker, "log_bytes") > 0);
    assert!(broker.stop().success());

    let path = broker.data_dir().join("topics/t-0/00000000000000000000.log");
    let original = fs::read(&path).unwrap();
    flip_last_byte(&path);
    broker.restart();
    assert_eq!(run(&broker, "consume t --exit"), lines(0..4));
    assert!(fs::read(&path).unwrap() == original);
}
