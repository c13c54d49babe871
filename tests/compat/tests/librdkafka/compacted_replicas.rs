//! Replicas of a compacted partition agree, whichever log they were copied from and however long the copy took.

use std::fs;
use std::time::Duration;

use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::Call;
use corelog_client::cluster_admin;
use corelog_tests::harness::broker::Options;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, wait_until};
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::api_key::ApiKey;
use corelog_wire::frame::encode_request;
use nix::sys::signal::Signal;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

const TOPIC: &str = "compacted";
const SEGMENT_BYTES: usize = 16_384;
const DELETE_RETENTION: Duration = Duration::from_millis(100);

/// A record's key and value.
type Record = (String, Option<String>);

/// Fails the test if a record is not delivered.
struct Checked;

type CheckedProducer = BaseProducer<Checked>;

impl ClientContext for Checked {}

impl ProducerContext for Checked {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            panic!("{error}");
        }
    }
}

/// Three nodes and one partition. Only node 1 compacts, so the others keep their logs as they received them.
struct Fixture {
    cluster: Cluster,
    /// The number of values written to the key `churn`.
    churned: usize,
}

impl Fixture {
    /// Creates the partition on `replicas`, the first of which leads. Compaction starts with [`Self::compact`].
    fn start(replicas: &[i32], options: Options) -> Self {
        let options = options
            .set("corelog.segment.bytes.min", "4096")
            .set("log.cleaner.backoff.ms", "100")
            .set("transaction.state.log.num.partitions", "1");
        let mut cluster = Cluster::new(3, options);
        for id in 1..=3 {
            cluster.spawn(id, cluster.options(id).set("log.cleaner.enable", &(id == 1).to_string()));
        }
        cluster.wait_ready();
        let fixture = Self { cluster, churned: 0 };

        let mut client = fixture.admin(1);
        client.wait_for_brokers(&[1, 2, 3]);
        client.wait_for_voters(&[1, 2, 3]);
        let configs = [
            ("segment.bytes", SEGMENT_BYTES.to_string()),
            ("delete.retention.ms", DELETE_RETENTION.as_millis().to_string()),
            ("min.cleanable.dirty.ratio", "0.01".to_owned()),
            ("min.insync.replicas", "1".to_owned()),
            ("leader.replication.throttled.replicas", "*".to_owned()),
        ];
        let configs = configs.map(|(name, value)| (name.to_owned(), value)).into();
        let topic = NewTopic { name: TOPIC.to_owned(), partitions: Some(1), replication_factor: Some(1), configs };
        let response = client.0.call(admin::create_topics(vec![topic], false)).unwrap();
        assert_eq!(admin::decode_create_topics(&response).unwrap()[0].result, Ok(()));
        client.wait_in_sync(TOPIC, 1);

        fixture.reassign(replicas);
        fixture.wait_in_sync(replicas[0], replicas);
        fixture.elect(replicas[0]);
        fixture
    }

    fn admin(&self, node: i32) -> ClusterClient {
        ClusterClient::new(&self.cluster.address(node).to_string())
    }

    fn configure(&self, kind: i8, resource: &str, key: &str, value: &str) {
        let change = ConfigChange { name: key.to_owned(), operation: SET_OPERATION, value: Some(value.to_owned()) };
        let call = admin::alter_configs(vec![(Resource { kind, name: resource.to_owned() }, vec![change])], false);
        let response = self.admin(1).0.call(call).unwrap();
        assert_eq!(admin::decode_alter_configs(&response).unwrap()[0].1, Ok(()));
    }

    fn throttle(&self, bytes_per_second: u64) {
        self.configure(BROKER_RESOURCE, "", "leader.replication.throttled.rate", &bytes_per_second.to_string());
    }

    /// Reassigns the partition. Unlike [`cluster_admin::reassign`], this may change the replication factor.
    fn reassign(&self, replicas: &[i32]) {
        let replicas = replicas.to_vec();
        let call = Call::new(ApiKey::AlterPartitionReassignments, move |header| {
            let partitions = [ReassignablePartition { partition_index: 0, replicas: Some((&replicas).into()) }];
            let topics = [ReassignableTopic { name: TOPIC, partitions: (&partitions).into() }];
            let request = AlterPartitionReassignmentsRequest {
                timeout_ms: 60_000,
                allow_replication_factor_change: true,
                topics: (&topics).into(),
            };
            encode_request(header, &request)
        });
        let response = self.admin(1).0.call(call).unwrap();
        assert_eq!(cluster_admin::decode_reassign(&response).unwrap(), Ok(()));
    }

    /// Waits until the ISR is `isr`, according to `node`.
    fn wait_in_sync(&self, node: i32, isr: &[i32]) {
        self.admin(node).wait_for_partitions(TOPIC, |it| {
            it.leader.is_some() && it.isr.len() == isr.len() && isr.iter().all(|id| it.isr.contains(id))
        });
    }

    /// Elects the first replica, which is `node`.
    fn elect(&self, node: i32) {
        let mut client = self.admin(node);
        client.wait_for_partitions(TOPIC, |it| it.replicas[0] == node && it.isr.contains(&node));
        let response = client.0.call(cluster_admin::elect_preferred_leaders(vec![(TOPIC.to_owned(), 0)])).unwrap();
        assert_eq!(cluster_admin::decode_elect_leaders(&response).unwrap(), Ok(()));
        client.wait_for_partitions(TOPIC, |it| it.leader == Some(node));
    }

    /// Pauses a node, and waits until the signal has reached all its threads.
    fn pause(&self, node: i32) {
        let node = self.cluster.node(node);
        node.signal(Signal::SIGSTOP);
        wait_until("the pause", || {
            let mut threads = fs::read_dir(format!("/proc/{}/task", node.process_id())).unwrap();
            threads.all(|thread| {
                let status = fs::read_to_string(thread.unwrap().path().join("status"));
                status.is_ok_and(|status| status.contains("State:\tT"))
            })
        });
    }

    fn config(&self, node: i32) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.address(node).to_string());
        config
    }

    fn producer(&self, node: i32, acks: &str) -> CheckedProducer {
        self.config(node).set("acks", acks).set("linger.ms", "0").create_with_context(Checked).unwrap()
    }

    /// Reads the whole partition with `read_committed`, from `leader`.
    fn read(&self, leader: i32) -> Vec<Record> {
        let mut config = self.config(leader);
        config.set("group.id", "unused").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
        config.set("isolation.level", "read_committed").set("fetch.wait.max.ms", "10");
        let consumer: BaseConsumer = config.create().unwrap();
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset(TOPIC, 0, Offset::Beginning).unwrap();
        consumer.assign(&assignment).unwrap();

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        let mut records = Vec::new();
        wait_until("the end of the partition", || {
            loop {
                match consumer.poll(Duration::from_millis(100)) {
                    Some(Ok(message)) => records.push((text(message.key().unwrap()), message.payload().map(text))),
                    Some(Err(KafkaError::PartitionEOF(_))) => return true,
                    // The client reports stopped nodes, and continues.
                    Some(Err(_)) | None => return false,
                }
            }
        });
        records
    }

    /// Has node 1, which must lead, compact everything written so far `rounds` times, `delete.retention.ms` apart.
    fn compact(&mut self, rounds: usize) {
        self.configure(TOPIC_RESOURCE, TOPIC, "cleanup.policy", "compact");
        let producer = self.producer(1, "all");
        for _ in 0..rounds {
            // Each value fills a segment. The second replaces the first, and the third closes the second's segment.
            let first = self.churned.to_string();
            for _ in 0..3 {
                send(&producer, "churn", Some(&format!("{:<1$}", self.churned, SEGMENT_BYTES * 3 / 4)));
                self.churned += 1;
            }
            wait_until("a round of compaction", || self.read(1).iter().all(|it| it.1.as_ref() != Some(&first)));
            std::thread::sleep(DELETE_RETENTION);
        }
    }

    /// Writes the key `deleted` and opens a transaction. Returns the transaction's producer.
    fn write_doomed_records(&self) -> CheckedProducer {
        send(&self.producer(1, "all"), "deleted", Some("old"));
        let mut config = self.config(1);
        config.set("transactional.id", "t").set("transaction.timeout.ms", "600000");
        let producer: CheckedProducer = config.create_with_context(Checked).unwrap();
        producer.init_transactions(WAIT_MAX).unwrap();
        producer.begin_transaction().unwrap();
        send(&producer, "aborted", Some("never"));
        producer
    }

    /// Deletes the key and aborts the transaction. The producer then commits another one, which would take in the
    /// aborted record on a replica that lacks the first marker.
    fn delete_and_abort(&self, transactional: &CheckedProducer) {
        send(&self.producer(1, "all"), "deleted", None);
        transactional.abort_transaction(WAIT_MAX).unwrap();
        transactional.begin_transaction().unwrap();
        send(transactional, "committed", Some("yes"));
        transactional.commit_transaction(WAIT_MAX).unwrap();
    }

    /// Asserts that `leader` serves the outcome of [`Self::delete_and_abort`].
    fn assert_deleted_and_aborted(&self, leader: i32) {
        let records = self.read(leader);
        let found = ["deleted", "aborted", "committed"].map(|key| latest(&records, key));
        assert_eq!(found, [None, None, Some("yes")]);
    }
}

/// Produces one batch and waits for its delivery.
fn send(producer: &CheckedProducer, key: &str, value: Option<&str>) {
    let mut record: BaseRecord<'_, str, str> = BaseRecord::to(TOPIC).key(key);
    record.payload = value;
    producer.send(record).map_err(|(error, _)| error).unwrap();
    producer.flush(WAIT_MAX).unwrap();
}

fn latest<'a>(records: &'a [Record], key: &str) -> Option<&'a str> {
    records.iter().rfind(|record| record.0 == key)?.1.as_deref()
}

#[test]
fn diverged_replica_discards_its_record_when_the_leader_has_copied_a_compacted_log() {
    let mut fixture = Fixture::start(&[3, 1], Cluster::small());
    send(&fixture.producer(3, "all"), "kept", Some("yes"));
    let producer = fixture.producer(3, "1");
    send(&producer, "before", Some("the pause"));
    wait_until("the commit", || fixture.read(3).len() == 2);

    // Node 1 never reads the record from its socket. It stays in the ISR, since there is no quorum while it is dead.
    fixture.pause(1);
    send(&producer, "lost", Some("only on node 3"));
    drop(producer);
    fixture.cluster.node_mut(3).kill();
    fixture.cluster.node_mut(1).kill();
    fixture.cluster.restart(1);
    fixture.admin(1).wait_for_partitions(TOPIC, |it| it.leader == Some(1));

    // The first batch of node 1's epoch disappears, and node 2 copies the gap. The gap must also count after a restart.
    fixture.compact(1);
    fixture.reassign(&[2, 1, 3]);
    fixture.wait_in_sync(1, &[1, 2]);
    fixture.cluster.node_mut(2).kill();
    fixture.cluster.restart(2);
    fixture.elect(2);
    let expected = fixture.read(2);
    assert_eq!([latest(&expected, "kept"), latest(&expected, "lost")], [Some("yes"), None]);

    fixture.cluster.restart(3);
    fixture.wait_in_sync(3, &[1, 2, 3]);
    fixture.reassign(&[3, 2, 1]);
    fixture.elect(3);
    assert_eq!(fixture.read(3), expected);
}

#[test]
fn throttled_replica_gets_the_tombstone_and_the_marker_without_starting_over() {
    let mut fixture = Fixture::start(&[1, 2], Cluster::small());
    let transactional = fixture.write_doomed_records();

    // A new replica copies the doomed records, and then stalls at a batch that overdraws the throttle.
    let producer = fixture.producer(1, "all");
    for key in ["large-1", "large-2"] {
        send(&producer, key, Some(&format!("{:<1$}", "x", SEGMENT_BYTES * 3 / 4)));
    }
    fixture.delete_and_abort(&transactional);
    fixture.throttle(100);
    fixture.reassign(&[3, 1, 2]);
    let mut client = fixture.admin(3);
    wait_until("the start of the copy", || {
        let response = client.0.call(admin::describe_log_dirs(3)).unwrap();
        let directories = admin::decode_describe_log_dirs(&response).unwrap().unwrap();
        directories[0].replicas.iter().any(|it| it.topic == TOPIC && it.bytes > SEGMENT_BYTES as i64 / 2)
    });

    // A marker expires in the third round at the earliest.
    fixture.compact(4);
    fixture.throttle(1 << 30);
    fixture.elect(3);
    fixture.assert_deleted_and_aborted(3);
    assert!(!fixture.cluster.node(3).stderr().contains("again from offset"), "the copy was restarted");

    // The tombstone is retained only for as long as the copy takes.
    fixture.reassign(&[1, 2, 3]);
    fixture.elect(1);
    fixture.compact(1);
    assert!(fixture.read(1).iter().all(|record| record.0 != "deleted"));
}

#[test]
fn offline_replica_starts_over_when_the_leader_has_copied_a_log_without_the_tombstone_and_the_marker() {
    // This setting limits the time for which a leader retains tombstones for an absent replica.
    let mut fixture = Fixture::start(&[1, 2], Cluster::small().set("replica.lag.time.max.ms", "1000"));
    let transactional = fixture.write_doomed_records();
    assert!(fixture.cluster.node_mut(2).stop().success());
    fixture.delete_and_abort(&transactional);

    // An absent replica does not hold back compaction for long.
    wait_until("the removal of the tombstone", || {
        fixture.compact(1);
        fixture.read(1).iter().all(|record| record.0 != "deleted")
    });
    fixture.compact(1);
    fixture.reassign(&[3, 1, 2]);
    fixture.elect(3);

    fixture.cluster.restart(2);
    fixture.wait_in_sync(2, &[1, 2, 3]);
    fixture.reassign(&[2, 3, 1]);
    fixture.elect(2);
    fixture.assert_deleted_and_aborted(2);
}
