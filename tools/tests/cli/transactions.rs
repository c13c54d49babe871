//! `corelog txn`, `corelog consume --isolation` and `corelog dump` on transactions.

use super::cluster::{Cluster, WAIT_MAX, rows, unique_name};
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::transactional_producer::{TransactionConfig, TransactionalProducer};
use corelog_wire::record_batch::NewRecord;
use nix::sys::signal::Signal;
use std::time::Duration;

/// A transactional producer of partition 0, with transaction version 1, that panics on errors.
pub(crate) struct Producer(TransactionalProducer<'static>);

impl Producer {
    pub(crate) fn new(cluster: &Cluster, topic: &str) -> Self {
        let bootstrap = cluster.bootstrap.split(',').map(|it| it.parse().unwrap()).collect();
        let config = TransactionConfig {
            transaction_timeout: Duration::from_secs(600),
            request_timeout: WAIT_MAX,
            ..TransactionConfig::new(&unique_name("txn"), topic)
        };
        Self(TransactionalProducer::start(Driver::new(ClientConfig::new(bootstrap)), config).unwrap())
    }

    pub(crate) fn write(&mut self, value: &str) {
        self.write_keyed(None, value, 0);
    }

    /// Writes a record whose timestamp is `skew_ms` ahead of the clock.
    pub(crate) fn write_keyed(&mut self, key: Option<&[u8]>, value: &str, skew_ms: i64) {
        let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + skew_ms;
        self.0.send([(0, NewRecord { timestamp, key, value: Some(value.as_bytes()), ..Default::default() })]).unwrap();
    }

    pub(crate) fn end(&mut self, is_commit: bool) {
        let result = if is_commit { self.0.commit() } else { self.0.abort() };
        result.unwrap();
    }

    /// Returns the error of a commit that must fail.
    pub(crate) fn commit_error(&mut self) -> String {
        self.0.commit().unwrap_err().to_string()
    }
}

#[test]
fn transactions_are_listed_consumed_aborted_and_dumped() {
    let mut cluster = Cluster::start();
    let topic = &unique_name("txn")[..];
    cluster.run_ok(&["topic", "create", topic, "--partitions", "2"]);
    let mut producer = Producer::new(&cluster, topic);
    for (value, is_commit) in [("committed", true), ("aborted", false)] {
        producer.write(value);
        producer.end(is_commit);
    }
    producer.write("open");
    cluster.run_ok_with(&["produce", topic, "--partition", "0"], b"plain\n");
    let consume = |isolation: &[&str]| cluster.run_ok(&[&["consume", topic, "--exit"], isolation].concat());
    assert_eq!(consume(&[]), "committed\n");
    assert_eq!(consume(&["--isolation", "read_uncommitted"]), "committed\naborted\nopen\nplain\n");

    let id = producer.0.id();
    let producer_id = &producer.0.producer_id().to_string()[..];
    let listed = cluster.run_ok(&["txn", "list", "--state", "ongoing"]);
    assert!(rows(&listed).iter().any(|row| row[..3] == [id, "Ongoing", producer_id]), "{listed}");
    assert!(!cluster.run_ok(&["txn", "list", "--state", "complete-commit"]).contains(id));
    let described = cluster.json(&["txn", "describe", id]);
    assert_eq!((&described["state"], &described["timeoutMs"]), (&"Ongoing".into(), &600_000.into()));
    assert_eq!(described["partitions"], serde_json::json!([{ "topic": topic, "partition": 0 }]));
    cluster.assert_fails(&["txn", "describe", "missing"], 1, "transactional id missing does not exist");
    let open = cluster.run_ok(&["txn", "describe", "--topic", topic]);
    assert!(matches!(&rows(&open)[..], [row] if row[..3] == ["0", "4", producer_id]), "{open}");

    let abort = |partition, offset| ["txn", "abort", "--topic", topic, "-p", partition, "--start-offset", offset];
    cluster.assert_fails(&abort("0", "2"), 1, "no open transaction starts at offset 2");
    cluster.assert_fails(&abort("2", "4"), 1, "has no partition 2");
    assert_eq!(cluster.run_ok(&abort("0", "4")), open);
    assert_eq!(cluster.run_ok(&["txn", "describe", "--topic", topic]), "");
    assert_eq!(consume(&["--isolation", "read_committed"]), "committed\nplain\n");

    let Some((broker, dir)) = cluster.broker.take() else { return };
    assert_eq!(broker.stop(Signal::SIGTERM).0, Some(0));
    let dump = |extension| {
        let path = dir.path().join(format!("data/topics/{topic}-0/{:020}.{extension}", 0));
        cluster.run_ok(&["dump", path.to_str().unwrap()])
    };
    let log = dump("log");
    let index = dump("txnindex");
    assert_eq!((log.matches("commit marker").count(), log.matches("abort marker").count()), (1, 2), "{log}");
    assert!(
        index.contains("offsets 2 to 3, last stable offset 4") && index.contains("2 aborted transactions"),
        "{index}"
    );
}
