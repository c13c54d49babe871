//! Blocking transactional producer for both transaction versions. It does not follow leader changes.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_client::wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use corelog_client::wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use corelog_client::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use corelog_client::wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, TRANSACTION_KEY};
use corelog_client::wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_client::wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::error_code::ErrorCode;
use corelog_client::wire::record_batch::{
    BatchBuilder, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NewRecord, advance_sequence,
};

use crate::load::CLIENT_ID;
use crate::load::endpoint::Endpoint;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::workload::topic::Topic;
use crate::{Error, Result};

/// The version of ApiVersions, FindCoordinator, InitProducerId and AddPartitionsToTxn.
const REQUEST_VERSION: i16 = 3;

const TIMEOUT_MS: i32 = 60_000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);

/// The Java producer's backoff after CONCURRENT_TRANSACTIONS.
const BACKOFF: Duration = Duration::from_millis(20);

/// The content and protocol of every transaction.
pub(super) struct Shape<'a> {
    pub(super) topic: &'a Topic,
    /// Transaction version, 1 or 2.
    pub(super) version: i16,
    pub(super) records: u16,
    pub(super) value: Vec<u8>,
}

/// Returns the highest transaction version that the broker offers.
pub(super) fn broker_version(broker: &Endpoint, stop: &AtomicBool) -> Result<i16> {
    let request = ApiVersionsRequest {
        client_software_name: CLIENT_ID,
        client_software_version: env!("CARGO_PKG_VERSION"),
        ..Default::default()
    };
    let mut pipeline = Pipeline::open(broker, TIMEOUT, stop)?;
    let response_bytes = pipeline.call(&frame(REQUEST_VERSION, &request)?)?;
    let response: ApiVersionsResponse<'_> = read(response_bytes, ApiKey::ApiVersions, REQUEST_VERSION)?;
    let feature = response.finalized_features.iter().find(|feature| feature.name == "transaction.version");
    Ok(feature.map_or(1, |feature| feature.max_version_level.clamp(1, 2)))
}

struct Partition {
    index: i32,
    /// Records per transaction.
    records: i32,
    sequence: i32,
    /// Whether the current transaction's batch is unacknowledged.
    is_pending: bool,
}

struct Leader<'a> {
    pipeline: Pipeline<'a>,
    partitions: Vec<Partition>,
}

/// Decides whether a rejected request is repeated.
#[derive(Default)]
struct Retries {
    concurrent_responses: u64,
    /// Time of the current transaction's first rejection.
    since: Option<Instant>,
}

impl Retries {
    /// Returns true if the request succeeded, and false, after a backoff, if it should be repeated.
    fn accept(&mut self, api: ApiKey, codes: impl IntoIterator<Item = ErrorCode>) -> Result<bool> {
        let errors: Vec<_> = codes.into_iter().filter(|code| !code.is_none()).collect();
        for &code in &errors {
            // Brokers report a failed partition verification as NOT_ENOUGH_REPLICAS, and a slow write of the
            // coordinator as COORDINATOR_NOT_AVAILABLE.
            let is_transient = matches!(
                code,
                ErrorCode::CONCURRENT_TRANSACTIONS
                    | ErrorCode::NOT_ENOUGH_REPLICAS
                    | ErrorCode::COORDINATOR_NOT_AVAILABLE
            );
            if !is_transient || self.since.get_or_insert_with(Instant::now).elapsed() > TIMEOUT {
                return Err(Error::Rejected { request: format!("{api:?}"), code });
            }
        }
        self.concurrent_responses += u64::from(errors.contains(&ErrorCode::CONCURRENT_TRANSACTIONS));
        if !errors.is_empty() {
            std::thread::sleep(BACKOFF);
        }
        Ok(errors.is_empty())
    }
}

pub(super) struct Producer<'a> {
    shape: &'a Shape<'a>,
    transactional_id: String,
    id: i64,
    epoch: i16,
    coordinator: Pipeline<'a>,
    leaders: Vec<Leader<'a>>,
    retries: Retries,
}

impl<'a> Producer<'a> {
    /// Obtains a producer id and connects. `stop` interrupts this call, and `abandon` the later ones.
    pub(super) fn start(
        shape: &'a Shape<'a>,
        index: usize,
        stop: &AtomicBool,
        abandon: &'a AtomicBool,
    ) -> Result<Self> {
        let topic = shape.topic;
        let transactional_id = format!("{}-{index}", topic.name);
        let deadline = Instant::now() + TIMEOUT;
        let (coordinator, response) = loop {
            match initialize(&topic.leaders[0], &transactional_id, stop) {
                // The first request triggers creation of the transaction state topic.
                Err(Error::Rejected { code, .. })
                    if (code.is_retriable() || code == ErrorCode::CONCURRENT_TRANSACTIONS)
                        && Instant::now() < deadline =>
                {
                    std::thread::sleep(BACKOFF);
                }
                result => break result?,
            }
        };
        let records = usize::from(shape.records);
        let mut counts: BTreeMap<&Endpoint, BTreeMap<i32, i32>> = BTreeMap::new();
        for partition in (index * records..).take(records).map(|record| record % topic.leaders.len()) {
            *counts.entry(&topic.leaders[partition]).or_default().entry(partition as i32).or_default() += 1;
        }
        let leaders = counts.into_iter().map(|(address, counts)| {
            let partition = |(index, records)| Partition { index, records, sequence: 0, is_pending: false };
            let pipeline = Pipeline::open(address, TIMEOUT, abandon)?;
            Ok(Leader { pipeline, partitions: counts.into_iter().map(partition).collect() })
        });
        Ok(Self {
            shape,
            transactional_id,
            id: response.producer_id,
            epoch: response.producer_epoch,
            coordinator: Pipeline::open(&coordinator, TIMEOUT, abandon)?,
            leaders: leaders.collect::<Result<_>>()?,
            retries: Retries::default(),
        })
    }

    /// Begins a transaction and writes its records, with one concurrent request per leader.
    pub(super) fn write(&mut self) -> Result<()> {
        self.retries.since = None;
        if self.shape.version == 1 {
            self.add_partitions()?;
        }
        self.partitions().for_each(|partition| partition.is_pending = true);
        let version = if self.shape.version == 1 { 9 } else { 12 };
        while self.partitions().any(|partition| partition.is_pending) {
            let is_pending = |leader: &usize| self.leaders[*leader].partitions.iter().any(|one| one.is_pending);
            let pending: Vec<usize> = (0..self.leaders.len()).filter(is_pending).collect();
            for &leader in &pending {
                let request = self.produce_request(&self.leaders[leader].partitions, version)?;
                self.leaders[leader].pipeline.send(&request)?;
            }
            for leader in pending {
                let Leader { pipeline, partitions } = &mut self.leaders[leader];
                let response: ProduceResponse<'_> = read(pipeline.next_response()?, ApiKey::Produce, version)?;
                let results = response.responses.iter().flat_map(|topic| topic.partition_responses.iter());
                let codes: BTreeMap<_, _> = results.map(|result| (result.index, result.error_code)).collect();
                for partition in partitions.iter_mut().filter(|partition| partition.is_pending) {
                    let code = codes.get(&partition.index);
                    if code.ok_or_else(|| Error::protocol("partition missing from response"))?.is_none() {
                        partition.is_pending = false;
                        partition.sequence = advance_sequence(partition.sequence, partition.records);
                    }
                }
                self.retries.accept(ApiKey::Produce, codes.into_values())?;
            }
        }
        Ok(())
    }

    /// Commits the transaction.
    pub(super) fn commit(&mut self) -> Result<()> {
        let version = if self.shape.version == 1 { 3 } else { 5 };
        let request = EndTxnRequest {
            transactional_id: &self.transactional_id,
            producer_id: self.id,
            producer_epoch: self.epoch,
            committed: true,
        };
        let request = frame(version, &request)?;
        let response = loop {
            let response: EndTxnResponse = read(self.coordinator.call(&request)?, ApiKey::EndTxn, version)?;
            if self.retries.accept(ApiKey::EndTxn, [response.error_code])? {
                break response;
            }
        };
        if self.shape.version == 2 {
            self.id = response.producer_id;
            self.epoch = response.producer_epoch;
            self.partitions().for_each(|partition| partition.sequence = 0);
        }
        Ok(())
    }

    /// Returns the number of responses with CONCURRENT_TRANSACTIONS since the last call.
    pub(super) fn take_concurrent_responses(&mut self) -> u64 {
        std::mem::take(&mut self.retries.concurrent_responses)
    }

    fn partitions(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.leaders.iter_mut().flat_map(|leader| &mut leader.partitions)
    }

    fn add_partitions(&mut self) -> Result<()> {
        let partitions: Vec<i32> = self.partitions().map(|partition| partition.index).collect();
        let topics = [AddPartitionsToTxnTopic { name: &self.shape.topic.name, partitions: (&partitions).into() }];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: &self.transactional_id,
            v3_and_below_producer_id: self.id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: (&topics).into(),
            ..Default::default()
        };
        let request = frame(REQUEST_VERSION, &request)?;
        loop {
            let response: AddPartitionsToTxnResponse<'_> =
                read(self.coordinator.call(&request)?, ApiKey::AddPartitionsToTxn, REQUEST_VERSION)?;
            let results = response.results_by_topic_v3_and_below.iter().flat_map(|one| one.results_by_partition.iter());
            if self.retries.accept(ApiKey::AddPartitionsToTxn, results.map(|result| result.partition_error_code))? {
                return Ok(());
            }
        }
    }

    /// Encodes a request with the batches of the pending partitions.
    fn produce_request(&self, partitions: &[Partition], version: i16) -> Result<Vec<u8>> {
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let record = NewRecord { timestamp, value: Some(&self.shape.value), ..NewRecord::default() };
        let batch = |partition: &Partition| {
            let mut builder = BatchBuilder::new().producer(self.id, self.epoch, partition.sequence).transactional(true);
            (0..partition.records).for_each(|_| builder.append(&record));
            (partition.index, builder.build())
        };
        let batches: Vec<_> = partitions.iter().filter(|partition| partition.is_pending).map(batch).collect();
        let data: Vec<_> =
            batches.iter().map(|(index, batch)| PartitionProduceData { index: *index, records: Some(batch) }).collect();
        let topics =
            [TopicProduceData { name: &self.shape.topic.name, partition_data: (&data).into(), ..Default::default() }];
        let request = ProduceRequest {
            transactional_id: Some(&self.transactional_id),
            acks: -1,
            timeout_ms: TIMEOUT_MS,
            topic_data: (&topics).into(),
        };
        frame(version, &request)
    }
}

/// Finds the coordinator of a transactional id and sends it InitProducerId.
fn initialize(broker: &Endpoint, id: &str, stop: &AtomicBool) -> Result<(Endpoint, InitProducerIdResponse)> {
    let check = |api: ApiKey, code: ErrorCode| match code.is_none() {
        true => Ok(()),
        false => Err(Error::Rejected { request: format!("{api:?}"), code }),
    };
    let request = FindCoordinatorRequest { key: id, key_type: TRANSACTION_KEY, ..Default::default() };
    let mut pipeline = Pipeline::open(broker, TIMEOUT, stop)?;
    let found: FindCoordinatorResponse<'_> =
        read(pipeline.call(&frame(REQUEST_VERSION, &request)?)?, ApiKey::FindCoordinator, REQUEST_VERSION)?;
    check(ApiKey::FindCoordinator, found.error_code)?;
    let coordinator = broker.sibling(found.host, found.port)?;

    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: TIMEOUT_MS,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
    };
    let mut pipeline = Pipeline::open(&coordinator, TIMEOUT, stop)?;
    let response: InitProducerIdResponse =
        read(pipeline.call(&frame(REQUEST_VERSION, &request)?)?, ApiKey::InitProducerId, REQUEST_VERSION)?;
    check(ApiKey::InitProducerId, response.error_code)?;
    Ok((coordinator, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_a_slow_coordinator_but_not_fencing() {
        let mut retries = Retries::default();
        assert!(!retries.accept(ApiKey::EndTxn, [ErrorCode::COORDINATOR_NOT_AVAILABLE]).unwrap());
        assert!(retries.accept(ApiKey::EndTxn, [ErrorCode::NONE]).unwrap());
        assert!(retries.accept(ApiKey::EndTxn, [ErrorCode::PRODUCER_FENCED]).is_err());
    }
}
