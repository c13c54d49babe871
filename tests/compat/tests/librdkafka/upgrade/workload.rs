//! All clients that run throughout an upgrade.

use corelog_tests::harness::cluster_client::ClusterClient;

use super::corelog;
use super::queue::{self, Queue};
use super::transactions::{self, Transactions};
use crate::cluster_faults::PARTITIONS;
use crate::cluster_faults::history::History;
use crate::cluster_faults::load::{self, Load, Timeouts};

/// The topic of the idempotent producer, which a consumer group and a share group read.
pub(super) const TOPIC: &str = "load";

pub(super) struct Workload {
    pub(super) history: History,
    transactions: [Transactions; 2],
    queue: Queue,
    bootstrap: String,
    producers: Vec<Load>,
    _consumers: [Load; 2],
}

impl Workload {
    /// Creates the topics and starts the clients.
    pub(super) fn start(bootstrap: &str, replicas: i16) -> Self {
        let history = History::new(TOPIC);
        let transactions = ["transactions-1", "transactions-2"].map(Transactions::new);
        let queue = Queue::default();

        let mut client = ClusterClient::new(bootstrap);
        client.create_topic(TOPIC, PARTITIONS, replicas);
        for Transactions { topic, .. } in &transactions {
            client.create_topic(topic, transactions::PARTITIONS, replicas);
        }
        corelog(bootstrap, &format!("config set group:{} share.auto.offset.reset=earliest", queue::GROUP), "").unwrap();

        let producers = vec![
            load::librdkafka_producer(bootstrap, Timeouts::Short, &history),
            transactions[0].run_version_1(bootstrap),
            transactions[1].run_version_2(bootstrap),
        ];
        let consumers = [load::librdkafka_consumer(bootstrap, Timeouts::Short, &history), queue.run(bootstrap, TOPIC)];
        Self { history, transactions, queue, bootstrap: bootstrap.to_owned(), producers, _consumers: consumers }
    }

    /// Waits until every client has made progress.
    pub(super) fn wait_for_progress(&self) {
        self.history.wait_for_progress();
        for transactions in &self.transactions {
            transactions.wait_for_progress();
        }
        self.queue.wait_for_progress();
    }

    /// Stops the producers, and compares the logs with the observations of the clients.
    pub(super) fn verify(&mut self) {
        self.producers.clear();
        self.history.wait_until_consumed();

        let mut client = ClusterClient::new(&self.bootstrap);
        self.history.check_commits(&mut client);
        let records = self.history.check_log(&mut client);
        self.queue.check(records);
        let transactions = self.transactions.each_ref().map(|it| it.check_log(&self.bootstrap));
        println!("{records} records and {transactions:?} transactions verified");
    }
}
