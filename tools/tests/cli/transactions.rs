//! `corelog txn`, `corelog consume --isolation` and `corelog dump` on transactions.

use super::cluster::{Cluster, WAIT_MAX, rows, unique_name};
use corelog_client::call::{Call, Target};
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::groups::call_coordinator_of;
use corelog_harness::poll;
use corelog_wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use corelog_wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use corelog_wire::api::find_coordinator::TRANSACTION_KEY;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use nix::sys::signal::Signal;
use std::sync::Arc;

/// A transactional producer of partition 0, with transaction version 1.
pub(crate) struct Producer {
    driver: Driver,
    id: Arc<str>,
    topic: Arc<str>,
    coordinator: i32,
    identity: (i64, i16),
    sequence: i32,
}

impl Producer {
    pub(crate) fn new(cluster: &Cluster, topic: &str) -> Self {
        let mut driver =
            Driver::new(ClientConfig::new(cluster.bootstrap.split(',').map(|it| it.parse().unwrap()).collect()));
        let id: Arc<str> = unique_name("txn").into();
        let coordinator = std::cell::Cell::new(-1);
        let call = |broker| {
            coordinator.set(broker);
            let id = id.clone();
            let call = Call::new(ApiKey::InitProducerId, move |header| {
                let transactional_id = Some(&*id);
                let transaction_timeout_ms = 600_000;
                let request = InitProducerIdRequest { transactional_id, transaction_timeout_ms, ..Default::default() };
                encode_request(header, &request)
            });
            call.to(Target::Broker(broker))
        };
        let key = (TRANSACTION_KEY, &id);
        let read = |response: &corelog_client::connection::Response| response.decode::<InitProducerIdResponse>();
        let response = call_coordinator_of(&mut driver, key, WAIT_MAX, call, read, |it| it.error_code).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
        let identity = (response.producer_id, response.producer_epoch);
        Self { driver, id, topic: topic.into(), coordinator: coordinator.get(), identity, sequence: 0 }
    }

    fn add_partition(&mut self) -> ErrorCode {
        let id = self.id.clone();
        let topic = self.topic.clone();
        let (producer_id, producer_epoch) = self.identity;
        let call = Call::new(ApiKey::AddPartitionsToTxn, move |header| {
            let topics = [AddPartitionsToTxnTopic { name: &topic, partitions: (&[0]).into() }];
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: &id,
                v3_and_below_producer_id: producer_id,
                v3_and_below_producer_epoch: producer_epoch,
                v3_and_below_topics: (&topics).into(),
                ..Default::default()
            };
            encode_request(header, &request)
        });
        let response = self.driver.call(Call { version_max: 3, ..call.to(Target::Broker(self.coordinator)) }).unwrap();
        let response: AddPartitionsToTxnResponse<'_> = response.decode().unwrap();
        let topic = response.results_by_topic_v3_and_below.first().unwrap();
        topic.results_by_partition.first().unwrap().partition_error_code
    }

    pub(crate) fn write(&mut self, value: &str) {
        poll(WAIT_MAX, || self.add_partition().is_none().then_some(())).unwrap();
        let mut builder =
            BatchBuilder::new().producer(self.identity.0, self.identity.1, self.sequence).transactional(true);
        let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        builder.append(&NewRecord { timestamp, value: Some(value.as_bytes()), ..Default::default() });
        let batch = builder.build();
        let id = self.id.clone();
        let topic = self.topic.clone();
        let call = Call::new(ApiKey::Produce, move |header| {
            let partitions = [PartitionProduceData { index: 0, records: Some(&batch) }];
            let topics =
                [TopicProduceData { name: &topic, partition_data: (&partitions).into(), ..Default::default() }];
            let transactional_id = Some(&*id);
            let topic_data = (&topics).into();
            encode_request(header, &ProduceRequest { transactional_id, acks: -1, timeout_ms: 60_000, topic_data })
        });
        let call = Call { version_max: 11, ..call.to(Target::Leader(self.topic.clone(), 0)) };
        let response = self.driver.call(call).unwrap();
        let response: ProduceResponse<'_> = response.decode().unwrap();
        assert_eq!(
            response.responses.first().unwrap().partition_responses.first().unwrap().error_code,
            ErrorCode::NONE
        );
        self.sequence += 1;
    }

    pub(crate) fn end(&mut self, committed: bool) {
        let id = self.id.clone();
        let (producer_id, producer_epoch) = self.identity;
        let call = Call::new(ApiKey::EndTxn, move |header| {
            encode_request(header, &EndTxnRequest { transactional_id: &id, producer_id, producer_epoch, committed })
        });
        let response = self.driver.call(Call { version_max: 3, ..call.to(Target::Broker(self.coordinator)) }).unwrap();
        assert_eq!(response.decode::<EndTxnResponse>().unwrap().error_code, ErrorCode::NONE);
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

    let id = &*producer.id;
    let producer_id = &producer.identity.0.to_string()[..];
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
