//! Several log directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use corelog_tests::harness::broker::{Broker, Options, new_work_dir};
use corelog_tests::harness::client::{Client, batch_of_size, decode};
use corelog_wire::api::describe_log_dirs::DescribeLogDirsRequest;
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
fn missing_or_foreign_directory_stops_startup() {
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
        ("ae", "e has no valid log-dir.metadata (is its file system mounted?)"),
        ("eb", "another is missing or empty"),
        ("a", "has 2 log directories, but log.dirs names only 1"),
        ("b", "another is missing or empty"),
        ("ay", "y belongs to another broker"),
        ("abx", "belong to different brokers"),
        ("abk", "k: it already has meta.properties"),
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
    // With one core, the second directory has segments but no journal.
    let options = |dirs| options(root.path(), dirs).cores(1);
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
