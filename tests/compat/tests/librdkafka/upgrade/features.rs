//! The features that depend on the peer version of all nodes. The previous release has them, so they work throughout.

use corelog_tests::harness::wait_until;

use super::corelog;

/// Uses each feature on a new topic.
pub(super) fn check_working(bootstrap: &str, replicas: i16, round: i64) {
    let run = |line: &str, input: &str| corelog(bootstrap, line, input).unwrap();
    let create = |rest: &str| run(&format!("topic create --replication-factor {replicas} {rest}"), "");

    create(&format!("keyed-{round} --partitions 2 --config corelog.key.partitioner=murmur2,crc32,fnv1a"));
    let records: String = (0..50).map(|key| format!("{key}=value\n")).collect();
    run(&format!("produce keyed-{round} -k ="), &records);

    // The broker changes the config with a metadata record of peer version 4.
    wait_until("the records have ruled out the other partitioners", || {
        let configs = run(&format!("config get topic:keyed-{round}"), "");
        configs.contains("murmur2") && !configs.contains("crc32") && !configs.contains("fnv1a")
    });
}
