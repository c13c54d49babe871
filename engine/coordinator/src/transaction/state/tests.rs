//! Unless a test says otherwise, the expected results were observed on Apache Kafka 4.4.0.

use alloc::vec;

use super::*;

const COMMIT: bool = true;
const ABORT: bool = false;
const V1: bool = false;
const V2: bool = true;
const FENCED: Result<Producer, ErrorCode> = Err(ErrorCode::PRODUCER_FENCED);
const INVALID_STATE: Result<Producer, ErrorCode> = Err(ErrorCode::INVALID_TXN_STATE);
const HELD: Result<Producer, ErrorCode> = Err(ErrorCode::CONCURRENT_TRANSACTIONS);

/// A transactional id whose writes commit at once.
struct Id {
    state: Option<Transaction>,
    producer_ids: Vec<i64>,
}

fn at(epoch: i16) -> Producer {
    Producer::new(7, epoch)
}

fn partition(index: i32) -> Partitions {
    [("t", index)].into_iter().collect()
}

impl Id {
    /// Returns an id whose producer is `at(epoch)`. The next producer id is 8.
    fn new(epoch: i16) -> Self {
        let mut id = Self { state: None, producer_ids: vec![8, 7] };
        assert_eq!(id.init(None), Ok(at(0)));
        id.state.as_mut().unwrap().producer = at(epoch);
        id
    }

    fn open(epoch: i16) -> Self {
        let mut id = Self::new(epoch);
        assert_eq!(id.add(at(epoch), 0), Ok(at(epoch)));
        id
    }

    fn state(&self) -> &Transaction {
        self.state.as_ref().unwrap()
    }

    fn run(&mut self, operation: &Operation) -> Result<Producer, ErrorCode> {
        let mut inputs = Inputs { now_ms: 1_000, producer_ids: &mut self.producer_ids, partition_bytes_max: 17 };
        match decide(self.state.as_ref(), operation, &mut inputs)? {
            Decision::Unchanged(producer) => Ok(producer),
            Decision::Write(state) => Ok(self.state.insert(state).current_producer()),
            Decision::AbortFirst(state) => {
                self.state = Some(state);
                HELD
            }
            Decision::AwaitMarkers | Decision::AwaitProducerId => HELD,
        }
    }

    fn init(&mut self, current: Option<Producer>) -> Result<Producer, ErrorCode> {
        self.run(&Operation::Init { timeout_ms: 500, current })
    }

    fn add(&mut self, producer: Producer, index: i32) -> Result<Producer, ErrorCode> {
        self.run(&Operation::Add { producer, partitions: partition(index), is_v2: false })
    }

    fn verify(&mut self, producer: Producer, index: i32) -> Result<Producer, ErrorCode> {
        self.run(&Operation::Verify { producer, partitions: partition(index) })
    }

    fn end(&mut self, producer: Producer, is_commit: bool, is_v2: bool) -> Result<Producer, ErrorCode> {
        self.run(&Operation::End { producer, is_commit, is_v2 })
    }

    /// Completes the transaction, reloading the state before and after. Returns the producer of the markers.
    fn write_markers(&mut self) -> Producer {
        let reloaded = |state: &Transaction| {
            assert_eq!(Transaction::from_bytes(&state.to_bytes().unwrap()).as_ref(), Some(state));
            state.clone()
        };
        let prepared = reloaded(self.state());
        self.state = Some(reloaded(&prepared.completed(2_000)));
        prepared.producer
    }

    fn time_out(&mut self) -> Producer {
        let mut inputs = Inputs { now_ms: 1_500, producer_ids: &mut self.producer_ids, partition_bytes_max: 0 };
        self.state = self.state.as_ref().unwrap().fence(&mut inputs);
        self.write_markers()
    }
}

#[test]
fn only_version_2_bumps_the_epoch_and_retries_get_the_same_result() {
    for (is_v2, next) in [(V1, at(3)), (V2, at(4))] {
        for outcome in [COMMIT, ABORT] {
            let mut id = Id::open(3);
            for _ in 0..2 {
                assert_eq!(id.end(at(3), outcome, is_v2), Ok(next));
                assert_eq!(id.end(at(3), !outcome, is_v2), INVALID_STATE);
            }
            assert_eq!((id.add(next, 1), id.verify(next, 0), id.init(None)), (HELD, HELD, HELD));
            assert_eq!(id.write_markers(), next);
            assert_eq!(id.end(at(3), outcome, is_v2), Ok(next));
            assert_eq!(id.end(at(3), !outcome, is_v2), INVALID_STATE);
            assert_eq!(id.add(next, 1), Ok(next));
            assert_eq!(id.state().partitions, partition(1));
        }
    }
}

#[test]
fn ending_nothing_is_invalid_except_for_a_version_2_abort() {
    let mut id = Id::new(0);
    for (outcome, is_v2) in [(COMMIT, V1), (ABORT, V1), (COMMIT, V2)] {
        assert_eq!(id.end(at(0), outcome, is_v2), INVALID_STATE);
    }
    assert_eq!(id.end(at(0), ABORT, V2), Ok(at(1)));
    assert_eq!(id.end(at(1), ABORT, V2), HELD);
    id.write_markers();
    assert_eq!(id.end(at(1), COMMIT, V2), INVALID_STATE);
    assert_eq!(id.end(at(1), ABORT, V2), Ok(at(2)));
}

#[test]
fn init_over_an_open_transaction_aborts_it_first() {
    let mut id = Id::open(3);
    assert_eq!(id.init(None), HELD);
    assert_eq!(id.state().status, Status::Prepare { is_commit: false });
    assert_eq!(id.write_markers(), at(4));
    assert_eq!(id.init(None), Ok(at(5)));
    for old in [at(3), at(4)] {
        let results = [id.add(old, 0), id.end(old, COMMIT, V1), id.end(old, ABORT, V2), id.init(Some(old))];
        assert_eq!(results, [FENCED; 4]);
    }
}

#[test]
fn init_with_the_current_pair_bumps_once() {
    let mut id = Id::new(3);
    assert_eq!([id.init(Some(at(3))), id.init(Some(at(3)))], [Ok(at(4)); 2]);
    assert_eq!([id.init(Some(at(2))), id.init(Some(at(5))), id.init(Some(Producer::new(9, 4)))], [FENCED; 3]);
}

/// Kafka would abort the live producer's transaction.
#[test]
fn a_stale_init_leaves_an_open_transaction_alone() {
    let mut id = Id::new(3);
    assert_eq!((id.init(Some(at(3))), id.add(at(4), 0)), (Ok(at(4)), Ok(at(4))));
    assert_eq!(id.init(Some(at(3))), FENCED);
    assert_eq!(id.state().status, Status::Ongoing);
}

/// Not compared with Kafka.
#[test]
fn a_fenced_commit_is_not_a_retry_of_the_successors_commit() {
    let mut id = Id::new(3);
    assert_eq!([id.init(None), id.add(at(4), 0), id.end(at(4), COMMIT, V1)], [Ok(at(4)); 3]);
    id.write_markers();
    assert_eq!(id.end(at(3), COMMIT, V2), FENCED);
}

#[test]
fn a_timed_out_producer_can_recover() {
    let mut id = Id::open(3);
    assert_eq!(id.state().expires_ms(10), Some(1_500));
    assert_eq!(id.time_out(), at(4));
    assert_eq!(id.state().expires_ms(10), Some(2_010));
    assert_eq!([id.end(at(3), COMMIT, V1), id.end(at(3), ABORT, V1), id.add(at(3), 0)], [FENCED; 3]);
    assert_eq!(id.end(at(3), COMMIT, V2), INVALID_STATE);
    assert_eq!(id.end(at(3), ABORT, V2), Ok(at(4)));
    assert_eq!(id.init(Some(at(3))), Ok(at(4)));
}

#[test]
fn the_last_epoch_ends_with_a_new_producer_id() {
    let last = at(32_766);
    let next = Producer::new(8, 0);
    let mut id = Id::open(32_766);
    let spare = core::mem::take(&mut id.producer_ids);
    assert_eq!((id.end(last, COMMIT, V2), id.state().status), (HELD, Status::Ongoing));
    id.producer_ids = spare;
    assert_eq!([id.end(last, COMMIT, V2), id.end(last, COMMIT, V2), id.add(next, 0)], [Ok(next), Ok(next), HELD]);
    assert_eq!(id.write_markers(), at(32_767));
    assert_eq!([id.end(last, COMMIT, V2), id.add(next, 0)], [Ok(next); 2]);
    assert_eq!(id.add(last, 0), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));

    let mut id = Id::new(32_766);
    assert_eq!([id.init(Some(last)), id.init(Some(last))], [Ok(next); 2]);
    let mut id = Id::open(32_766);
    assert_eq!((id.time_out(), id.init(Some(last))), (at(32_767), Ok(next)));
}

#[test]
fn verification_adds_nothing() {
    let mut id = Id::new(0);
    assert_eq!(id.verify(at(0), 0), Err(ErrorCode::TRANSACTION_ABORTABLE));
    assert_eq!([id.add(at(0), 0), id.verify(at(0), 0)], [Ok(at(0)); 2]);
    assert_eq!(id.verify(at(0), 1), Err(ErrorCode::TRANSACTION_ABORTABLE));
    assert_eq!(id.verify(at(1), 0), FENCED);
}

/// The limit is Corelog's.
#[test]
fn rejects_unknown_producers_and_too_many_partitions() {
    let unknown = Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    let mut id = Id { state: None, producer_ids: Vec::new() };
    assert_eq!([id.add(at(0), 0), id.verify(at(0), 0), id.end(at(0), ABORT, V2)], [unknown; 3]);
    let mut id = Id::open(0);
    assert_eq!(id.end(Producer::new(9, 0), COMMIT, V1), unknown);
    assert_eq!([id.add(at(0), 1), id.add(at(0), 2)], [Ok(at(0)), Err(ErrorCode::INVALID_REQUEST)]);
}
