//! InitProducerId handler tests.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec;

use corelog_metadata::ids::{LeaderEpoch, PartitionIndex, TopicId};
use corelog_metadata::remote::RemoteRecord;
use corelog_wire::api_key::ApiKey;

use super::*;
use crate::server::testing::{TestBroker, decode};

const IDEMPOTENT: InitProducerIdRequest<'_> =
    InitProducerIdRequest { transactional_id: None, transaction_timeout_ms: 0, producer_id: -1, producer_epoch: -1 };

fn response(version: i16, reply: &[u8]) -> (ErrorCode, i64, i16) {
    let response: InitProducerIdResponse = decode(ApiKey::InitProducerId, version, reply);
    (response.error_code, response.producer_id, response.producer_epoch)
}

#[test]
fn ids_wait_for_their_block_and_are_unique() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    let mut seen = BTreeSet::new();
    for version in 0..=5 {
        host.send(id, version, &IDEMPOTENT);
    }
    assert_eq!(host.try_reply(id), None, "the block is not committed");
    assert_eq!(host.apply_metadata(), 2, "one block serves all waiters, and one is the reserve");
    for version in 0..=5 {
        let reply = host.reply(id);
        let (error, producer_id, epoch) = response(version, &reply);
        assert_eq!((error, epoch), (ErrorCode::NONE, 0));
        assert!(seen.insert(producer_id));
    }
    let mut blocks = 0;
    for _ in 0..3 * i64::from(PRODUCER_ID_BLOCK_LENGTH) {
        let reply = host.round_trip(id, 5, &IDEMPOTENT);
        assert!(seen.insert(response(5, &reply).1), "duplicate producer ID");
        blocks += host.apply_metadata();
    }
    assert_eq!(blocks, 3);
    assert_eq!(host.image().next_producer_id().0, 5_000);
}

#[test]
fn waits_for_next_block() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    host.send(id, 5, &IDEMPOTENT);
    host.apply_metadata();
    for _ in 0..2 * PRODUCER_ID_BLOCK_LENGTH {
        host.reply(id);
        host.send(id, 5, &IDEMPOTENT);
    }
    assert_eq!(host.try_reply(id), None);
    host.apply_metadata();
    let reply = host.reply(id);
    assert_eq!(response(5, &reply), (ErrorCode::NONE, 2 * i64::from(PRODUCER_ID_BLOCK_LENGTH), 0));
}

#[test]
fn retries_conflicting_allocation() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    let other = controller::allocate_producer_ids(host.image(), BrokerId(1), 10).unwrap();
    host.propose(&other.records);
    host.send(id, 5, &IDEMPOTENT);
    assert_eq!(host.apply_metadata(), 4);
    let reply = host.reply(id);
    assert_eq!(response(5, &reply), (ErrorCode::NONE, 10, 0));
}

#[test]
fn producer_that_resumes_gets_a_new_id() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    host.send(id, 3, &InitProducerIdRequest { producer_id: 77, producer_epoch: 3, ..IDEMPOTENT });
    host.apply_metadata();
    let reply = host.reply(id);
    assert_eq!(response(3, &reply), (ErrorCode::NONE, 0, 0));
}

#[test]
fn rejects_invalid_requests() {
    let mut host = TestBroker::with_large_metadata();
    let id = host.open(1);
    let cases = vec![
        (InitProducerIdRequest { transactional_id: Some("tx"), ..IDEMPOTENT }, ErrorCode::INVALID_TRANSACTION_TIMEOUT),
        (InitProducerIdRequest { transactional_id: Some(""), ..IDEMPOTENT }, ErrorCode::INVALID_REQUEST),
        (InitProducerIdRequest { producer_id: 5, ..IDEMPOTENT }, ErrorCode::INVALID_REQUEST),
        (InitProducerIdRequest { producer_epoch: 5, ..IDEMPOTENT }, ErrorCode::INVALID_REQUEST),
    ];
    for (request, expected) in cases {
        let reply = host.round_trip(id, 5, &request);
        assert_eq!(response(5, &reply), (expected, -1, -1));
    }
    host.overload_metadata();
    let reply = host.round_trip(id, 5, &IDEMPOTENT);
    assert_eq!(response(5, &reply), (ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, -1, -1));
}

#[test]
fn reserve_skips_the_ids_of_restored_producers() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    host.send(id, 5, &IDEMPOTENT);
    host.apply_metadata();
    host.reply(id);

    host.propose(&[MetadataRecord::Remote(Arc::new(RemoteRecord {
        topic_id: TopicId([1; 16]),
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(0),
        version: 0,
        change: RemoteChange::FinishRestore(ProducerId(1_500)),
    }))]);
    host.apply_metadata();
    let reply = host.round_trip(id, 5, &IDEMPOTENT);
    assert_eq!(response(5, &reply), (ErrorCode::NONE, 1_500, 0));
}
