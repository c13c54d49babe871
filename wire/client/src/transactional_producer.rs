//! A blocking transactional producer for one topic, with both transaction versions.
//!
//! Each method runs its requests to completion on a [`Driver`], so there is no buffering across calls. Requests are
//! repeated after retriable errors, which is safe because a repeated batch keeps its sequence numbers.
//!
//! # Examples
//!
//! Writing to two partitions atomically:
//!
//! ```no_run
//! use corelog_client::client::ClientConfig;
//! use corelog_client::driver::Driver;
//! use corelog_client::transactional_producer::{TransactionConfig, TransactionalProducer};
//! use corelog_client::wire::record_batch::NewRecord;
//!
//! let driver = Driver::new(ClientConfig::new(vec!["127.0.0.1:9092".parse()?]));
//! let mut producer = TransactionalProducer::start(driver, TransactionConfig::new("transfers-1", "accounts"))?;
//!
//! let debit = NewRecord { timestamp: 1_700_000_000_000, value: Some(b"-5"), ..Default::default() };
//! let credit = NewRecord { value: Some(b"+5"), ..debit };
//! producer.send([(0, debit), (1, credit)])?;
//! producer.commit()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use corelog_wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use corelog_wire::api::find_coordinator::TRANSACTION_KEY;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::message::Message;
use corelog_wire::record_batch::{BatchBuilder, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NewRecord, advance_sequence};

use crate::call::{Call, CallError, CallId, Target};
use crate::connection::Response;
use crate::driver::{Driver, Unreachable};
use crate::group_member::{CoordinatorLookup, find_coordinator, read_coordinator};

/// The Java producer's backoff after `CONCURRENT_TRANSACTIONS`. It is used for every retry.
const BACKOFF: Duration = Duration::from_millis(20);

/// Interval at which a waiting producer checks [`TransactionConfig::interrupt`].
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// The transaction protocol, as in the `transaction.version` feature. Brokers infer it from the request versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionVersion {
    /// The producer adds partitions with AddPartitionsToTxn. Every broker supports this.
    V1,
    /// Produce adds partitions implicitly, and every transaction has a new epoch (KIP-890). The cluster must have
    /// enabled this version.
    V2,
}

/// The settings of a [`TransactionalProducer`].
#[derive(Clone, Debug)]
pub struct TransactionConfig<'a> {
    /// The transactional id.
    pub id: Arc<str>,
    /// The topic to write to.
    pub topic: Arc<str>,
    /// The transaction protocol.
    pub version: TransactionVersion,
    /// The coordinator aborts a transaction that is open for longer (`transaction.timeout.ms`).
    pub transaction_timeout: Duration,
    /// Time limit for each request, and for the retries of a rejected one.
    pub request_timeout: Duration,
    /// While this flag is set, methods fail with [`TransactionError::Interrupted`] instead of waiting for a response.
    pub interrupt: Option<&'a AtomicBool>,
}

impl TransactionConfig<'_> {
    /// Returns the settings for transaction version 1, with timeouts of one minute.
    pub fn new(id: &str, topic: &str) -> Self {
        Self {
            id: id.into(),
            topic: topic.into(),
            version: TransactionVersion::V1,
            transaction_timeout: Duration::from_secs(60),
            request_timeout: Duration::from_secs(60),
            interrupt: None,
        }
    }
}

/// The reason that a [`TransactionalProducer`] failed.
///
/// The producer must not be used afterwards. Starting another with the same id aborts its open transaction.
#[derive(Debug, thiserror::Error)]
pub enum TransactionError {
    /// The error code is not retriable, or it persisted for the request timeout.
    #[error("{0} failed: {1}")]
    Rejected(ApiKey, ErrorCode),
    /// A response was malformed.
    #[error("malformed {0} response: {1}")]
    Malformed(ApiKey, String),
    /// A request got no response.
    #[error(transparent)]
    Call(#[from] CallError),
    /// No broker can be reached.
    #[error(transparent)]
    Unreachable(Unreachable),
    /// [`TransactionConfig::interrupt`] was set.
    #[error("interrupted")]
    Interrupted,
}

/// The encoded records of one [`TransactionalProducer::send`] for one partition.
#[derive(Clone, Debug)]
struct PartitionBatch {
    partition: i32,
    bytes: Bytes,
}

/// Writes records in transactions. A transaction begins with the first [`Self::send`] after the previous one ended.
#[derive(Debug)]
pub struct TransactionalProducer<'a> {
    driver: Driver,
    config: TransactionConfig<'a>,
    /// The broker id of the coordinator, if known.
    coordinator: Option<i32>,
    producer_id: i64,
    producer_epoch: i16,
    /// The next sequence number of each partition written in this epoch.
    sequences: BTreeMap<i32, i32>,
    /// The partitions added to the open transaction, with transaction version 1.
    added: BTreeSet<i32>,
    concurrent_responses: u64,
}

impl<'a> TransactionalProducer<'a> {
    /// Obtains a producer id and epoch, which fences earlier producers with the same transactional id.
    pub fn start(driver: Driver, config: TransactionConfig<'a>) -> Result<Self, TransactionError> {
        let mut producer = Self {
            driver,
            config,
            coordinator: None,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
            concurrent_responses: 0,
        };
        producer.driver.client_mut().0.track_topic(&producer.config.topic);

        let response = producer.call_coordinator(Self::init_call, |response| {
            Ok(vec![response.decode::<InitProducerIdResponse>()?.error_code])
        })?;
        let response: InitProducerIdResponse = decode(&response)?;
        producer.producer_id = response.producer_id;
        producer.producer_epoch = response.producer_epoch;
        Ok(producer)
    }

    /// Returns the transactional id.
    pub fn id(&self) -> &str {
        &self.config.id
    }

    /// Returns the current producer id.
    pub fn producer_id(&self) -> i64 {
        self.producer_id
    }

    /// Replaces [`TransactionConfig::interrupt`].
    pub fn set_interrupt(&mut self, flag: &'a AtomicBool) {
        self.config.interrupt = Some(flag);
    }

    /// Returns the number of responses with `CONCURRENT_TRANSACTIONS` since the last call. Brokers send it while they
    /// write the markers of the previous transaction.
    pub fn take_concurrent_responses(&mut self) -> u64 {
        std::mem::take(&mut self.concurrent_responses)
    }

    /// Writes records to the given partitions and waits until all in-sync replicas have them.
    ///
    /// Each partition gets one batch, and each leader one request. The requests run concurrently.
    pub fn send<'r>(
        &mut self,
        records: impl IntoIterator<Item = (i32, NewRecord<'r>)>,
    ) -> Result<(), TransactionError> {
        let mut pending = self.encode_batches(records);
        if self.config.version == TransactionVersion::V1 {
            self.add_partitions(&pending)?;
        }

        let deadline = Instant::now() + self.config.request_timeout;
        while !pending.is_empty() {
            let mut calls = Vec::new();
            for batches in self.group_by_leader(std::mem::take(&mut pending)) {
                calls.push((self.begin_call(self.produce_call(batches.clone())), batches));
            }
            for (call, batches) in calls {
                let response = self.wait_for(call)??;
                let codes = produce_codes(&response, &batches)?;
                self.check_codes(ApiKey::Produce, &codes, deadline)?;
                for (batch, code) in batches.into_iter().zip(codes) {
                    if !code.is_none() {
                        pending.push(batch);
                    }
                }
            }
            if !pending.is_empty() {
                self.back_off();
            }
        }
        Ok(())
    }

    /// Commits the open transaction. Its markers are written after this returns.
    pub fn commit(&mut self) -> Result<(), TransactionError> {
        self.end(true)
    }

    /// Aborts the open transaction.
    pub fn abort(&mut self) -> Result<(), TransactionError> {
        self.end(false)
    }

    fn end(&mut self, committed: bool) -> Result<(), TransactionError> {
        let response = self.call_coordinator(
            |producer| producer.end_call(committed),
            |response| Ok(vec![response.decode::<EndTxnResponse>()?.error_code]),
        )?;
        self.added.clear();

        // Sequence numbers restart in a new epoch.
        if self.config.version == TransactionVersion::V2 {
            let response: EndTxnResponse = decode(&response)?;
            self.producer_id = response.producer_id;
            self.producer_epoch = response.producer_epoch;
            self.sequences.clear();
        }
        Ok(())
    }

    /// Encodes one batch per partition, and advances the sequence numbers.
    fn encode_batches<'r>(&mut self, records: impl IntoIterator<Item = (i32, NewRecord<'r>)>) -> Vec<PartitionBatch> {
        let mut builders = BTreeMap::new();
        for (partition, record) in records {
            let sequence = self.sequences.entry(partition).or_default();
            let builder = builders.entry(partition).or_insert_with(|| {
                BatchBuilder::new().producer(self.producer_id, self.producer_epoch, *sequence).transactional(true)
            });
            builder.append(&record);
            *sequence = advance_sequence(*sequence, 1);
        }
        builders
            .into_iter()
            .map(|(partition, builder)| PartitionBatch { partition, bytes: builder.build().into() })
            .collect()
    }

    /// Adds the partitions of `batches` that are not yet part of the transaction.
    fn add_partitions(&mut self, batches: &[PartitionBatch]) -> Result<(), TransactionError> {
        let mut partitions: Vec<i32> = batches.iter().map(|batch| batch.partition).collect();
        partitions.retain(|partition| !self.added.contains(partition));
        if partitions.is_empty() {
            return Ok(());
        }

        self.call_coordinator(
            |producer| producer.add_partitions_call(partitions.clone()),
            |response| {
                let response: AddPartitionsToTxnResponse<'_> = response.decode()?;
                let topics = response.results_by_topic_v3_and_below.iter();
                let results = topics.flat_map(|topic| topic.results_by_partition.iter());
                Ok(results.map(|result| result.partition_error_code).collect())
            },
        )?;
        self.added.extend(partitions);
        Ok(())
    }

    /// Splits batches into requests. A partition whose leader is not yet known gets a request of its own.
    fn group_by_leader(&self, batches: Vec<PartitionBatch>) -> Vec<Vec<PartitionBatch>> {
        let mut groups = Vec::new();
        let mut by_leader: BTreeMap<i32, Vec<PartitionBatch>> = BTreeMap::new();
        for batch in batches {
            match self.driver.client().metadata().leader(&self.config.topic, batch.partition) {
                Some((leader, _)) => by_leader.entry(leader).or_default().push(batch),
                None => groups.push(vec![batch]),
            }
        }
        groups.extend(by_leader.into_values());
        groups
    }

    /// Sends a request to the coordinator until it succeeds. `read_codes` returns the error codes of a response.
    fn call_coordinator(
        &mut self,
        new_call: impl Fn(&Self) -> Call,
        read_codes: fn(&Response) -> Result<Vec<ErrorCode>, DecodeError>,
    ) -> Result<Response, TransactionError> {
        let deadline = Instant::now() + self.config.request_timeout;
        loop {
            let coordinator = self.find_coordinator(deadline)?;
            let call = self.begin_call(new_call(self).to(Target::Broker(coordinator)));
            match self.wait_for(call)? {
                Ok(response) => {
                    let codes = read_codes(&response).map_err(|error| malformed(&response, error))?;
                    if codes.iter().all(|code| code.is_none()) {
                        return Ok(response);
                    }
                    self.check_codes(response.api, &codes, deadline)?;
                }
                Err(CallError::BrokerUnavailable(_)) if Instant::now() < deadline => self.coordinator = None,
                Err(error) => return Err(error.into()),
            }
            self.back_off();
        }
    }

    fn find_coordinator(&mut self, deadline: Instant) -> Result<i32, TransactionError> {
        loop {
            if let Some(coordinator) = self.coordinator {
                return Ok(coordinator);
            }

            let id = self.config.id.clone();
            let call = Call::new(ApiKey::FindCoordinator, move |header| find_coordinator(header, TRANSACTION_KEY, &id));
            let call = self.begin_call(call);
            let response = self.wait_for(call)??;
            match read_coordinator(&response).map_err(|error| malformed(&response, error))? {
                CoordinatorLookup::Found(broker, _) => self.coordinator = Some(broker),
                // The first lookup in a cluster triggers the creation of the transaction state topic.
                CoordinatorLookup::Unavailable(code, _) => {
                    self.check_codes(ApiKey::FindCoordinator, &[code], deadline)?;
                    self.back_off();
                }
            }
        }
    }

    /// Fails if a response has an error that rules out a retry. Otherwise discards the routing that it proves wrong.
    fn check_codes(&mut self, api: ApiKey, codes: &[ErrorCode], deadline: Instant) -> Result<(), TransactionError> {
        for &code in codes.iter().filter(|code| !code.is_none()) {
            // AddPartitionsToTxn reports OPERATION_NOT_ATTEMPTED for the partitions beside the one that failed.
            let is_retriable = code.is_retriable() || code == ErrorCode::OPERATION_NOT_ATTEMPTED;
            if !is_retriable || Instant::now() >= deadline {
                return Err(TransactionError::Rejected(api, code));
            }
            match code {
                ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => self.coordinator = None,
                ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                    self.driver.client_mut().0.refresh_metadata();
                }
                _ => {}
            }
        }
        self.concurrent_responses += u64::from(codes.contains(&ErrorCode::CONCURRENT_TRANSACTIONS));
        Ok(())
    }

    fn begin_call(&mut self, call: Call) -> CallId {
        let (client, now) = self.driver.client_mut();
        client.call(now, Call { timeout: Some(self.config.request_timeout), ..call })
    }

    /// Waits for the result of a call. Fails earlier if the producer is interrupted or the whole cluster is down.
    fn wait_for(&mut self, call: CallId) -> Result<Result<Response, CallError>, TransactionError> {
        loop {
            if self.config.interrupt.is_some_and(|flag| flag.load(Ordering::Relaxed)) {
                return Err(TransactionError::Interrupted);
            }
            if let Some(result) = self.driver.until(INTERRUPT_INTERVAL, |client| client.take_response(call)) {
                return Ok(result);
            }
            if self.driver.client().is_unreachable() {
                return Err(TransactionError::Unreachable(self.driver.unreachable()));
            }
        }
    }

    /// Keeps polling meanwhile, so that a metadata refresh can complete.
    fn back_off(&mut self) {
        self.driver.until(BACKOFF, |_| None::<()>);
    }

    fn init_call(&self) -> Call {
        let id = self.config.id.clone();
        let transaction_timeout_ms = milliseconds(self.config.transaction_timeout);
        Call::new(ApiKey::InitProducerId, move |header| {
            let request = InitProducerIdRequest {
                transactional_id: Some(&id),
                transaction_timeout_ms,
                producer_id: NO_PRODUCER_ID,
                producer_epoch: NO_PRODUCER_EPOCH,
            };
            encode_request(header, &request)
        })
    }

    fn add_partitions_call(&self, partitions: Vec<i32>) -> Call {
        let Self { producer_id, producer_epoch, .. } = *self;
        let id = self.config.id.clone();
        let topic = self.config.topic.clone();
        let call = Call::new(ApiKey::AddPartitionsToTxn, move |header| {
            let topics = [AddPartitionsToTxnTopic { name: &topic, partitions: (&partitions).into() }];
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: &id,
                v3_and_below_producer_id: producer_id,
                v3_and_below_producer_epoch: producer_epoch,
                v3_and_below_topics: (&topics).into(),
                ..Default::default()
            };
            encode_request(header, &request)
        });

        // Later versions are for brokers only.
        Call { version_max: 3, ..call }
    }

    /// Builds the request for batches that have the same leader.
    fn produce_call(&self, batches: Vec<PartitionBatch>) -> Call {
        let id = self.config.id.clone();
        let topic = self.config.topic.clone();
        let timeout_ms = milliseconds(self.config.request_timeout);
        let target = Target::Leader(topic.clone(), batches[0].partition);
        let call = Call::new(ApiKey::Produce, move |header| {
            let partitions: Vec<_> = batches
                .iter()
                .map(|batch| PartitionProduceData { index: batch.partition, records: Some(&batch.bytes) })
                .collect();
            let topics =
                [TopicProduceData { name: &topic, partition_data: (&partitions).into(), ..Default::default() }];
            let request =
                ProduceRequest { transactional_id: Some(&id), acks: -1, timeout_ms, topic_data: (&topics).into() };
            encode_request(header, &request)
        });

        let version_max = match self.config.version {
            TransactionVersion::V1 => 11,
            TransactionVersion::V2 => 12,
        };
        Call { version_max, target, ..call }
    }

    fn end_call(&self, committed: bool) -> Call {
        let Self { producer_id, producer_epoch, .. } = *self;
        let id = self.config.id.clone();
        let call = Call::new(ApiKey::EndTxn, move |header| {
            encode_request(header, &EndTxnRequest { transactional_id: &id, producer_id, producer_epoch, committed })
        });

        let version_max = match self.config.version {
            TransactionVersion::V1 => 3,
            TransactionVersion::V2 => 5,
        };
        Call { version_max, ..call }
    }
}

/// Returns the error code of each of `batches`.
fn produce_codes(response: &Response, batches: &[PartitionBatch]) -> Result<Vec<ErrorCode>, TransactionError> {
    let decoded: ProduceResponse<'_> = decode(response)?;
    let results = decoded.responses.iter().flat_map(|topic| topic.partition_responses.iter());
    let codes: BTreeMap<_, _> = results.map(|result| (result.index, result.error_code)).collect();
    let codes: Option<Vec<_>> = batches.iter().map(|batch| codes.get(&batch.partition).copied()).collect();
    codes.ok_or_else(|| malformed(response, "a partition is missing"))
}

fn decode<'r, M: Message<'r>>(response: &'r Response) -> Result<M, TransactionError> {
    response.decode().map_err(|error| malformed(response, error))
}

fn malformed(response: &Response, reason: impl std::fmt::Display) -> TransactionError {
    TransactionError::Malformed(response.api, reason.to_string())
}

fn milliseconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::RecordBatch;

    use super::*;
    use crate::client::ClientConfig;

    /// Returns a producer that never connects.
    fn producer() -> TransactionalProducer<'static> {
        TransactionalProducer {
            driver: Driver::new(ClientConfig::new(vec!["127.0.0.1:1".parse().unwrap()])),
            config: TransactionConfig::new("id", "topic"),
            coordinator: Some(1),
            producer_id: 7,
            producer_epoch: 0,
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
            concurrent_responses: 0,
        }
    }

    #[test]
    fn retries_a_slow_coordinator_until_the_deadline_but_not_fencing() {
        let mut producer = producer();
        let later = Instant::now() + Duration::from_secs(3600);
        let mut is_retried = |code, deadline| producer.check_codes(ApiKey::EndTxn, &[code], deadline).is_ok();
        assert!(is_retried(ErrorCode::COORDINATOR_NOT_AVAILABLE, later));
        assert!(is_retried(ErrorCode::CONCURRENT_TRANSACTIONS, later));
        assert!(!is_retried(ErrorCode::COORDINATOR_NOT_AVAILABLE, Instant::now()));
        assert!(!is_retried(ErrorCode::PRODUCER_FENCED, later));
        assert_eq!(producer.coordinator, None);
        assert_eq!(producer.take_concurrent_responses(), 1);
    }

    #[test]
    fn sequences_continue_per_partition() {
        let mut producer = producer();
        producer.encode_batches([0, 1, 0].map(|partition| (partition, NewRecord::default())));
        let batches = producer.encode_batches([2, 1, 0].map(|partition| (partition, NewRecord::default())));
        let sequence = |batch: &PartitionBatch| RecordBatch::split_from(&batch.bytes).unwrap().0.base_sequence();
        assert_eq!(batches.iter().map(sequence).collect::<Vec<_>>(), [2, 1, 0]);
    }
}
