//! The commands around an adoption and an export. `tests/storage/adoption.rs` tests the conversions themselves.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_tests::harness::broker::{Options, binary, copy_dir, new_work_dir};
use corelog_tests::harness::client::{Client, batch_of_size};
use corelog_wire::error_code::ErrorCode;

/// Runs a command with a `server.properties` in `dir`. Returns whether it succeeded, and its output.
fn run(arguments: &[&str], dir: &Path, settings: &str) -> (bool, String) {
    let config = dir.join("server.properties");
    fs::write(&config, format!("node.id=1\ncontroller.listener.names=CONTROLLER\n{settings}")).unwrap();
    let output = Command::new(binary()).args(arguments).arg("--config").arg(config).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Returns the change time of everything under `path`, in seconds and nanoseconds.
fn change_times(path: &Path) -> BTreeMap<PathBuf, (i64, i64)> {
    let metadata = path.symlink_metadata().unwrap();
    let mut times = BTreeMap::from([(path.to_owned(), (metadata.ctime(), metadata.ctime_nsec()))]);
    if metadata.is_dir() {
        times.extend(path.read_dir().unwrap().flat_map(|entry| change_times(&entry.unwrap().path())));
    }
    times
}

#[test]
fn an_unmounted_volume_is_not_adopted() {
    let mount_point = new_work_dir();
    for dir in [mount_point.path().to_owned(), mount_point.path().join("data")] {
        let options = Options::new().argument("--adopt").set("log.dirs", dir.to_str().unwrap());
        let failure = options.try_start(new_work_dir(), "127.0.0.1:0".parse().unwrap()).err().unwrap();
        assert!(failure.stderr.contains("check log.dirs and the mounts"), "{failure:?}");
        assert_eq!(mount_point.path().read_dir().unwrap().count(), 0);
    }
}

#[test]
fn a_dry_run_of_the_export_changes_nothing() {
    let root = new_work_dir();
    let dirs = |parent: &str| format!("{0}/{parent}/a,{0}/{parent}/b", root.path().display());
    let options = Options::new().argument("--memory=256M").cores(2).set("corelog.journal.file.bytes", "4194304");
    let mut broker = options.set("node.id", "1").set("log.dirs", &dirs("old")).start();
    let mut client = Client::connect(broker.address()).unwrap();
    assert_eq!(client.create_topic("t", 4).unwrap(), ErrorCode::NONE);
    assert_eq!(client.produce_to_all("t", 4, &batch_of_size(10_000)).unwrap(), [ErrorCode::NONE; 4]);
    broker.kill();

    // A start would now update the link between the directories.
    let moved = root.path().join("new");
    fs::rename(root.path().join("old"), &moved).unwrap();
    let before = change_times(&moved);

    let settings =
        format!("listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs={}\nmetadata.log.dir={}/c", dirs("new"), moved.display());
    let (is_success, output) = run(&["export", "--to-kafka", "--dry-run"], root.path(), &settings);
    assert!(is_success && output.contains("can be exported"), "{output}");
    assert_eq!(change_times(&moved), before);
}

#[test]
fn a_blocked_export_keeps_the_shards() {
    let root = new_work_dir();
    let data = root.path().join("data");
    Options::new().cores(2).set("node.id", "1").set("log.dirs", data.to_str().unwrap()).start().kill();

    let config = root.path().join("without-controller.properties");
    let settings = format!("node.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs={}", data.display());
    fs::write(&config, settings).unwrap();
    let output = Command::new(binary()).args(["export", "--to-kafka", "--config"]).arg(&config).output().unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && stdout.contains("controller.listener.names"), "{output:?}");
    assert!(data.join("shard-1").is_dir());
}

#[test]
fn another_user_cannot_export() {
    let root = new_work_dir();
    let data = root.path().join("data");
    Options::new().cores(1).set("node.id", "1").set("log.dirs", data.to_str().unwrap()).start().kill();

    // Only root can give a file away. Other users link to one of root's.
    let superblock = data.join("superblock-a");
    if nix::unistd::geteuid().is_root() {
        chown(&superblock, Some(65_534), None).unwrap();
    } else {
        fs::remove_file(&superblock).unwrap();
        symlink("/dev/null", &superblock).unwrap();
    }
    let before = change_times(&data);

    let settings = format!("listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs={}", data.display());
    let (is_success, output) = run(&["export", "--to-kafka"], root.path(), &settings);
    assert!(!is_success && output.contains("run the export as that user"), "{output}");
    assert_eq!(change_times(&data), before);
}

#[test]
fn the_check_refuses_a_removed_listener_and_an_unusable_store() {
    let root = new_work_dir();
    let data = root.path().join("data");
    copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("formats/kafka-4.4-migrated"), &data).unwrap();

    let listeners = "listeners=PLAINTEXT://127.0.0.1:9092,SSL://127.0.0.1:9094";
    let settings = format!("{listeners}\nssl.keystore.location={0}/missing\nlog.dirs={0}", data.display());
    let (is_success, output) = run(&["check", "--cores", "1"], root.path(), &settings);
    assert!(!is_success && output.contains("BLOCKED  the dynamic broker config listeners differs"), "{output}");
    assert!(output.contains("BLOCKED  Corelog cannot use the TLS settings"), "{output}");
}
