//! Transactional producers of both protocol versions. Each transaction writes its number to every partition.

use std::collections::BTreeSet;
use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corelog_client::transactional_producer::{TransactionConfig, TransactionVersion, TransactionalProducer};
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, poll, wait_until};
use corelog_wire::record_batch::NewRecord;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::cluster_faults::load::{Load, librdkafka_config};

pub(super) const PARTITIONS: i32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

enum Outcome {
    Committed,
    Aborted,
    /// The commit failed, but may have taken effect.
    Unknown,
}

/// The outcomes of the transactions on one topic, by number. Clones share them.
#[derive(Clone)]
pub(super) struct Transactions {
    /// The topic, which is also the transactional id.
    pub(super) topic: &'static str,
    outcomes: Arc<Mutex<Vec<Outcome>>>,
}

impl Transactions {
    pub(super) fn new(topic: &'static str) -> Self {
        Self { topic, outcomes: Arc::default() }
    }

    /// Runs librdkafka, which uses transaction version 1.
    pub(super) fn run_version_1(&self, bootstrap: &str) -> Load {
        let settings = vec![("transactional.id", self.topic), ("reconnect.backoff.max.ms", "500")];
        let producer: BaseProducer = librdkafka_config(bootstrap, settings).create().unwrap();
        let topic = self.topic;
        producer.init_transactions(WAIT_MAX).unwrap();

        self.run(move |value, should_commit| {
            producer.begin_transaction().unwrap();
            for partition in 0..PARTITIONS {
                // If this fails, so does the commit.
                let _ = producer.send(BaseRecord::<(), str>::to(topic).payload(value).partition(partition));
            }
            producer.flush(WAIT_MAX).unwrap();

            if should_commit && end(|| producer.commit_transaction(WAIT_MAX)) {
                return Outcome::Committed;
            }
            assert!(end(|| producer.abort_transaction(WAIT_MAX)));
            Outcome::Aborted
        })
    }

    /// Runs Corelog's client with transaction version 2 (KIP-890), which the Java client uses too.
    pub(super) fn run_version_2(&self, bootstrap: &str) -> Load {
        let bootstrap = bootstrap.to_owned();
        let config =
            TransactionConfig { version: TransactionVersion::V2, ..TransactionConfig::new(self.topic, self.topic) };
        let start = move || TransactionalProducer::start(ClusterClient::new(&bootstrap).0, config.clone()).ok();
        let mut working = None;

        self.run(move |value, should_commit| {
            // After an error, the next producer aborts any open transaction.
            let mut producer = working.take().or_else(|| poll(WAIT_MAX, &start)).expect("a producer starts");

            let record = || NewRecord { timestamp: -1, key: None, value: Some(value.as_bytes()), headers: &[] };
            if producer.send((0..PARTITIONS).map(|partition| (partition, record()))).is_err() {
                return Outcome::Aborted;
            }
            if !should_commit {
                working = producer.abort().is_ok().then_some(producer);
                return Outcome::Aborted;
            }
            if producer.commit().is_err() {
                return Outcome::Unknown;
            }

            working = Some(producer);
            Outcome::Committed
        })
    }

    /// Calls `transact` with each number, and with `false` for every third transaction, which must be aborted.
    fn run(&self, mut transact: impl FnMut(&str, bool) -> Outcome + Send + 'static) -> Load {
        let outcomes = self.outcomes.clone();
        Load::spawn(move |stop| {
            for number in 0_usize.. {
                let outcome = transact(&number.to_string(), number % 3 != 1);
                // Stopping only after a commit leaves no transaction open.
                let may_stop = matches!(outcome, Outcome::Committed);
                outcomes.lock().unwrap().push(outcome);

                if may_stop && stop.try_recv() == Err(TryRecvError::Disconnected) {
                    return;
                }
                std::thread::sleep(PAUSE);
            }
        })
    }

    fn committed(&self) -> BTreeSet<usize> {
        let outcomes = self.outcomes.lock().unwrap();
        (0..outcomes.len()).filter(|number| matches!(outcomes[*number], Outcome::Committed)).collect()
    }

    /// Waits until a transaction that begins after this call is committed.
    pub(super) fn wait_for_progress(&self) {
        let before = self.committed().len();
        wait_until(&format!("{} has a new commit", self.topic), || self.committed().len() >= before + 2);
    }

    /// Checks that `read_committed` yields the same transactions in every partition: each committed one once and in order,
    /// and no aborted one. Returns their count. The producer must have stopped.
    pub(super) fn check_log(&self, bootstrap: &str) -> usize {
        let committed = self.committed();
        let logs = self.read_until(bootstrap, *committed.last().unwrap());
        let topic = self.topic;
        let log = &logs[0];

        assert!(logs.iter().all(|other| other == log), "the partitions of {topic} differ: {logs:?}");
        assert!(log.is_sorted_by(|a, b| a < b), "{topic} has duplicated or reordered transactions: {log:?}");
        let outcomes = self.outcomes.lock().unwrap();
        let certain = log.iter().filter(|number| !matches!(outcomes[**number], Outcome::Unknown));
        assert!(certain.eq(&committed), "{topic} has {log:?}, but {committed:?} were committed");
        log.len()
    }

    /// Reads the committed records of each partition up to transaction `last`.
    fn read_until(&self, bootstrap: &str, last: usize) -> Vec<Vec<usize>> {
        let settings = vec![("group.id", "reader"), ("isolation.level", "read_committed")];
        let consumer: BaseConsumer = librdkafka_config(bootstrap, settings).create().unwrap();
        let mut partitions = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            partitions.add_partition_offset(self.topic, partition, Offset::Beginning).unwrap();
        }
        consumer.assign(&partitions).unwrap();

        let mut logs = vec![Vec::new(); PARTITIONS as usize];
        wait_until(&format!("transaction {last} of {} is read", self.topic), || {
            while let Some(Ok(message)) = consumer.poll(PAUSE) {
                let number = message.payload_view::<str>().unwrap().unwrap().parse().unwrap();
                logs[message.partition() as usize].push(number);
            }
            logs.iter().all(|log| log.contains(&last))
        });
        logs
    }
}

/// Repeats a commit or an abort as librdkafka asks. Returns `false` if the transaction must be aborted instead.
fn end(call: impl Fn() -> KafkaResult<()>) -> bool {
    let result = poll(WAIT_MAX, || match call() {
        Ok(()) => Some(true),
        Err(KafkaError::Transaction(error)) if error.txn_requires_abort() => Some(false),
        Err(KafkaError::Transaction(error)) if error.is_retriable() => None,
        Err(error) => panic!("the producer failed: {error}"),
    });
    result.expect("the transaction ends")
}
