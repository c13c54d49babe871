//! Several log directories. "As in Kafka" refers to responses observed from Apache Kafka 4.4.0.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use corelog_tests::harness::broker::{Broker, Options, http_get, new_work_dir};
use corelog_tests::harness::client::{Client, batch_of_size, decode};
use corelog_tests::harness::wait_until;
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use corelog_wire::api::delete_topics::DeleteTopicsRequest;
use corelog_wire::api::describe_log_dirs::DescribeLogDirsRequest;
use corelog_wire::api::metadata::MetadataRequest;
use corelog_wire::api::offset_fetch::OffsetFetchRequest;
use corelog_wire::error_code::ErrorCode;

const PARTITIONS: i32 = 6;

/// Returns options for the subdirectories of `root` whose names are the letters of `dirs`.
fn options(root: &Path, dirs: &str) -> Options {
    let dirs: Vec<_> = dirs.chars().map(|name| format!("{}/{name}", root.display())).collect();
    Options::new()
        .argument("--memory=512M")
        .cores(2)
        .set("corelog.journal.file.bytes", "4194304")
        .set("log.dirs", &dirs.join(","))
}

/// Creates a topic with a batch in each partition.
fn fill(broker: &Broker, topic: &str) {
    let mut client = Client::connect(broker.address()).unwrap();
    assert_eq!(client.create_topic(topic, PARTITIONS).unwrap(), ErrorCode::NONE);
    assert_eq!(client.produce_to_all(topic, PARTITIONS, &batch_of_size(900_000)).unwrap(), [ErrorCode::NONE; 6]);
}

/// Checks the records of a topic, and returns its partitions by directory name, with `!` for a cordoned one.
fn placement(broker: &Broker, topic: &str) -> BTreeMap<String, Vec<i32>> {
    let mut client = Client::connect(broker.address()).unwrap();
    (0..PARTITIONS).for_each(|partition| client.assert_stored(topic, partition, 0, &batch_of_size(900_000)));
    let frame = client.exchange(5, &DescribeLogDirsRequest { topics: None }).unwrap();
    let (_, response) = decode::<DescribeLogDirsRequest<'_>>(&frame, 5).unwrap();
    let dirs = response.results.iter().map(|dir| {
        assert!(dir.total_bytes > 0, "{dir:?}");
        let partitions = dir.topics.iter().filter(|it| it.name == topic).flat_map(|it| it.partitions);
        let name = format!("{}{}", dir.log_dir.rsplit('/').next().unwrap(), if dir.is_cordoned { "!" } else { "" });
        (name, partitions.map(|it| it.partition_index).collect())
    });
    dirs.collect()
}

fn counts(placement: &BTreeMap<String, Vec<i32>>) -> Vec<(&str, usize)> {
    placement.iter().map(|(name, partitions)| (name.as_str(), partitions.len())).collect()
}

#[test]
fn partitions_stay_in_their_directories() {
    let root = new_work_dir();
    let mut broker = options(root.path(), "ab").start();
    fill(&broker, "old");
    let mut before = placement(&broker, "old");
    assert_eq!(counts(&before), [("a", 3), ("b", 3)]);
    for (dirs, cores) in [("ba", 2), ("ab", 3), ("cba", 1)] {
        broker.kill();
        broker = options(root.path(), dirs).cores(cores).start();
        before.extend(dirs.contains('c').then(|| ("c".to_owned(), Vec::new())));
        assert_eq!(placement(&broker, "old"), before, "{dirs} on {cores} cores");
    }
    fill(&broker, "new");
    assert_eq!(counts(&placement(&broker, "new")), [("a", 2), ("b", 2), ("c", 2)]);
    assert!(broker.stop().success());

    // A stopped broker's partitions can be moved by hand.
    let name = format!("topics/old-{}", before["b"][0]);
    fs::rename(root.path().join("b").join(&name), root.path().join("c").join(&name)).unwrap();
    let cordoned = format!("{}/a", root.path().display());
    broker = options(root.path(), "abc").set("cordoned.log.dirs", &cordoned).start();
    assert_eq!(counts(&placement(&broker, "old")), [("a!", 3), ("b", 2), ("c", 1)]);
    fill(&broker, "last");
    assert_eq!(counts(&placement(&broker, "last")), [("a!", 0), ("b", 3), ("c", 3)]);
}

#[test]
fn missing_first_or_foreign_directory_stops_startup() {
    let root = new_work_dir();
    let mut broker = options(root.path(), "ab").start();
    fill(&broker, "t");
    let before = placement(&broker, "t");
    broker.kill();
    assert!(options(root.path(), "xy").start().stop().success());
    fs::create_dir(root.path().join("k")).unwrap();
    fs::write(root.path().join("k/meta.properties"), "version=1").unwrap();
    // The empty `e` stands for an unmounted disk.
    for (dirs, expected) in [
        ("aef", "cannot add or remove a log directory until"),
        ("eb", "another is missing or empty"),
        ("a", "has 2 log directories, but log.dirs names only 1"),
        ("b", "another is missing or empty"),
        ("ay", "y belongs to another broker"),
        ("abx", "belong to different brokers"),
        ("abk", "k is an Apache Kafka data directory"),
    ] {
        let failure = options(root.path(), dirs).try_start(new_work_dir(), broker.address()).err().expect(dirs);
        assert!(failure.stderr.contains(expected), "{dirs}: {failure:?}");
    }
    assert_eq!(root.path().join("e").read_dir().unwrap().count(), 0);
    assert_eq!(placement(&options(root.path(), "ab").start(), "t"), before);
}

#[test]
fn partial_restore_stops_startup() {
    let root = new_work_dir();
    let copy = |from: &str, to: &str| {
        assert!(Command::new("cp").current_dir(root.path()).args(["-a", from, to]).status().unwrap().success());
    };
    // Writes more than a journal file holds, so that a checkpoint relies on the segments.
    let append = |broker: &Broker| {
        let mut client = Client::connect(broker.address()).unwrap();
        let batch = batch_of_size(60_000);
        (0..30).for_each(|_| {
            assert_eq!(client.produce_to_all("small", PARTITIONS, &batch).unwrap(), [ErrorCode::NONE; 6])
        });
    };
    // With one core, the second directory has segments but no journal. Without a backlog, they hold all records after a stop.
    let options = |dirs| options(root.path(), dirs).cores(1).set("corelog.journal.backlog.max.bytes", "0");
    let mut broker = options("ab").start();
    fill(&broker, "t");
    assert!(broker.stop().success());
    copy("a", "x");
    copy("b", "y");
    broker = options("ab").start();
    fill(&broker, "later");
    assert_eq!(Client::connect(broker.address()).unwrap().create_topic("small", PARTITIONS).unwrap(), ErrorCode::NONE);
    append(&broker);
    assert!(broker.stop().success());
    copy("b", "z");
    broker = options("ab").start();
    append(&broker);
    let before = placement(&broker, "later");
    assert!(broker.stop().success());

    // Repeated attempts must not catch up with the newer directory.
    let is_newer = ("xb", "b is newer than");
    for (dirs, expected) in [is_newer, is_newer, ("az", "is truncated or older than the checkpoint")] {
        let failure = options(dirs).try_start(new_work_dir(), broker.address()).err().expect(dirs);
        assert!(failure.stderr.contains(expected), "{dirs}: {failure:?}");
    }
    assert_eq!(placement(&options("ab").start(), "later"), before);
    assert_eq!(counts(&placement(&options("xy").start(), "t")), [("x", 3), ("y", 3)]);
}

/// Requests a move to the subdirectory `dir` of `root`.
fn move_replica(client: &mut Client, root: &Path, dir: &str, topic: &str, partition: i32) -> ErrorCode {
    let path = format!("{}/{dir}", root.display());
    let partitions = [partition];
    let topics = [AlterReplicaLogDirTopic { name: topic, partitions: (&partitions).into() }];
    let dirs = [AlterReplicaLogDir { path: &path, topics: (&topics).into() }];
    let frame = client.exchange(2, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() }).unwrap();
    let (_, response) = decode::<AlterReplicaLogDirsRequest<'_>>(&frame, 2).unwrap();
    response.results.first().unwrap().partitions.first().unwrap().error_code
}

/// Returns the names of the directories that list a partition of `t`, with `+` for a future replica that lags, and `=`
/// for one that has caught up and is about to take over.
fn listed_in(client: &mut Client, partition: i32) -> String {
    let frame = client.exchange(5, &DescribeLogDirsRequest { topics: None }).unwrap();
    let (_, response) = decode::<DescribeLogDirsRequest<'_>>(&frame, 5).unwrap();
    let mut names = String::new();
    for dir in response.results {
        for found in dir.topics.iter().flat_map(|it| it.partitions).filter(|it| it.partition_index == partition) {
            assert!(found.is_future_key || found.offset_lag == 0, "{found:?}");
            names += dir.log_dir.rsplit('/').next().unwrap();
            if found.is_future_key {
                names += if found.offset_lag > 0 { "+" } else { "=" };
            }
        }
    }
    names
}

/// Returns the leader epoch of each partition of `t`, or `None` if it is offline.
fn leader_epochs(client: &mut Client) -> Vec<Option<i32>> {
    let frame = client.exchange(12, &MetadataRequest { topics: None, ..Default::default() }).unwrap();
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, 12).unwrap();
    let topic = response.topics.iter().find(|topic| topic.name == Some("t")).unwrap();

    let mut epochs = Vec::new();
    for it in topic.partitions {
        // As in Kafka.
        let state = (it.error_code, it.leader_id, it.isr_nodes.len(), it.offline_replicas.len());
        assert!([(ErrorCode::NONE, 1, 1, 0), (ErrorCode::LEADER_NOT_AVAILABLE, -1, 0, 1)].contains(&state), "{it:?}");
        epochs.push(it.error_code.is_none().then_some(it.leader_epoch));
    }
    epochs
}

#[test]
fn replica_moves_while_it_is_written() {
    let root = new_work_dir();
    let root = root.path();
    let cordoned = format!("{}/d", root.display());
    let options = || options(root, "abcd").set("cordoned.log.dirs", &cordoned);
    let mut broker = options().start();
    fill(&broker, "t");
    let partition = placement(&broker, "t")["a"][0];
    assert!(broker.stop().success());

    // At this rate no move can end. The errors and the listings are as in Kafka.
    broker = options().set("replica.alter.log.dirs.io.max.bytes.per.second", "1").start();
    let mut client = Client::connect(broker.address()).unwrap();
    for (dir, topic, expected) in [
        ("none", "t", ErrorCode::LOG_DIR_NOT_FOUND),
        ("d", "t", ErrorCode::INVALID_REPLICA_ASSIGNMENT),
        ("b", "none", ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    ] {
        assert_eq!(move_replica(&mut client, root, dir, topic, partition), expected);
    }
    for (dir, expected) in [("b", "ab+"), ("a", "a"), ("b", "ab+"), ("c", "ac+")] {
        assert_eq!(move_replica(&mut client, root, dir, "t", partition), ErrorCode::NONE);
        assert_eq!(listed_in(&mut client, partition), expected);
    }
    assert!(broker.stop().success());

    broker = options().start();
    let mut client = Client::connect(broker.address()).unwrap();
    let epochs = leader_epochs(&mut client);
    let batch = batch_of_size(200_000);
    let mut end = 1;
    for dir in ["c", "b", "a", "c"] {
        // The first move continues from before the restart.
        if end > 1 {
            assert_eq!(move_replica(&mut client, root, dir, "t", partition), ErrorCode::NONE);
        }
        for _ in 0..20 {
            assert_eq!(client.produce("t", partition, Some(&batch)).unwrap().base_offset, end);
            end += 1;
        }
        wait_until("the move ends", || listed_in(&mut client, partition) == dir);
    }
    assert_eq!(leader_epochs(&mut client), epochs);

    broker.kill();
    broker = options().start();
    assert!(placement(&broker, "t")["c"].contains(&partition));
    let mut client = Client::connect(broker.address()).unwrap();
    (1..end).for_each(|offset| client.assert_stored("t", partition, offset, &batch));
}

/// Checks that exactly the `offline` partitions of `t` are unavailable, and the second directory with them.
fn assert_offline(broker: &Broker, offline: &[i32]) {
    let mut client = Client::connect(broker.address()).unwrap();
    for (partition, epoch) in (0..).zip(leader_epochs(&mut client)) {
        assert_eq!(epoch.is_none(), offline.contains(&partition), "partition {partition}");
        if epoch.is_some() {
            client.assert_stored("t", partition, 0, &batch_of_size(900_000));
            continue;
        }
        assert_eq!(client.fetch("t", partition, 0, 1).unwrap().error, ErrorCode::KAFKA_STORAGE_ERROR);
        let produced = client.produce("t", partition, Some(&batch_of_size(100))).unwrap();
        assert_eq!(produced.error, ErrorCode::KAFKA_STORAGE_ERROR);
    }

    // As in Kafka.
    let frame = client.exchange(5, &DescribeLogDirsRequest { topics: None }).unwrap();
    let (_, response) = decode::<DescribeLogDirsRequest<'_>>(&frame, 5).unwrap();
    let failed = response.results.iter().nth(1).unwrap();
    assert_eq!((failed.error_code, failed.topics.len(), failed.total_bytes), (ErrorCode::KAFKA_STORAGE_ERROR, 0, -1));
}

#[test]
fn broker_outlives_a_failed_directory_and_loses_nothing() {
    let root = new_work_dir();
    let path = |name| root.path().join(name);
    let mut broker = options(root.path(), "ab").start();
    broker.kill();
    // The broker's own restart must listen on the same port.
    broker.restart_at(broker.address());
    fill(&broker, "t");
    let before = placement(&broker, "t");

    // The open journal keeps working, so the first write-back notices the failure.
    fs::rename(path("b"), path("failed")).unwrap();
    fs::write(path("b"), "").unwrap();
    let mut client = Client::connect(broker.address()).unwrap();
    let batch = batch_of_size(900_000);
    let mut acknowledged = 0;
    while client.produce("t", before["b"][0], Some(&batch)).is_ok_and(|it| it.error.is_none()) {
        acknowledged += 1;
        assert!(acknowledged < 1_000, "the failure is not noticed");
    }
    broker.stderr_when(|log| log.contains("restarting without it"));
    wait_until("the broker is ready again", || broker.stdout().matches("ready ").count() == 2);
    assert_offline(&broker, &before["b"]);

    let mut client = Client::connect(broker.address()).unwrap();
    for (dir, partition) in [("a", before["b"][0]), ("b", before["a"][0])] {
        assert_eq!(move_replica(&mut client, root.path(), dir, "t", partition), ErrorCode::KAFKA_STORAGE_ERROR);
    }
    fill(&broker, "new");

    broker.kill();
    fs::remove_file(path("b")).unwrap();
    fs::rename(path("failed"), path("b")).unwrap();
    broker = options(root.path(), "ab").start();
    assert_eq!(placement(&broker, "t"), before);
    assert_eq!(counts(&placement(&broker, "new")), [("a", 6), ("b", 0)]);
    let mut client = Client::connect(broker.address()).unwrap();
    (1..=acknowledged).for_each(|offset| client.assert_stored("t", before["b"][0], offset, &batch));
}

/// Kafka 4.4.0 makes such a partition the leader again, empty, once the replacement is formatted.
#[test]
fn sole_replica_starts_empty_only_when_asked() {
    let root = new_work_dir();
    let mut broker = options(root.path(), "ab").start();
    fill(&broker, "t");
    let before = placement(&broker, "t");
    let mut client = Client::connect(broker.address()).unwrap();
    assert_eq!(client.create_topic("__consumer_offsets", 2).unwrap(), ErrorCode::NONE);
    broker.kill();

    for _ in 0..2 {
        broker = options(root.path(), "ae").metrics().start();
        assert_offline(&broker, &before["b"]);
        let page = http_get(broker.metrics(), "/metrics").unwrap();
        assert!(page.contains("offlinelogdirectorycount 1\n") && page.contains("offlinereplicacount 4\n"), "{page}");

        // A group whose offsets are offline must not look like one without offsets.
        let mut client = Client::connect(broker.address()).unwrap();
        let mut error = |group_id| {
            let frame =
                client.exchange(7, &OffsetFetchRequest { group_id, topics: None, ..Default::default() }).unwrap();
            decode::<OffsetFetchRequest<'_>>(&frame, 7).unwrap().1.error_code
        };
        wait_until("one group is served", || [error("a"), error("b")].contains(&ErrorCode::NONE));
        assert!([error("a"), error("b")].contains(&ErrorCode::NOT_COORDINATOR));
        assert!(broker.stop().success());
        assert_eq!(root.path().join("e").read_dir().unwrap().count(), 0);
    }

    options(root.path(), "ae").argument("--accept-loss").start().kill();
    broker = options(root.path(), "ae").start();
    let mut client = Client::connect(broker.address()).unwrap();
    for partition in 0..PARTITIONS {
        let end = i64::from(before["a"].contains(&partition));
        assert_eq!(client.produce("t", partition, Some(&batch_of_size(100))).unwrap().base_offset, end);
    }
    fill(&broker, "new");
    assert_eq!(counts(&placement(&broker, "new")), [("a", 3), ("e", 3)]);
}

#[test]
fn replacement_is_used_once_its_offline_replicas_are_deleted() {
    let root = new_work_dir();
    let mut broker = options(root.path(), "ab").start();
    fill(&broker, "t");
    broker.kill();
    fs::remove_dir_all(root.path().join("b")).unwrap();
    // The broker's own restart must listen on the same port.
    broker.restart_at(broker.address());
    fill(&broker, "new");
    assert_eq!(root.path().join("b").read_dir().unwrap().count(), 0);

    let request = DeleteTopicsRequest { topic_names: (&["t"]).into(), timeout_ms: 30_000, ..Default::default() };
    let mut client = Client::connect(broker.address()).unwrap();
    client.send(5, &request).unwrap();
    wait_until("the broker is ready again", || broker.stdout().matches("ready ").count() == 2);
    let count = |dir| (0..PARTITIONS).filter(|it| root.path().join(format!("{dir}/topics/new-{it}")).exists()).count();
    wait_until("half of the replicas have moved", || (count("a"), count("b")) == (3, 3));
    assert_eq!(counts(&placement(&broker, "new")), [("a", 3), ("b", 3)]);
}

#[test]
fn failure_is_noticed_without_a_write() {
    let root = new_work_dir();
    let mut broker = options(root.path(), "ab").start();
    fill(&broker, "t");
    let before = placement(&broker, "t");
    assert!(broker.stop().success());
    broker.restart_at(broker.address());

    fs::rename(root.path().join("b"), root.path().join("failed")).unwrap();
    wait_until("the broker is ready again", || broker.stdout().matches("ready ").count() == 2);
    assert_offline(&broker, &before["b"]);
}

/// The second shard's journal is in `b`, and its replicas need that after they have moved to `a`.
#[test]
fn drained_directory_can_be_replaced_or_removed() {
    let root = new_work_dir();
    let root = root.path();
    let mut broker = options(root, "ab").start();
    fill(&broker, "t");
    let mut client = Client::connect(broker.address()).unwrap();
    for partition in 0..PARTITIONS {
        assert_eq!(move_replica(&mut client, root, "a", "t", partition), ErrorCode::NONE);
        wait_until("the move ends", || listed_in(&mut client, partition) == "a");
    }
    assert!(broker.stop().success());
    let failure = options(root, "a").try_start(new_work_dir(), broker.address()).err().unwrap();
    assert!(failure.stderr.contains("restart once before"), "{failure:?}");

    let drain = |dirs: &str| {
        let cordoned = format!("{}/{}", root.display(), &dirs[1..]);
        let mut broker = options(root, dirs).set("cordoned.log.dirs", &cordoned).start();
        broker.stderr_when(|log| log.contains("is drained"));
        broker.kill();
        fs::remove_dir_all(cordoned).unwrap();
    };
    drain("ab");
    broker = options(root, "a").start();
    assert_eq!(counts(&placement(&broker, "t")), [("a", 6)]);
    broker.kill();

    // A new directory gets a journal at its first start.
    options(root, "ac").start().kill();
    drain("ac");
    broker = options(root, "ac").start();
    assert_eq!(placement(&broker, "t").into_values().flatten().collect::<std::collections::BTreeSet<_>>().len(), 6);
    fill(&broker, "new");
    assert_eq!(counts(&placement(&broker, "new")), [("a", 3), ("c", 3)]);
}
