//! The state of one transactional id and its transitions (KIP-98, KIP-360, KIP-890). Pure: no I/O and no timers.
//!
//! ```text
//! Empty or Complete --add--> Ongoing --end, timeout or fencing--> Prepare --all markers written--> Complete
//! ```
//!
//! Invariant: a producer is never given the highest epoch, so a marker can always fence it.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::ProducerEpoch;
use corelog_wire::array::Array;
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::transaction_state::{PartitionsSchema, TransactionLogValue};

/// The highest epoch that a producer is given.
const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);
/// The transaction version in which ending a transaction bumps the epoch.
const EPOCH_BUMP_VERSION: i16 = 2;

/// A producer id with an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// A higher epoch fences the earlier producers with this id.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// The value in requests and responses that have no producer.
    pub const NONE: Self = Self::new(-1, -1);

    /// Creates a value from the fields of a request.
    pub const fn new(id: i64, epoch: i16) -> Self {
        Self { id, epoch: ProducerEpoch(epoch) }
    }

    fn bumped(self) -> Self {
        Self::new(self.id, self.epoch.0.saturating_add(1))
    }
}

/// The stage of a transactional id's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// No transaction has started since the producer was initialized.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The outcome is decided and markers are being written.
    Prepare {
        /// False for an abort.
        is_commit: bool,
    },
    /// All markers are written.
    Complete {
        /// False for an abort.
        is_commit: bool,
    },
}

impl Status {
    /// All values with Kafka's names. The index is the number in the log.
    pub const ALL: [(Self, &str); 6] = [
        (Self::Empty, "Empty"),
        (Self::Ongoing, "Ongoing"),
        (Self::Prepare { is_commit: true }, "PrepareCommit"),
        (Self::Prepare { is_commit: false }, "PrepareAbort"),
        (Self::Complete { is_commit: true }, "CompleteCommit"),
        (Self::Complete { is_commit: false }, "CompleteAbort"),
    ];

    /// Returns the name in DescribeTransactions and ListTransactions.
    pub fn name(self) -> &'static str {
        Self::ALL[self.number()].1
    }

    fn number(self) -> usize {
        Self::ALL.iter().position(|(status, _)| *status == self).expect("every status is listed")
    }
}

/// A set of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(BTreeMap<Arc<str>, Vec<i32>>);

impl Partitions {
    pub(crate) fn insert(&mut self, topic: &str, partition: i32) {
        let Some(indexes) = self.0.get_mut(topic) else {
            self.0.insert(topic.into(), [partition].into());
            return;
        };
        if let Err(position) = indexes.binary_search(&partition) {
            indexes.insert(position, partition);
        }
    }

    /// Iterates over the topics and their partitions, both in ascending order.
    pub fn topics(&self) -> impl Iterator<Item = (&Arc<str>, &[i32])> {
        self.0.iter().map(|(topic, indexes)| (topic, indexes.as_slice()))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, i32)> {
        self.topics().flat_map(|(topic, indexes)| indexes.iter().map(move |index| (topic, *index)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn is_superset(&self, other: &Self) -> bool {
        other.iter().all(|(topic, index)| self.0.get(topic).is_some_and(|it| it.binary_search(&index).is_ok()))
    }

    /// Returns the estimated size in bytes.
    pub fn memory(&self) -> usize {
        self.bytes(96)
    }

    /// Returns the size in bytes, given the overhead per topic.
    fn bytes(&self, per_topic: usize) -> usize {
        self.topics().map(|(topic, indexes)| per_topic + topic.len() + size_of_val(indexes)).sum()
    }
}

impl<'a> FromIterator<(&'a str, i32)> for Partitions {
    fn from_iter<I: IntoIterator<Item = (&'a str, i32)>>(partitions: I) -> Self {
        let mut set = Self::default();
        for (topic, partition) in partitions {
            set.insert(topic, partition);
        }
        set
    }
}

/// A request for one transactional id.
#[derive(Clone, Debug)]
pub enum Operation {
    /// InitProducerId.
    Init {
        /// The transaction timeout in milliseconds.
        timeout_ms: i32,
        /// Set if a running producer asks for a new epoch, and unset if a new producer takes over.
        current: Option<Producer>,
    },
    /// Adds partitions to the open transaction, or starts one with them.
    Add {
        /// The sender.
        producer: Producer,
        /// The partitions that the producer is about to write to.
        partitions: Partitions,
        /// Whether the client uses transaction version 2 (KIP-890).
        is_v2: bool,
    },
    /// Checks that the open transaction includes partitions (KIP-890).
    Verify {
        /// The sender.
        producer: Producer,
        /// The partitions that the producer is about to write to.
        partitions: Partitions,
    },
    /// EndTxn.
    End {
        /// The sender.
        producer: Producer,
        /// False for an abort.
        is_commit: bool,
        /// Whether the client uses transaction version 2, in which ending a transaction bumps the epoch.
        is_v2: bool,
    },
}

/// The inputs of a transition besides the state and the operation.
#[derive(Debug)]
pub(super) struct Inputs<'a> {
    pub(super) now_ms: i64,
    /// Unused producer ids. A transition takes the last one.
    pub(super) producer_ids: &'a mut Vec<i64>,
    /// The space for partitions in a record, in bytes.
    pub(super) partition_bytes_max: usize,
}

/// The effect of an accepted operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The operation has already taken effect.
    Unchanged(Producer),
    /// The operation succeeds once this state is committed.
    Write(Transaction),
    /// This state aborts the open transaction. The operation must be repeated when that is complete.
    AbortFirst(Transaction),
    /// The operation must be repeated when the previous transaction is complete.
    AwaitMarkers,
    /// The operation must be repeated when a producer id is available.
    AwaitProducerId,
}

/// The state of a transactional id. Each record holds all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// While markers are written, the id and epoch that they carry.
    pub producer: Producer,
    /// The producer before the last bump, if its holder may adopt the result by retrying.
    previous: Option<Producer>,
    /// Replaces an exhausted producer id on completion.
    next_producer_id: Option<i64>,
    /// The time after which an open transaction is aborted, in milliseconds.
    pub timeout_ms: i32,
    /// The stage of the latest transaction.
    pub status: Status,
    /// The partitions of the latest transaction, until it is complete.
    pub partitions: Partitions,
    /// The start of the latest transaction in Unix milliseconds, or -1.
    pub start_ms: i64,
    update_ms: i64,
    /// The transaction version of the last change.
    pub(super) version: i16,
}

/// Decides an operation. `state` is `None` for an unknown transactional id.
///
/// # Errors
/// The code for the newest request version. The state is then unchanged.
pub(super) fn decide(
    state: Option<&Transaction>,
    operation: &Operation,
    inputs: &mut Inputs<'_>,
) -> Result<Decision, ErrorCode> {
    let known = state.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    match *operation {
        Operation::Init { timeout_ms, current } => init(state, timeout_ms, current, inputs),
        Operation::Add { producer, ref partitions, is_v2 } => known?.add(producer, partitions, is_v2, inputs),
        Operation::Verify { producer, ref partitions } => known?.verify(producer, partitions),
        Operation::End { producer, is_commit, is_v2 } => known?.end(producer, is_commit, is_v2, inputs),
    }
}

fn init(
    state: Option<&Transaction>,
    timeout_ms: i32,
    current: Option<Producer>,
    inputs: &mut Inputs<'_>,
) -> Result<Decision, ErrorCode> {
    let kept = match state {
        None => None,
        Some(state) => {
            let is_retry = current.is_some() && current == state.previous;
            if !is_retry && current.is_some_and(|current| current != state.current_producer()) {
                return Err(ErrorCode::PRODUCER_FENCED);
            }
            match state.status {
                Status::Ongoing => {
                    return Ok(state.fence(inputs).map_or(Decision::AwaitProducerId, Decision::AbortFirst));
                }
                Status::Prepare { .. } => return Ok(Decision::AwaitMarkers),
                Status::Empty | Status::Complete { .. } if is_retry => Some(state.producer),
                Status::Empty | Status::Complete { .. } => Some(state.producer.bumped()),
            }
        }
    };

    // A new transactional id, or one whose epochs are used up, gets a new producer id.
    let kept = kept.filter(|producer| producer.epoch <= LAST_EPOCH);
    let Some(producer) = kept.or_else(|| inputs.producer_ids.pop().map(|id| Producer::new(id, 0))) else {
        return Ok(Decision::AwaitProducerId);
    };
    Ok(Decision::Write(Transaction {
        producer,
        previous: current,
        next_producer_id: None,
        timeout_ms,
        status: Status::Empty,
        partitions: Partitions::default(),
        start_ms: -1,
        update_ms: inputs.now_ms,
        version: 0,
    }))
}

impl Transaction {
    /// Returns the id and epoch that the producer uses from now on.
    pub(super) fn current_producer(&self) -> Producer {
        self.next_producer_id.map_or(self.producer, |id| Producer::new(id, 0))
    }

    /// Returns whether the operation adds or verifies only partitions of the open transaction.
    pub(super) fn includes(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Add { producer, partitions, .. } | Operation::Verify { producer, partitions } => {
                matches!(self.verify(*producer, partitions), Ok(Decision::Unchanged(_)))
            }
            Operation::Init { .. } | Operation::End { .. } => false,
        }
    }

    fn check(&self, producer: Producer) -> Result<(), ErrorCode> {
        let current = self.current_producer();
        if producer.id != current.id && producer.id != self.producer.id {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
        if producer == current { Ok(()) } else { Err(ErrorCode::PRODUCER_FENCED) }
    }

    fn add(
        &self,
        producer: Producer,
        added: &Partitions,
        is_v2: bool,
        inputs: &Inputs<'_>,
    ) -> Result<Decision, ErrorCode> {
        /// An upper bound on the length prefixes and the tag count of a topic.
        const TOPIC_OVERHEAD: usize = 8;
        self.check(producer)?;

        let start_ms = match self.status {
            Status::Prepare { .. } => return Ok(Decision::AwaitMarkers),
            Status::Ongoing if self.partitions.is_superset(added) => return Ok(Decision::Unchanged(producer)),
            Status::Ongoing => self.start_ms,
            Status::Empty | Status::Complete { .. } => inputs.now_ms,
        };

        let mut partitions = self.partitions.clone();
        for (topic, index) in added.iter() {
            partitions.insert(topic, index);
        }
        // The transaction could not be ended if its prepare record were too large.
        if partitions.bytes(TOPIC_OVERHEAD) > inputs.partition_bytes_max {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        Ok(Decision::Write(Self {
            previous: None,
            status: Status::Ongoing,
            partitions,
            start_ms,
            update_ms: inputs.now_ms,
            version: version(is_v2),
            ..*self
        }))
    }

    fn verify(&self, producer: Producer, partitions: &Partitions) -> Result<Decision, ErrorCode> {
        self.check(producer)?;
        match self.status {
            Status::Prepare { .. } => Ok(Decision::AwaitMarkers),
            Status::Ongoing if self.partitions.is_superset(partitions) => Ok(Decision::Unchanged(producer)),
            Status::Empty | Status::Ongoing | Status::Complete { .. } => Err(ErrorCode::TRANSACTION_ABORTABLE),
        }
    }

    fn end(
        &self,
        producer: Producer,
        is_commit: bool,
        is_v2: bool,
        inputs: &mut Inputs<'_>,
    ) -> Result<Decision, ErrorCode> {
        // With version 2, a retry has the epoch from before the bump.
        let retrying = if is_v2 { self.previous } else { Some(self.current_producer()) };
        if let Status::Prepare { is_commit: outcome } | Status::Complete { is_commit: outcome } = self.status
            && Some(producer) == retrying
        {
            let retried = Decision::Unchanged(self.current_producer());
            return if outcome == is_commit { Ok(retried) } else { Err(ErrorCode::INVALID_TXN_STATE) };
        }

        self.check(producer)?;
        match self.status {
            Status::Ongoing => {}
            // With version 2, the producer cannot know whether a failed Produce request opened a transaction.
            _ if is_commit || !is_v2 => return Err(ErrorCode::INVALID_TXN_STATE),
            Status::Prepare { .. } => return Ok(Decision::AwaitMarkers),
            Status::Empty | Status::Complete { .. } => {}
        }
        Ok(self.prepare(is_commit, is_v2, inputs).map_or(Decision::AwaitProducerId, Decision::Write))
    }

    /// Aborts the open transaction with a higher epoch. Returns `None` if that needs a producer id and there is none.
    pub(super) fn fence(&self, inputs: &mut Inputs<'_>) -> Option<Self> {
        assert_eq!(self.status, Status::Ongoing);
        self.prepare(false, true, inputs)
    }

    fn prepare(&self, is_commit: bool, bumps_epoch: bool, inputs: &mut Inputs<'_>) -> Option<Self> {
        let is_exhausted = bumps_epoch && self.producer.epoch >= LAST_EPOCH;
        Some(Self {
            next_producer_id: if is_exhausted { Some(inputs.producer_ids.pop()?) } else { None },
            producer: if bumps_epoch { self.producer.bumped() } else { self.producer },
            previous: bumps_epoch.then_some(self.producer),
            timeout_ms: self.timeout_ms,
            status: Status::Prepare { is_commit },
            partitions: self.partitions.clone(),
            start_ms: if self.status == Status::Ongoing { self.start_ms } else { inputs.now_ms },
            update_ms: inputs.now_ms,
            version: version(bumps_epoch),
        })
    }

    /// Returns the state after all markers are written.
    pub(super) fn completed(&self, now_ms: i64) -> Self {
        let Status::Prepare { is_commit } = self.status else { panic!("no markers are written in {:?}", self.status) };
        Self {
            producer: self.current_producer(),
            next_producer_id: None,
            status: Status::Complete { is_commit },
            partitions: Partitions::default(),
            update_ms: now_ms,
            ..*self
        }
    }

    /// Returns the Unix time at which the open transaction times out or the idle id expires.
    pub(super) fn expires_ms(&self, id_expiration_ms: i64) -> Option<i64> {
        match self.status {
            Status::Ongoing => Some(self.start_ms.saturating_add(self.timeout_ms.into())),
            Status::Prepare { .. } => None,
            Status::Empty | Status::Complete { .. } => Some(self.update_ms.saturating_add(id_expiration_ms)),
        }
    }

    /// Encodes the value of a `__transaction_state` record.
    pub(super) fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
        let topics = self.partitions.topics().map(|(topic, ids)| PartitionsSchema { topic, partition_ids: ids.into() });
        let topics: Vec<_> = topics.collect();
        let value = TransactionLogValue {
            producer_id: self.producer.id,
            previous_producer_id: self.previous.map_or(-1, |previous| previous.id),
            next_producer_id: self.next_producer_id.unwrap_or(-1),
            producer_epoch: self.producer.epoch.0,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.status.number() as i8,
            transaction_partitions: (self.status != Status::Empty).then(|| Array::from(&topics)),
            transaction_last_update_timestamp_ms: self.update_ms,
            transaction_start_timestamp_ms: self.start_ms,
            client_transaction_version: self.version,
            ..TransactionLogValue::default()
        };
        value.to_bytes()
    }

    /// Decodes the value of a record. Returns `None` if it is malformed.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let value = TransactionLogValue::from_bytes(bytes).ok()?;
        let (status, _) = *Status::ALL.get(usize::try_from(value.transaction_status).ok()?)?;
        let producer = Producer::new(value.producer_id, value.producer_epoch);
        // The format lacks the previous epoch. It can be derived only where ending a transaction bumped it.
        let is_bumped = value.client_transaction_version >= EPOCH_BUMP_VERSION
            && matches!(status, Status::Prepare { .. } | Status::Complete { .. });
        let previous = match producer.epoch.0 {
            _ if !is_bumped => None,
            // The bump exhausted the previous producer id.
            ..=0 => Some(Producer { id: value.previous_producer_id, epoch: LAST_EPOCH }),
            epoch => Some(Producer::new(producer.id, epoch - 1)),
        };

        let topics = value.transaction_partitions.into_iter().flatten();
        Some(Self {
            producer,
            previous,
            next_producer_id: Some(value.next_producer_id).filter(|id| *id >= 0),
            timeout_ms: value.transaction_timeout_ms,
            status,
            partitions: topics
                .flat_map(|it| it.partition_ids.into_iter().map(move |index| (it.topic, index)))
                .collect(),
            start_ms: value.transaction_start_timestamp_ms,
            update_ms: value.transaction_last_update_timestamp_ms,
            version: value.client_transaction_version,
        })
    }
}

fn version(is_v2: bool) -> i16 {
    if is_v2 { EPOCH_BUMP_VERSION } else { 0 }
}

#[cfg(test)]
mod tests;
