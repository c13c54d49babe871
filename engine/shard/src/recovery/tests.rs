//! Recovery tests on an in-memory disk.

use alloc::string::ToString;

use corelog_metadata::MetadataImage;

use super::*;
use crate::server::testing::{TestBroker, batch};

const VALUE: &str = "acknowledged value";

/// Produces one record, shuts down cleanly, applies `tamper` to each journal file and recovers with `--accept-loss`.
/// Returns the log end offset and the increase of the leader epoch.
fn recover_accepting_loss(tamper: impl Fn(&mut [u8])) -> (i64, i32) {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    host.produce("t", 1, &batch(&[VALUE]));
    let epoch = |image: &MetadataImage| image.topic_by_name("t").unwrap().partitions()[0].leader_epoch.0;
    let epoch_before = epoch(host.image());
    host.shut_down();
    for path in host.paths().filter(|path| path.starts_with("shard-0/journal-")) {
        host.edit_file(&path, |bytes| tamper(bytes));
    }
    let options = StartOptions {
        now: host.now,
        seed: 1,
        entropy: [9; 32],
        cluster_id: [0; 16],
        directory_id: [0; 16],
        advertised: [("localhost".to_string(), 9092)].into(),
        shards: 1,
        accept_loss: true,
        is_joining: false,
        initial_voters: Vec::new(),
        force_new_quorum: false,
    };
    let config = host.config().clone();
    let (parts, _) = recover(&mut host.disk_after_exit(), config, &options).unwrap();
    let log_end = parts.logs[0].1.iter().next().unwrap().log_end();
    (log_end.0, epoch(parts.metadata.image()) - epoch_before)
}

#[test]
fn accepted_loss_after_clean_shutdown_bumps_leader_epoch() {
    let corrupt_record = |file: &mut [u8]| {
        while let Some(at) = file.windows(VALUE.len()).position(|bytes| bytes == VALUE.as_bytes()) {
            file[at] ^= 1;
        }
    };
    assert_eq!(recover_accepting_loss(corrupt_record), (0, 1), "offset 0 must not be reused in the same epoch");
}

#[test]
fn accept_loss_without_loss_keeps_leader_epoch() {
    assert_eq!(recover_accepting_loss(|_| {}), (1, 0));
}

/// Counts the partition files synced individually by the first restart after topic creation.
fn synced_files(partitions: i32) -> usize {
    let mut host = TestBroker::new();
    host.create_topic("new", partitions, &[]);
    host.produce("new", partitions, &batch(&["a"]));
    host.restart();
    assert!(host.logs().iter().all(|p| p.has_dir()));
    host.synced_segment_files()
}

#[test]
fn new_partition_dirs_are_synced_in_one_batch() {
    assert_eq!((synced_files(1), synced_files(40)), (0, 0));
}
