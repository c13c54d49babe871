//! A tiered topic, whose objects both releases write and read.

use std::path::Path;

use corelog_tests::harness::broker::Options;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use serde_json::Value;

use super::corelog;

const TOPIC: &str = "tiered";
/// Each node of a cluster leads one.
const PARTITIONS: i32 = 3;

pub(super) fn configure(options: Options, store: &Path) -> Options {
    options
        .set("remote.log.storage.system.enable", "true")
        .set("corelog.remote.storage.url", &format!("file://{}", store.display()))
        .set("remote.log.manager.task.interval.ms", "500")
}

pub(super) fn create(bootstrap: &str, replicas: i16) {
    let command = format!(
        "topic create {TOPIC} --partitions {PARTITIONS} --replication-factor {replicas} --config remote.storage.enable=true \
         --config local.retention.bytes=0 --config corelog.remote.upload.interval.ms=100"
    );
    corelog(bootstrap, &command, "").unwrap();
}

/// Appends the record at `offset` to each partition, and then reads all records from the store.
pub(super) fn append_and_check(bootstrap: &str, offset: i64) {
    let mut client = ClusterClient::new(bootstrap);
    for partition in 0..PARTITIONS {
        client.produce(TOPIC, partition, &[offset.to_string()]);
    }

    wait_until("the records are only in the store", || {
        let Ok(json) = corelog(bootstrap, &format!("cluster log-dirs --topic {TOPIC} --json"), "") else {
            return false;
        };
        serde_json::from_str::<Vec<Value>>(&json).unwrap().iter().all(|entry| entry["bytes"] == 0)
    });

    let expected: Vec<_> = (0..=offset).map(|offset| offset.to_string()).collect();
    for partition in 0..PARTITIONS {
        assert_eq!(client.read(TOPIC, partition, expected.len()), expected);
    }
}
