//! Compatibility with the data directories of the previous release, and refusal of earlier and later ones.
//!
//! A fixture holds three nodes that ran [`write`] twice. The first round ended with a clean shutdown, so it is in segments,
//! checkpoints and metadata snapshots. The second ended with SIGKILL, so it is only in the journals and metadata logs.

use super::cluster::{Cluster, WAIT_MAX, rows};
use super::transactions::Producer;
use corelog_harness::broker::{ANY_PORT, Options, new_work_dir, previous_binary};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{formats, poll};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const ARCHIVE: &str = "cluster.tar.gz";
/// The number of recorded releases before the previous one.
const OUTDATED: usize = 2;
const ROUNDS: [&str; 2] = ["stopped", "killed"];
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Small files, and no expiration however old the fixture is.
fn options() -> Options {
    let settings = "corelog.memory.bytes=67108864 corelog.journal.file.bytes=262144 message.max.bytes=16384 \
        corelog.metadata.journal.file.bytes=262144 log.retention.ms=-1 offsets.retention.minutes=2147483647 \
        offsets.topic.num.partitions=2 transaction.state.log.num.partitions=2 share.coordinator.state.topic.num.partitions=2 \
        group.initial.rebalance.delay.ms=0 allow.everyone.if.no.acl.found=true \
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    settings.split(' ').fold(Options::new().cores(1), |options, setting| options.argument("--set").argument(setting))
}

fn start(dir: &Path) -> (Nodes, Cluster) {
    start_with(dir, options())
}

fn start_with(dir: &Path, options: Options) -> (Nodes, Cluster) {
    let mut nodes = Nodes::new(3, options);
    (1..=3).for_each(|id| nodes.spawn(id, nodes.options(id).data_dir(&dir.join(format!("node-{id}")))));
    nodes.wait_ready();
    let cli = Cluster::external(nodes.bootstrap());
    await_in_sync(&cli);
    (nodes, cli)
}

/// Waits until every node sees three voters, and all replicas in sync.
fn await_in_sync(cli: &Cluster) {
    for address in cli.bootstrap.split(',') {
        await_output(cli, &format!("cluster status --json --bootstrap {address}"), |out| {
            let status: serde_json::Value = serde_json::from_str(out).unwrap();
            let is_in_sync = |node: &serde_json::Value| node["state"] == "up" && node["outOfSync"] == 0;
            status["voters"] == serde_json::json!([1, 2, 3])
                && status["nodes"].as_array().unwrap().iter().all(is_in_sync)
        });
    }
}

fn run(cli: &Cluster, line: &str, input: &str) -> String {
    let result = cli.run_with(&line.split(' ').collect::<Vec<_>>(), input.as_bytes());
    assert_eq!(result.status, 0, "{line}: {}", result.err);
    result.out
}

/// Repeats a command until its output satisfies `condition`. The node that responds may lag behind the others.
#[track_caller]
fn await_output(cli: &Cluster, line: &str, condition: impl Fn(&str) -> bool) {
    let mut last = String::new();
    let found = poll(WAIT_MAX, || {
        let result = cli.run(&line.split(' ').collect::<Vec<_>>());
        last = format!("{}{}", result.out, result.err);
        (result.status == 0 && condition(&result.out)).then_some(())
    });
    assert!(found.is_some(), "{line}: {last}");
}

fn records(round: &str, codec: &str) -> String {
    (0..4).map(|number| format!("{number}={round} {codec} {}\n", "x".repeat(100))).collect()
}

/// Adds records, offsets, transactions and metadata. Extend it only under new names: [`verify`] must hold for old fixtures.
fn write(cli: &Cluster, round: &str) {
    for codec in CODECS {
        run(cli, &format!("produce orders -p 1 -k = -H round={round} -z {codec}"), &records(round, codec));
    }
    run(cli, "consume orders --group billing --count 3", "");
    run(cli, &format!("group reset-offsets queue-{round} --queue --topic orders:1 --to 2 --execute"), "");
    run(cli, &format!("consume orders --queue queue-{round} --count 3"), "");
    let mut producer = Producer::new(cli, "payments");
    for (outcome, is_commit) in [("aborted", false), ("committed", true)] {
        producer.write(&format!("{round} {outcome}"));
        producer.end(is_commit);
    }
    Producer::new(cli, "pending").write(round);
    await_output(cli, "consume payments --exit", |out| out.ends_with(&format!("{round} committed\n")));
    run(cli, &format!("topic create {round} --replication-factor 2 --config cleanup.policy=compact"), "");
    run(cli, &format!("user create {round}"), "password");
    run(cli, &format!("acl add --principal {round} --operation read --prefixed --topic secret-"), "");
    await_in_sync(cli);
}

fn tar(arguments: &str, archive: &Path, dir: &Path) {
    let status = Command::new("tar").arg("-C").arg(dir).arg("-f").arg(archive).args(arguments.split(' ')).status();
    assert!(status.unwrap().success());
}

fn record(archive: &Path) {
    let dir = new_work_dir();
    let (mut nodes, cli) = start(dir.path());
    run(&cli, "topic create orders --partitions 2 --replication-factor 3", "");
    run(&cli, "topic create payments --replication-factor 3", "");
    run(&cli, "topic create pending --replication-factor 3", "");
    run(&cli, "config set broker log.cleaner.delete.retention.ms=12345678", "");
    write(&cli, ROUNDS[0]);
    // Snapshot files are preallocated, and written only once the metadata journal is half full.
    let has_snapshot = |id| std::fs::read(dir.path().join(format!("node-{id}/metadata/snapshot-b"))).unwrap()[0] != 0;
    let is_written = (1..1_000).any(|number| {
        run(&cli, &format!("config set topic:orders delete.retention.ms={number}"), "");
        (1..=3).all(has_snapshot)
    });
    assert!(is_written, "no metadata snapshot");
    (1..=3).for_each(|id| assert!(nodes.node_mut(id).stop().success()));
    let (nodes, cli) = start(dir.path());
    write(&cli, ROUNDS[1]);
    drop(nodes);
    let files = files(dir.path());
    for part in ["checkpoint-", ".txnindex", "__consumer_offsets", "__transaction_state", "__share_group_state"] {
        assert!(files.keys().any(|path| path.to_str().unwrap().contains(part)), "no {part} in {:?}", files.keys());
    }
    tar("-cz --owner=0 --group=0 --numeric-owner .", archive, dir.path());
}

fn unpack(archive: &Path) -> tempfile::TempDir {
    let dir = new_work_dir();
    tar("-xz --no-same-owner", archive, dir.path());
    dir
}

/// Checks everything that [`record`] wrote.
fn verify(cli: &Cluster) {
    let expected = ROUNDS.iter().flat_map(|round| CODECS.map(|codec| (round, records(round, codec))));
    let expected = expected.map(|(round, lines)| lines.replace('\n', &format!(",round={round}\n")));
    let expected: String =
        expected.collect::<String>().lines().zip(0..).map(|(it, at)| format!("{at}:{it}\n")).collect();
    await_output(cli, "consume orders --exit --format %o:%k=%s,%h\\n", |out| out == expected);
    await_output(cli, "consume payments --exit", |out| out == "stopped committed\nkilled committed\n");
    assert_eq!(run(cli, "consume payments --exit --isolation read_uncommitted", "").lines().count(), 4);
    // In an old fixture, the ids of the completed transactions expire, and the open transactions time out.
    await_output(cli, "txn list --state ongoing,complete-abort", |out| out.lines().count() == ROUNDS.len());
    await_output(cli, "consume pending --exit --isolation read_uncommitted", |out| out == "stopped\nkilled\n");
    assert_eq!(run(cli, "consume pending --exit", ""), "");
    let has_offset = |offset| move |out: &str| rows(out).iter().any(|row| row[..3] == ["orders", "1", offset]);
    await_output(cli, "group describe billing", has_offset("6"));
    await_output(cli, "config get broker:1 log.cleaner.delete.retention.ms", |out| out.contains("12345678"));
    for round in ROUNDS {
        await_output(cli, &format!("group describe queue-{round}"), has_offset("5"));
        await_output(cli, &format!("config get topic:{round}"), |out| out.contains("cleanup.policy\tcompact"));
        await_output(cli, "user list", |out| out.contains(&format!("{round}\tSCRAM-SHA-512\t4096")));
        await_output(cli, "acl list", |out| out.contains(&format!("User:{round}\t*\tRead\tTopic\tPrefixed\tsecret-")));
    }
}

#[test]
fn released_clusters_start_with_their_data() {
    if let Some(release) = formats::recording() {
        record(&release.join(ARCHIVE));
    }
    for archive in &formats::released(ARCHIVE)[OUTDATED..] {
        start_and_verify(unpack(archive).path());
    }
}

#[test]
fn outdated_directories_are_refused_untouched() {
    for archive in &formats::released(ARCHIVE)[..OUTDATED] {
        let dir = unpack(archive);
        let node = dir.path().join("node-1");
        std::fs::set_permissions(node.join("metadata"), PermissionsExt::from_mode(0o755)).unwrap();
        let before = files(&node);
        for options in [options(), options().argument("--peer-listen=127.0.0.1:0").argument("--accept-loss")] {
            let failure = options.data_dir(&node).try_start(new_work_dir(), ANY_PORT).err().expect("the start fails");
            assert!(failure.stderr.contains("start Corelog 0.4.0 on it"), "{failure:?}");
            assert!(files(&node) == before, "{:?}", files(&node).keys());
        }
    }
}

/// The previous release leaves some older formats in place.
#[test]
#[ignore = "long tier"]
fn outdated_directories_are_upgraded_through_the_previous_release_long_tier() {
    for archive in &formats::released(ARCHIVE)[..OUTDATED] {
        let dir = unpack(archive);
        let (mut nodes, _) = start_with(dir.path(), options().binary(&previous_binary()));
        (1..=3).for_each(|id| assert!(nodes.node_mut(id).stop().success()));
        start_and_verify(dir.path());
    }
}

fn start_and_verify(dir: &Path) {
    let (nodes, cli) = start(dir);
    verify(&cli);
    run(&cli, "produce orders -p 1", "new\n");
    assert_eq!(run(&cli, "consume orders -p 1 --from 40 --count 1", ""), "new\n");
    let mut producer = Producer::new(&cli, "payments");
    producer.write("new");
    producer.end(true);
    await_output(&cli, "consume payments --exit", |out| out.ends_with("killed committed\nnew\n"));
    // A node that cannot read its data refetches it from the others, which would hide the incompatibility.
    for id in nodes.ids() {
        let log = nodes.node(id).stderr();
        assert!(!["corrupt", "repair", "ERROR"].iter().any(|word| log.contains(word)), "node {id}: {log}");
    }
}

/// Returns the mode and the contents of everything below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut found = BTreeMap::new();
    for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let mode = path.metadata().unwrap().permissions().mode();
        if path.is_dir() {
            found.extend(files(&path));
            found.insert(path, (mode, Vec::new()));
        } else {
            found.insert(path.clone(), (mode, std::fs::read(path).unwrap()));
        }
    }
    found
}

/// These files start with a magic number, a checksum and a version. Their other copy stays readable, but must not be used.
#[test]
fn newer_formats_are_refused_without_changing_the_data() {
    let archive = formats::released(ARCHIVE).pop().unwrap();
    for name in ["superblock-a", "shard-0/checkpoint-b", "metadata/snapshot-b"] {
        let dir = unpack(&archive);
        let node = dir.path().join("node-1");
        let mut bytes = std::fs::read(node.join(name)).unwrap();
        assert_ne!(bytes[0], 0, "the fixture's {name} was never written");
        let content_bytes = u64::from_le_bytes(bytes[24..32].try_into().unwrap()) as usize;
        let end = if name.starts_with("superblock") { 256 } else { 48 + content_bytes };
        bytes[8] = 99;
        let crc = crc32c::crc32c(&bytes[8..end]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        std::fs::write(node.join(name), bytes).unwrap();

        let before = files(&node);
        let options = options().data_dir(&node).argument("--peer-listen=127.0.0.1:0").argument("--accept-loss");
        let failure = options.try_start(new_work_dir(), ANY_PORT).err().expect(name);
        let expected = [&format!("{name}: unsupported format version 99")[..], "use the Corelog version that wrote it"];
        assert!(expected.iter().all(|text| failure.stderr.contains(text)), "{failure:?}");
        assert_eq!(failure.status.unwrap().code(), Some(1), "{failure:?}");
        let after = files(&node);
        // A start raises the incarnation, in the superblock and in its marker, before it reads the other files.
        let is_marker = |path: &Path| path.to_string_lossy().contains("/.incarnation.");
        let has_incarnation = |path: &Path| path.parent() == Some(&node) || is_marker(path);
        let is_exempt = |path: &Path| !name.starts_with("superblock") && has_incarnation(path);
        let changed: Vec<_> = before.keys().filter(|it| !is_exempt(it) && before.get(*it) != after.get(*it)).collect();
        assert!(changed.is_empty(), "{name}: {changed:?}");
    }
}
